/* The provider role of state_transfer. See state_transfer.c for the protocol.
 *
 *   IDLE -> [AWAIT_VIEW] -> [DRAINING] -> [CLOSING] -> AWAIT_APP -> READING -> ENDED -> IDLE
 *           |----- catching up ------|    |- consistent point -|    |-- sending ---|
 *
 * Requests are queued and served one at a time. AWAIT_VIEW is used if the requester has a newer
 * view. CLOSING is used in barrier mode; it also suspends delivery until the application starts to
 * read, so a backlog of undelivered messages neither delays the transfer nor counts in the digest.
 *
 * DRAINING is used after a departure or a merge. Nobody can redeliver the multicasts of a member
 * that has left, or the earlier ones of a reunited member, so the application must process them
 * before it reads its state. The same holds for those that this member has buffered for a transfer
 * (buffer.c). DRAINING also waits for a view that has reached only some of the layers.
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
 * AWAIT_APP lasts until the application's running handlers have returned (channel/pause.c). The
 * hold then follows its progress, so that a slow handler does not block the other senders. Like
 * DRAINING and AWAIT_DRAINED, the step fails after drain_timeout without progress. So does READING
 * while it waits for the application to write.
 *
 * If the hold is not renewed for hold_timeout, the requester is told to restart. A requester that
 * consumes no chunk for stall_timeout is aborted if others are waiting, or if it prolongs a pause.
 *
 * A leave waits for the fetches that began before it, and a fetch can take several attempts. No
 * message announces another attempt. The provider expects one for RETRY_TIME after a temporary
 * refusal, and after a CANCEL that answers the digest.
 *
 * Invariant: the hold lasts from AWAIT_APP until STORED arrives or the transfer is aborted, and the
 * hold timer runs exactly as long. Mode flush has no hold. jgroups.c has the exceptions for a
 * JGroups requester. */

#include "layers/state_transfer/provider.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#define VIEW_REASON "the view changed before the state had been read"

/* The window holds what is transferred in this time plus WINDOW_ROUNDS round trips. It grows only
 * if a chunk is acked sooner, which takes about eight round trips at 30 % loss. The time is a guess
 * that covers the timers of loss recovery on a short path. */
#define WINDOW_TIME NEAP_MS(500)
enum { WINDOW_ROUNDS = 16 };

/* A requester waits at most a second between attempts. The rest, a guess, is for the network. */
#define RETRY_TIME NEAP_S(3)

/* True while this member is sending its state, or preparing to. */
bool state_is_providing(const struct state_transfer *s)
{
  const struct provider *p = s->provider;
  /* A requester that cannot send STORED can be finished well before its ack arrives. */
  bool awaits_ack = p->step == PROVIDE_ENDED && !peer_can(p->current.peer, USE_EXTENSION);
  return p->step && !awaits_ack;
}

static void record_progress(struct provider *p)
{
  p->progress_at = neap_now(p->layer);
  p->requester_has_stalled = p->stalled_sent = false;
}

/* True while the application waits for its handlers before it reads its state. */
static bool awaits_handlers(const struct provider *p)
{
  return p->step == PROVIDE_AWAIT_APP && *p->waiting_for;
}

static void restart_drain_timeout(struct provider *p)
{
  p->advanced_at = neap_now(p->layer);
  p->drain_deadline = p->advanced_at + p->shared->params.drain_timeout;
}

/* Returns the latest progress of what is ahead of the messages to or from the requester. */
static uint64_t backlog_progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  const struct provider *p = ((struct state_transfer *)layer)->provider;
  return p->requester_has_stalled ? 0 : state_delayed_at(p->shared, p->current.peer);
}

/* ---- Holds ---- */

/* Keeps senders from purging the multicasts after `digest`, which the state requester still needs.
 * To do so, tells the layers below not to advance this member's acks and stability votes beyond
 * `digest`. If `digest` is NULL, the acks and votes do not advance at all. */
static void set_hold(struct provider *p, struct neap_digest *digest)
{
  neap_event_down(
    p->layer, &NEAP_EVENT(hold, .hold_id = p->hold_id, .digest = neap_digest_ref(digest)));
}

/* Starts or restarts the hold_timeout of the current transfer's hold. */
void state_provide_renew_hold(struct provider *p)
{
  neap_progress_timer_start(&p->hold_timer, p->shared->params.hold_timeout);
  set_hold(p, NULL);
}

/* Takes a hold at the current seqnos, which replaces the transfer's earlier one. */
static void take_hold(struct provider *p)
{
  uint64_t earlier_id = p->hold_id;
  p->hold_id = STATE_FIRST_PROVIDER_HOLD + p->holds_taken++;
  state_provide_renew_hold(p);
  if (earlier_id) neap_event_down(p->layer, &NEAP_EVENT(release, .hold_id = earlier_id));
}

static void release_hold(struct provider *p)
{
  if (!p->hold_id) return;
  struct neap_event event = NEAP_EVENT(release, .hold_id = p->hold_id);
  p->hold_id = 0;
  neap_timer_stop(&p->hold_timer.timer);
  neap_event_down(p->layer, &event);
}

/* ---- Completion and abort ---- */

static void reopen_barrier(struct provider *p)
{
  struct neap_event event = NEAP_EVENT(open_barrier, .barrier_id = p->barrier_id);
  if (p->current.mode == STATE_BARRIER) neap_event_down(p->layer, &event);
}

/* Sends a REFUSE message to tell `peer` that its state request `number` is rejected or aborted. The
 * code NEAP_RESET marks the refusal as temporary, so the requester tries again. */
static void send_refusal(
  struct provider *p, struct neap_peer *peer, uint32_t number, int code, const char *reason)
{
  p->shared->metrics.refused++;
  if (!peer_can(peer, USE_EXTENSION)) {
    state_jgroups_send_exception(p->shared, peer, reason);
    return;
  }
  struct neap_msg *m = state_msg_new(p->shared, peer,
    (struct neap_state_ext_hdr){
      .type = NEAP_STATE_REFUSE, .number = number, .code = (uint8_t)-code});
  neap_msg_init_body(m, reason, (uint32_t)strlen(reason));
  neap_pass_down_msg(p->layer, m);
}

/* Frees the resources of the state request being served, and starts to serve the next one. */
void state_provide_finish(struct provider *p)
{
  release_hold(p);
  neap_timer_stop(&p->stall_timer.timer);
  neap_timer_stop(&p->drain_timer);
  p->step = PROVIDE_IDLE;
  neap_peer_unref(p->current.peer);
  p->current = (struct request){0};
  neap_digest_unref(p->provided_digest);
  p->provided_digest = NULL;
  state_jgroups_free_collected(p);
  p->barrier_id = p->send_offset = p->acked_bytes = p->send_limit = p->min_rtt = 0;
  p->state_was_read = false;
  p->waiting_for[0] = 0;
  state_serve_next(p);
}

/* Aborts the current transfer, if any, and tells the application to stop writing. */
static void abort_transfer(struct provider *p)
{
  if (!p->step) return;
  if (p->step == PROVIDE_CLOSING || p->step == PROVIDE_AWAIT_APP) reopen_barrier(p);
  if (p->step >= PROVIDE_AWAIT_DRAINED && p->step <= PROVIDE_READING)
    state_notify(p->shared, NEAP_EVENT(state_stop, .request_id = p->provide_id));
  state_provide_finish(p);
}

/* Makes the next request of the current requester count as an attempt of the same fetch. */
static void expect_retry(struct provider *p)
{
  if (!neap_in_view(p->layer->view, p->current.peer)) return;
  struct state_peer *member = neap_peer_state(p->layer, p->current.peer);
  member->requested_at = p->current.requested_at;
  member->retry_deadline = neap_now(p->layer) + RETRY_TIME;
}

/* Aborts the current transfer and tells its requester; see send_refusal(). */
void state_provide_refuse(struct provider *p, int code, const char *reason)
{
  if (code == NEAP_RESET) expect_retry(p);
  send_refusal(p, p->current.peer, p->current.number, code, reason);
  abort_transfer(p);
}

/* Also renews the hold in the lower layers, where it must outlast the timer. */
static uint64_t hold_progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  if (awaits_handlers(p)) {
    set_hold(p, NULL);
    return neap_now(layer);
  }
  /* Without the extension, the requester is sent nothing until the state is complete. */
  if (p->step < (peer_can(p->current.peer, USE_EXTENSION) ? PROVIDE_READING : PROVIDE_ENDED))
    return 0;
  set_hold(p, NULL);
  return backlog_progress_at(layer, timer);
}

static void on_hold_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  p->shared->metrics.hold_timeouts++;
  state_provide_refuse(p, NEAP_RESET, "the state provider's hold_timeout expired");
  state_update(p->shared);
}

/* ---- Reaching a consistent point ---- */

/* Asks the application for its state. It answers with state_read_begin. */
static void ask_application(struct provider *p, bool at_view)
{
  p->step = PROVIDE_AWAIT_APP;
  p->window_bytes = p->shared->params.window_bytes;
  p->send_limit = state_initial_window(p->shared);
  state_notify(p->shared,
    NEAP_EVENT(state_request, .request_id = p->provide_id, .peer = neap_peer_ref(p->current.peer),
      .max_bytes = p->send_limit, .at_view = at_view, .requested_at = p->current.requested_at));
}

/* Mode applied: the point is wherever the application starts to read, and a digest describes it. */
static void reach_point_applied(struct provider *p)
{
  take_hold(p);
  ask_application(p, false);
}

/* Mode barrier: stops delivery first. state_provide_on_barrier() continues as in mode applied. */
static void reach_point_barrier(struct provider *p)
{
  p->step = PROVIDE_CLOSING;
  p->barrier_id = ++p->shared->last_barrier_id;
  neap_query_down(p->layer,
    &NEAP_EVENT(close_barrier, .barrier_id = p->barrier_id, .peer = neap_peer_ref(p->current.peer),
      .timeout = p->shared->params.drain_timeout, .suspend_delivery = true));
}

/* Mode flush: the point is the view at which delivery has paused, so it needs no digest or hold. */
static void reach_point_flush(struct provider *p)
{
  ask_application(p, true);
}

/* Continues a request for which this member has caught up. */
static void reach_point(struct provider *p)
{
  if (p->current.mode == STATE_APPLIED)
    reach_point_applied(p);
  else if (p->current.mode == STATE_BARRIER)
    reach_point_barrier(p);
  else
    reach_point_flush(p);
}

/* Called at the state provider with the result of closing the barrier, which pauses delivery. If
 * `code` is 0, asks the application for its state. If `code` is negative, refuses the state
 * request. */
void state_provide_on_barrier(struct provider *p, int code)
{
  if (p->step != PROVIDE_CLOSING && !(p->step == PROVIDE_AWAIT_APP && code < 0)) return;
  if (code >= 0)
    reach_point_applied(p);
  else
    state_provide_refuse(p, code,
      code == NEAP_REFUSED ? "the state provider's barrier layer is missing or already closed"
                           : "the state provider's callbacks did not return in time");
}

/* Returns true if `digest` has no entry for one of `peers`. */
static bool omits_any(
  const struct neap_digest *digest, struct neap_peer *const *peers, uint32_t count)
{
  for (uint32_t i = 0; i < count; i++)
    if (!neap_digest_find(digest, peers[i])) return true;
  return false;
}

/* Returns true if `digest` shows that the reliability layer has a later or an earlier view. */
static bool is_of_other_view(const struct provider *p, const struct neap_digest *digest)
{
  const struct neap_view *view = p->layer->view;
  return digest->count != view->count || omits_any(digest, view->members, view->count);
}

/* Records the point at which the application has started to read, and returns true. `digest` lists
 * the multicasts that the state includes. Refuses the request if it is NULL or inaccurate. */
static bool record_point(struct provider *p, struct neap_digest *digest)
{
  if (p->current.mode == STATE_FLUSH) return true;
  if (!digest && p->layer->stack->abandoned_receipts) {
    state_provide_refuse(p, NEAP_RESET, VIEW_REASON);
    return false;
  }
  if (!digest) {
    state_provide_refuse(
      p, NEAP_REFUSED, "the state provider has acked multicasts that it has not applied yet");
    return false;
  }
  if (peer_can(p->current.peer, RESTART) && is_of_other_view(p, digest)) {
    state_provide_refuse(p, NEAP_RESET, VIEW_REASON);
    return false;
  }
  state_advance_digest(p->shared, digest);
  set_hold(p, digest);
  p->provided_digest = neap_digest_ref(digest);
  return true;
}

/* ---- Catching up ---- */

/* Counts the deliveries for which PROVIDE_DRAINING waits: the unprocessed multicasts that a digest
 * would count as processed, those that an inexact fetched state may include, and a view that
 * has reached only some of the layers. */
static uint64_t count_undrained(const struct provider *p)
{
  if (p->current.mode == STATE_FLUSH) return 0;
  uint64_t deliveries = p->shared->unprocessed + p->layer->stack->abandoned_receipts;
  struct neap_event query = NEAP_EVENT(get_digest);
  const struct neap_digest *digest =
    neap_ask_down(p->layer, &query) ? query.get_digest.digest : NULL;
  if (digest) deliveries += state_count_in_doubt(p->shared, digest) + is_of_other_view(p, digest);
  neap_event_release(&query);
  return deliveries;
}

/* Waits for the requester's view, and for the application to process what no digest describes. */
static void catch_up(struct provider *p)
{
  uint64_t undrained = count_undrained(p);
  bool blocks_join = p->shared->is_join_deferred && p->current.mode == STATE_BARRIER;
  if (state_is_fetching(p->shared) || blocks_join) {
    /* This member began to fetch a state itself while the request was waiting. Or its join is
     * incomplete, and a closed barrier would hold the messages that complete it. */
    send_refusal(p, p->current.peer, p->current.number, NEAP_REFUSED, NEAP_STATE_FETCHING);
    state_provide_finish(p);
  } else if (p->layer->view->number < p->current.view) {
    p->step = PROVIDE_AWAIT_VIEW;
  } else if (p->must_drain) {
    p->step = PROVIDE_AWAIT_DRAINED;
    p->barrier_id = ++p->shared->last_barrier_id;
    restart_drain_timeout(p);
    state_notify(p->shared, NEAP_EVENT(drain, .barrier_id = p->barrier_id,
                              .peer = neap_peer_ref(p->current.peer), .request_id = p->provide_id));
  } else if (undrained) {
    if (p->step != PROVIDE_DRAINING || undrained < p->undrained) restart_drain_timeout(p);
    p->undrained = undrained;
    p->step = PROVIDE_DRAINING;
    neap_timer_start(p->layer, &p->drain_timer, DRAIN_POLL_INTERVAL);
  } else {
    reach_point(p);
  }
}

/* Continues a transfer in PROVIDE_DRAINING, or refuses it after drain_timeout without progress. */
static void on_drain_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  if (count_undrained(p) >= p->undrained && neap_now(layer) >= p->drain_deadline)
    state_provide_refuse(p, NEAP_REFUSED,
      "the state provider has no message handler, or its callbacks did not return in time");
  else
    catch_up(p);
  state_update(p->shared);
}

/* Continues a transfer in PROVIDE_AWAIT_DRAINED, or refuses it if `code` is negative. */
void state_provide_on_drained(struct provider *p, int code)
{
  if (code < 0) {
    state_provide_refuse(p, NEAP_REFUSED, "the state provider cannot process its earlier messages");
    return;
  }
  p->must_drain = p->shared->pause.deferred_views > 0;
  reach_point(p);
}

/* ---- Request queue ---- */

static bool can_serve(const struct provider *p, const struct request *r)
{
  if (!neap_in_view(p->layer->view, r->peer)) return false;
  return r->mode == STATE_FLUSH
           ? r->view == p->shared->pause.delivered_view
           : !p->shared->pause.app_blocked && !p->shared->pause.deferred.first &&
               !state_provide_needs_pause(p);
}

/* Returns the index of the first queued request that can be served now, or p->queued if none. */
static uint64_t next_request(const struct provider *p)
{
  uint64_t index = 0;
  while (index < p->queued && !can_serve(p, &p->queue[index])) index++;
  return index;
}

/* Records the number of the peer's latest state request. Returns false if it is not new, which
 * happens when a reopened unicast connection delivers a request again. */
static bool record_request(struct provider *p, struct neap_peer *peer, uint32_t number)
{
  if (!neap_in_view(p->layer->view, peer)) return true;
  struct state_peer *member = neap_peer_state(p->layer, peer);
  if (member->last_request_received && (int32_t)(number - member->last_request_received) <= 0)
    return false;
  member->last_request_received = number;
  return true;
}

/* Starts to serve the next request, unless one is being served or none can be served yet. */
void state_serve_next(struct provider *p)
{
  uint64_t index = next_request(p);
  if (p->step || index == p->queued) return;
  p->current = p->queue[index];
  /* Remember the request's number, to detect duplicates. The number was not recorded on arrival if
   * the requester was not yet a member. */
  record_request(p, p->current.peer, p->current.number);
  p->queued--;
  for (uint64_t i = index; i < p->queued; i++) p->queue[i] = p->queue[i + 1];
  if (!++p->provide_id) p->provide_id = 1;
  record_progress(p);
  catch_up(p);
}

/* Returns true if `peer` may request the state. Members of the local view may. A non-member
 * may if `view`, the view number in its request, is higher than the local one: the peer may have
 * joined in a view that has not arrived here yet. A request from before a merge is void, because
 * its sender restarts the transfer in the merge view, if it can. */
static bool is_valid_requester(
  const struct provider *p, const struct neap_peer *peer, uint64_t view)
{
  if (view < p->merge_view && peer_can(peer, RESTART)) return false;
  return neap_in_view(p->layer->view, peer) || view > p->layer->view->number;
}

/* Returns true if the request `r` is still valid in the current view. In mode flush, that is the
 * case as long as the requester installs the same views, including merge views. */
static bool is_valid_request(const struct provider *p, const struct request *r)
{
  if (r->mode != STATE_FLUSH) return is_valid_requester(p, r->peer, r->view);
  return r->view == p->layer->view->number || state_is_transitional(p->shared, r->peer);
}

/* Removes the queued requests of `peer` (may be NULL) and of members that have left. */
static void remove_requests(struct provider *p, const struct neap_peer *peer)
{
  uint64_t kept = 0;
  for (uint64_t i = 0; i < p->queued; i++) {
    struct neap_peer *requester = p->queue[i].peer;
    if (requester == peer || !is_valid_request(p, &p->queue[i]))
      neap_peer_unref(requester);
    else
      p->queue[kept++] = p->queue[i];
  }
  p->queued = kept;
}

static void schedule_notices(struct provider *p)
{
  if (p->queued || p->step)
    neap_timer_reduce(
      p->layer, &p->notice_timer, state_keepalive_interval(p->shared->params.stall_timeout));
}

/* Returns the time at which the fetch of `peer` began if another attempt is expected, or else 0. */
static uint64_t interrupted_fetch(const struct provider *p, const struct neap_peer *peer)
{
  const struct state_peer *member = neap_peer_state_find(p->layer, peer);
  return member && neap_now(p->layer) < member->retry_deadline ? member->requested_at : 0;
}

/* Returns the time at which the oldest unfinished fetch from this member began, or 0. */
uint64_t state_provide_oldest_fetch(const struct provider *p)
{
  const struct neap_view *view = p->layer->view;
  uint64_t oldest = state_is_providing(p->shared) ? p->current.requested_at : UINT64_MAX;
  for (uint64_t i = 0; i < p->queued; i++)
    if (neap_in_view(view, p->queue[i].peer)) oldest = neap_min(oldest, p->queue[i].requested_at);
  for (uint32_t i = 0; view && i < view->count; i++) {
    uint64_t requested_at = interrupted_fetch(p, view->members[i]);
    if (requested_at) oldest = neap_min(oldest, requested_at);
  }
  return oldest == UINT64_MAX ? 0 : oldest;
}

/* Queues a request, and serves it if no other is being served. Refuses it if the queue is full or
 * this member is fetching a state itself. Ignores duplicates. Borrows request.peer. */
void state_provide_add_request(struct provider *p, struct request request)
{
  struct neap_peer *peer = request.peer;
  /* Half of the queue is reserved for members, so that non-members cannot fill it. */
  uint64_t capacity = neap_in_view(p->layer->view, peer) ? STATE_QUEUE_MAX : STATE_QUEUE_MAX / 2;
  if (!is_valid_requester(p, peer, request.view) || !record_request(p, peer, request.number)) {
    p->shared->metrics.stale++;
    return;
  }
  request.requested_at = interrupted_fetch(p, peer);
  if (request.requested_at)
    ((struct state_peer *)neap_peer_state(p->layer, peer))->retry_deadline = 0;
  else
    request.requested_at = neap_now(p->layer);
  remove_requests(p, peer); /* A new request supersedes the member's earlier ones. */
  if (p->step && p->current.peer == peer) abort_transfer(p);
  if (state_is_fetching(p->shared)) {
    send_refusal(p, peer, request.number, NEAP_REFUSED, NEAP_STATE_FETCHING);
  } else if (p->queued >= capacity) {
    send_refusal(
      p, peer, request.number, NEAP_REFUSED, "the state provider's request queue is full");
  } else {
    neap_peer_ref(peer);
    p->queue[p->queued++] = request;
    state_serve_next(p);
    schedule_notices(p);
  }
}

/* Queues the requests in mode flush that the new view carries. */
static void add_annotated_requests(struct provider *p)
{
  const struct neap_view *view = p->layer->view;
  for (const struct neap_annotation *a = view->annotations; a; a = a->next) {
    uint32_t number;
    if (state_read_annotation(p->shared, a, &number) != neap_self(p->layer)) continue;
    /* A requester that was separated may have missed the view that first carried its request. */
    if (!state_is_transitional(p->shared, a->member))
      ((struct state_peer *)neap_peer_state(p->layer, a->member))->last_request_received = 0;
    state_provide_add_request(p, (struct request){a->member, view->number, number, STATE_FLUSH});
  }
}

/* ---- Stalls and notices ---- */

static bool has_unacked_chunks(const struct provider *p)
{
  return p->step == PROVIDE_READING && p->send_offset > p->acked_bytes;
}

/* Starts or stops the timer that aborts an outgoing state transfer after stall_timeout. The timer
 * runs only while chunks are unacknowledged, and another requester or a pause is waiting. */
void state_update_stall_timer(struct provider *p)
{
  if (!has_unacked_chunks(p) || (next_request(p) == p->queued && !p->shared->pause.paused))
    neap_timer_stop(&p->stall_timer.timer);
  else if (!p->stall_timer.timer.armed)
    neap_progress_timer_start(&p->stall_timer, p->shared->params.stall_timeout);
}

/* Aborts a state transfer whose requester has stopped acking while other requesters are waiting.
 * The refusal is marked as permanent (NEAP_REFUSED). If they retried, two slow requesters could
 * keep causing each other's transfers to be aborted. */
static void on_stall_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  state_provide_refuse(
    p, NEAP_REFUSED, "the state requester stalled while others were waiting (stall_timeout)");
  state_update(p->shared);
}

/* Tells the requester why the application has not begun to read its state. */
void state_provide_on_waiting(struct provider *p, const char *reason)
{
  if (p->step != PROVIDE_AWAIT_APP) return;
  snprintf(p->waiting_for, sizeof p->waiting_for, "%s", reason);
  record_progress(p);
  restart_drain_timeout(p);
  reopen_barrier(p); /* It may hold a multicast without which the wait cannot end. */
  if (p->current.mode != STATE_FLUSH) state_provide_renew_hold(p);
  if (!peer_can(p->current.peer, USE_EXTENSION)) return;
  struct neap_msg *m = state_msg_new(p->shared, p->current.peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_QUEUED, .number = p->current.number});
  neap_msg_init_body(m, reason, (uint32_t)strlen(reason));
  neap_pass_down_msg(p->layer, m);
}

/* Returns true if the next view may be on its way: a flush is running, or the coordinator's
 * multicasts, which precede its views, are arriving. */
static bool is_receiving_view(const struct provider *p)
{
  uint64_t at = p->layer->view->members[0]->mcast_progress.received_at;
  return p->shared->pause.in_flush ||
         (at && neap_now(p->layer) - at < p->shared->params.stall_timeout / 4);
}

/* Returns a number that changes whenever the application has processed a multicast. */
static uint64_t read_catch_up_mark(struct provider *p)
{
  struct neap_event query = NEAP_EVENT(get_digest);
  const struct neap_digest *digest =
    neap_ask_down(p->layer, &query) ? query.get_digest.digest : NULL;
  uint64_t mark = -p->shared->unprocessed;
  for (uint32_t i = 0; digest && i < digest->count; i++) mark += digest->entries[i].delivered;
  neap_event_release(&query);
  return mark;
}

/* True if the requester has acked all chunks, so that the application must write next. */
static bool awaits_write(const struct provider *p)
{
  return p->step == PROVIDE_READING && !has_unacked_chunks(p) &&
         peer_can(p->current.peer, USE_EXTENSION);
}

/* Returns true if this member is advancing towards the point at which it can read its state. */
static bool is_catching_up(struct provider *p)
{
  if (p->step == PROVIDE_AWAIT_VIEW) return is_receiving_view(p);
  return p->step == PROVIDE_DRAINING || p->step == PROVIDE_AWAIT_DRAINED ||
         p->step == PROVIDE_CLOSING || awaits_handlers(p);
}

/* Refuses the request if the application has written nothing for drain_timeout. */
static void check_writer(struct provider *p)
{
  if (!awaits_write(p) || neap_now(p->layer) < p->drain_deadline) return;
  char name[NEAP_ADDR_TEXT], reason[NEAP_EVENT_TEXT];
  snprintf(reason, sizeof reason, "the \"state_request\" handler at %s has not finished",
    neap_peer_text(neap_self(p->layer), name));
  state_provide_refuse(p, NEAP_TIMEOUT, reason);
  state_update(p->shared);
}

/* Refuses the request if the application's handlers have made no progress for drain_timeout. */
static void check_handlers(struct provider *p)
{
  if (p->step == PROVIDE_AWAIT_DRAINED) {
    uint64_t before = p->catch_up_mark;
    p->catch_up_mark = read_catch_up_mark(p);
    if (p->catch_up_mark != before) restart_drain_timeout(p);
  } else if (!awaits_handlers(p)) {
    return;
  }
  if (neap_now(p->layer) < p->drain_deadline) {
    if (p->hold_id) take_hold(p);
    return;
  }
  state_provide_refuse(p, NEAP_TIMEOUT,
    awaits_handlers(p) ? p->waiting_for
                       : "the state provider's message or view handler has not returned");
  state_update(p->shared);
}

/* Tells the current requester if this member is catching up, flushing or causing a stall. */
static void notify_requester(struct provider *p)
{
  struct neap_state_ext_hdr hdr = {.type = NEAP_STATE_QUEUED, .number = p->current.number};
  if (is_catching_up(p) || awaits_write(p)) {
    record_progress(p);
  } else if (!p->stalled_sent && !has_unacked_chunks(p) &&
             neap_now(p->layer) - p->progress_at >= p->shared->params.stall_timeout) {
    p->stalled_sent = true;
    hdr.type = NEAP_STATE_STALLED;
  } else if (p->stalled_sent || !p->shared->pause.in_flush) {
    return;
  }
  state_send(p->shared, p->current.peer, hdr);
}

/* Tells the waiting requesters that their requests are still queued. The wait is finite, because
 * one side aborts the current transfer if it stalls. */
static void on_notice_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  check_handlers(p);
  check_writer(p);
  if (p->step && p->step < PROVIDE_ENDED) notify_requester(p);
  for (const struct request *r = p->queue; r < p->queue + p->queued; r++) {
    struct neap_state_ext_hdr hdr = {.type = NEAP_STATE_QUEUED, .number = r->number};
    if (neap_in_view(layer->view, r->peer) || is_receiving_view(p))
      state_send(p->shared, r->peer, hdr);
  }
  schedule_notices(p);
}

/* ---- Flushes, views and connection resets ---- */

static bool needs_pause(const struct provider *p, const struct request *r)
{
  return r->mode == STATE_FLUSH && r->view == p->shared->pause.delivered_view;
}

/* Returns true if a request in mode flush needs the state as of the view last passed up, or if the
 * application is reading its state. The channel then holds back the multicasts anyway, but only
 * those that are deferred here let their senders continue (buffer.c). */
bool state_provide_needs_pause(const struct provider *p)
{
  if (p->step == PROVIDE_READING && !p->state_was_read) return true;
  for (uint64_t i = 0; i < p->queued; i++)
    if (needs_pause(p, &p->queue[i])) return true;
  return needs_pause(p, &p->current) && !p->state_was_read;
}

/* Tells the requesters that need the current pause to start again. */
void state_provide_end_pause(struct provider *p, const char *reason)
{
  while (p->step && state_provide_needs_pause(p)) state_provide_refuse(p, NEAP_RESET, reason);
}

/* Ends the current and the queued transfers, because the layer is being removed at all members. */
void state_provide_on_removal(struct provider *p)
{
  while (p->queued) neap_peer_unref(p->queue[--p->queued].peer);
  abort_transfer(p);
  while (p->workarounds.lingering_holds[0])
    state_jgroups_on_linger_timer(p->layer, &p->workarounds.linger_timer);
  neap_timer_stop(&p->workarounds.linger_timer);
}

/* Called when a flush begins. Tells a requester in mode applied or barrier to start again. */
void state_provide_on_block(struct provider *p)
{
  if (p->step && p->current.mode != STATE_FLUSH)
    state_provide_refuse(p, NEAP_RESET, "a flush interrupted the state transfer");
}

/* Returns true if a member has just left that the digest would not name. The state could lack its
 * multicasts, and nobody can deliver them again. */
static bool misses_sender(const struct provider *p)
{
  const struct neap_view *view = p->layer->view;
  if (p->step < PROVIDE_CLOSING || p->state_was_read || p->current.mode == STATE_FLUSH)
    return false;
  return p->provided_digest ? omits_any(p->provided_digest, view->left, view->left_count)
                            : view->left_count > 0;
}

/* Called at the state provider on a view change. Drops the state requests of members that left, and
 * starts serving a request that was waiting for this view. */
void state_provide_on_view(struct provider *p)
{
  if (p->layer->view->merged) p->merge_view = p->layer->view->number;
  p->must_drain = state_has_virtual_synchrony(p->layer->view);
  remove_requests(p, NULL);
  if (p->step &&
      (!neap_in_view(p->layer->view, p->current.peer) || !is_valid_request(p, &p->current)))
    abort_transfer(p);
  else if (p->step == PROVIDE_AWAIT_VIEW)
    catch_up(p);
  else if (p->step && !peer_can(p->current.peer, RESTART))
    state_jgroups_on_view(p);
  else if (misses_sender(p))
    state_provide_refuse(p, NEAP_RESET, VIEW_REASON);
  add_annotated_requests(p);
  state_serve_next(p);
}

/* After a connection reset, sends REFUSE so that `peer` restarts its last state transfer. This
 * includes a transfer that is finished here, because the reset may have lost its last messages. */
void state_provide_on_reset(struct provider *p, struct neap_peer *peer)
{
  const struct state_peer *member = neap_peer_state_find(p->layer, peer);
  if (!member || !member->last_request_received) return;
  /* If an ack has ended the last transfer, the reset cannot have lost any of its messages. */
  if (!peer_can(peer, USE_EXTENSION) && p->current.peer != peer) return;
  send_refusal(p, peer, member->last_request_received, NEAP_RESET,
    "the connection to the state provider was reset");
  if (p->current.peer != peer) return;
  expect_retry(p);
  abort_transfer(p);
}

/* ---- Sending the state ---- */

static void send_digest(struct provider *p)
{
  struct neap_msg *m = state_msg_new(p->shared, p->current.peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_DIGEST,
      .number = p->current.number,
      .mode = p->current.mode,
      .view = p->current.mode == STATE_FLUSH ? p->current.view : p->layer->view->number});
  if (p->provided_digest) state_write_digest(p->shared, m, p->provided_digest);
  neap_pass_down_msg(p->layer, m);
}

/* Called at the consistent point. Describes it to the requester, and lets the application write the
 * first window of state. */
static void start_sending(struct provider *p)
{
  if (peer_can(p->current.peer, USE_EXTENSION))
    send_digest(p);
  else /* No chunks will be acked. A state that is too large must reach its refusal, not block. */
    p->send_limit = 2 * state_jgroups_max_state(p);
  p->step = PROVIDE_READING;
  restart_drain_timeout(p);
  reopen_barrier(p);
  state_notify(
    p->shared, NEAP_EVENT(state_credit, .request_id = p->provide_id, .max_bytes = p->send_limit));
}

/* Returns the bytes that may be unacked. `auto` follows the mean rate of the transfer, so that it
 * fills a long path, but does not keep other unicasts waiting for long on a slow one. */
static uint64_t send_window(const struct provider *p)
{
  if (p->window_bytes) return p->window_bytes;
  double rate = (double)p->acked_bytes / (double)(neap_now(p->layer) - p->first_chunk_at + 1);
  double window = rate * (double)(WINDOW_TIME + WINDOW_ROUNDS * p->min_rtt);
  return (uint64_t)fmin(fmax(window, STATE_MIN_WINDOW), STATE_MAX_WINDOW);
}

static void send_chunk(struct provider *p, struct neap_state_write_event *event)
{
  struct neap_msg *m = event->msg;
  event->msg = NULL;
  neap_msg_set_to(m, p->current.peer);
  m->flags = NEAP_NO_FC | NEAP_SKIP_BARRIER;
  m->marks |= NEAP_INTERNAL;
  *neap_state_ext_hdr_put(m, p->layer) = (struct neap_state_ext_hdr){
    .type = NEAP_STATE_CHUNK, .number = p->current.number, .total = event->total_bytes};
  if (!p->send_offset) p->first_chunk_at = neap_now(p->layer);
  p->send_offset += m->len;
  p->shared->metrics.bytes_sent += m->len;
  neap_pass_down_msg(p->layer, m);
}

static void send_end(struct provider *p)
{
  struct neap_msg *m = state_msg_new(p->shared, p->current.peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_END, .number = p->current.number});
  if (p->provided_digest) state_write_digest(p->shared, m, p->provided_digest);
  neap_pass_down_msg(p->layer, m);
  p->shared->metrics.states_sent++;
  p->step = PROVIDE_ENDED;
  if (!p->hold_id) state_provide_finish(p);
}

/* Handles an event from the provider's application. If that sends a chunk, takes ownership of the
 * event's message. */
void state_provide_on_event(struct provider *p, struct neap_event *event)
{
  if (!p->step || neap_event_key(event) != p->provide_id) return;
  record_progress(p);
  if (event->kind == NEAP_EVENT_STATE_READ_BEGIN && p->step == PROVIDE_AWAIT_APP) {
    if (record_point(p, event->state_read_begin.digest)) start_sending(p);
  } else if (event->kind == NEAP_EVENT_STATE_STOP) {
    state_provide_refuse(p, NEAP_REFUSED, event->state_stop.reason);
  } else if (p->step != PROVIDE_READING) {
    return;
  } else if (!peer_can(p->current.peer, USE_EXTENSION)) {
    if (event->kind == NEAP_EVENT_STATE_WRITE) state_jgroups_write(p, event->state_write.msg);
  } else if (event->kind == NEAP_EVENT_STATE_READ_END) {
    p->state_was_read = true;
  } else if (event->kind == NEAP_EVENT_STATE_WRITE) {
    if (event->state_write.msg)
      send_chunk(p, &event->state_write);
    else
      send_end(p);
  }
}

/* Processes a message from a state requester. STORED confirms that the requester has the multicasts
 * that the state lacks, so purging may resume. CHUNK_ACK lets the application write more state.
 * CANCEL aborts the transfer or removes the request from the queue. */
void state_provide_on_msg(
  struct provider *p, struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  bool is_current = p->step && m->from == p->current.peer && hdr->number == p->current.number;
  if (!is_current && hdr->type == NEAP_STATE_CANCEL) {
    record_request(p, m->from, hdr->number); /* The view with the request may be yet to come. */
    for (uint64_t i = 0; i < p->queued; i++)
      if (p->queue[i].peer == m->from && p->queue[i].number == hdr->number)
        remove_requests(p, m->from);
  } else if (!is_current) {
    p->shared->metrics.stale++;
  } else if (hdr->type == NEAP_STATE_CANCEL) {
    if (p->step >= PROVIDE_READING && p->hold_id) expect_retry(p);
    abort_transfer(p);
  } else if (hdr->type == NEAP_STATE_STALLED) {
    p->requester_has_stalled = true;
  } else if (hdr->type == NEAP_STATE_RENEW) {
    if (p->hold_id) state_provide_renew_hold(p);
    if (p->current.mode == STATE_FLUSH) neap_timer_stop(&p->stall_timer.timer);
  } else if (hdr->type == NEAP_STATE_STORED && p->step >= PROVIDE_READING) {
    release_hold(p);
    if (p->step == PROVIDE_ENDED) state_provide_finish(p);
  } else if (hdr->type == NEAP_STATE_CHUNK_ACK && p->step == PROVIDE_READING) {
    if (hdr->bytes > p->send_offset || hdr->bytes <= p->acked_bytes) return;
    p->acked_bytes = hdr->bytes;
    uint64_t rtt = p->current.peer->base_rtt;
    if (!p->min_rtt || rtt < p->min_rtt) p->min_rtt = rtt;
    p->send_limit = neap_max(p->send_limit, p->acked_bytes + send_window(p));
    neap_timer_stop(&p->stall_timer.timer);
    record_progress(p);
    restart_drain_timeout(p);
    state_notify(
      p->shared, NEAP_EVENT(state_credit, .request_id = p->provide_id, .max_bytes = p->send_limit));
  }
}

/* ---- Lifecycle ---- */

/* Initializes a zeroed provider. */
void state_provide_open(struct provider *p, struct state_transfer *shared)
{
  p->shared = shared;
  p->layer = &shared->layer;
  neap_progress_timer_init(
    &p->hold_timer, p->layer->stack, p->layer, hold_progress_at, on_hold_timeout);
  neap_progress_timer_init(
    &p->stall_timer, p->layer->stack, p->layer, backlog_progress_at, on_stall_timeout);
  neap_timer_init_background(p->layer, &p->notice_timer, on_notice_timer);
  neap_timer_init(p->layer, &p->drain_timer, on_drain_timer);
  neap_timer_init(p->layer, &p->workarounds.linger_timer, state_jgroups_on_linger_timer);
}

/* Frees what the provider owns. */
void state_provide_close(struct provider *p)
{
  state_jgroups_free_collected(p);
  neap_digest_unref(p->provided_digest);
  neap_peer_unref(p->current.peer);
  for (uint64_t i = 0; i < p->queued; i++) neap_peer_unref(p->queue[i].peer);
}

/* Asserts the role's invariants. */
void state_provide_check(const struct provider *p)
{
  NEAP_ASSERT((!p->queued && !p->step) || p->notice_timer.armed);
  NEAP_ASSERT(p->drain_timer.armed == (p->step == PROVIDE_DRAINING));
  NEAP_ASSERT(!p->hold_id == !p->hold_timer.timer.armed && !p->current.peer == !p->step);
  NEAP_ASSERT(p->workarounds.linger_timer.armed == !!p->workarounds.lingering_holds[0]);
  NEAP_ASSERT(!p->workarounds.collected || p->step == PROVIDE_READING);
  NEAP_ASSERT(!p->hold_id || p->step >= PROVIDE_AWAIT_APP);
  NEAP_ASSERT(p->queued <= STATE_QUEUE_MAX && (p->step || next_request(p) == p->queued));
}
