/* The delivery queue and the per-sender inboxes of a channel. */

#include "channel/delivery.h"

#include "base/array.h"

#include <stdlib.h>
#include <string.h>

enum { MSG_COST = 256 };

static void busy(struct neap_channel *channel)
{
  if (neap_list_empty(&channel->busy))
    neap_link_insert_before(&channel->world->busy, &channel->busy);
}

struct neap_row *neap_delivery_append(struct neap_channel *channel)
{
  struct neap_row *row = channel->spare;
  channel->spare = NULL;
  if (!row) row = malloc(sizeof *row);
  NEAP_ASSERT(row);
  *row = (struct neap_row){0};
  if (channel->rows_last)
    channel->rows_last->next = row;
  else
    channel->rows = row;
  channel->rows_last = row;
  busy(channel);
  return row;
}

bool neap_channel_next(struct neap_channel *channel, struct neap_row *row)
{
  struct neap_row *first = channel->rows;
  if (!first) {
    neap_link_remove(&channel->busy);
    return false;
  }
  channel->rows = first->next;
  if (!channel->rows) channel->rows_last = NULL;
  *row = *first;
  row->next = NULL;
  if (row->inbox) row->inbox->allowed += row->count;
  free(channel->spare);
  channel->spare = first;
  return true;
}

/* ---- inboxes ---- */

static struct neap_inbox *inbox_of(struct neap_channel *channel, struct neap_peer *peer)
{
  NEAP_ARRAY_RESERVE(channel->inboxes, channel->inboxes_room, peer->slot + 1);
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

void neap_channel_up(struct neap_channel *channel, struct neap_batch *batch)
{
  struct neap_inbox *inbox = NULL;
  uint32_t count = 0;
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->marks & NEAP_INTERNAL) { /* A layer's business that its layer above did not take. */
      neap_msg_free(m);
      continue;
    }
    /* Nobody sends it again; of a message made from others, these have the receipts. */
    if (!m->receipts && !m->origin && channel->rx_bytes > channel->rx_limit) {
      channel->rx_dropped++;
      neap_msg_free(m);
      continue;
    }
    if (!inbox) inbox = inbox_of(channel, m->from);
    if (inbox->last)
      inbox->last->next = m;
    else
      inbox->first = m;
    inbox->last = m;
    inbox->count++;
    inbox->bytes += m->len + MSG_COST;
    channel->rx_bytes += m->len + MSG_COST;
    count++;
  }
  if (!count) return;
  neap_delivery_update_space(channel);
  if (channel->rows_last && channel->rows_last->inbox == inbox) {
    channel->rows_last->count += count;
    return;
  }
  struct neap_row *row = neap_delivery_append(channel);
  row->inbox = inbox;
  row->count = count;
}

/* Takes `m` out, which comes behind `before`. */
static inline struct neap_msg *taken(struct neap_channel *channel, struct neap_inbox *inbox,
  struct neap_msg *before, struct neap_msg *m)
{
  *(before ? &before->next : &inbox->first) = m->next;
  if (inbox->last == m) inbox->last = before;
  m->next = NULL;
  inbox->count--;
  inbox->allowed--;
  inbox->bytes -= m->len + MSG_COST;
  channel->rx_bytes -= m->len + MSG_COST;
  if (!m->to && (m->receipts || m->origin) && m->seqno > inbox->handed) inbox->handed = m->seqno;
  neap_delivery_update_space(channel);
  return m;
}

struct neap_msg *neap_inbox_pick(
  struct neap_channel *channel, struct neap_inbox *inbox, const void *bytes, uint32_t len)
{
  struct neap_msg *before = NULL, *m = inbox->first;
  uint32_t left = channel->frozen ? 0 : inbox->allowed;
  for (; left && len && (m->len < len || memcmp(m->body, bytes, len)); left--, m = m->next)
    before = m;
  return left ? taken(channel, inbox, before, m) : NULL;
}

struct neap_msg *neap_inbox_take(struct neap_channel *channel, struct neap_inbox *inbox)
{
  if (!inbox->allowed || channel->frozen) return NULL;
  return taken(channel, inbox, NULL, inbox->first);
}

struct neap_inbox *neap_channel_waiting(struct neap_channel *channel, uint32_t *slot)
{
  for (; *slot < channel->inboxes_room && !channel->frozen; ++*slot) {
    struct neap_inbox *inbox = channel->inboxes[*slot];
    if (inbox && inbox->allowed) {
      ++*slot;
      return inbox;
    }
  }
  return NULL;
}

void neap_channel_forget(struct neap_channel *channel, struct neap_peer *peer)
{
  if (peer->slot >= channel->inboxes_room || !channel->inboxes[peer->slot]) return;
  NEAP_ASSERT(!channel->inboxes[peer->slot]->count); /* A message would hold its peer. */
  free(channel->inboxes[peer->slot]);
  channel->inboxes[peer->slot] = NULL;
}

void neap_delivery_free_inboxes(struct neap_channel *channel)
{
  for (struct neap_row **at = &channel->rows; *at;) { /* Notes stay: the application learns them. */
    struct neap_row *row = *at;
    if (row->event) {
      at = &row->next;
      continue;
    }
    *at = row->next;
    free(row);
  }
  channel->rows_last = channel->rows;
  while (channel->rows_last && channel->rows_last->next)
    channel->rows_last = channel->rows_last->next;
  channel->frozen = false;
  for (uint32_t i = 0; i < channel->inboxes_room; i++) {
    struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    inbox->allowed = inbox->count;
    for (struct neap_msg *m; (m = neap_inbox_take(channel, inbox));) neap_msg_free(m);
    free(inbox);
  }
  free(channel->inboxes);
  channel->inboxes = NULL;
  channel->inboxes_room = 0;
}

void neap_channel_check(const struct neap_channel *channel)
{
  uint64_t bytes = 0;
  for (uint32_t i = 0; i < channel->inboxes_room; i++) {
    const struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    NEAP_ASSERT(inbox->allowed <= inbox->count && !inbox->first == !inbox->count);
    bytes += inbox->bytes;
  }
  NEAP_ASSERT(bytes == channel->rx_bytes);
  NEAP_ASSERT(!channel->rows == !channel->rows_last);
}
