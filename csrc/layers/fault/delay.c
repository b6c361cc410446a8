/* delay: delays messages, for testing (compare DELAY in JGroups).
 *
 * Each selected message is queued for the time configured for its direction, or for a uniformly
 * random part of it. For example, if messages 1, 2 and 3 get delays of 4, 9 and 6 ms:
 *
 *     ordered = true     1 at 4 ms, 2 at 9 ms, 3 at 9 ms
 *     ordered = false    1 at 4 ms, 3 at 6 ms, 2 at 9 ms
 *
 * No message is lost: a full queue releases the message that is due next. A view is not delayed,
 * and releases all messages queued before it. The events of a flush overtake the queues, so even an
 * ordered delay breaks virtual synchrony. */

#include "layers/fault/selector.h"

struct delay {
  struct neap_layer layer;
  uint64_t up, down; /* params */
  uint64_t randomize, ordered, max_queued, declare_breaks;
  char *when;
  uint64_t delayed, released_early; /* counters */
  struct neap_selector selector;
  struct neap_delay_queue up_queue, down_queue;
};

#define AT(member) offsetof(struct delay, member)
static const struct neap_attr delay_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "ns", 0, NEAP_US(1), NEAP_S(600), .or_zero = true, .live = NEAP_NOW,
    .doc = "Delay added to incoming messages; 0 disables it. A change does not affect queued "
           "messages."},
  {NEAP_PARAM, "down", AT(down), "ns", 0, NEAP_US(1), NEAP_S(600), .or_zero = true,
    .live = NEAP_NOW,
    .doc = "Delay added to outgoing messages; 0 disables it. A change does not affect queued "
           "messages."},
  {NEAP_PARAM, "randomize", AT(randomize), "", 0, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Delay each message by a uniformly random time between 0 and the configured delay."},
  {NEAP_PARAM, "ordered", AT(ordered), "", 1, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Preserve message order: no message overtakes a delayed one, even if it is not "
           "delayed itself."},
  {NEAP_PARAM, "max_queued", AT(max_queued), "messages", 1024, 1, NEAP_DELAY_QUEUE_MAX,
    .live = NEAP_NOW,
    .doc = "Maximum number of delayed messages per direction. When the queue is full, the "
           "message that is due next is released early."},
  NEAP_FAULT_ATTR_WHEN(struct delay),
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct delay),
  {NEAP_GAUGE, "buffered_up", AT(up_queue.buffered), "messages",
    .doc = "Number of incoming messages currently being delayed."},
  {NEAP_GAUGE, "buffered_down", AT(down_queue.buffered), "messages",
    .doc = "Number of outgoing messages currently being delayed."},
  {NEAP_COUNTER, "delayed", AT(delayed), "messages",
    .doc = "Number of messages that this layer has delayed."},
  {NEAP_COUNTER, "released_early", AT(released_early), "messages",
    .doc = "Number of messages released before their delay expired because the queue had reached "
           "`max_queued`."},
  {NEAP_END},
};

/* Passes on the messages that are due and schedules the timer for the next one. */
static void release_due(struct neap_delay_queue *queue)
{
  struct delay *d = (struct delay *)queue->layer;
  struct neap_batch out = {0};
  uint64_t now = neap_now(&d->layer);
  neap_delay_queue_pop(queue, now, UINT32_MAX, &out);
  neap_delay_queue_pass(queue, &out);
  neap_delay_queue_schedule(queue, neap_delay_queue_min_key(queue) - now);
}

static void resize(struct delay *d, struct neap_delay_queue *queue)
{
  if (queue->heap.count > d->max_queued) d->released_early += queue->heap.count - d->max_queued;
  neap_delay_queue_resize(queue, (uint32_t)d->max_queued);
}

static int delay_open(struct neap_layer *layer, struct neap_error *err)
{
  struct delay *d = (struct delay *)layer;
  neap_delay_queue_open(&d->up_queue, layer, true, release_due);
  neap_delay_queue_open(&d->down_queue, layer, false, release_due);
  resize(d, &d->up_queue);
  resize(d, &d->down_queue);
  return neap_selector_open(layer, &d->selector, d->when, err);
}

static void enqueue(
  struct delay *d, struct neap_delay_queue *queue, struct neap_msg *m, uint64_t delay)
{
  uint64_t now = neap_now(&d->layer), due_time = now + delay;
  struct neap_batch out = {0};
  if (d->ordered && queue->heap.count && due_time < queue->max_key) due_time = queue->max_key;
  if (queue->heap.count == queue->capacity) {
    neap_delay_queue_pop(queue, UINT64_MAX, 1, &out);
    d->released_early++;
    neap_delay_queue_pass(queue, &out);
  }
  neap_delay_queue_push(queue, m, due_time, due_time - now);
}

static void delay_batch(
  struct delay *d, struct neap_delay_queue *queue, struct neap_batch *batch, uint64_t max_delay)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!max_delay && !queue->heap.count) { /* The layer is disabled in this direction. */
    neap_delay_queue_pass(queue, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    uint64_t delay =
      max_delay && neap_selector_match(&d->layer, &d->selector, m, queue->up) ? max_delay : 0;
    d->delayed += delay != 0;
    if (delay && d->randomize) delay = neap_layer_random(&d->layer, max_delay + 1);
    if (!delay && (!d->ordered || !queue->heap.count)) {
      neap_batch_push(&out, m);
      continue;
    }
    /* If the queue is full, enqueue() passes a message on at once. Pass on the undelayed messages
     * in `out` first, so that they are not overtaken. */
    neap_delay_queue_pass(queue, &out);
    enqueue(d, queue, m, delay);
  }
  neap_delay_queue_pass(queue, &out);
}

static void delay_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct delay *d = (struct delay *)layer;
  delay_batch(d, &d->down_queue, batch, d->down);
}

static void delay_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct delay *d = (struct delay *)layer;
  delay_batch(d, &d->up_queue, batch, d->up);
}

static enum neap_verdict delay_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct delay *d = (struct delay *)layer;
  if (event->kind == NEAP_EVENT_VIEW)
    neap_delay_queue_release_all(up ? &d->up_queue : &d->down_queue);
  return NEAP_PASS;
}

static void delay_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct delay *d = (struct delay *)layer;
  if (attr->at == AT(when)) neap_selector_set(layer, &d->selector, d->when);
  if (attr->at != AT(max_queued)) return;
  resize(d, &d->up_queue);
  resize(d, &d->down_queue);
}

static void delay_removing(struct neap_layer *layer)
{
  struct delay *d = (struct delay *)layer;
  neap_delay_queue_release_all(&d->up_queue);
  neap_delay_queue_release_all(&d->down_queue);
}

static void delay_close(struct neap_layer *layer)
{
  struct delay *d = (struct delay *)layer;
  neap_delay_queue_close(&d->up_queue);
  neap_delay_queue_close(&d->down_queue);
  neap_selector_free(&d->selector);
}

static void delay_check(const struct neap_layer *layer)
{
  const struct delay *d = (const struct delay *)layer;
  neap_delay_queue_check(&d->up_queue);
  neap_delay_queue_check(&d->down_queue);
}

const struct neap_class neap_delay = {
  .name = "delay",
  .doc = "Delays messages by a fixed or random time, for testing.",
  .traits = NEAP_INJECTS_FAULTS,
  .breaks =
    "mcast_fifo(ordered=false,declare_breaks=true) ucast_fifo(ordered=false,declare_breaks=true) "
    "total(ordered=false,declare_breaks=true) sync(declare_breaks=true)",
  .size = sizeof(struct delay),
  .attrs = delay_attrs,
  .open = delay_open,
  .down = delay_down,
  .up = delay_up,
  .event = delay_event,
  .validate = neap_selector_validate,
  .changed = delay_changed,
  .removing = delay_removing,
  .close = delay_close,
  .check = delay_check,
};
