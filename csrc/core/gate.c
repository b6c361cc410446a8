/* The send gate, which blocks application sends that exceed a layer's limit; see gate.h. A traffic
 * class (all multicasts, or the unicasts to one peer) is allocated on first use. It caches the
 * lowest of the layers' limits, so that admitting a message usually takes two comparisons. */

#include "core/gate.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"
#include "core/custody.h"
#include "core/layer.h"

static __attribute__((noinline)) struct neap_gate_class *class_create(
  struct neap_stack *stack, struct neap_peer *peer, uint32_t at)
{
  NEAP_ARRAY_RESERVE(stack->gate.classes, stack->gate.capacity, at + 1);
  struct neap_gate_class *class = stack->gate.classes[at] = neap_calloc(1, sizeof *class);
  class->limit = (struct neap_gate_position){UINT64_MAX, UINT64_MAX};
  for (uint32_t i = 0; peer && !stack->closed && i < stack->count; i++) {
    struct neap_layer *layer = stack->layers[i];
    if (layer->open && layer->class->gate_opened) layer->class->gate_opened(layer, peer);
  }
  return class;
}

bool neap_gate_is_open(const struct neap_layer *layer, const struct neap_peer *peer)
{
  const struct neap_gate *gate = &layer->stack->gate;
  return peer->slot + 1 < gate->capacity && gate->classes[peer->slot + 1];
}

static inline struct neap_gate_class *class_of(struct neap_stack *stack, struct neap_peer *peer)
{
  uint32_t at = peer ? peer->slot + 1 : 0;
  if (at < stack->gate.capacity && stack->gate.classes[at]) return stack->gate.classes[at];
  return class_create(stack, peer, at);
}

/* Returns the layer's index in stack->gate.owners, the list of layers that limit sends, assigning
 * one on first use. */
static unsigned owner_index(struct neap_layer *layer)
{
  struct neap_stack *stack = layer->stack;
  if (layer->gate_owner) return layer->gate_owner - 1u;
  unsigned owner = 0;
  while (owner < NEAP_GATE_OWNERS && stack->gate.owners[owner]) owner++;
  NEAP_ASSERT(owner < NEAP_GATE_OWNERS);
  stack->gate.owners[owner] = layer;
  stack->gate.ample_space[owner] = 0;
  for (uint32_t i = 0; i < stack->gate.capacity; i++)
    if (stack->gate.classes[i])
      stack->gate.classes[i]->unseen[owner] = (struct neap_gate_position){0};
  layer->gate_owner = (uint8_t)(owner + 1);
  return owner;
}

static uint64_t space_until(uint64_t limit, uint64_t at)
{
  return limit > at ? limit - at : 0;
}

/* Returns the sum of two positions. UINT64_MAX, which means no limit, stays what it is. */
static struct neap_gate_position add(struct neap_gate_position a, struct neap_gate_position b)
{
  return (struct neap_gate_position){a.bytes + neap_min(b.bytes, UINT64_MAX - a.bytes),
    a.messages + neap_min(b.messages, UINT64_MAX - a.messages)};
}

/* Returns a bit for each layer that refuses a message of `len` bytes. A layer whose window is at
 * least half free accepts any length. Otherwise a message larger than it could never be sent. */
static __attribute__((noinline)) unsigned find_blockers(
  const struct neap_stack *stack, const struct neap_gate_class *class, uint64_t len)
{
  unsigned blockers = 0;
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    if (!class->owned[i]) continue;
    uint64_t bytes = space_until(class->owner_limit[i].bytes, class->admitted.bytes);
    uint64_t ample = stack->gate.ample_space[i];
    bool half_free = bytes && (bytes >= class->max_space[i] / 2 || (ample && bytes >= ample));
    if ((len > bytes && !half_free) || class->admitted.messages >= class->owner_limit[i].messages)
      blockers |= 1u << i;
  }
  return blockers;
}

static void update_limit(struct neap_gate_class *class)
{
  struct neap_gate_position lowest = {UINT64_MAX, UINT64_MAX};
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    const struct neap_gate_position *limit = &class->owner_limit[i];
    if (!class->owned[i]) continue;
    if (limit->bytes < lowest.bytes) lowest.bytes = limit->bytes;
    if (limit->messages < lowest.messages) lowest.messages = limit->messages;
  }
  class->limit = lowest;
}

static void wake_sender(
  struct neap_stack *stack, struct neap_gate_class *class, struct neap_peer *peer)
{
  /* Wait until half the window is free. Otherwise the sender would be woken for every message. */
  if (!class->has_waiter || find_blockers(stack, class, UINT64_MAX) & class->blockers) return;
  class->has_waiter = false;
  if (stack->owner) stack->owner->ops->writable(stack->owner, peer);
}

void neap_gate_set_limit(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t bytes, uint64_t messages)
{
  struct neap_gate_class *class = class_of(layer->stack, peer);
  unsigned owner = owner_index(layer);
  struct neap_gate_position limit =
    add((struct neap_gate_position){bytes, messages}, class->unseen[owner]);
  uint64_t space = space_until(limit.bytes, class->admitted.bytes);
  if (!class->owned[owner] || limit.bytes < class->owner_limit[owner].bytes ||
      space > class->max_space[owner])
    /* The layer's window size is not known here. Estimate it as the largest free space seen since
     * the layer last lowered its send limit. */
    class->max_space[owner] = space;
  class->owned[owner] = true;
  class->owner_limit[owner] = limit;
  update_limit(class);
  wake_sender(layer->stack, class, peer);
}

void neap_gate_set_ample_space(struct neap_layer *layer, uint64_t bytes)
{
  if (bytes || layer->gate_owner) layer->stack->gate.ample_space[owner_index(layer)] = bytes;
}

void neap_gate_clear_limit(struct neap_layer *layer, struct neap_peer *peer)
{
  if (!layer->gate_owner || (peer && !neap_gate_is_open(layer, peer))) return;
  struct neap_gate_class *class = class_of(layer->stack, peer);
  class->owned[layer->gate_owner - 1] = false;
  update_limit(class);
  wake_sender(layer->stack, class, peer);
}

struct neap_gate_position neap_gate_admitted(struct neap_layer *layer, struct neap_peer *peer)
{
  const struct neap_gate_class *class = class_of(layer->stack, peer);
  struct neap_gate_position admitted = class->admitted;
  if (!layer->gate_owner) return admitted;
  const struct neap_gate_position *unseen = &class->unseen[layer->gate_owner - 1];
  return (struct neap_gate_position){admitted.bytes - neap_min(unseen->bytes, admitted.bytes),
    admitted.messages - neap_min(unseen->messages, admitted.messages)};
}

uint64_t neap_gate_count_sends(
  const struct neap_stack *stack, const struct neap_layer *layer, const struct neap_peer *peer)
{
  uint32_t index = peer ? peer->slot + 1 : 0;
  if (index >= stack->gate.capacity || !stack->gate.classes[index]) return 0;
  const struct neap_gate_class *class = stack->gate.classes[index];
  uint64_t others = class->admitted.messages == class->charged_until ? class->charged_count : 0;
  if (layer && layer->gate_owner) others += class->unseen[layer->gate_owner - 1].messages;
  return class->admitted.messages - neap_min(others, class->admitted.messages);
}

bool neap_gate_has_waiter(struct neap_layer *layer, struct neap_peer *peer)
{
  return class_of(layer->stack, peer)->has_waiter;
}

bool neap_gate_is_blocker(struct neap_layer *layer, struct neap_peer *peer)
{
  const struct neap_gate_class *class = class_of(layer->stack, peer);
  return class->has_waiter && layer->gate_owner && class->blockers >> (layer->gate_owner - 1) & 1;
}

/* Records that a sender is blocked, and informs the layers so that they can solicit acks. */
static void mark_blocked(
  struct neap_stack *stack, struct neap_gate_class *class, struct neap_peer *peer)
{
  if (class->has_waiter) return;
  class->has_waiter = true;
  neap_stack_event_down(stack, &NEAP_EVENT(send_blocked, .peer = neap_peer_ref(peer)));
}

bool neap_gate_admit(struct neap_stack *stack, struct neap_peer *to, uint32_t len)
{
  struct neap_gate_class *class = class_of(stack, to);
  unsigned blockers = neap_gate_fits(class, len) ? 0 : find_blockers(stack, class, len);
  if (blockers) {
    class->blockers = blockers;
    mark_blocked(stack, class, to);
    return false;
  }
  class->admitted.bytes += len;
  class->admitted.messages++;
  class->overdraft = 0;
  return true;
}

bool neap_gate_overdraw(struct neap_stack *stack, struct neap_peer *to, uint32_t len, uint64_t max)
{
  struct neap_gate_class *class = class_of(stack, to);
  if (class->overdraft >= max) return false;
  class->overdraft += neap_min(len + NEAP_GATE_MESSAGE_OVERHEAD, max); /* Spares a larger limit. */
  class->admitted.bytes += len;
  class->admitted.messages++;
  return true;
}

bool neap_gate_charge(struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_stack *stack = layer->stack;
  if (!neap_gate_admit(stack, m->to, m->len)) return false;
  m->charge = m->len;
  m->charge_count = 1;
  struct neap_gate_class *class = class_of(stack, m->to);
  if (class->admitted.messages != class->charged_until + 1) class->charged_count = 0;
  class->charged_count++;
  class->charged_until = class->admitted.messages;
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    if (!stack->gate.owners[i] || stack->gate.owners[i]->position >= layer->position) continue;
    class->unseen[i] = add(class->unseen[i], (struct neap_gate_position){m->len, 1});
    class->owner_limit[i] = add(class->owner_limit[i], (struct neap_gate_position){m->len, 1});
  }
  update_limit(class);
  if (layer->custodian) neap_custody_on_charge(layer, m);
  return true;
}

void neap_gate_refund(struct neap_stack *stack, unsigned position, struct neap_peer *to,
  uint32_t bytes, uint32_t messages)
{
  if ((!bytes && !messages) || stack->closing) return;
  while (position < stack->count && !stack->layers[position]->gate_owner) position++;
  if (position >= stack->count) return;
  struct neap_gate_class *class = class_of(stack, to);
  class->admitted.bytes -= bytes;
  class->admitted.messages -= messages;
  wake_sender(stack, class, to);
}

bool neap_gate_blocks_on_backlog(struct neap_stack *stack, struct neap_peer *to)
{
  struct neap_gate_class *class = class_of(stack, to);
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++)
    if (class->owned[i]) return false;
  class->peer = to;
  class->awaits_backlog = true;
  return true;
}

void neap_gate_clear_backlog(struct neap_stack *stack)
{
  bool was_full = stack->gate.backlog >= NEAP_GATE_BACKLOG_MAX;
  stack->gate.backlog = 0;
  for (uint32_t i = 0; was_full && i < stack->gate.capacity; i++) {
    struct neap_gate_class *class = stack->gate.classes[i];
    if (!class || !class->awaits_backlog) continue;
    class->awaits_backlog = false;
    if (stack->owner) stack->owner->ops->writable(stack->owner, class->peer);
  }
}

bool neap_gate_rsvp_available(struct neap_stack *stack)
{
  bool available = !stack->gate.rsvp_limited || stack->gate.rsvp_count < stack->gate.rsvp_limit;
  stack->gate.rsvp_has_waiter |= !available;
  return available;
}

void neap_gate_admit_rsvp(struct neap_stack *stack)
{
  stack->gate.rsvp_count++;
}

void neap_gate_set_rsvp_limit(struct neap_layer *layer, uint64_t limit)
{
  struct neap_stack *stack = layer->stack;
  stack->gate.rsvp_limit = limit;
  stack->gate.rsvp_limited = true;
  if (!stack->gate.rsvp_has_waiter || stack->gate.rsvp_count >= limit) return;
  stack->gate.rsvp_has_waiter = false;
  /* Wake the blocked RSVP sender. Its destination was not recorded, so the peer is NULL. */
  if (stack->owner) stack->owner->ops->writable(stack->owner, NULL);
}

struct neap_gate_position neap_gate_space(struct neap_stack *stack, struct neap_peer *peer)
{
  const struct neap_gate_class *class = class_of(stack, peer);
  if (class->limit.bytes == UINT64_MAX && class->limit.messages == UINT64_MAX) return class->limit;
  return (struct neap_gate_position){space_until(class->limit.bytes, class->admitted.bytes),
    space_until(class->limit.messages, class->admitted.messages)};
}
