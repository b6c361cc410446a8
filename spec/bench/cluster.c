/* Membership benchmarks with many members in one process and no application traffic.
 *
 * The helpers work with both real and simulated worlds. The real-socket benchmark runs in a child
 * process, so that each run has its own peak memory figure. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "real/real.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* Group size, number of runs (the fastest is reported), and timeout for forming the group. */
enum { MEMBERS = 64, RUNS = 5 };
#define JOIN_TIMEOUT NEAP_S(60)

double bench_cpu_now(void)
{
  struct timespec t;
  clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &t);
  return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

/* ---- Event processing ---- */

static void drain_channel(struct bench_cluster *c, unsigned i)
{
  struct neap_delivery item;
  while (c->channels[i] && neap_channel_next(c->channels[i], &item)) {
    if (!item.event) continue; /* These benchmarks send no messages. */
    if (item.event->kind == NEAP_EVENT_VIEW) c->sizes[i] = item.event->view.view->count;
    if (item.event->kind == NEAP_EVENT_DECISION && strstr(item.event->decision.text, "suspected"))
      c->has_suspected[i] = true;
    neap_channel_free_event(item.event);
  }
}

bool bench_cluster_agrees(const struct bench_cluster *c)
{
  for (unsigned i = 0; i < c->count; i++)
    if (c->channels[i] && c->channels[i] != c->leaving && c->sizes[i] != c->present) return false;
  return true;
}

void bench_cluster_step(struct bench_cluster *c, uint64_t timeout)
{
  c->world->class->step(c->world, c->world->now + timeout);
  for (unsigned i = 0; i < c->count; i++) drain_channel(c, i);
}

void bench_cluster_run(struct bench_cluster *c, uint64_t time)
{
  uint64_t until = c->world->now + time;
  while (c->world->now < until) bench_cluster_step(c, until - c->world->now);
}

bool bench_cluster_form(struct bench_cluster *c)
{
  uint64_t limit = c->world->now + JOIN_TIMEOUT;
  while (!bench_cluster_agrees(c) && c->world->now < limit) bench_cluster_step(c, NEAP_MS(20));
  return bench_cluster_agrees(c);
}

/* ---- Adding and removing members ---- */

bool bench_cluster_join(struct bench_cluster *c)
{
  struct neap_error err = {""};
  char name[16];
  if (c->count == BENCH_MAX_CLUSTER) return false;
  snprintf(name, sizeof name, "m%u", c->count);
  c->channels[c->count] = neap_channel_open(c->world, c->plan, "bench", name, &err);
  if (!c->channels[c->count]) {
    fprintf(stderr, "bench: cannot open channel: %s\n", err.text);
    return false;
  }
  c->count++;
  c->present++;
  return true;
}

void bench_cluster_remove(struct bench_cluster *c, unsigned i)
{
  neap_channel_free(c->channels[i]);
  c->channels[i] = NULL;
  c->present--;
}

void bench_cluster_free(struct bench_cluster *c)
{
  for (unsigned i = 0; i < c->count; i++)
    if (c->channels[i]) neap_channel_free(c->channels[i]);
  neap_world_free(c->world);
}

/* ---- Join time on real sockets ---- */

/* Passed from the child process to the parent in shared memory. */
struct join_result {
  double seconds, resident_mb;
  bool ok;
};

/* Times the formation of a group. If `sequential`, each member joins once the previous one has a
 * view, and the first member's discovery is not timed. Otherwise all members join concurrently. */
static void measure_joins(
  const struct bench_load *load, bool sequential, struct join_result *join_result)
{
  struct neap_error err = {""};
  struct bench_cluster c = {
    .world = neap_real_new(bench_now(), &err), .plan = bench_stack_spec(load)};
  uint64_t start = bench_now();
  bool ok = c.world != NULL;
  for (unsigned i = 0; ok && i < MEMBERS; i++) {
    ok = bench_cluster_join(&c);
    while (ok && sequential && !c.sizes[i] && bench_now() - start < JOIN_TIMEOUT)
      bench_cluster_step(&c, NEAP_MS(20));
    if (sequential && !i) start = bench_now();
  }
  ok = ok && bench_cluster_form(&c);
  struct rusage usage;
  join_result->seconds = (double)(bench_now() - start) / 1e9;
  getrusage(RUSAGE_SELF, &usage);
  join_result->resident_mb = (double)usage.ru_maxrss / 1000;
  join_result->ok = ok;
  if (getenv("BENCH_METRICS")) bench_print_metrics(c.channels[0]);
  if (getenv("BENCH_METRICS")) bench_print_metrics(c.channels[MEMBERS - 1]);
}

static struct join_result measure_in_child(const struct bench_load *load, bool sequential)
{
  struct join_result result = {0};
  struct join_result *join_result =
    mmap(NULL, sizeof *join_result, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  if (join_result == MAP_FAILED) return result;
  fflush(stdout);
  pid_t pid = fork();
  if (!pid) {
    measure_joins(load, sequential, join_result);
    _exit(0); /* Exiting closes the sockets, so no cleanup is needed. */
  }
  waitpid(pid, NULL, 0);
  result = *join_result;
  munmap(join_result, sizeof *join_result);
  return result;
}

void bench_cluster_rows(bool json)
{
  struct bench_load load = bench_default_load(100);
  load.set = "gms.join_timeout=1s";
  struct join_result sequential = {0}, concurrent = {0};
  for (int i = 0; i < RUNS; i++) {
    struct join_result a = measure_in_child(&load, true), b = measure_in_child(&load, false);
    if (a.ok && (!sequential.ok || a.seconds < sequential.seconds)) sequential = a;
    if (b.ok && (!concurrent.ok || b.seconds < concurrent.seconds)) concurrent = b;
  }
  double peak_mb = sequential.resident_mb > concurrent.resident_mb ? sequential.resident_mb
                                                                   : concurrent.resident_mb;
  struct bench_figure figures[] = {
    {"sequential_join_s", sequential.seconds, -0.5},
    {"concurrent_join_s", concurrent.seconds, -1.2},
    {"memory_MB", peak_mb, -64},
  };
  bench_print_row(json, "64 members in one process", figures, 3);
}
