/* Lua functions for trace subscriptions (taps) and the trace ring buffer; see debug/trace.h. Also
 * converts trace entries and messages to Lua tables. */

#include "bind/trace.h"

#include "base/alloc.h"
#include "wire/packet.h"
#include "schema/protocols.h"
#include "sim/sim.h"

#include <stdio.h>
#include <string.h>

/* ---- Trace entries and messages as Lua tables ---- */

void neap_bind_put_text(lua_State *L, const char *name, const char *text)
{
  if (*text) neap_bind_set_string(L, name, text);
}

/* Pushes an integer, as a decimal string if it is too large for a double to hold exactly. */
static void push_number(lua_State *L, int64_t number)
{
  char text[24];
  if (number <= (int64_t)1 << 53 && number >= -((int64_t)1 << 53)) {
    lua_pushnumber(L, (lua_Number)number);
    return;
  }
  snprintf(text, sizeof text, "%lld", (long long)number);
  lua_pushstring(L, text);
}

void neap_bind_put_number(lua_State *L, const char *name, uint64_t number)
{
  if (!number) return;
  push_number(L, (int64_t)number);
  lua_setfield(L, -2, name);
}

void neap_bind_push_trace_entry(lua_State *L, const struct neap_trace_entry *entry)
{
  char text[320];
  const char *type_name = entry->header ? neap_header_type_name(entry->header, entry->type) : NULL;
  lua_newtable(L);
  neap_bind_set_number(L, "time", entry->time);
  neap_bind_put_number(L, "turn", entry->turn);
  neap_bind_put_text(L, "member", entry->member);
  neap_bind_put_text(L, "layer", entry->layer);
  neap_bind_put_text(L, "kind", neap_trace_kind_name(entry->kind));
  neap_bind_put_text(L, "from", entry->from);
  neap_bind_put_text(L, "to", entry->to);
  neap_bind_put_text(L, "label", neap_trace_label(entry, text, sizeof text));
  if (entry->header) neap_bind_put_text(L, "header", entry->header->name);
  if (type_name) neap_bind_put_text(L, "type", type_name);
  neap_bind_put_number(L, "seqno", entry->first);
  neap_bind_put_number(L, "last", entry->last);
  neap_bind_put_number(L, "count", entry->count);
  neap_bind_put_number(L, "bytes", entry->bytes);
  neap_bind_put_text(L, "coordinator", entry->creator);
  if (*entry->creator) {
    push_number(L, (int64_t)entry->view);
    lua_setfield(L, -2, "view");
  }
  neap_bind_put_text(L, "text", neap_trace_line(entry, text, sizeof text));
}

static void push_peer(lua_State *L, const struct neap_peer *peer)
{
  char text[NEAP_ADDR_TEXT];
  lua_pushstring(L, neap_peer_text(peer, text));
}

static void push_address(lua_State *L, struct neap_stack *stack, const struct neap_addr *addr)
{
  char text[NEAP_ADDR_TEXT];
  const struct neap_peer *peer = neap_peer_find(stack, addr);
  if (peer)
    push_peer(L, peer);
  else
    lua_pushstring(L, neap_addr_text(addr, text));
}

/* Pushes a header field. Returns false and pushes nothing for compound types such as views. */
static bool push_field(
  lua_State *L, struct neap_stack *stack, const struct neap_field *field, const void *hdr)
{
  const void *at = (const char *)hdr + field->at;
  if (field->type == NEAP_FIELD_flag) {
    lua_pushboolean(L, *(const bool *)at);
  } else if (neap_field_is_number(field->type)) {
    push_number(L, neap_field_number(field, hdr));
  } else if (neap_field_is_address(field->type)) {
    push_address(L, stack, at);
  } else if (neap_field_is_slice(field->type) && neap_field_is_simple(field->type)) {
    const struct neap_slice *slice = at;
    lua_pushlstring(L, slice->at ? (const char *)slice->at : "", slice->len);
  } else {
    return false;
  }
  return true;
}

static void push_header(lua_State *L, const struct neap_msg *m, const struct neap_slot *slot)
{
  const struct neap_header *header = neap_slot_header(slot, m);
  const void *hdr = neap_slot_at(slot, m);
  bool complete = true;
  lua_newtable(L);
  neap_bind_put_text(L, "name", header->name);
  if (header->label) neap_bind_put_text(L, "label", header->label);
  neap_bind_put_number(L, "protocol", header->protocol);
  lua_newtable(L); /* Becomes header.fields, which maps field names to values. */
  lua_newtable(L); /* Becomes header.order, which lists the field names in wire order. */
  unsigned count;
  const struct neap_field *fields = neap_slot_fields(slot, m, &count);
  for (unsigned f = 0; f < count; f++) {
    const struct neap_field *field = &fields[f];
    if (!neap_field_present(field, hdr)) continue;
    lua_pushstring(L, field->name);
    lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
    if (push_field(L, m->stack, field, hdr))
      lua_setfield(L, -3, field->name);
    else
      complete = false;
  }
  lua_setfield(L, -3, "order");
  lua_setfield(L, -2, "fields");
  if (slot->type) {
    int64_t type = neap_field_number(&slot->fields[slot->type - 1u], hdr);
    const char *type_name = neap_header_type_name(header, type);
    if (type_name) neap_bind_put_text(L, "type_name", type_name);
  }
  neap_bind_set_boolean(L, "complete", complete);
}

/* Encodes `m` as a packet and pushes it as a string. Lua decodes it to get the header fields that
 * push_field() cannot convert, such as views. */
static void push_packet(lua_State *L, const struct neap_msg *m)
{
  size_t size = neap_packet_size(&m->stack->registry, m) + NEAP_PACKET_SINGLE_OVERHEAD;
  uint8_t *buffer = neap_malloc(size);
  struct neap_writer w = {.at = buffer, .end = buffer + size};
  neap_packet_write_single(
    &w, NEAP_WIRE_VERSION, &m->stack->registry, m, m->to ? &m->to->addr : NULL, &m->from->addr);
  lua_pushlstring(L, (const char *)buffer, (size_t)(w.at - buffer));
  free(buffer);
}

static void push_message(lua_State *L, const struct neap_msg *m)
{
  lua_newtable(L);
  push_peer(L, m->from);
  lua_setfield(L, -2, "from");
  if (m->to) {
    push_peer(L, m->to);
    lua_setfield(L, -2, "to");
  }
  if (!(m->marks & NEAP_NULL_BODY)) {
    lua_pushlstring(L, (const char *)m->body, m->len);
    lua_setfield(L, -2, "body");
  }
  if (m->flags & NEAP_LITERAL) neap_bind_set_boolean(L, "literal", true);
  neap_bind_set_boolean(L, "oob", neap_oob(m));
  neap_bind_set_boolean(L, "internal", (m->marks & NEAP_INTERNAL) != 0);
  neap_bind_put_number(L, "seqno", neap_msg_is_reliable(m) ? m->seqno : 0);
  push_packet(L, m);
  lua_setfield(L, -2, "bytes");
  lua_newtable(L);
  for (unsigned o = 0; o < m->stack->registry.count; o++) {
    unsigned s = m->stack->registry.order[o];
    if (!(m->present >> s & 1)) continue;
    push_header(L, m, &m->stack->registry.slots[s]);
    lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
  }
  lua_setfield(L, -2, "headers");
}

void neap_bind_push_batch(lua_State *L, const struct neap_batch *batch)
{
  int n = 0;
  lua_newtable(L);
  luaL_checkstack(L, 16, "cannot convert the messages of a batch");
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    push_message(L, m);
    lua_rawseti(L, -2, ++n);
  }
}

/* ---- Filters ---- */

uint32_t neap_bind_read_terms(
  lua_State *L, int index, struct neap_rule_term terms[NEAP_RULE_TERMS_MAX])
{
  uint32_t count = (uint32_t)lua_objlen(L, index) / 2;
  if (count > NEAP_RULE_TERMS_MAX)
    luaL_error(
      L, "a filter may have at most %d name=value terms, got %d", NEAP_RULE_TERMS_MAX, (int)count);
  for (uint32_t i = 0; i < count; i++) {
    terms[i] = (struct neap_rule_term){0};
    lua_rawgeti(L, index, (int)(2 * i + 1));
    lua_rawgeti(L, index, (int)(2 * i + 2));
    terms[i].name = lua_tostring(L, -2);
    if (lua_type(L, -1) == LUA_TNUMBER)
      terms[i].number = lua_tonumber(L, -1);
    else
      terms[i].text = lua_tolstring(L, -1, &terms[i].len);
    lua_pop(L, 2);
  }
  return count;
}

/* Returns the headers that a filter may name: all known headers in a simulation, otherwise those of
 * the first open stack. Returns NULL if there is no such stack. */
static const struct neap_registry *registry_of(struct neap_world *world)
{
  if (!strcmp(world->class->name, "sim")) return neap_sim_registry(world);
  if (neap_list_empty(&world->stacks)) return NULL;
  return &NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link)->registry;
}

bool neap_bind_filter(lua_State *L, struct neap_world *world, int index, struct neap_filter *filter,
  char *error, size_t size)
{
  struct neap_rule_term terms[NEAP_RULE_TERMS_MAX];
  const struct neap_registry *registry = registry_of(world);
  uint32_t count = neap_bind_read_terms(L, index, terms), packets = (uint32_t)1 << NEAP_TRACE_SENT;
  if (!registry) {
    snprintf(error, size, "cannot create a filter before a member has joined");
    return false;
  }
  if (neap_filter_init(filter, registry, terms, count, error, size) < 0) return false;
  packets |= (uint32_t)1 << NEAP_TRACE_ARRIVED | (uint32_t)1 << NEAP_TRACE_LOST;
  bool simulated = !strcmp(world->class->name, "sim");
  if (simulated || !filter->has_rule || !(filter->kinds & packets)) return true;
  neap_filter_free(filter);
  snprintf(error, size, "packets can be filtered by message fields only in a simulation");
  return false;
}

/* ---- Taps ---- */

/* core.tap_open(world, terms, max_entries, duration, hides_inspection?) -> id | nil, error
 * Subscribes to the trace entries that match the filter `terms`; core.tap_take reads them. At most
 * `max_entries` are recorded, for `duration` ns (negative: no time limit). With `hides_inspection`,
 * the messages of remote inspection are omitted. */
static int tap_open(lua_State *L)
{
  struct neap_filter filter;
  char error[NEAP_BIND_ERROR_SIZE] = "";
  struct neap_world *world = neap_bind_check_world(L);
  lua_Number duration = luaL_checknumber(L, 4);
  if (!neap_bind_filter(L, world, 2, &filter, error, sizeof error)) return neap_bind_fail(L, error);
  uint32_t id = neap_tap_open(world, &filter, (uint32_t)luaL_checknumber(L, 3),
    duration < 0 ? UINT64_MAX : (uint64_t)duration);
  if (!id) {
    neap_filter_free(&filter);
    return neap_bind_fail(L, "too many active traces; stop one first");
  }
  neap_tap_find(world, id)->hides_inspection = lua_toboolean(L, 5);
  lua_pushinteger(L, (lua_Integer)id);
  return 1;
}

/* core.tap_take(world, id) -> entries, expired, suppressed | nothing
 * Removes and returns the trace entries queued for a subscription from core.tap_open. `expired` is
 * true once the subscription's duration has passed. `suppressed` counts the entries discarded
 * because of max_entries or a full queue. Returns nothing if the id is unknown. */
static int tap_take(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  struct neap_tap *tap = neap_tap_find(world, (uint32_t)luaL_checkinteger(L, 2));
  world->tap_pending = false;
  if (!tap) return 0;
  lua_createtable(L, (int)tap->count, 0);
  for (uint32_t r = 0; r < tap->count; r++) {
    neap_bind_push_trace_entry(L, &tap->entries[r]);
    lua_rawseti(L, -2, (int)r + 1);
  }
  tap->count = 0;
  lua_pushboolean(L, tap->ended);
  lua_pushnumber(L, (lua_Number)tap->suppressed);
  return 3;
}

/* core.tap_close(world, id): ends a trace subscription. Ignores an unknown id. */
static int tap_close(lua_State *L)
{
  neap_tap_close(neap_bind_check_world(L), (uint32_t)luaL_checkinteger(L, 2));
  return 0;
}

/* ---- Ring buffer ---- */

static bool entry_matches(const struct neap_trace_entry *entry, const char *from,
  const char *header, uint64_t first, uint64_t last)
{
  bool is_relevant = entry->kind == NEAP_TRACE_UP || entry->kind == NEAP_TRACE_DROPPED;
  /* The entry shows the layer's own header, if it has one, instead of the one with the seqno. */
  return is_relevant && entry->header &&
         (!strcmp(entry->header->name, header) ||
           (strcmp(entry->header->name, "nakack") && strcmp(entry->header->name, "unicast") &&
             entry->is_unicast == !strcmp(header, "unicast"))) &&
         !strncmp(entry->from, from, sizeof entry->member - 1) && entry->first <= last &&
         entry->last >= first;
}

/* core.trace_find(world, from, header, first, last) -> entries
 * Searches the trace ring buffer for messages from member `from` that a layer passed up or dropped.
 * Returns, oldest first, the entries whose seqno in `header` is in the range first..last. The
 * field `after` of an entry names the layer that ran before it in the same turn, if any. */
static int trace_find(lua_State *L)
{
  const struct neap_trace *trace = neap_bind_check_world(L)->trace;
  const char *from = luaL_checkstring(L, 2), *header = luaL_checkstring(L, 3);
  uint64_t first = (uint64_t)luaL_checknumber(L, 4), last = (uint64_t)luaL_checknumber(L, 5);
  int n = 0;
  lua_newtable(L);
  if (!trace) return 1;
  uint64_t oldest = trace->written > trace->size ? trace->written - trace->size : 0;
  for (uint64_t i = oldest; i < trace->written; i++) {
    const struct neap_trace_entry *entry = &trace->entries[i & (trace->size - 1)];
    if (!entry_matches(entry, from, header, first, last)) continue;
    neap_bind_push_trace_entry(L, entry);
    const struct neap_trace_entry *before = &trace->entries[(i - 1) & (trace->size - 1)];
    if (i > oldest && before->turn == entry->turn) neap_bind_put_text(L, "after", before->layer);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
}

/* core.trace_outgoing(world, member, time) -> entries
 * Returns, oldest first, the entries of the trace ring buffer for the outgoing batches that entered
 * a layer of `member` at `time`. */
static int trace_outgoing(lua_State *L)
{
  const struct neap_trace *trace = neap_bind_check_world(L)->trace;
  const char *member = luaL_checkstring(L, 2);
  uint64_t time = (uint64_t)luaL_checknumber(L, 3);
  int n = 0;
  lua_newtable(L);
  if (!trace) return 1;
  uint64_t oldest = trace->written > trace->size ? trace->written - trace->size : 0;
  for (uint64_t i = oldest; i < trace->written; i++) {
    const struct neap_trace_entry *entry = &trace->entries[i & (trace->size - 1)];
    if (entry->kind != NEAP_TRACE_DOWN || entry->time != time) continue;
    if (strncmp(entry->member, member, sizeof entry->member - 1) != 0) continue;
    neap_bind_push_trace_entry(L, entry);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
}

const luaL_Reg neap_bind_trace_functions[] = {
  {"trace_find", trace_find},
  {"trace_outgoing", trace_outgoing},
  {"tap_open", tap_open},
  {"tap_take", tap_take},
  {"tap_close", tap_close},
  {NULL, NULL},
};
