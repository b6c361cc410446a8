/* bind_layer: layers written in Lua, called once per batch.
 *
 * A class made at run time points to the functions below.  Each goes to one Lua function of the
 * instance by lua_pcall; the messages lie in `in`, what the layer passes on it puts (by FFI) into
 * `rising` and `falling`, which are passed when it has returned.  It never comes back into C that
 * could call Lua again.
 *
 *     up(batch)  ->  in = batch  ->  lua_pcall(up)  ->  pass rising, pass falling
 *
 * What it passes on in the order in which it came is only counted (`up_run`), and moved in one go:
 *
 *     in: [1 2 3] 4 5 6      three passed on, 4 in the layer's hand, 5 not looked at
 *
 * An error stops the stack where it stands: messages in hand stay there, the loop and the other
 * stacks go on.  The environment table of the world holds, at 1 the traceback, at 2 who is told of
 * a failure, under each class who makes an instance. */

#include "bind/bind.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

_Thread_local int neap_bind_in_layer;

static struct neap_bind_layer *of(const struct neap_layer *layer)
{
  return (struct neap_bind_layer *)(uintptr_t)layer;
}

/* What the layer has put aside goes on its way. */
static void flush(struct neap_bind_layer *l)
{
  neap_pass_up(&l->layer, &l->rising);
  neap_pass_down(&l->layer, &l->falling);
}

/* The error stands on top of the stack; afterwards it is gone. */
static void fail(struct neap_bind_layer *l, lua_State *L)
{
  struct neap_stack *stack = l->layer.stack;
  struct neap_event trouble = NEAP_EVENT(warning);
  const char *text = lua_tostring(L, -1);
  l->failed = true;
  snprintf(l->why, sizeof l->why, "%.*s", (int)strcspn(text ? text : "", "\n"), text ? text : "");
  snprintf(trouble.warning.text, sizeof trouble.warning.text, "%s: %.120s", l->layer.name,
    text ? l->why : "error");
  lua_rawgeti(L, l->bind->env, 2);
  lua_insert(L, -2);
  lua_pushinteger(L, (lua_Integer)(neap_channel_of(stack) ? neap_channel_of(stack)->id : 0));
  lua_insert(L, -2);
  lua_pushstring(L, l->layer.name);
  if (lua_pcall(L, 3, 0, 0)) lua_pop(L, 1);
  if (stack->closing || stack->closed || !neap_channel_of(stack)) return;
  neap_stack_pause(stack);
  neap_channel_handle_event(neap_channel_of(stack), &trouble);
}

/* Calls one of the instance's functions; its result is left on the stack if it returns true. */
static bool call(struct neap_bind_layer *l, int function, enum neap_lua_callback errand)
{
  struct neap_bind *bind = l->bind;
  lua_State *L = bind->L;
  if (l->failed && errand != NEAP_CALLBACK_CLOSE) return false;
  NEAP_ASSERT(
    L && !l->running); /* Only what is a lua_CFunction runs turns; nothing calls through. */
  lua_checkstack(L, 8);
  lua_rawgeti(L, bind->env, 1);
  lua_rawgeti(L, bind->env, function);
  lua_pushinteger(L, errand);
  l->running = true;
  neap_bind_in_layer++;
  int status = lua_pcall(L, 1, 1, -3);
  neap_bind_in_layer--;
  l->running = false;
  lua_remove(L, -2);
  if (!status) return true;
  fail(l, L);
  return false;
}

static void errand(struct neap_bind_layer *l, enum neap_lua_callback what)
{
  if (call(l, l->call, what)) lua_pop(l->bind->L, 1);
  if (!l->failed) flush(l);
}

static void fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_bind_layer *l = of(layer);
  l->number = (uint32_t)(timer - l->timers);
  errand(l, NEAP_CALLBACK_TIMER);
}

/* ---- the functions of a class ---- */

/* The maker gets the instance and returns up, down (or nil) and the function for all the rest. */
int neap_bind_layer_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct neap_bind_layer *l = of(layer);
  struct neap_bind *bind = layer->stack->world->host;
  lua_State *L = bind->L;
  l->bind = bind;
  NEAP_ASSERT(L);
  for (unsigned i = 0; i < NEAP_BIND_TIMERS; i++) neap_timer_init(layer, &l->timers[i], fire);
  lua_checkstack(L, 8);
  lua_rawgeti(L, bind->env, 1);
  lua_pushlightuserdata(L, (void *)(uintptr_t)layer->class);
  lua_rawget(L, bind->env);
  lua_pushlightuserdata(L, layer);
  if (lua_pcall(L, 1, 3, -3)) {
    neap_error(trail, NEAP_CONFIG, "%.400s", lua_tostring(L, -1));
    lua_pop(L, 2);
    l->failed = true;
    return NEAP_CONFIG;
  }
  l->call = luaL_ref(L, bind->env);
  l->down = luaL_ref(L, bind->env);
  l->up = luaL_ref(L, bind->env);
  lua_pop(L, 1);
  if (call(l, l->call, NEAP_CALLBACK_OPEN)) lua_pop(L, 1);
  if (l->failed) {
    neap_bind_layer_close(layer);
    return neap_error(trail, NEAP_CONFIG, "%s", l->why);
  }
  flush(l);
  return 0;
}

void neap_bind_layer_close(struct neap_layer *layer)
{
  struct neap_bind_layer *l = of(layer);
  for (unsigned i = 0; i < NEAP_BIND_TIMERS; i++) neap_timer_stop(&l->timers[i]);
  if (call(l, l->call, NEAP_CALLBACK_CLOSE)) lua_pop(l->bind->L, 1);
  neap_batch_free(&l->in);
  neap_batch_free(&l->rising);
  neap_batch_free(&l->falling);
  neap_batch_free(&l->unwanted);
  luaL_unref(l->bind->L, l->bind->env, l->up);
  luaL_unref(l->bind->L, l->bind->env, l->down);
  luaL_unref(l->bind->L, l->bind->env, l->call);
}

/* What has the layer's own header has come to its end here; all else is lost here. */
static void let_go(struct neap_bind_layer *l, struct neap_batch *batch)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (m->present & l->layer.hdr_mask)
      neap_msg_free(m);
    else
      neap_drop_msg(&l->layer, m);
  }
}

static void batch(struct neap_layer *layer, struct neap_batch *in, int function, unsigned what)
{
  struct neap_bind_layer *l = of(layer);
  neap_batch_append(&l->in, in); /* Empty, unless the layer failed: then they stay with it. */
  l->at = l->in.first;
  if (call(l, function, what)) lua_pop(l->bind->L, 1);
  if (l->failed) return;
  neap_bind_move_runs(l);
  let_go(l, &l->unwanted);
  let_go(l, &l->in); /* What the layer did not look at, as a rule nothing. */
  flush(l);
}

void neap_bind_layer_up(struct neap_layer *layer, struct neap_batch *in)
{
  batch(layer, in, of(layer)->up, NEAP_CALLBACK_UP);
}

void neap_bind_layer_down(struct neap_layer *layer, struct neap_batch *in)
{
  batch(layer, in, of(layer)->down, NEAP_CALLBACK_DOWN);
}

int neap_bind_layer_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_bind_layer *l = of(layer);
  int verdict = NEAP_PASS;
  l->event = event;
  l->event_up = up;
  if (call(l, l->call, NEAP_CALLBACK_EVENT)) {
    verdict = (int)lua_tointeger(l->bind->L, -1);
    lua_pop(l->bind->L, 1);
  }
  l->event = NULL;
  if (!l->failed) flush(l);
  return verdict;
}

void neap_bind_layer_end_turn(struct neap_layer *layer)
{
  errand(of(layer), NEAP_CALLBACK_END_TURN);
}

static uint32_t row_of(const struct neap_layer *layer, const struct neap_attr *attr)
{
  return (uint32_t)(attr - layer->class->attrs);
}

int neap_bind_layer_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *why, size_t size)
{
  struct neap_bind_layer *l = of(layer);
  l->number = row_of(layer, attr);
  l->value = value;
  int code = 0;
  if (call(l, l->call, NEAP_CALLBACK_VALIDATE)) {
    const char *text = lua_tostring(l->bind->L, -1);
    if (text) {
      snprintf(why, size, "%s", text);
      code = NEAP_REFUSED;
    }
    lua_pop(l->bind->L, 1);
  }
  l->value = NULL;
  return code;
}

void neap_bind_layer_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  of(layer)->number = row_of(layer, attr);
  errand(of(layer), NEAP_CALLBACK_CHANGED);
}

void neap_bind_layer_check(const struct neap_layer *layer)
{
  struct neap_bind_layer *l = of(layer);
  if (call(l, l->call, NEAP_CALLBACK_CHECK)) lua_pop(l->bind->L, 1);
}

void neap_bind_layer_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct neap_bind_layer *l = of(layer);
  (void)state; /* It only says that there is some in Lua. */
  l->peer = peer;
  if (layer->open) errand(l, NEAP_CALLBACK_PEER_GONE);
  l->peer = NULL;
}

/* Operations of Lua layers are called in Lua; from C there is nobody who could. */
int neap_bind_layer_op(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  (void)argument;
  snprintf(result->error, sizeof result->error,
    "%s is written in Lua: its operations are called there", layer->name);
  return NEAP_REFUSED;
}

/* Before an operation: its row's number. */
void neap_bind_layer_prepare_op(struct neap_layer *layer, const struct neap_op *op)
{
  of(layer)->number = (uint32_t)(op - layer->class->ops);
  errand(of(layer), NEAP_CALLBACK_PREPARE_OP);
}

/* ---- what an instance calls by FFI ---- */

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

/* What was passed on and still stands in `in` goes behind what was passed on before. */
void neap_bind_move_runs(struct neap_bind_layer *l)
{
  if (l->up_run) move_run(&l->in, l->up_run, &l->rising);
  if (l->down_run) move_run(&l->in, l->down_run, &l->falling);
  l->up_run = l->down_run = 0;
}

/* Takes the message that the layer has in its hand out of `in`: it is the layer's. */
void neap_bind_detach_current(struct neap_bind_layer *l)
{
  neap_bind_move_runs(l);
  neap_batch_pop(&l->in);
}

/* After an operation, which runs outside of a turn: what it passed goes on its way. */
void neap_bind_flush(struct neap_bind_layer *l)
{
  flush(l);
  neap_stack_ready(l->layer.stack);
}

/* Messages that were passed before go before it. */
void neap_bind_event_send(struct neap_bind_layer *l, struct neap_event *event, bool up)
{
  neap_bind_move_runs(l);
  flush(l);
  (up ? neap_event_up : neap_event_down)(&l->layer, event);
}

/* The event that the layer is shown goes on now, before what it does next; it says "stop" then. */
void neap_bind_event_pass(struct neap_bind_layer *l)
{
  struct neap_event on = neap_event_copy(l->event);
  flush(l);
  (l->event_up ? neap_event_up : neap_event_down)(&l->layer, &on);
}

void neap_bind_timer_start(struct neap_bind_layer *l, int number, uint64_t delay, bool background)
{
  l->timers[number].background = background;
  neap_timer_start(&l->layer, &l->timers[number], delay);
}

void neap_bind_timer_stop(struct neap_bind_layer *l, int number)
{
  neap_timer_stop(&l->timers[number]);
}

/* The layer has state for this peer from now on, so it wants to hear when it is gone. */
void neap_bind_peer_track(struct neap_layer *layer, struct neap_peer *peer)
{
  neap_peer_state(layer, peer);
}

void neap_bind_peer_hold(struct neap_layer *layer, struct neap_peer *peer)
{
  neap_peer_hold(layer, peer);
}

void neap_bind_peer_release(struct neap_layer *layer, struct neap_peer *peer)
{
  neap_peer_release(layer, peer);
}

double neap_bind_layer_random(struct neap_layer *layer, double bound)
{
  return (double)neap_layer_random(layer, (uint64_t)bound);
}
