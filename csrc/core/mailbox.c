/* Mailboxes, and the functions with which layers pass messages and events to each other.
 *
 * Batches and events share one FIFO queue per layer and direction, so their order is preserved.
 * Consecutive batches are merged if they form one run (same sender and kind; see neap_same_run).
 * A batch skips the layers that have no work for it (enum neap_bypass).
 *
 * Invariants: every queued batch is a single run; stack->pending and stack->nonempty_mask reflect
 * the contents of the mailboxes. */

#include "base/alloc.h"
#include "core/cork.h"
#include "core/custody.h"
#include "core/layer.h"

/* Batches are merged up to this many messages. Larger batches do not improve throughput. */
enum { BATCH_MAX = 64 };

/* An event is freed instead of pooled while more than this many are in use. A joiner has one for
 * each member, a burst that does not recur. */
enum { EVENT_POOL_MAX = 16 };

/* ---- Mailboxes ---- */

/* Appends an empty item to a mailbox. The caller stores a batch or an event in it. */
static struct neap_item *append_item(struct neap_stack *stack, struct neap_mailbox *box)
{
  struct neap_item *item = stack->pools.items;
  if (item)
    stack->pools.items = item->next;
  else
    item = neap_malloc(sizeof *item);
  item->next = NULL;
  if (box->last)
    box->last->next = item;
  else
    box->first = item;
  box->last = item;
  box->count++;
  if (box != &stack->top) stack->nonempty_mask |= (uint64_t)1 << (box - stack->boxes);
  stack->pending++;
  stack->pools.items_in_use++;
  NEAP_ASSERT(stack->pools.items_in_use < NEAP_ITEMS_MAX);
  return item;
}

void neap_item_free(struct neap_stack *stack, struct neap_item *item)
{
  NEAP_ASSERT(stack->pools.items_in_use);
  stack->pools.items_in_use--;
  if (item->is_event && stack->pools.events_in_use-- > EVENT_POOL_MAX) {
    free(item->event);
  } else if (item->is_event) {
    item->event->next = stack->pools.events;
    stack->pools.events = item->event;
  }
  item->next = stack->pools.items;
  stack->pools.items = item;
}

struct neap_item *neap_mailbox_pop(struct neap_stack *stack, struct neap_mailbox *box)
{
  struct neap_item *item = box->first;
  if (!item) return NULL;
  box->first = item->next;
  if (!box->first) {
    box->last = NULL;
    if (box != &stack->top) stack->nonempty_mask &= ~((uint64_t)1 << (box - stack->boxes));
  }
  box->count--;
  stack->pending--;
  return item;
}

void neap_mailbox_move(struct neap_stack *stack, struct neap_mailbox *from, struct neap_mailbox *to)
{
  if (!from->first) return;
  if (to->last)
    to->last->next = from->first;
  else
    to->first = from->first;
  to->last = from->last;
  to->count += from->count;
  *from = (struct neap_mailbox){0};
  stack->nonempty_mask &= ~((uint64_t)1 << (from - stack->boxes));
  if (to != &stack->top) stack->nonempty_mask |= (uint64_t)1 << (to - stack->boxes);
}

void neap_mailbox_push_batch(
  struct neap_stack *stack, struct neap_mailbox *box, struct neap_batch *batch)
{
  struct neap_item *last = box->last;
  if (last && !last->is_event && last->batch.count + batch->count <= BATCH_MAX &&
      neap_same_run(last->batch.last, batch->first)) {
    neap_batch_append(&last->batch, batch);
    return;
  }
  struct neap_item *item = append_item(stack, box);
  item->is_event = false;
  item->batch = *batch;
  *batch = (struct neap_batch){0};
}

void neap_stack_down_msg(struct neap_stack *stack, struct neap_msg *m)
{
  struct neap_mailbox *box = stack->layers[0]->down_box;
  struct neap_item *last = box->last;
  stack->foreground = true;
  if (last && !last->is_event && last->batch.count < BATCH_MAX &&
      neap_same_run(last->batch.last, m)) {
    struct neap_batch *run = &last->batch;
    run->last = run->last->next = m;
    run->count++;
    run->bytes += m->len;
    return; /* The mailbox was not empty, so the stack is already scheduled to run. */
  }
  struct neap_batch batch = {0};
  neap_batch_push(&batch, m);
  neap_mailbox_push_batch(stack, box, &batch);
  neap_stack_ready(stack);
}

void neap_mailbox_push_event(
  struct neap_stack *stack, struct neap_mailbox *box, const struct neap_event *event)
{
  struct neap_item *item = append_item(stack, box);
  struct neap_event *copy = stack->pools.events;
  if (copy)
    stack->pools.events = copy->next;
  else
    copy = neap_malloc(sizeof *copy);
  stack->pools.events_in_use++;
  *copy = *event;
  copy->next = NULL;
  item->is_event = true;
  item->event = copy;
}

/* ---- Passing messages and events ---- */

struct neap_mailbox *neap_mailbox_above(const struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  return layer->position ? stack->layers[layer->position - 1]->up_box : &stack->top;
}

/* Returns the down mailbox of the next layer below, or NULL for the bottom layer. */
static struct neap_mailbox *box_below(const struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  if (layer->position + 1u == stack->count) return NULL;
  return stack->layers[layer->position + 1]->down_box;
}

/* True if batches must not skip the layers that have no work for them. That is the default while
 * tracing, so that a trace shows each batch at every layer. */
#define BYPASS_OFF(world) (NEAP_TRACED(world) && !(world)->direct)

/* Returns true if a batch has both multicasts and unicasts. Such a batch must not skip any layer,
 * because the layers to skip are chosen from its first message. */
static inline bool has_mcast_and_ucast(const struct neap_batch *batch)
{
  if (!batch->mixed) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to != !batch->first->to) return true;
  return false;
}

/* Returns the input queue of the nearest layer above `layer` that must see the batch. A layer is
 * skipped if it allows that, its queue is empty and the batch has none of its headers. */
static struct neap_mailbox *route_up(const struct neap_layer *layer, const struct neap_batch *batch)
{
  struct neap_stack *stack = layer->stack;
  uint8_t flag = batch->first->to ? NEAP_BYPASS_UP_UCAST : NEAP_BYPASS_UP_MCAST;
  if (batch->stray || has_mcast_and_ucast(batch) || BYPASS_OFF(stack->world))
    return neap_mailbox_above(layer);
  for (uint32_t i = layer->position; i--;) {
    const struct neap_layer *next = stack->layers[i];
    bool handles =
      !(next->class->bypass & flag) || next->bypass_disabled || batch->hdr_mask & next->hdr_mask;
    if (handles || next->up_box->first) return next->up_box;
  }
  return &stack->top;
}

/* Returns the mailbox of the nearest layer below `layer` that must see the batch, or NULL. */
static struct neap_mailbox *route_down(
  const struct neap_layer *layer, const struct neap_batch *batch)
{
  struct neap_stack *stack = layer->stack;
  uint8_t flag = batch->first->to ? NEAP_BYPASS_DOWN_UCAST : NEAP_BYPASS_DOWN_MCAST;
  if (has_mcast_and_ucast(batch) || BYPASS_OFF(stack->world)) return box_below(layer);
  for (uint32_t i = layer->position + 1u; i < stack->count; i++) {
    const struct neap_layer *next = stack->layers[i];
    bool handles = next->class->down && !(next->class->bypass & flag);
    if (handles || next->down_box->first) return next->down_box;
  }
  return NULL;
}

/* Drops the messages whose next header belongs to a protocol that this stack lacks (NEAP_STRAY).
 * The layers above `layer` would misinterpret those messages. */
static void drop_strays(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_batch keep = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->marks & NEAP_STRAY && layer->position <= neap_stray_limit(&layer->stack->registry, m)) {
      layer->stack->strays++;
      neap_msg_free(m);
    } else {
      neap_batch_push(&keep, m);
    }
  }
  *batch = keep;
}

/* Moves a batch into a mailbox, splitting it into runs: batches whose messages have the same
 * sender, are all multicasts or all unicasts, and are all regular or all OOB. */
static void push_runs(struct neap_stack *stack, struct neap_mailbox *box, struct neap_batch *batch)
{
  if (!batch->mixed) {
    neap_mailbox_push_batch(stack, box, batch);
    return;
  }
  struct neap_batch run = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (run.last && !neap_same_run(run.last, m)) neap_mailbox_push_batch(stack, box, &run);
    neap_batch_push(&run, m);
  }
  neap_mailbox_push_batch(stack, box, &run);
}

static inline void pass_up(struct neap_layer *layer, struct neap_batch *batch)
{
  if (batch->stray) drop_strays(layer, batch);
  if (!batch->first) return;
  if (NEAP_TRACED(layer->stack->world)) layer->stack->world->observer->output(layer, batch, true);
  push_runs(layer->stack, route_up(layer, batch), batch);
}

static inline void pass_down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (layer->cork) neap_cork_filter(layer, batch);
  if (!batch->first) return;
  if (NEAP_TRACED(layer->stack->world)) layer->stack->world->observer->output(layer, batch, false);
  struct neap_mailbox *box = route_down(layer, batch);
  NEAP_ASSERT(box); /* The bottom layer must transmit messages instead of passing them down. */
  push_runs(layer->stack, box, batch);
}

void neap_pass_released(struct neap_layer *layer, struct neap_batch *batch, bool up)
{
  if (up)
    pass_up(layer, batch);
  else
    pass_down(layer, batch);
}

void neap_pass_up(struct neap_layer *layer, struct neap_batch *batch)
{
  if (layer->custodian)
    neap_custody_pass(layer, batch, true);
  else
    pass_up(layer, batch);
}

void neap_pass_down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (layer->custodian)
    neap_custody_pass(layer, batch, false);
  else
    pass_down(layer, batch);
}

void neap_pass_up_msg(struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_batch batch = {0};
  neap_batch_push(&batch, m);
  neap_pass_up(layer, &batch);
}

void neap_pass_down_msg(struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_batch batch = {0};
  neap_batch_push(&batch, m);
  neap_pass_down(layer, &batch);
}

void neap_drop_msg(struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_stack *stack = layer->stack;
  if (NEAP_TRACED(stack->world) || (stack->owner && NEAP_BUFFERED(stack)))
    stack->world->observer->dropped(layer, m);
  if (!m->custody && m->refs == 1) /* Otherwise its record or a send window has the charge. */
    neap_gate_refund(stack, layer->position + 1u, m->to, m->charge, m->charge_count);
  neap_msg_free(m);
}

void neap_event_up(struct neap_layer *layer, struct neap_event *event)
{
  event->origin = layer;
  if (layer->custodian && neap_custody_defer(layer, event, true)) return;
  neap_mailbox_push_event(layer->stack, neap_mailbox_above(layer), event);
  neap_stack_ready(layer->stack);
}

void neap_event_down(struct neap_layer *layer, struct neap_event *event)
{
  struct neap_mailbox *box = box_below(layer);
  event->origin = layer;
  if (layer->custodian && neap_custody_defer(layer, event, false)) return;
  if (!box && event->query) { /* No layer is below, so return the query unanswered. */
    event->answered = event->unhandled = true;
    box = layer->up_box;
  }
  if (box)
    neap_mailbox_push_event(layer->stack, box, event);
  else
    neap_event_release(event);
  neap_stack_ready(layer->stack);
}

void neap_query_up(struct neap_layer *layer, struct neap_event *event)
{
  event->query = true;
  neap_event_up(layer, event);
}

void neap_query_down(struct neap_layer *layer, struct neap_event *event)
{
  event->query = true;
  neap_event_down(layer, event);
}
