/* Validation of encoded Lua values; see value.h. */

#include "schema/value.h"

#include "schema/header.h"

#include <math.h>
#include <stdlib.h>

enum { MAX_DIGITS = 20, MAX_LENGTH_DIGITS = 10, MAX_EXPONENT_DIGITS = 3, MAX_NUMBER_BYTES = 32 };

/* Skips `text` if it is next. */
static inline bool skip(struct neap_reader *r, const char *text)
{
  size_t len = strlen(text);
  if (neap_reader_remaining(r) < len || memcmp(r->at, text, len)) return false;
  r->at += len;
  return true;
}

/* Reads 1 to `max` decimal digits, and returns their value modulo 2^64. */
static uint64_t read_digits(struct neap_reader *r, unsigned max)
{
  uint64_t number = 0, count = 0;
  for (; r->at < r->end && *r->at >= '0' && *r->at <= '9'; count++)
    number = number * 10 + (uint64_t)(*r->at++ - '0');
  if (!count || count > max) neap_fault(r, NEAP_FAULT_VALUE);
  return number;
}

static struct neap_slice read_number(struct neap_reader *r, uint8_t tag)
{
  const uint8_t *start = r->at;
  bool is_real = tag == 'd';
  if (!is_real || !(skip(r, "nan") || skip(r, "inf") || skip(r, "-inf"))) {
    if (is_real || tag == 'i') skip(r, "-");
    read_digits(r, MAX_DIGITS);
    if (is_real && skip(r, ".")) read_digits(r, MAX_DIGITS);
    if (is_real && (skip(r, "e+") || skip(r, "e-"))) read_digits(r, MAX_EXPONENT_DIGITS);
  }
  struct neap_slice text = {start, (uint32_t)(r->at - start)};
  if (text.len > MAX_NUMBER_BYTES || !skip(r, ";")) neap_fault(r, NEAP_FAULT_VALUE);
  return text;
}

struct neap_value_token neap_value_next(struct neap_reader *r)
{
  struct neap_value_token token = {.tag = neap_read_u8(r)};
  uint8_t tag = token.tag;
  if (tag == 's' || tag == 'T') {
    uint64_t count = read_digits(r, MAX_LENGTH_DIGITS);
    if (!skip(r, ":")) neap_fault(r, NEAP_FAULT_VALUE);
    if (count > neap_reader_remaining(r)) neap_fault(r, NEAP_FAULT_SHORT);
    if (tag == 's') token.text = neap_read_slice(r, count);
    if (tag == 'T') token.count = (uint32_t)count;
  } else if (tag == 'd' || tag == 'i' || tag == 'u' || tag == 'm' || tag == 'z') {
    token.text = read_number(r, tag);
  } else if (tag != 'n' && tag != 't' && tag != 'f') {
    neap_fault(r, NEAP_FAULT_VALUE);
  }
  return r->fault ? (struct neap_value_token){0} : token;
}

struct neap_value_token neap_value_next_key(struct neap_reader *r)
{
  bool is_nan = skip(r, "dnan;");
  struct neap_value_token key = neap_value_next(r);
  if (!is_nan && (key.tag == 's' || key.tag == 'd' || key.tag == 't' || key.tag == 'f')) return key;
  neap_fault(r, NEAP_FAULT_VALUE);
  return (struct neap_value_token){0};
}

static void skip_nested(struct neap_reader *r, unsigned depth)
{
  struct neap_value_token token = neap_value_next(r);
  if (token.tag == 'T' && depth == NEAP_FIELD_DEPTH_MAX) neap_fault(r, NEAP_FAULT_VALUE);
  for (uint32_t i = 0; i < token.count && !r->fault; i++) {
    neap_value_next_key(r);
    skip_nested(r, depth + 1);
  }
}

void neap_value_skip(struct neap_reader *r)
{
  skip_nested(r, 0);
}

bool neap_value_is_valid(const uint8_t *bytes, size_t len)
{
  struct neap_reader r = neap_reader_of(bytes, len);
  neap_value_skip(&r);
  return !r.fault && r.at == r.end;
}

double neap_value_number(struct neap_value_token token)
{
  if (token.tag == 't' || token.tag == 'f') return token.tag == 't';
  if (token.tag == 's' || !token.text.len) return NAN;
  char digits[MAX_NUMBER_BYTES + 1] = {0};
  memcpy(digits, token.text.at, token.text.len);
  return strtod(digits, NULL);
}
