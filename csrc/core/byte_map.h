/* An ordered map from byte strings to byte strings, in memory. Keys are ordered as in a store.
 *
 * It is a skip list (Pugh, 1990), so an operation takes logarithmic time, and none rebuilds the
 * map. A zeroed struct is an empty map. */

#ifndef NEAP_CORE_BYTE_MAP_H
#define NEAP_CORE_BYTE_MAP_H

#include "base/bytes.h"

/* Each level has a quarter of the entries of the one below. */
enum { NEAP_BYTE_MAP_LEVELS = 14 };

/* It is valid until the map changes. */
struct neap_byte_entry {
  uint32_t key_len, value_len;
  uint8_t *bytes;                    /* The key, then the value. They follow `forward`. */
  struct neap_byte_entry *forward[]; /* The next entry on each of this entry's levels. */
};

struct neap_byte_map {
  struct neap_byte_entry *first[NEAP_BYTE_MAP_LEVELS]; /* Owned. */
  uint64_t count, bytes; /* Of the entries, and of their keys and values. */
  uint64_t changes;
  uint32_t suffix_len; /* Every key ends with this many bytes that comparisons ignore. */
};

/* Returns the entry with this key, or NULL. */
NEAP_EXPORT const struct neap_byte_entry *neap_byte_map_get(
  struct neap_byte_map *map, const void *key, uint32_t key_len);

/* Returns the entry with the lowest key that is at least `key`, or with `before` the highest that
 * is less. Returns NULL if there is none. */
NEAP_EXPORT const struct neap_byte_entry *neap_byte_map_seek(
  struct neap_byte_map *map, const void *key, uint32_t key_len, bool before);

/* Sets a key and copies both strings. If `value` is NULL, removes the key. */
NEAP_EXPORT void neap_byte_map_set(struct neap_byte_map *map, const void *key, uint32_t key_len,
  const void *value, uint32_t value_len);

/* Removes the entry with the lowest key. Returns false if the map is empty. */
NEAP_EXPORT bool neap_byte_map_remove_first(struct neap_byte_map *map);

#endif
