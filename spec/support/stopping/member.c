/* The C counterpart of member.lua: the program of bob, the member that stops.
 *
 *     member WAY STACK WORK CALLER DIRECTORY
 *
 * A C callback cannot yield. Work is in progress as long as the program has not completed it, which
 * it does a few steps after the stop. With the caller c_callback, the callback that begins the work
 * stops; for a backlog, that is the first one after "go". */

#include <neap.h>

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum {
  PATIENCE = 40,        /* Seconds. */
  STATE_BYTES = 160000, /* More than state_transfer.window_bytes. */
  STEPS_AFTER_STOP = 5,
  BACKLOG_NS = 1000000, /* The CPU time of a message of the backlog, until the stop. */
};

static const char *way, *stack, *work, *caller;
static FILE *board;
static struct neap_member *member; /* NULL after `closed`. */
static bool has_joined, has_begun, has_stopped, is_providing, may_complete;
static int request_id, sync_id;
static unsigned sync_count;
static size_t state_written;

static bool is(const char *text, const char *other)
{
  return strcmp(text, other) == 0;
}

static int64_t now_ns(void)
{
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec * 1000000000LL + time.tv_nsec;
}

[[gnu::format(printf, 1, 2)]] static void post(const char *format, ...)
{
  va_list args;
  va_start(args, format);
  fseek(board, 0, SEEK_END);
  vfprintf(board, format, args);
  va_end(args);
  fputc('\n', board);
  fflush(board);
}

static bool has(const char *expected)
{
  char line[1024];
  rewind(board);
  while (fgets(line, sizeof line, board)) {
    line[strcspn(line, "\n")] = 0;
    if (is(line, expected)) return true;
  }
  return false;
}

static void check(int64_t code, const char *operation)
{
  if (code < 0) post("error %s: %s", operation, neap_last_error());
}

static int send_text(const char *id)
{
  int code = neap_send(member, NULL, id, strlen(id), 0);
  if (code == 0) post("sent %s", id);
  return code;
}

/* ---- Stopping ---- */

static void begin_stop(void)
{
  has_stopped = true;
  check(send_text("last"), "the last send");
  post("stopping");
  if (is(way, "neap_leave")) check(neap_leave(member), "neap_leave");
}

static void stop_in_callback(void)
{
  if (is(caller, "c_callback") && !has_stopped) begin_stop();
}

static void begin_work(void)
{
  if (!has_begun) post("working");
  has_begun = true;
  stop_in_callback();
}

/* ---- Work ---- */

static void send_synchronously(void)
{
  char id[32];
  snprintf(id, sizeof id, "sync%u", ++sync_count);
  sync_id = neap_send(member, NULL, id, strlen(id), NEAP_SEND_RSVP);
  check(sync_id, "a synchronous send");
}

static void write_state(struct neap_member *, void *)
{
  static const char state[STATE_BYTES];
  if (!is_providing || !may_complete) return;
  int64_t accepted = neap_state_write(member, state, STATE_BYTES - state_written, STATE_BYTES);
  check(accepted, "neap_state_write");
  if (accepted > 0) state_written += accepted;
  is_providing = accepted >= 0 && state_written < STATE_BYTES;
  if (state_written == STATE_BYTES) check(neap_state_end(member), "neap_state_end");
}

static void complete_work(void)
{
  may_complete = true;
  write_state(member, NULL);
  if (!request_id) return;
  check(send_text("from-service"), "the service's send");
  check(neap_reply(member, request_id, "done", 4), "neap_reply");
}

/* ---- Callbacks ---- */

static void on_message(struct neap_member *, const struct neap_message *message, void *)
{
  char answer[64];
  int len = (int)message->len;
  if (len < 3 || memcmp(message->body, "job", 3) != 0) return;
  if (is(work, "backlog") && !has_stopped) {
    for (int64_t end = now_ns() + BACKLOG_NS; now_ns() < end;) continue;
    has_begun = true;
    if (has("go")) stop_in_callback();
  }
  post("handled %.*s", len, (const char *)message->body);
  snprintf(answer, sizeof answer, "answer-%.*s", len, (const char *)message->body);
  send_text(answer);
}

static void on_view(struct neap_member *, const char *, const char *const *, unsigned, void *)
{
  if (!has_joined && !is(stack, "lan")) check(neap_get_state(member, "bob", 0), "neap_get_state");
  has_joined = true;
}

static void on_done(struct neap_member *, const struct neap_done_info *done, void *)
{
  if (done->id != sync_id || done->code != 0) return;
  post("sent sync%u", sync_count);
  if (has_stopped) return;
  send_synchronously();
  begin_work();
}

static void on_closed(struct neap_member *, const char *reason, void *)
{
  post("result %s", is(reason, "left") ? "ok" : reason);
  member = NULL;
}

static void on_state_request(struct neap_member *, const char *, void *)
{
  is_providing = true;
  state_written = 0;
  write_state(member, NULL);
  begin_work();
}

static void on_state_stop(struct neap_member *, void *)
{
  is_providing = false;
}

static int on_state_chunk(struct neap_member *, const void *, size_t, uint64_t, void *)
{
  if (is(work, "fetch")) begin_work();
  return 0;
}

static void on_call(
  struct neap_member *, int id, struct neap_value_ref *, const struct neap_message *, void *)
{
  request_id = id;
  begin_work();
}

/* ---- The program ---- */

static void join(struct neap *neap, const char *directory)
{
  struct neap_callbacks on = {.message = on_message, .done = on_done, .closed = on_closed};
  char data_directory[512];
  snprintf(data_directory, sizeof data_directory, "raft.directory=%s/bob", directory);
  const char *raft[] = {"raft.voters=ann,bob,cho", "raft.election_timeout=300ms",
    "raft.heartbeat_interval=50ms", data_directory,
    is(work, "snapshot") ? "raft.snapshot_bytes=4kB" : NULL, NULL};
  const char *state[] = {"state_transfer.window_bytes=64kB", "state_transfer.chunk_size=8kB", NULL};
  struct neap_join_options options = {.stack = stack, .name = "bob", .on = &on};
  if (is(stack, "links")) {
    options.stack = "spec/support/stopping/links_stack.lua";
  } else if (!is(stack, "lan")) {
    options.overrides = is(stack, "raft") ? raft : state;
    on.state_request = on_state_request;
    on.state_writable = write_state;
    on.state_stop = on_state_stop;
    on.state_chunk = on_state_chunk;
  }
  has_joined = is(stack, "raft") || is(stack, "links");
  if (!has_joined) on.view = on_view;
  member = neap_join_with(neap, "stopping", &options);
  check(member ? neap_serve(member, "work", on_call, NULL) : -1, "join");
}

static void step(struct neap *neap, int64_t deadline)
{
  if (now_ns() < deadline && neap_step(neap, 2) >= 0) return;
  post("error the program has not ended");
  exit(1);
}

int main(int argc, char **argv)
{
  if (argc != 6) return 2;
  way = argv[1], stack = argv[2], work = argv[3], caller = argv[4];
  char path[512];
  snprintf(path, sizeof path, "%s/board", argv[5]);
  board = fopen(path, "a+");
  struct neap *neap = neap_new();
  if (!board || !neap) return 2;
  int64_t deadline = now_ns() + PATIENCE * 1000000000LL;
  join(neap, argv[5]);
  while (member && !has_joined) step(neap, deadline);
  post("joined");
  while (member && !has_begun && !has("work")) step(neap, deadline);
  if (member && is(work, "sync_send")) send_synchronously();
  if (member && is(work, "fetch")) check(neap_get_state(member, "ann", 0), "neap_get_state");
  while (member && !has_stopped) {
    if (is(caller, "c_program") && has_begun && (!is(work, "backlog") || has("go")))
      begin_stop();
    else
      step(neap, deadline);
  }
  for (int steps = 0; member && is(way, "neap_leave"); steps++) {
    if (steps == STEPS_AFTER_STOP) complete_work();
    step(neap, deadline);
  }
  bool was_open = member != NULL;
  int code = neap_free(neap);
  if (code < 0) post("result failed: %s", neap_last_error());
  if (code == 0 && was_open) post("result ok");
  fclose(board);
  return 0;
}
