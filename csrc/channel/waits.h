/* How long the application has waited for its synchronous sends and its calls, and with which
 * results. There is one record for the sends, and one for each service that has been called. They
 * continue across a rejoin.
 *
 * Each API adds a wait where it gives the result to the application. A wait therefore counts once,
 * whether or not the stack has seen its message, and includes the time in any queue of the API.
 *
 * An attempt that flow control refuses with "would block" has no result. The time from there until
 * the application is told to retry becomes a part of the wait of its next attempt, if that has the
 * same destination.
 *
 * A call is *declined* if its service returns a code, such as "not found". That is no failure.
 *
 * The failures in one record form runs, which go to the log and the timeline:
 *
 *   - A failure starts a run, or continues it. NEAP_CLOSED does neither.
 *   - A run ends once a wait has succeeded and none has failed for NEAP_WARNING_INTERVAL_SECONDS.
 *   - It is logged at its second failure, again when its failures have doubled, but at most once in
 *     that interval, and at its end.
 *
 * As in samples.h there is no timer, so counting does not affect a simulation. */

#ifndef NEAP_CHANNEL_WAITS_H
#define NEAP_CHANNEL_WAITS_H

#include "base/error.h"
#include "base/histogram.h"
#include "channel/call.h"

/* The name of the record for the services that have none of their own. */
#define NEAP_WAITS_OTHER_NAME "neap.other"

enum {
  /* Services with a record of their own. Each takes 3 kB, and over 20 time series of Prometheus. */
  NEAP_WAITS_MAX_SERVICES = 64,
  NEAP_WAITS_RESULTS = 1 - NEAP_TOO_FEW, /* Success and each error code. */
  NEAP_WAITS_MIN_RUN = 2,                /* Fewer failures are not reported. */
  NEAP_WAITS_TEXT = 512,                 /* Buffer size for neap_waits_describe_run. */
};

/* Indexes of records. Those of the services follow, in the order of their first calls. */
enum {
  NEAP_WAITS_NONE, /* Has no record: the wait does not count. */
  NEAP_WAITS_SENDS,
  NEAP_WAITS_OTHER,
  NEAP_WAITS_FIRST_SERVICE,
  NEAP_WAITS_RECORDS = NEAP_WAITS_FIRST_SERVICE + NEAP_WAITS_MAX_SERVICES,
};

struct neap_failure_run {
  uint64_t failures;          /* 0 if there is no run. */
  uint64_t logged;            /* The failures in its latest log record. */
  uint64_t first_at, last_at; /* The times of the first and the latest failure. */
  uint64_t first, last;       /* Their positions among all waits of the record, from 1. */
  uint64_t answers;           /* Successful and declined waits before the latest failure. */
  struct neap_rate_limit log_limit;
  int code;                    /* Of the latest failure. */
  char member[NEAP_ADDR_TEXT]; /* At which that has failed; empty if unknown. */
};

struct neap_wait_record {
  char service[NEAP_CALL_NAME_MAX + 1]; /* Empty for sends, and for calls without a name. */
  uint64_t results[NEAP_WAITS_RESULTS]; /* By the negated code. */
  uint64_t declined; /* Calls for which the service has returned a code; not in `results`. */
  struct neap_failure_run run;
  struct neap_histogram histogram; /* Of all waits, including the failed ones. */
};

struct neap_waits {
  struct neap_wait_record *records[NEAP_WAITS_RECORDS]; /* Owned; NULL until first used. */
  /* Hash table of the services' indexes, with linear probing. It is at most half full. */
  uint8_t buckets[2 * NEAP_WAITS_MAX_SERVICES];
  uint32_t service_count;
  /* What the next attempt inherits from refused ones: `refused_time`, and with `is_refused` also
   * the time since `refused_at`. */
  uint64_t refused_time, refused_at;
  const void *refused_to; /* Only compared; see neap_waits_on_refused. */
  bool is_refused;
};

/* Initializes a zeroed struct. */
void neap_waits_init(struct neap_waits *waits);

/* Frees the records. */
void neap_waits_free(struct neap_waits *waits);

/* Returns the index of the record for calls of a service. Its name has `len` bytes, at most
 * NEAP_CALL_NAME_MAX, and a terminator. The index is NEAP_WAITS_NONE for Neap's own services, and
 * NEAP_WAITS_OTHER if the name contains a NUL or too many other names have been called. */
NEAP_EXPORT int neap_waits_find(struct neap_channel *channel, const char *service, uint32_t len);

/* Counts a wait that began at `started_at` and ends now with `code`. `member` is the name of a
 * member at which it has failed, or NULL. */
NEAP_EXPORT void neap_waits_add(
  struct neap_channel *channel, int index, uint64_t started_at, int code, const char *member);

/* Like neap_waits_add, for a call that has started, and whose caller gets `code`. */
NEAP_EXPORT void neap_waits_add_call(const struct neap_call *call, int code);

/* Notes that the application gets "would block" for an attempt that had inherited `waited` ns.
 * `to` is the destination's peer, NULL for a multicast, or the channel for a call. */
NEAP_EXPORT void neap_waits_on_refused(
  struct neap_channel *channel, const void *to, uint64_t waited);

/* Notes that the application is told to retry. */
NEAP_EXPORT void neap_waits_on_writable(struct neap_channel *channel);

/* Returns the ns that a new attempt inherits from refused ones, and resets that time. */
NEAP_EXPORT double neap_waits_take_refused(struct neap_channel *channel, const void *to);

/* Logs the runs that have grown or ended. Call it periodically. */
void neap_waits_review(struct neap_channel *channel);

/* Writes a sentence about the current run of a record. */
NEAP_EXPORT void neap_waits_describe_run(
  const struct neap_channel *channel, int index, char *buffer);

#endif
