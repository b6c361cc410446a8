/* Guarantees: named properties, such as "mcast_fifo", that are used to validate a stack.
 *
 * A layer class has five space-separated lists of guarantees:
 *
 *   requires         A layer below must provide them, and no layer in between may break them.
 *   requires_above   This layer or a layer above it must provide them.
 *   conflicts        No layer below this one may provide them: their providers belong above it.
 *   provides         They hold above this layer.
 *   breaks           They no longer hold above this layer.
 *
 * A term can depend on the layer's parameters: "stable(retransmission=nak,force!=on)" applies only
 * while both conditions are true. To express alternatives, list the guarantee more than once. */

#ifndef NEAP_CORE_GUARANTEE_H
#define NEAP_CORE_GUARANTEE_H

#include "core/stack.h"

enum { NEAP_GUARANTEES_MAX = 64 };

struct neap_guarantee {
  const char *_Atomic name;
  const char *doc;
  /* What a provider owes to the other layers beyond `doc`, one duty per line; NULL if nothing. */
  const char *duties;
};

/* The properties that a layer can provide or require, such as "mcast_fifo". The table ends with an
 * entry whose name is NULL. Only neap_guarantee_define() may change it. */
extern struct neap_guarantee neap_guarantees[];

/* Adds a guarantee for all threads of the process, unless one of that name exists. Copies `name`,
 * which must be shorter than NEAP_NAME_MAX, and `doc`. Returns false if the table is full. */
NEAP_EXPORT bool neap_guarantee_define(const char *name, const char *doc);

/* A layer and its current or proposed parameter values. Arrays of these start at the top layer. */
struct neap_layer_config {
  const struct neap_class *class;
  const char *name;
  const char *where; /* Source location such as "stacks/mine.lua:7"; empty at run time. */
  /* Returns an attribute's value as text, valid until the next call, or NULL if it is unknown. */
  const char *(*value)(const void *context, const char *attr);
  const void *context;
  /* Returns the source location that sets an attribute, valid until the next call, or NULL if there
   * is none. May be NULL. */
  const char *(*where_set)(const void *context, const char *attr);
};

/* Checks that every property (guarantee) that a layer requires, such as "mcast_fifo", is provided
 * in the stack. Calls `problem`, unless it is NULL, for each missing or unknown guarantee, but only
 * once for all that one layer breaks. Returns the number of problems. Error messages suggest
 * layers to add from `known_classes`, an optional NULL-terminated list. */
unsigned neap_guarantees_check(const struct neap_layer_config *layers, unsigned count,
  const struct neap_class *const *known_classes, neap_problem_fn *problem, void *context);

/* Returns true if layers[position] and the layers below it together provide the property
 * `guarantee`, such as "mcast_fifo". Position 0 is the top layer, so it tests the whole stack. */
bool neap_guarantee_holds(
  const struct neap_layer_config *layers, unsigned count, unsigned position, const char *guarantee);

/* Returns all guarantees that hold there, as a mask with a bit for each of neap_guarantees. */
uint64_t neap_guarantees_at(
  const struct neap_layer_config *layers, unsigned count, unsigned position);

/* Returns the index of the lowest of `layers` that provides `guarantee` with its current
 * parameters, or -1. */
int neap_find_provider(struct neap_layer *const *layers, unsigned count, const char *guarantee);

/* Returns true if `layer` declares that it breaks `guarantee`. */
bool neap_layer_breaks(struct neap_layer *layer, const char *guarantee);

/* Returns true if a running stack, with its current parameters, provides the property `guarantee`
 * (such as "mcast_fifo") to the application. */
NEAP_EXPORT bool neap_stack_provides(const struct neap_stack *stack, const char *guarantee);

#endif
