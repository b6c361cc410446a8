/* Tracing of batches, events, timers, drops and packets.
 *
 * Trace entries go to two destinations:
 *
 * - The ring buffer keeps the most recent entries. A failed assertion prints the last of them.
 * - A tap queues the entries that match a filter (debug/trace_filter.h) until Lua collects them.
 *   Its duration and number of entries are limited, so that it cannot flood the user or grow
 *   without bound.
 *
 * An entry summarizes a batch from its first and last message, so its cost does not depend on the
 * batch size. Disabled tracing costs one branch. Tracing does not change a simulated run. */

#ifndef NEAP_DEBUG_TRACE_H
#define NEAP_DEBUG_TRACE_H

#include "debug/trace_filter.h"
#include "core/stack.h"

enum { NEAP_TAPS_MAX = 16, NEAP_TAP_MAX_PENDING = 65536 };

/* One record of the trace: a batch, event, timer, dropped message or packet. Strings are truncated
 * to fit, and are empty if they do not apply. */
struct neap_trace_entry {
  uint64_t time, turn;
  /* Seqnos of the first and last message of a batch. For an event, both are its identifying number
   * from neap_event_key(). 0 if there is none. */
  uint64_t first, last;
  /* Sequence number of the view that the traced layer had installed. It is valid only if `creator`,
   * the name of that view's coordinator, is not empty. */
  uint64_t view;
  /* Definition of the one header of the batch's first message that the trace displays, preferably
   * that of the traced layer. NULL if the message has no headers. */
  const struct neap_header *header;
  uint32_t count; /* Number of messages in the batch. */
  uint32_t bytes; /* Total payload size of a batch, or size of a packet. */
  int32_t type;   /* Message type in `header`, or -1. */
  uint8_t kind;   /* enum neap_trace_kind */
  bool is_unicast;
  char layer[NEAP_LAYER_NAME], member[16];
  char creator[16];      /* Name of the view's coordinator. */
  char from[24], to[24]; /* Member names, or physical addresses for real packets. */
  char detail[40];       /* Name of the event, or the reason why a packet was lost. */
  char fields[96];       /* The fields of an event, or of `header` if it is user-defined. */
};

struct neap_trace {
  uint64_t written; /* Total number of entries written; the last `size` are retained. */
  uint32_t size;    /* Capacity of the ring, a power of two. */
  bool detailed;    /* If false, entries omit headers, addresses and events' fields, for speed. */
  struct neap_trace_entry entries[];
};

/* Replaces the trace ring buffer with an empty one for `max_entries`, rounded up to a power of two.
 * 0 disables tracing. With `detailed`, entries for batches include headers, addresses and the
 * view. */
NEAP_EXPORT void neap_trace_start(struct neap_world *world, uint32_t max_entries, bool detailed);

/* ---- Recording ---- */

/* Adds a trace entry for a timer or a free-text note, if tracing is on. `layer` may be NULL;
 * the text `detail` is copied. `count` and `seqno` are the entry's message count and seqno; pass 0
 * if it concerns no message. */
void neap_trace_write(struct neap_world *world, const struct neap_layer *layer,
  enum neap_trace_kind kind, const char *detail, uint32_t count, uint64_t seqno);

struct neap_item;
/* Records that a batch or event enters `layer` (NULL: the application). Tracing must be on. */
void neap_trace_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up);

/* Passes the output of `layer`, a non-empty batch, to the subscriptions whose filter names that
 * layer. The others see it when it enters the next layer. */
void neap_trace_output(const struct neap_layer *layer, const struct neap_batch *batch, bool up);

/* Adds a trace entry saying that `layer` drops `m`, and tests the entry against the breakpoints.
 * The caller still has to free `m`. The message must not be linked into a batch. Call this only
 * while tracing is on. */
void neap_trace_dropped(const struct neap_layer *layer, struct neap_msg *m);

/* A packet that was sent, received or lost. All pointers are borrowed. */
struct neap_trace_packet {
  enum neap_trace_kind kind;
  const char *member;    /* Name of the member at which the packet was sent, received or lost. */
  const char *from, *to; /* `to` is "" for a multicast. */
  const char *reason;    /* Why the packet was lost, or NULL. */
  uint32_t bytes;
  const uint8_t *at;
  /* Decodes the packet for trace filters with conditions on message contents, such as seqno=5. Only
   * the simulator provides this function. On a real network it is NULL, and such filters match no
   * packet. */
  neap_packet_matcher *matcher;
  const char *group; /* That of `member`; NULL in a simulation. */
};

/* Passes a sent, received or lost packet to the trace subscriptions and breakpoints whose filters
 * match. Packets are not recorded in the trace ring buffer. */
void neap_trace_packet(struct neap_world *world, const struct neap_trace_packet *packet);

/* Builds the trace entry for an event or a non-empty batch, without adding it to the trace. */
void neap_trace_entry(struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_item *item, bool up, struct neap_trace_entry *entry);

/* ---- Formatting ---- */

/* Formats an entry into `text` and returns `text`. For example:
 * "12.400000ms  bob  nakack  up  ann|3  nakack msg #5..8 x4 from ann, 12 B" */
const char *neap_trace_line(const struct neap_trace_entry *entry, char *text, size_t size);
/* Returns the name of an enum neap_trace_kind, such as "event up". */
const char *neap_trace_kind_name(unsigned kind);
/* Writes a short label, such as "nakack msg" or an event name, to `text` and returns `text`. */
const char *neap_trace_label(const struct neap_trace_entry *entry, char *text, size_t size);

/* Number of trace entries shown after a failed assertion: about one terminal screen. */
enum { NEAP_CRASH_TRACE_ENTRIES = 24 };

/* Formats the latest `max_entries` trace entries, oldest first. The caller frees the result. */
char *neap_trace_text(const struct neap_world *world, uint32_t max_entries);

/* ---- Trace subscriptions (taps) ---- */

struct neap_tap {
  uint32_t id;
  struct neap_filter filter;
  /* Time (ns) after which the subscription stops recording trace entries; UINT64_MAX for never. */
  uint64_t until;
  uint32_t max_entries; /* Maximum number of trace entries to queue over the whole subscription. */
  uint32_t seen;        /* Number of trace entries queued since the subscription was opened. */
  bool ended; /* The subscription has expired. Its queued trace entries can still be read. */

  /* Owned queue of the trace entries that Lua has not yet read. */
  struct neap_trace_entry *entries;
  uint32_t count, capacity;
  /* Number of trace entries that matched the filter but were discarded, because the subscription
   * had reached `max_entries` or its queue was full. */
  uint64_t suppressed;
  bool hides_inspection; /* Omit a batch if all its messages have the flag NEAP_INSPECTION. */
};

/* Opens a tap: a subscription, for `duration` ns, to the trace entries that match `filter`. Matches
 * after the first `max_entries` are only counted. Enables tracing if necessary. Returns the tap's
 * id and takes ownership of `filter`. If NEAP_TAPS_MAX taps are already open, returns 0 and the
 * caller keeps `filter`. */
uint32_t neap_tap_open(
  struct neap_world *world, struct neap_filter *filter, uint32_t max_entries, uint64_t duration);
/* Returns the trace subscription with this id, or NULL. Valid until any subscription is closed. */
struct neap_tap *neap_tap_find(const struct neap_world *world, uint32_t id);
/* Closes a trace subscription and discards its queued entries. Ignores an unknown id. */
void neap_tap_close(struct neap_world *world, uint32_t id);
/* Closes all trace subscriptions of a world. */
void neap_taps_free(struct neap_world *world);

#endif
