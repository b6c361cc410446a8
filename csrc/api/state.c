/* State transfer in libneap: connects the callbacks of neap.h to channel/fetch.c and state.c.
 *
 * Events of other transfers go to Lua, which refuses a request or serves code typed into the
 * REPL. */

#include "api/private.h"

#include "channel/delivery.h"
#include "real/real.h"

#include <stdio.h>
#include <string.h>

static int reply(struct neap_member *member, unsigned kind, struct neap_state_args args)
{
  neap_api_enter_engine(member->neap); /* Taking a digest runs the layers. */
  int code = neap_channel_send_state(member->channel, kind, &args);
  neap_api_exit_engine(member->neap);
  return code;
}

/* ---- Requester ---- */

int neap_get_state(struct neap_member *member, const char *from, int timeout_ms)
{
  struct neap_peer *provider = NULL;
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (neap_api_check_timeout(timeout_ms, __func__) < 0) return NEAP_E_INVALID;
  if (!member->on.state_chunk)
    return neap_api_fail(NEAP_E_INVALID, "neap_get_state: the member has no state_chunk callback");
  if (from && (code = neap_api_find_peer(member, from, &provider, __func__)) < 0) return code;
  const char *reason;
  uint64_t timeout = timeout_ms > 0 ? NEAP_MS((uint64_t)timeout_ms) : 0;
  neap_real_update_time(member->neap->world);
  int64_t id = neap_channel_get_state(member->channel, provider, timeout, &reason);
  neap_api_notify_host(member->neap);
  if (id < 0) return neap_api_fail_code((int)id, __func__, reason);
  return id ? neap_api_add_request(member, (uint32_t)id) : 0;
}

static void report_end(struct neap_member *member, const struct neap_fetch_step *step)
{
  if (step->request_id) {
    struct neap_done_info info = {.code = step->code, .detail = step->reason};
    neap_api_finish_request(member, step->request_id, info);
    return;
  }
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(event.warning.text, sizeof event.warning.text,
    "cannot fetch the state after joining: %.250s", step->reason);
  neap_delivery_add_event(member->channel, &event);
}

/* Returns false if the application rejects the state. A DRAIN needs no action, because C callbacks
 * cannot yield. */
static bool run_callback(struct neap_member *member, const struct neap_fetch_step *step)
{
  const struct neap_callbacks *on = &member->on;
  void *context = member->context;
  if (member->neap->is_freeing) return false;
  if (step->action == NEAP_FETCH_BEGIN && on->state_begin)
    on->state_begin(member, member->channel->fetch.provider, context);
  if (step->action == NEAP_FETCH_ABORT && on->state_abort)
    on->state_abort(member, step->reason, context);
  if (step->action == NEAP_FETCH_CHUNK)
    return !on->state_chunk(member, step->data, step->len, step->total_bytes, context);
  if (step->action == NEAP_FETCH_COMMIT && on->state_commit)
    return !on->state_commit(member, context);
  return true;
}

/* Returns false if the member has no state_chunk callback, so that Lua takes the steps. */
static bool run_fetch_steps(struct neap_member *member)
{
  if (!member->channel->fetch.is_for_c_api) return false;
  struct neap_fetch_step step;
  while (neap_fetch_next(member->channel, &step)) {
    member->neap->should_return = true;
    if (step.action == NEAP_FETCH_END) {
      report_end(member, &step);
      continue;
    }
    const char *failure = run_callback(member, &step) ? NULL : "the application rejected the state";
    neap_fetch_done(member->channel, step.action, step.attempt, failure);
  }
  return true;
}

/* ---- Provider ---- */

static int reply_as_provider(struct neap_member *member, unsigned kind)
{
  return reply(member, kind, (struct neap_state_args){.request_id = member->provide.id});
}

static int fail_ended(const char *function)
{
  return neap_api_fail(NEAP_E_CLOSED, "%s: the member is not providing its state", function);
}

static int check_providing(const struct neap_member *member, const char *function)
{
  int code = neap_api_check_member(member, function);
  return code < 0 || member->provide.is_active ? code : fail_ended(function);
}

int64_t neap_state_write(
  struct neap_member *member, const void *data, size_t len, uint64_t total_bytes)
{
  int code = check_providing(member, __func__);
  if (code < 0) return code;
  if (!data && len) return neap_api_fail_null(__func__, "data");
  int64_t accepted =
    neap_channel_write_state(member->channel, member->provide.id, data, len, total_bytes);
  neap_api_notify_host(member->neap);
  if (accepted < 0) return fail_ended(__func__);
  member->provide.is_blocked = (size_t)accepted < len;
  return accepted;
}

static int end_reading(struct neap_member *member)
{
  if (!member->provide.is_reading) return 0;
  member->provide.is_reading = false;
  return reply_as_provider(member, NEAP_EVENT_STATE_READ_END);
}

int neap_state_copied(struct neap_member *member)
{
  int code = check_providing(member, __func__);
  if (code < 0) return code;
  return end_reading(member) < 0 ? fail_ended(__func__) : 0;
}

int neap_state_end(struct neap_member *member)
{
  int code = check_providing(member, __func__);
  if (code < 0) return code;
  end_reading(member);
  member->provide.is_active = false;
  return reply_as_provider(member, NEAP_EVENT_STATE_WRITE) < 0 ? fail_ended(__func__) : 0;
}

int neap_state_refuse(struct neap_member *member, const char *reason)
{
  int code = check_providing(member, __func__);
  if (code < 0) return code;
  if (!reason) return neap_api_fail_null(__func__, "reason");
  member->provide.is_active = false;
  struct neap_state_args args = {.request_id = member->provide.id,
    .data = reason,
    .len = (uint32_t)strnlen(reason, NEAP_EVENT_TEXT)};
  return reply(member, NEAP_EVENT_STATE_STOP, args) < 0 ? fail_ended(__func__) : 0;
}

static void stop_providing(struct neap_member *member)
{
  member->provide.awaits_pause = false;
  if (!member->provide.is_active) return;
  member->provide.is_active = false;
  if (member->on.state_stop) member->on.state_stop(member, member->context);
}

static void begin_providing(struct neap_member *member)
{
  int code = reply_as_provider(member, NEAP_EVENT_STATE_READ_BEGIN);
  member->provide.awaits_pause = code == NEAP_WOULD_BLOCK;
  if (code < 0) return;
  member->provide.is_active = true;
  member->on.state_request(member, member->provide.requester, member->context);
}

static void on_request(struct neap_member *member, const struct neap_state_request_event *event)
{
  static const char reason[] = "the state provider is leaving";
  stop_providing(member);
  if (neap_channel_is_late_fetch(member->channel, event->requested_at)) {
    reply(member, NEAP_EVENT_STATE_STOP,
      (struct neap_state_args){event->request_id, reason, sizeof reason - 1});
    return;
  }
  member->provide = (struct neap_api_provide){.id = event->request_id, .is_reading = true};
  neap_peer_text(event->peer, member->provide.requester);
  begin_providing(member);
}

static void on_credit(struct neap_member *member)
{
  if (!member->provide.is_active || !member->provide.is_blocked) return;
  member->provide.is_blocked = false;
  if (member->on.state_writable) member->on.state_writable(member, member->context);
}

/* ---- Events ---- */

bool neap_api_handle_state_event(struct neap_member *member, const struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_STATE_BEGIN:
  case NEAP_EVENT_STATE_CHUNK:
  case NEAP_EVENT_STATE_END:
  case NEAP_EVENT_STATE_ABORTED:
  case NEAP_EVENT_STATE_FAILED:
    return run_fetch_steps(member);
  case NEAP_EVENT_STATE_REQUEST:
    if (!member->on.state_request) return false;
    on_request(member, &event->state_request);
    break;
  case NEAP_EVENT_STATE_WAITING:
    run_fetch_steps(member);
    if (member->channel->calls.awaited_count || !member->provide.awaits_pause) return false;
    begin_providing(member);
    break;
  case NEAP_EVENT_STATE_CREDIT:
    if (event->state_credit.request_id != member->provide.id) return false;
    on_credit(member);
    break;
  case NEAP_EVENT_STATE_STOP:
    if (event->state_stop.request_id != member->provide.id) return false;
    stop_providing(member);
    break;
  default:
    return false;
  }
  member->neap->should_return = true;
  return true;
}

void neap_api_end_state_transfers(struct neap_member *member)
{
  stop_providing(member);
  run_fetch_steps(member);
}
