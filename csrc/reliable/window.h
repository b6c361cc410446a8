/* A sliding window of messages indexed by seqno, the counterpart of JGroups' Table.
 *
 *     low          hd                      high
 *      v           v                        v
 *      4 [5][6][7][8]  [9][ ][11][12][ ][ ][15]
 *        delivered,    waiting for delivery,
 *        retained      possibly with gaps
 *
 * `low` is the highest seqno removed, `hd` the highest delivered and `high` the highest added.
 * `waiting` counts the stored messages after `hd`.
 *
 * The window owns the messages in it. They are stored in a ring whose size is a power of two. The
 * ring grows with high - low, up to `max`, and shrinks again when it stays mostly empty.
 *
 * Invariants: low <= hd <= high, compared as in base/seqno.h; all stored messages are in
 * (low, high]; the number of missing messages is high - hd - waiting. */

#ifndef NEAP_RELIABLE_WINDOW_H
#define NEAP_RELIABLE_WINDOW_H

#include "base/seqno.h"
#include "core/msg.h"

struct neap_window {
  uint64_t low;     /* All seqnos up to this one have been removed. */
  uint64_t hd;      /* Highest delivered seqno. */
  uint64_t high;    /* Highest seqno added so far. */
  uint32_t size;    /* Capacity of the ring; 0 until the first message is added. */
  uint32_t max;     /* Upper bound on high - low; a power of two. */
  uint32_t stored;  /* Number of messages in the window. */
  uint32_t waiting; /* Number of stored messages that are not yet delivered. */
  uint64_t bytes;   /* Total body length of the stored messages. */
  /* Number of seqnos removed since the ring was last more than 1/8 full. When this reaches `size`,
   * the ring shrinks and the count restarts. */
  uint32_t sparse_steps;
  struct neap_msg **ring;
};

enum neap_add_result {
  NEAP_ADDED,
  NEAP_TOO_OLD,       /* The seqno is at or below the highest delivered one. */
  NEAP_DUPLICATE,     /* A message with this seqno is already waiting. */
  NEAP_OUT_OF_WINDOW, /* The seqno is more than `max` after low. */
};

/* Initializes an empty window whose first seqno is `at` + 1. `max` must be a power of two. */
NEAP_EXPORT void neap_window_init(struct neap_window *w, uint64_t at, uint32_t max);

/* Frees the stored messages and the ring. */
NEAP_EXPORT void neap_window_deinit(struct neap_window *w);

/* Stores `m` under `seqno`. Takes ownership of `m` only if the result is NEAP_ADDED. */
NEAP_EXPORT enum neap_add_result neap_window_add(
  struct neap_window *w, uint64_t seqno, struct neap_msg *m);

/* Returns the message stored under `seqno` (borrowed), or NULL if there is none. */
static inline struct neap_msg *neap_window_get(const struct neap_window *w, uint64_t seqno)
{
  if (!neap_seqno_after(seqno, w->low) || neap_seqno_after(seqno, w->high)) return NULL;
  return w->ring[seqno & (w->size - 1)];
}

/* Returns the next message in seqno order and counts it as delivered, or returns NULL if it is
 * missing. If `keep` is true, the window retains the message for retransmission. Otherwise the
 * caller owns the message, and the window must not be retaining any earlier ones. */
NEAP_EXPORT struct neap_msg *neap_window_next(struct neap_window *w, bool keep);

/* Removes and returns the next message to deliver, or NULL. This is a faster form of
 * neap_window_next(w, false) for loops; call neap_window_end_pop() after the loop. */
static inline struct neap_msg *neap_window_pop(struct neap_window *w)
{
  struct neap_msg *m = neap_window_get(w, w->hd + 1);
  if (!m) return NULL;
  NEAP_ASSERT(w->low == w->hd); /* Advancing low past a retained message would leak it. */
  w->low = ++w->hd;
  w->ring[w->hd & (w->size - 1)] = NULL;
  neap_msg_prefetch(w->ring[(w->hd + NEAP_PREFETCH_DISTANCE) & (w->size - 1)]);
  __builtin_prefetch(m->body); /* It too has left the cache while the message waited. */
  w->stored--;
  w->waiting--;
  w->bytes -= m->len;
  return m;
}

/* Call this after removing `count` messages with neap_window_pop(). It shrinks the window's ring
 * buffer if the buffer has stayed mostly empty. */
NEAP_EXPORT void neap_window_end_pop(struct neap_window *w, uint64_t count);

/* Grows the ring to hold the seqnos up to `last`, which must be in (high, low + max]. */
NEAP_EXPORT void neap_window_extend(struct neap_window *w, uint64_t last);

/* Stores `m` under `seqno`, which must be above w->high, in space reserved by neap_window_extend().
 * Takes ownership of `m`. */
static inline void neap_window_put(struct neap_window *w, uint64_t seqno, struct neap_msg *m)
{
  NEAP_ASSERT(neap_seqno_after(seqno, w->high) && seqno - w->low <= w->size);
  w->ring[seqno & (w->size - 1)] = m;
  w->high = seqno;
  w->stored++;
  w->waiting++;
  w->bytes += m->len;
}

/* For send windows: stores `m` under the next seqno for retransmission, and counts it as delivered.
 * Takes ownership of `m`. The window must not be full or contain undelivered messages. */
static inline void neap_window_append(struct neap_window *w, struct neap_msg *m)
{
  uint64_t seqno = w->high + 1, distance = seqno - w->low;
  NEAP_ASSERT(w->hd == w->high);
  if (distance > w->size) { /* Take the general path, which grows the ring. */
    enum neap_add_result added = neap_window_add(w, seqno, m);
    NEAP_ASSERT(added == NEAP_ADDED);
    neap_window_next(w, true);
    return;
  }
  if (distance > w->size / 8) w->sparse_steps = 0;
  w->ring[seqno & (w->size - 1)] = m;
  w->hd = w->high = seqno;
  w->stored++;
  w->bytes += m->len;
}

/* Advances an empty window past `count` messages that were delivered without being stored. */
NEAP_EXPORT void neap_window_skip(struct neap_window *w, uint64_t count);

/* Frees the messages up to and including `seqno`, even undelivered ones. Raises hd and high to at
 * least `seqno`. */
NEAP_EXPORT void neap_window_purge(struct neap_window *w, uint64_t seqno);

/* Frees the messages of a send window up to and including `seqno`; all must be present and
 * delivered. Adds their flow control charges to *bytes and *messages, so that the caller can raise
 * the application's send limit by those amounts. */
NEAP_EXPORT void neap_window_release(
  struct neap_window *w, uint64_t seqno, uint64_t *bytes, uint64_t *messages);

/* Returns the first seqno in [from, to] that is neither delivered nor stored, or 0 if there is
 * none. Seqnos after `high` count as missing, which detects the loss of the last messages of a
 * burst. */
NEAP_EXPORT uint64_t neap_window_missing(const struct neap_window *w, uint64_t from, uint64_t to);

/* Asserts the window's invariants. Takes time proportional to the size of the ring. */
NEAP_EXPORT void neap_window_check(const struct neap_window *w);

#endif
