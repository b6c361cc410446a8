/* The delivery queue of a channel. Private to this directory. */

#ifndef NEAP_CHANNEL_DELIVERY_H
#define NEAP_CHANNEL_DELIVERY_H

#include "channel/channel.h"

/* Appends a zeroed entry to the delivery queue, which owns it, and marks the channel as busy. */
struct neap_row *neap_delivery_append(struct neap_channel *channel);

/* Recomputes the free receive space that the stack reports to its layers. */
void neap_delivery_update_space(struct neap_channel *channel);

/* Frees all inboxes and undelivered messages. Queued events remain. */
void neap_delivery_free_inboxes(struct neap_channel *channel);

#endif
