/* Holds the output of layers during a flush; see hold.h. */

#include "core/hold.h"

void neap_hold_on_event(struct neap_layer *layer, const struct neap_event *event)
{
  bool returning = event->answered && event->origin != layer;
  if (event->kind == NEAP_EVENT_PREPARE_FLUSH && returning && !layer->hold) {
    layer->hold = NEAP_HOLD_MULTICASTS;
  } else if (event->kind == NEAP_EVENT_QUIESCE && returning) {
    layer->hold = NEAP_HOLD_ALL;
  } else if (event->kind == NEAP_EVENT_UNBLOCK) {
    layer->hold = NEAP_HOLD_NONE;
    neap_pass_down(layer, &layer->held_output);
  }
}

void neap_hold_filter(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_batch rest = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    bool waits = layer->hold == NEAP_HOLD_ALL || (!m->to && !(m->flags & NEAP_NO_RELIABILITY));
    neap_batch_push(waits ? &layer->held_output : &rest, m);
  }
  *batch = rest;
}

void neap_hold_on_removal(struct neap_layer *layer)
{
  struct neap_msg *m;
  layer->hold = NEAP_HOLD_NONE;
  while ((m = neap_batch_pop(&layer->held_output))) {
    if (m->present & layer->hdr_mask && !m->charge_count) {
      neap_drop_msg(layer, m);
      continue;
    }
    m->present &= ~layer->hdr_mask;
    neap_pass_down_msg(layer, m);
  }
}
