/* Holding the output of the layers above flush.
 *
 * A flush may change the layers. A message that has passed an old layer must then not be sent in
 * the next view, and cannot be restored to what it was. During a flush, the engine therefore keeps
 * each message at the output of the layer that created it:
 *
 *     the query prepare_flush has passed the layer on its way back    reliable multicasts
 *     the query quiesce has done so                                   all messages
 *     unblock has reached the layer                                   none; the held ones go down
 *
 * The queries share the mailboxes with the batches, so no message is caught halfway. */

#ifndef NEAP_CORE_HOLD_H
#define NEAP_CORE_HOLD_H

#include "core/layer.h"

/* The values of neap_layer.hold. */
enum neap_hold { NEAP_HOLD_NONE, NEAP_HOLD_MULTICASTS, NEAP_HOLD_ALL };

/* Starts or ends the hold if `event`, which has reached `layer`, calls for it. */
void neap_hold_on_event(struct neap_layer *layer, const struct neap_event *event);

/* Moves the messages that must wait from `batch` to layer->held_output. */
void neap_hold_filter(struct neap_layer *layer, struct neap_batch *batch);

/* Ends the hold of a layer that is being removed. Its own protocol messages are dropped, because no
 * member will have the layer. Other messages go down without its headers. */
void neap_hold_on_removal(struct neap_layer *layer);

#endif
