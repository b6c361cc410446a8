/* Private declarations of the state_transfer layer.
 *
 *   state_transfer.c   protocol description, attributes, digest encoding, dispatch
 *   requester.c        fetches a state and buffers the multicasts that arrive meanwhile
 *   provider.c         queues requests and serves them one at a time
 *   pause.c            defers multicasts and views, on a stack with virtual synchrony
 *   jgroups.c          the messages for a requester or provider that runs JGroups
 *
 * Each role's state is declared in its own header, which the other role does not include.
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

/* Size of the buffer for encoding a digest, enough for NEAP_MEMBERS_MAX entries. */
enum { STATE_DIGEST_BYTES_MAX = NEAP_SLAB_BYTES };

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

/* The parameters and metrics are described in state_transfer_attrs. */
struct state_params {
  uint64_t mode, hold_timeout, drain_timeout, stall_timeout, max_buffered_bytes, window_bytes,
    chunk_size, jgroups_hold_time;
};

struct state_metrics {
  bool fetching, providing;
  uint64_t requests_sent, states_received, states_sent, bytes_received, bytes_sent, restarts,
    aborts, refused, hold_timeouts;
  uint64_t skipped, replayed, stale, malformed, backpressure_events;
};

/* The state of delivery on a stack with virtual synchrony; see pause.c. */
struct state_pause {
  bool paused;
  bool in_flush;           /* block has arrived from below, and unblock has not. */
  bool app_blocked;        /* block was passed up, and unblock was not. */
  uint64_t delivered_view; /* Number of the last view that was passed up. */
  struct neap_queue deferred;
  uint64_t deferred_views; /* Number of views in `deferred`. */
};

/* What both roles share. */
struct state_transfer {
  struct neap_layer layer;
  struct state_params params;
  struct state_metrics metrics;
  struct state_pause pause;
  uint64_t last_barrier_id;    /* The last id used in a close_barrier or drain event. */
  struct requester *requester; /* Borrowed; see requester.h. */
  struct provider *provider;   /* Borrowed; see provider.h. */
};

/* Ids of this layer's holds. The provider numbers its holds from STATE_FIRST_PROVIDER_HOLD. */
enum { STATE_BACKPRESSURE_HOLD = 1, STATE_REQUESTER_HOLD, STATE_FIRST_PROVIDER_HOLD };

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

/* Asks `to` for its state. */
void state_jgroups_send_request(struct state_transfer *s, struct neap_peer *to);

/* Makes the pending getState call of `to` throw an exception with the message `reason`. */
void state_jgroups_send_exception(
  struct state_transfer *s, struct neap_peer *to, const char *reason);

/* Writes a description of the exception in `m`, which may be malformed, to `reason`. */
void state_jgroups_read_exception(const struct neap_msg *m, char *reason, size_t size);

/* Appends bytes to the state in *collected, which may be NULL and is replaced if it is full. */
void state_jgroups_append(
  struct state_transfer *s, struct neap_slab **collected, const void *bytes, uint32_t len);

/* Frees *collected, if any, and sets it to NULL. */
void state_jgroups_free_collected(struct state_transfer *s, struct neap_slab **collected);

/* Sends the collected state and its digest to `to`, and frees *collected. The layer gets a
 * msg_consumed event with `tag` when the message has been acked or discarded. */
void state_jgroups_send_response(struct state_transfer *s, struct neap_peer *to,
  struct neap_slab **collected, const struct neap_digest *start_digest, uint64_t tag);

/* Returns the digest of the response `m`, owned by the caller. Returns NULL and counts the message
 * as malformed if the digest is missing or invalid. */
struct neap_digest *state_jgroups_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* Returns true if `digest` lacks a multicast that `held_digest` covers. */
bool state_jgroups_is_behind(
  const struct neap_digest *held_digest, const struct neap_digest *digest);

/* Returns an estimate of the end digest, owned by the caller. It covers the multicasts that the
 * provider had received at the start, and those in the requester's `buffer`. */
struct neap_digest *state_jgroups_end_digest(
  const struct neap_digest *start_digest, const struct neap_queue *buffer);

/* ---- pause.c ---- */

/* Takes ownership of a batch during a pause. Defers its reliable multicasts, and passes the other
 * messages up. */
void state_defer_multicasts(struct state_transfer *s, struct neap_batch *batch);

/* Queues a copy of `event` behind the deferred multicasts, for state_update_pause() to pass up. */
void state_defer_event(struct state_transfer *s, const struct neap_event *event);

/* Passes deferred multicasts and events up until a transfer needs a pause, and serves the requests
 * that wait for them. */
void state_update_pause(struct state_transfer *s);

/* ---- What each role needs from the other ---- */

/* True while this member is fetching a state. */
bool state_is_fetching(const struct state_transfer *s);

/* True while this member is sending its state, or preparing to. */
bool state_is_providing(const struct state_transfer *s);

/* Corrects `digest` before this member sends it with its state. If this member once fetched a state
 * itself, that state may include multicasts that have not arrived here yet. Raises the seqnos of
 * `digest` to cover them: those certainly included if `is_start` is true, or else all that may be
 * included. */
void state_advance_digest(
  const struct state_transfer *s, struct neap_digest *digest, bool is_start);

#endif
