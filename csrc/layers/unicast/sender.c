/* The sending side of unicast: send window, ack processing and retransmission.
 *
 *          low               high
 *     acked | [ ][ ][ ][ ][ ] | unsent
 *
 * Messages stay in the window until they are acked. A full window blocks the application's sends.
 * An ack counts only if it has the current connection id and a newer timestamp than any before.
 *
 * Messages and retransmissions to Neap members pass through a pacer (reliable/pacer.h). A message
 * gets its seqno when it leaves the pacer, so OOB protocol messages can overtake without leaving a
 * gap.
 *
 * The receiver requests the messages in a gap, but cannot notice the loss of the last messages
 * (the tail). When neither end of the window moves, the sender therefore announces its highest
 * seqno (reliable/announcer.h). A JGroups member and a non-member get the last message again.
 * During a sync handshake, the same timer retransmits SYNC_OK.
 *
 * Invariant: `charged` and `freed` are the totals of bytes and messages that have entered and left
 * the window, so their difference equals its contents. */

#include "layers/unicast/unicast.h"

/* The time within which a reply is expected until the RTT is measured; generous for a LAN. */
#define INITIAL_REPLY_TIMEOUT NEAP_MS(4)
/* The smallest margin between the expected arrival of an ack and the announcement. A guess. */
#define MIN_ACK_MARGIN NEAP_US(100)
/* The bytes per xmit_interval that a silent non-member is sent in the long run. No pacer limits
 * them, and they share the link with the traffic of members. By default, 6 % of 1 Mbit/s. */
enum { NON_MEMBER_TAIL_BYTES = 4000 };

/* ---- Limiting the application's sends ---- */

void neap_unicast_update_gate(struct unicast *u, struct peer *p)
{
  if (!p->is_member) return; /* The channel rejects sends to non-members. */
  struct neap_gate_position window = send_window(u, p);
  struct neap_gate_position limit = {
    p->out.freed.bytes + window.bytes, p->out.freed.messages + window.messages};
  neap_pacer_set_gate(&p->pacer, p->peer, p->out.charged.bytes, limit);
}

void neap_unicast_update_limits(struct unicast *u, struct peer *p)
{
  bool is_paced =
    (p->is_member && peer_can(p->peer, USE_PROBES) && !p->peer->self) || is_link_ready(p);
  uint64_t max_window = neap_window_auto(&u->layer);
  if (u->params.window.bytes) /* The user has chosen how much the receiver must take. */
    max_window = 2 * neap_pacer_size(u->params.window.bytes, base_messages(u));
  if (!is_paced) max_window = send_window(u, p).bytes;
  neap_pacer_set_path(&p->pacer, &p->path, is_paced ? p->peer : NULL);
  neap_pacer_configure(&p->pacer, max_window, is_paced && !u->params.window.bytes);
}

void neap_unicast_limit_new_peer(struct neap_layer *layer, struct neap_peer *peer)
{
  const struct unicast *u = (const struct unicast *)layer;
  if (!neap_in_view(layer->view, peer) || neap_peer_state_find(layer, peer)) return;
  uint64_t bytes = u->params.window.bytes;
  if (!bytes) bytes = neap_min(neap_window_auto(layer), NEAP_MAX_LAN_WINDOW);
  neap_gate_set_limit(layer, peer, bytes, base_messages(u));
}

void neap_unicast_limit_new_peers(struct unicast *u)
{
  const struct neap_view *view = u->layer.view;
  for (uint32_t i = 0; view && i < view->count; i++)
    if (neap_gate_is_open(&u->layer, view->members[i]))
      neap_unicast_limit_new_peer(&u->layer, view->members[i]);
}

void neap_unicast_refund_charge(struct unicast *u, struct neap_msg *m)
{
  if (!m->charge_count && !m->charge) return;
  struct peer *p = neap_unicast_peer(u, m->to);
  p->out.charged.bytes += m->charge;
  p->out.freed.bytes += m->charge;
  p->out.charged.messages += m->charge_count;
  p->out.freed.messages += m->charge_count;
  m->charge = m->charge_count = 0;
  neap_unicast_update_gate(u, p);
}

void neap_unicast_purge(struct unicast *u, struct peer *p, uint64_t seqno)
{
  struct send_conn *out = &p->out;
  for (uint64_t s = out->window.low + 1; !neap_seqno_after(s, seqno); s++) {
    const struct neap_msg *m = neap_window_get(&out->window, s);
    if (!m) continue;
    out->freed.bytes += m->charge;
    out->freed.messages += m->charge_count;
    u->metrics.unacked--;
    u->metrics.unacked_bytes -= m->len;
  }
  neap_window_purge(&out->window, seqno);
  if (!out->window.stored) neap_repair_log_clear(&out->repair_log);
}

/* ---- Sending ---- */

static void emit_sent(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno)
{
  m->refs++;
  neap_event_up(&u->layer, &NEAP_EVENT(sent, .msg = m, .peer = neap_peer_ref(p->peer),
                             .seqno = seqno, .conn_id = p->out.base));
}

/* Stores `m` under the next seqno and returns that seqno. The window takes one reference. */
static uint64_t add_to_window(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct send_conn *out = &p->out;
  if (!out->open) neap_unicast_open_send(u, p);
  uint64_t seqno = out->window.high + 1;
  if (!out->window.stored) out->unacked_since = neap_now(&u->layer);
  /* The window cannot overflow. The application's sends block before it is full. Sends from other
   * layers do not block, but reserve_window() resets the connection if they fill the window. */
  enum neap_add_result added = neap_window_add(&out->window, seqno, m);
  NEAP_ASSERT(added == NEAP_ADDED);
  if (!(m->marks & NEAP_BACKGROUND)) out->last_foreground = seqno;
  out->charged.bytes += m->charge;
  out->charged.messages += m->charge_count;
  u->metrics.unacked++;
  u->metrics.unacked_bytes += m->len;
  out->last_used = neap_now(&u->layer);
  if (has_rsvp_flag(m)) emit_sent(u, p, m, seqno);
  return seqno;
}

/* Adds a DATA header with the next seqno and stores a new reference to `m` in the send window. */
static void sequence_message(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct send_conn *out = &p->out;
  bool is_new = !out->open;
  uint64_t seqno = add_to_window(u, p, m);
  *neap_uni_hdr_put_form(m, &u->layer, p->form) = (struct neap_uni_hdr){.type = NEAP_UNI_DATA,
    .seqno = seqno,
    .conn = (int16_t)out->conn,
    .first = is_new || out->mark_next_first};
  if (is_new) neap_unicast_put_epoch(u, p, m);
  out->mark_next_first = false;
  out->xmit_deadline = out->last_used + u->params.max_retransmit_time;
  if (!out->rtt_seqno && out->mode == NEAP_UNI_ACK_MODE) {
    out->rtt_seqno = seqno;
    out->rtt_start = out->last_used;
  }
  u->metrics.sent++;
  m->refs++; /* One reference for the window and one for the layer below. */
}

static void announce_after_send(struct unicast *u, struct peer *p)
{
  /* Copies are expensive, so only an ack ends their backoff. */
  if (takes_announcements(p) || !p->out.announcer.backoff)
    neap_announcer_on_send(&p->out.announcer);
  neap_unicast_update_tail_timer(u, p);
}

static void transmit(struct neap_pacer *pacer, struct neap_batch *batch)
{
  struct peer *p = NEAP_CONTAINER_OF(pacer, struct peer, pacer);
  for (struct neap_msg *m = batch->first; m; m = m->next)
    sequence_message((struct unicast *)pacer->layer, p, m);
  announce_after_send((struct unicast *)pacer->layer, p);
  if (p->peer->is_placeholder) neap_batch_free(batch);
  neap_pass_down(pacer->layer, batch);
}

/* Makes room for `count` more messages. Replies from other layers never block, so a peer that sends
 * requests and never acks can fill the window. The connection is reset in that case. */
static void reserve_window(struct unicast *u, struct peer *p, uint32_t count)
{
  /* Non-members can be many, and their automatic windows do not grow. */
  uint64_t max = NEAP_UNI_SEQNOS;
  if (!p->is_member) {
    struct neap_gate_position window = send_window(u, p);
    max = neap_max(max / 4, NEAP_GATE_SEQNOS(window.bytes, window.messages));
  }
  if (p->out.window.stored + p->pacer.queue.count + count > max)
    neap_unicast_close_send(u, p, true);
}

void neap_unicast_send(struct unicast *u, struct peer *p, struct neap_batch *batch)
{
  reserve_window(u, p, batch->count);
  neap_pacer_send(&p->pacer, batch);
  if (neap_pacer_is_gate_stale(&p->pacer, p->out.charged.bytes)) neap_unicast_update_gate(u, p);
}

void neap_unicast_send_now(struct peer *p, struct neap_msg *m)
{
  reserve_window((struct unicast *)p->pacer.layer, p, 1);
  neap_pacer_send_urgent(&p->pacer, m);
}

void neap_unicast_absorb_waiting(struct unicast *u, struct peer *p)
{
  for (struct neap_msg *m = p->pacer.queue.first; m; m = m->next) sequence_message(u, p, m);
  if (p->pacer.queue.first) announce_after_send(u, p);
  neap_pacer_clear(&p->pacer);
}

void neap_unicast_loopback(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  uint64_t seqno = add_to_window(u, p, m);
  if (!p->in.receipts) p->in.receipts = neap_receipts_new(&u->layer, p->peer, seqno - 1);
  u->metrics.looped_back++;
  if (m->marks & NEAP_NO_LOOPBACK) {
    neap_receipt_release(p->in.receipts, seqno);
    return;
  }
  struct neap_msg *copy = neap_msg_clone(m);
  neap_receipt_attach(p->in.receipts, copy, seqno);
  if (has_rsvp_flag(m)) {
    m->refs++;
    neap_event_up(
      &u->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(p->peer), .seqno = seqno,
                   .conn_id = p->out.base, .in_order = true, .is_new = true));
  }
  neap_batch_push(up, copy);
}

/* ---- Congestion probes ---- */

struct neap_msg *neap_unicast_new_ext(struct peer *p, struct neap_uni_ext_hdr ext)
{
  struct neap_msg *m = neap_msg_new_internal(p->pacer.layer, p->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, p->pacer.layer) = ext;
  return m;
}

static struct neap_msg *new_probe(struct neap_pacer *pacer)
{
  struct peer *p = NEAP_CONTAINER_OF(pacer, struct peer, pacer);
  return neap_unicast_new_ext(p, (struct neap_uni_ext_hdr){.type = NEAP_UNI_PROBE,
                                   .conn = (int16_t)p->out.conn,
                                   .high = p->out.open ? p->out.window.high : 0});
}

static void update_gate(struct neap_pacer *pacer)
{
  neap_unicast_update_gate(
    (struct unicast *)pacer->layer, NEAP_CONTAINER_OF(pacer, struct peer, pacer));
}

static uint64_t receive_window(const struct neap_pacer *pacer)
{
  const struct peer *p = NEAP_CONTAINER_OF(pacer, struct peer, pacer);
  return uses_link(p->peer) && !is_link_ready(p) ? 0 : neap_unicast_jgroups_window(pacer);
}

const struct neap_pacer_ops neap_unicast_pacer_ops = {
  transmit, new_probe, update_gate, receive_window, .is_multicast = false};

void neap_unicast_on_report(struct unicast *u, struct peer *p, const struct neap_msg *m)
{
  if (!neap_pacer_on_report(&p->pacer, &p->path, m)) {
    u->metrics.malformed++;
  } else if (p->pacer.rtt) {
    neap_rtt_sample(&p->rtt, p->pacer.rtt);
    u->metrics.congestion_window = p->pacer.rate_window;
    u->metrics.rtt = p->pacer.rtt;
  }
}

/* ---- Acks ---- */

bool neap_unicast_accept_stamp(struct unicast *u, struct send_conn *out, uint32_t stamp)
{
  if (out->has_stamp && (int32_t)(stamp - out->stamp) <= 0) {
    u->metrics.stale++;
    return false;
  }
  out->has_stamp = true;
  out->stamp = stamp;
  return true;
}

void neap_unicast_apply_ack(struct unicast *u, struct peer *p, uint64_t seqno)
{
  struct send_conn *out = &p->out;
  uint64_t now = neap_now(&u->layer);
  if (!neap_seqno_after(seqno, out->window.low)) return;
  if (out->rtt_seqno && !neap_seqno_after(out->rtt_seqno, seqno)) {
    /* The measured time includes the peer's delay before acking, which is subtracted below. */
    uint64_t sample = now - out->rtt_start;
    if (sample > u->params.ack_delay) sample -= u->params.ack_delay;
    neap_rtt_sample(&p->rtt, sample);
    out->rtt_seqno = 0;
  }
  neap_unicast_purge(u, p, seqno);
  const struct neap_msg *next = neap_window_get(&out->window, seqno + 1);
  if (next && next->len) neap_note_acked(p->peer, false);
  out->unacked_since = now;
  neap_announcer_reset(&out->announcer);
  neap_unicast_update_tail_timer(u, p);
  if (p->pacer.queue.first && !p->pacer.paths) neap_pacer_run(&p->pacer);
  neap_unicast_update_gate(u, p);
  if (!out->mode_seqno || neap_seqno_after(out->mode_seqno, seqno)) return;
  out->mode_seqno = out->unacked_modes = 0;
  neap_mode_switch_update(&u->mode_switch);
  if (uses_link(p->peer)) neap_unicast_confirm(u, p);
}

void neap_unicast_on_ack(
  struct unicast *u, struct peer *p, uint16_t conn, uint32_t stamp, uint64_t seqno)
{
  struct send_conn *out = &p->out;
  u->metrics.acks_received++;
  if (!out->open || conn != out->conn || neap_seqno_after(seqno, out->window.high)) {
    u->metrics.stale++;
    return;
  }
  if (!neap_unicast_accept_stamp(u, out, stamp)) return;
  p->unanswered = 0;
  out->confirmed = true;
  out->syncing = false;
  neap_unicast_apply_ack(u, p, seqno);
}

/* ---- Retransmission ---- */

/* Appends message `seqno` from the send window to `batch` for retransmission. Updates the
 * connection id in its header, because a resynchronization may have changed the id. If `first` is
 * true, flags the message as the one at which the receiver should start its window. */
static void resend(
  struct unicast *u, struct peer *p, uint64_t seqno, bool first, struct neap_batch *batch)
{
  struct send_conn *out = &p->out;
  struct neap_msg *m = neap_msg_clone(neap_window_get(&out->window, seqno));
  struct neap_uni_hdr hdr = *neap_uni_hdr_get(m, &u->layer);
  m->marks |= NEAP_RETRANSMITTED;
  if (peer_can(p->peer, MARK_REPAIRS)) m->flags |= NEAP_REPAIR;
  hdr.conn = (int16_t)out->conn;
  /* The `first` flag says that all lower seqnos are acked. That stays true, so never clear it. */
  hdr.first |= first;
  *neap_uni_hdr_put_form(m, &u->layer, p->form) = hdr;
  if (hdr.first) neap_unicast_put_epoch(u, p, m);
  /* Do not measure the round-trip time on a retransmitted message, because the ack could be for
   * either copy (Karn's algorithm), nor on a later one, whose ack waits for the repair. */
  if (!neap_seqno_after(seqno, out->rtt_seqno)) out->rtt_seqno = 0;
  neap_batch_push(batch, m);
}

/* Returns a header of the given type that describes the outgoing connection. */
static struct neap_uni_ext_hdr status_of(const struct send_conn *out, enum neap_uni_ext_type type)
{
  return (struct neap_uni_ext_hdr){.type = (uint8_t)type,
    .conn = (int16_t)out->conn,
    .base = (int16_t)out->base,
    .epoch = out->epoch,
    .mode = out->mode,
    .low = out->window.low,
    .high = out->window.high};
}

void neap_unicast_send_status(
  struct unicast *u, struct peer *p, enum neap_uni_ext_type type, uint32_t stamp, uint32_t nonce)
{
  struct neap_uni_ext_hdr ext = status_of(&p->out, type);
  ext.stamp = stamp;
  ext.nonce = nonce;
  neap_pass_down_msg(&u->layer, neap_unicast_new_ext(p, ext));
}

/* ---- Announcements ---- */

/* Returns the reason to announce, which selects a row in reliable/announcer.c. */
static enum neap_announce_reason announce_reason(const struct unicast *u, const struct peer *p)
{
  const struct send_conn *out = &p->out;
  if (!neap_unicast_has_unacked(out) && !out->syncing) return NEAP_ANNOUNCE_NONE;
  bool is_gone = !p->is_member && !is_link(p) && neap_now(&u->layer) >= out->xmit_deadline;
  if (is_gone || p->peer->self) return NEAP_ANNOUNCE_NONE;
  if (out->syncing || !takes_announcements(p)) return NEAP_ANNOUNCE_COPY;
  if (out->mode == NEAP_UNI_ACK_MODE) return NEAP_ANNOUNCE_ACK_MODE;
  struct neap_gate_position window = send_window(u, p);
  if (out->window.bytes > window.bytes / 2 || out->window.stored > window.messages / 2)
    return NEAP_ANNOUNCE_WINDOW;
  if (out->mode_seqno || out->announcer.requested_seqno > out->window.low)
    return NEAP_ANNOUNCE_CALLER;
  return out->confirmed ? NEAP_ANNOUNCE_NAK_MODE : NEAP_ANNOUNCE_FIRST_ACK;
}

/* Returns the time after which a reply is overdue. A needless announcement costs less than a
 * needless retransmission, and its repair takes a round trip longer, so it has a smaller margin. */
static uint64_t reply_timeout(const struct peer *p)
{
  if (!p->rtt.smoothed || !takes_announcements(p))
    return neap_rtt_timeout(&p->rtt, INITIAL_REPLY_TIMEOUT);
  return p->rtt.smoothed + neap_max(4 * p->rtt.deviation, MIN_ACK_MARGIN);
}

/* Returns the size of the larger of the messages that resend_tail() may send. */
static uint64_t tail_size(const struct send_conn *out)
{
  const struct neap_msg *first = neap_window_get(&out->window, out->window.low + 1);
  const struct neap_msg *last = neap_window_get(&out->window, out->window.high);
  return first && last ? neap_max(first->len, last->len) : 0;
}

/* The peer's ack_delay and xmit_interval are assumed to equal ours. */
static struct neap_announce_plan announce_plan(const struct unicast *u, const struct peer *p)
{
  const struct send_conn *out = &p->out;
  uint64_t xmit_interval = u->repair.xmit_interval;
  struct neap_announce_plan plan = {
    .reason = announce_reason(u, p),
    .delay = u->params.tail_delay,
    .max_interval = xmit_interval,
    /* As in RFC 9002, section 6.2.1, but capped, because a slow application inflates the RTT. */
    .ack_timeout = neap_min(u->params.ack_delay + reply_timeout(p), xmit_interval),
    .xmit_interval = xmit_interval,
  };
  /* Wait for an ack that comes unasked. On a long path the first announcement does not, because
   * that would delay the repair by a whole round trip. */
  bool is_copy = plan.reason == NEAP_ANNOUNCE_COPY;
  if (is_copy || out->mode == NEAP_UNI_ACK_MODE || !out->confirmed || out->mode_seqno)
    plan.min_interval = plan.ack_timeout;
  if (is_copy || p->rtt.smoothed <= plan.delay)
    plan.delay = neap_max(plan.delay, plan.min_interval);
  /* With a very short tail_delay, dozens of repeats per round trip could saturate a slow link. */
  plan.min_interval = neap_max(plan.min_interval, NEAP_UNI_TAIL_DELAY);
  if (is_copy && !p->is_member) plan.max_interval *= 1 + tail_size(out) / NON_MEMBER_TAIL_BYTES;
  /* This peer acks only once per xmit_interval, so wait that long. The margin is a guess. */
  if (!peer_can(p->peer, ACK_WITHIN_DELAY)) plan.delay = plan.max_interval = xmit_interval * 5 / 4;
  plan.first_delay = plan.delay;
  return plan;
}

/* True if only background messages need the tail timer, whichever traffic restarts it. */
static bool is_tail_background(struct unicast *u, const struct peer *p)
{
  if (is_stalled(p)) return true;
  if (p->out.syncing) return neap_world_of(&u->layer)->background;
  return !neap_seqno_after(p->out.last_foreground, p->out.window.low);
}

void neap_unicast_update_tail_timer(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  struct neap_announce_plan plan = announce_plan(u, p);
  struct neap_world *world = neap_world_of(&u->layer);
  bool was_background = world->background;
  world->background = is_tail_background(u, p);
  neap_announcer_update(&out->announcer, &plan);
  if (!world->background) neap_timer_promote(&out->announcer.timer);
  world->background = was_background;
}

static void announce(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  struct neap_uni_ext_hdr ext = status_of(out, NEAP_UNI_HIGHEST);
  ext.first = !out->confirmed;
  struct neap_announce_plan plan = announce_plan(u, p);
  ext.wants_ack = neap_announcer_wants_ack(&out->announcer, &plan);
  u->metrics.announcements_sent++;
  neap_pass_down_msg(&u->layer, neap_unicast_new_ext(p, ext));
}

static void resend_tail(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  struct neap_batch batch = {0};
  /* A peer that has never responded may need the first message to open its receive window. */
  if (!out->confirmed && out->window.low + 1 != out->window.high)
    resend(u, p, out->window.low + 1, true, &batch);
  resend(
    u, p, out->window.high, !out->confirmed && out->window.low + 1 == out->window.high, &batch);
  u->metrics.tail_xmits += batch.count;
  neap_pacer_count(&p->pacer, &batch);
  neap_pass_down(&u->layer, &batch);
}

void neap_unicast_announce(struct unicast *u, struct peer *p)
{
  if (takes_announcements(p))
    announce(u, p);
  else if (!p->peer->is_placeholder)
    resend_tail(u, p);
}

void neap_unicast_request_ack(struct unicast *u, struct peer *p)
{
  if (!neap_unicast_has_unacked(&p->out) || p->out.mode == NEAP_UNI_ACK_MODE) return;
  p->out.announcer.requested_seqno = p->out.window.high + p->pacer.queue.count;
  if (takes_announcements(p)) announce(u, p);
}

void neap_unicast_on_tail_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, out.announcer.timer);
  struct send_conn *out = &p->out;
  /* Stop retransmitting the handshake reply (SYNC_OK) at its deadline. A receiver that still needs
   * the reply repeats its request. */
  if (out->syncing && neap_now(layer) >= out->sync_deadline) out->syncing = false;
  struct neap_announce_plan plan = announce_plan(u, p);
  struct neap_world *world = neap_world_of(layer);
  bool was_background = world->background;
  world->background = is_tail_background(u, p);
  bool is_due = neap_announcer_on_timer(&out->announcer, &plan);
  world->background = was_background;
  if (!is_due) return;
  if (out->announcer.backoff >= u->repair.xmit_interval && uses_link(p->peer))
    neap_unicast_on_link_timeout(u, p);
  /* While messages wait in the pacer, they or its probes will reveal a loss. A long stall may be
   * due to the state of the connection, which only an announcement repeats. */
  bool is_redundant = p->pacer.queue.first && takes_announcements(p) && out->confirmed &&
                      out->announcer.backoff < u->repair.xmit_interval;
  if (out->syncing)
    neap_unicast_send_status(u, p, NEAP_UNI_SYNC_OK, 0, out->nonce);
  else if (!is_redundant)
    neap_unicast_announce(u, p);
}

/* ---- Requests from the receiver ---- */

void neap_unicast_send_window_start(struct unicast *u, struct peer *p, uint32_t stamp)
{
  struct send_conn *out = &p->out;
  struct neap_batch batch = {0};
  u->metrics.first_seqno_rsps_sent++;
  if (neap_unicast_has_unacked(out)) {
    resend(u, p, out->window.low + 1, true, &batch);
    u->metrics.xmit_rsps_sent++;
    neap_pacer_count(&p->pacer, &batch);
    neap_pass_down(&u->layer, &batch);
  } else if (peer_can(p->peer, USE_EXTENSION)) {
    neap_unicast_send_status(u, p, out->open ? NEAP_UNI_EMPTY : NEAP_UNI_NONE, stamp, 0);
  } else {
    /* The peer cannot be told that the send window is empty. Instead, set the `first` flag on the
     * next data message, so that the peer starts its receive window there. */
    out->mark_next_first = true;
  }
}

/* Queues message `seqno` for retransmission, unless an earlier copy may still be on its way. */
static void retransmit(struct unicast *u, struct peer *p, struct neap_nak *nak, uint64_t seqno)
{
  struct neap_batch batch = {0};
  if (!neap_repair_log_request(&p->out.repair_log, &p->out.window, &p->pacer, nak, seqno)) return;
  resend(u, p, seqno, false, &batch);
  neap_pacer_add_repair(&p->pacer, neap_batch_pop(&batch));
  u->metrics.xmit_rsps_sent++;
}

static void send_checkpoint(struct peer *p, const struct neap_checkpoint *checkpoint)
{
  struct neap_msg *m =
    neap_unicast_new_ext(p, (struct neap_uni_ext_hdr){.type = NEAP_UNI_CHECKPOINT,
                              .time = checkpoint->time,
                              .repairs = p->pacer.repairs_sent,
                              .deferred = checkpoint->deferred,
                              .spacing = neap_pacer_retry_spacing(&p->pacer)});
  m->marks |= NEAP_OWN_PACKET; /* It is needed only if a repair is lost. */
  neap_pass_down_msg(p->pacer.layer, m);
}

void neap_unicast_on_nak(struct unicast *u, struct peer *p, const struct neap_msg *m)
{
  struct send_conn *out = &p->out;
  struct neap_seqnos it;
  u->metrics.xmit_reqs_received++;
  if (!neap_seqnos_of(&it, m) || !it.bits) {
    u->metrics.malformed++;
    return;
  }
  if (!out->open) { /* The peer has missed the close; send CLOSE so that its NAKs stop. */
    if (!out->was_opened) return;
    struct neap_uni_hdr hdr = {.type = NEAP_UNI_CLOSE, .conn = (int16_t)out->conn};
    neap_pass_down_msg(&u->layer, neap_unicast_new_control(u, p, hdr, NEAP_NO_FC));
    return;
  }
  const struct neap_uni_ext_hdr *echo = neap_uni_ext_hdr_get(m, &u->layer);
  bool has_echo = echo && echo->type == NEAP_UNI_ECHO && peer_can(p->peer, USE_EXTENSION);
  struct neap_nak nak = {.from = p->peer, .checkpoint.repairs = p->pacer.repairs_sent};
  if (has_echo)
    nak.checkpoint = (struct neap_checkpoint){.time = echo->time, .repairs = echo->repairs};
  bool outside_window = false;
  uint64_t seqno;
  while (neap_seqnos_next(&it, &seqno)) {
    if (!neap_window_get(&out->window, seqno))
      outside_window = true;
    else if (neap_pacer_accepts_repair(&p->pacer))
      retransmit(u, p, &nak, seqno);
  }
  neap_pacer_run(&p->pacer);
  if (has_echo) send_checkpoint(p, &nak.checkpoint);
  if (outside_window) neap_unicast_send_window_start(u, p, 0);
}
