/* Lua functions for read-only inspection of a channel.
 *
 * They never make the stack process messages or events, so they do not change a simulated run. They
 * also work on a member that is paused or has a failed layer. */

#include "bind/bind.h"

#include "base/text.h"
#include "debug/packet_buffer.h"

int neap_bind_push_result(lua_State *L, int code, struct neap_result *result)
{
  lua_pushinteger(L, code);
  if (code < 0) {
    neap_text_make_printable(result->error, sizeof result->error, "\n\t");
    lua_pushstring(L, result->error);
    neap_result_clear(result);
    return 2;
  }
  int n = 0;
  lua_newtable(L);
  for (const struct neap_result_item *item = result->first; item; item = item->next) {
    lua_pushinteger(L, item->type);
    lua_rawseti(L, -2, ++n);
    if (item->name)
      lua_pushstring(L, item->name);
    else
      lua_pushboolean(L, false);
    lua_rawseti(L, -2, ++n);
    /* Numbers are passed as bytes because the Lua C API has no 64-bit integers. */
    if (item->type == NEAP_RESULT_STRING)
      lua_pushlstring(L, item->string, item->number);
    else
      lua_pushlstring(L, (const char *)&item->number, sizeof item->number);
    lua_rawseti(L, -2, ++n);
  }
  neap_bind_set_boolean(L, "truncated", result->truncated);
  neap_result_clear(result);
  return 2;
}

/* core.inspect(world, channel_id, layer, name, argument?) -> code, result
 * Calls a layer operation like core.op, but does not schedule the stack to run, so a simulation is
 * unaffected. The operation must be read-only. */
static int inspect(lua_State *L)
{
  const char *name = luaL_checkstring(L, 3), *op_name = luaL_checkstring(L, 4);
  const char *argument = luaL_optstring(L, 5, "");
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_channel *channel = neap_bind_check_channel(bind);
  struct neap_layer *layer = channel->stack ? neap_stack_layer(channel->stack, name) : NULL;
  struct neap_result result = {0};
  int code = neap_bind_run_op(layer, op_name, argument, &result);
  neap_bind_leave(bind);
  return neap_bind_push_result(L, code, &result);
}

/* Returns the flow control state (borrowed) for unicasts to `address`, or for multicasts if it is
 * NULL. Returns NULL if there is none. */
NEAP_EXPORT const struct neap_gate_class *neap_bind_gate_class(
  struct neap_stack *stack, const char *address)
{
  struct neap_peer *peer = NULL;
  struct neap_addr addr;
  if (address && neap_addr_parse(address, &addr)) peer = neap_peer_find(stack, &addr);
  if (address && !peer) return NULL;
  if (peer && neap_in_view(stack->view, peer)) neap_gate_space(stack, peer); /* Opens its class. */
  uint32_t position = peer ? peer->slot + 1 : 0;
  return position < stack->gate.capacity ? stack->gate.classes[position] : NULL;
}

/* core.packet_buffer(world, channel_id, blocks) -> ok
 * Replaces the channel's packet buffer with an empty one; 0 blocks switch it off. Returns false if
 * there is not enough memory. */
static int packet_buffer(lua_State *L)
{
  uint32_t blocks = (uint32_t)luaL_checknumber(L, 3);
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_channel *channel = neap_bind_check_channel(bind);
  neap_bind_leave(bind);
  lua_pushboolean(L, neap_packet_buffer_start(&channel->owner, blocks));
  return 1;
}

const luaL_Reg neap_bind_inspect_functions[] = {
  {"packet_buffer", packet_buffer},
  {"inspect", inspect},
  {NULL, NULL},
};
