/* Conversion of trace entries, messages and filters between C and Lua. */

#ifndef NEAP_BIND_TRACE_H
#define NEAP_BIND_TRACE_H

#include "bind/bind.h"
#include "debug/trace.h"

/* Pushes a trace entry as a table with the fields time, turn, member, layer, kind, from, to, label,
 * header, type, seqno, last, count, bytes, coordinator, view and text, as far as they apply. */
void neap_bind_push_trace_entry(lua_State *L, const struct neap_trace_entry *entry);

/* Pushes a list with a copy of each message: { from, to, body, oob, internal, seqno, bytes,
 * headers }. `bytes` is the encoded packet. Each header is { name, protocol, fields, order,
 * type_name, complete }; if `complete` is false, some fields must be decoded from `bytes`. */
void neap_bind_push_batch(lua_State *L, const struct neap_batch *batch);

/* These set field `name` of the table on top of the Lua stack, unless the value is "" or 0. */
void neap_bind_put_text(lua_State *L, const char *name, const char *text);
void neap_bind_put_number(lua_State *L, const char *name, uint64_t number);

/* Converts the Lua list { name, value, ... } at stack position `index` to the terms of a filter or
 * rule, and returns their number. They point into the list's strings. Raises if there are too
 * many. */
uint32_t neap_bind_read_terms(
  lua_State *L, int index, struct neap_rule_term terms[NEAP_RULE_TERMS_MAX]);

/* Builds a filter from the list { name, value, name, value, ... } at stack position `index`. The
 * caller owns the filter. Returns false with a message in `error` if a term is invalid, and raises
 * an error if there are too many terms. */
bool neap_bind_filter(lua_State *L, struct neap_world *world, int index, struct neap_filter *filter,
  char *error, size_t size);

#endif
