/* The round-trip time estimator behind all retransmission and probe timeouts.
 *
 * It smooths as RFC 6298 does, but asymmetrically. Samples include scheduling delays at both ends,
 * so they are often too long and never too short. The estimate therefore moves 1/8 of the way
 * towards a higher sample, but half of the way towards a lower one. */

#ifndef NEAP_RELIABLE_RTT_H
#define NEAP_RELIABLE_RTT_H

#include "core/timer.h"

/* Samples can come from the network. This limit prevents overflows. */
#define NEAP_MAX_RTT NEAP_S(60)

/* Times in nanoseconds. A zeroed struct has no sample. */
struct neap_rtt {
  uint64_t smoothed;  /* 0 until the first sample. */
  uint64_t deviation; /* Mean difference between the samples and the estimate. */
};

/* Adds a sample, which may be any value. */
void neap_rtt_sample(struct neap_rtt *rtt, uint64_t sample);

/* Returns the time after which a reply is overdue: two round trips, or more if they vary. Returns
 * `initial` if there is no sample. */
uint64_t neap_rtt_timeout(const struct neap_rtt *rtt, uint64_t initial);

#endif
