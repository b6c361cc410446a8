/* Terms, elections (3.4) and the transfer of leadership (3.10).
 *
 * A member first asks whether it would win (PreVote, 9.6), and members that hear a leader say no.
 * Its term therefore increases only if a majority lacks a leader. All messages carry the sender's
 * actual term, so a PREVOTE is about the next one. Only grants are answered, and requests are
 * repeated at each tick. A leader that no majority answers steps down (6.2).
 *
 * A vote takes a sync, which can outlast election_timeout. A candidate therefore counts the votes
 * of its term even while it asks about the next. */

#include "layers/raft/raft.h"

/* A leaving leader waits this many ticks for its successor, which needs two syncs. */
enum { LEAVE_TICKS = 5 };

/* Returns how long to wait for disks whose syncs take about `sync_time`. Two members in turn may
 * each have to finish one sync and make another. The limit, a guess, applies after a hang. */
uint64_t raft_disk_allowance(const struct raft *r, uint64_t sync_time)
{
  enum { SYNCS = 4, MAX_TIMEOUTS = 30 };
  return neap_min(SYNCS * sync_time, MAX_TIMEOUTS * r->election_timeout);
}

static void restart_timer(struct raft *r)
{
  neap_timer_start(&r->layer, &r->election_timer,
    r->election_timeout + neap_layer_random(&r->layer, r->election_timeout));
}

/* Campaigns soon, because there is probably no leader. The delay makes a split vote unlikely. */
void raft_election_hurry(struct raft *r)
{
  uint64_t delay = r->voters.count > 1 ? neap_layer_random(&r->layer, r->heartbeat_interval) : 0;
  neap_timer_reduce(&r->layer, &r->election_timer, delay);
}

static void set_role(struct raft *r, enum raft_role role, struct raft_member *leader)
{
  r->role = role;
  r->leading.successor = NULL;
  raft_each_member (r, member) member->has_granted = member == r->self;
  if (role != RAFT_PRECANDIDATE)
    raft_each_member (r, member) member->has_voted = false;
  if (leader) r->following.voted_at = 0;
  if (role == RAFT_LEADER)
    neap_timer_stop(&r->election_timer);
  else if (!r->election_timer.armed)
    restart_timer(r);
  if (leader == r->leader) return;
  r->leader = leader;
  raft_each_member (r, member) raft_stream_cancel(member);
  if (role == RAFT_LEADER) raft_snapshot_stop_receiving(r);
  raft_client_on_leader(r);
}

/* Enters a higher term as a follower. */
void raft_election_on_term(struct raft *r, uint64_t term)
{
  NEAP_ASSERT(term > r->state.term);
  r->state.term = term;
  r->state.vote = 0;
  raft_log_promise(r);
  memset(&r->following, 0, sizeof r->following);
  raft_each_member (r, member) raft_stream_discard(r, member);
  set_role(r, RAFT_FOLLOWER, NULL);
}

/* Notes a message from the leader of the current term. */
void raft_election_on_leader(struct raft *r, struct raft_member *leader)
{
  if (r->leader != leader) set_role(r, RAFT_FOLLOWER, leader);
  r->following.heard_at = raft_now(r);
  r->following.has_paused = false;
  restart_timer(r);
}

/* Takes a hint that `member` has crashed, or has no leader. A false hint costs only a PREVOTE. */
void raft_election_on_gone(struct raft *r, struct raft_member *member)
{
  if (member != r->leader || member == r->self) return;
  set_role(r, RAFT_FOLLOWER, NULL);
  raft_election_hurry(r);
}

/* Takes a hint that the process of `peer` has ended. */
void raft_election_on_port_refused(struct raft *r, const struct neap_peer *peer)
{
  raft_each_member (r, member) {
    if (member->peer != peer) continue;
    member->progress.is_port_closed = true;
    raft_election_on_gone(r, member);
  }
}

/* Notes that this member has not run for a while, so that it does not blame the others for their
 * silence. All members pause together if the application's snapshots block the event loop. */
void raft_election_on_pause(struct raft *r, uint64_t length)
{
  if (length < r->election_timeout / 2) return;
  raft_each_member (r, member)
    member->progress.acked_at = neap_min(member->progress.acked_at + length, raft_now(r));
  if (r->role == RAFT_LEADER || !r->leader || r->following.has_paused) return;
  r->following.has_paused = true; /* Repeated pauses must not prevent an election. */
  restart_timer(r);
}

/* ---- Campaigning ---- */

/* A voter whose removal is uncommitted may be the only one that can commit it (4.2.2). */
static bool may_campaign(const struct raft *r)
{
  return !r->is_leaving && (r->self->is_voter || (r->was_voter && r->voters_index > r->commit));
}

static void request_votes(struct raft *r)
{
  struct neap_raft_hdr hdr = {r->role == RAFT_CANDIDATE ? NEAP_RAFT_VOTE : NEAP_RAFT_PREVOTE,
    .index = r->log.last, .log_term = r->log.last_term};
  raft_each_member (r, member) {
    bool has_answered = r->role == RAFT_CANDIDATE ? member->has_voted : member->has_granted;
    if (member->is_voter && !has_answered) raft_send(r, member, hdr, (struct neap_slice){0});
  }
}

static void become_candidate(struct raft *r)
{
  raft_election_on_term(r, r->state.term + 1);
  r->state.vote = r->state.storage;
  r->metrics.elections++;
  set_role(r, RAFT_CANDIDATE, NULL);
  r->self->has_voted = true;
  r->following.voted_at = raft_now(r);
  restart_timer(r);
  request_votes(r);
}

static void become_precandidate(struct raft *r)
{
  set_role(r, RAFT_PRECANDIDATE, NULL);
  r->campaign_began_at = raft_now(r);
  request_votes(r);
}

/* Returns true if this member has voted, and its vote or those of others may still await a sync. */
static bool awaits_votes(const struct raft *r)
{
  if (!r->following.voted_at) return false;
  return !raft_is_state_durable(r) ||
         raft_now(r) - r->following.voted_at < raft_disk_allowance(r, r->log.last_sync_time);
}

static void on_election_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct raft *r = (struct raft *)layer;
  restart_timer(r);
  neap_stack_ready(layer->stack);
  if (awaits_votes(r)) return;
  if (may_campaign(r))
    become_precandidate(r);
  else
    set_role(r, RAFT_FOLLOWER, NULL);
}

void raft_election_open(struct raft *r)
{
  neap_timer_init_background(&r->layer, &r->election_timer, on_election_timeout);
  raft_election_hurry(r);
}

/* ---- Voting ---- */

/* Returns true if the candidate's log is at least as up to date as this member's (3.6.1). */
static bool is_up_to_date(const struct raft *r, const struct neap_raft_hdr *hdr)
{
  if (hdr->log_term != r->log.last_term) return hdr->log_term > r->log.last_term;
  return hdr->index >= r->log.last;
}

static bool hears_leader(const struct raft *r)
{
  if (r->role == RAFT_LEADER) return true;
  return r->leader && raft_now(r) - r->following.heard_at < r->election_timeout;
}

static void grant(struct raft *r, struct raft_member *candidate, enum neap_raft_type type)
{
  raft_send(r, candidate, (struct neap_raft_hdr){.type = (uint8_t)type}, (struct neap_slice){0});
}

static void on_prevote_request(
  struct raft *r, struct raft_member *candidate, const struct neap_raft_hdr *hdr)
{
  if (hears_leader(r)) return;
  if (awaits_votes(r)) return;
  if (is_up_to_date(r, hdr)) {
    grant(r, candidate, NEAP_RAFT_PREVOTE_OK);
  } else if (r->role == RAFT_FOLLOWER && !may_campaign(r) && !r->is_leaving) {
    /* This learner is a voter only in the candidate's older log. The candidate may need its vote,
     * and may itself block all other voters. Only this member can then win and repair that log. */
    restart_timer(r);
    become_precandidate(r);
  }
}

static void on_vote_request(
  struct raft *r, struct raft_member *candidate, const struct neap_raft_hdr *hdr)
{
  /* The vote may be split, so do not wait a whole timeout. With slow answers, the shorter random
   * delay would not separate the candidates, and they would meet again in each term. */
  uint64_t answer_time = r->prevote_time + raft_disk_allowance(r, r->log.last_sync_time);
  if (r->role == RAFT_CANDIDATE && r->prevote_time < r->election_timeout / 8)
    neap_timer_reduce(&r->layer, &r->election_timer,
      r->heartbeat_interval + answer_time + neap_layer_random(&r->layer, r->election_timeout / 4));
  if (r->state.vote && r->state.vote != candidate->storage) return;
  if (!is_up_to_date(r, hdr)) return;
  if (!r->state.vote) raft_log_promise(r);
  if (!r->state.vote && !r->leader) r->following.voted_at = raft_now(r);
  r->state.vote = candidate->storage;
  if (r->role == RAFT_PRECANDIDATE) set_role(r, RAFT_FOLLOWER, NULL);
  restart_timer(r);
  grant(r, candidate, NEAP_RAFT_VOTE_OK);
}

/* Handles a message about elections in the current term. A member answers even if it does not know
 * that it is a voter, because the entry that says so may not have reached it (4.1). */
void raft_election_receive(
  struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr)
{
  if (hdr->type == NEAP_RAFT_PREVOTE) on_prevote_request(r, from, hdr);
  if (hdr->type == NEAP_RAFT_VOTE) on_vote_request(r, from, hdr);
  if (hdr->type == NEAP_RAFT_PREVOTE_OK && r->role == RAFT_PRECANDIDATE) from->has_granted = true;
  if (hdr->type == NEAP_RAFT_VOTE_OK && r->self->has_voted) from->has_voted = true;
  if (hdr->type == NEAP_RAFT_TIMEOUT_NOW && from == r->leader && may_campaign(r))
    become_candidate(r);
}

/* ---- Giving up leadership ---- */

static uint64_t inverted_sync_time(const struct raft_member *member)
{
  return UINT64_MAX - member->progress.sync_time;
}

/* Returns election_timeout plus the allowance for the disks of the fastest majority. */
uint64_t raft_disk_timeout(const struct raft *r)
{
  return r->election_timeout +
         raft_disk_allowance(r, UINT64_MAX - raft_quorum(r, inverted_sync_time));
}

/* Starts a transfer to `successor`, or if that is NULL, to the voter with the longest log. The
 * leader accepts no proposals meanwhile. Returns false if there is no such useful voter. */
bool raft_election_transfer(struct raft *r, struct raft_member *successor)
{
  struct raft_member *best = NULL;
  raft_each_member (r, member) {
    if (member == r->self || !raft_member_is_useful(r, member)) continue;
    if (successor && member != successor) continue;
    if (member->progress.has_minority_state) continue;
    const struct raft_progress *p = &member->progress;
    if (!best || p->match > best->progress.match ||
        (p->match == best->progress.match && p->acked_at > best->progress.acked_at))
      best = member;
  }
  r->leading.successor = best;
  r->leading.is_successor_told = false;
  r->leading.transfer_until =
    raft_now(r) + (r->is_leaving ? LEAVE_TICKS * r->heartbeat_interval : raft_disk_timeout(r));
  return best;
}

/* Starts to leave. A leader first drains its log, and then transfers its role. */
void raft_election_on_leave(struct raft *r)
{
  r->is_leaving = true;
  r->drain.until = raft_now(r) + r->election_timeout;
}

/* Returns true if all reachable followers have the entries up to drain.index, and know that they
 * are committed. */
static bool is_commit_known(const struct raft *r)
{
  raft_each_member (r, member) {
    const struct raft_progress *p = &member->progress;
    if (member == r->self || p->is_port_closed || !raft_member_is_responsive(r, member)) continue;
    if (p->acked_round < r->drain.round || p->match < r->drain.index) return false;
  }
  return true;
}

/* When a whole cluster stops, no later leader may be there to tell a follower that its proposals
 * are committed. A leaving leader therefore serves on until its whole log is committed and the
 * followers know that. Their waiting proposals precede their answers, and so are included. A steady
 * load never lets the log drain, hence the time limit. */
static void advance_drain(struct raft *r)
{
  if (raft_now(r) >= r->drain.until) r->drain.until = 0;
  if (!r->drain.until || r->commit < r->log.last) return;
  if (r->drain.index != r->commit) {
    r->drain.index = r->commit;
    r->drain.round = r->leading.broadcast_round = ++r->leading.round;
  }
  if (is_commit_known(r)) r->drain.until = 0;
}

/* Returns true if this leader may leave, or is no voter and has committed what only it could. */
static bool must_resign(const struct raft *r)
{
  uint64_t last_needed = neap_max(r->voters_index, r->leading.first_index);
  if (r->is_leaving) return !r->drain.until;
  return !r->self->is_voter && r->commit >= last_needed;
}

static void advance_transfer(struct raft *r)
{
  if (must_resign(r) && !r->leading.successor && !raft_election_transfer(r, NULL))
    set_role(r, RAFT_FOLLOWER, NULL);
  /* A member whose state differs still campaigns, because it may have the only complete log. */
  if (r->role == RAFT_LEADER && r->self->progress.has_minority_state && !r->leading.successor)
    raft_election_transfer(r, NULL);
  struct raft_member *successor = r->leading.successor;
  if (!successor || r->leading.is_successor_told || successor->progress.match < r->log.last) return;
  r->leading.is_successor_told = true;
  grant(r, successor, NEAP_RAFT_TIMEOUT_NOW);
}

static uint64_t acked_at(const struct raft_member *member)
{
  return member->progress.acked_at;
}

static void tick_as_leader(struct raft *r)
{
  r->self->progress.acked_at = raft_now(r);
  r->self->progress.sync_time = raft_log_sync_time(r);
  r->leading.is_successor_told = false;
  bool has_majority = raft_now(r) - raft_quorum(r, acked_at) < r->election_timeout;
  bool has_failed = r->leading.successor && raft_now(r) >= r->leading.transfer_until;
  if (has_failed) r->leading.successor = NULL;
  /* The others commit without this member's disk, but only until its unsettled entries are full.
   * Another leader helps only if their disks are much faster. */
  bool is_disk_slow =
    r->commit > r->log.durable.index && raft_now(r) - r->log.sync_began_at > raft_disk_timeout(r);
  if (!has_majority || (has_failed && must_resign(r)))
    set_role(r, RAFT_FOLLOWER, NULL);
  else if (is_disk_slow && !r->leading.successor)
    raft_election_transfer(r, NULL);
}

void raft_election_tick(struct raft *r)
{
  if (r->role == RAFT_LEADER)
    tick_as_leader(r);
  else if (r->role != RAFT_FOLLOWER && raft_is_state_durable(r))
    request_votes(r);
}

static uint64_t has_granted(const struct raft_member *member)
{
  return member->has_granted;
}

static uint64_t has_voted(const struct raft_member *member)
{
  return member->has_voted;
}

/* Counts the votes, and continues a transfer. */
void raft_election_advance(struct raft *r)
{
  if (r->role == RAFT_PRECANDIDATE && raft_quorum(r, has_granted) && !raft_quorum(r, has_voted)) {
    r->prevote_time = raft_now(r) - r->campaign_began_at;
    become_candidate(r);
  }
  if (r->self->has_voted && raft_is_state_durable(r) && raft_quorum(r, has_voted)) {
    set_role(r, RAFT_LEADER, r->self);
    raft_leader_begin(r);
  }
  if (r->role != RAFT_LEADER) return;
  advance_drain(r);
  advance_transfer(r);
}
