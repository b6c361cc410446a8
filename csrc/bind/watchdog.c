/* Ends a scenario's run when its virtual time stands still or crawls, or on Ctrl-C.
 *
 * A timer on the thread's CPU clock ticks, and its signal handler checks that the simulation makes
 * progress. If it does not, the run ends in up to three stages:
 *
 *   1. The handler installs a debug hook. At the next instruction of user code, the hook records
 *      that place as the endless loop, and from then on raises an error at every such instruction.
 *   2. If no user code has run after BLAME_TICKS, the handler halts the simulator without a place.
 *   3. If the run still has not ended after FATAL_TICKS, the loop is in C, and the process aborts.
 *
 * Compiled code runs no hooks. The REPL's guard (interrupt.c) turns the compiler off, but a search
 * would then take up to 1.8 times as long, so the watchdog is a separate mechanism. While LuaJIT's
 * profiler is on, compiled code returns to the interpreter after each SIGPROF. The caller
 * therefore starts a profiler whose own timer never fires, and the handler raises that signal. */

#include "bind/bind.h"

#include <errno.h>
#include <fcntl.h>
#include <luajit.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#ifndef sigev_notify_thread_id /* Older versions of glibc lack this name. */
#define sigev_notify_thread_id _sigev_un._tid
#endif

constexpr int TICKS_PER_SECOND = 20;

enum {
  /* The delays of stages 2 and 3, counted from the start of stage 1. */
  BLAME_TICKS = TICKS_PER_SECOND,
  FATAL_TICKS = 10 * TICKS_PER_SECOND,
  /* A loop or a message storm can fill the memory before the time limit is reached. A run therefore
   * also ends if the process grows by this much within one period of virtual time. */
  MAX_GROWTH_BYTES = 1 << 30,
  GROWTH_PERIOD_NS = 100000000,
};

static thread_local volatile struct watchdog {
  lua_State *L;             /* The caller of core.watchdog_call, or NULL. */
  struct neap_world *world; /* Borrowed; may be NULL. */
  const char *last_words;   /* Borrowed; printed before the process aborts. */
  const char *cause;        /* Why the run must end, or NULL. */
  uint64_t now, steps;      /* The world's fields of these names, at the previous tick. */
  int64_t load_ns;          /* Likewise. */
  long ticks;               /* Since the last progress, or since `cause` was set. */
  long max_ticks;           /* The limit on ticks without progress. */
  uint64_t period;          /* The number of the current GROWTH_PERIOD_NS. */
  long resident_bytes;      /* The size of the process at the first tick of that period. */
  bool is_paused;           /* The limits do not apply for now. */
  bool is_stepping;         /* The simulator took a step between the last two ticks. */
  bool is_aborting;         /* The search for the loop is over, and the run is being ended. */
  bool has_place;           /* The hook has stored the place of the loop in the Lua registry. */
  bool is_interpreting;     /* The hook has turned the compiler off. */
} dog;

static long resident_bytes(void)
{
  char text[64] = "";
  int fd = open("/proc/self/statm", O_RDONLY | O_CLOEXEC);
  if (fd < 0) return 0;
  const char *pages = read(fd, text, sizeof text - 1) > 0 ? strchr(text, ' ') : NULL;
  close(fd);
  return pages ? atol(pages) * getpagesize() : 0;
}

static void abort_run(void)
{
  dog.is_aborting = true;
  if (dog.world) dog.world->halt = true;
}

static void stop_hook(lua_State *L, lua_Debug *ar)
{
  if (!dog.is_interpreting) {
    dog.is_interpreting = true;
    luaJIT_setmode(L, 0, LUAJIT_MODE_ENGINE | LUAJIT_MODE_OFF);
    luaJIT_setmode(L, 0, LUAJIT_MODE_ENGINE | LUAJIT_MODE_FLUSH);
  }
  if (!neap_bind_is_user_code(L, ar) || !lua_getinfo(L, "l", ar) || ar->currentline <= 0) return;
  if (!dog.is_aborting) {
    /* If the simulator keeps taking steps, a layer or a coroutine is creating the work. User code
     * on the main thread is then a condition that is tested between steps, and is not to blame. */
    if (dog.is_stepping && L == dog.L && !neap_bind_in_layer) return;
    lua_pushfstring(L, "%s:%d", ar->short_src, ar->currentline);
    lua_setfield(L, LUA_REGISTRYINDEX, "neap.loop_place");
    lua_getfield(L, LUA_REGISTRYINDEX, "neap.traceback");
    lua_pushliteral(L, "");
    lua_pcall(L, 1, 1, 0);
    lua_setfield(L, LUA_REGISTRYINDEX, "neap.loop_traceback");
    dog.has_place = true;
    abort_run();
  }
  luaL_error(L, "the run was stopped");
}

static void stop(const char *cause)
{
  if (!dog.cause) dog.ticks = 0;
  dog.cause = cause;
  lua_sethook(dog.L, stop_hook, LUA_MASKCOUNT, 1);
  raise(SIGPROF);
}

static void check_progress(void)
{
  struct neap_world *world = dog.world;
  if (world) {
    /* A busy wait advances virtual time too, but in such tiny steps that load_ns grows faster. That
     * is not progress. A negative count of ticks is an extension of the limit, which is kept. */
    int64_t elapsed = (int64_t)(world->now - dog.now);
    if (dog.ticks > 0 && elapsed > 0 && elapsed > world->load_ns - dog.load_ns) dog.ticks = 0;
    dog.is_stepping = world->steps != dog.steps;
    dog.now = world->now;
    dog.steps = world->steps;
    dog.load_ns = world->load_ns;
  }
  uint64_t period = dog.now / GROWTH_PERIOD_NS + 1;
  if (dog.is_paused) dog.ticks = 0;
  if (dog.is_paused || period != dog.period) dog.resident_bytes = resident_bytes();
  dog.period = period;
  if (dog.ticks >= dog.max_ticks)
    stop("time");
  else if (resident_bytes() - dog.resident_bytes > MAX_GROWTH_BYTES)
    stop("memory");
}

static void on_signal(int signum)
{
  if (!dog.L) return;
  int saved_errno = errno;
  dog.ticks++;
  if (signum == SIGINT) {
    abort_run();
    stop("interrupted");
  } else if (!dog.cause) {
    check_progress();
  } else if (dog.ticks < FATAL_TICKS) {
    if (dog.ticks >= BLAME_TICKS) abort_run();
    stop(dog.cause); /* Other code may have replaced the hook. */
  } else {
    (void)!write(STDERR_FILENO, dog.last_words, strlen(dog.last_words));
    abort();
  }
  errno = saved_errno;
}

bool neap_bind_watchdog_is_aborting(void)
{
  return dog.is_aborting;
}

void neap_bind_watchdog_forget(const struct neap_world *world)
{
  if (dog.world != world) return;
  dog.world = NULL;
  dog.is_paused = dog.is_stepping = false;
}

/* core.watchdog_call(seconds, last_words, f) -> error, cause?, place?, traceback?
 * Calls f, and stops it after `seconds` of CPU time without progress. `error` is f's error or nil.
 * If f was stopped, `cause` is "time", "memory" or "interrupted", and the compiler is left off. If
 * C code does not return, the process prints `last_words` and aborts.
 *
 * LuaJIT's profiler must be running, and f must not call this function again. */
static int watchdog_call(lua_State *L)
{
  struct watchdog start = {.L = L,
    .max_ticks = (long)(luaL_checknumber(L, 1) * TICKS_PER_SECOND),
    .last_words = luaL_checkstring(L, 2)};
  struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGVTALRM};
  event.sigev_notify_thread_id = gettid();
  timer_t timer;
  if (timer_create(CLOCK_THREAD_CPUTIME_ID, &event, &timer) < 0)
    return luaL_error(L, "scenario: cannot create a CPU timer: %s", strerror(errno));
  lua_Hook hook = lua_gethook(L);
  int hook_mask = lua_gethookmask(L), hook_count = lua_gethookcount(L);
  dog = start;

  struct sigaction action = {.sa_handler = on_signal}, old_interrupt, old_alarm;
  sigfillset(&action.sa_mask);
  sigaction(SIGINT, NULL, &old_interrupt);
  if (old_interrupt.sa_handler != SIG_IGN) sigaction(SIGINT, &action, NULL);
  action.sa_flags = SA_RESTART;
  sigaction(SIGVTALRM, &action, &old_alarm);
  struct timespec tick = {.tv_nsec = NEAP_S(1) / TICKS_PER_SECOND};
  timer_settime(timer, 0, &(struct itimerspec){tick, tick}, NULL);
  if (lua_pcall(L, 0, 0, 0) == 0) lua_pushnil(L);
  timer_delete(timer);
  sigaction(SIGVTALRM, &old_alarm, NULL);
  sigaction(SIGINT, &old_interrupt, NULL);

  struct watchdog end = dog;
  dog = (struct watchdog){0};
  if (end.cause) lua_sethook(L, hook, hook_mask, hook_count);
  lua_pushstring(L, end.cause);
  if (!end.has_place) return 2;
  lua_getfield(L, LUA_REGISTRYINDEX, "neap.loop_place");
  lua_getfield(L, LUA_REGISTRYINDEX, "neap.loop_traceback");
  return 4;
}

/* core.watchdog_watch(world?, extra_seconds)
 * Names the simulation whose time must advance, and restarts the limit with `extra_seconds` more.
 * A negative number ends the run at the next instruction of user code. An infinite number pauses
 * the watchdog until the next call. */
static int watchdog_watch(lua_State *L)
{
  if (!dog.L) return 0;
  struct neap_bind *bind = lua_isnil(L, 1) ? NULL : luaL_checkudata(L, 1, "neap.world");
  dog.world = bind ? bind->world : NULL;
  if (dog.cause) return 0;
  lua_Number seconds = luaL_checknumber(L, 2);
  dog.is_paused = seconds > INT32_MAX;
  dog.ticks = dog.is_paused ? 0 : (long)(-seconds * TICKS_PER_SECOND);
  dog.is_stepping = false;
  if (!dog.world) dog.period = 0; /* Without virtual time, the limit on growth restarts too. */
  if (seconds < 0) stop("time");
  return 0;
}

/* core.is_profiling() -> boolean: true if SIGPROF has a handler. */
static int is_profiling(lua_State *L)
{
  struct sigaction action;
  sigaction(SIGPROF, NULL, &action);
  lua_pushboolean(L, action.sa_handler != SIG_DFL && action.sa_handler != SIG_IGN);
  return 1;
}

const luaL_Reg neap_bind_watchdog_functions[] = {
  {"is_profiling", is_profiling},
  {"watchdog_call", watchdog_call},
  {"watchdog_watch", watchdog_watch},
  {NULL, NULL},
};
