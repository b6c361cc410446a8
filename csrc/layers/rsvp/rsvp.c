/* rsvp: a send waits until its targets have it.
 *
 * Targets are the members of the view when the message is sent, or the one that it is for.  Each
 * answers when it has what was asked for:
 *
 *     reception    this message in its buffer
 *     completion   and every earlier one of the same stream
 *     delivery     and the callbacks of this one and of the earlier regular ones have returned
 *
 *     ann               bob
 *      |--- request 7 -->|  stored, handed up
 *      |                 |  callback returns
 *      |<-- response 7 --|
 *      |--- beacon 7 --->|  only if nothing came back for long
 *      |<-- response 7 --|
 *
 * A member that leaves the view is not waited for.  What is sent again meanwhile, if anything, is
 * the business of rsvp/resend.c; what was lost the layers below repair.
 *
 * It sits above the layers that put messages in order and cannot see an early one, so these tell by
 * the event STORED what is in their buffers.  Deviations from the reference: a receiver answers
 * beacons; 0 as a timeout waits for ever; an answer names the request by a number that is never
 * used again, not only by an id (towards Neap members); unicasts are waited for like multicasts.
 *
 * Whoever makes views can ask it (SYNC) to wait until all members have what was multicast so far.
 *
 * Invariant: a request waits exactly for the targets that are marked so, and a timer watches it. */

#include "layers/rsvp/rsvp.h"

static const struct neap_header rsvp_headers[] = {
  NEAP_HEADER_DEF("rsvp", NEAP_P_RSVP, 76, neap_rsvp_hdr, "synchronous sends"),
  NEAP_HEADER_DEF("rsvp", NEAP_EXT_RSVP, NEAP_EXT_RSVP, neap_rsvp_ext_hdr, "ack_on, number"),
  {0},
};

#define AT(member) offsetof(struct rsvp, member)
static const struct neap_attr rsvp_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(10), 0, NEAP_S(86400), .live = NEAP_NOW,
    .doc = "Default time that a synchronous send waits for acks. 0 means no limit. A change "
           "applies to subsequent sends."},
  {NEAP_PARAM, "ack_on", AT(ack_on), "", NEAP_ACK_ON_DELIVERY, .type = NEAP_CHOICE,
    .live = NEAP_NOW, .choices = "reception completion delivery",
    .doc = "When a receiver acks a synchronous send that does not specify it. reception: the "
           "message has arrived. completion: all earlier messages from its sender have arrived "
           "too. delivery: the application has processed it."},
  {NEAP_PARAM, "resend_interval", AT(resend_interval), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(86400),
    .or_zero = true, .live = NEAP_TIMER,
    .doc = "Interval between beacons, the empty messages that follow an unacked synchronous send "
           "so that receivers detect its loss. 0 disables them. A change also applies to pending "
           "sends."},
  {NEAP_PARAM, "resend", AT(resend), "", RESEND_AUTO, .type = NEAP_CHOICE, .live = NEAP_TIMER,
    .choices = "auto beacon payload off",
    .doc = "What to send while acks are missing. beacon: an empty message every resend_interval. "
           "auto: the same, but less often if the reliability layer is in ack mode. payload: the "
           "message itself (sends pending at the change use beacons). off: nothing."},
  {NEAP_PARAM, "release_on_suspect", AT(release_on_suspect), "", false, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Stop waiting for a member's ack as soon as it is suspected, instead of when it "
           "leaves the view. A change applies to subsequent suspicions."},
  {NEAP_PARAM, "max_pending", AT(max_pending), "requests", 4096, 1, RSVP_IDS, .live = NEAP_NOW,
    .doc = "Maximum number of outstanding RSVP requests, including non-blocking ones; further "
           "sends block. Lowering it does not cancel any."},
  {NEAP_PARAM, "num_ids", AT(num_ids), "ids", RSVP_IDS, 2, RSVP_IDS,
    .doc = "Number of distinct request ids, for testing id reuse."},
  {NEAP_GAUGE, "pending", AT(pending), "requests", .doc = "Synchronous sends waiting for acks."},
  {NEAP_GAUGE, "lingering", AT(lingering), "requests",
    .doc = "Finished requests whose id cannot be reused yet because a JGroups member might still "
           "ack it."},
  {NEAP_GAUGE, "pending_acks", AT(pending_acks), "requests",
    .doc = "Received synchronous sends that this member is still tracking in order to ack them."},
  {NEAP_COUNTER, "requests", AT(sent), "requests", .doc = "Synchronous sends started."},
  {NEAP_COUNTER, "completed", AT(completed), "requests",
    .doc = "Synchronous sends that finished, successfully or not."},
  {NEAP_COUNTER, "timeouts", AT(timeouts), "requests", .doc = "Synchronous sends that timed out."},
  {NEAP_COUNTER, "resets", AT(resets), "requests",
    .doc = "Synchronous sends that failed because the unicast connection was reset."},
  {NEAP_COUNTER, "refused", AT(refused), "requests",
    .doc = "Synchronous sends that failed immediately because the targets could not ack them."},
  {NEAP_COUNTER, "beacons_sent", AT(beacons_sent), "messages",
    .doc = "Empty follow-up messages (beacons) sent for unacked synchronous sends."},
  {NEAP_COUNTER, "payloads_sent", AT(payloads_sent), "messages",
    .doc = "Unacked messages sent again in full because `resend` is payload."},
  {NEAP_COUNTER, "payloads_skipped", AT(payloads_skipped), "messages",
    .doc = "Payload resends skipped for lack of send capacity."},
  {NEAP_COUNTER, "acks_sent", AT(acks_sent), "messages",
    .doc = "RSVP acks sent, including those for beacons."},
  {NEAP_COUNTER, "beacons_acked", AT(beacons_acked), "messages",
    .doc = "Follow-up messages (beacons) acked because their request had already been processed."},
  {NEAP_COUNTER, "acks_received", AT(acks_received), "messages", .doc = "RSVP acks received."},
  {NEAP_COUNTER, "ack_loss_notices", AT(ack_loss_notices), "messages",
    .doc = "Notices received that a member's acks may have been lost in a connection reset."},
  {NEAP_COUNTER, "dropped_acks", AT(dropped_acks), "requests",
    .doc = "Requests left unacked until their beacon because 65536 acks were already pending."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Acks ignored because they were duplicates or their request had finished."},
  {NEAP_END},
};

static int rsvp_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct rsvp *r = (struct rsvp *)layer;
  (void)trail;
  neap_link_init(&r->requests);
  neap_timer_init(layer, &r->tick, neap_rsvp_tick);
  neap_rsvp_publish(r);
  return 0;
}

static void rsvp_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct rsvp *r = (struct rsvp *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    if (m->request_id && m->flags & NEAP_RSVP) neap_rsvp_send(r, m);
  neap_pass_down(layer, batch);
}

/* One of this layer's own words; false: it goes on up.  In what rises again, for a state, there is
 * nothing that has not been answered. */
static bool word(struct rsvp *r, struct neap_msg *m)
{
  const struct neap_rsvp_hdr *head = neap_rsvp_hdr_get(m, &r->layer);
  const struct neap_rsvp_ext_hdr *own = neap_rsvp_ext_hdr_get(m, &r->layer);
  if (m->marks & NEAP_REPLAYED) return head && head->type != NEAP_RSVP_REQUEST;
  if (!head && own) {
    neap_rsvp_again(r, m->from);
  } else if (head && head->type == NEAP_RSVP_BEACON) {
    neap_rsvp_beacon(r, m);
  } else if (head && head->type == NEAP_RSVP_RESPONSE) {
    r->acks_received++;
    neap_rsvp_credit(r, m->from, (uint16_t)head->id, own != NULL, own ? own->number : 0);
  } else {
    return false;
  }
  return true;
}

static void rsvp_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct rsvp *r = (struct rsvp *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  bool ours = neap_batch_has(batch, layer, 0) || neap_batch_has(batch, layer, 1);

  while (ours && (m = neap_batch_pop(batch))) {
    if (word(r, m)) {
      neap_msg_free(m);
      continue;
    }
    if (!(m->marks & NEAP_REPLAYED)) neap_rsvp_rise(r, m);
    neap_batch_push(&out, m);
  }
  neap_pass_up(layer, ours ? &out : batch);
}

/* It goes first: who hears that a send ended must see before why it did. */
static void pass_first(struct neap_layer *layer, const struct neap_event *event)
{
  struct neap_event on = neap_event_copy(event);
  neap_event_up(layer, &on);
}

static enum neap_verdict rising(struct rsvp *r, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_STORED:
    pass_first(&r->layer, event);
    neap_rsvp_stored(r, &event->stored);
    return NEAP_STOP;
  case NEAP_EVENT_SENT:
    neap_rsvp_placed(r, &event->sent);
    return NEAP_STOP;
  case NEAP_EVENT_MSG_CONSUMED:
    neap_rsvp_finished(r, &event->msg_consumed);
    return NEAP_STOP;
  case NEAP_EVENT_GET_XMIT_MODE:
    if (!event->answered) return NEAP_PASS; /* Somebody else asks. */
    neap_rsvp_tail(r, event);
    return NEAP_STOP;
  case NEAP_EVENT_SYNC:
    neap_rsvp_sync(r, &event->sync);
    return NEAP_STOP;
  case NEAP_EVENT_XMIT_MODE_CHANGED:
    neap_rsvp_mode(r, event->xmit_mode_changed.peer);
    return NEAP_PASS;
  case NEAP_EVENT_CONNECTION_RESET:
    neap_rsvp_reset(r, event->connection_reset.peer);
    return NEAP_PASS;
  case NEAP_EVENT_VIEW:
    pass_first(&r->layer, event);
    neap_rsvp_view(r);
    neap_rsvp_departed(r);
    return NEAP_STOP;
  case NEAP_EVENT_SUSPECT:
    if (r->release_on_suspect) neap_rsvp_release(r, event->suspect.peer, LEFT);
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static enum neap_verdict falling(struct rsvp *r, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_RSVP_REQUEST:
    neap_rsvp_ask(r, &event->rsvp_request);
    return NEAP_STOP;
  case NEAP_EVENT_FLUSH_SENT:
    neap_rsvp_flush(r, &event->flush_sent);
    return NEAP_STOP;
  case NEAP_EVENT_OVERWRITE_DIGEST:
    if (event->overwrite_digest.replay) neap_rsvp_taking(r, true);
    return NEAP_PASS;
  case NEAP_EVENT_COMMIT_DIGEST:
  case NEAP_EVENT_ABORT_DIGEST:
    neap_rsvp_taking(r, false);
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static enum neap_verdict rsvp_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  return (up ? rising : falling)((struct rsvp *)layer, event);
}

static void rsvp_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct rsvp *r = (struct rsvp *)layer;
  if (attr->at == AT(resend_interval) || attr->at == AT(resend)) neap_rsvp_schedule(r);
  if (attr->at == AT(max_pending)) neap_rsvp_publish(r);
}

static void rsvp_close(struct neap_layer *layer)
{
  struct rsvp *r = (struct rsvp *)layer;
  neap_timer_stop(&r->tick);
  neap_rsvp_close(r);
}

static void rsvp_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  (void)peer;
  neap_rsvp_forget((struct rsvp *)layer, state);
}

static void rsvp_check(const struct neap_layer *layer)
{
  const struct rsvp *r = (const struct rsvp *)layer;
  uint64_t pending = 0, lingering = 0, owed = 0;
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next) {
    const struct request *q = NEAP_CONTAINER_OF(at, struct request, link);
    uint32_t waiting = 0;
    for (uint32_t i = 0; i < q->count; i++) waiting += q->targets[i].state == WAITING;
    NEAP_ASSERT(waiting == q->waiting && (waiting || !q->flies));
    NEAP_ASSERT(q->over || !(q->deadline || q->beacon) || !q->flies || r->tick.armed);
    *(q->over ? &lingering : &pending) += 1;
  }
  const struct peer *p;
  neap_each_peer (layer, p) {
    uint32_t told = 0;
    for (struct neap_link *at = p->who ? p->owed.next : NULL; at && at != &p->owed; at = at->next) {
      told += NEAP_CONTAINER_OF(at, struct owed, link)->state == TOLD;
      owed++;
    }
    NEAP_ASSERT(told == p->told && told <= RSVP_TOLD);
  }
  NEAP_ASSERT(pending == r->pending && lingering == r->lingering && owed == r->pending_acks);
}

static const struct neap_op rsvp_ops[] = {
  {"list_pending",
    "Lists the synchronous sends that await acks, oldest first: request_id, to (absent for a "
    "multicast), seqno, age, expires_in, ack_on and missing (member names).",
    neap_rsvp_waiting},
  {0},
};

const struct neap_class neap_rsvp = {
  .name = "rsvp",
  .doc = "A send waits until its targets have it.",
  .requires = "mcast_reliable ucast_reliable view",
  .provides = "rsvp",
  .size = sizeof(struct rsvp),
  .peer_size = sizeof(struct peer),
  .peer_gone = rsvp_peer_gone,
  .headers = rsvp_headers,
  .attrs = rsvp_attrs,
  .ops = rsvp_ops,
  .readonly = "list_pending",
  .open = rsvp_open,
  .down = rsvp_down,
  .up = rsvp_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = rsvp_event,
  .changed = rsvp_changed,
  .close = rsvp_close,
  .check = rsvp_check,
};
