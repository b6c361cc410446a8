/* Limits the time for which the application's callbacks keep a real event loop from running.
 *
 * A slice starts with the first delivery after a step of the world. Reading the clock for every
 * message would be too slow, so the number of deliveries between readings starts at 1, and doubles
 * while the callbacks are fast. */

#ifndef NEAP_CORE_TIME_SLICE_H
#define NEAP_CORE_TIME_SLICE_H

#include <stdbool.h>
#include <stdint.h>

/* A zeroed slice never expires, which is what a simulation needs. */
struct neap_time_slice {
  uint64_t (*clock)(void); /* Returns a monotonic time in ns. */
  uint64_t started_at, checked_at;
  uint32_t stride;    /* Deliveries between readings of the clock; 0 before the first delivery. */
  uint32_t countdown; /* Deliveries until the next reading. */
  uint32_t calls;     /* That have ended in this slice. */
  bool expired;
};

/* Allows deliveries again. The next one starts a new slice. */
static inline void neap_time_slice_reset(struct neap_time_slice *slice, uint64_t (*clock)(void))
{
  *slice = (struct neap_time_slice){.clock = clock, .countdown = 1};
}

/* The slow path of neap_time_slice_admit. */
bool neap_time_slice_check(struct neap_time_slice *slice);

/* Counts a delivery that is about to start. Returns false if the slice has expired. */
static inline bool neap_time_slice_admit(struct neap_time_slice *slice)
{
  return --slice->countdown || neap_time_slice_check(slice);
}

/* Counts a call that has ended, and ends the slice after a few. The callers' next requests then
 * leave, and are served while the other replies are handled. Otherwise all calls would travel in
 * one packet, and the two members would take turns being idle. */
static inline void neap_time_slice_count_call(struct neap_time_slice *slice)
{
  /* Each slice costs a packet and a poll. With 32 callers, 8 is slower. */
  enum { CALLS_PER_SLICE = 16 };
  if (slice->clock && ++slice->calls >= CALLS_PER_SLICE) slice->expired = true;
}

#endif
