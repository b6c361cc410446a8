/* Tests the trace ring buffer, event names and cleanup, and error context. */

#include "unit.h"

#include "debug/trace.h"

#include <stdio.h>
#include <stdlib.h>

void test_trace(void)
{
  struct fixture fixture;
  fixture_open(&fixture, 1);
  neap_trace_start(&fixture.world, 20, true);
  NEAP_ASSERT(fixture.world.trace->size == 32);
  for (uint64_t i = 1; i <= 100; i++)
    neap_trace_write(&fixture.world, fixture.layer, NEAP_TRACE_NOTE, "counted", 1, i);
  char *text = neap_trace_text(&fixture.world, 3), *line = text;
  for (int i = 98; i <= 100; i++) {
    char suffix[16];
    snprintf(suffix, sizeof suffix, "#%d\n", i);
    char *newline = strchr(line, '\n');
    NEAP_ASSERT(
      newline && strstr(line, "hole") && strstr(line, "ann") && strstr(line, suffix) < newline);
    line = newline + 1;
  }
  NEAP_ASSERT(!*line);
  free(text);
  text = neap_trace_text(&fixture.world, 1000);
  unsigned lines = 0;
  for (line = text; (line = strchr(line, '\n')); line++) lines++;
  NEAP_ASSERT(lines == 32);
  free(text);
  neap_trace_start(&fixture.world, 0, false);
  neap_trace_write(&fixture.world, fixture.layer, NEAP_TRACE_NOTE, "not written", 1, 0);
  text = neap_trace_text(&fixture.world, 10);
  NEAP_ASSERT(!*text);
  free(text);
  fixture_close(&fixture);
}

void test_events(void)
{
  NEAP_ASSERT(!strcmp(neap_event_name(NEAP_EVENT_GET_DIGEST), "get_digest"));
  for (unsigned kind = 0; kind < NEAP_EVENTS; kind++)
    NEAP_ASSERT(*neap_event_name(kind) && strlen(neap_event_name(kind)) < 23);

  struct neap_error err = {""};
  neap_error(&err, NEAP_ADDRESS, "bind %s: address in use", "239.7.7.7:7600");
  neap_error(&err, NEAP_ADDRESS, "udp");
  NEAP_ASSERT(neap_error(&err, NEAP_ADDRESS, "nakack: cannot open") == NEAP_ADDRESS);
  NEAP_ASSERT(!strcmp(err.text, "nakack: cannot open: udp: bind 239.7.7.7:7600: address in use"));
  for (int i = 0; i < 100; i++) neap_error(&err, NEAP_ADDRESS, "again and again");
  NEAP_ASSERT(strlen(err.text) == NEAP_ERROR_MAX - 1);
  NEAP_ASSERT(!strcmp(neap_code_text(NEAP_WOULD_BLOCK), "would block"));

  /* Test that clearing an event releases the peers and messages that it refers to. */
  struct fixture fixture;
  fixture_open(&fixture, 1);
  struct neap_peer *peer = fixture_peer(&fixture, 1);
  struct neap_member_list *members = neap_member_list_new(2);
  neap_member_list_add(members, (struct neap_member_info){.peer = peer});
  neap_member_list_add(members, (struct neap_member_info){.peer = peer});
  struct neap_event event =
    NEAP_EVENT(sent, .peer = neap_peer_ref(peer), .msg = neap_msg_new(fixture.stack));
  struct neap_event result = NEAP_EVENT(members_found, .members = members);
  NEAP_ASSERT(peer->refs == 3);
  struct neap_event copy = neap_event_copy(&event);
  NEAP_ASSERT(peer->refs == 4 && copy.sent.msg->refs == 2);
  neap_event_release(&copy);
  neap_event_release(&event);
  neap_event_release(&result);
  NEAP_ASSERT(!peer->refs && !event.sent.peer && !result.members_found.members && !event.sent.msg);
  fixture_close(&fixture);
}
