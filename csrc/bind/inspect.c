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

static uint64_t remaining(uint64_t limit, uint64_t position)
{
  return limit > position ? limit - position : 0;
}

/* Appends one flow control limit to the list on top of the Lua stack: the name of a layer, and how
 * many more bytes and messages that layer lets the application send. `class` holds the limits of
 * all layers for one destination, and `owner` selects the layer. */
static void push_send_limit(
  lua_State *L, const struct neap_stack *stack, const struct neap_gate_class *class, unsigned owner)
{
  const struct neap_gate_position *limit = &class->owner_limit[owner];
  lua_newtable(L);
  neap_bind_set_string(L, "layer", stack->gate.owners[owner]->name);
  neap_bind_set_number(L, "bytes", remaining(limit->bytes, class->admitted.bytes));
  neap_bind_set_number(L, "messages", remaining(limit->messages, class->admitted.messages));
  neap_bind_set_number(L, "max_space", class->max_space[owner]);
  lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
}

/* core.gate(world, channel_id, address?) -> limits | nothing
 * Lists the limits that layers impose on unicasts to `address`, or on multicasts if it is nil:
 *   layer            the layer that imposes the limit
 *   bytes, messages  how much more the layer allows to be sent
 *   max_space        the highest value that `bytes` has had
 * The list's field `wanted` is true if a sender is blocked.
 * Returns nothing if there is no flow control state for the destination. */
static int gate(lua_State *L)
{
  const char *address = luaL_optstring(L, 3, NULL);
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_stack *stack = neap_bind_check_channel(bind)->stack;
  struct neap_peer *peer = NULL;
  struct neap_addr addr;
  neap_bind_leave(bind);
  if (stack && address && neap_addr_parse(address, &addr)) peer = neap_peer_find(stack, &addr);
  if (!stack || (address && !peer)) return 0;
  if (peer && neap_in_view(stack->view, peer)) neap_gate_space(stack, peer); /* Opens its class. */
  uint32_t position = peer ? peer->slot + 1 : 0;
  const struct neap_gate_class *class =
    position < stack->gate.capacity ? stack->gate.classes[position] : NULL;
  if (!class) return 0;
  lua_newtable(L);
  for (unsigned owner = 0; owner < NEAP_GATE_OWNERS; owner++)
    if (class->owned[owner] && stack->gate.owners[owner]) push_send_limit(L, stack, class, owner);
  neap_bind_set_boolean(L, "wanted", class->has_waiter);
  return 1;
}

/* core.inboxes(world, channel_id) -> { { address, name, count, deliverable, bytes }, ... }
 * Lists the senders whose messages are queued for the application. */
static int inboxes(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  const struct neap_channel *channel = neap_bind_check_channel(bind);
  char address[NEAP_ADDR_TEXT];
  int n = 0;
  neap_bind_leave(bind);
  lua_newtable(L);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    const struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox || !inbox->count) continue;
    lua_newtable(L);
    neap_addr_text(&inbox->peer->addr, address);
    neap_bind_set_string(L, "address", address);
    neap_bind_set_string(L, "name", *inbox->peer->name ? inbox->peer->name : address);
    neap_bind_set_number(L, "count", inbox->count);
    neap_bind_set_number(L, "deliverable", inbox->deliverable);
    neap_bind_set_number(L, "bytes", inbox->bytes);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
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

/* core.packet_blocks(world, channel_id) -> blocks, overwritten | nothing
 * Copies the blocks of the channel's packet buffer, newest first, and tells whether it once had
 * older ones. Returns nothing if the buffer is off. */
static int packet_blocks(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  const struct neap_packet_buffer *buffer = neap_bind_check_channel(bind)->owner.packet_buffer;
  neap_bind_leave(bind);
  if (!buffer) return 0;
  lua_newtable(L);
  uint64_t left = neap_packet_buffer_blocks(buffer);
  for (int n = 1; left; left--, n++) {
    struct neap_slice block = neap_packet_buffer_block(buffer, left - 1);
    if (!block.at) break;
    lua_pushlstring(L, (const char *)block.at, block.len);
    lua_rawseti(L, -2, n);
  }
  lua_pushboolean(L, left > 0);
  return 2;
}

const luaL_Reg neap_bind_inspect_functions[] = {
  {"packet_buffer", packet_buffer},
  {"packet_blocks", packet_blocks},
  {"inspect", inspect},
  {"gate", gate},
  {"inboxes", inboxes},
  {NULL, NULL},
};
