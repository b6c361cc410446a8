/* bind_look: what Lua can look at without touching it.
 *
 * No turn is run here and no stack is made ready, so a run is the same whether somebody looked or
 * not.  A member that is paused, or whose layer has failed, can be looked at, too. */

#include "bind/bind.h"

#include <stdlib.h>
#include <string.h>

static struct neap_channel *channel_of(struct neap_bind *bind, lua_State *L)
{
  lua_Integer id = lua_tointeger(L, 3); /* No number: 0, which nobody has. */
  for (struct neap_bind_channel *c = bind->channels; c; c = c->next)
    if (c->channel->id == (uint32_t)id) return c->channel;
  neap_bind_leave(bind);
  luaL_error(L, "there is no channel %d in this world", (int)id);
  return NULL;
}

int neap_bind_push_result(lua_State *L, int code, struct neap_result *result)
{
  lua_pushinteger(L, code);
  if (code < 0) {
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
  lua_pushboolean(L, result->truncated);
  lua_setfield(L, -2, "truncated");
  neap_result_clear(result);
  return 2;
}

/* core.inspect(world, id, layer, name, argument): like core.op, but never runs or schedules a turn.
 * The caller must name a read-only operation. */
static int inspect(lua_State *L)
{
  const char *name = luaL_checkstring(L, 3), *wanted = luaL_checkstring(L, 4);
  const char *argument = luaL_optstring(L, 5, "");
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_channel *channel = channel_of(bind, L);
  struct neap_layer *layer = channel->stack ? neap_stack_layer(channel->stack, name) : NULL;
  struct neap_result result = {0};
  int code = NEAP_CLOSED;
  for (const struct neap_op *op = layer ? layer->class->ops : NULL; op && op->name; op++)
    if (!strcmp(op->name, wanted)) code = op->run(layer, argument, &result);
  neap_bind_leave(bind);
  return neap_bind_push_result(L, code, &result);
}

static void set_number(lua_State *L, const char *name, uint64_t number)
{
  lua_pushnumber(L, (lua_Number)number);
  lua_setfield(L, -2, name);
}

static uint64_t ahead(uint64_t horizon, uint64_t at)
{
  return horizon > at ? horizon - at : 0;
}

/* One owner of a class, as a table in the list on top. */
static void push_owner(
  lua_State *L, const struct neap_stack *stack, const struct neap_gate_class *class, unsigned row)
{
  const struct neap_gate_position *horizon = &class->owner_limit[row];
  lua_newtable(L);
  lua_pushstring(L, stack->gate_owners[row]->name);
  lua_setfield(L, -2, "layer");
  set_number(L, "bytes", ahead(horizon->bytes, class->admitted.bytes));
  set_number(L, "messages", ahead(horizon->messages, class->admitted.messages));
  set_number(L, "max_space", class->max_space[row]);
  lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
}

/* core.gate(world, id, address): who bounds the sends to this member (nil: the multicasts), a list
 * of { layer, bytes, messages, best } of room, and `wanted`: somebody was turned away and waits.
 * nil: nothing was ever sent or bounded there. */
static int gate(lua_State *L)
{
  const char *address = luaL_optstring(L, 3, NULL);
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_stack *stack = channel_of(bind, L)->stack;
  const struct neap_peer *peer = NULL;
  struct neap_addr addr;
  neap_bind_leave(bind);
  if (stack && address && neap_addr_parse(address, &addr)) peer = neap_peer_find(stack, &addr);
  if (!stack || (address && !peer)) return 0;
  uint32_t at = peer ? peer->slot + 1 : 0;
  const struct neap_gate_class *class = at < stack->gates_capacity ? stack->gates[at] : NULL;
  if (!class) return 0;
  lua_newtable(L);
  for (unsigned row = 0; row < NEAP_GATE_OWNERS; row++)
    if (class->owned[row] && stack->gate_owners[row]) push_owner(L, stack, class, row);
  lua_pushboolean(L, class->wanted);
  lua_setfield(L, -2, "wanted");
  return 1;
}

/* core.inboxes(world, id): who sent what waits for the application: a list of { address, name,
 * count, allowed, bytes }. */
static int inboxes(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  const struct neap_channel *channel = channel_of(bind, L);
  char address[NEAP_ADDR_TEXT];
  int n = 0;
  neap_bind_leave(bind);
  lua_newtable(L);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    const struct neap_inbox *inbox = channel->inboxes[slot];
    if (!inbox || !inbox->count) continue;
    lua_newtable(L);
    neap_addr_text(&inbox->peer->addr, address);
    lua_pushstring(L, address);
    lua_setfield(L, -2, "address");
    lua_pushstring(L, *inbox->peer->name ? inbox->peer->name : address);
    lua_setfield(L, -2, "name");
    set_number(L, "count", inbox->count);
    set_number(L, "deliverable", inbox->deliverable);
    set_number(L, "bytes", inbox->bytes);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
}

const luaL_Reg neap_bind_inspect_functions[] = {
  {"inspect", inspect},
  {"gate", gate},
  {"inboxes", inboxes},
  {NULL, NULL},
};
