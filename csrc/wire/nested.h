/* Nested messages: a whole message, with its type, flags and headers, as the body of another. The
 * encoding is that of one element of a message list (see packet.h), without addresses. */

#ifndef NEAP_WIRE_NESTED_H
#define NEAP_WIRE_NESTED_H

#include "core/msg.h"

/* Returns a new slab, owned by the caller, whose `used` bytes are the encoding of `m`. */
struct neap_slab *neap_nested_encode(const struct neap_msg *m);

/* Decodes `bytes`, which must lie in `slab`. Returns a new multicast from the local member that
 * holds a reference to the slab, or NULL if the bytes are malformed. */
struct neap_msg *neap_nested_decode(
  struct neap_stack *stack, struct neap_slab *slab, struct neap_slice bytes);

#endif
