/* The receiving side of nakack: ordering, duplicate removal, delivery and acks.
 *
 * If the highest delivered seqno of a stream (win.hd) is 4:
 *
 *     5, 6, 7 arrive         they are passed up without being stored
 *     6, 7 arrive, then 5    6 and 7 are buffered in the window and passed up after 5
 *     OOB message 7 arrives  it is passed up at once; a placeholder fills its slot in the window
 *
 * Each message is passed up with a receipt, which notifies this layer when the application has
 * processed the message. If the application's queue is full, new messages are dropped and requested
 * again later.
 *
 * Invariant: the next message to deliver (win.hd + 1) is never left in the window when the stack
 * stops running. */

#include "base/alloc.h"
#include "core/guarantee.h"
#include "layers/nakack/nakack.h"

/* An OOB message is passed up on arrival. A copy with this header type stays in the receive window,
 * so that the message is neither requested nor delivered again. The type is never sent. */
enum { TYPE_PLACEHOLDER = 0 };

/* When a sender asks for acks, each member waits this time multiplied by its index in the view, so
 * that the acks do not all reach the sender at once. */
#define ACK_STAGGER NEAP_US(50)
/* How long to cache whether this stack has a layer that votes in stability rounds. The answer is
 * cached because finding it requires inspecting every layer. */
#define VOTES_CACHE_TIME NEAP_MS(100)

/* With use_mcast_xmit_req = "auto", NAKs are multicast in views of at least this size. */
enum { LARGE_GROUP = 32 };

/* Returns true if the window entry at `seqno` has TYPE_PLACEHOLDER. */
bool nakack_is_placeholder(const struct nakack *n, const struct neap_window *w, uint64_t seqno)
{
  const struct neap_msg *m = neap_window_get(w, seqno);
  return m && neap_nak_hdr_get(m, &n->layer)->type == TYPE_PLACEHOLDER;
}

/* ---- Requesting missing messages ----
 *
 * reliable/repair.h decides when to send a NAK. If the sender has purged a missing message, the
 * stream stalls with a warning, because skipping the message would break reliability. The
 * exceptions are merges (digest.c) and joins through a JGroups coordinator (jgroups.c). */

static struct stream *stream_of_gaps(const struct neap_gaps *gaps)
{
  return NEAP_CONTAINER_OF(gaps, struct stream, gaps);
}

static struct neap_msg *new_nak(struct neap_gaps *gaps, const struct neap_checkpoint *echo)
{
  struct nakack *n = (struct nakack *)gaps->repair->layer;
  struct neap_peer *to = neap_gaps_multicasts_nak(gaps) ? NULL : gaps->sender;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, to, NEAP_OOB | NEAP_NO_FC);
  if (to) m->marks |= NEAP_EXPEDITED;
  *neap_nak_hdr_put_form(m, &n->layer, nakack_form(n, stream_of_gaps(gaps)->mode)) =
    (struct neap_nak_hdr){.type = NEAP_NAK_XMIT_REQ, .sender = gaps->sender->addr};
  if (echo)
    *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){
      .type = NEAP_NAK_ECHO, .time = echo->time, .repairs = echo->repairs};
  return m;
}

static void extend_nak(struct neap_gaps *gaps, struct neap_msg *m, uint64_t from, uint64_t to)
{
  struct stream *s = stream_of_gaps(gaps);
  nakack_parity_extend_nak((struct nakack *)gaps->repair->layer, s, m, from, to);
}

static struct neap_gate_position receive_window(const struct nakack *n, const struct stream *s)
{
  return neap_repair_receive_window(&n->repair, s->peer, n->sender.window, !n->params.window.bytes);
}

/* Returns true if `bytes` more, with seqnos up to `last`, may be buffered behind a gap. */
static bool can_buffer(
  const struct nakack *n, const struct stream *s, uint64_t last, uint64_t bytes)
{
  struct neap_gate_position window = receive_window(n, s);
  return last - s->win.hd <= window.messages && s->win.bytes + bytes <= window.bytes;
}

/* A message beyond the receive window would be dropped on arrival. */
static uint64_t max_requestable(const struct neap_gaps *gaps)
{
  const struct nakack *n = (const struct nakack *)gaps->repair->layer;
  const struct stream *s = stream_of_gaps(gaps);
  return s->win.hd + (s->unrecoverable ? 0 : receive_window(n, s).messages);
}

/* Sends an ack soon, even if it only repeats the last acked seqno. */
void nakack_schedule_solicited_ack(struct nakack *n, struct stream *s)
{
  s->ack.solicited = true;
  neap_timer_reduce(&n->layer, &s->ack.timer, nakack_stagger(n, ACK_STAGGER));
}

/* Schedules an ack that carries the report. */
static void send_report(struct neap_gaps *gaps, const struct neap_probe *report)
{
  struct nakack *n = (struct nakack *)gaps->repair->layer;
  struct stream *s = stream_of_gaps(gaps);
  if (!s->ack.report) s->ack.report = neap_malloc(sizeof *report);
  *s->ack.report = *report;
  s->ack.probed_at = neap_now(&n->layer);
  s->ack.has_report = true;
  nakack_schedule_solicited_ack(n, s);
}

const struct neap_repair_ops nakack_repair_ops = {
  new_nak, max_requestable, send_report, .is_multicast = true, .extend_nak = extend_nak};

/* No sender can be more than NAKACK_MAX_WINDOW_SPAN ahead, so this limits a forged seqno. */
static uint64_t clamp_seqno(const struct stream *s, uint64_t seqno)
{
  uint64_t max = s->win.low + NAKACK_MAX_WINDOW_SPAN;
  return neap_seqno_after(seqno, max) ? max : seqno;
}

/* Like neap_gaps_learn(), for a seqno that comes from the network. */
void nakack_learn_seqno(struct stream *s, uint64_t seqno, bool is_idle)
{
  neap_gaps_learn(&s->gaps, clamp_seqno(s, seqno), is_idle);
}

/* Applies the view and the parameters to the NAKs of all streams. */
void nakack_update_naks(struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  struct stream *s;
  bool is_large = view && view->count >= LARGE_GROUP && n->all_can[USE_EXTENSION];
  n->repair.multicasts_naks = n->params.use_mcast_xmit_req == NAKACK_MCAST_NAK_AUTO
                                ? is_large && !n->layer.stack->transport.fan_out
                                : view && n->params.use_mcast_xmit_req == NAKACK_MCAST_NAK_ON;
  n->repair.omits_echo = n->repair.multicasts_naks && !n->all_can[USE_EXTENSION];
  neap_each_peer (&n->layer, s) {
    if (s->is_open) neap_gaps_update(&s->gaps);
    if (s->redelivery) neap_gaps_update(&s->redelivery->gaps);
  }
}

/* Stops NAKs for the stream if it lacks a message that the sender has purged (a seqno up to `low`).
 * Returns true if this call stopped them. */
static bool mark_unrecoverable(struct stream *s, uint64_t low)
{
  if (s->unrecoverable || !neap_seqno_after(low, s->win.hd)) return false;
  s->unrecoverable = true;
  neap_gaps_update(&s->gaps);
  return true;
}

/* Called when the sender reports that it has purged its messages up to seqno `low`. If this member
 * still lacks one of them, the gap cannot be filled, so NAKs to that sender stop until the next
 * view or digest. `excluded` is true if this member is not in the sender's view. */
static void on_purged(struct nakack *n, struct stream *s, uint64_t low, bool excluded)
{
  n->metrics.purge_notices_received++;
  /* A state transfer must redeliver the multicasts that the state does not include. If the sender
   * has purged some of them, the transfer has to restart. */
  if (s->redelivery && neap_gaps_exist(&s->redelivery->gaps) &&
      mark_unrecoverable(s->redelivery, low))
    nakack_report_redelivery(n, NEAP_REPLAY_FAILED);
  /* Messages from before a merge may be skipped; see digest.c. */
  if (!excluded && low > s->win.hd && low <= s->merge_seqno)
    nakack_skip_with_warning(n, s, low, "the groups merged");
  if (nakack_late_start_on_purged(n, s, low, excluded)) return;
  if (!mark_unrecoverable(s, low)) return;
  if (n->awaiting_state) return; /* The awaited state may cover the purged messages. */
  if (excluded && n->is_leaving) return;
  char name[NEAP_ADDR_TEXT];
  neap_warn(&n->layer, s->peer,
    "cannot recover multicasts: %s has already purged seqnos %llu..%llu",
    neap_peer_text(s->peer, name), (unsigned long long)(s->win.hd + 1), (unsigned long long)low);
}

/* ---- Ordering and delivery ---- */

/* Sends a STORED event, which tells the rsvp layer that the synchronous message `m` has arrived.
 * `in_order` is true if no earlier message is missing. `is_new` is true if this is the first such
 * event for `m`. */
void nakack_notify_stored(
  struct nakack *n, struct neap_msg *m, uint64_t seqno, bool in_order, bool is_new)
{
  m->refs++;
  neap_event_up(&n->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(m->from),
                             .seqno = seqno, .in_order = in_order, .is_new = is_new));
}

static void notify_if_rsvp(struct nakack *n, struct neap_msg *m, bool in_order, bool is_new)
{
  if (!(m->flags & NEAP_RSVP)) return;
  nakack_notify_stored(n, m, neap_nak_hdr_get(m, &n->layer)->seqno, in_order, is_new);
}

/* Appends `m`, the sender's next message in seqno order, to `out` for delivery. Two kinds of
 * message are freed instead: an OOB message that was already delivered on arrival, and a notice of
 * a switch between ack and nak mode, which takes effect here. */
static void deliver(struct nakack *n, struct stream *s, struct neap_msg *m, struct neap_batch *out)
{
  const struct neap_nak_hdr *hdr = neap_nak_hdr_get(m, &n->layer);
  uint64_t seqno = hdr->seqno;
  if (hdr->type == TYPE_PLACEHOLDER) {
    neap_msg_free(m);
    return;
  }
  if (neap_nak_ext_hdr_get(m, &n->layer)) {
    nakack_on_mode(n, s, m, seqno);
    return;
  }
  neap_receipt_attach(s->receipts, m, seqno);
  s->ack.unacked_bytes += m->len;
  n->repair.turn_bytes += m->len;
  neap_batch_push(out, m);
}

/* Moves the stream's buffered messages that are next in order to `out`, up to the first gap.
 * `first_is_new` is true if the first of them has just arrived. */
static void deliver_buffered(
  struct nakack *n, struct stream *s, bool first_is_new, struct neap_batch *out)
{
  struct neap_window *w = &s->win;
  struct neap_msg *m;
  uint64_t before = w->hd;
  while ((m = neap_window_pop(w))) {
    n->metrics.buffered--;
    notify_if_rsvp(n, m, true, first_is_new && w->hd == before + 1);
    deliver(n, s, m, out);
  }
  neap_window_end_pop(w, w->hd - before);
}

/* Stores `m` in the receive window. Takes ownership of `m`. */
static void buffer_message(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno)
{
  enum neap_add_result added = neap_window_add(&s->win, seqno, m);
  NEAP_ASSERT(added == NEAP_ADDED); /* on_data() has excluded duplicates and distant seqnos. */
  n->metrics.buffered++;
}

/* Appends the OOB message `m` to `out` without waiting for earlier messages. A marked copy stays in
 * the receive window, so that the seqno is neither requested nor delivered again. */
static void deliver_oob(
  struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno, struct neap_batch *out)
{
  struct neap_msg *copy = neap_msg_clone(m);
  nakack_set_type(n, copy, TYPE_PLACEHOLDER);
  buffer_message(n, s, copy, seqno);
  if (seqno != s->win.hd + 1) notify_if_rsvp(n, m, false, true);
  neap_receipt_attach(s->receipts, m, seqno);
  s->ack.unacked_bytes += m->len;
  n->repair.turn_bytes += m->len;
  neap_batch_push(out, m);
}

/* Tells flow control how many bytes are buffered behind a gap. The sender has spent credits on
 * them, but higher layers have not seen them yet. */
static void notify_backlog(struct nakack *n, struct stream *s)
{
  uint64_t bytes = s->win.bytes;
  if (bytes == s->backlog_bytes) return;
  s->backlog_bytes = bytes;
  neap_event_up(&n->layer,
    &NEAP_EVENT(backlog, .peer = neap_peer_ref(s->peer), .bytes = bytes, .is_multicast = true));
}

/* Passes up the buffered messages that are next in order after a gap was skipped. */
void nakack_deliver_after_skip(struct nakack *n, struct stream *s)
{
  struct neap_batch out = {0};
  deliver_buffered(n, s, false, &out);
  neap_gaps_update(&s->gaps);
  neap_pass_up(&n->layer, &out);
  notify_backlog(n, s);
}

/* Returns true if a message is too far ahead to accept: more than may be buffered behind a gap, or
 * so far ahead of the application that s->receipts cannot track it. */
static bool is_out_of_window(
  const struct nakack *n, const struct stream *s, uint64_t seqno, uint32_t len)
{
  if (!neap_receipts_can_track(s->receipts, seqno)) return true;
  return seqno != s->win.hd + 1 && !can_buffer(n, s, seqno, len);
}

/* Delivers the multicast `m` by appending it to `out`, or buffers it until earlier messages arrive.
 * Drops it if it is an unneeded duplicate, is too far ahead, or does not fit in the application's
 * queue. `is_xmit` is true for a retransmission. Takes ownership of `m`. */
static void on_data(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool is_xmit, struct neap_batch *out)
{
  uint64_t seqno = neap_nak_hdr_get(m, &n->layer)->seqno;
  struct neap_window *w = &s->win;

  if (!neap_seqno_after(seqno, w->hd) || neap_window_get(w, seqno)) {
    if (nakack_accept_redelivery(n, s, m, is_xmit, out)) return;
    if (seqno && seqno < n->params.first_seqno && !s->warned_first_seqno) {
      s->warned_first_seqno = true;
      neap_warn(&n->layer, s->peer, "discarding multicasts of %s, whose first_seqno is lower",
        s->peer->name);
    }
    /* A join or merge skips the sender's backlog, but later multicasts still wait behind that. */
    if (m->len && !is_xmit && seqno > s->highest_skipped && seqno <= s->receipts->start) {
      s->highest_skipped = seqno;
      neap_note_received(s->peer, true);
    }
    n->metrics.duplicates++;
    neap_gaps_on_duplicate(&s->gaps, seqno, m->len, is_xmit);
    neap_msg_free(m);
  } else if (is_out_of_window(n, s, seqno, m->len)) {
    /* A message can have more fragments than the window has seqnos, and the repair that fills the
     * gap can wait behind them. The sender's own window ends this, unless it has purged the gap. */
    if (m->len && !is_xmit && !s->unrecoverable && neap_receipts_can_track(s->receipts, seqno))
      neap_note_received(s->peer, true);
    n->metrics.dropped_out_of_window++;
    nakack_learn_seqno(s, seqno, false);
    neap_msg_free(m);
  } else if (neap_gaps_reject(&s->gaps, seqno)) {
    nakack_learn_seqno(s, seqno, false);
    neap_msg_free(m);
  } else {
    n->metrics.received++;
    if (m->len) neap_note_received(s->peer, true);
    if (neap_oob(m) && !neap_nak_ext_hdr_get(m, &n->layer)) {
      deliver_oob(n, s, m, seqno, out);
    } else {
      buffer_message(n, s, m, seqno);
      if (seqno != w->hd + 1) notify_if_rsvp(n, m, false, true);
    }
    struct neap_batch recovered = {0};
    if (s->parity) nakack_parity_on_data(n, s, seqno, &recovered);
    if (seqno == w->hd + 1) deliver_buffered(n, s, true, out);
    neap_gaps_on_data(&s->gaps, seqno, is_xmit);
    /* The decoder knows these already, so they recover no further messages. */
    while (recovered.first) on_data(n, s, neap_batch_pop(&recovered), true, out);
  }
}

/* ---- Dispatch by message type ---- */

/* How long multicasts from non-members wait for a view that admits their sender. The view is sent
 * at about the same time as the sender's first multicast, so this need only cover reordering. */
#define NON_MEMBER_WAIT NEAP_MS(10)

/* Queues a multicast whose sender is not in the view, because it may have overtaken the next view.
 * A flush needs the first multicast of every new member, and would otherwise wait for a repair. */
static void on_unknown_sender(struct nakack *n, struct neap_msg *m)
{
  if (n->receiver.early.count >= n->params.become_server_queue_size) {
    if (n->layer.view)
      n->metrics.dropped_non_member++;
    else
      n->metrics.dropped_early++;
    neap_msg_free(m);
    return;
  }
  neap_batch_push(&n->receiver.early, m);
  n->metrics.buffered_early = n->receiver.early.count;
  if (n->layer.view) neap_timer_reduce(&n->layer, &n->receiver.early_timer, NON_MEMBER_WAIT);
}

/* Drops the multicasts from non-members that have waited for a view in vain. */
void nakack_on_early_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  n->metrics.dropped_non_member += n->receiver.early.count;
  n->metrics.buffered_early = 0;
  neap_batch_free(&n->receiver.early);
}

/* Processes and frees `m`, a sender's answer to a NAK or an ack: a checkpoint, parity, START, or
 * the notice that it has purged a requested message. */
static void on_notice(
  struct nakack *n, struct stream *s, struct neap_msg *m, struct neap_batch *out)
{
  const struct neap_nak_ext_hdr *ext = neap_nak_ext_hdr_get(m, &n->layer);
  bool is_remote = s && s->is_open && s != n->own;
  if (ext->type == NEAP_NAK_CHECKPOINT) {
    struct neap_checkpoint checkpoint = {ext->time, ext->repairs, ext->deferred, ext->spacing};
    if (is_remote) neap_gaps_on_checkpoint(&s->gaps, &checkpoint, !m->to);
    if (is_remote && s->redelivery)
      neap_gaps_on_checkpoint(&s->redelivery->gaps, &checkpoint, !m->to);
  } else if (ext->type == NEAP_NAK_PARITY_OFFER) {
    if (is_remote) nakack_parity_on_offer(n, s);
  } else if (ext->type == NEAP_NAK_PARITY_END) {
    if (is_remote) nakack_parity_free(s);
  } else if (ext->type == NEAP_NAK_PARITY) {
    struct neap_batch recovered = {0};
    if (is_remote && n->layer.view) nakack_parity_receive(n, s, m, &recovered);
    while (recovered.first) on_data(n, s, neap_batch_pop(&recovered), true, out);
  } else if (ext->type == NEAP_NAK_START && m->to) {
    if (is_remote) nakack_on_start(n, s, ext);
  } else if (ext->type != NEAP_NAK_PURGED || !neap_addr_equal(&ext->sender, &m->from->addr) ||
             ext->low > NEAP_SEQNO_MAX) {
    n->metrics.malformed++;
  } else if (s && s->is_open) {
    on_purged(n, s, ext->low, ext->excluded);
  }
  neap_msg_free(m);
}

/* Processes the announcement `m` of the sender's highest seqno, which may carry a congestion probe.
 * If the sender asks for an ack, one is sent promptly. If the application has not processed `seqno`
 * yet, a second ack follows when it has. */
static void on_announcement(
  struct nakack *n, struct stream *s, const struct neap_msg *m, uint64_t seqno)
{
  struct neap_probe probe;
  n->metrics.announcements_received++;
  if (!m->len) nakack_count_announcement(n);
  neap_repair_resume(&n->repair);
  if (!m->len || !peer_can(s->peer, USE_PROBES))
    nakack_learn_seqno(s, seqno, true);
  else if (neap_probe_read(&probe, m))
    neap_gaps_on_probe(&s->gaps, &probe, clamp_seqno(s, seqno));
  else
    n->metrics.malformed++;
  bool is_implied = !m->len && nakack_header_solicits_ack(n, neap_nak_hdr_form(m, &n->layer));
  if (!(m->flags & NEAP_RSVP) && !is_implied) return;
  if (neap_seqno_after(seqno, nakack_ackable(s)))
    s->ack.due_seqno = neap_max(s->ack.due_seqno, clamp_seqno(s, seqno));
  nakack_schedule_solicited_ack(n, s);
}

/* Passes the control message `m` (a NAK, an ack or a highest-seqno announcement) to its handler,
 * then frees it. `s` is NULL for an unknown sender. */
static void on_control(
  struct nakack *n, struct stream *s, struct neap_msg *m, const struct neap_nak_hdr *hdr)
{
  bool is_remote = s && s->is_open && s != n->own;
  if (hdr->type == NEAP_NAK_XMIT_REQ) {
    nakack_on_nak(n, m, hdr);
  } else if (hdr->type == NEAP_NAK_HIGHEST) {
    if (is_remote) on_announcement(n, s, m, hdr->seqno);
  } else if (hdr->type == NEAP_NAK_ACK) {
    nakack_on_ack(n, s, m, hdr->seqno);
  } else {
    n->metrics.malformed++;
  }
  neap_msg_free(m);
}

/* Passes the incoming message `m` to the handler for its header type. Messages that become ready
 * for delivery are appended to `out`. Takes ownership of `m`. */
static void dispatch(struct nakack *n, struct neap_msg *m, struct neap_batch *out)
{
  struct stream *s = neap_peer_state_find(&n->layer, m->from);
  const struct neap_nak_hdr *hdr = neap_nak_hdr_get(m, &n->layer);

  if (!hdr && neap_nak_ext_hdr_get(m, &n->layer)) {
    neap_pass_up(&n->layer, out); /* The notice can release messages that follow these. */
    on_notice(n, s, m, out);
  } else if (!hdr) {
    neap_batch_push(out, m); /* Unicasts and unreliable multicasts pass through. */
  } else if (hdr->type != NEAP_NAK_MSG && hdr->type != NEAP_NAK_XMIT_RSP) {
    on_control(n, s, m, hdr);
  } else if (m->from->self) {
    n->metrics.duplicates++; /* Local multicasts were delivered when they were sent. */
    neap_msg_free(m);
  } else if (!s || !s->is_open || !n->layer.view) {
    on_unknown_sender(n, m);
  } else {
    bool is_xmit = hdr->type == NEAP_NAK_XMIT_RSP;
    s->gaps.received_size += neap_pacer_size(m->len, 1);
    if (is_xmit) { /* Make the unicast retransmission look like the original multicast. */
      neap_msg_set_to(m, NULL);
      nakack_set_type(n, m, NEAP_NAK_MSG);
      n->metrics.xmit_rsps_received++;
    }
    is_xmit |= m->flags & NEAP_REPAIR;
    /* Unless repairs are marked, any message that has been requested counts as one. */
    if (!n->all_can[MARK_REPAIRS] && !neap_seqno_after(hdr->seqno, s->gaps.highest_requested))
      is_xmit = true;
    m->flags &= (uint16_t)~NEAP_REPAIR;
    if (s->workarounds) nakack_late_start_on_data(s, hdr->seqno);
    on_data(n, s, m, is_xmit, out);
  }
}

/* ---- Fast path for runs of consecutive seqnos ---- */

/* Tests which headers a message carries. m->present has one bit per header, and a message matches
 * if (m->present & mask) == expected. */
struct header_filter {
  uint64_t mask, expected;
};

/* Returns true if `m` can take the fast path: it is an original multicast with the given seqno, its
 * headers match `filter`, and it is not an RSVP message. */
static inline bool continues_run(
  const struct nakack *n, struct header_filter filter, const struct neap_msg *m, uint64_t seqno)
{
  const struct neap_nak_hdr *hdr = neap_nak_hdr_get(m, &n->layer);
  return (m->present & filter.mask) == filter.expected && hdr->type == NEAP_NAK_MSG &&
         hdr->seqno == seqno && !(m->flags & (NEAP_RSVP | NEAP_REPAIR));
}

/* Moves the messages at the front of `batch` to `out`, without storing them, as long as each is the
 * next to deliver. Without loss, that is usually the whole batch. Returns false if none was
 * moved. */
static bool deliver_run(struct nakack *n, struct stream *s, struct header_filter filter,
  struct neap_batch *batch, struct neap_batch *out)
{
  uint64_t seqno = s->win.hd, bytes = 0;
  struct neap_msg *m = batch->first, *last = NULL;
  for (; m && continues_run(n, filter, m, seqno + 1); m = m->next) {
    neap_receipt_attach(s->receipts, m, ++seqno);
    bytes += m->len;
    last = m;
  }
  if (!last) return false;
  uint32_t count = (uint32_t)(seqno - s->win.hd);
  neap_batch_move_first(batch, last, count, (uint32_t)bytes, out);
  neap_window_skip(&s->win, count);
  s->ack.unacked_bytes += bytes;
  n->repair.turn_bytes += bytes;
  s->gaps.received_size += neap_pacer_size(bytes, count);
  n->metrics.received += count;
  if (bytes) neap_note_received(s->peer, true);
  return true;
}

/* Moves messages from the front of `batch` to the receive window, as long as their headers match
 * `filter` and their seqnos are `first`, `first` + 1 and so on. `first` must be above every seqno
 * received so far. Returns false if no message was moved. */
static bool buffer_run(struct nakack *n, struct stream *s, struct header_filter filter,
  struct neap_batch *batch, uint64_t first)
{
  uint64_t seqno = first, bytes = batch->bytes;
  neap_window_extend(&s->win, first + batch->count - 1);
  while (batch->first && continues_run(n, filter, batch->first, seqno))
    neap_window_put(&s->win, seqno++, neap_batch_pop(batch));
  if (seqno == first) return false;
  s->gaps.received_size += neap_pacer_size(bytes - batch->bytes, seqno - first);
  n->metrics.buffered += seqno - first;
  n->metrics.received += seqno - first;
  if (bytes > batch->bytes) neap_note_received(s->peer, true);
  neap_gaps_on_data(&s->gaps, seqno - 1, false);
  return true;
}

/* Delivers or buffers the consecutively numbered messages at the front of `batch` in one step.
 * Returns false if the first message needs the general path, for example because it is OOB, fills a
 * gap or exceeds a limit. */
static bool try_fast_path(
  struct nakack *n, struct stream *s, struct neap_batch *batch, struct neap_batch *out)
{
  const struct neap_msg *m = batch->first;
  const struct neap_nak_hdr *hdr = m ? neap_nak_hdr_get(m, &n->layer) : NULL;
  const struct neap_window *w = &s->win;
  if (!hdr || m->to || neap_oob(m) || n->awaiting_state || s->parity) return false;

  uint64_t seqno = hdr->seqno;
  uint64_t hdr_bit = (uint64_t)1 << n->layer.slots[NAKACK_HDR];
  uint64_t ext_bit = (uint64_t)1 << n->layer.slots[NAKACK_EXT_HDR];
  struct header_filter filter = {.mask = hdr_bit | ext_bit, .expected = hdr_bit};
  if (!neap_receipts_can_track(s->receipts, seqno + batch->count)) return false;
  if (!neap_seqno_after(seqno, s->gaps.highest_known)) return false; /* It may fill a gap. */
  if (seqno == w->hd + 1)
    return !w->stored && neap_repair_has_space(&n->repair, batch->bytes) &&
           deliver_run(n, s, filter, batch, out);
  if (!neap_seqno_after(seqno, w->high)) return false;
  return can_buffer(n, s, seqno + batch->count - 1, batch->bytes) &&
         neap_repair_has_space(&n->repair, w->bytes + batch->bytes) &&
         buffer_run(n, s, filter, batch, seqno);
}

/* Receives a batch of messages from one sender. Passes multicasts up in seqno order, buffers those
 * that follow a gap and drops duplicates. NAKs, acks and other control messages are consumed. Takes
 * ownership of the messages. */
void nakack_receive(struct neap_layer *layer, struct neap_batch *batch)
{
  struct nakack *n = (struct nakack *)layer;
  struct neap_msg *m = batch->first;
  struct stream *s = m ? neap_peer_state_find(&n->layer, m->from) : NULL;
  struct neap_batch out = {0};
  bool is_remote = s && s->is_open && s != n->own;

  if (is_remote && n->layer.view && !m->to && !peer_can(s->peer, USE_EXTENSION))
    nakack_infer_jgroups_mode(n, s, m);
  for (;;) {
    if (is_remote && n->layer.view && try_fast_path(n, s, batch, &out)) continue;
    if (!(m = neap_batch_pop(batch))) break;
    dispatch(n, m, &out);
  }
  neap_pass_up(&n->layer, &out);
  if (s && s->is_open && s != n->own) notify_backlog(n, s);
  if (s && s->parity) nakack_parity_purge(n, s);
  if (n->awaiting_state) nakack_on_transfer_progress(n);
}

/* Handles the multicasts that have waited for a view as if they had just arrived. Called when a
 * view is installed. */
void nakack_receive_early(struct nakack *n)
{
  struct neap_batch early = n->receiver.early, out = {0};
  struct neap_msg *m;
  n->receiver.early = (struct neap_batch){0};
  n->metrics.buffered_early = 0;
  while ((m = neap_batch_pop(&early))) dispatch(n, m, &out);
  neap_pass_up(&n->layer, &out);
  if (n->awaiting_state) nakack_on_transfer_progress(n);
}

/* ---- Sending acks ----
 *
 * Acks are cumulative. In ack mode, one is sent within ack_delay after the application processes a
 * message. It is sent at once if it covers an eighth of the send window or a quarter of the bytes
 * allowed in transit. In both ack and nak mode, a receiver also acks when the sender asks it to,
 * and to confirm that the sender has switched modes. */

/* Returns whether this member takes part in stability rounds, as an enum neap_nak_vote. */
static uint8_t local_votes(struct nakack *n)
{
  uint64_t now = neap_now(&n->layer);
  if (n->receiver.votes && now - n->receiver.votes_checked_at < VOTES_CACHE_TIME)
    return n->receiver.votes;
  n->receiver.votes_checked_at = now;
  n->receiver.votes =
    neap_stack_provides(n->layer.stack, "stable") ? NEAP_NAK_VOTES_YES : NEAP_NAK_VOTES_NO;
  return n->receiver.votes;
}

static void send_ack(struct nakack *n, struct stream *s)
{
  uint64_t ackable = nakack_ackable(s);
  struct neap_msg *m = neap_msg_new_internal(&n->layer, s->peer, NEAP_OOB | NEAP_NO_FC);
  m->marks |= NEAP_EXPEDITED;
  *neap_nak_hdr_put_form(m, &n->layer, NEAP_NAK_FORM_4) =
    (struct neap_nak_hdr){.type = NEAP_NAK_ACK, .seqno = ackable};
  if (peer_can(s->peer, USE_EXTENSION))
    *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){.type = NEAP_NAK_WINDOW,
      .epoch = s->epoch,
      .bytes = n->receiver.capacity,
      .received = s->win.high,
      .votes = local_votes(n)};
  if (s->ack.has_report) {
    s->ack.has_report = false;
    s->ack.report->time += neap_now(&n->layer) - s->ack.probed_at;
    neap_probe_write(s->ack.report, m);
  }
  s->ack.last_seqno = ackable;
  s->highest_published = neap_max(s->highest_published, ackable);
  s->ack.unacked_bytes = 0;
  s->ack.solicited = false;
  if (!neap_seqno_after(s->ack.due_seqno, ackable)) s->ack.due_seqno = 0;
  neap_timer_stop(&s->ack.timer);
  n->metrics.acks_sent++;
  neap_pass_down_msg(&n->layer, m);
}

void nakack_on_ack_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream, ack.timer);
  if (s->ack.solicited || neap_seqno_after(nakack_ackable(s), s->ack.last_seqno)) send_ack(n, s);
}

/* Returns between half and all of ack_delay, by rank, to spread out the acks of a large group. */
static uint64_t staggered_ack_delay(const struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  int rank = neap_rank(view, neap_self(&n->layer));
  if (rank < 0) return n->params.ack_delay;
  return n->params.ack_delay / 2 + n->params.ack_delay / 2 * (uint64_t)rank / view->count;
}

/* Sends or schedules an ack to the sender of `s` if one is due. For this member's own multicasts,
 * purges the send window instead. Call it whenever the result of nakack_ackable() may have changed,
 * for example after the application has processed messages. */
void nakack_on_progress(struct nakack *n, struct stream *s)
{
  if (s->redelivery_receipts &&
      !neap_seqno_after(s->redelivery_last, s->redelivery_receipts->applied)) {
    neap_receipts_close(s->redelivery_receipts);
    s->redelivery_receipts = NULL;
  }
  uint64_t ackable = nakack_ackable(s);
  bool sender_may_block = s->ack.unacked_bytes >= n->sender.in_flight_limit / 4;
  neap_repair_resume(&n->repair);
  if (s == n->own) {
    s->remote.acked_at = neap_now(&n->layer);
    nakack_purge(n);
  } else if (s->ack.due_seqno &&
             (!neap_seqno_after(s->ack.due_seqno, ackable) || sender_may_block)) {
    send_ack(n, s);
  } else if (s->mode == NAKACK_ACK && neap_seqno_after(ackable, s->ack.last_seqno)) {
    if (ackable - s->ack.last_seqno >= n->sender.window.messages / 8 || sender_may_block)
      send_ack(n, s);
    else
      neap_timer_reduce(&n->layer, &s->ack.timer, staggered_ack_delay(n));
  }
}

/* ---- Stability ---- */

/* Returns how long a stream must stand still before a stability round counts as evidence of loss.
 * Over TCP, the round overtakes seconds of queued data, of which a slow link delivers a frame only
 * now and then. Repeated announcements follow that data, and reveal any loss. */
static uint64_t stability_delay(const struct nakack *n)
{
  enum { TCP_INTERVALS = 16 }; /* By default, as long as failure detection waits for a frame. */
  bool may_be_queued = n->layer.stack->transport.over_tcp && n->all_can[REPEAT_ANNOUNCEMENTS];
  return (may_be_queued ? TCP_INTERVALS : 1) * n->repair.xmit_interval + NEAP_MS(1);
}

static void restart_stability_wait(const struct nakack *n, struct stream *s)
{
  s->stability_seen = s->win.high;
  s->stability_due = neap_now(&n->layer) + stability_delay(n);
}

/* Fires stability_delay() after a stability round revealed missing messages, and schedules
 * NAKs for those that have still not arrived. An immediate NAK could request messages that are
 * merely waiting in this member's socket buffer. While new messages keep arriving, the rest may
 * still wait in the sender's pacer, so the NAKs are postponed again. */
void nakack_on_stability_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s;
  neap_each_peer (layer, s) {
    if (!s->is_open || !neap_seqno_after(s->stability_high, s->win.hd)) continue;
    if (s->stability_seen != s->win.high) restart_stability_wait(n, s);
    if (neap_now(layer) >= s->stability_due)
      nakack_learn_seqno(s, s->stability_high, false);
    else
      neap_timer_reduce(layer, timer, s->stability_due - neap_now(layer));
  }
}

/* Records that, according to a stability round, the sender of `s` has sent its multicasts up to
 * `seqno`. Those that do not arrive within stability_delay() are requested. */
static void on_stability_high(struct nakack *n, struct stream *s, uint64_t seqno)
{
  if (!neap_seqno_after(s->stability_high, s->win.hd)) restart_stability_wait(n, s);
  if (neap_seqno_after(seqno, s->stability_high)) s->stability_high = seqno;
  if (neap_seqno_after(s->stability_high, s->win.hd) && !n->receiver.stability_timer.armed)
    neap_timer_start(&n->layer, &n->receiver.stability_timer, stability_delay(n));
}

/* Frees the multicasts that a stability round has found stable, and schedules NAKs for those that
 * have not arrived. In each entry of `digest`, `delivered` is the minimum over all
 * members and `received` is the highest sent. */
void nakack_on_stable(struct nakack *n, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++) {
    const struct neap_digest_entry *entry = &digest->entries[i];
    struct stream *s = neap_peer_state_find(&n->layer, entry->peer);
    if (!s || !s->is_open) continue;
    if (s == n->own) {
      nakack_on_acked_by_all(n, entry->delivered);
      continue;
    }
    nakack_parity_purge(n, s); /* Nothing else does so for an idle sender. */
    on_stability_high(n, s, entry->received);
  }
}
