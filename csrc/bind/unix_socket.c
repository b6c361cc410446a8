/* Waiting for the Unix domain sockets through which `neap attach` reaches the REPL server of a
 * running process. Lua opens and writes them with real/unix_socket.h, and reads them with
 * core.line_read. */

#include "bind/bind.h"
#include "real/unix_socket.h" /* For ffi.cdef. */
#include "real/real.h"

#include <errno.h>
#include <poll.h>
#include <stdatomic.h>

/* The step that sets this is followed by Server:serve of the same world, on the same thread. */
static thread_local bool was_ready;

/* Returns 1 the first time that a process calls it, then 2, and so on. */
NEAP_EXPORT int neap_bind_unix_next_number(void)
{
  static atomic_int count;
  return ++count;
}

/* Blocks until `fd` is readable; false on timeout. */
NEAP_EXPORT bool neap_bind_unix_wait(int fd, int timeout_ms)
{
  struct pollfd request = {.fd = fd, .events = POLLIN};
  int ready;
  do ready = poll(&request, 1, timeout_ms);
  while (ready < 0 && errno == EINTR);
  return ready > 0;
}

static void on_ready(void *context, int fd)
{
  was_ready = true;
}

/* core.unix_watch(world, fd) -> watch | nothing
 * Makes core.step on a real world return when `fd` is readable. Returns nothing on failure. */
static int unix_watch(lua_State *L)
{
  int fd = luaL_checkint(L, 2);
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_watch *watch = neap_real_watch(bind->world, fd, on_ready, NULL);
  neap_bind_leave(bind);
  if (!watch) return 0;
  lua_pushlightuserdata(L, watch);
  return 1;
}

/* core.unix_unwatch(watch): stops and frees a watcher that core.unix_watch returned. */
static int unix_unwatch(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TLIGHTUSERDATA);
  neap_real_unwatch(lua_touserdata(L, 1));
  return 0;
}

/* Returns true if any socket watch has fired since the previous call. */
NEAP_EXPORT bool neap_bind_unix_was_ready(void)
{
  bool result = was_ready;
  was_ready = false;
  return result;
}

const luaL_Reg neap_bind_unix_functions[] = {
  {"unix_watch", unix_watch},
  {"unix_unwatch", unix_unwatch},
  {NULL, NULL},
};
