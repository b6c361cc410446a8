/* A benchmark member that uses the public C API. It runs until it is killed.
 *
 * README.md describes the options, the messages and the output. */

#include "harness.h"
#include "values.h"

#include <neap.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* BURST is the number of messages sent per step; few enough that they are still in the CPU cache
 * when the layers process them. Messages of more than LARGE_BYTES are sent singly. */
enum { BURST = 250, LARGE_BYTES = 50000, MAX_MEMBERS = 16, STEP_MS = 1000, SAMPLES_PER_BURST = 16 };

enum kind { DATA, START, END, PING, PONG };

/* The start of every body. */
struct header {
  uint8_t kind, rank;
  uint32_t seqno; /* Number of DATA messages that the sender has sent before. */
};

/* The body of START. If `burst` is not 0, that many messages are due every `interval` seconds. */
struct schedule {
  struct header header;
  double start, interval;
  uint32_t burst;
};

static struct neap *neap;
static struct neap_member *self;
static unsigned rank, members, senders, view_size;
static size_t size;
static bool has_tables; /* DATA messages and calls carry tables instead of bytes. */

/* Sending. */
static struct header *body;
static uint32_t sent, calls;
static const char *destination; /* NULL for multicasts. */
static unsigned pending;        /* RSVPs, PINGs, calls or state transfers that are under way. */

/* The state, of `size` bytes, and how much of it the current transfer has written or read. */
static char *state;
static size_t transferred, chunk;

/* Receiving. The measured interval lasts from the first START to the first END. */
static uint32_t next_seqno[MAX_MEMBERS + 1];
static struct schedule schedule;
static unsigned starts, ends;
static uint64_t delivered;
static double start_time, start_cpu, rate, cores, late;

/* With the option `paused`: the highest value of flush.retained so far. */
static bool samples_retained;
static double retained;

static int check(int code, const char *what)
{
  if (code < 0) harness_fail(what, neap_last_error());
  return code;
}

static void step(int timeout_ms)
{
  check(neap_step(neap, timeout_ms), "step");
  if (!samples_retained) return;
  double value;
  check(neap_get_number(self, "flush.retained", &value), "get");
  if (value > retained) retained = value;
}

/* ---- Receiving ---- */

/* Records how long after its due time the current message arrived. With the option `late`, only a
 * latency that indicates a retransmission is recorded, and not those of the messages that were
 * queued behind it. */
static void record_latency(void)
{
  static bool was_late;
  if (delivered % (1 + schedule.burst / SAMPLES_PER_BURST)) return;
  double due = schedule.start + (double)(delivered / schedule.burst) * schedule.interval;
  double latency = harness_now() - due;
  if (late == 0 || (latency >= late && !was_late)) harness_record(latency);
  was_late = latency >= late;
}

static void on_start(const void *plan)
{
  if (starts++) return;
  memcpy(&schedule, plan, sizeof schedule);
  delivered = 0;
  start_time = harness_now();
  start_cpu = harness_cpu();
}

static double attribute(const char *path)
{
  double value;
  check(neap_get_number(self, path, &value), "get");
  return value;
}

/* Prints the socket's drops and the mean size of the packets sent, unless the transport is TCP. */
static void print_udp_metrics(void)
{
  double packets;
  if (neap_get_number(self, "udp.packets_sent", &packets) < 0) return;
  printf(" drops=%g packet=%g", attribute("udp.receive_overflow"),
    attribute("udp.bytes_sent") / packets);
}

static void on_end(void)
{
  if (!ends++) {
    double seconds = harness_now() - start_time;
    rate = (double)delivered / seconds;
    cores = (harness_cpu() - start_cpu) / seconds;
  }
  if (ends < senders) return;
  printf("result rate=%g cores=%g", rate, cores);
  print_udp_metrics();
  if (samples_retained) printf(" retained=%g", retained);
  harness_print_latencies();
}

static void on_message(struct neap_member *member, const struct neap_message *message, void *unused)
{
  struct header header;
  if (message->table)
    header = (struct header){DATA, 1, values_read(message->table)};
  else
    memcpy(&header, message->body, sizeof header);
  if (header.seqno != next_seqno[header.rank]) harness_fail("receive", "a message is missing");
  switch (header.kind) {
  case DATA:
    if (!has_tables && message->len != size)
      harness_fail("receive", "a message has the wrong size");
    if (schedule.burst && rank != 1) record_latency();
    next_seqno[header.rank]++;
    delivered++;
    break;
  case START:
    on_start(message->body);
    break;
  case END:
    on_end();
    break;
  case PING:
    *body = (struct header){PONG, (uint8_t)rank, 0};
    check(neap_send(member, message->from, body, size, 0), "send");
    break;
  case PONG:
    pending--;
  }
}

static void on_view(struct neap_member *member, const char *id, const char *const *names,
  unsigned count, void *unused)
{
  if (!view_size) printf("joined\n");
  view_size = count;
}

static void on_done(struct neap_member *member, const struct neap_done_info *done, void *unused)
{
  if (done->code < 0) harness_fail("request", done->detail);
  pending--;
}

static void on_closed(struct neap_member *member, const char *reason, void *unused)
{
  harness_fail("closed", reason);
}

/* ---- Calls ---- */

static void echo(struct neap_member *member, int id, struct neap_value_ref *args,
  const struct neap_message *request, void *unused)
{
  if (has_tables) values_read(args);
  check(neap_reply_value(member, id, args), "reply");
  delivered++;
}

static void on_call_done(
  struct neap_member *member, const struct neap_call_info *call, void *unused)
{
  if (call->code < 0) harness_fail("call", call->detail);
  bool is_right = has_tables ? values_read(call->first->value) < calls : call->first->len == size;
  if (!is_right) harness_fail("call", "wrong reply");
  pending--;
  delivered++;
}

static void start_calls(unsigned outstanding)
{
  const char *server[] = {destination, NULL};
  struct neap_call_options options = {.to = server, .service = "echo"};
  for (; pending < outstanding; pending++) {
    body->seqno = calls++;
    int code = has_tables ? neap_call_value(self, values_build(body->seqno), &options)
                          : neap_call(self, body, size, &options);
    if (code == NEAP_E_WOULD_BLOCK) return;
    check(code, "call");
  }
}

/* ---- State transfer ---- */

static void write_state(struct neap_member *member, void *unused)
{
  while (transferred < size) {
    size_t len = size - transferred < chunk ? size - transferred : chunk;
    int accepted = check((int)neap_state_write(member, state + transferred, len, size), "write");
    transferred += (size_t)accepted;
    if ((size_t)accepted < len) return;
  }
  check(neap_state_end(member), "end");
  delivered++;
}

static void on_state_request(struct neap_member *member, const char *requester, void *unused)
{
  transferred = 0;
  write_state(member, NULL);
}

static int on_state_chunk(
  struct neap_member *member, const void *data, size_t len, uint64_t total, void *unused)
{
  if (len > size - transferred) harness_fail("state", "it is too long");
  memcpy(state + transferred, data, len);
  transferred += len;
  return 0;
}

static int on_state_commit(struct neap_member *member, void *unused)
{
  if (transferred != size) harness_fail("state", "it is too short");
  transferred = 0;
  delivered++;
  return 0;
}

/* ---- Sending ---- */

/* Sets the header and sends the message, waiting for flow control if necessary. */
static void send_message(
  enum kind kind, struct header *header, size_t len, const char *to, unsigned flags)
{
  int code;
  *header = (struct header){(uint8_t)kind, (uint8_t)rank, sent};
  while ((code = neap_send(self, to, header, len, flags)) == NEAP_E_WOULD_BLOCK) step(STEP_MS);
  check(code, "send");
  if (kind == DATA) sent++;
}

static void send_table(void)
{
  struct neap_value_ref *table = values_build(sent++);
  struct neap_send_options options = {.to = destination};
  int code;
  while ((code = neap_send_table(self, table, &options)) == NEAP_E_WOULD_BLOCK) step(STEP_MS);
  check(code, "send");
}

static void send_burst(uint32_t count)
{
  for (uint32_t i = 0; i < count; i++) {
    if (has_tables)
      send_table();
    else
      send_message(DATA, body, size, destination, 0);
  }
  if (destination) delivered += count;
  step(0);
}

/* Polls the descriptor, because neap_step() only takes whole milliseconds. */
static void run_until(double time)
{
  struct pollfd fd = {.fd = neap_fd(neap), .events = POLLIN};
  for (double left; (left = time - harness_now()) > 0; step(0)) {
    double limit = neap_wait(neap) / 1e3;
    if (limit >= 0 && limit < left) left = limit;
    time_t whole = (time_t)left;
    ppoll(&fd, 1, &(struct timespec){whole, (long)((left - (double)whole) * 1e9)}, NULL);
  }
}

/* Runs the workload for `seconds`, or until `count` messages have been sent if that is not 0. */
static void send_for(const struct schedule *plan, double seconds, double count, bool is_measured)
{
  bool is_rsvp = harness_workload_is("rsvp"), is_echo = harness_workload_is("echo");
  bool is_state = harness_workload_is("state"), is_call = harness_workload_is("call");
  unsigned outstanding = (unsigned)harness_number("outstanding");
  double due = plan->start, now = harness_now();
  do {
    if (is_call) {
      start_calls(outstanding);
      step(STEP_MS);
    } else if (is_rsvp || is_echo || is_state) {
      pending = 1;
      if (is_rsvp) send_message(DATA, body, size, NULL, NEAP_SEND_RSVP);
      if (is_echo) send_message(PING, body, size, "m2", 0);
      if (is_state) check(neap_get_state(self, destination, 0), "get_state");
      while (pending) step(STEP_MS);
      if (is_measured) harness_record(harness_now() - now);
    } else if (plan->burst) {
      send_burst(plan->burst);
      run_until(due += plan->interval);
    } else {
      send_burst(size > LARGE_BYTES ? 1 : BURST);
    }
    now = harness_now();
  } while (count > 0 ? sent < count : now < plan->start + seconds);
  while (pending) step(STEP_MS);
}

static void run_sender(void)
{
  struct schedule plan = {.start = harness_now(),
    .interval = harness_number("interval"),
    .burst = (uint32_t)harness_number("burst")};
  if (harness_number("warmup") > 0) send_for(&plan, harness_number("warmup"), 0, false);
  plan.start = harness_now();
  send_message(START, &plan.header, sizeof plan, destination, 0);
  if (destination) on_start(&plan);
  printf("measuring\n");
  send_for(&plan, harness_number("seconds"), harness_number("count"), true);
  send_message(END, body, sizeof *body, destination, 0);
  if (destination) on_end();
}

int main(int argc, char **argv)
{
  struct neap_callbacks on = {.message = on_message,
    .view = on_view,
    .done = on_done,
    .closed = on_closed,
    .call_done = on_call_done,
    .state_request = on_state_request,
    .state_writable = write_state,
    .state_commit = on_state_commit};
  char name[16];
  harness_init(argv);
  rank = (unsigned)harness_number("rank");
  members = (unsigned)harness_number("members");
  senders = (unsigned)harness_number("senders");
  size = (size_t)harness_number("size");
  late = harness_number("late");
  if (rank > MAX_MEMBERS || size < sizeof *body) harness_fail("rank or size", "out of range");
  snprintf(name, sizeof name, "m%u", rank);
  body = calloc(1, size);
  has_tables = harness_has("value");
  if (has_tables) values_init();
  chunk = (size_t)harness_number("chunk");
  if (harness_workload_is("state")) {
    state = malloc(size);
    if (!state) harness_fail("state", "out of memory");
    memset(state, 's', size);
    if (rank == 1) on.state_chunk = on_state_chunk; /* Any other member would fetch at its join. */
  }
  if (state || harness_workload_is("unicast") || harness_workload_is("call")) destination = "m2";
  neap = neap_new();
  if (neap) self = neap_join(neap, harness_text("group"), harness_text("stack"), name, &on, NULL);
  if (!self || !body) harness_fail("join", neap_last_error());
  check(neap_serve(self, "echo", echo, NULL), "serve");
  while (view_size < members) step(STEP_MS);
  samples_retained = harness_number("paused") > 0;
  if (rank <= senders) run_sender();
  for (;;) step(STEP_MS);
}
