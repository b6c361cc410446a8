/* Corking: holding back the output of the layers above flush.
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

#ifndef NEAP_CORE_CORK_H
#define NEAP_CORE_CORK_H

#include "core/layer.h"

/* The values of neap_layer.cork. */
enum neap_cork { NEAP_CORK_NONE, NEAP_CORK_MULTICASTS, NEAP_CORK_ALL };

/* Corks the layer if the answered query `event`, which is leaving it, calls for that. */
void neap_cork_on_answer(struct neap_layer *layer, const struct neap_event *event);

/* Uncorks the layer, and passes down the messages that have waited. */
void neap_cork_on_unblock(struct neap_layer *layer);

/* Holds back all output of the layers above `layer` until unblock. This is for new layers, which
 * the queries have not passed. */
void neap_cork_above(struct neap_layer *layer);

/* Moves the messages that must wait from `batch` to layer->corked_output. */
void neap_cork_filter(struct neap_layer *layer, struct neap_batch *batch);

/* Uncorks a layer that is being removed. Its own protocol messages are dropped, because no
 * member will have the layer. Other messages go down without its headers. */
void neap_cork_on_removal(struct neap_layer *layer);

#endif
