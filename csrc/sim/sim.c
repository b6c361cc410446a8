/* The world's life, its steps, and the hash over everything that happened.
 *
 *     turns until still -> something for the application? -> the earliest packet or timer -> again
 *          TURNS                      LOOK                      PACKETS       TIMERS
 *
 * Of what is due at the same time packets come first, in the order in which they were sent, then
 * timers, in the order in which they were started.
 *
 * A run may end after each turn, packet or timer, or in the middle of a turn.  Where it is stands
 * in `phase` and beside it, so it goes on from there: how often it was stopped makes no
 * difference. */

#include "sim/net.h"
#include "debug/observer.h"

#include <stdio.h>
#include <stdlib.h>

enum {
  TURNS = 4096,         /* at a time, before looking for the application */
  STILL_MAX = 10000000, /* rounds without time going on: something runs in a circle */
  TRACE_ROWS = 1024,    /* moves for an assertion to print; about a percent of a run's time */
};

/* ---- the hash ---- */

static uint64_t fold(uint64_t a, uint64_t b)
{
  __uint128_t product = (__uint128_t)a * b;
  return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* Two odd numbers without pattern: fractions of e and pi. */
#define SALT_A 0xb7e151628aed2a6bu
#define SALT_B 0x243f6a8885a308d3u

static uint64_t word_at(const uint8_t *at)
{
  uint64_t word;
  memcpy(&word, at, sizeof word);
  return word;
}

uint64_t neap_sim_digest(const void *bytes, size_t len)
{
  const uint8_t *at = bytes;
  uint64_t hash = SALT_A ^ len;
  for (; len >= 16; at += 16, len -= 16) hash = fold(word_at(at) ^ hash, word_at(at + 8) ^ SALT_B);
  uint8_t tail[16] = {0};
  if (len) memcpy(tail, at, len);
  return fold(word_at(tail) ^ hash, word_at(tail + 8) ^ SALT_B);
}

void neap_sim_event(struct sim *sim, enum sim_event kind, const struct host *host, uint64_t what)
{
  uint64_t place = host ? host->index + 1u : 0;
  uint64_t head = fold(sim->world.now ^ SALT_A, (place << 8 | kind) ^ SALT_B);
  sim->hash = fold(sim->hash ^ head, what ^ SALT_B) + head;
}

const char *neap_sim_hash(const struct neap_world *world, char *text)
{
  snprintf(text, 17, "%016llx", (unsigned long long)neap_sim_of(world)->hash);
  return text;
}

void neap_sim_note(struct neap_world *world, const char *name, const void *bytes, size_t len)
{
  struct sim *sim = neap_sim_of(world);
  neap_sim_event(sim, SIM_NOTE, neap_sim_host_find(sim, name), neap_sim_digest(bytes, len));
}

const struct neap_sim_counts *neap_sim_counts(const struct neap_world *world)
{
  return &neap_sim_of(world)->counts;
}

/* ---- steps ---- */

/* Timers that are more than background work, of members that are not paused. */
static bool foreground_timers(const struct sim *sim)
{
  const struct neap_timers *timers = &sim->world.timers;
  if (!timers->foreground) return false;
  bool paused = false;
  for (uint32_t h = 0; h < sim->host_count; h++) paused |= sim->hosts[h]->paused;
  if (!paused) return true;
  for (uint32_t t = 1; t <= timers->count; t++) {
    const struct neap_timer *timer = timers->heap[t];
    if (!timer->background_now && !(timer->layer && timer->layer->stack->paused)) return true;
  }
  return false;
}

enum { RUNS_TURNS, RUNS_LOOK, RUNS_PACKETS, RUNS_TIMERS };

/* Not yet over; a step's outcome otherwise. */
enum { GOES_ON = -1 };

/* Something was done: is that where to end?  ^C ends here too, at a place that can be kept. */
static int after(struct sim *sim, const struct neap_sim_run *how)
{
  sim->world.steps++;
  if (sim->world.stops && neap_breakpoints_after_step(&sim->world)) return NEAP_STEP_STOP;
  return how->once || sim->world.halt ? NEAP_STEP_STOP : GOES_ON;
}

static int turns(struct sim *sim, const struct neap_sim_run *how)
{
  struct neap_world *world = &sim->world;
  if (sim->turns == TURNS || neap_list_empty(&world->ready)) {
    sim->turns = 0;
    sim->phase = RUNS_LOOK;
    return GOES_ON;
  }
  if (!neap_world_turn(world)) return NEAP_STEP_STOP;
  sim->turns++;
  return after(sim, how);
}

/* Begins what happens at the next time that something does. */
static int look(struct sim *sim, const struct neap_sim_run *how)
{
  struct neap_world *world = &sim->world;
  sim->phase = RUNS_TURNS;
  if (!neap_list_empty(&world->busy)) {
    world->steps++;
    return NEAP_STEP_WORK;
  }
  if (!neap_list_empty(&world->ready)) return GOES_ON;
  bool flying = sim->foreground;
  if (how->settle && !flying && !foreground_timers(sim)) return NEAP_STEP_IDLE;

  struct neap_timer *timer = neap_timers_first(&world->timers);
  uint64_t next = neap_sim_due(sim);
  if (timer && timer->at < next) next = timer->at;
  if (next > how->until || next == UINT64_MAX) {
    if (how->until == UINT64_MAX) return NEAP_STEP_IDLE;
    if (how->until > world->now) world->now = how->until;
    return NEAP_STEP_TIME;
  }
  NEAP_ASSERT(sim->still++ < STILL_MAX);
  if (next > world->now) {
    world->now = next;
    sim->still = 0;
  }
  sim->last_flight = sim->next_flight; /* What is sent from now on waits for the next round. */
  sim->phase = RUNS_PACKETS;
  return GOES_ON;
}

static int packets(struct sim *sim, const struct neap_sim_run *how)
{
  if (neap_sim_arrive(sim, sim->last_flight)) return after(sim, how);
  struct neap_timer *first = neap_world_due(&sim->world, UINT64_MAX);
  sim->last_timer = sim->world.timers.next_id;
  sim->phase = first ? RUNS_TIMERS : RUNS_TURNS;
  if (!first) return GOES_ON;
  struct host *host = first->layer ? first->layer->stack->host : NULL;
  neap_sim_event(sim, SIM_FIRED, host, first->id);
  return GOES_ON;
}

static int timers(struct sim *sim, const struct neap_sim_run *how)
{
  struct neap_world *world = &sim->world;
  struct neap_timer *timer = neap_world_due(world, sim->last_timer);
  if (!timer) {
    sim->phase = RUNS_TURNS;
    return GOES_ON;
  }
  if (world->stops && neap_breakpoints_before_timer(world, timer)) return NEAP_STEP_STOP;
  neap_world_fire_timer(world, timer);
  return after(sim, how);
}

int neap_sim_run(struct neap_world *world, const struct neap_sim_run *how)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_breakpoints *stops = neap_breakpoints_of(world);
  int outcome = GOES_ON;
  stops->resumed_timer = stops->halt.active ? stops->halt.timer : 0;
  stops->halt.active = stops->halt.pending = false;
  stops->steps = how->steps;
  stops->items = how->items;
  stops->armed = true;
  while (outcome == GOES_ON) {
    if (world->steps == stops->steps && neap_breakpoints_at_position(world)) {
      outcome = NEAP_STEP_STOP;
      break;
    }
    switch (sim->phase) {
    case RUNS_TURNS:
      outcome = turns(sim, how);
      break;
    case RUNS_LOOK:
      outcome = look(sim, how);
      break;
    case RUNS_PACKETS:
      outcome = packets(sim, how);
      break;
    default:
      outcome = timers(sim, how);
    }
  }
  stops->armed = false;
  return outcome;
}

static int sim_step(struct neap_world *world, uint64_t until)
{
  return neap_sim_run(world, &(struct neap_sim_run){.until = until, .steps = UINT64_MAX});
}

int neap_sim_settle(struct neap_world *world, uint64_t deadline)
{
  return neap_sim_run(
    world, &(struct neap_sim_run){.until = deadline, .settle = true, .steps = UINT64_MAX});
}

void neap_sim_held(struct neap_world *world, const void *what, size_t len)
{
  const struct neap_stack *stack = neap_breakpoints_of(world)->halt.stack;
  neap_sim_event(
    neap_sim_of(world), SIM_HELD, stack ? stack->host : NULL, neap_sim_digest(what, len));
}

/* ---- life ---- */

static void sim_free(struct neap_world *world)
{
  struct sim *sim = neap_sim_of(world);
  sim->closing = true;
  neap_sim_flights_drop(sim);
  neap_sim_log_start(world, 0);
  neap_world_deinit(world);
  neap_sim_flights_done(sim);
  neap_sim_rules_done(sim);
  neap_sim_net_done(sim);
  free(sim);
}

/* What is sent flies at once. */
static void sim_flush(struct neap_port *port)
{
  (void)port;
}

/* Whoever steps looks for work first, so nobody has to be woken. */
static void sim_wake(struct neap_world *world)
{
  (void)world;
}

static const struct neap_world_class sim_class = {
  .name = "sim",
  .free = sim_free,
  .port_open = neap_sim_port_open,
  .port_send = neap_sim_port_send,
  .port_flush = sim_flush,
  .port_close = neap_sim_port_close,
  .step = sim_step,
  .wake = sim_wake,
};

struct neap_world *neap_sim_new(const struct neap_sim_options *options)
{
  struct sim *sim = calloc(1, sizeof *sim);
  NEAP_ASSERT(sim);
  neap_world_init(&sim->world, &sim_class, &neap_debug_observer, options->seed);
  sim->hash = fold(options->seed ^ SALT_A, SALT_B);
  neap_sim_net_init(sim);
  neap_trace_start(&sim->world, TRACE_ROWS, false);
  neap_sim_log_start(&sim->world, options->log);
  return &sim->world;
}
