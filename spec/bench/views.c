/* The cost of view changes in round trips and bytes. The groups are simulated, so all results
 * except CPU time are the same on every machine. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "sim/sim.h"

#include <stdio.h>
#include <string.h>

/* Group sizes. */
enum { SMALL = 8, MEDIUM = 64, LARGE = 200 };

/* Reported for a failed measurement; far above any real value. */
#define FAILED 1e9

/* One-way latency, round-trip time, timing resolution, and time for a group to become idle. */
#define LATENCY NEAP_MS(1)
#define RTT (2 * LATENCY)
#define RESOLUTION NEAP_US(20)
#define SETTLE_TIME NEAP_S(120)

static double metric(const struct bench_cluster *c, unsigned i, const char *layer, const char *attr)
{
  return bench_get_attr(c->channels[i], layer, attr);
}

/* Starts a coordinator, then joins all other members concurrently. Returns false on failure. */
static bool form_group(struct bench_cluster *c, const struct bench_load *load, unsigned members)
{
  struct neap_sim_options options = {.seed = 1};
  struct neap_sim_setting latency = {.name = "latency", .text = "1ms"};
  *c = (struct bench_cluster){.world = neap_sim_new(&options), .plan = bench_stack_spec(load)};
  bool ok = neap_sim_set(c->world, &latency, NULL, 0) == 0 && bench_cluster_join(c);
  if (ok) bench_cluster_run(c, NEAP_MS(1500));
  while (ok && c->count < members) ok = bench_cluster_join(c);
  return ok && bench_cluster_form(c);
}

/* ---- Duration of a view change ---- */

/* Runs until the views agree and returns the elapsed time in round trips. */
static double round_trips_to_agree(struct bench_cluster *c)
{
  uint64_t since = c->world->now;
  while (!bench_cluster_agrees(c) && c->world->now - since < NEAP_S(60))
    bench_cluster_step(c, RESOLUTION);
  return (double)(c->world->now - since) / RTT;
}

/* Adds a member and returns the round trips from its join request until all views agree. Timing
 * starts when the coordinator receives the request, so half a round trip is added. */
static double join(struct bench_cluster *c)
{
  double requests = metric(c, 0, "gms", "join_requests");
  if (!bench_cluster_join(c)) return 0;
  while (metric(c, 0, "gms", "join_requests") == requests) bench_cluster_step(c, RESOLUTION);
  return 0.5 + round_trips_to_agree(c);
}

static double leave(struct bench_cluster *c, unsigned i)
{
  neap_channel_leave(c->channels[i], NEAP_TIMEOUT_DEFAULT);
  c->present--;
  c->leaving = c->channels[i];
  double elapsed = round_trips_to_agree(c);
  bench_cluster_run(c, NEAP_S(1));
  c->present++;
  c->leaving = NULL;
  bench_cluster_remove(c, i);
  return elapsed;
}

/* Kills member `i` and times the view change from when member `coordinator` suspects it. */
static double crash(struct bench_cluster *c, unsigned i, unsigned coordinator)
{
  neap_sim_kill(c->world, c->channels[i]->name, true);
  bench_cluster_remove(c, i);
  c->has_suspected[coordinator] = false;
  while (!c->has_suspected[coordinator]) bench_cluster_step(c, RESOLUTION);
  return round_trips_to_agree(c);
}

void bench_report_view_round_trips(const struct bench_load *load)
{
  struct bench_cluster c;
  bool ok = form_group(&c, load, SMALL);
  if (ok) bench_cluster_run(&c, NEAP_S(5));
  struct bench_figure figures[] = {
    {"join", ok ? join(&c) : FAILED},
    {"leave", ok ? leave(&c, 4) : FAILED},
    {"crash", ok ? crash(&c, 5, 0) : FAILED},
    {"coordinator_leaves", ok ? leave(&c, 0) : FAILED},
    {"coordinator_crashes", ok ? crash(&c, 1, 2) : FAILED},
  };
  bench_print_figures(figures, 5);
  bench_cluster_free(&c);
}

/* ---- Traffic ---- */

static double bytes_sent(const struct bench_cluster *c, unsigned i)
{
  return metric(c, i, "udp", "bytes_sent");
}

/* Returns the bytes that the coordinator sends when the last `leavers` members leave together.
 * Counting stops before the view acks arrive. Clears *ok if the resulting view is wrong. */
static double leave_bytes(
  const struct bench_load *load, unsigned members, unsigned leavers, bool *ok)
{
  struct bench_cluster c;
  double result = 0;
  if (form_group(&c, load, members)) {
    bench_cluster_run(&c, NEAP_S(30));
    for (unsigned i = members - leavers; i < members; i++)
      neap_channel_leave(c.channels[i], NEAP_TIMEOUT_DEFAULT);
    bench_cluster_run(&c, RTT); /* The leavers first flush their messages. */
    double before = bytes_sent(&c, 0);
    bench_cluster_run(&c, RTT + LATENCY / 2);
    result = bytes_sent(&c, 0) - before;
    *ok &= metric(&c, 0, "gms", "members") == members - leavers;
  }
  bench_cluster_free(&c);
  return result;
}

void bench_report_view_bytes(const struct bench_load *load)
{
  bool ok = true;
  double few = leave_bytes(load, SMALL, 1, &ok), many = leave_bytes(load, MEDIUM, 1, &ok);
  double four = leave_bytes(load, MEDIUM, 4, &ok), sixteen = leave_bytes(load, MEDIUM, 16, &ok);
  struct bench_figure figures[] = {
    {"1_of_8", ok ? few : FAILED},
    {"1_of_64", ok ? many : FAILED},
    {"4_of_64", ok ? four : FAILED},
    {"16_of_64", ok ? sixteen : FAILED},
  };
  bench_print_figures(figures, 4);
}

/* Returns the mean bytes per minute that a member of an idle group sends. */
static double background(struct bench_cluster *c)
{
  double before = 0, after = 0;
  bench_cluster_run(c, SETTLE_TIME);
  for (unsigned i = 0; i < c->count; i++) before += bytes_sent(c, i);
  bench_cluster_run(c, NEAP_S(300));
  for (unsigned i = 0; i < c->count; i++) after += bytes_sent(c, i);
  return (after - before) / 5 / c->count;
}

void bench_report_scaling(const struct bench_load *load)
{
  static const unsigned counts[] = {SMALL, MEDIUM, LARGE};
  double idle_bytes[3] = {0}, seconds = 0, virtual = 0;
  for (unsigned k = 0; k < 3; k++) {
    struct bench_cluster c;
    double start = bench_cpu_now();
    bool ok = form_group(&c, load, counts[k]);
    seconds = ok ? bench_cpu_now() - start : FAILED;
    virtual = (double)c.world->now / 1e9;
    if (ok) idle_bytes[k] = background(&c);
    bench_cluster_free(&c);
  }
  struct bench_figure figures[] = {
    {"form_200_cpu_s", seconds},
    {"form_200_virtual_s", virtual},
    {"idle_bytes_per_min_8", idle_bytes[0]},
    {"idle_bytes_per_min_64", idle_bytes[1]},
    {"idle_bytes_per_min_200", idle_bytes[2]},
  };
  bench_print_figures(figures, 5);
}
