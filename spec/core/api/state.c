/* State transfer. The state is STATE_SIZE bytes, where byte i has the value i % 251. */

#include "harness.h"

#include <unistd.h>

enum { STATE_SIZE = 1000000 };

static struct spy ann, bob;

static void fetch_from_ann(void)
{
  EQUAL(outcome(&bob, neap_get_state(bob.member, NULL, 0)), 0);
  CHECK(bob.calls[ON_STATE_COMMIT] == 1 && !bob.calls[ON_STATE_ABORT]);
  EQUAL(bob.state_received, STATE_SIZE);
}

CASE(sends_the_state_with_backpressure)
{
  ann.state_size = STATE_SIZE;
  join_pair(&ann, &bob, "return extend('state', { state_transfer { window_bytes = '256kB' } })");
  fetch_from_ann();
  SAME_TEXT(ann.state_peer, "bob");
  SAME_TEXT(bob.state_peer, "ann");
  EQUAL(bob.state_total, STATE_SIZE);
  CHECK(ann.calls[ON_STATE_WRITABLE] >= 3 && !ann.calls[ON_STATE_STOP]);
  FAILS(neap_state_write(ann.member, "x", 1, 0), NEAP_E_CLOSED, "is not providing its state");
}

CASE(resumes_delivery_after_a_transfer_in_barrier_mode)
{
  ann.state_size = STATE_SIZE;
  join_pair(&ann, &bob, "return extend('state', { state_transfer { mode = 'barrier' } })");
  fetch_from_ann();
  EQUAL(outcome(&ann, send_text(&ann, "after", NEAP_SEND_RSVP)), 0);
  CHECK(ann.calls[ON_MESSAGE] == 1 && bob.calls[ON_MESSAGE] == 1);
}

/* Sends a multicast while ann holds the state that bob has requested. Returns the request id. */
static int send_during_transfer(void)
{
  ann.holds_state = true;
  join_pair(&ann, &bob, "state");
  int id = neap_get_state(bob.member, "ann", NEAP_NO_TIMEOUT);
  FAILS(neap_get_state(bob.member, NULL, 0), NEAP_E_REFUSED, "already in progress");
  RUN_UNTIL(bob.calls[ON_STATE_BEGIN]);
  EQUAL(send_text(&ann, "during", 0), 0);
  RUN_UNTIL(number(&bob, "state_transfer.buffered") == 1);
  EQUAL(ann.calls[ON_MESSAGE], 0);
  FAILS(neap_state_write(ann.member, NULL, 1, 0), NEAP_E_INVALID, "'data' must not be NULL");
  FAILS(neap_state_refuse(ann.member, NULL), NEAP_E_INVALID, "'reason' must not be NULL");
  return id;
}

static void end_transfer(int id)
{
  EQUAL(neap_state_end(ann.member), 0);
  EQUAL(outcome(&bob, id), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE] && bob.calls[ON_MESSAGE]);
  CHECK(!bob.message.replayed);
}

CASE(delivers_no_multicast_to_a_provider_until_its_state_ends)
{
  end_transfer(send_during_transfer());
}

CASE(resumes_delivery_once_the_state_is_copied)
{
  int id = send_during_transfer();
  EQUAL(neap_state_copied(ann.member), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  end_transfer(id);
}

CASE(collects_small_writes_until_the_loop_runs)
{
  int id = send_during_transfer();
  for (char byte = 0; byte < 100; byte++) EQUAL(neap_state_write(ann.member, &byte, 1, 0), 1);
  RUN_UNTIL(bob.state_received == 100);
  EQUAL(bob.calls[ON_STATE_CHUNK], 1);
  EQUAL(neap_state_write(ann.member, &(char){100}, 1, 0), 1);
  end_transfer(id);
  EQUAL(bob.state_received, 101);
}

CASE(pauses_both_members_until_the_state_is_read_in_flush_mode)
{
  ann.holds_state = true;
  join_pair(&ann, &bob, "vsync");
  EQUAL(send_text(&bob, "before", 0), 0);
  int id = neap_get_state(bob.member, "ann", NEAP_NO_TIMEOUT);
  RUN_UNTIL(ann.calls[ON_STATE_REQUEST]);
  EQUAL(ann.calls[ON_MESSAGE], 1);
  RUN_UNTIL(bob.calls[ON_STATE_BEGIN]);
  EQUAL(send_text(&bob, "during", 0), 0);
  RUN_UNTIL(number(&ann, "state_transfer.deferred") == 1);
  CHECK(ann.calls[ON_MESSAGE] == 1 && bob.calls[ON_MESSAGE] == 1);
  EQUAL(neap_state_copied(ann.member), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE] == 2);
  EQUAL(bob.calls[ON_MESSAGE], 1);
  EQUAL(neap_state_end(ann.member), 0);
  EQUAL(outcome(&bob, id), 0);
  RUN_UNTIL(bob.calls[ON_MESSAGE] == 2);
  CHECK(!bob.message.replayed);
}

CASE(sends_the_state_under_total_order)
{
  ann.state_size = STATE_SIZE;
  join_pair(&ann, &bob, "total");
  fetch_from_ann();
}

CASE(explains_why_it_cannot_fetch_the_state)
{
  struct spy lan = {0};
  start(&ann, "ann", "state");
  FAILS(neap_get_state(ann.member, NULL, 0), NEAP_E_NOT_JOINED, "neap_get_state: not joined");
  RUN_UNTIL(ann.calls[ON_VIEW]);
  EQUAL(neap_get_state(ann.member, NULL, 0), 0); /* It is alone. */
  FAILS(neap_get_state(ann.member, "zed", 0), NEAP_E_NOT_A_MEMBER, "'zed'");
  FAILS(neap_get_state(ann.member, NULL, -2), NEAP_E_INVALID, "invalid timeout");
  FAILS(neap_state_end(ann.member), NEAP_E_CLOSED, "neap_state_end: the member is not providing");
  FAILS(neap_state_copied(ann.member), NEAP_E_CLOSED, "neap_state_copied");
  FAILS(neap_state_refuse(ann.member, "no"), NEAP_E_CLOSED, "neap_state_refuse");
  struct neap_member *mute = neap_join(neap, group, "state", "mute", NULL, NULL);
  FAILS(neap_get_state(mute, NULL, 0), NEAP_E_INVALID, "no state_chunk callback");
  RUN_UNTIL(ann.view_size == 2);
  EQUAL(outcome(&ann, neap_get_state(ann.member, "mute", 0)), NEAP_E_REFUSED);
  CONTAINS(ann.detail, "state_request");
  join(&lan, "lan", "bare");
  FAILS(neap_get_state(lan.member, NULL, 0), NEAP_E_REFUSED, "no state_transfer layer");
}

CASE(fails_a_transfer_that_either_side_rejects)
{
  ann.holds_state = true;
  join_pair(&ann, &bob, "state");
  int id = neap_get_state(bob.member, "ann", 0);
  RUN_UNTIL(ann.calls[ON_STATE_REQUEST]);
  EQUAL(neap_state_refuse(ann.member, "too busy"), 0);
  EQUAL(outcome(&bob, id), NEAP_E_REFUSED);
  CONTAINS(bob.detail, "too busy");
  EQUAL(bob.calls[ON_STATE_ABORT], bob.calls[ON_STATE_BEGIN]);

  ann.holds_state = false;
  ann.state_size = STATE_SIZE;
  bob.rejects_state = true;
  EQUAL(outcome(&bob, neap_get_state(bob.member, "ann", 0)), NEAP_E_REFUSED);
  EQUAL(bob.calls[ON_STATE_CHUNK], 1);
  RUN_UNTIL(ann.calls[ON_STATE_STOP]);
  ann.state_size = 0; /* Without chunks, it is the commit that rejects the state. */
  EQUAL(outcome(&bob, neap_get_state(bob.member, "ann", 0)), NEAP_E_REFUSED);
  EQUAL(bob.calls[ON_STATE_COMMIT], 1);
  EQUAL(bob.calls[ON_STATE_ABORT], bob.calls[ON_STATE_BEGIN]);
}

CASE(fails_a_transfer_that_stalls_or_loses_its_provider)
{
  ann.holds_state = true;
  join_pair(&ann, &bob, "state");
  EQUAL(outcome(&bob, neap_get_state(bob.member, "ann", 100)), NEAP_E_TIMEOUT);
  CONTAINS(bob.detail, "waiting for ann");
  EQUAL(neap_set(bob.member, "state_transfer.stall_timeout", "200ms"), 0);
  EQUAL(outcome(&bob, neap_get_state(bob.member, "ann", 0)), NEAP_E_TIMEOUT);
  EQUAL(
    outcome(&bob, neap_flush_sent(bob.member, "ann", 0)), 0); /* The cancellations have arrived. */
  RUN_UNTIL(ann.calls[ON_STATE_STOP] == ann.calls[ON_STATE_REQUEST]);
  EQUAL(neap_set(bob.member, "state_transfer.stall_timeout", "60s"), 0);
  int id = neap_get_state(bob.member, NULL, 0);
  RUN_UNTIL(ann.calls[ON_STATE_STOP] < ann.calls[ON_STATE_REQUEST]);
  neap_close(ann.member);
  EQUAL(outcome(&bob, id), NEAP_E_NO_ANSWER);
  EQUAL(ann.calls[ON_STATE_STOP], ann.calls[ON_STATE_REQUEST]);
  EQUAL(bob.calls[ON_STATE_ABORT], bob.calls[ON_STATE_BEGIN]);
}

CASE(counts_the_timeout_of_a_transfer_from_the_call)
{
  ann.holds_state = true;
  join_pair(&ann, &bob, "state");
  usleep(300000); /* The application is busy for as long as the timeout. */
  double began = now();
  EQUAL(outcome(&bob, neap_get_state(bob.member, "ann", 300)), NEAP_E_TIMEOUT);
  CHECK(now() - began >= 0.3);
}

CASE(provides_the_state_to_a_lua_member_and_fetches_it_back)
{
  ann.state_size = STATE_SIZE;
  join(&ann, "ann", "state");
  pid_t peer = spawn("$NEAP run spec/core/api/peer.lua state");
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  EQUAL(outcome(&ann, neap_get_state(ann.member, NULL, 0)), 0);
  CHECK(ann.state_received == STATE_SIZE && ann.state_total == STATE_SIZE);
  EQUAL(neap_send(ann.member, "bob", "thanks", 6, 0), 0);
  await_exit(peer);
}

CASE(fetches_the_state_of_a_joiner_automatically)
{
  bob.lacks_state = true;
  ann.state_size = STATE_SIZE;
  join_pair(&ann, &bob, "state");
  RUN_UNTIL(bob.calls[ON_STATE_BEGIN]);
  EQUAL(outcome(&bob, neap_get_state(bob.member, "bob", 0)), 0); /* It waits for that fetch. */
  CHECK(bob.calls[ON_STATE_COMMIT] == 1 && bob.calls[ON_DONE] == 1 && !ann.calls[ON_STATE_BEGIN]);
  EQUAL(bob.state_received, STATE_SIZE);
}

CASE(warns_if_the_automatic_fetch_fails_and_provides_no_state)
{
  ann.state_size = STATE_SIZE;
  bob.lacks_state = bob.rejects_state = true;
  join_pair(&ann, &bob, "state");
  RUN_UNTIL(bob.calls[ON_WARNING]);
  CONTAINS(bob.warning, "cannot fetch the state after joining: the application rejected");
  EQUAL(outcome(&ann, neap_get_state(ann.member, "bob", 0)), NEAP_E_REFUSED);
  CHECK(bob.calls[ON_STATE_ABORT] == 1 && !bob.calls[ON_STATE_REQUEST] && !bob.calls[ON_DONE]);
}

CASE(ends_a_fetch_when_the_member_leaves)
{
  int id = send_during_transfer();
  EQUAL(neap_leave(bob.member), 0);
  EQUAL(outcome(&bob, id), NEAP_E_CLOSED);
  EQUAL(bob.calls[ON_STATE_ABORT], 1);
  RUN_UNTIL(!bob.member);
}

CASE(fetches_once_if_asked_right_after_the_first_view)
{
  bob.lacks_state = true;
  ann.state_size = STATE_SIZE;
  join(&ann, "ann", "state");
  join(&bob, "bob", "state");
  fetch_from_ann();
  EQUAL(number(&bob, "state_transfer.requests_sent"), 1);
}
