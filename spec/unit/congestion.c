/* Tests the RTT estimator and each rule of the congestion controller. */

#include "unit.h"

#include "reliable/congestion.h"
#include "reliable/rtt.h"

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

enum { PACKET = 1000, WINDOW = 100 * PACKET, MAX_WINDOW = 1000 * PACKET, BASE_MS = 48 };

struct flow {
  struct neap_congestion c;
  enum neap_congestion_mode mode;
  uint64_t now;
  bool is_idle;
};

/* Returns a flow that has left slow start. */
static struct flow steady(enum neap_congestion_mode mode)
{
  return (struct flow){
    .c = {.window = WINDOW, .previous_window = WINDOW, .min_rtt = NEAP_MS(BASE_MS)}, .mode = mode};
}

/* Runs one round and returns the new window. */
static uint64_t run_round(struct flow *f, uint64_t rtt_ms, uint64_t loss_percent)
{
  uint64_t sent = f->c.previous_window, rtt = NEAP_MS(rtt_ms);
  f->now += rtt;
  neap_congestion_update(&f->c, &(struct neap_congestion_limits){f->mode, PACKET, MAX_WINDOW},
    &(struct neap_congestion_round){
      f->now, sent, sent * loss_percent / 100, rtt, rtt, !f->is_idle});
  return f->c.window;
}

void test_congestion(void)
{
  struct flow f = {.is_idle = true};
  neap_congestion_init(&f.c, PACKET);
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 10000);
  f.is_idle = false;
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 20000);
  NEAP_ASSERT(run_round(&f, 300, 0) == 21000); /* Delay only pauses slow start. */
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 42000);
  for (int i = 0; i < 10; i++) run_round(&f, BASE_MS, 0);
  NEAP_ASSERT(f.c.window == MAX_WINDOW);
  for (int i = 0; i < 30; i++) run_round(&f, BASE_MS, 70);
  NEAP_ASSERT(f.c.window == 4 * PACKET);
  for (int i = 0; i < 30; i++) run_round(&f, 2 * BASE_MS, 70);
  NEAP_ASSERT(f.c.window < PACKET); /* Only a full queue takes the window this low. */
  for (int i = 0; i < 4; i++) run_round(&f, BASE_MS, 0);
  NEAP_ASSERT(f.c.window >= 4 * PACKET);

  f = steady(NEAP_CONGESTION_AUTO); /* A busy host loses much less than a packet. */
  f.c.window = f.c.previous_window = 30 * PACKET;
  NEAP_ASSERT(run_round(&f, 2 * BASE_MS, 1) == 31 * PACKET);

  f = steady(NEAP_CONGESTION_AIMD); /* One overflow spans two rounds, and halves once. */
  NEAP_ASSERT(run_round(&f, BASE_MS, 1) == 50000);
  NEAP_ASSERT(run_round(&f, BASE_MS, 1) == 50000);
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 51000);

  f = steady(NEAP_CONGESTION_AUTO); /* Random loss. */
  NEAP_ASSERT(run_round(&f, BASE_MS, 10) == 113500);

  f = steady(NEAP_CONGESTION_AUTO); /* An overflow, then cautious growth. */
  NEAP_ASSERT(run_round(&f, 64, 10) == 68500);
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 69500);

  f = steady(NEAP_CONGESTION_AUTO); /* An outage, then slow start. */
  NEAP_ASSERT(run_round(&f, BASE_MS, 100) == 4000);
  NEAP_ASSERT(run_round(&f, BASE_MS, 0) == 8000);

  f = steady(NEAP_CONGESTION_AUTO); /* A deep queue is drained after a second. */
  for (int i = 0; i < 3; i++) run_round(&f, 10 * BASE_MS, 0);
  NEAP_ASSERT(f.c.window == 103000);
  NEAP_ASSERT(run_round(&f, 10 * BASE_MS, 0) == 10300);
  run_round(&f, BASE_MS, 0);
  NEAP_ASSERT(f.c.min_rtt == NEAP_MS(BASE_MS));

  f = steady(NEAP_CONGESTION_AUTO); /* One stall is not taken for a deep queue. */
  NEAP_ASSERT(run_round(&f, 5000, 0) == WINDOW + PACKET);

  f = steady(NEAP_CONGESTION_AUTO); /* A longer route is not mistaken for a queue for ever. */
  for (int i = 0; i < 60; i++) run_round(&f, 200, 1);
  NEAP_ASSERT(f.c.window > WINDOW);
}
