/* The entries of an eventual map (lua/neap/replication/eventual_map_store.lua), which are parsed,
 * compared and stored here so that no Lua strings are needed. In a message, an entry is
 *
 *     TIMESTAMP WRITER VIEW AGE_MS KEY_SIZE VALUE_SIZE\n
 *
 * followed by the key and the value. The numbers are decimal, and a tombstone has VALUE_SIZE -1.
 * The age has a fixed width, so that an entry that fitted into a message once always does.
 *
 * An entry with a dot (map_dots.h) starts with "#COUNTER REPLACED_SIZE COVERED_SIZE ", and those
 * two lists of ranges follow its value. Only members of NEAP_LEVEL_MAP_DOTS get such entries.
 *
 * The record of a key consists of its siblings: the entries that no other has superseded, newest
 * first. The first is the value of the key. */

#ifndef NEAP_BIND_MAP_ENTRY_H
#define NEAP_BIND_MAP_ENTRY_H

#include "bind/map_dots.h"

enum {
  NEAP_MAP_TAG_BYTES = 6,  /* At the end of each value; see byte_map.lua. */
  NEAP_MAP_LINE_MAX = 192, /* Bounds the numbers and separators in the encoding. */
};

/* The slices borrow from a message, a Lua string or a byte map. */
struct neap_map_entry {
  double timestamp;  /* With `writer` the version; the larger pair wins. */
  double view;       /* The number of the view in which it was written. */
  double written_at; /* In ns, on the local clock. */
  double counter;    /* With `run` the dot; 0 if the entry has none. */
  uint64_t run;
  struct neap_slice writer; /* An address. */
  struct neap_slice key;
  struct neap_slice value; /* Serialized; null in a tombstone or a removal. */
  /* Ranges of dots that the writer had seen. The first are writes to this key, so they are obsolete
   * whenever they arrive. Most of the second are writes to other keys. */
  struct neap_slice replaced, covered;
  struct neap_slice rest; /* The encoded siblings that follow a stored entry. */
  bool lacks_tag;         /* The value is new. Encoding adds a tag, taken from the timestamp. */
  /* The results of neap_map_entry_store(). */
  bool is_stored;
  bool has_removed;      /* The key's value had a dot, and is gone without a newer one. */
  bool is_key_tombstone; /* The key's first sibling is now a tombstone. */
  int32_t key_change;    /* In the number of keys that have a record. */
  int32_t count_change;  /* In the number of keys that have a value. */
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

/* Writes the encoding of `entry` to `out`, which must have enough space, and returns its size.
 * For a new write with a dot, `record` is that of the key, or NULL. Its siblings become `replaced`,
 * and for one without a dot, a tombstone follows as a second entry. */
NEAP_EXPORT double neap_map_entry_encode(const struct neap_map_entry *entry,
  const struct neap_byte_entry *record, uint8_t *out, double now);

/* Fills in `entry` with the first sibling of a record. */
NEAP_EXPORT void neap_map_entry_read(
  struct neap_map_entry *entry, const struct neap_byte_entry *record);

/* Replaces a stored entry by its next sibling, or returns false if it has none. */
NEAP_EXPORT bool neap_map_entry_next(struct neap_map_entry *entry);

/* Compares the versions of two entries, like memcmp(). */
NEAP_EXPORT int neap_map_entry_compare(
  const struct neap_map_entry *a, const struct neap_map_entry *b);

/* Returns the hash of the version and dot of an entry, which is an integer below 2^52. */
NEAP_EXPORT double neap_map_entry_hash(const struct neap_map_entry *entry);

/* Applies `entry` to the record of its key in `entries`, and adds its dots to `seen`. Returns false
 * if that changes neither. If the key's value changes and there are watchers, adds a struct
 * neap_map_change to the end of `changes`.
 *
 * An entry with a dot supersedes the writes that it lists, and the earlier ones of its run. An
 * entry without a dot supersedes all whose version is not higher. */
NEAP_EXPORT bool neap_map_entry_store(struct neap_map_entry *entry, struct neap_byte_map *entries,
  struct neap_byte_map *seen, struct neap_byte_map *changes, uint32_t watcher_count);

#endif
