/* Measures how the application keeps up with a channel: the time in its handlers, its errors, and
 * how late the event loop runs. These are metrics of the channel, and continue across a rejoin. */

#ifndef NEAP_CHANNEL_ACTIVITY_H
#define NEAP_CHANNEL_ACTIVITY_H

#include "base/export.h"
#include "core/rate_limit.h"
#include "core/world.h"

struct neap_channel;
struct neap_msg;

/* From this lag on, in ns, the event loop counts as blocked. A guess: more than a busy host causes,
 * and well below the timeouts of the failure detectors. */
enum { NEAP_BLOCKED_LAG = NEAP_MS(500) };

/* The diagnostics report a blocked loop, an error or an exclusion for this long afterwards. That is
 * enough for an operator to notice an alert and attach a REPL. */
enum { NEAP_RECENT_SECONDS = 300 };

/* A time for which the event loop was kept from running. Times are in ns. */
struct neap_lag {
  uint64_t length, ended_at;
};

/* Reading the clock for every message would be too slow, so consecutive messages are timed
 * together, as a run. Its mean can hide a slow message among fast ones. After a run of
 * NEAP_LONG_RUN, or with a mean of NEAP_SLOW_CALL, the next NEAP_SINGLE_RUNS messages are therefore
 * timed one by one. Times are in ns; a long run is several time slices (core/time_slice.c). */
enum { NEAP_LONG_RUN = NEAP_MS(20), NEAP_SLOW_CALL = 200000, NEAP_SINGLE_RUNS = 1000 };

/* The calls of one C callback that have taken at least NEAP_SLOW_CALL, and have been about equally
 * slow. */
struct neap_slow_calls {
  char name[80]; /* As in "service 'post'"; empty for the message callback. */
  double time;   /* Their sum, in ns. */
  uint32_t count, magnitude;
};

enum { NEAP_SLOW_CALLS_MAX = 8 };

struct neap_activity {
  uint64_t opened_at;
  double handler_time; /* In ns. A double, because Lua adds to it. */
  uint64_t handler_errors;
  /* The time in ns that the C API's callbacks have taken, and the number of messages that they got.
   * lua/neap/channel/activity.lua periodically moves both into its own records. */
  double c_time;
  uint32_t c_messages;
  struct neap_slow_calls c_slow[NEAP_SLOW_CALLS_MAX]; /* A part of those two totals. */
  uint32_t c_slow_count;
  uint32_t single_runs; /* The number of messages that are still to be timed one by one. */
  /* The worst lag in each of the last two periods, which last half of NEAP_RECENT_SECONDS. */
  struct neap_lag lags[2];
  struct neap_rate_limit log_limit;
};

/* Records in each joined channel of a real world that the loop, at the time `now`, runs `lag` ns
 * late. From NEAP_BLOCKED_LAG on, also logs a warning. Clears world->blocked_by. */
void neap_activity_note_lag(struct neap_world *world, uint64_t now, uint64_t lag);

/* Records that C callbacks have taken `time` ns for a run of `count` messages, or for `request`. */
void neap_activity_note_c_run(
  struct neap_channel *channel, const struct neap_msg *request, uint64_t time, uint32_t count);

/* Returns the worst recent lag, whose length is 0 if there is none. */
NEAP_EXPORT struct neap_lag neap_activity_worst_lag(const struct neap_channel *channel);

#endif
