/* An ordered map from byte strings to byte strings, in memory. Keys are ordered as in a store.
 *
 * It is a skip list (Pugh, 1990), so an operation takes logarithmic time, and none rebuilds the
 * map. A zeroed struct is an empty map.
 *
 * A map can have one frozen copy, which is read once, in order, while the map goes on changing. The
 * copy shares the map's entries, and saves only those that the map loses before they are read. */

#ifndef NEAP_CORE_BYTE_MAP_H
#define NEAP_CORE_BYTE_MAP_H

#include "base/bytes.h"

/* Each level has a quarter of the entries of the one below. */
enum { NEAP_BYTE_MAP_LEVELS = 14 };

/* It is valid until the map changes. */
struct neap_byte_entry {
  uint32_t key_len, value_len;
  uint64_t added_at;                 /* The map's `changes` when the entry was added. */
  uint8_t *bytes;                    /* The key, then the value. They follow `forward`. */
  struct neap_byte_entry *forward[]; /* The next entry on each of this entry's levels. */
};

struct neap_frozen_map;

struct neap_byte_map {
  struct neap_byte_entry *first[NEAP_BYTE_MAP_LEVELS]; /* Owned. */
  uint64_t count, bytes; /* Of the entries, and of their keys and values. */
  uint64_t changes;
  uint32_t suffix_len;            /* Every key ends with this many bytes that comparisons ignore. */
  struct neap_frozen_map *frozen; /* Owned, or NULL. */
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

/* Like neap_byte_map_set(), but returns the space for the value, which the caller must fill. */
void *neap_byte_map_reserve(
  struct neap_byte_map *map, const void *key, uint32_t key_len, uint32_t value_len);

/* Removes the entry with the lowest key. Returns false if the map is empty. */
NEAP_EXPORT bool neap_byte_map_remove_first(struct neap_byte_map *map);

/* Makes a frozen copy, in constant time. The map must have none. */
NEAP_EXPORT void neap_byte_map_freeze(struct neap_byte_map *map);

/* Returns the next entry of the frozen copy, or NULL at its end. The entry is valid until the next
 * call, or until the map changes. */
NEAP_EXPORT const struct neap_byte_entry *neap_byte_map_read_frozen(struct neap_byte_map *map);

/* Frees the frozen copy, if there is one. */
NEAP_EXPORT void neap_byte_map_thaw(struct neap_byte_map *map);

#endif
