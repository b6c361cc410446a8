/* The congestion controller, which decides how many bytes may be in flight to one receiver. It does
 * no I/O: reliable/pacer.h measures each round trip and enforces the window.
 *
 * The window starts at ten packets, doubles each round until the first loss, and then grows by one
 * packet per round. In mode `aimd`, loss halves it (RFC 9002). That wastes most of a path with
 * random loss or a short queue, so mode `auto` also estimates what the path holds without queueing:
 *
 *     capacity = window * fraction delivered * minimum RTT / current RTT
 *
 *     loss, RTT raised   A queue overflowed. The window falls to the capacity, but at most by half,
 *                        which drains the queue (TCP Westwood, Mascolo et al. 2001).
 *     loss, RTT normal   The loss is taken as random (TCP Veno, Fu and Liew 2003). The window
 *                        becomes 1.25 * capacity, so it shrinks only above 20 % loss.
 *     no loss            The window rises to at least 1.25 * capacity. A loss of much less than a
 *                        packet counts as none.
 *
 * While the RTT is raised, and for some rounds after a large overflow, the capacity does not raise
 * the window. In both modes, a loss of over 75 % counts as an outage and restarts slow start.
 *
 * A short or moderate delay does not shrink the window, because a busy host looks the same as a
 * queue. If the RTT stays raised by hundreds of milliseconds for a second, the window falls
 * to the capacity, before a deep queue delays the membership protocols. The minimum RTT is then
 * measured again, because the route may have changed (compare ProbeRTT in BBR).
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

/* Sizes are in bytes and times in nanoseconds. */
struct neap_congestion {
  uint64_t window;
  /* The window of the previous round. The data that a round reports on was sent under it. Basing
   * decisions on it keeps one overflow from reducing the window twice. */
  uint64_t previous_window;
  uint64_t threshold;           /* Below this size the window doubles (slow start). */
  uint64_t min_rtt, min_rtt_at; /* The lowest RTT, or 0, and when it was last confirmed. */
  uint64_t delayed_since;       /* Since when the RTT has been far above the minimum, or 0. */
  uint32_t cautious_rounds;     /* Rounds for which the window grows by only one packet. */
  bool is_congested;            /* The latest loss was probably an overflow. */
};

struct neap_congestion_limits {
  enum neap_congestion_mode mode;
  uint64_t packet_size, max_window;
};

/* The measurements of one round trip. */
struct neap_congestion_round {
  uint64_t now;
  uint64_t sent, lost;    /* lost <= sent */
  uint64_t rtt, mean_rtt; /* The lowest sample of the round, and the mean; not 0. */
  bool may_grow;          /* The sender has use for a larger window. */
};

/* Initializes the controller for a path about which nothing is known. */
void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size);

/* Adjusts the window at the end of a round. */
void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round);

#endif
