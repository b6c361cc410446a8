/* The delivery queue and the per-sender inboxes of a channel; channel.h describes the scheme.
 *
 * Invariants: rx_bytes is the sum of the inboxes' bytes, and the channel is in the world's busy
 * list whenever its queue is not empty or an inbox is interrupted. */

#include "channel/delivery.h"

#include "base/array.h"
#include "channel/private.h"
#include "channel/event_log.h"

#include <stdlib.h>
#include <string.h>

/* Bytes charged per message in addition to its payload, so that rx_limit also bounds the number of
 * empty messages. This is roughly the size of a message descriptor. */
enum { MSG_OVERHEAD = 256 };

/* ---- Queue ---- */

static void mark_busy(struct neap_channel *channel)
{
  if (neap_list_empty(&channel->busy))
    neap_link_insert_before(&channel->world->busy, &channel->busy);
}

/* Appends a zeroed entry to the delivery queue and marks the channel as needing to be polled. */
static struct neap_delivery *append_entry(struct neap_channel *channel)
{
  struct neap_delivery *entry = channel->spare;
  channel->spare = NULL;
  if (!entry) entry = malloc(sizeof *entry);
  NEAP_ASSERT(entry);
  *entry = (struct neap_delivery){0};
  if (channel->queue_last)
    channel->queue_last->next = entry;
  else
    channel->queue = entry;
  channel->queue_last = entry;
  mark_busy(channel);
  return entry;
}

/* Returns an interrupted inbox and clears its flag, or returns NULL if there is none. */
static struct neap_inbox *take_interrupted(struct neap_channel *channel)
{
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox || !inbox->is_interrupted) continue;
    inbox->is_interrupted = false;
    return inbox;
  }
  channel->has_interrupted = false;
  return NULL;
}

bool neap_channel_next(struct neap_channel *channel, struct neap_delivery *entry)
{
  struct neap_inbox *interrupted = channel->has_interrupted ? take_interrupted(channel) : NULL;
  if (interrupted) {
    *entry = (struct neap_delivery){.inbox = interrupted};
    return true;
  }
  struct neap_delivery *first = channel->queue;
  if (!first) {
    neap_link_remove(&channel->busy);
    if (channel->leave_timer.armed) neap_channel_leave_now(channel);
    return false;
  }
  channel->queue = first->next;
  if (!channel->queue) channel->queue_last = NULL;
  *entry = *first;
  entry->next = NULL;
  if (entry->inbox)
    entry->inbox->deliverable += entry->count;
  else if (entry->event->kind == NEAP_EVENT_STATE_FAILED)
    neap_state_on_failure_taken(channel, entry->event->state_failed.request_id);
  free(channel->spare);
  channel->spare = first;
  return true;
}

/* ---- Events ---- */

/* An event in the delivery queue or held by the application. */
struct queued_event {
  struct neap_event event;
  /* The stack that the event came from, or NULL. The event holds a reference to the stack, because
   * the event's peers and messages point into it. */
  struct neap_stack *stack;
};

void neap_delivery_add_event(struct neap_channel *channel, const struct neap_event *event)
{
  struct queued_event *queued = malloc(sizeof *queued);
  NEAP_ASSERT(queued);
  queued->event = neap_event_copy(event);
  queued->stack = channel->stack;
  if (queued->stack) queued->stack->holders++;
  append_entry(channel)->event = &queued->event;
  neap_channel_log_event(channel, event);
}

void neap_channel_free_event(struct neap_event *event)
{
  struct queued_event *queued = NEAP_CONTAINER_OF(event, struct queued_event, event);
  struct neap_stack *stack = queued->stack;
  neap_event_release(event);
  free(queued);
  if (!stack) return;
  stack->holders--;
  if (stack->closed && !stack->msgs_in_use && !stack->holders) neap_stack_destroy(stack);
}

/* ---- Inboxes ---- */

static struct neap_inbox *get_or_create_inbox(struct neap_channel *channel, struct neap_peer *peer)
{
  NEAP_ARRAY_RESERVE(channel->inboxes, channel->inboxes_capacity, peer->slot + 1);
  if (!channel->inboxes[peer->slot]) {
    channel->inboxes[peer->slot] = calloc(1, sizeof **channel->inboxes);
    NEAP_ASSERT(channel->inboxes[peer->slot]);
    channel->inboxes[peer->slot]->peer = peer;
  }
  return channel->inboxes[peer->slot];
}

void neap_delivery_update_space(struct neap_channel *channel)
{
  if (!channel->stack) return;
  channel->stack->rx_space =
    channel->rx_limit > channel->rx_bytes ? channel->rx_limit - channel->rx_bytes : 0;
}

void neap_delivery_add_batch(struct neap_stack_owner *owner, struct neap_batch *batch)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  struct neap_inbox *inbox = NULL;
  uint32_t count = 0;
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->marks & NEAP_INTERNAL) { /* A protocol message that no layer consumed. */
      neap_msg_free(m);
      continue;
    }
    /* Drop unreliable messages while the application's queue exceeds rx_limit. Reliable messages,
     * recognizable by m->receipts, must be kept because they would not be retransmitted.
     * Reassembled messages are kept too, because their fragments may have been reliable. */
    if (!m->receipts && !m->fragments && channel->rx_bytes > channel->rx_limit) {
      channel->rx_dropped++;
      neap_msg_free(m);
      continue;
    }
    if (!inbox) inbox = get_or_create_inbox(channel, m->from);
    if (inbox->last)
      inbox->last->next = m;
    else
      inbox->first = m;
    inbox->last = m;
    inbox->count++;
    inbox->bytes += m->len + MSG_OVERHEAD;
    channel->rx_bytes += m->len + MSG_OVERHEAD;
    count++;
  }
  if (!count) return;
  neap_delivery_update_space(channel);
  if (channel->queue_last && channel->queue_last->inbox == inbox) {
    channel->queue_last->count += count;
    return;
  }
  struct neap_delivery *entry = append_entry(channel);
  entry->inbox = inbox;
  entry->count = count;
}

/* Removes `m` from the inbox and returns it. `prev` is its predecessor, or NULL if it is first. */
static inline struct neap_msg *unlink_message(
  struct neap_channel *channel, struct neap_inbox *inbox, struct neap_msg *prev, struct neap_msg *m)
{
  *(prev ? &prev->next : &inbox->first) = m->next;
  if (inbox->last == m) inbox->last = prev;
  m->next = NULL;
  inbox->count--;
  inbox->deliverable--;
  inbox->bytes -= m->len + MSG_OVERHEAD;
  channel->rx_bytes -= m->len + MSG_OVERHEAD;
  if (!m->to && (m->receipts || m->fragments) && m->seqno > inbox->highest_taken)
    inbox->highest_taken = m->seqno;
  neap_delivery_update_space(channel);
  return m;
}

struct neap_msg *neap_inbox_take_matching(
  struct neap_channel *channel, struct neap_inbox *inbox, const void *prefix, uint32_t len)
{
  if (channel->suspended) return NULL;
  struct neap_msg *prev = NULL, *m = inbox->first;
  for (uint32_t i = 0; i < inbox->deliverable; i++, prev = m, m = m->next) {
    bool matches = !len || (m->len >= len && !memcmp(m->body, prefix, len));
    if (matches) return unlink_message(channel, inbox, prev, m);
  }
  return NULL;
}

struct neap_msg *neap_inbox_take(struct neap_channel *channel, struct neap_inbox *inbox)
{
  if (!inbox->deliverable || channel->suspended) return NULL;
  return unlink_message(channel, inbox, NULL, inbox->first);
}

struct neap_msg *neap_inbox_take_in_slice(struct neap_channel *channel, struct neap_inbox *inbox)
{
  if (!inbox->deliverable || channel->suspended) return NULL;
  if (neap_time_slice_admit(&channel->world->time_slice))
    return unlink_message(channel, inbox, NULL, inbox->first);
  inbox->is_interrupted = channel->has_interrupted = true;
  mark_busy(channel);
  return NULL;
}

struct neap_inbox *neap_channel_next_inbox(struct neap_channel *channel, uint32_t *slot)
{
  for (; *slot < channel->inboxes_capacity && !channel->suspended; ++*slot) {
    struct neap_inbox *inbox = channel->inboxes[*slot];
    if (inbox && inbox->deliverable) {
      ++*slot;
      return inbox;
    }
  }
  return NULL;
}

void neap_delivery_remove_peer(struct neap_stack_owner *owner, struct neap_peer *peer)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  if (peer->slot >= channel->inboxes_capacity || !channel->inboxes[peer->slot]) return;
  /* The inbox must be empty: a message in it would have kept the peer from being freed. */
  NEAP_ASSERT(!channel->inboxes[peer->slot]->count);
  free(channel->inboxes[peer->slot]);
  channel->inboxes[peer->slot] = NULL;
}

void neap_delivery_free_inboxes(struct neap_channel *channel)
{
  for (struct neap_delivery **link = &channel->queue; *link;) {
    struct neap_delivery *entry = *link;
    if (entry->event) {
      link = &entry->next;
      continue;
    }
    *link = entry->next;
    free(entry);
  }
  channel->queue_last = channel->queue;
  while (channel->queue_last && channel->queue_last->next)
    channel->queue_last = channel->queue_last->next;
  channel->suspended = false;
  for (uint32_t i = 0; i < channel->inboxes_capacity; i++) {
    struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    inbox->deliverable = inbox->count;
    for (struct neap_msg *m; (m = neap_inbox_take(channel, inbox));) neap_msg_free(m);
    free(inbox);
  }
  free(channel->inboxes);
  channel->inboxes = NULL;
  channel->inboxes_capacity = 0;
}

void neap_delivery_check(const struct neap_stack_owner *owner)
{
  const struct neap_channel *channel = CHANNEL_OF(owner);
  uint64_t bytes = 0;
  for (uint32_t i = 0; i < channel->inboxes_capacity; i++) {
    const struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    NEAP_ASSERT(inbox->deliverable <= inbox->count && !inbox->first == !inbox->count);
    bytes += inbox->bytes;
  }
  NEAP_ASSERT(bytes == channel->rx_bytes);
  NEAP_ASSERT(!channel->queue == !channel->queue_last);
}
