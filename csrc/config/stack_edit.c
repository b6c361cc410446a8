/* Changes the layers of a running stack; see stack_edit.h.
 *
 * A set of edits is first turned into a plan: one list with the layers that stay, those that go and
 * the new ones, which are allocated but not open. Checking needs nothing more. Applying makes that
 * list the stack and opens the new layers, the only step that can fail. It then takes out either
 * the layers that go or, after a failure, the new ones.
 *
 *     replace b by x:     a b c   ->   a x b c   ->   a x c */

#include "config/stack_edit.h"

#include "base/alloc.h"
#include "base/text.h"
#include "config/reconfig.h"
#include "config/spec.h"
#include "core/cork.h"
#include "core/custody.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "core/signature.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

enum { VALUE_SIZE = 256, LINE_SIZE = 1024 };

/* What happens to a layer. A REPLACED layer directly follows its replacement in the plan. */
enum fate { KEPT, ADDED, REMOVED, REPLACED };

struct plan {
  struct neap_stack *stack;
  const struct neap_edit_set *set;
  struct neap_text reason;
  unsigned problems;
  uint32_t count;
  struct neap_layer *layers[NEAP_LAYERS_MAX]; /* Those that are ADDED are owned. */
  uint8_t fates[NEAP_LAYERS_MAX];             /* enum fate */
  /* Owned; for each edit, the one that reverts it. */
  struct neap_stack_edit *inverses[NEAP_LAYERS_MAX];
  struct neap_registry registry; /* The stack's registry with the headers of the new layers. */
};

static bool is_leaving(const struct plan *plan, uint32_t at)
{
  return plan->fates[at] == REMOVED || plan->fates[at] == REPLACED;
}

static bool has_headers(const struct neap_class *class)
{
  return class->headers && class->headers->name;
}

static void __attribute__((format(printf, 2, 3))) refuse(struct plan *plan, const char *format, ...)
{
  char line[LINE_SIZE];
  va_list list;
  va_start(list, format);
  vsnprintf(line, sizeof line, format, list);
  va_end(list);
  neap_problem_append(&plan->reason, line);
  plan->problems++;
}

static int find_provider(const struct plan *plan, const char *guarantee)
{
  return neap_find_provider(plan->layers, plan->count, guarantee);
}

/* ---- Edits and specifications ---- */

/* Returns a deep copy of `edit`, to be released with neap_stack_edit_free(). */
static struct neap_stack_edit *copy_edit(const struct neap_stack_edit *edit)
{
  struct neap_stack_edit *copy = neap_malloc(sizeof *copy);
  *copy = (struct neap_stack_edit){edit->op, neap_strdup(edit->target), edit->below, {0}};
  if (edit->op != NEAP_EDIT_REMOVE) copy->layer = neap_layer_spec_copy(&edit->layer);
  return copy;
}

void neap_stack_edit_free(struct neap_stack_edit *edit)
{
  if (!edit) return;
  neap_layer_spec_free(&edit->layer);
  free((char *)(uintptr_t)edit->target);
  free(edit);
}

void neap_stack_spec_edit(struct neap_stack_spec *spec, const struct neap_stack_edit *edit)
{
  struct neap_layer_spec *layers = neap_calloc(spec->count + 1, sizeof *layers);
  uint32_t count = 0;
  for (uint32_t i = 0; i < spec->count; i++) {
    const struct neap_layer_spec *old = &spec->layers[i];
    if (strcmp(neap_layer_spec_name(old), edit->target)) {
      layers[count++] = *old;
      continue;
    }
    if (edit->op == NEAP_EDIT_INSERT && edit->below) layers[count++] = *old;
    if (edit->op != NEAP_EDIT_REMOVE) layers[count++] = neap_layer_spec_copy(&edit->layer);
    if (edit->op == NEAP_EDIT_INSERT && !edit->below) layers[count++] = *old;
    if (edit->op != NEAP_EDIT_INSERT) neap_layer_spec_free(old);
  }
  free((void *)(uintptr_t)spec->layers);
  spec->layers = layers;
  spec->count = count;
}

/* Returns the specification of a running layer, with the parameters that have been set and
 * their origins. Release it with neap_layer_spec_free(). */
static struct neap_layer_spec describe_layer(const struct neap_layer *layer)
{
  const struct neap_attr *attrs = layer->class->attrs;
  size_t attr_count = 0;
  while (attrs && attrs[attr_count].kind) attr_count++;
  struct neap_setting *settings = neap_calloc(attr_count + 1, sizeof *settings);
  struct neap_layer_spec spec = {
    .class = layer->class, .settings = settings, .origin = (uint8_t)neap_layer_origin(layer)};
  neap_class_ref(spec.class);
  if (strcmp(layer->name, layer->class->name)) spec.as = neap_strdup(layer->name);
  for (size_t i = 0; i < attr_count; i++) {
    const struct neap_attr *attr = &attrs[i];
    if (attr->kind != NEAP_PARAM) continue;
    struct neap_value value = neap_lasting_value(layer, attr), initial = neap_attr_default(attr);
    char text[VALUE_SIZE], initial_text[VALUE_SIZE];
    neap_attr_text(attr, &value, text, sizeof text);
    neap_attr_text(attr, &initial, initial_text, sizeof initial_text);
    struct neap_assignment assignment = neap_assignment_resolve(layer, attr, NULL);
    if (assignment.origin == NEAP_ORIGIN_DEFAULT && !strcmp(text, initial_text)) continue;
    settings[spec.setting_count++] = (struct neap_setting){.attr = neap_strdup(attr->name),
      .text = neap_strdup(attr->type == NEAP_TEXT ? value.text : text),
      .origin = assignment.origin,
      .source = assignment.source ? neap_strdup(assignment.source) : NULL};
  }
  return spec;
}

/* ---- Planning ---- */

/* Returns the index in the plan of the layer that an edit names, or -1 after refusing it. */
static int find_target(struct plan *plan, const char *name)
{
  struct neap_suggestion nearest = neap_suggestion_for(name);
  for (uint32_t i = 0; i < plan->count; i++) {
    if (is_leaving(plan, i)) continue;
    if (!strcmp(plan->layers[i]->name, name)) return (int)i;
    neap_suggestion_consider(&nearest, plan->layers[i]->name);
  }
  refuse(plan, "the stack has no layer called '%s'", name);
  neap_suggestion_append(&plan->reason, &nearest);
  return -1;
}

static void check_spec(struct plan *plan, const struct neap_layer_spec *layers, uint32_t count)
{
  struct neap_stack_spec spec = {.file = "", .layers = layers, .count = count, .partial = true};
  unsigned problems = neap_stack_check(&spec, NULL, neap_problem_append, &plan->reason);
  plan->problems += problems;
}

static void add_layer(struct plan *plan, uint32_t at, const struct neap_layer_spec *spec)
{
  if (plan->count == NEAP_LAYERS_MAX)
    refuse(plan, "a stack can have at most %d layers", NEAP_LAYERS_MAX);
  check_spec(plan, spec, 1);
  if (plan->problems) return;
  for (uint32_t i = plan->count++; i > at; i--) {
    plan->layers[i] = plan->layers[i - 1];
    plan->fates[i] = plan->fates[i - 1];
  }
  plan->layers[at] = neap_layer_new(plan->stack, spec);
  plan->layers[at]->inserted = true;
  plan->fates[at] = ADDED;
}

/* Returns the edit that reverts `edit`, whose target is at index `at` of the plan. */
static struct neap_stack_edit *invert(
  const struct plan *plan, const struct neap_stack_edit *edit, uint32_t at)
{
  struct neap_stack_edit inverse = {.op = NEAP_EDIT_REMOVE};
  if (edit->op == NEAP_EDIT_REMOVE) {
    uint32_t below = at + 1;
    while (is_leaving(plan, below)) below++;
    inverse = (struct neap_stack_edit){.op = NEAP_EDIT_INSERT, .target = plan->layers[below]->name};
  } else {
    inverse.target = neap_layer_spec_name(&edit->layer);
  }
  if (edit->op == NEAP_EDIT_REPLACE) inverse.op = NEAP_EDIT_REPLACE;
  if (edit->op != NEAP_EDIT_INSERT) inverse.layer = describe_layer(plan->layers[at]);
  struct neap_stack_edit *copy = copy_edit(&inverse);
  neap_layer_spec_free(&inverse.layer);
  return copy;
}

static void plan_edit(struct plan *plan, unsigned index)
{
  const struct neap_stack_edit *edit = &plan->set->edits[index];
  int found = find_target(plan, edit->target);
  if (found < 0) return;
  uint32_t at = (uint32_t)found;
  bool inserts = edit->op == NEAP_EDIT_INSERT;
  if (at + 1 == plan->count && inserts && edit->below)
    refuse(plan, "no layer can go below %s, which is the transport", edit->target);
  else if (at + 1 == plan->count && !inserts)
    refuse(plan, "%s is the transport, which cannot be removed or replaced", edit->target);
  else if (plan->fates[at] == ADDED && !inserts)
    refuse(plan, "%s cannot be inserted and removed by the same change", edit->target);
  if (plan->problems) return;

  plan->inverses[index] = invert(plan, edit, at);
  if (!inserts) plan->fates[at] = edit->op == NEAP_EDIT_REMOVE ? REMOVED : REPLACED;
  if (inserts && edit->below) at += plan->fates[at + 1] == REPLACED ? 2 : 1;
  if (edit->op != NEAP_EDIT_REMOVE) add_layer(plan, at, &edit->layer);
}

/* Returns the way to add or remove a layer that cannot change while running. Members share a group
 * only if their signatures (core/signature.h) are equal, and if all or none of them seal
 * packets. */
static const char *restart_advice(const struct neap_class *class)
{
  bool may_differ = !neap_signature_hash_class(class) && !(class->traits & NEAP_SEALS);
  return may_differ ? "edit the stack file, and restart one member at a time"
                    : "edit the stack file, stop all members, and then start them again";
}

/* Checks that the layer at index `at` may be added or removed by a change of this scope. */
static void check_scope(struct plan *plan, uint32_t at)
{
  const struct neap_layer *layer = plan->layers[at];
  const struct neap_set *prepared = plan->stack->prepared;
  for (unsigned i = 0; prepared && i < prepared->count; i++) {
    if (prepared->changes[i].layer != layer) continue;
    refuse(plan, "a group-wide change of %s's parameters is in progress; try again", layer->name);
    return;
  }
  const char *advice = restart_advice(layer->class);
  if (layer->class->traits & NEAP_SEALS) {
    refuse(plan,
      "%s seals packets, so it cannot be inserted, removed or replaced while running; %s",
      layer->name, advice);
    return;
  }
  if (layer->class->traits & NEAP_IS_VARIANT) {
    refuse(plan,
      "%s is a variant, so it cannot be inserted, removed or replaced while running; edit the "
      "stack file, and restart the member",
      layer->name);
    return;
  }
  /* Other members can request a change, and these layers use the files and hosts that it names. */
  if (neap_find_provider(&plan->layers[at], 1, "discovery") >= 0 && plan->fates[at] == ADDED) {
    refuse(plan, "%s is a discovery layer, which cannot be inserted while running; %s", layer->name,
      advice);
    return;
  }
  if (!has_headers(layer->class)) return;

  int sync = find_provider(plan, "sync"), state = find_provider(plan, "state");
  const char *provider = sync < 0 ? NULL : plan->layers[sync]->name;
  bool is_too_low = (int)at >= sync && !(layer->class->traits & NEAP_DETECTS_FAILURES);
  if (!provider || plan->fates[sync] == ADDED)
    refuse(plan, "%s has a wire header, so it cannot change while a stack without flush runs; %s",
      layer->name, advice);
  else if (is_too_low && plan->fates[at] == ADDED && plan->fates[at + 1] != REPLACED)
    refuse(plan,
      "%s has a wire header, so it can only be inserted above %s; to have it further down, %s",
      layer->name, provider, advice);
  else if (is_too_low)
    refuse(plan,
      "%s cannot be changed while running: it has a wire header, and is neither above %s nor a "
      "failure detector; %s",
      layer->name, provider, advice);
  else if (neap_find_provider(&plan->layers[at], 1, "frag") >= 0 ||
           neap_find_provider(&plan->layers[at], 1, "flow") >= 0)
    refuse(plan, "%s cannot be changed while running: it keeps count of messages across views; %s",
      layer->name, advice);
  else if ((int)at < state && plan->fates[state] == KEPT)
    refuse(plan,
      "%s has a wire header and cannot be changed above %s, which may delay multicasts until "
      "after the change; %s%s",
      layer->name, plan->layers[state]->name,
      plan->fates[at] == ADDED ? "insert it below that layer, or " : "", advice);
  else if (!plan->set->is_group_wide)
    refuse(plan, "%s has a wire header, so all members must change it together: use all = true",
      layer->name);
}

static void check_result(struct plan *plan)
{
  struct neap_layer *layers[NEAP_LAYERS_MAX];
  struct neap_layer_spec specs[NEAP_LAYERS_MAX];
  uint32_t count = 0;
  for (uint32_t i = 0; i < plan->count; i++) {
    if (is_leaving(plan, i)) continue;
    specs[count] =
      (struct neap_layer_spec){.class = plan->layers[i]->class, .as = plan->layers[i]->name};
    layers[count++] = plan->layers[i];
  }
  check_spec(plan, specs, count);
  const struct neap_set *changes = plan->set->changes;
  if (changes && neap_stack_validate_changes(plan->stack, changes, &plan->reason)) plan->problems++;
  if (!plan->problems) plan->problems = neap_layers_check(layers, count, changes, &plan->reason);
  /* The group's layers can reach a member before the parameters that it votes on. */
  if (!plan->problems && changes && !changes->epoch && plan->set->is_group_wide)
    plan->problems = neap_layers_check(layers, count, NULL, &plan->reason);
}

static void plan_headers(struct plan *plan, struct neap_layer *layer)
{
  const struct neap_header *headers = layer->class->headers;
  char reason[LINE_SIZE / 2];
  if (!has_headers(layer->class)) return;
  if (neap_registry_extend(&plan->registry, headers, layer->slots, reason, sizeof reason) < 0)
    refuse(plan, "%s: %s", layer->name, reason);
}

/* Plans and checks `set`. The result, which the caller frees, is usable if it has no problems. */
static struct plan *plan_new(
  const struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size)
{
  struct plan *plan = neap_calloc(1, sizeof *plan);
  plan->stack = stack->layers[0]->stack;
  plan->set = set;
  plan->reason = neap_text_of(reason, size);
  plan->count = stack->count;
  plan->registry = stack->registry;
  memcpy(plan->layers, stack->layers, sizeof plan->layers);
  if (!set->count || set->count > NEAP_LAYERS_MAX)
    refuse(plan, "a change must have 1 to %d edits, got %u", NEAP_LAYERS_MAX, set->count);
  for (unsigned i = 0; i < set->count && !plan->problems; i++) plan_edit(plan, i);
  if (plan->problems) return plan;
  for (uint32_t i = 0; i < plan->count && !plan->problems; i++)
    if (plan->fates[i] != KEPT) check_scope(plan, i);
  if (!plan->problems) check_result(plan);
  for (uint32_t i = 0; i < plan->count && !plan->problems; i++)
    if (plan->fates[i] == ADDED) plan_headers(plan, plan->layers[i]);
  return plan;
}

/* Frees the plan and the layers that it still owns. Returns NEAP_REFUSED if it has problems. */
static int plan_free(struct plan *plan)
{
  int code = plan->problems ? NEAP_REFUSED : 0;
  for (uint32_t i = 0; i < plan->count; i++)
    if (plan->fates[i] == ADDED) neap_layer_free(plan->layers[i]);
  for (unsigned i = 0; i < NEAP_LAYERS_MAX; i++) neap_stack_edit_free(plan->inverses[i]);
  free(plan);
  return code;
}

int neap_stack_edit_check(
  const struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size)
{
  return plan_free(plan_new(stack, set, reason, size));
}

static void register_headers(struct plan *plan)
{
  struct neap_world *world = plan->stack->world;
  plan->stack->registry = plan->registry;
  for (uint32_t i = 0; i < plan->count; i++) {
    if (plan->fates[i] != ADDED || !has_headers(plan->layers[i]->class)) continue;
    neap_layer_bind_headers(plan->layers[i]);
    if (world->class->add_headers)
      world->class->add_headers(world, plan->layers[i]->class->headers);
  }
}

int neap_stack_edit_prepare(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size)
{
  struct plan *plan = plan_new(stack, set, reason, size);
  if (!plan->problems) register_headers(plan);
  return plan_free(plan);
}

/* ---- Inserting and removing ---- */

/* Returns the newest view that is queued in `box`, or else `current`. */
static struct neap_view *newest_view(const struct neap_mailbox *box, struct neap_view *current)
{
  for (const struct neap_item *item = box->first; item; item = item->next)
    if (item->is_event && item->event->kind == NEAP_EVENT_VIEW) current = item->event->view.view;
  return current;
}

/* Returns the last view that has passed the position of the new layer at index `at`, or NULL. Views
 * travel away from the membership layer, so this is the newest one at the far neighbor. */
static struct neap_view *view_at(const struct plan *plan, uint32_t at)
{
  const struct neap_stack *stack = plan->stack;
  if (plan->fates[at + 1] == REPLACED) return plan->layers[at + 1]->view;
  int step = (int)at < find_provider(plan, "view") ? -1 : 1, i = (int)at;
  while (i >= 0 && plan->fates[i] == ADDED) i += step;
  if (i < 0) return newest_view(&stack->top, stack->view);
  const struct neap_layer *neighbor = plan->layers[i];
  return newest_view(step < 0 ? neighbor->up_box : neighbor->down_box, neighbor->view);
}

static int open_layers(struct plan *plan, struct neap_error *error)
{
  for (uint32_t i = plan->count; i--;) {
    struct neap_layer *layer = plan->layers[i];
    if (plan->fates[i] != ADDED) continue;
    layer->view = neap_view_ref(view_at(plan, i));
    /* A replacement takes over the input of the old layer, which must not get mixed with what the
     * replacement sends from `open`. */
    if (plan->fates[i + 1] == REPLACED)
      neap_mailbox_move(plan->stack, plan->layers[i + 1]->down_box, layer->down_box);
    int code = neap_layer_open(layer, error);
    if (code) return code;
  }
  return 0;
}

/* Closes a layer, passes its queued input to its neighbors and takes it out of the stack. If it is
 * `replaced`, the layer above it is its replacement. */
static void take_out(struct neap_layer *layer, bool replaced)
{
  struct neap_stack *stack = layer->stack;
  const struct neap_class *class = layer->class;
  if (stack->world->observer) stack->world->observer->layer_removing(layer);
  if (layer->open && class->removing) class->removing(layer);
  neap_custody_close(layer);
  if (layer->open && class->close) class->close(layer);
  layer->open = false;
  neap_timers_stop_all(stack, layer);
  neap_cork_on_removal(layer);
  neap_peers_remove_layer(layer);
  if (replaced) { /* What the old layer has just passed up must not go through the new one too. */
    struct neap_layer *replacement = stack->layers[layer->position - 1];
    neap_mailbox_move(stack, replacement->up_box, neap_mailbox_above(replacement));
  }
  neap_layer_restore_max_body(layer);
  neap_mailbox_move(stack, layer->up_box, neap_mailbox_above(layer));
  neap_mailbox_move(stack, layer->down_box, stack->layers[layer->position + 1]->down_box);

  struct neap_layer *layers[NEAP_LAYERS_MAX];
  uint32_t count = 0;
  for (uint32_t i = 0; i < stack->count; i++)
    if (stack->layers[i] != layer) layers[count++] = stack->layers[i];
  neap_stack_arrange(stack, layers, count);
  neap_view_unref(layer->view);
  layer->view = NULL;
  layer->next_removed = stack->removed;
  stack->removed = layer;
}

/* ---- Journal ---- */

/* Writes a layer as in a stack file. */
static void format_layer(const struct neap_layer_spec *layer, char *buffer, size_t size)
{
  char number[NEAP_NUMBER_TEXT];
  struct neap_text text = neap_text_of(buffer, size);
  neap_text_add(&text, "%s {", layer->class->name);
  if (layer->as) neap_text_add(&text, " as = \"%s\"", layer->as);
  for (uint32_t s = 0; s < layer->setting_count; s++) {
    const struct neap_setting *setting = &layer->settings[s];
    neap_text_add(&text, "%s %s = ", s || layer->as ? "," : "", setting->attr);
    if (neap_attr_find(layer->class, setting->attr)->secret)
      neap_text_add(&text, "%s", neap_attr_mask());
    else if (setting->is_number)
      neap_text_add(&text, "%s", neap_text_number(setting->number, number, sizeof number));
    else
      neap_text_add(&text, "\"%s\"", setting->text);
  }
  neap_text_add(&text, "%s}", layer->setting_count || layer->as ? " " : "");
}

/* Describes an edit for people, as in "inserted drop {} above udp". Returns `text`. */
static const char *edit_text(const struct neap_stack_edit *edit,
  const struct neap_stack_edit *inverse, char *text, size_t size)
{
  char old[LINE_SIZE], new[LINE_SIZE];
  if (edit->op != NEAP_EDIT_INSERT) format_layer(&inverse->layer, old, sizeof old);
  if (edit->op != NEAP_EDIT_REMOVE) format_layer(&edit->layer, new, sizeof new);
  if (edit->op == NEAP_EDIT_INSERT)
    snprintf(text, size, "inserted %s %s %s", new, edit->below ? "below" : "above", edit->target);
  else if (edit->op == NEAP_EDIT_REMOVE)
    snprintf(text, size, "removed %s", old);
  else
    snprintf(text, size, "replaced %s by %s", old, new);
  return text;
}

static void journal_edits(struct plan *plan)
{
  const struct neap_edit_set *set = plan->set;
  struct neap_stack *stack = plan->stack;
  char text[3 * LINE_SIZE];
  neap_journal_start_set(stack->owner->journal, set->by ? set->epoch : 0, true);
  for (unsigned i = 0; i < set->count; i++) {
    const struct neap_stack_edit *edit = &set->edits[i];
    const struct neap_class *old_class = plan->inverses[i]->layer.class;
    struct neap_journal_entry entry = {
      .epoch = set->epoch,
      .by = set->by,
      .layer = edit->op == NEAP_EDIT_INSERT ? neap_layer_spec_name(&edit->layer) : edit->target,
      .attr = "",
      .from = "",
      .to = edit_text(edit, plan->inverses[i], text, sizeof text),
      .inverse = plan->inverses[i],
      .old_class_name = old_class ? old_class->name : NULL,
      .live = NEAP_NOW,
      .mine = set->mine,
      .undo = set->undo,
    };
    plan->inverses[i] = NULL;
    entry.inverse->layer.class = NULL;
    neap_journal_log(stack, neap_journal_add(stack, &entry), "layer_change", entry.to,
      (struct neap_record_field[]){{"layer", entry.layer}, {0}});
    neap_class_unref(old_class);
  }
}

/* ---- Applying ---- */

/* Carries out a plan that has no problems. Returns the result of opening the new layers. */
static int carry_out(struct plan *plan)
{
  struct neap_stack *stack = plan->stack;
  struct neap_error error = {""};
  neap_stack_end_trial(stack);
  /* The layers' callbacks run as if in a turn, so they can neither close nor edit the stack. */
  bool in_turn = stack->in_turn, in_sweep_call = stack->in_sweep_call;
  stack->in_turn = true;
  stack->in_sweep_call = false;
  register_headers(plan);
  neap_stack_arrange(stack, plan->layers, plan->count);
  int code = open_layers(plan, &error);
  for (uint32_t i = plan->count; i--;)
    if (code ? plan->fates[i] == ADDED : is_leaving(plan, i))
      take_out(plan->layers[i], plan->fates[i] == REPLACED);
  plan->count = 0; /* The stack now owns the new layers. */
  if (code) {
    neap_text_add(&plan->reason, "%s", error.text);
  } else {
    journal_edits(plan);
    if (plan->set->changes) neap_stack_store_set(stack, plan->set->changes);
    stack->owner->ops->edited(stack->owner, plan->set);
  }
  stack->in_turn = in_turn;
  stack->in_sweep_call = in_sweep_call;
  if (!in_turn && !stack->pending) neap_stack_free_removed(stack);
  stack->foreground = true;
  neap_stack_ready(stack);
  return code;
}

int neap_stack_edit_apply(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size)
{
  if (stack->closing) {
    snprintf(reason, size, "the stack is closed");
    return NEAP_CLOSED;
  }
  struct plan *plan = plan_new(stack, set, reason, size);
  if (stack->suspended || (stack->in_turn && !stack->in_sweep_call))
    refuse(plan, "layers cannot be changed while the stack is %s",
      stack->suspended ? "stopped at a breakpoint" : "running a layer's handler");
  int code = plan->problems ? NEAP_REFUSED : carry_out(plan);
  plan_free(plan);
  return code;
}
