/* Private state and functions of the rsvp layer. rsvp.c describes the protocol.
 *
 * All functions borrow their message, event and peer arguments. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_RSVP_H
#define NEAP_LAYERS_RSVP_H

#include "schema/protocols.h"
#include "core/layer.h"

NEAP_HEADER_ACCESSORS(neap_rsvp_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_rsvp_ext_hdr, 1);

/* What to send while acks are missing, in the order of the `resend` attribute's choices. */
enum resend { RESEND_AUTO, RESEND_BEACON, RESEND_PAYLOAD, RESEND_OFF };

enum {
  RSVP_BUCKETS = 256, /* Hash buckets; 16 requests each at the default max_pending. */
  RSVP_IDS = 1 << 16, /* The id in the JGroups header has 16 bits. */
  /* A receiver may ack a message that a lower layer still buffers. It remembers this many such acks
   * per peer, to avoid acking twice, then forgets the oldest. Equals the default max_pending. */
  RSVP_MAX_EARLY_ACKS = 4096,
};

/* ---- Sender state ---- */

/* LEFT: the receiver left the view or was suspected. SPLIT: it is absent from a merge view. */
enum target_state { WAITING, ACKED, LEFT, SPLIT };

/* A member that is expected to ack a request. */
struct target {
  struct neap_peer *peer; /* Owned reference. */
  uint8_t state;          /* enum target_state */
};

/* An operation of this member that waits for acks: a synchronous send, a flush of earlier messages,
 * or the confirmation of a view for gms. */
struct request {
  struct neap_link link;       /* In rsvp.requests, oldest first. */
  struct request *bucket_next; /* Next request in the same hash bucket. */
  struct neap_peer *to;        /* Owned reference to the destination; NULL for a multicast. */
  struct target *targets;      /* Owned array of `count` entries. */
  struct neap_msg *payload;    /* Owned copy of the message for resend = payload, or NULL. */
  /* Identifies this synchronous send to Neap receivers. Unlike the 16-bit id in the JGroups header,
   * it is never reused. */
  uint64_t number;
  uint64_t seqno; /* Assigned to the message by the reliability layer; 0 if unknown. */
  uint64_t started_at;
  uint64_t deadline;  /* Time at which the request fails; 0 for no timeout. */
  uint64_t beacon_at; /* Time of the next beacon (reminder to ack); 0 if disabled. */
  uint64_t interval;  /* Current interval between reminders to ack. */
  /* If gms made this request to learn that all members have received a view: the number of that
   * view. 0 for a request from the application. */
  uint64_t sync_id;
  uint32_t request_id;     /* Identifies the request to the channel. */
  uint32_t count, waiting; /* Number of targets, and of those in state WAITING. */
  uint16_t id;             /* Id in the JGroups RSVP header; reusable once this struct is freed. */
  uint8_t ack_on;          /* enum neap_ack_on */
  bool id_only;            /* A receiver runs JGroups, so only the JGroups header is sent. */
  bool in_flight;          /* The request has been sent. */
  /* The result was reported. The request still reserves `id`, so that a late ack cannot be mistaken
   * for the ack of a new request. */
  bool finished;
  bool ack_mode; /* nakack or unicast uses acks, and so resends a lost last message itself. */
};

/* ---- Receiver state ---- */

/* The progress of a received RSVP message towards being acked and passed up. The values are bits so
 * that a lookup can match several states. */
enum ack_state {
  ACKED_EARLY = 1,   /* Acked while buffered in a lower layer; not passed up to rsvp yet. */
  OOB_DELIVERED = 2, /* OOB and passed up; the ack waits for earlier messages. */
  PROCESSING = 4,    /* Passed up; the ack waits for the application. */
  DEFERRED = 8,      /* The ack waits for the end of a state transfer. */
  /* An OOB message that nakack or unicast has received out of order and is about to pass up. */
  OOB_STORED = 16,
};

/* Tracks a received RSVP message until it has been both acked and passed up. */
struct ack_record {
  struct neap_link link; /* In peer.records, oldest first. */
  uint64_t number;
  uint16_t id;
  uint8_t state; /* enum ack_state */
  bool has_ext;  /* The request had an extension header, so the ack needs one. */
};

struct peer {
  struct neap_peer *peer;   /* NULL before first use; kept alive while it has records. */
  struct neap_link records; /* Owned list of struct ack_record. */
  uint32_t early_acks;      /* Number of records in state ACKED_EARLY. */
};

struct rsvp {
  struct neap_layer layer;
  /* Parameters and metrics, documented in rsvp_attrs. */
  uint64_t timeout, resend_interval, ack_on, resend, max_pending, num_ids;
  bool release_on_suspect;
  uint64_t pending, lingering, pending_acks;
  uint64_t sent, completed, timeouts, resets, beacons_sent, acks_received;
  uint64_t acks_sent, dropped_acks, beacons_acked, stale, refused, payloads_sent, payloads_skipped,
    ack_loss_notices;

  /* Total number of synchronous sends and flushes that the application has submitted. */
  uint64_t admitted;
  uint64_t next_number;
  uint16_t next_id;
  bool awaiting_state; /* A state transfer has set the digest but not yet installed the state. */
  struct neap_link requests;
  struct request *buckets[RSVP_BUCKETS];
  struct neap_timer timer; /* Fires when the next request times out or needs a reminder. */
};

/* ---- sender.c ---- */

/* Creates the request for a synchronous send. Its message must follow in neap_rsvp_send. */
void neap_rsvp_create_request(struct rsvp *r, const struct neap_rsvp_request_event *event);
/* Determines which members must ack `m` and adds the headers. The caller passes `m` down. */
void neap_rsvp_send(struct rsvp *r, struct neap_msg *m);
/* Starts a request that completes when the destinations have received all earlier messages. */
void neap_rsvp_flush(struct rsvp *r, const struct neap_flush_sent_event *event);
/* Starts a request that completes when the members of event->view have received all earlier
 * multicasts from this member. The result is sent down to gms in a `synced` event. */
void neap_rsvp_sync(struct rsvp *r, const struct neap_sync_event *event);
/* Records an ack from `peer` for the synchronous send `id`, or counts it as stale if no send waits
 * for it. The 16-bit ids are reused, so an ack with Neap's extension header (`has_ext`) must also
 * match the send's 64-bit `number`. */
void neap_rsvp_record_ack(
  struct rsvp *r, struct neap_peer *peer, uint16_t id, bool has_ext, uint64_t number);
/* Returns the ack_on setting of the local request `id`, or the default if there is none. */
uint8_t neap_rsvp_ack_on(const struct rsvp *r, uint16_t id);
/* Stops waiting for acks from members that are not in the layer's current view. */
void neap_rsvp_on_view(struct rsvp *r);
/* Stops waiting for `peer` in all requests, recording `state` (enum target_state) as the reason. */
void neap_rsvp_release_target(struct rsvp *r, const struct neap_peer *peer, unsigned state);
/* Handles a reset of the connection to `peer`: fails the unicast requests to it, and notifies it
 * that acks from this member may have been lost. */
void neap_rsvp_on_reset(struct rsvp *r, struct neap_peer *peer);
/* Handles a notice that acks from `peer` may have been lost. For each synchronous send that still
 * waits for `peer`, brings forward the next beacon (a message that asks for the ack again). */
void neap_rsvp_on_ack_loss(struct rsvp *r, const struct neap_peer *peer);
/* Records the seqno of a request's message, for `list_pending`. */
void neap_rsvp_on_sent(struct rsvp *r, const struct neap_sent_event *event);
/* Handles the reliability layer's answer to whether it uses ack or nak mode, which determines how
 * often the request's receivers are reminded to ack. */
void neap_rsvp_on_xmit_mode(struct rsvp *r, const struct neap_event *event);
/* Handles a change between ack and nak mode for unicasts to `peer`, or for multicasts if NULL. */
void neap_rsvp_on_mode_changed(struct rsvp *r, const struct neap_peer *peer);
/* Reschedules all reminders to ack after a change of `resend` or `resend_interval`. */
void neap_rsvp_reschedule_beacons(struct rsvp *r);
/* Tells the stack how many more synchronous sends can start without blocking. Each one counts
 * against max_pending and needs an unused 16-bit id for its RSVP header. */
void neap_rsvp_update_gate(struct rsvp *r);
/* Frees all requests without reporting results. */
void neap_rsvp_free_requests(struct rsvp *r);
/* Implements the `list_pending` operation. Always returns 0. */
int neap_rsvp_list_pending(
  struct neap_layer *layer, const char *argument, struct neap_result *result);
/* Fails the requests that have timed out and sends the reminders to ack that are due. */
neap_timer_fn neap_rsvp_on_timer;

/* ---- receiver.c ---- */

/* Handles a `stored` event: a message has entered the receive window of nakack or unicast. If it is
 * a synchronous send, acks it, unless its ack_on setting requires waiting longer. */
void neap_rsvp_on_stored(struct rsvp *r, const struct neap_stored_event *event);
/* If the received message `m` asks for an RSVP ack, sends the ack now or arranges to send it later.
 * Call this before passing `m` up. */
void neap_rsvp_on_message(struct rsvp *r, struct neap_msg *m);
/* Acks a request with ack_on = delivery once the application has processed its message. */
void neap_rsvp_on_consumed(struct rsvp *r, const struct neap_msg_consumed_event *event);
/* Answers a beacon (the sender's reminder to ack) with an ack, unless the original message is still
 * waiting for the application or for a state transfer. */
void neap_rsvp_on_beacon(struct rsvp *r, const struct neap_msg *m);
/* Frees the records that track acks for RSVP messages from senders outside the view. Keeps the
 * records of messages that the application is still processing. */
void neap_rsvp_prune_records(struct rsvp *r);
/* Marks the start or end of a state transfer. At the end, sends the deferred acks. */
void neap_rsvp_set_awaiting_state(struct rsvp *r, bool awaiting_state);
/* Frees all ack records of peer `p` without sending the acks. */
void neap_rsvp_free_records(struct rsvp *r, struct peer *p);

#endif
