/* State transfer in libneap: connects the callbacks of neap.h to channel/state.c.
 *
 * Events of other transfers go to Lua, which refuses a request or serves code typed into the
 * REPL. */

#include "api/private.h"

#include "real/real.h"

#include <string.h>

static int reply(struct neap_member *member, unsigned kind, struct neap_state_args args)
{
  neap_api_enter_engine(member->neap); /* Taking a digest runs the layers. */
  int code = neap_channel_send_state(member->channel, kind, &args);
  neap_api_exit_engine(member->neap);
  return code;
}

/* Returns true if services are running. A state_waiting event follows when they have replied. */
static bool await_services(struct neap_member *member)
{
  reply(member, NEAP_EVENT_STATE_WAITING, (struct neap_state_args){0});
  return member->channel->calls.awaited_count > 0;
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
  /* After a rejoin, the channel has forgotten a transfer whose end is still to be reported. */
  const char *reason = "a state transfer is already in progress";
  uint64_t timeout = timeout_ms > 0 ? NEAP_MS((uint64_t)timeout_ms) : 0;
  neap_real_update_time(member->neap->world);
  int64_t id = member->fetch.id
                 ? NEAP_REFUSED
                 : neap_channel_get_state(member->channel, provider, timeout, &reason);
  neap_api_notify_host(member->neap);
  if (id < 0) return neap_api_fail_code((int)id, __func__, reason);
  if (id == 0) return 0;
  member->fetch = (struct neap_api_fetch){.id = (uint32_t)id};
  return neap_api_add_request(member, member->fetch.id);
}

static void abort_fetch(struct neap_member *member, const char *reason)
{
  member->fetch.awaits_services = false;
  if (!member->fetch.has_begun) return;
  member->fetch.has_begun = false;
  if (member->on.state_abort) member->on.state_abort(member, reason, member->context);
}

static void finish_fetch(struct neap_member *member, int code, const char *detail)
{
  uint32_t id = member->fetch.id;
  abort_fetch(member, detail);
  member->fetch.id = 0;
  if (member->fetch.is_snapshot) return;
  if (code < 0) reply(member, NEAP_EVENT_STATE_FAILED, (struct neap_state_args){.request_id = id});
  neap_api_finish_request(member, id, (struct neap_done_info){.code = code, .detail = detail});
}

static int reply_as_requester(struct neap_member *member, unsigned kind)
{
  return reply(member, kind,
    (struct neap_state_args){
      .request_id = member->fetch.id, .consumed_bytes = member->fetch.bytes});
}

static void reject_state(struct neap_member *member)
{
  reply_as_requester(member, NEAP_EVENT_STATE_CANCEL);
  finish_fetch(member, NEAP_REFUSED, "the application rejected the state");
}

static void begin_fetch(struct neap_member *member)
{
  member->fetch.awaits_services = false;
  member->fetch.bytes = 0;
  /* If this fails, the transfer has ended, and a later event says why. */
  if (reply_as_requester(member, NEAP_EVENT_STATE_CONSUMED) < 0) return;
  member->fetch.has_begun = true;
  if (member->on.state_begin)
    member->on.state_begin(member, member->fetch.provider, member->context);
}

static void on_begin(struct neap_member *member, const struct neap_peer *provider)
{
  neap_peer_text(provider, member->fetch.provider);
  member->fetch.awaits_services = await_services(member);
  if (!member->fetch.awaits_services) begin_fetch(member);
}

static void on_chunk(struct neap_member *member, const struct neap_msg *m, uint64_t total_bytes)
{
  if (!member->fetch.has_begun || !member->channel->stack) return;
  member->fetch.bytes += m->len;
  if (member->on.state_chunk(member, m->body, m->len, total_bytes, member->context))
    reject_state(member);
  else
    reply_as_requester(member, NEAP_EVENT_STATE_CONSUMED);
}

static void on_end(struct neap_member *member)
{
  if (!member->fetch.has_begun || !member->channel->stack) return;
  if (member->on.state_commit && member->on.state_commit(member, member->context)) {
    reject_state(member);
    return;
  }
  member->fetch.has_begun = false;
  reply_as_requester(member, NEAP_EVENT_STATE_INSTALLED);
  finish_fetch(member, 0, "");
}

static void on_fetch_event(struct neap_member *member, const struct neap_event *event)
{
  /* Data overtakes the services only if a late reply to an aborted attempt has released it. */
  bool is_data = event->kind == NEAP_EVENT_STATE_CHUNK || event->kind == NEAP_EVENT_STATE_END;
  if (member->neap->is_freeing || (is_data && member->fetch.awaits_services))
    reject_state(member);
  else if (event->kind == NEAP_EVENT_STATE_BEGIN)
    on_begin(member, event->state_begin.peer);
  else if (event->kind == NEAP_EVENT_STATE_CHUNK)
    on_chunk(member, event->state_chunk.msg, event->state_chunk.total_bytes);
  else if (event->kind == NEAP_EVENT_STATE_END)
    on_end(member);
  else if (event->kind == NEAP_EVENT_STATE_ABORTED)
    abort_fetch(member, event->state_aborted.reason);
  else
    finish_fetch(member, event->state_failed.code, event->state_failed.reason);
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

static void on_request(struct neap_member *member, uint32_t id, const struct neap_peer *requester)
{
  stop_providing(member);
  member->provide = (struct neap_api_provide){.id = id, .is_reading = true};
  neap_peer_text(requester, member->provide.requester);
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
  if (event->kind == NEAP_EVENT_STATE_BEGIN && member->channel->has_consensus &&
      member->on.state_chunk)
    member->fetch =
      (struct neap_api_fetch){.id = event->state_begin.request_id, .is_snapshot = true};
  switch (event->kind) {
  case NEAP_EVENT_STATE_BEGIN:
  case NEAP_EVENT_STATE_CHUNK:
  case NEAP_EVENT_STATE_END:
  case NEAP_EVENT_STATE_ABORTED:
  case NEAP_EVENT_STATE_FAILED:
    if (neap_event_key(event) != member->fetch.id) return false;
    on_fetch_event(member, event);
    break;
  case NEAP_EVENT_STATE_REQUEST:
    if (!member->on.state_request) return false;
    on_request(member, event->state_request.request_id, event->state_request.peer);
    break;
  case NEAP_EVENT_STATE_WAITING:
    if (member->channel->calls.awaited_count) return false;
    if (member->fetch.awaits_services)
      begin_fetch(member);
    else if (member->provide.awaits_pause)
      begin_providing(member);
    else
      return false;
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

void neap_api_end_state_transfers(struct neap_member *member, int code)
{
  bool was_fetching = member->fetch.id;
  stop_providing(member);
  if (was_fetching) finish_fetch(member, code, neap_strerror(code));
}
