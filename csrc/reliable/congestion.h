/* The congestion controller, which decides how many bytes may be in flight to one receiver. It does
 * no I/O: reliable/pacer.h measures each round trip and enforces the window.
 *
 * The window starts at ten packets and doubles each round until the first congestion. In mode
 * `aimd`, any loss then halves it, and it grows by one packet per round (RFC 9002).
 *
 * That wastes most of a path with random loss. Delay cannot tell such loss from an overflow,
 * because jitter raises it as a queue does. Mode `auto` therefore tests the path. Congestion ends
 * when the sender slows down, while random loss and jitter stay:
 *
 *               more loss than usual, or loss and a raised RTT
 *     growing  ------------------------------------------------>  testing
 *        ^                                                           |  sends less than has arrived
 *        +-----------------------------------------------------------+  and measures loss and RTT
 *
 * What remains during the test becomes the path's random loss and base RTT. If they explain the
 * suspicious rounds, the window is restored (compare RFC 9438, section 4.9). Otherwise
 *
 *     capacity = bytes delivered per round / (1 - random loss) * base RTT / RTT
 *
 * as in TCP Westwood, and the window restarts below that. It grows slowly up to the capacity, and
 * then the faster the further it gets beyond it (RFC 9438, section 4.5). As in BBR
 * (draft-ietf-ccwg-bbr), up to 2 % of loss is tolerated, and the base values are measured by
 * draining the path.
 *
 * A busy host looks like a queue, so without loss a delay only slows the growth. A delay of
 * hundreds of milliseconds starts a test too, before it disturbs the membership protocols.
 *
 * Many senders can overflow a queue with a few packets each. The window can then fall below
 * NEAP_MIN_FLIGHT_PACKETS, where it only sets the pacing rate (as in Swift, Kumar et al. 2020).
 *
 * Sizes are in bytes and times in nanoseconds.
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
/* A larger packet counts as several. A few of the largest would fill a whole queue. */
enum { NEAP_MAX_COUNTED_PACKET = 8192 };

/* Bytes sent, and how many of them were lost. */
struct neap_loss {
  double sent, lost;
};

/* The measurements of one round trip. */
struct neap_congestion_round {
  struct neap_loss loss;
  uint64_t flight;        /* An upper bound on the bytes that were in flight. */
  uint64_t rtt, mean_rtt; /* The lowest sample of the round, and the mean; not 0. */
  uint64_t jitter;        /* The mean deviation of the samples. */
  uint64_t lateness;      /* How much later than a probe the receiver has seen data arrive. */
  bool may_grow;          /* The sender has use for a larger window. */
};

struct neap_congestion_limits {
  enum neap_congestion_mode mode;
  uint64_t packet_size, max_window;
};

struct neap_congestion {
  uint64_t window;
  /* The window of the previous round. The data that a round reports on was sent under it. */
  uint64_t previous_window;
  struct neap_congestion_round previous; /* The measurements of the previous round. */
  bool is_congested;                     /* The latest loss was probably an overflow. */

  /* What is known about the path. */
  uint64_t capacity;        /* The largest window without congestion; 0 if unknown (slow start). */
  uint64_t delivered;       /* The most that a recent round has delivered. */
  uint64_t base_rtt;        /* The mean RTT without a queue; 0 if unknown. */
  uint64_t min_rtt;         /* The lowest base_rtt of this route. */
  struct neap_loss random;  /* Recent rounds without congestion, with older ones fading out. */
  struct neap_loss sample;  /* The latest rounds, about which nothing is decided yet. */
  uint32_t lossless_rounds; /* Since the last loss; counted only while the path is lossy. */
  /* The window and the mean RTT when delay last began to slow the growth, or 0. */
  uint64_t slowed_window, slowed_rtt;

  /* The test in progress, and the measurements that caused it. */
  bool is_testing;
  struct neap_congestion_test {
    uint32_t rounds;
    bool by_loss, by_delay;
    uint64_t window;    /* The value to restore. */
    uint64_t used;      /* The window under which the suspicious data was sent. */
    uint64_t delivered; /* The most that this or a recent round delivered. */
    uint64_t rtt;       /* The mean RTT. */
  } test;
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
