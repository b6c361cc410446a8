/* The engine: one turn of one stack.
 *
 *      sweep up                      sweep down
 *      layers[n-1] ... layers[0]     layers[0] ... layers[n-1]
 *      rising boxes, channel last    falling boxes
 *
 * and again until nothing is left or the budget is used up; between sweeps the owners of receipts
 * hear what moved.  When it is still, layers send what they collected and departed peers go.
 *
 * In a simulation it may stop before any item (debug/breakpoint.h).  How far it has come stands in
 * `sweep`, and the next turn of this stack is what is left of this one: having stopped makes no
 * difference. */

#include "core/stack.h"

#include "core/layer.h"

/* Mailbox items per turn; the rest goes on after timers and sockets had their chance. */
enum { TURN_BUDGET = 4096 };

/* Mailbox items of one box per sweep: with batches of 64 these are some hundred kilobytes. */
enum { SWEEP_ITEMS = 2 };

enum { RISES, TOP, FALLS }; /* where a sweep is */

static void pass_batch(struct neap_layer *layer, struct neap_batch *batch, bool up)
{
  void (*handler)(struct neap_layer *, struct neap_batch *) =
    up ? layer->class->up : layer->class->down;
  if (!handler)
    (up ? neap_pass_up : neap_pass_down)(layer, batch);
  else
    handler(layer, batch);
  NEAP_ASSERT(!batch->first); /* Each message was passed, kept or freed. */
}

/* Sends a dealt-with event on, from where this layer stands. */
static void forward(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_stack *stack = layer->stack;
  if (up) {
    neap_mailbox_push_event(
      stack, layer->position ? stack->layers[layer->position - 1]->up_box : &stack->top, event);
  } else if (layer->position + 1u < stack->count) {
    neap_mailbox_push_event(stack, stack->layers[layer->position + 1]->down_box, event);
  } else if (event->query && !event->answered) {
    event->answered = event->unhandled = true;
    if (event->origin == layer && layer->class->event) {
      layer->class->event(layer, event, true);
      neap_event_drop(event);
    } else {
      forward(layer, event, true);
    }
  } else {
    neap_event_drop(event);
  }
}

static void pass_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  enum neap_verdict verdict = NEAP_PASS;
  if (event->answered) { /* On its way back: it concerns nobody but who asked. */
    if (event->origin != layer) {
      forward(layer, event, up);
      return;
    }
    if (layer->class->event) layer->class->event(layer, event, up);
    neap_event_drop(event);
    return;
  }
  if (event->kind == NEAP_EVENT_VIEW && layer->view != event->view.view) {
    struct neap_view *before = layer->view;
    layer->view = neap_view_ref(event->view.view);
    if (before) neap_view_unref(before);
    layer->stack->collect_due = true;
  }
  if (layer->class->event) verdict = layer->class->event(layer, event, up);
  if (verdict == NEAP_PASS) {
    forward(layer, event, up);
  } else if (verdict == NEAP_ANSWER) {
    NEAP_ASSERT(event->query);
    event->answered = true;
    forward(layer, event, !up);
  } else {
    neap_event_drop(event);
  }
}

/* May the first item of the box go into the layer?  Not if time stops before it; and there is none
 * left in a batch that was taken out while time stood still. */
static bool enters(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up)
{
  const struct neap_observer *observer = stack->world->observer;
  if (stack->world->stops && !stack->resuming && observer->should_break(stack, layer, box, up))
    return false;
  stack->resuming = false;
  const struct neap_item *item = box->first;
  if (NEAP_TRACED(stack->world) && (item->is_event || item->batch.first))
    observer->item(stack, layer, item, up);
  return true;
}

/* Works off what lay in the box when we came, a few items at most: the layers after this one get
 * them while they are warm, and a long queue does not pass the whole cache layer by layer.  False:
 * it stands. */
static bool drain(struct neap_stack *stack, struct neap_sweep *s)
{
  struct neap_layer *layer = stack->layers[s->box / 2];
  struct neap_mailbox *box = &stack->boxes[s->box];
  bool up = s->phase == RISES;
  for (; s->remaining; s->remaining--, s->processed++) {
    if (NEAP_OBSERVED(stack->world) && !enters(stack, layer, box, up)) return false;
    struct neap_item *item = neap_mailbox_pop(stack, box);
    if (item->is_event)
      pass_event(layer, item->event, up);
    else if (item->batch.first)
      pass_batch(layer, &item->batch, up);
    neap_item_free(stack, item);
  }
  return true;
}

static bool drain_top(struct neap_stack *stack, struct neap_sweep *s)
{
  for (; s->remaining; s->remaining--, s->processed++) {
    if (NEAP_OBSERVED(stack->world) && !enters(stack, NULL, &stack->top, true)) return false;
    struct neap_item *item = neap_mailbox_pop(stack, &stack->top);
    if (item->is_event) {
      if (item->event->query && !item->event->answered) { /* Nobody above answers. */
        item->event->answered = item->event->unhandled = true;
        neap_mailbox_push_event(stack, stack->layers[0]->down_box, item->event);
      } else {
        stack->owner->ops->event(stack->owner, item->event);
        neap_event_drop(item->event);
      }
    } else {
      stack->owner->ops->up(stack->owner, &item->batch);
      NEAP_ASSERT(!item->batch.first);
    }
    neap_item_free(stack, item);
  }
  return true;
}

/* Rising mailboxes have even places in `boxes`, the highest layer the lowest. */
#define RISING (UINT64_MAX / 3)

static void visit(struct neap_stack *stack, struct neap_sweep *s, unsigned at)
{
  uint32_t count = stack->boxes[at].count;
  s->box = (uint8_t)at;
  s->remaining = count < SWEEP_ITEMS ? count : SWEEP_ITEMS;
}

/* Goes on with a sweep; where it is done the next one begins.  False: it stands. */
static bool sweep(struct neap_stack *stack, struct neap_sweep *s)
{
  uint64_t full;
  if (s->phase == RISES) {
    if (s->remaining && !drain(stack, s)) return false;
    while ((full = stack->nonempty_mask & RISING & s->unvisited)) {
      visit(stack, s, 63 - (unsigned)__builtin_clzll(full));
      s->unvisited = ((uint64_t)1 << s->box) - 1;
      if (!drain(stack, s)) return false;
    }
    s->phase = TOP;
    s->remaining = stack->top.count;
  }
  if (s->phase == TOP) {
    if (!drain_top(stack, s)) return false;
    s->phase = FALLS;
    s->unvisited = UINT64_MAX;
  }
  if (s->remaining && !drain(stack, s)) return false;
  while ((full = stack->nonempty_mask & ~RISING & s->unvisited)) {
    visit(stack, s, (unsigned)__builtin_ctzll(full));
    s->unvisited = s->box == 63 ? 0 : UINT64_MAX << (s->box + 1);
    if (!drain(stack, s)) return false;
  }
  s->phase = RISES;
  s->unvisited = UINT64_MAX;
  return true;
}

/* A new turn, or the rest of one that stands: then the sweep comes first. */
static void begin(struct neap_stack *stack)
{
  struct neap_world *world = stack->world;
  struct neap_sweep *s = &stack->sweep;
  stack->turning = true;
  stack->resuming = stack->suspended;
  if (stack->suspended) { /* What came meanwhile from outside is more than background work. */
    world->background = s->background && !stack->foreground;
    stack->foreground = s->foreground;
  } else {
    stack->turns++;
    world->turn++;
    world->background = !stack->foreground;
    stack->foreground = false;
    *s = (struct neap_sweep){.unvisited = UINT64_MAX, .phase = RISES};
  }
}

/* True: something is left to do. */
static bool end(struct neap_stack *stack, bool left)
{
  struct neap_world *world = stack->world;
  if (!left && stack->collect_due) neap_peers_collect(stack);
  /* A turn that used up its budget goes on: what layers collected has not left yet. */
  if (world->checking && !left && !stack->closing) neap_stack_check_invariants(stack);
  stack->turning = false;
  if (left && !world->background) stack->foreground = true;
  world->background = false;
  if (!stack->closing) return left;
  neap_stack_close(stack);
  return false;
}

bool neap_stack_turn(struct neap_stack *stack)
{
  struct neap_sweep *s = &stack->sweep;
  if (stack->paused || stack->closed) return false;
  NEAP_ASSERT(!stack->turning);
  bool stands = stack->suspended, left = true;
  begin(stack);
  stack->suspended = false;
  /* Until it was seen to be still: what is collected leaves only then.  A sweep comes to its end,
   * whatever it was stopped at. */
  while (stands || (left && s->processed < TURN_BUDGET && !stack->closing)) {
    if (stack->completions && !stands) neap_completions_notify(stack);
    if (!stack->pending && !stands) {
      for (uint32_t left_still = stack->end_turn_mask; left_still; left_still &= left_still - 1) {
        struct neap_layer *layer = stack->layers[__builtin_ctz(left_still)];
        layer->class->end_turn(layer);
      }
      left = stack->pending || stack->completions;
    }
    stands = false;
    if (!left || sweep(stack, s)) continue;
    s->background = stack->world->background;
    s->foreground = stack->foreground;
    stack->world->background = stack->turning = stack->foreground = false;
    return stack->suspended = true;
  }
  return end(stack, left);
}

void neap_stack_ready(struct neap_stack *stack)
{
  if (stack->closed || stack->paused || !neap_list_empty(&stack->ready)) return;
  if (stack->turning) return; /* Whoever runs the turn asks whether something is left. */
  neap_link_insert_before(&stack->world->ready, &stack->ready);
  if (stack->world->class->wake) stack->world->class->wake(stack->world);
}

void neap_stack_pause(struct neap_stack *stack)
{
  stack->paused = true;
  neap_link_remove(&stack->ready);
}

void neap_stack_resume(struct neap_stack *stack)
{
  stack->paused = false;
  struct neap_timer *first = NULL;
  while (stack->parked) { /* Parking put the latest first; they come due in the order they had. */
    struct neap_timer *timer = stack->parked;
    stack->parked = timer->parked;
    timer->parked = first;
    first = timer;
  }
  while (first) {
    struct neap_timer *timer = first;
    first = timer->parked;
    timer->armed = false;
    if (!timer->background_now) stack->world->timers.foreground--;
    neap_timers_start(&stack->world->timers, timer, stack->world->now);
  }
  neap_stack_ready(stack);
}

void neap_stack_event_down(struct neap_stack *stack, struct neap_event *event)
{
  stack->foreground = true;
  event->origin = NULL;
  neap_mailbox_push_event(stack, stack->layers[0]->down_box, event);
  neap_stack_ready(stack);
}

void neap_stack_check_invariants(const struct neap_stack *stack)
{
  uint32_t pending = stack->top.count;
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_layer *layer = stack->layers[i];
    pending += layer->up_box->count + layer->down_box->count;
    if (layer->class->check) layer->class->check(layer);
  }
  NEAP_ASSERT(pending == stack->pending && pending <= stack->items_out);
  NEAP_ASSERT(!stack->completions == !stack->completions_last);
  if (stack->owner) stack->owner->ops->check(stack->owner);
}
