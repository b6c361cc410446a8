/* Generates the declarations for ffi.cdef from the compiler's struct layouts.
 *
 * The table below lists only the fields that Lua uses, in declaration order. Offsets and sizes come
 * from offsetof and sizeof, and the gaps are emitted as padding. The other fields of a struct can
 * therefore change freely. spec/lua/base/cdef_spec.lua verifies the result. */

#include "bind/bind.h"
#include "schema/items.h"

#include "config/reconfig.h"
#include "debug/breakpoint.h"
#include "debug/packet_buffer.h"
#include "real/real.h"
#include "schema/protocols.h"
#include "sim/sim.h"
#include "wire/object.h"
#include "wire/packet.h"
#include "wire/sealed.h"

#include <string.h>

/* One row of the `layouts` table. Each C struct that Lua accesses has one row for the struct
 * itself, followed by one row per exposed field. */
struct layout {
  /* The struct's name if this table row describes a whole struct; NULL if it describes a field. */
  const char *name;
  /* The field's C declaration for ffi.cdef, such as "uint32_t len". NULL for a whole struct. */
  const char *field;
  size_t at, size;
};

/* clang-format off */
#define BEGIN(type) {#type, NULL, 0, sizeof(struct type)},
#define FIELD(type, member, text)                                                                  \
  {NULL, text, offsetof(struct type, member), sizeof(((struct type *)0)->member)},

#define FLEXIBLE(type, member, text) {NULL, text, offsetof(struct type, member), 0},

static const struct layout layouts[] = {
  BEGIN(neap_slice)
  FIELD(neap_slice, at, "const char *at")
  FIELD(neap_slice, len, "uint32_t len")

  BEGIN(neap_seq2)
  FIELD(neap_seq2, a, "uint64_t a")
  FIELD(neap_seq2, b, "uint64_t b")

  BEGIN(neap_addr)
  FIELD(neap_addr, kind, "uint8_t kind")
  FIELD(neap_addr, size, "uint8_t size")
  FIELD(neap_addr, port, "uint16_t port")
  FIELD(neap_addr, words, "uint64_t words[2]")

  BEGIN(neap_peer)
  FIELD(neap_peer, addr, "struct neap_addr addr")
  FIELD(neap_peer, name, "char name[64]")
  FIELD(neap_peer, slot, "uint32_t slot")
  FIELD(neap_peer, refs, "uint32_t refs")
  FIELD(neap_peer, generation, "uint8_t generation")
  FIELD(neap_peer, self, "bool self")

  BEGIN(neap_msg)
  FIELD(neap_msg, next, "struct neap_msg *next")
  FIELD(neap_msg, present, "uint64_t present")
  FIELD(neap_msg, from, "struct neap_peer *from")
  FIELD(neap_msg, to, "struct neap_peer *to")
  FIELD(neap_msg, body, "const char *body")
  FIELD(neap_msg, len, "uint32_t len")
  FIELD(neap_msg, seqno, "uint64_t seqno")
  FIELD(neap_msg, request_id, "uint32_t request_id")
  FIELD(neap_msg, flags, "uint16_t flags")
  FIELD(neap_msg, marks, "uint16_t marks")
  FIELD(neap_msg, type, "uint8_t type")
  FIELD(neap_msg, charge_count, "uint8_t charge_count")

  BEGIN(neap_box)
  FIELD(neap_box, m, "struct neap_msg *m")
  FIELD(neap_box, index, "double index")
  FIELD(neap_box, arrival, "double arrival")
  FIELD(neap_box, owner, "double owner")

  BEGIN(neap_batch)
  FIELD(neap_batch, first, "struct neap_msg *first")
  FIELD(neap_batch, last, "struct neap_msg *last")
  FIELD(neap_batch, count, "uint32_t count")
  FIELD(neap_batch, bytes, "uint32_t bytes")
  FIELD(neap_batch, hdr_mask, "uint64_t hdr_mask")
  FIELD(neap_batch, mixed, "bool mixed")

  BEGIN(neap_in_flight)
  FIELD(neap_in_flight, batch, "struct neap_batch batch")
  FIELD(neap_in_flight, taken_at, "uint64_t taken_at")

  BEGIN(neap_view_part)
  FIELD(neap_view_part, members, "struct neap_peer **members")
  FIELD(neap_view_part, count, "uint32_t count")

  BEGIN(neap_view)
  FIELD(neap_view, count, "uint32_t count")
  FIELD(neap_view, number, "uint64_t number")
  FIELD(neap_view, creator, "struct neap_addr creator")
  FIELD(neap_view, members, "struct neap_peer **members")
  FIELD(neap_view, joined, "struct neap_peer **joined")
  FIELD(neap_view, left, "struct neap_peer **left")
  FIELD(neap_view, joined_count, "uint32_t joined_count")
  FIELD(neap_view, left_count, "uint32_t left_count")
  FIELD(neap_view, transitional, "struct neap_peer **transitional")
  FIELD(neap_view, transitional_count, "uint32_t transitional_count")
  FIELD(neap_view, merged, "bool merged")
  FIELD(neap_view, parts, "struct neap_view_part *parts")
  FIELD(neap_view, reunited, "struct neap_peer **reunited")
  FIELD(neap_view, part_count, "uint32_t part_count")
  FIELD(neap_view, reunited_count, "uint32_t reunited_count")

  BEGIN(neap_digest_entry)
  FIELD(neap_digest_entry, peer, "struct neap_peer *peer")
  FIELD(neap_digest_entry, delivered, "uint64_t delivered")
  FIELD(neap_digest_entry, received, "uint64_t received")

  BEGIN(neap_digest)
  FIELD(neap_digest, count, "uint32_t count")
  FLEXIBLE(neap_digest, entries, "struct neap_digest_entry entries[0]")

  BEGIN(neap_receipts)
  FIELD(neap_receipts, applied, "uint64_t applied")

  BEGIN(neap_byte_counter)
  FIELD(neap_byte_counter, bytes, "uint64_t bytes")

  BEGIN(neap_member_info)
  FIELD(neap_member_info, peer, "struct neap_peer *peer")
  FIELD(neap_member_info, physical_addr, "struct neap_addr physical_addr")
  FIELD(neap_member_info, view_size, "uint32_t view_size")
  FIELD(neap_member_info, has_joined, "bool has_joined")
  FIELD(neap_member_info, is_coordinator, "bool is_coordinator")
  FIELD(neap_member_info, left, "bool left")
  FIELD(neap_member_info, split, "bool split")
  FIELD(neap_member_info, ignored_ack_on, "bool ignored_ack_on")
  FIELD(neap_member_info, is_exact, "bool is_exact")
  FIELD(neap_member_info, seqno, "uint64_t seqno")
  FIELD(neap_member_info, stalled_for, "uint64_t stalled_for")

  BEGIN(neap_member_list)
  FIELD(neap_member_list, count, "uint32_t count")
  FLEXIBLE(neap_member_list, entries, "struct neap_member_info entries[0]")

  BEGIN(neap_inbox)
  FIELD(neap_inbox, peer, "struct neap_peer *peer")
  FIELD(neap_inbox, first, "struct neap_msg *first")
  FIELD(neap_inbox, count, "uint32_t count")
  FIELD(neap_inbox, deliverable, "uint32_t deliverable")

  BEGIN(neap_delivery)
  FIELD(neap_delivery, event, "struct neap_event *event")
  FIELD(neap_delivery, inbox, "struct neap_inbox *inbox")
  FIELD(neap_delivery, count, "uint32_t count")
  FIELD(neap_delivery, number, "uint64_t number")

  BEGIN(neap_state_args)
  FIELD(neap_state_args, request_id, "uint32_t request_id")
  FIELD(neap_state_args, data, "const char *data")
  FIELD(neap_state_args, len, "uint32_t len")
  FIELD(neap_state_args, consumed_bytes, "uint64_t consumed_bytes")

  BEGIN(neap_send)
  FIELD(neap_send, to, "struct neap_peer *to")
  FIELD(neap_send, body, "const char *body")
  FIELD(neap_send, len, "uint32_t len")
  FIELD(neap_send, null_body, "bool null_body")
  FIELD(neap_send, flags, "unsigned flags")
  FIELD(neap_send, no_loopback, "bool no_loopback")
  FIELD(neap_send, is_rpc, "bool is_rpc")
  FIELD(neap_send, rsvp, "bool rsvp")
  FIELD(neap_send, ack_on, "uint8_t ack_on")
  FIELD(neap_send, timeout, "uint64_t timeout")

  BEGIN(neap_stack)
  FIELD(neap_stack, world, "struct neap_world *world")
  FIELD(neap_stack, count, "uint32_t count")
  FIELD(neap_stack, self, "struct neap_peer *self")
  FIELD(neap_stack, view, "struct neap_view *view")
  FIELD(neap_stack, backlog, "uint64_t backlog")
  FIELD(neap_stack, msgs_in_use, "uint32_t msgs_in_use")
  FIELD(neap_stack, paused, "bool paused")
  FIELD(neap_stack, max_body, "uint64_t max_body")

  BEGIN(neap_journal)
  FIELD(neap_journal, written, "uint64_t written")

  BEGIN(neap_channel)
  FIELD(neap_channel, stack, "struct neap_stack *stack")
  FIELD(neap_channel, state, "uint8_t state")
  FIELD(neap_channel, name, "char name[64]")
  FIELD(neap_channel, cluster, "char cluster[64]")
  FIELD(neap_channel, journal, "struct neap_journal journal")
  FIELD(neap_channel, deferred, "struct neap_delivery *deferred")
  FIELD(neap_channel, deferred_total, "uint64_t deferred_total")
  FIELD(neap_channel, last_was_ordered, "bool last_was_ordered")
  FIELD(neap_channel, suspended, "bool suspended")
  FIELD(neap_channel, rx_bytes, "uint64_t rx_bytes")
  FIELD(neap_channel, rx_limit, "uint64_t rx_limit")
  FIELD(neap_channel, is_blocked, "bool is_blocked")
  FIELD(neap_channel, stack_is_ordered, "bool stack_is_ordered")
  FIELD(neap_channel, is_total, "bool is_total")
  FIELD(neap_channel, id, "uint32_t id")

  BEGIN(neap_world)
  FIELD(neap_world, now, "uint64_t now")
  FIELD(neap_world, turn, "uint64_t turn")
  FIELD(neap_world, seed, "uint64_t seed")
  FIELD(neap_world, checking, "bool checking")
  FIELD(neap_world, direct, "bool direct")
  FIELD(neap_world, hidden_layers, "const char *hidden_layers")
  FIELD(neap_world, slab_count, "uint32_t slab_count")
  FIELD(neap_world, slabs_in_use, "uint32_t slabs_in_use")

  BEGIN(neap_value)
  FIELD(neap_value, type, "uint8_t type")
  FIELD(neap_value, number, "uint64_t number")
  FIELD(neap_value, real, "double real")
  FIELD(neap_value, text, "const char *text")

  BEGIN(neap_reading)
  FIELD(neap_reading, kind, "uint8_t kind")
  FIELD(neap_reading, type, "uint8_t type")
  FIELD(neap_reading, live, "uint8_t live")
  FIELD(neap_reading, unit, "uint8_t unit")
  FIELD(neap_reading, number, "uint64_t number")
  FIELD(neap_reading, real, "double real")
  FIELD(neap_reading, text, "char text[256]")

  BEGIN(neap_attr)
  FIELD(neap_attr, kind, "uint8_t kind")
  FIELD(neap_attr, name, "const char *name")
  FIELD(neap_attr, at, "uint16_t at")
  FIELD(neap_attr, unit, "const char *unit")
  FIELD(neap_attr, value, "uint64_t value")
  FIELD(neap_attr, min, "uint64_t min")
  FIELD(neap_attr, max, "uint64_t max")
  FIELD(neap_attr, type, "uint8_t type")
  FIELD(neap_attr, live, "uint8_t live")
  FIELD(neap_attr, visibility, "uint8_t visibility")
  FIELD(neap_attr, choices, "const char *choices")
  FIELD(neap_attr, words, "const char *words")
  FIELD(neap_attr, text, "const char *text")
  FIELD(neap_attr, doc, "const char *doc")
  FIELD(neap_attr, or_zero, "bool or_zero")

  BEGIN(neap_change)
  FIELD(neap_change, layer, "struct neap_layer *layer")
  FIELD(neap_change, attr, "const struct neap_attr *attr")
  FIELD(neap_change, value, "struct neap_value value")
  FIELD(neap_change, is_local, "bool is_local")

  BEGIN(neap_set)
  FIELD(neap_set, changes, "const struct neap_change *changes")
  FIELD(neap_set, count, "unsigned count")
  FIELD(neap_set, undo, "bool undo")
  FIELD(neap_set, timeout, "uint64_t timeout")

  BEGIN(neap_journal_entry)
  FIELD(neap_journal_entry, set, "uint64_t set")
  FIELD(neap_journal_entry, time, "uint64_t time")
  FIELD(neap_journal_entry, epoch, "uint64_t epoch")
  FIELD(neap_journal_entry, by, "const char *by")
  FIELD(neap_journal_entry, layer, "const char *layer")
  FIELD(neap_journal_entry, attr, "const char *attr")
  FIELD(neap_journal_entry, from, "const char *from")
  FIELD(neap_journal_entry, to, "const char *to")
  FIELD(neap_journal_entry, edit, "const struct neap_stack_edit *edit")
  FIELD(neap_journal_entry, inverse, "const struct neap_stack_edit *inverse")
  FIELD(neap_journal_entry, live, "uint8_t live")
  FIELD(neap_journal_entry, mine, "bool mine")
  FIELD(neap_journal_entry, was_local, "bool was_local")
  FIELD(neap_journal_entry, undo, "bool undo")
  FIELD(neap_journal_entry, undone, "bool undone")

  BEGIN(neap_setting)
  FIELD(neap_setting, attr, "const char *attr")
  FIELD(neap_setting, text, "const char *text")
  FIELD(neap_setting, number, "double number")
  FIELD(neap_setting, is_number, "bool is_number")
  FIELD(neap_setting, line, "uint32_t line")

  BEGIN(neap_layer_spec)
  FIELD(neap_layer_spec, class, "const struct neap_class *class")
  FIELD(neap_layer_spec, as, "const char *as")
  FIELD(neap_layer_spec, line, "uint32_t line")
  FIELD(neap_layer_spec, settings, "const struct neap_setting *settings")
  FIELD(neap_layer_spec, setting_count, "uint32_t setting_count")

  BEGIN(neap_stack_edit)
  FIELD(neap_stack_edit, op, "int op")
  FIELD(neap_stack_edit, target, "const char *target")
  FIELD(neap_stack_edit, below, "bool below")
  FIELD(neap_stack_edit, layer, "struct neap_layer_spec layer")

  BEGIN(neap_stack_spec)
  FIELD(neap_stack_spec, name, "const char *name")
  FIELD(neap_stack_spec, file, "const char *file")
  FIELD(neap_stack_spec, layers, "const struct neap_layer_spec *layers")
  FIELD(neap_stack_spec, count, "uint32_t count")
  FIELD(neap_stack_spec, partial, "bool partial")

  BEGIN(neap_field)
  FIELD(neap_field, name, "const char *name")
  FIELD(neap_field, doc, "const char *doc")
  FIELD(neap_field, at, "uint16_t at")
  FIELD(neap_field, type, "uint8_t type")
  FIELD(neap_field, when_size, "uint8_t when_size")
  FIELD(neap_field, when_at, "uint16_t when_at")
  FIELD(neap_field, when_mask, "uint32_t when_mask")
  FIELD(neap_field, of, "const char *of")

  BEGIN(neap_header)
  FIELD(neap_header, name, "const char *name")
  FIELD(neap_header, protocol, "uint16_t protocol")
  FIELD(neap_header, class, "uint16_t class")
  FIELD(neap_header, size, "uint16_t size")
  FIELD(neap_header, doc, "const char *doc")
  FIELD(neap_header, dynamic_fields, "const struct neap_field *dynamic_fields")
  FIELD(neap_header, dynamic_count, "unsigned dynamic_count")
  FIELD(neap_header, label, "const char *label")

  BEGIN(neap_op)
  FIELD(neap_op, name, "const char *name")
  FIELD(neap_op, doc, "const char *doc")
  FIELD(neap_op, run, "void *run")

  BEGIN(neap_constraint)
  FIELD(neap_constraint, lower, "const char *lower")
  FIELD(neap_constraint, upper, "const char *upper")
  FIELD(neap_constraint, reason, "const char *reason")

  BEGIN(neap_class)
  FIELD(neap_class, name, "const char *name")
  FIELD(neap_class, doc, "const char *doc")
  FIELD(neap_class, requires, "const char *requires")
  FIELD(neap_class, requires_above, "const char *requires_above")
  FIELD(neap_class, conflicts, "const char *conflicts")
  FIELD(neap_class, provides, "const char *provides")
  FIELD(neap_class, breaks, "const char *breaks")
  FIELD(neap_class, abi, "uint32_t abi")
  FIELD(neap_class, size, "size_t size")
  FIELD(neap_class, peer_size, "size_t peer_size")
  FIELD(neap_class, peer_gone, "void *peer_gone")
  FIELD(neap_class, headers, "const struct neap_header *headers")
  FIELD(neap_class, attrs, "const struct neap_attr *attrs")
  FIELD(neap_class, constraints, "const struct neap_constraint *constraints")
  FIELD(neap_class, ops, "const struct neap_op *ops")
  FIELD(neap_class, readonly, "const char *readonly")
  FIELD(neap_class, open, "void *open")
  FIELD(neap_class, down, "void *down")
  FIELD(neap_class, up, "void *up")
  FIELD(neap_class, event, "void *event")
  FIELD(neap_class, prepare_op, "void *prepare_op")
  FIELD(neap_class, end_turn, "void *end_turn")
  FIELD(neap_class, validate, "void *validate")
  FIELD(neap_class, changed, "void *changed")
  FIELD(neap_class, removing, "void *removing")
  FIELD(neap_class, close, "void *close")
  FIELD(neap_class, check, "void *check")
  FIELD(neap_class, bypass, "uint8_t bypass")

  BEGIN(neap_layer)
  FIELD(neap_layer, class, "const struct neap_class *class")
  FIELD(neap_layer, stack, "struct neap_stack *stack")
  FIELD(neap_layer, name, "const char *name")
  FIELD(neap_layer, view, "struct neap_view *view")
  FIELD(neap_layer, position, "uint8_t position")
  FIELD(neap_layer, slots, "uint8_t slots[6]")
  FIELD(neap_layer, at, "uint32_t at[6]")

  BEGIN(neap_event)
  FIELD(neap_event, kind, "uint16_t kind")
  FIELD(neap_event, query, "bool query")
  FIELD(neap_event, answered, "bool answered")
  FIELD(neap_event, unhandled, "bool unhandled")
  FIELD(neap_event, origin, "struct neap_layer *origin")
  FIELD(neap_event, payload, "uint8_t payload[368]")

  BEGIN(neap_event_field)
  FIELD(neap_event_field, name, "const char *name")
  FIELD(neap_event_field, type, "uint8_t type")
  FIELD(neap_event_field, offset, "uint16_t offset")
  FIELD(neap_event_field, doc, "const char *doc")
  FIELD(neap_event_field, optional, "bool optional")
  FIELD(neap_event_field, is_key, "bool is_key")
  FIELD(neap_event_field, is_result, "bool is_result")

  BEGIN(neap_event_def)
  FIELD(neap_event_def, name, "const char *name")
  FIELD(neap_event_def, flags, "unsigned flags")
  FIELD(neap_event_def, doc, "const char *doc")
  FIELD(neap_event_def, fields, "const struct neap_event_field *fields")

  BEGIN(neap_timer)
  FIELD(neap_timer, at, "uint64_t at")
  FIELD(neap_timer, armed, "bool armed")

  BEGIN(neap_bind_layer)
  FIELD(neap_bind_layer, layer, "struct neap_layer layer")
  FIELD(neap_bind_layer, up, "int up")
  FIELD(neap_bind_layer, down, "int down")
  FIELD(neap_bind_layer, call, "int call")
  FIELD(neap_bind_layer, failed, "bool failed")
  FIELD(neap_bind_layer, is_builtin, "bool is_builtin")
  FIELD(neap_bind_layer, number, "uint32_t number")
  FIELD(neap_bind_layer, in, "struct neap_batch batch")
  FIELD(neap_bind_layer, at, "struct neap_msg *at")
  FIELD(neap_bind_layer, detached_before, "struct neap_msg *detached_before")
  FIELD(neap_bind_layer, up_run, "uint32_t up_run")
  FIELD(neap_bind_layer, down_run, "uint32_t down_run")
  FIELD(neap_bind_layer, out_up, "struct neap_batch out_up")
  FIELD(neap_bind_layer, out_down, "struct neap_batch out_down")
  FIELD(neap_bind_layer, discarded, "struct neap_batch discarded")
  FIELD(neap_bind_layer, event, "struct neap_event *event")
  FIELD(neap_bind_layer, event_up, "bool event_up")
  FIELD(neap_bind_layer, peer, "struct neap_peer *peer")
  FIELD(neap_bind_layer, value, "const struct neap_value *value")
  FIELD(neap_bind_layer, values,
    "union { uint64_t number; double real; char *text; bool flag; } values[32]")
};
/* clang-format on */

_Static_assert(NEAP_NAME_MAX == 64 && NEAP_EVENT_MAX_PAYLOAD == 368 && NEAP_LAYER_HEADERS == 6 &&
                 NEAP_BIND_ATTRS == 32,
  "update the array sizes in the FFI declarations above");

#define X(result, name, arguments) #result " " #name " " #arguments ";\n"
static const char bindings[] = NEAP_BINDINGS(X);
#undef X
#define X(result, name, arguments) #result " neap_bind_layer_" #name " " #arguments ";\n"
static const char layer_functions[] = NEAP_BIND_LAYER_FUNCTIONS(X);
#undef X

static const struct {
  const char *name;
  int value;
} constants[] = {
#define CONSTANT(name) {#name, name},
#include "bind/constants.def"
#undef CONSTANT
};

static const struct {
  const char *name, *ctype;
} field_types[] = {
#define X(name, ctype) {#name, #ctype},
  NEAP_FIELD_TYPES(X)
#undef X
};

/* Returns the name of an enum neap_field_type, as written in header declarations. */
const char *neap_bind_field_type_name(unsigned type)
{
  return field_types[type].name;
}

/* Returns the C type that stores a field of the given enum neap_field_type. */
const char *neap_bind_field_ctype(unsigned type)
{
  return field_types[type].ctype;
}

static void pad(luaL_Buffer *b, size_t from, size_t to)
{
  char text[64];
  if (to == from) return;
  snprintf(text, sizeof text, "  char pad_%zu[%zu];\n", from, to - from);
  luaL_addstring(b, text);
}

int neap_bind_cdef(lua_State *L)
{
  const size_t count = sizeof layouts / sizeof *layouts;
  luaL_Buffer b;
  luaL_buffinit(L, &b);
  for (size_t i = 0; i < count;) {
    const struct layout *type = &layouts[i++];
    size_t at = 0;
    luaL_addstring(&b, "struct ");
    luaL_addstring(&b, type->name);
    luaL_addstring(&b, " {\n");
    for (; i < count && !layouts[i].name; i++) {
      NEAP_ASSERT(layouts[i].at >= at); /* Fields must be listed in declaration order. */
      pad(&b, at, layouts[i].at);
      luaL_addstring(&b, "  ");
      luaL_addstring(&b, layouts[i].field);
      luaL_addstring(&b, ";\n");
      at = layouts[i].at + layouts[i].size;
    }
    pad(&b, at, type->size);
    luaL_addstring(&b, "};\n");
  }
  for (size_t i = 0; i < sizeof constants / sizeof *constants; i++) {
    lua_pushfstring(L, "static const int %s = %d;\n", constants[i].name, constants[i].value);
    luaL_addvalue(&b);
  }
  luaL_addstring(&b, bindings);
  luaL_addstring(&b, layer_functions);
  luaL_pushresult(&b);
  return 1;
}

int neap_bind_struct_layouts(lua_State *L)
{
  const char *name = "";
  int n = 0;
  lua_newtable(L);
  for (size_t i = 0; i < sizeof layouts / sizeof *layouts; i++) {
    if (layouts[i].name) name = layouts[i].name;
    lua_pushstring(L, name);
    lua_rawseti(L, -2, ++n);
    lua_pushstring(L, layouts[i].name ? "" : layouts[i].field);
    lua_rawseti(L, -2, ++n);
    lua_pushinteger(L, (lua_Integer)layouts[i].at);
    lua_rawseti(L, -2, ++n);
    lua_pushinteger(L, (lua_Integer)layouts[i].size);
    lua_rawseti(L, -2, ++n);
  }
  return 1;
}
