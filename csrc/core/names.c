/* Addressing members by name; see names.h. */

#include "core/names.h"

#include "base/array.h"
#include "base/fnv.h"
#include "core/layer.h"

#include <stdlib.h>
#include <string.h>

/* Long enough for several lookups and an encryption handshake. An older message is hardly useful to
 * a protocol that repairs its own losses. */
#define MAX_WAIT NEAP_S(2)

/* Returns the position of the discovery layer, or -1. */
static int find_discovery(const struct neap_stack *stack)
{
  return neap_find_provider(stack->layers, stack->count, "discovery");
}

void neap_look_up_names(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  if (neap_now(layer) < stack->names.next_lookup) return;
  int position = find_discovery(stack);
  if (position < 0) return;
  stack->names.next_lookup = neap_now(layer) + NEAP_NAME_LOOKUP_INTERVAL;
  neap_mailbox_push_event(stack, stack->layers[position]->down_box,
    &NEAP_EVENT(resolve_peer, .peer = neap_peer_ref(stack->self), .refresh = true));
  neap_stack_ready(stack);
}

bool neap_require_names(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  if (stack->names.required) return true;
  int position = find_discovery(stack);
  if (position <= layer->position) return false;
  stack->names.required = stack->layers[position]->bypass_disabled = true;
  neap_look_up_names(layer);
  return true;
}

struct neap_addr neap_name_address(const struct neap_stack *stack, const char *name)
{
  struct neap_addr addr = {.kind = NEAP_ADDR_UUID};
  uint64_t hash = neap_fnv64(NEAP_FNV64_BASIS, name, strlen(name));
  for (int i = 0; i < 8; i++) {
    addr.bytes[i] = (uint8_t)(stack->names.scope >> 8 * i);
    addr.bytes[8 + i] = (uint8_t)(hash >> 8 * i);
  }
  return addr;
}

struct neap_peer *neap_peer_named(struct neap_layer *layer, const char *name)
{
  struct neap_stack *stack = layer->stack;
  size_t len = strlen(name);
  if (!len || len >= NEAP_NAME_MAX || !neap_require_names(layer)) return NULL;
  struct neap_peer *peer = neap_peer_find_named(stack, name);
  if (peer) {
    bool is_silent =
      !peer->heard_at || neap_now(layer) - peer->heard_at > NEAP_NAME_LOOKUP_INTERVAL;
    if ((is_silent || peer->is_foreign) && !peer->self) neap_look_up_names(layer);
    return peer;
  }
  struct neap_addr addr = neap_name_address(stack, name);
  addr.words[0] = stack->self->addr.words[0]; /* The prefix of a Neap member. */
  if (!(peer = neap_peer_intern(stack, &addr))) return NULL;
  peer->is_placeholder = true;
  neap_peer_set_name(peer, name, (uint32_t)len);
  return peer;
}

/* ---- Waiting messages ---- */

static bool is_outgoing(const struct neap_msg *m)
{
  return m->to && m->to->is_placeholder;
}

static void drop(struct neap_name_queue *queue, struct neap_msg *m)
{
  struct neap_layer *layer = queue->timer.layer;
  char text[NEAP_ADDR_TEXT];
  queue->dropped++;
  if (neap_may_warn(&queue->warning_limit, neap_now(layer))) {
    if (is_outgoing(m))
      neap_warn(layer, NULL, "dropping messages to '%s': no member with that name has been found",
        m->to->name);
    else
      neap_warn(layer, m->from, "dropping messages from %s, which has not told its name",
        neap_peer_text(m->from, text));
  }
  neap_drop_msg(layer, m);
}

void neap_name_queue_add(struct neap_name_queue *queue, struct neap_msg *m)
{
  queue->bytes += m->len;
  while (queue->count &&
         (queue->count == NEAP_NAME_QUEUE_MESSAGES || queue->bytes > NEAP_NAME_QUEUE_BYTES)) {
    queue->bytes -= queue->waits[0].m->len;
    drop(queue, queue->waits[0].m);
    memmove(queue->waits, queue->waits + 1, --queue->count * sizeof *queue->waits);
  }
  NEAP_ARRAY_RESERVE(queue->waits, queue->capacity, queue->count + 1);
  queue->waits[queue->count++] =
    (struct neap_name_wait){m, neap_now(queue->timer.layer) + MAX_WAIT};
}

/* Returns true if the message can go on. An outgoing one then has its real destination. */
static bool resolve(struct neap_stack *stack, struct neap_msg **m)
{
  if (!is_outgoing(*m)) return (*m)->from->name[0];
  struct neap_peer *to = neap_peer_find_named(stack, (*m)->to->name);
  /* If several members answer at once, their names are known before their addresses. */
  if (!to || !to->physical_addr.kind) return false;
  neap_msg_set_to(*m = neap_msg_unshare(*m), to);
  return true;
}

void neap_name_queue_take(struct neap_name_queue *queue, struct neap_batch *ready)
{
  struct neap_layer *layer = queue->timer.layer;
  uint32_t count = queue->count;
  queue->count = 0;
  queue->bytes = 0;
  for (uint32_t i = 0; i < count; i++) {
    struct neap_name_wait wait = queue->waits[i];
    if (neap_now(layer) >= wait.expires_at) {
      drop(queue, wait.m);
    } else if (resolve(layer->stack, &wait.m)) {
      neap_batch_push(ready, wait.m);
    } else {
      queue->waits[queue->count++] = wait;
      queue->bytes += wait.m->len;
    }
  }
  if (!queue->count) return;
  neap_look_up_names(layer);
  neap_timer_reduce(layer, &queue->timer, NEAP_NAME_LOOKUP_INTERVAL);
}

void neap_name_queue_close(struct neap_name_queue *queue)
{
  while (queue->count) neap_msg_free(queue->waits[--queue->count].m);
  free(queue->waits);
}
