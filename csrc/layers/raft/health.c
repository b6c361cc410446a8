/* Decides which members are healthy, and whether this member is ready to serve.
 *
 * Only the leader knows how far each member has got, so it judges all of them, and each heartbeat
 * carries its verdict on the receiver. A member is healthy if:
 *
 *  - it has answered the leader within an election timeout;
 *  - it makes the committed entries durable within an election timeout. This is fair to a cluster
 *    of slow disks, because an entry is only committed once a majority has synced it;
 *  - it makes some progress while it lacks entries. Without this rule, a majority of hung disks
 *    would stop all commits, and every member would seem to keep up.
 *
 * A healthy voter is *useful*: the leader can count on it for a majority. A member is *ready* if
 * the leader finds it healthy and its own application keeps up with the committed entries. */

#include "layers/raft/raft.h"

/* Election timeouts without a finished sync that separate a hung disk from a slow one. A guess. */
enum { STALL_TIMEOUTS = 5 };

/* The phrases follow the name of a member. */
const char *const raft_health_texts[] = {
  [RAFT_UNKNOWN] = "has not been confirmed by a leader yet",
  [RAFT_SILENT] = "is not responding to the leader",
  [RAFT_BEHIND] = "has not caught up with the leader's log",
  [RAFT_SYNCING] = "has not caught up, because its disk is slow or hangs",
  [RAFT_WITHHELD] = "needs a snapshot, but the leader's state differs from the majority's",
  [RAFT_NO_MAJORITY] = "is in a cluster without a majority of useful voters",
  [RAFT_NO_VOTE] = "is in NEAP_VOTERS or replaces a voter, but cannot vote until add_voter",
  [RAFT_APPLYING] = "has not applied the committed entries",
  [RAFT_OUTVOTED] = "has a state that differs from the majority's",
};

/* Tests whether a member's `position` keeps up with a `target` index that keeps moving.
 *
 * The member catches up in laps (the "rounds" of Ongaro, 4.2.1). The goal of a lap is the value
 * that the target had when the lap began. The member keeps up if each lap takes at most an election
 * timeout. An entry that is added just after a lap has begun belongs to the next lap, so a healthy
 * member can lag by two election timeouts. */
static void update_lap(
  const struct raft *r, struct raft_lap *lap, uint64_t position, uint64_t target)
{
  if (!lap->goal) *lap = (struct raft_lap){target, raft_now(r), RAFT_UNKNOWN};
  bool is_late = position < target && raft_now(r) - lap->began_at > r->election_timeout;
  if (position >= lap->goal) *lap = (struct raft_lap){target, raft_now(r), RAFT_HEALTHY};
  if (is_late) lap->health = RAFT_BEHIND;
}

/* Returns this leader's verdict on a voter or learner, which may be itself. */
enum raft_health raft_member_health(const struct raft *r, const struct raft_member *member)
{
  const struct raft_progress *p = &member->progress;
  if (!raft_member_is_responsive(r, member))
    return raft_now(r) - p->acked_at < r->election_timeout ? RAFT_UNKNOWN : RAFT_SILENT;
  if (raft_leader_withholds_snapshot(r, member)) return RAFT_WITHHELD;
  /* In an idle cluster, a member with a hung disk lacks no entries. Only the periodic test of its
   * disk (log.c) reveals the problem, as a sync that is overdue. */
  if (p->overdue_sync && p->overdue_sync > raft_disk_timeout(r)) return RAFT_SYNCING;
  uint64_t limit = STALL_TIMEOUTS * r->election_timeout;
  limit += raft_disk_allowance(r, r->log.last_sync_time); /* All disks may be slow. */
  bool is_stalled = raft_now(r) - p->synced_at > limit || p->overdue_sync > limit;
  if (!is_stalled && p->lap.health != RAFT_BEHIND) return p->lap.health;
  return p->overdue_sync ? RAFT_SYNCING : RAFT_BEHIND;
}

/* Returns true if this leader can count on `member` for a majority. */
bool raft_member_is_useful(const struct raft *r, const struct raft_member *member)
{
  return member->is_voter && raft_member_health(r, member) == RAFT_HEALTHY;
}

/* Returns the verdict that this leader sends to `member`. Until a new leader has committed an entry
 * of its own term, it does not know the commit index, and so cannot tell who keeps up. */
enum raft_health raft_health_verdict(const struct raft *r, const struct raft_member *member)
{
  if (raft_leader_withholds_snapshot(r, member)) return RAFT_WITHHELD;
  if (r->commit < r->leading.first_index) return RAFT_UNKNOWN;
  if (!member->is_voter && raft_voters_find(&r->voters, member->name)) return RAFT_NO_VOTE;
  enum raft_health health = raft_member_health(r, member);
  return health == RAFT_HEALTHY && !r->health.has_majority ? RAFT_NO_MAJORITY : health;
}

/* Records the leader's verdict on this member. RAFT_UNKNOWN from a new leader leaves the previous
 * verdict in force until it expires, so that a quick change of leader does not affect `ready`. */
void raft_health_on_verdict(struct raft *r, enum raft_health verdict, uint64_t spare_voters)
{
  r->metrics.spare_voters = spare_voters;
  if (verdict == RAFT_UNKNOWN) return;
  if (verdict == RAFT_NO_VOTE) r->health.replaces_voter = true;
  r->health.verdict = verdict;
  r->health.judged_at = raft_now(r);
}

/* Updates this leader's verdicts on all members. A new leader must assume that the entries of
 * earlier terms are committed, so members have to reach at least the last of those. */
void raft_health_judge(struct raft *r)
{
  uint32_t useful = 0, majority = r->voters.count / 2 + 1;
  r->self->progress.overdue_sync = r->log.overdue_sync;
  raft_each_member (r, member) {
    struct raft_progress *p = &member->progress;
    if (!p->synced_at || p->match != p->judged_match || p->match == r->log.last)
      p->synced_at = raft_now(r);
    p->judged_match = p->match;
    update_lap(r, &p->lap, p->match, neap_max(r->commit, r->leading.first_index - 1));
    if (raft_member_is_useful(r, member)) useful++;
  }
  r->health.has_majority = useful >= majority;
  /* While a change of voters is uncommitted, the next leader may have either the old or the new set
   * of voters. No voter can be called spare until the change is committed. */
  bool is_settled = r->commit >= neap_max(r->voters_index, r->leading.first_index);
  uint32_t spare = is_settled && useful > majority ? useful - majority : 0;
  raft_health_on_verdict(r, raft_health_verdict(r, r->self), spare);
}

/* Returns true if this member is a voter, and its addition cannot be undone. */
static bool can_vote(const struct raft *r)
{
  return r->self->is_voter && (r->was_voter || r->commit >= r->voters_index);
}

/* Combines the leader's verdict with what only this member knows. */
static enum raft_health own_health(const struct raft *r)
{
  if (r->metrics.outvoted) return RAFT_OUTVOTED;
  if (r->health.verdict != RAFT_HEALTHY) return r->health.verdict;
  if (r->health.applying.health != RAFT_HEALTHY) return RAFT_APPLYING;
  bool should_vote = r->health.replaces_voter || raft_voters_find(&r->listed, r->state.name);
  return should_vote && !can_vote(r) ? RAFT_NO_VOTE : RAFT_HEALTHY;
}

/* Updates the metrics that say whether this member is ready. */
void raft_health_update(struct raft *r)
{
  uint64_t commit = neap_max(r->commit, r->following.commit);
  if (raft_now(r) - r->health.judged_at > r->election_timeout) r->health.verdict = RAFT_UNKNOWN;
  if (r->health.verdict == RAFT_UNKNOWN || !r->leader) r->metrics.spare_voters = 0;

  /* The application may apply nothing while it takes a snapshot, and all members take theirs at the
   * same entry. They would all stop being ready together, so the time does not count as lag while
   * the snapshot is growing. */
  bool is_growing = raft_now(r) - r->snapshot.grown_at <= STALL_TIMEOUTS * r->election_timeout;
  if (raft_snapshot_is_taking(r) && is_growing) r->health.applying.began_at = raft_now(r);
  if (r->health.verdict != RAFT_UNKNOWN)
    update_lap(r, &r->health.applying, r->applied, commit);
  else
    r->health.applying = (struct raft_lap){0};

  if (can_vote(r)) r->health.replaces_voter = false;
  r->health.own = own_health(r);
  r->metrics.ready = r->health.own == RAFT_HEALTHY && !r->is_leaving;
  r->metrics.lag = neap_max(commit - r->applied, r->metrics.ready && r->leader ? 0 : 1);
}
