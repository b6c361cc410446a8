/* The benchmark suite: prints the results listed in README.md next to their goals.
 *
 * Timed workloads run RUNS times, alternating with their baseline. Ratios compare the best run of
 * each. A missed goal is marked in the output but does not affect the exit status. */

#include "bench/bench.h"

#include "core/layer.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { RUNS = 5, PATH_BATCH = 64, PATH_ROUNDS = 6000, MILLION = 1000000 };

static const char lan[] = "rsvp frag ufc mfc settings gms stable unicast nakack verify_suspect "
                          "fd_all fd_sock merge ping udp";
static const char lossy[] = "rsvp frag ufc mfc settings gms stable unicast nakack verify_suspect "
                            "fd_all fd_sock merge ping discard udp";

struct bench_load bench_default_load(uint32_t size)
{
  return (struct bench_load){.receivers = 3,
    .size = size,
    .window = 2 << 20,
    .seconds = 0.35,
    .run = bench_port_offset(),
    .stack = lan};
}

/* ---- Output ---- */

void bench_print_row(bool json, const char *row, const struct bench_figure *figures, unsigned count)
{
  if (json)
    printf("{\"row\":\"%s\"", row);
  else
    printf("%-34s", row);
  for (unsigned i = 0; i < count; i++) {
    const struct bench_figure *f = &figures[i];
    bool met = f->goal < 0 ? f->value <= -f->goal : f->value >= f->goal;
    if (json) {
      printf(",\"%s\":%.6g", f->name, f->value);
      if (f->goal != 0) printf(",\"%s_goal\":%.6g", f->name, fabs(f->goal));
    } else {
      printf("  %s %.4g", f->name, f->value);
      if (f->goal != 0)
        printf(" (%s %.4g%s)", f->goal < 0 ? "at most" : "at least", fabs(f->goal),
          met ? "" : ": missed");
    }
  }
  printf(json ? "}\n" : "\n");
  fflush(stdout);
}

static void print_skipped(bool json, const char *row, const char *text)
{
  if (json)
    printf("{\"row\":\"%s\",\"skipped\":\"%s\"}\n", row, text);
  else
    printf("%-34s  skipped: %s\n", row, text);
}

/* ---- Statistics ---- */

struct series {
  double values[RUNS];
  unsigned count;
};

static int by_value(const void *a, const void *b)
{
  double x = *(const double *)a, y = *(const double *)b;
  return x < y ? -1 : x > y;
}

static void add(struct series *s, double value)
{
  if (value > 0) s->values[s->count++] = value;
  qsort(s->values, s->count, sizeof *s->values, by_value);
}

static double best(const struct series *s)
{
  return s->count ? s->values[s->count - 1] : 0;
}

static double lowest(const struct series *s)
{
  return s->count ? s->values[0] : 0;
}

static double median(const struct series *s)
{
  return s->count ? s->values[s->count / 2] : 0;
}

/* Bytes per second, messages per second and CPU nanoseconds per byte, for each valid run. */
struct rates {
  struct series bytes, messages, cost;
};

static void measure(struct rates *r, const struct bench_load *load, bench_work *work)
{
  struct bench_result result = bench_measure(load, work);
  if (!result.ok || result.bytes <= 0) return;
  add(&r->bytes, result.bytes);
  add(&r->messages, result.messages);
  add(&r->cost, result.cpu / result.bytes * 1e9);
}

/* ---- Benchmarks ---- */

/* Compares a group's throughput with that of raw UDP datagrams of `raw_size` bytes. The goals are
 * at least `min_ratio` times the raw byte rate, at most `cost` times the raw CPU time per byte, and
 * at least `min_rate` messages per second. A goal of 0 is not checked. */
static void compare_with_raw(bool json, const char *row, const struct bench_load *load,
  uint32_t raw_size, double min_ratio, double cost, double min_rate)
{
  struct bench_load base = *load;
  struct rates measured = {0}, baseline = {0};
  base.size = raw_size;
  for (int i = 0; i < RUNS; i++) {
    measure(&baseline, &base, bench_raw_udp);
    measure(&measured, load, bench_group);
  }
  double other = best(&baseline.bytes), cheapest = lowest(&baseline.cost);
  struct bench_figure figures[] = {
    {"M/s", best(&measured.messages) / MILLION, min_rate / MILLION},
    {"median", median(&measured.messages) / MILLION, 0},
    {"GB/s", best(&measured.bytes) / 1e9, 0},
    {"raw_GB/s", other / 1e9, 0},
    {"rate_vs_raw", other > 0 ? best(&measured.bytes) / other : 0, min_ratio},
    {"cpu_ns/B", lowest(&measured.cost), 0},
    {"cpu_vs_raw", cheapest > 0 ? lowest(&measured.cost) / cheapest : 0, -cost},
  };
  bench_print_row(json, row, figures, sizeof figures / sizeof *figures);
}

/* Compares the message rate of workload `load` with that of workload `base`. */
static void compare_workloads(bool json, const char *row, const struct bench_load *load,
  const struct bench_load *base, double min_ratio)
{
  struct rates measured = {0}, baseline = {0};
  for (int i = 0; i < RUNS; i++) {
    measure(&baseline, base, bench_group);
    measure(&measured, load, bench_group);
  }
  double other = best(&baseline.messages);
  struct bench_figure figures[] = {
    {"M/s", best(&measured.messages) / MILLION, 0},
    {"median", median(&measured.messages) / MILLION, 0},
    {"baseline_M/s", other / MILLION, 0},
    {"ratio", other > 0 ? best(&measured.messages) / other : 0, min_ratio},
  };
  bench_print_row(json, row, figures, sizeof figures / sizeof *figures);
}

static void round_trip(bool json, const char *row, unsigned cores)
{
  struct bench_load load = bench_default_load(64);
  struct series measured = {0}, baseline = {0}, p99 = {0};
  load.receivers = 1;
  load.cores = cores;
  for (int i = 0; i < RUNS; i++) {
    struct bench_result raw = bench_measure(&load, bench_raw_udp_echo);
    struct bench_result group = bench_measure(&load, bench_group_echo);
    if (raw.ok && raw.p50 > 0) add(&baseline, raw.p50 * 1e6);
    if (group.ok) add(&measured, group.p50 * 1e6);
    if (group.ok) add(&p99, group.p99 * 1e6);
  }
  struct bench_figure figures[] = {
    {"p50_us", lowest(&measured), 0},
    {"median", median(&measured), 0},
    {"p99_us", lowest(&p99), 0},
    {"raw_p50_us", lowest(&baseline), 0},
    {"p50_vs_raw", lowest(&baseline) > 0 ? lowest(&measured) / lowest(&baseline) : 0, -1.3},
  };
  bench_print_row(json, row, figures, sizeof figures / sizeof *figures);
}

/* Measures the time from an RSVP multicast until all members have acknowledged delivery. */
static void rsvp_latency(bool json, const char *row)
{
  struct bench_load load = bench_default_load(100);
  struct series p50 = {0}, p99 = {0};
  for (int i = 0; i < RUNS; i++) {
    struct bench_result result = bench_measure(&load, bench_group_rsvp);
    if (result.ok) add(&p50, result.p50 * 1e6);
    if (result.ok) add(&p99, result.p99 * 1e6);
  }
  struct bench_figure figures[] = {
    {"p50_us", lowest(&p50), -200},
    {"median", median(&p50), 0},
    {"p99_us", lowest(&p99), 0},
  };
  bench_print_row(json, row, figures, sizeof figures / sizeof *figures);
}

/* Waits up to 60 s for `messages` deliveries at each receiver. Returns the largest RSS in KiB. */
static uint64_t max_rss_after(const struct bench_run *run, uint64_t messages)
{
  uint64_t limit = bench_now() + 60000000000u, max_rss = 0;
  for (unsigned i = 1; i < run->members; i++)
    while (run->shared->member[i].messages < messages && bench_now() < limit) bench_sleep(0.02);
  for (unsigned i = 0; i < run->members; i++) {
    uint64_t resident = bench_resident(run->pids[i]);
    if (resident > max_rss) max_rss = resident;
  }
  return max_rss;
}

/* Measures the latency of messages that are dropped, with probability `loss`, and resent. */
static void loss_recovery(
  bool json, const char *row, double loss, uint64_t interval, uint64_t late, double goal)
{
  struct bench_load load = bench_default_load(100);
  struct series measured = {0};
  load.receivers = 1;
  load.stack = lossy;
  load.loss = loss;
  load.interval = interval;
  load.late = late;
  /* Messages further apart than xmit_interval count as separate bursts. */
  load.set = "nakack.xmit_interval=20ms";
  load.seconds = 1;
  for (int i = 0; i < RUNS; i++)
    add(&measured, bench_measure(&load, bench_group_recovery).p50 * 1e3);
  struct bench_figure figures[] = {
    {"p50_ms", lowest(&measured), 0}, {"median", median(&measured), -goal}};
  bench_print_row(json, row, figures, 2);
}

/* Sends at full speed to check that flow control keeps the socket buffers from overflowing. */
static void flood(bool json, const char *row, uint32_t size, const char *set)
{
  struct bench_load load = bench_default_load(size);
  struct series rates = {0};
  double overflow = 0;
  load.set = set;
  for (int i = 0; i < RUNS; i++) {
    struct bench_result result = bench_measure(&load, bench_group);
    add(&rates, result.messages / MILLION);
    overflow += result.overflow;
  }
  struct bench_figure figures[] = {
    {"M/s", best(&rates), 0},
    {"median", median(&rates), 0},
    {"min", lowest(&rates), best(&rates) / 4},
    {"buffer_drops", overflow, -0.5},
  };
  bench_print_row(json, row, figures, sizeof figures / sizeof *figures);
}

/* Measures throughput under loss in virtual time, which excludes the CPU cost of recovery. */
static void simulated_loss(bool json)
{
  struct bench_load load = bench_default_load(1000);
  load.stack = lossy;
  load.seconds = 1;
  double lossless = bench_sim_flow(&load, 4);
  load.loss = 0.01;
  double one = bench_sim_flow(&load, 4);
  load.loss = 0.05;
  double five = bench_sim_flow(&load, 4);
  load.loss = 0;
  load.set = "nakack.retransmission=ack";
  double acks = bench_sim_flow(&load, 4);
  struct bench_figure figures[] = {
    {"M/s", lossless / MILLION, 0},
    {"ratio_1%_loss", lossless > 0 ? one / lossless : 0, 0.7},
    {"ratio_5%_loss", lossless > 0 ? five / lossless : 0, 0.45},
    {"ack_vs_nak", lossless > 0 ? acks / lossless : 0, 0.85},
  };
  bench_print_row(
    json, "1 kB, simulated loopback with loss", figures, sizeof figures / sizeof *figures);
}

static void memory(bool json)
{
  struct bench_load load = bench_default_load(100);
  struct bench_run run;
  double idle = 0, after_2m = 0, after_10m = 0;
  if (bench_start(&run, &load, bench_group_idle)) {
    bench_sleep(1);
    idle = (double)max_rss_after(&run, 0) / 1000;
  }
  bench_stop(&run);
  if (bench_start(&run, &load, bench_group)) {
    after_2m = (double)max_rss_after(&run, 2 * MILLION) / 1000;
    after_10m = (double)max_rss_after(&run, 10 * MILLION) / 1000;
  }
  bench_stop(&run);
  struct bench_figure figures[] = {
    {"idle_MB", idle, -8},
    {"after_2M_MB", after_2m, 0},
    {"after_10M_MB", after_10m, -40},
    {"growth_MB", after_10m - after_2m, 0},
  };
  bench_print_row(json, "memory per member", figures, sizeof figures / sizeof *figures);
}

/* Returns callgrind's instruction count per message for function `side`, or 0 on failure. */
static double instructions(const char *program, const char *side, const char *option)
{
  char command[512], text[256];
  double count = 0;
  snprintf(command, sizeof command,
    "valgrind --tool=callgrind --callgrind-out-file=/dev/null --collect-atstart=no "
    "--toggle-collect=%s '%s' path %s 2>&1",
    side, program, option);
  FILE *f = popen(command, "r");
  while (f && fgets(text, sizeof text, f)) {
    char *at = strstr(text, "Collected :");
    if (at) count = atof(at + strlen("Collected :"));
  }
  if (f) pclose(f);
  return count / (PATH_BATCH * PATH_ROUNDS);
}

/* Reports the cost of tracing in instructions per message. The cost with tracing off is given as a
 * ratio to a build that has tracing compiled out (NEAP_UNTRACED). */
static void traced(bool json, const char *program, double sent, double received)
{
  static const char sender[] = "bench_sender_side", receiver[] = "bench_receiver_side";
  char untraced[300];
  snprintf(untraced, sizeof untraced, "%s-untraced", program);
  double sent_untraced = instructions(untraced, sender, "");
  double received_untraced = instructions(untraced, receiver, "");
  struct bench_figure figures[] = {
    {"off_send_ratio", sent_untraced > 0 ? sent / sent_untraced : 0, -1.02},
    {"off_receive_ratio", received_untraced > 0 ? received / received_untraced : 0, -1.02},
    {"on_sent", instructions(program, sender, "-T"), 0},
    {"on_received", instructions(program, receiver, "-T"), 0},
  };
  bench_print_row(json, "instructions, traced", figures, sizeof figures / sizeof *figures);
}

static void path(bool json)
{
  char program[256];
  ssize_t len = readlink("/proc/self/exe", program, sizeof program - 1);
  program[len > 0 ? len : 0] = 0;
  double sent = instructions(program, "bench_sender_side", "");
  double received = instructions(program, "bench_receiver_side", "");
  if (sent <= 0) {
    print_skipped(json, "instructions, 100 B, 13 layers", "valgrind is missing or counted nothing");
    return;
  }
  struct bench_figure figures[] = {{"sent", sent, -600}, {"received", received, -500}};
  bench_print_row(json, "instructions, 100 B, 13 layers", figures, 2);
  traced(json, program, sent, received);
}

/* Measures acks per multicast in ack mode, for groups of 8, 64 and 200 members. */
static void ack_traffic(bool json)
{
  struct bench_load load = bench_default_load(1000);
  load.set = "nakack.retransmission=ack";
  struct bench_figure figures[] = {
    {"acks_8", bench_sim_acks(&load, 8), 0},
    {"acks_64", bench_sim_acks(&load, 64), 0},
    {"acks_200", bench_sim_acks(&load, 200), 0},
  };
  bench_print_row(json, "ack mode, acks per message", figures, sizeof figures / sizeof *figures);
}

static void simulator(bool json)
{
  struct bench_load load = bench_default_load(100);
  load.seconds = 2;
  struct bench_figure figures[] = {
    {"deliveries_per_cpu_s", bench_sim_busy(&load, 8), 400000},
    {"idle_virtual_to_real", bench_sim_idle(&load, 8), 5000},
  };
  bench_print_row(json, "simulator, 8 members", figures, 2);
}

static void between_namespaces(bool json)
{
  static const char row[] = "1 kB, MTU 1500, 3 namespaces";
  const char *reason;
  struct bench_load load = bench_default_load(1000);
  load.receivers = 2;
  load.namespaces = load.offload = true;
  if (!bench_net_up(load.receivers + 1, &reason)) {
    print_skipped(json, row, reason);
    return;
  }
  compare_with_raw(json, row, &load, 1472, 0, 0, 0);
  bench_net_down();
}

void bench_run_suite(bool json)
{
  struct bench_load load = bench_default_load(1000), other = load;
  if (!json)
    printf(
      "1 sender, 3 receivers on loopback; internal API; best of %d; raw = 60 kB UDP datagrams\n",
      RUNS);
  compare_with_raw(json, "1 kB", &load, 60000, 0.45, 2.5, 0);
  load = bench_default_load(100);
  compare_with_raw(json, "100 B", &load, 60000, 0, 0, 2.5 * MILLION);
  load = bench_default_load(10000);
  compare_with_raw(json, "10 kB", &load, 60000, 0.6, 0, 0);
  load = bench_default_load(1000);
  load.all_send = true;
  compare_workloads(json, "1 kB, all four send", &load, &other, 0.6);
  load = other;
  load.stack = other.stack = lossy;
  load.loss = 0.01;
  compare_workloads(json, "1 kB, 1% loss", &load, &other, 0.7);
  load.loss = 0.05;
  compare_workloads(json, "1 kB, 5% loss", &load, &other, 0.45);
  load = other = bench_default_load(1000);
  load.set = "nakack.retransmission=ack";
  compare_workloads(json, "1 kB, ack mode", &load, &other, 0.85);
  load = other = bench_default_load(1000);
  load.traced = true;
  compare_workloads(json, "1 kB, traced", &load, &other, 0.7);
  load.size = other.size = 100;
  compare_workloads(json, "100 B, traced", &load, &other, 0.7);
  static const char small[] = "udp.receive_buffer=212992B", large[] = "udp.receive_buffer=4MiB";
  flood(json, "10 kB, buffers of 208 kB", 10000, small);
  flood(json, "10 kB, buffers of 4 MB", 10000, large);
  flood(json, "100 B, buffers of 208 kB", 100, small);
  flood(json, "100 B, buffers of 4 MB", 100, large);
  loss_recovery(json, "recovery of a lost last message", 0.1, NEAP_MS(30), NEAP_MS(3), 10);
  loss_recovery(json, "recovery of a mid-stream loss", 0.01, NEAP_US(200), NEAP_US(800), 2);
  between_namespaces(json);
  round_trip(json, "round trip 64 B, one core each", 2);
  round_trip(json, "round trip 64 B, both on one core", 1);
  rsvp_latency(json, "RSVP, 100 B to 4 members");
  memory(json);
  bench_state_rows(json);
  bench_cluster_rows(json);
  path(json);
  /* Simulations run last, because they would inflate the memory of members forked later. */
  simulated_loss(json);
  simulator(json);
  ack_traffic(json);
  bench_view_rows(json);
}
