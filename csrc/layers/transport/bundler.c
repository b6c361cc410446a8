/* The bundler: encodes each outgoing message directly into the open packet of its destination.
 *
 * A packet is sent when the next message does not fit, after a message flagged DONT_BUNDLE, and
 * when the stack has no more work queued. Each open packet occupies one of a fixed number of
 * bundles, so a packet is also sent when another destination needs its bundle. A message marked
 * NEAP_OWN_PACKET shares its packet with no other, and over TCP, an expedited one only with others
 * of its kind. Without IP multicast, the application's unreliable messages also have packets of
 * their own.
 *
 *   slab   | earlier packet | version bits dest src cluster | count | message | message | free |
 *                           ^begin                  count_at^       ^first              ^w.at
 *
 * Every packet starts as a JGroups message list. A list of one is converted in place to the shorter
 * single-message format. The space left in a slab is used for the next packet.
 *
 * Invariant: a unicast bundle has a destination exactly while its packet is open, and the address
 * cache entry of that destination has the index of the bundle. */

#include "layers/transport/transport.h"

#include "base/minmax.h"
#include "core/custody.h"

/* A packet buffer (slab) is used for another packet only if this many bytes are free. Small packets
 * such as acks can then share most of a slab, while bulk traffic is not split into tiny packets. */
enum { SPARE_MIN = 8192 };

enum {
  /* Bytes before the addresses in a single-message packet: the version (2), the packet flags (1)
   * and the message's fixed fields (LEAD_BYTES). */
  SINGLE_HDR_BYTES = 8,
  /* Size of the fixed fields that start an encoded message: the type (2), a byte that tells which
   * addresses follow (1), and the flags (2). */
  LEAD_BYTES = 5,
  ADDR_BYTES = 17,     /* An encoded member address. */
  NULL_ADDR_BYTES = 1, /* An encoded null address. */
  COUNT_BYTES = 4,     /* The message count in the header of a bundled packet. */
  DEST_OFFSET = 3,     /* Offset of a bundled packet's destination, after version and flags. */
};
/* Bits of an encoded message's leading byte, which tell which addresses are present. */
enum { DESTINATION = 1, SOURCE = 2 };

/* Returns a buffer that is empty if `fresh`, and otherwise has at least SPARE_MIN bytes free. */
static struct neap_slab *take_slab(struct neap_transport *t, bool fresh)
{
  struct neap_slab *slab = t->bundler.spare_slab;
  if (!slab || fresh) return neap_slab_new(neap_world_of(&t->layer), NEAP_SLAB_BYTES);
  t->bundler.spare_slab = NULL;
  if (slab->refs == 1) slab->used = 0; /* A quiet member then touches only the first pages. */
  return slab;
}

/* Releases a buffer from take_slab() that has been filled up to `end`. */
static void recycle_slab(struct neap_transport *t, struct neap_slab *slab, const uint8_t *end)
{
  slab->used = (uint32_t)(end - slab->at + 7) & ~7u;
  if (slab->used > slab->size) slab->used = slab->size;
  if (!t->bundler.spare_slab && slab->size - slab->used >= SPARE_MIN)
    t->bundler.spare_slab = slab;
  else
    neap_slab_free(neap_world_of(&t->layer), slab);
}

/* Releases the packet buffer of `b`, keeping any large unused part for a later packet. `b` stays
 * assigned to its destination. */
static void packet_close(struct neap_transport *t, struct neap_bundle *b)
{
  recycle_slab(t, b->slab, b->w.at);
  b->slab = NULL;
  t->bundler.open &= ~((uint32_t)1 << (b - t->bundler.bundles));
}

/* Starts a multi-message packet (a JGroups message list): copies the pre-encoded packet header into
 * the buffer and fills in the destination. */
static void open_list(struct neap_transport *t, struct neap_bundle *b)
{
  struct neap_writer w = {b->begin + DEST_OFFSET, b->begin + DEST_OFFSET + ADDR_BYTES, false};
  uint32_t len = b->to ? t->bundler.ucast_hdr_len : t->bundler.mcast_hdr_len;
  memcpy(b->begin, b->to ? t->bundler.ucast_hdr : t->bundler.mcast_hdr, len);
  if (b->to) neap_write_addr(&w, &b->to->addr);
  /* Even the smallest packet (NEAP_PACKET_MIN) has space for the header. */
  NEAP_ASSERT(len <= (size_t)(b->w.end - b->w.at));
  b->w.at += len;
  b->count_at = b->w.at - COUNT_BYTES;
}

static void packet_open(struct neap_transport *t, struct neap_bundle *b, bool fresh)
{
  b->slab = take_slab(t, fresh);
  uint32_t capacity = b->slab->size - b->slab->used;
  capacity =
    (uint32_t)neap_min(capacity, t->metrics.effective_max_packet - neap_transport_overhead(t));
  b->begin = b->slab->at + b->slab->used;
  b->w = (struct neap_writer){b->begin, b->begin + capacity, false};
  open_list(t, b);
  b->first = b->w.at;
  b->count = 0;
  b->ids = (struct neap_id_list){0};
  b->marks = 0;
  b->background = true;
  b->is_unreliable = false;
  t->bundler.open |= (uint32_t)1 << (b - t->bundler.bundles);
}

/* Converts a list of one message to the single-message format. Returns the new start of the packet.
 *
 *   list     version bits dest src cluster count | type leading flags      [src] headers ...
 *   single           version bits type leading flags [dest] src            [   ] headers ...
 *
 * The two addresses are adjacent in both formats, so one memmove is enough. */
static uint8_t *make_single(struct neap_transport *t, struct neap_bundle *b)
{
  uint8_t type[2], flags[2], *headers = b->first + LEAD_BYTES;
  bool own_source = b->first[2] & SOURCE;
  uint32_t dest = b->to ? ADDR_BYTES : 0, src = own_source ? 0 : ADDR_BYTES;
  memcpy(type, b->first, sizeof type);
  memcpy(flags, b->first + 3, sizeof flags);
  uint8_t *begin = headers - dest - src - SINGLE_HDR_BYTES;
  NEAP_ASSERT(begin >= b->begin);
  memmove(
    begin + SINGLE_HDR_BYTES, b->begin + DEST_OFFSET + (b->to ? 0 : NULL_ADDR_BYTES), dest + src);
  begin[0] = (uint8_t)(t->version >> 8);
  begin[1] = (uint8_t)t->version;
  begin[2] = b->to ? 0 : NEAP_PACKET_MULTICAST;
  memcpy(begin + 3, type, sizeof type);
  begin[5] = b->to ? DESTINATION | SOURCE : SOURCE;
  memcpy(begin + 6, flags, sizeof flags);
  t->metrics.single_message_packets++;
  return begin;
}

/* Returns a unicast to `member` with the contents of a multicast in the single-message format. The
 * caller must free it. */
struct neap_buffer neap_transport_address_packet(
  struct neap_transport *t, struct neap_slice multicast, const struct neap_addr *member)
{
  uint32_t len = multicast.len + ADDR_BYTES;
  struct neap_slab *slab = neap_slab_new_exact(neap_world_of(&t->layer), len);
  struct neap_writer w = {slab->at, slab->at + len, false};
  neap_write_bytes(&w, multicast.at, SINGLE_HDR_BYTES);
  neap_write_addr(&w, member);
  neap_write_bytes(&w, multicast.at + SINGLE_HDR_BYTES, multicast.len - SINGLE_HDR_BYTES);
  NEAP_ASSERT(multicast.at[2] == NEAP_PACKET_MULTICAST && !w.full && w.at == w.end);
  slab->at[2] = 0;
  slab->at[5] = DESTINATION | SOURCE;
  slab->used = len;
  return (struct neap_buffer){slab, slab->at, len};
}

/* Sends `hdr` and `body` in a packet of their own to the transport of `to`, or of all members if
 * `to` is NULL. If body.at is NULL, the whole packet is padded with zeros to body.len bytes. */
void neap_transport_send_control(struct neap_transport *t, const struct neap_addr_entry *to,
  const struct neap_tp_ext_hdr *hdr, struct neap_slice body, bool background)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_slab *slab = take_slab(t, body.len + NEAP_PACKET_MIN > SPARE_MIN);
  struct neap_msg *m = neap_msg_new_internal(&t->layer, NULL, NEAP_OOB);
  uint8_t *begin = slab->at + slab->used;
  struct neap_writer w = {begin, slab->at + slab->size, false};
  neap_msg_set_slice(m, slab, begin, 0);
  *neap_tp_hdr_put(m, &t->layer) = (struct neap_tp_hdr){.cluster = t->cluster};
  *neap_tp_ext_hdr_put(m, &t->layer) = *hdr;
  neap_packet_write_single(
    &w, t->version, &stack->registry, m, to ? &to->peer->addr : NULL, &stack->self->addr);
  neap_msg_free(m);

  /* Replace the empty body, now that the size of the headers is known. */
  uint32_t headers = (uint32_t)(w.at - begin);
  if (!body.at) body.len -= (uint32_t)neap_min(body.len, headers + neap_transport_overhead(t));
  w.at -= sizeof(uint32_t);
  neap_write_u32(&w, body.len);
  uint8_t *at = neap_writer_reserve(&w, body.len);
  NEAP_ASSERT(at && (!body.len || headers <= NEAP_CONTROL_OVERHEAD + t->cluster.len));
  if (body.at)
    memcpy(at, body.at, body.len);
  else
    memset(at, 0, body.len);
  t->metrics.messages_sent++;
  neap_transport_send(t, to ? &to->physical_addr : NULL, slab, begin, headers + body.len,
    background ? NEAP_BACKGROUND : 0);
  recycle_slab(t, slab, w.at);
}

/* Returns true if a packet of `len` bytes needs segments and all its receivers support them. */
static bool should_segment(const struct neap_transport *t, const struct neap_peer *to, uint32_t len)
{
  if (!t->path_limit || len <= t->metrics.effective_max_packet) return false;
  return to ? neap_peer_is_neap(to) : t->layer.view && neap_view_all_neap(t->layer.view);
}

/* Completes and transmits the packet in `b`, which has at least one message. */
static void transmit(struct neap_transport *t, struct neap_bundle *b)
{
  struct neap_addr_entry *to = b->to ? neap_peer_state_find(&t->layer, b->to) : NULL;
  uint8_t *begin = b->begin;
  if (b->count == 1)
    begin = make_single(t, b);
  else
    neap_packet_end_list(b->count_at, b->count);
  uint32_t len = (uint32_t)(b->w.at - begin), size = len + neap_transport_overhead(t);
  if (size > NEAP_PACKET_MIN) neap_transport_path_sent(t, to, size, b);
  unsigned marks = b->marks & (NEAP_TO_SEEDS | NEAP_EXPEDITED);
  if (b->background) marks |= NEAP_BACKGROUND;
  if (b->is_unreliable) marks |= NEAP_UNRELIABLE_PACKET;
  neap_world_of(&t->layer)->outgoing_ids = b->ids.first;
  if (should_segment(t, b->to, size))
    neap_transport_send_segments(t, to, (struct neap_slice){begin, len}, b->background);
  else
    neap_transport_send(t, b->to ? &b->physical_addr : NULL, b->slab, begin, len, marks);
  neap_world_of(&t->layer)->outgoing_ids = 0;
}

static void packet_send(struct neap_transport *t, struct neap_bundle *b)
{
  if (b->count) transmit(t, b);
  packet_close(t, b);
}

/* Sends the partly filled packet in `b`, if any, and makes `b` available for another
 * destination. */
static void bundle_release(struct neap_transport *t, struct neap_bundle *b)
{
  if (b->slab) packet_send(t, b);
  if (!b->to) return;
  struct neap_addr_entry *p = neap_peer_state_find(&t->layer, b->to);
  if (p) p->bundle = 0;
  neap_peer_unref(b->to);
  b->to = NULL;
}

/* Sends all partly filled packets. */
void neap_transport_send_bundles(struct neap_transport *t)
{
  while (t->bundler.open) bundle_release(t, &t->bundler.bundles[__builtin_ctz(t->bundler.open)]);
}

/* Sends the partly filled packet for one member, if there is one. */
void neap_transport_send_bundle(struct neap_transport *t, struct neap_addr_entry *p)
{
  if (p->bundle) bundle_release(t, &t->bundler.bundles[p->bundle]);
}

/* Returns the bundle (packet under construction) for the destination of `m`, assigning one if
 * needed. Returns NULL if the destination's physical address is unknown. */
static struct neap_bundle *bundle_for(struct neap_transport *t, const struct neap_msg *m)
{
  if (!m->to) return &t->bundler.bundles[0];
  struct neap_addr_entry *p = neap_transport_resolve(t, m->to);
  if (!p) return NULL;
  if (!p->bundle) {
    t->bundler.last_assigned = t->bundler.last_assigned % (NEAP_BUNDLES - 1) + 1;
    struct neap_bundle *b = &t->bundler.bundles[t->bundler.last_assigned];
    bundle_release(t, b);
    b->to = neap_peer_ref(m->to);
    b->physical_addr = p->physical_addr;
    p->bundle = (uint8_t)t->bundler.last_assigned;
  }
  return &t->bundler.bundles[p->bundle];
}

/* True if `m` belongs in a packet with NEAP_UNRELIABLE_PACKET. */
static inline bool needs_unreliable_lane(const struct neap_transport *t, const struct neap_msg *m)
{
  return m->flags & NEAP_NO_RELIABILITY && !(m->marks & NEAP_INTERNAL) && t->fan_out;
}

/* Lists the ids of `count` messages from `m` on, which have been added to the packet in `b`. */
static inline void list_ids(
  struct neap_transport *t, struct neap_bundle *b, const struct neap_msg *m, uint32_t count)
{
  struct neap_send_ids *ids = neap_world_of(&t->layer)->send_ids;
  for (; ids && count; count--, m = m->next) neap_send_ids_append(ids, &b->ids, m->send_id);
}

static inline void count_message(
  struct neap_transport *t, struct neap_bundle *b, const struct neap_msg *m)
{
  b->count++;
  list_ids(t, b, m, 1);
  b->marks |= m->marks;
  b->is_unreliable = needs_unreliable_lane(t, m);
  b->background &= (m->marks & NEAP_BACKGROUND) != 0;
  t->metrics.messages_sent++;
}

/* Appends `m` to the packet in `b` by copying the cached headers of an earlier message. Returns
 * false if `m` does not fit, or differs from that message in a constant field. */
static inline bool encode_fast(
  struct neap_transport *t, struct neap_bundle *b, const struct neap_msg *m)
{
  if (m->from != t->layer.stack->self || !neap_fastpath_write(&t->tx_fastpath, &b->w, m))
    return false;
  count_message(t, b, m);
  return true;
}

/* Appends `m` to the packet `b` with the generic encoder instead of the cached headers of
 * wire/fastpath.h. Returns false if the message does not fit. */
static bool encode(struct neap_transport *t, struct neap_bundle *b, struct neap_msg *m)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_writer w = b->w;
  bool own = m->from == stack->self;
  if (m->len > (size_t)(w.end - w.at)) return false;
  *neap_tp_hdr_put(m, &t->layer) = (struct neap_tp_hdr){.cluster = t->cluster};
  neap_packet_write_message(&w, &stack->registry, m, own ? NULL : &m->from->addr, NULL, 0);
  if (w.full) return false;
  if (own)
    neap_fastpath_on_miss(&t->tx_fastpath, &stack->registry, b->w.at, (size_t)(w.at - b->w.at), m);
  b->w.at = w.at;
  count_message(t, b, m);
  return true;
}

/* Sends a message that exceeds max_packet in a packet of its own. Drops the message if it also
 * exceeds the maximum datagram size. */
static void send_oversize(struct neap_transport *t, struct neap_bundle *b, struct neap_msg *m)
{
  uint32_t capacity = b->slab->size - b->slab->used;
  b->w.end = b->begin + neap_min(capacity, t->max_datagram - neap_transport_overhead(t));
  if (encode(t, b, m)) {
    t->metrics.oversize++;
  } else {
    t->metrics.dropped_too_big++;
    int64_t size = neap_packet_size(&t->layer.stack->registry, m);
    neap_custody_on_too_big(t->layer.stack, m, size - (b->w.end - b->w.at));
    if (neap_may_warn(&t->size_warnings, neap_now(&t->layer)))
      neap_warn(&t->layer, NULL,
        "dropping a message with a body of %u bytes, which with its headers exceeds the largest "
        "packet (%u bytes); if a layer enlarges messages, lower frag.frag_size",
        (unsigned)m->len, (unsigned)t->max_datagram);
  }
  packet_send(t, b);
}

static void send_msg(struct neap_transport *t, struct neap_msg *m)
{
  struct neap_bundle *b = bundle_for(t, m);
  if (!b) {
    t->metrics.dropped_no_address++;
    return;
  }
  /* Other multicasts must not go to the seeds with one that is meant for them, and other
   * messages must not overtake a send queue. */
  bool alone = m->marks & NEAP_OWN_PACKET || (t->fan_out && m->marks & NEAP_TO_SEEDS);
  bool changes_lane = (m->marks ^ b->marks) & NEAP_EXPEDITED && t->layer.stack->transport.over_tcp;
  changes_lane |= needs_unreliable_lane(t, m) != b->is_unreliable;
  if ((alone || changes_lane) && b->slab) packet_send(t, b);
  if (!b->slab) packet_open(t, b, false);
  if (!encode_fast(t, b, m) && !encode(t, b, m)) {
    packet_send(t, b);
    /* A spare buffer has SPARE_MIN bytes free. Larger packets and messages need a new buffer. */
    uint32_t size = neap_packet_size(&t->layer.stack->registry, m) + NEAP_PACKET_MIN;
    packet_open(t, b, t->metrics.effective_max_packet > SPARE_MIN || size > SPARE_MIN);
    if (!encode_fast(t, b, m) && !encode(t, b, m)) send_oversize(t, b, m);
  }
  if (m->flags & NEAP_DONT_BUNDLE) t->bundler.urgent = true;
  if (m->flags & NEAP_DONT_BUNDLE || alone || !b->slab) bundle_release(t, b);
}

/* Adds a clone of the outgoing message `m` to the batch `up`, for delivery to this member. A clone
 * is needed because a retransmission window may still refer to `m`. */
static void loop_back(struct neap_transport *t, struct neap_msg *m, struct neap_batch *up)
{
  t->metrics.looped_back++;
  neap_batch_push(up, neap_msg_clone(m));
}

/* Encodes and frees the multicasts at the front of a batch, as long as they fit the open packet and
 * can reuse the cached encoding of an earlier message's headers. */
static void send_batch_fast(struct neap_transport *t, struct neap_batch *batch)
{
  struct neap_bundle *b = &t->bundler.bundles[0];
  const struct neap_msg *first = batch->first;
  if (!first || !b->slab || first->to || first->from != t->layer.stack->self) return;
  if (t->layer.stack->transport.loopback) return;
  if (b->marks & NEAP_EXPEDITED || needs_unreliable_lane(t, first) != b->is_unreliable) return;
  uint32_t count = neap_fastpath_write_batch(&t->tx_fastpath, &b->w, first, &b->background);
  b->count += count;
  list_ids(t, b, first, count);
  t->metrics.messages_sent += count;
  neap_batch_free_first(batch, count);
}

/* Encodes the messages of `batch` into outgoing packets and frees them. Messages addressed to this
 * member are passed back up the stack instead of being sent. Urgent packets leave at once. */
void neap_transport_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_batch up = {0};
  struct neap_msg *m;
  while (send_batch_fast(t, batch), (m = neap_batch_pop(batch))) {
    if (m->to && m->to->self) {
      loop_back(t, m, &up);
    } else if (m->to && m->to->is_placeholder) {
      neap_name_queue_add(&t->unresolved, m);
      neap_timer_reduce(layer, &t->unresolved.timer, 0);
      if (!(m->marks & NEAP_BACKGROUND)) neap_timer_promote(&t->unresolved.timer);
      continue;
    } else {
      send_msg(t, m);
      if (!m->to && layer->stack->transport.loopback &&
          !(m->marks & (NEAP_INTERNAL | NEAP_NO_LOOPBACK)))
        loop_back(t, m, &up);
    }
    neap_msg_free(m);
  }
  neap_pass_up(layer, &up);
  if (t->bundler.urgent) t->send_queued(t);
}

/* ---- Lifecycle ---- */

static uint32_t write_list_hdr(
  const struct neap_transport *t, uint8_t *hdr, const struct neap_addr *dest)
{
  struct neap_writer w = {hdr, hdr + NEAP_PACKET_MIN, false};
  const struct neap_addr *src = &t->layer.stack->self->addr;
  uint8_t *count =
    neap_packet_begin_list(&w, t->version, dest, src, (const char *)t->cluster.at, t->cluster.len);
  NEAP_ASSERT(count);
  return (uint32_t)(w.at - hdr);
}

/* Encodes the multicast and unicast packet headers once, for copying into each outgoing packet.
 * t->cluster and t->version must already be set. */
void neap_transport_bundler_open(struct neap_transport *t)
{
  t->bundler.mcast_hdr_len = write_list_hdr(t, t->bundler.mcast_hdr, NULL);
  t->bundler.ucast_hdr_len = write_list_hdr(t, t->bundler.ucast_hdr, &t->layer.stack->self->addr);
  /* The transport header (the cluster name) is the same on all messages, so avoid attaching it to
   * each one. The fast path encoder writes an `implicit` header even if the message lacks it, and
   * the fast path decoder skips it. */
  t->tx_fastpath.implicit = t->rx_fastpath.implicit = (uint64_t)1 << t->layer.slots[0];
  /* The fast path decoder passes messages straight up, but control messages are for this layer. */
  t->rx_fastpath.excluded = (uint64_t)1 << t->layer.slots[1];
}

/* Sends all partly filled packets and frees the spare packet buffer. */
void neap_transport_bundler_close(struct neap_transport *t)
{
  neap_transport_send_bundles(t);
  if (t->bundler.spare_slab) neap_slab_free(neap_world_of(&t->layer), t->bundler.spare_slab);
  t->bundler.spare_slab = NULL;
}

/* Asserts that the packets being filled agree with the t->bundler.open bit mask and with the
 * address cache entries of their destinations. */
void neap_transport_bundler_check(const struct neap_transport *t)
{
  for (uint32_t i = 0; i < NEAP_BUNDLES; i++) {
    const struct neap_bundle *b = &t->bundler.bundles[i];
    NEAP_ASSERT(!b->slab == !(t->bundler.open >> i & 1));
    if (i) NEAP_ASSERT(!b->slab == !b->to);
    if (!b->to) continue;
    const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, b->to);
    NEAP_ASSERT(p && p->bundle == i);
  }
  NEAP_ASSERT(!t->bundler.spare_slab ||
              t->bundler.spare_slab->size - t->bundler.spare_slab->used >= SPARE_MIN);
}
