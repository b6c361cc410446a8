/* The record of where each parameter's value comes from.
 *
 * A parameter has up to three assignments, one for each scope:
 *
 *   initial   what its layer was opened with: a setting of the specification, or the default
 *   group     what the group settings say for this member
 *   local     the latest change that the member has made for itself
 *
 * The later of the group and the local assignment is in force, or else the initial one. The others
 * are kept. An undo therefore only has to put back the assignment that a change has replaced, and
 * each member returns to what it had.
 *
 * Epochs of the group settings give the order. A group assignment has the epoch that made it, and
 * a local one has the epoch of the group assignment that it overrides. */

#ifndef NEAP_CONFIG_ORIGIN_H
#define NEAP_CONFIG_ORIGIN_H

#include "core/stack.h"

enum neap_scope { NEAP_SCOPE_INITIAL, NEAP_SCOPE_GROUP, NEAP_SCOPE_LOCAL };

enum { NEAP_FILE_DIGEST_SIZE = 9 }; /* 8 hexadecimal digits and a NUL. */

/* A value and its origin. The strings are borrowed. */
struct neap_assignment {
  uint8_t scope;      /* enum neap_scope */
  uint8_t origin;     /* enum neap_origin; NEAP_ORIGIN_NONE means that there is no assignment. */
  const char *source; /* As in struct neap_setting. */
  struct neap_value value;
  uint64_t epoch;
  /* In a group setting for a named member: if not 0, the setting ends when that member restarts. */
  uint64_t incarnation;
};

/* What a member knows of one group-wide apply of a stack file (layers/settings/applies.c). */
struct neap_apply {
  uint32_t id;
  bool was_running; /* The apply's values are for this member. */
  bool is_guess;    /* `was_running` can still change when the time becomes known. */
  bool has_voted, has_time;
  int64_t time; /* On this member's clock, which may have started later. */
};

enum { NEAP_APPLIES_MAX = 256 }; /* As many as the journal can undo. */

struct neap_applies {
  struct neap_apply records[NEAP_APPLIES_MAX]; /* Those of the latest settings come first. */
  uint32_t count;
  uint32_t voted_id, warned_id; /* The last applies that the member has voted on and warned of. */
  bool has_joined;
  uint64_t joined_at;     /* When its first join was complete. */
  uint64_t shared_views;  /* Number of its views that have had other members. */
  uint64_t skipped_epoch; /* That of the last apply for all at which it was not running. */
};

/* A member's assignments. They belong to the owner of the stack, so they survive a rejoin. */
struct neap_origins {
  const struct neap_stack_spec *spec; /* Borrowed; describes the running layers. */
  struct neap_override *overrides;    /* Owned list of the group and local assignments. */
  uint64_t incarnation; /* Tells this member from earlier ones of the same name; never 0. */
  /* The digest of the stack file that the member has joined with (lua/neap/stack/digest.lua). */
  char file[NEAP_FILE_DIGEST_SIZE];
  struct neap_applies applies;
};

/* Returns the name of an enum neap_origin, such as "join option", or NULL if there is none. */
NEAP_EXPORT const char *neap_origin_name(unsigned origin);

/* Returns the enum neap_origin of a running layer: a stack file or a run-time change. */
NEAP_EXPORT int neap_layer_origin(const struct neap_layer *layer);

/* Returns the initial assignment of a parameter in a layer that is opened from `spec`, which may be
 * NULL. Its strings point into `spec`. */
struct neap_assignment neap_assignment_of_spec(
  const struct neap_layer_spec *spec, const struct neap_attr *attr);

/* Returns a parameter's assignment in one enum neap_scope. It is valid until the next change. */
NEAP_EXPORT struct neap_assignment neap_assignment_get(
  const struct neap_layer *layer, const struct neap_attr *attr, unsigned scope);

/* Returns the assignment that is in force or, unless `proposed` is NULL, that would be in force
 * after neap_assignment_put() of `proposed`. It is valid until the next change. */
NEAP_EXPORT struct neap_assignment neap_assignment_resolve(const struct neap_layer *layer,
  const struct neap_attr *attr, const struct neap_assignment *proposed);

/* Replaces the group or local assignment by a copy of `assignment`. The layer does not change. */
void neap_assignment_put(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_assignment *assignment);

/* Makes all local assignments older than `epoch`. They can seem newer after a rejoin, if the group
 * has meanwhile started counting again. */
void neap_origins_precede(struct neap_origins *origins, uint64_t epoch);

/* Removes the assignments of one enum neap_scope for the layer `name` or, if that is NULL, for all
 * layers. */
void neap_origins_clear(struct neap_origins *origins, const char *name, unsigned scope);

#endif
