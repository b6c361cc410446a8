/* Bounds the time for which messages wait for a message handler that the application has not set.
 *
 * They wait without limit as long as nothing waits for them. Once they have held up a sender or a
 * view for MAX_HOLD_UP_SECONDS, a member that has never had a handler discards them, and all later
 * ones. A member that has removed its handler has chosen to pause, so it only warns.
 *
 * A receiver is not told that a sender is blocked. But the members of a group have the same
 * windows, and a message of any size needs at most half of one. A sender therefore counts as held
 * up if its waiting messages fill half of the window that this member has for the same stream. */

#include "base/minmax.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/layer.h"

#include <stdio.h>

/* Longer than a program should need between its join and setting the handler. A guess. */
enum { MAX_HOLD_UP_SECONDS = 10 };
#define CHECK_INTERVAL NEAP_S(1)

static bool fills_half(struct neap_gate_position used, struct neap_gate_position window)
{
  return used.messages && (used.bytes >= window.bytes / 2 || used.messages >= window.messages / 2);
}

/* Returns the most space that multicasts have had since the last change of a parameter. The present
 * space is less if this member's own wait for another receiver. */
static struct neap_gate_position multicast_window(struct neap_channel *channel)
{
  struct neap_handler_wait *wait = &channel->handler_wait;
  struct neap_gate_position space = neap_gate_space(channel->stack, NULL);
  if (wait->journal_version != channel->journal.version) wait->window = space;
  wait->journal_version = channel->journal.version;
  wait->window.bytes = neap_max(wait->window.bytes, space.bytes);
  wait->window.messages = neap_max(wait->window.messages, space.messages);
  return wait->window;
}

/* Tests whether a layer waits for the application to free `m`, as rsvp does to ack its delivery. */
static bool is_watched(const struct neap_msg *m)
{
  while (m && !m->watches) m = m->origin;
  return m != NULL;
}

static bool holds_up_sender(struct neap_channel *channel, const struct neap_inbox *inbox)
{
  /* With consensus, an entry is committed whether or not this member takes it. */
  if (channel->has_consensus && !inbox->peer->self) return false;
  struct neap_gate_position multicasts = {0}, unicasts = {0};
  for (const struct neap_msg *m = inbox->first; m; m = m->next) {
    /* A caller or a synchronous send waits for this very message. */
    if (neap_msg_is_call(m) || is_watched(m)) return true;
    if (!neap_msg_is_reliable(m)) continue;
    struct neap_gate_position *stream = m->to ? &unicasts : &multicasts;
    stream->bytes += m->len;
    stream->messages++;
  }
  return fills_half(multicasts, multicast_window(channel)) ||
         (unicasts.messages && fills_half(unicasts, neap_gate_space(channel->stack, inbox->peer)));
}

static bool needs_handler(const struct neap_inbox *inbox)
{
  return inbox && inbox->first && !neap_msg_is_call(inbox->first);
}

/* Returns the name of what the messages hold up, or NULL. */
static const char *find_held_up(struct neap_channel *channel, char name[NEAP_ADDR_TEXT])
{
  bool has_messages = false;
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++)
    has_messages |= needs_handler(channel->inboxes[slot]);
  if (!has_messages) return NULL;
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    const struct neap_inbox *inbox = channel->inboxes[slot];
    if (inbox && holds_up_sender(channel, inbox)) return neap_peer_text(inbox->peer, name);
  }
  for (const struct neap_delivery *entry = channel->deferred; entry; entry = entry->next)
    if (entry->event) return "a view";
  return channel->provide.is_active && !channel->provide.limit ? "a state transfer" : NULL;
}

static void end_wait(struct neap_channel *channel, const char *held_up)
{
  struct neap_handler_wait *wait = &channel->handler_wait;
  bool discards = wait->state == NEAP_HANDLER_AWAITED;
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(event.warning.text, sizeof event.warning.text,
    "messages at %s have held up %s for %d s, because there is no message handler; %s",
    channel->name, held_up, MAX_HOLD_UP_SECONDS,
    discards ? "it discards all messages from now on" : "set one with channel:on(\"message\", f)");
  neap_delivery_add_event(channel, &event);
  wait->state = discards ? NEAP_HANDLER_NEVER : NEAP_HANDLER_SET;
  if (discards) neap_delivery_revisit(channel);
}

static void start_timer(struct neap_channel *channel);

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, handler_wait.timer);
  struct neap_handler_wait *wait = &channel->handler_wait;
  char name[NEAP_ADDR_TEXT];
  const char *held_up = channel->stack->paused ? NULL : find_held_up(channel, name);
  wait->checks = held_up ? wait->checks + 1 : 0;
  if (wait->checks > MAX_HOLD_UP_SECONDS)
    end_wait(channel, held_up);
  else if (channel->rx_bytes)
    start_timer(channel);
}

static void start_timer(struct neap_channel *channel)
{
  struct neap_handler_wait *wait = &channel->handler_wait;
  wait->timer =
    (struct neap_timer){.world = channel->world, .fire = on_timer, .background_now = !wait->checks};
  neap_timers_start(&channel->world->timers, &wait->timer, channel->world->now + CHECK_INTERVAL);
}

void neap_handler_wait_on_messages(struct neap_channel *channel)
{
  if (channel->handler_wait.timer.armed) return;
  multicast_window(channel);
  start_timer(channel);
}

void neap_handler_wait_clear(struct neap_channel *channel)
{
  neap_timer_stop(&channel->handler_wait.timer);
  channel->handler_wait.checks = 0;
}

void neap_channel_set_handler(struct neap_channel *channel, bool is_set)
{
  struct neap_handler_wait *wait = &channel->handler_wait;
  if (wait->state == NEAP_HANDLER_NEVER || (wait->state == NEAP_HANDLER_AWAITED && !is_set)) return;
  neap_handler_wait_clear(channel);
  wait->state = is_set ? NEAP_HANDLER_SET : NEAP_HANDLER_REMOVED;
  if (!is_set && channel->rx_bytes) start_timer(channel);
}
