/* Consensus: proposals, barriers, leaders and operations on the raft stack. */

#include "harness.h"

static const char ANN_ALONE[] = "raft.voters=ann";

static struct spy ann, bob, twin;
static uint64_t leader_term;
static char leader[64];

static void on_leader(struct neap_member *member, uint64_t term, const char *name, void *context)
{
  CHECK(member == ((struct spy *)context)->member);
  leader_term = term;
  snprintf(leader, sizeof leader, "%s", name ? name : "");
}

/* `directory` is a name within the case's own, and `voters` the override of raft.voters. */
static struct neap_member *join_raft(
  struct spy *spy, const char *name, const char *directory, const char *voters)
{
  char setting[512];
  snprintf(setting, sizeof setting, "raft.directory=%s/%s-%s", getenv("HOME"), group, directory);
  const char *const overrides[] = {voters, setting, NULL};
  struct neap_callbacks on = spy_callbacks;
  on.leader = on_leader;
  struct neap_join_options options = {
    .name = name, .stack = "raft", .overrides = overrides, .on = &on, .context = spy};
  return spy->member = neap_join_with(neap, group, &options);
}

CASE(a_raft_member_proposes_reads_and_changes_the_voters)
{
  CHECK(join_raft(&ann, "ann", "a", ANN_ALONE) && join_raft(&bob, "bob", "b", ANN_ALONE));
  EQUAL(outcome(&bob, send_text(&bob, "entry", NEAP_SEND_RSVP)), 0);
  uint64_t index = bob.done_index;
  CHECK(index && bob.message.index == index && leader_term);
  SAME_TEXT(leader, "ann");

  EQUAL(outcome(&ann, neap_read_barrier(ann.member, 0)), 0);
  CHECK(ann.done_index >= index && ann.message.index == index);
  SAME_TEXT(ann.body, "entry");

  FAILS(neap_flush_sent(ann.member, "ann", 0), NEAP_E_REFUSED, "only a multicast");
  FAILS(neap_run_operation(bob.member, "raft.add_voter", "bob", NULL), NEAP_E_REFUSED,
    "only the leader");
  RUN_UNTIL(number(&bob, "raft.ready") == 1);
  FAILS(
    neap_run_operation(ann.member, "raft.add_voter", "bob", NULL), NEAP_E_REFUSED, "lacks 'bob'");
  EQUAL(neap_leave(ann.member), 0);
  RUN_UNTIL(!ann.member);
  CHECK(join_raft(&ann, "ann", "a", "raft.voters=ann,bob"));
  RUN_UNTIL(!neap_run_operation(ann.member, "raft.add_voter", "bob", NULL));
  RUN_UNTIL(!neap_run_operation(ann.member, "raft.add_voter_outcome", "bob", NULL));
  RUN_UNTIL(
    !strcmp(leader, "bob") || (neap_run_operation(ann.member, "raft.transfer", "bob", NULL), 0));
}

CASE(a_raft_member_is_refused_without_a_list_of_voters)
{
  char setting[512];
  snprintf(setting, sizeof setting, "raft.directory=%s/%s-none", getenv("HOME"), group);
  const char *const overrides[] = {setting, NULL};
  struct neap_join_options options = {.name = "ann", .stack = "raft", .overrides = overrides};
  CHECK(!neap_join_with(neap, group, &options));
  CONTAINS(neap_last_error(), "set NEAP_VOTERS");
}

CASE(an_operation_gives_its_value_as_json)
{
  char *json;
  CHECK(join_raft(&ann, "ann", "a", ANN_ALONE));
  EQUAL(outcome(&ann, send_text(&ann, "entry", NEAP_SEND_RSVP)), 0);
  EQUAL(neap_run_operation(ann.member, "raft.status", NULL, &json), 0);
  CONTAINS(json, "\"leader\":\"ann\"");
  free(json);
  FAILS(neap_run_operation(ann.member, "raft.none", NULL, &json), NEAP_E_INVALID, "none");
  CHECK(!json);
}

CASE(a_raft_send_that_times_out_without_a_leader_is_withdrawn)
{
  CHECK(join_raft(&bob, "bob", "b", ANN_ALONE));
  struct neap_send_options options = {.flags = NEAP_SEND_RSVP, .timeout_ms = 10};
  EQUAL(outcome(&bob, neap_send_with(bob.member, "old", 3, &options)), NEAP_E_TIMEOUT);
  CHECK(bob.is_withdrawn && !bob.done_index);
  options.wait_for = NEAP_WAIT_MAJORITY;
  FAILS(neap_send_with(bob.member, "x", 1, &options), NEAP_E_REFUSED, "omit 'wait_for'");
  CHECK(join_raft(&ann, "ann", "a", ANN_ALONE));
  EQUAL(outcome(&bob, send_text(&bob, "new", NEAP_SEND_RSVP)), 0);
  CHECK(!bob.is_withdrawn);
  EQUAL(bob.calls[ON_MESSAGE], 1);
}

enum { SNAPSHOT_SIZE = 9000001 };

/* Checks that a new process gets the snapshot, and then only the entry that follows it. */
static void check_install(struct spy *spy)
{
  EQUAL(outcome(spy, neap_read_barrier(spy->member, 0)), 0);
  EQUAL(spy->state_received, SNAPSHOT_SIZE);
  EQUAL(spy->state_total, SNAPSHOT_SIZE);
  CHECK(spy->calls[ON_STATE_CHUNK] > 1);
  EQUAL(spy->calls[ON_STATE_COMMIT], 1);
  EQUAL(spy->calls[ON_MESSAGE], 1);
  SAME_TEXT(spy->body, "after");
}

CASE(a_large_raft_snapshot_is_taken_and_installed_in_chunks)
{
  CHECK(join_raft(&ann, "ann", "a", ANN_ALONE));
  EQUAL(neap_set(ann.member, "raft.snapshot_bytes", "1000B"), 0);
  static const char filler[1000];
  for (int taken = 1; taken <= 2; taken++) { /* Only the second one cuts the log. */
    ann.state_size = taken == 2 ? SNAPSHOT_SIZE : 0;
    EQUAL(neap_send_with(ann.member, filler, sizeof filler, &(struct neap_send_options){0}), 0);
    if (taken == 2) EQUAL(send_text(&ann, "after", 0), 0);
    RUN_UNTIL(ann.calls[ON_MESSAGE] == 3 || number(&ann, "raft.snapshots_taken") == taken);
  }
  EQUAL(ann.state_written, SNAPSHOT_SIZE); /* The next entry has waited for all of it. */
  CHECK(ann.calls[ON_STATE_WRITABLE] > 1);

  CHECK(join_raft(&bob, "bob", "b", ANN_ALONE));
  check_install(&bob);
  EQUAL(neap_close(ann.member), 0);
  RUN_UNTIL(!ann.member);
  CHECK(join_raft(&twin, "ann", "a", ANN_ALONE));
  check_install(&twin);
}

CASE(a_second_raft_member_needs_its_own_directory_and_name)
{
  CHECK(join_raft(&ann, "ann", "a", ANN_ALONE));
  EQUAL(outcome(&ann, send_text(&ann, "entry", NEAP_SEND_RSVP)), 0);
  CHECK(!join_raft(&bob, "bob", "a", ANN_ALONE));
  CONTAINS(neap_last_error(), "open");
  CHECK(!join_raft(&bob, NULL, "c", ANN_ALONE));
  CONTAINS(neap_last_error(), "needs the option 'name'");

  CHECK(join_raft(&twin, "ann", "b", ANN_ALONE));
  RUN_UNTIL(number(&ann, "raft.foreign") > 0 && ann.calls[ON_WARNING]);
  CONTAINS(ann.warning, "the name 'ann'");
  EQUAL(outcome(&ann, send_text(&ann, "later", NEAP_SEND_RSVP)), 0);
  EQUAL(twin.calls[ON_MESSAGE], 0);
}

CASE(a_read_barrier_is_refused_without_raft)
{
  join(&ann, "ann", "lan");
  EQUAL(neap_read_barrier(ann.member, 0), NEAP_E_REFUSED);
}
