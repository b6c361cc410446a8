/* frag: messages larger than a packet travel in pieces.
 *
 *   down   one body of 150 kB   ->  [0 of 3][1 of 3][2 of 3]   slices of the same slab, each a
 *                                                              message for the layers below
 *   up     [0 of 3] 1 [1 of 3] .. [2 of 3]  ->  the whole, in the place of the piece that came last
 *
 * Only piece 0 carries the headers of the layers above.  What is not a plain body is encoded whole
 * and sent as the bytes that it became.  Pieces are freed with the message that was made of them,
 * so whoever counts on their being done with (receipts, credits) waits for the whole; its body is
 * one copy, since it has to be in one place.
 *
 * A tagged message is in the buffer when all its pieces are: STORED and SENT, which come for each,
 * go on once, as those of piece 0.
 *
 * Wire format: FRAG2's.  Needs order below only for one thing: a Neap member's next message says
 * that the one before will never be complete (its connection was reset), which frees it.
 *
 * Invariant: pieces are listed from last to first; what is complete has risen. */

#include <stdio.h>
#include <stdlib.h>

#include "base/seqno.h"
#include "core/layer.h"
#include "schema/protocols.h"
#include "wire/packet.h"

/* 256 bytes a piece: a message of 16 MB is then 65 536 of them, which windows have places for. */
enum { FRAG_PIECE_LEAST = 256, FRAG_PIECES_MAX = 1 << 16 };

/* A message of which not everything has come. */
struct partial {
  struct neap_link age; /* in frag.ages, or frag.spare */
  struct partial *next; /* of the same peer */
  struct peer *peer;
  uint64_t id, bytes;
  uint32_t count, have;      /* pieces in all, and here */
  uint32_t stored, complete; /* pieces that were told of: in a buffer, with everything before */
  uint8_t kind;              /* multicast, out-of-band, unreliable, again: a stream's have one */
  bool tagged, told;         /* STORED came for a piece; went on for the whole */
  bool risen;                /* what is left is to tell of it */
  struct neap_msg *last;     /* pieces that came, the highest index first */
  struct neap_msg *zero;     /* of these, the one with index 0 */
  struct neap_msg *head;     /* tagged: a copy of piece 0, to tell of it */
  uint64_t seqno;            /* of piece 0 */
  int code;                  /* as its event says */
};

struct peer {
  struct partial *first;
  struct neap_peer *who; /* held while there are any */
  uint64_t left;         /* since when it is in no view; 0: it is in one, or was in none yet */
};

struct frag {
  struct neap_layer layer;
  uint64_t frag_size, max_message, max_partials, max_partial_bytes, partial_timeout; /* params */
  uint64_t effective_frag_size, partials, partial_bytes;                             /* gauges */
  uint64_t fragmented, frags_sent, frags_received, reassembled, serialized;          /* counters */
  uint64_t duplicates, abandoned, malformed;
  uint64_t quiet_until;         /* a loss was told of: the next one not before */
  uint64_t next_id, below;      /* below: the largest body that the layers there take */
  struct partial *room;         /* max_partials of them */
  uint64_t begun;               /* of these, the first so many were ever used */
  struct neap_link ages, spare; /* in use, the oldest first; free again */
  struct neap_timer departed;
};

NEAP_HEADER_ACCESSORS(neap_frag_hdr, 0);

/* ---- partials.c ---- */

/* The message that this piece belongs to, made if need be; NULL when they do not agree. */
struct partial *frag_partial_of(
  struct frag *f, const struct neap_msg *m, const struct neap_frag_hdr *head);
/* A Neap member sends one message after the other: an older one of the stream never goes on. */
void frag_pass_over(struct frag *f, struct partial *begun, const struct neap_msg *m);
void frag_pieces_free(struct frag *f, struct partial *t);
void frag_partial_free(struct frag *f, struct partial *t);
void frag_abandon(struct frag *f, struct partial *t);
/* The oldest goes, because of the attribute `bound`. */
void frag_evict(struct frag *f, const char *bound);
/* A view went by: multicasts of those that left end, their unicasts may go on. */
void frag_view(struct frag *f);
/* A connection from this member begins: what is incomplete of one before will never be whole, and
 * would hold back its credits. */
void frag_begun(struct frag *f, struct neap_peer *peer);
/* Nothing rises again any more. */
void frag_replay_end(struct frag *f);
neap_timer_fn frag_departed;

static const struct neap_header frag_headers[] = {
  NEAP_HEADER_DEF("frag", NEAP_P_FRAG, 52, neap_frag_hdr, "one piece of a message"),
  {0},
};
#define AT(member) offsetof(struct frag, member)
static const struct neap_attr frag_attrs[] = {
  {NEAP_PARAM, "frag_size", AT(frag_size), "bytes", 60000, FRAG_PIECE_LEAST, 1 << 20,
    .live = NEAP_NOW,
    .doc = "Payloads larger than this are fragmented. Lower layers may impose a smaller size; "
           "see effective_frag_size. A change applies to subsequent sends."},
  {NEAP_PARAM, "max_message", AT(max_message), "bytes", 16u << 20, 1, 1u << 30, .live = NEAP_NOW,
    .doc = "Maximum payload size. A larger send fails with a 'too big' error."},
  {NEAP_PARAM, "max_partials", AT(max_partials), "messages", 1024, 1, 65536,
    .doc = "Maximum number of partially reassembled messages. Beyond it, the oldest is "
           "discarded."},
  {NEAP_PARAM, "max_partial_bytes", AT(max_partial_bytes), "bytes", 256u << 20, 1, UINT32_MAX,
    .live = NEAP_NOW,
    .doc = "Maximum total size of partially reassembled messages. Beyond it, the oldest is "
           "discarded."},
  {NEAP_PARAM, "partial_timeout", AT(partial_timeout), "ns", NEAP_S(240), 0, NEAP_S(86400),
    .live = NEAP_TICK,
    .doc = "Time to keep a partially reassembled unicast after its sender leaves the view, in "
           "case the rest still arrives. 0 discards it at the view change."},
  {NEAP_GAUGE, "effective_frag_size", AT(effective_frag_size), "bytes",
    .doc = "Fragment size in use: frag_size, limited to what the lower layers accept."},
  {NEAP_GAUGE, "partials", AT(partials), "messages",
    .doc = "Messages currently being reassembled."},
  {NEAP_GAUGE, "partial_bytes", AT(partial_bytes), "bytes",
    .doc = "Size of the fragments waiting for reassembly."},
  {NEAP_COUNTER, "fragmented", AT(fragmented), "messages",
    .doc = "Outgoing messages that were fragmented."},
  {NEAP_COUNTER, "frags_sent", AT(frags_sent), "fragments", .doc = "Fragments sent."},
  {NEAP_COUNTER, "frags_received", AT(frags_received), "fragments", .doc = "Fragments received."},
  {NEAP_COUNTER, "reassembled", AT(reassembled), "messages",
    .doc = "Messages reassembled from fragments."},
  {NEAP_COUNTER, "serialized", AT(serialized), "messages",
    .doc = "Messages serialized whole before fragmentation because they were not a plain byte "
           "payload."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "fragments", .doc = "Duplicate fragments dropped."},
  {NEAP_COUNTER, "abandoned", AT(abandoned), "messages",
    .doc = "Partially reassembled messages discarded because the sender left or started a newer "
           "message, a limit was reached, or the first fragments were sent before this member "
           "joined."},
  {NEAP_COUNTER, "malformed", AT(malformed), "fragments",
    .doc = "Invalid or inconsistent fragments dropped."},
  {NEAP_END},
};

/* ---- down ---- */

/* The pieces of `len` bytes at `at`; each takes its part of what the message took at the gate. */
static void cut(struct frag *f, struct neap_msg *m, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, bool encoded, struct neap_batch *out)
{
  uint32_t size = (uint32_t)f->effective_frag_size, charge = m->charge;
  uint32_t count = (len + size - 1) / size;
  struct neap_frag_hdr head = {
    .id = ++f->next_id, .count = count, .encoded = encoded, .type = m->type};
  NEAP_ASSERT(count <= FRAG_PIECES_MAX);
  for (; head.index < count; head.index++) {
    bool last = head.index + 1 == count;
    struct neap_msg *piece = head.index ? neap_msg_new(m->stack) : neap_msg_clone(m);
    if (head.index) {
      neap_msg_set_to(piece, m->to);
      piece->flags = m->flags;
      piece->marks = m->marks;
    }
    uint32_t part = last ? len - head.index * size : size;
    neap_msg_set_slice(piece, slab, at + (size_t)head.index * size, part);
    piece->charge = last || charge < part ? charge : part;
    charge -= piece->charge;
    piece->charges = last ? m->charges : 0;
    *neap_frag_hdr_put(piece, &f->layer) = head;
    neap_batch_push(out, piece);
  }
  f->fragmented++;
  f->frags_sent += count;
  neap_msg_free(m);
}

/* What is not a plain body goes as the bytes that it would be on the wire. */
static void encode(struct frag *f, struct neap_msg *m, struct neap_batch *out)
{
  const struct neap_registry *registry = &m->stack->registry;
  struct neap_slab *slab = neap_slab_new(neap_world_of(&f->layer), neap_packet_size(registry, m));
  struct neap_writer w = {slab->at, slab->at + slab->size, false};
  neap_packet_write_message(&w, registry, m, NULL, NULL, 0);
  NEAP_ASSERT(!w.full); /* neap_packet_size is never below. */
  slab->used = (uint32_t)(w.at - slab->at);
  f->serialized++;
  cut(f, m, slab, slab->at, slab->used, true, out);
  neap_slab_free(neap_world_of(&f->layer), slab);
}

static void frag_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct frag *f = (struct frag *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m = batch->bytes > f->effective_frag_size ? batch->first : NULL;
  while (m && m->len <= f->effective_frag_size) m = m->next;
  if (!m) { /* Nothing in it is longer. */
    neap_pass_down(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (m->len <= f->effective_frag_size)
      neap_batch_push(&out, m);
    else if (m->type == NEAP_TYPE_BYTES ||
             (m->type == NEAP_TYPE_NIO && !(m->marks & NEAP_DIRECT_BODY)))
      cut(f, m, m->slab, m->body, m->len, false, &out);
    else
      encode(f, m, &out);
  }
  neap_pass_down(layer, &out);
}

/* ---- up ---- */

/* Keeps a piece in its place; false if it is there already. */
static bool insert(struct frag *f, struct partial *t, struct neap_msg *m, uint32_t index)
{
  struct neap_msg **at = &t->last;
  while (*at && neap_frag_hdr_get(*at, &f->layer)->index > index) at = &(*at)->next;
  if (t->risen || (*at && neap_frag_hdr_get(*at, &f->layer)->index == index)) return false;
  m->next = *at;
  *at = m;
  if (!index) t->zero = m;
  t->have++;
  t->bytes += m->len;
  f->partial_bytes += m->len;
  return true;
}

/* Reads the message that the bytes are; NULL when they are none. */
static struct neap_msg *decode(struct frag *f, const struct partial *t, struct neap_slab *slab)
{
  struct neap_stack *stack = f->layer.stack;
  struct neap_decode_info arrival;
  struct neap_packet packet = {.r = neap_reader_of(slab->at, slab->used),
    .registry = &stack->registry,
    .bits = NEAP_PACKET_LIST,
    .left = 1};
  struct neap_msg *whole = neap_msg_new(stack);
  if (!neap_packet_next(&packet, whole, &arrival) || neap_reader_remaining(&packet.r)) {
    whole->body = NULL; /* Nothing of it is valid. */
    neap_msg_free(whole);
    return NULL;
  }
  neap_msg_set_from(whole, t->zero->from);
  neap_msg_set_to(whole, t->zero->to);
  whole->slab = neap_slab_ref(slab); /* Header fields point into it even if there is no body. */
  return whole;
}

/* All pieces are here: makes the message of them; NULL when it makes none. */
static struct neap_msg *join(struct frag *f, struct partial *t)
{
  struct neap_world *world = neap_world_of(&f->layer);
  struct neap_frag_hdr head = *neap_frag_hdr_get(t->zero, &f->layer);
  struct neap_slab *slab = neap_slab_new(world, (uint32_t)t->bytes);
  struct neap_msg *whole;
  slab->used = (uint32_t)t->bytes;
  uint8_t *at = slab->at + t->bytes;
  for (const struct neap_msg *m = t->last; m; m = m->next) {
    at -= m->len;
    if (m->len) memcpy(at, m->body, m->len);
  }
  if (head.encoded) {
    whole = decode(f, t, slab);
  } else {
    whole = neap_msg_clone(t->zero);
    neap_msg_set_slice(whole, slab, slab->at, slab->used);
    if (head.type == NEAP_TYPE_NIO) whole->type = NEAP_TYPE_NIO;
    neap_frag_hdr_drop(whole, &f->layer);
  }
  neap_slab_free(world, slab); /* The message holds it now. */
  if (whole) {
    whole->seqno = t->zero->seqno;
    whole->marks |= t->zero->marks & NEAP_REPLAYED;
    whole->origin = t->last; /* Freed with it, receipts and all. */
    t->last = t->zero = NULL;
    f->reassembled++;
  } else {
    f->malformed++;
  }
  f->partial_bytes -= t->bytes;
  t->bytes = 0;
  frag_pieces_free(f, t);
  return whole;
}

/* A digest may stand in the middle of a message, for what waits for a state counts piece by piece:
 * who begins there never gets the whole.  Pieces have consecutive numbers. */
static bool headless(const struct neap_msg *m, const struct neap_frag_hdr *head)
{
  return !m->to && m->receipts && !neap_seqno_after(m->seqno - head->index, m->receipts->start);
}

static struct neap_msg *piece_up(struct frag *f, struct neap_msg *m)
{
  struct neap_frag_hdr head = *neap_frag_hdr_get(m, &f->layer);
  struct partial *t = frag_partial_of(f, m, &head);
  f->frags_received++;
  if (t && headless(m, &head)) {
    frag_abandon(f, t);
    neap_msg_free(m);
    return NULL;
  }
  if (!t || !insert(f, t, m, head.index)) {
    ++*(t ? &f->duplicates : &f->malformed);
    neap_msg_free(m);
    return NULL;
  }
  if (t->have == 1) frag_pass_over(f, t, m);
  struct neap_msg *whole = NULL;
  if (t->have == t->count) {
    whole = join(f, t);
    f->partials--;
    t->risen = true;
    if (!t->tagged || t->complete == t->count) frag_partial_free(f, t);
  }
  while (f->partial_bytes > f->max_partial_bytes) frag_evict(f, "max_partial_bytes");
  return whole;
}

static void frag_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct frag *f = (struct frag *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) { /* Nothing to put together. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (neap_frag_hdr_get(m, layer)) m = piece_up(f, m);
    if (m) neap_batch_push(&out, m);
  }
  neap_pass_up(layer, &out);
}

/* ---- what is tagged ---- */

static void tell(struct frag *f, struct partial *t, bool all)
{
  struct neap_event event = NEAP_EVENT(stored, .msg = t->head, .seqno = t->seqno,
    .peer = neap_peer_ref(t->head->from), .conn_id = t->code, .in_order = all, .is_new = !t->told);
  t->head->refs++;
  t->told = true;
  neap_event_up(&f->layer, &event);
}

static void stored(struct frag *f, const struct neap_stored_event *event)
{
  const struct neap_frag_hdr *head = neap_frag_hdr_get(event->msg, &f->layer);
  struct partial *t = frag_partial_of(f, event->msg, head);
  if (!t) return; /* Its message will be found bad. */
  t->tagged = true;
  if (!head->index && !t->head) {
    t->head = neap_msg_clone(event->msg);
    t->seqno = event->seqno;
    t->code = event->conn_id;
  }
  /* What is first told of with a gap before it is told of again when the gap is filled. */
  if (event->is_new || !event->in_order) t->stored++;
  if (event->in_order) t->complete++;
  if (t->complete == t->count && t->head) {
    tell(f, t, true);
    if (t->risen) frag_partial_free(f, t);
  } else if (t->stored == t->count && t->head && !t->told) {
    tell(f, t, false);
  }
}

static enum neap_verdict frag_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct frag *f = (struct frag *)layer;
  (void)up;
  if (event->kind == NEAP_EVENT_VIEW) frag_view(f);
  if (event->kind == NEAP_EVENT_REPLAY_END) frag_replay_end(f);
  if (event->kind == NEAP_EVENT_CONNECTION_OPENED) frag_begun(f, event->connection_opened.peer);
  if (event->kind != NEAP_EVENT_SENT && event->kind != NEAP_EVENT_STORED) return NEAP_PASS;
  struct neap_msg *m = event->kind == NEAP_EVENT_SENT ? event->sent.msg : event->stored.msg;
  const struct neap_frag_hdr *head = neap_frag_hdr_get(m, layer);
  if (!head) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_SENT) return head->index ? NEAP_STOP : NEAP_PASS;
  stored(f, &event->stored);
  return NEAP_STOP;
}

/* ---- life ---- */

static void size_set(struct frag *f)
{
  f->effective_frag_size = f->frag_size < f->below ? f->frag_size : f->below;
  if (f->effective_frag_size * FRAG_PIECES_MAX < f->max_message)
    f->effective_frag_size = f->max_message / FRAG_PIECES_MAX + 1;
  f->layer.stack->max_body = f->max_message;
}

/* partials: messages of which not everything has come.
 *
 * A member that left the view may be heard again: it was silent for long and goes on under its old
 * address until it is told, or a merge brings it back.  Its unicast connections go on where they
 * were, in the middle of a message perhaps, so what came of that is kept for partial_timeout.  Its
 * multicasts end with the view.
 *
 * What rises once more, for a state, is put together apart from what it was the first time.  A
 * message that was incomplete then becomes whole with what is new, and what came of it again is of
 * no use.
 *
 * Invariant: a peer is held exactly while it has partials. */

enum { TO_ALL = 1, OOB = 2, LOOSE = 4, AGAIN = 8 }; /* kinds */

void frag_pieces_free(struct frag *f, struct partial *t)
{
  struct neap_msg *m;
  f->partial_bytes -= t->bytes;
  t->bytes = 0;
  while ((m = t->last)) {
    t->last = m->next;
    m->next = NULL;
    neap_msg_free(m);
  }
}

void frag_partial_free(struct frag *f, struct partial *t)
{
  struct peer *p = t->peer;
  struct partial **at = &p->first;
  while (*at != t) at = &(*at)->next;
  *at = t->next;
  if (!t->risen) f->partials--;
  frag_pieces_free(f, t);
  if (t->head) neap_msg_free(t->head);
  neap_link_remove(&t->age);
  *t = (struct partial){0};
  neap_link_insert_before(&f->spare, &t->age);
  if (p->first) return;
  p->left = 0;
  neap_peer_release(&f->layer, p->who);
}

void frag_abandon(struct frag *f, struct partial *t)
{
  if (!t->risen) f->abandoned++;
  frag_partial_free(f, t);
}

/* Its pieces count as delivered, so nobody sends them again: that breaks a promise. */
void frag_evict(struct frag *f, const char *bound)
{
  struct partial *t = NEAP_CONTAINER_OF(f->ages.next, struct partial, age);
  uint64_t now = neap_now(&f->layer);
  if (!t->risen && !(t->kind & LOOSE) && now >= f->quiet_until) {
    f->quiet_until = now + NEAP_S(1);
    neap_warn(&f->layer, t->peer->who, "a reliable message is lost: %s is too low", bound);
  }
  frag_abandon(f, t);
}

static uint8_t kind_of(const struct neap_msg *m)
{
  unsigned kind = m->to ? 0 : TO_ALL;
  if (neap_oob(m)) kind |= OOB;
  if (m->flags & NEAP_NO_RELIABILITY) kind |= LOOSE;
  if (m->marks & NEAP_REPLAYED) kind |= AGAIN;
  return (uint8_t)kind;
}

/* A Neap member sends one message after the other: an older one of the stream never goes on. */
void frag_pass_over(struct frag *f, struct partial *begun, const struct neap_msg *m)
{
  if (neap_oob(m) || !m->from->generation) return;
  for (struct partial *t = begun->peer->first, *next; t; t = next) {
    next = t->next;
    if (t->kind == begun->kind && neap_seqno_after(begun->id, t->id)) frag_abandon(f, t);
  }
}

static void depart(struct frag *f, struct peer *p)
{
  if (!p->left) p->left = neap_now(&f->layer);
  neap_timer_reduce(&f->layer, &f->departed, f->partial_timeout);
}

/* A free place, if need be that of the oldest; those never used are not even touched. */
static struct partial *place(struct frag *f)
{
  if (neap_list_empty(&f->spare) && f->begun < f->max_partials) return &f->room[f->begun++];
  if (neap_list_empty(&f->spare)) frag_evict(f, "max_partials");
  struct partial *t = NEAP_CONTAINER_OF(f->spare.next, struct partial, age);
  neap_link_remove(&t->age);
  return t;
}

/* The message that this piece belongs to, made if need be; NULL when they do not agree. */
struct partial *frag_partial_of(
  struct frag *f, const struct neap_msg *m, const struct neap_frag_hdr *head)
{
  struct peer *p = neap_peer_state(&f->layer, m->from);
  if (!head->count || head->count > FRAG_PIECES_MAX || head->index >= head->count) return NULL;
  for (struct partial *t = p->first; t; t = t->next)
    if (t->id == head->id && t->kind == kind_of(m)) return t->count == head->count ? t : NULL;

  struct partial *t = place(f);
  neap_link_insert_before(&f->ages, &t->age);
  t->peer = p;
  t->id = head->id;
  t->count = head->count;
  t->kind = kind_of(m);
  t->next = p->first;
  if (!p->first) {
    p->who = m->from;
    neap_peer_hold(&f->layer, p->who);
    if (!neap_in_view(f->layer.view, p->who)) depart(f, p); /* Or it is about to come in. */
  }
  p->first = t;
  f->partials++;
  return t;
}

/* ---- those that left ---- */

static void abandon_kinds(struct frag *f, struct peer *p, bool all)
{
  for (struct partial *t = p->first, *next; t; t = next) {
    next = t->next;
    if (all || t->kind & TO_ALL) frag_abandon(f, t);
  }
}

void frag_view(struct frag *f)
{
  struct peer *p;
  neap_each_peer (&f->layer, p) {
    if (!p->first || neap_in_view(f->layer.view, p->who)) {
      p->left = 0;
      continue;
    }
    abandon_kinds(f, p, !f->partial_timeout);
    if (p->first) depart(f, p);
  }
}

void frag_begun(struct frag *f, struct neap_peer *peer)
{
  struct peer *p = neap_peer_state_find(&f->layer, peer);
  for (struct partial *t = p ? p->first : NULL, *next; t; t = next) {
    next = t->next;
    if (!(t->kind & TO_ALL)) frag_abandon(f, t);
  }
}

void frag_replay_end(struct frag *f)
{
  struct peer *p;
  neap_each_peer (&f->layer, p)
    for (struct partial *t = p->first, *next; t; t = next) {
      next = t->next;
      if (t->kind & AGAIN) frag_partial_free(f, t);
    }
}

void frag_departed(struct neap_layer *layer, struct neap_timer *timer)
{
  struct frag *f = (struct frag *)layer;
  struct peer *p;
  neap_each_peer (layer, p) {
    if (!p->left) continue;
    uint64_t age = neap_now(layer) - p->left;
    if (age >= f->partial_timeout)
      abandon_kinds(f, p, true);
    else
      neap_timer_reduce(layer, timer, f->partial_timeout - age);
  }
}

static int frag_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct frag *f = (struct frag *)layer;
  neap_link_init(&f->ages);
  neap_link_init(&f->spare);
  neap_timer_init_background(layer, &f->departed, frag_departed);
  f->room = calloc(f->max_partials, sizeof *f->room);
  if (!f->room)
    return neap_error(trail, NEAP_MEMORY, "%u partial messages", (unsigned)f->max_partials);
  f->below = layer->stack->max_body;
  size_set(f);
  return 0;
}

static void frag_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  (void)attr;
  size_set((struct frag *)layer);
}

static void frag_close(struct neap_layer *layer)
{
  struct frag *f = (struct frag *)layer;
  neap_timer_stop(&f->departed);
  while (!neap_list_empty(&f->ages))
    frag_partial_free(f, NEAP_CONTAINER_OF(f->ages.next, struct partial, age));
  free(f->room);
}

static int frag_clear(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct frag *f = (struct frag *)layer;
  (void)argument;
  neap_result_uint(result, NULL, f->partials);
  while (!neap_list_empty(&f->ages))
    frag_abandon(f, NEAP_CONTAINER_OF(f->ages.next, struct partial, age));
  return 0;
}

static const struct neap_op frag_ops[] = {
  {"clear", "Discards all partially reassembled messages and returns their number.", frag_clear},
  {0},
};

static void frag_check(const struct neap_layer *layer)
{
  const struct frag *f = (const struct frag *)layer;
  uint64_t partials = 0, bytes = 0, places = 0;
  for (const struct neap_link *l = f->spare.next; l != &f->spare; l = l->next) places++;
  for (const struct neap_link *l = f->ages.next; l != &f->ages; l = l->next) {
    const struct partial *t = NEAP_CONTAINER_OF(l, const struct partial, age);
    uint64_t held = 0, index = t->count;
    uint32_t have = 0;
    for (const struct neap_msg *m = t->last; m; m = m->next, have++) {
      NEAP_ASSERT(neap_frag_hdr_get(m, layer)->index < index);
      index = neap_frag_hdr_get(m, layer)->index;
      held += m->len;
    }
    NEAP_ASSERT(held == t->bytes && t->peer);
    NEAP_ASSERT(t->risen ? !have && t->tagged : have == t->have && have < t->count);
    partials += !t->risen;
    bytes += held;
    places++;
  }
  NEAP_ASSERT(partials == f->partials && bytes == f->partial_bytes && places == f->begun);
  NEAP_ASSERT(f->begun <= f->max_partials);
}

const struct neap_class neap_frag = {
  .name = "frag",
  .doc = "Messages larger than a packet travel in pieces.",
  .requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo",
  .provides = "frag",
  .size = sizeof(struct frag),
  .peer_size = sizeof(struct peer),
  .headers = frag_headers,
  .attrs = frag_attrs,
  .ops = frag_ops,
  .open = frag_open,
  .down = frag_down,
  .up = frag_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = frag_event,
  .changed = frag_changed,
  .close = frag_close,
  .check = frag_check,
};
