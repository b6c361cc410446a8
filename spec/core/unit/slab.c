/* Tests of the free list of large slabs. */

#include "unit.h"

static uint64_t pooled_bytes(const struct neap_world *world)
{
  uint64_t bytes = 0;
  for (const struct neap_slab *slab = world->large_slabs; slab; slab = slab->next)
    bytes += slab->size;
  return bytes;
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
}

static void fire_timer_after(struct neap_world *world, uint64_t delay)
{
  struct neap_timer timer = {.world = world, .fire = on_timer};
  world->now += delay;
  neap_timers_start(&world->timers, &timer, world->now);
  neap_world_fire_timer(world, &timer);
}

void test_slab(void)
{
  static struct fixture fixture;
  struct neap_world *world = &fixture.world;
  fixture_open(&fixture, 1);

  struct neap_slab *first = neap_slab_new(world, 1000000);
  first->used = 1000000;
  neap_slab_free(world, first);
  NEAP_ASSERT(pooled_bytes(world) >= 1000000);
  struct neap_slab *similar = neap_slab_new(world, 990000);
  NEAP_ASSERT(similar == first && !similar->used && !pooled_bytes(world));
  neap_slab_free(world, similar);

  for (int i = 0; i < 300; i++) {
    uint32_t size = NEAP_SLAB_BYTES + (uint32_t)neap_random_below(&world->random, 1 << (i % 27));
    struct neap_slab *slab = neap_slab_new(world, size);
    NEAP_ASSERT(slab->size >= size && slab->size <= size + size / 4);
    slab->at[slab->size - 1] = 0;
    neap_slab_free(world, slab);
    NEAP_ASSERT(pooled_bytes(world) <= 32 << 20);
  }

  fire_timer_after(world, NEAP_MS(500));
  NEAP_ASSERT(pooled_bytes(world));
  fire_timer_after(world, NEAP_MS(500));
  NEAP_ASSERT(!pooled_bytes(world));

  neap_slab_free(world, neap_slab_new(world, 1000000));
  fixture_close(&fixture);
  NEAP_ASSERT(!pooled_bytes(world));
}
