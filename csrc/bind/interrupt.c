/* Aborts the Lua code that a REPL runs, after Ctrl-C or at a time limit.
 *
 * The guard is the state of core.guard_call, which runs a function with limits on time and memory.
 * Three events install stop_hook: Ctrl-C during such a call, the end of its time, and a Ctrl-C at
 * the prompt that the line editor does not get to handle. That debug hook raises the error
 * "interrupted" at every instruction, so a pcall inside a loop cannot keep the loop running.
 *
 * An error at an arbitrary instruction could leave Neap's state inconsistent. The hook therefore
 * raises only in user code, and only in a coroutine or a layer: the REPL evaluates input in a
 * coroutine, and needs its own thread to report the abort. A guarded core.step raises it too.
 * Under a time limit, it raises only in code that a session has compiled: a function of the program
 * runs to its end, even if the session has called it.
 *
 * JIT-compiled code does not run hooks, so the code to abort must not be compiled.
 *
 * A Lua state has one hook for all its coroutines. Three other modules set it, for other jobs:
 *   watchdog.c        finds the loop in a scenario, which must run with the compiler on
 *   stack/loader.lua  counts instructions, so that a stack file loads or fails alike on every host
 *   repl/session.lua  limits a typed handler, which may yield in the application's coroutine */

#include "bind/bind.h"
#include "real/real.h"

#include <signal.h>
#include <string.h>

/* Maximum growth of the Lua heap, in bytes, while one REPL input runs. The value is a guess. */
#define MAX_HEAP_GROWTH ((ptrdiff_t)256 << 20)

/* Numbers of Lua instructions. All are guesses. */
enum {
  DEADLINE_CHECK_INTERVAL = 10000,
  INTERRUPT_DELAY = 1000,   /* From Ctrl-C until a guarded call is aborted. */
  STUCK_THRESHOLD = 200000, /* From Ctrl-C at the prompt until a callback is aborted. */
  /* An error inside a layer stops its protocol stack for good. Layers may therefore run this much
   * longer than other code, so that a handler that is not in a loop can finish. */
  LAYER_GRACE = 500000,
};

static thread_local struct guard {
  lua_State *L;               /* The caller of core.guard_call, or NULL outside a guarded call. */
  struct neap_bind *bind;     /* Borrowed; has the world to halt. May be NULL. */
  const char *volatile cause; /* Why the call must end (see guard_call), or NULL. */
  uint64_t deadline;          /* A time of neap_real_clock, or 0 for no limit. */
  uint32_t grace_used;        /* Instructions that layers have run since `cause` was set. */
  bool has_raised;            /* stop_hook has raised its error. Also used at the prompt. */
  lua_Alloc alloc;            /* The original allocator of the Lua state. */
  void *alloc_data;
  ptrdiff_t heap_growth;
} guard;

/* The guard that SIGINT stops. The handler may run on another thread. */
static struct guard *interruptible;

/* The Lua thread that edits a line, while it has yet to notice a Ctrl-C. Otherwise NULL. */
static lua_State *volatile editor;

static void install_hook(lua_State *L);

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
  /* LuaJIT implements some functions, such as table.remove, in Lua. Neap's code calls them too. */
  if (ar->linedefined < 0) return false;
  return !has_prefix(L, ar->source, "neap.source_prefix") ||
         has_prefix(L, ar->source, "neap.layers_prefix");
}

/* Tests whether the running function has the environment of a REPL session (repl/session.lua). */
static bool is_session_code(lua_State *L, lua_Debug *ar)
{
  int top = lua_gettop(L);
  lua_getinfo(L, "f", ar);
  lua_getfenv(L, -1);
  bool is_own = luaL_getmetafield(L, -1, "is_repl_environment");
  lua_settop(L, top);
  return is_own;
}

/* Tests whether stop_hook may raise its error in the thread L. Uses up LAYER_GRACE. */
static bool may_abort(lua_State *L)
{
  if (!neap_bind_in_layer) return L != guard.L && L != editor;
  if (!guard.cause) return false; /* Ctrl-C at the prompt must not stop a protocol stack. */
  if (guard.grace_used == LAYER_GRACE) return true;
  guard.grace_used++;
  return false;
}

static void stop_hook(lua_State *L, lua_Debug *ar)
{
  if (!guard.cause && !editor) {
    install_hook(L);
    return;
  }
  lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  if (may_abort(L) && (guard.deadline ? is_session_code : neap_bind_is_user_code)(L, ar)) {
    guard.has_raised = true;
    luaL_error(L, "interrupted");
  } else if (guard.has_raised && !guard.cause) {
    /* At the prompt, the error has ended the stuck callback and reached Neap's code. Other
     * callbacks may run before the line editor does, and are aborted only if they are stuck too. */
    guard.has_raised = false;
    lua_sethook(L, stop_hook, LUA_MASKCOUNT, STUCK_THRESHOLD);
  }
}

/* Ends the guarded call after `delay` more instructions. May be called from a signal handler. */
static void stop(struct guard *g, const char *cause, int delay)
{
  g->cause = cause;
  if (g->bind && g->bind->world) g->bind->world->halt = true;
  lua_sethook(g->L, stop_hook, LUA_MASKCOUNT, delay);
}

static void time_hook(lua_State *L, lua_Debug *ar)
{
  if (neap_real_clock() >= guard.deadline) stop(&guard, "timeout", 1);
}

/* Installs the hook that the guard needs in its present state, which may be none. */
static void install_hook(lua_State *L)
{
  if (guard.cause)
    lua_sethook(L, stop_hook, LUA_MASKCOUNT, 1);
  else if (guard.deadline)
    lua_sethook(L, time_hook, LUA_MASKCOUNT, DEADLINE_CHECK_INTERVAL);
  else
    lua_sethook(L, NULL, 0, 0);
}

static void on_interrupt(int signum)
{
  if (interruptible->L) stop(interruptible, "interrupted", INTERRUPT_DELAY);
}

void neap_bind_interrupt_callbacks(lua_State *editing)
{
  editor = editing;
  if (editing) lua_sethook(editing, stop_hook, LUA_MASKCOUNT, STUCK_THRESHOLD);
}

static void *limited_alloc(void *alloc_data, void *block, size_t before, size_t after)
{
  ptrdiff_t growth = (ptrdiff_t)after - (ptrdiff_t)before;
  if (growth > 0 && guard.heap_growth + growth > MAX_HEAP_GROWTH) {
    /* A failure could hit the program's code, so an attached session is stopped instead. */
    if (!guard.deadline || growth > MAX_HEAP_GROWTH) return NULL;
    if (!guard.cause) stop(&guard, "memory", 1);
  }
  void *result = guard.alloc(guard.alloc_data, block, before, after);
  if (result || !after)
    /* The total can become negative if memory allocated before core.guard_call is freed. */
    guard.heap_growth += growth;
  return result;
}

static void begin_guard(lua_State *L, struct neap_bind *bind, lua_Number seconds)
{
  if (!guard.L) { /* A nested call shares the memory limit of the outermost one. */
    guard.alloc = lua_getallocf(L, &guard.alloc_data);
    lua_setallocf(L, limited_alloc, NULL);
  }
  guard.L = L;
  guard.bind = bind;
  guard.cause = NULL;
  guard.grace_used = 0;
  guard.deadline = seconds > 0 ? neap_real_clock() + (uint64_t)(seconds * 1e9) : 0;
  if (guard.deadline) install_hook(L);
}

static void end_guard(lua_State *L, const struct guard *outer)
{
  if (guard.bind && guard.bind->world) guard.bind->world->halt = false;
  if (!outer->L) lua_setallocf(L, guard.alloc, guard.alloc_data);
  guard = *outer;
  install_hook(L);
}

/* core.guard_call(world?, seconds, f, ...) -> ok, cause, ...
 * Calls f like pcall. `cause` is false, "interrupted", "timeout" or "memory", and is followed by
 * the results of f or its error. `seconds` is the time limit, or 0 for none.
 *
 * A time limit means that the input comes from a client that has attached to an application. The
 * signals of the process then belong to that application, so such a call does not catch SIGINT. */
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
  const char *cause = guard.cause;
  end_guard(L, &outer);
  lua_pushboolean(L, code == 0);
  lua_insert(L, 3);
  if (cause)
    lua_pushstring(L, cause);
  else
    lua_pushboolean(L, 0);
  lua_insert(L, 4);
  return lua_gettop(L) - 2;
}

/* core.guard_interrupted() -> boolean
 * Returns true if Ctrl-C or a timeout is aborting core.guard_call or core.watchdog_call. */
static int guard_interrupted(lua_State *L)
{
  lua_pushboolean(L, guard.cause || neap_bind_watchdog_is_aborting());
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
  install_hook(L);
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
