/* Derives metric names and samples from attribute tables, and formats them; see metrics.h. */

#include "channel/metrics.h"

#include "base/array.h"
#include "base/text.h"
#include "core/layer.h"

#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Buffer sizes for a metric name and for an alternative of a choice. Longer ones are truncated. */
enum { NAME_SIZE = 256, CHOICE_SIZE = 128 };

/* ---- Names ---- */

/* Returns true if `word` is one of the parts of `name` between underscores. */
static bool has_word(const char *name, const char *word)
{
  size_t len = strlen(word);
  for (const char *at = name; (at = strstr(at, word)); at++)
    if ((at == name || at[-1] == '_') && (!at[len] || at[len] == '_')) return true;
  return false;
}

static bool has_unit(const struct neap_attr *attr, const char *unit)
{
  return attr->unit && !strcmp(attr->unit, unit);
}

static void format_name(const char *class, const struct neap_attr *attr, char buffer[NAME_SIZE])
{
  struct neap_text name = neap_text_of(buffer, NAME_SIZE - sizeof "_seconds_total");
  neap_text_add(&name, "neap_%s_%s", class, attr->name);
  name.size = NAME_SIZE; /* The suffixes fit even if the name was truncated. */
  /* Prometheus would reject the whole text for any other character. */
  for (char *at = buffer; *at; at++)
    if (!isascii(*at) || !isalnum((uint8_t)*at)) *at = '_';

  if (has_unit(attr, "ns") && !has_word(attr->name, "seconds")) neap_text_add(&name, "_seconds");
  if (has_unit(attr, "bytes") && !has_word(attr->name, "bytes")) neap_text_add(&name, "_bytes");
  bool ends_in_total = !strcmp(strrchr(buffer, '_'), "_total");
  if (attr->kind == NEAP_COUNTER && !ends_in_total) neap_text_add(&name, "_total");
  if (attr->type == NEAP_TEXT) neap_text_add(&name, "_info");
}

/* ---- Samples ---- */

struct visitor {
  neap_sample_fn *visit;
  void *context;
  const char *service, *result; /* The labels for the samples, or NULL. */
};

/* Returns true if a numeric attribute has a value that is written as a word, such as "auto". */
static bool is_keyword_value(const struct neap_attr *attr, const struct neap_value *value)
{
  char text[CHOICE_SIZE];
  return attr->words && !isdigit((uint8_t)*neap_attr_text(attr, value, text, sizeof text));
}

double neap_metrics_number(const struct neap_attr *attr, const struct neap_value *value)
{
  if (is_keyword_value(attr, value)) return NAN;
  double number = attr->type == NEAP_REAL ? value->real : (double)value->number;
  return has_unit(attr, "ns") ? number / 1e9 : number;
}

/* Reports the samples of an attribute of `layer`, or of the channel if `layer` is NULL. */
static void visit_attr(const struct visitor *visitor, const struct neap_layer *layer,
  const struct neap_attr *attr, struct neap_value value, const struct neap_histogram *histogram)
{
  bool is_member_name = attr->kind != NEAP_PARAM && has_unit(attr, "member");
  if (attr->secret || (attr->type == NEAP_TEXT && !is_member_name)) return;
  char name[NAME_SIZE], choice[CHOICE_SIZE];
  format_name(layer ? layer->class->name : "channel", attr, name);
  struct neap_sample sample = {.name = name,
    .help = attr->doc && attr->doc[strspn(attr->doc, " \t")] ? attr->doc : name,
    .layer = layer ? layer->name : NULL,
    .attr = attr->name,
    .service = visitor->service,
    .result = visitor->result,
    .kind = attr->kind,
    .histogram = histogram};
  if (attr->type != NEAP_CHOICE) {
    if (attr->type == NEAP_TEXT) sample.text = value.text ? value.text : "";
    sample.value = sample.text ? 1 : neap_metrics_number(attr, &value);
    visitor->visit(visitor->context, &sample);
    return;
  }
  sample.text = choice;
  const char *at = attr->choices;
  for (uint64_t index = 0; *(at += strspn(at, " ")); index++) {
    size_t len = strcspn(at, " ");
    snprintf(choice, sizeof choice, "%.*s", (int)len, at);
    sample.value = index == value.number;
    visitor->visit(visitor->context, &sample);
    at += len;
  }
}

static void visit_channel(const struct visitor *visitor, const struct neap_channel *channel)
{
  const struct neap_stack *stack = channel->stack;
  const struct neap_view *view = stack ? stack->view : NULL;
  const struct {
    uint8_t kind;
    const char *name;
    uint64_t value;
    const char *doc, *unit;
  } metrics[] = {
    {NEAP_GAUGE, "joined", channel->state == NEAP_CHANNEL_JOINED && !channel->leave_requested,
      "1 if this member has joined its group; 0 while it is joining, rejoining or leaving."},
    {NEAP_GAUGE, "view_members", view ? view->count : 0,
      "Number of members in the current view; 0 if there is no view."},
    {NEAP_GAUGE, "view_number", view ? view->number : 0,
      "Number of the current view, which increases with every change of membership."},
    {NEAP_GAUGE, "is_coordinator", view && view->members[0] == stack->self,
      "1 if this member is the coordinator of its view, otherwise 0."},
    {NEAP_GAUGE, "undelivered_bytes", channel->rx_bytes,
      "Size of the received messages that wait for the application, including overhead."},
    {NEAP_GAUGE, "undelivered_limit_bytes", channel->rx_capacity,
      "Size of the undelivered messages above which further ones are dropped. Without virtual "
      "synchrony or raft, a Neap member's reliable messages beyond 3MB do not count, up to 934MB "
      "in all. Unreliable messages do not count against reliable ones."},
    {NEAP_COUNTER, "dropped_messages", channel->rx_dropped,
      "Number of unreliable messages dropped because the application was not keeping up."},
    {NEAP_COUNTER, "stray_messages", stack ? stack->strays : 0,
      "Number of messages dropped for having the header of a protocol that the stack lacks."},
    {NEAP_COUNTER, "malformed_values", channel->malformed_values,
      "Number of malformed tables that C has received, or that Lua has read as msg.value."},
    {NEAP_GAUGE, "pending_calls", channel->calls.pending_count,
      "Number of this member's calls that wait for replies."},
    {NEAP_GAUGE, "unanswered_requests", channel->calls.unanswered_count,
      "Number of requests of calls that the application has received and not answered yet."},
    {NEAP_COUNTER, "dropped_call_messages", channel->calls.dropped,
      "Number of requests and replies dropped for being malformed or exceeding a limit."},
    {NEAP_COUNTER, "sent_messages", channel->samples.accepted,
      "Number of messages that the application has sent."},
    {NEAP_COUNTER, "received_messages", channel->samples.totals.received,
      "Number of messages for the application that have arrived from other members."},
    {NEAP_COUNTER, "handler", (uint64_t)(channel->activity.handler_time + channel->activity.c_time),
      "Time in the callbacks that hold up delivery. Those for different senders may overlap.",
      "ns"},
    {NEAP_COUNTER, "handler_errors", channel->activity.handler_errors,
      "Number of errors that the application's Lua callbacks and coroutines have raised."},
  };
  for (size_t i = 0; i < sizeof metrics / sizeof *metrics; i++) {
    struct neap_attr attr = {
      metrics[i].kind, metrics[i].name, .unit = metrics[i].unit, .doc = metrics[i].doc};
    visit_attr(visitor, NULL, &attr, (struct neap_value){.number = metrics[i].value}, NULL);
  }
  static const struct neap_attr blocked_attr = {NEAP_GAUGE, "blocked_time", .unit = "ns",
    .doc = "Time from a send that would block until the application may send again."};
  const struct neap_histogram *blocked = &channel->samples.blocked;
  visit_attr(
    visitor, NULL, &blocked_attr, (struct neap_value){.number = blocked->smoothed}, blocked);

  const struct neap_world *world = channel->world;
  if (!world->time_slice.clock) return; /* Simulated members have no loop or heap of their own. */
  static const struct neap_attr lag_attr = {NEAP_GAUGE, "loop_lag", .unit = "ns",
    .doc = "The longest time for which the event loop was kept from running, for up to 5 minutes."};
  static const struct neap_attr heap_attr = {NEAP_GAUGE, "lua_heap", .unit = "bytes",
    .doc = "Size of the Lua heap of the member's process, including garbage."};
  uint64_t lag = neap_activity_worst_lag(channel).length;
  visit_attr(visitor, NULL, &lag_attr, (struct neap_value){.number = lag}, NULL);
  if (!world->heap_bytes) return;
  visit_attr(
    visitor, NULL, &heap_attr, (struct neap_value){.number = world->heap_bytes(world)}, NULL);
}

static void visit_waits(struct visitor visitor, const struct neap_wait_record *record, bool is_call)
{
  static const struct neap_attr times[] = {
    {NEAP_GAUGE, "sync_send", .unit = "ns",
      .doc = "Time from the start of a synchronous send to its result, including flow control."},
    {NEAP_GAUGE, "call", .unit = "ns",
      .doc = "Time from the start of a call to its result, including flow control."}};
  static const struct neap_attr counts[] = {
    {NEAP_COUNTER, "sync_sends", .doc = "Number of synchronous sends that have had this result."},
    {NEAP_COUNTER, "calls", .doc = "Number of calls that have had this result."}};
  const struct neap_histogram *histogram = &record->histogram;
  visitor.service = is_call ? record->service : NULL;
  visit_attr(
    &visitor, NULL, &times[is_call], (struct neap_value){.number = histogram->smoothed}, histogram);
  for (int i = 0; i < NEAP_WAITS_RESULTS; i++) {
    /* A rate misses what a series starts with, so the most common failure starts at 0. */
    if (!record->results[i] && -i != NEAP_OK && -i != NEAP_TIMEOUT) continue;
    visitor.result = neap_code_text(-i);
    visit_attr(
      &visitor, NULL, &counts[is_call], (struct neap_value){.number = record->results[i]}, NULL);
  }
  if (!record->declined) return;
  visitor.result = "declined";
  visit_attr(
    &visitor, NULL, &counts[is_call], (struct neap_value){.number = record->declined}, NULL);
}

void neap_metrics_visit(const struct neap_channel *channel, neap_sample_fn *visit, void *context)
{
  struct visitor visitor = {visit, context};
  visit_channel(&visitor, channel);
  for (int i = 0; i < NEAP_WAITS_RECORDS; i++)
    if (channel->waits.records[i])
      visit_waits(visitor, channel->waits.records[i], i != NEAP_WAITS_SENDS);
  for (uint32_t i = 0; channel->stack && i < channel->stack->count; i++) {
    const struct neap_layer *layer = channel->stack->layers[i];
    for (const struct neap_attr *attr = layer->class->attrs; attr && attr->kind; attr++)
      visit_attr(&visitor, layer, attr, neap_attr_get(layer, attr),
        attr->is_histogram ? (const void *)((const char *)layer + attr->at) : NULL);
  }
}

/* ---- The text format ---- */

/* A growable string. It is not terminated unless a NUL is appended. */
struct buffer {
  char *at; /* Owned. */
  uint32_t len, capacity;
};

/* A sample that waits to be sorted, because the lines of a metric must be adjacent. The strings are
 * offsets in collection.strings. */
struct series {
  uint32_t name, labels, help;
  bool is_counter;
  double value;
  const struct neap_histogram *histogram; /* Borrowed, or NULL. */
};

struct collection {
  const struct neap_channel *channel; /* The channel that is being visited. */
  struct buffer strings;
  struct series *series; /* Owned. */
  uint32_t count, capacity;
};

static void add_bytes(struct buffer *buffer, const char *bytes, size_t len)
{
  NEAP_ARRAY_RESERVE(buffer->at, buffer->capacity, buffer->len + (uint32_t)len + 1);
  memcpy(buffer->at + buffer->len, bytes, len);
  buffer->len += (uint32_t)len;
}

static void add(struct buffer *buffer, const char *text)
{
  add_bytes(buffer, text, strlen(text));
}

/* Appends a label value or a help text. Prometheus rejects the whole text if it is not UTF-8, so an
 * invalid byte is written as in a URL, for example "%FF". */
static void add_escaped(struct buffer *buffer, const char *text, bool is_label)
{
  while (*text) {
    uint32_t code;
    size_t len = neap_text_decode_utf8(text, &code);
    char hex[sizeof "%FF"];
    if (!len) {
      snprintf(hex, sizeof hex, "%%%02X", (uint8_t)*text);
      add(buffer, hex);
    } else if (*text == '\n') {
      add(buffer, "\\n");
    } else {
      if (*text == '\\' || (*text == '"' && is_label)) add(buffer, "\\");
      add_bytes(buffer, text, len);
    }
    text += len ? len : 1;
  }
}

static void add_label(struct buffer *buffer, const char *prefix, const char *value)
{
  add(buffer, prefix);
  add(buffer, "=\"");
  add_escaped(buffer, value, true);
  add(buffer, "\"");
}

/* Appends the labels without the closing brace, because a histogram adds another. */
static void add_labels(
  struct buffer *buffer, const struct neap_channel *channel, const struct neap_sample *sample)
{
  add_label(buffer, "{group", channel->cluster);
  add_label(buffer, ",member", channel->name);
  if (channel->instance) {
    char number[16];
    snprintf(number, sizeof number, "%u", (unsigned)channel->instance);
    add_label(buffer, ",member_instance", number);
  }
  if (sample->layer &&
      strcmp(sample->layer, neap_stack_layer(channel->stack, sample->layer)->class->name))
    add_label(buffer, ",layer", sample->layer);
  if (sample->text) add_label(buffer, ",value", sample->text);
  if (sample->service) add_label(buffer, ",service", sample->service);
  if (sample->result) add_label(buffer, ",result", sample->result);
  if (sample->path) add_label(buffer, ",path", sample->path);
}

/* Terminates the current string and returns the offset of the next one. */
static uint32_t next_string(struct buffer *strings)
{
  add_bytes(strings, "", 1);
  return strings->len;
}

static void collect(void *context, const struct neap_sample *sample)
{
  struct collection *c = context;
  struct series series = {.name = c->strings.len,
    .is_counter = sample->kind == NEAP_COUNTER,
    .value = sample->value,
    .histogram = sample->histogram};
  add(&c->strings, sample->name);
  series.labels = next_string(&c->strings);
  add_labels(&c->strings, c->channel, sample);
  series.help = next_string(&c->strings);
  add(&c->strings, sample->help);
  next_string(&c->strings);
  NEAP_ARRAY_RESERVE(c->series, c->capacity, c->count + 1);
  c->series[c->count++] = series;
}

static void collect_exposed(void *context, const char *path, double value)
{
  struct neap_sample sample = {.name = "neap_exposed_value",
    .help = "A number of channel:expose; NaN for a table that is too large or a failed function.",
    .path = path,
    .kind = NEAP_GAUGE,
    .value = value};
  collect(context, &sample);
}

/* Orders by name, then by labels, and then in the order of collection. */
static int compare_series(const void *left, const void *right, void *context)
{
  const struct series *a = left, *b = right;
  const char *strings = context;
  int order = strcmp(strings + a->name, strings + b->name);
  if (!order) order = strcmp(strings + a->labels, strings + b->labels);
  return order ? order : (a->name > b->name) - (a->name < b->name);
}

static void add_header(struct buffer *out, const char *name, const char *help, const char *type)
{
  add(out, "# HELP ");
  add(out, name);
  add(out, " ");
  add_escaped(out, help, false);
  add(out, "\n# TYPE ");
  add(out, name);
  add(out, " ");
  add(out, type);
  add(out, "\n");
}

/* Appends the line of a sample. `le` is the bound of a histogram's bucket, or NULL. */
static void add_line(struct buffer *out, const char *name, const char *suffix, const char *labels,
  const char *le, double value)
{
  char text[32];
  add(out, name);
  add(out, suffix);
  add(out, labels);
  if (le) add_label(out, ",le", le);
  add(out, "}");
  bool is_integer = value >= 0 && value <= 0x1p64 && value == floor(value);
  struct neap_text digits = neap_text_of(text, sizeof text);
  if (is_integer)
    neap_text_add(&digits, "%.0f", value);
  else
    neap_text_number(value, text, sizeof text);
  add(out, " ");
  add(out, isnan(value) ? "NaN" : isinf(value) ? (value > 0 ? "+Inf" : "-Inf") : text);
  add(out, "\n");
}

static void add_histogram(
  struct buffer *out, const char *name, const char *labels, const struct neap_histogram *histogram)
{
  uint64_t count = 0;
  for (unsigned i = 0; i < NEAP_HISTOGRAM_BUCKETS; i++) {
    char bound[32];
    struct neap_text text = neap_text_of(bound, sizeof bound);
    neap_text_add(&text, "%g", (double)neap_histogram_bounds[i] / 1e9);
    count += neap_histogram_count_bucket(histogram, i);
    add_line(out, name, "_bucket", labels, bound, (double)count);
  }
  add_line(out, name, "_bucket", labels, "+Inf", (double)histogram->count);
  add_line(out, name, "_sum", labels, NULL, (double)histogram->sum / 1e9);
  add_line(out, name, "_count", labels, NULL, (double)histogram->count);
}

static void add_sorted(struct buffer *out, const struct collection *c)
{
  const char *previous_name = "", *previous_labels = "";
  for (const struct series *s = c->series; s < c->series + c->count; s++) {
    const char *name = c->strings.at + s->name, *labels = c->strings.at + s->labels;
    const char *type = s->histogram ? "histogram" : s->is_counter ? "counter" : "gauge";
    if (strcmp(name, previous_name))
      add_header(out, name, c->strings.at + s->help, type);
    else if (!strcmp(labels, previous_labels))
      continue;
    if (s->histogram)
      add_histogram(out, name, labels, s->histogram);
    else
      add_line(out, name, "", labels, NULL, s->value);
    previous_name = name;
    previous_labels = labels;
  }
}

char *neap_metrics_text(const struct neap_world *world, const struct neap_channel *only)
{
  struct collection c = {0};
  for (const struct neap_link *l = world->channels.next; l != &world->channels; l = l->next) {
    c.channel = NEAP_CONTAINER_OF(l, struct neap_channel, link);
    if (c.channel->state == NEAP_CHANNEL_CLOSED || (only && c.channel != only)) continue;
    neap_metrics_visit(c.channel, collect, &c);
    if (world->visit_exposed) world->visit_exposed(world, c.channel->id, collect_exposed, &c);
  }

  struct buffer out = {0};
  add_header(&out, "neap_build_info", "The version of Neap. The value is always 1.", "gauge");
  add(&out, "neap_build_info{version=\"" NEAP_BUILD_VERSION "\"} 1\n");
  if (c.count) {
    qsort_r(c.series, c.count, sizeof *c.series, compare_series, c.strings.at);
    add_sorted(&out, &c);
  }
  next_string(&out);
  free(c.series);
  free(c.strings.at);
  return out.at;
}
