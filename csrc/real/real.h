/* The real world: CLOCK_MONOTONIC and Linux UDP sockets on a single-threaded libuv loop.
 *
 * The `step` method runs the loop until the application has work or the deadline passes:
 *
 *     read sockets -> fire timers -> run ready stacks -> work for the application?
 *          ^                                               | yes: return
 *          +-----------------------------------------------+ no:  block if idle
 *
 * world->now is updated once per iteration. Other event sources, such as REPL input,
 * can be watched on the same loop; a step returns NEAP_STEP_WORK after calling a watcher. */

#ifndef NEAP_REAL_REAL_H
#define NEAP_REAL_REAL_H

#include "base/error.h"
#include "core/world.h"

#include <sys/types.h>

/* Opens /dev/null on each of the descriptors 0 to 2 that is closed. A socket or an epoll descriptor
 * would otherwise get that number: log output could go to it, and libuv aborts when it closes one.
 * Returns false and sets errno on failure. neap_real_new() calls this. */
bool neap_real_reserve_stdio(void);

/* Creates an event loop (a "world") that runs protocol stacks with real time and UDP sockets.
 * `seed` seeds its random generator. Free it with neap_world_free(). Returns NULL and sets `err` on
 * failure. */
struct neap_world *neap_real_new(uint64_t seed, struct neap_error *err);

/* Makes a new name for a member that has none. It differs at each start of the process. */
NEAP_EXPORT void neap_real_generate_name(struct neap_world *world, char name[NEAP_NAME_MAX]);

/* Increases in the child of each fork(). Comparing it is cheaper than calling getpid(). */
extern unsigned neap_real_fork_depth;

struct neap_watch;

/* Called from the event loop when a watched descriptor is readable. */
typedef void neap_real_ready(void *context, int fd);

/* Calls `ready` while `fd` is readable or at end of file. The caller keeps ownership of `fd`,
 * which becomes non-blocking unless it is a standard descriptor.
 * Returns a watcher that the world owns, or NULL on failure. */
struct neap_watch *neap_real_watch(
  struct neap_world *world, int fd, neap_real_ready *ready, void *context);

/* Makes the watcher of a socket wait until it is writable instead of readable, or the reverse. */
NEAP_EXPORT void neap_real_watch_set_writable(struct neap_watch *watch, bool writable);

/* Lets a step return NEAP_STEP_IDLE even though this watcher is open. */
void neap_real_watch_set_background(struct neap_watch *watch);

/* Stops and frees a watcher. May be called from the watcher's own callback. */
void neap_real_unwatch(struct neap_watch *watch);

/* Like read() on standard input, whether or not that is non-blocking. Fails with EAGAIN if a signal
 * ends the wait, or if there is no input and `may_block` is false. */
ssize_t neap_real_read_stdin(void *bytes, size_t size, bool may_block);

/* Returns CLOCK_MONOTONIC in nanoseconds. */
uint64_t neap_real_clock(void);

/* Returns CLOCK_BOOTTIME in nanoseconds, which also advances while the system is suspended. */
NEAP_EXPORT uint64_t neap_real_boot_clock(void);

/* Sets world->now to the current time. Call it before starting timers outside a step, because the
 * application may have been busy since the last one. Does nothing in a simulation. */
void neap_real_update_time(struct neap_world *world);

/* Returns a descriptor for embedding Neap in another event loop. When the descriptor is readable,
 * or the time from neap_real_next() is reached, call world->class->step(world, 0) to do the pending
 * work without blocking. */
int neap_real_fd(struct neap_world *world);

/* Returns the time (ns) at which the world's `step` method must be called even if there is no I/O.
 * Returns UINT64_MAX if no timer is running and no work is queued. */
uint64_t neap_real_next(struct neap_world *world);

/* Prepares for another event loop to block on neap_real_fd() without a timeout. Returns
 * NEAP_STEP_WORK if it must not block, because a step has work now. Otherwise the descriptor
 * becomes readable on I/O, at the next timer, at the time `until` (ns; UINT64_MAX for none), and
 * when the world's `wake` method is called, as it is by a send. The result is then NEAP_STEP_IDLE
 * if there is nothing to wait for, or else NEAP_STEP_TIME. */
int neap_real_arm(struct neap_world *world, uint64_t until);

/* Makes neap_real_fd() readable, until a step has polled it. */
void neap_real_signal(struct neap_world *world);

/* If neap_real_arm() is in effect, extends it to the timers and work that have been added since. */
void neap_real_rearm(struct neap_world *world);

/* Returns the MTU of the network interface `name` in bytes, or 1500 if it cannot be read. */
uint32_t neap_real_mtu(const char *name);

enum { NEAP_REACH_MAX = 256 };

/* Connects by TCP from the IP address of `local` to each of `count` addresses, at most
 * NEAP_REACH_MAX, and closes the connections. Blocks for up to `timeout` ns. Stores 0 or an errno
 * value for each address in `errors`. */
NEAP_EXPORT void neap_real_reach(const struct neap_addr *local, const struct neap_addr *addrs,
  int *errors, uint32_t count, uint64_t timeout);

/* Starts to save a copy of `bytes` as a private file, and to remove the directory's oldest incident
 * files. Logs the result for the member. `name` starts with the date, as in 20270115T. */
NEAP_EXPORT void neap_real_save_incident(struct neap_world *world, const char *member,
  const char *group, const char *directory, const char *name, const char *bytes, size_t len);

/* Returns the Unix time in seconds. It can jump, so timers and layers must not use it. */
NEAP_EXPORT double neap_real_wall_clock(void);

#endif
