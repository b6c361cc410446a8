/* The receiving side of unicast: ordering, NAKs and acks.
 *
 *         applied            hd        highest_known
 *     -------+----------------+--[ ][8][ ][10]
 *             being processed    buffered or missing
 *
 * Messages are passed up in order, each with a receipt. A message is applied once it and everything
 * derived from it have been freed.
 *
 * The first NAK for a gap is sent after gap_delay. It is repeated after about two round trips, with
 * exponential backoff while delivery makes no progress. No NAK is sent while the application's
 * queue is full, because the retransmissions would be dropped.
 *
 * Acks carry the applied seqno. They are delayed by ack_delay, unless a threshold is reached or a
 * MODE message was applied. In nak mode each arrival restarts that delay, up to stable_interval.
 *
 * Invariant: neither the applied seqno nor any buffered seqno exceeds highest_known. */

#include "layers/unicast/unicast.h"

#include "base/minmax.h"

/* The receiver acks without delay once the unacked messages fill 1/8 of the window (ack mode) or
 * 1/4 of it (nak mode). This is well before the sender would block. */
enum { ACK_MODE_DIVISOR = 8, NAK_MODE_DIVISOR = 4 };

/* Lower limit of the NAK retry interval, to allow for scheduling delays at the sender. A guess. */
#define MIN_NAK_RETRY NEAP_MS(2)

/* ---- Ordering ---- */

/* Sends a `stored` event up to report that the RSVP message `m` has arrived. `in_order` is true if
 * all earlier messages have arrived too. `is_new` is true for the first event about `m`. */
static void emit_stored(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, bool in_order, bool is_new)
{
  m->refs++;
  neap_event_up(
    &u->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(p->peer), .seqno = seqno,
                 .conn_id = p->in.base, .in_order = in_order, .is_new = is_new));
}

/* Appends `m` to `up` for delivery. Attaches a receipt, which notifies this layer when the
 * application has processed `m`, so that `m` can then be acked. */
static void deliver(struct unicast *u, struct recv_conn *in, struct neap_msg *m, uint64_t seqno,
  struct neap_batch *up)
{
  in->bytes_since_ack += m->len;
  u->bytes_this_turn += m->len;
  if (!(m->marks & NEAP_BACKGROUND) && neap_seqno_after(seqno, in->last_foreground))
    in->last_foreground = seqno;
  neap_receipt_attach(in->receipts, m, seqno);
  neap_batch_push(up, m);
}

void neap_unicast_deliver_ready(
  struct unicast *u, struct peer *p, uint64_t seqno, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct neap_msg *m;
  while ((m = neap_window_next(&in->window, false))) {
    uint64_t current = in->window.hd;
    u->metrics.buffered--;
    if (neap_unicast_is_mode(u, m)) {
      neap_unicast_on_mode(u, p, m, current);
      continue;
    }
    if (has_rsvp_flag(m) && current != seqno) emit_stored(u, p, m, current, true, false);
    if (neap_oob(m)) { /* An OOB message was delivered on arrival; this is its placeholder. */
      neap_msg_free(m);
      continue;
    }
    deliver(u, in, m, current, up);
  }
}

/* Returns true if the caller must drop `m` because it is too far ahead. That is the case if
 * buffering it would exceed twice the window size, or if too many earlier messages are still
 * unprocessed. Counts the drop and raises highest_known, so that a NAK requests the message
 * later. */
static bool reject_out_of_window(
  struct unicast *u, struct recv_conn *in, const struct neap_msg *m, uint64_t seqno)
{
  uint64_t max_seqno = in->window.hd + 2 * u->params.window_messages;
  bool fits = seqno == in->window.hd + 1 || (!neap_seqno_after(seqno, max_seqno) &&
                                              in->window.bytes + m->len <= 2 * u->max_bytes);
  if (fits && neap_receipts_can_track(in->receipts, seqno)) return false;
  u->metrics.dropped_out_of_window++;
  /* The limit keeps a forged seqno from causing NAKs for the rest of the connection. */
  if (seqno - in->window.hd < NEAP_RECEIPTS_SPAN && neap_seqno_after(seqno, in->highest_dropped))
    in->highest_dropped = seqno;
  if (neap_seqno_after(seqno, max_seqno)) seqno = max_seqno;
  if (neap_seqno_after(seqno, in->highest_known)) in->highest_known = seqno;
  return true;
}

/* True if more than `bytes` are free in the application's receive queue. Messages that are still on
 * their way up to the queue count as already queued. */
static bool has_rx_space(struct unicast *u, uint64_t bytes)
{
  uint64_t turn = u->layer.stack->turns;
  if (turn != u->delivery_turn) u->bytes_this_turn = 0;
  u->delivery_turn = turn;
  return neap_rx_space(&u->layer) > u->bytes_this_turn + bytes;
}

/* Returns true, and counts a drop, if the application's queue cannot take `m`; a NAK recovers it
 * later. Control messages are exempt, because the application may be waiting for one. */
static bool reject_backpressure(
  struct unicast *u, struct recv_conn *in, const struct neap_msg *m, uint64_t seqno)
{
  if (has_rx_space(u, seqno == in->window.hd + 1 ? 0 : in->window.bytes)) return false;
  if (m->flags & NEAP_NO_FC || (neap_oob(m) && !m->len)) return false;
  u->metrics.dropped_backpressure++;
  if (neap_seqno_after(seqno, in->highest_known)) in->highest_known = seqno;
  return true;
}

void neap_unicast_store(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct neap_msg *entry = m;
  /* A switch between ack and nak mode must take effect in seqno order and is never passed up. Clear
   * any flags that would cause early delivery or an RSVP ack. */
  if (neap_unicast_is_mode(u, m)) m->flags &= (uint16_t) ~(NEAP_OOB | NEAP_RSVP | NEAP_RSVP_NB);
  if (!neap_seqno_after(seqno, in->window.hd) || neap_window_get(&in->window, seqno)) {
    u->metrics.duplicates++;
    /* The sender has repeated a delivered message, so the last ack was probably lost. Schedule
     * another ack. */
    if (!neap_seqno_after(seqno, in->window.hd))
      arm_timer(&u->layer, &in->ack_timer, u->params.ack_delay);
    neap_msg_free(m);
    return;
  }
  if (reject_out_of_window(u, in, m, seqno) || reject_backpressure(u, in, m, seqno)) {
    neap_msg_free(m);
    return;
  }
  /* An OOB message is delivered now, so the window stores only a placeholder. If the message is
   * also RSVP, the window stores a clone instead. The clone's headers are needed to notify the rsvp
   * layer when all earlier messages have arrived. */
  if (neap_oob(m)) {
    entry = has_rsvp_flag(m) ? neap_msg_clone(m) : u->placeholder;
    if (entry == u->placeholder) entry->refs++;
  }
  NEAP_ASSERT(neap_window_add(&in->window, seqno, entry) == NEAP_ADDED);
  u->metrics.received++;
  if (m->len) p->peer->ucast_progress.received_at = neap_now(&u->layer);
  u->metrics.buffered++;
  if (neap_seqno_after(seqno, in->highest_known)) in->highest_known = seqno;
  if (seqno == in->rtt_seqno) {
    neap_rtt_sample(&p->rtt, neap_now(&u->layer) - in->rtt_start);
    in->rtt_seqno = 0;
  }
  if (has_rsvp_flag(m)) emit_stored(u, p, m, seqno, seqno == in->window.hd + 1, true);
  if (entry != m) deliver(u, in, m, seqno, up);
  neap_unicast_deliver_ready(u, p, seqno, up);
}

/* True if `conn` is the open connection's id, or an id that it had before a resynchronization. */
static bool is_current_conn(const struct recv_conn *in, uint16_t conn)
{
  return in->open && conn_in_range(in->base, in->conn, conn);
}

/* Returns the connection id, mode and starting seqno with which to open the receive window. `m` is
 * a DATA message that the sender has flagged as the first one to expect. */
static struct window_start window_start_of(struct unicast *u, const struct neap_msg *m)
{
  const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, &u->layer);
  uint16_t conn = (uint16_t)hdr->conn;
  struct window_start start = {.conn = conn, .base = conn, .low = hdr->seqno - 1};
  if (!ext || (ext->type != NEAP_UNI_EPOCH && ext->type != NEAP_UNI_MODE)) return start;
  start.base = (uint16_t)ext->base;
  start.epoch = ext->epoch;
  start.mode = ext->mode;
  return start;
}

void neap_unicast_on_data(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
  struct recv_conn *in = &p->in;
  uint16_t conn = (uint16_t)hdr->conn;
  uint64_t seqno = hdr->seqno;
  bool first = hdr->first;
  p->received_size += neap_pacer_size(m->len, 1);
  in->last_used = neap_now(&u->layer);
  in->naks_suspended = false;
  if (!is_current_conn(in, conn) && neap_unicast_is_stale_conn(in, conn)) {
    u->metrics.stale++;
    neap_msg_free(m);
  } else if (first && (!in->open || conn == in->conn || !is_current_conn(in, conn))) {
    struct window_start start = window_start_of(u, m);
    neap_unicast_on_window_start(u, p, &start, up);
    neap_unicast_store(u, p, m, seqno, up);
  } else if (is_current_conn(in, conn)) {
    neap_unicast_store(u, p, m, seqno, up);
  } else {
    neap_unicast_buffer_early(u, p, m);
  }
}

/* ---- Fast path ---- */

/* True if there is no gap and `batch` holds only the next regular messages, in order. */
static bool is_fast_path_batch(
  struct unicast *u, const struct recv_conn *in, const struct neap_batch *batch)
{
  uint64_t next = in->window.hd + 1;
  if (!in->open || in->closing || in->highest_known != in->window.hd) return false;
  if (neap_batch_has(batch, &u->layer, 1)) return false;
  if (!has_rx_space(u, batch->bytes)) return false;
  if (!neap_receipts_can_track(in->receipts, next + batch->count)) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
    if (!hdr || hdr->type != NEAP_UNI_DATA || hdr->seqno != next++) return false;
    if ((uint16_t)hdr->conn != in->conn || neap_oob(m) || has_rsvp_flag(m)) return false;
    /* m->receipts is set only if another reliability layer has already accepted the message, which
     * indicates forged headers. Leave the message to the slow path, which drops it. */
    if (m->receipts) return false;
  }
  return true;
}

bool neap_unicast_try_fast_path(struct unicast *u, struct peer *p, struct neap_batch *batch)
{
  struct recv_conn *in = &p->in;
  uint64_t seqno = in->window.hd;
  if (!is_fast_path_batch(u, in, batch)) return false;
  p->variant = neap_uni_hdr_variant(batch->first, &u->layer);
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    neap_receipt_attach(in->receipts, m, ++seqno);
    if (!(m->marks & NEAP_BACKGROUND)) in->last_foreground = seqno;
  }
  neap_window_purge(&in->window, seqno, true); /* The window is empty; this only advances it. */
  in->highest_known = in->highest_requested = seqno;
  in->last_used = neap_now(&u->layer);
  in->naks_suspended = false;
  in->bytes_since_ack += batch->bytes;
  u->bytes_this_turn += batch->bytes;
  p->received_size += neap_pacer_size(batch->bytes, batch->count);
  u->metrics.received += batch->count;
  if (batch->bytes) p->peer->ucast_progress.received_at = neap_now(&u->layer);
  return true;
}

/* ---- NAKs ---- */

/* Sends one NAK for the messages missing between `from` and `to` inclusive, if any. Returns the
 * highest seqno covered. That is lower than `to` if the range does not fit into one NAK. */
static uint64_t send_nak(struct unicast *u, struct peer *p, uint64_t from, uint64_t to)
{
  struct recv_conn *in = &p->in;
  struct neap_uni_hdr hdr = {.type = NEAP_UNI_XMIT_REQ};
  uint64_t first = neap_window_missing(&in->window, from, to);
  if (!first) return to;
  struct neap_msg *m = neap_unicast_new_control(u, p, hdr, NEAP_OOB | NEAP_NO_FC);
  to = neap_seqnos_write_missing(m, &in->window, first, to, NEAP_SEQNOS_MAX);
  u->metrics.xmit_reqs_sent++;
  if (!in->rtt_seqno) {
    in->rtt_seqno = first;
    in->rtt_start = neap_now(&u->layer);
  }
  neap_pass_down_msg(&u->layer, m);
  return to;
}

/* Returns the NAK retry interval before backoff: two round trips, or more if the RTT varies. */
static uint64_t nak_retry_interval(const struct unicast *u, const struct peer *p)
{
  uint64_t interval = neap_unicast_reply_timeout(p);
  return neap_min(neap_max(interval, MIN_NAK_RETRY), u->params.xmit_interval);
}

void neap_unicast_update_nak_timers(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  if (in->highest_known == in->window.hd && neap_seqno_after(in->highest_dropped, in->window.hd))
    in->highest_known +=
      neap_min(in->highest_dropped - in->window.hd, 2 * u->params.window_messages);
  if (!neap_seqno_after(in->highest_known, in->window.hd)) {
    neap_timer_stop(&in->nak_timer);
    neap_timer_stop(&in->nak_retry_timer);
    in->highest_requested = in->highest_known;
    in->backoff = 0;
    return;
  }
  if (in->naks_suspended && !p->is_member) return;
  in->naks_suspended = false;
  if (neap_seqno_after(in->highest_known, in->highest_requested))
    arm_timer(&u->layer, &in->nak_timer, u->params.gap_delay);
  else
    arm_timer(
      &u->layer, &in->nak_retry_timer, in->backoff ? in->backoff : nak_retry_interval(u, p));
}

static bool is_rx_full(const struct unicast *u)
{
  return !neap_rx_space(&u->layer);
}

/* Sends the first NAK for new gaps. */
void neap_unicast_on_nak_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.nak_timer);
  struct recv_conn *in = &p->in;
  if (neap_seqno_after(in->window.hd, in->highest_requested)) in->highest_requested = in->window.hd;
  if (is_rx_full(u))
    in->highest_requested = in->highest_known;
  else
    in->highest_requested = send_nak(u, p, in->highest_requested + 1, in->highest_known);
  /* If one NAK did not cover the range, request the rest one round trip later. */
  if (neap_seqno_after(in->highest_known, in->highest_requested))
    neap_timer_start(layer, timer, neap_unicast_rtt_estimate(p));
  in->hd_at_last_nak = in->window.hd;
  arm_timer(layer, &in->nak_retry_timer, nak_retry_interval(u, p));
}

/* Repeats the NAK for messages that were requested and are still missing. */
void neap_unicast_on_nak_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.nak_retry_timer);
  struct recv_conn *in = &p->in;
  uint64_t base = nak_retry_interval(u, p);
  if (!p->is_member && neap_now(layer) - in->last_used >= u->params.max_retransmit_time) {
    in->naks_suspended = true; /* The peer's next data message resumes NAKs. */
    neap_timer_stop(&in->nak_timer);
    return;
  }
  uint64_t backoff =
    in->window.hd != in->hd_at_last_nak ? base : 2 * (in->backoff ? in->backoff : base);
  in->backoff = neap_min(backoff, u->params.xmit_interval);
  in->hd_at_last_nak = in->window.hd;
  if (!is_rx_full(u)) send_nak(u, p, in->window.hd + 1, in->highest_requested);
  neap_timer_start(layer, timer, in->backoff);
}

void neap_unicast_nak_now(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  if (!in->open || !neap_seqno_after(in->highest_known, in->window.hd) || is_rx_full(u)) return;
  uint64_t covered = send_nak(u, p, in->window.hd + 1, in->highest_known);
  if (neap_seqno_after(covered, in->highest_requested)) in->highest_requested = covered;
  in->hd_at_last_nak = in->window.hd;
  neap_unicast_update_nak_timers(u, p);
}

/* ---- Acks ---- */

/* Acks the messages that the application has processed. Sends ACK in ack mode; in nak mode sends
 * STABLE, which also carries the highest seqno known to exist. */
static void send_ack(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  uint64_t applied = in->receipts->applied;
  in->highest_acked = in->receipts->applied;
  if (!neap_seqno_after(in->ack_at_seqno, in->highest_acked)) in->ack_at_seqno = 0;
  in->bytes_since_ack = 0;
  in->acked_at = neap_now(&u->layer);
  u->metrics.acks_sent++;
  neap_timer_stop(&in->ack_timer);
  if (in->mode == NEAP_UNI_ACK_MODE) {
    struct neap_uni_hdr hdr = {
      .type = NEAP_UNI_ACK, .seqno = applied, .conn = (int16_t)in->conn, .stamp = ++u->stamp};
    neap_pass_down_msg(&u->layer, neap_unicast_new_control(u, p, hdr, NEAP_NO_FC));
    return;
  }
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_STABLE,
    .conn = (int16_t)in->conn,
    .base = (int16_t)in->base,
    .epoch = in->epoch,
    .mode = in->mode,
    .stamp = ++u->stamp,
    .low = applied,
    .high = in->highest_known};
  neap_pass_down_msg(&u->layer, m);
}

void neap_unicast_on_ack_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.ack_timer);
  uint64_t due =
    neap_min(p->in.last_used + u->params.ack_delay, p->in.acked_at + u->params.stable_interval);
  if (p->in.mode == NEAP_UNI_NAK_MODE && due > neap_now(layer))
    neap_timer_start(layer, timer, due - neap_now(layer));
  else
    send_ack(u, p);
}

/* True if enough messages or bytes have accumulated to ack without delay. */
static bool reached_ack_threshold(const struct unicast *u, const struct recv_conn *in)
{
  uint64_t count = in->receipts->applied - in->highest_acked;
  if (in->mode == NEAP_UNI_ACK_MODE)
    return count >= u->params.ack_threshold ||
           in->bytes_since_ack >= u->max_bytes / ACK_MODE_DIVISOR;
  return count >= u->params.window_messages / NAK_MODE_DIVISOR ||
         in->bytes_since_ack >= u->max_bytes / NAK_MODE_DIVISOR;
}

void neap_unicast_on_applied(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  bool urgent = in->ack_at_seqno && !neap_seqno_after(in->ack_at_seqno, in->receipts->applied);
  if (in->receipts->applied != in->highest_acked) {
    bool was_background = enter_background_if_acked(u, in->last_foreground, in->highest_acked);
    if (urgent || reached_ack_threshold(u, in))
      send_ack(u, p);
    else
      arm_timer(&u->layer, &in->ack_timer, u->params.ack_delay);
    neap_world_of(&u->layer)->background = was_background;
  }
  if (in->closing) neap_unicast_close_recv(u, p);
}
