/* Settings tables. A table is text with one entry per line, sorted by name:
 *
 *     nakack.retransmission=ack
 *     stable.interval=5s
 *     stable.interval@bob=1s
 *
 * An entry with "@" applies only to the members of that name, and takes precedence there. It ends
 * when the parameter is next set for all.
 *
 * A change request has the same format but need not be sorted. In a request, a name without "="
 * removes the entry from the table.
 *
 * Adopting a table sets every parameter that it lists, replacing any local override. When a
 * parameter first enters the table, the member saves its local value. That value is restored when
 * the entry is removed, unless the member has overridden the group's value in the meantime. */

#include "layers/settings/settings.h"

#include <stdio.h>
#include <string.h>

/* Buffer size for one formatted parameter value or one error message. */
enum { VALUE_SIZE = 256 };

/* One name=value line of a settings table or request. The slices point into its text. */
struct entry {
  struct neap_slice name, value;
  /* The line has a name but no "=value". It asks to remove that parameter's group setting. */
  bool is_removal;
};

/* ---- Entries ---- */

/* Parses the line at *at and advances past it. Returns false at the end or at an empty line. */
static bool next_entry(const char **at, struct entry *entry)
{
  size_t len = strcspn(*at, "\n");
  if (!len) return false;
  const char *equals = memchr(*at, '=', len);
  size_t name = equals ? (size_t)(equals - *at) : len;
  entry->is_removal = !equals;
  entry->name = (struct neap_slice){(const uint8_t *)*at, (uint32_t)name};
  size_t value_start = equals ? name + 1 : len;
  entry->value =
    (struct neap_slice){(const uint8_t *)*at + value_start, (uint32_t)(len - value_start)};
  *at += len + ((*at)[len] == '\n');
  return true;
}

static int compare_slices(struct neap_slice a, struct neap_slice b)
{
  uint32_t len = a.len < b.len ? a.len : b.len;
  int order = memcmp(a.at, b.at, len);
  return order ? order : (int)a.len - (int)b.len;
}

static bool slice_equals(struct neap_slice a, const char *text)
{
  return a.len == strlen(text) && !memcmp(a.at, text, a.len);
}

static bool find_entry(const char *text, struct neap_slice name, struct entry *entry)
{
  while (next_entry(&text, entry))
    if (!compare_slices(entry->name, name)) return true;
  return false;
}

/* Returns the name of an entry without its "@member". */
static struct neap_slice parameter_of(struct entry entry)
{
  const uint8_t *at = memchr(entry.name.at, '@', entry.name.len);
  return at ? (struct neap_slice){entry.name.at, (uint32_t)(at - entry.name.at)} : entry.name;
}

static bool names_member(struct entry entry)
{
  return parameter_of(entry).len < entry.name.len;
}

/* Finds the entry with the smallest name greater than `after`. Returns false if there is none. */
static bool find_successor(const char *text, struct neap_slice after, struct entry *found)
{
  struct entry entry;
  bool any = false;
  while (next_entry(&text, &entry)) {
    if (compare_slices(entry.name, after) <= 0 ||
        (any && compare_slices(entry.name, found->name) >= 0))
      continue;
    *found = entry;
    any = true;
  }
  return any;
}

static void append_entry(struct neap_text *text, struct entry entry)
{
  neap_text_add(text, "%.*s=%.*s\n", (int)entry.name.len, (const char *)entry.name.at,
    (int)entry.value.len, (const char *)entry.value.at);
}

/* Writes the entries of `text` that apply to this member to `own`, without "@member". */
static const char *select_own(
  const struct settings *s, const char *text, char own[SETTINGS_TEXT_SIZE])
{
  struct neap_text out = neap_text_of(own, SETTINGS_TEXT_SIZE);
  char name[3 * NEAP_NAME_MAX];
  struct entry entry, other;
  for (const char *at = text; next_entry(&at, &entry);) {
    struct neap_slice parameter = parameter_of(entry);
    snprintf(name, sizeof name, "%.*s@%s", (int)parameter.len, (const char *)parameter.at,
      s->layer.stack->owner->name);
    if (names_member(entry) ? slice_equals(entry.name, name)
                            : !find_entry(text, neap_text_slice(name), &other))
      append_entry(&out, (struct entry){parameter, entry.value, false});
  }
  return own;
}

/* True if every line of `text` ends in a newline and has a name of the form layer.parameter. */
bool settings_is_valid(const char *text)
{
  struct entry entry;
  const char *at = text;
  while (next_entry(&at, &entry))
    if (!memchr(entry.name.at, '.', parameter_of(entry).len)) return false;
  return !*at && (at == text || at[-1] == '\n');
}

/* True if `text` is valid, sorted, and free of duplicates and removals. The buffers for planning
 * and for rewriting a table are large enough only then. */
bool settings_is_table(const char *text)
{
  struct neap_slice last = neap_text_slice("");
  struct entry entry;
  for (const char *at = text; next_entry(&at, &entry); last = entry.name)
    if (entry.is_removal || compare_slices(entry.name, last) <= 0) return false;
  return settings_is_valid(text);
}

/* Returns the number of entries in the text of a settings table. */
uint32_t settings_count(const char *text)
{
  struct entry entry;
  uint32_t count = 0;
  while (next_entry(&text, &entry)) count++;
  return count;
}

/* Appends a record with `name` and `value` to `result` for each setting in `text`. */
void settings_describe(const char *text, struct neap_result *result)
{
  struct entry entry;
  while (next_entry(&text, &entry)) {
    neap_result_record(result, NULL);
    neap_result_bytes(result, "name", entry.name.at, entry.name.len);
    neap_result_bytes(result, "value", entry.value.at, entry.value.len);
    neap_result_end(result);
  }
}

/* ---- Comparing and merging tables ---- */

/* Compares two versions of the group settings. Returns a negative value if `a` is older than `b`, 0
 * if they are the same, and a positive value if `a` is newer. Equal version numbers (epochs) are
 * ordered by the address of the coordinator that created them. */
int settings_compare(const struct table *a, const struct table *b)
{
  if (a->epoch != b->epoch) return a->epoch < b->epoch ? -1 : 1;
  return a->epoch ? neap_addr_compare(&a->creator, &b->creator) : 0;
}

/* Applies the name=value lines of `change` to the settings in `table`, and writes the resulting
 * text and length to `into`. Returns false if the result does not fit. */
bool settings_merge(const struct table *table, const char *change, struct table *into)
{
  struct neap_text text = neap_text_of(into->text, sizeof into->text);
  struct neap_slice last = {(const uint8_t *)"", 0};
  struct entry old, new;
  for (;;) {
    bool has_old = find_successor(table->text, last, &old),
         has_new = find_successor(change, last, &new);
    if (!has_old && !has_new) break;
    bool use_new = has_new && (!has_old || compare_slices(new.name, old.name) <= 0);
    struct entry entry = use_new ? new : old;
    last = entry.name;
    bool is_superseded =
      !use_new && find_entry(change, parameter_of(entry), &new) && !new.is_removal;
    if (!entry.is_removal && !is_superseded) append_entry(&text, entry);
  }
  into->len = (uint32_t)text.len;
  return !text.truncated;
}

/* Removes from `text` the entries of the layers that `layout` removes or replaces. */
void settings_drop_ended(char text[SETTINGS_TEXT_SIZE], const struct neap_layout *layout)
{
  char kept[SETTINGS_TEXT_SIZE], layer[NEAP_NAME_MAX];
  struct neap_text out = neap_text_of(kept, sizeof kept);
  struct entry entry;
  for (const char *at = text; next_entry(&at, &entry);) {
    const char *name = (const char *)entry.name.at;
    snprintf(layer, sizeof layer, "%.*s", (int)strcspn(name, "."), name);
    if (!neap_layout_ends_layer(layout, layer)) append_entry(&out, entry);
  }
  memcpy(text, kept, out.len + 1);
}

/* ---- Planning local changes ---- */

/* Resolves "layer.parameter" into change->layer and change->attr. If the stack has no such
 * parameter, returns false and appends a line to `problems`, unless that is NULL. */
static bool find_attr(const struct settings *s, struct neap_slice name, struct neap_change *change,
  struct neap_text *problems)
{
  char layer[NEAP_NAME_MAX], attr[NEAP_NAME_MAX], reason[VALUE_SIZE];
  size_t dot = (size_t)((const uint8_t *)memchr(name.at, '.', name.len) - name.at);
  snprintf(layer, sizeof layer, "%.*s", (int)dot, (const char *)name.at);
  snprintf(attr, sizeof attr, "%.*s", (int)(name.len - dot - 1), (const char *)name.at + dot + 1);
  change->layer = neap_stack_layer(s->layer.stack, layer);
  change->attr = change->layer ? neap_attr_find(change->layer->class, attr) : NULL;
  if (change->attr && change->attr->kind == NEAP_PARAM) return true;
  if (!problems) return false;
  const char *separator = problems->len ? "\n" : "";
  if (change->layer) {
    neap_attr_unknown(change->layer->class, layer, attr, NULL, reason, sizeof reason);
    neap_text_add(problems, "%s%s", separator, reason);
  } else {
    neap_text_add(problems, "%sthe stack has no layer called '%s'", separator, layer);
  }
  return false;
}

/* Parses `value` and appends the parameter change to plan->changes, or an error to
 * plan->problems. */
static void add_change(struct plan *plan, struct neap_change change, struct neap_slice value)
{
  char reason[VALUE_SIZE];
  char *text = plan->values + plan->used;
  NEAP_ASSERT(plan->used + value.len < sizeof plan->values);
  memcpy(text, value.at, value.len);
  text[value.len] = 0;
  plan->used += value.len + 1;
  const char *separator = plan->problems.len ? "\n" : "";
  if (plan->count == SETTINGS_MAX_CHANGES)
    neap_text_add(&plan->problems, "%sa group change can modify at most %d parameters", separator,
      SETTINGS_MAX_CHANGES);
  else if (neap_attr_parse(change.attr, text, &change.value, reason, sizeof reason) < 0)
    neap_text_add(
      &plan->problems, "%s%s.%s: %s", separator, change.layer->name, change.attr->name, reason);
  else
    plan->changes[plan->count++] = change;
}

static const char *format_current_value(const struct neap_change *change, char *text)
{
  struct neap_value value = neap_attr_get(change->layer, change->attr);
  return neap_attr_text(change->attr, &value, text, VALUE_SIZE);
}

/* Fills `plan` with the parameter changes that this member must make to adopt the group settings in
 * `text`. Applies nothing. `text` must satisfy settings_is_table(). Settings that are invalid for
 * this stack are omitted and reported in plan->problems. */
void settings_make_plan(const struct settings *s, const char *text, struct plan *plan)
{
  char value[VALUE_SIZE], own[SETTINGS_TEXT_SIZE], current[SETTINGS_TEXT_SIZE];
  struct entry entry, old;
  text = select_own(s, text, own);
  select_own(s, s->current.text, current);
  plan->count = plan->used = 0;
  plan->problems = neap_text_of(plan->problems_text, sizeof plan->problems_text);
  for (const char *at = text; next_entry(&at, &entry);) {
    struct neap_change change = {0};
    bool known = find_entry(current, entry.name, &old);
    bool unchanged = known && !compare_slices(old.value, entry.value);
    /* The group settings may name a parameter that this stack lacks. Report that as an error only
     * if the setting is new or changed. Otherwise one old setting would make this member refuse all
     * later changes. */
    if (!find_attr(s, entry.name, &change, unchanged ? NULL : &plan->problems)) continue;
    if (unchanged && slice_equals(entry.value, format_current_value(&change, value))) continue;
    change.is_local = !known;
    add_change(plan, change, entry.value);
  }
  /* For each group setting that is being removed, restore the value that the parameter had before
   * the group set it. Skip parameters that have been changed locally in the meantime. */
  for (const char *at = current; next_entry(&at, &entry);) {
    struct neap_change change = {0};
    if (find_entry(text, entry.name, &old) || !find_entry(s->local_values, entry.name, &old))
      continue;
    if (!find_attr(s, entry.name, &change, NULL)) continue;
    if (slice_equals(entry.value, format_current_value(&change, value)))
      add_change(plan, change, old.value);
  }
}

/* ---- Adopting a table ---- */

/* Saves the local value of each parameter that the new group settings `text` override for the first
 * time, so that it can be restored when the setting is removed. A value that does not fit in
 * local_values is not saved. */
static void save_local_values(struct settings *s, const char *text)
{
  char saved[SETTINGS_TEXT_SIZE], own[SETTINGS_TEXT_SIZE], value[VALUE_SIZE];
  struct entry entry, old;
  struct neap_text out = neap_text_of(saved, sizeof saved);
  for (const char *at = select_own(s, text, own); next_entry(&at, &entry);) {
    struct neap_change change;
    size_t old_len = out.len;
    if (find_entry(s->local_values, entry.name, &old)) {
      append_entry(&out, old);
    } else if (find_attr(s, entry.name, &change, NULL)) {
      format_current_value(&change, value);
      entry.value = (struct neap_slice){(const uint8_t *)value, (uint32_t)strlen(value)};
      append_entry(&out, entry);
    }
    if (out.truncated) {
      out.len = old_len;
      saved[out.len] = 0;
      out.truncated = false;
    }
  }
  memcpy(s->local_values, saved, sizeof saved);
}

static void warn_not_applied(struct settings *s, const char *reason)
{
  s->apply_failures++;
  neap_warn(&s->layer, NULL, "cannot apply a group setting at this member: %s", reason);
}

/* Applies all parameter changes in `plan` atomically. If the stack rejects them as a whole, applies
 * them one at a time and warns about each one that fails. */
static void apply_plan(struct settings *s, const struct plan *plan, const struct table *table)
{
  char name[NEAP_ADDR_TEXT], reason[SETTINGS_REASON_SIZE];
  struct neap_stack *stack = s->layer.stack;
  struct neap_peer *requester = neap_peer_find(stack, &table->requester);
  struct neap_set set = {.changes = plan->changes,
    .count = plan->count,
    .by = requester ? neap_peer_text(requester, name) : neap_addr_text(&table->requester, name),
    .mine = requester && requester->self,
    .undo = table->undo,
    .epoch = table->epoch};
  if (neap_stack_set(stack, &set, reason, sizeof reason) >= 0) return;
  set.count = 1;
  for (unsigned i = 0; i < plan->count; i++) {
    set.changes = &plan->changes[i];
    if (neap_stack_set(stack, &set, reason, sizeof reason) < 0) warn_not_applied(s, reason);
  }
}

/* Records in the journal that `table` changes the entry `name`, which has "@member". The requester
 * needs that for an undo, even if its own parameters stay. At another member, it only extends the
 * record of that member's own change, which would otherwise seem to have been made at all. */
static void journal_named(struct settings *s, const struct table *table, struct neap_slice name)
{
  struct neap_stack_owner *owner = s->layer.stack->owner;
  char path[3 * NEAP_NAME_MAX], values[2][VALUE_SIZE] = {"", ""};
  const char *texts[] = {s->current.text, table->text};
  bool found[2];
  for (unsigned i = 0; i < 2; i++) {
    struct entry entry;
    if ((found[i] = find_entry(texts[i], name, &entry)))
      snprintf(values[i], VALUE_SIZE, "%.*s", (int)entry.value.len, (const char *)entry.value.at);
  }
  snprintf(path, sizeof path, "%.*s", (int)name.len, (const char *)name.at);
  char *dot = strchr(path, '.');
  if (!dot || (found[0] == found[1] && !strcmp(values[0], values[1]))) return;
  *dot = 0;
  const struct neap_journal_entry *last =
    neap_journal_at(owner->journal, owner->journal->written - 1);
  if (last && last->epoch != table->epoch) last = NULL;
  if (!last) neap_journal_start_set(owner->journal, 0, false);
  neap_journal_add(owner->journal, &(struct neap_journal_entry){.set = owner->journal->sets,
                                     .time = neap_now(&s->layer),
                                     .epoch = table->epoch,
                                     .by = last ? last->by : owner->name,
                                     .layer = path,
                                     .attr = dot + 1,
                                     .from = values[0],
                                     .to = values[1],
                                     .live = NEAP_NOW,
                                     .mine = !last || last->mine,
                                     .was_local = !found[0],
                                     .undo = table->undo});
}

static void journal_named_changes(struct settings *s, const struct table *table)
{
  struct entry entry, other;
  for (const char *at = table->text; next_entry(&at, &entry);)
    if (names_member(entry)) journal_named(s, table, entry.name);
  for (const char *at = s->current.text; table->undo && next_entry(&at, &entry);)
    if (names_member(entry) && !find_entry(table->text, entry.name, &other))
      journal_named(s, table, entry.name);
}

/* Warns about each parameter that gets a different value from another part's settings. */
static void warn_replaced(struct settings *s, const struct plan *plan)
{
  char old[VALUE_SIZE], new[VALUE_SIZE];
  for (const struct neap_change *c = plan->changes; c < plan->changes + plan->count; c++) {
    const char *from = format_current_value(c, old);
    const char *to = neap_attr_text(c->attr, &c->value, new, sizeof new);
    if (strcmp(from, to))
      neap_warn(&s->layer, NULL, "a merge changed the group setting %s.%s from %s to %s",
        c->layer->name, c->attr->name, from, to);
  }
}

/* Applies the current group settings again after a flush, which may have added layers. */
void settings_reapply(struct settings *s)
{
  struct plan plan;
  struct neap_change change;
  struct entry entry;
  settings_make_plan(s, s->current.text, &plan);
  if (s->has_unapplied && !settings_layers_may_change(s)) {
    char own[SETTINGS_TEXT_SIZE];
    s->has_unapplied = false;
    for (const char *at = select_own(s, s->current.text, own); next_entry(&at, &entry);)
      find_attr(s, entry.name, &change, &plan.problems);
    if (plan.problems.len) warn_not_applied(s, plan.problems_text);
  }
  save_local_values(s, s->current.text);
  if (plan.count) apply_plan(s, &plan, &s->current);
}

/* Copies `table` into the current group settings, sets this member's parameters accordingly, and
 * sends a settings_changed event up. Skips, with a warning, any setting that this stack rejects. */
void settings_adopt(struct settings *s, const struct table *table)
{
  struct plan plan;
  settings_make_plan(s, table->text, &plan);
  if (plan.problems.len && settings_layers_may_change(s))
    s->has_unapplied = true;
  else if (plan.problems.len)
    warn_not_applied(s, plan.problems_text);
  settings_clear_prepared(s);
  struct local_request *request = settings_find_request(s, table);
  if (request && !request->is_edit) request->epoch = table->epoch;
  if (s->merging) warn_replaced(s, &plan);
  save_local_values(s, table->text);
  const struct neap_journal *journal = s->layer.stack->owner->journal;
  uint64_t written = journal->written;
  if (plan.count) apply_plan(s, &plan, table);
  if (request || (journal->written > written && table->epoch == s->current.epoch + 1))
    journal_named_changes(s, table);
  s->current = *table;
  s->epoch = table->epoch;
  s->entries = settings_count(table->text);
  s->adopted++;
  neap_event_up(
    &s->layer, &NEAP_EVENT(settings_changed, .epoch = table->epoch, .creator = table->creator,
                 .msg = neap_msg_new_bytes(s->layer.stack, table->text, table->len)));
}
