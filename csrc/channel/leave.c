/* The end of a channel as the application asks for it: a graceful leave, or a close.
 *
 *     JOINED --leave--> confirming --> delivering --disconnect--> LEAVING --disconnected--> CLOSED
 *
 * confirming  Waits until each member has this member's messages, or is out of the view. The rsvp
 *             layer establishes that in one round trip (flush_sent.c). A timer also asks the
 *             reliable layers what is still unacked. That serves stacks without rsvp and JGroups
 *             members, and avoids waiting for a silent member that lacks nothing.
 * delivering  Waits for the deliveries that the time slice has postponed.
 *
 * channel->losses collects the members that may lack a message which `send` has accepted: those
 * that were excluded or separated without having confirmed it, at any time, and those that had not
 * confirmed it when the stack closed or the wait ended. Once the result of a synchronous send or of
 * flush_sent has named such a member, the application knows, and the record is removed.
 *
 * Invariant: the timer is running from the first phase until the channel closes. */

#include "base/array.h"
#include "base/minmax.h"
#include "channel/delivery.h"
#include "channel/event_log.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "reliable/unconfirmed.h"

#include <stdio.h>

/* Replaces gms.leave_timeout if the stack has another membership layer, or none. */
#define DEFAULT_LEAVE_TIMEOUT NEAP_S(1)
/* Replaces the bound of the failure detector if that is lower, or if there is none. It is the
 * bound of fd_all with its default timeout. */
#define MIN_DETECTION_TIME NEAP_S(24)
/* The interval between two checks is a quarter of the time spent so far, within these bounds. */
#define MIN_CHECK_INTERVAL NEAP_MS(1)
#define MAX_CHECK_INTERVAL NEAP_MS(250)
/* Members that ack when asked have normally done so by then. A guess. */
#define STABILITY_DELAY NEAP_MS(100)
/* Bounds a close if a layer keeps creating work. A full send window takes a few hundred turns. */
enum { MAX_CLOSING_TURNS = 4096 };

/* ---- Losses ---- */

static struct neap_lost_member *find_loss(struct neap_losses *losses, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < losses->count; i++)
    if (neap_addr_equal(&losses->members[i].addr, &peer->addr)) return &losses->members[i];
  return NULL;
}

void neap_channel_add_loss(struct neap_channel *channel, const struct neap_peer *peer, int code)
{
  struct neap_losses *losses = &channel->losses;
  char text[NEAP_ADDR_TEXT];
  if (!losses->code || code == NEAP_TIMEOUT) losses->code = code;
  if (!peer || losses->count == NEAP_MEMBERS_MAX || find_loss(losses, peer)) return;
  NEAP_ARRAY_RESERVE(losses->members, losses->capacity, losses->count + 1);
  NEAP_ASSERT(losses->members);
  struct neap_lost_member *member = &losses->members[losses->count++];
  *member = (struct neap_lost_member){.addr = peer->addr};
  if (code == NEAP_NO_ANSWER) member->excluded_at = channel->world->now;
  snprintf(member->name, sizeof member->name, "%s", neap_peer_text(peer, text));
}

/* Returns true if `peer`, a member of the view, may lack messages. With consensus, the view has
 * only this member, which stands for the majority of the voters. */
static bool is_lacking(const struct neap_channel *channel, struct neap_peer *peer, unsigned options)
{
  if (peer->is_leaving || (peer->self && !channel->has_consensus)) return false;
  return neap_has_unconfirmed(NULL, peer, options);
}

/* Records a loss at each member that has not confirmed all messages. If `awaited` is not NULL, the
 * members that it omits have confirmed them. */
static void add_unconfirmed(
  struct neap_channel *channel, const struct neap_member_list *awaited, int code)
{
  const struct neap_view *view = channel->stack->view;
  for (uint32_t i = 0; view && i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (awaited && !peer->self && !neap_member_list_contains(awaited, peer)) continue;
    if (is_lacking(channel, peer, NEAP_COUNT_UNKNOWN))
      neap_channel_add_loss(channel, peer->self ? NULL : peer, code);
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
static void remove_leavers(struct neap_channel *channel)
{
  const struct neap_member_list *excluded = channel->excluded;
  for (uint32_t i = 0; excluded && i < excluded->count; i++)
    if (excluded->entries[i].peer->is_leaving)
      remove_loss(&channel->losses, excluded->entries[i].peer);
}

void neap_channel_forget_loss(struct neap_channel *channel, const struct neap_peer *peer)
{
  if (channel->leave_requested) return;
  if (peer) {
    remove_loss(&channel->losses, peer);
  } else {
    channel->losses.code = 0;
    channel->losses.count = 0;
  }
}

void neap_leave_on_reported(struct neap_channel *channel, const struct neap_rsvp_done_event *done)
{
  for (uint32_t i = 0; done->members && i < done->members->count; i++) {
    const struct neap_member_info *entry = &done->members->entries[i];
    if (entry->left || entry->split || done->code == NEAP_RESET)
      neap_channel_forget_loss(channel, entry->peer);
  }
}

void neap_leave_note_losses(struct neap_channel *channel, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_UNCONFIRMED)
    neap_channel_add_loss(channel, event->unconfirmed.peer, NEAP_NO_ANSWER);
  if (event->kind == NEAP_EVENT_CONNECTION_RESET) {
    struct neap_peer *peer = event->connection_reset.peer;
    bool is_member = neap_in_view(channel->stack->view, peer) && !peer->is_leaving;
    if (is_member && peer->sent_loss == NEAP_RESET)
      neap_channel_add_loss(channel, peer, NEAP_RESET);
  }
  if (event->kind == NEAP_EVENT_RSVP_DONE) neap_leave_on_reported(channel, &event->rsvp_done);
  bool ends_stack = event->kind == NEAP_EVENT_REJOIN || event->kind == NEAP_EVENT_CONNECT_FAILED;
  if (ends_stack && channel->state == NEAP_CHANNEL_JOINED)
    add_unconfirmed(channel, NULL, NEAP_RESET);
}

void neap_channel_add_exclusion(struct neap_channel *channel, struct neap_peer *peer)
{
  if (peer->is_leaving) return;
  if (peer->stack == channel->stack)
    neap_flush_sent_note_losses(channel, &NEAP_EVENT(unconfirmed, .peer = peer));
  neap_channel_add_loss(channel, peer, NEAP_NO_ANSWER);
}

void neap_channel_describe_losses(const struct neap_channel *channel, char *buffer, size_t size)
{
  const struct neap_losses *losses = &channel->losses;
  struct neap_text text = neap_text_of(buffer, size);
  neap_text_add(&text, "sent messages may be lost; not confirmed by");
  for (uint32_t i = 0; i < losses->count; i++) {
    const struct neap_lost_member *member = &losses->members[i];
    uint64_t seconds = (channel->world->now - member->excluded_at) / NEAP_S(1);
    neap_text_add(&text, "%s %s", i ? "," : "", member->name);
    if (member->excluded_at)
      neap_text_add(&text, " (excluded %llu s ago)", (unsigned long long)seconds);
  }
  if (!losses->count) neap_text_add(&text, " a majority");
}

static void warn_of_losses(struct neap_channel *channel, const char *operation)
{
  if (!channel->losses.code) return;
  struct neap_event event = NEAP_EVENT(warning);
  char *text = event.warning.text;
  size_t len = (size_t)snprintf(text, sizeof event.warning.text, "%s: ", operation);
  neap_channel_describe_losses(channel, text + len, sizeof event.warning.text - len);
  if (channel->losses.count)
    event.warning.peer = neap_channel_find_member(channel, channel->losses.members[0].name);
  neap_delivery_add_event(channel, &event);
}

void neap_leave_on_closed(struct neap_channel *channel)
{
  neap_timer_stop(&channel->leave.timer);
  channel->leave.is_delivering = false;
  if (channel->leave_requested) warn_of_losses(channel, "leave");
}

/* ---- Delivering and disconnecting ---- */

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

/* The membership layer has its own time limit, so this fires only if a user's layer lacks one. */
static void on_disconnect_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  neap_channel_close(NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer));
}

void neap_leave_disconnect(struct neap_channel *channel)
{
  channel->leave.is_delivering = false;
  channel->state = NEAP_CHANNEL_LEAVING;
  uint64_t limit = channel->leave.stall_limit + leave_timeout(channel);
  start_timer(channel, on_disconnect_timer, channel->world->now + limit);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(disconnect));
}

static void on_delivery_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  neap_leave_disconnect(NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer));
}

/* Closing discards undelivered messages, so this first waits up to gms.leave_timeout for those that
 * the time slice has postponed. neap_channel_next ends the wait. */
static void finish_confirming(struct neap_channel *channel)
{
  remove_leavers(channel);
  if (!channel->world->time_slice.expired || neap_list_empty(&channel->busy)) {
    neap_leave_disconnect(channel);
    return;
  }
  channel->leave.is_delivering = true;
  start_timer(channel, on_delivery_timer, channel->world->now + leave_timeout(channel));
}

/* ---- Confirming ---- */

uint64_t neap_channel_stall_limit(struct neap_channel *channel)
{
  if (!channel->stack) return MIN_DETECTION_TIME;
  struct neap_event query = NEAP_EVENT(get_detection_time);
  neap_stack_ask_down(channel->stack, &query);
  return neap_max(query.get_detection_time.time, MIN_DETECTION_TIME) + leave_timeout(channel);
}

static void give_up(struct neap_channel *channel, const struct neap_member_list *awaited)
{
  add_unconfirmed(channel, awaited, NEAP_TIMEOUT);
  finish_confirming(channel);
}

/* Returns the latest neap_progress_due() of the members that lack messages, but at least the start
 * of the leave. Returns 0 if there are none. */
static uint64_t lacking_progress(struct neap_channel *channel, unsigned options)
{
  const struct neap_view *view = channel->stack->view;
  uint64_t latest = 0;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (!is_lacking(channel, peer, options)) continue;
    uint64_t due = neap_max(neap_progress_due(peer, true), neap_progress_due(peer, false));
    latest = neap_max(latest, neap_max(due, channel->leave.started_at + 1));
  }
  return latest;
}

static void log_wait(struct neap_channel *channel, unsigned options)
{
  char buffer[NEAP_EVENT_TEXT], name[NEAP_ADDR_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  const struct neap_view *view = channel->stack->view;
  neap_text_add(&text, "waiting for the confirmation of");
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (is_lacking(channel, peer, options))
      neap_text_add(&text, " %s", peer->self ? "a majority" : neap_peer_text(peer, name));
  }
  neap_channel_log(channel, NEAP_LEVEL_INFO, "leave", buffer, NULL);
  channel->leave.has_logged_wait = true;
}

static neap_timer_fn on_check_timer;

/* Ends the wait if no member lacks messages, or at its limit. Otherwise asks for acks. */
static void check_members(struct neap_channel *channel)
{
  struct neap_leave_state *leave = &channel->leave;
  uint64_t now = channel->world->now, elapsed = now - leave->started_at;
  /* While rsvp is at work, this is only a shortcut, and must be certain. Without rsvp, calls cannot
   * count, because the member keeps answering new ones. */
  unsigned options = leave->awaits_rsvp ? NEAP_COUNT_CALLS | NEAP_COUNT_UNKNOWN : 0;
  uint64_t progress = lacking_progress(channel, options);
  if (!progress) {
    finish_confirming(channel);
    return;
  }
  uint64_t deadline = leave->deadline;
  if (leave->follows_progress) deadline = progress + leave->stall_limit;
  if (leave->awaits_rsvp) deadline = UINT64_MAX; /* It applies the limit itself. */
  if (now >= deadline) {
    give_up(channel, NULL);
    return;
  }
  if (!leave->has_logged_wait && elapsed >= leave_timeout(channel)) log_wait(channel, options);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(request_acks));
  if (!leave->awaits_rsvp && elapsed >= STABILITY_DELAY) /* NAKACK2 of JGroups never acks. */
    neap_stack_event_down(channel->stack, &NEAP_EVENT(request_stable));
  uint64_t interval = neap_min(neap_max(elapsed / 4, MIN_CHECK_INTERVAL), MAX_CHECK_INTERVAL);
  start_timer(channel, on_check_timer, neap_min(now + interval, deadline));
}

static void on_check_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, leave.timer);
  if (channel->stack->paused)
    start_timer(channel, on_check_timer, channel->world->now + MAX_CHECK_INTERVAL);
  else
    check_members(channel);
}

static void confirm_with_rsvp(struct neap_channel *channel)
{
  struct neap_leave_state *leave = &channel->leave;
  uint64_t now = channel->world->now, timeout = NEAP_TIMEOUT_NONE;
  if (leave->follows_progress)
    timeout = leave->stall_limit;
  else if (leave->deadline != UINT64_MAX)
    timeout = leave->deadline > now ? leave->deadline - now : 1;
  leave->awaits_rsvp = true;
  start_timer(channel, on_check_timer, now + leave_timeout(channel));
  neap_flush_sent_before_leave(channel, timeout, leave->follows_progress);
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

void neap_leave_on_confirmed(struct neap_channel *channel, int code,
  const struct neap_member_list *members, const struct neap_view *view)
{
  struct neap_leave_state *leave = &channel->leave;
  if (channel->state != NEAP_CHANNEL_JOINED || leave->is_delivering) return;
  leave->awaits_rsvp = false;
  if (code == NEAP_RESET && channel->has_consensus) neap_channel_add_loss(channel, NULL, code);
  if (code == NEAP_TIMEOUT) {
    give_up(channel, has_awaited(members) ? members : NULL);
  } else if (code == NEAP_REFUSED || has_awaited(members)) {
    check_members(channel); /* A JGroups member cannot be asked, or a connection was reset. */
  } else if (channel->sent && !leave->has_reconfirmed && has_joiner(channel->stack, view)) {
    /* Once is enough: every state provider of a later joiner has all the multicasts. */
    leave->has_reconfirmed = true;
    confirm_with_rsvp(channel);
  } else {
    finish_confirming(channel);
  }
}

static void start_confirming(struct neap_channel *channel, uint64_t timeout)
{
  struct neap_leave_state *leave = &channel->leave;
  leave->started_at = channel->world->now;
  leave->follows_progress = timeout == NEAP_TIMEOUT_DEFAULT;
  bool has_deadline = timeout != NEAP_TIMEOUT_NONE && !leave->follows_progress;
  leave->deadline = has_deadline ? leave->started_at + timeout : UINT64_MAX;
  neap_delivery_update_space(channel);
  if (channel->has_rsvp)
    confirm_with_rsvp(channel);
  else
    check_members(channel);
}

/* ---- The application's requests ---- */

/* Runs the stack until the accepted messages have reached the network. */
static void transmit_accepted(struct neap_channel *channel)
{
  neap_stack_event_down(channel->stack, &NEAP_EVENT(closing));
  for (unsigned turns = 0; turns < MAX_CLOSING_TURNS; turns++) {
    if (!channel->stack || channel->stack->suspended) return;
    if (!neap_stack_turn(channel->stack)) return;
  }
}

void neap_channel_leave(struct neap_channel *channel, uint64_t timeout)
{
  if (channel->state == NEAP_CHANNEL_CLOSED || channel->leave_requested) return;
  channel->leave_requested = true;
  neap_state_on_leave(channel);
  channel->leave.stall_limit = neap_channel_stall_limit(channel);
  if (channel->state == NEAP_CHANNEL_JOINING && channel->stack &&
      (channel->is_join_deferred || neap_stack_provides(channel->stack, "sync"))) {
    neap_leave_disconnect(channel); /* The group may have admitted this member, and wait for it. */
  } else if (channel->state != NEAP_CHANNEL_JOINED ||
             !(channel->has_membership || channel->has_consensus)) {
    if (channel->state == NEAP_CHANNEL_JOINED && channel->stack->pending)
      transmit_accepted(channel);
    neap_channel_close(channel);
  } else {
    start_confirming(channel, timeout);
  }
}

void neap_channel_abort(struct neap_channel *channel, bool may_run_stack)
{
  if (channel->state == NEAP_CHANNEL_CLOSED) return;
  if (channel->state == NEAP_CHANNEL_JOINED && !channel->leave.is_delivering) {
    remove_leavers(channel);
    add_unconfirmed(channel, NULL, NEAP_CLOSED);
    bool may_have_unsent = channel->losses.code || channel->stack->gate.backlog;
    if (may_have_unsent && may_run_stack) transmit_accepted(channel);
  }
  if (channel->state != NEAP_CHANNEL_CLOSED && !channel->leave_requested)
    warn_of_losses(channel, "close");
  neap_channel_close(channel);
}
