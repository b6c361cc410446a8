/* The congestion controller; see congestion.h. */

#include "reliable/congestion.h"

#include "base/minmax.h"
#include "core/timer.h"

enum { INITIAL_PACKETS = 10 };   /* The initial window of RFC 9002. */
enum { MIN_WINDOW_DIVISOR = 4 }; /* The smallest window is a packet divided by this number. */
/* The RTT of a path without a queue varies by up to its minimum divided by this number. */
enum { JITTER_DIVISOR = 16 };
/* Random loss rarely exceeds this fraction, so more suggests a queue too short to measure. */
enum { HEAVY_LOSS_DIVISOR = 8 };
/* After an overflow that loses over 3 % plus two packets, fast growth pauses for this many rounds.
 * It would overflow a short queue again before the delay shows. Tuned in the simulator. */
enum { LARGE_LOSS_DIVISOR = 32, CAUTIOUS_ROUNDS = 12 };

/* Delay up to this much above the minimum RTT is attributed to the hosts instead of a queue. */
#define HOST_DELAY NEAP_MS(1)
/* Slow start pauses while the RTT exceeds twice its minimum by this much, so that it does not fill
 * a deep queue (compare RFC 9406). The value is above a typical scheduler time slice. */
#define SLOW_START_DELAY NEAP_MS(10)
/* A queue is drained when its delay reaches this value, which is below the membership timeouts. */
#define MAX_QUEUE_DELAY NEAP_MS(400)
/* The delay must last this long, which a single stall of the receiver does not. A guess. */
#define MAX_DELAYED_TIME NEAP_S(1)
/* A minimum RTT that stays unconfirmed for this long may belong to an earlier route. A guess. */
#define MIN_RTT_LIFETIME NEAP_S(3)

void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size)
{
  uint64_t window = INITIAL_PACKETS * packet_size;
  *c =
    (struct neap_congestion){.window = window, .previous_window = window, .threshold = UINT64_MAX};
}

/* Returns value * min(1, part / whole). */
static uint64_t scale(uint64_t value, uint64_t part, uint64_t whole)
{
  return part >= whole ? value : (uint64_t)((double)value * (double)part / (double)whole);
}

/* Returns `window`, the size proposed for the next round, restricted to the allowed range. An RTT
 * above `normal_rtt` indicates a queue. */
static uint64_t limit_window(const struct neap_congestion *c,
  const struct neap_congestion_limits *limits, const struct neap_congestion_round *round,
  uint64_t normal_rtt, uint64_t window)
{
  uint64_t min_flight = NEAP_MIN_FLIGHT_PACKETS * limits->packet_size;
  if (!round->may_grow) window = neap_min(window, c->window);
  /* Only a queue justifies a window below min_flight. Without one, such a window doubles. */
  uint64_t min_window = round->rtt > normal_rtt ? limits->packet_size / MIN_WINDOW_DIVISOR
                                                : neap_min(2 * c->window, min_flight);
  return neap_min(neap_max(window, min_window), limits->max_window);
}

void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round)
{
  if (limits->mode == NEAP_CONGESTION_OFF) return;
  if (!c->min_rtt || round->rtt < c->min_rtt) c->min_rtt = round->rtt;
  bool is_auto = limits->mode == NEAP_CONGESTION_AUTO;
  uint64_t normal_rtt = c->min_rtt + c->min_rtt / JITTER_DIVISOR + HOST_DELAY;
  bool has_queue = round->mean_rtt > normal_rtt;
  if (round->rtt <= normal_rtt) c->min_rtt_at = round->now;

  /* Estimate the capacity from `used`, the window under which the reported data was sent. In mode
   * aimd the estimate is 0, which leaves only halving and additive growth below. */
  uint64_t used = c->previous_window, window = c->window;
  /* A round with little data says little about the loss rate. */
  uint64_t sent = neap_max(round->sent, used / 2);
  uint64_t delivered = scale(used, sent - round->lost, sent);
  uint64_t capacity = is_auto ? scale(delivered, neap_max(c->min_rtt, HOST_DELAY), round->rtt) : 0;
  uint64_t target = capacity + capacity / 4;
  if (c->cautious_rounds || has_queue) target = neap_min(target, window);
  if (c->cautious_rounds) c->cautious_rounds--;

  /* The additive increase per round: one packet, or less for a very small window. */
  uint64_t step = neap_min(limits->packet_size, window / NEAP_MIN_FLIGHT_PACKETS);
  /* A queue drops whole packets, so a much smaller loss is no sign of an overflow. */
  bool is_slight = round->lost < neap_min(limits->packet_size / 2, sent / LARGE_LOSS_DIVISOR);
  if (!is_slight) c->is_congested = has_queue || round->lost > sent / HEAVY_LOSS_DIVISOR;

  if (round->rtt <= c->min_rtt + MAX_QUEUE_DELAY)
    c->delayed_since = 0;
  else if (!c->delayed_since)
    c->delayed_since = round->now;

  if (!round->lost && c->delayed_since && round->now - c->delayed_since > MAX_DELAYED_TIME) {
    /* A deep queue, or a much longer route. Draining the queue finds out which: the minimum RTT
     * falls again only in the first case. */
    c->threshold = window = scale(window, neap_max(c->min_rtt, HOST_DELAY), round->rtt);
    c->cautious_rounds = CAUTIOUS_ROUNDS;
    c->min_rtt = round->rtt;
    c->min_rtt_at = round->now;
  } else if (!round->lost || (is_auto && is_slight)) {
    if (window < c->threshold && round->mean_rtt < 2 * c->min_rtt + SLOW_START_DELAY)
      window = neap_min(2 * window, c->threshold);
    else
      window = neap_max(window, target) + step;
  } else if (delivered < used / 4) {
    /* An outage, or a much slower path. Slow start finds out which. */
    window = neap_min(window, 2 * delivered);
    c->threshold = used / 2;
  } else if (is_auto && !has_queue) {
    /* Random loss. */
    c->threshold = window = neap_max(used / 2, target) + step;
  } else {
    /* A queue has overflowed. */
    if (round->lost > sent / LARGE_LOSS_DIVISOR + 2 * limits->packet_size)
      c->cautious_rounds = CAUTIOUS_ROUNDS;
    if (round->now - c->min_rtt_at > MIN_RTT_LIFETIME) {
      c->min_rtt = round->rtt;
      c->min_rtt_at = round->now;
      capacity = 0; /* Halve, so that the new minimum is not measured on a full queue. */
    }
    /* The extra step favours small windows, so that senders converge to equal shares. */
    c->threshold = window = neap_min(window, neap_max(used / 2, capacity + step));
  }
  c->previous_window = c->window;
  c->window = limit_window(c, limits, round, normal_rtt, window);
}
