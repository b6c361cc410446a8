/* Resynchronization, opening, closing and expiry of unicast connections.
 *
 * Resynchronization (JGRP-1875). A receiver that has lost its state gets messages of an unknown
 * connection, and must ask the sender where to start. If the answer is 101 and a delayed ack for
 * 560 then arrives, the sender must not purge 101 to 560: the receiver now awaits them. Nor may
 * each message cause a request, and each request a copy of the whole window. The receiver therefore
 * asks once per sync_min_interval, and the sender answers with one message. Acks and requests have
 * timestamps from one counter, so the sender can reject an ack that precedes a request. With the
 * receiver's parameter `sync` set to handshake, the id changes too.
 *
 *     sync = timestamp (default)             sync = handshake (between Neap members)
 *     --> SEND_FIRST_SEQNO(timestamp)        --> SYNC(nonce, timestamp, known id, applied)
 *     <-- lowest unacked DATA (first),       <-- SYNC_OK(nonce, new id, base, low, high),
 *         EMPTY or NONE                          or NONE
 *                                            --> SYNC_ACK(nonce)
 *
 * 1. neap_unicast_on_data() (receiver.c) passes the message to neap_unicast_buffer_early().
 * 2. After gap_delay, on_sync_timer() calls request_sync(), and repeats that until it is answered.
 * 3. The sender runs neap_unicast_on_send_first() and neap_unicast_send_window_start() (sender.c).
 *    In a handshake it runs neap_unicast_on_sync(), which calls advance_conn_id() once per nonce.
 * 4. neap_unicast_on_data(), neap_unicast_on_empty() or neap_unicast_on_sync_ok() opens the window
 *    with neap_unicast_on_window_start(), and drain_early() adds the buffered messages.
 * 5. neap_unicast_on_tail_timer() (sender.c) repeats SYNC_OK for up to sync_min_interval, until
 *    neap_unicast_on_sync_ack() or an ack with the new id confirms it.
 * 6. neap_unicast_on_ack() (sender.c) counts the delayed ack as `stale`, by its id or timestamp.
 *
 * A handshake gives the connection a new id but keeps its messages. SYNC_OK carries the original id
 * as `base`. A receiver that knows any id from `base` onwards is still on the same connection, so
 * it keeps its position and buffer. The `applied` seqno in its SYNC then counts as an ack.
 *
 * A HIGHEST of an unknown connection and the operation sync_now also cause a request. A receiver
 * can recover without one, too: the sender tells it where to start if it NAKs a purged message, and
 * in each announcement until the first ack of a connection.
 *
 * The life of a connection:
 *
 *     outgoing   closed --send--> open (next id) --expiry or close operation--> closed
 *
 *     incoming   none --first seqno known--> open --CLOSE, expiry or close operation--> closing
 *                closing --all messages processed--> tombstone
 *
 * A tombstone records the id, applied seqno and mode of a closed incoming connection. If the sender
 * continues that connection, the receiver resumes there and delivers no duplicates. Messages with
 * an id older than the open connection or the tombstone are dropped.
 *
 * Expiry. A member's connection never expires while it holds unacked or buffered messages.
 *
 *     connection of a member      idle for conn_expiry_timeout + conn_close_timeout
 *     connection of a non-member  idle and outside the view for conn_close_timeout
 *     rejection of older ids      conn_close_timeout after the close
 *     peer state                  idle and outside the view for 2 * conn_close_timeout
 *
 * The two ends expire independently: a sender that is paused or cut off can resume a connection
 * after any length of time. The tombstone is therefore archived with no time limit when the peer's
 * state is freed. It is lost only after NEAP_ARCHIVE_MAX other peers have been freed.
 *
 * Invariant: each connection to a peer has a newer id than the previous one, even if the peer's
 * state was freed in between. Otherwise the peer would drop new messages, such as those that merge
 * a partition, as duplicates. */

#include "layers/unicast/unicast.h"

/* Interval between attempts to close a connection that still has unprocessed messages. This is a
 * fallback: the close is also retried whenever the application has processed a message. */
#define CLOSE_RETRY_INTERVAL NEAP_S(1)

enum {
  /* Maximum number of non-members whose connection state is retained. The peer table holds at most
   * NEAP_NONMEMBERS_MAX non-members, and half of those entries are left free for joiners. */
  DEPARTED_MAX = NEAP_NONMEMBERS_MAX / 2,
  /* Maximum number of times to ask for the first seqno if the peer may never respond: it is not a
   * member, or cannot report an empty window. Its buffered messages are then dropped. A guess. */
  MAX_SYNC_ATTEMPTS = 5,
  /* Messages per peer that are buffered until their connection is open. Further ones are dropped
   * and retransmitted later, so the value only saves traffic. A guess. */
  MAX_EARLY = 64,
  /* The same for all peers together. Without it, forged source addresses could exhaust memory. */
  MAX_EARLY_TOTAL = 16 * MAX_EARLY,
  /* A resynchronization handshake increments the connection id, to invalidate old acks. Ids wrap
   * around and would compare wrongly after too many increments, so a connection gets at most this
   * many. After that the id stays the same, and old acks are recognized by their timestamps. */
  MAX_ID_CHANGES = 1024,
};

static neap_timer_fn on_sync_timer, on_expiry_timer;
static void drain_early(struct unicast *u, struct peer *p, struct neap_batch *up);
static void evict_departed(struct unicast *u);

struct neap_msg *neap_unicast_new_control(
  struct unicast *u, struct peer *p, struct neap_uni_hdr hdr, unsigned flags)
{
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, flags);
  *neap_uni_hdr_put_form(m, &u->layer, p->form) = hdr;
  return m;
}

/* ---- Peers ---- */

struct peer *neap_unicast_peer(struct unicast *u, struct neap_peer *peer)
{
  struct neap_layer *layer = &u->layer;
  struct peer *p = neap_peer_state(layer, peer);
  if (p->peer) return p;
  p->peer = peer;
  p->form = (uint8_t)u->params.protocol;
  p->mode = (uint8_t)u->params.retransmission;
  p->is_member = neap_in_view(layer->view, peer);
  p->left_at = neap_now(layer);
  p->in.has_tombstone = neap_archive_take(&u->tombstones, peer, &p->in.tombstone);
  neap_timer_init(layer, &p->out.announcer.timer, neap_unicast_on_tail_timer);
  neap_gaps_init(&p->in.gaps, &u->repair, &p->in.window, peer);
  neap_timer_init(layer, &p->in.ack_timer, neap_unicast_on_ack_timer);
  neap_timer_init(layer, &p->in.sync_timer, on_sync_timer);
  neap_timer_init_background(layer, &p->expiry_timer, on_expiry_timer);
  /* The window's totals start where those of the gate (core/gate.h) did when the peer joined. */
  if (!p->is_member) p->out.charged = p->out.freed = neap_gate_admitted(layer, peer);
  neap_pacer_init(&p->pacer, layer, &neap_unicast_pacer_ops, &u->params.congestion);
  for (unsigned i = 0; layer->stack->names.keeps_unresolved && i < layer->position; i++)
    p->pacer.counted_headers |= layer->stack->layers[i]->hdr_mask;
  neap_unicast_update_limits(u, p);
  return p;
}

/* Keeps the peer's state until it expires, even if the peer is not in the view. */
static void hold_peer(struct unicast *u, struct peer *p)
{
  p->held = true;
  neap_peer_hold(&u->layer, p->peer);
  neap_unicast_schedule_expiry(u, p);
}

/* ---- Outgoing connections ---- */

static uint16_t next_conn_id(const struct unicast *u, const struct send_conn *out)
{
  return (out->was_opened ? out->conn + 1u : u->params.first_conn_id + u->conn_offset) %
         NEAP_UNI_CONNS;
}

void neap_unicast_open_send(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  out->conn = next_conn_id(u, out);
  out->base = out->conn;
  out->was_opened = out->open = true;
  out->confirmed = out->mark_next_first = out->syncing = false;
  out->mode = (uint8_t)neap_unicast_send_mode(p);
  /* The epoch counts the connection's switches between ack and nak mode. Receivers assume ack mode
   * at epoch 0, so starting in nak mode counts as one switch. */
  out->epoch = out->mode == NEAP_UNI_NAK_MODE;
  out->rtt_seqno = out->mode_seqno = out->announcer.requested_seqno = 0;
  out->nonce = out->unacked_modes = 0;
  out->last_used = neap_now(&u->layer);
  neap_window_init(&out->window, u->params.first_seqno - 1, NEAP_UNI_SEQNOS);
  out->last_foreground = out->window.low;
  u->metrics.send_connections++;
  if (!p->peer->self) hold_peer(u, p);
}

/* Frees the send window, if any. Returns true if it held unacked messages. */
static bool free_send_window(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  bool lost = neap_unicast_has_unacked(out);
  if (!out->open) return false;
  neap_unicast_purge(u, p, out->window.high);
  neap_window_deinit(&out->window);
  neap_timer_stop(&out->announcer.timer);
  out->open = out->syncing = false;
  out->mode_seqno = out->unacked_modes = 0;
  u->metrics.send_connections--;
  return lost;
}

void neap_unicast_report_reset(struct unicast *u, struct peer *p)
{
  u->metrics.resets++;
  neap_event_up(&u->layer, &NEAP_EVENT(connection_reset, .peer = neap_peer_ref(p->peer)));
}

void neap_unicast_close_send(struct unicast *u, struct peer *p, bool notify_peer)
{
  struct send_conn *out = &p->out;
  neap_unicast_absorb_waiting(u, p);
  if (!out->open) return;
  bool lost = free_send_window(u, p);
  u->metrics.send_connections_closed++;
  if (notify_peer && p->is_member) {
    struct neap_uni_hdr hdr = {.type = NEAP_UNI_CLOSE, .conn = (int16_t)out->conn};
    neap_pass_down_msg(&u->layer, neap_unicast_new_control(u, p, hdr, NEAP_NO_FC));
  }
  if (lost) neap_unicast_report_reset(u, p);
  neap_pacer_run(&p->pacer); /* Updates the gate and resumes probing. */
  neap_mode_switch_update(&u->mode_switch);
}

/* ---- Incoming connections ---- */

static void free_recv_window(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  if (!in->open) return;
  u->metrics.buffered -= in->window.waiting;
  neap_window_deinit(&in->window);
  neap_receipts_close(in->receipts);
  in->receipts = NULL;
  in->open = in->closing = in->sender_closed = false;
  u->metrics.receive_connections--;
  neap_gaps_reset(&in->gaps);
  neap_timer_stop(&in->ack_timer);
}

/* Opens a new receive window at `start`. If this member closed the same connection earlier, the
 * window resumes after the last processed message, so that nothing is delivered twice. */
static void open_recv(struct unicast *u, struct peer *p, const struct window_start *start)
{
  struct recv_conn *in = &p->in;
  uint64_t low = start->low;
  free_recv_window(u, p);
  in->mode = NEAP_UNI_ACK_MODE;
  in->epoch = 0;
  if (in->has_tombstone && conn_in_range(start->base, start->conn, in->tombstone.conn)) {
    if (neap_seqno_after(in->tombstone.applied, low)) low = in->tombstone.applied;
    in->mode = in->tombstone.mode;
    in->epoch = in->tombstone.epoch;
  }
  in->has_tombstone = false;
  in->conn = start->conn;
  in->base = start->base;
  in->open = true;
  in->highest_acked = in->last_foreground = low;
  in->bytes_since_ack = in->ack_at_seqno = 0;
  in->last_used = neap_now(&u->layer);
  neap_window_init(&in->window, low, NEAP_UNI_SEQNOS);
  neap_gaps_reset(&in->gaps);
  in->receipts = neap_receipts_new(&u->layer, p->peer, low);
  u->metrics.receive_connections++;
  hold_peer(u, p);
}

/* Advances the receive window to `low`. The sender has purged the messages up to there, because
 * this member acked them before it lost its receive state. */
static void skip_to(struct unicast *u, struct peer *p, uint64_t low)
{
  struct recv_conn *in = &p->in;
  u->metrics.window_skips++;
  u->metrics.buffered -= in->window.waiting;
  neap_window_purge(&in->window, low);
  u->metrics.buffered += in->window.waiting;
  neap_gaps_on_skip(&in->gaps);
  /* Stop tracking the messages that are still being processed; they have been acked already. */
  neap_receipts_close(in->receipts);
  in->receipts = neap_receipts_new(&u->layer, p->peer, low);
  in->highest_acked = in->last_foreground = low;
  if (in->ack_at_seqno && !neap_seqno_after(in->ack_at_seqno, low)) in->ack_at_seqno = low + 1;
  neap_event_up(
    &u->layer, &NEAP_EVENT(unicasts_skipped, .peer = neap_peer_ref(p->peer), .seqno = low));
}

bool neap_unicast_is_stale_conn(const struct recv_conn *in, uint16_t conn)
{
  if (in->open) return conn != in->conn && !conn_is_newer(conn, in->conn);
  return in->has_tombstone && in->tombstone.expires_at && conn != in->tombstone.conn &&
         !conn_is_newer(conn, in->tombstone.conn);
}

void neap_unicast_on_window_start(
  struct unicast *u, struct peer *p, const struct window_start *announced, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct window_start start = *announced;
  if ((unsigned)(start.conn - start.base) % NEAP_UNI_CONNS >= NEAP_UNI_CONNS / 2) {
    u->metrics.malformed++;
    start.base = start.conn;
  }
  bool same_id = in->open && in->conn == start.conn, is_new = false;
  if (in->open && conn_in_range(start.base, start.conn, in->conn)) {
    in->conn = start.conn; /* Same connection, but a handshake may have changed its id. */
    in->base = start.base;
    if (neap_seqno_after(start.low, in->window.hd)) {
      neap_pass_up(&u->layer, up);
      skip_to(u, p, start.low);
    }
  } else {
    /* Resuming at the tombstone neither loses nor repeats a message, so it raises no event. */
    bool is_resumed = in->has_tombstone &&
                      conn_in_range(start.base, start.conn, in->tombstone.conn) &&
                      !neap_seqno_after(start.low, in->tombstone.applied);
    is_new = true;
    open_recv(u, p, &start);
    neap_pass_up(&u->layer, up);
    if (!is_resumed)
      neap_event_up(&u->layer, &NEAP_EVENT(connection_changed, .peer = neap_peer_ref(p->peer)));
  }
  neap_unicast_adopt_mode(u, p, start.epoch, start.mode);
  /* Acks are normally infrequent in nak mode. Ack the first message of a new connection promptly
   * anyway, because the sender keeps announcing its start until it receives an ack. */
  if (is_new && in->mode == NEAP_UNI_NAK_MODE) in->ack_at_seqno = in->window.hd + 1;
  neap_unicast_deliver_ready(u, p, in->window.hd, up);
  neap_gaps_update(&in->gaps);
  /* The starting seqno is now known, so stop asking for it and process the messages that were
   * buffered meanwhile. However, a handshake in progress (nonce != 0) continues until the sender
   * replies with SYNC_OK or announces a new connection id. */
  if (!same_id || (in->syncing && !in->nonce)) drain_early(u, p, up);
}

/* Records the position of the open connection. If a former member's OOB message was delivered ahead
 * of a gap, the gap is given up: resuming before it would deliver that message twice. */
static void set_tombstone(struct recv_conn *in)
{
  uint64_t last = in->window.high;
  for (; neap_seqno_after(last, in->window.hd); last--) {
    const struct neap_msg *m = neap_window_get(&in->window, last);
    if (m && neap_oob(m)) break;
  }
  in->has_tombstone = true;
  in->tombstone =
    (struct tombstone){.conn = in->conn, .mode = in->mode, .epoch = in->epoch, .applied = last};
}

void neap_unicast_close_recv(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  if (!in->open) return;
  /* Postpone the close while the application is processing a message. A closed connection remembers
   * only fully processed messages, so that message could be delivered again. Also postpone it while
   * messages are buffered: discarding them could lose a message that rsvp has acked, or cause an
   * OOB message to be delivered twice. */
  bool busy = in->receipts->completion.outstanding ||
              (in->window.stored && p->is_member && !in->sender_closed);
  if (busy) {
    in->closing = true;
    in->last_used = neap_now(&u->layer);
    neap_unicast_schedule_expiry(u, p);
    return;
  }
  set_tombstone(in);
  in->tombstone.expires_at =
    u->params.conn_close_timeout ? neap_now(&u->layer) + u->params.conn_close_timeout : UINT64_MAX;
  u->metrics.receive_connections_closed++;
  free_recv_window(u, p);
  neap_unicast_schedule_expiry(u, p);
}

/* Frees the messages buffered for an unknown connection and stops asking for its first seqno. */
static void cancel_sync(struct unicast *u, struct peer *p)
{
  u->metrics.buffered_early -= p->in.early.count;
  neap_batch_free(&p->in.early);
  p->in.sync_attempts = p->in.nonce = 0;
  p->in.syncing = false;
  neap_timer_stop(&p->in.sync_timer);
}

void neap_unicast_discard_recv(struct unicast *u, struct peer *p)
{
  free_recv_window(u, p);
  cancel_sync(u, p);
  p->in.has_tombstone = false;
}

/* ---- Views ---- */

static void set_member(struct unicast *u, struct peer *p, bool is_member)
{
  if (p->is_member == is_member) return;
  p->is_member = is_member;
  neap_unicast_absorb_waiting(u, p);
  neap_unicast_update_limits(u, p);
  if (is_member) {
    neap_unicast_update_tail_timer(u, p);
  } else { /* Stop all retransmission, but keep the windows in case the peer returns. */
    p->left_at = neap_now(&u->layer);
    p->out.xmit_deadline = p->in.nak_deadline = p->left_at;
    neap_timer_stop(&p->out.announcer.timer);
    cancel_sync(u, p);
  }
  neap_gaps_update(&p->in.gaps);
  neap_unicast_schedule_expiry(u, p);
}

/* Creates the missing state of a joining or leaving peer if the gate has admitted messages to it.
 * They are from before it joined, or were still in the layers above when it left. */
static void match_gate(struct unicast *u, struct neap_peer *peer)
{
  if (!neap_gate_is_open(&u->layer, peer)) return;
  struct neap_gate_position admitted = neap_gate_admitted(&u->layer, peer);
  if (!admitted.messages || neap_peer_state_find(&u->layer, peer)) return;
  struct peer *p = neap_unicast_peer(u, peer);
  p->out.charged = p->out.freed = p->is_member ? admitted : (struct neap_gate_position){0};
  neap_unicast_update_gate(u, p);
}

void neap_unicast_on_view(struct unicast *u)
{
  struct neap_view *view = u->layer.view;
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (p->peer) set_member(u, p, neap_in_view(view, p->peer));
  }
  for (uint32_t i = 0; i < view->joined_count; i++) match_gate(u, view->joined[i]);
  for (uint32_t i = 0; i < view->left_count; i++) match_gate(u, view->left[i]);
  neap_unicast_limit_new_peers(u);
  /* A pending switch between ack and nak mode no longer needs acks from members that have left, so
   * it may now be complete. */
  neap_mode_switch_update(&u->mode_switch);
  evict_departed(u);
}

/* Saves what is needed if the peer returns after its state has been freed. */
static void archive_peer(struct unicast *u, struct peer *p)
{
  uint16_t offset = (next_conn_id(u, &p->out) - u->params.first_conn_id) % NEAP_UNI_CONNS;
  if (conn_is_newer(offset, u->conn_offset)) u->conn_offset = offset;
  if (p->in.open) set_tombstone(&p->in);
  p->in.tombstone.expires_at = 0;
  if (p->in.has_tombstone)
    neap_archive_put(&u->tombstones, p->peer, &p->in.tombstone, sizeof p->in.tombstone);
}

void neap_unicast_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = state;
  if (!p->peer) return;
  if (layer->open) archive_peer(u, p);
  neap_pacer_clear(&p->pacer);
  free_send_window(u, p);
  neap_unicast_discard_recv(u, p);
  neap_gaps_reset(&p->in.gaps); /* A checkpoint is recorded even without a receive window. */
  /* in.receipts tracks which messages the application has processed, and is normally freed with the
   * receive window. The local member has no receive window, so free its tracker here. */
  if (p->in.receipts) neap_receipts_close(p->in.receipts);
  neap_timer_stop(&p->expiry_timer);
  if (!peer->self) neap_gate_clear_limit(layer, peer);
}

/* ---- Expiry ---- */

/* Returns the expiry time of a connection that has been idle since `last_used`. Returns UINT64_MAX
 * (never) if conn_close_timeout is 0, or if the peer is a member and conn_expiry_timeout is 0. */
static uint64_t idle_expiry(const struct unicast *u, const struct peer *p, uint64_t last_used)
{
  if (!u->params.conn_close_timeout) return UINT64_MAX;
  if (!p->is_member) return neap_max(p->left_at, last_used) + u->params.conn_close_timeout;
  if (!u->params.conn_expiry_timeout) return UINT64_MAX;
  return last_used + u->params.conn_expiry_timeout + u->params.conn_close_timeout;
}

static uint64_t send_expiry(const struct unicast *u, const struct peer *p)
{
  const struct send_conn *out = &p->out;
  if (!out->open || p->pacer.queue.first || (p->is_member && neap_unicast_has_unacked(out)))
    return UINT64_MAX;
  return idle_expiry(u, p, out->last_used);
}

static uint64_t recv_expiry(const struct unicast *u, const struct peer *p)
{
  const struct recv_conn *in = &p->in;
  if (!in->open) return UINT64_MAX;
  if (in->closing) return in->last_used + CLOSE_RETRY_INTERVAL;
  /* A connection with buffered messages is not idle: its gap is still being repaired. */
  if (p->is_member && in->window.stored) return UINT64_MAX;
  return idle_expiry(u, p, in->last_used);
}

static uint64_t tombstone_expiry(const struct peer *p)
{
  const struct recv_conn *in = &p->in;
  return in->has_tombstone && in->tombstone.expires_at ? in->tombstone.expires_at : UINT64_MAX;
}

/* Returns the time at which a non-member's remaining state expires. */
static uint64_t peer_expiry(const struct unicast *u, const struct peer *p)
{
  if (p->is_member || !p->held || p->out.open || p->in.open || tombstone_expiry(p) != UINT64_MAX)
    return UINT64_MAX;
  if (!u->params.conn_close_timeout) return UINT64_MAX;
  uint64_t last = neap_max(p->left_at, neap_max(p->out.last_used, p->in.last_used));
  return last + 2 * u->params.conn_close_timeout;
}

void neap_unicast_schedule_expiry(struct unicast *u, struct peer *p)
{
  if (p->peer->self) return;
  uint64_t expiry = neap_min(neap_min(send_expiry(u, p), recv_expiry(u, p)),
    neap_min(tombstone_expiry(p), peer_expiry(u, p)));
  uint64_t now = neap_now(&u->layer);
  if (expiry == UINT64_MAX)
    neap_timer_stop(&p->expiry_timer);
  else
    neap_timer_start(&u->layer, &p->expiry_timer, expiry > now ? expiry - now : 0);
}

void neap_unicast_expire(struct unicast *u, struct peer *p)
{
  if (!neap_unicast_has_unacked(&p->out) && !p->pacer.queue.first)
    neap_unicast_close_send(u, p, true);
  neap_unicast_close_recv(u, p);
}

/* Asks the layers above to free a non-member's messages that wait for later ones. */
static void emit_expired(struct unicast *u, struct peer *p)
{
  if (p->is_member || !p->in.open || !p->in.receipts->completion.outstanding) return;
  neap_event_up(&u->layer, &NEAP_EVENT(connection_changed, .peer = neap_peer_ref(p->peer)));
}

static void release_peer(struct unicast *u, struct peer *p)
{
  emit_expired(u, p);
  p->held = false;
  neap_peer_release(&u->layer, p->peer);
}

void neap_unicast_retire(struct unicast *u, struct peer *p)
{
  if (!unacked_charge(p)) free_send_window(u, p); /* It has only challenges, which are no loss. */
  p->is_current_address = false;
  neap_unicast_close_send(u, p, false);
  neap_unicast_close_recv(u, p);
  release_peer(u, p);
}

/* Frees the state of non-members, earliest leaver first, until at most DEPARTED_MAX remain. */
static void evict_departed(struct unicast *u)
{
  for (;;) {
    struct peer *p, *oldest = NULL;
    uint32_t departed = 0;
    neap_each_peer (&u->layer, p) {
      if (!p->held || p->is_member) continue;
      departed++;
      if (!oldest || p->left_at < oldest->left_at) oldest = p;
    }
    if (departed <= DEPARTED_MAX) return;
    release_peer(u, oldest);
  }
}

static void on_expiry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, expiry_timer);
  uint64_t now = neap_now(layer);
  if (p->is_current_address) return;
  if (send_expiry(u, p) <= now) neap_unicast_close_send(u, p, true);
  if (recv_expiry(u, p) <= now) {
    emit_expired(u, p);
    neap_unicast_close_recv(u, p);
  }
  if (tombstone_expiry(p) <= now) p->in.tombstone.expires_at = 0;
  if (peer_expiry(u, p) <= now) release_peer(u, p);
  neap_unicast_schedule_expiry(u, p);
}

/* ---- Resynchronization ---- */

/* Schedules a request for the sender's first seqno after `wait`, but at least sync_min_interval
 * after the previous one. */
static void schedule_sync(struct unicast *u, struct peer *p, uint64_t wait)
{
  struct recv_conn *in = &p->in;
  uint64_t now = neap_now(&u->layer), next = in->last_sync_at + u->params.sync_min_interval;
  if (in->last_sync_at && next > now + wait) wait = next - now;
  arm_timer(&u->layer, &in->sync_timer, wait);
}

void neap_unicast_buffer_early(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  struct recv_conn *in = &p->in;
  if (in->early.count >= MAX_EARLY || u->metrics.buffered_early >= MAX_EARLY_TOTAL) {
    u->metrics.dropped_early++;
    in->syncing = true; /* Ask for the sender's first seqno even if nothing is buffered. */
    neap_msg_free(m);
  } else {
    u->metrics.buffered_early++;
    neap_batch_push(&in->early, m);
  }
  schedule_sync(u, p, u->repair.gap_delay);
}

static void send_sync(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  int16_t conn = NEAP_UNI_NO_CONN;
  uint64_t applied = 0;
  if (in->open) {
    conn = (int16_t)in->conn;
    applied = in->receipts->applied;
  } else if (in->has_tombstone) {
    conn = (int16_t)in->tombstone.conn;
    applied = in->tombstone.applied;
  }
  while (!in->nonce) in->nonce = (uint32_t)neap_layer_random(&u->layer, UINT32_MAX);
  struct neap_uni_ext_hdr ext = {.type = NEAP_UNI_SYNC,
    .conn = conn,
    .base = conn,
    .epoch = in->epoch,
    .mode = in->mode,
    .stamp = in->stamp,
    .nonce = in->nonce,
    .low = applied};
  u->metrics.syncs_sent++;
  neap_pass_down_msg(&u->layer, neap_unicast_new_ext(p, ext));
}

static void request_sync(struct unicast *u, struct peer *p)
{
  struct recv_conn *in = &p->in;
  in->sync_attempts++;
  in->stamp = ++u->stamp;
  in->last_sync_at = neap_now(&u->layer);
  if (u->params.sync == NEAP_UNI_HANDSHAKE && peer_can(p->peer, USE_EXTENSION)) {
    send_sync(u, p);
  } else {
    struct neap_uni_hdr hdr = {.type = NEAP_UNI_SEND_FIRST_SEQNO, .stamp = in->stamp};
    u->metrics.first_seqno_reqs_sent++;
    neap_pass_down_msg(&u->layer, neap_unicast_new_control(u, p, hdr, NEAP_OOB | NEAP_NO_FC));
  }
  neap_timer_start(&u->layer, &in->sync_timer, u->params.sync_min_interval);
}

static void on_sync_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, in.sync_timer);
  struct recv_conn *in = &p->in;
  if (!in->early.first && !in->syncing) return;
  if (in->sync_attempts >= MAX_SYNC_ATTEMPTS &&
      (!peer_can(p->peer, USE_EXTENSION) || !p->is_member)) {
    u->metrics.dropped_early += in->early.count;
    cancel_sync(u, p);
    return;
  }
  request_sync(u, p);
}

void neap_unicast_sync_now(struct unicast *u, struct peer *p)
{
  p->in.syncing = true;
  p->in.sync_attempts = 0;
  request_sync(u, p);
}

/* Called once the incoming connection is open. Stops asking the sender for its first seqno, and
 * moves the messages that arrived too early into the receive window. Drops those that belong to
 * another connection. Appends deliverable messages to `up`. */
static void drain_early(struct unicast *u, struct peer *p, struct neap_batch *up)
{
  struct neap_batch early = p->in.early;
  struct neap_msg *m;
  p->in.early = (struct neap_batch){0};
  u->metrics.buffered_early -= early.count;
  cancel_sync(u, p);
  while ((m = neap_batch_pop(&early))) {
    const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
    if (conn_in_range(p->in.base, p->in.conn, (uint16_t)hdr->conn)) {
      neap_unicast_store(u, p, m, hdr->seqno, up);
    } else {
      u->metrics.dropped_early++;
      neap_msg_free(m);
    }
  }
}

static struct window_start window_start_of(const struct neap_uni_ext_hdr *ext, uint64_t low)
{
  return (struct window_start){.conn = (uint16_t)ext->conn,
    .base = (uint16_t)ext->base,
    .mode = ext->mode,
    .epoch = ext->epoch,
    .low = low};
}

void neap_unicast_on_empty(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up)
{
  struct window_start start = window_start_of(ext, ext->high);
  if (neap_unicast_is_stale_conn(&p->in, start.conn)) {
    u->metrics.stale++;
    return;
  }
  neap_unicast_on_window_start(u, p, &start, up);
}

void neap_unicast_on_highest(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct window_start start = window_start_of(ext, ext->low);
  if (!is_current_conn(in, start.conn) && neap_unicast_is_stale_conn(in, start.conn)) {
    u->metrics.stale++;
    return;
  }
  if (ext->first && (start.conn == in->conn || !is_current_conn(in, start.conn)))
    neap_unicast_on_window_start(u, p, &start, up);
  if (!is_current_conn(in, start.conn)) {
    in->syncing = true;
    schedule_sync(u, p, u->repair.gap_delay);
    return;
  }
  neap_unicast_learn_seqno(u, p, ext->high, true);
  if (ext->wants_ack) neap_unicast_on_ack_request(u, p, ext->high);
}

void neap_unicast_on_none(struct unicast *u, struct peer *p, uint32_t stamp)
{
  struct recv_conn *in = &p->in;
  if ((!in->early.first && !in->syncing) || stamp != in->stamp || !in->last_sync_at) {
    u->metrics.stale++;
    return;
  }
  u->metrics.dropped_early += in->early.count;
  cancel_sync(u, p);
  in->sender_closed = in->open;
  neap_unicast_close_recv(u, p);
}

/* Increments the id of the open connection, so that acks still in flight under the old id will be
 * ignored. Does nothing if the id has already changed MAX_ID_CHANGES times. */
static void advance_conn_id(struct send_conn *out)
{
  if ((unsigned)(out->conn - out->base) % NEAP_UNI_CONNS >= MAX_ID_CHANGES) return;
  out->conn = (uint16_t)((out->conn + 1u) % NEAP_UNI_CONNS);
  out->confirmed = false;
  out->rtt_seqno = 0;
}

void neap_unicast_on_sync(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext)
{
  struct send_conn *out = &p->out;
  u->metrics.syncs_received++;
  if (!ext->nonce) {
    u->metrics.malformed++;
    return;
  }
  if (!neap_unicast_accept_stamp(u, out, ext->stamp)) return;
  if (!out->open) {
    neap_unicast_send_status(u, p, NEAP_UNI_NONE, ext->stamp, 0);
    return;
  }
  bool same_conn = ext->conn >= 0 && conn_in_range(out->base, out->conn, (uint16_t)ext->conn);
  if (same_conn && !neap_seqno_after(ext->low, out->window.high))
    neap_unicast_apply_ack(u, p, ext->low);
  /* A repeated SYNC must not extend the deadline, or SYNC_OK would displace announcements. */
  if (ext->nonce != out->nonce) {
    advance_conn_id(out);
    out->sync_deadline = neap_now(&u->layer) + u->params.sync_min_interval;
    neap_announcer_reset(&out->announcer);
  }
  out->nonce = ext->nonce;
  out->syncing = true;
  neap_unicast_send_status(u, p, NEAP_UNI_SYNC_OK, ext->stamp, out->nonce);
  neap_unicast_update_tail_timer(u, p);
}

void neap_unicast_on_sync_ack(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext)
{
  struct send_conn *out = &p->out;
  if (!out->open || !out->syncing || ext->nonce != out->nonce || (uint16_t)ext->conn != out->conn) {
    u->metrics.stale++;
    return;
  }
  out->syncing = false;
  out->confirmed = true;
  neap_announcer_reset(&out->announcer);
}

void neap_unicast_on_send_first(struct unicast *u, struct peer *p, uint32_t stamp)
{
  u->metrics.first_seqno_reqs_received++;
  if (!neap_unicast_accept_stamp(u, &p->out, stamp)) return;
  neap_unicast_send_window_start(u, p, stamp);
  /* The peer could not use earlier announcements, and may lack the later messages too. */
  if (takes_announcements(p) && p->out.window.stored > 1) neap_unicast_announce(u, p);
}

static void send_sync_ack(struct unicast *u, struct peer *p, uint32_t nonce)
{
  struct neap_uni_ext_hdr ext = {.type = NEAP_UNI_SYNC_ACK,
    .conn = (int16_t)p->in.conn,
    .base = (int16_t)p->in.base,
    .epoch = p->in.epoch,
    .mode = p->in.mode,
    .stamp = ++u->stamp,
    .nonce = nonce};
  neap_pass_down_msg(&u->layer, neap_unicast_new_ext(p, ext));
}

void neap_unicast_on_sync_ok(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up)
{
  struct recv_conn *in = &p->in;
  struct window_start start = window_start_of(ext, ext->low);
  uint64_t span = ext->high - ext->low;
  if (ext->nonce && ext->nonce == in->completed_nonce && in->open && start.conn == in->conn) {
    send_sync_ack(u, p, ext->nonce); /* A repeated SYNC_OK suggests that SYNC_ACK was lost. */
    return;
  }
  if (!in->nonce || ext->nonce != in->nonce || neap_unicast_is_stale_conn(in, start.conn)) {
    u->metrics.stale++;
    return;
  }
  if (span > NEAP_UNI_SEQNOS) {
    u->metrics.malformed++;
    return;
  }
  in->completed_nonce = in->nonce;
  neap_unicast_on_window_start(u, p, &start, up);
  drain_early(u, p, up);
  neap_unicast_learn_seqno(u, p, ext->high, true);
  neap_gaps_request(&in->gaps);
  send_sync_ack(u, p, in->completed_nonce);
}
