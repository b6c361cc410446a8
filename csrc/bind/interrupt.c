/* bind_guard: calls what was typed so that it can be stopped, and takes no more than there is.
 *
 *     guard_call(world, seconds, ours, f, ...)   as pcall, and behind its first result false, or
 *                                                why f was stopped: "interrupted", "timeout"
 *
 * ^C stops it, and so does a number of seconds, if it is not 0: a hook raises "interrupted" at each
 * instruction until f has returned, so no pcall in between keeps it alive.  It raises in code that
 * is not from files below `ours`, in coroutines and in layers: what Neap is in the middle of goes
 * on, and what was typed runs in a coroutine.  A step of the world comes back and raises as well.
 *
 * A hook is not looked at by compiled code: whoever calls this turns the compiler off.
 *
 * Memory is bounded meanwhile: what would take more than ROOM is told "not enough memory". */

#include "bind/bind.h"
#include "real/real.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>

#define ROOM ((ptrdiff_t)256 << 20)     /* A prompt shows, it does not compute. */
enum { PATIENCE = 1000, LOOK = 10000 }; /* instructions of Lua */

/* An error stops a layer's stack for good, so it gets as many as no honest turn needs (a guess). */
enum { LAYER_PATIENCE = 500000 };

static struct guard {
  lua_State *L; /* who called; NULL: nobody */
  struct neap_world *world;
  volatile sig_atomic_t stopped;
  bool late; /* it was time, not ^C */
  uint64_t deadline;
  uint32_t spared; /* instructions of layers since it was stopped */
  lua_Alloc alloc; /* the machine's own */
  void *memory;
  ptrdiff_t taken;
} guard;

static char ours[512]; /* what names of Neap's own files begin with */

bool neap_bind_is_user_code(lua_State *L, lua_Debug *ar)
{
  size_t len = strlen(ours);
  if (!lua_getinfo(L, "S", ar)) return false;
  return !len || strncmp(ar->source, ours, len) != 0 ||
         strncmp(ar->source + len, "layers/", 7) == 0;
}

static void stop_hook(lua_State *L, lua_Debug *ar)
{
  if (!guard.L) {
    lua_sethook(L, NULL, 0, 0);
    return;
  }
  lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  if (neap_bind_in_layer && guard.spared < LAYER_PATIENCE) {
    guard.spared++;
    return;
  }
  if ((L != guard.L || neap_bind_in_layer) && neap_bind_is_user_code(L, ar))
    luaL_error(L, "interrupted");
}

static void stop(lua_State *L, bool late)
{
  guard.stopped = 1;
  guard.late = late;
  if (guard.world) guard.world->halt = true;
  lua_sethook(L, stop_hook, LUA_MASKCOUNT, late ? 1 : PATIENCE);
}

static void time_hook(lua_State *L, lua_Debug *ar)
{
  (void)ar;
  if (neap_real_clock() >= guard.deadline) stop(L, true);
}

static void on_interrupt(int number)
{
  (void)number;
  if (guard.L) stop(guard.L, false);
}

static void *bounded(void *memory, void *block, size_t before, size_t after)
{
  (void)memory;
  ptrdiff_t more = (ptrdiff_t)after - (ptrdiff_t)before;
  if (more > 0 && guard.taken + more > ROOM) return NULL;
  void *got = guard.alloc(guard.memory, block, before, after);
  if (got || !after) guard.taken += more; /* Below 0: what was there before is freed. */
  return got;
}

static void guard_begins(lua_State *L, struct neap_bind *bind, lua_Number seconds)
{
  struct guard outer = guard;
  guard = (struct guard){.L = L,
    .world = bind ? bind->world : NULL,
    .alloc = outer.alloc,
    .memory = outer.memory,
    .taken = outer.taken};
  if (!outer.L) {
    guard.alloc = lua_getallocf(L, &guard.memory);
    lua_setallocf(L, bounded, NULL);
  }
  if (seconds <= 0) return;
  guard.deadline = neap_real_clock() + (uint64_t)(seconds * 1e9);
  lua_sethook(L, time_hook, LUA_MASKCOUNT, LOOK);
}

static void guard_ends(lua_State *L, struct neap_bind *bind, const struct guard *outer)
{
  lua_sethook(L, NULL, 0, 0);
  if (bind && bind->world) bind->world->halt = false;
  if (!outer->L) lua_setallocf(L, guard.alloc, guard.memory);
  guard = *outer;
}

static int guard_call(lua_State *L)
{
  struct sigaction interrupt = {.sa_handler = on_interrupt}, before;
  struct guard outer = guard;
  struct neap_bind *bind = lua_isnil(L, 1) ? NULL : luaL_checkudata(L, 1, "neap.world");
  lua_Number seconds = luaL_checknumber(L, 2);
  snprintf(ours, sizeof ours, "%s", luaL_checkstring(L, 3));
  luaL_checktype(L, 4, LUA_TFUNCTION);
  sigemptyset(&interrupt.sa_mask);
  guard_begins(L, bind, seconds);
  sigaction(SIGINT, &interrupt, &before);
  int code = lua_pcall(L, lua_gettop(L) - 4, LUA_MULTRET, 0);
  sigaction(SIGINT, &before, NULL);
  bool stopped = guard.stopped, late = guard.late;
  guard_ends(L, bind, &outer);
  lua_pushboolean(L, code == 0);
  lua_insert(L, 4);
  if (stopped)
    lua_pushstring(L, late ? "timeout" : "interrupted");
  else
    lua_pushboolean(L, 0);
  lua_insert(L, 5);
  return lua_gettop(L) - 3;
}

/* Whether it is being stopped right now. */
static int guard_interrupted(lua_State *L)
{
  lua_pushboolean(L, guard.L && guard.stopped);
  return 1;
}

/* Is this inside of a guarded call? */
static int guard_active(lua_State *L)
{
  lua_pushboolean(L, guard.L != NULL);
  return 1;
}

/* After somebody else's hook: the guard's own is set again, if it has one now. */
static int guard_restore_hook(lua_State *L)
{
  if (guard.L && guard.stopped)
    lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  else if (guard.L && guard.deadline)
    lua_sethook(L, time_hook, LUA_MASKCOUNT, LOOK);
  return 0;
}

/* The coroutine that runs, also where Lua has no name for it. */
static int current_thread(lua_State *L)
{
  lua_pushthread(L);
  return 1;
}

const luaL_Reg neap_bind_guard_functions[] = {
  {"current_thread", current_thread},
  {"guard_restore_hook", guard_restore_hook},
  {"guard_active", guard_active},
  {"guard_call", guard_call},
  {"guard_interrupted", guard_interrupted},
  {NULL, NULL},
};
