/* Adjusts how luv calls its callbacks, through the C interface of luv.h.
 *
 * luv is optional, so its functions are looked up in the library that Lua has loaded. The
 * functions here take any function of the luv module to identify that library. They do nothing if
 * it does not export its C interface. */

#include "bind/bind.h"

#include <dlfcn.h>

enum { LUVF_CALLBACK_NOEXIT = 1 }; /* From luv.h. */
enum { LUV_ERROR_STATUS = 255 };   /* The exit status of luv after an error in a callback. */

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

static int pcall_or_exit(lua_State *L, int arguments, int results, int flags)
{
  int code = default_pcall(L, arguments, results, flags | LUVF_CALLBACK_NOEXIT);
  if (code >= 0 || flags & LUVF_CALLBACK_NOEXIT) return code;
  lua_getfield(L, LUA_REGISTRYINDEX, "neap.luv_exit");
  lua_pushinteger(L, LUV_ERROR_STATUS);
  return default_pcall(L, 1, 0, 0);
}

/* core.luv_set_exit(luv_function, exit)
 * After luv has printed an uncaught error of a callback, it calls the Lua function `exit` with the
 * exit status, instead of calling exit(3). `exit` must not return. */
static int set_exit(lua_State *L)
{
  luaL_checktype(L, 2, LUA_TFUNCTION);
  void (*set_callback)(lua_State *, luv_pcall *) = find_symbol(L, "luv_set_callback");
  default_pcall = find_symbol(L, "luv_cfpcall");
  if (!set_callback || !default_pcall) return 0;
  lua_settop(L, 2);
  lua_setfield(L, LUA_REGISTRYINDEX, "neap.luv_exit");
  set_callback(L, pcall_or_exit);
  return 0;
}

const luaL_Reg neap_bind_luv_functions[] = {
  {"luv_set_thread", set_thread},
  {"luv_set_exit", set_exit},
  {NULL, NULL},
};
