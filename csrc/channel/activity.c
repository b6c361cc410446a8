/* Handler time and the lag of the event loop; see activity.h. */

#include "channel/activity.h"

#include "base/minmax.h"
#include "channel/channel.h"

#include <stdio.h>

/* For how long the worst lag is kept. Prometheus scrapes at least this often by default. */
#define LAG_PERIOD NEAP_S(60)

/* On a real network, world->now does not advance while callbacks run. */
static uint64_t read_clock(const struct neap_world *world)
{
  return world->time_slice.clock ? world->time_slice.clock() : world->now;
}

double neap_activity_enter(struct neap_channel *channel)
{
  uint64_t now = read_clock(channel->world);
  if (channel->activity.running++ == 0) channel->activity.running_since = now;
  return (double)now;
}

double neap_activity_leave(struct neap_channel *channel)
{
  struct neap_activity *activity = &channel->activity;
  uint64_t now = read_clock(channel->world);
  NEAP_ASSERT(activity->running);
  if (--activity->running == 0) activity->handler_time += now - activity->running_since;
  return (double)now;
}

uint64_t neap_activity_handler_time(const struct neap_channel *channel)
{
  const struct neap_activity *activity = &channel->activity;
  if (!activity->running) return activity->handler_time;
  return activity->handler_time + (read_clock(channel->world) - activity->running_since);
}

static void note_block(struct neap_channel *channel, uint64_t now, uint64_t length)
{
  struct neap_activity *activity = &channel->activity;
  activity->block_length = length;
  activity->block_ended_at = now;
  strcpy(activity->blocked_by, channel->world->blocked_by);
  if (!neap_may_warn(&activity->log_limit, now)) return;
  char text[64 + NEAP_BLOCKED_BY_SIZE];
  snprintf(text, sizeof text, "the event loop was blocked for %u ms%s%s",
    (unsigned)(length / NEAP_MS(1)), *activity->blocked_by ? " by " : "", activity->blocked_by);
  struct neap_record record = {
    NEAP_LEVEL_WARNING, "loop_blocked", text, .member = channel->name, .group = channel->cluster};
  neap_logger_write(channel->world->logger, &record);
}

void neap_activity_note_lag(struct neap_world *world, uint64_t now, uint64_t lag)
{
  for (struct neap_link *l = world->channels.next; l != &world->channels; l = l->next) {
    struct neap_channel *channel = NEAP_CONTAINER_OF(l, struct neap_channel, link);
    struct neap_activity *activity = &channel->activity;
    /* A program may prepare for as long as it likes before it has joined. */
    if (channel->state != NEAP_CHANNEL_JOINED) continue;
    uint64_t own_lag = neap_min(lag, now - activity->opened_at);
    if (own_lag >= neap_activity_loop_lag(channel)) {
      activity->max_lag = own_lag;
      activity->max_lag_at = now;
    }
    if (own_lag >= NEAP_BLOCKED_LAG) note_block(channel, now, own_lag);
  }
  world->blocked_by[0] = 0;
}

uint64_t neap_activity_loop_lag(const struct neap_channel *channel)
{
  const struct neap_activity *activity = &channel->activity;
  return channel->world->now < activity->max_lag_at + LAG_PERIOD ? activity->max_lag : 0;
}
