/* Constraints between parameters, within a layer or across layers.
 *
 * Two values can each be in range and still contradict each other, such as a minimum above its
 * maximum. A layer class lists such pairs. They are checked when a stack is loaded and before every
 * run-time change. */

#ifndef NEAP_CONFIG_CONSTRAINT_H
#define NEAP_CONFIG_CONSTRAINT_H

#include "core/guarantee.h"

/* Checks the constraints of all `layers`. Calls `problem` for each one that is violated or names an
 * unknown parameter, and returns the number of problems. A message starts with the lines of `spec`
 * that set the two values; `spec` is NULL for a run-time change. */
unsigned neap_constraints_check(const struct neap_layer_config *layers, unsigned count,
  const struct neap_stack_spec *spec, neap_problem_fn *problem, void *context);

#endif
