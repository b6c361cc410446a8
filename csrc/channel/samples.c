/* The recent history of a member's metrics; see samples.h. */

#include "channel/samples.h"

#include "base/array.h"
#include "channel/channel.h"
#include "core/layer.h"

#include <stdlib.h>
#include <string.h>

#define INTERVAL NEAP_MS(500)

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

void neap_history_on_view(struct neap_channel *channel, uint32_t size)
{
  channel->history.totals.view_changes++;
  channel->history.totals.view_size = size;
  take_sample(channel);
}

static void add_source(struct neap_history *history, const uint64_t *value, uint64_t *total)
{
  NEAP_ARRAY_RESERVE(history->sources, history->source_capacity, history->source_count + 1);
  history->sources[history->source_count++] = (struct neap_history_source){value, total, *value};
}

/* Follows the metrics whose `adds_to` is `name`. `total` is NULL for a gauge. The sum of a
 * histogram goes to `total`, and its count to the field after it. */
static void add_sources(struct neap_channel *channel, const char *name, uint64_t *total)
{
  for (uint32_t i = 0; channel->stack && i < channel->stack->count; i++) {
    const struct neap_layer *layer = channel->stack->layers[i];
    for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++) {
      if (!attr->adds_to || strcmp(attr->adds_to, name) != 0) continue;
      const void *metric = (const char *)layer + attr->at;
      const struct neap_histogram *histogram = metric;
      add_source(&channel->history, attr->is_histogram ? &histogram->sum : metric, total);
      if (attr->is_histogram) add_source(&channel->history, &histogram->count, total + 1);
    }
  }
}

void neap_history_set_layers(struct neap_channel *channel)
{
  struct neap_history *history = &channel->history;
  take_sample(channel);
  history->source_count = 0;
  add_sources(channel, "retained_bytes", NULL);
  history->gauge_count = history->source_count;
  add_sources(channel, "packets_sent", &history->totals.packets);
  add_sources(channel, "packets_received", &history->totals.packets);
  add_sources(channel, "acks_sent", &history->totals.acks_sent);
  add_sources(channel, "acks_received", &history->totals.acks_received);
  add_sources(channel, "retransmissions", &history->totals.retransmissions);
  add_sources(channel, "repair_time", &history->totals.repair_time);
  add_sources(channel, "rsvp_time", &history->totals.rsvp_time);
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
