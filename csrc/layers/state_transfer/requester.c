/* The requester role of state_transfer. See state_transfer.c for the protocol.
 *
 *   IDLE -> REQUESTED -> [AWAIT_VIEW] -> [CLOSING] -> REWIND -> READING -> INSTALLING -> IDLE
 *
 * In mode flush, the steps are
 *
 *   IDLE -> FLUSHING -> REQUESTED -> READING -> INSTALLING -> IDLE
 *
 * and delivery pauses from REQUESTED on. In the other modes, BLOCKED precedes REQUESTED while a
 * flush is in progress.
 *
 * AWAIT_VIEW is used if the provider has a newer view, and CLOSING in barrier mode. INSTALLING
 * begins when END has arrived, all multicasts to be replayed have arrived, and the application has
 * processed the messages that preceded the transfer.
 *
 * The last condition avoids a deadlock. A message callback may be blocked in a send, because the
 * multicasts buffered for the transfer fill the send window. The transfer must then remain
 * abortable, since an abort releases those multicasts.
 *
 * Before INSTALLING, the transfer is rolled back and restarted if the provider leaves, if its
 * digest expires or belongs to an older view, or if a member leaves before the replay is complete.
 * A provider that refuses, stalls or sends a malformed digest is skipped while there is another
 * candidate. The transfer fails when none is left, unless the last one refused only temporarily.
 * The application can cancel at any step.
 *
 * A provider is also skipped if its link with the requester falls silent. Unless that link
 * recovers, gms excludes one of its ends. If that is the requester, an unfinished transfer fails.
 *
 * Invariants: `provider` is set in all steps but IDLE; `rewound` is set exactly in READING and
 * INSTALLING, except in mode flush; multicasts are buffered only while `rewound` is set. */

#include <stdio.h>

#include "layers/state_transfer/state_transfer.h"

#include "base/seqno.h"

/* A state transfer restarts when its unicast connection is reset. After this many resets, get_state
 * fails instead. Otherwise a transfer that is slow enough for its connection to expire would
 * restart forever. The value is a guess. */
enum { CONNECTION_RESETS_MAX = 8 };

/* Time for a JGroups provider to catch up before it is asked again. A guess. */
#define JGROUPS_RETRY_DELAY NEAP_MS(200)

static void send_request(struct state_transfer *s);
static struct neap_peer *choose_provider(struct state_transfer *s);

/* ---- Multicasts during and after a transfer ----
 *
 * For a sender with seqno 5 in the start digest and 8 in the end digest:
 *
 *   seqno              3 4 5   | 6 7 8                 | 9 10
 *   state installed    dropped | delivered as replayed | delivered
 *   transfer aborted   delivered, unless they were delivered before the transfer
 *
 * nakack replays the multicasts after the start digest that it had already passed up. They precede
 * the new ones, so they go to the front of the buffer.
 *
 * During a transfer nakack acks buffered multicasts although they are not applied yet. Above
 * max_buffered_bytes a hold stops these acks, so the senders block when their windows fill. */

/* Returns true if the installed state certainly includes the multicast `m`, so that `m` must be
 * dropped. Otherwise returns false. If it is uncertain whether the state includes `m`, also sets
 * NEAP_IN_DOUBT on `m` to warn the application of a possible duplicate. */
static bool in_state(struct state_transfer *s, struct neap_msg *m)
{
  struct state_peer *p = neap_peer_state_find(&s->layer, m->from);
  if (!p || !p->filtering) return false;
  uint64_t seqno = p->from_jgroups ? neap_msg_last_seqno(m) : m->seqno;
  if (!neap_seqno_after(seqno, p->start_seqno)) {
    s->skipped++;
    return true;
  }
  if (!neap_seqno_after(m->seqno, p->end_seqno)) {
    s->replayed++;
    m->marks |= NEAP_IN_DOUBT;
  } else if (!neap_oob(m)) {
    /* m is newer than the installed state. Non-OOB multicasts arrive in order, so the sender's
     * later ones are newer too and need no check. */
    state_stop_filtering(s, p);
  }
  return false;
}

void state_stop_filtering(struct state_transfer *s, struct state_peer *p)
{
  s->filtered_senders -= p->filtering;
  p->filtering = false;
}

void state_advance_digest(const struct state_transfer *s, struct neap_digest *digest, bool is_start)
{
  for (struct neap_digest_entry *entry = digest->entries; entry < digest->entries + digest->count;
       entry++) {
    const struct state_peer *p = neap_peer_state_find(&s->layer, entry->peer);
    if (!p) continue;
    uint64_t seqno = is_start ? p->start_seqno : p->end_seqno;
    if (!seqno || !neap_seqno_after(seqno, entry->delivered)) continue;
    entry->delivered = seqno;
    if (neap_seqno_after(seqno, entry->received)) entry->received = seqno;
  }
}

void state_fetch_on_skipped(struct state_transfer *s, const struct neap_skipped_event *event)
{
  struct state_peer *p = neap_peer_state_find(&s->layer, event->peer);
  if (p && p->end_seqno == INT64_MAX) p->end_seqno = event->seqno;
}

/* Passes a batch up after dropping two kinds of multicast: those that the fetched state already
 * includes, and those that nakack redelivered for a state transfer that has since been aborted. */
static void filter_and_pass_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (state_is_reliable_mcast(m) && ((s->aborted && m->marks & NEAP_REPLAYED) || in_state(s, m)))
      neap_msg_free(m);
    else
      neap_batch_push(&out, m);
  }
  neap_pass_up(&s->layer, &out);
}

static void set_backpressure(struct state_transfer *s, bool backpressure)
{
  if (s->backpressure == backpressure) return;
  s->backpressure = backpressure;
  s->backpressure_events += backpressure;
  struct neap_event event = backpressure ? NEAP_EVENT(hold, .hold_id = STATE_BACKPRESSURE_HOLD)
                                         : NEAP_EVENT(release, .hold_id = STATE_BACKPRESSURE_HOLD);
  neap_event_down(&s->layer, &event);
}

void state_deliver(struct neap_layer *layer, struct neap_batch *batch)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  if (!s->rewound) {
    if ((s->filtered_senders || s->replaying) && !batch->first->to)
      filter_and_pass_up(layer, batch);
    else
      neap_pass_up(&s->layer, batch);
    return;
  }
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!state_is_reliable_mcast(m) || s->fetch_mode != STATE_APPLIED)
      neap_batch_push(&out, m);
    else if (m->marks & NEAP_REPLAYED)
      neap_queue_push_ahead(&s->buffer, m);
    else
      neap_queue_push(&s->buffer, m);
  }
  neap_pass_up(&s->layer, &out);
  if (s->buffer.bytes > s->max_buffered_bytes) set_backpressure(s, true);
}

static void flush_buffer(struct state_transfer *s)
{
  s->rewound = false;
  neap_queue_pass_all(&s->buffer, &s->layer, filter_and_pass_up);
  set_backpressure(s, false);
}

static struct state_peer *start_filtering(struct state_transfer *s, struct neap_peer *peer)
{
  struct state_peer *p = neap_peer_state(&s->layer, peer);
  s->filtered_senders += !p->filtering;
  p->filtering = true;
  return p;
}

/* Copies the seqnos from the fetched state's two digests into the per-sender records. Incoming
 * multicasts are then compared with these seqnos, to drop those that the state already includes. A
 * sender that is missing from start_digest gets start_seqno 0. */
static void record_digests(struct state_transfer *s)
{
  struct state_peer *p;
  neap_each_peer (&s->layer, p) {
    state_stop_filtering(s, p);
    p->start_seqno = p->end_seqno = 0;
    p->from_jgroups = false;
  }
  for (uint32_t i = 0; i < s->end_digest->count; i++)
    start_filtering(s, s->end_digest->entries[i].peer)->end_seqno =
      s->end_digest->entries[i].delivered;
  const struct neap_digest *start_digest = s->start_digest;
  for (uint32_t i = 0; i < start_digest->count; i++) {
    p = start_filtering(s, start_digest->entries[i].peer);
    p->start_seqno = start_digest->entries[i].delivered;
    p->from_jgroups = neap_peer_is_jgroups(s->provider);
  }
}

/* Delivers the buffered multicasts that the new state does not include, and tells nakack that the
 * state is installed. */
static void commit_rewind(struct state_transfer *s)
{
  record_digests(s);
  flush_buffer(s);
  neap_event_down(
    &s->layer, &NEAP_EVENT(replay, .replay_id = s->number, .action = NEAP_REPLAY_COMMIT));
}

/* Tells nakack to stop redelivering old multicasts, because the state transfer is aborted. Drops
 * the redelivered copies that are buffered here, and passes the other buffered multicasts up. */
static void abort_rewind(struct state_transfer *s)
{
  s->aborted = true;
  flush_buffer(s);
  neap_event_down(
    &s->layer, &NEAP_EVENT(replay, .replay_id = s->number, .action = NEAP_REPLAY_ABORT));
}

/* ---- Abort and restart ---- */

/* Closes the barrier, or restarts its time limit if this transfer has closed it already. */
static void close_barrier(struct state_transfer *s)
{
  neap_query_down(
    &s->layer, &NEAP_EVENT(close_barrier, .barrier_id = STATE_REQUESTER_BARRIER | s->number,
                 .peer = neap_peer_ref(s->provider), .timeout = s->drain_timeout));
}

static void reopen_barrier(struct state_transfer *s)
{
  if (s->fetch_mode != STATE_BARRIER || s->fetch_step < FETCH_CLOSING) return;
  neap_event_down(
    &s->layer, &NEAP_EVENT(open_barrier, .barrier_id = STATE_REQUESTER_BARRIER | s->number));
}

/* Ends the hold with which this member protects the replay for the state of a JGroups provider. */
static void release_own_hold(struct state_transfer *s)
{
  if (neap_peer_is_jgroups(s->provider))
    neap_event_down(&s->layer, &NEAP_EVENT(release, .hold_id = STATE_REQUESTER_HOLD));
}

static void reset_fetch(struct state_transfer *s)
{
  if (!s->caught_up) release_own_hold(s);
  neap_timer_stop(&s->retry_timer);
  neap_digest_unref(s->held_digest);
  s->held_digest = NULL;
  if (s->response) neap_msg_free(s->response);
  s->response = NULL;
  s->provider_is_behind = false;
  if (s->fetch_step == FETCH_FLUSHING) state_annotate(s, NULL, 0);
  s->fetch_step = FETCH_IDLE;
  s->begin_sent = s->app_ready = s->rewound = s->caught_up = s->end_received = false;
  s->bytes_delivered = s->bytes_consumed = 0;
  neap_timer_stop(&s->progress_timer);
  neap_batch_free(&s->early_chunks);
  neap_digest_unref(s->start_digest);
  neap_digest_unref(s->end_digest);
  s->start_digest = s->end_digest = NULL;
  neap_peer_unref(s->provider);
  s->provider = NULL;
}

static void send_cancel(struct state_transfer *s, struct neap_peer *to, uint32_t number)
{
  state_send(s, to, (struct neap_state_ext_hdr){.type = NEAP_STATE_CANCEL, .number = number});
}

/* Abandons the current attempt to fetch the state, and reopens the barrier. Tells the provider to
 * stop. If the application has begun to receive the state, it gets a state_aborted event. */
static void abort_attempt(struct state_transfer *s, const char *reason)
{
  if (s->provider && neap_in_view(s->layer.view, s->provider))
    send_cancel(s, s->provider, s->number);
  if (s->begin_sent) {
    struct neap_event notification = NEAP_EVENT(state_aborted, .request_id = s->request_id);
    snprintf(
      notification.state_aborted.reason, sizeof notification.state_aborted.reason, "%s", reason);
    s->aborts++;
    state_notify(s, notification);
  }
  if (s->fetch_step >= FETCH_REWIND && s->fetch_mode != STATE_FLUSH) abort_rewind(s);
  reopen_barrier(s);
  reset_fetch(s);
}

static void fail(struct state_transfer *s, int code, const char *reason)
{
  struct neap_event notification =
    NEAP_EVENT(state_failed, .request_id = s->request_id, .code = code);
  snprintf(notification.state_failed.reason, sizeof notification.state_failed.reason, "%s", reason);
  if (state_is_fetching(s)) abort_attempt(s, reason);
  state_notify(s, notification);
}

/* Aborts the current attempt because of `reason` and requests the state again. If the application
 * chose the provider and that member has left, the transfer fails with the error `code` instead. It
 * also fails if no member is left to ask. */
static void restart(struct state_transfer *s, const char *reason, int code)
{
  struct neap_peer *last = neap_peer_ref(s->provider);
  if (s->fixed_provider && !neap_in_view(s->layer.view, last)) {
    fail(s, code, reason);
  } else if (!choose_provider(s)) {
    char text[NEAP_EVENT_TEXT];
    snprintf(text, sizeof text, "%.100s, and no other member is in the view", reason);
    fail(s, NEAP_NO_ANSWER, text);
  } else {
    bool fixed_provider = s->fixed_provider;
    abort_attempt(s, reason);
    s->restarts++;
    if (fixed_provider) s->provider = neap_peer_ref(last);
    send_request(s);
  }
  neap_peer_unref(last);
}

/* ---- Request ---- */

/* True if `peer` is another member and has not refused to provide the state. */
static bool is_candidate(const struct state_transfer *s, const struct neap_peer *peer)
{
  const struct state_peer *p = neap_peer_state_find(&s->layer, peer);
  return !peer->self && !(p && p->declined);
}

/* Returns the first member of the view that can be asked for the state, or NULL. */
static struct neap_peer *first_candidate(const struct state_transfer *s)
{
  const struct neap_view *view = s->layer.view;
  for (uint32_t i = 0; i < view->count; i++)
    if (is_candidate(s, view->members[i])) return view->members[i];
  return NULL;
}

static void clear_refusals(struct state_transfer *s)
{
  struct state_peer *p;
  neap_each_peer (&s->layer, p) p->declined = false;
}

static struct neap_peer *choose_provider(struct state_transfer *s)
{
  struct neap_peer *peer = first_candidate(s);
  if (peer) return peer;
  clear_refusals(s); /* Every member has refused, but a refusal may be temporary. */
  return first_candidate(s);
}

static void send_request(struct state_transfer *s)
{
  if (!s->provider) s->provider = neap_peer_ref(choose_provider(s));
  if (!s->provider) {
    fail(s, NEAP_NO_ANSWER, "no other member is available to provide the state");
    return;
  }
  struct state_peer *p = neap_peer_state(&s->layer, s->provider);
  s->fetch_mode = neap_peer_is_neap(s->provider) ? (uint8_t)s->mode : STATE_APPLIED;
  p->last_request_sent = ++s->number;
  s->progress_at = neap_now(&s->layer);
  neap_timer_start(&s->layer, &s->progress_timer, s->stall_timeout);
  if (s->in_flush && s->fetch_mode != STATE_FLUSH) {
    s->fetch_step = FETCH_BLOCKED;
    return;
  }
  s->requests_sent++;
  if (s->fetch_mode == STATE_FLUSH) {
    s->fetch_step = FETCH_FLUSHING;
    state_annotate(s, s->provider, s->number);
    neap_event_down(&s->layer, &NEAP_EVENT(flush_request));
    return;
  }
  s->fetch_step = FETCH_REQUESTED;
  if (neap_peer_is_jgroups(s->provider)) { /* state_fetch_on_own_digest() continues. */
    s->provider_view = s->layer.view->number;
    neap_event_down(&s->layer, &NEAP_EVENT(hold, .hold_id = STATE_REQUESTER_HOLD));
    neap_query_down(&s->layer, &NEAP_EVENT(get_digest, .query_id = s->number));
    return;
  }
  state_send(s, s->provider,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_REQUEST,
      .number = s->number,
      .mode = (uint8_t)s->mode,
      .view = s->layer.view->number});
}

void state_fetch_on_own_digest(struct state_transfer *s, const struct neap_get_digest_event *answer)
{
  if (s->fetch_step != FETCH_REQUESTED || answer->query_id != s->number) return;
  s->held_digest = neap_digest_ref(answer->digest);
  state_jgroups_send_request(s);
}

void state_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  s->requests_sent++;
  s->restarts++;
  state_jgroups_send_request(s);
}

/* Restarts the transfer with another provider. If there is none, get_state fails with `code`,
 * unless that is NEAP_RESET, which marks the cause as temporary. */
static void fail_over(struct state_transfer *s, int code, const char *reason)
{
  struct state_peer *p = neap_peer_state(&s->layer, s->provider);
  p->declined = true;
  if (code == NEAP_RESET || (!s->fixed_provider && first_candidate(s)))
    restart(s, reason, code);
  else
    fail(s, code, reason);
}

/* Restarts every timeout that limits the transfer at this member. */
static void record_progress(struct state_transfer *s)
{
  s->progress_at = neap_now(&s->layer);
  neap_timer_start(&s->layer, &s->progress_timer, s->stall_timeout);
  if (s->backpressure)
    neap_event_down(&s->layer, &NEAP_EVENT(hold, .hold_id = STATE_BACKPRESSURE_HOLD));
  if (s->held_digest && !s->caught_up)
    neap_event_down(&s->layer, &NEAP_EVENT(hold, .hold_id = STATE_REQUESTER_HOLD));
  if (s->fetch_mode == STATE_BARRIER && s->fetch_step > FETCH_CLOSING) close_barrier(s);
}

/* True if the local application must act next, so that another provider would not help. */
static bool awaits_application(const struct state_transfer *s)
{
  return s->fetch_step == FETCH_CLOSING || s->bytes_consumed < s->bytes_delivered ||
         (s->end_received && s->caught_up);
}

static void on_provider_stalled(struct state_transfer *s)
{
  char name[NEAP_ADDR_TEXT], reason[NEAP_EVENT_TEXT];
  const char *provider = neap_peer_text(s->provider, name);
  if (s->fetch_step != FETCH_REQUESTED)
    snprintf(reason, sizeof reason, "the state transfer from %.36s has stalled", provider);
  else if (s->provider_is_behind)
    snprintf(reason, sizeof reason, "%.36s still lacks multicasts that this member has", provider);
  else if (neap_peer_is_neap(s->provider))
    snprintf(reason, sizeof reason, "%.36s ignored the state request; is state_transfer missing?",
      provider);
  else /* A JGroups provider sends nothing until its whole state is ready. */
    snprintf(reason, sizeof reason,
      "%.36s sent no state within stall_timeout; it is slow or lacks STATE_TRANSFER", provider);
  neap_warn(&s->layer, s->provider, "%s", reason);
  fail_over(s, NEAP_TIMEOUT, reason);
}

void state_on_progress_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  /* A flush has its own timeout, after which it suspects the members that hold it up. */
  if (awaits_application(s) || s->fetch_step < FETCH_REQUESTED)
    neap_timer_start(layer, timer, s->stall_timeout);
  else
    on_provider_stalled(s);
  state_update(s);
}

/* True if `report` lists the link between this member and `peer`. Either end may report it. */
static bool lists_link(const struct state_transfer *s, const struct neap_silent_links_event *report,
  const struct neap_peer *peer)
{
  if (report->peer->self) return neap_member_list_contains(report->members, peer);
  return report->peer == peer && neap_member_list_contains(report->members, neap_self(&s->layer));
}

void state_fetch_on_silent_links(
  struct state_transfer *s, const struct neap_silent_links_event *report)
{
  const struct neap_view *view = s->layer.view;
  uint64_t now = neap_now(&s->layer);
  if (!state_is_fetching(s)) return;
  bool involves_self = report->peer->self
                         ? report->members->count > 0
                         : neap_member_list_contains(report->members, neap_self(&s->layer));
  /* Reports are repeated several times within this period. */
  if (involves_self) s->silent_link_until = now + report->timeout / 2;
  if (s->fixed_provider || awaits_application(s) || !lists_link(s, report, s->provider)) return;
  /* A congested link can lose probes and still carry the state. The fraction is a guess. */
  if (now - s->progress_at < report->timeout / 4) return;
  for (uint32_t i = 0; i < view->count; i++) {
    if (!is_candidate(s, view->members[i]) || lists_link(s, report, view->members[i])) continue;
    for (uint32_t k = 0; k < i; k++) /* Skip the older candidates, whose links are silent too. */
      ((struct state_peer *)neap_peer_state(&s->layer, view->members[k]))->declined = true;
    fail_over(s, NEAP_TIMEOUT, "the link with the state provider is silent");
    return;
  }
}

/* Returns an error message if this member cannot fetch a state now, or NULL if it can. */
static const char *validate_request(const struct state_transfer *s)
{
  if (state_is_fetching(s)) return "a state transfer is already in progress";
  /* A JGroups requester can be finished well before its ack arrives. */
  bool awaits_ack = s->provide_step == PROVIDE_ENDED && neap_peer_is_jgroups(s->current.peer);
  if (s->provide_step && !awaits_ack)
    return "cannot fetch the state while providing it to another member";
  if (!s->layer.view) return "cannot fetch the state before the first view is installed";
  return NULL;
}

void state_fetch_start(struct state_transfer *s, const struct neap_get_state_event *event)
{
  const char *reason = validate_request(s);
  if (reason) {
    struct neap_event notification =
      NEAP_EVENT(state_failed, .request_id = event->request_id, .code = NEAP_REFUSED);
    snprintf(
      notification.state_failed.reason, sizeof notification.state_failed.reason, "%s", reason);
    state_notify(s, notification);
    return;
  }
  s->request_id = event->request_id;
  s->fixed_provider = event->peer != NULL;
  s->connection_resets = 0;
  clear_refusals(s);
  s->provider = neap_peer_ref(event->peer);
  if (s->provider && !neap_in_view(s->layer.view, s->provider))
    fail(s, NEAP_NOT_A_MEMBER, "the state provider is not in the view");
  else
    send_request(s);
}

void state_fetch_cancel(struct state_transfer *s, uint32_t request_id)
{
  if (state_is_fetching(s) && request_id == s->request_id)
    abort_attempt(s, "the application cancelled the state transfer");
}

/* ---- Start digest ---- */

static void rewind_streams(struct state_transfer *s)
{
  s->fetch_step = FETCH_REWIND;
  s->replaying = true;
  struct neap_digest *from = s->held_digest ? s->held_digest : s->start_digest;
  neap_event_down(&s->layer, &NEAP_EVENT(replay, .replay_id = s->number,
                               .action = NEAP_REPLAY_START, .digest = neap_digest_ref(from)));
}

/* Prepares to rewind nakack, that is, to make it redeliver the multicasts after the provider's
 * digest. The rewind must wait for the view in which the digest was taken and, in barrier mode, for
 * the barrier to close. Restarts the transfer if this member already has a newer view. */
static void prepare_rewind(struct state_transfer *s)
{
  uint64_t local_view = s->layer.view->number;
  if (local_view > s->provider_view) {
    restart(s, "the view changed during the state transfer", NEAP_RESET);
  } else if (local_view < s->provider_view) {
    s->fetch_step = FETCH_AWAIT_VIEW;
    neap_event_down(&s->layer, &NEAP_EVENT(fetch_view, .peer = neap_peer_ref(s->provider)));
  } else if (s->fetch_mode == STATE_BARRIER) {
    s->fetch_step = FETCH_CLOSING;
    close_barrier(s);
  } else {
    rewind_streams(s);
  }
}

static void on_start_digest(
  struct state_transfer *s, const struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  s->renewed_at = neap_now(&s->layer);
  s->start_digest = state_read_digest(s, m);
  if (!s->start_digest) {
    fail_over(s, NEAP_NO_ANSWER, "the state provider sent a malformed digest");
    return;
  }
  s->fetch_mode = hdr->mode == STATE_BARRIER ? STATE_BARRIER : STATE_APPLIED;
  s->provider_view = hdr->view;
  prepare_rewind(s);
}

void state_fetch_on_barrier(struct state_transfer *s, int code)
{
  if (code < 0 && (s->fetch_step == FETCH_REWIND || s->fetch_step == FETCH_READING)) {
    if (awaits_application(s))
      fail(s, code, "the state requester's barrier was closed for longer than max_close_time");
    else
      on_provider_stalled(s);
    return;
  }
  if (s->fetch_step != FETCH_CLOSING) return;
  if (code < 0)
    fail(s, code,
      code == NEAP_REFUSED
        ? "the state requester's barrier layer is missing or already closed"
        : "the state requester's message callbacks did not return within drain_timeout");
  else
    rewind_streams(s);
}

/* ---- Virtual synchrony ---- */

bool state_fetch_needs_pause(const struct state_transfer *s)
{
  if (s->fetch_mode == STATE_FLUSH)
    return s->fetch_step >= FETCH_REQUESTED && s->delivered_view == s->provider_view;
  /* It is too late to restart, and the next view must not overtake the buffered multicasts. */
  return s->fetch_step == FETCH_INSTALLING && s->app_blocked;
}

void state_fetch_end_pause(struct state_transfer *s, const char *reason)
{
  if (state_fetch_needs_pause(s) && s->fetch_step < FETCH_INSTALLING)
    restart(s, reason, NEAP_RESET);
}

void state_fetch_on_removal(struct state_transfer *s)
{
  if (state_is_fetching(s)) fail(s, NEAP_REFUSED, "the state transfer layer was removed");
}

void state_fetch_on_flush(struct state_transfer *s)
{
  if (!state_is_fetching(s) || s->fetch_mode == STATE_FLUSH) return;
  if (s->fetch_step == FETCH_BLOCKED && !s->in_flush)
    send_request(s);
  else if (s->fetch_step > FETCH_BLOCKED && s->fetch_step < FETCH_INSTALLING && s->in_flush)
    restart(s, "a flush interrupted the state transfer", NEAP_RESET);
}

/* Starts the pause if the new view carries the current request. If it carries an abandoned one,
 * cancels that again, because the provider may have been unreachable the first time. */
static void find_own_request(struct state_transfer *s)
{
  for (const struct neap_annotation *a = s->layer.view->annotations; a; a = a->next) {
    uint32_t number;
    struct neap_peer *provider = a->member->self ? state_read_annotation(s, a, &number) : NULL;
    if (!provider) continue;
    if (provider != s->provider || number != s->number) {
      send_cancel(s, provider, number);
    } else if (s->fetch_step == FETCH_FLUSHING) {
      s->fetch_step = FETCH_REQUESTED;
      s->provider_view = s->layer.view->number;
      state_annotate(s, NULL, 0);
      record_progress(s);
    }
  }
}

/* ---- Chunks and installation ---- */

/* Passes a chunk of state to the application. Takes ownership of m. */
static void deliver_chunk(struct state_transfer *s, struct neap_msg *m)
{
  uint64_t total = s->response ? s->response->len : neap_state_ext_hdr_get(m, &s->layer)->total;
  s->bytes_received += m->len;
  s->bytes_delivered += m->len;
  state_notify(
    s, NEAP_EVENT(state_chunk, .request_id = s->request_id, .total_bytes = total, .msg = m));
}

/* Passes the next chunks of a JGroups provider's state to the application, within window_bytes. */
static void deliver_response(struct state_transfer *s)
{
  const struct neap_msg *state = s->response;
  while (s->bytes_delivered < state->len) {
    if (s->bytes_delivered - s->bytes_consumed >= s->window_bytes) return;
    struct neap_msg *m = neap_msg_new(s->layer.stack);
    uint32_t len = (uint32_t)neap_min(s->chunk_size, state->len - s->bytes_delivered);
    neap_msg_set_slice(m, state->slab, state->body + s->bytes_delivered, len);
    deliver_chunk(s, m);
  }
  neap_msg_free(s->response);
  s->response = NULL;
  s->end_received = true;
}

/* Tells the application to install the fetched state. Does nothing until three conditions hold: all
 * chunks have arrived, nakack has refetched the multicasts that the state lacks, and the
 * application has processed the messages delivered before the transfer. */
static void install_if_complete(struct state_transfer *s)
{
  if (s->fetch_step != FETCH_READING || !s->end_received || !s->app_ready) return;
  if (!s->caught_up) return;
  if (neap_peer_is_jgroups(s->provider)) s->end_digest = state_jgroups_end_digest(s);
  s->fetch_step = FETCH_INSTALLING;
  state_notify(s,
    NEAP_EVENT(state_end, .request_id = s->request_id, .digest = neap_digest_ref(s->end_digest)));
}

static void begin_reading(struct state_transfer *s)
{
  struct neap_msg *m;
  s->begin_sent = true;
  s->fetch_step = FETCH_READING;
  record_progress(s);
  state_notify(
    s, NEAP_EVENT(state_begin, .request_id = s->request_id, .peer = neap_peer_ref(s->provider),
         .digest = neap_digest_ref(s->start_digest)));
  while ((m = neap_batch_pop(&s->early_chunks))) deliver_chunk(s, m);
  if (s->response) deliver_response(s);
  install_if_complete(s);
}

/* Starts passing chunks of state to the application. Restarts the transfer instead if the view has
 * changed since the provider began to read its state. */
static void on_replay_begun(struct state_transfer *s)
{
  if (s->fetch_step != FETCH_REWIND) return;
  if (s->layer.view->number > s->provider_view) {
    restart(s, "the view changed during the state transfer", NEAP_RESET);
    return;
  }
  s->rewound = true;
  begin_reading(s);
}

/* Handles DIGEST in mode flush. The two members can have found the request in different views, if
 * they were separated in between. */
static void on_state_read(struct state_transfer *s, const struct neap_state_ext_hdr *hdr)
{
  if (!state_fetch_needs_pause(s) || hdr->mode != STATE_FLUSH || hdr->view != s->provider_view) {
    restart(s, "the state provider read its state in another view", NEAP_RESET);
    return;
  }
  s->caught_up = true;
  begin_reading(s);
}

/* Asks the provider to renew its hold. */
static void on_replay_advanced(struct state_transfer *s)
{
  uint64_t now = neap_now(&s->layer);
  record_progress(s);
  if (now - s->renewed_at < state_keepalive_interval(s->hold_timeout)) return;
  s->renewed_at = now;
  state_send(
    s, s->provider, (struct neap_state_ext_hdr){.type = NEAP_STATE_RENEW, .number = s->number});
}

/* Sends STORED, so that the provider lets the senders purge the replayed multicasts. */
static void on_replay_caught_up(struct state_transfer *s)
{
  s->caught_up = true;
  release_own_hold(s);
  state_send(
    s, s->provider, (struct neap_state_ext_hdr){.type = NEAP_STATE_STORED, .number = s->number});
  install_if_complete(s);
}

void state_fetch_on_replay_status(
  struct state_transfer *s, const struct neap_replay_status_event *event)
{
  if (event->phase == NEAP_REPLAY_ENDED) s->replaying = s->aborted = false;
  if (event->replay_id != s->number) return;
  if (event->phase == NEAP_REPLAY_BEGUN) on_replay_begun(s);
  if (s->fetch_step != FETCH_READING || !s->rewound) return;
  if (event->phase == NEAP_REPLAY_ADVANCED) on_replay_advanced(s);
  if (event->phase == NEAP_REPLAY_CAUGHT_UP) on_replay_caught_up(s);
  if (event->phase == NEAP_REPLAY_FAILED)
    restart(s, "multicasts that follow the state are no longer available", NEAP_RESET);
}

void state_fetch_on_consumed(
  struct state_transfer *s, const struct neap_state_consumed_event *event)
{
  if (!s->begin_sent || event->request_id != s->request_id) return;
  if (!event->bytes) {
    s->app_ready = true;
    install_if_complete(s);
    return;
  }
  if (event->bytes <= s->bytes_consumed) return;
  s->bytes_consumed = event->bytes;
  record_progress(s);
  state_send(s, s->provider,
    (struct neap_state_ext_hdr){
      .type = NEAP_STATE_CHUNK_ACK, .number = s->number, .bytes = s->bytes_consumed});
  if (!s->response) return;
  deliver_response(s);
  install_if_complete(s);
}

void state_fetch_on_installed(struct state_transfer *s, uint32_t request_id)
{
  if (s->fetch_step != FETCH_INSTALLING || request_id != s->request_id) return;
  s->states_received++;
  if (s->fetch_mode != STATE_FLUSH) {
    commit_rewind(s);
    reopen_barrier(s);
    neap_event_down(
      &s->layer, &NEAP_EVENT(fetch_view, .peer = neap_peer_ref(s->layer.view->members[0])));
  }
  reset_fetch(s);
}

/* ---- Messages and views ---- */

/* Handles a provider's refusal to send its state. Restarts the transfer if the refusal is temporary
 * (code NEAP_RESET) or another provider can be tried. Otherwise get_state fails. */
static void on_refusal(
  struct state_transfer *s, const struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  char reason[NEAP_EVENT_TEXT];
  int code = -(int)hdr->code;
  snprintf(reason, sizeof reason, "%.*s", (int)m->len, m->len ? (const char *)m->body : "");
  fail_over(s, code < 0 ? code : NEAP_REFUSED, reason);
}

void state_fetch_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr)
{
  bool is_current = state_is_fetching(s) && m->from == s->provider && hdr->number == s->number;
  bool reading = is_current && s->fetch_step > FETCH_REQUESTED &&
                 s->fetch_step < FETCH_INSTALLING && !s->end_received;
  if (is_current) record_progress(s);
  if (reading && hdr->type == NEAP_STATE_CHUNK) {
    if (s->fetch_step == FETCH_READING)
      deliver_chunk(s, m);
    else
      neap_batch_push(&s->early_chunks, m);
    return;
  }
  bool begins = is_current && s->fetch_step <= FETCH_REQUESTED && hdr->type == NEAP_STATE_DIGEST;
  if (begins && s->fetch_mode == STATE_FLUSH) {
    on_state_read(s, hdr);
  } else if (begins && s->fetch_step == FETCH_REQUESTED) {
    on_start_digest(s, m, hdr);
  } else if (reading && hdr->type == NEAP_STATE_END) {
    if (s->fetch_mode != STATE_FLUSH) s->end_digest = state_read_digest(s, m);
    s->end_received = s->end_digest || s->fetch_mode == STATE_FLUSH;
    if (s->end_received)
      install_if_complete(s);
    else
      fail_over(s, NEAP_NO_ANSWER, "the state provider sent a malformed digest");
  } else if (is_current && s->fetch_step < FETCH_INSTALLING && hdr->type == NEAP_STATE_REFUSE) {
    on_refusal(s, m, hdr);
  } else if (!is_current || hdr->type != NEAP_STATE_QUEUED) {
    s->stale++; /* The message belongs to an earlier transfer. */
  }
  neap_msg_free(m);
}

static void on_jgroups_response(struct state_transfer *s, const struct neap_msg *m)
{
  struct neap_digest *digest = state_jgroups_read_digest(s, m);
  if (!digest) {
    fail_over(s, NEAP_NO_ANSWER, "the state provider sent a malformed digest");
    return;
  }
  /* After a view change, prepare_rewind() restarts the transfer instead. */
  if (s->layer.view->number == s->provider_view && state_jgroups_is_behind(s, digest)) {
    neap_digest_unref(digest);
    s->provider_is_behind = true;
    neap_timer_start(&s->layer, &s->retry_timer, JGROUPS_RETRY_DELAY);
    return;
  }
  neap_timer_stop(&s->retry_timer);
  record_progress(s);
  s->provider_is_behind = false;
  s->start_digest = digest;
  s->response = neap_msg_clone(m); /* Freeing the original acks it. */
  prepare_rewind(s);
}

void state_fetch_on_jgroups_msg(struct state_transfer *s, const struct neap_msg *m, int type)
{
  char reason[NEAP_EVENT_TEXT];
  if (s->fetch_step != FETCH_REQUESTED || m->from != s->provider || !s->held_digest) {
    s->stale++;
  } else if (type == NEAP_STATE_JGROUPS_RSP) {
    on_jgroups_response(s, m);
  } else {
    state_jgroups_read_exception(m, reason, sizeof reason);
    fail_over(s, NEAP_REFUSED, reason);
  }
}

/* Continues or restarts a transfer that has not reached INSTALLING. */
static void apply_view(struct state_transfer *s)
{
  const struct neap_view *view = s->layer.view;
  bool early = s->fetch_step > FETCH_REQUESTED && s->fetch_step < FETCH_READING;
  if (!neap_in_view(view, s->provider))
    restart(s,
      neap_now(&s->layer) < s->silent_link_until
        ? "a failed link or a crash separated this member from the state provider"
        : "the state provider left the group",
      NEAP_LEFT);
  else if (s->fetch_step < FETCH_REQUESTED)
    return;
  else if (s->fetch_mode == STATE_FLUSH ? !state_is_transitional(s, s->provider) : view->merged)
    restart(s, "groups merged during the state transfer", NEAP_RESET);
  else if (s->fetch_step == FETCH_READING && !s->caught_up && view->left_count)
    restart(s, "a member left before its multicasts could be replayed", NEAP_RESET);
  else if (s->fetch_step == FETCH_AWAIT_VIEW)
    prepare_rewind(s);
  else if (early && view->number > s->provider_view)
    restart(s, "the view changed during the state transfer", NEAP_RESET);
}

void state_fetch_on_view(struct state_transfer *s)
{
  if (state_is_fetching(s) && s->fetch_step < FETCH_INSTALLING) apply_view(s);
  find_own_request(s);
}

/* ---- Connection resets ---- */

static void on_connection_lost(struct state_transfer *s)
{
  if (++s->connection_resets < CONNECTION_RESETS_MAX)
    restart(s, "the connection to the state provider was reset", NEAP_RESET);
  else
    fail(s, NEAP_RESET, "the connection to the state provider was reset too many times");
}

void state_fetch_on_reset(struct state_transfer *s, struct neap_peer *peer)
{
  const struct state_peer *p = neap_peer_state_find(&s->layer, peer);
  if (peer == s->provider && s->fetch_step < FETCH_INSTALLING)
    on_connection_lost(s);
  else if (p && p->last_request_sent)
    /* The reset may have lost the last message of an earlier state transfer from this peer. Cancel
     * that transfer, or the peer could keep preventing multicasts from being purged. */
    send_cancel(s, peer, p->last_request_sent);
}

/* Restarts the transfer if the provider opens a new unicast connection in the middle of it. State
 * chunks are not numbered, so a lost or repeated chunk would otherwise go unnoticed. */
void state_fetch_on_connection(struct state_transfer *s, const struct neap_peer *peer)
{
  if (peer == s->provider && s->fetch_step > FETCH_REQUESTED && !s->end_received)
    on_connection_lost(s);
}
