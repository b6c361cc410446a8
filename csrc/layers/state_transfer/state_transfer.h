/* Private declarations of the state_transfer layer.
 *
 *   state_transfer.c   protocol description, attributes, digest encoding, dispatch
 *   requester.c        fetches a state and buffers the multicasts that arrive meanwhile
 *   provider.c         queues requests and serves them one at a time
 *   pause.c            defers multicasts and views, on a stack with virtual synchrony
 *   jgroups.c          the messages for a requester or provider that runs JGroups
 *
 * Functions borrow their pointer arguments unless stated otherwise. */

#ifndef NEAP_LAYERS_STATE_TRANSFER_H
#define NEAP_LAYERS_STATE_TRANSFER_H

#include "base/minmax.h"
#include "schema/protocols.h"
#include "core/layer.h"
#include "core/queue.h"

NEAP_HEADER_ACCESSORS(neap_state_ext_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_state_hdr, 1);

/* Values of the `mode` parameter. With STATE_APPLIED, the provider keeps delivering messages during
 * a transfer. With STATE_BARRIER, both sides pause delivery briefly. With STATE_FLUSH, both pause
 * at the start of the same view. */
enum { STATE_APPLIED, STATE_BARRIER, STATE_FLUSH };

/* Maximum number of state requests that wait at a provider; further ones are refused. A guess. */
enum { STATE_QUEUE_MAX = 64 };

/* Size of the buffer for encoding a digest, enough for NEAP_MEMBERS_MAX entries. */
enum { STATE_DIGEST_BYTES_MAX = NEAP_SLAB_BYTES };

/* Steps that a member goes through to fetch a state. The code compares these values with < and >,
 * so they must stay in chronological order. */
enum fetch_step {
  FETCH_IDLE,       /* No transfer is in progress. */
  FETCH_BLOCKED,    /* Waiting for the end of a flush, in order to send the request. */
  FETCH_FLUSHING,   /* Mode flush: waiting for the view that carries the request. */
  FETCH_REQUESTED,  /* The request was sent; waiting for the provider's digest. */
  FETCH_AWAIT_VIEW, /* Waiting for the view in which the provider took its digest. */
  FETCH_CLOSING,    /* Waiting for the barrier to close. */
  /* The requester has asked nakack to deliver again the multicasts that the provider's state lacks,
   * and is waiting for nakack to confirm. */
  FETCH_REWIND,
  /* The requester passes chunks of state to the application. Incoming multicasts are buffered until
   * the state is installed. */
  FETCH_READING,
  FETCH_INSTALLING, /* Waiting for the application to install the complete state. */
};

/* Steps that a member goes through to send its state. The code compares these values with < and >,
 * so they must stay in chronological order. */
enum provide_step {
  PROVIDE_IDLE, /* No request is being served. */
  /* The requester has a newer view. The provider waits until it has installed that view too. */
  PROVIDE_AWAIT_VIEW,
  PROVIDE_DRAINING, /* Waiting for the application to process multicasts from before a merge. */
  /* With virtual synchrony: waiting for the application to process the earlier views. */
  PROVIDE_AWAIT_DRAINED,
  PROVIDE_CLOSING,   /* Waiting for the barrier to close. */
  PROVIDE_AWAIT_APP, /* Waiting for the application to start reading its state. */
  /* The provider is sending chunks of state. It has already sent a digest, which tells the
   * requester which multicasts the state includes. */
  PROVIDE_READING,
  /* The provider has sent the whole state. It now waits for the requester to confirm that it has
   * also received the multicasts that the state lacks, or for a JGroups requester to ack it. */
  PROVIDE_ENDED,
};

/* A state request received by the provider. */
struct request {
  struct neap_peer *peer; /* The requester; owned reference. */
  uint64_t view;   /* Number of the view in which the request was sent, or that carried it. */
  uint32_t number; /* Transfer number, chosen by the requester. */
  uint8_t mode;    /* The transfer's `mode` parameter. */
};

/* Per-member state. */
struct state_peer {
  /* True if this peer refused to provide its state during the current get_state call. Other members
   * are then asked first. */
  bool declined;
  uint32_t last_request_sent;     /* Number of the last transfer requested from the member, or 0. */
  uint32_t last_request_received; /* Number of the last transfer requested by the member, or 0. */
  /* True while this peer's multicasts are compared with the last fetched state, to drop those that
   * the state already includes. Cleared by the first non-OOB multicast that is newer than the
   * state. */
  bool filtering;
  /* The last fetched state includes this peer's multicasts up to this seqno, so they are not
   * delivered. */
  uint64_t start_seqno;
  /* The last fetched state may or may not include this peer's multicasts in (start_seqno,
   * end_seqno]. They are delivered with the NEAP_REPLAYED mark, as possible duplicates. */
  uint64_t end_seqno;
  /* start_seqno comes from a JGroups provider, so it can lie between two fragments of a message. */
  bool from_jgroups;
};

struct state_transfer {
  struct neap_layer layer;
  /* params */
  uint64_t mode, hold_timeout, drain_timeout, stall_timeout, max_buffered_bytes, window_bytes,
    chunk_size, jgroups_hold_time;
  /* gauges */
  uint64_t queued, deferred_views;
  bool fetching, providing, paused;
  /* counters */
  uint64_t requests_sent, states_received, states_sent, bytes_received, bytes_sent, restarts,
    aborts, refused, hold_timeouts;
  uint64_t skipped, replayed, stale, malformed, backpressure_events;

  /* Virtual synchrony */
  bool in_flush;              /* block has arrived from below, and unblock has not. */
  bool app_blocked;           /* block was passed up, and unblock was not. */
  uint64_t delivered_view;    /* Number of the last view that was passed up. */
  struct neap_queue deferred; /* See pause.c. */

  /* Requester */
  uint8_t fetch_step; /* enum fetch_step */
  /* True if the application chose the member to fetch the state from. No other member is tried. */
  bool fixed_provider;
  /* True once a state_begin event has told the application that a state is about to arrive. */
  bool begin_sent;
  /* True once the application has processed all messages delivered before the transfer began. The
   * fetched state is not installed until then. */
  bool app_ready;
  /* True from when nakack starts to redeliver the multicasts that the fetched state lacks, until
   * the state is installed or the transfer is aborted. Incoming multicasts are buffered
   * meanwhile. */
  bool rewound;
  /* True once nakack has refetched the earlier multicasts that the provider's state lacks. The
   * state is not installed until then. */
  bool caught_up;
  /* True once the provider's END message, which follows the last chunk of state, has arrived. */
  bool end_received;
  /* The `mode` parameter in effect for the current attempt. The provider's reply decides between
   * STATE_APPLIED and STATE_BARRIER. */
  uint8_t fetch_mode;
  uint8_t connection_resets; /* Connection resets during the current get_state call. */
  uint32_t request_id;       /* The application's id for the get_state call. */
  uint32_t number;           /* Transfer number, incremented for each request sent. */
  /* Number of the provider's view when it began to read its state and took start_digest. In mode
   * flush, the view that carried the request. */
  uint64_t provider_view;
  uint64_t bytes_delivered; /* Bytes of state passed to the application. */
  uint64_t bytes_consumed;  /* Bytes of state that the application has processed. */
  /* The member that the state is being fetched from, or NULL. Owned reference. */
  struct neap_peer *provider;
  /* For each sender, the seqno up to which the fetched state certainly includes its multicasts. The
   * provider took this digest before reading its state. Owned. */
  struct neap_digest *start_digest;
  /* For each sender, the highest seqno that the fetched state may include. The provider took this
   * digest after reading its state. Owned. */
  struct neap_digest *end_digest;
  /* Chunks of state that arrived before the application was told to expect them. They are passed to
   * the application when the transfer reaches FETCH_READING. */
  struct neap_batch early_chunks;
  struct neap_timer progress_timer; /* Fires after stall_timeout without progress. */
  uint64_t silent_link_until;       /* Until then, one of this member's links counts as silent. */
  uint64_t progress_at; /* When progress_timer was last restarted because of progress. */
  uint64_t renewed_at;  /* When the digest arrived or RENEW was last sent. */

  /* Requester, with a JGroups provider */
  /* This member's digest when it made the request. It holds the later multicasts until they have
   * been replayed. Owned; NULL until nakack has supplied it. */
  struct neap_digest *held_digest;
  struct neap_msg *response;     /* Owned; the state, until all of it has been passed up. */
  bool provider_is_behind;       /* The provider has sent a state that is older than held_digest. */
  struct neap_timer retry_timer; /* Repeats the request after such a state. */

  /* Requester: multicasts buffered during a transfer */
  /* The multicasts that wait until the transfer ends. Those that nakack delivered a second time,
   * because the fetched state may lack them, are ahead of the others. */
  struct neap_queue buffer;
  /* True while more than max_buffered_bytes are buffered. This member's multicast acks and
   * stability votes then stop advancing, so senders block when their windows fill. */
  bool backpressure;
  /* True while nakack may still redeliver old multicasts for a state transfer. Such copies can
   * arrive even after the transfer has ended. */
  bool replaying;
  /* True if a transfer was aborted while nakack was redelivering old multicasts for it. The
   * remaining copies are dropped, because the application keeps its old state and already got the
   * originals. */
  bool aborted;
  /* Number of senders whose multicasts are checked, to drop those that the new state includes. */
  uint64_t filtered_senders;

  /* Provider */
  uint8_t provide_step; /* enum provide_step */
  struct request current, queue[STATE_QUEUE_MAX];
  uint64_t merge_view; /* Number of the last merge view, or 0. */
  /* Id of the state request being served. Events from the application and from the barrier layer
   * are ignored unless they carry this id. */
  uint32_t provide_id;
  /* The provider sends a `hold` event to keep senders from purging multicasts that the requester
   * still needs. This is the id of that event, needed to allow purging again. 0 if none is in
   * effect. */
  uint64_t hold_id;
  /* Counter that is incremented for each state request served, to generate a unique hold_id. */
  uint64_t last_hold;
  uint64_t send_offset; /* Bytes of the current state sent so far. */
  /* Flow control limit: the total number of bytes of state that the application may write. It rises
   * as the requester acks chunks. */
  uint64_t send_limit;
  uint64_t send_window; /* Value of window_bytes when the transfer started. */
  /* Owned digest of the state being sent. At first it lists the multicasts that the state certainly
   * includes. When the application has finished reading its state, it is replaced by a digest of
   * all multicasts that the state may include. */
  struct neap_digest *provided_digest;
  /* Aborts the transfer if the requester receives none of the multicasts that the state lacks
   * for hold_timeout. This limits how long a stuck transfer keeps senders from purging them. */
  struct neap_timer hold_timer;
  struct neap_timer stall_timer; /* Aborts a stalled transfer if other requesters are waiting. */
  struct neap_timer queue_timer; /* Sends QUEUED to the waiting requesters. */

  bool state_was_read; /* The application has finished reading the state being sent. */
  /* Multicasts that no digest describes may be unprocessed: those from before the last merge or,
   * with virtual synchrony, from before the last view. */
  bool must_drain;
  uint64_t drain_deadline;       /* When PROVIDE_DRAINING fails. */
  struct neap_timer drain_timer; /* Runs in PROVIDE_DRAINING. */

  /* Provider, with a JGroups requester */
  struct neap_slab *collected; /* Owned; the state written so far, or NULL. */
  /* Ids of the holds that outlast their transfers, or 0. linger_timer releases the first and
   * replaces it by the second. The second also covers later transfers, whose digests are higher. */
  uint64_t lingering_holds[2];
  struct neap_timer linger_timer;
};

/* This layer sends `hold` events to delay purging, and `close_barrier` events to pause delivery. It
 * sets these high bits in their ids to keep the provider's and the requester's apart. */
#define STATE_PROVIDER_HOLD ((uint64_t)1 << 40)
#define STATE_BACKPRESSURE_HOLD ((uint64_t)1 << 41)
#define STATE_REQUESTER_BARRIER ((uint64_t)1 << 42)
#define STATE_REQUESTER_HOLD ((uint64_t)1 << 46)
/* Set in the id of the provider's own drain events, to tell them from those of the barrier. */
#define STATE_PROVIDER_DRAIN ((uint64_t)1 << 45)

/* True for a reliable multicast, including one that was reassembled or that a flush forwarded. */
static inline bool state_is_reliable_mcast(const struct neap_msg *m)
{
  return !m->to && neap_msg_is_reliable(m);
}

/* True if the stack has virtual synchrony. `view` must not be NULL. */
static inline bool state_has_virtual_synchrony(const struct neap_view *view)
{
  return view->transitional != NULL;
}

/* True while this member is fetching a state. */
static inline bool state_is_fetching(const struct state_transfer *s)
{
  return s->fetch_step != FETCH_IDLE;
}

/* Returns the interval between the messages that keep a peer's `timeout` from expiring. The upper
 * limit allows for a peer whose timeout is much shorter than this member's. */
static inline uint64_t state_keepalive_interval(uint64_t timeout)
{
  return neap_min(timeout / 4, NEAP_S(1));
}

/* ---- state_transfer.c ---- */

/* Sends an event up to the application. Takes ownership of the references in the event. */
void state_notify(struct state_transfer *s, struct neap_event event);

/* Completes a handler: starts or ends a pause, and updates the gauges and the stall timer. */
void state_update(struct state_transfer *s);

/* Returns true if `peer` was not separated from this member by the last view change. Requires
 * virtual synchrony. */
bool state_is_transitional(const struct state_transfer *s, const struct neap_peer *peer);

/* Makes later flushes carry the request number `number` for the state of `provider`. If `provider`
 * is NULL, withdraws the request. */
void state_annotate(struct state_transfer *s, const struct neap_peer *provider, uint32_t number);

/* Decodes a request made with state_annotate(), and returns the provider (borrowed). Returns NULL
 * if the annotation is something else, or names no other member of the current view. */
struct neap_peer *state_read_annotation(
  const struct state_transfer *s, const struct neap_annotation *annotation, uint32_t *number);

/* Returns a new state transfer message for `to` with the header `hdr`. The caller owns the message.
 * The message bypasses flow control. It also bypasses the receiver's barrier layer, which may block
 * other messages until the transfer ends. */
struct neap_msg *state_msg_new(
  struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr hdr);

/* Sends a message that consists of the header `hdr`. Does nothing if `to` runs JGroups, whose
 * protocol has no such messages. */
void state_send(struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr hdr);

/* Encodes `digest` as the payload of `m`. The encoding includes each sender's retransmission mode
 * (ack or nak) and the number of times that mode has changed. */
void state_write_digest(struct neap_msg *m, const struct neap_digest *digest);

/* Decodes the payload of m into a digest owned by the caller. Returns NULL and counts the message
 * as malformed if the payload is invalid. */
struct neap_digest *state_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* ---- jgroups.c ---- */

/* Asks s->provider for its state. */
void state_jgroups_send_request(struct state_transfer *s);

/* Makes the pending getState call of `to` throw an exception with the message `reason`. */
void state_jgroups_send_exception(
  struct state_transfer *s, struct neap_peer *to, const char *reason);

/* Writes a description of the exception in `m`, which may be malformed, to `reason`. */
void state_jgroups_read_exception(const struct neap_msg *m, char *reason, size_t size);

/* Appends bytes to s->collected. */
void state_jgroups_append(struct state_transfer *s, const void *bytes, uint32_t len);

/* Frees s->collected, if any. */
void state_jgroups_free_collected(struct state_transfer *s);

/* Sends the collected state and s->provided_digest to the current requester. The layer gets a
 * msg_consumed event with the tag s->provide_id when the message has been acked or discarded. */
void state_jgroups_send_response(struct state_transfer *s);

/* Returns the digest of the response `m`, owned by the caller. Returns NULL and counts the message
 * as malformed if the digest is missing or invalid. */
struct neap_digest *state_jgroups_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* Returns true if `digest` lacks a multicast that s->held_digest covers. */
bool state_jgroups_is_behind(const struct state_transfer *s, const struct neap_digest *digest);

/* Returns an estimate of the end digest, owned by the caller. It covers the multicasts that the
 * provider had received at the start, and those that are buffered here. */
struct neap_digest *state_jgroups_end_digest(const struct state_transfer *s);

/* ---- pause.c ---- */

/* Takes ownership of a batch during a pause. Defers its reliable multicasts, and passes the other
 * messages up. */
void state_defer_multicasts(struct state_transfer *s, struct neap_batch *batch);

/* Queues a copy of `event` behind the deferred multicasts, for state_update_pause() to pass up. */
void state_defer_event(struct state_transfer *s, const struct neap_event *event);

/* Passes deferred multicasts and events up until a transfer needs a pause, and serves the requests
 * that wait for them. */
void state_update_pause(struct state_transfer *s);

/* ---- requester.c ---- */

/* Returns true if nothing more may be passed up until the state being fetched is installed. */
bool state_fetch_needs_pause(const struct state_transfer *s);

/* Restarts the fetch if it needs a pause, unless the application is installing the state. */
void state_fetch_end_pause(struct state_transfer *s, const char *reason);

/* Fails the application's request, if any, because the layer is being removed. */
void state_fetch_on_removal(struct state_transfer *s);

/* Called when s->in_flush has changed. A transfer in mode applied or barrier restarts after the
 * flush. */
void state_fetch_on_flush(struct state_transfer *s);

/* Starts fetching the state for the application's get_state call, by sending a request to another
 * member. If the transfer cannot start, sends the application a state_failed event with the
 * reason. */
void state_fetch_start(struct state_transfer *s, const struct neap_get_state_event *event);

/* Aborts the state transfer in progress at the application's request, and tells the provider to
 * stop sending. Does nothing unless `request_id` identifies the current get_state call. */
void state_fetch_cancel(struct state_transfer *s, uint32_t request_id);

/* Called when the application has processed the messages that preceded the transfer, or more of the
 * incoming state. Acks the total byte count to the provider, which can then send more chunks. */
void state_fetch_on_consumed(
  struct state_transfer *s, const struct neap_state_consumed_event *event);

/* Completes the transfer after the application has installed the fetched state. Delivers the
 * multicasts that were buffered meanwhile, except those that the state includes. */
void state_fetch_on_installed(struct state_transfer *s, uint32_t request_id);

/* Processes a message from the state provider, and takes ownership of `m`. DIGEST starts the
 * refetch of the multicasts that the state lacks. CHUNK is passed to the application. END marks the
 * state as complete. REFUSE restarts or fails the transfer. Messages of earlier transfers are
 * dropped. */
void state_fetch_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Processes the response or the exception of a JGroups provider. */
void state_fetch_on_jgroups_msg(struct state_transfer *s, const struct neap_msg *m, int type);

/* Sends the request to a JGroups provider, if `answer` has the digest that it was waiting for. */
void state_fetch_on_own_digest(
  struct state_transfer *s, const struct neap_get_digest_event *answer);

/* Repeats the request to a JGroups provider that was behind. */
neap_timer_fn state_on_retry_timer;

/* Called at the state requester on a view change. Continues the transfer if it was waiting for this
 * view. Restarts the transfer if it cannot complete, for example after a merge or because the
 * provider left. */
void state_fetch_on_view(struct state_transfer *s);
/* A sender that left while the installed state was read has no upper bound in the end digest. Sets
 * one when it returns in a merge, so that its new multicasts are not flagged as replayed. */
void state_fetch_on_skipped(struct state_transfer *s, const struct neap_skipped_event *event);

/* Called at the state requester with the result of closing the barrier, which pauses delivery. If
 * `code` is 0, asks nakack to redeliver the multicasts that the provider's state lacks. If `code`
 * is negative, get_state fails with that code. */
void state_fetch_on_barrier(struct state_transfer *s, int code);

/* Called when the unicast connection to `peer` is reset, which may lose messages. If this member is
 * receiving a state from `peer`, restarts the transfer, or fails it after too many resets.
 * Otherwise cancels the last state request sent to `peer`, in case `peer` is still serving it. */
void state_fetch_on_reset(struct state_transfer *s, struct neap_peer *peer);

/* Called when `peer` opens a new unicast connection to this member. If `peer` is in the middle of
 * sending its state, restarts the transfer, because chunks may have been lost or repeated. */
void state_fetch_on_connection(struct state_transfer *s, const struct neap_peer *peer);

/* Follows nakack's replay of the multicasts that the provider's state lacks. */
void state_fetch_on_replay_status(
  struct state_transfer *s, const struct neap_replay_status_event *event);

/* Turns to another provider if the transfer is stuck and the link with the current one is
 * reported as silent. */
void state_fetch_on_silent_links(
  struct state_transfer *s, const struct neap_silent_links_event *report);

/* Gives up on a provider that has kept this member waiting for stall_timeout. */
neap_timer_fn state_on_progress_timeout;

/* Takes ownership of a non-empty batch of application messages and passes them up. Multicasts are
 * buffered during a transfer, and dropped if the installed state includes them. */
neap_queue_deliver_fn state_deliver;

/* After a state transfer, incoming multicasts are filtered to drop those that the state already
 * includes. This function ends the filtering for sender `p`. */
void state_stop_filtering(struct state_transfer *s, struct state_peer *p);

/* Corrects `digest` before this member sends it with its state. If this member once fetched a state
 * itself, that state may include multicasts that have not arrived here yet. Raises the seqnos of
 * `digest` to cover them: those certainly included if `is_start` is true, or else all that may be
 * included. */
void state_advance_digest(
  const struct state_transfer *s, struct neap_digest *digest, bool is_start);

/* ---- provider.c ---- */

/* Returns true if a request in mode flush needs the state as of the view last passed up. */
bool state_provide_needs_pause(const struct state_transfer *s);

/* Tells the requesters that need the current pause to start again. */
void state_provide_end_pause(struct state_transfer *s, const char *reason);

/* Ends the current and the queued transfers, because the layer is being removed at all members. */
void state_provide_on_removal(struct state_transfer *s);

/* Called when a flush begins. Tells a requester in mode applied or barrier to start again. */
void state_provide_on_block(struct state_transfer *s);

/* Continues a transfer in PROVIDE_AWAIT_DRAINED, or refuses it if `code` is negative. */
void state_provide_on_drained(struct state_transfer *s, int code);

/* Starts to serve the next request, unless one is being served or none can be served yet. */
void state_serve_next(struct state_transfer *s);

/* Queues another member's request for the state, and starts serving it if no other request is being
 * served. Refuses the request if the queue is full or this member is fetching a state itself.
 * Ignores duplicate requests. */
void state_provide_on_request(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Like state_provide_on_request(), for a requester that runs JGroups. */
void state_provide_on_jgroups_request(struct state_transfer *s, struct neap_peer *peer);

/* Ends the transfer `provide_id`, whose response to a JGroups member has been acked. */
void state_provide_on_response_acked(struct state_transfer *s, uint64_t provide_id);

/* Releases the older of s->lingering_holds. */
neap_timer_fn state_on_linger_timer;

/* Processes a message from a state requester. STORED confirms that the requester has the multicasts
 * that the state lacks, so purging may resume. CHUNK_ACK lets the application write more state.
 * CANCEL aborts the transfer or removes the request from the queue. */
void state_provide_on_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);

/* Called at the state provider on a view change. Drops the state requests of members that left, and
 * starts serving a request that was waiting for this view. */
void state_provide_on_view(struct state_transfer *s);

/* Tells `peer` to restart its last transfer after the connection to it was reset. */
void state_provide_on_reset(struct state_transfer *s, struct neap_peer *peer);

/* Called at the state provider with the result of closing the barrier, which pauses delivery. If
 * `code` is 0, asks the application for its state. If `code` is negative, refuses the state
 * request. */
void state_provide_on_barrier(struct state_transfer *s, int code);

/* Turns an event from the provider's application into a message to the state requester.
 * state_read_begin sends the digest, state_write a chunk or the END message, and
 * state_stop a refusal. state_read_end only records the digest that END will carry. If a chunk is
 * sent, takes ownership of the event's message. */
void state_provide_on_event(struct state_transfer *s, struct neap_event *event);

/* Returns the index of the first queued request that can be served now, or s->queued if none. */
uint64_t state_next_request(const struct state_transfer *s);

/* Starts or stops the timer that aborts an outgoing state transfer after stall_timeout. The timer
 * runs only while chunks are unacknowledged and another requester is waiting. */
void state_update_stall_timer(struct state_transfer *s);

/* Timer callbacks that abort the outgoing transfer when hold_timeout or stall_timeout expires. */
neap_timer_fn state_on_hold_timeout, state_on_stall_timeout;

/* Tells the waiting requesters that their requests are still queued. */
neap_timer_fn state_on_queue_timer;

/* Continues a transfer in PROVIDE_DRAINING, or refuses it after drain_timeout. */
neap_timer_fn state_on_drain_timer;

#endif
