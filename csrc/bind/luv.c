/* Adjusts how luv calls its callbacks, through the C interface of luv.h.
 *
 * luv is optional, so its functions are looked up in the library that Lua has loaded. The
 * functions here take any function of the luv module to identify that library. They do nothing if
 * it does not export its C interface. */

#include "bind/bind.h"

#include <dlfcn.h>

enum { LUVF_CALLBACK_NOEXIT = 1 }; /* From luv.h. */

typedef int luv_pcall(lua_State *L, int arguments, int results, int flags);

static luv_pcall *default_pcall;

/* Looks up a symbol in the library that contains the C function at index 1. May return NULL. */
static void *find_symbol(lua_State *L, const char *name)
{
  Dl_info info;
  if (!dladdr((void *)lua_tocfunction(L, 1), &info)) return NULL;
  void *library = dlopen(info.dli_fname, RTLD_LAZY | RTLD_NOLOAD);
  if (!library) return NULL;
  void *symbol = dlsym(library, name);
  dlclose(library);
  return symbol;
}

/* core.luv_set_thread(luv_function, thread)
 * Makes luv run its callbacks on a Lua thread, which the caller keeps alive. */
static int set_thread(lua_State *L)
{
  luaL_checktype(L, 2, LUA_TTHREAD);
  void *(*get_loop)(lua_State *) = find_symbol(L, "luv_loop");
  void (*set_loop)(lua_State *, void *) = find_symbol(L, "luv_set_loop");
  if (get_loop && set_loop) set_loop(lua_tothread(L, 2), get_loop(L));
  return 0;
}

static int pcall_through_caller(lua_State *L, int arguments, int results, int flags)
{
  if (flags & LUVF_CALLBACK_NOEXIT) return default_pcall(L, arguments, results, flags);
  lua_getfield(L, LUA_REGISTRYINDEX, "neap.luv_caller");
  lua_insert(L, -arguments - 2);
  return default_pcall(L, arguments + 1, results, flags);
}

/* core.luv_set_caller(luv_function, caller)
 * Makes luv run each callback whose error would end the process as caller(callback, ...). */
static int set_caller(lua_State *L)
{
  luaL_checktype(L, 2, LUA_TFUNCTION);
  void (*set_callback)(lua_State *, luv_pcall *) = find_symbol(L, "luv_set_callback");
  default_pcall = find_symbol(L, "luv_cfpcall");
  if (!set_callback || !default_pcall) return 0;
  lua_settop(L, 2);
  lua_setfield(L, LUA_REGISTRYINDEX, "neap.luv_caller");
  set_callback(L, pcall_through_caller);
  return 0;
}

const luaL_Reg neap_bind_luv_functions[] = {
  {"luv_set_thread", set_thread},
  {"luv_set_caller", set_caller},
  {NULL, NULL},
};
