/* bind_local: sockets of prompts that are attached to a running member.
 *
 *     unix_socket_dir()           where they are; nil and why
 *     unix_listen(path), unix_accept(fd), unix_connect(path)   a descriptor; nil and why
 *     unix_send(fd, bytes)    true, or nothing: it has ended
 *     unix_wait(fd, ms)       whether it can be read by then
 *     unix_close(fd, path)    and its place, if given
 *
 * unix_watch(world, fd): a step of this world comes back when fd can be read; unix_was_readable() says
 * whether one could since the last question, unix_unwatch ends it. */

#include "bind/bind.h"
#include "real/unix_socket.h"
#include "real/real.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <string.h>
#include <unistd.h>

static bool input_there;

static int result(lua_State *L, int fd)
{
  if (fd >= 0) {
    lua_pushinteger(L, fd);
    return 1;
  }
  lua_pushnil(L);
  lua_pushstring(L, strerror(-fd));
  return 2;
}

static int unix_socket_dir(lua_State *L)
{
  char path[PATH_MAX];
  const char *why = "";
  if (neap_local_folder(path, sizeof path, &why) == 0) {
    lua_pushstring(L, path);
    return 1;
  }
  lua_pushnil(L);
  lua_pushfstring(L, "%s: %s", path, why);
  return 2;
}

static int unix_listen(lua_State *L)
{
  return result(L, neap_local_listen(luaL_checkstring(L, 1)));
}

static int unix_accept(lua_State *L)
{
  return result(L, neap_local_accept(luaL_checkint(L, 1)));
}

static int unix_connect(lua_State *L)
{
  return result(L, neap_local_connect(luaL_checkstring(L, 1)));
}

static int unix_send(lua_State *L)
{
  size_t len;
  const char *bytes = luaL_checklstring(L, 2, &len);
  if (neap_local_send(luaL_checkint(L, 1), bytes, len) < 0) return 0;
  lua_pushboolean(L, 1);
  return 1;
}

static int unix_wait(lua_State *L)
{
  struct pollfd wanted = {.fd = luaL_checkint(L, 1), .events = POLLIN};
  int ready;
  do ready = poll(&wanted, 1, luaL_checkint(L, 2));
  while (ready < 0 && errno == EINTR);
  lua_pushboolean(L, ready > 0);
  return 1;
}

static int unix_close(lua_State *L)
{
  close(luaL_checkint(L, 1));
  if (lua_isstring(L, 2)) unlink(lua_tostring(L, 2));
  return 0;
}

static void on_input(void *context, int fd)
{
  (void)context;
  (void)fd;
  input_there = true;
}

static int unix_watch(lua_State *L)
{
  int fd = luaL_checkint(L, 2);
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_watch *watch = neap_real_watch(bind->world, fd, on_input, NULL);
  neap_bind_leave(bind);
  if (!watch) return 0;
  lua_pushlightuserdata(L, watch);
  return 1;
}

static int unix_unwatch(lua_State *L)
{
  neap_real_unwatch(lua_touserdata(L, 1));
  return 0;
}

static int unix_was_readable(lua_State *L)
{
  lua_pushboolean(L, input_there);
  input_there = false;
  return 1;
}

const luaL_Reg neap_bind_unix_functions[] = {
  {"unix_socket_dir", unix_socket_dir},
  {"unix_listen", unix_listen},
  {"unix_accept", unix_accept},
  {"unix_connect", unix_connect},
  {"unix_send", unix_send},
  {"unix_wait", unix_wait},
  {"unix_close", unix_close},
  {"unix_watch", unix_watch},
  {"unix_unwatch", unix_unwatch},
  {"unix_was_readable", unix_was_readable},
  {NULL, NULL},
};
