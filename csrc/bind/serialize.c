/* Converts Lua values to the encoding of schema/value.h, for lua/neap/base/serialize.lua.
 *
 * Lua's C API cannot handle cdata, so the caller supplies a Lua function for 64-bit integers,
 * durations and sizes.
 *
 * Any allocation may raise an error or run a finalizer, which may itself serialize a value or
 * change a table. All state is therefore on the C stack or in objects that Lua owns. */

#include "bind/bind.h"

#include "schema/encoder.h"
#include "schema/header.h"

#include <math.h>

/* Positions on the Lua stack of core.serialize: its arguments, and then the output buffer. */
enum { VALUE = 1, NAME, LIMIT, PREFIX, MAKE_SUFFIX, READ_CDATA, SCRATCH, BUFFER };

enum { SMALL_TABLE = 16 };      /* Its keys stay on the C stack. */
enum { MAX_INDEX_CHAIN = 100 }; /* As many steps as LuaJIT takes through __index. */

static_assert(NEAP_SCALAR_BOOLEAN == LUA_TBOOLEAN && NEAP_SCALAR_NUMBER == LUA_TNUMBER &&
                NEAP_SCALAR_STRING == LUA_TSTRING,
  "a scalar's type is that of Lua");

struct encoder {
  struct neap_encoder out; /* Its bytes are in the array at SCRATCH, or the userdata at BUFFER. */
  lua_State *L;
  int max_size; /* Of the encoding, excluding the prefix. */
};

static void grow(struct neap_encoder *out, size_t extra)
{
  lua_State *L = NEAP_CONTAINER_OF(out, struct encoder, out)->L;
  out->capacity = out->len + neap_max(out->len, extra + NEAP_BIND_SCRATCH);
  out->bytes = memcpy(lua_newuserdata(L, out->capacity), out->bytes, out->len);
  lua_replace(L, BUFFER);
}

/* Appends a 64-bit integer, a duration or a size. Returns false for any other value. */
static bool encode_cdata(struct encoder *e, int index)
{
  lua_State *L = e->L;
  lua_pushvalue(L, READ_CDATA);
  lua_pushvalue(L, index);
  lua_call(L, 1, 2);
  const char *tag = lua_tostring(L, -2);
  if (tag) neap_encode_integer(&e->out, (uint8_t)*tag, *(const uint64_t *)lua_topointer(L, -1));
  lua_pop(L, 2);
  return tag != NULL;
}

static inline void read_item(lua_State *L, int index, struct neap_scalar *item)
{
  *item = (struct neap_scalar){.type = lua_type(L, index)};
  if (item->type == LUA_TSTRING) item->text = lua_tolstring(L, index, &item->len);
  if (item->type == LUA_TNUMBER) item->number = lua_tonumber(L, index);
  if (item->type == LUA_TBOOLEAN) item->number = lua_toboolean(L, index);
}

/* Pushes the text of a problem, and returns false. */
#define FAIL(L, ...) (lua_pushfstring(L, ": " __VA_ARGS__), false)

/* Called when the value at `key` cannot be encoded. Pushes the error text from the top of the stack
 * again, with ".key" in front, and returns false. The slots that the enclosing tables use are not
 * popped; this is safe because LuaJIT grows the stack on each push. */
static bool fail_at(lua_State *L, const struct neap_scalar *key)
{
  lua_pushliteral(L, ".");
  if (key->type == LUA_TBOOLEAN) lua_pushstring(L, key->number != 0 ? "true" : "false");
  if (key->type == LUA_TNUMBER) lua_pushnumber(L, key->number);
  if (key->type == LUA_TSTRING) lua_pushlstring(L, key->text, key->len);
  lua_pushvalue(L, -3);
  lua_concat(L, 3);
  return false;
}

/* Keeps the entries of a table from the garbage collector, and returns their number. Pushes the
 * first SMALL_TABLE keys, each followed by its value, and then a list of the rest in that form. */
static int push_entries(lua_State *L, int table)
{
  int count = 0, list = 0;
  for (lua_pushnil(L); lua_next(L, table); count++) {
    if (count == SMALL_TABLE) {
      lua_createtable(L, 2 * (int)lua_objlen(L, table), 0);
      lua_insert(L, list = lua_gettop(L) - 2);
    }
    if (list) lua_rawseti(L, list, 2 * (count - SMALL_TABLE) + 2);
    lua_pushvalue(L, list ? -1 : -2);
    if (list) lua_rawseti(L, list, 2 * (count - SMALL_TABLE) + 1);
  }
  return count;
}

/* Returns the stack index of the nth key or value, from 1, that push_entries() has put above `top`.
 * One from the list replaces the top of the stack. */
static inline int find_entry(lua_State *L, int top, int n)
{
  if (n <= 2 * SMALL_TABLE) return top + n;
  int list = top + 2 * SMALL_TABLE + 1;
  lua_settop(L, list + 1);
  lua_rawgeti(L, list, n - 2 * SMALL_TABLE);
  return list + 2;
}

/* What one table of an __index chain holds. Keys that start with two underscores are not data. */
struct inherited {
  bool has_method, has_data;
};

/* Looks at the table at the top of the stack. With `until_method`, it stops at the first method. */
static struct inherited find_inherited(lua_State *L, bool until_method)
{
  struct inherited found = {};
  int level = lua_gettop(L);
  for (lua_pushnil(L); !(found.has_method && until_method) && lua_next(L, level); lua_pop(L, 1)) {
    const char *key = lua_type(L, -2) == LUA_TSTRING ? lua_tostring(L, -2) : "";
    if (lua_isfunction(L, -1))
      found.has_method = true;
    else if (strncmp(key, "__", 2))
      found.has_data = true;
  }
  lua_settop(L, level);
  return found;
}

/* Tests whether the table at the top of the stack is its own field __index. */
static bool is_own_index(lua_State *L)
{
  lua_pushliteral(L, "__index");
  lua_rawget(L, -2);
  bool is_same = lua_rawequal(L, -1, -2);
  lua_pop(L, 1);
  return is_same;
}

/* Tests whether the metatable of a table supplies contents, which an encoding would lack. What an
 * object inherits from its class does not count. Calls no metamethod, and leaves anything on the
 * stack. */
static bool has_hidden_contents(lua_State *L, int table)
{
  /* Neap's own tables set this field if their __index only serves to look things up. */
  if (luaL_getmetafield(L, table, "has_no_contents")) return false;
  if (luaL_getmetafield(L, table, "__pairs") || luaL_getmetafield(L, table, "__ipairs"))
    return true;
  bool is_guarded = luaL_getmetafield(L, table, "__newindex");
  lua_pushnil(L);
  bool has_fields = lua_next(L, table);
  if (!luaL_getmetafield(L, table, "__index")) return false;
  bool may_have_any_class = has_fields && !is_guarded;
  struct inherited all = {};
  for (int step = 0; step < MAX_INDEX_CHAIN; step++) {
    if (!lua_istable(L, -1)) return !may_have_any_class; /* A function can return anything. */
    bool is_class = is_own_index(L);
    struct inherited found = find_inherited(L, is_class || may_have_any_class);
    if (found.has_data && !is_class && !(found.has_method && may_have_any_class)) return true;
    all.has_method |= found.has_method;
    all.has_data |= found.has_data;
    if (!luaL_getmetafield(L, -1, "__index")) return !has_fields && all.has_data && !all.has_method;
    lua_replace(L, -2);
  }
  return true;
}

static inline bool is_proxy(lua_State *L, int table)
{
  if (!lua_getmetatable(L, table)) return false;
  int top = lua_gettop(L) - 1;
  bool result = has_hidden_contents(L, table);
  lua_settop(L, top);
  return result;
}

static bool encode(struct encoder *e, int index, int depth);

static bool encode_table(struct encoder *e, int table, int depth)
{
  lua_State *L = e->L;
  if (depth == NEAP_FIELD_DEPTH_MAX) return FAIL(L, "table nesting exceeds %d levels", depth);
  luaL_checkstack(L, 2 * SMALL_TABLE + LUA_MINSTACK, NULL);
  if (is_proxy(L, table))
    return FAIL(L, "cannot serialize contents that are behind a metatable; use a plain copy");
  int top = lua_gettop(L), count = push_entries(L, table);
  struct neap_scalar small[SMALL_TABLE], *keys = small;
  const struct neap_scalar *small_order[SMALL_TABLE], **order = small_order;
  if (count > SMALL_TABLE) {
    keys = lua_newuserdata(L, (size_t)count * (sizeof *keys + sizeof *order));
    order = (const struct neap_scalar **)(keys + count);
  }
  for (int i = 0; i < count; i++) {
    read_item(L, find_entry(L, top, 2 * i + 1), &keys[i]);
    keys[i].position = i;
    order[i] = &keys[i];
  }
  neap_sort_keys(order, count);
  neap_encode_table(&e->out, (size_t)count);
  for (int i = 0; i < count; i++) {
    const struct neap_scalar *key = order[i];
    if (!neap_encode_scalar(&e->out, key))
      return FAIL(L, "cannot serialize a %s as a table key", lua_typename(L, key->type));
    if (!encode(e, find_entry(L, top, 2 * key->position + 2), depth + 1)) return fail_at(L, key);
  }
  lua_settop(L, top);
  return true;
}

/* Appends the value at a positive stack index. On failure, pushes the path to the offending element
 * and the problem, as in ".f: cannot serialize a function". */
static bool encode(struct encoder *e, int index, int depth)
{
  lua_State *L = e->L;
  struct neap_scalar item;
  read_item(L, index, &item);
  if (item.type == LUA_TTABLE) {
    if (!encode_table(e, index, depth)) return false;
  } else if (item.type == LUA_TNIL) {
    neap_encode_nil(&e->out);
  } else if (!neap_encode_scalar(&e->out, &item) && !encode_cdata(e, index)) {
    return FAIL(L, "cannot serialize a %s", lua_typename(L, item.type));
  }
  if (e->out.exceeds_limit) return FAIL(L, "serialized size exceeds %d bytes", e->max_size);
  return true;
}

/* core.serialize(value, name, limit, prefix, make_suffix, read_cdata, scratch)
 *   -> len | bytes | nil, problem
 * Returns a length if the output is in `scratch`, an array of NEAP_BIND_SCRATCH bytes.
 * The optional make_suffix(pointer, len) gets the output, and returns a string to append to it.
 * read_cdata(value) returns the tag and the uint64_t of a type beyond Lua's basic five, or nil. */
static int serialize(lua_State *L)
{
  uint8_t *scratch = (uint8_t *)(uintptr_t)lua_topointer(L, SCRATCH);
  size_t len;
  int max_size = (int)fmin(luaL_checknumber(L, LIMIT), INT32_MAX);
  const char *prefix = luaL_checklstring(L, PREFIX, &len);
  struct encoder e = {{scratch, .capacity = NEAP_BIND_SCRATCH, .grow = grow}, L, max_size};
  e.out.limit = len + (size_t)max_size;
  lua_settop(L, BUFFER);
  neap_encode_bytes(&e.out, prefix, len);
  if (!encode(&e, VALUE, 0)) {
    lua_pushnil(L);
    lua_pushvalue(L, NAME);
    lua_pushvalue(L, -3);
    lua_concat(L, 2);
    return 2;
  }
  if (lua_isfunction(L, MAKE_SUFFIX)) {
    lua_pushvalue(L, MAKE_SUFFIX);
    lua_pushlightuserdata(L, e.out.bytes);
    lua_pushinteger(L, (lua_Integer)e.out.len);
    lua_call(L, 2, 1);
    const char *suffix = lua_tolstring(L, -1, &len);
    e.out.limit += len;
    if (suffix) neap_encode_bytes(&e.out, suffix, len);
  }
  if (e.out.bytes == scratch)
    lua_pushinteger(L, (lua_Integer)e.out.len);
  else
    lua_pushlstring(L, (const char *)e.out.bytes, e.out.len);
  return 1;
}

/* core.is_proxy(value) -> boolean
 * Tests whether core.serialize refuses a value because its contents are behind its metatable. */
static int test_proxy(lua_State *L)
{
  lua_pushboolean(L, lua_istable(L, 1) && is_proxy(L, 1));
  return 1;
}

const luaL_Reg neap_bind_serialize_functions[] = {
  {"is_proxy", test_proxy},
  {"serialize", serialize},
  {NULL, NULL},
};
