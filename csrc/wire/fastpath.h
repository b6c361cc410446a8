/* Codec fast path for consecutive messages with nearly identical headers.
 *
 * Most messages of a stream differ only in their seqno and body. After the generic codec has
 * handled two similar messages, the constant bytes are cached as a pattern. Later messages are then
 * compared and copied word by word instead of field by field (compare TCP header prediction):
 *
 *     type lead flags count nakack MSG | seqno | tp cluster flag | length  body
 *     \____________ prefix ___________/         \____ suffix ___/
 *
 * The prefix may contain a second varying field, the counter (neap_slot.counter). It has a fixed
 * width, so it is a hole in the prefix that comparisons skip:
 *
 *     type lead flags count flush view [counter] flag nakack MSG | seqno | ...
 *
 * The decoder compares prefix and suffix with the packet and copies the cached header structs into
 * the message. The encoder compares the header structs and copies prefix and suffix to the packet.
 *
 * Invariant: the fast path gives the same result as the generic codec. Anything that does not match
 * falls back to that codec, which is the only place where faults are reported.
 *
 * A message qualifies if it has a byte payload, and if exactly one header field is a
 * variable-length 64-bit integer (type clong), normally the seqno. That field must not be in an
 * extension header, whose length would vary with it. */

#ifndef NEAP_WIRE_FASTPATH_H
#define NEAP_WIRE_FASTPATH_H

#include "core/registry.h"

enum {
  /* Size limit, in 64-bit words, of each half of a cached header encoding. The halves are the bytes
   * before the seqno (prefix) and the bytes after it (suffix). */
  NEAP_PATTERN_WORDS = 16,
  /* Maximum number of headers per message. Messages with more use the generic codec. */
  NEAP_PATTERN_SLOTS = 4,
  NEAP_PATTERN_HDR_WORDS = 40, /* Maximum total size of the header structs, in words. */
  NEAP_PATTERN_SLICES = 4,     /* Maximum number of fields that point into the packet. */
  /* Maximum size of one cached header, in 8-byte words. For speed, this many words are always
   * copied into a message, so copying a shorter header also overwrites the memory after it. */
  NEAP_PATTERN_BLOCK = 8,
  /* Number of header encodings (patterns) in the cache: typically one for multicasts and one for
   * unicasts. */
  NEAP_PATTERNS = 2,
};

/* Where one decoded header is stored in the cache, and where it is copied to in a message. The
 * range includes the word before the header struct, which selects the wire id (NAKACK2 or NAKACK3,
 * say). */
struct neap_pattern_slot {
  uint32_t at;     /* Byte offset of the header in struct neap_msg; a multiple of 8. */
  uint32_t first;  /* Index in neap_pattern.headers at which the header's cached copy starts. */
  uint16_t count;  /* Length in words. */
  uint16_t number; /* The header's slot number in the stack's header registry. */
};

/* A test on one word of an outgoing message's headers: (word & mask) == expected. The cached
 * encoding is used only if the message passes all such tests. */
struct neap_pattern_check {
  uint64_t mask, expected;
  uint64_t at; /* Byte offset of the word in the message. */
};

/* Describes a pointer field of a cached header, such as the cluster name. The field points into the
 * received packet, so the decoder must update it for each new packet. */
struct neap_pattern_slice {
  uint32_t word; /* Index of the word in neap_pattern.headers that holds the field's pointer. */
  /* Byte offset of the data that the header field points to. It is relative to the encoded bytes
   * before the seqno (the prefix), or to those after the seqno if in_suffix is set. */
  uint32_t to;
  bool in_suffix;
};

struct neap_pattern {
  /* True if this cache entry holds a usable header encoding. */
  bool learned;
  bool rebased; /* The pointers in the cached headers already refer to the current packet. */
  uint8_t slot_count, slice_count, order_count, check_count;
  uint16_t flags;
  uint32_t prefix_len, suffix_len;
  /* The cached encoding is tried only if at least this many bytes remain in the packet. Comparisons
   * load 8 bytes at a time and could otherwise read past the end. */
  uint32_t min_input;
  uint32_t seqno_at; /* Byte offset of the header's seqno field from the struct neap_msg. */
  /* Byte offsets of the counter from the struct neap_msg and in the prefix; 0 if there is none. */
  uint32_t counter_at, counter_offset;
  uint64_t present; /* Bitmap of the header slots that are on the wire. */
  /* Bitmap of the headers to attach to a decoded message. It equals `present` without the
   * transport's headers, which are the same in every message. */
  uint64_t attached;
  /* The cached encoding of a message. `prefix` has the bytes before the seqno, and `suffix` those
   * between the seqno and the body length. `rest` is a copy of `prefix` without the leading type
   * and flag bytes, for matching when those have already been read. */
  uint64_t prefix[NEAP_PATTERN_WORDS + 2], suffix[NEAP_PATTERN_WORDS + 2];
  uint64_t rest[NEAP_PATTERN_WORDS + 2];
  /* Masks that select the bytes to compare in `prefix`, `suffix` and `rest`. */
  uint64_t prefix_mask[NEAP_PATTERN_WORDS], suffix_mask[NEAP_PATTERN_WORDS];
  uint64_t rest_mask[NEAP_PATTERN_WORDS];
  /* `headers` holds the cached header structs in decoded form. An outgoing message can use the
   * cached encoding only if its headers equal these in all the bits that are set in `mask`. */
  uint64_t headers[NEAP_PATTERN_HDR_WORDS + NEAP_PATTERN_BLOCK], mask[NEAP_PATTERN_HDR_WORDS];
  struct neap_pattern_slot slots[NEAP_PATTERN_SLOTS]; /* Sorted by offset in the message. */
  struct neap_pattern_check checks[NEAP_PATTERN_HDR_WORDS];
  struct neap_pattern_slice slices[NEAP_PATTERN_SLICES];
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
  /* Header bitmap of the last message that missed the cache. If the next miss has the same headers
   * and flags, its encoding is cached. */
  uint64_t missed_present;
  uint16_t missed_flags;
};

/* Marks the pointers in the cached headers as stale, because they point into the previous packet.
 * Call this before decoding each packet, so that the decoder updates them. */
static inline void neap_fastpath_begin_packet(struct neap_fastpath *cache)
{
  for (int i = 0; i < NEAP_PATTERNS; i++) cache->pattern[i].rebased = false;
}

/* Decodes the next message of a bundle into `m`, using a cached header encoding. Stores the
 * registry indexes of its headers in `order`, as they appear on the wire, and their number in
 * `*count`. Returns false and changes nothing if no cached encoding matches. */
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

/* Encodes one message of a message list (bundle). Returns false and changes nothing if no cached
 * pattern matches or the writer has too little space. */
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

/* Reports that `m` matched no cached encoding (pattern) and went through the generic codec. If the
 * previous such message had the same headers and flags, caches a pattern for `m`. `bytes` is the
 * encoding of `m`, starting at its type.
 *
 * When encoding, `constant` is a string that never changes, in practice the cluster name. `m` is
 * not cached if a header field points to any other string. When decoding, `constant` is NULL. */
void neap_fastpath_on_miss(struct neap_fastpath *cache, const struct neap_registry *registry,
  const uint8_t *bytes, size_t len, const struct neap_msg *m, const uint8_t *constant);

#endif
