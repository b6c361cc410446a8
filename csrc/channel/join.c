/* Keeps a member that the group has admitted from the application, until its stack is ready.
 *
 * A layer starts and ends this wait with defer_join events. Meanwhile the channel stays in the
 * state JOINING, and queues the views, messages and other events that reach it. All layers run as
 * usual, so to the group the member only looks slow. A layer could not withhold the view itself,
 * because it may depend on a flush that needs the layers above it.
 *
 * The senders' windows bound the reliable messages in the queue, and rx_limit the others. */

#include "channel/delivery.h"
#include "channel/private.h"
#include "core/receipt.h"

/* Bounds the number of empty unreliable messages, as rx_limit does their bytes. A guess. */
enum { MAX_DEFERRED_MESSAGES = 65536 };

/* Returns true for the events that end the join, or that the join itself may depend on. */
static bool concerns_join(unsigned kind)
{
  return kind == NEAP_EVENT_CONNECT_FAILED || kind == NEAP_EVENT_DISCONNECTED ||
         kind == NEAP_EVENT_REJOIN || kind == NEAP_EVENT_ORDER_VIEW ||
         kind == NEAP_EVENT_DECISION || kind == NEAP_EVENT_WARNING;
}

/* The queue mixes senders, but a batch for delivery must have only one. */
static void deliver_messages(struct neap_channel *channel, struct neap_batch messages)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(&messages))) {
    struct neap_batch one = {0};
    neap_batch_push(&one, m);
    neap_delivery_add_batch(&channel->owner, &one);
  }
}

static void complete_join(struct neap_channel *channel)
{
  struct neap_queue *queue = &channel->before_join;
  channel->is_join_deferred = false;
  while (queue->first) {
    if (queue->first->batch.first) {
      deliver_messages(channel, neap_queue_take_batch(queue));
    } else {
      struct neap_event event = neap_queue_take_event(queue);
      neap_channel_handle_event(channel, &event);
      neap_event_release(&event);
    }
  }
}

bool neap_join_defer_event(struct neap_channel *channel, const struct neap_event *event)
{
  if (event->kind != NEAP_EVENT_DEFER_JOIN) {
    if (!channel->is_join_deferred || concerns_join(event->kind)) return false;
    neap_queue_push_event(&channel->before_join, event);
  } else if (!event->defer_join.is_deferred) {
    complete_join(channel);
  } else if (channel->state == NEAP_CHANNEL_JOINING) {
    channel->is_join_deferred = true;
  }
  return true;
}

void neap_join_defer_batch(struct neap_channel *channel, struct neap_batch *batch)
{
  struct neap_queue *queue = &channel->before_join;
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    bool is_full = queue->bytes > channel->rx_limit || queue->messages > MAX_DEFERRED_MESSAGES;
    if (is_full && !neap_msg_is_reliable(m)) {
      channel->rx_dropped++;
      neap_msg_mark_failed(m);
      neap_msg_free(m);
    } else {
      neap_queue_push(queue, m);
    }
  }
}

void neap_join_clear(struct neap_channel *channel)
{
  channel->is_join_deferred = false;
  neap_queue_clear(&channel->before_join);
}
