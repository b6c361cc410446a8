/* check_state: checks that a transferred state is consistent with the multicasts around it.
 *
 * A state comes with two digests. The start digest lists the multicasts that the state certainly
 * includes, and the end digest lists those that it may include.
 *
 * At the provider, the start digest must not cover a multicast that the application is still
 * processing, and the end digest must cover every multicast that it has processed.
 *
 * At the requester, no multicast may be delivered between state_begin and state_installed. After
 * that, multicasts up to the start digest must not be delivered, and exactly those up to the end
 * digest must have the replayed flag.
 *
 * A state in mode flush has no digests. From its last view until the state has been read or
 * installed, each side must deliver no multicast and no view, and it must have processed all
 * earlier multicasts. That view must be the same on both sides, which is checked if they share a
 * world. Virtual synchrony ensures that they deliver the same multicasts before and after it.
 *
 * The layer belongs at the top of the stack. It reports violations to the oracle
 * (debug/oracle.h). */

#include "debug/oracle.h"
#include "layers/check/pending.h"

struct peer {
  struct pending *pending;
  uint64_t highest_applied;
  /* A merge has skipped the stream to this seqno. Digests say nothing about earlier multicasts. */
  uint64_t skipped_to;
  bool returned; /* That merge followed the installation of the last state. */
  /* Highest seqno from this sender that the application had processed when the stack last ran out
   * of queued work. State digests are taken at such moments, so they are checked against this
   * value. */
  uint64_t applied_last_turn;
  uint64_t provided_in_view; /* Number of the view of the last state for this peer in mode flush. */
};

struct check_state {
  struct neap_layer layer;
  uint64_t unapplied, delivered, states_sent, states_received;
  bool fetching;
  bool fetching_at_view, providing_at_view; /* The transfer is in mode flush. */
  uint32_t request_id;                      /* Of the last request for this member's state. */
  uint64_t delivered_in_view;
  struct neap_addr provider; /* Of the state being fetched. */
  /* Owned digests of the last installed state. That state certainly includes the multicasts up to
   * start_digest, and may include those up to end_digest. */
  struct neap_digest *start_digest, *end_digest;
  /* Owned digests of the state now being fetched. They replace start_digest and end_digest when the
   * application has installed that state. */
  struct neap_digest *next_start, *next_end;
  struct neap_digest *provided; /* Owned digest of the state that this member last read. */
  struct neap_checker checker;
};

#define AT(member) offsetof(struct check_state, member)
static const struct neap_attr check_state_attrs[] = {
  {NEAP_GAUGE, "unapplied", AT(unapplied), "messages",
    .doc = "Number of delivered multicasts that the application has not finished processing."},
  {NEAP_COUNTER, "delivered", AT(delivered), "messages",
    .doc = "Number of multicasts delivered through this checker."},
  {NEAP_COUNTER, "states_sent", AT(states_sent), "digests",
    .doc = "Number of digests, or positions in mode flush, checked while this member provided its "
           "state. A complete transfer has two: one at its start and one at its end."},
  {NEAP_COUNTER, "states_received", AT(states_received), "transfers",
    .doc = "Number of state transfers whose state was installed at this member."},
  {NEAP_END},
};

static void replace(struct neap_digest **at, struct neap_digest *digest)
{
  neap_digest_ref(digest);
  neap_digest_unref(*at);
  *at = digest;
}

/* ---- Mode flush ---- */

/* Checks that the application is exactly at the start of the view, as it does `action`. */
static void check_at_view(struct check_state *c, const char *action)
{
  if (c->delivered_in_view)
    neap_checker_violation(&c->layer, "the state was %s after %llu multicasts of the new view",
      action, (unsigned long long)c->delivered_in_view);
  else if (c->unapplied)
    neap_checker_violation(&c->layer, "the state was %s while %llu multicasts were not applied",
      action, (unsigned long long)c->unapplied);
}

static void check_provider_view(struct check_state *c)
{
  const struct neap_checker *provider = neap_checker_find(&c->layer, &c->provider);
  const struct neap_peer *self =
    provider ? neap_peer_find(provider->layer->stack, &neap_self(&c->layer)->addr) : NULL;
  const struct peer *p = self ? neap_peer_state_find(provider->layer, self) : NULL;
  if (p && p->provided_in_view && p->provided_in_view != c->layer.view->number)
    neap_checker_violation(&c->layer, "the state of view %llu was received in view %llu",
      (unsigned long long)p->provided_in_view, (unsigned long long)c->layer.view->number);
}

static void on_view(struct check_state *c)
{
  c->delivered_in_view = 0;
  if (c->providing_at_view || (c->fetching && c->layer.view->transitional))
    neap_checker_violation(&c->layer, "view %llu was delivered during a state transfer",
      (unsigned long long)c->layer.view->number);
}

/* ---- Requester ---- */

static void check_delivery(struct check_state *c, const struct neap_msg *m)
{
  char name[NEAP_ADDR_TEXT];
  const struct neap_digest_entry *start = neap_digest_find(c->start_digest, m->from);
  const struct neap_digest_entry *end = neap_digest_find(c->end_digest, m->from);
  bool replayed = m->marks & NEAP_IN_DOUBT;
  bool maybe_included = end && m->seqno <= end->delivered;
  const struct peer *p = neap_peer_state(&c->layer, m->from);
  /* INT64_MAX marks a sender that had left. What it sends after its return is new. */
  if (maybe_included && end->delivered == INT64_MAX && p->returned)
    maybe_included = m->seqno <= p->skipped_to;
  const char *violation = NULL;
  if (c->fetching)
    violation = "was delivered during a state transfer";
  else if (start && m->seqno <= start->delivered)
    violation = "was delivered although the state includes it";
  else if (maybe_included && !replayed)
    violation = "may be in the state but is not flagged as replayed";
  else if (replayed && !maybe_included)
    violation = "is flagged as replayed but cannot be in the state";
  if (violation)
    neap_checker_violation(&c->layer, "%s's multicast #%llu %s", neap_peer_text(m->from, name),
      (unsigned long long)m->seqno, violation);
}

static void on_layer_event(struct check_state *c, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_STATE_BEGIN) {
    c->fetching = true;
    c->fetching_at_view = !event->state_begin.digest;
    c->provider = event->state_begin.peer->addr;
    replace(&c->next_start, event->state_begin.digest);
    if (c->fetching_at_view) check_provider_view(c);
  } else if (event->kind == NEAP_EVENT_VIEW) {
    on_view(c);
  } else if (event->kind == NEAP_EVENT_STATE_REQUEST) {
    struct peer *p = neap_peer_state(&c->layer, event->state_request.peer);
    c->providing_at_view = event->state_request.at_view;
    c->request_id = event->state_request.request_id;
    if (c->providing_at_view) p->provided_in_view = c->layer.view->number;
  } else if (event->kind == NEAP_EVENT_STATE_STOP) {
    c->providing_at_view = false;
  } else if (event->kind == NEAP_EVENT_SKIPPED) {
    struct peer *p = neap_peer_state(&c->layer, event->skipped.peer);
    p->skipped_to = event->skipped.seqno;
    p->returned = true;
  } else if (event->kind == NEAP_EVENT_STATE_END) {
    replace(&c->next_end, event->state_end.digest);
  } else if (event->kind == NEAP_EVENT_STATE_ABORTED || event->kind == NEAP_EVENT_STATE_FAILED) {
    c->fetching = false;
  }
}

/* ---- Provider ---- */

static void check_digest(struct check_state *c, const struct neap_digest *digest, bool is_start)
{
  char name[NEAP_ADDR_TEXT];
  c->states_sent++;
  for (uint32_t i = 0; digest && i < digest->count; i++) {
    const struct neap_digest_entry *entry = &digest->entries[i];
    const struct peer *p = neap_peer_state_find(&c->layer, entry->peer);
    if (p && !is_start && p->applied_last_turn > entry->delivered)
      neap_checker_violation(&c->layer,
        "state includes %s's multicast #%llu, but its digest stops at #%llu",
        neap_peer_text(entry->peer, name), (unsigned long long)p->applied_last_turn,
        (unsigned long long)entry->delivered);
    for (const struct pending *b = p && is_start ? p->pending : NULL; b; b = b->next)
      if (b->seqno <= entry->delivered && b->seqno > p->skipped_to)
        neap_checker_violation(&c->layer,
          "state digest covers %s's multicast #%llu, but #%llu is not applied yet",
          neap_peer_text(entry->peer, name), (unsigned long long)entry->delivered,
          (unsigned long long)b->seqno);
  }
}

static void on_read(struct check_state *c, const struct neap_event *event, bool is_start)
{
  if (!c->providing_at_view || neap_event_key(event) != c->request_id) {
    if (is_start) replace(&c->provided, event->state_read_begin.digest);
    check_digest(c, c->provided, is_start);
    return;
  }
  c->states_sent++;
  check_at_view(c, "read");
  c->providing_at_view = is_start;
}

static void on_app_event(struct check_state *c, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_STATE_READ_BEGIN || event->kind == NEAP_EVENT_STATE_READ_END)
    on_read(c, event, event->kind == NEAP_EVENT_STATE_READ_BEGIN);
  if (event->kind != NEAP_EVENT_STATE_INSTALLED || !c->fetching) return;
  if (c->fetching_at_view) check_at_view(c, "installed");
  c->fetching = false;
  c->states_received++;
  struct peer *p;
  neap_each_peer (&c->layer, p) p->returned = false;
  replace(&c->start_digest, c->next_start);
  replace(&c->end_digest, c->next_end);
}

/* ---- Handlers ---- */

static int check_state_open(struct neap_layer *layer, struct neap_error *err)
{
  neap_checker_open(&((struct check_state *)layer)->checker, layer);
  return 0;
}

static void check_state_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_state *c = (struct check_state *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to || !neap_msg_is_reliable(m)) continue;
    /* A checker that was inserted at run time does not know the digests of an earlier state. */
    if (!layer->inserted || c->fetching || c->states_received) check_delivery(c, m);
    struct peer *p = neap_peer_state(layer, m->from);
    pending_add(layer, &p->pending, m);
    c->unapplied++;
    c->delivered++;
    c->delivered_in_view++;
  }
  neap_pass_up(layer, batch);
}

static void on_consumed(struct check_state *c, const struct neap_msg_consumed_event *event)
{
  struct peer *p = neap_peer_state_find(&c->layer, event->peer);
  if (!p || !pending_remove(&p->pending, event->tag)) return;
  if (event->tag > p->highest_applied) p->highest_applied = event->tag;
  c->unapplied--;
}

static enum neap_verdict check_state_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_state *c = (struct check_state *)layer;
  if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    on_consumed(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  on_app_event(c, event);
  on_layer_event(c, event);
  return NEAP_PASS;
}

static void check_state_end_turn(struct neap_layer *layer)
{
  struct peer *p;
  neap_each_peer (layer, p) p->applied_last_turn = p->highest_applied;
}

static void check_state_close(struct neap_layer *layer)
{
  struct check_state *c = (struct check_state *)layer;
  neap_digest_unref(c->start_digest);
  neap_digest_unref(c->end_digest);
  neap_digest_unref(c->next_start);
  neap_digest_unref(c->next_end);
  neap_digest_unref(c->provided);
  neap_checker_close(&c->checker);
}

static void check_state_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct check_state *c = (struct check_state *)layer;
  struct peer *p = state;
  uint64_t cleared = pending_clear(&p->pending);
  c->unapplied -= cleared;
}

const struct neap_class neap_check_state = {
  .name = "check_state",
  .doc = "Checks that a transferred state is consistent with the multicasts around it.",
  .requires = "view", /* Not "state", so that its provider can be removed at run time. */
  .size = sizeof(struct check_state),
  .peer_size = sizeof(struct peer),
  .peer_gone = check_state_peer_gone,
  .attrs = check_state_attrs,
  .open = check_state_open,
  .up = check_state_up,
  .event = check_state_event,
  .end_turn = check_state_end_turn,
  .close = check_state_close,
};
