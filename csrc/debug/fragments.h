/* Recognizes a payload that travels in fragments, for the `body` of a rule (debug/match.h).
 *
 * Different messages can have equal fragments, so one fragment proves nothing. A message is
 * recognized at the fragment that completes the payload, which is normally its last one. From then
 * on all of its fragments match, such as retransmissions and those at other receivers. */

#ifndef NEAP_DEBUG_FRAGMENTS_H
#define NEAP_DEBUG_FRAGMENTS_H

#include "core/registry.h"

/* Remembers the fragments of the latest messages that resemble one payload. */
struct neap_fragments;

struct neap_fragments *neap_fragments_new(void);
void neap_fragments_free(struct neap_fragments *f); /* Accepts NULL. */

/* Notes `m` if it is a fragment of `payload`, which must be the same in every call. Returns true if
 * it is, and all other fragments of its message have been noted too. */
bool neap_fragments_match(struct neap_fragments *f, struct neap_slice payload,
  const struct neap_registry *registry, const struct neap_addr *sender, const struct neap_msg *m);

#endif
