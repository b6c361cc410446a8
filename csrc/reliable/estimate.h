/* What a sender knows about the path to one receiver: its delay, its rate and its loss. The
 * congestion controller (reliable/congestion.h) decides with these estimates.
 *
 * Jitter and a queue both raise the round-trip time (RTT). Jitter also makes successive samples
 * differ, whereas a queue changes slowly. The RTT of the empty path is therefore the lowest value
 * of the mean plus twice the deviation, which hardly depends on the load. A few lucky samples can
 * make it too low, and in a long transfer some will. Samples of the drained path therefore raise it
 * to about their mean, each by a fraction of the deviation. Among the first few samples, a fall
 * raises it by twice the difference, because the deviation is not known yet.
 *
 * A reordered packet raises a single sample, but a queue raises all. On a network that reorders, a
 * rise therefore counts only when further samples confirm it (compare the filter of RFC 6817,
 * section 2.4.2). Until then, its loss does not count as random either.
 *
 * A light sender probes rarely and never drains the path. If its first sample after a long time is
 * raised, the route is assumed to have become longer (compare the restart from idle in BBR).
 *
 * A queue overflows only when it is full. Loss therefore counts as random only while the RTT is
 * near that of the empty path, or well below the RTTs of recent congestion (compare
 * TCP Veno, Fu and Liew 2003). Loss above the random rate accumulates in a cumulative sum (Page
 * 1954), until it is either made up for or too large to be chance.
 *
 * A whole queue can be shorter than the jitter. It still raises the mean RTT, so the random loss is
 * learned mostly from the samples with the lowest RTT.
 *
 * Sizes are in bytes and times in nanoseconds. A zeroed struct has no sample. */

#ifndef NEAP_RELIABLE_ESTIMATE_H
#define NEAP_RELIABLE_ESTIMATE_H

#include <stdbool.h>
#include <stdint.h>

/* More loss than this is never random: it is an outage, or a path that has become much slower. */
#define NEAP_MAX_RANDOM_LOSS 0.6
/* A queue of this neap_estimate_queue_age() needs a drain. All its senders then take part by the
 * time that the first would accept a longer route. */
#define NEAP_DRAIN_QUEUE_AGE 0.25

/* Bytes sent, and how many of them were lost. */
struct neap_loss {
  double sent, lost;
};

/* What a report says about the data that was sent since the data of the previous report. */
struct neap_path_sample {
  uint64_t now, sent_at; /* When the report arrived, and when the last of the data was sent. */
  uint64_t bytes;        /* That have left the window. */
  struct neap_loss loss; /* Among those that were addressed to this receiver. */
  uint64_t repairs;      /* The number sent to any receiver, or dropped, in the same time. */
  uint64_t rtt;          /* Without `lateness`; not 0. */
  /* The delay that does not depend on this sender's rate: how long the report has waited for data
   * that its probe had overtaken, and in a queue on its way back. */
  uint64_t lateness;
  bool is_retry;        /* The probe had no data to wait for, so it says nothing about late data. */
  bool follows_silence; /* Probes had been unanswered for several timeouts. */
  bool is_drained;      /* The probe was sent when any queue should have been empty. */
  bool is_return_queued; /* Reports have had a queue of their own, which bunches them. */
  bool is_app_limited;   /* Nothing had waited for the pacer when the probing began. */
  bool was_limited;      /* The window has held the sender back. */
  bool may_grow;         /* That, or the window is too small for a burst. */
  uint32_t max_outliers; /* This many raised samples in a row may be reordered packets. */
  uint32_t lossy_paths;  /* How many of the sender's paths have only random loss. */
  double other_rate;     /* Of another sender to the same receiver, or 0. */
};

struct neap_estimate {
  uint64_t updated_at;
  double packet;        /* The counted packet size of the latest sample. */
  uint32_t samples;     /* Counted only as far as it matters for `deviation`. */
  uint32_t unconfirmed; /* The raised samples that have just been ignored. */

  double latest_rtt, rtt, lateness; /* The latest sample, and the means of about one round trip. */
  double latest_lateness;           /* The lower of it and the next sample enters `lateness`. */
  double deviation;                 /* The mean difference between successive samples. */
  double min_rtt;                   /* Of the empty path. */
  double base_rtt;      /* The same, or higher if that delay does not depend on this sender. */
  double safe_rtt;      /* The queue is not full up to this RTT; 0 if unknown. */
  uint64_t unqueued_at; /* Until when the RTT was explained by min_rtt and jitter. */

  struct neap_loss recent; /* The bytes that have left the window in `recent_time`. */
  double recent_time;

  struct neap_loss random;         /* The random loss, with older samples fading out. */
  uint64_t lost_at;                /* When a packet was last reported lost, or 0. */
  double random_rtt;               /* The mean RTT at the losses in `random`. */
  struct neap_loss suspect;        /* The samples since the loss was last no more than random. */
  struct neap_loss before_suspect; /* `random` at that time. */
  double late_repairs; /* The bytes that the latest sample may have counted as lost too soon. */
};

/* Returns the fraction of the bytes that was lost, or 0 if none were sent. */
static inline double neap_loss_fraction(struct neap_loss loss)
{
  return loss.sent > 0 ? loss.lost / loss.sent : 0;
}

/* Returns the time from sending data to receiving the report on it, or 0 without a sample. */
static inline double neap_estimate_round_trip(const struct neap_estimate *e)
{
  return e->rtt + e->lateness;
}

/* Returns the bytes per nanosecond that have recently left the window, or 0 without a sample. */
static inline double neap_estimate_rate(const struct neap_estimate *e)
{
  return e->recent_time > 0 ? e->recent.sent / e->recent_time : 0;
}

/* Updates the delay and the rate. */
void neap_estimate_add_timing(
  struct neap_estimate *e, const struct neap_path_sample *sample, double window, double packet);

/* Updates the loss, which is averaged over `memory` bytes. `previous_rtt` is the mean RTT before
 * this sample. A policer drops packets without any queue, so the loss counts as random only if the
 * sender `is_below_capacity`. */
void neap_estimate_add_loss(struct neap_estimate *e, struct neap_loss loss, double previous_rtt,
  double memory, bool is_below_capacity);

/* Returns the RTT with the allowance for jitter that min_rtt and base_rtt include. */
static inline double neap_estimate_rtt_envelope(const struct neap_estimate *e)
{
  return e->rtt + 2 * e->deviation;
}

/* Returns the part of the RTT that is above base_rtt. */
double neap_estimate_queue_delay(const struct neap_estimate *e);

/* Returns how much of that the hosts themselves may cause. */
double neap_estimate_delay_threshold(const struct neap_estimate *e);

/* Returns true if the delay exceeds that threshold. */
bool neap_estimate_is_delayed(const struct neap_estimate *e);

/* Returns true if the RTT is further above min_rtt than jitter explains. */
bool neap_estimate_is_queued(const struct neap_estimate *e);

/* Returns for how long that has been so, as a multiple of the time for which min_rtt is trusted. */
double neap_estimate_queue_age(const struct neap_estimate *e, uint64_t now);

/* Returns true if min_rtt may be out of date. The next drained sample then replaces it. */
static inline bool neap_estimate_is_outdated(const struct neap_estimate *e, uint64_t now)
{
  return neap_estimate_queue_age(e, now) > 1;
}

/* Returns true if neap_estimate_add_loss() has seen any loss in the last 128 round trips. */
bool neap_estimate_is_lossy(const struct neap_estimate *e);

/* Returns the fraction of the data that is lost without congestion. It errs on the low side while
 * few packets have been sampled. */
double neap_estimate_random_loss(const struct neap_estimate *e);

/* Returns the fraction of the recent data that has passed the bottleneck, even if it was then lost
 * at random. */
double neap_estimate_passed_part(const struct neap_estimate *e);

/* Returns the excess loss in `suspect` as a multiple of what chance can explain. */
double neap_estimate_suspicion(const struct neap_estimate *e);

/* Returns true if `suspect` has more loss than is tolerated. */
bool neap_estimate_has_excess_loss(const struct neap_estimate *e);

/* Empties `suspect`. */
void neap_estimate_clear_suspect(struct neap_estimate *e);

/* Records that there is congestion at the current RTT. Before the first, the sender did not know
 * the capacity, so the suspect loss was wrongly counted as random. */
void neap_estimate_mark_congested(struct neap_estimate *e, bool is_first);

/* Records that the queue is not full at a queueing delay of `delay`. */
void neap_estimate_mark_safe(struct neap_estimate *e, double delay);

/* Raises base_rtt to the current RTT, but at most to `max`. */
void neap_estimate_accept_delay(struct neap_estimate *e, double max);

#endif
