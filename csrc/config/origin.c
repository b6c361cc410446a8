/* Stores the assignments of parameters, and selects the one in force; see origin.h. */

#include "config/origin.h"

#include "base/alloc.h"
#include "base/minmax.h"
#include "core/layer.h"

#include <string.h>

/* A group or local assignment. It has names instead of pointers, because it outlives the stack. */
struct neap_override {
  struct neap_override *next;
  char *layer, *attr, *source, *text; /* Owned; `assignment` points to the last two. */
  struct neap_assignment assignment;
};

const char *neap_origin_name(unsigned origin)
{
  static const char *const names[] = {
    [NEAP_ORIGIN_DEFAULT] = "default",
    [NEAP_ORIGIN_FILE] = "file",
    [NEAP_ORIGIN_ENVIRONMENT] = "environment",
    [NEAP_ORIGIN_JOIN_OPTION] = "join option",
    [NEAP_ORIGIN_GROUP] = "group change",
    [NEAP_ORIGIN_MEMBER] = "member change",
    [NEAP_ORIGIN_INITIAL] = "initial",
  };
  return origin < sizeof names / sizeof *names ? names[origin] : NULL;
}

static const struct neap_layer_spec *find_spec(const struct neap_layer *layer)
{
  const struct neap_stack_spec *spec = layer->stack->owner->origins->spec;
  for (uint32_t i = 0; i < spec->count; i++)
    if (!strcmp(neap_layer_spec_name(&spec->layers[i]), layer->name)) return &spec->layers[i];
  return NULL;
}

static uint8_t origin_of(const struct neap_layer_spec *spec)
{
  return spec && spec->origin ? spec->origin : NEAP_ORIGIN_FILE;
}

int neap_layer_origin(const struct neap_layer *layer)
{
  return origin_of(find_spec(layer));
}

struct neap_assignment neap_assignment_of_spec(
  const struct neap_layer_spec *spec, const struct neap_attr *attr)
{
  struct neap_assignment initial = {
    NEAP_SCOPE_INITIAL, NEAP_ORIGIN_DEFAULT, .value = neap_attr_default(attr)};
  for (uint32_t i = 0; spec && i < spec->setting_count; i++) {
    const struct neap_setting *setting = &spec->settings[i];
    char reason[NEAP_ERROR_MAX];
    if (strcmp(setting->attr, attr->name)) continue;
    NEAP_ASSERT(neap_setting_parse(attr, setting, &initial.value, reason, sizeof reason) == 0);
    initial.origin = setting->origin ? setting->origin : origin_of(spec);
    initial.source = setting->source;
  }
  return initial;
}

/* Returns the link that points to an override, or the end of the list. */
static struct neap_override **find_override(
  const struct neap_layer *layer, const struct neap_attr *attr, unsigned scope)
{
  struct neap_override **link = &layer->stack->owner->origins->overrides;
  for (const struct neap_override *o; (o = *link); link = &(*link)->next)
    if (o->assignment.scope == scope && !strcmp(o->attr, attr->name) &&
        !strcmp(o->layer, layer->name))
      break;
  return link;
}

static void remove_override(struct neap_override **link)
{
  struct neap_override *o = *link;
  *link = o->next;
  free(o->layer);
  free(o->attr);
  free(o->source);
  free(o->text);
  free(o);
}

struct neap_assignment neap_assignment_get(
  const struct neap_layer *layer, const struct neap_attr *attr, unsigned scope)
{
  if (scope == NEAP_SCOPE_INITIAL) return neap_assignment_of_spec(find_spec(layer), attr);
  const struct neap_override *o = *find_override(layer, attr, scope);
  return o ? o->assignment : (struct neap_assignment){.scope = (uint8_t)scope};
}

struct neap_assignment neap_assignment_resolve(const struct neap_layer *layer,
  const struct neap_attr *attr, const struct neap_assignment *proposed)
{
  struct neap_assignment group = neap_assignment_get(layer, attr, NEAP_SCOPE_GROUP);
  struct neap_assignment local = neap_assignment_get(layer, attr, NEAP_SCOPE_LOCAL);
  if (proposed && proposed->scope == NEAP_SCOPE_GROUP) group = *proposed;
  if (proposed && proposed->scope == NEAP_SCOPE_LOCAL) local = *proposed;
  if (local.origin && local.epoch >= group.epoch) return local;
  return group.origin ? group : neap_assignment_of_spec(find_spec(layer), attr);
}

static char *copy_text(const char *text)
{
  return neap_strdup(text ? text : "");
}

void neap_assignment_put(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_assignment *assignment)
{
  NEAP_ASSERT(assignment->scope != NEAP_SCOPE_INITIAL);
  struct neap_override **link = find_override(layer, attr, assignment->scope);
  /* Copy first, because `assignment` may point into the override that it replaces. */
  if (assignment->origin) {
    struct neap_override *o = neap_malloc(sizeof *o);
    *o = (struct neap_override){.next = *link,
      .layer = copy_text(layer->name),
      .attr = copy_text(attr->name),
      .source = copy_text(assignment->source),
      .text = attr->type == NEAP_TEXT ? copy_text(assignment->value.text) : NULL,
      .assignment = *assignment};
    o->assignment.source = o->source;
    o->assignment.value.text = o->text;
    *link = o;
    link = &o->next;
  }
  if (*link) remove_override(link);
}

void neap_origins_precede(struct neap_origins *origins, uint64_t epoch)
{
  for (struct neap_override *o = origins->overrides; o; o = o->next)
    if (o->assignment.scope == NEAP_SCOPE_LOCAL)
      o->assignment.epoch = neap_min(o->assignment.epoch, epoch - 1);
}

void neap_origins_clear(struct neap_origins *origins, const char *name, unsigned scope)
{
  for (struct neap_override **link = &origins->overrides; *link;) {
    if ((*link)->assignment.scope == scope && (!name || !strcmp((*link)->layer, name)))
      remove_override(link);
    else
      link = &(*link)->next;
  }
}
