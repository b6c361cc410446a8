/* member: one process of a real group, see member.c. */

#ifndef NEAP_BENCH_MEMBER_H
#define NEAP_BENCH_MEMBER_H

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"

struct member {
  const struct bench_load *load;
  struct bench_shared *shared;
  struct bench_member *mine;
  struct neap_world *world;
  struct neap_channel *channel;
  struct neap_peer *other; /* somebody else in the view */
  uint8_t *body;
  unsigned view;                    /* members */
  bool room;                        /* as far as is known */
  bool echo;                        /* answers each message, or waits for the answer */
  bool rsvp;                        /* sends are synchronous */
  bool done;                        /* the last one has ended */
  bool stamped;                     /* messages begin with the time at which they were sent */
  bool waiting;                     /* late: the last one was late as well */
  const struct neap_attr *overflow; /* of the lowest layer: what its sockets had no room for */
  uint64_t taken;
  void (*heard)(struct member *m, const struct neap_event *event); /* what else was told; or NULL */
  void *more;                                                      /* of the workload */
};

/* Prints it, and ends the process. */
void member_fail(const char *what, const char *why);
/* Until all are there, and the parent says go. */
void member_join(struct member *m, unsigned me);
/* Until something happens, for at most so long; then takes what there is. */
void member_step(struct member *m, uint64_t most);
/* False: there is no room now. */
bool member_say(struct member *m, struct neap_peer *to);
void member_leave(struct member *m);

#endif
