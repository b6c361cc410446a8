/* Capabilities: what a member can do, where Neap and JGroups differ.
 *
 * A Neap member has all capabilities. A layer such as rsvp lists those that it depends on in
 * `enum rsvp_capability`, and says for each what JGroups does instead. The layer's jgroups.c
 * defines the mask rsvp_jgroups_capabilities, in which bit `c` is set if JGroups has capability
 * `c`. NEAP_CAPABILITY_TESTS(rsvp) then defines these functions for the layer:
 *
 *   peer_can(peer, c)          Returns true if `peer` has the capability `c`.
 *   all_can(view, c)           The same for all members of `view`.
 *   non_members_can(stack, c)  The same for the recently heard processes outside the view. They
 *                              matter because they receive the group's multicasts too. */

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
