/* Fetching the application state from another member; fetch.c has the state machine.
 *
 * After each state transfer event, the binding calls neap_fetch_next until no step is due. It runs
 * the application's handler for each step, and reports the result with neap_fetch_done. With
 * consensus, the same steps install a snapshot, which arrives unasked and has no END. */

#ifndef NEAP_CHANNEL_FETCH_H
#define NEAP_CHANNEL_FETCH_H

#include "core/stack.h"

struct neap_channel;

enum neap_fetch_phase {
  NEAP_FETCH_IDLE,
  NEAP_FETCH_DUE,        /* The automatic fetch is about to start. */
  NEAP_FETCH_WAITING,    /* For a provider to send its state. */
  NEAP_FETCH_DRAINING,   /* For the handlers and services that use the old state. */
  NEAP_FETCH_LOADING,    /* The application gets the chunks. */
  NEAP_FETCH_COMMITTING, /* It is installing the state, which cannot be undone. */
};

enum neap_fetch_action {
  NEAP_FETCH_NONE,
  NEAP_FETCH_DRAIN, /* Let the callbacks of the deliverable messages return. */
  NEAP_FETCH_BEGIN,
  NEAP_FETCH_CHUNK,
  NEAP_FETCH_COMMIT,
  NEAP_FETCH_ABORT, /* Discard what has arrived since BEGIN. */
  NEAP_FETCH_END,   /* Report the outcome. This step needs no neap_fetch_done. */
};

struct neap_fetch_step {
  enum neap_fetch_action action;
  uint32_t attempt;    /* For neap_fetch_done. */
  const uint8_t *data; /* CHUNK: `len` bytes; borrowed until neap_fetch_done. */
  uint32_t len;
  uint64_t total_bytes; /* CHUNK: the size of the state, or 0 if unknown. */
  uint32_t request_id;  /* END: from neap_channel_get_state, or 0 if the automatic fetch failed. */
  int code;             /* END: 0 or a negative error code. */
  bool is_overdue;      /* END: the request's deadline has passed. */
  char reason[NEAP_EVENT_TEXT]; /* ABORT and END. */
};

struct neap_fetch {
  bool has_handler;  /* The application can install a state. */
  bool is_for_c_api; /* libneap runs the steps, and not Lua. */
  bool has_view;     /* The channel has joined, perhaps before a rejoin. */
  bool has_state;    /* It has founded the group, fetched the state or declared its own valid. */
  bool has_asked;    /* The application has called get_state, so no automatic fetch starts. */

  /* The application's get_state, until it has taken the END step. */
  struct {
    uint32_t id;                /* 0 if there is none. */
    bool is_queued;             /* It waits for the automatic fetch. */
    struct neap_peer *provider; /* Owned while it is queued. NULL for any member. */
    struct neap_fetch_step end; /* Its action is NEAP_FETCH_NONE until the outcome is known. */
  } request;
  struct neap_fetch_step automatic_end;
  struct neap_timer timer; /* Starts the automatic fetch, or is the deadline of `request`. */

  /* The transfer, which may take several attempts. */
  enum neap_fetch_phase phase;
  uint32_t transfer_id; /* The request_id in the layer's events. */
  bool is_automatic;
  uint64_t retry_delay;              /* Of the automatic fetch, if its provider is fetching too. */
  char waiting_for[NEAP_EVENT_TEXT]; /* The reason of the last state_waiting event. */

  /* The attempt, from a state_begin event on. */
  uint32_t attempt;
  uint32_t queued_begins;        /* state_begin events that the application has not taken yet. */
  bool is_draining, is_drained;  /* The DRAIN step has been taken, and is done. */
  bool is_complete;              /* state_end has arrived. */
  char provider[NEAP_ADDR_TEXT]; /* The provider's name. */
  struct neap_digest *digest;    /* Owned, or NULL. */
  struct neap_batch chunks;      /* Owned; those that the application has not got yet. */
  uint64_t bytes, total_bytes;   /* What it has got, and the announced size. */

  /* The application's handlers, which run one at a time, also across attempts and transfers. */
  enum neap_fetch_action running;
  uint32_t running_transfer_id;
  struct neap_msg *running_chunk; /* Owned, or NULL. */
  bool must_abort;                /* The ABORT step is due, or running. */
  char abort_reason[NEAP_EVENT_TEXT];
};

/* Says whether the application has a handler that installs a state. With one, a joiner that has not
 * called neap_channel_get_state by the next turn fetches the state automatically. Removing the
 * handler ends a fetch. */
NEAP_EXPORT void neap_fetch_set_handler(struct neap_channel *channel, bool is_set);

/* Declares the local state valid. May be called before the join, but not during a transfer. */
NEAP_EXPORT void neap_fetch_keep_state(struct neap_channel *channel);

/* Starts to fetch the state from `provider`, or from any member if it is NULL. During the automatic
 * fetch, it starts once that has ended. `timeout` is a deadline in ns, or 0 for none.
 *
 * Returns the positive request id that the END step carries, or 0 if there is nothing to fetch
 * because this member is `provider`, or is alone and has a state. The errors are NEAP_NOT_JOINED,
 * NEAP_CLOSED, NEAP_NOT_A_MEMBER and NEAP_REFUSED. `*reason` is a static text or NULL. */
NEAP_EXPORT int64_t neap_channel_get_state(
  struct neap_channel *channel, struct neap_peer *provider, uint64_t timeout, const char **reason);

/* Takes the step that is due, and returns false if there is none. While a handler has not returned,
 * only END can be due. Also works after the channel has closed. */
NEAP_EXPORT bool neap_fetch_next(struct neap_channel *channel, struct neap_fetch_step *step);

/* Reports that the step with this `action` and `attempt` has finished. `failure` is NULL, or the
 * reason with which the application fails the transfer. */
NEAP_EXPORT void neap_fetch_done(struct neap_channel *channel, enum neap_fetch_action action,
  uint32_t attempt, const char *failure);

/* Ends the fetch with NEAP_CLOSED and `reason`, or silently if it is automatic. A running commit
 * still completes it. Has no effect on a snapshot. Runs no layer. */
NEAP_EXPORT void neap_fetch_stop(struct neap_channel *channel, const char *reason);

/* Returns true if the member must neither provide a state nor answer calls from its own. */
static inline bool neap_fetch_lacks_state(const struct neap_fetch *fetch)
{
  return fetch->has_view && !fetch->has_state && (fetch->has_handler || fetch->has_asked);
}

#endif
