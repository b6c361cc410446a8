/* Loads LuaJIT privately, so that the application is free to use another version of Lua.
 *
 * All versions of Lua export the same names, and the dynamic linker mixes their functions, even in
 * calls within one library. libneap therefore does not link LuaJIT, which would put it in the
 * global scope. It loads it with dlopen(), and defines hidden functions that forward to it. */

#include "api/private.h"

#include <dlfcn.h>
#include <luajit.h>
#include <lualib.h>
#include <pthread.h>

#define LUAJIT_SONAME "libluajit-5.1.so.2"

/* musl always searches the global scope first, so LuaJIT would call into another Lua there. */
#ifdef RTLD_DEEPBIND
#define DEEPBIND RTLD_DEEPBIND
#else
#define DEEPBIND 0
#endif

/* ---- Forwarding ---- */

static struct {
#define CALL(type, name, parameters, arguments) typeof(name) *name;
#define VOID(name, parameters, arguments) typeof(name) *name;
#include "api/luajit.def"
#undef CALL
#undef VOID
} luajit;

#define CALL(type, name, parameters, arguments)                                                    \
  type name parameters                                                                             \
  {                                                                                                \
    return luajit.name arguments;                                                                  \
  }
#define VOID(name, parameters, arguments)                                                          \
  void name parameters                                                                             \
  {                                                                                                \
    luajit.name arguments;                                                                         \
  }
#include "api/luajit.def"
#undef CALL
#undef VOID

const char *lua_pushfstring(lua_State *L, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  const char *text = lua_pushvfstring(L, format, list);
  va_end(list);
  return text;
}

int luaL_error(lua_State *L, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  luaL_where(L, 1);
  lua_pushvfstring(L, format, list);
  va_end(list);
  lua_concat(L, 2);
  return lua_error(L);
}

/* ---- Loading ---- */

static int fail_conflict(void *other_function, const char *reason)
{
  Dl_info other = {.dli_fname = "the program"};
  dladdr(other_function, &other);
  return neap_api_fail(
    NEAP_E_SYSTEM, "neap_new: cannot use LuaJIT beside the Lua in %s, %s", other.dli_fname, reason);
}

/* Returns a handle that is never closed, or NULL on failure. */
static void *open_luajit(void)
{
  void *global = dlsym(RTLD_DEFAULT, "lua_gettop");
  void *handle = dlopen(LUAJIT_SONAME, RTLD_NOW | RTLD_NOLOAD);
  if (handle && global && global != dlsym(handle, "lua_gettop")) {
    dlclose(handle);
    fail_conflict(global, "because the program has loaded both");
    return NULL;
  }
  if (handle) return handle;
  if (global && !DEEPBIND) {
    fail_conflict(global, "because the C library has no RTLD_DEEPBIND");
    return NULL;
  }
  /* RTLD_DEEPBIND makes LuaJIT prefer its own functions. Sanitizers abort if they see that flag. */
  if (global && dlsym(RTLD_DEFAULT, "__sanitizer_get_heap_size")) {
    fail_conflict(global, "because the program uses a sanitizer");
    return NULL;
  }
  handle = dlopen(LUAJIT_SONAME, RTLD_NOW | RTLD_LOCAL | (global ? DEEPBIND : 0));
  if (!handle) neap_api_fail(NEAP_E_SYSTEM, "neap_new: cannot load LuaJIT: %s", dlerror());
  return handle;
}

static int load(void)
{
  void *handle = open_luajit();
  if (!handle) return NEAP_E_SYSTEM;
#define VOID(name, parameters, arguments)                                                          \
  if (!(luajit.name = dlsym(handle, #name)))                                                       \
    return neap_api_fail(NEAP_E_SYSTEM, "neap_new: " LUAJIT_SONAME " has no function %s", #name);
#define CALL(type, name, parameters, arguments) VOID(name, parameters, arguments)
#include "api/luajit.def"
#undef CALL
#undef VOID
  return 0;
}

int neap_api_load_luajit(void)
{
  static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
  static bool is_loaded;
  pthread_mutex_lock(&mutex);
  int code = is_loaded ? 0 : load();
  is_loaded = code == 0;
  pthread_mutex_unlock(&mutex);
  return code;
}
