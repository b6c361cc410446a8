#include "debug/breakpoint.h"

#include "base/text.h"
#include "core/layer.h"
#include "debug/oracle.h"
#include "wire/packet.h"
#include "schema/protocols.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

/* ---- the list ---- */

struct neap_breakpoints *neap_breakpoints_of(struct neap_world *world)
{
  if (world->stops) return world->stops;
  world->stops = calloc(1, sizeof *world->stops);
  NEAP_ASSERT(world->stops);
  world->stops->steps = UINT64_MAX;
  return world->stops;
}

static struct neap_stack *stack_called(const struct neap_world *world, const char *name)
{
  for (struct neap_link *link = world->stacks.next; link != &world->stacks; link = link->next) {
    struct neap_stack *stack = NEAP_CONTAINER_OF(link, struct neap_stack, link);
    if (!strcmp(stack->self->name, name)) return stack;
  }
  return NULL;
}

/* What the counter shows; NAN when nobody has one. */
static double reading(const struct neap_world *world, const struct neap_breakpoint *stop)
{
  struct neap_stack *stack = stack_called(world, stop->filter.member);
  struct neap_layer *layer = stack ? neap_stack_layer(stack, stop->filter.layer) : NULL;
  for (const struct neap_attr *attr = layer ? layer->class->attrs : NULL; attr && attr->kind;
       attr++) {
    if (strcmp(attr->name, stop->counter) != 0) continue;
    struct neap_value value = neap_attr_get(layer, attr);
    return value.type == NEAP_REAL ? value.real : (double)value.number;
  }
  return (double)NAN;
}

static void stop_free(struct neap_breakpoint *stop)
{
  neap_filter_free(&stop->filter);
  free(stop->counter);
}

void neap_breakpoints_free(struct neap_world *world)
{
  for (uint32_t s = 0; world->stops && s < world->stops->count; s++)
    stop_free(&world->stops->entries[s]);
  free(world->stops);
  world->stops = NULL;
}

uint32_t neap_breakpoint_add(struct neap_world *world, struct neap_breakpoint *stop)
{
  struct neap_breakpoints *stops = neap_breakpoints_of(world);
  if (stops->count == NEAP_BREAKPOINTS_MAX) return 0;
  stop->id = ++stops->last_id;
  stop->previous = stop->kind == NEAP_BREAK_ON_COUNTER ? reading(world, stop) : 0;
  if (stop->kind == NEAP_BREAK_ON_VIOLATION) stops->violations_seen = neap_oracle_violations(world);
  stops->entries[stops->count++] = *stop;
  return stop->id;
}

struct neap_breakpoint *neap_breakpoint_find(const struct neap_world *world, uint32_t id)
{
  struct neap_breakpoints *stops = world->stops;
  for (uint32_t s = 0; stops && s < stops->count; s++)
    if (stops->entries[s].id == id) return &stops->entries[s];
  return NULL;
}

bool neap_breakpoint_clear(struct neap_world *world, uint32_t id)
{
  struct neap_breakpoint *stop = neap_breakpoint_find(world, id);
  if (!stop) return false;
  const struct neap_breakpoint *end = &world->stops->entries[world->stops->count--];
  stop_free(stop);
  memmove(stop, stop + 1, (size_t)(end - (stop + 1)) * sizeof *stop);
  return true;
}

/* ---- does time stop? ---- */

static void halt(
  struct neap_breakpoints *stops, struct neap_breakpoint *stop, const struct neap_halt *where)
{
  stops->halt = *where;
  stops->halt.active = true;
  if (!stop) return;
  stops->halt.breakpoint_id = stop->id;
  stop->hits++;
}

/* The first stop that fits this move; NULL. */
static struct neap_breakpoint *fitting(struct neap_world *world,
  const struct neap_trace_point *moving, const struct neap_item *item, struct neap_halt *where)
{
  struct neap_breakpoints *stops = world->stops;
  for (uint32_t s = 0; s < stops->count; s++) {
    struct neap_breakpoint *stop = &stops->entries[s];
    if (stop->kind != NEAP_BREAK_ON_TRACE || stop->hits >= stop->times) continue;
    if (!neap_filter_matches(&stop->filter, moving, &where->msg_index)) continue;
    if (stop->condition_ref && !stops->condition(world, stop, &where->entry, item, where->reason))
      continue;
    return stop;
  }
  return NULL;
}

bool neap_breakpoints_before_item(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up)
{
  struct neap_world *world = stack->world;
  struct neap_breakpoints *stops = world->stops;
  const struct neap_item *item = box->first;
  bool there = world->steps == stops->steps && stack->sweep.processed + 1 == stops->items;
  if (!stops->armed || (!stops->count && !there)) return false;
  if (!item->is_event && !item->batch.first) return false; /* All of it was taken out. */
  struct neap_halt where = {.mid_turn = true, .stack = stack, .layer = layer, .box = box, .up = up};
  neap_trace_entry(stack, layer, item, up, &where.entry);
  struct neap_trace_point moving = {.kind = where.entry.kind,
    .member = stack->self->name,
    .layer = where.entry.layer,
    .batch = item->is_event ? NULL : &item->batch,
    .event = item->is_event ? item->event : NULL,
    .name = where.entry.detail};
  struct neap_breakpoint *stop = fitting(world, &moving, item, &where);
  if (!stop && !there) return false;
  halt(stops, stop, &where);
  return true;
}

bool neap_breakpoints_before_timer(struct neap_world *world, const struct neap_timer *timer)
{
  struct neap_breakpoints *stops = world->stops;
  struct neap_layer *layer = timer->layer;
  bool there = world->steps == stops->steps && stops->items == NEAP_BEFORE_TIMER;
  if (timer->id == stops->resumed_timer || !stops->armed || (!stops->count && !there)) return false;
  if (!layer || layer->stack->paused) return false;
  struct neap_halt where = {.stack = layer->stack, .layer = layer, .timer = timer->id};
  struct neap_item item = {.is_event = true, .event = &(struct neap_event){0}};
  neap_trace_entry(layer->stack, layer, &item, false, &where.entry);
  where.entry.kind = NEAP_TRACE_TIMER;
  snprintf(where.entry.detail, sizeof where.entry.detail, "timer");
  struct neap_trace_point moving = {
    .kind = NEAP_TRACE_TIMER, .member = layer->stack->self->name, .layer = layer->name};
  struct neap_breakpoint *stop = fitting(world, &moving, NULL, &where);
  if (!stop && !there) return false;
  halt(stops, stop, &where);
  return true;
}

void neap_breakpoints_on_trace(struct neap_world *world, const struct neap_trace_point *moving,
  const struct neap_trace_entry *row)
{
  struct neap_breakpoints *stops = world->stops;
  if (!stops->armed || stops->halt.pending || !stops->count) return;
  struct neap_halt where = {.pending = true, .entry = *row};
  struct neap_breakpoint *stop = fitting(world, moving, NULL, &where);
  if (stop) halt(stops, stop, &where);
}

static bool counter_stops(struct neap_world *world, struct neap_breakpoint *stop, char *why)
{
  double now = reading(world, stop), before = stop->previous;
  bool changes = !isnan(before) && now != before;
  bool beyond = stop->test == NEAP_ABOVE ? now > stop->limit : now < stop->limit;
  bool was = stop->test == NEAP_ABOVE ? before > stop->limit : before < stop->limit;
  stop->previous = now;
  if (isnan(now) || !(stop->test == NEAP_CHANGES ? changes : beyond && !was)) return false;
  snprintf(why, NEAP_HALT_REASON_SIZE, "%s.%s.%s is %.16g, was %.16g", stop->filter.member,
    stop->filter.layer, stop->counter, now, isnan(before) ? 0 : before);
  return true;
}

static bool complaint_stops(struct neap_world *world, char *why)
{
  struct neap_breakpoints *stops = world->stops;
  const char *text = neap_oracle_text(world), *last = text;
  if (neap_oracle_violations(world) == stops->violations_seen) return false;
  stops->violations_seen = neap_oracle_violations(world);
  for (const char *at = text; *at; at++)
    if (*at == '\n' && at[1]) last = at + 1;
  snprintf(why, NEAP_HALT_REASON_SIZE, "a checker complains: %.*s", (int)strcspn(last, "\n"), last);
  return true;
}

bool neap_breakpoints_after_step(struct neap_world *world)
{
  struct neap_breakpoints *stops = world->stops;
  struct neap_halt where = {.active = false};
  if (stops->halt.pending) {
    stops->halt.pending = false;
    return true;
  }
  for (uint32_t s = 0; s < stops->count; s++) {
    struct neap_breakpoint *stop = &stops->entries[s];
    bool stands = false;
    if (stop->hits >= stop->times) continue;
    if (stop->kind == NEAP_BREAK_ON_COUNTER) stands = counter_stops(world, stop, where.reason);
    if (stop->kind == NEAP_BREAK_ON_VIOLATION) stands = complaint_stops(world, where.reason);
    if (!stands) continue;
    where.entry.time = world->now;
    where.entry.turn = world->turn;
    where.entry.kind = NEAP_TRACE_NOTE;
    halt(stops, stop, &where);
    return true;
  }
  return false;
}

bool neap_breakpoints_at_position(struct neap_world *world)
{
  struct neap_breakpoints *stops = world->stops;
  if (world->steps != stops->steps || stops->items) return false;
  struct neap_halt where = {.entry = {.time = world->now, .turn = world->turn}};
  where.entry.kind = NEAP_TRACE_NOTE;
  halt(stops, NULL, &where);
  return true;
}

void neap_breakpoints_on_stack_close(struct neap_stack *stack)
{
  struct neap_halt *where = &stack->world->stops->halt;
  if (where->stack != stack) return;
  where->stack = NULL;
  where->layer = NULL;
  where->box = NULL;
  where->mid_turn = false;
}

/* A message on its way back into the mailbox that it was taken out of. */
struct neap_delayed_msg {
  struct neap_delayed_msg *next;
  struct neap_timer timer;
  struct neap_mailbox *box;
  struct neap_msg *msg;
};

struct neap_batch *neap_held(const struct neap_world *world)
{
  const struct neap_halt *halt = world->stops ? &world->stops->halt : NULL;
  if (!halt || !halt->active || !halt->mid_turn || !halt->stack) return NULL;
  struct neap_item *item = halt->box->first;
  return item && !item->is_event ? &item->batch : NULL;
}

/* Where the link to this message stands. */
static struct neap_msg **link_at(struct neap_batch *batch, uint32_t place)
{
  struct neap_msg **link = &batch->first;
  for (; place > 1 && *link; place--) link = &(*link)->next;
  return place && *link ? link : NULL;
}

struct neap_msg *neap_held_at(const struct neap_world *world, uint32_t place)
{
  struct neap_batch *batch = neap_held(world);
  struct neap_msg **link = batch ? link_at(batch, place) : NULL;
  return link ? *link : NULL;
}

static struct neap_msg **wanted(
  const struct neap_world *world, uint32_t place, char *why, size_t size)
{
  struct neap_batch *batch = neap_held(world);
  struct neap_msg **link = batch ? link_at(batch, place) : NULL;
  if (link) return link;
  if (batch)
    snprintf(why, size, "there is no message %u: %u are held", place, batch->count);
  else
    snprintf(why, size, "no messages are held: time does not stand before a batch");
  return NULL;
}

/* What is known of a batch without looking at its messages is found out again. */
static void recount(struct neap_batch *batch)
{
  struct neap_msg *m = batch->first;
  *batch = (struct neap_batch){0};
  for (struct neap_msg *next; m; m = next) {
    next = m->next;
    neap_batch_push(batch, m);
  }
}

/* ---- acts ---- */

int neap_held_drop(struct neap_world *world, uint32_t place, char *why, size_t size)
{
  struct neap_msg **link = wanted(world, place, why, size), *m = link ? *link : NULL;
  if (!m) return NEAP_REFUSED;
  *link = m->next;
  m->next = NULL;
  recount(neap_held(world));
  neap_msg_free(m);
  return 0;
}

int neap_held_duplicate(struct neap_world *world, uint32_t place, char *why, size_t size)
{
  struct neap_msg **link = wanted(world, place, why, size), *m = link ? *link : NULL;
  if (!m) return NEAP_REFUSED;
  struct neap_msg *copy = neap_msg_clone(m);
  copy->next = m->next;
  m->next = copy;
  recount(neap_held(world));
  return 0;
}

static void late_free(struct neap_stack *stack, struct neap_delayed_msg *late)
{
  struct neap_delayed_msg **at = &stack->delayed;
  while (*at != late) at = &(*at)->next;
  *at = late->next;
  neap_timer_stop(&late->timer);
  free(late);
}

static void come_back(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_stack *stack = layer->stack;
  struct neap_delayed_msg *late = NEAP_CONTAINER_OF(timer, struct neap_delayed_msg, timer);
  struct neap_batch batch = {0};
  neap_batch_push(&batch, late->msg);
  neap_mailbox_push_batch(stack, late->box, &batch);
  late_free(stack, late);
}

int neap_held_delay(struct neap_world *world, uint32_t place, uint64_t time, char *why, size_t size)
{
  struct neap_msg **link = wanted(world, place, why, size), *m = link ? *link : NULL;
  struct neap_halt *halt = &world->stops->halt;
  if (!m) return NEAP_REFUSED;
  struct neap_layer *layer = halt->layer ? halt->layer : halt->stack->layers[0];
  struct neap_delayed_msg *late = calloc(1, sizeof *late);
  NEAP_ASSERT(late);
  *link = m->next;
  m->next = NULL;
  recount(neap_held(world));
  *late = (struct neap_delayed_msg){.next = halt->stack->delayed, .box = halt->box, .msg = m};
  halt->stack->delayed = late;
  neap_timer_init(layer, &late->timer, come_back);
  neap_timer_start(layer, &late->timer, time);
  return 0;
}

void neap_held_free_delayed(struct neap_stack *stack)
{
  while (stack->delayed) {
    neap_msg_free(stack->delayed->msg);
    late_free(stack, stack->delayed);
  }
}

/* ---- edits ---- */

/* The message as one that nobody else holds. */
static struct neap_msg *own(struct neap_msg **link)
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

/* Bytes of the parts of headers that vary in length; with `to` they move there, as the slab that
 * they lie in is the body's. */
static uint32_t slices(struct neap_msg *m, uint8_t *to)
{
  uint32_t size = 0;
  for (uint64_t left = m->present; left; left &= left - 1) {
    const struct neap_slot *slot = &m->stack->registry.slots[__builtin_ctzll(left)];
    for (unsigned f = 0; f < slot->field_count; f++) {
      struct neap_slice *slice = (void *)((char *)neap_slot_at(slot, m) + slot->fields[f].at);
      if (slot->fields[f].type < NEAP_FIELD_str || !slice->at || !slice->len) continue;
      if (to) slice->at = memcpy(to + size, slice->at, slice->len);
      size += (uint32_t)slice->len;
    }
  }
  return size;
}

int neap_held_body(
  struct neap_world *world, uint32_t place, const void *bytes, uint32_t len, char *why, size_t size)
{
  struct neap_msg **link = wanted(world, place, why, size);
  if (!link) return NEAP_REFUSED;
  struct neap_msg *m = own(link);
  uint32_t room = slices(m, NULL) + len;
  struct neap_slab *slab = neap_slab_new(world, room ? room : 1);
  uint32_t at = slices(m, slab->at);
  if (len) memcpy(slab->at + at, bytes, len);
  slab->used = room;
  if (m->slab) neap_slab_free(world, m->slab);
  m->slab = slab;
  m->body = slab->at + at;
  m->len = len;
  if (m->type != NEAP_TYPE_NIO && m->type != NEAP_TYPE_FRAGMENT) m->type = NEAP_TYPE_BYTES;
  m->marks &= (uint8_t)~NEAP_NULL_BODY;
  recount(neap_held(world));
  return 0;
}

static int unknown(
  const struct neap_msg *m, const struct neap_held_field *wanted_field, char *why, size_t size)
{
  struct neap_text text = neap_text_of(why, size);
  const struct neap_registry *registry = &m->stack->registry;
  bool header = false;
  struct neap_suggestion nearest = neap_suggestion_for(wanted_field->field);
  for (uint64_t left = m->present; left; left &= left - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(left)];
    if (strcmp(slot->variants[0]->name, wanted_field->header) != 0) continue;
    header = true;
    for (unsigned f = 0; f < slot->field_count; f++)
      neap_suggestion_consider(&nearest, slot->fields[f].name);
  }
  if (header) {
    neap_text_add(
      &text, "no field '%s' in the header of %s", wanted_field->field, wanted_field->header);
    neap_suggestion_append(&text, &nearest);
  } else {
    neap_text_add(&text, "the message has no header of %s", wanted_field->header);
  }
  return NEAP_CONFIG;
}

/* Fields that the edit makes present have to have something in them. */
static bool hollow(const struct neap_slot *slot, const void *before, const void *after)
{
  for (unsigned f = 0; f < slot->field_count; f++) {
    const struct neap_field *field = &slot->fields[f];
    if (!neap_field_is_number(field->type) && neap_field_present(field, after) &&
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
  default: /* i64 and clong; other forms are no numbers. */
    *(uint64_t *)at = (uint64_t)number;
  }
}

/* The number that a type's word stands for, or false. */
static bool word_number(const struct neap_header *header, const char *word, int64_t *number)
{
  for (*number = 0; *number < 32; ++*number) {
    const char *known = neap_header_type_name(header, *number);
    if (known && !strcasecmp(known, word)) return true;
  }
  return false;
}

static bool put_text(struct neap_msg *m, const struct neap_field *field,
  const struct neap_header *header, void *at, const char *text)
{
  int64_t number;
  if (neap_field_is_number(field->type)) {
    if (strcmp(field->name, "type") != 0 || !word_number(header, text, &number)) return false;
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

static int change(struct neap_msg *m, const struct neap_slot *slot, const struct neap_field *field,
  const struct neap_held_field *wanted_field, char *why, size_t size)
{
  uint64_t before[NEAP_HEADER_MAX / 8];
  const struct neap_header *header = slot->variants[*neap_slot_variant(slot, m)];
  char *head = neap_slot_at(slot, m), *at = head + field->at;
  memcpy(before, head, slot->size);
  bool number = neap_field_is_number(field->type);
  bool fits = wanted_field->text ? put_text(m, field, header, at, wanted_field->text) : number;
  if (!fits) {
    snprintf(why, size, "%s.%s: %s", header->name, field->name,
      number                           ? "a number is expected, or the word of a type"
      : field->type == NEAP_FIELD_addr ? "a member or an address is expected"
                                       : "only numbers, types and members can be changed");
    return NEAP_CONFIG;
  }
  if (!wanted_field->text) put_number(field, at, (int64_t)wanted_field->number);
  if (!hollow(slot, before, head)) return 0;
  memcpy(head, before, slot->size);
  snprintf(why, size, "%s.%s: a message of that type carries more than this one has", header->name,
    field->name);
  return NEAP_CONFIG;
}

int neap_held_edit(struct neap_world *world, uint32_t place, const struct neap_held_field *field,
  char *why, size_t size)
{
  struct neap_msg **link = wanted(world, place, why, size);
  if (!link) return NEAP_REFUSED;
  struct neap_msg *m = own(link);
  const struct neap_registry *registry = &m->stack->registry;
  recount(neap_held(world));
  for (uint64_t left = m->present; left; left &= left - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(left)];
    if (strcmp(slot->variants[0]->name, field->header) != 0) continue;
    for (unsigned f = 0; f < slot->field_count; f++)
      if (!strcmp(slot->fields[f].name, field->field))
        return change(m, slot, &slot->fields[f], field, why, size);
  }
  return unknown(m, field, why, size);
}
