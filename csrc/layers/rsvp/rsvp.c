/* Synchronous sends (RSVP): a send completes when its targets have acked it.
 *
 * An ordinary send returns once its message is queued, so the sender does not learn when the others
 * have it. If it is the last message and is lost, no gap reveals the loss either. A flush of the
 * group would settle both, but stops all senders. JGRP-1389 lets a single message ask for acks:
 *
 *     sender             receiver
 *       |--- REQUEST 7 -x  |  lost, and no message follows it
 *       |--- BEACON 7 ---->|  reveals the gap, so the layer below asks for a retransmission
 *       |--- REQUEST 7 --->|  stored and passed up; the callback returns
 *       |<-- RESPONSE 7 ---|
 *
 * The targets are the destination of a unicast, or the members of the view in which a multicast is
 * sent. Each has one outcome: waiting, acked, failed (not handled), left or split (cut off). The
 * result also reports the members that left between the application's view and that one. The
 * functions act in this order:
 *
 *  1. neap_rsvp_create_request() in sender.c starts the timeout when the channel announces a send.
 *  2. neap_rsvp_send() in sender.c chooses the targets and adds the headers to the message.
 *  3. A function in receiver.c calls send_ack(), at the point that `ack_on` selects:
 *
 *         reception    neap_rsvp_on_stored(): the message is in the receive window
 *         completion   neap_rsvp_on_stored(): so are all earlier messages of the same multicast
 *                      stream or unicast connection
 *         delivery     neap_rsvp_on_consumed(): the application has processed the message and,
 *                      unless it is out of band (OOB), all earlier regular messages
 *
 *     This layer cannot see a message behind a gap, so nakack and unicast send `stored` events.
 *     A message that a layer above has split into pieces is always acked on delivery.
 *  4. While acks are missing, send_beacon() in sender.c sends an empty message (see `resend` and
 *     `resend_interval`). neap_rsvp_on_beacon() in receiver.c acks again, in case an ack was lost
 *     in a connection reset. Retransmission is left to the reliability layers below.
 *  5. In sender.c, neap_rsvp_record_ack() and neap_rsvp_on_view() set the outcomes of the targets.
 *     So does neap_rsvp_release_target(), with `release_on_suspect`.
 *  6. decide_result() in sender.c decides from the outcomes whether the request is complete, and
 *     finish_request() reports the result in an `rsvp_done` event. By default, a request is
 *     complete when no target is waiting. A multicast then succeeds even if targets have left, but
 *     a unicast fails if its target has. With `wait_for`, the application's multicast succeeds once
 *     enough targets have acked, and fails once too few can. A target that leaves is no substitute
 *     for an ack. The layers below still deliver the message to the other targets. A failed target
 *     makes the request fail with NEAP_RAISED, unless `wait_for` can do without its ack.
 *
 * Otherwise on_timeout() in sender.c fails the request. A caller's timeout is a deadline. The
 * parameter `timeout` counts from the latest progress, which is when a waiting target last received
 * more of the message, or of those ahead of it (update_progress()). Later messages do not prolong
 * it. A unicast also fails if its connection is reset.
 *
 * The `flush_sent` event starts a request that consists only of a beacon (neap_rsvp_flush_sent() in
 * sender.c). It completes when the targets have received everything sent before it. With
 * gms.view_ack = "rsvp", start_rsvp() in gms/coordinator.c confirms each view in this way.
 *
 * Beacons are not the only cure for a lost last message. nakack's announcements
 * (resend_last_seqno), its congestion probes and the rounds of stable reveal a lost multicast too,
 * and in ack mode nakack and unicast announce their highest seqno until it is acked.
 *
 * Invariants: a request in flight has a waiting target, and the timer is running while any request
 * in flight has a scheduled poll or beacon.
 *
 * Source: JGroups RSVP and JGRP-1389. Differences: receivers ack beacons, a timeout of 0 means no
 * limit, and unicasts are awaited like multicasts. Between Neap members, an extension header
 * carries the ack condition and a request number that, unlike the 16-bit id, is never reused.
 * jgroups.c has what differs with JGroups members. */

#include "layers/rsvp/rsvp.h"

#define AT(member) offsetof(struct rsvp, member)
static const struct neap_attr rsvp_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(10), 0, NEAP_S(86400), .live = NEAP_NOW,
    .visibility = NEAP_COMMON,
    .doc = "Time for which a synchronous send or flush_sent without a `timeout` of its own waits "
           "while neither its message nor an earlier one makes progress. 0 means no limit. A "
           "change applies to subsequent sends."},
  {NEAP_PARAM, "ack_on", AT(ack_on), "", NEAP_ACK_ON_DELIVERY, .type = NEAP_CHOICE,
    .live = NEAP_NOW, .choices = "reception completion delivery", .visibility = NEAP_COMMON,
    .doc = "Default point at which a receiver acks a synchronous send. With the value "
           "`reception`, it acks when the message has arrived. With `completion`, it acks when "
           "all earlier messages from the sender have arrived too. With `delivery`, it acks when "
           "the message's handler has returned, and reports a failure if the handler has raised an "
           "error or the message was discarded."},
  {NEAP_PARAM, "wait_for", AT(wait_for), "acks", NEAP_WAIT_FOR_ALL, 1, NEAP_MEMBERS_MAX,
    .words = "all=2147483647 majority=2147483646", .live = NEAP_NOW, .visibility = NEAP_COMMON,
    .doc = "Default number of acks that complete a synchronous multicast. With `all`, it waits "
           "until each member has acked or left. With a number, or a `majority` of the view in "
           "which it is sent, only acks count, including the sender's own, and it fails once too "
           "few members remain. This is not a quorum: both sides of a partition can succeed. "
           "Unicasts and flush_sent always wait for all. A change applies to subsequent sends."},
  {NEAP_PARAM, "resend_interval", AT(resend_interval), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(86400),
    .or_zero = true, .live = NEAP_TIMER,
    .doc = "Interval between beacons; 0 disables them. A beacon is an empty message that follows "
           "an unacked synchronous send, so that receivers notice if the send was lost. If a "
           "send's timeout does not exceed this interval, a third of that timeout is used as the "
           "interval. A change also applies to pending sends."},
  {NEAP_PARAM, "resend", AT(resend), "", RESEND_AUTO, .type = NEAP_CHOICE, .live = NEAP_TIMER,
    .choices = "auto beacon payload off",
    .doc = "What the sender transmits every `resend_interval` while a synchronous send is "
           "unacked. The value `beacon` sends an empty message, so that receivers detect a loss. "
           "The value `auto` does the same, but less often if `nakack` or `unicast` is in ack "
           "mode. The value `payload` repeats the original message, and affects only sends "
           "started after it was set. The value `off` sends nothing."},
  {NEAP_PARAM, "release_on_suspect", AT(release_on_suspect), "", false, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Stop waiting for a member's ack as soon as it is suspected, instead of when it "
           "leaves the view. A change applies to subsequent suspicions."},
  {NEAP_PARAM, "max_pending", AT(max_pending), "requests", 4096, 1, RSVP_IDS, .live = NEAP_NOW,
    .doc = "Maximum number of outstanding RSVP requests, including non-blocking ones; further "
           "sends block. Lowering it does not cancel any."},
  {NEAP_PARAM, "num_ids", AT(num_ids), "ids", RSVP_IDS, 2, RSVP_IDS, .visibility = NEAP_HIDDEN,
    .doc = "Number of distinct ids available for RSVP requests. Lower it only to test the reuse "
           "of ids."},
  {NEAP_GAUGE, "pending", AT(pending), "requests",
    .doc = "Number of synchronous sends waiting for acks."},
  {NEAP_GAUGE, "lingering", AT(lingering), "requests",
    .doc = "Number of finished synchronous sends whose id cannot be reused yet, because a late "
           "ack from a JGroups member might still arrive."},
  {NEAP_GAUGE, "pending_acks", AT(pending_acks), "requests",
    .doc = "Number of received synchronous sends that this member is still tracking in order to "
           "ack them."},
  {NEAP_GAUGE, "latency", AT(latency), "ns", .is_histogram = true,
    .doc = "Time from when this layer gets a synchronous send to its success or failure."},
  {NEAP_COUNTER, "requests", AT(sent), "requests", .doc = "Number of synchronous sends started."},
  {NEAP_COUNTER, "completed", AT(completed), "requests",
    .doc = "Number of synchronous sends that finished, successfully or not."},
  {NEAP_COUNTER, "timeouts", AT(timeouts), "requests",
    .doc = "Number of synchronous sends that timed out."},
  {NEAP_COUNTER, "resets", AT(resets), "requests",
    .doc = "Number of synchronous sends that failed because the unicast connection was reset."},
  {NEAP_COUNTER, "refused", AT(refused), "requests",
    .doc = "Number of RSVP requests that failed immediately, either because all request ids were "
           "in use, or because a flush (a request to ack all earlier messages) was addressed to "
           "a JGroups member, which does not support it."},
  {NEAP_COUNTER, "beacons_sent", AT(beacons_sent), "messages",
    .doc = "Number of empty follow-up messages (beacons) sent for unacked synchronous sends."},
  {NEAP_COUNTER, "payloads_sent", AT(payloads_sent), "messages",
    .doc = "Number of unacked messages sent again in full because the `resend` parameter is set "
           "to `payload`."},
  {NEAP_COUNTER, "payloads_skipped", AT(payloads_skipped), "messages",
    .doc = "Number of reminders not sent because sending would have blocked. A reminder asks "
           "the receivers again to ack a synchronous send."},
  {NEAP_COUNTER, "acks_sent", AT(acks_sent), "messages", .adds_to = "acks_sent",
    .doc = "Number of RSVP acks sent, including those for beacons (empty messages that follow an "
           "unacked send)."},
  {NEAP_COUNTER, "beacons_acked", AT(beacons_acked), "messages",
    .doc = "Number of beacons that this member acked. A beacon is a sender's reminder to ack a "
           "synchronous send. It is acked if the original message has already been processed."},
  {NEAP_COUNTER, "acks_received", AT(acks_received), "messages", .adds_to = "acks_received",
    .doc = "Number of RSVP acks received."},
  {NEAP_COUNTER, "ack_loss_notices", AT(ack_loss_notices), "messages",
    .doc = "Number of times another member reported that its RSVP acks may have been lost "
           "because a unicast connection was reset."},
  {NEAP_COUNTER, "dropped_acks", AT(dropped_acks), "requests",
    .doc = "Number of received synchronous sends that were not acked because 65536 acks were "
           "already pending. They are acked when the sender's next follow-up message (beacon) "
           "arrives."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Number of acks ignored because they were duplicates or their request had finished."},
  {NEAP_END},
};

static int rsvp_open(struct neap_layer *layer, struct neap_error *err)
{
  struct rsvp *r = (struct rsvp *)layer;
  neap_link_init(&r->requests);
  neap_timer_init(layer, &r->timer, neap_rsvp_on_timer);
  r->admitted = layer->stack->gate.rsvp_count; /* Not 0 if the layer is inserted at run time. */
  neap_rsvp_update_gate(r);
  return 0;
}

static void rsvp_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct rsvp *r = (struct rsvp *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    if (m->request_id && m->flags & NEAP_RSVP) neap_rsvp_send(r, m);
  neap_pass_down(layer, batch);
}

/* Passes an ack, a beacon (a reminder to ack) or a notice of lost acks to its handler and returns
 * true; the caller then frees `m`. Returns false for any other message, which the caller must pass
 * up. A control message that is delivered a second time after a state transfer has no effect. */
static bool handle_control(struct rsvp *r, struct neap_msg *m)
{
  const struct neap_rsvp_hdr *hdr = neap_rsvp_hdr_get(m, &r->layer);
  const struct neap_rsvp_ext_hdr *ext = neap_rsvp_ext_hdr_get(m, &r->layer);
  if (m->marks & NEAP_REPLAYED) return hdr && hdr->type != NEAP_RSVP_REQUEST;
  if (!hdr && ext) {
    neap_rsvp_on_ack_loss(r, m->from);
  } else if (hdr && hdr->type == NEAP_RSVP_BEACON) {
    neap_rsvp_on_beacon(r, m);
  } else if (hdr && hdr->type == NEAP_RSVP_RESPONSE) {
    r->acks_received++;
    neap_rsvp_record_ack(r, m->from, (uint16_t)hdr->id, ext);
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
  bool has_rsvp_headers = neap_batch_has(batch, layer, 0) || neap_batch_has(batch, layer, 1);

  while (has_rsvp_headers && (m = neap_batch_pop(batch))) {
    if (handle_control(r, m)) {
      neap_msg_free(m);
      continue;
    }
    neap_batch_push(&out, m);
    if (!(m->marks & NEAP_REPLAYED)) neap_rsvp_on_message(r, m, &out);
  }
  neap_pass_up(layer, has_rsvp_headers ? &out : batch);
}

/* Sends a copy of `event` up before this layer acts on it. Acting on an event, such as a view, can
 * complete synchronous sends, and upper layers must see the cause before those results. */
static void forward_first(struct neap_layer *layer, const struct neap_event *event)
{
  struct neap_event copy = neap_event_copy(event);
  neap_event_up(layer, &copy);
}

static enum neap_verdict on_event_up(struct rsvp *r, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_STORED:
    forward_first(&r->layer, event);
    neap_rsvp_on_stored(r, &event->stored);
    return NEAP_STOP;
  case NEAP_EVENT_SENT:
    neap_rsvp_on_sent(r, &event->sent);
    return NEAP_STOP;
  case NEAP_EVENT_MSG_CONSUMED:
    neap_rsvp_on_consumed(r, &event->msg_consumed);
    return NEAP_STOP;
  case NEAP_EVENT_FLUSH_SENT:
    neap_rsvp_flush_sent_from_below(r, &event->flush_sent);
    return NEAP_STOP;
  case NEAP_EVENT_XMIT_MODE_CHANGED:
    neap_rsvp_on_mode_changed(r, &event->xmit_mode_changed);
    return NEAP_PASS;
  case NEAP_EVENT_CONNECTION_RESET:
    neap_rsvp_on_reset(r, event->connection_reset.peer);
    return NEAP_PASS;
  case NEAP_EVENT_VIEW:
    forward_first(&r->layer, event);
    neap_rsvp_on_view(r);
    neap_rsvp_jgroups_on_view(r);
    neap_rsvp_receiver_on_view(r);
    return NEAP_STOP;
  case NEAP_EVENT_BLOCK:
  case NEAP_EVENT_UNBLOCK:
    r->in_flush = event->kind == NEAP_EVENT_BLOCK;
    return NEAP_PASS;
  case NEAP_EVENT_SUSPECT:
    if (r->release_on_suspect) neap_rsvp_release_target(r, event->suspect.peer);
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static enum neap_verdict on_event_down(struct rsvp *r, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_RSVP_REQUEST:
    neap_rsvp_create_request(r, &event->rsvp_request);
    return NEAP_STOP;
  case NEAP_EVENT_FLUSH_SENT:
    neap_rsvp_flush_sent(r, &event->flush_sent);
    return NEAP_STOP;
  default:
    return NEAP_PASS;
  }
}

static enum neap_verdict rsvp_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct rsvp *r = (struct rsvp *)layer;
  if (event->kind != NEAP_EVENT_MSG_DROPPED)
    return up ? on_event_up(r, event) : on_event_down(r, event);
  struct neap_msg *m = event->msg_dropped.msg;
  if (event->msg_dropped.outgoing) {
    neap_rsvp_on_dropped(r, m->request_id);
  } else if (!(m->marks & NEAP_REPLAYED)) {
    neap_rsvp_on_message(r, m, &(struct neap_batch){0});
    neap_msg_mark_failed(m); /* An ack on delivery reports that when the event is freed. */
  }
  return up ? NEAP_PASS : NEAP_STOP;
}

static void rsvp_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct rsvp *r = (struct rsvp *)layer;
  if (attr->at == AT(resend_interval) || attr->at == AT(resend)) neap_rsvp_reschedule_beacons(r);
  if (attr->at == AT(max_pending)) neap_rsvp_update_gate(r);
}

static void rsvp_close(struct neap_layer *layer)
{
  struct rsvp *r = (struct rsvp *)layer;
  neap_rsvp_free_requests(r);
}

static void rsvp_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  neap_rsvp_free_records((struct rsvp *)layer, state);
}

static void rsvp_check(const struct neap_layer *layer)
{
  const struct rsvp *r = (const struct rsvp *)layer;
  uint64_t pending = 0, lingering = 0, records = 0;
  neap_list_each (const struct request, req, &r->requests) {
    uint32_t waiting = 0;
    for (uint32_t i = 0; i < req->count; i++) waiting += req->targets[i].outcome == WAITING;
    NEAP_ASSERT(waiting || !req->in_flight);
    NEAP_ASSERT(
      req->finished || !(req->poll_at || req->beacon_at) || !req->in_flight || r->timer.armed);
    NEAP_ASSERT(req->limit.timer.armed == (req->limit.timeout && !req->finished));
    if (req->finished)
      lingering++;
    else
      pending++;
  }
  const struct peer *p;
  neap_each_peer (layer, p) {
    uint32_t early_acks = 0;
    for (struct neap_link *at = p->peer ? p->records.next : NULL; at && at != &p->records;
      at = at->next) {
      early_acks += NEAP_CONTAINER_OF(at, struct ack_record, link)->state == ACKED_EARLY;
      records++;
    }
    NEAP_ASSERT(early_acks == p->early_acks && early_acks <= RSVP_MAX_EARLY_ACKS);
  }
  NEAP_ASSERT(pending == r->pending && lingering == r->lingering && records == r->pending_acks);
}

static const struct neap_op rsvp_ops[] = {
  {"list_pending",
    "Lists the synchronous sends that await acks, oldest first: request_id, to (absent for a "
    "multicast), seqno, fragments (if any), age, expires_in, ack_on, missing (member names), "
    "missing_addresses and acks_missing (how many of them must ack, unless it waits for all).",
    neap_rsvp_list_pending},
  {0},
};

const struct neap_class neap_rsvp = {
  .name = "rsvp",
  .doc = "Provides synchronous sends, which complete when all destinations have acked.",
  /* The ack of a beacon confirms the earlier messages, so a beacon must not overtake them. */
  .requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo view",
  .conflicts = "state", /* The layer must see the requests that a transferred state includes. */
  .provides = "rsvp",
  .size = sizeof(struct rsvp),
  .peer_size = sizeof(struct peer),
  .peer_gone = rsvp_peer_gone,
  .headers = neap_rsvp_headers,
  .attrs = rsvp_attrs,
  .ops = rsvp_ops,
  .readonly = "list_pending",
  .open = rsvp_open,
  .down = rsvp_down,
  .up = rsvp_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = rsvp_event,
  .changed = rsvp_changed,
  .removing = neap_rsvp_removing,
  .close = rsvp_close,
  .check = rsvp_check,
};
