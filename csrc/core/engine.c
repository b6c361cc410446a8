/* The engine, which runs a stack in turns.
 *
 * Each layer has an up and a down mailbox, which queue its input items (batches and events). A turn
 * is a series of sweeps. Each sweep visits the non-empty mailboxes in three phases:
 *
 *   1. the up mailboxes, from the transport to the top layer;
 *   2. the mailbox of the stack's owner, normally the channel;
 *   3. the down mailboxes, from the top layer to the transport.
 *
 * Between sweeps, layers are told which messages the application has processed (core/receipt.h).
 * Deferred calls, which may change the list of layers, also run there (config/stack_edit.h).
 * When all mailboxes are empty, the layers' end_turn callbacks run. The turn ends when no work is
 * left, or when the work done reaches TURN_BUDGET.
 *
 * In a simulation, a breakpoint can suspend the turn before any item. The position is saved in
 * stack->sweep and the next call continues from there, so breakpoints do not alter a run. */

#include "core/stack.h"

#include "core/cork.h"
#include "core/custody.h"
#include "core/layer.h"

/* Number of queued batches and events that a stack processes in one turn before it yields to timers
 * and sockets. The value is a guess. */
enum { TURN_BUDGET = 4096 };

/* Maximum number of batches and events that a layer takes from its input queue before the next
 * layer runs. A small number moves a few batches through the whole stack while they are in the CPU
 * cache. */
enum { SWEEP_ITEMS = 2 };

/* Up to this many peers, even sampled checks run after every turn. */
enum { MAX_CHECKED_PEERS = 32 };

enum sweep_phase { PHASE_UP, PHASE_OWNER, PHASE_DOWN };

static void dispatch_batch(struct neap_layer *layer, struct neap_batch *batch, bool up)
{
  void (*handler)(struct neap_layer *, struct neap_batch *) =
    up ? layer->class->up : layer->class->down;
  if (handler)
    handler(layer, batch);
  else if (up)
    neap_pass_up(layer, batch);
  else
    neap_pass_down(layer, batch);
  NEAP_ASSERT(!batch->first); /* The handler must pass, store or free every message. */
}

void neap_event_forward_now(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_stack *stack = layer->stack;
  if (event->answered) neap_cork_on_answer(layer, event);
  if (up) {
    neap_mailbox_push_event(stack, neap_mailbox_above(layer), event);
  } else if (layer->position + 1u < stack->count) {
    neap_mailbox_push_event(stack, stack->layers[layer->position + 1]->down_box, event);
  } else if (event->query && !event->answered) {
    event->answered = event->unhandled = true;
    if (event->origin == layer && layer->class->event) {
      layer->class->event(layer, event, true);
      neap_event_release(event);
    } else {
      neap_event_forward_now(layer, event, true);
    }
  } else {
    neap_event_release(event);
  }
}

void neap_event_forward(struct neap_layer *layer, struct neap_event *event, bool up)
{
  if (!layer->custodian || !neap_custody_defer(layer, event, up))
    neap_event_forward_now(layer, event, up);
}

/* Shows an event that is not an answer to a layer. The engine may answer a query in its place. */
static enum neap_verdict handle_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  enum neap_verdict verdict = NEAP_PASS;
  if (layer->class->event) verdict = layer->class->event(layer, event, up);
  if (!layer->custodian || event->kind != NEAP_EVENT_GET_SEND_STATUS || !event->query)
    return verdict;
  bool has_answered = verdict == NEAP_ANSWER;
  if (neap_custody_answer_send_status(layer, &event->get_send_status, has_answered))
    return NEAP_ANSWER;
  return verdict;
}

static void dispatch_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  if (event->kind == NEAP_EVENT_UNBLOCK) neap_cork_on_unblock(layer);
  if (event->answered) { /* An answer is shown only to the layer that sent the query. */
    if (event->origin != layer) {
      neap_event_forward(layer, event, up);
      return;
    }
    if (layer->class->event) layer->class->event(layer, event, up);
    neap_event_release(event);
    return;
  }
  if (event->kind == NEAP_EVENT_VIEW && layer->view != event->view.view) {
    struct neap_view *previous = layer->view;
    layer->view = neap_view_ref(event->view.view);
    neap_view_note_arrivals(layer->view);
    if (previous) neap_view_unref(previous);
    layer->stack->collect_due = true;
  }
  enum neap_verdict verdict = handle_event(layer, event, up);
  if (verdict == NEAP_PASS) {
    neap_event_forward(layer, event, up);
  } else if (verdict == NEAP_ANSWER) {
    NEAP_ASSERT(event->query);
    event->answered = true;
    neap_event_forward(layer, event, !up);
  } else {
    neap_event_release(event);
  }
}

/* Tests the next batch or event in the queue `box` against the breakpoints. Returns false if the
 * stack must stop there. Otherwise traces the item and returns true. A batch that the user emptied
 * at a breakpoint is not traced. */
static bool observe_item(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up)
{
  const struct neap_observer *observer = stack->world->observer;
  if (stack->world->breakpoints && !stack->resuming &&
      observer->should_break(stack, layer, box, up))
    return false;
  stack->resuming = false;
  const struct neap_item *item = box->first;
  if (NEAP_TRACED(stack->world) && (item->is_event || item->batch.first))
    observer->item(stack, layer, item, up);
  return true;
}

/* Passes the next s->remaining batches and events of the current mailbox to its layer. Returns
 * false if a breakpoint interrupts this. */
static bool drain(struct neap_stack *stack, struct neap_sweep *s)
{
  struct neap_layer *layer = stack->layers[s->box / 2];
  struct neap_mailbox *box = &stack->boxes[s->box];
  bool up = s->phase == PHASE_UP;
  for (; s->remaining; s->remaining--, s->processed++) {
    if (NEAP_OBSERVED(stack->world) && !observe_item(stack, layer, box, up)) return false;
    struct neap_item *item = neap_mailbox_pop(stack, box);
    if (item->is_event)
      dispatch_event(layer, item->event, up);
    else if (item->batch.first)
      dispatch_batch(layer, &item->batch, up);
    neap_item_free(stack, item);
  }
  return true;
}

/* Passes the next s->remaining batches and events from the top layer to the stack's owner, normally
 * the channel. Returns false if a breakpoint interrupts this. */
static bool drain_top(struct neap_stack *stack, struct neap_sweep *s)
{
  for (; s->remaining; s->remaining--, s->processed++) {
    if (NEAP_OBSERVED(stack->world) && !observe_item(stack, NULL, &stack->top, true)) return false;
    struct neap_item *item = neap_mailbox_pop(stack, &stack->top);
    if (item->is_event) {
      if (item->event->query && !item->event->answered) { /* No layer answered; send it back. */
        item->event->answered = item->event->unhandled = true;
        neap_mailbox_push_event(stack, stack->layers[0]->down_box, item->event);
      } else {
        /* The answer to a layer's query gets here only if that layer has been removed. */
        if (!item->event->answered || !item->event->origin)
          stack->owner->ops->event(stack->owner, item->event);
        neap_event_release(item->event);
      }
    } else {
      stack->owner->ops->up(stack->owner, &item->batch);
      NEAP_ASSERT(!item->batch.first);
    }
    neap_item_free(stack, item);
  }
  return true;
}

/* Selects the even bits (0x5555...) of stack->nonempty_mask, which stand for the mailboxes of
 * upward traffic. */
#define UP_BOXES (UINT64_MAX / 3)

static void select_mailbox(struct neap_stack *stack, struct neap_sweep *s, unsigned index)
{
  uint32_t count = stack->boxes[index].count;
  s->box = (uint8_t)index;
  s->remaining = count < SWEEP_ITEMS ? count : SWEEP_ITEMS;
}

/* Completes the current sweep, one pass over all non-empty mailboxes, and resets `s` for the next.
 * Returns false if a breakpoint interrupts it. */
static bool sweep(struct neap_stack *stack, struct neap_sweep *s)
{
  uint64_t candidates;
  if (s->phase == PHASE_UP) {
    if (s->remaining && !drain(stack, s)) return false;
    while ((candidates = stack->nonempty_mask & UP_BOXES & s->unvisited)) {
      select_mailbox(stack, s, 63 - (unsigned)__builtin_clzll(candidates));
      s->unvisited = ((uint64_t)1 << s->box) - 1;
      if (!drain(stack, s)) return false;
    }
    s->phase = PHASE_OWNER;
    s->remaining = stack->top.count;
  }
  if (s->phase == PHASE_OWNER) {
    if (!drain_top(stack, s)) return false;
    s->phase = PHASE_DOWN;
    s->unvisited = UINT64_MAX;
  }
  if (s->remaining && !drain(stack, s)) return false;
  while ((candidates = stack->nonempty_mask & ~UP_BOXES & s->unvisited)) {
    select_mailbox(stack, s, (unsigned)__builtin_ctzll(candidates));
    s->unvisited = s->box == 63 ? 0 : UINT64_MAX << (s->box + 1);
    if (!drain(stack, s)) return false;
  }
  s->phase = PHASE_UP;
  s->unvisited = UINT64_MAX;
  return true;
}

/* Runs the first call that neap_layer_after_sweep() has scheduled. The call may rearrange the
 * layers, so any others wait for the end of the next sweep. */
static void run_after_sweep(struct neap_stack *stack)
{
  for (uint32_t i = 0; i < stack->count; i++) {
    struct neap_layer *layer = stack->layers[i];
    void (*callback)(struct neap_layer *) = layer->after_sweep;
    if (!callback) continue;
    layer->after_sweep = NULL;
    stack->in_sweep_call = true;
    callback(layer);
    stack->in_sweep_call = false;
    return;
  }
  stack->has_sweep_call = false;
}

/* Sets up a new turn (one bounded run of the stack), or restores the state of a turn that a
 * breakpoint suspended. */
static void begin_turn(struct neap_stack *stack)
{
  struct neap_world *world = stack->world;
  struct neap_sweep *s = &stack->sweep;
  stack->in_turn = true;
  stack->resuming = stack->suspended;
  if (stack->suspended) {
    /* Restore the flags saved at the breakpoint. They tell whether the interrupted work was only
     * periodic (background) activity. A send or similar request made during the stop cancels that
     * status. */
    world->background = s->background && !stack->foreground;
    stack->foreground = s->foreground;
  } else {
    stack->turns++;
    world->turn++;
    world->background = !stack->foreground;
    stack->foreground = false;
    *s = (struct neap_sweep){.unvisited = UINT64_MAX, .phase = PHASE_UP};
  }
}

/* Returns true if this turn checks the invariants. A check visits every peer, so with sampling, the
 * share of such turns falls with their number. A broken invariant usually stays broken. */
static bool is_check_due(const struct neap_stack *stack)
{
  uint32_t peers = stack->layers[stack->count - 1]->peers_capacity;
  return !stack->world->samples_checks || peers <= MAX_CHECKED_PEERS || stack->turns % peers == 0;
}

/* Cleans up after the layers have run: frees departed peers, checks invariants, and closes the
 * stack if that was requested meanwhile. Returns true if the stack must be scheduled again. */
static bool finish_turn(struct neap_stack *stack, bool work_left)
{
  struct neap_world *world = stack->world;
  if (stack->gate.backlog && !stack->layers[0]->down_box->first) neap_gate_clear_backlog(stack);
  if (!work_left && stack->collect_due) neap_peers_collect(stack);
  if (stack->removed && !stack->pending) neap_stack_free_removed(stack);
  /* Otherwise each idle member of a simulation would gradually fill a slab of its own. */
  if (stack->pools.body_slab && stack->pools.body_slab->refs == 1) {
    neap_slab_free(world, stack->pools.body_slab);
    stack->pools.body_slab = NULL;
  }
  /* Check invariants only if all queued work is done. If the stack is yielding early, the layers
   * have not sent their output, and their invariants may not hold yet. */
  if (world->checking && !work_left && !stack->closing && is_check_due(stack)) {
    if (stack->check)
      stack->check(stack);
    else
      neap_stack_check_invariants(stack);
  }
  stack->in_turn = false;
  if (work_left && !world->background) stack->foreground = true;
  world->background = false;
  if (!stack->closing) return work_left;
  neap_stack_close(stack);
  return false;
}

bool neap_stack_turn(struct neap_stack *stack)
{
  struct neap_sweep *s = &stack->sweep;
  if (stack->paused || stack->closed) return false;
  NEAP_ASSERT(!stack->in_turn);
  bool mid_sweep = stack->suspended, work_left = true;
  if (stack->owner) stack->owner->ops->sample(stack->owner);
  begin_turn(stack);
  stack->suspended = false;
  /* Process the layers' queues until they are empty or TURN_BUDGET items have been handled. A pass
   * that a breakpoint interrupted (mid_sweep) is always finished, so that breakpoints do not change
   * the order of processing. */
  while (mid_sweep || (work_left && s->processed < TURN_BUDGET && !stack->closing)) {
    if (stack->completions && !mid_sweep) neap_completions_notify(stack);
    if (stack->has_sweep_call && !mid_sweep) run_after_sweep(stack);
    if (!stack->pending && !mid_sweep) {
      for (uint32_t mask = stack->end_turn_mask; mask; mask &= mask - 1) {
        struct neap_layer *layer = stack->layers[__builtin_ctz(mask)];
        layer->class->end_turn(layer);
      }
      work_left = stack->pending || stack->completions || stack->has_sweep_call;
    }
    mid_sweep = false;
    if (!work_left || sweep(stack, s)) continue;
    s->background = stack->world->background;
    s->foreground = stack->foreground;
    stack->world->background = stack->in_turn = stack->foreground = false;
    return stack->suspended = true;
  }
  if (stack->world->now >= stack->malformed_due) neap_log_malformed(stack);
  stack->world->items += s->processed;
  return finish_turn(stack, work_left);
}

void neap_stack_ready(struct neap_stack *stack)
{
  if (stack->closed || stack->paused || !neap_list_empty(&stack->ready)) return;
  /* A running stack is rescheduled, if necessary, by the caller of neap_stack_turn(). */
  if (stack->in_turn) return;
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
  while (stack->parked) {
    /* `parked` lists the timers that expired during the pause, newest first. Reverse it, so that
     * they fire in their original order. */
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

/* Calls the event handlers from the layer at `position` on, until one answers. */
static bool ask(struct neap_stack *stack, const struct neap_layer *origin, int position,
  struct neap_event *query, bool up)
{
  uint32_t pending = stack->pending;
  enum neap_verdict verdict = NEAP_PASS;
  unsigned flags = neap_event_describe(query->kind)->flags;
  NEAP_ASSERT(flags & NEAP_EVF_QUERY && !(flags & NEAP_EVF_QUEUED));
  query->query = query->asked = true;
  query->origin = (struct neap_layer *)(uintptr_t)origin;
  for (int i = position; i >= 0 && i < (int)stack->count && verdict != NEAP_ANSWER;
    i += up ? -1 : 1) {
    struct neap_layer *layer = stack->layers[i];
    if (layer->open) verdict = handle_event(layer, query, up);
  }
  if (stack->pending > pending) neap_stack_ready(stack); /* A handler has sent something. */
  return verdict == NEAP_ANSWER;
}

bool neap_ask_up(const struct neap_layer *layer, struct neap_event *query)
{
  return ask(layer->stack, layer, layer->position - 1, query, true);
}

bool neap_ask_down(const struct neap_layer *layer, struct neap_event *query)
{
  return ask(layer->stack, layer, layer->position + 1, query, false);
}

bool neap_stack_ask_down(struct neap_stack *stack, struct neap_event *query)
{
  return ask(stack, NULL, 0, query, false);
}

void neap_stack_check_invariants(const struct neap_stack *stack)
{
  uint32_t pending = stack->top.count;
  for (uint32_t i = 0; i < stack->count; i++)
    pending += stack->layers[i]->up_box->count + stack->layers[i]->down_box->count;
  NEAP_ASSERT(pending == stack->pending && pending <= stack->pools.items_in_use);
  NEAP_ASSERT(!stack->completions == !stack->completions_last);
  for (uint32_t i = 0; i < stack->count; i++)
    if (stack->layers[i]->class->check) stack->layers[i]->class->check(stack->layers[i]);
  if (stack->owner) stack->owner->ops->check(stack->owner);
}
