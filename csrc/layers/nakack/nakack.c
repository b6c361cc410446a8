/* Reliable FIFO multicast, with a choice of negative or positive acknowledgements.
 *
 * The multicasts of one member form a stream. The sender gives each message the next seqno and
 * retains it in its send window. A receiver delivers each stream in seqno order, drops duplicates,
 * and requests missing messages with a NAK. Losing the last message leaves no visible gap, so an
 * idle sender announces its highest seqno (reliable/announcer.h).
 *
 *     sender                      receiver
 *       |---- MSG 1 --------------->|    delivers 1
 *       |---- MSG 2 -----x          |
 *       |---- MSG 3 --------------->|    buffers 3 and waits for gap_delay
 *       |<--- XMIT_REQ 2 (NAK) -----|
 *       |---- XMIT_RSP 2 ---------->|    delivers 2 and 3
 *       |---- HIGHEST 3 ----------->|    the announcement
 *       |<--- ACK 3 ----------------|    in ack mode, or if the announcement solicits it
 *
 * reliable/repair.h decides when to send a NAK, and which of the requested messages to retransmit.
 *
 * A message is "applied" once the application has finished with it (see core/receipt.h). The sender
 * purges a message when all members have applied it, and blocks new sends while its window is full.
 * The sender's mode, which can change while messages flow, decides how it learns of that:
 *
 *     mode   window is purged by                 announcements are repeated
 *     nak    rounds of the `stable` layer        until all members have the last message
 *     ack    acks from each receiver             until all members have applied it
 *
 * Invariants: a member acks only messages that it has applied, or that are queued for it during a
 * state transfer. A sender purges only messages that every member of its view has confirmed. A
 * receiver never skips a gap unless a digest tells it to.
 *
 * Source: NAKACK2 (nak mode) and NAKACK4 (ack mode) of JGroups, JGRP-1904 for announcements. Both
 * header formats are accepted in either mode. Differences from JGroups:
 *
 * - The mode can be changed at run time.
 * - Gaps are requested within milliseconds instead of by a periodic task.
 * - Parity repairs different losses at many receivers at once (parity.c).
 * - A NAK for purged messages is answered with a PURGED notice.
 * - The data in flight is limited by congestion control and by the members' receive windows.
 * - A receiver whose application is far behind drops messages and requests them again later. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "layers/nakack/nakack.h"

#include "config/reconfig.h"
#include "core/guarantee.h"
#include "reliable/unconfirmed.h"
#include "wire/compat.h"

#define AT(member) offsetof(struct nakack, member)
static const struct neap_attr nakack_attrs[] = {
  {NEAP_PARAM, "retransmission", AT(params.retransmission), "", NAKACK_NAK, NAKACK_NAK, NAKACK_ACK,
    .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "nak ack", .visibility = NEAP_COMMON,
    .doc = "Reliability mode for this member's multicasts. `nak`: receivers request missing "
           "messages, and the sender keeps each message until the `stable` layer reports that "
           "all members have it. `ack`: receivers also send acks, and the sender keeps each "
           "message until all have acked it. A change applies from the next seqno and completes "
           "when all members have acked the change."},
  {NEAP_PARAM, "protocol", AT(params.protocol), "", NAKACK_PROTOCOL_AUTO, .type = NEAP_CHOICE,
    .choices = "auto NAKACK2 NAKACK3 NAKACK4",
    .doc = "JGroups protocol whose header this member sends. It must be the one that the JGroups "
           "members of the group use; Neap members accept all three. `auto` means NAKACK2 in nak "
           "mode and NAKACK4 in ack mode."},
  {NEAP_PARAM, "mode_timeout", AT(mode_switch.timeout), "ns", NEAP_S(10), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time to wait for all members to ack a change of the `retransmission` "
           "parameter (nak or ack mode), not counting the time in which earlier multicasts move. "
           "The mode changes even on timeout. 0 means no limit."},
  {NEAP_PARAM, "hold_timeout", AT(params.hold_timeout), "ns", NEAP_S(200), NEAP_S(1), NEAP_S(86400),
    .live = NEAP_NOW,
    .doc = "Maximum time that a join or state transfer may keep messages from being purged, "
           "without renewing its hold. Purging then resumes with a warning. A change applies when "
           "a hold is next taken or renewed."},
  {NEAP_PARAM, "xmit_interval", AT(repair.xmit_interval), "ns", NEAP_MS(500), NEAP_MS(1),
    NEAP_S(60), .or_zero = true, .live = NEAP_TICK,
    .doc = "Maximum interval between NAKs for the same gap, and between announcements of the "
           "highest seqno while a Neap member may lack the last message. Other announcements back "
           "off to 16 times this interval. In nak mode, a sender that has been idle this long asks "
           "for one ack. With 0, NAKs and announcements are sent only by the `trigger_xmit` and "
           "`announce_now` operations. A congested sender can ask for NAKs that are up to four "
           "times as far apart."},
  {NEAP_PARAM, "gap_delay", AT(repair.gap_delay), "ns", NEAP_MS(1), 0, UINT64_MAX, .live = NEAP_NOW,
    .words = "tick=18446744073709551615",
    .doc = "Minimum time to wait for a missing message before sending a NAK, in case it was only "
           "reordered. The wait grows to cover messages that have arrived late. Random jitter is "
           "added, more in larger groups. 0 means no minimum. The value `tick` selects the JGroups "
           "behaviour: NAKs are sent every `xmit_interval`, for gaps at least one interval old. "
           "After the application's queue has been full, the number of requested messages then "
           "doubles only once per interval."},
  {NEAP_PARAM, "announce_delay", AT(params.announce_delay), "ns", NEAP_MS(5), 0, NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Idle time after a send before the highest sent seqno is announced, so that receivers "
           "detect a lost last message. While sends are at most 10ms apart, the delay is at least "
           "twice the mean time between them. It never exceeds `xmit_interval`. The announcement "
           "is repeated with exponential backoff. While the other members send more than 200 "
           "announcements per second, the first ones are skipped for up to 5ms per member."},
  {NEAP_PARAM, "resend_last_seqno", AT(params.resend_last_seqno), "", 1, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Announce the highest sent seqno, so that receivers detect the loss of the last "
           "message. If off, the sender announces it only when it needs acks, and receivers "
           "otherwise rely on the `stable` layer to detect such a loss. It needs acks "
           "in ack mode, during a mode change, near a send limit, and once from each new member, "
           "to learn that member's receive window. Its first multicast after a join is "
           "therefore announced in any case."},
  {NEAP_PARAM, "resend_last_seqno_max_times", AT(params.resend_last_seqno_max_times),
    "announcements", 0, 0, 1000, .live = NEAP_TICK,
    .doc = "Number of times an idle sender announces its highest sent seqno in nak mode, once "
           "per `xmit_interval` and without asking for acks. 0 announces it with exponential "
           "backoff until every member has the last message."},
  {NEAP_PARAM, "force", AT(params.force), "", 0, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Allow `retransmission` to be set to `nak` without a `stable` layer. This is normally "
           "rejected, because nak mode relies on that layer to free sent messages. The sender "
           "then frees them by requesting acks whenever its send window is half full."},
  {NEAP_PARAM, "resend_last_seqno_bytes", AT(params.resend_last_seqno_bytes), "bytes", 0, 0,
    NAKACK_MAX_WINDOW_BYTES, .live = NEAP_NOW,
    .doc = "Number of bytes sent after which the sender announces its highest seqno, in addition "
           "to the timed announcements. 0 disables this."},
  {NEAP_PARAM, "ack_delay", AT(params.ack_delay), "ns", NEAP_MS(5), 0, NEAP_S(60), .live = NEAP_NOW,
    .doc = "Maximum time that a receiver in ack mode delays an ack so that it covers more "
           "multicasts. The ack is sent earlier once the unacked multicasts reach 1/8 of "
           "`effective_window_messages` or 1/4 of `in_flight_limit`. 0 sends it as soon as "
           "possible. A sender in ack mode asks for missing acks after four times this delay."},
  {NEAP_PARAM, "window_bytes", AT(params.window.bytes), "bytes", 0, 0, NAKACK_MAX_WINDOW_BYTES,
    .live = NEAP_NOW, .words = "auto=0", .visibility = NEAP_COMMON,
    .doc = "Maximum total size of the sent multicasts retained for retransmission. Sends block at "
           "this limit. Lowering it discards nothing. The value `auto` (0) means six times "
           "`max_in_flight_bytes`, from 12MB to 64MB. On a long, fast path over UDP, it grows to "
           "twelve congestion windows, up to 400MB. It is 12MB with virtual synchrony."},
  {NEAP_PARAM, "max_in_flight_bytes", AT(params.max_in_flight_bytes), "bytes", 0, 0,
    NAKACK_MAX_WINDOW_BYTES, .live = NEAP_NOW, .words = "auto=0",
    .doc = "Maximum number of multicast bytes sent but not yet received by every member. Sends "
           "block at this limit. A message that arrived out of order counts as received. The "
           "value `auto` (0) means 60 % of the smallest socket receive buffer in the group, up to "
           "2MB, and proportionally more if a round trip exceeds 10 ms. Over TCP, it means 30 % of "
           "the smallest `send_queue`, up to 4MB, and likewise more while the kernel accepts it."},
  NEAP_CONGESTION_ATTRS(AT(params.congestion),
    "With `off`, only `max_in_flight_bytes` applies. Multicasts follow the slowest receiver. "
    "There is no congestion control over TCP, or while the view has a JGroups member."),
  {NEAP_PARAM, "window_messages", AT(params.window.messages), "messages", 0, 8,
    NAKACK_MAX_WINDOW_MESSAGES, .live = NEAP_NOW, .words = "auto=0",
    .doc = "Maximum number of sent multicasts retained for retransmission; further sends block. "
           "The value `auto` (0) means 16384. On a long, fast path it grows up to 262144, except "
           "with virtual synchrony or a JGroups member. "
           "In ack mode, also the number of fragments that JGroups members have room for."},
  {NEAP_PARAM, "max_xmit_req_size", AT(repair.max_xmit_req_size), "seqnos", NEAP_SEQNOS_MAX, 64,
    NEAP_SEQNOS_MAX, .live = NEAP_NOW, .visibility = NEAP_HIDDEN,
    .doc = "Maximum seqno range covered by one NAK. A larger gap takes several NAKs."},
  {NEAP_PARAM, "use_mcast_xmit", AT(params.use_mcast_xmit), "", 1, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Retransmit a message by multicast when three or more members request it or the path "
           "is congested, instead of by unicast to each. Ignored without IP multicast."},
  {NEAP_PARAM, "parity", AT(params.parity), "", NAKACK_PARITY_AUTO, NAKACK_PARITY_OFF,
    NAKACK_PARITY_AUTO, .type = NEAP_CHOICE, .choices = "off on auto", .live = NEAP_NOW,
    .doc = "Repair this member's multicasts with parity (forward error correction, FEC), which "
           "replaces a different message at each receiver but doubles the CPU time. `auto` does so "
           "below 20 MB/s, if several members lose much of a backlog. A change to `on` is refused "
           "without IP multicast; otherwise `on` warns while it has no effect. "
           "Small messages and the end of a burst are retransmitted in any case."},
  {NEAP_PARAM, "use_mcast_xmit_req", AT(params.use_mcast_xmit_req), "", NAKACK_MCAST_NAK_AUTO,
    NAKACK_MCAST_NAK_OFF, NAKACK_MCAST_NAK_AUTO, .type = NEAP_CHOICE, .choices = "off on auto",
    .live = NEAP_NOW,
    .doc = "Send NAKs by multicast, so that members missing the same messages can suppress "
           "theirs. The value `auto` enables this in views of 32 or more Neap members that "
           "use IP multicast. A member that loses other messages than the rest, in three or more "
           "streams at once, still sends by unicast."},
  {NEAP_PARAM, "first_seqno", AT(params.first_seqno), "seqno", 1, 1, UINT64_MAX / 2 + 1,
    .visibility = NEAP_HIDDEN,
    .doc = "Seqno of each member's first multicast, for testing large seqnos. Must be the same "
           "at all members."},
  {NEAP_PARAM, "become_server_queue_size", AT(params.become_server_queue_size), "messages", 50, 0,
    1024, .live = NEAP_NOW, .visibility = NEAP_HIDDEN,
    .doc = "Maximum number of incoming multicasts queued until a view with their sender is "
           "installed: the first view, or one that follows within 10 ms. Further messages are "
           "dropped and retransmitted later. 0 disables the queue."},

  {NEAP_GAUGE, "current_seqno", AT(metrics.current_seqno), "seqno",
    .doc = "Highest seqno assigned to a multicast of this member."},
  {NEAP_GAUGE, "held_back_by", AT(laggard.name), "member", .type = NEAP_TEXT,
    .doc = "The receiver for which this member's multicasts have been waiting for several seconds; "
           "empty if they do not wait, or wait for all receivers alike."},
  {NEAP_COUNTER, "held_back_time", AT(laggard.time), "ns",
    .doc = "Time for which multicasts have waited for a member named in `held_back_by`."},
  {NEAP_GAUGE, "highest_purged", AT(metrics.highest_purged), "seqno",
    .doc = "Highest seqno purged from the send window."},
  {NEAP_GAUGE, "mode_pending", AT(mode_switch.pending), "members",
    .doc = "Number of members that have not yet acked the latest change of the `retransmission` "
           "parameter."},
  {NEAP_GAUGE, "effective_window_bytes", AT(sender.window.bytes), "bytes",
    .adds_to = "window_limit",
    .doc = "Current size limit of the send window: the `window_bytes` parameter, or the computed "
           "value if that is `auto`."},
  {NEAP_GAUGE, "effective_window_messages", AT(sender.window.messages), "messages",
    .doc = "Current limit on the number of multicasts in the send window: the `window_messages` "
           "parameter, or the computed value if that is `auto`."},
  {NEAP_GAUGE, "in_flight_limit", AT(sender.in_flight_limit), "bytes",
    .doc = "Current limit on multicast bytes sent but not yet received by every member: the "
           "`max_in_flight_bytes` parameter, or the computed value if that is `auto`. It never "
           "exceeds the size of the send window."},
  {NEAP_GAUGE, "congestion_window", AT(pacer.rate_window), "bytes",
    .doc = "Smallest congestion window of any receiver: the bytes that it may get per round trip."},
  {NEAP_GAUGE, "rtt", AT(pacer.rtt), "ns",
    .doc = "Longest recent round-trip time to any receiver. It is 0 until this member has sent "
           "enough for congestion control to measure it."},
  {NEAP_GAUGE, "retained_bytes", AT(sender.retained_bytes), "bytes", .adds_to = "retained_bytes",
    .doc = "Size of this member's multicasts retained for retransmission."},
  {NEAP_GAUGE, "retained", AT(sender.retained), "messages",
    .doc = "Number of multicasts of this member retained for retransmission."},
  {NEAP_GAUGE, "buffered", AT(metrics.buffered), "messages",
    .doc = "Number of out-of-order multicasts waiting for an earlier, missing message."},
  {NEAP_GAUGE, "repair_time", AT(repair.repair_time), "ns", .is_histogram = true,
    .adds_to = "repair_time",
    .doc = "Time from detecting a missing multicast to receiving it. One loss per sender is timed "
           "at once."},
  {NEAP_GAUGE, "buffered_early", AT(metrics.buffered_early), "messages",
    .doc = "Number of messages queued until a view with their sender is installed."},
  {NEAP_GAUGE, "holds", AT(metrics.holds), "digests",
    .doc = "Number of joins and state transfers in progress that currently limit purging. Each "
           "one retains the multicasts that the joiner or state requester may still need."},

  {NEAP_COUNTER, "sent", AT(sender.sent), "messages",
    .doc = "Number of multicasts sent, excluding retransmissions."},
  {NEAP_COUNTER, "received", AT(metrics.received), "messages",
    .doc = "Number of multicasts received from other members, excluding duplicates."},
  {NEAP_COUNTER, "purged", AT(metrics.purged), "messages",
    .doc = "Number of multicasts removed from the send window because all members have them."},
  {NEAP_COUNTER, "announcements_sent", AT(metrics.announcements_sent), "messages",
    .doc = "Number of times this member announced its highest sent seqno."},
  {NEAP_COUNTER, "announcements_received", AT(metrics.announcements_received), "messages",
    .doc = "Number of messages received in which another member announced its highest sent "
           "seqno."},
  {NEAP_COUNTER, "mode_changes", AT(metrics.mode_changes), "changes",
    .doc = "Number of times this member switched between nak and ack mode (the `retransmission` "
           "parameter)."},
  {NEAP_COUNTER, "peer_mode_changes", AT(metrics.peer_mode_changes), "changes",
    .doc = "Number of times another member announced a switch between nak and ack mode."},
  {NEAP_COUNTER, "mode_changes_completed", AT(mode_switch.completed), "changes",
    .doc = "Number of changes of the `retransmission` parameter that were acked by all members "
           "or timed out."},
  {NEAP_COUNTER, "xmit_reqs_sent", AT(repair.xmit_reqs_sent), "messages",
    .adds_to = "xmit_requests", .doc = "Number of retransmission requests (NAKs) sent."},
  {NEAP_COUNTER, "xmit_reqs_received", AT(metrics.xmit_reqs_received), "messages",
    .doc = "Number of retransmission requests (NAKs) received."},
  {NEAP_COUNTER, "xmit_seqnos_requested", AT(repair.xmit_seqnos_requested), "seqnos",
    .doc = "Number of seqnos listed in the NAKs sent."},
  {NEAP_COUNTER, "xmit_rsps_sent", AT(metrics.xmit_rsps_sent), "messages",
    .adds_to = "retransmissions", .doc = "Number of messages retransmitted in response to a NAK."},
  {NEAP_COUNTER, "xmit_rsps_multicast", AT(metrics.xmit_rsps_multicast), "messages",
    .doc = "Number of retransmissions sent by multicast."},
  {NEAP_COUNTER, "parity_sent", AT(metrics.parity_sent), "messages",
    .doc = "Number of retransmissions that were parity messages, each of which can replace a "
           "different multicast at every receiver."},
  {NEAP_COUNTER, "parity_failures", AT(metrics.parity_failures), "blocks",
    .doc = "Number of blocks of multicasts that parity could not repair, because they differ "
           "between the sender and this member. They are retransmitted instead."},
  {NEAP_COUNTER, "xmit_rsps_received", AT(metrics.xmit_rsps_received), "messages",
    .doc = "Number of retransmissions received by unicast."},
  {NEAP_COUNTER, "xmit_suppressed", AT(repair.xmit_suppressed), "messages",
    .doc = "Number of NAKs omitted because another member had multicast the same, plus requested "
           "messages not retransmitted because an earlier copy may still have been on its way."},
  {NEAP_COUNTER, "xmit_not_found", AT(metrics.xmit_not_found), "messages",
    .doc = "Number of NAKs received for seqnos that were never sent."},
  {NEAP_COUNTER, "repaired", AT(repair.repaired), "messages",
    .doc = "Number of missing messages that arrived as retransmissions. While the view has a "
           "JGroups member, every message that arrives after a NAK for it counts."},
  {NEAP_COUNTER, "spurious_xmits", AT(repair.spurious_xmits), "messages",
    .doc = "Number of requested messages that proved to be only late, because the original "
           "arrived."},
  {NEAP_COUNTER, "duplicates", AT(metrics.duplicates), "messages",
    .doc = "Number of duplicate multicasts dropped."},
  {NEAP_COUNTER, "purge_notices_sent", AT(metrics.purge_notices_sent), "messages",
    .doc = "Number of NAKs answered with a notice that the requested messages were already "
           "purged."},
  {NEAP_COUNTER, "purge_notices_received", AT(metrics.purge_notices_received), "messages",
    .doc = "Number of replies to this member's NAKs saying that the requested messages were "
           "already purged."},
  {NEAP_COUNTER, "dropped_backpressure", AT(repair.dropped_backpressure), "messages",
    .doc = "Number of multicasts dropped because the application was not keeping up. They are "
           "requested again later."},
  {NEAP_COUNTER, "dropped_out_of_window", AT(metrics.dropped_out_of_window), "messages",
    .doc = "Number of multicasts dropped because they were ahead of the next expected message by "
           "more than the sender's window allows, with a margin, assuming that the sender has "
           "this member's `window_messages` and `window_bytes`. They are requested again later."},
  {NEAP_COUNTER, "dropped_early", AT(metrics.dropped_early), "messages",
    .doc = "Number of messages dropped before the first view because too many were queued."},
  {NEAP_COUNTER, "dropped_alone", AT(metrics.dropped_alone), "messages",
    .doc = "Number of multicasts that were delivered locally but not transmitted, because this "
           "member was alone in its view and sent more than 64 kB per second."},
  {NEAP_COUNTER, "dropped_non_member", AT(metrics.dropped_non_member), "messages",
    .doc = "Number of messages dropped because their sender is not in the view."},
  {NEAP_COUNTER, "hold_timeouts", AT(metrics.hold_timeouts), "holds",
    .doc = "Number of times that a join or state transfer delayed purging for `hold_timeout`."},
  {NEAP_COUNTER, "malformed", AT(metrics.malformed), "messages",
    .doc = "Number of messages dropped because of an invalid header or NAK."},
  {NEAP_COUNTER, "acks_sent", AT(metrics.acks_sent), "messages", .adds_to = "acks_sent",
    .doc = "Number of acks sent for other members' multicasts."},
  {NEAP_COUNTER, "acks_received", AT(metrics.acks_received), "messages", .adds_to = "acks_received",
    .doc = "Number of acks received for this member's multicasts."},
  {NEAP_COUNTER, "acks_non_member", AT(metrics.acks_non_member), "messages",
    .doc = "Number of acks ignored because their sender is not in the view."},
  {NEAP_COUNTER, "stability_requests", AT(metrics.stability_requests), "rounds",
    .doc = "Number of times this member asked the stability layer for an early round because its "
           "send window was half full in nak mode."},
  {NEAP_END},
};

/* ---- Streams ---- */

/* Initializes the zeroed stream `s` for messages from `peer`, expecting seqno at + 1 next. */
void nakack_stream_open(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at)
{
  NEAP_ASSERT(!s->is_open);
  if (at < n->params.first_seqno - 1) at = n->params.first_seqno - 1;
  s->peer = peer;
  s->is_open = true;
  s->stability_high = s->ack.last_seqno = s->highest_published = at;
  s->remote.highest_acked = n->params.first_seqno - 1;
  neap_window_init(&s->win, at, NAKACK_MAX_WINDOW_SPAN);
  s->receipts = neap_receipts_new(&n->layer, peer, at);
  s->hold_limit = nakack_hold_limit(n, s);
  neap_gaps_init(&s->gaps, &n->repair, &s->win, peer);
  neap_timer_init(&n->layer, &s->ack.timer, nakack_on_ack_timer);
}

/* Frees the stream's messages, stops its timers and zeroes it. Does nothing if it is not open. */
void nakack_stream_close(struct nakack *n, struct stream *s)
{
  if (!s->is_open) return;
  nakack_end_redelivery(n, s, true);
  neap_pacer_set_path(&n->pacer, &s->path, NULL);
  n->metrics.buffered -= s->win.waiting;
  neap_gaps_reset(&s->gaps);
  nakack_parity_free(s);
  neap_timer_stop(&s->ack.timer);
  nakack_free_workarounds(s);
  if (s == n->laggard.candidate) nakack_laggard_reset(n, NULL);
  free(s->ack.report);
  neap_window_deinit(&s->win);
  /* `receipts` is NULL in a temporary stream that redelivered messages for a completed state
   * transfer. nakack_end_redelivery() has passed ownership of it to the sender's regular stream. */
  if (s->receipts) neap_receipts_abandon(s->receipts);
  if (s->redelivery_receipts) neap_receipts_abandon(s->redelivery_receipts);
  *s = (struct stream){0};
}

/* ---- Mode changes ----
 *
 * See reliable/mode_switch.h. Acks carry the epoch, so a receiver confirms a switch however far its
 * application lags. */

static const struct neap_progress *mode_pending_at(
  const struct neap_layer *layer, const struct neap_peer *member)
{
  const struct nakack *n = (const struct nakack *)layer;
  if (!n->sender.mode_seqno || member->self) return NULL;
  const struct stream *s = neap_peer_state_find(layer, member);
  if (!s || s->remote.epoch == n->sender.epoch) return NULL;
  return n->sender.mode_seqno > s->remote.highest_acked ? &member->mcast_progress : NULL;
}

void nakack_update_mode_change(struct nakack *n)
{
  neap_mode_switch_update(&n->mode_switch);
  if (!n->mode_switch.pending) n->sender.mode_seqno = 0;
}

/* Tells the group that this member has switched between ack and nak mode, if it has not done so
 * yet. The message is postponed until all members can read it. */
static void send_pending_mode(struct nakack *n)
{
  if (!n->sender.is_mode_unsent || !n->layer.view || !n->all_can[USE_EXTENSION]) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, NULL, 0);
  *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){
    .type = NEAP_NAK_MODE, .epoch = n->sender.epoch, .mode = n->sender.mode};
  n->sender.is_mode_unsent = false;
  n->sender.mode_seqno = n->own->win.high + 1;
  nakack_send_internal(n, m);
  nakack_update_mode_change(n);
}

static void declare_protocol(struct nakack *n)
{
  neap_compat_set_protocol(&n->layer, neap_nakack_headers[nakack_form(n, n->sender.mode)].protocol);
}

/* Switches this sender to the mode (ack or nak) just assigned to the `retransmission` parameter,
 * and tells the group. A RECONFIG_DONE event follows when all members have acked the switch or
 * mode_timeout expires. The event is sent even if the value did not change. */
static void change_mode(struct nakack *n)
{
  if (n->params.retransmission != n->sender.mode) {
    n->sender.mode = (uint8_t)n->params.retransmission;
    n->sender.epoch++;
    declare_protocol(n);
    n->metrics.mode_changes++;
    n->sender.is_mode_unsent = true;
    send_pending_mode(n);
    neap_event_up(
      &n->layer, &NEAP_EVENT(xmit_mode_changed, .uses_acks = n->sender.mode == NAKACK_ACK));
  }
  neap_mode_switch_await(&n->mode_switch);
}

/* Records that the sender of `s` has switched between ack and nak mode, and arranges an ack to
 * confirm the switch. `m` is the MODE message that announces the switch; it must be the next
 * message to deliver from that sender. Takes ownership of `m`. */
void nakack_on_mode(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno)
{
  const struct neap_nak_ext_hdr *ext = neap_nak_ext_hdr_get(m, &n->layer);
  if (ext->type != NEAP_NAK_MODE || ext->mode > NAKACK_ACK) {
    n->metrics.malformed++;
  } else if (neap_mode_is_newer(ext->epoch, s->epoch)) {
    s->epoch = ext->epoch;
    s->mode = ext->mode;
    n->metrics.peer_mode_changes++;
  }
  neap_receipt_release(s->receipts, seqno);
  neap_msg_free(m);
  nakack_schedule_solicited_ack(n, s);
}

/* ---- Views ---- */

/* Closes the streams of members that have left, discarding their undelivered messages. */
static void close_departed_streams(struct nakack *n, const struct neap_view *view)
{
  struct stream *s;
  neap_each_peer (&n->layer, s)
    if (s->is_open && s != n->own && !neap_in_view(view, s->peer))
      nakack_archive_stream(n, s, view);
}

/* Registers a member of the new view. Returns true if it is another member that has just joined or
 * is reunited. Opens the receive window for its multicasts, unless a digest has done so. */
static bool add_member(struct nakack *n, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state(&n->layer, peer);
  if (s == n->own) return false;
  if (!s->is_open) nakack_resume_stream(n, s, peer, 0);
  s->unrecoverable = false;
  if (s->remote.in_view && !neap_is_reunited(n->layer.view, peer)) return false;
  neap_pacer_set_path(&n->pacer, &s->path, NULL); /* The member restarts its byte count. */
  s->remote.has_acked = false;
  s->remote.acked_at = neap_now(&n->layer);
  s->remote.in_view = true;
  s->remote.answered_at = neap_now(&n->layer);
  /* Earlier multicasts do not count as in transit to the joiner. */
  s->remote.highest_received = n->own->win.high;
  s->remote.highest_reported = s->remote.highest_acked;
  if (neap_stack_provides(n->layer.stack, "sync")) s->remote.start_seqno = n->own->win.high;
  return true;
}

static void on_view(struct nakack *n, const struct neap_view *view)
{
  bool joined = false;
  for (enum nakack_capability c = 0; c < CAPABILITY_COUNT; c++) n->all_can[c] = all_can(view, c);
  close_departed_streams(n, view);
  for (uint32_t i = 0; i < view->count; i++)
    if (add_member(n, view->members[i])) joined = true;
  nakack_update_naks(n);
  nakack_sender_on_view(n);
  nakack_parity_warn(n);
  nakack_update_mode_change(n);
  send_pending_mode(n);
  if (joined) nakack_announce_to_joiners(n);
  if (view->merged) neap_announcer_restart(&n->announcer); /* It backed off in the partition. */
  nakack_update_announce_timer(n);
  nakack_notify_if_caught_up(n);
  if (n->receiver.early.first) nakack_receive_early(n);
}

/* ---- Operations and queries ---- */

static int trigger_xmit(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s;
  uint64_t before = n->repair.xmit_seqnos_requested;
  neap_each_peer (layer, s)
    if (s->is_open && s != n->own) neap_gaps_request(&s->gaps);
  neap_result_uint(result, NULL, n->repair.xmit_seqnos_requested - before);
  return 0;
}

static int announce_now(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  nakack_request_acks(n);
  neap_result_uint(result, NULL, n->metrics.current_seqno);
  return 0;
}

/* Appends the record of one sender to the result of the `windows` operation. */
static void describe_stream(
  const struct nakack *n, const struct stream *s, struct neap_result *result)
{
  bool own = s == n->own;
  neap_result_record(result, NULL);
  neap_result_peer(result, "member", s->peer);
  neap_result_address(result, "member_address", s->peer);
  neap_result_uint(result, "low", s->win.low);
  neap_result_uint(result, "applied", nakack_highest_applied(s));
  neap_result_uint(result, "received", s->win.high);
  neap_result_uint(result, "missing", neap_gaps_count(&s->gaps));
  unsigned loss = neap_gaps_loss_percent(&s->gaps);
  if (loss) neap_result_uint(result, "loss_percent", loss);
  neap_result_uint(result, "bytes", s->win.bytes);
  neap_result_string(
    result, "mode", (own ? n->sender.mode : s->mode) == NAKACK_ACK ? "ack" : "nak");
  neap_result_uint(result, "epoch", own ? n->sender.epoch : s->epoch);
  neap_result_uint(result, "acked", own ? nakack_ackable(s) : s->remote.highest_acked);
  neap_result_bool(result, "unrecoverable", s->unrecoverable);
  neap_result_bool(result, "full", neap_gaps_are_suspended(&s->gaps));
  uint64_t idle = neap_now(&n->layer) -
                  neap_gaps_stalled_since(&s->gaps, s->receipts->applied, s->receipts->advanced_at);
  neap_result_duration(result, "idle_for", idle - idle % NEAP_MS(1));
  neap_event_text text;
  if (s == n->laggard.candidate && *n->laggard.name)
    neap_result_string(result, "lag", nakack_laggard_describe(n, text));
  neap_pacer_describe(&n->pacer, &s->path, result);
  if (own && n->announce.first_request_time) {
    uint64_t waited = neap_now(&n->layer) - n->announce.first_request_time;
    neap_result_duration(result, "acks_requested_for", waited - waited % NEAP_MS(1));
  }
  if (own && n->sender.mode_seqno)
    neap_result_uint(result, "mode_change_seqno", n->sender.mode_seqno);
  if (s->remote.in_view && mode_pending_at(&n->layer, s->peer))
    neap_result_bool(result, "mode_pending", true);
  if (!own && s->remote.in_view && neap_seqno_after(n->own->win.high, s->remote.highest_acked)) {
    uint64_t stalled = neap_now(&n->layer) - s->remote.acked_at;
    neap_result_uint(result, "unacked", n->own->win.high - s->remote.highest_acked);
    neap_result_duration(result, "stalled_for", stalled - stalled % NEAP_MS(1));
  }
  neap_result_end(result);
}

static int list_windows(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct nakack *n = (struct nakack *)layer;
  const struct stream *s;
  bool is_found = false;
  neap_result_list(result, NULL);
  neap_each_peer (layer, s) {
    char text[NEAP_ADDR_TEXT];
    if (!s->is_open) continue;
    const char *name = neap_peer_text(s->peer, text);
    if (*argument && strcmp(argument, name)) continue;
    describe_stream(n, s, result);
    is_found = true;
  }
  if (is_found || !*argument) return 0;
  snprintf(result->error, sizeof result->error,
    "nakack: unknown member '%.64s'; windows() lists all", argument);
  return NEAP_NOT_A_MEMBER;
}

static const struct neap_op nakack_ops[] = {
  {"trigger_xmit", "Requests all missing messages immediately and returns their number.",
    trigger_xmit},
  {"announce_now", "Multicasts this member's highest seqno immediately and returns it.",
    announce_now},
  {"windows",
    "Lists the window of every sender, or of the named one: member, low (highest purged seqno), "
    "applied, received, missing, bytes, mode, epoch (number of mode changes) and idle_for "
    "(time without progress). "
    "The fields acked, unacked and stalled_for show how far that member has acknowledged this "
    "member's multicasts. mode_change_seqno marks a local mode change that is still pending, and "
    "mode_pending the members that it waits for. acks_requested_for is the time since this "
    "member first asked for acks of its last multicast. congestion has the window, in_flight and "
    "rtt towards that member, and the number of messages waiting if it is the slowest. "
    "lag describes the member in `held_back_by`. loss_percent marks a lossy link from a sender.",
    list_windows, .takes_argument = true},
  {"departed",
    "Lists the latest 32 former members, newest first: member, contiguous (all its multicasts up "
    "to this seqno were passed up), highest (the highest one that was), and view_number and "
    "view_creator of the view that removed it.",
    nakack_list_departed},
  {0},
};

/* Adds s->peer to the event's list of slow receivers, unless it has acked all of this member's
 * multicasts. The entry has the peer's highest acked seqno. That seqno is marked as inexact if this
 * member is not currently asking for acks, because it may then be out of date. */
static void add_if_lagging(
  const struct nakack *n, struct neap_get_send_status_event *event, const struct stream *s)
{
  bool own = s == n->own;
  uint64_t acked = own ? nakack_highest_applied(s) : s->remote.highest_acked;
  if (!neap_seqno_after(event->highest_sent, acked)) return;
  bool is_asked = nakack_announce_reason(n) >= NEAP_ANNOUNCE_FIRST_ACK && nakack_wants_acks(n);
  struct neap_member_info info = {
    .peer = s->peer,
    .is_exact = own || is_asked || n->pacer.probe_timer.armed,
    .seqno = acked,
    .reached = own ? event->highest_sent : s->remote.highest_received,
    .stalled_for = neap_now(&n->layer) - s->remote.acked_at,
  };
  neap_member_list_add(event->laggards, info);
}

static void get_send_status(const struct nakack *n, struct neap_get_send_status_event *event)
{
  const struct neap_view *view = n->layer.view;
  event->highest_sent = n->own->win.high;
  event->uses_acks = n->sender.mode == NAKACK_ACK;
  event->laggards = neap_member_list_new(view ? view->count : 0);
  for (uint32_t i = 0; view && i < view->count; i++) {
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (s && s->is_open) add_if_lagging(n, event, s);
  }
}

static void answer_unconfirmed(struct nakack *n, struct neap_unconfirmed_event *query)
{
  const struct stream *s = neap_peer_state_find(&n->layer, query->peer);
  struct neap_send_stream stream = {.window = &n->own->win,
    .highest_acked = s ? s->remote.highest_acked : n->own->win.low,
    .released_count = n->sender.released.messages};
  neap_answer_unconfirmed(&n->layer, query, stream);
}

/* ---- Layer callbacks ---- */

static int nakack_open(struct neap_layer *layer, struct neap_error *err)
{
  struct nakack *n = (struct nakack *)layer;
  neap_repair_init(&n->repair, layer, &nakack_repair_ops);
  n->own = neap_peer_state(layer, neap_self(layer));
  nakack_stream_open(n, n->own, neap_self(layer), 0);
  n->metrics.current_seqno = n->metrics.highest_purged = n->own->win.high;
  nakack_laggard_init(n);
  n->sender.min_acked = UINT64_MAX;
  n->sender.mode = (uint8_t)n->params.retransmission;
  if (n->sender.mode != NAKACK_NAK) { /* Receivers assume nak mode until they get a MODE message. */
    n->sender.epoch = 1;
    n->sender.is_mode_unsent = true;
  }
  declare_protocol(n);
  n->sender.released = neap_gate_admitted(layer, NULL);
  neap_pacer_init(&n->pacer, layer, &nakack_pacer_ops, &n->params.congestion);
  neap_timer_init(layer, &n->announcer.timer, nakack_on_announce_timer);
  neap_timer_init(layer, &n->receiver.stability_timer, nakack_on_stability_timer);
  neap_timer_init(layer, &n->workarounds.purge_timer, nakack_on_purge_timer);
  neap_timer_init(layer, &n->receiver.early_timer, nakack_on_early_timer);
  neap_mode_switch_init(&n->mode_switch, layer, mode_pending_at);
  neap_timer_init_background(layer, &n->hold_timer, nakack_on_hold_timer);
  nakack_update_limits(n);
  return 0;
}

static void nakack_down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (batch->first && batch->first->to)
    neap_pass_down(layer, batch);
  else
    nakack_send((struct nakack *)layer, batch);
}

static enum neap_verdict nakack_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct nakack *n = (struct nakack *)layer;
  switch (event->kind) {
  case NEAP_EVENT_APPLIED:
    nakack_on_progress(n, neap_peer_state(layer, event->applied.receipts->completion.peer));
    return NEAP_STOP;
  case NEAP_EVENT_VIEW:
    if (!up) on_view(n, event->view.view);
    return NEAP_PASS;
  case NEAP_EVENT_PACKET_SIZE_CHANGED:
    nakack_parity_warn(n);
    return NEAP_PASS;
  case NEAP_EVENT_DISCONNECT:
    n->is_leaving = true;
    return NEAP_PASS;
  case NEAP_EVENT_GET_DIGEST:
    event->get_digest.digest = nakack_get_digest(n, event->get_digest.peer);
    if (event->get_digest.within_holds) nakack_lower_vote(n, event->get_digest.digest);
    event->get_digest.can_provide_state = nakack_can_provide_state(n);
    return NEAP_ANSWER;
  case NEAP_EVENT_SET_DIGEST:
    nakack_set_digest(n, event->set_digest.digest);
    return NEAP_STOP;
  case NEAP_EVENT_PREPARE_MERGE:
    event->prepare_merge.digest =
      nakack_prepare_merge(n, event->origin, event->prepare_merge.hold_id);
    return NEAP_ANSWER;
  case NEAP_EVENT_MERGE_DIGEST:
    nakack_merge_digest(n, event->merge_digest.digest, event->merge_digest.view);
    return NEAP_STOP;
  case NEAP_EVENT_REPLAY:
    nakack_on_replay(n, &event->replay);
    return NEAP_STOP;
  case NEAP_EVENT_HOLD:
    nakack_hold(
      n, event->origin, event->hold.hold_id, event->hold.digest, !event->hold.until_release);
    return NEAP_PASS;
  case NEAP_EVENT_RELEASE:
    nakack_release(n, event->origin, event->release.hold_id);
    return NEAP_PASS;
  case NEAP_EVENT_STABLE:
    nakack_on_stable(n, event->stable.digest);
    return NEAP_PASS;
  case NEAP_EVENT_SEND_BLOCKED:
    if (!event->send_blocked.peer) nakack_laggard_on_wait(n);
    if (!event->send_blocked.peer) nakack_request_jgroups_votes(n);
    return NEAP_PASS;
  case NEAP_EVENT_REQUEST_ACKS:
    nakack_request_acks(n);
    return NEAP_PASS;
  case NEAP_EVENT_CLOSING:
    neap_pacer_drain(&n->pacer);
    return NEAP_PASS;
  case NEAP_EVENT_UNCONFIRMED:
    if (up || !event->unconfirmed.is_multicast) return NEAP_PASS;
    answer_unconfirmed(n, &event->unconfirmed);
    return NEAP_ANSWER;
  case NEAP_EVENT_GET_SEND_STATUS:
    if (event->get_send_status.peer) return NEAP_PASS;
    get_send_status(n, &event->get_send_status);
    nakack_describe_holds(n, &event->get_send_status);
    return NEAP_ANSWER;
  default:
    return NEAP_PASS;
  }
}

/* Returns the reason why `peer` prevents a change to `mode`, or NULL if it does not. Nak mode needs
 * every member to vote in stability rounds, unless the sender is configured to rely on acks. */
static const char *mode_refusal(const struct nakack *n, struct neap_peer *peer, uint64_t mode)
{
  const struct stream *s = neap_peer_state_find(&n->layer, peer);
  if (!peer_can(peer, USE_EXTENSION))
    return "is not a Neap member and does not support mode changes";
  if (mode != NAKACK_NAK || !s || !s->remote.lacks_stable) return NULL;
  if (neap_pending_value(&n->layer, AT(params.force), n->params.force)) return NULL;
  return "takes no part in stability rounds, which nak mode needs (see `force`)";
}

static int nakack_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *error, size_t size)
{
  const struct nakack *n = (const struct nakack *)layer;
  const struct neap_view *view = layer->view;
  bool enables_parity = attr->at == AT(params.parity) && value->number == NAKACK_PARITY_ON &&
                        n->params.parity != NAKACK_PARITY_ON;
  if (enables_parity && layer->stack->transport.fan_out) {
    snprintf(error, size, "\"on\" needs the udp transport with IP multicast; use \"auto\"");
    return NEAP_REFUSED;
  }
  if (attr->at != AT(params.retransmission) || value->number == n->sender.mode) return 0;
  for (uint32_t i = 0; view && i < view->count; i++) {
    const char *reason = mode_refusal(n, view->members[i], value->number);
    char name[NEAP_ADDR_TEXT];
    if (!reason) continue;
    snprintf(error, size, "%s %s", neap_peer_text(view->members[i], name), reason);
    return NEAP_REFUSED;
  }
  return 0;
}

static void nakack_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct nakack *n = (struct nakack *)layer;
  if (attr->at == AT(params.parity)) nakack_parity_free(n->own);
  nakack_parity_warn(n);
  if (attr->at == AT(params.retransmission)) {
    change_mode(n);
  } else if (attr->at == AT(params.window.bytes) || attr->at == AT(params.max_in_flight_bytes) ||
             attr->at == AT(params.window.messages) || attr->at == AT(params.congestion.mode)) {
    nakack_update_limits(n);
  } else if (attr->at == AT(repair.xmit_interval) || attr->at == AT(params.resend_last_seqno)) {
    neap_announcer_restart(&n->announcer);
  }
  nakack_update_naks(n);
  nakack_update_announce_timer(n);
}

static void nakack_close(struct neap_layer *layer)
{
  struct nakack *n = (struct nakack *)layer;
  neap_pacer_clear(&n->pacer);
  neap_repair_log_clear(&n->repair_log);
  neap_gate_clear_limit(layer, NULL);
  neap_batch_free(&n->receiver.early);
  nakack_free_holds(n);
  neap_archive_clear(&n->departed);
}

static void nakack_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  nakack_stream_close((struct nakack *)layer, state);
}

/* ---- Invariants ---- */

/* Checking a window's invariants takes linear time. A window that spans more than ALWAYS_CHECK_SPAN
 * seqnos is therefore checked only once in CHECK_EVERY_TURNS runs of the stack. */
enum { ALWAYS_CHECK_SPAN = 64, CHECK_EVERY_TURNS = 64 };

static void check_window(const struct nakack *n, const struct neap_window *w)
{
  if (w->high - w->low <= ALWAYS_CHECK_SPAN || n->layer.stack->turns % CHECK_EVERY_TURNS == 0)
    neap_window_check(w);
}

static void check_remote(const struct nakack *n, const struct stream *s)
{
  bool notified = !s->receipts->completion.queued &&
                  !(s->redelivery_receipts && s->redelivery_receipts->completion.queued);
  NEAP_ASSERT(!neap_window_get(&s->win, s->win.hd + 1));
  NEAP_ASSERT(s->win.low == s->win.hd);
  NEAP_ASSERT(!neap_seqno_after(s->receipts->applied, s->win.hd));
  neap_gaps_check(&s->gaps);
  if (s->parity) nakack_parity_check(s);
  /* If an ack is due, the ack timer is running. An ack for processed messages becomes due only once
   * this layer has been notified of the application's progress (`notified`). */
  NEAP_ASSERT(!s->ack.solicited || s->ack.timer.armed);
  NEAP_ASSERT(!notified || s->mode != NAKACK_ACK || s->ack.timer.armed ||
              !neap_seqno_after(nakack_ackable(s), s->ack.last_seqno));
  NEAP_ASSERT(
    !notified || !s->ack.due_seqno || neap_seqno_after(s->ack.due_seqno, nakack_ackable(s)));
}

static void check_own(const struct nakack *n)
{
  const struct neap_window *w = &n->own->win;
  NEAP_ASSERT(w->hd == w->high && w->stored == w->high - w->low && w->stored == n->sender.retained);
  NEAP_ASSERT(
    !neap_seqno_after(w->low, n->own->receipts->applied) || n->own->receipts->completion.closed);
  NEAP_ASSERT(n->metrics.current_seqno == w->high && n->metrics.highest_purged == w->low);
  NEAP_ASSERT(!n->sender.mode_seqno || neap_seqno_after(n->sender.mode_seqno, n->sender.min_acked));
  neap_mode_switch_check(&n->mode_switch);
  /* The sender asks for acks by announcing its highest seqno. The announcement timer must therefore
   * run for as long as a requested ack is missing. */
  if (n->repair.xmit_interval && nakack_announce_reason(n) >= NEAP_ANNOUNCE_FIRST_ACK)
    NEAP_ASSERT(n->announcer.timer.armed);
}

/* Checks s->redelivery, the stream that delivers messages a second time for a state transfer. It
 * must request only messages that were delivered before. A NAK timer must run while any is
 * missing. */
static void check_redelivery(const struct nakack *n, const struct stream *s)
{
  const struct stream *r = s->redelivery;
  NEAP_ASSERT(n->awaiting_state && !r->redelivery && !r->redelivery_receipts);
  NEAP_ASSERT(!neap_gaps_exist(&r->gaps) || !neap_seqno_after(r->gaps.highest_known, s->win.hd));
  NEAP_ASSERT(!neap_seqno_after(r->win.high, r->gaps.highest_known));
  neap_gaps_check(&r->gaps);
}

static void nakack_check(const struct neap_layer *layer)
{
  const struct nakack *n = (const struct nakack *)layer;
  const struct stream *s;
  uint64_t waiting = 0;
  neap_each_peer (layer, s) {
    if (!s->is_open) {
      NEAP_ASSERT(!s->remote.in_view);
      continue;
    }
    check_window(n, &s->win);
    if (s->redelivery) check_redelivery(n, s);
    if (s->redelivery) waiting += s->redelivery->win.waiting;
    if (s == n->own) continue;
    check_remote(n, s);
    waiting += s->win.waiting;
  }
  check_own(n);
  nakack_check_holds(n);
  neap_pacer_check(&n->pacer);
  NEAP_ASSERT(waiting == n->metrics.buffered);
  NEAP_ASSERT(n->metrics.buffered_early == n->receiver.early.count &&
              (!layer->view || !n->receiver.early.count || n->receiver.early_timer.armed));
}

const struct neap_class neap_nakack = {
  .name = "nakack",
  .doc = "Reliable FIFO multicast with NAK-based or ack-based retransmission.",
  .requires = "multicast unicast",
  .requires_above = "view stable(retransmission=nak,force=false) "
                    "idle_stable(retransmission=nak,resend_last_seqno=false)",
  .conflicts = "ucast_reliable", /* It would give each retransmission a second seqno. */
  .provides = "mcast_reliable mcast_fifo digest",
  .size = sizeof(struct nakack),
  .peer_size = sizeof(struct stream),
  .peer_gone = nakack_peer_gone,
  .headers = neap_nakack_headers,
  .attrs = nakack_attrs,
  .ops = nakack_ops,
  .readonly = "windows departed",
  .open = nakack_open,
  .down = nakack_down,
  .up = nakack_receive,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = nakack_event,
  .validate = nakack_validate,
  .changed = nakack_changed,
  .close = nakack_close,
  .check = nakack_check,
};
