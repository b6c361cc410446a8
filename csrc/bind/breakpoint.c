/* Lua functions for debugging a simulation: breakpoints, single-stepping, and editing the messages
 * at which a breakpoint has stopped. */

#include "bind/trace.h"

#include "base/alloc.h"
#include "debug/breakpoint.h"
#include "sim/sim.h"

#include <string.h>

/* ---- Breakpoints ---- */

/* Calls the Lua condition function of a breakpoint with the matching trace entry and its messages.
 * Returns true, to halt the simulation, if the function returns true or raises an error. Its second
 * result, if any, is the reason. */
static bool call_condition(struct neap_world *world, const struct neap_breakpoint *bp,
  const struct neap_trace_entry *entry, const struct neap_item *item, char *error)
{
  struct neap_bind *bind = world->host;
  lua_State *L = bind->L;
  /* A call from a Lua layer can cause a trace entry, but Lua cannot be re-entered there. */
  if (!L || neap_bind_in_layer || bind->is_garbage) return false;
  luaL_checkstack(L, 24, "cannot call the breakpoint condition");
  lua_rawgeti(L, bind->env, NEAP_ENV_TRACEBACK);
  lua_rawgeti(L, bind->env, bp->condition_ref);
  neap_bind_push_trace_entry(L, entry);
  if (item && !item->is_event) {
    neap_bind_push_batch(L, &item->batch);
    lua_setfield(L, -2, "messages");
  }
  bool should_halt = true;
  if (lua_pcall(L, 1, 2, -3)) { /* Report only the first line, without the traceback. */
    const char *text = lua_tostring(L, -1);
    snprintf(error, NEAP_HALT_REASON_SIZE, "error in breakpoint condition: %.*s",
      (int)strcspn(text, "\n"), text);
  } else {
    should_halt = lua_toboolean(L, -2);
    if (lua_isstring(L, -1)) snprintf(error, NEAP_HALT_REASON_SIZE, "%s", lua_tostring(L, -1));
    lua_pop(L, 1);
  }
  lua_pop(L, 2);
  return should_halt;
}

/* core.stop_add(world, terms, options, condition?) -> id | nil, error
 * Adds a breakpoint. `terms` is a filter as for neap_bind_filter(). `options` has the fields id,
 * kind, counter, test, limit and times of struct neap_breakpoint. `condition` receives a trace
 * entry and returns true to halt. */
static int stop_add(lua_State *L)
{
  struct neap_breakpoint bp = {.times = UINT64_MAX};
  struct neap_world *world = neap_bind_check_world(L);
  char error[NEAP_BIND_ERROR_SIZE] = "";
  lua_settop(L, 4);
  lua_getfield(L, 3, "id");
  bp.id = (uint32_t)lua_tointeger(L, -1);
  lua_getfield(L, 3, "kind");
  bp.kind = (uint8_t)lua_tointeger(L, -1);
  lua_getfield(L, 3, "test");
  bp.test = (uint8_t)lua_tointeger(L, -1);
  lua_getfield(L, 3, "limit");
  bp.limit = lua_tonumber(L, -1);
  lua_getfield(L, 3, "times");
  if (!lua_isnil(L, -1)) bp.times = (uint64_t)lua_tonumber(L, -1);
  lua_getfield(L, 3, "counter");
  if (!neap_bind_filter(L, world, 2, &bp.filter, error, sizeof error))
    return neap_bind_fail(L, error);
  if (lua_isstring(L, -1)) bp.counter = neap_strdup(lua_tostring(L, -1));
  if (lua_isfunction(L, 4)) {
    lua_getfenv(L, 1);
    lua_pushvalue(L, 4);
    bp.condition_ref = luaL_ref(L, -2);
  }
  neap_breakpoints_of(world)->condition = call_condition;
  uint32_t id = neap_breakpoint_add(world, &bp);
  if (!id) {
    neap_filter_free(&bp.filter);
    free(bp.counter);
    return neap_bind_fail(L, "too many breakpoints; clear one before adding another");
  }
  lua_pushinteger(L, (lua_Integer)id);
  return 1;
}

/* core.stop_clear(world, id) -> boolean: removes a breakpoint; false if the id is unknown. */
static int stop_clear(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  uint32_t id = (uint32_t)luaL_checkinteger(L, 2);
  struct neap_breakpoint *bp = neap_breakpoint_find(world, id);
  if (bp && bp->condition_ref) {
    lua_getfenv(L, 1);
    luaL_unref(L, -1, bp->condition_ref);
  }
  lua_pushboolean(L, neap_breakpoint_clear(world, id));
  return 1;
}

/* core.halted(world) -> table | nothing
 * If the simulation is halted, returns the trace entry for that point, with these extra fields:
 *   stop      id of the breakpoint that was hit, or 0
 *   index     position of the matching message in its batch
 *   reason    explanation for the user, if there is one
 *   held      true if halted at a message batch, which can then be edited
 *   mid_turn  true if halted while a stack is processing its queued messages and events */
static int halted(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  const struct neap_halt *halt = world->breakpoints ? &world->breakpoints->halt : NULL;
  if (!halt || !halt->active) return 0;
  neap_bind_push_trace_entry(L, &halt->entry);
  neap_bind_set_number(L, "stop", halt->breakpoint_id);
  neap_bind_put_number(L, "index", halt->msg_index);
  neap_bind_put_text(L, "reason", halt->reason);
  neap_bind_set_boolean(L, "held", neap_held(world) != NULL);
  neap_bind_set_boolean(L, "mid_turn", halt->mid_turn);
  return 1;
}

/* core.run(world, until?, settle?, once?, steps?, items?) -> "work" | "time" | "idle" | "stop"
 * Runs a simulation until there is work for the application ("work") or virtual time reaches
 * `until` ns ("time"). With `settle`, returns "idle" when only periodic activity remains. Returns
 * "stop" at a breakpoint, after one step if `once` is true, or on reaching the position
 * (steps, items) that SimWorld:position reported. Returns "livelock" if the clock has stopped. */
static int run(lua_State *L)
{
  static const char *const results[] = {"work", "time", "idle", "stop", "livelock"};
  lua_Number until = luaL_optnumber(L, 2, -1), steps = luaL_optnumber(L, 5, -1);
  uint32_t items = (uint32_t)luaL_optnumber(L, 6, 0);
  /* neap_bind_enter() inserts a table at Lua stack index 2, so later arguments move up by one. */
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_sim_run options = {.until = until < 0 ? UINT64_MAX : (uint64_t)until,
    .settle = lua_toboolean(L, 4),
    .once = lua_toboolean(L, 5),
    .steps = steps < 0 ? UINT64_MAX : (uint64_t)steps,
    .items = items};
  int result = neap_sim_run(bind->world, &options);
  neap_bind_leave(bind);
  lua_pushstring(L, results[result]);
  return 1;
}

/* core.sim_step(world, name) -> 1 | 0 | code
 * Single-steps a paused member; see neap_sim_step(). Returns 0 if it has nothing to do. */
static int member_step(lua_State *L)
{
  const char *name = luaL_checkstring(L, 2);
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_sim_step(bind->world, name);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  return 1;
}

/* ---- Inspecting and editing the messages at a breakpoint ---- */

/* core.held(world) -> messages | nothing
 * Returns the messages at which a breakpoint has stopped, in the format of
 * neap_bind_push_batch(). */
static int held(lua_State *L)
{
  const struct neap_batch *batch = neap_held(neap_bind_check_world(L));
  if (!batch) return 0;
  neap_bind_push_batch(L, batch);
  return 1;
}

/* core.held_modify(world, action, index, ...) -> true | nil, error
 * Modifies message `index` of the batch at which a breakpoint has stopped, and records the change
 * in the simulation's hash. The actions and their further arguments are "drop", "duplicate",
 * "delay" (ns), "body" (string) and "edit" (header, field, value, its serialized form). */
static int held_modify(lua_State *L)
{
  enum { DROP, DUPLICATE, DELAY, BODY, EDIT };
  static const char *const actions[] = {"drop", "duplicate", "delay", "body", "edit", NULL};
  struct neap_world *world = neap_bind_check_world(L);
  int action = luaL_checkoption(L, 2, NULL, actions), code = 0;
  uint32_t index = (uint32_t)luaL_checkinteger(L, 3);
  char error[NEAP_BIND_ERROR_SIZE] = "", description[NEAP_BIND_ERROR_SIZE];
  size_t len = 0;
  const char *text = lua_isnoneornil(L, 4) ? "" : luaL_checklstring(L, 4, &len);
  if (action == DROP) code = neap_held_drop(world, index, error, sizeof error);
  if (action == DUPLICATE) code = neap_held_duplicate(world, index, error, sizeof error);
  if (action == DELAY)
    code = neap_held_delay(world, index, (uint64_t)lua_tonumber(L, 4), error, sizeof error);
  if (action == BODY) code = neap_held_body(world, index, text, (uint32_t)len, error, sizeof error);
  if (action == EDIT) {
    struct neap_held_field field = {.header = text, .field = luaL_checkstring(L, 5)};
    if (lua_type(L, 6) == LUA_TNUMBER)
      field.number = lua_tonumber(L, 6);
    else
      field.text = luaL_checkstring(L, 6);
    text = luaL_checklstring(L, 7, &len);
    field.encoded = (struct neap_slice){(const uint8_t *)text, (uint32_t)len};
    code = neap_held_edit(world, index, &field, error, sizeof error);
  }
  if (code < 0) return neap_bind_fail(L, error);
  int n = snprintf(description, sizeof description, "%s %u %s %s %s ", actions[action], index,
    action == BODY ? "" : luaL_optstring(L, 4, ""), luaL_optstring(L, 5, ""),
    luaL_optstring(L, 6, ""));
  neap_sim_hash_mailbox_edit(
    world, description, (size_t)n < sizeof description ? (size_t)n : sizeof description - 1);
  if (action == BODY || action == EDIT) neap_sim_hash_mailbox_edit(world, text, len);
  lua_pushboolean(L, 1);
  return 1;
}

const luaL_Reg neap_bind_breakpoint_functions[] = {
  {"stop_add", stop_add},
  {"stop_clear", stop_clear},
  {"halted", halted},
  {"run", run},
  {"sim_step", member_step},
  {"held", held},
  {"held_modify", held_modify},
  {NULL, NULL},
};
