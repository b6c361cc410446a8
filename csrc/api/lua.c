/* The private Lua state of an instance, and calls to lua/neap/embed.lua. */

#include "api/private.h"

#include <dlfcn.h>
#include <limits.h>
#include <link.h>
#include <luajit.h>
#include <lualib.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* ---- Other versions of Lua ----
 *
 * All versions export the same names. If the process has two, the dynamic linker mixes their
 * functions, even in calls within one library. No Lua function may be called before this is ruled
 * out. */

struct object_query {
  unsigned skip;
  char path[PATH_MAX]; /* Empty for the program itself. */
};

static int copy_object_path(struct dl_phdr_info *object, size_t size, void *context)
{
  struct object_query *query = context;
  (void)size;
  if (query->skip--) return 0;
  snprintf(query->path, sizeof query->path, "%s", object->dlpi_name);
  return 1;
}

/* Finds the shared object that defines `symbol` in the scope of `handle`. */
static bool find_definition(void *handle, const char *symbol, Dl_info *object)
{
  void *address = dlsym(handle, symbol);
  return address && dladdr(address, object);
}

/* Fails if a loaded object uses a Lua that is not LuaJIT. */
static int check_for_other_lua(void)
{
  int code = 0;
  for (unsigned index = 0; !code; index++) {
    /* dl_iterate_phdr() holds a lock that rules out calling dlopen() from its callback. */
    struct object_query query = {.skip = index};
    if (!dl_iterate_phdr(copy_object_path, &query)) break;
    void *handle = dlopen(query.path[0] ? query.path : NULL, RTLD_LAZY | RTLD_NOLOAD);
    if (!handle) continue;
    Dl_info lua, luajit;
    if (find_definition(handle, "lua_gettop", &lua) &&
        (!find_definition(handle, "luaJIT_setmode", &luajit) || luajit.dli_fbase != lua.dli_fbase))
      code = neap_api_fail(NEAP_E_SYSTEM,
        "neap_new: this process uses another version of Lua (in %s), which conflicts with the "
        "LuaJIT that Neap needs; link the program with LuaJIT instead",
        lua.dli_fname);
    dlclose(handle);
  }
  return code;
}

/* Lua modules written in C, such as LuaFileSystem, look for the Lua functions in the global scope.
 * They are not there if the application has loaded libneap with RTLD_LOCAL. */
static void make_luajit_global(void)
{
  Dl_info luajit;
  if (!dladdr((void *)luaJIT_setmode, &luajit)) return;
  void *handle = dlopen(luajit.dli_fname, RTLD_NOW | RTLD_NOLOAD | RTLD_GLOBAL);
  if (handle) dlclose(handle);
}

/* ---- Calls ---- */

/* Pops a Lua error and returns it as the failure `code`. */
static int pop_error(lua_State *L, int code, const char *prefix)
{
  const char *text = lua_tostring(L, -1);
  if (!text) text = "unknown error (the Lua error value is not a string)";
  if (!strncmp(text, "?: ", 3)) text += 3; /* Strip the placeholder for a Lua source location. */
  neap_api_fail(code, "%s%s", prefix, text);
  lua_pop(L, 1);
  return code;
}

int neap_api_call(struct neap *neap, const char *name, int arguments, int results)
{
  lua_State *L = neap->L;
  lua_getfield(L, 1, name);
  lua_insert(L, -arguments - 1);
  neap->lua_due = 0; /* The call may wake a coroutine. */
  neap->is_busy = true;
  int status = lua_pcall(L, arguments, results, 0);
  neap->is_busy = false;
  return status ? pop_error(L, NEAP_E_INVALID, "") : 0;
}

void neap_api_notify(struct neap *neap, const char *name, int arguments)
{
  if (neap_api_call(neap, name, arguments, 0) < 0) fprintf(stderr, "neap: %s\n", neap_last_error());
}

/* ---- Lifecycle ---- */

static void set_module_paths(lua_State *L)
{
  const char *root = getenv("NEAP_ROOT");
  if (!root) root = neap_api_default_root;
  lua_getglobal(L, "package");
  lua_pushfstring(L, "%s/?.lua;%s/?/init.lua", root, root);
  lua_setfield(L, -2, "path");
  lua_getfield(L, -1, "preload");
  lua_pushcfunction(L, luaopen_neap_core);
  lua_setfield(L, -2, "neap.core");
  lua_pop(L, 2);
}

int neap_api_open_lua(struct neap *neap, bool repl)
{
  int code = check_for_other_lua();
  if (code < 0) return code;
  make_luajit_global();
  lua_State *L = neap->L = luaL_newstate();
  if (!L) return neap_api_fail(NEAP_E_MEMORY, "neap_new: out of memory");
  luaL_openlibs(L);
  set_module_paths(L);
  lua_getglobal(L, "require");
  lua_pushliteral(L, "neap.embed");
  if (lua_pcall(L, 1, 1, 0)) return pop_error(L, NEAP_E_SYSTEM, "neap_new: ");
  lua_getfield(L, 1, "start");
  lua_pushboolean(L, repl);
  if (lua_pcall(L, 1, 3, 0)) return pop_error(L, NEAP_E_SYSTEM, "neap_new: ");

  /* The results and the thread stay on the stack, which keeps them alive. */
  neap->bind = lua_touserdata(L, 2);
  neap->world = neap->bind->world;
  neap->logger = neap->world->logger;
  neap->has_repl = lua_toboolean(L, 3);
  neap->rpc_prefix.at = (const uint8_t *)lua_tostring(L, 4);
  neap->rpc_prefix.len = (uint32_t)lua_objlen(L, 4);
  neap->layer_thread = lua_newthread(L);
  lua_getfenv(L, 2);
  lua_xmove(L, neap->layer_thread, 1);
  return 0;
}

void neap_api_close_lua(struct neap *neap)
{
  if (neap->world) {
    neap_api_notify(neap, "finish", 0);
    neap_logger_report_suppressed(neap->logger, true);
    neap_api_flush_log(neap);
  }
  if (neap->L) lua_close(neap->L);
}
