/* The delivery queue and the per-sender inboxes of a channel; channel.h describes the scheme.
 *
 * Flow control does not slow a sender of unreliable messages, so it can fill the inboxes. To keep
 * it from blocking reliable traffic, its messages do not count against the space for reliable ones,
 * and are dropped if they delay those for long.
 *
 * Invariants: rx_bytes - rx_unreliable is the sum of the inboxes' `bytes`, and rx_exempt that of
 * their `exempt`. The channel is in the world's busy list whenever its queue is not empty, an inbox
 * is interrupted or a deferred entry is due. */

#include "channel/delivery.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"
#include "channel/call_hold.h"
#include "channel/private.h"
#include "channel/event_log.h"
#include "core/layer.h"

/* Bytes charged per message in addition to its payload, so that rx_limit also bounds the number of
 * empty messages. This is roughly the size of a message descriptor. */
enum { MSG_OVERHEAD = 256 };

/* On a path with a long RTT, a sender's window grows to several times rx_limit. If the application
 * paused, that one sender could fill the queue. The messages of all senders would then be dropped,
 * and a member that leaves would never retransmit its own. The bytes that a Neap member has queued
 * beyond NEAP_RX_PER_SENDER are therefore "exempt": they do not count against the limit. The exempt
 * bytes of all senders together are limited to the size of one multicast window and one unicast
 * window at their largest default. */
enum {
  MAX_EXEMPT = 2 * (NEAP_MAX_AUTO_WINDOW_BYTES + NEAP_MAX_AUTO_WINDOW_MESSAGES * MSG_OVERHEAD)
};

/* The age from which an unreliable message is dropped if it delays a reliable one or an event. A
 * guess: enough for a burst, and well below the timeouts of calls and RSVP sends. */
enum { MAX_UNRELIABLE_DELAY_MS = 1000 };

/* An inspection is a call with which another member reads this one's settings or status. It
 * normally bypasses the sender's inbox. Beyond this number, it waits in the inbox, so that rx_limit
 * bounds the memory. */
enum { MAX_QUEUED_INSPECTIONS = 256 };

/* ---- Queue ---- */

static void mark_busy(struct neap_channel *channel)
{
  if (neap_list_empty(&channel->busy))
    neap_link_insert_before(&channel->world->busy, &channel->busy);
}

/* Appends a zeroed entry to the delivery queue and marks the channel as needing to be polled. */
static struct neap_delivery *append_entry(struct neap_channel *channel)
{
  struct neap_delivery *entry = channel->spare;
  channel->spare = NULL;
  if (!entry) entry = neap_malloc(sizeof *entry);
  *entry = (struct neap_delivery){.is_late = channel->leave.is_cut};
  if (channel->queue_last)
    channel->queue_last->next = entry;
  else
    channel->queue = entry;
  channel->queue_last = entry;
  mark_busy(channel);
  return entry;
}

/* Returns an interrupted inbox and clears its flag, or returns NULL if there is none. */
static struct neap_inbox *take_interrupted(struct neap_channel *channel)
{
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox || !inbox->is_interrupted) continue;
    inbox->is_interrupted = false;
    return inbox;
  }
  channel->has_interrupted = false;
  return NULL;
}

/* Unlinks the first entry of a list and returns it. */
static struct neap_delivery *pop_entry(struct neap_delivery **first, struct neap_delivery **last)
{
  struct neap_delivery *entry = *first;
  *first = entry->next;
  if (!*first) *last = NULL;
  entry->next = NULL;
  return entry;
}

static void recycle_entry(struct neap_channel *channel, struct neap_delivery *entry)
{
  free(channel->spare);
  channel->spare = entry;
}

/* ---- Events ---- */

/* An event in the delivery queue or owned by the application. */
struct queued_event {
  struct neap_event event;
  /* The stack that the event came from, or NULL. The event holds a reference to the stack, because
   * the event's peers and messages point into it. */
  struct neap_stack *stack;
};

static struct neap_event *copy_event(struct neap_channel *channel, const struct neap_event *event)
{
  struct queued_event *queued = neap_malloc(sizeof *queued);
  queued->event = neap_event_copy(event);
  queued->stack = channel->stack;
  if (queued->stack) queued->stack->holders++;
  return &queued->event;
}

bool neap_delivery_keeps_order(const struct neap_delivery *entry)
{
  if (!entry->event) return entry->inbox != NULL;
  unsigned kind = entry->event->kind;
  return kind == NEAP_EVENT_VIEW || kind == NEAP_EVENT_BLOCK || kind == NEAP_EVENT_UNBLOCK;
}

void neap_delivery_add_event(struct neap_channel *channel, const struct neap_event *event)
{
  struct neap_delivery *entry = append_entry(channel);
  entry->event = copy_event(channel, event);
  entry->is_ordered = channel->stack_is_ordered && neap_delivery_keeps_order(entry);
  entry->blocks_multicasts = channel->in_flush && event->kind == NEAP_EVENT_VIEW;
  channel->blocking_views += entry->blocks_multicasts;
  channel->waiting_events++;
  neap_channel_log_event(channel, event);
}

void neap_channel_free_event(struct neap_event *event)
{
  struct queued_event *queued = NEAP_CONTAINER_OF(event, struct queued_event, event);
  struct neap_stack *stack = queued->stack;
  neap_event_release(event);
  free(queued);
  if (!stack) return;
  stack->holders--;
  if (stack->closed && !stack->pools.msgs_in_use && !stack->holders) neap_stack_destroy(stack);
}

void neap_delivery_add_call(struct neap_channel *channel, struct neap_call *call)
{
  append_entry(channel)->call = call;
}

/* ---- Dequeuing ---- */

/* Returns true if ordered delivery makes `entry` wait until the application has taken all
 * deliverable messages and its callbacks have returned. If the stack stops asking for ordered
 * delivery, the first entry after that must still wait for the ordered ones. */
static bool must_wait(const struct neap_channel *channel, const struct neap_delivery *entry)
{
  return (entry->is_ordered || channel->last_was_ordered) &&
         (channel->deliverable || channel->running_callbacks);
}

static bool is_deferred_due(const struct neap_channel *channel)
{
  return channel->deferred && !must_wait(channel, channel->deferred);
}

void neap_channel_set_running(struct neap_channel *channel, uint32_t callbacks)
{
  channel->running_callbacks = callbacks;
  if (is_deferred_due(channel)) mark_busy(channel);
}

/* Appends `entry` to the deferred list. The application gets `notice` in its place: a
 * delivery_deferred event for an event, or the inbox with a count of 0 for messages. */
static void defer_entry(
  struct neap_channel *channel, struct neap_delivery *entry, struct neap_delivery *notice)
{
  struct neap_delivery *last = channel->deferred_last;
  *notice = (struct neap_delivery){.inbox = entry->inbox};
  if (entry->inbox) {
    entry->inbox->deferred += entry->count;
  } else {
    struct neap_view *view = entry->event->kind == NEAP_EVENT_VIEW ? entry->event->view.view : NULL;
    notice->event = copy_event(channel, &NEAP_EVENT(delivery_deferred, .view = view));
  }
  if (entry->inbox && last && last->inbox == entry->inbox &&
      last->is_ordered == entry->is_ordered) {
    last->count += entry->count;
    recycle_entry(channel, entry);
  } else {
    entry->number = ++channel->deferred_total;
    if (last)
      last->next = entry;
    else
      channel->deferred = entry;
    channel->deferred_last = entry;
  }
}

/* Passes an unlinked entry to the application by moving it into `result`. */
static void hand_over(
  struct neap_channel *channel, struct neap_delivery *entry, struct neap_delivery *result)
{
  *result = *entry;
  recycle_entry(channel, entry);
  if (result->event) channel->waiting_events--;
  if (neap_delivery_keeps_order(result)) channel->last_was_ordered = result->is_ordered;
  if (result->inbox) {
    result->inbox->deliverable += result->count;
    channel->deliverable += result->count;
  } else if (!result->event) {
    channel->calls.queued_inspections -= result->inspection != NULL;
  } else if (result->event->kind == NEAP_EVENT_VIEW) {
    struct neap_view *view = result->event->view.view;
    neap_view_unref(channel->delivered_view);
    channel->delivered_view = view->stack == channel->stack ? neap_view_ref(view) : NULL;
    channel->blocking_views -= result->blocks_multicasts;
    if (result->blocks_multicasts) neap_flush_update_blocked(channel);
  }
  if (result->event) neap_fetch_on_taken(channel, result->event);
}

bool neap_channel_next(struct neap_channel *channel, struct neap_delivery *entry)
{
  struct neap_inbox *interrupted = channel->has_interrupted ? take_interrupted(channel) : NULL;
  if (interrupted) {
    *entry = (struct neap_delivery){.inbox = interrupted};
    return true;
  }
  if (is_deferred_due(channel)) {
    struct neap_delivery *due = pop_entry(&channel->deferred, &channel->deferred_last);
    if (due->inbox) due->inbox->deferred -= due->count;
    hand_over(channel, due, entry);
    return true;
  }
  if (!channel->queue) {
    neap_link_remove(&channel->busy);
    return false;
  }
  struct neap_delivery *first = pop_entry(&channel->queue, &channel->queue_last);
  if ((channel->deferred || must_wait(channel, first)) && neap_delivery_keeps_order(first))
    defer_entry(channel, first, entry);
  else
    hand_over(channel, first, entry);
  return true;
}

/* ---- Inboxes ---- */

struct neap_inbox *neap_delivery_inbox(struct neap_channel *channel, struct neap_peer *peer)
{
  NEAP_ARRAY_RESERVE(channel->inboxes, channel->inboxes_capacity, peer->slot + 1);
  if (!channel->inboxes[peer->slot]) {
    channel->inboxes[peer->slot] = neap_calloc(1, sizeof **channel->inboxes);
    channel->inboxes[peer->slot]->peer = peer;
  }
  return channel->inboxes[peer->slot];
}

static inline uint32_t now_ms(const struct neap_channel *channel)
{
  return (uint32_t)(channel->world->now / NEAP_MS(1));
}

/* True if `m` was sent as unreliable, and no layer has made it reliable. */
static inline bool is_unreliable(const struct neap_msg *m)
{
  return m->flags & NEAP_NO_RELIABILITY && !neap_msg_is_reliable(m);
}

/* Recomputes stack->rx_space, the number of bytes that the reliable layers may still pass up. The
 * stack must be open, which it is while an inbox has messages. */
static inline void update_space(struct neap_channel *channel)
{
  uint64_t counted =
    channel->rx_bytes - channel->rx_unreliable - neap_min(channel->rx_exempt, MAX_EXEMPT);
  channel->stack->rx_space = channel->rx_capacity - neap_min(counted, channel->rx_capacity);
}

/* Exempts what `inbox` holds beyond NEAP_RX_PER_SENDER, up to `max` bytes. */
static void update_exemption(struct neap_channel *channel, struct neap_inbox *inbox, uint64_t max)
{
  uint64_t excess = inbox->bytes - neap_min(inbox->bytes, NEAP_RX_PER_SENDER);
  channel->rx_exempt -= inbox->exempt;
  inbox->exempt = neap_min(excess, max);
  channel->rx_exempt += inbox->exempt;
}

void neap_delivery_update_space(struct neap_channel *channel)
{
  if (!channel->stack) return;
  /* With virtual synchrony (a view with a transitional set), each view change needs a flush, whose
   * messages arrive behind their senders' multicasts. If a full queue refused those multicasts, a
   * slow application would hold up the view change for the whole group. The capacity is therefore
   * rx_limit per member, so that every sender's window fits. The same holds during a pause, which
   * ends only if the acks for the chunks of state can arrive, and during a leave, because the
   * others may be leaving too. */
  const struct neap_view *view = channel->stack->view;
  bool is_per_member =
    view && (view->transitional || channel->pause.scope || channel->leave_requested);
  channel->rx_capacity = channel->rx_limit * (is_per_member ? view->count : 1);
  update_space(channel);
}

/* Adds `count` messages, which are in the inbox already, to the queue. */
static void add_messages(struct neap_channel *channel, struct neap_inbox *inbox, uint32_t count)
{
  if (!count) return;
  if (!inbox->peer->self) channel->samples.totals.received += count;
  if (channel->leave.is_cut && channel->leave.phase != NEAP_LEAVE_FINISHING) inbox->late += count;
  if (channel->handler_wait.state < NEAP_HANDLER_SET) neap_handler_wait_on_messages(channel);
  /* With consensus, nothing is exempt. raft passes entries up for as long as the queue has space,
   * so only that space limits it. */
  if (inbox->bytes > NEAP_RX_PER_SENDER && !channel->has_consensus &&
      neap_window_may_grow(channel->stack, inbox->peer))
    update_exemption(channel, inbox, UINT64_MAX);
  neap_delivery_update_space(channel);
  struct neap_delivery *last = channel->queue_last;
  if (last && last->inbox == inbox && last->is_ordered == channel->stack_is_ordered) {
    last->count += count;
    return;
  }
  struct neap_delivery *entry = append_entry(channel);
  entry->inbox = inbox;
  entry->count = count;
  entry->is_ordered = channel->stack_is_ordered;
}

/* Handles a unicast with a call header that need not wait for the sender's earlier messages: a
 * reply, or a request for inspection. Returns true if it has taken ownership of `m`, or false if
 * `m` belongs in the inbox. */
static bool bypass_inbox(struct neap_channel *channel, struct neap_msg *m)
{
  struct neap_correlator_many_hdr hdr = neap_calls_header(m);
  if (hdr.type != NEAP_CALL_REQUEST) {
    neap_calls_on_reply(channel, m);
    neap_msg_free(m);
    return true;
  }
  if (hdr.correlator != NEAP_CORRELATOR_INSPECTION) return false;
  if (channel->calls.queued_inspections == MAX_QUEUED_INSPECTIONS) return false;
  channel->calls.queued_inspections++;
  append_entry(channel)->inspection = m;
  return true;
}

/* Accounts for a message that has been linked into `inbox`. */
static inline void count_message(
  struct neap_channel *channel, struct neap_inbox *inbox, struct neap_msg *m)
{
  inbox->count++;
  if (inbox->is_all_held && neap_pause_exempts(inbox, m)) inbox->is_all_held = false;
  if (is_unreliable(m)) {
    channel->rx_unreliable += m->len + MSG_OVERHEAD;
    m->queued_at_ms = now_ms(channel);
    /* A JGroups sender may have spent flow control credits on the message. Count it as processed
     * now, so that the credits do not wait for the application. */
    neap_byte_counter_detach(m);
  } else {
    inbox->bytes += m->len + MSG_OVERHEAD;
  }
  channel->rx_bytes += m->len + MSG_OVERHEAD;
}

/* Takes ownership of a batch from one sender, and adds it to that sender's inbox. */
static void add_batch(struct neap_channel *channel, struct neap_batch *batch)
{
  struct neap_inbox *inbox = NULL;
  uint32_t count = 0;
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->marks & NEAP_INTERNAL || m->flags & NEAP_FROM_OPTIONAL) {
      neap_msg_free(m); /* A protocol message that no layer consumed. */
      continue;
    }
    if (m->marks & (NEAP_REPLAYED | NEAP_IN_DOUBT)) {
      inbox = neap_delivery_inbox(channel, m->from);
      if (m->marks & NEAP_REPLAYED)
        inbox->highest_repeated = neap_max(inbox->highest_repeated, m->seqno);
      /* In the stack, NEAP_REPLAYED means that the message was passed up before. That delivery no
       * longer matters, because a fetched state has replaced its effect. For the application, the
       * mark means instead that the fetched state may already include the message. */
      m->marks &= (uint16_t)~NEAP_REPLAYED;
      if (m->marks & NEAP_IN_DOUBT) m->marks |= NEAP_REPLAYED;
    }
    if (neap_msg_is_call(m) && m->to) {
      /* A reply can end a call, which adds an entry to the queue. The messages that arrived before
       * the reply must precede that entry. */
      add_messages(channel, inbox, count);
      count = 0;
      if (bypass_inbox(channel, m)) continue;
    }
    if (neap_msg_is_call(m) &&
        (neap_serve_refuse_if_leaving(channel, m) || neap_call_hold_on_arrival(channel, m))) {
      neap_msg_free(m);
      continue;
    }
    if (!neap_msg_is_reliable(m) && channel->rx_bytes > channel->rx_limit) {
      channel->rx_dropped++;
      neap_msg_mark_failed(m);
      neap_msg_free(m);
      continue;
    }
    if (!inbox) inbox = neap_delivery_inbox(channel, m->from);
    if (inbox->last)
      inbox->last->next = m;
    else
      inbox->first = m;
    inbox->last = m;
    count_message(channel, inbox, m);
    count++;
  }
  add_messages(channel, inbox, count);
}

void neap_delivery_add_batch(struct neap_stack_owner *owner, struct neap_batch *batch)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  if (NEAP_BUFFERED(channel->stack)) channel->world->observer->delivered(batch);
  add_batch(channel, batch);
}

void neap_delivery_add_request(struct neap_channel *channel, struct neap_msg *m)
{
  struct neap_batch batch = {0};
  neap_batch_push(&batch, m);
  add_batch(channel, &batch);
}

void neap_delivery_put_back(struct neap_channel *channel, struct neap_msg *m)
{
  struct neap_inbox *inbox = neap_delivery_inbox(channel, m->from);
  m->next = inbox->first;
  inbox->first = m;
  if (!inbox->last) inbox->last = m;
  count_message(channel, inbox, m);
  inbox->deliverable++;
  channel->deliverable++;
  update_space(channel);
  neap_delivery_interrupt(channel, inbox);
}

/* Removes the first message from the inbox and returns it. */
static inline struct neap_msg *unlink_message(
  struct neap_channel *channel, struct neap_inbox *inbox)
{
  struct neap_msg *m = inbox->first;
  inbox->first = m->next;
  if (!m->next) inbox->last = NULL;
  m->next = NULL;
  inbox->count--;
  if (is_unreliable(m))
    channel->rx_unreliable -= m->len + MSG_OVERHEAD;
  else
    inbox->bytes -= m->len + MSG_OVERHEAD;
  channel->rx_bytes -= m->len + MSG_OVERHEAD;
  if (inbox->exempt) update_exemption(channel, inbox, inbox->exempt);
  if (!m->to && neap_msg_is_reliable(m))
    inbox->highest_taken = neap_max(inbox->highest_taken, neap_msg_last_seqno(m));
  update_space(channel);
  return m;
}

static inline struct neap_msg *take_deliverable(
  struct neap_channel *channel, struct neap_inbox *inbox)
{
  inbox->deliverable--;
  channel->deliverable--;
  return unlink_message(channel, inbox);
}

/* Returns true if a reliable message or an event may be waiting for the messages in `inbox`. Other
 * senders and events wait for them only with ordered delivery, or after an expired time slice. */
static bool delays_others(const struct neap_channel *channel, const struct neap_inbox *inbox)
{
  if (inbox->bytes) return true;
  if (!channel->deferred && !channel->queue && !channel->has_interrupted) return false;
  return channel->waiting_events || channel->rx_bytes > channel->rx_unreliable;
}

/* Drops the unreliable messages at the front of `inbox` that the application has not reached within
 * MAX_UNRELIABLE_DELAY_MS. */
static void drop_overdue(struct neap_channel *channel, struct neap_inbox *inbox)
{
  while (inbox->deliverable && is_unreliable(inbox->first) &&
         now_ms(channel) - inbox->first->queued_at_ms >= MAX_UNRELIABLE_DELAY_MS) {
    /* Lua may have seen a request with neap_bind_inbox_peek(), and expect to take it next. */
    if (neap_msg_is_call(inbox->first)) break;
    channel->rx_dropped++;
    neap_msg_free(take_deliverable(channel, inbox));
  }
  if (is_deferred_due(channel)) mark_busy(channel);
}

void neap_delivery_interrupt(struct neap_channel *channel, struct neap_inbox *inbox)
{
  inbox->is_interrupted = channel->has_interrupted = true;
  mark_busy(channel);
}

void neap_delivery_revisit(struct neap_channel *channel)
{
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox) continue;
    inbox->is_all_held = false;
    if (inbox->deliverable) neap_delivery_interrupt(channel, inbox);
  }
}

static inline bool can_take(const struct neap_channel *channel, struct neap_inbox *inbox)
{
  return inbox->deliverable && (!channel->pause.scope || neap_pause_select(channel, inbox));
}

const struct neap_msg *neap_inbox_peek(struct neap_channel *channel, struct neap_inbox *inbox)
{
  return !channel->suspended && can_take(channel, inbox) ? inbox->first : NULL;
}

struct neap_msg *neap_inbox_take_in_slice(struct neap_channel *channel, struct neap_inbox *inbox)
{
  if (channel->suspended) return NULL;
  if (channel->rx_unreliable && delays_others(channel, inbox)) drop_overdue(channel, inbox);
  if (!can_take(channel, inbox)) return NULL;
  if (!neap_time_slice_admit(&channel->world->time_slice)) {
    neap_delivery_interrupt(channel, inbox);
    return NULL;
  }
  struct neap_msg *m = take_deliverable(channel, inbox);
  if (m->present >> NEAP_SLOT_TIMESTAMP & 1) neap_samples_on_timestamp(channel, m);
  return m;
}

struct neap_inbox *neap_channel_next_inbox(struct neap_channel *channel, uint32_t *slot)
{
  for (; *slot < channel->inboxes_capacity && !channel->suspended; ++*slot) {
    struct neap_inbox *inbox = channel->inboxes[*slot];
    if (inbox && (inbox->deliverable || inbox->deferred)) {
      ++*slot;
      return inbox;
    }
  }
  return NULL;
}

void neap_delivery_remove_peer(struct neap_stack_owner *owner, struct neap_peer *peer)
{
  struct neap_channel *channel = CHANNEL_OF(owner);
  if (peer->slot >= channel->inboxes_capacity || !channel->inboxes[peer->slot]) return;
  /* The inbox must be empty: a message in it would have kept the peer from being freed. */
  NEAP_ASSERT(!channel->inboxes[peer->slot]->count);
  free(channel->inboxes[peer->slot]);
  channel->inboxes[peer->slot] = NULL;
}

void neap_delivery_release(struct neap_delivery *entry)
{
  if (entry->event) neap_channel_free_event(entry->event);
  if (entry->call) neap_call_free(entry->call);
  if (entry->inspection) neap_msg_free(entry->inspection);
}

static void discard_entry(struct neap_channel *channel, struct neap_delivery *entry)
{
  if (entry->event) channel->waiting_events--;
  neap_delivery_release(entry);
  free(entry);
}

/* Discards the entries for messages and inspections, and the deferred list. With ordered delivery,
 * also discards the views, block and unblock events, because the application must not see them
 * without the messages that preceded them. The other entries stay in the queue. */
static void discard_entries(struct neap_channel *channel)
{
  bool after_ordered = channel->last_was_ordered || channel->deferred;
  while (channel->deferred)
    discard_entry(channel, pop_entry(&channel->deferred, &channel->deferred_last));
  channel->queue_last = NULL;
  for (struct neap_delivery **link = &channel->queue; *link;) {
    struct neap_delivery *entry = *link;
    after_ordered |= entry->is_ordered;
    if (entry->inbox || entry->inspection || (after_ordered && neap_delivery_keeps_order(entry))) {
      *link = entry->next;
      discard_entry(channel, entry);
    } else {
      entry->blocks_multicasts = false;
      channel->queue_last = entry;
      link = &entry->next;
    }
  }
}

void neap_delivery_free_inboxes(struct neap_channel *channel)
{
  discard_entries(channel);
  channel->suspended = false;
  for (uint32_t i = 0; i < channel->inboxes_capacity; i++) {
    struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    while (inbox->first) neap_msg_free(unlink_message(channel, inbox));
    free(inbox);
  }
  free(channel->inboxes);
  channel->inboxes = NULL;
  channel->inboxes_capacity = channel->deliverable = channel->calls.queued_inspections = 0;
}

void neap_delivery_check(const struct neap_stack_owner *owner)
{
  const struct neap_channel *channel = CHANNEL_OF(owner);
  uint64_t bytes = 0, exempt = 0, deliverable = 0;
  for (uint32_t i = 0; i < channel->inboxes_capacity; i++) {
    const struct neap_inbox *inbox = channel->inboxes[i];
    if (!inbox) continue;
    NEAP_ASSERT(inbox->deliverable + inbox->deferred <= inbox->count);
    NEAP_ASSERT(!inbox->first == !inbox->count && (channel->deferred || !inbox->deferred));
    deliverable += inbox->deliverable;
    bytes += inbox->bytes;
    exempt += inbox->exempt;
    NEAP_ASSERT(inbox->exempt <= inbox->bytes);
  }
  NEAP_ASSERT(exempt == channel->rx_exempt);
  NEAP_ASSERT(bytes + channel->rx_unreliable == channel->rx_bytes);
  NEAP_ASSERT(deliverable == channel->deliverable);
  NEAP_ASSERT(!channel->deferred == !channel->deferred_last);
  NEAP_ASSERT(!is_deferred_due(channel) || !neap_list_empty(&channel->busy));
  NEAP_ASSERT(channel->is_blocked || !channel->has_blocked_sender);
  NEAP_ASSERT(!channel->queue == !channel->queue_last);
  NEAP_ASSERT(!channel->waiting_events || channel->queue || channel->deferred);
}
