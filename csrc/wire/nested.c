/* Encoding and decoding of nested messages; see nested.h. */

#include "wire/nested.h"

#include "core/custody.h"
#include "core/layer.h"
#include "wire/packet.h"

struct neap_slab *neap_nested_encode(const struct neap_msg *m)
{
  const struct neap_registry *registry = &m->stack->registry;
  struct neap_slab *slab = neap_slab_new(m->stack->world, neap_packet_size(registry, m));
  struct neap_writer w = {slab->at, slab->at + slab->size, false};
  neap_packet_write_message(&w, registry, m, NULL, NULL, 0);
  NEAP_ASSERT(!w.full); /* The buffer was sized by neap_packet_size(), an upper bound. */
  slab->used = (uint32_t)(w.at - slab->at);
  return slab;
}

struct neap_msg *neap_nested_decode(
  struct neap_stack *stack, struct neap_slab *slab, struct neap_slice bytes)
{
  struct neap_decode_info info;
  struct neap_packet packet = {.r = neap_reader_of(bytes.at, bytes.len),
    .registry = &stack->registry,
    .bits = NEAP_PACKET_LIST,
    .left = 1};
  struct neap_msg *m = neap_msg_new(stack);
  if (!neap_packet_next(&packet, m, &info) || neap_reader_remaining(&packet.r)) {
    m->body = NULL; /* The failed decode may have left an invalid pointer. */
    neap_msg_free(m);
    return NULL;
  }
  /* Decoded header fields point into the buffer, so keep it even if there is no body. */
  m->slab = neap_slab_ref(slab);
  return m;
}

static uint64_t upper_headers(const struct neap_layer *layer)
{
  uint64_t mask = NEAP_CALL_HEADERS;
  for (unsigned i = 0; i < layer->position; i++) mask |= layer->stack->layers[i]->hdr_mask;
  return mask;
}

struct neap_slab *neap_nested_pack(const struct neap_layer *layer, struct neap_msg *m)
{
  uint64_t present = m->present;
  m->present &= upper_headers(layer);
  struct neap_slab *slab = neap_nested_encode(m);
  m->present = present;
  if (m->custody) neap_custody_on_pack(m);
  return slab;
}

struct neap_msg *neap_nested_unpack(const struct neap_layer *layer, struct neap_slice bytes)
{
  struct neap_world *world = layer->stack->world;
  if (!bytes.len) return NULL;
  struct neap_slab *slab = neap_slab_new_exact(world, bytes.len);
  memcpy(slab->at, bytes.at, bytes.len);
  slab->used = bytes.len;
  struct neap_msg *m =
    neap_nested_decode(layer->stack, slab, (struct neap_slice){slab->at, slab->used});
  neap_slab_free(world, slab);
  if (!m) return NULL;
  m->present &= upper_headers(layer);
  if (world->background) m->marks |= NEAP_BACKGROUND;
  return m;
}

void neap_nested_wrap(const struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_slab *slab = neap_nested_pack(layer, m);
  uint64_t kept = m->to ? 0 : 1u << NEAP_SLOT_CALL;
  m->present &= ~upper_headers(layer) | kept;
  m->type = NEAP_TYPE_BYTES;
  m->marks &= (uint16_t)~NEAP_DIRECT_BODY;
  neap_msg_set_body(m, slab->at, slab->used);
  neap_slab_free(layer->stack->world, slab);
}

bool neap_nested_unwrap(const struct neap_layer *layer, struct neap_msg *m)
{
  const unsigned decoded_marks = NEAP_NULL_BODY | NEAP_DIRECT_BODY;
  struct neap_slice bytes = {m->body, m->len};
  struct neap_msg *inner = m->len ? neap_nested_decode(m->stack, m->slab, bytes) : NULL;
  if (!inner) return false;
  /* The inner headers and body point into m->slab, so only the descriptor needs to be copied. */
  uint64_t upper = upper_headers(layer);
  m->present = (m->present & ~upper) | (inner->present & upper);
  for (uint64_t mask = inner->present & upper; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &m->stack->registry.slots[__builtin_ctzll(mask)];
    memcpy(neap_slot_at(slot, m), neap_slot_at(slot, inner), slot->size);
    *neap_slot_form(slot, m) = *neap_slot_form(slot, inner);
    *neap_slot_fingerprint(slot, m) = *neap_slot_fingerprint(slot, inner);
  }
  m->body = inner->body;
  m->len = inner->len;
  m->type = inner->type;
  m->flags = inner->flags;
  m->marks = (uint16_t)((m->marks & ~decoded_marks) | inner->marks);
  if (inner->marks & NEAP_STRAY) m->stray_slot = inner->stray_slot;
  neap_msg_free(inner);
  return true;
}
