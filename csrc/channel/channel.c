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

static struct neap_note *note(
  struct neap_channel *channel, struct neap_stack *stack, unsigned kind, int code)
{
  struct neap_note *n = calloc(1, sizeof *n);
  NEAP_ASSERT(n);
  n->kind = (uint8_t)kind;
  n->code = code;
  n->stack = stack;
  if (stack) stack->holders++;
  neap_delivery_append(channel)->note = n;
  return n;
}

void neap_note_free(struct neap_note *n)
{
  struct neap_stack *stack = n->stack;
  if (n->view) neap_view_unref(n->view);
  if (n->found) neap_found_unref(n->found);
  if (n->msg) neap_msg_free(n->msg);
  neap_peer_unref(n->peer);
  free(n);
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
    neap_stack_event_down(channel->stack, &(struct neap_event){.kind = NEAP_EVENT_CONNECT});
    return 0;
  }
  /* No membership: everybody is on their own, and that is the view. */
  struct neap_stack *stack = channel->stack;
  stack->view = neap_view_new(stack, &stack->self->addr, 0, &stack->self, 1, NULL);
  channel->state = NEAP_CHANNEL_JOINED;
  note(channel, stack, NEAP_NOTE_VIEW, 0)->view = neap_view_ref(stack->view);
  return 0;
}

static void over(struct neap_channel *channel)
{
  channel->state = NEAP_CHANNEL_CLOSED;
  note(channel, NULL, NEAP_NOTE_CLOSED, 0);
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
  struct neap_note *trouble = note(channel, NULL, NEAP_NOTE_TROUBLE, NEAP_SYSTEM);
  snprintf(trouble->text, sizeof trouble->text, "it cannot begin anew yet: %.120s", trail.text);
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
    neap_stack_event_down(channel->stack, &(struct neap_event){.kind = NEAP_EVENT_LEAVE});
  else
    neap_channel_close(channel);
}

void neap_channel_free(struct neap_channel *channel)
{
  struct neap_row row;
  neap_channel_close(channel);
  while (neap_channel_next(channel, &row))
    if (row.note) neap_note_free(row.note);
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
  stack->view = neap_view_ref(event->view);
  stack->collect_due = true;
  if (channel->state == NEAP_CHANNEL_JOINING) channel->state = NEAP_CHANNEL_JOINED;
  note(channel, stack, NEAP_NOTE_VIEW, 0)->view = neap_view_ref(event->view);
}

/* Notes that carry what the event carries. */
static void event_note(struct neap_channel *channel, struct neap_event *event, unsigned kind)
{
  struct neap_note *n = note(channel, channel->stack, kind, event->code);
  n->ticket = event->ticket;
  n->time = event->time;
  n->number = event->number;
  n->peer = neap_peer_ref(event->peer);
  n->found = event->found;
  event->found = NULL;
  n->view = event->view;
  event->view = NULL;
  n->msg = event->msg;
  event->msg = NULL;
  snprintf(n->text, sizeof n->text, "%s", event->text);
}

/* Events that become a note as they are; NOTE_VIEW (0) is not one of them. */
static const uint8_t note_of[NEAP_EVENTS] = {
  [NEAP_EVENT_FAILED] = NEAP_NOTE_FAILED,
  [NEAP_EVENT_LEFT] = NEAP_NOTE_LEFT,
  [NEAP_EVENT_REJOIN] = NEAP_NOTE_REJOIN,
  [NEAP_EVENT_ACKED] = NEAP_NOTE_ACKED,
  [NEAP_EVENT_DONE] = NEAP_NOTE_DONE,
  [NEAP_EVENT_SETTLED] = NEAP_NOTE_SETTLED,
  [NEAP_EVENT_AGREED] = NEAP_NOTE_AGREED,
  [NEAP_EVENT_STATE_TOLD] = NEAP_NOTE_STATE,
  [NEAP_EVENT_DRAIN] = NEAP_NOTE_DRAIN,
  [NEAP_EVENT_THAW] = NEAP_NOTE_THAW,
  [NEAP_EVENT_ORDER] = NEAP_NOTE_ORDER,
  [NEAP_EVENT_DECISION] = NEAP_NOTE_DECISION,
  [NEAP_EVENT_TROUBLE] = NEAP_NOTE_TROUBLE,
  [NEAP_EVENT_RESET] = NEAP_NOTE_RESET,
};

/* What layers say to each other and nobody above needs ends here. */
void neap_channel_event(struct neap_channel *channel, struct neap_event *event)
{
  unsigned kind = event->kind;
  if (kind == NEAP_EVENT_VIEW) event_view(channel, event);
  if (kind == NEAP_EVENT_DRAIN) channel->frozen = event->flag;
  if (kind == NEAP_EVENT_THAW) channel->frozen = false;
  if (note_of[kind]) event_note(channel, event, note_of[kind]);
  if (kind == NEAP_EVENT_FAILED || kind == NEAP_EVENT_LEFT) neap_channel_close(channel);
  if (kind != NEAP_EVENT_REJOIN) return;
  channel->rejoin = channel->state != NEAP_CHANNEL_LEAVING;
  neap_stack_close(channel->stack);
}

void neap_channel_writable(struct neap_channel *channel, struct neap_peer *peer)
{
  if (!channel->stack) return;
  note(channel, channel->stack, NEAP_NOTE_ROOM, 0)->peer = neap_peer_ref(peer);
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
    neap_stack_event_down(stack, &(struct neap_event){.kind = NEAP_EVENT_ASK,
                                   .ticket = m->request_id,
                                   .number = send->ack_on,
                                   .time = send->timeout});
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
  neap_stack_event_down(channel->stack, &(struct neap_event){.kind = NEAP_EVENT_FLUSH_SENT,
                                          .ticket = channel->next_ticket,
                                          .peer = neap_peer_ref(to),
                                          .time = timeout});
  return channel->next_ticket;
}
