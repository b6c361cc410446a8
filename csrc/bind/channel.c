/* FFI functions for channels, message delivery and attributes.
 *
 * They never run a layer, so JIT-compiled code may call them. The two digest queries at the end do
 * run layers, and are lua_CFunctions for that reason. A function without a comment has the
 * contract of the function that it calls. */

#include "bind/bind.h"

#include "base/alloc.h"
#include "base/input.h" /* For the FFI declarations. */
#include "base/text.h"
#include "config/reconfig.h"
#include "core/guarantee.h"
#include "wire/object.h"

#include <stdio.h>
#include <string.h>

/* ---- Delivery and sending ---- */

/* Dequeues the next notification for the application (such as messages or a view) from any channel
 * into `delivery`. Returns that channel, or NULL if nothing is pending or the time slice has
 * expired. */
NEAP_EXPORT struct neap_channel *neap_bind_next_delivery(
  struct neap_world *world, struct neap_delivery *delivery)
{
  while (!neap_list_empty(&world->busy)) {
    struct neap_channel *channel = NEAP_CONTAINER_OF(world->busy.next, struct neap_channel, busy);
    if (world->time_slice.expired) { /* Another channel goes first in the next slice. */
      neap_link_remove(&channel->busy);
      neap_link_insert_before(&world->busy, &channel->busy);
      return NULL;
    }
    if (!neap_channel_next(channel, delivery)) continue;
    /* The callbacks for events can be slow too. */
    if (delivery->event) neap_time_slice_admit(&world->time_slice);
    if (delivery->call) neap_time_slice_count_call(&world->time_slice);
    return channel;
  }
  return NULL;
}

/* Creates an empty list for the messages that an application callback is processing. If the caller
 * does not free the list, it is freed with the channel. */
NEAP_EXPORT struct neap_in_flight *neap_bind_in_flight_new(struct neap_channel *channel)
{
  struct neap_in_flight *in_flight = neap_calloc(1, sizeof *in_flight);
  struct neap_bind *bind = channel->world->host;
  in_flight->channel = channel;
  neap_link_insert_before(&bind->in_flight, &in_flight->link);
  return in_flight;
}

/* Takes the next deliverable message from a sender's queue and returns it, or NULL if there is none
 * or the time slice has expired. `in_flight` owns the message while the application's callback
 * processes it. `slot` is the sender's index in the peer table. A pointer to the queue would be
 * unsafe, because the stack can close while a callback is suspended. */
NEAP_EXPORT struct neap_msg *neap_bind_in_flight_take(struct neap_in_flight *in_flight, int slot)
{
  struct neap_inbox *inbox = neap_bind_inbox_at(in_flight->channel, slot);
  if (!inbox) return NULL;
  uint32_t deliverable = inbox->deliverable;
  struct neap_msg *m = neap_inbox_take_in_slice(in_flight->channel, inbox);
  in_flight->removed += deliverable - inbox->deliverable;
  if (!m) return NULL;
  neap_batch_push(&in_flight->batch, m);
  return m;
}

/* Returns the next message that is ready for delivery from one sender, or NULL. The message stays
 * queued. `slot` is the sender's index in the peer table. */
NEAP_EXPORT const struct neap_msg *neap_bind_inbox_peek(struct neap_channel *channel, int slot)
{
  struct neap_inbox *inbox = neap_bind_inbox_at(channel, slot);
  return inbox ? neap_inbox_peek(channel, inbox) : NULL;
}

/* Frees the messages that an application callback has finished processing. This tells the layers
 * that track those messages that the application is done with them. */
NEAP_EXPORT void neap_bind_in_flight_release(struct neap_in_flight *in_flight)
{
  neap_batch_free(&in_flight->batch);
}

/* Tests whether a leave waits for the callback that has the messages in `in_flight`. */
NEAP_EXPORT bool neap_bind_in_flight_is_early(const struct neap_in_flight *in_flight, int slot)
{
  const struct neap_inbox *inbox = neap_bind_inbox_at(in_flight->channel, slot);
  return inbox && in_flight->batch.count && inbox->count + in_flight->batch.count > inbox->late;
}

/* Frees `in_flight` and any messages that it still owns. */
NEAP_EXPORT void neap_bind_in_flight_free(struct neap_in_flight *in_flight)
{
  neap_link_remove(&in_flight->link);
  neap_batch_free(&in_flight->batch);
  free(in_flight);
}

/* Stores the latest view event, so that Lua's pointers to the view's members stay valid. Takes
 * ownership of `event`, which may be NULL, and frees the event stored before. */
NEAP_EXPORT void neap_bind_retain_view(struct neap_channel *channel, struct neap_event *event)
{
  struct neap_bind_channel *c = channel->host;
  struct neap_event *previous = c->view;
  c->view = event;
  if (previous) neap_channel_free_event(previous);
}

/* Returns a double, because LuaJIT's interpreter would allocate an int64_t for each message. */
NEAP_EXPORT double neap_bind_send(struct neap_channel *channel, const struct neap_send *send)
{
  if (neap_bind_is_inherited(channel->world)) return NEAP_REFUSED;
  return (double)neap_channel_send(channel, send);
}

/* Multicasts a body without options. Returns false, having sent nothing, if the send fails or if
 * the backlog of the stack has reached `max_backlog`. */
NEAP_EXPORT bool neap_bind_multicast(
  struct neap_channel *channel, const void *body, uint32_t len, bool is_table, uint32_t max_backlog)
{
  if (!channel->stack || channel->stack->gate.backlog >= max_backlog) return false;
  struct neap_send send = {.body = body, .len = len, .is_table = is_table};
  return neap_bind_send(channel, &send) == 0;
}

NEAP_EXPORT const char *neap_bind_refusal(
  struct neap_channel *channel, const struct neap_send *send)
{
  if (neap_bind_is_inherited(channel->world))
    return "a forked child cannot use the event loop of its parent process";
  return channel->stack ? neap_channel_refusal(channel, send) : NULL;
}

NEAP_EXPORT bool neap_bind_is_call(const struct neap_msg *m)
{
  return neap_msg_is_call(m);
}

NEAP_EXPORT const uint8_t *neap_bind_payload(const struct neap_msg *m, uint32_t *len)
{
  struct neap_slice payload = neap_msg_payload(m);
  *len = payload.len;
  return payload.at;
}

NEAP_EXPORT void neap_bind_count_malformed_value(const struct neap_msg *m)
{
  struct neap_channel *channel = neap_channel_of(m->stack);
  if (channel) channel->malformed_values++;
}

/* Calls flush_sent for the unicasts to `to`, or for all messages if `to` is NULL. */
NEAP_EXPORT double neap_bind_flush_sent(
  struct neap_channel *channel, struct neap_peer *to, uint64_t timeout)
{
  return (double)(to ? neap_channel_flush_sent(channel, to, timeout)
                     : neap_channel_flush_sent_all(channel, timeout));
}

NEAP_EXPORT void neap_bind_msg_free(struct neap_msg *m)
{
  neap_msg_free(m);
}

NEAP_EXPORT void neap_bind_batch_push(struct neap_batch *batch, struct neap_msg *m)
{
  neap_batch_push(batch, m);
}

/* ---- Formatting and references ---- */

NEAP_EXPORT struct neap_peer *neap_bind_peer_ref(struct neap_peer *peer)
{
  return neap_peer_ref(peer);
}

/* Adds a reference to `m` and returns it. */
NEAP_EXPORT struct neap_msg *neap_bind_msg_ref(struct neap_msg *m)
{
  m->refs++;
  return m;
}

/* Writes to `text` the closest match for `wanted` among the space-separated `words`, or "". */
NEAP_EXPORT void neap_bind_suggest(const char *wanted, const char *words, char *text, int size)
{
  struct neap_suggestion suggestion = neap_suggestion_for(wanted);
  char word[NEAP_WORD_MAX + 1], best[NEAP_WORD_MAX + 1] = "";
  while (*words) {
    size_t len = strcspn(words, " ");
    if (len && len < sizeof word) {
      memcpy(word, words, len);
      word[len] = 0;
      /* Clear the previous match, which points into the reused buffer `word`. */
      suggestion.word = NULL;
      neap_suggestion_consider(&suggestion, word);
      if (suggestion.word) memcpy(best, word, len + 1);
    }
    words += len + (words[len] == ' ');
  }
  snprintf(text, (size_t)size, "%s", best);
}

/* ---- Layers and attributes ---- */

/* Returns the layer at index `position` of the channel's stack (0 is the top). Returns NULL if the
 * index is out of range or the channel is closed. */
NEAP_EXPORT struct neap_layer *neap_bind_layer_at(struct neap_channel *channel, int position)
{
  struct neap_stack *stack = channel->stack;
  return stack && position >= 0 && (uint32_t)position < stack->count ? stack->layers[position]
                                                                     : NULL;
}

/* Returns the layer with this name, or NULL if there is none or the channel is closed. */
NEAP_EXPORT struct neap_layer *neap_bind_layer_of(struct neap_channel *channel, const char *name)
{
  return channel->stack ? neap_stack_layer(channel->stack, name) : NULL;
}

/* Converts `value`, a value of attribute `attr`, to the struct that Lua reads through FFI. */
NEAP_EXPORT void neap_bind_attr_value(
  const struct neap_attr *attr, const struct neap_value *value, struct neap_reading *reading)
{
  reading->kind = attr->kind;
  reading->type = attr->type;
  reading->unit = NEAP_UNIT_NONE;
  if (attr->type == NEAP_NUMBER && attr->unit)
    reading->unit = !strcmp(attr->unit, "ns")      ? NEAP_UNIT_TIME
                    : !strcmp(attr->unit, "bytes") ? NEAP_UNIT_SIZE
                                                   : NEAP_UNIT_NONE;
  reading->number = value->number;
  reading->real = value->real;
  neap_attr_text(attr, value, reading->text, sizeof reading->text);
}

/* Implements attribute.number. LuaJIT cannot compile a call that returns a struct. */
NEAP_EXPORT double neap_bind_attr_number(
  const struct neap_layer *layer, const struct neap_attr *attr)
{
  struct neap_value value = neap_attr_get(layer, attr);
  return value.type == NEAP_REAL ? value.real : (double)value.number;
}

/* Stores the current value of a layer's attribute, with its type and unit, in `reading`. */
NEAP_EXPORT void neap_bind_attr_read(
  const struct neap_layer *layer, const struct neap_attr *attr, struct neap_reading *reading)
{
  struct neap_value value = neap_attr_get(layer, attr);
  neap_bind_attr_value(attr, &value, reading);
}

/* Returns the name of the delivery guarantee (such as "mcast_fifo") with this 0-based index, and
 * stores its description and its duties in `texts`. Returns NULL just after the last one. */
NEAP_EXPORT const char *neap_bind_guarantee(int index, const char **texts)
{
  if (!neap_guarantees[index].name) return NULL;
  texts[0] = neap_guarantees[index].doc;
  texts[1] = neap_guarantees[index].duties;
  return neap_guarantees[index].name;
}

/* ---- Digests ---- */

/* core.state_digest(world, channel_id, event_kind, request_id) -> code
 * Reports that the application starts or has finished reading its state for a transfer. At the
 * start, the channel queries the layers for a digest. */
static int state_digest(lua_State *L)
{
  unsigned kind = (unsigned)luaL_checkinteger(L, 3);
  struct neap_state_args args = {.request_id = (uint32_t)luaL_checkinteger(L, 4)};
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_channel_send_state(neap_bind_check_channel(bind), kind, &args);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  return 1;
}

/* core.applied(world, channel_id) -> pointer
 * Returns a struct neap_digest, which the caller must release, with the highest multicast seqno of
 * each sender that the application has finished processing. It is NULL if no layer provides one. */
static int applied(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  lua_pushlightuserdata(L, neap_channel_get_digest(neap_bind_check_channel(bind), false));
  neap_bind_leave(bind);
  return 1;
}

/* core.stall_time(world, channel_id, peer?) -> ns
 * See neap_channel_stall_time(); `peer` is a cdata pointer. This cannot be an FFI function, because
 * its query passes through the Lua layers. */
static int stall_time(lua_State *L)
{
  const struct neap_peer *to =
    lua_isnoneornil(L, 3) ? NULL : *(const struct neap_peer *const *)lua_topointer(L, 3);
  struct neap_bind *bind = neap_bind_enter(L);
  uint64_t time = neap_channel_stall_time(neap_bind_check_channel(bind), to);
  neap_bind_leave(bind);
  lua_pushnumber(L, (double)time);
  return 1;
}

/* core.stall_limit(world, channel_id) -> ns: see neap_channel_stall_limit(). */
static int stall_limit(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  uint64_t limit = neap_channel_stall_limit(neap_bind_check_channel(bind));
  neap_bind_leave(bind);
  lua_pushnumber(L, (double)limit);
  return 1;
}

/* core.poll_leave(world, channel_id, work?, has_progressed?) -> ns
 * See neap_channel_poll_leave(). */
static int poll_leave(lua_State *L)
{
  const char *work = luaL_optstring(L, 3, NULL);
  bool has_progressed = lua_toboolean(L, 4);
  struct neap_bind *bind = neap_bind_enter(L);
  uint64_t delay = neap_channel_poll_leave(neap_bind_check_channel(bind), work, has_progressed);
  neap_bind_leave(bind);
  lua_pushnumber(L, (double)delay);
  return 1;
}

const luaL_Reg neap_bind_state_functions[] = {
  {"poll_leave", poll_leave},
  {"stall_limit", stall_limit},
  {"stall_time", stall_time},
  {"state_digest", state_digest},
  {"applied", applied},
  {NULL, NULL},
};
