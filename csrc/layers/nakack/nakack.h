/* Private state and interfaces of the nakack layer. The protocol is described in nakack.c.
 *
 *     nakack.c     attributes, views, mode changes, operations, invariants, layer callbacks
 *     sender.c     send window, pacing, announcements, incoming acks, retransmission
 *     receiver.c   ordering, delivery, outgoing NAKs and acks
 *     parity.c     repair by parity
 *     digest.c     digests, redelivery during a state transfer
 *     holds.c      requests not to purge the messages that follow a digest
 *     laggard.c    naming the receiver that holds back the sender
 *     jgroups.c    the capabilities of each member, and workarounds for those that run JGroups
 *
 * The timing of NAKs and the choice of retransmissions are in reliable/repair.h.
 *
 * Times are in nanoseconds. Seqno ranges include both ends. Pointer arguments are borrowed unless
 * a function is documented to take ownership. */

#ifndef NEAP_LAYERS_NAKACK_H
#define NEAP_LAYERS_NAKACK_H

#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "core/rate_limit.h"
#include "reliable/announcer.h"
#include "reliable/archive.h"
#include "core/capability.h"
#include "reliable/mode_switch.h"
#include "reliable/repair.h"
#include "reliable/seqno_list.h"
#include "schema/protocols.h"

/* Values of the `retransmission` parameter. With NAKACK_NAK, the sender frees a multicast when the
 * `stable` layer reports that all members have processed it. With NAKACK_ACK, it does so when every
 * receiver has acked it. */
enum { NEAP_NAK_MODES(NEAP_ENUM_CONSTANT) };

/* Value `auto` of the `protocol` parameter. Any other value is an enum neap_nak_form plus 1. */
enum { NAKACK_PROTOCOL_AUTO };

/* Values of the `use_mcast_xmit_req` parameter. */
enum { NAKACK_MCAST_NAK_OFF, NAKACK_MCAST_NAK_ON, NAKACK_MCAST_NAK_AUTO };

/* Values of the `parity` parameter. */
enum { NAKACK_PARITY_OFF, NAKACK_PARITY_ON, NAKACK_PARITY_AUTO };

enum {
  /* Upper limit of the parameters that are given in bytes, such as window_bytes. */
  NAKACK_MAX_WINDOW_BYTES = NEAP_MAX_AUTO_WINDOW_BYTES,
  /* Upper limit of window_messages. The slots of a window of this size take 2 MB. */
  NAKACK_MAX_WINDOW_MESSAGES = NEAP_MAX_AUTO_WINDOW_MESSAGES,
  /* Maximum range of seqnos in a send or receive window. A receiver accepts up to twice the largest
   * send window, and NEAP_FRAG_COUNT_MAX fragments. The rest is headroom for multicasts sent by
   * protocol layers, which never block. */
  NAKACK_MAX_WINDOW_SPAN = NEAP_RECEIPTS_SPAN,
};
static_assert(
  NEAP_GATE_SEQNOS(NAKACK_MAX_WINDOW_BYTES, NAKACK_MAX_WINDOW_MESSAGES) <= NAKACK_MAX_WINDOW_SPAN,
  "application sends must not overflow the window");

/* Indexes of this layer's two message headers: the NAKACK header that JGroups defines, and an
 * extension header that only Neap members understand. */
enum { NAKACK_HDR, NAKACK_EXT_HDR };
NEAP_HEADER_ACCESSORS(neap_nak_hdr, NAKACK_HDR);
NEAP_HEADER_ACCESSORS(neap_nak_ext_hdr, NAKACK_EXT_HDR);

/* ---- Per-member state ---- */

enum nakack_capability {
  USE_EXTENSION,    /* It sends and parses neap_nak_ext_hdr. JGroups has only the basic header. */
  USE_PROBES,       /* It sends and answers the pacer's probes. JGroups has no pacer. */
  MARK_REPAIRS,     /* It flags a repair as NEAP_REPAIR. JGroups has no such flag. */
  ACK_WITHIN_DELAY, /* In ack mode, it acks within ack_delay. NAKACK4 has no such limit. */
  /* It acks the announcements that have the RSVP flag. NAKACK2 acks none, and NAKACK4 all. */
  ACK_ON_REQUEST,
  /* It keeps acked multicasts while installing a state. JGroups forgets those after the state. */
  KEEP_ACKED,
  REPEAT_ANNOUNCEMENTS,   /* It announces until all have its last multicast. JGroups gives up. */
  REPORT_CANCELLED_MERGE, /* It tells all members of a cancelled merge. JGroups tells only some. */
  RESERVE_EMPTY_TYPE,     /* Only its layers send NEAP_TYPE_EMPTY. JGroups applications do too. */
  CAPABILITY_COUNT,
};
NEAP_CAPABILITY_TESTS(nakack);

/* State of the acks that this member sends for the multicasts of one sender. */
struct ack_state {
  uint64_t last_seqno; /* Seqno in the last ack sent. */
  /* Ack without delay once the application has processed this seqno; 0 if none. */
  uint64_t due_seqno;
  uint64_t unacked_bytes; /* Body bytes passed up since the last ack. */
  /* The sender has asked for an ack. One is sent even if it only repeats the last acked seqno. */
  bool solicited;
  /* The answer to the sender's last probe, which the next ack carries, and when the probe came. */
  bool has_report;
  struct neap_probe *report; /* Owned; NULL before the first probe. */
  uint64_t probed_at;
  struct neap_timer timer;
};

/* What is known about another member as a receiver of this member's multicasts. */
struct remote_receiver {
  /* The member is in the current view, so sent multicasts are retained until it confirms them. */
  bool in_view;
  /* The member has confirmed a seqno since it joined, in an ack or through a stability round. Until
   * then, this sender keeps asking for acks if all members can answer. */
  bool has_acked;
  /* The member has reported that it takes no part in stability rounds. Nak mode relies on those
   * rounds to free sent messages, so a switch to nak mode is normally refused. */
  bool lacks_stable;
  uint32_t epoch;            /* The latest of this member's mode changes that it has seen. */
  uint64_t highest_acked;    /* Highest seqno confirmed by an ack or a stability round. */
  uint64_t acked_at;         /* When highest_acked last advanced, or began to lag. */
  uint64_t answered_at;      /* When it last sent an ack, or joined. */
  uint64_t highest_received; /* Highest seqno that reached the member, possibly beyond a gap. */
  uint64_t highest_reported; /* From its latest report; nothing is assumed at its join. */
  uint64_t start_seqno;      /* The member is told to skip up to here; see digest.c. */
  uint64_t capacity;         /* Advertised receive window in bytes; 0 if unknown. */
};

/* The state of jgroups.c for one stream. Few streams need it, so it is allocated on demand. */
struct stream_workarounds {
  struct stream *stream; /* Borrowed. */
  /* The wait for a JGroups sender's messages from before a merge. */
  struct merge_repair {
    struct neap_timer timer; /* Skips those messages. */
    uint64_t progress;       /* win.hd when the timer was started. */
    uint64_t known;          /* gaps.highest_known at that time. */
    /* A reunited sender may also have purged messages that follow merge_seqno. */
    enum { PURGE_NONE, PURGE_IN_PROGRESS, PURGE_POSSIBLE } purge;
  } merge;
  /* The sender may have purged multicasts before it learned that this member had joined. */
  struct late_start {
    struct neap_timer timer; /* Runs for as long as that is possible. */
    uint64_t joined_at;
    uint64_t progress;       /* win.hd when the timer was started. */
    uint64_t requested;      /* The highest seqno that had been requested by then. */
    uint64_t requested_end;  /* The last seqno of request_retained() then, or 0. */
    uint64_t lowest_arrived; /* The lowest seqno after win.hd that has arrived since. */
  } late;
  bool warned_late_start; /* The peer has been reported to lack purged multicasts. */
};

/* A stream is the sequence of multicasts from one member, with the state needed to deliver them
 * reliably. `win` is the receive window, or the send window in the local member's stream. */
struct stream {
  struct neap_peer *peer;  /* The sender; borrowed. */
  bool is_open;            /* nakack_stream_open() has initialized this struct. */
  bool warned_first_seqno; /* A seqno below first_seqno has been reported. */
  /* The sender has purged a message that this member still lacks. NAKs would be useless, so none
   * are sent until the next view or digest. */
  bool unrecoverable;
  uint8_t mode;   /* A remote sender's mode: NAKACK_NAK or NAKACK_ACK. */
  uint32_t epoch; /* Of `mode`; see reliable/mode_switch.h. */
  struct neap_window win;
  uint64_t highest_skipped; /* Highest seqno that has arrived although the window was past it. */
  /* Owned. Tracks which of the delivered messages the application has finished processing. */
  struct neap_receipts *receipts;
  /* Do not ack or purge beyond this seqno: a joiner or a state transfer needs the later
   * messages. */
  uint64_t hold_limit;
  /* Highest seqno that this member has reported as processed, in an ack or a digest. Later digests
   * never report less, because the sender may have purged the messages up to it. */
  uint64_t highest_published;
  /* Total size of the messages that wait in the receive window for an earlier, missing message.
   * This is the value last reported to flow control, kept so that only changes are reported. */
  uint64_t backlog_bytes;

  /* A state transfer overwrites the application's state, so delivered multicasts that the new state
   * lacks must be delivered again. This temporary second stream fetches them. Owned, or NULL. */
  struct stream *redelivery;
  /* Some multicasts are delivered a second time because a transferred state lacks them. This tracks
   * which of them the application has processed, so that acks do not run ahead. Owned, or NULL. */
  struct neap_receipts *redelivery_receipts;
  /* Last seqno that must be delivered a second time because a transferred state lacks it. */
  uint64_t redelivery_last;
  /* An extended redelivery has not caught up until this seqno has been passed up. Otherwise 0. */
  uint64_t awaited_seqno;

  /* The sender's entry in the latest merge digest. Purged messages up to it may be skipped. */
  uint64_t merge_seqno;
  struct stream_workarounds *workarounds; /* Owned; NULL until jgroups.c needs it. */

  struct ack_state ack;
  struct remote_receiver remote;
  struct neap_rate_limit laggard_warning;
  struct neap_path path; /* Congestion state of this member's multicasts to the peer. */
  struct neap_gaps gaps;
  struct parity *parity; /* Owned; NULL unless the stream is being repaired by parity. */
  /* Highest seqno that any member has received from this sender, as reported by the `stable` layer.
   * It reveals lost messages that no later message follows. */
  uint64_t stability_high;
  /* The messages up to stability_high are requested at the time stability_due, if win.high still
   * equals stability_seen. */
  uint64_t stability_seen, stability_due;
};

/* ---- Layer state ---- */

/* Parameters, described in the attribute table in nakack.c. */
struct nakack_params {
  uint64_t protocol, retransmission, announce_delay, ack_delay, hold_timeout;
  struct neap_gate_position window; /* window_bytes and window_messages; 0 means `auto`. */
  uint64_t max_in_flight_bytes;
  struct neap_congestion_params congestion;
  uint64_t resend_last_seqno_max_times, resend_last_seqno_bytes;
  uint64_t use_mcast_xmit_req, parity, become_server_queue_size, first_seqno;
  bool use_mcast_xmit, resend_last_seqno, force;
};

/* The limit on multicasts during a merge; see holds.c. */
struct nakack_merge {
  const struct hold *hold;         /* Borrowed; NULL while there is no limit. */
  struct neap_gate_position limit; /* For the send gate. */
  uint64_t attempts, begun_at;     /* Merges begun since one completed, and the latest of them. */
};

/* Gauges and counters, described in the attribute table in nakack.c. */
struct nakack_metrics {
  uint64_t current_seqno, highest_purged, buffered, buffered_early, holds;
  uint64_t received, purged, duplicates;
  uint64_t mode_changes, peer_mode_changes;
  uint64_t announcements_sent, announcements_received, stability_requests, hold_timeouts;
  uint64_t acks_sent, acks_received, acks_non_member;
  uint64_t xmit_reqs_received;
  uint64_t xmit_rsps_sent, xmit_rsps_received, xmit_rsps_multicast, parity_sent, parity_failures;
  uint64_t xmit_not_found, purge_notices_sent, purge_notices_received;
  uint64_t dropped_out_of_window, dropped_early, dropped_non_member, dropped_alone;
  uint64_t malformed;
};

/* The sender's retransmission mode and the fill level of its send window. A message counts with the
 * number of bytes that were reserved for it when it was sent (neap_msg.charge). */
struct nakack_sender {
  uint8_t mode;        /* NAKACK_NAK or NAKACK_ACK. */
  uint32_t epoch;      /* Numbers the switches; see reliable/mode_switch.h. */
  uint64_t mode_seqno; /* Of the latest MODE message; 0 once all members have confirmed it. */
  bool is_mode_unsent; /* MODE waits for a view in which all members can read it. */
  uint64_t sent;       /* Number of seqnos assigned so far. */
  uint64_t retained, retained_bytes; /* Messages and bytes in the send window. */
  struct neap_gate_position window;  /* The limits of the send window, with `auto` resolved. */
  uint64_t in_flight_limit; /* The smaller of window.bytes and the largest congestion window. */
  struct neap_gate_position released; /* Total bytes and messages sent and no longer retained. */
  /* All other members have confirmed this member's multicasts up to this seqno. UINT64_MAX if there
   * is no other member. */
  uint64_t min_acked;
  /* The recent traffic, from which parity.c decides whether to use parity. */
  struct nakack_parity_sample {
    uint64_t started_at, sent, seqno;  /* With the bytes multicast and the seqno by then. */
    uint64_t requested_bytes, max_len; /* Of the messages that were requested for the first time. */
    double requested;                  /* Their mean fraction in the earlier samples. */
    double rate;                       /* The mean bytes per second of those samples. */
  } parity_sample;
  const char *parity_obstacle; /* Static; the reason in nakack_parity_warn(), or NULL. */
  uint64_t lone_drained_at;    /* When the bucket of limit_lone_rate() will be empty. */
  bool overflowed;             /* The window overflowed, and the stack is about to close. */
  uint32_t unacked_joiners;    /* Members that have not acked since they joined. */
};

/* What only multicasts need for their announcements; see sender.c. */
struct nakack_announce {
  uint64_t first_request_time; /* When acks were first requested since the last multicast, or 0. */
  uint64_t drained_at;         /* When the announcements of other members stop counting. */
  uint64_t mean_send_gap;      /* Smoothed time between sends; 0 at the start of a burst. */
  uint64_t bytes_sent;         /* Counts up to resend_last_seqno_bytes. */
  struct neap_gate_position announced; /* The charge and seqno when bytes_sent was 0. */
};

/* Receive state that is not specific to one sender. */
struct nakack_receiver {
  uint64_t capacity; /* Receive window advertised to each sender, in bytes. */
  /* Caches whether this stack takes part in stability rounds, as an enum neap_nak_vote. */
  uint8_t votes;
  uint64_t votes_checked_at;
  /* Multicasts that wait for a view with their sender; owned. Once this member has a view, the
   * timer runs whenever there are any, and drops them. */
  struct neap_batch early;
  struct neap_timer early_timer;
  /* Runs when a stability round shows that other members have messages that this member lacks. The
   * NAKs wait for this timer, because the messages may still be on their way. */
  struct neap_timer stability_timer;
};

/* The receiver that holds back this member's multicasts; see laggard.c. */
struct nakack_laggard {
  const char *name; /* The gauge held_back_by. */
  uint64_t time;    /* The counter held_back_time. */
  char name_buffer[NEAP_NAME_MAX];
  struct stream *candidate; /* Borrowed; NULL without points. */
  uint64_t points;
  uint64_t started_at;    /* When the sampling last began. */
  uint64_t unprobed_time; /* How long multicasts have waited while no probe was due. */
  struct neap_timer timer;
};

/* The state of jgroups.c for the whole layer. */
struct nakack_workarounds {
  /* Acked multicasts up to purge_due may be purged, and up to purge_next once the timer expires. */
  uint64_t purge_due, purge_next;
  struct neap_timer purge_timer;
};

struct nakack {
  struct neap_layer layer;
  struct nakack_params params;
  struct nakack_metrics metrics;

  /* The send window and other state of this member's own multicasts; borrowed from the peer
   * table. */
  struct stream *own;
  /* The results of all_can(), cached for the data path. All false before the first view. */
  bool all_can[CAPABILITY_COUNT];
  bool is_leaving;     /* This member has asked to leave the group. */
  bool awaiting_state; /* A state transfer to this member is in progress. */
  /* During a state transfer, delivered multicasts that the new state lacks are passed up again.
   * This flag is set once a replay_status event has reported that all of them were passed up, so
   * that the event is not repeated. */
  bool redelivery_caught_up;
  bool redelivery_advanced; /* A replay_status event is due at the end of the current batch. */
  uint64_t awaited;       /* Multicasts that an extended redelivery lacked after the last batch. */
  uint32_t redelivery_id; /* From the replay event that started the transfer. */

  struct nakack_sender sender;
  struct neap_pacer pacer;
  struct neap_repair_log repair_log;
  struct neap_repair repair;
  struct neap_announcer announcer;
  struct nakack_announce announce;
  struct nakack_laggard laggard;
  struct neap_mode_switch mode_switch;
  struct nakack_receiver receiver;
  struct hold *holds;           /* Owned list, oldest first; see holds.c. */
  struct neap_timer hold_timer; /* Ends the holds that expire. */
  struct nakack_merge merge;
  struct neap_archive departed; /* How far the stream of each former member got. */
  struct nakack_workarounds workarounds;
};

/* Returns the JGroups header format for the messages of a stream in the given `mode`. */
static inline uint8_t nakack_form(const struct nakack *n, uint8_t mode)
{
  if (n->params.protocol != NAKACK_PROTOCOL_AUTO) return (uint8_t)(n->params.protocol - 1);
  return mode == NAKACK_ACK ? NEAP_NAK_FORM_4 : NEAP_NAK_FORM_2;
}

/* Returns the seqno of this member's last multicast that has left the pacer. */
static inline uint64_t nakack_highest_transmitted(const struct nakack *n)
{
  return n->own->win.high - n->pacer.queue.count;
}

/* Changes the type in the nakack header of `m`, keeping the header's form and seqno. */
static inline void nakack_set_type(struct nakack *n, struct neap_msg *m, int8_t type)
{
  neap_nak_hdr_put_form(m, &n->layer, neap_nak_hdr_form(m, &n->layer))->type = type;
}

/* Returns the seqno up to which the application has processed the sender's messages, including any
 * that were redelivered after a state transfer. */
static inline uint64_t nakack_highest_applied(const struct stream *s)
{
  uint64_t applied = s->receipts->applied;
  return s->redelivery_receipts ? neap_min(applied, s->redelivery_receipts->applied) : applied;
}

/* Returns the highest seqno that this member may ack to the sender of `s`. This is normally the
 * last message that the application has processed. It is lower while a joiner or state requester
 * needs messages that an ack would let the sender purge. */
static inline uint64_t nakack_ackable(const struct stream *s)
{
  return neap_min(nakack_highest_applied(s), s->hold_limit);
}

/* Returns a delay of `step` nanoseconds times this member's index in the view. Each member gets a
 * different delay, so members that react to the same event do not all send at the same moment. */
static inline uint64_t nakack_stagger(const struct nakack *n, uint64_t step)
{
  int rank = neap_rank(n->layer.view, neap_self(&n->layer));
  return rank > 0 ? step * (uint64_t)rank : 0;
}

/* ---- nakack.c ---- */

void nakack_stream_open(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at);
void nakack_stream_close(struct nakack *n, struct stream *s);
void nakack_update_mode_change(struct nakack *n);
void nakack_on_mode(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno);

/* ---- sender.c ---- */

/* The callbacks of nakack.pacer. */
extern const struct neap_pacer_ops nakack_pacer_ops;

void nakack_send(struct nakack *n, struct neap_batch *batch);
void nakack_send_internal(struct nakack *n, struct neap_msg *m);
void nakack_purge(struct nakack *n);
void nakack_update_gate(struct neap_pacer *pacer);
void nakack_update_limits(struct nakack *n);
void nakack_poll_receivers(struct nakack *n);
void nakack_sender_on_view(struct nakack *n);
enum neap_announce_reason nakack_announce_reason(const struct nakack *n);
bool nakack_wants_acks(const struct nakack *n);
void nakack_count_announcement(struct nakack *n);
void nakack_request_acks(struct nakack *n);
void nakack_request_stability(struct nakack *n);
void nakack_announce_to_joiners(struct nakack *n);
void nakack_update_announce_timer(struct nakack *n);
neap_timer_fn nakack_on_announce_timer;
void nakack_on_ack(struct nakack *n, struct stream *s, const struct neap_msg *m, uint64_t seqno);
void nakack_on_acked_by_all(struct nakack *n, uint64_t seqno);
void nakack_on_nak(struct nakack *n, struct neap_msg *m, const struct neap_nak_hdr *hdr);

/* ---- receiver.c ---- */

/* The callbacks of nakack.repair. */
extern const struct neap_repair_ops nakack_repair_ops;

void nakack_learn_seqno(struct stream *s, uint64_t seqno, bool is_idle);
void nakack_update_naks(struct nakack *n);
void nakack_receive(struct neap_layer *layer, struct neap_batch *batch);
void nakack_receive_early(struct nakack *n);
void nakack_on_early_timer(struct neap_layer *layer, struct neap_timer *timer);
void nakack_deliver_after_skip(struct nakack *n, struct stream *s);
void nakack_notify_stored(
  struct nakack *n, struct neap_msg *m, uint64_t seqno, bool in_order, bool is_new);
bool nakack_is_placeholder(const struct nakack *n, const struct neap_window *w, uint64_t seqno);
void nakack_schedule_solicited_ack(struct nakack *n, struct stream *s);
void nakack_on_progress(struct nakack *n, struct stream *s);
void nakack_on_stable(struct nakack *n, const struct neap_digest *digest);

/* Timer callbacks. The ack timer sends a delayed ack. The stability timer schedules NAKs for
 * missing messages that a stability round has revealed. */
neap_timer_fn nakack_on_ack_timer, nakack_on_stability_timer;

/* ---- parity.c ---- */

/* What a NAK says about parity, and the last block for which that has been answered. */
struct parity_request {
  struct neap_slice held;
  const struct block *answered;
};

/* Warns if `parity` is `on` and there is a new reason why it cannot work. */
void nakack_parity_warn(struct nakack *n);

/* Returns `held` for the NAK `m`, which has an echo; it is empty unless parity is in use. Offers
 * parity to a requester that does not expect it yet. */
struct neap_slice nakack_parity_on_nak(struct nakack *n, const struct neap_msg *m);

/* Queues the parity that `nak` needs for `seqno`, which is in the send window and is followed by
 * the `rest` of the list, or leaves it to a later NAK. Returns false if the message must be
 * retransmitted instead. */
bool nakack_parity_repair(struct nakack *n, struct neap_nak *nak, struct parity_request *request,
  uint64_t seqno, const struct neap_seqnos *rest);

/* Starts to keep the blocks of `s`, whose sender has offered parity. */
void nakack_parity_on_offer(struct nakack *n, struct stream *s);

/* Process the PARITY message `m`, and the message `seqno` that has just entered the window. Both
 * append the multicasts that can now be decoded to `recovered`. */
void nakack_parity_receive(
  struct nakack *n, struct stream *s, const struct neap_msg *m, struct neap_batch *recovered);
void nakack_parity_on_data(
  struct nakack *n, struct stream *s, uint64_t seqno, struct neap_batch *recovered);

/* Lets the NAK `m`, which has an echo and lists the gaps in [from, to], accept parity. */
void nakack_parity_extend_nak(
  struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t from, uint64_t to);

/* Free the blocks that the window has passed, and all of s->parity. */
void nakack_parity_purge(struct nakack *n, struct stream *s);
void nakack_parity_free(struct stream *s);

/* Asserts the invariants of s->parity, which must exist. */
void nakack_parity_check(const struct stream *s);

/* ---- digest.c ---- */

struct neap_digest *nakack_get_digest(struct nakack *n, struct neap_peer *member);
void nakack_set_digest(struct nakack *n, const struct neap_digest *digest);
struct neap_digest *nakack_prepare_merge(
  struct nakack *n, const struct neap_layer *origin, uint64_t hold_id);
void nakack_merge_digest(
  struct nakack *n, const struct neap_digest *digest, const struct neap_view *view);
void nakack_archive_stream(struct nakack *n, struct stream *s, const struct neap_view *view);
void nakack_resume_stream(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at);
int nakack_list_departed(
  struct neap_layer *layer, const char *argument, struct neap_result *result);
void nakack_offer_start(struct nakack *n, const struct stream *s);
void nakack_on_start(struct nakack *n, struct stream *s, const struct neap_nak_ext_hdr *ext);
void nakack_skip_with_warning(struct nakack *n, struct stream *s, uint64_t low, const char *when);
bool nakack_can_provide_state(const struct nakack *n);
bool nakack_accept_redelivery(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool is_xmit, struct neap_batch *out);
void nakack_end_redelivery(struct nakack *n, struct stream *s, bool aborted);
void nakack_notify_if_caught_up(struct nakack *n);
void nakack_on_transfer_progress(struct nakack *n);
void nakack_on_replay(struct nakack *n, const struct neap_replay_event *event);
void nakack_report_redelivery(struct nakack *n, enum neap_replay_phase phase);

/* ---- jgroups.c ---- */

bool nakack_header_solicits_ack(const struct nakack *n, uint8_t form);
bool nakack_are_rounds_costly(const struct nakack *n);

/* The workarounds. None has an effect in a group of Neap members. */
bool nakack_adapt_repair(const struct nakack *n, struct neap_msg *m, const struct neap_peer *to);
void nakack_request_jgroups_votes(struct nakack *n);
uint64_t nakack_jgroups_window(const struct neap_pacer *pacer);
uint64_t nakack_delay_purge(struct nakack *n, uint64_t to);
neap_timer_fn nakack_on_purge_timer;
void nakack_infer_jgroups_mode(struct nakack *n, struct stream *s, const struct neap_msg *m);
void nakack_await_jgroups_repair(struct nakack *n, struct stream *s, bool is_reunited);
void nakack_allow_late_start(struct nakack *n, const struct neap_digest *digest);
void nakack_late_start_on_data(struct stream *s, uint64_t seqno);
bool nakack_late_start_on_purged(struct nakack *n, struct stream *s, uint64_t low, bool excluded);
void nakack_announce_to_jgroups_joiner(struct nakack *n, struct stream *s);
void nakack_advance_jgroups_joiner(struct nakack *n, struct neap_peer *peer);
void nakack_free_workarounds(struct stream *s);

/* ---- laggard.c ---- */

void nakack_laggard_init(struct nakack *n);
void nakack_laggard_on_wait(struct nakack *n);

/* Replaces the candidate; with none if `candidate` is NULL. */
void nakack_laggard_reset(struct nakack *n, struct stream *candidate);

/* Writes the measurements of the candidate, which must exist, to `text`, and returns that. */
const char *nakack_laggard_describe(const struct nakack *n, neap_event_text text);

/* ---- holds.c ---- */

void nakack_hold(struct nakack *n, const struct neap_layer *origin, uint64_t id,
  struct neap_digest *digest, bool expires);
void nakack_hold_for_merge(
  struct nakack *n, const struct neap_layer *origin, uint64_t id, struct neap_digest *digest);
void nakack_release(struct nakack *n, const struct neap_layer *origin, uint64_t id);
uint64_t nakack_hold_limit(const struct nakack *n, const struct stream *s);
void nakack_lower_vote(const struct nakack *n, struct neap_digest *digest);
void nakack_describe_holds(const struct nakack *n, struct neap_get_send_status_event *status);
neap_timer_fn nakack_on_hold_timer;
void nakack_free_holds(struct nakack *n);
void nakack_check_holds(const struct nakack *n);

#endif
