/* The logger's settings, rate limiter, queue and output; see logger.h.
 *
 * The rate limiter passes `rate_limit` records of a kind per interval, and reports the number of
 * the others when the interval has ended. If its table is full, a new kind replaces the least
 * active one, so a flood stays limited and never hides another kind. */

#include "base/logger.h"

#include "base/alloc.h"
#include "base/input.h"

#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

/* The default allows for the views of a group of 100 members that start together. */
#define RATE_INTERVAL UINT64_C(10000000000)
enum { DEFAULT_RATE_LIMIT = 100 };

enum { NUMBER_TEXT = 24 };

const char *const neap_level_names[] = {"off", "error", "warning", "info", "debug", NULL};
const char *const neap_line_format_names[] = {"text", "json", NULL};

struct neap_queued_record {
  struct neap_queued_record *next;
  struct neap_record record; /* Its strings point into `strings`. */
  char strings[];
};

/* ---- Settings ---- */

void neap_logger_init(
  struct neap_logger *logger, double (*wall_clock)(void), const uint64_t *virtual_time)
{
  *logger = (struct neap_logger){
    .level = wall_clock ? NEAP_LEVEL_WARNING : NEAP_LEVEL_OFF,
    .rate_limit = DEFAULT_RATE_LIMIT,
    .wall_clock = wall_clock,
    .virtual_time = virtual_time,
  };
}

/* Returns the index of the name that equals the first `len` bytes of `text`, or -1. */
static int find_name(const char *const *names, const char *text, size_t len)
{
  for (int i = 0; names[i]; i++)
    if (strlen(names[i]) == len && !memcmp(names[i], text, len)) return i;
  return -1;
}

static int read_level(struct neap_logger *logger, const char *text, struct neap_error *error)
{
  size_t len;
  const char *at = text, *item = neap_input_next_item(&at, &len);
  int real = item ? find_name(neap_level_names, item, len) : -1;
  item = neap_input_next_item(&at, &len);
  int simulated = item ? find_name(neap_level_names, item, len) : real;
  if (real < 0 || simulated < 0 || *at)
    return neap_error(error, NEAP_CONFIG,
      "NEAP_LOG must be off, error, warning, info or debug, optionally followed by a comma and "
      "the level for simulations, got '%.64s'",
      text);
  logger->level = (enum neap_level)(logger->wall_clock ? real : simulated);
  return 0;
}

static int read_format(struct neap_logger *logger, const char *text, struct neap_error *error)
{
  int found = find_name(neap_line_format_names, text, strlen(text));
  if (found < 0)
    return neap_error(
      error, NEAP_CONFIG, "NEAP_LOG_FORMAT must be text or json, got '%.64s'", text);
  logger->format = (enum neap_line_format)found;
  return 0;
}

int neap_logger_read_env(struct neap_logger *logger, struct neap_error *error)
{
  char *level = neap_input_variable("NEAP_LOG"), *format = neap_input_variable("NEAP_LOG_FORMAT");
  int code = level ? read_level(logger, level, error) : 0;
  if (!code && format) code = read_format(logger, format, error);
  free(level);
  free(format);
  return code;
}

static uint64_t current_time(const struct neap_logger *logger)
{
  if (logger->wall_clock) return (uint64_t)(logger->wall_clock() * 1e9);
  return logger->virtual_time ? *logger->virtual_time : 0;
}

/* Returns a record that reports `count` lost records. `number` receives the count as text. */
static struct neap_record dropped_record(
  const struct neap_logger *logger, const char *text, uint64_t count, char number[NUMBER_TEXT])
{
  snprintf(number, NUMBER_TEXT, "%" PRIu64, count);
  return (struct neap_record){NEAP_LEVEL_ERROR, "log_dropped", text,
    .fields = {{"count", number, true}}, .time = current_time(logger)};
}

/* ---- Standard error ---- */

/* Like write(), but fails with EPIPE instead of raising SIGPIPE. The disposition of the signal
 * belongs to the application, so it is blocked and consumed instead. */
static ssize_t write_without_sigpipe(int fd, const char *bytes, size_t len)
{
  sigset_t sigpipe, saved;
  sigemptyset(&sigpipe);
  sigaddset(&sigpipe, SIGPIPE);
  pthread_sigmask(SIG_BLOCK, &sigpipe, &saved);
  ssize_t written = write(fd, bytes, len);
  if (written < 0 && errno == EPIPE) sigtimedwait(&sigpipe, NULL, &(struct timespec){0});
  pthread_sigmask(SIG_SETMASK, &saved, NULL);
  return written;
}

/* Writes a line with one system call. O_NONBLOCK would affect the other processes that share the
 * file, so this polls first; a writable pipe has room for a whole line. A simulation has no
 * deadlines to miss, and waits. */
static bool write_line(const struct neap_logger *logger, const char *line)
{
  char bytes[NEAP_LINE_SIZE];
  size_t len = strnlen(line, sizeof bytes - 1);
  struct pollfd output = {.fd = STDERR_FILENO, .events = POLLOUT};
  if (poll(&output, 1, logger->wall_clock ? 0 : -1) != 1 || output.revents != POLLOUT) return false;
  memcpy(bytes, line, len);
  bytes[len++] = '\n';
  return write_without_sigpipe(STDERR_FILENO, bytes, len) == (ssize_t)len;
}

static void report_unwritten(struct neap_logger *logger)
{
  char line[NEAP_LINE_SIZE], number[NUMBER_TEXT];
  if (!logger->unwritten) return;
  struct neap_record record =
    dropped_record(logger, "standard error was not writable", logger->unwritten, number);
  neap_record_format(&record, logger->format, line);
  if (write_line(logger, line)) logger->unwritten = 0;
}

void neap_logger_print(struct neap_logger *logger, const char *line)
{
  report_unwritten(logger);
  if (logger->unwritten || !write_line(logger, line)) logger->unwritten++;
}

/* ---- Queue ---- */

/* Copies *string to `to` and points it at the copy; if `to` is NULL, only measures it. Returns the
 * size of the copy. */
static size_t pack_string(const char **string, char *to)
{
  if (!*string) return 0;
  size_t len = strnlen(*string, NEAP_LINE_SIZE);
  if (to) {
    memcpy(to, *string, len);
    to[len] = 0;
    *string = to;
  }
  return len + 1;
}

/* Like pack_string(), for all strings of a record. */
static size_t pack_record(struct neap_record *record, char *to)
{
  const char **strings[4 + 2 * NEAP_RECORD_FIELDS] = {
    &record->event, &record->text, &record->member, &record->group};
  size_t count = 4, size = 0;
  for (unsigned i = 0; i < NEAP_RECORD_FIELDS && record->fields[i].name; i++) {
    strings[count++] = &record->fields[i].name;
    strings[count++] = &record->fields[i].value;
  }
  for (size_t i = 0; i < count; i++) {
    size_t packed = pack_string(strings[i], to ? to + size : NULL);
    size += packed;
  }
  return size;
}

static void enqueue(struct neap_logger *logger, struct neap_record *record)
{
  if (logger->queued == NEAP_LOGGER_QUEUE) {
    logger->dropped++;
    return;
  }
  struct neap_queued_record *entry = neap_malloc(sizeof *entry + pack_record(record, NULL));
  entry->next = NULL;
  entry->record = *record;
  pack_record(&entry->record, entry->strings);
  if (logger->first)
    logger->last->next = entry;
  else
    logger->first = entry;
  logger->last = entry;
  logger->queued++;
}

static void output(struct neap_logger *logger, const struct neap_record *record, bool to_sink)
{
  char line[NEAP_LINE_SIZE];
  neap_record_format(record, logger->format, line);
  if (to_sink && logger->sink)
    logger->sink(logger->sink_context, record, line);
  else if (to_sink && logger->default_sink)
    logger->default_sink(logger->default_sink_context, record, line);
  else
    neap_logger_print(logger, line);
}

static void emit(struct neap_logger *logger, struct neap_record record, uint64_t now)
{
  record.time = now;
  if ((logger->sink || logger->default_sink) && !logger->in_sink)
    enqueue(logger, &record);
  else
    output(logger, &record, false);
}

void neap_logger_dispatch(struct neap_logger *logger)
{
  if (!neap_logger_poll(logger)) return;
  logger->in_sink = true;
  while (logger->first) {
    struct neap_queued_record *entry = logger->first;
    logger->first = entry->next;
    logger->queued--;
    output(logger, &entry->record, true);
    free(entry);
  }
  if (logger->dropped) {
    char number[NUMBER_TEXT];
    struct neap_record record =
      dropped_record(logger, "the queue of the sink was full", logger->dropped, number);
    logger->dropped = 0;
    output(logger, &record, true);
  }
  logger->in_sink = false;
}

/* ---- Rate limits ---- */

/* The subtraction wraps if the wall clock was set back, which also ends the interval. */
static bool interval_ended(const struct neap_record_kind *kind, uint64_t now)
{
  return now - kind->since >= RATE_INTERVAL;
}

static void report_kind(struct neap_logger *logger, struct neap_record_kind *kind, uint64_t now)
{
  char number[NUMBER_TEXT];
  if (!kind->suppressed) return;
  snprintf(number, sizeof number, "%" PRIu64, kind->suppressed);
  kind->suppressed = 0;
  struct neap_record record = {kind->level, "log_suppressed", "records exceeded the rate limit",
    .member = *kind->member ? kind->member : NULL, .group = *kind->group ? kind->group : NULL,
    .fields = {{"kind", kind->event}, {"count", number, true}}};
  emit(logger, record, now);
}

void neap_logger_report_suppressed(struct neap_logger *logger, bool all)
{
  if (!logger->suppressing) return;
  uint64_t now = current_time(logger);
  logger->suppressing = false;
  for (unsigned i = 0; i < NEAP_LOGGER_KINDS; i++) {
    struct neap_record_kind *kind = &logger->kinds[i];
    if (all || interval_ended(kind, now)) report_kind(logger, kind, now);
    if (kind->suppressed) logger->suppressing = true;
  }
}

static bool same_name(const char *stored, const char *name)
{
  return !strncmp(stored, name ? name : "", NEAP_LOGGER_NAME - 1);
}

static uint64_t activity(const struct neap_record_kind *kind, uint64_t now)
{
  return interval_ended(kind, now) ? 0 : kind->passed + kind->suppressed;
}

/* Returns the state for the record's kind, and starts a new interval if necessary. */
static struct neap_record_kind *find_kind(
  struct neap_logger *logger, const struct neap_record *record, uint64_t now)
{
  struct neap_record_kind *chosen = logger->kinds;
  for (unsigned i = 0; i < NEAP_LOGGER_KINDS; i++) {
    struct neap_record_kind *kind = &logger->kinds[i];
    if (kind->level == record->level && same_name(kind->event, record->event) &&
        same_name(kind->member, record->member) && same_name(kind->group, record->group)) {
      if (!interval_ended(kind, now)) return kind;
      chosen = kind;
      break;
    }
    if (activity(kind, now) < activity(chosen, now)) chosen = kind;
  }
  report_kind(logger, chosen, now);
  *chosen = (struct neap_record_kind){.level = record->level, .since = now};
  snprintf(chosen->event, sizeof chosen->event, "%s", record->event);
  snprintf(chosen->member, sizeof chosen->member, "%s", record->member ? record->member : "");
  snprintf(chosen->group, sizeof chosen->group, "%s", record->group ? record->group : "");
  return chosen;
}

void neap_logger_write(struct neap_logger *logger, const struct neap_record *record)
{
  if (!neap_logger_enabled(logger, record->level)) return;
  uint64_t now = current_time(logger);
  if (logger->rate_limit) {
    struct neap_record_kind *kind = find_kind(logger, record, now);
    if (kind->passed >= logger->rate_limit) {
      kind->suppressed++;
      logger->suppressing = true;
      return;
    }
    kind->passed++;
  }
  emit(logger, *record, now);
}

void neap_logger_close(struct neap_logger *logger)
{
  neap_logger_report_suppressed(logger, true);
  neap_logger_dispatch(logger);
  report_unwritten(logger);
  logger->level = NEAP_LEVEL_OFF;
}
