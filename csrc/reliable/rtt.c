/* Round-trip time estimation; see rtt.h. */

#include "reliable/rtt.h"

#include "base/minmax.h"

/* A sample counts as at most this multiple of the estimate, so one stall has little effect. */
enum { MAX_OUTLIER = 4 };

void neap_rtt_sample(struct neap_rtt *rtt, uint64_t sample)
{
  uint64_t old = rtt->smoothed;
  sample = neap_min(neap_max(sample, 1), NEAP_MAX_RTT);
  if (!old) {
    *rtt = (struct neap_rtt){.smoothed = sample, .deviation = sample / 2};
    return;
  }
  sample = neap_min(sample, MAX_OUTLIER * old);
  uint64_t error = sample > old ? sample - old : old - sample;
  rtt->deviation = (3 * rtt->deviation + error) / 4;
  rtt->smoothed = sample > old ? old + (error + 7) / 8 : old - error / 2;
}

uint64_t neap_rtt_timeout(const struct neap_rtt *rtt, uint64_t initial)
{
  return rtt->smoothed ? rtt->smoothed + neap_max(rtt->smoothed, 4 * rtt->deviation) : initial;
}
