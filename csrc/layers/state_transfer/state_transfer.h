/* Private declarations of the state_transfer layer.
 *
 *   state_transfer.c   protocol description, attributes, digest encoding, dispatch
 *   requester.c        fetches a state and buffers the multicasts that arrive meanwhile
 *   provider.c         queues requests and serves them one at a time
 *   buffer.c           limits the multicasts that wait for a transfer
 *   pause.c            defers multicasts, and views on a stack with virtual synchrony
 *   jgroups.c          the protocol with a requester or provider that runs JGroups
 *
 * Each role's state is declared in its own header, which the other role does not include.
 * Functions borrow their pointer arguments unless stated otherwise. */

#ifndef NEAP_LAYERS_STATE_TRANSFER_H
#define NEAP_LAYERS_STATE_TRANSFER_H

#include "base/minmax.h"
#include "schema/protocols.h"
#include "core/layer.h"
#include "core/queue.h"
#include "core/capability.h"

NEAP_HEADER_ACCESSORS(neap_state_ext_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_state_hdr, 1);

/* Values of the `mode` parameter. With STATE_APPLIED, only the provider's channel pauses the
 * multicasts. With STATE_BARRIER, both sides also close their barrier. With STATE_FLUSH, both pause
 * at the start of the same view. */
enum { NEAP_STATE_MODES(NEAP_ENUM_CONSTANT) };

/* Size of the buffer for encoding a digest, enough for NEAP_MEMBERS_MAX entries. */
enum { STATE_DIGEST_BYTES_MAX = NEAP_SLAB_BYTES };

/* Interval between checks in DRAINING. A guess; it only adds to the duration of the transfer. */
#define DRAIN_POLL_INTERVAL NEAP_MS(10)

enum state_capability {
  /* It exchanges the messages that state_transfer.c describes. JGroups has only one request, and
   * one response with the whole state, which a unicast ack confirms. */
  USE_EXTENSION,
  ALIGN_DIGEST, /* Its digest never splits a fragmented message. That of JGroups can. */
  RESTART,      /* It asks again after a merge or a temporary refusal. JGroups asks only once. */
};
NEAP_CAPABILITY_TESTS(state);

/* Per-member state. */
struct state_peer {
  /* True if this peer refused to provide its state during the current get_state call. Other members
   * are then asked first. */
  bool declined;
  uint32_t last_request_sent;     /* Number of the last transfer requested from the member, or 0. */
  uint32_t last_request_received; /* Number of the last transfer requested by the member, or 0. */
  /* When the first request of the member's last fetch arrived, and until when a further request
   * counts as another attempt of that fetch. */
  uint64_t requested_at, retry_deadline;
  /* True while this peer's multicasts are compared with the last fetched state, to drop those that
   * the state already includes. Cleared by the first non-OOB multicast that is newer than the
   * state. */
  bool filtering;
  /* The last fetched state includes this peer's multicasts up to this seqno, so they are not
   * delivered. */
  uint64_t start_seqno;
  /* An inexact state may or may not include this peer's multicasts in (start_seqno,
   * end_seqno]. They are delivered with the NEAP_IN_DOUBT mark, as possible duplicates. */
  uint64_t end_seqno;
  /* The local state may lack this peer's multicasts up to here, whatever a digest says: they
   * preceded a join or a merge, of this member or of a provider whose state it has requested. */
  uint64_t missed_seqno;
  bool start_may_split;    /* start_seqno can lie between two fragments of a message. */
  uint64_t highest_passed; /* The highest seqno of a multicast that has been passed up, or 0. */
  /* The range of the multicasts that were buffered before the rewind; 0 if there are none. */
  uint64_t lowest_held, highest_held;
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
  uint64_t skipped, replayed, stale, malformed, total_buffered, backpressure_events;
};

/* The state of delivery on a stack with virtual synchrony; see pause.c. */
struct state_pause {
  bool paused;
  bool in_flush;           /* block has arrived from below, and unblock has not. */
  bool app_blocked;        /* block was passed up, and unblock was not. */
  uint64_t flushed_at;     /* When the last unblock arrived. */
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
  bool has_joined;          /* The first view has arrived. */
  bool backpressure;        /* More than max_buffered_bytes are waiting; see buffer.c. */
  bool is_join_deferred;    /* The application has not got the first view yet. */
  uint64_t unprocessed;     /* Multicasts that wait or have waited, and have not been freed yet. */
  uint64_t last_barrier_id; /* The last id used in a close_barrier or drain event. */
  struct requester *requester; /* Borrowed; see requester.h. */
  struct provider *provider;   /* Borrowed; see provider.h. */
};

/* Ids of this layer's holds. The provider numbers its holds from STATE_FIRST_PROVIDER_HOLD. */
enum { STATE_REQUESTER_HOLD = 1, STATE_FIRST_PROVIDER_HOLD };

/* The tag of the watch on a buffered multicast. Other watches have a provide_id, which is not 0. */
enum { STATE_BUFFERED_TAG = 0 };

/* The range of the window if window_bytes is `auto`. The minimum is enough for a LAN. */
enum { STATE_MIN_WINDOW = 256000, STATE_MAX_WINDOW = 4000000 };

/* Returns the window at the start of a transfer. */
static inline uint64_t state_initial_window(const struct state_transfer *s)
{
  return s->params.window_bytes ? s->params.window_bytes : STATE_MIN_WINDOW;
}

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

void state_notify(struct state_transfer *s, struct neap_event event);
void state_update(struct state_transfer *s);
bool state_is_transitional(const struct state_transfer *s, const struct neap_peer *peer);
uint64_t state_delayed_at(const struct state_transfer *s, const struct neap_peer *peer);
void state_annotate(struct state_transfer *s, const struct neap_peer *provider, uint32_t number);
struct neap_peer *state_read_annotation(
  const struct state_transfer *s, const struct neap_annotation *annotation, uint32_t *number);
struct neap_msg *state_msg_new(
  struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr hdr);
void state_send(struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr hdr);
void state_write_digest(
  struct state_transfer *s, struct neap_msg *m, const struct neap_digest *digest);
struct neap_digest *state_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* ---- jgroups.c ---- */

void state_jgroups_on_msg(struct state_transfer *s, struct neap_msg *m);

void state_jgroups_send_exception(
  struct state_transfer *s, struct neap_peer *to, const char *reason);
void state_jgroups_on_view(struct provider *p);
uint64_t state_jgroups_max_state(const struct provider *p);
void state_jgroups_write(struct provider *p, const struct neap_msg *chunk);
void state_jgroups_free_collected(struct provider *p);
void state_jgroups_on_response_acked(struct provider *p, uint64_t provide_id);
neap_timer_fn state_jgroups_on_linger_timer;

void state_jgroups_start_fetch(struct requester *r);
void state_jgroups_on_own_digest(struct requester *r, const struct neap_get_digest_event *answer);
neap_timer_fn state_jgroups_on_retry_timer;
const char *state_jgroups_describe_stall(const struct requester *r);
struct neap_digest *state_jgroups_redelivery_start(const struct requester *r);
void state_jgroups_release_own_hold(struct requester *r);
bool state_jgroups_deliver_response(struct requester *r);
void state_jgroups_estimate_end_digest(struct requester *r);
void state_jgroups_end_fetch(struct requester *r);

/* ---- buffer.c ---- */

void state_on_buffered(struct state_transfer *s, struct neap_msg *m);
void state_update_backpressure(struct state_transfer *s);

/* ---- pause.c ---- */

void state_defer_multicasts(struct state_transfer *s, struct neap_batch *batch);
void state_defer_event(struct state_transfer *s, const struct neap_event *event);
void state_update_pause(struct state_transfer *s);

/* ---- What each role needs from the other ---- */

bool state_is_fetching(const struct state_transfer *s);
bool state_is_providing(const struct state_transfer *s);
void state_advance_digest(const struct state_transfer *s, struct neap_digest *digest);
uint64_t state_count_in_doubt(const struct state_transfer *s, const struct neap_digest *applied);

#endif
