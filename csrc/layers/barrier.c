/* barrier: pauses the delivery of application messages, for example during a state transfer.
 *
 *   open --close_barrier--> draining --drained--> closed --open_barrier--> open
 *
 * On close_barrier the layer starts to buffer incoming messages and sends a drain event up. The
 * application replies when it has processed all earlier messages, or, with suspend_delivery, as
 * soon as its running callbacks have returned. The layer then sends the reply, drained, back up.
 * It sends that event with an error if drain_timeout or max_close_time expires, and the layer that
 * closed the barrier must then open it. Opening delivers the buffered messages in order. Repeating
 * close_barrier restarts max_close_time, so an operation that makes progress can take any time.
 *
 * Only reliable messages are buffered. They do not count as processed, so their senders' windows
 * fill. Above max_buffered_bytes, the layer sends a HOLD event that stops all of this member's
 * multicast acks and stability votes.
 *
 * OOB unicasts, messages flagged SKIP_BARRIER and unicasts from the member named in close_barrier
 * always pass. The layer belongs above gms, so membership and stability traffic is not buffered.
 *
 * A state requester closes the barrier with unicasts_only. It buffers the multicasts itself, above
 * flow control, and has its own way to wait for the application.
 *
 * Multicasts that nakack redelivers for a state transfer are older than the other buffered messages
 * and are delivered first. A redelivered copy of a message that is still buffered is dropped.
 *
 * Views pass a closed barrier, because a state transfer must learn that its provider has left. So
 * do the events about unicast connections, since some unicasts pass too.
 *
 * Invariant: an open barrier buffers nothing.
 *
 * Source: BARRIER in JGroups, which drops messages and relies on retransmission instead. */

#include "core/layer.h"
#include "core/queue.h"

#include <stdio.h>

/* Per-sender state. */
struct peer {
  /* True if the closed barrier has buffered a new non-OOB multicast from this sender. */
  bool has_buffered;
  /* Seqno of the first new non-OOB multicast from this sender that the closed barrier buffered. */
  uint64_t first_seqno;
};

struct barrier {
  struct neap_layer layer;
  /* params */
  uint64_t max_close_time, drain_timeout, max_buffered_bytes;
  /* gauges */
  bool closed, drained;
  /* counters */
  uint64_t closes, drain_timeouts, forced_opens, delayed, passed, duplicates, backpressure_events;

  /* Id from the close_barrier event that closed the barrier. An open_barrier event is ignored
   * unless it has the same id. */
  uint64_t barrier_id;
  /* The peer whose unicasts pass even a closed barrier. Owned reference, or NULL. */
  struct neap_peer *exempt_peer;
  bool unicasts_only;      /* From the same event. */
  struct neap_queue queue; /* The messages and events that wait for the barrier to open. */
  /* True while more than max_buffered_bytes are buffered. This member's multicast acks and
   * stability votes then stop advancing, so senders block when their windows fill. */
  bool backpressure;
  struct neap_timer drain_timer, max_close_timer;
};

/* Id of the `hold` event with which a full barrier stops this member from acking multicasts. */
enum { BACKPRESSURE_HOLD = 1 };
/* Set in barrier_id if the application closed the barrier with the `close` operation. The id goes
 * up in drain and returns in drained, so it must differ from those that the layers above choose. */
#define MANUAL_CLOSE ((uint64_t)1 << 44)

#define AT(member) offsetof(struct barrier, member)
static const struct neap_attr barrier_attrs[] = {
  {NEAP_PARAM, "max_close_time", AT(max_close_time), "ns", NEAP_S(60), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time the barrier stays closed, pausing delivery, while the operation that "
           "closed it makes no progress. It is then reopened, and the operation is aborted. 0 "
           "means no limit. A change applies the next time it closes."},
  {NEAP_PARAM, "drain_timeout", AT(drain_timeout), "ns", NEAP_S(5), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Default time to wait for running message callbacks to return when the barrier "
           "closes; after that the close fails. 0 means no limit."},
  {NEAP_PARAM, "max_buffered_bytes", AT(max_buffered_bytes), "bytes", 8000000, 1000,
    (uint64_t)1 << 40, .live = NEAP_NOW,
    .doc = "Number of bytes of incoming messages that the closed barrier buffers before it "
           "applies backpressure to the senders. A state requester uses "
           "`state_transfer.max_buffered_bytes` instead."},
  {NEAP_GAUGE, "closed", AT(closed), "", .type = NEAP_BOOL,
    .doc = "True while the barrier is closed."},
  {NEAP_GAUGE, "drained", AT(drained), "", .type = NEAP_BOOL,
    .doc = "True if the barrier is closed and the application has processed all earlier "
           "messages."},
  {NEAP_GAUGE, "buffered_bytes", AT(queue.bytes), "bytes",
    .doc = "Size of the messages buffered until the barrier opens."},
  {NEAP_GAUGE, "buffered", AT(queue.messages), "messages",
    .doc = "Number of messages buffered until the barrier opens."},
  {NEAP_COUNTER, "closes", AT(closes), "times", .doc = "Number of times the barrier was closed."},
  {NEAP_COUNTER, "drain_timeouts", AT(drain_timeouts), "times",
    .doc = "Number of times closing the barrier failed because the application's message "
           "callbacks were still running when the timeout (by default `drain_timeout`) expired."},
  {NEAP_COUNTER, "forced_opens", AT(forced_opens), "times",
    .doc = "Number of times the barrier was reopened because it had been closed for longer than "
           "`max_close_time`."},
  {NEAP_COUNTER, "delayed", AT(delayed), "messages",
    .doc = "Number of messages that had to wait for the barrier to open."},
  {NEAP_COUNTER, "passed", AT(passed), "messages",
    .doc = "Number of messages allowed through the closed barrier because they are exempt, such "
           "as unreliable messages and OOB unicasts."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "messages",
    .doc = "Number of multicasts dropped because the closed barrier had already buffered a copy. "
           "Such duplicates occur when multicasts are delivered again for a state transfer."},
  {NEAP_COUNTER, "backpressure_events", AT(backpressure_events), "times",
    .doc = "Number of times the buffered messages exceeded `max_buffered_bytes`, so that "
           "backpressure was applied to the senders."},
  {NEAP_END},
};

/* ---- Buffering ---- */

static bool may_pass(const struct barrier *b, const struct neap_msg *m)
{
  if (!neap_msg_is_reliable(m) || m->flags & NEAP_SKIP_BARRIER) return true;
  return m->to ? neap_oob(m) || m->from == b->exempt_peer : b->unicasts_only;
}

static void set_backpressure(struct barrier *b, bool backpressure)
{
  if (b->backpressure == backpressure) return;
  b->backpressure = backpressure;
  b->backpressure_events += backpressure;
  struct neap_event event =
    backpressure ? NEAP_EVENT(hold, .hold_id = BACKPRESSURE_HOLD, .until_release = true)
                 : NEAP_EVENT(release, .hold_id = BACKPRESSURE_HOLD);
  neap_event_down(&b->layer, &event);
}

/* Returns true if the barrier already buffers another copy of the multicast `m`. That can happen
 * when nakack redelivers `m` for a state transfer. Non-OOB multicasts arrive in order, so comparing
 * with the first buffered seqno is enough. An OOB multicast requires a search. */
static bool is_buffered(const struct barrier *b, const struct neap_msg *m)
{
  const struct peer *p = neap_peer_state_find(&b->layer, m->from);
  if (!neap_oob(m)) return p && p->has_buffered && (int64_t)(m->seqno - p->first_seqno) >= 0;
  for (const struct neap_queue_item *item = b->queue.first; item; item = item->next) {
    if (item->is_ahead) continue;
    for (const struct neap_msg *other = item->batch.first; other; other = other->next)
      if (!other->to && other->from == m->from && other->seqno == m->seqno) return true;
  }
  return false;
}

/* Buffers a message, or drops it if it is a redelivered copy of a buffered message. Takes ownership
 * of m. */
static void buffer_message(struct barrier *b, struct neap_msg *m)
{
  bool is_redelivered = m->marks & NEAP_REPLAYED;
  struct peer *p =
    m->to || neap_oob(m) || is_redelivered ? NULL : neap_peer_state(&b->layer, m->from);
  if (is_redelivered && is_buffered(b, m)) {
    b->duplicates++;
    neap_msg_free(m);
    return;
  }
  if (p && !p->has_buffered) *p = (struct peer){true, m->seqno};
  b->delayed++;
  if (is_redelivered)
    neap_queue_push_ahead(&b->queue, m);
  else
    neap_queue_push(&b->queue, m);
}

/* Returns true if an event from below must stay behind the buffered multicasts. */
static bool follows_multicasts(const struct neap_event *event)
{
  if (event->kind != NEAP_EVENT_REPLAY_STATUS)
    return neap_event_describe(event->kind)->flags & NEAP_EVF_AFTER_MCASTS_UP;
  return event->replay_status.phase == NEAP_REPLAY_ENDED ||
         event->replay_status.phase == NEAP_REPLAY_CAUGHT_UP;
}

/* Queues the answer to an await_queued query behind the buffered messages. */
static void defer_answer(struct barrier *b, const struct neap_event *query)
{
  struct neap_event answer = *query;
  answer.answered = true;
  neap_queue_push_event(&b->queue, &answer);
}

/* ---- Closing and opening ---- */

static void send_close_result(struct barrier *b, int code)
{
  struct neap_event event = NEAP_EVENT(drained, .barrier_id = b->barrier_id, .code = code);
  neap_timer_stop(&b->drain_timer);
  if (!(b->barrier_id & MANUAL_CLOSE)) neap_event_up(&b->layer, &event);
}

static void close_barrier(struct barrier *b, const struct neap_close_barrier_event *close)
{
  uint64_t timeout = close->timeout ? close->timeout : b->drain_timeout;
  b->barrier_id = close->barrier_id;
  b->exempt_peer = neap_peer_ref(close->peer);
  b->closed = true;
  b->drained = false;
  b->unicasts_only = close->unicasts_only;
  b->closes++;
  if (b->max_close_time) neap_timer_start(&b->layer, &b->max_close_timer, b->max_close_time);
  if (b->unicasts_only) {
    send_close_result(b, 0);
    return;
  }
  if (timeout) neap_timer_start(&b->layer, &b->drain_timer, timeout);
  neap_event_up(&b->layer,
    &NEAP_EVENT(drain, .barrier_id = b->barrier_id, .suspend_delivery = close->suspend_delivery));
}

static void renew_barrier(struct barrier *b)
{
  if (b->max_close_time)
    neap_timer_start(&b->layer, &b->max_close_timer, b->max_close_time);
  else
    neap_timer_stop(&b->max_close_timer);
}

static void open_barrier(struct barrier *b)
{
  struct peer *p;
  neap_each_peer (&b->layer, p) *p = (struct peer){0};
  b->closed = b->drained = false;
  neap_timer_stop(&b->drain_timer);
  neap_timer_stop(&b->max_close_timer);
  neap_peer_unref(b->exempt_peer);
  b->exempt_peer = NULL;
  neap_queue_pass_all(&b->queue, &b->layer, neap_pass_up);
  neap_event_up(&b->layer, &NEAP_EVENT(resume_delivery));
  set_backpressure(b, false);
}

static void on_drain_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct barrier *b = (struct barrier *)layer;
  b->drain_timeouts++;
  send_close_result(b, NEAP_TIMEOUT);
}

static void on_max_close_time(struct neap_layer *layer, struct neap_timer *timer)
{
  struct barrier *b = (struct barrier *)layer;
  b->forced_opens++;
  if (b->barrier_id & MANUAL_CLOSE) {
    neap_warn(layer, NULL,
      "barrier was closed for longer than max_close_time (%llu ms); reopened automatically",
      (unsigned long long)(b->max_close_time / NEAP_MS(1)));
    open_barrier(b);
  } else {
    /* Report the timeout, but leave the barrier closed. The layer that closed it will abort its
     * state transfer and then open it. */
    send_close_result(b, NEAP_TIMEOUT);
  }
}

/* ---- Handlers ---- */

static int barrier_open(struct neap_layer *layer, struct neap_error *err)
{
  struct barrier *b = (struct barrier *)layer;
  neap_timer_init(layer, &b->drain_timer, on_drain_timeout);
  neap_timer_init(layer, &b->max_close_timer, on_max_close_time);
  return 0;
}

static void barrier_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct barrier *b = (struct barrier *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!b->closed) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (may_pass(b, m)) {
      b->passed++;
      neap_batch_push(&out, m);
    } else {
      buffer_message(b, m);
    }
  }
  neap_pass_up(layer, &out);
  if (b->queue.bytes > b->max_buffered_bytes && !b->unicasts_only) set_backpressure(b, true);
}

static enum neap_verdict barrier_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct barrier *b = (struct barrier *)layer;
  switch (event->kind) {
  case NEAP_EVENT_CLOSE_BARRIER:
    if (up) return NEAP_PASS;
    if (!b->closed)
      close_barrier(b, &event->close_barrier);
    else if (event->close_barrier.barrier_id == b->barrier_id)
      renew_barrier(b);
    else
      event->close_barrier.code = NEAP_REFUSED;
    return NEAP_ANSWER;
  case NEAP_EVENT_OPEN_BARRIER:
    if (b->closed && event->open_barrier.barrier_id == b->barrier_id) open_barrier(b);
    return NEAP_STOP;
  case NEAP_EVENT_DRAINED:
    if (up || !b->closed || event->drained.barrier_id != b->barrier_id) return NEAP_PASS;
    if (event->drained.code >= 0) b->drained = true;
    send_close_result(b, event->drained.code);
    return NEAP_STOP;
  case NEAP_EVENT_AWAIT_QUEUED:
    if (up || !b->queue.first) return NEAP_PASS;
    defer_answer(b, event);
    return NEAP_STOP;
  default:
    if (up && follows_multicasts(event) && neap_queue_defer(&b->queue, event)) return NEAP_STOP;
    return NEAP_PASS;
  }
}

static void barrier_removing(struct neap_layer *layer)
{
  struct barrier *b = (struct barrier *)layer;
  if (!b->closed) return;
  /* The error makes the layer that closed the barrier abort its transfer before the buffered
   * messages reach it. */
  send_close_result(b, NEAP_REFUSED);
  open_barrier(b);
}

static void barrier_close(struct neap_layer *layer)
{
  struct barrier *b = (struct barrier *)layer;
  neap_queue_clear(&b->queue);
  neap_peer_unref(b->exempt_peer);
}

static void barrier_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  *(struct peer *)state = (struct peer){0};
}

/* ---- Invariants ---- */

static void barrier_check(const struct neap_layer *layer)
{
  const struct barrier *b = (const struct barrier *)layer;
  neap_queue_check(&b->queue);
  NEAP_ASSERT(b->closed || (!b->queue.first && !b->exempt_peer && !b->drained && !b->backpressure));
}

/* ---- Operations ---- */

static int op_close(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct barrier *b = (struct barrier *)layer;
  if (b->closed) {
    snprintf(result->error, sizeof result->error, "barrier is already closed");
    return NEAP_REFUSED;
  }
  close_barrier(b, &(struct neap_close_barrier_event){.barrier_id = MANUAL_CLOSE | b->closes});
  return 0;
}

static int op_open(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct barrier *b = (struct barrier *)layer;
  if (b->closed && !(b->barrier_id & MANUAL_CLOSE)) {
    snprintf(result->error, sizeof result->error,
      "barrier was closed by a layer, such as state_transfer, and only that layer can open it");
    return NEAP_REFUSED;
  }
  neap_result_uint(result, NULL, b->queue.messages);
  if (b->closed) open_barrier(b);
  return 0;
}

static const struct neap_op barrier_ops[] = {
  {"close", "Holds incoming messages until `open` is called or max_close_time expires.", op_close},
  {"open", "Releases the messages held by `close` and returns their number.", op_open},
  {0},
};

const struct neap_class neap_barrier = {
  .name = "barrier",
  .doc = "Buffers incoming application messages while closed and delivers them when reopened.",
  .requires = "mcast_reliable ucast_reliable view",
  /* A view would overtake the buffered multicasts of the previous one, and state_transfer looks for
   * the barrier below itself. */
  .conflicts = "sync state",
  .provides = "barrier",
  .size = sizeof(struct barrier),
  .peer_size = sizeof(struct peer),
  .peer_gone = barrier_peer_gone,
  .attrs = barrier_attrs,
  .ops = barrier_ops,
  .open = barrier_open,
  .up = barrier_up,
  .event = barrier_event,
  .removing = barrier_removing,
  .close = barrier_close,
  .check = barrier_check,
};
