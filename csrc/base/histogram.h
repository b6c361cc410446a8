/* A histogram of durations, with fixed buckets. A zeroed struct is an empty histogram. */

#ifndef NEAP_BASE_HISTOGRAM_H
#define NEAP_BASE_HISTOGRAM_H

#include <stdint.h>

enum { NEAP_HISTOGRAM_BUCKETS = 18 };

struct neap_histogram {
  /* Moving average, with the weight of TCP's smoothed RTT (RFC 6298). It comes first, because it is
   * the value of a gauge that is declared with `is_histogram`. */
  uint64_t smoothed;
  uint64_t sum, count;
  /* Not cumulative. A duration above the last bound is only in `sum` and `count`. */
  uint64_t buckets[NEAP_HISTOGRAM_BUCKETS];
};

/* The inclusive upper bounds of the buckets, in ns. */
extern const uint64_t neap_histogram_bounds[NEAP_HISTOGRAM_BUCKETS];

/* Records a duration in ns. */
void neap_histogram_add(struct neap_histogram *histogram, uint64_t duration);

#endif
