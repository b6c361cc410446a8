/* Parsing and editing layouts, and deriving the edits that make a stack match one.
 *
 * Members can have layers that the layout does not mention, such as checkers. A layer of the layout
 * is therefore placed directly above the nearest layer that follows it in the layout and that the
 * member has. A layer that replaces another takes its position. Two members may each have inserted
 * a layer of the same name in different places; such a layer marks no position. */

#include "config/layout.h"

#include "base/alloc.h"
#include "config/reconfig.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "core/signature.h"

#include <stdio.h>
#include <string.h>

enum {
  /* A removal must be remembered for joiners whose stack file has the layer. The coordinator
   * remembers all removals from its own stack file, and this many of the latest others. */
  OTHER_REMOVALS_MAX = 8,
  LINES_MAX = 2 * NEAP_LAYERS_MAX + OTHER_REMOVALS_MAX + 2,
  SETTINGS_MAX = 128, /* Parameters in one layout. */
  REASON_SIZE = 1024,
};

#define MALFORMED_REQUEST "malformed group change request"

enum mark { MARK_SHARED = '*', MARK_POSITION = '.', MARK_ADDED = '+', MARK_REMOVED = '-' };

/* One line of a layout. The pointers are borrowed. */
struct line {
  enum mark mark;
  const char *name, *class, *hash;
  uint32_t header_hash; /* For MARK_SHARED. */
  uint64_t epoch;
  const struct neap_setting *settings;
  uint32_t setting_count;
  bool is_local; /* For a running layer: it is not in this member's stack file. */
};

struct lines {
  struct line at[LINES_MAX];
  unsigned count;
};

/* A parsed text, with the storage that its lines point to. */
struct parsed {
  struct lines lines;
  struct neap_setting settings[SETTINGS_MAX];
  unsigned setting_count;
  char text[NEAP_LAYOUT_SIZE];
};

/* The edits that lead from the running stack to a layout. */
struct migration {
  struct parsed from, to;
  /* The stack as the edits so far leave it. Layers that still have to go have MARK_REMOVED. */
  struct lines layers;
  struct neap_stack_edit edits[2 * LINES_MAX];
  unsigned count;
};

struct neap_addr neap_layout_merge_id(const struct neap_view *view)
{
  struct neap_addr id = view->creator;
  uint8_t *last_random = &id.bytes[NEAP_ADDR_STACK_HASH_AT - 1];
  for (int i = 0; i < 4; i++) last_random[-i] ^= (uint8_t)((view->number + 1) >> 8 * i);
  return id;
}

int neap_layout_compare(const struct neap_layout *a, const struct neap_layout *b)
{
  if (a->epoch != b->epoch) return a->epoch < b->epoch ? -1 : 1;
  return a->epoch ? neap_addr_compare(&a->creator, &b->creator) : 0;
}

/* ---- Lists of lines ---- */

/* Returns the index of the line for the layer `name`, or -1. */
static int find_line(const struct lines *lines, const char *name)
{
  for (unsigned i = 0; i < lines->count; i++)
    if (!strcmp(lines->at[i].name, name)) return (int)i;
  return -1;
}

static bool insert_line(struct lines *lines, int index, struct line line)
{
  if (lines->count == LINES_MAX) return false;
  memmove(&lines->at[index + 1], &lines->at[index], (lines->count++ - (size_t)index) * sizeof line);
  lines->at[index] = line;
  return true;
}

static void remove_line(struct lines *lines, int index)
{
  memmove(
    &lines->at[index], &lines->at[index + 1], (--lines->count - (size_t)index) * sizeof *lines->at);
}

/* Returns true if layers->at[found] and layout->at[index] have the same layers above them, among
 * those that both lists have. */
static bool is_same_position(
  const struct lines *layers, unsigned found, const struct lines *layout, unsigned index)
{
  for (unsigned i = 0; i < layers->count; i++) {
    int other = find_line(layout, layers->at[i].name);
    if (other < 0 || layers->at[i].mark == MARK_REMOVED || layout->at[other].mark == MARK_REMOVED)
      continue;
    if ((i < found) != ((unsigned)other < index)) return false;
  }
  return true;
}

/* Returns the index in `layers` of the nearest layer that follows layout->at[index], or -1. */
static int find_layer_below(const struct lines *layers, const struct lines *layout, unsigned index)
{
  while (++index < layout->count && layout->at[index].mark != MARK_REMOVED) {
    int found = find_line(layers, layout->at[index].name);
    if (found < 0) continue;
    bool may_differ = layers->at[found].is_local && layout->at[index].mark == MARK_POSITION;
    if (!may_differ || is_same_position(layers, (unsigned)found, layout, index)) return found;
  }
  return -1;
}

static const struct neap_layer_spec *find_original(const struct neap_stack *stack, const char *name)
{
  const struct neap_stack_spec *spec = &stack->owner->layouts->original;
  for (const struct neap_layer_spec *l = spec->layers; l < spec->layers + spec->count; l++)
    if (!strcmp(neap_layer_spec_name(l), name)) return l;
  return NULL;
}

static void list_layers(const struct neap_stack *stack, struct lines *lines)
{
  int flush = neap_find_provider(stack->layers, stack->count, "sync");
  lines->count = stack->count;
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_layer *layer = stack->layers[i];
    uint32_t header_hash = neap_signature_hash_class(layer->class);
    bool shared = (int)i < flush && header_hash;
    lines->at[i] = (struct line){.mark = shared ? MARK_SHARED : MARK_POSITION,
      .name = layer->name,
      .class = layer->class->name,
      .header_hash = header_hash,
      .is_local = !find_original(stack, layer->name)};
  }
}

/* ---- Text ---- */

/* Terminates the field at *at and advances to the next. Returns NULL after the last one. */
static char *next_field(char **at, char separator)
{
  char *field = *at, *end = field ? strchr(field, separator) : NULL;
  if (end) *end = 0;
  *at = end ? end + 1 : NULL;
  return field;
}

static bool is_name(const char *text)
{
  static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_";
  return text && *text && strlen(text) < NEAP_NAME_MAX && !text[strspn(text, allowed)];
}

static bool parse_line(struct parsed *p, char *at, struct line *line)
{
  const char *mark = next_field(&at, '\t');
  *line = (struct line){.mark = (enum mark)mark[0], .name = next_field(&at, '\t')};
  if (strlen(mark) != 1 || !is_name(line->name)) return false;
  if (line->mark == MARK_POSITION || line->mark == MARK_REMOVED) return !at;
  if (!is_name(line->class = next_field(&at, '\t'))) return false;
  if (line->mark == MARK_SHARED && at) {
    line->header_hash = (uint32_t)strtoul(next_field(&at, '\t'), NULL, 16);
    return !at;
  }
  if (line->mark != MARK_ADDED) return false;
  line->hash = next_field(&at, '\t');
  if (!at) return false;
  line->epoch = strtoull(next_field(&at, '\t'), NULL, 10);
  line->settings = &p->settings[p->setting_count];
  for (char *value; (value = next_field(&at, '\t')); line->setting_count++) {
    const char *attr = next_field(&value, '=');
    if (!value || p->setting_count == SETTINGS_MAX) return false;
    p->settings[p->setting_count++] = (struct neap_setting){.attr = attr, .text = value};
  }
  return true;
}

static bool parse(struct parsed *p, const char *text)
{
  p->lines.count = p->setting_count = 0;
  if (strlen(text) >= sizeof p->text) return false;
  for (char *at = strcpy(p->text, text); *at;) {
    struct line line;
    char *fields = next_field(&at, '\n');
    if (!at || !parse_line(p, fields, &line) || find_line(&p->lines, line.name) >= 0 ||
        !insert_line(&p->lines, (int)p->lines.count, line))
      return false;
  }
  return true;
}

bool neap_layout_is_well_formed(const char *text)
{
  struct parsed parsed;
  return parse(&parsed, text);
}

static void format_line(struct neap_text *text, const struct line *line)
{
  neap_text_add(text, "%c\t%s", (char)line->mark, line->name);
  if (line->mark == MARK_SHARED || line->mark == MARK_ADDED)
    neap_text_add(text, "\t%s", line->class);
  if (line->mark == MARK_SHARED) neap_text_add(text, "\t%x", line->header_hash);
  if (line->mark == MARK_ADDED)
    neap_text_add(text, "\t%s\t%llu", line->hash, (unsigned long long)line->epoch);
  for (uint32_t i = 0; i < line->setting_count; i++)
    neap_text_add(text, "\t%s=%s", line->settings[i].attr, line->settings[i].text);
  neap_text_add(text, "\n");
}

static int report_refusal(struct neap_text *reason, const char *text)
{
  neap_text_add(reason, "%s", text);
  return NEAP_REFUSED;
}

static int report_too_big(struct neap_text *reason)
{
  neap_text_add(reason, "the description of the layers would exceed %d bytes", NEAP_LAYOUT_SIZE);
  return NEAP_TOO_BIG;
}

void neap_layout_describe(const struct neap_stack *stack, char text[NEAP_LAYOUT_SIZE])
{
  struct neap_text out = neap_text_of(text, NEAP_LAYOUT_SIZE);
  const struct neap_layout *newest = &stack->owner->layouts->newest;
  struct lines layers;
  if (newest->epoch) {
    neap_text_add(&out, "%s", newest->text);
    return;
  }
  list_layers(stack, &layers);
  for (unsigned i = 0; i < layers.count; i++) format_line(&out, &layers.at[i]);
}

/* ---- Requests ---- */

static const struct neap_class *find_class(
  struct neap_stack *stack, const char *name, char hash[NEAP_SOURCE_HASH_SIZE])
{
  struct neap_world *world = stack->world;
  return world->find_class ? world->find_class(world, stack->self->name, name, hash) : NULL;
}

static int format_setting(const struct neap_class *class, const struct neap_setting *setting,
  struct neap_text *request, struct neap_text *reason)
{
  char buffer[REASON_SIZE];
  const char *text = setting->text;
  const struct neap_attr *attr = neap_attr_find(class, setting->attr);
  if (attr->secret) {
    neap_text_add(reason, "%s.%s is secret; add the layer without it, and set it at each member",
      class->name, attr->name);
    return NEAP_REFUSED;
  }
  if (setting->is_number) {
    struct neap_value value;
    if (neap_attr_number(attr, setting->number, &value, buffer, sizeof buffer) < 0)
      return report_refusal(reason, buffer);
    text = neap_attr_text(attr, &value, buffer, sizeof buffer);
  }
  if (strpbrk(text, "\t\n"))
    return report_refusal(
      reason, "the value of a group-wide change must not contain a tab or a newline");
  neap_text_add(request, "\t%s=%s", setting->attr, text);
  return 0;
}

int neap_layout_format_edit(struct neap_stack *stack, const struct neap_stack_edit *edit,
  struct neap_text *request, struct neap_text *reason)
{
  const struct neap_layer_spec *layer = &edit->layer;
  char hash[NEAP_SOURCE_HASH_SIZE] = "";
  const char *op = edit->below ? "below" : "above";
  if (edit->op != NEAP_EDIT_INSERT) op = edit->op == NEAP_EDIT_REMOVE ? "remove" : "replace";
  neap_text_add(request, "%s\t%s\n", op, edit->target);
  if (edit->op == NEAP_EDIT_REMOVE) return 0;
  if (find_class(stack, layer->class->name, hash) != layer->class) {
    neap_text_add(reason, "%s has been redefined; use its latest definition", layer->class->name);
    return NEAP_REFUSED;
  }
  neap_text_add(request, "%c\t%s\t%s\t%s\t0", MARK_ADDED, neap_layer_spec_name(layer),
    layer->class->name, hash);
  for (uint32_t i = 0; i < layer->setting_count; i++)
    if (format_setting(layer->class, &layer->settings[i], request, reason) < 0) return NEAP_REFUSED;
  neap_text_add(request, "\n");
  return request->truncated ? report_too_big(reason) : 0;
}

/* Lists the running layers, with the lines of `applied` for those that the group has added. Local
 * changes to the layers that the group has added or removed are left out. */
static void list_group_layers(
  const struct neap_stack *stack, const struct lines *applied, struct lines *layers)
{
  list_layers(stack, layers);
  for (unsigned i = applied->count; i--;) {
    int index = find_line(layers, applied->at[i].name);
    if (applied->at[i].mark == MARK_REMOVED && index >= 0) remove_line(layers, index);
    if (applied->at[i].mark != MARK_ADDED) continue;
    if (index >= 0)
      layers->at[index] = applied->at[i];
    else if ((index = find_layer_below(layers, applied, i)) >= 0)
      insert_line(layers, index, applied->at[i]);
  }
}

/* Writes the "-" lines, newest first. The request has turned the layers `old` into `layers`. */
static void format_removals(const struct neap_stack *stack, const struct lines *applied,
  const struct lines *old, const struct lines *layers, struct neap_text *text)
{
  unsigned others = 0;
  for (const struct line *line = old->at; line < old->at + old->count; line++)
    if (find_line(layers, line->name) < 0)
      format_line(text, &(struct line){.mark = MARK_REMOVED, .name = line->name});
  for (const struct line *line = applied->at; line < applied->at + applied->count; line++) {
    if (line->mark != MARK_REMOVED || find_line(layers, line->name) >= 0) continue;
    if (find_original(stack, line->name) || ++others < OTHER_REMOVALS_MAX) format_line(text, line);
  }
}

/* Applies the edit on the line `target` of a request to m->layers. `added` is the "+" line that
 * follows it, or NULL. */
static int edit_layer(
  struct migration *m, char *target, const struct line *added, struct neap_text *reason)
{
  const char *op = next_field(&target, '\t');
  bool below = !strcmp(op, "below"), inserts = below || !strcmp(op, "above");
  bool adds = inserts || !strcmp(op, "replace");
  if (!is_name(target) || (!adds && strcmp(op, "remove")) || adds == !added)
    return report_refusal(reason, MALFORMED_REQUEST);
  int index = find_line(&m->layers, target);
  if (index < 0) {
    neap_text_add(reason, "the stack has no layer called '%s'", target);
    return NEAP_REFUSED;
  }
  if (!inserts) remove_line(&m->layers, index);
  if (!adds) return 0;
  if (find_line(&m->layers, added->name) >= 0) {
    neap_text_add(reason, "the stack already has a layer called '%s'", added->name);
    return NEAP_REFUSED;
  }
  return insert_line(&m->layers, index + below, *added) ? 0 : report_too_big(reason);
}

/* Applies `request` to m->layers. m->to provides the storage for the new lines. */
static int edit_layers(
  struct migration *m, const char *request, uint64_t epoch, struct neap_text *reason)
{
  if (!*request || strlen(request) >= sizeof m->to.text)
    return report_refusal(reason, MALFORMED_REQUEST);
  int code = 0;
  for (char *at = strcpy(m->to.text, request); !code && *at;) {
    struct line added = {0};
    char *edit = next_field(&at, '\n');
    bool adds = at && *at == MARK_ADDED;
    if ((adds && !parse_line(&m->to, next_field(&at, '\n'), &added)) || !at)
      return report_refusal(reason, MALFORMED_REQUEST);
    added.epoch = epoch;
    code = edit_layer(m, edit, adds ? &added : NULL, reason);
  }
  return code;
}

int neap_layout_edit(const struct neap_stack *stack, const char *request,
  struct neap_layout *layout, struct neap_text *reason)
{
  struct neap_text text = neap_text_of(layout->text, sizeof layout->text);
  struct migration *m = neap_calloc(1, sizeof *m);
  parse(&m->from, stack->owner->layouts->applied.text);
  list_group_layers(stack, &m->from.lines, &m->layers);
  struct lines old = m->layers;
  int code = edit_layers(m, request, layout->epoch, reason);
  for (unsigned i = 0; i < m->layers.count; i++) format_line(&text, &m->layers.at[i]);
  format_removals(stack, &m->from.lines, &old, &m->layers, &text);
  free(m);
  return !code && text.truncated ? report_too_big(reason) : code;
}

/* ---- Planning ---- */

/* Returns the line with which the group has added or removed the layer `name`, or NULL. */
static const struct line *find_change(const struct parsed *layout, const char *name)
{
  int index = find_line(&layout->lines, name);
  const struct line *line = index < 0 ? NULL : &layout->lines.at[index];
  return line && (line->mark == MARK_ADDED || line->mark == MARK_REMOVED) ? line : NULL;
}

bool neap_layout_ends_layer(const struct neap_layout *layout, const char *name)
{
  struct parsed parsed;
  const struct line *line = parse(&parsed, layout->text) ? find_change(&parsed, name) : NULL;
  return line && (line->mark == MARK_REMOVED || line->epoch == layout->epoch);
}

uint64_t neap_layout_added_in(const struct neap_layout *layout, const char *name)
{
  struct parsed parsed;
  const struct line *line = parse(&parsed, layout->text) ? find_change(&parsed, name) : NULL;
  return line ? line->epoch : 0;
}

static bool same_change(const struct line *a, const struct line *b)
{
  char a_text[NEAP_LAYOUT_SIZE], b_text[NEAP_LAYOUT_SIZE];
  if (!a || !b) return a == b;
  struct neap_text a_out = neap_text_of(a_text, sizeof a_text);
  struct neap_text b_out = neap_text_of(b_text, sizeof b_text);
  format_line(&a_out, a);
  format_line(&b_out, b);
  return !strcmp(a_text, b_text);
}

static bool is_affected(const struct migration *m, const char *name)
{
  return !same_change(find_change(&m->from, name), find_change(&m->to, name));
}

static void plan_removal(struct migration *m, int index)
{
  m->edits[m->count++] =
    (struct neap_stack_edit){.op = NEAP_EDIT_REMOVE, .target = m->layers.at[index].name};
  remove_line(&m->layers, index);
}

/* Returns the index of a layer that has to go and that a new layer above `below` can replace, or
 * -1. Only layers that the layout does not mention may be between the two. */
static int find_replaceable(const struct migration *m, int below)
{
  while (below--) {
    if (m->layers.at[below].mark == MARK_REMOVED) return below;
    if (find_line(&m->to.lines, m->layers.at[below].name) >= 0) break;
  }
  return -1;
}

/* Adds the edit that creates the layer on line `index` of the new layout. */
static bool plan_insertion(struct migration *m, unsigned index, struct neap_layer_spec spec)
{
  struct line line = m->to.lines.at[index];
  int below = find_layer_below(&m->layers, &m->to.lines, index);
  if (below < 0) return false;
  int namesake = find_line(&m->layers, line.name);
  if (namesake >= 0 && namesake != find_replaceable(m, below)) {
    plan_removal(m, namesake);
    below -= namesake < below;
  }
  int replaced = find_replaceable(m, below);
  m->edits[m->count++] =
    (struct neap_stack_edit){.op = replaced < 0 ? NEAP_EDIT_INSERT : NEAP_EDIT_REPLACE,
      .target = m->layers.at[replaced < 0 ? below : replaced].name,
      .layer = spec};
  line.class = spec.class->name;
  if (replaced < 0) return insert_line(&m->layers, below, line);
  m->layers.at[replaced] = line;
  return true;
}

static int resolve(struct neap_stack *stack, const struct line *line, struct neap_layer_spec *spec,
  struct neap_text *reason)
{
  char hash[NEAP_SOURCE_HASH_SIZE];
  snprintf(hash, sizeof hash, "%s", line->hash);
  *spec = (struct neap_layer_spec){.class = find_class(stack, line->class, hash),
    .as = strcmp(line->name, line->class) ? line->name : NULL,
    .settings = line->settings,
    .setting_count = line->setting_count,
    .origin = NEAP_ORIGIN_GROUP};
  if (spec->class && !strcmp(hash, line->hash)) return 0;
  if (spec->class)
    neap_text_add(reason, "the source of layer '%s' differs from the requester's", line->class);
  else
    neap_text_add(reason,
      "no layer called '%s' is loaded; a dry run at that member loads those of a file",
      line->class);
  return NEAP_REFUSED;
}

/* Lists the layers that all members must have from their stack files, except those that `layout`
 * has changed. */
static void list_shared(
  const struct parsed *layout, const struct lines *lines, struct neap_signature *signature)
{
  signature->count = 0;
  for (const struct line *line = lines->at; line < lines->at + lines->count; line++)
    if (line->mark == MARK_SHARED && !find_change(layout, line->name))
      neap_signature_add(signature, line->class, line->header_hash);
}

static int compare_shared(
  const struct neap_stack *stack, const struct migration *m, struct neap_text *reason)
{
  struct neap_signature own, group;
  list_shared(&m->to, &m->layers, &own);
  list_shared(&m->to, &m->to.lines, &group);
  bool differs = neap_signature_differs(&own, stack->self->name, &group, "the group", reason);
  return differs ? NEAP_REFUSED : 0;
}

bool neap_layout_conflicts(
  const struct neap_stack *stack, const char *text, const char *name, struct neap_text *reason)
{
  char own_text[NEAP_LAYOUT_SIZE];
  struct parsed own, other;
  struct neap_signature own_shared, other_shared;
  neap_layout_describe(stack, own_text);
  if (!parse(&own, own_text) || !parse(&other, text)) return false;
  list_shared(&other, &own.lines, &own_shared);
  list_shared(&own, &other.lines, &other_shared);
  return neap_signature_differs(&other_shared, name, &own_shared, stack->self->name, reason);
}

static int plan_migration(struct neap_stack *stack, const struct neap_layout *layout,
  struct migration *m, struct neap_text *reason)
{
  parse(&m->from, stack->owner->layouts->applied.text);
  if (!parse(&m->to, layout->text))
    return report_refusal(reason, "malformed description of the layers");
  list_layers(stack, &m->layers);
  for (unsigned i = 0; i < m->layers.count; i++) {
    const char *name = m->layers.at[i].name;
    const struct line *old = find_change(&m->from, name);
    if (is_affected(m, name) && (find_change(&m->to, name) || old->mark == MARK_ADDED))
      m->layers.at[i].mark = MARK_REMOVED;
  }
  /* Bottom up, so that the layers below a new one are final. */
  for (unsigned i = m->to.lines.count; i--;) {
    const struct line *line = &m->to.lines.at[i];
    if (line->mark == MARK_REMOVED || !is_affected(m, line->name)) continue;
    /* Unless the layer is new, a merge has reverted this member's change to it. */
    const struct neap_layer_spec *original = find_original(stack, line->name);
    if (line->mark != MARK_ADDED && !original) continue;
    struct neap_layer_spec spec;
    if (line->mark != MARK_ADDED)
      spec = *original;
    else if (resolve(stack, line, &spec, reason) < 0)
      return NEAP_REFUSED;
    if (plan_insertion(m, i, spec)) continue;
    neap_text_add(reason, "the stack has no position for layer '%s'", line->name);
    return NEAP_REFUSED;
  }
  for (unsigned i = m->layers.count; i--;)
    if (m->layers.at[i].mark == MARK_REMOVED) plan_removal(m, (int)i);
  return compare_shared(stack, m, reason);
}

/* Fills `set` with changes that remove the group assignments of the layers that stay. Returns their
 * array, which the caller frees. */
static struct neap_change *plan_reset(
  const struct neap_stack *stack, const struct migration *m, struct neap_set *set)
{
  const struct neap_assignment none = {.scope = NEAP_SCOPE_GROUP};
  struct neap_change *changes = NULL;
  for (uint32_t i = 0; i < stack->count; i++) {
    struct neap_layer *layer = stack->layers[i];
    if (is_affected(m, layer->name)) continue;
    for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
      if (!neap_assignment_get(layer, attr, NEAP_SCOPE_GROUP).origin) continue;
      changes = neap_realloc(changes, (set->count + 1) * sizeof *changes);
      changes[set->count++] =
        (struct neap_change){layer, attr, none, neap_assignment_resolve(layer, attr, &none).value};
    }
  }
  set->changes = changes;
  return changes;
}

static int migrate(struct neap_stack *stack, const struct neap_layout *layout,
  const struct neap_set *changes, bool apply, struct neap_text *reason)
{
  char text[REASON_SIZE] = "";
  struct migration *m = neap_calloc(1, sizeof *m);
  int code = plan_migration(stack, layout, m, reason);
  if (!code && m->count) {
    struct neap_edit_set set = {.edits = m->edits,
      .count = m->count,
      .changes = changes,
      .is_group_wide = true,
      .epoch = layout->epoch,
      .by = neap_journal_author(stack->owner->journal, layout->epoch, &layout->creator),
      .mine = neap_addr_equal(&layout->requester, &stack->self->addr),
      .undo = layout->undo};
    /* The layout takes precedence over a vote for parameters, which may refer to old layers. */
    const struct neap_set *prepared = stack->prepared;
    stack->prepared = NULL;
    /* The layers that win a merge need not suit the losing part's group settings. Those go first,
     * and the settings layer then applies the winner's. */
    struct neap_set reset = {.by = set.by, .epoch = layout->epoch};
    struct neap_change *removals = NULL;
    if (!changes && neap_stack_edit_check(stack, &set, text, sizeof text) < 0) {
      removals = plan_reset(stack, m, &reset);
      if (removals) set.changes = &reset;
    }
    if (apply)
      code = neap_stack_edit_apply(stack, &set, text, sizeof text);
    else
      code = neap_stack_edit_prepare(stack, &set, text, sizeof text);
    free(removals);
    if (!apply) stack->prepared = prepared;
    if (code < 0) neap_text_add(reason, "%s", text);
  }
  free(m);
  return code;
}

int neap_layout_prepare(struct neap_stack *stack, const struct neap_layout *layout,
  const struct neap_set *changes, struct neap_text *reason)
{
  return migrate(stack, layout, changes, false, reason);
}

int neap_layout_apply(
  struct neap_stack *stack, const struct neap_layout *layout, struct neap_text *reason)
{
  int code = migrate(stack, layout, NULL, true, reason);
  if (!code) stack->owner->layouts->applied = *layout;
  return code;
}

int neap_layout_edit_locally(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size)
{
  const struct neap_layouts *layouts = stack->owner->layouts;
  if (stack->closing || !(layouts->voted || neap_layout_pending(layouts)))
    return neap_stack_edit_apply(stack, set, reason, size);
  snprintf(reason, size, "a group-wide change of layers is in progress; try again");
  return NEAP_REFUSED;
}
