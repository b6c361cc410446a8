/* Measures how the application keeps up with a channel: the time in its handlers, their errors, and
 * how late the event loop runs. These are metrics of the channel, and continue across a rejoin.
 *
 * Handler time is the time during which at least one callback has started and not returned, so it
 * includes that for which a Lua callback is suspended. The clock is read before and after a run of
 * messages from one sender, not for each message. A simulation uses virtual time. */

#ifndef NEAP_CHANNEL_ACTIVITY_H
#define NEAP_CHANNEL_ACTIVITY_H

#include "base/export.h"
#include "core/rate_limit.h"
#include "core/world.h"

struct neap_channel;

/* From this lag on, in ns, the event loop counts as blocked. A guess: more than a busy host causes,
 * and well below the timeouts of the failure detectors. */
enum { NEAP_BLOCKED_LAG = NEAP_MS(500) };

/* Times are in ns. */
struct neap_activity {
  uint64_t opened_at;
  uint32_t running;       /* Callbacks that have started and not returned. */
  uint64_t running_since; /* When `running` last rose from 0. */
  uint64_t handler_time;  /* Up to `running_since`. */
  uint64_t handler_errors;
  uint64_t max_lag, max_lag_at;
  /* The latest lag of at least NEAP_BLOCKED_LAG, or 0, when it ended, and world->blocked_by. */
  uint64_t block_length, block_ended_at;
  char blocked_by[NEAP_BLOCKED_BY_SIZE];
  struct neap_rate_limit log_limit;
};

/* Notes that a callback starts, and returns the time. Calls may nest and overlap. */
NEAP_EXPORT double neap_activity_enter(struct neap_channel *channel);

/* Notes that a callback has returned, and returns the time. */
NEAP_EXPORT double neap_activity_leave(struct neap_channel *channel);

/* Returns the total handler time, including that of the callbacks that are running. */
uint64_t neap_activity_handler_time(const struct neap_channel *channel);

/* Tells the channels of a real world that its loop runs `lag` late at the time `now`. Each member
 * of a group logs a block, at a limited rate. Clears world->blocked_by. */
void neap_activity_note_lag(struct neap_world *world, uint64_t now, uint64_t lag);

/* Returns the worst lag of about the last minute. */
NEAP_EXPORT uint64_t neap_activity_loop_lag(const struct neap_channel *channel);

#endif
