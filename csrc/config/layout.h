/* Layouts: descriptions of the layers on which a group has agreed.
 *
 * A layout is state, not a list of edits. A member can therefore reach it from its stack file,
 * from an older layout, or from the layout of another partition. The settings layer creates
 * layouts, and the flush layer chooses one for each view and applies it.
 *
 * The text has one line per layer, from top to bottom. Fields are separated by tabs:
 *
 *     * NAME CLASS HASH                        From the stack file, above flush and part of the
 *                                              signature (core/signature.h), in which it has HASH.
 *                                              All members must have the same such layers.
 *     . NAME                                   Any other layer from a stack file or a local change.
 *                                              It only marks a position, and members may lack it.
 *     + NAME CLASS HASH EPOCH PARAMETER=VALUE  Added by the group in EPOCH, with 0 or more
 *                                              parameters. HASH identifies its Lua source.
 *     - NAME                                   Removed by the group. These lines come last.
 *
 * A request for an edit is a line "above", "below", "remove" or "replace" with the name of a layer,
 * followed by a "+" line for the new layer, if any. A request can have several edits.
 *
 * All texts come from the network. Functions that take `reason` return 0, or a negative error code
 * after appending an explanation. */

#ifndef NEAP_CONFIG_LAYOUT_H
#define NEAP_CONFIG_LAYOUT_H

#include "base/text.h"
#include "config/stack_edit.h"

/* Buffer size for the text of a layout or of a request. */
enum { NEAP_LAYOUT_SIZE = 2048 };

struct neap_layout {
  uint64_t epoch; /* Epoch of the group settings that created it; 0 for an unchanged stack. */
  struct neap_addr creator;   /* The coordinator that committed it, or an id from a merge. */
  struct neap_addr requester; /* The member that requested the latest edit. */
  uint32_t request_id;
  bool undo;                   /* The latest edit reverts an earlier one. */
  char text[NEAP_LAYOUT_SIZE]; /* NUL-terminated. */
};

/* A member's layouts. They belong to the owner of the stack, so they survive a rejoin. */
struct neap_layouts {
  struct neap_stack_spec original; /* Owned; the stack with which the member first joined. */
  struct neap_layout applied;      /* The layout of the running stack. */
  struct neap_layout newest;       /* The newest committed layout that this member knows. */
  bool voted; /* The member has agreed to a layout that is neither committed nor abandoned yet. */
};

/* Orders two layouts by epoch and creator. The result is positive if `a` is newer. */
int neap_layout_compare(const struct neap_layout *a, const struct neap_layout *b);

/* Returns the creator of a layout or of settings to which the merge to `view` gives a new epoch.
 * All members derive the same one from the view's id, and no other version has it. */
struct neap_addr neap_layout_merge_id(const struct neap_view *view);

/* Returns true if a committed layout has not been applied yet. */
static inline bool neap_layout_pending(const struct neap_layouts *layouts)
{
  return neap_layout_compare(&layouts->newest, &layouts->applied) > 0;
}

/* Returns true if `text` has the syntax of a layout. */
bool neap_layout_is_well_formed(const char *text);

/* Writes the text of the member's newest layout. That of epoch 0 lists the running layers. */
void neap_layout_describe(const struct neap_stack *stack, char text[NEAP_LAYOUT_SIZE]);

/* Returns true, and appends an explanation, if neither this member nor the one called `name`, whose
 * layout is `text`, could run the other's layout. That is so if their stack files differ in a layer
 * that neither group has changed. Returns false if `text` is malformed. */
bool neap_layout_conflicts(
  const struct neap_stack *stack, const char *text, const char *name, struct neap_text *reason);

/* Appends the request for `edit`, which must have passed neap_stack_edit_check(), to `request`. */
int neap_layout_format_edit(struct neap_stack *stack, const struct neap_stack_edit *edit,
  struct neap_text *request, struct neap_text *reason);

/* Writes to layout->text the result of applying `request` to the stack's applied layout.
 * layout->epoch must be set. The resulting stack is not validated. */
int neap_layout_edit(const struct neap_stack *stack, const char *request,
  struct neap_layout *layout, struct neap_text *reason);

/* Returns true if `layout` has removed the layer `name`, or its latest edits have replaced it. */
NEAP_EXPORT bool neap_layout_ends_layer(const struct neap_layout *layout, const char *name);

/* Returns the epoch in which `layout` has added the layer `name`, or 0 if it has not. */
NEAP_EXPORT uint64_t neap_layout_added_in(const struct neap_layout *layout, const char *name);

/* Checks that this member can run `layout`, also after the parameter `changes` (which may be NULL),
 * and registers its headers; see neap_stack_edit_prepare(). The layers do not change. */
int neap_layout_prepare(struct neap_stack *stack, const struct neap_layout *layout,
  const struct neap_set *changes, struct neap_text *reason);

/* Changes the layers to match `layout`, or none of them; see neap_stack_edit_apply(). */
int neap_layout_apply(
  struct neap_stack *stack, const struct neap_layout *layout, struct neap_text *reason);

/* Calls neap_stack_edit_apply() for a change at this member only. Refuses it while the member is
 * bound to a layout that it has not applied, because the change could invalidate its vote. */
int neap_layout_edit_locally(
  struct neap_stack *stack, const struct neap_edit_set *set, char *reason, size_t size);

#endif
