/* check_stable: watches that nothing is freed that somebody lacks, or was promised.
 *
 * Above the layer that numbers multicasts, at each member, the numbers of those that rose and are
 * not done with yet are remembered per sender.  When STABLE passes on its way down and says that
 * everybody has applied a sender up to a number, no member of the view may still be busy with one
 * up to there.
 *
 *     bob is busy with ann's 5 and 7       STABLE ann 6: wrong      STABLE ann 4: right
 *
 * A digest that passes with HOLD is a promise until RELEASE: nobody who has its giver in the view
 * may call stable, or free, what lies above it, in either mode.  How far a member has freed its own
 * it shows as the gauge highest_purged.
 *
 *     bob promised ann from 6 on           ann frees up to 6: wrong
 *
 * Put it between stable and nakack.  What is wrong it tells the oracle. */

#include "debug/oracle.h"

#include <stdlib.h>

struct busy {
  struct busy *next;
  uint64_t seqno;
  bool stored; /* it rose while a state was awaited: then it counts as soon as it is here */
};

struct peer {
  struct busy *busy; /* in no order */
};

/* A digest that this member has handed out. */
struct promise {
  struct promise *next;
  const struct neap_layer *by;
  uint64_t number;
  struct neap_digest *digest; /* NULL: to follow */
};

struct check_stable {
  struct neap_layer layer;
  uint64_t unapplied, holds;                           /* gauges */
  uint64_t delivered, entries_checked, purges_checked; /* counters */
  struct promise *first;
  bool awaits;                     /* a state is on its way to this member */
  const struct neap_layer *keeper; /* who frees, and shows how far */
  const struct neap_attr *shown;
  uint64_t low; /* what it showed last */
  struct neap_checker judge;
};

#define AT(member) offsetof(struct check_stable, member)
static const struct neap_attr check_stable_attrs[] = {
  {NEAP_GAUGE, "unapplied", AT(unapplied), "messages",
    .doc = "Delivered multicasts that the application has not finished processing."},
  {NEAP_GAUGE, "holds", AT(holds), "digests",
    .doc = "Digests handed out by this member whose later messages must not be purged yet."},
  {NEAP_COUNTER, "delivered", AT(delivered), "messages",
    .doc = "Multicasts delivered through this checker."},
  {NEAP_COUNTER, "entries_checked", AT(entries_checked), "entries",
    .doc = "Stability digest entries compared with what a member has actually applied."},
  {NEAP_COUNTER, "purges_checked", AT(purges_checked), "times",
    .doc = "Purges of this member's send window that were checked against all held digests."},
  {NEAP_END},
};

static int check_stable_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct check_stable *c = (struct check_stable *)layer;
  (void)trail;
  for (uint32_t i = layer->position + 1u; i < layer->stack->count && !c->shown; i++) {
    c->keeper = layer->stack->layers[i];
    c->shown = neap_attr_find(c->keeper->class, "highest_purged");
  }
  neap_checker_open(&c->judge, layer);
  return 0;
}

static void check_stable_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_stable *c = (struct check_stable *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to || !m->receipts) continue;
    struct peer *p = neap_peer_state(layer, m->from);
    struct busy *b = calloc(1, sizeof *b);
    NEAP_ASSERT(b);
    *b = (struct busy){p->busy, m->seqno, c->awaits};
    p->busy = b;
    c->unapplied++;
    c->delivered++;
    neap_done_attach(layer, m, m->seqno, 0);
  }
  neap_pass_up(layer, batch);
}

static void done(struct check_stable *c, const struct neap_msg_consumed_event *event)
{
  struct peer *p = neap_peer_state_find(&c->layer, event->peer);
  for (struct busy **at = p ? &p->busy : NULL; at && *at; at = &(*at)->next) {
    if ((*at)->seqno != event->tag) continue;
    struct busy *b = *at;
    *at = b->next;
    free(b);
    c->unapplied--;
    return;
  }
}

/* ---- promises ---- */

/* `sender` has freed up to `low`, or is about to: has this member promised some of it? */
static void promised(struct check_stable *c, const struct neap_layer *giver,
  const struct neap_peer *sender, uint64_t low)
{
  char who[NEAP_ADDR_TEXT], by[NEAP_ADDR_TEXT];
  for (const struct promise *p = ((const struct check_stable *)giver)->first; p; p = p->next) {
    const struct neap_peer *there = neap_peer_find(giver->stack, &sender->addr);
    const struct neap_digest_entry *row =
      p->digest && there ? neap_digest_find(p->digest, there) : NULL;
    if (row && low > row->delivered)
      neap_checker_violation(&c->layer, "%s's #%llu goes, and %s has promised it from #%llu on",
        neap_peer_text(sender, who), (unsigned long long)low, neap_peer_text(neap_self(giver), by),
        (unsigned long long)row->delivered + 1);
  }
}

/* Something of this member's own was freed. */
static void check_stable_still(struct neap_layer *layer)
{
  struct check_stable *c = (struct check_stable *)layer;
  uint64_t low = c->shown ? neap_attr_get(c->keeper, c->shown).number : 0;
  if (low == c->low) return;
  c->low = low;
  c->purges_checked++;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct neap_checker *there = neap_checker_find(layer, &layer->view->members[i]->addr);
    if (there) promised(c, there->layer, neap_self(layer), low);
  }
}

static void drop_promise(struct check_stable *c, const struct neap_layer *by, uint64_t number)
{
  for (struct promise **at = &c->first; *at;) {
    struct promise *p = *at;
    if (by && (p->by != by || p->number != number)) {
      at = &p->next;
      continue;
    }
    *at = p->next;
    neap_digest_unref(p->digest);
    free(p);
    c->holds--;
  }
}

/* It may not promise what is gone already, where it counts. */
static void take_promise(struct check_stable *c, const struct neap_event *event)
{
  drop_promise(c, event->origin, event->hold.hold_id);
  struct promise *p = calloc(1, sizeof *p);
  NEAP_ASSERT(p);
  *p = (struct promise){
    c->first, event->origin, event->hold.hold_id, neap_digest_ref(event->hold.digest)};
  c->first = p;
  c->holds++;
  for (uint32_t r = 0; p->digest && r < p->digest->count; r++) {
    const struct neap_checker *there =
      neap_checker_find(&c->layer, &p->digest->entries[r].peer->addr);
    const struct neap_peer *me =
      there ? neap_peer_find(there->layer->stack, &neap_self(&c->layer)->addr) : NULL;
    if (!me || !neap_in_view(there->layer->view, me)) continue;
    promised(
      c, &c->layer, p->digest->entries[r].peer, ((const struct check_stable *)there->layer)->low);
  }
}

/* ---- STABLE ---- */

/* Is this member still busy with something of `sender` up to `seqno`? */
static void look(
  struct check_stable *c, const struct neap_checker *there, const struct neap_digest_entry *row)
{
  const struct neap_peer *sender = neap_peer_find(there->layer->stack, &row->peer->addr);
  const struct peer *p = sender ? neap_peer_state_find(there->layer, sender) : NULL;
  char who[NEAP_ADDR_TEXT], busy[NEAP_ADDR_TEXT];
  c->entries_checked++;
  promised(c, there->layer, row->peer, row->delivered);
  for (const struct busy *b = p ? p->busy : NULL; b; b = b->next)
    if (!b->stored && b->seqno <= row->delivered)
      neap_checker_violation(&c->layer, "%s's #%llu is called stable, and %s is busy with #%llu",
        neap_peer_text(row->peer, who), (unsigned long long)row->delivered,
        neap_peer_text(neap_self(there->layer), busy), (unsigned long long)b->seqno);
}

/* What waits for a state is reported as stored (protocols 1), what is with the application too. */
static void awaits(struct check_stable *c)
{
  struct peer *p;
  c->awaits = true;
  neap_each_peer (&c->layer, p)
    for (struct busy *b = p->busy; b; b = b->next) b->stored = true;
}

static enum neap_verdict check_stable_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_stable *c = (struct check_stable *)layer;
  if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    done(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_OVERWRITE_DIGEST && event->overwrite_digest.replay) awaits(c);
  if (event->kind == NEAP_EVENT_COMMIT_DIGEST || event->kind == NEAP_EVENT_ABORT_DIGEST)
    c->awaits = false;
  if (event->kind == NEAP_EVENT_HOLD) take_promise(c, event);
  if (event->kind == NEAP_EVENT_RELEASE) drop_promise(c, event->origin, event->release.hold_id);
  if (event->kind != NEAP_EVENT_STABLE || up) return NEAP_PASS;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct neap_checker *there = neap_checker_find(layer, &layer->view->members[i]->addr);
    for (uint32_t r = 0; there && r < event->stable.digest->count; r++)
      look(c, there, &event->stable.digest->entries[r]);
  }
  return NEAP_PASS;
}

static void check_stable_close(struct neap_layer *layer)
{
  struct check_stable *c = (struct check_stable *)layer;
  drop_promise(c, NULL, 0);
  neap_checker_close(&c->judge);
}

static void check_stable_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct check_stable *c = (struct check_stable *)layer;
  struct peer *p = state;
  (void)peer;
  while (p->busy) {
    struct busy *next = p->busy->next;
    free(p->busy);
    p->busy = next;
    c->unapplied--;
  }
}

const struct neap_class neap_check_stable = {
  .name = "check_stable",
  .doc = "Watches that nothing is freed that somebody lacks, or was promised.",
  .requires = "mcast_reliable digest",
  .requires_above = "stable view",
  .size = sizeof(struct check_stable),
  .peer_size = sizeof(struct peer),
  .peer_gone = check_stable_peer_gone,
  .attrs = check_stable_attrs,
  .open = check_stable_open,
  .up = check_stable_up,
  .event = check_stable_event,
  .end_turn = check_stable_still,
  .close = check_stable_close,
};
