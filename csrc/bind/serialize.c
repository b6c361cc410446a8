/* Converts Lua values to and from the encoding of schema/value.h, for lua/neap/base/serialize.lua.
 *
 * Lua's C API cannot handle cdata, so the caller supplies a Lua function for 64-bit integers,
 * durations and sizes.
 *
 * Any allocation may raise an error or run a finalizer, which may itself serialize a value or
 * change a table. All state is therefore on the C stack or in objects that Lua owns. */

#include "bind/bind.h"

#include "base/minmax.h"
#include "schema/header.h"
#include "schema/value.h"

#include <math.h>
#include <stdlib.h>

/* ---- Encoding ---- */

/* Positions on the Lua stack of core.serialize. Its arguments are followed by the output buffer and
 * the list of keys; see struct encoder. */
enum { VALUE = 1, NAME, LIMIT, PREFIX, MAKE_SUFFIX, STRING_FORMAT, FORMAT_CDATA, BUFFER, KEYS };

/* The output and the keys of a table stay on the C stack up to these sizes. */
enum { SMALL_OUTPUT = 2048, SMALL_TABLE = 16 };

enum { MAX_INTEGER_DIGITS = 15 }; /* Every integer of this length is exact as a double. */

struct encoder {
  lua_State *L;
  char *bytes; /* On the C stack, or in the userdata at BUFFER. */
  size_t len, capacity;
  size_t limit; /* Maximum size of the encoding, excluding the prefix. */
  size_t prefix_len;
  bool exceeds_limit; /* An append was skipped, because it would have exceeded `limit`. */
  /* The length of the list at KEYS. It has the keys of the tables that are being encoded, and keeps
   * the garbage collector from freeing them. */
  int key_count;
};

struct key {
  int type;      /* The Lua type. LuaJIT's type codes have the order that value.h requires. */
  int index;     /* In the list at KEYS. */
  double number; /* For a boolean, 0 or 1. */
  const char *text;
  size_t len;
};

static void append(struct encoder *e, const char *bytes, size_t len)
{
  if (e->len + len > e->prefix_len + e->limit) {
    e->exceeds_limit = true;
    return;
  }
  if (e->len + len > e->capacity) {
    e->capacity = e->len + neap_max(e->len, len + SMALL_OUTPUT);
    e->bytes = memcpy(lua_newuserdata(e->L, e->capacity), e->bytes, e->len);
    lua_replace(e->L, BUFFER);
  }
  memcpy(e->bytes + e->len, bytes, len);
  e->len += len;
}

/* Appends a tag, a decimal integer and a terminator. */
static void append_integer(struct encoder *e, char tag, int64_t number, char terminator)
{
  char text[MAX_INTEGER_DIGITS + 3], *end = text + sizeof text, *at = end;
  uint64_t rest = (uint64_t)llabs(number);
  *--at = terminator;
  do {
    *--at = (char)('0' + rest % 10);
    rest /= 10;
  } while (rest);
  if (number < 0) *--at = '-';
  *--at = tag;
  append(e, at, (size_t)(end - at));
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

/* Numbers other than small integers are formatted by Lua's string.format. snprintf() depends on the
 * locale and rounds ties differently, so it could give other bytes for a value already in a
 * store. */
static void append_number(struct encoder *e, double number)
{
  bool is_negative_zero = number == 0 && signbit(number);
  if (number == trunc(number) && fabs(number) < 1e15 && !is_negative_zero) {
    append_integer(e, 'd', (int64_t)number, ';');
    return;
  }
  lua_pushvalue(e->L, STRING_FORMAT);
  lua_pushliteral(e->L, "d%.17g;");
  lua_pushnumber(e->L, number);
  lua_call(e->L, 2, 1);
  append_result(e);
}

static struct key read_key(lua_State *L, int index)
{
  lua_rawgeti(L, KEYS, index);
  struct key key = {.type = lua_type(L, -1), .index = index};
  if (key.type == LUA_TSTRING) key.text = lua_tolstring(L, -1, &key.len);
  if (key.type == LUA_TNUMBER) key.number = lua_tonumber(L, -1);
  if (key.type == LUA_TBOOLEAN) key.number = lua_toboolean(L, -1);
  lua_pop(L, 1);
  return key;
}

static int compare_keys(const void *left, const void *right)
{
  const struct key *a = left, *b = right;
  if (a->type != b->type) return a->type - b->type;
  if (!a->text) return (a->number > b->number) - (a->number < b->number);
  int order = memcmp(a->text, b->text, neap_min(a->len, b->len));
  return order ? order : (a->len > b->len) - (a->len < b->len);
}

/* Fills `keys` with the last `count` entries of the list at KEYS, in sorted order. */
static void sort_keys(struct encoder *e, struct key *keys, int count)
{
  bool is_sorted = true;
  for (int i = 0; i < count; i++) {
    keys[i] = read_key(e->L, e->key_count - count + i + 1);
    if (i > 0 && compare_keys(&keys[i - 1], &keys[i]) > 0) is_sorted = false;
  }
  if (!is_sorted) qsort(keys, (size_t)count, sizeof *keys, compare_keys);
}

/* Pushes the text of a problem, and returns false. */
#define FAIL(L, ...) (lua_pushfstring(L, ": " __VA_ARGS__), false)

/* Called when the value at `key` cannot be encoded. Pushes the error text from the top of the stack
 * again, with ".key" in front, and returns false. The slots that the enclosing tables use are not
 * popped; this is safe because LuaJIT grows the stack on each push. */
static bool fail_at(lua_State *L, const struct key *key)
{
  lua_pushliteral(L, ".");
  if (key->type == LUA_TBOOLEAN)
    lua_pushstring(L, key->number != 0 ? "true" : "false");
  else
    lua_rawgeti(L, KEYS, key->index);
  lua_pushvalue(L, -3);
  lua_concat(L, 3);
  return false;
}

static bool encode(struct encoder *e, int depth);

static bool encode_table(struct encoder *e, int depth)
{
  lua_State *L = e->L;
  if (depth == NEAP_FIELD_DEPTH_MAX) return FAIL(L, "table nesting exceeds %d levels", depth);
  luaL_checkstack(L, LUA_MINSTACK, NULL);
  int table = lua_gettop(L), count = 0;
  for (lua_pushnil(L); lua_next(L, table); count++) {
    lua_pop(L, 1);
    lua_pushvalue(L, -1);
    lua_rawseti(L, KEYS, ++e->key_count);
  }
  struct key small[SMALL_TABLE], *keys = small;
  if (count > SMALL_TABLE) keys = lua_newuserdata(L, (size_t)count * sizeof *keys);
  sort_keys(e, keys, count);
  append_integer(e, 'T', count, ':');
  for (const struct key *key = keys; key < keys + count; key++) {
    if (key->type != LUA_TSTRING && key->type != LUA_TNUMBER && key->type != LUA_TBOOLEAN)
      return FAIL(L, "cannot serialize a %s as a table key", lua_typename(L, key->type));
    lua_rawgeti(L, KEYS, key->index);
    if (!encode(e, depth)) return false;
    lua_rawget(L, table);
    if (!encode(e, depth + 1)) return fail_at(L, key);
    lua_pop(L, 1);
  }
  e->key_count -= count;
  lua_settop(L, table);
  return true;
}

/* Appends the value on top of the stack, and leaves it there. On failure, pushes the path to the
 * offending element and the problem, as in ".f: cannot serialize a function". */
static bool encode(struct encoder *e, int depth)
{
  lua_State *L = e->L;
  int type = lua_type(L, -1);
  if (type == LUA_TSTRING) {
    size_t len;
    const char *text = lua_tolstring(L, -1, &len);
    append_integer(e, 's', (int64_t)len, ':');
    append(e, text, len);
  } else if (type == LUA_TNUMBER) {
    append_number(e, lua_tonumber(L, -1));
  } else if (type == LUA_TTABLE) {
    if (!encode_table(e, depth)) return false;
  } else if (type == LUA_TBOOLEAN) {
    append(e, lua_toboolean(L, -1) ? "t" : "f", 1);
  } else if (type == LUA_TNIL) {
    append(e, "n", 1);
  } else {
    lua_pushvalue(L, FORMAT_CDATA);
    lua_pushvalue(L, -2);
    lua_call(L, 1, 1);
    if (!append_result(e)) return FAIL(L, "cannot serialize a %s", lua_typename(L, type));
  }
  if (e->exceeds_limit) return FAIL(L, "serialized size exceeds %d bytes", (int)e->limit);
  return true;
}

/* core.serialize(value, name, limit, prefix, make_suffix, string.format, format_cdata)
 *   -> bytes | nil, problem
 * The optional make_suffix(pointer, len) gets the output, and returns a string to append to it.
 * format_cdata(value) returns the encoding of any other type than Lua's basic five, or nil. */
static int serialize(lua_State *L)
{
  char small[SMALL_OUTPUT];
  struct encoder e = {L, small, .capacity = sizeof small};
  e.limit = (size_t)fmin(luaL_checknumber(L, LIMIT), INT32_MAX);
  const char *prefix = luaL_checklstring(L, PREFIX, &e.prefix_len);
  lua_settop(L, KEYS - 1);
  if (lua_istable(L, VALUE)) lua_createtable(L, SMALL_TABLE, 0);
  append(&e, prefix, e.prefix_len);
  lua_pushvalue(L, VALUE);
  if (!encode(&e, 0)) {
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
  lua_pushlstring(L, e.bytes, e.len);
  return 1;
}

/* ---- Decoding ---- */

/* The arguments of core.deserialize. */
enum { INPUT = 1, START, END, MAKE_CDATA };

/* A table's count is not trusted, so room for more entries is allocated only as they are read. */
enum { MAX_PRESIZE = 256 };

/* Pushes the number with this text. Lua converts all but small integers, because strtod() depends
 * on the locale. */
static void push_number(lua_State *L, struct neap_slice text)
{
  double number = 0;
  uint32_t digits = 0;
  for (; digits < text.len && text.at[digits] >= '0' && text.at[digits] <= '9'; digits++)
    number = number * 10 + (text.at[digits] - '0');
  if (digits < text.len || digits > MAX_INTEGER_DIGITS) {
    lua_pushlstring(L, (const char *)text.at, text.len);
    number = lua_tonumber(L, -1);
    lua_pop(L, 1);
  }
  lua_pushnumber(L, number);
}

static void decode(lua_State *L, struct neap_reader *r, bool is_key, int depth);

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
    decode(L, r, false, depth + 1);
    if (r->fault) return;
    /* Untrusted input may have entries whose value is nil. Assigning one can make LuaJIT rehash the
     * table without growing it, so many of them would take quadratic time. */
    if (lua_isnil(L, -1))
      lua_pop(L, 2);
    else
      lua_rawset(L, -3);
  }
}

/* Pushes the next value. After a fault, the top of the stack is undefined. */
static void decode(lua_State *L, struct neap_reader *r, bool is_key, int depth)
{
  struct neap_value_token token = is_key ? neap_value_next_key(r) : neap_value_next(r);
  if (token.tag == 's') {
    lua_pushlstring(L, (const char *)token.text.at, token.text.len);
  } else if (token.tag == 'd') {
    push_number(L, token.text);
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
}

/* core.deserialize(input, start, end, make_cdata) -> value, next | nil
 * Reads one value from the positions `start` to `end`, counted from 1, of a string or a
 * `const uint8_t *`. make_cdata(tag, digits) returns a 64-bit integer, a duration or a size. */
static int deserialize(lua_State *L)
{
  const uint8_t *bytes = lua_type(L, INPUT) == LUA_TSTRING
                           ? (const uint8_t *)lua_tostring(L, INPUT)
                           : *(const uint8_t *const *)lua_topointer(L, INPUT);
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

const luaL_Reg neap_bind_serialize_functions[] = {
  {"serialize", serialize},
  {"deserialize", deserialize},
  {NULL, NULL},
};
