/* bind_time: where the time of a simulation stops, and what lies in the mailbox there. */

#include "bind/trace.h"

#include "debug/breakpoint.h"
#include "sim/sim.h"

#include <stdlib.h>
#include <string.h>

enum { WHY = 400 };

static struct neap_world *world_of(lua_State *L)
{
  struct neap_bind *bind = luaL_checkudata(L, 1, "neap.world");
  if (!bind->world) luaL_error(L, "this world is closed");
  return bind->world;
}

static int refused(lua_State *L, const char *why)
{
  lua_pushnil(L);
  lua_pushstring(L, why);
  return 2;
}

/* ---- stops ---- */

/* Calls the condition with a row, and the messages where there are some. */
static bool ask(struct neap_world *world, const struct neap_breakpoint *stop,
  const struct neap_trace_entry *row, const struct neap_item *item, char *why)
{
  struct neap_bind *bind = world->host;
  lua_State *L = bind->L;
  if (!L) return false;
  luaL_checkstack(L, 24, "too deep");
  lua_rawgeti(L, bind->env, 1);
  lua_rawgeti(L, bind->env, stop->condition_ref);
  neap_bind_push_trace_entry(L, row);
  if (item && !item->is_event) {
    neap_bind_push_batch(L, &item->batch);
    lua_setfield(L, -2, "messages");
  }
  bool stops = true;
  if (lua_pcall(L, 1, 1, -3)) { /* Its first line: the traceback leads through Neap alone. */
    const char *text = lua_tostring(L, -1);
    snprintf(
      why, NEAP_HALT_REASON_SIZE, "its condition failed: %.*s", (int)strcspn(text, "\n"), text);
  } else
    stops = lua_toboolean(L, -1);
  lua_pop(L, 2);
  return stops;
}

/* core.stop_add(world, rows, { kind =, counter =, test =, limit =, times = }, condition): its id,
 * or nil and why. */
static int stop_add(lua_State *L)
{
  struct neap_breakpoint stop = {.times = UINT64_MAX};
  struct neap_world *world = world_of(L);
  char why[WHY] = "";
  lua_settop(L, 4);
  lua_getfield(L, 3, "kind");
  stop.kind = (uint8_t)lua_tointeger(L, -1);
  lua_getfield(L, 3, "test");
  stop.test = (uint8_t)lua_tointeger(L, -1);
  lua_getfield(L, 3, "limit");
  stop.limit = lua_tonumber(L, -1);
  lua_getfield(L, 3, "times");
  if (!lua_isnil(L, -1)) stop.times = (uint64_t)lua_tonumber(L, -1);
  lua_getfield(L, 3, "counter");
  if (!neap_bind_filter(L, world, 2, &stop.filter, why, sizeof why)) return refused(L, why);
  if (lua_isstring(L, -1)) stop.counter = strdup(lua_tostring(L, -1));
  if (lua_isfunction(L, 4)) {
    lua_getfenv(L, 1);
    lua_pushvalue(L, 4);
    stop.condition_ref = luaL_ref(L, -2);
  }
  neap_breakpoints_of(world)->condition = ask;
  uint32_t id = neap_breakpoint_add(world, &stop);
  if (!id) {
    neap_filter_free(&stop.filter);
    free(stop.counter);
    return refused(L, "there are too many stops: clear some");
  }
  lua_pushinteger(L, (lua_Integer)id);
  return 1;
}

/* core.stop_clear(world, id) */
static int stop_clear(lua_State *L)
{
  struct neap_world *world = world_of(L);
  uint32_t id = (uint32_t)luaL_checkinteger(L, 2);
  struct neap_breakpoint *stop = neap_breakpoint_find(world, id);
  if (stop && stop->condition_ref) {
    lua_getfenv(L, 1);
    luaL_unref(L, -1, stop->condition_ref);
  }
  lua_pushboolean(L, neap_breakpoint_clear(world, id));
  return 1;
}

/* core.stop_hits(world, id): how often time stopped there; nil when it is gone. */
static int stop_hits(lua_State *L)
{
  const struct neap_breakpoint *stop =
    neap_breakpoint_find(world_of(L), (uint32_t)luaL_checkinteger(L, 2));
  if (!stop) return 0;
  lua_pushnumber(L, (lua_Number)stop->hits);
  return 1;
}

/* core.halted(world): a row with where time stands, or nil. */
static int halted(lua_State *L)
{
  struct neap_world *world = world_of(L);
  const struct neap_halt *halt = world->stops ? &world->stops->halt : NULL;
  if (!halt || !halt->active) return 0;
  neap_bind_push_trace_entry(L, &halt->entry);
  lua_pushinteger(L, (lua_Integer)halt->breakpoint_id);
  lua_setfield(L, -2, "stop");
  neap_bind_put_number(L, "index", halt->msg_index);
  neap_bind_put_text(L, "why", halt->reason);
  lua_pushboolean(L, neap_held(world) != NULL);
  lua_setfield(L, -2, "held");
  lua_pushboolean(L, halt->mid_turn);
  lua_setfield(L, -2, "inside");
  return 1;
}

/* core.sim_position(world): turns, packets and timers so far, and the item of the turn that stands. */
static int place(lua_State *L)
{
  const struct neap_world *world = world_of(L);
  const struct neap_halt *halt = world->stops ? &world->stops->halt : NULL;
  bool inside = halt && halt->active && halt->mid_turn;
  lua_pushnumber(L, (lua_Number)world->steps);
  lua_Number items = 0;
  if (inside && halt->stack) items = (lua_Number)halt->stack->sweep.processed + 1;
  if (halt && halt->active && halt->timer) items = NEAP_BEFORE_TIMER;
  lua_pushnumber(L, items);
  return 2;
}

/* core.run(world, until, settle, once, steps, items): "work", "time", "idle" or "stop". */
static int run(lua_State *L)
{
  static const char *const results[] = {"work", "time", "idle", "stop"};
  lua_Number until = luaL_optnumber(L, 2, -1), steps = luaL_optnumber(L, 5, -1);
  uint32_t items = (uint32_t)luaL_optnumber(L, 6, 0);
  struct neap_bind *bind = neap_bind_enter(L); /* The environment is at 2 now. */
  struct neap_sim_run how = {.until = until < 0 ? UINT64_MAX : (uint64_t)until,
    .settle = lua_toboolean(L, 4),
    .once = lua_toboolean(L, 5),
    .steps = steps < 0 ? UINT64_MAX : (uint64_t)steps,
    .items = items};
  int result = neap_sim_run(bind->world, &how);
  neap_bind_leave(bind);
  lua_pushstring(L, results[result]);
  return 1;
}

/* core.sim_step(world, name): 1, 0 or a negative code. */
static int member_step(lua_State *L)
{
  const char *name = luaL_checkstring(L, 2);
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_sim_step(bind->world, name);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  return 1;
}

/* core.turns(world, name): how many turns this member has had; nil when there is none. */
static int turns_of(lua_State *L)
{
  const struct neap_world *world = world_of(L);
  const char *name = luaL_checkstring(L, 2);
  for (struct neap_link *link = world->stacks.next; link != &world->stacks; link = link->next) {
    const struct neap_stack *stack = NEAP_CONTAINER_OF(link, struct neap_stack, link);
    if (strcmp(stack->self->name, name) != 0) continue;
    lua_pushnumber(L, (lua_Number)stack->turns);
    return 1;
  }
  return 0;
}

/* ---- what is held ---- */

/* core.held(world): the messages, or nothing. */
static int held(lua_State *L)
{
  const struct neap_batch *batch = neap_held(world_of(L));
  if (!batch) return 0;
  neap_bind_push_batch(L, batch);
  return 1;
}

/* core.held_modify(world, act, place, ...): true, or nil and why. */
static int held_modify(lua_State *L)
{
  static const char *const acts[] = {"drop", "duplicate", "delay", "body", "edit", NULL};
  struct neap_world *world = world_of(L);
  int act = luaL_checkoption(L, 2, NULL, acts), code = 0;
  uint32_t at = (uint32_t)luaL_checkinteger(L, 3);
  char why[WHY] = "", what[WHY];
  size_t len = 0;
  const char *text = lua_isnoneornil(L, 4) ? "" : luaL_checklstring(L, 4, &len);
  if (act == 0) code = neap_held_drop(world, at, why, sizeof why);
  if (act == 1) code = neap_held_duplicate(world, at, why, sizeof why);
  if (act == 2) code = neap_held_delay(world, at, (uint64_t)lua_tonumber(L, 4), why, sizeof why);
  if (act == 3) code = neap_held_body(world, at, text, (uint32_t)len, why, sizeof why);
  if (act == 4) {
    struct neap_held_field field = {.header = text, .field = luaL_checkstring(L, 5)};
    if (lua_type(L, 6) == LUA_TNUMBER)
      field.number = lua_tonumber(L, 6);
    else
      field.text = luaL_checkstring(L, 6);
    code = neap_held_edit(world, at, &field, why, sizeof why);
  }
  if (code < 0) return refused(L, why);
  int n = snprintf(what, sizeof what, "%s %u %s %s %s ", acts[act], at, act == 3 ? "" : text,
    luaL_optstring(L, 5, ""), luaL_optstring(L, 6, ""));
  neap_sim_held(world, what, (size_t)n < sizeof what ? (size_t)n : sizeof what - 1);
  if (act == 3) neap_sim_held(world, text, len);
  lua_pushboolean(L, 1);
  return 1;
}

const luaL_Reg neap_bind_breakpoint_functions[] = {
  {"stop_add", stop_add},
  {"stop_clear", stop_clear},
  {"stop_hits", stop_hits},
  {"halted", halted},
  {"sim_position", place},
  {"run", run},
  {"sim_step", member_step},
  {"turns", turns_of},
  {"held", held},
  {"held_modify", held_modify},
  {NULL, NULL},
};
