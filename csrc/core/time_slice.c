/* The time slice for deliveries; see time_slice.h. */

#include "core/time_slice.h"

/* In ns. A guess: longer than fast callbacks need for the messages of one step, and short compared
 * to the timers of the layers. */
enum { DURATION = 5000000 };

/* At this stride, reading the clock costs a few instructions per message. It is also the number of
 * slow callbacks that can go unnoticed if they follow fast ones within a slice. */
enum { STRIDE_MAX = 16 };

bool neap_time_slice_check(struct neap_time_slice *slice)
{
  if (!slice->clock) return true;
  uint64_t now = slice->clock();
  if (!slice->stride) slice->started_at = now;
  slice->expired = now - slice->started_at >= DURATION;
  if (!slice->stride || slice->expired || now - slice->checked_at > DURATION / 8)
    slice->stride = 1;
  else if (slice->stride < STRIDE_MAX)
    slice->stride *= 2;
  slice->checked_at = now;
  slice->countdown = slice->stride;
  return !slice->expired;
}
