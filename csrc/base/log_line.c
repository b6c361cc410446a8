/* Formats log records as text or JSON lines; see logger.h.
 *
 *     2025-03-01T09:30:00.250Z info chat/ann view: bob joined view=ann|1 members=ann,bob
 *     {"time":"2025-03-01T09:30:00.250Z","level":"info","group":"chat","member":"ann",...}
 *
 * Names and reasons come from the network, so every string is escaped. Both formats use the escape
 * sequences of JSON (RFC 8259). */

#include "base/logger.h"

#include "base/minmax.h"
#include "base/text.h"

#include <string.h>
#include <time.h>

/* Limits on the escaped length of the parts of a line. The text leaves room for some fields. */
enum { NAME_LIMIT = 128, TEXT_LIMIT = 2560, VALUE_LIMIT = 1024 };

/* Space for a field's name, punctuation, a number and the end of the line. */
enum { FIELD_RESERVE = NAME_LIMIT + 64 };

const char *neap_record_time(const struct neap_record *record, char text[NEAP_TIME_TEXT])
{
  uint64_t ms = record->time / 1000000;
  time_t seconds = (time_t)(ms / 1000);
  struct tm utc;
  size_t len = strftime(text, NEAP_TIME_TEXT, "%Y-%m-%dT%H:%M:%S", gmtime_r(&seconds, &utc));
  struct neap_text rest = neap_text_of(text + len, NEAP_TIME_TEXT - len);
  neap_text_add(&rest, ".%03uZ", (unsigned)(ms % 1000));
  return text;
}

/* Appends `string` with escapes, in at most `limit` bytes plus the quotes. */
static void add_escaped(struct neap_text *line, const char *string, size_t limit, bool quoted)
{
  if (quoted) neap_text_add(line, "\"");
  size_t end = line->len + limit - sizeof "\\ud800\\udc00...";
  while (*string && line->len < end) {
    uint32_t code;
    size_t len = neap_text_decode_utf8(string, &code);
    if (!len) {
      neap_text_add(line, "\\ufffd");
    } else if (code == '\n' || code == '\t') {
      neap_text_add(line, code == '\n' ? "\\n" : "\\t");
    } else if (neap_text_is_invisible(code) && code > 0xFFFF) {
      uint32_t offset = code - 0x10000; /* JSON needs a surrogate pair. */
      neap_text_add(line, "\\u%04x\\u%04x", 0xD800 + (offset >> 10), 0xDC00 + (offset & 0x3FF));
    } else if (neap_text_is_invisible(code)) {
      neap_text_add(line, "\\u%04x", code);
    } else if (code == '\\' || (code == '"' && quoted)) {
      neap_text_add(line, "\\%c", *string);
    } else {
      memcpy(line->at + line->len, string, len);
      line->len += len;
    }
    string += len ? len : 1;
  }
  neap_text_add(line, "%s%s", *string ? "..." : "", quoted ? "\"" : "");
}

/* Appends a field, unless it has no value or the line is full. */
static void add_field(
  struct neap_text *line, bool is_json, struct neap_record_field field, size_t limit)
{
  size_t space = line->size - line->len;
  if (!field.value || space < 2 * FIELD_RESERVE) return;
  bool needs_quotes = is_json || !*field.value || strpbrk(field.value, " \"=");
  neap_text_add(line, is_json ? "," : " ");
  add_escaped(line, field.name, NAME_LIMIT, is_json);
  neap_text_add(line, is_json ? ":" : "=");
  add_escaped(
    line, field.value, neap_min(limit, space - FIELD_RESERVE), needs_quotes && !field.is_literal);
}

static void add_json_header(struct neap_text *line, const struct neap_record *record)
{
  add_field(line, true, (struct neap_record_field){"group", record->group}, NAME_LIMIT);
  add_field(line, true, (struct neap_record_field){"member", record->member}, NAME_LIMIT);
  add_field(line, true, (struct neap_record_field){"event", record->event}, NAME_LIMIT);
  add_field(line, true, (struct neap_record_field){"text", record->text}, TEXT_LIMIT);
}

static void add_text_header(struct neap_text *line, const struct neap_record *record)
{
  if (record->member) {
    add_escaped(line, record->group ? record->group : "", NAME_LIMIT, false);
    neap_text_add(line, "/");
    add_escaped(line, record->member, NAME_LIMIT, false);
    neap_text_add(line, " ");
  }
  add_escaped(line, record->event, NAME_LIMIT, false);
  neap_text_add(line, ": ");
  add_escaped(line, record->text, TEXT_LIMIT, false);
}

void neap_record_format(
  const struct neap_record *record, enum neap_line_format format, char buffer[NEAP_LINE_SIZE])
{
  struct neap_text line = neap_text_of(buffer, NEAP_LINE_SIZE);
  char time[NEAP_TIME_TEXT];
  bool is_json = format == NEAP_LINE_JSON;
  neap_text_add(&line, is_json ? "{\"time\":\"%s\",\"level\":\"%s\"" : "%s %s ",
    neap_record_time(record, time), neap_level_names[record->level]);
  if (is_json)
    add_json_header(&line, record);
  else
    add_text_header(&line, record);
  for (unsigned i = 0; i < NEAP_RECORD_FIELDS && record->fields[i].name; i++)
    add_field(&line, is_json, record->fields[i], VALUE_LIMIT);
  if (is_json) neap_text_add(&line, "}");
}
