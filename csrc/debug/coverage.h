/* Notes which message kinds and states occur in a simulation, for the summary of a fault search. */

#ifndef NEAP_DEBUG_COVERAGE_H
#define NEAP_DEBUG_COVERAGE_H

#include "core/layer.h"

/* Something that a layer may do: send `header`, have a value of `gauge`, or, if both are NULL,
 * receive another member's message. All pointers are borrowed. */
struct neap_cover_point {
  const struct neap_class *class; /* NULL stands for the application. */
  const struct neap_header *header;
  const struct neap_attr *gauge;
  int value; /* Of the gauge, or of the header's field "type"; -1 for any type. */
  bool is_hit;
};

/* Updates the world's cover points for `layer`, which is NULL for the application. `received` and
 * `sent` may be NULL. */
void neap_coverage_update(const struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_batch *received, const struct neap_batch *sent);

#endif
