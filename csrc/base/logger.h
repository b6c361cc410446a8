/* A logger: filters records by level and rate, formats them as text or JSON lines, and writes them
 * to standard error or queues them for a sink.
 *
 *     neap_logger_init(&logger, neap_real_wall_clock, NULL);
 *     if (neap_logger_read_env(&logger, &error) < 0) ...
 *     logger.sink = my_sink;            optional
 *     world->logger = &logger;
 *     ...
 *     neap_logger_dispatch(&logger);       after each step of the world
 *     ...
 *     neap_world_free(world);
 *     neap_logger_close(&logger);
 *
 * A sink is application code, so only neap_logger_dispatch() calls it. A record that is logged
 * while the sink runs goes to standard error, so a sink cannot feed itself.
 *
 * A logger uses no timers, events or random numbers, and therefore cannot change a simulation. It
 * belongs to one thread. */

#ifndef NEAP_BASE_LOGGER_H
#define NEAP_BASE_LOGGER_H

#include "base/error.h"

#include <stdbool.h>
#include <stdint.h>

enum neap_level {
  NEAP_LEVEL_OFF,
  NEAP_LEVEL_ERROR,
  NEAP_LEVEL_WARNING,
  NEAP_LEVEL_INFO,
  NEAP_LEVEL_DEBUG,
};

enum neap_line_format { NEAP_LINE_TEXT, NEAP_LINE_JSON };

/* The names of the levels and formats, indexed by value and terminated by NULL. */
NEAP_EXPORT extern const char *const neap_level_names[];
NEAP_EXPORT extern const char *const neap_line_format_names[];

enum {
  /* Size of a line with its terminator. This is PIPE_BUF, up to which a write is atomic. */
  NEAP_LINE_SIZE = 4096,
  NEAP_RECORD_FIELDS = 16,  /* Maximum number of fields in a record. */
  NEAP_LOGGER_QUEUE = 1024, /* Records that may wait for the sink. Further ones are dropped. */
  NEAP_LOGGER_KINDS = 64,   /* Kinds of records whose rate is tracked at the same time. */
  NEAP_LOGGER_NAME = 64,    /* Size to which the rate limiter truncates names. */
};

struct neap_record_field {
  const char *name;
  const char *value; /* If NULL, the field is omitted. */
  bool is_literal;   /* The value is a JSON number or boolean instead of a string. */
};

/* All strings are borrowed, and may contain any bytes except NUL. */
struct neap_record {
  enum neap_level level;
  const char *event; /* A stable name for the kind of record, such as "view". */
  const char *text;
  const char *member, *group;                          /* NULL if the record has none. */
  struct neap_record_field fields[NEAP_RECORD_FIELDS]; /* Used up to the first NULL name. */
  uint64_t time; /* Set by the logger: nanoseconds since 1970, or the virtual time. */
};

/* Receives a record, and its line in the logger's format, which is valid UTF-8 without control
 * characters or a newline. Both are valid only during the call. */
typedef void neap_sink_fn(void *context, const struct neap_record *record, const char *line);

/* The rate limiter's state for the records with one level, event, member and group. */
struct neap_record_kind {
  enum neap_level level;
  char event[NEAP_LOGGER_NAME], member[NEAP_LOGGER_NAME], group[NEAP_LOGGER_NAME];
  uint64_t since;              /* Start of the current interval. */
  uint64_t passed, suppressed; /* Records in the current interval. */
};

struct neap_logger {
  /* Settings, which may be assigned at any time. */
  enum neap_level level;
  enum neap_line_format format;
  uint32_t rate_limit; /* Maximum records of one kind in 10 seconds; 0 for no limit. */
  neap_sink_fn *sink;  /* NULL for `default_sink`. */
  void *sink_context;
  neap_sink_fn *default_sink; /* The sink of a program that embeds Lua; NULL for standard error. */
  void *default_sink_context;

  double (*wall_clock)(void);
  const uint64_t *virtual_time;            /* Borrowed. */
  struct neap_queued_record *first, *last; /* Owned; the records that wait for the sink. */
  uint32_t queued;
  bool in_sink;
  uint64_t dropped;   /* Records lost to a full queue and not yet reported. */
  uint64_t unwritten; /* Lines that standard error did not accept, not yet reported. */
  bool suppressing;   /* Some kind may have suppressed records to report. */
  struct neap_record_kind kinds[NEAP_LOGGER_KINDS];
};

/* Initializes a logger for text lines on standard error. For a real network, pass a function that
 * returns the Unix time in seconds; the level is then "warning". For a simulation, pass its clock
 * instead; the level is then "off". */
void neap_logger_init(
  struct neap_logger *logger, double (*wall_clock)(void), const uint64_t *virtual_time);

/* Applies NEAP_LOG and NEAP_LOG_FORMAT unless they are unset or blank. NEAP_LOG is a level, which
 * may be followed by a comma and a different level for simulations. Returns 0, or NEAP_CONFIG with
 * a message in `error`. */
int neap_logger_read_env(struct neap_logger *logger, struct neap_error *error);

/* Reports suppressed records, dispatches the queue and turns the logger off. Must not be called
 * from the sink. */
void neap_logger_close(struct neap_logger *logger);

/* Returns true if records of `level` are logged. `logger` may be NULL. */
static inline bool neap_logger_enabled(const struct neap_logger *logger, enum neap_level level)
{
  return logger && level <= logger->level;
}

/* Logs a record, unless its level is disabled or its kind is over the rate limit. Never calls the
 * sink. On a real network, a line is dropped if writing it would block. `logger` may be NULL. */
void neap_logger_write(struct neap_logger *logger, const struct neap_record *record);

/* Logs the number of suppressed records for each kind whose interval has ended or, with `all`, for
 * every kind. */
void neap_logger_report_suppressed(struct neap_logger *logger, bool all);

/* Reports suppressed records if that is due. Returns true if records wait for
 * neap_logger_dispatch(). `logger` may be NULL. */
static inline bool neap_logger_poll(struct neap_logger *logger)
{
  if (!logger) return false;
  if (logger->suppressing) neap_logger_report_suppressed(logger, false);
  return logger->first && !logger->in_sink;
}

/* Passes the queued records to the sink. Must not be called while a layer is running. Does nothing
 * if called from the sink. */
void neap_logger_dispatch(struct neap_logger *logger);

/* Writes a line and a newline to standard error, or counts the line as lost. */
void neap_logger_print(struct neap_logger *logger, const char *line);

enum { NEAP_TIME_TEXT = 32 };

/* Writes the record's time as in "2025-03-01T09:30:00.250Z" (RFC 3339). Returns `text`. */
const char *neap_record_time(const struct neap_record *record, char text[NEAP_TIME_TEXT]);

/* Formats a record as one line without a newline. Control characters are escaped, invalid UTF-8 is
 * replaced, and long values are truncated with "...". A JSON line is always a valid object. */
void neap_record_format(
  const struct neap_record *record, enum neap_line_format format, char buffer[NEAP_LINE_SIZE]);

#endif
