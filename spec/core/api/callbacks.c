/* Calls from inside each callback. */

#include "harness.h"

static struct spy ann, bob, other;
static enum callback trigger;
static void (*action)(struct spy *spy);
static bool has_acted;

static void act_once(struct spy *spy, enum callback callback)
{
  if (callback != trigger || has_acted) return;
  has_acted = true;
  action(spy);
}

/* Causes a callback, with more work queued behind it. */
static void provoke(struct spy *spy, enum callback callback)
{
  if (callback != ON_VIEW) RUN_UNTIL(spy->calls[ON_VIEW]);
  if (callback == ON_WRITABLE) fill_window(spy);
  if (callback == ON_CLOSED) neap_leave(spy->member);
  if (callback == ON_MESSAGE || callback == ON_DONE || callback == ON_WARNING)
    for (int i = 0; i < 3; i++) CHECK(send_text(spy, "warn", NEAP_SEND_RSVP) > 0);
  if (callback < ON_STATE_REQUEST) return;
  struct spy *requester = callback < ON_STATE_BEGIN ? &ann : spy;
  RUN_UNTIL(ann.view_size == 2);
  ann.state_size = spy->state_size = 1000000;
  requester->rejects_state = callback == ON_STATE_STOP || callback == ON_STATE_ABORT;
  outcome(requester, neap_get_state(requester->member, NULL, 0));
}

/* Runs `run` once in each kind of callback, each time with a new member, and then `verify`. */
static void in_every_callback(void (*run)(struct spy *), void (*verify)(void))
{
  join(&ann, "ann", "state");
  action = run;
  for (trigger = 0; trigger < CALLBACKS; trigger++) {
    has_acted = false;
    bob = (struct spy){.hook = act_once};
    start(&bob, "bob", SCRIPTED);
    provoke(&bob, trigger);
    RUN_UNTIL(has_acted);
    verify();
    if (bob.member) neap_leave(bob.member);
    RUN_UNTIL(!bob.member && ann.view_size == 1);
    EQUAL(bob.calls[ON_CLOSED], 1);
  }
}

static void await_closed(const char *reason)
{
  RUN_UNTIL(!bob.member);
  SAME_TEXT(bob.reason, reason);
}

static unsigned messages_when_closed;

static void close_member(struct spy *spy)
{
  char text[16];
  EQUAL(neap_close(spy->member), 0);
  EQUAL(neap_close(spy->member), 0);
  EQUAL(neap_leave(spy->member), 0);
  messages_when_closed = spy->calls[ON_MESSAGE];
  FAILS(send_text(spy, "x", 0), NEAP_E_CLOSED, "neap_send: closed");
  FAILS(neap_flush_sent(spy->member, NULL, 0), NEAP_E_CLOSED, "neap_flush_sent: closed");
  FAILS(neap_set(spy->member, "stable.interval", "5s"), NEAP_E_CLOSED, "neap_set: closed");
  FAILS(neap_get(spy->member, "stable.interval", text, sizeof text), NEAP_E_CLOSED, "neap_get");
  CONTAINS(spy->view, neap_member_view(spy->member)->id);
}

static void await_closed_without_messages(void)
{
  await_closed(trigger == ON_CLOSED ? "left" : "closed");
  EQUAL(bob.calls[ON_MESSAGE], messages_when_closed);
}

CASE(closes_from_every_callback)
{
  in_every_callback(close_member, await_closed_without_messages);
}

static void leave_group(struct spy *spy)
{
  EQUAL(neap_leave(spy->member), 0);
}

static void await_left(void)
{
  await_closed("left");
}

CASE(leaves_from_every_callback)
{
  in_every_callback(leave_group, await_left);
}

static void join_other(struct spy *spy)
{
  (void)spy;
  other = (struct spy){0};
  CHECK(other.member = neap_join(neap, "other", "bare", "other", &spy_callbacks, &other));
}

static void close_other(void)
{
  RUN_UNTIL(other.calls[ON_VIEW]);
  neap_close(other.member);
  RUN_UNTIL(!other.member);
}

CASE(joins_from_every_callback)
{
  in_every_callback(join_other, close_other);
}

static void step_and_free(struct spy *spy)
{
  (void)spy;
  FAILS(neap_step(neap, 0), NEAP_E_INVALID, "neap_step: cannot be called from a callback");
  FAILS(neap_free(neap), NEAP_E_INVALID, "neap_free: cannot be called from a callback");
}

static void check_usable(void)
{
  EQUAL(neap_step(neap, 0), 1);
}

CASE(refuses_to_step_or_free_from_every_callback)
{
  in_every_callback(step_and_free, check_usable);
}

static void close_the_other_receiver(struct spy *spy, enum callback callback)
{
  if (callback == ON_MESSAGE) neap_close(spy == &ann ? bob.member : ann.member);
}

CASE(closes_another_member_that_has_messages_waiting)
{
  join_pair(&ann, &bob, "lan");
  ann.hook = bob.hook = close_the_other_receiver;
  for (int i = 0; i < 3; i++) {
    EQUAL(neap_send(ann.member, "ann", "x", 1, 0), 0);
    EQUAL(neap_send(bob.member, "bob", "x", 1, 0), 0);
  }
  RUN_UNTIL(!ann.member || !bob.member);
  EQUAL(ann.calls[ON_MESSAGE] + bob.calls[ON_MESSAGE], 3);
}

CASE(calls_closed_for_a_member_that_is_closed_before_the_first_step)
{
  start(&ann, "ann", "lan");
  neap_close(ann.member);
  EQUAL(neap_step(neap, 0), 0);
  CHECK(ann.calls[ON_CLOSED] == 1 && !ann.calls[ON_VIEW]);
  SAME_TEXT(ann.reason, "closed");
}
