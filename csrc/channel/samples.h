/* Recent samples of a member's metrics, for stack:effect, stack:tune and live reports.
 *
 * A sample holds running totals, so the difference between any two is exact. It is taken at each
 * change in the journal or the view, at the end of a trial, and otherwise before a turn, once per
 * interval. There is no timer: sampling neither wakes an idle loop nor affects a simulation. The
 * totals continue across a rejoin or a change of layers.
 *
 * Each layer declares which of its metrics contribute; see `adds_to` in core/attr.h.
 *
 * During a trial (config/reconfig.h), a random part of the application's messages carries the time
 * when the application first tried to send it. The resulting latency is meaningful only if the
 * members share a clock. */

#ifndef NEAP_CHANNEL_SAMPLES_H
#define NEAP_CHANNEL_SAMPLES_H

#include "base/export.h"
#include "base/histogram.h"

struct neap_channel;
struct neap_msg;

/* The samples take 184 KiB, and cover at least 8 minutes unless there are many changes. */
enum { NEAP_MAX_SAMPLES = 1024 };

/* Times are in ns. */
struct neap_sampled_totals {
  uint64_t time;
  uint64_t set;                     /* The number of the latest change set in the journal. */
  uint32_t view_changes, view_size; /* See neap_samples_on_view(). */
  bool is_on_trial;                 /* From this sample to the next. */
  /* The application's messages, without inspection. `received` excludes this member's own. */
  uint64_t sent, received;
  uint64_t packets; /* Sent and received. */
  uint64_t acks_sent, acks_received, retransmissions;
  uint64_t failed_sends, failed_calls; /* Those among `rsvps` and `calls`. */
  uint64_t blocked_time;
  uint64_t repair_time, repairs;    /* The sum and the count of a histogram. */
  uint64_t rsvp_time, rsvps;        /* Likewise, of the synchronous sends in waits.h. */
  uint64_t call_time, calls;        /* Likewise, of the calls of all services there. */
  uint64_t latency_time, latencies; /* Likewise, from other members' sends to their delivery. */
  uint64_t cpu_time; /* This member's share of that of the thread; 0 in a simulation. */
  double retained;   /* The integral over time of the bytes kept for retransmission. */
};

struct neap_samples {
  struct neap_sampled_totals totals; /* The attributes of layers are added only when sampled. */
  struct neap_sampled_totals *ring;  /* Owned; sample n is at n % NEAP_MAX_SAMPLES. */
  uint64_t written, due;
  uint64_t accepted; /* Messages from the application. They count as sent in the next turn. */
  uint64_t accepted_before;      /* Its value an interval ago. */
  uint64_t until_timestamp;      /* The messages to skip before the next timestamp. */
  uint64_t timestamp_stride;     /* The mean of that number. */
  uint64_t thread_cpu_time;      /* The reading that `totals` includes. */
  int thread;                    /* The id of the thread that it is from. */
  struct neap_histogram latency; /* The times that make up totals.latency_time. */
  /* Owned. The attributes of the current layers; the first `gauge_count` are retained bytes. */
  struct neap_samples_source *sources;
  uint32_t source_count, source_capacity, gauge_count;
  /* The times from a send that would block until the next writable event. */
  struct neap_histogram blocked;
  uint64_t blocked_since;
  bool is_blocked;
};

/* Takes a sample, and then follows the layers that the channel has now, if any. The previous layers
 * may be closed, but must not have been freed. */
void neap_samples_set_layers(struct neap_channel *channel);

/* Takes a sample if one is due, the journal has a new change or a trial has ended. */
void neap_samples_update(struct neap_channel *channel);

/* Counts a change of the view's members, and takes a sample. `size` is 0 for a closed stack. */
void neap_samples_on_view(struct neap_channel *channel, uint32_t size);

/* May add a timestamp to `m`, which the application is sending during a trial. `waited` is
 * that of struct neap_send. */
void neap_samples_add_timestamp(struct neap_channel *channel, struct neap_msg *m, uint64_t waited);

/* Measures the latency of `m`, which has a timestamp and is being delivered. */
void neap_samples_on_timestamp(struct neap_channel *channel, const struct neap_msg *m);

/* Starts or ends a period in which the application cannot send. Repeated calls have no effect. */
void neap_samples_set_blocked(struct neap_channel *channel, bool is_blocked);

/* Ends such a period, unless a send to another destination is still waiting. */
void neap_samples_on_writable(struct neap_channel *channel);

/* Stores the current totals in `sample` if `back` is 0, the newest sample if it is 1, and so on.
 * Returns false if there is no such sample. */
NEAP_EXPORT bool neap_samples_read(
  struct neap_channel *channel, uint32_t back, struct neap_sampled_totals *sample);

/* Frees the memory that `samples` owns. */
void neap_samples_free(struct neap_samples *samples);

#endif
