/* Parameters, metrics, logs and remote inspection. */

#include "harness.h"

#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static struct spy ann, bob;

CASE(masks_secret_parameters)
{
  char text[16], *json;
  double value;
  CHECK(ann.member = neap_join(neap, group, "spec/core/api/vault_stack.lua", "ann", NULL, NULL));
  EQUAL(neap_set(ann.member, "lua_vault.password", "hunter2"), 0);
  EQUAL(neap_get(ann.member, "lua_vault.password", text, sizeof text), 0);
  SAME_TEXT(text, "<secret>");
  FAILS(neap_get_number(ann.member, "lua_vault.pin", &value), NEAP_E_INVALID, "is secret");
  EQUAL(neap_run_operation(ann.member, "lua_vault.has", "hunter2", &json), 0);
  SAME_TEXT(json, "true");
  free(json);
}

CASE(reads_and_changes_parameters)
{
  char text[16];
  double value;
  join(&ann, "ann", "lan");
  EQUAL(neap_get(ann.member, "gms.join_timeout", text, sizeof text), 0);
  SAME_TEXT(text, "50ms"); /* An override. */
  EQUAL(neap_set(ann.member, "stable.interval", "1500ms"), 0);
  CHECK(number(&ann, "stable.interval") == 1.5);
  EQUAL(neap_get(ann.member, "rsvp.ack_on", text, 9), 0);
  SAME_TEXT(text, "delivery");
  FAILS(neap_get(ann.member, "rsvp.ack_on", text, 8), NEAP_E_TOO_BIG, "needs 9 bytes, got 8");
  SAME_TEXT(text, "");
  EQUAL(neap_get(ann.member, "udp.group", text, sizeof text), 0);
  SAME_TEXT(text, "239.7.7.7:7600");
  FAILS(neap_get_number(ann.member, "rsvp.ack_on", &value), NEAP_E_INVALID, "is not a number");
  FAILS(neap_get(ann.member, "nakack.windows", text, 16), NEAP_E_INVALID, "not a parameter or a");
  FAILS(neap_get(ann.member, "set.x", text, 16), NEAP_E_INVALID, "set.x");
  FAILS(neap_get(ann.member, "stable.intervl", text, 16), NEAP_E_INVALID, "mean 'interval'");
  FAILS(neap_get(ann.member, "stabel.interval", text, 16), NEAP_E_INVALID, "mean 'stable'");
  FAILS(neap_get(ann.member, "stable", text, 16), NEAP_E_INVALID, "expected layer.attribute");
  FAILS(neap_set(ann.member, "stable.interval", "5 parsecs"), NEAP_E_INVALID, "5 parsecs");
  FAILS(neap_set(ann.member, "set.x", "1"), NEAP_E_INVALID,
    "neap_set: cannot set set.x: no such layer");
  FAILS(neap_set(ann.member, "udp.group", "239.1.1.1:1"), NEAP_E_INVALID, "udp.group");
}

CASE(inserts_and_removes_layers)
{
  char text[16];
  join_pair(&ann, &bob, "lan");
  EQUAL(neap_insert_layer(bob.member, "delay { up = '600s' }", "rsvp"), 0);
  EQUAL(send_text(&ann, "held", 0), 0);
  RUN_UNTIL(number(&bob, "delay.buffered_up") == 1);
  EQUAL(bob.calls[ON_MESSAGE], 0);
  EQUAL(neap_remove_layer(bob.member, "delay"), 0);
  RUN_UNTIL(bob.calls[ON_MESSAGE] == 1);
  FAILS(neap_get(bob.member, "delay.up", text, sizeof text), NEAP_E_INVALID, "no layer called");
  EQUAL(neap_insert_layer(bob.member, "drop", "udp"), 0);
  FAILS(neap_insert_layer(bob.member, "drop", "udp"), NEAP_E_REFUSED, "two layers called 'drop'");
  FAILS(neap_insert_layer(bob.member, "dupl { up = 7 }", "udp"), NEAP_E_INVALID, "dupl.up");
  FAILS(neap_insert_layer(bob.member, "dupl {", "udp"), NEAP_E_INVALID, "neap_insert_layer: ");
  const char *unquoted[] = {"v { pin = S3CRET.x }", "v { pin = S3CRET-1 }", "v { pin = 1S3CRET }"};
  for (size_t i = 0; i < sizeof unquoted / sizeof *unquoted; i++) {
    FAILS(neap_insert_layer(bob.member, unquoted[i], "udp"), NEAP_E_INVALID, "layer:1: ");
    CHECK(!strstr(neap_last_error(), "S3CRET"));
  }
  FAILS(neap_set(bob.member, "v.pin=S3CRET", ""), NEAP_E_INVALID, "'v.pin...'");
  FAILS(neap_insert_layer(bob.member, NULL, "udp"), NEAP_E_INVALID, "'layer'");
  FAILS(neap_remove_layer(bob.member, "rsvp"), NEAP_E_REFUSED, "rsvp has a wire header");
  FAILS(neap_remove_layer(bob.member, NULL), NEAP_E_INVALID, "'name'");
}

/* Runs a shell command in the temporary home directory. */
static void run_at_home(const char *command)
{
  char line[256];
  snprintf(line, sizeof line, "neap() { (cd \"$OLDPWD\" && $NEAP \"$@\"); }; cd && %s", command);
  EQUAL(system(line), 0);
}

CASE(rotates_the_key)
{
  char path[256], old[16], new[16];
  snprintf(path, sizeof path, "%s/group.key", getenv("HOME"));
  setenv("NEAP_KEY_FILE", path, 1);
  run_at_home("neap keygen ~/group.key >/dev/null");
  join_pair(&ann, &bob, "secure");
  EQUAL(neap_get(bob.member, "encrypt.key_in_use", old, sizeof old), 0);
  run_at_home("neap keygen ~/group.key >new");
  snprintf(path, sizeof path, "%s/new", getenv("HOME"));
  FILE *file = fopen(path, "r");
  CHECK(file && fscanf(file, "%15s", new) == 1 && !fclose(file));

  EQUAL(neap_reload_keys(ann.member), 0);
  EQUAL(outcome(&ann, neap_set_all(ann.member, "encrypt.key_id", new)), NEAP_E_REFUSED);
  run_at_home("cp group.key both && sed -i 1d group.key");
  FAILS(neap_reload_keys(bob.member), NEAP_E_REFUSED, old);
  run_at_home("echo x >group.key");
  FAILS(neap_reload_keys(bob.member), NEAP_E_CONFIG, "line 1");
  run_at_home("cp both group.key");
  EQUAL(neap_reload_keys(bob.member), 0);
  EQUAL(outcome(&ann, neap_set_all(ann.member, "encrypt.key_id", new)), 0);
  EQUAL(outcome(&ann, neap_apply_all(ann.member, "secure")), 0); /* Keeps the new key. */
  EQUAL(neap_get(bob.member, "encrypt.key_id", old, sizeof old), 0);
  SAME_TEXT(old, new);
  run_at_home("sed -i 1d group.key");
  EQUAL(neap_reload_keys(bob.member), 0);
  EQUAL(send_text(&ann, "hello", 0), 0);
  RUN_UNTIL(bob.calls[ON_MESSAGE] == 1);
  CHECK(number(&bob, "encrypt.keys") == 1);
}

CASE(cannot_reload_keys_without_encryption)
{
  join(&ann, "ann", "lan");
  FAILS(neap_reload_keys(ann.member), NEAP_E_INVALID, "the stack has no encrypt layer");
}

CASE(parses_a_value_by_the_type_of_its_parameter)
{
  char text[16];
  struct neap_join_options options = {.stack_text = LOSSY,
    .overrides =
      (const char *[]){"discard.from=1", "gms.max_members=5", "gms.use_delta_views=off", NULL}};
  CHECK(ann.member = neap_join_with(neap, group, &options));
  CHECK(number(&ann, "gms.max_members") == 5 && number(&ann, "gms.use_delta_views") == 0);
  EQUAL(neap_set(ann.member, "discard.from", "007"), 0);
  EQUAL(neap_get(ann.member, "discard.from", text, sizeof text), 0);
  SAME_TEXT(text, "007");
}

CASE(reads_a_keyword_as_nan)
{
  join(&ann, "ann", "return extend('lan', { fd_all { interval = 'auto' } })");
  CHECK(isnan(number(&ann, "fd_all.interval")));
}

CASE(changes_a_parameter_at_all_members)
{
  join_pair(&ann, &bob, LOSSY);
  EQUAL(outcome(&bob, neap_set_all(bob.member, "stable.interval", "5s")), 0);
  CHECK(number(&ann, "stable.interval") == 5 && number(&bob, "stable.interval") == 5);
  FAILS(neap_set_all(ann.member, "stable.interval", "soon"), NEAP_E_INVALID, "soon");
  EQUAL(neap_set(ann.member, "settings.timeout", "200ms"), 0);
  EQUAL(neap_set(bob.member, "discard.up", "1"), 0);
  EQUAL(outcome(&ann, neap_set_all(ann.member, "stable.interval", "6s")), NEAP_E_TIMEOUT);
  SAME_TEXT(ann.detail, "bob");
  neap_close(bob.member);
}

CASE(saves_and_applies_a_stack_file)
{
  char path[256];
  snprintf(path, sizeof path, "%s/tuned.lua", getenv("HOME"));
  join_pair(&ann, &bob, "lan");
  EQUAL(neap_set(ann.member, "stable.interval", "5s"), 0);
  EQUAL(neap_save(ann.member, path, 0), 0);
  FAILS(neap_save(ann.member, path, 0), NEAP_E_REFUSED, "exists");
  EQUAL(outcome(&ann, neap_apply_all(ann.member, path)), 0);
  CHECK(number(&bob, "stable.interval") == 5);
  EQUAL(outcome(&ann, neap_apply_all(ann.member, path)), 0); /* Nothing differs. */
  EQUAL(neap_apply(bob.member, "lossy"), 0);
  CHECK(number(&bob, "stable.interval") == 20 && number(&bob, "discard.up") == 0.1);
  run_at_home("echo 'return extend(\"lan\", { udp { ip_ttl = 3 } })' >tuned.lua");
  FAILS(neap_apply(ann.member, path), NEAP_E_REFUSED, "udp.ip_ttl");
  EQUAL(outcome(&ann, neap_apply_all(ann.member, path)), NEAP_E_REFUSED);
  CONTAINS(ann.detail, "needs a restart");
  FAILS(neap_apply_all(ann.member, "nonesuch.lua"), NEAP_E_INVALID, "cannot read");
}

/* ---- Metrics ---- */

static void find_metric(const struct neap_metric_info *metric, void *context)
{
  CHECK(metric->name && metric->attribute && metric->help);
  CHECK(strcmp(metric->attribute, "join_timeout")); /* A parameter. */
  FAILS(neap_close(ann.member), NEAP_E_INVALID, "cannot be called from a log or metric callback");
  if (strcmp(metric->name, "neap_nakack_sent_total")) return;
  SAME_TEXT(metric->layer, "nakack");
  SAME_TEXT(metric->attribute, "sent");
  CHECK(metric->is_counter);
  *(double *)context = metric->value;
}

CASE(reads_metrics_as_numbers)
{
  double found = -1;
  join(&ann, "ann", "lan");
  double before = number(&ann, "nakack.sent");
  for (int i = 0; i < 5; i++) EQUAL(send_text(&ann, "x", 0), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE] == 5);
  CHECK(number(&ann, "nakack.sent") == before + 5);
  EQUAL(neap_each_metric(ann.member, find_metric, &found), 0);
  CHECK(found == before + 5);
  neap_close(ann.member);
  FAILS(neap_each_metric(ann.member, find_metric, &found), NEAP_E_CLOSED, "neap_each_metric");
}

CASE(exports_metrics_for_prometheus)
{
  char command[256];
  join(&ann, "ann", "lan");
  char *text = neap_prometheus_text(neap);
  CONTAINS(text, "# TYPE neap_nakack_sent_total counter\n");
  free(text);
  int port = neap_prometheus_serve(neap, NULL, 0);
  snprintf(command, sizeof command,
    "LD_PRELOAD= curl -s --noproxy '*' http://127.0.0.1:%d/metrics | grep -q 'member=\"ann\"'",
    port);
  await_exit(spawn(command));
  FAILS(neap_prometheus_serve(neap, "127.0.0.1", port), NEAP_E_ADDRESS, "in use");
  FAILS(neap_prometheus_serve(neap, "localhost", 0), NEAP_E_CONFIG, "localhost");
  FAILS(neap_prometheus_serve(neap, NULL, 65536), NEAP_E_INVALID, "invalid port 65536");
}

/* ---- Logs ---- */

static unsigned joins_logged, warnings_logged;
static char last_line[4096];

static void on_log(const struct neap_log_entry *entry, void *context)
{
  CHECK(context == &ann && entry->time_ns > 1600000000000000000u);
  FAILS(neap_step(neap, 0), NEAP_E_INVALID, "cannot be called from a log or metric callback");
  snprintf(last_line, sizeof last_line, "%s", entry->line);
  if (!strcmp(entry->event, "join")) joins_logged++;
  if (strcmp(entry->event, "warning")) return;
  warnings_logged++;
  SAME_TEXT(entry->level, "warning");
  SAME_TEXT(entry->text, "scripted: look");
  SAME_TEXT(entry->member, "ann");
  SAME_TEXT(entry->group, group);
}

static void warn(unsigned count)
{
  unsigned goal = ann.calls[ON_WARNING] + count;
  for (unsigned i = 0; i < count; i++) EQUAL(send_text(&ann, "warn", 0), 0);
  RUN_UNTIL(ann.calls[ON_WARNING] == goal);
}

CASE(passes_log_records_to_a_callback)
{
  struct neap_log_options options = {
    .level = "info", .format = "json", .rate_limit = 2, .callback = on_log, .context = &ann};
  EQUAL(neap_log_configure(neap, &options), 0);
  FAILS(neap_log_configure(neap, &(struct neap_log_options){.level = "loud"}), NEAP_E_INVALID,
    "unknown level 'loud'");
  FAILS(neap_log_configure(neap, &(struct neap_log_options){.rate_limit = -2}), NEAP_E_INVALID,
    "invalid rate limit -2");
  join(&ann, "ann", SCRIPTED);
  EQUAL(joins_logged, 1);
  warn(5);
  EQUAL(warnings_logged, 2);
  CONTAINS(last_line, "\"text\":\"scripted: look\"");
  options.rate_limit = NEAP_NO_RATE_LIMIT;
  options.format = NULL;
  EQUAL(neap_log_configure(neap, &options), 0);
  warn(150);
  CHECK(warnings_logged == 152 && last_line[0] != '{');
  options.level = "off";
  EQUAL(neap_log_configure(neap, &options), 0);
  warn(1);
  EQUAL(warnings_logged, 152);
}

CASE(logs_warnings_to_standard_error_by_default)
{
  char text[256] = "";
  FILE *file = tmpfile();
  int saved = dup(2);
  unsetenv("NEAP_LOG");
  EQUAL(neap_log_configure(neap, &(struct neap_log_options){0}), 0);
  join(&ann, "ann", SCRIPTED);
  dup2(fileno(file), 2);
  warn(1);
  dup2(saved, 2);
  CHECK(pread(fileno(file), text, sizeof text - 1, 0) > 0);
  CONTAINS(text, "/ann warning: scripted: look");
  fclose(file);
}

/* ---- Lua members and the REPL ---- */

CASE(exchanges_messages_with_a_lua_member_that_inspects_it)
{
  join(&ann, "ann", "lan");
  pid_t peer = spawn("$NEAP run spec/core/api/peer.lua inspect");
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  SAME_TEXT(ann.body, "inspected");
  EQUAL(outcome(&ann, neap_send(ann.member, ann.from, "thanks", 6, NEAP_SEND_RSVP)), 0);
  await_exit(peer);
  EQUAL(ann.calls[ON_MESSAGE], 1); /* No RPC was passed to the callback. */
}

CASE(sends_a_string_that_starts_like_a_table)
{
  join(&ann, "ann", "lan");
  pid_t peer = spawn("$NEAP run spec/core/api/peer.lua echoed");
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  SAME_TEXT(ann.body, "\301LuaT1:s5:admint");
  EQUAL(
    outcome(&ann, neap_send(ann.member, ann.from, ann.body, ann.message.len, NEAP_SEND_RSVP)), 0);
  await_exit(peer);
}

static void check_repl(void)
{
  join(&ann, "ann", "lan");
  await_exit(spawn("printf '%s\\n' 'why(ann)' 'ann:send(\"typed\", { rsvp = true })' "
                   "  'ann.stable.interval = \"7s\"' 'neap.sleep \"50ms\"' 'ann:view().id' |"
                   "$NEAP repl --attach ann --write >$HOME/out && grep -q 'ann|0' $HOME/out &&"
                   "! grep -q handler $HOME/out || { cat $HOME/out; false; }"));
  SAME_TEXT(ann.body, "typed");
  CHECK(number(&ann, "stable.interval") == 7);
  pid_t client = spawn("echo 'ann:close()' | $NEAP repl --attach ann --write");
  RUN_UNTIL(!ann.member);
  await_exit(client);
}

static void restart_with_repl(void)
{
  neap_free(neap);
  CHECK(neap = neap_new_with(&(struct neap_options){.repl = 1}));
}

/* Evaluates `code`, which must not contain single quotes, in a REPL that is attached to `name`. */
static pid_t evaluate(const char *name, const char *code)
{
  char command[512];
  snprintf(command, sizeof command, "echo '%s' | $NEAP repl --attach %s --write", code, name);
  return spawn(command);
}

static char logged[4096];

static void append_text(const struct neap_log_entry *entry, void *context)
{
  (void)context;
  snprintf(logged + strlen(logged), sizeof logged - strlen(logged), "%s;", entry->text);
}

static void join_with_repl_and_log(void)
{
  restart_with_repl();
  EQUAL(
    neap_log_configure(neap, &(struct neap_log_options){.level = "error", .callback = append_text}),
    0);
  join(&ann, "ann", "bare");
}

CASE(keeps_the_log_callback_when_lua_changes_the_log_settings)
{
  join_with_repl_and_log();
  await_exit(evaluate("ann",
    "neap.log.error \"a\" neap.log.configure { level = \"error\" } "
    "neap.log.configure { sink = type } neap.log.configure { sink = false } neap.log.error \"b\""));
  CONTAINS(logged, "b;");
  RUN_UNTIL(neap_wait(neap) != 0);
}

CASE(logs_an_internal_error_without_changing_the_last_error)
{
  join_with_repl_and_log();
  await_exit(evaluate("ann", "require(\"neap.embed\").release = function() error \"boom\" end"));
  neap_close(ann.member);
  RUN_UNTIL(!ann.member);
  CONTAINS(logged, "boom");
  SAME_TEXT(neap_last_error(), "");
}

static volatile sig_atomic_t has_sigint;

static void on_sigint(int number)
{
  has_sigint = number == SIGINT;
}

CASE(leaves_sigint_to_the_application_while_repl_input_runs)
{
  restart_with_repl();
  join(&ann, "ann", "bare");
  signal(SIGINT, on_sigint);
  await_exit(
    evaluate("ann", "local ffi = require \"ffi\" ffi.cdef \"int raise(int);\" ffi.C.raise(2)"));
  CHECK(has_sigint);
}

static atomic_bool bob_has_joined, bob_must_stop;

static void *run_bob_with_repl(void *unused)
{
  struct neap *second = neap_new_with(&(struct neap_options){.repl = 1});
  CHECK(neap_join(second, group, "bare", "bob", NULL, NULL));
  bob_has_joined = true;
  while (!bob_must_stop) neap_step(second, 10);
  neap_free(second);
  return unused;
}

CASE(serves_a_repl_in_each_of_two_instances)
{
  pthread_t thread;
  restart_with_repl();
  join(&ann, "ann", "bare");
  CHECK(pthread_create(&thread, NULL, run_bob_with_repl, NULL) == 0);
  RUN_UNTIL(bob_has_joined);
  await_exit(evaluate("ann", "assert(ann)"));
  await_exit(evaluate("bob", "assert(bob)"));
  bob_must_stop = true;
  CHECK(pthread_join(thread, NULL) == 0);
}

CASE(accepts_a_repl_if_the_option_is_set)
{
  restart_with_repl();
  check_repl();
}

CASE(accepts_a_repl_only_if_the_environment_asks_for_it)
{
  join(&bob, "bob", "bare");
  await_exit(spawn("! echo 1 | $NEAP repl --attach bob"));
  neap_free(neap);
  setenv("NEAP_REPL", "1", 1);
  CHECK(neap = neap_new());
  unsetenv("NEAP_REPL");
  check_repl();
}
