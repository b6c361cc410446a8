/* The members that may lack a message which `send` has accepted, as the result of a leave or a
 * close.
 *
 * They are those that are excluded during the leave without having confirmed it, and those that
 * had not confirmed it when the stack closed or the wait ended. An earlier exclusion is not
 * among them once the application has got its view. An earlier connection reset is, unless
 * flush_sent has reported it. */

#include "base/array.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "reliable/unconfirmed.h"

#include <stdio.h>

static struct neap_lost_member *find_loss(struct neap_losses *losses, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < losses->count; i++)
    if (neap_addr_equal(&losses->members[i].addr, &peer->addr)) return &losses->members[i];
  return NULL;
}

void neap_losses_add(struct neap_channel *channel, const struct neap_peer *peer, int code)
{
  struct neap_losses *losses = &channel->losses;
  char text[NEAP_ADDR_TEXT];
  if (!losses->code || code == NEAP_TIMEOUT) losses->code = code;
  if (!peer || losses->count == NEAP_MEMBERS_MAX || find_loss(losses, peer)) return;
  NEAP_ARRAY_RESERVE(losses->members, losses->capacity, losses->count + 1);
  NEAP_ASSERT(losses->members);
  struct neap_lost_member *member = &losses->members[losses->count++];
  *member = (struct neap_lost_member){.addr = peer->addr};
  snprintf(member->name, sizeof member->name, "%s", neap_peer_text(peer, text));
}

bool neap_losses_is_lacking(
  const struct neap_channel *channel, struct neap_peer *peer, unsigned options)
{
  if (peer->is_leaving || (peer->self && !channel->has_consensus)) return false;
  return neap_has_unconfirmed(NULL, peer, options);
}

void neap_losses_add_unconfirmed(
  struct neap_channel *channel, const struct neap_member_list *awaited, int code)
{
  const struct neap_view *view = channel->stack->view;
  for (uint32_t i = 0; view && i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (awaited && !peer->self && !neap_member_list_contains(awaited, peer)) continue;
    if (neap_losses_is_lacking(channel, peer, NEAP_COUNT_UNKNOWN))
      neap_losses_add(channel, peer->self ? NULL : peer, code);
  }
}

static void remove_loss(struct neap_losses *losses, const struct neap_peer *peer)
{
  struct neap_lost_member *member = find_loss(losses, peer);
  if (!member) return;
  struct neap_lost_member *end = losses->members + --losses->count;
  memmove(member, member + 1, (size_t)(end - member) * sizeof *member);
  if (!losses->count) losses->code = 0;
}

/* The news that a member has asked to leave can arrive after the view that removes it. */
void neap_losses_remove_leavers(struct neap_channel *channel)
{
  const struct neap_member_list *excluded = channel->excluded;
  for (uint32_t i = 0; excluded && i < excluded->count; i++)
    if (excluded->entries[i].peer->is_leaving)
      remove_loss(&channel->losses, excluded->entries[i].peer);
}

void neap_losses_add_unreported(struct neap_channel *channel)
{
  const struct neap_view *view = channel->stack->view;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *peer = view->members[i];
    /* A reset that comes with a merge belongs to the partition, which the views have reported. */
    if (peer->sent_loss == NEAP_RESET && !peer->missed_mcasts && !peer->is_leaving)
      neap_losses_add(channel, peer, NEAP_RESET);
  }
  /* A flush or a running callback can keep a view from the application. The transport has it. */
  const struct neap_view *newest = channel->stack->layers[channel->stack->count - 1]->view;
  for (uint32_t i = 0; channel->excluded && i < channel->excluded->count; i++) {
    const struct neap_peer *peer = channel->excluded->entries[i].peer;
    if (neap_in_view(channel->delivered_view, peer) && !neap_in_view(newest, peer))
      neap_losses_add(channel, peer, NEAP_NO_ANSWER);
  }
}

void neap_losses_on_event(struct neap_channel *channel, const struct neap_event *event)
{
  if (!channel->leave_requested && event->kind != NEAP_EVENT_CONNECT_FAILED) return;
  if (event->kind == NEAP_EVENT_UNCONFIRMED)
    neap_losses_add(channel, event->unconfirmed.peer, NEAP_NO_ANSWER);
  if (event->kind == NEAP_EVENT_CONNECTION_RESET) {
    struct neap_peer *peer = event->connection_reset.peer;
    bool is_member = neap_in_view(channel->stack->view, peer) && !peer->is_leaving;
    if (is_member && peer->sent_loss == NEAP_RESET) neap_losses_add(channel, peer, NEAP_RESET);
  }
  bool ends_stack = event->kind == NEAP_EVENT_REJOIN || event->kind == NEAP_EVENT_CONNECT_FAILED;
  if (ends_stack && channel->state == NEAP_CHANNEL_JOINED)
    neap_losses_add_unconfirmed(channel, NULL, NEAP_RESET);
}

void neap_channel_add_exclusion(struct neap_channel *channel, struct neap_peer *peer)
{
  if (peer->is_leaving) return;
  if (peer->stack == channel->stack)
    neap_flush_sent_note_losses(channel, &NEAP_EVENT(unconfirmed, .peer = peer));
  if (channel->leave_requested) neap_losses_add(channel, peer, NEAP_NO_ANSWER);
}

int neap_channel_describe_losses(const struct neap_channel *channel, char *buffer, size_t size)
{
  const struct neap_losses *losses = &channel->losses;
  if (!losses->code && !losses->unfinished_code) return 0;
  struct neap_text text = neap_text_of(buffer, size);
  if (losses->unfinished_code) neap_text_add(&text, "%s", losses->unfinished);
  if (!losses->code) return losses->unfinished_code;
  neap_text_add(&text, "%ssent messages may be lost; not confirmed by", text.len ? "; " : "");
  for (uint32_t i = 0; i < losses->count; i++)
    neap_text_add(&text, "%s %s", i ? "," : "", losses->members[i].name);
  if (!losses->count) neap_text_add(&text, " a majority");
  return losses->unfinished_code == NEAP_TIMEOUT ? NEAP_TIMEOUT : losses->code;
}

void neap_losses_warn(struct neap_channel *channel, const char *operation)
{
  struct neap_event event = NEAP_EVENT(warning);
  char *text = event.warning.text;
  size_t len = (size_t)snprintf(text, sizeof event.warning.text, "%s: ", operation);
  if (!neap_channel_describe_losses(channel, text + len, sizeof event.warning.text - len)) return;
  if (channel->losses.count)
    event.warning.peer = neap_channel_find_member(channel, channel->losses.members[0].name);
  neap_delivery_add_event(channel, &event);
}
