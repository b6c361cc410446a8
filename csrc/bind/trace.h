/* bind_trace: moves, messages and filters on their way between C and Lua. */

#ifndef NEAP_BIND_TRACE_H
#define NEAP_BIND_TRACE_H

#include "bind/bind.h"
#include "debug/trace.h"

/* Pushes a table; see lua/neap/debug/trace.lua and lua/neap/debug/breakpoint.lua for what is in it. */
void neap_bind_push_trace_entry(lua_State *L, const struct neap_trace_entry *row);
void neap_bind_push_batch(lua_State *L, const struct neap_batch *batch);

/* Sets a field of the table on top, unless it is empty or 0. */
void neap_bind_put_text(lua_State *L, const char *name, const char *text);
void neap_bind_put_number(lua_State *L, const char *name, uint64_t number);

/* Makes a filter of { name, value, name, value, ... } at `index`; false, and `why`. */
bool neap_bind_filter(lua_State *L, struct neap_world *world, int index, struct neap_filter *filter,
  char *why, size_t size);

#endif
