/* A histogram of durations; see histogram.h. */

#include "base/histogram.h"

enum { PARTS = NEAP_HISTOGRAM_PARTS, PART_COUNT = NEAP_HISTOGRAM_ALL_BUCKETS * PARTS };

/* From a round trip on one host to a long timeout. */
const uint64_t neap_histogram_bounds[NEAP_HISTOGRAM_ALL_BUCKETS] = {25000, 50000, 100000, 250000,
  500000, 1000000, 2500000, 5000000, 10000000, 25000000, 50000000, 100000000, 250000000, 500000000,
  1000000000, 2500000000, 5000000000, 10000000000, 25000000000, 50000000000, 100000000000};

static uint64_t lower_bound(unsigned bucket)
{
  return bucket ? neap_histogram_bounds[bucket - 1] : 0;
}

static uint64_t width(unsigned bucket)
{
  return neap_histogram_bounds[bucket] - lower_bound(bucket);
}

/* Like a bucket, a part includes its upper bound. */
static unsigned find_part(uint64_t duration)
{
  if (duration == 0) return 0;
  if (duration > neap_histogram_bounds[NEAP_HISTOGRAM_ALL_BUCKETS - 1]) return PART_COUNT - 1;
  unsigned bucket = 0;
  while (duration > neap_histogram_bounds[bucket]) bucket++;
  uint64_t offset = duration - lower_bound(bucket);
  return bucket * PARTS + (unsigned)((offset * PARTS - 1) / width(bucket));
}

void neap_histogram_add_weighted(
  struct neap_histogram *histogram, uint64_t duration, uint64_t weight)
{
  histogram->smoothed = histogram->count ? (7 * histogram->smoothed + duration) / 8 : duration;
  histogram->sum += duration * weight;
  histogram->count += weight;
  histogram->parts[find_part(duration)] += weight;
}

void neap_histogram_add(struct neap_histogram *histogram, uint64_t duration)
{
  neap_histogram_add_weighted(histogram, duration, 1);
}

uint64_t neap_histogram_count_bucket(const struct neap_histogram *histogram, unsigned bucket)
{
  uint64_t count = 0;
  for (unsigned i = 0; i < PARTS; i++) count += histogram->parts[bucket * PARTS + i];
  return count;
}

double neap_histogram_percentile(const struct neap_histogram *histogram, double fraction)
{
  double rank = fraction * (double)histogram->count;
  for (unsigned part = 0; part < PART_COUNT; part++) {
    double count = (double)histogram->parts[part];
    if (count > 0 && rank <= count) {
      unsigned bucket = part / PARTS;
      double position = (part % PARTS + rank / count) / PARTS;
      return (double)lower_bound(bucket) + position * (double)width(bucket);
    }
    rank -= count;
  }
  return 0;
}
