/* The receive path of a transport, and the lifecycle of struct neap_transport.
 *
 * Packets are untrusted, and every drop is counted by reason. An invalid packet header drops the
 * whole packet; an invalid message drops the rest of the packet. Payloads and variable-length
 * fields point into the packet, so each message holds a reference to its slab.
 *
 * No layer but discovery receives a message from a Neap member of another protocol version, or from
 * one with other layers (mismatch.c). */

#include "layers/transport/transport.h"

#include "debug/packet_buffer.h"
#include "wire/compat.h"
#include "wire/label.h"
#include "wire/sealed.h"

#include <stdio.h>

/* Messages passed up per batch. A packet may hold hundreds; smaller batches stay in the CPU cache
 * from one layer to the next. */
enum { BATCH = 64 };

/* Bytes of a packet kept free for headers, apart from two copies of the cluster name. The largest
 * case is the first fragment of a synchronous unicast: 62 bytes for the packet and the message, 37
 * for unicast, 24 for frag, 23 for rsvp and 14 for a timestamp. A retransmitted multicast needs
 * less. */
enum { HEADER_RESERVE = 160 };

/* A sender with another wire version is remembered for this long after its last packet. The value
 * is a guess; it allows NEAP_MISMATCHES warnings per period. */
#define MISMATCH_TIMEOUT NEAP_S(600)

/* Returns the peer for `src` (borrowed) and notes that it was heard. Returns NULL if the address is
 * null or the peer table is full. */
static struct neap_peer *sender_of(struct neap_transport *t, const struct neap_addr *src)
{
  if (!t->sender || !neap_addr_equal(&t->sender->addr, src)) {
    struct neap_peer *peer = neap_peer_intern(t->layer.stack, src);
    if (!peer) return NULL;
    neap_peer_ref(peer);
    neap_peer_unref(t->sender);
    t->sender = peer;
  }
  t->sender->heard_at = neap_now(&t->layer);
  if (!t->sender->self) t->layer.stack->transport.heard_at = t->sender->heard_at;
  return t->sender;
}

/* Returns true if a warning about the format or label of the packets from t->source is due, which
 * is once per sender. */
static bool is_new_mismatch(struct neap_transport *t)
{
  uint64_t now = neap_now(&t->layer);
  struct neap_mismatch *unused = NULL;
  for (struct neap_mismatch *m = t->mismatches; m < t->mismatches + NEAP_MISMATCHES; m++) {
    if (neap_addr_equal(&m->from, t->source)) {
      m->expires_at = now + MISMATCH_TIMEOUT;
      return false;
    }
    if (now >= m->expires_at) unused = m;
  }
  if (!unused) return false;
  *unused = (struct neap_mismatch){*t->source, now + MISMATCH_TIMEOUT};
  neap_stack_ready(t->layer.stack);
  return true;
}

/* Records the name of another cluster, in place of the one that has been silent the longest. */
static __attribute__((cold, noinline)) void remember_cluster(
  struct neap_transport *t, struct neap_slice cluster)
{
  struct neap_other_cluster heard = {.heard_at = neap_now(&t->layer)}, *entry = t->other_clusters;
  for (size_t i = 0; i < cluster.len && i < sizeof heard.name - 1; i++)
    heard.name[i] = cluster.at[i] >= ' ' && cluster.at[i] <= '~' ? (char)cluster.at[i] : '?';
  for (size_t i = 0; i < sizeof t->other_clusters / sizeof heard; i++) {
    struct neap_other_cluster *other = &t->other_clusters[i];
    bool is_same = !strcmp(other->name, heard.name);
    if (is_same || other->heard_at < entry->heard_at) entry = other;
    if (is_same) break;
  }
  *entry = heard;
  if (neap_label_differs(t->cluster, cluster) && is_new_mismatch(t))
    neap_label_warn(&t->layer, cluster, t->source);
}

/* Tests whether a packet belongs to another cluster, and remembers its name if so. */
static inline bool is_other_cluster(struct neap_transport *t, struct neap_slice cluster)
{
  if (cluster.len == t->cluster.len && !memcmp(cluster.at, t->cluster.at, cluster.len))
    return false;
  remember_cluster(t, cluster);
  return true;
}

static bool is_other_target(const struct neap_transport *t, const struct neap_addr *dest)
{
  const struct neap_peer *self = t->layer.stack->self;
  if (neap_addr_none(dest) || neap_addr_equal(dest, &self->addr)) return false;
  struct neap_addr name = neap_name_address(t->layer.stack, self->name);
  return !neap_addr_equal(dest, &t->physical_addr) && !neap_addr_equal(dest, &name);
}

/* Returns NEAP_FAULT_NONE if a decoded message is meant for this cluster and this member. Otherwise
 * returns the reason for dropping the message. */
static enum neap_fault validate_msg(struct neap_transport *t, const struct neap_packet *p,
  const struct neap_msg *m, const struct neap_decode_info *arrival)
{
  const struct neap_tp_hdr *hdr = neap_tp_hdr_get(m, &t->layer);
  /* For a multi-message packet, open_packet() has already checked the cluster and destination. */
  if (p->bits & NEAP_PACKET_LIST) return NEAP_FAULT_NONE;
  if (hdr && hdr->cluster.at && is_other_cluster(t, hdr->cluster)) return NEAP_FAULT_CLUSTER;
  return is_other_target(t, &arrival->dest) ? NEAP_FAULT_TARGET : NEAP_FAULT_NONE;
}

/* Returns true if the valid message `m` or its packet names the cluster, as all from JGroups do. */
static bool has_cluster_name(
  const struct neap_transport *t, const struct neap_packet *p, const struct neap_msg *m)
{
  const struct neap_tp_hdr *hdr = neap_tp_hdr_get(m, &t->layer);
  return p->bits & NEAP_PACKET_LIST ? p->cluster.at != NULL : hdr && hdr->cluster.at;
}

static void drop(struct neap_msg *m, uint64_t *counter)
{
  ++*counter;
  neap_msg_free(m);
}

/* Adds m to the batch, or drops it if it is a round-trip time ping. Takes ownership of m. */
static inline void accept_msg(
  struct neap_transport *t, struct neap_batch *batch, struct neap_msg *m)
{
  const struct neap_tp_hdr *hdr = neap_tp_hdr_get(m, &t->layer);
  if (hdr && hdr->flag) {
    neap_fastpath_reset(&t->rx_fastpath);
    drop(m, &t->metrics.rtt_pings_ignored);
    return;
  }
  t->metrics.messages_received++;
  neap_batch_push(batch, m);
}

/* Counts a fault in the packet that is being decoded, and logs it at a limited rate. */
void neap_transport_count_bad(struct neap_transport *t, enum neap_fault fault)
{
  /* Groups may share a port, and a restarted member receives its predecessor's packets. */
  bool is_normal =
    fault == NEAP_FAULT_CLUSTER || fault == NEAP_FAULT_TARGET || fault == NEAP_FAULT_SEALED;
  char from[NEAP_ADDR_TEXT], total[24];
  t->metrics.bad[fault]++;
  if (!neap_may_warn(&t->bad_logs[fault], neap_now(&t->layer))) return;
  snprintf(total, sizeof total, "%llu", (unsigned long long)t->metrics.bad[fault]);
  struct neap_record record = {is_normal ? NEAP_LEVEL_DEBUG : NEAP_LEVEL_WARNING, "bad_packet",
    "dropped a packet",
    .fields = {{"reason", neap_fault_text(fault)}, {"from", neap_addr_text(t->source, from)},
      {"total", total, true}}};
  neap_layer_log(&t->layer, &record);
}

/* Handles and frees a message from the transport of another member. */
static void on_control(struct neap_transport *t, struct neap_msg *m)
{
  const struct neap_tp_ext_hdr *hdr = neap_tp_ext_hdr_get(m, &t->layer);
  if (hdr->type == NEAP_TP_UNREACHABLE) neap_transport_on_unreachable(t, m->from, &hdr->source);
  struct neap_addr_entry *p =
    neap_peer_is_neap(m->from) ? neap_transport_resolve(t, m->from) : NULL;
  if (p && hdr->type == NEAP_TP_QUERY) neap_transport_on_query(t, p, hdr);
  if (p && hdr->type == NEAP_TP_REPORT) neap_transport_on_report(t, p, hdr);
  if (p && hdr->type == NEAP_TP_NOTICE) neap_transport_on_notice(t, p, hdr);
  if (p && hdr->type == NEAP_TP_MISSED) neap_transport_on_missed(t, p);
  if (p && hdr->type == NEAP_TP_REFUSAL) neap_transport_on_relayed_refusal(t, p, &hdr->refused);
  if (p && hdr->type == NEAP_TP_LEAVING) neap_transport_on_leaving(t, p);
  /* t->reassembled is set while that packet is decoded, so segments cannot nest. */
  if (p && hdr->type == NEAP_TP_SEGMENT && !t->reassembled)
    t->reassembled = neap_transport_add_segment(t, hdr, (struct neap_slice){m->body, m->len});
  if (hdr->type == NEAP_TP_ALIVE) m->from->transport_replied_at = neap_now(&t->layer);
  if (hdr->type < NEAP_TP_QUERY || hdr->type > NEAP_TP_ALIVE)
    neap_transport_count_bad(t, NEAP_FAULT_VALUE);
  neap_msg_free(m);
}

/* Answers a ping of fd_all, which this stack lacks. The sender would otherwise find that the link
 * has failed, and exclude one of its ends. */
static void answer_link_ping(struct neap_transport *t, struct neap_peer *from)
{
  if (!neap_in_view(t->layer.view, from)) return;
  const struct neap_addr_entry *p = neap_transport_resolve(t, from);
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_ALIVE};
  if (p) neap_transport_send_control(t, p, &hdr, (struct neap_slice){0}, true);
}

/* Counts and reports a header of an optional layer that the decoder has left out. */
static void on_changed_header(
  struct neap_transport *t, struct neap_peer *from, const struct neap_slot *slot)
{
  char name[NEAP_ADDR_TEXT];
  t->metrics.changed_headers++;
  if (!neap_may_warn(&t->changed_header_warnings, neap_now(&t->layer))) return;
  neap_warn(&t->layer, from,
    "ignoring the header of the optional layer %s from %s, which declares other fields",
    slot->forms->name, neap_peer_text(from, name));
}

/* Counts a stray message, and compares the protocols of a JGroups sender with this stack's. */
static void observe_headers(
  struct neap_transport *t, const struct neap_msg *m, const struct neap_decode_info *arrival)
{
  if (arrival->stray_protocol) t->metrics.strays[neap_compat_role(arrival->stray_protocol)]++;
  if (arrival->changed) on_changed_header(t, m->from, arrival->changed);
  if (neap_peer_is_neap(m->from)) return;
  for (unsigned i = 0; i < arrival->order_count; i++) {
    /* The fast path lists the transport's header, but leaves its slot uninitialized. */
    if (!(m->present >> arrival->order[i] & 1)) continue;
    const struct neap_slot *slot = &t->layer.stack->registry.slots[arrival->order[i]];
    uint16_t protocol = neap_slot_header(slot, m)->protocol;
    neap_compat_observe(&t->layer, m->from, protocol, false);
  }
  if (arrival->stray_protocol)
    neap_compat_observe(&t->layer, m->from, arrival->stray_protocol, true);
}

/* Reports the protocol of a header that cannot be decoded. The cluster name may follow that header,
 * so only a sender that is already known counts. */
static void observe_unknown_header(struct neap_transport *t, const struct neap_decode_info *arrival)
{
  struct neap_peer *from = neap_peer_find(t->layer.stack, &arrival->src);
  if (from && neap_peer_is_jgroups(from))
    neap_compat_observe(&t->layer, from, arrival->stray_protocol, true);
}

static bool is_discovery(
  const struct neap_transport *t, const struct neap_msg *m, const struct neap_decode_info *arrival)
{
  for (unsigned i = 0; i < arrival->order_count; i++) {
    if (!(m->present >> arrival->order[i] & 1)) continue;
    const struct neap_slot *slot = &t->layer.stack->registry.slots[arrival->order[i]];
    if (neap_compat_role(neap_slot_header(slot, m)->protocol) == NEAP_ROLE_DISCOVERY) return true;
  }
  return false;
}

/* Warns about the sender of `m`, which has another protocol version or stack, and drops the message
 * unless it is for discovery. From that, a joiner learns of a group that it cannot join. */
static __attribute__((cold, noinline)) void on_incompatible(struct neap_transport *t,
  struct neap_batch *batch, struct neap_msg *m, const struct neap_decode_info *arrival)
{
  if (m->from->has_other_stack)
    neap_transport_on_other_stack(t, m, arrival);
  else
    neap_compat_observe_protocol_version(&t->layer, m->from, t->source);
  if (is_discovery(t, m, arrival))
    accept_msg(t, batch, m);
  else if (m->from->has_other_stack)
    drop(m, &t->metrics.dropped_other_stack);
  else
    drop(m, &t->metrics.bad[NEAP_FAULT_VERSION]);
}

static void warn_peer_limit(struct neap_transport *t)
{
  char from[NEAP_ADDR_TEXT];
  if (!neap_may_warn(&t->peer_limit_warnings, neap_now(&t->layer))) return;
  neap_warn(&t->layer, NULL,
    "dropping packets from %s: too many senders outside the view; joins are blocked until some "
    "expire",
    neap_addr_text(t->source, from));
  neap_stack_ready(t->layer.stack);
}

/* Returns why a message could not be decoded. If its sender has another protocol version, that is
 * the reason, because the message may be valid in that version. */
static enum neap_fault decoding_fault(
  const struct neap_packet *p, const struct neap_decode_info *arrival)
{
  unsigned version = neap_addr_protocol_version(&arrival->src);
  return version && version != NEAP_PROTOCOL_VERSION ? NEAP_FAULT_VERSION : p->r.fault;
}

/* Decodes the packet's next message into `m`, then adds `m` to `batch` or frees it. Returns false
 * if the message is invalid, in which case the caller must drop the rest of the packet. */
static bool read_next(
  struct neap_transport *t, struct neap_packet *p, struct neap_batch *batch, struct neap_msg *m)
{
  struct neap_decode_info arrival;
  bool decoded = neap_packet_next(p, m, &arrival);
  enum neap_fault fault = decoded ? validate_msg(t, p, m, &arrival) : decoding_fault(p, &arrival);
  if (!decoded || fault) {
    /* Decoding may have cached the headers of this invalid message. Clear the cache, because the
     * fast path accepts messages with matching headers without validating them. */
    neap_fastpath_reset(&t->rx_fastpath);
    neap_transport_count_bad(t, fault);
    if (fault == NEAP_FAULT_HEADER) observe_unknown_header(t, &arrival);
    neap_msg_free(m);
    return false;
  }
  struct neap_peer *from = sender_of(t, &arrival.src);
  if (!from && arrival.src.kind != NEAP_ADDR_UUID) {
    neap_transport_count_bad(t, NEAP_FAULT_ADDRESS);
    if (neap_compat_is_unsupported_addr(&arrival.src) && has_cluster_name(t, p, m))
      neap_compat_observe_addr(&t->layer, &arrival.src, t->source);
    neap_msg_free(m);
  } else if (!from) {
    drop(m, &t->metrics.dropped_peer_limit);
    warn_peer_limit(t);
  } else if (from->self) {
    /* Another member retransmitted a message that this member sent and therefore already has. */
    drop(m, &t->metrics.dropped_own);
  } else {
    neap_msg_set_from(m, from);
    if (!(p->bits & NEAP_PACKET_LIST)) p->src = arrival.src;
    neap_msg_set_to(m, neap_addr_none(&arrival.dest) ? NULL : t->layer.stack->self);
    observe_headers(t, m, &arrival);
    if (arrival.stray_protocol == NEAP_EXT_FD_ALL) answer_link_ping(t, from);
    if (neap_peer_is_incompatible(from))
      on_incompatible(t, batch, m, &arrival);
    else if (neap_tp_ext_hdr_get(m, &t->layer))
      on_control(t, m);
    else
      accept_msg(t, batch, m);
  }
  return true;
}

/* Passes a batch up. If its packet had only periodic traffic, such as heartbeats, first marks the
 * messages NEAP_BACKGROUND. The simulator ignores such messages when it decides whether the group
 * is idle. */
static void pass_batch_up(
  struct neap_transport *t, struct neap_batch *batch, const struct neap_slab *slab)
{
  for (struct neap_msg *m = slab->background ? batch->first : NULL; m; m = m->next)
    m->marks |= NEAP_BACKGROUND;
  neap_pass_up(&t->layer, batch);
}

/* Decodes the messages of `p` and passes them up in batches. The packet header is already read.
 * Returns false if the packet has no messages or an invalid one. `packet` is the start of the
 * packet, for the packet buffer, or NULL if its segments have been recorded instead. */
static bool read_all(
  struct neap_transport *t, struct neap_packet *p, struct neap_slab *slab, const uint8_t *packet)
{
  const uint8_t *messages = p->r.at;
  uint32_t count = (uint32_t)p->left;
  struct neap_peer *self = t->layer.stack->self, *from = NULL;
  struct neap_batch batch = {0};
  p->fastpath = &t->rx_fastpath;
  if (p->bits & NEAP_PACKET_LIST && !neap_addr_none(&p->src)) from = sender_of(t, &p->src);
  if (from && (from->self || neap_peer_is_incompatible(from))) from = NULL;
  struct neap_batch_origin list = {from, neap_addr_none(&p->dest) ? NULL : self, slab};
  const struct neap_world *world = neap_world_of(&t->layer);
  uint32_t ids = world->incoming_ids;
  bool is_valid = p->left > 0;
  while (is_valid && p->left > 0) {
    struct neap_msg **added = batch.last ? &batch.last->next : &batch.first;
    uint32_t run = from ? neap_packet_read_batch(p, BATCH, &list, &batch) : 0;
    for (struct neap_msg *m = *added; ids && m; m = m->next)
      m->send_id = neap_send_ids_next(world->send_ids, &ids);
    t->metrics.messages_received += run;
    if (batch.count >= BATCH) pass_batch_up(t, &batch, slab);
    /* Use the general decoder below only for a message that the fast path could not decode. */
    if (run == BATCH || p->left <= 0) continue;
    struct neap_msg *m = neap_msg_new_received(from ? from : self, list.to, slab);
    m->send_id = neap_send_ids_next(world->send_ids, &ids);
    is_valid = read_next(t, p, &batch, m);
  }
  if (!p->left && !p->r.fault && neap_reader_remaining(&p->r))
    neap_transport_count_bad(t, NEAP_FAULT_TRAILING);
  if (NEAP_BUFFERED(t->layer.stack) && is_valid && packet)
    neap_packet_buffer_received(t->layer.stack, t->source,
      (struct neap_slice){packet, (uint32_t)(p->r.end - packet)}, messages,
      batch.count == count ? &batch : NULL);
  pass_batch_up(t, &batch, slab);
  return is_valid;
}

/* Decodes and validates the packet header. On failure, counts the reason and returns false. */
static bool open_packet(
  struct neap_transport *t, struct neap_packet *p, const uint8_t *at, uint32_t len)
{
  enum neap_fault fault = NEAP_FAULT_NONE;
  if (!neap_packet_open(p, &t->layer.stack->registry, at, len, t->version))
    fault = p->r.fault;
  else if (p->version < NEAP_OLDEST_VERSION)
    fault = p->r.fault = NEAP_FAULT_VERSION;
  else if (!(p->bits & NEAP_PACKET_LIST))
    return true;
  else if (is_other_cluster(t, p->cluster))
    fault = NEAP_FAULT_CLUSTER;
  else if (is_other_target(t, &p->dest))
    fault = NEAP_FAULT_TARGET;
  if (fault) neap_transport_count_bad(t, fault);
  return !fault;
}

/* Returns true if `packet` contains the start of a transport header with this cluster's name. That
 * part is the same in all versions of JGroups since 4. */
static bool has_transport_header(const struct neap_transport *t, struct neap_slice packet)
{
  uint8_t start[2 * sizeof(uint16_t) + NEAP_NAME_MAX];
  struct neap_writer w = {start, start + sizeof start, false};
  neap_write_u16(&w, neap_transport_headers[0].class);
  neap_write_u16(&w, (uint16_t)t->cluster.len);
  neap_write_bytes(&w, t->cluster.at, t->cluster.len);
  return !w.full && memmem(packet.at, packet.len, start, (size_t)(w.at - start));
}

/* Returns true if a packet with another wire version comes from a JGroups member of this cluster.
 * All versions have the same packet header, but the messages of old ones cannot be decoded. */
static bool is_from_jgroups(struct neap_transport *t, uint16_t version, struct neap_slice packet)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_packet p;
  struct neap_decode_info arrival;
  if (!neap_packet_open(&p, &stack->registry, packet.at, packet.len, version)) return false;
  bool is_list = p.bits & NEAP_PACKET_LIST;
  if (is_list && (!p.cluster.at || is_other_cluster(t, p.cluster))) return false;
  if (version < NEAP_OLDEST_VERSION) return is_list || has_transport_header(t, packet);
  struct neap_msg *m = neap_msg_new(stack);
  bool is_jgroups = neap_packet_next(&p, m, &arrival) && !validate_msg(t, &p, m, &arrival) &&
                    !neap_addr_protocol_version(&arrival.src) && has_cluster_name(t, &p, m);
  neap_msg_free(m);
  return is_jgroups;
}

/* Warns about a packet with another wire version. The layout of that version is unknown, so a
 * packet counts as meant for this cluster if it contains the name anywhere. */
static void warn_version(struct neap_transport *t, uint16_t version, struct neap_slice packet)
{
  char text[NEAP_ADDR_TEXT];
  if (!memmem(packet.at, packet.len, t->cluster.at, t->cluster.len)) return;
  if (is_from_jgroups(t, version, packet)) {
    neap_compat_observe_version(&t->layer, version, t->source);
    if (is_new_mismatch(t)) neap_warn(&t->layer, NULL, "%s", t->layer.stack->compat.founding_error);
    return;
  }
  if (!is_new_mismatch(t)) return;
  neap_warn(&t->layer, NULL,
    "dropping packets from %s: its wire version is %d.%d, this member's is %d.%d; set the same "
    "%s.version at all members",
    neap_addr_text(t->source, text), version >> 11, version >> 6 & 31, t->version >> 11,
    t->version >> 6 & 31, t->layer.name);
}

/* Reports a sealed packet on a stack without a sealer. Its cluster name cannot be read. */
static void warn_sealed(struct neap_transport *t)
{
  char text[NEAP_ADDR_TEXT];
  neap_transport_count_bad(t, NEAP_FAULT_SEALED);
  if (!is_new_mismatch(t)) return;
  neap_warn(&t->layer, NULL,
    "dropping encrypted packets from %s; if it belongs to this group, this stack needs the "
    "encrypt layer",
    neap_addr_text(t->source, text));
}

/* Records what the decoded packet `p` shows about the path from its sender. */
static void observe_packet(
  struct neap_transport *t, const struct neap_packet *p, uint32_t len, const struct neap_addr *from)
{
  if (!t->sender || !neap_addr_equal(&t->sender->addr, &p->src)) return;
  if (neap_peer_is_jgroups(t->sender)) neap_peers_note_jgroups(t->layer.stack);
  struct neap_addr_entry *entry = neap_peer_state_find(&t->layer, t->sender);
  if (!entry || !entry->known) return;
  bool multicast = p->bits & NEAP_PACKET_MULTICAST;
  neap_transport_path_received(t, entry, len, multicast);
  if (neap_addr_equal(from, &entry->physical_addr)) return;
  /* A unicast from a member may be a retransmission by another. A non-member's may be a search. */
  if (!multicast && (!t->fan_out || neap_in_view(t->layer.view, t->sender))) return;
  /* The sender has moved, or is behind NAT. */
  if (!neap_addr_equal(from, &entry->path.source)) neap_transport_refresh(t, entry);
  if (t->fan_out) neap_transport_check_address(t, entry, from);
}

/* Decodes a plaintext packet from t->source. Returns like neap_transport_receive(). */
static bool decode_packet(
  struct neap_transport *t, struct neap_slab *slab, const uint8_t *at, uint32_t len)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_packet p;
  if (!open_packet(t, &p, at, len)) {
    if (p.r.fault == NEAP_FAULT_VERSION) warn_version(t, p.version, (struct neap_slice){at, len});
    return false;
  }
  bool is_valid = read_all(t, &p, slab, at);
  observe_packet(t, &p, len + neap_transport_overhead(t), t->source);
  struct neap_slab *whole = t->reassembled;
  if (whole) {
    whole->background = slab->background;
    if (open_packet(t, &p, whole->at, whole->used)) read_all(t, &p, whole, NULL);
    neap_slab_free(stack->world, whole);
    t->reassembled = NULL;
  }
  if (!slab->background) stack->foreground = true;
  neap_stack_ready(stack);
  return is_valid;
}

/* Decodes `packet` if the sealer accepts it, and sends the sealer's answer, if any. */
static bool receive_sealed(struct neap_transport *t, struct neap_slice packet, bool background)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_buffer plain, answer;
  enum neap_unseal_result result =
    stack->sealer->unseal(stack->sealer, NEAP_EXPECT_PACKET, packet, t->source, &plain, &answer);
  if (answer.slab) stack->transport.heard_at = neap_now(&t->layer); /* The packet is authentic. */
  if (answer.slab && t->send_answer) {
    t->send_answer(t, &answer, background);
  } else if (answer.slab) {
    t->send_packet(t, t->source, answer.slab, answer.at, answer.len, background, NEAP_LANE_UNICAST);
    t->send_queued(t);
  }
  neap_buffer_free(stack->world, &answer);
  if (t->contact.is_enabled && !plain.slab && result != NEAP_UNSEAL_REJECTED)
    neap_transport_on_handshake(t, packet, result == NEAP_UNSEAL_CONFIRMED);
  if (!plain.slab) return false;
  plain.slab->background = background;
  bool is_valid = plain.len && decode_packet(t, plain.slab, plain.at, plain.len);
  neap_buffer_free(stack->world, &plain);
  return is_valid;
}

/* Decodes the packet of `len` bytes at `at`, received from the physical address `from`, and passes
 * its messages up. Each message takes its own reference to `slab`, which contains the packet.
 * Returns true if the packet was well-formed and came from another member of this cluster. */
bool neap_transport_receive(struct neap_transport *t, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from)
{
  struct neap_slice packet = {at, len};
  struct neap_sealed_header header;
  if (neap_addr_equal(from, &t->physical_addr) || neap_addr_equal(from, &t->local_addr)) {
    t->metrics.dropped_own++;
    return false;
  }
  t->source = from;
  if (t->layer.stack->sealer) return receive_sealed(t, packet, slab->background);
  if (!neap_sealed_read(packet, &header)) return decode_packet(t, slab, at, len);
  warn_sealed(t);
  return false;
}

/* ---- Lifecycle ---- */

/* Recomputes effective_max_packet after a change of max_packet, auto_packet or path_limit. */
void neap_transport_update_max_packet(struct neap_transport *t)
{
  uint64_t limit = t->max_packet ? t->max_packet : t->auto_packet;
  if (limit > NEAP_PACKET_AUTO_MAX && !t->max_packet) limit = NEAP_PACKET_AUTO_MAX;
  if (limit > t->max_datagram) limit = t->max_datagram;
  if (limit < NEAP_PACKET_MIN) limit = NEAP_PACKET_MIN;
  t->local_limit = (uint32_t)limit;
  if (t->path_limit && limit > t->path_limit) limit = t->path_limit;
  if (t->layer.open && limit != t->metrics.effective_max_packet)
    neap_event_up(&t->layer, &NEAP_EVENT(packet_size_changed, .bytes = (uint32_t)limit));
  t->metrics.effective_max_packet = limit;
  t->layer.stack->transport.packet_size = (uint32_t)limit;
  t->layer.stack->transport.packet_body =
    (uint32_t)limit - HEADER_RESERVE - 2 * t->cluster.len - neap_transport_overhead(t);
}

/* Initializes the bundler and the address cache of `t`. The caller must first open its socket with
 * neap_transport_bind() and neap_transport_set_local_addr(), and set the fields send_packet,
 * send_queued, fan_out, auto_packet and max_datagram. */
void neap_transport_open(struct neap_transport *t)
{
  struct neap_stack *stack = t->layer.stack;
  stack->transport.fan_out = t->fan_out;
  /* Limit payloads to what fits in one datagram. A frag layer, if present, raises the limit
   * later. */
  stack->max_body = t->max_datagram - NEAP_PACKET_OVERHEAD - neap_transport_overhead(t);
  neap_transport_bundler_open(t);
  neap_transport_update_max_packet(t);
  neap_transport_cache_open(t);
  neap_transport_path_open(t);
  neap_transport_contact_open(t);
}

/* Sends the partly filled packets and frees the transport's buffers. Call this function while the
 * socket is still open. */
void neap_transport_close(struct neap_transport *t)
{
  neap_name_queue_close(&t->unresolved);
  neap_transport_bundler_close(t);
  neap_transport_contact_close(t);
  neap_transport_fan_out_close(t);
  neap_transport_discard_segments(t);
  neap_peer_unref(t->sender);
  t->sender = NULL;
}

/* Asserts the invariants of the address cache and the bundler. */
void neap_transport_check(const struct neap_transport *t)
{
  const struct neap_addr_entry *p;
  uint64_t cached = 0;
  neap_each_peer (&t->layer, p) {
    cached += p->known;
    NEAP_ASSERT(!p->path.check.running || t->round_timer.armed);
    NEAP_ASSERT(!p->known || !p->path.limit || t->metrics.effective_max_packet <= p->path.limit);
    NEAP_ASSERT(!p->bundle || t->bundler.bundles[p->bundle].to);
  }
  NEAP_ASSERT(cached == t->metrics.cached_addresses);
  NEAP_ASSERT(!t->path_limit || t->check_timer.armed);
  NEAP_ASSERT(!t->contact.outgoing.bytes || t->contact.timer.armed);
  neap_transport_bundler_check(t);
}
