/* The waits of synchronous sends and calls; see waits.h. */

#include "channel/waits.h"

#include "base/alloc.h"
#include "base/fnv.h"
#include "base/minmax.h"
#include "base/quantity.h"
#include "base/text.h"
#include "channel/channel.h"

#include <inttypes.h>
#include <stdio.h>

#define X(name, value, text) static_assert(-(value) < NEAP_WAITS_RESULTS);
NEAP_CODES(X)
#undef X

/* A real world updates world->now only between steps, and callbacks can take long. */
static uint64_t read_clock(const struct neap_channel *channel)
{
  const struct neap_world *world = channel->world;
  return world->time_slice.clock ? world->time_slice.clock() : world->now;
}

/* ---- Records ---- */

static void add_record(struct neap_waits *waits, int index, const char *service, size_t len)
{
  NEAP_ASSERT(len <= NEAP_CALL_NAME_MAX);
  waits->records[index] = neap_calloc(1, sizeof(struct neap_wait_record));
  memcpy(waits->records[index]->service, service, len);
}

void neap_waits_init(struct neap_waits *waits)
{
  add_record(waits, NEAP_WAITS_SENDS, "", 0);
}

void neap_waits_free(struct neap_waits *waits)
{
  for (int i = 0; i < NEAP_WAITS_RECORDS; i++) free(waits->records[i]);
}

static int find_other(struct neap_waits *waits)
{
  if (!waits->records[NEAP_WAITS_OTHER])
    add_record(waits, NEAP_WAITS_OTHER, NEAP_WAITS_OTHER_NAME, strlen(NEAP_WAITS_OTHER_NAME));
  return NEAP_WAITS_OTHER;
}

int neap_waits_find(struct neap_channel *channel, const char *service, uint32_t len)
{
  struct neap_waits *waits = &channel->waits;
  if (strlen(service) != len) return find_other(waits);
  size_t at = neap_fnv32(NEAP_FNV32_BASIS, service, len) % sizeof waits->buckets;
  for (; waits->buckets[at]; at = (at + 1) % sizeof waits->buckets)
    if (!strcmp(waits->records[waits->buckets[at]]->service, service)) return waits->buckets[at];
  if (neap_is_reserved_service(service)) return NEAP_WAITS_NONE;
  if (waits->service_count == NEAP_WAITS_MAX_SERVICES) return find_other(waits);
  waits->buckets[at] = (uint8_t)(NEAP_WAITS_FIRST_SERVICE + waits->service_count++);
  add_record(waits, waits->buckets[at], service, len);
  return waits->buckets[at];
}

/* ---- Runs of failures ---- */

static uint64_t count_answers(const struct neap_wait_record *record)
{
  return record->results[0] + record->declined;
}

void neap_waits_describe_run(const struct neap_channel *channel, int index, char *buffer)
{
  const struct neap_wait_record *record = channel->waits.records[index];
  const struct neap_failure_run *run = &record->run;
  struct neap_text text = neap_text_of(buffer, NEAP_WAITS_TEXT);
  neap_text_add(&text, "%" PRIu64 " of %" PRIu64 " ", run->failures, run->last - run->first + 1);
  if (index == NEAP_WAITS_SENDS)
    neap_text_add(&text, "synchronous sends");
  else if (*record->service)
    neap_text_add(&text, "calls of '%s'", record->service);
  else
    neap_text_add(&text, "calls without a service name");
  const uint64_t precision = NEAP_MS(100);
  char length[32];
  neap_quantity_text(
    ((run->last_at - run->first_at) / precision + 1) * precision, "ns", length, sizeof length);
  neap_text_add(&text, " failed within %s, the last with \"%s\"%s%s", length,
    neap_code_text(run->code), *run->member ? " at " : "", run->member);
  neap_text_make_printable(buffer, NEAP_WAITS_TEXT, "");
}

static void log_run(struct neap_channel *channel, int index, bool has_ended)
{
  struct neap_wait_record *waits = channel->waits.records[index];
  struct neap_failure_run *run = &waits->run;
  char sentence[NEAP_WAITS_TEXT], text[NEAP_WAITS_TEXT + 32], count[24];
  neap_waits_describe_run(channel, index, sentence);
  snprintf(text, sizeof text, "%s%s", has_ended ? "recovered after " : "", sentence);
  snprintf(count, sizeof count, "%" PRIu64, run->failures);
  struct neap_record record = {has_ended ? NEAP_LEVEL_INFO : NEAP_LEVEL_WARNING,
    has_ended ? "calls_recovered" : "calls_failing", text, channel->name, channel->cluster,
    .fields = {{"service", index == NEAP_WAITS_SENDS ? nullptr : waits->service},
      {"code", neap_code_text(run->code)}, {"count", count, true},
      {"peer", *run->member ? run->member : nullptr}}};
  neap_timeline_add(&channel->owner.timeline, &record, channel->world->now);
  neap_logger_write(channel->world->logger, &record);
  run->logged = run->failures;
}

static void review_run(struct neap_channel *channel, int index, uint64_t now)
{
  struct neap_wait_record *record = channel->waits.records[index];
  struct neap_failure_run *run = &record->run;
  bool has_succeeded = count_answers(record) > run->answers;
  if (has_succeeded && now >= run->last_at + NEAP_S(NEAP_WARNING_INTERVAL_SECONDS)) {
    if (run->logged) log_run(channel, index, true);
    *run = (struct neap_failure_run){};
  } else if (run->failures >= neap_max(2 * run->logged, (uint64_t)NEAP_WAITS_MIN_RUN) &&
             neap_may_warn(&run->log_limit, now)) {
    log_run(channel, index, false);
  }
}

void neap_waits_review(struct neap_channel *channel)
{
  struct neap_wait_record **records = channel->waits.records;
  for (int i = 0; i < NEAP_WAITS_FIRST_SERVICE + (int)channel->waits.service_count; i++)
    if (records[i] && records[i]->run.failures) review_run(channel, i, channel->world->now);
}

static void extend_run(
  struct neap_channel *channel, int index, int code, const char *member, uint64_t now)
{
  struct neap_wait_record *record = channel->waits.records[index];
  struct neap_failure_run *run = &record->run;
  run->last = record->histogram.count;
  run->last_at = now;
  if (!run->failures++) {
    run->first = run->last;
    run->first_at = now;
  }
  run->answers = count_answers(record);
  run->code = code;
  snprintf(run->member, sizeof run->member, "%s", member ? member : "");
  review_run(channel, index, now);
}

/* ---- Counting ---- */

static void add_wait(struct neap_channel *channel, int index, uint64_t started_at, int code,
  const char *member, bool is_declined)
{
  struct neap_wait_record *record = channel->waits.records[index];
  if (!record) return;
  /* A user's layer can end a send with any code. */
  if (code > 0) code = 0;
  if (code <= -NEAP_WAITS_RESULTS) code = NEAP_RAISED;
  uint64_t now = read_clock(channel), time = now - neap_min(started_at, now);
  neap_histogram_add(&record->histogram, time);
  if (is_declined) {
    record->declined++;
    code = 0;
  } else {
    record->results[-code]++;
  }
  struct neap_sampled_totals *totals = &channel->samples.totals;
  if (index == NEAP_WAITS_SENDS) {
    totals->rsvp_time += time;
    totals->rsvps++;
    totals->failed_sends += code < 0;
  } else {
    totals->call_time += time;
    totals->calls++;
    totals->failed_calls += code < 0;
  }
  if (record->run.failures) review_run(channel, index, now); /* It may be over. */
  if (code && code != NEAP_CLOSED) extend_run(channel, index, code, member, now);
}

void neap_waits_add(
  struct neap_channel *channel, int index, uint64_t started_at, int code, const char *member)
{
  add_wait(channel, index, started_at, code, member, false);
}

void neap_waits_add_call(const struct neap_call *call, int code)
{
  const char *member = nullptr;
  bool is_declined = false;
  for (uint32_t i = 0; code && !member && i < call->count; i++) {
    const struct neap_call_result *result = &call->results[i];
    if (result->code != code) continue;
    member = result->name;
    /* A code that the service has returned follows a NUL in the explanation. */
    is_declined = result->data && strlen(result->data) < result->len;
  }
  add_wait(call->channel, call->wait_index, call->wait_started_at, code, member, is_declined);
}

/* ---- Refused attempts ---- */

void neap_waits_on_refused(struct neap_channel *channel, const void *to, uint64_t waited)
{
  channel->waits.refused_time = waited + (uint64_t)neap_waits_take_refused(channel, to);
  channel->waits.refused_to = to;
  channel->waits.refused_at = read_clock(channel);
  channel->waits.is_refused = true;
}

void neap_waits_on_writable(struct neap_channel *channel)
{
  struct neap_waits *waits = &channel->waits;
  if (waits->is_refused) waits->refused_time += read_clock(channel) - waits->refused_at;
  waits->is_refused = false;
}

double neap_waits_take_refused(struct neap_channel *channel, const void *to)
{
  neap_waits_on_writable(channel);
  uint64_t time = channel->waits.refused_time;
  channel->waits.refused_time = 0;
  return to == channel->waits.refused_to ? (double)time : 0;
}
