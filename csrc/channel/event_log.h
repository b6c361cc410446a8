/* Turns the events that a channel queues for the application into log records. */

#ifndef NEAP_CHANNEL_EVENT_LOG_H
#define NEAP_CHANNEL_EVENT_LOG_H

#include "channel/channel.h"

/* Logs `event` (borrowed) if it is of interest to an operator. */
void neap_channel_log_event(const struct neap_channel *channel, const struct neap_event *event);

#endif
