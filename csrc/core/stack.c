/* The construction and destruction of stacks.
 *
 * Construction relies on a valid specification, and can fail only in a layer's `open`. Destruction
 * has two steps, close and destroy, because the application may still hold messages that point into
 * a closed stack. */

#include "core/stack.h"

#include "base/alloc.h"
#include "base/minmax.h"
#include "core/custody.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "core/msg_pool.h"
#include "core/signature.h"
#include "schema/protocols.h"

#include <stdio.h>
#include <string.h>

const char *neap_layer_spec_name(const struct neap_layer_spec *layer)
{
  return layer->as ? layer->as : layer->class->name;
}

int neap_setting_parse(const struct neap_attr *attr, const struct neap_setting *setting,
  struct neap_value *value, char *reason, size_t size)
{
  return setting->is_number ? neap_attr_number(attr, setting->number, value, reason, size)
                            : neap_attr_parse(attr, setting->text, value, reason, size);
}

/* ---- Opening ---- */

static void set_attributes(struct neap_layer *layer, const struct neap_layer_spec *spec)
{
  for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
    if (attr->kind != NEAP_PARAM) continue;
    struct neap_value value = neap_attr_default(attr);
    neap_attr_put(layer, attr, &value);
  }
  for (uint32_t s = 0; s < spec->setting_count; s++) {
    char reason[NEAP_ERROR_MAX];
    struct neap_value value;
    const struct neap_attr *attr = neap_attr_find(layer->class, spec->settings[s].attr);
    NEAP_ASSERT(
      attr && neap_setting_parse(attr, &spec->settings[s], &value, reason, sizeof reason) == 0);
    neap_attr_put(layer, attr, &value);
  }
}

static char *name_copy(const char *name)
{
  size_t len = strlen(name) + 1;
  char *copy = neap_calloc(1, len < NEAP_LAYER_NAME ? NEAP_LAYER_NAME : len);
  return memcpy(copy, name, len);
}

void neap_class_ref(const struct neap_class *class)
{
  if (class && class->refs) ((struct neap_class *)(uintptr_t)class)->refs++;
}

void neap_class_unref(const struct neap_class *class)
{
  if (!class || !class->refs) return;
  NEAP_ASSERT(class->refs > 1);
  ((struct neap_class *)(uintptr_t)class)->refs--;
}

struct neap_layer *neap_layer_new(struct neap_stack *stack, const struct neap_layer_spec *spec)
{
  struct neap_layer *layer = neap_calloc(1, spec->class->size);
  neap_class_ref(spec->class);
  layer->class = spec->class;
  layer->stack = stack;
  layer->name = name_copy(neap_layer_spec_name(spec));
  set_attributes(layer, spec);
  return layer;
}

void neap_layer_bind_headers(struct neap_layer *layer)
{
  const struct neap_registry *registry = &layer->stack->registry;
  layer->hdr_mask = neap_registry_mask(registry, layer->class->headers);
  for (int h = 0; h < NEAP_LAYER_HEADERS; h++) layer->at[h] = registry->slots[layer->slots[h]].at;
}

/* Returns where the limit on bodies directly above `layer` is stored. */
static uint64_t *max_body_above(const struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  for (uint32_t i = layer->position; i--;)
    if (stack->layers[i]->max_body_below) return &stack->layers[i]->max_body_below;
  return &stack->max_body;
}

static void apply_max_body(struct neap_layer *layer)
{
  const struct neap_class *class = layer->class;
  const struct neap_attr *param =
    class->max_body_param ? neap_attr_find(class, class->max_body_param) : NULL;
  uint64_t declared = param ? neap_attr_get(layer, param).number : class->max_body;
  if (!param && !declared) return;
  uint64_t *limit = max_body_above(layer);
  if (!layer->max_body_below) layer->max_body_below = *limit;
  *limit = declared ? neap_min(declared, (uint64_t)NEAP_BODY_MAX) : layer->max_body_below;
}

void neap_layer_restore_max_body(struct neap_layer *layer)
{
  if (layer->max_body_below) *max_body_above(layer) = layer->max_body_below;
}

/* Updates what depends on who provides a guarantee, which can depend on parameters. */
static void update_providers(struct neap_stack *stack)
{
  for (uint32_t i = 0; i < stack->count; i++) neap_custody_forget_neighbors(stack->layers[i]);
  stack->transport.loopback = neap_find_provider(stack->layers, stack->count, "mcast_reliable") < 0;
}

void neap_layer_on_change(struct neap_layer *layer, const struct neap_attr *attr)
{
  apply_max_body(layer);
  update_providers(layer->stack);
  if (layer->class->changed) layer->class->changed(layer, attr);
}

int neap_layer_open(struct neap_layer *layer, struct neap_error *err)
{
  apply_max_body(layer);
  uint64_t max_body = layer->stack->max_body;
  int code = layer->class->open ? layer->class->open(layer, err) : 0;
  /* A transport or plug-in may store its limit in `open` instead of declaring it. */
  if (layer->stack->max_body != max_body) layer->max_body_below = max_body;
  layer->open = code == 0;
  if (code) neap_error(err, code, "%s: cannot open", layer->name);
  return code;
}

static void mark_optional_slots(struct neap_registry *registry, uint64_t mask)
{
  for (; mask; mask &= mask - 1) {
    struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    slot->is_optional = slot->forms->protocol >= NEAP_USER_HEADERS && !slot->forms->has_derived_id;
  }
}

void neap_stack_arrange(struct neap_stack *stack, struct neap_layer *const *layers, uint32_t count)
{
  struct neap_mailbox boxes[2 * NEAP_LAYERS_MAX] = {0};
  uint64_t hdr_masks[NEAP_LAYERS_MAX];
  stack->end_turn_mask = 0;
  stack->nonempty_mask = 0;
  for (uint32_t i = 0; i < count; i++) {
    struct neap_layer *layer = stack->layers[i] = layers[i];
    if (layer->up_box) {
      boxes[2 * i] = *layer->up_box;
      boxes[2 * i + 1] = *layer->down_box;
    }
    layer->position = (uint8_t)i;
    /* engine.c relies on up mailboxes having even indexes and down mailboxes odd ones. */
    layer->up_box = &stack->boxes[2 * i];
    layer->down_box = &stack->boxes[2 * i + 1];
    if (layer->class->end_turn) stack->end_turn_mask |= (uint32_t)1 << i;
    hdr_masks[i] = layer->hdr_mask;
    if (layer->class->traits & NEAP_OPTIONAL)
      mark_optional_slots(&stack->registry, layer->hdr_mask);
  }
  stack->count = count;
  memcpy(stack->boxes, boxes, sizeof boxes);
  for (uint32_t i = 0; i < 2 * count; i++)
    if (boxes[i].first) stack->nonempty_mask |= (uint64_t)1 << i;
  neap_registry_set_owners(&stack->registry, hdr_masks, count);
  update_providers(stack);
}

static void create_layers(struct neap_stack *stack, const struct neap_stack_spec *spec)
{
  struct neap_layer *layers[NEAP_LAYERS_MAX];
  char reason[NEAP_ERROR_MAX];
  for (uint32_t i = 0; i < spec->count; i++) {
    struct neap_layer *layer = layers[i] = neap_layer_new(stack, &spec->layers[i]);
    if (!layer->class->headers) continue;
    int added = neap_registry_add(
      &stack->registry, layer->class->headers, i, layer->slots, reason, sizeof reason);
    NEAP_ASSERT(added >= 0); /* neap_stack_check() has verified the headers. */
    neap_layer_bind_headers(layer);
  }
  stack->pools.msgs = neap_msg_pool_find(&stack->world->msg_pools, stack->registry.size);
  neap_stack_arrange(stack, layers, spec->count);
}

/* Returns layer `i` from the top, except that a layer that seals changes places with the transport,
 * which needs the sealer for as long as it is open. */
static struct neap_layer *layer_in_close_order(const struct neap_stack *stack, uint32_t i)
{
  uint32_t last = stack->count - 1;
  if (!last || i + 1 < last || !(stack->layers[last - 1]->class->traits & NEAP_SEALS))
    return stack->layers[i];
  return stack->layers[i == last ? last - 1 : last];
}

struct neap_stack *neap_stack_open(struct neap_world *world, const struct neap_stack_spec *spec,
  struct neap_stack_owner *owner, const char *cluster, const char *name, struct neap_error *err)
{
  struct neap_stack *stack = neap_calloc(1, sizeof *stack);
  NEAP_ASSERT(spec->count <= NEAP_LAYERS_MAX);
  stack->world = world;
  stack->owner = owner;
  stack->rx_space = stack->max_body = UINT64_MAX;
  stack->transport.packet_size = stack->transport.packet_body = NEAP_SLAB_BYTES;
  neap_link_init(&stack->ready);
  neap_link_insert_before(&world->stacks, &stack->link);
  neap_random_seed(&stack->random, neap_random_next(&world->random));
  snprintf(stack->cluster, sizeof stack->cluster, "%s", cluster);
  neap_registry_init_stack(&stack->registry);
  neap_peers_open(stack);
  create_layers(stack, spec);
  bool has_metadata = owner && owner->metadata.len;
  struct neap_addr address =
    neap_addr_new(&stack->random, neap_signature_hash_fixed(spec), has_metadata);
  stack->self = neap_peer_ref(neap_peer_intern(stack, &address));
  stack->self->self = true;
  neap_peer_set_name(stack->self, name, (uint32_t)strlen(name));
  if (has_metadata) neap_peer_set_metadata(stack->self, owner->metadata);
  for (uint32_t i = spec->count; i--;) { /* Bottom up, because a layer may send from `open`. */
    if (neap_layer_open(layer_in_close_order(stack, i), err) == 0) continue;
    neap_stack_close(stack);
    return NULL;
  }
  if (stack->nonempty_mask) neap_stack_ready(stack);
  return stack;
}

/* ---- Closing ---- */

static void box_clear(struct neap_stack *stack, struct neap_mailbox *box)
{
  struct neap_item *item;
  while ((item = neap_mailbox_pop(stack, box))) {
    if (item->is_event)
      neap_event_release(item->event);
    else
      neap_batch_free(&item->batch);
    neap_item_free(stack, item);
  }
}

void neap_layer_free(struct neap_layer *layer)
{
  if (layer->view) neap_view_unref(layer->view);
  for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++)
    if (attr->type == NEAP_TEXT && attr->kind == NEAP_PARAM)
      free(*(char **)(void *)((char *)layer + attr->at));
  neap_custody_free(layer);
  neap_class_unref(layer->class);
  free(layer->peers);
  free(layer->held);
  free((char *)(uintptr_t)layer->name);
  free(layer);
}

void neap_stack_free_removed(struct neap_stack *stack)
{
  struct neap_layer **link = &stack->removed, *layer;
  while ((layer = *link)) {
    if (layer->trackers) {
      link = &layer->next_removed;
      continue;
    }
    *link = layer->next_removed;
    neap_layer_free(layer);
  }
}

void neap_stack_close(struct neap_stack *stack)
{
  if (stack->closed) return;
  stack->closing = true;
  /* Layers cannot be closed while the engine is running them. The engine sees `closing` and calls
   * this function again afterwards. */
  if (stack->in_turn) return;
  if (stack->world->observer) stack->world->observer->stack_closing(stack);
  for (uint32_t i = 0; i < stack->count; i++) {
    struct neap_layer *layer = layer_in_close_order(stack, i);
    neap_custody_close(layer);
    if (layer->open && layer->class->close) layer->class->close(layer);
    layer->open = false;
    neap_batch_free(&layer->corked_output);
  }
  neap_timers_stop_all(stack, NULL);
  neap_peers_close(stack);
  for (uint32_t i = 0; i < stack->count; i++) neap_custody_check_closed(stack->layers[i]);
  for (uint32_t i = 0; i < 2 * stack->count; i++) box_clear(stack, &stack->boxes[i]);
  box_clear(stack, &stack->top);
  neap_completions_notify(stack);
  if (stack->view) neap_view_unref(stack->view);
  stack->view = NULL;
  for (uint32_t i = 0; i < stack->count; i++) {
    if (stack->layers[i]->view) neap_view_unref(stack->layers[i]->view);
    stack->layers[i]->view = NULL;
  }
  neap_link_remove(&stack->ready);
  neap_link_remove(&stack->link);
  if (stack->pools.body_slab) neap_slab_free(stack->world, stack->pools.body_slab);
  stack->pools.body_slab = NULL;
  stack->closed = true;
  struct neap_stack_owner *owner = stack->owner;
  stack->owner = NULL;
  if (owner) owner->ops->closed(owner, stack);
  /* If messages or other references (`holders`) remain, releasing the last one frees the stack. */
  if (!stack->pools.msgs_in_use && !stack->holders) neap_stack_destroy(stack);
}

void neap_stack_destroy(struct neap_stack *stack)
{
  neap_completions_notify(stack);
  NEAP_ASSERT(
    !stack->pools.msgs_in_use && !stack->pools.items_in_use && !stack->pools.events_in_use);
  NEAP_ASSERT(!stack->pools.completions_in_use && !stack->pending && !stack->parked);
  while (stack->pools.items) {
    struct neap_item *item = stack->pools.items;
    stack->pools.items = item->next;
    free(item);
  }
  while (stack->pools.events) {
    struct neap_event *event = stack->pools.events;
    stack->pools.events = event->next;
    free(event);
  }
  for (uint32_t i = 0; i < stack->count; i++) neap_layer_free(stack->layers[i]);
  neap_stack_free_removed(stack);
  for (uint32_t i = 0; i < stack->gate.capacity; i++) free(stack->gate.classes[i]);
  free(stack->gate.classes);
  free(stack->broken_rule.text);
  free(stack->before_trial);
  neap_peers_free(stack);
  free(stack);
}

struct neap_stack *neap_stack_find(
  const struct neap_world *world, const struct neap_stack *after, const char *member)
{
  const struct neap_link *link = after ? after->link.next : world->stacks.next;
  for (; link != &world->stacks; link = link->next) {
    struct neap_stack *stack = NEAP_CONTAINER_OF(link, struct neap_stack, link);
    if (!strcmp(stack->self->name, member)) return stack;
  }
  return NULL;
}

struct neap_layer *neap_stack_layer(const struct neap_stack *stack, const char *name)
{
  for (uint32_t i = 0; i < stack->count; i++)
    if (!strcmp(stack->layers[i]->name, name)) return stack->layers[i];
  return NULL;
}
