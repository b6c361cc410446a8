/* The leader: replication (3.5), commitment (3.6) and the confirmation of reads (6.4).
 *
 * The leader sends entries without waiting for acks or for its own sync (10.2), through a stream
 * that repairs losses. A follower rejects a message that does not continue its log, and the leader
 * goes back to what the follower has. A follower whose next entry has been compacted gets the
 * snapshot in the same way.
 *
 * Heartbeats bypass the stream. While that is idle, a heartbeat is the next message without its
 * body, so a follower that lacks something rejects it. */

#include "layers/raft/raft.h"

/* Assumes that `member` has the whole log, until it says otherwise. */
void raft_leader_reset_progress(struct raft *r, struct raft_member *member)
{
  member->progress =
    (struct raft_progress){.next = r->log.last + 1, .acked_at = raft_now(r), .rewound_in = 1};
}

void raft_leader_begin(struct raft *r)
{
  raft_each_member (r, member) raft_leader_reset_progress(r, member);
  raft_log_append(r, &(struct raft_entry){.kind = RAFT_ENTRY_EMPTY, .term = r->state.term});
  r->leading.first_index = r->log.last;
  r->leading.broadcast_round = ++r->leading.round;
}

/* ---- Proposals ---- */

/* Returns true if this leader accepts proposals now. */
bool raft_leader_has_space(const struct raft *r)
{
  uint64_t settled = neap_min(r->commit, r->log.durable.index);
  return !r->leading.successor &&
         raft_segment_bytes_after(&r->log.tail, settled) < RAFT_MAX_UNSETTLED;
}

/* machine.c decides which of the entries take effect. */
static bool on_propose(struct raft *r, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  struct neap_reader in = neap_reader_of(body.at, body.len);
  if (!raft_leader_has_space(r)) return false; /* Streams and client.c wait for space. */
  for (uint64_t counter = hdr->counter; neap_reader_remaining(&in); counter++) {
    struct raft_entry entry;
    raft_read_entry(&in, &entry);
    if (in.fault || entry.kind < RAFT_ENTRY_OPEN || entry.kind > RAFT_ENTRY_DATA) return false;
    if (counter >= RAFT_NUMBER_LIMIT) return false;
    entry.counter = counter;
    entry.term = r->state.term;
    if (entry.kind != RAFT_ENTRY_OPEN) entry.session = hdr->session;
    raft_log_append(r, &entry);
  }
  return true;
}

/* ---- Acks ---- */

static bool needs_snapshot(const struct raft *r, const struct raft_progress *p)
{
  return p->next <= r->state.base_index;
}

/* Returns true if `member` needs a snapshot that this leader must not send, because copies of its
 * differing state could become a majority. */
bool raft_leader_withholds_snapshot(const struct raft *r, const struct raft_member *member)
{
  return r->self->progress.has_minority_state && member != r->self &&
         needs_snapshot(r, &member->progress);
}

static bool on_ack(struct raft *r, struct raft_progress *p, const struct neap_raft_hdr *hdr)
{
  if (hdr->index > r->log.last || hdr->round > r->leading.round) return false;
  p->acked_at = raft_now(r);
  p->is_port_closed = false;
  p->overdue_sync = hdr->syncing;
  p->sync_time = hdr->sync_time;
  p->acked_round = neap_max(p->acked_round, hdr->round);
  p->match = neap_max(p->match, hdr->index);
  p->next = neap_max(p->next, p->match + 1);
  return true;
}

static void on_reject(struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr)
{
  struct raft_progress *p = &from->progress;
  if (hdr->round < p->rewound_in) return;
  p->rewound_in = ++r->leading.round;
  p->next = neap_max(p->match, neap_min(hdr->index, p->next - 1)) + 1;
  p->snapshot_index = r->state.snapshot_index;
  p->snapshot_sent = hdr->snapshot == r->snapshot.stored_checksum ? hdr->offset : 0;
  raft_stream_cancel(from);
  r->metrics.rewinds++;
}

/* Stops counting on the storage id that `from` has given up; see retire_storage(). */
static void on_retired(struct raft *r, const struct raft_member *from, uint64_t storage)
{
  raft_each_member (r, member) {
    if (member->storage != storage || member->progress.is_retired) continue;
    if (member == from || strcmp(member->name, from->name)) continue;
    member->progress = (struct raft_progress){.next = r->log.last + 1, .is_retired = true};
    neap_warn(&r->layer, from->peer,
      "%s lacks entries that it has acknowledged: its directory is an older copy, or its disk "
      "ignores fsync%s",
      from->name,
      member->is_voter ? "; it cannot vote until you call remove_voter and then add_voter" : "");
  }
}

/* Handles a message of the current term for its leader, which may come from this member itself. */
bool raft_leader_receive(
  struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  struct raft_progress *p = &from->progress;
  if (hdr->type == NEAP_RAFT_ACK) r->metrics.acks_received++;
  if (r->role != RAFT_LEADER || p->is_retired) return true;
  if (hdr->retired) on_retired(r, from, hdr->retired);
  if (hdr->type == NEAP_RAFT_PROPOSE) return on_propose(r, hdr, body);
  if (hdr->type == NEAP_RAFT_ACK) return on_ack(r, p, hdr);
  if (hdr->type == NEAP_RAFT_REJECT) on_reject(r, from, hdr);
  if (hdr->type == NEAP_RAFT_READ && hdr->read != p->read_id) {
    p->read_id = hdr->read;
    p->read_round = r->leading.read_round = ++r->leading.round;
  }
  return true;
}

/* ---- Commitment and reads ---- */

static uint64_t match_of(const struct raft_member *member)
{
  return member->progress.match;
}

/* An entry of an earlier term can still be replaced although a majority has it (3.6.2). */
void raft_leader_commit(struct raft *r)
{
  r->self->progress.match = r->log.durable.index;
  uint64_t index = raft_quorum(r, match_of);
  if (index >= r->leading.first_index) r->commit = neap_max(r->commit, index);
}

static uint64_t acked_round_of(const struct raft_member *member)
{
  return member->progress.acked_round;
}

/* If a majority has answered a round that began after a read arrived, no later leader had committed
 * anything by then. The commit index is complete once it has reached this term. */
static void confirm_reads(struct raft *r)
{
  if (r->commit < r->leading.first_index) return;
  r->self->progress.acked_round = r->leading.round;
  uint64_t confirmed = raft_quorum(r, acked_round_of);
  raft_each_member (r, member) {
    struct raft_progress *p = &member->progress;
    if (!p->read_id || p->read_round > confirmed) continue;
    struct neap_raft_hdr hdr = {NEAP_RAFT_READ_OK, .read = p->read_id, .index = r->commit};
    p->read_id = 0;
    if (member == r->self)
      raft_client_receive(r, &hdr);
    else
      raft_send(r, member, hdr, (struct neap_slice){0});
  }
}

/* ---- Sending ---- */

/* Adds the round and the commit index to an APPEND or SNAPSHOT, and sends it. One without a body is
 * a heartbeat. */
static void send_to_follower(
  struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr, struct neap_slice body)
{
  hdr.round = r->leading.round;
  /* If the old copy is restored once more, it must retire again. */
  hdr.acked = to->progress.is_retired ? r->log.last : to->progress.match;
  hdr.commit = to->progress.sent_commit = r->commit;
  if (body.len) {
    raft_stream_send(r, to, hdr, body);
  } else {
    to->progress.sent_round = hdr.round;
    hdr.health = (uint8_t)raft_health_verdict(r, to);
    hdr.spare = (uint8_t)r->metrics.spare_voters;
    raft_send(r, to, hdr, body);
  }
}

static void send_append(struct raft *r, struct raft_member *to, bool has_body)
{
  struct raft_progress *p = &to->progress;
  struct neap_raft_hdr hdr = {
    NEAP_RAFT_APPEND, .index = p->next - 1, .log_term = raft_log_term(r, p->next - 1)};
  struct neap_slice body = {0};
  if (has_body) {
    uint32_t count;
    body = raft_log_read(r, p->next, raft_body_limit(r), &count);
    p->next += count;
  }
  send_to_follower(r, to, hdr, body);
}

static void send_snapshot(struct raft *r, struct raft_member *to, bool has_body)
{
  struct raft_progress *p = &to->progress;
  struct neap_raft_hdr hdr = {NEAP_RAFT_SNAPSHOT, .index = r->state.snapshot_index,
    .log_term = r->state.snapshot_term, .offset = p->snapshot_sent, .size = r->state.snapshot_size,
    .snapshot = r->snapshot.stored_checksum};
  struct neap_slice body = {0};
  if (has_body) body = raft_snapshot_read(r, hdr.index, hdr.offset, raft_body_limit(r));
  p->snapshot_sent += body.len;
  send_to_follower(r, to, hdr, body);
}

static bool may_send_more(const struct raft *r, const struct raft_member *to)
{
  const struct raft_progress *p = &to->progress;
  if (raft_is_stopped(r) || !raft_stream_has_space(r, to)) return false;
  if (!needs_snapshot(r, p)) return p->next <= r->log.last;
  if (raft_leader_withholds_snapshot(r, to)) return false;
  return raft_member_is_responsive(r, to) && p->snapshot_sent < r->state.snapshot_size;
}

static void replicate_to(struct raft *r, struct raft_member *to)
{
  struct raft_progress *p = &to->progress;
  void (*send)(struct raft *, struct raft_member *, bool) =
    needs_snapshot(r, p) ? send_snapshot : send_append;
  if (p->snapshot_index != r->state.snapshot_index) p->snapshot_sent = 0;
  p->snapshot_index = r->state.snapshot_index;
  while (may_send_more(r, to)) send(r, to, true);
  /* A member that is behind, or paused, learns the commit index soon enough from other messages. */
  bool awaits_commit = p->sent_commit < neap_min(r->commit, p->next - 1) && !needs_snapshot(r, p);
  bool awaits_round = p->sent_round < r->leading.broadcast_round ||
                      (to->is_voter && p->sent_round < r->leading.read_round);
  if (!awaits_round && !awaits_commit) return;
  if (raft_stream_is_idle(to))
    send(r, to, false);
  else /* It may overtake the stream, so it continues after index 0, where all logs agree. */
    send_to_follower(
      r, to, (struct neap_raft_hdr){.type = NEAP_RAFT_APPEND}, (struct neap_slice){0});
}

/* Sends each member what it lacks, as far as its window allows, and answers the confirmed reads. */
void raft_leader_replicate(struct raft *r)
{
  uint64_t max_lag = 0;
  raft_health_judge(r);
  raft_each_member (r, member) {
    if (member == r->self) continue;
    replicate_to(r, member);
    if (member->is_voter) max_lag = neap_max(max_lag, r->log.last - member->progress.match);
  }
  r->metrics.follower_lag = max_lag;
  confirm_reads(r);
}
