/* Encoding and decoding of nested messages; see nested.h. */

#include "wire/nested.h"

#include "core/stack.h"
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
