/* filter: which moves somebody wants to see, or to be stopped at.
 *
 * A filter is rows of a name and a value, as a rule is (debug/match.h).  Some say where:
 *
 *     member=bob     in whose stack
 *     layer=nakack   into which layer it goes; "app": the application
 *     direction=up   or down
 *     event=view     events, of this name if one is given; timer, packet ("sent", "arrived",
 *                    "lost"): the same
 *     dropped        messages that a layer loses (neap_drop_msg)
 *     view=5         events that bring a view, of this number if one is given
 *
 * and all others which message, as rules do: from, to, body, header (whose), type, seqno and every
 * other field of a header; of a packet in a simulation, one of its messages.  Who asks for messages
 * sees no events; who asks for neither sees all.
 *
 * What is plain is looked at for each batch, messages only where all else fits. */

#ifndef NEAP_DEBUG_TRACE_FILTER_H
#define NEAP_DEBUG_TRACE_FILTER_H

#include "core/msg.h"
#include "debug/match.h"

enum neap_trace_kind {
  NEAP_TRACE_UP,
  NEAP_TRACE_DOWN, /* a batch goes into a layer */
  NEAP_TRACE_EVENT_UP,
  NEAP_TRACE_EVENT_DOWN,
  NEAP_TRACE_TIMER,
  NEAP_TRACE_SENT,
  NEAP_TRACE_ARRIVED,
  NEAP_TRACE_LOST,
  NEAP_TRACE_DROPPED, /* a layer loses a message */
  NEAP_TRACE_NOTE,
  NEAP_TRACE_KINDS
};

struct neap_filter {
  uint32_t kinds;               /* bit per enum neap_trace_kind */
  char *member, *layer, *event; /* NULL: any */
  bool views;                   /* events that bring a view */
  bool has_rule;                /* the rule asks about messages */
  uint64_t view;                /* of this number; 0: any */
  struct neap_rule rule;
};

/* Makes one of rows; each is checked: could it ever fit?  0, or negative and `why`; then there is
 * nothing to free. */
int neap_filter_init(struct neap_filter *filter, const struct neap_registry *registry,
  const struct neap_rule_term *rows, uint32_t count, char *why, size_t size);
void neap_filter_free(struct neap_filter *filter);

/* Who can read packets says whether one of the messages in them is what a rule means. */
struct neap_trace_packet;
typedef bool neap_packet_matcher(
  struct neap_world *world, const struct neap_rule *rule, const struct neap_trace_packet *packet);

/* What a filter is asked about: where something moves, and what it is. */
struct neap_trace_point {
  enum neap_trace_kind kind;
  const char *member, *layer;
  const struct neap_batch *batch; /* a batch, or */
  const struct neap_event *event; /* an event, or neither */
  const char *name;               /* of the event */
  struct neap_world *world;       /* of a packet, as the rest */
  const struct neap_trace_packet *packet;
  neap_packet_matcher *matcher; /* NULL: nobody can read it */
};

/* Does it fit?  Of a batch that has a message which fits, `place` says which, from 1; else 0. */
bool neap_filter_matches(
  const struct neap_filter *filter, const struct neap_trace_point *moving, uint32_t *place);

/* Does this message? */
bool neap_filter_matches_msg(const struct neap_filter *filter, const struct neap_msg *m);

#endif
