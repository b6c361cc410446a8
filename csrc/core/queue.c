/* The queue for deferred messages and events; see queue.h. */

#include "core/queue.h"

#include "base/alloc.h"
#include "core/layer.h"

/* The check runs after every turn, so it does not walk a longer queue than this. A wrong total
 * still shows when the queue has shrunk. */
enum { MAX_CHECKED = 64 };

/* Inserts an empty item after `previous`, or at the front if that is NULL. */
static struct neap_queue_item *insert_item(struct neap_queue *q, struct neap_queue_item *previous)
{
  struct neap_queue_item **link = previous ? &previous->next : &q->first;
  struct neap_queue_item *item = neap_calloc(1, sizeof *item);
  item->next = *link;
  *link = item;
  if (!item->next) q->last = item;
  return item;
}

static void add_message(struct neap_queue *q, struct neap_queue_item *item, struct neap_msg *m)
{
  if (neap_msg_is_reliable(m))
    q->blocked_flags |= m->to ? NEAP_EVF_AFTER_UCASTS_UP : NEAP_EVF_AFTER_MCASTS_UP;
  q->messages++;
  q->bytes += m->len;
  neap_batch_push(&item->batch, m);
}

void neap_queue_push(struct neap_queue *q, struct neap_msg *m)
{
  if (!q->last || !q->last->batch.first || q->last->is_ahead) insert_item(q, q->last);
  add_message(q, q->last, m);
}

void neap_queue_push_ahead(struct neap_queue *q, struct neap_msg *m)
{
  if (!q->first || !q->first->is_ahead) insert_item(q, NULL)->is_ahead = true;
  add_message(q, q->first, m);
}

void neap_queue_push_event(struct neap_queue *q, const struct neap_event *event)
{
  insert_item(q, q->last)->event = neap_event_copy(event);
  q->events++;
}

bool neap_queue_defer(struct neap_queue *q, const struct neap_event *event)
{
  if (!q->first) return false;
  /* A `stored` event may precede its unicast, but not the event that opens the connection. */
  bool must_wait = event->kind == NEAP_EVENT_STORED
                     ? event->stored.msg->to && q->events
                     : neap_event_describe(event->kind)->flags & q->blocked_flags;
  if (must_wait) neap_queue_push_event(q, event);
  return must_wait;
}

/* Unlinks the first item, which the caller then owns. */
static struct neap_queue_item *pop(struct neap_queue *q)
{
  struct neap_queue_item *item = q->first;
  q->first = item->next;
  q->events -= !item->batch.first;
  q->messages -= item->batch.count;
  for (const struct neap_msg *m = item->batch.first; m; m = m->next) q->bytes -= m->len;
  if (q->first) return item;
  q->last = NULL;
  q->blocked_flags = 0;
  return item;
}

void neap_queue_pass_first(
  struct neap_queue *q, struct neap_layer *layer, neap_queue_deliver_fn *deliver)
{
  struct neap_queue_item *item = pop(q);
  if (item->batch.first) {
    deliver(layer, &item->batch);
  } else if (item->event.query) {
    neap_event_forward(layer, &item->event, true);
    neap_stack_ready(layer->stack);
  } else {
    neap_event_up(layer, &item->event);
  }
  free(item);
}

struct neap_event neap_queue_take_event(struct neap_queue *q)
{
  struct neap_queue_item *item = pop(q);
  struct neap_event event = item->event;
  free(item);
  return event;
}

struct neap_batch neap_queue_take_batch(struct neap_queue *q)
{
  struct neap_queue_item *item = pop(q);
  struct neap_batch batch = item->batch;
  free(item);
  return batch;
}

void neap_queue_pass_all(
  struct neap_queue *q, struct neap_layer *layer, neap_queue_deliver_fn *deliver)
{
  while (q->first) neap_queue_pass_first(q, layer, deliver);
}

void neap_queue_clear(struct neap_queue *q)
{
  while (q->first) {
    struct neap_queue_item *item = pop(q);
    if (item->batch.first)
      neap_batch_free(&item->batch);
    else
      neap_event_release(&item->event);
    free(item);
  }
}

void neap_queue_check(const struct neap_queue *q)
{
  uint64_t messages = 0, bytes = 0, events = 0;
  NEAP_ASSERT(!q->first == !(q->messages + q->events));
  if (q->messages + q->events > MAX_CHECKED) return;
  for (const struct neap_queue_item *item = q->first; item; item = item->next) {
    events += !item->batch.first;
    messages += item->batch.count;
    for (const struct neap_msg *m = item->batch.first; m; m = m->next) bytes += m->len;
  }
  NEAP_ASSERT(messages == q->messages && bytes == q->bytes && events == q->events);
}
