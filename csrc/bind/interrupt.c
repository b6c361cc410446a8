/* Runs REPL input under a guard that handles Ctrl-C and limits time and memory.
 *
 * On SIGINT or a timeout, a Lua count hook raises the error "interrupted" at every instruction
 * until the guarded function returns, so an inner pcall cannot keep it running. To keep Neap's own
 * state consistent, the hook raises only in user code that runs in a coroutine or a layer; the REPL
 * evaluates its input in a coroutine. A running core.step also stops and raises the error.
 *
 * JIT-compiled code does not run hooks, so the caller must turn the compiler off. */

#include "bind/bind.h"
#include "real/real.h"

#include <signal.h>
#include <string.h>

/* Maximum growth of the Lua heap, in bytes, while one REPL input runs. The value is a guess. */
#define MAX_HEAP_GROWTH ((ptrdiff_t)256 << 20)

/* After SIGINT, Lua code runs for another INTERRUPT_DELAY instructions before it is aborted. The
 * time limit for REPL input is checked every DEADLINE_CHECK_INTERVAL instructions. */
enum { INTERRUPT_DELAY = 1000, DEADLINE_CHECK_INTERVAL = 10000 };

/* Number of Lua instructions that layers may still run after Ctrl-C or a timeout. This lets a
 * handler finish, because an error inside a layer stops its protocol stack for good. A guess. */
enum { LAYER_GRACE = 500000 };

static _Thread_local struct guard {
  lua_State *L; /* The caller of core.guard_call, or NULL outside a guarded call. */
  struct neap_world *world;
  volatile sig_atomic_t stopped;
  /* True if the running Lua code is being aborted because of its time limit, not because of
   * SIGINT. */
  bool timed_out;
  uint64_t deadline;
  /* Number of Lua instructions that layers have run since Ctrl-C or the timeout. A layer's handler
   * is aborted once this reaches LAYER_GRACE. */
  uint32_t grace_used;
  lua_Alloc alloc; /* The original allocator of the Lua state. */
  void *alloc_data;
  ptrdiff_t heap_growth;
} guard;

/* The guard that SIGINT stops. The handler may run on another thread. */
static struct guard *interruptible;

/* Tests whether `source` starts with the string that base/errors.lua has put into the registry. */
static bool has_prefix(lua_State *L, const char *source, const char *registry_key)
{
  lua_getfield(L, LUA_REGISTRYINDEX, registry_key);
  const char *prefix = lua_tostring(L, -1);
  bool matches = prefix && strncmp(source, prefix, strlen(prefix)) == 0;
  lua_pop(L, 1);
  return matches;
}

bool neap_bind_is_user_code(lua_State *L, lua_Debug *ar)
{
  if (!lua_getinfo(L, "S", ar)) return false;
  return !has_prefix(L, ar->source, "neap.source_prefix") ||
         has_prefix(L, ar->source, "neap.layers_prefix");
}

static void stop_hook(lua_State *L, lua_Debug *ar)
{
  if (!guard.L) {
    lua_sethook(L, NULL, 0, 0);
    return;
  }
  lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  if (neap_bind_in_layer && guard.grace_used < LAYER_GRACE) {
    guard.grace_used++;
    return;
  }
  if ((L != guard.L || neap_bind_in_layer) && neap_bind_is_user_code(L, ar))
    luaL_error(L, "interrupted");
}

static void stop(struct guard *g, bool timed_out)
{
  g->stopped = 1;
  g->timed_out = timed_out;
  if (g->world) g->world->halt = true;
  lua_sethook(g->L, stop_hook, LUA_MASKCOUNT, timed_out ? 1 : INTERRUPT_DELAY);
}

static void time_hook(lua_State *L, lua_Debug *ar)
{
  if (neap_real_clock() >= guard.deadline) stop(&guard, true);
}

static void on_interrupt(int signum)
{
  if (interruptible->L) stop(interruptible, false);
}

static void *limited_alloc(void *alloc_data, void *block, size_t before, size_t after)
{
  ptrdiff_t growth = (ptrdiff_t)after - (ptrdiff_t)before;
  if (growth > 0 && guard.heap_growth + growth > MAX_HEAP_GROWTH) return NULL;
  void *result = guard.alloc(guard.alloc_data, block, before, after);
  if (result || !after)
    /* The total can become negative if memory allocated before core.guard_call is freed. */
    guard.heap_growth += growth;
  return result;
}

static void begin_guard(lua_State *L, struct neap_bind *bind, lua_Number seconds)
{
  struct guard outer = guard;
  guard = (struct guard){.L = L,
    .world = bind ? bind->world : NULL,
    .alloc = outer.alloc,
    .alloc_data = outer.alloc_data,
    .heap_growth = outer.heap_growth};
  if (!outer.L) {
    guard.alloc = lua_getallocf(L, &guard.alloc_data);
    lua_setallocf(L, limited_alloc, NULL);
  }
  if (seconds <= 0) return;
  guard.deadline = neap_real_clock() + (uint64_t)(seconds * 1e9);
  lua_sethook(L, time_hook, LUA_MASKCOUNT, DEADLINE_CHECK_INTERVAL);
}

static void end_guard(lua_State *L, struct neap_bind *bind, const struct guard *outer)
{
  lua_sethook(L, NULL, 0, 0);
  if (bind && bind->world) bind->world->halt = false;
  if (!outer->L) lua_setallocf(L, guard.alloc, guard.alloc_data);
  guard = *outer;
}

/* core.guard_call(world?, seconds, f, ...) -> ok, cause, ...
 * Calls f like pcall. `cause` is false, "interrupted" or "timeout", and is followed by the results
 * of f or its error. `seconds` is the time limit, or 0 for none.
 *
 * Only a call without a time limit catches SIGINT. Attached sessions have a limit, and the signals
 * of their process belong to the application. */
static int guard_call(lua_State *L)
{
  struct sigaction interrupt = {.sa_handler = on_interrupt}, before;
  struct guard outer = guard;
  struct neap_bind *bind = lua_isnil(L, 1) ? NULL : luaL_checkudata(L, 1, "neap.world");
  lua_Number seconds = luaL_checknumber(L, 2);
  luaL_checktype(L, 3, LUA_TFUNCTION);
  sigemptyset(&interrupt.sa_mask);
  begin_guard(L, bind, seconds);
  bool catches_sigint = seconds <= 0;
  if (catches_sigint) {
    interruptible = &guard;
    sigaction(SIGINT, &interrupt, &before);
  }
  int code = lua_pcall(L, lua_gettop(L) - 3, LUA_MULTRET, 0);
  if (catches_sigint) sigaction(SIGINT, &before, NULL);
  bool stopped = guard.stopped, timed_out = guard.timed_out;
  end_guard(L, bind, &outer);
  lua_pushboolean(L, code == 0);
  lua_insert(L, 3);
  if (stopped)
    lua_pushstring(L, timed_out ? "timeout" : "interrupted");
  else
    lua_pushboolean(L, 0);
  lua_insert(L, 4);
  return lua_gettop(L) - 2;
}

/* core.guard_interrupted() -> boolean
 * Returns true if Ctrl-C or a timeout is aborting core.guard_call or core.watchdog_call. */
static int guard_interrupted(lua_State *L)
{
  lua_pushboolean(L, (guard.L && guard.stopped) || neap_bind_watchdog_is_aborting());
  return 1;
}

/* core.guard_active() -> boolean: true while core.guard_call is running a function. */
static int guard_active(lua_State *L)
{
  lua_pushboolean(L, guard.L != NULL);
  return 1;
}

/* core.guard_restore_hook()
 * Reinstalls the debug hook that core.guard_call uses for Ctrl-C and timeouts, after other code has
 * replaced it. */
static int guard_restore_hook(lua_State *L)
{
  if (guard.L && guard.stopped)
    lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  else if (guard.L && guard.deadline)
    lua_sethook(L, time_hook, LUA_MASKCOUNT, DEADLINE_CHECK_INTERVAL);
  return 0;
}

/* core.current_thread() -> thread: like coroutine.running, but also returns the main thread. */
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
