/* The congestion controller, which decides how many bytes may be in flight to one receiver. It does
 * no I/O: reliable/pacer.h measures each round trip and enforces the window.
 *
 * The window starts at ten packets and doubles each round until the first congestion. In mode
 * `aimd`, any loss then halves it, and it grows by one packet per round (RFC 9002).
 *
 * That wastes most of a path with random loss. Delay cannot tell such loss from an overflow, because
 * jitter and busy hosts raise it as a queue does. Mode `auto` therefore tests the path: congestion
 * ends when the sender slows down, while random loss and jitter stay.
 *
 *              loss above random_loss                the loss stays, with a raised RTT
 *     GROW  ---------------------------->  DRAIN  <----------------------------------+
 *      ^ ^                                 | | |                                     |
 *      | +---- the loss ends: congestion --+ | +-------------------------------------+
 *      +------ it stays, or had ended by ----+
 *              itself: undo the reduction
 *
 * Loss that stays becomes the new random_loss, and the RTT the new base_rtt. Loss that ends before
 * the reduction can have taken effect was a burst or an outage. After congestion, the window grows
 * back to the capacity that was found, and then faster the further it gets beyond it.
 *
 * Source: the loss threshold is that of BBR (draft-ietf-ccwg-bbr). Growth and undoing follow CUBIC
 * (RFC 9438, sections 4.5 and 4.9), and the capacity is estimated as in TCP Westwood.
 *
 * A short or moderate delay does not shrink the window. If the RTT stays raised by hundreds of
 * milliseconds for a second, the queue is drained before it delays the membership protocols.
 *
 * Many senders can overflow a queue with a few packets each. The window can then fall below
 * NEAP_MIN_FLIGHT_PACKETS, where it only sets the pacing rate (as in Swift, Kumar et al. 2020).
 *
 * Invariant: after each round the window is within the limits. */

#ifndef NEAP_RELIABLE_CONGESTION_H
#define NEAP_RELIABLE_CONGESTION_H

#include <stdbool.h>
#include <stdint.h>

/* Values of the `congestion` parameter, in the order of NEAP_CONGESTION_CHOICES. */
enum neap_congestion_mode { NEAP_CONGESTION_AUTO, NEAP_CONGESTION_AIMD, NEAP_CONGESTION_OFF };
#define NEAP_CONGESTION_CHOICES "auto aimd off"

/* This many packets may always be in flight, which leaves room for two probes. */
enum { NEAP_MIN_FLIGHT_PACKETS = 4 };

/* Bytes sent, and how many of them were lost. */
struct neap_loss {
  double sent, lost;
};

/* The measurements that suggested congestion, and started a test. */
struct neap_suspicion {
  uint64_t window;    /* The window at that time. */
  uint64_t used;      /* The window under which the measured data was sent. */
  uint64_t delivered; /* The most of it that this or a recent round delivered. */
  uint64_t rtt;       /* The mean RTT. */
  bool by_loss, by_delay;
  uint32_t rounds; /* Since then. */
};

/* Sizes are in bytes and times in nanoseconds. */
struct neap_congestion {
  uint64_t window;
  /* The window of the previous round. The data that a round reports on was sent under it. */
  uint64_t previous_window;
  uint64_t capacity;       /* The largest window without congestion; 0 if unknown (slow start). */
  uint64_t base_rtt;       /* The RTT without a queue; 0 if unknown. */
  uint64_t min_rtt;        /* The lowest base_rtt of this route. */
  struct neap_loss random; /* Recent rounds without congestion, with older ones fading out. */
  struct neap_loss sample; /* The latest rounds, about which nothing is decided yet. */
  bool is_testing;
  uint64_t delivered;                       /* The most that a recent round has delivered. */
  uint64_t previous_rtt, previous_mean_rtt; /* Of the previous round. */
  uint32_t lossless_rounds;
  struct neap_suspicion suspicion;
  /* The window and the mean RTT when delay last began to slow the growth, or 0. */
  uint64_t slowed_window, slowed_rtt;
  bool is_congested; /* The latest loss was probably an overflow. */
};

struct neap_congestion_limits {
  enum neap_congestion_mode mode;
  uint64_t packet_size, max_window;
};

/* The measurements of one round trip. */
struct neap_congestion_round {
  uint64_t now;
  uint64_t sent, lost;    /* lost <= sent */
  uint64_t flight;        /* An upper bound on the bytes that were in flight. */
  uint64_t rtt, mean_rtt; /* The lowest sample of the round, and the mean; not 0. */
  uint64_t jitter;        /* The mean deviation of the samples. */
  bool may_grow;          /* The sender has use for a larger window. */
};

/* Initializes the controller for a path about which nothing is known. */
void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size);

/* Returns the fraction of the data that is lost without congestion. */
double neap_congestion_random_loss(const struct neap_congestion *c);

/* Returns true if the path has lost data in recent rounds. */
bool neap_congestion_is_lossy(const struct neap_congestion *c);

/* Adjusts the window at the end of a round. */
void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round);

#endif
