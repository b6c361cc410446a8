/* Functions that depend on how LuaJIT works inside: the detection of finalizers, and a check of
 * table keys for the builds that cannot compile `next` (lua/neap/base/luajit.lua). */

#include "bind/bind.h"

#include <luajit.h>
#include <string.h>

/* ---- Finalizers ---- */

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

/* ---- Table keys ---- */

/* core.key_checker(operands) -> lightuserdata
 * Creates a Lua thread that never runs and has only the table `operands` on its stack. The thread
 * lives as long as the Lua state. */
static int key_checker(lua_State *L)
{
  lua_State *thread = lua_newthread(L);
  luaL_ref(L, LUA_REGISTRYINDEX);
  lua_xmove(L, thread, 1);
  lua_pushlightuserdata(L, thread);
  return 1;
}

/* Returns true if every key of operands[1] is also a key of operands[2]. With `check_types`, the
 * value there must be "any" or contain the name of the first value's type.
 *
 * Compiled code calls this through FFI, because a lua_CFunction would end the trace and triple the
 * cost of a send with options. That is safe only because the function uses a thread of its own, and
 * neither allocates, raises an error nor calls Lua. */
bool neap_bind_check_keys(void *checker, bool check_types)
{
  enum { OPERANDS = 1, TABLE, SCHEMA, KEY, VALUE, EXPECTED };
  lua_State *L = checker;
  lua_rawgeti(L, OPERANDS, 1);
  lua_rawgeti(L, OPERANDS, 2);
  bool is_valid = lua_istable(L, TABLE) && lua_istable(L, SCHEMA);
  lua_pushnil(L);
  while (is_valid && lua_next(L, TABLE)) {
    lua_pushvalue(L, KEY);
    lua_rawget(L, SCHEMA);
    is_valid = lua_toboolean(L, EXPECTED);
    if (is_valid && check_types) {
      const char *types = lua_tostring(L, EXPECTED);
      is_valid = !strcmp(types, "any") || strstr(types, luaL_typename(L, VALUE));
    }
    lua_settop(L, KEY);
  }
  lua_settop(L, OPERANDS);
  return is_valid;
}

const luaL_Reg neap_bind_luajit_functions[] = {
  {"in_finalizer", in_finalizer},
  {"key_checker", key_checker},
  {NULL, NULL},
};
