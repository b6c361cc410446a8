/* The members that raft knows, and which of them vote.
 *
 * Founding. A member that has no cluster needs a list of voters, even for a cluster of one, because
 * silence cannot show that it is alone. The listed voters tell each other their storage ids in
 * HELLO. One that knows them all durably accepts that set, once, and its hash is the id of the
 * cluster. It joins the cluster when all have accepted the same set, or another member has joined.
 * A voter that has joined never accepts a set again, so voters that have lost their disks cannot
 * found a second cluster while one of the list has not. Nor do they if another member answers their
 * HELLO within FOUNDING_TICKS. Those ticks do not count while another member has been heard, but
 * has not answered HELLO. A member that a cluster has named as a voter founds no other, whatever
 * its own list is. It stores that fact, because the cluster may be silent later.
 *
 * Joining. A cluster answers the HELLO of any other member with CLUSTER, which says whether it has
 * ever had the voters that the member lists, or is about to grow to them. Only then does the member
 * follow its leader.
 *
 * Changes. The leader adds or removes one voter at a time, so that the majorities of consecutive
 * configurations overlap (4.1). It first commits an entry of its own term, which rules out a
 * competing change by an earlier leader (Ongaro, "bug in single-server membership changes", 2015).
 * A change takes effect when it is appended, and stops the cluster if the new voters have no
 * majority. The leader therefore first waits until such a majority has answered a new round.
 * The next leader can undo an appended change, so only its commit is reported as a success.
 *
 * A leader that has a list adds only a voter that the list names. Otherwise the founder of a
 * cluster that has grown could lose its disk, and found another with the old list. Founding needs
 * the same list at all listed members, and the leader that added the voter has a longer one.
 */

#include "base/alloc.h"
#include "base/input.h"
#include "base/text.h"
#include "layers/raft/raft.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

enum {
  LEARNER_TIMEOUTS = 10, /* A learner is forgotten after this many silent election timeouts. */
  ELECTION_TIMEOUTS = 3, /* An election takes fewer, even with a split vote. */
  /* A founder first sends HELLO at this many ticks, in case its list is outdated and the cluster
   * has other voters now. A guess, which allows for loss without a noticeable delay. */
  FOUNDING_TICKS = 5,
  NAMES_TEXT = RAFT_MAX_VOTERS * NEAP_NAME_MAX,
};

/* Quotes, brackets, semicolons and comments are the remains of a list in another syntax. */
static bool is_valid_name(const char *name)
{
  return *name != '#' && !strpbrk(name, "'`()[]{};") && !neap_input_has_quotes(name);
}

static bool parse_names(const char *text, struct raft_voters *voters)
{
  voters->count = 0;
  size_t len;
  for (const char *item; (item = neap_input_next_item(&text, &len));) {
    char name[NEAP_NAME_MAX] = {0};
    if (len >= sizeof name || !is_valid_name(memcpy(name, item, len))) return false;
    if (!raft_voters_add(voters, name, 0)) return false;
  }
  return true;
}

/* Validates the parameter `voters`. */
const char *raft_voters_validate(const char *text)
{
  struct raft_voters voters;
  if (parse_names(text, &voters)) return NULL;
  return "up to 9 different member names without quotes, brackets, semicolons or comments, such as "
         "ann,bob,cho";
}

static const char *format_names(const struct raft_voters *voters, char buffer[NAMES_TEXT])
{
  struct neap_text text = neap_text_of(buffer, NAMES_TEXT);
  for (uint32_t i = 0; i < voters->count; i++)
    neap_text_add(&text, "%s%s", i ? "," : "", voters->list[i].name);
  return buffer;
}

/* ---- Members ---- */

static struct raft_member *find_member(const struct raft *r, const char *name, uint64_t storage)
{
  raft_each_member (r, member)
    if (member->storage == storage && !strcmp(member->name, name)) return member;
  return NULL;
}

static struct raft_member *add_member(struct raft *r, const char *name, uint64_t storage)
{
  struct raft_member *member = neap_calloc(1, sizeof *member);
  strcpy(member->name, name);
  member->storage = storage;
  raft_leader_reset_progress(r, member);
  neap_link_insert_before(&r->members, &member->link);
  r->member_count++;
  return member;
}

static void remove_member(struct raft *r, struct raft_member *member)
{
  neap_link_remove(&member->link);
  neap_peer_unref(member->peer);
  raft_stream_close(r, member);
  free(member);
  r->member_count--;
}

/* Records that a message has arrived, and returns its sender, or NULL if the table is full. */
struct raft_member *raft_member_heard(struct raft *r, struct neap_peer *peer, uint64_t storage)
{
  struct raft_member *member = find_member(r, peer->name, storage);
  if (!member && r->member_count >= RAFT_MAX_MEMBERS) return NULL;
  if (!member) member = add_member(r, peer->name, storage);
  /* A delayed packet from before the member's restart must not bring back its old address. */
  if (member->peer && member->peer != peer &&
      member->peer == neap_peer_find_named(r->layer.stack, peer->name))
    return member;
  neap_peer_ref(peer);
  neap_peer_unref(member->peer);
  member->peer = peer;
  member->heard_at = raft_now(r);
  return member;
}

/* Returns true if this leader has recently had an ack from `member`, or is that member. */
bool raft_member_is_responsive(const struct raft *r, const struct raft_member *member)
{
  const struct raft_progress *p = &member->progress;
  return member == r->self || (p->acked_round && raft_now(r) - p->acked_at < r->election_timeout);
}

/* Returns the highest value that a majority of the voters has reached. */
uint64_t raft_quorum(const struct raft *r, uint64_t (*value)(const struct raft_member *))
{
  uint64_t values[RAFT_MAX_VOTERS] = {0}; /* In descending order. */
  uint32_t count = 0;
  raft_each_member (r, member) {
    if (!member->is_voter) continue;
    uint32_t at = count++;
    for (; at && values[at - 1] < value(member); at--) values[at] = values[at - 1];
    values[at] = value(member);
  }
  NEAP_ASSERT(count == r->voters.count);
  return values[count / 2];
}

void raft_voters_parse_list(struct raft *r)
{
  parse_names(r->voters_text, &r->listed);
}

void raft_voters_open(struct raft *r)
{
  bool has_new_list = raft_names_hash(&r->state.founders) != raft_names_hash(&r->listed);
  if (!r->state.cluster && r->state.founders.count && has_new_list)
    raft_log_new_identity(r); /* It has no entries, but one id may accept only one set. */
  r->self = add_member(r, r->state.name, r->state.storage);
}

void raft_voters_close(struct raft *r)
{
  while (r->member_count) remove_member(r, (struct raft_member *)r->members.next);
}

/* ---- Configurations ---- */

static void set_voters(struct raft *r, uint64_t index, const struct raft_voters *voters)
{
  r->voters = *voters;
  r->voters_index = index;
  r->was_voter = r->self->is_voter;
  r->is_voters_checked = false;
  raft_each_member (r, member) member->is_voter = false;
  for (const struct raft_voter *v = voters->list; v < voters->list + voters->count; v++) {
    struct raft_member *member = find_member(r, v->name, v->storage);
    if (!member) member = add_member(r, v->name, v->storage);
    member->is_voter = true;
  }
}

/* If the entry at `index` is a configuration, makes it the latest. */
void raft_voters_adopt(struct raft *r, uint64_t index, const struct raft_entry *entry)
{
  if (entry->kind != RAFT_ENTRY_VOTERS) return;
  struct raft_voters voters;
  struct neap_reader in = neap_reader_of(entry->payload.at, entry->payload.len);
  raft_read_voters(&in, &voters);
  set_voters(r, index, &voters);
  raft_lists_add(&r->lists, raft_names_hash(&voters));
}

/* Finds the latest configuration again, after the log has lost entries. */
void raft_voters_reload(struct raft *r)
{
  struct raft_entry entry;
  set_voters(r, r->machine.index, &r->machine.voters);
  r->lists = r->machine.lists;
  for (uint64_t i = r->machine.index + 1; i <= r->log.last && raft_log_entry(r, i, &entry); i++)
    raft_voters_adopt(r, i, &entry);
}

static void append_voters(struct raft *r, const struct raft_voters *voters)
{
  uint8_t bytes[RAFT_MAX_VOTERS_BYTES];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  raft_write_voters(&out, voters);
  raft_log_append(r, &(struct raft_entry){RAFT_ENTRY_VOTERS, r->state.term,
                       .payload = {bytes, (uint32_t)(out.at - bytes)}});
}

static void warn_of_new_storage(struct raft *r)
{
  neap_warn(&r->layer, NULL,
    "'%s' cannot vote, because the cluster does not know its storage: the data directory is new "
    "or an older copy, or two processes have this name; to replace the voter, remove it and add it "
    "again with remove_voter and add_voter at the leader",
    r->state.name);
}

/* Tests whether this member's list names all current voters, and perhaps future ones. */
bool raft_voters_are_listed(const struct raft *r)
{
  for (uint32_t i = 0; i < r->voters.count; i++)
    if (!raft_voters_find(&r->listed, r->voters.list[i].name)) return false;
  return r->voters.count > 0;
}

/* Warns if the current voters are not what the operator seems to expect. */
static void check_voters(struct raft *r)
{
  char actual[NAMES_TEXT], listed[NAMES_TEXT];
  r->is_voters_checked = true;
  if (!r->self->is_voter && raft_voters_find(&r->voters, r->state.name)) warn_of_new_storage(r);
  if (!r->listed.count) return;
  if (strcmp(format_names(&r->voters, actual), format_names(&r->listed, listed)))
    neap_warn(&r->layer, NULL, "the voters are %s, but NEAP_VOTERS (raft.voters) lists %s; %s",
      actual, listed,
      raft_voters_are_listed(r)
        ? "add the others with add_voter at the leader, or take them off the list"
        : "update it, because the listed members would found a second cluster if they all lost "
          "their storage");
}

/* Lists some of the members that this one has heard, but that are not listed as voters. */
static const char *format_strangers(const struct raft *r, char buffer[NAMES_TEXT])
{
  struct raft_voters strangers = {0};
  const struct neap_peer *peer;
  for (uint32_t slot = 0; (peer = neap_peers_next_heard(r->layer.stack, &slot)); slot++)
    if (*peer->name && !raft_voters_find(&r->listed, peer->name))
      raft_voters_add(&strangers, peer->name, 0);
  return format_names(&strangers, buffer);
}

static void warn_of_missing_founders(struct raft *r)
{
  struct raft_voters missing = {0};
  char missing_names[NAMES_TEXT], strangers[NAMES_TEXT];
  for (uint32_t i = 0; i < r->listed.count; i++)
    if (!r->founders[i].storage) raft_voters_add(&missing, r->listed.list[i].name, 0);
  if (!missing.count || r->state.founders.count || !neap_may_warn(&r->voter_warnings, raft_now(r)))
    return;
  format_strangers(r, strangers);
  neap_warn(&r->layer, NULL,
    "this member has no data%s, and needs a leader, or all listed voters to found a new cluster; "
    "waiting for %s%s%s",
    raft_voters_find(&r->listed, r->state.name) ? "" : " and is not listed as a voter",
    format_names(&missing, missing_names), *strangers ? "; it hears instead " : "", strangers);
}

static void warn_of_naming_cluster(struct raft *r)
{
  neap_warn(&r->layer, NULL,
    "founding no cluster, because cluster %016" PRIx64 " has named '%s' as a voter; to join it, "
    "start its voters and list them in NEAP_VOTERS (raft.voters); a separate cluster needs a new "
    "directory and its own NEAP_CLUSTER_LABEL",
    r->state.named_by, r->state.name);
}

static void warn_of_seen_cluster(struct raft *r)
{
  char actual[NAMES_TEXT], listed[NAMES_TEXT];
  format_names(&r->seen.voters, actual);
  if (r->seen.knows_list)
    neap_warn(&r->layer, NULL,
      "this member has no data and cannot vote; it waits for a leader of cluster %016" PRIx64
      "; keep the directories of %s and its other members, which may hold the last copy; if most "
      "of the voters %s are lost for good, see `neap help recover`",
      r->seen.cluster, r->seen.member, actual);
  else
    neap_warn(&r->layer, NULL,
      "not joining cluster %016" PRIx64 ", which has other voters; if this member belongs to it, "
      "set NEAP_VOTERS (raft.voters) to %s instead of %s",
      r->seen.cluster, actual, format_names(&r->listed, listed));
}

/* Returns true if the transport has reached a member that has not yet shown whether it belongs to a
 * cluster. Loss and handshakes delay that. The wait is limited, because the member may have failed.
 * One cluster's answer does not end it, because a second cluster may share the network. This layer
 * has state only for the peers that have said that they have no cluster. */
static bool is_awaiting_answer(const struct raft *r)
{
  struct neap_stack *stack = r->layer.stack;
  uint64_t waited = raft_now(r) - r->self->heard_at;
  if (waited > ELECTION_TIMEOUTS * r->election_timeout) return false;
  if (stack->transport.is_tentative || raft_now(r) < stack->transport.answer_due_at) return true;
  if (stack->sealer && stack->sealer->has_handshake(stack->sealer)) return true;
  return neap_peers_heard_stranger(&r->layer);
}

/* Forgets silent learners, sooner if the table is full, and gives the warnings that are due. */
void raft_voters_tick(struct raft *r)
{
  uint64_t timeouts = r->member_count < RAFT_MAX_MEMBERS ? LEARNER_TIMEOUTS : 1;
  neap_list_each (struct raft_member, member, &r->members) {
    if (!member->is_voter && member != r->self && member != r->leader &&
        member != r->leading.successor &&
        raft_now(r) - member->heard_at > timeouts * r->election_timeout)
      remove_member(r, member);
  }
  bool is_current = r->leader && r->commit >= neap_max(r->voters_index, r->following.commit);
  if (is_current && r->commit && !r->is_voters_checked) check_voters(r);
  if (raft_now(r) - r->seen.heard_at > LEARNER_TIMEOUTS * r->election_timeout)
    memset(&r->seen, 0, sizeof r->seen);
  if (r->state.cluster) return;
  bool is_listed = raft_voters_find(&r->listed, r->state.name);
  if (is_listed && r->founding_ticks < FOUNDING_TICKS && raft_is_state_durable(r)) {
    if (!is_awaiting_answer(r)) r->founding_ticks++;
    r->hello_limit = (struct neap_rate_limit){0};
  }
  /* A leader, or the answer of a more likely cluster, normally follows soon. */
  if (r->seen.cluster && raft_now(r) - r->seen.since > r->election_timeout &&
      neap_may_warn(&r->seen_warnings, raft_now(r)))
    warn_of_seen_cluster(r);
  if (r->seen.knows_list || (!is_listed && (r->seen.cluster || r->state.named_by))) return;
  uint64_t waited = raft_now(r) - r->self->heard_at;
  if (!r->state.named_by) {
    if (waited > LEARNER_TIMEOUTS * r->election_timeout) warn_of_missing_founders(r);
  } else if (waited > r->election_timeout && neap_may_warn(&r->voter_warnings, raft_now(r))) {
    warn_of_naming_cluster(r);
  }
}

/* ---- Founding ---- */

static uint64_t accepted_set(const struct raft *r)
{
  return r->state.founders.count ? raft_voters_hash(&r->state.founders) : 0;
}

static void join_cluster(struct raft *r, uint64_t cluster)
{
  NEAP_ASSERT(!r->state.cluster && !r->log.last);
  r->layer.stack->names.scope = r->state.cluster = cluster;
  r->state.named_by = 0;
  r->state.term = 1;
  raft_log_promise(r);
  if (cluster != accepted_set(r)) return;
  append_voters(r, &r->state.founders); /* All founders write the same first entry. */
  raft_election_hurry(r);
}

static void on_founder_hello(
  struct raft *r, struct neap_peer *from, const struct neap_raft_hdr *hdr)
{
  char names[NAMES_TEXT];
  const struct raft_voter *listed = raft_voters_find(&r->listed, from->name);
  neap_peer_state(&r->layer, from); /* See is_awaiting_answer(). */
  if (!listed) return;
  if (hdr->listed != raft_names_hash(&r->listed)) {
    r->metrics.foreign++;
    if (neap_may_warn(&r->member_warnings, raft_now(r)))
      neap_warn(&r->layer, from,
        "cannot found the cluster: NEAP_VOTERS (raft.voters) is %s here, but differs at %s",
        format_names(&r->listed, names), from->name);
    return;
  }
  size_t i = (size_t)(listed - r->listed.list);
  if (!r->founders[i].storage) r->hello_limit = (struct neap_rate_limit){0};
  r->founders[i].storage = hdr->storage;
  r->founders[i].accepted = hdr->accepted;
  if (hdr->accepted && accepted_set(r) && hdr->accepted != accepted_set(r) &&
      neap_may_warn(&r->member_warnings, raft_now(r)))
    neap_warn(&r->layer, from,
      "cannot found the cluster: a voter has lost its storage meanwhile, or two processes have one "
      "name; this member has no entries, so stop all that log this warning, and start only those "
      "with new directories");
}

/* Handles a message while this member belongs to no cluster. It may join one as a result. */
void raft_founding_receive(struct raft *r, struct neap_peer *from, const struct neap_raft_hdr *hdr)
{
  bool is_from_leader = hdr->type == NEAP_RAFT_APPEND || hdr->type == NEAP_RAFT_SNAPSHOT;
  bool is_admitted = hdr->cluster == r->seen.cluster && r->seen.knows_list;
  if (!hdr->cluster)
    on_founder_hello(r, from, hdr);
  else if (hdr->cluster == accepted_set(r) || (is_from_leader && is_admitted))
    join_cluster(r, hdr->cluster);
  else if (is_from_leader && hdr->cluster != r->seen.cluster)
    raft_send_hello(r, from); /* Its CLUSTER was lost, or another has replaced it. */
}

/* Returns how likely it is that the operator means a cluster: most if this member may join it, and
 * otherwise the more, the more of its voters are listed. */
static uint32_t rank_cluster(const struct raft *r, const struct raft_seen *seen)
{
  if (seen->knows_list) return RAFT_MAX_VOTERS + 1;
  uint32_t shared = 0;
  for (uint32_t i = 0; i < seen->voters.count; i++)
    if (raft_voters_find(&r->listed, seen->voters.list[i].name)) shared++;
  return shared;
}

/* Stops founding for good, because `cluster` has a voter with this member's name. */
static void give_up_founding(struct raft *r, uint64_t cluster)
{
  r->state.named_by = cluster;
  raft_log_promise(r);
  if (!accepted_set(r)) return;
  /* The other founders may still complete the accepted set, and must not get this member's vote. */
  raft_log_new_identity(r);
  r->self->storage = r->state.storage;
}

/* Handles CLUSTER. Of several clusters, this member remembers the most likely one. */
void raft_founding_on_cluster(struct raft *r, const struct neap_peer *from,
  const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  if (r->state.cluster) return;
  struct raft_seen seen = {hdr->cluster, .heard_at = raft_now(r), .since = raft_now(r),
    .knows_list = hdr->listed == raft_names_hash(&r->listed)};
  struct neap_reader in = neap_reader_of(body.at, body.len);
  raft_read_voters(&in, &seen.voters);
  if (in.fault) {
    r->metrics.malformed++;
    return;
  }
  if (!r->state.named_by && raft_voters_find(&seen.voters, r->state.name))
    give_up_founding(r, hdr->cluster);
  uint32_t rank = rank_cluster(r, &seen), previous_rank = rank_cluster(r, &r->seen);
  if (rank < previous_rank) return;
  if (rank == previous_rank && r->seen.cluster) seen.since = r->seen.since;
  strcpy(seen.member, from->name);
  r->seen = seen;
}

/* Accepts the set of founders, and joins their cluster, as soon as that is possible. */
void raft_founding_advance(struct raft *r)
{
  const struct raft_voter *self = raft_voters_find(&r->listed, r->state.name);
  if (r->state.cluster || r->state.named_by || !self) return;
  bool may_exist = r->seen.knows_list || r->founding_ticks < FOUNDING_TICKS;
  if (may_exist && !accepted_set(r)) return;
  struct raft_voters founders = r->listed;
  r->founders[self - r->listed.list].storage = r->state.storage;
  for (uint32_t i = 0; i < founders.count; i++)
    if (!(founders.list[i].storage = r->founders[i].storage)) return;
  if (!accepted_set(r)) {
    r->state.founders = founders;
    raft_log_promise(r);
    r->hello_limit = (struct neap_rate_limit){0};
  }
  uint64_t cluster = raft_voters_hash(&founders);
  r->founders[self - r->listed.list].accepted = accepted_set(r);
  for (uint32_t i = 0; i < founders.count; i++)
    if (r->founders[i].accepted != cluster) return;
  join_cluster(r, cluster);
}

/* ---- Operations ---- */

__attribute__((format(printf, 2, 3))) static int refuse(
  struct neap_result *result, const char *format, ...)
{
  va_list args;
  va_start(args, format);
  vsnprintf(result->error, sizeof result->error, format, args);
  va_end(args);
  return NEAP_REFUSED;
}

static bool is_changing(const struct raft *r)
{
  return r->commit < r->voters_index || r->leading.successor || r->change.round;
}

/* Returns 0 if this member may change the voters or the leader now. */
static int check_can_change(struct raft *r, struct neap_result *result)
{
  if (!r->leader) return refuse(result, "only the leader can do this, and there is none");
  if (r->role != RAFT_LEADER)
    return refuse(result, "only the leader, %s, can do this", r->leader->name);
  if (r->commit < r->leading.first_index)
    return refuse(result, "the leader has not committed an entry yet; try again");
  if (is_changing(r) || !r->self->is_voter)
    return refuse(result, "another change is in progress; try again");
  neap_stack_ready(r->layer.stack);
  return 0;
}

static const char *describe_unfit(const struct raft *r, const struct raft_member *member)
{
  enum raft_health health = raft_member_health(r, member);
  if (health == RAFT_HEALTHY && member->progress.has_minority_state) health = RAFT_OUTVOTED;
  raft_each_member (r, other) {
    bool is_successor = other != member && !strcmp(other->name, member->name);
    if (health == RAFT_SILENT && is_successor && raft_member_is_responsive(r, other))
      return "runs with new storage, so it cannot vote";
  }
  return raft_health_texts[health];
}

/* Returns 0 if `name` can join the voters, as far as the answers so far show, and adds it to
 * `voters`. */
static int plan_addition(
  const struct raft *r, const char *name, struct raft_voters *voters, struct neap_result *result)
{
  const struct raft_member *learner = NULL, *useless = NULL;
  uint32_t useful_count = 1; /* The learner. */
  if (raft_voters_find(voters, name))
    return refuse(result, "'%s' is a voter already; if its storage is new, remove it first", name);
  raft_each_member (r, member) {
    if (raft_member_is_useful(r, member))
      useful_count++;
    else if (member->is_voter)
      useless = member;
    if (strcmp(member->name, name) || !raft_member_is_responsive(r, member)) continue;
    if (learner) return refuse(result, "two processes have the name '%s'", name);
    learner = member;
  }
  if (!learner)
    return refuse(result,
      "no learner called '%s' is responding; start it first, with the same NEAP_VOTERS as the "
      "voters, which must name it",
      name);
  char listed[NAMES_TEXT];
  if (r->listed.count && !raft_voters_find(&r->listed, name))
    return refuse(result,
      "NEAP_VOTERS (raft.voters) at the leader lacks '%s', so %s could found a second cluster on "
      "empty storage; first restart the voters, one at a time, with a list that also names '%s'",
      name, format_names(&r->listed, listed), name);
  if (raft_member_health(r, learner) != RAFT_HEALTHY || learner->progress.has_minority_state)
    return refuse(result, "'%s' %s; it has %" PRIu64 " of %" PRIu64 " entries", name,
      describe_unfit(r, learner), learner->progress.match, r->commit);
  if (!raft_voters_add(voters, name, learner->storage))
    return refuse(result, "a cluster has at most %d voters", RAFT_MAX_VOTERS);
  if (useful_count <= voters->count / 2)
    return refuse(result,
      "with '%s', no majority of the voters would be useful; first repair or remove '%s', which %s",
      name, useless->name, describe_unfit(r, useless));
  return 0;
}

/* Returns 0 if the other voters can do without `name`, as far as their answers so far show. */
static int check_can_remove(const struct raft *r, const char *name, struct neap_result *result)
{
  uint32_t remaining = r->voters.count - 1;
  const struct raft_member *useless = NULL, *differing = NULL;
  uint32_t useful_count = 0, agreeing_count = 0;
  const struct raft_voter *voter = raft_voters_find(&r->voters, name);
  if (!voter) return refuse(result, "'%s' is not a voter", name);
  const struct raft_member *removed = find_member(r, name, voter->storage);
  raft_each_member (r, member) {
    if (!member->is_voter || member == removed) continue;
    if (!raft_member_is_useful(r, member)) {
      useless = member;
      continue;
    }
    useful_count++;
    if (member->progress.has_minority_state)
      differing = member;
    else
      agreeing_count++;
  }
  if (!remaining) return refuse(result, "'%s' is the only voter; add another first", name);
  if (useful_count <= remaining / 2)
    return refuse(result,
      "without '%s', no majority of the voters would be useful; first repair or remove '%s', "
      "which %s",
      name, useless->name, describe_unfit(r, useless));
  /* The right state must keep a majority. If the removed voter does not contribute to that anyway,
   * half is enough, which still keeps any other state from becoming the majority's. */
  bool contributes = raft_member_is_useful(r, removed) && !removed->progress.has_minority_state;
  if (agreeing_count < (contributes ? remaining / 2 + 1 : (remaining + 1) / 2))
    return refuse(result,
      "without '%s', no majority of the voters would have the right state; first add a voter, or "
      "remove '%s', which %s",
      name, differing->name, describe_unfit(r, differing));
  return 0;
}

/* Returns 0 if a change is possible so far, and sets `voters` to its result. */
static int plan_change(const struct raft *r, enum raft_change_kind kind, const char *name,
  struct raft_voters *voters, struct neap_result *result)
{
  *voters = r->voters;
  if (kind == RAFT_ADDITION) return plan_addition(r, name, voters, result);
  voters->count = 0;
  for (const struct raft_voter *v = r->voters.list; v < r->voters.list + r->voters.count; v++)
    if (strcmp(v->name, name)) raft_voters_add(voters, v->name, v->storage);
  return check_can_remove(r, name, result);
}

/* Starts the round that the new voters must answer; see raft_change_advance(). */
static int start_change(
  struct raft *r, enum raft_change_kind kind, const char *name, struct neap_result *result)
{
  struct raft_voters voters;
  if (check_can_change(r, result) || plan_change(r, kind, name, &voters, result))
    return NEAP_REFUSED;
  r->change.kind = kind;
  strcpy(r->change.name, name);
  r->change.code = 0;
  r->change.round = r->leading.broadcast_round = ++r->leading.round;
  return 0;
}

/* Returns true if a healthy majority of `voters` has answered the round of the change. A learner
 * among them must have answered, because a dead one would use up a failure that they tolerate. */
static bool has_fresh_majority(const struct raft *r, const struct raft_voters *voters)
{
  uint32_t answers = 0;
  for (const struct raft_voter *v = voters->list; v < voters->list + voters->count; v++) {
    const struct raft_member *member = find_member(r, v->name, v->storage);
    bool has_answered = member == r->self || member->progress.acked_round >= r->change.round;
    if (!has_answered && !member->is_voter) return false;
    if (has_answered && raft_member_health(r, member) == RAFT_HEALTHY) answers++;
  }
  return answers > voters->count / 2;
}

/* Ends the wait for the commit of a change, which the next leader may still commit or undo. */
static void abandon_change(struct raft *r, bool is_leading)
{
  struct neap_text text = neap_text_of(r->change.error, sizeof r->change.error);
  r->change.index = 0;
  r->change.code = NEAP_RESET;
  neap_text_add(&text, "the outcome is unknown: the leader has lost its %s before the commit",
    is_leading ? "majority" : "role");
  raft_each_member (r, member)
    if (is_leading && member->is_voter && !raft_member_is_useful(r, member))
      neap_text_add(&text, "; '%s' %s", member->name, describe_unfit(r, member));
  neap_warn(&r->layer, NULL, "%s the voter '%s': %s",
    r->change.kind == RAFT_ADDITION ? "adding" : "removing", r->change.name, r->change.error);
}

static void await_commit(struct raft *r)
{
  /* In a later term, another entry may have been committed at that index. */
  bool is_same_term = r->state.term == r->change.term;
  bool is_leading = is_same_term && r->role == RAFT_LEADER;
  if (is_same_term && r->commit >= r->change.index)
    r->change.index = 0;
  else if (!is_leading || !r->health.has_majority)
    abandon_change(r, is_leading);
}

/* Appends the requested change once a majority of the new voters has answered, and then awaits its
 * commit. Neither wait needs a timer: a member that does not answer, or does not sync, ceases to be
 * healthy. */
void raft_change_advance(struct raft *r)
{
  if (r->change.index) await_commit(r);
  if (!r->change.round) return;
  struct neap_result result = {0};
  struct raft_voters voters;
  int code = plan_change(r, r->change.kind, r->change.name, &voters, &result);
  if (!code && (r->role != RAFT_LEADER || r->leading.successor))
    code = refuse(&result, "the leader is changing; try again");
  if (code) {
    r->change.round = 0;
    r->change.code = code;
    strcpy(r->change.error, result.error);
    neap_warn(&r->layer, NULL, "not %s the voter '%s': %s",
      r->change.kind == RAFT_ADDITION ? "adding" : "removing", r->change.name, result.error);
  } else if (has_fresh_majority(r, &voters)) {
    r->change.round = 0;
    append_voters(r, &voters);
    r->change.index = r->log.last;
    r->change.term = r->state.term;
  }
}

static int report_outcome(
  const struct raft *r, enum raft_change_kind kind, const char *name, struct neap_result *result)
{
  bool is_latest = kind == r->change.kind && !strcmp(name, r->change.name);
  if (is_latest && r->change.round) {
    snprintf(result->error, sizeof result->error, "the new voters have not answered yet");
    return NEAP_WOULD_BLOCK;
  }
  if (is_latest && r->change.code) {
    strcpy(result->error, r->change.error);
    return r->change.code;
  }
  bool is_voter = raft_voters_find(&r->voters, name);
  bool was_voter = raft_voters_find(&r->machine.voters, name);
  if ((is_latest && r->change.index) || (r->commit < r->voters_index && is_voter != was_voter)) {
    snprintf(result->error, sizeof result->error, "the change is not committed yet");
    return NEAP_WOULD_BLOCK;
  }
  if (is_voter == (kind == RAFT_ADDITION)) return 0;
  return refuse(result, "'%s' is %s a voter", name, is_voter ? "still" : "not");
}

int raft_op_add_voter(struct neap_layer *layer, const char *name, struct neap_result *result)
{
  return start_change((struct raft *)layer, RAFT_ADDITION, name, result);
}

int raft_op_add_voter_outcome(
  struct neap_layer *layer, const char *name, struct neap_result *result)
{
  return report_outcome((struct raft *)layer, RAFT_ADDITION, name, result);
}

int raft_op_remove_voter(struct neap_layer *layer, const char *name, struct neap_result *result)
{
  return start_change((struct raft *)layer, RAFT_REMOVAL, name, result);
}

int raft_op_remove_voter_outcome(
  struct neap_layer *layer, const char *name, struct neap_result *result)
{
  return report_outcome((struct raft *)layer, RAFT_REMOVAL, name, result);
}

int raft_op_transfer(struct neap_layer *layer, const char *name, struct neap_result *result)
{
  struct raft *r = (struct raft *)layer;
  if (check_can_change(r, result)) return NEAP_REFUSED;
  if (!*name)
    return raft_election_transfer(r, NULL) ? 0 : refuse(result, "no other voter is up to date");
  const struct raft_voter *voter = raft_voters_find(&r->voters, name);
  if (!voter) return refuse(result, "'%s' is not a voter", name);
  struct raft_member *successor = find_member(r, name, voter->storage);
  if (successor == r->self || raft_election_transfer(r, successor)) return 0;
  return refuse(result, "'%s' %s", name, describe_unfit(r, successor));
}

static void add_id(struct neap_result *result, const char *name, uint64_t id)
{
  char text[17];
  snprintf(text, sizeof text, "%016" PRIx64, id);
  if (id) neap_result_string(result, name, text);
}

/* Adds `stalled_for` if `progress_at` is too long ago. The election timeout allows for syncs. */
static void add_stall(const struct raft *r, struct neap_result *result, uint64_t progress_at)
{
  enum { STALL_RTTS = 4 }; /* A commit and the repair of a loss. */
  uint64_t rtt = 0, waited = raft_now(r) - progress_at;
  raft_each_member (r, member) rtt = neap_max(rtt, member->sender.rtt.smoothed);
  if (waited > r->election_timeout + STALL_RTTS * rtt)
    neap_result_duration(result, "stalled_for", waited);
}

/* A voter that has a leader ignores a campaign, but answers the lookups that its silence causes. */
static bool is_reachable(struct raft *r, const struct raft_member *voter)
{
  const struct neap_peer *peer = neap_peer_find_named(r->layer.stack, voter->name);
  uint64_t limit = neap_max(r->election_timeout, 3 * NEAP_NAME_LOOKUP_INTERVAL);
  limit += 2 * r->metrics.sync_time.smoothed; /* No campaign runs while a term or vote is synced. */
  return peer && !peer->is_foreign && peer->heard_at && raft_now(r) - peer->heard_at < limit;
}

/* A follower knows only its own health. Waiting for others is not a member's problem. */
static void add_health(struct raft *r, const struct raft_member *member, struct neap_result *result)
{
  bool is_self = member == r->self;
  if (!is_self && r->role != RAFT_LEADER) return;
  enum raft_health health = is_self ? r->health.own : raft_member_health(r, member);
  uint64_t overdue_sync = is_self ? r->log.overdue_sync : member->progress.overdue_sync;
  if (health > RAFT_HEALTHY && health != RAFT_APPLYING && health != RAFT_NO_MAJORITY)
    neap_result_string(result, "problem", raft_health_texts[health]);
  if (health == RAFT_WITHHELD) neap_result_bool(result, "withheld", true);
  if (overdue_sync) neap_result_duration(result, "syncing_for", overdue_sync);
}

static void add_members(struct raft *r, struct neap_result *result)
{
  raft_each_member (r, member) {
    neap_result_record(result, NULL);
    neap_result_string(result, "name", member->name);
    add_id(result, "storage", member->storage);
    if (member->progress.is_retired || member->storage == r->state.retired)
      neap_result_bool(result, "retired", true);
    neap_result_bool(result, "voter", member->is_voter);
    if (member == r->self) neap_result_bool(result, "self", true);
    if (member->is_voter && is_reachable(r, member)) neap_result_bool(result, "reachable", true);
    if (member->peer) neap_result_duration(result, "silent_for", raft_now(r) - member->heard_at);
    add_health(r, member, result);
    if (!raft_stream_is_idle(member)) add_stall(r, result, member->sender.progress_at);
    if (member->peer && raft_stream_has_backlog(r, member))
      neap_congestion_describe(
        &member->sender.congestion, &r->congestion, &r->layer, member->peer, result);
    if (r->role == RAFT_LEADER)
      neap_result_uint(result, "match", member->progress.match + r->machine.jump);
    neap_result_end(result);
  }
}

/* Lists the founders. Those without a storage id have not been heard. */
static void add_founders(struct raft *r, struct neap_result *result)
{
  for (uint32_t i = 0; i < r->listed.count; i++) {
    neap_result_record(result, NULL);
    neap_result_string(result, "name", r->listed.list[i].name);
    add_id(result, "storage", r->founders[i].storage);
    neap_result_bool(result, "voter", true);
    if (!strcmp(r->listed.list[i].name, r->state.name)) neap_result_bool(result, "self", true);
    neap_result_end(result);
  }
}

int raft_op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct raft *r = (struct raft *)layer;
  const struct neap_attr *role = neap_attr_find(layer->class, "role");
  struct neap_value value = neap_attr_get(layer, role);
  const struct raft_segment *proposals = &r->client.proposals;
  char text[NEAP_NAME_MAX];
  neap_result_record(result, NULL);
  neap_result_string(result, "role", neap_attr_text(role, &value, text, sizeof text));
  neap_result_uint(result, "term", r->state.term);
  if (r->leader) neap_result_string(result, "leader", r->leader->name);
  add_id(result, "cluster", r->state.cluster);
  add_id(result, "storage", r->state.storage);
  add_id(result, "named_by", r->state.named_by);
  char names[NAMES_TEXT];
  if (!r->state.cluster && *format_strangers(r, names))
    neap_result_string(result, "unlisted", names);
  if (r->seen.cluster && !r->state.cluster) {
    neap_result_record(result, "seen");
    add_id(result, "cluster", r->seen.cluster);
    neap_result_string(result, "voters", format_names(&r->seen.voters, names));
    neap_result_string(result, "member", r->seen.member);
    neap_result_bool(result, "knows_list", r->seen.knows_list);
    neap_result_end(result);
  }
  neap_result_uint(result, "last_index", r->log.last + r->machine.jump);
  neap_result_uint(result, "commit_index", r->commit + r->machine.jump);
  neap_result_uint(result, "applied_index", r->receipts->applied);
  neap_result_uint(result, "snapshot_index", r->state.snapshot_index);
  neap_result_uint(
    result, "proposals", proposals->first + proposals->count - 1 - r->client.committed);
  if (raft_client_is_waiting(r)) add_stall(r, result, r->client.progress_at);
  if (r->tick_due - r->led_at > ELECTION_TIMEOUTS * r->election_timeout) /* Not by a pause. */
    neap_result_duration(result, "leaderless_for", raft_now(r) - r->led_at);
  if (r->health.own != RAFT_HEALTHY)
    neap_result_string(result, "unready", raft_health_texts[r->health.own]);
  neap_result_bool(result, "changing", is_changing(r));
  if (r->snapshot.error[0]) neap_result_string(result, "snapshot_error", r->snapshot.error);
  if (r->compare.difference.count)
    neap_result_string(result, "difference", r->compare.difference.text);
  if (r->metrics.outvoted) neap_result_uint(result, "outvoted_at", r->state.hashes.judged_index);
  neap_result_list(result, "members");
  if (r->state.cluster)
    add_members(r, result);
  else
    add_founders(r, result);
  return 0;
}
