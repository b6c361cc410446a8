/* Logging from layers and stacks. Records go to the world's logger (base/logger.h), with the names
 * of the member and the group. Those above the level debug also go to the member's timeline
 * (timeline.h). Unlike neap_warn(), these functions send no event. */

#ifndef NEAP_CORE_LOG_H
#define NEAP_CORE_LOG_H

#include "base/logger.h"

struct neap_layer;
struct neap_peer;
struct neap_stack;

/* Logs `record`, whose `member` and `group` are ignored. */
void neap_stack_log(const struct neap_stack *stack, const struct neap_record *record);

/* Like neap_stack_log(), with the layer's name as the additional field "layer". */
void neap_layer_log(const struct neap_layer *layer, const struct neap_record *record);

/* Adds `record` only to the timeline. If `author`, which may be NULL, is a user's layer, only the
 * text is kept, under the event "layer". It then cannot pass for a record of Neap, and incident
 * files can omit it. */
void neap_log_to_timeline(const struct neap_stack *stack, const struct neap_layer *author,
  const struct neap_record *record);

/* Logs that the failure detector `layer` suspects `peer`, and stores the reason in
 * peer->departure. */
void neap_log_suspicion(const struct neap_layer *layer, struct neap_peer *peer, const char *reason);

/* Returns peer->departure without the name of the failure detector, or "" if it is unknown. */
const char *neap_log_departure_reason(const struct neap_peer *peer);

/* Logs that a suspicion of `peer` is withdrawn, and clears peer->departure. Does nothing if that is
 * already empty. */
void neap_log_retraction(
  const struct neap_layer *layer, struct neap_peer *peer, const char *reason);

/* For the engine: logs each layer whose counter "malformed" has increased, and sets the time of the
 * next call in stack->malformed_due. */
void neap_log_malformed(struct neap_stack *stack);

#endif
