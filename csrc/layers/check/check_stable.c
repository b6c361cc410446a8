/* check_stable: checks that no multicast is purged while a member still needs it.
 *
 * Each member records the multicasts that it has passed up and the application has not finished
 * processing. A `stable` event must not cover such a multicast at any member of the view. For
 * example, while bob is processing ann's #5, ann's stream may be stable only up to #4.
 *
 * Each member also records its holds. A hold is a request to retain the multicasts after a digest
 * for a join or state transfer. Until it is released, no member that has the requester in its view
 * may purge those multicasts or declare them stable, in either ack or nak mode. Purges are observed
 * through nakack's highest_purged gauge.
 *
 * A sender owes nothing to the members outside its view. What it purged before a merge view, and
 * what a member was still processing when it skipped ahead in that sender's stream, is exempt.
 * So is what a state transfer has buffered, which it may ack before the application processes it.
 *
 * The layer belongs between stable and nakack. It reports violations to the oracle, a record that
 * all members' checkers share (debug/oracle.h). */

#include "base/alloc.h"
#include "base/minmax.h"
#include "debug/oracle.h"
#include "layers/check/pending.h"

#include <string.h>

struct peer {
  struct pending *pending;
  uint64_t highest_exempt; /* The pending multicasts up to this seqno may become stable. */
  uint64_t highest;        /* The highest seqno passed up. */
};

/* A hold asks senders to retain all multicasts newer than a given digest, because a join or a state
 * transfer may need them retransmitted. The requesting layer and hold_id identify the hold. */
struct hold {
  struct hold *next;
  const struct neap_layer *origin;
  uint64_t hold_id;
  /* Owned. The multicasts after this digest must not be purged. NULL until the digest is known. */
  struct neap_digest *digest;
};

struct check_stable {
  struct neap_layer layer;
  uint64_t unapplied, holds;                           /* gauges */
  uint64_t delivered, entries_checked, purges_checked; /* counters */
  /* Owned list of this member's active requests that senders keep multicasts for retransmission. */
  struct hold *first;
  /* Borrowed. The layer that purges multicasts, recognized by its highest_purged gauge. */
  const struct neap_layer *purging_layer;
  const struct neap_attr *purged_attr;
  /* Highest seqno purged from this member's send window, as of the last check. A different value in
   * nakack's gauge of the same name reveals a new purge. */
  uint64_t highest_purged;
  uint64_t purged_before_merge; /* Highest seqno purged when members were last reunited. */
  uint64_t total_buffered;      /* state_transfer's counter of that name, as of the last check. */
  struct neap_checker checker;
};

#define AT(member) offsetof(struct check_stable, member)
static const struct neap_attr check_stable_attrs[] = {
  {NEAP_GAUGE, "unapplied", AT(unapplied), "messages",
    .doc = "Number of delivered multicasts that the application has not finished processing."},
  {NEAP_GAUGE, "holds", AT(holds), "digests",
    .doc = "Number of digests that this member has provided for a join or state transfer still "
           "in progress. The checker verifies that no message after such a digest is purged."},
  {NEAP_COUNTER, "delivered", AT(delivered), "messages",
    .doc = "Number of multicasts delivered through this checker."},
  {NEAP_COUNTER, "entries_checked", AT(entries_checked), "entries",
    .doc = "Number of times a seqno announced as stable was compared with what a member has "
           "actually processed."},
  {NEAP_COUNTER, "purges_checked", AT(purges_checked), "times",
    .doc = "Number of times this member purged its send window and the checker verified that no "
           "join or state transfer still needed the purged messages."},
  {NEAP_END},
};

static int check_stable_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_stable *c = (struct check_stable *)layer;
  for (uint32_t i = layer->position + 1u; i < layer->stack->count && !c->purged_attr; i++) {
    c->purging_layer = layer->stack->layers[i];
    c->purged_attr = neap_attr_find(c->purging_layer->class, "highest_purged");
  }
  if (layer->inserted && c->purged_attr) { /* Earlier purges may have preceded a merge. */
    c->highest_purged = neap_attr_get(c->purging_layer, c->purged_attr).number;
    c->purged_before_merge = c->highest_purged;
  }
  neap_checker_open(&c->checker, layer);
  return 0;
}

static void check_stable_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_stable *c = (struct check_stable *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to || !neap_msg_is_reliable(m)) continue;
    struct peer *p = neap_peer_state(layer, m->from);
    pending_add(layer, &p->pending, m);
    p->highest = neap_max(p->highest, m->seqno);
    c->unapplied++;
    c->delivered++;
  }
  neap_pass_up(layer, batch);
}

static void on_consumed(struct check_stable *c, const struct neap_msg_consumed_event *event)
{
  struct peer *p = neap_peer_state_find(&c->layer, event->peer);
  if (p && pending_remove(&p->pending, event->tag)) c->unapplied--;
}

/* ---- Holds ---- */

/* Reports a violation if multicasts were purged too early. `sender`'s multicasts count as purged up
 * to the seqno highest_purged. That is too early if the member whose checker is `holder` has asked
 * to keep any of them for a join or state transfer. */
static void check_holds(struct check_stable *c, const struct neap_layer *holder,
  const struct neap_peer *sender, uint64_t highest_purged)
{
  char name[NEAP_ADDR_TEXT], holder_name[NEAP_ADDR_TEXT];
  const struct check_stable *h = (const struct check_stable *)holder;
  const struct neap_checker *origin = h->first ? neap_checker_find(holder, &sender->addr) : NULL;
  if (origin && highest_purged <= ((struct check_stable *)origin->layer)->purged_before_merge)
    return;
  for (const struct hold *p = h->first; p; p = p->next) {
    const struct neap_peer *remote = neap_peer_find(holder->stack, &sender->addr);
    const struct neap_digest_entry *entry =
      p->digest && remote ? neap_digest_find(p->digest, remote) : NULL;
    if (entry && highest_purged > entry->delivered)
      neap_checker_violation(&c->layer,
        "%s's multicasts are purged up to #%llu, but %s asked to retain them from #%llu",
        neap_peer_text(sender, name), (unsigned long long)highest_purged,
        neap_peer_text(neap_self(holder), holder_name), (unsigned long long)entry->delivered + 1);
  }
}

static uint64_t read_metric(const struct neap_layer *layer, const char *name)
{
  return neap_attr_get(layer, neap_attr_find(layer->class, name)).number;
}

/* Exempts the multicasts passed up so far if a state transfer above `layer` holds multicasts, or
 * has held any since the last call. The gauges alone would miss those that it buffers and releases
 * within one turn. */
static void exempt_buffered(struct neap_layer *layer)
{
  struct check_stable *c = (struct check_stable *)layer;
  struct peer *p;
  for (uint32_t i = 0; i < layer->position; i++) {
    const struct neap_layer *above = layer->stack->layers[i];
    if (strcmp(above->class->name, "state_transfer") != 0) continue;
    uint64_t total = read_metric(above, "total_buffered");
    bool has_buffered = total > c->total_buffered;
    c->total_buffered = total;
    if (!has_buffered && !read_metric(above, "buffered") && !read_metric(above, "deferred")) return;
    neap_each_peer (layer, p) p->highest_exempt = p->highest;
  }
}

/* If this member has purged its send window, checks that no member had asked to retain the purged
 * multicasts. */
static void check_stable_end_turn(struct neap_layer *layer)
{
  struct check_stable *c = (struct check_stable *)layer;
  exempt_buffered(layer);
  uint64_t highest_purged =
    c->purged_attr ? neap_attr_get(c->purging_layer, c->purged_attr).number : 0;
  if (highest_purged == c->highest_purged) return;
  c->highest_purged = highest_purged;
  c->purges_checked++;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct neap_checker *remote = neap_checker_find(layer, &layer->view->members[i]->addr);
    if (remote) check_holds(c, remote->layer, neap_self(layer), highest_purged);
  }
}

/* Forgets the hold (request to retain multicasts) that the layer `origin` made under `hold_id`.
 * Forgets all holds if `origin` is NULL. */
static void remove_hold(struct check_stable *c, const struct neap_layer *origin, uint64_t hold_id)
{
  for (struct hold **at = &c->first; *at;) {
    struct hold *p = *at;
    if (origin && (p->origin != origin || p->hold_id != hold_id)) {
      at = &p->next;
      continue;
    }
    *at = p->next;
    neap_digest_unref(p->digest);
    free(p);
    c->holds--;
  }
}

/* Records a request to retain multicasts, and checks that they have not been purged already. */
static void add_hold(struct check_stable *c, const struct neap_event *event)
{
  for (const struct hold *p = c->first; p && !event->hold.digest; p = p->next)
    if (p->origin == event->origin && p->hold_id == event->hold.hold_id) return; /* A renewal. */
  remove_hold(c, event->origin, event->hold.hold_id);
  struct hold *p = neap_calloc(1, sizeof *p);
  *p = (struct hold){
    c->first, event->origin, event->hold.hold_id, neap_digest_ref(event->hold.digest)};
  c->first = p;
  c->holds++;
  for (uint32_t r = 0; p->digest && r < p->digest->count; r++) {
    const struct neap_checker *remote =
      neap_checker_find(&c->layer, &p->digest->entries[r].peer->addr);
    const struct neap_peer *me =
      remote ? neap_peer_find(remote->layer->stack, &neap_self(&c->layer)->addr) : NULL;
    if (!me || !neap_in_view(remote->layer->view, me)) continue;
    check_holds(c, &c->layer, p->digest->entries[r].peer,
      ((const struct check_stable *)remote->layer)->highest_purged);
  }
}

/* ---- Stability ---- */

/* `entry` declares one sender's multicasts stable up to a seqno, which allows purging them. Reports
 * a violation if the member `remote` is still processing one of them or has asked to keep it. */
static void check_entry(
  struct check_stable *c, const struct neap_checker *remote, const struct neap_digest_entry *entry)
{
  const struct neap_peer *sender = neap_peer_find(remote->layer->stack, &entry->peer->addr);
  const struct peer *p = sender ? neap_peer_state_find(remote->layer, sender) : NULL;
  char name[NEAP_ADDR_TEXT], member_name[NEAP_ADDR_TEXT];
  c->entries_checked++;
  exempt_buffered(remote->layer); /* This member's own turn may not have ended yet. */
  check_holds(c, remote->layer, entry->peer, entry->delivered);
  for (const struct pending *b = p ? p->pending : NULL; b; b = b->next)
    if (b->seqno > p->highest_exempt && b->seqno <= entry->delivered)
      neap_checker_violation(&c->layer,
        "%s's multicast #%llu was declared stable, but %s has not applied #%llu",
        neap_peer_text(entry->peer, name), (unsigned long long)entry->delivered,
        neap_peer_text(neap_self(remote->layer), member_name), (unsigned long long)b->seqno);
}

/* Returns true if the new view adds members of another view: by a merge, or because this member has
 * answered the old request of a joiner that another coordinator has admitted since. */
static bool is_reunion(struct neap_layer *layer)
{
  const struct neap_view *view = layer->view;
  for (uint32_t i = 0; view->members[0]->self && i < view->joined_count; i++) {
    const struct neap_checker *joiner = neap_checker_find(layer, &view->joined[i]->addr);
    const struct neap_view *other = joiner ? joiner->layer->view : NULL;
    if (other && !neap_addr_equal(&other->creator, &view->creator)) return true;
  }
  return view->reunited_count > 0;
}

static enum neap_verdict check_stable_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_stable *c = (struct check_stable *)layer;
  if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    on_consumed(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_VIEW && is_reunion(layer) && c->purged_attr)
    c->purged_before_merge = neap_attr_get(c->purging_layer, c->purged_attr).number;
  if (event->kind == NEAP_EVENT_SKIPPED) {
    struct peer *p = neap_peer_state(layer, event->skipped.peer);
    p->highest_exempt = p->highest;
  }
  if (event->kind == NEAP_EVENT_HOLD) add_hold(c, event);
  if (event->kind == NEAP_EVENT_RELEASE) remove_hold(c, event->origin, event->release.hold_id);
  if (event->kind != NEAP_EVENT_STABLE || up) return NEAP_PASS;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct neap_checker *remote = neap_checker_find(layer, &layer->view->members[i]->addr);
    for (uint32_t r = 0; remote && r < event->stable.digest->count; r++)
      check_entry(c, remote, &event->stable.digest->entries[r]);
  }
  return NEAP_PASS;
}

static void check_stable_close(struct neap_layer *layer)
{
  struct check_stable *c = (struct check_stable *)layer;
  remove_hold(c, NULL, 0);
  neap_checker_close(&c->checker);
}

static void check_stable_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct check_stable *c = (struct check_stable *)layer;
  struct peer *p = state;
  uint64_t cleared = pending_clear(&p->pending);
  c->unapplied -= cleared;
}

const struct neap_class neap_check_stable = {
  .name = "check_stable",
  .doc = "Checks that no multicast is purged while a member still needs it.",
  .requires = "mcast_reliable digest",
  .requires_above = "stable view",
  .size = sizeof(struct check_stable),
  .peer_size = sizeof(struct peer),
  .peer_gone = check_stable_peer_gone,
  .attrs = check_stable_attrs,
  .open = check_stable_open,
  .up = check_stable_up,
  .event = check_stable_event,
  .end_turn = check_stable_end_turn,
  .close = check_stable_close,
};
