/* Sets of dots, with which an eventual map remembers the writes that it has seen.
 *
 * A dot names one write: the run of its writer, and a counter that starts at 1. A set keeps ranges
 * of counters. Without gaps it has one for each run, and is a version vector. The sets are byte
 * maps. In a message, a range is three big-endian u64: the run, and the first and last counter. */

#ifndef NEAP_BIND_MAP_DOTS_H
#define NEAP_BIND_MAP_DOTS_H

#include "core/byte_map.h"

enum { NEAP_DOT_RANGE_BYTES = 24 };

struct neap_dot_range {
  uint64_t run, first, last;
};

/* Returns the run of the member whose address has this text. */
uint64_t neap_dots_hash_writer(struct neap_slice writer);

/* Adds a range to a set. Returns whether the set has grown. An invalid range adds nothing. */
NEAP_EXPORT bool neap_dots_add(struct neap_byte_map *set, struct neap_dot_range range);

/* Like neap_dots_add(), for each of the encoded ranges in `len` bytes. */
NEAP_EXPORT bool neap_dots_add_encoded(
  struct neap_byte_map *set, const uint8_t *ranges, size_t len);

/* Tests whether a set has a dot. */
NEAP_EXPORT bool neap_dots_has(struct neap_byte_map *set, uint64_t run, uint64_t counter);

/* Tests whether one of the encoded ranges has a dot. */
bool neap_dots_encoded_has(struct neap_slice ranges, uint64_t run, uint64_t counter);

/* Writes one range to `out`, and returns its end. */
uint8_t *neap_dots_encode_range(uint8_t *out, struct neap_dot_range range);

/* Writes the ranges of one writer to `out`, or all of them if `writer` is NULL. Returns their size.
 * With a null `out`, it only returns that. */
NEAP_EXPORT double neap_dots_encode(
  struct neap_byte_map *set, const uint8_t *writer, uint32_t writer_len, uint8_t *out);

#endif
