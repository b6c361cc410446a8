/* Values: the reader, the builder, and tables as messages. */

#include "harness.h"

#include <math.h>

#define VALUE(...) (&(struct neap_value_ref){__VA_ARGS__})

static struct spy ann;
static struct neap_builder *b;

/* Finishes the value, and returns its encoding. */
static const char *finish(void)
{
  static char text[256];
  size_t len;
  CHECK(neap_builder_finish(b));
  const char *bytes = neap_builder_bytes(b, &len);
  snprintf(text, sizeof text, "%.*s", (int)len, bytes);
  return text;
}

static struct neap_value_ref decode(const char *text)
{
  struct neap_value_ref value;
  EQUAL(neap_value_decode(text, strlen(text), &value), 0);
  return value;
}

#define REJECTS(code, part) FAILS_NULL(neap_builder_finish(b), code, part)

CASE(builds_the_canonical_encoding_from_keys_in_any_order)
{
  b = neap_builder_new();
  neap_put_table(b);
  neap_put_text(b, "b"), neap_put_list(b);
  neap_put(b, VALUE(NEAP_TYPE_INT64, .int64 = INT64_MIN));
  neap_put(b, VALUE(NEAP_TYPE_NIL));
  neap_put(b, VALUE(NEAP_TYPE_DURATION, .uint64 = 5));
  neap_put_end(b);
  neap_put_text(b, "omitted"), neap_put(b, VALUE(NEAP_TYPE_NIL));
  neap_put_text(b, ""), neap_put(b, VALUE(NEAP_TYPE_SIZE, .uint64 = 6));
  neap_put_number(b, -0.0), neap_put_number(b, -0.0);
  neap_put_boolean(b, 7), neap_put_boolean(b, 0);
  EQUAL(neap_put_end(b), 0);
  SAME_TEXT(finish(), "T4:tfd0;d-0;s0:z6;s1:bT2:d1;i-9223372036854775808;d3;m5;");
  neap_builder_free(b);
}

CASE(reports_the_first_error_of_a_builder_and_starts_anew)
{
  size_t len;
  b = neap_builder_new();
  REJECTS(NEAP_E_INVALID, "no value has been put");
  FAILS_NULL(neap_builder_bytes(b, &len), NEAP_E_INVALID, "no finished value");
  neap_put_table(b);
  REJECTS(NEAP_E_INVALID, "a table lacks its neap_put_end");
  neap_put_end(b);
  FAILS(neap_put_text(b, NULL), NEAP_E_INVALID, "neap_put_end: no table is open");
  REJECTS(NEAP_E_INVALID, "no table is open");
  neap_put_number(b, 1), neap_put_number(b, 2);
  REJECTS(NEAP_E_INVALID, "neap_put_number: a second value needs a table");
  neap_put_table(b), neap_put_text(b, "tea"), neap_put_end(b);
  REJECTS(NEAP_E_INVALID, "the key 'tea' has no value");
  neap_put_table(b);
  for (int i = 0; i < 80; i++) neap_put_number(b, i / 2 % 39);
  neap_put_end(b);
  REJECTS(NEAP_E_INVALID, "the key '0' occurs twice");
  neap_put_table(b), neap_put_number(b, NAN);
  REJECTS(NEAP_E_INVALID, "neap_put_number: expected a key");
  neap_put_table(b), neap_put_list(b);
  REJECTS(NEAP_E_INVALID, "neap_put_list: expected a key");
  neap_put_table(b), neap_put(b, VALUE(NEAP_TYPE_INT64));
  REJECTS(NEAP_E_INVALID, "neap_put: expected a key");
  neap_put(b, VALUE(.number = 3));
  REJECTS(NEAP_E_INVALID, "its 'type' is not set");
  neap_put(b, VALUE(.type = 99));
  REJECTS(NEAP_E_INVALID, "unknown type");
  neap_put(b, VALUE(NEAP_TYPE_STRING, .len = 3));
  REJECTS(NEAP_E_INVALID, "the string is NULL");
  neap_put(b, VALUE(NEAP_TYPE_TABLE, .count = 3));
  REJECTS(NEAP_E_INVALID, "must come from a builder");
  neap_put(b, VALUE(.reserved = {&len}));
  REJECTS(NEAP_E_INVALID, "'reserved' must be zero");
  FAILS(neap_put_boolean(NULL, 1), NEAP_E_INVALID, "'builder' must not be NULL");
  neap_put_text(b, "ok");
  SAME_TEXT(finish(), "s2:ok");
  neap_builder_free(b);
}

CASE(limits_the_depth_and_the_size_of_a_value)
{
  static char large[1000000];
  b = neap_builder_new();
  for (int i = 0; i < 32; i++) EQUAL(neap_put_list(b), 0);
  for (int i = 0; i < 32; i++) neap_put_end(b);
  struct neap_value_ref *deepest = neap_builder_finish(b);
  EQUAL(neap_put(b, deepest), 0);
  deepest = neap_builder_finish(b);
  neap_put_list(b), neap_put(b, deepest);
  REJECTS(NEAP_E_INVALID, "nested too deeply");
  for (int i = 0; i < 33; i++) neap_put_list(b);
  REJECTS(NEAP_E_INVALID, "table nesting exceeds 32 levels");

  size_t len = sizeof large - strlen("T1:d1;s999986:");
  neap_put_list(b), neap_put(b, VALUE(NEAP_TYPE_STRING, .string = large, .len = len));
  EQUAL(neap_put_end(b), 0);
  CHECK(neap_builder_finish(b));
  neap_put_list(b), neap_put(b, VALUE(NEAP_TYPE_STRING, .string = large, .len = len + 1));
  neap_put_end(b);
  REJECTS(NEAP_E_TOO_BIG, "the value exceeds 1000000 bytes");
  neap_put(b, VALUE(NEAP_TYPE_STRING, .string = large, .len = SIZE_MAX));
  REJECTS(NEAP_E_TOO_BIG, "the value exceeds 1000000 bytes");
  neap_builder_free(b);
}

CASE(reads_the_entries_of_a_table_in_any_order)
{
  struct neap_value_ref key, value;
  struct neap_value_ref t = decode("T5:tfd1;T1:s1:ad9;d2;u18446744073709551615;s1:ai-7;s2:abs1:1");
  EQUAL(t.count, 5);
  value = neap_table_get(&t, "ab");
  CHECK(neap_value_is(&value, "1") && !neap_value_is(&value, "12") && value.number == 0);
  EQUAL(neap_table_get(&t, "a").int64, -7);
  CHECK(neap_table_at(&t, 2).type == NEAP_TYPE_UINT64 && neap_table_at(&t, 2).uint64 == UINT64_MAX);
  value = neap_table_at(&t, 1);
  EQUAL(neap_table_get(&value, "a").number, 9);
  EQUAL(neap_table_entry(&t, 0, &key, &value), 1);
  CHECK(key.boolean && value.type == NEAP_TYPE_BOOLEAN && !value.boolean);
  EQUAL(neap_table_entry(&t, 5, &key, &value), 0);
  CHECK(key.type == NEAP_TYPE_NIL && value.type == NEAP_TYPE_NIL);
  EQUAL(neap_table_get(&t, "1").type, NEAP_TYPE_NIL);
  EQUAL(neap_table_at(&t, 0).type, NEAP_TYPE_NIL);
  EQUAL(neap_table_get(&key, "a").type, NEAP_TYPE_NIL);
  EQUAL(neap_table_get(NULL, "a").type, NEAP_TYPE_NIL);
  EQUAL(neap_table_entry(&t, 1, &t, &t), 1); /* The results may replace the table. */
  EQUAL(neap_table_get(&t, "a").number, 9);
  FAILS(neap_value_decode("T2:tt", 5, &value), NEAP_E_INVALID, "the 5 bytes are not one value");
  FAILS(neap_value_decode("tt", 2, &value), NEAP_E_INVALID, "not one value");
}

/* Each index would otherwise pass over half of the list, which takes minutes. */
CASE(reads_a_long_list_at_the_greatest_depth_in_linear_time)
{
  enum { LENGTH = 100000 };
  double started_at = now();
  b = neap_builder_new();
  for (int i = 0; i < 32; i++) neap_put_list(b);
  for (int i = 0; i < LENGTH; i++) neap_put_boolean(b, 1);
  for (int i = 0; i < 31; i++) neap_put_end(b), neap_put_text(b, "after");
  neap_put_end(b);
  struct neap_value_ref list = *neap_builder_finish(b);
  for (int i = 0; i < 31; i++) {
    EQUAL(neap_table_at(&list, 2).len, 5);
    list = neap_table_at(&list, 1);
  }
  for (int i = 1; i <= LENGTH; i++) CHECK(neap_table_at(&list, i).boolean);
  CHECK(now() - started_at < 10);
  neap_builder_free(b);
}

static unsigned tables;

static void count_table(struct neap_member *member, const struct neap_message *m, void *context)
{
  struct neap_value_ref item = neap_table_get(m->table, "item");
  tables += neap_value_is(&item, "tea");
  spy_callbacks.message(member, m, context);
}

static void check_table_and_string(const char *stack, const char *const *overrides)
{
  static const char encoded[] = "\301LuaT1:s4:items3:tea";
  struct neap_callbacks on = spy_callbacks;
  on.message = count_table;
  struct neap_join_options options = {
    .name = "ann", .stack = stack, .overrides = overrides, .on = &on, .context = &ann};
  CHECK(ann.member = neap_join_with(neap, group, &options));
  RUN_UNTIL(ann.view_size);
  struct neap_send_options rsvp = {.flags = NEAP_SEND_RSVP, .ack = NEAP_ACK_DELIVERY};
  struct neap_value_ref table = decode(encoded + 4);
  EQUAL(outcome(&ann, neap_send_table(ann.member, &table, &rsvp)), 0);
  SAME_TEXT(ann.body, encoded);
  EQUAL(tables, 1);
  EQUAL(outcome(&ann, neap_send_with(ann.member, encoded, strlen(encoded), &rsvp)), 0);
  CHECK(ann.calls[ON_MESSAGE] == 2 && !ann.message.table);
}

CASE(tells_a_table_from_a_string_with_the_same_bytes)
{
  check_table_and_string("lan", (const char *[]){"gms.join_timeout=50ms", NULL});
  b = neap_builder_new();
  neap_put_table(b), neap_put_text(b, "tea"), neap_put_end(b);
  FAILS(neap_send_table(ann.member, neap_builder_finish(b), NULL), NEAP_E_INVALID,
    "the key 'tea' has no value");
  FAILS(neap_send_table(ann.member, VALUE(NEAP_TYPE_NUMBER), NULL), NEAP_E_INVALID, "not a table");
  EQUAL(outcome(&ann, send_text(&ann, "last", NEAP_SEND_RSVP)), 0);
  RUN_UNTIL(!strcmp(ann.body, "last"));
  EQUAL(ann.calls[ON_MESSAGE], 3);
  neap_builder_free(b);
}

CASE(tells_a_table_from_a_string_in_a_raft_log)
{
  char directory[512];
  snprintf(directory, sizeof directory, "raft.directory=%s/%s", getenv("HOME"), group);
  check_table_and_string("raft", (const char *[]){"raft.voters=ann", directory, NULL});
}

/* Returns a table to its sender by unicast, and then multicasts a list that contains it. */
static void forward(struct neap_member *member, const struct neap_message *m, void *context)
{
  if (!strcmp(m->from, "ann")) return;
  if (!m->table) {
    SAME_TEXT(m->from, "bob");
    EQUAL(neap_send(member, m->from, "no table", 8, 0), 0);
    return;
  }
  EQUAL(neap_table_get(m->table, "wait").uint64, 2000000000);
  EQUAL(neap_send_table(member, m->table, &(struct neap_send_options){.to = m->from}), 0);
  neap_put_list(b), neap_put(b, m->table), neap_put_end(b);
  EQUAL(neap_send_table(member, neap_builder_finish(b), NULL), 0);
}

static void note_malformed(const struct neap_metric_info *metric, void *count)
{
  if (strstr(metric->name, "malformed_values")) *(double *)count = metric->value;
}

CASE(exchanges_tables_with_a_lua_member)
{
  struct neap_callbacks on = spy_callbacks;
  on.message = forward;
  b = neap_builder_new();
  struct neap_join_options options = {.name = "ann", .stack = "lan", .on = &on, .context = &ann};
  options.overrides = (const char *[]){"gms.join_timeout=50ms", NULL};
  CHECK(ann.member = neap_join_with(neap, group, &options));
  RUN_UNTIL(ann.view_size);
  await_exit(spawn("$NEAP run spec/core/api/peer.lua tables"));
  double malformed = 0;
  EQUAL(neap_each_metric(ann.member, note_malformed, &malformed), 0);
  EQUAL(malformed, 1);
  neap_builder_free(b);
}
