/* The private Lua state of an instance, and calls to lua/neap/embed.lua. */

#include "api/private.h"

#include "base/input.h"

#include <lualib.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* ---- Calls ---- */

/* Returns the message of the error on top of the stack. */
static const char *error_text(lua_State *L)
{
  const char *text = lua_tostring(L, -1);
  if (!text) return "unknown error (the Lua error value is not a string)";
  return strncmp(text, "?: ", 3) ? text : text + 3; /* "?: " stands for a source location. */
}

/* Pops a Lua error and returns it as the failure `code` of the public function `function`. */
static int pop_error(lua_State *L, int code, const char *function)
{
  neap_api_fail(code, "%s: %s", function, error_text(L));
  lua_pop(L, 1);
  return code;
}

/* Replaces the guess that Lua has work, which would wake the host after every call. */
static void update_lua_due(struct neap *neap)
{
  lua_State *L = neap->L;
  lua_getfield(L, 1, "next_due");
  if (lua_pcall(L, 0, 1, 0) == 0)
    neap->lua_due = lua_isnil(L, -1) ? UINT64_MAX : (uint64_t)lua_tonumber(L, -1);
  lua_pop(L, 1);
}

/* Returns the result of lua_pcall. */
static int call(struct neap *neap, const char *name, int arguments, int results)
{
  lua_State *L = neap->L;
  lua_getfield(L, 1, name);
  lua_insert(L, -arguments - 1);
  neap->lua_due = 0; /* The call may wake a coroutine. */
  neap->in_engine = true;
  int status = lua_pcall(L, arguments, results, 0);
  neap->in_engine = false;
  if (neap_api_host_may_wait(neap)) update_lua_due(neap);
  neap_api_notify_host(neap);
  return status;
}

int neap_api_call(
  struct neap *neap, const char *name, int arguments, int results, const char *function)
{
  return call(neap, name, arguments, results) ? pop_error(neap->L, NEAP_E_INVALID, function) : 0;
}

void neap_api_call_or_log(struct neap *neap, const char *name, int arguments)
{
  if (call(neap, name, arguments, 0) == 0) return;
  neap_logger_write(
    neap->logger, &(struct neap_record){NEAP_LEVEL_ERROR, "error", error_text(neap->L)});
  lua_pop(neap->L, 1);
}

/* ---- Lifecycle ---- */

/* Handles an error outside lua_pcall, such as exhausted memory. If this returned, LuaJIT would call
 * exit(), which runs the application's exit handlers. */
static int on_panic(lua_State *L)
{
  fprintf(stderr, "neap: unprotected Lua error: %s\n", error_text(L));
  abort();
}

static void set_module_paths(lua_State *L)
{
  char *variable = neap_input_variable("NEAP_ROOT");
  const char *root = variable ? variable : neap_api_default_root;
  lua_getglobal(L, "package");
  lua_pushfstring(L, "%s/?.lua;%s/?/init.lua", root, root);
  free(variable);
  lua_setfield(L, -2, "path");
  /* A module written in C would look for the Lua functions in the global scope, where it would find
   * none, or those of the application's Lua. */
  lua_pushliteral(L, "");
  lua_setfield(L, -2, "cpath");
  lua_getfield(L, -1, "preload");
  lua_pushcfunction(L, luaopen_neap_core);
  lua_setfield(L, -2, "neap.core");
  lua_pop(L, 2);
}

int neap_api_open_lua(struct neap *neap, bool repl)
{
  int code = neap_api_load_luajit();
  if (code < 0) return code;
  lua_State *L = neap->L = luaL_newstate();
  if (!L) return neap_api_fail(NEAP_E_MEMORY, "neap_new: out of memory");
  lua_atpanic(L, on_panic);
  luaL_openlibs(L);
  set_module_paths(L);
  lua_getglobal(L, "require");
  lua_pushliteral(L, "neap.embed");
  if (lua_pcall(L, 1, 1, 0)) return pop_error(L, NEAP_E_SYSTEM, "neap_new");
  lua_getfield(L, 1, "start");
  lua_pushboolean(L, repl);
  if (lua_pcall(L, 1, 2, 0)) return pop_error(L, NEAP_E_SYSTEM, "neap_new");

  /* The results and the thread stay on the stack, which keeps them alive. */
  neap->bind = lua_touserdata(L, 2);
  neap->world = neap->bind->world;
  neap->logger = neap->world->logger;
  neap->has_repl = lua_toboolean(L, 3);
  neap->layer_thread = lua_newthread(L);
  lua_getfenv(L, 2);
  lua_xmove(L, neap->layer_thread, 1);
  return 0;
}

void neap_api_close_lua(struct neap *neap)
{
  if (neap->world) {
    neap_api_call_or_log(neap, "finish", 0);
    neap_logger_report_suppressed(neap->logger, true);
    neap_api_dispatch_log(neap);
  }
  if (neap->L) lua_close(neap->L);
}
