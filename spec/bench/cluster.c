/* Simulated groups without application traffic, for the membership benchmarks. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

/* Timeout for forming the group. */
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
  c->channels[c->count] =
    neap_channel_open(c->world, c->plan, "bench", name, (struct neap_slice){0}, &err);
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
