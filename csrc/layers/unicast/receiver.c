/* The receiving half: order.
 *
 *        applied      hd                heard
 *           |  handed  |                  |      what is early waits in its place; what is in order
 *       ----+----------+--[ ][8][ ][10]---       rises with a receipt, and is applied when all that
 *                                                was made of it is freed */

#include "layers/unicast/unicast.h"

/* ---- what is tagged ---- */

static void tell_stored(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, bool all, bool fresh)
{
  m->refs++;
  neap_event_up(
    &u->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(p->peer), .seqno = seqno,
                 .conn_id = p->in.base, .in_order = all, .is_new = fresh));
}

/* ---- messages ---- */

/* Something rises: what went up in this turn is not in the inboxes yet. */
static void rise(
  struct unicast *u, struct in *in, struct neap_msg *m, uint64_t seqno, struct neap_batch *up)
{
  in->risen += m->len;
  u->handed += m->len;
  neap_receipt_attach(in->run, m, seqno);
  neap_batch_push(up, m);
}

void neap_unicast_release(struct unicast *u, struct peer *p, uint64_t seqno, struct neap_batch *up)
{
  struct in *in = &p->in;
  struct neap_msg *m;
  while ((m = neap_window_next(&in->window, false))) {
    uint64_t at = in->window.hd;
    u->buffered--;
    if (neap_unicast_is_mode(u, m)) { /* It ends here. */
      neap_unicast_consume(u, p, m, at);
      continue;
    }
    if (neap_tagged(m) && at != seqno) tell_stored(u, p, m, at, true, false);
    if (neap_oob(m)) { /* It was handed up when it came. */
      neap_msg_free(m);
      continue;
    }
    rise(u, in, m, at, up);
  }
}

/* Twice as far ahead as a sender may be.  The next in order never is; what is, is heard of only as
 * far as it will be asked for. */
static bool too_far(struct unicast *u, struct in *in, const struct neap_msg *m, uint64_t seqno)
{
  uint64_t most = in->window.hd + 2 * u->window_messages;
  bool fits = seqno == in->window.hd + 1 ||
              (!neap_seqno_after(seqno, most) && in->window.bytes + m->len <= 2 * u->bound_bytes);
  if (fits && neap_receipts_can_track(in->run, seqno)) return false;
  u->dropped_out_of_window++;
  if (neap_seqno_after(seqno, most)) seqno = most;
  if (neap_seqno_after(seqno, in->heard)) in->heard = seqno;
  return true;
}

/* There is room for more than so many bytes, beside those that went up in this turn. */
static bool room(struct unicast *u, uint64_t bytes)
{
  uint64_t turn = u->layer.stack->turns;
  if (turn != u->handed_turn) u->handed = 0;
  u->handed_turn = turn;
  return neap_rx_space(&u->layer) > u->handed + bytes;
}

/* No room: counts it as heard of, so that it is asked for again.  What layers say to each other
 * passes: it may be what makes room. */
static bool no_room(struct unicast *u, struct in *in, const struct neap_msg *m, uint64_t seqno)
{
  if (room(u, seqno == in->window.hd + 1 ? 0 : in->window.bytes)) return false;
  if (m->flags & NEAP_NO_FC || (neap_oob(m) && !m->len)) return false;
  u->dropped_backpressure++;
  if (neap_seqno_after(seqno, in->heard)) in->heard = seqno;
  return true;
}

void neap_unicast_store(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, struct neap_batch *up)
{
  struct in *in = &p->in;
  struct neap_msg *kept = m;
  /* Neither out of band nor answered by somebody above, whatever it says. */
  if (neap_unicast_is_mode(u, m)) m->flags &= (uint16_t) ~(NEAP_OOB | NEAP_RSVP | NEAP_RSVP_NB);
  if (!neap_seqno_after(seqno, in->window.hd) || neap_window_get(&in->window, seqno)) {
    u->duplicates++;
    /* The last report may be lost. */
    if (!neap_seqno_after(seqno, in->window.hd)) neap_arm(&u->layer, &in->report, u->ack_delay);
    neap_msg_free(m);
    return;
  }
  if (too_far(u, in, m, seqno) || no_room(u, in, m, seqno)) {
    neap_msg_free(m);
    return;
  }
  if (neap_oob(m)) { /* It rises at once; something else keeps its place in the order. */
    kept = neap_tagged(m) ? neap_msg_clone(m) : u->delivered;
    if (kept == u->delivered) kept->refs++;
  }
  NEAP_ASSERT(neap_window_add(&in->window, seqno, kept) == NEAP_ADDED);
  u->received++;
  u->buffered++;
  if (neap_seqno_after(seqno, in->heard)) in->heard = seqno;
  if (seqno == in->probe) {
    neap_unicast_rtt(p, neap_now(&u->layer) - in->probe_at);
    in->probe = 0;
  }
  if (neap_tagged(m)) tell_stored(u, p, m, seqno, seqno == in->window.hd + 1, true);
  if (kept != m) rise(u, in, m, seqno, up);
  neap_unicast_release(u, p, seqno, up);
}

/* ---- with an entry or without ---- */

/* An entry has this id, or had it before a handshake. */
static bool known(const struct in *in, uint16_t conn)
{
  return in->open && neap_conn_within(in->base, in->conn, conn);
}

/* What the message says of its window's beginning. */
static struct start start_of(struct unicast *u, const struct neap_msg *m)
{
  const struct neap_uni_hdr *head = neap_uni_hdr_get(m, &u->layer);
  const struct neap_uni_ext_hdr *own = neap_uni_ext_hdr_get(m, &u->layer);
  uint16_t conn = (uint16_t)head->conn;
  struct start start = {.conn = conn, .base = conn, .at = head->seqno - 1};
  if (!own || (own->type != NEAP_UNI_EPOCH && own->type != NEAP_UNI_MODE)) return start;
  start.base = (uint16_t)own->base;
  start.epoch = own->epoch;
  start.mode = own->mode;
  return start;
}

void neap_unicast_data(struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_hdr *head = neap_uni_hdr_get(m, &u->layer);
  struct in *in = &p->in;
  uint16_t conn = (uint16_t)head->conn;
  uint64_t seqno = head->seqno;
  bool first = head->first;
  in->used = neap_now(&u->layer);
  in->halted = false;
  if (!known(in, conn) && neap_unicast_over(in, conn)) {
    u->stale++;
    neap_msg_free(m);
  } else if (first && (!in->open || conn == in->conn || !known(in, conn))) {
    struct start start = start_of(u, m);
    neap_unicast_begin(u, p, &start, up);
    neap_unicast_store(u, p, m, seqno, up);
  } else if (known(in, conn)) {
    neap_unicast_store(u, p, m, seqno, up);
  } else {
    neap_unicast_early(u, p, m);
  }
}

/* ---- a run ---- */

/* What a loss-free stream looks like: the next numbers, one after the other, and nothing waits. */
static bool in_line(struct unicast *u, const struct in *in, const struct neap_batch *batch)
{
  uint64_t next = in->window.hd + 1;
  if (!in->open || in->closing || in->heard != in->window.hd) return false;
  if (neap_batch_has(batch, &u->layer, 1)) return false;
  if (!room(u, batch->bytes)) return false;
  if (!neap_receipts_can_track(in->run, next + batch->count)) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct neap_uni_hdr *head = neap_uni_hdr_get(m, &u->layer);
    if (!head || head->type != NEAP_UNI_DATA || head->seqno != next++) return false;
    if ((uint16_t)head->conn != in->conn || neap_oob(m) || neap_tagged(m)) return false;
    if (m->receipts) return false; /* Somebody below has taken it into a stream. */
  }
  return true;
}

bool neap_unicast_run(struct unicast *u, struct peer *p, struct neap_batch *batch)
{
  struct in *in = &p->in;
  uint64_t seqno = in->window.hd;
  if (!in_line(u, in, batch)) return false;
  p->form = neap_uni_hdr_variant(batch->first, &u->layer);
  for (struct neap_msg *m = batch->first; m; m = m->next) neap_receipt_attach(in->run, m, ++seqno);
  neap_window_purge(&in->window, seqno, true); /* Nothing is in it: it only moves. */
  in->heard = in->asked = seqno;
  in->used = neap_now(&u->layer);
  in->halted = false;
  in->risen += batch->bytes;
  u->handed += batch->bytes;
  u->received += batch->count;
  return true;
}

/* Gaps: a number below `heard` that did not come.
 *
 *        applied      hd                heard
 *           |  handed  |                  |      asked for after gap_delay, again after two round
 *       ----+----------+--[ ][8][ ][10]---       trips, then with growing pauses
 *
 * Nothing is asked for while the application has no room for it. */

/* Asks for what is missing in `from` .. `to`; returns how far it looked. */
static uint64_t ask(struct unicast *u, struct peer *p, uint64_t from, uint64_t to)
{
  struct in *in = &p->in;
  struct neap_uni_hdr head = {.type = NEAP_UNI_XMIT_REQ};
  uint64_t first = neap_window_missing(&in->window, from, to);
  if (!first) return to;
  struct neap_msg *m = neap_unicast_own(u, p, head, NEAP_OOB | NEAP_NO_FC);
  to = neap_seqnos_write_missing(m, &in->window, first, to, (uint32_t)u->max_xmit_req_size);
  u->xmit_reqs_sent++;
  if (!in->probe) {
    in->probe = first;
    in->probe_at = neap_now(&u->layer);
  }
  neap_pass_down_msg(&u->layer, m);
  return to;
}

/* Two round trips, or as long as answers have taken; and what a busy moment takes. */
static uint64_t repeat_base(const struct unicast *u, const struct peer *p)
{
  uint64_t trip = neap_unicast_trip(p), base = NEAP_MS(2);
  if (base < 2 * trip) base = 2 * trip;
  if (base < trip + 4 * p->rtt_spread) base = trip + 4 * p->rtt_spread;
  return base < u->xmit_interval ? base : u->xmit_interval;
}

void neap_unicast_watch_gaps(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  if (!neap_seqno_after(in->heard, in->window.hd)) {
    neap_timer_stop(&in->gap);
    neap_timer_stop(&in->repeat);
    in->asked = in->heard;
    in->pause = 0;
    return;
  }
  if (in->halted && !p->member) return;
  in->halted = false;
  if (neap_seqno_after(in->heard, in->asked))
    neap_arm(&u->layer, &in->gap, u->gap_delay);
  else
    neap_arm(&u->layer, &in->repeat, in->pause ? in->pause : repeat_base(u, p));
}

/* The application takes nothing: what would come could not be kept. */
static bool full(const struct unicast *u)
{
  return !neap_rx_space(&u->layer);
}

/* Gaps that nobody has asked for yet. */
void neap_unicast_gap_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.gap);
  struct in *in = &p->in;
  if (neap_seqno_after(in->window.hd, in->asked)) in->asked = in->window.hd;
  if (full(u))
    in->asked = in->heard;
  else
    in->asked = ask(u, p, in->asked + 1, in->heard);
  /* The rest of a wide range waits for the answers to the first part. */
  if (neap_seqno_after(in->heard, in->asked)) neap_timer_start(layer, timer, neap_unicast_trip(p));
  in->repaired = in->window.hd;
  neap_arm(layer, &in->repeat, repeat_base(u, p));
}

/* Those that were asked for and have not come. */
void neap_unicast_repeat_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.repeat);
  struct in *in = &p->in;
  uint64_t base = repeat_base(u, p);
  if (!p->member && neap_now(layer) - in->used >= u->max_retransmit_time) {
    in->halted = true; /* Until it is heard again. */
    neap_timer_stop(&in->gap);
    return;
  }
  uint64_t pause = in->window.hd != in->repaired ? base : 2 * (in->pause ? in->pause : base);
  in->pause = pause < u->xmit_interval ? pause : u->xmit_interval;
  in->repaired = in->window.hd;
  if (!full(u)) ask(u, p, in->window.hd + 1, in->asked);
  neap_timer_start(layer, timer, in->pause);
}

void neap_unicast_ask_gaps(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  if (!in->open || !neap_seqno_after(in->heard, in->window.hd) || full(u)) return;
  uint64_t looked = ask(u, p, in->window.hd + 1, in->heard);
  if (neap_seqno_after(looked, in->asked)) in->asked = looked;
  in->repaired = in->window.hd;
  neap_unicast_watch_gaps(u, p);
}

/* Reports: what is *applied*, because the application is done with it.
 *
 *     ack mode    after a share of the window, or ack_delay after the first that was not reported
 *     nak mode    after a larger share, or stable_interval after it, and what was heard of as well
 *
 * At once when a toggle is applied, soon when something comes that was reported: the report may be
 * lost. */

/* Shares of the window: an eighth is what a sender can wait for, a quarter what it can keep. */
enum { SHARE_ACK = 8, SHARE_NAK = 4 };

static void report(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  uint64_t done = in->run->applied;
  in->reported = in->run->applied;
  if (!neap_seqno_after(in->report_at, in->reported)) in->report_at = 0;
  in->risen = 0;
  u->acks_sent++;
  neap_timer_stop(&in->report);
  if (in->mode == NEAP_UNI_ACK_MODE) {
    struct neap_uni_hdr head = {
      .type = NEAP_UNI_ACK, .seqno = done, .conn = (int16_t)in->conn, .stamp = ++u->stamp};
    neap_pass_down_msg(&u->layer, neap_unicast_own(u, p, head, NEAP_NO_FC));
    return;
  }
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_STABLE,
    .conn = (int16_t)in->conn,
    .base = (int16_t)in->base,
    .epoch = in->epoch,
    .mode = in->mode,
    .stamp = ++u->stamp,
    .low = done,
    .high = in->heard};
  neap_pass_down_msg(&u->layer, m);
}

void neap_unicast_report_due(struct neap_layer *layer, struct neap_timer *timer)
{
  report((struct unicast *)layer, NEAP_CONTAINER_OF(timer, struct peer, in.report));
}

/* So much is worth a report of its own. */
static bool share(const struct unicast *u, const struct in *in)
{
  uint64_t count = in->run->applied - in->reported;
  if (in->mode == NEAP_UNI_ACK_MODE)
    return count >= u->ack_threshold || in->risen >= u->bound_bytes / SHARE_ACK;
  return count >= u->window_messages / SHARE_NAK || in->risen >= u->bound_bytes / SHARE_NAK;
}

void neap_unicast_applied(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  uint64_t delay = in->mode == NEAP_UNI_ACK_MODE ? u->ack_delay : u->stable_interval;
  bool turn = in->report_at && !neap_seqno_after(in->report_at, in->run->applied);
  if (in->run->applied != in->reported) {
    if (turn || share(u, in))
      report(u, p);
    else
      neap_arm(&u->layer, &in->report, delay);
  }
  if (in->closing) neap_unicast_forget(u, p);
}
