/* The packet buffer: a bounded record of one member's recent packets, deliveries and drops, from
 * which lua/neap/debug/live.lua draws ladder diagrams, the paths of messages and reports.
 *
 * A capture (capture.h) has the bytes on the wire. This buffer has the plaintext, abridged so that
 * it can stay on under load: it keeps all headers, the payloads of the protocols and structured
 * payloads such as Java objects, which could not be decoded in part. Of any other body it keeps the
 * first NEAP_BUFFER_BODY_BYTES. It omits the messages of remote inspection. The sender and the
 * receivers abridge a packet alike, so their records can be matched by content.
 *
 * The buffer is a ring of blocks, and the oldest block is overwritten as a whole. Blocks are sent
 * to other members as they are, so all numbers are big-endian:
 *
 *     block    records
 *     record   u8 kind, u32 length of the rest, u64 monotonic time in ns, u8 length, address, data
 *
 *     kind       address                      data
 *     SENT       destination, or null for     pieces
 *                an IP multicast
 *     RECEIVED   source                       pieces
 *     DELIVERED  the sender's member address  u8 flags, u64 first seqno, u64 last seqno
 *     DROPPED    the sender's member address  the same, then five names, each ending in NUL: the
 *                                             layer, its class, the message's header, its type in
 *                                             that header, and its destination
 *
 *     piece    u16 length, u32 number of omitted bytes that follow, bytes
 *
 * The buffer belongs to the stack's owner, so it survives a rejoin. While it is off, each hook
 * costs one branch. */

#ifndef NEAP_DEBUG_PACKET_BUFFER_H
#define NEAP_DEBUG_PACKET_BUFFER_H

#include "core/stack.h"

enum {
  NEAP_BUFFER_BODY_BYTES = 48, /* As much as a report shows of a body. */
  NEAP_BUFFER_BLOCK_BYTES = 65536,
  NEAP_BUFFER_RECORD_HEADER = 1 + 4 + 8 + 1,
  NEAP_BUFFER_PIECE_HEADER = 2 + 4,
  NEAP_BUFFER_SEQNOS_BYTES = 1 + 8 + 8, /* The data of a delivery. */
};

/* The flags of a delivery or drop. */
enum { NEAP_BUFFER_UNICAST = 1, NEAP_BUFFER_BACKGROUND = 2 };

enum neap_buffer_record {
  NEAP_BUFFER_SENT = 1,
  NEAP_BUFFER_RECEIVED,
  NEAP_BUFFER_DELIVERED,
  NEAP_BUFFER_DROPPED,
};

/* Replaces the buffer of `owner` with an empty one of `blocks` blocks; 0 switches it off. Returns
 * false, and keeps the old buffer, if there is not enough memory. */
bool neap_packet_buffer_start(struct neap_stack_owner *owner, uint32_t blocks);

/* Returns the number of blocks that have been started, including those since overwritten. */
NEAP_EXPORT uint64_t neap_packet_buffer_blocks(const struct neap_packet_buffer *buffer);

/* Returns the records of the block with this number, counted from 0, or a null slice if the buffer
 * does not have it. The bytes are valid until the stack next runs. */
NEAP_EXPORT struct neap_slice neap_packet_buffer_block(
  const struct neap_packet_buffer *buffer, uint64_t number);

/* The hooks. Call them only if NEAP_BUFFERED(stack) is true. All arguments are borrowed. */

/* Records a plaintext packet as sent to, or received from, each of `count` physical addresses. */
void neap_packet_buffer_add(struct neap_stack *stack, enum neap_buffer_record kind,
  const struct neap_addr *addrs, uint32_t count, struct neap_slice packet);
/* Records a received packet, whose first message starts at `messages`. If `decoded` is not NULL, it
 * has all the messages in order, with their bodies in the packet, which saves a second decoding. */
void neap_packet_buffer_received(struct neap_stack *stack, const struct neap_addr *from,
  struct neap_slice packet, const uint8_t *messages, const struct neap_batch *decoded);
/* Records that a run of messages has left the top of the stack. */
void neap_packet_buffer_delivered(const struct neap_batch *batch);
/* Records that `layer` drops `m`, which must not be linked into a batch. */
void neap_packet_buffer_dropped(const struct neap_layer *layer, struct neap_msg *m);

#endif
