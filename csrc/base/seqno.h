/* Comparison and validation of sequence numbers (seqnos).
 *
 * Seqnos are compared by signed difference, as in RFC 1982 and JGroups. That is a consistent order
 * only among values less than 2^63 apart, so a seqno from the network must be validated before it
 * becomes the position of a stream. */

#ifndef NEAP_BASE_SEQNO_H
#define NEAP_BASE_SEQNO_H

#include <stdbool.h>
#include <stdint.h>

/* Highest seqno accepted from the network as the start or end of a window. A correct sender never
 * reaches it, since that takes at least 2^61 messages. It is also 2^61 below 2^64, so an accepted
 * seqno cannot grow enough to wrap to 0. */
#define NEAP_SEQNO_MAX ((uint64_t)7 << 61)

/* Returns true if seqno `a` is later than seqno `b`. */
static inline bool neap_seqno_after(uint64_t a, uint64_t b)
{
  return (int64_t)(a - b) > 0;
}

/* Returns true if low <= high <= NEAP_SEQNO_MAX and the two are less than 2^63 apart, as
 * neap_seqno_after() requires. */
static inline bool neap_seqno_range_valid(uint64_t low, uint64_t high)
{
  return low <= high && high <= NEAP_SEQNO_MAX && high - low <= INT64_MAX;
}

#endif
