/* Seeded pseudo-random numbers: xoshiro256** (Blackman and Vigna, 2018), initialized by splitmix64.
 * A seed gives the same sequence on every platform. Not suitable for cryptography. */

#ifndef NEAP_BASE_RANDOM_H
#define NEAP_BASE_RANDOM_H

#include <stdbool.h>
#include <stdint.h>

struct neap_random {
  uint64_t state[4];
};

/* Initializes a generator. Every seed is valid, including 0. */
void neap_random_seed(struct neap_random *random, uint64_t seed);

/* Returns the next 64 random bits. */
uint64_t neap_random_next(struct neap_random *random);

/* Returns a uniform value in [0, bound). If bound < 2, returns 0 without advancing the state. */
uint64_t neap_random_below(struct neap_random *random, uint64_t bound);

/* Returns true with the given probability. Probabilities 0 and 1 do not advance the state. */
bool neap_random_bool(struct neap_random *random, double probability);

#endif
