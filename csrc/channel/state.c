/* The provider's side of state transfer: chunking and flow control. channel.h describes the
 * interface, and events.def the events. fetch.c has the requester's side.
 *
 * The application sees events later than this file does, so it may act on a transfer that has
 * already ended here. Every call therefore names its transfer, and fails if that is over.
 *
 * A provider's small writes are collected into one chunk. That is sent at the latest when the
 * application returns to the event loop, so collecting never delays the requester. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "channel/call_hold.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/layer.h"

#include <stdio.h>

/* Only complete chunks count as progress, so a chunk must arrive within stall_timeout. With the
 * default timeout, one of this size needs about 10 kbit/s. */
enum { MAX_CHUNK_BYTES = 65536 };

#define MISSING_REASON "the state provider has failed to fetch the state itself"

struct neap_digest *neap_channel_get_digest(struct neap_channel *channel, bool for_state)
{
  struct neap_event query = NEAP_EVENT(get_digest);
  if (channel->stack && neap_stack_ask_down(channel->stack, &query) &&
      (query.get_digest.can_provide_state || !for_state))
    return query.get_digest.digest;
  neap_event_release(&query);
  return NULL;
}

/* ---- Provider ---- */

static bool is_providing(const struct neap_channel *channel, uint32_t request_id)
{
  return channel->provide.is_active && channel->provide.request_id == request_id;
}

/* Ends the transfer, and discards the writes that have not been sent. */
static void clear_provide(struct neap_state_provide *provide)
{
  provide->is_active = false;
  neap_timer_stop(&provide->timer);
  free(provide->collected);
  provide->collected = NULL;
  provide->collected_len = 0;
}

static void stop_providing(struct neap_channel *channel)
{
  clear_provide(&channel->provide);
  neap_pause_end(channel);
}

static void on_request(struct neap_channel *channel, const struct neap_state_request_event *event)
{
  stop_providing(channel);
  if (!channel->leave_requested) channel->leave.was_transferring = true;
  channel->provide = (struct neap_state_provide){.request_id = event->request_id,
    .is_active = true,
    .at_view = event->at_view,
    .limit = event->max_bytes};
}

static void on_credit(struct neap_state_provide *provide, uint64_t limit)
{
  /* The limit is the window plus the bytes that the requester has consumed, initially 0. A window
   * that grows is larger than a chunk, so that overestimating `consumed` has no effect. */
  if (!provide->window) provide->window = limit;
  provide->limit = limit;
  provide->consumed = limit - provide->window;
}

static void send_chunk(struct neap_channel *channel, const uint8_t *data, uint32_t len)
{
  const struct neap_state_provide *provide = &channel->provide;
  struct neap_msg *m = neap_msg_new_bytes(channel->stack, data, len);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(state_write, .request_id = provide->request_id,
                                          .total_bytes = provide->total_bytes, .msg = m));
}

static void send_collected(struct neap_channel *channel)
{
  struct neap_state_provide *provide = &channel->provide;
  if (!provide->collected_len) return;
  neap_timer_stop(&provide->timer);
  send_chunk(channel, provide->collected, provide->collected_len);
  provide->collected_len = 0;
}

static void on_collect_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  send_collected(NEAP_CONTAINER_OF(timer, struct neap_channel, provide.timer));
}

/* Sends or collects a piece of at most chunk_size bytes. It is never split between chunks. */
static void write_piece(struct neap_channel *channel, const uint8_t *data, uint32_t len)
{
  struct neap_state_provide *provide = &channel->provide;
  struct neap_world *world = channel->world;
  bool is_large = len > provide->chunk_size / 2; /* Two of these would not fit together. */
  if (is_large || provide->collected_len + len > provide->chunk_size) send_collected(channel);
  if (is_large) {
    send_chunk(channel, data, len);
    return;
  }
  if (!provide->collected) provide->collected = neap_malloc(MAX_CHUNK_BYTES);
  if (!provide->collected_len) {
    provide->timer = (struct neap_timer){.world = world, .fire = on_collect_timer};
    neap_timers_start(&world->timers, &provide->timer, world->now);
  }
  memcpy(provide->collected + provide->collected_len, data, len);
  provide->collected_len += len;
}

int64_t neap_channel_write_state(struct neap_channel *channel, uint32_t request_id,
  const void *data, size_t len, uint64_t total_bytes)
{
  struct neap_stack *stack = channel->stack;
  struct neap_state_provide *provide = &channel->provide;
  if (channel->state != NEAP_CHANNEL_JOINED || !is_providing(channel, request_id))
    return NEAP_CLOSED;
  /* Finding the layer takes microseconds, so that is repeated only after a change. */
  if (!provide->chunk_size || provide->journal_version != channel->journal.version) {
    provide->journal_version = channel->journal.version;
    uint64_t chunk_size = neap_requests_param(channel, "state", "chunk_size", UINT64_MAX);
    provide->chunk_size =
      (uint32_t)neap_min(chunk_size, neap_min(stack->max_body, (uint64_t)MAX_CHUNK_BYTES));
  }
  if (len) provide->total_bytes = total_bytes;
  size_t accepted = 0;
  while (accepted < len) {
    uint32_t size = (uint32_t)neap_min((size_t)provide->chunk_size, len - accepted);
    /* A chunk may exceed the window if no other is outstanding, or it could never be sent. */
    if (provide->written + size > provide->limit && provide->written > provide->consumed) break;
    write_piece(channel, (const uint8_t *)data + accepted, size);
    provide->written += size;
    accepted += size;
  }
  return (int64_t)accepted;
}

/* ---- Events ---- */

bool neap_state_on_event(struct neap_channel *channel, const struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_STATE_BEGIN:
  case NEAP_EVENT_STATE_CHUNK:
  case NEAP_EVENT_STATE_END:
  case NEAP_EVENT_STATE_ABORTED:
  case NEAP_EVENT_STATE_FAILED:
    return neap_fetch_on_event(channel, event);
  case NEAP_EVENT_VIEW:
    neap_fetch_on_view(channel, event->view.view);
    return true;
  case NEAP_EVENT_STATE_WAITING:
    memcpy(channel->fetch.waiting_for, event->state_waiting.reason, NEAP_EVENT_TEXT);
    return false;
  case NEAP_EVENT_STATE_RELEASED:
    if (event->state_released.request_id == channel->fetch.transfer_id)
      neap_call_hold_release(channel);
    return false;
  case NEAP_EVENT_DRAIN: /* The application may refuse the transfer from here on. */
    if (event->drain.peer)
      on_request(
        channel, &(struct neap_state_request_event){.request_id = event->drain.request_id});
    return true;
  case NEAP_EVENT_STATE_REQUEST:
    on_request(channel, &event->state_request);
    if (event->state_request.peer)
      neap_delivery_inbox(channel, event->state_request.peer)->needs_link_check = true;
    return true;
  case NEAP_EVENT_STATE_CREDIT:
    if (is_providing(channel, event->state_credit.request_id))
      on_credit(&channel->provide, event->state_credit.max_bytes);
    return true;
  case NEAP_EVENT_STATE_STOP:
    if (is_providing(channel, event->state_stop.request_id)) stop_providing(channel);
    return true;
  default:
    return true;
  }
}

void neap_state_clear(struct neap_channel *channel)
{
  neap_fetch_clear(channel);
  clear_provide(&channel->provide);
  neap_timer_stop(&channel->pause.timer);
  neap_pause_init(channel);
}

/* Sends the provider's reply `event` if its transfer is still in progress. */
static int reply_as_provider(struct neap_channel *channel, struct neap_event *event)
{
  if (!is_providing(channel, (uint32_t)neap_event_key(event))) return NEAP_CLOSED;
  send_collected(channel);
  neap_stack_event_down(channel->stack, event);
  if (event->kind == NEAP_EVENT_STATE_READ_END)
    neap_pause_end(channel);
  else
    stop_providing(channel);
  return 0;
}

bool neap_channel_is_late_fetch(const struct neap_channel *channel, uint64_t requested_at)
{
  return channel->leave_requested && requested_at > channel->leave.started_at;
}

void neap_state_stop_for_leave(struct neap_channel *channel)
{
  reply_as_provider(channel, &NEAP_EVENT(state_stop, .request_id = channel->provide.request_id,
                               .reason = "the state provider is leaving"));
}

static int begin_reading(struct neap_channel *channel, uint32_t request_id)
{
  if (!is_providing(channel, request_id)) return NEAP_CLOSED;
  /* A handler that waits for the leave may have applied only a part of its message. A transfer that
   * begins now would also hold back messages that the leave has to deliver. */
  if (channel->leave.phase > NEAP_LEAVE_DRAINING ||
      (channel->leave_requested && channel->has_consensus)) {
    neap_state_stop_for_leave(channel);
    return NEAP_CLOSED;
  }
  if (neap_fetch_lacks_state(&channel->fetch)) {
    struct neap_event stop = NEAP_EVENT(state_stop, .request_id = request_id);
    strcpy(stop.state_stop.reason, channel->fetch.phase ? NEAP_STATE_FETCHING : MISSING_REASON);
    reply_as_provider(channel, &stop);
    return NEAP_CLOSED;
  }
  /* A consensus layer itself delivers no entries while a snapshot is read. */
  if (!channel->has_consensus && !neap_pause_try(channel)) return NEAP_WOULD_BLOCK;
  /* After a merge or a departure, a digest can cover multicasts that are still in the inboxes. */
  struct neap_digest *digest =
    channel->stack->abandoned_receipts ? NULL : neap_channel_get_digest(channel, true);
  neap_stack_event_down(
    channel->stack, &NEAP_EVENT(state_read_begin, .request_id = request_id, .digest = digest));
  return 0;
}

int neap_channel_send_state(
  struct neap_channel *channel, unsigned kind, const struct neap_state_args *args)
{
  if (!channel->stack || channel->state != NEAP_CHANNEL_JOINED) return NEAP_CLOSED;
  uint32_t id = args->request_id;
  struct neap_event stop = NEAP_EVENT(state_stop, .request_id = id);
  switch (kind) {
  case NEAP_EVENT_STATE_READ_BEGIN:
    return begin_reading(channel, id);
  case NEAP_EVENT_STATE_READ_END:
    return reply_as_provider(channel, &NEAP_EVENT(state_read_end, .request_id = id));
  case NEAP_EVENT_STATE_WRITE:
    return reply_as_provider(channel, &NEAP_EVENT(state_write, .request_id = id));
  case NEAP_EVENT_STATE_STOP:
    snprintf(stop.state_stop.reason, sizeof stop.state_stop.reason, "%.*s", (int)args->len,
      (const char *)args->data);
    return reply_as_provider(channel, &stop);
  default:
    return NEAP_REFUSED;
  }
}

void neap_channel_drained(struct neap_channel *channel, uint64_t barrier_id, int code)
{
  if (!channel->stack) return;
  neap_stack_event_down(
    channel->stack, &NEAP_EVENT(drained, .barrier_id = barrier_id, .code = code));
}
