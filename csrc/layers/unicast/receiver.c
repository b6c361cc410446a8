/* The receiving side of unicast: ordering, NAKs and acks.
 *
 *         applied            hd        highest_known
 *     -------+----------------+--[ ][8][ ][10]
 *             being processed    buffered or missing
 *
 * Messages are passed up in order, each with a receipt; `hd` is the highest seqno that has been
 * passed up in order. A message is applied once it and everything derived from it have been freed.
 *
 * reliable/repair.h decides when to send a NAK, and what to drop if the application's queue is
 * full.
 *
 * Acks carry the applied seqno. They are delayed by ack_delay, or in nak mode by stable_interval.
 * An ack goes out at once if a threshold is reached, if the sender has asked for one, or if a MODE
 * message (which announces ack mode or nak mode) was applied.
 *
 * Acks, NAKs and the answers to congestion probes are marked NEAP_EXPEDITED. The peer's data waits
 * for them, so they overtake this member's own data in a TCP send queue.
 *
 * Invariant: no buffered seqno exceeds highest_known. */

#include "layers/unicast/unicast.h"

/* The receiver acks without delay once the unacked messages fill 1/8 of the window (ack mode) or
 * 1/4 of it (nak mode). This is well before the sender would block. */
enum { ACK_MODE_DIVISOR = 8, NAK_MODE_DIVISOR = 4 };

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
  u->repair.turn_bytes += m->len;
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

static struct neap_gate_position receive_window(const struct unicast *u, const struct peer *p)
{
  return neap_repair_receive_window(
    &u->repair, p->peer, send_window(u, p), !u->params.window.bytes);
}

/* Returns true if the caller must drop `m` because it is too far ahead. That is the case if
 * buffering it would exceed the limits behind a gap, or if too many earlier messages are still
 * unprocessed. Counts the drop. */
static bool reject_out_of_window(
  struct unicast *u, const struct peer *p, const struct neap_msg *m, uint64_t seqno)
{
  const struct recv_conn *in = &p->in;
  struct neap_gate_position window = receive_window(u, p);
  bool fits = seqno == in->window.hd + 1 || (seqno - in->window.hd <= window.messages &&
                                              in->window.bytes + m->len <= window.bytes);
  if (fits && neap_receipts_can_track(in->receipts, seqno)) return false;
  u->metrics.dropped_out_of_window++;
  return true;
}

/* True if `m` is accepted even by a full queue, because the application may be waiting for it. */
static bool is_control(const struct neap_msg *m)
{
  return m->flags & NEAP_NO_FC || (neap_oob(m) && !m->len);
}

void neap_unicast_store(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct neap_msg *entry = m;
  /* If the peer does not flag its retransmissions, any requested message is taken for one. */
  bool is_repair = peer_can(p->peer, MARK_REPAIRS)
                     ? m->flags & NEAP_REPAIR
                     : !neap_seqno_after(seqno, in->gaps.highest_requested);
  m->flags &= (uint16_t)~NEAP_REPAIR;
  /* A switch between ack and nak mode must take effect in seqno order and is never passed up. Clear
   * any flags that would cause early delivery or an RSVP ack. */
  if (neap_unicast_is_mode(u, m)) m->flags &= (uint16_t)~(NEAP_OOB | NEAP_RSVP | NEAP_RSVP_NB);
  if (!neap_seqno_after(seqno, in->window.hd) || neap_window_get(&in->window, seqno)) {
    u->metrics.duplicates++;
    neap_gaps_on_duplicate(&in->gaps, seqno, neap_pacer_len(&p->pacer, m), is_repair);
    /* The sender has repeated a delivered message, so the last ack may have been lost. */
    if (!neap_seqno_after(seqno, in->window.hd))
      arm_timer(&u->layer, &in->ack_timer, u->params.ack_delay);
    neap_msg_free(m);
    return;
  }
  if (reject_out_of_window(u, p, m, seqno) ||
      (!is_control(m) && neap_gaps_reject(&in->gaps, seqno))) {
    neap_unicast_learn_seqno(u, p, seqno, false);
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
  enum neap_add_result added = neap_window_add(&in->window, seqno, entry);
  NEAP_ASSERT(added == NEAP_ADDED);
  u->metrics.received++;
  if (m->len && seqno == in->window.hd + 1)
    neap_note_received(p->peer, false);
  else if (m->len)
    neap_note_buffered(p->peer);
  u->metrics.buffered++;
  if (has_rsvp_flag(m)) emit_stored(u, p, m, seqno, seqno == in->window.hd + 1, true);
  if (entry != m) deliver(u, in, m, seqno, up);
  neap_unicast_deliver_ready(u, p, seqno, up);
  neap_gaps_on_data(&in->gaps, seqno, is_repair);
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
  /* In a stack with names instead of views, the message may come from an old address of a member
   * that has restarted. Drop data until a challenge has shown that the address is current (link.c).
   * The challenge itself is a MODE message, so those must pass. */
  if (uses_link(p->peer) && !p->is_current_address) {
    neap_unicast_challenge(u, p->peer);
    if (!neap_unicast_is_mode(u, m)) {
      u->metrics.dropped_early++;
      neap_msg_free(m);
      return;
    }
  }
  p->in.gaps.received_size += neap_pacer_size(neap_pacer_len(&p->pacer, m), 1);
  in->last_used = neap_now(&u->layer);
  in->nak_deadline = in->last_used + u->params.max_retransmit_time;
  /* NAKs to a non-member stop at nak_deadline. It has just been extended, so resume them. */
  if (!p->is_member) neap_gaps_update(&in->gaps);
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

void neap_unicast_notify_backlog(struct unicast *u, struct peer *p)
{
  if (p->in.window.bytes == p->in.backlog_bytes) return;
  p->in.backlog_bytes = p->in.window.bytes;
  neap_event_up(
    &u->layer, &NEAP_EVENT(backlog, .peer = neap_peer_ref(p->peer), .bytes = p->in.backlog_bytes));
}

/* ---- Fast path ---- */

/* True if there is no gap and `batch` holds only the next regular messages, in order. */
static bool is_fast_path_batch(
  struct unicast *u, const struct recv_conn *in, const struct neap_batch *batch)
{
  uint64_t next = in->window.hd + 1;
  if (!in->open || in->closing || neap_gaps_exist(&in->gaps)) return false;
  if (neap_batch_has(batch, &u->layer, 1)) return false;
  if (!neap_repair_has_space(&u->repair, batch->bytes)) return false;
  if (!neap_receipts_can_track(in->receipts, next + batch->count)) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
    if (!hdr || hdr->type != NEAP_UNI_DATA || hdr->seqno != next++) return false;
    if ((uint16_t)hdr->conn != in->conn || m->flags & (NEAP_OOB | NEAP_REPAIR) || has_rsvp_flag(m))
      return false;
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
  if (uses_link(p->peer) || !is_fast_path_batch(u, in, batch)) return false;
  p->form = neap_uni_hdr_form(batch->first, &u->layer);
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    neap_receipt_attach(in->receipts, m, ++seqno);
    if (!(m->marks & NEAP_BACKGROUND)) in->last_foreground = seqno;
  }
  neap_window_purge(&in->window, seqno); /* The window is empty; this only advances it. */
  in->last_used = neap_now(&u->layer);
  in->bytes_since_ack += batch->bytes;
  u->repair.turn_bytes += batch->bytes;
  p->in.gaps.received_size += neap_pacer_size(batch->bytes, batch->count);
  u->metrics.received += batch->count;
  if (batch->bytes) neap_note_received(p->peer, false);
  return true;
}

/* ---- NAKs ---- */

static struct peer *peer_of_gaps(const struct neap_gaps *gaps)
{
  return NEAP_CONTAINER_OF(gaps, struct peer, in.gaps);
}

static struct neap_msg *new_nak(struct neap_gaps *gaps, const struct neap_checkpoint *echo)
{
  struct unicast *u = (struct unicast *)gaps->repair->layer;
  struct neap_uni_hdr hdr = {.type = NEAP_UNI_XMIT_REQ};
  struct neap_msg *m = neap_unicast_new_control(u, peer_of_gaps(gaps), hdr, NEAP_OOB | NEAP_NO_FC);
  m->marks |= NEAP_EXPEDITED;
  if (echo)
    *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){
      .type = NEAP_UNI_ECHO, .time = echo->time, .repairs = echo->repairs};
  return m;
}

/* Returns the highest seqno that a NAK may request. A message beyond the receive window would be
 * dropped on arrival. Nothing is requested from a non-member that is probably gone. */
static uint64_t max_requestable(const struct neap_gaps *gaps)
{
  const struct unicast *u = (const struct unicast *)gaps->repair->layer;
  const struct peer *p = peer_of_gaps(gaps);
  bool is_gone = !p->is_member && neap_now(&u->layer) >= p->in.nak_deadline;
  return p->in.window.hd + (is_gone ? 0 : receive_window(u, p).messages);
}

static void send_report(struct neap_gaps *gaps, const struct neap_probe *report)
{
  struct neap_msg *m =
    neap_unicast_new_ext(peer_of_gaps(gaps), (struct neap_uni_ext_hdr){.type = NEAP_UNI_REPORT});
  m->marks |= NEAP_EXPEDITED;
  neap_probe_write(report, m);
  neap_pass_down_msg(gaps->repair->layer, m);
}

const struct neap_repair_ops neap_unicast_repair_ops = {
  new_nak, max_requestable, send_report, .is_multicast = false};

/* No sender can be more than NEAP_UNI_SEQNOS ahead, so this limits a forged seqno. */
static uint64_t clamp_seqno(const struct recv_conn *in, uint64_t seqno)
{
  uint64_t max = in->window.hd + NEAP_UNI_SEQNOS;
  return neap_seqno_after(seqno, max) ? max : seqno;
}

void neap_unicast_learn_seqno(struct unicast *u, struct peer *p, uint64_t seqno, bool is_idle)
{
  p->in.nak_deadline = neap_now(&u->layer) + u->params.max_retransmit_time;
  neap_gaps_learn(&p->in.gaps, clamp_seqno(&p->in, seqno), is_idle);
}

void neap_unicast_on_probe(struct unicast *u, struct peer *p, const struct neap_msg *m)
{
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, &u->layer);
  struct recv_conn *in = &p->in;
  struct neap_probe probe;
  if (!peer_can(p->peer, USE_PROBES) || !neap_probe_read(&probe, m)) {
    u->metrics.malformed++;
    return;
  }
  bool is_known = ext->high && is_current_conn(in, (uint16_t)ext->conn);
  neap_gaps_on_probe(&in->gaps, &probe, is_known ? clamp_seqno(in, ext->high) : in->window.hd);
}

/* ---- Acks ---- */

/* Acks the messages that the application has processed. Sends ACK in ack mode, and STABLE
 * in nak mode. */
static void send_ack(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  uint64_t applied = in->receipts->applied;
  in->highest_acked = in->receipts->applied;
  if (!neap_seqno_after(in->ack_at_seqno, in->highest_acked)) in->ack_at_seqno = 0;
  in->bytes_since_ack = 0;
  u->metrics.acks_sent++;
  neap_timer_stop(&in->ack_timer);
  if (in->mode == NEAP_UNI_ACK_MODE) {
    struct neap_uni_hdr hdr = {
      .type = NEAP_UNI_ACK, .seqno = applied, .conn = (int16_t)in->conn, .stamp = ++u->stamp};
    struct neap_msg *m = neap_unicast_new_control(u, p, hdr, NEAP_NO_FC);
    m->marks |= NEAP_EXPEDITED;
    neap_pass_down_msg(&u->layer, m);
    return;
  }
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_NO_FC);
  m->marks |= NEAP_EXPEDITED;
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_STABLE,
    .conn = (int16_t)in->conn,
    .base = (int16_t)in->base,
    .epoch = in->epoch,
    .mode = in->mode,
    .stamp = ++u->stamp,
    .low = applied};
  neap_pass_down_msg(&u->layer, m);
}

void neap_unicast_on_ack_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.ack_timer);
  send_ack(u, p);
}

void neap_unicast_on_ack_request(struct unicast *u, struct peer *p, uint64_t seqno)
{
  if (!p->in.ack_at_seqno) p->in.ack_at_seqno = clamp_seqno(&p->in, seqno);
  send_ack(u, p);
}

/* True if enough messages or bytes have accumulated to ack without delay. */
static bool reached_ack_threshold(const struct unicast *u, const struct peer *p)
{
  const struct recv_conn *in = &p->in;
  uint64_t count = in->receipts->applied - in->highest_acked;
  struct neap_gate_position window = send_window(u, p);
  if (in->mode == NEAP_UNI_ACK_MODE)
    return count >= u->params.ack_threshold ||
           in->bytes_since_ack >= window.bytes / ACK_MODE_DIVISOR;
  return count >= window.messages / NAK_MODE_DIVISOR ||
         in->bytes_since_ack >= window.bytes / NAK_MODE_DIVISOR;
}

void neap_unicast_on_applied(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  bool urgent = in->ack_at_seqno && !neap_seqno_after(in->ack_at_seqno, in->receipts->applied);
  if (in->receipts->applied != in->highest_acked) {
    /* An ack for background messages, such as heartbeats, must be background too, even if this turn
     * also does foreground work. Otherwise a foreground ack that arrives together with a periodic
     * message would cause another foreground ack, and so on, and the simulator would never find the
     * group idle. */
    struct neap_world *world = neap_world_of(&u->layer);
    bool was_background = world->background;
    if (!neap_seqno_after(in->last_foreground, in->highest_acked)) world->background = true;
    if (urgent || reached_ack_threshold(u, p))
      send_ack(u, p);
    else if (in->mode == NEAP_UNI_ACK_MODE)
      arm_timer(&u->layer, &in->ack_timer, u->params.ack_delay);
    else
      arm_timer(&u->layer, &in->ack_timer, u->params.stable_interval);
    world->background = was_background;
  }
  neap_repair_resume(&u->repair);
  if (in->closing) neap_unicast_close_recv(u, p);
}
