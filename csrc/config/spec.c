/* Validating and copying stack specifications.
 *
 * Validation reports every error instead of stopping at the first. */

#include "config/spec.h"

#include "base/alloc.h"
#include "config/constraint.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

enum { LOCATION_SIZE = 160, REASON_SIZE = 400 };

struct report {
  neap_problem_fn *problem;
  void *context;
  unsigned count;
};

static void __attribute__((format(printf, 2, 3))) report_problem(
  struct report *report, const char *format, ...)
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

/* ---- Validation ---- */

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
      neap_attr_unknown(layer->class, neap_layer_spec_name(layer), setting->attr, setting->text,
        reason, sizeof reason);
      report_problem(report, "%s: %s", location, reason);
    } else if (neap_setting_parse(attr, setting, &value, reason, sizeof reason) < 0) {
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
  struct neap_registry *registry = neap_malloc(sizeof *registry);
  neap_registry_init_stack(registry);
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
  char where[LOCATION_SIZE];                       /* The location of the layer. */
  char text[REASON_SIZE], location[LOCATION_SIZE]; /* For the results of the callbacks. */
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
        neap_setting_parse(attr, &d->layer->settings[s], &set, reason, sizeof reason) == 0)
      value = set;
  }
  return neap_attr_text(attr, &value, d->text, sizeof d->text);
}

/* Fills `layers` with the description of each layer of `spec` that neap_guarantees_check() needs.
 * Returns the storage that those descriptions point to, which the caller frees. */
static struct spec_values *build_configs(
  const struct neap_stack_spec *spec, struct neap_layer_config layers[NEAP_LAYERS_MAX])
{
  struct spec_values *values = neap_calloc(spec->count, sizeof *values);
  NEAP_ASSERT(spec->count <= NEAP_LAYERS_MAX);
  for (uint32_t i = 0; i < spec->count; i++) {
    values[i].spec = spec;
    values[i].layer = &spec->layers[i];
    format_location(spec, spec->layers[i].line, values[i].where);
    layers[i] =
      (struct neap_layer_config){spec->layers[i].class, neap_layer_spec_name(&spec->layers[i]),
        values[i].where, spec_value, &values[i], spec_where_set};
  }
  return values;
}

static void check_requirements(const struct neap_stack_spec *spec,
  const struct neap_class *const *known_classes, struct report *report)
{
  struct neap_layer_config layers[NEAP_LAYERS_MAX];
  struct spec_values *values = build_configs(spec, layers);
  unsigned guarantee_problems =
    neap_guarantees_check(layers, spec->count, known_classes, report->problem, report->context);
  unsigned constraint_problems =
    neap_constraints_check(layers, spec->count, spec, report->problem, report->context);
  report->count += guarantee_problems + constraint_problems;
  free(values);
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

uint64_t neap_stack_spec_guarantees(const struct neap_stack_spec *spec)
{
  struct neap_layer_config layers[NEAP_LAYERS_MAX];
  struct spec_values *values = build_configs(spec, layers);
  uint64_t mask = neap_guarantees_at(layers, spec->count, 0);
  free(values);
  return mask;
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

/* ---- Copying specifications ---- */

static char *copy_text(const char *text)
{
  return text ? neap_strdup(text) : NULL;
}

struct neap_layer_spec neap_layer_spec_copy(const struct neap_layer_spec *from)
{
  struct neap_layer_spec copy = *from;
  struct neap_setting *settings = neap_calloc(from->setting_count + 1, sizeof *settings);
  for (uint32_t s = 0; s < from->setting_count; s++) {
    settings[s] = from->settings[s];
    settings[s].attr = copy_text(from->settings[s].attr);
    settings[s].text = copy_text(from->settings[s].text);
    settings[s].source = copy_text(from->settings[s].source);
  }
  copy.as = copy_text(from->as);
  copy.settings = settings;
  neap_class_ref(copy.class);
  return copy;
}

void neap_stack_spec_copy(struct neap_stack_spec *to, const struct neap_stack_spec *from)
{
  struct neap_layer_spec *layers = neap_calloc(from->count, sizeof *layers);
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
    free_const(layer->settings[s].source);
  }
  free_const(layer->settings);
  free_const(layer->as);
  neap_class_unref(layer->class);
}

void neap_stack_spec_free(struct neap_stack_spec *spec)
{
  for (uint32_t i = 0; i < spec->count; i++) neap_layer_spec_free(&spec->layers[i]);
  free_const(spec->layers);
  free_const(spec->name);
  free_const(spec->file);
}
