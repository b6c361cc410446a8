/* The end of a channel as the application asks for it: a graceful leave, or a close.
 *
 *     leave --> DRAINING --> CONFIRMING --disconnect, disconnected--> FINISHING --> closed
 *
 * DRAINING    Refuses new calls, and waits until the application has handled what had arrived
 *             (drain.c). It can still send.
 * CONFIRMING  Waits until each member has this member's messages, or is out of the view. The rsvp
 *             layer establishes that in one round trip (flush_sent.c). A timer also asks the
 *             reliable layers what is still unacked. That serves stacks without rsvp or views and
 *             JGroups members, and avoids waiting for a silent member that lacks nothing. The
 *             member then stops acking on arrival, and waits for the messages that layers hold.
 * FINISHING   Waits until the application has handled what has arrived since. The stack is paused,
 *             so that it confirms nothing further.
 *
 * channel->losses has the result (losses.c).
 *
 * Invariant: the timer is running from the first phase until the channel closes, except while a
 * binding polls the first phase itself. */

#include "base/array.h"
#include "base/minmax.h"
#include "channel/delivery.h"
#include "channel/event_log.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "reliable/unconfirmed.h"

/* Replaces gms.leave_timeout if the stack has another membership layer, or none. */
#define DEFAULT_LEAVE_TIMEOUT NEAP_S(1)
/* Replaces the bound of the failure detector if that is lower, or if there is none. It is the
 * bound of fd_all with its default timeout. */
#define MIN_DETECTION_TIME NEAP_S(24)
/* Members that ack when asked have normally done so by then. A guess. */
#define STABILITY_DELAY NEAP_MS(100)
/* Bounds a close if a layer keeps creating work. A full send window takes a few hundred turns. */
enum { MAX_CLOSING_TURNS = 4096 };

static uint64_t leave_timeout(const struct neap_channel *channel)
{
  return neap_requests_param(channel, "view", "leave_timeout", DEFAULT_LEAVE_TIMEOUT);
}

static void start_timer(struct neap_channel *channel, neap_timer_fn *fire, uint64_t at)
{
  neap_timer_stop(&channel->leave.timer);
  channel->leave.timer = (struct neap_timer){.world = channel->world, .fire = fire};
  neap_timers_start(&channel->world->timers, &channel->leave.timer, at);
}

static void enter_phase(struct neap_channel *channel, enum neap_leave_phase phase)
{
  channel->leave.phase = (uint8_t)phase;
  channel->leave.phase_started_at = channel->world->now;
}

/* Runs the stack until the accepted messages have reached the network. */
static void transmit_accepted(struct neap_channel *channel)
{
  neap_stack_event_down(channel->stack, &NEAP_EVENT(closing));
  for (unsigned turns = 0; turns < MAX_CLOSING_TURNS; turns++) {
    if (!channel->stack || channel->stack->suspended) return;
    if (!neap_stack_turn(channel->stack)) return;
  }
}

/* ---- Finishing ---- */

void neap_leave_on_closed(struct neap_channel *channel)
{
  neap_timer_stop(&channel->leave.timer);
  if (channel->leave_requested) neap_losses_warn(channel, "leave");
}

static void on_finish_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer);
  bool is_first_poll = !channel->stack->paused;
  neap_stack_pause(channel->stack);
  if (is_first_poll) channel->leave.backlog = neap_drain_backlog(channel);
  /* Even after the deadline, the handlers get one turn for what has just arrived. */
  uint64_t delay = is_first_poll && channel->leave.backlog.undelivered
                     ? neap_leave_poll_interval(channel)
                     : neap_channel_poll_leave(channel, NULL, false);
  if (delay)
    start_timer(channel, on_finish_timer, channel->world->now + delay);
  else
    neap_channel_close(channel);
}

void neap_leave_on_disconnected(struct neap_channel *channel)
{
  if (channel->leave.phase == NEAP_LEAVE_FINISHING) return;
  if (channel->leave.phase != NEAP_LEAVE_CONFIRMING) {
    neap_channel_close(channel);
    return;
  }
  enter_phase(channel, NEAP_LEAVE_FINISHING);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++)
    if (channel->inboxes[slot]) channel->inboxes[slot]->late = 0;
  /* A handler that has stalled the first phase gets no more time. */
  if (!channel->losses.unfinished_code) channel->leave.progress_at = channel->world->now;
  /* Nothing that a handler or a delivery waits for can arrive any longer. */
  channel->state = NEAP_CHANNEL_LEAVING;
  channel->suspended = false;
  neap_pause_end(channel);
  neap_calls_clear(channel);
  neap_delivery_revisit(channel);
  /* Even without a backlog, the channel cannot close yet: the turn may pass further messages up. */
  start_timer(channel, on_finish_timer, channel->world->now);
}

/* ---- Disconnecting ---- */

/* The membership layer has its own time limit, so this fires only if a user's layer lacks one. */
static void on_disconnect_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer);
  neap_channel_handle_event(channel, &NEAP_EVENT(disconnected));
}

static bool has_group(const struct neap_channel *channel)
{
  return channel->has_membership || channel->has_consensus;
}

static void disconnect(struct neap_channel *channel)
{
  neap_losses_remove_leavers(channel);
  channel->state = NEAP_CHANNEL_LEAVING;
  uint64_t limit = channel->leave.stall_limit + leave_timeout(channel);
  start_timer(channel, on_disconnect_timer, channel->world->now + limit);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(disconnect));
  if (has_group(channel)) return;
  transmit_accepted(channel); /* No layer answers, but the transport tells the peers. */
  if (channel->stack) neap_channel_handle_event(channel, &NEAP_EVENT(disconnected));
}

/* Disconnects once the layers have passed up the messages that they may have acked. Out of the
 * view, the member would get neither their order nor the end of a flush. */
static void on_held_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer);
  struct neap_leave_state *leave = &channel->leave;
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(channel->stack, &query);
  uint64_t now = channel->world->now, held = query.get_awaited.held;
  uint64_t progress_at = neap_max(leave->phase_started_at, query.get_awaited.progress_at);
  if (held < leave->held || channel->stack->paused) leave->phase_started_at = progress_at = now;
  leave->held = held;
  uint64_t limit = leave->follows_progress ? progress_at + leave->stall_limit : leave->deadline;
  bool has_given_up = channel->losses.code == NEAP_TIMEOUT || channel->losses.unfinished_code;
  if (held && now < limit && !has_given_up) {
    start_timer(channel, on_held_timer, neap_min(now + neap_leave_poll_interval(channel), limit));
  } else {
    if (held && !has_given_up) neap_drain_give_up_on_held(channel, held, query.get_awaited.members);
    disconnect(channel);
  }
  neap_event_release(&query);
}

static void finish_confirming(struct neap_channel *channel)
{
  channel->state = NEAP_CHANNEL_LEAVING;
  channel->stack->is_departing = true;
  channel->leave.phase_started_at = channel->world->now;
  /* The layers first finish their turn, in which rsvp may have acked further messages. */
  if (channel->stack_is_ordered && channel->has_membership)
    start_timer(channel, on_held_timer, channel->world->now);
  else
    disconnect(channel);
}

/* ---- Confirming ---- */

uint64_t neap_channel_stall_limit(struct neap_channel *channel)
{
  if (!channel->stack) return MIN_DETECTION_TIME;
  struct neap_event query = NEAP_EVENT(get_detection_time);
  neap_stack_ask_down(channel->stack, &query);
  return neap_max(query.get_detection_time.time, MIN_DETECTION_TIME) + leave_timeout(channel);
}

/* Returns the latest neap_progress_due() of `peer`, but at least the start of the phase. */
static uint64_t progress_of(const struct neap_channel *channel, const struct neap_peer *peer)
{
  uint64_t due = neap_max(neap_progress_due(peer, true), neap_progress_due(peer, false));
  return neap_max(due, channel->leave.phase_started_at + 1);
}

/* Tests whether `peer` has yet to confirm a unicast of any layer. The application's messages
 * may travel inside those of a layer, so all unicasts count that were sent by the time it had
 * none left. A link that had stalled for the whole limit before the leave stands for an excluded
 * member. */
static bool is_link_busy(struct neap_channel *channel, struct neap_peer *peer)
{
  struct neap_leave_state *leave = &channel->leave;
  if (peer->is_leaving) return false;
  struct neap_event query = NEAP_EVENT(get_send_status, .peer = neap_peer_ref(peer));
  neap_stack_ask_down(channel->stack, &query);
  const struct neap_get_send_status_event *status = &query.get_send_status;
  bool is_unacked = status->laggards && status->laggards->count;
  uint64_t acked = is_unacked ? status->laggards->entries[0].seqno : status->highest_sent;
  uint64_t stalled_for = is_unacked ? status->laggards->entries[0].stalled_for : 0;
  uint64_t end = status->highest_sent + status->queued;
  neap_event_release(&query);
  if (stalled_for >= channel->world->now - leave->started_at + leave->stall_limit) return false;
  if (neap_has_unconfirmed(NULL, peer, 0)) return true;
  NEAP_ARRAY_RESERVE(leave->link_ends, leave->link_ends_capacity, peer->slot + 1);
  if (!leave->link_ends[peer->slot]) leave->link_ends[peer->slot] = end;
  return acked < neap_min(leave->link_ends[peer->slot], end);
}

static bool lacks_state_or_reply(struct neap_channel *channel, struct neap_peer *peer)
{
  const struct neap_inbox *inbox =
    peer->slot < channel->inboxes_capacity ? channel->inboxes[peer->slot] : NULL;
  return inbox && inbox->needs_link_check && !peer->self && is_link_busy(channel, peer);
}

/* Iterates over the members that lack messages. Set *at to 0 before the first call. */
static struct neap_peer *next_lacking(struct neap_channel *channel, uint32_t *at)
{
  struct neap_stack *stack = channel->stack;
  /* While rsvp is at work, this is only a shortcut, and must be certain. Without rsvp, calls cannot
   * count, because the member keeps answering new ones. */
  unsigned options = channel->leave.awaits_rsvp ? NEAP_COUNT_CALLS | NEAP_COUNT_UNKNOWN : 0;
  while (has_group(channel) && *at < stack->view->count) {
    struct neap_peer *peer = stack->view->members[(*at)++];
    if (neap_losses_is_lacking(channel, peer, options) || lacks_state_or_reply(channel, peer))
      return peer;
  }
  for (const struct neap_peer *heard;
    !has_group(channel) && (heard = neap_peers_next_heard(stack, at));) {
    struct neap_peer *peer = neap_peer_find(stack, &heard->addr);
    ++*at;
    if (is_link_busy(channel, peer)) return peer;
  }
  return NULL;
}

static void log_wait(struct neap_channel *channel)
{
  char buffer[NEAP_EVENT_TEXT], name[NEAP_ADDR_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  neap_text_add(&text, "waiting for the confirmation of");
  uint32_t at = 0;
  for (const struct neap_peer *peer; (peer = next_lacking(channel, &at));)
    neap_text_add(&text, " %s", peer->self ? "a majority" : neap_peer_text(peer, name));
  neap_channel_log(channel, NEAP_LEVEL_INFO, "leave", buffer, NULL);
  channel->leave.has_logged_wait = true;
}

static void give_up(struct neap_channel *channel, const struct neap_member_list *awaited)
{
  uint32_t at = 0;
  neap_losses_add_unconfirmed(channel, awaited, NEAP_TIMEOUT);
  for (struct neap_peer *peer; !awaited && (peer = next_lacking(channel, &at));)
    if (!peer->self) neap_losses_add(channel, peer, NEAP_TIMEOUT);
  finish_confirming(channel);
}

static neap_timer_fn on_check_timer;

/* Ends the wait if no member lacks messages, or at its limit. Otherwise asks for acks. */
static void check_members(struct neap_channel *channel)
{
  struct neap_leave_state *leave = &channel->leave;
  uint64_t now = channel->world->now, elapsed = now - leave->phase_started_at, progress = 0;
  uint32_t at = 0;
  for (const struct neap_peer *peer; (peer = next_lacking(channel, &at));)
    progress = neap_max(progress, progress_of(channel, peer));
  if (!progress) {
    finish_confirming(channel);
    return;
  }
  uint64_t deadline = leave->confirm_deadline;
  if (deadline == UINT64_MAX && leave->follows_progress) deadline = progress + leave->stall_limit;
  if (leave->awaits_rsvp) deadline = UINT64_MAX; /* It applies the limit itself. */
  if (now >= deadline) {
    give_up(channel, NULL);
    return;
  }
  if (!leave->has_logged_wait && elapsed >= leave_timeout(channel)) log_wait(channel);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(request_acks));
  if (!leave->awaits_rsvp && elapsed >= STABILITY_DELAY) /* NAKACK2 of JGroups never acks. */
    neap_stack_event_down(channel->stack, &NEAP_EVENT(request_stable));
  start_timer(channel, on_check_timer, neap_min(now + neap_leave_poll_interval(channel), deadline));
}

static void on_check_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer);
  if (channel->stack->paused)
    start_timer(channel, on_check_timer, channel->world->now + neap_leave_poll_interval(channel));
  else
    check_members(channel);
}

static void confirm_with_rsvp(struct neap_channel *channel)
{
  struct neap_leave_state *leave = &channel->leave;
  uint64_t now = channel->world->now, timeout = NEAP_TIMEOUT_NONE;
  bool has_deadline = leave->confirm_deadline != UINT64_MAX;
  if (has_deadline)
    timeout = leave->confirm_deadline > now ? leave->confirm_deadline - now : 1;
  else if (leave->follows_progress)
    timeout = leave->stall_limit;
  leave->awaits_rsvp = true;
  start_timer(channel, on_check_timer, now + leave_timeout(channel));
  neap_flush_sent_before_leave(channel, timeout, leave->follows_progress && !has_deadline);
}

/* Returns true if a member that is still there has not acked. */
static bool has_awaited(const struct neap_member_list *members)
{
  for (uint32_t i = 0; i < members->count; i++) {
    const struct neap_member_info *entry = &members->entries[i];
    if (!entry->left && !entry->split && !entry->ignored_ack_on) return true;
  }
  return false;
}

/* Returns true if a member has joined since the view `earlier`. Without virtual synchrony, it can
 * need multicasts that were sent before it joined. */
static bool has_joiner(const struct neap_stack *stack, const struct neap_view *earlier)
{
  for (uint32_t i = 0; i < stack->view->count; i++)
    if (!neap_in_view(earlier, stack->view->members[i])) return !neap_stack_provides(stack, "sync");
  return false;
}

/* rsvp confirms only the streams of the application, and so not the chunks of a state. */
static bool has_unfinished_requester(struct neap_channel *channel)
{
  const struct neap_view *view = channel->stack->view;
  for (uint32_t i = 0; i < view->count; i++)
    if (lacks_state_or_reply(channel, view->members[i])) return true;
  return false;
}

void neap_leave_on_confirmed(struct neap_channel *channel, int code,
  const struct neap_member_list *members, const struct neap_view *view)
{
  struct neap_leave_state *leave = &channel->leave;
  if (channel->state != NEAP_CHANNEL_JOINED) return;
  leave->awaits_rsvp = false;
  if (code == NEAP_RESET && channel->has_consensus) neap_losses_add(channel, NULL, code);
  if (code == NEAP_TIMEOUT) {
    give_up(channel, has_awaited(members) ? members : NULL);
  } else if (code == NEAP_REFUSED || has_awaited(members)) {
    check_members(channel); /* A JGroups member cannot be asked, or a connection was reset. */
  } else if (channel->sent && !leave->has_reconfirmed && has_joiner(channel->stack, view)) {
    /* Once is enough: every state provider of a later joiner has all the multicasts. */
    leave->has_reconfirmed = true;
    confirm_with_rsvp(channel);
  } else if (has_unfinished_requester(channel)) {
    check_members(channel);
  } else {
    finish_confirming(channel);
  }
}

void neap_channel_confirm_leave(struct neap_channel *channel, uint64_t limit)
{
  struct neap_leave_state *leave = &channel->leave;
  if (leave->phase != NEAP_LEAVE_DRAINING || channel->state != NEAP_CHANNEL_JOINED) return;
  enter_phase(channel, NEAP_LEAVE_CONFIRMING);
  leave->is_cut = true;
  neap_state_stop_for_leave(channel);
  leave->confirm_deadline = neap_min(
    leave->deadline, limit == NEAP_TIMEOUT_NONE ? UINT64_MAX : channel->world->now + limit);
  if (!has_group(channel) && channel->stack->pending) transmit_accepted(channel);
  if (!channel->stack) return;
  if (channel->has_rsvp && has_group(channel))
    confirm_with_rsvp(channel);
  else
    check_members(channel);
}

/* ---- The application's requests ---- */

void neap_channel_begin_leave(struct neap_channel *channel, uint64_t timeout)
{
  struct neap_leave_state *leave = &channel->leave;
  if (channel->state == NEAP_CHANNEL_CLOSED || channel->leave_requested) return;
  channel->leave_requested = true;
  neap_fetch_stop(channel, NEAP_LEAVE_REASON);
  leave->stall_limit = neap_channel_stall_limit(channel);
  leave->started_at = leave->progress_at = channel->world->now;
  leave->follows_progress = timeout == NEAP_TIMEOUT_DEFAULT;
  bool has_deadline = timeout != NEAP_TIMEOUT_NONE && !leave->follows_progress;
  leave->deadline = has_deadline ? leave->started_at + timeout : UINT64_MAX;
  if (channel->state == NEAP_CHANNEL_JOINED) {
    enter_phase(channel, NEAP_LEAVE_DRAINING);
    neap_losses_add_unreported(channel);
    neap_delivery_update_space(channel);
  } else if (channel->stack &&
             (channel->is_join_deferred || neap_stack_provides(channel->stack, "sync"))) {
    disconnect(channel); /* The group may have admitted this member, and wait for it. */
  } else {
    neap_channel_close(channel);
  }
}

static neap_timer_fn on_drain_timer;

static void drain(struct neap_channel *channel)
{
  uint64_t delay = neap_channel_poll_leave(channel, NULL, false);
  if (delay)
    start_timer(channel, on_drain_timer, channel->world->now + delay);
  else
    neap_channel_confirm_leave(channel, NEAP_TIMEOUT_NONE);
}

static void on_drain_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  drain(NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer));
}

void neap_channel_leave(struct neap_channel *channel, uint64_t timeout)
{
  if (channel->leave_requested) return;
  neap_channel_begin_leave(channel, timeout);
  if (channel->leave.phase == NEAP_LEAVE_DRAINING) drain(channel);
}

void neap_channel_abort(struct neap_channel *channel, bool may_run_stack)
{
  if (channel->state == NEAP_CHANNEL_CLOSED) return;
  if (channel->state == NEAP_CHANNEL_JOINED) {
    if (!channel->leave_requested) neap_losses_add_unreported(channel);
    neap_losses_remove_leavers(channel);
    neap_losses_add_unconfirmed(channel, NULL, NEAP_CLOSED);
    bool may_have_unsent = channel->losses.code || channel->stack->gate.backlog;
    if (may_have_unsent && may_run_stack) transmit_accepted(channel);
  }
  if (channel->state != NEAP_CHANNEL_CLOSED && !channel->leave_requested)
    neap_losses_warn(channel, "close");
  neap_channel_close(channel);
}
