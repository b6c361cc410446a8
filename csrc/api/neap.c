/* libneap: the implementation of neap.h, where the functions are documented.
 *
 * Each instance has a private Lua state, and each API function calls its counterpart in
 * lua/neap/embed.lua. Lua identifies members by an integer id and reports their events through
 * notify(), which runs the application's callbacks. */

#include "neap.h"

#include <dlfcn.h>
#include <stdbool.h>
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { ERROR_SIZE = 512, MAX_VIEW_SIZE = 1024 };

struct neap {
  lua_State *L;
  struct neap_member *members; /* Owned linked list. */
  int next_id;
};

struct neap_member {
  struct neap *neap;
  struct neap_member *next;
  struct neap_callbacks on;
  void *context;
  int id;
};

static _Thread_local char last_error[ERROR_SIZE];

const char *neap_last_error(void)
{
  return last_error;
}

/* Saves the error on top of the Lua stack for neap_last_error(), without popping it. */
static int save_error(lua_State *L)
{
  const char *text = lua_tostring(L, -1);
  if (!text) text = "unknown error (the Lua error value is not a string)";
  if (!strncmp(text, "?: ", 3)) text += 3; /* Strip the placeholder for a Lua source location. */
  snprintf(last_error, sizeof last_error, "%s", text);
  return NEAP_E_INVALID;
}

/* Pushes the function `name` of the module neap.embed onto the Lua stack. */
static void push_function(lua_State *L, const char *name)
{
  lua_getfield(L, LUA_REGISTRYINDEX, "neap.embed");
  lua_getfield(L, -1, name);
  lua_remove(L, -2);
}

/* Maps an error code of the Lua API to an enum neap_status. NULL and "" mean success. */
static int status_of(const char *text)
{
  static const struct {
    const char *text;
    int code;
  } codes[] = {
    {"timeout", NEAP_E_TIMEOUT},
    {"closed", NEAP_E_CLOSED},
    {"left", NEAP_E_CLOSED},
    {"not joined", NEAP_E_NOT_JOINED},
    {"not a member", NEAP_E_NOT_A_MEMBER},
    {"too big", NEAP_E_TOO_BIG},
    {"would block", NEAP_E_WOULD_BLOCK},
    {"refused", NEAP_E_REFUSED},
  };
  for (size_t i = 0; text && i < sizeof codes / sizeof *codes; i++)
    if (!strcmp(codes[i].text, text)) return codes[i].code;
  return text && *text ? NEAP_E_REFUSED : 0;
}

/* ---- Callbacks ---- */

static void dispatch_message(struct neap_member *m, lua_State *L)
{
  struct neap_message message = {.from = lua_tostring(L, 3), .to = lua_tostring(L, 4)};
  message.body = lua_tolstring(L, 5, &message.len);
  message.oob = lua_toboolean(L, 6);
  if (m->on.message) m->on.message(m, &message, m->context);
}

static void dispatch_view(struct neap_member *m, lua_State *L)
{
  const char *names[MAX_VIEW_SIZE];
  unsigned count = 0;
  for (; count < MAX_VIEW_SIZE; count++) {
    lua_rawgeti(L, 4, (int)count + 1);
    names[count] = lua_tostring(L, -1); /* The table keeps the string alive. */
    lua_pop(L, 1);
    if (!names[count]) break;
  }
  if (m->on.view) m->on.view(m, lua_tostring(L, 3), names, count, m->context);
}

static void member_free(struct neap_member *m)
{
  struct neap_member **link = &m->neap->members;
  while (*link != m) link = &(*link)->next;
  *link = m->next;
  free(m);
}

/* notify(id, callback_name, ...): called by embed.lua to run a callback of a member. */
static int notify(lua_State *L)
{
  struct neap *neap = lua_touserdata(L, lua_upvalueindex(1));
  int id = (int)lua_tointeger(L, 1);
  const char *callback = lua_tostring(L, 2);
  struct neap_member *m = neap->members;
  while (m && m->id != id) m = m->next;
  if (!m || !callback) return 0;
  if (!strcmp(callback, "message")) {
    dispatch_message(m, L);
  } else if (!strcmp(callback, "view")) {
    dispatch_view(m, L);
  } else if (!strcmp(callback, "writable")) {
    if (m->on.writable) m->on.writable(m, m->context);
  } else if (!strcmp(callback, "done")) {
    if (m->on.done)
      m->on.done(
        m, (int)lua_tointeger(L, 3), status_of(lua_tostring(L, 4)), lua_tostring(L, 5), m->context);
  } else if (!strcmp(callback, "closed")) {
    if (m->on.closed) m->on.closed(m, lua_tostring(L, 3), m->context);
    member_free(m);
  }
  return 0;
}

/* ---- Instances and members ---- */

static int set_paths(lua_State *L)
{
  const char *lib = getenv("NEAP_LIB"), *root = getenv("NEAP_ROOT");
  lib = lib ? lib : NEAP_DEFAULT_LIB;
  root = root ? root : NEAP_DEFAULT_ROOT;
  lua_getglobal(L, "package");
  lua_pushfstring(L, "%s/lua/?.lua;%s/lua/?/init.lua", root, root);
  lua_setfield(L, -2, "path");
  /* Keep the default package.cpath as a suffix; it is needed to find LuaFileSystem. */
  lua_getfield(L, -1, "cpath");
  lua_pushfstring(L, "%s/?.so;%s", lib, lua_tostring(L, -1));
  lua_setfield(L, -3, "cpath");
  lua_pop(L, 2);
  return 0;
}

struct neap *neap_new(void)
{
  /* core.so is not linked against LuaJIT and resolves its symbols in the global scope. Make them
   * global, in case the application loaded libneap with RTLD_LOCAL. */
  Dl_info luajit;
  if (dladdr((void *)luaL_newstate, &luajit)) dlopen(luajit.dli_fname, RTLD_NOW | RTLD_GLOBAL);
  struct neap *neap = calloc(1, sizeof *neap);
  lua_State *L = neap ? luaL_newstate() : NULL;
  if (!L) {
    snprintf(last_error, sizeof last_error, "neap_new: out of memory");
    free(neap);
    return NULL;
  }
  neap->L = L;
  luaL_openlibs(L);
  set_paths(L);
  lua_getglobal(L, "require");
  lua_pushliteral(L, "neap.embed");
  if (lua_pcall(L, 1, 1, 0) == 0) {
    lua_setfield(L, LUA_REGISTRYINDEX, "neap.embed");
    push_function(L, "start");
    lua_pushlightuserdata(L, neap);
    lua_pushcclosure(L, notify, 1);
    if (lua_pcall(L, 1, 0, 0) == 0) return neap;
  }
  save_error(L);
  lua_close(L);
  free(neap);
  return NULL;
}

void neap_free(struct neap *neap)
{
  if (!neap) return;
  push_function(neap->L, "finish");
  if (lua_pcall(neap->L, 0, 0, 0)) save_error(neap->L);
  lua_close(neap->L);
  while (neap->members) member_free(neap->members);
  free(neap);
}

/* Calls, with lua_pcall, the function that push_function() pushed. Returns 0 and leaves `results`
 * values on the Lua stack. If the function raises an error, saves the message for neap_last_error()
 * and returns NEAP_E_INVALID. */
static int call(lua_State *L, int arguments, int results)
{
  if (lua_pcall(L, arguments, results, 0) == 0) return 0;
  int code = save_error(L);
  lua_pop(L, 1);
  return code;
}

struct neap_member *neap_join(struct neap *neap, const char *group, const char *stack,
  const char *name, const struct neap_callbacks *on, void *context)
{
  lua_State *L = neap->L;
  struct neap_member *m = calloc(1, sizeof *m);
  if (!m) {
    snprintf(last_error, sizeof last_error, "neap_join: out of memory");
    return NULL;
  }
  *m = (struct neap_member){.neap = neap, .context = context, .id = ++neap->next_id};
  if (on) m->on = *on;
  m->next = neap->members;
  neap->members = m;
  push_function(L, "join");
  lua_pushinteger(L, m->id);
  lua_pushstring(L, group);
  lua_pushstring(L, stack);
  lua_pushstring(L, name);
  int code = call(L, 4, 2);
  if (code == 0) {
    bool joined = lua_toboolean(L, -2);
    if (!joined) save_error(L);
    lua_pop(L, 2);
    if (joined) return m;
  }
  member_free(m);
  return NULL;
}

/* Pops the results of a Lua function that returns either a number or `nil, error name, detail`.
 * Returns the number, or the NEAP_E_* code for the error name. A negative `code` means that the Lua
 * call itself failed; then nothing is popped and `code` is returned. */
static int pop_request_result(lua_State *L, int code)
{
  if (code < 0) return code;
  if (lua_isnumber(L, -3)) {
    code = (int)lua_tointeger(L, -3);
  } else {
    code = status_of(lua_tostring(L, -2));
    snprintf(last_error, sizeof last_error, "%s",
      lua_isstring(L, -1) ? lua_tostring(L, -1) : lua_tostring(L, -2));
  }
  lua_pop(L, 3);
  return code;
}

int neap_send(struct neap_member *m, const char *to, const void *body, size_t len, unsigned flags)
{
  lua_State *L = m->neap->L;
  push_function(L, "send");
  lua_pushinteger(L, m->id);
  lua_pushstring(L, to);
  if (body)
    lua_pushlstring(L, body, len);
  else
    lua_pushnil(L);
  lua_pushinteger(L, (lua_Integer)flags);
  return pop_request_result(L, call(L, 4, 3));
}

int neap_set(struct neap_member *m, const char *attribute, const char *value)
{
  push_function(m->neap->L, "set");
  lua_pushinteger(m->neap->L, m->id);
  lua_pushstring(m->neap->L, attribute);
  lua_pushstring(m->neap->L, value);
  return call(m->neap->L, 3, 0);
}

int neap_set_all(struct neap_member *m, const char *attribute, const char *value)
{
  push_function(m->neap->L, "set_all");
  lua_pushinteger(m->neap->L, m->id);
  lua_pushstring(m->neap->L, attribute);
  lua_pushstring(m->neap->L, value);
  return pop_request_result(m->neap->L, call(m->neap->L, 3, 3));
}

int neap_get(struct neap_member *m, const char *attribute, char *value, size_t size)
{
  lua_State *L = m->neap->L;
  push_function(L, "get");
  lua_pushinteger(L, m->id);
  lua_pushstring(L, attribute);
  int code = call(L, 2, 1);
  if (code < 0) return code;
  snprintf(value, size, "%s", lua_tostring(L, -1));
  lua_pop(L, 1);
  return 0;
}

static void call_member(struct neap_member *m, const char *name)
{
  push_function(m->neap->L, name);
  lua_pushinteger(m->neap->L, m->id);
  call(m->neap->L, 1, 0);
}

void neap_leave(struct neap_member *m)
{
  call_member(m, "leave");
}

void neap_close(struct neap_member *m)
{
  call_member(m, "close");
}

/* ---- Event loop ---- */

static int call_for_integer(struct neap *neap, const char *name)
{
  push_function(neap->L, name);
  int code = call(neap->L, 0, 1);
  if (code < 0) return code;
  code = (int)lua_tointeger(neap->L, -1);
  lua_pop(neap->L, 1);
  return code;
}

int neap_step(struct neap *neap, int timeout_ms)
{
  push_function(neap->L, "step");
  lua_pushinteger(neap->L, timeout_ms);
  int code = call(neap->L, 1, 1);
  if (code < 0) return code;
  code = lua_toboolean(neap->L, -1);
  lua_pop(neap->L, 1);
  return code;
}

int neap_fd(struct neap *neap)
{
  return call_for_integer(neap, "fd");
}

int neap_wait(struct neap *neap)
{
  return call_for_integer(neap, "wait");
}
