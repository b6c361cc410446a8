/* Trackers (receipts, byte counters and watches) tell a layer when the messages that it passed up
 * have been processed and freed; see receipt.h.
 *
 * A message can be freed anywhere, even inside a layer's handler. Freeing it therefore only queues
 * a notification and never calls the layer directly. A closed tracker is freed once no message,
 * queue or running handler refers to it. */

#include "core/receipt.h"

#include "base/alloc.h"
#include "base/seqno.h"
#include "core/layer.h"

/* Initial size, in bits, of the bitmap of seqnos that were processed out of order. */
enum { BITS_MIN = 256 };

static void tracker_init(
  struct neap_completion *tracker, struct neap_layer *layer, struct neap_peer *peer, unsigned event)
{
  tracker->layer = layer;
  tracker->peer = peer;
  tracker->event = (uint8_t)event;
  layer->trackers++;
  layer->stack->pools.completions_in_use++;
}

static void tracker_free(struct neap_stack *stack, struct neap_completion *tracker)
{
  NEAP_ASSERT(stack->pools.completions_in_use && !tracker->queued);
  stack->pools.completions_in_use--;
  tracker->layer->trackers--;
  if (tracker->event == NEAP_EVENT_APPLIED) free(((struct neap_receipts *)(void *)tracker)->bits);
  free(tracker);
}

static void tracker_enqueue(struct neap_stack *stack, struct neap_completion *tracker)
{
  if (tracker->queued) return;
  tracker->queued = true;
  tracker->next = NULL;
  if (stack->completions_last)
    stack->completions_last->next = tracker;
  else
    stack->completions = tracker;
  stack->completions_last = tracker;
  neap_stack_ready(stack);
}

/* Returns true if no message, queue or running handler refers to the tracker. */
static bool unreferenced(const struct neap_completion *tracker)
{
  return !tracker->outstanding && !tracker->queued && !tracker->notifying;
}

/* Suppresses further notifications, and frees the tracker if it is unreferenced. */
static void tracker_close(struct neap_completion *tracker)
{
  NEAP_ASSERT(!tracker->closed);
  tracker->closed = true;
  if (unreferenced(tracker)) tracker_free(tracker->layer->stack, tracker);
}

/* Decrements the tracker's count of outstanding messages after one was freed. If `advanced` is
 * true, queues a progress notification for the tracker's layer. A closed tracker sends none,
 * and is freed once nothing refers to it. */
static inline void tracker_detach(
  struct neap_stack *stack, struct neap_completion *tracker, bool advanced)
{
  NEAP_ASSERT(tracker->outstanding);
  tracker->outstanding--;
  if (!tracker->closed) {
    if (advanced && !tracker->queued) tracker_enqueue(stack, tracker);
    return;
  }
  stack->abandoned_receipts -= tracker->abandoned;
  if (unreferenced(tracker)) tracker_free(stack, tracker);
}

/* ---- Receipts ---- */

struct neap_receipts *neap_receipts_new(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t applied)
{
  struct neap_receipts *receipts = neap_calloc(1, sizeof *receipts);
  tracker_init(&receipts->completion, layer, peer, NEAP_EVENT_APPLIED);
  receipts->start = receipts->applied = receipts->highest = applied;
  receipts->advanced_at = neap_now(layer);
  return receipts;
}

void neap_receipts_close(struct neap_receipts *receipts)
{
  tracker_close(&receipts->completion);
}

void neap_receipts_abandon(struct neap_receipts *receipts)
{
  receipts->completion.abandoned = true;
  receipts->completion.layer->stack->abandoned_receipts += receipts->completion.outstanding;
  tracker_close(&receipts->completion);
}

void neap_receipts_reset(struct neap_receipts *receipts, uint64_t applied)
{
  NEAP_ASSERT(!receipts->completion.outstanding);
  receipts->start = receipts->applied = receipts->highest = applied;
  free(receipts->bits);
  receipts->bits = NULL;
  receipts->size = 0;
}

static void bits_grow(struct neap_receipts *receipts, uint64_t ahead)
{
  NEAP_ASSERT(ahead < NEAP_RECEIPTS_SPAN);
  uint32_t size = receipts->size ? receipts->size : BITS_MIN;
  while (size <= ahead) size *= 2;
  if (size == receipts->size) return;
  uint64_t *bits = neap_calloc(size / 64, sizeof *bits);
  /* Copy the marks of the seqnos processed out of order to the new bitmap. Stop at the highest such
   * seqno or at the end of the old bitmap, whichever comes first. */
  for (uint64_t s = receipts->applied + 1;
    s - receipts->applied < receipts->size && s != receipts->highest + 1; s++) {
    uint64_t from = s & (receipts->size - 1), to = s & (size - 1);
    if (receipts->bits[from / 64] >> (from % 64) & 1) bits[to / 64] |= (uint64_t)1 << (to % 64);
  }
  free(receipts->bits);
  receipts->bits = bits;
  receipts->size = size;
}

/* Records `seqno` as processed when messages finish out of order. A seqno that follows a gap is
 * remembered in the bitmap. Returns true if the highest contiguously processed seqno
 * (receipts->applied) advanced. */
static bool mark_with_gap(struct neap_receipts *receipts, uint64_t seqno)
{
  NEAP_ASSERT(neap_seqno_after(seqno, receipts->applied));
  if (neap_seqno_after(seqno, receipts->highest)) receipts->highest = seqno;
  if (seqno != receipts->applied + 1) {
    bits_grow(receipts, seqno - receipts->applied);
    uint64_t bit = seqno & (receipts->size - 1);
    receipts->bits[bit / 64] |= (uint64_t)1 << (bit % 64);
    return false;
  }
  receipts->applied = seqno;
  while (receipts->applied != receipts->highest) {
    /* Advance over the seqnos that were already processed out of order. */
    uint64_t bit = (receipts->applied + 1) & (receipts->size - 1);
    if (!(receipts->bits[bit / 64] >> (bit % 64) & 1)) break;
    receipts->bits[bit / 64] &= ~((uint64_t)1 << (bit % 64));
    receipts->applied++;
  }
  return true;
}

/* Records that the application has processed `seqno`. Returns true if the highest contiguously
 * processed seqno (receipts->applied) advanced. */
static inline bool mark(struct neap_receipts *receipts, uint64_t seqno)
{
  if (seqno != receipts->applied + 1 || receipts->applied != receipts->highest)
    return mark_with_gap(receipts, seqno);
  receipts->applied = receipts->highest = seqno;
  return true;
}

void neap_receipt_release_slow(struct neap_receipts *receipts, uint64_t seqno)
{
  if (mark(receipts, seqno))
    tracker_enqueue(receipts->completion.layer->stack, &receipts->completion);
}

/* ---- Byte counters and watches ---- */

struct neap_byte_counter *neap_byte_counter_new(struct neap_layer *layer, struct neap_peer *peer)
{
  struct neap_byte_counter *counter = neap_calloc(1, sizeof *counter);
  tracker_init(&counter->completion, layer, peer, NEAP_EVENT_BYTES_CONSUMED);
  return counter;
}

void neap_byte_counter_close(struct neap_byte_counter *counter)
{
  tracker_close(&counter->completion);
}

static inline void count_bytes(struct neap_msg *m)
{
  if (!m->byte_counter) return;
  m->byte_counter->bytes += m->counted;
  tracker_detach(m->stack, &m->byte_counter->completion, true);
  m->byte_counter = NULL;
}

void neap_byte_counter_detach(struct neap_msg *m)
{
  for (; m; m = m->origin) count_bytes(m);
}

void neap_msg_watch(struct neap_layer *layer, struct neap_msg *m, uint64_t tag, uint64_t seqno)
{
  struct neap_msg_watch *watch = neap_calloc(1, sizeof *watch);
  tracker_init(&watch->completion, layer, neap_peer_ref(m->from), NEAP_EVENT_MSG_CONSUMED);
  watch->tag = tag;
  watch->seqno = seqno;
  watch->completion.outstanding = 1;
  watch->next = m->watches;
  m->watches = watch;
}

void neap_msg_mark_failed(struct neap_msg *m)
{
  for (struct neap_msg_watch *watch = m->watches; watch; watch = watch->next)
    watch->has_failed = true;
  for (struct neap_msg *origin = m->origin; origin; origin = origin->next)
    neap_msg_mark_failed(origin);
}

/* ---- Release and notification ---- */

static inline void release_receipt(struct neap_msg *m)
{
  if (!m->receipts) return;
  bool advanced = !m->receipts->completion.closed && mark(m->receipts, m->seqno);
  if (advanced && !(m->marks & NEAP_BACKGROUND)) m->stack->foreground = true;
  tracker_detach(m->stack, &m->receipts->completion, advanced);
}

void neap_msg_report_processed(struct neap_msg *m)
{
  release_receipt(m);
  m->receipts = NULL;
  count_bytes(m);
  for (struct neap_msg *origin = m->origin; origin; origin = origin->next)
    neap_msg_report_processed(origin);
}

void neap_msg_release_trackers(struct neap_msg *m)
{
  struct neap_stack *stack = m->stack;
  release_receipt(m);
  count_bytes(m);
  for (struct neap_msg_watch *watch = m->watches, *next; watch; watch = next) {
    next = watch->next;
    stack->foreground = true;
    tracker_detach(stack, &watch->completion, true);
  }
}

void neap_completions_notify(struct neap_stack *stack)
{
  struct neap_completion *tracker;
  /* Reused for all notifications, because zeroing this large struct each time is slow. */
  struct neap_event event = {0};
  while ((tracker = stack->completions)) {
    stack->completions = tracker->next;
    if (!stack->completions) stack->completions_last = NULL;
    tracker->queued = false;
    struct neap_layer *layer = tracker->layer;
    event.kind = tracker->event;
    event.origin = layer;
    bool one_shot = tracker->event == NEAP_EVENT_MSG_CONSUMED;
    if (one_shot) {
      const struct neap_msg_watch *watch = (void *)tracker;
      event.msg_consumed = (struct neap_msg_consumed_event){
        tracker->peer, watch->tag, watch->seqno, watch->has_failed};
    } else if (tracker->event == NEAP_EVENT_APPLIED) {
      event.applied = (struct neap_applied_event){tracker->peer, (void *)tracker};
      ((struct neap_receipts *)tracker)->advanced_at = neap_now(layer);
    } else {
      event.bytes_consumed = (struct neap_bytes_consumed_event){tracker->peer, (void *)tracker};
    }
    bool wanted = !tracker->closed && layer->open;
    tracker->notifying = true; /* Keeps the tracker alive if the handler closes it. */
    if (wanted && layer->class->event) layer->class->event(layer, &event, true);
    tracker->notifying = false;
    if (one_shot) neap_peer_unref(tracker->peer);
    if (one_shot || (tracker->closed && unreferenced(tracker))) tracker_free(stack, tracker);
  }
}
