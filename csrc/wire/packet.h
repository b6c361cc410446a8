/* Encoding and decoding of JGroups 5 packets.
 *
 *     packet    u16 version (5 bits major, 5 minor, 6 micro), u8 flags (1 list, 2 multicast),
 *               then a list or a single message
 *     list      addr destination, addr source, ascii cluster, i32 count, messages
 *     message   i16 type, u8 leading byte (1 has destination, 2 has source), i16 flags, [addr],
 *               [addr], i16 header count, headers, payload (depends on the type)
 *     header    i16 protocol id, i16 class id, u16 length (extension headers only), fields
 *
 * The decoder accepts arbitrary input and yields messages or a fault. It checks every length and
 * count against the remaining input. Bodies and variable-length fields point into the packet.
 * The encoder reports an overflow through the writer's `full` flag. */

#ifndef NEAP_WIRE_PACKET_H
#define NEAP_WIRE_PACKET_H

#include "wire/fastpath.h"

enum {
  NEAP_WIRE_VERSION = 5 << 11 | 5 << 6 | 6, /* JGroups 5.5.6 */
  /* The oldest version whose packets Neap can read. Earlier transport headers have no `flag`. */
  NEAP_OLDEST_VERSION = 5 << 11 | 3 << 6 | 8,
  NEAP_PACKET_LIST = 1,
  NEAP_PACKET_MULTICAST = 2,
};
#define NEAP_OLDEST_VERSION_TEXT "5.3.8"

enum {
  NEAP_LEAD_DEST = 1,        /* Bit in a message's leading byte: a destination follows. */
  NEAP_LEAD_SRC = 2,         /* Bit in a message's leading byte: a source follows. */
  NEAP_MESSAGE_MIN_SIZE = 7, /* Type (2), leading byte (1), flags (2) and header count (2). */
  NEAP_HEADER_MIN_SIZE = 4,  /* Protocol id (2) and class id (2). */
};

/* ---- decoding ---- */

struct neap_packet {
  struct neap_reader r;
  const struct neap_registry *registry;
  uint16_t version;
  uint8_t bits;
  /* Type of the message, supplied by the caller if the input has no type field (`bare` is set). */
  uint8_t type;
  /* The last decoded message carried a source address, instead of inheriting that of its bundle. */
  bool own_source;
  /* The input is a single message, not preceded by a packet header or a message type field. */
  bool bare;
  int32_t left; /* Number of messages not yet decoded. */
  /* Addresses shared by a message list; null in a single-message packet. */
  struct neap_addr dest, src;
  /* Cluster name of a message list; null in a single-message packet. */
  struct neap_slice cluster;
  /* Optional cache that speeds up decoding of similar messages. Set by the caller; borrowed. */
  struct neap_fastpath *fastpath;
};

/* Starts decoding a packet and reads up to its first message. `registry` and `bytes` are borrowed.
 * Returns false and sets p->r.fault if the packet is malformed, or if its major or minor version
 * differs from `version`. */
bool neap_packet_open(struct neap_packet *p, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, uint16_t version);

/* Starts decoding one message of `type` that has neither a packet header nor a type field. JGroups'
 * FD_SOCK2 sends such messages on its TCP connections. */
void neap_packet_open_bare(struct neap_packet *p, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, enum neap_msg_type type);

/* Information about a decoded message that is not stored in struct neap_msg. */
struct neap_decode_info {
  /* The message's destination and source, taken from the enclosing bundle if the message omits
   * them. Either can be the null address; a null `dest` means a multicast. */
  struct neap_addr dest, src;
  /* If the message has a header of a known protocol that is not in this stack, that protocol's id;
   * otherwise 0. After NEAP_FAULT_HEADER, the id of the protocol whose header is unknown. */
  uint16_t stray_protocol;
  /* The ids of the last header that no layer of this stack has, known or not; otherwise 0. */
  uint16_t missing_protocol, missing_class;
  /* The last header of an optional layer that was left out because the sender's has other fields;
   * otherwise NULL. Borrowed. */
  const struct neap_slot *changed;
  uint16_t skipped; /* Number of unknown extension headers that were skipped. */
  /* Position of the message's header count in the packet. Only valid if `skipped` is not 0. */
  const uint8_t *headers;
  /* Registry indexes of the message's headers, in the order in which they were read. With these,
   * the message can be encoded again byte for byte. */
  uint8_t order[NEAP_SLOTS_MAX];
  uint8_t order_count;
};

/* Decodes the next message into the headers, flags, marks, type and body of `m`. The caller sets
 * the sender and destination and keeps the packet buffer alive. Returns false at the end of the
 * packet or on a fault (see p->r.fault).
 *
 * If a header belongs to a known protocol that is not in the registry, the message is marked
 * NEAP_STRAY, and neap_stray_limit() gives the position of the last layer that may see it.
 * Unknown extension headers and those of checkers are skipped without marking the message, unless
 * it has the flag NEAP_FROM_OPTIONAL. */
bool neap_packet_next(struct neap_packet *p, struct neap_msg *m, struct neap_decode_info *info);

/* Decodes up to `max` messages of a message list whose headers match the pattern cached in
 * p->fastpath, which must be set. Allocates them, appends them to `batch` and returns their number,
 * which is 0 if none matches. */
static inline uint32_t neap_packet_read_batch(struct neap_packet *p, uint32_t max,
  const struct neap_batch_origin *origin, struct neap_batch *batch)
{
  if (max > (uint32_t)p->left) max = (uint32_t)p->left;
  uint32_t count = neap_fastpath_read_batch(p->fastpath, &p->r, max, origin, batch);
  p->left -= (int32_t)count;
  return count;
}

/* ---- encoding ---- */

/* Writes the start of a packet that bundles a list of messages; `dest` is NULL for a multicast.
 * Returns the location of the message count, to be passed to neap_packet_end_list, or NULL if the
 * writer is full. */
uint8_t *neap_packet_begin_list(struct neap_writer *w, uint16_t version,
  const struct neap_addr *dest, const struct neap_addr *src, const char *cluster,
  size_t cluster_len);

/* Fills in the message count of a list after its messages have been written. */
void neap_packet_end_list(uint8_t *count_at, uint32_t count);

/* Writes a complete packet that holds only `m`. `dest` is NULL for a multicast. */
void neap_packet_write_single(struct neap_writer *w, uint16_t version,
  const struct neap_registry *registry, const struct neap_msg *m, const struct neap_addr *dest,
  const struct neap_addr *src);

/* Writes one message of a message list, with its own source address unless `src` is NULL. `order`
 * lists the registry slots of `count` headers in the order to write them; if it is NULL, the
 * registry's order is used. */
void neap_packet_write_message(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_addr *src, const uint8_t *order, unsigned count);

/* Writes a message without packet header or type field. `dest` and `src` may be NULL. */
void neap_packet_write_bare(struct neap_writer *w, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_addr *dest, const struct neap_addr *src);

/* Returns an upper bound on the bytes that neap_packet_write_message writes if `src` is NULL. */
uint32_t neap_packet_size(const struct neap_registry *registry, const struct neap_msg *m);

/* Maximum size of the packet header and the two addresses in a packet with a single message.
 * neap_packet_size() does not include these bytes. */
enum { NEAP_PACKET_SINGLE_OVERHEAD = 3 + 2 * 24 };

#endif
