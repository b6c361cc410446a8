/* One member process of a benchmark on real sockets. */

#ifndef NEAP_BENCH_MEMBER_H
#define NEAP_BENCH_MEMBER_H

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"

struct member {
  const struct bench_load *load;
  struct bench_shared *shared;
  struct bench_member *counters;
  struct neap_world *world;
  struct neap_channel *channel;
  struct neap_peer *other; /* Borrowed. The last member of the view, not counting this one. */
  uint8_t *body;
  unsigned view; /* Number of members in the current view. */
  bool writable; /* False from a blocked send until the WRITABLE event. */
  bool echo;     /* Members other than 0 reply to each message. */
  bool rsvp;     /* Send with RSVP. */
  bool done;     /* The last RSVP has completed. */
  bool stamped;  /* Payloads begin with their send time. */
  /* True if the previous message took at least load->late ns to arrive. A late message that follows
   * it is not recorded, because it only waited for the same retransmission. */
  bool previous_late;
  const struct neap_attr *overflow; /* The transport's receive_overflow metric. */
  uint64_t delivered;
  void (*on_event)(struct member *m, const struct neap_event *event); /* Optional. */
  void *context; /* Borrowed workload state for on_event. */
};

/* Prints the failed operation and the reason, then exits with status 1. */
void member_fail(const char *what, const char *reason);
/* Joins as member number `me`, then waits for the full view and the parent's start signal. */
void member_join(struct member *m, unsigned me);
/* Steps the world once, for at most `timeout` ns, and consumes all deliveries. */
void member_step(struct member *m, uint64_t timeout);
/* Sends to `to`, or multicasts if it is NULL. Returns false if blocked; exits on other errors. */
bool member_send(struct member *m, struct neap_peer *to);
/* Closes the channel and frees the member's resources. */
void member_leave(struct member *m);

#endif
