/* Recent samples of a member's metrics; see samples.h. */

#include "channel/samples.h"

#include "base/alloc.h"
#include "base/array.h"
#include "channel/channel.h"
#include "core/layer.h"
#include "schema/protocols.h"

#include <string.h>
#include <unistd.h>

#define INTERVAL NEAP_MS(500)

/* A message with a timestamp misses the fast path of the codec. At this number per INTERVAL, that
 * costs well below 1 % of a processor. */
enum { MAX_TIMESTAMPS = 256 };

/* A metric of a layer that contributes to the samples. The growth of a counter is added to a total.
 * A gauge holds retained bytes, which are integrated over time instead. */
struct neap_samples_source {
  const uint64_t *value; /* Borrowed from a layer. */
  uint64_t *total;       /* NULL for a gauge. */
  uint64_t added;        /* The part of `value` that is in `total`. */
};

static void integrate_retained(struct neap_samples *samples, uint64_t now)
{
  uint64_t bytes = 0;
  for (uint32_t i = 0; i < samples->gauge_count; i++) bytes += *samples->sources[i].value;
  samples->totals.retained += (double)bytes * (double)(now - samples->totals.time);
  samples->totals.time = now;
}

/* The members of a group that run in one thread have equal shares of its time. */
static void add_cpu_time(struct neap_channel *channel)
{
  struct neap_samples *samples = &channel->samples;
  uint64_t channel_count = 1, reading = channel->world->cpu_time();
  neap_list_each (const struct neap_channel, other, &channel->world->channels)
    channel_count += other != channel && other->stack && !strcmp(other->cluster, channel->cluster);
  /* A program may move the loop to another thread, whose clock is unrelated. */
  int thread = gettid();
  if (thread == samples->thread && reading > samples->thread_cpu_time)
    samples->totals.cpu_time += (reading - samples->thread_cpu_time) / channel_count;
  samples->thread_cpu_time = reading;
  samples->thread = thread;
}

static bool is_on_trial(const struct neap_channel *channel)
{
  return channel->stack && channel->stack->before_trial;
}

/* Adds to the totals what the layers have counted since the last call, and returns a copy. */
static struct neap_sampled_totals current_totals(struct neap_channel *channel)
{
  struct neap_samples *samples = &channel->samples;
  integrate_retained(samples, channel->world->now);
  if (channel->world->cpu_time) add_cpu_time(channel);
  for (uint32_t i = samples->gauge_count; i < samples->source_count; i++) {
    struct neap_samples_source *source = &samples->sources[i];
    if (*source->value > source->added) *source->total += *source->value - source->added;
    source->added = *source->value;
  }
  struct neap_sampled_totals sample = samples->totals;
  sample.set = channel->journal.sets;
  sample.blocked_time =
    samples->blocked.sum + (samples->is_blocked ? sample.time - samples->blocked_since : 0);
  return sample;
}

static void take_sample(struct neap_channel *channel)
{
  struct neap_samples *samples = &channel->samples;
  if (!samples->ring) samples->ring = neap_malloc(NEAP_MAX_SAMPLES * sizeof *samples->ring);
  samples->totals.is_on_trial = is_on_trial(channel);
  samples->ring[samples->written++ % NEAP_MAX_SAMPLES] = current_totals(channel);
  samples->totals.set = channel->journal.sets;
  samples->due = channel->world->now + INTERVAL;
}

void neap_samples_update(struct neap_channel *channel)
{
  struct neap_samples *samples = &channel->samples;
  bool is_due = channel->world->now >= samples->due;
  if (is_due) {
    samples->timestamp_stride = (samples->accepted - samples->accepted_before) / MAX_TIMESTAMPS;
    samples->accepted_before = samples->accepted;
    neap_waits_review(channel);
  }
  if (is_due || channel->journal.sets != samples->totals.set ||
      is_on_trial(channel) != samples->totals.is_on_trial)
    take_sample(channel);
  else
    integrate_retained(samples, channel->world->now);
  samples->totals.sent = samples->accepted;
}

void neap_samples_on_view(struct neap_channel *channel, uint32_t size)
{
  channel->samples.totals.view_changes++;
  channel->samples.totals.view_size = size;
  take_sample(channel);
}

static void add_source(struct neap_samples *samples, const uint64_t *value, uint64_t *total)
{
  NEAP_ARRAY_RESERVE(samples->sources, samples->source_capacity, samples->source_count + 1);
  samples->sources[samples->source_count++] = (struct neap_samples_source){value, total, *value};
}

/* Adds a source for each metric of the stack whose `adds_to` is `name`. `total` is NULL for gauges.
 * For a histogram, the sum goes to `total` and the count to the field that follows `total`. */
static void add_sources(struct neap_channel *channel, const char *name, uint64_t *total)
{
  for (uint32_t i = 0; channel->stack && i < channel->stack->count; i++) {
    const struct neap_layer *layer = channel->stack->layers[i];
    for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
      if (!attr->adds_to || strcmp(attr->adds_to, name) != 0) continue;
      const void *metric = (const char *)layer + attr->at;
      const struct neap_histogram *histogram = metric;
      add_source(&channel->samples, attr->is_histogram ? &histogram->sum : metric, total);
      if (attr->is_histogram) add_source(&channel->samples, &histogram->count, total + 1);
    }
  }
}

void neap_samples_set_layers(struct neap_channel *channel)
{
  struct neap_samples *samples = &channel->samples;
  take_sample(channel);
  samples->source_count = 0;
  add_sources(channel, "retained_bytes", NULL);
  samples->gauge_count = samples->source_count;
  add_sources(channel, "packets_sent", &samples->totals.packets);
  add_sources(channel, "packets_received", &samples->totals.packets);
  add_sources(channel, "acks_sent", &samples->totals.acks_sent);
  add_sources(channel, "acks_received", &samples->totals.acks_received);
  add_sources(channel, "retransmissions", &samples->totals.retransmissions);
  add_sources(channel, "repair_time", &samples->totals.repair_time);
}

/* Returns the time in microseconds. A real world updates world->now only between steps. */
static uint32_t read_clock(const struct neap_world *world)
{
  return (uint32_t)((world->time_slice.clock ? world->time_slice.clock() : world->now) / 1000);
}

void neap_samples_add_timestamp(struct neap_channel *channel, struct neap_msg *m, uint64_t waited)
{
  struct neap_samples *samples = &channel->samples;
  /* The APIs do not look for refused attempts before a plain multicast, to keep that fast. */
  if (!waited) waited = (uint64_t)neap_waits_take_refused(channel, m->to);
  if (samples->until_timestamp) {
    samples->until_timestamp--;
    return;
  }
  /* A fixed stride could keep selecting the same message of a periodic load. */
  samples->until_timestamp =
    neap_random_below(&m->stack->random, 2 * samples->timestamp_stride + 1);
  if (neap_peers_heard_jgroups(m->stack)) return;
  const struct neap_slot *slot = &m->stack->registry.slots[NEAP_SLOT_TIMESTAMP];
  m->present |= 1u << NEAP_SLOT_TIMESTAMP;
  *neap_slot_form(slot, m) = 0;
  struct neap_timestamp_hdr *hdr = neap_slot_at(slot, m);
  hdr->time = read_clock(channel->world) - (uint32_t)(waited / 1000);
  hdr->weight = (uint32_t)samples->timestamp_stride + 1;
}

void neap_samples_on_timestamp(struct neap_channel *channel, const struct neap_msg *m)
{
  const struct neap_timestamp_hdr *hdr =
    neap_slot_at(&m->stack->registry.slots[NEAP_SLOT_TIMESTAMP], m);
  if (m->from->self) return;
  uint32_t latency = read_clock(channel->world) - hdr->time;
  channel->samples.totals.latency_time += (uint64_t)latency * 1000 * hdr->weight;
  channel->samples.totals.latencies += hdr->weight;
  neap_histogram_add_weighted(&channel->samples.latency, (uint64_t)latency * 1000, hdr->weight);
}

void neap_samples_set_blocked(struct neap_channel *channel, bool is_blocked)
{
  struct neap_samples *samples = &channel->samples;
  if (is_blocked == samples->is_blocked) return;
  samples->is_blocked = is_blocked;
  if (is_blocked)
    samples->blocked_since = channel->world->now;
  else
    neap_histogram_add(&samples->blocked, channel->world->now - samples->blocked_since);
}

void neap_samples_on_writable(struct neap_channel *channel)
{
  const struct neap_stack *stack = channel->stack;
  bool has_waiter = channel->has_blocked_sender || stack->gate.rsvp_has_waiter;
  for (uint32_t i = 0; !has_waiter && i < stack->gate.capacity; i++)
    has_waiter = stack->gate.classes[i] && stack->gate.classes[i]->has_waiter;
  if (!has_waiter) neap_samples_set_blocked(channel, false);
}

bool neap_samples_read(
  struct neap_channel *channel, uint32_t back, struct neap_sampled_totals *sample)
{
  const struct neap_samples *samples = &channel->samples;
  if (back > samples->written || back > NEAP_MAX_SAMPLES) return false;
  *sample =
    back ? samples->ring[(samples->written - back) % NEAP_MAX_SAMPLES] : current_totals(channel);
  return true;
}

void neap_samples_free(struct neap_samples *samples)
{
  free(samples->ring);
  free(samples->sources);
}
