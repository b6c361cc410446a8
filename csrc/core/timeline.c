/* A member's recent log records; see timeline.h. */

#include "core/timeline.h"

#include "base/alloc.h"
#include "base/fnv.h"

#include <stdio.h>
#include <string.h>

enum { MALLOC_OVERHEAD = 24 }; /* The most that glibc adds to an allocation. */

/* The events of each kind, between spaces. Other events count as errors, warnings or info. */
static const struct {
  const char *name, *events;
} kinds[NEAP_TIMELINE_KINDS] = {
  [NEAP_TIMELINE_VIEW] = {"view", " join arrival departure leave rejoin join_retry join_failed "},
  [NEAP_TIMELINE_SUSPICION] = {"suspicion", " suspect unsuspect decision "},
  [NEAP_TIMELINE_MERGE] = {"merge", " merge "},
  [NEAP_TIMELINE_STATE] = {"state",
    " state_request state_begin state_end state_aborted state_failed "},
  [NEAP_TIMELINE_LOOP] = {"loop", " loop_blocked handler_busy handler_suspended service_slow "},
  [NEAP_TIMELINE_SETTING] = {"setting", " setting layer_change trial "},
  [NEAP_TIMELINE_ELECTION] = {"election", " leader "},
  [NEAP_TIMELINE_ERROR] = {"error", ""},
  [NEAP_TIMELINE_WARNING] = {"warning", ""},
  [NEAP_TIMELINE_INFO] = {"info", ""},
};

const char *neap_timeline_kind_name(enum neap_timeline_kind kind)
{
  return kinds[kind].name;
}

static enum neap_timeline_kind kind_of(const struct neap_record *record)
{
  char word[32];
  size_t len = strlen(record->event);
  if (len + 3 <= sizeof word) {
    word[0] = ' ';
    memcpy(word + 1, record->event, len);
    memcpy(word + 1 + len, " ", 2);
    for (enum neap_timeline_kind kind = 0; kind < NEAP_TIMELINE_KINDS; kind++)
      if (strstr(kinds[kind].events, word)) return kind;
  }
  if (record->level == NEAP_LEVEL_ERROR) return NEAP_TIMELINE_ERROR;
  return record->level == NEAP_LEVEL_WARNING ? NEAP_TIMELINE_WARNING : NEAP_TIMELINE_INFO;
}

static uint32_t size_of(const struct neap_timeline_record *record)
{
  return (uint32_t)(sizeof *record + (size_t)record->len + MALLOC_OVERHEAD);
}

static void drop_oldest(struct neap_timeline_list *list)
{
  struct neap_timeline_record *oldest = list->first;
  list->first = oldest->next;
  list->bytes -= size_of(oldest);
  list->has_dropped = true;
  free(oldest);
}

static void enforce_limit(struct neap_timeline *timeline)
{
  for (;;) {
    struct neap_timeline_list *largest = timeline->lists;
    uint32_t total = 0;
    for (unsigned kind = 0; kind < NEAP_TIMELINE_KINDS; kind++) {
      total += timeline->lists[kind].bytes;
      if (timeline->lists[kind].bytes > largest->bytes) largest = &timeline->lists[kind];
    }
    if (total <= NEAP_TIMELINE_BYTES) return;
    drop_oldest(largest);
  }
}

/* Copies `string` to `to`, and returns the position after its terminator. */
static char *put_string(char *to, const char *string)
{
  size_t len = strnlen(string, NEAP_TIMELINE_STRING);
  memcpy(to, string, len);
  if (string[len]) memset(to + len - 3, '.', 3);
  to[len] = 0;
  return to + len + 1;
}

void neap_timeline_add(
  struct neap_timeline *timeline, const struct neap_record *record, uint64_t time)
{
  char strings[(4 + 2 * NEAP_RECORD_FIELDS) * (NEAP_TIMELINE_STRING + 1)];
  char *end = put_string(put_string(strings, record->event), record->text);
  size_t text_len = strlen(record->text);
  if (text_len > NEAP_TIMELINE_STRING) {
    char hash[12];
    snprintf(hash, sizeof hash, "%08x", neap_fnv32(NEAP_FNV32_BASIS, record->text, text_len));
    end = put_string(put_string(end, "topic"), hash);
  }
  for (unsigned i = 0; i < NEAP_RECORD_FIELDS && record->fields[i].name; i++) {
    const struct neap_record_field *field = &record->fields[i];
    if (field->value) end = put_string(put_string(end, field->name), field->value);
  }
  size_t len = (size_t)(end - strings);
  struct neap_timeline_record *copy = neap_malloc(sizeof *copy + len);
  timeline->count++;
  *copy = (struct neap_timeline_record){nullptr, timeline->count, (double)time, (int32_t)len};
  memcpy(copy->strings, strings, len);

  struct neap_timeline_list *list = &timeline->lists[kind_of(record)];
  if (list->first)
    list->last->next = copy;
  else
    list->first = copy;
  list->last = copy;
  list->bytes += size_of(copy);
  enforce_limit(timeline);
}

void neap_timeline_clear(struct neap_timeline *timeline)
{
  for (unsigned kind = 0; kind < NEAP_TIMELINE_KINDS; kind++)
    while (timeline->lists[kind].first) drop_oldest(&timeline->lists[kind]);
  *timeline = (struct neap_timeline){};
}
