/* A voter of the raft benchmarks that uses the public C API. It runs until it is killed.
 *
 * README.md describes its commands and its output. */

#include "harness.h"

#include <neap.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

enum { STATE_BYTES = 1000000, MAX_SIZE = 1000, MAX_OUTSTANDING = 4096, STEP_MS = 1000 };
#define IDLE_STEP_MS 20

static struct neap *neap;
static struct neap_member *self;
static char name[16];

/* An entry has `size` bytes and starts with its seqno. The state holds the latest entries. */
static size_t size;
static char state[STATE_BYTES], snapshot[STATE_BYTES];
static size_t written, installed; /* Bytes of the current snapshot. */

static uint32_t sent, confirmed; /* Only one voter proposes at a time. */
static double sent_at[MAX_OUTSTANDING], confirmed_at, gap;
static bool is_ready;

static int check(int code, const char *what)
{
  if (code < 0) harness_fail(what, neap_last_error());
  return code;
}

static void on_message(struct neap_member *member, const struct neap_message *message, void *unused)
{
  uint32_t seqno;
  if (message->len != size) harness_fail("apply", "an entry has the wrong size");
  memcpy(&seqno, message->body, sizeof seqno);
  memcpy(state + seqno % (STATE_BYTES / size) * size, message->body, size);
  if (confirmed == sent) return;
  if (seqno != confirmed) harness_fail("apply", "an entry is missing");
  double now = harness_now();
  if (now - confirmed_at > gap) gap = now - confirmed_at;
  harness_record(now - sent_at[confirmed++ % MAX_OUTSTANDING]);
  confirmed_at = now;
}

static void on_state_writable(struct neap_member *member, void *unused)
{
  const char *rest = snapshot + written;
  int64_t taken = neap_state_write(member, rest, sizeof snapshot - written, sizeof snapshot);
  written += (size_t)check((int)taken, "write");
  if (written == sizeof snapshot) check(neap_state_end(member), "end");
}

static void on_state_request(struct neap_member *member, const char *requester, void *unused)
{
  memcpy(snapshot, state, sizeof state);
  written = 0;
  on_state_writable(member, NULL);
}

static void on_state_begin(struct neap_member *member, const char *provider, void *unused)
{
  installed = 0;
}

static int on_state_chunk(
  struct neap_member *member, const void *data, size_t len, uint64_t total, void *unused)
{
  if (len > sizeof state - installed) return 1;
  memcpy(state + installed, data, len);
  installed += len;
  return 0;
}

static void on_leader(struct neap_member *member, uint64_t term, const char *leader, void *unused)
{
  if (leader) printf("leader %s\n", leader);
}

static void on_done(struct neap_member *member, const struct neap_done_info *done, void *unused)
{
  if (done->code < 0) harness_fail("barrier", neap_strerror(done->code));
  is_ready = true;
}

static void on_closed(struct neap_member *member, const char *reason, void *unused)
{
  if (strcmp(reason, "left")) harness_fail("closed", reason);
}

static void propose(uint32_t outstanding, double seconds, uint32_t count)
{
  double start = confirmed_at = harness_now();
  uint32_t first = sent;
  char entry[MAX_SIZE] = {0};
  gap = 0;
  printf("measuring\n");
  for (bool has_more = true; has_more || confirmed < sent;) {
    double now = harness_now();
    while (has_more && sent - confirmed < outstanding) {
      memcpy(entry, &sent, sizeof sent);
      int code = neap_send(self, NULL, entry, size, 0);
      if (code == NEAP_E_WOULD_BLOCK) break;
      check(code, "send");
      sent_at[sent++ % MAX_OUTSTANDING] = now;
      has_more = count ? sent - first < count : now < start + seconds;
    }
    check(neap_step(neap, STEP_MS), "step");
  }
  printf(
    "result count=%u rate=%g gap=%g", sent - first, (sent - first) / (confirmed_at - start), gap);
  harness_print_latencies();
}

int main(int argc, char **argv)
{
  static const struct neap_callbacks on = {.message = on_message,
    .leader = on_leader,
    .done = on_done,
    .closed = on_closed,
    .state_request = on_state_request,
    .state_writable = on_state_writable,
    .state_begin = on_state_begin,
    .state_chunk = on_state_chunk};
  harness_init(argv);
  size = (size_t)harness_number("size");
  if (size < sizeof sent || size > MAX_SIZE) harness_fail("size", "out of range");
  snprintf(name, sizeof name, "m%s", harness_text("rank"));
  neap = neap_new();
  if (neap) self = neap_join(neap, harness_text("group"), harness_text("stack"), name, &on, NULL);
  if (!self) harness_fail("join", neap_last_error());
  while (!neap_member_view(self)) check(neap_step(neap, STEP_MS), "step");
  check(neap_read_barrier(self, 60000), "barrier");
  while (!is_ready) check(neap_step(neap, STEP_MS), "step");
  printf("ready\n");
  for (double next_poll = 0;; check(neap_step(neap, IDLE_STEP_MS), "step")) {
    if (harness_now() < next_poll) continue;
    next_poll = harness_now() + IDLE_STEP_MS / 1e3;
    char line[128];
    uint32_t outstanding, count;
    double seconds;
    if (poll(&(struct pollfd){.events = POLLIN}, 1, 0) < 1) continue;
    if (!fgets(line, sizeof line, stdin)) return 0;
    if (sscanf(line, "%u %lf %u", &outstanding, &seconds, &count) == 3)
      propose(outstanding, seconds, count);
    else
      check(neap_leave(self), "leave");
  }
}
