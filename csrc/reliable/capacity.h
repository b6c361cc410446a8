/* The rate that a bottleneck gives one sender, and the sending rate that keeps it busy. The
 * congestion controller (reliable/congestion.h) uses these on a path with random loss.
 *
 * While a bottleneck has a queue, data leaves it at its capacity. The bytes that were sent between
 * two probes, divided by the time between their arrivals, then measure that (Keshav, "A
 * Control-Theoretic Approach to Flow Control", 1991). Random loss does not disturb it.
 * Only a full queue drops bytes itself. Where the delay and its jitter allow for that, the received
 * bytes count instead.
 *
 * The sending rate is the capacity, plus what brings the queue to a short target within a few
 * round trips. Unlike a window, it stays right while reports are missing. If the queue does not
 * reach the target, capacity has become free, and the rate rises ever faster.
 *
 * A slightly longer route would look like that queue. The sender therefore empties it regularly
 * (compare ProbeBW_DOWN in BBR), and if the delay stays, its controller asks for a drain.
 *
 * Sizes are in bytes and times in nanoseconds. A zeroed struct has no sample. */

#ifndef NEAP_RELIABLE_CAPACITY_H
#define NEAP_RELIABLE_CAPACITY_H

#include "reliable/estimate.h"

struct neap_capacity {
  double rate; /* In bytes per nanosecond, or 0. */

  /* The samples that met a queue, with older ones fading out. */
  double time;
  double passed;         /* The bytes of those for which the queue had room. */
  struct neap_loss full; /* The others. */

  double unqueued;     /* The bytes since the latest of these samples. */
  double delay;        /* Of the latest sample. */
  double max_delay;    /* The longest queue that has been seen. */
  uint64_t arrived_at; /* When the latest report would have arrived without its lateness. */
};

/* Adds a sample with data. `e` must include its timing already. */
void neap_capacity_update(struct neap_capacity *c, const struct neap_estimate *e,
  const struct neap_path_sample *sample, double window);

/* Returns true if `rate` rests on enough data. */
bool neap_capacity_is_known(const struct neap_capacity *c, const struct neap_estimate *e);

/* Returns the queueing delay at which the sending rate aims. */
double neap_capacity_target(const struct neap_capacity *c, const struct neap_estimate *e);

/* Returns the time in which the sending rate corrects most of a deviation from that target. */
double neap_capacity_response_time(const struct neap_capacity *c, const struct neap_estimate *e);

/* Returns the bytes per nanosecond to send. The capacity must be known. `other_rate` is as in
 * struct neap_path_sample. */
double neap_capacity_sending_rate(
  const struct neap_capacity *c, const struct neap_estimate *e, double other_rate);

#endif
