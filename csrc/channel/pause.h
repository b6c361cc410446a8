/* The pause in the delivery of multicasts that makes a provider's state exact; see pause.c. */

#ifndef NEAP_CHANNEL_PAUSE_H
#define NEAP_CHANNEL_PAUSE_H

#include "core/stack.h"

struct neap_channel;
struct neap_inbox;

/* The senders whose multicasts are held back. */
enum neap_pause_scope { NEAP_PAUSE_NONE, NEAP_PAUSE_AWAITED, NEAP_PAUSE_ALL };

struct neap_pause {
  uint8_t scope;   /* enum neap_pause_scope */
  bool passes_own; /* NEAP_PAUSE_ALL does not apply to this member's multicasts. */
  uint32_t rounds; /* The number of times that the scope has become NEAP_PAUSE_ALL. */
  uint64_t round_started_at, deadline;
  uint32_t busy_senders;       /* How many senders have `is_awaited` set in their inbox. */
  char sender[NEAP_ADDR_TEXT]; /* The name of one of them. */
  struct neap_timer timer;     /* Runs while the provider waits. */
};

/* Initializes channel->pause, whose timer must not be running. */
void neap_pause_init(struct neap_channel *channel);

/* Starts or continues the pause for the current transfer. Returns true if the application may read
 * its state now. Otherwise a state_waiting event tells it when to try again. This function calls
 * the layers directly, so do not use it while the stack is running. */
bool neap_pause_try(struct neap_channel *channel);

/* Ends the pause, if there is one, and has the application take the multicasts that were held. */
void neap_pause_end(struct neap_channel *channel);

/* Returns true if the pause does not apply to the message `m` from the sender of `inbox`. */
bool neap_pause_exempts(const struct neap_inbox *inbox, const struct neap_msg *m);

/* Moves the first deliverable message that the pause allows to the front of `inbox`. Returns false
 * if there is none. */
bool neap_pause_select(const struct neap_channel *channel, struct neap_inbox *inbox);

#endif
