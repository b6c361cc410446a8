/* Lua functions that create and run worlds, and that open, configure and close channels.
 *
 * A world owns its channels, which Lua identifies by an integer id. When a world is closed or
 * garbage collected, its channels are closed without leaving their groups. */

#include "bind/bind.h"

#include "base/alloc.h"
#include "debug/capture.h" /* For the FFI declarations. */
#include "core/byte_map.h" /* For the FFI declarations. */
#include "core/guarantee.h"
#include "core/signature.h"

#include "config/reconfig.h"
#include "config/spec.h"
#include "layers/builtin.h"
#include "real/real.h"
#include "sim/sim.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <unistd.h>
#include <math.h>

/* ---- Channels ---- */

/* Frees the messages that unfinished application callbacks of `channel` still own. NULL selects all
 * channels. */
static void free_in_flight(struct neap_bind *bind, struct neap_channel *channel)
{
  neap_list_each (struct neap_in_flight, in_flight, &bind->in_flight) {
    if (channel && in_flight->channel != channel) continue;
    neap_batch_free(&in_flight->batch);
    neap_link_remove(&in_flight->link);
    free(in_flight);
  }
}

static void channel_free(struct neap_bind *bind, struct neap_bind_channel *c)
{
  struct neap_bind_channel **at = &bind->channels;
  while (*at != c) at = &(*at)->next;
  *at = c->next;
  free_in_flight(bind, c->channel);
  if (c->view) neap_channel_free_event(c->view);
  neap_channel_free(c->channel);
  free(c);
}

/* core.open(world, spec, cluster, name, metadata?) -> pointer, channel_id | nil, error
 * Opens a channel. `spec` is a cdata struct neap_stack_spec. `pointer` is the struct neap_channel,
 * which is valid until core.free. */
static int channel_open(lua_State *L)
{
  const struct neap_stack_spec *spec = lua_topointer(L, 2);
  const char *cluster = luaL_checkstring(L, 3), *name = luaL_checkstring(L, 4);
  size_t len;
  const char *bytes = luaL_optlstring(L, 5, "", &len);
  struct neap_slice metadata = {(const uint8_t *)bytes, (uint32_t)len};
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_error err = {""};
  struct neap_channel *channel =
    neap_channel_open(bind->world, spec, cluster, name, metadata, &err);
  neap_bind_leave(bind);
  if (!channel) return neap_bind_fail(L, err.text);
  struct neap_bind_channel *c = neap_calloc(1, sizeof *c);
  c->channel = channel;
  c->next = bind->channels;
  bind->channels = c;
  channel->host = c;
  channel->id = ++bind->last_id;
  lua_pushlightuserdata(L, channel);
  lua_pushinteger(L, (lua_Integer)channel->id);
  return 2;
}

/* core.leave(world, channel_id, timeout?): see neap_channel_begin_leave. */
static int channel_leave(lua_State *L)
{
  uint64_t timeout = lua_isnoneornil(L, 3) ? NEAP_TIMEOUT_DEFAULT : (uint64_t)lua_tonumber(L, 3);
  struct neap_bind *bind = neap_bind_enter(L);
  neap_channel_begin_leave(neap_bind_check_channel(bind), timeout);
  neap_bind_leave(bind);
  return 0;
}

/* core.confirm_leave(world, channel_id, limit?): see neap_channel_confirm_leave. */
static int channel_confirm_leave(lua_State *L)
{
  uint64_t limit = (uint64_t)luaL_optnumber(L, 3, NEAP_TIMEOUT_NONE);
  struct neap_bind *bind = neap_bind_enter(L);
  neap_channel_confirm_leave(neap_bind_check_channel(bind), limit);
  neap_bind_leave(bind);
  return 0;
}

/* core.close(world, channel_id): closes a channel without notifying the group. */
static int channel_close(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  neap_channel_abort(neap_bind_check_channel(bind), !neap_bind_in_layer);
  neap_bind_leave(bind);
  return 0;
}

/* core.free(world, channel_id)
 * Frees a closed channel, once the application has received all of its notifications. */
static int channel_release(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  channel_free(bind, neap_bind_check_channel(bind)->host);
  neap_bind_leave(bind);
  return 0;
}

/* core.set(world, channel_id, set, edits, check_only) -> code | request_id, error
 * Applies the parameter changes in `set`, a cdata struct neap_set, and the changes of layers in
 * `edits`, a struct neap_edit_set, at this member. If `edits` is group-wide, starts applying them
 * at every member instead and returns a positive request id. On failure, returns a negative code
 * and a message. `check_only` just checks the step at this member. */
static int stack_set(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_channel *channel = neap_bind_check_channel(bind);
  const struct neap_set *set = lua_topointer(L, 4);
  struct neap_edit_set edits = *(const struct neap_edit_set *)lua_topointer(L, 5);
  char error[2 * NEAP_RESULT_ERROR_SIZE] = "";
  int64_t code = NEAP_CLOSED;
  edits.changes = set->count ? set : NULL;
  edits.undo = set->undo;
  if (channel->stack && lua_toboolean(L, 6))
    code = edits.count ? neap_stack_edit_check(channel->stack, &edits, error, sizeof error)
                       : neap_stack_validate_set(channel->stack, set, error, sizeof error);
  else if (channel->stack && edits.is_group_wide)
    code = neap_channel_set_group(channel, set, &edits, error, sizeof error);
  else if (channel->stack && edits.count)
    code = neap_layout_edit_locally(channel->stack, &edits, error, sizeof error);
  else if (channel->stack)
    code = neap_stack_set(channel->stack, set, error, sizeof error);
  neap_bind_leave(bind);
  lua_pushinteger(L, (lua_Integer)code);
  lua_pushstring(L, error);
  return 2;
}

static bool is_readonly(const struct neap_class *class, const char *op_name)
{
  for (const char *at = class->readonly; at && *at; at += strspn(at, " ")) {
    size_t len = strcspn(at, " ");
    if (len == strlen(op_name) && !memcmp(at, op_name, len)) return true;
    at += len;
  }
  return false;
}

int neap_bind_run_op(
  struct neap_layer *layer, const char *name, const char *argument, struct neap_result *result)
{
  for (const struct neap_op *op = layer ? layer->class->ops : NULL; op && op->name; op++) {
    if (strcmp(op->name, name)) continue;
    if (op->takes_argument || !*argument) return op->run(layer, argument, result);
    snprintf(result->error, sizeof result->error, "%s:%s takes no argument, got '%.64s'; remove it",
      layer->name, name, argument);
    return NEAP_REFUSED;
  }
  return NEAP_CLOSED;
}

/* core.op(world, channel_id, layer, name, argument?) -> code, result
 * Calls the management operation `name` of a layer, and schedules the stack to process any messages
 * that the operation sent. `result` is the operation's output, or an error message if `code` is
 * negative. */
static int stack_op(lua_State *L)
{
  const char *name = luaL_checkstring(L, 3), *op_name = luaL_checkstring(L, 4);
  const char *argument = luaL_optstring(L, 5, "");
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_channel *channel = neap_bind_check_channel(bind);
  struct neap_layer *layer = channel->stack ? neap_stack_layer(channel->stack, name) : NULL;
  struct neap_result result = {0};
  bool has_effects = layer && !is_readonly(layer->class, op_name);
  int code = neap_bind_run_op(layer, op_name, argument, &result);
  /* An idle turn would count as a step of a simulation, and keep a poll from advancing the time. */
  struct neap_stack *stack = channel->stack;
  if (stack && (stack->pending || has_effects)) neap_stack_ready(stack);
  neap_bind_leave(bind);
  return neap_bind_push_result(L, code, &result);
}

/* core.ask(world, layer, query, up) -> answered
 * neap_ask_up() or neap_ask_down() for a Lua layer; `layer` is a cdata pointer and `query` a cdata
 * struct. This cannot be an FFI function, because another Lua layer may answer. It is called from
 * the layer's handlers, while the world is entered, or from its operations, while it is not. */
static int layer_ask(lua_State *L)
{
  struct neap_bind *bind = neap_bind_check_world(L)->host;
  struct neap_bind_layer *l = *(struct neap_bind_layer *const *)lua_topointer(L, 2);
  struct neap_event *query = (struct neap_event *)(uintptr_t)lua_topointer(L, 3);
  bool up = lua_toboolean(L, 4), was_running = l->running;
  lua_State *outer = bind->L;
  int outer_env = bind->env;
  lua_getfenv(L, 1);
  bind->env = lua_gettop(L);
  bind->L = L;
  l->running = true;
  bool is_answered = up ? neap_ask_up(&l->layer, query) : neap_ask_down(&l->layer, query);
  lua_pushboolean(L, is_answered);
  l->running = was_running;
  bind->L = outer;
  bind->env = outer_env;
  return 1;
}

/* ---- Stack specifications ---- */

/* Appends `text` to the list on top of the Lua stack. */
static void append_string(void *context, const char *text)
{
  lua_State *L = context;
  lua_pushstring(L, text);
  lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
}

/* core.check(spec) -> errors: validates a cdata struct neap_stack_spec and lists its errors. */
static int spec_check(lua_State *L)
{
  lua_newtable(L);
  neap_stack_check(lua_topointer(L, 1), neap_classes, append_string, L);
  return 1;
}

/* core.guarantees(spec) -> names: lists the guarantees that a stack gives the application. */
static int spec_guarantees(lua_State *L)
{
  uint64_t mask = neap_stack_spec_guarantees(lua_topointer(L, 1));
  lua_newtable(L);
  for (unsigned i = 0; neap_guarantees[i].name; i++)
    if (mask >> i & 1) append_string(L, neap_guarantees[i].name);
  return 1;
}

static void get_signature(const struct neap_stack_spec *spec, struct neap_signature *signature)
{
  signature->count = 0;
  for (const struct neap_layer_spec *l = spec->layers; l < spec->layers + spec->count; l++)
    neap_signature_add(signature, l->class->name, neap_signature_hash_class(l->class));
}

/* core.stack_hash(spec) -> the hash in the address of a member with this specification */
static int spec_hash(lua_State *L)
{
  lua_pushnumber(L, neap_signature_hash_fixed(lua_topointer(L, 1)));
  return 1;
}

/* core.stack_difference(a, a_name, b, b_name) -> text or nil
 * Explains how the signatures of two specifications differ. */
static int spec_difference(lua_State *L)
{
  struct neap_signature a, b;
  char buffer[NEAP_EVENT_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  get_signature(lua_topointer(L, 1), &a);
  get_signature(lua_topointer(L, 3), &b);
  if (!neap_signature_differs(&a, luaL_checkstring(L, 2), &b, luaL_checkstring(L, 4), &text))
    return 0;
  lua_pushstring(L, buffer);
  return 1;
}

/* ---- Worlds ---- */

/* Implements neap_world.find_class. The Lua function returns a cdata pointer to the class, and the
 * hash of its source. */
static const struct neap_class *find_class(
  struct neap_world *world, const char *member, const char *name, char hash[NEAP_SOURCE_HASH_SIZE])
{
  const struct neap_bind *bind = world->host;
  const struct neap_class *class = NULL;
  lua_State *L = bind->L;
  int top = lua_gettop(L);
  lua_checkstack(L, 8);
  lua_rawgeti(L, bind->env, NEAP_ENV_FIND_CLASS);
  lua_pushstring(L, member);
  lua_pushstring(L, name);
  lua_pushstring(L, hash);
  neap_bind_in_layer++;
  if (!lua_pcall(L, 3, 2, 0) && !lua_isnil(L, -2)) {
    class = *(const struct neap_class *const *)lua_topointer(L, -2);
    snprintf(hash, NEAP_SOURCE_HASH_SIZE, "%s", lua_tostring(L, -1));
  }
  neap_bind_in_layer--;
  lua_settop(L, top);
  return class;
}

static struct neap_bind *world_push(lua_State *L)
{
  struct neap_bind *bind = lua_newuserdata(L, sizeof *bind);
  *bind = (struct neap_bind){0};
  neap_link_init(&bind->in_flight);
  luaL_getmetatable(L, "neap.world");
  lua_setmetatable(L, -2);
  lua_newtable(L);
  lua_setfenv(L, -2);
  return bind;
}

/* core.sim(seed, log_capacity?) -> world, environment
 * Creates a simulation that logs its last `log_capacity` packets (default: none). `environment` is
 * the table that holds the Lua functions that C calls. */
static int world_sim(lua_State *L)
{
  struct neap_sim_options options = {
    (uint64_t)luaL_checknumber(L, 1), (uint32_t)luaL_optinteger(L, 2, 0)};
  struct neap_bind *bind = world_push(L);
  bind->world = neap_sim_new(&options);
  bind->world->host = bind;
  bind->world->known_classes = neap_classes;
  bind->world->find_class = find_class;
  bind->world->visit_exposed = neap_bind_visit_exposed;
  lua_getfenv(L, -1);
  return 2;
}

static uint64_t heap_bytes(const struct neap_world *world)
{
  lua_State *L = ((const struct neap_bind *)world->host)->idle_thread;
  return (uint64_t)lua_gc(L, LUA_GCCOUNT, 0) * 1024;
}

/* core.real(seed?) -> world, environment
 * Creates a world with real time and sockets. The seed is random by default. Raises on failure. */
static int world_real(lua_State *L)
{
  struct neap_error err = {""};
  uint64_t seed = (uint64_t)luaL_optnumber(L, 1, 0);
  if (!seed && getrandom(&seed, sizeof seed, 0) != (ssize_t)sizeof seed)
    return luaL_error(L, "cannot seed the random generator: getrandom: %s", strerror(errno));
  struct neap_bind *bind = world_push(L);
  bind->is_real = true;
  bind->fork_depth = neap_real_fork_depth;
  bind->world = neap_real_new(seed, &err);
  if (!bind->world) return luaL_error(L, "cannot create the event loop: %s", err.text);
  bind->world->host = bind;
  bind->world->known_classes = neap_classes;
  bind->world->find_class = find_class;
  bind->world->visit_exposed = neap_bind_visit_exposed;
  bind->world->heap_bytes = heap_bytes;
  lua_getfenv(L, -1);
  bind->idle_thread = lua_newthread(L);
  lua_setfield(L, -2, "idle_thread"); /* Keeps it from being collected. */
  return 2;
}

/* Returns the world's time in nanoseconds. On a real network, reads the clock. */
NEAP_EXPORT double neap_bind_now(struct neap_world *world)
{
  neap_real_update_time(world);
  return (double)world->now;
}

/* core.monotonic_clock() -> number: returns the host's CLOCK_MONOTONIC in nanoseconds. */
static int monotonic_clock(lua_State *L)
{
  lua_pushnumber(L, (double)neap_real_clock());
  return 1;
}

/* core.pid() -> integer: returns the process id. */
static int pid(lua_State *L)
{
  lua_pushinteger(L, getpid());
  return 1;
}

/* core.step(world, until?) -> "work" | "time" | "idle" | "stop"
 * Runs the world until the application has work ("work"), the clock reaches `until` ("time"),
 * nothing is left to do ("idle") or a simulation halts ("stop"). Raises "interrupted" if Ctrl-C or
 * a timeout aborts the enclosing core.guard_call. */
static int world_step(lua_State *L)
{
  static const char *const results[] = {"work", "time", "idle", "stop", "livelock"};
  lua_Number until = luaL_optnumber(L, 2, -1);
  struct neap_bind *bind = neap_bind_enter(L);
  uint64_t at = until < 0 ? UINT64_MAX : (uint64_t)until;
  int result = bind->world->class->step(bind->world, at);
  neap_bind_leave(bind);
  if (bind->world->halt) return luaL_error(L, "interrupted");
  lua_pushstring(L, results[result]);
  return 1;
}

/* core.finish(world): frees a world and its channels. Idempotent. */
static int world_close(lua_State *L)
{
  struct neap_bind *bind = luaL_checkudata(L, 1, "neap.world");
  if (!bind->world || neap_bind_is_inherited(bind->world)) return 0;
  lua_settop(L, 1);
  neap_bind_enter(L);
  neap_bind_watchdog_forget(bind->world);
  free_in_flight(bind, NULL);
  while (bind->channels) channel_free(bind, bind->channels);
  neap_world_free(bind->world);
  bind->world = NULL;
  neap_bind_leave(bind);
  return 0;
}

static int world_gc(lua_State *L)
{
  struct neap_bind *bind = luaL_checkudata(L, 1, "neap.world");
  bind->is_garbage = true;
  return world_close(L);
}

const luaL_Reg neap_bind_world_functions[] = {
  {"open", channel_open},
  {"leave", channel_leave},
  {"confirm_leave", channel_confirm_leave},
  {"close", channel_close},
  {"free", channel_release},
  {"set", stack_set},
  {"op", stack_op},
  {"ask", layer_ask},
  {"check", spec_check},
  {"guarantees", spec_guarantees},
  {"stack_hash", spec_hash},
  {"stack_difference", spec_difference},
  {"sim", world_sim},
  {"real", world_real},
  {"monotonic_clock", monotonic_clock},
  {"pid", pid},
  {"step", world_step},
  {"finish", world_close},
  {NULL, NULL},
};

int neap_bind_register_world_type(lua_State *L)
{
  if (luaL_newmetatable(L, "neap.world")) {
    lua_pushcfunction(L, world_gc);
    lua_setfield(L, -2, "__gc");
  }
  lua_pop(L, 1);
  return 0;
}

/* ---- Running a real world inside an external event loop ---- */

/* core.loop_fd(world) -> fd: returns a descriptor that is readable when core.step has work. */
static int loop_fd(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  int fd = neap_real_fd(bind->world);
  neap_bind_leave(bind);
  lua_pushinteger(L, fd);
  return 1;
}

/* core.epoll_create() -> fd: creates an epoll instance. Raises on failure. */
static int create_epoll(lua_State *L)
{
  int fd = epoll_create1(EPOLL_CLOEXEC);
  if (fd < 0) return luaL_error(L, "cannot create the event loop: epoll: %s", strerror(errno));
  lua_pushinteger(L, fd);
  return 1;
}

/* core.epoll_watch(epoll_fd, fd, is_watched)
 * Starts or stops making `epoll_fd` readable while `fd` is. Raises on failure. */
static int watch_in_epoll(lua_State *L)
{
  struct epoll_event event = {.events = EPOLLIN};
  int operation = lua_toboolean(L, 3) ? EPOLL_CTL_ADD : EPOLL_CTL_DEL;
  if (epoll_ctl(luaL_checkint(L, 1), operation, luaL_checkint(L, 2), &event) == 0) return 0;
  return luaL_error(L, "cannot use the descriptor of neap.fd: %s", strerror(errno));
}

/* Calls neap_real_arm(). `deadline` may be infinite. A forked child shares the timerfd with its
 * parent, so here and below it does nothing. */
NEAP_EXPORT int neap_bind_loop_arm(struct neap_world *world, double deadline)
{
  if (neap_bind_is_inherited(world)) return NEAP_STEP_WORK;
  return neap_real_arm(world, isinf(deadline) ? UINT64_MAX : (uint64_t)deadline);
}

/* Makes the descriptor of core.loop_fd readable, if neap_bind_loop_arm() was called since the last
 * step. */
NEAP_EXPORT void neap_bind_loop_wake(struct neap_world *world)
{
  if (!neap_bind_is_inherited(world)) world->class->wake(world);
}

/* Makes the descriptor of core.loop_fd readable. */
NEAP_EXPORT void neap_bind_loop_signal(struct neap_world *world)
{
  if (!neap_bind_is_inherited(world)) neap_real_signal(world);
}

const luaL_Reg neap_bind_loop_functions[] = {
  {"loop_fd", loop_fd},
  {"epoll_create", create_epoll},
  {"epoll_watch", watch_in_epoll},
  {NULL, NULL},
};
