/* nakack: multicasts arrive, once, in their sender's order, whatever the wire does.
 *
 *   sender      number -> keep -> send                    purge to the least that all have applied
 *   receiver    out of order? wait, ask -> in order -> up with a receipt -> applied -> report
 *
 * One stream per sender, one window per stream, and two ways to care for the end of it, which can
 * be changed while messages flow:
 *
 *            who finds a loss at the tail       who reports           what frees
 *     nak    receivers, by an announcement      `stable`, in rounds   its result
 *     ack    the sender, by missing reports     each receiver         the reports
 *
 * In both, receivers ask for what is missing by the same timers.  The wire is that of NAKACK2 (nak)
 * and NAKACK4 (ack); both are understood in both modes. Parts: see nakack/nakack.h.
 *
 * Deviations from the reference: gaps are asked for within milliseconds, not at ticks; a request
 * for what is purged is answered; a message is dropped when the application is far behind.
 *
 * Invariant: what a member has reported it has applied; what is purged all have reported. */

#include <stdio.h>
#include <string.h>

#include "layers/nakack/nakack.h"

static const struct neap_header nakack_headers[] = {
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK2, 78, neap_nak_hdr, "nak mode: message, request, end"),
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK3, 99, neap_nak_hdr, "the same, understood only"),
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK4, 99, neap_nak_hdr, "ack mode: the same, and reports"),
  NEAP_HEADER_DEF("nakack", NEAP_EXT_NAKACK, NEAP_EXT_NAKACK, neap_nak_ext_hdr, "toggle, purged"),
  {0},
};

#define AT(member) offsetof(struct nakack, member)
static const struct neap_attr nakack_attrs[] = {
  {NEAP_PARAM, "retransmission", AT(retransmission), "", NAKACK_NAK, NAKACK_NAK, NAKACK_ACK,
    .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "nak ack",
    .doc = "Reliability mode for this member's multicasts. nak: receivers request missing "
           "messages, and stability rounds purge the send window. ack: receivers also send acks, "
           "which purge it. A change applies from the next seqno and completes when all members "
           "have acked it."},
  {NEAP_PARAM, "mode_timeout", AT(mode_timeout), "ns", NEAP_S(10), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Time that a change of `retransmission` waits for all members to ack it. The mode "
           "changes even on timeout. 0 means no limit."},
  {NEAP_PARAM, "xmit_interval", AT(xmit_interval), "ns", NEAP_MS(500), NEAP_MS(1), NEAP_S(60),
    .or_zero = true, .live = NEAP_TICK,
    .doc = "Maximum interval between NAKs for the same gap, and interval between announcements "
           "of the highest sent seqno. 0 disables both, except when triggered manually."},
  {NEAP_PARAM, "gap_delay", AT(gap_delay), "ns", NEAP_MS(1), 0, UINT64_MAX, .live = NEAP_NOW,
    .words = "tick=18446744073709551615",
    .doc = "Time to wait for a reordered message before sending a NAK, plus random jitter that "
           "grows with the group size. 0 sends it immediately. tick: every xmit_interval, "
           "request what was already missing one interval earlier."},
  {NEAP_PARAM, "announce_delay", AT(announce_delay), "ns", NEAP_MS(5), 0, NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Idle time after a send before the highest sent seqno is announced. 0 announces it in "
           "the next turn."},
  {NEAP_PARAM, "resend_last_seqno", AT(resend_last_seqno), "", 1, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Announce the highest sent seqno, so that receivers detect the loss of the last "
           "message. If off, nak mode relies on `stable` for this. Announcements that solicit "
           "acks are always sent."},
  {NEAP_PARAM, "resend_last_seqno_max_times", AT(max_times), "announcements", 2, 0, 1000,
    .live = NEAP_TICK,
    .doc = "Number of times the highest sent seqno is announced in nak mode. 0 repeats it until "
           "all members have acked, as in ack mode."},
  {NEAP_PARAM, "force", AT(force), "", 0, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Allow nak mode in a stack without a stability layer, which is otherwise rejected. "
           "The sender then solicits acks when its window is half full."},
  {NEAP_PARAM, "resend_last_seqno_bytes", AT(announce_bytes), "bytes", 0, 0, 1u << 30,
    .live = NEAP_NOW,
    .doc = "Also announce the highest sent seqno each time this many bytes have been sent. 0 "
           "disables this."},
  {NEAP_PARAM, "ack_delay", AT(ack_delay), "ns", NEAP_MS(5), 0, NEAP_S(60), .live = NEAP_NOW,
    .doc = "Maximum time an ack is delayed in ack mode. It is sent earlier once it covers enough "
           "of the window. 0 sends it in the next turn."},
  {NEAP_PARAM, "window_bytes", AT(window_bytes), "bytes", 0, 0, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0",
    .doc = "Maximum size of the sent multicasts retained for retransmission; further sends "
           "block. Lowering it discards nothing. auto (0): 12MB, or with JGroups members in the "
           "view 60 % of the local socket receive buffer, up to 4MB."},
  {NEAP_PARAM, "max_in_flight_bytes", AT(max_in_flight_bytes), "bytes", 0, 0, 1u << 30,
    .live = NEAP_NOW, .words = "auto=0",
    .doc = "Maximum multicast bytes sent but not yet received by every member, in any order. "
           "auto (0): 60 % of the smallest socket receive buffer in the group, up to 2MB."},
  {NEAP_PARAM, "window_messages", AT(window_messages), "messages", 16384, 8, NAKACK_BOUND_MAX,
    .live = NEAP_NOW,
    .doc = "Maximum number of sent multicasts retained for retransmission; further sends block. "
           "Each fragment counts as one message."},
  {NEAP_PARAM, "max_xmit_req_size", AT(list_max), "seqnos", 1024, 64, NEAP_SEQNOS_MAX,
    .live = NEAP_NOW, .doc = "Maximum seqno range covered by one NAK. A larger gap takes several."},
  {NEAP_PARAM, "use_mcast_xmit", AT(use_mcast_xmit), "", 1, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Retransmit a message by multicast when three or more members request it, instead of "
           "by unicast to each."},
  {NEAP_PARAM, "use_mcast_xmit_req", AT(use_mcast_xmit_req), "", NAKACK_ASK_AUTO, NAKACK_ASK_ONE,
    NAKACK_ASK_AUTO, .type = NEAP_CHOICE, .choices = "off on auto", .live = NEAP_NOW,
    .doc = "Multicast NAKs, so that members missing the same messages can suppress theirs. auto "
           "enables this in views of 32 or more Neap members."},
  {NEAP_PARAM, "xmit_from_random_member", AT(xmit_from_random_member), "", 0, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Send NAKs to a random member instead of only to the sender. Members then retain up "
           "to one window of each sender's multicasts until they are stable; turning this off "
           "frees them. After 5 s without progress, NAKs go to the sender only."},
  {NEAP_PARAM, "first_seqno", AT(first_seqno), "seqno", 1, 1, UINT64_MAX / 2 + 1,
    .doc = "Seqno of each member's first multicast, for testing large seqnos. Must be the same "
           "at all members."},
  {NEAP_PARAM, "become_server_queue_size", AT(early_max), "messages", 50, 0, 1024, .live = NEAP_NOW,
    .doc = "Maximum number of messages queued before the first view is installed. Others are "
           "dropped and retransmitted later. 0 disables the queue."},

  {NEAP_GAUGE, "current_seqno", AT(current_seqno), "seqno",
    .doc = "Highest seqno assigned to a multicast of this member."},
  {NEAP_GAUGE, "highest_purged", AT(highest_purged), "seqno",
    .doc = "Highest seqno purged from the send window."},
  {NEAP_GAUGE, "mode_pending", AT(mode_pending), "members",
    .doc = "Members that have not yet acked the latest change of `retransmission`."},
  {NEAP_GAUGE, "effective_window_bytes", AT(effective_window_bytes), "bytes",
    .doc = "Send window limit in use: window_bytes with auto resolved."},
  {NEAP_GAUGE, "in_flight_limit", AT(in_flight_limit), "bytes",
    .doc = "Limit on bytes in flight that is in use: max_in_flight_bytes with auto resolved."},
  {NEAP_GAUGE, "retained_bytes", AT(retained_bytes), "bytes",
    .doc = "Size of this member's multicasts retained for retransmission."},
  {NEAP_GAUGE, "retained", AT(retained), "messages",
    .doc = "Multicasts of this member retained for retransmission."},
  {NEAP_GAUGE, "buffered", AT(buffered), "messages",
    .doc = "Out-of-order multicasts buffered behind a gap."},
  {NEAP_GAUGE, "third_party_copies", AT(third_party_copies), "messages",
    .doc = "Other members' multicasts retained for xmit_from_random_member."},
  {NEAP_GAUGE, "repair_time", AT(repair_time), "ns",
    .doc = "Smoothed time from detecting a missing message to receiving it."},
  {NEAP_GAUGE, "buffered_early", AT(buffered_early), "messages",
    .doc = "Messages queued until the first view is installed."},
  {NEAP_GAUGE, "holds", AT(holds_count), "digests",
    .doc = "Digests handed out for a join or state transfer that currently limit purging."},

  {NEAP_COUNTER, "sent", AT(sent), "messages",
    .doc = "Multicasts sent, excluding retransmissions."},
  {NEAP_COUNTER, "received", AT(received), "messages",
    .doc = "Multicasts received from other members, excluding duplicates."},
  {NEAP_COUNTER, "purged", AT(purged), "messages",
    .doc = "Multicasts removed from the send window because all members have them."},
  {NEAP_COUNTER, "announcements_sent", AT(announcements_sent), "messages",
    .doc = "Announcements of this member's highest seqno sent."},
  {NEAP_COUNTER, "announcements_received", AT(announcements_received), "messages",
    .doc = "Highest-seqno announcements received from other members."},
  {NEAP_COUNTER, "mode_changes", AT(mode_changes), "changes",
    .doc = "Changes of this member's retransmission mode."},
  {NEAP_COUNTER, "peer_mode_changes", AT(peer_mode_changes), "changes",
    .doc = "Retransmission mode changes received from other members."},
  {NEAP_COUNTER, "mode_changes_completed", AT(mode_changes_completed), "changes",
    .doc = "Changes of `retransmission` that were acked by all members or timed out."},
  {NEAP_COUNTER, "xmit_reqs_sent", AT(xmit_reqs_sent), "messages",
    .doc = "Retransmission requests (NAKs) sent."},
  {NEAP_COUNTER, "xmit_reqs_received", AT(xmit_reqs_received), "messages",
    .doc = "Retransmission requests (NAKs) received."},
  {NEAP_COUNTER, "xmit_seqnos_requested", AT(xmit_seqnos_requested), "seqnos",
    .doc = "Seqnos listed in the NAKs sent."},
  {NEAP_COUNTER, "xmit_rsps_sent", AT(xmit_rsps_sent), "messages",
    .doc = "Messages retransmitted in response to a NAK."},
  {NEAP_COUNTER, "xmit_rsps_multicast", AT(xmit_rsps_multicast), "messages",
    .doc = "Retransmissions sent by multicast."},
  {NEAP_COUNTER, "xmit_rsps_received", AT(xmit_rsps_received), "messages",
    .doc = "Retransmissions received by unicast."},
  {NEAP_COUNTER, "xmit_rsps_third_party", AT(xmit_rsps_third_party), "messages",
    .doc = "Other members' multicasts retransmitted by this member."},
  {NEAP_COUNTER, "xmit_suppressed", AT(xmit_suppressed), "messages",
    .doc = "NAKs and retransmissions omitted because an equivalent one was already in flight."},
  {NEAP_COUNTER, "xmit_not_found", AT(xmit_not_found), "messages",
    .doc = "NAKs received for seqnos that were never sent."},
  {NEAP_COUNTER, "repaired", AT(repaired), "messages",
    .doc = "Missing messages that arrived after a NAK."},
  {NEAP_COUNTER, "spurious_xmits", AT(spurious_xmits), "messages",
    .doc = "Retransmissions that proved unnecessary because the original also arrived."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "messages", .doc = "Duplicate multicasts dropped."},
  {NEAP_COUNTER, "purge_notices_sent", AT(purge_notices_sent), "messages",
    .doc = "NAKs answered with a notice that the requested messages were already purged."},
  {NEAP_COUNTER, "purge_notices_received", AT(purge_notices_received), "messages",
    .doc = "Notices received that requested messages were already purged."},
  {NEAP_COUNTER, "dropped_backpressure", AT(dropped_backpressure), "messages",
    .doc = "Multicasts dropped because the application was not keeping up. They are requested "
           "again later."},
  {NEAP_COUNTER, "dropped_out_of_window", AT(dropped_out_of_window), "messages",
    .doc = "Multicasts dropped for being more than two windows ahead. They are requested again "
           "later."},
  {NEAP_COUNTER, "dropped_early", AT(dropped_early), "messages",
    .doc = "Messages dropped before the first view because become_server_queue_size was reached."},
  {NEAP_COUNTER, "dropped_non_member", AT(dropped_non_member), "messages",
    .doc = "Messages dropped because their sender is not in the view."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Messages dropped because of an invalid header or NAK."},
  {NEAP_COUNTER, "acks_sent", AT(acks_sent), "messages",
    .doc = "Acks sent for other members' multicasts."},
  {NEAP_COUNTER, "acks_received", AT(acks_received), "messages",
    .doc = "Acks received for this member's multicasts."},
  {NEAP_COUNTER, "acks_non_member", AT(acks_non_member), "messages",
    .doc = "Acks ignored because their sender is not in the view."},
  {NEAP_COUNTER, "stability_requests", AT(stability_requests), "rounds",
    .doc = "Stability rounds requested because the send window was half full in nak mode."},
  {NEAP_END},
};

/* ---- operations ---- */

static int trigger_xmit(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s;
  uint64_t before = n->xmit_seqnos_requested;
  (void)argument;
  neap_each_peer (layer, s)
    if (s->known && s != n->own) nakack_ask_now(n, s);
  neap_result_uint(result, NULL, n->xmit_seqnos_requested - before);
  return 0;
}

static int announce_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  (void)argument;
  if (layer->view && n->current_seqno) nakack_announce(n);
  neap_result_uint(result, NULL, n->current_seqno);
  return 0;
}

static const struct neap_op nakack_ops[] = {
  {"trigger_xmit", "Requests all missing messages immediately and returns their number.",
    trigger_xmit},
  {"announce_now", "Multicasts this member's highest seqno immediately and returns it.",
    announce_now},
  {"windows",
    "Lists the window of every sender, or of the named one: member, low (highest purged seqno), "
    "applied, received, missing, bytes, mode and epoch. The fields acked, unacked and stalled_for "
    "show how far that member has acknowledged this member's multicasts. mode_change_seqno marks a "
    "local mode change that is not fully acknowledged.",
    nakack_windows},
  {0},
};

/* views: streams begin with a view or a digest and end with a view.
 *
 * A member that is new begins at the digest it came with, or at 0.  One that left takes its
 * stream along, with what had not been delivered of it.  In each view the least that all have is
 * another: a joiner has said nothing yet and blocks the purge until it does. */

void nakack_begin(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at)
{
  NEAP_ASSERT(!s->known);
  if (at < n->first_seqno - 1) at = n->first_seqno - 1; /* Nobody begins lower. */
  s->peer = peer;
  s->known = true;
  s->hearsay = s->told = s->asked = s->seen = s->reported = s->said = at;
  s->have = n->first_seqno - 1;
  s->most = NAKACK_OPEN;
  neap_window_init(&s->win, at, NAKACK_WINDOW_MAX);
  s->run = neap_receipts_new(&n->layer, peer, at);
  s->cap = nakack_cap(n, peer);
  neap_timer_init(&n->layer, &s->gap, nakack_gap_fire);
  neap_timer_init(&n->layer, &s->again, nakack_again_fire);
  neap_timer_init(&n->layer, &s->report, nakack_report_fire);
}

struct stream *nakack_start(struct nakack *n, struct neap_peer *peer, uint64_t at)
{
  struct stream *s = neap_peer_state(&n->layer, peer);
  nakack_begin(n, s, peer, at);
  return s;
}

void nakack_forget(struct nakack *n, struct stream *s)
{
  if (!s->known) return;
  nakack_replay_over(n, s, true);
  n->buffered -= s->win.waiting;
  if (s != n->own) nakack_drop_copies(n, s, s->win.hd);
  neap_timer_stop(&s->gap);
  neap_timer_stop(&s->again);
  neap_timer_stop(&s->report);
  neap_window_deinit(&s->win);
  if (s->run) neap_receipts_close(s->run); /* Else somebody took it over. */
  if (s->redone) neap_receipts_close(s->redone);
  *s = (struct stream){0};
}

static void forget_departed(struct nakack *n, const struct neap_view *view)
{
  struct stream *s;
  neap_each_peer (&n->layer, s)
    if (s->known && s != n->own && !neap_in_view(view, s->peer)) nakack_forget(n, s);
}

/* True if it is new to us. */
static bool welcome(struct nakack *n, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state(&n->layer, peer);
  if (s == n->own) return false;
  if (!s->known) nakack_start(n, peer, 0);
  s->stopped = false;
  nakack_watch(n, s, false);
  if (s->member) return false;
  s->member = true;
  s->got = n->own->win.high; /* Nothing is on its way to it. */
  return true;
}

void nakack_view(struct nakack *n, const struct neap_view *view)
{
  bool joined = false;
  n->all_ours = neap_view_all_neap(view);
  forget_departed(n, view);
  for (uint32_t i = 0; i < view->count; i++) joined |= welcome(n, view->members[i]);
  nakack_size(n);
  nakack_survey(n);
  nakack_purge(n);
  nakack_pace(n);
  nakack_publish(n);
  nakack_follow(n);
  nakack_mode_due(n);
  if (joined) nakack_tail_view(n);
  nakack_tail_check(n);
  nakack_catch(n);
  if (n->early.first) nakack_early(n);
}

/* mode: from nak to ack and back, in the stream itself.
 *
 *     seqno   ... 41  42 [MODE 1 ack] 44  45 ...         nothing is drained, nobody stops
 *                         T = 43
 *
 * T is an empty message with a header of our own.  It goes through the window like all others, so
 * it is lost, repaired and put in order like them.  Sending it switches the sender, consuming it in
 * order switches a receiver, and each receiver reports when it has applied T.  Until all have, the
 * tail is announced.  Epochs count the toggles of a stream; a known one changes nothing.
 *
 * Whoever waits for a toggle waits for the newest T.
 *
 * Invariant: turn is set exactly while somebody in the view has not reported so far. */

/* The names of those who have not followed; NULL when all have. */
static struct neap_member_list *missing(const struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  struct neap_member_list *found = neap_member_list_new(view ? view->count : 0);
  for (uint32_t i = 0; view && n->turn && i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    const struct stream *s = neap_peer_state_find(&n->layer, peer);
    if (peer->self || !neap_seqno_after(n->turn, s->have)) continue;
    neap_member_list_add(found, (struct neap_member_info){.peer = neap_peer_ref(peer)});
  }
  return found;
}

static void settle(struct nakack *n, int code)
{
  struct neap_event event = NEAP_EVENT(reconfig_done, .code = code, .missing = missing(n));
  snprintf(event.reconfig_done.layer, sizeof event.reconfig_done.layer, "%s", n->layer.name);
  n->waited = false;
  n->mode_changes_completed++;
  neap_timer_stop(&n->mode_timer);
  neap_event_up(&n->layer, &event);
}

void nakack_mode_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  (void)timer;
  if (n->waited) settle(n, NEAP_TIMEOUT);
}

void nakack_follow(struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  uint64_t pending = 0;
  for (uint32_t i = 0; view && n->turn && i < view->count; i++) {
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (s != n->own && neap_seqno_after(n->turn, s->have)) pending++;
  }
  n->mode_pending = pending;
  if (!pending) n->turn = 0;
  if (!n->turn && n->waited) settle(n, NEAP_OK);
}

/* Says the mode in the stream, if there is a view of members who understand it. */
void nakack_mode_due(struct nakack *n)
{
  if (!n->mode_due || !n->layer.view || !n->all_ours) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, NULL, 0);
  *neap_nak_ext_hdr_put(m, &n->layer) =
    (struct neap_nak_ext_hdr){.type = NEAP_NAK_MODE, .epoch = n->epoch, .mode = n->mode};
  n->mode_due = false;
  nakack_number(n, m, NULL);
  n->turn = n->current_seqno = n->own->win.high;
  neap_pass_down_msg(&n->layer, m);
  nakack_tail_sent(n, 0);
  nakack_follow(n);
}

/* The attribute was set. */
void nakack_toggle(struct nakack *n)
{
  n->waited = true;
  if (n->retransmission != n->mode) {
    n->mode = (uint8_t)n->retransmission;
    n->epoch++;
    n->mode_changes++;
    n->mode_due = true;
    nakack_mode_due(n);
    neap_event_up(&n->layer, &NEAP_EVENT(xmit_mode_changed, .uses_acks = n->mode == NAKACK_ACK));
  }
  if (n->waited && n->mode_timeout) neap_timer_start(&n->layer, &n->mode_timer, n->mode_timeout);
  nakack_follow(n);
}

void nakack_consume(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno)
{
  const struct neap_nak_ext_hdr *own = neap_nak_ext_hdr_get(m, &n->layer);
  if (own->type != NEAP_NAK_MODE || own->mode > NAKACK_ACK) {
    n->malformed++;
  } else if ((int32_t)(own->epoch - s->epoch) > 0) {
    s->epoch = own->epoch;
    s->mode = own->mode;
    n->peer_mode_changes++;
  }
  s->report_at = neap_max(s->report_at, seqno);
  neap_receipt_done(s->run, seqno);
  neap_msg_free(m);
  nakack_applied(n, s); /* What nobody had to hear before is to be reported now. */
}

/* show: what the prompt sees of the windows, and what must always be true of them. */

/* Appends the record of one sender to the result of the `windows` operation. */
static void describe_stream(
  const struct nakack *n, const struct stream *s, struct neap_result *result)
{
  bool own = s == n->own;
  neap_result_record(result, NULL);
  neap_result_peer(result, "member", s->peer);
  neap_result_uint(result, "low", s->win.low);
  neap_result_uint(result, "applied", nakack_done(s));
  neap_result_uint(result, "received", s->win.high);
  neap_result_uint(
    result, "missing", own ? 0 : neap_max(s->told, s->win.high) - s->win.hd - s->win.waiting);
  neap_result_uint(result, "bytes", s->win.bytes);
  neap_result_string(result, "mode", (own ? n->mode : s->mode) == NAKACK_ACK ? "ack" : "nak");
  neap_result_uint(result, "epoch", own ? n->epoch : s->epoch);
  neap_result_uint(result, "acked", own ? nakack_position(n, s) : s->have);
  neap_result_bool(result, "unrecoverable", s->stopped);
  neap_result_bool(result, "full", s->full);
  if (own && n->turn) neap_result_uint(result, "mode_change_seqno", n->turn);
  if (!own && s->member && neap_seqno_after(n->own->win.high, s->have)) {
    uint64_t stalled = neap_now(&n->layer) - neap_max(s->have_at, n->owing_at);
    neap_result_uint(result, "unacked", n->own->win.high - s->have);
    neap_result_duration(result, "stalled_for", stalled - stalled % NEAP_MS(1));
  }
  neap_result_end(result);
}

int nakack_windows(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  const struct stream *s;
  neap_result_list(result, NULL);
  neap_each_peer (layer, s) {
    char text[NEAP_ADDR_TEXT];
    if (!s->known) continue;
    const char *name = neap_peer_text(s->peer, text);
    if (argument && *argument && strcmp(argument, name)) continue;
    describe_stream(n, s, result);
  }
  return 0;
}

/* A member that has not all of our stream, and since when it has not moved.  Where nobody is asked
 * for reports only what all have is known. */
static void laggard(
  const struct nakack *n, struct neap_get_laggards_event *event, const struct stream *s)
{
  bool own = s == n->own;
  uint64_t position = own ? nakack_done(s) : s->have;
  if (!neap_seqno_after(event->highest_sent, position)) return;
  uint64_t since = neap_max(s->have_at, n->owing_at);
  neap_member_list_add(event->members, (struct neap_member_info){.peer = neap_peer_ref(s->peer),
                                         .is_exact = own || nakack_wants_report(n),
                                         .seqno = position,
                                         .stalled_for = neap_now(&n->layer) - since});
}

void nakack_held_back(const struct nakack *n, struct neap_get_laggards_event *event)
{
  const struct neap_view *view = n->layer.view;
  event->highest_sent = n->own->win.high;
  event->members = neap_member_list_new(view ? view->count : 0);
  for (uint32_t i = 0; view && i < view->count; i++) {
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (s && s->known) laggard(n, event, s);
  }
}

/* ---- beliefs ---- */

/* Walking large windows each turn would take longer than everything else: now and then. */
enum { SMALL = 64, OFTEN = 64 };

static void check_window(const struct nakack *n, const struct neap_window *w)
{
  if (w->high - w->low <= SMALL || n->layer.stack->turns % OFTEN == 0) neap_window_check(w);
}

static void check_foreign(const struct nakack *n, const struct stream *s)
{
  bool told = !s->run->completion.queued && !(s->redone && s->redone->completion.queued);
  NEAP_ASSERT(!neap_window_get(&s->win, s->win.hd + 1));
  NEAP_ASSERT(n->xmit_from_random_member || s->win.low == s->win.hd);
  NEAP_ASSERT(s->win.low == s->win.hd ? !s->kept : s->kept <= s->win.bytes);
  NEAP_ASSERT(!neap_seqno_after(s->run->applied, s->win.hd));
  NEAP_ASSERT(!neap_seqno_after(s->win.high, s->told) || !s->win.waiting);
  /* What is missing is watched. */
  NEAP_ASSERT(!nakack_lacks(s) || s->stopped || s->full || !n->xmit_interval || s->gap.armed ||
              s->again.armed);
  NEAP_ASSERT(!s->full || n->room.armed);
  /* What is to be said will be said, once we have heard how far it is applied. */
  NEAP_ASSERT(!s->asked_report || s->report.armed);
  NEAP_ASSERT(!told || s->mode != NAKACK_ACK || s->report.armed ||
              !neap_seqno_after(nakack_position(n, s), s->reported));
  NEAP_ASSERT(!told || !s->report_at || neap_seqno_after(s->report_at, nakack_position(n, s)));
}

static void check_own(const struct nakack *n)
{
  const struct neap_window *w = &n->own->win;
  NEAP_ASSERT(w->hd == w->high && w->stored == w->high - w->low && w->stored == n->retained);
  NEAP_ASSERT(!neap_seqno_after(w->low, n->own->run->applied) || n->own->run->completion.closed);
  NEAP_ASSERT(n->current_seqno == w->high && n->highest_purged == w->low);
  NEAP_ASSERT(!n->turn || neap_seqno_after(n->turn, n->others));
  NEAP_ASSERT(!n->waited || n->mode_timer.armed || !n->mode_timeout);
  /* Where the sender finds a loss at the tail it looks for it. */
  NEAP_ASSERT(!nakack_wants_report(n) || !nakack_tail_due(n) || n->tail.armed);
}

/* What rises again is asked for as long as it lacks. */
static void check_replay(const struct nakack *n, const struct stream *s)
{
  const struct stream *r = s->replay;
  NEAP_ASSERT(n->awaits && !r->replay && !r->redone);
  NEAP_ASSERT(!nakack_lacks(r) || !neap_seqno_after(r->told, s->win.hd));
  NEAP_ASSERT(!neap_seqno_after(r->win.high, r->told));
  NEAP_ASSERT(
    !nakack_lacks(r) || r->stopped || !n->xmit_interval || r->gap.armed || r->again.armed);
}

void nakack_check(const struct neap_layer *layer)
{
  const struct nakack *n = (const struct nakack *)layer;
  const struct stream *s;
  uint64_t waiting = 0, copies = 0;
  neap_each_peer (layer, s) {
    if (!s->known) {
      NEAP_ASSERT(!s->member);
      continue;
    }
    check_window(n, &s->win);
    if (s->replay) check_replay(n, s);
    if (s->replay) waiting += s->replay->win.waiting;
    if (s == n->own) continue;
    check_foreign(n, s);
    waiting += s->win.waiting;
    copies += s->win.hd - s->win.low;
  }
  check_own(n);
  NEAP_ASSERT(waiting == n->buffered && copies == n->third_party_copies);
  NEAP_ASSERT(n->buffered_early == n->early.count && (!layer->view || !n->early.count));
}

/* ---- life ---- */

static int nakack_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct nakack *n = (struct nakack *)layer;
  (void)trail;
  n->own = nakack_start(n, neap_self(layer), 0);
  n->current_seqno = n->highest_purged = n->own->win.high;
  n->others = UINT64_MAX;
  n->mode = (uint8_t)n->retransmission;
  n->epoch = n->mode_due = n->mode != NAKACK_NAK; /* A stream begins in nak mode. */
  n->freed = neap_gate_admitted(layer, NULL);
  neap_timer_init(layer, &n->tail, nakack_tail_fire);
  neap_timer_init(layer, &n->hearsay, nakack_hearsay_fire);
  neap_timer_init(layer, &n->mode_timer, nakack_mode_fire);
  neap_timer_init_background(layer, &n->room, nakack_room_fire);
  nakack_size(n);
  return 0;
}

static void nakack_down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (batch->first && batch->first->to)
    neap_pass_down(layer, batch);
  else
    nakack_send((struct nakack *)layer, batch);
}

static void nakack_up(struct neap_layer *layer, struct neap_batch *batch)
{
  nakack_receive((struct nakack *)layer, batch);
}

static enum neap_verdict nakack_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct nakack *n = (struct nakack *)layer;
  switch (event->kind) {
  case NEAP_EVENT_APPLIED:
    nakack_applied(n, neap_peer_state(layer, event->applied.receipts->completion.peer));
    return NEAP_STOP;
  case NEAP_EVENT_VIEW:
    if (!up) nakack_view(n, event->view.view);
    return NEAP_PASS;
  case NEAP_EVENT_GET_DIGEST:
    event->get_digest.digest = nakack_digest(n, event->get_digest.peer);
    event->get_digest.can_provide_state = nakack_whole(n);
    return NEAP_ANSWER;
  case NEAP_EVENT_SET_DIGEST:
    nakack_digest_set(n, event->kind, event->set_digest.digest, false);
    return NEAP_STOP;
  case NEAP_EVENT_MERGE_DIGEST:
    nakack_digest_set(n, event->kind, event->merge_digest.digest, false);
    return NEAP_STOP;
  case NEAP_EVENT_OVERWRITE_DIGEST:
    nakack_digest_set(
      n, event->kind, event->overwrite_digest.digest, event->overwrite_digest.replay);
    return NEAP_STOP;
  case NEAP_EVENT_COMMIT_DIGEST:
  case NEAP_EVENT_ABORT_DIGEST:
    nakack_await_over(n, event->kind == NEAP_EVENT_ABORT_DIGEST);
    return NEAP_STOP;
  case NEAP_EVENT_HOLD:
    nakack_hold(n, event->hold.hold_id,
      event->hold.digest ? neap_digest_ref(event->hold.digest) : nakack_digest(n, NULL));
    return NEAP_PASS;
  case NEAP_EVENT_RELEASE:
    nakack_release(n, event->release.hold_id);
    return NEAP_PASS;
  case NEAP_EVENT_STABLE:
    nakack_stable(n, event->stable.digest);
    return NEAP_PASS;
  case NEAP_EVENT_GET_LAGGARDS:
    nakack_held_back(n, &event->get_laggards);
    return NEAP_ANSWER;
  case NEAP_EVENT_GET_XMIT_MODE:
    if (event->get_xmit_mode.peer) return NEAP_PASS;
    event->get_xmit_mode.uses_acks = n->mode == NAKACK_ACK;
    return NEAP_ANSWER;
  default: /* Not ours. */
    return NEAP_PASS;
  }
}

/* Why this member keeps us from `mode`; NULL: it does not.  A member without stability rounds would
 * have everybody keep what is sent in nak mode, as far as it knows. */
static const char *cannot(const struct nakack *n, struct neap_peer *peer, uint64_t mode)
{
  const struct stream *s = neap_peer_state_find(&n->layer, peer);
  if (!peer->generation) return "is not a Neap member and could not follow";
  if (mode != NAKACK_NAK || !s || !s->mute) return NULL;
  if (neap_pending_value(&n->layer, AT(force), n->force)) return NULL;
  if (!neap_pending_value(&n->layer, AT(max_times), n->max_times)) return NULL;
  return "takes no part in stability rounds, so that nothing would be freed; see `force`";
}

static int nakack_may(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *why, size_t size)
{
  const struct nakack *n = (const struct nakack *)layer;
  const struct neap_view *view = layer->view;
  if (attr->at != AT(retransmission) || value->number == n->mode) return 0;
  for (uint32_t i = 0; view && i < view->count; i++) {
    const char *reason = cannot(n, view->members[i], value->number);
    char name[NEAP_ADDR_TEXT];
    if (!reason) continue;
    snprintf(why, size, "%s %s", neap_peer_text(view->members[i], name), reason);
    return NEAP_REFUSED;
  }
  return 0;
}

static void nakack_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct nakack *n = (struct nakack *)layer;
  if (attr->at == AT(retransmission)) {
    nakack_toggle(n);
  } else if (attr->at == AT(window_bytes) || attr->at == AT(max_in_flight_bytes) ||
             attr->at == AT(window_messages)) {
    nakack_size(n);
  } else if (attr->at == AT(xmit_interval)) {
    nakack_resume(n);
  } else if (attr->at == AT(resend_last_seqno)) {
    nakack_tail_anew(n);
  } else if (attr->at == AT(xmit_from_random_member) && !n->xmit_from_random_member) {
    struct stream *s;
    neap_each_peer (layer, s)
      if (s->known && s != n->own) nakack_drop_copies(n, s, s->win.hd);
  }
  nakack_tail_check(n);
}

static void nakack_close(struct neap_layer *layer)
{
  struct nakack *n = (struct nakack *)layer;
  neap_timer_stop(&n->tail);
  neap_timer_stop(&n->hearsay);
  neap_timer_stop(&n->mode_timer);
  neap_timer_stop(&n->room);
  neap_gate_clear_limit(layer, NULL);
  neap_batch_free(&n->early);
  for (unsigned i = 0; i < NAKACK_HOLDS; i++)
    if (n->holds[i].digest) neap_digest_unref(n->holds[i].digest);
}

static void nakack_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  (void)peer;
  nakack_forget((struct nakack *)layer, state);
}

const struct neap_class neap_nakack = {
  .name = "nakack",
  .doc = "Multicasts arrive, once, in their sender's order, in nak or ack mode.",
  .requires = "multicast unicast",
  .requires_above = "view stable(retransmission=nak,resend_last_seqno_max_times!=0,force=false) "
                    "stable(xmit_from_random_member=true)",
  .provides = "mcast_reliable mcast_fifo digest",
  .size = sizeof(struct nakack),
  .peer_size = sizeof(struct stream),
  .peer_gone = nakack_peer_gone,
  .headers = nakack_headers,
  .attrs = nakack_attrs,
  .ops = nakack_ops,
  .readonly = "windows",
  .open = nakack_open,
  .down = nakack_down,
  .up = nakack_up,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = nakack_event,
  .validate = nakack_may,
  .changed = nakack_changed,
  .close = nakack_close,
  .check = nakack_check,
};
