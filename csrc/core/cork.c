/* Holds back the output of layers during a flush; see cork.h. */

#include "core/cork.h"

void neap_cork_on_answer(struct neap_layer *layer, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_PREPARE_FLUSH && !layer->cork) layer->cork = NEAP_CORK_MULTICASTS;
  if (event->kind == NEAP_EVENT_QUIESCE) layer->cork = NEAP_CORK_ALL;
}

void neap_cork_on_unblock(struct neap_layer *layer)
{
  layer->cork = NEAP_CORK_NONE;
  neap_pass_released(layer, &layer->corked_output, false);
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
    bool waits = layer->cork == NEAP_CORK_ALL || (!m->to && !(m->flags & NEAP_NO_RELIABILITY));
    neap_batch_push(waits ? &layer->corked_output : &rest, m);
  }
  *batch = rest;
}

void neap_cork_on_removal(struct neap_layer *layer)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  layer->cork = NEAP_CORK_NONE;
  while ((m = neap_batch_pop(&layer->corked_output))) {
    if (m->present & layer->hdr_mask && (m->marks & NEAP_INTERNAL || !m->charge_count)) {
      neap_drop_msg(layer, m);
      continue;
    }
    m->present &= ~layer->hdr_mask;
    neap_batch_push(&out, m);
  }
  neap_pass_released(layer, &out, false);
}
