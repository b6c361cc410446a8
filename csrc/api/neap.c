/* Instances of libneap and their event loop. */

#include "api/private.h"

#include "real/real.h"

#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

const char *neap_version(void)
{
  return NEAP_VERSION;
}

/* ---- Event loop ---- */

static void on_wakeup(void *context, int fd)
{
  struct neap *neap = context;
  eventfd_t count;
  if (eventfd_read(fd, &count) == 0) neap->should_return = true;
}

int neap_wakeup(struct neap *neap)
{
  if (!neap || neap_api_is_inherited(neap)) return NEAP_E_INVALID;
  int saved_errno = errno;
  uint64_t one = 1;
  /* This fails only if the counter is full, in which case a wakeup is pending anyway. */
  ssize_t written = write(neap->wakeup_fd, &one, sizeof one);
  (void)written;
  errno = saved_errno;
  return 0;
}

void neap_api_arm(struct neap *neap)
{
  if (neap_real_arm(neap->world, neap->lua_due) == NEAP_STEP_WORK) neap_real_signal(neap->world);
}

/* Runs the Lua coroutines that are due and serves the REPL. */
static void run_lua(struct neap *neap)
{
  lua_State *L = neap->L;
  NEAP_ASSERT(
    neap_api_call(neap, "run", 0, 1, "neap_step") == 0); /* embed.run reports errors itself. */
  neap->lua_due = lua_isnil(L, -1) ? UINT64_MAX : (uint64_t)lua_tonumber(L, -1);
  lua_pop(L, 1);
}

/* Runs the event loop until the application has had an event or the clock reaches `until`. */
static void run(struct neap *neap, uint64_t until)
{
  struct neap_world *world = neap->world;
  neap->should_return = false;
  neap->in_step = true;
  do {
    neap_api_enter_engine(neap);
    world->class->step(world, until < neap->lua_due ? until : neap->lua_due);
    neap_api_exit_engine(neap);
    neap_api_deliver(neap);
    if (neap->has_repl || neap->lua_due <= world->now) run_lua(neap);
    if (neap->logger->first) neap_api_dispatch_log(neap);
  } while (!neap->should_return && world->now < until);
  neap->in_step = false;
  neap_api_notify_host(neap);
}

static int check_outside_callback(const struct neap *neap, const char *function)
{
  int code = neap_api_check(neap, function);
  if (code < 0 || !neap->in_step) return code;
  return neap_api_fail(
    NEAP_E_INVALID, "%s: cannot be called from a callback" NEAP_API_OR_ABANDONED, function);
}

int neap_step(struct neap *neap, int timeout_ms)
{
  int code = check_outside_callback(neap, __func__);
  if (code < 0) return code;
  if (neap_api_check_timeout(timeout_ms, __func__) < 0) return NEAP_E_INVALID;
  uint64_t until = timeout_ms == NEAP_NO_TIMEOUT ? UINT64_MAX : 0;
  if (timeout_ms > 0) until = neap_real_clock() + NEAP_MS((uint64_t)timeout_ms);
  run(neap, until);
  return neap->members != NULL;
}

int neap_fd(struct neap *neap)
{
  int code = neap_api_check(neap, __func__);
  if (code < 0) return code;
  neap->has_host_loop = true;
  neap_api_notify_host(neap);
  return neap_real_fd(neap->world);
}

int neap_wait(struct neap *neap)
{
  int code = neap_api_check(neap, __func__);
  if (code < 0) return code;
  if (!neap_list_empty(&neap->world->busy) || neap->logger->first) return 0;
  uint64_t due = neap_real_next(neap->world), now = neap_real_clock();
  if (neap->lua_due < due) due = neap->lua_due;
  if (due == UINT64_MAX) return NEAP_NO_TIMEOUT;
  if (due <= now) return 0;
  uint64_t milliseconds = (due - now + NEAP_MS(1) - 1) / NEAP_MS(1);
  return milliseconds < INT_MAX ? (int)milliseconds : INT_MAX;
}

/* ---- Lifecycle ---- */

static void destroy(struct neap *neap)
{
  neap_api_close_lua(neap);
  while (neap->members) neap_api_free_member(neap->members);
  if (neap->wakeup_fd >= 0) close(neap->wakeup_fd);
  free(neap->encoder.bytes);
  free(neap);
}

static int open_wakeup(struct neap *neap)
{
  neap->wakeup_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
  if (neap->wakeup_fd >= 0 && neap_real_watch(neap->world, neap->wakeup_fd, on_wakeup, neap))
    return 0;
  return neap_api_fail(NEAP_E_SYSTEM, "neap_new: cannot create eventfd: %s", strerror(errno));
}

struct neap *neap_new_with(const struct neap_options *options)
{
  if (options && NEAP_API_CHECK_RESERVED(options, __func__) < 0) return NULL;
  struct neap *neap = calloc(1, sizeof *neap);
  if (!neap) {
    neap_api_fail(NEAP_E_MEMORY, "neap_new: out of memory");
    return NULL;
  }
  neap->wakeup_fd = -1;
  neap->fork_depth = neap_real_fork_depth;
  if (neap_api_open_lua(neap, options && options->repl) == 0 && open_wakeup(neap) == 0) return neap;
  destroy(neap);
  return NULL;
}

struct neap *neap_new(void)
{
  return neap_new_with(NULL);
}

int neap_free(struct neap *neap)
{
  if (!neap || neap_api_is_inherited(neap)) return 0;
  int code = check_outside_callback(neap, __func__);
  if (code < 0) return code;
  neap->is_freeing = true;
  neap->has_host_loop = false;
  for (struct neap_member *member = neap->members; member; member = member->next) {
    member->on = (struct neap_callbacks){0};
    member->channel->leave.is_abandoned = true;
    neap_leave(member);
  }
  while (neap->members) run(neap, UINT64_MAX);
  code = neap->loss_code;
  char loss[sizeof neap->loss];
  memcpy(loss, neap->loss, sizeof loss);
  destroy(neap);
  return code ? neap_api_fail(code, "neap_free: %s", loss) : 0;
}
