/* Lua functions for the metrics text and its HTTP endpoint. */

#include "channel/metrics.h"
#include "bind/bind.h"
#include "real/metrics_server.h"

#include <stdlib.h>

/* core.metrics_text(world, channel_id?) -> text
 * See neap_metrics_text(). An unknown id raises an error. */
static int metrics_text(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  struct neap_channel *only = NULL;
  uint32_t id = (uint32_t)luaL_optint(L, 2, 0);
  for (struct neap_bind_channel *c = ((struct neap_bind *)world->host)->channels; c; c = c->next)
    if (c->channel->id == id) only = c->channel;
  luaL_argcheck(L, only || !id, 2, "unknown channel");
  char *text = neap_metrics_text(world, only);
  lua_pushstring(L, text);
  free(text);
  return 1;
}

/* core.metrics_serve(world, address?, port?) -> server, port | nil, code, detail
 * The world must be real. See neap_metrics_server_open(). */
static int metrics_serve(lua_State *L)
{
  struct neap_metrics_server *server;
  struct neap_error err = {""};
  int code = neap_metrics_server_open(neap_bind_check_world(L), luaL_optstring(L, 2, NULL),
    (uint16_t)luaL_optint(L, 3, NEAP_METRICS_PORT), &server, &err);
  if (code < 0) {
    neap_bind_fail(L, neap_code_text(code));
    lua_pushstring(L, err.text);
    return 3;
  }
  lua_pushlightuserdata(L, server);
  lua_pushinteger(L, neap_metrics_server_port(server));
  return 2;
}

/* core.metrics_close(server): closes and frees a server whose world is still open. */
static int metrics_close(lua_State *L)
{
  luaL_checktype(L, 1, LUA_TLIGHTUSERDATA);
  neap_metrics_server_close(lua_touserdata(L, 1));
  return 0;
}

const luaL_Reg neap_bind_metrics_functions[] = {
  {"metrics_text", metrics_text},
  {"metrics_serve", metrics_serve},
  {"metrics_close", metrics_close},
  {NULL, NULL},
};
