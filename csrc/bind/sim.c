/* Lua functions for the simulated network, fault injection and the packet log.
 *
 * Most wrap one function of sim/sim.h, which has the details. `world` must be a simulated world.
 * `from` and `to` are member names. */

#include "bind/trace.h"

#include "debug/coverage.h" /* For ffi.cdef. */
#include "base/alloc.h"
#include "core/send_ids.h" /* For ffi.cdef. */
#include "debug/oracle.h"
#include "sim/sim.h"

#include <string.h>

/* core.sim_set(world, name, value, from?, to?) -> true | nil, error
 * Changes a network setting, such as "loss", for one link or for all. */
static int sim_set(lua_State *L)
{
  char error[NEAP_BIND_ERROR_SIZE] = "";
  struct neap_sim_setting setting = {
    .from = luaL_optstring(L, 4, NULL),
    .to = luaL_optstring(L, 5, NULL),
    .name = luaL_checkstring(L, 2),
  };
  struct neap_world *world = neap_bind_check_world(L);
  if (lua_type(L, 3) == LUA_TNUMBER)
    setting.number = lua_tonumber(L, 3);
  else
    setting.text = luaL_checkstring(L, 3);
  if (neap_sim_set(world, &setting, error, sizeof error) < 0) return neap_bind_fail(L, error);
  lua_pushboolean(L, 1);
  return 1;
}

/* core.sim_get(world, name, from?, to?) -> string | nothing
 * Returns a network setting of one link, or the value for all links. Nothing if it is unknown. */
static int sim_get(lua_State *L)
{
  struct neap_value value;
  const char *name = luaL_checkstring(L, 2);
  const char *from = luaL_optstring(L, 3, NULL), *to = luaL_optstring(L, 4, NULL);
  char text[NEAP_BIND_ERROR_SIZE];
  if (!neap_sim_get(neap_bind_check_world(L), to ? from : NULL, to, name, &value)) return 0;
  for (const struct neap_attr *attr = neap_sim_attrs; attr->kind; attr++) {
    if (strcmp(attr->name, name) != 0) continue;
    lua_pushstring(L, neap_attr_text(attr, &value, text, sizeof text));
    return 1;
  }
  return 0;
}

/* core.sim_setting_names() -> string: returns the network settings, separated by spaces. */
static int sim_setting_names(lua_State *L)
{
  luaL_Buffer b;
  luaL_buffinit(L, &b);
  for (const struct neap_attr *attr = neap_sim_attrs; attr->kind; attr++) {
    luaL_addstring(&b, attr->name);
    luaL_addstring(&b, " ");
  }
  luaL_pushresult(&b);
  return 1;
}

/* core.sim_rule(world, action, { name, value, ... }) -> id | nil, error
 * Adds a fault rule. `action` is NEAP_RULE_DROP, _DELAY or _DUPLICATE. See debug/match.h. */
static int sim_rule(lua_State *L)
{
  struct neap_rule_term entries[NEAP_RULE_TERMS_MAX];
  char error[NEAP_BIND_ERROR_SIZE] = "";
  struct neap_world *world = neap_bind_check_world(L);
  lua_Integer action = luaL_checkinteger(L, 2);
  if (lua_objlen(L, 3) / 2 > NEAP_RULE_TERMS_MAX)
    return neap_bind_fail(L, "a rule may have at most 32 name=value terms");
  uint32_t count = neap_bind_read_terms(L, 3, entries);
  struct neap_sim_rule_spec rule = {(enum neap_rule_action)action, entries, count};
  uint32_t id = neap_sim_rule(world, &rule, error, sizeof error);
  if (!id) return neap_bind_fail(L, error);
  lua_pushinteger(L, (lua_Integer)id);
  return 1;
}

/* core.sim_hits(world, id) -> count
 * Returns how often a fault rule has fired, or -1 if the id is unknown. */
static int sim_hits(lua_State *L)
{
  lua_pushnumber(
    L, (lua_Number)neap_sim_rule_hits(neap_bind_check_world(L), (uint32_t)luaL_checkinteger(L, 2)));
  return 1;
}

/* core.sim_clear(world, id) -> boolean: removes a fault rule; false if the id is unknown. */
static int sim_clear(lua_State *L)
{
  lua_pushboolean(
    L, neap_sim_rule_clear(neap_bind_check_world(L), (uint32_t)luaL_checkinteger(L, 2)));
  return 1;
}

/* core.sim_partition(world, { member, group, member, group, ... })
 * Drops all packets between members with different group numbers. */
static int sim_partition(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  uint32_t count = (uint32_t)lua_objlen(L, 2) / 2;
  const char **names = neap_calloc(count + 1, sizeof *names);
  uint32_t *groups = neap_calloc(count + 1, sizeof *groups);
  for (uint32_t i = 0; i < count; i++) {
    lua_rawgeti(L, 2, (int)(2 * i + 1));
    lua_rawgeti(L, 2, (int)(2 * i + 2));
    names[i] = lua_tostring(L, -2); /* The table keeps the string alive. */
    groups[i] = (uint32_t)lua_tointeger(L, -1);
    lua_pop(L, 2);
  }
  neap_sim_partition(world, names, groups, count);
  free(names);
  free(groups);
  return 0;
}

/* core.sim_cut(world, from, to): drops all packets in one direction of a link. */
static int sim_cut(lua_State *L)
{
  neap_sim_cut(neap_bind_check_world(L), luaL_checkstring(L, 2), luaL_checkstring(L, 3));
  return 0;
}

/* core.sim_reset(world, from, to, silent) -> count: see neap_sim_reset(). */
static int sim_reset(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  lua_pushinteger(
    L, neap_sim_reset(world, luaL_checkstring(L, 2), luaL_checkstring(L, 3), lua_toboolean(L, 4)));
  return 1;
}

/* core.sim_inject(world, from, to?, bytes) -> address | nil, error
 * Sends a raw packet to one host or to all others, and returns its physical source address. */
static int sim_inject(lua_State *L)
{
  size_t len;
  char text[NEAP_ADDR_TEXT];
  const char *bytes = luaL_checklstring(L, 4, &len);
  if (len > NEAP_SLAB_BYTES)
    return neap_bind_fail(L, "cannot inject a packet of more than 65536 bytes");
  const char *from = luaL_checkstring(L, 2), *to = luaL_optstring(L, 3, NULL);
  struct neap_bind *bind = neap_bind_enter(L); /* The packet may reach a breakpoint's condition. */
  const struct neap_addr *source =
    neap_sim_inject(bind->world, from, to, (const uint8_t *)bytes, (uint32_t)len);
  neap_bind_leave(bind);
  lua_pushstring(L, neap_addr_text(source, text));
  return 1;
}

/* core.sim_held(world, index) -> from, to, plaintext | nothing
 * Describes a packet that a rule has held, where index 1 is the oldest. */
static int sim_held(lua_State *L)
{
  struct neap_sim_packet packet;
  uint32_t index = (uint32_t)luaL_checkinteger(L, 2) - 1;
  if (!neap_sim_held(neap_bind_check_world(L), index, &packet)) return 0;
  lua_pushstring(L, packet.from);
  lua_pushstring(L, packet.to);
  lua_pushlstring(L, (const char *)packet.at, packet.len);
  return 3;
}

/* core.sim_release(world, index): lets a held packet arrive. */
static int sim_release(lua_State *L)
{
  neap_sim_release(neap_bind_check_world(L), (uint32_t)luaL_checkinteger(L, 2) - 1);
  return 0;
}

/* core.sim_heal(world): restores all links blocked by core.sim_partition or core.sim_cut. */
static int sim_heal(lua_State *L)
{
  neap_sim_heal(neap_bind_check_world(L));
  return 0;
}

static int apply_to_member(lua_State *L, int (*action)(struct neap_world *, const char *))
{
  lua_pushinteger(L, action(neap_bind_check_world(L), luaL_checkstring(L, 2)));
  return 1;
}

/* core.sim_pause(world, member) -> code: suspends a member, like SIGSTOP. */
static int sim_pause(lua_State *L)
{
  return apply_to_member(L, neap_sim_pause);
}

/* core.sim_interface(world, member, down, filters_multicast, address) -> code
 * `address` is nil or a physical address, whose port is ignored. */
static int sim_interface(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  const char *name = luaL_checkstring(L, 2), *address = luaL_optstring(L, 5, NULL);
  struct neap_sim_interface interface = {
    .down = lua_toboolean(L, 3), .filters_multicast = lua_toboolean(L, 4)};
  bool valid = !address || neap_addr_parse(address, &interface.addr);
  lua_pushinteger(L, valid ? neap_sim_set_interface(world, name, &interface) : NEAP_ADDRESS);
  return 1;
}

/* core.sim_dns(world, name, records, delay) -> ok: defines a name. `delay` is in nanoseconds, or
 * nil if queries get no answer. */
static int sim_dns(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  struct neap_sim_dns dns = {luaL_checkstring(L, 3), UINT64_MAX};
  if (!lua_isnil(L, 4)) dns.delay = (uint64_t)luaL_checknumber(L, 4);
  lua_pushboolean(L, neap_sim_set_dns(world, luaL_checkstring(L, 2), &dns));
  return 1;
}

/* core.sim_write_file(world, path, content) -> ok: a nil content removes the file. */
static int sim_write_file(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  size_t len = 0;
  const char *path = luaL_checkstring(L, 2), *bytes = luaL_optlstring(L, 3, NULL, &len);
  struct neap_slice content = {(const uint8_t *)bytes, (uint32_t)len};
  lua_pushboolean(L, !neap_sim_write_file(world, path, content));
  return 1;
}

/* core.sim_files(world) -> the content of each file by its path */
static int sim_files(lua_State *L)
{
  const struct neap_file *file = neap_sim_files(neap_bind_check_world(L));
  lua_newtable(L);
  for (; file; file = file->next) {
    lua_pushlstring(L, file->bytes, file->len);
    lua_setfield(L, -2, file->name);
  }
  return 1;
}

/* core.sim_resume(world, member) -> code: resumes a paused member. */
static int sim_resume(lua_State *L)
{
  return apply_to_member(L, neap_sim_resume);
}

/* core.sim_kill(world, member, silent) -> code
 * Crashes a member. Needs neap_bind_enter(), because closing a stack calls its Lua layers. */
static int sim_kill(lua_State *L)
{
  const char *name = luaL_checkstring(L, 2);
  bool silent = lua_toboolean(L, 3);
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_sim_kill(bind->world, name, silent);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  return 1;
}

/* core.sim_disk_fault(world, member, fault): `fault` is an enum neap_disk_fault. */
static int sim_disk_fault(lua_State *L)
{
  neap_sim_disk_fault(neap_bind_check_world(L), luaL_checkstring(L, 2),
    (enum neap_disk_fault)luaL_checkinteger(L, 3));
  return 0;
}

/* core.sim_drift(world, member, rate): sets the rate of a member's clock. */
static int sim_drift(lua_State *L)
{
  neap_sim_drift(neap_bind_check_world(L), luaL_checkstring(L, 2), luaL_checknumber(L, 3));
  return 0;
}

/* core.sim_member_state(world, member) -> "paused" | "killed" | nothing
 * Returns nothing if the member is running or unknown. */
static int sim_member_state(lua_State *L)
{
  const struct neap_world *world = neap_bind_check_world(L);
  const char *name = luaL_checkstring(L, 2);
  if (!neap_sim_paused(world, name) && !neap_sim_killed(world, name)) return 0;
  lua_pushstring(L, neap_sim_paused(world, name) ? "paused" : "killed");
  return 1;
}

/* core.sim_is_cut(world, from, to) -> boolean: true if a cut or partition blocks the link. */
static int sim_is_cut(lua_State *L)
{
  const struct neap_world *world = neap_bind_check_world(L);
  lua_pushboolean(L, neap_sim_is_cut(world, luaL_checkstring(L, 2), luaL_checkstring(L, 3)));
  return 1;
}

/* core.sim_view(world, member, names) -> code, error
 * Makes `member` install a view of the members listed in `names`. Returns 0, or a negative code and
 * an error message. */
static int sim_view(lua_State *L)
{
  char error[NEAP_BIND_ERROR_SIZE] = "";
  const char *name = luaL_checkstring(L, 2);
  uint32_t count = (uint32_t)lua_objlen(L, 3);
  const char **members = lua_newuserdata(L, count * sizeof *members);
  for (uint32_t i = 0; i < count; i++) {
    lua_rawgeti(L, 3, (int)(i + 1));
    if (lua_type(L, -1) != LUA_TSTRING)
      return neap_bind_raise(L,
        lua_pushfstring(L, "inject_view: a name must be a string, got %s", luaL_typename(L, -1)));
    members[i] = lua_tostring(L, -1);
    lua_pop(L, 1);
  }
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_sim_inject_view(bind->world, name, members, count, error, sizeof error);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  lua_pushstring(L, error);
  return 2;
}

/* core.sim_hash(world) -> string
 * Returns a hash of all simulation events so far, as 16 hex digits, for checking
 * reproducibility. */
static int sim_hash(lua_State *L)
{
  char text[17];
  lua_pushstring(L, neap_sim_hash(neap_bind_check_world(L), text));
  return 1;
}

/* core.sim_pending(world) -> string: describes the work that keeps the world from being idle. */
static int sim_pending(lua_State *L)
{
  char text[4096];
  neap_sim_pending(neap_bind_check_world(L), text, sizeof text);
  lua_pushstring(L, text);
  return 1;
}

/* core.sim_violations(world) -> { { member, layer, text, time }, ... }
 * Lists the violations of guarantees, such as FIFO order, that checker layers have detected. */
static int sim_violations(lua_State *L)
{
  const struct neap_world *world = neap_bind_check_world(L);
  const struct neap_violation *violation;
  lua_newtable(L);
  for (unsigned i = 0; (violation = neap_oracle_violation(world, i)); i++) {
    lua_newtable(L);
    neap_bind_set_string(L, "member", violation->member);
    neap_bind_set_string(L, "layer", violation->layer);
    neap_bind_set_string(L, "text", violation->text);
    neap_bind_set_number(L, "time", violation->time);
    lua_rawseti(L, -2, (int)i + 1);
  }
  return 1;
}

/* core.sim_register_headers(world, headers)
 * Makes the headers of a Lua layer known to rules and the packet log. `headers` is a cdata array of
 * struct neap_header that must outlive the world. */
static int sim_register_headers(lua_State *L)
{
  neap_sim_register_headers(neap_bind_check_world(L), lua_topointer(L, 2));
  return 0;
}

/* core.sim_counts(world) -> { sent, arrived, duplicated, reordered, delayed, lost }
 * Returns the packet counters. `lost` maps each cause of loss to a count. */
static int sim_counts(lua_State *L)
{
  const struct neap_sim_counts *counts = neap_sim_counts(neap_bind_check_world(L));
  lua_newtable(L);
  neap_bind_set_number(L, "sent", counts->sent);
  neap_bind_set_number(L, "arrived", counts->arrived);
  neap_bind_set_number(L, "duplicated", counts->duplicated);
  neap_bind_set_number(L, "reordered", counts->reordered);
  neap_bind_set_number(L, "delayed", counts->delayed);
  neap_bind_set_number(L, "fragmented", counts->fragmented);
  lua_newtable(L);
  for (unsigned i = 1; i < NEAP_LOST_COUNT; i++) {
    if (i == NEAP_LOST_HELD) continue;
    neap_bind_set_number(L, neap_lost_text(i), counts->lost[i]);
  }
  lua_setfield(L, -2, "lost");
  return 1;
}

/* core.sim_log(world, index) -> packet | nothing
 * Returns an entry of the packet log, where index 1 is the oldest:
 *   sent, arrives          times; `arrives` is nil if the packet was lost
 *   lost                   the cause of the loss, or nil
 *   from, to               member names
 *   bytes, text            the encoded packet and a description of it
 *   plaintext              the same bytes, decrypted if they are a sealed packet
 *   background, multicast  booleans
 *   duplicate              true for a copy made by the network
 *   modified               true if a rule split messages off the original packet */
static int sim_log(lua_State *L)
{
  struct neap_sim_packet packet;
  struct neap_world *world = neap_bind_check_world(L);
  char text[4096];
  if (!neap_sim_log(world, (uint32_t)luaL_checkinteger(L, 2) - 1, &packet)) return 0;
  lua_newtable(L);
  neap_bind_set_number(L, "sent", packet.sent);
  if (!packet.lost)
    neap_bind_set_number(L, "arrives", packet.arrives);
  else
    neap_bind_set_string(L, "lost", neap_lost_text(packet.lost));
  neap_bind_set_string(L, "from", packet.from);
  neap_bind_set_string(L, "to", packet.to);
  lua_pushlstring(L, (const char *)packet.at, packet.len);
  lua_setfield(L, -2, "bytes");
  struct neap_slice plain = neap_sim_plaintext(world, (struct neap_slice){packet.at, packet.len});
  lua_pushlstring(L, (const char *)plain.at, plain.len);
  lua_setfield(L, -2, "plaintext");
  neap_bind_set_string(
    L, "text", neap_sim_describe(world, packet.at, packet.len, text, sizeof text));
  neap_bind_set_boolean(L, "background", packet.background);
  neap_bind_set_boolean(L, "duplicate", packet.duplicate);
  neap_bind_set_boolean(L, "modified", packet.modified);
  neap_bind_set_boolean(L, "multicast", packet.multicast);
  return 1;
}

/* core.sim_summarize(world, bytes) -> code, result
 * Describes each message of a packet; see neap_sim_summarize() and neap_bind_push_result(). */
static int sim_summarize(lua_State *L)
{
  struct neap_world *world = neap_bind_check_world(L);
  struct neap_result result = {0};
  size_t len;
  const char *bytes = luaL_checklstring(L, 2, &len);
  neap_sim_summarize(world, (const uint8_t *)bytes, (uint32_t)len, &result);
  return neap_bind_push_result(L, 0, &result);
}

/* core.sim_log_count(world) -> count: returns the number of packets in the log. */
static int sim_log_count(lua_State *L)
{
  lua_pushinteger(L, (lua_Integer)neap_sim_log_count(neap_bind_check_world(L)));
  return 1;
}

/* core.sim_log_start(world, capacity): clears and resizes the packet log; 0 disables it. */
static int sim_log_start(lua_State *L)
{
  neap_sim_log_start(neap_bind_check_world(L), (uint32_t)luaL_checkinteger(L, 2));
  return 0;
}

const luaL_Reg neap_bind_sim_functions[] = {
  {"sim_set", sim_set},
  {"sim_get", sim_get},
  {"sim_setting_names", sim_setting_names},
  {"sim_rule", sim_rule},
  {"sim_hits", sim_hits},
  {"sim_clear", sim_clear},
  {"sim_partition", sim_partition},
  {"sim_cut", sim_cut},
  {"sim_reset", sim_reset},
  {"sim_heal", sim_heal},
  {"sim_inject", sim_inject},
  {"sim_held", sim_held},
  {"sim_release", sim_release},
  {"sim_pause", sim_pause},
  {"sim_interface", sim_interface},
  {"sim_dns", sim_dns},
  {"sim_write_file", sim_write_file},
  {"sim_files", sim_files},
  {"sim_resume", sim_resume},
  {"sim_kill", sim_kill},
  {"sim_disk_fault", sim_disk_fault},
  {"sim_drift", sim_drift},
  {"sim_member_state", sim_member_state},
  {"sim_is_cut", sim_is_cut},
  {"sim_view", sim_view},
  {"sim_hash", sim_hash},
  {"sim_pending", sim_pending},
  {"sim_violations", sim_violations},
  {"sim_register_headers", sim_register_headers},
  {"sim_counts", sim_counts},
  {"sim_log", sim_log},
  {"sim_summarize", sim_summarize},
  {"sim_log_count", sim_log_count},
  {"sim_log_start", sim_log_start},
  {NULL, NULL},
};
