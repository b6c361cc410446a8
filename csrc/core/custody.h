/* Custody: the engine's record of the messages that a Lua layer or a plug-in has received and not
 * passed on yet. It lets such a layer drop, clone, split and delay messages without knowing what
 * the other layers have attached to them.
 *
 * A received message and its clones share one record. The record is *pending* until one of them is
 * passed on in the direction in which the message travelled, or all of them are freed.
 *
 *   - The trackers (core/receipt.h) follow every copy that is passed on, so the message counts as
 *     processed when the last of those is freed. Copies that the layer still holds do not delay it.
 *   - The charge (core/gate.h) goes with the first copy that is passed down to the same
 *     destination. Otherwise it is refunded.
 *   - An event that must follow earlier messages, such as end_of_view, is deferred until the
 *     records that were pending at its arrival no longer are. On the way up, later events and
 *     messages wait behind it. On the way down they do not; some events precede their messages.
 *
 *         input           m1  m2  E  m3       the layer sees E at once
 *         its output      E   m3  m1  m2
 *         passed on       m1  m2  E  m3
 *
 *     No event waits for the incoming messages that have the header of a provider of "frag".
 *
 *   - Likewise, a protocol message of a higher layer does not overtake the outgoing messages of its
 *     stream. A layer can therefore delay only the application's messages.
 *   - The arrival of one piece must not confirm a synchronous send. Above rsvp, the pieces are
 *     marked NEAP_PIECE. Below it, they lose NEAP_RSVP, so that no `stored` event reports them.
 *
 * For a provider of ucast_reliable or mcast_reliable, the records also show the progress that the
 * timeouts of other layers need (core/progress.h):
 *
 *   - A message that the layer passes up has been received.
 *   - A message from above is unacked while the layer holds a copy. Freeing the last copy of the
 *     oldest message of a stream is an ack, for a multicast by all members.
 *   - The engine numbers the messages of each stream. If the layer has neither answered
 *     get_send_status nor sent `sent`, the engine does both with those numbers. It sends `sent`
 *     only after a first query, which rsvp makes before each synchronous send.
 *
 * The engine also reports a layer that breaks one of the rules in core/layer.h, with a warning. If
 * world->checking is set, it also stores the text in stack->broken_rule.
 *
 * Built-in C layers do all this themselves, so their messages have no records.
 *
 * Invariant: a layer's stall timer is running exactly while it has deferred output. */

#ifndef NEAP_CORE_CUSTODY_H
#define NEAP_CORE_CUSTODY_H

#include "core/event.h"
#include "core/msg.h"

/* Starts keeping records for a layer. Call it before the layer's `open` handler. If `is_lazy`, the
 * caller may leave out neap_custody_take() for a message that is passed straight on, unless it is
 * outgoing and layer->trackers is not 0. It must call neap_custody_release() for each message that
 * the layer has created. */
void neap_custody_open(struct neap_layer *layer, bool is_lazy);

/* Ends the checks for a layer that is about to close. Its deferred output is forwarded, or
 * discarded if the stack is closing. Does nothing for a layer without records. */
void neap_custody_close(struct neap_layer *layer);

/* Logs an error that names a closed layer if it has leaked messages. */
void neap_custody_check_closed(struct neap_layer *layer);

/* Frees what neap_custody_open() has allocated. The layer must have no messages left. */
void neap_custody_free(struct neap_layer *layer);

/* Forgets what is known about the neighbors of a layer, because the stack has changed. */
void neap_custody_forget_neighbors(struct neap_layer *layer);

/* Creates the record for a message that has reached `layer`, from below if `up`. Takes ownership of
 * `m`, which must not be in a batch, and returns a message that nothing else refers to. */
struct neap_msg *neap_custody_take(struct neap_layer *layer, struct neap_msg *m, bool up);

/* Calls neap_custody_take() for each message of a batch, in place. */
void neap_custody_take_batch(struct neap_layer *layer, struct neap_batch *batch, bool up);

/* Call this after each call of the layer's `down` handler, once its dropped messages are freed. */
void neap_custody_after_down(struct neap_layer *layer);

/* Returns 0 unless `m` has a pending record. Otherwise returns its position in the order of
 * arrival, from 1, which is negated for a message from above. */
NEAP_EXPORT int64_t neap_custody_pending_arrival(const struct neap_msg *m);

/* Prepares a message for leaving the layer, and ends its custody if it has a record. */
void neap_custody_release(struct neap_layer *layer, struct neap_msg *m, bool up);

/* Removes the headers that a received message has from the layers below `layer`. */
void neap_custody_strip_lower_headers(const struct neap_layer *layer, struct neap_msg *m);

/* Returns the name of the layer below `layer` that makes messages like `m` reliable, or NULL. */
NEAP_EXPORT const char *neap_custody_reliable_below(
  struct neap_layer *layer, const struct neap_msg *m);

/* Called by the transport when it drops `m` as about `excess` bytes too large for a packet. If `m`
 * is reliable, and exactly one Lua layer or plug-in is known to have added that much to it, reports
 * that layer. Borrows `m`. */
void neap_custody_on_too_big(struct neap_stack *stack, const struct neap_msg *m, int64_t excess);

/* Answers `query` for a reliable layer that does not: a message is unconfirmed while a layer holds
 * a copy of it. Returns false if no layer is known to keep its messages in that way. */
bool neap_custody_answer_unconfirmed(
  struct neap_stack *stack, struct neap_unconfirmed_event *query);

/* ---- Called by the engine ---- */

/* Releases the messages of `batch`, and passes them on or defers them. Leaves the batch empty. */
void neap_custody_pass(struct neap_layer *layer, struct neap_batch *batch, bool up);

/* Returns true if the layer's output event must wait. The event's references are then taken. */
bool neap_custody_defer(struct neap_layer *layer, struct neap_event *event, bool up);

/* Follows the layer's own handling of get_send_status. Returns true if it has answered in the
 * layer's place. */
bool neap_custody_answer_send_status(
  struct neap_layer *layer, struct neap_get_send_status_event *status, bool has_answered);

/* Adds `copy` to the record of `m`, which must have one. */
void neap_custody_on_clone(const struct neap_msg *m, struct neap_msg *copy);

/* Notes that `m`, which must have a record, gets another body. */
void neap_custody_on_set_body(const struct neap_msg *m);

/* Notes that the content of `m`, which must have a record, lives on in another message. */
void neap_custody_on_pack(const struct neap_msg *m);

/* Gives `m`, which the layer has charged, its own record, so that a drop refunds the charge. */
void neap_custody_on_charge(struct neap_layer *layer, struct neap_msg *m);

/* Removes `m` from its record. */
void neap_custody_on_destroy(struct neap_msg *m);

#endif
