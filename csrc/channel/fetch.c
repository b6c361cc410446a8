/* The requester's side of state transfer, above the layer. fetch.h describes the interface.
 *
 *               .---------------- state_aborted ---------------.
 *               v                                              |
 *     IDLE -> WAITING -- state_begin --> DRAINING -------> LOADING ------> COMMITTING -> IDLE
 *       |       ^                         DRAIN          BEGIN, CHUNK        COMMIT       END
 *       '-> DUE-'
 *
 * A failure leads to IDLE from every phase, except that a commit is not interrupted. The phase
 * follows the layer's events as they arrive. The application takes them later, and uses them only
 * as a signal to ask for the next step. So it never sees the rest of an attempt that has ended.
 *
 * A member that joins an existing group and can install a state lacks one, until a fetch succeeds
 * or it names itself as the provider. Unless the application asks first, the channel starts that
 * fetch. A merge or a rejoin neither gives a member a state nor takes it away.
 *
 * Invariant: each BEGIN step is followed by a successful COMMIT or by ABORT, before the next. */

#include "channel/fetch.h"

#include "base/text.h"
#include "channel/call_hold.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdio.h>

/* Bounds of the delay before the automatic fetch is repeated. Both are guesses. The delay grows
 * because each request can cause a flush. */
#define MIN_RETRY_DELAY NEAP_MS(50)
#define MAX_RETRY_DELAY NEAP_S(8)

static bool has_transfer(const struct neap_fetch *fetch)
{
  return fetch->phase >= NEAP_FETCH_WAITING;
}

static void send_down(struct neap_channel *channel, struct neap_event *event)
{
  if (channel->stack) neap_stack_event_down(channel->stack, event);
}

/* Has the application ask for the next step. */
static void wake_application(struct neap_channel *channel)
{
  neap_delivery_add_event(channel, &NEAP_EVENT(state_waiting));
}

static void start_timer(struct neap_channel *channel, uint64_t delay, neap_timer_fn *fire)
{
  struct neap_world *world = channel->world;
  neap_timer_stop(&channel->fetch.timer);
  channel->fetch.timer = (struct neap_timer){.world = world, .fire = fire};
  neap_timers_start(&world->timers, &channel->fetch.timer, world->now + delay);
}

/* ---- Ending ---- */

static void set_end(struct neap_fetch_step *end, uint32_t request_id, int code, const char *reason)
{
  *end = (struct neap_fetch_step){.action = NEAP_FETCH_END, .request_id = request_id, .code = code};
  snprintf(end->reason, sizeof end->reason, "%s", reason);
}

static void end_request(struct neap_fetch *fetch, int code, const char *reason)
{
  if (!fetch->request.id || fetch->request.end.action) return;
  fetch->request.is_queued = false;
  neap_peer_unref(fetch->request.provider);
  fetch->request.provider = NULL;
  set_end(&fetch->request.end, fetch->request.id, code, reason);
}

/* Discards the attempt. `abort_reason` is NULL if its state has been installed. */
static void end_attempt(struct neap_fetch *fetch, const char *abort_reason)
{
  if (abort_reason && fetch->phase >= NEAP_FETCH_LOADING) {
    fetch->must_abort = true;
    snprintf(fetch->abort_reason, sizeof fetch->abort_reason, "%s", abort_reason);
  }
  fetch->attempt++;
  fetch->is_draining = fetch->is_drained = fetch->is_complete = false;
  neap_batch_free(&fetch->chunks);
  neap_digest_unref(fetch->digest);
  fetch->digest = NULL;
}

/* Ends the transfer without an outcome. `reason` is NULL if the state has been installed. */
static void end_transfer(struct neap_fetch *fetch, const char *reason)
{
  if (fetch->phase == NEAP_FETCH_DUE) neap_timer_stop(&fetch->timer);
  end_attempt(fetch, reason);
  fetch->phase = NEAP_FETCH_IDLE;
}

static void cancel_transfer(struct neap_channel *channel, const char *reason)
{
  if (has_transfer(&channel->fetch))
    send_down(channel, &NEAP_EVENT(state_cancel, .request_id = channel->fetch.transfer_id));
  end_transfer(&channel->fetch, reason);
}

/* Records the outcome of the transfer that has just ended. */
static void set_outcome(struct neap_fetch *fetch, int code, const char *reason)
{
  if (fetch->transfer_id == fetch->request.id)
    end_request(fetch, code, reason);
  else if (fetch->is_automatic && code < 0)
    set_end(&fetch->automatic_end, 0, code, reason);
}

/* The calls that wait are released when the query returns, behind the multicasts that the layer has
 * held back. That needs no help from the layer. */
static void request_release(struct neap_channel *channel)
{
  if (channel->calls.hold == NEAP_HOLD_NONE) return;
  struct neap_event query = NEAP_EVENT(state_released, .request_id = channel->fetch.transfer_id);
  query.query = true;
  send_down(channel, &query);
}

/* Ends the fetch at the application's wish, so only a get_state reports `code`. */
static void stop_fetch(struct neap_channel *channel, int code, const char *reason)
{
  struct neap_fetch *fetch = &channel->fetch;
  if (channel->has_consensus || (fetch->phase == NEAP_FETCH_IDLE && !fetch->request.id)) return;
  bool is_committing = fetch->phase == NEAP_FETCH_COMMITTING;
  if (!is_committing) cancel_transfer(channel, reason);
  if (!is_committing || fetch->request.is_queued) end_request(fetch, code, reason);
  wake_application(channel);
}

void neap_fetch_stop(struct neap_channel *channel, const char *reason)
{
  stop_fetch(channel, NEAP_CLOSED, reason);
}

void neap_fetch_clear(struct neap_channel *channel)
{
  int code = channel->rejoining ? NEAP_RESET : NEAP_CLOSED;
  const char *reason = channel->rejoining ? "this member is rejoining the group under a new address"
                                          : "the channel is closed";
  neap_timer_stop(&channel->fetch.timer);
  end_transfer(&channel->fetch, neap_code_text(code));
  end_request(&channel->fetch, code, reason);
}

static void describe_timeout(struct neap_channel *channel, char reason[NEAP_EVENT_TEXT])
{
  const struct neap_fetch *fetch = &channel->fetch;
  struct neap_text text = neap_text_of(reason, NEAP_EVENT_TEXT);
  neap_text_add(&text, "the state transfer timed out");
  if (fetch->running || !has_transfer(fetch)) return;
  if (*fetch->waiting_for) {
    neap_text_add(&text, ": %s", fetch->waiting_for);
    return;
  }
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(channel->stack, &query);
  const struct neap_member_list *flushing = query.get_awaited.members;
  const struct neap_peer *awaited =
    flushing && flushing->count ? flushing->entries[0].peer : query.get_awaited.provider;
  char name[NEAP_ADDR_TEXT];
  neap_text_add(&text, " waiting for %s", awaited ? neap_peer_text(awaited, name) : "a provider");
  neap_event_release(&query);
}

static void on_deadline(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, fetch.timer);
  struct neap_fetch *fetch = &channel->fetch;
  if (fetch->request.end.action && !fetch->running) return; /* The application is about to ask. */
  struct neap_event failed =
    NEAP_EVENT(state_failed, .request_id = fetch->request.id, .code = NEAP_TIMEOUT);
  char *reason = failed.state_failed.reason;
  describe_timeout(channel, reason);
  /* In a commit, the application may have replaced its state, so the layer must not roll back. */
  if (fetch->transfer_id == fetch->request.id && fetch->phase != NEAP_FETCH_COMMITTING)
    cancel_transfer(channel, reason);
  fetch->request.end.action = NEAP_FETCH_NONE;
  end_request(fetch, NEAP_TIMEOUT, reason);
  fetch->request.end.is_overdue = true;
  neap_delivery_add_event(channel, &failed);
}

/* ---- Starting ---- */

/* Borrows `provider`. */
static void start_transfer(struct neap_channel *channel, uint32_t id, struct neap_peer *provider)
{
  struct neap_fetch *fetch = &channel->fetch;
  fetch->phase = NEAP_FETCH_WAITING;
  fetch->transfer_id = id;
  fetch->is_automatic = id != fetch->request.id;
  fetch->waiting_for[0] = fetch->provider[0] = 0;
  fetch->bytes = 0;
  channel->calls.hold = NEAP_HOLD_ALL;
  send_down(channel, &NEAP_EVENT(get_state, .request_id = id, .peer = neap_peer_ref(provider),
                       .lacks_state = !fetch->has_state));
  neap_serve_await_running(channel);
}

static void on_automatic_start(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, fetch.timer);
  start_transfer(channel, neap_channel_new_request_id(channel), NULL);
}

/* The application gets one turn after its first view, in which it can call get_state itself. */
static void start_automatic_soon(struct neap_channel *channel)
{
  const struct neap_fetch *fetch = &channel->fetch;
  if (fetch->phase == NEAP_FETCH_DUE && !fetch->timer.armed && channel->delivered_view)
    start_timer(channel, 0, on_automatic_start);
}

/* Plans the automatic fetch if the member needs one. Calls wait from now on. */
static void plan_automatic(struct neap_channel *channel)
{
  struct neap_fetch *fetch = &channel->fetch;
  if (!neap_fetch_lacks_state(fetch) || fetch->has_asked || fetch->phase != NEAP_FETCH_IDLE) return;
  if (channel->leave_requested) return;
  fetch->phase = NEAP_FETCH_DUE;
  fetch->is_automatic = true;
  fetch->retry_delay = MIN_RETRY_DELAY;
  fetch->transfer_id = 0; /* The release after an earlier transfer no longer applies. */
  channel->calls.hold = NEAP_HOLD_ALL;
  start_automatic_soon(channel);
}

void neap_fetch_set_handler(struct neap_channel *channel, bool is_set)
{
  struct neap_fetch *fetch = &channel->fetch;
  fetch->has_handler = is_set;
  if (!is_set)
    stop_fetch(channel, NEAP_REFUSED, "the state handler was removed");
  else if (fetch->phase == NEAP_FETCH_DRAINING) /* A snapshot may be waiting for the handler. */
    wake_application(channel);
  else if (channel->state == NEAP_CHANNEL_JOINED)
    plan_automatic(channel);
}

void neap_fetch_keep_state(struct neap_channel *channel)
{
  struct neap_fetch *fetch = &channel->fetch;
  fetch->has_state = true;
  if (fetch->phase == NEAP_FETCH_DUE) end_transfer(fetch, NULL);
  if (channel->calls.hold == NEAP_HOLD_ALL) neap_call_hold_release(channel);
}

/* Returns true if a request for the state of `provider` is satisfied by the local one. */
static bool is_local(const struct neap_channel *channel, const struct neap_peer *provider)
{
  return provider ? provider->self : channel->stack->view->count == 1 && channel->fetch.has_state;
}

int64_t neap_channel_get_state(
  struct neap_channel *channel, struct neap_peer *provider, uint64_t timeout, const char **reason)
{
  struct neap_stack *stack = channel->stack;
  struct neap_fetch *fetch = &channel->fetch;
  *reason = NULL;
  if (stack && !neap_stack_provides(stack, "state"))
    *reason = "the stack has no state_transfer layer";
  else if (fetch->request.id || (has_transfer(fetch) && !fetch->is_automatic))
    *reason = "a state transfer is already in progress";
  if (*reason) return NEAP_REFUSED;
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  NEAP_ASSERT(stack);
  if (channel->leave_requested) {
    *reason = NEAP_LEAVE_REASON;
    return NEAP_CLOSED;
  }
  if (provider && !neap_in_view(stack->view, provider)) {
    *reason = "the state provider is not in the view";
    return NEAP_NOT_A_MEMBER;
  }
  fetch->has_asked = true;
  if (!has_transfer(fetch) && is_local(channel, provider)) {
    neap_fetch_keep_state(channel);
    return 0;
  }

  neap_timer_stop(&fetch->timer);
  if (timeout && timeout < UINT64_MAX - channel->world->now)
    start_timer(channel, timeout, on_deadline);
  fetch->request.id = neap_channel_new_request_id(channel);
  fetch->request.is_queued = has_transfer(fetch);
  if (fetch->request.is_queued)
    fetch->request.provider = neap_peer_ref(provider);
  else
    start_transfer(channel, fetch->request.id, provider);
  return fetch->request.id;
}

/* Runs the request that has waited for the automatic fetch. */
static void start_queued(struct neap_channel *channel)
{
  struct neap_fetch *fetch = &channel->fetch;
  struct neap_peer *provider = fetch->request.provider;
  fetch->request.is_queued = false;
  fetch->request.provider = NULL;
  if (is_local(channel, provider)) {
    neap_fetch_keep_state(channel);
    fetch->provider[0] = 0;
    fetch->bytes = 0;
    end_request(fetch, 0, "");
  } else {
    start_transfer(channel, fetch->request.id, provider);
  }
  neap_peer_unref(provider);
}

/* ---- The layer's events ---- */

static void on_begin(struct neap_channel *channel, const struct neap_state_begin_event *event)
{
  struct neap_fetch *fetch = &channel->fetch;
  end_attempt(fetch, "another state is arriving");
  fetch->phase = NEAP_FETCH_DRAINING;
  fetch->queued_begins++;
  fetch->digest = neap_digest_ref(event->digest);
  fetch->bytes = 0;
  neap_peer_text(event->peer, fetch->provider);
  neap_call_hold_on_begin(channel, event->missed);
}

/* Returns false if the failure is none of the application's concern. */
static bool on_failed(struct neap_channel *channel, const struct neap_state_failed_event *event)
{
  struct neap_fetch *fetch = &channel->fetch;
  end_transfer(fetch, event->reason);
  bool may_retry =
    !strcmp(event->reason, NEAP_STATE_FETCHING) && fetch->retry_delay <= MAX_RETRY_DELAY;
  if (!fetch->is_automatic || !(may_retry || neap_state_is_not_provided(event->reason))) {
    set_outcome(fetch, event->code, event->reason);
    return true;
  }
  if (!may_retry) {
    /* The members of this group do not hand over a state, so each has its own. */
    neap_fetch_keep_state(channel);
  } else if (!fetch->request.is_queued) { /* Otherwise that request is the next attempt. */
    /* Once the other member has fetched, it has a state to provide or says that it has none. */
    fetch->phase = NEAP_FETCH_DUE;
    start_timer(channel, fetch->retry_delay, on_automatic_start);
    fetch->retry_delay *= 2;
  }
  wake_application(channel);
  return false;
}

bool neap_fetch_on_event(struct neap_channel *channel, const struct neap_event *event)
{
  struct neap_fetch *fetch = &channel->fetch;
  if (channel->has_consensus && event->kind == NEAP_EVENT_STATE_BEGIN) /* A snapshot. */
    fetch->transfer_id = event->state_begin.request_id;
  else if (!has_transfer(fetch) || neap_event_key(event) != fetch->transfer_id)
    return false;
  switch (event->kind) {
  case NEAP_EVENT_STATE_BEGIN:
    on_begin(channel, &event->state_begin);
    return true;
  case NEAP_EVENT_STATE_CHUNK:
    neap_batch_push(&fetch->chunks, neap_msg_clone(event->state_chunk.msg));
    fetch->total_bytes = event->state_chunk.total_bytes;
    return true;
  case NEAP_EVENT_STATE_END:
    fetch->is_complete = true;
    return true;
  case NEAP_EVENT_STATE_ABORTED:
    end_attempt(fetch, event->state_aborted.reason);
    fetch->phase = NEAP_FETCH_WAITING;
    neap_call_hold_on_aborted(channel);
    return true;
  default:
    return on_failed(channel, &event->state_failed);
  }
}

void neap_fetch_on_view(struct neap_channel *channel, const struct neap_view *view)
{
  struct neap_fetch *fetch = &channel->fetch;
  if (channel->state != NEAP_CHANNEL_JOINING) return;
  bool is_founder = !fetch->has_view && view->count == 1;
  if (is_founder || channel->has_consensus || !neap_stack_provides(channel->stack, "state"))
    fetch->has_state = true;
  fetch->has_view = true;
  plan_automatic(channel);
}

void neap_fetch_on_taken(struct neap_channel *channel, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_VIEW) start_automatic_soon(channel);
  if (event->kind == NEAP_EVENT_STATE_BEGIN) channel->fetch.queued_begins--;
}

/* ---- Steps ---- */

static void report_consumed(struct neap_channel *channel)
{
  const struct neap_fetch *fetch = &channel->fetch;
  send_down(
    channel, &NEAP_EVENT(state_consumed, .request_id = fetch->transfer_id, .bytes = fetch->bytes));
}

/* Returns the step of the current attempt that is due, and enters its phase. */
static enum neap_fetch_action advance_attempt(struct neap_channel *channel)
{
  struct neap_fetch *fetch = &channel->fetch;
  if (fetch->phase == NEAP_FETCH_DRAINING) {
    /* The messages that precede state_begin in the delivery queue belong to the old state. */
    if (fetch->queued_begins || !fetch->has_handler) return NEAP_FETCH_NONE;
    if (!fetch->is_draining) {
      fetch->is_draining = true;
      return NEAP_FETCH_DRAIN;
    }
    if (!fetch->is_drained || channel->calls.awaited_count) return NEAP_FETCH_NONE;
    fetch->phase = NEAP_FETCH_LOADING;
    report_consumed(channel);
    return NEAP_FETCH_BEGIN;
  }
  if (fetch->phase != NEAP_FETCH_LOADING) return NEAP_FETCH_NONE;
  fetch->running_chunk = neap_batch_pop(&fetch->chunks);
  if (fetch->running_chunk) return NEAP_FETCH_CHUNK;
  if (!fetch->is_complete) return NEAP_FETCH_NONE;
  fetch->phase = NEAP_FETCH_COMMITTING;
  return NEAP_FETCH_COMMIT;
}

/* Moves `end` into `step` if it is due. It follows the handlers, except that a deadline or a closed
 * stack does not wait for one that is running. */
static bool take_end(
  const struct neap_channel *channel, struct neap_fetch_step *end, struct neap_fetch_step *step)
{
  const struct neap_fetch *fetch = &channel->fetch;
  bool is_urgent = end->code == NEAP_TIMEOUT || end->code == NEAP_CLOSED ||
                   end->code == NEAP_RESET || !channel->stack;
  if (!end->action || (fetch->running ? !is_urgent : fetch->must_abort)) return false;
  *step = *end;
  end->action = NEAP_FETCH_NONE;
  return true;
}

/* Settles the calls that have waited for a fetch that has ended without a state. This is done only
 * now because they run at once, so the binding must first know that an ABORT is due. */
static void settle_calls(struct neap_channel *channel)
{
  if (neap_fetch_lacks_state(&channel->fetch) || !channel->fetch.is_automatic ||
      channel->fetch.must_abort)
    neap_call_hold_on_fetch_failed(channel);
  else
    neap_call_hold_release(channel); /* Without a handler, the member needs no state. */
  request_release(channel);
}

bool neap_fetch_next(struct neap_channel *channel, struct neap_fetch_step *step)
{
  struct neap_fetch *fetch = &channel->fetch;
  bool is_idle = fetch->phase == NEAP_FETCH_IDLE;
  if (is_idle && channel->calls.hold == NEAP_HOLD_ALL && !fetch->request.is_queued)
    settle_calls(channel);
  if (take_end(channel, &fetch->automatic_end, step)) return true;
  if (is_idle && fetch->request.is_queued && !fetch->automatic_end.action) start_queued(channel);
  if (take_end(channel, &fetch->request.end, step)) {
    fetch->request.id = 0;
    if (fetch->phase != NEAP_FETCH_DUE) neap_timer_stop(&fetch->timer);
    return true;
  }
  if (fetch->running) return false;

  enum neap_fetch_action action = fetch->must_abort ? NEAP_FETCH_ABORT : advance_attempt(channel);
  if (!action) return false;
  *step = (struct neap_fetch_step){.action = action, .attempt = fetch->attempt};
  if (action == NEAP_FETCH_ABORT) memcpy(step->reason, fetch->abort_reason, sizeof step->reason);
  if (action == NEAP_FETCH_CHUNK) {
    step->data = fetch->running_chunk->body;
    step->len = fetch->running_chunk->len;
    step->total_bytes = fetch->total_bytes;
    fetch->bytes += step->len;
  }
  /* A DRAIN can last as long as a message callback, so a later attempt does not wait for it. */
  if (action != NEAP_FETCH_DRAIN) fetch->running = action;
  fetch->running_transfer_id = fetch->transfer_id;
  return true;
}

static void install(struct neap_channel *channel)
{
  struct neap_fetch *fetch = &channel->fetch;
  fetch->has_state = true;
  neap_call_hold_on_installed(channel, fetch->digest);
  end_transfer(fetch, NULL);
  set_outcome(fetch, 0, "");
  send_down(channel, &NEAP_EVENT(state_installed, .request_id = fetch->transfer_id));
  request_release(channel);
}

void neap_fetch_free_chunk(struct neap_channel *channel)
{
  if (channel->fetch.running_chunk) neap_msg_free(channel->fetch.running_chunk);
  channel->fetch.running_chunk = NULL;
}

void neap_fetch_done(struct neap_channel *channel, enum neap_fetch_action action, uint32_t attempt,
  const char *failure)
{
  struct neap_fetch *fetch = &channel->fetch;
  bool is_current = attempt == fetch->attempt;
  if (action != NEAP_FETCH_DRAIN) {
    fetch->running = NEAP_FETCH_NONE;
    neap_fetch_free_chunk(channel);
  } else if (!is_current) {
    return;
  }
  if (action == NEAP_FETCH_ABORT) {
    fetch->must_abort = false;
  } else if (failure && has_transfer(fetch) && fetch->running_transfer_id == fetch->transfer_id) {
    cancel_transfer(channel, failure);
    set_outcome(fetch, NEAP_REFUSED, failure);
  } else if (action == NEAP_FETCH_DRAIN) {
    fetch->is_drained = true;
    neap_serve_await_running(channel);
  } else if (is_current && action == NEAP_FETCH_CHUNK) {
    report_consumed(channel);
  } else if (is_current && action == NEAP_FETCH_COMMIT) {
    install(channel);
  }
}
