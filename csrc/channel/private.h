/* The functions through which channel.c drives the other files of this directory. */

#ifndef NEAP_CHANNEL_PRIVATE_H
#define NEAP_CHANNEL_PRIVATE_H

#include "channel/channel.h"

/* ---- names.c ---- */

/* Initializes channel->names, which must be zeroed. */
void neap_names_init(struct neap_channel *channel);

/* Indexes the members of stack->view, which has just changed. */
void neap_names_on_view(struct neap_channel *channel);

/* Frees the index, because the stack has closed. */
void neap_names_clear(struct neap_channel *channel);

#endif
