/* A histogram of durations, with fixed buckets. A zeroed struct is an empty histogram.
 *
 * The bounds of the buckets grow by a factor of 2 or 2.5, which suits Prometheus. For percentiles,
 * each bucket is divided into equal parts. Above 25 us, the bounds of a part differ by less
 * than a tenth. */

#ifndef NEAP_BASE_HISTOGRAM_H
#define NEAP_BASE_HISTOGRAM_H

#include "base/export.h"

#include <stdint.h>

enum {
  NEAP_HISTOGRAM_BUCKETS = 18,     /* Those up to 10 s, which Prometheus gets. */
  NEAP_HISTOGRAM_ALL_BUCKETS = 21, /* Up to 100 s. */
  NEAP_HISTOGRAM_PARTS = 16,       /* Of one bucket. */
};

struct neap_histogram {
  /* Moving average, with the weight of TCP's smoothed RTT (RFC 6298). It comes first, because it is
   * the value of a gauge that is declared with `is_histogram`. */
  uint64_t smoothed;
  uint64_t sum, count;
  /* Not cumulative. The last part also counts the durations above the last bound. */
  uint64_t parts[NEAP_HISTOGRAM_ALL_BUCKETS * NEAP_HISTOGRAM_PARTS];
};

/* The inclusive upper bounds of the buckets, in ns. */
extern const uint64_t neap_histogram_bounds[NEAP_HISTOGRAM_ALL_BUCKETS];

/* Records a duration in ns. */
NEAP_EXPORT void neap_histogram_add(struct neap_histogram *histogram, uint64_t duration);

/* Records a duration that is a sample of `weight` durations. */
void neap_histogram_add_weighted(
  struct neap_histogram *histogram, uint64_t duration, uint64_t weight);

/* Returns the number of durations in one bucket. */
uint64_t neap_histogram_count_bucket(const struct neap_histogram *histogram, unsigned bucket);

/* Returns the duration in ns that a `fraction` (0 to 1) of the durations does not exceed, or 0 if
 * there are none. It interpolates within a part. */
NEAP_EXPORT double neap_histogram_percentile(
  const struct neap_histogram *histogram, double fraction);

#endif
