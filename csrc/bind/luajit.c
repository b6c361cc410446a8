/* Detects whether the caller can yield, and whether the garbage collector is running a finalizer,
 * and keeps a call out of compiled code, for which LuaJIT has no API. */

#include "bind/bind.h"

#include <luajit.h>

/* In a finalizer, luaJIT_setmode() raises an error. Elsewhere it ignores this invalid mode. */
static int set_no_mode(lua_State *L)
{
  luaJIT_setmode(L, 0, LUAJIT_MODE_MAX);
  return 0;
}

bool neap_bind_in_finalizer(lua_State *L)
{
  if (lua_gc(L, LUA_GCISRUNNING, 0)) return false; /* The collector stops during a finalizer. */
  if (lua_cpcall(L, set_no_mode, NULL) == 0) return false;
  lua_pop(L, 1);
  return true;
}

/* core.in_finalizer() -> boolean */
static int in_finalizer(lua_State *L)
{
  lua_pushboolean(L, neap_bind_in_finalizer(L));
  return 1;
}

/* core.can_yield_from(co) -> boolean: tests whether `co` is running, and can yield. */
static int can_yield_from(lua_State *L)
{
  lua_pushboolean(L, lua_tothread(L, 1) == L && lua_isyieldable(L));
  return 1;
}

/* core.call(f, ...) -> the first result of f(...). A built-in `f` then never runs in a trace. */
static int call(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TFUNCTION);
  lua_call(L, lua_gettop(L) - 1, 1);
  return 1;
}

const luaL_Reg neap_bind_luajit_functions[] = {
  {"call", call},
  {"in_finalizer", in_finalizer},
  {"can_yield_from", can_yield_from},
  {NULL, NULL},
};
