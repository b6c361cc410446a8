/* The producer side of a channel's delivery queue. Private to this directory. */

#ifndef NEAP_CHANNEL_DELIVERY_H
#define NEAP_CHANNEL_DELIVERY_H

#include "channel/channel.h"

/* Returns the channel that contains a struct neap_stack_owner. */
#define CHANNEL_OF(pointer) NEAP_CONTAINER_OF(pointer, struct neap_channel, owner)

/* Queues a copy of the event, with its own references, for the application. */
void neap_delivery_add_event(struct neap_channel *channel, const struct neap_event *event);

/* Queues a call that has ended for the application. Takes ownership of it. */
void neap_delivery_add_call(struct neap_channel *channel, struct neap_call *call);

/* Returns the inbox of `peer`, which it creates if necessary. */
struct neap_inbox *neap_delivery_inbox(struct neap_channel *channel, struct neap_peer *peer);

/* Appends the request `m`, which has waited for a state, to its inbox. Takes ownership of it. */
void neap_delivery_add_request(struct neap_channel *channel, struct neap_msg *m);

/* Returns a message that was taken from its inbox to the front of that. Takes ownership of it. */
void neap_delivery_put_back(struct neap_channel *channel, struct neap_msg *m);

/* Makes neap_channel_next return `inbox` before any entry of the queue. */
void neap_delivery_interrupt(struct neap_channel *channel, struct neap_inbox *inbox);

/* Has the application look at all inboxes again, because other messages may pass now. */
void neap_delivery_revisit(struct neap_channel *channel);

/* Returns true for the entries whose order matters in ordered delivery. */
bool neap_delivery_keeps_order(const struct neap_delivery *entry);

/* Frees what an entry of the queue owns. */
void neap_delivery_release(struct neap_delivery *entry);

/* Stack callback: moves a batch of messages from one sender into that sender's inbox. */
void neap_delivery_add_batch(struct neap_stack_owner *owner, struct neap_batch *batch);

/* Stack callback: frees the inbox of a peer that is being freed. */
void neap_delivery_remove_peer(struct neap_stack_owner *owner, struct neap_peer *peer);

/* Stack callback: asserts the invariants of the queue and the inboxes. */
void neap_delivery_check(const struct neap_stack_owner *owner);

/* Recomputes stack->rx_space, which tells the layers how many more bytes the inboxes accept. */
void neap_delivery_update_space(struct neap_channel *channel);

/* Frees all inboxes and undelivered messages. Queued events remain, except those that ordered
 * delivery must not report without the messages before them. */
void neap_delivery_free_inboxes(struct neap_channel *channel);

#endif
