/* Member addresses and physical addresses, in the JGroups 5 encoding.
 *
 * A member address is a UUID, stored in the order in which it is printed. Neap members recognize
 * each other by its layout: the four bytes "neap", one byte for the protocol version, seven random
 * bytes, and a u32 hash of the member's layers (core/signature.h). Every packet thus tells whether
 * its sender can be admitted, without a header that a JGroups member could not parse. One bit of
 * the version byte is set if the member has metadata, so that no message is needed to learn that it
 * has none.
 *
 * A physical address is an IP address and a port.
 *
 * JGroups relays and applications use further address kinds. Neap only prints and re-encodes those,
 * so it keeps them as a slice of the packet. Such an address must not outlive the packet. */

#ifndef NEAP_BASE_ADDR_H
#define NEAP_BASE_ADDR_H

#include "base/bytes.h"
#include "base/random.h"

/* The first byte of an encoded address. A zeroed struct neap_addr counts as the null address. */
enum neap_addr_kind {
  NEAP_ADDR_OTHER = 0,
  NEAP_ADDR_NONE = 1,
  NEAP_ADDR_UUID = 2,
  NEAP_ADDR_SITE = 4,
  NEAP_ADDR_SITE_MASTER = 8,
  NEAP_ADDR_IP = 16,
};

/* The version of Neap's protocols. It is stored in the low six bits of byte 4 of a member address.
 * Members of different protocol versions exchange only discovery messages, whose format must
 * therefore never change. Versions 1 and 2 are Neap 0.1, 3 is Neap 0.2, and 4 began with 0.3. */
enum { NEAP_PROTOCOL_VERSION = 4 };

/* What a member can do beyond the first release of its protocol version. The address has it in
 * byte 7 if the top bit of byte 4 is set, and otherwise has level 0. Release 0.4 has level 1, and
 * 0.5 has level 2. */
enum neap_feature_level {
  NEAP_LEVEL_LEAVERS = 1,     /* As coordinator, it says which members have left (gms/leave.c). */
  NEAP_LEVEL_FAILED_ACKS = 2, /* It understands an ack that reports a failed handler (rsvp.c). */
  NEAP_LEVEL_APPLY_AGES = 2,  /* It takes the ages of applied stack files (settings/applies.c). */
  NEAP_LEVEL_RESULTS = 2,     /* It understands a reply with several results (channel/call.h). */
  NEAP_LEVEL_MAP_DOTS = 2,    /* Its eventual maps have version vectors (bind/map_dots.h). */
  NEAP_FEATURE_LEVEL = 2,     /* That of this build. */
};

/* The offset of the hash of the layers in a Neap member's address. Random bytes precede it. */
enum { NEAP_ADDR_STACK_HASH_AT = 12 };

struct neap_addr {
  uint8_t kind;   /* enum neap_addr_kind */
  uint8_t size;   /* Length of the IP address: 0, 4 or 16 bytes. */
  uint16_t port;  /* Port of a physical address. */
  uint32_t scope; /* IPv6 scope id. */
  union {
    uint8_t bytes[16];
    uint64_t words[2]; /* Alias of `bytes` for fast comparison; unused bytes are 0. */
    /* For the kinds OTHER, SITE and SITE_MASTER: the encoded address after its kind byte;
     * borrowed. */
    struct neap_slice raw;
  };
};

/* Buffer size for neap_addr_text. */
enum { NEAP_ADDR_TEXT = 64 };

/* Returns true for the null address, which as a destination means multicast. */
static inline bool neap_addr_none(const struct neap_addr *a)
{
  return a->kind == NEAP_ADDR_NONE || (a->kind == NEAP_ADDR_OTHER && !a->raw.at);
}

/* Returns true if two addresses are equal. The IPv6 scope id is ignored. */
static inline bool neap_addr_equal(const struct neap_addr *a, const struct neap_addr *b)
{
  if (a->kind != b->kind) return neap_addr_none(a) && neap_addr_none(b);
  if (a->kind == NEAP_ADDR_UUID || a->kind == NEAP_ADDR_IP)
    return a->words[0] == b->words[0] && a->words[1] == b->words[1] && a->port == b->port &&
           a->size == b->size;
  return a->raw.len == b->raw.len && (!a->raw.len || !memcmp(a->raw.at, b->raw.at, a->raw.len));
}

/* Returns true if two physical addresses differ at most in their ports. */
static inline bool neap_addr_same_host(const struct neap_addr *a, const struct neap_addr *b)
{
  struct neap_addr other = *b;
  other.port = a->port;
  return neap_addr_equal(a, &other);
}

/* Returns true for an IP multicast address with a port. */
static inline bool neap_addr_is_group(const struct neap_addr *a)
{
  return a->kind == NEAP_ADDR_IP && a->port &&
         (a->size == 4 ? (a->bytes[0] & 0xf0) == 0xe0 : a->bytes[0] == 0xff);
}

/* Returns true if the IP address `a` is in 127.0.0.0/8 or is ::1. */
static inline bool neap_addr_is_loopback(const struct neap_addr *a)
{
  static const uint8_t ipv6[16] = {[15] = 1};
  return a->size == 4 ? a->bytes[0] == 127 : !memcmp(a->bytes, ipv6, sizeof ipv6);
}

/* Returns -1, 0 or 1 if `a` sorts before, with or after `b`. UUIDs compare as two signed 64-bit
 * halves, as in JGroups, so that all members of a mixed group elect the same leader. */
int neap_addr_compare(const struct neap_addr *a, const struct neap_addr *b);

/* Returns a new random member address that identifies its owner as a Neap member of version
 * NEAP_PROTOCOL_VERSION, and records the other arguments. */
struct neap_addr neap_addr_new(struct neap_random *random, uint32_t stack_hash, bool has_metadata);

/* Returns the hash of the layers in the address of a Neap member of this protocol version. */
uint32_t neap_addr_stack_hash(const struct neap_addr *a);

/* Returns true if `a` is the address of a Neap member that has joined with metadata. */
bool neap_addr_has_metadata(const struct neap_addr *a);

/* Returns the enum neap_feature_level in a Neap member's address, or 0 for any other address. */
unsigned neap_addr_feature_level(const struct neap_addr *a);

/* Returns the protocol version embedded in a Neap member's address, or 0 for any other address. */
unsigned neap_addr_protocol_version(const struct neap_addr *a);

/* Formats an address into `text`, a buffer of NEAP_ADDR_TEXT bytes, and returns `text`. Examples:
 * "01020304-0506-0708-1112-131415161718", "127.0.0.1:7600", "[::1]:7600", "none". */
NEAP_EXPORT const char *neap_addr_text(const struct neap_addr *a, char *text);

/* Parses a UUID or a numeric physical address such as "239.7.7.7:7600" or "[fe80::1%2]:7600".
 * Returns false and leaves `*a` unchanged if the text is neither. */
NEAP_EXPORT bool neap_addr_parse(const char *text, struct neap_addr *a);

/* Splits "host", "host:port" or JGroups' "host[port]" into the host, which is copied to a buffer of
 * `size` bytes, and the port, which is 0 if absent. An IPv6 address needs brackets only before a
 * colon: "[::1]:7800". `text` has `len` bytes. Returns false if it is malformed or too long. */
bool neap_addr_split(const char *text, size_t len, char *host, size_t size, uint16_t *port);

/* Parses a numeric IP address without brackets or port. Returns false if `text` is none. */
bool neap_addr_parse_host(const char *text, struct neap_addr *a);

/* Decodes an address of any kind. If the input is malformed, `*a` is the null address. */
void neap_read_addr(struct neap_reader *r, struct neap_addr *a);

/* Encodes an address of any kind, starting with its kind byte. */
void neap_write_addr(struct neap_writer *w, const struct neap_addr *a);

/* Returns the JGroups class of an address of the kind OTHER, SITE or SITE_MASTER, for messages. */
const char *neap_addr_class_name(const struct neap_addr *a);

/* Skips an address object with the JGroups class id `class`. Sets NEAP_FAULT_ADDRESS if that is
 * not an address class. */
void neap_skip_addr_class(struct neap_reader *r, uint16_t class);

/* Decodes an IP address and port that are not preceded by an address kind byte. If the input is
 * malformed, `*a` is the null address. */
void neap_read_ip(struct neap_reader *r, struct neap_addr *a);

/* Encodes an IP address and port without the address kind byte that usually precedes them. */
void neap_write_ip(struct neap_writer *w, const struct neap_addr *a);

#endif
