#include "core/timer.h"

#include "base/array.h"
#include "core/layer.h"

#include <stdlib.h>

static bool before(const struct neap_timer *a, const struct neap_timer *b)
{
  return a->at < b->at || (a->at == b->at && a->id < b->id);
}

static void set(struct neap_timers *timers, uint32_t place, struct neap_timer *timer)
{
  timers->heap[place] = timer;
  timer->heap_index = place;
}

static void rise(struct neap_timers *timers, struct neap_timer *timer)
{
  uint32_t place = timer->heap_index;
  while (place > 1 && before(timer, timers->heap[place / 2])) {
    set(timers, place, timers->heap[place / 2]);
    place /= 2;
  }
  set(timers, place, timer);
}

static void sink(struct neap_timers *timers, struct neap_timer *timer)
{
  uint32_t place = timer->heap_index;
  for (;;) {
    uint32_t child = 2 * place;
    if (child > timers->count) break;
    if (child < timers->count && before(timers->heap[child + 1], timers->heap[child])) child++;
    if (!before(timers->heap[child], timer)) break;
    set(timers, place, timers->heap[child]);
    place = child;
  }
  set(timers, place, timer);
}

void neap_timers_start(struct neap_timers *timers, struct neap_timer *timer, uint64_t at)
{
  if (timer->armed) neap_timers_stop(timers, timer);
  NEAP_ARRAY_RESERVE(timers->heap, timers->capacity, timers->count + 2);
  timer->at = at;
  timer->id = ++timers->next_id;
  timer->armed = true;
  if (!timer->background_now) timers->foreground++;
  set(timers, ++timers->count, timer);
  rise(timers, timer);
}

/* Takes a timer off the list of those that wait for a paused member. */
static void unpark(struct neap_timer *timer)
{
  struct neap_timer **at = &timer->layer->stack->parked;
  while (*at != timer) at = &(*at)->parked;
  *at = timer->parked;
}

void neap_timers_stop(struct neap_timers *timers, struct neap_timer *timer)
{
  if (!timer->armed) return;
  timer->armed = false;
  if (!timer->background_now) timers->foreground--;
  uint32_t place = timer->heap_index;
  timer->heap_index = 0;
  if (!place) {
    unpark(timer);
    return;
  }
  struct neap_timer *last = timers->heap[timers->count--];
  if (last == timer) return;
  set(timers, place, last);
  rise(timers, last);
  sink(timers, last);
}

struct neap_timer *neap_timers_first(const struct neap_timers *timers)
{
  return timers->count ? timers->heap[1] : NULL;
}

void neap_timer_init(struct neap_layer *layer, struct neap_timer *timer, neap_timer_fn *fire)
{
  NEAP_ASSERT(!timer->armed);
  *timer = (struct neap_timer){.layer = layer, .fire = fire, .world = layer->stack->world};
}

void neap_timer_init_background(
  struct neap_layer *layer, struct neap_timer *timer, neap_timer_fn *fire)
{
  neap_timer_init(layer, timer, fire);
  timer->background = true;
}

void neap_timer_start(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  struct neap_world *world = layer->stack->world;
  uint64_t at = world->now + delay;
  neap_timers_stop(&world->timers, timer);
  timer->background_now = timer->background || world->background;
  neap_timers_start(&world->timers, timer, at < world->now ? UINT64_MAX : at);
}

void neap_timer_reduce(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  if (!timer->armed || timer->at > neap_now(layer) + delay) neap_timer_start(layer, timer, delay);
}

void neap_timer_stop(struct neap_timer *timer)
{
  if (timer->armed) neap_timers_stop(&timer->world->timers, timer);
}
