/* The recent history of a member's metrics; see history.h. */

#include "channel/history.h"

#include "base/array.h"
#include "channel/channel.h"
#include "core/layer.h"

#include <stdlib.h>

#define INTERVAL NEAP_MS(500)
#define TOTAL(field) offsetof(struct neap_history_sample, field)

/* The total to which an attribute contributes, in any layer. */
static const struct {
  const char *attr;
  size_t total;
  bool is_histogram; /* The sum goes to `total`, and the count to the field after it. */
} COUNTERS[] = {
  {"packets_sent", TOTAL(packets)},
  {"packets_received", TOTAL(packets)},
  {"acks_sent", TOTAL(acks_sent)},
  {"acks_received", TOTAL(acks_received)},
  {"xmit_rsps_sent", TOTAL(retransmissions)},
  {"tail_xmits", TOTAL(retransmissions)},
  {"repair_time", TOTAL(repair_time), true},
  {"latency", TOTAL(rsvp_time), true},
};
static const char *const RETAINED[] = {"retained_bytes", "unacked_bytes"};

struct neap_history_source {
  const uint64_t *value; /* Borrowed from a layer. */
  uint64_t *total;       /* NULL for a gauge. */
  uint64_t added;        /* The part of `value` that is in `total`. */
};

static void integrate_retained(struct neap_history *history, uint64_t now)
{
  uint64_t bytes = 0;
  for (uint32_t i = 0; i < history->gauge_count; i++) bytes += *history->sources[i].value;
  history->totals.retained += (double)bytes * (double)(now - history->totals.time);
  history->totals.time = now;
}

static struct neap_history_sample current_totals(struct neap_channel *channel)
{
  struct neap_history *history = &channel->history;
  integrate_retained(history, channel->world->now);
  for (uint32_t i = history->gauge_count; i < history->source_count; i++) {
    struct neap_history_source *source = &history->sources[i];
    if (*source->value > source->added) *source->total += *source->value - source->added;
    source->added = *source->value;
  }
  struct neap_history_sample sample = history->totals;
  sample.set = channel->journal.sets;
  sample.blocked_time =
    history->blocked.sum + (history->is_blocked ? sample.time - history->blocked_since : 0);
  return sample;
}

static void take_sample(struct neap_channel *channel)
{
  struct neap_history *history = &channel->history;
  if (!history->samples) history->samples = malloc(NEAP_HISTORY_SAMPLES * sizeof *history->samples);
  NEAP_ASSERT(history->samples);
  history->samples[history->written++ % NEAP_HISTORY_SAMPLES] = current_totals(channel);
  history->totals.set = channel->journal.sets;
  history->due = channel->world->now + INTERVAL;
}

void neap_history_update(struct neap_channel *channel)
{
  struct neap_history *history = &channel->history;
  if (channel->world->now >= history->due || channel->journal.sets != history->totals.set)
    take_sample(channel);
  else
    integrate_retained(history, channel->world->now);
  history->totals.sent = history->accepted;
}

/* Returns the address of a layer's metric, or NULL if the layer has none of that name and type. */
static const void *find_metric(const struct neap_layer *layer, const char *name, bool is_histogram)
{
  const struct neap_attr *attr = neap_attr_find(layer->class, name);
  if (!attr || attr->kind == NEAP_PARAM || attr->type != NEAP_NUMBER) return NULL;
  return attr->is_histogram == is_histogram ? (const char *)layer + attr->at : NULL;
}

static void add_source(struct neap_history *history, const uint64_t *value, uint64_t *total)
{
  if (!value) return;
  NEAP_ARRAY_RESERVE(history->sources, history->source_capacity, history->source_count + 1);
  history->sources[history->source_count++] = (struct neap_history_source){value, total, *value};
}

static void add_counters(struct neap_history *history, const struct neap_layer *layer)
{
  for (size_t i = 0; i < sizeof COUNTERS / sizeof *COUNTERS; i++) {
    const void *metric = find_metric(layer, COUNTERS[i].attr, COUNTERS[i].is_histogram);
    uint64_t *total = (void *)((char *)&history->totals + COUNTERS[i].total);
    if (metric && COUNTERS[i].is_histogram) {
      const struct neap_histogram *histogram = metric;
      add_source(history, &histogram->sum, total);
      add_source(history, &histogram->count, total + 1);
    } else {
      add_source(history, metric, total);
    }
  }
}

void neap_history_set_layers(struct neap_channel *channel)
{
  struct neap_history *history = &channel->history;
  const struct neap_stack *stack = channel->stack;
  uint32_t count = stack ? stack->count : 0;
  take_sample(channel);
  history->source_count = 0;
  for (uint32_t i = 0; i < count; i++)
    for (size_t n = 0; n < sizeof RETAINED / sizeof *RETAINED; n++)
      add_source(history, find_metric(stack->layers[i], RETAINED[n], false), NULL);
  history->gauge_count = history->source_count;
  for (uint32_t i = 0; i < count; i++) add_counters(history, stack->layers[i]);
}

void neap_history_set_blocked(struct neap_channel *channel, bool is_blocked)
{
  struct neap_history *history = &channel->history;
  if (is_blocked == history->is_blocked) return;
  history->is_blocked = is_blocked;
  if (is_blocked)
    history->blocked_since = channel->world->now;
  else
    neap_histogram_add(&history->blocked, channel->world->now - history->blocked_since);
}

void neap_history_on_writable(struct neap_channel *channel)
{
  const struct neap_stack *stack = channel->stack;
  bool has_waiter = channel->has_blocked_sender || stack->gate.rsvp_has_waiter;
  for (uint32_t i = 0; !has_waiter && i < stack->gate.capacity; i++)
    has_waiter = stack->gate.classes[i] && stack->gate.classes[i]->has_waiter;
  if (!has_waiter) neap_history_set_blocked(channel, false);
}

bool neap_history_read(
  struct neap_channel *channel, uint32_t back, struct neap_history_sample *sample)
{
  const struct neap_history *history = &channel->history;
  if (back > history->written || back > NEAP_HISTORY_SAMPLES) return false;
  *sample = back ? history->samples[(history->written - back) % NEAP_HISTORY_SAMPLES]
                 : current_totals(channel);
  return true;
}

void neap_history_free(struct neap_history *history)
{
  free(history->samples);
  free(history->sources);
}
