/* Holds back the output of layers during a flush; see cork.h. */

#include "core/cork.h"

void neap_cork_on_event(struct neap_layer *layer, const struct neap_event *event)
{
  bool returning = event->answered && event->origin != layer;
  if (event->kind == NEAP_EVENT_PREPARE_FLUSH && returning && !layer->cork) {
    layer->cork = NEAP_CORK_MULTICASTS;
  } else if (event->kind == NEAP_EVENT_QUIESCE && returning) {
    layer->cork = NEAP_CORK_ALL;
  } else if (event->kind == NEAP_EVENT_UNBLOCK) {
    layer->cork = NEAP_CORK_NONE;
    neap_pass_down(layer, &layer->corked_output);
  }
}

void neap_cork_above(struct neap_layer *layer)
{
  for (unsigned i = 0; i < layer->position; i++) layer->stack->layers[i]->cork = NEAP_CORK_ALL;
}

void neap_cork_filter(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_batch rest = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    bool waits = layer->cork == NEAP_CORK_ALL || neap_msg_is_reliable_mcast(m);
    neap_batch_push(waits ? &layer->corked_output : &rest, m);
  }
  *batch = rest;
}

void neap_cork_on_removal(struct neap_layer *layer)
{
  struct neap_msg *m;
  layer->cork = NEAP_CORK_NONE;
  while ((m = neap_batch_pop(&layer->corked_output))) {
    if (m->present & layer->hdr_mask && (m->marks & NEAP_INTERNAL || !m->charge_count)) {
      neap_gate_refund(m);
      neap_drop_msg(layer, m);
      continue;
    }
    m->present &= ~layer->hdr_mask;
    neap_pass_down_msg(layer, m);
  }
}
