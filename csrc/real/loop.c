/* The event loop for real (not simulated) networks: polling, timers, watchers and spinning. */

#include "real/private.h"

#include "base/minmax.h"
#include "channel/activity.h"
#include "core/layer.h"
#include "debug/observer.h"

#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <pthread.h>
#include <sodium.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

/* While packets are arriving, the loop spins (yields the CPU and polls) before it blocks. This
 * saves a wakeup, which costs tens of microseconds, and lets packets be read in batches.
 *
 * The number of polls adapts, as in Linux's halt polling for KVM. It doubles if a packet arrives
 * during the spin or within SHORT_WAIT of its start, and otherwise halves. It thus falls to 0 while
 * packets are far apart. MAX_SPIN polls take about 20 us on an idle core.
 *
 * On a busy host, a spin can succeed although no blocking wait is short, because the sender runs
 * during the yield. A number of 0 therefore restarts at RETRY_SPIN every RETRY_INTERVAL waits. */
#define SHORT_WAIT NEAP_US(50)
enum { MAX_SPIN = 40, RETRY_SPIN = 4, RETRY_INTERVAL = 16 };

/* While the event loop has work or is busy-waiting, it skips the poll of all sockets to reduce
 * latency. It still polls them all on every POLL_INTERVAL-th pass, so that none is starved. All
 * passes share one count, because a socket that is never empty ends each spin at its first pass. */
enum { POLL_INTERVAL = 8 };

/* Maximum number of times per event loop iteration that a protocol stack is run to process its
 * queued messages and events. All stacks share this limit, which keeps them from starving sockets
 * and timers. */
enum { MAX_TURNS_PER_ITERATION = 16 };

/* A shorter lag is normal, and is not worth a visit to every channel. */
#define MIN_LAG NEAP_MS(1)

static uint64_t read_clock(clockid_t clock)
{
  struct timespec time;
  clock_gettime(clock, &time);
  return (uint64_t)time.tv_sec * NEAP_S(1) + (uint64_t)time.tv_nsec;
}

uint64_t neap_real_clock(void)
{
  return read_clock(CLOCK_MONOTONIC);
}

uint64_t neap_real_boot_clock(void)
{
  return read_clock(CLOCK_BOOTTIME);
}

static uint64_t read_cpu_time(void)
{
  return read_clock(CLOCK_THREAD_CPUTIME_ID);
}

/* ---- timerfd ---- */

static void on_timerfd(uv_poll_t *poll, int status, int events)
{
  struct real *real = poll->data;
  uint64_t expirations;
  if (read(real->clock_fd, &expirations, sizeof expirations) == (ssize_t)sizeof expirations)
    real->clock_at = 0;
}

/* Ensures that the loop wakes no later than `at`. An earlier expiry is kept, because one spurious
 * wakeup is cheaper than rearming the timerfd for every message. */
static void arm_timerfd(struct real *real, uint64_t at)
{
  if (real->clock_at && real->clock_at <= at) return;
  real->clock_at = at;
  struct itimerspec when = {
    .it_value = {(time_t)(at / NEAP_S(1)), (long)(at % NEAP_S(1))},
  };
  timerfd_settime(real->clock_fd, TFD_TIMER_ABSTIME, &when, NULL);
}

/* ---- watchers ---- */

struct neap_watch {
  struct real *real;
  struct neap_link link;
  neap_real_ready *ready;
  void *context;
  int fd;
  int proxy_fd; /* Owned; see watch_init_poll(). -1 if there is none. */
  bool is_file; /* A regular file is always readable, and epoll rejects it. */
  bool closed;
  bool background; /* See neap_real_watch_set_background(). */
  union {
    uv_handle_t handle;
    uv_poll_t poll;
  };
};

static void watch_call(struct neap_watch *watch)
{
  /* Only the first file watcher is called in an iteration, so the watchers take turns. */
  neap_link_remove(&watch->link);
  neap_link_insert_before(&watch->real->watches, &watch->link);
  watch->real->watcher_called = true;
  watch->ready(watch->context, watch->fd);
}

static void watch_ready(uv_poll_t *poll, int status, int events)
{
  /* The callback sees any error when it reads the descriptor. */
  watch_call(poll->data);
}

static struct neap_watch *watch_new(
  struct neap_world *world, int fd, neap_real_ready *ready, void *context)
{
  struct real *real = (struct real *)world;
  struct neap_watch *watch = calloc(1, sizeof *watch);
  if (!watch) return NULL;
  watch->real = real;
  watch->ready = ready;
  watch->context = context;
  watch->fd = fd;
  watch->proxy_fd = -1;
  neap_link_insert_before(&real->watches, &watch->link);
  return watch;
}

static void watch_free(uv_handle_t *handle)
{
  struct neap_watch *watch = handle->data;
  watch->real->closing--;
  if (watch->proxy_fd >= 0) close(watch->proxy_fd);
  free(watch);
}

/* libuv makes each descriptor that it polls non-blocking. A standard descriptor shares that flag
 * with other processes, and on a terminal with stdout, whose writes would then fail. libuv gets an
 * epoll descriptor in its place, which is readable whenever that one is. Returns libuv's code. */
static int watch_init_poll(struct neap_watch *watch)
{
  uv_loop_t *loop = &watch->real->loop;
  if (watch->fd > STDERR_FILENO) return uv_poll_init(loop, &watch->poll, watch->fd);
  int proxy_fd = epoll_create1(EPOLL_CLOEXEC);
  if (proxy_fd < 0) return -errno;
  struct epoll_event readable = {.events = EPOLLIN};
  int error = epoll_ctl(proxy_fd, EPOLL_CTL_ADD, watch->fd, &readable) ? -errno : 0;
  if (!error) error = uv_poll_init(loop, &watch->poll, proxy_fd);
  if (error)
    close(proxy_fd);
  else
    watch->proxy_fd = proxy_fd;
  return error;
}

struct neap_watch *neap_real_watch(
  struct neap_world *world, int fd, neap_real_ready *ready, void *context)
{
  struct neap_watch *watch = watch_new(world, fd, ready, context);
  if (!watch) return NULL;
  int error = watch_init_poll(watch);
  watch->handle.data = watch;
  if (error == UV_EPERM) {
    watch->is_file = true;
  } else if (error) {
    neap_link_remove(&watch->link);
    free(watch);
    return NULL;
  } else {
    uv_poll_start(&watch->poll, UV_READABLE, watch_ready);
  }
  world->class->wake(world); /* libuv adds the descriptor to its epoll set in the next step. */
  return watch;
}

void neap_real_watch_set_writable(struct neap_watch *watch, bool writable)
{
  NEAP_ASSERT(!watch->is_file && watch->proxy_fd < 0);
  uv_poll_start(&watch->poll, writable ? UV_WRITABLE : UV_READABLE, watch_ready);
}

void neap_real_watch_set_background(struct neap_watch *watch)
{
  watch->background = true;
}

void neap_real_unwatch(struct neap_watch *watch)
{
  if (watch->closed) return;
  watch->closed = true;
  neap_link_remove(&watch->link);
  watch->real->closing++;
  if (watch->is_file)
    watch_free(&watch->handle);
  else
    uv_close(&watch->handle, watch_free);
}

/* Returns the first watcher whose descriptor is a regular file, which is always readable, or NULL
 * if there is none. */
static struct neap_watch *find_file_watcher(struct real *real)
{
  neap_list_each (struct neap_watch, watch, &real->watches)
    if (watch->is_file) return watch;
  return NULL;
}

/* ---- Running the event loop ---- */

uint64_t neap_real_next(struct neap_world *world)
{
  struct neap_timer *first = neap_timers_first(&world->timers);
  if (!neap_list_empty(&world->ready)) return world->now;
  /* libuv adds descriptors to its epoll set, and closes handles, only when it next runs. */
  if (uv_backend_timeout(&((struct real *)world)->loop) == 0) return world->now;
  return first ? first->at : UINT64_MAX;
}

static bool nothing_open(struct real *real)
{
  if (!neap_list_empty(&real->world.stacks) || real->world.timers.heap.count) return false;
  for (struct neap_link *l = real->watches.next; l != &real->watches; l = l->next)
    if (!NEAP_CONTAINER_OF(l, struct neap_watch, link)->background) return false;
  return !neap_real_is_syncing(real);
}

static bool application_has_work(struct neap_world *world)
{
  return world->tap_pending || neap_logger_poll(world->logger) || !neap_list_empty(&world->busy);
}

/* Measures the lag, which is the time since `due`. That is when the loop should have run: at once
 * after its last iteration, or at the end of its wait. */
static void measure_lag(struct real *real, uint64_t now)
{
  if (now > real->due && now - real->due >= MIN_LAG)
    neap_activity_note_lag(&real->world, now, now - real->due);
  real->due = now;
}

/* Polls all sockets and watchers without blocking. */
static void poll_all(struct real *real)
{
  real->skipped_polls = 0;
  uv_run(&real->loop, UV_RUN_NOWAIT);
}

/* Counts a pass that would rather skip poll_all(). Returns false if it must not. */
static bool may_skip_poll(struct real *real)
{
  return ++real->skipped_polls < POLL_INTERVAL;
}

/* Yields the CPU and polls, up to spin_limit times. Most attempts read only the socket that
 * received last. Returns true if a packet arrived or a watcher was called. */
static bool spin(struct real *real)
{
  uint32_t spin_limit = real->spin_limit;
  real->saw_traffic = false;
  for (uint32_t i = 1; i <= spin_limit; i++) {
    sched_yield();
    if (real->last_active && i < spin_limit && may_skip_poll(real))
      neap_real_read(real->last_active);
    else
      poll_all(real);
    if (real->saw_traffic || real->watcher_called) return true;
  }
  return false;
}

/* Blocks until a packet arrives, a watched descriptor is ready, a timer is due, or `until`. */
static void block(struct real *real, uint64_t until)
{
  uint64_t next = neap_min(neap_real_next(&real->world), until);
  if (next != UINT64_MAX) arm_timerfd(real, next);
  real->due = next;
  real->blocking_waits++;
  real->skipped_polls = 0;
  uv_run(&real->loop, UV_RUN_ONCE);
}

/* Like block(), but spins first if a packet has arrived since the last wait. */
static void wait_for_work(struct real *real, uint64_t until)
{
  uint64_t start = real->world.now;
  bool was_short = real->saw_traffic && spin(real);
  if (!was_short) {
    block(real, until);
    was_short = real->saw_traffic && neap_real_clock() - start < SHORT_WAIT;
  }
  real->spin_limit =
    was_short ? (uint32_t)neap_min(2 * real->spin_limit + 1, MAX_SPIN) : real->spin_limit / 2;
  if (!real->spin_limit && real->blocking_waits % RETRY_INTERVAL == 0)
    real->spin_limit = RETRY_SPIN;
}

static int run_until_work(struct neap_world *world, uint64_t until)
{
  struct real *real = (struct real *)world;
  real->watcher_called = real->armed = false;
  /* Skip the poll if a stack has work, to reduce send latency, but not after slow callbacks. */
  if (neap_list_empty(&world->ready) || world->time_slice.expired || !may_skip_poll(real))
    poll_all(real);
  for (;;) {
    world->now = neap_real_clock();
    measure_lag(real, world->now);
    neap_world_fire(world);
    neap_world_turns(world, MAX_TURNS_PER_ITERATION);
    struct neap_watch *file = find_file_watcher(real);
    if (file) watch_call(file);
    if (real->watcher_called || application_has_work(world)) return NEAP_STEP_WORK;
    if (world->now >= until) return NEAP_STEP_TIME;
    if (until == UINT64_MAX && nothing_open(real)) return NEAP_STEP_IDLE;
    if (neap_real_next(world) <= world->now)
      poll_all(real);
    else
      wait_for_work(real, until);
  }
}

static int real_step(struct neap_world *world, uint64_t until)
{
  int result = run_until_work(world, until);
  neap_time_slice_reset(&world->time_slice, neap_real_clock);
  return result;
}

void neap_real_update_time(struct neap_world *world)
{
  if (world->class->step == real_step) world->now = neap_real_clock();
}

/* ---- Running inside another event loop ---- */

int neap_real_arm(struct neap_world *world, uint64_t until)
{
  struct real *real = (struct real *)world;
  uint64_t next = neap_real_next(world);
  if (next > until) next = until;
  real->armed = false;
  if (next <= world->now || application_has_work(world) || find_file_watcher(real))
    return NEAP_STEP_WORK;
  if (next != UINT64_MAX) arm_timerfd(real, next);
  real->armed = true;
  measure_lag(real, neap_real_clock());
  real->due = neap_max(real->due, next);
  return next == UINT64_MAX && nothing_open(real) ? NEAP_STEP_IDLE : NEAP_STEP_TIME;
}

void neap_real_signal(struct neap_world *world)
{
  struct real *real = (struct real *)world;
  real->armed = false;
  arm_timerfd(real, 1); /* A time in the past. 0 would disarm the timerfd. */
}

void neap_real_rearm(struct neap_world *world)
{
  if (!((struct real *)world)->armed) return;
  if (neap_real_arm(world, UINT64_MAX) == NEAP_STEP_WORK) neap_real_signal(world);
}

/* Only the loop's own thread can create work, so a wakeup is needed only if that thread is about
 * to block in another event loop. */
static void real_wake(struct neap_world *world)
{
  if (((struct real *)world)->armed) neap_real_signal(world);
}

int neap_real_fd(struct neap_world *world)
{
  struct real *real = (struct real *)world;
  return uv_backend_fd(&real->loop);
}

/* ---- Lifecycle ---- */

static void on_timerfd_closed(uv_handle_t *handle)
{
  struct real *real = handle->data;
  real->closing--;
}

static void real_free(struct neap_world *world)
{
  struct real *real = (struct real *)world;
  while (!neap_list_empty(&world->stacks))
    neap_stack_close(NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link));
  while (!neap_list_empty(&real->watches))
    neap_real_unwatch(NEAP_CONTAINER_OF(real->watches.next, struct neap_watch, link));
  neap_real_close_metrics_servers(real);
  NEAP_ASSERT(neap_list_empty(&real->ports)); /* Closing the stacks closed their ports. */
  while (!neap_list_empty(&real->file_jobs)) uv_run(&real->loop, UV_RUN_ONCE);
  neap_real_close_incidents(real);
  neap_real_close_jobs(real);
  neap_real_close_stores(real);
  neap_real_close_lingering(real);
  real->closing++;
  uv_close((uv_handle_t *)&real->clock, on_timerfd_closed);
  while (real->closing) poll_all(real);
  close(real->clock_fd);
  NEAP_ASSERT(!uv_loop_close(&real->loop));
  neap_real_free_buffers(real);
  neap_world_deinit(world);
  free(real);
}

static void real_entropy(struct neap_world *world, uint8_t *bytes, size_t len)
{
  NEAP_ASSERT(sodium_init() >= 0);
  randombytes_buf(bytes, len);
}

static const struct neap_world_class real_class = {
  .name = "real",
  .entropy = real_entropy,
  .free = real_free,
  .port_open = neap_real_port_open,
  .port_send = neap_real_port_send,
  .port_send_queued = neap_real_port_send_queued,
  .port_deliver = neap_real_port_deliver,
  .port_close = neap_real_port_close,
  .tcp_listen = neap_real_tcp_listen,
  .tcp_connect = neap_real_tcp_connect,
  .tcp_write = neap_real_tcp_write,
  .tcp_set_timeout = neap_real_tcp_set_timeout,
  .tcp_output = neap_real_tcp_output,
  .tcp_close = neap_real_tcp_close,
  .dns_start = neap_real_dns_start,
  .dns_cancel = neap_real_dns_cancel,
  .file_start = neap_real_file_start,
  .file_cancel = neap_real_file_cancel,
  .store_open = neap_real_store_open,
  .step = real_step,
  .wake = real_wake,
};

unsigned neap_real_fork_depth;

static void on_fork_in_child(void)
{
  neap_real_fork_depth++;
}

__attribute__((constructor)) static void watch_forks(void)
{
  NEAP_ASSERT(pthread_atfork(NULL, NULL, on_fork_in_child) == 0);
}

bool neap_real_reserve_stdio(void)
{
  for (int fd = 0; fd <= STDERR_FILENO; fd++) {
    if (fcntl(fd, F_GETFD) >= 0) continue;
    int opened = open("/dev/null", O_RDWR); /* Gets the lowest free number. */
    if (opened < 0) return false;
    if (opened > STDERR_FILENO) close(opened); /* Another thread has taken `fd`. */
  }
  return true;
}

struct neap_world *neap_real_new(uint64_t seed, struct neap_error *err)
{
  if (!neap_real_reserve_stdio()) {
    neap_real_error(err, errno, "cannot open /dev/null in place of a closed standard descriptor");
    return NULL;
  }
  struct real *real = calloc(1, sizeof *real);
  int error = real ? uv_loop_init(&real->loop) : UV_ENOMEM;
  if (error) {
    free(real);
    neap_real_error(err, -error, "cannot create event loop");
    return NULL;
  }
  neap_world_init(&real->world, &real_class, &neap_debug_observer, seed);
  real->world.cpu_time = read_cpu_time;
  neap_link_init(&real->ports);
  neap_link_init(&real->watches);
  neap_link_init(&real->file_jobs);
  neap_link_init(&real->jobs);
  neap_link_init(&real->stores);
  neap_link_init(&real->lingering);
  neap_link_init(&real->metrics_servers);
  real->clock_fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
  if (real->clock_fd < 0 || uv_poll_init(&real->loop, &real->clock, real->clock_fd)) {
    neap_real_error(err, errno, "cannot create timerfd");
    if (real->clock_fd >= 0) close(real->clock_fd);
    uv_loop_close(&real->loop);
    free(real);
    return NULL;
  }
  real->clock.data = real;
  uv_poll_start(&real->clock, UV_READABLE, on_timerfd);
  poll_all(real); /* Adds the timerfd to the epoll set, for neap_real_signal() before a step. */
  real->world.now = neap_real_clock();
  return &real->world;
}

double neap_real_wall_clock(void)
{
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}
