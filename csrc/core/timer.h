/* One-shot timers. A layer embeds them in its state, and the engine stops them after the layer's
 * `close`. The layer itself must stop a timer in memory that it frees, or in the state of a peer
 * that leaves.
 *
 * Timers with the same expiry time fire in the order in which they were started, which keeps
 * simulations deterministic. */

#ifndef NEAP_CORE_TIMER_H
#define NEAP_CORE_TIMER_H

#include "base/export.h"
#include "base/heap.h"

#include <stdbool.h>
#include <stdint.h>

/* Conversions to nanoseconds, the unit of all times and durations. */
#define NEAP_US(n) ((uint64_t)(n) * 1000u)
#define NEAP_MS(n) ((uint64_t)(n) * 1000000u)
#define NEAP_S(n) ((uint64_t)(n) * 1000000000u)

struct neap_layer;
struct neap_stack;
struct neap_world;
struct neap_timer;

/* Called when a timer expires. The timer is no longer armed, and the callback may restart it. */
typedef void neap_timer_fn(struct neap_layer *layer, struct neap_timer *timer);

struct neap_timer {
  uint64_t at; /* Expiry time on the world's clock. */
  uint64_t id; /* Assigned in start order; breaks ties between equal expiry times. */
  struct neap_world *world;
  struct neap_layer *layer; /* NULL if the timer does not belong to a layer. */
  neap_timer_fn *fire;
  /* Next timer in stack->parked, the list of timers that expired while the stack was paused. */
  struct neap_timer *parked;
  /* 1-based index in the timer heap. 0 if the timer is stopped, or has expired and is waiting for
   * its paused stack to resume. */
  uint32_t heap_index;
  bool armed;
  /* The timer drives periodic work such as heartbeats, which the simulator does not wait for. */
  bool background;
  /* True if the simulator may consider the group idle although this timer is running. Each start
   * sets it if the timer is marked `background`, or is started by periodic work such as a
   * heartbeat. */
  bool background_now;
};

/* Initializes a timer, which must be zeroed or stopped. */
void neap_timer_init(struct neap_layer *layer, struct neap_timer *timer, neap_timer_fn *fire);

/* Initializes a timer for periodic work that never ends, such as heartbeats. The simulator ignores
 * such timers when it decides whether a group is idle. */
void neap_timer_init_background(
  struct neap_layer *layer, struct neap_timer *timer, neap_timer_fn *fire);

/* Starts or restarts the timer to expire in `delay` ns. Even with a delay of 0, it fires only after
 * the stack has returned to the event loop. */
void neap_timer_start(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay);

/* Like neap_timer_start(), but does not postpone a timer that is already running. */
void neap_timer_reduce(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay);

/* Makes a running timer count as foreground work until it expires. */
NEAP_EXPORT void neap_timer_promote(struct neap_timer *timer);

/* Stops the timer if it is running. */
void neap_timer_stop(struct neap_timer *timer);

/* Returns the expiry time of a layer's timer, comparable with neap_now(). */
uint64_t neap_timer_due(const struct neap_timer *timer);

/* Returns the time of the latest progress of the wait that `timer` limits, on the stack's clock, or
 * 0 if there has been none. It may be in the future; see neap_progress_due(). Only a finite amount
 * of work may count, such as the data ahead of a request, or the wait might never end. */
typedef uint64_t neap_progress_fn(struct neap_layer *layer, struct neap_timer *timer);

/* A timer that expires once `timeout` has passed since both its start and the latest progress. It
 * asks for the progress only when it is due, so the data path need not restart it. */
struct neap_progress_timer {
  struct neap_timer timer; /* Passed to the callbacks, and to neap_timer_stop(). */
  struct neap_stack *stack;
  neap_progress_fn *progress_at; /* If NULL, the timeout is a deadline. */
  neap_timer_fn *expire;
  uint64_t timeout;
};

/* Initializes a progress timer, which must not be running. `layer` is NULL for the channel. */
void neap_progress_timer_init(struct neap_progress_timer *t, struct neap_stack *stack,
  struct neap_layer *layer, neap_progress_fn *progress_at, neap_timer_fn *expire);

/* Starts or restarts the timer. A timeout of 0 means no limit, and stops it. */
void neap_progress_timer_start(struct neap_progress_timer *t, uint64_t timeout);

/* The clock of a simulated host that drifts. It showed `reading` at the world's time `since`. */
struct neap_clock {
  uint64_t since, reading;
  double rate;
};

/* Returns what a clock shows at the world's time `at`. NULL stands for the world's own clock. */
NEAP_EXPORT uint64_t neap_clock_read(const struct neap_clock *clock, uint64_t at);

/* The inverse: returns the world's time at which a clock reaches `reading`. */
NEAP_EXPORT uint64_t neap_clock_when(const struct neap_clock *clock, uint64_t reading);

/* The timer queue of a world. Layers do not use it directly. */
struct neap_timers {
  struct neap_heap heap; /* Of borrowed timers, by expiry time. */
  /* Number of armed timers, excluding those for background work such as heartbeats. */
  uint32_t foreground;
  uint64_t next_id;
};

/* Starts or restarts `timer` to expire at the absolute time `at`. */
void neap_timers_start(struct neap_timers *timers, struct neap_timer *timer, uint64_t at);

/* Changes the expiry time of a timer in the queue, which keeps its rank among equal times. */
void neap_timers_move(struct neap_timers *timers, struct neap_timer *timer, uint64_t at);

/* Removes `timer` from the queue if it is armed. */
void neap_timers_stop(struct neap_timers *timers, struct neap_timer *timer);

/* Stops the timers of `layer`, or of all layers of `stack` if `layer` is NULL. Takes time linear in
 * the number of running timers in the world. */
void neap_timers_stop_all(struct neap_stack *stack, const struct neap_layer *layer);

/* Returns the timer that expires first, or NULL if the queue is empty. */
struct neap_timer *neap_timers_first(const struct neap_timers *timers);

#endif
