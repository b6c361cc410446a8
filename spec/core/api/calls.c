/* Calls: neap_call(), the `request` callback and replies. */

#include "harness.h"

#include <time.h>

static struct spy ann, bob;
static int held_request, ended_id, ended_code, fetch_id, nested_id;
static enum neap_run_status last_status;
static char results[512], ended_detail[256], first[64];

static void fetch_and_call_self(struct neap_member *member, int request_id)
{
  held_request = request_id;
  fetch_id = neap_get_state(member, NULL, 0);
  nested_id =
    neap_call(member, "tea", 3, &(struct neap_call_options){.to = (const char *[]){"ann", NULL}});
}

/* Echoes a request, unless its text asks for something else. */
static void on_request(
  struct neap_member *member, int id, const struct neap_message *request, void *context)
{
  char kind = request->len ? *(const char *)request->body : 0;
  SAME_TEXT(request->from, "ann");
  if (kind == 'h' && context == &bob)
    held_request = id;
  else if (kind == 'f')
    fetch_and_call_self(member, id);
  else if (kind == 'e')
    EQUAL(neap_reply_error(member, id, "no tea"), 0);
  else if (kind == 'b')
    FAILS(neap_reply(member, id, "x", SIZE_MAX), NEAP_E_TOO_BIG, "neap_reply: too big");
  else
    EQUAL(neap_reply(member, id, request->body, request->len), 0);
}

static void on_call_done(
  struct neap_member *member, const struct neap_call_info *call, void *context)
{
  CHECK(member == ann.member && context == &ann);
  int len = 0;
  for (unsigned i = 0; i < call->count; i++) {
    const struct neap_reply_info *reply = call->replies[i];
    const char *value = reply->body ? reply->body : "null";
    last_status = reply->status;
    if (reply->code) value = neap_strerror(reply->code);
    len += sprintf(results + len, "%s%s=%.*s%s%s", i ? " " : "", reply->from,
      reply->body ? (int)reply->len : 64, value, *reply->detail ? ": " : "", reply->detail);
  }
  snprintf(first, sizeof first, "%s", call->first ? call->first->from : "");
  snprintf(ended_detail, sizeof ended_detail, "%s", call->detail);
  ended_id = call->id;
  ended_code = call->code;
}

static void join_both(bool ann_serves)
{
  struct neap_callbacks on = spy_callbacks;
  on.call_done = on_call_done;
  on.request = ann_serves ? on_request : NULL;
  ann.member = neap_join(neap, group, "state", "ann", &on, &ann);
  FAILS(neap_call(ann.member, "x", 1, NULL), NEAP_E_NOT_JOINED, "neap_call: not joined");
  RUN_UNTIL(ann.view_size == 1);
  on.request = on_request;
  bob.member = neap_join(neap, group, "state", "bob", &on, &bob);
  RUN_UNTIL(ann.view_size == 2 && bob.view_size == 2);
}

static const char *await_call(int id)
{
  CHECK(id > 0);
  RUN_UNTIL(ended_id == id);
  return results;
}

#define START(text, ...)                                                                           \
  neap_call(ann.member, text, strlen(text), &(struct neap_call_options){__VA_ARGS__})
#define CALL(...) await_call(START(__VA_ARGS__))

CASE(reports_the_answer_or_the_error_of_each_called_member)
{
  static const char *const only_bob[] = {"bob", NULL}, *const with_zed[] = {"zed", "bob", NULL};
  join_both(false);
  SAME_TEXT(await_call(neap_call(ann.member, NULL, 0, NULL)),
    "ann=refused: ann has no handler for requests bob=null");
  EQUAL(ended_code, NEAP_E_REFUSED);
  SAME_TEXT(ended_detail, "no answer from ann (refused: ann has no handler for requests)");
  SAME_TEXT(CALL("tea", .no_loopback = 1), "bob=tea");
  EQUAL(ended_code, 0);
  SAME_TEXT(CALL("error", .to = only_bob), "bob=error: no tea");
  EQUAL(ended_code, NEAP_E_RAISED);
  EQUAL(last_status, NEAP_STATUS_RAN);
  SAME_TEXT(CALL("big", .to = only_bob), "bob=too big: the result is too large to send");
  CONTAINS(CALL("tea", .to = with_zed, .mode = NEAP_WAIT_FIRST), "zed=not a member");
  EQUAL(ended_code, 0);
  SAME_TEXT(first, "bob");
  SAME_TEXT(
    CALL("hold", .to = only_bob, .timeout_ms = 20), "bob=timeout: bob did not answer within 20ms");
  EQUAL(last_status, NEAP_STATUS_UNKNOWN);
  EQUAL(bob.calls[ON_MESSAGE], 0);

  FAILS(START("x", .mode = 3), NEAP_E_INVALID, "invalid mode 3");
  FAILS(START("x", .timeout_ms = -2), NEAP_E_INVALID, "invalid timeout -2");
  FAILS(START("x", .reserved = {&ann}), NEAP_E_INVALID, "'reserved' must be zero");
  FAILS(neap_call(ann.member, NULL, 1, NULL), NEAP_E_INVALID, "no body");
  FAILS(neap_call(ann.member, "x", SIZE_MAX, NULL), NEAP_E_TOO_BIG, "neap_call: too big");
  FAILS(neap_reply_error(ann.member, 1, NULL), NEAP_E_INVALID, "'text' must not be NULL");
}

/* Fetches the state while bob owes a reply, for which its `callback` must wait. */
static void fetch_during_request(struct spy *requester, int callback)
{
  ann.state_size = bob.state_size = 1000;
  join_both(true);
  START("hold", .timeout_ms = NEAP_NO_TIMEOUT);
  RUN_UNTIL(held_request);
  EQUAL(outcome(requester, neap_get_state(requester->member, NULL, 500)), NEAP_E_TIMEOUT);
  CONTAINS(requester->detail, "at bob has not finished");
  int id = neap_get_state(requester->member, NULL, 0);
  for (int i = 0; i < 2 && requester != &bob; i++)
    SAME_TEXT(CALL("tea", .to = (const char *[]){"bob", NULL}), "bob=tea");
  if (requester == &bob)
    CONTAINS(CALL("tea", .to = (const char *[]){"bob", NULL}, .timeout_ms = 200), "bob=timeout");
  EQUAL(bob.calls[callback], 0);
  EQUAL(neap_reply(bob.member, held_request, NULL, 0), 0);
  EQUAL(outcome(requester, id), 0);
  EQUAL(requester->state_received, 1000);
}

CASE(provides_the_state_after_a_late_reply)
{
  fetch_during_request(&ann, ON_STATE_REQUEST);
}

CASE(installs_the_state_after_a_late_reply)
{
  fetch_during_request(&bob, ON_STATE_BEGIN);
}

/* Calls bob while it waits for ann's state, and returns the id of the call. */
static int call_during_fetch(void)
{
  ann.holds_state = true;
  join_both(true);
  CHECK(neap_get_state(bob.member, NULL, 0) > 0);
  RUN_UNTIL(bob.calls[ON_STATE_BEGIN]);
  int id = START("hold", .to = (const char *[]){"bob", NULL});
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, "bob", 0)), 0);
  EQUAL(held_request, 0);
  return id;
}

CASE(serves_a_call_only_after_the_state_is_installed)
{
  int id = call_during_fetch();
  EQUAL(neap_state_end(ann.member), 0);
  RUN_UNTIL(held_request);
  EQUAL(bob.calls[ON_STATE_COMMIT], 1);
  EQUAL(neap_reply(bob.member, held_request, "tea", 3), 0);
  SAME_TEXT(await_call(id), "bob=tea");
}

CASE(refuses_a_waiting_call_if_the_transfer_fails)
{
  int id = call_during_fetch();
  EQUAL(neap_state_refuse(ann.member, "no"), 0);
  CONTAINS(await_call(id), "bob=refused: the member has failed to fetch the state");
  EQUAL(held_request, 0);
}

CASE(answers_a_call_to_itself_during_a_fetch_only_if_a_service_waits_for_it)
{
  static const char *const only_ann[] = {"ann", NULL};
  join_both(true);
  START("fetch", .to = only_ann, .timeout_ms = NEAP_NO_TIMEOUT);
  RUN_UNTIL(nested_id);
  SAME_TEXT(await_call(nested_id), "ann=tea");
  CONTAINS(CALL("tea", .to = only_ann, .timeout_ms = 50), "ann=timeout");
  EQUAL(neap_reply(ann.member, held_request, NULL, 0), 0);
  EQUAL(outcome(&ann, fetch_id), 0);
}

CASE(ends_a_call_with_a_late_reply_a_departure_or_its_own_closing)
{
  join_both(true);
  int id = START("hold", .timeout_ms = NEAP_NO_TIMEOUT);
  RUN_UNTIL(held_request);
  EQUAL(neap_reply(bob.member, held_request, "late", 4), 0);
  FAILS(neap_reply(bob.member, held_request, "x", 1), NEAP_E_CLOSED, "is not in progress");
  SAME_TEXT(await_call(id), "ann=hold bob=late");
  SAME_TEXT(CALL("hold", .mode = NEAP_WAIT_FIRST), "ann=hold bob=no answer");

  id = START("hold", .mode = NEAP_WAIT_MAJORITY, .timeout_ms = NEAP_NO_TIMEOUT);
  neap_leave(bob.member);
  SAME_TEXT(await_call(id), "ann=hold bob=left");
  EQUAL(ended_code, NEAP_E_LEFT);

  fill_window(&ann);
  static char large[100000];
  FAILS(neap_call(ann.member, large, sizeof large, NULL), NEAP_E_WOULD_BLOCK, "would block");
  RUN_UNTIL(ann.calls[ON_WRITABLE] && (id = neap_call(ann.member, "x", 1, NULL)) > 0);
  neap_close(ann.member);
  SAME_TEXT(await_call(id), "ann=closed");
}

struct wanted_metric {
  const char *name, *service, *result;
  double value;
};

static bool is_same_label(const char *a, const char *b)
{
  return a && b ? !strcmp(a, b) : a == b;
}

static void match_metric(const struct neap_metric_info *metric, void *context)
{
  struct wanted_metric *wanted = context;
  if (!strcmp(metric->name, wanted->name) && is_same_label(metric->service, wanted->service) &&
      is_same_label(metric->result, wanted->result))
    wanted->value = metric->value;
}

static double metric_of_ann(const char *name, const char *service, const char *result)
{
  struct wanted_metric wanted = {name, service, result, -1};
  EQUAL(neap_each_metric(ann.member, match_metric, &wanted), 0);
  return wanted.value;
}

CASE(counts_each_call_by_service_and_result)
{
  static const char *const only_bob[] = {"bob", NULL};
  join_both(true);
  CALL("tea");
  CALL("hold", .to = only_bob, .timeout_ms = 20);
  CALL("tea", .service = "brew");
  FAILS(START("x", .mode = 3), NEAP_E_INVALID, "invalid mode 3");
  EQUAL(metric_of_ann("neap_channel_calls_total", "", "not joined"), 1);
  EQUAL(metric_of_ann("neap_channel_calls_total", "", "ok"), 1);
  EQUAL(metric_of_ann("neap_channel_calls_total", "", "timeout"), 1);
  EQUAL(metric_of_ann("neap_channel_calls_total", "brew", "refused"), 1);
  char *text = neap_prometheus_text(neap);
  CONTAINS(text, "member=\"ann\",service=\"\"} 3\n");
  free(text);
}

CASE(counts_a_synchronous_send_from_its_first_refused_attempt)
{
  static char large[100000];
  join_both(true);
  fill_window(&ann);
  FAILS(neap_send(ann.member, NULL, large, sizeof large, NEAP_SEND_RSVP), NEAP_E_WOULD_BLOCK,
    "would block");
  nanosleep(&(struct timespec){.tv_nsec = 200000000}, NULL); /* The window stays full meanwhile. */
  int id;
  RUN_UNTIL(
    ann.calls[ON_WRITABLE] && (id = neap_send(ann.member, NULL, "x", 1, NEAP_SEND_RSVP)) > 0);
  EQUAL(outcome(&ann, id), 0);
  CHECK(metric_of_ann("neap_channel_sync_send_seconds", NULL, NULL) >= 0.2);
  EQUAL(outcome(&ann, neap_flush_sent(ann.member, NULL, 0)), 0);
  FAILS(neap_send(ann.member, "zed", "x", 1, NEAP_SEND_RSVP), NEAP_E_NOT_A_MEMBER, "zed");
  EQUAL(metric_of_ann("neap_channel_sync_sends_total", NULL, "ok"), 1);
  EQUAL(metric_of_ann("neap_channel_sync_sends_total", NULL, "not a member"), 1);
  EQUAL(metric_of_ann("neap_channel_sync_sends_total", NULL, "would block"), -1);
}
