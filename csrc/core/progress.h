/* What the layers of a stack tell each other about a peer: when data last moved, when the peer was
 * last alive, and how long a round trip takes.
 *
 * A protocol's timeout measures the lack of progress, and never the length of a transfer. The layer
 * that has the timeout is rarely the one that sees the progress, so they share these fields of
 * struct neap_peer. Any layer may read them, but only the neap_note_* functions write them. A Lua
 * layer has the same functions as methods of `self`.
 *
 * core/guarantee.c says which provider must call which function. For a reliable Lua layer or
 * plug-in, the engine makes most of the calls (core/custody.h). */

#ifndef NEAP_CORE_PROGRESS_H
#define NEAP_CORE_PROGRESS_H

#include "core/stack.h"

/* ---- Reporting ---- */

/* Call this when a reliable message or fragment with a body arrives from `peer` for the first time,
 * in order or not. Do not call it for a duplicate, or for a message that a full application queue
 * refuses: a wait for a stuck peer would then never end. */
static inline void neap_note_received(struct neap_peer *peer, bool is_multicast)
{
  struct neap_progress *progress = is_multicast ? &peer->mcast_progress : &peer->ucast_progress;
  progress->received_at = progress->ordered_at = neap_stack_now(peer->stack);
}

/* Call this instead for a unicast that follows a gap. A call whose reply is stuck in the gap then
 * times out, although the peer goes on sending. */
static inline void neap_note_buffered(struct neap_peer *peer)
{
  peer->ucast_progress.received_at = neap_stack_now(peer->stack);
}

/* Call this when `peer` confirms more of this member's stream, and further data waits to be sent or
 * confirmed. Do not call it for a repeated ack, or for one of a message that follows a gap. */
static inline void neap_note_acked(struct neap_peer *peer, bool is_multicast)
{
  struct neap_progress *progress = is_multicast ? &peer->mcast_progress : &peer->ucast_progress;
  progress->sent_at = neap_stack_now(peer->stack);
}

/* Call this when any message of `peer` reaches a layer that detects failures. A flush that times
 * out asks for the verification of the members that have been silent. */
static inline void neap_note_alive(struct neap_peer *peer)
{
  peer->alive_at = neap_stack_now(peer->stack);
}

/* Call this after each measurement of the round-trip time to `peer`; struct neap_peer describes the
 * three times. Without it, credits and timeouts do not grow on a long path. */
static inline void neap_note_round_trip(
  struct neap_peer *peer, uint64_t base_rtt, uint64_t base_reply_time, uint64_t reply_time)
{
  peer->base_rtt = base_rtt;
  peer->base_reply_time = base_reply_time;
  peer->reply_time = reply_time;
}

/* ---- Reading ---- */

/* Returns the time of the latest progress in either direction. */
static inline uint64_t neap_progress_at(struct neap_progress progress)
{
  return progress.received_at > progress.sent_at ? progress.received_at : progress.sent_at;
}

/* Returns the time by which this member's multicasts or unicasts to `peer` should have made further
 * progress, or 0 if they have never made any. While lost packets are being retransmitted and acked,
 * no progress is visible, so the result allows several round trips. At 20 % loss, the unluckiest of
 * a thousand packets needs about five. */
static inline uint64_t neap_progress_due(const struct neap_peer *peer, bool is_multicast)
{
  const unsigned round_trips = 8;
  uint64_t at = (is_multicast ? peer->mcast_progress : peer->ucast_progress).sent_at;
  return at ? at + round_trips * peer->reply_time : 0;
}

/* How far an outgoing message has come on its way to one member. */
struct neap_transit {
  uint64_t position; /* The seqno that the member had acked at the last neap_transit_update(). */
  bool was_reached;  /* The message has arrived, so later data no longer counts as its progress. */
};

/* Updates `t`, and returns the time from which a timeout for the outgoing message `seqno` should
 * count, or 0 if the message has made no progress towards `peer`. `seqno` is 0 if it is not known.
 * Until the message has arrived (with `until_acked`, until it is acked), any data that moves in its
 * stream is progress, as in neap_progress_due(). After that, only acks for earlier messages are. */
uint64_t neap_transit_update(struct neap_transit *t, const struct neap_peer *peer, uint64_t seqno,
  const struct neap_get_send_status_event *status, bool until_acked);

#endif
