/* The switch between ack and nak mode, for nakack and unicast.
 *
 * The sender switches at once, and inserts a MODE message among its data:
 *
 *     seqno   41   42   43: MODE(epoch 1, ack)   44   45
 *
 * MODE is retransmitted and ordered like any message, so traffic does not have to stop. A receiver
 * switches when MODE is next in order, and acks it. The sender asks for acks (announcer.h) until
 * all members have done so. If switches overlap, only the latest is awaited.
 *
 * The epoch numbers a sender's switches. Whatever tells a receiver where to start also carries the
 * mode and the epoch, and the highest epoch wins. */

#ifndef NEAP_RELIABLE_MODE_SWITCH_H
#define NEAP_RELIABLE_MODE_SWITCH_H

#include "core/layer.h"

/* Returns NULL if `member` has acked the latest MODE, or else the progress of messages to it. */
typedef const struct neap_progress *neap_mode_pending_fn(
  const struct neap_layer *layer, const struct neap_peer *member);

struct neap_mode_switch {
  neap_mode_pending_fn *pending_at;
  bool is_awaited; /* The result of the latest switch has not been reported. */
  struct neap_progress_timer limit;
  uint64_t timeout, pending, completed; /* mode_timeout, mode_pending, mode_changes_completed */
};

/* Initializes the fields other than `timeout`. */
void neap_mode_switch_init(
  struct neap_mode_switch *s, struct neap_layer *layer, neap_mode_pending_fn *pending_at);

/* Call this after sending MODE. A reconfig_done event follows when no member is pending, or when
 * one has made no progress for `timeout`. */
void neap_mode_switch_await(struct neap_mode_switch *s);

/* Counts the pending members. Call this when an ack or a view may have changed them. */
void neap_mode_switch_update(struct neap_mode_switch *s);

/* Asserts the invariants. */
void neap_mode_switch_check(const struct neap_mode_switch *s);

/* Returns true if a receiver that knows the epoch `known` must adopt the mode of `epoch`. */
static inline bool neap_mode_is_newer(uint32_t epoch, uint32_t known)
{
  return (int32_t)(epoch - known) > 0;
}

#endif
