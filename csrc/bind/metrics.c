/* Lua functions for the metrics text and its HTTP endpoint. */

#include "channel/metrics.h"
#include "bind/bind.h"
#include "real/metrics_server.h"

#include <stdlib.h>

void neap_bind_visit_exposed(const struct neap_world *world, uint32_t channel_id,
  void (*visit)(void *context, const char *path, double value), void *context)
{
  const struct neap_bind *bind = world->host;
  lua_State *L = bind->L;
  if (!L || !lua_checkstack(L, 4)) return;
  int top = lua_gettop(L);
  lua_rawgeti(L, bind->env, NEAP_ENV_EXPOSED);
  lua_pushinteger(L, channel_id);
  if (lua_isfunction(L, -2) && !lua_pcall(L, 1, 1, 0) && lua_istable(L, -1))
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1))
      visit(context, lua_tostring(L, -2), lua_tonumber(L, -1));
  lua_settop(L, top);
}

/* core.metrics_text(world, channel_id?) -> text
 * See neap_metrics_text(). An unknown id raises an error. */
static int metrics_text(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  struct neap_channel *only = NULL;
  uint32_t id = (uint32_t)luaL_optint(L, 2, 0);
  struct neap_bind *bind = world->host;
  for (struct neap_bind_channel *c = bind->channels; c; c = c->next)
    if (c->channel->id == id) only = c->channel;
  luaL_argcheck(L, only || !id, 2, "unknown channel");
  /* Unlike neap_bind_enter(), this also works in a layer's handler. */
  lua_State *outer_thread = bind->L;
  int outer_env = bind->env;
  lua_getfenv(L, 1);
  bind->L = L;
  bind->env = lua_gettop(L);
  char *text = neap_metrics_text(world, only);
  bind->L = outer_thread;
  bind->env = outer_env;
  lua_pushstring(L, text);
  free(text);
  return 1;
}

/* core.metrics_close(world, server): closes and frees a server, given as a cdata pointer. Raises an
 * error in an exposed function, which the server may be calling. */
static int metrics_close(lua_State *L)
{
  const struct neap_bind *bind = neap_bind_check_world(L)->host;
  if (bind->L) return luaL_error(L, "cannot close the server in a layer or an exposed function");
  neap_metrics_server_close(*(struct neap_metrics_server *const *)lua_topointer(L, 2));
  return 0;
}

const luaL_Reg neap_bind_metrics_functions[] = {
  {"metrics_text", metrics_text},
  {"metrics_close", metrics_close},
  {NULL, NULL},
};
