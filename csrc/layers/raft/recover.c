/* Offline recovery; see recover.h, and format.h for the records. */

#include "layers/raft/recover.h"

#include "layers/raft/format.h"

/* Indexes serve as fencing tokens, so they must pass those of the entries that were lost. */
#define INDEX_JUMP ((uint64_t)1 << 32)

/* Returns false if the records are missing or malformed. */
static bool read_summary(
  struct neap_store *store, struct raft_state *state, struct neap_raft_summary *summary)
{
  struct raft_key key = raft_key(RAFT_KEY_STATE, 0, 0);
  struct raft_key low = raft_key(RAFT_KEY_LOG, 0, 0), high = raft_key(RAFT_KEY_LOG, UINT64_MAX, 0);
  struct neap_store_entry row;
  if (!neap_store_get(store, raft_key_slice(&key), &row.value)) return false;
  struct neap_reader in = neap_reader_of(row.value.at, row.value.len);
  raft_read_state(&in, state);
  if (in.fault) return false;
  *summary = (struct neap_raft_summary){
    .cluster = state->cluster, .last_term = state->base_term, .length = state->base_index};
  summary->is_outvoted = state->hashes.is_outvoted;
  strcpy(summary->group, state->group);
  strcpy(summary->name, state->name);
  if (!neap_store_last(store, raft_key_slice(&low), raft_key_slice(&high), &row)) return true;
  in = neap_reader_of(row.value.at, row.value.len);
  for (uint64_t index = raft_key_number(row.key, RAFT_KEY_LOG);
    !in.fault && neap_reader_remaining(&in); index++) {
    struct raft_entry entry;
    raft_read_entry(&in, &entry);
    if (index <= state->base_index) continue;
    summary->last_term = entry.term;
    summary->length = index;
  }
  return !in.fault && summary->length < RAFT_NUMBER_LIMIT;
}

static struct neap_slice written(const uint8_t *start, const struct neap_writer *out)
{
  return (struct neap_slice){start, neap_written(out, start)};
}

static void write_entries(struct neap_store *store, const struct raft_state *state, uint64_t index)
{
  uint8_t payload[RAFT_MAX_VOTERS_BYTES], row[sizeof payload + 2 * RAFT_ENTRY_OVERHEAD];
  struct raft_voters voters = {0};
  raft_voters_add(&voters, state->name, state->storage);
  struct neap_writer list = {payload, payload + sizeof payload, false};
  raft_write_voters(&list, &voters);
  struct neap_writer out = {row, row + sizeof row, false};
  raft_write_entry(&out, &(struct raft_entry){RAFT_ENTRY_JUMP, state->term, .counter = INDEX_JUMP});
  raft_write_entry(
    &out, &(struct raft_entry){RAFT_ENTRY_VOTERS, state->term, .payload = written(payload, &list)});
  struct raft_key key = raft_key(RAFT_KEY_LOG, index, 0);
  neap_store_put(store, raft_key_slice(&key), written(row, &out));
}

int neap_raft_recover(struct neap_store *store, uint64_t random, struct neap_raft_summary *summary,
  struct neap_error *err)
{
  struct raft_state state;
  bool is_valid = read_summary(store, &state, summary);
  if (store->code) return neap_error(err, store->code, "%s", store->error.text);
  if (!is_valid) return neap_error(err, NEAP_SYSTEM, "it is corrupt or from another version");
  if (!summary->length) return neap_error(err, NEAP_REFUSED, "it has no entries");
  state.cluster = 1 + random % (RAFT_NUMBER_LIMIT - 1);
  state.term++;
  state.vote = 0;
  state.hashes = (struct raft_hashes){0}; /* The old cluster's verdict ends with it. */
  write_entries(store, &state, summary->length + 1);
  raft_put_state(store, &state);
  return 0;
}
