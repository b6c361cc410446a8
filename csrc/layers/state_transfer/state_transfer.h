/* state_transfer, private: what the parts of the layer share.
 *
 *   provide.c   the giver's side: a queue, one request at a time
 *   fetch.c     the taker's side: ask, store, set, and over again when it breaks
 *   hold.c      what rises while a state is on its way, and what of it counts afterwards
 *   wire.c      digests with epochs, as the messages carry them */

#ifndef NEAP_LAYERS_STATE_TRANSFER_H
#define NEAP_LAYERS_STATE_TRANSFER_H

#include "schema/protocols.h"
#include "core/layer.h"

NEAP_HEADER_ACCESSORS(neap_state_ext_hdr, 0);

enum { STATE_APPLIED, STATE_BARRIER };

enum { STATE_QUEUE = 64 }; /* requests that wait at most */

/* The taker's side, in the order of events. */
enum fetch_step {
  FETCH_NOT,     /* nobody wants a state */
  FETCH_ASKED,   /* the request is out */
  FETCH_VIEW,    /* the digest is here; its view is not */
  FETCH_CLOSING, /* the barrier is about to close */
  FETCH_REWIND,  /* streams hear of the digest */
  FETCH_READING, /* parts go up, multicasts are held */
  FETCH_SETTING, /* all is there and was told; the rest is up to the application */
};

/* The giver's side. */
enum give_step {
  GIVE_NOT,     /* nobody is served */
  GIVE_VIEW,    /* the taker is in a view that is not here yet */
  GIVE_CLOSING, /* the barrier is about to close */
  GIVE_TOLD,    /* the application was asked */
  GIVE_READING, /* the digest was sent, parts follow */
  GIVE_ENDED,   /* all was sent; the taker has not stored what it has to */
};

/* A member that wants the state. */
struct request {
  struct neap_peer *peer; /* counted */
  uint64_t view;
  uint32_t number;
  uint8_t mode;
};

/* What counts of a member's multicasts after a state was set; and who asked whom. */
struct place {
  bool declined;         /* it was asked for the state that is wanted now, and gave none */
  uint32_t ours, theirs; /* the last transfer that it was asked for, that it asked for; 0: none */
  bool known;            /* some of these may still rise: */
  uint64_t skip;         /* up to here they are in the state */
  uint64_t replay;       /* up to here they may be */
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

  /* taking: fetch.c */
  uint8_t step; /* enum fetch_step */
  bool chosen;  /* the application said from whom */
  bool begun;   /* it was told of a beginning */
  bool ready;   /* it is done with what rose before that */
  bool rewound; /* the digest is set: what rises from here on is held */
  bool stored;  /* what this member ever reported has risen */
  bool ended;   /* the last part is here */
  uint8_t fetch_mode;
  uint8_t breaks; /* times that a connection broke under what is wanted now */
  uint32_t ticket;
  uint32_t number; /* of the last transfer that was asked for */
  uint64_t provider_view, taken;
  struct neap_peer *provider;  /* counted */
  struct neap_digest *sure;    /* D: what the state contains */
  struct neap_digest *perhaps; /* E: what it may contain */
  struct neap_batch parts;     /* came before the application could be told to begin */
  struct neap_timer silence;   /* ASKED, and nobody was told yet how long that takes */

  /* what is held: hold.c */
  struct neap_batch waiting;
  struct neap_batch again; /* had risen before, and rises again */
  bool full;               /* too much is held: nothing more is reported */
  bool replays;            /* some may rise that had risen before, and are marked */
  bool aborted;            /* it came to nothing: they do not count */
  uint64_t places;         /* members whose multicasts are in the state or may be */

  /* giving: provide.c */
  uint8_t give; /* enum give_step */
  struct request now, queue[STATE_QUEUE];
  uint32_t give_ticket;
  uint64_t hold; /* number of the hold that stands; 0: none */
  uint64_t last_hold;
  uint64_t sent, allowed; /* bytes of parts: passed down; may be written, in all */
  uint64_t ahead;         /* `window` as it was when reading began */
  struct neap_digest *given_digest;
  struct neap_timer patience;
  struct neap_timer stall; /* others wait, and the taker has parts that it has not taken */
};

/* Numbers of holds and barriers; the upper bits keep them apart from those of other layers. */
#define STATE_HOLD ((uint64_t)1 << 40)
#define STATE_PUSH ((uint64_t)1 << 41)
#define STATE_TAKER ((uint64_t)1 << 42) /* of a barrier: closed for taking, not for giving */

static inline bool state_taking(const struct state_transfer *s)
{
  return s->step != FETCH_NOT;
}

/* To the application. */
void state_tell(struct state_transfer *s, struct neap_event event);
struct neap_msg *state_message(
  struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr head);

/* wire.c */
void state_write_digest(struct neap_msg *m, const struct neap_digest *digest);
struct neap_digest *state_read_digest(struct state_transfer *s, const struct neap_msg *m);

/* hold.c */
void state_forget(struct state_transfer *s, struct place *p);
/* The state that was taken here may be ahead of the streams: raises a digest of theirs to what is
 * in it for `sure`, else to what may be. */
void state_raise(const struct state_transfer *s, struct neap_digest *digest, bool sure);
void state_rise(struct state_transfer *s, struct neap_batch *batch);
/* The state is set: what is held rises as far as it is not in it. */
void state_commit(struct state_transfer *s);
/* There is none: what is held rises as if nothing had been. */
void state_abort(struct state_transfer *s);

/* fetch.c */
void state_get(struct state_transfer *s, const struct neap_get_state_event *event);
void state_drop(struct state_transfer *s, uint32_t ticket);
void state_ready(struct state_transfer *s, uint32_t ticket);
void state_took(struct state_transfer *s, const struct neap_state_consumed_event *event);
void state_set(struct state_transfer *s, uint32_t ticket);
void state_fetch_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head);
void state_fetch_view(struct state_transfer *s);
void state_fetch_closed(struct state_transfer *s, int code);
void state_fetch_reset(struct state_transfer *s, struct neap_peer *peer);
void state_fetch_begun(struct state_transfer *s, const struct neap_peer *peer);
void state_fetch_rewound(struct state_transfer *s);
void state_fetch_stored(struct state_transfer *s, int code);
neap_timer_fn state_silence_fire;

/* provide.c */
void state_request(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head);
void state_give_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head);
void state_give_view(struct state_transfer *s);
void state_give_reset(struct state_transfer *s, struct neap_peer *peer);
void state_give_closed(struct state_transfer *s, int code);
void state_give_do(struct state_transfer *s, struct neap_event *event);
void state_give_stop(struct state_transfer *s);
/* Where the first request of a member stands in the queue; `queued`: nowhere. */
uint64_t state_first_due(const struct state_transfer *s);
/* Starts or stops `stall`, as things are now. */
void state_watch_taker(struct state_transfer *s);
neap_timer_fn state_patience_fire, state_stall_fire;

#endif
