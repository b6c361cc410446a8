/* Consensus: proposals, barriers, leaders and operations on the raft stack. */

#include "harness.h"

static struct spy ann, bob, twin;
static uint64_t done_index, leader_term;
static char leader[64];

static void on_done(struct spy *spy, enum callback callback)
{
  if (callback == ON_DONE) done_index = neap_done_index(spy->member);
}

static void on_leader(struct neap_member *member, uint64_t term, const char *name, void *context)
{
  CHECK(member == ((struct spy *)context)->member);
  leader_term = term;
  snprintf(leader, sizeof leader, "%s", name ? name : "");
}

/* Joins a cluster whose first voter is ann. `directory` is a name within the case's own. */
static struct neap_member *join_raft(struct spy *spy, const char *name, const char *directory)
{
  char setting[512];
  snprintf(setting, sizeof setting, "raft.directory=%s/%s-%s", getenv("HOME"), group, directory);
  const char *const overrides[] = {"raft.voters=ann", setting, NULL};
  struct neap_callbacks on = spy_callbacks;
  on.leader = on_leader;
  struct neap_join_options options = {
    .name = name, .stack = "raft", .overrides = overrides, .on = &on, .context = spy};
  spy->hook = on_done;
  return spy->member = neap_join_with(neap, group, &options);
}

CASE(a_raft_member_proposes_reads_and_changes_the_voters)
{
  CHECK(join_raft(&ann, "ann", "a") && join_raft(&bob, "bob", "b"));
  EQUAL(outcome(&bob, send_text(&bob, "entry", NEAP_SEND_RSVP)), 0);
  uint64_t index = done_index;
  CHECK(index && bob.message.index == index && leader_term);
  SAME_TEXT(leader, "ann");
  EQUAL(neap_done_index(bob.member), 0);

  EQUAL(outcome(&ann, neap_read_barrier(ann.member, 0)), 0);
  CHECK(done_index >= index && ann.message.index == index);
  SAME_TEXT(ann.body, "entry");

  FAILS(neap_flush_sent(ann.member, "ann", 0), NEAP_E_REFUSED, "only a multicast");
  FAILS(neap_run_operation(bob.member, "raft.add_voter", "bob"), NEAP_E_REFUSED, "only the leader");
  RUN_UNTIL(number(&bob, "raft.ready") == 1);
  RUN_UNTIL(!neap_run_operation(ann.member, "raft.add_voter", "bob"));
  RUN_UNTIL(!strcmp(leader, "bob") || (neap_run_operation(ann.member, "raft.transfer", "bob"), 0));
}

CASE(a_second_raft_member_needs_its_own_directory_and_name)
{
  CHECK(join_raft(&ann, "ann", "a"));
  EQUAL(outcome(&ann, send_text(&ann, "entry", NEAP_SEND_RSVP)), 0);
  CHECK(!join_raft(&bob, "bob", "a"));
  CONTAINS(neap_last_error(), "open");
  CHECK(!join_raft(&bob, NULL, "c"));
  CONTAINS(neap_last_error(), "needs the option 'name'");

  CHECK(join_raft(&twin, "ann", "b"));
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
