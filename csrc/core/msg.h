/* Messages, the buffers (slabs) that hold their bodies, and batches of messages.
 *
 *   struct neap_msg    descriptor: addresses, flags and one slot per header type of the stack
 *        | slab
 *        v
 *   struct neap_slab   reference-counted buffer; bodies and received packets are slices of it
 *
 * A handler owns the messages that it receives. On every path it must pass, store or free each one
 * exactly once. The owner may change the headers. Bodies are shared and immutable.
 *
 * Descriptors are also reference-counted, so that a retransmission window can share one with the
 * layers below and the first transmission copies nothing. A descriptor can be linked into only one
 * list at a time; use neap_msg_clone() to send a stored message again.
 *
 * The constructors in this file never return NULL. They abort if memory is exhausted. */

#ifndef NEAP_CORE_MSG_H
#define NEAP_CORE_MSG_H

#include "base/assert.h"
#include "base/bytes.h"

struct neap_byte_counter;
struct neap_custody;
struct neap_msg_watch;
struct neap_layer;
struct neap_peer;
struct neap_receipts;
struct neap_stack;
struct neap_world;

/* Message flags. They are sent on the wire and have the values of JGroups' Message.Flag. */
enum neap_flag {
  NEAP_OOB = 1,             /* Out of band: exempt from ordering. */
  NEAP_DONT_BUNDLE = 2,     /* Send without waiting for more messages. */
  NEAP_NO_FC = 4,           /* Exempt from flow control. */
  NEAP_LITERAL = 8,         /* Unused in JGroups. The body is not a table; see schema/value.h. */
  NEAP_NO_RELIABILITY = 16, /* Has no seqno and is not retransmitted. */
  NEAP_NO_TOTAL_ORDER = 32, /* Exempt from total ordering in JGroups. */
  NEAP_NO_RELAY = 64,       /* Not relayed to other sites by JGroups. */
  NEAP_RSVP = 128,          /* Receivers acknowledge the message. */
  NEAP_RSVP_NB = 256,       /* Like NEAP_RSVP, but the sender does not wait. */
  NEAP_SKIP_BARRIER = 1024, /* Passes a closed barrier. */
  NEAP_SERIALIZED = 2048,   /* The body is a Java value; see wire/object.h. */
  /* Not a flag of JGroups. The message is a retransmission for Neap members, whose reliable layer
   * clears the flag. It tells a lost message from a late one; see reliable/repair.h. */
  NEAP_REPAIR = 8192,
  /* Not a flag of JGroups. The message belongs to remote inspection (lua/neap/debug/remote.lua),
   * which traces and packet buffers omit. */
  NEAP_INSPECTION = 16384,
  /* Not a flag of JGroups. A Lua layer or plug-in with the trait NEAP_OPTIONAL has created the
   * message. It never reaches an application. Other members may lack that layer or have it at
   * another position, so the message passes different layers there. Flow control and total order
   * therefore do not count it. */
  NEAP_FROM_OPTIONAL = 32768,
};

/* Local flags, which are not part of the flags field on the wire. */
enum neap_mark {
  NEAP_NULL_BODY = 1,   /* The body is null, as opposed to empty. */
  NEAP_DIRECT_BODY = 2, /* NEAP_TYPE_NIO only: the Java sender requested a direct buffer. */
  NEAP_NO_LOOPBACK = 4, /* The multicast is not delivered to its sender. */
  NEAP_BACKGROUND = 8,  /* Sent by background work such as a heartbeat; see core/world.h. */
  NEAP_STRAY = 16,      /* Carries the header of a protocol that is not in this stack. */
  /* A layer's own message: exempt from send limits, and never delivered to the application. */
  NEAP_INTERNAL = 32,
  NEAP_RETRANSMITTED = 64, /* The message was transmitted before. */
  /* The multicast has been passed up before, and is repeated because a transferred state lacks it.
   * Above the stack, the mark means something else: the channel overwrites it with NEAP_IN_DOUBT,
   * and the application reads it as msg.replayed. */
  NEAP_REPLAYED = 128,
  /* The multicast is meant for members outside the view too. Without IP multicast, the transport
   * sends it to every address that it knows; see the add_seed event. */
  NEAP_TO_SEEDS = 256,
  /* The message is on its way up and has come through a reliable layer; see
   * neap_msg_is_reliable(). */
  NEAP_RELIABLE = 512,
  /* The transport puts no other message in the same packet. NEAP_DONT_BUNDLE only ends a packet. */
  NEAP_OWN_PACKET = 1024,
  NEAP_IN_DOUBT = 2048,      /* A transferred state may already include the multicast's effect. */
  NEAP_REPLAY_TESTED = 4096, /* Set by neap_msg_is_replayed(). */
  /* A control message or repair that overtakes the packets in a TCP send queue, as it overtakes the
   * messages in a pacer. */
  NEAP_EXPEDITED = 8192,
  NEAP_LATER_FRAGMENT = 16384, /* A fragment that must not overtake the previous one. */
  NEAP_PIECE = 32768,          /* Only a part of a synchronous send, which a layer has split. */
};

/* Payload types, numbered as on the JGroups wire. */
enum neap_msg_type {
  NEAP_TYPE_BYTES = 0,
  NEAP_TYPE_NIO = 1,
  NEAP_TYPE_EMPTY = 2,
  NEAP_TYPE_OBJECT = 3,
  NEAP_TYPE_LONG = 4,
  NEAP_TYPE_COMPOSITE = 5,
  NEAP_TYPE_FRAGMENT = 6,
  NEAP_TYPE_EARLY_BATCH = 7,
};

/* When a receiver acknowledges a synchronous send. The values are sent in the rsvp header. */
enum neap_ack_on {
  NEAP_ACK_ON_RECEPTION,
  NEAP_ACK_ON_COMPLETION,
  NEAP_ACK_ON_DELIVERY,
  NEAP_ACK_ON_DEFAULT = 255, /* In a send request only: use the rsvp layer's setting. */
};

/* How many acks a synchronous multicast needs: a number up to NEAP_MEMBERS_MAX, or one of these. */
enum {
  NEAP_WAIT_FOR_DEFAULT = 2147483645, /* In rsvp_request only: use the rsvp layer's setting. */
  NEAP_WAIT_FOR_MAJORITY = 2147483646,
  NEAP_WAIT_FOR_ALL = 2147483647,
};

/* A bit of neap_msg.send_id: a layer has replaced the body, so clones may be other messages. */
enum { NEAP_SEND_ID_REWRITTEN = 1 };

/* The usual size of a buffer (slab), enough for the largest UDP datagram. */
enum { NEAP_SLAB_BYTES = 65536 };

struct neap_slab {
  uint32_t refs;
  uint32_t size; /* Capacity of `at` in bytes. */
  uint32_t used; /* Bytes allocated so far; these must not be modified. */
  /* For a received packet: it contains only periodic traffic such as heartbeats. */
  bool background;
  struct neap_slab *next;   /* Link in the world's free list. */
  struct neap_slab *parent; /* Owned; another slab that this one keeps alive, or NULL. */
  uint8_t at[];
};

struct neap_msg {
  struct neap_msg *next;  /* Link in a batch, an inbox or the free list. */
  uint64_t present;       /* Bit i is set if the message has the header in registry slot i. */
  struct neap_peer *from; /* Owned; the sender, which is stack->self for outgoing messages. */
  struct neap_peer *to;   /* Owned; the destination, or NULL for a multicast. */
  /* `len` bytes kept alive by `slab`. For types other than BYTES, NIO and FRAGMENT this is the
   * payload in its wire encoding, already validated by the decoder. */
  const uint8_t *body;
  uint32_t len;
  union { /* An unreliable message uses no send window. */
    /* Number of bytes of send window (core/gate.h) that the application used up by sending this
     * message. The bytes become available again when the message is purged from the window. */
    uint32_t charge;
    uint32_t queued_at_ms; /* For an unreliable message in an inbox: its arrival, modulo 2^32. */
  };
  struct neap_slab *slab;   /* Owned; may be NULL if there is no body. */
  struct neap_stack *stack; /* The stack that allocated this descriptor. */

  /* Optional trackers that tell a layer when the message is freed, which means that the application
   * has finished with it; see core/receipt.h. */
  struct neap_receipts *receipts;
  /* When this message is freed, the tracker `receipts` records this seqno as processed. */
  uint64_t seqno;
  struct neap_byte_counter *byte_counter;
  struct neap_msg_watch *watches;

  /* The owned list of the messages that this one stands for, such as its fragments from last to
   * first, or NULL. They are freed with it, so that their trackers wait for the application too. */
  struct neap_msg *origin;
  struct neap_custody *custody; /* Set while a Lua layer or plug-in holds it; see core/custody.h. */
  uint32_t refs;
  uint32_t counted;    /* While `byte_counter` is set: the body length when it was attached. */
  uint32_t request_id; /* Identifies an RSVP send of the local application; otherwise 0. */
  uint16_t flags;      /* Bitwise OR of enum neap_flag. */
  uint16_t marks;      /* Bitwise OR of enum neap_mark. */
  uint8_t type;        /* enum neap_msg_type */
  /* 1 if this message counts against the send limits (core/gate.h), as application sends do;
   * otherwise 0. Of a fragmented message, only the last fragment counts. */
  uint8_t charge_count;
  /* If the message is marked NEAP_STRAY, it has the header of a protocol that this stack lacks.
   * This is then the slot of the next lower header, or UINT8_MAX. The layers above that slot's
   * owner would misinterpret the message, so it is dropped before it reaches them. For a
   * forked message, it is NEAP_STRAY_AT_TOP. */
  uint8_t stray_slot;
  uint32_t send_id; /* Identifies the send in a measured simulation (core/send_ids.h), or 0. */
  uint64_t hdrs[];  /* Header slots, laid out by core/registry.h. */
};

/* A list of messages. A zeroed struct is an empty batch.
 *
 * A "run" is a sequence of messages that have the same sender, are all multicasts or all unicasts,
 * and are all regular or all OOB. A handler always receives a single run. A layer may push any
 * messages into a batch; the core splits it into runs when it is passed on. */
struct neap_batch {
  struct neap_msg *first, *last;
  uint32_t count;
  uint32_t bytes; /* Total length of the bodies. */
  /* The headers that occur in the batch: the union of the messages' `present` masks when they were
   * pushed. It lets the batch skip a layer without a scan of its messages. */
  uint64_t hdr_mask;
  bool mixed; /* The messages may differ in sender, OOB flag or multicast versus unicast. */
  bool stray; /* A message may have a header of a protocol that this stack lacks. */
};

/* ---- Messages ---- */

enum {
  NEAP_CACHE_LINE = 64,
  /* The part of a descriptor that the data path uses: the fixed fields, and the headers with a
   * seqno or a counter. */
  NEAP_MSG_HOT_BYTES = 4 * NEAP_CACHE_LINE,
  /* How many messages ahead a loop prefetches. Processing them takes about as long as an access to
   * main memory. */
  NEAP_PREFETCH_DISTANCE = 8,
};

/* Starts loading the first NEAP_MSG_HOT_BYTES of `m`, which may be NULL, into the CPU cache. A
 * descriptor that has waited in a window or in the pool is usually no longer cached. */
static inline void neap_msg_prefetch(const struct neap_msg *m)
{
#pragma GCC unroll 4
  for (uintptr_t offset = 0; offset < NEAP_MSG_HOT_BYTES; offset += NEAP_CACHE_LINE)
    __builtin_prefetch((const void *)((uintptr_t)m + offset), 1);
}

/* Creates a multicast from the local member, with no body and no headers. The caller owns it. */
struct neap_msg *neap_msg_new(struct neap_stack *stack);

/* Creates a protocol message, marked NEAP_INTERNAL, with no body. `to` is the destination, or NULL
 * to multicast. `flags` is a bitwise OR of enum neap_flag. */
NEAP_EXPORT struct neap_msg *neap_msg_new_internal(
  struct neap_layer *layer, struct neap_peer *to, unsigned flags);

/* Creates a multicast from the local member whose body is a copy of `bytes`. */
struct neap_msg *neap_msg_new_bytes(struct neap_stack *stack, const void *bytes, uint32_t len);

/* Creates a message for data received in the buffer `slab`, adding references to the slab and to
 * both peers. `to` is NULL for a multicast. The decoder then fills in the type, flags, body and
 * headers. */
struct neap_msg *neap_msg_new_received(
  struct neap_peer *from, struct neap_peer *to, struct neap_slab *slab);

/* Destroys a message that has no references left. Only neap_msg_free() calls this. */
void neap_msg_destroy(struct neap_msg *m);

/* Releases one reference. The last one frees the message and reports it as processed to the layers
 * that track it (core/receipt.h). */
static inline void neap_msg_free(struct neap_msg *m)
{
  NEAP_ASSERT(m->refs);
  if (!--m->refs) neap_msg_destroy(m);
}

/* Returns a new message that shares the body of `m` and has a copy of its headers, marks and seqno.
 *
 * A Lua layer or plug-in may pass on clones instead of a message that it has received, even later.
 * The accounting then follows them (core/custody.h). In a built-in layer it stays with `m`. */
NEAP_EXPORT struct neap_msg *neap_msg_clone(const struct neap_msg *m);

/* Moves the trackers and origins of `m` to a new message without a body, which the caller owns. */
struct neap_msg *neap_msg_take_trackers(struct neap_msg *m);

/* Reports a message that the application holds as processed, as if it were freed. It stays
 * valid. */
NEAP_EXPORT void neap_msg_mark_processed(struct neap_msg *m);

/* Makes `m`, which a Lua layer or plug-in has created, count as a clone of `original`, which it has
 * received and still holds. Use it for a message that is unpacked from another, or replaces it.
 * `m` also gets the marks that tell the transport how to send `original`, and its flag
 * NEAP_LITERAL if the bodies are equal. */
NEAP_EXPORT void neap_msg_inherit(struct neap_msg *m, const struct neap_msg *original);

/* Takes ownership of `m` and returns a message whose body and addresses the caller may change. That
 * is `m`, unless a send window above the caller also holds it; then it is a clone. `m` must not be
 * in a batch. */
NEAP_EXPORT struct neap_msg *neap_msg_unshare(struct neap_msg *m);

/* Replaces the body of a passing message with a copy of `bytes`, for example to compress it. Keeps
 * the headers, the flags and all accounting, which continues to use the original length. A Java
 * object becomes plain bytes. `m` must come from neap_msg_unshare(). */
NEAP_EXPORT void neap_msg_set_body(struct neap_msg *m, const void *bytes, uint32_t len);

/* Sets the body of a new message to a copy of `bytes`, and the type to NEAP_TYPE_BYTES. The data of
 * variable-length header fields may be freed with the old body. */
NEAP_EXPORT void neap_msg_init_body(struct neap_msg *m, const void *bytes, uint32_t len);

/* Reduces the memory that the incoming message `m` pins, before it is stored for long. Copies its
 * body out of a much larger slab, and frees the bodies and headers of its origins. */
void neap_msg_compact(struct neap_msg *m);

/* Returns a copy of `bytes` that lives as long as the body of `m`, for use in a header field. */
struct neap_slice neap_msg_store(struct neap_msg *m, const void *bytes, uint32_t len);

/* Shortens the body to `len` bytes and returns the rest, which stays valid until the body is freed
 * or replaced. Headers do not own the data of their variable-length fields, so a layer appends that
 * data to the body and then splits it off. */
static inline struct neap_slice neap_msg_split_body(struct neap_msg *m, uint32_t len)
{
  struct neap_slice rest = {m->body + len, m->len - len};
  m->len = len;
  return rest;
}

/* Replaces the body with `len` bytes at `at` in `slab`, without copying, and sets the type to
 * NEAP_TYPE_BYTES. Adds a reference to the slab. */
void neap_msg_set_slice(
  struct neap_msg *m, struct neap_slab *slab, const uint8_t *at, uint32_t len);

/* Replace the sender or the destination (NULL to multicast). Both add a reference to the peer. */
NEAP_EXPORT void neap_msg_set_from(struct neap_msg *m, struct neap_peer *from);
NEAP_EXPORT void neap_msg_set_to(struct neap_msg *m, struct neap_peer *to);

/* Returns true if the message is out-of-band, that is, exempt from ordering. */
static inline bool neap_oob(const struct neap_msg *m)
{
  return (m->flags & NEAP_OOB) != 0;
}

/* Returns true if an incoming message has come through a reliable layer. It would not be sent
 * again, so it must not be dropped for lack of space, and its sender's window bounds the number of
 * such messages. Clones and reassembled messages keep this property. */
static inline bool neap_msg_is_reliable(const struct neap_msg *m)
{
  return (m->marks & NEAP_RELIABLE) != 0;
}

/* Returns false if an incoming message in a group of Neap members is certainly a layer's own. */
static inline bool neap_msg_may_be_data(const struct neap_msg *m)
{
  return m->type != NEAP_TYPE_EMPTY && !(m->marks & NEAP_INTERNAL);
}

/* Returns true if a state transfer is delivering the multicast again (NEAP_REPLAYED). Also records
 * that the layer has considered this; see the rules in core/layer.h. */
static inline bool neap_msg_is_replayed(struct neap_msg *m)
{
  if (m->marks & NEAP_REPLAYED) m->marks |= NEAP_REPLAY_TESTED;
  return (m->marks & NEAP_REPLAYED) != 0;
}

/* Returns true if the provider of mcast_reliable must pass up a copy of the outgoing multicast. */
static inline bool neap_msg_needs_loopback(const struct neap_msg *m)
{
  if (m->to || m->marks & NEAP_NO_LOOPBACK) return false;
  return !(m->marks & NEAP_INTERNAL && m->flags & NEAP_NO_RELIABILITY);
}

/* Returns true if freeing `m` may notify a layer (core/receipt.h). */
static inline bool neap_msg_is_tracked(const struct neap_msg *m)
{
  return m->receipts || m->byte_counter || m->watches || m->origin;
}

/* Returns the seqno of the last fragment of an incoming message. m->seqno is that of the first. */
static inline uint64_t neap_msg_last_seqno(const struct neap_msg *m)
{
  /* The origin of a forwarded multicast is a unicast, whose seqno is of another stream. */
  while (m->origin && !m->receipts && (m->to || !m->origin->to)) m = m->origin;
  return m->seqno;
}

/* ---- Slabs ---- */

/* Returns an empty buffer (slab) of at least `size` bytes, with one reference. */
struct neap_slab *neap_slab_new(struct neap_world *world, uint32_t size);

/* Like neap_slab_new, but does not round `size` up. For little data that is kept for long. */
struct neap_slab *neap_slab_new_exact(struct neap_world *world, uint32_t size);

/* Releases one reference. The last one frees the slab or returns it to the world's pool. */
void neap_slab_free(struct neap_world *world, struct neap_slab *slab);

/* Frees the unused slabs that exceed NEAP_SLAB_BYTES, if none has been used for a while or the
 * world is closing. Call it now and then. */
void neap_slab_trim(struct neap_world *world, bool is_closing);

/* Adds a reference and returns `slab`. */
static inline struct neap_slab *neap_slab_ref(struct neap_slab *slab)
{
  slab->refs++;
  return slab;
}

/* ---- Batches ---- */

/* Returns true if two messages may reach a handler in one batch: they have the same sender, are
 * both multicasts or both unicasts, and are both regular or both OOB. */
static inline bool neap_same_run(const struct neap_msg *a, const struct neap_msg *b)
{
  return a->from == b->from && !a->to == !b->to && !((a->flags ^ b->flags) & NEAP_OOB);
}

/* Appends `m` to the batch, which takes ownership of it. */
static inline void neap_batch_push(struct neap_batch *batch, struct neap_msg *m)
{
  m->next = NULL;
  if (batch->last) {
    batch->mixed |= !neap_same_run(batch->last, m);
    batch->last->next = m;
  } else {
    batch->first = m;
  }
  batch->last = m;
  batch->count++;
  batch->bytes += m->len;
  batch->hdr_mask |= m->present;
  batch->stray |= (m->marks & NEAP_STRAY) != 0;
}

/* Removes the first message and returns it; the caller owns it. If the batch is empty, resets its
 * flags and returns NULL. */
static inline struct neap_msg *neap_batch_pop(struct neap_batch *batch)
{
  struct neap_msg *m = batch->first;
  if (!m) {
    *batch = (struct neap_batch){0};
    return NULL;
  }
  batch->first = m->next;
  if (!m->next) batch->last = NULL;
  batch->count--;
  batch->bytes -= m->len;
  m->next = NULL;
  return m;
}

/* Removes and frees the first `count` messages. The batch must have at least that many. */
static inline void neap_batch_free_first(struct neap_batch *batch, uint32_t count)
{
  struct neap_msg *m = batch->first, *next;
  NEAP_ASSERT(count <= batch->count);
  batch->count -= count;
  for (; count; count--, m = next) {
    next = m->next;
    batch->bytes -= m->len;
    m->next = NULL;
    neap_msg_free(m);
  }
  batch->first = m;
  if (!m) *batch = (struct neap_batch){0};
}

/* Moves the first `count` messages of `batch` to the end of `to` in constant time. The caller
 * supplies the last of these messages and the total length of their bodies. */
static inline void neap_batch_move_first(struct neap_batch *batch, struct neap_msg *last,
  uint32_t count, uint32_t bytes, struct neap_batch *to)
{
  NEAP_ASSERT(count && count <= batch->count);
  to->hdr_mask |= batch->hdr_mask;
  to->stray |= batch->stray;
  to->mixed |= batch->mixed || (to->last && !neap_same_run(to->last, batch->first));
  if (to->last)
    to->last->next = batch->first;
  else
    to->first = batch->first;
  to->last = last;
  to->count += count;
  to->bytes += bytes;
  batch->first = last->next;
  batch->count -= count;
  batch->bytes -= bytes;
  last->next = NULL;
  if (!batch->first) *batch = (struct neap_batch){0};
}

/* Moves all messages of `more` to the end of `batch`, leaving `more` empty. */
void neap_batch_append(struct neap_batch *batch, struct neap_batch *more);

/* Frees all messages in the batch and leaves it empty. */
void neap_batch_free(struct neap_batch *batch);

#endif
