/* Fixed membership: addressing members by name, with or without views.
 *
 *     neap_require_names(layer);                                        in `open`
 *     m = neap_msg_new_internal(layer, neap_peer_named(layer, "bob"), NEAP_NO_RELIABILITY);
 *     if (!strcmp(m->from->name, "bob")) ...                            in `up`
 *
 * A member gets a new address at each restart. Its name stands for its newest address, unless only
 * an older one answers a lookup. A name without an address gets a placeholder, a local peer. The
 * transport holds the messages to a placeholder, and the discovery layer those from a sender
 * without a name, while discovery asks all members for their names. It also asks when a name is
 * used whose member has been silent, because that member may have restarted.
 *
 * Names are not authenticated beyond what the encrypt layer does. */

#ifndef NEAP_CORE_NAMES_H
#define NEAP_CORE_NAMES_H

#include "core/msg.h"
#include "core/rate_limit.h"
#include "core/timer.h"

/* The minimum interval between requests for names, and the silence after which a name is looked up
 * again. A guess: longer than most round trips, and shorter than an election timeout. */
#define NEAP_NAME_LOOKUP_INTERVAL NEAP_MS(250)

/* Announces this member, and makes the stack deliver only messages whose sender has a name. Returns
 * false, and does nothing, if no discovery layer is below `layer`. */
NEAP_EXPORT bool neap_require_names(struct neap_layer *layer);

/* Returns the destination (borrowed) for a message to the member `name`. Call it for each message,
 * or at least in each turn. Implies neap_require_names(). Without names.keeps_unresolved, a message
 * to a placeholder is unreliable, and is lost unless the name is found within 2 s. Returns NULL if
 * the name is empty or too long, there is no discovery layer, or the peer table is full. */
struct neap_peer *neap_peer_named(struct neap_layer *layer, const char *name);

/* Makes the discovery layer ask all members for their names, and so tell them this member's, unless
 * it has just done so. A layer that only multicasts must repeat this until it is answered: without
 * IP multicast, the others cannot ask a member that is not among their seeds. */
void neap_look_up_names(struct neap_layer *layer);

/* Returns the peer (borrowed) that `name` stands for, or NULL. Never returns a placeholder. */
NEAP_EXPORT struct neap_peer *neap_peer_find_named(struct neap_stack *stack, const char *name);

/* ---- For the transport and the discovery layer ---- */

/* Returns the destination of a packet for any member with this name and stack->names.scope. */
struct neap_addr neap_name_address(const struct neap_stack *stack, const char *name);

enum { NEAP_NAME_QUEUE_MESSAGES = 256, NEAP_NAME_QUEUE_BYTES = 1 << 20 };

/* Messages that wait for the address of their destination or the name of their sender. */
struct neap_name_queue {
  struct neap_name_wait {
    struct neap_msg *m; /* Owned. */
    uint64_t expires_at;
  } *waits; /* Owned; oldest first. */
  uint32_t count, capacity;
  uint64_t bytes, dropped;
  struct neap_rate_limit warning_limit;
  struct neap_timer timer; /* Set up by the layer, to call neap_name_queue_take(). */
};

/* Appends `m` and takes ownership of it. A full queue drops its oldest messages. */
void neap_name_queue_add(struct neap_name_queue *queue, struct neap_msg *m);

/* Moves the messages that need not wait any more to `ready`, and drops those that have expired. If
 * any remain, asks for names and starts the timer. */
void neap_name_queue_take(struct neap_name_queue *queue, struct neap_batch *ready);

/* Frees the messages and the queue's memory. */
void neap_name_queue_close(struct neap_name_queue *queue);

#endif
