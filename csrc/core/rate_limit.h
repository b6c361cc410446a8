/* Limits the rate of a warning, a log record or another repeated action.
 *
 *     if (neap_may_warn(&t->warning_limit, neap_now(layer))) neap_warn(...); */

#ifndef NEAP_CORE_RATE_LIMIT_H
#define NEAP_CORE_RATE_LIMIT_H

#include "core/timer.h"

/* Minimum time between warnings or log records of one kind. The value is a guess. */
enum { NEAP_WARNING_INTERVAL_SECONDS = 10 };

/* A zeroed limit allows the first action. Times are in nanoseconds. */
struct neap_rate_limit {
  uint64_t allowed_at; /* Earliest time for the next action. */
};

/* Returns true if neap_rate_limit_allow() would, without using up the action. */
static inline bool neap_rate_limit_is_due(const struct neap_rate_limit *limit, uint64_t now)
{
  return now >= limit->allowed_at;
}

/* Returns true if the action is allowed at `now`, and then refuses it for `interval`. A refusal
 * does not extend that time, so a lasting problem is reported once per interval. */
static inline bool neap_rate_limit_allow(
  struct neap_rate_limit *limit, uint64_t now, uint64_t interval)
{
  if (!neap_rate_limit_is_due(limit, now)) return false;
  limit->allowed_at = now + interval;
  return true;
}

/* Like neap_rate_limit_allow(), with the interval for warnings. */
static inline bool neap_may_warn(struct neap_rate_limit *limit, uint64_t now)
{
  return neap_rate_limit_allow(limit, now, NEAP_S(NEAP_WARNING_INTERVAL_SECONDS));
}

#endif
