/* Minimum and maximum of unsigned numbers. */

#ifndef NEAP_BASE_MINMAX_H
#define NEAP_BASE_MINMAX_H

#include <stdint.h>

/* Returns the smaller of two numbers. */
static inline uint64_t neap_min(uint64_t a, uint64_t b)
{
  return a < b ? a : b;
}

/* Returns the larger of two numbers. */
static inline uint64_t neap_max(uint64_t a, uint64_t b)
{
  return a > b ? a : b;
}

#endif
