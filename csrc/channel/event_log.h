/* Turns the events that a channel queues for the application into log records. */

#ifndef NEAP_CHANNEL_EVENT_LOG_H
#define NEAP_CHANNEL_EVENT_LOG_H

#include "base/logger.h"
#include "channel/channel.h"

/* Writes a record for this member. `peer` may be NULL. */
void neap_channel_log(struct neap_channel *channel, enum neap_level level, const char *event,
  const char *text, const struct neap_peer *peer);

/* Logs `event` (borrowed) if it is of interest to an operator. */
void neap_channel_log_event(struct neap_channel *channel, const struct neap_event *event);

#endif
