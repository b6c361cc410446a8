/* The simulator's scheduler, and the event hash that shows whether two simulations were identical.
 * Each iteration of the scheduler has four phases:
 *
 *     TURNS    Run the stacks that are ready.
 *     ADVANCE  Return if the application has work; otherwise move the clock to the next event.
 *     PACKETS  Deliver the packets that are due, in the order they were sent.
 *     TIMERS   Fire the timers that are due, in the order they were started.
 *
 * A run can stop after any turn, packet or timer, or within a turn. All scheduler state is in
 * struct sim, so stopping and resuming never changes the order of events. */

#include "base/alloc.h"
#include "sim/net.h"
#include "debug/observer.h"

#include <stdio.h>

enum {
  /* Maximum number of times that stacks run before the application gets a chance to run. */
  MAX_TURNS = 4096,
  /* Stacks get a turn after this many packets. When a large group sends at one instant, every stack
   * would otherwise hold a message from every member. */
  MAX_PACKETS = 4096,
  /* This many steps, batches and events without an advance of virtual time indicate a livelock. A
   * guess: they take several seconds, and a burst of a million messages needs far fewer. */
  MAX_WORK_AT_ONCE = 10000000,
  /* Added for each pair of hosts: a new view can send an event per member through every stack. */
  MAX_WORK_PER_PAIR = 100,
  /* Number of trace entries kept for printing after a failed assertion. Costs about 1% CPU. */
  TRACE_CAPACITY = 1024,
};

/* ---- Event hash ---- */

static uint64_t fold(uint64_t a, uint64_t b)
{
  __uint128_t product = (__uint128_t)a * b;
  return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* Arbitrary odd constants, taken from the fractional parts of e and pi. */
#define SALT_A 0xb7e151628aed2a6bu
#define SALT_B 0x243f6a8885a308d3u

static uint64_t word_at(const uint8_t *at)
{
  uint64_t word;
  memcpy(&word, at, sizeof word);
  return word;
}

uint64_t neap_sim_checksum(const void *bytes, size_t len)
{
  const uint8_t *at = bytes;
  uint64_t hash = SALT_A ^ len;
  for (; len >= 16; at += 16, len -= 16) hash = fold(word_at(at) ^ hash, word_at(at + 8) ^ SALT_B);
  uint8_t tail[16] = {0};
  if (len) memcpy(tail, at, len);
  return fold(word_at(tail) ^ hash, word_at(tail + 8) ^ SALT_B);
}

void neap_sim_hash_event(
  struct sim *sim, enum sim_event kind, const struct host *host, uint64_t data)
{
  uint64_t host_id = host ? host->index + 1u : 0;
  uint64_t prefix = fold(sim->world.now ^ SALT_A, (host_id << 8 | kind) ^ SALT_B);
  sim->hash = fold(sim->hash ^ prefix, data ^ SALT_B) + prefix;
}

const char *neap_sim_hash(const struct neap_world *world, char *text)
{
  snprintf(text, 17, "%016llx", (unsigned long long)neap_sim_of(world)->hash);
  return text;
}

const struct neap_sim_counts *neap_sim_counts(const struct neap_world *world)
{
  return &neap_sim_of(world)->counts;
}

/* ---- Scheduler ---- */

/* True if a timer is armed that keeps the simulation from being idle. Background timers, such as
 * heartbeats, and the timers of paused members do not count. */
static bool has_foreground_timers(const struct sim *sim)
{
  const struct neap_timers *timers = &sim->world.timers;
  if (!timers->foreground) return false;
  bool paused = false;
  for (uint32_t h = 0; h < sim->host_count; h++) paused |= sim->hosts[h]->paused;
  if (!paused) return true;
  for (uint32_t t = 1; t <= timers->heap.count; t++) {
    const struct neap_timer *timer = timers->heap.entries[t].item;
    if (!timer->background_now && !(timer->layer && timer->layer->stack->paused)) return true;
  }
  return false;
}

enum { PHASE_TURNS, PHASE_ADVANCE, PHASE_PACKETS, PHASE_TIMERS };

/* A scheduler phase returns this to continue, or a NEAP_STEP_* code to stop the simulation. */
enum { KEEP_RUNNING = -1 };

/* Counts a completed scheduler step. Returns NEAP_STEP_STOP for a breakpoint, single-stepping or
 * Ctrl-C, and otherwise KEEP_RUNNING. Ctrl-C takes effect only between steps, so that a rerun of
 * the simulation can stop at the same point by counting steps. */
static int finish_step(struct sim *sim, const struct neap_sim_run *options)
{
  sim->world.steps++;
  if (sim->world.breakpoints && neap_breakpoints_after_step(&sim->world)) return NEAP_STEP_STOP;
  return options->once || sim->world.halt ? NEAP_STEP_STOP : KEEP_RUNNING;
}

static uint64_t work_done(const struct sim *sim)
{
  return sim->world.steps + sim->world.items;
}

static bool is_livelocked(const struct sim *sim)
{
  uint64_t pairs = (uint64_t)sim->host_count * sim->host_count;
  return work_done(sim) - sim->work_at_advance > MAX_WORK_AT_ONCE + MAX_WORK_PER_PAIR * pairs;
}

/* A busy wait stops the clock more often than this per second. With five members, the limit is
 * below the rate of neap.sleep(0), and far above that of a heartbeat every millisecond. Useful work
 * may be as dense, so each delivery to the application offsets some hundreds of instants. */
enum { MAX_INSTANTS = 40000, MAX_INSTANTS_PER_PAIR = 2000, DELIVERY_CREDIT_NS = 10000000 };

static void set_clock(struct sim *sim, uint64_t time)
{
  if (time <= sim->world.now) return;
  int64_t pairs = (int64_t)sim->host_count * sim->host_count;
  sim->world.load_ns += (int64_t)NEAP_S(1) / (MAX_INSTANTS + MAX_INSTANTS_PER_PAIR * pairs);
  sim->world.now = time;
  sim->work_at_advance = work_done(sim);
}

static int run_turn(struct sim *sim, const struct neap_sim_run *options)
{
  struct neap_world *world = &sim->world;
  if (sim->turns == MAX_TURNS || neap_list_empty(&world->ready)) {
    sim->turns = 0;
    sim->phase = PHASE_ADVANCE;
    return KEEP_RUNNING;
  }
  if (!neap_world_turn(world)) return NEAP_STEP_STOP;
  sim->turns++;
  return finish_step(sim, options);
}

/* Advances virtual time to the next packet arrival or timer, but not beyond options->until. Time
 * stands still while a stack or the application has work. Returns KEEP_RUNNING, or the NEAP_STEP_*
 * reason for returning to the application. */
static int advance_clock(struct sim *sim, const struct neap_sim_run *options)
{
  struct neap_world *world = &sim->world;
  sim->phase = PHASE_TURNS;
  if (!neap_list_empty(&world->busy)) {
    world->steps++;
    world->load_ns -= DELIVERY_CREDIT_NS;
    return NEAP_STEP_WORK;
  }
  if (!neap_list_empty(&world->ready)) return KEEP_RUNNING;
  bool has_packets = sim->foreground;
  if (options->settle && !has_packets && !has_foreground_timers(sim)) return NEAP_STEP_IDLE;

  struct neap_timer *timer = neap_timers_first(&world->timers);
  uint64_t next = neap_sim_next_arrival(sim);
  if (timer && timer->at < next) next = timer->at;
  if (next > options->until || next == UINT64_MAX) {
    if (options->until == UINT64_MAX) return NEAP_STEP_IDLE;
    set_clock(sim, options->until);
    return NEAP_STEP_TIME;
  }
  set_clock(sim, next);
  /* Packets sent from now on wait for the next iteration of the scheduler. */
  sim->max_datagram_id = sim->last_datagram_id;
  sim->packets = 0;
  sim->phase = PHASE_PACKETS;
  return KEEP_RUNNING;
}

static int deliver_packet(struct sim *sim, const struct neap_sim_run *options)
{
  if (sim->packets++ == MAX_PACKETS) {
    sim->phase = PHASE_TURNS;
    return KEEP_RUNNING;
  }
  if (neap_sim_deliver_next(sim, sim->max_datagram_id)) return finish_step(sim, options);
  struct neap_timer *first = neap_world_due(&sim->world, UINT64_MAX);
  sim->max_timer_id = sim->world.timers.next_id;
  sim->phase = first ? PHASE_TIMERS : PHASE_TURNS;
  if (!first) return KEEP_RUNNING;
  struct host *host = first->layer ? first->layer->stack->host : NULL;
  neap_sim_hash_event(sim, SIM_FIRED, host, first->id);
  return KEEP_RUNNING;
}

static int fire_timer(struct sim *sim, const struct neap_sim_run *options)
{
  struct neap_world *world = &sim->world;
  struct neap_timer *timer = neap_world_due(world, sim->max_timer_id);
  if (!timer) {
    sim->phase = PHASE_TURNS;
    return KEEP_RUNNING;
  }
  if (world->breakpoints && neap_breakpoints_before_timer(world, timer)) return NEAP_STEP_STOP;
  neap_world_fire_timer(world, timer);
  return finish_step(sim, options);
}

int neap_sim_run(struct neap_world *world, const struct neap_sim_run *options)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_breakpoints *breakpoints = neap_breakpoints_of(world);
  int outcome = KEEP_RUNNING;
  breakpoints->resumed_timer = breakpoints->halt.active ? breakpoints->halt.timer : 0;
  breakpoints->halt.active = breakpoints->halt.pending = false;
  breakpoints->steps = options->steps;
  breakpoints->items = options->items;
  breakpoints->armed = true;
  while (outcome == KEEP_RUNNING) {
    if (world->steps == breakpoints->steps && neap_breakpoints_at_position(world)) {
      outcome = NEAP_STEP_STOP;
      break;
    }
    if (is_livelocked(sim)) {
      sim->work_at_advance = work_done(sim);
      outcome = NEAP_STEP_LIVELOCK;
      break;
    }
    switch (sim->phase) {
    case PHASE_TURNS:
      outcome = run_turn(sim, options);
      break;
    case PHASE_ADVANCE:
      outcome = advance_clock(sim, options);
      break;
    case PHASE_PACKETS:
      outcome = deliver_packet(sim, options);
      break;
    default:
      outcome = fire_timer(sim, options);
    }
  }
  breakpoints->armed = false;
  return outcome;
}

static int sim_step(struct neap_world *world, uint64_t until)
{
  return neap_sim_run(world, &(struct neap_sim_run){.until = until, .steps = UINT64_MAX});
}

void neap_sim_hash_mailbox_edit(struct neap_world *world, const void *data, size_t len)
{
  const struct neap_stack *stack = neap_breakpoints_of(world)->halt.stack;
  neap_sim_hash_event(
    neap_sim_of(world), SIM_MAILBOX_EDIT, stack ? stack->host : NULL, neap_sim_checksum(data, len));
}

/* ---- Lifecycle ---- */

static void sim_free(struct neap_world *world)
{
  struct sim *sim = neap_sim_of(world);
  sim->closing = true;
  neap_sim_queue_clear(sim);
  neap_sim_held_free(sim);
  neap_sim_log_start(world, 0);
  neap_world_deinit(world);
  neap_sim_queue_free(sim);
  neap_sim_rules_free(sim);
  neap_sim_net_free(sim);
  neap_sim_free_stores(sim);
  neap_sim_dns_free(sim);
  neap_files_free(sim->files);
  free(sim);
}

/* There is nothing queued, because port_send schedules each packet immediately. */
static void sim_send_queued(struct neap_port *port)
{
}

/* No wakeup is needed, because the simulator never blocks. */
static void sim_wake(struct neap_world *world)
{
}

static void sim_entropy(struct neap_world *world, uint8_t *bytes, size_t len)
{
  for (size_t i = 0; i < len; i++)
    bytes[i] = (uint8_t)neap_random_next(&neap_sim_of(world)->entropy);
}

static const struct neap_world_class sim_class = {
  .name = "sim",
  .is_simulated = true,
  .entropy = sim_entropy,
  .free = sim_free,
  .add_headers = neap_sim_register_headers,
  .port_open = neap_sim_port_open,
  .port_send = neap_sim_port_send,
  .port_send_queued = sim_send_queued,
  .port_deliver = neap_sim_port_deliver,
  .port_close = neap_sim_port_close,
  .tcp_listen = neap_sim_tcp_listen,
  .tcp_connect = neap_sim_tcp_connect,
  .tcp_write = neap_sim_tcp_write,
  .tcp_set_timeout = neap_sim_tcp_set_timeout,
  .tcp_output = neap_sim_tcp_output,
  .tcp_close = neap_sim_tcp_close,
  .dns_start = neap_sim_dns_start,
  .dns_cancel = neap_sim_dns_cancel,
  .file_start = neap_sim_file_start,
  .file_cancel = neap_sim_file_cancel,
  .store_open = neap_sim_store_open,
  .step = sim_step,
  .wake = sim_wake,
};

struct neap_world *neap_sim_new(const struct neap_sim_options *options)
{
  struct sim *sim = neap_calloc(1, sizeof *sim);
  neap_world_init(&sim->world, &sim_class, &neap_debug_observer, options->seed);
  sim->hash = fold(options->seed ^ SALT_A, SALT_B);
  neap_random_seed(&sim->entropy, options->seed ^ SALT_B);
  neap_sim_net_init(sim);
  neap_trace_start(&sim->world, TRACE_CAPACITY, false);
  neap_sim_log_start(&sim->world, options->log);
  return &sim->world;
}
