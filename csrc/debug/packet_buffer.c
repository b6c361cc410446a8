/* The packet buffer; packet_buffer.h describes its contents and format. */

#include "debug/packet_buffer.h"

#include "core/layer.h"
#include "debug/trace.h"
#include "schema/protocols.h"
#include "wire/packet.h"

#include <stdlib.h>

enum {
  RECORD_HEADER = NEAP_BUFFER_RECORD_HEADER,
  ADDR_MAX = 32, /* An encoded member address or physical address. */
  PIECE_HEADER = NEAP_BUFFER_PIECE_HEADER,
  DROP_NAMES = 5,
  SMALL_PACKET_BYTES = 2048,
  PREFETCH_BYTES = 1024, /* About eight records of single messages. */
  DATA_MAX = NEAP_BUFFER_BLOCK_BYTES - RECORD_HEADER - ADDR_MAX,
  /* A block ends early once its packets had this many bytes, because a reader restores them to
   * their original size. */
  BLOCK_PACKET_BYTES = 1 << 20,
};

struct block {
  uint32_t used, packet_bytes;
  uint8_t at[NEAP_BUFFER_BLOCK_BYTES];
};

/* One allocation, which the owner frees. The pages of a block are first touched when it is used. */
struct neap_packet_buffer {
  uint32_t capacity; /* Length of `blocks`. */
  uint64_t started;  /* Number of blocks started so far. */
  struct block *current;
  /* The stack and the number of its headers for which the next three fields are valid. */
  struct neap_addr self;
  uint32_t header_count;
  uint64_t payload_mask; /* The headers whose messages are kept whole. */
  uint64_t state_mask;   /* The header of state_transfer. */
  struct neap_fastpath fastpath;
  uint8_t abridged[DATA_MAX];
  struct block blocks[];
};

/* ---- The ring ---- */

static void start_block(struct neap_packet_buffer *b)
{
  b->current = &b->blocks[b->started++ % b->capacity];
  b->current->used = b->current->packet_bytes = 0;
}

bool neap_packet_buffer_start(struct neap_stack_owner *owner, uint32_t blocks)
{
  struct neap_packet_buffer *b = NULL;
  if (blocks) {
    b = calloc(1, sizeof *b + (size_t)blocks * sizeof b->blocks[0]);
    if (!b) return false;
    b->capacity = blocks;
    start_block(b);
  }
  free(owner->packet_buffer);
  owner->packet_buffer = b;
  return true;
}

uint64_t neap_packet_buffer_blocks(const struct neap_packet_buffer *b)
{
  return b->started;
}

struct neap_slice neap_packet_buffer_block(const struct neap_packet_buffer *b, uint64_t number)
{
  if (number >= b->started || b->started - number > b->capacity) return (struct neap_slice){0};
  const struct block *block = &b->blocks[number % b->capacity];
  return (struct neap_slice){block->at, block->used};
}

/* Begins a record with room for `size` bytes of data, and returns where they go. Returns NULL if
 * the address is too long, which only that of a JGroups relay or application can be. */
static uint8_t *begin_record(
  struct neap_packet_buffer *b, const struct neap_addr *addr, uint32_t size)
{
  if (b->current->used + size > DATA_MAX || b->current->packet_bytes > BLOCK_PACKET_BYTES)
    start_block(b);
  uint8_t *addr_at = b->current->at + b->current->used + RECORD_HEADER;
  struct neap_writer w = {addr_at, addr_at + ADDR_MAX, false};
  /* The ring is larger than the CPU cache, so each short record would wait for main memory. */
  for (uintptr_t offset = 0; offset < 3 * NEAP_CACHE_LINE; offset += NEAP_CACHE_LINE)
    __builtin_prefetch((const void *)((uintptr_t)addr_at + PREFETCH_BYTES + offset), 1);
  neap_write_addr(&w, addr);
  return w.full ? NULL : w.at;
}

/* Completes the record whose `len` bytes of data have been written to `data`. */
static void end_record(
  struct neap_stack *stack, enum neap_buffer_record kind, const uint8_t *data, uint32_t len)
{
  struct block *block = stack->owner->packet_buffer->current;
  uint8_t *begin = block->at + block->used;
  uint32_t addr_len = (uint32_t)(data - begin) - RECORD_HEADER;
  struct neap_writer w = {begin, begin + RECORD_HEADER, false};
  neap_write_u8(&w, (uint8_t)kind);
  neap_write_u32(&w, 8 + 1 + addr_len + len);
  neap_write_u64(&w, stack->world->now);
  neap_write_u8(&w, (uint8_t)addr_len);
  block->used += RECORD_HEADER + addr_len + len;
}

static void append(struct neap_stack *stack, enum neap_buffer_record kind,
  const struct neap_addr *addr, struct neap_slice data)
{
  uint8_t *at = begin_record(stack->owner->packet_buffer, addr, data.len);
  if (!at) return;
  memcpy(at, data.at, data.len);
  end_record(stack, kind, at, data.len);
}

/* ---- Packets ---- */

/* True for the headers whose payloads the tools decode; see lua/neap/wire/payload.lua. */
static bool has_protocol_payload(const struct neap_header *header)
{
  uint16_t class = header->class;
  return class == NEAP_PING_CLASS || class == NEAP_GMS_CLASS || class == NEAP_MERGE_CLASS ||
         class == NEAP_EXT_FLUSH_CONTROL || class == NEAP_EXT_SEQUENCER;
}

/* Discards what `b` has cached about the headers, if the stack or its layers have changed. */
static void refresh_header_cache(struct neap_packet_buffer *b, const struct neap_stack *stack)
{
  const struct neap_registry *registry = &stack->registry;
  if (b->header_count == registry->count && neap_addr_equal(&b->self, &stack->self->addr)) return;
  b->header_count = registry->count;
  b->self = stack->self->addr;
  neap_fastpath_reset(&b->fastpath);
  b->payload_mask = 0;
  b->state_mask = 0;
  for (unsigned i = 0; i < registry->count; i++) {
    const struct neap_header *header = &registry->slots[i].forms[0];
    if (has_protocol_payload(header)) b->payload_mask |= UINT64_C(1) << i;
    if (header->class == NEAP_EXT_STATE) b->state_mask = UINT64_C(1) << i;
  }
}

/* True for the messages of a state transfer that carry a digest, as opposed to the state. */
static bool has_state_digest(const struct neap_packet_buffer *b, const struct neap_msg *m)
{
  if (!(m->present & b->state_mask)) return false;
  const struct neap_slot *slot = &m->stack->registry.slots[__builtin_ctzll(b->state_mask)];
  const struct neap_state_ext_hdr *hdr = neap_slot_at(slot, m);
  return hdr->type == NEAP_STATE_DIGEST || hdr->type == NEAP_STATE_END;
}

/* Returns the number of bytes at the end of the body of `m` that are not kept. */
static uint32_t omitted_bytes(const struct neap_packet_buffer *b, const struct neap_msg *m)
{
  bool is_opaque =
    m->type == NEAP_TYPE_BYTES || m->type == NEAP_TYPE_NIO || m->type == NEAP_TYPE_FRAGMENT;
  if (!is_opaque || m->present & b->payload_mask || m->flags & NEAP_SERIALIZED) return 0;
  if (has_state_digest(b, m)) return 0;
  return m->len > NEAP_BUFFER_BODY_BYTES ? m->len - NEAP_BUFFER_BODY_BYTES : 0;
}

static bool is_inspection(const struct neap_msg *m)
{
  return m->flags & NEAP_INSPECTION;
}

/* Writes the bytes from `begin` to `end` but for the last `omitted`, or returns false. */
static inline bool write_piece(
  struct neap_writer *w, const uint8_t *begin, const uint8_t *end, uint32_t omitted)
{
  size_t len = (size_t)(end - begin) - omitted;
  if (PIECE_HEADER + len > (size_t)(w->end - w->at)) return false;
  neap_write_u16(w, (uint16_t)len);
  neap_write_u32(w, omitted);
  neap_write_bytes(w, begin, len);
  return true;
}

/* Writes the pieces of `packet` to `out` and returns their length, or 0 if no message is
 * left. Messages that cannot be decoded or do not fit end the packet. */
static uint32_t abridge(struct neap_packet_buffer *b, struct neap_stack *stack,
  struct neap_slice packet, uint8_t *out, uint32_t size)
{
  struct neap_writer w = {out, out + size, false};
  struct neap_packet p;
  struct neap_decode_info info;
  uint16_t version = (uint16_t)(packet.at[0] << 8 | packet.at[1]);
  if (!neap_packet_open(&p, &stack->registry, packet.at, packet.len, version)) return 0;
  if (!write_piece(&w, packet.at, p.r.at, 0)) return 0;
  uint8_t *first = w.at;
  uint32_t count = 0;
  p.fastpath = &b->fastpath;
  struct neap_msg *m = neap_msg_new(stack);
  for (const uint8_t *begin = p.r.at; neap_packet_next(&p, m, &info); begin = p.r.at) {
    if (is_inspection(m)) continue;
    if (!write_piece(&w, begin, p.r.at, omitted_bytes(b, m))) break;
    count++;
  }
  neap_msg_free(m);
  if (p.bits & NEAP_PACKET_LIST) neap_packet_end_list(first - sizeof count, count);
  return count ? (uint32_t)(w.at - out) : 0;
}

void neap_packet_buffer_add(struct neap_stack *stack, enum neap_buffer_record kind,
  const struct neap_addr *addrs, uint32_t count, struct neap_slice packet)
{
  struct neap_packet_buffer *b = stack->owner->packet_buffer;
  refresh_header_cache(b, stack);
  if (count == 1 && packet.len <= SMALL_PACKET_BYTES) {
    /* Write in place: copying bytes that were just written costs as much as all the rest. A piece's
     * header is shorter than any message, so twice the size is enough. */
    uint32_t size = 2 * packet.len + PIECE_HEADER;
    uint8_t *at = begin_record(b, addrs, size);
    uint32_t len = at ? abridge(b, stack, packet, at, size) : 0;
    if (!len) return;
    end_record(stack, kind, at, len);
    b->current->packet_bytes += packet.len;
  } else {
    struct neap_slice pieces = {b->abridged, abridge(b, stack, packet, b->abridged, DATA_MAX)};
    if (!pieces.len) return;
    for (uint32_t i = 0; i < count; i++) {
      append(stack, kind, &addrs[i], pieces);
      b->current->packet_bytes += packet.len;
    }
  }
}

/* Records a packet like abridge(), but from its decoded messages, which end where their bodies do.
 * Returns false, and records nothing, unless all are byte messages to be kept. */
static bool add_decoded(struct neap_stack *stack, const struct neap_addr *from,
  struct neap_slice packet, const uint8_t *begin, const struct neap_batch *batch)
{
  struct neap_packet_buffer *b = stack->owner->packet_buffer;
  uint32_t size = packet.len + (batch->count + 1) * PIECE_HEADER;
  refresh_header_cache(b, stack);
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->type != NEAP_TYPE_BYTES || !m->len || is_inspection(m)) return false;
    size -= omitted_bytes(b, m);
  }
  uint8_t *at = size <= DATA_MAX ? begin_record(b, from, size) : NULL;
  if (!at) return false;
  struct neap_writer w = {at, at + size, false};
  write_piece(&w, packet.at, begin, 0);
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    write_piece(&w, begin, m->body + m->len, omitted_bytes(b, m));
    begin = m->body + m->len;
  }
  end_record(stack, NEAP_BUFFER_RECEIVED, at, (uint32_t)(w.at - at));
  b->current->packet_bytes += packet.len;
  return true;
}

void neap_packet_buffer_received(struct neap_stack *stack, const struct neap_addr *from,
  struct neap_slice packet, const uint8_t *messages, const struct neap_batch *decoded)
{
  if (!decoded || !add_decoded(stack, from, packet, messages, decoded))
    neap_packet_buffer_add(stack, NEAP_BUFFER_RECEIVED, from, 1, packet);
}

/* ---- Deliveries and drops ---- */

static void write_seqnos(
  struct neap_writer *w, const struct neap_msg *m, uint64_t first, uint64_t last)
{
  unsigned flags = m->to ? NEAP_BUFFER_UNICAST : 0;
  if (m->marks & NEAP_BACKGROUND) flags |= NEAP_BUFFER_BACKGROUND;
  neap_write_u8(w, (uint8_t)flags);
  neap_write_u64(w, first);
  neap_write_u64(w, last);
}

static void write_name(struct neap_writer *w, const char *name)
{
  neap_write_bytes(w, name, strnlen(name, NEAP_NAME_MAX - 1));
  neap_write_u8(w, 0);
}

static bool is_numbered_delivery(const struct neap_msg *m)
{
  return m->seqno && !(m->marks & NEAP_INTERNAL) && !is_inspection(m);
}

void neap_packet_buffer_delivered(const struct neap_batch *batch)
{
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    if (!is_numbered_delivery(m)) continue;
    uint64_t first = m->seqno;
    while (m->next && m->next->seqno == m->seqno + 1 && is_numbered_delivery(m->next)) m = m->next;
    uint8_t data[NEAP_BUFFER_SEQNOS_BYTES];
    struct neap_writer w = {data, data + sizeof data, false};
    write_seqnos(&w, m, first, m->seqno);
    append(m->stack, NEAP_BUFFER_DELIVERED, &m->from->addr, (struct neap_slice){data, sizeof data});
  }
}

void neap_packet_buffer_dropped(const struct neap_layer *layer, struct neap_msg *m)
{
  if (is_inspection(m)) return;
  struct neap_item item = {.batch = {.first = m, .last = m, .count = 1, .bytes = m->len}};
  struct neap_trace_entry entry;
  neap_trace_entry(layer->stack, layer, &item, true, &entry);
  const char *type = entry.header ? neap_header_type_name(entry.header, entry.type) : NULL;
  uint8_t data[NEAP_BUFFER_SEQNOS_BYTES + DROP_NAMES * NEAP_NAME_MAX];
  struct neap_writer w = {data, data + sizeof data, false};
  write_seqnos(&w, m, entry.first, entry.last);
  write_name(&w, layer->name);
  write_name(&w, layer->class->name);
  write_name(&w, entry.header ? entry.header->name : "");
  write_name(&w, type ? type : "");
  write_name(&w, m->to ? m->to->name : "");
  append(m->stack, NEAP_BUFFER_DROPPED, &m->from->addr,
    (struct neap_slice){data, (uint32_t)(w.at - data)});
}
