/* check_total: checks that the application receives multicasts in the same order at all members.
 *
 * A multicast counts as delivered when the application frees it, so the check covers the channel's
 * queues too. It is identified by its sender and seqno, so the layer needs no header. Each member
 * remembers the positions of its recent deliveries. When it delivers a multicast that another
 * member has delivered in the same view, that multicast must follow, at both members, all others
 * that the two have in common. Multicasts that only one of them delivers do not matter here, for
 * example those that a transferred state replaces; check_sync compares the sets.
 *
 * The multicasts that follow a block event are the ending of a view. Members that a partition
 * separates may order them differently, so such a conflict is a violation only once both members
 * have installed the same next view.
 *
 * The layer is idle while the stack does not provide total order, so a sequencer can be inserted
 * and removed below it. It belongs at the top of the stack, and reports violations to the oracle
 * (debug/oracle.h). */

#include "core/guarantee.h"
#include "debug/oracle.h"

#include <stdio.h>

enum {
  /* Size of the table of recent deliveries. A collision replaces the older entry, which only means
   * that one multicast is not compared. */
  DELIVERIES_MAX = 1 << 14,
  /* Recent views that are remembered. Multicasts of older ones are not compared. */
  VIEWS_MAX = 32,
  /* Recent multicasts whose first bytes are kept, so that a violation can name them. */
  EXCERPTS_MAX = 1 << 10,
  EXCERPT_BYTES = 24,
  DESCRIPTION_TEXT = NEAP_ADDR_TEXT + EXCERPT_BYTES + 64,
};

/* A hash of a view id. 0 stands for no view. */
typedef uint64_t view_key;

struct delivery {
  uint64_t id;       /* A hash of the sender plus the seqno. */
  uint64_t position; /* From *clock, so later deliveries have higher positions. */
  uint32_t view;     /* The value of `views` when the multicast was passed up. */
  bool is_ending;
};

/* The start of a multicast. */
struct excerpt {
  struct neap_addr sender;
  uint64_t seqno;
  uint32_t len; /* Of the whole body. */
  uint8_t bytes[EXCERPT_BYTES];
};

/* Two multicasts that this member and a peer delivered in opposite orders. */
struct conflict {
  view_key view; /* 0 if there is no conflict. */
  /* The ids of the two, in the order of delivery at this member. */
  uint64_t first, second;
};

struct peer {
  struct neap_peer *peer; /* Borrowed. */
  /* The peer's record of its latest delivery among those that the two members have in common. */
  struct delivery common;
  struct conflict conflict; /* The first one in an ending, while the next views are unknown. */
};

struct check_total {
  struct neap_layer layer;
  uint64_t delivered, compared; /* counters */
  struct neap_checker checker;
  /* Counts the deliveries of all members. Unlike `delivered`, it keeps increasing if this layer is
   * replaced while others remember its positions. */
  uint64_t *clock;
  bool is_total, is_blocked;
  /* The first view number for which is_total holds. Older views can still arrive after a change of
   * layers, because a state transfer defers them. */
  uint64_t total_since;
  uint32_t layer_count; /* The size of the stack when is_total was determined. */
  uint32_t views;
  view_key view_keys[VIEWS_MAX]; /* Indexed by `views` modulo VIEWS_MAX. */
  struct delivery deliveries[DELIVERIES_MAX];
  struct excerpt excerpts[EXCERPTS_MAX]; /* Indexed by id modulo EXCERPTS_MAX. */
};

#define AT(member) offsetof(struct check_total, member)
static const struct neap_attr check_total_attrs[] = {
  {NEAP_COUNTER, "delivered", AT(delivered), "messages",
    .doc = "Number of multicasts that the application processed while the stack had total order."},
  {NEAP_COUNTER, "compared", AT(compared), "times",
    .doc = "Number of times the position of a multicast was compared with that at another member."},
  {NEAP_END},
};

static uint64_t hash_of(const struct neap_addr *addr)
{
  return addr->words[0] ^ addr->words[1]; /* Addresses are random. */
}

/* Returns the key of the member's `index`th view, or 0 if it is in the future or forgotten. */
static view_key key_at(const struct check_total *c, uint32_t index)
{
  return c->views - index < VIEWS_MAX ? c->view_keys[index % VIEWS_MAX] : 0;
}

/* Returns the view that the member installed after `view`, or 0 if that is unknown. */
static view_key successor_of(const struct check_total *c, view_key view)
{
  for (uint32_t age = 1; age < VIEWS_MAX; age++)
    if (key_at(c, c->views - age) == view) return key_at(c, c->views - age + 1);
  return 0;
}

/* Returns the state that `c` keeps about the member of `other`, or NULL if it does not know it. */
static struct peer *peer_of(struct check_total *c, const struct check_total *other)
{
  struct neap_peer *peer = neap_peer_find(c->layer.stack, &neap_self(&other->layer)->addr);
  if (!peer) return NULL;
  struct peer *p = neap_peer_state(&c->layer, peer);
  p->peer = peer;
  return p;
}

static void save_excerpt(struct check_total *c, const struct neap_msg *m)
{
  struct excerpt *e = &c->excerpts[(hash_of(&m->from->addr) + m->seqno) % EXCERPTS_MAX];
  *e = (struct excerpt){.sender = m->from->addr, .seqno = m->seqno, .len = m->len};
  if (m->len) memcpy(e->bytes, m->body, m->len < EXCERPT_BYTES ? m->len : EXCERPT_BYTES);
}

/* Names a multicast by its sender, body and seqno. `text` has room for DESCRIPTION_TEXT bytes. */
static const char *describe(const struct check_total *c, uint64_t id, char *text)
{
  const struct excerpt *e = &c->excerpts[id % EXCERPTS_MAX];
  if (hash_of(&e->sender) + e->seqno != id) return "an older multicast";
  char name[NEAP_ADDR_TEXT], body[EXCERPT_BYTES + 1] = {0};
  for (uint32_t i = 0; i < e->len && i < EXCERPT_BYTES; i++) {
    uint8_t byte = e->bytes[i];
    body[i] = byte >= ' ' && byte <= '~' && byte != '"' ? (char)byte : '.';
  }
  const struct neap_peer *sender = neap_peer_find(c->layer.stack, &e->sender);
  snprintf(text, DESCRIPTION_TEXT, "%s's multicast \"%s%s\" (seqno %llu)",
    sender ? neap_peer_text(sender, name) : neap_addr_text(&e->sender, name), body,
    e->len > EXCERPT_BYTES ? "..." : "", (unsigned long long)e->seqno);
  return text;
}

static void report(struct check_total *c, const struct peer *p, const struct conflict *conflict)
{
  char name[NEAP_ADDR_TEXT], first[DESCRIPTION_TEXT], second[DESCRIPTION_TEXT];
  neap_checker_violation(&c->layer, "%s was delivered after %s, but before it at %s",
    describe(c, conflict->second, second), describe(c, conflict->first, first),
    neap_peer_text(p->peer, name));
}

/* Decides the conflicts of `c` for which both members have installed the next view. */
static void resolve_conflicts(struct check_total *c)
{
  struct peer *p;
  neap_each_peer (&c->layer, p) {
    const struct neap_checker *remote =
      p->conflict.view ? neap_checker_find(&c->layer, &p->peer->addr) : NULL;
    if (!remote) continue;
    view_key mine = successor_of(c, p->conflict.view);
    view_key theirs = successor_of((const struct check_total *)remote->layer, p->conflict.view);
    if (!mine || !theirs) continue;
    if (mine == theirs) report(c, p, &p->conflict);
    p->conflict.view = 0;
  }
}

static void compare(
  struct check_total *c, struct check_total *other, const struct delivery *mine, view_key view)
{
  const struct delivery *theirs = &other->deliveries[mine->id % DELIVERIES_MAX];
  if (theirs->id != mine->id || key_at(other, theirs->view) != view) return;
  struct peer *p = peer_of(c, other), *remote = peer_of(other, c);
  if (!p || !remote) return;
  c->compared++;
  remote->common = *mine;
  struct conflict conflict = {view, p->common.id, mine->id};
  if (theirs->position > p->common.position) {
    p->common = *theirs;
  } else if (!mine->is_ending && !p->common.is_ending) {
    report(c, p, &conflict);
  } else if (p->conflict.view != view) {
    p->conflict = conflict;
    resolve_conflicts(c);
  }
}

/* The tag of a watch is the index of the view, times two, plus 1 in the view's ending. */
static void on_consumed(struct check_total *c, const struct neap_msg_consumed_event *event)
{
  uint64_t id = hash_of(&event->peer->addr) + event->seqno;
  struct delivery *mine = &c->deliveries[id % DELIVERIES_MAX];
  c->delivered++;
  if (mine->id == id) return; /* A layer has unpacked several messages from one multicast. */
  *mine = (struct delivery){id, ++*c->clock, (uint32_t)(event->tag / 2), event->tag % 2};
  view_key view = key_at(c, mine->view);
  if (!view) return;
  for (struct neap_checker *j = NULL; (j = neap_checker_next(&c->layer, j));)
    if (j != &c->checker) compare(c, (struct check_total *)j->layer, mine, view);
}

/* The application starts again from a transferred state, and may repeat deliveries. */
static void forget_deliveries(struct check_total *c)
{
  struct peer *p;
  memset(c->deliveries, 0, sizeof c->deliveries);
  neap_each_peer (&c->layer, p) p->common = (struct delivery){0};
}

static void update_is_total(struct check_total *c)
{
  const struct neap_stack *stack = c->layer.stack;
  const struct neap_view *newest = stack->layers[stack->count - 1]->view;
  if (!c->is_total) c->total_since = newest ? newest->number : 0;
  c->is_total = neap_stack_provides(stack, "total");
  c->layer_count = stack->count;
}

static void observe_layers(struct neap_layer *layer)
{
  struct check_total *c = (struct check_total *)layer;
  if (c->layer_count != layer->stack->count) update_is_total(c);
}

static void add_view(struct check_total *c, const struct neap_view *view)
{
  c->view_keys[++c->views % VIEWS_MAX] = hash_of(&view->creator) + view->number;
}

/* ---- Handlers ---- */

static int check_total_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_total *c = (struct check_total *)layer;
  neap_checker_open(&c->checker, layer);
  c->clock = neap_checker_shared(layer, sizeof *c->clock, NULL);
  if (!layer->view) return 0;
  add_view(c, layer->view);
  c->is_blocked = true; /* A flush may be in progress. */
  return 0;
}

static void check_total_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_total *c = (struct check_total *)layer;
  observe_layers(layer);
  bool is_active = c->is_total && layer->view && layer->view->number >= c->total_since;
  for (struct neap_msg *m = batch->first; is_active && m; m = m->next) {
    if (m->to || !m->seqno || m->flags & (NEAP_NO_RELIABILITY | NEAP_OOB | NEAP_FROM_OPTIONAL) ||
        m->marks & NEAP_INTERNAL)
      continue;
    save_excerpt(c, m);
    neap_msg_watch(layer, m, (uint64_t)c->views * 2 + c->is_blocked, m->seqno);
  }
  neap_pass_up(layer, batch);
}

static enum neap_verdict check_total_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_total *c = (struct check_total *)layer;
  if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    on_consumed(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_STATE_INSTALLED) forget_deliveries(c);
  if (event->kind == NEAP_EVENT_BLOCK) c->is_blocked = true;
  if (event->kind == NEAP_EVENT_UNBLOCK) {
    c->is_blocked = false;
    update_is_total(c);
  }
  if (event->kind == NEAP_EVENT_VIEW && up) {
    add_view(c, event->view.view);
    for (struct neap_checker *j = NULL; (j = neap_checker_next(layer, j));)
      resolve_conflicts((struct check_total *)j->layer);
  }
  return NEAP_PASS;
}

static void check_total_close(struct neap_layer *layer)
{
  neap_checker_close(&((struct check_total *)layer)->checker);
}

const struct neap_class neap_check_total = {
  .name = "check_total",
  .doc = "Checks that the application receives multicasts in the same order at all members.",
  .requires = "view",
  .size = sizeof(struct check_total),
  .peer_size = sizeof(struct peer),
  .attrs = check_total_attrs,
  .open = check_total_open,
  .up = check_total_up,
  .event = check_total_event,
  .end_turn = observe_layers,
  .close = check_total_close,
};
