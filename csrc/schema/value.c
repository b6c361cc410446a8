/* Validation of encoded Lua values; see value.h. */

#include "schema/value.h"

#include "schema/decimal.h"
#include "schema/header.h"

#include <math.h>

enum { MAX_DIGITS = 20, MAX_LENGTH_DIGITS = 10, MAX_EXPONENT_DIGITS = 3, MAX_NUMBER_BYTES = 32 };

/* Skips `text` if it is next. */
static inline bool skip(struct neap_reader *r, const char *text)
{
  size_t len = strlen(text);
  if (neap_reader_remaining(r) < len || memcmp(r->at, text, len)) return false;
  r->at += len;
  return true;
}

/* Reads 1 to `max` decimal digits, and appends them to `*number` modulo 2^64. Returns how many. */
static inline unsigned read_digits(struct neap_reader *r, unsigned max, uint64_t *number)
{
  const uint8_t *start = r->at, *at = start;
  while (at < r->end && *at >= '0' && *at <= '9') *number = *number * 10 + (uint64_t)(*at++ - '0');
  r->at = at;
  if (at == start || at - start > max) neap_fault(r, NEAP_FAULT_VALUE);
  return (unsigned)(at - start);
}

static inline void read_number(struct neap_reader *r, struct neap_value_token *token)
{
  const uint8_t *start = r->at;
  bool is_real = token->tag == 'd', is_plain = false, is_negative = false;
  bool has_digits = !is_real || (start < r->end && *start >= '0' && *start <= '9');
  uint64_t digits = 0;
  unsigned places = 0;
  if (has_digits || !(skip(r, "nan") || skip(r, "inf") || skip(r, "-inf"))) {
    is_negative = (is_real || token->tag == 'i') && skip(r, "-");
    unsigned count = read_digits(r, MAX_DIGITS, &digits);
    if (is_real && skip(r, ".")) places = read_digits(r, MAX_DIGITS, &digits);
    if (is_real && (skip(r, "e+") || skip(r, "e-")))
      read_digits(r, MAX_EXPONENT_DIGITS, &digits);
    else
      is_plain = count + places < MAX_DIGITS; /* They fit into 64 bits. */
  }
  token->text = (struct neap_slice){start, (uint32_t)(r->at - start)};
  if (token->text.len > MAX_NUMBER_BYTES || !skip(r, ";")) neap_fault(r, NEAP_FAULT_VALUE);
  if (is_plain) {
    double size = places ? neap_decimal_scale(digits, places) : (double)digits;
    token->number = is_negative ? -size : size;
  } else if (!r->fault) {
    token->number = neap_decimal_read(token->text);
  }
}

/* Returning the token would be slower, because its copy has to wait for the narrow stores. */
void neap_value_read(struct neap_reader *r, struct neap_value_token *token)
{
  uint8_t tag = neap_read_u8(r);
  *token = (struct neap_value_token){.tag = tag};
  if (tag == 's' || tag == 'T') {
    uint64_t count = 0;
    read_digits(r, MAX_LENGTH_DIGITS, &count);
    if (!skip(r, ":")) neap_fault(r, NEAP_FAULT_VALUE);
    if (count > neap_reader_remaining(r)) neap_fault(r, NEAP_FAULT_SHORT);
    if (tag == 's') token->text = neap_read_slice(r, count);
    if (tag == 'T') token->count = (uint32_t)count;
  } else if (tag == 'd' || tag == 'i' || tag == 'u' || tag == 'm' || tag == 'z') {
    read_number(r, token);
  } else if (tag != 'n' && tag != 't' && tag != 'f') {
    neap_fault(r, NEAP_FAULT_VALUE);
  }
  if (r->fault) *token = (struct neap_value_token){0};
}

void neap_value_read_key(struct neap_reader *r, struct neap_value_token *key)
{
  neap_value_read(r, key);
  uint8_t tag = key->tag;
  if (tag == 's' || (tag == 'd' && !isnan(key->number)) || tag == 't' || tag == 'f') return;
  neap_fault(r, NEAP_FAULT_VALUE);
  *key = (struct neap_value_token){0};
}

void neap_value_skip_nested(struct neap_reader *r, unsigned depth)
{
  struct neap_value_token token = neap_value_next(r);
  if (token.tag == 'T' && depth == NEAP_FIELD_DEPTH_MAX) neap_fault(r, NEAP_FAULT_VALUE);
  for (uint32_t i = 0; i < token.count && !r->fault; i++) {
    struct neap_value_token key;
    neap_value_read_key(r, &key);
    neap_value_skip_nested(r, depth + 1);
  }
}

void neap_value_skip(struct neap_reader *r)
{
  neap_value_skip_nested(r, 0);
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
  return token.number;
}

uint64_t neap_value_integer(const struct neap_value_token *token)
{
  struct neap_reader r = neap_reader_of(token->text.at, token->text.len);
  uint64_t number = 0;
  bool is_negative = skip(&r, "-");
  read_digits(&r, MAX_DIGITS, &number);
  return is_negative ? -number : number;
}
