/* barrier: application messages wait below while somebody above needs stillness.
 *
 *   open      everything rises
 *   CLOSE     what rises from now on is held; what rose before is with the application: DRAIN goes
 *             up behind it, and comes back as DRAINED when callbacks are done with it.  Who only
 *             wants them to be between two messages has the application's backlog wait, too, until
 *             THAW: then a backlog, however long, costs no more than the callbacks at work
 *   closed    said to who asked; or, after `drain_timeout`, that it could not be
 *   OPEN      what was held rises, in order; `max_close_time` opens by itself
 *
 * Held are messages that a reliable layer numbered, so they are not applied and not reported: their
 * senders' windows fill, and beyond `max_buffered_bytes` nothing at all is reported.  It stands above the
 * membership: views, stability and their like pass.  So do unicasts that may overtake, what is
 * flagged to skip barriers, and the unicasts of the one member that the closer names.
 *
 * What rises again for a state comes before what is held, for it had risen; except what is held
 * itself: once is enough.
 *
 * Deviations from the reference: it holds, where that one drops and lets the last be sent again.
 *
 * Invariant: nothing is held while it is open; `held` counts the bytes of what is held. */

#include "core/layer.h"

#include <stdio.h>

/* One member. */
struct place {
  bool seen;      /* some of its regular multicasts are held */
  uint64_t first; /* the first of them */
};

struct barrier {
  struct neap_layer layer;
  /* params */
  uint64_t max_close_time, drain_timeout, max_buffered_bytes;
  /* gauges */
  bool closed, drained;
  uint64_t buffered_bytes, buffered;
  /* counters */
  uint64_t closes, drain_timeouts, forced_opens, delayed, passed, duplicates, backpressure_events;

  uint64_t number;         /* of who closed it */
  struct neap_peer *hole;  /* counted: its unicasts pass */
  struct neap_batch again; /* what rises again; it goes first */
  struct neap_batch waiting;
  bool stored; /* closed by hand: it will be said that all has come again, behind it */
  bool ended;  /* and that nothing comes again any more, however it was closed */
  bool full;
  bool frozen; /* the application gets nothing, until this opens */
  struct neap_timer drain, limit;
};

/* Numbers of holds and of closings by hand, apart from those of other layers. */
#define PUSH ((uint64_t)1 << 43)
#define BY_HAND ((uint64_t)1 << 44)

#define AT(member) offsetof(struct barrier, member)
static const struct neap_attr barrier_attrs[] = {
  {NEAP_PARAM, "max_close_time", AT(max_close_time), "ns", NEAP_S(60), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time the barrier stays closed. It is then reopened, and the operation that "
           "closed it is aborted. 0 means no limit. A change applies the next time it closes."},
  {NEAP_PARAM, "drain_timeout", AT(drain_timeout), "ns", NEAP_S(5), 0, NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Default time to wait for running message callbacks to return when the barrier "
           "closes; after that the close fails. 0 means no limit."},
  {NEAP_PARAM, "max_buffered_bytes", AT(max_buffered_bytes), "bytes", 8000000, 1000,
    (uint64_t)1 << 40, .live = NEAP_NOW,
    .doc = "Bytes that the closed barrier buffers before it applies backpressure to the senders."},
  {NEAP_GAUGE, "closed", AT(closed), "", .type = NEAP_BOOL,
    .doc = "True while the barrier is closed."},
  {NEAP_GAUGE, "drained", AT(drained), "", .type = NEAP_BOOL,
    .doc = "True if the barrier is closed and the application has processed all earlier "
           "messages."},
  {NEAP_GAUGE, "buffered_bytes", AT(buffered_bytes), "bytes",
    .doc = "Size of the messages buffered until the barrier opens."},
  {NEAP_GAUGE, "buffered", AT(buffered), "messages",
    .doc = "Messages buffered until the barrier opens."},
  {NEAP_COUNTER, "closes", AT(closes), "times", .doc = "Times the barrier was closed."},
  {NEAP_COUNTER, "drain_timeouts", AT(drain_timeouts), "times",
    .doc = "Times message callbacks were still running when the drain timeout expired."},
  {NEAP_COUNTER, "forced_opens", AT(forced_opens), "times",
    .doc = "Times the barrier stayed closed for longer than max_close_time."},
  {NEAP_COUNTER, "delayed", AT(delayed), "messages",
    .doc = "Messages that had to wait for the barrier to open."},
  {NEAP_COUNTER, "passed", AT(passed), "messages",
    .doc = "Messages that were allowed through the closed barrier."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "messages",
    .doc = "Messages replayed for a state transfer and dropped because they were already "
           "buffered."},
  {NEAP_COUNTER, "backpressure_events", AT(backpressure_events), "times",
    .doc = "Times the buffer reached max_buffered_bytes."},
  {NEAP_END},
};

/* ---- what is held ---- */

static bool may_pass(const struct barrier *b, const struct neap_msg *m)
{
  if (!m->receipts || m->flags & NEAP_SKIP_BARRIER) return true;
  return m->to && (neap_oob(m) || m->from == b->hole);
}

static void push_back(struct barrier *b, bool full)
{
  if (b->full == full) return;
  b->full = full;
  b->backpressure_events += full;
  struct neap_event event =
    full ? NEAP_EVENT(hold, .hold_id = PUSH) : NEAP_EVENT(release, .hold_id = PUSH);
  neap_event_down(&b->layer, &event);
}

/* Regular ones are in order, and some of any sender may have overtaken before it was closed. */
static bool is_held(const struct barrier *b, const struct neap_msg *m)
{
  const struct place *p = neap_peer_state_find(&b->layer, m->from);
  if (!neap_oob(m)) return p && p->seen && (int64_t)(m->seqno - p->first) >= 0;
  const struct neap_msg *held = b->waiting.first;
  while (held && (held->to || held->from != m->from || held->seqno != m->seqno)) held = held->next;
  return held != NULL;
}

static void hold(struct barrier *b, struct neap_msg *m)
{
  bool again = m->marks & NEAP_REPLAYED;
  struct place *p = m->to || neap_oob(m) || again ? NULL : neap_peer_state(&b->layer, m->from);
  if (again && is_held(b, m)) {
    b->duplicates++;
    neap_msg_free(m);
    return;
  }
  if (p && !p->seen) *p = (struct place){true, m->seqno};
  b->buffered_bytes += m->len;
  b->buffered++;
  b->delayed++;
  neap_batch_push(again ? &b->again : &b->waiting, m);
}

/* ---- closing and opening ---- */

static void say(struct barrier *b, int code)
{
  struct neap_event event = NEAP_EVENT(barrier_closed, .barrier_id = b->number, .code = code);
  neap_timer_stop(&b->drain);
  if (!(b->number & BY_HAND)) neap_event_up(&b->layer, &event);
}

static void shut(struct barrier *b, const struct neap_close_barrier_event *close)
{
  uint64_t time = close->timeout ? close->timeout : b->drain_timeout;
  b->number = close->barrier_id;
  b->hole = neap_peer_ref(close->peer);
  b->frozen = close->suspend_delivery;
  b->closed = true;
  b->drained = false;
  b->closes++;
  if (time) neap_timer_start(&b->layer, &b->drain, time);
  if (b->max_close_time) neap_timer_start(&b->layer, &b->limit, b->max_close_time);
  neap_event_up(
    &b->layer, &NEAP_EVENT(drain, .barrier_id = b->number, .suspend_delivery = b->frozen));
}

static void unlock(struct barrier *b)
{
  struct neap_batch waiting = b->waiting, again = b->again;
  struct place *p;
  neap_each_peer (&b->layer, p) *p = (struct place){0};
  b->waiting = b->again = (struct neap_batch){0};
  b->buffered_bytes = b->buffered = 0;
  b->closed = b->drained = false;
  neap_timer_stop(&b->drain);
  neap_timer_stop(&b->limit);
  neap_peer_unref(b->hole);
  b->hole = NULL;
  neap_pass_up(&b->layer, &again);
  neap_pass_up(&b->layer, &waiting);
  if (b->stored) neap_event_up(&b->layer, &NEAP_EVENT(replay_caught_up));
  if (b->ended) neap_event_up(&b->layer, &NEAP_EVENT(replay_end));
  b->stored = b->ended = false;
  if (b->frozen) {
    struct neap_event event = NEAP_EVENT(resume_delivery);
    b->frozen = false;
    neap_event_up(&b->layer, &event);
  }
  push_back(b, false);
}

static void drain_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct barrier *b = (struct barrier *)layer;
  (void)timer;
  b->drain_timeouts++;
  say(b, NEAP_TIMEOUT);
}

static void limit_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct barrier *b = (struct barrier *)layer;
  (void)timer;
  b->forced_opens++;
  if (b->number & BY_HAND) {
    neap_warn(layer, NULL, "nobody opened it in time: it is open now");
    unlock(b);
  } else {
    say(b, NEAP_TIMEOUT); /* First it undoes what nobody above may see; then it opens. */
  }
}

/* ---- life ---- */

static int barrier_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct barrier *b = (struct barrier *)layer;
  (void)trail;
  neap_timer_init(layer, &b->drain, drain_fire);
  neap_timer_init(layer, &b->limit, limit_fire);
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
      hold(b, m);
    }
  }
  neap_pass_up(layer, &out);
  if (b->buffered_bytes > b->max_buffered_bytes) push_back(b, true);
}

static enum neap_verdict barrier_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct barrier *b = (struct barrier *)layer;
  switch (event->kind) {
  case NEAP_EVENT_CLOSE_BARRIER:
    if (up) return NEAP_PASS;
    if (b->closed) {
      event->close_barrier.code = NEAP_REFUSED;
      return NEAP_ANSWER;
    }
    shut(b, &event->close_barrier);
    return NEAP_ANSWER;
  case NEAP_EVENT_OPEN_BARRIER:
    if (b->closed && event->open_barrier.barrier_id == b->number) unlock(b);
    return NEAP_STOP;
  case NEAP_EVENT_DRAINED:
    if (!b->closed || event->drained.barrier_id != b->number) return NEAP_PASS;
    if (event->drained.code >= 0) b->drained = true;
    say(b, event->drained.code);
    return NEAP_STOP;
  case NEAP_EVENT_ABORT_DIGEST:
    b->stored = false;
    return NEAP_PASS;
  case NEAP_EVENT_REPLAY_CAUGHT_UP:
    if (!b->closed || !(b->number & BY_HAND) || event->replay_caught_up.code < 0) return NEAP_PASS;
    b->stored = true; /* What rises again has to come first, and waits here. */
    return NEAP_STOP;
  case NEAP_EVENT_REPLAY_END:
    if (!b->closed) return NEAP_PASS;
    b->ended = true;
    return NEAP_STOP;
  default: /* Not ours. */
    return NEAP_PASS;
  }
}

static void barrier_close(struct neap_layer *layer)
{
  struct barrier *b = (struct barrier *)layer;
  neap_timer_stop(&b->drain);
  neap_timer_stop(&b->limit);
  neap_batch_free(&b->waiting);
  neap_batch_free(&b->again);
  neap_peer_unref(b->hole);
}

static void barrier_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  (void)layer;
  (void)peer;
  *(struct place *)state = (struct place){0};
}

/* ---- check ---- */

static void barrier_check(const struct neap_layer *layer)
{
  const struct barrier *b = (const struct barrier *)layer;
  uint64_t held = 0;
  for (const struct neap_msg *m = b->waiting.first; m; m = m->next) held += m->len;
  for (const struct neap_msg *m = b->again.first; m; m = m->next) held += m->len;
  NEAP_ASSERT(held == b->buffered_bytes && b->buffered == b->waiting.count + b->again.count);
  NEAP_ASSERT(b->closed || (!b->buffered && !b->hole && !b->drained && !b->full && !b->frozen));
  NEAP_ASSERT(b->closed || (!b->stored && !b->ended));
}

/* ---- operations ---- */

static int op_close(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct barrier *b = (struct barrier *)layer;
  (void)argument;
  if (b->closed) {
    snprintf(result->error, sizeof result->error, "barrier is already closed");
    return NEAP_REFUSED;
  }
  shut(b, &(struct neap_close_barrier_event){.barrier_id = BY_HAND | b->closes});
  return 0;
}

static int op_open(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct barrier *b = (struct barrier *)layer;
  (void)argument;
  neap_result_uint(result, NULL, b->buffered);
  if (b->closed) unlock(b);
  return 0;
}

static const struct neap_op barrier_ops[] = {
  {"close", "Holds incoming messages until `open` is called or max_close_time expires.", op_close},
  {"open", "Releases the held messages and returns their number.", op_open},
  {0},
};

const struct neap_class neap_barrier = {
  .name = "barrier",
  .doc = "Application messages wait, in order and unharmed, while it is closed.",
  .requires = "mcast_reliable ucast_reliable view",
  .size = sizeof(struct barrier),
  .peer_size = sizeof(struct place),
  .peer_gone = barrier_peer_gone,
  .attrs = barrier_attrs,
  .ops = barrier_ops,
  .open = barrier_open,
  .up = barrier_up,
  .event = barrier_event,
  .close = barrier_close,
  .check = barrier_check,
};
