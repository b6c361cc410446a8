/* What a leave waits for in the application; leave.c has the phases.
 *
 * Before the confirmation, that is the "early" work: the state transfers that began before the
 * leave, and the messages, requests and views that had arrived by their end, or else by its start.
 * Delivery continues meanwhile, because an early handler may wait for a later message. Each
 * inbox therefore counts its late arrivals, and its early messages are those beyond that number.
 *
 * Once the member is out of the view, nothing arrives any more, and all that remains is awaited.
 *
 * The wait polls, so that it adds nothing to the path of a message. */

#include "base/minmax.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/guarantee.h"

/* The interval between two polls is a quarter of the time spent so far, within these bounds. */
#define MIN_POLL_INTERVAL NEAP_MS(1)
#define MAX_POLL_INTERVAL NEAP_MS(250)

uint64_t neap_leave_poll_interval(const struct neap_channel *channel)
{
  uint64_t elapsed = channel->world->now - channel->leave.phase_started_at;
  return neap_min(neap_max(elapsed / 4, MIN_POLL_INTERVAL), MAX_POLL_INTERVAL);
}

/* ---- The remaining work ---- */

/* Tests whether the leave waits for a transfer, and records the progress of that. */
static bool poll_transfers(struct neap_channel *channel)
{
  /* A snapshot that is being installed replaces only entries, which the log still has. */
  if (channel->has_consensus) return channel->provide.is_active;
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(channel->stack, &query);
  uint64_t requested_at = query.get_awaited.requested_at;
  bool is_providing = requested_at && !neap_channel_is_late_fetch(channel, requested_at);
  if (is_providing)
    channel->leave.progress_at =
      neap_max(channel->leave.progress_at, query.get_awaited.provided_at);
  neap_event_release(&query);
  return is_providing || channel->suspended || channel->fetch.phase != NEAP_FETCH_IDLE ||
         channel->calls.hold != NEAP_HOLD_NONE;
}

static uint64_t count_early(const struct neap_inbox *inbox)
{
  return inbox ? inbox->count - neap_min(inbox->late, inbox->count) : 0;
}

static uint64_t count_early_events(const struct neap_channel *channel)
{
  const struct neap_delivery *lists[] = {channel->deferred, channel->queue};
  uint64_t count = 0;
  for (size_t i = 0; i < 2 && channel->waiting_events; i++) {
    for (const struct neap_delivery *entry = lists[i]; entry; entry = entry->next) {
      bool is_awaited = !entry->is_late || channel->leave.phase == NEAP_LEAVE_FINISHING;
      count += entry->event && is_awaited && neap_delivery_keeps_order(entry);
    }
  }
  return count;
}

struct neap_backlog neap_drain_backlog(struct neap_channel *channel)
{
  struct neap_backlog backlog = {0};
  if (channel->leave.is_abandoned) return backlog;
  backlog.undelivered = count_early_events(channel);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++)
    backlog.undelivered += count_early(channel->inboxes[slot]);
  if (channel->leave.phase == NEAP_LEAVE_FINISHING)
    backlog.running = channel->running_callbacks;
  else
    backlog.running = neap_serve_count_early(channel, NULL);
  return backlog;
}

/* ---- Reporting it ---- */

static void describe_messages(
  struct neap_text *text, const struct neap_inbox *inbox, uint64_t count)
{
  char name[NEAP_ADDR_TEXT];
  if (!count) return;
  neap_text_add(text, "%s%llu message%s of %s %s not handled", text->len ? "; " : "",
    (unsigned long long)count, count == 1 ? "" : "s", neap_peer_text(inbox->peer, name),
    count == 1 ? "was" : "were");
}

static void give_up(struct neap_channel *channel, const char *host_work)
{
  struct neap_losses *losses = &channel->losses;
  struct neap_text text = neap_text_of(losses->unfinished, sizeof losses->unfinished);
  losses->unfinished_code = NEAP_TIMEOUT;
  if (host_work) neap_text_add(&text, "%s", host_work);
  if (!host_work && !channel->leave.is_cut) neap_text_add(&text, "a state transfer has not ended");
  if (!host_work) neap_serve_count_early(channel, &text);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++)
    describe_messages(&text, channel->inboxes[slot], count_early(channel->inboxes[slot]));
  if (!text.len) neap_text_add(&text, "a handler has not returned");
}

void neap_drain_give_up_on_held(
  struct neap_channel *channel, uint64_t count, const struct neap_member_list *awaited)
{
  struct neap_losses *losses = &channel->losses;
  struct neap_text text = neap_text_of(losses->unfinished, sizeof losses->unfinished);
  char name[NEAP_ADDR_TEXT];
  /* Without a flush, they wait for the sequencer, which is the first member. */
  const struct neap_peer *peer =
    awaited && awaited->count ? awaited->entries[0].peer : channel->stack->view->members[0];
  losses->unfinished_code = NEAP_TIMEOUT;
  neap_text_add(&text, "%llu received messages were not handled; their delivery waits for %s",
    (unsigned long long)count, neap_peer_text(peer, name));
}

bool neap_channel_must_handle(const struct neap_channel *channel, const struct neap_msg *m)
{
  /* A message that a layer has unwrapped lacks the mark of the link that has confirmed it. */
  bool is_reliable = neap_msg_is_reliable(m) || (!(m->flags & NEAP_NO_RELIABILITY) &&
                                                  neap_stack_provides(m->stack, "ucast_reliable"));
  if (m->from->self || !is_reliable) return false;
  return neap_msg_is_call(m) || channel->handler_wait.state != NEAP_HANDLER_NEVER;
}

static uint64_t count_unhandled(const struct neap_channel *channel, const struct neap_inbox *inbox)
{
  uint64_t count = inbox->dropped_unhandled;
  for (const struct neap_msg *m = inbox->first; m; m = m->next)
    count += neap_channel_must_handle(channel, m);
  return count;
}

void neap_drain_on_stack_closed(struct neap_channel *channel)
{
  struct neap_losses *losses = &channel->losses;
  if (!channel->leave_requested || losses->unfinished_code) return;
  struct neap_text text = neap_text_of(losses->unfinished, sizeof losses->unfinished);
  if (channel->leave.phase == NEAP_LEAVE_DRAINING || channel->leave.is_abandoned)
    neap_serve_count_early(channel, &text);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    const struct neap_inbox *inbox = channel->inboxes[slot];
    if (inbox) describe_messages(&text, inbox, count_unhandled(channel, inbox));
  }
  if (text.len) losses->unfinished_code = NEAP_CLOSED;
}

/* ---- Waiting ---- */

uint64_t neap_channel_poll_leave(
  struct neap_channel *channel, const char *host_work, bool has_host_progressed)
{
  struct neap_leave_state *leave = &channel->leave;
  uint64_t now = channel->world->now;
  bool is_draining = leave->phase == NEAP_LEAVE_DRAINING;
  if (!channel->stack || !(is_draining || leave->phase == NEAP_LEAVE_FINISHING)) return 0;
  bool may_wait = is_draining && !leave->is_cut && !leave->is_abandoned;
  bool is_transferring = may_wait && poll_transfers(channel);
  /* The multicasts that a provider has deferred reach the inboxes in the stack's next turns. */
  bool awaits_transfer = is_transferring || (may_wait && leave->was_transferring);
  leave->was_transferring = is_transferring;
  leave->is_cut = !awaits_transfer;

  struct neap_backlog backlog = awaits_transfer ? leave->backlog : neap_drain_backlog(channel);
  if (!awaits_transfer && !host_work && !backlog.undelivered && !backlog.running) return 0;
  bool has_progressed = has_host_progressed || channel->provide.written != leave->state_written ||
                        backlog.undelivered != leave->backlog.undelivered ||
                        backlog.running != leave->backlog.running;
  /* No handler runs at a member that is paused in a simulation. */
  if (has_progressed || (is_draining && channel->stack->paused)) leave->progress_at = now;
  leave->backlog = backlog;
  leave->state_written = channel->provide.written;

  uint64_t limit =
    leave->follows_progress ? leave->progress_at + leave->stall_limit : leave->deadline;
  if (now < limit) return neap_min(neap_leave_poll_interval(channel), limit - now);
  if (!channel->losses.unfinished_code) give_up(channel, host_work);
  return 0;
}
