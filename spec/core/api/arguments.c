/* Versions, error codes and invalid arguments. */

#include "harness.h"

#include <sys/resource.h>

CASE(reports_its_version)
{
  char text[32];
  snprintf(
    text, sizeof text, "%d.%d.%d", NEAP_VERSION_MAJOR, NEAP_VERSION_MINOR, NEAP_VERSION_PATCH);
  SAME_TEXT(NEAP_VERSION, text);
  SAME_TEXT(neap_version(), text);
}

CASE(names_every_error_code)
{
  static const char *const names[] = {"ok", "timeout", "closed", "not joined", "not a member",
    "too big", "would block", "refused", "reset", "left", "split", "no answer", "address", "system",
    "memory", "config", "error", "skipped", "too few", "unknown"};
  for (int i = 0; i < (int)(sizeof names / sizeof *names); i++)
    SAME_TEXT(neap_strerror(-i), names[i]);
  SAME_TEXT(neap_strerror(NEAP_E_SKIPPED), "skipped");
  SAME_TEXT(neap_strerror(NEAP_E_INVALID), "invalid");
  SAME_TEXT(neap_last_error(), "");
  EQUAL(neap_last_status(), 0);
}

static void ignore_metric(const struct neap_metric_info *metric, void *context)
{
  (void)metric, (void)context;
}

#define REJECTS(call, part) FAILS(call, NEAP_E_INVALID, part)
#define REJECTS_NULL(call, part) FAILS_NULL(call, NEAP_E_INVALID, part)

CASE(rejects_a_null_instance)
{
  REJECTS_NULL(neap_join(NULL, "g", "lan", NULL, NULL, NULL), "neap_join: 'neap' must not be NULL");
  REJECTS(neap_step(NULL, 0), "neap_step: 'neap'");
  REJECTS(neap_fd(NULL), "neap_fd: 'neap'");
  REJECTS(neap_wait(NULL), "neap_wait: 'neap'");
  REJECTS(neap_log_configure(NULL, &(struct neap_log_options){0}), "neap_log_configure: 'neap'");
  REJECTS_NULL(neap_prometheus_text(NULL), "neap_prometheus_text: 'neap'");
  REJECTS(neap_prometheus_serve(NULL, NULL, 0), "neap_prometheus_serve: 'neap'");
  EQUAL(neap_wakeup(NULL), NEAP_E_INVALID);
  EQUAL(neap_free(NULL), 0);
}

CASE(rejects_a_null_member)
{
  char text[8];
  double value;
  REJECTS_NULL(neap_member_name(NULL), "neap_member_name: 'member' must not be NULL");
  REJECTS_NULL(neap_member_address(NULL), "neap_member_address: 'member'");
  REJECTS_NULL(neap_member_view(NULL), "neap_member_view: 'member'");
  REJECTS(neap_send(NULL, NULL, "x", 1, 0), "neap_send: 'member'");
  REJECTS(neap_flush_sent(NULL, NULL, 0), "neap_flush_sent: 'member'");
  REJECTS(neap_send_with(NULL, "x", 1, &(struct neap_send_options){0}), "neap_send: 'member'");
  REJECTS(neap_set(NULL, "a.b", "1"), "neap_set: 'member'");
  REJECTS(neap_set_all(NULL, "a.b", "1"), "neap_set_all: 'member'");
  REJECTS(neap_get(NULL, "a.b", text, sizeof text), "neap_get: 'member'");
  REJECTS(neap_get_number(NULL, "a.b", &value), "neap_get_number: 'member'");
  REJECTS(neap_each_metric(NULL, ignore_metric, NULL), "neap_each_metric: 'member'");
  REJECTS(neap_get_state(NULL, NULL, 0), "neap_get_state: 'member'");
  REJECTS(neap_state_write(NULL, "x", 1, 1), "neap_state_write: 'member'");
  REJECTS(neap_state_copied(NULL), "neap_state_copied: 'member'");
  REJECTS(neap_state_end(NULL), "neap_state_end: 'member'");
  REJECTS(neap_state_refuse(NULL, "no"), "neap_state_refuse: 'member'");
  REJECTS(neap_leave(NULL), "neap_leave: 'member'");
  REJECTS(neap_close(NULL), "neap_close: 'member'");
}

CASE(rejects_other_null_arguments)
{
  char text[8];
  double value;
  REJECTS_NULL(neap_join(neap, NULL, "lan", NULL, NULL, NULL), "'group' must not be NULL");
  REJECTS_NULL(neap_join(neap, "g", NULL, NULL, NULL, NULL), "'stack' must not be NULL");
  REJECTS_NULL(neap_join_with(neap, "g", NULL), "'options' must not be NULL");
  REJECTS(neap_log_configure(neap, NULL), "neap_log_configure: 'options'");
  struct neap_member *member = neap_join(neap, group, "bare", NULL, NULL, NULL);
  CHECK(member && *neap_member_name(member));
  REJECTS(neap_send(member, NULL, NULL, 3, 0), "no body, but 3 bytes");
  REJECTS(neap_set(member, NULL, "1"), "neap_set: 'attribute'");
  REJECTS(neap_set(member, "a.b", NULL), "neap_set: 'value'");
  REJECTS(neap_set_all(member, NULL, "1"), "neap_set_all: 'attribute'");
  REJECTS(neap_set_all(member, "a.b", NULL), "neap_set_all: 'value'");
  REJECTS(neap_get(member, NULL, text, sizeof text), "neap_get: 'attribute'");
  REJECTS(neap_get(member, "a.b", NULL, 0), "neap_get: 'value'");
  REJECTS(neap_get_number(member, NULL, &value), "neap_get_number: 'attribute'");
  REJECTS(neap_get_number(member, "a.b", NULL), "neap_get_number: 'value'");
  REJECTS(neap_each_metric(member, NULL, NULL), "neap_each_metric: 'visit'");
  EQUAL(neap_send_with(member, "x", 1, NULL), 0);
  EQUAL(neap_step(neap, 10), 1); /* Without callbacks. */
}

CASE(rejects_reserved_fields_that_are_not_zero)
{
  struct spy ann = {0};
  struct neap_callbacks on = {.reserved[31] = &ann};
  REJECTS_NULL(neap_new_with(&(struct neap_options){.reserved[15] = &ann}), "neap_new_with: 'res");
  REJECTS_NULL(neap_join(neap, group, "bare", NULL, &on, NULL), "neap_join: 'reserved'");
  REJECTS(neap_log_configure(neap, &(struct neap_log_options){.reserved = {&ann}}), "neap_log_");
  struct neap_join_options options = {.stack = "bare", .reserved = {&ann}};
  REJECTS_NULL(neap_join_with(neap, group, &options), "neap_join: 'reserved'");
  join(&ann, "ann", "bare");
  struct neap_send_options send = {.reserved[6] = &ann};
  REJECTS(neap_send_with(ann.member, "x", 1, &send), "neap_send: 'reserved' must be zero");
}

#define JOIN_WITH(...) neap_join_with(neap, group, &(struct neap_join_options){__VA_ARGS__})
#define OVERRIDE(text) JOIN_WITH(.stack = "lan", .overrides = (const char *[]){text, NULL})

CASE(explains_why_it_cannot_join)
{
  char long_name[100] = {0};
  memset(long_name, 'x', sizeof long_name - 1);
  REJECTS_NULL(neap_join(neap, "", "lan", NULL, NULL, NULL), "the group name must be");
  REJECTS_NULL(JOIN_WITH(.stack = "lan", .name = long_name), "at most 63 bytes");
  REJECTS_NULL(JOIN_WITH(.stack = "lam"), "no stack called 'lam' (did you mean 'lan'?)");
  REJECTS_NULL(JOIN_WITH(.stack = "lan", .stack_text = ""), "mutually exclusive");
  REJECTS_NULL(JOIN_WITH(.stack_text = "return {{"), "stack_text:1:");
  REJECTS_NULL(JOIN_WITH(.stack_text = "\nreturn stack 's' { udq {} }"), "stack_text:2: no layer");
  REJECTS_NULL(JOIN_WITH(.stack_text = "while true do end"), "infinite loop");
  REJECTS_NULL(OVERRIDE("gms.join_timeout"), "expected layer.parameter=value");
  REJECTS_NULL(OVERRIDE("v.pin S3CRET"), "invalid override at index 0: expected");
  REJECTS_NULL(JOIN_WITH(.stack_text = "v { pin = 1S3CRET }"), "malformed number after 'pin ='");
  REJECTS_NULL(OVERRIDE("timeout=1s"), "expected layer.attribute");
  REJECTS_NULL(OVERRIDE("gms.join_timeot=1s"), "did you mean 'join_timeout'");
  FAILS_NULL(OVERRIDE("udp.interface=nosuch0"), NEAP_E_SYSTEM, "nosuch0");
  EQUAL(neap_step(neap, 0), 0);
}

#define SEND_WITH(...) neap_send_with(ann.member, "x", 1, &(struct neap_send_options){__VA_ARGS__})

CASE(explains_why_it_cannot_send)
{
  struct spy ann = {0}, bare = {0};
  start(&ann, "ann", "lan");
  FAILS(send_text(&ann, "x", 0), NEAP_E_NOT_JOINED, "neap_send: not joined: wait for the");
  FAILS(neap_flush_sent(ann.member, "ann", 0), NEAP_E_NOT_JOINED, "neap_flush_sent: not joined");
  FAILS(neap_set_all(ann.member, "stable.interval", "5s"), NEAP_E_NOT_JOINED, "neap_set_all");
  FAILS_NULL(neap_member_view(ann.member), NEAP_E_NOT_JOINED, "neap_member_view");
  RUN_UNTIL(ann.calls[ON_VIEW]);
  REJECTS(SEND_WITH(.wait_for = 1), "neap_send: 'wait_for' needs a multicast with NEAP_SEND_RSVP");
  REJECTS(
    SEND_WITH(.to = "ann", .flags = NEAP_SEND_RSVP, .wait_for = 1), "neap_send: 'wait_for' needs");
  REJECTS(SEND_WITH(.flags = NEAP_SEND_RSVP, .wait_for = -3), "neap_send: 'wait_for' must be");
  REJECTS(SEND_WITH(.flags = NEAP_SEND_RSVP, .wait_for = 1025), "neap_send: 'wait_for' must be");
  FAILS(SEND_WITH(.to = "zed"), NEAP_E_NOT_A_MEMBER, "neap_send: 'zed' is not in the view");
  FAILS(neap_flush_sent(ann.member, "zed", 0), NEAP_E_NOT_A_MEMBER, "neap_flush_sent: 'zed'");
  FAILS(neap_send(ann.member, NULL, "x", SIZE_MAX, 0), NEAP_E_TOO_BIG, "carries at most");
  FAILS(neap_send(ann.member, NULL, "x", (size_t)UINT32_MAX + 2, 0), NEAP_E_TOO_BIG, "4294967297");
  FAILS(send_text(&ann, "x", NEAP_SEND_RSVP | NEAP_SEND_UNRELIABLE), NEAP_E_REFUSED, "reliable");
  REJECTS(send_text(&ann, "x", 64), "unknown flags");
  REJECTS(SEND_WITH(.ack = NEAP_ACK_DELIVERY), "need NEAP_SEND_RSVP");
  REJECTS(SEND_WITH(.flags = NEAP_SEND_RSVP, .ack = 4), "invalid ack policy 4");
  REJECTS(SEND_WITH(.timeout_ms = 5), "need NEAP_SEND_RSVP");
  REJECTS(SEND_WITH(.flags = NEAP_SEND_RSVP, .timeout_ms = -2), "invalid timeout -2");
  REJECTS(neap_flush_sent(ann.member, NULL, -3), "invalid timeout -3");
  REJECTS(neap_step(neap, -4), "invalid timeout -4");
  EQUAL(neap_close(ann.member), 0);
  FAILS(send_text(&ann, "x", 0), NEAP_E_CLOSED, "neap_send: closed");
  FAILS(SEND_WITH(.to = "ann"), NEAP_E_CLOSED, "neap_send: closed");
  join(&bare, "bare", "bare");
  FAILS(send_text(&bare, "x", NEAP_SEND_RSVP), NEAP_E_REFUSED, "no layer that provides rsvp");
  FAILS(neap_flush_sent(bare.member, NULL, 0), NEAP_E_REFUSED, "no layer that provides rsvp");
}

static bool is_out_of_memory;

/* Replaces the function of the C library. The empty asm keeps the compiler from turning the body
 * into a call of calloc(). */
void *calloc(size_t count, size_t size)
{
  void *block = is_out_of_memory ? NULL : reallocarray(NULL, count, size);
  __asm__("" : "+r"(block));
  return block ? memset(block, 0, count * size) : NULL;
}

CASE(fails_to_start_without_memory)
{
  is_out_of_memory = true;
  struct neap *other = neap_new();
  is_out_of_memory = false;
  FAILS_NULL(other, NEAP_E_MEMORY, "out of memory");
}

CASE(fails_to_start_without_its_modules_or_descriptors)
{
  setenv("NEAP_LOG", "loud", 1);
  FAILS_NULL(neap_new(), NEAP_E_SYSTEM, "NEAP_LOG");
  unsetenv("NEAP_LOG");
  struct rlimit before, none;
  CHECK(getrlimit(RLIMIT_NOFILE, &before) == 0);
  none = (struct rlimit){0, before.rlim_max};
  CHECK(setrlimit(RLIMIT_NOFILE, &none) == 0);
  struct neap *other = neap_new();
  CHECK(setrlimit(RLIMIT_NOFILE, &before) == 0);
  FAILS_NULL(other, NEAP_E_SYSTEM, "neap_new: ");
  setenv("NEAP_ROOT", "/nonexistent", 1);
  FAILS_NULL(neap_new(), NEAP_E_SYSTEM, "module 'neap.embed' not found");
}
