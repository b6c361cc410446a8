/* The encodings of raft's entries, voters and hard state; see format.h. */

#include "layers/raft/format.h"

#include "base/array.h"
#include "base/assert.h"
#include "base/fnv.h"

#include <stdlib.h>

enum { FORMAT_VERSION = 2, MAX_STATE_BYTES = 2 * NEAP_NAME_MAX + RAFT_MAX_VOTERS_BYTES + 96 };

static uint32_t key_length(enum raft_key_kind kind)
{
  return kind == RAFT_KEY_STATE ? 1 : kind == RAFT_KEY_LOG ? 9 : 17;
}

struct raft_key raft_key(enum raft_key_kind kind, uint64_t index, uint64_t offset)
{
  struct raft_key key = {.len = key_length(kind)};
  struct neap_writer out = {key.bytes, key.bytes + sizeof key.bytes, false};
  neap_write_u8(&out, (uint8_t)kind);
  neap_write_u64(&out, index);
  neap_write_u64(&out, offset);
  return key;
}

uint64_t raft_key_number(struct neap_slice key, enum raft_key_kind kind)
{
  if (key.len != key_length(kind)) return RAFT_NUMBER_LIMIT;
  struct neap_reader in = neap_reader_of(key.at + key.len - 8, 8);
  uint64_t number = neap_read_u64(&in);
  return number < RAFT_NUMBER_LIMIT ? number : RAFT_NUMBER_LIMIT;
}

static bool is_name(struct neap_slice bytes)
{
  return bytes.len && bytes.len < NEAP_NAME_MAX && !memchr(bytes.at, 0, bytes.len);
}

void raft_read_name(struct neap_reader *in, char name[NEAP_NAME_MAX])
{
  struct neap_slice bytes = neap_read_slice(in, neap_read_u8(in));
  memset(name, 0, NEAP_NAME_MAX);
  if (is_name(bytes))
    memcpy(name, bytes.at, bytes.len);
  else
    neap_fault(in, NEAP_FAULT_VALUE);
}

void raft_write_name(struct neap_writer *out, const char *name)
{
  neap_write_u8(out, (uint8_t)strlen(name));
  neap_write_bytes(out, name, strlen(name));
}

/* ---- Entries ---- */

static bool has_valid_payload(const struct raft_entry *entry)
{
  if (entry->kind == RAFT_ENTRY_OPEN) return is_name(entry->payload) && entry->session;
  if (entry->kind != RAFT_ENTRY_VOTERS) return entry->payload.len <= RAFT_MAX_PAYLOAD;
  struct raft_voters voters;
  struct neap_reader in = neap_reader_of(entry->payload.at, entry->payload.len);
  raft_read_voters(&in, &voters);
  return !in.fault && !neap_reader_remaining(&in) && voters.count;
}

void raft_read_entry(struct neap_reader *in, struct raft_entry *entry)
{
  entry->kind = neap_read_u8(in);
  entry->term = neap_read_clong(in);
  entry->session = neap_read_clong(in);
  entry->counter = neap_read_clong(in);
  entry->payload = neap_read_slice(in, neap_read_cint(in));
  if (entry->kind < RAFT_ENTRY_EMPTY || entry->kind > RAFT_ENTRY_JUMP ||
      (entry->term | entry->session | entry->counter) >= RAFT_NUMBER_LIMIT ||
      !has_valid_payload(entry))
    neap_fault(in, NEAP_FAULT_VALUE);
}

void raft_write_entry(struct neap_writer *out, const struct raft_entry *entry)
{
  neap_write_u8(out, entry->kind);
  neap_write_clong(out, entry->term);
  neap_write_clong(out, entry->session);
  neap_write_clong(out, entry->counter);
  neap_write_cint(out, entry->payload.len);
  neap_write_bytes(out, entry->payload.at, entry->payload.len);
}

/* ---- Voters ---- */

void raft_read_voters(struct neap_reader *in, struct raft_voters *voters)
{
  char name[NEAP_NAME_MAX];
  voters->count = 0;
  for (unsigned left = neap_read_u8(in); left && !in->fault; left--) {
    raft_read_name(in, name);
    if (!raft_voters_add(voters, name, neap_read_u64(in))) neap_fault(in, NEAP_FAULT_VALUE);
  }
}

void raft_write_voters(struct neap_writer *out, const struct raft_voters *voters)
{
  neap_write_u8(out, (uint8_t)voters->count);
  for (uint32_t i = 0; i < voters->count; i++) {
    raft_write_name(out, voters->list[i].name);
    neap_write_u64(out, voters->list[i].storage);
  }
}

const struct raft_voter *raft_voters_find(const struct raft_voters *voters, const char *name)
{
  for (uint32_t i = 0; i < voters->count; i++)
    if (!strcmp(voters->list[i].name, name)) return &voters->list[i];
  return NULL;
}

bool raft_voters_add(struct raft_voters *voters, const char *name, uint64_t storage)
{
  NEAP_ASSERT(strlen(name) < NEAP_NAME_MAX);
  if (voters->count == RAFT_MAX_VOTERS || raft_voters_find(voters, name)) return false;
  struct raft_voter *at = &voters->list[voters->count++];
  for (; at > voters->list && strcmp(at[-1].name, name) > 0; at--) *at = at[-1];
  strcpy(at->name, name);
  at->storage = storage;
  return true;
}

uint64_t raft_voters_hash(const struct raft_voters *voters)
{
  uint8_t bytes[RAFT_MAX_VOTERS_BYTES];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  raft_write_voters(&out, voters);
  uint64_t hash = neap_fnv64(NEAP_FNV64_BASIS, bytes, (size_t)(out.at - bytes));
  return hash % (RAFT_NUMBER_LIMIT - 1) + 1;
}

uint64_t raft_names_hash(const struct raft_voters *voters)
{
  struct raft_voters names = *voters;
  for (uint32_t i = 0; i < names.count; i++) names.list[i].storage = 0;
  return raft_voters_hash(&names);
}

uint32_t raft_lists_find(const struct raft_lists *lists, uint64_t hash)
{
  uint32_t at = 0;
  while (at < lists->count && lists->hashes[at] != hash) at++;
  return at;
}

void raft_lists_add(struct raft_lists *lists, uint64_t hash)
{
  uint32_t at = raft_lists_find(lists, hash);
  if (lists->count && at == 0) return;
  if (at == RAFT_MAX_LISTS) at = 1;
  if (at == lists->count) lists->count++;
  for (; at + 1 < lists->count; at++) lists->hashes[at] = lists->hashes[at + 1];
  lists->hashes[at] = hash;
}

/* ---- The hard state ---- */

void raft_read_hashes(struct neap_reader *in, struct raft_hashes *hashes)
{
  hashes->judged_index = neap_read_clong(in);
  hashes->is_outvoted = neap_read_u8(in);
  for (unsigned i = 0; i < RAFT_LEVELS; i++) {
    hashes->levels[i].index = neap_read_clong(in);
    hashes->levels[i].hash = neap_read_clong(in);
  }
}

void raft_write_hashes(struct neap_writer *out, const struct raft_hashes *hashes)
{
  neap_write_clong(out, hashes->judged_index);
  neap_write_u8(out, hashes->is_outvoted);
  for (unsigned i = 0; i < RAFT_LEVELS; i++) {
    neap_write_clong(out, hashes->levels[i].index);
    neap_write_clong(out, hashes->levels[i].hash);
  }
}

void raft_read_state(struct neap_reader *in, struct raft_state *state)
{
  if (neap_read_u8(in) != FORMAT_VERSION) neap_fault(in, NEAP_FAULT_VALUE);
  raft_read_name(in, state->group);
  raft_read_name(in, state->name);
  raft_read_voters(in, &state->founders);
  uint64_t *numbers[] = {&state->storage, &state->cluster, &state->term, &state->vote,
    &state->base_index, &state->base_term, &state->snapshot_index, &state->snapshot_term,
    &state->snapshot_size, &state->retired};
  for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) *numbers[i] = neap_read_u64(in);
  raft_read_hashes(in, &state->hashes);
  state->named_by = !state->cluster && neap_reader_remaining(in) ? neap_read_u64(in) : 0;
  if (neap_reader_remaining(in) || !state->storage || state->term >= RAFT_NUMBER_LIMIT ||
      state->snapshot_index >= RAFT_NUMBER_LIMIT || state->base_index > state->snapshot_index)
    neap_fault(in, NEAP_FAULT_VALUE);
}

void raft_put_state(struct neap_store *store, const struct raft_state *state)
{
  uint8_t bytes[MAX_STATE_BYTES + RAFT_MAX_HASHES_BYTES];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  neap_write_u8(&out, FORMAT_VERSION);
  raft_write_name(&out, state->group);
  raft_write_name(&out, state->name);
  raft_write_voters(&out, &state->founders);
  uint64_t numbers[] = {state->storage, state->cluster, state->term, state->vote, state->base_index,
    state->base_term, state->snapshot_index, state->snapshot_term, state->snapshot_size,
    state->retired};
  for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) neap_write_u64(&out, numbers[i]);
  raft_write_hashes(&out, &state->hashes);
  if (state->named_by) neap_write_u64(&out, state->named_by);
  struct raft_key key = raft_key(RAFT_KEY_STATE, 0, 0);
  neap_store_put(
    store, raft_key_slice(&key), (struct neap_slice){bytes, neap_written(&out, bytes)});
}

/* ---- Segments ---- */

/* Returns where the entry after `index` begins, or would begin. */
static uint32_t offset_after(const struct raft_segment *segment, uint64_t index)
{
  if (index < segment->first) return 0;
  return raft_segment_has(segment, index + 1) ? segment->offsets[index + 1 - segment->first]
                                              : segment->size;
}

void raft_segment_append(struct raft_segment *segment, const struct raft_entry *entry)
{
  uint32_t max_size = segment->size + RAFT_ENTRY_OVERHEAD + entry->payload.len;
  NEAP_ARRAY_RESERVE(segment->bytes, segment->bytes_capacity, max_size);
  NEAP_ARRAY_RESERVE(segment->offsets, segment->offsets_capacity, segment->count + 1);
  struct neap_writer out = {segment->bytes + segment->size, segment->bytes + max_size, false};
  raft_write_entry(&out, entry);
  segment->offsets[segment->count++] = segment->size;
  segment->size = neap_written(&out, segment->bytes);
}

uint32_t raft_segment_bytes_after(const struct raft_segment *segment, uint64_t index)
{
  return segment->size - offset_after(segment, index);
}

struct neap_slice raft_segment_read(
  const struct raft_segment *segment, uint64_t index, uint32_t max_bytes, uint32_t *count)
{
  NEAP_ASSERT(raft_segment_has(segment, index));
  uint32_t begin = segment->offsets[index - segment->first];
  uint64_t last = index;
  while (
    raft_segment_has(segment, last + 1) && offset_after(segment, last + 1) - begin <= max_bytes)
    last++;
  *count = (uint32_t)(last - index + 1);
  return (struct neap_slice){segment->bytes + begin, offset_after(segment, last) - begin};
}

void raft_segment_keep_through(struct raft_segment *segment, uint64_t index)
{
  segment->size = offset_after(segment, index);
  if (index < segment->first) segment->first = index + 1;
  if (raft_segment_has(segment, index + 1)) segment->count = (uint32_t)(index + 1 - segment->first);
}

void raft_segment_remove(struct raft_segment *segment, uint64_t index, uint32_t count)
{
  uint64_t at = index - segment->first;
  NEAP_ASSERT(count && index >= segment->first && at + count <= segment->count);
  uint32_t begin = segment->offsets[at], end = offset_after(segment, index + count - 1);
  memmove(segment->bytes + begin, segment->bytes + end, segment->size - end);
  segment->count -= count;
  segment->size -= end - begin;
  for (; at < segment->count; at++)
    segment->offsets[at] = segment->offsets[at + count] - (end - begin);
}

void raft_segment_drop_through(struct raft_segment *segment, uint64_t index)
{
  if (index < segment->first) return;
  uint32_t count =
    raft_segment_has(segment, index) ? (uint32_t)(index + 1 - segment->first) : segment->count;
  if (count) raft_segment_remove(segment, segment->first, count);
  segment->first = index + 1;
}

void raft_segment_free(struct raft_segment *segment)
{
  free(segment->bytes);
  free(segment->offsets);
  *segment = (struct raft_segment){0};
}
