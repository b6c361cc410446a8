/* Connections: how they begin, end, and what is remembered of them.
 *
 *     sending     nothing -- a message --> open, the next id -- by hand, by age --> closed
 *     receiving   nothing -- a first --> open -- CLOSE, by hand, by age --> closing
 *                 -- all that was handed up is released, what was stored is gone --> remembered
 *                 -- by age --> nothing
 *
 * A memory knows the id, what was applied, and the mode: a first of that window goes on there.  A
 * first of an id that is not newer than entry or memory is a zombie of an older life. */

#include "layers/unicast/unicast.h"

#include "base/minmax.h"

struct neap_msg *neap_unicast_own(
  struct unicast *u, struct peer *p, struct neap_uni_hdr head, unsigned flags)
{
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, flags);
  *neap_uni_hdr_put_variant(m, &u->layer, p->form) = head;
  return m;
}

/* Reports wait for the application, so most samples are too long: they count little, and the short
 * ones much. */
void neap_unicast_rtt(struct peer *p, uint64_t sample)
{
  if (!sample) sample = 1; /* 0 says that nobody has measured. */
  if (!p->rtt) {
    p->rtt = sample;
    p->rtt_spread = sample / 2;
    return;
  }
  if (sample > 4 * p->rtt) sample = 4 * p->rtt;
  uint64_t off = sample > p->rtt ? sample - p->rtt : p->rtt - sample;
  p->rtt_spread = (3 * p->rtt_spread + off) / 4;
  p->rtt = sample > p->rtt ? p->rtt + off / 8 : p->rtt - off / 2;
}

/* ---- peers ---- */

struct peer *neap_unicast_peer(struct unicast *u, struct neap_peer *peer)
{
  struct neap_layer *layer = &u->layer;
  struct peer *p = neap_peer_state(layer, peer);
  if (p->peer) return p;
  p->peer = peer;
  p->mode = (uint8_t)u->retransmission;
  p->member = neap_in_view(layer->view, peer);
  p->left = neap_now(layer);
  neap_timer_init(layer, &p->out.tail, neap_unicast_tail);
  neap_timer_init(layer, &p->in.gap, neap_unicast_gap_due);
  neap_timer_init(layer, &p->in.repeat, neap_unicast_repeat_due);
  neap_timer_init(layer, &p->in.report, neap_unicast_report_due);
  neap_timer_init(layer, &p->in.ask, neap_unicast_ask_due);
  neap_timer_init_background(layer, &p->age, neap_unicast_age_due);
  /* Sends to a member start after its view, which made this state: nothing is on its way here. */
  p->out.taken = p->out.freed = neap_gate_admitted(layer, peer);
  neap_unicast_publish(u, p);
  return p;
}

static void hold(struct unicast *u, struct peer *p)
{
  p->held = true;
  neap_peer_hold(&u->layer, p->peer);
  neap_unicast_plan(u, p);
}

/* ---- the sending half ---- */

void neap_unicast_open_out(struct unicast *u, struct peer *p)
{
  struct out *o = &p->out;
  o->conn = (uint16_t)(o->numbered ? (o->conn + 1u) % NEAP_UNI_CONNS : u->first_conn_id);
  o->base = o->conn;
  o->numbered = o->open = true;
  o->heard = o->first = o->syncing = false;
  o->mode = (uint8_t)neap_unicast_mode(p);
  o->epoch = o->mode == NEAP_UNI_NAK_MODE; /* A window begins in ack mode. */
  o->pause = o->probe = o->answered_at = o->turn = 0;
  o->nonce = o->turns = 0;
  o->used = neap_now(&u->layer);
  neap_window_init(&o->window, u->first_seqno - 1, NEAP_UNI_SEQNOS);
  u->send_connections++;
  if (!p->peer->self) hold(u, p);
}

/* True: something was not reported. */
static bool stop_out(struct unicast *u, struct peer *p)
{
  struct out *o = &p->out;
  bool lost = neap_unicast_unreported(o);
  if (!o->open) return false;
  neap_unicast_purge(u, p, o->window.high);
  neap_window_deinit(&o->window);
  neap_timer_stop(&o->tail);
  o->open = o->syncing = false;
  o->turn = o->turns = 0;
  u->send_connections--;
  return lost;
}

void neap_unicast_close_out(struct unicast *u, struct peer *p, bool tell)
{
  struct out *o = &p->out;
  if (!o->open) return;
  bool lost = stop_out(u, p);
  u->send_connections_closed++;
  if (tell && p->member) { /* It may forget as well. */
    struct neap_uni_hdr head = {.type = NEAP_UNI_CLOSE, .conn = (int16_t)o->conn};
    neap_pass_down_msg(&u->layer, neap_unicast_own(u, p, head, NEAP_NO_FC));
  }
  if (lost) {
    u->resets++;
    neap_event_up(&u->layer, &NEAP_EVENT(connection_reset, .peer = neap_peer_ref(p->peer)));
  }
  neap_unicast_publish(u, p);
  neap_unicast_follow(u);
}

/* ---- the receiving half ---- */

static void stop_in(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  if (!in->open) return;
  u->buffered -= in->window.waiting;
  neap_window_deinit(&in->window);
  neap_receipts_close(in->run);
  in->run = NULL;
  in->open = in->closing = in->ended = false;
  u->receive_connections--;
  neap_timer_stop(&in->gap);
  neap_timer_stop(&in->repeat);
  neap_timer_stop(&in->report);
}

/* A window that begins there, or further up where memory says so. */
static void open_in(struct unicast *u, struct peer *p, const struct start *start)
{
  struct in *in = &p->in;
  uint64_t at = start->at;
  stop_in(u, p);
  in->mode = NEAP_UNI_ACK_MODE;
  in->epoch = 0;
  if (in->remembered && neap_conn_within(start->base, start->conn, in->old_conn)) {
    if (neap_seqno_after(in->old_applied, at)) at = in->old_applied;
    in->mode = in->old_mode;
    in->epoch = in->old_epoch;
  }
  in->remembered = false;
  in->conn = start->conn;
  in->base = start->base;
  in->open = true;
  in->heard = in->asked = in->reported = at;
  in->risen = in->pause = in->probe = in->report_at = 0;
  in->used = neap_now(&u->layer);
  neap_window_init(&in->window, at, NEAP_UNI_SEQNOS);
  in->run = neap_receipts_new(&u->layer, p->peer, at);
  u->receive_connections++;
  hold(u, p);
}

/* Everything up to `at` was reported by an earlier life of this window: goes on behind it. */
static void move_in(struct unicast *u, struct peer *p, uint64_t at)
{
  struct in *in = &p->in;
  u->window_skips++;
  u->buffered -= in->window.waiting;
  neap_window_purge(&in->window, at, true);
  u->buffered += in->window.waiting;
  neap_receipts_close(in->run); /* What is still with the application was reported before. */
  in->run = neap_receipts_new(&u->layer, p->peer, at);
  in->reported = at;
  if (in->report_at && !neap_seqno_after(in->report_at, at)) in->report_at = at + 1;
  if (neap_seqno_after(at, in->heard)) in->heard = at;
  if (neap_seqno_after(at, in->asked)) in->asked = at;
}

bool neap_unicast_over(const struct in *in, uint16_t conn)
{
  if (in->open) return conn != in->conn && !neap_conn_newer(conn, in->conn);
  return in->remembered && conn != in->old_conn && !neap_conn_newer(conn, in->old_conn);
}

void neap_unicast_begin(
  struct unicast *u, struct peer *p, const struct start *said, struct neap_batch *up)
{
  struct in *in = &p->in;
  struct start start = *said;
  if ((unsigned)(start.conn - start.base) % NEAP_UNI_CONNS >= NEAP_UNI_CONNS / 2) {
    u->malformed++;
    start.base = start.conn;
  }
  bool same = in->open && in->conn == start.conn, fresh = false;
  if (in->open && neap_conn_within(start.base, start.conn, in->conn)) {
    in->conn = start.conn; /* A handshake gave this window another id, or it is the same. */
    in->base = start.base;
    if (neap_seqno_after(start.at, in->window.hd)) move_in(u, p, start.at);
  } else {
    fresh = true;
    open_in(u, p, &start);
    neap_pass_up(&u->layer, up);
    neap_event_up(&u->layer, &NEAP_EVENT(connection_opened, .peer = neap_peer_ref(p->peer)));
  }
  neap_unicast_adopt(u, p, start.epoch, start.mode);
  /* A sender in nak mode wants to be sure that somebody is there. */
  if (fresh && in->mode == NEAP_UNI_NAK_MODE) in->report_at = in->window.hd + 1;
  neap_unicast_release(u, p, in->window.hd, up);
  /* While a handshake is on its way only that is an answer to it. */
  if (!same || (in->syncing && !in->nonce)) neap_unicast_drain(u, p, up);
}

void neap_unicast_forget(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  if (!in->open) return;
  /* A message that comes again would be taken for a new one; one that waits may have been answered
   * for, or handed up out of order. */
  bool busy = in->run->completion.outstanding || (in->window.stored && p->member && !in->ended);
  if (busy) {
    in->closing = true;
    in->used = neap_now(&u->layer);
    neap_unicast_plan(u, p);
    return;
  }
  in->remembered = true;
  in->old_conn = in->conn;
  in->old_mode = in->mode;
  in->old_epoch = in->epoch;
  in->old_applied = in->run->applied;
  in->old_until = u->conn_close_timeout ? neap_now(&u->layer) + u->conn_close_timeout : UINT64_MAX;
  u->receive_connections_closed++;
  stop_in(u, p);
  neap_unicast_plan(u, p);
}

void neap_unicast_drop_early(struct unicast *u, struct peer *p)
{
  u->buffered_early -= p->in.early.count;
  neap_batch_free(&p->in.early);
  p->in.tries = p->in.nonce = 0;
  p->in.syncing = false;
  neap_timer_stop(&p->in.ask);
}

void neap_unicast_drop_in(struct unicast *u, struct peer *p)
{
  stop_in(u, p);
  neap_unicast_drop_early(u, p);
  p->in.remembered = false;
}

/* ---- views ---- */

static void set_member(struct unicast *u, struct peer *p, bool member)
{
  if (p->member == member) return;
  p->member = member;
  if (member) {
    neap_unicast_publish(u, p);
    neap_unicast_watch_tail(u, p);
    if (p->in.open) neap_unicast_watch_gaps(u, p);
  } else { /* It is kept for a while in case it comes back, and left in peace. */
    p->left = neap_now(&u->layer);
    p->out.until = p->left;
    p->in.halted = true;
    neap_timer_stop(&p->out.tail);
    neap_timer_stop(&p->in.gap);
    neap_timer_stop(&p->in.repeat);
    neap_unicast_drop_early(u, p);
  }
  neap_unicast_plan(u, p);
}

void neap_unicast_view(struct unicast *u)
{
  struct neap_view *view = u->layer.view;
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (p->peer) set_member(u, p, neap_in_view(view, p->peer));
  }
  /* Each member has its room at the gate before the application sees the view. */
  for (uint32_t i = 0; i < view->count; i++) neap_unicast_peer(u, view->members[i]);
  neap_unicast_follow(u); /* Who left is not waited for. */
  neap_unicast_make_room(u);
}

void neap_unicast_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = state;
  if (!p->peer) return;
  stop_out(u, p);
  neap_unicast_drop_in(u, p);
  if (p->in.run) neap_receipts_close(p->in.run); /* this member's own */
  neap_timer_stop(&p->age);
  if (!peer->self) neap_gate_clear_limit(layer, peer);
}

/* age: what goes by itself, and when.
 *
 *     idle, a member   conn_expiry_timeout, then conn_close_timeout -> CLOSE sent; forgotten
 *     in no view       conn_close_timeout -> the same; RESET if something was not reported
 *     memory           conn_close_timeout after forgetting
 *     counter of ids   twice conn_close_timeout after the peer left, and everything else is gone
 *     in a crowd       all of it at once, of who is longest in no view, beyond DEPARTED_MAX
 *
 * So an id is never used again while anybody could remember it.  A member's connection with
 * messages that are not reported does not age.
 *
 * At least once begins here: who comes back after its memory is gone may get again what it applied
 * and could not report.  Shorter times free memory sooner, longer ones keep the promise longer. */

/* What is closing looks so often whether the application is done. */
#define RECHECK NEAP_S(1)

/* Each takes the slot of a stranger, and joiners need those. */
enum { DEPARTED_MAX = NEAP_NONMEMBERS_MAX / 2 };

/* When a half that was last used then may end; UINT64_MAX: never. */
static uint64_t half_end(const struct unicast *u, const struct peer *p, uint64_t used)
{
  if (!u->conn_close_timeout) return UINT64_MAX;
  if (!p->member) return neap_max(p->left, used) + u->conn_close_timeout;
  if (!u->conn_expiry_timeout) return UINT64_MAX;
  return used + u->conn_expiry_timeout + u->conn_close_timeout;
}

static uint64_t out_end(const struct unicast *u, const struct peer *p)
{
  const struct out *o = &p->out;
  if (!o->open || (p->member && neap_unicast_unreported(o))) return UINT64_MAX;
  return half_end(u, p, o->used);
}

static uint64_t in_end(const struct unicast *u, const struct peer *p)
{
  const struct in *in = &p->in;
  if (!in->open) return UINT64_MAX;
  if (in->closing) return in->used + RECHECK;
  /* A member's messages that wait for a gap are not idle: the gap is asked for. */
  if (p->member && in->window.stored) return UINT64_MAX;
  return half_end(u, p, in->used);
}

/* When the last of it goes, the counter of connection ids too. */
static uint64_t end(const struct unicast *u, const struct peer *p)
{
  if (p->member || !p->held || p->out.open || p->in.open || p->in.remembered) return UINT64_MAX;
  if (!u->conn_close_timeout) return UINT64_MAX;
  uint64_t last = neap_max(p->left, neap_max(p->out.used, p->in.used));
  return last + 2 * u->conn_close_timeout;
}

static uint64_t memory_end(const struct peer *p)
{
  return p->in.remembered ? p->in.old_until : UINT64_MAX;
}

void neap_unicast_plan(struct unicast *u, struct peer *p)
{
  if (p->peer->self) return;
  uint64_t at = neap_min(neap_min(out_end(u, p), in_end(u, p)), neap_min(memory_end(p), end(u, p)));
  uint64_t now = neap_now(&u->layer);
  if (at == UINT64_MAX)
    neap_timer_stop(&p->age);
  else
    neap_timer_start(&u->layer, &p->age, at > now ? at - now : 0);
}

void neap_unicast_expire(struct unicast *u, struct peer *p)
{
  if (!neap_unicast_unreported(&p->out)) neap_unicast_close_out(u, p, true);
  neap_unicast_forget(u, p);
}

static void let_go(struct unicast *u, struct peer *p)
{
  p->held = false;
  neap_peer_release(&u->layer, p->peer);
}

void neap_unicast_make_room(struct unicast *u)
{
  for (;;) {
    struct peer *p, *oldest = NULL;
    uint32_t departed = 0;
    neap_each_peer (&u->layer, p) {
      if (!p->held || p->member) continue;
      departed++;
      if (!oldest || p->left < oldest->left) oldest = p;
    }
    if (departed <= DEPARTED_MAX) return;
    let_go(u, oldest);
  }
}

void neap_unicast_age_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, age);
  uint64_t now = neap_now(layer);
  if (out_end(u, p) <= now) neap_unicast_close_out(u, p, true);
  if (in_end(u, p) <= now) neap_unicast_forget(u, p);
  if (memory_end(p) <= now) p->in.remembered = false;
  if (end(u, p) <= now) let_go(u, p);
  neap_unicast_plan(u, p);
}

/* sync: a receiver that lost its table finds its place again.
 *
 * What comes without an entry to go to is kept, bounded, and its sender is asked where its window
 * begins, once per sync_min_interval however much comes, until it says so.  Two ways to ask, both
 * understood by everybody:
 *
 *     timestamp                                  handshake (JGRP-1875)
 *     SEND_FIRST_SEQNO(timestamp)  ------->      SYNC(nonce, timestamp, what is known)  ------->
 *       <------- the lowest, first               the window gets a new connection id
 *                or EMPTY, or NONE                 <------- SYNC-OK(nonce, id, base, low, high)
 *                                                SYNC-ACK  ------->
 *
 * A report from before the table was lost would free what the receiver never saw.  Its timestamp is
 * older than the question's, or its connection id is another: either way it does not count.
 *
 * The window keeps its first id as base.  Who knew any of its ids keeps position and messages and
 * takes the new id only; a SYNC that names one of them reports at the same time. */

/* A foreign peer that answers no request for its first seqno is given up after so many; so is one
 * that is in no view. */
enum { TRIES = 5 };

/* Strangers are cheap to forge: all together have no more early messages than so many peers. */
enum { EARLY_PEERS = 16 };

/* Ids that one window may have, far from half of all, where older and newer could be mistaken.
 * Beyond them timestamps alone have to do. */
enum { RENAMES = 1024 };

/* ---- asking ---- */

/* Asks in a while: not before the interval is over. */
static void plan(struct unicast *u, struct peer *p, uint64_t wait)
{
  struct in *in = &p->in;
  uint64_t now = neap_now(&u->layer), next = in->asked_first + u->sync_min_interval;
  if (in->asked_first && next > now + wait) wait = next - now;
  neap_arm(&u->layer, &in->ask, wait);
}

void neap_unicast_early(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct in *in = &p->in;
  if (in->early.count >= u->max_buffered_early ||
      u->buffered_early >= EARLY_PEERS * u->max_buffered_early) {
    u->dropped_early++;
    in->syncing = true; /* It is not kept, and asked for all the same. */
    neap_msg_free(m);
  } else {
    u->buffered_early++;
    neap_batch_push(&in->early, m);
  }
  plan(u, p, u->gap_delay);
}

static void ask_by_handshake(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  int16_t conn = NEAP_UNI_NO_CONN;
  uint64_t applied = 0;
  if (in->open) {
    conn = (int16_t)in->conn;
    applied = in->run->applied;
  } else if (in->remembered) {
    conn = (int16_t)in->old_conn;
    applied = in->old_applied;
  }
  while (!in->nonce) in->nonce = (uint32_t)neap_layer_random(&u->layer, UINT32_MAX);
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_SYNC,
    .conn = conn,
    .base = conn,
    .epoch = in->epoch,
    .mode = in->mode,
    .stamp = in->stamp,
    .nonce = in->nonce,
    .low = applied};
  u->syncs_sent++;
  neap_pass_down_msg(&u->layer, m);
}

static void ask(struct unicast *u, struct peer *p)
{
  struct in *in = &p->in;
  in->tries++;
  in->stamp = ++u->stamp;
  in->asked_first = neap_now(&u->layer);
  if (u->sync == NEAP_UNI_HANDSHAKE && p->peer->generation) {
    ask_by_handshake(u, p);
  } else {
    struct neap_uni_hdr head = {.type = NEAP_UNI_FIRST, .stamp = in->stamp};
    u->first_seqno_reqs_sent++;
    neap_pass_down_msg(&u->layer, neap_unicast_own(u, p, head, NEAP_OOB | NEAP_NO_FC));
  }
  neap_timer_start(&u->layer, &in->ask, u->sync_min_interval);
}

void neap_unicast_ask_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.ask);
  struct in *in = &p->in;
  if (!in->early.first && !in->syncing) return;
  if (in->tries >= TRIES && (!p->peer->generation || !p->member)) {
    u->dropped_early += in->early.count;
    neap_unicast_drop_early(u, p);
    return;
  }
  ask(u, p);
}

void neap_unicast_sync(struct unicast *u, struct peer *p)
{
  p->in.syncing = true;
  p->in.tries = 0;
  ask(u, p);
}

/* ---- the answer ---- */

void neap_unicast_drain(struct unicast *u, struct peer *p, struct neap_batch *up)
{
  struct neap_batch early = p->in.early;
  struct neap_msg *m;
  p->in.early = (struct neap_batch){0};
  u->buffered_early -= early.count;
  neap_unicast_drop_early(u, p);
  while ((m = neap_batch_pop(&early))) {
    const struct neap_uni_hdr *head = neap_uni_hdr_get(m, &u->layer);
    if (neap_conn_within(p->in.base, p->in.conn, (uint16_t)head->conn)) {
      neap_unicast_store(u, p, m, head->seqno, up);
    } else {
      u->dropped_early++;
      neap_msg_free(m);
    }
  }
}

static struct start start_of(const struct neap_uni_ext_hdr *own, uint64_t at)
{
  return (struct start){.conn = (uint16_t)own->conn,
    .base = (uint16_t)own->base,
    .mode = own->mode,
    .epoch = own->epoch,
    .at = at};
}

void neap_unicast_empty(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *own, struct neap_batch *up)
{
  struct start start = start_of(own, own->high);
  if (neap_unicast_over(&p->in, start.conn)) {
    u->stale++;
    return;
  }
  neap_unicast_begin(u, p, &start, up);
  neap_unicast_watch_gaps(u, p);
}

void neap_unicast_none(struct unicast *u, struct peer *p, uint32_t stamp)
{
  struct in *in = &p->in;
  if ((!in->early.first && !in->syncing) || stamp != in->stamp || !in->asked_first) {
    u->stale++;
    return;
  }
  u->dropped_early += in->early.count;
  neap_unicast_drop_early(u, p);
  in->ended = in->open; /* What it knew of is no more at its sender. */
  neap_unicast_forget(u, p);
}

/* ---- the handshake, at the sender ---- */

/* The same window under the next id: reports of the ones before are of no use any more. */
static void renumber(struct out *o)
{
  if ((unsigned)(o->conn - o->base) % NEAP_UNI_CONNS >= RENAMES) return;
  o->conn = (uint16_t)((o->conn + 1u) % NEAP_UNI_CONNS);
  o->heard = false;
  o->pause = o->probe = o->answered_at = 0;
}

void neap_unicast_sync_asked(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *own)
{
  struct out *o = &p->out;
  u->syncs_received++;
  if (!own->nonce) {
    u->malformed++;
    return;
  }
  if (!neap_unicast_newer(u, o, own->stamp)) return;
  if (!o->open) {
    neap_unicast_say(u, p, NEAP_UNI_NONE, own->stamp, 0);
    return;
  }
  bool ours = own->conn >= 0 && neap_conn_within(o->base, o->conn, (uint16_t)own->conn);
  if (ours && !neap_seqno_after(own->low, o->window.high)) neap_unicast_reported(u, p, own->low);
  if (own->nonce != o->nonce) renumber(o);
  o->nonce = own->nonce;
  o->syncing = true;
  o->sync_until = neap_now(&u->layer) + u->sync_min_interval;
  o->progress = neap_now(&u->layer);
  neap_unicast_say(u, p, NEAP_UNI_SYNC_OK, own->stamp, o->nonce);
  neap_unicast_watch_tail(u, p);
}

void neap_unicast_sync_ack(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *own)
{
  struct out *o = &p->out;
  if (!o->open || !o->syncing || own->nonce != o->nonce || (uint16_t)own->conn != o->conn) {
    u->stale++;
    return;
  }
  o->syncing = false;
  o->heard = true;
  o->pause = 0;
}

/* The other way to ask. */
void neap_unicast_first_asked(struct unicast *u, struct peer *p, uint32_t stamp)
{
  u->first_seqno_reqs_received++;
  if (neap_unicast_newer(u, &p->out, stamp)) neap_unicast_answer(u, p, stamp);
}

/* ---- the handshake, at the receiver ---- */

static void conclude(struct unicast *u, struct peer *p, uint32_t nonce)
{
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_SYNC_ACK,
    .conn = (int16_t)p->in.conn,
    .base = (int16_t)p->in.base,
    .epoch = p->in.epoch,
    .mode = p->in.mode,
    .stamp = ++u->stamp,
    .nonce = nonce};
  neap_pass_down_msg(&u->layer, m);
}

void neap_unicast_sync_ok(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *own, struct neap_batch *up)
{
  struct in *in = &p->in;
  struct start start = start_of(own, own->low);
  uint64_t far = own->high - own->low;
  if (own->nonce && own->nonce == in->synced && in->open && start.conn == in->conn) {
    conclude(u, p, own->nonce); /* The last one got lost. */
    return;
  }
  if (!in->nonce || own->nonce != in->nonce || neap_unicast_over(in, start.conn)) {
    u->stale++;
    return;
  }
  if (far > NEAP_UNI_SEQNOS) {
    u->malformed++;
    return;
  }
  in->synced = in->nonce;
  neap_unicast_begin(u, p, &start, up);
  neap_unicast_drain(u, p, up);
  /* More than a sender may have sent is heard of later, when there is room. */
  if (far > 2 * u->window_messages) far = 2 * u->window_messages;
  if (neap_seqno_after(own->low + far, in->heard)) in->heard = own->low + far;
  neap_unicast_ask_gaps(u, p);
  conclude(u, p, in->synced);
}
