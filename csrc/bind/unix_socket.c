/* Lua functions for the Unix domain sockets through which `neap attach` reaches the REPL server of
 * a running process. See real/unix_socket.h. Use core.line_read to read from a socket. */

#include "bind/bind.h"
#include "real/unix_socket.h"
#include "real/real.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <stdatomic.h>
#include <string.h>
#include <unistd.h>

/* The step that sets this is followed by Server:serve of the same world, on the same thread. */
static thread_local bool was_ready;

/* Pushes a descriptor, or nil and a message if `fd` is a negated errno value. */
static int push_fd(lua_State *L, int fd)
{
  if (fd >= 0) {
    lua_pushinteger(L, fd);
    return 1;
  }
  lua_pushnil(L);
  lua_pushstring(L, strerror(-fd));
  return 2;
}

/* core.unix_socket_dir() -> path | nil, error: returns the directory for this user's sockets. */
static int unix_socket_dir(lua_State *L)
{
  char path[PATH_MAX];
  const char *error = "";
  if (neap_unix_directory(path, sizeof path, &error) == 0) {
    lua_pushstring(L, path);
    return 1;
  }
  lua_pushnil(L);
  lua_pushfstring(L, "%s: %s", path, error);
  return 2;
}

/* core.unix_socket_name() -> name
 * Returns a file name for a new socket: "PID" the first time, then "PID.2", "PID.3" and so on. */
static int unix_socket_name(lua_State *L)
{
  static atomic_int count;
  int number = ++count;
  lua_pushfstring(L, number == 1 ? "%d" : "%d.%d", (int)getpid(), number);
  return 1;
}

/* core.unix_listen(path) -> fd | nil, error: creates a listening socket. */
static int unix_listen(lua_State *L)
{
  return push_fd(L, neap_unix_listen(luaL_checkstring(L, 1)));
}

/* core.unix_accept(listener_fd) -> fd | nil, error: accepts a pending connection. */
static int unix_accept(lua_State *L)
{
  return push_fd(L, neap_unix_accept(luaL_checkint(L, 1)));
}

/* core.unix_connect(path) -> fd | nil, error: connects to a listening socket. */
static int unix_connect(lua_State *L)
{
  return push_fd(L, neap_unix_connect(luaL_checkstring(L, 1)));
}

/* core.unix_send(fd, bytes, offset) -> count | nothing
 * Sends what fits of the bytes after `offset`, without blocking. Returns nothing on failure. */
static int unix_send(lua_State *L)
{
  size_t len;
  const char *bytes = luaL_checklstring(L, 2, &len);
  size_t offset = (size_t)luaL_checkinteger(L, 3);
  luaL_argcheck(L, offset <= len, 3, "out of range");
  ssize_t sent = neap_unix_send(luaL_checkint(L, 1), bytes + offset, len - offset);
  if (sent < 0) return 0;
  lua_pushinteger(L, sent);
  return 1;
}

/* core.unix_wait(fd, timeout_ms) -> boolean: blocks until `fd` is readable; false on timeout. */
static int unix_wait(lua_State *L)
{
  struct pollfd request = {.fd = luaL_checkint(L, 1), .events = POLLIN};
  int ready;
  do ready = poll(&request, 1, luaL_checkint(L, 2));
  while (ready < 0 && errno == EINTR);
  lua_pushboolean(L, ready > 0);
  return 1;
}

/* core.unix_close(fd, path?): closes a socket, and removes its file if `path` is given. */
static int unix_close(lua_State *L)
{
  close(luaL_checkint(L, 1));
  if (lua_isstring(L, 2)) unlink(lua_tostring(L, 2));
  return 0;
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

/* core.unix_watch_writable(watch, writable): see neap_real_watch_set_writable(). */
static int unix_watch_writable(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TLIGHTUSERDATA);
  neap_real_watch_set_writable(lua_touserdata(L, 1), lua_toboolean(L, 2));
  return 0;
}

/* core.unix_unwatch(watch): stops and frees a watcher that core.unix_watch returned. */
static int unix_unwatch(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TLIGHTUSERDATA);
  neap_real_unwatch(lua_touserdata(L, 1));
  return 0;
}

/* core.unix_was_ready() -> boolean: true if any socket watch fired since the previous call. */
static int unix_was_ready(lua_State *L)
{
  lua_pushboolean(L, was_ready);
  was_ready = false;
  return 1;
}

const luaL_Reg neap_bind_unix_functions[] = {
  {"unix_socket_dir", unix_socket_dir},
  {"unix_socket_name", unix_socket_name},
  {"unix_listen", unix_listen},
  {"unix_accept", unix_accept},
  {"unix_connect", unix_connect},
  {"unix_send", unix_send},
  {"unix_wait", unix_wait},
  {"unix_close", unix_close},
  {"unix_watch", unix_watch},
  {"unix_watch_writable", unix_watch_writable},
  {"unix_unwatch", unix_unwatch},
  {"unix_was_ready", unix_was_ready},
  {NULL, NULL},
};
