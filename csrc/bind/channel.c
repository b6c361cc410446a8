/* bind_channel: what Lua calls by FFI for channels, messages and attributes.
 *
 * Nothing here runs a turn or calls a layer, so compiled code may call it. */

#include "bind/bind.h"

#include "base/text.h"
#include "core/guarantee.h"
#include "layers/builtin.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* ---- rows and messages ---- */

struct neap_channel *neap_bind_next_delivery(struct neap_world *world, struct neap_delivery *row)
{
  while (!neap_list_empty(&world->busy)) {
    struct neap_channel *channel = NEAP_CONTAINER_OF(world->busy.next, struct neap_channel, busy);
    if (neap_channel_next(channel, row)) return channel;
  }
  return NULL;
}

struct neap_in_flight *neap_bind_in_flight_new(struct neap_channel *channel)
{
  struct neap_in_flight *hand = calloc(1, sizeof *hand);
  NEAP_ASSERT(hand);
  hand->bind = channel->world->host;
  hand->channel = channel;
  hand->next = hand->bind->hands;
  hand->bind->hands = hand;
  return hand;
}

static struct neap_inbox *inbox_at(struct neap_channel *channel, int slot)
{
  return slot >= 0 && (uint32_t)slot < channel->inboxes_capacity ? channel->inboxes[slot] : NULL;
}

/* The next message of the sender in this slot, now in hand; NULL when none is allowed yet.  By
 * slot, because the inbox goes with a stack that closes while its callback waits. */
struct neap_msg *neap_bind_in_flight_take(struct neap_in_flight *hand, int slot)
{
  struct neap_inbox *inbox = inbox_at(hand->channel, slot);
  struct neap_msg *m = inbox ? neap_inbox_take(hand->channel, inbox) : NULL;
  if (m) neap_batch_push(&hand->batch, m);
  return m;
}

/* The next message of the sender in this slot, still in its inbox; NULL when none is allowed. */
const struct neap_msg *neap_bind_inbox_peek(struct neap_channel *channel, int slot)
{
  struct neap_inbox *inbox = inbox_at(channel, slot);
  return inbox && inbox->deliverable && !channel->suspended ? inbox->first : NULL;
}

/* The first one there that begins so, wherever it stands: the caller's, to free. */
struct neap_msg *neap_bind_inbox_take_matching(
  struct neap_channel *channel, int slot, const char *bytes, int len)
{
  struct neap_inbox *inbox = inbox_at(channel, slot);
  return inbox ? neap_inbox_take_matching(channel, inbox, bytes, (uint32_t)len) : NULL;
}

/* Does the last message that waits begin with these bytes?  2: yes; 1: no; 0: nothing waits. */
int neap_bind_inbox_last_matches(struct neap_channel *channel, int slot, const char *bytes, int len)
{
  const struct neap_inbox *inbox = inbox_at(channel, slot);
  const struct neap_msg *m = inbox ? inbox->last : NULL;
  if (!m) return 0;
  return m->len >= (uint32_t)len && !memcmp(m->body, bytes, (size_t)len) ? 2 : 1;
}

/* The callback returned: what was in hand is freed, and its receipts with it. */
void neap_bind_in_flight_release(struct neap_in_flight *hand)
{
  neap_batch_free(&hand->batch);
}

void neap_bind_in_flight_free(struct neap_in_flight *hand)
{
  struct neap_in_flight **at = &hand->bind->hands;
  while (*at != hand) at = &(*at)->next;
  *at = hand->next;
  neap_batch_free(&hand->batch);
  free(hand);
}

struct neap_inbox *neap_bind_next_inbox(struct neap_channel *channel, uint32_t *slot)
{
  return neap_channel_next_inbox(channel, slot);
}

void neap_bind_free_event(struct neap_event *note)
{
  neap_channel_free_event(note);
}

/* The journal's last row but so many; NULL: there is none. */
struct neap_journal_entry *neap_bind_journal(struct neap_channel *channel, int back)
{
  struct neap_journal *journal = &channel->journal;
  return neap_journal_at(journal, journal->written - 1 - (uint64_t)back);
}

void neap_bind_journal_undone(struct neap_channel *channel, uint64_t set)
{
  neap_journal_mark_undone(&channel->journal, set);
}

/* Keeps this note as the one of the current view; NULL: none any more. */
void neap_bind_retain_view(struct neap_channel *channel, struct neap_event *note)
{
  struct neap_bind_channel *c = channel->host;
  struct neap_event *before = c->view;
  c->view = note;
  if (before) neap_channel_free_event(before);
}

double neap_bind_send(struct neap_channel *channel, const struct neap_send *send)
{
  return (double)neap_channel_send(channel, send);
}

double neap_bind_flush_sent(struct neap_channel *channel, struct neap_peer *to, uint64_t timeout)
{
  return (double)neap_channel_flush(channel, to, timeout);
}

/* Is there room for at least something in this class? */
bool neap_bind_room(struct neap_channel *channel, struct neap_peer *peer)
{
  if (!channel->stack) return false;
  struct neap_gate_position room = neap_gate_space(channel->stack, peer);
  return room.bytes && room.messages;
}

void neap_bind_wake(struct neap_world *world)
{
  if (world->class->wake) world->class->wake(world);
}

void neap_bind_msg_free(struct neap_msg *m)
{
  neap_msg_free(m);
}

struct neap_msg *neap_bind_msg_clone(struct neap_msg *m)
{
  return neap_msg_clone(m);
}

struct neap_msg *neap_bind_msg_new_internal(
  struct neap_layer *layer, struct neap_peer *to, int flags)
{
  return neap_msg_new_internal(layer, to, (unsigned)flags);
}

void neap_bind_msg_set_body(struct neap_msg *m, const char *bytes, int len)
{
  neap_msg_set_body(m, bytes, (uint32_t)len);
}

void neap_bind_batch_push(struct neap_batch *batch, struct neap_msg *m)
{
  neap_batch_push(batch, m);
}

struct neap_msg *neap_bind_take(struct neap_batch *batch)
{
  return neap_batch_pop(batch);
}

void neap_bind_batch_free(struct neap_batch *batch)
{
  neap_batch_free(batch);
}

/* ---- text ---- */

void neap_bind_view_text(struct neap_view *view, char *text, int size)
{
  neap_view_text(view, text, (size_t)size);
}

struct neap_peer *neap_bind_peer_ref(struct neap_peer *peer)
{
  return neap_peer_ref(peer);
}

void neap_bind_peer_unref(struct neap_peer *peer)
{
  neap_peer_unref(peer);
}

void neap_bind_addr_text(const struct neap_addr *addr, char *text)
{
  neap_addr_text(addr, text);
}

const char *neap_bind_code_text(int code)
{
  return neap_code_text(code);
}

struct neap_msg *neap_bind_msg_ref(struct neap_msg *m)
{
  m->refs++;
  return m;
}

const char *neap_bind_live_text(int live)
{
  return neap_live_text((unsigned)live);
}

/* The nearest of these words (separated by spaces), "" when none is near. */
void neap_bind_suggest(const char *wanted, const char *words, char *text, int size)
{
  struct neap_suggestion nearest = neap_suggestion_for(wanted);
  char word[NEAP_WORD_MAX + 1], best[NEAP_WORD_MAX + 1] = "";
  while (*words) {
    size_t len = strcspn(words, " ");
    if (len && len < sizeof word) {
      memcpy(word, words, len);
      word[len] = 0;
      nearest.word = NULL; /* It would point into `word`. */
      neap_suggestion_consider(&nearest, word);
      if (nearest.word) memcpy(best, word, len + 1);
    }
    words += len + (words[len] == ' ');
  }
  snprintf(text, (size_t)size, "%s", best);
}

/* ---- layers and attributes ---- */

struct neap_layer *neap_bind_layer_at(struct neap_channel *channel, int position)
{
  struct neap_stack *stack = channel->stack;
  return stack && position >= 0 && (uint32_t)position < stack->count ? stack->layers[position]
                                                                     : NULL;
}

struct neap_layer *neap_bind_layer_of(struct neap_channel *channel, const char *name)
{
  return channel->stack ? neap_stack_layer(channel->stack, name) : NULL;
}

const struct neap_attr *neap_bind_attr_find(const struct neap_class *class, const char *name)
{
  return neap_attr_find(class, name);
}

void neap_bind_attr_value(
  const struct neap_attr *attr, const struct neap_value *value, struct neap_reading *reading)
{
  reading->kind = attr->kind;
  reading->type = attr->type;
  reading->live = attr->live;
  reading->unit = NEAP_UNIT_NONE;
  if (attr->type == NEAP_NUMBER && attr->unit)
    reading->unit = !strcmp(attr->unit, "ns")      ? NEAP_UNIT_TIME
                    : !strcmp(attr->unit, "bytes") ? NEAP_UNIT_SIZE
                                                   : NEAP_UNIT_NONE;
  reading->number = value->number;
  reading->real = value->real;
  neap_attr_text(attr, value, reading->text, sizeof reading->text);
}

void neap_bind_attr_read(
  const struct neap_layer *layer, const struct neap_attr *attr, struct neap_reading *reading)
{
  struct neap_value value = neap_attr_get(layer, attr);
  neap_bind_attr_value(attr, &value, reading);
}

void neap_bind_attr_unknown(
  const struct neap_class *class, const char *layer, const char *name, char *why, int size)
{
  neap_attr_unknown(class, layer, name, why, (size_t)size);
}

int neap_bind_attr_parse(
  const struct neap_attr *attr, const char *text, struct neap_value *value, char *why, int size)
{
  return neap_attr_parse(attr, text, value, why, (size_t)size);
}

int neap_bind_attr_number(
  const struct neap_attr *attr, double number, struct neap_value *value, char *why, int size)
{
  return neap_attr_number(attr, number, value, why, (size_t)size);
}

int neap_bind_quantity_parse(
  const char *text, const char *unit, uint64_t *number, char *why, int size)
{
  return neap_quantity_parse(text, unit, number, why, (size_t)size);
}

void neap_bind_quantity_text(uint64_t number, const char *unit, char *text, int size)
{
  neap_quantity_text(number, unit, text, (size_t)size);
}

const struct neap_class *neap_bind_class(int index)
{
  return neap_classes[index];
}

/* The promise words, one after the other; NULL at the end. */
const char *neap_bind_guarantee(int index, const char **doc)
{
  if (neap_guarantees[index].name) *doc = neap_guarantees[index].doc;
  return neap_guarantees[index].name;
}

/* bind_state: transfers of state, for Lua.
 *
 * Words go by FFI; what asks layers, which may be written in Lua, by functions. */

static struct neap_channel *channel_of(struct neap_bind *bind, lua_State *L)
{
  lua_Integer id = lua_tointeger(L, 3); /* No number: 0, which nobody has. */
  for (struct neap_bind_channel *c = bind->channels; c; c = c->next)
    if (c->channel->id == (uint32_t)id) return c->channel;
  neap_bind_leave(bind);
  luaL_error(L, "there is no channel %d in this world", (int)id);
  return NULL;
}

/* A word that needs no digest; 0, or negative. */
int neap_bind_send_state(struct neap_channel *channel, int word, const struct neap_state_args *what)
{
  return neap_channel_send_state(channel, (unsigned)word, what);
}

void neap_bind_drained(struct neap_channel *channel, uint64_t number, int code)
{
  neap_channel_drained(channel, number, code);
}

void neap_bind_set_policy(struct neap_channel *channel, bool on)
{
  neap_channel_set_policy(channel, on);
}

int neap_bind_order_view(
  struct neap_channel *channel, uint64_t number, const uint16_t *places, int count)
{
  return neap_channel_order_view(channel, number, places, (uint32_t)count);
}

/* core.state_digest(world, id, word, ticket): the state is read from now on, or was read now. */
static int state_digest(lua_State *L)
{
  unsigned word = (unsigned)luaL_checkinteger(L, 3);
  struct neap_state_args what = {.request_id = (uint32_t)luaL_checkinteger(L, 4)};
  struct neap_bind *bind = neap_bind_enter(L);
  int code = neap_channel_send_state(channel_of(bind, L), word, &what);
  neap_bind_leave(bind);
  lua_pushinteger(L, code);
  return 1;
}

/* core.applied(world, id): { address, name, seqno, ... } of each member; nil: nobody knows. */
static int applied(lua_State *L)
{
  struct neap_bind *bind = neap_bind_enter(L);
  struct neap_digest *digest = neap_channel_get_digest(channel_of(bind, L), false);
  int n = 0;
  neap_bind_leave(bind);
  if (!digest) return 0;
  lua_newtable(L);
  for (uint32_t i = 0; i < digest->count; i++) {
    char address[NEAP_ADDR_TEXT];
    neap_addr_text(&digest->entries[i].peer->addr, address);
    lua_pushstring(L, address);
    lua_rawseti(L, -2, ++n);
    lua_pushstring(L, digest->entries[i].peer->name);
    lua_rawseti(L, -2, ++n);
    lua_pushnumber(L, (lua_Number)digest->entries[i].delivered);
    lua_rawseti(L, -2, ++n);
  }
  neap_digest_unref(digest);
  return 1;
}

const luaL_Reg neap_bind_state_functions[] = {
  {"state_digest", state_digest},
  {"applied", applied},
  {NULL, NULL},
};
