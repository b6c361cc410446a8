/* Tests of stopping the timers of a layer or a stack, and of progress timers. */

#include "unit.h"

enum { TIMERS = 300 };

static void never_fires(struct neap_layer *layer, struct neap_timer *timer)
{
  NEAP_ASSERT(!layer && !timer);
}

void test_timer(void)
{
  for (uint64_t seed = 1; seed <= 50; seed++) {
    struct fixture p;
    struct neap_timer timers[TIMERS] = {0};
    fixture_open(&p, seed);
    struct neap_layer other = {.stack = p.stack};
    for (unsigned i = 0; i < TIMERS; i++) {
      struct neap_layer *layer = neap_random_bool(&p.world.random, 0.5) ? p.layer : &other;
      neap_timer_init(layer, &timers[i], never_fires);
      neap_timer_start(layer, &timers[i], neap_random_below(&p.world.random, 20));
    }
    neap_stack_pause(p.stack);
    neap_world_fire(&p.world); /* Parks those without a delay. */
    NEAP_ASSERT(p.stack->parked);
    neap_timers_stop_all(p.stack, &other);
    for (unsigned i = 0; i < TIMERS; i++)
      NEAP_ASSERT(timers[i].armed == (timers[i].layer == p.layer));
    fixture_close(&p);
    for (unsigned i = 0; i < TIMERS; i++) NEAP_ASSERT(!timers[i].armed);
  }
}

static uint64_t progress, expired_at;

static uint64_t read_progress(struct neap_layer *layer, struct neap_timer *timer)
{
  return progress;
}

static void record_expiry(struct neap_layer *layer, struct neap_timer *timer)
{
  NEAP_ASSERT(!expired_at && !timer->armed);
  expired_at = timer->world->now;
}

/* Returns how long a timer takes to expire, or 0 if it does not. For the first `moving` ns, there
 * is progress, which is dated `ahead` ns into the future. */
static uint64_t time_to_expiry(
  struct neap_progress_timer *t, uint64_t timeout, uint64_t moving, uint64_t ahead)
{
  struct neap_world *world = t->stack->world;
  uint64_t began = world->now;
  expired_at = 0;
  neap_progress_timer_start(t, 5); /* The next start replaces this one. */
  neap_progress_timer_start(t, timeout);
  while (++world->now < began + 1000) {
    if (world->now <= began + moving) progress = neap_stack_now(t->stack) + ahead;
    neap_world_fire(world);
  }
  return expired_at ? expired_at - began : 0;
}

void test_progress_timer(void)
{
  struct fixture p;
  struct neap_progress_timer t;
  fixture_open(&p, 1);
  neap_progress_timer_init(&t, p.stack, p.layer, read_progress, record_expiry);
  NEAP_ASSERT(time_to_expiry(&t, 100, 0, 0) == 100);
  NEAP_ASSERT(time_to_expiry(&t, 100, 350, 0) == 450);
  NEAP_ASSERT(time_to_expiry(&t, 100, 0, 0) == 100); /* Progress before the start is irrelevant. */
  NEAP_ASSERT(time_to_expiry(&t, 100, 50, 300) == 450);
  NEAP_ASSERT(time_to_expiry(&t, UINT64_MAX, 0, 0) == 0);
  NEAP_ASSERT(time_to_expiry(&t, 0, 0, 0) == 0);

  neap_progress_timer_init(&t, p.stack, NULL, NULL, record_expiry);
  NEAP_ASSERT(time_to_expiry(&t, 100, 350, 0) == 100);

  struct neap_clock fast = {.since = p.world.now, .reading = p.world.now, .rate = 2};
  p.stack->clock = &fast;
  neap_progress_timer_init(&t, p.stack, NULL, read_progress, record_expiry);
  NEAP_ASSERT(time_to_expiry(&t, 100, 350, 0) == 400);
  p.stack->clock = NULL;
  fixture_close(&p);
}
