/* trace: the last moves, in a ring, and those that somebody asked to see.
 *
 *     a batch, an event, a timer, a packet  ->  [ring]         an assertion prints its tail
 *                                           \-> tap? [rows]    whoever drives takes them
 *
 * A row per move: time, turn, member, layer, direction, view, what, from whom, which seqnos.  What
 * it says of a batch is its first and its last message, so it costs the same whatever the batch
 * holds.  Off costs one test.
 *
 * A tap is a filter (debug/trace_filter.h) with a limit of rows, behind which it only counts, and of time:
 * nobody is flooded, and rows that nobody takes do not grow for ever.  A tap only looks: the run
 * stays the same. */

#ifndef NEAP_DEBUG_TRACE_H
#define NEAP_DEBUG_TRACE_H

#include "debug/trace_filter.h"
#include "core/stack.h"

enum { NEAP_TAPS_MAX = 16, NEAP_TAP_MAX_PENDING = 65536 };

struct neap_trace_entry {
  uint64_t time, turn;
  uint64_t first, last;             /* seqnos of its messages; of an event its number; 0: none */
  uint64_t view;                    /* number of the layer's view, if it has a creator */
  const struct neap_header *header; /* of the first message: the layer's own, else the one that
                                     * has a seqno, else the lowest; NULL without any */
  uint32_t count, bytes;            /* messages, and of their bodies; of a packet */
  int32_t type;                     /* of that header */
  uint8_t kind;                     /* enum neap_trace_kind */
  bool is_unicast;
  char layer[NEAP_LAYER_NAME], member[16], creator[16]; /* creator: of the view */
  char from[24], to[24];                                /* names, cut to 15; places of packets */
  char detail[40];                                      /* event name, reason */
  char fields[96]; /* The fields of an event, formatted by neap_event_format. */
};

struct neap_trace {
  uint64_t written; /* rows so far; the last `size` are there */
  uint32_t size;    /* a power of two */
  bool detailed;    /* rows say everything; else only where what moved: for an assertion */
  struct neap_trace_entry entries[];
};

/* Starts a ring of `rows` (rounded up); 0 turns it off. */
void neap_trace_start(struct neap_world *world, uint32_t rows, bool whole);

/* ---- writing ---- */

void neap_trace_write(struct neap_world *world, const struct neap_layer *layer,
  enum neap_trace_kind move, const char *what, uint32_t count, uint64_t seqno);
/* A batch or an event goes into `layer` (NULL: the application). */
struct neap_item;
void neap_trace_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up);

/* `layer` loses this message, which is in no batch. */
void neap_trace_dropped(const struct neap_layer *layer, struct neap_msg *m);

/* A packet was sent, arrived or was lost: for taps and stops only. */
struct neap_trace_packet {
  enum neap_trace_kind kind;
  const char *member;    /* where it happened */
  const char *from, *to; /* "": to all */
  const char *reason;    /* of a lost one */
  uint32_t bytes;
  const uint8_t *at;
  neap_packet_matcher *matcher; /* who can read it; NULL */
};
void neap_trace_packet(struct neap_world *world, const struct neap_trace_packet *packet);

/* Records a trace entry if tracing is on. */
#define NEAP_TRACE(world, ...) (NEAP_TRACED(world) ? neap_trace_write(world, __VA_ARGS__) : (void)0)

/* A row of this item, for whoever wants one without a trace. */
void neap_trace_entry(struct neap_stack *stack, const struct neap_layer *layer,
  const struct neap_item *item, bool up, struct neap_trace_entry *row);

/* ---- reading ---- */

/* "12.400ms  bob  nakack  up  ann|3  nakack msg #5..8 x4 from ann, 12 B" */
const char *neap_trace_line(const struct neap_trace_entry *row, char *text, size_t size);
const char *neap_trace_kind_name(unsigned move);
/* What it is: "nakack msg", "event view", "timer"; never NULL. */
const char *neap_trace_label(const struct neap_trace_entry *row, char *text, size_t size);

/* The last `rows` as lines of text, oldest first; malloc'ed. */
char *neap_trace_text(const struct neap_world *world, uint32_t rows);

/* ---- taps ---- */

enum { NEAP_TAP_MAX_PREFIXES = 4, NEAP_TAP_PREFIX_SIZE = 24 };

struct neap_tap {
  uint32_t id;
  struct neap_filter filter;
  uint64_t until; /* on the world's clock; UINT64_MAX: no limit */
  uint32_t max_entries,
    seen;     /* rows to keep, and how many were; beyond that they are only counted */
  bool ended; /* its time is over; its rows can still be taken */
  struct neap_trace_entry *entries; /* not taken yet */
  uint32_t count, capacity;
  uint64_t suppressed; /* beyond `most`, or for want of somebody who takes them */
  struct {
    uint32_t len;
    char at[NEAP_TAP_PREFIX_SIZE];
  } hides
    [NEAP_TAP_MAX_PREFIXES]; /* batches of messages whose bodies begin so: who looks hides itself */
  uint32_t hide_count;
};

/* Begins one, and the ring if there is none; the tap takes the filter over.  Its id, or 0 when
 * there are too many. */
uint32_t neap_tap_open(
  struct neap_world *world, struct neap_filter *filter, uint32_t most, uint64_t time);
/* It shows no messages whose bodies begin like this: at most NEAP_TAP_MAX_PREFIXES such beginnings. */
void neap_tap_hide(struct neap_tap *tap, const char *bytes, size_t len);
/* NULL: there is none, or it was closed. */
struct neap_tap *neap_tap_of(const struct neap_world *world, uint32_t id);
void neap_tap_close(struct neap_world *world, uint32_t id);
void neap_taps_free(struct neap_world *world);

#endif
