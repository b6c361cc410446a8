/* bind_trace: what moves as Lua tables, filters from Lua tables, and taps. */

#include "bind/trace.h"

#include "wire/packet.h"
#include "schema/protocols.h"
#include "sim/sim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { WHY = 400 };

static struct neap_world *world_of(lua_State *L)
{
  struct neap_bind *bind = luaL_checkudata(L, 1, "neap.world");
  if (!bind->world) luaL_error(L, "this world is closed");
  return bind->world;
}

static int refused(lua_State *L, const char *why)
{
  lua_pushnil(L);
  lua_pushstring(L, why);
  return 2;
}

/* ---- rows and messages as tables ---- */

void neap_bind_put_text(lua_State *L, const char *name, const char *text)
{
  if (!*text) return;
  lua_pushstring(L, text);
  lua_setfield(L, -2, name);
}

/* Beyond 2^53 as text. */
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

void neap_bind_push_trace_entry(lua_State *L, const struct neap_trace_entry *row)
{
  char text[320];
  const char *word = row->header ? neap_header_type_name(row->header, row->type) : NULL;
  lua_newtable(L);
  lua_pushnumber(L, (lua_Number)row->time);
  lua_setfield(L, -2, "time");
  neap_bind_put_number(L, "turn", row->turn);
  neap_bind_put_text(L, "member", row->member);
  neap_bind_put_text(L, "layer", row->layer);
  neap_bind_put_text(L, "move", neap_trace_kind_name(row->kind));
  neap_bind_put_text(L, "from", row->from);
  neap_bind_put_text(L, "to", row->to);
  neap_bind_put_text(L, "what", neap_trace_label(row, text, sizeof text));
  if (row->header) neap_bind_put_text(L, "header", row->header->name);
  if (word) neap_bind_put_text(L, "type", word);
  neap_bind_put_number(L, "seqno", row->first);
  neap_bind_put_number(L, "last", row->last);
  neap_bind_put_number(L, "count", row->count);
  neap_bind_put_number(L, "bytes", row->bytes);
  neap_bind_put_text(L, "coordinator", row->creator);
  if (*row->creator) {
    push_number(L, (int64_t)row->view);
    lua_setfield(L, -2, "view");
  }
  neap_bind_put_text(L, "text", neap_trace_line(row, text, sizeof text));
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

/* What of a field can be shown at once; views and digests are for who has the packet. */
static bool push_field(
  lua_State *L, struct neap_stack *stack, const struct neap_field *field, const void *head)
{
  const void *at = (const char *)head + field->at;
  if (field->type == NEAP_FIELD_flag) {
    lua_pushboolean(L, *(const bool *)at);
  } else if (neap_field_is_number(field->type)) {
    push_number(L, neap_field_number(field, head));
  } else if (field->type >= NEAP_FIELD_addr && field->type <= NEAP_FIELD_ip_opt) {
    push_address(L, stack, at);
  } else if (field->type >= NEAP_FIELD_str && field->type <= NEAP_FIELD_bytes) {
    const struct neap_slice *slice = at;
    lua_pushlstring(L, slice->at ? (const char *)slice->at : "", slice->len);
  } else {
    return false;
  }
  return true;
}

static void push_header(lua_State *L, const struct neap_msg *m, const struct neap_slot *slot)
{
  const struct neap_header *header = slot->variants[*neap_slot_variant(slot, m)];
  const void *head = neap_slot_at(slot, m);
  bool whole = true;
  lua_newtable(L);
  neap_bind_put_text(L, "name", header->name);
  neap_bind_put_number(L, "protocol", header->protocol);
  lua_newtable(L); /* fields, and their names in order */
  lua_newtable(L);
  for (unsigned f = 0; f < slot->field_count; f++) {
    const struct neap_field *field = &slot->fields[f];
    if (!neap_field_present(field, head)) continue;
    lua_pushstring(L, field->name);
    lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
    if (push_field(L, m->stack, field, head))
      lua_setfield(L, -3, field->name);
    else
      whole = false;
  }
  lua_setfield(L, -3, "order");
  lua_setfield(L, -2, "fields");
  if (slot->type) {
    int64_t type = neap_field_number(&slot->fields[slot->type - 1u], head);
    const char *word = neap_header_type_name(header, type);
    if (word) neap_bind_put_text(L, "type_name", word);
  }
  lua_pushboolean(L, whole);
  lua_setfield(L, -2, "complete");
}

/* As it would travel, for who wants to decode it all. */
static void push_packet(lua_State *L, const struct neap_msg *m)
{
  size_t size = neap_packet_size(&m->stack->registry, m) + NEAP_PACKET_SINGLE_OVERHEAD;
  uint8_t *room = malloc(size);
  NEAP_ASSERT(room);
  struct neap_writer w = {.at = room, .end = room + size};
  neap_packet_write_single(
    &w, NEAP_VERSION, &m->stack->registry, m, m->to ? &m->to->addr : NULL, &m->from->addr);
  lua_pushlstring(L, (const char *)room, (size_t)(w.at - room));
  free(room);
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
  lua_pushboolean(L, neap_oob(m));
  lua_setfield(L, -2, "oob");
  lua_pushboolean(L, (m->marks & NEAP_INTERNAL) != 0);
  lua_setfield(L, -2, "internal");
  neap_bind_put_number(L, "seqno", m->receipts ? m->seqno : 0);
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
  luaL_checkstack(L, 16, "too deep");
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    push_message(L, m);
    lua_rawseti(L, -2, ++n);
  }
}

/* ---- filters ---- */

/* Rows of the table at `index`: { name, value, name, value, ... }.  The texts stay in the table. */
static uint32_t rows_of(lua_State *L, int index, struct neap_rule_term rows[NEAP_RULE_TERMS_MAX])
{
  uint32_t count = (uint32_t)lua_objlen(L, index) / 2;
  if (count > NEAP_RULE_TERMS_MAX)
    luaL_error(L, "a filter has at most %d rows", NEAP_RULE_TERMS_MAX);
  for (uint32_t i = 0; i < count; i++) {
    rows[i] = (struct neap_rule_term){0};
    lua_rawgeti(L, index, (int)(2 * i + 1));
    lua_rawgeti(L, index, (int)(2 * i + 2));
    rows[i].name = lua_tostring(L, -2);
    if (lua_type(L, -1) == LUA_TNUMBER)
      rows[i].number = lua_tonumber(L, -1);
    else
      rows[i].text = lua_tolstring(L, -1, &rows[i].len);
    lua_pop(L, 2);
  }
  return count;
}

/* Who knows the headers: all that are known anywhere, or those of the first stack here. */
static const struct neap_registry *registry_of(struct neap_world *world)
{
  if (!strcmp(world->class->name, "sim")) return neap_sim_registry(world);
  if (neap_list_empty(&world->stacks)) return NULL;
  return &NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link)->registry;
}

bool neap_bind_filter(lua_State *L, struct neap_world *world, int index, struct neap_filter *filter,
  char *why, size_t size)
{
  struct neap_rule_term rows[NEAP_RULE_TERMS_MAX];
  const struct neap_registry *registry = registry_of(world);
  uint32_t count = rows_of(L, index, rows), packets = (uint32_t)1 << NEAP_TRACE_SENT;
  if (!registry) {
    snprintf(why, size, "nobody is here yet");
    return false;
  }
  if (neap_filter_init(filter, registry, rows, count, why, size) < 0) return false;
  packets |= (uint32_t)1 << NEAP_TRACE_ARRIVED | (uint32_t)1 << NEAP_TRACE_LOST;
  bool simulated = !strcmp(world->class->name, "sim");
  if (simulated || !filter->has_rule || !(filter->kinds & packets)) return true;
  neap_filter_free(filter);
  snprintf(why, size, "packets are read in simulations only: say nothing of messages");
  return false;
}

/* ---- taps ---- */

/* core.tap_open(world, rows, most, nanoseconds, { beginnings that it hides }): its id, or nil and
 * why. */
static int tap_open(lua_State *L)
{
  struct neap_filter filter;
  char why[WHY] = "";
  struct neap_world *world = world_of(L);
  lua_Number time = luaL_checknumber(L, 4);
  if (!neap_bind_filter(L, world, 2, &filter, why, sizeof why)) return refused(L, why);
  uint32_t id = neap_tap_open(
    world, &filter, (uint32_t)luaL_checknumber(L, 3), time < 0 ? UINT64_MAX : (uint64_t)time);
  if (!id) {
    neap_filter_free(&filter);
    return refused(L, "there are too many traces: end some");
  }
  for (int h = 1; lua_istable(L, 5) && h <= (int)lua_objlen(L, 5); h++) {
    size_t len;
    lua_rawgeti(L, 5, h);
    const char *bytes = lua_tolstring(L, -1, &len);
    if (bytes && h <= NEAP_TAP_MAX_PREFIXES && len <= NEAP_TAP_PREFIX_SIZE)
      neap_tap_hide(neap_tap_of(world, id), bytes, len);
    lua_pop(L, 1);
  }
  lua_pushinteger(L, (lua_Integer)id);
  return 1;
}

/* core.tap_take(world, id): the rows since it was asked last, whether it has ended, how many were
 * suppressed so far; nothing when there is none. */
static int tap_take(lua_State *L)
{
  struct neap_world *world = world_of(L);
  struct neap_tap *tap = neap_tap_of(world, (uint32_t)luaL_checkinteger(L, 2));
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

static int tap_close(lua_State *L)
{
  neap_tap_close(world_of(L), (uint32_t)luaL_checkinteger(L, 2));
  return 0;
}

/* ---- the ring ---- */

/* core.trace_ring(world, rows): remembers so many moves from now on. */
static int trace_ring(lua_State *L)
{
  neap_trace_start(world_of(L), (uint32_t)luaL_checknumber(L, 2), true);
  return 0;
}

static bool sought(const struct neap_trace_entry *row, const char *from, const char *header,
  uint64_t first, uint64_t last)
{
  bool told = row->kind == NEAP_TRACE_UP || row->kind == NEAP_TRACE_DROPPED;
  return told && row->header && !strcmp(row->header->name, header) &&
         !strncmp(row->from, from, sizeof row->member - 1) && row->first <= last &&
         row->last >= first;
}

/* core.trace_find(world, from, header, first, last): rows of the ring in which messages of this
 * sender with seqnos from first to last rise or are dropped, oldest first. */
static int trace_find(lua_State *L)
{
  const struct neap_trace *trace = world_of(L)->trace;
  const char *from = luaL_checkstring(L, 2), *header = luaL_checkstring(L, 3);
  uint64_t first = (uint64_t)luaL_checknumber(L, 4), last = (uint64_t)luaL_checknumber(L, 5);
  uint64_t there = !trace ? 0 : trace->written < trace->size ? trace->written : trace->size;
  int n = 0;
  lua_newtable(L);
  for (uint64_t i = there ? trace->written - there : 0; there && i < trace->written; i++) {
    const struct neap_trace_entry *row = &trace->entries[i & (trace->size - 1)];
    if (!sought(row, from, header, first, last)) continue;
    neap_bind_push_trace_entry(L, row);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
}

const luaL_Reg neap_bind_trace_functions[] = {
  {"trace_ring", trace_ring},
  {"trace_find", trace_find},
  {"tap_open", tap_open},
  {"tap_take", tap_take},
  {"tap_close", tap_close},
  {NULL, NULL},
};
