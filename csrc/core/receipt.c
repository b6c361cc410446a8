/* Receipts, byte counters and done markers; see receipt.h.
 *
 * Messages can be freed anywhere, including inside handlers, so releasing a tracker only queues it
 * and never calls its layer. A closed tracker is freed once no message, queue or running handler
 * refers to it. */

#include "core/receipt.h"

#include "base/seqno.h"
#include "core/layer.h"

#include <stdlib.h>

/* Initial size of the bitmap of receipts that were returned out of order. */
enum { BITS_MIN = 256 };

static void mover_init(
  struct neap_completion *mover, struct neap_layer *layer, struct neap_peer *peer, unsigned event)
{
  mover->layer = layer;
  mover->peer = peer;
  mover->event = (uint8_t)event;
  layer->stack->completions_out++;
}

static void mover_free(struct neap_stack *stack, struct neap_completion *mover)
{
  NEAP_ASSERT(stack->completions_out && !mover->queued);
  stack->completions_out--;
  if (mover->event == NEAP_EVENT_APPLIED) free(((struct neap_receipts *)(void *)mover)->bits);
  free(mover);
}

static void mover_queue(struct neap_stack *stack, struct neap_completion *mover)
{
  if (mover->queued) return;
  mover->queued = true;
  mover->next = NULL;
  if (stack->completions_last)
    stack->completions_last->next = mover;
  else
    stack->completions = mover;
  stack->completions_last = mover;
  neap_stack_ready(stack);
}

/* Returns true if no message, queue or running handler refers to the tracker. */
static bool unknown(const struct neap_completion *mover)
{
  return !mover->outstanding && !mover->queued && !mover->notifying;
}

/* Suppresses further notifications, and frees the tracker if it is unreferenced. */
static void mover_close(struct neap_completion *mover)
{
  NEAP_ASSERT(!mover->closed);
  mover->closed = true;
  if (unknown(mover)) mover_free(mover->layer->stack, mover);
}

/* Detaches the tracker from one message, and queues a notification if it has advanced. */
static inline void mover_back(struct neap_stack *stack, struct neap_completion *mover, bool moved)
{
  NEAP_ASSERT(mover->outstanding);
  mover->outstanding--;
  if (!mover->closed) {
    if (moved && !mover->queued) mover_queue(stack, mover);
  } else if (unknown(mover)) {
    mover_free(stack, mover);
  }
}

/* ---- Receipts ---- */

struct neap_receipts *neap_receipts_new(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t applied)
{
  struct neap_receipts *run = calloc(1, sizeof *run);
  NEAP_ASSERT(run);
  mover_init(&run->completion, layer, peer, NEAP_EVENT_APPLIED);
  run->start = run->applied = run->highest = applied;
  return run;
}

void neap_receipts_close(struct neap_receipts *run)
{
  mover_close(&run->completion);
}

void neap_receipts_reset(struct neap_receipts *run, uint64_t applied)
{
  NEAP_ASSERT(!run->completion.outstanding);
  run->start = run->applied = run->highest = applied;
  free(run->bits);
  run->bits = NULL;
  run->size = 0;
}

static void bits_grow(struct neap_receipts *run, uint64_t ahead)
{
  NEAP_ASSERT(ahead < NEAP_RECEIPTS_SPAN);
  uint32_t size = run->size ? run->size : BITS_MIN;
  while (size <= ahead) size *= 2;
  if (size == run->size) return;
  uint64_t *bits = calloc(size / 64, sizeof *bits);
  NEAP_ASSERT(bits);
  /* `highest` may already be the seqno that does not fit, so also stop at the old size. */
  for (uint64_t s = run->applied + 1; s - run->applied < run->size && s != run->highest + 1; s++) {
    uint64_t from = s & (run->size - 1), to = s & (size - 1);
    if (run->bits[from / 64] >> (from % 64) & 1) bits[to / 64] |= (uint64_t)1 << (to % 64);
  }
  free(run->bits);
  run->bits = bits;
  run->size = size;
}

/* Releases a seqno when there is a gap in the stream. Returns true if `applied` advanced. */
static bool mark_between(struct neap_receipts *run, uint64_t seqno)
{
  NEAP_ASSERT(neap_seqno_after(seqno, run->applied));
  if (neap_seqno_after(seqno, run->highest)) run->highest = seqno;
  if (seqno != run->applied + 1) {
    bits_grow(run, seqno - run->applied);
    uint64_t bit = seqno & (run->size - 1);
    run->bits[bit / 64] |= (uint64_t)1 << (bit % 64);
    return false;
  }
  run->applied = seqno;
  while (run->applied != run->highest) { /* Advance over seqnos released earlier. */
    uint64_t bit = (run->applied + 1) & (run->size - 1);
    if (!(run->bits[bit / 64] >> (bit % 64) & 1)) break;
    run->bits[bit / 64] &= ~((uint64_t)1 << (bit % 64));
    run->applied++;
  }
  return true;
}

/* Releases a seqno, which is usually the next one. Returns true if `applied` advanced. */
static inline bool mark(struct neap_receipts *run, uint64_t seqno)
{
  if (seqno != run->applied + 1 || run->applied != run->highest) return mark_between(run, seqno);
  run->applied = run->highest = seqno;
  return true;
}

void neap_receipt_mark(struct neap_receipts *run, uint64_t seqno)
{
  if (mark(run, seqno)) mover_queue(run->completion.layer->stack, &run->completion);
}

/* ---- Byte counters and done markers ---- */

struct neap_byte_counter *neap_byte_counter_new(struct neap_layer *layer, struct neap_peer *peer)
{
  struct neap_byte_counter *tally = calloc(1, sizeof *tally);
  NEAP_ASSERT(tally);
  mover_init(&tally->completion, layer, peer, NEAP_EVENT_BYTES_CONSUMED);
  return tally;
}

void neap_byte_counter_close(struct neap_byte_counter *tally)
{
  mover_close(&tally->completion);
}

void neap_done_attach(struct neap_layer *layer, struct neap_msg *m, uint64_t number, uint64_t seqno)
{
  struct neap_done *done = calloc(1, sizeof *done);
  NEAP_ASSERT(done);
  mover_init(&done->completion, layer, neap_peer_ref(m->from), NEAP_EVENT_MSG_CONSUMED);
  done->number = number;
  done->seqno = seqno;
  done->completion.outstanding = 1;
  done->next = m->done;
  m->done = done;
}

/* ---- Release and notification ---- */

void neap_receipts_release(struct neap_msg *m)
{
  struct neap_stack *stack = m->stack;
  if (m->receipts) {
    bool moved = !m->receipts->completion.closed && mark(m->receipts, m->seqno);
    if (moved && !(m->marks & NEAP_BACKGROUND)) stack->foreground = true;
    mover_back(stack, &m->receipts->completion, moved);
  }
  if (m->byte_counter) {
    m->byte_counter->bytes += m->len;
    mover_back(stack, &m->byte_counter->completion, true);
  }
  for (struct neap_done *done = m->done, *more; done; done = more) {
    more = done->next;
    stack->foreground = true;
    mover_back(stack, &done->completion, true);
  }
}

void neap_completions_notify(struct neap_stack *stack)
{
  struct neap_completion *mover;
  struct neap_event event = {0}; /* The struct is large, so it is zeroed only once. */
  while ((mover = stack->completions)) {
    stack->completions = mover->next;
    if (!stack->completions) stack->completions_last = NULL;
    mover->queued = false;
    struct neap_layer *layer = mover->layer;
    event.kind = mover->event;
    event.origin = layer;
    bool once = mover->event == NEAP_EVENT_MSG_CONSUMED;
    if (once) {
      const struct neap_done *done = (void *)mover;
      event.msg_consumed = (struct neap_msg_consumed_event){mover->peer, done->number, done->seqno};
    } else if (mover->event == NEAP_EVENT_APPLIED) {
      event.applied = (struct neap_applied_event){mover->peer, (void *)mover};
    } else {
      event.bytes_consumed = (struct neap_bytes_consumed_event){mover->peer, (void *)mover};
    }
    bool told = !mover->closed && layer->open;
    mover->notifying = true; /* Keeps the tracker alive if the handler closes it. */
    if (told && layer->class->event) layer->class->event(layer, &event, true);
    mover->notifying = false;
    if (once) neap_peer_unref(mover->peer);
    if (once || (mover->closed && unknown(mover))) mover_free(stack, mover);
  }
}
