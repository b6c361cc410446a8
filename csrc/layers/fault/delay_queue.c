/* A binary min-heap of delayed messages; see selector.h. The caller gives each message a sort key,
 * such as its release time. Messages with equal keys leave in arrival order. */

#include "layers/fault/selector.h"

#include <stdlib.h>

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_delay_queue *queue = NEAP_CONTAINER_OF(timer, struct neap_delay_queue, timer);
  queue->release(queue);
}

static void on_background_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_delay_queue *queue =
    NEAP_CONTAINER_OF(timer, struct neap_delay_queue, background_timer);
  queue->release(queue);
}

/* Initializes a queue, for incoming messages if `up` is set and for outgoing ones otherwise. Call
 * neap_delay_queue_resize before queueing messages. `release` is called when a message's delay has
 * passed, and should pass on the messages that are due. */
void neap_delay_queue_open(struct neap_delay_queue *queue, struct neap_layer *layer, bool up,
  void (*release)(struct neap_delay_queue *queue))
{
  *queue = (struct neap_delay_queue){.layer = layer, .up = up, .release = release};
  neap_timer_init(layer, &queue->timer, on_timer);
  neap_timer_init_background(layer, &queue->background_timer, on_background_timer);
}

/* Sets the capacity, 1 to NEAP_DELAY_QUEUE_MAX. Messages that no longer fit are taken from the
 * front of the queue and passed to the next layer. */
void neap_delay_queue_resize(struct neap_delay_queue *queue, uint32_t capacity)
{
  struct neap_batch out = {0};
  NEAP_ASSERT(capacity && capacity <= NEAP_DELAY_QUEUE_MAX);
  if (queue->heap.count > capacity)
    neap_delay_queue_pop(queue, UINT64_MAX, queue->heap.count - capacity, &out);
  neap_delay_queue_pass(queue, &out);
  queue->capacity = capacity;
}

/* Queues m, taking ownership, and makes the queue's timer fire within `delay` ns. Messages leave in
 * ascending order of `key`, such as a due time or a random number. The queue must not be full. */
void neap_delay_queue_push(
  struct neap_delay_queue *queue, struct neap_msg *m, uint64_t key, uint64_t delay)
{
  NEAP_ASSERT(queue->heap.count < queue->capacity);
  neap_heap_push(&queue->heap, (struct neap_heap_entry){key, queue->next_id++, m}, NULL);
  queue->buffered = queue->heap.count;
  if (key > queue->max_key) queue->max_key = key;
  neap_delay_queue_schedule(queue, delay);
}

/* Returns the sort key of the next message to be released, or UINT64_MAX if the queue is empty. In
 * the delay layer, the key is the time at which the message is due. */
uint64_t neap_delay_queue_min_key(const struct neap_delay_queue *queue)
{
  return queue->heap.count ? queue->heap.entries[1].key : UINT64_MAX;
}

/* Moves up to max_count messages whose sort key is at most `until` to `out`, lowest key first. The
 * key is the due time in the delay layer, and a random number in the shuffle layer. */
void neap_delay_queue_pop(
  struct neap_delay_queue *queue, uint64_t until, uint32_t max_count, struct neap_batch *out)
{
  for (; max_count && queue->heap.count && queue->heap.entries[1].key <= until; max_count--)
    neap_batch_push(out, neap_heap_remove(&queue->heap, 1, NULL));
  queue->buffered = queue->heap.count;
}

/* Passes the messages of `out` up the stack if the queue is for incoming messages, or else down. */
void neap_delay_queue_pass(struct neap_delay_queue *queue, struct neap_batch *out)
{
  if (queue->up)
    neap_pass_up(queue->layer, out);
  else
    neap_pass_down(queue->layer, out);
}

/* Passes all queued messages to the next layer at once, in queue order, and stops the timers. */
void neap_delay_queue_release_all(struct neap_delay_queue *queue)
{
  struct neap_batch out = {0};
  neap_delay_queue_pop(queue, UINT64_MAX, UINT32_MAX, &out);
  neap_delay_queue_pass(queue, &out);
  neap_timer_stop(&queue->timer);
  neap_timer_stop(&queue->background_timer);
}

/* Arms the timer that releases queued messages, so that it fires within `delay` ns. Does nothing if
 * the queue is empty. */
void neap_delay_queue_schedule(struct neap_delay_queue *queue, uint64_t delay)
{
  if (!queue->heap.count) return;
  bool is_background = neap_world_of(queue->layer)->background;
  neap_timer_reduce(queue->layer, is_background ? &queue->background_timer : &queue->timer, delay);
}

/* Frees the queued messages and the heap. */
void neap_delay_queue_close(struct neap_delay_queue *queue)
{
  while (queue->heap.count) neap_msg_free(neap_heap_remove(&queue->heap, 1, NULL));
  free(queue->heap.entries);
  queue->heap = (struct neap_heap){0};
}

/* Asserts the heap order, the capacity and that a timer runs if messages are queued. */
void neap_delay_queue_check(const struct neap_delay_queue *queue)
{
  NEAP_ASSERT(queue->heap.count <= queue->capacity && queue->buffered == queue->heap.count);
  NEAP_ASSERT(!queue->heap.count || queue->timer.armed || queue->background_timer.armed);
  for (uint32_t i = 2; i <= queue->heap.count; i++)
    NEAP_ASSERT(!neap_heap_before(&queue->heap.entries[i], &queue->heap.entries[i / 2]));
}
