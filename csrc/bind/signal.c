/* Catches SIGTERM and SIGINT so that lua/neap/runtime/loop.lua can shut down gracefully.
 *
 * A signal is recorded and wakes the event loop through an eventfd. Only a repeated SIGINT cuts a
 * shutdown short. It ends the process from within the handler, even if Lua is busy or blocked.
 *
 * SIGHUP asks for the stack files to be applied again. If it means that the process's terminal has
 * gone, it keeps its usual effect until a shutdown has begun.
 *
 * SIGPIPE is caught too, so that a write to a closed socket fails with EPIPE. A handler is used
 * instead of SIG_IGN because child processes do not inherit it. Lua's `print` ignores errors, so
 * a write to a standard stream without a reader starts a shutdown: `neap run x.lua | head` ends. */

#include "bind/bind.h"
#include "real/real.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

/* timeout(1) signals its child and then its process group, so the child gets the signal twice. Two
 * SIGINTs within this time count as one. A guess: faster than a person presses Ctrl-C. */
#define DUPLICATE_WINDOW NEAP_MS(100)

/* A program that never returns to the event loop cannot shut down. If it has written to a lost
 * reader for this long, SIGPIPE ends it. A guess: longer than any callback should block. */
#define MAX_BLOCKED_TIME NEAP_S(3)

static const int SIGNALS[] = {SIGTERM, SIGINT};
enum { SIGNAL_COUNT = sizeof SIGNALS / sizeof *SIGNALS };

static struct sigaction saved[SIGNAL_COUNT];
static _Atomic pid_t catching_pid;      /* The process that has installed the handlers, or 0. */
static _Atomic uint64_t interrupted_at; /* The time of the first SIGINT, or 0. */
static _Atomic uint64_t sigpipe_at;     /* Of the first SIGPIPE that the loop has not seen, or 0. */
static _Atomic bool is_terminated;      /* A SIGTERM has arrived. */
static _Atomic bool has_lost_reader;    /* That has started the shutdown. */
static _Atomic bool is_stopping;        /* See neap_bind_signal_set_stopping(). */
static volatile sig_atomic_t hangup;    /* A SIGHUP has not been taken yet. */
static struct sigaction saved_hangup;
static int terminal_fd;  /* A standard descriptor that was a terminal at the start, or -1. */
static int wake_fd = -1; /* Never closed, because a handler may be running on another thread. */

/* Ends the process with the default action of a signal. */
static void die(int number)
{
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, number);
  signal(number, SIG_DFL);
  pthread_sigmask(SIG_UNBLOCK, &set, NULL);
  raise(number);
  _exit(128 + number); /* The first process of a container is immune to default actions. */
}

static bool has_shutdown_begun(void)
{
  return interrupted_at || is_terminated || has_lost_reader || is_stopping;
}

static void on_signal(int number)
{
  int error = errno;
  uint64_t now = neap_real_clock();
  if (catching_pid != getpid()) die(number); /* A forked child has nothing to shut down. */
  if (number == SIGTERM)
    is_terminated = true;
  else if (!interrupted_at)
    interrupted_at = now;
  else if (now >= interrupted_at + DUPLICATE_WINDOW)
    die(number);
  eventfd_write(wake_fd, 1);
  errno = error;
}

static void on_hangup(int number)
{
  int error = errno;
  struct pollfd terminal = {.fd = terminal_fd};
  bool is_hung_up = poll(&terminal, 1, 0) > 0 && terminal.revents & POLLHUP;
  if (is_hung_up && saved_hangup.sa_handler == SIG_DFL && !has_shutdown_begun()) die(number);
  hangup = true;
  eventfd_write(wake_fd, 1);
  errno = error;
}

/* Catches SIGHUP, unless the program has a handler of its own. */
static void catch_hangup(void)
{
  for (terminal_fd = STDERR_FILENO; terminal_fd >= 0 && !isatty(terminal_fd);) terminal_fd--;
  sigaction(SIGHUP, NULL, &saved_hangup);
  if (saved_hangup.sa_handler != SIG_DFL && saved_hangup.sa_handler != SIG_IGN) return;
  sigaction(SIGHUP, &(struct sigaction){.sa_handler = on_hangup, .sa_flags = SA_RESTART}, NULL);
}

/* Tests whether a write to `stream` has failed, and its reader has gone. SIGPIPE does not say which
 * write has raised it, and a service that never prints must survive a closed socket. */
static bool is_broken(FILE *stream, int fd)
{
  struct pollfd output = {.fd = fd};
  return ferror_unlocked(stream) && poll(&output, 1, 0) > 0 && output.revents & (POLLERR | POLLHUP);
}

static bool must_stop_for_reader(void)
{
  if (has_shutdown_begun()) return false;
  return is_broken(stdout, STDOUT_FILENO) || is_broken(stderr, STDERR_FILENO);
}

/* The stream's error flag is set only after this handler has returned, so the loop examines it. */
static void on_sigpipe(int number)
{
  int error = errno;
  uint64_t now = neap_real_clock(), since = sigpipe_at;
  if (!since) {
    sigpipe_at = now;
    eventfd_write(wake_fd, 1);
  } else if (now >= since + MAX_BLOCKED_TIME && must_stop_for_reader()) {
    die(number);
  }
  errno = error;
}

/* Sets the handler of SIGPIPE to `to` if it is `from`. Any other is the program's own choice. */
static void replace_sigpipe_handler(void (*from)(int), void (*to)(int))
{
  struct sigaction installed;
  sigaction(SIGPIPE, NULL, &installed);
  if (installed.sa_handler != from) return;
  sigaction(SIGPIPE, &(struct sigaction){.sa_handler = to, .sa_flags = SA_RESTART}, NULL);
}

static void on_wake(void *context, int fd)
{
  eventfd_t count;
  eventfd_read(fd, &count);
}

/* core.signal_catch(world)
 * Installs the handlers. A signal then makes core.step return. Raises on failure. */
static int signal_catch(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  if (wake_fd < 0) wake_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
  struct neap_watch *watch = wake_fd < 0 ? NULL : neap_real_watch(world, wake_fd, on_wake, NULL);
  if (!watch) return luaL_error(L, "cannot watch for signals: %s", strerror(errno));
  neap_real_watch_set_background(watch);
  struct sigaction action = {.sa_handler = on_signal, .sa_flags = SA_RESTART};
  sigfillset(&action.sa_mask);
  interrupted_at = sigpipe_at = 0;
  is_terminated = has_lost_reader = is_stopping = false;
  catching_pid = getpid();
  for (int i = 0; i < SIGNAL_COUNT; i++) sigaction(SIGNALS[i], &action, &saved[i]);
  replace_sigpipe_handler(SIG_DFL, on_sigpipe);
  catch_hangup();
  return 0;
}

/* Restores the previous handlers, except where the program has installed its own since. */
NEAP_EXPORT void neap_bind_signal_release(void)
{
  struct sigaction installed;
  sigaction(SIGHUP, NULL, &installed);
  if (installed.sa_handler == on_hangup) sigaction(SIGHUP, &saved_hangup, NULL);
  for (int i = 0; i < SIGNAL_COUNT; i++) {
    sigaction(SIGNALS[i], NULL, &installed);
    if (installed.sa_handler == on_signal) sigaction(SIGNALS[i], &saved[i], NULL);
  }
  replace_sigpipe_handler(on_sigpipe, SIG_DFL);
  catching_pid = 0;
}

/* Returns the signal that has asked for a shutdown since core.signal_catch, or 0. Of several, it is
 * the first of SIGINT, SIGTERM and SIGPIPE, because each can be a consequence of those before it.
 * Call it in each iteration of the event loop. */
NEAP_EXPORT int neap_bind_signal_caught(void)
{
  if (sigpipe_at) {
    sigpipe_at = 0;
    if (must_stop_for_reader()) has_lost_reader = true;
  }
  if (interrupted_at) return SIGINT;
  if (is_terminated) return SIGTERM;
  return has_lost_reader ? SIGPIPE : 0;
}

/* Declares whether all runs are shutting down, for whatever reason. Writes then only fail. */
NEAP_EXPORT void neap_bind_signal_set_stopping(bool value)
{
  is_stopping = value;
}

/* Returns true if a SIGHUP has arrived since the last call. */
NEAP_EXPORT bool neap_bind_signal_take_hangup(void)
{
  if (!hangup) return false;
  hangup = false;
  return true;
}

/* Flushes stdio buffers and lets a signal end the process. */
NEAP_EXPORT void neap_bind_signal_die(int number)
{
  fflush(NULL);
  die(number);
}

const luaL_Reg neap_bind_signal_functions[] = {
  {"signal_catch", signal_catch},
  {NULL, NULL},
};
