/* crowd: many members in one process, and how long it takes until all have the same view.
 *
 * The members share a world, simulated or real, and nobody sends anything: what is measured is
 * membership.  The real crowd lives in a child, so that its memory is its own. */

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

/* CROWD: as the goals say.  TRIES: the best counts.  LIMIT: until it is given up, ns. */
enum { CROWD = 64, TRIES = 5 };
#define LIMIT NEAP_S(60)

double bench_cpu_now(void)
{
  struct timespec t;
  clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &t);
  return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

/* ---- what is told ---- */

static void take(struct bench_crowd *c, unsigned i)
{
  struct neap_delivery row;
  while (c->channels[i] && neap_channel_next(c->channels[i], &row)) {
    if (!row.event) continue; /* Nobody sends. */
    if (row.event->kind == NEAP_EVENT_VIEW) c->sizes[i] = row.event->view.view->count;
    if (row.event->kind == NEAP_EVENT_DECISION && strstr(row.event->decision.text, "suspected"))
      c->accusers[i] = true;
    neap_channel_free_event(row.event);
  }
}

bool bench_crowd_agrees(const struct bench_crowd *c)
{
  for (unsigned i = 0; i < c->count; i++)
    if (c->channels[i] && c->channels[i] != c->leaving && c->sizes[i] != c->present) return false;
  return true;
}

void bench_crowd_step(struct bench_crowd *c, uint64_t most)
{
  c->world->class->step(c->world, c->world->now + most);
  for (unsigned i = 0; i < c->count; i++) take(c, i);
}

void bench_crowd_run(struct bench_crowd *c, uint64_t time)
{
  uint64_t until = c->world->now + time;
  while (c->world->now < until) bench_crowd_step(c, until - c->world->now);
}

/* Until all have one view of this size; false when they never do. */
bool bench_crowd_form(struct bench_crowd *c)
{
  uint64_t limit = c->world->now + LIMIT;
  while (!bench_crowd_agrees(c) && c->world->now < limit) bench_crowd_step(c, NEAP_MS(20));
  return bench_crowd_agrees(c);
}

/* ---- who comes and goes ---- */

bool bench_crowd_join(struct bench_crowd *c)
{
  struct neap_error trail = {""};
  char name[16];
  if (c->count == BENCH_CROWD) return false;
  snprintf(name, sizeof name, "m%u", c->count);
  c->channels[c->count] = neap_channel_open(c->world, c->plan, "bench", name, &trail);
  if (!c->channels[c->count]) {
    fprintf(stderr, "bench: crowd: %s\n", trail.text);
    return false;
  }
  c->count++;
  c->present++;
  return true;
}

void bench_crowd_gone(struct bench_crowd *c, unsigned i)
{
  neap_channel_free(c->channels[i]);
  c->channels[i] = NULL;
  c->present--;
}

void bench_crowd_end(struct bench_crowd *c)
{
  for (unsigned i = 0; i < c->count; i++)
    if (c->channels[i]) neap_channel_free(c->channels[i]);
  neap_world_free(c->world);
}

/* ---- the real one ---- */

/* In shared memory. */
struct told {
  double seconds, resident_mb;
  bool good;
};

/* One after the other: the next begins when the one before has a view.  Otherwise all begin at the
 * same time, the first with them. */
static void live(const struct bench_load *load, bool in_turn, struct told *told)
{
  struct neap_error trail = {""};
  struct bench_crowd c = {.world = neap_real_new(bench_now(), &trail), .plan = bench_plan(load)};
  uint64_t begun = bench_now();
  bool good = c.world != NULL;
  for (unsigned i = 0; good && i < CROWD; i++) {
    good = bench_crowd_join(&c);
    while (good && in_turn && !c.sizes[i] && bench_now() - begun < LIMIT)
      bench_crowd_step(&c, NEAP_MS(20));
    if (in_turn && !i) begun = bench_now();
  }
  good = good && bench_crowd_form(&c);
  struct rusage usage;
  told->seconds = (double)(bench_now() - begun) / 1e9;
  getrusage(RUSAGE_SELF, &usage);
  told->resident_mb = (double)usage.ru_maxrss / 1000;
  told->good = good;
  if (getenv("BENCH_TELL")) bench_tell(c.channels[0]);
  if (getenv("BENCH_TELL")) bench_tell(c.channels[CROWD - 1]);
}

static struct told child(const struct bench_load *load, bool in_turn)
{
  struct told result = {0};
  struct told *told =
    mmap(NULL, sizeof *told, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  if (told == MAP_FAILED) return result;
  fflush(stdout);
  pid_t pid = fork();
  if (!pid) {
    live(load, in_turn, told);
    _exit(0); /* Its sockets close with it. */
  }
  waitpid(pid, NULL, 0);
  result = *told;
  munmap(told, sizeof *told);
  return result;
}

void bench_crowd_rows(bool json)
{
  struct bench_load load = bench_load_of(100);
  load.set = "gms.join_timeout=1s";
  struct told turn = {0}, once = {0};
  for (int i = 0; i < TRIES; i++) {
    struct told a = child(&load, true), b = child(&load, false);
    if (a.good && (!turn.good || a.seconds < turn.seconds)) turn = a;
    if (b.good && (!once.good || b.seconds < once.seconds)) once = b;
  }
  double most = turn.resident_mb > once.resident_mb ? turn.resident_mb : once.resident_mb;
  struct bench_figure figures[] = {
    {"in_turn_s", turn.seconds, -0.5},
    {"at_once_s", once.seconds, -1.2},
    {"memory_MB", most, -64},
  };
  bench_line(json, "64 members in one process", figures, 3);
}
