/* The state and the functions of the provider role of state_transfer; see provider.c. */

#ifndef NEAP_LAYERS_STATE_TRANSFER_PROVIDER_H
#define NEAP_LAYERS_STATE_TRANSFER_PROVIDER_H

#include "layers/state_transfer/state_transfer.h"

/* Maximum number of state requests that wait at a provider; further ones are refused. A guess. */
enum { STATE_QUEUE_MAX = 64 };

/* Steps that a member goes through to send its state. The code compares these values with < and >,
 * so they must stay in chronological order. */
enum provide_step {
  PROVIDE_IDLE, /* No request is being served. */
  /* The requester has a newer view. The provider waits until it has installed that view too. */
  PROVIDE_AWAIT_VIEW,
  PROVIDE_DRAINING, /* Waiting for the application to process what no digest describes. */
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
  uint64_t view;         /* Number of the view in which the request was sent, or that carried it. */
  uint32_t number;       /* Transfer number, chosen by the requester. */
  uint8_t mode;          /* The transfer's `mode` parameter. */
  uint64_t requested_at; /* When the first attempt of the fetch arrived. */
};

struct provider {
  struct neap_layer *layer;      /* Borrowed; the same instance as `shared`. */
  struct state_transfer *shared; /* Borrowed. */

  uint8_t step; /* enum provide_step */
  struct request current, queue[STATE_QUEUE_MAX];
  uint64_t queued;     /* Length of `queue`. */
  uint64_t merge_view; /* Number of the last merge view, or 0. */
  /* Id of the state request being served. Events from the application are ignored unless they
   * carry this id. */
  uint32_t provide_id;
  uint64_t barrier_id; /* Of the last close_barrier or drain event for that request, or 0. */
  /* The provider sends a `hold` event to keep senders from purging multicasts that the requester
   * still needs. This is the id of that event, needed to allow purging again. 0 if none is in
   * effect. */
  uint64_t hold_id;
  uint64_t holds_taken; /* Number of holds so far; makes their ids unique. */
  uint64_t send_offset; /* Bytes of the current state sent in chunks so far. */
  uint64_t acked_bytes; /* Those that the requester's application has consumed. */
  uint64_t min_rtt; /* Since the first chunk, or 0. Later RTTs include the transfer's own queue. */
  uint64_t first_chunk_at; /* When the first chunk was sent. */
  uint64_t window_bytes;   /* Value of the parameter when the transfer started. */
  /* Flow control limit: the total number of bytes of state that the application may write. It rises
   * as the requester acks chunks. */
  uint64_t send_limit;
  /* Owned digest of the multicasts that the state being sent includes. */
  struct neap_digest *provided_digest;
  /* Aborts the transfer if the requester receives none of the multicasts that the state lacks
   * for hold_timeout. This limits how long a stuck transfer keeps senders from purging them. */
  struct neap_progress_timer hold_timer;
  struct neap_progress_timer stall_timer; /* Aborts a stalled transfer if others are waiting. */
  struct neap_timer notice_timer;         /* Sends QUEUED and STALLED. */
  uint64_t progress_at;                   /* When the current transfer last advanced. */
  /* Since then, STALLED has arrived from the requester, or has been sent to it. */
  bool requester_has_stalled, stalled_sent;
  uint64_t catch_up_mark; /* The result of read_catch_up_mark() when notice_timer last fired. */

  char waiting_for[NEAP_EVENT_TEXT]; /* In PROVIDE_AWAIT_APP: the reason of state_waiting. */
  bool state_was_read; /* The application has finished reading the state for a Neap member. */
  /* With virtual synchrony: multicasts from before the last view may be unprocessed. */
  bool must_drain;
  uint64_t undrained;            /* The number of deliveries for which PROVIDE_DRAINING waits. */
  uint64_t advanced_at;          /* When drain_deadline was last set. */
  uint64_t drain_deadline;       /* When a wait for the application fails, unless it advances. */
  struct neap_timer drain_timer; /* Runs in PROVIDE_DRAINING. */

  struct {                       /* With a JGroups requester; see jgroups.c. */
    struct neap_slab *collected; /* Owned; the state written so far, or NULL. */
    /* Ids of the holds that outlast their transfers, or 0. linger_timer releases the first and
     * replaces it by the second, which also covers later transfers, whose digests are higher. */
    uint64_t lingering_holds[2];
    struct neap_timer linger_timer;
  } workarounds;
};

void state_provide_open(struct provider *p, struct state_transfer *shared);
void state_provide_close(struct provider *p);
void state_provide_check(const struct provider *p);
bool state_provide_needs_pause(const struct provider *p);
void state_provide_end_pause(struct provider *p, const char *reason);
void state_provide_on_removal(struct provider *p);
void state_provide_on_block(struct provider *p);
void state_provide_on_drained(struct provider *p, int code);
void state_provide_on_waiting(struct provider *p, const char *reason);
void state_serve_next(struct provider *p);
void state_provide_add_request(struct provider *p, struct request request);
void state_provide_renew_hold(struct provider *p);
void state_provide_refuse(struct provider *p, int code, const char *reason);
void state_provide_finish(struct provider *p);
void state_provide_on_msg(
  struct provider *p, struct neap_msg *m, const struct neap_state_ext_hdr *hdr);
void state_provide_on_view(struct provider *p);
void state_provide_on_reset(struct provider *p, struct neap_peer *peer);
void state_provide_on_barrier(struct provider *p, int code);
void state_provide_on_event(struct provider *p, struct neap_event *event);
uint64_t state_provide_oldest_fetch(const struct provider *p);
void state_update_stall_timer(struct provider *p);

#endif
