/* Private declarations of the state_transfer layer.
 *
 *   state_transfer.c   protocol description, attributes, digest encoding, dispatch
 *   requester.c        fetches a state and buffers the multicasts that arrive meanwhile
 *   provider.c         queues requests and serves them one at a time
 *
 * Functions borrow their pointer arguments unless stated otherwise. */

#ifndef NEAP_LAYERS_STATE_TRANSFER_H
#define NEAP_LAYERS_STATE_TRANSFER_H

#include "schema/protocols.h"
#include "core/layer.h"

NEAP_HEADER_ACCESSORS(neap_state_ext_hdr, 0);

/* Values of the `mode` parameter. With STATE_APPLIED, the provider keeps delivering messages during
 * a transfer. With STATE_BARRIER, both sides pause delivery briefly. */
enum { STATE_APPLIED, STATE_BARRIER };

/* Maximum number of state requests that wait at a provider; further ones are refused. A guess. */
enum { STATE_QUEUE_MAX = 64 };

/* Steps of the requester. The code relies on their order. */
enum fetch_step {
  FETCH_IDLE,       /* No transfer is in progress. */
  FETCH_REQUESTED,  /* The request was sent; waiting for the provider's digest. */
  FETCH_AWAIT_VIEW, /* Waiting for the view in which the provider took its digest. */
  FETCH_CLOSING,    /* Waiting for the barrier to close. */
  FETCH_REWIND,     /* Waiting for nakack to start redelivering from the provider's digest. */
  FETCH_READING,    /* Passing chunks to the application and buffering multicasts. */
  FETCH_INSTALLING, /* Waiting for the application to install the complete state. */
};

/* Steps of the provider. The code relies on their order. */
enum provide_step {
  PROVIDE_IDLE,       /* No request is being served. */
  PROVIDE_AWAIT_VIEW, /* Waiting to install the requester's newer view. */
  PROVIDE_CLOSING,    /* Waiting for the barrier to close. */
  PROVIDE_AWAIT_APP,  /* Waiting for the application to start reading its state. */
  /* Sending chunks of state. The digest of the multicasts that the state includes was sent. */
  PROVIDE_READING,
  /* All state was sent. The requester is still fetching the multicasts that the state lacks. */
  PROVIDE_ENDED,
};

/* A state request received by the provider. */
struct request {
  struct neap_peer *peer; /* The requester; owned reference. */
  uint64_t view;          /* Number of the requester's view when it sent the request. */
  uint32_t number;        /* Transfer number, chosen by the requester. */
  uint8_t mode;           /* The transfer's `mode` parameter: STATE_APPLIED or STATE_BARRIER. */
};

/* Per-member state. */
struct state_peer {
  bool declined;                  /* The member refused during the current get_state call. */
  uint32_t last_request_sent;     /* Number of the last transfer requested from the member, or 0. */
  uint32_t last_request_received; /* Number of the last transfer requested by the member, or 0. */
  bool filtering;                 /* Drop the member's multicasts that the state includes. */
  uint64_t start_seqno;           /* The state includes the member's multicasts up to this seqno. */
  uint64_t end_seqno;             /* The state may also include those up to this seqno. */
};

struct state_transfer {
  struct neap_layer layer;
  /* params */
  uint64_t mode, hold_timeout, drain_timeout, stall_timeout, max_buffered_bytes, window_bytes,
    chunk_size;
  /* gauges */
  uint64_t queued, buffered_bytes, buffered;
  bool fetching, providing;
  /* counters */
  uint64_t requests_sent, states_received, states_sent, bytes_received, bytes_sent, restarts,
    aborts, refused, hold_timeouts;
  uint64_t skipped, replayed, stale, malformed, backpressure_events;

  /* Requester */
  uint8_t fetch_step;  /* enum fetch_step */
  bool fixed_provider; /* The application named the provider. */
  bool begin_sent;     /* state_begin was sent to the application. */
  bool app_ready;      /* The application has processed all messages that preceded state_begin. */
  /* nakack has been told to deliver the multicasts after start_digest again. They are buffered
   * until the state is installed. */
  bool rewound;
  bool caught_up;            /* All multicasts that must be replayed have arrived. */
  bool end_received;         /* The provider's END has arrived. */
  uint8_t fetch_mode;        /* STATE_APPLIED or STATE_BARRIER, as confirmed by the provider. */
  uint8_t connection_resets; /* Connection resets during the current get_state call. */
  uint32_t request_id;       /* The application's id for the get_state call. */
  uint32_t number;           /* Transfer number, incremented for each request sent. */
  /* Number of the provider's view when it began to read its state and took start_digest. */
  uint64_t provider_view;
  uint64_t bytes_consumed;          /* Bytes of state that the application has processed. */
  struct neap_peer *provider;       /* Owned reference. */
  struct neap_digest *start_digest; /* Owned. Multicasts that the state includes. */
  struct neap_digest *end_digest;   /* Owned. Multicasts that the state may include. */
  struct neap_batch early_chunks;   /* Chunks that arrived before FETCH_READING. */
  struct neap_timer response_timer; /* Warns once if the provider does not respond. */

  /* Requester: multicasts buffered during a transfer */
  struct neap_batch new_msgs;      /* Multicasts received for the first time. */
  struct neap_batch replayed_msgs; /* Earlier multicasts, replayed by nakack. */
  bool backpressure;               /* The buffer is full; acks and stability votes are withheld. */
  bool replaying;                  /* Replayed multicasts may still arrive from below. */
  bool aborted;                    /* The transfer was aborted; drop redelivered multicasts. */
  /* Number of senders whose multicasts are checked, to drop those that the new state includes. */
  uint64_t filtered_senders;

  /* Provider */
  uint8_t provide_step; /* enum provide_step */
  struct request current, queue[STATE_QUEUE_MAX];
  uint32_t provide_id;  /* Identifies the current request to the application and the barrier. */
  uint64_t hold_id;     /* Id of the `hold` event that delays purging for the requester, or 0. */
  uint64_t last_hold;   /* Counts the requests to retain multicasts; makes hold_id unique. */
  uint64_t send_offset; /* Bytes of the current state sent so far. */
  uint64_t send_limit;  /* The application may write the state up to this offset. */
  uint64_t send_window; /* Value of window_bytes when the transfer started. */
  /* Owned. While the application reads its state, the digest of the multicasts that the state
   * certainly includes. Afterwards, the digest of those that it may include. */
  struct neap_digest *provided_digest;
  struct neap_timer hold_timer;  /* Lets purging of multicasts resume after hold_timeout. */
  struct neap_timer stall_timer; /* Aborts a stalled transfer if other requesters are waiting. */
};

/* This layer sends `hold` events to delay purging, and `close_barrier` events to pause delivery. It
 * sets these high bits in their ids to avoid collisions with the ids that other layers choose. */
#define STATE_PROVIDER_HOLD ((uint64_t)1 << 40)
#define STATE_BACKPRESSURE_HOLD ((uint64_t)1 << 41)
#define STATE_REQUESTER_BARRIER ((uint64_t)1 << 42)

/* True while this member is fetching a state. */
static inline bool state_is_fetching(const struct state_transfer *s)
{
  return s->fetch_step != FETCH_IDLE;
}

/* ---- state_transfer.c ---- */

/* Sends an event up to the application. Takes ownership of the references in the event. */
void state_notify(struct state_transfer *s, struct neap_event event);

/* Returns a new protocol message, owned by the caller. It bypasses flow control and the receiver's
 * barrier, which may stay closed until the transfer ends. */
struct neap_msg *state_msg_new(
  struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr hdr);

/* Encodes a digest, with each sender's retransmission mode and epoch, as the payload of m. */
void state_write_digest(struct neap_msg *m, const struct neap_digest *digest);

/* Decodes the payload of m into a digest owned by the caller. Returns NULL and counts the message
 * as malformed if the payload is invalid. */
struct neap_digest *state_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* ---- requester.c ---- */

/* Handles get_state: starts a transfer, or replies with state_failed. */
void state_fetch_start(struct state_transfer *s, const struct neap_get_state_event *event);

/* Handles state_cancel: aborts the fetch in progress if it has this request_id. */
void state_fetch_cancel(struct state_transfer *s, uint32_t request_id);

/* Handles state_ready, which reports that the application has processed the messages that preceded
 * the transfer. Starts installing the state if everything else has arrived. */
void state_fetch_on_ready(struct state_transfer *s, uint32_t request_id);

/* Handles state_consumed: acks the consumed bytes to the provider. */
void state_fetch_on_consumed(
  struct state_transfer *s, const struct neap_state_consumed_event *event);

/* Handles state_installed: completes the transfer and resumes delivery. */
void state_fetch_on_installed(struct state_transfer *s, uint32_t request_id);

/* Handles a DIGEST, CHUNK, END or REFUSE message. Takes ownership of m. */
void state_fetch_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Continues a transfer that waited for the new view, or restarts one that the view invalidates. */
void state_fetch_on_view(struct state_transfer *s);

/* Continues once the barrier has closed (code 0), or fails the transfer with a negative code. */
void state_fetch_on_barrier(struct state_transfer *s, int code);

/* Recovers from a reset of the connection to `peer`, which may have lost messages sent to it. */
void state_fetch_on_reset(struct state_transfer *s, struct neap_peer *peer);

/* Restarts the transfer if `peer` is the provider and opens a new connection mid-transfer. */
void state_fetch_on_connection(struct state_transfer *s, const struct neap_peer *peer);

/* Handles the replay_begin event. It means that nakack has rewound to the provider's digest and
 * will deliver the later multicasts again. Starts passing the state to the application. */
void state_fetch_on_rewound(struct state_transfer *s);

/* Called when nakack has refetched the multicasts that follow the provider's digest. Sends STORED
 * to tell the provider that they may be purged. A negative `code` means that some were no longer
 * available; the transfer then restarts instead. */
void state_fetch_on_caught_up(struct state_transfer *s, int code);

/* Warns that the provider has not responded within stall_timeout. */
neap_timer_fn state_on_response_timeout;

/* Takes ownership of a non-empty batch of application messages and passes them up. Multicasts are
 * buffered during a transfer, and dropped if the installed state includes them. */
void state_deliver(struct state_transfer *s, struct neap_batch *batch);

/* After a state transfer, incoming multicasts are filtered to drop those that the state already
 * includes. This function ends the filtering for sender `p`. */
void state_stop_filtering(struct state_transfer *s, struct state_peer *p);

/* Raises the seqnos of `digest` to cover the last state installed here, which may include
 * multicasts that this member has not received yet. `is_start` selects the digest from before that
 * state's provider read it; otherwise the digest from afterwards is used. */
void state_advance_digest(
  const struct state_transfer *s, struct neap_digest *digest, bool is_start);

/* ---- provider.c ---- */

/* Handles a REQUEST message: queues or refuses the request. */
void state_provide_on_request(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Handles a STORED, CHUNK_ACK or CANCEL message. */
void state_provide_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Handles a new view at the provider. Drops the state requests of members that left. If the current
 * request came from a newer view than ours, tries again to start serving it. */
void state_provide_on_view(struct state_transfer *s);

/* Tells `peer` to restart its last transfer after the connection to it was reset. */
void state_provide_on_reset(struct state_transfer *s, struct neap_peer *peer);

/* Handles the result of closing the barrier, which pauses delivery at the state provider. If `code`
 * is 0, asks the application for its state. If it is negative, refuses the state request. */
void state_provide_on_barrier(struct state_transfer *s, int code);

/* Handles the application's state_read_*, state_write* and state_refuse events. Takes ownership of
 * a state_write event's message if that chunk is sent. */
void state_provide_on_event(struct state_transfer *s, struct neap_event *event);

/* Returns the index of the first queued request from a member of the view, or s->queued if none. */
uint64_t state_next_request(const struct state_transfer *s);

/* Runs the stall timer while chunks are unacknowledged and another requester is waiting. */
void state_update_stall_timer(struct state_transfer *s);

/* Timer callbacks that abort the outgoing transfer when hold_timeout or stall_timeout expires. */
neap_timer_fn state_on_hold_timeout, state_on_stall_timeout;

#endif
