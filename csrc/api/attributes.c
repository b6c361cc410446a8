/* Parameters and metrics in libneap. They are read directly, and changed through Lua, which checks
 * a change against the whole stack. */

#include "api/private.h"

#include "base/alloc.h"
#include "channel/metrics.h"
#include "config/reconfig.h"
#include "core/guarantee.h"
#include "real/metrics_server.h"

#include <stdio.h>
#include <string.h>

/* Returns 0 if the member has a stack, or fails. */
static int check_open(const struct neap_member *member, const char *function)
{
  int code = neap_api_check_member(member, function);
  if (code < 0 || member->channel->stack) return code;
  code = neap_channel_check_joined(member->channel);
  return neap_api_fail_code(code, function, NULL);
}

/* ---- Changing ---- */

/* Checks the arguments of a change and pushes them onto the Lua stack. */
static int push_change(
  struct neap_member *member, const char *attribute, const char *value, const char *function)
{
  int code = check_open(member, function);
  if (code < 0) return code;
  if (!attribute || !value) return neap_api_fail_null(function, value ? "attribute" : "value");
  lua_pushinteger(member->neap->L, member->channel->id);
  lua_pushstring(member->neap->L, attribute);
  lua_pushstring(member->neap->L, value);
  return 0;
}

int neap_set(struct neap_member *member, const char *attribute, const char *value)
{
  int code = push_change(member, attribute, value, __func__);
  return code < 0 ? code : neap_api_call(member->neap, "set", 3, 0, __func__);
}

/* Returns the code that the Lua API calls `name`. */
static int code_of(const char *name)
{
#define X(code, value, text)                                                                       \
  if (!strcmp(name, text)) return value;
  NEAP_CODES(X)
#undef X
  return NEAP_E_INVALID;
}

int neap_set_all(struct neap_member *member, const char *attribute, const char *value)
{
  int code = push_change(member, attribute, value, __func__);
  if (code == 0) code = neap_api_call(member->neap, "set_all", 3, 2, __func__);
  if (code < 0) return code;
  lua_State *L = member->neap->L;
  if (lua_isnumber(L, -2))
    code = neap_api_add_request(member, (uint32_t)lua_tonumber(L, -2));
  else
    code = neap_api_fail(code_of(lua_tostring(L, -2)), "neap_set_all: %s", lua_tostring(L, -1));
  lua_pop(L, 2);
  return code;
}

/* Calls a function of the embed module that changes or saves the stack. It gets the channel id and
 * the strings, and returns nothing or an error code's name and a message. */
static int call_with_strings(struct neap_member *member, const char *operation, const char *name,
  const char *layer, const char *function)
{
  lua_State *L = member->neap->L;
  lua_pushinteger(L, member->channel->id);
  lua_pushstring(L, name);
  lua_pushstring(L, layer);
  int code = neap_api_call(member->neap, operation, 3, 2, function);
  if (code < 0) return code;
  if (!lua_isnil(L, -2))
    code = neap_api_fail(code_of(lua_tostring(L, -2)), "%s: %s", function, lua_tostring(L, -1));
  lua_pop(L, 2);
  return code;
}

int neap_run_operation(
  struct neap_member *member, const char *operation, const char *argument, char **json)
{
  if (json) *json = NULL;
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!operation) return neap_api_fail_null(__func__, "operation");
  lua_State *L = member->neap->L;
  lua_pushinteger(L, member->channel->id);
  lua_pushstring(L, operation);
  lua_pushstring(L, argument);
  lua_pushboolean(L, json != NULL);
  if ((code = neap_api_call(member->neap, "run_operation", 4, 3, __func__)) < 0) return code;
  const char *error_name = lua_tostring(L, -3), *text = lua_tostring(L, -2);
  if (error_name) {
    code = neap_api_fail(code_of(error_name), "%s: %s", __func__, text);
  } else if (json) {
    *json = neap_strdup(text);
    code = lua_toboolean(L, -1);
  }
  lua_pop(L, 3);
  return code;
}

int neap_insert_layer(struct neap_member *member, const char *layer, const char *above)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!layer || !above) return neap_api_fail_null(__func__, layer ? "above" : "layer");
  return call_with_strings(member, "insert_layer", above, layer, __func__);
}

int neap_remove_layer(struct neap_member *member, const char *name)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!name) return neap_api_fail_null(__func__, "name");
  return call_with_strings(member, "remove_layer", name, NULL, __func__);
}

int neap_apply(struct neap_member *member, const char *stack)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!stack) return neap_api_fail_null(__func__, "stack");
  return call_with_strings(member, "apply", stack, NULL, __func__);
}

/* finish(code_name?, detail?): queues the outcome of neap_apply_all(), for `done`. The upvalues are
 * the channel, which must have a stack, and the request id. */
static int finish_apply(lua_State *L)
{
  struct neap_channel *channel = lua_touserdata(L, lua_upvalueindex(1));
  struct neap_event event =
    NEAP_EVENT(settings_done, .request_id = (uint32_t)lua_tonumber(L, lua_upvalueindex(2)));
  if (lua_isstring(L, 1)) {
    const char *detail = lua_tostring(L, 2);
    event.settings_done.code = code_of(lua_tostring(L, 1));
    event.settings_done.detail =
      neap_msg_new_bytes(channel->stack, detail, (uint32_t)strlen(detail));
  }
  neap_channel_handle_event(channel, &event);
  neap_event_release(&event);
  return 0;
}

int neap_apply_all(struct neap_member *member, const char *stack)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!stack) return neap_api_fail_null(__func__, "stack");
  lua_State *L = member->neap->L;
  uint32_t id = neap_channel_new_request_id(member->channel);
  lua_pushinteger(L, member->channel->id);
  lua_pushstring(L, stack);
  lua_pushlightuserdata(L, member->channel);
  lua_pushnumber(L, id);
  lua_pushcclosure(L, finish_apply, 2);
  code = neap_api_call(member->neap, "apply_all", 3, 0, __func__);
  return code < 0 ? code : neap_api_add_request(member, id);
}

int neap_save(struct neap_member *member, const char *path, int overwrite)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!path) return neap_api_fail_null(__func__, "path");
  return call_with_strings(member, "save", path, overwrite ? "overwrite" : NULL, __func__);
}

int neap_reload_keys(struct neap_member *member)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  const struct neap_stack *stack = member->channel->stack;
  int index = neap_find_provider(stack->layers, stack->count, "sealed");
  const struct neap_op *op = index < 0 ? NULL : stack->layers[index]->class->ops;
  while (op && op->name && strcmp(op->name, "reload")) op++;
  if (!op || !op->name)
    return neap_api_fail(NEAP_E_INVALID, "%s: the stack has no encrypt layer", __func__);
  struct neap_result result = {0};
  code = op->run(stack->layers[index], "", &result);
  neap_api_notify_host(member->neap);
  if (code < 0) neap_api_fail(code, "%s: %s", __func__, result.error);
  neap_result_clear(&result);
  return code;
}

/* ---- Reading ---- */

/* Reads the attribute `path`, such as "udp.packets_received". Returns NULL on failure. */
static const struct neap_attr *read_attribute(
  struct neap_member *member, const char *path, struct neap_value *value, const char *function)
{
  if (check_open(member, function) < 0) return NULL;
  if (!path) {
    neap_api_fail_null(function, "attribute");
    return NULL;
  }
  char layer_name[NEAP_NAME_MAX + 1];
  size_t len = strcspn(path, ".");
  snprintf(layer_name, sizeof layer_name, "%.*s", (int)len, path);
  struct neap_layer *layer = neap_stack_layer(member->channel->stack, layer_name);
  const struct neap_attr *attr =
    layer && path[len] ? neap_attr_find(layer->class, path + len + 1) : NULL;
  if (!attr) { /* Lua explains the error. */
    lua_pushinteger(member->neap->L, member->channel->id);
    lua_pushstring(member->neap->L, path);
    neap_api_call(member->neap, "reject_attribute", 2, 0, function);
    return NULL;
  }
  *value = neap_attr_get(layer, attr);
  return attr;
}

int neap_get(struct neap_member *member, const char *attribute, char *value, size_t size)
{
  if (!value) return neap_api_fail_null(__func__, "value");
  if (size) value[0] = 0;
  struct neap_value current;
  const struct neap_attr *attr = read_attribute(member, attribute, &current, __func__);
  if (!attr) return neap_last_status();
  char buffer[128]; /* Enough for a number with its unit, or for the name of a choice. */
  const char *text = attr->type == NEAP_TEXT && current.text
                       ? current.text
                       : neap_attr_text(attr, &current, buffer, sizeof buffer);
  if (attr->secret) text = neap_attr_mask();
  size_t needed = strlen(text) + 1;
  if (needed > size)
    return neap_api_fail(NEAP_E_TOO_BIG, "neap_get: the value of %s needs %zu bytes, got %zu",
      attribute, needed, size);
  memcpy(value, text, needed);
  return 0;
}

int neap_get_number(struct neap_member *member, const char *attribute, double *value)
{
  if (!value) return neap_api_fail_null(__func__, "value");
  struct neap_value current;
  const struct neap_attr *attr = read_attribute(member, attribute, &current, __func__);
  if (!attr) return neap_last_status();
  if (attr->secret)
    return neap_api_fail(NEAP_E_INVALID, "neap_get_number: %s is secret", attribute);
  if (attr->type == NEAP_TEXT || attr->type == NEAP_CHOICE)
    return neap_api_fail(NEAP_E_INVALID, "neap_get_number: %s is not a number", attribute);
  *value = neap_metrics_number(attr, &current);
  return 0;
}

/* ---- Metrics ---- */

struct metric_visitor {
  void (*visit)(const struct neap_metric_info *metric, void *context);
  void *context;
};

static void visit_sample(void *context, const struct neap_sample *sample)
{
  const struct metric_visitor *visitor = context;
  if (sample->kind == NEAP_PARAM || sample->text) return;
  struct neap_metric_info metric = {.name = sample->name,
    .layer = sample->layer,
    .attribute = sample->attr,
    .help = sample->help,
    .is_counter = sample->kind == NEAP_COUNTER,
    .value = sample->value,
    .service = sample->service,
    .result = sample->result};
  visitor->visit(&metric, visitor->context);
}

int neap_each_metric(struct neap_member *member,
  void (*visit)(const struct neap_metric_info *metric, void *context), void *context)
{
  int code = check_open(member, __func__);
  if (code < 0) return code;
  if (!visit) return neap_api_fail_null(__func__, "visit");
  member->neap->in_engine = true;
  neap_metrics_visit(member->channel, visit_sample, &(struct metric_visitor){visit, context});
  member->neap->in_engine = false;
  return 0;
}

char *neap_prometheus_text(struct neap *neap)
{
  return neap_api_check(neap, __func__) < 0 ? NULL : neap_metrics_text(neap->world, NULL);
}

int neap_prometheus_serve(struct neap *neap, const char *address, int port)
{
  int code = neap_api_check(neap, __func__);
  if (code < 0) return code;
  if (port < 0 || port > UINT16_MAX)
    return neap_api_fail(NEAP_E_INVALID, "%s: invalid port %d", __func__, port);
  struct neap_metrics_server *server;
  struct neap_error error = {""};
  code = neap_metrics_server_open(neap->world, address, (uint16_t)port, &server, &error);
  neap_api_notify_host(neap);
  if (code < 0) return neap_api_fail(code, "%s: %s", __func__, error.text);
  return neap_metrics_server_port(server);
}
