#include "debug/trace.h"

#include "base/array.h"
#include "base/text.h"
#include "core/layer.h"
#include "debug/breakpoint.h"
#include "schema/protocols.h"
#include "wire/packet.h"

#include <stdio.h>
#include <stdlib.h>

/* A row as a line: 320 bytes hold the longest names and numbers. */
enum { LINE_MAX_LEN = 320 };

struct neap_taps {
  uint32_t count, last_id;
  bool ring; /* the ring is theirs: it ends with the last one */
  struct neap_tap taps[NEAP_TAPS_MAX];
};

const char *neap_trace_kind_name(unsigned move)
{
  static const char *const words[] = {
    "up", "down", "event up", "event down", "timer", "sent", "arrived", "lost", "dropped", "note"};
  return move < NEAP_TRACE_KINDS ? words[move] : "?";
}

void neap_trace_start(struct neap_world *world, uint32_t rows, bool whole)
{
  free(world->trace);
  world->trace = NULL;
  if (!rows) return;
  uint32_t size = 16;
  while (size < rows && size < 1u << 24) size *= 2;
  world->trace = calloc(1, sizeof *world->trace + size * sizeof world->trace->entries[0]);
  NEAP_ASSERT(world->trace);
  world->trace->size = size;
  world->trace->detailed = whole;
}

/* ---- writing ---- */

static void copy(char *to, size_t size, const char *from)
{
  size_t len = from ? strnlen(from, size - 1) : 0;
  if (len) memcpy(to, from, len);
  to[len] = 0;
}

/* A peer's name has room for more than a row's. */
static inline void copy_name(char to[16], const struct neap_peer *peer)
{
  _Static_assert(NEAP_NAME_MAX >= 16, "so many bytes are there");
  if (peer)
    memcpy(to, peer->name, 16);
  else
    to[0] = 0;
  to[15] = 0;
}

static uint64_t seqno_of(const struct neap_registry *registry, const struct neap_msg *m)
{
  for (uint64_t left = m->present & registry->seqno_mask; left; left &= left - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(left)];
    const char *head = neap_slot_at(slot, m);
    if (!neap_field_present(&slot->fields[slot->seqno - 1u], head)) continue;
    return (uint64_t)neap_field_number(&slot->fields[slot->seqno - 1u], head);
  }
  return 0;
}

/* The header that says most: the layer's own, else one with a seqno, else the lowest. */
static void header_of(const struct neap_registry *registry, const struct neap_layer *layer,
  const struct neap_msg *m, struct neap_trace_entry *row)
{
  uint64_t any = layer ? m->present & layer->hdr_mask : 0;
  if (!any) any = m->present & registry->seqno_mask;
  if (!any) any = m->present;
  if (!any) return;
  const struct neap_slot *slot = &registry->slots[63 - __builtin_clzll(any)];
  row->header = slot->variants[*neap_slot_variant(slot, m)];
  if (slot->type)
    row->type = (int32_t)neap_field_number(&slot->fields[slot->type - 1u], neap_slot_at(slot, m));
}

static const char app[NEAP_LAYER_NAME] = "app", nowhere[NEAP_LAYER_NAME];

/* When and where; nothing about what. */
static inline void mark(struct neap_world *world, const struct neap_stack *stack,
  const struct neap_layer *layer, enum neap_trace_kind move, struct neap_trace_entry *row)
{
  row->time = world->now;
  row->turn = world->turn;
  row->kind = (uint8_t)move;
  row->first = row->last = 0;
  row->header = NULL;
  row->count = row->bytes = 0;
  row->is_unicast = false;
  row->from[0] = row->to[0] = row->creator[0] = row->detail[0] = row->fields[0] = 0;
  memcpy(row->layer, layer ? layer->name : stack ? app : nowhere, sizeof row->layer);
  row->layer[sizeof row->layer - 1] = 0;
  copy_name(row->member, stack ? stack->self : NULL);
}

static void place(struct neap_world *world, const struct neap_stack *stack,
  const struct neap_layer *layer, enum neap_trace_kind move, struct neap_trace_entry *row)
{
  const struct neap_view *view = layer ? layer->view : stack ? stack->view : NULL;
  mark(world, stack, layer, move, row);
  row->type = -1;
  if (!view) return;
  row->view = view->number;
  if (view->count) copy_name(row->creator, view->members[0]);
}

void neap_trace_entry(struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_item *item, bool up, struct neap_trace_entry *row)
{
  if (item->is_event) {
    place(stack->world, stack, layer, up ? NEAP_TRACE_EVENT_UP : NEAP_TRACE_EVENT_DOWN, row);
    copy(row->detail, sizeof row->detail, neap_event_name(item->event->kind));
    row->first = row->last = neap_event_key(item->event);
    neap_event_format(item->event, row->fields, sizeof row->fields);
    return;
  }
  const struct neap_batch *batch = &item->batch;
  const struct neap_registry *registry = &stack->registry;
  place(stack->world, stack, layer, up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN, row);
  row->count = batch->count;
  row->bytes = batch->bytes;
  row->is_unicast = batch->first->to != NULL;
  copy_name(row->from, batch->first->from);
  if (row->is_unicast) copy_name(row->to, batch->first->to);
  header_of(registry, layer, batch->first, row);
  row->first = seqno_of(registry, batch->first);
  row->last = batch->first == batch->last ? row->first : seqno_of(registry, batch->last);
}

/* ---- taps ---- */

static void keep(struct neap_tap *tap, const struct neap_trace_entry *row)
{
  if (tap->count == NEAP_TAP_MAX_PENDING) {
    tap->suppressed++;
    return;
  }
  NEAP_ARRAY_RESERVE(tap->entries, tap->capacity, tap->count + 1);
  tap->entries[tap->count++] = *row;
  tap->seen++;
}

static bool hides(const struct neap_tap *tap, const struct neap_msg *m)
{
  for (uint32_t h = 0; h < tap->hide_count; h++)
    if (m->len >= tap->hides[h].len && !memcmp(m->body, tap->hides[h].at, tap->hides[h].len))
      return true;
  return false;
}

static bool hidden(const struct neap_tap *tap, const struct neap_batch *batch)
{
  if (!batch || !tap->hide_count) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next)
    if (!hides(tap, m)) return false;
  return true;
}

void neap_tap_hide(struct neap_tap *tap, const char *bytes, size_t len)
{
  NEAP_ASSERT(tap->hide_count < NEAP_TAP_MAX_PREFIXES && len <= NEAP_TAP_PREFIX_SIZE);
  memcpy(tap->hides[tap->hide_count].at, bytes, len);
  tap->hides[tap->hide_count++].len = (uint32_t)len;
}

/* Does this tap show it?  Behind its limit it counts it. */
static bool wants(
  struct neap_world *world, struct neap_tap *tap, const struct neap_trace_point *moving)
{
  uint32_t at;
  if (tap->ended) return false;
  if (world->now > tap->until) {
    tap->ended = world->tap_pending = true;
    return false;
  }
  if (!neap_filter_matches(&tap->filter, moving, &at) || hidden(tap, moving->batch)) return false;
  if (tap->seen < tap->max_entries) return world->tap_pending = true;
  tap->suppressed++;
  return false;
}

static void tell(struct neap_world *world, const struct neap_trace_point *moving,
  const struct neap_trace_entry *row)
{
  struct neap_taps *taps = world->taps;
  for (uint32_t t = 0; t < taps->count; t++)
    if (wants(world, &taps->taps[t], moving)) keep(&taps->taps[t], row);
}

/* The same of an item, whose row is only made when somebody wants it. */
static void tell_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up)
{
  struct neap_world *world = stack->world;
  struct neap_trace_entry row;
  bool made = false;
  struct neap_trace_point moving = {
    .member = stack->self->name, .layer = layer ? layer->name : app};
  if (item->is_event) {
    moving.kind = up ? NEAP_TRACE_EVENT_UP : NEAP_TRACE_EVENT_DOWN;
    moving.event = item->event;
    moving.name = neap_event_name(item->event->kind);
  } else {
    moving.kind = up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN;
    moving.batch = &item->batch;
  }
  for (uint32_t t = 0; t < world->taps->count; t++) {
    struct neap_tap *tap = &world->taps->taps[t];
    if (!wants(world, tap, &moving)) continue;
    if (!made) neap_trace_entry(stack, layer, item, up, &row);
    made = true;
    keep(tap, &row);
  }
}

static struct neap_trace_entry *next_row(struct neap_trace *trace)
{
  return &trace->entries[trace->written++ & (trace->size - 1)];
}

void neap_trace_write(struct neap_world *world, const struct neap_layer *layer,
  enum neap_trace_kind move, const char *what, uint32_t count, uint64_t seqno)
{
  if (!world->trace) return;
  struct neap_trace_entry *row = next_row(world->trace);
  place(world, layer ? layer->stack : NULL, layer, move, row);
  row->first = row->last = seqno;
  row->count = count;
  copy(row->detail, sizeof row->detail, what);
  if (!world->taps) return;
  struct neap_trace_point moving = {.kind = move, .member = row->member, .layer = row->layer};
  tell(world, &moving, row);
}

void neap_trace_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up)
{
  struct neap_world *world = stack->world;
  if (world->taps) tell_item(stack, layer, item, up);
  if (world->taps && world->taps->ring) return; /* Nobody else reads it. */
  struct neap_trace_entry *row = next_row(world->trace);
  if (world->trace->detailed || item->is_event) {
    neap_trace_entry(stack, layer, item, up, row);
    return;
  }
  mark(world, stack, layer, up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN, row);
  row->count = item->batch.count;
  row->first = item->batch.first->seqno;
}

void neap_trace_dropped(const struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_world *world = layer->stack->world;
  struct neap_item item = {.batch = {.first = m, .last = m, .count = 1, .bytes = m->len}};
  struct neap_trace_entry row;
  neap_trace_entry(layer->stack, layer, &item, true, &row);
  row.kind = NEAP_TRACE_DROPPED;
  *next_row(world->trace) = row;
  struct neap_trace_point moving = {.kind = NEAP_TRACE_DROPPED,
    .member = layer->stack->self->name,
    .layer = layer->name,
    .batch = &item.batch};
  if (world->taps) tell(world, &moving, &row);
  if (world->stops) neap_breakpoints_on_trace(world, &moving, &row);
}

void neap_trace_packet(struct neap_world *world, const struct neap_trace_packet *packet)
{
  struct neap_trace_entry row;
  place(world, NULL, NULL, packet->kind, &row);
  copy(row.member, sizeof row.member, packet->member);
  copy(row.from, sizeof row.from, packet->from);
  copy(row.to, sizeof row.to, packet->to);
  copy(row.detail, sizeof row.detail, packet->reason ? packet->reason : "packet");
  copy(row.layer, sizeof row.layer, "wire");
  row.is_unicast = *row.to != 0;
  row.bytes = packet->bytes;
  struct neap_trace_point moving = {.kind = row.kind,
    .member = row.member,
    .layer = row.layer,
    .world = world,
    .packet = packet,
    .matcher = packet->matcher};
  if (world->taps) tell(world, &moving, &row);
  if (world->stops) neap_breakpoints_on_trace(world, &moving, &row);
}

static struct neap_taps *taps_of(struct neap_world *world)
{
  if (!world->taps) world->taps = calloc(1, sizeof *world->taps);
  NEAP_ASSERT(world->taps);
  return world->taps;
}

uint32_t neap_tap_open(
  struct neap_world *world, struct neap_filter *filter, uint32_t most, uint64_t time)
{
  struct neap_taps *taps = taps_of(world);
  if (taps->count == NEAP_TAPS_MAX) return 0;
  if (!world->trace) {
    taps->ring = true;
    neap_trace_start(world, 1, true);
  }
  taps->taps[taps->count] = (struct neap_tap){.id = ++taps->last_id,
    .filter = *filter,
    .max_entries = most,
    .until = time < UINT64_MAX - world->now ? world->now + time : UINT64_MAX};
  *filter = (struct neap_filter){0};
  return taps->taps[taps->count++].id;
}

struct neap_tap *neap_tap_of(const struct neap_world *world, uint32_t id)
{
  for (uint32_t t = 0; world->taps && t < world->taps->count; t++)
    if (world->taps->taps[t].id == id) return &world->taps->taps[t];
  return NULL;
}

void neap_tap_close(struct neap_world *world, uint32_t id)
{
  struct neap_tap *tap = neap_tap_of(world, id);
  struct neap_taps *taps = world->taps;
  if (!tap) return;
  neap_filter_free(&tap->filter);
  free(tap->entries);
  memmove(tap, tap + 1, (size_t)(&taps->taps[taps->count] - (tap + 1)) * sizeof *tap);
  if (--taps->count) return;
  if (taps->ring) neap_trace_start(world, 0, false);
  taps->ring = false;
}

void neap_taps_free(struct neap_world *world)
{
  while (world->taps && world->taps->count) neap_tap_close(world, world->taps->taps[0].id);
  free(world->taps);
  world->taps = NULL;
}

/* ---- reading ---- */

const char *neap_trace_label(const struct neap_trace_entry *row, char *out, size_t size)
{
  struct neap_text text = neap_text_of(out, size);
  if (row->kind > NEAP_TRACE_DOWN && row->kind != NEAP_TRACE_DROPPED) {
    neap_text_add(&text, "%s", row->detail);
    return out;
  }
  const char *word = row->header ? neap_header_type_name(row->header, row->type) : NULL;
  neap_text_add(&text, "%s%s%s", row->header ? row->header->name : "message", word ? " " : "",
    word ? word : "");
  return out;
}

const char *neap_trace_line(const struct neap_trace_entry *row, char *out, size_t size)
{
  struct neap_text text = neap_text_of(out, size);
  char what[80], view[40] = "";
  if (*row->creator)
    snprintf(view, sizeof view, "%s|%llu", row->creator, (unsigned long long)row->view);
  neap_trace_label(row, what, sizeof what);
  neap_text_add(&text, "%12.6fms %-8s %-14s %-10s %-8s %s", (double)row->time / 1e6, row->member,
    row->layer, neap_trace_kind_name(row->kind), view, what);
  if (row->first) neap_text_add(&text, " #%llu", (unsigned long long)row->first);
  if (*row->fields) neap_text_add(&text, " %s", row->fields);
  if (row->last > row->first) neap_text_add(&text, "..%llu", (unsigned long long)row->last);
  if (row->count > 1) neap_text_add(&text, " x%u", row->count);
  if (*row->from) neap_text_add(&text, " from %s", row->from);
  if (row->is_unicast) neap_text_add(&text, " to %s", row->to);
  if (row->bytes) neap_text_add(&text, ", %u B", row->bytes);
  return out;
}

char *neap_trace_text(const struct neap_world *world, uint32_t rows)
{
  const struct neap_trace *trace = world->trace;
  uint64_t there = !trace ? 0 : trace->written < trace->size ? trace->written : trace->size;
  if (rows > there) rows = (uint32_t)there;
  size_t size = (size_t)rows * LINE_MAX_LEN + 1;
  char *at = malloc(size), line[LINE_MAX_LEN - 8];
  NEAP_ASSERT(at);
  struct neap_text text = neap_text_of(at, size);
  for (uint64_t i = there ? trace->written - rows : 0; trace && i < trace->written; i++)
    neap_text_add(
      &text, "%s\n", neap_trace_line(&trace->entries[i & (trace->size - 1)], line, sizeof line));
  return at;
}
