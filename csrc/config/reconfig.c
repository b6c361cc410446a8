/* Atomic parameter changes on a running stack.
 *
 * A change set is validated as a whole, and all its problems are reported together. It is then
 * journaled and stored. The `changed` callbacks run last, so no layer sees a partial change. */

#include "config/reconfig.h"

#include "base/alloc.h"
#include "base/text.h"
#include "config/constraint.h"
#include "config/stack_edit.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdio.h>
#include <string.h>

enum { TEXT_SIZE = 256 };

/* Context for reading a layer's parameters as if the changes in `set` had been applied. A
 * group-wide change is first prepared at each member and then committed. One that is between these
 * steps (stack->prepared) also counts as applied. */
struct planned {
  const struct neap_layer *layer;
  const struct neap_set *set;
  char text[TEXT_SIZE];
};

static void override_value(const struct planned *plan, const struct neap_set *set,
  const struct neap_attr *attr, struct neap_value *value)
{
  for (unsigned i = 0; set && i < set->count; i++)
    if (set->changes[i].layer == plan->layer && set->changes[i].attr == attr)
      *value = set->changes[i].value;
}

struct neap_value neap_lasting_value(const struct neap_layer *layer, const struct neap_attr *attr)
{
  struct neap_value value = neap_attr_get(layer, attr);
  override_value(&(struct planned){layer}, layer->stack->before_trial, attr, &value);
  return value;
}

static const char *planned_value(const void *context, const char *name)
{
  struct planned *plan = (struct planned *)(uintptr_t)context;
  const struct neap_attr *attr = neap_attr_find(plan->layer->class, name);
  if (!attr) return NULL;
  struct neap_value value = neap_lasting_value(plan->layer, attr);
  override_value(plan, plan->set, attr, &value);
  override_value(plan, plan->layer->stack->prepared, attr, &value);
  return neap_attr_text(attr, &value, plan->text, sizeof plan->text);
}

void neap_problem_append(void *context, const char *text)
{
  /* Error messages have the form "file:line: text". A run-time change has no file or line, so skip
   * the separator that is left at the start. */
  while (*text == ':' || *text == ' ') text++;
  struct neap_text *reason = context;
  neap_text_add(reason, "%s%s", reason->len ? "\n" : "", text);
}

unsigned neap_layers_check(struct neap_layer *const *layers, unsigned count,
  const struct neap_set *set, struct neap_text *reason)
{
  struct planned plans[NEAP_LAYERS_MAX];
  struct neap_layer_config configs[NEAP_LAYERS_MAX];
  const struct neap_class *const *known_classes = layers[0]->stack->world->known_classes;
  for (unsigned i = 0; i < count; i++) {
    plans[i] = (struct planned){layers[i], set, ""};
    configs[i] = (struct neap_layer_config){
      layers[i]->class, layers[i]->name, "", planned_value, &plans[i], NULL};
  }
  unsigned problems =
    neap_guarantees_check(configs, count, known_classes, neap_problem_append, reason);
  return problems + neap_constraints_check(configs, count, NULL, neap_problem_append, reason);
}

static int validate_change(const struct neap_change *change, struct neap_text *reason)
{
  const struct neap_class *class = change->layer->class;
  char text[TEXT_SIZE] = "", line[2 * TEXT_SIZE];
  if (change->attr->kind != NEAP_PARAM || change->attr->live == NEAP_NEVER) {
    snprintf(line, sizeof line, "%s.%s cannot be changed while running", change->layer->name,
      change->attr->name);
    neap_problem_append(reason, line);
    return NEAP_REFUSED;
  }
  int code = class->validate
               ? class->validate(change->layer, change->attr, &change->value, text, sizeof text)
               : 0;
  if (code >= 0) return 0;
  snprintf(line, sizeof line, "%s.%s: %s", change->layer->name, change->attr->name, text);
  neap_problem_append(reason, line);
  return code;
}

static uint64_t number_in(
  const struct neap_set *set, const struct neap_layer *layer, size_t at, uint64_t current)
{
  for (unsigned i = 0; set && i < set->count; i++)
    if (set->changes[i].layer == layer && set->changes[i].attr->at == at)
      current = set->changes[i].value.number;
  return current;
}

uint64_t neap_pending_value(const struct neap_layer *layer, size_t at, uint64_t current)
{
  const struct neap_stack *stack = layer->stack;
  if (stack->validating) current = number_in(stack->before_trial, layer, at, current);
  return number_in(stack->validating, layer, at, current);
}

int neap_stack_validate_changes(
  struct neap_stack *stack, const struct neap_set *set, struct neap_text *reason)
{
  int code = 0;
  stack->validating = set;
  for (unsigned i = 0; i < set->count; i++) {
    int result = validate_change(&set->changes[i], reason);
    if (!code) code = result;
  }
  stack->validating = NULL;
  return code;
}

int neap_stack_validate_set(
  struct neap_stack *stack, const struct neap_set *set, char *text, size_t size)
{
  struct neap_text reason = neap_text_of(text, size);
  int code = neap_stack_validate_changes(stack, set, &reason);
  unsigned problems = neap_layers_check(stack->layers, stack->count, set, &reason);
  if (problems && !code) code = NEAP_REFUSED;
  return code;
}

static void log_change(const struct neap_layer *layer, const struct neap_journal_entry *entry)
{
  char text[3 * TEXT_SIZE];
  if (!strcmp(entry->from, entry->to)) return;
  const char *from = entry->secret ? neap_attr_mask() : entry->from;
  const char *to = entry->secret ? neap_attr_mask() : entry->to;
  snprintf(text, sizeof text, "%s.%s changed from %s to %s", entry->layer, entry->attr, from, to);
  neap_journal_log(layer->stack, entry, "setting", text,
    (struct neap_record_field[]){
      {"parameter", entry->attr}, {"old", from}, {"new", to}, {"layer", entry->layer}, {0}});
}

/* Returns `value` as a text, which may be in `buffer`. */
static const char *format_value(
  const struct neap_attr *attr, const struct neap_value *value, char buffer[TEXT_SIZE])
{
  return attr->type == NEAP_TEXT ? value->text : neap_attr_text(attr, value, buffer, TEXT_SIZE);
}

/* Records parameter changes in the journal. Must be called before they are applied, while the old
 * values are readable. */
static void journal_set(struct neap_stack *stack, const struct neap_set *set)
{
  char from[TEXT_SIZE], to[TEXT_SIZE], replaced[TEXT_SIZE];
  for (unsigned i = 0; i < set->count; i++) {
    const struct neap_change *change = &set->changes[i];
    struct neap_value before = neap_attr_get(change->layer, change->attr);
    struct neap_journal_entry entry = {
      .epoch = set->epoch,
      .by = set->by,
      .layer = change->layer->name,
      .attr = change->attr->name,
      .from = format_value(change->attr, &before, from),
      .to = format_value(change->attr, &change->value, to),
      .member = change->member,
      .replaced = neap_assignment_get(change->layer, change->attr, change->assignment.scope),
      .was_in_force = neap_assignment_resolve(change->layer, change->attr, NULL),
      .live = change->attr->live,
      .mine = set->mine,
      .secret = change->attr->secret,
      .undo = set->undo,
    };
    entry.replaced.value.text = format_value(change->attr, &entry.replaced.value, replaced);
    entry.was_in_force.value.text = entry.from;
    log_change(change->layer, neap_journal_add(stack, &entry));
  }
  stack->owner->ops->sample(stack->owner);
}

static void put_values(struct neap_stack *stack, const struct neap_set *set)
{
  stack->foreground = true;
  stack->owner->journal->version++;
  for (const struct neap_change *c = set->changes; c < set->changes + set->count; c++) {
    neap_attr_put(c->layer, c->attr, &c->value);
    if (!set->is_trial) neap_assignment_put(c->layer, c->attr, &c->assignment);
  }
  for (unsigned i = 0; i < set->count; i++)
    neap_layer_on_change(set->changes[i].layer, set->changes[i].attr);
  neap_stack_ready(stack);
}

void neap_stack_store_set(struct neap_stack *stack, const struct neap_set *set)
{
  journal_set(stack, set);
  put_values(stack, set);
}

/* Returns a trial's set with the present values of the parameters in `set`, in one allocation. */
static struct neap_set *save_values(const struct neap_set *set)
{
  size_t size = sizeof *set + set->count * sizeof *set->changes;
  for (const struct neap_change *c = set->changes; c < set->changes + set->count; c++)
    if (c->attr->type == NEAP_TEXT) size += strlen(neap_attr_get(c->layer, c->attr).text) + 1;
  struct neap_set *saved = neap_malloc(size);
  struct neap_change *changes = (struct neap_change *)(saved + 1);
  char *cursor = (char *)(changes + set->count);
  *saved = (struct neap_set){.changes = changes, .count = set->count, .is_trial = true};
  for (unsigned i = 0; i < set->count; i++) {
    const struct neap_change *c = &set->changes[i];
    changes[i] = (struct neap_change){c->layer, c->attr, .value = neap_attr_get(c->layer, c->attr)};
    if (c->attr->type != NEAP_TEXT) continue;
    changes[i].value.text = strcpy(cursor, changes[i].value.text);
    cursor += strlen(cursor) + 1;
  }
  return saved;
}

static void begin_trial(struct neap_stack *stack, const struct neap_set *set)
{
  char buffer[TEXT_SIZE];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  for (unsigned i = 0; i < set->count; i++)
    neap_text_add(&text, "%s %s.%s", i ? "," : "trial of", set->changes[i].layer->name,
      set->changes[i].attr->name);
  stack->before_trial = save_values(set);
  neap_journal_start_set(stack->owner->journal, 0, false);
  struct neap_journal_entry entry = {.by = set->by, .to = buffer, .is_trial = true};
  neap_journal_log(
    stack, neap_journal_add(stack, &entry), "trial", buffer, (struct neap_record_field[]){{0}});
  stack->owner->ops->sample(stack->owner);
}

void neap_stack_end_trial(struct neap_stack *stack)
{
  struct neap_set *saved = stack->before_trial;
  if (!saved) return;
  stack->before_trial = NULL;
  put_values(stack, saved);
  free(saved);
  const struct neap_journal_entry *entry = stack->owner->journal->newest;
  while (entry && !entry->is_trial) entry = entry->older;
  if (entry)
    neap_journal_log(
      stack, entry, "trial", "the trial has ended", (struct neap_record_field[]){{0}});
  stack->owner->ops->sample(stack->owner);
}

int neap_stack_set(struct neap_stack *stack, const struct neap_set *set, char *reason, size_t size)
{
  if (set->is_trial && !set->count) {
    neap_stack_end_trial(stack);
    return 0;
  }
  int code = neap_stack_validate_set(stack, set, reason, size);
  if (code < 0) return code;
  if (set->is_trial) {
    if (!stack->before_trial) begin_trial(stack, set);
    put_values(stack, set);
    return 0;
  }
  neap_stack_end_trial(stack);
  neap_journal_start_set(stack->owner->journal, set->by ? set->epoch : 0, false);
  neap_stack_store_set(stack, set);
  return 0;
}

void neap_stack_restore_settings(struct neap_stack *stack)
{
  struct neap_origins *origins = stack->owner->origins;
  neap_journal_begin_inheriting(stack->owner->journal, "on joining");
  if (!origins->overrides) return;
  char by[NEAP_NAME_MAX + sizeof " (restored)"], reason[NEAP_EVENT_TEXT];
  snprintf(by, sizeof by, "%s (restored)", stack->owner->name);
  struct neap_change *changes = NULL;
  struct neap_set set = {.by = by};
  for (uint32_t i = 0; i < stack->count; i++) {
    struct neap_layer *layer = stack->layers[i];
    for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
      struct neap_assignment local = neap_assignment_get(layer, attr, NEAP_SCOPE_LOCAL);
      if (!local.origin) continue;
      /* A group setting was in force instead of this local assignment, so forget the assignment. */
      if (neap_assignment_resolve(layer, attr, NULL).scope != NEAP_SCOPE_LOCAL) {
        neap_assignment_put(layer, attr, &(struct neap_assignment){.scope = NEAP_SCOPE_LOCAL});
        continue;
      }
      changes = neap_realloc(changes, (set.count + 1) * sizeof *changes);
      changes[set.count++] = (struct neap_change){layer, attr, local, local.value};
    }
  }
  set.changes = changes;
  neap_origins_clear(origins, NULL, NEAP_SCOPE_GROUP);
  if (set.count && neap_stack_set(stack, &set, reason, sizeof reason) < 0) {
    neap_origins_clear(origins, NULL, NEAP_SCOPE_LOCAL);
    neap_warn(
      stack->layers[0], NULL, "cannot restore changed parameters after rejoining: %s", reason);
  }
  free(changes);
}

/* ---- Journal ---- */

static void drop_oldest_set(struct neap_journal *journal)
{
  uint64_t set = journal->oldest->set;
  while (journal->oldest && journal->oldest->set == set) {
    struct neap_journal_entry *entry = journal->oldest;
    journal->oldest = entry->newer;
    journal->count--;
    neap_stack_edit_free(entry->inverse);
    free(entry);
  }
  *(journal->oldest ? &journal->oldest->older : &journal->newest) = NULL;
}

void neap_journal_begin_inheriting(struct neap_journal *journal, const char *occasion)
{
  journal->occasion = occasion;
  journal->vote.epoch = 0;
}

const char *neap_journal_author(
  const struct neap_journal *journal, uint64_t epoch, const struct neap_addr *creator)
{
  const struct neap_journal_vote *vote = &journal->vote;
  return vote->epoch == epoch && neap_addr_equal(&vote->creator, creator) ? vote->by : NULL;
}

void neap_journal_start_set(struct neap_journal *journal, uint64_t epoch, bool is_edit)
{
  const struct neap_journal_entry *last = journal->newest;
  /* An edit is a change of layers, and only its entries have an `inverse`. The parameters and the
   * edits of one group-wide change have the same epoch, and share one set. */
  bool follows_edit = last && last->inverse;
  if (epoch && last && last->epoch == epoch && follows_edit != is_edit) return;
  journal->sets++;
  while (journal->oldest && (journal->sets - journal->oldest->set >= NEAP_JOURNAL_SIZE ||
                              journal->count > NEAP_JOURNAL_MAX_ENTRIES))
    drop_oldest_set(journal);
}

/* The entry and its strings share one allocation. */
const struct neap_journal_entry *neap_journal_add(
  struct neap_stack *stack, const struct neap_journal_entry *entry)
{
  static thread_local uint64_t order;
  struct neap_journal *journal = stack->owner->journal;
  struct neap_journal_entry e = *entry;
  e.older = journal->newest;
  e.set = journal->sets;
  e.order = ++order;
  e.time = stack->world->now;
  if (!e.by && e.epoch) {
    e.inherited = journal->occasion;
    e.epoch = 0;
    e.mine = e.undo = false;
  } else if (!e.by) {
    e.by = stack->owner->name;
    e.mine = true;
  }
  journal->version++;
  const char **strings[] = {&e.by, &e.layer, &e.attr, &e.from, &e.to, &e.member, &e.replaced.source,
    &e.replaced.value.text, &e.was_in_force.source, &e.was_in_force.value.text, &e.old_class_name};
  size_t count = sizeof strings / sizeof *strings, size = sizeof e;
  for (size_t i = 0; i < count; i++) {
    if (!*strings[i]) *strings[i] = "";
    size += strlen(*strings[i]) + 1;
  }
  struct neap_journal_entry *copy = neap_malloc(size);
  char *cursor = (char *)(copy + 1);
  for (size_t i = 0; i < count; i++) {
    *strings[i] = strcpy(cursor, *strings[i]);
    cursor += strlen(cursor) + 1;
  }
  e.replaced.value.type = e.was_in_force.value.type = NEAP_TEXT;
  *copy = e;
  *(journal->newest ? &journal->newest->newer : &journal->oldest) = copy;
  journal->newest = copy;
  journal->written++;
  journal->count++;
  return copy;
}

static const char *scope_of(const struct neap_journal_entry *entry)
{
  if (entry->inherited) return "inherited";
  if (*entry->member) return "members";
  return entry->epoch || entry->is_trial ? "group" : "local";
}

void neap_journal_log(const struct neap_stack *stack, const struct neap_journal_entry *entry,
  const char *event, const char *text, const struct neap_record_field *fields)
{
  char change[NEAP_NUMBER_TEXT];
  snprintf(change, sizeof change, "%llu", (unsigned long long)entry->epoch);
  struct neap_record record = {NEAP_LEVEL_INFO, event, text,
    .fields = {{"by", entry->inherited ? NULL : entry->by}, {"scope", scope_of(entry)},
      {"change", entry->epoch ? change : NULL, true}}};
  for (unsigned i = 3; fields->name; i++) record.fields[i] = *fields++;
  neap_stack_log(stack, &record);
}

void neap_journal_mark_undone(struct neap_journal *journal, uint64_t set)
{
  for (struct neap_journal_entry *entry = journal->oldest; entry; entry = entry->newer)
    if (entry->set == set) entry->undone = true;
}

void neap_journal_free(struct neap_journal *journal)
{
  while (journal->oldest) drop_oldest_set(journal);
  *journal = (struct neap_journal){0};
}
