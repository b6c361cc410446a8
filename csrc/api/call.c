/* Calls of libneap: making them, and serving them. See channel/call.h. */

#include "api/private.h"

#include "base/alloc.h"
#include "real/real.h"

#include <limits.h>

/* Returns the value for a payload: a string, or nil if there is none. */
static struct neap_value_ref value_of_body(const void *body, size_t len)
{
  return (struct neap_value_ref){
    body ? NEAP_TYPE_STRING : NEAP_TYPE_NIL, .string = body, .len = len};
}

/* Returns 0 if `name` has the length of a service's name. Otherwise fails. */
static int check_service_name(const char *name, const char *function)
{
  if (*name && strlen(name) <= NEAP_CALL_NAME_MAX) return 0;
  return neap_api_fail(NEAP_E_INVALID, "%s: the name of a service must have 1 to %d bytes, got %zu",
    function, NEAP_CALL_NAME_MAX, strlen(name));
}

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

/* Starts a call of a valid member. If it names a service, `body` is the encoded request. */
static int start_call(
  struct neap_member *member, const void *body, size_t len, const struct neap_call_options *options)
{
  bool is_named = options && options->service;
  struct neap_call_args args = {
    .correlator = is_named ? NEAP_CORRELATOR_NAMED : NEAP_CORRELATOR_BYTES,
    .len = len < UINT32_MAX ? (uint32_t)len : UINT32_MAX,
    .timeout = NEAP_TIMEOUT_DEFAULT};
  struct neap_call *call;
  int code = options ? convert_options(options, &args) : 0;
  if (code < 0) return code;
  args.is_from_handler = member->is_serving;
  neap_real_update_time(member->neap->world);
  struct neap_channel *channel = member->channel;
  const char *service = is_named ? options->service : "";
  int wait_index = neap_waits_find(channel, service, (uint32_t)strlen(service));
  uint64_t waited = (uint64_t)neap_waits_take_refused(channel, channel);
  code = neap_channel_call(channel, &args, &call);
  if (code == NEAP_WOULD_BLOCK) {
    member->was_blocked = true;
    neap_waits_on_refused(channel, channel, waited);
    return neap_api_fail(code, "neap_call: would block: too many calls are pending");
  }
  if (code < 0) neap_waits_add(channel, wait_index, channel->world->now - waited, code, NULL);
  if (code == NEAP_REFUSED && channel->has_consensus)
    return neap_api_fail(code, "neap_call: with consensus, there are no calls");
  if (code < 0) return neap_api_fail_code(code, "neap_call", NULL);
  call->is_for_c_api = true;
  call->wait_index = wait_index;
  call->wait_started_at -= waited;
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
  neap_waits_on_refused(channel, channel, waited);
  return neap_api_fail_code(NEAP_E_WOULD_BLOCK, "neap_call", NULL);
}

static int call_service(struct neap_member *member, const struct neap_value_ref *value,
  const struct neap_call_options *options, const char *function)
{
  const char *name = options ? options->service : NULL;
  if (!name) return neap_api_fail_null(function, "service");
  if (check_service_name(name, function) < 0) return NEAP_E_INVALID;
  struct neap_encoder *e = &member->neap->encoder;
  neap_api_start_encoding(e);
  neap_encode_scalar(
    e, &(struct neap_scalar){NEAP_SCALAR_STRING, .text = name, .len = strlen(name)});
  int code = neap_api_encode(e, value, function);
  return code < 0 ? code : start_call(member, e->bytes, e->len, options);
}

int neap_call(
  struct neap_member *member, const void *body, size_t len, const struct neap_call_options *options)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!body && len) return neap_api_fail(NEAP_E_INVALID, "neap_call: no body, but %zu bytes", len);
  if (!options || !options->service) return start_call(member, body, len, options);
  struct neap_value_ref value = value_of_body(body, len);
  return call_service(member, &value, options, __func__);
}

int neap_call_value(struct neap_member *member, const struct neap_value_ref *value,
  const struct neap_call_options *options)
{
  int code = neap_api_check_member(member, __func__);
  return code < 0 ? code : call_service(member, value, options, __func__);
}

/* Fills in the value and the body of a member's answer, which is the first of several results.
 * Returns false if it is malformed. */
static bool read_answer(const struct neap_call *call, const struct neap_call_result *result,
  struct neap_reply_info *reply)
{
  bool is_value = call->is_named || result->has_several;
  size_t len = result->len;
  if (result->has_several && len) {
    struct neap_reader r = neap_reader_of((const uint8_t *)result->data, len);
    neap_value_skip(&r);
    len -= neap_reader_remaining(&r);
    result->data[len] = 0; /* A NUL follows the body, as with one result. */
  }
  if (is_value && !neap_value_is_valid((const uint8_t *)result->data, len)) {
    reply->code = NEAP_E_RAISED;
    reply->detail = "malformed reply";
    return false;
  }
  *reply->value =
    is_value ? neap_api_read_value(result->data, len) : value_of_body(result->data, len);
  reply->body = reply->value->string;
  reply->len = reply->value->len;
  return true;
}

void neap_api_report_call(struct neap_member *member, struct neap_call *call)
{
  static const enum neap_run_status statuses[] = {[NEAP_CALL_NOT_RUN] = NEAP_STATUS_NOT_RUN,
    [NEAP_CALL_UNKNOWN] = NEAP_STATUS_UNKNOWN,
    [NEAP_CALL_RAN] = NEAP_STATUS_RAN};
  struct neap_reply_info *replies = neap_calloc(call->count + 1, sizeof *replies);
  const struct neap_reply_info **list = neap_calloc(call->count + 1, sizeof(void *));
  struct neap_value_ref *values = neap_calloc(call->count + 1, sizeof *values);
  const struct neap_reply_info *first = call->answered ? &replies[call->first] : NULL;
  uint32_t answered = 0;
  for (uint32_t i = 0; i < call->count; i++) {
    const struct neap_call_result *result = &call->results[i];
    list[i] = &replies[i];
    replies[i] = (struct neap_reply_info){.from = result->name,
      .from_address = result->address,
      .code = result->code,
      .status = statuses[result->status],
      .detail = result->code && result->data ? result->data : "",
      .value = &values[i]};
    if (!result->code && read_answer(call, result, &replies[i])) answered++;
  }
  struct neap_call_info info = {.id = public_id(call),
    .code = call->code,
    .detail = call->detail ? call->detail : "",
    .replies = list,
    .count = call->count,
    .first = first && !first->code ? first : NULL};
  if (!info.code && answered < call->needed) {
    info.code = NEAP_E_RAISED;
    info.detail = "a reply is malformed";
  }
  neap_waits_add_call(call, info.code);
  member->neap->should_return = true;
  member->is_serving = call->is_from_handler;
  if (member->on.call_done) member->on.call_done(member, &info, member->context);
  member->is_serving = false;
  free(values);
  free(list);
  free(replies);
  neap_call_free(call);
}

/* ---- Serving ---- */

int neap_serve(
  struct neap_member *member, const char *name, neap_service_callback *callback, void *context)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!name) return neap_api_fail_null(__func__, "name");
  if (check_service_name(name, __func__) < 0) return NEAP_E_INVALID;
  if (neap_is_reserved_service(name))
    return neap_api_fail(
      NEAP_E_INVALID, "%s: '%s': names that start with 'neap.' are reserved", __func__, name);
  struct neap_service service = {.callback = (void (*)(void))callback, .context = context};
  neap_channel_set_service(
    member->channel, name, (uint32_t)strlen(name), callback ? &service : NULL);
  return 0;
}

/* Runs the C callback for a named request. Returns false if it has none. */
static bool run_service(
  struct neap_member *member, int id, const struct neap_msg *m, struct neap_message request)
{
  struct neap_dispatch dispatch;
  const struct neap_service *service = &dispatch.service;
  if (!neap_channel_dispatch(member->channel, m, &dispatch) || !service->callback) return false;
  if (!neap_value_is_valid(dispatch.args.at, dispatch.args.len)) {
    static const char reason[] = "malformed request";
    neap_channel_reply(member->channel, id, NEAP_REFUSED, reason, sizeof reason - 1);
    return true;
  }
  struct neap_value_ref args = neap_api_read_value(dispatch.args.at, dispatch.args.len);
  request.body = args.string;
  request.len = args.len;
  request.table = args.type == NEAP_TYPE_TABLE ? &args : NULL;
  member->neap->should_return = true;
  member->is_serving = true;
  ((neap_service_callback *)service->callback)(member, id, &args, &request, service->context);
  member->is_serving = false;
  return true;
}

void neap_api_serve(
  struct neap_member *member, struct neap_msg *m, const struct neap_message *message)
{
  struct neap *neap = member->neap;
  int id = neap_channel_accept(member->channel, m);
  if (!id || (neap_request_is_named(m) && run_service(member, id, m, *message))) return;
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

/* Answers a named request. A value that cannot be sent becomes an error for the caller too. */
static int reply_value(struct neap_member *member, int request_id,
  const struct neap_value_ref *value, const char *function)
{
  struct neap_encoder *e = &member->neap->encoder;
  neap_api_start_encoding(e);
  int code = neap_api_encode(e, value, function);
  if (!code) return reply(member, request_id, 0, e->bytes, e->len, function);
  const char *text = neap_last_error();
  reply(
    member, request_id, code == NEAP_TOO_BIG ? code : NEAP_RAISED, text, strlen(text), function);
  return neap_last_status();
}

int neap_reply(struct neap_member *member, int request_id, const void *body, size_t len)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!body && len) return neap_api_fail(NEAP_E_INVALID, "neap_reply: no body, but %zu bytes", len);
  if (neap_channel_correlator_of(member->channel, request_id) != NEAP_CORRELATOR_NAMED)
    return reply(member, request_id, 0, body, len, __func__);
  struct neap_value_ref value = value_of_body(body, len);
  return reply_value(member, request_id, &value, __func__);
}

int neap_reply_value(struct neap_member *member, int request_id, const struct neap_value_ref *value)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (neap_channel_correlator_of(member->channel, request_id) == NEAP_CORRELATOR_BYTES)
    return neap_api_fail(NEAP_E_INVALID,
      "neap_reply_value: request %d names no service; answer it with neap_reply", request_id);
  return reply_value(member, request_id, value, __func__);
}

int neap_reply_error(struct neap_member *member, int request_id, const char *text)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (!text) return neap_api_fail_null(__func__, "text");
  return reply(member, request_id, NEAP_RAISED, text, strlen(text), __func__);
}
