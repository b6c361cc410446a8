/* Bounds-checked reading and writing of the scalar types of the JGroups 5 wire format.
 *
 * Errors are sticky. After a fault, a reader returns zeros and empty slices, so the caller can read
 * a whole structure and test `fault` once. A writer that overflows sets `full` and ignores further
 * writes. Nothing here allocates.
 *
 * Fixed-width integers are big-endian. The variable-length types are:
 *
 *   cint, clong   A byte n, then the n low bytes of the value, little-endian. Zero has n = 0;
 *                 negative values take all 4 or 8 bytes.
 *   seq2 (a, b)   A byte with the widths of a and b - a in its high and low nibble, then these two
 *                 values, little-endian. Requires a <= b. The pair (0, 0) is a single zero byte. */

#ifndef NEAP_BASE_BYTES_H
#define NEAP_BASE_BYTES_H

#include "base/assert.h"
#include "base/export.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* A borrowed byte range. A slice with `at` == NULL is null, which is distinct from empty. */
struct neap_slice {
  const uint8_t *at;
  uint32_t len;
};

/* Returns the bytes of a C string, without the terminator. */
static inline struct neap_slice neap_text_slice(const char *text)
{
  return (struct neap_slice){(const uint8_t *)text, (uint32_t)strlen(text)};
}

/* Reasons for rejecting a packet; the transport counts each. Keep in sync with neap_fault_text. */
enum neap_fault {
  NEAP_FAULT_NONE,
  NEAP_FAULT_SHORT,    /* The input ends inside a field. */
  NEAP_FAULT_LENGTH,   /* A length, count or nesting depth is negative or too large. */
  NEAP_FAULT_VALUE,    /* A value is out of range, for example a boolean of 2. */
  NEAP_FAULT_VERSION,  /* The wire version or the protocol version differs from ours. */
  NEAP_FAULT_CLUSTER,  /* The packet belongs to another cluster on the same port. */
  NEAP_FAULT_HEADER,   /* A header is unknown and has no length by which to skip it. */
  NEAP_FAULT_TYPE,     /* The message type is unknown. */
  NEAP_FAULT_ADDRESS,  /* An address is of an unknown or unusable kind. */
  NEAP_FAULT_TRAILING, /* Extra bytes follow the last field. */
  NEAP_FAULT_TARGET,   /* The packet is addressed to another member. */
  NEAP_FAULT_JAVA,     /* The payload can only be decoded by a Java runtime. */
  NEAP_FAULT_SEALED,   /* The packet is encrypted, and the stack has no encrypt layer. */
  NEAP_FAULTS
};

/* Returns the name of a fault, such as "short", as a static string. */
NEAP_EXPORT const char *neap_fault_text(enum neap_fault fault);

/* A read position in a borrowed buffer, and the first decoding error encountered. */
struct neap_reader {
  const uint8_t *at, *end;
  enum neap_fault fault;
};

/* A write position in a borrowed buffer. `full` is set once a write did not fit. */
struct neap_writer {
  uint8_t *at, *end;
  bool full;
};

/* Returns a reader for `len` bytes. `bytes` may be NULL if `len` is 0. */
static inline struct neap_reader neap_reader_of(const uint8_t *bytes, size_t len)
{
  return (struct neap_reader){bytes, len ? bytes + len : bytes, NEAP_FAULT_NONE};
}

/* Returns the number of unread bytes. */
static inline size_t neap_reader_remaining(const struct neap_reader *r)
{
  return (size_t)(r->end - r->at);
}

/* Records `fault` unless there is an earlier one, and discards the remaining input. */
static inline void neap_fault(struct neap_reader *r, enum neap_fault fault)
{
  if (!r->fault) r->fault = fault;
  r->at = r->end;
}

/* Returns the next `len` bytes without copying. Sets NEAP_FAULT_SHORT if fewer remain. */
static inline struct neap_slice neap_read_slice(struct neap_reader *r, size_t len)
{
  if (neap_reader_remaining(r) < len) {
    neap_fault(r, NEAP_FAULT_SHORT);
    return (struct neap_slice){r->end, 0};
  }
  struct neap_slice slice = {r->at, (uint32_t)len};
  r->at += len;
  return slice;
}

/* Reads a big-endian integer of `width` bytes (at most 8). */
static inline uint64_t neap_read_be(struct neap_reader *r, unsigned width)
{
  if (neap_reader_remaining(r) < width) {
    neap_fault(r, NEAP_FAULT_SHORT);
    return 0;
  }
  uint64_t value = 0;
  for (unsigned i = 0; i < width; i++) value = value << 8 | r->at[i];
  r->at += width;
  return value;
}

/* Reads a little-endian integer of `width` bytes (at most 8). */
static inline uint64_t neap_read_le(struct neap_reader *r, unsigned width)
{
  if (neap_reader_remaining(r) < width) {
    neap_fault(r, NEAP_FAULT_SHORT);
    return 0;
  }
  uint64_t value = 0;
  if (neap_reader_remaining(r) >= 8) { /* A masked load is faster than the loop. */
    memcpy(&value, r->at, 8);
    if (width < 8) value &= ((uint64_t)1 << (8 * width)) - 1;
  } else {
    for (unsigned i = 0; i < width; i++) value |= (uint64_t)r->at[i] << (8 * i);
  }
  r->at += width;
  return value;
}

/* Reads one byte. */
static inline uint8_t neap_read_u8(struct neap_reader *r)
{
  return (uint8_t)neap_read_be(r, 1);
}

/* Reads a big-endian 16-bit integer. */
static inline uint16_t neap_read_u16(struct neap_reader *r)
{
  return (uint16_t)neap_read_be(r, 2);
}

/* Reads a big-endian 32-bit integer. */
static inline uint32_t neap_read_u32(struct neap_reader *r)
{
  return (uint32_t)neap_read_be(r, 4);
}

/* Reads a big-endian 64-bit integer. */
static inline uint64_t neap_read_u64(struct neap_reader *r)
{
  return neap_read_be(r, 8);
}

/* Reads a variable-length integer. Sets NEAP_FAULT_VALUE if it has more than `width_max` bytes. */
static inline uint64_t neap_read_compressed(struct neap_reader *r, unsigned width_max)
{
  uint8_t width = neap_read_u8(r);
  if (width > width_max) {
    neap_fault(r, NEAP_FAULT_VALUE);
    return 0;
  }
  return neap_read_le(r, width);
}

/* Reads a variable-length 32-bit integer. */
static inline uint32_t neap_read_cint(struct neap_reader *r)
{
  return (uint32_t)neap_read_compressed(r, 4);
}

/* Reads a variable-length 64-bit integer. */
static inline uint64_t neap_read_clong(struct neap_reader *r)
{
  return neap_read_compressed(r, 8);
}

/* Reads a pair of seqnos; sets NEAP_FAULT_VALUE unless *a <= *b. The values may still be large
 * enough to wrap around, so check them with neap_seqno_range_valid before using them as window
 * bounds. */
void neap_read_seq2(struct neap_reader *r, uint64_t *a, uint64_t *b);

/* Reserves `len` bytes for the caller to fill. Returns NULL and sets `full` if they do not fit. */
static inline uint8_t *neap_writer_reserve(struct neap_writer *w, size_t len)
{
  if ((size_t)(w->end - w->at) < len) {
    w->full = true;
    w->end = w->at; /* Make later, shorter writes fail too. */
    return NULL;
  }
  uint8_t *at = w->at;
  w->at += len;
  return at;
}

/* Returns the number of bytes written since `start`, and asserts that every write has fit. */
static inline uint32_t neap_written(const struct neap_writer *w, const uint8_t *start)
{
  NEAP_ASSERT(!w->full);
  return (uint32_t)(w->at - start);
}

/* Copies `len` bytes to the output. */
static inline void neap_write_bytes(struct neap_writer *w, const void *bytes, size_t len)
{
  uint8_t *at = neap_writer_reserve(w, len);
  if (at && len) memcpy(at, bytes, len);
}

/* Writes the `width` low bytes of `value`, big-endian. */
static inline void neap_write_be(struct neap_writer *w, uint64_t value, unsigned width)
{
  uint8_t *at = neap_writer_reserve(w, width);
  if (!at) return;
  for (unsigned i = 0; i < width; i++) at[i] = (uint8_t)(value >> (8 * (width - 1 - i)));
}

/* Writes one byte. */
static inline void neap_write_u8(struct neap_writer *w, uint8_t value)
{
  neap_write_be(w, value, 1);
}

/* Writes a big-endian 16-bit integer. */
static inline void neap_write_u16(struct neap_writer *w, uint16_t value)
{
  neap_write_be(w, value, 2);
}

/* Writes a big-endian 32-bit integer. */
static inline void neap_write_u32(struct neap_writer *w, uint32_t value)
{
  neap_write_be(w, value, 4);
}

/* Writes a big-endian 64-bit integer. */
static inline void neap_write_u64(struct neap_writer *w, uint64_t value)
{
  neap_write_be(w, value, 8);
}

/* Returns the encoded size of a variable-length integer, excluding its width byte. */
static inline unsigned neap_compressed_width(uint64_t value)
{
  return value ? (unsigned)(71 - __builtin_clzll(value)) / 8 : 0;
}

/* Writes a variable-length 32-bit integer. */
void neap_write_cint(struct neap_writer *w, uint32_t value);

/* Writes a variable-length 64-bit integer. */
void neap_write_clong(struct neap_writer *w, uint64_t value);

/* Writes a pair of seqnos. Asserts that a <= b. */
void neap_write_seq2(struct neap_writer *w, uint64_t a, uint64_t b);

#endif
