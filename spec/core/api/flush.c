/* Virtual synchrony and ordered delivery. */

#include "harness.h"

#include <unistd.h>

static struct spy ann, bob;
static char events[256];

static void note(const char *text)
{
  size_t len = strlen(events);
  snprintf(events + len, sizeof events - len, "%s%s", len ? " " : "", text);
}

static void on_message(struct neap_member *member, const struct neap_message *m, void *context)
{
  spy_callbacks.message(member, m, context);
  note(bob.body);
}

static void on_view(struct neap_member *member, const char *id, const char *const *names,
  unsigned count, void *context)
{
  spy_callbacks.view(member, id, names, count, context);
  note("view");
}

static void on_block(struct neap_member *member, void *context)
{
  CHECK(member == bob.member && context == &bob);
  note("block");
  if (!bob.calls[ON_VIEW]) return;
  FAILS(send_text(&bob, "x", 0), NEAP_E_WOULD_BLOCK, "would block: a flush is in progress");
  EQUAL(neap_send(member, "ann", "x", 1, 0), 0);
}

static void on_unblock(struct neap_member *member, void *context)
{
  CHECK(member == bob.member && context == &bob);
  note("unblock");
}

/* Joins as bob, whose callbacks are noted in `events`. */
static void join_bob(const char *stack)
{
  struct neap_callbacks on = spy_callbacks;
  on.message = on_message;
  on.view = on_view;
  on.block = on_block;
  on.unblock = on_unblock;
  CHECK(bob.member = neap_join(neap, group, stack, "bob", &on, &bob));
  RUN_UNTIL(ann.view_size == 2 && bob.view_size == 2);
}

static void send_in_view(struct spy *spy, enum callback callback)
{
  if (callback == ON_VIEW) EQUAL(send_text(spy, "2", 0), 0);
}

CASE(flushes_the_group)
{
  join(&ann, "ann", "vsync");
  join_bob("vsync");
  RUN_UNTIL(strstr(events, "unblock"));
  SAME_TEXT(events, "block view unblock");
  EQUAL(neap_member_view(bob.member)->transitional->count, 1);
  SAME_TEXT(neap_member_view(bob.member)->transitional->names[0], "bob");
  *events = 0;
  bob.hook = send_in_view;
  EQUAL(send_text(&bob, "1", 0), 0);
  EQUAL(outcome(&bob, neap_flush_group(bob.member, 0)), 0);
  RUN_UNTIL(bob.calls[ON_MESSAGE] == 2);
  CHECK(!strcmp(events, "1 block view unblock 2") || !strcmp(events, "block 1 view unblock 2"));
  CHECK(bob.calls[ON_WRITABLE]);
  EQUAL(neap_member_view(bob.member)->transitional->count, 2);
  bob.hook = NULL;
}

CASE(names_the_member_that_holds_up_a_flush)
{
  static const char stack[] = "return extend('vsync', { before('udp', discard {}) })";
  join_pair(&ann, &bob, stack);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  EQUAL(outcome(&ann, neap_flush_group(ann.member, 300)), NEAP_E_TIMEOUT);
  CONTAINS(ann.detail, "bob");
  int id = neap_flush_group(ann.member, NEAP_NO_TIMEOUT);
  neap_close(ann.member);
  EQUAL(outcome(&ann, id), NEAP_E_CLOSED);
}

CASE(limits_the_flush_requests)
{
  join(&ann, "ann", "vsync");
  for (int i = 0; i < 1024; i++) CHECK(neap_flush_group(ann.member, 0) > 0);
  FAILS(neap_flush_group(ann.member, 0), NEAP_E_REFUSED, "too many flush requests");
  RUN_UNTIL(ann.calls[ON_DONE] == 1024);
  EQUAL(outcome(&ann, neap_flush_group(ann.member, 0)), 0);
}

CASE(refuses_a_flush_without_the_layer)
{
  join(&ann, "ann", "lan");
  FAILS(neap_flush_group(ann.member, 0), NEAP_E_REFUSED, "the stack has no flush layer");
  FAILS(neap_flush_group(ann.member, -2), NEAP_E_INVALID, "invalid timeout");
  FAILS(neap_flush_group(NULL, 0), NEAP_E_INVALID, "member");
  EQUAL(neap_member_view(ann.member)->transitional->count, 0);
}

CASE(refuses_multicasts_that_cannot_be_totally_ordered)
{
  join(&ann, "ann", "total");
  FAILS(send_text(&ann, "x", NEAP_SEND_OOB), NEAP_E_REFUSED, "out of band");
  FAILS(send_text(&ann, "x", NEAP_SEND_UNRELIABLE), NEAP_E_REFUSED, "must be reliable");
  FAILS(send_text(&ann, "x", NEAP_SEND_NO_LOOPBACK), NEAP_E_REFUSED, "delivered to its sender");
  EQUAL(outcome(&ann, send_text(&ann, "x", NEAP_SEND_RSVP)), 0);
}

static char order[2][128];

/* Takes long enough for the time slice to expire after a few messages. */
static void record_slowly(struct spy *spy, enum callback callback)
{
  if (callback != ON_MESSAGE && callback != ON_VIEW) return;
  strcat(order[spy == &bob], callback == ON_VIEW ? "|" : spy->body);
  usleep(2000);
}

CASE(keeps_the_total_order_across_time_slices)
{
  join_pair(&ann, &bob, "total");
  ann.hook = bob.hook = record_slowly;
  for (int i = 0; i < 40; i++) {
    EQUAL(send_text(i % 3 ? &ann : &bob, (char[]){(char)('0' + i), 0}, 0), 0);
    if (i % 10 == 0) neap_step(neap, 0);
  }
  EQUAL(outcome(&ann, neap_flush_group(ann.member, 0)), 0);
  RUN_UNTIL(strlen(order[0]) == 41 && strlen(order[1]) == 41);
  SAME_TEXT(order[0], order[1]);
  EQUAL(order[0][40], '|');
}

CASE(keeps_a_view_behind_the_messages_of_a_suspended_delivery)
{
  join(&ann, "ann", "spec/core/api/scripted_vsync.lua");
  join_bob("spec/core/api/scripted_vsync.lua");
  RUN_UNTIL(strstr(events, "unblock"));
  *events = 0;
  EQUAL(neap_send(bob.member, "ann", "suspend", 7, 0), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  EQUAL(send_text(&ann, "1", 0), 0);
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, NULL, 0)), 0);
  uint64_t number = neap_member_view(bob.member)->number;
  EQUAL(outcome(&bob, neap_flush_group(bob.member, 0)), 0);
  SAME_TEXT(events, "");
  EQUAL(neap_member_view(bob.member)->number, number);
  FAILS(send_text(&bob, "x", 0), NEAP_E_WOULD_BLOCK, "would block");
  EQUAL(neap_send(bob.member, "ann", "resume", 6, 0), 0);
  RUN_UNTIL(strstr(events, "unblock"));
  SAME_TEXT(events, "1 block view unblock");
}
