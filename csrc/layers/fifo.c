/* FIFO ordering of multicasts, without retransmission.
 *
 * This is a small but complete layer, meant to be read before writing one. The same layer in Lua is
 * lua/neap/layer/builtin/fifo_lua.lua. It has no JGroups counterpart; for reliable delivery use
 * nakack.
 *
 * The sender assigns consecutive seqnos. The receiver buffers out-of-order messages per sender and
 * delivers them when the gap is filled:
 *
 *     next_seqno is 4; 7, 5 and 4 arrive:   [4][5][ ][7]   4 and 5 are delivered, 7 is buffered
 *
 * A gap is skipped when the gap timer expires, or when a message arrives that is `window` or more
 * ahead of it. A member that joins late skips the messages before its first one in the same way.
 *
 * Invariants: the next expected message is never left in the buffer, and the gap timer is running
 * whenever a message is buffered. */

#include "core/layer.h"
#include "schema/protocols.h"

/* Buffer slots per sender, which take 2 kB. This is also the upper limit of `window`. */
enum { MAX_WINDOW = 256 };

/* Defines neap_fifo_hdr_put() and neap_fifo_hdr_get() for the first header of neap_fifo_headers.
 * That table is in schema/headers.def, and the fields are in schema/protocols.h. */
NEAP_HEADER_ACCESSORS(neap_fifo_hdr, 0);

/* Receive state for one sender. The engine allocates it, zeroed, on first use. */
struct peer {
  uint64_t next_seqno;                /* The next seqno to deliver. */
  struct neap_msg *slots[MAX_WINDOW]; /* Buffered messages at seqno % MAX_WINDOW; owned. */
};

/* One instance of the layer. The engine zeroes it and sets the parameters before `open`. */
struct fifo {
  struct neap_layer layer;           /* Must be first: handlers cast it to struct fifo. */
  uint64_t window, gap_timeout;      /* Parameters. */
  uint64_t buffered, skipped, stale; /* Metrics. */
  uint64_t send_seqno;               /* Seqno of the next outgoing multicast. */
  struct neap_timer gap_timer;       /* Shared by all senders. */
};

/* Each attribute has a kind, name, field and unit; a parameter also has a default, min and max. */
#define AT(member) offsetof(struct fifo, member)
static const struct neap_attr fifo_attrs[] = {
  {NEAP_PARAM, "window", AT(window), "messages", 64, 1, MAX_WINDOW, .live = NEAP_NOW,
    .doc = "A missing message is skipped when a message arrives that is at least this many "
           "seqnos ahead of it. Lowering the value does not discard buffered messages."},
  {NEAP_PARAM, "gap_timeout", AT(gap_timeout), "ns", NEAP_MS(50), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Time to wait for a missing message before skipping it. A change applies the next "
           "time the timer starts."},
  {NEAP_GAUGE, "buffered", AT(buffered), "messages",
    .doc = "Number of out-of-order messages waiting for an earlier, missing message."},
  {NEAP_COUNTER, "skipped", AT(skipped), "messages",
    .doc = "Number of missing messages that were skipped."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Number of messages dropped because they were duplicates or had already been skipped."},
  {NEAP_END},
};

/* Moves the sender's next message to `out`. Returns false if it is missing. */
static bool deliver_next(struct fifo *f, struct peer *p, struct neap_batch *out)
{
  struct neap_msg *m = p->slots[p->next_seqno % MAX_WINDOW];
  if (!m) return false;
  p->slots[p->next_seqno++ % MAX_WINDOW] = NULL;
  f->buffered--;
  neap_batch_push(out, m);
  return true;
}

/* Moves the sender's buffered messages to `out`, in order, up to the next gap. */
static void deliver_in_order(struct fifo *f, struct peer *p, struct neap_batch *out)
{
  while (deliver_next(f, p, out)) continue;
}

/* Buffers a message, or drops it if it is a duplicate. Takes ownership of `m`. */
static void buffer_message(struct fifo *f, struct peer *p, struct neap_msg *m, uint64_t seqno)
{
  struct neap_msg **slot = &p->slots[seqno % MAX_WINDOW];
  if (*slot) {
    f->stale++;
    neap_msg_free(m);
    return;
  }
  *slot = m;
  f->buffered++;
}

/* Skips the missing messages before `seqno` and moves the buffered ones to `out`. */
static void skip_to(struct fifo *f, struct peer *p, uint64_t seqno, struct neap_batch *out)
{
  for (unsigned i = 0; i < MAX_WINDOW && p->next_seqno != seqno; i++) {
    if (deliver_next(f, p, out)) continue;
    p->next_seqno++;
    f->skipped++;
  }
  /* If the loop did not reach `seqno`, it has emptied the buffer, so jump straight there. */
  f->skipped += seqno - p->next_seqno;
  p->next_seqno = seqno;
}

/* Stops waiting for missing messages when gap_timeout expires. For each sender, skips the first gap
 * and delivers the buffered messages up to the next gap. */
static void on_gap_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fifo *f = NEAP_CONTAINER_OF(timer, struct fifo, gap_timer);
  struct neap_batch out = {0};

  struct peer *p;
  neap_each_peer (layer, p) {
    unsigned gap = 0;
    while (gap < MAX_WINDOW && !p->slots[(p->next_seqno + gap) % MAX_WINDOW]) gap++;
    if (gap == MAX_WINDOW) continue; /* Nothing is buffered for this sender. */
    skip_to(f, p, p->next_seqno + gap, &out);
    deliver_in_order(f, p, &out);
  }
  neap_pass_up(layer, &out);
  if (f->buffered) neap_timer_start(layer, &f->gap_timer, f->gap_timeout);
}

static int fifo_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fifo *f = (struct fifo *)layer;
  neap_timer_init(layer, &f->gap_timer, on_gap_timer);
  return 0;
}

/* Adds a seqno to each outgoing multicast. Unicasts, which have a destination, pass unchanged. */
static void fifo_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fifo *f = (struct fifo *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to) *neap_fifo_hdr_put(m, layer) = (struct neap_fifo_hdr){.seq = f->send_seqno++};
  neap_pass_down(layer, batch);
}

/* Passes each sender's multicasts up in seqno order, buffering those that arrive early. Like every
 * handler, it owns the messages in `batch` and must pass, store or free each one. */
static void fifo_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fifo *f = (struct fifo *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;

  while ((m = neap_batch_pop(batch))) {
    struct peer *p = neap_peer_state(layer, m->from); /* Also works for non-members. */
    const struct neap_fifo_hdr *hdr = neap_fifo_hdr_get(m, layer);

    if (!hdr) {
      neap_batch_push(&out, m); /* A message without a fifo header passes through. */
    } else if (hdr->seq < p->next_seqno) {
      f->stale++;
      neap_msg_free(m);
    } else {
      if (hdr->seq - p->next_seqno >= f->window) skip_to(f, p, hdr->seq - f->window + 1, &out);
      buffer_message(f, p, m, hdr->seq);
      deliver_in_order(f, p, &out);
    }
  }
  neap_pass_up(layer, &out);
  if (f->buffered && !f->gap_timer.armed) neap_timer_start(layer, &f->gap_timer, f->gap_timeout);
}

/* Frees a sender's buffered messages when the engine discards the peer or closes the layer. */
static void fifo_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct fifo *f = (struct fifo *)layer;
  struct peer *p = state;
  for (unsigned i = 0; i < MAX_WINDOW; i++) {
    if (!p->slots[i]) continue;
    f->buffered--;
    neap_msg_free(p->slots[i]);
  }
}

/* Asserts the invariants. In tests, the engine calls this each time it has run the stack. */
static void fifo_check(const struct neap_layer *layer)
{
  const struct fifo *f = (const struct fifo *)layer;
  uint64_t buffered = 0;
  const struct peer *p;
  neap_each_peer (layer, p) {
    NEAP_ASSERT(!p->slots[p->next_seqno % MAX_WINDOW]);
    for (unsigned i = 0; i < MAX_WINDOW; i++) buffered += p->slots[i] != NULL;
  }
  NEAP_ASSERT(buffered == f->buffered);
  NEAP_ASSERT(!buffered || f->gap_timer.armed);
}

/* The layer's definition. `requires` names the properties that lower layers must supply, `provides`
 * those that this layer adds, and `breaks` those that it removes. They are checked when a stack is
 * built. JGroups does not know the fifo header, so this layer breaks "jgroups5" (wire compatibility
 * with JGroups 5). It buffers each sender separately and ignores views, so it also breaks total
 * order and virtual synchrony. */
const struct neap_class neap_fifo = {
  .name = "fifo",
  .doc = "Delivers each sender's multicasts in FIFO order, without retransmission.",
  .requires = "multicast",
  .provides = "mcast_fifo",
  .breaks = "jgroups5 total sync",
  .size = sizeof(struct fifo),
  .peer_size = sizeof(struct peer),
  .peer_gone = fifo_peer_gone,
  .headers = neap_fifo_headers,
  .attrs = fifo_attrs,
  .open = fifo_open,
  .down = fifo_down,
  .up = fifo_up,
  .check = fifo_check,
};
