/* What raft keeps in its store, and sends in the bodies of its messages. None of it needs a layer.
 *
 * The store "raft" has three kinds of record. Numbers in keys are big-endian and have 8 bytes.
 * A change that makes existing stores unreadable needs a new FORMAT_VERSION in real/database.c.
 *
 *   "h"                 The hard state: struct raft_state. It ends before `named_by` if that is 0.
 *   "l" INDEX           A row of the log: consecutive entries, of which the first has INDEX. The
 *                       rows have no gaps. The first ones may have entries up to state.base_index,
 *                       which no longer count.
 *   "s" INDEX OFFSET    A chunk of the snapshot that ends with the entry INDEX. Chunks with another
 *                       INDEX than state.snapshot_index belong to an old or an unfinished one.
 *
 *   entry      u8 kind, clong term, clong session, clong counter, cint length, payload
 *   voters     u8 count; for each, in the order of names: u8 length, name, u64 storage id
 *   hashes     clong judged_index, u8 is_outvoted; for each level: clong index, clong hash
 *   snapshot   u32 length, the layer's state (machine.c) of that length, the application's state
 *
 * A backup, or the survivor of a lost majority, becomes a new cluster through one batch. It gives
 * the hard state a new `cluster`, the next term and no vote, and adds a row with a JUMP and a
 * VOTERS entry of that term. */

#ifndef NEAP_LAYERS_RAFT_FORMAT_H
#define NEAP_LAYERS_RAFT_FORMAT_H

#include "base/bytes.h"
#include "core/peer.h"
#include "core/store.h"

#define RAFT_STORE_NAME "raft"

/* Terms, indexes and counters from outside must be below this, so that they cannot overflow. */
#define RAFT_NUMBER_LIMIT ((uint64_t)1 << 62)

enum {
  RAFT_MAX_VOTERS = 9,
  RAFT_MAX_LISTS = 128,     /* Enough to replace each of nine voters seven times. */
  RAFT_MAX_PAYLOAD = 16384, /* Of an entry. A larger proposal takes several. */
  RAFT_ENTRY_OVERHEAD = 33, /* At most, apart from the payload. */
  RAFT_MAX_VOTERS_BYTES = 1 + RAFT_MAX_VOTERS * (NEAP_NAME_MAX + 8),
  RAFT_LEVELS = 32,
  RAFT_MAX_HASHES_BYTES = 10 + 18 * RAFT_LEVELS,
};

enum raft_key_kind { RAFT_KEY_STATE = 'h', RAFT_KEY_LOG = 'l', RAFT_KEY_SNAPSHOT = 's' };

enum raft_entry_kind {
  RAFT_ENTRY_EMPTY = 1, /* The first entry of a leader. */
  RAFT_ENTRY_VOTERS,    /* The payload lists the new voters. */
  /* Opens a session. The payload is the proposer's name, `counter` its nonce, and `session` the
   * number of sessions that may exist afterwards. */
  RAFT_ENTRY_OPEN,
  RAFT_ENTRY_PART, /* A part of a proposal, which continues with the session's next counter. */
  /* A proposal, or its last part. An empty last part stands for the flag NEAP_LITERAL. */
  RAFT_ENTRY_DATA,
  RAFT_ENTRY_JUMP, /* Adds `counter` to the indexes that the application sees from here on. */
};

struct raft_entry {
  uint8_t kind;
  uint64_t term, session, counter;
  struct neap_slice payload; /* Borrowed. */
};

struct raft_voters {
  uint32_t count;
  struct raft_voter {
    char name[NEAP_NAME_MAX];
    uint64_t storage;
  } list[RAFT_MAX_VOTERS]; /* Sorted by name. */
};

/* The lists of voters that a cluster has had: the founding one, and the latest others in order. */
struct raft_lists {
  uint32_t count;
  uint64_t hashes[RAFT_MAX_LISTS]; /* See raft_names_hash(). */
};

/* The hashes of a member's state; see compare.c. The indexes are those of the application. */
struct raft_hashes {
  uint64_t judged_index; /* Of the verdict. Hashes of earlier indexes cannot change that. */
  bool is_outvoted;
  struct raft_hash {
    uint64_t index, hash; /* Both 0 if unused. */
  } levels[RAFT_LEVELS];
};

struct raft_state {
  char group[NEAP_NAME_MAX], name[NEAP_NAME_MAX];
  uint64_t storage;               /* Random, and never 0. */
  uint64_t retired;               /* The previous id if the storage has lost entries, or 0. */
  struct raft_voters founders;    /* The set that this member has accepted, or empty. */
  uint64_t cluster;               /* 0 until this member belongs to one. */
  uint64_t term, vote;            /* `vote` is a storage id, or 0. */
  uint64_t base_index, base_term; /* The entry before the first of the log. */
  uint64_t snapshot_index, snapshot_term, snapshot_size; /* All 0 if there is no snapshot. */
  struct raft_hashes hashes;
  /* Until this member joins a cluster: a cluster that has named it as a voter, or 0. */
  uint64_t named_by;
};

struct raft_key {
  uint8_t bytes[17];
  uint32_t len;
};

/* Returns a key, which has as many of the two numbers as its kind needs. */
struct raft_key raft_key(enum raft_key_kind kind, uint64_t index, uint64_t offset);

/* Returns a slice that borrows from `key`. */
static inline struct neap_slice raft_key_slice(const struct raft_key *key)
{
  return (struct neap_slice){key->bytes, key->len};
}

/* Returns the last number of a key, or RAFT_NUMBER_LIMIT if it is not a valid key of that kind. */
uint64_t raft_key_number(struct neap_slice key, enum raft_key_kind kind);

/* The readers validate their input, and set in->fault if it is malformed. */
void raft_read_name(struct neap_reader *in, char name[NEAP_NAME_MAX]);
void raft_write_name(struct neap_writer *out, const char *name);
void raft_read_entry(struct neap_reader *in, struct raft_entry *entry);
void raft_write_entry(struct neap_writer *out, const struct raft_entry *entry);
void raft_read_voters(struct neap_reader *in, struct raft_voters *voters);
void raft_write_voters(struct neap_writer *out, const struct raft_voters *voters);
void raft_read_hashes(struct neap_reader *in, struct raft_hashes *hashes);
void raft_write_hashes(struct neap_writer *out, const struct raft_hashes *hashes);
void raft_read_state(struct neap_reader *in, struct raft_state *state);

/* Writes the hard state to the store, without a sync. */
void raft_put_state(struct neap_store *store, const struct raft_state *state);

/* Returns the voter with this name (borrowed), or NULL. */
const struct raft_voter *raft_voters_find(const struct raft_voters *voters, const char *name);

/* Inserts a voter. Returns false if the name is present or the set is full. */
bool raft_voters_add(struct raft_voters *voters, const char *name, uint64_t storage);

/* Returns a hash of the names and storage ids, which is never 0. */
uint64_t raft_voters_hash(const struct raft_voters *voters);

/* The same for the names alone. */
uint64_t raft_names_hash(const struct raft_voters *voters);

/* Returns the position of a hash, or lists->count if it is absent. */
uint32_t raft_lists_find(const struct raft_lists *lists, uint64_t hash);

/* Makes a hash the latest. If there is no space, forgets the oldest but the founding one. */
void raft_lists_add(struct raft_lists *lists, uint64_t hash);

/* ---- Segments ---- */

/* Consecutive entries in their encoded form. A zeroed segment is empty. */
struct raft_segment {
  uint64_t first;    /* The index of the first entry. */
  uint8_t *bytes;    /* Owned. */
  uint32_t *offsets; /* Owned; where each entry begins. */
  uint32_t count, size, bytes_capacity, offsets_capacity;
};

static inline bool raft_segment_has(const struct raft_segment *segment, uint64_t index)
{
  return index - segment->first < segment->count;
}

/* Copies an entry to the end. */
void raft_segment_append(struct raft_segment *segment, const struct raft_entry *entry);

/* Returns the size of the entries after `index`. */
uint32_t raft_segment_bytes_after(const struct raft_segment *segment, uint64_t index);

/* Returns the entry `index`, which must be present, and as many of the next as fit in `max_bytes`.
 * Stores their number in *count. The bytes are borrowed until the segment changes. */
struct neap_slice raft_segment_read(
  const struct raft_segment *segment, uint64_t index, uint32_t max_bytes, uint32_t *count);

/* Remove the entries after, or up to, `index`. A segment left empty continues with index + 1. */
void raft_segment_keep_through(struct raft_segment *segment, uint64_t index);
void raft_segment_drop_through(struct raft_segment *segment, uint64_t index);

/* Removes `count` entries from `index` on, which lowers the indexes of the later ones. */
void raft_segment_remove(struct raft_segment *segment, uint64_t index, uint32_t count);

void raft_segment_free(struct raft_segment *segment);

#endif
