/* Inserting, removing and replacing the layers of a running stack.
 *
 * A layer without a wire header can be changed at one member. A layer with a header must change at
 * all members at the same point of every stream, which a flush provides. This module makes
 * the change at one member in both cases; the agreement is the caller's task.
 *
 * An edit never loses a queued message or event. A removed layer first passes on what it holds
 * (class->removing), and the contents of its mailboxes then go to its neighbors. An inserted layer
 * sees everything that reaches its position afterwards. Its `view` is already set when it opens,
 * and it gets no event for that view.
 *
 * The header slots of a removed layer stay in the registry, because messages in retransmission
 * windows and on the network still use them. A later layer with the same headers reuses them. */

#ifndef NEAP_CONFIG_STACK_EDIT_H
#define NEAP_CONFIG_STACK_EDIT_H

#include "core/stack.h"

enum neap_edit_op { NEAP_EDIT_INSERT, NEAP_EDIT_REMOVE, NEAP_EDIT_REPLACE };

/* One change to the list of layers. All pointers are borrowed. */
struct neap_stack_edit {
  enum neap_edit_op op;
  /* Name of the layer to remove or replace, or of the neighbor of the layer to insert. */
  const char *target;
  bool below; /* Insert directly below `target` instead of directly above it. */
  /* The new layer; unused for a removal. See neap_class.refs for the life of its class. */
  struct neap_layer_spec layer;
};

/* Edits that are applied atomically. Each one refers to the result of those before it, but cannot
 * remove or replace a layer that the same set inserts. */
struct neap_edit_set {
  const struct neap_stack_edit *edits;
  unsigned count;
  /* Changes to parameters of the layers that stay, which belong to the same step; may be NULL. */
  const struct neap_set *changes;
  bool is_group_wide; /* All members make the change at the same point. */
  uint64_t epoch;     /* For the journal: the epoch of a group-wide change, otherwise 0. */
  const char *by;     /* Name of the requester, or NULL; see neap_journal_add(). */
  bool mine;          /* The requester named in `by` is the local member. */
  bool undo;          /* This set reverts an earlier one. */
};

/* Checks `set` without side effects. The resulting stack must be valid with its new parameter
 * values, and the new headers must fit into a message. A local change is limited to layers without
 * headers. A group-wide change can also affect failure detectors and the layers above the one that
 * provides "sync". Returns 0, or NEAP_REFUSED with one line per problem in `reason`. */
int neap_stack_edit_check(
  const struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size);

/* Checks `set`, then registers the headers of its new layers without inserting them. A member must
 * do this before it agrees to a group-wide change: others may apply the change first, and their
 * messages are decoded on arrival. Nothing needs to be undone if the change is abandoned. Can be
 * called from a handler. Returns the result of neap_stack_edit_check(). */
int neap_stack_edit_prepare(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size);

/* Checks `set`, applies all of it, records it in the journal and tells the stack's owner, which
 * keeps the change for a rejoin. Returns 0, or a negative error code with text in `reason`. After a
 * failure, including that of a new layer's `open`, the stack has the same layers as before.
 *
 * The edit is refused while a handler of the stack runs or a breakpoint has stopped it. A layer
 * calls this function from a neap_layer_after_sweep() callback. */
int neap_stack_edit_apply(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size);

/* Makes the same change to a specification that was filled in by neap_stack_spec_copy(). The edit
 * must be valid for it. */
void neap_stack_spec_edit(struct neap_stack_spec *spec, const struct neap_stack_edit *edit);

/* Frees an edit that the journal owns. Accepts NULL. */
void neap_stack_edit_free(struct neap_stack_edit *edit);

#endif
