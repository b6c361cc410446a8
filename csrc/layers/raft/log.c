/* The log and the hard state of raft, in the store; format.h has the layout.
 *
 * New entries collect in memory, and are written as rows when a sync begins. One sync runs at a
 * time, so each covers all that has happened during the previous one. The latest entries stay in
 * memory, and older ones are read back a row at a time.
 *
 * The store takes time in proportion to what it removes, and new entries wait for that. Compacted
 * rows are therefore removed in steps, a few with each sync. */

#include "base/array.h"
#include "layers/raft/raft.h"

#include <inttypes.h>
#include <stdlib.h>

enum {
  ROW_BYTES = 65536,
  /* Of removed rows, or of a snapshot; see raft_log_sync_budget(). A guess at what a disk
   * handles in a few milliseconds. */
  STEP_BYTES = 1 << 20,
  ROW_COST = 1024,   /* Removing a row takes about as long as removing this many further bytes. */
  PEAK_SYNCS = 16,   /* A slow sync is remembered for about this many further ones. A guess. */
  IDLE_TIMEOUTS = 3, /* Election timeouts between the syncs of an idle member. A guess. */
  /* The tail is cut back to half of this, which still covers a leader's unsettled entries. */
  MAX_TAIL_BYTES = 2 * RAFT_MAX_UNSETTLED,
};

static struct raft_key row_key(uint64_t index)
{
  return raft_key(RAFT_KEY_LOG, index, 0);
}

/* Removes the rows that begin in [from, to). */
static void remove_rows(struct raft_log *log, uint64_t from, uint64_t to)
{
  struct raft_key low = row_key(from), high = row_key(to);
  neap_store_remove_range(log->store, raft_key_slice(&low), raft_key_slice(&high));
  raft_segment_keep_through(&log->row, 0);
  log->has_writes = true;
}

/* Adds a row of the store to the last step of removal, and ends that step if it is full. */
static void count_row(struct raft_log *log, uint64_t first, uint32_t len)
{
  log->step_bytes += ROW_COST + len;
  if (log->step_bytes < STEP_BYTES) return;
  log->step_bytes = 0;
  NEAP_ARRAY_RESERVE(log->steps, log->steps_capacity, log->step_count + 1);
  log->steps[log->step_count++] = first;
}

/* Returns how many bytes of a snapshot, or of obsolete rows, the next sync may write or remove.
 * Entries wait for that work, so it is small, but it must keep up with the growth of the log. */
uint64_t raft_log_sync_budget(struct raft_log *log)
{
  uint64_t entry_bytes = raft_segment_bytes_after(&log->tail, log->durable.index);
  return neap_min(STEP_BYTES + entry_bytes, (uint64_t)RAFT_MAX_UNSETTLED);
}

/* Removes some steps of the rows that have been compacted. */
static void remove_obsolete_rows(struct raft_log *log)
{
  if (!log->obsolete_before) return;
  uint64_t count = (raft_log_sync_budget(log) + STEP_BYTES / 2) / STEP_BYTES;
  for (; count && log->step_count && log->steps[0] < log->obsolete_before; count--) {
    remove_rows(log, 0, log->steps[0]);
    log->step_count--;
    memmove(log->steps, log->steps + 1, log->step_count * sizeof *log->steps);
  }
  if (!count) return;
  remove_rows(log, 0, log->obsolete_before);
  log->obsolete_before = 0;
}

/* Finds the last row that begins at or before `index`. */
static bool find_row(struct raft_log *log, uint64_t index, struct neap_store_entry *row)
{
  struct raft_key low = row_key(0), high = row_key(index + 1);
  return neap_store_last(log->store, raft_key_slice(&low), raft_key_slice(&high), row);
}

/* Fills log->row. Returns false if the row is malformed. */
static bool decode_row(struct raft_log *log, const struct neap_store_entry *row)
{
  struct neap_reader in = neap_reader_of(row->value.at, row->value.len);
  struct raft_entry entry;
  raft_segment_keep_through(&log->row, 0);
  log->row.first = raft_key_number(row->key, RAFT_KEY_LOG);
  do {
    raft_read_entry(&in, &entry);
    if (in.fault) return false;
    raft_segment_append(&log->row, &entry);
  } while (neap_reader_remaining(&in));
  return true;
}

/* Makes log->row contain `index`, or stops the member and returns false. */
static bool load_row(struct raft *r, uint64_t index)
{
  struct raft_log *log = &r->log;
  struct neap_store_entry row;
  if (raft_segment_has(&log->row, index)) return true;
  if (find_row(log, index, &row) && decode_row(log, &row) && raft_segment_has(&log->row, index))
    return true;
  raft_stop(r, NEAP_SYSTEM, "the storage is corrupt: entry %" PRIu64 " is unreadable", index);
  return false;
}

/* ---- Reading ---- */

/* Returns the encoded entry `index`, which must be in the log, and some of the next that fit in
 * `max_bytes`. They are borrowed until the next call. *count is 0 if the store has failed. */
struct neap_slice raft_log_read(struct raft *r, uint64_t index, uint32_t max_bytes, uint32_t *count)
{
  struct raft_log *log = &r->log;
  NEAP_ASSERT(index > r->state.base_index && index <= log->last);
  if (raft_segment_has(&log->tail, index))
    return raft_segment_read(&log->tail, index, max_bytes, count);
  if (load_row(r, index)) return raft_segment_read(&log->row, index, max_bytes, count);
  *count = 0;
  return (struct neap_slice){0};
}

/* Like raft_log_read(), for one decoded entry. Returns false if the store has failed. */
bool raft_log_entry(struct raft *r, uint64_t index, struct raft_entry *entry)
{
  uint32_t count;
  struct neap_slice bytes = raft_log_read(r, index, 0, &count);
  struct neap_reader in = neap_reader_of(bytes.at, bytes.len);
  raft_read_entry(&in, entry);
  return count;
}

/* Returns the term of an entry of the log, or of its base. */
uint64_t raft_log_term(struct raft *r, uint64_t index)
{
  struct raft_entry entry;
  if (index == r->state.base_index) return r->state.base_term;
  return raft_log_entry(r, index, &entry) ? entry.term : 0;
}

/* ---- Writing ---- */

/* Copies an entry to the end of the log. A new configuration takes effect at once. */
void raft_log_append(struct raft *r, const struct raft_entry *entry)
{
  struct raft_log *log = &r->log;
  raft_segment_append(&log->tail, entry);
  log->last++;
  log->last_term = entry->term;
  raft_voters_adopt(r, log->last, entry);
}

static void put_row(struct raft_log *log, uint64_t first, struct neap_slice entries)
{
  struct raft_key key = row_key(first);
  neap_store_put(log->store, raft_key_slice(&key), entries);
  count_row(log, first, entries.len);
  log->has_writes = true;
}

/* What the disk has after `index` no longer belongs to the log. */
static void limit_durable(struct raft_log *log, uint64_t index)
{
  log->durable.index = neap_min(log->durable.index, index);
  log->syncing.index = neap_min(log->syncing.index, index);
}

/* Removes the entries after `last`, and undoes their changes of voters. */
void raft_log_truncate(struct raft *r, uint64_t last)
{
  struct raft_log *log = &r->log;
  NEAP_ASSERT(last >= r->commit && last < log->last && r->role != RAFT_LEADER);
  if (last < log->written) {
    if (!load_row(r, last + 1)) return;
    raft_segment_keep_through(&log->row, last);
    if (log->row.count)
      put_row(log, log->row.first, (struct neap_slice){log->row.bytes, log->row.size});
    remove_rows(log, last + 1, UINT64_MAX);
    log->written = last;
  }
  raft_segment_keep_through(&log->tail, last);
  log->last = last;
  log->last_term = raft_log_term(r, last);
  limit_durable(log, last);
  if (r->voters_index > last) raft_voters_reload(r);
}

static void write_tail(struct raft_log *log)
{
  for (uint32_t count; log->written < log->last; log->written += count)
    put_row(
      log, log->written + 1, raft_segment_read(&log->tail, log->written + 1, ROW_BYTES, &count));
  if (log->tail.size <= MAX_TAIL_BYTES) return;
  uint64_t index = log->tail.first;
  while (raft_segment_bytes_after(&log->tail, index + 1) > MAX_TAIL_BYTES / 2) index++;
  raft_segment_drop_through(&log->tail, index);
}

static void set_base(struct raft *r, uint64_t index, uint64_t term)
{
  NEAP_ASSERT(index >= r->state.base_index && index <= r->state.snapshot_index);
  r->state.base_index = index;
  r->state.base_term = term;
  r->log.is_state_changed = true;
}

/* Discards the entries up to `index`. The snapshot that covers them must be in the store. */
void raft_log_compact(struct raft *r, uint64_t index, uint64_t term)
{
  struct neap_store_entry row;
  write_tail(&r->log);
  set_base(r, index, term);
  if (find_row(&r->log, index + 1, &row))
    r->log.obsolete_before = raft_key_number(row.key, RAFT_KEY_LOG);
}

/* Replaces the log by an empty one that follows a snapshot. */
void raft_log_reset(struct raft *r, uint64_t index, uint64_t term)
{
  struct raft_log *log = &r->log;
  set_base(r, index, term);
  remove_rows(log, 0, UINT64_MAX);
  log->obsolete_before = 0;
  log->step_count = 0;
  raft_segment_keep_through(&log->tail, 0);
  log->tail.first = index + 1;
  log->last = log->written = index;
  log->last_term = term;
  limit_durable(log, 0);
}

/* Notes a change of r->state on which other members rely. Messages wait until it is durable. */
void raft_log_promise(struct raft *r)
{
  r->log.state_version++;
  r->log.is_state_changed = true;
}

/* Gives the storage a new id, under which this member has promised nothing. */
void raft_log_new_identity(struct raft *r)
{
  r->state.storage = 1 + neap_layer_random(&r->layer, RAFT_NUMBER_LIMIT - 1);
  r->state.founders.count = 0;
  raft_log_promise(r);
}

/* Starts to make all changes durable, unless a sync is running. */
void raft_log_sync(struct raft *r)
{
  struct raft_log *log = &r->log;
  if (log->batch || raft_is_stopped(r)) return;
  write_tail(log);
  remove_obsolete_rows(log);
  if (log->is_state_changed) {
    raft_put_state(log->store, &r->state);
  } else if (!log->has_writes) {
    return;
  }
  log->is_state_changed = log->has_writes = false;
  log->syncing = (struct raft_marks){log->last, log->state_version, r->snapshot.bytes};
  log->sync_began_at = raft_now(r);
  log->batch = neap_store_sync(log->store);
}

/* Only a sync shows that a disk has begun to hang, or has recovered. An idle member therefore
 * writes its hard state again, and forgets how long the syncs before the last one took. */
static void test_idle_disk(struct raft *r)
{
  struct raft_log *log = &r->log;
  uint64_t synced_at = log->sync_began_at + log->last_sync_time;
  if (log->batch || raft_now(r) - synced_at < IDLE_TIMEOUTS * r->election_timeout) return;
  log->is_state_changed = true;
  log->peak_sync_time = log->last_sync_time;
}

/* Reports a sync that may never end. It goes by `tick_due`, so a pause does not blame the disk. */
void raft_log_tick(struct raft *r)
{
  struct raft_log *log = &r->log;
  test_idle_disk(r);
  if (!log->batch || r->tick_due <= log->sync_began_at + r->election_timeout) return;
  uint64_t age = r->tick_due - log->sync_began_at;
  r->metrics.sync_time.smoothed = neap_max(r->metrics.sync_time.smoothed, age);
  r->metrics.sync_time.sum += age - log->overdue_sync;
  log->overdue_sync = age;
  if (neap_may_warn(&r->health.sync_warnings, raft_now(r)))
    neap_warn_figures(&r->layer, NULL,
      "a sync has not finished after %" PRIu64 " ms; check the disk", age / NEAP_MS(1));
}

/* Notes the end of the running sync, if it has ended. */
void raft_log_on_synced(struct raft *r)
{
  struct raft_log *log = &r->log;
  if (!log->batch || neap_store_synced(log->store) < log->batch) return;
  log->batch = 0;
  log->durable = log->syncing;
  r->metrics.sync_time.sum -= log->overdue_sync;
  log->overdue_sync = 0;
  log->last_sync_time = raft_now(r) - log->sync_began_at;
  log->peak_sync_time -= log->peak_sync_time / PEAK_SYNCS;
  log->peak_sync_time = neap_max(log->peak_sync_time, log->last_sync_time);
  neap_histogram_add(&r->metrics.sync_time, log->last_sync_time);
}

/* Returns the duration of the longest recent sync, including the running one. */
uint64_t raft_log_sync_time(const struct raft *r)
{
  return neap_max(r->log.peak_sync_time, r->log.batch ? raft_now(r) - r->log.sync_began_at : 0);
}

/* ---- Opening ---- */

/* Finds the end of the log and its latest voters. Returns false if it is malformed. */
static bool scan_log(struct raft *r)
{
  struct raft_log *log = &r->log;
  struct raft_key low = row_key(0), high = row_key(UINT64_MAX);
  struct neap_store_entry row;
  bool found = neap_store_first(log->store, raft_key_slice(&low), raft_key_slice(&high), &row);
  for (; found; found = neap_store_next(log->store, raft_key_slice(&high), &row)) {
    if (!decode_row(log, &row)) return false;
    if (neap_max(log->row.first, r->state.base_index + 1) != log->last + 1) return false;
    count_row(log, log->row.first, row.value.len);
    while (raft_segment_has(&log->row, log->last + 1)) {
      struct raft_entry entry;
      raft_log_entry(r, ++log->last, &entry);
      if (entry.term < log->last_term) return false;
      log->last_term = entry.term;
      if (log->last > r->state.snapshot_index) raft_voters_adopt(r, log->last, &entry);
    }
  }
  return log->last >= r->state.snapshot_index && log->last_term <= r->state.term;
}

/* Reads the hard state, or creates it in an empty store. Returns false if it is malformed. */
static bool load_state(struct raft *r)
{
  struct raft_key key = raft_key(RAFT_KEY_STATE, 0, 0);
  struct neap_slice value, all = {0};
  struct neap_store_entry any;
  if (neap_store_get(r->log.store, raft_key_slice(&key), &value)) {
    struct neap_reader in = neap_reader_of(value.at, value.len);
    raft_read_state(&in, &r->state);
    return !in.fault;
  }
  strcpy(r->state.group, r->layer.stack->cluster);
  strcpy(r->state.name, neap_self(&r->layer)->name);
  raft_log_new_identity(r);
  return !neap_store_first(r->log.store, all, all, &any);
}

static bool load_log(struct raft *r)
{
  struct raft_log *log = &r->log;
  log->last = r->state.base_index;
  log->last_term = r->state.base_term;
  raft_voters_open(r);
  if (!raft_snapshot_open(r) || !scan_log(r)) return false;
  log->written = log->durable.index = log->last;
  log->tail.first = log->last + 1;
  log->sync_began_at = raft_now(r);
  return true;
}

/* A start in another working directory would find no data, and found a second cluster. */
static const char NO_DEFAULT_DIRECTORY[] =
  "a new voter cannot use the default directory, which changes with the working directory; set "
  "NEAP_DATA_DIR (raft.directory) to a directory of its own, or to the path of its neap-data/NAME "
  "if it has run before";

/* Opens the store, and restores the hard state, the snapshot, the log and the voters. Returns 0, or
 * a negative code with a message in `err`. */
int raft_log_open(struct raft *r, neap_store_fn *callback, struct neap_error *err)
{
  struct neap_store_spec spec = {RAFT_STORE_NAME, *r->directory ? r->directory : NULL, callback};
  const char *name = neap_self(&r->layer)->name, *group = r->layer.stack->cluster;
  bool is_listed = raft_voters_find(&r->listed, name);
  if (is_listed) spec.default_refusal = NO_DEFAULT_DIRECTORY;
  int code = neap_store_open(&r->layer, &spec, &r->log.store, err);
  if (code) return code;
  bool is_valid = load_state(r);
  if (is_valid && (strcmp(r->state.name, name) || strcmp(r->state.group, group)))
    return neap_error(err, NEAP_CONFIG,
      "the storage belongs to '%s' in the group '%s', not to '%s' in '%s'; each member needs a "
      "fixed name and a directory of its own (NEAP_DATA_DIR)",
      r->state.name, r->state.group, name, group);
  is_valid = is_valid && load_log(r);
  if (r->log.store->code)
    return neap_error(err, r->log.store->code, "%s", r->log.store->error.text);
  if (is_valid && !r->state.cluster && !r->listed.count)
    return neap_error(err, NEAP_CONFIG,
      "there is no list of voters, and no cluster in the data directory; set NEAP_VOTERS "
      "(raft.voters) to the same names at all members, as in ann,bob,cho, or to %s for a cluster "
      "of one",
      name);
  if (is_valid && !r->state.cluster && is_listed && r->log.store->is_in_default_directory)
    return neap_error(err, NEAP_REFUSED, "%s", NO_DEFAULT_DIRECTORY);
  if (is_valid) return 0;
  return neap_error(err, NEAP_SYSTEM,
    "the storage is corrupt or from another version; keep it, because it may be the last copy; "
    "if the other voters have a leader, replace this voter (see `neap help recover`)");
}

void raft_log_close(struct raft *r)
{
  neap_store_close(r->log.store);
  raft_segment_free(&r->log.tail);
  raft_segment_free(&r->log.row);
  free(r->log.steps);
}
