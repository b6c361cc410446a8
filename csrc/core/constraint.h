/* Constraints between parameters, within a layer or across layers.
 *
 * Two values can each be in range and still contradict each other, such as a minimum above its
 * maximum. A layer class lists such pairs. They are checked when a stack is loaded and before every
 * run-time change. */

#ifndef NEAP_CORE_CONSTRAINT_H
#define NEAP_CORE_CONSTRAINT_H

#include "core/guarantee.h"

/* Requires that the parameter `lower` does not exceed the parameter `upper`.
 *
 * Each is an integer parameter (a count, size or duration), written "name" if it belongs to the
 * declaring layer and "class.name" if it belongs to another. The constraint does not apply if the
 * stack has no layer of that class, or if either value is 0 or a keyword such as `auto`. */
struct neap_constraint {
  const char *lower, *upper;
  /* What would go wrong. The error message ends with "; otherwise " and this text. */
  const char *reason;
};

/* Checks the constraints of all `layers`. Calls `problem` for each one that is violated or names an
 * unknown parameter, and returns the number of problems. A message starts with the lines of `spec`
 * that set the two values; `spec` is NULL for a run-time change. */
unsigned neap_constraints_check(const struct neap_layer_config *layers, unsigned count,
  const struct neap_stack_spec *spec, neap_problem_fn *problem, void *context);

#endif
