/* The congestion controller; see congestion.h. Constants without a source were chosen with the
 * sweep of loss recovery. */

#include "reliable/congestion.h"

#include "base/minmax.h"
#include "core/timer.h"

#include <math.h>

enum {
  INITIAL_PACKETS = 10,       /* The initial window of RFC 9002. */
  MIN_WINDOW_DIVISOR = 4,     /* The smallest window is a packet divided by this number. */
  LOSS_MEMORY_PACKETS = 1024, /* Random loss is averaged over this many, or over eight rounds. */
  BURST_PACKETS = 32,         /* Without a queue, this many losses can be one burst. */
  LOSSY_ROUNDS = 16,          /* A path counts as lossy for this many rounds after a loss. */
  /* Delay reduces a window only if this many of its packets are queued (compare TCP Vegas). */
  QUEUED_PACKETS = 8,
  /* A test waits this many rounds for a queue to shrink, which gives its other senders time. For a
   * long queue it waits twice as long, and keeps halving the window. */
  WAIT_ROUNDS = 4,
  MIN_TEST_PACKETS = 16, /* A test measures the loss of at least this many. */
};

#define LOSS_THRESHOLD 0.02    /* Tolerated above the random loss; BBRLossThresh. */
#define MAX_RANDOM_LOSS 0.65   /* More is an outage, or a path that has become much slower. */
#define MAX_UNTESTED_RISE 0.15 /* Outside a test, a round counts with at most this much more. */
#define BETA 0.75              /* A reduction leaves this fraction of the capacity. */

/* Delay up to this much is attributed to the hosts instead of a queue. */
#define HOST_DELAY NEAP_MS(3)
/* A delay this much above one and a half times min_rtt is rarely jitter. */
#define LONG_QUEUE_DELAY NEAP_MS(10)
/* Even without loss, a queue is drained at this delay, which is below the membership timeouts. */
#define MAX_QUEUE_DELAY NEAP_MS(400)

/* The controller at the end of a round. */
struct update {
  struct neap_congestion *c;
  const struct neap_congestion_round *round;
  double packet; /* The packet size, up to NEAP_MAX_COUNTED_PACKET. */
};

void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size)
{
  uint64_t window = INITIAL_PACKETS * packet_size;
  *c = (struct neap_congestion){
    .window = window, .previous_window = window, .lossless_rounds = LOSSY_ROUNDS};
}

/* ---- Delay ---- */

/* Returns the highest RTT that is no sign of a queue, on a path with this RTT. */
static uint64_t with_margin(uint64_t rtt)
{
  return rtt + rtt / 8 + HOST_DELAY;
}

/* Returns the higher mean RTT of the last two rounds, which a few lucky probes do not lower. */
static uint64_t steady_rtt(struct update u)
{
  return neap_max(u.round->mean_rtt, u.c->previous.mean_rtt);
}

/* Returns true if the RTT is above that of the empty path by more than its variation explains. */
static bool has_queue(struct update u)
{
  uint64_t variation = u.round->lateness + neap_min(u.round->jitter, LONG_QUEUE_DELAY);
  return u.round->rtt > with_margin(u.c->min_rtt) + variation;
}

/* Returns the RTT above which a delay is accepted only after a long test. Otherwise many senders
 * would each take the queue and the loss that the others cause for the path's own. */
static uint64_t long_queue_rtt(struct update u)
{
  return u.c->min_rtt + u.c->min_rtt / 2 + LONG_QUEUE_DELAY + u.round->lateness;
}

/* Returns true if the RTT has been high enough throughout two rounds to start a test. */
static bool is_delayed(struct update u)
{
  const struct neap_congestion *c = u.c;
  uint64_t rtt = neap_min(u.round->rtt, c->previous.rtt);
  if (rtt > c->base_rtt + MAX_QUEUE_DELAY) return true;
  if (rtt <= with_margin(c->base_rtt) || !neap_congestion_is_lossy(c)) return false;
  double queued = (double)c->previous_window * (double)(rtt - c->base_rtt) / (double)rtt;
  return queued > QUEUED_PACKETS * u.packet;
}

/* Returns the part of `window` that was not queued at this mean RTT, but at least a quarter. Unless
 * the delay is long, a few packets may stay queued. */
static double unqueued_part(struct update u, double window, uint64_t rtt)
{
  double part = window * fmax((double)with_margin(u.c->base_rtt) / (double)rtt, 0.25);
  if (rtt <= u.c->base_rtt + MAX_QUEUE_DELAY) part = fmax(part, QUEUED_PACKETS * u.packet);
  return fmin(part, window);
}

/* ---- Loss ---- */

static double fraction(struct neap_loss loss)
{
  return loss.sent > 0 ? loss.lost / loss.sent : 0;
}

static struct neap_loss sum(struct neap_loss a, struct neap_loss b)
{
  return (struct neap_loss){a.sent + b.sent, a.lost + b.lost};
}

double neap_congestion_random_loss(const struct neap_congestion *c)
{
  return fmin(fraction(c->random), MAX_RANDOM_LOSS);
}

bool neap_congestion_is_lossy(const struct neap_congestion *c)
{
  return c->lossless_rounds < LOSSY_ROUNDS;
}

/* Returns the bytes by which the sample's loss exceeds the tolerated rate. The sample restarts when
 * this is not positive, which makes it the cumulative sum of Page (1954). */
static double excess_loss(const struct neap_congestion *c)
{
  double p = neap_congestion_random_loss(c);
  return c->sample.lost - (p + p * (1 - p) / 4 + LOSS_THRESHOLD) * c->sample.sent;
}

/* Returns the excess that chance can explain. It is smaller if there is a queue that could have
 * overflowed, and larger on a path that is known to lose packets at random. */
static double chance_loss(struct update u)
{
  double half = fmax((double)neap_max(u.c->previous_window, u.c->delivered), u.packet) / 2;
  double burst = BURST_PACKETS * u.packet;
  double p = neap_congestion_random_loss(u.c);
  if (has_queue(u)) return fmax(fmin(half, burst), 2 * p * burst);
  return p < LOSS_THRESHOLD ? burst : fmax(half, burst);
}

/* Counts `loss` as random loss, and lets earlier rounds fade to at most `memory` bytes. */
static void learn_loss(struct neap_congestion *c, struct neap_loss loss, double memory)
{
  double keep = fmin(fmax(memory, 0) / fmax(c->random.sent, 1), 1);
  c->random = sum((struct neap_loss){keep * c->random.sent, keep * c->random.lost}, loss);
}

static double loss_memory(struct update u)
{
  return fmax(LOSS_MEMORY_PACKETS * u.packet, 8 * (double)u.c->window);
}

/* ---- Growing ---- */

/* Returns true if growth should be slow because of the delay. A queue lengthens with the window, so
 * a delay that does not becomes the new base_rtt. */
static bool is_slowed(struct update u)
{
  struct neap_congestion *c = u.c;
  uint64_t rtt = u.round->mean_rtt;
  uint64_t growth = neap_max(c->slowed_window / 2, (uint64_t)(QUEUED_PACKETS * u.packet));
  bool is_raised = rtt > with_margin(c->base_rtt);
  if (is_raised && c->slowed_window) {
    if (c->previous_window <= c->slowed_window + growth) return true;
    is_raised = rtt >= c->slowed_rtt + c->slowed_rtt / 8 || excess_loss(c) > 0;
    if (!is_raised && !neap_congestion_is_lossy(c) && rtt > long_queue_rtt(u)) c->min_rtt = rtt;
    if (!is_raised) c->base_rtt = neap_min(rtt, long_queue_rtt(u));
  }
  c->slowed_window = is_raised ? c->previous_window : 0;
  c->slowed_rtt = rtt;
  return is_raised;
}

/* Learns the random loss from a round that cannot have overflowed a queue, or else from a sample
 * that has turned out to have no excess. */
static void observe_loss(struct update u)
{
  struct neap_congestion *c = u.c;
  struct neap_loss loss = u.round->loss;
  double p = neap_congestion_random_loss(c);
  uint64_t empty_rtt =
    c->base_rtt + neap_min(u.round->jitter, c->base_rtt / 16) + HOST_DELAY / 3 + u.round->lateness;
  bool is_safe = (!c->capacity || c->previous_window < c->capacity) &&
                 u.round->rtt <= neap_min(empty_rtt, long_queue_rtt(u));
  /* A small round can lie within one burst. Cutting that off would underestimate bursty loss. */
  loss.lost = fmin(loss.lost, (p + MAX_UNTESTED_RISE) * loss.sent + p * BURST_PACKETS * u.packet);
  if (!is_safe) loss = c->sample;
  if (is_safe || excess_loss(c) <= 0) learn_loss(c, loss, loss_memory(u) - loss.sent);
}

static void update_growing(struct update u)
{
  struct neap_congestion *c = u.c;
  observe_loss(u);
  if (excess_loss(c) <= 0) c->sample = (struct neap_loss){0};
  double sent = fmin(u.round->loss.sent, (double)c->previous_window);
  c->delivered =
    neap_max(c->delivered - c->delivered / 8, (uint64_t)(sent * (1 - fraction(u.round->loss))));
  if (!u.round->may_grow) return;
  /* A step of the square root favours small windows, so that senders converge to equal shares. */
  uint64_t step = (uint64_t)(sqrt((double)c->window * u.packet) / 2);
  uint64_t beyond = c->window - neap_min(c->window, c->capacity);
  if (!is_slowed(u) && excess_loss(c) < chance_loss(u) / 4)
    step = c->capacity ? step + beyond / 2 : c->window;
  c->window += neap_min(step, c->window);
}

/* ---- Testing ---- */

/* Starts a test if the sample's loss or the delay suggests congestion, and returns true if so. The
 * window falls below what has arrived, which cannot overflow a queue whatever the random loss. */
static bool start_test(struct update u)
{
  struct neap_congestion *c = u.c;
  bool by_loss = excess_loss(c) > chance_loss(u), by_delay = is_delayed(u);
  if (!by_loss && !by_delay) return false;
  double used = (double)c->previous_window, loss = fraction(c->sample);
  if (u.round->loss.sent >= used / 2) loss = fmax(loss, fraction(u.round->loss));
  double arrived = by_loss ? used * fmax(1 - loss, 0.125) : used;
  c->test = (struct neap_congestion_test){.by_loss = by_loss,
    .by_delay = by_delay,
    .window = c->window,
    .used = c->previous_window,
    .delivered = neap_max((uint64_t)arrived, c->delivered),
    .rtt = u.round->mean_rtt};
  if (by_delay) arrived = unqueued_part(u, arrived, u.round->mean_rtt);
  c->window = neap_min(c->window, (uint64_t)(BETA * arrived));
  c->delivered = c->slowed_window = 0;
  c->is_testing = true;
  c->is_congested = by_loss;
  return true;
}

/* Returns true if the delay has fallen as that of a queue would. The sender's own queue shrinks
 * with its window, and a third of that shows a shared one. */
static bool has_delay_fallen(struct update u)
{
  double reduction = 1 - (double)u.c->window / (double)u.c->test.used;
  return (double)steady_rtt(u) < (double)u.c->test.rtt * (1 - reduction / 3);
}

/* Attributes the remaining loss and delay to the path itself, and sets the window. */
static void end_test(struct update u)
{
  struct neap_congestion *c = u.c;
  const struct neap_congestion_test *test = &c->test;
  double surprise = fabs(c->sample.lost - neap_congestion_random_loss(c) * c->sample.sent);
  bool has_changed = surprise > chance_loss(u) / 2; /* Earlier rounds then count no more. */
  learn_loss(c, c->sample, has_changed ? c->sample.sent : loss_memory(u) - c->sample.sent);
  c->sample = (struct neap_loss){0};

  double used = (double)test->used, capacity = used;
  if (test->by_loss)
    capacity = fmin(used, (double)test->delivered / (1 - neap_congestion_random_loss(c)));
  if (test->by_delay && has_delay_fallen(u))
    capacity = unqueued_part(u, capacity, test->rtt);
  else if (test->by_delay)
    c->base_rtt = neap_max(c->base_rtt, neap_min(u.round->mean_rtt, c->previous.mean_rtt));
  c->is_testing = false;
  c->is_congested &= capacity < used;
  if (capacity < used) {
    c->capacity = neap_max((uint64_t)capacity, 1);
    c->window = (uint64_t)(BETA * capacity);
  } else {
    c->window = test->window;
    c->delivered = test->delivered;
  }
}

static void update_testing(struct update u)
{
  struct neap_congestion *c = u.c;
  uint32_t rounds = ++c->test.rounds;
  bool is_long = steady_rtt(u) > long_queue_rtt(u);
  bool is_draining = is_long || (has_queue(u) && !has_delay_fallen(u) && rounds < WAIT_ROUNDS);
  /* The data of the first round was sent before the reduction. */
  if (rounds == 1 || is_draining) {
    c->sample = (struct neap_loss){0};
    if (is_long && rounds >= 2 * WAIT_ROUNDS) { /* The route has become longer. */
      c->min_rtt = c->base_rtt = steady_rtt(u);
      end_test(u);
    } else if (u.round->mean_rtt > long_queue_rtt(u) && rounds % 2 == 0) {
      c->window /= 2;
    }
    return;
  }
  /* steady_rtt() needs two rounds at the reduced window. */
  double min_sent = c->test.by_loss ? fmax(chance_loss(u), MIN_TEST_PACKETS * u.packet) : 0;
  if (rounds == 2 || c->sample.sent < min_sent) return;
  if (fraction(c->sample) <= MAX_RANDOM_LOSS || !start_test(u)) end_test(u);
}

static void update_aimd(struct update u)
{
  struct neap_congestion *c = u.c;
  c->random = c->sample = (struct neap_loss){0};
  c->is_testing = false;
  if (!c->lossless_rounds) {
    /* One overflow spans two rounds, and halves the window once. */
    c->capacity = c->window = neap_min(c->window, c->previous_window / 2);
    c->is_congested = true;
  } else if (u.round->may_grow) {
    uint64_t step = neap_min((uint64_t)u.packet, c->window / NEAP_MIN_FLIGHT_PACKETS);
    c->window += c->capacity || is_slowed(u) ? step : c->window;
  }
}

void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round)
{
  struct update u = {c, round, (double)neap_min(limits->packet_size, NEAP_MAX_COUNTED_PACKET)};
  uint64_t window = c->window;
  if (limits->mode == NEAP_CONGESTION_OFF) return;
  c->base_rtt = c->base_rtt ? neap_min(c->base_rtt, steady_rtt(u)) : round->rtt;
  if (!c->min_rtt || c->base_rtt < c->min_rtt) c->min_rtt = c->base_rtt;
  /* A probe with no data before it is answered at once, even if data takes much longer. */
  if (round->lateness > 2 * c->min_rtt)
    c->base_rtt = neap_max(c->base_rtt, neap_min(round->lateness, steady_rtt(u)));
  /* The application or another path may have allowed less than the window. */
  c->previous_window = neap_max(neap_min(c->previous_window, round->flight), 1);
  c->sample = sum(c->sample, round->loss);
  /* A queue drops whole packets, so a much smaller loss is no sign of an overflow. */
  if (round->loss.lost >= u.packet / 2)
    c->lossless_rounds = 0;
  else if (neap_congestion_is_lossy(c))
    c->lossless_rounds++;

  if (limits->mode == NEAP_CONGESTION_AIMD)
    update_aimd(u);
  else if (c->is_testing)
    update_testing(u);
  else if (!start_test(u))
    update_growing(u);

  /* Only a long queue justifies a window below NEAP_MIN_FLIGHT_PACKETS. Without one, a smaller
   * window doubles each round. */
  uint64_t packet = (uint64_t)u.packet;
  uint64_t min_window = round->rtt > long_queue_rtt(u)
                          ? packet / MIN_WINDOW_DIVISOR
                          : neap_min(2 * window, NEAP_MIN_FLIGHT_PACKETS * packet);
  c->window = neap_min(neap_max(c->window, min_window), limits->max_window);
  c->previous_window = window;
  c->previous = *round;
}
