/* shuffle: reorders messages, for testing (compare SHUFFLE in JGroups).
 *
 * In each direction, the layer collects selected messages until it has the configured number or
 * max_time expires, and then passes them on in random order. A seed reproduces the order.
 *
 *     up = 4      1 2 3 4 5 6   ->   3 1 4 2   and, after max_time,   6 5
 *
 * A view is not delayed, and releases all messages collected before it. */

#include "layers/fault/selector.h"

struct shuffle {
  struct neap_layer layer;
  uint64_t up, down, max_time, declare_breaks; /* params */
  char *when;
  uint64_t shuffled, batches; /* counters */
  struct neap_selector selector;
  struct neap_delay_queue up_queue, down_queue;
};

#define AT(member) offsetof(struct shuffle, member)
static const struct neap_attr shuffle_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "messages", 0, 2, NEAP_DELAY_QUEUE_MAX, .or_zero = true,
    .live = NEAP_NOW,
    .doc = "Number of incoming messages to collect and release in random order; 0 disables it."},
  {NEAP_PARAM, "down", AT(down), "messages", 0, 2, NEAP_DELAY_QUEUE_MAX, .or_zero = true,
    .live = NEAP_NOW,
    .doc = "Number of outgoing messages to collect and release in random order; 0 disables it."},
  {NEAP_PARAM, "max_time", AT(max_time), "ns", NEAP_MS(10), NEAP_US(1), NEAP_S(600),
    .live = NEAP_NOW,
    .doc = "Maximum time to collect messages for shuffling. After it, the collected messages are "
           "released even if there are fewer than the `up` or `down` parameter asks for."},
  NEAP_FAULT_ATTR_WHEN(struct shuffle),
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct shuffle),
  {NEAP_GAUGE, "buffered_up", AT(up_queue.buffered), "messages",
    .doc = "Number of incoming messages collected for the next shuffled batch."},
  {NEAP_GAUGE, "buffered_down", AT(down_queue.buffered), "messages",
    .doc = "Number of outgoing messages collected for the next shuffled batch."},
  {NEAP_COUNTER, "shuffled", AT(shuffled), "messages",
    .doc = "Number of messages released in random order."},
  {NEAP_COUNTER, "batches", AT(batches), "batches", .doc = "Number of shuffled batches released."},
  {NEAP_END},
};

/* Passes all queued messages to the next layer. They leave in random order, because each was queued
 * with a random sort key. */
static void release_shuffled(struct neap_delay_queue *queue)
{
  struct shuffle *s = (struct shuffle *)queue->layer;
  s->shuffled += queue->heap.count;
  s->batches += queue->heap.count != 0;
  neap_delay_queue_release_all(queue);
}

/* Sets how many messages are shuffled together. If that many are queued, passes them on first. */
static void resize(struct shuffle *s, struct neap_delay_queue *queue, uint64_t size)
{
  if (queue->heap.count >= size) release_shuffled(queue);
  neap_delay_queue_resize(queue, size ? (uint32_t)size : 1);
}

static int shuffle_open(struct neap_layer *layer, struct neap_error *err)
{
  struct shuffle *s = (struct shuffle *)layer;
  neap_delay_queue_open(&s->up_queue, layer, true, release_shuffled);
  neap_delay_queue_open(&s->down_queue, layer, false, release_shuffled);
  resize(s, &s->up_queue, s->up);
  resize(s, &s->down_queue, s->down);
  return neap_selector_open(layer, &s->selector, s->when, err);
}

static void collect(
  struct shuffle *s, struct neap_delay_queue *queue, struct neap_batch *batch, uint64_t size)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!size) { /* The layer is disabled in this direction. */
    neap_delay_queue_pass(queue, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (!neap_selector_match(&s->layer, &s->selector, m, queue->up)) {
      neap_batch_push(&out, m);
      continue;
    }
    neap_delay_queue_push(queue, m, neap_random_next(&s->layer.stack->random), s->max_time);
    if (queue->heap.count < size) continue;
    neap_delay_queue_pass(queue, &out);
    release_shuffled(queue);
  }
  neap_delay_queue_pass(queue, &out);
}

static void shuffle_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct shuffle *s = (struct shuffle *)layer;
  collect(s, &s->down_queue, batch, s->down);
}

static void shuffle_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct shuffle *s = (struct shuffle *)layer;
  collect(s, &s->up_queue, batch, s->up);
}

static enum neap_verdict shuffle_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct shuffle *s = (struct shuffle *)layer;
  if (event->kind == NEAP_EVENT_VIEW) release_shuffled(up ? &s->up_queue : &s->down_queue);
  return NEAP_PASS;
}

static void shuffle_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct shuffle *s = (struct shuffle *)layer;
  if (attr->at == AT(when)) neap_selector_set(layer, &s->selector, s->when);
  if (attr->at == AT(up)) resize(s, &s->up_queue, s->up);
  if (attr->at == AT(down)) resize(s, &s->down_queue, s->down);
}

static void shuffle_removing(struct neap_layer *layer)
{
  struct shuffle *s = (struct shuffle *)layer;
  release_shuffled(&s->up_queue);
  release_shuffled(&s->down_queue);
}

static void shuffle_close(struct neap_layer *layer)
{
  struct shuffle *s = (struct shuffle *)layer;
  neap_delay_queue_close(&s->up_queue);
  neap_delay_queue_close(&s->down_queue);
  neap_selector_free(&s->selector);
}

static void shuffle_check(const struct neap_layer *layer)
{
  const struct shuffle *s = (const struct shuffle *)layer;
  neap_delay_queue_check(&s->up_queue);
  neap_delay_queue_check(&s->down_queue);
  NEAP_ASSERT(s->up ? s->up_queue.buffered < s->up : !s->up_queue.buffered);
}

const struct neap_class neap_shuffle = {
  .name = "shuffle",
  .doc = "Reorders messages at random, for testing.",
  .traits = NEAP_INJECTS_FAULTS,
  .breaks =
    "mcast_fifo(declare_breaks=true) ucast_fifo(declare_breaks=true) total(declare_breaks=true) "
    "sync(declare_breaks=true)",
  .size = sizeof(struct shuffle),
  .attrs = shuffle_attrs,
  .open = shuffle_open,
  .down = shuffle_down,
  .up = shuffle_up,
  .event = shuffle_event,
  .validate = neap_selector_validate,
  .changed = shuffle_changed,
  .removing = shuffle_removing,
  .close = shuffle_close,
  .check = shuffle_check,
};
