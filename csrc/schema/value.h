/* Reads the encoding of Lua values, which calls, maps, tables as messages and `value` fields use.
 * schema/encoder.h writes it. It is canonical: equal values give equal bytes.
 *
 *     n  t  f              nil, true, false
 *     d1.5;                number in the format %.17g, including dinf; d-inf; and dnan;
 *     i-7;  u7;            signed and unsigned 64-bit integer
 *     m20;  z4000;         duration in nanoseconds, size in bytes
 *     s5:hello             string, prefixed with its length
 *     T2:<key><value>...   table, prefixed with its number of entries
 *
 * The keys are sorted: first booleans, then numbers, then strings. Tables are nested at most
 * NEAP_FIELD_DEPTH_MAX deep. */

#ifndef NEAP_SCHEMA_VALUE_H
#define NEAP_SCHEMA_VALUE_H

#include "base/bytes.h"
#include "base/export.h"

/* The maximum size of an encoding. Larger data should use state transfer or several messages. */
enum { NEAP_VALUE_SIZE_MAX = 1000000 };

/* A message whose body starts with these bytes carries a table, and its encoding follows them. The
 * prefix is in the body rather than in a header, so that layers need not know about it. Neither
 * UTF-8 text nor MessagePack can start with the first byte.
 *
 * The channel sends a string that starts with them unchanged, with the flag NEAP_LITERAL. JGroups
 * ignores that flag, and keeps it when it passes the message on. Lua layers see the flag as an
 * escape in the body; see lua/neap/runtime/message.lua. */
#define NEAP_TABLE_PREFIX "\301Lua"

static inline bool neap_has_table_prefix(const void *body, size_t len)
{
  const size_t prefix_len = sizeof NEAP_TABLE_PREFIX - 1;
  return len >= prefix_len && !memcmp(body, NEAP_TABLE_PREFIX, prefix_len);
}

/* A scalar, or the start of a table. */
struct neap_value_token {
  uint8_t tag;            /* The first letter of the encoding, such as 's'; 0 after a fault. */
  uint32_t count;         /* For a table, the number of key-value pairs that follow. */
  struct neap_slice text; /* A string, or the digits of a number; borrows the input. */
  double number;          /* What those digits stand for. */
};

/* Reads and validates the next token. */
void neap_value_read(struct neap_reader *r, struct neap_value_token *token);

/* Like neap_value_read(), for the key of a table: a boolean, a string, or a number but not NaN. */
void neap_value_read_key(struct neap_reader *r, struct neap_value_token *key);

static inline struct neap_value_token neap_value_next(struct neap_reader *r)
{
  struct neap_value_token token;
  neap_value_read(r, &token);
  return token;
}

/* Skips and validates a whole value. */
void neap_value_skip(struct neap_reader *r);

/* The same for a value inside `depth` tables, which count towards the limit on nesting. */
void neap_value_skip_nested(struct neap_reader *r, unsigned depth);

/* Tests whether `len` bytes are exactly one value. */
NEAP_EXPORT bool neap_value_is_valid(const uint8_t *bytes, size_t len);

/* Returns the number that a token stands for: 1 or 0 for a boolean, and NaN if there is none. */
double neap_value_number(struct neap_value_token token);

/* Returns the exact number of a token with the tag 'i', 'u', 'm' or 'z', modulo 2^64. */
uint64_t neap_value_integer(const struct neap_value_token *token);

#endif
