/* Completion tracking: how a layer learns that the application has finished with a message.
 *
 * In JGroups a message has been processed when up() returns. In Neap, passing a message up only
 * queues it. A layer therefore attaches a tracker to the message, and gets an event after the
 * message is freed. There are three kinds of tracker: receipts, byte counters and watches.
 *
 * Receipts track one stream of seqnos. Freeing a message marks its seqno as processed. `applied` is
 * the highest seqno up to which all are processed. OOB messages can be freed out of order:
 *
 *     applied = 7;  free 9 and 10: applied = 7;  free 8: applied = 10
 *
 * Invariant: bit (s mod size) is set exactly for the processed seqnos s > applied. */

#ifndef NEAP_CORE_RECEIPT_H
#define NEAP_CORE_RECEIPT_H

#include "core/msg.h"

/* Base struct of the trackers neap_receipts, neap_byte_counter and neap_msg_watch. A layer attaches
 * a tracker to messages to learn when the application has finished with them. Freeing such a
 * message queues the tracker, and the layer later gets one event for all the messages freed
 * meanwhile. */
struct neap_completion {
  struct neap_completion *next;
  struct neap_layer *layer; /* The layer that owns the tracker. */
  /* The sender of the tracked messages. The reference is owned if this struct is part of a struct
   * neap_msg_watch, and borrowed otherwise. */
  struct neap_peer *peer;
  /* Number of messages being tracked that have not been freed yet. */
  uint32_t outstanding;
  /* Kind of the event sent to `layer` after tracked messages are freed. Each type of tracker has
   * its own kind; for example, NEAP_EVENT_APPLIED identifies a struct neap_receipts. */
  uint8_t event;
  bool queued;
  /* True while the layer's event handler runs for this tracker. It keeps the tracker from being
   * freed if the handler closes it. */
  bool notifying;
  /* The layer has closed this tracker and gets no more events from it. The tracker is freed once
   * nothing refers to it. */
  bool closed;
  bool abandoned; /* `outstanding` is counted in stack->abandoned_receipts. */
};

/* ---- Receipts ---- */

/* Tracks which seqnos of one sender the application has finished processing. The layer gets
 * NEAP_EVENT_APPLIED when the field `applied` advances. */
struct neap_receipts {
  struct neap_completion completion;
  /* The seqno after which tracking began when this tracker was created or last reset. */
  uint64_t start;
  uint64_t applied; /* All seqnos up to and including this one are processed. */
  /* When the tracker was created, `applied` last advanced, or a reassembly took a fragment. */
  uint64_t advanced_at;
  uint64_t highest; /* Highest seqno processed, possibly out of order. */
  uint64_t *bits;   /* Owned; bitmap of seqnos processed out of order, or NULL. */
  uint32_t size;    /* Capacity of `bits` in seqnos; a power of two. */
};

/* Creates a tracker that records which messages from `peer` the application has finished
 * processing. Seqnos up to and including `applied` count as already processed. */
NEAP_EXPORT struct neap_receipts *neap_receipts_new(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t applied);

/* Limit on how far a seqno may be ahead of the highest contiguously processed seqno. It bounds the
 * bitmap that records the messages processed out of order. No window may span more. */
enum { NEAP_RECEIPTS_SPAN = 1 << 21 };

/* Returns true if `seqno` is less than NEAP_RECEIPTS_SPAN ahead of the highest contiguously
 * processed seqno. A receiver must check this before it tracks a message. Otherwise a sender that
 * ignores its window could overflow the tracker's bitmap and fail an assertion. */
static inline bool neap_receipts_can_track(const struct neap_receipts *receipts, uint64_t seqno)
{
  return seqno - receipts->applied < NEAP_RECEIPTS_SPAN;
}

/* Closes the tracker. Its layer gets no further events, and the tracker is freed once all messages
 * attached to it are freed. */
NEAP_EXPORT void neap_receipts_close(struct neap_receipts *receipts);

/* Closes the tracker of a multicast stream that ends or skips ahead. No digest can describe its
 * unprocessed messages, so they count in stack->abandoned_receipts until they are freed. */
void neap_receipts_abandon(struct neap_receipts *receipts);

/* Resets the tracker so that exactly the seqnos up to `applied` count as processed, even if that
 * moves it backwards. Asserts that all tracked messages have been freed. If some are still in use,
 * close the tracker and create a new one instead. */
void neap_receipts_reset(struct neap_receipts *receipts, uint64_t applied);

/* Arranges for `seqno` to be marked as processed in `receipts` when `m` is freed, and marks `m` as
 * reliable. m->receipts must not be set yet. */
static inline void neap_receipt_attach(
  struct neap_receipts *receipts, struct neap_msg *m, uint64_t seqno)
{
  NEAP_ASSERT(!m->receipts && !receipts->completion.closed);
  m->receipts = receipts;
  m->seqno = seqno;
  m->marks |= NEAP_RELIABLE;
  receipts->completion.outstanding++;
}

/* Returns the tracker that will record an incoming message, or the original of a clone, as
 * processed. Returns NULL if there is none. */
static inline const struct neap_receipts *neap_msg_receipts(const struct neap_msg *m)
{
  while (m->origin && !m->receipts) m = m->origin;
  return m->receipts;
}

/* Slow path of neap_receipt_release(). Records `seqno` as processed. If that advances the highest
 * contiguously processed seqno, queues NEAP_EVENT_APPLIED for the layer that owns `receipts`. */
void neap_receipt_release_slow(struct neap_receipts *receipts, uint64_t seqno);

/* Records `seqno` as processed at once, so that it leaves no gap in the processed seqnos. Use this
 * for a message that never reaches the application, such as one that the layer consumed. `seqno`
 * must be after receipts->applied and satisfy neap_receipts_can_track(). */
static inline void neap_receipt_release(struct neap_receipts *receipts, uint64_t seqno)
{
  bool in_order = seqno == receipts->applied + 1 && receipts->applied == receipts->highest;
  /* Fast path: the seqno is the next in order, and a progress notification for the layer is already
   * queued. That notification will cover this seqno too, so just advance the counters. */
  if (in_order && receipts->completion.queued)
    receipts->applied = receipts->highest = seqno;
  else
    neap_receipt_release_slow(receipts, seqno);
}

/* ---- Byte counters ---- */

/* Sums the body lengths of freed messages, for flow control. The layer gets
 * NEAP_EVENT_BYTES_CONSUMED when the sum has been updated. */
struct neap_byte_counter {
  struct neap_completion completion;
  uint64_t bytes; /* Total since the counter was created. */
};

/* Creates a counter of the bytes from `peer` that the application has finished processing. Attach
 * it to each message with neap_byte_counter_attach(). */
NEAP_EXPORT struct neap_byte_counter *neap_byte_counter_new(
  struct neap_layer *layer, struct neap_peer *peer);

/* Closes the counter. Its layer gets no further events, and the counter is freed once all messages
 * attached to it are freed. */
NEAP_EXPORT void neap_byte_counter_close(struct neap_byte_counter *counter);

/* Arranges for the current m->len to be counted when `m` is freed. `m` must not already have a
 * counter. */
static inline void neap_byte_counter_attach(struct neap_byte_counter *counter, struct neap_msg *m)
{
  NEAP_ASSERT(!m->byte_counter && !counter->completion.closed);
  m->byte_counter = counter;
  m->counted = m->len;
  counter->completion.outstanding++;
}

/* Counts `m`, or the original of a clone, now instead of when it is freed. Does nothing if it has
 * no counter. */
void neap_byte_counter_detach(struct neap_msg *m);

/* ---- Watches ---- */

/* A watch that notifies a layer when one message has been processed, for example so that it can
 * ack an RSVP request after delivery. */
struct neap_msg_watch {
  struct neap_completion completion;
  uint64_t tag, seqno; /* Opaque values, returned to the layer in NEAP_EVENT_MSG_CONSUMED. */
  struct neap_msg_watch *next; /* The next watch on the same message. */
  bool has_failed;             /* See neap_msg_mark_failed(). */
};

/* Arranges for `layer` to get NEAP_EVENT_MSG_CONSUMED, with the sender of `m`, `tag` and
 * `seqno`, after `m` is freed. A message can have several watches. The core frees them. */
NEAP_EXPORT void neap_msg_watch(
  struct neap_layer *layer, struct neap_msg *m, uint64_t tag, uint64_t seqno);

/* Records that the application has not handled `m`: its handler has raised an error, or it is being
 * discarded. The watches of `m` and of its origins report that when they are released. */
NEAP_EXPORT void neap_msg_mark_failed(struct neap_msg *m);

/* Updates the receipts and byte counters of `m` and its origins now, instead of when it is freed,
 * so that it no longer limits its sender. Watches still wait for that. */
void neap_msg_report_processed(struct neap_msg *m);

/* Updates the trackers that layers attached to `m`, and queues the events that tell those layers
 * that `m` has been processed. Called when the message is destroyed. */
void neap_msg_release_trackers(struct neap_msg *m);

#endif
