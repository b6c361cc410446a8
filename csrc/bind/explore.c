/* Runs an exhaustive search whose questions a Lua function answers. The FFI cannot do that, because
 * compiled code must not be called back. */

#include "bind/bind.h"

#include "explore/search.h"

enum { ANSWER_ARGUMENT = 3 };

static uint32_t ask(void *context, const uint32_t *question, uint32_t length)
{
  lua_State *L = context;
  lua_pushvalue(L, ANSWER_ARGUMENT);
  for (uint32_t i = 0; i < length; i++) lua_pushnumber(L, question[i]);
  lua_call(L, (int)length, 1);
  uint32_t answer = (uint32_t)lua_tonumber(L, -1);
  lua_pop(L, 1);
  return answer;
}

/* core.search_run(search, work, answer)
 * Calls neap_search_run() for a struct neap_search *. `answer(question, ...)` returns a number. If
 * it raises an error, so does this function, and the search can then only be freed. */
static int search_run(lua_State *L)
{
  struct neap_search *search = *(struct neap_search *const *)lua_topointer(L, 1);
  luaL_checktype(L, ANSWER_ARGUMENT, LUA_TFUNCTION);
  search->graph->ask = ask;
  search->graph->context = L;
  neap_search_run(search, (uint64_t)luaL_checknumber(L, 2));
  return 0;
}

const luaL_Reg neap_bind_explore_functions[] = {
  {"search_run", search_run},
  {NULL, NULL},
};
