/* The trace ring buffer, trace subscriptions (taps), and formatting of entries. See trace.h. */

#include "debug/trace.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/text.h"
#include "core/layer.h"
#include "debug/breakpoint.h"
#include "debug/header_text.h"
#include "schema/protocols.h"

#include <stdio.h>

/* Buffer size for one formatted trace entry. Longer lines are truncated. */
enum { LINE_MAX_LEN = 320 };

struct neap_taps {
  uint32_t count, last_id;
  /* True if tracing was off until a trace subscription (tap) turned it on. Closing the last
   * subscription then turns tracing off again. */
  bool owns_ring;
  struct neap_tap taps[NEAP_TAPS_MAX];
};

const char *neap_trace_kind_name(unsigned kind)
{
  static const char *const names[] = {"up", "down", "event up", "event down", "timer", "sent",
    "arrived", "lost", "dropped", "note", "pass up", "pass down"};
  return kind < NEAP_TRACE_KINDS ? names[kind] : "?";
}

void neap_trace_start(struct neap_world *world, uint32_t max_entries, bool detailed)
{
  free(world->trace);
  world->trace = NULL;
  if (!max_entries) return;
  uint32_t size = 16;
  while (size < max_entries && size < 1u << 24) size *= 2;
  world->trace = neap_calloc(1, sizeof *world->trace + size * sizeof world->trace->entries[0]);
  world->trace->size = size;
  world->trace->detailed = detailed;
}

/* ---- Building entries ---- */

static void copy_string(char *to, size_t size, const char *from)
{
  size_t len = from ? strnlen(from, size - 1) : 0;
  if (len) memcpy(to, from, len);
  to[len] = 0;
}

/* Copies a peer's name, truncated. A fixed-size memcpy is faster than measuring the name. */
static inline void copy_name(char to[16], const struct neap_peer *peer)
{
  static_assert(NEAP_NAME_MAX >= 16, "copy_name reads 16 bytes of a peer's name");
  if (peer)
    memcpy(to, peer->name, 16);
  else
    to[0] = 0;
  to[15] = 0;
}

/* Returns the presence bits of the headers of `m` that have a seqno. Those of user-defined layers
 * count only if there is no other, so that a message has one seqno in all layers. */
static uint64_t seqno_headers(const struct neap_registry *registry, const struct neap_msg *m)
{
  uint64_t all = m->present & registry->seqno_mask, builtin = all;
  for (uint64_t mask = all; mask; mask &= mask - 1)
    if (registry->slots[__builtin_ctzll(mask)].forms[0].protocol >= NEAP_USER_HEADERS)
      builtin &= ~(mask & -mask);
  return builtin ? builtin : all;
}

static uint64_t seqno_of(const struct neap_registry *registry, const struct neap_msg *m)
{
  for (uint64_t mask = seqno_headers(registry, m); mask; mask &= mask - 1) {
    const struct neap_slot *slot = &registry->slots[__builtin_ctzll(mask)];
    const char *hdr = neap_slot_at(slot, m);
    const struct neap_field *field = slot->seqno
                                       ? &slot->fields[slot->seqno - 1u]
                                       : neap_header_field(neap_slot_header(slot, m), "seqno");
    if (field && neap_field_is_number(field->type) && neap_field_present(field, hdr))
      return (uint64_t)neap_field_number(field, hdr);
  }
  return 0;
}

/* Returns the presence bit of the transport header, which every received message has. */
static uint64_t transport_mask(const struct neap_registry *registry)
{
  for (unsigned i = 0; i < registry->count; i++)
    if (registry->slots[i].forms[0].protocol == NEAP_P_TP) return UINT64_C(1) << i;
  return 0;
}

static void format_fields(
  const struct neap_slot *slot, const struct neap_msg *m, struct neap_trace_entry *entry)
{
  const void *hdr = neap_slot_at(slot, m);
  struct neap_text text = neap_text_of(entry->fields, sizeof entry->fields);
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  for (unsigned f = 0; f < count; f++)
    if (neap_field_present(&fields[f], hdr))
      neap_field_text(&text, m->stack->world, &fields[f], hdr);
  if (text.truncated) memcpy(entry->fields + text.len - 3, "...", 3);
  if (text.len) memmove(entry->fields, entry->fields + 1, text.len); /* Drops the first space. */
}

/* The header that a trace entry shows for a message. */
struct shown_header {
  const struct neap_slot *slot; /* NULL if the message has no headers. */
  const struct neap_header *header;
  int32_t type; /* The value of its type field, or -1. */
};

/* Chooses which header of `m` a trace entry shows. In order of preference: the header of `layer`, a
 * header with a seqno, the header of the lowest layer above the transport. */
static struct shown_header select_header(const struct neap_layer *layer, const struct neap_msg *m)
{
  const struct neap_registry *registry = &m->stack->registry;
  uint64_t candidates = layer ? m->present & layer->hdr_mask : 0;
  if (!candidates) candidates = seqno_headers(registry, m);
  if (!candidates) candidates = m->present & ~transport_mask(registry);
  if (!candidates) candidates = m->present;
  if (!candidates) return (struct shown_header){.type = -1};
  const struct neap_slot *slot = &registry->slots[63 - __builtin_clzll(candidates)];
  struct shown_header shown = {slot, neap_slot_header(slot, m), -1};
  if (slot->type)
    shown.type = (int32_t)neap_field_number(&slot->fields[slot->type - 1u], neap_slot_at(slot, m));
  return shown;
}

/* Returns the messages from `first` on that one trace entry can describe: those with the same
 * sender, destination and kind of header. The result borrows them; its last message is still linked
 * to the rest. */
static struct neap_batch similar_messages(const struct neap_layer *layer, struct neap_msg *first)
{
  struct neap_batch run = {.first = first, .last = first, .count = 1, .bytes = first->len};
  struct shown_header shown = select_header(layer, first);
  for (struct neap_msg *m = first->next; m; m = m->next) {
    struct shown_header other = select_header(layer, m);
    if (m->from != first->from || m->to != first->to) break;
    if (other.header != shown.header || other.type != shown.type) break;
    run.last = m;
    run.count++;
    run.bytes += m->len;
  }
  return run;
}

static const char app[NEAP_LAYER_NAME] = "app", no_layer[NEAP_LAYER_NAME];

/* Sets the time, member, layer and kind of a trace entry, and clears its message details. */
static inline void init_entry(struct neap_world *world, const struct neap_stack *stack,
  const struct neap_layer *layer, enum neap_trace_kind kind, struct neap_trace_entry *entry)
{
  entry->time = world->now;
  entry->turn = world->turn;
  entry->kind = (uint8_t)kind;
  entry->first = entry->last = 0;
  entry->header = NULL;
  entry->count = entry->bytes = 0;
  entry->is_unicast = false;
  entry->from[0] = entry->to[0] = entry->creator[0] = entry->detail[0] = entry->fields[0] = 0;
  memcpy(entry->layer, layer ? layer->name : stack ? app : no_layer, sizeof entry->layer);
  entry->layer[sizeof entry->layer - 1] = 0;
  copy_name(entry->member, stack ? stack->self : NULL);
}

static void init_entry_with_view(struct neap_world *world, const struct neap_stack *stack,
  const struct neap_layer *layer, enum neap_trace_kind kind, struct neap_trace_entry *entry)
{
  const struct neap_view *view = layer ? layer->view : stack ? stack->view : NULL;
  init_entry(world, stack, layer, kind, entry);
  entry->type = -1;
  if (!view) return;
  entry->view = view->number;
  if (view->count) copy_name(entry->creator, view->members[0]);
}

static void init_event_entry(struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_event *event, bool up, struct neap_trace_entry *entry)
{
  init_entry_with_view(
    stack->world, stack, layer, up ? NEAP_TRACE_EVENT_UP : NEAP_TRACE_EVENT_DOWN, entry);
  copy_string(entry->detail, sizeof entry->detail, neap_event_name(event->kind));
  entry->first = entry->last = neap_event_key(event);
}

void neap_trace_entry(struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_item *item, bool up, struct neap_trace_entry *entry)
{
  if (item->is_event) {
    init_event_entry(stack, layer, item->event, up, entry);
    neap_event_format(item->event, entry->fields, sizeof entry->fields);
    return;
  }
  const struct neap_batch *batch = &item->batch;
  const struct neap_registry *registry = &stack->registry;
  init_entry_with_view(stack->world, stack, layer, up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN, entry);
  entry->count = batch->count;
  entry->bytes = batch->bytes;
  entry->is_unicast = batch->first->to != NULL;
  copy_name(entry->from, batch->first->from);
  if (entry->is_unicast) copy_name(entry->to, batch->first->to);
  struct shown_header shown = select_header(layer, batch->first);
  entry->header = shown.header;
  entry->type = shown.type;
  if (shown.header && shown.header->protocol >= NEAP_USER_HEADERS)
    format_fields(shown.slot, batch->first, entry);
  entry->first = seqno_of(registry, batch->first);
  entry->last = batch->first == batch->last ? entry->first : seqno_of(registry, batch->last);
}

/* ---- Recording and taps ---- */

static void enqueue(struct neap_tap *tap, const struct neap_trace_entry *entry)
{
  if (tap->count == NEAP_TAP_MAX_PENDING) {
    tap->suppressed++;
    return;
  }
  NEAP_ARRAY_RESERVE(tap->entries, tap->capacity, tap->count + 1);
  tap->entries[tap->count++] = *entry;
  tap->seen++;
}

static bool is_batch_hidden(const struct neap_tap *tap, const struct neap_batch *batch)
{
  if (!batch || !tap->hides_inspection) return false;
  for (const struct neap_msg *m = batch->first; m; m = m->next)
    if (!(m->flags & NEAP_INSPECTION)) return false;
  return true;
}

/* Returns true if the trace subscription `tap` should record the batch, event, timer or packet in
 * `point`. That requires a match with its filter. After the subscription's expiry time, sets
 * tap->ended and returns false. Matches beyond max_entries are only counted in tap->suppressed. */
static bool accepts(
  struct neap_world *world, struct neap_tap *tap, const struct neap_trace_point *point)
{
  uint32_t at;
  if (tap->ended) return false;
  if (world->now > tap->until) {
    tap->ended = world->tap_pending = true;
    return false;
  }
  if (!neap_filter_matches(&tap->filter, point, &at) || is_batch_hidden(tap, point->batch))
    return false;
  if (tap->seen < tap->max_entries) return world->tap_pending = true;
  tap->suppressed++;
  return false;
}

static void offer_to_taps(struct neap_world *world, const struct neap_trace_point *point,
  const struct neap_trace_entry *entry)
{
  struct neap_taps *taps = world->taps;
  for (uint32_t t = 0; t < taps->count; t++)
    if (accepts(world, &taps->taps[t], point)) enqueue(&taps->taps[t], entry);
}

/* Queues the entries for a batch at a subscription (tap), one for each run of similar messages that
 * matches its filter. `kind` is the kind of the entries. */
static void offer_batch(struct neap_tap *tap, const struct neap_layer *layer,
  struct neap_trace_point point, enum neap_trace_kind kind)
{
  struct neap_msg *rest = point.batch->first;
  struct neap_stack *stack = rest->stack;
  uint32_t at;
  /* Most batches do not match, and need not be split. accepts() also notices the expiry. */
  if (stack->world->now <= tap->until && !neap_filter_matches(&tap->filter, &point, &at)) return;
  while (rest) {
    struct neap_item run = {.batch = similar_messages(layer, rest)};
    rest = run.batch.last->next;
    run.batch.last->next = NULL; /* Filters follow the links. */
    point.batch = &run.batch;
    if (accepts(stack->world, tap, &point)) {
      struct neap_trace_entry entry;
      neap_trace_entry(stack, layer, &run, point.kind == NEAP_TRACE_UP, &entry);
      entry.kind = (uint8_t)kind;
      enqueue(tap, &entry);
    }
    run.batch.last->next = rest;
  }
}

/* Queues the trace entries for a batch or event at each subscription whose filter matches. To save
 * time, an entry is built only if there is a match. */
static void offer_item_to_taps(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up)
{
  struct neap_world *world = stack->world;
  struct neap_trace_point point = {
    .member = stack->self->name, .group = stack->cluster, .layer = layer ? layer->name : app};
  if (item->is_event) {
    point.kind = up ? NEAP_TRACE_EVENT_UP : NEAP_TRACE_EVENT_DOWN;
    point.event = item->event;
    point.name = neap_event_name(item->event->kind);
  } else {
    point.kind = up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN;
    point.batch = &item->batch;
  }
  for (uint32_t t = 0; t < world->taps->count; t++) {
    struct neap_tap *tap = &world->taps->taps[t];
    if (!item->is_event) {
      offer_batch(tap, layer, point, point.kind);
    } else if (accepts(world, tap, &point)) {
      struct neap_trace_entry entry;
      neap_trace_entry(stack, layer, item, up, &entry);
      enqueue(tap, &entry);
    }
  }
}

void neap_trace_output(const struct neap_layer *layer, const struct neap_batch *batch, bool up)
{
  struct neap_taps *taps = layer->stack->world->taps;
  if (!taps) return;
  struct neap_trace_point point = {.kind = up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN,
    .member = layer->stack->self->name,
    .group = layer->stack->cluster,
    .layer = layer->name,
    .batch = batch};
  for (uint32_t t = 0; t < taps->count; t++)
    if (taps->taps[t].filter.layer)
      offer_batch(&taps->taps[t], layer, point, up ? NEAP_TRACE_PASS_UP : NEAP_TRACE_PASS_DOWN);
}

static struct neap_trace_entry *next_entry(struct neap_trace *trace)
{
  return &trace->entries[trace->written++ & (trace->size - 1)];
}

void neap_trace_write(struct neap_world *world, const struct neap_layer *layer,
  enum neap_trace_kind kind, const char *detail, uint32_t count, uint64_t seqno)
{
  if (!world->trace) return;
  struct neap_trace_entry *entry = next_entry(world->trace);
  init_entry_with_view(world, layer ? layer->stack : NULL, layer, kind, entry);
  entry->first = entry->last = seqno;
  entry->count = count;
  copy_string(entry->detail, sizeof entry->detail, detail);
  if (!world->taps) return;
  struct neap_trace_point point = {.kind = kind,
    .member = entry->member,
    .group = layer ? layer->stack->cluster : NULL,
    .layer = entry->layer};
  offer_to_taps(world, &point, entry);
}

void neap_trace_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up)
{
  struct neap_world *world = stack->world;
  if (world->taps) offer_item_to_taps(stack, layer, item, up);
  /* Subscriptions (taps) have their own queues. If tracing was enabled only for them (owns_ring),
   * the ring buffer has no reader, so do not write to it. */
  if (world->taps && world->taps->owns_ring) return;
  struct neap_trace_entry *entry = next_entry(world->trace);
  if (world->trace->detailed) {
    neap_trace_entry(stack, layer, item, up, entry);
    return;
  }
  if (item->is_event) {
    init_event_entry(stack, layer, item->event, up, entry);
    return;
  }
  init_entry(world, stack, layer, up ? NEAP_TRACE_UP : NEAP_TRACE_DOWN, entry);
  entry->count = item->batch.count;
  entry->first = item->batch.first->seqno;
}

void neap_trace_dropped(const struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_world *world = layer->stack->world;
  struct neap_item item = {.batch = {.first = m, .last = m, .count = 1, .bytes = m->len}};
  struct neap_trace_entry entry;
  neap_trace_entry(layer->stack, layer, &item, true, &entry);
  entry.kind = NEAP_TRACE_DROPPED;
  *next_entry(world->trace) = entry;
  struct neap_trace_point point = {.kind = NEAP_TRACE_DROPPED,
    .member = layer->stack->self->name,
    .group = layer->stack->cluster,
    .layer = layer->name,
    .batch = &item.batch};
  if (world->taps) offer_to_taps(world, &point, &entry);
  if (world->breakpoints) neap_breakpoints_on_trace(world, &point, &entry);
}

void neap_trace_packet(struct neap_world *world, const struct neap_trace_packet *packet)
{
  struct neap_trace_entry entry;
  init_entry_with_view(world, NULL, NULL, packet->kind, &entry);
  copy_string(entry.member, sizeof entry.member, packet->member);
  copy_string(entry.from, sizeof entry.from, packet->from);
  copy_string(entry.to, sizeof entry.to, packet->to);
  copy_string(entry.detail, sizeof entry.detail, packet->reason ? packet->reason : "packet");
  copy_string(entry.layer, sizeof entry.layer, "wire");
  entry.is_unicast = *entry.to != 0;
  entry.bytes = packet->bytes;
  struct neap_trace_point point = {.kind = entry.kind,
    .member = entry.member,
    .group = packet->group,
    .layer = entry.layer,
    .world = world,
    .packet = packet,
    .matcher = packet->matcher};
  if (world->taps) offer_to_taps(world, &point, &entry);
  if (world->breakpoints) neap_breakpoints_on_trace(world, &point, &entry);
}

static struct neap_taps *taps_of(struct neap_world *world)
{
  if (!world->taps) world->taps = neap_calloc(1, sizeof *world->taps);
  return world->taps;
}

uint32_t neap_tap_open(
  struct neap_world *world, struct neap_filter *filter, uint32_t max_entries, uint64_t duration)
{
  struct neap_taps *taps = taps_of(world);
  if (taps->count == NEAP_TAPS_MAX) return 0;
  if (!world->trace) {
    taps->owns_ring = true;
    neap_trace_start(world, 1, true);
  }
  taps->taps[taps->count] = (struct neap_tap){.id = ++taps->last_id,
    .filter = *filter,
    .max_entries = max_entries,
    .until = duration < UINT64_MAX - world->now ? world->now + duration : UINT64_MAX};
  *filter = (struct neap_filter){0};
  return taps->taps[taps->count++].id;
}

struct neap_tap *neap_tap_find(const struct neap_world *world, uint32_t id)
{
  for (uint32_t t = 0; world->taps && t < world->taps->count; t++)
    if (world->taps->taps[t].id == id) return &world->taps->taps[t];
  return NULL;
}

void neap_tap_close(struct neap_world *world, uint32_t id)
{
  struct neap_tap *tap = neap_tap_find(world, id);
  struct neap_taps *taps = world->taps;
  if (!tap) return;
  neap_filter_free(&tap->filter);
  free(tap->entries);
  memmove(tap, tap + 1, (size_t)(&taps->taps[taps->count] - (tap + 1)) * sizeof *tap);
  if (--taps->count) return;
  if (taps->owns_ring) neap_trace_start(world, 0, false);
  taps->owns_ring = false;
}

void neap_taps_free(struct neap_world *world)
{
  while (world->taps && world->taps->count) neap_tap_close(world, world->taps->taps[0].id);
  free(world->taps);
  world->taps = NULL;
}

/* ---- Formatting ---- */

const char *neap_trace_label(const struct neap_trace_entry *entry, char *out, size_t size)
{
  struct neap_text text = neap_text_of(out, size);
  bool is_output = entry->kind == NEAP_TRACE_PASS_UP || entry->kind == NEAP_TRACE_PASS_DOWN;
  if (entry->kind > NEAP_TRACE_DOWN && entry->kind != NEAP_TRACE_DROPPED && !is_output) {
    neap_text_add(&text, "%s", entry->detail);
    return out;
  }
  const char *type_name = entry->header ? neap_header_type_name(entry->header, entry->type) : NULL;
  if (entry->header && !type_name) type_name = entry->header->label;
  neap_text_add(&text, "%s%s%s", entry->header ? entry->header->name : "message",
    type_name ? " " : "", type_name ? type_name : "");
  return out;
}

const char *neap_trace_line(const struct neap_trace_entry *entry, char *out, size_t size)
{
  struct neap_text text = neap_text_of(out, size);
  char label[80], view[40] = "";
  if (*entry->creator)
    snprintf(view, sizeof view, "%s|%llu", entry->creator, (unsigned long long)entry->view);
  neap_trace_label(entry, label, sizeof label);
  neap_text_add(&text, "%12.6fms %-8s %-14s %-10s %-8s %s", (double)entry->time / 1e6,
    entry->member, entry->layer, neap_trace_kind_name(entry->kind), view, label);
  if (entry->first) neap_text_add(&text, " #%llu", (unsigned long long)entry->first);
  if (entry->last > entry->first) neap_text_add(&text, "..%llu", (unsigned long long)entry->last);
  if (*entry->fields) neap_text_add(&text, " %s", entry->fields);
  if (entry->count > 1) neap_text_add(&text, " x%u", entry->count);
  if (*entry->from) neap_text_add(&text, " from %s", entry->from);
  if (entry->is_unicast) neap_text_add(&text, " to %s", entry->to);
  if (entry->bytes) neap_text_add(&text, ", %u B", entry->bytes);
  return out;
}

char *neap_trace_text(const struct neap_world *world, uint32_t max_entries)
{
  const struct neap_trace *trace = world->trace;
  uint64_t available = !trace ? 0 : trace->written < trace->size ? trace->written : trace->size;
  if (max_entries > available) max_entries = (uint32_t)available;
  size_t size = (size_t)max_entries * LINE_MAX_LEN + 1;
  char *at = neap_malloc(size), line[LINE_MAX_LEN - 8];
  struct neap_text text = neap_text_of(at, size);
  for (uint64_t i = available ? trace->written - max_entries : 0; trace && i < trace->written; i++)
    neap_text_add(
      &text, "%s\n", neap_trace_line(&trace->entries[i & (trace->size - 1)], line, sizeof line));
  return at;
}
