/* Snapshots (5.1), which the application writes and installs through the events of state transfer.
 *
 * A snapshot goes into the store chunk by chunk, whether it comes from the application or from the
 * leader. One batch then makes it the current one and cuts the log. The log keeps the entries since
 * the previous snapshot, so that a follower that is slightly behind does not need this one. The
 * chunks of the previous one are removed in steps, so that no entry waits for the removal of all.
 *
 * A snapshot that this member takes gets its index and the layer's state at once. Deliveries wait
 * only until the application reports with state_read_end that it has a copy of its own state.
 *
 * After a restart, or when the leader's snapshot has arrived, the layer takes its own state from it
 * at once. The application gets its part when it has processed all earlier deliveries. Only one
 * snapshot is being taken, received or installed at a time.
 *
 * Snapshots of one index can differ between members, and at one member after a power failure. A
 * checksum therefore identifies a snapshot, and any leader that has it can resume its transfer.
 * The receiver only compares it with the checksum that earlier chunks have stated. */

#include "base/alloc.h"
#include "base/fnv.h"
#include "layers/raft/raft.h"

#include <stdio.h>

enum {
  CHUNK_BYTES = 16384,    /* A leader reads a whole chunk for each packet that it sends. */
  WINDOW_BYTES = 1 << 20, /* What may be on its way from the disk to the application. */
};

/* ---- Chunks ---- */

static void remove_chunks(struct raft *r, struct raft_key low, struct raft_key high)
{
  neap_store_remove_range(r->log.store, raft_key_slice(&low), raft_key_slice(&high));
  r->log.has_writes = true;
}

/* Removes the first chunks of the snapshots with an index in [from, to), as many as a sync may add.
 * Returns false if there are none. */
static bool remove_first_chunks(struct raft *r, uint64_t from, uint64_t to)
{
  struct raft_key low = raft_key(RAFT_KEY_SNAPSHOT, from, 0);
  struct raft_key high = raft_key(RAFT_KEY_SNAPSHOT, to, 0);
  struct neap_store_entry chunk;
  if (from >= to) return false;
  if (!neap_store_first(r->log.store, raft_key_slice(&low), raft_key_slice(&high), &chunk))
    return false;
  uint64_t offset = raft_key_number(chunk.key, RAFT_KEY_SNAPSHOT);
  if (offset < RAFT_NUMBER_LIMIT) { /* Otherwise the key is malformed, and the whole range goes. */
    struct neap_reader in = neap_reader_of(chunk.key.at + 1, chunk.key.len - 1);
    high = raft_key(RAFT_KEY_SNAPSHOT, neap_read_u64(&in), offset + raft_log_sync_budget(&r->log));
  }
  remove_chunks(r, low, high);
  return true;
}

/* Removes some chunks that belong to neither the current nor the unfinished snapshot. */
static void remove_obsolete_chunks(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  uint64_t current = r->state.snapshot_index;
  bool has_unfinished = raft_snapshot_is_taking(r) || s->phase == RAFT_SNAPSHOT_RECEIVING;
  uint64_t latest = has_unfinished ? s->index : current;
  s->has_obsolete_chunks = remove_first_chunks(r, 0, current) ||
                           remove_first_chunks(r, current + 1, latest) ||
                           remove_first_chunks(r, latest + 1, UINT64_MAX);
}

/* Returns the bytes from `offset` to the end of their chunk, which are none if that is missing. */
static struct neap_slice find_bytes(struct raft *r, uint64_t index, uint64_t offset)
{
  struct raft_key low = raft_key(RAFT_KEY_SNAPSHOT, index, 0);
  struct raft_key high = raft_key(RAFT_KEY_SNAPSHOT, index, offset + 1);
  struct neap_store_entry chunk;
  if (!neap_store_last(r->log.store, raft_key_slice(&low), raft_key_slice(&high), &chunk))
    return (struct neap_slice){0};
  uint64_t skip = offset - raft_key_number(chunk.key, RAFT_KEY_SNAPSHOT);
  if (skip >= chunk.value.len) return (struct neap_slice){0};
  return (struct neap_slice){chunk.value.at + skip, chunk.value.len - (uint32_t)skip};
}

/* Returns up to `max_bytes` of a snapshot, borrowed until the next use of the store. If there are
 * none, stops the member. */
struct neap_slice raft_snapshot_read(
  struct raft *r, uint64_t index, uint64_t offset, uint32_t max_bytes)
{
  struct neap_slice bytes = find_bytes(r, index, offset);
  if (!bytes.len) raft_stop(r, NEAP_SYSTEM, "the storage is corrupt: the snapshot is incomplete");
  return (struct neap_slice){bytes.at, (uint32_t)neap_min(bytes.len, max_bytes)};
}

static bool copy_bytes(struct raft *r, uint64_t index, uint64_t offset, uint8_t *to, uint64_t len)
{
  for (uint64_t done = 0, count; done < len; done += count) {
    struct neap_slice bytes = find_bytes(r, index, offset + done);
    if (!(count = neap_min(bytes.len, len - done))) return false;
    memcpy(to + done, bytes.at, count);
  }
  return true;
}

/* Replaces the layer's state by that in a snapshot. Returns false if that is malformed. */
static bool load_machine(struct raft *r, uint64_t index, uint64_t size)
{
  uint8_t field[4];
  if (!copy_bytes(r, index, 0, field, sizeof field)) return false;
  struct neap_reader in = neap_reader_of(field, sizeof field);
  uint64_t len = neap_read_u32(&in);
  if (!len || sizeof field + len > size) return false;
  struct raft_machine machine = {.index = index};
  uint8_t *bytes = neap_malloc(len);
  bool is_valid = copy_bytes(r, index, sizeof field, bytes, len) &&
                  raft_machine_decode(&machine, (struct neap_slice){bytes, (uint32_t)len});
  free(bytes);
  raft_machine_free(is_valid ? &r->machine : &machine);
  if (!is_valid) return false;
  r->machine = machine;
  r->commit = index;
  r->snapshot.log_bytes = machine.log_bytes;
  r->snapshot.needs_install = true;
  r->snapshot.state_offset = sizeof field + len;
  return true;
}

/* Restores the stored snapshot, if there is one. Returns false if it is malformed. */
bool raft_snapshot_open(struct raft *r)
{
  uint64_t index = r->state.snapshot_index, size = 0;
  r->snapshot.has_obsolete_chunks = true;
  if (!index) return true;
  r->snapshot.stored_checksum = NEAP_FNV64_BASIS ^ index;
  for (struct neap_slice bytes; (bytes = find_bytes(r, index, size)).len; size += bytes.len)
    r->snapshot.stored_checksum = neap_fnv64(r->snapshot.stored_checksum, bytes.at, bytes.len);
  if (size != r->state.snapshot_size || !load_machine(r, index, size)) return false;
  raft_voters_reload(r);
  return true;
}

/* ---- The unfinished snapshot ---- */

static void begin(struct raft *r, enum raft_snapshot_phase phase, uint64_t index, uint64_t term)
{
  struct raft_snapshot *s = &r->snapshot;
  NEAP_ASSERT(index > r->state.snapshot_index);
  remove_chunks(
    r, raft_key(RAFT_KEY_SNAPSHOT, index, 0), raft_key(RAFT_KEY_SNAPSHOT, index + 1, 0));
  s->has_obsolete_chunks = true;
  s->phase = phase;
  s->index = index;
  s->term = term;
  s->checksum = NEAP_FNV64_BASIS ^ index;
  s->bytes = r->log.syncing.snapshot_bytes = r->log.durable.snapshot_bytes = 0;
}

static void add_bytes(struct raft *r, struct neap_slice bytes)
{
  if (r->snapshot.phase != RAFT_SNAPSHOT_RECEIVING)
    r->snapshot.checksum = neap_fnv64(r->snapshot.checksum, bytes.at, bytes.len);
  for (uint32_t done = 0, len; done < bytes.len; done += len) {
    struct raft_key key = raft_key(RAFT_KEY_SNAPSHOT, r->snapshot.index, r->snapshot.bytes);
    len = (uint32_t)neap_min(bytes.len - done, CHUNK_BYTES);
    neap_store_put(r->log.store, raft_key_slice(&key), (struct neap_slice){bytes.at + done, len});
    r->snapshot.bytes += len;
    r->snapshot.grown_at = raft_now(r);
    r->log.has_writes = true;
  }
}

/* Makes it the current one. The caller cuts the log before the next sync. */
static void finish(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  s->phase = RAFT_SNAPSHOT_IDLE;
  r->state.snapshot_index = s->index;
  r->state.snapshot_term = s->term;
  r->state.snapshot_size = s->bytes;
  s->stored_checksum = s->checksum;
  s->error[0] = '\0';
  s->has_obsolete_chunks = true;
}

/* ---- Receiving ---- */

void raft_snapshot_stop_receiving(struct raft *r)
{
  if (r->snapshot.phase == RAFT_SNAPSHOT_RECEIVING) r->snapshot.phase = RAFT_SNAPSHOT_IDLE;
}

/* Stores the next chunk of the leader's snapshot, whose last entry the log lacks. Ignores any other
 * chunk, and all of them while the application is busy with a snapshot. */
bool raft_snapshot_receive(struct raft *r, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  struct raft_snapshot *s = &r->snapshot;
  if (hdr->offset + body.len > hdr->size) return false;
  /* A heartbeat may be older than the chunks, so it does not end their transfer. */
  if (body.len && (hdr->index != s->index || hdr->snapshot != s->checksum))
    raft_snapshot_stop_receiving(r);
  if (s->phase == RAFT_SNAPSHOT_IDLE) {
    begin(r, RAFT_SNAPSHOT_RECEIVING, hdr->index, hdr->log_term);
    s->checksum = hdr->snapshot;
  }
  if (s->phase != RAFT_SNAPSHOT_RECEIVING || !body.len || hdr->offset != s->bytes) return true;
  add_bytes(r, body);
  if (s->bytes < hdr->size) return true;
  if (!load_machine(r, s->index, s->bytes)) {
    raft_snapshot_stop_receiving(r);
    return false;
  }
  finish(r);
  raft_compare_reset(r);
  raft_log_reset(r, s->index, s->term);
  r->following.match = s->index;
  raft_voters_reload(r);
  r->client.is_open_sent = false; /* The snapshot may include both the opening and the expiry. */
  raft_client_on_sessions(r, false);
  return true;
}

/* ---- Taking ---- */

/* Returns the largest n such that the size of all entries has passed a multiple of 2^n since the
 * last snapshot. It is 0 if there is no new entry. */
static unsigned passed_level(const struct raft *r)
{
  return 63 - (unsigned)__builtin_clzll((r->machine.log_bytes ^ r->snapshot.log_bytes) | 1);
}

/* A snapshot that is larger than the log since the last one would cost more than it saves.
 *
 * Intervals are powers of two, and count from the first entry. So wherever a member takes a
 * snapshot, all members with the same or a shorter interval do too, whatever their past.
 *
 * A member that is still writing one snapshot skips the next. Two members could then take turns,
 * and never have an index to compare, so the interval also covers the entries during a snapshot. */
static bool is_due(const struct raft *r)
{
  const struct raft_snapshot *s = &r->snapshot;
  unsigned level = passed_level(r);
  if (!level || s->phase == RAFT_SNAPSHOT_RECEIVING || raft_snapshot_is_taking(r)) return false;
  uint64_t interval = neap_max(r->snapshot_bytes, r->state.snapshot_size);
  return (uint64_t)1 << level >= neap_max(interval, s->overlap_bytes);
}

/* Returns true if the application must not get further entries now. */
bool raft_snapshot_blocks_delivery(const struct raft *r)
{
  return r->snapshot.needs_install || r->snapshot.phase == RAFT_SNAPSHOT_READING || is_due(r);
}

/* Returns true while the application writes a snapshot. */
bool raft_snapshot_is_taking(const struct raft *r)
{
  return r->snapshot.phase == RAFT_SNAPSHOT_READING || r->snapshot.phase == RAFT_SNAPSHOT_WRITING;
}

static void begin_taking(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  begin(r, RAFT_SNAPSHOT_READING, r->machine.index, raft_log_term(r, r->machine.index));
  struct neap_slice machine = raft_machine_encode(&r->machine);
  add_bytes(r, machine);
  free((void *)machine.at);
  s->state_offset = s->bytes;
  s->level = passed_level(r);
  s->has_hash = false;
  s->jump = r->machine.jump;
  s->log_bytes = r->machine.log_bytes;
  s->credit = 0;
  neap_event_up(&r->layer, &NEAP_EVENT(state_request, .request_id = ++s->request_id,
                             .peer = neap_peer_ref(neap_self(&r->layer))));
}

static void grant_credit(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  uint64_t durable = neap_max(r->log.durable.snapshot_bytes, s->state_offset) - s->state_offset;
  uint64_t credit = durable + raft_log_sync_budget(&r->log);
  if (credit <= s->credit) return;
  s->credit = credit;
  neap_event_up(
    &r->layer, &NEAP_EVENT(state_credit, .request_id = s->request_id, .max_bytes = s->credit));
}

/* Skips the snapshots that were due while this one was written; see is_due(). */
static void skip_overlapped(struct raft *r)
{
  r->snapshot.overlap_bytes = r->machine.log_bytes - r->snapshot.log_bytes;
  r->snapshot.log_bytes = r->machine.log_bytes;
}

static void finish_taking(struct raft *r)
{
  uint64_t previous_index = r->state.snapshot_index, previous_term = r->state.snapshot_term;
  skip_overlapped(r);
  finish(r);
  raft_log_compact(r, previous_index, previous_term);
  if (!r->snapshot.has_hash) raft_compare_reset(r);
  r->metrics.snapshots_taken++;
}

static void on_taking_event(struct raft *r, const struct neap_event *event)
{
  const struct neap_msg *chunk =
    event->kind == NEAP_EVENT_STATE_WRITE ? event->state_write.msg : NULL;
  if (chunk) {
    add_bytes(r, (struct neap_slice){chunk->body, chunk->len});
  } else if (event->kind == NEAP_EVENT_STATE_WRITE) {
    finish_taking(r);
  } else if (event->kind == NEAP_EVENT_STATE_READ_END) {
    r->snapshot.phase = RAFT_SNAPSHOT_WRITING;
  } else if (event->kind == NEAP_EVENT_STATE_STOP) {
    r->snapshot.phase = RAFT_SNAPSHOT_IDLE;
    r->snapshot.has_obsolete_chunks = true;
    skip_overlapped(r);
    r->metrics.snapshots_failed++;
    snprintf(r->snapshot.error, sizeof r->snapshot.error, "%s", event->state_stop.reason);
    if (neap_may_warn(&r->snapshot_warnings, raft_now(r)))
      neap_warn(&r->layer, NULL, "cannot take a snapshot, so the log keeps growing: %s",
        event->state_stop.reason);
  }
}

/* ---- Installing ---- */

static void begin_install(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  s->phase = RAFT_SNAPSHOT_INSTALLING;
  s->install_offset = s->state_offset;
  neap_event_up(&r->layer, &NEAP_EVENT(state_begin, .request_id = ++s->request_id,
                             .peer = neap_peer_ref(neap_self(&r->layer))));
}

/* Passes up the chunks that the window allows, and state_end once all have been consumed. */
static void on_consumed(struct raft *r, uint64_t consumed)
{
  struct raft_snapshot *s = &r->snapshot;
  uint64_t total = r->state.snapshot_size - s->state_offset;
  if (consumed == total)
    neap_event_up(&r->layer, &NEAP_EVENT(state_end, .request_id = s->request_id));
  while (s->install_offset - s->state_offset < neap_min(total, consumed + WINDOW_BYTES)) {
    struct neap_slice bytes =
      raft_snapshot_read(r, r->state.snapshot_index, s->install_offset, CHUNK_BYTES);
    if (!bytes.len) return;
    s->install_offset += bytes.len;
    neap_event_up(
      &r->layer, &NEAP_EVENT(state_chunk, .request_id = s->request_id, .total_bytes = total,
                   .msg = neap_msg_new_bytes(r->layer.stack, bytes.at, bytes.len)));
  }
}

static void on_install_event(struct raft *r, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_STATE_CONSUMED) {
    on_consumed(r, event->state_consumed.bytes);
  } else if (event->kind == NEAP_EVENT_STATE_CANCEL) {
    raft_stop(r, NEAP_REFUSED, "the application has failed to install a snapshot");
  } else if (event->kind == NEAP_EVENT_STATE_INSTALLED) {
    r->snapshot.phase = RAFT_SNAPSHOT_IDLE;
    r->snapshot.needs_install = false;
    neap_receipts_reset(r->receipts, r->machine.index + r->machine.jump);
    r->metrics.snapshots_installed++;
  }
}

/* Returns true if the event is one of the application's replies in a state transfer. */
bool raft_snapshot_on_event(struct raft *r, const struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_STATE_READ_BEGIN:
  case NEAP_EVENT_STATE_READ_END:
  case NEAP_EVENT_STATE_WRITE:
  case NEAP_EVENT_STATE_STOP:
    if (raft_snapshot_is_taking(r)) on_taking_event(r, event);
    return true;
  case NEAP_EVENT_STATE_CONSUMED:
  case NEAP_EVENT_STATE_CANCEL:
  case NEAP_EVENT_STATE_INSTALLED:
    if (r->snapshot.phase == RAFT_SNAPSHOT_INSTALLING) on_install_event(r, event);
    return true;
  default:
    return false;
  }
}

/* Starts to install or take a snapshot once the application has processed all deliveries. */
void raft_snapshot_advance(struct raft *r)
{
  struct raft_snapshot *s = &r->snapshot;
  bool is_needed = s->phase == RAFT_SNAPSHOT_IDLE && (s->needs_install || is_due(r));
  bool must_wait = is_needed && r->receipts->completion.outstanding;
  /* Nothing more is delivered meanwhile. The engine names a layer that holds up this event. */
  if (must_wait && !s->awaits_processing) neap_query_up(&r->layer, &NEAP_EVENT(await_queued));
  s->awaits_processing = must_wait;
  if (is_needed && !must_wait) {
    if (s->needs_install)
      begin_install(r);
    else
      begin_taking(r);
  }
  if (raft_snapshot_is_taking(r)) grant_credit(r);
  if (s->has_obsolete_chunks && !r->log.batch) remove_obsolete_chunks(r); /* Once per sync. */
}
