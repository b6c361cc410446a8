/* The adapter that runs layers written in Lua. Its Lua half is lua/neap/layer/init.lua.
 *
 * The class of every Lua layer points to the handlers in this file. A handler stores its arguments
 * in struct neap_bind_layer and makes one lua_pcall, so C enters Lua once per batch. The Lua code
 * queues its output through FFI, and the adapter passes it on when the call returns. A layer is
 * never re-entered.
 *
 * Most layers pass messages on in arrival order. For speed, such a run of messages stays in the
 * input batch, is only counted in `up_run` or `down_run`, and is later moved in one operation:
 *
 *     input: [1 2 3] 4 5 6      up_run is 3, the layer is processing 4, and `at` points to 5
 *
 * A Lua error marks the layer as failed and pauses its stack. The messages stay where they are, so
 * that they can be inspected. Other stacks keep running. */

#include "base/alloc.h"
#include "bind/bind.h"
#include "base/array.h"
#include "base/text.h"
#include "core/custody.h"
#include "debug/trace.h"
#include "real/real.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

thread_local int neap_bind_in_layer;

struct neap_bind_timer {
  struct neap_timer timer;
  uint32_t number; /* Index in neap_bind_layer.timers. */
};

NEAP_EXPORT int neap_bind_layer_open(struct neap_layer *layer, struct neap_error *err);
NEAP_EXPORT void neap_bind_layer_close(struct neap_layer *layer);
NEAP_EXPORT void neap_bind_move_runs(struct neap_bind_layer *l);

static struct neap_bind_layer *lua_layer(const struct neap_layer *layer)
{
  return (struct neap_bind_layer *)(uintptr_t)layer;
}

static bool is_lua_layer(const struct neap_layer *layer)
{
  return layer->class->open == neap_bind_layer_open;
}

/* Passes the queued output to the neighbouring layers. */
static void pass_output(struct neap_bind_layer *l)
{
  if (l->out_up.first) neap_pass_up(&l->layer, &l->out_up);
  if (l->out_down.first) neap_pass_down(&l->layer, &l->out_down);
}

/* Returns true if the layer's output could overflow the stack's mailboxes. Half of their capacity
 * is left for what the other layers make of it. */
NEAP_EXPORT bool neap_bind_layer_floods(const struct neap_bind_layer *l)
{
  return l->layer.stack->pools.items_in_use + l->out_up.count + l->out_down.count >
         NEAP_ITEMS_MAX / 2;
}

/* Pops the Lua error on top of the Lua stack, reports it as a failure of the layer `name`, and
 * pauses the protocol stack. `name` is NULL for a failed invariant. `summary` is the first line of
 * the error. */
static void stop_stack(struct neap_stack *stack, const char *name, const char *summary)
{
  const struct neap_bind *bind = stack->world->host;
  lua_State *L = bind->L;
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(event.warning.text, sizeof event.warning.text, "%s: %.250s", name ? name : "invariant",
    summary);
  lua_rawgeti(L, bind->env, NEAP_ENV_LAYER_FAILED);
  lua_insert(L, -2);
  lua_pushinteger(L, (lua_Integer)(neap_channel_of(stack) ? neap_channel_of(stack)->id : 0));
  lua_insert(L, -2);
  lua_pushstring(L, name);
  lua_pushstring(L, stack->self->name);
  if (lua_pcall(L, 4, 0, 0)) lua_pop(L, 1);
  if (stack->closing || stack->closed || !neap_channel_of(stack)) return;
  neap_stack_pause(stack);
  neap_channel_handle_event(neap_channel_of(stack), &event);
}

/* Pops the Lua error on top of the Lua stack, and marks the layer as failed. */
static void fail(struct neap_bind_layer *l, lua_State *L)
{
  const char *text = lua_tostring(L, -1);
  if (!text) text = "error";
  l->failed = true;
  snprintf(l->error, sizeof l->error, "%.*s", (int)strcspn(text, "\n"), text);
  /* A layer that fails to open is not inserted, and the stack continues without it. */
  if (l->layer.inserted && !l->layer.open)
    lua_pop(L, 1);
  else
    stop_stack(l->layer.stack, l->layer.name, l->error);
}

/* Appends the names of the user-defined layers of a stack. */
static void add_user_layers(struct neap_text *text, const struct neap_stack *stack)
{
  const char *separator = "";
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_layer *layer = stack->layers[i];
    if (!layer->custodian || (is_lua_layer(layer) && lua_layer(layer)->is_builtin)) continue;
    neap_text_add(text, "%s%s", separator, layer->name);
    separator = ", ";
  }
  if (!*separator) neap_text_add(text, "since removed");
}

/* Stops a stack after a failed invariant, with the context that a crash would print. */
static void report_invariant(struct neap_stack *stack, const struct neap_assert_trap *trap)
{
  const struct neap_world *world = stack->world;
  const struct neap_bind *bind = world->host;
  char buffer[1024], *trace = neap_trace_text(world, NEAP_CRASH_TRACE_ENTRIES);
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  neap_text_add(&text, "%s:%d: assertion failed: %s\n", trap->file, trap->line, trap->condition);
  neap_text_add(&text, "This is a bug in Neap, unless a user-defined layer (");
  add_user_layers(&text, stack);
  neap_text_add(&text, ") has dropped, forged or changed a message or event of another layer.\n");
  neap_text_add(&text, "seed %" PRIu64 ", turn %" PRIu64 ", %.6f s", world->seed, world->turn,
    (double)world->now / 1e9);
  lua_checkstack(bind->L, 8);
  lua_pushfstring(bind->L, "%s\n%s", buffer, trace);
  free(trace);
  buffer[strcspn(buffer, "\n")] = 0;
  stop_stack(stack, NULL, buffer);
}

/* Stops a stack in which a layer has broken one of the rules of core/layer.h. */
static void report_broken_rule(struct neap_stack *stack)
{
  const struct neap_bind *bind = stack->world->host;
  char *text = stack->broken_rule.text;
  stack->broken_rule.text = NULL;
  lua_checkstack(bind->L, 8);
  lua_pushstring(bind->L, text);
  stop_stack(stack, stack->broken_rule.layer, text);
  free(text);
}

void neap_bind_check_stack(const struct neap_stack *stack)
{
  static thread_local struct neap_assert_trap trap; /* Not automatic, because of longjmp. */
  if (stack->broken_rule.text) {
    report_broken_rule((struct neap_stack *)(uintptr_t)stack);
    return;
  }
  if (!setjmp(trap.jump)) {
    neap_assert_set_trap(&trap);
    neap_stack_check_invariants(stack);
    neap_assert_set_trap(NULL);
    return;
  }
  neap_assert_set_trap(NULL);
  report_invariant((struct neap_stack *)(uintptr_t)stack, &trap);
}

/* Calls a handler of a Lua layer; `function` is its luaL_ref reference. On success, leaves the
 * result on the Lua stack and returns true. If the handler raises an error, pauses the protocol
 * stack and returns false. From then on, only the layer's `close` handler is called. */
static bool call(struct neap_bind_layer *l, int function, enum neap_lua_callback callback)
{
  struct neap_bind *bind = l->bind;
  lua_State *L = bind->L;
  if ((l->failed || bind->is_garbage) && callback != NEAP_CALLBACK_CLOSE) return false;
  /* Layers run only after neap_bind_enter(), and never recursively. */
  NEAP_ASSERT(L && !l->running);
  lua_checkstack(L, 8);
  lua_rawgeti(L, bind->env, NEAP_ENV_TRACEBACK);
  lua_rawgeti(L, bind->env, function);
  lua_pushinteger(L, callback);
  l->running = true;
  neap_bind_in_layer++;
  int status = lua_pcall(L, 1, 1, -3);
  neap_bind_in_layer--;
  l->running = false;
  lua_remove(L, -2);
  if (!status && callback != NEAP_CALLBACK_CLOSE && neap_bind_layer_floods(l)) {
    lua_pop(L, 1);
    lua_pushstring(L, "too many messages and events are queued in the stack");
  } else if (!status) {
    return true;
  }
  fail(l, L);
  return false;
}

/* Runs a Lua handler that returns nothing, then passes the messages it sent to adjacent layers. */
static void dispatch(struct neap_bind_layer *l, enum neap_lua_callback callback)
{
  if (call(l, l->call, callback)) lua_pop(l->bind->L, 1);
  if (!l->failed) pass_output(l);
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_bind_layer *l = lua_layer(layer);
  l->number = NEAP_CONTAINER_OF(timer, struct neap_bind_timer, timer)->number;
  dispatch(l, NEAP_CALLBACK_TIMER);
}

static void on_store(struct neap_layer *layer, struct neap_store *store)
{
  dispatch(lua_layer(layer), NEAP_CALLBACK_STORE);
}

/* Opens a store for a Lua layer. Returns like neap_store_open(). */
NEAP_EXPORT int neap_bind_store_open(struct neap_bind_layer *l, struct neap_store_spec *spec,
  struct neap_store **store, struct neap_error *err)
{
  spec->callback = on_store;
  return neap_store_open(&l->layer, spec, store, err);
}

/* ---- Handlers of struct neap_class ---- */

/* Opens a Lua layer by calling the factory function registered for its class. The factory returns
 * three functions: `up` (or nil), `down` (or nil), and a dispatcher for all other handlers. */
NEAP_EXPORT int neap_bind_layer_open(struct neap_layer *layer, struct neap_error *err)
{
  struct neap_bind_layer *l = lua_layer(layer);
  struct neap_bind *bind = layer->stack->world->host;
  lua_State *L = bind->L;
  l->bind = bind;
  neap_custody_open(layer, true);
  NEAP_ASSERT(L);
  lua_checkstack(L, 8);
  lua_rawgeti(L, bind->env, NEAP_ENV_TRACEBACK);
  lua_rawgeti(L, bind->env, NEAP_ENV_NEW_LAYER);
  lua_pushlightuserdata(L, layer);
  if (lua_pcall(L, 1, 3, -3)) {
    neap_error(err, NEAP_CONFIG, "%.400s", lua_tostring(L, -1));
    lua_pop(L, 2);
    l->failed = true;
    return NEAP_CONFIG;
  }
  if (!l->is_builtin) layer->stack->check = neap_bind_check_stack;
  l->call = luaL_ref(L, bind->env);
  l->down = luaL_ref(L, bind->env);
  l->up = luaL_ref(L, bind->env);
  lua_pop(L, 1);
  if (call(l, l->call, NEAP_CALLBACK_OPEN)) lua_pop(L, 1);
  if (l->failed) {
    neap_bind_layer_close(layer);
    return neap_error(err, NEAP_CONFIG, "%s", l->error);
  }
  pass_output(l);
  return 0;
}

NEAP_EXPORT void neap_bind_layer_removing(struct neap_layer *layer)
{
  dispatch(lua_layer(layer), NEAP_CALLBACK_REMOVING);
}

NEAP_EXPORT void neap_bind_layer_close(struct neap_layer *layer)
{
  struct neap_bind_layer *l = lua_layer(layer);
  if (call(l, l->call, NEAP_CALLBACK_CLOSE)) lua_pop(l->bind->L, 1);
  while (l->timer_count) {
    struct neap_bind_timer *timer = l->timers[--l->timer_count];
    neap_timer_stop(&timer->timer);
    free(timer);
  }
  free(l->timers);
  l->timers = NULL;
  l->timers_capacity = 0;
  neap_batch_free(&l->input);
  neap_batch_free(&l->out_up);
  neap_batch_free(&l->out_down);
  neap_batch_free(&l->discarded);
  luaL_unref(l->bind->L, l->bind->env, l->up);
  luaL_unref(l->bind->L, l->bind->env, l->down);
  luaL_unref(l->bind->L, l->bind->env, l->call);
}

/* Frees the messages that a Lua layer did not pass on. A message that has the layer's own header
 * counts as consumed; any other is recorded in the trace as dropped. */
static void discard(struct neap_bind_layer *l, struct neap_batch *batch)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->present & l->layer.hdr_mask)
      neap_msg_free(m);
    else
      neap_drop_msg(&l->layer, m);
  }
}

static void process_batch(
  struct neap_layer *layer, struct neap_batch *in, int function, unsigned callback)
{
  struct neap_bind_layer *l = lua_layer(layer);
  /* l->input is normally empty. After a Lua error, it keeps the unprocessed messages for
   * inspection. */
  neap_batch_append(&l->input, in);
  l->in_is_up = callback == NEAP_CALLBACK_UP;
  l->at = l->input.first;
  if (call(l, function, callback)) lua_pop(l->bind->L, 1);
  l->at = NULL; /* The layer may have kept the iterator. */
  if (l->failed) return;
  neap_bind_move_runs(l);
  discard(l, &l->discarded);
  if (l->input.first) { /* The last message, and those that the handler did not iterate over. */
    neap_custody_take_batch(layer, &l->input, l->in_is_up);
    discard(l, &l->input);
  }
  pass_output(l);
}

NEAP_EXPORT void neap_bind_layer_up(struct neap_layer *layer, struct neap_batch *in)
{
  process_batch(layer, in, lua_layer(layer)->up, NEAP_CALLBACK_UP);
}

NEAP_EXPORT void neap_bind_layer_down(struct neap_layer *layer, struct neap_batch *in)
{
  process_batch(layer, in, lua_layer(layer)->down, NEAP_CALLBACK_DOWN);
  neap_custody_after_down(layer);
}

NEAP_EXPORT int neap_bind_layer_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_bind_layer *l = lua_layer(layer);
  int verdict = NEAP_PASS;
  if (l->running) return verdict; /* Another layer asks back while it is being asked by this one. */
  l->event = event;
  l->event_up = up;
  if (call(l, l->call, NEAP_CALLBACK_EVENT)) {
    verdict = (int)lua_tointeger(l->bind->L, -1);
    lua_pop(l->bind->L, 1);
  }
  l->event = NULL;
  if (!l->failed) pass_output(l);
  return verdict;
}

NEAP_EXPORT void neap_bind_layer_end_turn(struct neap_layer *layer)
{
  dispatch(lua_layer(layer), NEAP_CALLBACK_END_TURN);
}

static uint32_t attr_index(const struct neap_layer *layer, const struct neap_attr *attr)
{
  return (uint32_t)(attr - layer->class->attrs);
}

NEAP_EXPORT int neap_bind_layer_validate(const struct neap_layer *layer,
  const struct neap_attr *attr, const struct neap_value *value, char *error, size_t size)
{
  struct neap_bind_layer *l = lua_layer(layer);
  l->number = attr_index(layer, attr);
  l->value = value;
  int code = 0;
  if (call(l, l->call, NEAP_CALLBACK_VALIDATE)) {
    const char *text = lua_tostring(l->bind->L, -1);
    if (text) {
      snprintf(error, size, "%s", text);
      code = NEAP_REFUSED;
    }
    lua_pop(l->bind->L, 1);
  }
  l->value = NULL;
  return code;
}

NEAP_EXPORT void neap_bind_layer_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  lua_layer(layer)->number = attr_index(layer, attr);
  dispatch(lua_layer(layer), NEAP_CALLBACK_CHANGED);
}

NEAP_EXPORT void neap_bind_layer_check(const struct neap_layer *layer)
{
  struct neap_bind_layer *l = lua_layer(layer);
  struct neap_assert_trap *trap = neap_assert_set_trap(NULL); /* Never jump across Lua frames. */
  if (call(l, l->call, NEAP_CALLBACK_CHECK)) lua_pop(l->bind->L, 1);
  neap_assert_set_trap(trap);
}

NEAP_EXPORT void neap_bind_layer_peer_gone(
  struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct neap_bind_layer *l = lua_layer(layer);
  /* `state` is unused: a Lua layer keeps its per-peer state in Lua. */
  l->peer = peer;
  if (layer->open) dispatch(l, NEAP_CALLBACK_PEER_GONE);
  l->peer = NULL;
}

/* Always fails: Lua calls the operations of a Lua layer directly, without going through C. */
NEAP_EXPORT int neap_bind_layer_op(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  snprintf(result->error, sizeof result->error,
    "the operations of the Lua layer %s can only be called from Lua", layer->name);
  return NEAP_REFUSED;
}

/* ---- FFI functions for layer instances ---- */

static void move_run(struct neap_batch *in, uint32_t count, struct neap_batch *to)
{
  struct neap_msg *last = in->first;
  uint32_t bytes = last->len;
  if (count == in->count) {
    neap_batch_append(to, in);
    return;
  }
  for (uint32_t i = 1; i < count; i++) {
    last = last->next;
    bytes += last->len;
  }
  neap_batch_move_first(in, last, count, bytes, to);
}

/* Carries out a Lua layer's deferred pass_up and pass_down calls. For messages at the head of the
 * input batch, those calls only increment `up_run` or `down_run`. This function moves that many
 * messages to the matching output batch. */
NEAP_EXPORT void neap_bind_move_runs(struct neap_bind_layer *l)
{
  uint32_t count = l->up_run + l->down_run;
  struct neap_batch *out = l->up_run ? &l->out_up : &l->out_down;
  /* The engine needs records of messages that turn around, or that may overtake outgoing ones. */
  if (count && (l->in_is_up ? l->up_run : l->down_run && !l->layer.trackers))
    move_run(&l->input, count, out);
  else
    while (count--)
      neap_batch_push(out, neap_custody_take(&l->layer, neap_batch_pop(&l->input), l->in_is_up));
  l->up_run = l->down_run = 0;
}

/* Removes the current message from the input batch, and returns the message that the Lua layer owns
 * in its place. */
NEAP_EXPORT struct neap_msg *neap_bind_detach_current(struct neap_bind_layer *l)
{
  neap_bind_move_runs(l);
  l->detached_before = l->at;
  return neap_custody_take(&l->layer, neap_batch_pop(&l->input), l->in_is_up);
}

/* Queues a message that a Lua layer owns as its output. Takes ownership of `m`. */
NEAP_EXPORT void neap_bind_output(struct neap_bind_layer *l, struct neap_msg *m, bool up)
{
  neap_bind_move_runs(l);
  if (!m->custody) neap_custody_release(&l->layer, m, up);
  neap_batch_push(up ? &l->out_up : &l->out_down, m);
}

/* Forwards the messages that a Lua layer has sent, and schedules the stack to process them. Lua
 * must call this after running one of the layer's management operations, or the messages stay
 * queued. Handlers such as `up` do not need it, because C forwards their output. */
NEAP_EXPORT void neap_bind_pass_output(struct neap_bind_layer *l)
{
  pass_output(l);
  neap_stack_ready(l->layer.stack);
}

/* Sends an event up or down from a Lua layer. The layer's queued output is forwarded first, so that
 * the event does not overtake earlier messages. */
NEAP_EXPORT void neap_bind_event_send(struct neap_bind_layer *l, struct neap_event *event, bool up)
{
  if (event->kind == NEAP_EVENT_PURGED) /* Lua cannot put a view into an event. */
    event->purged.view = neap_view_ref(l->layer.view);
  neap_bind_move_runs(l);
  pass_output(l);
  if (up)
    neap_event_up(&l->layer, event);
  else
    neap_event_down(&l->layer, event);
}

/* Forwards a copy of the event that a Lua layer is handling, without waiting for the handler to
 * return. The event thus precedes whatever the handler sends next. The handler must consume the
 * original, or the next layer receives the event twice. */
NEAP_EXPORT void neap_bind_event_pass(struct neap_bind_layer *l)
{
  /* A local event is for this layer only. Its neighbours would take the tracker for their own. */
  if (neap_event_describe(l->event->kind)->flags & NEAP_EVF_LOCAL) return;
  if (l->event->asked) return; /* It goes on to the next layer when the handler returns. */
  struct neap_event copy = neap_event_copy(l->event);
  pass_output(l);
  neap_event_forward(&l->layer, &copy, l->event_up);
}

/* Starts the layer's timer with index `number`, to fire after `delay` ns, and returns its expiry
 * time. The index after the highest one so far creates a timer. */
NEAP_EXPORT double neap_bind_timer_start(
  struct neap_bind_layer *l, int number, uint64_t delay, bool background)
{
  NEAP_ASSERT((uint32_t)number <= l->timer_count);
  if ((uint32_t)number == l->timer_count) {
    struct neap_bind_timer *created = neap_calloc(1, sizeof *created);
    created->number = l->timer_count;
    neap_timer_init(&l->layer, &created->timer, on_timer);
    NEAP_ARRAY_RESERVE(l->timers, l->timers_capacity, l->timer_count + 1);
    l->timers[l->timer_count++] = created;
  }
  struct neap_timer *timer = &l->timers[number]->timer;
  timer->background = background;
  neap_real_update_time(l->layer.stack->world); /* The handler may have run for a long time. */
  neap_timer_start(&l->layer, timer, delay);
  return (double)neap_timer_due(timer);
}

NEAP_EXPORT void neap_bind_timer_stop(struct neap_bind_layer *l, int number)
{
  NEAP_ASSERT((uint32_t)number < l->timer_count);
  neap_timer_stop(&l->timers[number]->timer);
}

NEAP_EXPORT double neap_bind_layer_random(struct neap_layer *layer, double bound)
{
  return (double)neap_layer_random(layer, (uint64_t)bound);
}
