/* Private state and functions of the rsvp layer. rsvp.c describes the protocol.
 *
 * All functions borrow their message, event and peer arguments. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_RSVP_H
#define NEAP_LAYERS_RSVP_H

#include "schema/protocols.h"
#include "base/histogram.h"
#include "core/layer.h"
#include "core/capability.h"

NEAP_HEADER_ACCESSORS(neap_rsvp_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_rsvp_ext_hdr, 1);

/* What the sender transmits to remind receivers of an unacked synchronous send. The order matches
 * the choices of the `resend` parameter. */
enum resend { RESEND_AUTO, RESEND_BEACON, RESEND_PAYLOAD, RESEND_OFF };

enum {
  /* Size of the hash table that finds a request by id. With the default max_pending of 4096, a full
   * table has 16 requests per bucket. */
  RSVP_BUCKETS = 256,
  /* Number of distinct request ids. The id field of the JGroups RSVP header has 16 bits. */
  RSVP_IDS = 1 << 16,
  /* A receiver may ack a message that a lower layer still buffers. It remembers this many such acks
   * per peer, to avoid acking twice, then forgets the oldest. Equals the default max_pending. */
  RSVP_MAX_EARLY_ACKS = 4096,
};

enum rsvp_capability {
  USE_EXTENSION, /* It parses neap_rsvp_ext_hdr. JGroups has only the id, and its own ack_on. */
  ACK_BEACONS,   /* It acks a beacon. JGroups acks only the request. */
};
NEAP_CAPABILITY_TESTS(rsvp);

/* ---- Sender state ---- */

/* What has become of a request at one target. It changes at most once, from WAITING. */
enum outcome {
  WAITING,
  ACKED,
  LEFT, /* Before its ack, the target left the view, or was suspected (release_on_suspect). */
  /* Before its ack, a merge view omitted the target, or reunited it with this member. In the second
   * case the target may have skipped the message. */
  SPLIT,
  FAILED, /* The target's handler has raised an error, or the target has discarded the message. */
};

/* A member that is asked to ack a request. */
struct target {
  struct neap_peer *peer; /* Owned reference. */
  enum outcome outcome;
  uint64_t acked_in; /* The member has acked in this view, which has yet to arrive here; or 0. */
  struct neap_transit transit;
};

/* An operation of this member that waits for acks: a synchronous send, a flush of earlier messages,
 * or the confirmation of a view for gms. */
struct request {
  struct neap_link link;       /* In rsvp.requests, oldest first. */
  struct request *bucket_next; /* Next request in the same hash bucket. */
  struct neap_peer *to;        /* Owned reference to the destination; NULL for a multicast. */
  /* The members that are asked to ack. Owned array of `count` entries. */
  struct target *targets;
  /* Owned, or NULL. The application's view when it made the request. */
  struct neap_view *call_view;
  /* Owned copy of the message, which is sent again while acks are missing. NULL unless the `resend`
   * parameter was `payload` when the message was sent. */
  struct neap_msg *payload;
  /* Identifies this synchronous send to Neap receivers. Unlike the 16-bit id in the JGroups header,
   * it is never reused. */
  uint64_t number;
  uint64_t piece_number; /* If not 0, replaces `number` in the message, but not in beacons. */
  uint64_t seqno;        /* Assigned to the message by the reliability layer; 0 if unknown. */
  uint64_t fragments;    /* Of the message; 0 if it is whole, or has no seqno yet. */
  uint64_t view_number;  /* The view from which the targets were taken. */
  uint64_t started_at;
  struct neap_progress_timer limit;
  uint64_t last_seqno; /* Of the message's last fragment, or else the first beacon; 0 if unknown. */
  uint64_t progress_at; /* The latest progress found so far. */
  uint64_t poll_at;     /* When to ask for acks, which reveal progress; or 0. */
  uint64_t beacon_at;   /* Time of the next beacon (reminder to ack); 0 if disabled. */
  uint64_t interval;    /* Current interval between reminders to ack. */
  /* A lower layer made the request, as gms does to confirm that all members have received a view.
   * Its id is kept apart from the channel's ids, and request_id is 0. */
  bool from_below;
  uint32_t lower_id;
  /* Id assigned by the channel. The event that reports the result carries it, so that the channel
   * can find the waiting caller. */
  uint32_t request_id;
  uint32_t count;    /* Number of targets. */
  uint32_t wait_for; /* From the rsvp_request event, or else the parameter. */
  /* The acks that complete the request, or 0 if it waits until each target has acked or left. */
  uint32_t acks_needed;
  uint16_t id;    /* Id in the JGroups RSVP header; reusable once this struct is freed. */
  uint8_t ack_on; /* enum neap_ack_on */
  /* True if a receiver cannot read the extension header. The request then has none, so its acks are
   * matched by the 16-bit `id` alone. */
  bool id_only;
  /* True if the application has asked for delivery. `ack_on` may also say that because the message
   * is split, and then a failed handler does not matter. */
  bool needs_handler;
  bool in_flight;    /* The request has been sent. */
  bool is_flush;     /* It is the application's flush_sent. */
  bool lacks_beacon; /* The first beacon of flush_sent has yet to pass the send gate. */
  /* True once the result has been reported. A finished request is kept only to reserve `id`, so
   * that a late ack cannot be mistaken for the ack of a new request. */
  bool finished;
  /* True if the reliability layer (nakack or unicast) is in ack mode. That layer then repairs a
   * lost last message itself, so rsvp can send fewer reminders. */
  bool ack_mode;
};

/* ---- Receiver state ---- */

/* The progress of a received RSVP message towards being acked and passed up. The values are bits so
 * that a lookup can match several states. */
enum ack_state {
  /* The message has been acked, but is still buffered in a lower layer. It must not be acked again
   * when it reaches this layer. */
  ACKED_EARLY = 1,
  /* The message is OOB and has been passed up out of order. It will be acked when all earlier
   * messages from its sender have arrived. */
  OOB_DELIVERED = 2,
  /* The message has been passed up. It will be acked when the application has processed it. */
  PROCESSING = 4,
  /* The message is OOB and has arrived out of order at nakack or unicast. It has not been acked,
   * and is about to be passed up to this layer. */
  OOB_STORED = 8,
};

/* Tracks a received RSVP message until it has been both acked and passed up. */
struct ack_record {
  struct neap_link link; /* In peer.records, oldest first. */
  uint64_t number;       /* In state PROCESSING, that of the latest piece. */
  uint32_t later_pieces; /* In state PROCESSING, how many more than one are being processed. */
  uint16_t id;
  uint8_t state;   /* enum ack_state */
  bool has_failed; /* In state PROCESSING, the application has not handled one of the pieces. */
};

/* The beacons to one destination that have found the send gate full. */
struct uncharged_beacons {
  uint64_t count;    /* Since the last acked request. */
  uint64_t admitted; /* The messages that the gate had admitted at the latest of them. */
};

struct peer {
  /* NULL before first use. While `records` is not empty, the layer prevents the stack from freeing
   * the peer, even if the peer leaves the view. */
  struct neap_peer *peer;
  struct neap_link records; /* Owned list of struct ack_record. */
  /* Number of the peer's messages that were acked while still buffered in a lower layer (records in
   * state ACKED_EARLY). */
  uint32_t early_acks;
  uint64_t reunited_in; /* Number of the last view that reunited the peer with this member, or 0. */
  bool ack_withheld;    /* An ack was not sent because the peer was outside the view. */
  struct uncharged_beacons uncharged; /* As in struct rsvp, for unicasts to the peer. */
  /* Owned; NULL before the first failure. Has one bit per id, which is set if the application has
   * not handled the peer's last request with that id. */
  uint8_t *failed_ids;
};

struct rsvp {
  struct neap_layer layer;
  /* Parameters and metrics, documented in rsvp_attrs. */
  uint64_t timeout, resend_interval, ack_on, wait_for, resend, max_pending, num_ids;
  bool release_on_suspect;
  uint64_t pending, lingering, pending_acks;
  struct neap_histogram latency;
  uint64_t sent, completed, timeouts, resets, beacons_sent, acks_received;
  uint64_t acks_sent, dropped_acks, beacons_acked, stale, refused, payloads_sent, payloads_skipped,
    ack_loss_notices;

  /* Total number of synchronous sends and flushes that the application has submitted. */
  uint64_t admitted;
  struct uncharged_beacons uncharged; /* For multicasts. */
  bool in_flush;                      /* Incoming multicasts are being held below this layer. */
  uint32_t last_confirmed; /* The request_id of the request that an ack has last completed. */
  bool has_warned_of_piece;
  struct {
    bool has_view;
    bool has_admitted_us; /* The coordinator of the first view was a JGroups member. */
  } workarounds;          /* Private to jgroups.c. */
  uint64_t next_number;
  uint16_t next_id;
  struct neap_link requests;
  struct request *buckets[RSVP_BUCKETS];
  struct neap_timer timer; /* Fires when the next request needs a poll or a reminder. */
};

/* ---- sender.c ---- */

void neap_rsvp_create_request(struct rsvp *r, const struct neap_rsvp_request_event *event);
void neap_rsvp_on_dropped(struct rsvp *r, uint32_t request_id);

/* Starts the synchronous send of `m`: determines which members must ack, adds the RSVP headers and
 * starts the timers. If no request id is free, fails the request and makes `m` an ordinary message.
 * In both cases the caller passes `m` down. */
void neap_rsvp_send(struct rsvp *r, struct neap_msg *m);
/* Asks event->peer, or all other members if it is NULL, to ack once they have received this
 * member's earlier unicasts or multicasts, respectively. The result is sent up in an rsvp_done
 * event. */
void neap_rsvp_flush_sent(struct rsvp *r, const struct neap_flush_sent_event *event);
/* The same for a lower layer, which may know a newer view. The result is sent down. */
void neap_rsvp_flush_sent_from_below(struct rsvp *r, const struct neap_flush_sent_event *event);
/* Records an ack from `peer` for the synchronous send `id`, or counts it as stale if no send waits
 * for it. The 16-bit ids are reused, so an ack with Neap's extension header (`ext`, or NULL) must
 * also match the send's 64-bit `number`. */
void neap_rsvp_record_ack(
  struct rsvp *r, struct neap_peer *peer, uint16_t id, const struct neap_rsvp_ext_hdr *ext);
/* Returns true if this member's synchronous send `id` is waiting for an ack from `peer`. */
bool neap_rsvp_awaits(struct rsvp *r, uint16_t id, const struct neap_peer *peer);
/* Returns the point at which this member's own synchronous send `id` is to be acked (enum
 * neap_ack_on). Returns the layer's `ack_on` parameter if no send has that id. */
uint8_t neap_rsvp_ack_on(const struct rsvp *r, uint16_t id);
/* Stops waiting for acks from members that the layer's current view omits or reunites. */
void neap_rsvp_on_view(struct rsvp *r);
/* Stops waiting for acks from `peer`, and reports it as having left. */
void neap_rsvp_release_target(struct rsvp *r, const struct neap_peer *peer);
/* Called when the unicast connection to `peer` was reset and its unacked messages were discarded.
 * Fails the synchronous unicasts to the peer. Also tells the peer that acks from this member may
 * have been lost, so that the peer asks for them again. */
void neap_rsvp_on_reset(struct rsvp *r, struct neap_peer *peer);
/* Asks `peer` to request the acks that it is missing again, if it can read such a notice. */
void neap_rsvp_report_ack_loss(struct rsvp *r, struct neap_peer *peer);
/* Called when `peer` reports that its acks may have been lost. For each synchronous send that still
 * waits for `peer`, schedules an immediate reminder to ack, unless reminders are disabled. */
void neap_rsvp_on_ack_loss(struct rsvp *r, const struct neap_peer *peer);
/* Records the seqno that nakack or unicast assigned to a synchronously sent message or a beacon. */
void neap_rsvp_on_sent(struct rsvp *r, const struct neap_sent_event *event);
/* Called when the reliability layer switches an outgoing stream between ack and nak mode.
 * Reschedules the reminders of each affected synchronous send, because ack mode needs fewer. If the
 * `resend` parameter is `auto`, also reminds the receivers to ack now. */
void neap_rsvp_on_mode_changed(struct rsvp *r, const struct neap_xmit_mode_changed_event *event);
/* Recomputes when each pending synchronous send next reminds its receivers to ack. Call this after
 * a change of the `resend` or `resend_interval` parameter. */
void neap_rsvp_reschedule_beacons(struct rsvp *r);
/* Tells the stack how many more synchronous sends can start without blocking. Each one counts
 * against max_pending and needs an unused 16-bit id for its RSVP header. */
void neap_rsvp_update_gate(struct rsvp *r);
/* Fails the unfinished requests with NEAP_RESET, because the layer is being removed. */
void neap_rsvp_removing(struct neap_layer *layer);
/* Frees all requests without reporting results. */
void neap_rsvp_free_requests(struct rsvp *r);
/* Implements the `list_pending` operation: writes one record to `result` for each synchronous send
 * that still awaits acks. Ignores `argument` and always returns 0. */
int neap_rsvp_list_pending(
  struct neap_layer *layer, const char *argument, struct neap_result *result);
/* Sends the polls and the reminders to ack that are due. */
neap_timer_fn neap_rsvp_on_timer;

/* ---- receiver.c ---- */

/* Called when a message has entered the receive window of nakack or unicast. Acks a synchronously
 * sent message now, unless its sender asked for the ack at a later point, such as after
 * delivery. */
void neap_rsvp_on_stored(struct rsvp *r, const struct neap_stored_event *event);
/* If the received message `m` asks for an RSVP ack, sends the ack now or arranges to send it later.
 * May pass up `out`, which must end with `m` unless that has been dropped. */
void neap_rsvp_on_message(struct rsvp *r, struct neap_msg *m, struct neap_batch *out);
/* Called when the application has finished processing a message whose sender asked for an ack on
 * delivery. Sends that ack and frees the record that tracked it. */
void neap_rsvp_on_consumed(struct rsvp *r, const struct neap_msg_consumed_event *event);
/* Answers a beacon (the sender's reminder to ack) with an ack, unless the original message is still
 * waiting for the application. */
void neap_rsvp_on_beacon(struct rsvp *r, const struct neap_msg *m);
/* Frees the records that track acks for RSVP messages from senders that a new view omits or
 * reunites. Keeps the records of messages that the application is still processing. */
void neap_rsvp_receiver_on_view(struct rsvp *r);
/* Frees all ack records of peer `p` without sending the acks, and forgets its failed requests. */
void neap_rsvp_free_records(struct rsvp *r, struct peer *p);

/* ---- jgroups.c ---- */

/* Returns true if this member can ack the beacon `m`, which has no extension header. It cannot if
 * it may have skipped the request. */
bool neap_rsvp_can_ack_plain_beacon(const struct rsvp *r, const struct neap_msg *m);
/* Notes who has admitted this member. Call it for each view. */
void neap_rsvp_jgroups_on_view(struct rsvp *r);

#endif
