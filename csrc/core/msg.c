/* Allocation of message descriptors (struct neap_msg) and slabs (reference-counted body buffers).
 *
 * Both are pooled per world (event loop or simulation); see core/msg_pool.h for the descriptors.
 * Several small bodies share one slab. */

#include "core/msg.h"

#include "base/alloc.h"
#include "core/custody.h"
#include "core/layer.h"
#include "core/msg_pool.h"

/* Limits the free list, so that memory is released after a burst. */
enum { SLAB_POOL_MAX = 128 };

/* Larger slabs have a free list too, because malloc tends to return their pages to the kernel, and
 * faulting them in again costs several times as much as filling them. The list holds two bodies of
 * the default maximum size. The idle time is a guess. */
enum { LARGE_POOL_BYTES = 32 << 20 };
#define LARGE_POOL_IDLE NEAP_S(1)

/* ---- Slabs ---- */

/* Rounds a large size up by less than a quarter, so that similar bodies can reuse a slab. */
static uint32_t size_class(uint32_t size)
{
  if (size <= NEAP_SLAB_BYTES) return NEAP_SLAB_BYTES;
  if (size > LARGE_POOL_BYTES) return size;
  uint32_t step = 1u << (29 - __builtin_clz(size));
  return (size + step - 1) & ~(step - 1);
}

/* Frees the large slabs that exceed `max_bytes`, starting with those that were freed first. */
static void limit_large_slabs(struct neap_world *world, uint32_t max_bytes)
{
  for (struct neap_slab **at = &world->large_slabs, *slab; (slab = *at);) {
    if (slab->size <= max_bytes) {
      max_bytes -= slab->size;
      at = &slab->next;
    } else {
      *at = slab->next;
      free(slab);
    }
  }
}

static struct neap_slab *take_large_slab(struct neap_world *world, uint32_t size)
{
  struct neap_slab **at = &world->large_slabs;
  while (*at && (*at)->size != size) at = &(*at)->next;
  struct neap_slab *slab = *at;
  if (slab) *at = slab->next;
  return slab;
}

void neap_slab_trim(struct neap_world *world, bool is_closing)
{
  if (is_closing || world->now - world->large_freed_at >= LARGE_POOL_IDLE)
    limit_large_slabs(world, 0);
}

struct neap_slab *neap_slab_new(struct neap_world *world, uint32_t size)
{
  return neap_slab_new_exact(world, size_class(size));
}

struct neap_slab *neap_slab_new_exact(struct neap_world *world, uint32_t size)
{
  struct neap_slab *slab = NULL;
  if (size == NEAP_SLAB_BYTES && (slab = world->slabs)) {
    world->slabs = slab->next;
    world->slab_count--;
  } else if (size > NEAP_SLAB_BYTES) {
    slab = take_large_slab(world, size);
  }
  if (!slab) slab = neap_malloc(sizeof *slab + size);
  slab->refs = 1;
  slab->size = size;
  slab->used = 0;
  slab->background = false;
  slab->next = slab->parent = NULL;
  world->slabs_in_use++;
  return slab;
}

void neap_slab_free(struct neap_world *world, struct neap_slab *slab)
{
  NEAP_ASSERT(slab->refs);
  if (--slab->refs) return;
  NEAP_ASSERT(world->slabs_in_use);
  world->slabs_in_use--;
  if (slab->parent) neap_slab_free(world, slab->parent);
  if (slab->size > NEAP_SLAB_BYTES && slab->size == size_class(slab->size)) {
    slab->next = world->large_slabs;
    world->large_slabs = slab;
    world->large_freed_at = world->now;
    limit_large_slabs(world, LARGE_POOL_BYTES);
    return;
  }
  if (slab->size != NEAP_SLAB_BYTES || world->slab_count >= SLAB_POOL_MAX) {
    free(slab);
    return;
  }
  slab->next = world->slabs;
  world->slabs = slab;
  world->slab_count++;
}

/* ---- Descriptors ---- */

/* Returns an uninitialized message struct. */
static inline struct neap_msg *alloc_descriptor(struct neap_stack *stack)
{
  stack->pools.msgs_in_use++;
  return neap_msg_pool_take(stack->pools.msgs);
}

/* Returns an empty message whose `from` the caller must set. Assigning the fields one by one is
 * cheaper than clearing the whole struct. */
static inline struct neap_msg *alloc_empty(struct neap_stack *stack)
{
  struct neap_msg *m = alloc_descriptor(stack);
  m->next = NULL;
  m->present = 0;
  m->to = NULL;
  m->body = NULL;
  m->len = m->charge = 0;
  m->slab = NULL;
  m->stack = stack;
  m->receipts = NULL;
  m->seqno = 0;
  m->byte_counter = NULL;
  m->watches = NULL;
  m->origin = NULL;
  m->custody = NULL;
  m->refs = 1;
  m->request_id = m->send_id = 0;
  m->flags = 0;
  m->type = NEAP_TYPE_EMPTY;
  m->marks = NEAP_NULL_BODY;
  m->charge_count = m->stray_slot = 0;
  return m;
}

struct neap_msg *neap_msg_new(struct neap_stack *stack)
{
  struct neap_msg *m = alloc_empty(stack);
  m->from = neap_peer_ref(stack->self);
  return m;
}

struct neap_msg *neap_msg_new_received(
  struct neap_peer *from, struct neap_peer *to, struct neap_slab *slab)
{
  struct neap_msg *m = alloc_empty(from->stack);
  m->from = neap_peer_ref(from);
  m->to = neap_peer_ref(to);
  m->slab = neap_slab_ref(slab);
  return m;
}

struct neap_msg *neap_msg_new_internal(
  struct neap_layer *layer, struct neap_peer *to, unsigned flags)
{
  struct neap_msg *m = neap_msg_new(layer->stack);
  m->marks |= NEAP_INTERNAL;
  if (layer->stack->world->background) m->marks |= NEAP_BACKGROUND;
  if (layer->custodian && layer->class->traits & NEAP_OPTIONAL) flags |= NEAP_FROM_OPTIONAL;
  m->flags = (uint16_t)flags;
  neap_msg_set_to(m, to);
  return m;
}

/* Equivalent to neap_slab_free(), but avoids the call unless this is the last reference. */
static inline void unref_slab(struct neap_world *world, struct neap_slab *slab)
{
  if (slab->refs > 1)
    slab->refs--;
  else
    neap_slab_free(world, slab);
}

static inline void unref_peer(struct neap_stack *stack, struct neap_peer *peer)
{
  NEAP_ASSERT(peer->refs);
  if (!--peer->refs) neap_peers_collect_if_expired(stack);
}

/* Releases the references that `m` holds and returns the struct to the pool. The caller
 * must deal with m->origin and m->custody. */
static inline void free_descriptor(struct neap_msg *m)
{
  struct neap_stack *stack = m->stack;
  if ((uintptr_t)m->receipts | (uintptr_t)m->byte_counter | (uintptr_t)m->watches)
    neap_msg_release_trackers(m);
  if (m->slab) unref_slab(stack->world, m->slab);
  unref_peer(stack, m->from);
  if (m->to) unref_peer(stack, m->to);
  NEAP_ASSERT(stack->pools.msgs_in_use);
  stack->pools.msgs_in_use--;
  neap_msg_pool_put(stack->pools.msgs, m);
}

/* Frees a message that has an origin or a custody record. The depth of the recursion is bounded by
 * the number of layers. */
static __attribute__((noinline)) void free_derived(struct neap_msg *m)
{
  struct neap_msg *origin = m->origin;
  if (m->custody) neap_custody_on_destroy(m);
  free_descriptor(m);
  for (struct neap_msg *next; origin; origin = next) {
    next = origin->next;
    origin->next = NULL;
    if (!--origin->refs) free_derived(origin);
  }
}

void neap_msg_destroy(struct neap_msg *m)
{
  struct neap_stack *stack = m->stack;
  if ((uintptr_t)m->origin | (uintptr_t)m->custody)
    free_derived(m);
  else
    free_descriptor(m);
  if (stack->closed && !stack->pools.msgs_in_use && !stack->holders) neap_stack_destroy(stack);
}

struct neap_msg *neap_msg_clone(const struct neap_msg *m)
{
  struct neap_stack *stack = m->stack;
  struct neap_msg *copy = alloc_descriptor(stack);
  memcpy(copy, m, sizeof *copy);
  for (uint64_t mask = m->present; mask; mask &= mask - 1) { /* Copy only the headers present. */
    const struct neap_slot *slot = &stack->registry.slots[__builtin_ctzll(mask)];
    size_t offset = slot->at - NEAP_SLOT_PREFIX;
    memcpy((char *)copy + offset, (const char *)m + offset, (size_t)slot->size + NEAP_SLOT_PREFIX);
  }
  copy->next = NULL;
  copy->refs = 1;
  copy->charge = copy->charge_count = 0;
  copy->receipts = NULL;
  copy->byte_counter = NULL;
  copy->watches = NULL;
  copy->origin = NULL;
  neap_peer_ref(copy->from);
  neap_peer_ref(copy->to);
  if (copy->slab) neap_slab_ref(copy->slab);
  if (m->custody) neap_custody_on_clone(m, copy);
  return copy;
}

struct neap_msg *neap_msg_take_trackers(struct neap_msg *m)
{
  struct neap_msg *holder = neap_msg_new(m->stack);
  neap_msg_set_from(holder, m->from); /* The trackers only borrow the sender. */
  holder->marks = m->marks;
  holder->seqno = m->seqno;
  holder->counted = m->counted;
  holder->receipts = m->receipts;
  holder->byte_counter = m->byte_counter;
  holder->watches = m->watches;
  holder->origin = m->origin;
  m->receipts = NULL;
  m->byte_counter = NULL;
  m->watches = NULL;
  m->origin = NULL;
  return holder;
}

void neap_msg_mark_processed(struct neap_msg *m)
{
  neap_msg_free(neap_msg_take_trackers(m));
}

struct neap_msg *neap_msg_unshare(struct neap_msg *m)
{
  /* Only events share a message on its way up, and its trackers must stay with the message that the
   * application gets. */
  if (m->refs == 1 || neap_msg_is_reliable(m)) return m;
  struct neap_msg *copy = neap_msg_clone(m);
  neap_msg_free(m);
  return copy;
}

/* Returns the bytes that a header field refers to, or NULL if its value is self-contained. */
static struct neap_slice *slice_of(const struct neap_field *field, void *hdr)
{
  void *at = (char *)hdr + field->at;
  if (!neap_field_present(field, hdr)) return NULL;
  if (neap_field_is_slice(field->type)) return at;
  if (field->type != NEAP_FIELD_addr) return NULL;
  struct neap_addr *addr = at;
  bool is_raw = !neap_addr_none(addr) && addr->kind != NEAP_ADDR_UUID && addr->kind != NEAP_ADDR_IP;
  return is_raw ? &addr->raw : NULL;
}

/* Moves the bytes of the variable-length header fields of `m` to `to`, and returns their total
 * size. If `to` is NULL, only returns the size. */
static uint32_t move_header_slices(struct neap_msg *m, uint8_t *to)
{
  uint32_t size = 0;
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &m->stack->registry.slots[__builtin_ctzll(mask)];
    unsigned count;
    const struct neap_field *fields = neap_slot_fields(slot, m, &count);
    for (unsigned f = 0; f < count; f++) {
      struct neap_slice *slice = slice_of(&fields[f], neap_slot_at(slot, m));
      if (!slice || !slice->at) continue;
      if (to) slice->at = memcpy(to + size, slice->at, slice->len);
      size += slice->len;
    }
  }
  return size;
}

static void move_to_own_slab(struct neap_msg *m, const void *bytes, uint32_t len)
{
  /* The old slab also keeps the data of the headers alive, so that moves to the new one. */
  struct neap_slab *slab = neap_slab_new_exact(m->stack->world, move_header_slices(m, NULL) + len);
  uint8_t *body = slab->at + move_header_slices(m, slab->at);
  if (len) memcpy(body, bytes, len);
  slab->used = slab->size;
  if (m->slab) neap_slab_free(m->stack->world, m->slab);
  m->slab = slab;
  m->body = body;
  m->len = len;
}

void neap_msg_compact(struct neap_msg *m)
{
  if (m->slab && m->slab->size / 2 > m->len) move_to_own_slab(m, m->body, m->len);
  for (struct neap_msg *origin = m->origin; origin; origin = origin->next) {
    if (origin->refs > 1 || !origin->slab) continue;
    neap_slab_free(m->stack->world, origin->slab);
    origin->slab = NULL;
    origin->body = NULL;
    origin->present = origin->len = 0;
  }
}

void neap_msg_set_body(struct neap_msg *m, const void *bytes, uint32_t len)
{
  if (m->custody) neap_custody_on_set_body(m);
  m->send_id |= NEAP_SEND_ID_REWRITTEN;
  move_to_own_slab(m, bytes, len);
  if (m->type != NEAP_TYPE_NIO && m->type != NEAP_TYPE_FRAGMENT) m->type = NEAP_TYPE_BYTES;
  m->flags &= (uint16_t)~NEAP_SERIALIZED;
  m->marks &= (uint16_t)~NEAP_NULL_BODY;
}

struct neap_slice neap_msg_store(struct neap_msg *m, const void *bytes, uint32_t len)
{
  struct neap_slab *slab = neap_slab_new_exact(m->stack->world, len);
  if (len) memcpy(slab->at, bytes, len);
  slab->used = len;
  slab->parent = m->slab; /* The body and other headers still point into the old slab. */
  m->slab = slab;
  return (struct neap_slice){slab->at, len};
}

static inline void set_slice(
  struct neap_msg *m, struct neap_slab *slab, const uint8_t *at, uint32_t len)
{
  neap_slab_ref(slab);
  if (m->slab) unref_slab(m->stack->world, m->slab);
  m->slab = slab;
  m->body = at;
  m->len = len;
  m->type = NEAP_TYPE_BYTES;
  m->marks &= (uint16_t)~NEAP_NULL_BODY;
}

void neap_msg_set_slice(struct neap_msg *m, struct neap_slab *slab, const uint8_t *at, uint32_t len)
{
  set_slice(m, slab, at, len);
}

static inline void copy_body(
  struct neap_msg *m, struct neap_slab *slab, const void *bytes, uint32_t len)
{
  uint8_t *at = slab->at + slab->used;
  if (len) memcpy(at, bytes, len);
  slab->used += len;
  set_slice(m, slab, at, len);
}

/* Stores a body that does not fit in the shared buffer (slab) that the stack is currently filling.
 * A large body gets a dedicated slab, so that the space left in the current one is not wasted. */
static __attribute__((noinline)) void copy_body_to_new_slab(
  struct neap_msg *m, const void *bytes, uint32_t len)
{
  struct neap_stack *stack = m->stack;
  if (len > NEAP_SLAB_BYTES / 4) {
    struct neap_slab *slab = neap_slab_new(stack->world, len);
    copy_body(m, slab, bytes, len);
    neap_slab_free(stack->world, slab); /* The message has taken its own reference. */
    return;
  }
  if (stack->pools.body_slab) neap_slab_free(stack->world, stack->pools.body_slab);
  stack->pools.body_slab = neap_slab_new(stack->world, NEAP_SLAB_BYTES);
  copy_body(m, stack->pools.body_slab, bytes, len);
}

void neap_msg_init_body(struct neap_msg *m, const void *bytes, uint32_t len)
{
  struct neap_slab *slab = m->stack->pools.body_slab;
  if (!slab || slab->size - slab->used < len)
    copy_body_to_new_slab(m, bytes, len);
  else
    copy_body(m, slab, bytes, len);
}

struct neap_msg *neap_msg_new_bytes(struct neap_stack *stack, const void *bytes, uint32_t len)
{
  struct neap_msg *m = alloc_empty(stack);
  struct neap_slab *slab = stack->pools.body_slab;
  m->from = neap_peer_ref(stack->self);
  if (!slab || slab->size - slab->used < len) {
    copy_body_to_new_slab(m, bytes, len);
    return m;
  }
  uint8_t *at = slab->at + slab->used;
  if (len) memcpy(at, bytes, len);
  slab->used += len;
  m->slab = neap_slab_ref(slab);
  m->body = at;
  m->len = len;
  m->type = NEAP_TYPE_BYTES;
  m->marks = 0;
  return m;
}

void neap_msg_set_from(struct neap_msg *m, struct neap_peer *from)
{
  neap_peer_ref(from);
  neap_peer_unref(m->from);
  m->from = from;
}

void neap_msg_set_to(struct neap_msg *m, struct neap_peer *to)
{
  if (to != m->to) m->charge = m->charge_count = 0; /* A charge is for one destination. */
  /* Acks and credits would come from another peer. */
  if (to && to->is_placeholder && !to->stack->names.keeps_unresolved)
    m->flags |= NEAP_NO_RELIABILITY | NEAP_NO_FC;
  neap_peer_ref(to);
  if (m->to) neap_peer_unref(m->to);
  m->to = to;
}

/* ---- Batches ---- */

void neap_batch_append(struct neap_batch *batch, struct neap_batch *more)
{
  if (!more->first) return;
  if (batch->last) {
    batch->mixed |= more->mixed || !neap_same_run(batch->last, more->first);
    batch->last->next = more->first;
    batch->last = more->last;
    batch->count += more->count;
    batch->bytes += more->bytes;
    batch->hdr_mask |= more->hdr_mask;
    batch->stray |= more->stray;
  } else {
    *batch = *more;
  }
  *more = (struct neap_batch){0};
}

void neap_batch_free(struct neap_batch *batch)
{
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) neap_msg_free(m);
}
