/* Stores: a member's durable, ordered maps from keys to values, which the world provides.
 *
 *     neap_store_put(store, term_key, term);
 *     neap_store_put(store, vote_key, vote);
 *     vote_batch = neap_store_sync(store);
 *     ...
 *     if (neap_store_synced(store) >= vote_batch) send_vote(...);      in the callback
 *
 * Keys and values are byte strings. Keys are ordered like memcmp, a prefix first, so numbers in
 * keys should be big-endian. No function waits for a sync, and reads see all earlier writes.
 *
 * The writes between two calls of neap_store_sync() form a batch. Batches are numbered from 1 at
 * each open, and become durable atomically and in order. Several can be on their way at once. After
 * a crash of the process or its host, the store has all batches that were reported as durable, and
 * possibly some of the next, but never a part of one. What an open finds is durable.
 *
 * A sync fails if a file of the store has been deleted, moved or replaced since the open.
 *
 * A failed read, write or sync is permanent: `code` is set, the callback runs, and no further batch
 * is reported. Writes are then ignored and reads find nothing, so test `code` before acting on an
 * absent key. Retrying would be unsafe, because a failed fsync can discard the data (Rebello et
 * al., "Can Applications Recover from fsync Failures?", 2020). */

#ifndef NEAP_CORE_STORE_H
#define NEAP_CORE_STORE_H

#include "base/bytes.h"
#include "base/error.h"
#include "core/timer.h"

/* Limits in bytes. A larger or empty key, or a larger value, fails the store with NEAP_TOO_BIG. */
enum { NEAP_STORE_KEY_MAX = 255, NEAP_STORE_VALUE_MAX = 64 << 20, NEAP_STORE_NAME_MAX = 63 };

struct neap_store;

/* Called from the event loop when batches have become durable, or the store has failed. It may use
 * or close the store. */
typedef void neap_store_fn(struct neap_layer *layer, struct neap_store *store);

struct neap_store_spec {
  const char *name; /* Letters, digits, '_' and '-'. */
  /* The member's data directory, or NULL for the default. A simulation ignores it: each member name
   * has one disk. */
  const char *directory;
  neap_store_fn *callback; /* Required for a layer. */
  bool is_read_only; /* For `neap recover`: no real file changes, so a sync of writes fails. */
  const char *base;  /* Where a relative directory starts, or NULL. neap_store_open() sets it. */
  /* If not NULL, a real store is not created in the default directory, and this is the error. */
  const char *default_refusal;
};

/* The result of a read. The bytes are borrowed until the next call for the same store, or until the
 * caller returns to the event loop. They may be passed to that next call. */
struct neap_store_entry {
  struct neap_slice key, value;
};

/* The part of a store that all worlds share. Users only read it. */
struct neap_store {
  const struct neap_store_class *class;
  neap_store_fn *callback;
  uint64_t batches;        /* Number of calls of neap_store_sync(). */
  int code;                /* 0, or the negative code of the failure. */
  struct neap_error error; /* Describes the failure. */
  /* The world starts this timer to have the callback called. An application's store has no layer
   * and no callback. Its owner calls neap_store_synced() again at the world's time `poll_at`. */
  struct neap_timer done;
  uint64_t poll_at;
  bool is_in_default_directory; /* It is real, and neither the spec nor NEAP_DATA_DIR names one. */
};

/* Opens or creates a store of the layer's member. The layer must close it, at the latest in its
 * `close`. Returns 0, or a negative code with a message in `err`: NEAP_REFUSED if the store is open
 * already, or if a real member has neither a directory nor a name that survives a restart;
 * NEAP_CONFIG for an invalid name; or NEAP_SYSTEM. */
int neap_store_open(struct neap_layer *layer, const struct neap_store_spec *spec,
  struct neap_store **store, struct neap_error *err);

/* Like neap_store_open(), for the application of `member`, which is only needed in a simulation. */
NEAP_EXPORT int neap_store_open_for_application(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err);

/* Closes and frees a store; accepts NULL. No callback follows. Batches that are on their way still
 * become durable, unless the member has crashed. Writes since the last sync are discarded. */
NEAP_EXPORT void neap_store_close(struct neap_store *store);

/* Sets the value of a key. Copies both. */
NEAP_EXPORT void neap_store_put(
  struct neap_store *store, struct neap_slice key, struct neap_slice value);

/* Removes a key, if it exists. */
NEAP_EXPORT void neap_store_remove(struct neap_store *store, struct neap_slice key);

/* Removes the keys in [from, to). An empty `to` stands for the end, here and below. */
NEAP_EXPORT void neap_store_remove_range(
  struct neap_store *store, struct neap_slice from, struct neap_slice to);

/* Reads the value of a key. Returns false if there is none. */
NEAP_EXPORT bool neap_store_get(
  struct neap_store *store, struct neap_slice key, struct neap_slice *value);

/* Read the entry with the lowest or highest key in [from, to). Return false if there is none. */
NEAP_EXPORT bool neap_store_first(struct neap_store *store, struct neap_slice from,
  struct neap_slice to, struct neap_store_entry *entry);
NEAP_EXPORT bool neap_store_last(struct neap_store *store, struct neap_slice from,
  struct neap_slice to, struct neap_store_entry *entry);

/* Replaces `entry` by the one with the next key, if that is below `to`. Otherwise returns false. */
bool neap_store_next(
  struct neap_store *store, struct neap_slice to, struct neap_store_entry *entry);

/* Ends the current batch, which may be empty, starts making it durable, and returns its number. The
 * world buffers whatever is not durable yet, so the caller must limit that amount. */
NEAP_EXPORT uint64_t neap_store_sync(struct neap_store *store);

/* Returns the number of the latest durable batch, or 0. */
NEAP_EXPORT uint64_t neap_store_synced(struct neap_store *store);

/* ---- For worlds ---- */

/* The methods of an open store. Only `synced` and `close` are called after a failure. Arguments
 * have been validated. */
struct neap_store_class {
  void (*put)(struct neap_store *store, struct neap_slice key, struct neap_slice value);
  void (*remove_range)(struct neap_store *store, struct neap_slice from, struct neap_slice to);
  /* Finds the lowest key that is at least `key`, or with `before` the highest that is less. An
   * empty `key` finds the lowest or highest of all. */
  bool (*seek)(
    struct neap_store *store, struct neap_slice key, bool before, struct neap_store_entry *entry);
  void (*sync)(struct neap_store *store); /* Ends the batch with the number store->batches. */
  uint64_t (*synced)(struct neap_store *store);
  void (*close)(struct neap_store *store);
};

/* Compares two keys, with a result like that of memcmp. */
int neap_store_compare(struct neap_slice a, struct neap_slice b);

/* Marks a store as failed and notifies its owner, unless it has failed before. */
void neap_store_fail(struct neap_store *store, int code, const char *reason);

#endif
