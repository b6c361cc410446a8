/* Changing the parameters of a running stack, and the journal that records the changes.
 *
 * The journal belongs to the owner of the stack, so it survives when a member rejoins the group
 * with a new stack. */

#ifndef NEAP_CONFIG_RECONFIG_H
#define NEAP_CONFIG_RECONFIG_H

#include "config/origin.h"

struct neap_record_field;
struct neap_stack_edit;
struct neap_text;

/* A new assignment for one parameter. */
struct neap_change {
  struct neap_layer *layer;
  const struct neap_attr *attr;
  struct neap_assignment assignment; /* Without an origin, it removes the one of its scope. */
  /* The value that is then in force (neap_assignment_resolve()). It is not sent to the group. */
  struct neap_value value;
  const char *member; /* In the group's scope: the one member to change, or NULL for all. */
};

/* A change set: parameter changes that are applied atomically. All pointers are borrowed. */
struct neap_set {
  const struct neap_change *changes;
  unsigned count;
  const char *by;   /* Name of the requester, or NULL; see neap_journal_add(). */
  bool mine;        /* The requester named in `by` is the local member. */
  bool undo;        /* This change set reverts an earlier one. */
  bool is_dry_run;  /* The members only vote on a group-wide change. */
  bool is_trial;    /* The values are temporary; see neap_stack_set(). */
  uint64_t epoch;   /* Version of the group-wide settings, or 0 for a local change. */
  uint64_t timeout; /* Timeout of a group-wide change in ns; 0 selects the stack's default. */
  /* If not 0, a group-wide change fails with NEAP_RESET if the settings have reached this epoch. */
  uint64_t below_epoch;
};

/* Checks the parameter changes in `set` without applying them. Each parameter must be changeable at
 * run time, its layer must accept the value, and the layers must still meet each other's
 * requirements. Returns 0, or a negative error code with one line per problem in `reason`. */
int neap_stack_validate_set(
  struct neap_stack *stack, const struct neap_set *set, char *reason, size_t size);

/* The part of neap_stack_validate_set() that concerns single layers. Appends to `reason`. */
int neap_stack_validate_changes(
  struct neap_stack *stack, const struct neap_set *set, struct neap_text *reason);

/* Returns the proposed new value of the parameter at offset `at` in the layer's struct, or
 * `current` if that parameter is not being changed. A `validate` callback uses this to compare
 * parameters that may be changed together. */
uint64_t neap_pending_value(const struct neap_layer *layer, size_t at, uint64_t current);

/* Checks that `layers`, ordered from the top, would meet each other's requirements with their
 * parameters after `set`, which may be NULL. Appends one line per problem to `reason` and returns
 * their number. */
unsigned neap_layers_check(struct neap_layer *const *layers, unsigned count,
  const struct neap_set *set, struct neap_text *reason);

/* A neap_problem_fn that appends the problem as a line to the struct neap_text in `context`. */
void neap_problem_append(void *context, const char *text);

/* Validates `set`, then applies all of it and records it in the journal. Returns the result of
 * neap_stack_validate_set(); nothing changes on failure.
 *
 * A set with `is_trial` starts or continues a trial. Its values are not assignments, so no other
 * member or later stack inherits them. All sets of a trial must have the same parameters, and only
 * the first is recorded. An empty one ends the trial, and so does any other change. */
int neap_stack_set(struct neap_stack *stack, const struct neap_set *set, char *reason, size_t size);

/* Ends the trial, if there is one, and gives its parameters the values that they had before it. */
void neap_stack_end_trial(struct neap_stack *stack);

/* Like neap_attr_get(), but for a parameter on trial returns the value that it will get back. */
NEAP_EXPORT struct neap_value neap_lasting_value(
  const struct neap_layer *layer, const struct neap_attr *attr);

/* Applies a `set` that has been validated, and adds it to the journal's current change set. */
void neap_stack_store_set(struct neap_stack *stack, const struct neap_set *set);

/* After a rejoin, applies the local assignments that were in force to the new stack, and forgets
 * the others. The group sends its settings again. Warns if the new stack refuses the values. */
void neap_stack_restore_settings(struct neap_stack *stack);

/* ---- Journal ---- */

/* The journal retains the latest NEAP_JOURNAL_SIZE change sets, or as many whole ones as fit into
 * NEAP_JOURNAL_MAX_ENTRIES. */
enum { NEAP_JOURNAL_SIZE = 256, NEAP_JOURNAL_MAX_ENTRIES = 32 * NEAP_JOURNAL_SIZE };

struct neap_journal_entry {
  struct neap_journal_entry *older, *newer;
  /* Number of the change set, from 1. Parameters that were changed together have the same
   * number. */
  uint64_t set;
  uint64_t order; /* Orders the entries of all journals, even at equal times. Set when added. */
  uint64_t time;  /* World time of the change in ns. */
  uint64_t epoch; /* Version of the group-wide settings; 0 for a local or an inherited change. */
  const char *by; /* Name of the requester, or "" for an inherited change. */
  const char *inherited; /* The journal's `occasion` for an inherited change, otherwise NULL. */
  /* The names of the layer and the parameter, and the old and new values as text. */
  const char *layer, *attr, *from, *to;
  const char *member; /* The member that a group-wide change names, or "". */
  /* The assignment that the change has replaced in its scope, and the one that was in force. Their
   * values are all of type NEAP_TEXT. */
  struct neap_assignment replaced, was_in_force;
  /* Owned. For a change of layers, the edit that would revert it; otherwise NULL. `attr` and `from`
   * are then empty, and `to` describes the change. The edit's layer has no class, so that the
   * journal does not keep old versions of a class alive. `old_class_name` has its name. */
  struct neap_stack_edit *inverse;
  const char *old_class_name;
  uint8_t live; /* enum neap_live: when the change takes effect. */
  bool mine;    /* The local member requested the change. */
  bool secret;  /* The values are only for an undo, and must not be shown. */
  /* The entry is about a line of the group settings instead of this member's value. The requester
   * needs these for an undo, and a member that the change names to tell its scope. */
  bool is_group_setting;
  bool is_removal; /* The change has removed that line. */
  bool is_trial;   /* A trial has begun. Only `by` and `to`, which describes it, are set. */
  bool undo;       /* The change reverts an earlier one. */
  bool undone;     /* The change has been reverted. */
};

/* The most recent changes. A zeroed struct is an empty journal.
 *
 * The group's settings and layers are state, and name only the requester of their latest change. A
 * member therefore knows the author and the time only of a change that it has voted on. Whatever
 * else it gets from the group is "inherited". */
struct neap_journal {
  uint64_t written, sets; /* Total numbers of entries and change sets ever recorded. */
  uint64_t version;       /* Increases with each entry, and with each step of a trial. */
  struct neap_journal_entry *oldest, *newest; /* Owned list of `count` entries. */
  uint32_t count;
  const char *occasion; /* Static; says when the member inherits now, such as "on joining". */
  /* The latest vote since the join or merge. The requester may have left by the commit. */
  struct neap_journal_vote {
    uint64_t epoch;
    struct neap_addr creator;
    char by[NEAP_ADDR_TEXT];
  } vote;
};

/* Sets `occasion`, a static string, for the changes that the member inherits from now on, and
 * forgets the vote. */
void neap_journal_begin_inheriting(struct neap_journal *journal, const char *occasion);

/* Returns the name of the requester of a version of the group's settings or layers (borrowed), or
 * NULL if this member's latest vote was not on that version. */
const char *neap_journal_author(
  const struct neap_journal *journal, uint64_t epoch, const struct neap_addr *creator);

/* Starts the next change set. A group-wide change sets its parameters at the commit and changes its
 * layers at the flush, in either order; the later of these parts continues the set of the first. */
void neap_journal_start_set(struct neap_journal *journal, uint64_t epoch, bool is_edit);

/* Appends a copy of `entry` and its strings to the current change set, with the present time, and
 * returns it. A NULL string becomes "". Takes ownership of `inverse`. An entry without `by` is
 * inherited if it has an epoch, and otherwise by the local application. */
const struct neap_journal_entry *neap_journal_add(
  struct neap_stack *stack, const struct neap_journal_entry *entry);

/* Writes the log record `event` with the author, scope and epoch of `entry`, followed by `fields`,
 * which end with a NULL name. */
void neap_journal_log(const struct neap_stack *stack, const struct neap_journal_entry *entry,
  const char *event, const char *text, const struct neap_record_field *fields);

/* Records that a group of parameter changes was reverted, by setting `undone` in every journal
 * entry whose `set` field equals `set`. */
NEAP_EXPORT void neap_journal_mark_undone(struct neap_journal *journal, uint64_t set);

/* Frees all entries and leaves the journal empty. */
void neap_journal_free(struct neap_journal *journal);

#endif
