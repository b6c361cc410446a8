/* A histogram of durations; see histogram.h. */

#include "base/histogram.h"

/* From a round trip on one host to the detection of a failure. */
const uint64_t neap_histogram_bounds[NEAP_HISTOGRAM_BUCKETS] = {25000, 50000, 100000, 250000,
  500000, 1000000, 2500000, 5000000, 10000000, 25000000, 50000000, 100000000, 250000000, 500000000,
  1000000000, 2500000000, 5000000000, 10000000000};

void neap_histogram_add(struct neap_histogram *histogram, uint64_t duration)
{
  histogram->smoothed = histogram->count ? (7 * histogram->smoothed + duration) / 8 : duration;
  histogram->sum += duration;
  histogram->count++;
  unsigned i = 0;
  while (i < NEAP_HISTOGRAM_BUCKETS && duration > neap_histogram_bounds[i]) i++;
  if (i < NEAP_HISTOGRAM_BUCKETS) histogram->buckets[i]++;
}
