/* unicast: messages from one member to another arrive, in order, once.
 *
 * A connection per peer and direction.  The sender numbers its messages from 1 and keeps them until
 * the receiver reports them; the receiver hands up what is in order and asks for what is missing.
 * Who finds a loss at the end is the connection's mode, ack or nak, and can be changed while
 * messages flow (unicast/mode.c).
 *
 *     sender                                         receiver
 *       DATA 1 first, 2, 3   ------------------->    no entry: the first one makes it
 *       DATA 5               ------------------->    4 is missing
 *       DATA 4               <-- XMIT_REQ 4 ------   asked for after gap_delay
 *       purge up to 5        <------ ACK 5 -------   5 is *applied*: what was made of it is freed
 *       DATA 7 (again)       --- 7 got lost ----->   the sender finds a loss at the tail: nothing
 *                                                    moved, so it sends its highest again
 *
 * Connection ids tell one life of a connection from the next; timestamps of the receiver order its
 * reports, so that one from before it lost its table is never believed.  A receiver without an
 * entry asks where the window begins (unicast/sync.c).
 *
 * Out-of-band messages rise when they come, once, and keep their place in the numbers.  Messages to
 * oneself do not touch the network but are kept and reported in the same way.
 *
 * Once means: as long as neither side's process dies or forgets by age (unicast/age.c).  Then it is
 * at least once: what was applied and could not be reported may come again.
 *
 * Wire format: UNICAST3's, and own headers to Neap peers.  Towards others a connection is always in
 * ack mode and found by timestamps.  Deviations from UNICAST3:
 * what is reported is applied, not received; gaps and the tail have timers of milliseconds; the
 * request for the first seqno is repeated by timer; a newer connection id is told by difference, so
 * that it may wrap.
 *
 * Invariant: what can rise has risen; what is missing is watched by a timer, and so is what is not
 * reported. */

#include <inttypes.h>
#include <stdio.h>

#include "base/text.h"
#include "layers/unicast/unicast.h"

static const struct neap_header unicast_headers[] = {
  NEAP_HEADER_DEF("unicast", NEAP_P_UNICAST3, 82, neap_uni_hdr, "one message of a connection"),
  NEAP_HEADER_DEF("unicast", NEAP_P_UNICAST4, 100, neap_uni_hdr, "the same in its later form"),
  NEAP_HEADER_DEF("unicast", NEAP_EXT_UNICAST, NEAP_EXT_UNICAST, neap_uni_ext_hdr,
    "what the common format has no word for"),
  {0},
};

#define AT(member) offsetof(struct unicast, member)
static const struct neap_attr unicast_attrs[] = {
  {NEAP_PARAM, "retransmission", AT(retransmission), "", NEAP_UNI_ACK_MODE, NEAP_UNI_ACK_MODE,
    NEAP_UNI_NAK_MODE, .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "ack nak",
    .doc = "Reliability mode for unicasts sent by this member. ack: receivers ack promptly, so a "
           "lost last message is soon retransmitted. nak: they ack only every stable_interval. A "
           "change completes when all receivers have acked it. Connections to JGroups members "
           "always use ack."},
  {NEAP_PARAM, "mode_timeout", AT(mode_timeout), "ns", NEAP_S(10), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Time that a change of `retransmission` waits for all receivers to ack it. The mode "
           "changes even on timeout. 0 means no limit."},
  {NEAP_PARAM, "sync", AT(sync), "", NEAP_UNI_TIMESTAMP, NEAP_UNI_TIMESTAMP, NEAP_UNI_HANDSHAKE,
    .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "timestamp handshake",
    .doc = "How a receiver that has lost its connection state resynchronizes. timestamp: it "
           "requests the first seqno. handshake: it negotiates a new connection id. Senders "
           "support both; timestamp is always used with JGroups members."},
  {NEAP_PARAM, "window_messages", AT(window_messages), "messages", 8192, 1, 65536, .live = NEAP_NOW,
    .doc = "Maximum number of unacked messages per peer; further sends block. Lowering it does "
           "not affect messages in flight."},
  {NEAP_PARAM, "window_bytes", AT(window_bytes), "bytes", 0, 1000, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0",
    .doc = "Maximum unacked payload bytes per peer. Receivers ack immediately after an eighth of "
           "this (a quarter in nak mode). auto (0): 60 % of the socket receive buffer, up to "
           "4MB."},
  {NEAP_PARAM, "xmit_interval", AT(xmit_interval), "ns", NEAP_MS(500), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_TICK,
    .doc = "Maximum interval between NAKs for the same gap, and between retransmissions of the "
           "last unacked message."},
  {NEAP_PARAM, "gap_delay", AT(gap_delay), "ns", NEAP_MS(1), 0, NEAP_S(10), .live = NEAP_TICK,
    .doc = "Time to wait for a reordered message before sending a NAK. 0 sends it immediately."},
  {NEAP_PARAM, "tail_delay", AT(tail_delay), "ns", NEAP_MS(5), NEAP_US(100), NEAP_S(10),
    .live = NEAP_TICK,
    .doc = "Minimum time without an ack before the last message is retransmitted. The actual "
           "timeout grows with the round-trip time."},
  {NEAP_PARAM, "ack_delay", AT(ack_delay), "ns", NEAP_MS(5), 0, NEAP_S(10), .live = NEAP_TICK,
    .doc = "Maximum time an ack is delayed so that it can cover more messages. 0 sends acks in "
           "every turn."},
  {NEAP_PARAM, "stable_interval", AT(stable_interval), "ns", NEAP_MS(500), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_TICK,
    .doc = "Ack delay in nak mode. The sender waits longer than this before it retransmits its "
           "last message, so it determines how quickly the loss of that message is repaired."},
  {NEAP_PARAM, "ack_threshold", AT(ack_threshold), "messages", 100, 1, 65536, .live = NEAP_NOW,
    .doc = "Number of processed messages after which an ack is sent immediately. 1 acks every "
           "message."},
  {NEAP_PARAM, "max_xmit_req_size", AT(max_xmit_req_size), "seqnos", NEAP_SEQNOS_MAX, 1,
    NEAP_SEQNOS_MAX, .live = NEAP_NOW,
    .doc = "Maximum seqno range covered by one NAK. The rest is requested one round trip later."},
  {NEAP_PARAM, "sync_min_interval", AT(sync_min_interval), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_TICK,
    .doc = "Interval between repeated requests for the first seqno of a peer's connection."},
  {NEAP_PARAM, "max_buffered_early", AT(max_buffered_early), "messages", 64, 0, 65536,
    .live = NEAP_NOW,
    .doc = "Maximum number of messages buffered per peer before its connection is established. "
           "Others are dropped and retransmitted later. 0 disables this buffer."},
  {NEAP_PARAM, "first_seqno", AT(first_seqno), "seqno", 1, 1, UINT64_MAX / 4 * 3, .live = NEAP_TICK,
    .doc = "Seqno of the first message of a connection, for testing large seqnos."},
  {NEAP_PARAM, "first_conn_id", AT(first_conn_id), "id", 0, 0, NEAP_UNI_CONNS - 1,
    .live = NEAP_TICK, .doc = "Id of the first connection to a peer, for testing id wraparound."},
  {NEAP_PARAM, "first_timestamp", AT(first_timestamp), "timestamp", 1, 0, UINT32_MAX,
    .live = NEAP_NO,
    .doc = "Initial logical timestamp of acks and sync requests, for testing wraparound."},
  {NEAP_PARAM, "conn_expiry_timeout", AT(conn_expiry_timeout), "ns", NEAP_S(120), 0, NEAP_S(86400),
    .live = NEAP_TIMER,
    .doc = "Idle time after which a connection without unacked messages expires. It is closed "
           "conn_close_timeout later. 0 disables expiry."},
  {NEAP_PARAM, "conn_close_timeout", AT(conn_close_timeout), "ns", NEAP_S(240), 0, NEAP_S(86400),
    .live = NEAP_TIMER,
    .doc = "Time to keep the state of closed connections and of peers that left the view (the "
           "latest 512). A peer that returns later may cause a duplicate delivery. 0 means no "
           "time limit."},
  {NEAP_PARAM, "max_retransmit_time", AT(max_retransmit_time), "ns", NEAP_S(60), 0, NEAP_S(86400),
    .live = NEAP_TICK,
    .doc = "Time for which messages to a non-member are retransmitted. 0 sends them only once."},

  {NEAP_GAUGE, "unacked", AT(unacked), "messages",
    .doc = "Messages sent and not yet acked, over all connections."},
  {NEAP_GAUGE, "unacked_bytes", AT(unacked_bytes), "bytes",
    .doc = "Payload bytes sent and not yet acked, over all connections."},
  {NEAP_GAUGE, "buffered", AT(buffered), "messages",
    .doc = "Out-of-order messages buffered behind a gap."},
  {NEAP_GAUGE, "buffered_early", AT(buffered_early), "messages",
    .doc = "Messages buffered until their connection is established."},
  {NEAP_GAUGE, "send_connections", AT(send_connections), "connections",
    .doc = "Open outgoing connections."},
  {NEAP_GAUGE, "receive_connections", AT(receive_connections), "connections",
    .doc = "Open incoming connections."},
  {NEAP_GAUGE, "mode_pending", AT(mode_pending), "connections",
    .doc = "Connections whose receiver has not yet acked the latest change of `retransmission`."},
  {NEAP_COUNTER, "sent", AT(sent), "messages", .doc = "Unicasts sent, excluding retransmissions."},
  {NEAP_COUNTER, "received", AT(received), "messages",
    .doc = "Unicasts received, excluding duplicates."},
  {NEAP_COUNTER, "looped_back", AT(looped_back), "messages",
    .doc = "Unicasts that this member sent to itself."},
  {NEAP_COUNTER, "acks_sent", AT(acks_sent), "messages",
    .doc = "Acks sent for processed unicasts."},
  {NEAP_COUNTER, "acks_received", AT(acks_received), "messages",
    .doc = "Acks received from peers."},
  {NEAP_COUNTER, "xmit_rsps_sent", AT(xmit_rsps_sent), "messages",
    .doc = "Messages retransmitted at a peer's request."},
  {NEAP_COUNTER, "tail_xmits", AT(tail_xmits), "messages",
    .doc = "Messages retransmitted because no ack arrived in time."},
  {NEAP_COUNTER, "xmit_reqs_sent", AT(xmit_reqs_sent), "messages",
    .doc = "Retransmission requests (NAKs) sent."},
  {NEAP_COUNTER, "xmit_reqs_received", AT(xmit_reqs_received), "messages",
    .doc = "Retransmission requests (NAKs) received."},
  {NEAP_COUNTER, "first_seqno_reqs_sent", AT(first_seqno_reqs_sent), "messages",
    .doc = "Requests sent for the first seqno of a peer's connection."},
  {NEAP_COUNTER, "first_seqno_reqs_received", AT(first_seqno_reqs_received), "messages",
    .doc = "Requests received for the first seqno of a connection."},
  {NEAP_COUNTER, "first_seqno_rsps_sent", AT(first_seqno_rsps_sent), "messages",
    .doc = "Responses sent to inform a peer of the first seqno in the send window."},
  {NEAP_COUNTER, "syncs_sent", AT(syncs_sent), "messages",
    .doc = "Resynchronization handshake requests sent."},
  {NEAP_COUNTER, "syncs_received", AT(syncs_received), "messages",
    .doc = "Resynchronization handshake requests received."},
  {NEAP_COUNTER, "mode_changes", AT(mode_changes), "changes",
    .doc = "Changes of this member's retransmission mode, counted once per peer."},
  {NEAP_COUNTER, "peer_mode_changes", AT(peer_mode_changes), "changes",
    .doc = "Retransmission mode changes received from peers."},
  {NEAP_COUNTER, "mode_changes_completed", AT(mode_changes_completed), "changes",
    .doc = "Changes of `retransmission` that were acked by all receivers or timed out."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "messages", .doc = "Duplicate unicasts dropped."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Outdated acks and messages of earlier connections that were ignored."},
  {NEAP_COUNTER, "dropped_backpressure", AT(dropped_backpressure), "messages",
    .doc = "Unicasts dropped because the application was not keeping up. They are requested "
           "again later."},
  {NEAP_COUNTER, "dropped_out_of_window", AT(dropped_out_of_window), "messages",
    .doc = "Unicasts dropped for being more than two windows ahead. They are requested again "
           "later."},
  {NEAP_COUNTER, "dropped_early", AT(dropped_early), "messages",
    .doc = "Messages that arrived before their connection was established and were dropped, "
           "because the buffer was full or that connection never opened."},
  {NEAP_COUNTER, "resets", AT(resets), "connections",
    .doc = "Connections closed with unacked messages."},
  {NEAP_COUNTER, "send_connections_closed", AT(send_connections_closed), "connections",
    .doc = "Outgoing connections closed by a timeout or manually."},
  {NEAP_COUNTER, "receive_connections_closed", AT(receive_connections_closed), "connections",
    .doc = "Incoming connections closed. Their last seqno is remembered for conn_close_timeout."},
  {NEAP_COUNTER, "window_skips", AT(window_skips), "times",
    .doc = "Times a receive window skipped ahead over messages that had been acked earlier."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Messages with an invalid header or NAK."},
  {NEAP_END},
};

/* Everybody's buffers are taken to be like this member's. */
static void size_window(struct unicast *u)
{
  u->bound_bytes = u->window_bytes ? u->window_bytes : neap_window_auto(&u->layer);
}

/* mode: from ack to nak and back, in the connection itself.
 *
 *            who finds a loss at the tail         who reports                what frees
 *     ack    the sender: no report came           each share, or ack_delay   the report
 *     nak    the receiver: its report is lower,   each larger share, or      the report
 *            or the sender after stable_interval  stable_interval
 *
 *     seqno   ... 41  42 [MODE 1 nak] 44  45 ...     nothing is drained, nobody stops
 *                         T = 43
 *
 * T is an empty message with a number, so it is lost, repaired and put in order like all others.
 * Sending it switches the sender, consuming it the receiver, which reports when it has applied T.
 * Until then the sender finds losses as in ack mode.  The epoch counts the toggles of one window;
 * what says where a window begins says its epoch too, and the higher one wins.
 *
 * Whoever waits for a set waits for the newest T of every connection.
 *
 * Invariant: turn is set exactly while T is not reported. */

enum neap_uni_mode neap_unicast_mode(const struct peer *p)
{
  return p->peer->generation && !p->peer->self ? (enum neap_uni_mode)p->mode : NEAP_UNI_ACK_MODE;
}

/* ---- who waits ---- */

static bool behind(const struct peer *p)
{
  return p->peer && p->member && p->out.open && p->out.turn;
}

static struct neap_member_list *missing(const struct unicast *u)
{
  const struct neap_view *view = u->layer.view;
  struct neap_member_list *found = neap_member_list_new(view ? view->count : 0);
  const struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (!behind(p)) continue;
    neap_member_list_add(found, (struct neap_member_info){.peer = neap_peer_ref(p->peer)});
  }
  return found;
}

static void settle(struct unicast *u, int code)
{
  struct neap_event event = NEAP_EVENT(reconfig_done, .code = code, .missing = missing(u));
  snprintf(event.reconfig_done.layer, sizeof event.reconfig_done.layer, "%s", u->layer.name);
  u->waited = false;
  u->mode_changes_completed++;
  neap_timer_stop(&u->mode_timer);
  neap_event_up(&u->layer, &event);
}

void neap_unicast_mode_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = NEAP_CONTAINER_OF(timer, struct unicast, mode_timer);
  (void)layer;
  if (u->waited) settle(u, NEAP_TIMEOUT);
}

void neap_unicast_follow(struct unicast *u)
{
  const struct peer *p;
  u->mode_pending = 0;
  neap_each_peer (&u->layer, p) u->mode_pending += behind(p);
  if (!u->mode_pending && u->waited) settle(u, NEAP_OK);
}

/* ---- toggling ---- */

/* The connection goes on in that mode from its next number on. */
static void say_mode(struct unicast *u, struct peer *p)
{
  struct out *o = &p->out;
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, 0);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_MODE,
    .conn = (int16_t)o->conn,
    .base = (int16_t)o->base,
    .epoch = o->epoch,
    .mode = o->mode};
  neap_unicast_send(u, p, m);
  o->turn = o->window.high;
  o->turns++;
  neap_pass_down_msg(&u->layer, m);
}

void neap_unicast_toggle(struct unicast *u, struct peer *p, enum neap_uni_mode mode)
{
  struct out *o = &p->out;
  enum neap_uni_mode before = neap_unicast_mode(p);
  p->mode = (uint8_t)mode;
  if (neap_unicast_mode(p) == before) return;
  u->mode_changes++;
  if (o->open) {
    o->mode = p->mode;
    o->epoch++;
    o->probe = 0; /* Reports of the other mode come at another pace. */
    say_mode(u, p);
    o->pause = 0;
    neap_unicast_watch_tail(u, p);
  }
  neap_event_up(&u->layer, &NEAP_EVENT(xmit_mode_changed, .peer = neap_peer_ref(p->peer),
                             .uses_acks = mode == NEAP_UNI_ACK_MODE));
}

void neap_unicast_toggle_all(struct unicast *u)
{
  struct peer *p;
  neap_each_peer (&u->layer, p)
    if (p->peer) neap_unicast_toggle(u, p, (enum neap_uni_mode)u->retransmission);
  u->waited = true;
  if (u->mode_timeout) neap_timer_start(&u->layer, &u->mode_timer, u->mode_timeout);
  neap_unicast_follow(u);
}

/* ---- following ---- */

void neap_unicast_mark(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  const struct out *o = &p->out;
  const struct neap_uni_ext_hdr *had = neap_uni_ext_hdr_get(m, &u->layer);
  struct neap_uni_ext_hdr own = {.type = NEAP_UNI_EPOCH, .epoch = o->epoch, .mode = o->mode};
  if (had && had->type == NEAP_UNI_MODE) own = *had; /* Its place in the order counts. */
  if (!had && (!p->peer->generation || (!o->epoch && o->base == o->conn))) return;
  own.conn = (int16_t)o->conn;
  own.base = (int16_t)o->base;
  *neap_uni_ext_hdr_put(m, &u->layer) = own;
}

void neap_unicast_adopt(struct unicast *u, struct peer *p, uint32_t epoch, uint8_t mode)
{
  struct in *in = &p->in;
  if (mode > NEAP_UNI_NAK_MODE) {
    u->malformed++;
  } else if ((int32_t)(epoch - in->epoch) > 0) {
    in->epoch = epoch;
    in->mode = mode;
    u->peer_mode_changes++;
    neap_timer_stop(&in->report); /* It is due at the other mode's pace. */
    neap_unicast_applied(u, p);
  }
}

bool neap_unicast_is_mode(const struct unicast *u, const struct neap_msg *m)
{
  const struct neap_uni_ext_hdr *own = neap_uni_ext_hdr_get(m, &u->layer);
  return own && own->type == NEAP_UNI_MODE;
}

void neap_unicast_consume(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno)
{
  const struct neap_uni_ext_hdr *own = neap_uni_ext_hdr_get(m, &u->layer);
  p->in.report_at = seqno;
  neap_receipt_done(p->in.run, seqno); /* APPLIED comes of it, and then the report. */
  neap_unicast_adopt(u, p, own->epoch, own->mode);
  neap_msg_free(m);
}

/* What the prompt can ask of unicast, and do to it. */

/* Finds the remote peer whose name or address is `argument`. Returns 0, or a negative code with a
 * message in `result`. */
static int find(
  struct neap_layer *layer, const char *argument, struct neap_result *result, struct peer **found)
{
  struct neap_addr addr;
  struct neap_text text = neap_text_of(result->error, sizeof result->error);
  const char *wanted = argument ? argument : "";
  bool address = neap_addr_parse(wanted, &addr);
  struct neap_suggestion near = neap_suggestion_for(wanted);
  struct peer *p;
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    neap_suggestion_consider(&near, p->peer->name);
    if (address ? !neap_addr_equal(&addr, &p->peer->addr) : strcmp(wanted, p->peer->name) != 0)
      continue;
    *found = p;
    if (!p->peer->self) return 0;
    neap_text_add(&text, "unicast: expected the name of a remote peer, got the local member");
    return NEAP_REFUSED;
  }
  if (*wanted)
    neap_text_add(&text, "unicast: unknown peer '%.64s'", wanted);
  else
    neap_text_add(&text, "unicast: expected the name of a peer, such as \"bob\"");
  neap_suggestion_append(&text, &near);
  return NEAP_NOT_A_MEMBER;
}

static const char *mode_word(unsigned mode)
{
  return mode == NEAP_UNI_ACK_MODE ? "ack" : "nak";
}

static void describe_sender(struct neap_result *result, const struct out *o)
{
  neap_result_record(result, "send");
  neap_result_uint(result, "conn_id", o->conn);
  neap_result_string(result, "mode", mode_word(o->mode));
  neap_result_uint(result, "epoch", o->epoch);
  neap_result_uint(result, "low", o->window.low);
  neap_result_uint(result, "high", o->window.high);
  neap_result_uint(result, "bytes", o->window.bytes);
  neap_result_bool(result, "changing_mode", o->turn);
  neap_result_bool(result, "syncing", o->syncing);
  neap_result_end(result);
}

static void describe_receiver(struct neap_result *result, const struct in *in)
{
  neap_result_record(result, "receive");
  neap_result_uint(result, "conn_id", in->conn);
  neap_result_string(result, "mode", mode_word(in->mode));
  neap_result_uint(result, "epoch", in->epoch);
  neap_result_uint(result, "applied", in->run->applied);
  neap_result_uint(result, "received", in->window.high);
  neap_result_uint(result, "highest_known", in->heard);
  neap_result_uint(result, "missing", in->heard - in->window.hd - in->window.waiting);
  neap_result_uint(result, "acked", in->reported);
  neap_result_bool(result, "closing", in->closing);
  neap_result_end(result);
}

static int op_windows(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct peer *p;
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    const struct in *in = &p->in;
    if (!p->peer) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    if (p->out.open) describe_sender(result, &p->out);
    if (in->open) describe_receiver(result, in);
    if (in->early.count) neap_result_uint(result, "early_messages", in->early.count);
    if (in->remembered) {
      neap_result_uint(result, "previous_conn_id", in->old_conn);
      neap_result_uint(result, "previous_applied", in->old_applied);
    }
    if (p->rtt) neap_result_duration(result, "rtt", p->rtt);
    if (!p->member && !p->peer->self)
      neap_result_duration(result, "non_member_for", neap_now(layer) - p->left);
    neap_result_end(result);
  }
  return 0;
}

static int close_both(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_close_out(u, p, true);
  neap_unicast_forget(u, p);
  return 0;
}

static int expire(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_expire((struct unicast *)layer, p);
  return 0;
}

static int op_drop_receiver(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  neap_warn(layer, p->peer, "its messages may come twice: its table was lost by hand");
  neap_unicast_drop_in((struct unicast *)layer, p);
  return 0;
}

static int op_drop_sender(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_close_out((struct unicast *)layer, p, false);
  return 0;
}

static int sync_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_sync((struct unicast *)layer, p);
  return 0;
}

static int set_mode(struct neap_layer *layer, const char *argument, struct neap_result *result,
  enum neap_uni_mode mode)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  int code = find(layer, argument, result, &p);
  if (code) return code;
  const char *why = NULL;
  if (!p->peer->generation) why = "the peer is not a Neap member";
  if (!neap_unicast_may_toggle(p)) why = "the peer has not acknowledged the previous mode changes";
  if (why) {
    snprintf(result->error, sizeof result->error, "cannot change the unicast mode for '%s': %s",
      argument, why);
    return NEAP_REFUSED;
  }
  neap_unicast_toggle(u, p, mode);
  neap_unicast_follow(u);
  return 0;
}

static int set_ack(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  return set_mode(layer, argument, result, NEAP_UNI_ACK_MODE);
}

static int set_nak(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  return set_mode(layer, argument, result, NEAP_UNI_NAK_MODE);
}

static int trigger_xmit(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  (void)argument;
  (void)result;
  neap_each_peer (layer, p) {
    if (!p->peer || p->peer->self) continue;
    neap_unicast_ask_gaps(u, p);
    if (neap_unicast_unreported(&p->out)) neap_unicast_resend_tail(u, p);
  }
  return 0;
}

const struct neap_op neap_unicast_ops[] = {
  {"windows",
    "Lists the connections per peer: member, rtt, send (conn_id, mode, epoch, low, high, bytes) "
    "and receive (conn_id, mode, epoch, applied, received, missing, acked). A closed direction is "
    "absent.",
    op_windows},
  {"ack", "Sends to the named peer in ack mode until `retransmission` is next set.", set_ack},
  {"nak", "Sends to the named peer in nak mode until `retransmission` is next set.", set_nak},
  {"sync_now",
    "Resynchronizes the connection from the named peer by requesting its id and first seqno.",
    sync_now},
  {"close", "Closes both directions to the named peer. Unacknowledged messages are lost.",
    close_both},
  {"expire",
    "Expires the connections to the named peer as an idle timeout would. The send side closes only "
    "if everything is acknowledged, so no message is lost or duplicated.",
    expire},
  {"drop_receiver",
    "Discards all receive state for the named peer and emits a warning, for tests. Messages that "
    "were applied but not acknowledged are delivered again.",
    op_drop_receiver},
  {"drop_sender",
    "Discards the send state for the named peer without notifying it, for tests. Unacknowledged "
    "messages are lost, which is reported as a connection reset.",
    op_drop_sender},
  {"trigger_xmit",
    "Requests all missing messages and retransmits the last unacknowledged message to each peer.",
    trigger_xmit},
  {0},
};

/* What must always be true of connections. */

static void check_out(const struct unicast *u, const struct peer *p)
{
  const struct out *o = &p->out;
  struct neap_gate_position held = {0};
  bool watched = neap_unicast_unreported(o) || o->syncing;
  NEAP_ASSERT(o->open || !o->window.stored);
  if (o->open) neap_window_check(&o->window);
  for (uint64_t s = o->window.low + 1; o->open && !neap_seqno_after(s, o->window.high); s++) {
    held.bytes += neap_window_get(&o->window, s)->charge; /* Nothing is missing here. */
    held.messages += neap_window_get(&o->window, s)->charges;
  }
  NEAP_ASSERT(o->taken.bytes - o->freed.bytes == held.bytes);
  NEAP_ASSERT(o->taken.messages - o->freed.messages == held.messages);
  NEAP_ASSERT(!o->turn || (neap_seqno_after(o->turn, o->window.low) && o->open));
  /* What is not reported is watched, as long as the peer may be resent to. */
  if (watched && !p->peer->self && (p->member || neap_now(&u->layer) < o->until))
    NEAP_ASSERT(o->tail.armed);
}

static void check_in(const struct peer *p)
{
  const struct in *in = &p->in;
  NEAP_ASSERT((!in->early.first && !in->syncing) || in->ask.armed);
  if (!in->open) return;
  neap_window_check(&in->window);
  NEAP_ASSERT(!neap_window_get(&in->window, in->window.hd + 1)); /* What can rise has risen. */
  NEAP_ASSERT(!neap_seqno_after(in->run->applied, in->heard));
  NEAP_ASSERT(!neap_seqno_after(in->window.high, in->heard));
  /* A gap is watched, and a report is on its way. */
  if (neap_seqno_after(in->heard, in->window.hd) && !in->halted)
    NEAP_ASSERT(in->gap.armed || in->repeat.armed);
  if (in->run->completion.queued) return;
  NEAP_ASSERT(in->run->applied == in->reported || in->report.armed);
  NEAP_ASSERT(!in->report_at || neap_seqno_after(in->report_at, in->run->applied));
}

void neap_unicast_check(const struct neap_layer *layer)
{
  const struct unicast *u = (const struct unicast *)layer;
  uint64_t unacked = 0, waiting = 0, early = 0, pending = 0;
  const struct peer *p;
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    check_out(u, p);
    check_in(p);
    unacked += p->out.open ? p->out.window.stored : 0;
    waiting += p->in.open ? p->in.window.waiting : 0;
    early += p->in.early.count;
    pending += p->member && p->out.open && p->out.turn;
  }
  NEAP_ASSERT(unacked == u->unacked && waiting == u->buffered && early == u->buffered_early);
  NEAP_ASSERT(pending == u->mode_pending && (pending || !u->waited));
}

static int unicast_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct unicast *u = (struct unicast *)layer;
  (void)trail;
  u->stamp = (uint32_t)u->first_timestamp - 1;
  size_window(u);
  neap_timer_init(layer, &u->mode_timer, neap_unicast_mode_due);
  u->delivered = neap_msg_new_internal(layer, NULL, NEAP_OOB);
  return 0;
}

/* To somebody else, and to be kept. */
static bool plain(const struct neap_msg *m)
{
  return !m->to->self && !(m->flags & NEAP_NO_RELIABILITY);
}

static void unicast_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct unicast *u = (struct unicast *)layer;
  struct neap_batch out = {0}, up = {0};
  struct neap_msg *m = batch->first;
  if (!m->to) { /* A run of multicasts. */
    neap_pass_down(layer, batch);
    return;
  }
  while (m && plain(m)) m = m->next;
  if (!m) { /* Nothing but what is to be kept: it passes as it is. */
    for (m = batch->first; m; m = m->next) neap_unicast_send(u, neap_unicast_peer(u, m->to), m);
    neap_pass_down(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (m->flags & NEAP_NO_RELIABILITY) {
      neap_unicast_unkept(u, m);
      if (m->to->self && m->marks & NEAP_NO_LOOPBACK)
        neap_msg_free(m);
      else
        neap_batch_push(m->to->self ? &up : &out, m);
    } else if (m->to->self) {
      neap_unicast_loop(u, neap_unicast_peer(u, m->to), m, &up);
    } else {
      neap_unicast_send(u, neap_unicast_peer(u, m->to), m);
      neap_batch_push(&out, m);
    }
  }
  neap_pass_down(layer, &out);
  neap_pass_up(layer, &up);
}

static void own_up(struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_ext_hdr *own = neap_uni_ext_hdr_get(m, &u->layer);
  switch (own->type) {
  case NEAP_UNI_STABLE:
    neap_unicast_stable(u, p, own);
    break;
  case NEAP_UNI_EMPTY:
    neap_unicast_empty(u, p, own, up);
    break;
  case NEAP_UNI_NONE:
    neap_unicast_none(u, p, own->stamp);
    break;
  case NEAP_UNI_SYNC:
    neap_unicast_sync_asked(u, p, own);
    break;
  case NEAP_UNI_SYNC_OK:
    neap_unicast_sync_ok(u, p, own, up);
    break;
  case NEAP_UNI_SYNC_ACK:
    neap_unicast_sync_ack(u, p, own);
    break;
  default:
    u->malformed++;
  }
  neap_msg_free(m);
}

static void close_asked(struct unicast *u, struct peer *p, uint16_t conn)
{
  struct in *in = &p->in;
  /* A newer id says the same: the sender has gone on. */
  if (!in->open || (conn != in->conn && !neap_conn_newer(conn, in->conn))) {
    u->stale++;
    return;
  }
  in->ended = true;
  neap_unicast_forget(u, p);
}

static void head_up(struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_hdr *head = neap_uni_hdr_get(m, &u->layer);
  p->form = neap_uni_hdr_variant(m, &u->layer);
  switch (head->type) {
  case NEAP_UNI_DATA:
    neap_unicast_data(u, p, m, up);
    return;
  case NEAP_UNI_ACK:
    neap_unicast_acked(u, p, (uint16_t)head->conn, head->stamp, head->seqno);
    break;
  case NEAP_UNI_FIRST:
    neap_unicast_first_asked(u, p, head->stamp);
    break;
  case NEAP_UNI_XMIT_REQ:
    neap_unicast_asked(u, p, m);
    break;
  case NEAP_UNI_CLOSE:
    close_asked(u, p, (uint16_t)head->conn);
    break;
  default:
    u->malformed++;
  }
  neap_msg_free(m);
}

/* Returns false if `m` could start a receive window at a position from which seqnos wrap around. */
static bool has_valid_start(const struct neap_layer *layer, const struct neap_msg *m)
{
  const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, layer);
  if (hdr) return !hdr->first || (hdr->seqno && hdr->seqno <= NEAP_SEQNO_MAX);
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, layer);
  return ext->low <= NEAP_SEQNO_MAX && ext->high <= NEAP_SEQNO_MAX;
}

static void unicast_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct unicast *u = (struct unicast *)layer;
  struct neap_batch up = {0};
  struct neap_msg *m;
  if (!batch->first->to) { /* A run of multicasts. */
    neap_pass_up(layer, batch);
    return;
  }
  struct peer *p = neap_unicast_peer(u, batch->first->from);
  if (neap_unicast_run(u, p, batch)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    bool head = neap_uni_hdr_get(m, layer), own = neap_uni_ext_hdr_get(m, layer);
    if (!head && !own) {
      neap_batch_push(&up, m);
    } else if (p->peer->self || m->receipts || !has_valid_start(layer, m)) {
      /* What this member sends to itself never leaves, and a message has one place in one stream:
       * it is forged. */
      u->malformed++;
      neap_msg_free(m);
    } else if (head) {
      head_up(u, p, m, &up);
    } else {
      own_up(u, p, m, &up);
    }
  }
  neap_pass_up(layer, &up);
  if (p->in.open) neap_unicast_watch_gaps(u, p);
}

static enum neap_verdict unicast_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct unicast *u = (struct unicast *)layer;
  (void)up;
  if (event->kind == NEAP_EVENT_VIEW) {
    neap_unicast_view(u);
  } else if (event->kind == NEAP_EVENT_APPLIED) {
    struct peer *p = neap_unicast_peer(u, event->applied.peer);
    if (event->applied.peer->self) {
      neap_unicast_purge(u, p, p->in.run->applied);
      neap_unicast_publish(u, p);
    } else {
      neap_unicast_applied(u, p);
    }
  } else if (event->kind == NEAP_EVENT_GET_XMIT_MODE && event->get_xmit_mode.peer) {
    event->get_xmit_mode.uses_acks =
      neap_unicast_mode(neap_unicast_peer(u, event->get_xmit_mode.peer)) == NEAP_UNI_ACK_MODE;
    return NEAP_ANSWER;
  }
  return NEAP_PASS;
}

static int unicast_may(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *why, size_t size)
{
  const struct peer *p;
  (void)value;
  if (attr->at != AT(retransmission)) return 0;
  neap_each_peer (layer, p) {
    if (!p->peer || neap_unicast_may_toggle(p)) continue;
    char name[NEAP_ADDR_TEXT];
    snprintf(why, size, "%s has not followed the last %d changes of it",
      neap_peer_text(p->peer, name), NEAP_UNI_TURNS);
    return NEAP_REFUSED;
  }
  return 0;
}

static void unicast_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  if (attr->at == AT(retransmission)) neap_unicast_toggle_all(u);
  if (attr->at == AT(window_bytes)) size_window(u);
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    if (attr->at == AT(window_messages) || attr->at == AT(window_bytes)) neap_unicast_publish(u, p);
    if (attr->live == NEAP_TIMER) neap_unicast_plan(u, p);
  }
}

static void unicast_close(struct neap_layer *layer)
{
  struct unicast *u = (struct unicast *)layer;
  neap_timer_stop(&u->mode_timer);
  neap_msg_free(u->delivered); /* Windows that still count on it hold it too. */
}

const struct neap_class neap_unicast = {
  .name = "unicast",
  .doc = "Messages from one member to another arrive, in order, once.",
  .requires = "unicast",
  .requires_above = "view",
  .provides = "ucast_reliable ucast_fifo",
  .size = sizeof(struct unicast),
  .peer_size = sizeof(struct peer),
  .peer_gone = neap_unicast_gone,
  .headers = unicast_headers,
  .attrs = unicast_attrs,
  .ops = neap_unicast_ops,
  .readonly = "windows",
  .open = unicast_open,
  .down = unicast_down,
  .up = unicast_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_DOWN_MCAST,
  .event = unicast_event,
  .validate = unicast_may,
  .changed = unicast_changed,
  .close = unicast_close,
  .check = neap_unicast_check,
};
