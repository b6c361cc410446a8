/* Filters that select what a trace subscription records and where a breakpoint halts.
 *
 * A filter is a list of name=value terms. These terms select a location or a kind of entry:
 *
 *     member=bob     the stack of this member
 *     :group=chat    the stacks of this group; it matches no simulated packet
 *     layer=nakack   items that enter this layer; "app" is the application
 *     direction=up   items that travel up, or down
 *     event[=NAME]   events, optionally of one kind
 *     view=5         the view event with this number; view=any matches all view events
 *     timer          timers
 *     packet[=lost]  packets, optionally only those "sent", "arrived" or "lost"
 *     dropped        messages that a layer discards with neap_drop_msg()
 *
 * The other terms form a message rule (debug/match.h), whose `layer` term is written `header` here.
 * A batch or a simulated packet matches if any of its messages does. A filter with a rule never
 * matches events or timers. An empty filter matches everything. */

#ifndef NEAP_DEBUG_TRACE_FILTER_H
#define NEAP_DEBUG_TRACE_FILTER_H

#include "core/msg.h"
#include "debug/match.h"

enum neap_trace_kind {
  NEAP_TRACE_UP,   /* A batch enters a layer from below. */
  NEAP_TRACE_DOWN, /* A batch enters a layer from above. */
  NEAP_TRACE_EVENT_UP,
  NEAP_TRACE_EVENT_DOWN,
  NEAP_TRACE_TIMER,
  /* A packet is sent. apply_packet_term() needs SENT, ARRIVED and LOST to be consecutive. */
  NEAP_TRACE_SENT,
  NEAP_TRACE_ARRIVED,
  NEAP_TRACE_LOST,
  NEAP_TRACE_DROPPED, /* A layer discards a message. */
  NEAP_TRACE_NOTE,
  /* A layer passes a batch on. A filter tests it as NEAP_TRACE_UP or NEAP_TRACE_DOWN. */
  NEAP_TRACE_PASS_UP,
  NEAP_TRACE_PASS_DOWN,
  NEAP_TRACE_KINDS
};

struct neap_filter {
  uint32_t kinds; /* Kinds of trace entry that match: one bit per enum neap_trace_kind. */
  char *member, *group, *layer, *event; /* Owned. NULL matches anything. */
  /* True if the filter matches view changes but no other events. */
  bool views;
  bool has_rule; /* The filter has conditions on message contents, which are in `rule`. */
  uint64_t view; /* Required view number, or UINT64_MAX for any. */
  struct neap_rule rule;
};

/* Builds a filter from copies of `terms`, validating header terms against `registry`. Returns 0,
 * or a negative code with a message in `error` and nothing to free. */
int neap_filter_init(struct neap_filter *filter, const struct neap_registry *registry,
  const struct neap_rule_term *terms, uint32_t count, char *error, size_t size);
/* Frees the memory that a filter owns and zeroes the struct. */
void neap_filter_free(struct neap_filter *filter);

struct neap_trace_packet;
/* Decodes a packet and returns true if any message in it matches `rule`. */
typedef bool neap_packet_matcher(
  struct neap_world *world, const struct neap_rule *rule, const struct neap_trace_packet *packet);

/* A batch, event, timer, drop or packet to test against a filter. All pointers are borrowed. */
struct neap_trace_point {
  enum neap_trace_kind kind;
  const char *member, *layer;
  const char *group;              /* NULL if it is not known. */
  const struct neap_batch *batch; /* Set for batches and dropped messages. */
  const struct neap_event *event; /* Set for events. */
  const char *name;               /* Name of the event. */
  /* `world`, `packet` and `matcher` are set only when a packet is tested against the filter. */
  struct neap_world *world;
  const struct neap_trace_packet *packet;
  /* Decodes the packet for filters on message contents. If NULL, such filters do not match. */
  neap_packet_matcher *matcher;
};

/* Returns true if `point` matches the filter. If the filter has conditions on message contents,
 * sets `*index` to the 1-based index of the first matching message in the batch; otherwise to 0. */
bool neap_filter_matches(
  const struct neap_filter *filter, const struct neap_trace_point *point, uint32_t *index);

#endif
