/* frag: splits large messages into fragments and reassembles them.
 *
 *   down   payload of 150 kB          ->  [0 of 3][1 of 3][2 of 3]
 *   up     [0 of 3][1 of 3][2 of 3]   ->  one message, delivered when the last fragment arrives
 *
 * Fragments are slices of the original payload, and only fragment 0 carries the headers of the
 * layers above. A message that is not a plain byte payload is serialized first. The receiver copies
 * the fragments into one buffer, but frees them only with the reassembled message, so that acks and
 * flow control credits wait until the application has processed it.
 *
 * A JGroups sender needs credits for each fragment, so it could never finish a message that exceeds
 * its credits. They are therefore returned to it as soon as the application has processed its
 * earlier fragmented messages.
 *
 * Each fragment fits in one packet. With IP fragmentation, one lost frame would instead lose a
 * whole datagram, whose other frames then occupy the receiver's reassembly memory (RFC 8900).
 *
 * For a synchronous (RSVP) message, the layers below report each fragment with a `sent` event at
 * the sender and a `stored` (received) event at the receiver. This layer combines them into events
 * for the whole message, which is represented by fragment 0.
 *
 * A partial message is discarded when an event says that the rest will never arrive. When a sender
 * has left the view, its partial multicasts are discarded after the fragments that are still on
 * their way up. Its partial unicasts are kept until their connection expires, because it continues
 * if the sender returns. Redelivered fragments are reassembled apart from the originals.
 * An unreliable message is also discarded when its fragments have stopped arriving.
 *
 * Reassembly does not depend on the order of arrival. FIFO order is required only to detect that a
 * message from a Neap member will never be completed, because its next message has started.
 *
 * A discarded fragment is not retransmitted. max_partials and max_partial_bytes therefore do not
 * apply to the reliable messages of members, which their senders' windows limit instead. Otherwise
 * many concurrent senders, or one with a larger max_message, would leave gaps in reliable streams.
 *
 * Invariants: the fragments of a partial message are sorted by descending index; a complete message
 * is passed up at once; the layer keeps a peer's state alive (neap_peer_hold) exactly while it has
 * partial messages from that peer.
 *
 * Source: FRAG2, FRAG3 and FRAG4 in JGroups, with the same wire formats. The layer sends the one
 * that `protocol` names and receives all three. They differ as follows:
 *
 *            header                          a serialized message
 *   FRAG2    id, index, count                starts with its type; the header has `encoded`
 *   FRAG3    also total length and offset    the same
 *   FRAG4    as FRAG2                        lacks its type; its fragments have type FRAGMENT */

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "schema/protocols.h"
#include "wire/compat.h"
#include "wire/nested.h"

/* Upper bound of max_message. At the Ethernet MTU, NEAP_FRAG_COUNT_MAX fragments can carry it. */
enum { MESSAGE_MAX = NEAP_BODY_MAX };

/* Limits on the partial messages of one member, as a defence against forged fragments. A Neap
 * member cannot reach the size with any settings: nakack and unicast each admit at most half a
 * window and one message (96 MiB), and a redelivery adds one message. The number exceeds both
 * default windows. */
enum { MEMBER_BYTES_MAX = 4 * MESSAGE_MAX, MEMBER_PARTIALS_MAX = 32768 };

/* Time to keep a non-member's fragments that belong to no connection. As for IPv6 (RFC 8200). */
#define NONMEMBER_TIMEOUT NEAP_S(60)

/* Time without a new fragment after which an unreliable message counts as lost. A guess: fragments
 * are sent back to back, so only a stalled TCP connection separates them by seconds. */
#define UNRELIABLE_TIMEOUT NEAP_S(10)

/* Flags that classify a message being reassembled (partial.kind). Two messages from one sender can
 * be assumed to arrive in order only if their flags are equal. KIND_REDELIVERED marks a multicast
 * that is delivered a second time (NEAP_REPLAYED). */
enum { KIND_MCAST = 1, KIND_OOB = 2, KIND_UNRELIABLE = 4, KIND_REDELIVERED = 8 };

/* Values of the `protocol` parameter. */
enum { FRAG2, FRAG3, FRAG4 };

/* A message that is being reassembled. */
struct partial {
  struct neap_link link; /* In frag.in_use. */
  struct partial *next;  /* Next partial message from the same sender. */
  /* This layer's state for the sender of the message. Borrowed. */
  struct peer *peer;
  /* `id` is the message id that all fragments carry. `bytes` is the payload size received so
   * far. */
  uint64_t id, bytes;
  uint64_t advanced_at;     /* Time of the latest fragment. */
  uint32_t count, received; /* Fragments expected and received. */
  /* Number of fragments whose arrival a `stored` event has reported. */
  uint32_t stored;
  /* Number of fragments that were reported as received in order, meaning that no
   * earlier message from the sender is missing. */
  uint32_t stored_in_order;
  uint8_t kind; /* KIND_* bits. */
  /* True if a lower layer has reported the arrival of a fragment with a `stored` event, as it does
   * for RSVP messages. This layer must then send such an event for the whole message. */
  bool tagged;
  /* This layer has reported the whole message as received, by sending a `stored` event up. */
  bool stored_sent;
  /* True once the message has been reassembled and passed up. For an RSVP message, this record is
   * kept until a lower layer has reported every fragment as received in order. This layer then
   * reports the same for the whole message. */
  bool delivered;
  struct neap_msg *frags;      /* Owned list, highest index first. */
  struct neap_msg *first_frag; /* Fragment 0, borrowed from `frags`. */
  /* Owned clone of fragment 0, which carries the headers of the layers above. It stands in for the
   * whole message when this layer reports the message's arrival with a `stored` event. */
  struct neap_msg *event_msg;
  /* Seqno that was reported for fragment 0. It serves as the seqno of the whole
   * message. Until fragment 0 is reported, it is the seqno of another fragment. */
  uint64_t seqno;
  /* Id of the unicast connection on which fragment 0 arrived, as reported by the layer below. */
  int conn_id;
};

/* Per-sender state. */
struct peer {
  struct partial *first;   /* List of the sender's partial messages. */
  uint64_t entries, bytes; /* Length of that list, and the size of its fragments. */
  /* The sending member. neap_peer_hold keeps it from being freed while any of its messages is being
   * reassembled. */
  struct neap_peer *sender;
  /* Time at which the sender was first found to be outside the view, or 0. */
  uint64_t nonmember_since;
  /* JGroups senders only: the reassembled unicasts [0] and multicasts [1] that the application has
   * not processed yet. */
  uint32_t unprocessed[2];
};

struct frag {
  struct neap_layer layer;
  uint64_t protocol, frag_size, max_message, max_partials, max_partial_bytes; /* params */
  uint64_t effective_frag_size, partials, partial_bytes;                      /* gauges */
  uint64_t fragmented, frags_sent, frags_received, reassembled, serialized;   /* counters */
  uint64_t duplicates, abandoned, malformed;
  struct neap_rate_limit loss_warnings;
  uint64_t next_id;
  struct neap_link in_use; /* Owned list of all partial messages, oldest first. */
  uint64_t entries;        /* Length of in_use. */
  /* Enforces NONMEMBER_TIMEOUT and UNRELIABLE_TIMEOUT. */
  struct neap_timer expiry_timer;
};

NEAP_HEADER_ACCESSORS(neap_frag_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_frag3_hdr, 1);

/* Forms of neap_frag_hdr, in the order of neap_frag_headers. */
enum { FORM_FRAG2, FORM_FRAG4 };

#define AT(member) offsetof(struct frag, member)
static const struct neap_attr frag_attrs[] = {
  {NEAP_PARAM, "protocol", AT(protocol), "", FRAG2, FRAG2, FRAG4, .type = NEAP_CHOICE,
    .choices = "FRAG2 FRAG3 FRAG4",
    .doc = "The JGroups protocol in whose format fragments are sent. It must be the one in the "
           "stack of the JGroups members, if there are any. Neap members receive all three."},
  {NEAP_PARAM, "frag_size", AT(frag_size), "bytes", 60000, NEAP_FRAG_SIZE_MIN, 1 << 20,
    .live = NEAP_NOW,
    .doc = "Maximum fragment size. Fragments are smaller if the transport's packets are; see "
           "`effective_frag_size`. A change applies to subsequent sends."},
  {NEAP_PARAM, "max_message", AT(max_message), "bytes", 16u << 20, 1, MESSAGE_MAX, .live = NEAP_NOW,
    .visibility = NEAP_COMMON,
    .doc = "Maximum payload size. A larger send fails with a 'too big' error."},
  {NEAP_PARAM, "max_partials", AT(max_partials), "messages", 1024, 1, 65536,
    .visibility = NEAP_HIDDEN,
    .doc = "Maximum number of partially reassembled messages. Beyond it, the oldest "
           "that is unreliable or from a non-member is discarded."},
  {NEAP_PARAM, "max_partial_bytes", AT(max_partial_bytes), "bytes", 256u << 20, 1, UINT32_MAX,
    .live = NEAP_NOW,
    .doc = "Maximum total size of partially reassembled messages. Beyond it, the oldest message "
           "that is unreliable or from a non-member is discarded."},
  {NEAP_GAUGE, "effective_frag_size", AT(effective_frag_size), "bytes",
    .doc = "Payloads larger than this are fragmented. It is `frag_size`, capped so that a fragment "
           "and its headers fit in one packet. A message that would need more than 65,536 "
           "fragments uses larger ones."},
  {NEAP_GAUGE, "partials", AT(partials), "messages",
    .doc = "Number of messages currently being reassembled."},
  {NEAP_GAUGE, "partial_bytes", AT(partial_bytes), "bytes",
    .doc = "Size of the fragments waiting for reassembly."},
  {NEAP_COUNTER, "fragmented", AT(fragmented), "messages", .adds_to = "data_replaced",
    .doc = "Number of outgoing messages that were fragmented."},
  {NEAP_COUNTER, "frags_sent", AT(frags_sent), "fragments", .adds_to = "data_sent",
    .doc = "Number of fragments sent."},
  {NEAP_COUNTER, "frags_received", AT(frags_received), "fragments",
    .doc = "Number of fragments received."},
  {NEAP_COUNTER, "reassembled", AT(reassembled), "messages",
    .doc = "Number of messages reassembled from fragments."},
  {NEAP_COUNTER, "serialized", AT(serialized), "messages",
    .doc = "Number of messages serialized whole before fragmentation because they were not a "
           "plain byte payload."},
  {NEAP_COUNTER, "duplicates", AT(duplicates), "fragments",
    .doc = "Number of duplicate fragments dropped."},
  {NEAP_COUNTER, "abandoned", AT(abandoned), "messages",
    .doc = "Number of partially reassembled messages discarded because the sender left or "
           "started a newer message, a limit was reached, an unreliable fragment was lost, or the "
           "first fragments were sent before this member joined."},
  {NEAP_COUNTER, "malformed", AT(malformed), "fragments",
    .doc = "Number of invalid or inconsistent fragments dropped."},
  {NEAP_END},
};

static const struct neap_constraint frag_constraints[] = {
  {.lower = "max_message",
    .upper = "max_partial_bytes",
    .reason = "receivers would discard large unreliable messages that send accepts"},
  {0},
};

/* ---- Headers ---- */

static bool is_fragment(const struct frag *f, const struct neap_msg *m)
{
  return neap_frag_hdr_get(m, &f->layer) || neap_frag3_hdr_get(m, &f->layer);
}

/* Returns the fields that the headers of all three protocols have. `m` must be a fragment. */
static struct neap_frag_hdr header_of(const struct frag *f, const struct neap_msg *m)
{
  const struct neap_frag3_hdr *hdr = neap_frag3_hdr_get(m, &f->layer);
  if (!hdr) return *neap_frag_hdr_get(m, &f->layer);
  return (struct neap_frag_hdr){
    .id = hdr->id, .index = hdr->index, .count = hdr->count, .encoded = hdr->encoded};
}

/* Adds the header of f->protocol to a fragment that starts at `offset` of `length` bytes. */
static void put_header(struct frag *f, struct neap_msg *fragment, struct neap_frag_hdr hdr,
  uint32_t offset, uint32_t length)
{
  if (f->protocol == FRAG3) {
    *neap_frag3_hdr_put(fragment, &f->layer) = (struct neap_frag3_hdr){.id = (uint32_t)hdr.id,
      .index = hdr.index,
      .count = hdr.count,
      .length = length,
      .offset = offset,
      .encoded = hdr.encoded};
    return;
  }
  if (f->protocol == FRAG4 && hdr.encoded) {
    fragment->type = NEAP_TYPE_FRAGMENT;
    hdr.encoded = false;
  }
  uint8_t form = f->protocol == FRAG4 ? FORM_FRAG4 : FORM_FRAG2;
  *neap_frag_hdr_put_form(fragment, &f->layer, form) = hdr;
}

/* ---- Partial messages ---- */

static void free_fragments(struct frag *f, struct partial *t)
{
  struct neap_msg *m;
  f->partial_bytes -= t->bytes;
  t->peer->bytes -= t->bytes;
  t->bytes = 0;
  while ((m = t->frags)) {
    t->frags = m->next;
    m->next = NULL;
    neap_msg_free(m);
  }
}

static void partial_free(struct frag *f, struct partial *t)
{
  struct peer *p = t->peer;
  struct partial **at = &p->first;
  while (*at != t) at = &(*at)->next;
  *at = t->next;
  if (!t->delivered) f->partials--;
  free_fragments(f, t);
  if (t->event_msg) neap_msg_free(t->event_msg);
  neap_link_remove(&t->link);
  free(t);
  f->entries--;
  p->entries--;
  if (p->first) return;
  p->nonmember_since = 0;
  neap_peer_release(&f->layer, p->sender);
}

static void abandon(struct frag *f, struct partial *t)
{
  if (!t->delivered) f->abandoned++;
  partial_free(f, t);
}

/* Discards an incomplete message to stay within a limit. `bound` is the name of the parameter that
 * sets the limit. Warns if the message was reliable, because the message is then lost. */
static void evict(struct frag *f, struct partial *t, const char *bound)
{
  if (!t->delivered && !(t->kind & KIND_UNRELIABLE) &&
      neap_may_warn(&f->loss_warnings, neap_now(&f->layer)))
    neap_warn(&f->layer, t->peer->sender,
      "discarded a partially reassembled reliable message; increase %s", bound);
  abandon(f, t);
}

static bool is_exempt(const struct frag *f, const struct partial *t)
{
  const struct peer *p = t->peer;
  return !(t->kind & KIND_UNRELIABLE) && neap_in_view(f->layer.view, p->sender) &&
         p->bytes <= MEMBER_BYTES_MAX && p->entries <= MEMBER_PARTIALS_MAX;
}

/* Discards the oldest messages that are not exempt and have all the KIND_* bits in `kind`, while a
 * limit is exceeded. */
static void evict_oldest(struct frag *f, unsigned kind)
{
  neap_list_each (struct partial, t, &f->in_use) {
    bool too_many = f->entries > f->max_partials;
    if (!too_many && f->partial_bytes <= f->max_partial_bytes) return;
    if ((t->kind & kind) != kind) continue;
    if (!is_exempt(f, t)) evict(f, t, too_many ? "max_partials" : "max_partial_bytes");
  }
}

/* Unreliable messages go first, so that they never displace a reliable one. */
static void enforce_limits(struct frag *f)
{
  evict_oldest(f, KIND_UNRELIABLE);
  evict_oldest(f, 0);
}

static uint8_t kind_of(const struct neap_msg *m)
{
  unsigned kind = m->to ? 0 : KIND_MCAST;
  if (neap_oob(m)) kind |= KIND_OOB;
  if (m->flags & NEAP_NO_RELIABILITY) kind |= KIND_UNRELIABLE;
  if (m->marks & NEAP_REPLAYED) kind |= KIND_REDELIVERED;
  return (uint8_t)kind;
}

/* Called when `m`, the first fragment to arrive of the message `started`, has been stored. Discards
 * the sender's older incomplete messages of the same kind (equal KIND_* flags). They can never be
 * completed, because a Neap member sends all fragments of one message before the next. */
static void abandon_older(struct frag *f, struct partial *started, const struct neap_msg *m)
{
  if (neap_oob(m) || neap_peer_is_jgroups(m->from)) return;
  for (struct partial *t = started->peer->first, *next; t; t = next) {
    next = t->next;
    if (t->kind == started->kind && neap_seqno_after(started->id, t->id)) abandon(f, t);
  }
}

static void schedule_expiry(struct frag *f, struct peer *p)
{
  if (!p->nonmember_since) p->nonmember_since = neap_now(&f->layer);
  neap_timer_reduce(&f->layer, &f->expiry_timer, NONMEMBER_TIMEOUT);
}

/* Calls on_queued_arrived() once the messages of a non-member that wait below have arrived. */
static void await_queued(struct frag *f, struct neap_peer *sender)
{
  neap_query_down(&f->layer, &NEAP_EVENT(await_queued, .peer = neap_peer_ref(sender)));
}

/* Returns the reassembly record for the message that fragment `m` belongs to, creating the record
 * if needed. Returns NULL if the fragment's index, count or offset is invalid. */
static struct partial *get_partial(
  struct frag *f, const struct neap_msg *m, const struct neap_frag_hdr *hdr)
{
  struct peer *p = neap_peer_state(&f->layer, m->from);
  const struct neap_frag3_hdr *range = neap_frag3_hdr_get(m, &f->layer);
  if (range && (uint64_t)range->offset + m->len > range->length) return NULL;
  if (!hdr->count || hdr->count > NEAP_FRAG_COUNT_MAX || hdr->index >= hdr->count) return NULL;
  for (struct partial *t = p->first; t; t = t->next)
    if (t->id == hdr->id && t->kind == kind_of(m)) return t->count == hdr->count ? t : NULL;

  struct partial *t = neap_calloc(1, sizeof *t);
  f->entries++;
  p->entries++;
  neap_link_insert_before(&f->in_use, &t->link);
  t->peer = p;
  t->id = hdr->id;
  t->count = hdr->count;
  t->kind = kind_of(m);
  t->next = p->first;
  if (!p->first) {
    p->sender = m->from;
    neap_peer_hold(&f->layer, p->sender);
  }
  if (!neap_in_view(f->layer.view, p->sender)) {
    schedule_expiry(f, p);
    /* The stream has ended, so the fragment was overtaken by the view that removed its sender. */
    const struct neap_receipts *receipts = neap_msg_receipts(m);
    if (!m->to && receipts && receipts->completion.closed) await_queued(f, p->sender);
  }
  p->first = t;
  f->partials++;
  return t;
}

static void on_view(struct frag *f, const struct neap_view *view)
{
  struct peer *p;
  neap_each_peer (&f->layer, p) {
    if (p->first && !neap_in_view(view, p->sender))
      await_queued(f, p->sender);
    else
      p->nonmember_since = 0;
  }
}

/* Discards a non-member's partial multicasts. After NONMEMBER_TIMEOUT, also discards its partial
 * unicasts that no connection will complete. */
static void on_queued_arrived(struct frag *f, const struct neap_peer *sender)
{
  struct peer *p = neap_peer_state_find(&f->layer, sender);
  if (!p || neap_in_view(f->layer.view, sender)) return;
  bool has_expired =
    p->nonmember_since && neap_now(&f->layer) - p->nonmember_since >= NONMEMBER_TIMEOUT;
  for (struct partial *t = p->first, *next; t; t = next) {
    next = t->next;
    bool is_connected = t->frags && neap_msg_is_reliable(t->frags);
    if (t->kind & KIND_MCAST || (has_expired && !is_connected)) abandon(f, t);
  }
  if (has_expired)
    p->nonmember_since = 0;
  else if (p->first)
    schedule_expiry(f, p);
}

/* Discards the peer's partly reassembled unicasts when their connection ends. They can never be
 * completed, and would tie up the sender's flow control credits. */
static void on_connection_ended(struct frag *f, struct neap_peer *peer)
{
  struct peer *p = neap_peer_state_find(&f->layer, peer);
  for (struct partial *t = p ? p->first : NULL, *next; t; t = next) {
    next = t->next;
    if (!(t->kind & KIND_MCAST)) abandon(f, t);
  }
}

/* True if `t` has no fragment beyond the skipped seqno. A later multicast is kept: if the views
 * overlapped, its sender may have sent it after it installed the merge view. */
static bool is_skipped(const struct partial *t, uint64_t seqno, bool is_unicast)
{
  bool is_in_stream = is_unicast
                        ? !(t->kind & KIND_MCAST) && t->frags && neap_msg_is_reliable(t->frags)
                        : (t->kind & ~KIND_OOB) == KIND_MCAST;
  return is_in_stream && !neap_seqno_after(t->frags ? t->frags->seqno : t->seqno, seqno);
}

static void on_skipped(struct frag *f, struct neap_peer *sender, uint64_t seqno, bool is_unicast)
{
  struct peer *p = neap_peer_state_find(&f->layer, sender);
  for (struct partial *t = p ? p->first : NULL, *next; t; t = next) {
    next = t->next;
    if (is_skipped(t, seqno, is_unicast)) abandon(f, t);
  }
}

/* Discards the redelivered fragments that do not form a complete message. No message is lost,
 * because the original copies of those fragments are reassembled separately. */
static void on_redelivery_end(struct frag *f)
{
  struct peer *p;
  neap_each_peer (&f->layer, p)
    for (struct partial *t = p->first, *next; t; t = next) {
      next = t->next;
      if (t->kind & KIND_REDELIVERED) partial_free(f, t);
    }
}

static void expire_unreliable(struct frag *f)
{
  neap_list_each (struct partial, t, &f->in_use) {
    if (!(t->kind & KIND_UNRELIABLE)) continue;
    if (neap_now(&f->layer) - t->advanced_at >= UNRELIABLE_TIMEOUT)
      abandon(f, t);
    else
      neap_timer_reduce(&f->layer, &f->expiry_timer, UNRELIABLE_TIMEOUT);
  }
}

static void on_expiry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct frag *f = (struct frag *)layer;
  struct peer *p;
  expire_unreliable(f);
  neap_each_peer (layer, p) {
    if (!p->nonmember_since) continue;
    uint64_t age = neap_now(layer) - p->nonmember_since;
    if (age >= NONMEMBER_TIMEOUT)
      await_queued(f, p->sender);
    else
      neap_timer_reduce(layer, timer, NONMEMBER_TIMEOUT - age);
  }
}

/* ---- Fragmentation ---- */

static void update_frag_size(struct frag *f)
{
  f->effective_frag_size =
    neap_min(f->frag_size, neap_max(f->layer.stack->transport.packet_body, NEAP_FRAG_SIZE_MIN));
}

/* Splits the `len` bytes at `at`, which lie in `slab`, into fragments. Appends the fragments to
 * `out` and frees `m`. The bytes are the payload of `m` or, if `encoded`, the whole serialized
 * message. m->charge, the size counted against the send window, is divided among the fragments. */
static void split(struct frag *f, struct neap_msg *m, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, bool encoded, struct neap_batch *out)
{
  uint32_t size = (uint32_t)neap_max(f->effective_frag_size, (len - 1) / NEAP_FRAG_COUNT_MAX + 1);
  uint32_t charge = m->charge;
  uint32_t count = (len + size - 1) / size;
  /* If the packets limit the size, fragments are equal. Parity would not cover a small one. */
  if (size < f->frag_size) size = (len + count - 1) / count;
  struct neap_frag_hdr hdr = {
    .id = ++f->next_id, .count = count, .encoded = encoded, .type = m->type};
  NEAP_ASSERT(count <= NEAP_FRAG_COUNT_MAX);
  for (; hdr.index < count; hdr.index++) {
    bool last = hdr.index + 1 == count;
    struct neap_msg *fragment = hdr.index ? neap_msg_new(m->stack) : neap_msg_clone(m);
    if (hdr.index) {
      neap_msg_set_to(fragment, m->to);
      fragment->flags = m->flags;
      fragment->marks = m->marks | NEAP_LATER_FRAGMENT;
    }
    if (fragment->request_id) fragment->marks |= NEAP_PIECE; /* For an rsvp layer below. */
    uint32_t frag_len = last ? len - hdr.index * size : size;
    neap_msg_set_slice(fragment, slab, at + (size_t)hdr.index * size, frag_len);
    fragment->charge = last || charge < frag_len ? charge : frag_len;
    charge -= fragment->charge;
    fragment->charge_count = last ? m->charge_count : 0;
    if (last) { /* A layer that watches the message learns when all of it has been acked. */
      fragment->watches = m->watches;
      fragment->origin = m->origin;
      m->watches = NULL;
      m->origin = NULL;
    }
    put_header(f, fragment, hdr, hdr.index * size, len);
    neap_batch_push(out, fragment);
  }
  f->fragmented++;
  f->frags_sent += count;
  neap_msg_free(m);
}

/* Fragments the wire encoding of a message that is not a plain byte payload. Frees m. */
static void serialize_and_split(struct frag *f, struct neap_msg *m, struct neap_batch *out)
{
  struct neap_slab *slab = neap_nested_encode(m);
  f->serialized++;
  uint32_t type_len = f->protocol == FRAG4 ? sizeof(uint16_t) : 0;
  split(f, m, slab, slab->at + type_len, slab->used - type_len, true, out);
  neap_slab_free(neap_world_of(&f->layer), slab);
}

static void frag_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct frag *f = (struct frag *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m = batch->bytes > f->effective_frag_size ? batch->first : NULL;
  while (m && m->len <= f->effective_frag_size) m = m->next;
  if (!m) { /* No message in the batch needs fragmentation. */
    neap_pass_down(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (m->len <= f->effective_frag_size)
      neap_batch_push(&out, m);
    else if (m->type == NEAP_TYPE_BYTES ||
             (m->type == NEAP_TYPE_NIO && !(m->marks & NEAP_DIRECT_BODY)))
      split(f, m, m->slab, m->body, m->len, false, &out);
    else
      serialize_and_split(f, m, &out);
  }
  neap_pass_down(layer, &out);
}

/* ---- Reassembly ---- */

/* Stores a fragment and takes ownership of it. Returns false for a duplicate, which the caller must
 * free. */
static bool insert_fragment(struct frag *f, struct partial *t, struct neap_msg *m, uint32_t index)
{
  struct neap_msg **at = &t->frags;
  while (*at && header_of(f, *at).index > index) at = &(*at)->next;
  if (t->delivered || (*at && header_of(f, *at).index == index)) return false;
  m->next = *at;
  *at = m;
  if (!index) t->first_frag = m;
  t->received++;
  t->peer->bytes += m->len;
  t->bytes += m->len;
  f->partial_bytes += m->len;
  return true;
}

/* Decodes a serialized message from the reassembled bytes. Returns NULL if they are malformed. */
static struct neap_msg *decode(struct frag *f, const struct partial *t, struct neap_slab *slab)
{
  struct neap_slice bytes = {slab->at, slab->used};
  struct neap_msg *whole = neap_nested_decode(f->layer.stack, slab, bytes);
  if (!whole) return NULL;
  neap_msg_set_from(whole, t->first_frag->from);
  neap_msg_set_to(whole, t->first_frag->to);
  return whole;
}

/* Returns false if a FRAG3 header contradicts the sizes of the fragments, which are complete. */
static bool has_valid_offsets(const struct frag *f, const struct partial *t)
{
  uint64_t offset = t->bytes;
  for (const struct neap_msg *m = t->frags; m; m = m->next) {
    const struct neap_frag3_hdr *hdr = neap_frag3_hdr_get(m, &f->layer);
    offset -= m->len;
    if (hdr && (hdr->offset != offset || hdr->length != t->bytes)) return false;
  }
  return true;
}

/* Returns the message that a complete set of fragments holds, or NULL if it is malformed. The
 * buffer is sized by the bytes received, never by a length in a header. */
static struct neap_msg *concatenate(struct frag *f, const struct partial *t)
{
  struct neap_world *world = neap_world_of(&f->layer);
  struct neap_frag_hdr hdr = header_of(f, t->first_frag);
  bool lacks_type = t->first_frag->type == NEAP_TYPE_FRAGMENT;
  uint32_t type_len = lacks_type ? sizeof(uint16_t) : 0, len = type_len + (uint32_t)t->bytes;
  struct neap_slab *slab = neap_slab_new(world, len);
  struct neap_writer w = {slab->at, slab->at + type_len, false};
  struct neap_msg *whole;
  if (lacks_type) neap_write_u16(&w, (uint16_t)hdr.type);
  slab->used = len;
  uint8_t *at = slab->at + len;
  for (const struct neap_msg *m = t->frags; m; m = m->next) {
    at -= m->len;
    if (m->len) memcpy(at, m->body, m->len);
  }
  if (hdr.encoded || lacks_type) {
    whole = decode(f, t, slab);
  } else {
    whole = neap_msg_clone(t->first_frag);
    /* The headers point into the first fragment's packet, and a clone can outlive the fragments. */
    if (whole->slab) slab->parent = neap_slab_ref(whole->slab);
    neap_msg_set_slice(whole, slab, slab->at, slab->used);
    if (hdr.type == NEAP_TYPE_NIO) whole->type = NEAP_TYPE_NIO;
    neap_frag_hdr_remove(whole, &f->layer);
    neap_frag3_hdr_remove(whole, &f->layer);
  }
  neap_slab_free(world, slab); /* The message has its own reference to the slab. */
  return whole;
}

/* Builds the message from a complete set of fragments. Returns NULL if it is malformed. */
static struct neap_msg *reassemble(struct frag *f, struct partial *t)
{
  struct neap_msg *whole = has_valid_offsets(f, t) ? concatenate(f, t) : NULL;
  if (whole) {
    whole->seqno = t->first_frag->seqno;
    whole->marks |= t->first_frag->marks & (NEAP_RELIABLE | NEAP_REPLAYED);
    /* Keep the fragments until the whole message is freed, so that they are not acked earlier. */
    whole->origin = t->frags;
    t->frags = t->first_frag = NULL;
    f->reassembled++;
  } else {
    f->malformed++;
  }
  free_fragments(f, t);
  return whole;
}

/* Returns true if this member will never receive fragment 0 of the message that `m` is part of.
 *
 * A member receives a sender's multicasts only from the seqno given by a digest. That seqno can lie
 * in the middle of a message, because JGroups members ack fragments one by one.
 * Fragments have consecutive seqnos, so fragment 0 has the seqno m->seqno - hdr->index.
 *
 * A unicast connection can resume after its expiry has discarded the first fragments. The rest
 * must be dropped too, or they would never be acked. */
static bool missed_first_fragment(const struct neap_msg *m, const struct neap_frag_hdr *hdr)
{
  const struct neap_receipts *receipts = neap_msg_receipts(m);
  if (!receipts) return false;
  uint64_t gone = m->to ? receipts->applied : receipts->start;
  return !neap_seqno_after(m->seqno - hdr->index, gone);
}

/* Records that the application has processed a reassembled message of a JGroups sender. After the
 * last one, returns the credits of the fragments that have arrived meanwhile. */
static void on_processed(struct frag *f, const struct neap_peer *sender, bool is_mcast)
{
  struct peer *p = neap_peer_state_find(&f->layer, sender);
  if (!p || !p->unprocessed[is_mcast] || --p->unprocessed[is_mcast]) return;
  for (struct partial *t = p->first; t; t = t->next) {
    for (struct neap_msg *m = t->frags; m; m = m->next) {
      bool is_mcast_fragment = !m->to;
      if (is_mcast_fragment != is_mcast) break;
      neap_byte_counter_detach(m);
    }
  }
}

/* Takes ownership of a fragment. Returns the reassembled message if it is now complete, or NULL. */
static struct neap_msg *on_fragment(struct frag *f, struct neap_msg *m)
{
  struct neap_frag_hdr hdr = header_of(f, m);
  struct partial *t = get_partial(f, m, &hdr);
  f->frags_received++;
  if (t && missed_first_fragment(m, &hdr)) {
    if (m->to && neap_may_warn(&f->loss_warnings, neap_now(&f->layer)))
      neap_warn(&f->layer, m->from,
        "lost a unicast whose first fragments were discarded; see unicast.conn_close_timeout");
    abandon(f, t);
    neap_msg_free(m);
    return NULL;
  }
  if (!t || !insert_fragment(f, t, m, hdr.index)) {
    if (t)
      f->duplicates++;
    else
      f->malformed++;
    neap_msg_free(m);
    return NULL;
  }
  if (t->received == 1) abandon_older(f, t, m);
  t->advanced_at = neap_now(&f->layer);
  if (t->kind & KIND_UNRELIABLE) neap_timer_reduce(&f->layer, &f->expiry_timer, UNRELIABLE_TIMEOUT);
  /* No seqno of the message is applied until it is whole. */
  if (m->receipts) m->receipts->advanced_at = neap_now(&f->layer);
  bool from_jgroups = neap_peer_is_jgroups(m->from), is_mcast = !m->to;
  if (from_jgroups && !t->peer->unprocessed[is_mcast]) neap_byte_counter_detach(m);
  struct neap_msg *whole = NULL;
  if (t->received == t->count) {
    whole = reassemble(f, t);
    if (whole && from_jgroups) {
      t->peer->unprocessed[is_mcast]++;
      neap_msg_watch(&f->layer, whole, is_mcast, 0);
    }
    f->partials--;
    t->delivered = true;
    if (!t->tagged || t->stored_in_order == t->count) partial_free(f, t);
  }
  return whole;
}

static void frag_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct frag *f = (struct frag *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0) && !neap_batch_has(batch, layer, 1)) { /* No fragments. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (is_fragment(f, m)) m = on_fragment(f, m);
    if (m) neap_batch_push(&out, m);
  }
  enforce_limits(f);
  neap_pass_up(layer, &out);
}

/* ---- Events ---- */

static void send_stored(struct frag *f, struct partial *t, bool in_order)
{
  struct neap_event event = NEAP_EVENT(stored, .msg = t->event_msg, .seqno = t->seqno,
    .peer = neap_peer_ref(t->event_msg->from), .conn_id = t->conn_id, .in_order = in_order,
    .is_new = !t->stored_sent);
  t->event_msg->refs++;
  t->stored_sent = true;
  neap_event_up(&f->layer, &event);
}

/* Counts a lower layer's report (a `stored` event) that a fragment of an RSVP message has arrived.
 * When all fragments have arrived, sends a `stored` event up for the whole message. */
static void on_stored(struct frag *f, const struct neap_stored_event *event)
{
  struct neap_frag_hdr hdr = header_of(f, event->msg);
  struct partial *t = get_partial(f, event->msg, &hdr);
  /* Ignore an invalid header here. It is counted as malformed when the fragment itself arrives. */
  if (!t) return;
  t->tagged = true;
  if (!t->event_msg) t->seqno = event->seqno;
  if (!hdr.index && !t->event_msg) {
    t->event_msg = neap_msg_clone(event->msg);
    t->conn_id = event->conn_id;
  }
  /* A fragment that arrives out of order is reported twice: on arrival, and when the gap before it
   * is filled. Count it in t->stored only the first time. */
  if (event->is_new || !event->in_order) t->stored++;
  if (event->in_order) t->stored_in_order++;
  if (t->stored_in_order == t->count && t->event_msg) {
    send_stored(f, t, true);
    if (t->delivered) partial_free(f, t);
  } else if (t->stored == t->count && t->event_msg && !t->stored_sent) {
    send_stored(f, t, false);
  }
}

static enum neap_verdict frag_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct frag *f = (struct frag *)layer;
  switch (event->kind) {
  case NEAP_EVENT_MSG_CONSUMED:
    on_processed(f, event->msg_consumed.peer, event->msg_consumed.tag);
    return NEAP_STOP;
  case NEAP_EVENT_SENT: /* Fragment 0 stands for the whole message. */
    if (!is_fragment(f, event->sent.msg)) break;
    event->sent.fragments = header_of(f, event->sent.msg).count;
    return header_of(f, event->sent.msg).index ? NEAP_STOP : NEAP_PASS;
  case NEAP_EVENT_STORED:
    if (!is_fragment(f, event->stored.msg)) break;
    on_stored(f, &event->stored);
    enforce_limits(f);
    return NEAP_STOP;
  case NEAP_EVENT_PACKET_SIZE_CHANGED:
    update_frag_size(f);
    break;
  /* The other events tell that some partial messages will never be completed. */
  case NEAP_EVENT_VIEW:
    on_view(f, layer->view);
    break;
  case NEAP_EVENT_AWAIT_QUEUED:
    if (event->answered) on_queued_arrived(f, event->await_queued.peer);
    break;
  case NEAP_EVENT_SKIPPED:
    on_skipped(f, event->skipped.peer, event->skipped.seqno, false);
    break;
  case NEAP_EVENT_UNICASTS_SKIPPED:
    on_skipped(f, event->unicasts_skipped.peer, event->unicasts_skipped.seqno, true);
    break;
  case NEAP_EVENT_CONNECTION_CHANGED:
    on_connection_ended(f, event->connection_changed.peer);
    break;
  case NEAP_EVENT_REPLAY_STATUS:
    if (event->replay_status.phase == NEAP_REPLAY_ENDED) on_redelivery_end(f);
    break;
  default:
    break;
  }
  return NEAP_PASS;
}

/* ---- Lifecycle ---- */

static int frag_open(struct neap_layer *layer, struct neap_error *err)
{
  struct frag *f = (struct frag *)layer;
  static const uint16_t ids[] = {
    [FRAG2] = NEAP_P_FRAG, [FRAG3] = NEAP_P_FRAG_3, [FRAG4] = NEAP_P_FRAG_4};
  neap_compat_set_protocol(layer, ids[f->protocol]);
  neap_link_init(&f->in_use);
  neap_timer_init_background(layer, &f->expiry_timer, on_expiry_timer);
  update_frag_size(f);
  return 0;
}

static void frag_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  update_frag_size((struct frag *)layer);
}

static void frag_close(struct neap_layer *layer)
{
  struct frag *f = (struct frag *)layer;
  while (!neap_list_empty(&f->in_use))
    partial_free(f, NEAP_CONTAINER_OF(f->in_use.next, struct partial, link));
}

static int op_clear(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct frag *f = (struct frag *)layer;
  neap_result_uint(result, NULL, f->partials);
  while (!neap_list_empty(&f->in_use))
    abandon(f, NEAP_CONTAINER_OF(f->in_use.next, struct partial, link));
  return 0;
}

static const struct neap_op frag_ops[] = {
  {"clear", "Discards all partially reassembled messages and returns their number.", op_clear},
  {0},
};

static void check_fragments(const struct frag *f, const struct partial *t)
{
  uint64_t bytes = 0, index = t->count;
  uint32_t received = 0;
  for (const struct neap_msg *m = t->frags; m; m = m->next, received++) {
    NEAP_ASSERT(header_of(f, m).index < index);
    index = header_of(f, m).index;
    bytes += m->len;
  }
  NEAP_ASSERT(bytes == t->bytes && received == (t->delivered ? 0 : t->received));
}

static void frag_check(const struct neap_layer *layer)
{
  /* A longer list is not checked in every turn, because that would take quadratic time. */
  enum { FRAGMENTS_PER_TURN = 256 };
  const struct frag *f = (const struct frag *)layer;
  uint64_t partials = 0, bytes = 0, entries = 0;
  neap_list_each (const struct partial, t, &f->in_use) {
    if (layer->stack->turns % (1 + t->received / FRAGMENTS_PER_TURN) == 0) check_fragments(f, t);
    NEAP_ASSERT(t->bytes <= t->peer->bytes && t->peer->entries);
    NEAP_ASSERT(t->delivered ? !t->frags && t->tagged : t->received < t->count);
    partials += !t->delivered;
    bytes += t->bytes;
    entries++;
  }
  NEAP_ASSERT(partials == f->partials && bytes == f->partial_bytes && entries == f->entries);
}

const struct neap_class neap_frag = {
  .name = "frag",
  .doc = "Splits large messages into fragments and reassembles them.",
  .requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo",
  .conflicts = "state", /* A transferred state could include only some fragments of a message. */
  .provides = "frag",
  .max_body_param = "max_message",
  .size = sizeof(struct frag),
  .peer_size = sizeof(struct peer),
  .headers = neap_frag_headers,
  .attrs = frag_attrs,
  .constraints = frag_constraints,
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
