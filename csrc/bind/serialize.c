/* Converts Lua values to the encoding of schema/value.h, for lua/neap/base/serialize.lua.
 *
 * Lua's C API cannot handle cdata, so the caller supplies a Lua function for 64-bit integers,
 * durations and sizes.
 *
 * Any allocation may raise an error or run a finalizer, which may itself serialize a value or
 * change a table. All state is therefore on the C stack or in objects that Lua owns. */

#include "bind/bind.h"

#include "base/minmax.h"
#include "schema/decimal.h"
#include "schema/header.h"
#include "schema/value.h"

#include <math.h>
#include <stdlib.h>

/* Positions on the Lua stack of core.serialize: its arguments, and then the output buffer. */
enum { VALUE = 1, NAME, LIMIT, PREFIX, MAKE_SUFFIX, FORMAT_CDATA, SCRATCH, BUFFER };

enum { SMALL_TABLE = 16 }; /* Its keys stay on the C stack. */

enum { MAX_SCALAR = NEAP_DECIMAL_MAX + 2 }; /* A tag, a number and a terminator. */

struct encoder {
  lua_State *L;
  uint8_t *bytes; /* In the array at SCRATCH, or in the userdata at BUFFER. */
  size_t len, capacity;
  size_t limit; /* Maximum size of the encoding, excluding the prefix. */
  size_t prefix_len;
  bool exceeds_limit; /* An append was skipped, because it would have exceeded `limit`. */
};

/* A value. Only for a boolean, a number or a string does it have more than the type. */
struct item {
  int type;      /* The Lua type. LuaJIT's type codes have the order that value.h requires. */
  int position;  /* For a key, how many keys the traversal has found before it. */
  double number; /* For a boolean, 0 or 1. */
  const char *text;
  size_t len;
};

/* Returns the end of the output, after making room for `len` more bytes. */
static inline uint8_t *reserve(struct encoder *e, size_t len)
{
  if (e->len + len > e->capacity) {
    e->capacity = e->len + neap_max(e->len, len + NEAP_BIND_SCRATCH);
    e->bytes = memcpy(lua_newuserdata(e->L, e->capacity), e->bytes, e->len);
    lua_replace(e->L, BUFFER);
  }
  return e->bytes + e->len;
}

static inline void append(struct encoder *e, const char *bytes, size_t len)
{
  e->exceeds_limit |= e->len + len > e->prefix_len + e->limit;
  if (e->exceeds_limit) return;
  memcpy(reserve(e, len), bytes, len);
  e->len += len;
}

/* Appends a tag, a number and a terminator. */
static inline void append_number(struct encoder *e, uint8_t tag, double number, uint8_t terminator)
{
  uint8_t *at = reserve(e, MAX_SCALAR);
  *at++ = tag;
  at = neap_decimal_write(at, number);
  *at++ = terminator;
  e->len = (size_t)(at - e->bytes);
  e->exceeds_limit |= e->len > e->prefix_len + e->limit;
}

/* Appends and pops the string that a Lua function has returned. Returns false if it is nil. */
static bool append_result(struct encoder *e)
{
  size_t len;
  const char *text = lua_tolstring(e->L, -1, &len);
  if (text) append(e, text, len);
  lua_pop(e->L, 1);
  return text != NULL;
}

static inline void read_item(lua_State *L, int index, struct item *item)
{
  *item = (struct item){.type = lua_type(L, index)};
  if (item->type == LUA_TSTRING) item->text = lua_tolstring(L, index, &item->len);
  if (item->type == LUA_TNUMBER) item->number = lua_tonumber(L, index);
  if (item->type == LUA_TBOOLEAN) item->number = lua_toboolean(L, index);
}

/* Appends a boolean, a number or a string. Returns false for any other type. */
static inline bool append_scalar(struct encoder *e, const struct item *item)
{
  if (item->type == LUA_TSTRING) {
    append_number(e, 's', (double)item->len, ':');
    append(e, item->text, item->len);
  } else if (item->type == LUA_TNUMBER) {
    append_number(e, 'd', item->number, ';');
  } else if (item->type == LUA_TBOOLEAN) {
    append(e, item->number != 0 ? "t" : "f", 1);
  } else {
    return false;
  }
  return true;
}

static inline int compare_keys(const void *left, const void *right)
{
  const struct item *a = *(const struct item *const *)left, *b = *(const struct item *const *)right;
  if (a->type != b->type) return a->type - b->type;
  if (!a->text) return (a->number > b->number) - (a->number < b->number);
  int order = (uint8_t)*a->text - (uint8_t)*b->text; /* Lua terminates an empty string too. */
  if (!order) order = memcmp(a->text, b->text, neap_min(a->len, b->len));
  return order ? order : (a->len > b->len) - (a->len < b->len);
}

/* Sorts a few keys by insertion, and many with qsort() unless they are in order. */
static void sort_keys(const struct item **keys, int count)
{
  for (int i = 1, j; i < count; i++) {
    const struct item *key = keys[i];
    for (j = i; j > 0 && compare_keys(&keys[j - 1], &key) > 0; j--) {
      if (count > SMALL_TABLE) {
        qsort(keys, (size_t)count, sizeof *keys, compare_keys);
        return;
      }
      keys[j] = keys[j - 1];
    }
    keys[j] = key;
  }
}

/* Pushes the text of a problem, and returns false. */
#define FAIL(L, ...) (lua_pushfstring(L, ": " __VA_ARGS__), false)

/* Called when the value at `key` cannot be encoded. Pushes the error text from the top of the stack
 * again, with ".key" in front, and returns false. The slots that the enclosing tables use are not
 * popped; this is safe because LuaJIT grows the stack on each push. */
static bool fail_at(lua_State *L, const struct item *key)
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

static bool encode(struct encoder *e, int index, int depth);

static bool encode_table(struct encoder *e, int table, int depth)
{
  lua_State *L = e->L;
  if (depth == NEAP_FIELD_DEPTH_MAX) return FAIL(L, "table nesting exceeds %d levels", depth);
  luaL_checkstack(L, 2 * SMALL_TABLE + LUA_MINSTACK, NULL);
  int top = lua_gettop(L), count = push_entries(L, table);
  struct item small[SMALL_TABLE], *keys = small;
  const struct item *small_order[SMALL_TABLE], **order = small_order;
  if (count > SMALL_TABLE) {
    keys = lua_newuserdata(L, (size_t)count * (sizeof *keys + sizeof *order));
    order = (const struct item **)(keys + count);
  }
  for (int i = 0; i < count; i++) {
    read_item(L, find_entry(L, top, 2 * i + 1), &keys[i]);
    keys[i].position = i;
    order[i] = &keys[i];
  }
  sort_keys(order, count);
  append_number(e, 'T', count, ':');
  for (int i = 0; i < count; i++) {
    const struct item *key = order[i];
    if (!append_scalar(e, key))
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
  struct item item;
  read_item(L, index, &item);
  if (item.type == LUA_TTABLE) {
    if (!encode_table(e, index, depth)) return false;
  } else if (item.type == LUA_TNIL) {
    append(e, "n", 1);
  } else if (!append_scalar(e, &item)) {
    lua_pushvalue(L, FORMAT_CDATA);
    lua_pushvalue(L, index);
    lua_call(L, 1, 1);
    if (!append_result(e)) return FAIL(L, "cannot serialize a %s", lua_typename(L, item.type));
  }
  if (e->exceeds_limit) return FAIL(L, "serialized size exceeds %d bytes", (int)e->limit);
  return true;
}

/* core.serialize(value, name, limit, prefix, make_suffix, format_cdata, scratch)
 *   -> len | bytes | nil, problem
 * Returns a length if the output is in `scratch`, an array of NEAP_BIND_SCRATCH bytes.
 * The optional make_suffix(pointer, len) gets the output, and returns a string to append to it.
 * format_cdata(value) returns the encoding of any other type than Lua's basic five, or nil. */
static int serialize(lua_State *L)
{
  uint8_t *scratch = (uint8_t *)(uintptr_t)lua_topointer(L, SCRATCH);
  struct encoder e = {L, scratch, .capacity = NEAP_BIND_SCRATCH};
  e.limit = (size_t)fmin(luaL_checknumber(L, LIMIT), INT32_MAX);
  const char *prefix = luaL_checklstring(L, PREFIX, &e.prefix_len);
  lua_settop(L, BUFFER);
  append(&e, prefix, e.prefix_len);
  if (!encode(&e, VALUE, 0)) {
    lua_pushnil(L);
    lua_pushvalue(L, NAME);
    lua_pushvalue(L, -3);
    lua_concat(L, 2);
    return 2;
  }
  if (lua_isfunction(L, MAKE_SUFFIX)) {
    lua_pushvalue(L, MAKE_SUFFIX);
    lua_pushlightuserdata(L, e.bytes);
    lua_pushinteger(L, (lua_Integer)e.len);
    lua_call(L, 2, 1);
    e.limit += lua_objlen(L, -1);
    append_result(&e);
  }
  if (e.bytes == scratch)
    lua_pushinteger(L, (lua_Integer)e.len);
  else
    lua_pushlstring(L, (const char *)e.bytes, e.len);
  return 1;
}

const luaL_Reg neap_bind_serialize_functions[] = {
  {"serialize", serialize},
  {NULL, NULL},
};
