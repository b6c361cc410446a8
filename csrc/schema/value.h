/* Reads `value` fields, which hold a Lua value in the encoding of lua/neap/base/serialize.lua.
 * Everything that this module accepts can be decoded there. */

#ifndef NEAP_SCHEMA_VALUE_H
#define NEAP_SCHEMA_VALUE_H

#include "base/bytes.h"

/* A scalar, or the start of a table. */
struct neap_value_token {
  uint8_t tag;            /* The first letter of the encoding, such as 's'; 0 after a fault. */
  uint32_t count;         /* For a table, the number of key-value pairs that follow. */
  struct neap_slice text; /* A string, or the digits of a number; borrows the input. */
};

/* Reads and validates the next token. */
struct neap_value_token neap_value_next(struct neap_reader *r);

/* Skips and validates a whole value. */
void neap_value_skip(struct neap_reader *r);

/* Returns the number that a token stands for: 1 or 0 for a boolean, and NaN if there is none. */
double neap_value_number(struct neap_value_token token);

#endif
