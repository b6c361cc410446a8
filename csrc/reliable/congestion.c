/* The congestion controller; see congestion.h. */

#include "reliable/congestion.h"

#include "base/minmax.h"
#include "core/timer.h"

#include <math.h>

enum {
  INITIAL_PACKETS = 10,   /* The initial window of RFC 9002. */
  MIN_WINDOW_DIVISOR = 4, /* The smallest window is a packet divided by this number. */
  /* This many reductions drain a queue even if only some of its senders take part. */
  MAX_REDUCTIONS = 3,
  /* The share of a round in random_loss is its share of this many packets, and at most a half. */
  LOSS_MEMORY_PACKETS = 128,
  /* A round of fewer packets often loses none of them at a full queue. */
  SMALL_WINDOW_PACKETS = 16,
};

#define LOSS_THRESHOLD 0.02 /* Tolerated above random_loss; BBRLossThresh. */
#define LOSS_DEVIATIONS 1.5 /* The same in standard deviations. One round in 15 exceeds it. */
#define MAX_RANDOM_LOSS 0.7 /* More is an outage, or a path that has become much slower. */
#define BETA 0.8            /* A reduction leaves this fraction of the capacity. */

/* Delay up to this much above base_rtt is attributed to the hosts instead of a queue. */
#define HOST_DELAY NEAP_MS(1)
/* Growth slows while the RTT exceeds twice base_rtt by this much, so that it does not fill a deep
 * queue (compare RFC 9406). The value is above a typical scheduler time slice. */
#define SLOW_START_DELAY NEAP_MS(10)
/* A queue is drained when its delay reaches this value, which is below the membership timeouts. */
#define MAX_QUEUE_DELAY NEAP_MS(400)
/* The delay must last this long, which a single stall of the receiver does not. A guess. */
#define MAX_DELAYED_TIME NEAP_S(1)

void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size)
{
  uint64_t window = INITIAL_PACKETS * packet_size;
  *c = (struct neap_congestion){.window = window, .previous_window = window};
}

/* What is derived from the measurements of a round. */
struct sample {
  const struct neap_congestion_round *round;
  uint64_t packet_size;
  double loss;
  /* +1 or -1 if the loss differs from random_loss by more than chance explains, and otherwise 0. */
  int deviation;
  bool has_queue; /* The RTT is raised, by a queue or by new jitter. */
};

static struct sample take_sample(
  const struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  double sent = (double)round->sent, packet = (double)packet_size, p = c->random_loss;
  double excess = (double)round->lost - p * sent;
  /* A queue drops whole packets, so a much smaller loss is no sign of an overflow. */
  double margin =
    LOSS_THRESHOLD * sent + LOSS_DEVIATIONS * sqrt(sent * packet * p * (1 - p)) + packet / 2;
  return (struct sample){.round = round,
    .packet_size = packet_size,
    .loss = round->sent ? (double)round->lost / sent : 0,
    .deviation = (excess > margin) - (excess < -margin),
    .has_queue = round->rtt > c->base_rtt + c->base_rtt / 8 + HOST_DELAY};
}

/* Averages the loss of a round that had no congestion into random_loss. */
static void learn_loss(struct neap_congestion *c, const struct sample *s)
{
  double weight =
    fmin((double)s->round->sent / (double)(LOSS_MEMORY_PACKETS * s->packet_size), 0.5);
  c->random_loss += weight * (fmin(s->loss, MAX_RANDOM_LOSS) - c->random_loss);
}

/* Returns true if growth should be slow because of the delay. A queue lengthens with the window, so
 * a delay that does not becomes the new base_rtt. */
static bool is_slowed(struct neap_congestion *c, const struct neap_congestion_round *round)
{
  bool is_delayed = round->mean_rtt > 2 * c->base_rtt + SLOW_START_DELAY;
  bool has_grown = c->previous_window > c->slowed_window + c->slowed_window / 2;
  if (is_delayed && c->slowed_window && !has_grown) return true;
  if (is_delayed && c->slowed_window && round->mean_rtt < c->slowed_rtt + c->slowed_rtt / 8) {
    c->base_rtt = round->mean_rtt;
    is_delayed = false;
  }
  c->slowed_window = is_delayed ? c->previous_window : 0;
  c->slowed_rtt = round->mean_rtt;
  return is_delayed;
}

static void grow(struct neap_congestion *c, const struct sample *s)
{
  if (!s->round->may_grow) return;
  /* A step of the square root favours small windows, so that senders converge to equal shares. */
  uint64_t step = (uint64_t)(sqrt((double)c->window * (double)s->packet_size) / 2);
  uint64_t beyond = c->window - neap_min(c->window, c->capacity);
  if (!is_slowed(c, s->round)) step = c->capacity ? step + beyond / 2 : c->window;
  c->window += neap_min(step, c->window);
}

/* Reduces the window to less than what the path has carried. */
static void reduce(struct neap_congestion *c, const struct sample *s)
{
  uint64_t used = neap_min(c->previous_window, 2 * s->round->flight);
  uint64_t capacity = (uint64_t)((double)used * (1 - s->loss) / (1 - c->random_loss));
  c->window = neap_min(c->window, (uint64_t)(BETA * (double)capacity));
  c->capacity = s->loss > MAX_RANDOM_LOSS ? 0 : capacity;
  c->slowed_window = 0;
  c->is_congested = true;
}

static void undo(struct neap_congestion *c)
{
  c->window = c->drain.window;
  c->capacity = c->drain.capacity;
  c->drain.rounds = 0;
  c->is_congested = false;
}

static void update_growing(struct neap_congestion *c, const struct sample *s)
{
  if (s->deviation > 0) {
    c->drain.rounds = 1;
    c->drain.window = c->window;
    c->drain.capacity = c->capacity;
    reduce(c, s);
    return;
  }
  if (s->deviation < 0 || c->previous_window < c->capacity) learn_loss(c, s);
  grow(c, s);
}

/* The data of an odd round was sent before the last reduction, and that of an even one after it. */
static void update_draining(struct neap_congestion *c, const struct sample *s)
{
  uint32_t round = c->drain.rounds++;
  if (round % 2) {
    bool is_small = c->drain.window < SMALL_WINDOW_PACKETS * s->packet_size;
    if (round == 1 && s->deviation <= 0 && !(is_small && s->has_queue)) undo(c);
  } else if (s->deviation <= 0) {
    c->drain.rounds = 0;
    learn_loss(c, s);
    grow(c, s);
  } else if (s->has_queue && round < 2 * MAX_REDUCTIONS) {
    reduce(c, s);
  } else {
    c->random_loss = fmin(s->loss, MAX_RANDOM_LOSS);
    c->base_rtt = s->round->mean_rtt;
    undo(c);
  }
}

static void update_aimd(struct neap_congestion *c, const struct sample *s)
{
  c->random_loss = c->drain.rounds = 0;
  if (s->round->lost >= s->packet_size / 2) {
    /* One overflow spans two rounds, and halves the window once. */
    c->capacity = c->window = neap_min(c->window, c->previous_window / 2);
    c->is_congested = true;
  } else if (s->round->may_grow) {
    uint64_t step = neap_min(s->packet_size, c->window / NEAP_MIN_FLIGHT_PACKETS);
    c->window += c->capacity || is_slowed(c, s->round) ? step : c->window;
  }
}

/* Returns true if the RTT has been far above base_rtt for a while. */
static bool has_deep_queue(struct neap_congestion *c, const struct neap_congestion_round *round)
{
  if (round->rtt <= c->base_rtt + MAX_QUEUE_DELAY)
    c->delayed_since = 0;
  else if (!c->delayed_since)
    c->delayed_since = round->now;
  return c->delayed_since && round->now - c->delayed_since > MAX_DELAYED_TIME;
}

void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round)
{
  if (!c->base_rtt || round->mean_rtt < c->base_rtt) c->base_rtt = round->mean_rtt;
  if (limits->mode == NEAP_CONGESTION_OFF) return;
  struct sample sample = take_sample(c, round, limits->packet_size);
  uint64_t window = c->window;

  if (has_deep_queue(c, round)) {
    /* Or a much longer route. Draining finds out which: base_rtt falls again only for a queue. */
    double ratio = (double)neap_max(c->base_rtt, HOST_DELAY) / (double)round->rtt;
    c->capacity = c->window = (uint64_t)((double)window * ratio);
    c->base_rtt = round->mean_rtt;
    c->slowed_window = c->drain.rounds = 0;
  } else if (limits->mode == NEAP_CONGESTION_AIMD) {
    update_aimd(c, &sample);
  } else if (c->drain.rounds) {
    update_draining(c, &sample);
  } else {
    update_growing(c, &sample);
  }

  /* Only a queue justifies a window below the minimum flight. Without one, such a window doubles. */
  uint64_t min_window = sample.has_queue
                          ? limits->packet_size / MIN_WINDOW_DIVISOR
                          : neap_min(2 * window, NEAP_MIN_FLIGHT_PACKETS * limits->packet_size);
  c->window = neap_min(neap_max(c->window, min_window), limits->max_window);
  c->previous_window = window;
}
