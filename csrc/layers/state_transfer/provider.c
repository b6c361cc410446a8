/* The provider role of state_transfer. See state_transfer.c for the protocol.
 *
 *   IDLE -> [AWAIT_VIEW] -> [DRAINING] -> [CLOSING] -> AWAIT_APP -> READING -> ENDED -> IDLE
 *
 * Requests are queued and served one at a time. AWAIT_VIEW is used if the requester has a newer
 * view. CLOSING is used in barrier mode; it also suspends delivery until the application starts to
 * read, so a backlog of undelivered messages neither delays the transfer nor counts in the digest.
 *
 * DRAINING is used after a merge. The digest then covers all earlier multicasts of the reunited
 * members, so the application must process those that it has received before it reads its state.
 *
 * With virtual synchrony, AWAIT_DRAINED replaces DRAINING and follows every view. A request in mode
 * flush is served when the view that carried it has been passed up. Delivery then pauses until the
 * state has been read for all requests of that view. Other requests wait for the end of a flush.
 *
 * The start digest lists the multicasts that the state includes. The requester must refetch the
 * later ones, so their senders must not purge them. The provider ensures this with a hold: a cap on
 * the seqnos that it confirms in acks and stability votes. In AWAIT_APP the digest is not known
 * yet, so the hold freezes those seqnos. In READING they may advance up to the start digest.
 *
 * If the hold is not renewed for hold_timeout, the requester is told to restart. A requester that
 * consumes no chunk for stall_timeout is aborted if others are waiting, or if it prolongs a pause.
 *
 * Invariant: the hold lasts from AWAIT_APP until STORED arrives or the transfer is aborted, and the
 * hold timer runs exactly as long. Mode flush has no hold. A JGroups requester sends no STORED, so
 * its hold moves to lingering_holds when it has acked the state. */

#include "layers/state_transfer/state_transfer.h"

#include <stdio.h>
#include <string.h>

/* Interval between checks in DRAINING. A guess; it only adds to the duration of the transfer. */
#define DRAIN_POLL_INTERVAL NEAP_MS(10)

/* ---- Holds ---- */

/* Keeps senders from purging the multicasts after `digest`, which the state requester still needs.
 * To do so, tells the layers below not to advance this member's acks and stability votes beyond
 * `digest`. If `digest` is NULL, the acks and votes do not advance at all. */
static void set_hold(struct state_transfer *s, struct neap_digest *digest)
{
  neap_event_down(
    &s->layer, &NEAP_EVENT(hold, .hold_id = s->hold_id, .digest = neap_digest_ref(digest)));
}

static void renew_hold(struct state_transfer *s)
{
  neap_timer_start(&s->layer, &s->hold_timer, s->hold_timeout);
  neap_event_down(&s->layer, &NEAP_EVENT(hold, .hold_id = s->hold_id));
}

static void release_hold(struct state_transfer *s)
{
  if (!s->hold_id) return;
  struct neap_event event = NEAP_EVENT(release, .hold_id = s->hold_id);
  s->hold_id = 0;
  neap_timer_stop(&s->hold_timer);
  neap_event_down(&s->layer, &event);
}

/* Keeps the hold of the current transfer for at least jgroups_hold_time after that transfer. */
static void prolong_hold(struct state_transfer *s)
{
  uint64_t *slot = &s->lingering_holds[s->lingering_holds[0] ? 1 : 0];
  /* The hold in the second slot has an older digest, so it covers this transfer's multicasts too.
   * Its jgroups_hold_time starts only when the first slot's has ended. */
  if (*slot) return;
  *slot = s->hold_id;
  s->hold_id = 0;
  neap_timer_stop(&s->hold_timer);
  if (!s->linger_timer.armed) neap_timer_start(&s->layer, &s->linger_timer, s->jgroups_hold_time);
}

void state_on_linger_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  neap_event_down(layer, &NEAP_EVENT(release, .hold_id = s->lingering_holds[0]));
  s->lingering_holds[0] = s->lingering_holds[1];
  s->lingering_holds[1] = 0;
  if (s->lingering_holds[0]) neap_timer_start(layer, timer, s->jgroups_hold_time);
}

/* ---- Completion and abort ---- */

static void reopen_barrier(struct state_transfer *s)
{
  struct neap_event event = NEAP_EVENT(open_barrier, .barrier_id = s->provide_id);
  if (s->current.mode == STATE_BARRIER) neap_event_down(&s->layer, &event);
}

/* Sends a REFUSE message to tell `peer` that its state request `number` is rejected or aborted. The
 * code NEAP_RESET marks the refusal as temporary, so the requester tries again. */
static void send_refusal(
  struct state_transfer *s, struct neap_peer *peer, uint32_t number, int code, const char *reason)
{
  s->refused++;
  if (neap_peer_is_jgroups(peer)) {
    state_jgroups_send_exception(s, peer, reason);
    return;
  }
  struct neap_msg *m = state_msg_new(s, peer,
    (struct neap_state_ext_hdr){
      .type = NEAP_STATE_REFUSE, .number = number, .code = (uint8_t)-code});
  neap_msg_init_body(m, reason, (uint32_t)strlen(reason));
  neap_pass_down_msg(&s->layer, m);
}

/* Frees the resources of the state request being served, and starts to serve the next one. */
static void finish_request(struct state_transfer *s)
{
  release_hold(s);
  neap_timer_stop(&s->stall_timer);
  neap_timer_stop(&s->drain_timer);
  s->provide_step = PROVIDE_IDLE;
  neap_peer_unref(s->current.peer);
  s->current = (struct request){0};
  neap_digest_unref(s->provided_digest);
  s->provided_digest = NULL;
  state_jgroups_free_collected(s);
  s->send_offset = s->send_limit = 0;
  s->state_was_read = false;
  state_serve_next(s);
}

/* Aborts the current transfer, if any, and tells the application to stop writing. */
static void abort_transfer(struct state_transfer *s)
{
  if (!s->provide_step) return;
  if (s->provide_step == PROVIDE_CLOSING || s->provide_step == PROVIDE_AWAIT_APP) reopen_barrier(s);
  if (s->provide_step == PROVIDE_AWAIT_APP || s->provide_step == PROVIDE_READING)
    state_notify(s, NEAP_EVENT(state_stop, .request_id = s->provide_id));
  finish_request(s);
}

static void refuse_current(struct state_transfer *s, int code, const char *reason)
{
  send_refusal(s, s->current.peer, s->current.number, code, reason);
  abort_transfer(s);
}

void state_on_hold_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  s->hold_timeouts++;
  refuse_current(s, NEAP_RESET, "the state provider's hold_timeout expired");
  state_update(s);
}

/* Aborts a state transfer whose requester has stopped acking while other requesters are waiting.
 * The refusal is marked as permanent (NEAP_REFUSED). If they retried, two slow requesters could
 * keep causing each other's transfers to be aborted. */
void state_on_stall_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  refuse_current(
    s, NEAP_REFUSED, "the state requester stalled while others were waiting (stall_timeout)");
  state_update(s);
}

void state_update_stall_timer(struct state_transfer *s)
{
  bool has_unacked = s->provide_step == PROVIDE_READING && neap_peer_is_neap(s->current.peer) &&
                     s->send_offset + s->send_window > s->send_limit;
  if (!has_unacked || (state_next_request(s) == s->queued && !s->paused))
    neap_timer_stop(&s->stall_timer);
  else if (!s->stall_timer.armed)
    neap_timer_start(&s->layer, &s->stall_timer, s->stall_timeout);
}

/* ---- Request queue ---- */

static void notify_application(struct state_transfer *s)
{
  bool is_flush = s->current.mode == STATE_FLUSH;
  s->provide_step = PROVIDE_AWAIT_APP;
  if (!is_flush) {
    s->hold_id = STATE_PROVIDER_HOLD | ++s->last_hold;
    set_hold(s, NULL);
    neap_timer_start(&s->layer, &s->hold_timer, s->hold_timeout);
  }
  state_notify(s, NEAP_EVENT(state_request, .request_id = s->provide_id,
                    .peer = neap_peer_ref(s->current.peer), .at_view = is_flush));
}

/* Continues a request for which the application has processed enough. */
static void continue_request(struct state_transfer *s)
{
  if (s->current.mode != STATE_BARRIER) {
    notify_application(s);
    return;
  }
  s->provide_step = PROVIDE_CLOSING;
  neap_query_down(&s->layer,
    &NEAP_EVENT(close_barrier, .barrier_id = s->provide_id, .peer = neap_peer_ref(s->current.peer),
      .timeout = s->drain_timeout, .suspend_delivery = true));
}

static void start_request(struct state_transfer *s)
{
  bool has_vsync = state_has_virtual_synchrony(s->layer.view);
  if (!has_vsync && !s->layer.stack->abandoned_receipts) s->must_drain = false;
  if (state_is_fetching(s)) {
    /* This member began to fetch a state itself while the request was waiting. */
    send_refusal(s, s->current.peer, s->current.number, NEAP_REFUSED,
      "the state provider is fetching the state itself");
    finish_request(s);
  } else if (s->layer.view->number < s->current.view) {
    s->provide_step = PROVIDE_AWAIT_VIEW;
  } else if (s->must_drain && has_vsync) {
    s->provide_step = PROVIDE_AWAIT_DRAINED;
    state_notify(s, NEAP_EVENT(drain, .barrier_id = STATE_PROVIDER_DRAIN | s->provide_id));
  } else if (s->must_drain) {
    if (s->provide_step != PROVIDE_DRAINING)
      s->drain_deadline = neap_now(&s->layer) + s->drain_timeout;
    s->provide_step = PROVIDE_DRAINING;
    neap_timer_start(&s->layer, &s->drain_timer, DRAIN_POLL_INTERVAL);
  } else {
    continue_request(s);
  }
}

void state_on_drain_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  if (layer->stack->abandoned_receipts && neap_now(layer) >= s->drain_deadline)
    refuse_current(s, NEAP_REFUSED, "the state provider's callbacks did not return in time");
  else
    start_request(s);
  state_update(s);
}

void state_provide_on_drained(struct state_transfer *s, int code)
{
  if (s->provide_step != PROVIDE_AWAIT_DRAINED) return;
  if (code < 0) {
    refuse_current(s, NEAP_REFUSED, "the state provider cannot process its earlier messages");
    return;
  }
  s->must_drain = s->deferred_views > 0;
  continue_request(s);
}

static bool can_serve(const struct state_transfer *s, const struct request *r)
{
  if (!neap_in_view(s->layer.view, r->peer)) return false;
  return r->mode == STATE_FLUSH
           ? r->view == s->delivered_view
           : !s->app_blocked && !s->deferred.first && !state_provide_needs_pause(s);
}

uint64_t state_next_request(const struct state_transfer *s)
{
  uint64_t index = 0;
  while (index < s->queued && !can_serve(s, &s->queue[index])) index++;
  return index;
}

/* Records the number of the peer's latest state request. Returns false if it is not new, which
 * happens when a reopened unicast connection delivers a request again. */
static bool record_request(struct state_transfer *s, struct neap_peer *peer, uint32_t number)
{
  if (!neap_in_view(s->layer.view, peer)) return true;
  struct state_peer *p = neap_peer_state(&s->layer, peer);
  if (p->last_request_received && (int32_t)(number - p->last_request_received) <= 0) return false;
  p->last_request_received = number;
  return true;
}

void state_serve_next(struct state_transfer *s)
{
  uint64_t index = state_next_request(s);
  if (s->provide_step || index == s->queued) return;
  s->current = s->queue[index];
  /* Remember the request's number, to detect duplicates. The number was not recorded on arrival if
   * the requester was not yet a member. */
  record_request(s, s->current.peer, s->current.number);
  s->queued--;
  for (uint64_t i = index; i < s->queued; i++) s->queue[i] = s->queue[i + 1];
  if (!++s->provide_id) s->provide_id = 1;
  start_request(s);
}

/* Returns true if `peer` may request the state. Members of the local view may. A non-member
 * may if `view`, the view number in its request, is higher than the local one: the peer may have
 * joined in a view that has not arrived here yet. A request from before a merge is void, because
 * its sender restarts the transfer in the merge view, unless it runs JGroups. */
static bool is_valid_requester(
  const struct state_transfer *s, const struct neap_peer *peer, uint64_t view)
{
  if (view < s->merge_view && neap_peer_is_neap(peer)) return false;
  return neap_in_view(s->layer.view, peer) || view > s->layer.view->number;
}

/* Returns true if the request `r` is still valid in the current view. In mode flush, that is the
 * case as long as the requester installs the same views, including merge views. */
static bool is_valid_request(const struct state_transfer *s, const struct request *r)
{
  if (r->mode != STATE_FLUSH) return is_valid_requester(s, r->peer, r->view);
  return r->view == s->layer.view->number || state_is_transitional(s, r->peer);
}

/* Removes the queued requests of `peer` (may be NULL) and of members that have left. */
static void remove_requests(struct state_transfer *s, const struct neap_peer *peer)
{
  uint64_t kept = 0;
  for (uint64_t i = 0; i < s->queued; i++) {
    struct neap_peer *requester = s->queue[i].peer;
    if (requester == peer || !is_valid_request(s, &s->queue[i]))
      neap_peer_unref(requester);
    else
      s->queue[kept++] = s->queue[i];
  }
  s->queued = kept;
}

static void schedule_queue_notice(struct state_transfer *s)
{
  if (s->queued)
    neap_timer_reduce(&s->layer, &s->queue_timer, state_keepalive_interval(s->stall_timeout));
}

/* The wait in the queue is finite, because one side aborts the current transfer if it stalls. */
void state_on_queue_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  for (const struct request *r = s->queue; r < s->queue + s->queued; r++) {
    struct neap_state_ext_hdr hdr = {.type = NEAP_STATE_QUEUED, .number = r->number};
    if (neap_in_view(layer->view, r->peer)) state_send(s, r->peer, hdr);
  }
  schedule_queue_notice(s);
}

/* Queues or refuses a request. Borrows request.peer. */
static void add_request(struct state_transfer *s, struct request request)
{
  struct neap_peer *peer = request.peer;
  /* Half of the queue is reserved for members, so that non-members cannot fill it. */
  uint64_t capacity = neap_in_view(s->layer.view, peer) ? STATE_QUEUE_MAX : STATE_QUEUE_MAX / 2;
  if (!is_valid_requester(s, peer, request.view) || !record_request(s, peer, request.number)) {
    s->stale++;
    return;
  }
  remove_requests(s, peer); /* A new request supersedes the member's earlier ones. */
  if (s->provide_step && s->current.peer == peer) abort_transfer(s);
  if (state_is_fetching(s)) {
    send_refusal(
      s, peer, request.number, NEAP_REFUSED, "the state provider is fetching the state itself");
  } else if (s->queued >= capacity) {
    send_refusal(
      s, peer, request.number, NEAP_REFUSED, "the state provider's request queue is full");
  } else {
    neap_peer_ref(peer);
    s->queue[s->queued++] = request;
    state_serve_next(s);
    schedule_queue_notice(s);
  }
}

void state_provide_on_request(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  uint8_t mode = hdr->mode == STATE_BARRIER ? STATE_BARRIER : STATE_APPLIED;
  add_request(s, (struct request){m->from, hdr->view, hdr->number, mode});
}

/* The request names no view. That of a non-member waits for the next one, which may add it. */
void state_provide_on_jgroups_request(struct state_transfer *s, struct neap_peer *peer)
{
  const struct state_peer *p = neap_peer_state_find(&s->layer, peer);
  uint64_t view = s->layer.view->number + !neap_in_view(s->layer.view, peer);
  add_request(s, (struct request){peer, view, p ? p->last_request_received + 1 : 1, STATE_APPLIED});
}

/* Queues the requests in mode flush that the new view carries. */
static void add_annotated_requests(struct state_transfer *s)
{
  const struct neap_view *view = s->layer.view;
  for (const struct neap_annotation *a = view->annotations; a; a = a->next) {
    uint32_t number;
    if (state_read_annotation(s, a, &number) != neap_self(&s->layer)) continue;
    /* A requester that was separated may have missed the view that first carried its request. */
    if (!state_is_transitional(s, a->member))
      ((struct state_peer *)neap_peer_state(&s->layer, a->member))->last_request_received = 0;
    add_request(s, (struct request){a->member, view->number, number, STATE_FLUSH});
  }
}

static bool needs_pause(const struct state_transfer *s, const struct request *r)
{
  return r->mode == STATE_FLUSH && r->view == s->delivered_view;
}

bool state_provide_needs_pause(const struct state_transfer *s)
{
  for (uint64_t i = 0; i < s->queued; i++)
    if (needs_pause(s, &s->queue[i])) return true;
  return needs_pause(s, &s->current) && !s->state_was_read;
}

void state_provide_end_pause(struct state_transfer *s, const char *reason)
{
  while (s->provide_step && state_provide_needs_pause(s)) refuse_current(s, NEAP_RESET, reason);
}

void state_provide_on_removal(struct state_transfer *s)
{
  while (s->queued) neap_peer_unref(s->queue[--s->queued].peer);
  abort_transfer(s);
  while (s->lingering_holds[0]) state_on_linger_timer(&s->layer, &s->linger_timer);
  neap_timer_stop(&s->linger_timer);
}

void state_provide_on_block(struct state_transfer *s)
{
  if (s->provide_step && s->current.mode != STATE_FLUSH)
    refuse_current(s, NEAP_RESET, "a flush interrupted the state transfer");
}

void state_provide_on_view(struct state_transfer *s)
{
  if (s->layer.view->merged) s->merge_view = s->layer.view->number;
  s->must_drain |= s->layer.view->merged || state_has_virtual_synchrony(s->layer.view);
  remove_requests(s, NULL);
  if (s->provide_step &&
      (!neap_in_view(s->layer.view, s->current.peer) || !is_valid_request(s, &s->current)))
    abort_transfer(s);
  else if (s->provide_step == PROVIDE_AWAIT_VIEW)
    start_request(s);
  else if (s->layer.view->merged && s->provide_step && s->provide_step < PROVIDE_ENDED &&
           neap_peer_is_jgroups(s->current.peer))
    refuse_current(s, NEAP_RESET, "groups merged during the state transfer");
  add_annotated_requests(s);
  state_serve_next(s);
}

/* After a connection reset, sends REFUSE so that `peer` restarts its last state transfer. This
 * includes a transfer that is finished here, because the reset may have lost its last messages. */
void state_provide_on_reset(struct state_transfer *s, struct neap_peer *peer)
{
  const struct state_peer *p = neap_peer_state_find(&s->layer, peer);
  if (!p || !p->last_request_received) return;
  if (neap_peer_is_jgroups(peer) && s->current.peer != peer)
    return; /* It has acked the last response. */
  send_refusal(s, peer, p->last_request_received, NEAP_RESET,
    "the connection to the state provider was reset");
  if (s->current.peer == peer) abort_transfer(s);
}

void state_provide_on_barrier(struct state_transfer *s, int code)
{
  if (s->provide_step != PROVIDE_CLOSING && !(s->provide_step == PROVIDE_AWAIT_APP && code < 0))
    return;
  if (code >= 0)
    notify_application(s);
  else
    refuse_current(s, code,
      code == NEAP_REFUSED ? "the state provider's barrier layer is missing or already closed"
                           : "the state provider's callbacks did not return in time");
}

/* ---- Sending the state ---- */

static void send_digest(struct state_transfer *s)
{
  struct neap_msg *m = state_msg_new(s, s->current.peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_DIGEST,
      .number = s->current.number,
      .mode = s->current.mode,
      .view = s->current.mode == STATE_FLUSH ? s->current.view : s->layer.view->number});
  if (s->provided_digest) state_write_digest(m, s->provided_digest);
  neap_pass_down_msg(&s->layer, m);
}

/* Returns the size of the largest state that can be sent to a JGroups member. */
static uint64_t max_response(const struct state_transfer *s)
{
  return neap_min(s->layer.stack->max_body, (uint64_t)UINT32_MAX / 4);
}

/* Called when the provider's application starts to read its state. `digest` lists the multicasts
 * that the state includes. Sends the digest to the requester and lets the application write the
 * first window_bytes of state. Refuses the request if no accurate digest exists (`digest` is
 * NULL). Mode flush ignores the digest. */
static void on_read_begin(struct state_transfer *s, struct neap_digest *digest)
{
  bool is_flush = s->current.mode == STATE_FLUSH;
  if (!digest && !is_flush) {
    refuse_current(
      s, NEAP_REFUSED, "the state provider has acked multicasts that it has not applied yet");
    return;
  }
  if (!is_flush) {
    state_advance_digest(s, digest, true);
    set_hold(s, digest);
    s->provided_digest = neap_digest_ref(digest);
  }
  bool is_jgroups = neap_peer_is_jgroups(s->current.peer);
  if (!is_jgroups) send_digest(s);
  s->provide_step = PROVIDE_READING;
  reopen_barrier(s);
  /* A JGroups requester acks no chunks. Its window lets the application exceed the largest message,
   * at which point the request is refused. */
  s->send_limit = s->send_window = is_jgroups ? 2 * max_response(s) : s->window_bytes;
  state_notify(
    s, NEAP_EVENT(state_credit, .request_id = s->provide_id, .max_bytes = s->send_limit));
}

/* Builds the end digest, an upper bound on the multicasts that the state may include. `seen` is the
 * digest taken after the application finished reading its state. A sender that left during the read
 * is missing from `seen`, so its bound is unknown and is set to INT64_MAX. */
static void on_read_end(struct state_transfer *s, const struct neap_digest *seen)
{
  struct neap_digest *start_digest = s->provided_digest;
  struct neap_digest *end_digest = neap_digest_new(start_digest->count + seen->count);
  for (uint32_t i = 0; i < seen->count; i++) neap_digest_add(end_digest, seen->entries[i]);
  for (uint32_t i = 0; i < start_digest->count; i++) {
    struct neap_digest_entry entry = start_digest->entries[i];
    if (neap_digest_find(seen, entry.peer)) continue;
    entry.delivered = entry.received = INT64_MAX;
    neap_digest_add(end_digest, entry);
  }
  state_advance_digest(s, end_digest, false);
  neap_digest_unref(start_digest);
  s->provided_digest = end_digest;
}

static void send_chunk(struct state_transfer *s, struct neap_state_write_event *event)
{
  struct neap_msg *m = event->msg;
  event->msg = NULL;
  neap_msg_set_to(m, s->current.peer);
  m->flags = NEAP_NO_FC | NEAP_SKIP_BARRIER;
  m->marks |= NEAP_INTERNAL;
  *neap_state_ext_hdr_put(m, &s->layer) = (struct neap_state_ext_hdr){
    .type = NEAP_STATE_CHUNK, .number = s->current.number, .total = event->total_bytes};
  s->send_offset += m->len;
  s->bytes_sent += m->len;
  neap_pass_down_msg(&s->layer, m);
}

/* Adds a chunk to the response for a JGroups requester. */
static void collect_chunk(struct state_transfer *s, const struct neap_msg *m)
{
  if (s->send_offset + m->len > max_response(s)) {
    refuse_current(s, NEAP_TOO_BIG,
      "the state does not fit in one message; raise frag.max_message at the provider");
    return;
  }
  state_jgroups_append(s, m->body, m->len);
  s->send_offset += m->len;
  s->bytes_sent += m->len;
  renew_hold(s);
}

static void send_end(struct state_transfer *s)
{
  if (neap_peer_is_neap(s->current.peer)) {
    struct neap_msg *m = state_msg_new(s, s->current.peer,
      (struct neap_state_ext_hdr){.type = NEAP_STATE_END, .number = s->current.number});
    if (s->provided_digest) state_write_digest(m, s->provided_digest);
    neap_pass_down_msg(&s->layer, m);
  } else {
    state_jgroups_send_response(s);
  }
  s->states_sent++;
  s->provide_step = PROVIDE_ENDED;
  if (!s->hold_id) finish_request(s);
}

void state_provide_on_response_acked(struct state_transfer *s, uint64_t provide_id)
{
  if (s->provide_step != PROVIDE_ENDED || provide_id != s->provide_id) return;
  prolong_hold(s);
  finish_request(s);
}

void state_provide_on_event(struct state_transfer *s, struct neap_event *event)
{
  if (!s->provide_step || neap_event_key(event) != s->provide_id) return;
  if (event->kind == NEAP_EVENT_STATE_READ_BEGIN && s->provide_step == PROVIDE_AWAIT_APP) {
    on_read_begin(s, event->state_read_begin.digest);
  } else if (event->kind == NEAP_EVENT_STATE_STOP) {
    refuse_current(s, NEAP_REFUSED, event->state_stop.reason);
  } else if (s->provide_step != PROVIDE_READING) {
    return;
  } else if (event->kind == NEAP_EVENT_STATE_READ_END) {
    s->state_was_read = true;
    if (s->provided_digest && event->state_read_end.digest && neap_peer_is_neap(s->current.peer))
      on_read_end(s, event->state_read_end.digest);
  } else if (event->kind == NEAP_EVENT_STATE_WRITE) {
    if (!event->state_write.msg)
      send_end(s);
    else if (neap_peer_is_neap(s->current.peer))
      send_chunk(s, &event->state_write);
    else
      collect_chunk(s, event->state_write.msg);
  }
}

void state_provide_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  bool is_current =
    s->provide_step && m->from == s->current.peer && hdr->number == s->current.number;
  if (!is_current && hdr->type == NEAP_STATE_CANCEL) {
    record_request(s, m->from, hdr->number); /* The view with the request may be yet to come. */
    for (uint64_t i = 0; i < s->queued; i++)
      if (s->queue[i].peer == m->from && s->queue[i].number == hdr->number)
        remove_requests(s, m->from);
  } else if (!is_current) {
    s->stale++;
  } else if (hdr->type == NEAP_STATE_CANCEL) {
    abort_transfer(s);
  } else if (hdr->type == NEAP_STATE_RENEW && s->hold_id) {
    renew_hold(s);
  } else if (hdr->type == NEAP_STATE_STORED && s->provide_step >= PROVIDE_READING) {
    release_hold(s);
    if (s->provide_step == PROVIDE_ENDED) finish_request(s);
  } else if (hdr->type == NEAP_STATE_CHUNK_ACK && s->provide_step == PROVIDE_READING) {
    if (hdr->bytes > s->send_offset || hdr->bytes + s->send_window <= s->send_limit) return;
    s->send_limit = hdr->bytes + s->send_window;
    neap_timer_stop(&s->stall_timer);
    state_notify(
      s, NEAP_EVENT(state_credit, .request_id = s->provide_id, .max_bytes = s->send_limit));
  }
}
