/* Holds back requests while this member fetches its state; see call_hold.c. */

#ifndef NEAP_CHANNEL_CALL_HOLD_H
#define NEAP_CHANNEL_CALL_HOLD_H

#include "channel/channel.h"

/* Applies a fetch, if there is one, to a request that has arrived. Returns true if `m` must not go
 * to its inbox, because a copy waits or it has been refused. `m` is borrowed. */
bool neap_call_hold_on_arrival(struct neap_channel *channel, struct neap_msg *m);

/* Disposes of the waiting multicast requests, because a state has been installed. `digest` lists
 * the multicasts that it includes, and is NULL if it includes all that have been delivered. */
void neap_call_hold_on_installed(struct neap_channel *channel, const struct neap_digest *digest);

/* Releases the waiting multicast requests up to `missed`, a field of state_begin. */
void neap_call_hold_on_begin(struct neap_channel *channel, const struct neap_digest *missed);

/* Refuses the waiting calls of this member's handlers, for which the next attempt would wait. */
void neap_call_hold_on_aborted(struct neap_channel *channel);

/* Answers the waiting requests, because the fetch has failed or has been cancelled. */
void neap_call_hold_on_fetch_failed(struct neap_channel *channel);

/* Lets the remaining requests run, because the multicasts that the fetch held back have arrived. */
void neap_call_hold_release(struct neap_channel *channel);

/* Frees the waiting requests, because the stack has closed. */
void neap_call_hold_clear(struct neap_channel *channel);

#endif
