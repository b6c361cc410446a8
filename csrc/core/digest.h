/* Digests: for each sender, the highest delivered and the highest received multicast seqno.
 *
 * A message counts as delivered only when the application has finished with it ("applied" in
 * core/receipt.h), not when it leaves the receive window. Digests are reference-counted. */

#ifndef NEAP_CORE_DIGEST_H
#define NEAP_CORE_DIGEST_H

#include "core/view.h"

struct neap_digest_entry {
  struct neap_peer *peer; /* Owned; the sender. */
  uint64_t delivered, received;
  /* `mode` tells whether the sender's retransmissions are driven by NAKs (0) or acks (1). The
   * sender increments `epoch` whenever it changes its mode. JGroups digests have neither field, so
   * neap_write_digest() does not encode them. */
  uint32_t epoch;
  uint8_t mode;
};

struct neap_digest {
  uint32_t refs;
  uint32_t count, capacity;
  struct neap_digest_entry entries[];
};

/* Creates an empty digest with one reference and space for `capacity` entries. */
NEAP_EXPORT struct neap_digest *neap_digest_new(uint32_t capacity);

/* Adds a reference and returns `digest`, which may be NULL. */
struct neap_digest *neap_digest_ref(struct neap_digest *digest);

/* Releases a reference, and frees the digest if it was the last one. Accepts NULL. */
NEAP_EXPORT void neap_digest_unref(struct neap_digest *digest);

/* Appends an entry and adds a reference to its peer. Asserts that the digest is not full and that
 * delivered <= received. */
void neap_digest_add(struct neap_digest *digest, struct neap_digest_entry entry);

/* Returns the entry for `peer`, or NULL if there is none or `digest` is NULL. */
const struct neap_digest_entry *neap_digest_find(
  const struct neap_digest *digest, const struct neap_peer *peer);

/* Writes the list of senders followed by their seqno pairs. */
void neap_write_digest(struct neap_writer *w, const struct neap_digest *digest);

/* Writes the number of entries and each entry's delivered and received seqno, but no addresses. Use
 * it after writing a view that lists the same members in the same order. */
void neap_write_digest_pairs(struct neap_writer *w, const struct neap_digest *digest);

/* Reads the output of neap_write_digest() and adds unknown senders to the stack's peer table.
 * Returns a new digest, or NULL with r->fault set if the input is malformed or a sender cannot be
 * added. */
struct neap_digest *neap_read_digest(struct neap_reader *r, struct neap_stack *stack);

/* Reads the output of neap_write_digest_pairs(). Returns a new digest, or NULL with r->fault set if
 * the input is malformed or does not have one pair for each of `members`. */
struct neap_digest *neap_read_digest_pairs(
  struct neap_reader *r, struct neap_peer *const *members, uint32_t count);

#endif
