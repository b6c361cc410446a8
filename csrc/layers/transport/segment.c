/* Splits packets that exceed the limit of a path (path.c) into segments, and reassembles them.
 *
 * When the limit falls, frag cuts new messages to the new size. A message that already has a seqno
 * cannot be cut again, and the layers below frag do not fragment theirs. IP fragmentation does not
 * help, because the kernel does not know the limit.
 *
 * All segments but the last have the packet's size divided by their number, rounded up. A receiver
 * reassembles one packet per sender at a time. If a segment is lost, so is the packet. */

#include "layers/transport/transport.h"

#include "base/minmax.h"

static uint32_t divide_up(uint32_t a, uint32_t b)
{
  return (a + b - 1) / b;
}

void neap_transport_send_segments(
  struct neap_transport *t, struct neap_addr_entry *to, struct neap_slice packet, bool background)
{
  uint32_t max_len = (uint32_t)t->effective_max_packet - NEAP_CONTROL_OVERHEAD - t->cluster.len;
  uint32_t count = divide_up(packet.len, max_len), step = divide_up(packet.len, count);
  NEAP_ASSERT(count <= UINT8_MAX);
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_SEGMENT,
    .id = (uint32_t)++t->segmented,
    .count = (uint8_t)count,
    .size = (uint16_t)packet.len};
  for (uint32_t offset = 0; offset < packet.len; offset += step, hdr.index++) {
    struct neap_slice body = {packet.at + offset, (uint32_t)neap_min(step, packet.len - offset)};
    neap_transport_send_control(t, to, &hdr, body, background);
  }
}

void neap_transport_discard_segments(struct neap_transport *t, struct neap_segments *s)
{
  if (s->slab) neap_slab_free(neap_world_of(&t->layer), s->slab);
  *s = (struct neap_segments){0};
}

struct neap_slab *neap_transport_add_segment(struct neap_transport *t, struct neap_segments *s,
  const struct neap_tp_ext_hdr *hdr, struct neap_slice body)
{
  uint32_t step = hdr->count ? divide_up(hdr->size, hdr->count) : 0, offset = hdr->index * step;
  if (!step || offset >= hdr->size || body.len != neap_min(step, hdr->size - offset)) {
    t->bad[NEAP_FAULT_LENGTH]++;
    return NULL;
  }
  if (!s->slab || s->id != hdr->id || s->count != hdr->count || s->slab->used != hdr->size) {
    neap_transport_discard_segments(t, s);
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
  s->slab = NULL;
  return packet;
}
