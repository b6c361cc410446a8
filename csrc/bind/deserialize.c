/* Converts the encoding of schema/value.h to Lua values, for lua/neap/base/serialize.lua.
 *
 * The input is untrusted. Lua's C API cannot create cdata, so the caller supplies a Lua function
 * for 64-bit integers, durations and sizes. */

#include "bind/bind.h"

#include "base/minmax.h"
#include "schema/header.h"
#include "schema/value.h"

/* The arguments of core.deserialize. */
enum { INPUT = 1, START, END, MAKE_CDATA };

/* A table's count is not trusted, so room for more entries is allocated only as they are read. */
enum { MAX_PRESIZE = 256 };

static inline uint8_t decode(lua_State *L, struct neap_reader *r, bool is_key, int depth);

static void decode_table(lua_State *L, struct neap_reader *r, uint32_t count, int depth)
{
  int size = (int)neap_min(count, (uint32_t)MAX_PRESIZE);
  /* Keys are sorted, so a table whose first key is 1 is probably a list. */
  bool is_list = neap_reader_remaining(r) >= 3 && !memcmp(r->at, "d1;", 3);
  if (depth == NEAP_FIELD_DEPTH_MAX) neap_fault(r, NEAP_FAULT_VALUE);
  luaL_checkstack(L, LUA_MINSTACK, NULL);
  lua_createtable(L, is_list ? size : 0, is_list ? 0 : size);
  for (uint32_t i = 0; i < count; i++) {
    decode(L, r, true, depth + 1);
    uint8_t tag = decode(L, r, false, depth + 1);
    if (r->fault) return;
    /* Untrusted input may have entries whose value is nil. Assigning one can make LuaJIT rehash the
     * table without growing it, so many of them would take quadratic time. */
    if (tag == 'n')
      lua_pop(L, 2);
    else
      lua_rawset(L, -3);
  }
}

/* Pushes the next value, and returns its tag. After a fault, the top of the stack is undefined. */
static inline uint8_t decode(lua_State *L, struct neap_reader *r, bool is_key, int depth)
{
  struct neap_value_token token;
  (is_key ? neap_value_read_key : neap_value_read)(r, &token);
  if (token.tag == 's') {
    lua_pushlstring(L, (const char *)token.text.at, token.text.len);
  } else if (token.tag == 'd') {
    lua_pushnumber(L, token.number);
  } else if (token.tag == 'T') {
    decode_table(L, r, token.count, depth);
  } else if (token.tag == 't' || token.tag == 'f') {
    lua_pushboolean(L, token.tag == 't');
  } else if (token.tag == 'n') {
    lua_pushnil(L);
  } else if (!r->fault) {
    lua_pushvalue(L, MAKE_CDATA);
    lua_pushlstring(L, (const char *)&token.tag, 1);
    lua_pushlstring(L, (const char *)token.text.at, token.text.len);
    lua_call(L, 2, 1);
  }
  return token.tag;
}

/* core.deserialize(input, start, end, make_cdata) -> value, next | nil
 * Reads one value from the positions `start` to `end`, counted from 1, of a `const uint8_t *`.
 * make_cdata(tag, digits) returns a 64-bit integer, a duration or a size. */
static int deserialize(lua_State *L)
{
  const uint8_t *bytes = *(const uint8_t *const *)lua_topointer(L, INPUT);
  lua_Integer start = luaL_checkinteger(L, START), end = luaL_checkinteger(L, END);
  if (start < 1 || start > end) {
    lua_pushnil(L);
    return 1;
  }
  struct neap_reader r = neap_reader_of(bytes + start - 1, (size_t)(end - start + 1));
  decode(L, &r, false, 0);
  if (r.fault) {
    lua_pushnil(L);
    return 1;
  }
  lua_pushinteger(L, r.at - bytes + 1);
  return 2;
}

/* core.deserialize_ahead(ahead, nil, nil, make_cdata) -> list
 * Decodes the bodies of a struct neap_read_ahead. The list has a hole for each malformed body. */
static int deserialize_ahead(lua_State *L)
{
  const struct neap_read_ahead *ahead = lua_topointer(L, INPUT);
  lua_createtable(L, (int)ahead->count, 0);
  int list = lua_gettop(L);
  for (uint32_t i = 1; i <= ahead->count; i++) {
    uint32_t start = ahead->ends[i - 1] + (uint32_t)strlen(NEAP_TABLE_PREFIX);
    struct neap_reader r = neap_reader_of(ahead->bytes + start, ahead->ends[i] - start);
    if (decode(L, &r, false, 0) == 'T' && !r.fault && r.at == r.end) lua_rawseti(L, list, (int)i);
    lua_settop(L, list);
  }
  return 1;
}

const luaL_Reg neap_bind_deserialize_functions[] = {
  {"deserialize", deserialize},
  {"deserialize_ahead", deserialize_ahead},
  {NULL, NULL},
};
