/* The follower: accepts the leader's entries (3.5), and acks them once they are durable. */

#include "layers/raft/raft.h"

/* Returns true if the body has valid entries, whose terms fit between those in the header. */
static bool has_valid_entries(const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  struct neap_reader in = neap_reader_of(body.at, body.len);
  struct raft_entry entry;
  for (uint64_t term = hdr->log_term; neap_reader_remaining(&in); term = entry.term) {
    raft_read_entry(&in, &entry);
    if (in.fault || entry.term < term || entry.term > hdr->term) return false;
  }
  return true;
}

/* Returns true if the log agrees with the leader's up to `index`, whose term there is `term`. Every
 * leader has the committed entries. */
static bool agrees_up_to(struct raft *r, uint64_t index, uint64_t term)
{
  return index <= r->commit || (index <= r->log.last && raft_log_term(r, index) == term);
}

/* Asks the leader to continue after `index`, and after what has arrived of its snapshot. */
static void reject(struct raft *r, const struct neap_raft_hdr *hdr, uint64_t index)
{
  if (hdr->round <= r->following.rejected_round) return; /* The leader has been told. */
  r->following.rejected_round = hdr->round;
  struct neap_raft_hdr reply = {NEAP_RAFT_REJECT, .index = index, .round = hdr->round};
  if (r->snapshot.phase == RAFT_SNAPSHOT_RECEIVING) {
    reply.snapshot = r->snapshot.checksum;
    reply.offset = r->snapshot.bytes;
  }
  raft_send(r, r->leader, reply, (struct neap_slice){0});
}

static bool on_append(struct raft *r, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  if (!agrees_up_to(r, hdr->index, hdr->log_term)) {
    uint64_t agreed = neap_max(r->commit, r->following.match);
    reject(r, hdr, hdr->index > r->log.last ? r->log.last : agreed);
    return true;
  }
  struct neap_reader in = neap_reader_of(body.at, body.len);
  uint64_t index = hdr->index;
  while (neap_reader_remaining(&in)) {
    struct raft_entry entry;
    raft_read_entry(&in, &entry);
    if (agrees_up_to(r, ++index, entry.term)) continue;
    if (index <= r->log.last) raft_log_truncate(r, index - 1);
    if (raft_is_stopped(r)) return true;
    r->following.match = neap_min(r->following.match, r->log.last);
    if (entry.term < r->log.last_term) return false; /* Such a log could not be opened again. */
    raft_log_append(r, &entry);
  }
  if (index > r->following.match) raft_snapshot_stop_receiving(r);
  r->following.match = neap_max(r->following.match, index);
  return true;
}

static bool on_snapshot(struct raft *r, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  if (!agrees_up_to(r, hdr->index, hdr->log_term) && !raft_snapshot_receive(r, hdr, body))
    return false;
  if (agrees_up_to(r, hdr->index, hdr->log_term)) {
    r->following.match = neap_max(r->following.match, hdr->index);
    if (r->snapshot.index <= hdr->index) raft_snapshot_stop_receiving(r);
  } else if (r->snapshot.phase == RAFT_SNAPSHOT_RECEIVING && hdr->offset > r->snapshot.bytes) {
    reject(r, hdr, r->commit);
  }
  return true;
}

/* Returns true if the disk keeps up, and the application is not in the way of a SNAPSHOT. */
bool raft_follower_has_space(const struct raft *r, const struct neap_raft_hdr *hdr)
{
  const struct raft_log *log = &r->log;
  if (hdr->type != NEAP_RAFT_SNAPSHOT)
    return raft_segment_bytes_after(&log->tail, log->durable.index) < RAFT_MAX_UNSETTLED;
  return (r->snapshot.phase == RAFT_SNAPSHOT_IDLE ||
           r->snapshot.phase == RAFT_SNAPSHOT_RECEIVING) &&
         r->snapshot.bytes - log->durable.snapshot_bytes < RAFT_MAX_UNSETTLED;
}

/* Returns true if the log lacks an entry that this member has acked in this term. Such an entry was
 * durable and cannot have been replaced, so no restart or delayed message explains that. */
static bool has_lost_entries(struct raft *r, const struct neap_raft_hdr *hdr)
{
  if (hdr->target != r->state.storage) return false; /* It has waited in the stream. */
  if (hdr->acked > r->log.last) return true;
  return hdr->index <= hdr->acked && !agrees_up_to(r, hdr->index, hdr->log_term);
}

/* Storage that has lost entries may also have lost votes, so this member goes on as a learner, like
 * one with a new disk. The rest of its log is still valid. */
static void retire_storage(struct raft *r)
{
  neap_warn(&r->layer, NULL,
    "this member lacks entries that it has acknowledged to %s, so it continues as a learner",
    r->leader->name);
  r->state.retired = r->state.storage;
  raft_log_new_identity(r);
  r->self->storage = r->state.storage;
  r->self->is_voter = false;
  raft_voters_reload(r);
}

/* Handles an APPEND or SNAPSHOT of the current term. */
bool raft_follower_receive(
  struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  if (r->role == RAFT_LEADER || hdr->log_term > hdr->term) return false;
  if (hdr->type == NEAP_RAFT_APPEND && !has_valid_entries(hdr, body)) return false;
  if (body.len && !raft_follower_has_space(r, hdr)) return false; /* A stream waits for space. */
  if (hdr->health > RAFT_NO_VOTE || hdr->spare > RAFT_MAX_VOTERS / 2) return false;
  raft_election_on_leader(r, from);
  if (!body.len && hdr->round >= r->following.round)
    raft_health_on_verdict(r, hdr->health, hdr->spare);
  if (has_lost_entries(r, hdr) && !raft_is_stopped(r)) retire_storage(r);
  r->following.round = neap_max(r->following.round, hdr->round);
  r->following.commit = neap_max(r->following.commit, hdr->commit);
  bool is_valid =
    hdr->type == NEAP_RAFT_APPEND ? on_append(r, hdr, body) : on_snapshot(r, hdr, body);
  if (!is_valid) return false;
  if (raft_is_stopped(r)) return true;
  r->commit = neap_max(r->commit, neap_min(r->following.commit, r->following.match));
  return true;
}

/* Tells the leader of a new round, and of what has become durable. It never waits for a sync. */
void raft_follower_ack(struct raft *r)
{
  struct neap_raft_hdr *last = &r->following.last_ack;
  struct neap_raft_hdr ack = {NEAP_RAFT_ACK, .round = r->following.round,
    .index = neap_min(r->following.match, r->log.durable.index)};
  if (ack.round == last->round && ack.index == last->index) return;
  ack.syncing = r->log.overdue_sync;
  ack.sync_time = raft_log_sync_time(r);
  *last = ack;
  ack.retired = r->state.retired;
  r->metrics.acks_sent++;
  raft_send(r, r->leader, ack, (struct neap_slice){0});
}
