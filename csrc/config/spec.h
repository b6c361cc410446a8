/* Validating and copying stack specifications (struct neap_stack_spec in core/stack.h). */

#ifndef NEAP_CONFIG_SPEC_H
#define NEAP_CONFIG_SPEC_H

#include "core/stack.h"

/* Validates the layer names, parameters, header ids and guarantees of a specification. Calls
 * `problem` for each error and returns their number. `known_classes` is an optional
 * NULL-terminated list that is used to suggest a provider for a missing guarantee. */
unsigned neap_stack_check(const struct neap_stack_spec *spec,
  const struct neap_class *const *known_classes, neap_problem_fn *problem, void *context);

/* Returns the guarantees that a stack built from `spec` would provide to the application, as
 * neap_guarantees_at() does. `spec` must have passed neap_stack_check(). */
uint64_t neap_stack_spec_guarantees(const struct neap_stack_spec *spec);

/* Makes a deep copy of a specification. The layer classes are shared, not copied. */
void neap_stack_spec_copy(struct neap_stack_spec *to, const struct neap_stack_spec *from);

/* Frees the contents of a specification filled in by neap_stack_spec_copy(). */
void neap_stack_spec_free(struct neap_stack_spec *spec);

/* Makes a deep copy of one layer's specification. The class is shared. */
struct neap_layer_spec neap_layer_spec_copy(const struct neap_layer_spec *from);

/* Frees the contents of a result of neap_layer_spec_copy(). */
void neap_layer_spec_free(const struct neap_layer_spec *layer);

#endif
