/* Tests the RTT estimator and each rule of the congestion controller. */

#include "unit.h"

#include "base/minmax.h"
#include "reliable/congestion.h"
#include "reliable/rtt.h"

#include <math.h>

void test_rtt(void)
{
  struct neap_rtt rtt = {0};
  NEAP_ASSERT(neap_rtt_timeout(&rtt, 77) == 77);
  neap_rtt_sample(&rtt, 8000);
  NEAP_ASSERT(neap_rtt_timeout(&rtt, 77) == 24000);
  for (int i = 0; i < 50; i++) neap_rtt_sample(&rtt, 8000);
  NEAP_ASSERT(neap_rtt_timeout(&rtt, 77) == 16000);
  neap_rtt_sample(&rtt, UINT64_MAX); /* A stall. */
  NEAP_ASSERT(rtt.smoothed == 11000);
  neap_rtt_sample(&rtt, 1000);
  NEAP_ASSERT(rtt.smoothed == 6000);

  rtt = (struct neap_rtt){0};
  neap_rtt_sample(&rtt, 0);
  for (int i = 0; i < 100; i++) neap_rtt_sample(&rtt, NEAP_MS(50));
  NEAP_ASSERT(rtt.smoothed > NEAP_MS(49) && rtt.smoothed <= NEAP_MS(50));
}

enum { PACKET = 1000, MAX_PACKETS = 2000 };

/* A sender on a path with a given RTT and loss. */
struct flow {
  struct neap_congestion c;
  double tolerance, loss;
  uint64_t now, rtt_ms;
  bool is_idle;
};

/* Runs some round trips. Returns the new window in packets. */
static double run(struct flow *f, unsigned rounds)
{
  enum { REPORTS = 8 }; /* Per round trip. */
  while (rounds--) {
    uint64_t sent = f->c.window / REPORTS, rtt = NEAP_MS(f->rtt_ms);
    for (int i = 0; i < REPORTS; i++) {
      f->now += rtt / REPORTS;
      struct neap_path_sample sample = {.now = f->now,
        .sent_at = f->now - rtt,
        .bytes = sent,
        .loss = {(double)sent, (double)sent * f->loss},
        .rtt = rtt,
        .packet_size = PACKET,
        .max_window = MAX_PACKETS * PACKET,
        .follows_silence = f->loss >= 1,
        .may_grow = !f->is_idle};
      neap_congestion_update(&f->c, &sample, f->tolerance);
    }
  }
  return (double)f->c.window / PACKET;
}

static bool is_near(double value, double expected)
{
  return fabs(value - expected) < 0.02 * expected;
}

/* Returns a flow whose window has doubled six times. */
static struct flow new_flow(double tolerance)
{
  struct flow f = {.tolerance = tolerance, .rtt_ms = 200, .now = NEAP_S(100)};
  neap_congestion_init(&f.c, PACKET);
  NEAP_ASSERT(is_near(run(&f, 6), 640));
  return f;
}

/* Runs one round trip with `loss`. Returns the factor by which the window has changed. */
static double lose(struct flow *f, double loss)
{
  double before = run(f, 0);
  f->loss = loss;
  double after = run(f, 1);
  f->loss = 0;
  return after / before;
}

static void test_cubic(void)
{
  struct flow f = new_flow(0);
  NEAP_ASSERT(is_near(lose(&f, 0.02), 0.5));
  double w_max = run(&f, 80), k = cbrt(w_max * 0.3 / 0.4);
  NEAP_ASSERT(is_near(lose(&f, 0.02), 0.7));
  for (int t = 1; t < 20; t++) { /* RFC 9438, figure 1. */
    double window = run(&f, 5);
    NEAP_ASSERT(is_near(window, w_max + 0.4 * pow(t - k, 3)));
    f.is_idle = true;
    NEAP_ASSERT(is_near(run(&f, 50), window));
    f.is_idle = false;
  }
  NEAP_ASSERT(is_near(run(&f, 100), MAX_PACKETS));

  lose(&f, 1); /* Slow start follows an outage. */
  NEAP_ASSERT(is_near(run(&f, 0), 10) && run(&f, 4) > 100);
}

void test_congestion(void)
{
  test_cubic();

  struct flow f = new_flow(0.08);
  f.loss = 0.07;
  NEAP_ASSERT(is_near(run(&f, 100), MAX_PACKETS) && !f.c.reduced_at);
  f.loss = 0.3; /* Loss above the tolerance is never accepted, however long it lasts. */
  NEAP_ASSERT(run(&f, 10000) < 4 && is_near(f.c.excess.fraction, 0.3));
  f.tolerance = 0.4;
  NEAP_ASSERT(is_near(run(&f, 200), MAX_PACKETS) && !f.c.excess.since);

  f = new_flow(0.08); /* A queue slows the start, and makes any loss count. */
  f.rtt_ms = 300;
  run(&f, 1);
  NEAP_ASSERT(is_near(lose(&f, 0), 1.25));
  NEAP_ASSERT(is_near(lose(&f, 0.01), 0.5));

  f = new_flow(0.08); /* A long delay counts without loss, until it is taken for the route. */
  f.rtt_ms = 800;
  NEAP_ASSERT(run(&f, 5) < 320);
  NEAP_ASSERT(is_near(run(&f, 50), MAX_PACKETS));
}
