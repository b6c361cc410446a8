/* Settings tables. A table is text with one entry per line, sorted by name:
 *
 *     NAME=VALUE                  EPOCH  ORIGIN  INCARNATION  SOURCE
 *     nakack.retransmission=ack   1
 *     stable.interval=5s          2      2       0            app.lua:3
 *     stable.interval@bob=1s      3      6       0
 *
 * Tabs separate the fields, which are those of an assignment (config/origin.h). Trailing ones may
 * be absent; the origin is then a group change.
 *
 * An entry with "@" applies only to the members of that name, and takes precedence there. It ends
 * when the parameter is next set for all, or when the table is full and the view lacks the name. An
 * entry from a stack file leaves a member the value that it has from its environment or its join
 * options, unless the entry is for that very incarnation.
 *
 * A change that applies a stack file also writes a "note"; see applied_files.lua:
 *
 *     settings.file@applied:=4be190c2   2   2   0
 *
 * Its value starts with the digest of that file. The entries from applies, up to the note's epoch,
 * are only for the members that were running when the note was written (applies.c). The entries for
 * a named member can have a note of their own, with its name after the colon. A note has the form
 * of an entry for an absent member, so it sets no parameter.
 *
 * A change request has the same format but need not be sorted. In a request, a name without "="
 * removes the entry from the table, and the epoch 0 stands for that of the change.
 *
 * Adopting a table touches only the parameters whose entries differ from the previous table's. */

#include "layers/settings/settings.h"

#include "base/fnv.h"
#include "base/minmax.h"
#include "core/sealer.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Buffer size for one formatted parameter value or one error message. */
enum { VALUE_SIZE = 256 };

#define NOTE_PREFIX "settings.file@applied:"

/* One name=value line of a settings table or request. The slices point into its text. */
struct entry {
  struct neap_slice line, name, value, source;
  uint64_t epoch, origin, incarnation;
  /* The line has a name but no "=value". It asks to remove that parameter's group setting. */
  bool is_removal;
};

/* ---- Entries ---- */

/* Returns the text before the next of `separators`, and advances past that, but not past the end of
 * the line. */
static struct neap_slice next_field(const char **at, const char *separators)
{
  struct neap_slice field = {(const uint8_t *)*at, (uint32_t)strcspn(*at, separators)};
  *at += field.len;
  if (**at && **at != '\n') ++*at;
  return field;
}

static uint64_t next_number(const char **at, uint64_t absent)
{
  const char *digits = (const char *)next_field(at, "\t\n").at;
  return *digits >= '0' && *digits <= '9' ? strtoull(digits, NULL, 10) : absent;
}

/* Parses the line at *at and advances past it. Returns false at the end or at an empty line. */
static bool next_entry(const char **at, struct entry *entry)
{
  uint32_t len = (uint32_t)strcspn(*at, "\n");
  if (!len) return false;
  entry->line = (struct neap_slice){(const uint8_t *)*at, len};
  entry->name = next_field(at, "=\n");
  entry->is_removal = entry->name.len == len;
  entry->value = next_field(at, "\t\n");
  entry->epoch = next_number(at, 0);
  entry->origin = next_number(at, NEAP_ORIGIN_GROUP);
  entry->incarnation = next_number(at, 0);
  entry->source = next_field(at, "\n");
  if (**at) ++*at;
  return true;
}

/* Copies `slice` to `buffer`, truncated if necessary. Returns `buffer`. */
static char *copy_slice(struct neap_slice slice, char buffer[VALUE_SIZE])
{
  snprintf(buffer, VALUE_SIZE, "%.*s", (int)slice.len, (const char *)slice.at);
  return buffer;
}

static int compare_slices(struct neap_slice a, struct neap_slice b)
{
  uint32_t len = a.len < b.len ? a.len : b.len;
  int order = memcmp(a.at, b.at, len);
  return order ? order : (int)a.len - (int)b.len;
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

static bool is_note(struct entry entry)
{
  size_t len = strlen(NOTE_PREFIX);
  return entry.name.len >= len && !memcmp(entry.name.at, NOTE_PREFIX, len);
}

static bool is_from_file(const struct entry *entry)
{
  return entry->origin == NEAP_ORIGIN_FILE || entry->origin == NEAP_ORIGIN_DEFAULT;
}

/* Finds the note of the latest apply at the named `member`, or at all members if that is "". */
static bool find_note(const char *text, const char *member, struct entry *note)
{
  char name[sizeof NOTE_PREFIX + NEAP_NAME_MAX];
  snprintf(name, sizeof name, NOTE_PREFIX "%s", member);
  return find_entry(text, neap_text_slice(name), note);
}

/* Finds the note of the latest apply that is meant for members of this name. */
static bool find_own_note(const struct settings *s, const char *text, struct entry *note)
{
  return find_note(text, s->layer.stack->owner->name, note) || find_note(text, "", note);
}

/* Returns the id of the apply that has written `note`. It is never 0. An undo restores a note with
 * its epoch, and so with its id. */
static uint32_t id_of(struct entry note)
{
  return neap_fnv32(NEAP_FNV32_BASIS, note.line.at, note.line.len) | 1;
}

static bool was_running(const struct settings *s, struct entry note)
{
  return settings_get_apply(s, id_of(note)).was_running;
}

/* Tests whether the stack with which this member first joined has the layer of an entry. */
static bool has_own_layer(const struct settings *s, struct entry entry)
{
  const struct neap_layouts *layouts = settings_layouts(s);
  struct neap_slice layer = {entry.name.at, (uint32_t)strcspn((const char *)entry.name.at, ".")};
  for (uint32_t i = 0; i < layouts->original.count; i++)
    if (!compare_slices(layer, neap_text_slice(neap_layer_spec_name(&layouts->original.layers[i]))))
      return true;
  return !layouts->applied.epoch;
}

/* Like find_entry(), but skips an entry that is for another incarnation, or from an apply at which
 * this member was not running, unless its own file has no value because it lacks the layer. */
static bool find_applicable(
  const struct settings *s, const char *text, struct neap_slice name, struct entry *entry)
{
  struct entry note;
  if (!find_entry(text, name, entry)) return false;
  if (entry->incarnation) return entry->incarnation == s->layer.stack->owner->origins->incarnation;
  if (!is_from_file(entry) && entry->origin != NEAP_ORIGIN_INITIAL) return true;
  bool has_note = names_member(*entry) ? find_own_note(s, text, &note) : find_note(text, "", &note);
  return !has_note || entry->epoch > note.epoch || was_running(s, note) ||
         !has_own_layer(s, *entry);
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
  neap_text_add(text, "%.*s=%.*s\t%llu", (int)entry.name.len, (const char *)entry.name.at,
    (int)entry.value.len, (const char *)entry.value.at, (unsigned long long)entry.epoch);
  if (entry.origin != NEAP_ORIGIN_GROUP)
    neap_text_add(text, "\t%u\t%llu\t%.*s", (unsigned)entry.origin,
      (unsigned long long)entry.incarnation, (int)entry.source.len, (const char *)entry.source.at);
  neap_text_add(text, "\n");
}

/* Finds the entry of `text` that gives this member its value of `parameter`. */
static bool find_own(
  const struct settings *s, const char *text, struct neap_slice parameter, struct entry *entry)
{
  const struct neap_stack_owner *owner = s->layer.stack->owner;
  char name[3 * NEAP_NAME_MAX];
  snprintf(
    name, sizeof name, "%.*s@%s", (int)parameter.len, (const char *)parameter.at, owner->name);
  return find_applicable(s, text, neap_text_slice(name), entry) ||
         find_applicable(s, text, parameter, entry);
}

/* Like next_entry(), for the entries of `text` that give this member a value. */
static bool next_own(
  const struct settings *s, const char *text, const char **at, struct entry *entry)
{
  struct entry own;
  while (next_entry(at, entry))
    if (find_own(s, text, parameter_of(*entry), &own) && own.line.at == entry->line.at) return true;
  return false;
}

/* True if every line of `text` ends in a newline, and has a name of the form layer.parameter and a
 * known origin. */
bool settings_is_valid(const char *text)
{
  struct entry entry;
  const char *at = text;
  while (next_entry(&at, &entry)) {
    if (!memchr(entry.name.at, '.', parameter_of(entry).len)) return false;
    if (entry.origin == NEAP_ORIGIN_NONE || entry.origin > NEAP_ORIGIN_INITIAL) return false;
  }
  return !*at && (at == text || at[-1] == '\n');
}

/* True if `text` is valid, sorted, and free of duplicates and removals. */
bool settings_is_table(const char *text)
{
  struct neap_slice last = neap_text_slice("");
  struct entry entry;
  for (const char *at = text; next_entry(&at, &entry); last = entry.name)
    if (entry.is_removal || compare_slices(entry.name, last) <= 0) return false;
  return settings_is_valid(text);
}

/* Returns the number of entries in the text of a settings table, without the notes. */
uint32_t settings_count(const char *text)
{
  struct entry entry;
  uint32_t count = 0;
  while (next_entry(&text, &entry)) count += !is_note(entry);
  return count;
}

/* Appends an item to `result` for each note in the current table, or else for each other entry. */
void settings_describe(const struct settings *s, bool notes, struct neap_result *result)
{
  struct entry entry;
  for (const char *at = s->current.text; next_entry(&at, &entry);) {
    if (is_note(entry) != notes) continue;
    neap_result_record(result, NULL);
    neap_result_bytes(result, "name", entry.name.at, entry.name.len);
    neap_result_bytes(result, "value", entry.value.at, entry.value.len);
    neap_result_string(result, "origin", neap_origin_name((unsigned)entry.origin));
    neap_result_uint(result, "epoch", entry.epoch);
    if (entry.incarnation) neap_result_uint(result, "incarnation", entry.incarnation);
    if (notes) {
      struct neap_apply apply = settings_get_apply(s, id_of(entry));
      neap_result_bool(result, "was_running", apply.was_running);
      neap_result_bool(result, "has_voted", apply.has_voted);
    }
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

/* Returns true if `entry` is for a named member that is not in the view. */
static bool is_departed(const struct settings *s, struct entry entry)
{
  uint32_t prefix = is_note(entry) ? sizeof NOTE_PREFIX - 1 : parameter_of(entry).len + 1;
  if (prefix >= entry.name.len) return false;
  struct neap_slice name = {entry.name.at + prefix, entry.name.len - prefix};
  for (uint32_t i = 0; i < s->layer.view->count; i++)
    if (!compare_slices(name, neap_text_slice(s->layer.view->members[i]->name))) return false;
  return true;
}

/* Removes entries of departed members from `text`, oldest first, until it fits in one packet with
 * `reserved` other bytes. Returns false if that is impossible. */
bool settings_make_room(const struct settings *s, char *text, size_t reserved)
{
  while (strlen(text) + reserved > s->max_payload) {
    struct entry entry, oldest = {.epoch = UINT64_MAX};
    for (const char *at = text; next_entry(&at, &entry);)
      if (entry.epoch < oldest.epoch && is_departed(s, entry)) oldest = entry;
    if (!oldest.line.at) return false;
    char *line = text + ((const char *)oldest.line.at - text);
    const char *rest = line + oldest.line.len + 1;
    memmove(line, rest, strlen(rest) + 1);
  }
  return true;
}

/* Applies the name=value lines of `change` to the settings in `table`, and writes the resulting
 * text and length to `into`, whose other fields must be set.
 * Returns false if the result does not fit in one packet. */
bool settings_merge(
  const struct settings *s, const struct table *table, const char *change, struct table *into)
{
  char merged[2 * SETTINGS_TEXT_SIZE];
  struct neap_text text = neap_text_of(merged, sizeof merged);
  struct neap_slice last = {(const uint8_t *)"", 0};
  struct entry old, new;
  for (;;) {
    bool has_old = find_successor(table->text, last, &old),
         has_new = find_successor(change, last, &new);
    if (!has_old && !has_new) break;
    bool use_new = has_new && (!has_old || compare_slices(new.name, old.name) <= 0);
    struct entry entry = use_new ? new : old;
    last = entry.name;
    if (!entry.epoch || entry.epoch > into->epoch) entry.epoch = into->epoch;
    bool is_ended =
      !use_new && !into->undo && find_entry(change, parameter_of(entry), &new) && !new.is_removal;
    if (!entry.is_removal && !is_ended) append_entry(&text, entry);
  }
  if (text.truncated || !settings_make_room(s, merged, 0)) return false;
  into->len = (uint32_t)strlen(merged);
  memcpy(into->text, merged, into->len + 1);
  return true;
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
    if (!neap_layout_ends_layer(layout, layer))
      neap_text_add(&out, "%.*s\n", (int)entry.line.len, (const char *)entry.line.at);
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

/* Copies `text` into the plan, which must stay valid while local assignments change. */
static const char *store_text(struct plan *plan, struct neap_slice text)
{
  char *copy = plan->values + plan->used;
  if (plan->used + text.len >= sizeof plan->values) {
    plan->is_full = true;
    return "";
  }
  memcpy(copy, text.at, text.len);
  copy[text.len] = 0;
  plan->used += text.len + 1;
  return copy;
}

static void store_value(struct plan *plan, struct neap_value *value)
{
  if (value->type == NEAP_TEXT && value->text)
    value->text = store_text(plan, neap_text_slice(value->text));
}

/* Returns true if `entry` leaves a member its `initial` assignment. */
static bool keeps_initial(const struct entry *entry, const struct neap_assignment *initial)
{
  bool is_own =
    initial->origin == NEAP_ORIGIN_ENVIRONMENT || initial->origin == NEAP_ORIGIN_JOIN_OPTION;
  return entry->origin == NEAP_ORIGIN_INITIAL ||
         (is_from_file(entry) && is_own && !entry->incarnation);
}

/* Sets change->assignment from `entry`. Returns false after adding an error to plan->problems. */
static bool read_assignment(
  struct plan *plan, const struct entry *entry, struct neap_change *change)
{
  struct neap_assignment *a = &change->assignment;
  char reason[VALUE_SIZE];
  *a = neap_assignment_get(change->layer, change->attr, NEAP_SCOPE_INITIAL);
  a->epoch = entry->epoch;
  if (keeps_initial(entry, a)) return true;
  a->origin = (uint8_t)entry->origin;
  a->source = store_text(plan, entry->source);
  const char *text = store_text(plan, entry->value);
  if (change->attr->secret)
    snprintf(reason, sizeof reason, "the group cannot set a secret");
  else if (neap_attr_parse(change->attr, text, &a->value, reason, sizeof reason) == 0)
    return true;
  neap_text_add(&plan->problems, "%s%s.%s: %s", plan->problems.len ? "\n" : "", change->layer->name,
    change->attr->name, reason);
  return false;
}

/* Completes `change` and appends it to plan->changes, or an error to plan->problems. `entry` is the
 * parameter's new group setting, or NULL if it no longer has one. */
static void add_change(struct plan *plan, struct neap_change change, const struct entry *entry)
{
  if (plan->is_full || (entry && !read_assignment(plan, entry, &change))) return;
  change.assignment.scope = NEAP_SCOPE_GROUP;
  change.value = neap_assignment_resolve(change.layer, change.attr, &change.assignment).value;
  store_value(plan, &change.value);
  if (entry && names_member(*entry)) change.member = change.layer->stack->owner->name;
  if (plan->count == SETTINGS_MAX_CHANGES) plan->is_full = true;
  if (plan->is_full)
    neap_text_add(&plan->problems,
      "%sa group change can modify at most %d parameters, with %zu bytes",
      plan->problems.len ? "\n" : "", SETTINGS_MAX_CHANGES, sizeof plan->values);
  else
    plan->changes[plan->count++] = change;
}

static void start_plan(struct plan *plan)
{
  plan->count = plan->used = 0;
  plan->is_full = false;
  plan->problems = neap_text_of(plan->problems_text, sizeof plan->problems_text);
}

static bool has_group_assignment(const struct neap_change *change)
{
  return neap_assignment_get(change->layer, change->attr, NEAP_SCOPE_GROUP).origin;
}

/* Returns true if `entry` of the proposed `table` is from an earlier change. A member that has just
 * joined or merged may not have adopted it yet. An undo restores entries with their old epochs. */
static bool is_earlier(const struct settings *s, const struct table *table, struct entry entry)
{
  return entry.epoch < table->epoch && (!table->undo || entry.epoch > s->current.epoch);
}

/* Fills `plan` with the parameter changes that this member must make to adopt `table`, or for a
 * vote those of its latest change. Applies nothing. The text must satisfy settings_is_table().
 * Settings that are invalid for this stack are omitted and reported in plan->problems. */
void settings_make_plan(
  const struct settings *s, const struct table *table, bool is_vote, struct plan *plan)
{
  const char *current = s->current.text, *text = table->text;
  struct entry new, old;
  start_plan(plan);
  for (const char *at = text; next_own(s, text, &at, &new);) {
    struct neap_change change = {0};
    if (is_vote && is_earlier(s, table, new)) continue;
    bool has_old = find_own(s, current, parameter_of(new), &old);
    if (has_old && !compare_slices(old.line, new.line)) continue;
    /* An older entry for all comes into force here because this member's own has ended. */
    if (has_old && names_member(old) && new.epoch < table->epoch)
      change.member = s->layer.stack->owner->name;
    if (find_attr(s, parameter_of(new), &change, &plan->problems)) add_change(plan, change, &new);
  }
  for (const char *at = current; next_own(s, current, &at, &old);) {
    struct neap_change change = {.member = names_member(old) ? s->layer.stack->owner->name : NULL};
    if (find_own(s, text, parameter_of(old), &new)) continue;
    if (find_attr(s, parameter_of(old), &change, NULL) && has_group_assignment(&change))
      add_change(plan, change, NULL);
  }
}

/* ---- Adopting a table ---- */

static void warn_not_applied(struct settings *s, const char *reason)
{
  s->apply_failures++;
  neap_warn(&s->layer, NULL, "cannot apply a group setting at this member: %s", reason);
}

/* Returns the name of the requester of `table`, or NULL unless this member has voted on it and has
 * missed no change before it. */
static const char *find_author(const struct settings *s, const struct table *table)
{
  struct entry old, new;
  if (table->epoch > neap_max(s->current.epoch, settings_layouts(s)->applied.epoch) + 1)
    return NULL;
  /* After a merge, the missed change can have the epoch of this member's own table. */
  for (const char *at = table->text; next_entry(&at, &new);) {
    bool is_known = find_entry(s->current.text, new.name, &old) && old.epoch == new.epoch;
    if (!is_known && is_earlier(s, table, new)) return NULL;
  }
  return neap_journal_author(s->layer.stack->owner->journal, table->epoch, &table->creator);
}

/* Applies all parameter changes in `plan` atomically. If the stack rejects them as a whole, applies
 * them one at a time and warns about each one that fails. `by` is NULL if they are inherited. */
static void apply_plan(struct settings *s, const struct plan *plan, const struct table *table,
  const char *by, bool is_mine)
{
  char reason[SETTINGS_REASON_SIZE];
  struct neap_stack *stack = s->layer.stack;
  struct neap_set set = {.changes = plan->changes,
    .count = plan->count,
    .by = by,
    .mine = is_mine,
    .undo = table->undo,
    .epoch = table->epoch};
  if (neap_stack_set(stack, &set, reason, sizeof reason) >= 0) return;
  set.count = 1;
  for (unsigned i = 0; i < plan->count; i++) {
    set.changes = &plan->changes[i];
    if (neap_stack_set(stack, &set, reason, sizeof reason) < 0) warn_not_applied(s, reason);
  }
}

/* Records in the journal that `table` replaces the entry `old` by `new`. One of the two may be
 * NULL. */
static void journal_entry(
  struct settings *s, const struct table *table, const struct entry *old, const struct entry *new)
{
  struct neap_stack_owner *owner = s->layer.stack->owner;
  char name[VALUE_SIZE], from[VALUE_SIZE], to[VALUE_SIZE], source[VALUE_SIZE];
  char *member = copy_slice(old ? old->name : new->name, name);
  const char *layer = strsep(&member, "."), *attr = strsep(&member, "@");
  const struct neap_journal_entry *last = owner->journal->newest;
  bool is_mine = settings_is_requested_here(s, table);
  if (!last || last->epoch != table->epoch) neap_journal_start_set(owner->journal, 0, false);
  struct neap_journal_entry entry = {.epoch = table->epoch,
    .by = is_mine ? owner->name : owner->journal->vote.by,
    .layer = layer,
    .attr = attr,
    .to = new ? copy_slice(new->value, to) : NULL,
    .member = member,
    .live = NEAP_NOW,
    .mine = is_mine,
    .is_group_setting = true,
    .is_removal = !new,
    .undo = table->undo};
  if (old)
    entry.replaced = (struct neap_assignment){.origin = (uint8_t)old->origin,
      .source = copy_slice(old->source, source),
      .value.text = copy_slice(old->value, from),
      .epoch = old->epoch,
      .incarnation = old->incarnation};
  neap_journal_add(s->layer.stack, &entry);
}

static void journal_entries(struct settings *s, const struct table *table)
{
  struct entry old, new;
  for (const char *at = table->text; next_entry(&at, &new);) {
    bool has_old = find_entry(s->current.text, new.name, &old);
    if ((!has_old || compare_slices(old.line, new.line)) && !is_earlier(s, table, new))
      journal_entry(s, table, has_old ? &old : NULL, &new);
  }
  for (const char *at = s->current.text; next_entry(&at, &old);)
    if (!find_entry(table->text, old.name, &new)) journal_entry(s, table, &old, NULL);
}

/* Warns about each parameter that gets a different value from another part's settings. */
static void warn_replaced(struct settings *s, const struct plan *plan)
{
  char old[VALUE_SIZE], new[VALUE_SIZE];
  for (const struct neap_change *c = plan->changes; c < plan->changes + plan->count; c++) {
    struct neap_value value = neap_lasting_value(c->layer, c->attr);
    const char *from = neap_attr_text(c->attr, &value, old, sizeof old);
    const char *to = neap_attr_text(c->attr, &c->value, new, sizeof new);
    if (strcmp(from, to))
      neap_warn(&s->layer, NULL, "a merge changed the group setting %s.%s from %s to %s",
        c->layer->name, c->attr->name, from, to);
  }
}

/* Warns once if this member does not run the file of the latest apply. It has started later, or it
 * was cut off and had not started with the same file as the others, whose changes it gets. */
static void warn_if_other_file(struct settings *s)
{
  struct neap_applies *applies = settings_applies(s);
  struct entry note;
  if (!*s->file || !find_own_note(s, s->current.text, &note)) return;
  struct neap_apply apply = settings_get_apply(s, id_of(note));
  const char *applied = (const char *)note.value.at;
  const char *own = memmem(applied, note.value.len, s->file, strlen(s->file));
  if (apply.has_voted || own == applied || (own && apply.was_running)) return;
  if (apply.id == applies->warned_id) return;
  applies->warned_id = apply.id;
  neap_warn(&s->layer, NULL,
    "this member %s its own stack file (%s), not the one that was applied %s (%.*s); apply the "
    "right one at all members",
    apply.was_running ? "may have kept values of" : "runs", s->file,
    apply.was_running ? "while it was cut off" : "before it started",
    (int)strcspn(applied, " \t\n"), applied);
}

/* Adds to `plan` the values that `spec` gives to the live parameters without a group setting. */
static void plan_file_values(
  struct plan *plan, struct neap_layer *layer, const struct neap_layer_spec *spec)
{
  for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
    char now[VALUE_SIZE], own[VALUE_SIZE];
    struct neap_change change = {layer, attr};
    if (attr->kind != NEAP_PARAM || attr->live == NEAP_NEVER || has_group_assignment(&change))
      continue;
    change.assignment = neap_assignment_of_spec(spec, attr);
    struct neap_value initial = neap_assignment_get(layer, attr, NEAP_SCOPE_INITIAL).value;
    if (strcmp(neap_attr_text(attr, &initial, now, sizeof now),
          neap_attr_text(attr, &change.assignment.value, own, sizeof own)))
      add_change(plan, change, NULL);
  }
}

/* A layer that the group has added replaces its namesake in a joiner's stack, with all parameters.
 * If a file has been applied since, but before this member started, restores its own values. */
static void restore_file_values(struct settings *s, const char *by)
{
  const struct neap_layouts *layouts = settings_layouts(s);
  struct neap_applies *applies = settings_applies(s);
  struct entry note;
  if (find_note(s->current.text, "", &note) && !was_running(s, note))
    applies->skipped_epoch = note.epoch;
  struct plan plan;
  start_plan(&plan);
  for (uint32_t i = 0; layouts->applied.epoch && i < layouts->original.count; i++) {
    const struct neap_layer_spec *spec = &layouts->original.layers[i];
    struct neap_layer *layer = neap_stack_layer(s->layer.stack, neap_layer_spec_name(spec));
    if (!layer || layer->class != spec->class) continue;
    uint64_t epoch = neap_layout_added_in(&layouts->applied, layer->name);
    if (epoch && epoch <= applies->skipped_epoch) plan_file_values(&plan, layer, spec);
  }
  if (plan.count) apply_plan(s, &plan, &s->current, by, false);
}

/* Applies the current group settings again after a flush, which may have added layers. */
void settings_reapply(struct settings *s)
{
  struct plan plan;
  struct entry entry;
  start_plan(&plan);
  for (const char *at = s->current.text; next_own(s, s->current.text, &at, &entry);) {
    struct neap_change change = {0};
    if (find_attr(s, parameter_of(entry), &change, &plan.problems) &&
        !has_group_assignment(&change))
      add_change(&plan, change, &entry);
  }
  if (s->has_unapplied && !settings_layers_may_change(s)) {
    s->has_unapplied = false;
    if (plan.problems.len) warn_not_applied(s, plan.problems_text);
  }
  if (plan.count) apply_plan(s, &plan, &s->current, NULL, false);
  restore_file_values(s, NULL);
}

/* Call this before a vote on `table`. If that applies a file, this member is running at it. */
void settings_vote_on_apply(struct settings *s, const struct table *table)
{
  struct entry note;
  if (find_own_note(s, table->text, &note) && note.epoch == table->epoch)
    settings_applies(s)->voted_id = id_of(note);
}

/* Records the applies of a table that is about to be adopted. A named member always votes. */
static void record_applies(struct settings *s, const struct table *table, bool has_voted)
{
  struct entry note;
  if (find_note(table->text, s->layer.stack->owner->name, &note))
    settings_record_apply(s, id_of(note), false, false);
  if (find_note(table->text, "", &note))
    settings_record_apply(s, id_of(note), has_voted && note.epoch == table->epoch, !has_voted);
}

/* Takes or drops the values of the apply `id`, after a wrong guess about it. */
void settings_revise_apply(struct settings *s, uint32_t id)
{
  struct neap_stack *stack = s->layer.stack;
  const char *text = s->current.text;
  struct entry entry, own;
  if (!find_note(text, "", &entry) || id_of(entry) != id) return;
  if (was_running(s, entry)) settings_applies(s)->skipped_epoch = 0;
  struct plan plan;
  start_plan(&plan);
  for (const char *at = text; next_entry(&at, &entry);) {
    struct neap_change change = {0};
    if (!find_attr(s, parameter_of(entry), &change, NULL)) continue;
    bool has_own = find_own(s, text, parameter_of(entry), &own);
    uint64_t epoch = neap_assignment_get(change.layer, change.attr, NEAP_SCOPE_GROUP).epoch;
    if (has_own ? own.line.at == entry.line.at && epoch != entry.epoch : epoch == entry.epoch)
      add_change(&plan, change, has_own ? &own : NULL);
  }
  /* As in settings_adopt(), the group's values take precedence over a pending vote. */
  const struct neap_set *prepared = stack->prepared;
  stack->prepared = NULL;
  if (plan.count) apply_plan(s, &plan, &s->current, NULL, false);
  restore_file_values(s, NULL);
  stack->prepared = prepared;
  settings_applies(s)->warned_id = 0; /* An earlier warning was based on the guess. */
  warn_if_other_file(s);
}

/* Copies `table` into the current group settings, sets this member's parameters accordingly, and
 * sends a settings_changed event up. Skips, with a warning, any setting that this stack rejects. */
void settings_adopt(struct settings *s, const struct table *table)
{
  struct plan plan;
  const struct neap_journal *journal = s->layer.stack->owner->journal;
  bool has_voted = neap_journal_author(journal, table->epoch, &table->creator);
  record_applies(s, table, has_voted);
  settings_make_plan(s, table, false, &plan);
  if (plan.problems.len && settings_layers_may_change(s))
    s->has_unapplied = true;
  else if (plan.problems.len)
    warn_not_applied(s, plan.problems_text);
  settings_clear_prepared(s);
  struct local_request *request = settings_find_request(s, table);
  if (request && !request->is_edit) request->epoch = table->epoch;
  if (s->merging) warn_replaced(s, &plan);
  const char *by = find_author(s, table);
  bool is_mine = settings_is_requested_here(s, table), is_named = false;
  for (unsigned i = 0; i < plan.count; i++) is_named |= plan.changes[i].member != NULL;
  if (plan.count) apply_plan(s, &plan, table, by, is_mine);
  if (by ? is_mine || is_named : request != NULL) journal_entries(s, table);
  s->current = *table;
  s->epoch = table->epoch;
  s->entries = settings_count(table->text);
  s->adopted++;
  restore_file_values(s, by);
  if (!has_voted) warn_if_other_file(s);
  settings_annotate(s);
  neap_event_up(
    &s->layer, &NEAP_EVENT(settings_changed, .epoch = table->epoch, .creator = table->creator,
                 .msg = neap_msg_new_bytes(s->layer.stack, table->text, table->len)));
}

/* ---- The key after a merge ---- */

/* Returns the position in the key file of the key that `entry` gives to a member, or else 0. */
static int key_position(const struct settings *s, struct entry entry)
{
  char id[VALUE_SIZE];
  struct neap_sealer *sealer = s->layer.stack->sealer;
  struct neap_change change = {0};
  if (is_departed(s, entry) || !find_attr(s, parameter_of(entry), &change, NULL)) return 0;
  if (!(change.layer->class->traits & NEAP_SEALS)) return 0;
  return sealer->key_position(sealer, copy_slice(entry.value, id));
}

/* Returns true if `text` gives all members the value of `wanted`. */
static bool is_set_for_all(const char *text, struct entry wanted)
{
  struct entry entry;
  for (const char *at = text; next_entry(&at, &entry);)
    if (!compare_slices(parameter_of(entry), parameter_of(wanted)) &&
        compare_slices(entry.value, wanted.value))
      return false;
  return find_entry(text, parameter_of(wanted), &entry);
}

/* Keeps a merge from undoing a switch of keys. Of the keys that the two tables select, the last in
 * this member's key file is the newest. Unless `winner` selects it for all members, replaces
 * `winner` by a new version that does, and returns true. */
bool settings_keep_newest_key(
  const struct settings *s, struct table *winner, const struct table *loser)
{
  char both[2 * SETTINGS_TEXT_SIZE], change[VALUE_SIZE];
  struct entry entry, newest = {0};
  int max_position = 0;
  snprintf(both, sizeof both, "%s%s", winner->text, loser->text);
  for (const char *at = both; next_entry(&at, &entry);) {
    int position = key_position(s, entry);
    if (position <= max_position) continue;
    max_position = position;
    newest = entry;
  }
  if (!max_position || is_set_for_all(winner->text, newest)) return false;
  snprintf(change, sizeof change, "%.*s=%.*s\n", (int)parameter_of(newest).len,
    (const char *)newest.name.at, (int)newest.value.len, (const char *)newest.value.at);
  const struct neap_addr *self = &neap_self(&s->layer)->addr;
  struct table result = {.epoch = winner->epoch + 1, .creator = *self, .requester = *self};
  /* If the winner has no room for the key, the settings of the other part have to win with it. */
  if (!settings_merge(s, winner, change, &result) && !settings_merge(s, loser, change, &result))
    return false;
  *winner = result;
  return true;
}
