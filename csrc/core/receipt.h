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

/* The common first member of the trackers that tell a layer when messages have been processed:
 * receipts, byte counters and watches. A tracker that has changed is queued in the stack, and
 * its layer later gets one event for any number of changes. */
struct neap_completion {
  struct neap_completion *next;
  struct neap_layer *layer; /* The layer that owns the tracker. */
  /* The sender of the tracked messages. The reference is owned if this struct is part of a struct
   * neap_msg_watch, and borrowed otherwise. */
  struct neap_peer *peer;
  /* Number of messages being tracked that have not been freed yet. */
  uint32_t outstanding;
  /* Kind of event that notifies the layer. It also tells which struct contains this one. */
  uint8_t event;
  bool queued;
  bool notifying; /* `layer` is handling `event` right now. */
  bool closed;    /* Closed by the layer; freed as soon as it is no longer referenced. */
};

/* ---- Receipts ---- */

/* Tracks which seqnos of one sender the application has finished processing. The layer gets
 * NEAP_EVENT_APPLIED when the field `applied` advances. */
struct neap_receipts {
  struct neap_completion completion;
  uint64_t start;   /* Initial value of `applied`; seqnos up to it were not tracked. */
  uint64_t applied; /* All seqnos up to and including this one are processed. */
  uint64_t highest; /* Highest seqno processed, possibly out of order. */
  uint64_t *bits;   /* Owned; bitmap of seqnos processed out of order, or NULL. */
  uint32_t size;    /* Capacity of `bits` in seqnos; a power of two. */
};

/* Creates a tracker of the processed seqnos of `peer`. The first to be tracked is `applied` + 1. */
struct neap_receipts *neap_receipts_new(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t applied);

/* A tracked seqno must be less than this far ahead of the highest contiguously processed one. */
enum { NEAP_RECEIPTS_SPAN = 1 << 20 };

/* Returns true if `seqno` is close enough to receipts->applied to be tracked. Receivers must check
 * this, because a sender that ignores its window can get arbitrarily far ahead of a message that
 * the application is still processing. */
static inline bool neap_receipts_can_track(const struct neap_receipts *receipts, uint64_t seqno)
{
  return seqno - receipts->applied < NEAP_RECEIPTS_SPAN;
}

/* Closes the tracker. Its layer gets no further events, and the tracker is freed once all messages
 * attached to it are freed. */
void neap_receipts_close(struct neap_receipts *receipts);

/* Resets the tracker so that exactly the seqnos up to `applied` count as processed. `applied` may
 * be lower than before. All messages given to neap_receipt_attach() must have been freed; otherwise
 * close the tracker and create a new one instead. */
void neap_receipts_reset(struct neap_receipts *receipts, uint64_t applied);

/* Arranges for `seqno` to be marked as processed in `receipts` when `m` is freed. m->receipts must
 * not be set yet. */
static inline void neap_receipt_attach(
  struct neap_receipts *receipts, struct neap_msg *m, uint64_t seqno)
{
  NEAP_ASSERT(!m->receipts && !receipts->completion.closed);
  m->receipts = receipts;
  m->seqno = seqno;
  receipts->completion.outstanding++;
}

/* Marks `seqno` as processed. neap_receipt_release() calls this if seqnos are out of order, or if
 * no notification is queued for the tracker's layer yet. */
void neap_receipt_release_slow(struct neap_receipts *receipts, uint64_t seqno);

/* Marks `seqno` as processed although no message goes to the application, for example because the
 * layer consumed it. `seqno` must be after `applied` and satisfy neap_receipts_can_track(). */
static inline void neap_receipt_release(struct neap_receipts *receipts, uint64_t seqno)
{
  bool in_order = seqno == receipts->applied + 1 && receipts->applied == receipts->highest;
  /* Fast path: an event that reports `applied` to the layer is already queued. It will cover this
   * seqno too, so only the counters need updating. */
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

/* Creates a counter, starting at zero, for messages from `peer`. */
struct neap_byte_counter *neap_byte_counter_new(struct neap_layer *layer, struct neap_peer *peer);

/* Closes the counter. Its layer gets no further events, and the counter is freed once all messages
 * attached to it are freed. */
void neap_byte_counter_close(struct neap_byte_counter *counter);

/* Arranges for m->len to be counted when `m` is freed. `m` must not already have a counter. */
static inline void neap_byte_counter_attach(struct neap_byte_counter *counter, struct neap_msg *m)
{
  NEAP_ASSERT(!m->byte_counter && !counter->completion.closed);
  m->byte_counter = counter;
  counter->completion.outstanding++;
}

/* ---- Watches ---- */

/* A watch that notifies a layer when one message has been processed, for example so that it can
 * ack an RSVP request after delivery. */
struct neap_msg_watch {
  struct neap_completion completion;
  uint64_t tag, seqno; /* Opaque values, returned to the layer in NEAP_EVENT_MSG_CONSUMED. */
  struct neap_msg_watch *next; /* The next watch on the same message. */
};

/* Arranges for `layer` to get NEAP_EVENT_MSG_CONSUMED, with the sender of `m`, `tag` and
 * `seqno`, after `m` is freed. A message can have several watches. The core frees them. */
void neap_msg_watch(struct neap_layer *layer, struct neap_msg *m, uint64_t tag, uint64_t seqno);

/* Reports `m` as processed to the receipts, byte counter and message watches attached to it. Called
 * when the message is destroyed. */
void neap_msg_release_trackers(struct neap_msg *m);

#endif
