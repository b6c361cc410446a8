/* Runs the source of a discovery layer, and keeps track of its problems.
 *
 * The source is refreshed when the layer opens, during discovery rounds, and then periodically.
 * Its seeds expire after a few intervals, so the transport forgets addresses that have gone. */

#include "layers/discovery/discovery.h"

#include "base/array.h"
#include "base/minmax.h"

#include <stdarg.h>
#include <stdio.h>

/* Members that start together appear in DNS or in a directory during each other's rounds, so a
 * round refreshes the source repeatedly. This guess limits the load on the servers. */
#define MIN_REFRESH_INTERVAL NEAP_MS(200)

/* How long a problem keeps its entry and causes no further warning. It spans several refreshes,
 * because each of them finds the problem again. */
#define PROBLEM_LIFETIME NEAP_S(60)

/* A seed outlives SEED_REFRESHES - 1 failed refreshes. One refresh gives at most MAX_SEEDS. */
enum { SEED_REFRESHES = 3, MAX_SEEDS = 2048 };

/* ---- Problems ---- */

/* Records a problem for the operation `status`, and warns about it at a limited rate. */
void discovery_report(struct discovery *d, const char *format, ...)
{
  char text[sizeof d->problems->text];
  struct discovery_problem *problem = NULL;
  uint64_t now = neap_now(&d->layer);
  va_list list;
  va_start(list, format);
  vsnprintf(text, sizeof text, format, list);
  va_end(list);
  d->refresh.failures++;
  for (struct discovery_problem *p = d->problems; p < d->problems + DISCOVERY_MAX_PROBLEMS; p++)
    if (!strcmp(p->text, text) || (!problem && neap_rate_limit_is_due(&p->warnings, now)))
      problem = p;
  if (!problem) return;
  strcpy(problem->text, text);
  problem->refresh = d->refresh.count;
  if (neap_rate_limit_allow(&problem->warnings, now, PROBLEM_LIFETIME))
    neap_warn(&d->layer, NULL, "%s", text);
}

/* The operation `status`. */
int discovery_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct discovery *d = (const struct discovery *)layer;
  char text[NEAP_ADDR_TEXT];
  neap_result_record(result, NULL);
  if (!neap_addr_none(&d->group))
    neap_result_string(result, "group", neap_addr_text(&d->group, text));
  neap_result_bool(result, "awaiting_seeds", discovery_awaits_source(d));
  neap_result_list(result, "problems");
  /* Until a refresh has ended, the problems of the previous one still apply. */
  uint64_t last_finished = d->refresh.running ? d->refresh.count - 1 : d->refresh.count;
  for (const struct discovery_problem *p = d->problems; p < d->problems + DISCOVERY_MAX_PROBLEMS;
    p++)
    if (*p->text && p->refresh >= last_finished) neap_result_string(result, NULL, p->text);
  return 0;
}

/* ---- Seeds ---- */

static bool has_seed(const struct discovery *d, const struct neap_add_seed_event *seed)
{
  for (uint32_t i = 0; i < d->refresh.seed_count; i++)
    if (neap_addr_equal(&d->refresh.seeds[i].addr, &seed->addr) &&
        neap_addr_equal(&d->refresh.seeds[i].member, &seed->member))
      return true;
  return false;
}

/* Gives the transport `addr` and the `port_range` following ports as seeds. Port 0 stands for the
 * transport's bind_port. An address that the transport cannot use is reported as a problem.
 * `member` is the only one that may answer there, or NULL for any. */
void discovery_add_seeds(
  struct discovery *d, struct neap_addr addr, uint64_t port_range, const struct neap_addr *member)
{
  char text[NEAP_ADDR_TEXT];
  uint64_t lifetime = SEED_REFRESHES * (d->refresh.interval + d->refresh.timeout);
  if (!addr.port) addr.port = d->bind_port;
  if (!addr.port) {
    discovery_report(d, "a seed has no port; give it one, or set the transport's bind_port");
    return;
  }
  if (addr.size != d->local_addr.size) {
    discovery_report(d,
      "cannot use the seed %s: the transport has another IP version; "
      "see its bind_addr",
      neap_addr_text(&addr, text));
    return;
  }
  for (uint64_t i = 0; i <= port_range && addr.port; i++, addr.port++) {
    struct neap_event event = NEAP_EVENT(add_seed, .addr = addr, .lifetime = lifetime,
      .member = member ? *member : (struct neap_addr){.kind = NEAP_ADDR_NONE});
    if (has_seed(d, &event.add_seed)) continue;
    if (d->refresh.seed_count == MAX_SEEDS) {
      discovery_report(d, "there are more than %d seeds; the rest are ignored", MAX_SEEDS);
      return;
    }
    NEAP_ARRAY_RESERVE(d->refresh.seeds, d->refresh.seed_capacity, d->refresh.seed_count + 1);
    d->refresh.seeds[d->refresh.seed_count++] = event.add_seed;
    neap_event_down(&d->layer, &event);
  }
}

/* ---- Refreshes ---- */

/* Returns true if the source has not finished its first refresh. */
bool discovery_awaits_source(const struct discovery *d)
{
  return d->source->refresh && !d->refresh.has_finished;
}

static void start_refresh(struct discovery *d)
{
  d->refresh.count++;
  d->refresh.running = true;
  d->refresh.seed_count = 0;
  d->refresh.started_at = neap_now(&d->layer);
  neap_timer_start(&d->layer, &d->refresh.timer, d->refresh.timeout);
  d->source->refresh(d);
}

/* Starts a refresh of the source, unless one is running or has only just started. */
void discovery_refresh(struct discovery *d)
{
  if (!d->source->refresh || d->refresh.running) return;
  if (!d->refresh.count || neap_now(&d->layer) - d->refresh.started_at >= MIN_REFRESH_INTERVAL)
    start_refresh(d);
}

/* Ends the running refresh and schedules the next, for an interval after the start of this one. */
void discovery_end_refresh(struct discovery *d)
{
  NEAP_ASSERT(d->refresh.running);
  d->refresh.running = false;
  uint64_t elapsed = neap_min(neap_now(&d->layer) - d->refresh.started_at, d->refresh.interval);
  neap_timer_start(&d->layer, &d->refresh.timer, d->refresh.interval - elapsed);
  if (!d->refresh.has_finished) discovery_on_first_seeds(d);
  d->refresh.has_finished = true;
}

/* The callback of refresh.timer. */
void discovery_on_refresh_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery *d = (struct discovery *)layer;
  if (!d->refresh.running) {
    start_refresh(d);
    return;
  }
  d->source->time_out(d);
  discovery_end_refresh(d);
}
