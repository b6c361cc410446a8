/* Members of libneap: joining, sending and leaving. */

#include "api/private.h"

#include "base/alloc.h"
#include "base/array.h"
#include "real/real.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

/* ---- Joining and leaving ---- */

static int check_join(
  const struct neap *neap, const char *group, const struct neap_join_options *options)
{
  int code = neap_api_check(neap, "neap_join");
  if (code < 0) return code;
  if (!group) return neap_api_fail_null("neap_join", "group");
  if (!options) return neap_api_fail_null("neap_join", "options");
  if (!options->stack && !options->stack_text) return neap_api_fail_null("neap_join", "stack");
  if (options->stack && options->stack_text)
    return neap_api_fail(
      NEAP_E_INVALID, "neap_join: 'stack' and 'stack_text' are mutually exclusive");
  if (options->metadata_len && !options->metadata)
    return neap_api_fail_null("neap_join", "metadata");
  /* A forgotten length would otherwise discard the metadata silently. */
  if (options->metadata &&
      (!options->metadata_len || options->metadata_len > NEAP_METADATA_LEN_MAX))
    return neap_api_fail(NEAP_E_INVALID,
      "neap_join: 'metadata_len' must be 1 to %d if 'metadata' is not NULL, got %zu",
      NEAP_METADATA_LEN_MAX, options->metadata_len);
  code = NEAP_API_CHECK_RESERVED(options, "neap_join");
  return code < 0 || !options->on ? code : NEAP_API_CHECK_RESERVED(options->on, "neap_join");
}

static void set_field(lua_State *L, const char *key, const char *text)
{
  lua_pushstring(L, text);
  lua_setfield(L, -2, key);
}

/* Has Lua open a channel. Returns NULL on failure. */
static struct neap_channel *open_channel(
  struct neap *neap, const char *group, const struct neap_join_options *options)
{
  lua_State *L = neap->L;
  lua_pushstring(L, group);
  lua_newtable(L);
  set_field(L, "stack", options->stack);
  set_field(L, "stack_text", options->stack_text);
  set_field(L, "name", options->name);
  if (options->metadata) {
    lua_pushlstring(L, options->metadata, options->metadata_len);
    lua_setfield(L, -2, "metadata");
  }
  lua_newtable(L);
  for (int i = 0; options->overrides && options->overrides[i]; i++) {
    lua_pushstring(L, options->overrides[i]);
    lua_rawseti(L, -2, i + 1);
  }
  lua_setfield(L, -2, "overrides");
  if (neap_api_call(neap, "join", 2, 2, "neap_join") < 0) return NULL;
  struct neap_channel *channel = NULL;
  for (struct neap_bind_channel *c = neap->bind->channels; c; c = c->next)
    if (c->channel->id == (uint32_t)lua_tointeger(L, -2)) channel = c->channel;
  if (!channel) neap_api_fail(NEAP_E_SYSTEM, "neap_join: %s", lua_tostring(L, -1));
  lua_pop(L, 2);
  return channel;
}

struct neap_member *neap_join_with(
  struct neap *neap, const char *group, const struct neap_join_options *options)
{
  if (check_join(neap, group, options) < 0) return NULL;
  struct neap_channel *channel = open_channel(neap, group, options);
  if (!channel) return NULL;
  struct neap_member *member = neap_calloc(1, sizeof *member);
  member->neap = neap;
  member->channel = channel;
  if (options->on) member->on = *options->on;
  channel->fetch.is_for_c_api = member->on.state_chunk;
  neap_fetch_set_handler(channel, member->on.state_chunk);
  member->context = options->context;
  channel->handler_wait.state = member->on.message ? NEAP_HANDLER_SET : NEAP_HANDLER_NEVER;
  neap_addr_text(&channel->stack->self->addr, member->address);
  member->next = neap->members;
  neap->members = member;
  ((struct neap_bind_channel *)channel->host)->member = member;
  return member;
}

struct neap_member *neap_join(struct neap *neap, const char *group, const char *stack,
  const char *name, const struct neap_callbacks *on, void *context)
{
  struct neap_join_options options = {.stack = stack, .name = name, .on = on, .context = context};
  return neap_join_with(neap, group, &options);
}

void neap_api_free_member(struct neap_member *member)
{
  struct neap_member **link = &member->neap->members;
  while (*link != member) link = &(*link)->next;
  *link = member->next;
  free(member->view);
  free(member->senders);
  free(member->requests);
  free(member);
}

int neap_leave(struct neap_member *member)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  neap_real_update_time(member->neap->world);
  neap_api_enter_engine(member->neap);
  neap_channel_leave(member->channel, NEAP_TIMEOUT_DEFAULT);
  neap_api_exit_engine(member->neap);
  return 0;
}

int neap_close(struct neap_member *member)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  neap_real_update_time(member->neap->world);
  neap_api_enter_engine(member->neap);
  neap_channel_abort(member->channel, true);
  neap_api_exit_engine(member->neap);
  return 0;
}

const char *neap_member_name(const struct neap_member *member)
{
  return neap_api_check_member(member, __func__) < 0 ? NULL : member->channel->name;
}

const char *neap_member_address(const struct neap_member *member)
{
  return neap_api_check_member(member, __func__) < 0 ? NULL : member->address;
}

const struct neap_view_info *neap_member_view(const struct neap_member *member)
{
  if (neap_api_check_member(member, __func__) < 0) return NULL;
  if (!member->view) neap_api_fail_code(NEAP_E_NOT_JOINED, __func__, NULL);
  return member->view;
}

/* ---- Requests ---- */

/* The channel's ids use all 32 bits, but the API returns them as positive ints. */
static int public_id(uint32_t id)
{
  return (int)((id - 1) % INT_MAX) + 1;
}

int neap_api_add_request(struct neap_member *member, uint32_t id)
{
  NEAP_ARRAY_RESERVE(member->requests, member->requests_capacity, member->request_count + 1);
  member->requests[member->request_count++] = (struct neap_api_request){id};
  return public_id(id);
}

static void count_send(
  struct neap_member *member, uint64_t started_at, const struct neap_done_info *info)
{
  const char *names = info->failed && *info->failed ? info->failed : info->detail;
  char first[NEAP_ADDR_TEXT] = "";
  if (info->code && names) snprintf(first, sizeof first, "%.*s", (int)strcspn(names, "\n"), names);
  neap_waits_add(member->channel, NEAP_WAITS_SENDS, started_at, info->code, first);
}

bool neap_api_finish_request(struct neap_member *member, uint32_t id, struct neap_done_info info)
{
  uint32_t at = 0;
  while (at < member->request_count && member->requests[at].id != id) at++;
  if (at == member->request_count) return false;
  if (member->requests[at].is_send) count_send(member, member->requests[at].started_at, &info);
  member->request_count--;
  memmove(&member->requests[at], &member->requests[at + 1],
    (member->request_count - at) * sizeof *member->requests);
  member->neap->should_return = true;
  info.id = public_id(id);
  if (!info.detail) info.detail = "";
  if (!info.acked) info.acked = "";
  if (!info.failed) info.failed = "";
  if (member->on.done) member->on.done(member, &info, member->context);
  return true;
}

/* ---- Sending ---- */

enum {
  KNOWN_FLAGS = NEAP_SEND_OOB | NEAP_SEND_UNRELIABLE | NEAP_SEND_NO_LOOPBACK | NEAP_SEND_RSVP
};

int neap_api_find_peer(
  struct neap_member *member, const char *name, struct neap_peer **peer, const char *function)
{
  struct neap_channel *channel = member->channel;
  *peer = neap_channel_find_member(channel, name);
  if (*peer) return 0;
  int code = neap_channel_check_joined(channel);
  if (code == 0)
    return neap_api_fail(NEAP_E_NOT_A_MEMBER, "%s: '%s' is not in the view", function, name);
  return neap_api_fail_code(code, function, NULL);
}

/* Reports that the channel has rejected a send or flush_sent with `code`. */
static int fail_send(struct neap_member *member, int code, size_t len, const struct neap_send *send,
  const char *function)
{
  if (code == NEAP_WOULD_BLOCK) member->was_blocked = true;
  if (code == NEAP_TOO_BIG)
    return neap_api_fail(code, "%s: too big: %zu bytes; this stack carries at most %llu", function,
      len, (unsigned long long)member->channel->stack->max_body);
  const char *reason = code == NEAP_REFUSED ? neap_channel_refusal(member->channel, send) : NULL;
  return neap_api_fail_code(code, function, reason);
}

/* Converts a valid timeout of the API to one of the channel. */
static uint64_t request_timeout(int timeout_ms)
{
  if (timeout_ms == NEAP_NO_TIMEOUT) return NEAP_TIMEOUT_NONE;
  return timeout_ms ? NEAP_MS((uint64_t)timeout_ms) : NEAP_TIMEOUT_DEFAULT;
}

/* Passes a message to the channel. Returns what neap_send() does. */
static inline int submit(
  struct neap_member *member, const char *to, struct neap_send *send, size_t len)
{
  int code = to ? neap_api_find_peer(member, to, &send->to, "neap_send") : 0;
  if (code < 0) return code;
  struct neap_channel *channel = member->channel;
  int64_t result = neap_channel_send(channel, send);
  neap_api_notify_host(member->neap);
  if (result == 0) return 0;
  if (result > 0) return neap_api_add_request(member, (uint32_t)result);
  code = fail_send(member, (int)result, len, send, "neap_send");
  if (code != NEAP_WOULD_BLOCK) return code;
  if (send->rsvp || channel->stack->before_trial)
    neap_waits_on_refused(channel, send->to, send->waited);
  if (to || !channel->is_blocked) return code;
  return neap_api_fail(
    code, "neap_send: would block: a flush is in progress; retry in the 'writable' callback");
}

/* Like submit(), for a synchronous send, whose wait counts. Inlined, it would slow other sends. */
[[gnu::noinline]] static int submit_counted(
  struct neap_member *member, const char *to, struct neap_send *send, size_t len)
{
  struct neap_channel *channel = member->channel;
  neap_real_update_time(channel->world);
  const struct neap_peer *peer = to ? neap_channel_find_member(channel, to) : NULL;
  send->waited = (uint64_t)neap_waits_take_refused(channel, peer);
  uint64_t started_at = channel->world->now - send->waited;
  int result = submit(member, to, send, len);
  if (result > 0) {
    struct neap_api_request *request = &member->requests[member->request_count - 1];
    request->is_send = true;
    request->started_at = started_at;
  } else if (result != NEAP_WOULD_BLOCK) {
    neap_waits_add(channel, NEAP_WAITS_SENDS, started_at, result, to);
  }
  return result;
}

static inline int send_message(struct neap_member *member, const char *to, const void *body,
  size_t len, bool is_table, unsigned flags, uint8_t ack_on, uint32_t wait_for, uint64_t timeout)
{
  int code = neap_api_check_member(member, "neap_send");
  if (code < 0) return code;
  if (!body && len) return neap_api_fail(NEAP_E_INVALID, "neap_send: no body, but %zu bytes", len);
  struct neap_send send = {.body = body,
    .len = len < UINT32_MAX ? (uint32_t)len : UINT32_MAX,
    .null_body = !body,
    .is_table = is_table,
    .ack_on = ack_on,
    .wait_for = wait_for,
    .timeout = timeout};
  if (flags) {
    if (flags & ~(unsigned)KNOWN_FLAGS)
      return neap_api_fail(NEAP_E_INVALID, "neap_send: unknown flags in %#x", flags);
    if (flags & NEAP_SEND_OOB) send.flags |= NEAP_OOB;
    if (flags & NEAP_SEND_UNRELIABLE) send.flags |= NEAP_NO_RELIABILITY;
    send.no_loopback = flags & NEAP_SEND_NO_LOOPBACK;
    send.rsvp = flags & NEAP_SEND_RSVP;
    if (send.rsvp) return submit_counted(member, to, &send, len);
  }
  return submit(member, to, &send, len);
}

int neap_send(
  struct neap_member *member, const char *to, const void *body, size_t len, unsigned flags)
{
  return send_message(member, to, body, len, false, flags, NEAP_ACK_ON_DEFAULT, NEAP_WAIT_DEFAULT,
    NEAP_TIMEOUT_DEFAULT);
}

static int send_with(struct neap_member *member, const void *body, size_t len, bool is_table,
  const struct neap_send_options *options)
{
  static const uint8_t ack_on[] = {[NEAP_ACK_DEFAULT] = NEAP_ACK_ON_DEFAULT,
    [NEAP_ACK_RECEPTION] = NEAP_ACK_ON_RECEPTION,
    [NEAP_ACK_COMPLETION] = NEAP_ACK_ON_COMPLETION,
    [NEAP_ACK_DELIVERY] = NEAP_ACK_ON_DELIVERY};
  static const struct neap_send_options defaults;
  if (!options) options = &defaults;
  int code = NEAP_API_CHECK_RESERVED(options, "neap_send");
  if (code < 0) return code;
  if ((unsigned)options->ack >= sizeof ack_on)
    return neap_api_fail(NEAP_E_INVALID, "neap_send: invalid ack policy %d", (int)options->ack);
  if (neap_api_check_timeout(options->timeout_ms, "neap_send") < 0) return NEAP_E_INVALID;
  if ((options->ack || options->timeout_ms) && !(options->flags & NEAP_SEND_RSVP))
    return neap_api_fail(NEAP_E_INVALID, "neap_send: 'ack' and 'timeout_ms' need NEAP_SEND_RSVP");
  intptr_t wait_for = options->wait_for;
  if (wait_for < NEAP_WAIT_MAJORITY || wait_for > NEAP_MEMBERS_MAX)
    return neap_api_fail(NEAP_E_INVALID,
      "neap_send: 'wait_for' must be NEAP_WAIT_ALL, NEAP_WAIT_MAJORITY or 0 to %d, got %lld",
      NEAP_MEMBERS_MAX, (long long)wait_for);
  if (wait_for && (options->to || !(options->flags & NEAP_SEND_RSVP)))
    return neap_api_fail(
      NEAP_E_INVALID, "neap_send: 'wait_for' needs a multicast with NEAP_SEND_RSVP");
  if (wait_for == NEAP_WAIT_ALL) wait_for = NEAP_WAIT_FOR_ALL;
  if (wait_for == NEAP_WAIT_MAJORITY) wait_for = NEAP_WAIT_FOR_MAJORITY;
  return send_message(member, options->to, body, len, is_table, options->flags,
    ack_on[options->ack], (uint32_t)wait_for, request_timeout(options->timeout_ms));
}

int neap_send_with(
  struct neap_member *member, const void *body, size_t len, const struct neap_send_options *options)
{
  return send_with(member, body, len, false, options);
}

int neap_send_table(struct neap_member *member, const struct neap_value_ref *value,
  const struct neap_send_options *options)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (value && value->type != NEAP_TYPE_TABLE)
    return neap_api_fail(NEAP_E_INVALID, "neap_send_table: the value is not a table");
  struct neap_encoder *e = &member->neap->encoder;
  neap_api_start_encoding(e);
  neap_encode_bytes(e, NEAP_TABLE_PREFIX, sizeof NEAP_TABLE_PREFIX - 1);
  code = neap_api_encode(e, value, __func__);
  return code < 0 ? code : send_with(member, e->bytes, e->len, true, options);
}

int neap_flush_sent(struct neap_member *member, const char *to, int timeout_ms)
{
  struct neap_peer *peer = NULL;
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (neap_api_check_timeout(timeout_ms, __func__) < 0) return NEAP_E_INVALID;
  if (to && (code = neap_api_find_peer(member, to, &peer, __func__)) < 0) return code;
  uint64_t timeout = request_timeout(timeout_ms);
  neap_real_update_time(member->neap->world);
  int64_t result = peer ? neap_channel_flush_sent(member->channel, peer, timeout)
                        : neap_channel_flush_sent_all(member->channel, timeout);
  neap_api_notify_host(member->neap);
  if (result < 0)
    return fail_send(
      member, (int)result, 0, &(struct neap_send){.to = peer, .rsvp = true}, __func__);
  return neap_api_add_request(member, (uint32_t)result);
}

int neap_read_barrier(struct neap_member *member, int timeout_ms)
{
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (neap_api_check_timeout(timeout_ms, __func__) < 0) return NEAP_E_INVALID;
  int64_t result = neap_channel_read_barrier(member->channel, request_timeout(timeout_ms));
  neap_api_notify_host(member->neap);
  if (result > 0) return neap_api_add_request(member, (uint32_t)result);
  if (result == NEAP_WOULD_BLOCK) member->was_blocked = true;
  const char *reason = result == NEAP_REFUSED ? "the stack has no raft layer" : NULL;
  return neap_api_fail_code((int)result, __func__, reason);
}

int neap_flush_group(struct neap_member *member, int timeout_ms)
{
  const char *reason;
  int code = neap_api_check_member(member, __func__);
  if (code < 0) return code;
  if (neap_api_check_timeout(timeout_ms, __func__) < 0) return NEAP_E_INVALID;
  neap_real_update_time(member->neap->world);
  int64_t result = neap_channel_flush(member->channel, request_timeout(timeout_ms), &reason);
  neap_api_notify_host(member->neap);
  if (result > 0) return neap_api_add_request(member, (uint32_t)result);
  return neap_api_fail_code((int)result, __func__, reason);
}
