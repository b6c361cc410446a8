/* Command line of neap-bench, and the figures that come from the workloads of sim.c. */

#include "bench/bench.h"

#include <stdio.h>
#include <string.h>

enum { PATH_BATCH = 64, PATH_ROUNDS = 6000 };

void bench_print_figures(const struct bench_figure *figures, unsigned count)
{
  for (unsigned i = 0; i < count; i++) printf("figure %s %g\n", figures[i].name, figures[i].value);
}

static void run_path(const struct bench_load *load)
{
  printf("%llu messages\n", (unsigned long long)bench_path(load, PATH_BATCH, PATH_ROUNDS));
}

/* Gives each message a packet of its own, as with 1 kB messages at MTU 1500. */
static void run_packet_path(const struct bench_load *load)
{
  printf("%llu messages\n", (unsigned long long)bench_path(load, 1, PATH_ROUNDS));
}

static void run_traced_path(const struct bench_load *base)
{
  struct bench_load load = *base;
  load.traced = true;
  run_path(&load);
}

static void run_flow(const struct bench_load *base)
{
  struct bench_load load = *base;
  load.seconds = 0.35;
  printf("%.0f messages per virtual second\n", bench_sim_flow(&load, 4));
}

/* Measures throughput under loss in virtual time, which excludes the CPU cost of recovery. */
static void report_loss(const struct bench_load *base)
{
  struct bench_load load = *base;
  load.stack = "rsvp frag ufc mfc settings gms stable unicast nakack verify_suspect fd_all fd_sock "
               "merge ping discard udp";
  double lossless = bench_sim_flow(&load, 4);
  load.loss = 0.01;
  double one = bench_sim_flow(&load, 4);
  load.loss = 0.05;
  double five = bench_sim_flow(&load, 4);
  load.loss = 0;
  load.set = "nakack.retransmission=ack";
  double acks = bench_sim_flow(&load, 4);
  struct bench_figure figures[] = {
    {"M/s", lossless / 1e6},
    {"ratio_1%_loss", lossless > 0 ? one / lossless : 0},
    {"ratio_5%_loss", lossless > 0 ? five / lossless : 0},
    {"ack_vs_nak", lossless > 0 ? acks / lossless : 0},
  };
  bench_print_figures(figures, 4);
}

/* Measures acks per multicast in ack mode, for groups of 8, 64 and 200 members. */
static void report_acks(const struct bench_load *base)
{
  struct bench_load load = *base;
  load.set = "nakack.retransmission=ack";
  struct bench_figure figures[] = {
    {"acks_8", bench_sim_acks(&load, 8)},
    {"acks_64", bench_sim_acks(&load, 64)},
    {"acks_200", bench_sim_acks(&load, 200)},
  };
  bench_print_figures(figures, 3);
}

static void report_simulator(const struct bench_load *load)
{
  struct bench_figure figures[] = {
    {"deliveries_per_cpu_s", bench_sim_busy(load, 8)},
    {"idle_virtual_to_real", bench_sim_idle(load, 8)},
  };
  bench_print_figures(figures, 2);
}

static const struct {
  const char *name;
  void (*run)(const struct bench_load *load);
  uint32_t size;
  const char *set;
} commands[] = {
  {"path", run_path, 100},
  {"packet-path", run_packet_path, 1000},
  {"traced-path", run_traced_path, 100},
  {"flow", run_flow, 1000},
  {"loss", report_loss, 1000},
  {"acks", report_acks, 1000},
  {"simulator", report_simulator, 100},
  {"view-round-trips", bench_report_view_round_trips, 100, "gms.join_timeout=1s"},
  {"view-bytes", bench_report_view_bytes, 100, "gms.join_timeout=1s"},
  {"scaling", bench_report_scaling, 100, "gms.join_timeout=1s"},
};

int main(int argc, char **argv)
{
  size_t count = sizeof commands / sizeof *commands;
  for (size_t i = 0; argc == 2 && i < count; i++) {
    if (strcmp(commands[i].name, argv[1])) continue;
    struct bench_load load = bench_default_load(commands[i].size);
    load.set = commands[i].set;
    commands[i].run(&load);
    return 0;
  }
  fprintf(stderr, "usage: neap-bench COMMAND, which is one of:");
  for (size_t i = 0; i < count; i++) fprintf(stderr, " %s", commands[i].name);
  fprintf(stderr, "\n");
  return 2;
}
