/* views: what a change of members takes, in round trips and bytes, where nothing costs time but the
 * wire: simulated groups, which say the same on every machine. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "sim/sim.h"

#include <stdio.h>
#include <string.h>

/* LARGE: the goals speak of 200 members. */
enum { EIGHT = 8, MANY = 64, LARGE = 200 };

/* Of what could not be measured: no goal is met by it. */
#define NONE 1e9

/* One way; a round trip; how exactly times are taken; while nothing happens any more. */
#define LATENCY NEAP_MS(1)
#define TRIP (2 * LATENCY)
#define SLICE NEAP_US(20)
#define STILL NEAP_S(120)

static double told(const struct bench_crowd *c, unsigned i, const char *layer, const char *attr)
{
  return bench_told(c->channels[i], layer, attr);
}

/* A group of so many that has fallen quiet: the first begins, the others come all at once. */
static bool form(struct bench_crowd *c, const struct bench_load *load, unsigned members)
{
  struct neap_sim_options options = {.seed = 1};
  struct neap_sim_setting latency = {.name = "latency", .text = "1ms"};
  *c = (struct bench_crowd){.world = neap_sim_new(&options), .plan = bench_plan(load)};
  bool good = neap_sim_set(c->world, &latency, NULL, 0) == 0 && bench_crowd_join(c);
  if (good) bench_crowd_run(c, NEAP_MS(1500));
  while (good && c->count < members) good = bench_crowd_join(c);
  return good && bench_crowd_form(c);
}

/* ---- time ---- */

/* Round trips until all agree, from now. */
static double trips(struct bench_crowd *c)
{
  uint64_t since = c->world->now;
  while (!bench_crowd_agrees(c) && c->world->now - since < NEAP_S(60)) bench_crowd_step(c, SLICE);
  return (double)(c->world->now - since) / TRIP;
}

/* From when it asks the coordinator: half a round trip before that hears it. */
static double join(struct bench_crowd *c)
{
  double asked = told(c, 0, "gms", "join_requests");
  if (!bench_crowd_join(c)) return 0;
  while (told(c, 0, "gms", "join_requests") == asked) bench_crowd_step(c, SLICE);
  return 0.5 + trips(c);
}

static double leave(struct bench_crowd *c, unsigned i)
{
  neap_channel_leave(c->channels[i]);
  c->present--;
  c->leaving = c->channels[i];
  double took = trips(c);
  bench_crowd_run(c, NEAP_S(1));
  c->present++;
  c->leaving = NULL;
  bench_crowd_gone(c, i);
  return took;
}

/* From when it is suspected by whoever has to act. */
static double crash(struct bench_crowd *c, unsigned i, unsigned acts)
{
  neap_sim_kill(c->world, c->channels[i]->name);
  bench_crowd_gone(c, i);
  c->accusers[acts] = false;
  while (!c->accusers[acts]) bench_crowd_step(c, SLICE);
  return trips(c);
}

static void times(bool json, const struct bench_load *load)
{
  struct bench_crowd c;
  bool good = form(&c, load, EIGHT);
  if (good) bench_crowd_run(&c, NEAP_S(5));
  struct bench_figure figures[] = {
    {"join", good ? join(&c) : NONE, -2},
    {"leave", good ? leave(&c, 4) : NONE, -2},
    {"crash", good ? crash(&c, 5, 0) : NONE, -2},
    {"coordinator_leaves", good ? leave(&c, 0) : NONE, -2},
    {"next_one_dies", good ? crash(&c, 1, 2) : NONE, -2},
  };
  bench_line(json, "round trips of a change, 8 members", figures, 5);
  bench_crowd_end(&c);
}

/* ---- bytes ---- */

static double sent(const struct bench_crowd *c, unsigned i)
{
  return told(c, i, "udp", "bytes_sent");
}

/* What the coordinator says when the last `gone` members leave at the same time: before the others
 * have acknowledged it, which is not its doing. */
static double bytes(const struct bench_load *load, unsigned members, unsigned gone, bool *good)
{
  struct bench_crowd c;
  double result = 0;
  if (form(&c, load, members)) {
    bench_crowd_run(&c, NEAP_S(30));
    double before = sent(&c, 0);
    for (unsigned i = members - gone; i < members; i++) neap_channel_leave(c.channels[i]);
    bench_crowd_run(&c, TRIP + LATENCY / 2);
    result = sent(&c, 0) - before;
    *good &= told(&c, 0, "gms", "members") == members - gone;
  }
  bench_crowd_end(&c);
  return result;
}

static void sizes(bool json, const struct bench_load *load)
{
  bool good = true;
  double few = bytes(load, EIGHT, 1, &good), many = bytes(load, MANY, 1, &good);
  double four = bytes(load, MANY, 4, &good), most = bytes(load, MANY, 16, &good);
  struct bench_figure figures[] = {
    {"1_of_8", good ? few : NONE, 0},
    {"1_of_64", good ? many : NONE, -few - 100},
    {"4_of_64", good ? four : NONE, -4 * many},
    {"16_of_64", good ? most : NONE, -16 * many},
  };
  bench_line(json, "bytes of a view without ...", figures, 4);
}

/* Bytes that a member sends in a minute when nobody has anything to say. */
static double background(struct bench_crowd *c)
{
  double before = 0, after = 0;
  bench_crowd_run(c, STILL);
  for (unsigned i = 0; i < c->count; i++) before += sent(c, i);
  bench_crowd_run(c, NEAP_S(300));
  for (unsigned i = 0; i < c->count; i++) after += sent(c, i);
  return (after - before) / 5 / c->count;
}

static void crowds(bool json, const struct bench_load *load)
{
  static const unsigned counts[] = {EIGHT, MANY, LARGE};
  double quiet[3] = {0}, seconds = 0, virtual = 0;
  for (unsigned k = 0; k < 3; k++) {
    struct bench_crowd c;
    double begun = bench_cpu_now();
    bool good = form(&c, load, counts[k]);
    seconds = good ? bench_cpu_now() - begun : NONE;
    virtual = (double)c.world->now / 1e9;
    if (good) quiet[k] = background(&c);
    bench_crowd_end(&c);
  }
  struct bench_figure large[] = {{"full_view_cpu_s", seconds, -60}, {"virtual_s", virtual, 0}};
  bench_line(json, "200 members, simulated", large, 2);
  struct bench_figure idle[] = {
    {"of_8", quiet[0], 0}, {"of_64", quiet[1], 0}, {"of_200", quiet[2], 0}};
  bench_line(json, "idle member, bytes a minute", idle, 3);
}

void bench_view_rows(bool json)
{
  struct bench_load load = bench_load_of(100);
  load.set = "gms.join_timeout=1s";
  times(json, &load);
  sizes(json, &load);
  crowds(json, &load);
}
