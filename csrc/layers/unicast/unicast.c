/* Reliable FIFO delivery of point-to-point messages.
 *
 * There is one connection per peer and direction. The sender (sender.c) assigns consecutive
 * seqnos and retains each message until it is acked. The receiver (receiver.c) delivers in seqno
 * order, requests missing messages with a NAK (XMIT_REQ), and acks the highest seqno up to which
 * all messages are applied, that is, fully processed by the layers above and the application.
 *
 *     sender                              receiver
 *       |--- DATA 1 (first), 2, 3 ------->|  the `first` flag opens the connection
 *       |--- DATA 4 ---x                  |
 *       |--- DATA 5 --------------------->|  buffered behind the gap
 *       |<-- XMIT_REQ 4 ------------------|  after gap_delay
 *       |--- DATA 4 --------------------->|  4 and 5 are delivered
 *       |<-- ACK 5 -----------------------|  the sender purges 1 to 5
 *       |--- DATA 6 ---x                  |  tail loss: the receiver sees no gap
 *       |--- HIGHEST 6 ------------------>|  the idle sender announces its highest seqno
 *       |<-- XMIT_REQ 6 ------------------|
 *
 * reliable/repair.h decides when to send a NAK, and which of the requested messages to retransmit.
 *
 * Out-of-band (OOB) messages have seqnos too, but are delivered on arrival. Messages to the local
 * member bypass the network and occupy a send window until they are applied. connection.c explains
 * how connections open, expire and resynchronize. Delivery is exactly once between members that
 * stay in each other's view, and at most once across a partition. For stacks without views, see
 * link.c.
 *
 * A connection is in ack mode or nak mode. Both repair gaps with NAKs. In ack mode the receiver
 * acks within ack_delay. In nak mode it acks only once per stable_interval or quarter of a window,
 * and when the sender asks. In both, a tail loss is repaired within a few round trips.
 *
 * The sender changes the mode without pausing, by a MODE message (reliable/mode_switch.h). The
 * receiver acks that as soon as it is applied; until then the sender uses the timeouts of ack mode.
 *
 * Invariants:
 * - The next message in order is never left in a receive window.
 * - Between members, a timer is running for every gap, unacked message and delayed ack.
 * - mode_seqno is nonzero exactly while a MODE message is unacked.
 *
 * Source: JGroups UNICAST3, whose wire format is used. Differences: acks cover applied rather than
 * received messages, timeouts follow the RTT, SEND_FIRST_SEQNO is repeated by a timer, and
 * connection ids are compared with wraparound. Nak mode, announcements and the sync handshake need
 * an extension header and are never used with JGroups members. */

#include <stdio.h>

#include "base/text.h"
#include "layers/unicast/unicast.h"
#include "reliable/unconfirmed.h"
#include "wire/compat.h"

#define AT(member) offsetof(struct unicast, member)
static const struct neap_attr unicast_attrs[] = {
  {NEAP_PARAM, "retransmission", AT(params.retransmission), "", NEAP_UNI_ACK_MODE,
    NEAP_UNI_ACK_MODE, NEAP_UNI_NAK_MODE, .type = NEAP_CHOICE, .live = NEAP_NOW,
    .choices = "ack nak", .visibility = NEAP_COMMON,
    .doc = "Reliability mode for unicasts sent by this member. With the value `ack`, receivers ack "
           "promptly. With `nak`, they ack only when the sender has been idle for `xmit_interval`, "
           "once per `stable_interval`, or when a quarter of the send window is unacked. A change "
           "completes when all receivers have acked it. Connections to JGroups members always use "
           "`ack`."},
  {NEAP_PARAM, "protocol", AT(params.protocol), "", 0, .type = NEAP_CHOICE,
    .choices = "UNICAST3 UNICAST4",
    .doc = "JGroups protocol whose header this member sends. It must be the one that the JGroups "
           "members of the group use; Neap members accept both."},
  {NEAP_PARAM, "mode_timeout", AT(mode_switch.timeout), "ns", NEAP_S(10), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time to wait for all receivers to ack a change of the `retransmission` "
           "parameter (ack or nak mode), not counting the time in which earlier unicasts move. "
           "The mode changes even on timeout. 0 means no limit."},
  {NEAP_PARAM, "sync", AT(params.sync), "", NEAP_UNI_TIMESTAMP, NEAP_UNI_TIMESTAMP,
    NEAP_UNI_HANDSHAKE, .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "timestamp handshake",
    .doc = "How a receiver that has lost its connection state resynchronizes. With the value "
           "`timestamp`, it asks the sender for the first unacked seqno, as in UNICAST3. With "
           "`handshake`, it also negotiates a new connection id. Senders support both methods; "
           "`timestamp` is always used with JGroups members."},
  {NEAP_PARAM, "window_messages", AT(params.window.messages), "messages", 0, 1,
    NEAP_UNI_MESSAGES_MAX, .live = NEAP_NOW, .words = "auto=0",
    .doc = "Maximum number of unacked messages per peer; further sends block. Lowering it does "
           "not affect messages in flight. The value `auto` (0) means 16384. On a long, fast "
           "path it grows up to 262144, except with virtual synchrony or for a JGroups "
           "member. With UNICAST4, also the number of fragments that such a member has room for. "
           "With `fixed_members`, sends never block. A link discards its backlog, with a warning, "
           "at 500000 messages or 400MB, including headers. After ten unanswered retransmissions, "
           "and at least 5s, the limits are this parameter and `window_bytes`."},
  {NEAP_PARAM, "window_bytes", AT(params.window.bytes), "bytes", 0, 1000, NEAP_UNI_BYTES_MAX,
    .live = NEAP_NOW, .words = "auto=0", .visibility = NEAP_COMMON,
    .doc =
      "Maximum unacked payload bytes per peer; further sends block. A receiver acks without "
      "delay once an eighth of this amount is unacked (a quarter in nak mode). The value "
      "`auto` (0) means six times the bytes that may be in flight (see "
      "`nakack.max_in_flight_bytes`), from 12MB to 64MB. On a long, fast path over UDP, it grows "
      "to twelve congestion windows, up to 400MB. It is 12MB with virtual synchrony. For a "
      "JGroups member it means 60 % of the socket receive buffer, up to 4MB."},
  NEAP_CONGESTION_ATTRS(AT(params.congestion),
    "With `off`, only the send window applies. There is no congestion control over TCP, or "
    "towards JGroups members."),
  {NEAP_PARAM, "xmit_interval", AT(repair.xmit_interval), "ns", NEAP_MS(500), NEAP_MS(1),
    NEAP_S(60), .live = NEAP_TICK,
    .doc = "Maximum interval between NAKs for the same gap, and between announcements of the "
           "highest unacked seqno. In nak mode, a sender that has been idle this long asks for an "
           "ack. A congested sender can ask for NAKs that are up to four times as far apart."},
  {NEAP_PARAM, "gap_delay", AT(repair.gap_delay), "ns", NEAP_MS(1), 0, NEAP_S(10),
    .live = NEAP_TICK,
    .doc = "Minimum time to wait for a reordered message before sending a NAK or a "
           "resynchronization request. The wait before a NAK grows to cover messages that have "
           "arrived late. 0 means no minimum."},
  {NEAP_PARAM, "tail_delay", AT(params.tail_delay), "ns", NEAP_UNI_TAIL_DELAY, NEAP_US(100),
    NEAP_S(10), .live = NEAP_TICK, .visibility = NEAP_HIDDEN,
    .doc = "Idle time before the highest unacked seqno is announced, so that the receiver detects "
           "a lost last message. In ack mode, if the round trip is shorter than this, the sender "
           "waits until the ack is overdue. A JGroups member, which acks once per interval, gets "
           "the last message again after 1.25 times `xmit_interval`."},
  {NEAP_PARAM, "ack_delay", AT(params.ack_delay), "ns", NEAP_MS(5), 0, NEAP_S(10),
    .live = NEAP_TICK,
    .doc = "Maximum time an ack is delayed in ack mode so that it can cover more messages. 0 "
           "disables the delay."},
  {NEAP_PARAM, "stable_interval", AT(params.stable_interval), "ns", NEAP_S(10), NEAP_MS(1),
    NEAP_S(60), .live = NEAP_TICK,
    .doc = "Maximum time an ack is delayed for a sender whose `retransmission` parameter is `nak`. "
           "A higher value saves acks, but the sender retains more messages."},
  {NEAP_PARAM, "ack_threshold", AT(params.ack_threshold), "messages", 100, 1, 65536,
    .live = NEAP_NOW, .visibility = NEAP_HIDDEN,
    .doc = "Number of processed messages after which a receiver acks without delay. If the "
           "sender's `retransmission` parameter is `nak`, a quarter of the send window is used "
           "instead."},
  {NEAP_PARAM, "sync_min_interval", AT(params.sync_min_interval), "ns", NEAP_S(2), NEAP_MS(1),
    NEAP_S(60), .live = NEAP_TICK,
    .doc = "Interval between repeated resynchronization requests to the same peer. A receiver "
           "sends such a request when it does not know at which seqno the peer's connection "
           "starts."},
  {NEAP_PARAM, "first_seqno", AT(params.first_seqno), "seqno", 1, 1, UINT64_MAX / 4 * 3,
    .live = NEAP_TICK, .visibility = NEAP_HIDDEN,
    .doc = "Seqno of the first message of a connection, for testing large seqnos."},
  {NEAP_PARAM, "first_conn_id", AT(params.first_conn_id), "id", 0, 0, NEAP_UNI_CONNS - 1,
    .live = NEAP_TICK, .visibility = NEAP_HIDDEN,
    .doc = "Id of the first connection to a peer, for testing id wraparound."},
  {NEAP_PARAM, "first_timestamp", AT(params.first_timestamp), "timestamp", 1, 0, UINT32_MAX,
    .live = NEAP_NEVER, .visibility = NEAP_HIDDEN,
    .doc = "Initial value of the counter that timestamps acks and resynchronization requests. "
           "Set it only to test wraparound."},
  {NEAP_PARAM, "conn_expiry_timeout", AT(params.conn_expiry_timeout), "ns", NEAP_S(120), 0,
    NEAP_S(86400), .live = NEAP_TIMER,
    .doc = "Idle time after which a connection without unacked messages expires. It is closed "
           "`conn_close_timeout` later. 0 disables expiry."},
  {NEAP_PARAM, "conn_close_timeout", AT(params.conn_close_timeout), "ns", NEAP_S(240), 0,
    NEAP_S(86400), .live = NEAP_TIMER,
    .doc = "Time to keep the connections of the 512 peers that most recently left the view. If "
           "a peer returns later, the messages that it had not acked may be lost, but none is "
           "delivered twice. 0 means no time limit."},
  {NEAP_PARAM, "max_retransmit_time", AT(params.max_retransmit_time), "ns", NEAP_S(60), 0,
    NEAP_S(86400), .live = NEAP_TICK,
    .doc = "Time for which messages to a non-member are retransmitted. 0 sends them only once."},

  {NEAP_GAUGE, "unacked", AT(metrics.unacked), "messages",
    .doc = "Number of messages sent and not yet acked, over all connections."},
  {NEAP_GAUGE, "unacked_bytes", AT(metrics.unacked_bytes), "bytes", .adds_to = "retained_bytes",
    .doc = "Number of payload bytes sent and not yet acked, over all connections."},
  {NEAP_GAUGE, "congestion_window", AT(metrics.congestion_window), "bytes",
    .doc = "Congestion window of the peer that last answered a congestion probe, or 0. The "
           "`windows` operation shows all peers."},
  {NEAP_GAUGE, "rtt", AT(metrics.rtt), "ns",
    .doc = "Recent round-trip time to the peer that last answered a congestion probe, or 0."},
  {NEAP_GAUGE, "repair_time", AT(repair.repair_time), "ns", .is_histogram = true,
    .adds_to = "repair_time",
    .doc = "Time from detecting a missing unicast to receiving it. One loss per sender is timed "
           "at once."},
  {NEAP_GAUGE, "buffered", AT(metrics.buffered), "messages",
    .doc = "Number of out-of-order messages waiting for an earlier, missing message."},
  {NEAP_GAUGE, "buffered_early", AT(metrics.buffered_early), "messages",
    .doc = "Number of messages buffered until their connection is established."},
  {NEAP_GAUGE, "send_connections", AT(metrics.send_connections), "connections",
    .doc = "Number of open outgoing connections."},
  {NEAP_GAUGE, "receive_connections", AT(metrics.receive_connections), "connections",
    .doc = "Number of open incoming connections."},
  {NEAP_GAUGE, "mode_pending", AT(mode_switch.pending), "connections",
    .doc = "Number of connections whose receiver has not yet acked the latest change of the "
           "`retransmission` parameter."},
  {NEAP_COUNTER, "sent", AT(metrics.sent), "messages",
    .doc = "Number of unicasts sent, excluding retransmissions."},
  {NEAP_COUNTER, "received", AT(metrics.received), "messages",
    .doc = "Number of unicasts accepted from peers, excluding duplicates and dropped messages."},
  {NEAP_COUNTER, "looped_back", AT(metrics.looped_back), "messages",
    .doc = "Number of unicasts that this member sent to itself."},
  {NEAP_COUNTER, "acks_sent", AT(metrics.acks_sent), "messages", .adds_to = "acks_sent",
    .doc = "Number of acks sent for processed unicasts."},
  {NEAP_COUNTER, "acks_received", AT(metrics.acks_received), "messages", .adds_to = "acks_received",
    .doc = "Number of acks received from peers."},
  {NEAP_COUNTER, "xmit_rsps_sent", AT(metrics.xmit_rsps_sent), "messages",
    .adds_to = "retransmissions", .doc = "Number of messages retransmitted at a peer's request."},
  {NEAP_COUNTER, "tail_xmits", AT(metrics.tail_xmits), "messages", .adds_to = "retransmissions",
    .doc = "Number of messages retransmitted to a JGroups member or a non-member because an ack "
           "was overdue. Neap members get an announcement instead."},
  {NEAP_COUNTER, "announcements_sent", AT(metrics.announcements_sent), "messages",
    .doc = "Number of times this member announced the highest seqno that it has sent to a peer."},
  {NEAP_COUNTER, "xmit_reqs_sent", AT(repair.xmit_reqs_sent), "messages",
    .adds_to = "xmit_requests", .doc = "Number of retransmission requests (NAKs) sent."},
  {NEAP_COUNTER, "xmit_reqs_received", AT(metrics.xmit_reqs_received), "messages",
    .doc = "Number of retransmission requests (NAKs) received."},
  {NEAP_COUNTER, "first_seqno_reqs_sent", AT(metrics.first_seqno_reqs_sent), "messages",
    .doc = "Number of requests sent for the first seqno of a peer's connection."},
  {NEAP_COUNTER, "first_seqno_reqs_received", AT(metrics.first_seqno_reqs_received), "messages",
    .doc = "Number of requests received for the first seqno of a connection."},
  {NEAP_COUNTER, "first_seqno_rsps_sent", AT(metrics.first_seqno_rsps_sent), "messages",
    .doc = "Number of responses sent to inform a peer of the first seqno in the send window."},
  {NEAP_COUNTER, "syncs_sent", AT(metrics.syncs_sent), "messages",
    .doc = "Number of resynchronization handshake requests sent."},
  {NEAP_COUNTER, "syncs_received", AT(metrics.syncs_received), "messages",
    .doc = "Number of resynchronization handshake requests received."},
  {NEAP_COUNTER, "mode_changes", AT(metrics.mode_changes), "changes",
    .doc = "Number of times this member switched between ack and nak mode (the `retransmission` "
           "parameter), counted once per peer."},
  {NEAP_COUNTER, "peer_mode_changes", AT(metrics.peer_mode_changes), "changes",
    .doc = "Number of times a peer announced a switch between ack and nak mode."},
  {NEAP_COUNTER, "mode_changes_completed", AT(mode_switch.completed), "changes",
    .doc = "Number of changes of the `retransmission` parameter that were acked by all receivers "
           "or timed out."},
  {NEAP_COUNTER, "duplicates", AT(metrics.duplicates), "messages",
    .doc = "Number of duplicate unicasts dropped."},
  {NEAP_COUNTER, "stale", AT(metrics.stale), "messages",
    .doc = "Number of messages ignored as outdated, such as an ack that a newer one has overtaken "
           "or a message from an earlier connection."},
  {NEAP_COUNTER, "dropped_backpressure", AT(repair.dropped_backpressure), "messages",
    .doc = "Number of unicasts dropped because the application was not keeping up. They are "
           "requested again later."},
  {NEAP_COUNTER, "dropped_out_of_window", AT(metrics.dropped_out_of_window), "messages",
    .doc = "Number of unicasts dropped because they were ahead of the next expected message by "
           "more than the sender's window allows, with a margin, assuming that the sender has "
           "this member's `window_messages` and `window_bytes`. They are requested again later."},
  {NEAP_COUNTER, "dropped_early", AT(metrics.dropped_early), "messages",
    .doc = "Number of messages that arrived before their connection was established and were "
           "dropped, because the buffer was full or that connection never opened."},
  {NEAP_COUNTER, "resets", AT(metrics.resets), "connections",
    .doc = "Number of connections closed with unacked messages."},
  {NEAP_COUNTER, "send_connections_closed", AT(metrics.send_connections_closed), "connections",
    .doc = "Number of outgoing connections closed by a timeout, a manual request or a send "
           "window overflow."},
  {NEAP_COUNTER, "receive_connections_closed", AT(metrics.receive_connections_closed),
    "connections",
    .doc = "Number of incoming connections closed. Their last seqno is remembered for "
           "`conn_close_timeout`."},
  {NEAP_COUNTER, "window_skips", AT(metrics.window_skips), "times",
    .doc = "Number of times this member skipped missing unicasts that the sender no longer had. "
           "This happens when the member acks messages and then loses its connection state."},
  {NEAP_COUNTER, "malformed", AT(metrics.malformed), "messages",
    .doc = "Number of messages with an invalid header or NAK."},
  {NEAP_END},
};

/* ---- Mode changes ---- */

enum neap_uni_mode neap_unicast_send_mode(const struct peer *p)
{
  return peer_can(p->peer, USE_EXTENSION) && !p->peer->self ? (enum neap_uni_mode)p->mode
                                                            : NEAP_UNI_ACK_MODE;
}

static bool can_change_mode(const struct peer *p)
{
  return !p->out.open || p->out.unacked_modes < NEAP_UNI_MAX_UNACKED_MODES;
}

static const struct neap_progress *mode_pending_at(
  const struct neap_layer *layer, const struct neap_peer *member)
{
  const struct peer *p = neap_peer_state_find(layer, member);
  return p && p->out.mode_seqno ? &member->ucast_progress : NULL;
}

void neap_unicast_send_mode_msg(struct unicast *u, struct peer *p)
{
  struct send_conn *out = &p->out;
  if (!out->open) {
    neap_unicast_open_send(u, p);
    out->mark_next_first = true;
  }
  struct neap_msg *m = neap_msg_new_internal(&u->layer, p->peer, 0);
  *neap_uni_ext_hdr_put(m, &u->layer) = (struct neap_uni_ext_hdr){.type = NEAP_UNI_MODE,
    .conn = (int16_t)out->conn,
    .base = (int16_t)out->base,
    .epoch = out->epoch,
    .mode = out->mode};
  if (uses_link(p->peer)) m->marks &= (uint16_t)~NEAP_BACKGROUND; /* Messages may wait for it. */
  neap_unicast_send_now(p, m);
  out->mode_seqno = out->window.high;
  out->unacked_modes++;
  if (p->is_current_address) neap_unicast_update_limits(u, p);
}

/* Changes the mode (ack or nak) for sending to `p`, and informs the peer if a connection is
 * open. */
static void change_mode(struct unicast *u, struct peer *p, enum neap_uni_mode mode)
{
  struct send_conn *out = &p->out;
  enum neap_uni_mode before = neap_unicast_send_mode(p);
  p->mode = (uint8_t)mode;
  if (neap_unicast_send_mode(p) == before) return;
  u->metrics.mode_changes++;
  if (out->open) {
    out->mode = p->mode;
    out->epoch++;
    /* Abandon the round-trip measurement in progress. The peer delays its acks differently in the
     * new mode, which would distort the result. */
    out->rtt_seqno = 0;
    neap_unicast_send_mode_msg(u, p);
    neap_unicast_update_tail_timer(u, p);
  }
  neap_event_up(&u->layer, &NEAP_EVENT(xmit_mode_changed, .peer = neap_peer_ref(p->peer),
                             .uses_acks = mode == NEAP_UNI_ACK_MODE));
}

/* Switches all outgoing connections to the mode in the `retransmission` parameter (ack or nak).
 * Then starts waiting for the peers to ack the mode change. */
static void change_all_modes(struct unicast *u)
{
  struct peer *p;
  neap_each_peer (&u->layer, p)
    if (p->peer) change_mode(u, p, (enum neap_uni_mode)u->params.retransmission);
  neap_mode_switch_await(&u->mode_switch);
}

void neap_unicast_put_epoch(struct unicast *u, struct peer *p, struct neap_msg *m)
{
  const struct send_conn *out = &p->out;
  const struct neap_uni_ext_hdr *existing = neap_uni_ext_hdr_get(m, &u->layer);
  struct neap_uni_ext_hdr ext = {.type = NEAP_UNI_EPOCH, .epoch = out->epoch, .mode = out->mode};
  /* If `m` is a retransmitted announcement of a switch between ack and nak mode, keep the mode that
   * it first announced. The connection may have switched again since then. */
  if (existing && existing->type == NEAP_UNI_MODE) ext = *existing;
  if (!existing && (!peer_can(p->peer, USE_EXTENSION) || (!out->epoch && out->base == out->conn)))
    return;
  ext.conn = (int16_t)out->conn;
  ext.base = (int16_t)out->base;
  *neap_uni_ext_hdr_put(m, &u->layer) = ext;
}

void neap_unicast_adopt_mode(struct unicast *u, struct peer *p, uint32_t epoch, uint8_t mode)
{
  struct recv_conn *in = &p->in;
  if (mode > NEAP_UNI_NAK_MODE) {
    u->metrics.malformed++;
  } else if (neap_mode_is_newer(epoch, in->epoch)) {
    in->epoch = epoch;
    in->mode = mode;
    u->metrics.peer_mode_changes++;
    neap_timer_stop(&in->ack_timer); /* Reschedule any pending ack with the new mode's delay. */
    neap_unicast_on_applied(u, p);
  }
}

bool neap_unicast_is_mode(const struct unicast *u, const struct neap_msg *m)
{
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, &u->layer);
  return ext && ext->type == NEAP_UNI_MODE;
}

void neap_unicast_on_mode(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno)
{
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, &u->layer);
  p->in.ack_at_seqno = seqno;
  /* This message is never passed up, so mark it as processed here. Only processed messages are
   * acked. */
  neap_receipt_release(p->in.receipts, seqno);
  neap_unicast_adopt_mode(u, p, ext->epoch, ext->mode);
  neap_msg_free(m);
}

/* ---- Operations ---- */

/* Finds the remote peer whose name or address is `argument`. Returns 0, or a negative code with a
 * message in `result`. */
static int find_peer(
  struct neap_layer *layer, const char *argument, struct neap_result *result, struct peer **found)
{
  struct neap_addr addr;
  struct neap_text text = neap_text_of(result->error, sizeof result->error);
  const char *wanted = argument ? argument : "";
  bool is_address = neap_addr_parse(wanted, &addr);
  struct neap_suggestion suggestion = neap_suggestion_for(wanted);
  struct peer *p;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++)
    neap_unicast_peer((struct unicast *)layer, layer->view->members[i]);
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    neap_suggestion_consider(&suggestion, p->peer->name);
    if (is_address ? !neap_addr_equal(&addr, &p->peer->addr) : strcmp(wanted, p->peer->name) != 0)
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
  neap_suggestion_append(&text, &suggestion);
  return NEAP_NOT_A_MEMBER;
}

static const char *mode_name(unsigned mode)
{
  return mode == NEAP_UNI_ACK_MODE ? "ack" : "nak";
}

/* Returns the time since `then`, in whole milliseconds. */
static uint64_t elapsed(const struct neap_layer *layer, uint64_t then)
{
  return (neap_now(layer) - then) / NEAP_MS(1) * NEAP_MS(1);
}

static void describe_sender(struct neap_result *result, const struct peer *p)
{
  const struct send_conn *out = &p->out;
  neap_result_record(result, "send");
  neap_result_uint(result, "conn_id", out->conn);
  neap_result_string(result, "mode", mode_name(out->mode));
  neap_result_uint(result, "epoch", out->epoch);
  neap_result_uint(result, "low", out->window.low);
  neap_result_uint(result, "high", out->window.high);
  neap_result_uint(result, "bytes", out->window.bytes);
  neap_result_bool(result, "changing_mode", out->mode_seqno);
  neap_result_bool(result, "syncing", out->syncing);
  if (p->pacer.queue.count) neap_result_uint(result, "queued", p->pacer.queue.count);
  if (out->window.stored || p->pacer.queue.count)
    neap_result_duration(result, "stalled_for", elapsed(p->pacer.layer, out->unacked_since));
  neap_result_end(result);
}

static void describe_receiver(struct neap_result *result, const struct recv_conn *in)
{
  neap_result_record(result, "receive");
  neap_result_uint(result, "conn_id", in->conn);
  neap_result_string(result, "mode", mode_name(in->mode));
  neap_result_uint(result, "epoch", in->epoch);
  neap_result_uint(result, "applied", in->receipts->applied);
  neap_result_uint(result, "received", in->window.high);
  neap_result_uint(
    result, "highest_known", neap_gaps_exist(&in->gaps) ? in->gaps.highest_known : in->window.hd);
  neap_result_uint(result, "missing", neap_gaps_count(&in->gaps));
  unsigned loss = neap_gaps_loss_percent(&in->gaps);
  if (loss) neap_result_uint(result, "loss_percent", loss);
  neap_result_uint(result, "acked", in->highest_acked);
  neap_result_bool(result, "closing", in->closing);
  uint64_t since =
    neap_gaps_stalled_since(&in->gaps, in->receipts->applied, in->receipts->advanced_at);
  neap_result_duration(result, "idle_for", elapsed(in->receipts->completion.layer, since));
  neap_result_end(result);
}

static int op_windows(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  uint64_t xmit_interval = ((const struct unicast *)layer)->repair.xmit_interval;
  const struct peer *p;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    const struct recv_conn *in = &p->in;
    if (!p->peer) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    neap_result_address(result, "member_address", p->peer);
    if (p->out.open) describe_sender(result, p);
    if (in->open) describe_receiver(result, in);
    if (is_link(p) && p->out.window.stored && elapsed(layer, p->out.unacked_since) > xmit_interval)
      neap_result_bool(result, "link_overdue", true);
    if (in->early.count) neap_result_uint(result, "early_messages", in->early.count);
    if (in->has_tombstone) {
      neap_result_uint(result, "previous_conn_id", in->tombstone.conn);
      neap_result_uint(result, "previous_applied", in->tombstone.applied);
    }
    if (p->rtt.smoothed) neap_result_duration(result, "rtt", p->rtt.smoothed);
    neap_pacer_describe(&p->pacer, &p->path, result);
    if (!p->is_member && !p->peer->self && !uses_link(p->peer))
      neap_result_duration(result, "non_member_for", neap_now(layer) - p->left_at);
    neap_result_end(result);
  }
  return 0;
}

static int op_close(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_close_send(u, p, true);
  neap_unicast_close_recv(u, p);
  return 0;
}

static int op_expire(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_expire((struct unicast *)layer, p);
  return 0;
}

static int op_drop_receiver(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  neap_warn(layer, p->peer,
    "drop_receiver discarded the receive state for a peer; its messages may be delivered twice");
  /* The layers above may hold messages that wait for later ones. If the sender never returns, no
   * new connection and no expiry would tell them to free those. */
  bool has_unprocessed = p->in.open && p->in.receipts->completion.outstanding;
  neap_unicast_discard_recv((struct unicast *)layer, p);
  if (has_unprocessed)
    neap_event_up(layer, &NEAP_EVENT(connection_changed, .peer = neap_peer_ref(p->peer)));
  return 0;
}

static int op_drop_sender(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_close_send((struct unicast *)layer, p, false);
  return 0;
}

static int op_sync_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  neap_unicast_sync_now((struct unicast *)layer, p);
  return 0;
}

static int set_mode(struct neap_layer *layer, const char *argument, struct neap_result *result,
  enum neap_uni_mode mode)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  int code = find_peer(layer, argument, result, &p);
  if (code) return code;
  const char *reason = NULL;
  if (!peer_can(p->peer, USE_EXTENSION)) reason = "the peer is not a Neap member";
  if (!can_change_mode(p)) reason = "the peer has not acknowledged the previous mode changes";
  if (reason) {
    snprintf(result->error, sizeof result->error, "cannot change the unicast mode for '%s': %s",
      argument, reason);
    return NEAP_REFUSED;
  }
  change_mode(u, p, mode);
  neap_mode_switch_update(&u->mode_switch);
  return 0;
}

static int op_ack(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  return set_mode(layer, argument, result, NEAP_UNI_ACK_MODE);
}

static int op_nak(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  return set_mode(layer, argument, result, NEAP_UNI_NAK_MODE);
}

static int op_trigger_xmit(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  neap_each_peer (layer, p) {
    if (!p->peer || p->peer->self) continue;
    neap_gaps_request(&p->in.gaps);
    if (neap_unicast_has_unacked(&p->out)) neap_unicast_announce(u, p);
  }
  return 0;
}

static const struct neap_op unicast_ops[] = {
  {"windows",
    "Lists the connections per peer: member, rtt, send (conn_id, mode, epoch, low, high, bytes, "
    "queued, and stalled_for, the time without an ack) and receive (conn_id, mode, epoch, applied, "
    "received, missing, acked, and idle_for, the time without progress). A closed direction "
    "is absent, and epoch counts the changes of mode. congestion has the window, in_flight, rtt "
    "and the number of messages waiting. loss_percent in receive marks a lossy link from the peer. "
    "With fixed members, link_overdue marks a link without progress for `xmit_interval`.",
    op_windows},
  {"ack", "Sends to the named peer in ack mode until `retransmission` is next set.", op_ack,
    .takes_argument = true},
  {"nak", "Sends to the named peer in nak mode until `retransmission` is next set.", op_nak,
    .takes_argument = true},
  {"sync_now",
    "Resynchronizes the connection from the named peer by requesting its id and first seqno.",
    op_sync_now, .takes_argument = true},
  {"close", "Closes both directions to the named peer. Unacknowledged messages are lost.", op_close,
    .takes_argument = true},
  {"expire",
    "Expires the connections to the named peer as an idle timeout would. The send side closes only "
    "if everything is acknowledged, so no message is lost or duplicated.",
    op_expire, .takes_argument = true},
  {"drop_receiver",
    "Discards all receive state for the named peer and emits a warning, for tests. Messages that "
    "were processed but not acknowledged are delivered again.",
    op_drop_receiver, .takes_argument = true},
  {"drop_sender",
    "Discards the send state for the named peer without notifying it, for tests. Unacknowledged "
    "messages are lost, which is reported as a connection reset.",
    op_drop_sender, .takes_argument = true},
  {"trigger_xmit",
    "Requests all missing messages, and announces the last unacknowledged message to each peer. "
    "A JGroups member or a non-member is sent that message again instead.",
    op_trigger_xmit},
  {0},
};

/* ---- Handlers ---- */

static int unicast_open(struct neap_layer *layer, struct neap_error *err)
{
  struct unicast *u = (struct unicast *)layer;
  struct neap_stack *stack = layer->stack;
  stack->names.keeps_unresolved = !neap_stack_provides(stack, "view");
  int discovery = neap_find_provider(stack->layers, stack->count, "discovery");
  if (stack->names.keeps_unresolved && discovery >= 0 && discovery < layer->position)
    return neap_error(err, NEAP_REFUSED, "without gms, it must be above the discovery layer");
  neap_compat_set_protocol(layer, neap_unicast_headers[u->params.protocol].protocol);
  u->stamp = (uint32_t)u->params.first_timestamp - 1;
  neap_repair_init(&u->repair, layer, &neap_unicast_repair_ops);
  u->repair.max_xmit_req_size = NEAP_SEQNOS_MAX;
  neap_mode_switch_init(&u->mode_switch, layer, mode_pending_at);
  u->placeholder = neap_msg_new_internal(layer, NULL, NEAP_OOB);
  return 0;
}

/* True if `m` waits behind earlier messages in the pacer. OOB protocol messages, such as credits,
 * membership requests and forwarded multicasts, overtake them. */
static bool waits_in_order(const struct neap_msg *m)
{
  return !(m->flags & NEAP_NO_RELIABILITY) && !(neap_oob(m) && m->marks & NEAP_INTERNAL) &&
         !m->to->self;
}

/* Sends such messages from the front of `batch`, as long as they have the same destination. */
static void send_run(struct unicast *u, struct neap_batch *batch)
{
  struct neap_batch run = {0};
  struct neap_msg *last = batch->first;
  uint32_t count = 1, bytes = last->len;
  while (last->next && last->next->to == last->to && waits_in_order(last->next) &&
         count < NEAP_UNI_SEQNOS) {
    last = last->next;
    count++;
    bytes += last->len;
  }
  neap_batch_move_first(batch, last, count, bytes, &run);
  neap_unicast_send(u, neap_unicast_peer(u, last->to), &run);
}

static void unicast_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct unicast *u = (struct unicast *)layer;
  struct neap_batch up = {0};
  struct neap_msg *m = batch->first;
  if (!m->to) { /* A batch never mixes multicasts and unicasts. */
    neap_pass_down(layer, batch);
    return;
  }
  if (layer->stack->names.keeps_unresolved) neap_unicast_route(u, batch);
  while ((m = batch->first)) {
    if (waits_in_order(m)) {
      send_run(u, batch);
      continue;
    }
    neap_batch_pop(batch);
    if (m->flags & NEAP_NO_RELIABILITY) {
      neap_unicast_refund_charge(u, m);
      if (m->to->self && m->marks & NEAP_NO_LOOPBACK)
        neap_msg_free(m);
      else if (m->to->self)
        neap_batch_push(&up, m);
      else
        neap_pass_down_msg(layer, m);
    } else if (m->to->self) {
      neap_unicast_loopback(u, neap_unicast_peer(u, m->to), m, &up);
    } else {
      neap_unicast_send_now(neap_unicast_peer(u, m->to), m);
    }
  }
  neap_pass_up(layer, &up);
}

/* Calls the handler for a Neap-specific control message, that is, one without a JGroups unicast
 * header. Appends the messages that become deliverable to `up`, and frees `m`. */
static void dispatch_ext(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_ext_hdr *ext = neap_uni_ext_hdr_get(m, &u->layer);
  switch (ext->type) {
  case NEAP_UNI_STABLE:
    neap_unicast_on_ack(u, p, (uint16_t)ext->conn, ext->stamp, ext->low);
    break;
  case NEAP_UNI_HIGHEST:
    neap_unicast_on_highest(u, p, ext, up);
    break;
  case NEAP_UNI_CHECKPOINT:
    neap_gaps_on_checkpoint(&p->in.gaps,
      &(struct neap_checkpoint){ext->time, ext->repairs, ext->deferred, ext->spacing}, false);
    break;
  case NEAP_UNI_PROBE:
    neap_unicast_on_probe(u, p, m);
    break;
  case NEAP_UNI_REPORT:
    neap_unicast_on_report(u, p, m);
    break;
  case NEAP_UNI_EMPTY:
    neap_unicast_on_empty(u, p, ext, up);
    break;
  case NEAP_UNI_NONE:
    neap_unicast_on_none(u, p, ext->stamp);
    break;
  case NEAP_UNI_SYNC:
    neap_unicast_on_sync(u, p, ext);
    break;
  case NEAP_UNI_SYNC_OK:
    neap_unicast_on_sync_ok(u, p, ext, up);
    break;
  case NEAP_UNI_SYNC_ACK:
    neap_unicast_on_sync_ack(u, p, ext);
    break;
  default:
    u->metrics.malformed++;
  }
  neap_msg_free(m);
}

static void on_close(struct unicast *u, struct peer *p, uint16_t conn)
{
  struct recv_conn *in = &p->in;
  /* Ignore a CLOSE for an older connection. Accept one for a newer connection, because the sender
   * must have closed the current connection before it opened the newer one. */
  if (!in->open || (conn != in->conn && !conn_is_newer(conn, in->conn))) {
    u->metrics.stale++;
    return;
  }
  in->sender_closed = true;
  neap_unicast_close_recv(u, p);
}

/* Calls the handler for the type in the UNICAST3 or UNICAST4 header of `m`. Appends the messages
 * that become deliverable to `up`. Takes ownership of `m`. */
static void dispatch(struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up)
{
  const struct neap_uni_hdr *hdr = neap_uni_hdr_get(m, &u->layer);
  p->form = neap_uni_hdr_form(m, &u->layer);
  switch (hdr->type) {
  case NEAP_UNI_DATA:
    neap_unicast_on_data(u, p, m, up);
    return;
  case NEAP_UNI_ACK:
    neap_unicast_on_ack(u, p, (uint16_t)hdr->conn, hdr->stamp, hdr->seqno);
    break;
  case NEAP_UNI_SEND_FIRST_SEQNO:
    neap_unicast_on_send_first(u, p, hdr->stamp);
    break;
  case NEAP_UNI_XMIT_REQ:
    neap_unicast_on_nak(u, p, m);
    break;
  case NEAP_UNI_CLOSE:
    on_close(u, p, (uint16_t)hdr->conn);
    break;
  default:
    u->metrics.malformed++;
  }
  neap_msg_free(m);
}

/* Returns false if `m` announces a first seqno that is invalid or so high that it could wrap. */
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
  if (!batch->first->to) { /* A batch never mixes multicasts and unicasts. */
    neap_pass_up(layer, batch);
    return;
  }
  struct peer *p = neap_unicast_peer(u, batch->first->from);
  if (neap_unicast_try_fast_path(u, p, batch)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    bool hdr = neap_uni_hdr_get(m, layer), ext = neap_uni_ext_hdr_get(m, layer);
    if (!hdr && !ext) {
      neap_batch_push(&up, m);
    } else if (p->peer->self || m->receipts || !has_valid_start(layer, m)) {
      /* Only a forged message gets here: it claims to come from this member, is already tracked by
       * another reliability layer, or has an invalid first seqno. */
      u->metrics.malformed++;
      neap_msg_free(m);
    } else if (hdr) {
      dispatch(u, p, m, &up);
    } else {
      dispatch_ext(u, p, m, &up);
    }
  }
  neap_pass_up(layer, &up);
  neap_unicast_notify_backlog(u, p);
}

static void get_send_status(const struct peer *p, struct neap_get_send_status_event *status)
{
  const struct send_conn *out = &p->out;
  status->uses_acks = neap_unicast_send_mode(p) == NEAP_UNI_ACK_MODE;
  status->laggards = neap_member_list_new(1);
  /* What the gate has admitted may still be on its way to this layer. */
  uint64_t admitted = neap_gate_admitted(p->pacer.layer, p->peer).bytes;
  status->unacked_bytes = neap_max(
    out->window.bytes + p->pacer.queue.bytes, admitted - neap_min(admitted, out->freed.bytes));
  if (!out->open) return;
  status->highest_sent = out->window.high;
  status->queued = p->pacer.queue.count;
  if (out->window.low == out->window.high) return;
  neap_member_list_add(
    status->laggards, (struct neap_member_info){.peer = p->peer,
                        .is_exact = status->uses_acks,
                        .seqno = out->window.low,
                        .reached = p->peer->stack->transport.over_tcp ? 0 : out->window.high,
                        .stalled_for = elapsed(p->pacer.layer, out->unacked_since)});
}

static void answer_unconfirmed(struct unicast *u, struct neap_unconfirmed_event *query)
{
  const struct peer *p = neap_unicast_peer(u, query->peer);
  struct neap_send_stream stream = {.window = p->out.open ? &p->out.window : NULL,
    .highest_acked = p->out.window.low,
    .queue = p->pacer.queue.first,
    .released_count = p->out.freed.messages};
  neap_answer_unconfirmed(&u->layer, query, stream);
}

static enum neap_verdict unicast_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct unicast *u = (struct unicast *)layer;
  if (event->kind == NEAP_EVENT_VIEW) {
    neap_unicast_on_view(u);
  } else if (event->kind == NEAP_EVENT_PEER_RESOLVED) {
    neap_unicast_challenge(u, event->peer_resolved.peer);
  } else if (event->kind == NEAP_EVENT_APPLIED) {
    struct peer *p = neap_unicast_peer(u, event->applied.peer);
    if (event->applied.peer->self) {
      neap_unicast_purge(u, p, p->in.receipts->applied);
      neap_unicast_update_gate(u, p);
    } else {
      neap_unicast_on_applied(u, p);
    }
  } else if (event->kind == NEAP_EVENT_REQUEST_ACKS) {
    struct peer *p;
    neap_each_peer (layer, p) neap_unicast_request_ack(u, p);
  } else if (event->kind == NEAP_EVENT_CLOSING) {
    struct peer *p;
    neap_each_peer (layer, p) neap_pacer_drain(&p->pacer);
  } else if (event->kind == NEAP_EVENT_UNCONFIRMED && !up && !event->unconfirmed.is_multicast) {
    answer_unconfirmed(u, &event->unconfirmed);
    return NEAP_ANSWER;
  } else if (event->kind == NEAP_EVENT_GET_SEND_STATUS && event->get_send_status.peer) {
    get_send_status(neap_unicast_peer(u, event->get_send_status.peer), &event->get_send_status);
    return NEAP_ANSWER;
  }
  return NEAP_PASS;
}

static int unicast_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size)
{
  const struct peer *p;
  if (attr->at != AT(params.retransmission)) return 0;
  neap_each_peer (layer, p) {
    if (!p->peer || can_change_mode(p)) continue;
    char name[NEAP_ADDR_TEXT];
    snprintf(reason, size, "%s has not acked the last %d retransmission mode changes",
      neap_peer_text(p->peer, name), NEAP_UNI_MAX_UNACKED_MODES);
    return NEAP_REFUSED;
  }
  return 0;
}

static void unicast_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p;
  if (attr->at == AT(params.retransmission)) change_all_modes(u);
  neap_unicast_limit_new_peers(u);
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    if (attr->at == AT(params.window.messages) || attr->at == AT(params.window.bytes) ||
        attr->at == AT(params.congestion.mode))
      neap_unicast_update_limits(u, p);
    neap_gaps_update(&p->in.gaps);
    if (attr->live == NEAP_TIMER) neap_unicast_schedule_expiry(u, p);
  }
}

static void unicast_close(struct neap_layer *layer)
{
  struct unicast *u = (struct unicast *)layer;
  neap_archive_clear(&u->tombstones);
  neap_msg_free(u->placeholder); /* Receive windows hold their own references. */
}

/* ---- Invariants ---- */

static void check_send_conn(const struct unicast *u, const struct peer *p)
{
  const struct send_conn *out = &p->out;
  struct neap_gate_position held = {0};
  bool needs_timer = neap_unicast_has_unacked(out) || out->syncing;
  NEAP_ASSERT(out->open || !out->window.stored);
  if (out->open) neap_window_check(&out->window);
  for (uint64_t s = out->window.low + 1; out->open && !neap_seqno_after(s, out->window.high); s++) {
    held.bytes += neap_window_get(&out->window, s)->charge; /* A send window has no gaps. */
    held.messages += neap_window_get(&out->window, s)->charge_count;
  }
  NEAP_ASSERT(out->charged.bytes - out->freed.bytes == held.bytes);
  NEAP_ASSERT(out->charged.messages - out->freed.messages == held.messages);
  NEAP_ASSERT(
    !out->mode_seqno || (neap_seqno_after(out->mode_seqno, out->window.low) && out->open));
  /* The tail timer must be running while anything is unacked. For a peer outside the
   * view, this is required only until xmit_deadline. */
  if (needs_timer && !p->peer->self && (p->is_member || neap_now(&u->layer) < out->xmit_deadline))
    NEAP_ASSERT(out->announcer.timer.armed);
}

static void check_recv_conn(const struct peer *p)
{
  const struct recv_conn *in = &p->in;
  NEAP_ASSERT((!in->early.first && !in->syncing) || in->sync_timer.armed);
  if (!in->open) return;
  neap_window_check(&in->window);
  /* The next expected message must not be in the window: it should have been delivered. */
  NEAP_ASSERT(!neap_window_get(&in->window, in->window.hd + 1));
  NEAP_ASSERT(!neap_seqno_after(in->receipts->applied, in->window.high));
  neap_gaps_check(&in->gaps);
  /* If a processed message is still unacked, an ack must be scheduled. */
  if (in->receipts->completion.queued) return;
  NEAP_ASSERT(in->receipts->applied == in->highest_acked || in->ack_timer.armed);
  NEAP_ASSERT(!in->ack_at_seqno || neap_seqno_after(in->ack_at_seqno, in->receipts->applied));
}

static void unicast_check(const struct neap_layer *layer)
{
  const struct unicast *u = (const struct unicast *)layer;
  uint64_t unacked = 0, buffered = 0, early = 0;
  const struct peer *p;
  neap_each_peer (layer, p) {
    if (!p->peer) continue;
    check_send_conn(u, p);
    check_recv_conn(p);
    neap_pacer_check(&p->pacer);
    unacked += p->out.open ? p->out.window.stored : 0;
    buffered += p->in.open ? p->in.window.waiting : 0;
    early += p->in.early.count;
  }
  NEAP_ASSERT(unacked == u->metrics.unacked && buffered == u->metrics.buffered &&
              early == u->metrics.buffered_early);
  neap_mode_switch_check(&u->mode_switch);
}

const struct neap_class neap_unicast = {
  .name = "unicast",
  .doc = "Delivers point-to-point messages reliably, in FIFO order and without duplicates.",
  .requires = "unicast",
  .requires_above = "members",
  .provides = "ucast_reliable ucast_fifo",
  .size = sizeof(struct unicast),
  .peer_size = sizeof(struct peer),
  .gate_opened = neap_unicast_limit_new_peer,
  .peer_gone = neap_unicast_peer_gone,
  .headers = neap_unicast_headers,
  .attrs = unicast_attrs,
  .ops = unicast_ops,
  .readonly = "windows",
  .open = unicast_open,
  .down = unicast_down,
  .up = unicast_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_DOWN_MCAST,
  .event = unicast_event,
  .validate = unicast_validate,
  .changed = unicast_changed,
  .close = unicast_close,
  .check = unicast_check,
};
