/* Calls of libneap: making them, and serving those with byte payloads. See channel/call.h. */

#include "api/private.h"

#include "base/alloc.h"
#include "real/real.h"

#include <limits.h>

/* ---- Calling ---- */

static int public_id(const struct neap_call *call)
{
  return (int)((call->id - 1) % INT_MAX) + 1;
}

/* Sends the request of a new call. Returns false if all sends would block. */
static bool send_request(struct neap_call *call, struct neap_send *send)
{
  struct neap_channel *channel = call->channel;
  bool is_blocked[NEAP_MEMBERS_MAX] = {false}, has_sent = false;
  if (call->is_multicast) return neap_channel_send(channel, send) == 0;
  for (uint32_t i = 0; i < call->count; i++) {
    if (call->results[i].code != NEAP_CALL_PENDING) continue;
    send->to = neap_peer_find(channel->stack, &call->results[i].addr);
    is_blocked[i] = neap_channel_send(channel, send) < 0;
    has_sent |= !is_blocked[i];
  }
  for (uint32_t i = 0; has_sent && i < call->count; i++)
    if (is_blocked[i]) neap_call_fail_member(call, i, NEAP_WOULD_BLOCK, "the request was not sent");
  return has_sent;
}

/* Converts the options of neap_call(). Returns 0, or fails. */
static int convert_options(const struct neap_call_options *options, struct neap_call_args *args)
{
  int code = NEAP_API_CHECK_RESERVED(options, "neap_call");
  if (code < 0) return code;
  if (options->mode < NEAP_WAIT_MAJORITY || options->mode > NEAP_WAIT_FIRST)
    return neap_api_fail(NEAP_E_INVALID, "neap_call: invalid mode %d", (int)options->mode);
  if (neap_api_check_timeout(options->timeout_ms, "neap_call") < 0) return NEAP_E_INVALID;
  args->to = options->to;
  while (args->to && args->to[args->to_count]) args->to_count++;
  if (args->to_count > NEAP_MEMBERS_MAX)
    return neap_api_fail(NEAP_E_INVALID, "neap_call: more than %d members", NEAP_MEMBERS_MAX);
  args->mode = NEAP_CALL_ALL;
  if (options->mode == NEAP_WAIT_FIRST) args->mode = NEAP_CALL_FIRST;
  if (options->mode == NEAP_WAIT_MAJORITY) args->mode = NEAP_CALL_MAJORITY;
  args->no_loopback = options->no_loopback && !options->to;
  if (options->timeout_ms)
    args->timeout = options->timeout_ms > 0 ? NEAP_MS(options->timeout_ms) : 0;
  return 0;
}

int neap_call(
  struct neap_member *member, const void *body, size_t len, const struct neap_call_options *options)
{
  struct neap_call_args args = {.correlator = NEAP_CORRELATOR_BYTES,
    .len = len < UINT32_MAX ? (uint32_t)len : UINT32_MAX,
    .timeout = NEAP_TIMEOUT_DEFAULT};
  struct neap_call *call;
  int code = neap_api_check_member(member, __func__);
  if (!code && options) code = convert_options(options, &args);
  if (code < 0) return code;
  if (!body && len) return neap_api_fail(NEAP_E_INVALID, "neap_call: no body, but %zu bytes", len);
  args.is_from_handler = member->is_serving;
  neap_real_update_time(member->neap->world);
  code = neap_channel_call(member->channel, &args, &call);
  if (code == NEAP_WOULD_BLOCK) {
    member->was_blocked = true;
    return neap_api_fail(code, "neap_call: would block: too many calls are pending");
  }
  if (code == NEAP_REFUSED && member->channel->has_consensus)
    return neap_api_fail(code, "neap_call: with consensus, there are no calls");
  if (code < 0) return neap_api_fail_code(code, __func__, NULL);
  call->is_for_c_api = true;
  struct neap_send send = {.body = body,
    .len = args.len,
    .null_body = !body,
    .no_loopback = args.no_loopback,
    .correlator = args.correlator,
    .call_id = call->id};
  bool has_started = call->code != NEAP_CALL_PENDING || send_request(call, &send);
  neap_api_notify_host(member->neap);
  if (has_started) return public_id(call);
  neap_call_free(call);
  member->was_blocked = true;
  return neap_api_fail_code(NEAP_E_WOULD_BLOCK, __func__, NULL);
}

void neap_api_report_call(struct neap_member *member, struct neap_call *call)
{
  static const enum neap_run_status statuses[] = {[NEAP_CALL_NOT_RUN] = NEAP_STATUS_NOT_RUN,
    [NEAP_CALL_UNKNOWN] = NEAP_STATUS_UNKNOWN,
    [NEAP_CALL_RAN] = NEAP_STATUS_RAN};
  struct neap_reply_info *replies = neap_calloc(call->count + 1, sizeof *replies);
  const struct neap_reply_info **list = neap_calloc(call->count + 1, sizeof(void *));
  for (uint32_t i = 0; i < call->count; i++) {
    const struct neap_call_result *result = &call->results[i];
    list[i] = &replies[i];
    replies[i] = (struct neap_reply_info){.from = result->name,
      .from_address = result->address,
      .code = result->code,
      .status = statuses[result->status],
      .detail = result->code && result->data ? result->data : "",
      .body = result->code ? NULL : result->data,
      .len = result->code ? 0 : result->len};
  }
  struct neap_call_info info = {.id = public_id(call),
    .code = call->code,
    .detail = call->detail ? call->detail : "",
    .replies = list,
    .count = call->count,
    .first = call->answered ? &replies[call->first] : NULL};
  member->neap->should_return = true;
  member->is_serving = call->is_from_handler;
  if (member->on.call_done) member->on.call_done(member, &info, member->context);
  member->is_serving = false;
  free(list);
  free(replies);
  neap_call_free(call);
}

/* ---- Serving ---- */

void neap_api_serve(
  struct neap_member *member, struct neap_msg *m, const struct neap_message *message)
{
  struct neap *neap = member->neap;
  int id = neap_channel_accept(member->channel, m);
  if (!id) return;
  if (!neap_request_is_named(m) && member->on.request) {
    neap->should_return = true;
    member->is_serving = true;
    member->on.request(member, id, message, member->context);
    member->is_serving = false;
    return;
  }
  lua_pushinteger(neap->L, member->channel->id);
  lua_pushlightuserdata(neap->L, m);
  lua_pushinteger(neap->L, id);
  neap_api_call_or_log(neap, "on_request", 3);
}

static int reply(struct neap_member *member, int request_id, int code, const void *body, size_t len,
  const char *function)
{
  code = neap_channel_reply(member->channel, request_id, code, body, len);
  neap_api_notify_host(member->neap);
  if (code == NEAP_CLOSED)
    return neap_api_fail(code, "%s: request %d is not in progress", function, request_id);
  return code < 0 ? neap_api_fail_code(code, function, NULL) : 0;
}

int neap_reply(struct neap_member *member, int request_id, const void *body, size_t len)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!body && len) return neap_api_fail(NEAP_E_INVALID, "neap_reply: no body, but %zu bytes", len);
  return reply(member, request_id, 0, body, len, __func__);
}

int neap_reply_error(struct neap_member *member, int request_id, const char *text)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!text) return neap_api_fail_null(__func__, "text");
  return reply(member, request_id, NEAP_RAISED, text, strlen(text), __func__);
}
