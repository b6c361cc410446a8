/* The congestion controller; see congestion.h. */

#include "reliable/congestion.h"

#include "base/minmax.h"
#include "core/timer.h"

#include <math.h>

enum {
  INITIAL_PACKETS = 10,   /* The initial window of RFC 9002. */
  MIN_WINDOW_DIVISOR = 4, /* The smallest window is a packet divided by this number. */
  /* A test waits this many rounds for a queue to shrink, which gives its other senders time. */
  MAX_WAIT_ROUNDS = 4,
  MAX_DRAIN_ROUNDS = 8,       /* The same for a long queue, while the window keeps halving. */
  MIN_TEST_PACKETS = 16,      /* A test measures the loss of at least this many. */
  LOSS_MEMORY_PACKETS = 1024, /* Random loss is averaged over this many, or over eight rounds. */
  /* On a path with random loss, this many further losses are taken for a burst. */
  BURST_PACKETS = 24,
  /* Delay reduces a window only if this many of its packets are queued (compare TCP Vegas). */
  QUEUED_PACKETS = 8,
  LOSSY_ROUNDS = 16, /* A path counts as lossy for this many rounds after a loss. A guess. */
};

#define LOSS_THRESHOLD 0.02  /* Tolerated above random_loss; BBRLossThresh. */
#define MAX_RANDOM_LOSS 0.65 /* More is an outage, or a path that has become much slower. */
#define BETA 0.8             /* A reduction leaves this fraction of the capacity. */

/* Delay up to this much above base_rtt is attributed to the hosts instead of a queue. */
#define HOST_DELAY NEAP_MS(3)
/* A delay this much above one and a half times min_rtt is rarely jitter. A guess. */
#define LONG_QUEUE_DELAY NEAP_MS(10)
/* Even without loss, a queue is drained at this delay, which is below the membership timeouts. */
#define MAX_QUEUE_DELAY NEAP_MS(400)

void neap_congestion_init(struct neap_congestion *c, uint64_t packet_size)
{
  uint64_t window = INITIAL_PACKETS * packet_size;
  *c = (struct neap_congestion){
    .window = window, .previous_window = window, .lossless_rounds = LOSSY_ROUNDS};
}

/* ---- Telling congestion from random loss ---- */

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

/* Returns the excess that chance can explain. A queue drops whole packets, so a much smaller loss
 * is no sign of an overflow. */
static double chance_loss(const struct neap_congestion *c, uint64_t packet_size)
{
  double packets = (double)neap_max(c->previous_window, packet_size) / (double)packet_size / 2;
  packets = fmax(packets, BURST_PACKETS * neap_congestion_random_loss(c) / 0.1);
  return fmin(packets, BURST_PACKETS) * (double)packet_size;
}

/* Counts `loss` as random loss. */
static void learn_loss(struct neap_congestion *c, struct neap_loss loss, uint64_t packet_size)
{
  double memory = fmax((double)(LOSS_MEMORY_PACKETS * packet_size), 8 * (double)c->window);
  double keep = fmin(fmax(memory - loss.sent, 0) / fmax(c->random.sent, 1), 1);
  c->random = sum((struct neap_loss){keep * c->random.sent, keep * c->random.lost}, loss);
}

/* Returns the higher mean RTT of the last two rounds, which a few lucky probes do not lower. */
static uint64_t steady_rtt(
  const struct neap_congestion *c, const struct neap_congestion_round *round)
{
  return neap_max(round->mean_rtt, c->previous_mean_rtt);
}

/* Returns the highest RTT that is no sign of a queue. */
static uint64_t normal_rtt(const struct neap_congestion *c)
{
  return c->base_rtt + c->base_rtt / 8 + HOST_DELAY;
}

/* Returns true if the RTT is raised by more than its variation explains. */
static bool has_queue(const struct neap_congestion *c, const struct neap_congestion_round *round)
{
  return round->rtt > normal_rtt(c) + round->jitter;
}

/* Returns the RTT above which a delay is accepted only after draining the path thoroughly. Otherwise
 * many senders would each take the queue and the loss that the others cause for the path's own. */
static uint64_t long_queue_rtt(const struct neap_congestion *c)
{
  return c->min_rtt + c->min_rtt / 2 + LONG_QUEUE_DELAY;
}

/* Returns true if the RTT has been high enough throughout two rounds to reduce the window. A busy
 * host looks like a queue, so without loss only a long delay counts. */
static bool is_delayed(
  const struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  uint64_t rtt = neap_min(round->rtt, c->previous_rtt);
  if (rtt > c->base_rtt + MAX_QUEUE_DELAY) return true;
  if (rtt <= normal_rtt(c) || !neap_congestion_is_lossy(c)) return false;
  double queued = (double)c->previous_window * (double)(rtt - c->base_rtt) / (double)rtt;
  return queued > (double)(QUEUED_PACKETS * packet_size);
}

/* ---- Changing the window ---- */

/* Returns true if growth should be slow because of the delay. A queue lengthens with the window, so
 * a delay that does not becomes the new base_rtt. */
static bool is_slowed(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  bool is_raised = round->mean_rtt > normal_rtt(c);
  bool has_grown = c->previous_window >
                   c->slowed_window + neap_max(c->slowed_window / 2, QUEUED_PACKETS * packet_size);
  if (is_raised && c->slowed_window && !has_grown) return true;
  if (is_raised && c->slowed_window && round->mean_rtt < c->slowed_rtt + c->slowed_rtt / 8 &&
      excess_loss(c) <= 0) {
    if (!neap_congestion_is_lossy(c) && round->mean_rtt > long_queue_rtt(c))
      c->min_rtt = round->mean_rtt;
    c->base_rtt = neap_min(round->mean_rtt, long_queue_rtt(c));
    is_raised = false;
  }
  c->slowed_window = is_raised ? c->previous_window : 0;
  c->slowed_rtt = round->mean_rtt;
  return is_raised;
}

static void grow(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  if (!round->may_grow) return;
  /* A step of the square root favours small windows, so that senders converge to equal shares. */
  uint64_t step = (uint64_t)(sqrt((double)c->window * (double)packet_size) / 2);
  uint64_t beyond = c->window - neap_min(c->window, c->capacity);
  if (!is_slowed(c, round, packet_size)) step = c->capacity ? step + beyond / 2 : c->window;
  c->window += neap_min(step, c->window);
}

static void update_growing(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  struct neap_loss loss = {(double)round->sent, (double)round->lost};
  bool is_safe = (!c->capacity || c->previous_window < c->capacity) && !has_queue(c, round) &&
                 excess_loss(c) < chance_loss(c, packet_size) / 2;
  if (is_safe || fraction(loss) < neap_congestion_random_loss(c) / 2)
    learn_loss(c, loss, packet_size);
  if (excess_loss(c) <= 0) c->sample = (struct neap_loss){0};
  uint64_t sent = neap_min(round->sent, c->previous_window);
  c->delivered =
    neap_max(c->delivered - c->delivered / 8, (uint64_t)((double)sent * (1 - fraction(loss))));
  grow(c, round, packet_size);
}

/* ---- Testing for congestion ---- */

/* Returns the part of `window` that was not queued at this mean RTT, but at least a quarter. Unless
 * the delay is long, a few packets may stay queued. */
static double unqueued_part(
  const struct neap_congestion *c, double window, uint64_t rtt, uint64_t packet_size)
{
  double part = window * fmax((double)normal_rtt(c) / (double)rtt, 0.25);
  if (rtt <= c->base_rtt + MAX_QUEUE_DELAY)
    part = fmax(part, (double)(QUEUED_PACKETS * packet_size));
  return fmin(part, window);
}

/* Starts a test if the sample's loss or the delay suggests congestion, and returns true if so. The
 * window falls below what has arrived, which cannot overflow a queue whatever the random loss. */
static bool start_test(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  bool by_loss = excess_loss(c) > chance_loss(c, packet_size);
  bool by_delay = is_delayed(c, round, packet_size);
  if (!by_loss && !by_delay) return false;
  uint64_t used = c->previous_window;
  double arrived = (double)used * (by_loss ? fmax(1 - fraction(c->sample), 0.125) : 1);
  c->suspicion = (struct neap_suspicion){.window = c->window,
    .used = used,
    .delivered = neap_max((uint64_t)arrived, c->delivered),
    .rtt = round->mean_rtt,
    .by_loss = by_loss,
    .by_delay = by_delay};
  if (by_delay) arrived = unqueued_part(c, arrived, round->mean_rtt, packet_size);
  c->window = neap_min(c->window, (uint64_t)(BETA * arrived));
  c->delivered = c->slowed_window = 0;
  c->is_testing = c->is_congested = true;
  return true;
}

/* Returns true if the delay has fallen as that of a queue would. The sender's own queue shrinks with
 * its window, and a third of that shows a shared one. */
static bool has_delay_fallen(
  const struct neap_congestion *c, const struct neap_congestion_round *round)
{
  const struct neap_suspicion *s = &c->suspicion;
  return (double)steady_rtt(c, round) <
         (double)s->rtt * (2 + (double)c->window / (double)s->used) / 3;
}

/* Takes the loss and the delay that remain as those of the path, and sets the window accordingly. */
static void end_test(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  const struct neap_suspicion *s = &c->suspicion;
  double change = fabs(c->sample.lost - neap_congestion_random_loss(c) * c->sample.sent);
  if (change > chance_loss(c, packet_size) / 2 && c->random.sent > c->sample.sent) /* A new path. */
    c->random = (struct neap_loss){c->sample.sent, c->sample.sent * fraction(c->random)};
  learn_loss(c, c->sample, packet_size);
  double used = (double)s->used, capacity = used;
  if (s->by_loss)
    capacity = fmin(used, (double)s->delivered / (1 - neap_congestion_random_loss(c)));
  if (round->rtt > long_queue_rtt(c)) c->min_rtt = c->base_rtt = round->mean_rtt;
  if (!has_delay_fallen(c, round))
    c->base_rtt = neap_max(c->base_rtt, neap_min(round->mean_rtt, c->previous_mean_rtt));
  else if (s->by_delay)
    capacity = unqueued_part(c, capacity, s->rtt, packet_size);
  c->is_testing = false;
  c->is_congested = capacity < used;
  c->window = c->is_congested ? (uint64_t)(BETA * capacity) : s->window;
  if (c->is_congested) c->capacity = neap_max((uint64_t)capacity, 1);
  c->sample = (struct neap_loss){0};
}

static void update_testing(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  uint32_t rounds = ++c->suspicion.rounds;
  bool is_queued = has_queue(c, round) && !has_delay_fallen(c, round);
  double min_sent = fmax(2 * chance_loss(c, packet_size), (double)(MIN_TEST_PACKETS * packet_size));
  bool is_long = round->rtt > long_queue_rtt(c) && rounds < MAX_DRAIN_ROUNDS;
  /* The data of the first round was sent before the reduction. */
  if (rounds == 1 || is_long || (is_queued && rounds < MAX_WAIT_ROUNDS)) {
    c->sample = (struct neap_loss){0};
    if (is_long && rounds % 2 == 0) c->window /= 2;
  } else if (rounds == 2 || (c->suspicion.by_loss && c->sample.sent < min_sent)) {
    return;
  } else if (fraction(c->sample) <= MAX_RANDOM_LOSS || !start_test(c, round, packet_size)) {
    end_test(c, round, packet_size);
  }
}

static void update_aimd(
  struct neap_congestion *c, const struct neap_congestion_round *round, uint64_t packet_size)
{
  c->random = c->sample = (struct neap_loss){0};
  c->is_testing = false;
  if (round->lost >= packet_size / 2) {
    /* One overflow spans two rounds, and halves the window once. */
    c->capacity = c->window = neap_min(c->window, c->previous_window / 2);
    c->is_congested = true;
  } else if (round->may_grow) {
    uint64_t step = neap_min(packet_size, c->window / NEAP_MIN_FLIGHT_PACKETS);
    c->window += c->capacity || is_slowed(c, round, packet_size) ? step : c->window;
  }
}

void neap_congestion_update(struct neap_congestion *c, const struct neap_congestion_limits *limits,
  const struct neap_congestion_round *round)
{
  c->base_rtt = c->base_rtt ? neap_min(c->base_rtt, steady_rtt(c, round)) : round->rtt;
  if (!c->min_rtt || c->base_rtt < c->min_rtt) c->min_rtt = c->base_rtt;
  if (limits->mode == NEAP_CONGESTION_OFF) return;
  /* The application or another path may have allowed less. */
  c->previous_window = neap_max(neap_min(c->previous_window, round->flight), 1);
  c->sample = sum(c->sample, (struct neap_loss){(double)round->sent, (double)round->lost});
  uint64_t window = c->window;

  c->lossless_rounds = round->lost >= limits->packet_size / 2
                         ? 0
                         : c->lossless_rounds + (c->lossless_rounds < LOSSY_ROUNDS);
  if (limits->mode == NEAP_CONGESTION_AIMD) {
    update_aimd(c, round, limits->packet_size);
  } else if (c->is_testing) {
    update_testing(c, round, limits->packet_size);
  } else if (!start_test(c, round, limits->packet_size)) {
    update_growing(c, round, limits->packet_size);
  }

  /* Only a long queue justifies a window below the minimum flight. Without one, such a window doubles. */
  uint64_t min_window = round->rtt > long_queue_rtt(c)
                          ? limits->packet_size / MIN_WINDOW_DIVISOR
                          : neap_min(2 * window, NEAP_MIN_FLIGHT_PACKETS * limits->packet_size);
  c->window = neap_min(neap_max(c->window, min_window), limits->max_window);
  c->previous_rtt = round->rtt;
  c->previous_mean_rtt = round->mean_rtt;
  c->previous_window = window;
}
