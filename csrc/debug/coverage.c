/* Evaluates the cover points of a simulation. See coverage.h. */

#include "debug/coverage.h"

static bool has_header(const struct neap_registry *registry, const struct neap_batch *batch,
  const struct neap_cover_point *point)
{
  unsigned index, form;
  if (!neap_registry_find(registry, point->header->protocol, point->header->class, &index, &form))
    return false;
  const struct neap_slot *slot = &registry->slots[index];
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    if (!(m->present >> index & 1) || *neap_slot_form(slot, m) != form) continue;
    if (point->value < 0 || !slot->type) return true;
    const struct neap_field *type = &slot->fields[slot->type - 1];
    if (neap_field_number(type, neap_slot_at(slot, m)) == point->value) return true;
  }
  return false;
}

void neap_coverage_update(const struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_batch *received, const struct neap_batch *sent)
{
  const struct neap_class *class = layer ? layer->class : NULL;
  for (uint32_t i = 0; i < stack->world->cover_point_count; i++) {
    struct neap_cover_point *point = &stack->world->cover_points[i];
    if (point->class != class || point->is_hit) continue;
    if (point->gauge)
      point->is_hit = neap_attr_get(layer, point->gauge).number == (uint64_t)point->value;
    else if (point->header)
      point->is_hit = sent && has_header(&stack->registry, sent, point);
    else
      point->is_hit = received && received->first && received->first->from != stack->self;
  }
}
