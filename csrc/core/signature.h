/* The signature of a stack: the headers of its layers, from top to bottom.
 *
 * A layer handles only the messages that have its own headers. If two members have different
 * signatures, one of them would drop or misread messages that the other counts as delivered, so
 * they must not communicate. The signature leaves out the layers that have no header, and those
 * that other members may lack (NEAP_OPTIONAL).
 *
 * Signatures are compared in two places:
 *
 *   - The layers that cannot change while the stack runs are hashed into the member's address.
 *     Every packet thus shows whether its sender is compatible; see layers/transport/mismatch.c.
 *   - The layers above the flush layer can change while the stack runs. Members compare these in
 *     the flush that precedes each view. A member that joins or merges first adopts the changes
 *     that the group has made to its layers; see config/layout.h. */

#ifndef NEAP_CORE_SIGNATURE_H
#define NEAP_CORE_SIGNATURE_H

#include "base/text.h"
#include "core/stack.h"

struct neap_signature {
  uint32_t count;
  struct neap_signature_entry {
    uint32_t hash;            /* From neap_signature_hash_class(). */
    char name[NEAP_NAME_MAX]; /* Of the class. It only serves to describe a difference. */
  } entries[NEAP_LAYERS_MAX];
};

/* Returns a hash of the names, types and order of a header's fields. */
uint32_t neap_signature_hash_fields(const struct neap_header *header);

/* Returns a hash of a layer's headers, or 0 if signatures leave the layer out. */
uint32_t neap_signature_hash_class(const struct neap_class *class);

/* Appends a layer, unless `hash` is 0 or the signature is full. */
void neap_signature_add(struct neap_signature *signature, const char *name, uint32_t hash);

/* Returns the hash for a member's address. It covers the flush layer and those below it, or all
 * layers of a stack without flush. */
uint32_t neap_signature_hash_fixed(const struct neap_stack_spec *spec);

/* Returns true if two signatures differ, and then appends an explanation to `text`, such as
 * "incompatible stacks: bob lacks frag". `a_name` and `b_name` are the names of the members. */
bool neap_signature_differs(const struct neap_signature *a, const char *a_name,
  const struct neap_signature *b, const char *b_name, struct neap_text *text);

#endif
