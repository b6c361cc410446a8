/* Finds the members whose application state differs from that of the others.
 *
 * Raft gives all members the same log, but an application that is not deterministic still builds
 * different states from it. To detect that, the application hashes its state at each snapshot:
 *
 *  1. Each member keeps its hashes in its hard state, and sends them to the leader in HASHES.
 *  2. For each member, the leader looks for the latest index at which the member has a hash and a
 *     majority of the voters shares one hash. The member is *outvoted* if its own hash differs.
 *     That index becomes the member's judged_index, and earlier hashes no longer count.
 *  3. The leader sends a VERDICT to each member from which it has received HASHES. The VERDICT also
 *     describes all known differences.
 *
 * Both messages are repeated every election timeout, and nothing is written to the log.
 *
 * Members lag behind each other and take snapshots at different intervals, so their latest hashes
 * may have no index in common. Each member therefore keeps older hashes too. Snapshots are taken
 * when the log's total size passes a multiple of 2^n (snapshot.c); the largest such n is the
 * snapshot's *level*. A member keeps the latest hash of each level, so a hash lasts twice as long
 * as one of the level below.
 *
 * The indexes in this file are those that the application sees. They exceed the log's indexes by
 * machine.jump, which is 0 unless the cluster was recovered from a backup (format.h).
 *
 * The warnings of this file have no rate limit, because each one makes neap.replicate read the
 * layer's status again.
 *
 * VERDICT: clong judged_index, u8 is_outvoted, u16 count, u64 id, text; see raft_difference. */

#include "base/text.h"
#include "layers/raft/raft.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

/* Returns the hash for an index, or 0. */
static uint64_t hash_at(const struct raft_hashes *hashes, uint64_t index)
{
  for (unsigned i = 0; i < RAFT_LEVELS; i++)
    if (hashes->levels[i].index == index) return hashes->levels[i].hash;
  return 0;
}

/* ---- This member ---- */

/* Forgets this member's hashes, as when its state is replaced. judged_index moves past all of them,
 * so that a late VERDICT about the old state is ignored. */
void raft_compare_reset(struct raft *r)
{
  r->state.hashes = (struct raft_hashes){.judged_index = r->machine.index + r->machine.jump + 1};
  r->log.is_state_changed = true;
  r->compare.due = 0;
}

static void record_hash(struct raft *r, uint64_t hash)
{
  r->state.hashes.levels[r->snapshot.level % RAFT_LEVELS] =
    (struct raft_hash){r->snapshot.index + r->snapshot.jump, hash};
  r->log.is_state_changed = true;
  r->compare.due = 0;
}

/* The operation set_hash. The argument "0" withdraws all of this member's hashes. */
int raft_op_set_hash(struct neap_layer *layer, const char *text, struct neap_result *result)
{
  struct raft *r = (struct raft *)layer;
  char *end;
  uint64_t hash = strtoull(text, &end, 10);
  if (*end || !*text || (hash && !raft_snapshot_is_taking(r))) {
    snprintf(result->error, sizeof result->error,
      "set_hash: expected 0, or a positive integer during a snapshot, got '%.32s'", text);
    return NEAP_REFUSED;
  }
  r->snapshot.has_hash = hash;
  if (hash)
    record_hash(r, hash);
  else
    raft_compare_reset(r);
  return 0;
}

static void accept_verdict(struct raft *r, uint64_t index, bool is_outvoted)
{
  struct raft_hashes *own = &r->state.hashes;
  if (index < own->judged_index) return;
  r->log.is_state_changed |= is_outvoted != own->is_outvoted;
  own->judged_index = index;
  own->is_outvoted = is_outvoted;
  if (hash_at(own, index)) r->metrics.compared_index = index;
}

static void accept_difference(struct raft *r, const struct raft_difference *difference)
{
  if (difference->id == r->compare.difference.id) return;
  r->compare.difference = *difference;
  if (difference->count) neap_warn(&r->layer, NULL, "%s", difference->text);
}

/* ---- The leader ---- */

/* Returns the number of voters that have `hash` at `index`. */
static uint32_t count_votes(const struct raft *r, uint64_t index, uint64_t hash)
{
  uint32_t votes = 0;
  raft_each_member (r, voter)
    votes += voter->is_voter && hash && hash_at(&voter->progress.hashes, index) == hash;
  return votes;
}

/* Updates the verdict on `member`, which needs a majority of the voters. Also sets
 * has_minority_state, for which the largest group of at least two agreeing voters is enough. That
 * flag only makes the leader cautious: it does not hand over to such a member, for example. */
static void judge(const struct raft *r, struct raft_member *member)
{
  struct raft_progress *p = &member->progress;
  uint64_t latest = 0;
  p->has_minority_state = false;
  for (const struct raft_hash *h = p->hashes.levels; h < p->hashes.levels + RAFT_LEVELS; h++) {
    if (!h->index || h->index < p->hashes.judged_index) continue;
    uint32_t own = count_votes(r, h->index, h->hash), max = 0;
    raft_each_member (r, voter)
      if (voter->is_voter)
        max = (uint32_t)neap_max(
          max, count_votes(r, h->index, hash_at(&voter->progress.hashes, h->index)));
    if (max > 1 && h->index > latest) {
      latest = h->index;
      p->has_minority_state = own < max;
    }
    if (max <= r->voters.count / 2) continue;
    p->hashes.judged_index = h->index;
    p->hashes.is_outvoted = own < max;
  }
  p->has_minority_state |= p->hashes.is_outvoted;
}

/* Returns false for a learner that has stopped answering. Its differences are not reported. */
static bool is_relevant(const struct raft *r, const struct raft_member *member)
{
  return member->is_voter || raft_now(r) - member->progress.acked_at < r->election_timeout;
}

/* Looks for a difference that no majority has decided, as in a cluster of two. Compares `member`
 * with each member that is not outvoted, at the latest index after their verdicts at which both
 * have a hash. Returns that index if the hashes differ, and otherwise 0. Two learners are not
 * compared with each other. */
static uint64_t find_dispute(const struct raft *r, const struct raft_member *member)
{
  raft_each_member (r, other) {
    const struct raft_hashes *own = &member->progress.hashes, *theirs = &other->progress.hashes;
    if (!member->is_voter && !other->is_voter) continue;
    if (theirs->is_outvoted || !is_relevant(r, other)) continue;
    struct raft_hash last = {.index = neap_max(own->judged_index, theirs->judged_index)};
    for (const struct raft_hash *h = own->levels; h < own->levels + RAFT_LEVELS; h++)
      if (h->index > last.index && hash_at(theirs, h->index)) last = *h;
    if (last.hash && last.hash != hash_at(theirs, last.index)) return last.index;
  }
  return 0;
}

/* Describes the members that are outvoted or in a dispute, and the majority if there is one. */
static struct raft_difference find_difference(const struct raft *r)
{
  enum { OUTVOTED, DISPUTED, AGREEING, GROUPS };
  static const char *const labels[] = {"; outvoted: ", "; without a majority: ", "; majority: "};
  struct raft_difference difference = {0};
  char buffers[GROUPS][sizeof difference.text];
  struct neap_text names[GROUPS];
  for (int i = 0; i < GROUPS; i++) names[i] = neap_text_of(buffers[i], sizeof *buffers);
  uint64_t latest = 0;
  raft_each_member (r, member) {
    const struct raft_hashes *hashes = &member->progress.hashes;
    uint64_t index = hashes->is_outvoted ? hashes->judged_index : find_dispute(r, member);
    if (!index || !is_relevant(r, member)) continue;
    unsigned group = hashes->is_outvoted ? OUTVOTED : DISPUTED;
    neap_text_add(&names[group], "%s%s", names[group].len ? ", " : labels[group], member->name);
    difference.count++;
    difference.id += member->storage << group;
    latest = neap_max(latest, index);
  }
  raft_each_member (r, voter) {
    uint32_t votes = count_votes(r, latest, hash_at(&voter->progress.hashes, latest));
    if (!voter->is_voter || votes <= r->voters.count / 2) continue;
    neap_text_add(
      &names[AGREEING], "%s%s", names[AGREEING].len ? ", " : labels[AGREEING], voter->name);
  }
  struct neap_text text = neap_text_of(difference.text, sizeof difference.text);
  if (latest)
    neap_text_add(&text, "the replicas differ at index %" PRIu64 "%s%s%s", latest,
      buffers[OUTVOTED], buffers[DISPUTED], buffers[AGREEING]);
  return difference;
}

static void judge_all(struct raft *r)
{
  struct raft_hashes *own = &r->self->progress.hashes;
  *own = r->state.hashes;
  raft_each_member (r, member) judge(r, member);
  accept_verdict(r, own->judged_index, own->is_outvoted);
  struct raft_difference difference = find_difference(r);
  /* A new leader has no hashes of other members until they repeat HASHES. Meanwhile it keeps the
   * difference that the previous leader reported, which would otherwise vanish and reappear. */
  bool is_new = raft_now(r) - r->compare.term_began_at < 2 * r->election_timeout;
  if (!is_new || !r->compare.difference.count) accept_difference(r, &difference);
}

/* ---- Messages ---- */

/* Sends a VERDICT as the leader, and otherwise HASHES. */
static void send_to(struct raft *r, struct raft_member *to)
{
  const struct raft_difference *difference = &r->compare.difference;
  uint8_t bytes[RAFT_MAX_HASHES_BYTES];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  struct neap_raft_hdr hdr = {.type = NEAP_RAFT_HASHES};
  if (r->role == RAFT_LEADER) {
    hdr.type = NEAP_RAFT_VERDICT;
    neap_write_clong(&out, to->progress.hashes.judged_index);
    neap_write_u8(&out, to->progress.hashes.is_outvoted);
    neap_write_u16(&out, (uint16_t)difference->count);
    neap_write_u64(&out, difference->id);
    neap_write_bytes(&out, difference->text, strlen(difference->text));
  } else {
    raft_write_hashes(&out, &r->state.hashes);
  }
  NEAP_ASSERT(!out.full);
  raft_send(r, to, hdr, (struct neap_slice){bytes, (uint32_t)(out.at - bytes)});
}

/* Handles a VERDICT of the current term. */
bool raft_compare_on_verdict(struct raft *r, struct neap_slice body)
{
  struct neap_reader in = neap_reader_of(body.at, body.len);
  uint64_t index = neap_read_clong(&in);
  bool is_outvoted = neap_read_u8(&in);
  struct raft_difference difference = {.count = neap_read_u16(&in)};
  difference.id = neap_read_u64(&in);
  if (in.fault) return false;
  struct neap_text text = neap_text_of(difference.text, sizeof difference.text);
  neap_text_add_printable(&text, in.at, neap_reader_remaining(&in));
  if (index <= r->machine.index + r->machine.jump) accept_verdict(r, index, is_outvoted);
  accept_difference(r, &difference);
  return true;
}

/* Handles HASHES of the current term. New hashes are judged within a heartbeat interval rather than
 * at once, so that one pass covers all the members that have taken the same snapshot. */
bool raft_compare_on_hashes(struct raft *r, struct raft_progress *p, struct neap_slice body)
{
  struct neap_reader in = neap_reader_of(body.at, body.len);
  struct raft_hashes hashes;
  raft_read_hashes(&in, &hashes);
  if (in.fault) return false;
  /* No member is ahead of the leader's log. The sender's index can only seem so if the sender has
   * applied a JUMP entry and this leader has not. Ignore the message; the sender repeats it. */
  if (hashes.judged_index > r->log.last + r->machine.jump + 1) return true;
  if (memcmp(hashes.levels, p->hashes.levels, sizeof hashes.levels))
    r->compare.due = neap_min(r->compare.due, raft_now(r) + r->heartbeat_interval);
  memcpy(p->hashes.levels, hashes.levels, sizeof hashes.levels);
  if (hashes.judged_index > p->hashes.judged_index) p->hashes = hashes;
  p->has_minority_state |= p->hashes.is_outvoted;
  p->has_hashes = true;
  return true;
}

/* Sends the messages that are due, and warns when this member's verdict changes. */
void raft_compare_advance(struct raft *r)
{
  if (r->leader && r->compare.term != r->state.term) {
    r->compare.term = r->state.term;
    r->compare.due = r->compare.term_began_at = raft_now(r);
  }
  if (r->leader && raft_now(r) >= r->compare.due) {
    r->compare.due = raft_now(r) + r->election_timeout;
    if (r->role == RAFT_LEADER) {
      judge_all(r);
      raft_each_member (r, member)
        if (member->progress.has_hashes) send_to(r, member);
    } else if (r->state.snapshot_index || r->snapshot.has_hash) {
      send_to(r, r->leader);
    }
  }
  bool is_outvoted = r->state.hashes.is_outvoted;
  if (is_outvoted == r->metrics.outvoted) return;
  /* Receiving the leader's snapshot resets this member's hashes, which clears is_outvoted. The
   * application still has the wrong state until it installs the snapshot, so the metric waits. */
  if (!is_outvoted && r->snapshot.needs_install) return;
  r->metrics.outvoted = is_outvoted;
  neap_warn(&r->layer, NULL, "the state of %s is %s outvoted", r->state.name,
    is_outvoted ? "now" : "no longer");
}
