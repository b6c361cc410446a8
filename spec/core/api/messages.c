/* Sending, delivery, requests and views. */

#include "harness.h"

#include <unistd.h>

static struct spy ann, bob, cho;

/* Waits for the next message at `spy`. */
static const struct neap_message *receive(struct spy *spy)
{
  unsigned before = spy->calls[ON_MESSAGE];
  RUN_UNTIL(spy->calls[ON_MESSAGE] > before);
  EQUAL(spy->calls[ON_MESSAGE], before + 1);
  return &spy->message;
}

CASE(delivers_multicasts_with_sender_and_seqno)
{
  join_pair(&ann, &bob, "lan");
  EQUAL(send_text(&ann, "one", 0), 0);
  const struct neap_message *m = receive(&bob);
  SAME_TEXT(m->body, "one");
  SAME_TEXT(m->from, "ann");
  SAME_TEXT(m->from_address, neap_member_address(ann.member));
  CHECK(m->len == 3 && !m->to && !m->to_address && !m->oob && !m->replayed);
  uint64_t seqno = m->seqno;
  EQUAL(send_text(&ann, "two", NEAP_SEND_OOB | NEAP_SEND_NO_LOOPBACK), 0);
  CHECK(receive(&bob)->oob);
  EQUAL(m->seqno, seqno + 1);
  EQUAL(send_text(&ann, "three", NEAP_SEND_UNRELIABLE), 0);
  EQUAL(receive(&bob)->seqno, 0);
  RUN_UNTIL(!strcmp(ann.body, "three"));
  EQUAL(ann.calls[ON_MESSAGE], 2);
}

CASE(delivers_the_content_of_a_java_byte_array)
{
  join_pair(&ann, &bob, "spec/core/api/java_stack.lua");
  EQUAL(send_text(&ann, "\022abc", 0), 0);
  const struct neap_message *m = receive(&bob);
  EQUAL(m->len, 3);
  SAME_TEXT(m->body, "abc");
}

CASE(delivers_unicasts_by_name_or_address)
{
  join_pair(&ann, &bob, "lan");
  SAME_TEXT(neap_member_name(bob.member), "bob");
  EQUAL(neap_send(ann.member, "bob", "", 0, 0), 0);
  const struct neap_message *m = receive(&bob);
  CHECK(m->body && !m->len);
  SAME_TEXT(m->to, "bob");
  SAME_TEXT(m->to_address, neap_member_address(bob.member));
  EQUAL(neap_send(bob.member, m->from_address, NULL, 0, 0), 0);
  CHECK(!receive(&ann)->body);
  SAME_TEXT(ann.from, "bob");
  EQUAL(bob.calls[ON_MESSAGE], 1);
}

CASE(sends_to_the_newest_member_with_a_name)
{
  join_pair(&ann, &bob, "lan");
  join(&cho, "bob", "lan");
  RUN_UNTIL(ann.view_size == 3);
  EQUAL(neap_send(ann.member, "bob", "x", 1, 0), 0);
  receive(&cho);
  RUN_UNTIL(ann.calls[ON_WARNING]);
  CONTAINS(ann.warning, "two live members are named 'bob'");
  SAME_TEXT(ann.warning_peer, "bob");
  EQUAL(bob.calls[ON_MESSAGE], 0);
}

CASE(reports_writable_after_a_send_would_block)
{
  join_pair(&ann, &bob, "lan");
  unsigned sent = fill_window(&ann);
  RUN_UNTIL(ann.calls[ON_WRITABLE]);
  RUN_UNTIL(bob.calls[ON_MESSAGE] == sent && ann.calls[ON_MESSAGE] == sent);
  EQUAL(bob.message.len, 10000);
  EQUAL(bob.calls[ON_WRITABLE], 0);
}

CASE(reports_writable_when_a_blocking_destination_leaves)
{
  static const char body[10000];
  join_pair(&ann, &bob, LOSSY);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  for (int round = 0; round < 20; round++) {
    while (neap_send(ann.member, "bob", body, sizeof body, 0) == 0) continue;
    ann.calls[ON_WRITABLE] = 0;
    neap_step(neap, 0);
  }
  neap_close(bob.member);
  RUN_UNTIL(ann.view_size == 1 && ann.calls[ON_WRITABLE]);
}

static int send_rsvp(const char *to, enum neap_ack_policy ack, int timeout_ms)
{
  struct neap_send_options options = {
    .to = to, .flags = NEAP_SEND_RSVP, .ack = ack, .timeout_ms = timeout_ms};
  return neap_send_with(ann.member, "sync", 4, &options);
}

CASE(applies_the_ack_policy_of_each_send)
{
  /* The delay layer holds messages after rsvp has received them, and before they are delivered. */
  join_pair(&ann, &bob, "return extend('lan', { before('rsvp', delay {}) })");
  EQUAL(outcome(&ann, send_text(&ann, "sync", NEAP_SEND_RSVP)), 0);
  EQUAL(bob.calls[ON_MESSAGE], 1);
  SAME_TEXT(ann.detail, "");
  EQUAL(neap_set(bob.member, "delay.up", "60s"), 0);
  EQUAL(outcome(&ann, send_rsvp("bob", NEAP_ACK_RECEPTION, NEAP_NO_TIMEOUT)), 0);
  EQUAL(outcome(&ann, send_rsvp(NULL, NEAP_ACK_COMPLETION, 0)), 0);
  EQUAL(bob.calls[ON_MESSAGE], 1);
  double began = now();
  EQUAL(outcome(&ann, send_rsvp(NULL, NEAP_ACK_DELIVERY, 300)), NEAP_E_TIMEOUT);
  CHECK(now() - began >= 0.3 && now() - began < number(&ann, "rsvp.timeout"));
  SAME_TEXT(ann.detail, "bob");
  EQUAL(neap_set(ann.member, "rsvp.timeout", "50ms"), 0);
  int unlimited = send_rsvp("bob", NEAP_ACK_DEFAULT, NEAP_NO_TIMEOUT);
  EQUAL(outcome(&ann, send_rsvp("bob", NEAP_ACK_DEFAULT, 0)), NEAP_E_TIMEOUT);
  neap_close(bob.member);
  EQUAL(outcome(&ann, unlimited), NEAP_E_LEFT);
}

static int multicast_waiting_for(intptr_t wait_for)
{
  struct neap_send_options options = {.flags = NEAP_SEND_RSVP,
    .wait_for = wait_for,
    .timeout_ms = wait_for == NEAP_WAIT_ALL ? 300 : 0};
  return outcome(&ann, neap_send_with(ann.member, "sync", 4, &options));
}

CASE(waits_for_as_many_acks_as_a_send_asks_for)
{
  join_pair(&ann, &bob, LOSSY);
  join(&cho, "cho", LOSSY);
  RUN_UNTIL(ann.view_size == 3);
  EQUAL(neap_set(cho.member, "discard.up", "1"), 0);
  EQUAL(multicast_waiting_for(NEAP_WAIT_MAJORITY), 0);
  SAME_TEXT(ann.acked, "ann\nbob");
  SAME_TEXT(ann.detail, "");
  EQUAL(multicast_waiting_for(4), NEAP_E_TOO_FEW);
  SAME_TEXT(ann.acked, "");
  EQUAL(neap_set(ann.member, "rsvp.wait_for", "2"), 0);
  EQUAL(multicast_waiting_for(0), 0);
  EQUAL(multicast_waiting_for(NEAP_WAIT_ALL), NEAP_E_TIMEOUT);
  CONTAINS(ann.detail, "cho");
}

CASE(fails_a_send_that_a_member_without_a_message_callback_discards)
{
  struct neap_callbacks on = spy_callbacks;
  on.message = NULL;
  join(&ann, "ann", "lan");
  CHECK(bob.member = neap_join(neap, group, "lan", "bob", &on, &bob));
  RUN_UNTIL(ann.view_size == 2 && bob.view_size == 2);
  EQUAL(outcome(&ann, send_rsvp(NULL, NEAP_ACK_DELIVERY, 0)), NEAP_E_RAISED);
  SAME_TEXT(ann.failed, "bob");
  SAME_TEXT(ann.detail, "bob");
  SAME_TEXT(ann.acked, "ann");
  EQUAL(outcome(&ann, send_rsvp("bob", NEAP_ACK_COMPLETION, 0)), 0);
  SAME_TEXT(ann.failed, "");
  EQUAL(multicast_waiting_for(1), 0);
}

CASE(limits_the_number_of_pending_rsvp_sends)
{
  join(&ann, "ann", "return extend('lan', { rsvp { max_pending = 1 } })");
  CHECK(send_text(&ann, "x", NEAP_SEND_RSVP) > 0);
  FAILS(send_text(&ann, "x", NEAP_SEND_RSVP), NEAP_E_WOULD_BLOCK, "would block");
  RUN_UNTIL(ann.calls[ON_WRITABLE]);
  EQUAL(outcome(&ann, send_text(&ann, "x", NEAP_SEND_RSVP)), 0);
}

CASE(flushes_multicasts_and_unicasts)
{
  join_pair(&ann, &bob, LOSSY);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  EQUAL(neap_send(ann.member, "bob", "x", 1, 0), 0);
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, "bob", 100)), NEAP_E_TIMEOUT);
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, NULL, 100)), NEAP_E_TIMEOUT);
  SAME_TEXT(ann.detail, "bob");
  EQUAL(neap_set(bob.member, "discard.up", "0"), 0);
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, NULL, NEAP_NO_TIMEOUT)), 0);
  neap_step(neap, 0);
  EQUAL(bob.calls[ON_MESSAGE], 1);
}

CASE(counts_the_timeout_of_a_flush_from_the_call)
{
  /* The request for the unicasts has to wait for the one for the multicasts. */
  join_pair(&ann, &bob, "return extend('lan', { rsvp { max_pending = 1 } })");
  EQUAL(neap_send(ann.member, "bob", "x", 1, 0), 0);
  sleep(3); /* The application is busy for as long as the timeout. */
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, NULL, 3000)), 0);
}

CASE(lists_each_missing_member_on_a_line)
{
  join_pair(&ann, &bob, LOSSY);
  join(&cho, "cho two", LOSSY);
  RUN_UNTIL(ann.view_size == 3);
  EQUAL(neap_set(ann.member, "discard.down", "1"), 0);
  EQUAL(outcome(&ann, send_rsvp(NULL, NEAP_ACK_DEFAULT, 500)), NEAP_E_TIMEOUT);
  CONTAINS(ann.detail, "bob\ncho two");
}

CASE(lists_the_members_that_left_before_they_acknowledged)
{
  join_pair(&ann, &bob, LOSSY);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  int id = send_rsvp(NULL, NEAP_ACK_DEFAULT, NEAP_NO_TIMEOUT);
  neap_step(neap, 0);
  neap_close(bob.member);
  EQUAL(outcome(&ann, id), 0);
  SAME_TEXT(ann.detail, "bob");
}

CASE(lists_a_member_that_left_before_the_message_reached_rsvp)
{
  join_pair(&ann, &bob, "return extend('lan', { before('rsvp', delay {}) })");
  EQUAL(neap_set(ann.member, "delay.down", "2s"), 0);
  int id = send_rsvp(NULL, NEAP_ACK_DEFAULT, NEAP_NO_TIMEOUT);
  neap_close(bob.member);
  EQUAL(outcome(&ann, id), 0);
  SAME_TEXT(ann.detail, "bob");
}

CASE(reports_why_a_join_was_rejected)
{
  join(&ann, "ann", "return extend('lan', { gms { max_members = 1 } })");
  start(&bob, "bob", "lan");
  RUN_UNTIL(!bob.member);
  CONTAINS(bob.reason, "the group is full");
  EQUAL(bob.calls[ON_VIEW], 0);
}

CASE(refuses_sends_once_it_is_leaving)
{
  join_pair(&ann, &bob, "lan");
  neap_leave(bob.member);
  FAILS(send_text(&bob, "late", 0), NEAP_E_CLOSED, "leaving");
  char *text = neap_prometheus_text(neap), series[128];
  snprintf(series, sizeof series, "neap_channel_joined{group=\"%s\",member=\"bob\"} 0", group);
  CONTAINS(text, series);
  free(text);
}

CASE(fails_pending_requests_before_closed)
{
  join_pair(&ann, &bob, LOSSY);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  CHECK(send_rsvp("bob", NEAP_ACK_DEFAULT, NEAP_NO_TIMEOUT) > 0);
  int id = neap_set_all(ann.member, "stable.interval", "5s");
  neap_step(neap, 0);
  neap_close(ann.member);
  EQUAL(outcome(&ann, id), NEAP_E_CLOSED);
  CHECK(ann.calls[ON_DONE] == 2 && ann.calls[ON_CLOSED] == 1);
  neap_close(bob.member);
}

CASE(fails_pending_requests_and_changes_its_address_when_it_rejoins)
{
  char address[64];
  join(&ann, "ann", SCRIPTED);
  strcpy(address, neap_member_address(ann.member));
  EQUAL(outcome(&ann, send_text(&ann, "rejoin", NEAP_SEND_RSVP)), NEAP_E_RESET);
  RUN_UNTIL(ann.calls[ON_VIEW] == 2);
  CHECK(strcmp(address, neap_member_address(ann.member)));
  EQUAL(send_text(&ann, "again", 0), 0);
  SAME_TEXT(receive(&ann)->from_address, neap_member_address(ann.member));
}

CASE(describes_joins_and_departures)
{
  char address[64];
  join_pair(&ann, &bob, "lan");
  SAME_TEXT(ann.view, "ann|1 ann bob");
  strcpy(address, neap_member_address(bob.member));
  const struct neap_view_info *view = neap_member_view(ann.member);
  SAME_TEXT(view->id, "ann|1");
  CHECK(view->number == 1 && view->members->count == 2 && view->joined->count == 1);
  CHECK(!view->merged && !view->part_count && !view->left->count && !view->reunited->count);
  SAME_TEXT(view->members->addresses[1], address);
  SAME_TEXT(view->joined->names[0], "bob");
  EQUAL(neap_leave(bob.member), 0);
  EQUAL(neap_leave(bob.member), 0);
  RUN_UNTIL(ann.view_size == 1 && !bob.member);
  SAME_TEXT(bob.reason, "left");
  view = neap_member_view(ann.member);
  CHECK(view->left->count == 1 && !view->joined->count);
  SAME_TEXT(view->left->names[0], "bob");
  SAME_TEXT(view->left->addresses[0], address);
}

CASE(describes_a_merge_and_fails_a_send_across_it)
{
  static const char stack[] = "return extend('lan', { before('udp', discard {}),"
                              "  merge { min_interval = '100ms', max_interval = '300ms' } })";
  join_pair(&ann, &bob, stack);
  /* Only bob notices the partition, so that ann's send is still pending when they merge. */
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  EQUAL(neap_set(bob.member, "discard.down", "1"), 0);
  int id = send_rsvp("bob", NEAP_ACK_DEFAULT, NEAP_NO_TIMEOUT);
  EQUAL(neap_set(bob.member, "fd_all.interval", "100ms"), 0);
  EQUAL(neap_set(bob.member, "fd_all.timeout", "500ms"), 0);
  RUN_UNTIL(bob.view_size == 1);
  EQUAL(neap_set(bob.member, "fd_all.timeout", "8s"), 0);
  EQUAL(neap_set(bob.member, "discard.up", "0"), 0);
  EQUAL(neap_set(bob.member, "discard.down", "0"), 0);
  RUN_UNTIL(bob.view_size == 2);
  const struct neap_view_info *view = neap_member_view(bob.member);
  CHECK(view->merged && view->part_count == 2 && view->reunited->count == 1);
  SAME_TEXT(view->reunited->names[0], "ann");
  CHECK(view->parts[0]->count == 1 && view->parts[1]->count == 1);
  CHECK(strcmp(view->parts[0]->addresses[0], view->parts[1]->addresses[0]));
  EQUAL(outcome(&ann, id), NEAP_E_SPLIT);
}

CASE(delivers_earlier_messages_before_it_leaves)
{
  join_pair(&ann, &bob, "return extend('lan', { gms { leave_timeout = '20s' } })");
  unsigned sent = fill_window(&bob);
  neap_leave(bob.member);
  RUN_UNTIL(!bob.member && ann.view_size == 1);
  EQUAL(ann.calls[ON_MESSAGE], sent);
}

CASE(runs_lua_layers_and_reports_their_warnings_and_errors)
{
  join(&ann, "ann", SCRIPTED);
  EQUAL(send_text(&ann, "warn", 0), 0);
  RUN_UNTIL(ann.calls[ON_WARNING] && ann.calls[ON_MESSAGE]);
  SAME_TEXT(ann.warning, "scripted: look");
  SAME_TEXT(ann.warning_peer, "ann");
  EQUAL(send_text(&ann, "fail", 0), 0);
  RUN_UNTIL(!ann.member);
  CONTAINS(ann.reason, "boom");
  EQUAL(neap_step(neap, 0), 0);
}

CASE(closes_a_member_whose_lua_layer_fails_in_a_leave)
{
  join(&ann, "ann", SCRIPTED);
  EQUAL(send_text(&ann, "fail in leave", 0), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  EQUAL(neap_leave(ann.member), 0); /* Without others, the stack closes in the same turn. */
  RUN_UNTIL(!ann.member);
  CONTAINS(ann.reason, "boom");
  join_pair(&bob, &cho, SCRIPTED);
  EQUAL(send_text(&cho, "fail in leave", 0), 0);
  RUN_UNTIL(cho.calls[ON_MESSAGE]);
  EQUAL(neap_leave(cho.member), 0);
  RUN_UNTIL(!cho.member);
  CONTAINS(cho.reason, "boom");
  neap_close(bob.member);
}

CASE(gives_the_ip_addresses_and_metadata_of_members)
{
  char metadata[513] = "port\0binary";
  struct neap_join_options options = {
    .stack = "lan", .name = "bob", .on = &spy_callbacks, .context = &bob, .metadata_len = 1};
  FAILS_NULL(neap_join_with(neap, group, &options), NEAP_E_INVALID, "metadata");
  options.metadata = metadata;
  options.metadata_len = 0;
  FAILS_NULL(neap_join_with(neap, group, &options), NEAP_E_INVALID, "must be 1 to 512");
  options.metadata_len = 513;
  FAILS_NULL(neap_join_with(neap, group, &options), NEAP_E_INVALID, "must be 1 to 512");
  options.metadata_len = 512;
  options.stack = "bare";
  FAILS_NULL(neap_join_with(neap, group, &options), NEAP_E_INVALID, "the gms layer");
  options.stack = "lan";

  join(&ann, "ann", "lan");
  CHECK(bob.member = neap_join_with(neap, group, &options));
  RUN_UNTIL(ann.view_size == 2 && bob.view_size == 2);
  const struct neap_member_set *members = neap_member_view(bob.member)->members;
  SAME_TEXT(members->ips[0], "127.0.0.1");
  SAME_TEXT(members->ips[1], "127.0.0.1");
  SAME_TEXT(members->metadata[0], "");
  EQUAL(members->metadata_lens[0], 0);
  EQUAL(members->metadata_lens[1], 512);
  CHECK(!memcmp(neap_member_view(ann.member)->joined->metadata[0], metadata, 513));

  EQUAL(neap_leave(bob.member), 0);
  RUN_UNTIL(ann.view_size == 1 && !bob.member);
  const struct neap_member_set *left = neap_member_view(ann.member)->left;
  SAME_TEXT(left->ips[0], "127.0.0.1");
  CHECK(!memcmp(left->metadata[0], metadata, 513));
}
