/* Private state and interfaces of the nakack layer. The protocol is described in nakack.c.
 *
 *     nakack.c     attributes, views, mode changes, operations, invariants, layer callbacks
 *     sender.c     send window, pacing, announcements, incoming acks, retransmission
 *     receiver.c   ordering, delivery, outgoing acks
 *     nak.c        gap detection and NAK timing
 *     digest.c     digests, holds, replay during a state transfer
 *
 * Times are in nanoseconds. Seqno ranges include both ends. Pointer arguments are borrowed unless
 * a function is documented to take ownership. */

#ifndef NEAP_LAYERS_NAKACK_H
#define NEAP_LAYERS_NAKACK_H

#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "core/window.h"
#include "schema/protocols.h"
#include "wire/seqno_list.h"

/* Values of the `retransmission` parameter. */
enum {
  NAKACK_NAK, /* Stability rounds purge the send window. */
  NAKACK_ACK, /* Receivers send acks, which purge the send window. */
};

/* Values of the `use_mcast_xmit_req` parameter. */
enum { NAKACK_MCAST_NAK_OFF, NAKACK_MCAST_NAK_ON, NAKACK_MCAST_NAK_AUTO };

/* Values of `votes` in a WINDOW header: whether the member takes part in stability rounds. */
enum { NAKACK_VOTES_UNKNOWN, NAKACK_VOTES_YES, NAKACK_VOTES_NO };

enum {
  NAKACK_MAX_WINDOW_BYTES = 1 << 30, /* Upper limit of the parameters that are sizes. */
  /* Upper limit of window_messages. The slots of a window of this size take 2 MB. */
  NAKACK_MAX_WINDOW_MESSAGES = 1 << 18,
  /* Seqnos that a window can span: twice the largest send window, plus internal messages. */
  NAKACK_MAX_WINDOW_SPAN = 1 << 20,
};

/* Array sizes and limits. The values are guesses, not the result of measurements. */
enum {
  NAKACK_RECENT_XMITS = 1024, /* Sent retransmissions remembered to suppress repeats. */
  /* Number of received retransmissions remembered per sender, to detect unnecessary NAKs. */
  NAKACK_RECENT_REPAIRS = 64,
  /* Maximum seqnos per sender that NAKs have requested and that have not arrived. Further gaps are
   * requested later. */
  NAKACK_MAX_OUTSTANDING = 2048,
  NAKACK_MAX_CHECKPOINTS = 16,
  /* Maximum seqno ranges (struct nak_round) per sender that await retransmission. A further range
   * is merged into the last one. */
  NAKACK_MAX_ROUNDS = 32,
};

/* Indexes of the JGroups header and of Neap's extension header. */
enum { NAKACK_HDR, NAKACK_EXT_HDR };
NEAP_HEADER_ACCESSORS(neap_nak_hdr, NAKACK_HDR);
NEAP_HEADER_ACCESSORS(neap_nak_ext_hdr, NAKACK_EXT_HDR);

/* ---- Per-member state ---- */

/* A seqno range whose missing messages were requested together and are retried together. */
struct nak_round {
  uint64_t from, to;
  uint64_t interval; /* Current retry interval. */
  uint64_t due;      /* Time of the next retry. */
  /* Number of seqnos in the range that this member requested; 0 if it has sent no NAK for them. */
  uint32_t count;
};

/* Gap detection and NAK timing for one stream. nak.c has a diagram of the first three fields. */
struct nak_state {
  uint64_t highest_requested; /* Gaps up to this seqno were requested at least once. */
  uint64_t highest_scheduled; /* gap_timer will request the gaps up to this seqno. */
  /* Highest seqno known to exist. Valid only while it is above the highest delivered seqno. */
  uint64_t highest_known;
  uint64_t stability_high;       /* Highest seqno at any member, according to stability rounds. */
  bool unrecoverable;            /* The sender purged a missing message; no NAKs are sent. */
  struct neap_timer gap_timer;   /* Sends the first NAK for new gaps. */
  struct neap_timer retry_timer; /* Repeats the NAK whose retry is due first. */

  struct nak_round rounds[NAKACK_MAX_ROUNDS];
  uint32_t round_count;
  uint32_t outstanding;     /* Number of seqnos requested and not yet received. */
  uint32_t max_outstanding; /* Limit on `outstanding`; shrinks when retransmissions are lost. */

  uint64_t rtt;         /* Smoothed time from NAK to retransmission; 0 if unknown. */
  uint64_t probe_seqno; /* The requested message that is being timed for `rtt`. */
  uint64_t probe_start; /* When probe_seqno was requested; 0 if no message is being timed. */
  /* Another member requested probe_seqno, and this member overheard its multicast NAK. */
  bool probe_overheard;
  uint64_t repair_seqno; /* The missing message that is being timed for repair_time. */
  uint64_t repair_start; /* When repair_seqno was found missing; 0 if none is being timed. */
  /* The sender's highest known seqno when the last NAK was sent. While it keeps advancing, the
   * sender is known to be alive. Only then does xmit_from_random_member send NAKs to other
   * members. */
  uint64_t advanced_to;
  uint64_t advanced_at; /* When advanced_to last changed. */

  uint64_t repaired[NAKACK_RECENT_REPAIRS]; /* Seqnos recently received as retransmissions. */
  uint8_t gap_backoff;                      /* gap_delay is scaled by 2^gap_backoff. */
  uint8_t gap_successes;                    /* Gaps filled, counted towards lowering gap_backoff. */
  uint8_t retry_backoff;                    /* The retry interval is scaled by 2^retry_backoff. */
  /* Counts filled gaps. At BACKOFF_DECAY_REPAIRS, it is reset and retry_backoff drops by one. */
  uint8_t retry_successes;
  bool retry_backed_off; /* retry_backoff was already raised since the last retry. */
};

/* The acks that this member sends for one stream. */
struct ack_state {
  uint64_t last_seqno; /* Seqno in the last ack sent. */
  /* Ack without delay once the application has processed this seqno; 0 if none. */
  uint64_t due_seqno;
  uint64_t unacked_bytes; /* Body bytes passed up since the last ack. */
  bool solicited;         /* The sender asked for an ack; send one even without progress. */
  struct neap_timer timer;
};

/* What is known about another member as a receiver of this member's multicasts. */
struct remote_receiver {
  bool in_view;              /* The member is in the current view, so its acks count. */
  bool has_acked;            /* Since joining, the member has acked or voted for stability. */
  bool lacks_stable;         /* The member declared that it takes no part in stability rounds. */
  uint64_t highest_acked;    /* Highest seqno confirmed by an ack or a stability round. */
  uint64_t acked_at;         /* When highest_acked last advanced. */
  uint64_t highest_received; /* Highest seqno that reached the member, possibly beyond a gap. */
  uint64_t capacity;         /* Advertised receive window in bytes; 0 if unknown. */
};

/* The multicasts of one member. For the local member, `win` is the send window. */
struct stream {
  struct neap_peer *peer; /* The sender; borrowed. */
  bool is_open;           /* nakack_stream_open() has initialized this struct. */
  bool backpressured;     /* A message was dropped because the application is behind. */
  uint8_t mode;           /* A remote sender's mode: NAKACK_NAK or NAKACK_ACK. */
  uint32_t epoch;         /* Number of the mode change that set `mode`. */
  struct neap_window win;
  struct neap_receipts *receipts; /* Owned. Tracks how far the application has processed. */
  /* Do not ack or purge beyond this seqno: a joiner or a state transfer needs the later
   * messages. */
  uint64_t hold_limit;
  uint64_t highest_published; /* Highest seqno ever confirmed in an ack or a digest. */
  uint64_t backlog_bytes;     /* Bytes behind a gap, as last reported to flow control. */
  uint64_t copy_bytes;        /* Delivered bytes retained for xmit_from_random_member. */

  struct stream *replay; /* Messages to redeliver after a state transfer; owned, or NULL. */
  /* Owned, or NULL. After a state transfer, tracks how far the application has processed the
   * redelivered messages. */
  struct neap_receipts *replay_receipts;
  uint64_t replay_last; /* Last seqno to redeliver after a state transfer. */

  struct ack_state ack;
  struct remote_receiver remote;
  struct nak_state nak;
};

/* ---- Layer state ---- */

/* Parameters, described in the attribute table in nakack.c. */
struct nakack_config {
  uint64_t retransmission, mode_timeout, xmit_interval, announce_delay, gap_delay, ack_delay;
  uint64_t window_bytes, window_messages, max_in_flight_bytes;
  uint64_t resend_last_seqno_max_times, resend_last_seqno_bytes;
  uint64_t max_xmit_req_size, use_mcast_xmit_req, become_server_queue_size, first_seqno;
  bool use_mcast_xmit, xmit_from_random_member, resend_last_seqno, force;
};

/* Gauges and counters, described in the attribute table in nakack.c. */
struct nakack_stats {
  uint64_t current_seqno, highest_purged, buffered, buffered_early, third_party_copies, holds;
  uint64_t received, purged, duplicates, repaired, repair_time, spurious_xmits;
  uint64_t mode_pending, mode_changes, peer_mode_changes, mode_changes_completed;
  uint64_t announcements_sent, announcements_received, stability_requests;
  uint64_t acks_sent, acks_received, acks_non_member;
  uint64_t xmit_reqs_sent, xmit_reqs_received, xmit_seqnos_requested;
  uint64_t xmit_rsps_sent, xmit_rsps_received, xmit_rsps_multicast, xmit_rsps_third_party;
  uint64_t xmit_suppressed, xmit_not_found, purge_notices_sent, purge_notices_received;
  uint64_t dropped_backpressure, dropped_out_of_window, dropped_early, dropped_non_member;
  uint64_t malformed;
};

/* Retransmission mode and send window accounting. Byte counts are sums of neap_msg.charge. */
struct nakack_sender {
  uint8_t mode;                       /* NAKACK_NAK or NAKACK_ACK. */
  uint32_t epoch;                     /* Incremented by each mode change. */
  uint64_t sent;                      /* Number of seqnos assigned so far. */
  uint64_t retained, retained_bytes;  /* Messages and bytes in the send window. */
  uint64_t max_bytes;                 /* Effective window_bytes; computed if that is `auto`. */
  struct neap_gate_position released; /* Total bytes and messages sent and no longer retained. */
  uint64_t min_acked;                 /* Lowest ack of the other members; UINT64_MAX if alone. */
  bool overflowed;                    /* The window overflowed, and the stack is about to close. */
  uint32_t unacked_joiners;           /* Neap members that have not acked since they joined. */
};

/* The total bytes and messages that had been sent when `seqno` was announced. */
struct checkpoint {
  uint64_t seqno, bytes, messages;
};

/* Limits the data in flight, which is sent but not yet received by every member. */
struct nakack_pacing {
  uint64_t max_bytes;               /* Effective max_in_flight_bytes, including headers. */
  uint64_t limit;                   /* max_bytes, capped at the size of the send window. */
  struct neap_gate_position budget; /* Body bytes and messages allowed in flight. */
  uint64_t mean_len;                /* Mean body length used for `budget`; 0 if unknown. */
  uint64_t received_bytes, received_messages; /* Totals known to have reached every member. */
  /* This sender records a checkpoint whenever it announces its highest seqno. The checkpoint stays
   * in this ring until every member reports that it has received that seqno. */
  struct checkpoint checkpoints[NAKACK_MAX_CHECKPOINTS];
  uint32_t first, count; /* Start and length of the ring. */
};

/* Timing of the announcements of the highest sent seqno. */
struct nakack_announce {
  /* Number of times the timer has announced the highest seqno since the last multicast was sent. */
  uint64_t count;
  uint64_t last_send_time;
  uint64_t mean_send_gap; /* Smoothed time between sends; 0 at the start of a burst. */
  uint64_t unacked_since; /* Since when some multicast has been unacked; 0 if none is. */
  uint64_t bytes_sent;    /* Bytes counted towards resend_last_seqno_bytes. */
  /* Highest seqno sent when acks were last requested because sends were about to block; else 0. */
  uint64_t poll_seqno;
  /* Total bytes sent when acks were last requested (see poll_seqno). Spaces out such requests. */
  uint64_t poll_bytes;
  struct neap_timer timer;
};

/* A change of this sender's `retransmission` mode (ack or nak) that is in progress. */
struct nakack_mode_change {
  bool unsent; /* MODE is not sent yet, because the view has a JGroups member. */
  /* The reconfig_done event, which reports the result of the change, has not been sent yet. */
  bool awaited;
  uint64_t seqno; /* Seqno of the latest MODE message; 0 once all have acked it. */
  /* Reports a timeout if some member has not acked the new mode within mode_timeout. */
  struct neap_timer timer;
};

/* Receive state that is shared by all streams. */
struct nakack_receiver {
  uint64_t capacity; /* Receive window advertised to each sender, in bytes. */
  /* turn_bytes is the number of bytes passed up in one turn (one pass over the stack's queued
   * work). `turn` is the value of stack->turns that identifies that turn. */
  uint64_t turn, turn_bytes;
  uint8_t votes; /* Cached NAKACK_VOTES_*: whether this stack votes for stability. */
  uint64_t votes_checked_at;
  struct neap_batch early;              /* Messages received before the first view; owned. */
  struct neap_timer backpressure_timer; /* Polls until the application has caught up. */
  struct neap_timer stability_timer;    /* Delays NAKs for gaps revealed by a stability round. */
};

/* A recent retransmission. Members are stored as their peer table index + 1; 0 is none. */
struct recent_xmit {
  uint64_t seqno, time;
  uint32_t stream;        /* The original sender. */
  uint32_t first, second; /* Up to two members to which the message was resent by unicast. */
  bool multicast;         /* The message was retransmitted to all members. */
};

/* A hold is a request to retain the multicasts after `digest`, because a joiner or state requester
 * needs them. Until the hold is released, this member neither acks nor purges those multicasts. */
struct hold {
  uint64_t id;
  struct neap_digest *digest; /* Owned; NULL if the slot is free. */
};

struct nakack {
  struct neap_layer layer;
  struct nakack_config config;
  struct nakack_stats stats;

  struct stream *own;    /* The local member's stream; borrowed from the peer table. */
  bool all_neap;         /* The view has only Neap members, so extensions can be used. */
  bool awaiting_state;   /* A state transfer to this member is in progress. */
  bool replay_caught_up; /* REPLAY_CAUGHT_UP was sent for the current state transfer. */

  struct nakack_sender sender;
  struct nakack_pacing pacing;
  struct nakack_announce announce;
  struct nakack_mode_change mode_change;
  struct nakack_receiver receiver;
  struct hold *holds; /* Owned array of requests to retain messages; grows on demand. */
  uint32_t hold_capacity;
  struct recent_xmit recent_xmits[NAKACK_RECENT_XMITS];
};

/* Returns the header variant (NAKACK2 or NAKACK4) for data and NAKs of a stream in `mode`. */
static inline uint8_t nakack_variant(uint8_t mode)
{
  return mode == NAKACK_ACK ? NEAP_NAK_VARIANT_4 : NEAP_NAK_VARIANT_2;
}

/* Changes the type in the nakack header of `m`, keeping the header's variant and seqno. */
static inline void nakack_set_type(struct nakack *n, struct neap_msg *m, int8_t type)
{
  neap_nak_hdr_put_variant(m, &n->layer, neap_nak_hdr_variant(m, &n->layer))->type = type;
}

/* Returns the seqno up to which the application has processed the sender's messages, including any
 * that were redelivered after a state transfer. */
static inline uint64_t nakack_highest_applied(const struct stream *s)
{
  uint64_t applied = s->receipts->applied;
  return s->replay_receipts ? neap_min(applied, s->replay_receipts->applied) : applied;
}

/* Returns the seqno up to which this member needs no retransmission from the stream `s`. Normally
 * this is the highest seqno that the application has processed. While this member awaits a state,
 * it is the highest seqno passed up, because a higher layer then queues all messages. */
static inline uint64_t nakack_progress(const struct nakack *n, const struct stream *s)
{
  return n->awaiting_state && s != n->own ? s->win.hd : nakack_highest_applied(s);
}

/* Returns the highest seqno that may be acked: nakack_progress(), or less while messages are
 * retained for a joiner or a state transfer. */
static inline uint64_t nakack_ackable(const struct nakack *n, const struct stream *s)
{
  return neap_min(nakack_progress(n, s), s->hold_limit);
}

/* Returns true if a message of the stream is known to be missing. */
static inline bool nakack_has_gap(const struct stream *s)
{
  return neap_seqno_after(s->nak.highest_known, s->win.hd);
}

/* Returns `step` times this member's rank. Delaying by it keeps members from sending at once. */
static inline uint64_t nakack_stagger(const struct nakack *n, uint64_t step)
{
  int rank = neap_rank(n->layer.view, neap_self(&n->layer));
  return rank > 0 ? step * (uint64_t)rank : 0;
}

/* ---- nakack.c ---- */

/* Initializes the zeroed stream `s` for messages from `peer`, expecting seqno at + 1 next. */
void nakack_stream_open(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at);

/* Frees the stream's messages, stops its timers and zeroes it. Does nothing if it is not open. */
void nakack_stream_close(struct nakack *n, struct stream *s);

/* Sets the mode_pending gauge to the number of members that have not acked this member's switch
 * between ack and nak mode. If all have acked, reports that the switch is complete. */
void nakack_update_mode_change(struct nakack *n);

/* Handles the MODE message `m`, with which another sender switches between ack and nak mode. Called
 * when `m` is the next message to deliver from that sender. Takes ownership of `m`. */
void nakack_on_mode(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno);

/* ---- sender.c ---- */

/* Assigns seqnos to a batch of multicasts, retains them and passes them down. Takes ownership. */
void nakack_send(struct nakack *n, struct neap_batch *batch);

/* Multicasts one internal message reliably, without local delivery. Takes ownership of `m`. */
void nakack_send_internal(struct nakack *n, struct neap_msg *m);

/* Frees the sent messages that every member, including this one, has applied. */
void nakack_purge(struct nakack *n);

/* Recomputes the window and in-flight limits from the parameters and the view. */
void nakack_update_limits(struct nakack *n);

/* Handles a view change at the sender. Recomputes the limits on the send window and on the data in
 * flight, and purges the messages that only departed members still needed. */
void nakack_sender_on_view(struct nakack *n);

/* Returns true if this sender currently asks for acks when it announces its highest sent seqno.
 * It always does in ack mode. In nak mode it does so only when needed, as during a mode change. */
bool nakack_solicits_acks(const struct nakack *n);

/* Returns true if another member has not acked all multicasts and xmit_interval is not 0. */
bool nakack_announcement_needed(const struct nakack *n);

/* Multicasts the highest sent seqno. In nak mode, also requests a stability round if the send
 * window is more than half full. */
void nakack_announce(struct nakack *n);

/* Schedules an announcement of this member's highest sent seqno after new members have joined. It
 * lets them detect missing multicasts, and asks for their first ack. */
void nakack_announce_to_joiners(struct nakack *n);

/* Restarts the repeated announcement of the highest sent seqno, as if a message had been sent. */
void nakack_restart_announcements(struct nakack *n);

/* Updates the timer that announces the highest sent seqno. Stops it if all members have acked that
 * seqno. Otherwise starts it if announcements are needed to ask the members for acks. */
void nakack_update_announce_timer(struct nakack *n);

/* Timer callback that announces the highest sent seqno. */
neap_timer_fn nakack_on_announce_timer;

/* Handles the ack `m` for `seqno`. `s` is the acking member's stream, or NULL if it has none. */
void nakack_on_ack(struct nakack *n, struct stream *s, const struct neap_msg *m, uint64_t seqno);

/* Treats a stable seqno of the local stream as an ack from every member. */
void nakack_on_acked_by_all(struct nakack *n, uint64_t seqno);

/* Handles the NAK `m`. If it asks this member for messages, retransmits them. If it is a multicast
 * NAK meant for another sender, suppresses this member's own NAK for the same messages. */
void nakack_on_nak(struct nakack *n, struct neap_msg *m, const struct neap_nak_hdr *hdr);

/* ---- receiver.c ---- */

/* Processes a batch of messages from one sender. Takes ownership of the messages. */
void nakack_receive(struct nakack *n, struct neap_batch *batch);

/* Processes the messages that were queued before the first view. */
void nakack_receive_early(struct nakack *n);

/* Sends a STORED event, which tells the rsvp layer that the synchronous message `m` has arrived.
 * `in_order` is true if no earlier message is missing. `is_new` is true if this is the first such
 * event for `m`. */
void nakack_notify_stored(
  struct nakack *n, struct neap_msg *m, uint64_t seqno, bool in_order, bool is_new);

/* Returns true if the window entry at `seqno` stands for an OOB message already passed up. */
bool nakack_is_placeholder(const struct nakack *n, const struct neap_window *w, uint64_t seqno);

/* Frees the messages up to seqno `to` that were retained for xmit_from_random_member. */
void nakack_drop_copies(struct nakack *n, struct stream *s, uint64_t to);

/* Call it when the seqno that may be acked (nakack_ackable) may have changed. Purges the send
 * window if `s` is this member's own stream; otherwise sends or schedules an ack. */
void nakack_on_progress(struct nakack *n, struct stream *s);

/* Handles the result of a stability round. In each entry, `delivered` is the minimum over all
 * members and `received` is the maximum. */
void nakack_on_stable(struct nakack *n, const struct neap_digest *digest);

/* Timer callbacks. The ack timer sends a delayed ack. The backpressure timer checks whether the
 * application has caught up. The stability timer starts the recovery of missing messages that a
 * stability round has revealed. */
neap_timer_fn nakack_on_ack_timer, nakack_on_backpressure_timer, nakack_on_stability_timer;

/* ---- nak.c ---- */

/* Starts the appropriate NAK timer if the stream has a gap. With `urgent`, a first NAK waits only
 * for its random jitter and not for gap_delay. */
void nakack_schedule_nak(struct nakack *n, struct stream *s, bool urgent);

/* Records that the sender has sent at least up to `seqno`, and schedules a NAK for any missing
 * messages. With `urgent`, the NAK does not wait for gap_delay. */
void nakack_learn_seqno(struct nakack *n, struct stream *s, uint64_t seqno, bool urgent);

/* Updates the NAK timers after the highest delivered seqno has advanced, and stops them if no gap
 * remains. */
void nakack_on_window_advanced(struct nakack *n, struct stream *s);

/* Requests the stream's missing messages without waiting for a timer. */
void nakack_send_naks_now(struct nakack *n, struct stream *s);

/* Applies a new xmit_interval to the timers that repeat NAKs and announce the highest sent seqno.
 * An interval of 0 stops them. */
void nakack_on_xmit_interval_changed(struct nakack *n);

/* Updates the repair_time gauge (from detecting a gap to filling it) if the message being timed has
 * arrived. nak.repair_start must be set. */
void nakack_sample_repair_time(struct nakack *n, struct stream *s);

/* Updates the RTT estimate if `seqno`, which has just arrived, is being timed. `is_xmit` is true if
 * the message arrived as a unicast retransmission. */
void nakack_sample_rtt(struct nakack *n, struct stream *s, uint64_t seqno, bool is_xmit);

/* Counts a retransmission that filled a gap, and gradually lowers the NAK backoff. */
void nakack_on_repaired(struct nakack *n, struct stream *s, uint64_t seqno);

/* Counts a duplicate of message `seqno`; `is_xmit` is true if it is a retransmission. If the
 * duplicate shows that a NAK was sent or repeated too early, lengthens the delay of later NAKs. */
void nakack_on_duplicate(struct nakack *n, struct stream *s, uint64_t seqno, bool is_xmit);

/* Treats another member's multicast NAK for [from, to] as if this member had sent it. */
void nakack_on_overheard_nak(struct nakack *n, struct stream *s, uint64_t from, uint64_t to);

/* Handles a notice that the sender has purged all messages up to `low`. If one of them is missing
 * here, stops sending NAKs for the stream until the next view or digest. */
void nakack_on_purged(struct nakack *n, struct stream *s, uint64_t low);

/* Timer callbacks. The gap timer sends the first NAK for newly missing messages. The retry timer
 * repeats a NAK whose messages are still missing. */
neap_timer_fn nakack_on_gap_timer, nakack_on_retry_timer;

/* ---- digest.c ---- */

/* Returns a new digest, owned by the caller, for `member`. If `member` is NULL, it covers the view
 * in rank order, or all open streams before the first view. */
struct neap_digest *nakack_get_digest(struct nakack *n, struct neap_peer *member);

/* Adjusts the receive windows to a digest. `kind` is one of:
 *
 *     NEAP_EVENT_SET_DIGEST        creates the windows that do not exist yet
 *     NEAP_EVENT_MERGE_DIGEST      also advances the windows that are behind the digest
 *     NEAP_EVENT_OVERWRITE_DIGEST  restarts delivery after the seqnos of the digest
 *
 * With `for_state`, the digest describes an application state that is about to arrive. The
 * multicasts that this state does not include are then delivered again. */
void nakack_set_digest(
  struct nakack *n, unsigned kind, const struct neap_digest *digest, bool for_state);

/* Returns true if this member can serve a state request: it is not fetching a state itself, and its
 * application has processed every message that it has confirmed in an ack or digest. */
bool nakack_can_provide_state(const struct nakack *n);

/* Keeps the messages after `digest` from being acked or purged until nakack_release(id). Replaces
 * an earlier hold with the same id. Takes ownership of `digest`. */
void nakack_hold(struct nakack *n, uint64_t id, struct neap_digest *digest);

/* Undoes nakack_hold(), so that acks and purging can advance. Ignores an unknown id. */
void nakack_release(struct nakack *n, uint64_t id);

/* Returns the highest seqno of `peer` that may be acked or purged while nakack_hold() retains the
 * later messages. Returns UINT64_MAX if no such request covers `peer`. */
uint64_t nakack_hold_limit(const struct nakack *n, const struct neap_peer *peer);

/* Checks whether the duplicate `m` must be redelivered for a state transfer. If so, takes ownership
 * of `m`, appends the messages that became deliverable to `out` and returns true. */
bool nakack_replay_accept(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool is_xmit, struct neap_batch *out);

/* Ends the replay (redelivery for a state transfer) of the multicasts of stream `s`, if one is in
 * progress. Unless `aborted` is set, this member's acks for `s` do not advance until the
 * application has processed the replayed messages. */
void nakack_end_replay(struct nakack *n, struct stream *s, bool aborted);

/* Sends REPLAY_CAUGHT_UP, once per state transfer, when all messages to redeliver have arrived. */
void nakack_notify_if_caught_up(struct nakack *n);

/* Called after messages were passed up during a state transfer. Sends the acks that are now due.
 * Also sends REPLAY_CAUGHT_UP once all multicasts to be redelivered have been passed up. */
void nakack_on_transfer_progress(struct nakack *n);

/* Returns to normal operation after the awaited state was installed or its transfer `aborted`. */
void nakack_end_state_transfer(struct nakack *n, bool aborted);

#endif
