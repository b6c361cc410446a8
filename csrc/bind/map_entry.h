/* The entries of an eventual map (lua/neap/replication/eventual_map_store.lua), which are parsed,
 * compared and stored here so that no Lua strings are needed. In a message, an entry is
 *
 *     TIMESTAMP WRITER VIEW AGE_MS KEY_SIZE VALUE_SIZE\n
 *
 * followed by the key and the value. The numbers are decimal, and a tombstone has VALUE_SIZE -1.
 * The age has a fixed width, so that an entry that fitted into a message once always does. */

#ifndef NEAP_BIND_MAP_ENTRY_H
#define NEAP_BIND_MAP_ENTRY_H

#include "core/byte_map.h"

enum {
  NEAP_MAP_TAG_BYTES = 6,  /* At the end of each value; see byte_map.lua. */
  NEAP_MAP_LINE_MAX = 128, /* Bounds the encoding, apart from the writer, key and value. */
};

/* The slices borrow from a message, a Lua string or a byte map. */
struct neap_map_entry {
  double timestamp;         /* With `writer` the version; the larger pair wins. */
  double view;              /* The number of the view in which it was written. */
  double written_at;        /* In ns, on the local clock. */
  struct neap_slice writer; /* An address. */
  struct neap_slice key;
  struct neap_slice value; /* Serialized; null in a tombstone. */
  bool lacks_tag;          /* The value is new. Encoding adds a tag, taken from the timestamp. */
  /* The results of neap_map_entry_store(). */
  bool is_new_key;
  int32_t count_change; /* In the number of keys that have a value. */
  double hash_change, previous_timestamp;
};

/* A change for watchers. The sizes of absent values are 0. */
struct neap_map_change {
  uint32_t watcher_count, key_len, value_len, previous_len;
  uint8_t bytes[]; /* The key, the value and the previous value. */
};

/* Decodes the entry at the start of `bytes`. Returns its size, or 0 if it is malformed. */
NEAP_EXPORT double neap_map_entry_decode(
  struct neap_map_entry *entry, const uint8_t *bytes, size_t len, double now);

/* Writes the encoding of `entry` to `out`, which must have enough space, and returns its size. */
NEAP_EXPORT double neap_map_entry_encode(
  const struct neap_map_entry *entry, uint8_t *out, double now);

/* Fills in `entry` from what neap_map_entry_store() has put into a byte map. */
NEAP_EXPORT void neap_map_entry_read(
  struct neap_map_entry *entry, const struct neap_byte_entry *stored);

/* Compares the versions of two entries, like memcmp(). */
NEAP_EXPORT int neap_map_entry_compare(
  const struct neap_map_entry *a, const struct neap_map_entry *b);

/* Returns the hash of the version of an entry, which is an integer below 2^52. */
NEAP_EXPORT double neap_map_entry_hash(const struct neap_map_entry *entry);

/* Copies `entry` into `entries`, or returns false if it is not newer than the one there. If the
 * value changes and there are watchers, adds a struct neap_map_change to the end of `changes`. */
NEAP_EXPORT bool neap_map_entry_store(struct neap_map_entry *entry, struct neap_byte_map *entries,
  struct neap_byte_map *changes, uint32_t watcher_count);

#endif
