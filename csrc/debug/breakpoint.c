/* Evaluates breakpoints, and edits the messages at which one has stopped. See breakpoint.h. */

#include "debug/breakpoint.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/layer.h"
#include "debug/oracle.h"
#include "schema/protocols.h"

#include <math.h>
#include <stdio.h>

/* ---- Adding and removing breakpoints ---- */

struct neap_breakpoints *neap_breakpoints_of(struct neap_world *world)
{
  if (world->breakpoints) return world->breakpoints;
  world->breakpoints = neap_calloc(1, sizeof *world->breakpoints);
  world->breakpoints->steps = UINT64_MAX;
  return world->breakpoints;
}

/* Returns the value of the layer attribute that a counter breakpoint watches, or NAN if the member,
 * layer or attribute does not exist. */
static double read_counter(const struct neap_world *world, struct neap_breakpoint *bp)
{
  if (!bp->attr) {
    struct neap_stack *stack = neap_stack_find(world, NULL, bp->filter.member);
    bp->layer = stack ? neap_stack_layer(stack, bp->filter.layer) : NULL;
    bp->attr = bp->layer ? neap_attr_find(bp->layer->class, bp->counter) : NULL;
  }
  if (!bp->attr) return (double)NAN;
  struct neap_value value = neap_attr_get(bp->layer, bp->attr);
  return value.type == NEAP_REAL ? value.real : (double)value.number;
}

static void forget_layers(struct neap_breakpoints *state)
{
  for (uint32_t s = 0; state && s < state->count; s++) state->entries[s].attr = NULL;
}

static void breakpoint_free(struct neap_breakpoint *bp)
{
  neap_filter_free(&bp->filter);
  free(bp->counter);
}

void neap_breakpoints_free(struct neap_world *world)
{
  for (uint32_t s = 0; world->breakpoints && s < world->breakpoints->count; s++)
    breakpoint_free(&world->breakpoints->entries[s]);
  free(world->breakpoints);
  world->breakpoints = NULL;
}

uint32_t neap_breakpoint_add(struct neap_world *world, struct neap_breakpoint *bp)
{
  struct neap_breakpoints *state = neap_breakpoints_of(world);
  if (state->count == NEAP_BREAKPOINTS_MAX) return 0;
  if (!bp->id) bp->id = state->last_id + 1;
  if (bp->id > state->last_id) state->last_id = bp->id;
  bp->previous = bp->counter ? read_counter(world, bp) : 0;
  if (bp->kind == NEAP_BREAK_ON_VIOLATION) state->violations_seen = neap_oracle_violations(world);
  if (bp->kind == NEAP_BREAK_ON_TRACE) state->trace_count++;
  state->entries[state->count++] = *bp;
  return bp->id;
}

struct neap_breakpoint *neap_breakpoint_find(const struct neap_world *world, uint32_t id)
{
  struct neap_breakpoints *state = world->breakpoints;
  for (uint32_t s = 0; state && s < state->count; s++)
    if (state->entries[s].id == id) return &state->entries[s];
  return NULL;
}

bool neap_breakpoint_clear(struct neap_world *world, uint32_t id)
{
  struct neap_breakpoint *bp = neap_breakpoint_find(world, id);
  if (!bp) return false;
  const struct neap_breakpoint *end = &world->breakpoints->entries[world->breakpoints->count--];
  if (bp->kind == NEAP_BREAK_ON_TRACE) world->breakpoints->trace_count--;
  breakpoint_free(bp);
  memmove(bp, bp + 1, (size_t)(end - (bp + 1)) * sizeof *bp);
  return true;
}

/* ---- Evaluation ---- */

static void halt(
  struct neap_breakpoints *state, struct neap_breakpoint *bp, const struct neap_halt *where)
{
  state->halt = *where;
  state->halt.active = true;
  if (!bp) return;
  state->halt.breakpoint_id = bp->id;
  bp->hits++;
}

/* Returns the first enabled breakpoint whose filter and condition match, or NULL. */
static struct neap_breakpoint *find_match(struct neap_world *world,
  const struct neap_trace_point *point, const struct neap_item *item, struct neap_halt *where)
{
  struct neap_breakpoints *state = world->breakpoints;
  for (uint32_t s = 0; s < state->count; s++) {
    struct neap_breakpoint *bp = &state->entries[s];
    if (bp->kind != NEAP_BREAK_ON_TRACE || bp->hits >= bp->times) continue;
    if (!neap_filter_matches(&bp->filter, point, &where->msg_index)) continue;
    if (bp->condition_ref && !state->condition(world, bp, &where->entry, item, where->reason))
      continue;
    return bp;
  }
  return NULL;
}

bool neap_breakpoints_before_item(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *mailbox, bool up)
{
  struct neap_world *world = stack->world;
  struct neap_breakpoints *state = world->breakpoints;
  const struct neap_item *item = mailbox->first;
  bool at_position = world->steps == state->steps && stack->sweep.processed + 1 == state->items;
  if (!state->armed || (!state->trace_count && !at_position)) return false;
  /* The batch is empty if the user removed all its messages at a breakpoint. */
  if (!item->is_event && !item->batch.first) return false;
  struct neap_halt where = {
    .mid_turn = true, .stack = stack, .layer = layer, .mailbox = mailbox, .up = up};
  neap_trace_entry(stack, layer, item, up, &where.entry);
  struct neap_trace_point point = {.kind = where.entry.kind,
    .member = stack->self->name,
    .layer = where.entry.layer,
    .batch = item->is_event ? NULL : &item->batch,
    .event = item->is_event ? item->event : NULL,
    .name = where.entry.detail};
  struct neap_breakpoint *bp = find_match(world, &point, item, &where);
  if (!bp && !at_position) return false;
  halt(state, bp, &where);
  return true;
}

bool neap_breakpoints_before_timer(struct neap_world *world, const struct neap_timer *timer)
{
  struct neap_breakpoints *state = world->breakpoints;
  struct neap_layer *layer = timer->layer;
  bool at_position = world->steps == state->steps && state->items == NEAP_BEFORE_TIMER;
  if (timer->id == state->resumed_timer || !state->armed || (!state->trace_count && !at_position))
    return false;
  if (!layer || layer->stack->paused) return false;
  struct neap_halt where = {.stack = layer->stack, .layer = layer, .timer = timer->id};
  struct neap_item item = {.is_event = true, .event = &(struct neap_event){0}};
  neap_trace_entry(layer->stack, layer, &item, false, &where.entry);
  where.entry.kind = NEAP_TRACE_TIMER;
  snprintf(where.entry.detail, sizeof where.entry.detail, "timer");
  struct neap_trace_point point = {
    .kind = NEAP_TRACE_TIMER, .member = layer->stack->self->name, .layer = layer->name};
  struct neap_breakpoint *bp = find_match(world, &point, NULL, &where);
  if (!bp && !at_position) return false;
  halt(state, bp, &where);
  return true;
}

void neap_breakpoints_on_trace(struct neap_world *world, const struct neap_trace_point *point,
  const struct neap_trace_entry *entry)
{
  struct neap_breakpoints *state = world->breakpoints;
  if (!state->armed || state->halt.pending || !state->trace_count) return;
  struct neap_halt where = {.pending = true, .entry = *entry};
  struct neap_breakpoint *bp = find_match(world, point, NULL, &where);
  if (bp) halt(state, bp, &where);
}

/* Returns true if the counter breakpoint `bp` triggers, and then writes the old and new values to
 * `reason`. A breakpoint with a limit triggers only at the moment the counter crosses the limit. */
static bool counter_hits(struct neap_world *world, struct neap_breakpoint *bp, char *reason)
{
  double now = read_counter(world, bp), before = bp->previous;
  bool changed = !isnan(before) && now != before;
  bool beyond = bp->test == NEAP_BREAK_IF_ABOVE ? now > bp->limit : now < bp->limit;
  bool was_beyond = bp->test == NEAP_BREAK_IF_ABOVE ? before > bp->limit : before < bp->limit;
  bp->previous = now;
  if (isnan(now) || !(bp->test == NEAP_BREAK_IF_CHANGED ? changed : beyond && !was_beyond))
    return false;
  char new_text[NEAP_NUMBER_TEXT], old_text[NEAP_NUMBER_TEXT];
  snprintf(reason, NEAP_HALT_REASON_SIZE, "%s.%s.%s is %s, was %s", bp->filter.member,
    bp->filter.layer, bp->counter, neap_text_number(now, new_text, sizeof new_text),
    neap_text_number(isnan(before) ? 0 : before, old_text, sizeof old_text));
  return true;
}

/* Returns true if a checker layer has reported a violated guarantee since the previous call, and
 * copies the latest report to `reason`. */
static bool violation_hits(struct neap_world *world, char *reason)
{
  struct neap_breakpoints *state = world->breakpoints;
  if (neap_oracle_violations(world) == state->violations_seen) return false;
  state->violations_seen = neap_oracle_violations(world);
  const struct neap_violation *latest = neap_oracle_violation(world, state->violations_seen - 1);
  struct neap_text text = neap_text_of(reason, NEAP_HALT_REASON_SIZE);
  neap_text_add(&text, "guarantee violated: %s", latest ? latest->text : "(too many to record)");
  return true;
}

bool neap_breakpoints_after_step(struct neap_world *world)
{
  struct neap_breakpoints *state = world->breakpoints;
  struct neap_halt where = {.entry = {.time = world->now, .turn = world->turn}};
  where.entry.kind = NEAP_TRACE_NOTE;
  if (state->halt.pending) {
    state->halt.pending = false;
    return true;
  }
  for (uint32_t s = 0; s < state->count; s++) {
    struct neap_breakpoint *bp = &state->entries[s];
    bool hit = false;
    if (bp->hits >= bp->times) continue;
    if (bp->kind == NEAP_BREAK_ON_COUNTER)
      hit = !bp->counter || counter_hits(world, bp, where.reason);
    if (bp->kind == NEAP_BREAK_ON_VIOLATION) hit = violation_hits(world, where.reason);
    if (!hit) continue;
    if (bp->condition_ref && !state->condition(world, bp, &where.entry, NULL, where.reason))
      continue;
    halt(state, bp, &where);
    return true;
  }
  return false;
}

bool neap_breakpoints_at_position(struct neap_world *world)
{
  struct neap_breakpoints *state = world->breakpoints;
  if (world->steps != state->steps || state->items) return false;
  struct neap_halt where = {.entry = {.time = world->now, .turn = world->turn}};
  where.entry.kind = NEAP_TRACE_NOTE;
  halt(state, NULL, &where);
  return true;
}

void neap_breakpoints_on_stack_close(struct neap_stack *stack)
{
  struct neap_halt *where = &stack->world->breakpoints->halt;
  forget_layers(stack->world->breakpoints);
  if (where->stack != stack) return;
  where->stack = NULL;
  where->layer = NULL;
  where->mailbox = NULL;
  where->mid_turn = false;
}

/* ---- Dropping, duplicating and delaying messages at a breakpoint ---- */

/* Owns a message that the user delayed at a breakpoint. When the timer fires, the message returns
 * to the end of the input queue that it came from. */
struct neap_delayed_msg {
  struct neap_delayed_msg *next;
  struct neap_timer timer;
  struct neap_layer *layer; /* The owner of that queue; NULL for the application. */
  bool up;
  struct neap_msg *msg;
};

struct neap_batch *neap_held(const struct neap_world *world)
{
  const struct neap_halt *halt = world->breakpoints ? &world->breakpoints->halt : NULL;
  if (!halt || !halt->active || !halt->mid_turn || !halt->stack) return NULL;
  struct neap_item *item = halt->mailbox->first;
  return item && !item->is_event ? &item->batch : NULL;
}

/* Returns the list link that points to the message at the 1-based `index`, or NULL. */
static struct neap_msg **link_at(struct neap_batch *batch, uint32_t index)
{
  struct neap_msg **link = &batch->first;
  for (; index > 1 && *link; index--) link = &(*link)->next;
  return index && *link ? link : NULL;
}

static struct neap_msg **find_held(
  const struct neap_world *world, uint32_t index, char *reason, size_t size)
{
  struct neap_batch *batch = neap_held(world);
  struct neap_msg **link = batch ? link_at(batch, index) : NULL;
  if (link) return link;
  if (batch)
    snprintf(reason, size, "no held message at index %u (the batch has %u)", index, batch->count);
  else
    snprintf(
      reason, size, "no messages are held: the simulation is not stopped at a message batch");
  return NULL;
}

/* Recomputes the tail pointer, totals and header mask of a batch after an edit. */
static void recount(struct neap_batch *batch)
{
  struct neap_msg *m = batch->first;
  *batch = (struct neap_batch){0};
  for (struct neap_msg *next; m; m = next) {
    next = m->next;
    neap_batch_push(batch, m);
  }
}

int neap_held_drop(struct neap_world *world, uint32_t index, char *reason, size_t size)
{
  struct neap_msg **link = find_held(world, index, reason, size), *m = link ? *link : NULL;
  if (!m) return NEAP_REFUSED;
  *link = m->next;
  m->next = NULL;
  recount(neap_held(world));
  const struct neap_layer *next = world->breakpoints->halt.layer;
  if (next && m->refs == 1)
    neap_gate_refund(m->stack, next->position, m->to, m->charge, m->charge_count);
  neap_msg_free(m);
  return 0;
}

int neap_held_duplicate(struct neap_world *world, uint32_t index, char *reason, size_t size)
{
  struct neap_msg **link = find_held(world, index, reason, size), *m = link ? *link : NULL;
  if (!m) return NEAP_REFUSED;
  struct neap_msg *copy = neap_msg_clone(m);
  copy->next = m->next;
  m->next = copy;
  recount(neap_held(world));
  return 0;
}

static void delayed_free(struct neap_stack *stack, struct neap_delayed_msg *delayed)
{
  struct neap_delayed_msg **at = &stack->delayed;
  while (*at != delayed) at = &(*at)->next;
  *at = delayed->next;
  neap_timer_stop(&delayed->timer);
  free(delayed);
}

static void on_delay_expired(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_stack *stack = layer->stack;
  struct neap_delayed_msg *delayed = NEAP_CONTAINER_OF(timer, struct neap_delayed_msg, timer);
  struct neap_batch batch = {0};
  neap_batch_push(&batch, delayed->msg);
  struct neap_mailbox *box = delayed->up ? layer->up_box : layer->down_box;
  neap_mailbox_push_batch(stack, delayed->layer ? box : &stack->top, &batch);
  delayed_free(stack, delayed);
}

int neap_held_delay(
  struct neap_world *world, uint32_t index, uint64_t delay, char *reason, size_t size)
{
  struct neap_msg **link = find_held(world, index, reason, size), *m = link ? *link : NULL;
  if (!m) return NEAP_REFUSED;
  struct neap_halt *halt = &world->breakpoints->halt;
  struct neap_layer *layer = halt->layer ? halt->layer : halt->stack->layers[0];
  struct neap_delayed_msg *delayed = neap_calloc(1, sizeof *delayed);
  *link = m->next;
  m->next = NULL;
  recount(neap_held(world));
  *delayed = (struct neap_delayed_msg){
    .next = halt->stack->delayed, .layer = halt->layer, .up = halt->up, .msg = m};
  halt->stack->delayed = delayed;
  neap_timer_init(layer, &delayed->timer, on_delay_expired);
  neap_timer_start(layer, &delayed->timer, delay);
  return 0;
}

void neap_breakpoints_on_layer_removing(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  for (struct neap_delayed_msg *delayed = stack->delayed, *next; delayed; delayed = next) {
    next = delayed->next;
    if (delayed->timer.layer == layer) on_delay_expired(layer, &delayed->timer);
  }
  struct neap_breakpoints *state = stack->world->breakpoints;
  forget_layers(state);
  if (state && state->halt.layer == layer) state->halt.layer = NULL;
}

void neap_held_free_delayed(struct neap_stack *stack)
{
  while (stack->delayed) {
    neap_msg_free(stack->delayed->msg);
    delayed_free(stack, stack->delayed);
  }
}

/* ---- Editing payloads and headers ---- */

/* Replaces the message at `link` with a clone if it is shared. Returns the message to edit. */
static struct neap_msg *unshare(struct neap_msg **link)
{
  struct neap_msg *m = *link;
  if (m->refs == 1) return m;
  struct neap_msg *copy = neap_msg_clone(m);
  copy->next = m->next;
  *link = copy;
  m->next = NULL;
  neap_msg_free(m);
  return copy;
}

int neap_held_body(struct neap_world *world, uint32_t index, const void *bytes, uint32_t len,
  char *reason, size_t size)
{
  struct neap_msg **link = find_held(world, index, reason, size);
  if (!link) return NEAP_REFUSED;
  neap_msg_set_body(unshare(link), bytes, len);
  recount(neap_held(world));
  return 0;
}

static int report_unknown_field(
  const struct neap_msg *m, const struct neap_held_field *edit, char *reason, size_t size)
{
  struct neap_text text = neap_text_of(reason, size);
  const struct neap_registry *registry = &m->stack->registry;
  bool header = false;
  struct neap_suggestion suggestion = neap_suggestion_for(edit->field);
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    if (strcmp(slot->forms[0].name, edit->header) != 0) continue;
    header = true;
    unsigned count;
    const struct neap_field *fields = neap_slot_fields(slot, m, &count);
    for (unsigned f = 0; f < count; f++) neap_suggestion_consider(&suggestion, fields[f].name);
  }
  if (header) {
    neap_text_add(&text, "no field '%s' in the header of %s", edit->field, edit->header);
    neap_suggestion_append(&text, &suggestion);
  } else {
    neap_text_add(&text, "the held message has no header of layer %s", edit->header);
  }
  return NEAP_CONFIG;
}

/* Returns true if editing a header, for example its type, made an optional non-numeric field
 * present. That field was never given a value, so the header could not be encoded. */
static bool enables_unset_field(
  const struct neap_slot *slot, const struct neap_msg *m, const void *before)
{
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  for (unsigned f = 0; f < count; f++) {
    const struct neap_field *field = &fields[f];
    if (!neap_field_is_number(field->type) && neap_field_present(field, neap_slot_at(slot, m)) &&
        !neap_field_present(field, before))
      return true;
  }
  return false;
}

static void put_number(const struct neap_field *field, void *at, int64_t number)
{
  switch ((enum neap_field_type)field->type) {
  case NEAP_FIELD_flag:
    *(bool *)at = number != 0;
    return;
  case NEAP_FIELD_i8:
  case NEAP_FIELD_u8:
    *(uint8_t *)at = (uint8_t)number;
    return;
  case NEAP_FIELD_i16:
  case NEAP_FIELD_u16:
    *(uint16_t *)at = (uint16_t)number;
    return;
  case NEAP_FIELD_i32:
  case NEAP_FIELD_u32:
  case NEAP_FIELD_cint:
    *(uint32_t *)at = (uint32_t)number;
    return;
  default: /* The remaining numeric field types are stored in 64 bits. */
    *(uint64_t *)at = (uint64_t)number;
  }
}

/* Parses `text` into the header field at `at`. An enumerated field takes a name such as
 * "xmit_req". An address field takes a member's name or address. Returns false for invalid text or
 * any other field. */
static bool put_text(struct neap_msg *m, const struct neap_field *field,
  const struct neap_header *header, void *at, const char *text)
{
  int64_t number;
  if (neap_field_is_number(field->type)) {
    if (!neap_field_parse_name(neap_header_enum(header, field->name), text, &number)) return false;
    put_number(field, at, number);
    return true;
  }
  if (field->type != NEAP_FIELD_addr) return false;
  const struct neap_view *view = m->stack->view;
  for (uint32_t i = 0; view && i < view->count; i++) {
    if (strcmp(view->members[i]->name, text) != 0) continue;
    *(struct neap_addr *)at = view->members[i]->addr;
    return true;
  }
  struct neap_addr addr;
  if (!neap_addr_parse(text, &addr)) return false;
  *(struct neap_addr *)at = addr;
  return true;
}

static int edit_field(struct neap_msg *m, const struct neap_slot *slot,
  const struct neap_field *field, const struct neap_held_field *edit, char *reason, size_t size)
{
  uint64_t before[NEAP_HEADER_MAX / 8];
  const struct neap_header *header = neap_slot_header(slot, m);
  char *hdr = neap_slot_at(slot, m), *at = hdr + field->at;
  if (field->type == NEAP_FIELD_value) {
    *(struct neap_slice *)at = neap_msg_store(m, edit->encoded.at, edit->encoded.len);
    return 0;
  }
  memcpy(before, hdr, slot->size);
  bool number = neap_field_is_number(field->type);
  bool valid = edit->text ? put_text(m, field, header, at, edit->text) : number;
  if (!valid) {
    snprintf(reason, size, "%s.%s: %s", header->name, field->name,
      number                           ? "expected a number or a message type name"
      : field->type == NEAP_FIELD_addr ? "expected a member name or an address"
                                       : "only numeric, address and untyped fields can be edited");
    return NEAP_CONFIG;
  }
  if (!edit->text) put_number(field, at, (int64_t)edit->number);
  if (!enables_unset_field(slot, m, before)) return 0;
  memcpy(hdr, before, slot->size);
  snprintf(reason, size,
    "%s.%s: the new value requires header fields that this message does not have", header->name,
    field->name);
  return NEAP_CONFIG;
}

int neap_held_edit(struct neap_world *world, uint32_t index, const struct neap_held_field *field,
  char *reason, size_t size)
{
  struct neap_msg **link = find_held(world, index, reason, size);
  if (!link) return NEAP_REFUSED;
  struct neap_msg *m = unshare(link);
  const struct neap_registry *registry = &m->stack->registry;
  recount(neap_held(world));
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    if (strcmp(slot->forms[0].name, field->header) != 0) continue;
    const struct neap_field *found = neap_header_field(neap_slot_header(slot, m), field->field);
    if (found) return edit_field(m, slot, found, field, reason, size);
  }
  return report_unknown_field(m, field, reason, size);
}
