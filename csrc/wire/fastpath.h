/* Codec fast path for consecutive messages with nearly identical headers.
 *
 * Most messages of a stream differ only in a few fields and their body. After the generic codec has
 * handled two similar messages, the constant bytes between those fields are cached as a pattern.
 * Later messages are then compared and copied word by word instead of field by field (compare TCP
 * header prediction):
 *
 *     type lead flags count fifo length | seq | nakack MSG | seqno | tp cluster flag | length body
 *     \__________ segment 0 __________/       \ segment 1 /        \__ segment 2 __/
 *
 * The length of an extension header with varying fields is a hole in its segment. Comparisons skip
 * it, and it is checked or filled in after the header's last varying field.
 *
 * The decoder copies the cached header structs into the message, compares the segments with the
 * packet and reads the varying fields. The encoder compares the header structs, copies the segments
 * to the packet and writes the varying fields. is_varying() decides which fields those are.
 *
 * Invariant: the fast path gives the same result as the generic codec. Anything that does not match
 * falls back to that codec, which is the only place where faults are reported.
 *
 * A message qualifies if it has a byte payload and a varying number, normally a seqno. */

#ifndef NEAP_WIRE_FASTPATH_H
#define NEAP_WIRE_FASTPATH_H

#include "core/registry.h"

enum {
  /* Limits of a pattern. Messages that exceed one use the generic codec. */
  NEAP_PATTERN_SLOTS = 8,      /* Headers. */
  NEAP_PATTERN_FIELDS = 16,    /* Varying fields. */
  NEAP_PATTERN_BYTES = 512,    /* Size of the segments, with their padding. */
  NEAP_PATTERN_HDR_WORDS = 48, /* Size of the header structs, in 8-byte words. */
  /* Header structs are cached in blocks of up to this many words. For speed, this many are always
   * copied into a message, so copying a shorter header also overwrites the memory after it. */
  NEAP_PATTERN_BLOCK = 8,
  /* Number of header encodings (patterns) in the cache: typically one for multicasts and one for
   * unicasts. */
  NEAP_PATTERNS = 2,
};

/* Where a block of a decoded header is stored in the cache, and where it is copied to in a message.
 * The first block starts with the word before the header struct, which selects the wire id (NAKACK2
 * or NAKACK3, say). */
struct neap_pattern_block {
  uint32_t at;    /* Byte offset in struct neap_msg; a multiple of 8. */
  uint32_t first; /* Index in neap_pattern.headers. */
};

/* A test on one word of an outgoing message's headers: (word & mask) == expected. The cached
 * encoding is used only if the message passes all such tests. */
struct neap_pattern_check {
  uint64_t mask, expected;
  uint64_t at; /* Byte offset of the word in the message. */
};

/* A range of neap_pattern.bytes. */
struct neap_pattern_segment {
  uint32_t at, len;
};

/* A varying field, and the constant bytes before it. */
struct neap_pattern_field {
  struct neap_pattern_segment before;
  const struct neap_field *def; /* Borrowed from the registry. */
  uint32_t at;                  /* Byte offset of the value in struct neap_msg. */
  uint8_t size;                 /* Size of the value if it is an integer; otherwise 0. */
  bool is_compressed;           /* It is a variable-length integer. */
  /* For the first varying field of an extension header: how many bytes before the field the
   * header's length starts. Otherwise 0. */
  uint16_t after_length;
  /* For the last varying field of an extension header: true, and the header's bytes after it. */
  bool ends_header;
  uint16_t before_end;
};

struct neap_pattern {
  /* True if this cache entry holds a usable header encoding. */
  bool learned;
  bool is_plain; /* The only varying field is a clong, outside extension headers. */
  uint8_t field_count, block_count, order_count, check_count;
  uint16_t flags;
  uint64_t present; /* Bitmap of the header slots that are on the wire. */
  /* Bitmap of the headers to attach to a decoded message. It equals `present` without the
   * transport's headers, which are the same in every message. */
  uint64_t attached;
  struct neap_pattern_segment suffix; /* The bytes between the last field and the body length. */
  struct neap_pattern_field fields[NEAP_PATTERN_FIELDS];
  /* The segments, and a mask that selects the bytes to compare. Zeros follow each segment. */
  uint8_t bytes[NEAP_PATTERN_BYTES], mask[NEAP_PATTERN_BYTES];
  /* The cached header structs in decoded form. Varying fields are zero. */
  uint64_t headers[NEAP_PATTERN_HDR_WORDS + NEAP_PATTERN_BLOCK];
  /* Sorted by offset in the message. Only the last block of a header can be short. */
  struct neap_pattern_block
    blocks[NEAP_PATTERN_SLOTS + NEAP_PATTERN_HDR_WORDS / NEAP_PATTERN_BLOCK];
  struct neap_pattern_check checks[NEAP_PATTERN_HDR_WORDS];
  uint8_t order[NEAP_PATTERN_SLOTS]; /* The headers' slot numbers, in wire order. */
};

/* The cached header encodings (patterns) for one direction of a transport. A zeroed struct is an
 * empty cache. */
struct neap_fastpath {
  /* Bitmap of the transport's headers, which are identical in every message. The fast path always
   * encodes them, and does not attach them to decoded messages. */
  uint64_t implicit;
  /* Bitmap of headers that the owner must see one by one. A message with one is never cached. */
  uint64_t excluded;
  struct neap_pattern pattern[NEAP_PATTERNS];
  uint32_t current; /* Index of the most recently matched pattern. */
  /* The headers and flags of the last message that missed the cache, and the number of such misses
   * in a row, modulo 256. A match with the pattern other than `current` resets that number. */
  uint64_t missed_present;
  uint16_t missed_flags;
  uint8_t misses;
};

/* Decodes the next message of a bundle into `m`, using a cached header encoding. Stores the
 * registry indexes of its headers in `order`, as they appear on the wire, and their number in
 * `*count`. Returns false if no cached encoding matches; then only the header slots of `m` may
 * have changed. */
bool neap_fastpath_read(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint8_t *order, uint8_t *count);

/* Sender, destination and packet buffer shared by the messages of one bundled packet. All are
 * borrowed. */
struct neap_batch_origin {
  struct neap_peer *from, *to;
  struct neap_slab *slab;
};

/* Decodes up to `max` consecutive messages that match the most recently used header pattern in
 * `cache`. Allocates them with the sender, destination and packet buffer given in `origin`. Appends
 * them to `batch` and returns their number. */
uint32_t neap_fastpath_read_batch(struct neap_fastpath *cache, struct neap_reader *r, uint32_t max,
  const struct neap_batch_origin *origin, struct neap_batch *batch);

/* Like neap_fastpath_read, for a message whose type, flags and addresses the caller has already
 * read. `r` must be positioned at the header count. */
bool neap_fastpath_read_rest(struct neap_fastpath *cache, struct neap_reader *r, struct neap_msg *m,
  uint16_t flags, uint8_t *order, uint8_t *count);

/* Encodes one message of a message list (bundle). Returns false and does not advance `w` if no
 * cached pattern matches or the writer has too little space. */
bool neap_fastpath_write(
  struct neap_fastpath *cache, struct neap_writer *w, const struct neap_msg *m);

/* Encodes the list of messages starting at `first` with the most recently used header encoding in
 * `cache`. Stops at a message that does not match that encoding or fit in `w`. Returns the number
 * of messages encoded. Clears `*background` unless all are periodic traffic such as heartbeats. */
uint32_t neap_fastpath_write_batch(struct neap_fastpath *cache, struct neap_writer *w,
  const struct neap_msg *first, bool *background);

/* Discards all cached header encodings, so that the next messages go through the generic codec. */
static inline void neap_fastpath_reset(struct neap_fastpath *cache)
{
  for (int i = 0; i < NEAP_PATTERNS; i++) cache->pattern[i].learned = false;
}

/* Reports that `m` matched no cached encoding (pattern) and went through the generic codec. If it
 * is the 2nd, 4th, 8th, ... such message in a row with the same headers and flags, caches a pattern
 * for it. `bytes` is the encoding of `m`, starting at its type. */
void neap_fastpath_on_miss(struct neap_fastpath *cache, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, const struct neap_msg *m);

#endif
