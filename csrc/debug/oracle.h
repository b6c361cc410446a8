/* The oracle lets checker layers compare their state across members, and collects violations.
 *
 * A checker (layers/check) is placed above the layer that provides a guarantee and records the
 * messages that pass. It registers with the oracle of its world, through which it can reach the
 * checkers of the same class at the other members.
 *
 *     ann  [check_fifo]----+
 *     bob  [check_fifo]----+--- oracle ---> one line per violation
 *     cho  [check_fifo]----+ */

#ifndef NEAP_DEBUG_ORACLE_H
#define NEAP_DEBUG_ORACLE_H

#include "core/layer.h"

/* Embedded in the state of each checker (a layer that verifies a guarantee in tests), so that the
 * checkers of other members can find it. */
struct neap_checker {
  struct neap_link link;
  struct neap_layer *layer;
};

struct neap_oracle;

/* Registers a checker. Call it from the layer's `open` handler. */
void neap_checker_open(struct neap_checker *checker, struct neap_layer *layer);
/* Unregisters a checker. Call it from the layer's `close` handler. */
void neap_checker_close(struct neap_checker *checker);

/* Iterates over all checkers of the same class as `layer`, including its own, in registration
 * order. Pass NULL as `previous` to get the first. Returns NULL after the last. */
struct neap_checker *neap_checker_next(
  const struct neap_layer *layer, struct neap_checker *previous);

/* Returns the checker of the same class as `layer` at the member `addr`, or NULL. */
struct neap_checker *neap_checker_find(
  const struct neap_layer *layer, const struct neap_addr *addr);

/* Records a violated guarantee. The member, layer and time are added to the message. */
void neap_checker_violation(const struct neap_layer *layer, const char *format, ...)
  __attribute__((format(printf, 2, 3)));

/* Records the membership of a view. Returns false if the same view id was recorded earlier, by any
 * member, with a different member list. */
bool neap_checker_record_view(const struct neap_layer *layer, const struct neap_view *view);

/* A violated guarantee. Strings are truncated to fit. */
struct neap_violation {
  char member[64], layer[64];
  char text[448]; /* The member, layer, message and time, for display. */
};

/* Returns the guarantee violation with this index (0 is the oldest). Returns NULL if there is none
 * or it exceeded the storage limit. The result is valid until the next violation. */
const struct neap_violation *neap_oracle_violation(const struct neap_world *world, uint64_t index);
/* Returns the number of guarantee violations reported, including those beyond the storage limit. */
uint64_t neap_oracle_violations(const struct neap_world *world);

/* Frees a world's list of checkers and recorded violations. All checkers must be closed. */
void neap_oracle_free(struct neap_world *world);

#endif
