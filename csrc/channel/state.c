/* The channel's side of state transfer: request ids, the time limit of a fetch, and the chunking
 * and flow control of a provider. channel.h describes the interface, and events.def the events.
 *
 * The application sees events later than this file does, so it may act on a transfer that has
 * already ended here. Every call therefore names its transfer, and fails if that is over.
 *
 * A joiner that asks for the state lacks it until a fetch succeeds, or it names itself as provider.
 * Until then it provides no state, and being alone does not make a fetch succeed. A member that has
 * been alone, has merged or has provided a state before its first fetch keeps the one it has. One
 * that never fetches is trusted, because it may have its state from elsewhere.
 *
 * A provider's small writes are collected into one chunk. That is sent at the latest when the
 * application returns to the event loop, so collecting never delays the requester.
 *
 * Invariant: the fetch's timer runs only in the phase NEAP_FETCH_RUNNING. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "channel/call_hold.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdio.h>

/* Only complete chunks count as progress, so a chunk must arrive within stall_timeout. With the
 * default timeout, one of this size needs about 10 kbit/s. */
enum { MAX_CHUNK_BYTES = 65536 };

#define TIMEOUT_REASON "the state transfer timed out"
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

/* ---- Requester ---- */

static bool is_fetching(const struct neap_channel *channel, uint32_t request_id)
{
  const struct neap_state_fetch *fetch = &channel->fetch;
  return fetch->request_id == request_id &&
         (fetch->phase == NEAP_FETCH_RUNNING || fetch->phase == NEAP_FETCH_COMPLETE);
}

static void set_fetch_digest(struct neap_channel *channel, struct neap_digest *digest)
{
  neap_digest_unref(channel->fetch.digest);
  channel->fetch.digest = neap_digest_ref(digest);
}

static void set_fetch_phase(struct neap_channel *channel, enum neap_fetch_phase phase)
{
  channel->fetch.phase = phase;
  if (phase == NEAP_FETCH_IDLE) set_fetch_digest(channel, NULL);
  neap_timer_stop(&channel->fetch.timer);
}

/* Cancels a fetch that has reached its time limit, and reports that like any other failure. */
static void on_fetch_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, fetch.timer);
  uint32_t id = channel->fetch.request_id;
  struct neap_event failed = NEAP_EVENT(state_failed, .request_id = id, .code = NEAP_TIMEOUT);
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(channel->stack, &query);
  const struct neap_member_list *flushing = query.get_awaited.members;
  const struct neap_peer *awaited =
    flushing && flushing->count ? flushing->entries[0].peer : query.get_awaited.provider;
  char name[NEAP_ADDR_TEXT];
  char *reason = failed.state_failed.reason;
  if (*channel->fetch.waiting_for)
    snprintf(reason, NEAP_EVENT_TEXT, TIMEOUT_REASON ": %.250s", channel->fetch.waiting_for);
  else
    snprintf(reason, NEAP_EVENT_TEXT, TIMEOUT_REASON " waiting for %s",
      awaited ? neap_peer_text(awaited, name) : "a provider");
  neap_event_release(&query);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(state_cancel, .request_id = id));
  if (channel->fetch.has_begun)
    neap_channel_handle_event(
      channel, &NEAP_EVENT(state_aborted, .request_id = id, .reason = TIMEOUT_REASON));
  neap_channel_handle_event(channel, &failed);
}

int64_t neap_channel_get_state(
  struct neap_channel *channel, struct neap_peer *provider, uint64_t timeout, const char **reason)
{
  struct neap_stack *stack = channel->stack;
  struct neap_state_fetch *fetch = &channel->fetch;
  struct neap_world *world = channel->world;
  *reason = NULL;
  if (stack && !neap_stack_provides(stack, "state"))
    *reason = "the stack has no state_transfer layer";
  else if (fetch->phase != NEAP_FETCH_IDLE)
    *reason = "a state transfer is already in progress";
  if (*reason) return NEAP_REFUSED;
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  if (provider && !neap_in_view(stack->view, provider)) {
    *reason = "the state provider is not in the view";
    return NEAP_NOT_A_MEMBER;
  }
  bool is_missing = fetch->local_state == NEAP_LOCAL_MISSING;
  if (provider ? provider->self : stack->view->count == 1 && !is_missing) {
    fetch->local_state = NEAP_LOCAL_PRESENT;
    return 0;
  }

  if (fetch->local_state == NEAP_LOCAL_UNKNOWN) fetch->local_state = NEAP_LOCAL_MISSING;
  fetch->request_id = neap_channel_new_request_id(channel);
  fetch->phase = NEAP_FETCH_RUNNING;
  fetch->has_begun = fetch->is_loading = false;
  fetch->is_unreported = true;
  channel->calls.hold = NEAP_HOLD_ALL;
  fetch->waiting_for[0] = 0;
  fetch->timer = (struct neap_timer){.world = world, .fire = on_fetch_timeout};
  if (timeout && timeout < UINT64_MAX - world->now)
    neap_timers_start(&world->timers, &fetch->timer, world->now + timeout);
  neap_stack_event_down(
    stack, &NEAP_EVENT(get_state, .request_id = fetch->request_id, .peer = neap_peer_ref(provider),
             .lacks_state = fetch->local_state == NEAP_LOCAL_MISSING));
  neap_serve_await_running(channel);
  return fetch->request_id;
}

/* Called after the layer has been told of the end of a fetch, or has reported it. The calls that
 * wait are released when the query returns, which needs no help from the layer. */
static void request_release(struct neap_channel *channel)
{
  if (channel->calls.hold == NEAP_HOLD_NONE) return;
  struct neap_event query = NEAP_EVENT(state_released, .request_id = channel->fetch.request_id);
  query.query = true;
  neap_stack_event_down(channel->stack, &query);
}

/* Follows the progress of the fetch. Returns false if the event belongs to one that has ended. */
static bool on_fetch_event(struct neap_channel *channel, const struct neap_event *event)
{
  if (channel->has_consensus && event->kind == NEAP_EVENT_STATE_BEGIN) { /* A snapshot. */
    channel->fetch.request_id = event->state_begin.request_id;
    channel->fetch.phase = NEAP_FETCH_RUNNING;
  }
  if (!is_fetching(channel, (uint32_t)neap_event_key(event))) return false;
  if (event->kind == NEAP_EVENT_STATE_BEGIN) {
    channel->fetch.has_begun = true;
    set_fetch_digest(channel, event->state_begin.digest);
    neap_call_hold_on_begin(channel, event->state_begin.missed);
  }
  if (event->kind == NEAP_EVENT_STATE_ABORTED) {
    channel->fetch.has_begun = channel->fetch.is_loading = false;
    neap_call_hold_on_aborted(channel);
  }
  if (event->kind == NEAP_EVENT_STATE_END) set_fetch_phase(channel, NEAP_FETCH_COMPLETE);
  if (event->kind == NEAP_EVENT_STATE_FAILED) {
    set_fetch_phase(channel, NEAP_FETCH_FAILED);
    neap_call_hold_on_fetch_failed(channel);
    request_release(channel);
  }
  return true;
}

void neap_state_on_failure_taken(struct neap_channel *channel, uint32_t request_id)
{
  if (channel->fetch.request_id == request_id) set_fetch_phase(channel, NEAP_FETCH_IDLE);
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
    return on_fetch_event(channel, event);
  case NEAP_EVENT_VIEW:
    if (channel->fetch.local_state == NEAP_LOCAL_UNKNOWN &&
        (event->view.view->count == 1 || event->view.view->merged))
      channel->fetch.local_state = NEAP_LOCAL_PRESENT;
    return true;
  case NEAP_EVENT_STATE_WAITING:
    memcpy(channel->fetch.waiting_for, event->state_waiting.reason, NEAP_EVENT_TEXT);
    return false;
  case NEAP_EVENT_STATE_RELEASED:
    if (event->state_released.request_id == channel->fetch.request_id)
      neap_call_hold_release(channel);
    return false;
  case NEAP_EVENT_DRAIN: /* The application may refuse the transfer from here on. */
    if (event->drain.peer)
      on_request(
        channel, &(struct neap_state_request_event){.request_id = event->drain.request_id});
    return true;
  case NEAP_EVENT_STATE_REQUEST:
    on_request(channel, &event->state_request);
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
  set_fetch_phase(channel, NEAP_FETCH_IDLE);
  channel->fetch.is_unreported = false;
  clear_provide(&channel->provide);
  neap_timer_stop(&channel->pause.timer);
  neap_pause_init(channel);
}

/* Sends the requester's reply `event` if its fetch is still in progress. */
static int reply_as_requester(struct neap_channel *channel, struct neap_event *event)
{
  if (!is_fetching(channel, (uint32_t)neap_event_key(event))) return NEAP_CLOSED;
  if (event->kind == NEAP_EVENT_STATE_CONSUMED)
    channel->fetch.is_loading = channel->fetch.has_begun;
  if (event->kind == NEAP_EVENT_STATE_CANCEL) neap_call_hold_on_fetch_failed(channel);
  if (event->kind == NEAP_EVENT_STATE_INSTALLED) {
    channel->fetch.local_state = NEAP_LOCAL_PRESENT;
    channel->fetch.is_unreported = false;
    neap_call_hold_on_installed(channel, channel->fetch.digest);
  }
  bool has_ended = event->kind != NEAP_EVENT_STATE_CONSUMED;
  if (has_ended) set_fetch_phase(channel, NEAP_FETCH_IDLE);
  neap_stack_event_down(channel->stack, event);
  if (has_ended) request_release(channel);
  return 0;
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

static int begin_reading(struct neap_channel *channel, uint32_t request_id)
{
  if (!is_providing(channel, request_id)) return NEAP_CLOSED;
  if (channel->fetch.local_state == NEAP_LOCAL_MISSING) {
    reply_as_provider(
      channel, &NEAP_EVENT(state_stop, .request_id = request_id, .reason = MISSING_REASON));
    return NEAP_CLOSED;
  }
  /* A consensus layer itself delivers no entries while a snapshot is read. */
  if (!channel->has_consensus && !neap_pause_try(channel)) return NEAP_WOULD_BLOCK;
  channel->fetch.local_state = NEAP_LOCAL_PRESENT;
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
  case NEAP_EVENT_STATE_WAITING:
    neap_serve_await_running(channel);
    return 0;
  case NEAP_EVENT_STATE_FAILED:
    if (id == channel->fetch.request_id) channel->fetch.is_unreported = false;
    return 0;
  case NEAP_EVENT_STATE_CANCEL:
    return reply_as_requester(channel, &NEAP_EVENT(state_cancel, .request_id = id));
  case NEAP_EVENT_STATE_CONSUMED:
    return reply_as_requester(
      channel, &NEAP_EVENT(state_consumed, .request_id = id, .bytes = args->consumed_bytes));
  case NEAP_EVENT_STATE_INSTALLED:
    return reply_as_requester(channel, &NEAP_EVENT(state_installed, .request_id = id));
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
