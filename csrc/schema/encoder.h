/* Writes the encoding of schema/value.h: its tokens, in the order of its keys and within its limit.
 * bind/serialize.c drives the encoder from a Lua value, and api/builder.c from the calls of a C
 * program. Everything is inline, because a call per token would slow down Lua's sends. */

#ifndef NEAP_SCHEMA_ENCODER_H
#define NEAP_SCHEMA_ENCODER_H

#include "base/minmax.h"
#include "schema/decimal.h"
#include "schema/value.h"

#include <stdlib.h>

/* The output. */
struct neap_encoder {
  uint8_t *bytes;
  size_t len, capacity;
  size_t limit;       /* Maximum of `len`. */
  bool exceeds_limit; /* The output is too long, or incomplete because it would have been. */
  /* Replaces `bytes` with a copy that has room for `extra` more bytes, and updates `capacity`. */
  void (*grow)(struct neap_encoder *e, size_t extra);
};

/* The types that a key can have, in the order of the keys. The numbers are Lua's. */
enum { NEAP_SCALAR_BOOLEAN = 1, NEAP_SCALAR_NUMBER = 3, NEAP_SCALAR_STRING = 4 };

/* A boolean, a number or a string. With any other `type`, it is only a place in the order. */
struct neap_scalar {
  int type;
  int position;     /* For a key, the index of its entry before the sorting. */
  double number;    /* For a boolean, 0 or 1. */
  const char *text; /* Borrowed; NULL unless it is a string. An empty one must be "". */
  size_t len;
};

/* Returns the end of the output, after making room for `len` more bytes. */
static inline uint8_t *neap_encoder_reserve(struct neap_encoder *e, size_t len)
{
  if (e->len + len > e->capacity) e->grow(e, len);
  return e->bytes + e->len;
}

/* Appends bytes that are already encoded. */
static inline void neap_encode_bytes(struct neap_encoder *e, const void *bytes, size_t len)
{
  e->exceeds_limit |= len > e->limit || e->len + len > e->limit;
  if (e->exceeds_limit) return;
  memcpy(neap_encoder_reserve(e, len), bytes, len);
  e->len += len;
}

/* Appends a tag, and returns the place for the number that neap_encode_terminator() ends. */
static inline uint8_t *neap_encode_tag(struct neap_encoder *e, uint8_t tag)
{
  uint8_t *at = neap_encoder_reserve(e, NEAP_DECIMAL_MAX + 2);
  *at = tag;
  return at + 1;
}

static inline void neap_encode_terminator(struct neap_encoder *e, uint8_t *at, uint8_t terminator)
{
  *at = terminator;
  e->len = (size_t)(at + 1 - e->bytes);
  e->exceeds_limit |= e->len > e->limit;
}

static inline void neap_encode_nil(struct neap_encoder *e)
{
  neap_encode_bytes(e, "n", 1);
}

/* Appends a 64-bit integer, a duration or a size. With the tag 'i', `bits` are an int64_t. */
static inline void neap_encode_integer(struct neap_encoder *e, uint8_t tag, uint64_t bits)
{
  uint8_t *at = neap_encode_tag(e, tag);
  bool is_negative = tag == 'i' && (int64_t)bits < 0;
  if (is_negative) *at++ = '-';
  neap_encode_terminator(e, neap_decimal_write_integer(at, is_negative ? -bits : bits), ';');
}

/* Starts a table. Its `count` keys must follow in order, each with its value. */
static inline void neap_encode_table(struct neap_encoder *e, size_t count)
{
  neap_encode_terminator(e, neap_decimal_write_integer(neap_encode_tag(e, 'T'), count), ':');
}

/* Appends a boolean, a number or a string. Returns false for any other type. */
static inline bool neap_encode_scalar(struct neap_encoder *e, const struct neap_scalar *s)
{
  if (s->type == NEAP_SCALAR_STRING) {
    neap_encode_terminator(e, neap_decimal_write_integer(neap_encode_tag(e, 's'), s->len), ':');
    neap_encode_bytes(e, s->text, s->len);
  } else if (s->type == NEAP_SCALAR_NUMBER) {
    neap_encode_terminator(e, neap_decimal_write(neap_encode_tag(e, 'd'), s->number), ';');
  } else if (s->type == NEAP_SCALAR_BOOLEAN) {
    neap_encode_bytes(e, s->number != 0 ? "t" : "f", 1);
  } else {
    return false;
  }
  return true;
}

/* Compares two elements of an array of pointers to struct neap_scalar, as qsort() expects. */
static inline int neap_compare_keys(const void *left, const void *right)
{
  const struct neap_scalar *a = *(const struct neap_scalar *const *)left;
  const struct neap_scalar *b = *(const struct neap_scalar *const *)right;
  if (a->type != b->type) return a->type - b->type;
  if (!a->text || !b->text) return (a->number > b->number) - (a->number < b->number);
  int order = (uint8_t)*a->text - (uint8_t)*b->text;
  if (!order) order = memcmp(a->text, b->text, neap_min(a->len, b->len));
  return order ? order : (a->len > b->len) - (a->len < b->len);
}

/* Sorts a few keys by insertion, and many with qsort() unless they are in order. */
static inline void neap_sort_keys(const struct neap_scalar **keys, int count)
{
  enum { FEW = 16 };
  for (int i = 1, j; i < count; i++) {
    const struct neap_scalar *key = keys[i];
    for (j = i; j > 0 && neap_compare_keys(&keys[j - 1], &key) > 0; j--) {
      if (count > FEW) {
        qsort(keys, (size_t)count, sizeof *keys, neap_compare_keys);
        return;
      }
      keys[j] = keys[j - 1];
    }
    keys[j] = key;
  }
}

#endif
