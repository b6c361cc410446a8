/* Pauses the delivery of multicasts while a provider reads its state, so that one digest describes
 * that state exactly.
 *
 * The application may read once it has finished with each multicast that it has taken, and with all
 * earlier ones of the same sender. A multicast request is finished when its service has replied.
 * The pause then lasts until state_read_end, or the end of the transfer.
 *
 * A running handler may be slow, or may itself wait for a later multicast. Holding back all senders
 * until it returns would stall the group, or deadlock. The wait therefore has rounds:
 *
 *     ALL ---- no handler is running ----> the application reads
 *      | ^
 *      | '---- the awaited handlers have returned
 *      v     |
 *     AWAITED      after the deadline; only the senders of the running handlers are held back
 *
 * Each deadline allows twice the length of the previous round. Under constant load, it thus comes
 * to exceed the duration of any handler. The services that are running when the state is requested
 * are awaited first, even those of unicasts.
 *
 * Three kinds of message pass the pause. Unicasts and unreliable multicasts have no order relative
 * to a state. A multicast below one that was taken out of band must complete the sender's sequence.
 * This member's own multicasts pass while a handler for another sender runs, because that handler
 * may wait for a synchronous send. */

#include "channel/pause.h"

#include "base/minmax.h"
#include "base/seqno.h"
#include "channel/delivery.h"
#include "channel/private.h"

/* The first deadline. A guess: longer than a typical write to a database, and well below the
 * timeouts of the calls and synchronous sends that it may delay. */
#define MIN_PATIENCE NEAP_MS(250)

/* Interval between checks of the running handlers. It only adds to the length of the pause. */
#define POLL_INTERVAL NEAP_MS(5)

/* The transfer fails after this many rounds. The last deadline is then at least 32 s. */
enum { MAX_ROUNDS = 8 };

/* ---- Delivery during a pause ---- */

bool neap_pause_exempts(const struct neap_inbox *inbox, const struct neap_msg *m)
{
  return m->to || !neap_msg_is_reliable(m) || !neap_seqno_after(m->seqno, inbox->highest_taken);
}

static bool is_held(const struct neap_pause *pause, const struct neap_inbox *inbox)
{
  if (pause->scope == NEAP_PAUSE_AWAITED) return inbox->is_awaited;
  return !(inbox->peer->self && pause->passes_own);
}

bool neap_pause_select(const struct neap_channel *channel, struct neap_inbox *inbox)
{
  if (!is_held(&channel->pause, inbox)) return true;
  if (inbox->is_all_held) return false;
  struct neap_msg *previous = NULL, *m = inbox->first;
  uint32_t position = 0;
  for (; m && !neap_pause_exempts(inbox, m); m = m->next, position++) previous = m;
  inbox->is_all_held = !m;
  if (!m || position >= inbox->deliverable) return false;
  if (!previous) return true;
  previous->next = m->next;
  if (inbox->last == m) inbox->last = previous;
  m->next = inbox->first;
  inbox->first = m;
  return true;
}

static void set_scope(struct neap_channel *channel, enum neap_pause_scope scope)
{
  channel->pause.scope = (uint8_t)scope;
  neap_delivery_update_space(channel);
  neap_delivery_revisit(channel);
}

/* ---- Waiting for handlers ---- */

/* Updates `is_awaited` in the inboxes. Senders are added only if the scope is NEAP_PAUSE_ALL.
 * Returns true if another member is among them. */
static bool update_senders(struct neap_channel *channel)
{
  struct neap_pause *pause = &channel->pause;
  /* In mode flush, the layer has had the application process all multicasts. */
  struct neap_digest *applied =
    channel->provide.at_view ? NULL : neap_channel_get_digest(channel, false);
  bool awaits_others = false;
  pause->busy_senders = 0;
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox || (!inbox->is_awaited && pause->scope != NEAP_PAUSE_ALL)) continue;
    const struct neap_digest_entry *entry = neap_digest_find(applied, inbox->peer);
    inbox->is_awaited =
      entry && inbox->highest_taken && neap_seqno_after(inbox->highest_taken, entry->delivered);
    if (!inbox->is_awaited) continue;
    pause->busy_senders++;
    awaits_others |= !inbox->peer->self;
    neap_peer_text(inbox->peer, pause->sender);
  }
  neap_digest_unref(applied);
  return awaits_others;
}

static bool is_waiting(const struct neap_channel *channel)
{
  return channel->pause.busy_senders || channel->calls.awaited_count;
}

static void start_round(struct neap_channel *channel)
{
  struct neap_pause *pause = &channel->pause;
  uint64_t now = channel->world->now;
  pause->deadline = now + neap_max(MIN_PATIENCE, 2 * (now - pause->round_started_at));
  pause->round_started_at = now;
  pause->rounds++;
  set_scope(channel, NEAP_PAUSE_ALL);
}

/* Looks at the running handlers, and changes the scope if that is due. */
static void advance(struct neap_channel *channel)
{
  struct neap_pause *pause = &channel->pause;
  if (pause->scope == NEAP_PAUSE_AWAITED) {
    update_senders(channel);
    if (is_waiting(channel)) return;
    start_round(channel);
  }
  bool awaits_handler = update_senders(channel);
  bool awaits_service = neap_serve_await_multicasts(channel);
  pause->passes_own = awaits_handler || awaits_service;
  if (is_waiting(channel) && channel->world->now >= pause->deadline)
    set_scope(channel, NEAP_PAUSE_AWAITED);
}

bool neap_pause_try(struct neap_channel *channel)
{
  struct neap_pause *pause = &channel->pause;
  struct neap_pause before = *pause;
  if (pause->scope == NEAP_PAUSE_NONE) {
    pause->round_started_at = channel->world->now;
    neap_serve_await_running(channel);
    set_scope(channel, NEAP_PAUSE_AWAITED);
  }
  advance(channel);
  if (pause->rounds != before.rounds || pause->busy_senders != before.busy_senders ||
      pause->passes_own != before.passes_own) {
    neap_delivery_revisit(channel);
    if (is_waiting(channel) || before.busy_senders) neap_serve_report_awaited(channel);
  }
  neap_timer_stop(&pause->timer);
  if (!is_waiting(channel)) return true;
  neap_timers_start(&channel->world->timers, &pause->timer, channel->world->now + POLL_INTERVAL);
  return false;
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  static const char reason[] = "the state provider's handlers keep waiting for later multicasts";
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, pause.timer);
  uint32_t rounds = channel->pause.rounds;
  if (rounds >= MAX_ROUNDS && channel->pause.scope == NEAP_PAUSE_AWAITED) {
    neap_channel_send_state(channel, NEAP_EVENT_STATE_STOP,
      &(struct neap_state_args){channel->provide.request_id, reason, sizeof reason - 1});
  } else if (neap_pause_try(channel) || channel->pause.rounds != rounds) {
    neap_delivery_add_event(channel, &NEAP_EVENT(state_waiting));
  }
}

void neap_pause_init(struct neap_channel *channel)
{
  channel->pause = (struct neap_pause){.timer = {.world = channel->world, .fire = on_timer}};
}

void neap_pause_end(struct neap_channel *channel)
{
  if (channel->pause.scope == NEAP_PAUSE_NONE) return;
  bool has_reported_sender = channel->pause.busy_senders;
  neap_timer_stop(&channel->pause.timer);
  neap_pause_init(channel);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++)
    if (channel->inboxes[slot]) channel->inboxes[slot]->is_awaited = false;
  set_scope(channel, NEAP_PAUSE_NONE);
  if (has_reported_sender) neap_serve_report_awaited(channel);
}
