/* Checks that the layers of a stack satisfy each other's requirements.
 *
 * A set of guarantees is a bit mask indexed like neap_guarantees. The set that holds at a position
 * is computed from the bottom up: each layer removes what it breaks, then adds what it provides. */

#include "core/guarantee.h"

#include "base/text.h"
#include "core/layer.h"

#include <stdatomic.h>
#include <string.h>

#define RELIABLE_DUTIES                                                                            \
  "Hold a copy of each outgoing message, and free it when its arrival is acked. The engine "       \
  "derives the progress of a Lua layer or plug-in from that, and from what it passes up.\n"        \
  "A layer that keeps no copy, or keeps it longer, must send sent, answer get_send_status and "    \
  "call note_acked. Without copies, it answers unconfirmed too.\n"                                 \
  "A layer that buffers incoming messages calls note_received for each new one.\n"                 \
  "A built-in layer or variant makes all these reports.\n"                                         \
  "After measuring a round trip, call note_round_trip.\n"

/* The duties name events, fields of a message or class, and the functions of core/progress.h. */
struct neap_guarantee neap_guarantees[NEAP_GUARANTEES_MAX + 1] = {
  {"unicast", "best-effort delivery to one member",
    "As a transport, which needs C: set stack->max_body and stack->transport, pass up unicasts "
    "to this member, answer get_physical_addr, and handle add_physical_addr and add_seed.\n"},
  {"multicast", "best-effort delivery to all members",
    "As a transport: pass up this member's own multicasts while stack->transport.loopback is "
    "set.\n"},
  {"discovery", "members can be discovered before a view is installed",
    "Follow find_members with members_found, and resolve_peer with peer_resolved. Give the "
    "transport each address with add_physical_addr.\n"},
  {"suspicion", "a crashed member is eventually suspected",
    "Send suspect up for a silent member, and unsuspect if it turns out to be alive.\n"
    "Call note_alive for each message that arrives, and answer get_detection_time.\n"},
  {"verification", "a suspected member that still responds is not excluded",
    "Pass suspect up only for a member that does not respond. Test one on verify_member too.\n"},
  {"mcast_reliable", "multicasts reach all members that stay in the group with the sender",
    "Pass up one copy of each outgoing multicast that has needs_loopback. The transport does "
    "not.\n" RELIABLE_DUTIES},
  {"mcast_fifo", "each sender's multicasts are delivered in order, without duplicates"},
  {"ucast_reliable", "a unicast is delivered if both members stay in the group",
    RELIABLE_DUTIES
    "Send connection_reset up on giving up unacked messages, and connection_changed on "
    "skipping incoming ones.\n"},
  {"ucast_fifo", "unicasts between two members are delivered in order, without duplicates"},
  {"digest", "the highest delivered and received seqno of each sender can be queried",
    "Attach a receipt to each multicast, and answer get_digest with the applied and received "
    "seqnos.\n"
    "Start the streams at set_digest. Answer prepare_merge, advance to merge_digest, and send "
    "skipped.\n"
    "From hold or prepare_merge until release, let no sender purge the later multicasts.\n"
    "Send purged when all members have applied this member's multicasts. The event stable "
    "tells that too.\n"
    "For state_transfer, except in mode flush: follow replay, and report it with "
    "replay_status.\n"},
  {"stable", "senders learn which multicasts all members have delivered",
    "Send stable down, with the lowest seqnos of the members' get_digest within_holds.\n"},
  {"idle_stable", "stability rounds continue in an idle group, and reveal a lost last multicast",
    "Repeat stable although no multicast is sent.\n"},
  {"view", "members install views in the same order, but without sync a member may skip some",
    "This needs C, because Lua cannot create a view. Follow connect and disconnect, exclude a "
    "suspect, lead a merge, and send each view up and down, after set_digest or merge_digest.\n"},
  {"members", "the members are known, from a Lua layer with fixed_members = true or from gms"},
  {"rsvp", "a send can wait for acknowledgements from its receivers",
    "End each rsvp_request and flush_sent with rsvp_done, also after msg_dropped.\n"},
  {"flow", "flow control keeps a fast sender from overrunning slow receivers",
    "Limit senders with set_send_limit, and return the credits of a message on msg_dropped.\n"},
  {"frag", "messages larger than a packet are fragmented and reassembled",
    "Declare max_body. Without it, a send is still limited to one datagram.\n"
    "Keep a message's first piece until the last has arrived, and pass that up with the whole "
    "body. Reassemble replayed pieces apart from the others.\n"
    "Discard a partial message when its sender leaves, and on skipped, connection_changed, "
    "unicasts_skipped and the end of a replay.\n"},
  {"total", "all members deliver multicasts in the same order",
    "Order the multicasts that are still held at end_of_view by the same rule at all members.\n"},
  {"sync", "virtual synchrony: surviving members deliver the same messages in each view",
    "This needs C. Send block, prepare_flush, end_of_view, the view and unblock, in that "
    "order. End flush_request with flush_done, answer get_awaited, and put annotate into the "
    "view.\n"},
  {"causal", "a multicast is delivered after those that its sender had sent or delivered before"},
  {"ordered", "callbacks run one at a time, in the order in which the stack delivers"},
  {"consensus", "multicasts form one durable log, even in partitions and across restarts",
    "End rsvp_request, flush_sent and read_barrier with rsvp_done, and follow disconnect. "
    "Answer unconfirmed, send leader, and declare max_body.\n"},
  {"barrier", "delivery can be paused while a state is transferred",
    "Answer close_barrier, send drain and return drained, follow open_barrier, and delay "
    "await_queued.\n"},
  {"state", "a joining member can fetch the application state",
    "Follow get_state, and exchange the state_* events with the application.\n"},
  {"settings", "parameters can be changed atomically on all members",
    "End each settings_request with settings_done.\n"},
  {"merge", "subgroups merge after a network partition heals",
    "Send merge up at one member when the members report different views.\n"},
  {"filter", "some of the application's messages are dropped on purpose",
    "Drop whole messages only. The engine tells the other layers with msg_dropped.\n"},
  {"sealed", "without a key, packets cannot be read, forged or replayed",
    "This needs C. Set stack->sealer, and declare the trait NEAP_SEALS.\n"},
  {"open_multicast", "multicasts also reach non-members; without it, replace ping with tcpping",
    "Above a transport without IP multicast, give it the addresses with add_seed.\n"},
  {"jgroups5", "JGroups 5 can parse all traffic; its members must also have the same protocols"},
};

static_assert(NEAP_GUARANTEES_MAX <= 64, "a set of guarantees must fit in a uint64_t");

enum { PROBLEM_TEXT = 768, DOC_TEXT = 200 };

/* ---- Parsing and evaluation ---- */

/* One entry of a layer's `requires`, `provides` or similar list. It names a property and may
 * restrict the entry to certain parameter values, as in "stable(retransmission=nak,force!=on)". */
struct term {
  const char *guarantee; /* Start of the name in the list; not NUL-terminated. */
  /* Points to the parameter tests in parentheses after the name, such as "retransmission=nak". NULL
   * if the entry has no tests and so always applies. */
  const char *conditions;
  size_t name_len;
};

struct condition {
  const char *attr, *value;
  size_t attr_len, value_len;
  bool negated; /* The operator is != instead of =. */
};

/* Returns the end of `(attr=value,attr!=value)` at `at`, or NULL if it is malformed. */
static const char *skip_conditions(const char *at)
{
  do {
    size_t attr_len = strcspn(++at, "!=,)");
    if (!attr_len || attr_len > NEAP_WORD_MAX) return NULL;
    at += attr_len;
    if (*at == '!') at++;
    if (*at != '=') return NULL;
    at += strcspn(at, ",()");
  } while (*at == ',');
  return *at == ')' ? at + 1 : NULL;
}

/* Parses the next entry of a list such as "view stable(retransmission=nak)" into `t`, and advances
 * `*list`. Returns false at the end of the list. Also returns false at a malformed entry, and
 * leaves `*list` pointing to it. */
static bool next_term(const char **list, struct term *t)
{
  if (!*list) return false;
  *list += strspn(*list, " ");
  const char *at = *list;
  if (!*at) return false;
  *t = (struct term){.guarantee = at, .name_len = strcspn(at, " (")};
  at += t->name_len;
  if (*at == '(') {
    t->conditions = at + 1;
    at = skip_conditions(at);
    if (!at) return false;
  }
  *list = at;
  return true;
}

static bool next_condition(const char **list, struct condition *c)
{
  if (!*list || **list == ')') return false;
  *c = (struct condition){.attr = *list, .attr_len = strcspn(*list, "!=")};
  c->negated = c->attr[c->attr_len] == '!';
  c->value = c->attr + c->attr_len + (c->negated ? 2 : 1);
  c->value_len = strcspn(c->value, ",)");
  *list = c->value + c->value_len;
  if (**list == ',') ++*list;
  return true;
}

/* Returns the index of a guarantee in neap_guarantees, or -1 if the name is unknown. */
static int find_guarantee(const char *guarantee, size_t len)
{
  for (int i = 0; neap_guarantees[i].name; i++)
    if (strlen(neap_guarantees[i].name) == len && !strncmp(neap_guarantees[i].name, guarantee, len))
      return i;
  return -1;
}

bool neap_guarantee_define(const char *name, const char *doc)
{
  static char names[NEAP_GUARANTEES_MAX][NEAP_NAME_MAX], docs[NEAP_GUARANTEES_MAX][DOC_TEXT];
  static atomic_flag lock = ATOMIC_FLAG_INIT; /* Each thread can have a Lua state of its own. */
  NEAP_ASSERT(strlen(name) < sizeof *names);
  while (atomic_flag_test_and_set(&lock)) continue;
  unsigned i = 0;
  while (neap_guarantees[i].name && strcmp(neap_guarantees[i].name, name)) i++;
  if (i < NEAP_GUARANTEES_MAX && !neap_guarantees[i].name) {
    struct neap_text text = neap_text_of(docs[i], sizeof docs[i]);
    neap_text_add(&text, "%s", doc);
    neap_guarantees[i].doc = docs[i];
    neap_guarantees[i].name = strcpy(names[i], name); /* Last, because readers take no lock. */
  }
  atomic_flag_clear(&lock);
  return i < NEAP_GUARANTEES_MAX;
}

static bool condition_holds(const struct neap_layer_config *layer, const struct condition *c)
{
  char attr[NEAP_WORD_MAX + 1];
  NEAP_ASSERT(c->attr_len < sizeof attr);
  memcpy(attr, c->attr, c->attr_len);
  attr[c->attr_len] = 0;
  const char *actual = layer->value ? layer->value(layer->context, attr) : NULL;
  if (!actual) return false;
  bool same = strlen(actual) == c->value_len && !strncmp(actual, c->value, c->value_len);
  return same != c->negated;
}

static bool applies(const struct neap_layer_config *layer, const struct term *t)
{
  const char *list = t->conditions;
  struct condition c;
  while (next_condition(&list, &c))
    if (!condition_holds(layer, &c)) return false;
  return true;
}

/* Converts a list of guarantee names to a bit mask. An entry such as "stable(retransmission=nak)"
 * is included only if the layer's parameters pass the tests in parentheses. */
static uint64_t evaluate_list(const struct neap_layer_config *layer, const char *list)
{
  uint64_t mask = 0;
  struct term t;
  while (next_term(&list, &t)) {
    int index = find_guarantee(t.guarantee, t.name_len);
    if (index < 0 || !applies(layer, &t)) continue;
    mask |= (uint64_t)1 << index;
    if (!strcmp(neap_guarantees[index].name, "view")) mask |= evaluate_list(layer, "members");
  }
  return mask;
}

uint64_t neap_guarantees_at(
  const struct neap_layer_config *layers, unsigned count, unsigned position)
{
  uint64_t mask = 0;
  for (unsigned i = count; i-- > position;) {
    mask &= ~evaluate_list(&layers[i], layers[i].class->breaks);
    mask |= evaluate_list(&layers[i], layers[i].class->provides);
  }
  return mask;
}

/* ---- Error reporting ---- */

static void append_names(struct neap_text *text, uint64_t mask)
{
  if (!mask) neap_text_add(text, " nothing");
  for (int i = 0; neap_guarantees[i].name; i++)
    if (mask >> i & 1) neap_text_add(text, " %s", neap_guarantees[i].name);
}

/* Appends the parameter tests of the list entry `t` to an error message. For example, the entry
 * "stable(a=1,b!=2)" gives "a = 1 and b is not 2". */
static void append_conditions(struct neap_text *text, const struct term *t)
{
  const char *list = t->conditions, *separator = "";
  struct condition c;
  for (; next_condition(&list, &c); separator = " and ")
    neap_text_add(text, "%s%.*s %s %.*s", separator, (int)c.attr_len, c.attr,
      c.negated ? "is not" : "=", (int)c.value_len, c.value);
}

/* Returns true if a class requires the guarantee whatever its parameters. If it also provides the
 * guarantee, as verify_suspect does "suspicion", it only passes it on, and cannot be its source. */
static bool always_requires(const struct neap_class *class, int guarantee)
{
  const char *list = class->requires;
  struct term t;
  while (next_term(&list, &t))
    if (!t.conditions && find_guarantee(t.guarantee, t.name_len) == guarantee) return true;
  return false;
}

/* Appends `prefix` and the names of the layer classes that provide the guarantee, joined by "or".
 * A class that provides it only with certain settings appears as "LAYER when PARAMETER = VALUE".
 * Appends nothing if no class in `known_classes` provides it. */
static void append_providers(struct neap_text *text, const char *prefix,
  const struct neap_class *const *known_classes, int guarantee)
{
  const struct neap_class *previous = NULL;
  for (unsigned i = 0; known_classes && known_classes[i]; i++) {
    const struct neap_class *class = known_classes[i];
    if (always_requires(class, guarantee)) continue;
    const char *list = class->provides;
    struct term t;
    while (next_term(&list, &t)) {
      if (find_guarantee(t.guarantee, t.name_len) != guarantee) continue;
      neap_text_add(text, "%s", previous ? " or " : prefix);
      if (class != previous || !t.conditions)
        neap_text_add(text, "%s%s", class->name, t.conditions ? " when " : "");
      append_conditions(text, &t);
      previous = class;
    }
  }
}

/* Returns the index of the layer that takes away a guarantee that layers[at] lacks, or -1. */
static int find_breaker(
  const struct neap_layer_config *layers, unsigned count, unsigned at, int guarantee)
{
  for (unsigned i = at + 1; i < count; i++)
    if (neap_guarantees_at(layers, count, i) >> guarantee & 1) return i > at + 1 ? (int)i - 1 : -1;
  return -1;
}

/* Extends the error message for a missing guarantee with a layer above `position` that provides it.
 * Returns false and appends nothing if there is no such layer. */
static bool append_higher_provider(
  struct neap_text *text, const struct neap_layer_config *layers, unsigned position, int guarantee)
{
  for (unsigned i = 0; i < position; i++) {
    if (always_requires(layers[i].class, guarantee)) continue;
    if (evaluate_list(&layers[i], layers[i].class->provides) >> guarantee & 1) {
      neap_text_add(text, "; %s provides it but is higher in the stack", layers[i].name);
      return true;
    }
  }
  return false;
}

struct validator {
  const struct neap_layer_config *layers;
  unsigned count;
  const struct neap_class *const *known_classes;
  neap_problem_fn *problem; /* NULL to only count the problems. */
  void *context;
  unsigned problems;
};

static void report_problem(struct validator *validator, const struct neap_text *text)
{
  validator->problems++;
  if (validator->problem) validator->problem(validator->context, text->at);
}

/* Returns the location to blame for `t`: that of the parameter on which it depends, if any. */
static const char *locate(const struct neap_layer_config *layer, const struct term *t)
{
  const char *list = t->conditions;
  struct condition c;
  if (!layer->where_set || !next_condition(&list, &c)) return layer->where;
  char attr[NEAP_WORD_MAX + 1];
  struct neap_text name = neap_text_of(attr, sizeof attr);
  neap_text_add(&name, "%.*s", (int)c.attr_len, c.attr);
  const char *where = layer->where_set(layer->context, attr);
  return where ? where : layer->where;
}

static void begin_problem(struct neap_text *text, const struct neap_layer_config *layer,
  const char *verb, const struct term *t)
{
  const char *where = locate(layer, t);
  if (where && *where) neap_text_add(text, "%s: ", where);
  neap_text_add(text, "%s %s '%.*s'", layer->name, verb, (int)t->name_len, t->guarantee);
  if (!t->conditions) return;
  neap_text_add(text, " (because ");
  append_conditions(text, t);
  neap_text_add(text, ")");
}

static void check_requires(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  uint64_t available = neap_guarantees_at(validator->layers, validator->count, at + 1);
  const char *list = layer->class->requires;
  struct term t;
  while (next_term(&list, &t)) {
    int guarantee = find_guarantee(t.guarantee, t.name_len);
    if (guarantee < 0 || !applies(layer, &t) || (available >> guarantee & 1)) continue;
    /* check_breaks() reports these, once for each cause. */
    if (find_breaker(validator->layers, validator->count, at, guarantee) >= 0) continue;
    char buffer[PROBLEM_TEXT];
    struct neap_text text = neap_text_of(buffer, sizeof buffer);
    begin_problem(&text, layer, "requires", &t);
    neap_text_add(&text, " (%s) below it; available there:", neap_guarantees[guarantee].doc);
    append_names(&text, available);
    if (!append_higher_provider(&text, validator->layers, at + 1, guarantee))
      append_providers(&text, "; it is provided by ", validator->known_classes, guarantee);
    report_problem(validator, &text);
  }
}

/* Returns true if the stack would be valid with layers[from] moved to index `to`. */
static bool can_move(const struct validator *validator, unsigned from, unsigned to)
{
  struct neap_layer_config moved[NEAP_LAYERS_MAX];
  NEAP_ASSERT(validator->count <= NEAP_LAYERS_MAX);
  for (unsigned i = 0, old = 0; i < validator->count; i++) {
    if (old == from) old++;
    moved[i] = validator->layers[i == to ? from : old++];
  }
  return !neap_guarantees_check(moved, validator->count, NULL, NULL, NULL);
}

/* Appends the nearest lower and higher positions at which layers[at] would be valid, if any. */
static void append_positions(struct neap_text *text, const struct validator *validator, unsigned at)
{
  unsigned lower = at + 1, higher = at;
  while (lower + 1 < validator->count && !can_move(validator, at, lower)) lower++;
  while (higher && !can_move(validator, at, higher - 1)) higher--;
  bool has_lower = lower + 1 < validator->count;
  if (has_lower) neap_text_add(text, "; it can go below %s", validator->layers[lower].name);
  if (higher)
    neap_text_add(
      text, "%s above %s", has_lower ? " or" : "; it can go", validator->layers[higher - 1].name);
}

/* Reports, as one problem, all requirements that fail because layers[at] breaks a guarantee. */
static void check_breaks(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layers = validator->layers;
  char buffer[PROBLEM_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  uint64_t broken = evaluate_list(&layers[at], layers[at].class->breaks);
  unsigned guarantees = 0;
  if (layers[at].where && *layers[at].where) neap_text_add(&text, "%s: ", layers[at].where);
  neap_text_add(&text, "%s breaks", layers[at].name);
  for (int g = 0; neap_guarantees[g].name; g++) {
    unsigned users = 0;
    for (unsigned i = 0; broken >> g & 1 && i < at; i++) {
      if (!(evaluate_list(&layers[i], layers[i].class->requires) >> g & 1) ||
          find_breaker(layers, validator->count, i, g) != (int)at)
        continue;
      if (!users)
        neap_text_add(
          &text, "%s '%s' (required by", guarantees++ ? "," : "", neap_guarantees[g].name);
      neap_text_add(&text, "%s %s", users++ ? "," : "", layers[i].name);
    }
    if (users) neap_text_add(&text, ")");
  }
  if (!guarantees) return;
  if (validator->problem) append_positions(&text, validator, at);
  report_problem(validator, &text);
}

static void check_requires_above(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  const char *list = layer->class->requires_above;
  struct term t;
  while (next_term(&list, &t)) {
    int guarantee = find_guarantee(t.guarantee, t.name_len);
    uint64_t above = 0;
    for (unsigned i = 0; i <= at; i++)
      above |= evaluate_list(&validator->layers[i], validator->layers[i].class->provides);
    if (guarantee < 0 || !applies(layer, &t) || (above >> guarantee & 1)) continue;
    char buffer[PROBLEM_TEXT];
    struct neap_text text = neap_text_of(buffer, sizeof buffer);
    /* A requirement can depend on the layer's parameters, as in "stable(retransmission=nak)". Start
     * the error message with only the name; the parameter values are appended at the end. */
    struct term name_only = {.guarantee = t.guarantee, .name_len = t.name_len};
    begin_problem(&text, layer, "requires a higher layer to provide", &name_only);
    neap_text_add(&text, " (%s)", neap_guarantees[guarantee].doc);
    append_providers(&text, ". It is provided by the layer ", validator->known_classes, guarantee);
    if (t.conditions) {
      neap_text_add(
        &text, ". To run without it, reconfigure %s, which needs it while ", layer->name);
      append_conditions(&text, &t);
    }
    report_problem(validator, &text);
  }
}

static void check_conflicts(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  uint64_t provided = 0; /* A layer that breaks a guarantee does not remove its provider. */
  for (const struct neap_layer_config *l = layer + 1; l < validator->layers + validator->count; l++)
    provided |= evaluate_list(l, l->class->provides);
  const char *list = layer->class->conflicts;
  struct term t;
  while (next_term(&list, &t)) {
    int guarantee = find_guarantee(t.guarantee, t.name_len);
    if (guarantee < 0 || !applies(layer, &t) || !(provided >> guarantee & 1)) continue;
    const struct neap_layer_config *provider = layer + 1;
    while (!(evaluate_list(provider, provider->class->provides) >> guarantee & 1)) provider++;
    char buffer[PROBLEM_TEXT];
    struct neap_text text = neap_text_of(buffer, sizeof buffer);
    begin_problem(&text, layer, "conflicts with", &t);
    neap_text_add(
      &text, " (%s), which %s provides below it; ", neap_guarantees[guarantee].doc, provider->name);
    const char *conditions = t.conditions;
    struct condition c;
    if (evaluate_list(layer, layer->class->provides) >> guarantee & 1)
      neap_text_add(&text, "remove one of the two");
    else if (next_condition(&conditions, &c) && c.negated)
      neap_text_add(&text, "set %.*s = \"%.*s\" in %s, or remove %s", (int)c.attr_len, c.attr,
        (int)c.value_len, c.value, layer->name, provider->name);
    else if (t.conditions)
      neap_text_add(&text, "reconfigure %s or remove %s", layer->name, provider->name);
    else
      neap_text_add(&text, "move %s above %s", provider->name, layer->name);
    report_problem(validator, &text);
  }
}

/* Reports a layer that seals whole packets but is not directly above the transport. */
static void check_sealer(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  if (!(layer->class->traits & NEAP_SEALS) || at + 2 == validator->count) return;
  char buffer[PROBLEM_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  if (layer->where && *layer->where) neap_text_add(&text, "%s: ", layer->where);
  neap_text_add(&text, "%s must be directly above the transport", layer->name);
  if (at + 1 < validator->count) neap_text_add(&text, ", but %s is below it", layer[1].name);
  if (at + 1 < validator->count && !(layer[1].class->traits & NEAP_SEALS))
    neap_text_add(&text, "; put other layers above it, with before(\"%s\", ...) or above = \"%s\"",
      layer->name, layer->name);
  report_problem(validator, &text);
}

/* Reports a layer whose headers would be lost, because a replicated log stores only bodies. */
static void check_headers(struct validator *validator, unsigned at)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  if (!layer->class->headers || !layer->class->headers->name) return;
  if (!neap_guarantee_holds(validator->layers, validator->count, at + 1, "consensus")) return;
  char buffer[PROBLEM_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  if (layer->where && *layer->where) neap_text_add(&text, "%s: ", layer->where);
  neap_text_add(&text,
    "%s has a header, but the log of raft stores only the bodies of messages; move it below raft",
    layer->name);
  report_problem(validator, &text);
}

/* Reports unknown names and syntax errors in `list`, a list of guarantees declared by the layer at
 * index `at`. `verb`, such as "requires", names the list in the error message. */
static void check_names(
  struct validator *validator, unsigned at, const char *verb, const char *list)
{
  const struct neap_layer_config *layer = &validator->layers[at];
  struct term t;
  while (next_term(&list, &t)) {
    if (find_guarantee(t.guarantee, t.name_len) >= 0) continue;
    char guarantee[NEAP_WORD_MAX + 1], buffer[PROBLEM_TEXT];
    struct neap_text text = neap_text_of(guarantee, sizeof guarantee);
    neap_text_add(&text, "%.*s", (int)t.name_len, t.guarantee);
    struct neap_suggestion nearest = neap_suggestion_for(guarantee);
    for (int i = 0; neap_guarantees[i].name; i++)
      neap_suggestion_consider(&nearest, neap_guarantees[i].name);
    text = neap_text_of(buffer, sizeof buffer);
    begin_problem(&text, layer, verb, &t);
    neap_text_add(&text, ", which is not a known guarantee");
    neap_suggestion_append(&text, &nearest);
    report_problem(validator, &text);
  }
  if (!list || !*list) return;
  char buffer[PROBLEM_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  begin_problem(&text, layer, verb, &(struct term){.guarantee = list, .name_len = strlen(list)});
  neap_text_add(&text, ", which is malformed: expected name or name(param=value,param!=value)");
  report_problem(validator, &text);
}

unsigned neap_guarantees_check(const struct neap_layer_config *layers, unsigned count,
  const struct neap_class *const *known_classes, neap_problem_fn *problem, void *context)
{
  struct validator validator = {layers, count, known_classes, problem, context, 0};
  for (unsigned i = 0; i < count; i++) {
    const struct neap_class *class = layers[i].class;
    check_names(&validator, i, "requires", class->requires);
    check_names(&validator, i, "requires a higher layer to provide", class->requires_above);
    check_names(&validator, i, "conflicts with", class->conflicts);
    check_names(&validator, i, "provides", class->provides);
    check_names(&validator, i, "breaks", class->breaks);
    check_requires(&validator, i);
    check_breaks(&validator, i);
    check_requires_above(&validator, i);
    check_conflicts(&validator, i);
    check_sealer(&validator, i);
    check_headers(&validator, i);
  }
  return validator.problems;
}

bool neap_guarantee_holds(
  const struct neap_layer_config *layers, unsigned count, unsigned position, const char *guarantee)
{
  int index = find_guarantee(guarantee, strlen(guarantee));
  return index >= 0 && (neap_guarantees_at(layers, count, position) >> index & 1);
}

/* ---- Running stacks ---- */

/* Returns the current value of a layer's attribute as text, valid until the next call. */
static const char *running_value(const void *context, const char *attr)
{
  static thread_local char text[NEAP_EVENT_TEXT];
  const struct neap_layer *layer = context;
  const struct neap_attr *def = neap_attr_find(layer->class, attr);
  if (!def) return NULL;
  struct neap_value value = neap_attr_get(layer, def);
  return neap_attr_text(def, &value, text, sizeof text);
}

int neap_find_provider(struct neap_layer *const *layers, unsigned count, const char *guarantee)
{
  for (unsigned i = count; i--;) {
    struct neap_layer_config config = {
      .class = layers[i]->class, .value = running_value, .context = layers[i]};
    if (neap_guarantee_holds(&config, 1, 0, guarantee)) return (int)i;
  }
  return -1;
}

bool neap_layer_breaks(struct neap_layer *layer, const char *guarantee)
{
  struct neap_layer_config config = {
    .class = layer->class, .value = running_value, .context = layer};
  return evaluate_list(&config, layer->class->breaks) & evaluate_list(&config, guarantee);
}

bool neap_stack_provides(const struct neap_stack *stack, const char *guarantee)
{
  struct neap_layer_config layers[NEAP_LAYERS_MAX];
  for (unsigned i = 0; i < stack->count; i++) {
    const struct neap_layer *layer = stack->layers[i];
    layers[i] =
      (struct neap_layer_config){layer->class, layer->name, "", running_value, layer, NULL};
  }
  return neap_guarantee_holds(layers, stack->count, 0, guarantee);
}
