/* The lag of the event loop, and the time of C callbacks; see activity.h. */

#include "channel/activity.h"

#include "base/minmax.h"
#include "channel/private.h"

#include <inttypes.h>
#include <stdio.h>

/* Returns the number of the period that contains `time`; see neap_activity.lags. */
static uint64_t period_of(uint64_t time)
{
  return time / NEAP_S(NEAP_RECENT_SECONDS / 2);
}

/* The timeline gets every block, at the time when it began. Only the log is rate-limited. */
static void log_blocked_loop(struct neap_channel *channel, uint64_t now, uint64_t lag)
{
  const char *handler = channel->world->blocked_by;
  char text[64 + NEAP_BLOCKED_BY_SIZE], length[24];
  snprintf(text, sizeof text, "the event loop was blocked for %u ms%s%s",
    (unsigned)(lag / NEAP_MS(1)), *handler ? " by " : "", handler);
  snprintf(length, sizeof length, "%" PRIu64, lag);
  struct neap_record record = {
    NEAP_LEVEL_WARNING, "loop_blocked", text, .member = channel->name, .group = channel->cluster};
  if (neap_may_warn(&channel->activity.log_limit, now))
    neap_logger_write(channel->world->logger, &record);
  record.fields[0] = (struct neap_record_field){"length", length, true};
  record.fields[1] = (struct neap_record_field){"handler", *handler ? handler : nullptr};
  neap_timeline_add(&channel->owner.timeline, &record, now - lag);
}

void neap_activity_note_lag(struct neap_world *world, uint64_t now, uint64_t lag)
{
  neap_list_each (struct neap_channel, channel, &world->channels) {
    struct neap_activity *activity = &channel->activity;
    /* A program may block the loop while it starts up. That is harmless until it has joined, and
     * the part of a lag before the channel was opened does not count either. */
    if (channel->state != NEAP_CHANNEL_JOINED) continue;
    uint64_t own_lag = neap_min(lag, now - activity->opened_at);
    struct neap_lag *worst = &activity->lags[period_of(now) % 2];
    if (own_lag > worst->length || period_of(worst->ended_at) != period_of(now))
      *worst = (struct neap_lag){.length = own_lag, .ended_at = now};
    if (own_lag >= NEAP_BLOCKED_LAG) log_blocked_loop(channel, now, own_lag);
  }
  world->blocked_by[0] = 0;
}

static void note_slow_run(
  struct neap_channel *channel, const struct neap_msg *request, uint64_t time, uint32_t count)
{
  struct neap_activity *activity = &channel->activity;
  struct neap_slow_calls key = {.magnitude = (uint32_t)__builtin_clzll(time / count)};
  struct neap_slice name, args;
  if (request && neap_services_read_name(request, &name, &args))
    snprintf(key.name, sizeof key.name, name.len ? "service '%.*s'" : "request callback",
      (int)name.len, (const char *)name.at);
  if (time >= NEAP_BLOCKED_LAG)
    snprintf(channel->world->blocked_by, NEAP_BLOCKED_BY_SIZE, "the %s",
      *key.name ? key.name : "C message callback");
  struct neap_slow_calls *calls = activity->c_slow, *end = calls + activity->c_slow_count;
  while (calls < end && (calls->magnitude != key.magnitude || strcmp(calls->name, key.name)))
    calls++;
  if (calls == activity->c_slow + NEAP_SLOW_CALLS_MAX) return;
  if (calls == end) activity->c_slow[activity->c_slow_count++] = key;
  calls->time += (double)time;
  calls->count += count;
}

void neap_activity_note_c_run(
  struct neap_channel *channel, const struct neap_msg *request, uint64_t time, uint32_t count)
{
  struct neap_activity *activity = &channel->activity;
  activity->c_time += (double)time;
  activity->c_messages += count;
  bool is_slow = time >= (uint64_t)count * NEAP_SLOW_CALL;
  if (is_slow) note_slow_run(channel, request, time, count);
  if (is_slow || time >= NEAP_LONG_RUN)
    activity->single_runs = NEAP_SINGLE_RUNS;
  else if (activity->single_runs)
    activity->single_runs--;
}

struct neap_lag neap_activity_worst_lag(const struct neap_channel *channel)
{
  struct neap_lag worst = {0};
  for (int i = 0; i < 2; i++) {
    const struct neap_lag *lag = &channel->activity.lags[i];
    bool is_recent = period_of(lag->ended_at) + 1 >= period_of(channel->world->now);
    if (is_recent && lag->length > worst.length) worst = *lag;
  }
  return worst;
}
