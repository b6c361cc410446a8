/* The sending side of rsvp: tracks requests and sends beacons.
 *
 *     created --message sent--> in flight --see decide_result()--> finished
 *                                   +---timeout or connection reset---^
 *
 * If a receiver cannot read the extension header, acks are matched by id alone. Such a request
 * lingers after it has finished, until all targets have acked or left, so that a late ack cannot
 * match a newer request.
 *
 * The `resend` attribute selects what is sent while acks are missing:
 *
 *     beacon    An empty message every resend_interval.
 *     auto      The same if the reliability layer is in nak mode. In ack mode that layer repairs
 *               tail losses, and beacons only recover acks lost in a connection reset. They are
 *               sent after a view, mode change or reset, and otherwise with exponential backoff.
 *     payload   Beacons that carry the original payload (the sender flush of JGRP-1389).
 *     off       Nothing.
 *
 * A beacon is never OOB, so it reaches the receiver's rsvp layer after the request, and its payload
 * can be discarded.
 *
 * Beacons count against the send limits, and are skipped if a send would block. The first beacon of
 * flush_sent is its only message, so it is sent anyway. Up to max_pending are sent in this way
 * until a request to the same destination is acked, and then one whenever the gate has admitted
 * another message. That bounds what a stuck member can accumulate.
 *
 * Invariant: the send gate admits a request only if fewer than max_pending are pending and an id is
 * free. This also bounds sends whose result the application never waits for. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "layers/rsvp/rsvp.h"

/* Backoff range for beacons (reminders to ack) when resend = auto and the reliability layer is in
 * ack mode. Lost acks are rare then, so the intervals are long; the values are guesses. */
#define MIN_BEACON_BACKOFF NEAP_S(2)
#define MAX_BEACON_BACKOFF NEAP_S(60)
#define MAX_POLL_BACKOFF NEAP_MS(100) /* A guess. */
/* Between the attempts of a first beacon to pass the send gate. A guess. */
#define FIRST_BEACON_RETRY NEAP_MS(100)

static void start_timers(struct rsvp *r, struct request *req);
static void send_first_beacon(struct rsvp *r, struct request *req);
static void expedite_beacon(struct rsvp *r, struct request *req);
static neap_progress_fn update_progress;
static neap_timer_fn on_timeout;

static struct request *request_of(struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct request, link);
}

/* Returns the unfinished RSVP request to which the channel assigned `request_id`, or NULL. */
static struct request *find_by_request_id(struct rsvp *r, uint32_t request_id)
{
  for (struct neap_link *at = r->requests.prev; at != &r->requests; at = at->prev)
    if (request_of(at)->request_id == request_id && !request_of(at)->finished)
      return request_of(at);
  return NULL;
}

static struct request *find_by_id(const struct rsvp *r, uint16_t id)
{
  struct request *req = r->buckets[id % RSVP_BUCKETS];
  while (req && req->id != id) req = req->bucket_next;
  return req;
}

uint8_t neap_rsvp_ack_on(const struct rsvp *r, uint16_t id)
{
  const struct request *req = find_by_id(r, id);
  return req ? req->ack_on : (uint8_t)r->ack_on;
}

/* ---- Limiting the number of pending sends ---- */

static uint64_t remaining(uint64_t limit, uint64_t used)
{
  return limit > used ? limit - used : 0;
}

void neap_rsvp_update_gate(struct rsvp *r)
{
  uint64_t space = remaining(r->max_pending, r->pending);
  uint64_t free_ids = remaining(r->num_ids, r->pending + r->lingering);
  neap_gate_set_rsvp_limit(&r->layer, r->admitted + neap_min(space, free_ids));
}

/* ---- Finishing requests ---- */

static uint32_t count_targets(const struct request *req, enum outcome outcome)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < req->count; i++) count += req->targets[i].outcome == outcome;
  return count;
}

static void drop_payload(struct request *req)
{
  if (req->payload) neap_msg_free(req->payload);
  req->payload = NULL;
}

static void request_free(struct rsvp *r, struct request *req)
{
  for (struct request **at = &r->buckets[req->id % RSVP_BUCKETS]; *at; at = &(*at)->bucket_next) {
    if (*at != req) continue;
    *at = req->bucket_next;
    break;
  }
  neap_link_remove(&req->link);
  neap_timer_stop(&req->limit.timer);
  if (req->finished)
    r->lingering--;
  else
    r->pending--;
  for (uint32_t i = 0; i < req->count; i++) neap_peer_unref(req->targets[i].peer);
  neap_peer_unref(req->to);
  neap_view_unref(req->call_view);
  drop_payload(req);
  free(req->targets);
  free(req);
}

/* Returns a new list of the targets that did not ack, with the reason for each. If the request had
 * no extension header, the list also includes the remote targets that did ack, because they used
 * their own ack_on setting instead of the sender's. A success omits the targets whose acks it has
 * not needed. */
static struct neap_member_list *list_exceptions(const struct request *req, int code)
{
  struct neap_member_list *members = neap_member_list_new(req->count);
  for (uint32_t i = 0; i < req->count; i++) {
    const struct target *t = &req->targets[i];
    bool ignored_ack_on = t->outcome == ACKED && req->id_only && !t->peer->self;
    if (t->outcome == ACKED && !ignored_ack_on) continue;
    if (t->outcome == WAITING && code == 0) continue;
    neap_member_list_add(members, (struct neap_member_info){.peer = t->peer,
                                    .left = t->outcome == LEFT,
                                    .split = t->outcome == SPLIT,
                                    .failed = t->outcome == FAILED,
                                    .ignored_ack_on = ignored_ack_on});
  }
  return members;
}

/* Returns a new list of the targets that have acked. */
static struct neap_member_list *list_acked(const struct request *req)
{
  struct neap_member_list *members = neap_member_list_new(req->count);
  for (const struct target *t = req->targets; t < req->targets + req->count; t++)
    if (t->outcome == ACKED)
      neap_member_list_add(members, (struct neap_member_info){.peer = t->peer});
  return members;
}

/* Ends a synchronous send with the result `code`, and normally frees `req`. If a late ack could be
 * mistaken for that of a newer send with the same id, `req` is kept to reserve the id. */
static void finish_request(struct rsvp *r, struct request *req, int code)
{
  struct neap_event done =
    NEAP_EVENT(rsvp_done, .request_id = req->from_below ? req->lower_id : req->request_id,
      .code = code, .members = list_exceptions(req, code));
  if (!req->is_flush && !req->from_below) done.rsvp_done.acked = list_acked(req);
  if (req->from_below)
    neap_event_down(&r->layer, &done);
  else
    neap_event_up(&r->layer, &done);
  neap_histogram_add(&r->latency, neap_now(&r->layer) - req->started_at);
  r->completed++;
  r->pending--;
  r->lingering++;
  req->finished = true;
  req->beacon_at = 0;
  neap_timer_stop(&req->limit.timer);
  drop_payload(req);
  if (!req->id_only || !count_targets(req, WAITING)) request_free(r, req);
  neap_rsvp_update_gate(r);
}

static struct uncharged_beacons *uncharged_of(struct rsvp *r, const struct request *req)
{
  if (!req->to) return &r->uncharged;
  return &((struct peer *)neap_peer_state(&r->layer, req->to))->uncharged;
}

enum { INCOMPLETE = 1 }; /* Neither 0 nor an error code. */

/* Decides whether a request is complete, from the outcomes of its targets. Returns its result code,
 * or INCOMPLETE. */
static int decide_result(const struct request *req)
{
  if (!req->in_flight) return INCOMPLETE;
  uint32_t waiting = count_targets(req, WAITING);
  if (req->acks_needed) {
    uint32_t acked = count_targets(req, ACKED);
    if (acked >= req->acks_needed) return 0;
    if (acked + waiting >= req->acks_needed) return INCOMPLETE;
    return count_targets(req, FAILED) ? NEAP_RAISED : NEAP_TOO_FEW;
  }
  if (waiting) return INCOMPLETE;
  if (count_targets(req, FAILED)) return NEAP_RAISED;
  if (!req->to) return 0; /* A multicast succeeds even if some targets have left. */
  if (count_targets(req, LEFT)) return NEAP_LEFT;
  return count_targets(req, SPLIT) ? NEAP_SPLIT : 0;
}

/* Acts on the outcomes of a request's targets. Returns false if the request is still pending.
 * Otherwise `req` may have been freed. */
static bool finish_if_complete(struct rsvp *r, struct request *req)
{
  if (!req->finished) {
    int code = decide_result(req);
    if (code == INCOMPLETE) return false;
    finish_request(r, req, code);
  } else if (!count_targets(req, WAITING)) { /* No late ack can arrive, so the id is free. */
    request_free(r, req);
    neap_rsvp_update_gate(r);
  }
  return true;
}

/* Records and reports the ack of target `t`. The caller then calls finish_if_complete(). */
static void accept_ack(struct rsvp *r, struct request *req, struct target *t)
{
  t->outcome = ACKED;
  if (!req->finished && !req->from_below) {
    neap_event_up(&r->layer,
      &NEAP_EVENT(rsvp_ack, .request_id = req->request_id, .peer = neap_peer_ref(t->peer),
        .elapsed = neap_now(&r->layer) - req->started_at));
  }
  if (!count_targets(req, WAITING)) uncharged_of(r, req)->count = 0;
  if (decide_result(req) == 0) r->last_confirmed = req->request_id;
}

static struct target *find_waiting_target(const struct request *req, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < req->count; i++)
    if (req->targets[i].peer == peer && req->targets[i].outcome == WAITING) return &req->targets[i];
  return NULL;
}

bool neap_rsvp_awaits(struct rsvp *r, uint16_t id, const struct neap_peer *peer)
{
  struct request *req = find_by_id(r, id);
  return req && find_waiting_target(req, peer);
}

/* Returns true if the coordinator has acked a flush_sent in a view that this member lacks. That
 * view may have admitted members that need the multicasts, so the ack counts only when the view has
 * arrived. A leave then confirms again for those members. */
static bool is_ahead(const struct rsvp *r, const struct request *req, const struct neap_peer *peer,
  const struct neap_rsvp_ext_hdr *ext)
{
  const struct neap_view *view = r->layer.view;
  if (!req->limit.timeout) return false; /* The view may never arrive. */
  return req->is_flush && !req->to && ext && ext->view > view->number && peer == view->members[0];
}

void neap_rsvp_record_ack(
  struct rsvp *r, struct neap_peer *peer, uint16_t id, const struct neap_rsvp_ext_hdr *ext)
{
  struct request *req = find_by_id(r, id);
  struct target *t = req && req->in_flight ? find_waiting_target(req, peer) : NULL;
  bool is_for_piece = t && ext && req->piece_number && ext->number == req->piece_number;
  bool has_number = ext && ext->number;
  bool matches = is_for_piece || (t && (has_number ? ext->number == req->number : req->id_only));
  if (is_for_piece && !peer->self && !req->finished) {
    send_first_beacon(r, req);
    return;
  }
  if (!matches || t->acked_in) {
    r->stale++; /* A duplicate ack, or an ack for a finished request. */
    return;
  }
  if (ext && ext->reunited_in > req->view_number)
    t->outcome = SPLIT;
  else if (ext && ext->ack_on == NEAP_RSVP_FAILED && req->needs_handler)
    t->outcome = FAILED;
  else if (is_ahead(r, req, peer, ext))
    t->acked_in = ext->view;
  else
    accept_ack(r, req, t);
  finish_if_complete(r, req);
}

void neap_rsvp_release_target(struct rsvp *r, const struct neap_peer *peer)
{
  neap_list_each (struct request, req, &r->requests) {
    struct target *t = req->in_flight ? find_waiting_target(req, peer) : NULL;
    if (!t) continue;
    t->outcome = LEFT;
    finish_if_complete(r, req);
  }
}

void neap_rsvp_on_reset(struct rsvp *r, struct neap_peer *peer)
{
  neap_list_each (struct request, req, &r->requests) {
    if (!req->in_flight || req->finished || !find_waiting_target(req, peer)) continue;
    if (req->to) { /* The reset may have discarded the request's message. */
      r->resets++;
      finish_request(r, req, NEAP_RESET);
    } else { /* A unicast connection reset cannot lose a multicast, but it can lose the ack. */
      expedite_beacon(r, req);
    }
  }
  neap_rsvp_report_ack_loss(r, peer); /* The reset may also have discarded our acks. */
}

void neap_rsvp_report_ack_loss(struct rsvp *r, struct neap_peer *peer)
{
  if (peer->self || !peer_can(peer, USE_EXTENSION) || !neap_in_view(r->layer.view, peer)) return;
  struct neap_msg *m = neap_msg_new_internal(&r->layer, peer, NEAP_OOB);
  *neap_rsvp_ext_hdr_put(m, &r->layer) = (struct neap_rsvp_ext_hdr){.number = 0};
  neap_pass_down_msg(&r->layer, m);
}

/* ---- Starting requests ---- */

static void put_headers(
  struct rsvp *r, struct neap_msg *m, const struct request *req, unsigned type)
{
  *neap_rsvp_hdr_put(m, &r->layer) =
    (struct neap_rsvp_hdr){.type = (int8_t)type, .id = (int16_t)req->id};
  uint64_t number =
    type == NEAP_RSVP_REQUEST && req->piece_number ? req->piece_number : req->number;
  if (!req->id_only)
    *neap_rsvp_ext_hdr_put(m, &r->layer) =
      (struct neap_rsvp_ext_hdr){.ack_on = req->ack_on, .number = number};
}

/* Assigns the next free id to `req`, adds `req` to the hash table and returns true. Returns false
 * if all ids are in use. */
static bool allocate_id(struct rsvp *r, struct request *req)
{
  for (uint32_t tried = 0; tried < r->num_ids; tried++) {
    req->id = r->next_id;
    r->next_id = (uint16_t)((r->next_id + 1u) % r->num_ids);
    if (find_by_id(r, req->id)) continue;
    req->bucket_next = r->buckets[req->id % RSVP_BUCKETS];
    r->buckets[req->id % RSVP_BUCKETS] = req;
    return true;
  }
  return false;
}

static struct request *request_new(struct rsvp *r, const struct neap_rsvp_request_event *event)
{
  struct request *req = neap_calloc(1, sizeof *req);
  bool is_default = event->timeout == UINT64_MAX;
  req->number = ++r->next_number;
  req->request_id = event->request_id;
  req->call_view = neap_view_ref(event->view);
  req->started_at = neap_now(&r->layer);
  neap_progress_timer_init(
    &req->limit, r->layer.stack, &r->layer, is_default ? update_progress : NULL, on_timeout);
  neap_progress_timer_start(&req->limit, is_default ? r->timeout : event->timeout);
  req->ack_on = (uint8_t)(event->ack_on > NEAP_ACK_ON_DELIVERY ? r->ack_on : event->ack_on);
  req->needs_handler = req->ack_on == NEAP_ACK_ON_DELIVERY;
  req->wait_for =
    event->wait_for == NEAP_WAIT_FOR_DEFAULT ? (uint32_t)r->wait_for : event->wait_for;
  neap_link_insert_before(&r->requests, &req->link);
  r->pending++;
  return req;
}

static void add_target(struct request *req, struct neap_peer *peer, enum outcome outcome)
{
  req->targets[req->count++] = (struct target){.peer = neap_peer_ref(peer), .outcome = outcome};
}

/* Returns true if a member of the view `earlier` has since been separated from this member. */
static bool was_reunited(
  const struct rsvp *r, const struct neap_peer *peer, const struct neap_view *earlier)
{
  const struct peer *p = neap_peer_state_find(&r->layer, peer);
  return p && p->reunited_in > earlier->number && neap_in_view(earlier, peer);
}

/* Sets the members that must ack: `to`, or all members of `view` if `to` is NULL. The application
 * learns of a view later than this layer, so a member that it addresses may have left already. */
static void set_targets(const struct rsvp *r, struct request *req, const struct neap_view *view,
  struct neap_peer *to, bool without_self)
{
  const struct neap_view *earlier = !to && req->call_view != view ? req->call_view : NULL;
  req->to = neap_peer_ref(to);
  req->view_number = view ? view->number : 0;
  uint32_t capacity = (to || !view ? 1 : view->count) + (earlier ? earlier->count : 0);
  req->targets = neap_calloc(capacity, sizeof *req->targets);
  if (to && !(to->self && without_self))
    add_target(req, to, !view || neap_in_view(view, to) ? WAITING : LEFT);
  for (uint32_t i = 0; !to && view && i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (peer->self && without_self) continue;
    add_target(req, peer, earlier && was_reunited(r, peer, earlier) ? SPLIT : WAITING);
  }
  for (uint32_t i = 0; earlier && i < earlier->count; i++)
    if (!neap_in_view(view, earlier->members[i])) add_target(req, earlier->members[i], LEFT);
}

/* Starts waiting for acks. Returns false if the request is complete without any; `req` may then
 * have been freed. */
static bool start_request(struct rsvp *r, struct request *req)
{
  req->in_flight = true;
  r->sent++;
  if (finish_if_complete(r, req)) return false;
  start_timers(r, req);
  return true;
}

static void refuse_request(struct rsvp *r, struct request *req)
{
  r->refused++;
  req->id_only = false; /* No ack will arrive, so the id need not stay reserved. */
  finish_request(r, req, NEAP_REFUSED);
}

/* Creates the request that tracks the acks of a synchronous send, with the timeout and ack
 * condition in `event`. Nothing is sent until neap_rsvp_send() is called with the message. */
void neap_rsvp_create_request(struct rsvp *r, const struct neap_rsvp_request_event *event)
{
  r->admitted++;
  request_new(r, event);
}

/* Fails a request whose message another layer has dropped. */
void neap_rsvp_on_dropped(struct rsvp *r, uint32_t request_id)
{
  struct request *req = request_id ? find_by_request_id(r, request_id) : NULL;
  if (req) refuse_request(r, req);
}

/* Returns request.acks_needed for a multicast that is sent in `view`. */
static uint32_t acks_needed(uint32_t wait_for, const struct neap_view *view)
{
  if (wait_for == NEAP_WAIT_FOR_MAJORITY) return (view ? view->count : 0) / 2 + 1;
  return wait_for == NEAP_WAIT_FOR_ALL ? 0 : wait_for;
}

/* Returns true if all targets that `req` still awaits have `capability`. */
static bool targets_can(const struct request *req, enum rsvp_capability capability)
{
  for (const struct target *t = req->targets; t < req->targets + req->count; t++)
    if (t->outcome == WAITING && !peer_can(t->peer, capability)) return false;
  return true;
}

void neap_rsvp_send(struct rsvp *r, struct neap_msg *m)
{
  struct request *req = find_by_request_id(r, m->request_id);
  bool is_piece = m->marks & NEAP_PIECE;
  if (req && req->in_flight && is_piece && m->to == req->to && !neap_oob(m)) {
    req->number = ++r->next_number; /* Acks of the earlier pieces alone no longer count. */
    put_headers(r, m, req, NEAP_RSVP_REQUEST);
    if (!req->id_only)
      *neap_rsvp_ext_hdr_put(m, &r->layer) =
        (struct neap_rsvp_ext_hdr){.ack_on = NEAP_RSVP_LATER_PIECE, .number = req->number};
    return;
  }
  if (is_piece && m->request_id == r->last_confirmed && !r->has_warned_of_piece) {
    r->has_warned_of_piece = true;
    neap_warn(&r->layer, NULL,
      "a synchronous send was confirmed before its last piece was sent; "
      "the layer that splits it must hold the first piece at the receiver");
  }
  /* The channel announces each synchronous send with an rsvp_request event. A layer above may have
   * duplicated the message, or held it until the request ended. It is then sent asynchronously. */
  if (!req || req->in_flight) {
    m->flags &= (uint16_t)~NEAP_RSVP;
    return;
  }
  set_targets(r, req, r->layer.view, m->to, m->marks & NEAP_NO_LOOPBACK);
  if (!m->to) req->acks_needed = acks_needed(req->wait_for, r->layer.view);
  /* Only its delivery shows that a split message is whole. Out of band, that does not imply
   * completion, so the ack of the piece only causes a beacon, whose ack counts. */
  if (is_piece && neap_oob(m) && req->ack_on == NEAP_ACK_ON_COMPLETION)
    req->piece_number = ++r->next_number;
  if (is_piece) req->ack_on = NEAP_ACK_ON_DELIVERY;
  if (!allocate_id(r, req)) {
    m->flags &= (uint16_t)~NEAP_RSVP; /* The message is still sent, but asynchronously. */
    refuse_request(r, req);
    return;
  }
  if (r->resend == RESEND_PAYLOAD) req->payload = neap_msg_clone(m);
  req->id_only = !targets_can(req, USE_EXTENSION) ||
                 (!req->to && !non_members_can(r->layer.stack, USE_EXTENSION));
  put_headers(r, m, req, NEAP_RSVP_REQUEST);
  start_request(r, req);
}

/* Asks the receivers of `req` to confirm that all earlier messages have arrived. It does so by
 * sending a beacon, an empty message that asks for an ack. The request fails with NEAP_REFUSED if
 * no id is free, or if a target cannot ack beacons. */
static void start_beacon_request(struct rsvp *r, struct request *req)
{
  if (!targets_can(req, ACK_BEACONS) || !allocate_id(r, req))
    refuse_request(r, req);
  else if (start_request(r, req))
    send_first_beacon(r, req);
}

/* Sets req->poll_at, halfway through the timeout, and returns the time until then. A short timeout
 * can be extended by several round trips, so the polls also back off. */
static uint64_t schedule_poll(struct rsvp *r, struct request *req)
{
  uint64_t now = neap_now(&r->layer), age = neap_min(now - req->started_at, MAX_POLL_BACKOFF);
  uint64_t delay = neap_max(req->limit.timeout / 2, age) + 1;
  req->poll_at = now + delay;
  return delay;
}

void neap_rsvp_flush_sent(struct rsvp *r, const struct neap_flush_sent_event *event)
{
  struct request *req;
  if (event->is_announced) {
    req = find_by_request_id(r, event->request_id);
    if (!req || req->in_flight) return; /* A layer above held the event beyond the deadline. */
  } else {
    r->admitted++;
    struct neap_rsvp_request_event request = {.request_id = event->request_id,
      .ack_on = NEAP_ACK_ON_COMPLETION,
      .timeout = event->timeout,
      .view = event->view};
    req = request_new(r, &request);
    req->limit.progress_at = update_progress;
  }
  req->is_flush = true;
  set_targets(r, req, r->layer.view, event->peer, true);
  start_beacon_request(r, req);
}

void neap_rsvp_flush_sent_from_below(struct rsvp *r, const struct neap_flush_sent_event *event)
{
  struct neap_rsvp_request_event request = {
    .ack_on = NEAP_ACK_ON_COMPLETION, .timeout = event->timeout};
  struct request *req = request_new(r, &request);
  req->from_below = true;
  req->lower_id = event->request_id;
  set_targets(r, req, event->view ? event->view : r->layer.view, event->peer, true);
  start_beacon_request(r, req);
}

/* ---- Views ---- */

void neap_rsvp_on_view(struct rsvp *r)
{
  const struct neap_view *view = r->layer.view;
  neap_list_each (struct request, req, &r->requests) {
    /* A request from gms can be for a view that has yet to get here. Ignore older views: they lack
     * the joiners, which would wrongly count as having left. */
    if (!req->in_flight || (req->from_below && view->number < req->view_number)) continue;
    for (struct target *t = req->targets; t < req->targets + req->count; t++) {
      if (t->outcome != WAITING) continue;
      bool is_gone = !neap_in_view(view, t->peer) ||
                     (view->number > req->view_number && neap_is_reunited(view, t->peer));
      if (t->acked_in && (is_gone || t->acked_in <= view->number))
        accept_ack(r, req, t);
      else if (is_gone)
        t->outcome = view->merged ? SPLIT : LEFT;
    }
    finish_if_complete(r, req);
  }
  neap_list_each (struct request, req, &r->requests)
    if (req->ack_mode) expedite_beacon(r, req);
}

void neap_rsvp_removing(struct neap_layer *layer)
{
  struct rsvp *r = (struct rsvp *)layer;
  neap_list_each (struct request, req, &r->requests)
    if (!req->finished) finish_request(r, req, NEAP_RESET);
}

void neap_rsvp_free_requests(struct rsvp *r)
{
  while (!neap_list_empty(&r->requests)) request_free(r, request_of(r->requests.next));
}

/* ---- The list_pending operation ---- */

void neap_rsvp_on_sent(struct rsvp *r, const struct neap_sent_event *event)
{
  const struct neap_rsvp_hdr *hdr = neap_rsvp_hdr_get(event->msg, &r->layer);
  bool is_beacon = hdr && hdr->type == NEAP_RSVP_BEACON;
  struct request *req = is_beacon ? find_by_id(r, (uint16_t)hdr->id) : NULL;
  if (event->msg->request_id) req = find_by_request_id(r, event->msg->request_id);
  if (!req || (is_beacon && req->last_seqno)) return;
  req->last_seqno = event->seqno + neap_max(event->fragments, 1) - 1;
  if (is_beacon) return;
  req->seqno = event->seqno;
  req->fragments = event->fragments;
}

static void describe_request(struct rsvp *r, const struct request *req, struct neap_result *result)
{
  static const char *const ack_on_names[] = {"reception", "completion", "delivery"};
  uint64_t now = neap_now(&r->layer);
  neap_result_record(result, NULL);
  neap_result_uint(result, "request_id", req->request_id);
  if (req->to) neap_result_peer(result, "to", req->to);
  if (req->seqno) neap_result_uint(result, "seqno", req->seqno);
  if (req->fragments) neap_result_uint(result, "fragments", req->fragments);
  neap_result_duration(result, "age", now - req->started_at);
  /* Omit expires_in if there is no deadline or it has passed. A request can outlive its deadline
   * while the member is paused, because timers do not fire then. */
  uint64_t due = req->limit.timer.armed ? neap_timer_due(&req->limit.timer) : 0;
  if (due > now) neap_result_duration(result, "expires_in", due - now);
  neap_result_string(result, "ack_on", ack_on_names[req->ack_on]);
  if (req->acks_needed)
    neap_result_uint(result, "acks_missing", req->acks_needed - count_targets(req, ACKED));
  neap_result_list(result, "missing");
  for (uint32_t i = 0; i < req->count; i++)
    if (req->targets[i].outcome == WAITING) neap_result_peer(result, NULL, req->targets[i].peer);
  neap_result_end(result);
  neap_result_list(result, "missing_addresses");
  for (uint32_t i = 0; i < req->count; i++)
    if (req->targets[i].outcome == WAITING) neap_result_address(result, NULL, req->targets[i].peer);
  neap_result_end(result);
  neap_result_end(result);
}

int neap_rsvp_list_pending(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct rsvp *r = (struct rsvp *)layer;
  neap_result_list(result, NULL);
  neap_list_each (struct request, req, &r->requests)
    if (!req->finished) describe_request(r, req, result);
  return 0;
}

/* ---- Beacons and timeouts ---- */

static bool uses_backoff(const struct rsvp *r, const struct request *req)
{
  return r->resend == RESEND_AUTO && req->ack_mode;
}

/* Returns the delay before the first beacon (reminder to ack), or 0 if beacons are disabled. */
static uint64_t initial_interval(const struct rsvp *r, const struct request *req)
{
  if (r->resend == RESEND_OFF || !r->resend_interval) return 0;
  uint64_t interval = r->resend_interval;
  if (uses_backoff(r, req)) return neap_max(interval, MIN_BEACON_BACKOFF);
  /* If the request would time out before the first reminder is sent, shorten the interval to a
   * third of the timeout. */
  uint64_t third = req->limit.timeout / 3;
  return third && interval >= 3 * third ? third : interval;
}

static void schedule_beacon(struct rsvp *r, struct request *req)
{
  req->interval = req->lacks_beacon ? FIRST_BEACON_RETRY : initial_interval(r, req);
  req->beacon_at = req->interval ? neap_now(&r->layer) + req->interval : 0;
  if (req->beacon_at) neap_timer_reduce(&r->layer, &r->timer, req->interval);
}

/* Resets the backoff and makes a beacon (reminder to ack) due immediately, unless beacons are
 * disabled. */
static void expedite_beacon(struct rsvp *r, struct request *req)
{
  if (req->finished || !req->in_flight || !req->beacon_at) return;
  req->interval = initial_interval(r, req);
  req->beacon_at = neap_now(&r->layer);
  neap_timer_reduce(&r->layer, &r->timer, 0);
}

/* Returns a new copy of the request's message for resending, or NULL if a send would block. The
 * copy counts against the send limits like an application message. */
static struct neap_msg *new_payload_beacon(struct rsvp *r, const struct request *req)
{
  struct neap_stack *stack = r->layer.stack;
  struct neap_gate_position space = neap_gate_space(stack, req->to);
  if (!space.messages || space.bytes < req->payload->len) return NULL;
  struct neap_msg *m = neap_msg_clone(req->payload);
  if (!neap_gate_charge(&r->layer, m)) {
    neap_msg_free(m);
    return NULL;
  }
  m->request_id = 0;
  m->flags = (uint16_t)((m->flags & ~NEAP_OOB) | NEAP_RSVP);
  m->marks |= NEAP_INTERNAL | NEAP_NO_LOOPBACK;
  r->payloads_sent++;
  return m;
}

/* Returns a new empty beacon (reminder to ack), or NULL if a send would block. Beacons count
 * against the send limits, because those to an unresponsive member would otherwise accumulate
 * without bound. */
static struct neap_msg *new_empty_beacon(struct rsvp *r, const struct request *req)
{
  struct neap_stack *stack = r->layer.stack;
  if (!neap_gate_space(stack, req->to).messages) return NULL;
  struct neap_msg *m = neap_msg_new_internal(&r->layer, req->to, NEAP_RSVP);
  if (neap_gate_charge(&r->layer, m)) return m;
  neap_msg_free(m);
  return NULL;
}

/* Updates and returns the time of the latest progress of a request. */
static uint64_t update_progress(struct neap_layer *layer, struct neap_timer *timer)
{
  struct request *req = NEAP_CONTAINER_OF(timer, struct request, limit.timer);
  struct neap_event status = NEAP_EVENT(get_send_status, .peer = neap_peer_ref(req->to));
  neap_ask_down(layer, &status);
  bool may_be_held = false;
  for (struct target *t = req->targets; t < req->targets + req->count; t++) {
    if (t->outcome != WAITING) continue;
    may_be_held |= !t->transit.was_reached || t->peer->self;
    /* At the other levels, a request that has arrived is unacked only while gaps are repaired. */
    uint64_t at = neap_transit_update(&t->transit, t->peer, req->last_seqno,
      &status.get_send_status, req->ack_on != NEAP_ACK_ON_DELIVERY);
    req->progress_at = neap_max(req->progress_at, at);
  }
  neap_event_release(&status);
  /* A multicast can also wait for the data of other members, in a flush or at the sequencer. */
  if (!req->to && may_be_held) {
    struct neap_event query = NEAP_EVENT(get_awaited);
    neap_ask_down(layer, &query);
    req->progress_at = neap_max(req->progress_at, query.get_awaited.progress_at);
    neap_event_release(&query);
  }
  return req->progress_at;
}

/* Reminds the receivers to ack, unless a send would block, and schedules the next reminder.
 * The payload is not repeated while the original may still be on its way. */
static void send_beacon(struct rsvp *r, struct request *req)
{
  if (req->lacks_beacon) {
    send_first_beacon(r, req);
    return;
  }
  uint64_t progress_at = update_progress(&r->layer, &req->limit.timer);
  bool is_under_way =
    progress_at > req->started_at && neap_now(&r->layer) < progress_at + req->interval;
  bool with_payload = req->payload && r->resend == RESEND_PAYLOAD && !is_under_way;
  struct neap_msg *m = with_payload ? new_payload_beacon(r, req) : new_empty_beacon(r, req);
  if (uses_backoff(r, req)) req->interval = neap_min(req->interval * 2, MAX_BEACON_BACKOFF);
  req->beacon_at = req->interval ? neap_now(&r->layer) + req->interval : 0;
  if (!m) {
    r->payloads_skipped++;
    return;
  }
  r->beacons_sent += !with_payload;
  put_headers(r, m, req, NEAP_RSVP_BEACON);
  neap_pass_down_msg(&r->layer, m);
}

/* Counts a first beacon that has found the send gate full. Returns false if it must be skipped. */
static bool may_bypass_gate(struct rsvp *r, const struct request *req)
{
  struct uncharged_beacons *uncharged = uncharged_of(r, req);
  uint64_t previous = uncharged->admitted;
  uncharged->admitted = neap_gate_admitted(&r->layer, req->to).messages;
  return uncharged->count++ < r->max_pending || uncharged->admitted != previous;
}

/* Sends the beacon that starts a flush_sent request, or schedules another attempt. */
static void send_first_beacon(struct rsvp *r, struct request *req)
{
  struct neap_msg *m = new_empty_beacon(r, req);
  bool is_retry = req->lacks_beacon;
  req->lacks_beacon = !m && !may_bypass_gate(r, req);
  if (is_retry || req->lacks_beacon) schedule_beacon(r, req);
  if (req->lacks_beacon) {
    r->payloads_skipped += !is_retry;
    return;
  }
  if (!m) m = neap_msg_new_internal(&r->layer, req->to, NEAP_RSVP);
  r->beacons_sent++;
  put_headers(r, m, req, NEAP_RSVP_BEACON);
  neap_pass_down_msg(&r->layer, m);
}

/* Ends a request. It succeeds if all have acked, and only a view is missing; see is_ahead(). */
static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct rsvp *r = (struct rsvp *)layer;
  struct request *req = NEAP_CONTAINER_OF(timer, struct request, limit.timer);
  for (struct target *t = req->targets; t < req->targets + req->count; t++)
    if (t->outcome == WAITING && t->acked_in) accept_ack(r, req, t);
  if (finish_if_complete(r, req)) return;
  r->timeouts++;
  /* If all must confirm, a failure has already decided the result, and more time would not help. */
  bool has_failed = !req->acks_needed && count_targets(req, FAILED);
  finish_request(r, req, has_failed ? NEAP_RAISED : NEAP_TIMEOUT);
}

void neap_rsvp_on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct rsvp *r = NEAP_CONTAINER_OF(timer, struct rsvp, timer);
  uint64_t now = neap_now(layer), due = UINT64_MAX;
  bool needs_acks = false;
  neap_list_each (struct request, req, &r->requests) {
    if (req->finished) continue;
    if (req->beacon_at && req->beacon_at <= now) send_beacon(r, req);
    if (req->poll_at && req->poll_at <= now) {
      needs_acks = true;
      schedule_poll(r, req);
    }
    if (req->poll_at && req->poll_at < due) due = req->poll_at;
    if (req->beacon_at && req->beacon_at < due) due = req->beacon_at;
  }
  /* In nak mode, only acks on request show that a slow application is catching up. */
  if (needs_acks) neap_event_down(layer, &NEAP_EVENT(request_acks));
  if (due != UINT64_MAX) neap_timer_start(layer, timer, due - now);
}

static void start_timers(struct rsvp *r, struct request *req)
{
  struct neap_event query = NEAP_EVENT(get_send_status, .peer = neap_peer_ref(req->to));
  req->ack_mode = neap_ask_down(&r->layer, &query) && query.get_send_status.uses_acks;
  neap_event_release(&query);
  schedule_beacon(r, req);
  /* A poll is a reminder too, so a send makes none if reminders are disabled. */
  if (req->limit.timeout && (req->is_flush || (req->limit.progress_at && req->beacon_at)))
    neap_timer_reduce(&r->layer, &r->timer, schedule_poll(r, req));
}

void neap_rsvp_on_mode_changed(struct rsvp *r, const struct neap_xmit_mode_changed_event *event)
{
  neap_list_each (struct request, req, &r->requests) {
    if (!req->in_flight || req->finished || req->to != event->peer) continue;
    if (r->resend == RESEND_AUTO && req->beacon_at) send_beacon(r, req);
    if (req->ack_mode == event->uses_acks) continue;
    req->ack_mode = event->uses_acks;
    schedule_beacon(r, req);
  }
}

void neap_rsvp_on_ack_loss(struct rsvp *r, const struct neap_peer *peer)
{
  r->ack_loss_notices++;
  neap_list_each (struct request, req, &r->requests)
    if (find_waiting_target(req, peer)) expedite_beacon(r, req);
}

void neap_rsvp_reschedule_beacons(struct rsvp *r)
{
  neap_list_each (struct request, req, &r->requests) {
    uint64_t due = req->beacon_at;
    if (!req->in_flight || req->finished) continue;
    schedule_beacon(r, req);
    /* Frequent parameter changes must not postpone the beacon for ever. */
    if (due && due < req->beacon_at) req->beacon_at = due;
  }
}
