/* The sending half: each message gets the next number and is kept until it is reported.
 *
 *     low            high
 *     -[ ][ ][ ][ ][ ]-         freed, and room for others, up to what the peer reports
 *
 * Reports are believed once: of this connection id, and newer than all before them. */

#include "layers/unicast/unicast.h"

/* ---- the gate ---- */

void neap_unicast_publish(struct unicast *u, struct peer *p)
{
  if (!p->member) return; /* The channel refuses to send there. */
  neap_gate_set_limit(&u->layer, p->peer, p->out.freed.bytes + u->bound_bytes,
    p->out.freed.messages + u->window_messages);
}

void neap_unicast_unkept(struct unicast *u, struct neap_msg *m)
{
  if (!m->charges && !m->charge) return;
  struct peer *p = neap_unicast_peer(u, m->to);
  p->out.taken.bytes += m->charge;
  p->out.freed.bytes += m->charge;
  p->out.taken.messages += m->charges;
  p->out.freed.messages += m->charges;
  neap_unicast_publish(u, p);
}

void neap_unicast_purge(struct unicast *u, struct peer *p, uint64_t seqno)
{
  struct out *o = &p->out;
  for (uint64_t s = o->window.low + 1; !neap_seqno_after(s, seqno); s++) {
    const struct neap_msg *m = neap_window_get(&o->window, s);
    if (!m) continue;
    o->freed.bytes += m->charge;
    o->freed.messages += m->charges;
    u->unacked--;
    u->unacked_bytes -= m->len;
  }
  neap_window_purge(&o->window, seqno, true);
}

/* ---- sending ---- */

static void tell_sent(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno)
{
  m->refs++;
  neap_event_up(&u->layer, &NEAP_EVENT(sent, .msg = m, .peer = neap_peer_ref(p->peer),
                             .seqno = seqno, .conn_id = p->out.base));
}

/* Keeps it under the next number. */
static uint64_t keep(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct out *o = &p->out;
  if (!o->open) neap_unicast_open_out(u, p);
  uint64_t seqno = o->window.high + 1;
  /* The gate bounds the bytes, fragments are at least 256 bytes, and layers send little. */
  NEAP_ASSERT(neap_window_add(&o->window, seqno, m) == NEAP_ADDED);
  o->taken.bytes += m->charge;
  o->taken.messages += m->charges;
  u->unacked++;
  u->unacked_bytes += m->len;
  o->used = o->progress = neap_now(&u->layer);
  if (neap_tagged(m)) tell_sent(u, p, m, seqno);
  return seqno;
}

void neap_unicast_send(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct out *o = &p->out;
  /* Replies from other layers bypass the gate, so a peer that sends requests and never acks can
   * fill the window. Reset the connection in that case. */
  if (o->window.stored == NEAP_UNI_SEQNOS) neap_unicast_close_out(u, p, true);
  bool fresh = !o->open;
  uint64_t seqno = keep(u, p, m);
  *neap_uni_hdr_put_variant(m, &u->layer, p->form) = (struct neap_uni_hdr){
    .type = NEAP_UNI_DATA, .seqno = seqno, .conn = (int16_t)o->conn, .first = fresh || o->first};
  if (fresh) neap_unicast_mark(u, p, m);
  o->first = false;
  o->pause = 0;
  o->until = o->used + u->max_retransmit_time;
  if (!o->probe && o->mode == NEAP_UNI_ACK_MODE) { /* Else a report says nothing of the way. */
    o->probe = seqno;
    o->probe_at = o->used;
  }
  u->sent++;
  m->refs++; /* The window has it, and so has who is below. */
  if (!o->tail.armed || o->tail.background_now || neap_unicast_pressed(u, o))
    neap_unicast_watch_tail(u, p);
}

void neap_unicast_loop(struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  uint64_t seqno = keep(u, p, m);
  if (!p->in.run) p->in.run = neap_receipts_new(&u->layer, p->peer, seqno - 1);
  u->looped_back++;
  if (m->marks & NEAP_NO_LOOPBACK) {
    neap_receipt_done(p->in.run, seqno);
    return;
  }
  struct neap_msg *copy = neap_msg_clone(m);
  neap_receipt_attach(p->in.run, copy, seqno);
  if (neap_tagged(m)) {
    m->refs++;
    neap_event_up(
      &u->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(p->peer), .seqno = seqno,
                   .conn_id = p->out.base, .in_order = true, .is_new = true));
  }
  neap_batch_push(up, copy);
}

/* ---- what the peer says ---- */

bool neap_unicast_newer(struct unicast *u, struct out *o, uint32_t stamp)
{
  if (o->stamped && (int32_t)(stamp - o->stamp) <= 0) {
    u->stale++;
    return false;
  }
  o->stamped = true;
  o->stamp = stamp;
  return true;
}

void neap_unicast_reported(struct unicast *u, struct peer *p, uint64_t seqno)
{
  struct out *o = &p->out;
  uint64_t now = neap_now(&u->layer);
  if (!neap_seqno_after(seqno, o->window.low)) return;
  if (o->probe && !neap_seqno_after(o->probe, seqno)) {
    uint64_t sample = now - o->probe_at; /* Its wait for company is not the way's. */
    neap_unicast_rtt(p, sample > u->ack_delay ? sample - u->ack_delay : sample);
    o->probe = 0;
  }
  neap_unicast_purge(u, p, seqno);
  o->progress = now;
  o->pause = 0;
  if (!neap_unicast_unreported(o)) neap_timer_stop(&o->tail);
  neap_unicast_publish(u, p);
  if (!o->turn || neap_seqno_after(o->turn, seqno)) return;
  o->turn = o->turns = 0;
  neap_unicast_follow(u);
}

bool neap_unicast_acked(
  struct unicast *u, struct peer *p, uint16_t conn, uint32_t stamp, uint64_t seqno)
{
  struct out *o = &p->out;
  u->acks_received++;
  if (!o->open || conn != o->conn || neap_seqno_after(seqno, o->window.high)) {
    u->stale++;
    return false;
  }
  if (!neap_unicast_newer(u, o, stamp)) return false;
  o->heard = true;
  o->syncing = false;
  neap_unicast_reported(u, p, seqno);
  return true;
}

/* In nak mode the receiver finds what is lost at the end: it knows of less than was sent.  What
 * was sent within a round trip may still be on its way. */
void neap_unicast_stable(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *own)
{
  const struct out *o = &p->out;
  if (!neap_unicast_acked(u, p, (uint16_t)own->conn, own->stamp, own->low)) return;
  if (!neap_unicast_unreported(o) || !neap_seqno_after(o->window.high, own->high)) return;
  if (neap_now(&u->layer) - o->used > neap_unicast_trip(p)) neap_unicast_resend_tail(u, p);
}

/* What goes again: the end of the window by itself, the rest when it is asked for.
 *
 *     low            high
 *      |  unreported  |         tail: when nothing moved for a while, the highest goes again, so
 *     -[ ][ ][ ][ ][ ]-         that the receiver sees what it lacks and asks for it
 *
 * In ack mode, and in nak mode as long as the receiver was not heard, a toggle is not reported or
 * the window is half full, a while is a round trip; else it is stable_interval.  While a handshake
 * is not concluded its answer goes again instead.
 *
 * The connection id is written each time: it may be a newer one than at the first. */

static void resend(
  struct unicast *u, struct peer *p, uint64_t seqno, bool first, struct neap_batch *batch)
{
  struct out *o = &p->out;
  struct neap_msg *m = neap_msg_ref_or_clone(neap_window_get(&o->window, seqno));
  struct neap_uni_hdr head = *neap_uni_hdr_get(m, &u->layer);
  m->marks |= NEAP_SENT;
  head.conn = (int16_t)o->conn;
  head.first |= first; /* It stays true: what was reported never is unreported. */
  *neap_uni_hdr_put_variant(m, &u->layer, p->form) = head;
  if (head.first) neap_unicast_mark(u, p, m);
  if (seqno == o->probe) o->probe = 0; /* An answer could be for either. */
  neap_batch_push(batch, m);
}

void neap_unicast_say(
  struct unicast *u, struct peer *p, enum neap_uni_ext_type type, uint32_t stamp, uint32_t nonce)
{
  const struct out *o = &p->out;
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = (uint8_t)type,
    .conn = (int16_t)o->conn,
    .base = (int16_t)o->base,
    .epoch = o->epoch,
    .mode = o->mode,
    .stamp = stamp,
    .nonce = nonce,
    .low = o->window.low,
    .high = o->window.high};
  neap_pass_down_msg(&u->layer, m);
}

/* ---- the tail ---- */

bool neap_unicast_pressed(const struct unicast *u, const struct out *o)
{
  return o->mode == NEAP_UNI_NAK_MODE &&
         (o->taken.bytes - o->freed.bytes >= u->bound_bytes / 2 ||
           o->taken.messages - o->freed.messages >= u->window_messages / 2);
}

/* The receiver finds it, if it is there at all. */
static bool receiver_finds(const struct unicast *u, const struct out *o)
{
  if (o->mode == NEAP_UNI_ACK_MODE) return false;
  return o->heard && !o->turn && !neap_unicast_pressed(u, o);
}

/* Longer than the slowest report that is on its way: the round trip and the peer's ack_delay, which
 * is taken to be as our own.  A slow application makes reports late without end; xmit_interval is
 * the longest. */
static uint64_t patience(const struct unicast *u, const struct peer *p)
{
  uint64_t trip = neap_unicast_trip(p);
  uint64_t spread = 4 * p->rtt_spread > trip ? 4 * p->rtt_spread : trip;
  uint64_t wait = u->ack_delay + trip + spread;
  if (wait < u->tail_delay) wait = u->tail_delay;
  if (wait > u->xmit_interval) wait = u->xmit_interval;
  return receiver_finds(u, &p->out) ? wait + u->stable_interval : wait;
}

/* Pauses grow up to this. */
static uint64_t longest(const struct unicast *u, const struct peer *p)
{
  uint64_t most = receiver_finds(u, &p->out) ? 4 * u->stable_interval : 0;
  return most > u->xmit_interval ? most : u->xmit_interval;
}

static bool to_watch(const struct unicast *u, const struct peer *p)
{
  if (!neap_unicast_unreported(&p->out) && !p->out.syncing) return false;
  return p->member || neap_now(&u->layer) < p->out.until;
}

void neap_unicast_watch_tail(struct unicast *u, struct peer *p)
{
  struct out *o = &p->out;
  if (!to_watch(u, p) || p->peer->self) return;
  if (o->pause > longest(u, p)) o->pause = longest(u, p);
  neap_arm(&u->layer, &o->tail, o->pause ? o->pause : patience(u, p));
}

void neap_unicast_resend_tail(struct unicast *u, struct peer *p)
{
  struct out *o = &p->out;
  struct neap_batch batch = {0};
  o->progress = neap_now(&u->layer);
  /* Until it reports, the receiver may have no window: its first message opens one. */
  if (!o->heard && o->window.low + 1 != o->window.high)
    resend(u, p, o->window.low + 1, true, &batch);
  resend(u, p, o->window.high, !o->heard && o->window.low + 1 == o->window.high, &batch);
  u->tail_xmits += batch.count;
  neap_pass_down(&u->layer, &batch);
}

void neap_unicast_tail(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, out.tail);
  struct out *o = &p->out;
  uint64_t now = neap_now(layer);
  if (o->syncing && now >= o->sync_until) o->syncing = false; /* It asks again if it wants to. */
  if (!to_watch(u, p)) return;

  uint64_t pause = o->pause ? o->pause : patience(u, p), idle = now - o->progress;
  if (idle < pause) { /* Something moved meanwhile. */
    neap_timer_start(layer, timer, pause - idle);
    return;
  }
  if (o->syncing)
    neap_unicast_say(u, p, NEAP_UNI_SYNC_OK, 0, o->nonce);
  else
    neap_unicast_resend_tail(u, p);
  o->pause = 2 * pause < longest(u, p) ? 2 * pause : longest(u, p);
  o->progress = now;
  neap_timer_start(layer, timer, o->pause);
}

/* ---- what is asked for ---- */

void neap_unicast_answer(struct unicast *u, struct peer *p, uint32_t stamp)
{
  struct out *o = &p->out;
  struct neap_batch batch = {0};
  u->first_seqno_rsps_sent++;
  if (neap_unicast_unreported(o)) {
    resend(u, p, o->window.low + 1, true, &batch);
    u->xmit_rsps_sent++;
    neap_pass_down(&u->layer, &batch);
  } else if (p->peer->generation) {
    neap_unicast_say(u, p, o->open ? NEAP_UNI_EMPTY : NEAP_UNI_NONE, stamp, 0);
  } else {
    o->first = true; /* A foreign peer learns it from the next message. */
  }
}

/* The same numbers within one round trip were asked for twice by the network, not by the peer. */
static bool answered(struct unicast *u, struct peer *p, const struct neap_seqnos *it)
{
  struct out *o = &p->out;
  uint64_t now = neap_now(&u->layer), last = it->first + it->bits - 1;
  uint64_t hold = p->rtt > NEAP_MS(1) ? p->rtt : NEAP_MS(1);
  if (o->answered_at && now - o->answered_at < hold &&
      !neap_seqno_after(o->answered_from, it->first) && !neap_seqno_after(last, o->answered_to))
    return true;
  o->answered_at = now;
  o->answered_from = it->first;
  o->answered_to = last;
  return false;
}

void neap_unicast_asked(struct unicast *u, struct peer *p, const struct neap_msg *m)
{
  struct out *o = &p->out;
  struct neap_seqnos it;
  u->xmit_reqs_received++;
  if (!neap_seqnos_of(&it, m) || !it.bits) {
    u->malformed++;
    return;
  }
  if (!o->open) { /* The connection it knows is no more. */
    if (!o->numbered) return;
    struct neap_uni_hdr head = {.type = NEAP_UNI_CLOSE, .conn = (int16_t)o->conn};
    neap_pass_down_msg(&u->layer, neap_unicast_own(u, p, head, NEAP_NO_FC));
    return;
  }
  if (answered(u, p, &it)) return;

  struct neap_batch batch = {0};
  bool outside = false;
  uint64_t seqno;
  while (neap_seqnos_next(&it, &seqno)) {
    if (!neap_window_get(&o->window, seqno))
      outside = true;
    else if (batch.bytes < u->bound_bytes / 8) /* A burst would be lost as well: it asks again. */
      resend(u, p, seqno, false, &batch);
  }
  u->xmit_rsps_sent += batch.count;
  neap_pass_down(&u->layer, &batch);
  if (outside) neap_unicast_answer(u, p, 0);
}
