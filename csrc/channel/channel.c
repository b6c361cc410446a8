/* The lifecycle of a channel: opening the stack, joining, rejoining and closing.
 *
 * A channel outlives its stacks. To rejoin, it closes the stack and opens a new one from the same
 * configuration, which gives the member a new address. */

#include "channel/channel.h"

#include "base/alloc.h"
#include "channel/call_hold.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "config/spec.h"
#include "config/stack_edit.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

/* Default limit on the received bytes that wait for the application. It exceeds one sender's
 * default send window on a LAN. Above the limit, new messages are dropped. */
#define RX_LIMIT ((uint64_t)16 << 20)

/* Limit on the flushed views that wait for the application; they take about 10 MB. */
enum { MAX_QUEUED_VIEWS = 1024 };

/* Bounds of the backoff between attempts to reopen the stack. The values are guesses. */
#define REOPEN_BACKOFF_MIN NEAP_MS(500)
#define REOPEN_BACKOFF_MAX NEAP_S(10)

/* ---- Opening the stack ---- */

/* Recomputes the cached facts about the open stack. Call it after a change of layers.
 * Callbacks may be running. Entries that are already queued keep their mode of delivery. */
static void refresh_stack_facts(struct neap_channel *channel)
{
  const struct neap_stack *stack = channel->stack;
  channel->has_consensus = neap_stack_provides(stack, "consensus");
  channel->has_rsvp = channel->has_consensus || neap_stack_provides(stack, "rsvp");
  channel->has_membership = neap_stack_provides(stack, "view");
  channel->is_total = channel->has_consensus || neap_stack_provides(stack, "total");
  channel->stack_is_ordered = channel->is_total || neap_stack_provides(stack, "sync") ||
                              neap_stack_provides(stack, "causal") ||
                              neap_stack_provides(stack, "ordered");
  neap_samples_set_layers(channel);
}

static int open_stack(struct neap_channel *channel, struct neap_error *error)
{
  channel->state = NEAP_CHANNEL_JOINING;
  channel->stack = neap_stack_open(
    channel->world, &channel->spec, &channel->owner, channel->cluster, channel->name, error);
  if (!channel->stack) return NEAP_SYSTEM;
  neap_delivery_update_space(channel);
  neap_stack_restore_settings(channel->stack);
  refresh_stack_facts(channel);
  if (channel->has_membership) {
    neap_channel_set_policy(channel, channel->has_policy);
    neap_stack_event_down(channel->stack, &NEAP_EVENT(connect));
    return 0;
  }
  /* Without a membership layer, the only view is one that contains just this member. */
  struct neap_stack *stack = channel->stack;
  stack->view = neap_view_new(stack, &stack->self->addr, 0, &stack->self, 1, NULL);
  neap_names_on_view(channel);
  channel->state = NEAP_CHANNEL_JOINED;
  neap_delivery_add_event(channel, &NEAP_EVENT(view, .view = stack->view));
  return 0;
}

static void finish_close(struct neap_channel *channel)
{
  channel->state = NEAP_CHANNEL_CLOSED;
  neap_leave_on_closed(channel);
  neap_delivery_add_event(channel, &NEAP_EVENT(closed));
}

/* Opens a new stack in order to rejoin. This can fail temporarily, for example while the network
 * interface has no address, so failures are reported and retried with exponential backoff. */
static void reopen(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, reopen);
  struct neap_world *world = channel->world;
  struct neap_error error = {""};
  if (open_stack(channel, &error) == 0) {
    channel->reopen_backoff = 0;
    return;
  }
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(
    event.warning.text, sizeof event.warning.text, "rejoin failed, will retry: %.280s", error.text);
  neap_delivery_add_event(channel, &event);
  channel->reopen_backoff =
    channel->reopen_backoff ? channel->reopen_backoff * 2 : REOPEN_BACKOFF_MIN;
  if (channel->reopen_backoff > REOPEN_BACKOFF_MAX) channel->reopen_backoff = REOPEN_BACKOFF_MAX;
  neap_timers_start(&world->timers, timer, world->now + channel->reopen_backoff);
}

/* ---- Callbacks from the stack ---- */

/* A member that returns must not keep the reason for its earlier departure. */
static void clear_departures(const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->joined_count; i++) neap_peer_set_departure(view->joined[i], NULL);
  for (uint32_t i = 0; i < view->reunited_count; i++)
    neap_peer_set_departure(view->reunited[i], NULL);
}

static void install_view(struct neap_channel *channel, struct neap_event *event)
{
  struct neap_stack *stack = channel->stack;
  if (stack->view) neap_view_unref(stack->view);
  stack->view = neap_view_ref(event->view.view);
  stack->collect_due = true;
  clear_departures(stack->view);
  /* Skip views with the same members, such as the one that ends a change of layers. */
  if (stack->view->joined_count || stack->view->left_count || stack->view->reunited_count)
    neap_samples_on_view(channel, stack->view->count);
  neap_delivery_update_space(channel);
  if (channel->state == NEAP_CHANNEL_JOINING) channel->state = NEAP_CHANNEL_JOINED;
}

/* Views can be neither dropped nor refused without blocking the group, so the member leaves. */
static void leave_if_views_pile_up(struct neap_channel *channel)
{
  if (channel->blocking_views < MAX_QUEUED_VIEWS || channel->leave_requested) return;
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(event.warning.text, sizeof event.warning.text,
    "leaving the group: %d views are waiting for a callback to return", MAX_QUEUED_VIEWS);
  neap_delivery_add_event(channel, &event);
  /* Waiting for the callback would let further views pile up. */
  channel->leave.is_abandoned = true;
  neap_channel_leave(channel, NEAP_TIMEOUT_DEFAULT);
}

void neap_channel_handle_event(struct neap_channel *channel, struct neap_event *event)
{
  unsigned kind = event->kind;
  if (!neap_state_on_event(channel, event)) return;
  neap_flush_sent_note_losses(channel, event);
  if (kind == NEAP_EVENT_RSVP_DONE && neap_flush_sent_on_done(channel, &event->rsvp_done)) return;
  neap_losses_on_event(channel, event);
  if (kind == NEAP_EVENT_FLUSH_DONE) {
    neap_flush_on_done(channel, event->flush_done.request_id);
    return;
  }
  if (kind == NEAP_EVENT_VIEW) install_view(channel, event);
  if (kind == NEAP_EVENT_REQUEST_SKIPPED)
    neap_serve_on_skipped(channel, event->request_skipped.msg);
  if (kind == NEAP_EVENT_DRAIN) channel->suspended = event->drain.suspend_delivery;
  if (kind == NEAP_EVENT_RESUME_DELIVERY) channel->suspended = false;
  if (neap_event_describe(kind)->flags & NEAP_EVF_APP) neap_delivery_add_event(channel, event);
  if (kind == NEAP_EVENT_VIEW) {
    neap_names_on_view(channel);
    neap_calls_on_view(channel);
    neap_serve_on_view(channel);
    leave_if_views_pile_up(channel);
  }
  if (kind == NEAP_EVENT_CONNECTION_RESET) {
    neap_calls_on_reset(channel, event->connection_reset.peer);
    neap_serve_on_reset(channel, event->connection_reset.peer);
  }
  if (kind == NEAP_EVENT_BLOCK || kind == NEAP_EVENT_UNBLOCK) {
    channel->in_flush = kind == NEAP_EVENT_BLOCK;
    neap_flush_update_blocked(channel);
  }
  if (kind == NEAP_EVENT_CONNECT_FAILED) neap_channel_close(channel);
  if (kind == NEAP_EVENT_DISCONNECTED) neap_leave_on_disconnected(channel);
  if (kind != NEAP_EVENT_REJOIN) return;
  channel->rejoining = !channel->leave_requested;
  neap_stack_close(channel->stack);
}

static void on_event(struct neap_stack_owner *owner, struct neap_event *event)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  if (!neap_join_defer_event(channel, event)) neap_channel_handle_event(channel, event);
}

static void on_batch(struct neap_stack_owner *owner, struct neap_batch *batch)
{
  if (CHANNEL_OF(owner)->is_join_deferred)
    neap_join_defer_batch(CHANNEL_OF(owner), batch);
  else
    neap_delivery_add_batch(owner, batch);
}

static void on_writable(struct neap_stack_owner *owner, struct neap_peer *peer)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  if (!channel->stack) return;
  neap_samples_on_writable(channel);
  neap_flush_sent_on_writable(channel);
  neap_serve_on_writable(channel);
  neap_delivery_add_event(channel, &NEAP_EVENT(writable, .peer = peer));
}

static void on_stack_closed(struct neap_stack_owner *owner, struct neap_stack *stack)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  /* Ignore a stack that closes because it failed to open: the channel never used it. */
  if (channel->stack != stack) return;
  /* Freeing the last message of a closed stack would free the stack too. Hold a reference to
   * prevent that, because the caller still uses the stack. */
  stack->holders++;
  neap_join_clear(channel);
  neap_drain_on_stack_closed(channel);
  neap_handler_wait_clear(channel);
  neap_delivery_free_inboxes(channel);
  neap_view_unref(channel->delivered_view);
  channel->delivered_view = NULL;
  neap_names_clear(channel);
  neap_flush_clear(channel);
  neap_flush_sent_clear(channel);
  neap_state_clear(channel);
  neap_calls_clear(channel);
  neap_serve_clear(channel);
  neap_call_hold_clear(channel);
  stack->holders--;
  channel->stack = NULL;
  neap_samples_set_blocked(channel, false);
  neap_samples_on_view(channel, 0);
  neap_samples_set_layers(channel);
  if (channel->rejoining) {
    channel->rejoining = false;
    reopen(NULL, &channel->reopen);
    return;
  }
  finish_close(channel);
}

/* Forgets the run-time changes of the layer `name` or, if that is NULL, of all layers. */
static void clear_assignments(struct neap_channel *channel, const char *name)
{
  neap_origins_clear(&channel->origins, name, NEAP_SCOPE_GROUP);
  neap_origins_clear(&channel->origins, name, NEAP_SCOPE_LOCAL);
}

static void on_stack_edited(struct neap_stack_owner *owner, const struct neap_edit_set *set)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  for (const struct neap_stack_edit *edit = set->edits; edit < set->edits + set->count; edit++) {
    neap_stack_spec_edit(&channel->spec, edit);
    if (edit->op != NEAP_EDIT_INSERT) clear_assignments(channel, edit->target);
  }
  refresh_stack_facts(channel);
}

static void on_sample(struct neap_stack_owner *owner)
{
  neap_samples_update(CHANNEL_OF(owner));
}

static const struct neap_stack_owner_ops owner_ops = {
  .up = on_batch,
  .event = on_event,
  .writable = on_writable,
  .peer_freed = neap_delivery_remove_peer,
  .edited = on_stack_edited,
  .sample = on_sample,
  .closed = on_stack_closed,
  .check = neap_delivery_check,
};

/* ---- Opening and closing the channel ---- */

/* Returns true if an open channel has the same cluster, name and `instance` number. */
static bool is_instance_taken(const struct neap_channel *channel)
{
  neap_list_each (const struct neap_channel, other, &channel->world->channels) {
    if (other->state != NEAP_CHANNEL_CLOSED && other->instance == channel->instance &&
        !strcmp(other->name, channel->name) && !strcmp(other->cluster, channel->cluster))
      return true;
  }
  return false;
}

struct neap_channel *neap_channel_open(struct neap_world *world, const struct neap_stack_spec *spec,
  const char *cluster, const char *name, struct neap_slice metadata, struct neap_error *error)
{
  struct neap_channel *channel = neap_calloc(1, sizeof *channel);
  NEAP_ASSERT(metadata.len <= sizeof channel->metadata);
  channel->owner = (struct neap_stack_owner){
    &owner_ops, &channel->journal, channel->name, &channel->layouts, &channel->origins};
  if (metadata.len) memcpy(channel->metadata, metadata.at, metadata.len);
  channel->owner.metadata = (struct neap_slice){channel->metadata, metadata.len};
  channel->owner.directory = getcwd(NULL, 0);
  channel->origins =
    (struct neap_origins){&channel->spec, .incarnation = world->now / NEAP_US(1) + 1};
  channel->world = world;
  channel->activity.opened_at = world->now;
  channel->rx_limit = RX_LIMIT;
  neap_link_init(&channel->busy);
  neap_link_init(&channel->flush_requests);
  neap_link_init(&channel->confirmations);
  channel->reopen = (struct neap_timer){.world = world, .fire = reopen};
  neap_link_init(&channel->calls.pending);
  neap_serve_init(channel);
  neap_pause_init(channel);
  neap_names_init(channel);
  neap_waits_init(&channel->waits);
  snprintf(channel->name, sizeof channel->name, "%s", name);
  snprintf(channel->cluster, sizeof channel->cluster, "%s", cluster);
  while (is_instance_taken(channel)) channel->instance++;
  neap_link_insert_before(&world->channels, &channel->link);
  neap_stack_spec_copy(&channel->spec, spec);
  neap_stack_spec_copy(&channel->layouts.original, spec);
  if (open_stack(channel, error) == 0) return channel;
  channel->state = NEAP_CHANNEL_CLOSED;
  neap_channel_free(channel);
  return NULL;
}

void neap_channel_close(struct neap_channel *channel)
{
  if (channel->state == NEAP_CHANNEL_CLOSED) return;
  channel->rejoining = false;
  if (channel->stack) {
    neap_stack_close(channel->stack);
  } else if (channel->reopen.armed) { /* The channel is between two attempts to rejoin. */
    neap_timer_stop(&channel->reopen);
    finish_close(channel);
  }
}

void neap_channel_free(struct neap_channel *channel)
{
  struct neap_delivery entry;
  neap_channel_close(channel);
  while (neap_channel_next(channel, &entry)) neap_delivery_release(&entry);
  neap_serve_free(channel);
  neap_fetch_free_chunk(channel);
  neap_link_remove(&channel->busy);
  neap_link_remove(&channel->link);
  neap_stack_spec_free(&channel->spec);
  neap_stack_spec_free(&channel->layouts.original);
  clear_assignments(channel, NULL);
  neap_journal_free(&channel->journal);
  neap_samples_free(&channel->samples);
  neap_waits_free(&channel->waits);
  neap_timeline_clear(&channel->owner.timeline);
  free(channel->owner.packet_buffer);
  free(channel->owner.directory);
  free(channel->losses.members);
  free(channel->leave.link_ends);
  free(channel->spare);
  free(channel);
}
