/* Metrics of channels, as numeric samples and in the Prometheus text format (version 0.0.4).
 *
 * The samples are derived from the attribute tables of the layers, and from a similar table for the
 * channel itself. A name has the form neap_CLASS_ATTRIBUTE, followed by suffixes:
 *
 *     counter                ..._total, unless the name ends with that already
 *     duration, size         ..._seconds, ..._bytes, unless the name contains that word already
 *     histogram              ..._seconds_bucket with the label `le`, ..._sum and ..._count
 *     boolean                0 or 1
 *     choice                 one sample per alternative, with the label `value`; the current is 1
 *     a member's name        ..._info with the label `value`; always 1
 *     keyword, like "auto"   NaN
 *
 * Secrets and free text are left out, because the metrics are served without authentication, and
 * each new text would start a time series. Only text gauges with the unit "member" appear.
 *
 * The waits of calls have the label `service`, and the counters of all waits the label `result`.
 * The numbers that a Lua application exposes are neap_exposed_value, with the label `path`.
 *
 * Reading metrics runs no layer and changes nothing, so it does not affect a simulation. */

#ifndef NEAP_CHANNEL_METRICS_H
#define NEAP_CHANNEL_METRICS_H

#include "channel/channel.h"

/* One sample. The strings are valid only during the callback that receives it. */
struct neap_sample {
  const char *name;  /* For example "neap_nakack_sent_total". */
  const char *help;  /* The description of the attribute. */
  const char *layer; /* The instance name of the layer; NULL for a metric of the channel. */
  const char *attr;  /* The name of the attribute, for example "sent". */
  /* The alternative of a choice, or the member's name in an _info sample; otherwise NULL. */
  const char *text;
  const char *path;                       /* Of an exposed number; otherwise NULL. */
  const char *service, *result;           /* Of waits (waits.h); otherwise NULL. */
  uint8_t kind;                           /* enum neap_attr_kind */
  double value;                           /* Durations are in seconds. */
  const struct neap_histogram *histogram; /* Or NULL. If set, `value` is its moving average. */
};

/* Converts the value of a numeric or boolean attribute. Durations are in seconds, and a keyword
 * such as "auto" is NaN. */
double neap_metrics_number(const struct neap_attr *attr, const struct neap_value *value);

/* Receives a sample. It must not close or change the channel. */
typedef void neap_sample_fn(void *context, const struct neap_sample *sample);

/* Calls `visit` for each sample of the channel, and then for those of its layers from top to
 * bottom. A channel has no layers when it is closed, and between attempts to rejoin. */
void neap_metrics_visit(const struct neap_channel *channel, neap_sample_fn *visit, void *context);

/* Returns the metrics of the open channels of `world` in the Prometheus text format, or only those
 * of `only` if that is not NULL. The caller frees the string. Aborts if memory is exhausted.
 *
 * Samples have the labels `group` and `member`. A layer that was renamed with `as` adds `layer`,
 * and a channel with a nonzero `instance` adds `member_instance`. If two attributes of one channel
 * map to the same series, only the first appears. */
char *neap_metrics_text(const struct neap_world *world, const struct neap_channel *only);

#endif
