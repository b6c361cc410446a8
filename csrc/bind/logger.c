/* Lua functions for loggers (base/logger.h). A logger is a userdata, which
 * lua/neap/runtime/logger.lua wraps.
 *
 * These are not FFI functions because core.log_dispatch calls the application's sink. */

#include "base/text.h"
#include "bind/bind.h"

#include "real/real.h"

#include <stdlib.h>
#include <string.h>

static struct neap_logger *check_logger(lua_State *L, int index)
{
  return luaL_checkudata(L, index, "neap.logger");
}

/* A finalizer must not run the application's sink, so remaining records go to standard error. */
static int logger_gc(lua_State *L)
{
  struct neap_logger *logger = check_logger(L, 1);
  logger->sink = logger->default_sink = NULL;
  neap_logger_close(logger);
  return 0;
}

/* core.logger(simulation?) -> logger
 * Creates a logger with the wall clock, or with the virtual time of a simulated world. That world
 * must be passed to core.set_logger. */
static int logger_new(lua_State *L)
{
  struct neap_world *world = lua_isnoneornil(L, 1) ? NULL : neap_bind_check_world(L);
  struct neap_logger *logger = lua_newuserdata(L, sizeof *logger);
  neap_logger_init(logger, world ? NULL : neap_real_wall_clock, world ? &world->now : NULL);
  if (luaL_newmetatable(L, "neap.logger")) {
    lua_pushcfunction(L, logger_gc);
    lua_setfield(L, -2, "__gc");
  }
  lua_setmetatable(L, -2);
  return 1;
}

/* core.set_logger(world, logger): makes a world log to `logger`, and keeps that alive. */
static int set_logger(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  world->logger = check_logger(L, 2);
  lua_getfenv(L, 1);
  lua_pushvalue(L, 2);
  lua_setfield(L, -2, "logger");
  return 0;
}

/* ---- The sink ---- */

static void push_field_value(lua_State *L, const struct neap_record_field *field)
{
  if (!field->is_literal)
    lua_pushstring(L, field->value);
  else if (!strcmp(field->value, "true") || !strcmp(field->value, "false"))
    lua_pushboolean(L, *field->value == 't');
  else
    lua_pushnumber(L, neap_text_read_number(field->value, NULL));
}

/* Calls the function at index 2 of the Lua thread `context`, which is in core.log_dispatch. */
static void call_sink(void *context, const struct neap_record *record, const char *line)
{
  lua_State *L = context;
  struct neap_logger *logger = lua_touserdata(L, 1);
  char time[NEAP_TIME_TEXT];
  lua_pushvalue(L, 2);
  lua_pushstring(L, line);
  lua_newtable(L);
  neap_bind_set_string(L, "time", neap_record_time(record, time));
  neap_bind_set_string(L, "level", neap_level_names[record->level]);
  neap_bind_set_string(L, "event", record->event);
  neap_bind_set_string(L, "text", record->text);
  neap_bind_set_string(L, "member", record->member);
  neap_bind_set_string(L, "group", record->group);
  for (unsigned i = 0; i < NEAP_RECORD_FIELDS && record->fields[i].name; i++) {
    if (!record->fields[i].value) continue;
    push_field_value(L, &record->fields[i]);
    lua_setfield(L, -2, record->fields[i].name);
  }
  if (lua_pcall(L, 2, 0, 0) == 0) return;
  const char *problem = lua_isstring(L, -1) ? lua_tostring(L, -1) : "the error is not a string";
  neap_logger_print(logger, line);
  neap_logger_write(logger, &(struct neap_record){NEAP_LEVEL_ERROR, "sink_failed", problem});
  lua_pop(L, 1);
}

/* core.log_dispatch(logger, sink): calls sink(line, record) for each queued record. */
static int log_dispatch(lua_State *L)
{
  struct neap_logger *logger = check_logger(L, 1);
  if (logger->in_sink) return 0;
  logger->sink_context = L;
  neap_logger_dispatch(logger);
  return 0;
}

/* ---- Settings and records ---- */

/* core.log_configure(logger, settings) -> level | nil, error
 * Applies the defaults, then the environment, then `settings`: a table with the optional fields
 * `default_level`, `level`, `format`, `rate_limit` and `sink`. Returns the resulting level. */
static int log_configure(lua_State *L)
{
  struct neap_logger *logger = check_logger(L, 1), defaults;
  struct neap_error error = {""};
  static const char *const keys[] = {"default_level", "level", "format", "rate_limit", "sink"};
  enum { DEFAULT_LEVEL = 3, LEVEL, FORMAT, RATE_LIMIT, SINK };
  lua_settop(L, 2);
  for (size_t i = 0; i < sizeof keys / sizeof *keys; i++) lua_getfield(L, 2, keys[i]);
  neap_logger_init(&defaults, logger->wall_clock, NULL);
  if (logger->wall_clock && !lua_isnil(L, DEFAULT_LEVEL))
    defaults.level = (enum neap_level)luaL_checkoption(L, DEFAULT_LEVEL, NULL, neap_level_names);
  if (neap_logger_read_env(&defaults, &error) < 0) return neap_bind_fail(L, error.text);
  logger->level =
    (enum neap_level)luaL_checkoption(L, LEVEL, neap_level_names[defaults.level], neap_level_names);
  logger->format = (enum neap_line_format)luaL_checkoption(
    L, FORMAT, neap_line_format_names[defaults.format], neap_line_format_names);
  logger->rate_limit = (uint32_t)luaL_optnumber(L, RATE_LIMIT, defaults.rate_limit);
  logger->sink = lua_toboolean(L, SINK) ? call_sink : NULL;
  /* Records that were queued for a sink that is gone go to standard error. */
  if (!logger->sink && !logger->default_sink) neap_logger_dispatch(logger);
  lua_pushinteger(L, logger->level);
  return 1;
}

/* Returns the record in the arguments of core.log. It borrows their strings. */
static struct neap_record check_record(lua_State *L)
{
  enum { FIRST_FIELD = 7 };
  lua_Integer level = luaL_checkinteger(L, 2);
  luaL_argcheck(L, level > NEAP_LEVEL_OFF && level <= NEAP_LEVEL_DEBUG, 2, "invalid level");
  struct neap_record record = {(enum neap_level)level, luaL_checkstring(L, 3),
    luaL_checkstring(L, 4), lua_tostring(L, 5), lua_tostring(L, 6)};
  for (int i = 0, at = FIRST_FIELD; i < NEAP_RECORD_FIELDS && at < lua_gettop(L); i++, at += 3)
    record.fields[i] = (struct neap_record_field){
      luaL_checkstring(L, at), luaL_checkstring(L, at + 1), lua_toboolean(L, at + 2)};
  return record;
}

/* core.log(logger, level, event, text, member?, group?, [name, value, is_literal]...)
 * Logs a record. `level` is a number, and the values of the fields are strings. */
static int log_write(lua_State *L)
{
  struct neap_record record = check_record(L);
  neap_logger_write(check_logger(L, 1), &record);
  return 0;
}

/* core.layer_log(layer, ...): like core.log, for a cdata pointer to a struct neap_layer. */
static int layer_log(lua_State *L)
{
  struct neap_record record = check_record(L);
  neap_layer_log(*(struct neap_layer *const *)lua_topointer(L, 1), &record);
  return 0;
}

const luaL_Reg neap_bind_logger_functions[] = {
  {"logger", logger_new},
  {"set_logger", set_logger},
  {"log_configure", log_configure},
  {"log_dispatch", log_dispatch},
  {"log", log_write},
  {"layer_log", layer_log},
  {NULL, NULL},
};
