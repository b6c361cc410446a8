/* Command line of neap-bench, which runs the whole suite or a single workload. See README.md. */

#include "bench/bench.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { PATH_BATCH = 64, PATH_ROUNDS = 6000 };

static const struct {
  const char *name;
  bench_work *work;
} workloads[] = {
  {"raw", bench_raw_udp},
  {"group", bench_group},
  {"idle", bench_group_idle},
  {"raw-echo", bench_raw_udp_echo},
  {"group-echo", bench_group_echo},
  {"group-rsvp", bench_group_rsvp},
  {"group-recovery", bench_group_recovery},
};

/* Parts of the suite that can be run separately. */
static const struct {
  const char *name;
  void (*print)(bool json);
} rows[] = {
  {"state", bench_state_rows},
  {"cluster", bench_cluster_rows},
  {"views", bench_view_rows},
};

static int usage(const char *argument)
{
  fprintf(
    stderr, "neap-bench: invalid argument '%s'; see spec/bench/README.md for usage\n", argument);
  return 2;
}

/* Applies an option that takes a value. Returns false if the option is unknown. */
static bool read_option(struct bench_load *load, char letter, const char *value, int *runs)
{
  switch (letter) {
  case 'r':
    load->receivers = (unsigned)atoi(value);
    break;
  case 's':
    load->size = (uint32_t)atoi(value);
    break;
  case 'w':
    load->window = (uint64_t)atol(value);
    break;
  case 't':
    load->seconds = atof(value);
    break;
  case 'l':
    load->loss = atof(value);
    break;
  case 'p':
    load->interval = (uint64_t)(atof(value) * 1e9);
    break;
  case 'L':
    load->late = (uint64_t)(atof(value) * 1e9);
    break;
  case 'c':
    load->cores = (unsigned)atoi(value);
    break;
  case 'n':
    *runs = atoi(value);
    break;
  case 'k':
    load->stack = value;
    break;
  case 'x':
    load->set = value;
    break;
  default:
    return false;
  }
  return true;
}

static void print_row(const char *command, const struct bench_load *load, struct bench_result r)
{
  printf("%s %u B to %u: %.3f M/s %.3f GB/s  cpu %.2f (sender %.2f, each receiver %.2f)  "
         "%.3f us/msg %.4f ns/B  p50 %.1f us p99 %.1f us  stolen %.1f %%  overflow %.0f\n",
    command, load->size, load->receivers, r.messages / 1e6, r.bytes / 1e9, r.cpu, r.cpu_sender,
    r.cpu_receiver, r.messages > 0 ? r.cpu / r.messages * 1e6 : 0,
    r.bytes > 0 ? r.cpu / r.bytes * 1e9 : 0, r.p50 * 1e6, r.p99 * 1e6, r.stolen * 100, r.overflow);
  fflush(stdout);
}

int main(int argc, char **argv)
{
  struct bench_load load = bench_default_load(1000);
  const char *command = argc > 1 ? argv[1] : "";
  int runs = 1;
  if (!*command || !strcmp(command, "--json")) {
    bench_run_suite(*command != 0);
    return 0;
  }
  for (int i = 2; i < argc; i++) {
    char letter = argv[i][0] == '-' ? argv[i][1] : 0;
    if (letter == 'o')
      load.offload = true;
    else if (letter == 'a')
      load.all_send = true;
    else if (letter == 'T')
      load.traced = true;
    else if (i + 1 == argc || !read_option(&load, letter, argv[i + 1], &runs))
      return usage(argv[i]);
    else
      i++;
  }
  for (size_t k = 0; k < sizeof rows / sizeof *rows; k++) {
    if (strcmp(rows[k].name, command)) continue;
    rows[k].print(false);
    return 0;
  }
  if (!strcmp(command, "flow")) {
    printf("%.0f messages per virtual second\n", bench_sim_flow(&load, load.receivers + 1));
    return 0;
  }
  if (!strcmp(command, "path")) {
    load.size = load.size == 1000 ? 100 : load.size;
    printf("%llu messages\n", (unsigned long long)bench_path(&load, PATH_BATCH, PATH_ROUNDS));
    return 0;
  }
  for (size_t k = 0; k < sizeof workloads / sizeof *workloads; k++) {
    if (strcmp(workloads[k].name, command)) continue;
    if (load.receivers >= BENCH_MEMBERS) return usage("-r");
    for (; runs > 0; runs--) print_row(command, &load, bench_measure(&load, workloads[k].work));
    return 0;
  }
  return usage(command);
}
