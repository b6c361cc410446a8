/* A queue in which a built-in layer keeps incoming messages and events, to pass them up later.
 *
 * Some events describe a position in a stream of reliable messages, for example that a connection
 * has ended. events.def flags them AFTER_MCASTS_UP or AFTER_UCASTS_UP. A layer need not know these
 * kinds: it offers each event to neap_queue_defer(), which takes those that would overtake a
 * message. For Lua layers and plug-ins, the engine does the same by itself (core/custody.h).
 *
 * A zeroed queue is empty. The queue owns its contents. The layer must bound its length. */

#ifndef NEAP_CORE_QUEUE_H
#define NEAP_CORE_QUEUE_H

#include "core/event.h"

/* Consecutive messages, or one event. */
struct neap_queue_item {
  struct neap_queue_item *next;
  struct neap_batch batch; /* Empty if the item is an event. */
  struct neap_event event;
  bool is_ahead; /* The item has the messages from neap_queue_push_ahead(). */
};

struct neap_queue {
  struct neap_queue_item *first, *last;
  uint64_t messages, bytes, events; /* Totals of the contents. */
  unsigned blocked_flags; /* An event with one of these flags would overtake a queued message. */
};

/* Takes ownership of a non-empty batch on its way up, as neap_pass_up() does. */
typedef void neap_queue_deliver_fn(struct neap_layer *layer, struct neap_batch *batch);

/* Appends a message, and takes ownership of it. */
void neap_queue_push(struct neap_queue *q, struct neap_msg *m);

/* Like neap_queue_push(), but puts `m` before everything that was not added with this function. */
void neap_queue_push_ahead(struct neap_queue *q, struct neap_msg *m);

/* Appends a copy of an event. A query or an answer keeps its origin. */
void neap_queue_push_event(struct neap_queue *q, const struct neap_event *event);

/* Appends a copy of an event from below and returns true, if the event must not overtake the
 * contents of the queue. The layer's handler then returns NEAP_STOP. */
bool neap_queue_defer(struct neap_queue *q, const struct neap_event *event);

/* Removes the first item, which must exist. Sends an event up from `layer`, and gives messages to
 * `deliver`. */
void neap_queue_pass_first(
  struct neap_queue *q, struct neap_layer *layer, neap_queue_deliver_fn *deliver);

/* Removes the first item, which must be an event. The caller owns the references of the result. */
struct neap_event neap_queue_take_event(struct neap_queue *q);

/* Removes the first item, which must have messages. The caller owns them. */
struct neap_batch neap_queue_take_batch(struct neap_queue *q);

/* Calls neap_queue_pass_first() until the queue is empty. */
void neap_queue_pass_all(
  struct neap_queue *q, struct neap_layer *layer, neap_queue_deliver_fn *deliver);

/* Discards the contents. */
void neap_queue_clear(struct neap_queue *q);

/* Asserts that the totals match the contents. */
void neap_queue_check(const struct neap_queue *q);

#endif
