/* Splits packets that exceed the limit of a path (path.c) into segments, and reassembles them.
 *
 * When the limit falls, frag cuts new messages to the new size. A message that already has a seqno
 * cannot be cut again, and the layers below frag do not fragment theirs. IP fragmentation does not
 * help, because the kernel does not know the limit.
 *
 * All segments but the last have the packet's size divided by their number, rounded up.
 *
 * Under packet loss, a packet of many segments rarely arrives in one attempt. Its id is therefore a
 * hash of its contents, so that the segments of successive retransmissions complete each other. The
 * hash also identifies the receiver's reassembly slot and verifies the result. */

#include "layers/transport/transport.h"

#include "base/fnv.h"
#include "base/minmax.h"

static uint32_t divide_up(uint32_t a, uint32_t b)
{
  return (a + b - 1) / b;
}

/* Sends a copy of `packet` in segments that fit the packet size. `to` is NULL for a multicast. */
void neap_transport_send_segments(
  struct neap_transport *t, struct neap_addr_entry *to, struct neap_slice packet, bool background)
{
  uint32_t max_len = (uint32_t)t->metrics.effective_max_packet - NEAP_CONTROL_OVERHEAD -
                     t->cluster.len - neap_transport_overhead(t);
  uint32_t count = divide_up(packet.len, max_len), step = divide_up(packet.len, count);
  NEAP_ASSERT(count <= UINT8_MAX);
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_SEGMENT,
    .id = neap_fnv32(NEAP_FNV32_BASIS, packet.at, packet.len),
    .count = (uint8_t)count,
    .size = (uint16_t)packet.len};
  t->metrics.segmented++;
  /* A policer or a short queue passes only the start of a burst, so each attempt needs another. */
  uint32_t first = (uint32_t)neap_layer_random(&t->layer, count);
  for (uint32_t i = 0; i < count; i++) {
    hdr.index = (uint8_t)((first + i) % count);
    uint32_t offset = hdr.index * step;
    struct neap_slice body = {packet.at + offset, (uint32_t)neap_min(step, packet.len - offset)};
    neap_transport_send_control(t, to, &hdr, body, background);
  }
}

static void clear_slot(struct neap_transport *t, struct neap_segments *s)
{
  if (s->slab) neap_slab_free(neap_world_of(&t->layer), s->slab);
  *s = (struct neap_segments){0};
}

/* Frees all incomplete packets. */
void neap_transport_discard_segments(struct neap_transport *t)
{
  for (unsigned i = 0; i < NEAP_SEGMENT_SLOTS; i++) clear_slot(t, &t->segments[i]);
}

/* Returns the slot of the packet `id`, or else a free one, or else a random one. With a fixed slot
 * for each id, two senders that retransmit in step could evict each other's packet every time. */
static struct neap_segments *find_slot(struct neap_transport *t, uint32_t id)
{
  struct neap_segments *unused = NULL;
  for (struct neap_segments *s = t->segments; s < t->segments + NEAP_SEGMENT_SLOTS; s++) {
    if (s->slab && s->id == id) return s;
    if (!s->slab) unused = s;
  }
  return unused ? unused : &t->segments[neap_layer_random(&t->layer, NEAP_SEGMENT_SLOTS)];
}

/* Validates and stores a segment. If it completes a packet, returns that as a slab which the caller
 * must free. Otherwise returns NULL. */
struct neap_slab *neap_transport_add_segment(
  struct neap_transport *t, const struct neap_tp_ext_hdr *hdr, struct neap_slice body)
{
  uint32_t step = hdr->count ? divide_up(hdr->size, hdr->count) : 0, offset = hdr->index * step;
  if (!step || offset >= hdr->size || body.len != neap_min(step, hdr->size - offset)) {
    neap_transport_count_bad(t, NEAP_FAULT_LENGTH);
    return NULL;
  }
  struct neap_segments *s = find_slot(t, hdr->id);
  if (!s->slab || s->id != hdr->id || s->count != hdr->count || s->slab->used != hdr->size) {
    clear_slot(t, s);
    s->slab = neap_slab_new(neap_world_of(&t->layer), hdr->size);
    s->slab->used = hdr->size;
    s->id = hdr->id;
    s->count = hdr->count;
  }
  uint64_t *word = &s->present[hdr->index / 64], bit = (uint64_t)1 << hdr->index % 64;
  if (*word & bit) return NULL;
  *word |= bit;
  memcpy(s->slab->at + offset, body.at, body.len);
  if (++s->received < s->count) return NULL;
  struct neap_slab *packet = s->slab;
  if (neap_fnv32(NEAP_FNV32_BASIS, packet->at, packet->used) != s->id) {
    neap_transport_count_bad(t, NEAP_FAULT_VALUE);
    clear_slot(t, s);
    return NULL;
  }
  s->slab = NULL;
  return packet;
}
