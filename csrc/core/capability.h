/* Capabilities: what a member can do, where Neap and JGroups differ.
 *
 * A Neap member has them all. A layer documents its own in `enum layer_capability`, each with what
 * JGroups does instead. Its jgroups.c defines layer_jgroups_capabilities, with one bit for each
 * that JGroups has. NEAP_CAPABILITY_TESTS(layer) defines the functions that the algorithm calls:
 *
 *   peer_can(peer, c)          Returns true if `peer` has the capability `c`.
 *   all_can(view, c)           The same for all members of `view`.
 *   non_members_can(stack, c)  The same for recently heard non-members, which get multicasts. */

#ifndef NEAP_CORE_CAPABILITY_H
#define NEAP_CORE_CAPABILITY_H

#include "core/layer.h"

#define NEAP_CAPABILITY_TESTS(layer)                                                               \
  extern const uint32_t layer##_jgroups_capabilities;                                              \
  __attribute__((unused)) static inline bool peer_can(                                             \
    const struct neap_peer *peer, enum layer##_capability c)                                       \
  {                                                                                                \
    return neap_peer_is_neap(peer) || layer##_jgroups_capabilities >> c & 1;                       \
  }                                                                                                \
  __attribute__((unused)) static inline bool all_can(                                              \
    const struct neap_view *view, enum layer##_capability c)                                       \
  {                                                                                                \
    return neap_view_all_neap(view) || layer##_jgroups_capabilities >> c & 1;                      \
  }                                                                                                \
  __attribute__((unused)) static inline bool non_members_can(                                      \
    struct neap_stack *stack, enum layer##_capability c)                                           \
  {                                                                                                \
    return !neap_peers_heard_jgroups(stack) || layer##_jgroups_capabilities >> c & 1;              \
  }

#endif
