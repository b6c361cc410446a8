/* A member's recent log records, kept whatever the level of the log. timeline(), why() and incident
 * files read them through lua/neap.channel.ring.lua.
 *
 * Each kind of record has its own FIFO list. When the lists together exceed NEAP_TIMELINE_BYTES,
 * the largest one loses its oldest record. A kind that is frequent therefore cannot push out
 * another, and each can count on an equal share.
 *
 * Like a logger, a timeline uses no timers, events or random numbers. */

#ifndef NEAP_CORE_TIMELINE_H
#define NEAP_CORE_TIMELINE_H

#include "base/export.h"
#include "base/logger.h"

enum {
  NEAP_TIMELINE_BYTES = 200 * 1024, /* About 1,500 records, with the allocator's overhead. */
  NEAP_TIMELINE_STRING = 320,       /* Longer texts and values are cut, and end in "...". */
};

enum neap_timeline_kind {
  NEAP_TIMELINE_VIEW,
  NEAP_TIMELINE_SUSPICION,
  NEAP_TIMELINE_MERGE,
  NEAP_TIMELINE_STATE,
  NEAP_TIMELINE_LOOP,
  NEAP_TIMELINE_SETTING,
  NEAP_TIMELINE_ELECTION,
  NEAP_TIMELINE_ERROR,
  NEAP_TIMELINE_WARNING,
  NEAP_TIMELINE_INFO,
  NEAP_TIMELINE_KINDS,
};

struct neap_timeline_record {
  struct neap_timeline_record *next; /* Owned; the next newer record of the same kind. */
  double number;                     /* Counts the records of all kinds from 1. */
  double time;                       /* In ns, by the world's clock. */
  int32_t len;                       /* Of `strings`. */
  /* The event, the text, and the name and value of each field, each with its terminator. */
  char strings[];
};

struct neap_timeline_list {
  struct neap_timeline_record *first, *last; /* Owned, oldest first. */
  uint32_t bytes;
  bool has_dropped;
};

/* A zero-initialized timeline is empty. */
struct neap_timeline {
  struct neap_timeline_list lists[NEAP_TIMELINE_KINDS];
  double count; /* Records that have ever been added. */
};

/* Returns the name of a kind, such as "view". */
NEAP_EXPORT const char *neap_timeline_kind_name(enum neap_timeline_kind kind);

/* Adds a copy of the record's event, text and fields. Its event, or else its level, selects the
 * kind. A text that is cut leaves its hash in the field "topic". `time` is in ns. */
NEAP_EXPORT void neap_timeline_add(
  struct neap_timeline *timeline, const struct neap_record *record, uint64_t time);

/* Frees all records and leaves the timeline empty. */
void neap_timeline_clear(struct neap_timeline *timeline);

#endif
