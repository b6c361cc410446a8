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

/* The following functions are for layers. They nest only the headers of the layers above `layer`,
 * so a message has the same encoding at its sender and at its receivers. */

/* Like neap_nested_encode(). The caller owns the slab, and still owns `m`. */
struct neap_slab *neap_nested_pack(const struct neap_layer *layer, struct neap_msg *m);

/* Like neap_nested_decode(), but copies `bytes`. The caller owns the message. */
struct neap_msg *neap_nested_unpack(const struct neap_layer *layer, struct neap_slice bytes);

/* Moves the headers into the body, which becomes the encoding of `m`. The addresses, the flags and
 * the accounting do not change. `m` must come from neap_msg_unshare(). The header of a call to all
 * also stays outside, so that a member that skips the request for a state can answer it. */
NEAP_EXPORT void neap_nested_wrap(const struct neap_layer *layer, struct neap_msg *m);

/* Undoes neap_nested_wrap(), which includes restoring the flags. Returns false, and does nothing,
 * if the body is malformed. `m` must come from neap_msg_unshare(). */
NEAP_EXPORT bool neap_nested_unwrap(const struct neap_layer *layer, struct neap_msg *m);

#endif
