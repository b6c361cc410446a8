/* Benchmarks in the simulator: its own speed, and protocol throughput in virtual time. The latter
 * is independent of the machine and its load. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "sim/sim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MEMBERS = 200, BURST = 32, FLOW_BURST = 256 };
#define ACK_MESSAGES 100

/* Link settings that approximate a real loopback interface. */
static const struct neap_sim_setting loopback[] = {
  {.name = "capacity", .text = "2GB"},
  {.name = "latency", .text = "50us"},
  {.name = "queue", .text = "16MB"},
};

struct group {
  struct neap_world *world;
  struct neap_channel *channels[MEMBERS];
  unsigned members, views; /* Group size, and members that have the full view. */
  uint64_t deliveries, delivered[MEMBERS];
};

static void drain_channel(struct group *g, unsigned member)
{
  struct neap_channel *channel = g->channels[member];
  struct neap_delivery item;
  while (neap_channel_next(channel, &item)) {
    if (item.event) {
      if (item.event->kind == NEAP_EVENT_VIEW && item.event->view.view->count == g->members)
        g->views++;
      neap_channel_free_event(item.event);
      continue;
    }
    struct neap_msg *msg;
    while ((msg = neap_inbox_take_in_slice(channel, item.inbox))) {
      g->deliveries++;
      g->delivered[member]++;
      neap_msg_free(msg);
    }
  }
}

static void run(struct group *g, uint64_t virtual_ns)
{
  uint64_t until = g->world->now + virtual_ns;
  while (g->world->class->step(g->world, until) == NEAP_STEP_WORK)
    for (unsigned i = 0; i < g->members && g->channels[i]; i++) drain_channel(g, i);
}

static bool form_group(struct group *g, const struct bench_load *load, unsigned members)
{
  struct neap_sim_options options = {.seed = 1};
  struct neap_error err = {""};
  *g = (struct group){.world = neap_sim_new(&options), .members = members};
  for (unsigned i = 0; i < members; i++) {
    char name[16];
    snprintf(name, sizeof name, "m%u", i);
    g->channels[i] = neap_channel_open(
      g->world, bench_stack_spec(load), "bench", name, (struct neap_slice){0}, &err);
    if (!g->channels[i]) return false;
    run(g, NEAP_MS(i ? 100 : 1500));
  }
  for (int i = 0; i < 100 && g->views < members; i++) run(g, NEAP_MS(100));
  return g->views >= members;
}

static void free_group(struct group *g)
{
  for (unsigned i = 0; i < g->members; i++) {
    if (!g->channels[i]) continue;
    neap_channel_close(g->channels[i]);
    neap_channel_free(g->channels[i]);
  }
  neap_world_free(g->world);
}

double bench_sim_busy(const struct bench_load *load, unsigned members)
{
  struct group g;
  double result = 0;
  uint8_t *body = calloc(1, load->size + 1u);
  if (form_group(&g, load, members)) {
    struct neap_send send = {.body = body, .len = load->size, .timeout = UINT64_MAX};
    double start = bench_cpu_now();
    g.deliveries = 0;
    while (bench_cpu_now() - start < load->seconds) {
      for (unsigned i = 0; i < members; i++)
        for (int n = 0; n < BURST && neap_channel_send(g.channels[i], &send) >= 0; n++) continue;
      run(&g, NEAP_MS(2));
    }
    result = (double)g.deliveries / (bench_cpu_now() - start);
  }
  free_group(&g);
  free(body);
  return result;
}

double bench_sim_idle(const struct bench_load *load, unsigned members)
{
  struct group g;
  double result = 0;
  if (form_group(&g, load, members)) {
    double start = bench_cpu_now();
    uint64_t from = g.world->now;
    while (bench_cpu_now() - start < load->seconds) run(&g, NEAP_S(10));
    result = (double)(g.world->now - from) / 1e9 / (bench_cpu_now() - start);
  }
  free_group(&g);
  return result;
}

double bench_sim_acks(const struct bench_load *load, unsigned members)
{
  struct group g;
  double result = 0;
  uint8_t *body = calloc(1, load->size + 1u);
  if (form_group(&g, load, members)) {
    struct neap_send send = {
      .body = body, .len = load->size, .timeout = UINT64_MAX, .no_loopback = true};
    double before = bench_get_attr(g.channels[0], "nakack", "acks_received");
    for (int i = 0; i < ACK_MESSAGES; i++) {
      neap_channel_send(g.channels[0], &send);
      run(&g, NEAP_MS(1));
    }
    run(&g, NEAP_MS(20)); /* Wait for delayed acks. */
    result = (bench_get_attr(g.channels[0], "nakack", "acks_received") - before) / ACK_MESSAGES;
  }
  free_group(&g);
  free(body);
  return result;
}

double bench_sim_flow(const struct bench_load *load, unsigned members)
{
  struct group g;
  double result = 0;
  uint8_t *body = calloc(1, load->size + 1u);
  if (form_group(&g, load, members)) {
    struct neap_send send = {
      .body = body, .len = load->size, .timeout = UINT64_MAX, .no_loopback = true};
    for (unsigned i = 0; i < sizeof loopback / sizeof *loopback; i++)
      neap_sim_set(g.world, &loopback[i], NULL, 0);
    uint64_t from = g.world->now, until = from + (uint64_t)(load->seconds * 1e9);
    for (unsigned i = 0; i < members; i++) g.delivered[i] = 0;
    while (g.world->now < until) {
      for (int n = 0; n < FLOW_BURST && neap_channel_send(g.channels[0], &send) >= 0; n++) continue;
      run(&g, NEAP_US(10));
    }
    uint64_t lowest = g.delivered[1];
    for (unsigned i = 2; i < members; i++)
      if (g.delivered[i] < lowest) lowest = g.delivered[i];
    result = (double)lowest / ((double)(g.world->now - from) / 1e9);
    if (getenv("BENCH_METRICS"))
      for (unsigned i = 0; i < 2; i++) bench_print_metrics(g.channels[i]);
  }
  free_group(&g);
  free(body);
  return result;
}
