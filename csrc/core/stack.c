/* Validation of stack specifications, and the construction and destruction of stacks.
 *
 * Validation reports every error instead of stopping at the first. Construction relies on it, and
 * can fail only in a layer's `open`. Destruction has two steps, close and destroy, because the
 * application may still hold messages that point into a closed stack. */

#include "core/stack.h"

#include "core/custody.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { LOCATION_SIZE = 160, REASON_SIZE = 400 };

/* Lua exposes layers as `channel.stack.<name>`, so these method names cannot be layer names. */
static const char *const reserved_names[] = {
  "set",
  "undo",
  "layers",
  "metrics",
  "journal",
  "applied",
  "insert",
  "remove",
  "replace",
};

struct report {
  neap_problem_fn *problem;
  void *context;
  unsigned count;
};

static void __attribute__((format(printf, 2, 3)))
report_problem(struct report *report, const char *format, ...)
{
  char text[2 * REASON_SIZE];
  va_list list;
  va_start(list, format);
  vsnprintf(text, sizeof text, format, list);
  va_end(list);
  report->count++;
  report->problem(report->context, text);
}

static void format_location(const struct neap_stack_spec *spec, uint32_t line, char *text)
{
  if (line)
    snprintf(text, LOCATION_SIZE, "%s:%u", spec->file, line);
  else
    snprintf(text, LOCATION_SIZE, "%s", spec->file);
}

const char *neap_layer_spec_name(const struct neap_layer_spec *layer)
{
  return layer->as ? layer->as : layer->class->name;
}

/* ---- Validation ---- */

static int parse_setting(const struct neap_attr *attr, const struct neap_setting *setting,
  struct neap_value *value, char *reason)
{
  return setting->is_number ? neap_attr_number(attr, setting->number, value, reason, REASON_SIZE)
                            : neap_attr_parse(attr, setting->text, value, reason, REASON_SIZE);
}

static void check_settings(
  const struct neap_stack_spec *spec, const struct neap_layer_spec *layer, struct report *report)
{
  for (uint32_t s = 0; s < layer->setting_count; s++) {
    const struct neap_setting *setting = &layer->settings[s];
    char location[LOCATION_SIZE], reason[REASON_SIZE];
    struct neap_value value;
    format_location(spec, setting->line ? setting->line : layer->line, location);
    const struct neap_attr *attr = neap_attr_find(layer->class, setting->attr);
    if (!attr || attr->kind != NEAP_PARAM) {
      neap_attr_unknown(
        layer->class, neap_layer_spec_name(layer), setting->attr, reason, sizeof reason);
      report_problem(report, "%s: %s", location, reason);
    } else if (parse_setting(attr, setting, &value, reason) < 0) {
      report_problem(
        report, "%s: %s.%s: %s", location, neap_layer_spec_name(layer), attr->name, reason);
    }
  }
}

static void check_names(const struct neap_stack_spec *spec, struct report *report)
{
  char location[LOCATION_SIZE];
  for (uint32_t i = 0; i < spec->count; i++) {
    const char *name = neap_layer_spec_name(&spec->layers[i]);
    format_location(spec, spec->layers[i].line, location);
    for (size_t r = 0; r < sizeof reserved_names / sizeof *reserved_names; r++)
      if (!strcmp(name, reserved_names[r]))
        report_problem(report,
          "%s: a layer cannot be called '%s': stacks have a method of that name", location, name);
    for (uint32_t k = 0; k < i; k++)
      if (!strcmp(name, neap_layer_spec_name(&spec->layers[k])))
        report_problem(report,
          "%s: there are two layers called '%s': give one of them another name with "
          "as = \"...\"",
          location, name);
    const struct neap_class *class = spec->layers[i].class;
    for (const struct neap_op *op = class->ops; op && op->name; op++)
      if (neap_attr_find(class, op->name))
        report_problem(
          report, "%s: %s has an operation and an attribute called '%s'", location, name, op->name);
  }
}

static void check_headers(const struct neap_stack_spec *spec, struct report *report)
{
  struct neap_registry *registry = malloc(sizeof *registry);
  NEAP_ASSERT(registry);
  neap_registry_init(registry);
  for (uint32_t i = 0; i < spec->count; i++) {
    char location[LOCATION_SIZE], reason[REASON_SIZE];
    uint8_t slots[NEAP_LAYER_HEADERS];
    const struct neap_class *class = spec->layers[i].class;
    format_location(spec, spec->layers[i].line, location);
    if (class->headers &&
        neap_registry_add(registry, class->headers, i, slots, reason, sizeof reason) < 0)
      report_problem(
        report, "%s: %s: %s", location, neap_layer_spec_name(&spec->layers[i]), reason);
  }
  free(registry);
}

/* Context for reading attribute values from a layer specification, falling back to defaults. */
struct spec_values {
  const struct neap_stack_spec *spec;
  const struct neap_layer_spec *layer;
  char text[REASON_SIZE], location[LOCATION_SIZE];
};

static const char *spec_where_set(const void *context, const char *name)
{
  struct spec_values *d = (struct spec_values *)(uintptr_t)context;
  for (uint32_t s = d->layer->setting_count; s--;) {
    const struct neap_setting *setting = &d->layer->settings[s];
    if (strcmp(setting->attr, name) || !setting->line) continue;
    format_location(d->spec, setting->line, d->location);
    return d->location;
  }
  return NULL;
}

static const char *spec_value(const void *context, const char *name)
{
  struct spec_values *d = (struct spec_values *)(uintptr_t)context;
  const struct neap_attr *attr = neap_attr_find(d->layer->class, name);
  char reason[REASON_SIZE];
  if (!attr) return NULL;
  struct neap_value value = neap_attr_default(attr);
  for (uint32_t s = 0; s < d->layer->setting_count; s++) {
    struct neap_value set;
    if (!strcmp(d->layer->settings[s].attr, name) &&
        parse_setting(attr, &d->layer->settings[s], &set, reason) == 0)
      value = set;
  }
  return neap_attr_text(attr, &value, d->text, sizeof d->text);
}

/* Fills `layers` with the description of each layer of `spec` that neap_guarantees_check() needs.
 * `values` and `locations` provide storage that those descriptions point to. All three arrays need
 * one element per layer. */
static void build_configs(const struct neap_stack_spec *spec, struct spec_values *values,
  char (*locations)[LOCATION_SIZE], struct neap_layer_config *layers)
{
  for (uint32_t i = 0; i < spec->count; i++) {
    values[i].spec = spec;
    values[i].layer = &spec->layers[i];
    format_location(spec, spec->layers[i].line, locations[i]);
    layers[i] = (struct neap_layer_config){spec->layers[i].class,
      neap_layer_spec_name(&spec->layers[i]), locations[i], spec_value, &values[i], spec_where_set};
  }
}

static void check_requirements(const struct neap_stack_spec *spec,
  const struct neap_class *const *known_classes, struct report *report)
{
  struct neap_layer_config layers[NEAP_LAYERS_MAX];
  struct spec_values *values = calloc(spec->count, sizeof *values);
  char(*locations)[LOCATION_SIZE] = calloc(spec->count, sizeof *locations);
  NEAP_ASSERT(values && locations);
  build_configs(spec, values, locations, layers);
  report->count +=
    neap_guarantees_check(layers, spec->count, known_classes, report->problem, report->context);
  report->count +=
    neap_constraints_check(layers, spec->count, spec, report->problem, report->context);
  free(values);
  free(locations);
}

static void check_required_parameters(const struct neap_stack_spec *spec, struct report *report)
{
  for (uint32_t i = 0; i < spec->count; i++) {
    struct spec_values values = {spec, &spec->layers[i]};
    format_location(spec, values.layer->line, values.location);
    for (const struct neap_attr *attr = values.layer->class->attrs; attr && attr->kind; attr++)
      if (attr->required && !*spec_value(&values, attr->name))
        report_problem(report, "%s: %s: the parameter '%s' is required", values.location,
          neap_layer_spec_name(values.layer), attr->name);
  }
}

/* Returns true if `guarantee` holds above any of the top `depth` layers of `spec`. */
static bool holds_within(const struct neap_stack_spec *spec, uint32_t depth, const char *guarantee)
{
  struct neap_layer_config layers[NEAP_LAYERS_MAX];
  struct spec_values *values = calloc(spec->count, sizeof *values);
  char(*locations)[LOCATION_SIZE] = calloc(spec->count, sizeof *locations);
  NEAP_ASSERT(values && locations && spec->count <= NEAP_LAYERS_MAX);
  build_configs(spec, values, locations, layers);
  bool holds = false;
  for (uint32_t i = 0; i < depth && !holds; i++)
    holds = neap_guarantee_holds(layers, spec->count, i, guarantee);
  free(values);
  free(locations);
  return holds;
}

bool neap_stack_spec_provides(const struct neap_stack_spec *spec, const char *guarantee)
{
  return holds_within(spec, 1, guarantee);
}

unsigned neap_stack_check(const struct neap_stack_spec *spec,
  const struct neap_class *const *known_classes, neap_problem_fn *problem, void *context)
{
  struct report report = {problem, context, 0};
  if (!spec->count || spec->count > NEAP_LAYERS_MAX) {
    report_problem(&report, "%s: a stack must have 1 to %d layers, got %u", spec->file,
      NEAP_LAYERS_MAX, spec->count);
    return report.count;
  }
  check_names(spec, &report);
  for (uint32_t i = 0; i < spec->count; i++) check_settings(spec, &spec->layers[i], &report);
  check_headers(spec, &report);
  if (!spec->partial) check_required_parameters(spec, &report);
  if (!spec->partial) check_requirements(spec, known_classes, &report);
  return report.count;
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
    char reason[REASON_SIZE];
    struct neap_value value;
    const struct neap_attr *attr = neap_attr_find(layer->class, spec->settings[s].attr);
    NEAP_ASSERT(attr && parse_setting(attr, &spec->settings[s], &value, reason) == 0);
    neap_attr_put(layer, attr, &value);
  }
}

static char *name_copy(const char *name)
{
  size_t len = strlen(name) + 1;
  char *copy = calloc(1, len < NEAP_LAYER_NAME ? NEAP_LAYER_NAME : len);
  NEAP_ASSERT(copy);
  return memcpy(copy, name, len);
}

struct neap_layer *neap_layer_new(struct neap_stack *stack, const struct neap_layer_spec *spec)
{
  struct neap_layer *layer = calloc(1, spec->class->size);
  NEAP_ASSERT(layer);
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

int neap_layer_open(struct neap_layer *layer, struct neap_error *err)
{
  uint64_t max_body = layer->stack->max_body;
  int code = layer->class->open ? layer->class->open(layer, err) : 0;
  if (layer->stack->max_body != max_body) layer->max_body_below = max_body;
  layer->open = code == 0;
  if (code) neap_error(err, code, "%s: cannot open", layer->name);
  return code;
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
    neap_custody_on_arrange(layer);
  }
  stack->count = count;
  memcpy(stack->boxes, boxes, sizeof boxes);
  for (uint32_t i = 0; i < 2 * count; i++)
    if (boxes[i].first) stack->nonempty_mask |= (uint64_t)1 << i;
  neap_registry_set_owners(&stack->registry, hdr_masks, count);
}

static void create_layers(struct neap_stack *stack, const struct neap_stack_spec *spec)
{
  struct neap_layer *layers[NEAP_LAYERS_MAX];
  char reason[REASON_SIZE];
  for (uint32_t i = 0; i < spec->count; i++) {
    struct neap_layer *layer = layers[i] = neap_layer_new(stack, &spec->layers[i]);
    if (!layer->class->headers) continue;
    int added = neap_registry_add(
      &stack->registry, layer->class->headers, i, layer->slots, reason, sizeof reason);
    NEAP_ASSERT(added >= 0); /* neap_stack_check() has verified the headers. */
    neap_layer_bind_headers(layer);
  }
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
  struct neap_stack *stack = calloc(1, sizeof *stack);
  NEAP_ASSERT(stack && spec->count <= NEAP_LAYERS_MAX);
  stack->world = world;
  stack->owner = owner;
  stack->rx_space = stack->max_body = UINT64_MAX;
  stack->packet_size = stack->packet_body = NEAP_SLAB_BYTES;
  neap_link_init(&stack->ready);
  neap_link_insert_before(&world->stacks, &stack->link);
  neap_random_seed(&stack->random, neap_random_next(&world->random));
  snprintf(stack->name, sizeof stack->name, "%s", spec->name ? spec->name : "");
  snprintf(stack->cluster, sizeof stack->cluster, "%s", cluster);
  neap_registry_init(&stack->registry);
  neap_peers_open(stack);
  struct neap_addr address = neap_addr_new(&stack->random, holds_within(spec, spec->count, "sync"));
  stack->self = neap_peer_ref(neap_peer_intern(stack, &address));
  stack->self->self = true;
  neap_peer_set_name(stack->self, name, (uint32_t)strlen(name));
  create_layers(stack, spec);
  for (uint32_t i = spec->count; i--;) { /* Bottom up, because a layer may send from `open`. */
    if (neap_layer_open(layer_in_close_order(stack, i), err) == 0) continue;
    neap_stack_close(stack);
    return NULL;
  }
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
  if (stack->body_slab) neap_slab_free(stack->world, stack->body_slab);
  stack->body_slab = NULL;
  stack->closed = true;
  while (stack->msgs_pooled) free(stack->msgs[--stack->msgs_pooled]);
  free(stack->msgs);
  stack->msgs = NULL;
  stack->msgs_capacity = 0;
  struct neap_stack_owner *owner = stack->owner;
  stack->owner = NULL;
  if (owner) owner->ops->closed(owner, stack);
  /* If messages or other references (`holders`) remain, releasing the last one frees the stack. */
  if (!stack->msgs_in_use && !stack->holders) neap_stack_destroy(stack);
}

void neap_stack_destroy(struct neap_stack *stack)
{
  neap_completions_notify(stack);
  NEAP_ASSERT(!stack->msgs_in_use && !stack->items_in_use && !stack->events_in_use);
  NEAP_ASSERT(!stack->completions_in_use && !stack->pending && !stack->parked);
  while (stack->items) {
    struct neap_item *item = stack->items;
    stack->items = item->next;
    free(item);
  }
  while (stack->events) {
    struct neap_event *event = stack->events;
    stack->events = event->next;
    free(event);
  }
  for (uint32_t i = 0; i < stack->count; i++) neap_layer_free(stack->layers[i]);
  neap_stack_free_removed(stack);
  for (uint32_t i = 0; i < stack->gates_capacity; i++) free(stack->gates[i]);
  free(stack->gates);
  free(stack->broken_rule.text);
  neap_peers_free(stack);
  free(stack);
}

struct neap_layer *neap_stack_layer(const struct neap_stack *stack, const char *name)
{
  for (uint32_t i = 0; i < stack->count; i++)
    if (!strcmp(stack->layers[i]->name, name)) return stack->layers[i];
  return NULL;
}

/* ---- Copying specifications ---- */

static char *copy_text(const char *text)
{
  return text ? strdup(text) : NULL;
}

struct neap_layer_spec neap_layer_spec_copy(const struct neap_layer_spec *from)
{
  struct neap_layer_spec copy = *from;
  struct neap_setting *settings = calloc(from->setting_count + 1, sizeof *settings);
  NEAP_ASSERT(settings);
  for (uint32_t s = 0; s < from->setting_count; s++) {
    settings[s] = from->settings[s];
    settings[s].attr = copy_text(from->settings[s].attr);
    settings[s].text = copy_text(from->settings[s].text);
  }
  copy.as = copy_text(from->as);
  copy.settings = settings;
  return copy;
}

void neap_stack_spec_copy(struct neap_stack_spec *to, const struct neap_stack_spec *from)
{
  struct neap_layer_spec *layers = calloc(from->count, sizeof *layers);
  NEAP_ASSERT(layers);
  *to = (struct neap_stack_spec){
    copy_text(from->name), copy_text(from->file), layers, from->count, false};
  for (uint32_t i = 0; i < from->count; i++) layers[i] = neap_layer_spec_copy(&from->layers[i]);
}

static void free_const(const void *memory)
{
  free((void *)(uintptr_t)memory);
}

void neap_layer_spec_free(const struct neap_layer_spec *layer)
{
  for (uint32_t s = 0; s < layer->setting_count; s++) {
    free_const(layer->settings[s].attr);
    free_const(layer->settings[s].text);
  }
  free_const(layer->settings);
  free_const(layer->as);
}

void neap_stack_spec_free(struct neap_stack_spec *spec)
{
  for (uint32_t i = 0; i < spec->count; i++) neap_layer_spec_free(&spec->layers[i]);
  free_const(spec->layers);
  free_const(spec->name);
  free_const(spec->file);
}
