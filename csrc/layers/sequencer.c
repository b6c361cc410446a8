/* sequencer: total order. All members deliver multicasts in the same order.
 *
 * Each sender multicasts its own messages. The first member of the view, the sequencer, multicasts
 * the order in which they have reached it, once per turn. An ORDER message is a list of runs, each
 * naming a sender and a number of its next multicasts. A member delivers a multicast when it has
 * arrived and is next in that order, so each sender's multicasts stay in FIFO order.
 *
 *     bob          ann (sequencer)         cho
 *      |-- b1 b2 ------->|<---------- c1 ---|
 *      |<-- ORDER (bob 2) (cho 1) --------->|      all deliver b1 b2 c1
 *      |<--------------- a1 --------------->|      all deliver a1
 *
 * The sequencer's own multicasts need no ORDER. All members receive them in the same sequence as
 * its ORDER messages, and that is their place in the order.
 *
 * Failover needs no protocol of its own. The flush layer below gives all members that stay together
 * the same multicasts and ORDER messages before the next view. At the end of a view, they follow
 * those ORDER messages, skip the multicasts that no survivor has, and then deliver the unordered
 * ones sorted by sender. A member that crashed or was cut off may have seen a different ending;
 * this is called agreed delivery, as opposed to safe delivery.
 *
 * A member that leaves takes no part in the next flush, which could miss its last ORDER messages.
 * It therefore stops ordering, and holds the disconnect back until the others have acked those.
 *
 * Waiting multicasts count against their senders' windows and credits, which bounds the queues.
 *
 * Two kinds of multicast are exempt from the order, and no run counts them. An unreliable one is
 * passed up at once. One of an optional layer waits only for its sender's earlier multicasts.
 *
 * Invariant: the next multicast in the order is never left in a queue.
 *
 * Source: Birman, Schiper and Stephenson, "Lightweight Causal and Atomic Group Multicast" (1991).
 * SEQUENCER in JGroups instead relays every message through the coordinator. Here, retransmission,
 * flow control and RSVP stay with the real sender. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "schema/protocols.h"

enum {
  RUN_SIZE = 4, /* Encoded size of a run. */
  /* The runs of one ORDER message, chosen so that it fits in an Ethernet frame. */
  MAX_RUNS = 256,
  EXEMPT_FLAGS = NEAP_NO_RELIABILITY | NEAP_FROM_OPTIONAL,
};

/* A leaving sequencer asks for acks at doubling intervals. A member that takes longer than the
 * limit counts as cut off. Both times are guesses. */
#define FIRST_LEAVE_POLL NEAP_MS(1)
#define LEAVE_LIMIT NEAP_S(1)

NEAP_HEADER_ACCESSORS(neap_sequencer_ext_hdr, 0);

struct run {
  uint16_t rank, count;
};

/* The multicasts of one member of the view. Those of the sequencer include its ORDER messages. */
struct sender {
  struct neap_batch queue; /* Owned; arrived, but not delivered. */
  uint64_t late;           /* The messages of any kind that have arrived while `is_cut`. */
  uint64_t arrived;
  uint64_t announced; /* At the sequencer: how many of them its ORDER messages cover. */
};

struct sequencer {
  struct neap_layer layer;
  /* Metrics, documented in sequencer_attrs. */
  uint64_t waiting, orders_sent, skipped, unordered_at_view_end, malformed;

  struct neap_view *view; /* Owned; NULL before the first view and after the end of each. */
  struct sender *senders; /* Owned; indexed by rank. */
  uint32_t order_count;   /* The ORDER messages that have not been read to their end. */
  uint32_t order_offset;  /* The bytes that were read of the first ORDER message. */
  struct run run;         /* The rest of the run that was read last. */

  bool is_blocked;               /* A flush is running. */
  bool is_cut;                   /* This member departs, and has acked nothing that arrives now. */
  struct run new_runs[MAX_RUNS]; /* At the sequencer: the content of its next ORDER message. */
  unsigned new_run_count;
  uint64_t orders_under_way; /* Its ORDER messages that have not come back to it. */
  uint64_t order_seqno;      /* The seqno of the last one that has. */

  bool is_leaving;
  uint64_t left_at;
  struct neap_timer leave_timer; /* Runs while the disconnect is held back. */
};

#define AT(member) offsetof(struct sequencer, member)
static const struct neap_attr sequencer_attrs[] = {
  {NEAP_GAUGE, "waiting", AT(waiting), "messages",
    .doc = "Number of multicasts that have arrived and wait for their turn."},
  {NEAP_COUNTER, "orders_sent", AT(orders_sent), "messages",
    .doc = "Number of ORDER messages that this member has sent as the sequencer."},
  {NEAP_COUNTER, "skipped", AT(skipped), "messages",
    .doc = "Number of ordered multicasts that no surviving member had at the end of their view."},
  {NEAP_COUNTER, "unordered_at_view_end", AT(unordered_at_view_end), "messages",
    .doc = "Number of multicasts delivered at the end of a view without an ORDER message."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of messages dropped because they were invalid or from outside the view."},
  {NEAP_END},
};

/* ---- Ordering, at the sequencer ---- */

static bool is_ordering(const struct sequencer *q)
{
  return !q->is_blocked && !q->is_leaving && q->view && q->view->members[0]->self;
}

static void send_order(struct sequencer *q)
{
  uint8_t bytes[MAX_RUNS * RUN_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  if (!q->new_run_count) return;
  for (unsigned i = 0; i < q->new_run_count; i++) {
    neap_write_u16(&w, q->new_runs[i].rank);
    neap_write_u16(&w, q->new_runs[i].count);
  }
  q->new_run_count = 0;
  /* Flow control must not delay ORDER: the credits may be tied up in multicasts that await it. */
  struct neap_msg *m = neap_msg_new_internal(&q->layer, NULL, NEAP_NO_FC);
  neap_msg_init_body(m, bytes, (uint32_t)(w.at - bytes));
  *neap_sequencer_ext_hdr_put(m, &q->layer) =
    (struct neap_sequencer_ext_hdr){.type = NEAP_SEQUENCER_ORDER};
  neap_pass_down_msg(&q->layer, m);
  q->orders_sent++;
  q->orders_under_way++;
}

/* Appends the new multicasts of a sender to the next ORDER message. */
static void assign_order(struct sequencer *q, int rank)
{
  struct sender *s = &q->senders[rank];
  while (s->announced < s->arrived) {
    struct run *run = q->new_run_count ? &q->new_runs[q->new_run_count - 1] : NULL;
    if (!run || run->rank != rank || run->count == UINT16_MAX) {
      if (q->new_run_count == MAX_RUNS) send_order(q);
      run = &q->new_runs[q->new_run_count++];
      *run = (struct run){.rank = (uint16_t)rank};
    }
    uint16_t count =
      (uint16_t)neap_min(s->arrived - s->announced, (uint64_t)UINT16_MAX - run->count);
    run->count += count;
    s->announced += count;
  }
}

/* ---- Delivery ---- */

/* Moves up to `max` messages from the front of `batch` to `to` in one step. Stops at one that is
 * exempt or has this layer's header. Returns their number. */
static uint32_t move_plain(
  struct sequencer *q, struct neap_batch *batch, uint32_t max, struct neap_batch *to)
{
  struct neap_msg *last = NULL;
  uint32_t count = 0, bytes = 0;
  for (struct neap_msg *m = batch->first; m && count < max; last = m, m = m->next) {
    if (m->present & q->layer.hdr_mask || m->flags & EXEMPT_FLAGS) break;
    count++;
    bytes += m->len;
  }
  if (last) neap_batch_move_first(batch, last, count, bytes, to);
  return count;
}

static bool is_order(const struct sequencer *q, const struct neap_msg *m)
{
  const struct neap_sequencer_ext_hdr *hdr = neap_sequencer_ext_hdr_get(m, &q->layer);
  return hdr && hdr->type != NEAP_SEQUENCER_NO_LOOPBACK;
}

/* Passes up the next multicasts of a sender, up to `max` or to an ORDER. Returns their number.
 * Exempt ones count toward neither. */
static uint32_t deliver(struct sequencer *q, struct sender *s, uint32_t max)
{
  struct neap_batch out = {0};
  uint32_t count = 0;
  for (;;) {
    count += move_plain(q, &s->queue, max - count, &out);
    if (s->queue.first && s->queue.first->flags & EXEMPT_FLAGS) {
      neap_batch_push(&out, neap_batch_pop(&s->queue));
      q->waiting--;
      continue;
    }
    if (count >= max || !s->queue.first || is_order(q, s->queue.first)) break;
    struct neap_msg *m = neap_batch_pop(&s->queue);
    count++;
    if (m->from->self)
      neap_msg_free(m); /* NO_LOOPBACK */
    else
      neap_batch_push(&out, m);
  }
  q->waiting -= count;
  neap_pass_up(&q->layer, &out);
  return count;
}

static struct run read_run(const struct neap_msg *order, uint32_t offset)
{
  struct neap_reader r = neap_reader_of(order->body + offset, RUN_SIZE);
  uint16_t rank = neap_read_u16(&r);
  return (struct run){rank, neap_read_u16(&r)};
}

/* Moves the next run to q->run, after delivering the sequencer's multicasts that precede it.
 * Returns false if there is none. */
static bool next_run(struct sequencer *q)
{
  struct neap_batch *orders = &q->senders[0].queue;
  deliver(q, &q->senders[0], UINT32_MAX);
  if (!orders->first) return false;
  q->run = read_run(orders->first, q->order_offset);
  q->order_offset += RUN_SIZE;
  if (q->order_offset == orders->first->len) {
    neap_msg_free(neap_batch_pop(orders));
    q->order_count--;
    q->order_offset = 0;
  }
  return true;
}

/* Delivers multicasts in order, up to the first that is missing. */
static void follow_order(struct sequencer *q)
{
  do {
    uint32_t delivered = deliver(q, &q->senders[q->run.rank], q->run.count);
    q->run.count -= (uint16_t)delivered;
  } while (!q->run.count && next_run(q));
}

static void close_view(struct sequencer *q)
{
  for (uint32_t i = 0; q->view && i < q->view->count; i++) neap_batch_free(&q->senders[i].queue);
  free(q->senders);
  neap_view_unref(q->view);
  q->senders = NULL;
  q->view = NULL;
  q->run = (struct run){0};
  q->waiting = q->order_count = q->order_offset = 0;
}

/* Delivers all remaining multicasts. The result depends only on the set of messages received. */
static void end_view(struct sequencer *q)
{
  if (!q->view) return;
  while (q->run.count) {
    q->skipped += q->run.count;
    q->run.count = 0;
    follow_order(q);
  }
  q->unordered_at_view_end += q->waiting;
  for (uint32_t i = 0; i < q->view->count; i++) deliver(q, &q->senders[i], UINT32_MAX);
  close_view(q);
}

/* ---- Leaving ---- */

/* Tests whether another member may lack an ORDER message of this member. */
static bool awaits_acks(struct sequencer *q)
{
  struct neap_event query = NEAP_EVENT(get_send_status);
  neap_ask_down(&q->layer, &query);
  const struct neap_member_list *laggards = query.get_send_status.laggards;
  bool is_awaited = q->orders_under_way;
  for (uint32_t i = 0; laggards && i < laggards->count; i++) {
    const struct neap_member_info *laggard = &laggards->entries[i];
    if (!laggard->peer->self && neap_seqno_after(q->order_seqno, laggard->seqno)) is_awaited = true;
  }
  neap_event_release(&query);
  return is_awaited;
}

static void release_disconnect(struct sequencer *q)
{
  neap_timer_stop(&q->leave_timer);
  neap_event_down(&q->layer, &NEAP_EVENT(disconnect));
}

static void on_leave_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct sequencer *q = (struct sequencer *)layer;
  uint64_t waited = neap_now(layer) - q->left_at;
  if (waited >= LEAVE_LIMIT || !awaits_acks(q)) {
    release_disconnect(q);
    return;
  }
  neap_event_down(layer, &NEAP_EVENT(request_acks));
  neap_timer_start(
    layer, timer, neap_min(neap_max(waited, FIRST_LEAVE_POLL), LEAVE_LIMIT - waited));
}

static enum neap_verdict on_disconnect(struct sequencer *q)
{
  send_order(q);
  q->is_leaving = true;
  q->left_at = neap_now(&q->layer);
  if (!q->view || !q->view->members[0]->self || !awaits_acks(q)) return NEAP_PASS;
  neap_timer_start(&q->layer, &q->leave_timer, 0);
  return NEAP_STOP;
}

/* ---- Handlers ---- */

static bool is_valid_order(const struct sequencer *q, const struct neap_msg *m)
{
  if (m->from != q->view->members[0] || !m->len || m->len % RUN_SIZE) return false;
  for (uint32_t offset = 0; offset < m->len; offset += RUN_SIZE) {
    uint16_t rank = read_run(m, offset).rank;
    if (!rank || rank >= q->view->count) return false;
  }
  return true;
}

/* Takes ownership of `m`. `rank` is that of its sender, or negative. */
static void receive_exempt(struct sequencer *q, int rank, struct neap_msg *m)
{
  if (m->flags & NEAP_NO_RELIABILITY || rank < 0 || !q->senders[rank].queue.first) {
    neap_pass_up_msg(&q->layer, m);
    return;
  }
  neap_batch_push(&q->senders[rank].queue, m);
  q->waiting++;
}

static void sequencer_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct sequencer *q = (struct sequencer *)layer;
  struct neap_msg *m;
  if (!batch->first || batch->first->to) {
    neap_pass_up(layer, batch);
    return;
  }
  int rank = neap_rank(q->view, batch->first->from);
  if (rank >= 0) {
    if (q->is_cut) q->senders[rank].late += batch->count;
    uint32_t count = move_plain(q, batch, batch->count, &q->senders[rank].queue);
    q->senders[rank].arrived += count;
    q->waiting += count;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_sequencer_ext_hdr *hdr = neap_sequencer_ext_hdr_get(m, layer);
    if (m->flags & EXEMPT_FLAGS && !hdr) {
      receive_exempt(q, rank, m);
    } else if (rank < 0 || m->flags & EXEMPT_FLAGS ||
               (is_order(q, m) && (hdr->type != NEAP_SEQUENCER_ORDER || !is_valid_order(q, m)))) {
      q->malformed++;
      neap_drop_msg(layer, m);
    } else if (is_order(q, m)) {
      neap_batch_push(&q->senders[0].queue, m);
      q->order_count++;
      if (m->from->self) {
        q->orders_under_way--;
        q->order_seqno = m->seqno;
      }
    } else {
      neap_batch_push(&q->senders[rank].queue, m);
      q->senders[rank].arrived++;
      q->waiting++;
    }
  }
  if (rank < 0) return;
  if (rank && is_ordering(q)) assign_order(q, rank);
  follow_order(q);
}

/* A sender must count all of its multicasts, so each one has to come back to this layer. */
static void sequencer_down(struct neap_layer *layer, struct neap_batch *batch)
{
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to) continue;
    neap_sequencer_ext_hdr_remove(m, layer); /* The message may be a clone of a received one. */
    if (!(m->marks & NEAP_NO_LOOPBACK) || m->flags & EXEMPT_FLAGS) continue;
    m->marks &= (uint16_t)~NEAP_NO_LOOPBACK;
    *neap_sequencer_ext_hdr_put(m, layer) =
      (struct neap_sequencer_ext_hdr){.type = NEAP_SEQUENCER_NO_LOOPBACK};
  }
  neap_pass_down(layer, batch);
}

static void sequencer_end_turn(struct neap_layer *layer)
{
  struct sequencer *q = (struct sequencer *)layer;
  send_order(q);
  q->is_cut = neap_is_departing(layer);
}

/* Counts the messages that a departing member still has to pass up. */
static uint64_t count_held(const struct sequencer *q)
{
  uint64_t held = 0;
  for (uint32_t i = 0; q->view && i < q->view->count; i++) {
    const struct sender *s = &q->senders[i];
    const struct neap_msg *m = s->queue.first;
    for (uint64_t at = s->late; at < s->queue.count; at++, m = m->next)
      held += neap_msg_may_be_data(m) && !is_order(q, m);
  }
  return held;
}

/* Returns when the data last arrived for which this member's own multicasts wait, or 0. Their ORDER
 * follows the sequencer's own multicasts. */
static uint64_t order_progress_at(const struct sequencer *q)
{
  int rank = neap_rank(q->view, neap_self(&q->layer));
  if (rank < 0 || !q->senders[rank].queue.first) return 0;
  return q->view->members[q->run.count ? q->run.rank : 0]->mcast_progress.received_at;
}

static enum neap_verdict sequencer_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct sequencer *q = (struct sequencer *)layer;
  if (event->kind == NEAP_EVENT_GET_AWAITED && !up) {
    event->get_awaited.progress_at = neap_max(event->get_awaited.progress_at, order_progress_at(q));
    event->get_awaited.held += count_held(q);
  }
  if (!up) return event->kind == NEAP_EVENT_DISCONNECT ? on_disconnect(q) : NEAP_PASS;
  if (event->kind == NEAP_EVENT_BLOCK) {
    /* This is the last chance to multicast in the view that the runs refer to. */
    send_order(q);
    q->is_blocked = true;
  } else if (event->kind == NEAP_EVENT_END_OF_VIEW) {
    end_view(q);
    /* The flush has distributed the ORDER messages, and may be about to remove this layer. */
    if (q->leave_timer.armed) release_disconnect(q);
  } else if (event->kind == NEAP_EVENT_VIEW) {
    end_view(q);
    q->is_cut = false; /* The flush now passes up what it has stored for this view. */
    q->view = neap_view_ref(layer->view);
    q->senders = neap_calloc(q->view->count, sizeof *q->senders);
  } else if (event->kind == NEAP_EVENT_UNBLOCK) {
    q->is_blocked = false;
  }
  return NEAP_PASS;
}

static int sequencer_open(struct neap_layer *layer, struct neap_error *err)
{
  struct sequencer *q = (struct sequencer *)layer;
  q->is_blocked = true;
  neap_timer_init(layer, &q->leave_timer, on_leave_timer);
  return 0;
}

static void sequencer_close(struct neap_layer *layer)
{
  close_view((struct sequencer *)layer);
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct sequencer *q = (struct sequencer *)layer;
  neap_result_record(result, NULL);
  if (q->view) neap_result_peer(result, "sequencer", q->view->members[0]);
  neap_result_bool(result, "blocked", q->is_blocked);
  neap_result_uint(result, "waiting", q->waiting);
  if (q->run.count) neap_result_peer(result, "waiting_for", q->view->members[q->run.rank]);
  return 0;
}

static const struct neap_op sequencer_ops[] = {
  {"status",
    "Describes the state of the order: sequencer (a member name), blocked (a flush is running), "
    "waiting (multicasts that wait for their turn) and waiting_for (the sender of the next "
    "multicast, if that is ordered but has not arrived).",
    op_status},
  {0},
};

static void sequencer_check(const struct neap_layer *layer)
{
  const struct sequencer *q = (const struct sequencer *)layer;
  uint64_t waiting = 0;
  for (uint32_t i = 0; q->view && i < q->view->count; i++) {
    waiting += q->senders[i].queue.count;
    NEAP_ASSERT(!i || !is_ordering(q) || q->senders[i].announced == q->senders[i].arrived);
  }
  NEAP_ASSERT(waiting == q->waiting + q->order_count && !q->new_run_count);
  NEAP_ASSERT(!q->view || !q->senders[q->run.count ? q->run.rank : 0].queue.first);
}

const struct neap_class neap_sequencer = {
  .name = "sequencer",
  .doc = "Delivers multicasts in the same order at all members.",
  .requires = "sync mcast_reliable mcast_fifo",
  /* A state from a lower layer would not correspond to a position in the order. */
  .conflicts = "total state filter",
  .provides = "total",
  .breaks = "jgroups5",
  .size = sizeof(struct sequencer),
  .headers = neap_sequencer_headers,
  .attrs = sequencer_attrs,
  .ops = sequencer_ops,
  .readonly = "status",
  .open = sequencer_open,
  .down = sequencer_down,
  .up = sequencer_up,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = sequencer_event,
  .end_turn = sequencer_end_turn,
  .close = sequencer_close,
  .check = sequencer_check,
};
