#include "core/gate.h"

#include "base/array.h"
#include "core/layer.h"

#include <stdlib.h>

static __attribute__((noinline)) struct neap_gate_class *class_make(
  struct neap_stack *stack, uint32_t at)
{
  NEAP_ARRAY_RESERVE(stack->gates, stack->gates_capacity, at + 1);
  if (!stack->gates[at]) {
    stack->gates[at] = calloc(1, sizeof **stack->gates);
    NEAP_ASSERT(stack->gates[at]);
    stack->gates[at]->limit = (struct neap_gate_position){UINT64_MAX, UINT64_MAX};
  }
  return stack->gates[at];
}

static inline struct neap_gate_class *class_of(
  struct neap_stack *stack, const struct neap_peer *peer)
{
  uint32_t at = peer ? peer->slot + 1 : 0;
  if (at < stack->gates_capacity && stack->gates[at]) return stack->gates[at];
  return class_make(stack, at);
}

/* The layer's row, taken at its first word. */
static unsigned row_of(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  if (layer->gate_owner) return layer->gate_owner - 1u;
  unsigned row = 0;
  while (row < NEAP_GATE_OWNERS && stack->gate_owners[row]) row++;
  NEAP_ASSERT(row < NEAP_GATE_OWNERS);
  stack->gate_owners[row] = layer;
  layer->gate_owner = (uint8_t)(row + 1);
  return row;
}

static uint64_t ahead(uint64_t horizon, uint64_t at)
{
  return horizon > at ? horizon - at : 0;
}

/* Room of the class; half: whether each owner has at least half of its best room. */
static struct neap_gate_position room_of(const struct neap_gate_class *class, bool *half)
{
  struct neap_gate_position room = {UINT64_MAX, UINT64_MAX};
  *half = true;
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    if (!class->owned[i]) continue;
    uint64_t bytes = ahead(class->owner_limit[i].bytes, class->admitted.bytes);
    uint64_t messages = ahead(class->owner_limit[i].messages, class->admitted.messages);
    if (bytes < room.bytes) room.bytes = bytes;
    if (messages < room.messages) room.messages = messages;
    if (bytes < class->max_space[i] / 2 || !bytes) *half = false;
  }
  return room;
}

static void find_limit(struct neap_gate_class *class)
{
  struct neap_gate_position limit = {UINT64_MAX, UINT64_MAX};
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    const struct neap_gate_position *horizon = &class->owner_limit[i];
    if (!class->owned[i]) continue;
    if (horizon->bytes < limit.bytes) limit.bytes = horizon->bytes;
    if (horizon->messages < limit.messages) limit.messages = horizon->messages;
  }
  class->limit = limit;
}

static void tell(struct neap_stack *stack, struct neap_gate_class *class, struct neap_peer *peer)
{
  bool half;
  struct neap_gate_position room = room_of(class, &half);
  /* A little room would be used up at once and wake the sender for every message. */
  if (!class->wanted || !half || !room.messages) return;
  class->wanted = false;
  if (stack->owner) stack->owner->ops->writable(stack->owner, peer);
}

void neap_gate_set_limit(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t bytes, uint64_t messages)
{
  struct neap_gate_class *class = class_of(layer->stack, peer);
  unsigned row = row_of(layer);
  uint64_t room = ahead(bytes, class->admitted.bytes);
  if (!class->owned[row] || bytes < class->owner_limit[row].bytes || room > class->max_space[row])
    class->max_space[row] = room; /* A lowered limit starts over. */
  class->owned[row] = true;
  class->owner_limit[row] = (struct neap_gate_position){bytes, messages};
  find_limit(class);
  tell(layer->stack, class, peer);
}

void neap_gate_clear_limit(struct neap_layer *layer, struct neap_peer *peer)
{
  if (!layer->gate_owner) return;
  struct neap_gate_class *class = class_of(layer->stack, peer);
  class->owned[layer->gate_owner - 1] = false;
  find_limit(class);
  tell(layer->stack, class, peer);
}

struct neap_gate_position neap_gate_admitted(struct neap_layer *layer, struct neap_peer *peer)
{
  return class_of(layer->stack, peer)->admitted;
}

bool neap_gate_wanted(struct neap_layer *layer, struct neap_peer *peer)
{
  return class_of(layer->stack, peer)->wanted;
}

static void want(struct neap_stack *stack, struct neap_gate_class *class, struct neap_peer *peer)
{
  if (class->wanted) return;
  class->wanted = true;
  neap_stack_event_down(stack, &NEAP_EVENT(send_blocked, .peer = neap_peer_ref(peer)));
}

/* Near the end of the room it takes a closer look. */
static __attribute__((noinline)) bool may_pass(const struct neap_gate_class *class, uint32_t len)
{
  bool half;
  struct neap_gate_position room = room_of(class, &half);
  return room.messages && (len <= room.bytes || half);
}

bool neap_gate_admit(struct neap_stack *stack, struct neap_peer *to, uint32_t len)
{
  struct neap_gate_class *class = class_of(stack, to);
  if (!neap_gate_fits(class, len) && !may_pass(class, len)) {
    want(stack, class, to);
    return false;
  }
  class->admitted.bytes += len;
  class->admitted.messages++;
  return true;
}

bool neap_gate_rsvp_available(struct neap_stack *stack)
{
  bool may = !stack->rsvp_limited || stack->rsvp_count < stack->rsvp_limit;
  stack->rsvp_wanted |= !may;
  return may;
}

void neap_gate_admit_rsvp(struct neap_stack *stack)
{
  stack->rsvp_count++;
}

void neap_gate_set_rsvp_limit(struct neap_layer *layer, uint64_t horizon)
{
  struct neap_stack *stack = layer->stack;
  stack->rsvp_limit = horizon;
  stack->rsvp_limited = true;
  if (!stack->rsvp_wanted || stack->rsvp_count >= horizon) return;
  stack->rsvp_wanted = false;
  if (stack->owner) stack->owner->ops->writable(stack->owner, NULL); /* Whatever class it is for. */
}

struct neap_gate_position neap_gate_space(struct neap_stack *stack, struct neap_peer *peer)
{
  bool half;
  return room_of(class_of(stack, peer), &half);
}
