#include "channel/channel.h"

#include "channel/delivery.h"
#include "core/layer.h"
#include "core/guarantee.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Bytes that may wait for the application; each message counts its descriptor too, so that empty
 * ones are bounded as well.  16 MB: four full windows of the default size. */
#define RX_LIMIT ((uint64_t)16 << 20)

/* Pauses between two tries to begin anew: the first, and the longest. */
#define REOPEN_FIRST NEAP_MS(500)
#define REOPEN_MOST NEAP_S(10)

/* ---- rows and notes ---- */

/* An event in the delivery queue or in the hands of the application. */
struct queued_event {
  struct neap_event event;
  struct neap_stack *stack; /* Kept allocated for the event's peers and messages; may be NULL. */
};

/* Queues a copy of the event, with its own references, for the application. */
static void queue_event(struct neap_channel *channel, const struct neap_event *event)
{
  struct queued_event *queued = malloc(sizeof *queued);
  NEAP_ASSERT(queued);
  queued->event = neap_event_copy(event);
  queued->stack = channel->stack;
  if (queued->stack) queued->stack->holders++;
  neap_delivery_append(channel)->event = &queued->event;
}

void neap_channel_free_event(struct neap_event *event)
{
  struct queued_event *queued = NEAP_CONTAINER_OF(event, struct queued_event, event);
  struct neap_stack *stack = queued->stack;
  neap_event_drop(event);
  free(queued);
  if (!stack) return;
  stack->holders--;
  if (stack->closed && !stack->msgs_out && !stack->holders) neap_stack_destroy(stack);
}

/* ---- Callbacks from the stack ---- */

#define CHANNEL_OF(pointer) NEAP_CONTAINER_OF(pointer, struct neap_channel, owner)

static void owner_up(struct neap_stack_owner *owner, struct neap_batch *batch)
{
  neap_channel_up(CHANNEL_OF(owner), batch);
}

static void owner_event(struct neap_stack_owner *owner, struct neap_event *event)
{
  neap_channel_event(CHANNEL_OF(owner), event);
}

static void owner_writable(struct neap_stack_owner *owner, struct neap_peer *peer)
{
  neap_channel_writable(CHANNEL_OF(owner), peer);
}

static void owner_peer_freed(struct neap_stack_owner *owner, struct neap_peer *peer)
{
  neap_channel_forget(CHANNEL_OF(owner), peer);
}

static void owner_closed(struct neap_stack_owner *owner, struct neap_stack *stack)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  /* A stack that failed to open was never assigned to the channel. */
  if (channel->stack == stack) neap_channel_closed(channel);
}

static void owner_check(const struct neap_stack_owner *owner)
{
  neap_channel_check(CHANNEL_OF(owner));
}

static const struct neap_stack_owner_ops owner_ops = {
  .up = owner_up,
  .event = owner_event,
  .writable = owner_writable,
  .peer_freed = owner_peer_freed,
  .closed = owner_closed,
  .check = owner_check,
};

/* ---- life ---- */

static int stack_start(struct neap_channel *channel, struct neap_error *trail)
{
  channel->state = NEAP_CHANNEL_JOINING;
  channel->stack = neap_stack_open(
    channel->world, &channel->spec, &channel->owner, channel->cluster, channel->name, trail);
  if (!channel->stack) return NEAP_SYSTEM;
  neap_delivery_update_space(channel);
  neap_stack_restore_settings(channel->stack);
  channel->membership = neap_stack_provides(channel->stack, "view");
  if (channel->membership) {
    neap_channel_policy(channel, channel->policy);
    neap_stack_event_down(channel->stack, &NEAP_EVENT(connect));
    return 0;
  }
  /* No membership: everybody is on their own, and that is the view. */
  struct neap_stack *stack = channel->stack;
  stack->view = neap_view_new(stack, &stack->self->addr, 0, &stack->self, 1, NULL);
  channel->state = NEAP_CHANNEL_JOINED;
  queue_event(channel, &NEAP_EVENT(view, .view = stack->view));
  return 0;
}

static void over(struct neap_channel *channel)
{
  channel->state = NEAP_CHANNEL_CLOSED;
  queue_event(channel, &NEAP_EVENT(closed));
}

/* Begins a new life.  What it needs may be away for a while, as an interface without its address:
 * then it says so and tries again, with pauses that double. */
static void reopen(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, reopen);
  struct neap_world *world = channel->world;
  struct neap_error trail = {""};
  (void)layer;
  if (stack_start(channel, &trail) == 0) {
    channel->reopen_pause = 0;
    return;
  }
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(
    event.warning.text, sizeof event.warning.text, "it cannot begin anew yet: %.120s", trail.text);
  queue_event(channel, &event);
  channel->reopen_pause = channel->reopen_pause ? channel->reopen_pause * 2 : REOPEN_FIRST;
  if (channel->reopen_pause > REOPEN_MOST) channel->reopen_pause = REOPEN_MOST;
  neap_timers_start(&world->timers, timer, world->now + channel->reopen_pause);
}

struct neap_channel *neap_channel_open(struct neap_world *world, const struct neap_stack_spec *spec,
  const char *cluster, const char *name, struct neap_error *trail)
{
  struct neap_channel *channel = calloc(1, sizeof *channel);
  NEAP_ASSERT(channel);
  channel->owner = (struct neap_stack_owner){&owner_ops, &channel->journal, channel->name};
  channel->world = world;
  channel->rx_limit = RX_LIMIT;
  neap_link_init(&channel->busy);
  channel->reopen = (struct neap_timer){.world = world, .fire = reopen};
  snprintf(channel->name, sizeof channel->name, "%s", name);
  snprintf(channel->cluster, sizeof channel->cluster, "%s", cluster);
  neap_stack_spec_copy(&channel->spec, spec);
  if (stack_start(channel, trail) == 0) return channel;
  channel->state = NEAP_CHANNEL_CLOSED;
  neap_channel_free(channel);
  return NULL;
}

void neap_channel_closed(struct neap_channel *channel)
{
  struct neap_stack *stack = channel->stack;
  stack->holders++; /* It must outlive the messages that go now. */
  neap_delivery_free_inboxes(channel);
  stack->holders--;
  channel->stack = NULL;
  if (channel->rejoin) {
    channel->rejoin = false;
    reopen(NULL, &channel->reopen);
    return;
  }
  over(channel);
}

void neap_channel_close(struct neap_channel *channel)
{
  if (channel->state == NEAP_CHANNEL_CLOSED) return;
  channel->rejoin = false;
  if (channel->stack) {
    neap_stack_close(channel->stack);
  } else if (channel->reopen.armed) { /* Between two lives. */
    neap_timer_stop(&channel->reopen);
    over(channel);
  }
}

void neap_channel_leave(struct neap_channel *channel)
{
  if (channel->state == NEAP_CHANNEL_CLOSED || channel->state == NEAP_CHANNEL_LEAVING) return;
  bool member = channel->state == NEAP_CHANNEL_JOINED && channel->membership;
  channel->state = NEAP_CHANNEL_LEAVING;
  if (member)
    neap_stack_event_down(channel->stack, &NEAP_EVENT(disconnect));
  else
    neap_channel_close(channel);
}

void neap_channel_free(struct neap_channel *channel)
{
  struct neap_row row;
  neap_channel_close(channel);
  while (neap_channel_next(channel, &row))
    if (row.event) neap_channel_free_event(row.event);
  neap_link_remove(&channel->busy);
  neap_stack_spec_free(&channel->spec);
  neap_journal_free(&channel->journal);
  free(channel->spare);
  free(channel);
}

/* ---- what rises ---- */

static void event_view(struct neap_channel *channel, struct neap_event *event)
{
  struct neap_stack *stack = channel->stack;
  if (stack->view) neap_view_unref(stack->view);
  stack->view = neap_view_ref(event->view.view);
  stack->collect_due = true;
  if (channel->state == NEAP_CHANNEL_JOINING) channel->state = NEAP_CHANNEL_JOINED;
}

/* What layers say to each other and nobody above needs ends here. */
void neap_channel_event(struct neap_channel *channel, struct neap_event *event)
{
  unsigned kind = event->kind;
  if (kind == NEAP_EVENT_VIEW) event_view(channel, event);
  if (kind == NEAP_EVENT_DRAIN) channel->frozen = event->drain.suspend_delivery;
  if (kind == NEAP_EVENT_RESUME_DELIVERY) channel->frozen = false;
  if (neap_event_describe(kind)->flags & NEAP_EVF_APP) queue_event(channel, event);
  if (kind == NEAP_EVENT_CONNECT_FAILED || kind == NEAP_EVENT_DISCONNECTED)
    neap_channel_close(channel);
  if (kind != NEAP_EVENT_REJOIN) return;
  channel->rejoin = channel->state != NEAP_CHANNEL_LEAVING;
  neap_stack_close(channel->stack);
}

void neap_channel_writable(struct neap_channel *channel, struct neap_peer *peer)
{
  if (!channel->stack) return;
  queue_event(channel, &NEAP_EVENT(writable, .peer = peer));
}

/* ---- sending ---- */

static inline int may_send(const struct neap_channel *channel, const struct neap_send *send)
{
  const struct neap_stack *stack = channel->stack;
  if (channel->state != NEAP_CHANNEL_JOINED)
    return channel->state == NEAP_CHANNEL_JOINING ? NEAP_NOT_JOINED : NEAP_CLOSED;
  if (send->len > stack->max_body) return NEAP_TOO_BIG;
  if (send->to && channel->membership && !neap_in_view(stack->view, send->to))
    return NEAP_NOT_A_MEMBER;
  if (!send->rsvp) return 0;
  if (send->flags & NEAP_NO_RELIABILITY) return NEAP_REFUSED;
  return neap_stack_provides(stack, "rsvp") ? 0 : NEAP_REFUSED;
}

int64_t neap_channel_send(struct neap_channel *channel, const struct neap_send *send)
{
  int code = may_send(channel, send);
  if (code < 0) return code;
  struct neap_stack *stack = channel->stack;
  uint32_t len = send->null_body ? 0 : send->len;
  if (send->rsvp && !neap_gate_rsvp_available(stack)) return NEAP_WOULD_BLOCK;
  struct neap_gate_class *all = !send->to && stack->gates_capacity ? stack->gates[0] : NULL;
  if (all && neap_gate_fits(all, len)) { /* As neap_gate_admit does it in the end. */
    all->admitted.bytes += len;
    all->admitted.messages++;
  } else if (!neap_gate_admit(stack, send->to, len)) {
    return NEAP_WOULD_BLOCK;
  }
  struct neap_msg *m =
    send->null_body ? neap_msg_new(stack) : neap_msg_new_bytes(stack, send->body, len);
  if (send->to) neap_msg_set_to(m, send->to);
  m->type = NEAP_TYPE_BYTES;
  m->charge = len;
  m->charges = 1;
  m->flags = (uint16_t)(send->flags | (send->rsvp ? NEAP_RSVP : 0u));
  if (send->no_loopback) m->marks |= NEAP_NO_LOOPBACK;
  if (send->rsvp) {
    neap_gate_admit_rsvp(stack);
    if (!++channel->next_ticket) channel->next_ticket = 1;
    m->request_id = channel->next_ticket;
    neap_stack_event_down(stack, &NEAP_EVENT(rsvp_request, .request_id = m->request_id,
                                   .ack_on = send->ack_on, .timeout = send->timeout));
  }
  int64_t ticket = m->request_id;
  neap_stack_down_msg(stack, m);
  return ticket;
}

int64_t neap_channel_flush(struct neap_channel *channel, struct neap_peer *to, uint64_t timeout)
{
  int code = may_send(channel, &(struct neap_send){.to = to, .rsvp = true});
  if (code < 0) return code;
  if (!neap_gate_rsvp_available(channel->stack)) return NEAP_WOULD_BLOCK;
  neap_gate_admit_rsvp(channel->stack);
  if (!++channel->next_ticket) channel->next_ticket = 1;
  neap_stack_event_down(channel->stack, &NEAP_EVENT(flush_sent, .request_id = channel->next_ticket,
                                          .peer = neap_peer_ref(to), .timeout = timeout));
  return channel->next_ticket;
}
