/* Evaluates the probes of a simulation. See coverage.h. */

#include "debug/coverage.h"

static bool has_header(const struct neap_registry *registry, const struct neap_batch *batch,
  const struct neap_probe *probe)
{
  unsigned index, variant;
  if (!neap_registry_find(
        registry, probe->header->protocol, probe->header->class, &index, &variant))
    return false;
  const struct neap_slot *slot = &registry->slots[index];
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    if (!(m->present >> index & 1) || *neap_slot_variant(slot, m) != variant) continue;
    if (probe->value < 0 || !slot->type) return true;
    const struct neap_field *type = &slot->fields[slot->type - 1];
    if (neap_field_number(type, neap_slot_at(slot, m)) == probe->value) return true;
  }
  return false;
}

void neap_probes_update(const struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_batch *received, const struct neap_batch *sent)
{
  const struct neap_class *class = layer ? layer->class : NULL;
  for (uint32_t i = 0; i < stack->world->probe_count; i++) {
    struct neap_probe *probe = &stack->world->probes[i];
    if (probe->class != class || probe->is_hit) continue;
    if (probe->gauge)
      probe->is_hit = neap_attr_get(layer, probe->gauge).number == (uint64_t)probe->value;
    else if (probe->header)
      probe->is_hit = sent && has_header(&stack->registry, sent, probe);
    else
      probe->is_hit = received && received->first && received->first->from != stack->self;
  }
}
