/* Compatibility of this stack with the stacks of JGroups members, and with other Neap versions.
 * core/signature.h compares the stacks of Neap members; this module only reports a difference.
 *
 * A JGroups protocol handles only the headers that have its own id. Any other message reaches the
 * Java application unchecked, so a mismatch loses, duplicates or invents messages without an error.
 * Members do not exchange their configurations. The transport therefore reports the protocol ids
 * that it receives, and this module compares them with the local stack.
 *
 * Packets are not authenticated, so a mismatch never closes a member that has joined. It causes a
 * warning, and lets gms refuse a join or merge. */

#ifndef NEAP_WIRE_COMPAT_H
#define NEAP_WIRE_COMPAT_H

#include "core/event.h"
#include "core/peer.h"
#include "schema/protocols.h"

struct neap_error;
struct neap_layer;
struct neap_result;
struct neap_stack;

/* Declares which protocol id a layer sends, if it accepts several. */
void neap_compat_set_protocol(struct neap_layer *layer, uint16_t protocol);

/* Sets *name to the cluster name as a transport sends it, which may be in `buffer`. JGroups has one
 * byte for each character. On a stack that joins JGroups, fails with NEAP_CONFIG if Java cannot
 * represent the name of the cluster or of this member. */
int neap_compat_encode_cluster(const struct neap_stack *stack, uint8_t buffer[NEAP_NAME_MAX],
  struct neap_slice *name, struct neap_error *err);

/* Returns the name of `peer` for a JGroups header or record, which may be in `buffer`. It is in
 * modified UTF-8 only if the stack joins JGroups. */
struct neap_slice neap_compat_encode_name(
  const struct neap_peer *peer, uint8_t buffer[2 * NEAP_NAME_MAX]);

/* Sets the name of `peer` to one from a JGroups header or record. */
void neap_compat_set_name(struct neap_peer *peer, struct neap_slice name);

/* Returns the role of a protocol id; NEAP_ROLE_OTHER if the id is unknown. */
enum neap_role neap_compat_role(uint16_t protocol);

/* Records that the JGroups member `peer` has sent a header of `protocol`, for which this stack has
 * no layer if `is_stray` is set. Warns once per peer and protocol about a mismatch. */
void neap_compat_observe(
  struct neap_layer *transport, struct neap_peer *peer, uint16_t protocol, bool is_stray);

/* Returns true if `addr` is a JGroups member address of another class than UUID. */
bool neap_compat_is_unsupported_addr(const struct neap_addr *addr);

/* Explains that Neap cannot share a group with `member`, which has the unsupported `addr`. */
void neap_compat_describe_addr(
  const char *member, const struct neap_addr *addr, char text[NEAP_EVENT_TEXT]);

/* Records that a member of this cluster at the physical address `source` has the unsupported
 * `addr`. Warns at a limited rate. This member will then not found a group. */
void neap_compat_observe_addr(
  struct neap_layer *transport, const struct neap_addr *addr, const struct neap_addr *source);

/* Records that a JGroups member of this cluster at `source` has another wire version. This member
 * will then not found a group. */
void neap_compat_observe_version(
  struct neap_layer *transport, uint16_t version, const struct neap_addr *source);

/* Records a message from `peer` at the physical address `source`. Warns if it has another
 * protocol version: once per peer, and at a limited rate. */
void neap_compat_observe_protocol_version(
  struct neap_layer *layer, struct neap_peer *peer, const struct neap_addr *source);

/* Copies peer->stack_difference, which must be set, to the transport's status. Also warns about it,
 * once per peer and at a limited rate. */
void neap_compat_report_stack(struct neap_layer *layer, struct neap_peer *peer);

/* Returns true if the JGroups member `peer` has sent a header of a protocol with this role. */
bool neap_compat_has_seen(const struct neap_peer *peer, enum neap_role role);

/* Returns true and fills in `reason` if `peer` cannot share a group with this member. For a
 * JGroups member, that is known only as far as its messages have shown. */
bool neap_compat_is_incompatible(const struct neap_peer *peer, char reason[NEAP_EVENT_TEXT]);

/* Writes a record with the list `protocols`, which a JGroups member needs in order to consume this
 * stack's messages, and a `problem` if no JGroups member can share a group with this stack. */
void neap_compat_describe(const struct neap_stack *stack, struct neap_result *result);

#endif
