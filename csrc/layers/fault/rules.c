/* drop, discard and dupl: lose or duplicate messages, for testing (compare DROP, DISCARD and DUPL
 * in JGroups).
 *
 * The three are presets of one layer. It selects each message with the probability for its
 * direction, provided that it matches one of the layer's rules, if there are any. It then drops the
 * message or adds copies. A seed reproduces the choices.
 *
 *     discard { up = 0.1, from = "ann" }     drops 10% of the messages received from ann
 *     dupl { down = 1, copies = 2 }          1 2 3   ->   1 1 1 2 2 2 3 3 3
 *     drop { when = "layer=nakack type=msg seqno=5 direction=up times=1" }
 *
 * Rules have the syntax of sim:drop. They match on layer, type, header fields, payload, sender,
 * destination or direction, optionally a limited number of times. Only the first matching rule
 * counts a hit. `drop` selects nothing without a rule, and accepts more of them at run time:
 *
 *     ann.drop:rule { layer = "unicast", type = "ack", to = "bob" }    -- returns the id, 2
 *     ann.drop:list()
 *     ann.drop:clear(2)
 *
 * Below a reliable layer, a copy has the seqno of the original and the receiver discards it. Above
 * one, the application receives it as a separate message. Copies have no request id, so a
 * synchronous send waits only for the original.
 *
 * Invariant: the rules are sorted by ascending id. */

#include "layers/fault/selector.h"

#include <stdio.h>
#include <stdlib.h>

enum { RULES_MAX = 32 }; /* Arbitrary limit; the rules are searched linearly for each message. */
enum { COPIES_MAX = 16 };

struct entry {
  struct neap_selector selector;
  uint32_t id;
  char text[NEAP_RULE_TEXT];
};

/* Each preset declares only some of the parameters and metrics. The others are 0 or NULL. */
struct fault {
  struct neap_layer layer;
  double up, down;
  char *from, *when;
  uint64_t copies; /* 0 if a selected message is dropped. */
  bool declare_breaks;
  bool needs_rule; /* No message is selected while there is no rule. */
  uint64_t rules, passed_up, passed_down;
  uint64_t affected, affected_up, affected_down; /* Messages dropped, or copies made. */
  struct entry entries[RULES_MAX];
  uint32_t last_id;
};

#define AT(member) offsetof(struct fault, member)
static const struct neap_attr drop_attrs[] = {
  {NEAP_PARAM, "when", AT(when), "", .type = NEAP_TEXT, .text = "", .live = NEAP_NOW,
    .doc = "Rule that selects the messages to drop, for example `layer=nakack type=msg seqno=5 "
           "times=1`. Setting it replaces all existing rules. Empty means no rule."},
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct fault),
  {NEAP_GAUGE, "rules", AT(rules), "rules",
    .doc = "Number of installed drop rules, including those that no longer apply because they "
           "have matched as often as their `times` term allows."},
  {NEAP_COUNTER, "dropped", AT(affected), "messages",
    .doc = "Number of messages dropped because they matched a rule."},
  {NEAP_END},
};

static const struct neap_attr discard_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of dropping an incoming message."},
  {NEAP_PARAM, "down", AT(down), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of dropping an outgoing message."},
  {NEAP_PARAM, "from", AT(from), "", .type = NEAP_TEXT, .text = "", .live = NEAP_NOW,
    .doc = "Drop incoming messages only from this member (name or address). Empty means any "
           "sender."},
  {NEAP_COUNTER, "dropped_up", AT(affected_up), "messages",
    .doc = "Number of incoming messages dropped."},
  {NEAP_COUNTER, "dropped_down", AT(affected_down), "messages",
    .doc = "Number of outgoing messages dropped."},
  {NEAP_COUNTER, "passed_up", AT(passed_up), "messages",
    .doc = "Number of incoming messages that were not dropped."},
  {NEAP_COUNTER, "passed_down", AT(passed_down), "messages",
    .doc = "Number of outgoing messages that were not dropped."},
  {NEAP_END},
};

static const struct neap_attr dupl_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an incoming message."},
  {NEAP_PARAM, "down", AT(down), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an outgoing message."},
  {NEAP_PARAM, "copies", AT(copies), "messages", 1, 1, COPIES_MAX, .live = NEAP_NOW,
    .doc = "Number of extra copies made of each duplicated message."},
  NEAP_FAULT_ATTR_WHEN(struct fault),
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct fault),
  {NEAP_COUNTER, "copies_up", AT(affected_up), "messages",
    .doc = "Number of extra copies made of incoming messages."},
  {NEAP_COUNTER, "copies_down", AT(affected_down), "messages",
    .doc = "Number of extra copies made of outgoing messages."},
  {NEAP_END},
};

/* ---- Rules ---- */

static void remove_rule(struct fault *f, uint32_t at)
{
  neap_selector_free(&f->entries[at].selector);
  f->rules--;
  memmove(&f->entries[at], &f->entries[at + 1], (f->rules - at) * sizeof *f->entries);
}

/* Adds a rule and returns its id, or a negative code with an explanation in `reason`. */
static int add_rule(struct fault *f, const char *text, char *reason, size_t size)
{
  if (f->rules == RULES_MAX) {
    snprintf(reason, size, "cannot add a drop rule: the limit of %d rules is reached", RULES_MAX);
    return NEAP_REFUSED;
  }
  if (strlen(text) >= NEAP_RULE_TEXT) {
    snprintf(reason, size, "a rule must be at most %d bytes long, got %zu", NEAP_RULE_TEXT - 1,
      strlen(text));
    return NEAP_CONFIG;
  }
  struct entry *entry = &f->entries[f->rules];
  int code = neap_selector_parse(&f->layer, &entry->selector, text, reason, size);
  if (code < 0) return code;
  snprintf(entry->text, sizeof entry->text, "%s", text);
  entry->id = ++f->last_id;
  f->rules++;
  return (int)entry->id;
}

static int op_rule(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  int id = add_rule((struct fault *)layer, argument, result->error, sizeof result->error);
  if (id > 0) neap_result_int(result, NULL, id);
  return id < 0 ? id : 0;
}

static int op_list(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fault *f = (const struct fault *)layer;
  neap_result_list(result, NULL);
  for (uint32_t r = 0; r < f->rules; r++) {
    neap_result_record(result, NULL);
    neap_result_uint(result, "id", f->entries[r].id);
    neap_result_uint(result, "hits", f->entries[r].selector.rule.hits);
    neap_result_string(result, "match", f->entries[r].text);
    neap_result_end(result);
  }
  return 0;
}

static int op_clear(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct fault *f = (struct fault *)layer;
  unsigned long id = strtoul(argument, NULL, 10);
  uint64_t before = f->rules;
  for (uint32_t r = (uint32_t)f->rules; r--;)
    if (!*argument || f->entries[r].id == id) remove_rule(f, r);
  if (!*argument || f->rules < before) return 0;
  snprintf(
    result->error, sizeof result->error, "cannot clear drop rule '%s': no such rule id", argument);
  return NEAP_REFUSED;
}

static const struct neap_op drop_ops[] = {
  {"rule", "Adds a rule, such as { layer = \"nakack\", seqno = 5, times = 1 }, and returns its id.",
    op_rule, .takes_argument = true},
  {"list", "Lists the rules: id, hits (messages dropped) and match (empty matches everything).",
    op_list},
  {"clear", "Removes the rule with the given id, or all rules if no id is given.", op_clear,
    .takes_argument = true},
  {0},
};

/* ---- Handlers ---- */

static int fault_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fault *f = (struct fault *)layer;
  char reason[256] = "";
  int code = *f->when ? add_rule(f, f->when, reason, sizeof reason) : 0;
  return code < 0 ? neap_error(err, code, "when: %s", reason) : 0;
}

static int drop_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fault *f = (struct fault *)layer;
  f->up = f->down = 1;
  f->needs_rule = true;
  return fault_open(layer, err);
}

static bool is_selected(struct fault *f, const struct neap_msg *m, bool up)
{
  if (up && f->from && *f->from && !neap_peer_has_name(m->from, f->from)) return false;
  if (!neap_random_bool(&f->layer.stack->random, up ? f->up : f->down)) return false;
  for (uint32_t r = 0; r < f->rules; r++)
    if (neap_selector_match(&f->layer, &f->entries[r].selector, m, up)) return true;
  return !f->rules && !f->needs_rule;
}

/* Drops `m`, or appends it and its copies to `out`. Takes ownership of `m`. Returns the number of
 * messages dropped or added. */
static uint64_t apply_fault(struct fault *f, struct neap_msg *m, struct neap_batch *out)
{
  if (!f->copies) {
    neap_drop_msg(&f->layer, m);
    return 1;
  }
  neap_batch_push(out, m);
  for (uint64_t c = 0; c < f->copies; c++) {
    struct neap_msg *copy = neap_msg_clone(m);
    copy->request_id = 0;
    neap_batch_push(out, copy);
  }
  return f->copies;
}

/* Applies the fault to the selected messages of `batch`. Returns the number dropped or added. */
static uint64_t filter_batch(struct fault *f, struct neap_batch *batch, bool up)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  uint64_t count = 0;
  while ((m = neap_batch_pop(batch))) {
    if (is_selected(f, m, up)) {
      uint64_t affected = apply_fault(f, m, &out);
      count += affected;
    } else {
      neap_batch_push(&out, m);
    }
  }
  *batch = out;
  f->affected += count;
  return count;
}

static void fault_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fault *f = (struct fault *)layer;
  if (f->down > 0) {
    uint64_t affected = filter_batch(f, batch, false);
    f->affected_down += affected;
  }
  f->passed_down += batch->count;
  neap_pass_down(layer, batch);
}

static void fault_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fault *f = (struct fault *)layer;
  if (f->up > 0) {
    uint64_t affected = filter_batch(f, batch, true);
    f->affected_up += affected;
  }
  f->passed_up += batch->count;
  neap_pass_up(layer, batch);
}

static void fault_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct fault *f = (struct fault *)layer;
  char reason[256];
  if (attr->at != AT(when)) return;
  while (f->rules) remove_rule(f, 0);
  int code = *f->when ? add_rule(f, f->when, reason, sizeof reason) : 0;
  NEAP_ASSERT(code >= 0); /* fault_validate has accepted the rule. */
}

static int fault_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size)
{
  if (attr->at != AT(when) || strlen(value->text) < NEAP_RULE_TEXT)
    return neap_selector_validate(layer, attr, value, reason, size);
  snprintf(reason, size, "a rule must be at most %d bytes long, got %zu", NEAP_RULE_TEXT - 1,
    strlen(value->text));
  return NEAP_CONFIG;
}

static void fault_close(struct neap_layer *layer)
{
  struct fault *f = (struct fault *)layer;
  while (f->rules) remove_rule(f, 0);
}

static void fault_check(const struct neap_layer *layer)
{
  const struct fault *f = (const struct fault *)layer;
  NEAP_ASSERT(f->rules <= RULES_MAX);
  for (uint32_t r = 1; r < f->rules; r++) NEAP_ASSERT(f->entries[r].id > f->entries[r - 1].id);
}

/* ---- Presets ---- */

const struct neap_class neap_drop = {
  .name = "drop",
  .doc = "Drops the messages that match a rule, for testing.",
  .traits = NEAP_INJECTS_FAULTS,
  .breaks = "mcast_reliable(declare_breaks=true) mcast_fifo(declare_breaks=true) "
            "ucast_reliable(declare_breaks=true) "
            "ucast_fifo(declare_breaks=true) rsvp(declare_breaks=true) total(declare_breaks=true) "
            "sync(declare_breaks=true)",
  .size = sizeof(struct fault),
  .attrs = drop_attrs,
  .ops = drop_ops,
  .readonly = "list",
  .open = drop_open,
  .down = fault_down,
  .up = fault_up,
  .validate = fault_validate,
  .changed = fault_changed,
  .close = fault_close,
  .check = fault_check,
};

const struct neap_class neap_discard = {
  .name = "discard",
  .doc = "Drops messages with a given probability, for testing.",
  .traits = NEAP_INJECTS_FAULTS,
  .breaks = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo total sync",
  .size = sizeof(struct fault),
  .attrs = discard_attrs,
  .down = fault_down,
  .up = fault_up,
};

const struct neap_class neap_dupl = {
  .name = "dupl",
  .doc = "Duplicates messages with a given probability, for testing.",
  .traits = NEAP_INJECTS_FAULTS,
  .breaks =
    "mcast_fifo(declare_breaks=true) ucast_fifo(declare_breaks=true) total(declare_breaks=true) "
    "sync(declare_breaks=true)",
  .size = sizeof(struct fault),
  .attrs = dupl_attrs,
  .open = fault_open,
  .down = fault_down,
  .up = fault_up,
  .validate = fault_validate,
  .changed = fault_changed,
  .close = fault_close,
  .check = fault_check,
};
