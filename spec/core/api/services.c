/* Named services: neap_serve(), and calls between C and Lua. */

#include "harness.h"

static struct spy ann;
static struct neap_builder *b;
static int held_request, ended_id, ended_code, runs;
static char answer[256]; /* The encoding of the last reply's value, or its error. */

static void echo(struct neap_member *member, int id, struct neap_value_ref *args,
  const struct neap_message *request, void *context)
{
  CHECK(context == &runs && request->body == args->string && request->len == args->len);
  CHECK(request->table == (args->type == NEAP_TYPE_TABLE ? args : NULL));
  runs++;
  EQUAL(neap_reply_value(member, id, args), 0);
}

/* Does what its argument says. */
static void obey(struct neap_member *member, int id, struct neap_value_ref *args,
  const struct neap_message *request, void *context)
{
  if (neap_value_is(args, "hold")) {
    held_request = id;
  } else if (neap_value_is(args, "fail")) {
    EQUAL(neap_reply_error(member, id, "no tea"), 0);
  } else if (neap_value_is(args, "break")) {
    neap_put_table(b);
    FAILS(neap_reply_value(member, id, neap_builder_finish(b)), NEAP_E_INVALID, "neap_put_end");
  } else if (neap_value_is(args, "overflow")) {
    FAILS(neap_reply(member, id, "x", 1000000), NEAP_E_TOO_BIG, "exceeds 1000000 bytes");
  } else {
    EQUAL(neap_reply(member, id, request->from, strlen(request->from)), 0);
  }
}

static void on_request(
  struct neap_member *member, int id, const struct neap_message *request, void *context)
{
  FAILS(neap_reply_value(member, id, &(struct neap_value_ref){0}), NEAP_E_INVALID, "no service");
  EQUAL(neap_reply(member, id, request->body, request->len), 0);
}

static void on_call_done(
  struct neap_member *member, const struct neap_call_info *call, void *context)
{
  const struct neap_reply_info *reply = call->replies[0];
  size_t len;
  CHECK(reply->body == reply->value->string && reply->len == reply->value->len);
  CHECK(call->first == (reply->code ? NULL : reply));
  neap_put(b, reply->value);
  CHECK(neap_builder_finish(b));
  const char *bytes = neap_builder_bytes(b, &len);
  snprintf(answer, sizeof answer, "%.*s", (int)len, bytes);
  if (reply->code) {
    SAME_TEXT(answer, "n");
    snprintf(answer, sizeof answer, "%s", reply->detail);
  }
  ended_id = call->id;
  ended_code = call->code;
}

static void join_and_serve(void)
{
  struct neap_callbacks on = spy_callbacks;
  on.call_done = on_call_done;
  on.request = on_request;
  struct neap_join_options options = {.name = "ann", .stack = "lan", .on = &on, .context = &ann};
  options.overrides = (const char *[]){"gms.join_timeout=50ms", NULL};
  CHECK(ann.member = neap_join_with(neap, group, &options));
  EQUAL(neap_serve(ann.member, "echo", obey, NULL), 0);
  EQUAL(neap_serve(ann.member, "echo", echo, &runs), 0);
  EQUAL(neap_serve(ann.member, "obey", obey, NULL), 0);
  b = neap_builder_new();
  RUN_UNTIL(ann.view_size);
}

static const char *await_call(int id)
{
  CHECK(id > 0);
  RUN_UNTIL(ended_id == id);
  return answer;
}

#define OPTIONS(member, name)                                                                      \
  (&(struct neap_call_options){                                                                    \
    (const char *[]){member, NULL}, .timeout_ms = 20000, .service = name})
#define START(to, name, text) neap_call(ann.member, text, strlen(text), OPTIONS(to, name))
#define CALL(...) await_call(START(__VA_ARGS__))

CASE(answers_a_named_call_with_a_value_or_an_error)
{
  join_and_serve();
  neap_put_list(b), neap_put_number(b, 1.5), neap_put_end(b);
  SAME_TEXT(await_call(neap_call_value(ann.member, neap_builder_finish(b), OPTIONS("ann", "echo"))),
    "T1:d1;d1.5;");
  SAME_TEXT(await_call(neap_call(ann.member, NULL, 0, OPTIONS("ann", "echo"))), "n");
  SAME_TEXT(CALL("ann", "echo", ""), "s0:");
  SAME_TEXT(CALL("ann", NULL, "bytes"), "s5:bytes");
  SAME_TEXT(CALL("ann", "obey", "who"), "s3:ann");
  SAME_TEXT(CALL("ann", "obey", "fail"), "no tea");
  CONTAINS(CALL("ann", "obey", "break"), "a table lacks its neap_put_end");
  EQUAL(ended_code, NEAP_E_RAISED);
  CALL("ann", "obey", "overflow");
  EQUAL(ended_code, NEAP_E_TOO_BIG);
  SAME_TEXT(CALL("ann", "ecko", "x"), "ann does not serve 'ecko' (did you mean 'echo'?)");
  neap_builder_free(b);
}

CASE(answers_later_even_if_the_service_has_been_removed)
{
  struct neap_value_ref yes = {NEAP_TYPE_BOOLEAN, .boolean = 1};
  join_and_serve();
  int id = START("ann", "obey", "hold");
  RUN_UNTIL(held_request);
  EQUAL(neap_serve(ann.member, "obey", NULL, NULL), 0);
  SAME_TEXT(CALL("ann", "obey", "who"), "ann does not serve 'obey'");
  EQUAL(ended_code, NEAP_E_REFUSED);
  EQUAL(neap_reply_value(ann.member, held_request, &yes), 0);
  FAILS(neap_reply_value(ann.member, held_request, &yes), NEAP_E_CLOSED, "is not in progress");
  SAME_TEXT(await_call(id), "t");
  neap_builder_free(b);
}

CASE(rejects_the_name_of_a_service_if_it_is_reserved_or_too_long)
{
  char name[66] = "";
  join_and_serve();
  FAILS(neap_serve(ann.member, "neap.look", NULL, NULL), NEAP_E_INVALID, "are reserved");
  FAILS(neap_serve(ann.member, NULL, echo, NULL), NEAP_E_INVALID, "'name' must not be NULL");
  FAILS(neap_serve(ann.member, name, echo, NULL), NEAP_E_INVALID, "1 to 64 bytes, got 0");
  EQUAL(neap_serve(ann.member, memset(name, 'x', 64), echo, &runs), 0);
  SAME_TEXT(CALL("ann", name, "x"), "s1:x");
  FAILS(START("ann", memset(name, 'x', 65), "x"), NEAP_E_INVALID, "1 to 64 bytes, got 65");
  FAILS(
    neap_call_value(ann.member, &(struct neap_value_ref){0}, NULL), NEAP_E_INVALID, "'service'");
  FAILS(neap_call_value(ann.member, NULL, OPTIONS("ann", "echo")), NEAP_E_INVALID, "'value'");
  neap_builder_free(b);
}

CASE(calls_and_serves_a_lua_member)
{
  join_and_serve();
  pid_t peer = spawn("$NEAP run spec/core/api/peer.lua services");
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  EQUAL(runs, 2); /* The malformed request has not reached the service. */
  SAME_TEXT(CALL("bob", "left", "tea"), "T2:s4:froms3:anns4:leftd3;");
  SAME_TEXT(CALL("bob", "left", "rum"), "sold out: there is no rum");
  EQUAL(ended_code, NEAP_E_RAISED);
  SAME_TEXT(CALL("bob", "several", "tea"), "s3:tee");
  SAME_TEXT(CALL("bob", NULL, "tea"), "s3:tee");
  SAME_TEXT(CALL("bob", "garble", ""), "malformed reply");
  EQUAL(ended_code, NEAP_E_RAISED);
  EQUAL(neap_send(ann.member, "bob", "thanks", 6, 0), 0);
  await_exit(peer);
  neap_builder_free(b);
}
