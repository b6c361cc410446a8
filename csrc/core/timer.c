/* The timer queue: a binary min-heap ordered by (expiry time, id). Each timer stores its heap
 * index, so starting and stopping both take logarithmic time. */

#include "core/timer.h"

#include "base/minmax.h"
#include "core/layer.h"

static void set_heap_index(void *item, uint32_t index)
{
  struct neap_timer *timer = item;
  timer->heap_index = index;
}

void neap_timers_start(struct neap_timers *timers, struct neap_timer *timer, uint64_t at)
{
  if (timer->armed) neap_timers_stop(timers, timer);
  timer->at = at;
  timer->id = ++timers->next_id;
  timer->armed = true;
  if (!timer->background_now) timers->foreground++;
  neap_heap_push(&timers->heap, (struct neap_heap_entry){at, timer->id, timer}, set_heap_index);
}

void neap_timers_move(struct neap_timers *timers, struct neap_timer *timer, uint64_t at)
{
  timer->at = at;
  neap_heap_remove(&timers->heap, timer->heap_index, set_heap_index);
  neap_heap_push(&timers->heap, (struct neap_heap_entry){at, timer->id, timer}, set_heap_index);
}

/* Removes a timer from the list of timers that expired while its stack was paused. */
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
  if (timer->heap_index)
    neap_heap_remove(&timers->heap, timer->heap_index, set_heap_index);
  else
    unpark(timer);
  timer->heap_index = 0;
}

struct neap_timer *neap_timers_first(const struct neap_timers *timers)
{
  return timers->heap.count ? timers->heap.entries[1].item : NULL;
}

/* Returns base + span, or UINT64_MAX (never) if that is out of range. */
static uint64_t add_span(uint64_t base, double span)
{
  return span < 0x1p62 ? base + (uint64_t)span : UINT64_MAX;
}

uint64_t neap_clock_read(const struct neap_clock *clock, uint64_t at)
{
  if (!clock || at == UINT64_MAX) return at;
  return add_span(
    clock->reading, at > clock->since ? (double)(at - clock->since) * clock->rate : 0);
}

uint64_t neap_clock_when(const struct neap_clock *clock, uint64_t reading)
{
  if (!clock || reading == UINT64_MAX) return reading;
  if (reading <= clock->reading) return clock->since;
  uint64_t at = add_span(clock->since, (double)(reading - clock->reading) / clock->rate);
  while (neap_clock_read(clock, at) < reading) at++; /* Rounding must not make a timer early. */
  return at;
}

uint64_t neap_timer_due(const struct neap_timer *timer)
{
  return neap_clock_read(timer->layer->stack->clock, timer->at);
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

/* Starts `timer` to expire `delay` ns after the time `from` on the clock of `stack`. */
static void start_from(
  struct neap_stack *stack, struct neap_timer *timer, uint64_t from, uint64_t delay)
{
  struct neap_world *world = stack->world;
  uint64_t due = from + delay < from ? UINT64_MAX : from + delay;
  uint64_t at = neap_max(neap_clock_when(stack->clock, due), world->now);
  neap_timers_stop(&world->timers, timer);
  timer->background_now = timer->background || world->background;
  neap_timers_start(&world->timers, timer, at);
}

void neap_timer_start(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  start_from(layer->stack, timer, neap_now(layer), delay);
}

void neap_timer_reduce(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  if (!timer->armed || neap_timer_due(timer) > neap_now(layer) + delay)
    neap_timer_start(layer, timer, delay);
}

void neap_timer_promote(struct neap_timer *timer)
{
  if (!timer->armed || !timer->background_now) return;
  timer->background_now = false;
  timer->world->timers.foreground++;
}

void neap_timer_stop(struct neap_timer *timer)
{
  if (timer->armed) neap_timers_stop(&timer->world->timers, timer);
}

static void on_progress_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_progress_timer *t = NEAP_CONTAINER_OF(timer, struct neap_progress_timer, timer);
  uint64_t progress_at = t->progress_at ? t->progress_at(layer, timer) : 0;
  if (progress_at + t->timeout > neap_stack_now(t->stack))
    start_from(t->stack, timer, progress_at, t->timeout);
  else
    t->expire(layer, timer);
}

void neap_progress_timer_init(struct neap_progress_timer *t, struct neap_stack *stack,
  struct neap_layer *layer, neap_progress_fn *progress_at, neap_timer_fn *expire)
{
  *t = (struct neap_progress_timer){.stack = stack, .progress_at = progress_at, .expire = expire};
  t->timer = (struct neap_timer){.world = stack->world, .layer = layer, .fire = on_progress_due};
}

void neap_progress_timer_start(struct neap_progress_timer *t, uint64_t timeout)
{
  neap_timer_stop(&t->timer);
  t->timeout = timeout;
  if (timeout) start_from(t->stack, &t->timer, neap_stack_now(t->stack), timeout);
}

static bool belongs_to(
  const struct neap_timer *timer, const struct neap_stack *stack, const struct neap_layer *layer)
{
  return layer ? timer->layer == layer : timer->layer && timer->layer->stack == stack;
}

void neap_timers_stop_all(struct neap_stack *stack, const struct neap_layer *layer)
{
  struct neap_timers *timers = &stack->world->timers;
  /* Backwards, because stopping a timer then moves no unvisited one past index i. */
  for (uint32_t i = timers->heap.count; i; i--)
    while (i <= timers->heap.count && belongs_to(timers->heap.entries[i].item, stack, layer))
      neap_timers_stop(timers, timers->heap.entries[i].item);
  for (struct neap_timer *timer = stack->parked, *next; timer; timer = next) {
    next = timer->parked;
    if (belongs_to(timer, stack, layer)) neap_timers_stop(timers, timer);
  }
}
