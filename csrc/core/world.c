/* The scheduling code shared by the real event loop and the simulator. Stacks that have work queued
 * run in round-robin order, each for a bounded amount of work (a turn). */

#include "core/world.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/layer.h"
#include "core/msg_pool.h"

#include <inttypes.h>
#include <stdio.h>

/* Prints the seed, the time and the recent trace after a failed assertion. */
static void print_crash_context(void *context)
{
  const struct neap_world *world = context;
  char line[128];
  struct neap_text text = neap_text_of(line, sizeof line);
  neap_text_add(&text, "neap: world %s, seed %" PRIu64 ", turn %" PRIu64 ", %.6f s\n",
    world->class->name, world->seed, world->turn, (double)world->now / 1e9);
  fputs(line, stderr);
  if (world->observer) world->observer->assertion_failed(world);
}

void neap_world_init(struct neap_world *world, const struct neap_world_class *class,
  const struct neap_observer *observer, uint64_t seed)
{
  *world = (struct neap_world){.class = class, .observer = observer, .seed = seed};
  neap_random_seed(&world->random, seed);
  neap_link_init(&world->ready);
  neap_link_init(&world->stacks);
  neap_link_init(&world->busy);
  neap_link_init(&world->channels);
}

void neap_world_deinit(struct neap_world *world)
{
  while (!neap_list_empty(&world->stacks))
    neap_stack_close(NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link));
  if (world->observer) world->observer->world_closing(world);
  if (world->logger) {
    neap_logger_report_suppressed(world->logger, true);
    if (world->logger->virtual_time == &world->now) world->logger->virtual_time = NULL;
  }
  /* A buffer (slab) still in use means that a message or packet leaked. */
  NEAP_ASSERT(!world->slabs_in_use);
  neap_slab_trim(world, true);
  while (world->slabs) {
    struct neap_slab *slab = world->slabs;
    world->slabs = slab->next;
    free(slab);
  }
  neap_msg_pool_free_all(world->msg_pools);
  free(world->timers.heap.entries);
  neap_set_crash_hook(NULL, NULL);
}

void neap_world_free(struct neap_world *world)
{
  if (world) world->class->free(world);
}

bool neap_world_turn(struct neap_world *world)
{
  struct neap_stack *stack = NEAP_CONTAINER_OF(world->ready.next, struct neap_stack, ready);
  neap_link_remove(&stack->ready);
  neap_set_crash_hook(print_crash_context, world);
  bool work_left = neap_stack_turn(stack), suspended = work_left && stack->suspended;
  if (suspended) /* A stack stopped at a breakpoint must resume before any other. */
    neap_link_insert_before(world->ready.next, &stack->ready);
  else if (work_left)
    neap_stack_ready(stack);
  world->background = false;
  return !suspended;
}

void neap_world_turns(struct neap_world *world, unsigned turns)
{
  while (turns-- && !neap_list_empty(&world->ready)) neap_world_turn(world);
}

struct neap_timer *neap_world_due(const struct neap_world *world, uint64_t last_id)
{
  struct neap_timer *timer = neap_timers_first(&world->timers);
  return timer && timer->at <= world->now && timer->id <= last_id ? timer : NULL;
}

void neap_world_fire_timer(struct neap_world *world, struct neap_timer *timer)
{
  struct neap_layer *layer = timer->layer;
  struct neap_stack *stack = layer ? layer->stack : NULL;
  neap_set_crash_hook(print_crash_context, world);
  neap_timers_stop(&world->timers, timer);
  neap_slab_trim(world, false);
  if (stack && stack->paused) { /* The timer stays armed and fires when the stack resumes. */
    timer->armed = true;
    if (!timer->background_now) world->timers.foreground++;
    timer->parked = stack->parked;
    stack->parked = timer;
    return;
  }
  world->background = timer->background_now;
  if (layer && NEAP_TRACED(world)) world->observer->timer(world, layer);
  timer->fire(layer, timer);
  if (stack && !stack->closed) {
    if (!world->background) stack->foreground = true;
    neap_stack_ready(stack);
  }
  world->background = false;
}

void neap_world_fire(struct neap_world *world)
{
  struct neap_timer *timer;
  /* Ignore timers started from here on. Otherwise a timer that restarts itself with no delay would
   * keep this loop running forever. */
  uint64_t last_id = world->timers.next_id;
  while ((timer = neap_world_due(world, last_id))) neap_world_fire_timer(world, timer);
}

struct neap_file *neap_file_new(const char *name, uint32_t len)
{
  struct neap_file *file = neap_calloc(1, sizeof *file + len + 1);
  snprintf(file->name, sizeof file->name, "%s", name);
  file->len = len;
  return file;
}

void neap_files_free(struct neap_file *files)
{
  for (struct neap_file *next; files; files = next) {
    next = files->next;
    free(files);
  }
}
