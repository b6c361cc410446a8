/* Neap as a guest: a host's event loop that only watches neap_fd(), and the host's process. */

#include "harness.h"

#include <dirent.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <unistd.h>

static struct spy ann, bob;

static bool is_readable(int timeout_ms)
{
  static int fd = -1; /* Like a host, this asks only once. */
  if (fd < 0) fd = neap_fd(neap);
  return poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, timeout_ms) == 1;
}

/* Like RUN_UNTIL, but steps only when the descriptor is readable. */
#define HOST_UNTIL(condition)                                                                      \
  while (!(condition)) CHECK(is_readable(PATIENCE * 1000) && neap_step(neap, 0) >= 0)

/* ---- Wakeups ---- */

/* No timer is due for QUIET_MS, so only a call can make the descriptor readable within WAKE_MS. */
enum { QUIET_MS = 40, WAKE_MS = 20 };

static void run_until_quiet(void)
{
  HOST_UNTIL(!is_readable(1) && (neap_wait(neap) < 0 || neap_wait(neap) > QUIET_MS));
}

static int held_request;

static void hold_request(
  struct neap_member *member, int id, const struct neap_message *request, void *context)
{
  held_request = id;
}

static void join_as(struct spy *spy, const char *name)
{
  struct neap_callbacks on = spy_callbacks;
  on.request = hold_request;
  const char *const overrides[] = {"gms.join_timeout=200ms", NULL};
  struct neap_join_options options = {
    .stack = "vsync", .name = name, .overrides = overrides, .on = &on, .context = spy};
  CHECK(spy->member = neap_join_with(neap, group, &options));
}

/* Checks that `call` wakes an idle host, which then runs until `outcome` holds. */
#define WAKES(call, outcome)                                                                       \
  do {                                                                                             \
    run_until_quiet();                                                                             \
    CHECK((id = (int)(call)) >= 0);                                                                \
    CHECK(is_readable(WAKE_MS));                                                                   \
    HOST_UNTIL(outcome);                                                                           \
  } while (0)

CASE(wakes_the_host_after_each_call_that_leaves_work)
{
  int id;
  struct neap_call_options to_bob = {.to = (const char *[]){"bob", NULL}};
  ann.holds_state = true;
  WAKES((join_as(&ann, "ann"), 0), ann.view_size == 1);
  WAKES((join_as(&bob, "bob"), 0), ann.view_size == 2 && bob.view_size == 2);
  WAKES(send_text(&ann, "x", 0), bob.calls[ON_MESSAGE]);
  WAKES(neap_send(ann.member, "bob", "x", 1, NEAP_SEND_RSVP), ann.request_id == id);
  WAKES(neap_flush_sent(ann.member, NULL, 0), ann.request_id == id);
  WAKES(neap_flush_group(ann.member, 0), ann.request_id == id);
  WAKES(neap_call(ann.member, "x", 1, &to_bob), held_request);
  WAKES(neap_reply(bob.member, held_request, "x", 1), (held_request = 0, true));
  WAKES(neap_call(ann.member, "x", 1, &to_bob), held_request);
  WAKES(neap_reply_error(bob.member, held_request, "no"), true);
  WAKES(neap_get_state(bob.member, "ann", 0), ann.calls[ON_STATE_REQUEST] == 1);
  WAKES(neap_state_refuse(ann.member, "no"), bob.calls[ON_DONE] == 1);
  WAKES(neap_get_state(bob.member, "ann", 0), ann.calls[ON_STATE_REQUEST] == 2);
  WAKES(neap_state_write(ann.member, "\0\1", 2, 2), true);
  WAKES(neap_state_copied(ann.member), true);
  WAKES(neap_state_end(ann.member), bob.calls[ON_STATE_COMMIT]);
  WAKES(neap_set(ann.member, "stable.interval", "7s"), true);
  WAKES(neap_set_all(ann.member, "stable.interval", "8s"), ann.request_id == id);
  WAKES(neap_apply(ann.member, "vsync"), true);
  WAKES(neap_apply_all(ann.member, "vsync"), ann.request_id == id);
  WAKES(neap_insert_layer(ann.member, "discard {}", "udp"), true);
  WAKES(neap_remove_layer(ann.member, "discard"), true);
  WAKES(neap_run_operation(ann.member, "stable.gossip_now", NULL, NULL), true);
  WAKES(neap_prometheus_serve(neap, NULL, 0), true);
  WAKES(neap_wakeup(neap), true);
  WAKES(neap_leave(bob.member), !bob.member);
  WAKES(neap_close(ann.member), !ann.member);
}

static void join_raft(void)
{
  char directory[256];
  snprintf(directory, sizeof directory, "%s/%s", getenv("HOME"), group);
  setenv("NEAP_DATA_DIR", directory, 1);
  setenv("NEAP_VOTERS", "ann", 1);
  CHECK(ann.member = neap_join(neap, group, "raft", "ann", &spy_callbacks, &ann));
}

CASE(wakes_the_host_for_a_read_barrier_and_for_the_disk)
{
  int id;
  join_raft();
  WAKES(send_text(&ann, "x", NEAP_SEND_RSVP), ann.request_id == id);
  WAKES(neap_read_barrier(ann.member, 0), ann.request_id == id);
  EQUAL(ann.code, 0);
}

CASE(wakes_the_host_before_the_first_step)
{
  is_readable(0);
  start(&ann, "ann", "lan");
  HOST_UNTIL(ann.calls[ON_VIEW]);
}

static void take_6_ms(struct spy *spy, enum callback callback)
{
  usleep(6000);
}

CASE(wakes_the_host_for_what_a_time_slice_has_left)
{
  start(&ann, "ann", "bare"); /* It has no timers. */
  HOST_UNTIL(ann.calls[ON_VIEW]);
  ann.hook = take_6_ms;
  for (int i = 0; i < 10; i++) EQUAL(send_text(&ann, "x", 0), 0);
  HOST_UNTIL(ann.calls[ON_MESSAGE] == 10);
}

static char last_record[256];

static void keep_record(const struct neap_log_entry *entry, void *context)
{
  snprintf(last_record, sizeof last_record, "%s", entry->text);
}

/* Joins with probe.lua, on a stack without timers. */
static void join_with_probe(void)
{
  CHECK(ann.member =
          neap_join(neap, group, "spec/core/api/probe_stack.lua", "ann", &spy_callbacks, &ann));
  HOST_UNTIL(ann.calls[ON_VIEW]);
  run_until_quiet();
}

static int probe(const char *code, char **json)
{
  return neap_run_operation(ann.member, "probe.run", code, json);
}

CASE(wakes_the_host_for_log_records_and_the_timers_of_lua_layers)
{
  struct neap_log_options options = {.level = "error", .callback = keep_record};
  EQUAL(neap_log_configure(neap, &options), 0);
  join_with_probe();
  EQUAL(probe("self:log('error', 'now')", NULL), 0);
  HOST_UNTIL(!strcmp(last_record, "now"));
  run_until_quiet();
  EQUAL(probe("self:after('50ms', function() self:log('error', 'later') end)", NULL), 0);
  HOST_UNTIL(!strcmp(last_record, "later"));
}

CASE(wakes_the_host_for_the_timers_of_the_repl)
{
  neap_free(neap);
  CHECK(neap = neap_new_with(&(struct neap_options){.repl = 1}));
  start(&ann, "ann", "bare");
  HOST_UNTIL(ann.calls[ON_VIEW]);
  pid_t client =
    spawn("echo 'neap.sleep \"100ms\" ann:send \"x\"' | $NEAP repl --attach ann --write");
  HOST_UNTIL(ann.calls[ON_MESSAGE]);
  await_exit(client);
  run_until_quiet();
}

CASE(lets_the_host_sleep_although_it_reads_after_each_step)
{
  unsigned steps = 0;
  join(&ann, "ann", "lan");
  for (double began = now(); now() - began < 0.3; steps++) {
    is_readable(100);
    neap_step(neap, 0);
    CHECK(neap_member_view(ann.member) && number(&ann, "stable.interval"));
    EQUAL(neap_run_operation(ann.member, "stable.held_back_by", NULL, NULL), 0);
  }
  CHECK(steps < 50);
}

/* ---- Values of operations ---- */

CASE(gives_the_value_of_a_lua_operation_as_json)
{
  static const char *const cases[][2] = {{"return", "true"}, {"return false", "false"},
    {"return 1, 2", "1"}, {"return {}", "[]"}, {"return '\\255\\0é'", "\"\\ufffd\\u0000\\u00e9\""},
    {"return { b = 0/0, a = 18446744073709551615ULL }", "{\"a\":18446744073709551615,\"b\":null}"},
    {"return { neap.duration(1500000001) }", "[1.500000001]"}};
  char *json;
  join_with_probe();
  for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
    EQUAL(probe(cases[i][0], &json), 0);
    SAME_TEXT(json, cases[i][1]);
    free(json);
  }
  EQUAL(probe("return { 7, truncated = true }", &json), 1);
  SAME_TEXT(json, "[7]");
  free(json);
  FAILS(probe("return nil, 'refused', 'busy'", &json), NEAP_E_REFUSED, "busy");
  CHECK(!json);
}

/* ---- The host's process ---- */

CASE(does_not_let_lua_end_the_process_or_catch_signals)
{
  static const char *const attempts[] = {
    "os.exit(0)", "neap.run(function() end, { signals = true })", "neap.repl()"};
  join_with_probe();
  for (size_t i = 0; i < sizeof attempts / sizeof *attempts; i++)
    FAILS(probe(attempts[i], NULL), NEAP_E_INVALID, "uses libneap");
  struct neap_join_options options = {.stack_text = "os.exit(3)"};
  FAILS_NULL(neap_join_with(neap, group, &options), NEAP_E_INVALID, "'os' is not available");
}

CASE(gives_a_forked_child_addresses_of_its_own)
{
  int ends[2];
  char address[128] = "";
  CHECK(pipe(ends) == 0);
  pid_t child = fork();
  struct neap *own = neap_new();
  const char *mine = neap_member_address(neap_join(own, group, "bare", "ann", NULL, NULL));
  CHECK(child >= 0 && mine);
  if (!child) _exit(write(ends[1], mine, strlen(mine)) < 0);
  await_exit(child);
  CHECK(read(ends[0], address, sizeof address - 1) > 0 && strcmp(address, mine));
  neap_free(own);
}

CASE(loads_a_plugin_that_uses_the_private_symbols)
{
  char stack[512];
  await_exit(spawn("env -u LD_PRELOAD cc -shared -fPIC -Icsrc -o $HOME/transit.so "
                   "examples/layers/plugin/transit.c"));
  snprintf(stack, sizeof stack,
    "return extend('lan', { before('udp', plugin '%s/transit.so' {}) })", getenv("HOME"));
  join(&ann, "ann", stack);
  EQUAL(send_text(&ann, "x", 0), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
}

/* Returns the mask of blocked signals of a thread. */
static unsigned long long blocked_signals(const char *thread)
{
  char line[512];
  unsigned long long mask = 0;
  snprintf(line, sizeof line, "/proc/self/task/%s/status", thread);
  FILE *file = fopen(line, "r");
  CHECK(file);
  while (fgets(line, sizeof line, file)) sscanf(line, "SigBlk: %llx", &mask);
  fclose(file);
  return mask;
}

CASE(runs_one_thread_with_blocked_signals_for_a_store)
{
  const unsigned long long blockable = 0x7fffffff & ~(1 << (SIGKILL - 1) | 1 << (SIGSTOP - 1));
  unsigned others = 0;
  join_raft();
  EQUAL(outcome(&ann, send_text(&ann, "x", NEAP_SEND_RSVP)), 0);
  DIR *threads = opendir("/proc/self/task");
  for (struct dirent *entry; (entry = readdir(threads));) {
    if (entry->d_name[0] == '.' || atoi(entry->d_name) == getpid()) continue;
    EQUAL(blocked_signals(entry->d_name) & blockable, blockable);
    others++;
  }
  closedir(threads);
  EQUAL(others, 1);
}

static jmp_buf escape;

static void jump_out(struct spy *spy, enum callback callback)
{
  longjmp(escape, 1);
}

CASE(explains_why_an_instance_is_unusable_after_a_longjmp)
{
  start(&ann, "ann", "bare");
  ann.hook = jump_out;
  if (!setjmp(escape)) RUN_UNTIL(false);
  FAILS(neap_step(neap, 0), NEAP_E_INVALID, "after an exception or longjmp()");
  FAILS(neap_free(neap), NEAP_E_INVALID, "after an exception or longjmp()");
  CHECK(neap = neap_new());
  join(&bob, "bob", "bare");
  _exit(0); /* The first instance has leaked. */
}
