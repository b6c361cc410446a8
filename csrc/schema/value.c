/* Validation of encoded Lua values; see value.h. */

#include "schema/value.h"

#include "schema/decimal.h"
#include "schema/header.h"

#include <math.h>

enum { MAX_DIGITS = 20, MAX_LENGTH_DIGITS = 10, MAX_EXPONENT_DIGITS = 3, MAX_NUMBER_BYTES = 32 };

static inline bool is_digit(uint8_t byte)
{
  return byte >= '0' && byte <= '9';
}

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
  while (at < r->end && is_digit(*at)) *number = *number * 10 + (uint64_t)(*at++ - '0');
  r->at = at;
  if (at == start || at - start > max) neap_fault(r, NEAP_FAULT_VALUE);
  return (unsigned)(at - start);
}

static void read_number(struct neap_reader *r, struct neap_value_token *token)
{
  const uint8_t *start = r->at;
  bool is_real = token->tag == 'd', is_plain = false, is_negative = false;
  bool has_digits = !is_real || (start < r->end && is_digit(*start));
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

/* Reads what follows the tag of a token that is rare, or malformed. */
__attribute__((noinline)) static void read_rest(
  struct neap_reader *r, struct neap_value_token *token)
{
  uint8_t tag = token->tag;
  if (tag == 'd' || tag == 'i' || tag == 'u' || tag == 'm' || tag == 'z')
    read_number(r, token);
  else if (tag != 'n' && tag != 't' && tag != 'f')
    neap_fault(r, NEAP_FAULT_VALUE);
  if (r->fault) *token = (struct neap_value_token){0};
}

/* Most tokens are a tag, a short integer and a terminator. */
__attribute__((always_inline)) static inline void read_token(
  struct neap_reader *r, struct neap_value_token *token)
{
  uint8_t tag = neap_read_u8(r);
  const uint8_t *start = r->at, *at = start, *end = r->end;
  uint64_t number = 0;
  *token = (struct neap_value_token){.tag = tag};
  while (at < end && is_digit(*at)) number = number * 10 + (uint64_t)(*at++ - '0');
  uint32_t digits = (uint32_t)(at - start);
  uint8_t terminator = at < end && digits && digits <= MAX_LENGTH_DIGITS ? *at++ : 0;
  if (tag == 'd' && terminator == ';') {
    token->text = (struct neap_slice){start, digits};
    token->number = (double)(int64_t)number;
    r->at = at;
  } else if ((tag != 's' && tag != 'T') || terminator != ':') {
    read_rest(r, token);
  } else if (number > (uint64_t)(end - at)) {
    neap_fault(r, NEAP_FAULT_SHORT);
    token->tag = 0;
  } else if (tag == 's') {
    token->text = (struct neap_slice){at, (uint32_t)number};
    r->at = at + number;
  } else {
    token->count = (uint32_t)number;
    r->at = at;
  }
}

static inline void read_key(struct neap_reader *r, struct neap_value_token *key)
{
  read_token(r, key);
  uint8_t tag = key->tag;
  if (tag == 's' || (tag == 'd' && !isnan(key->number)) || tag == 't' || tag == 'f') return;
  neap_fault(r, NEAP_FAULT_VALUE);
  *key = (struct neap_value_token){0};
}

/* Returning the token would be slower, because its copy has to wait for the narrow stores. */
void neap_value_read(struct neap_reader *r, struct neap_value_token *token)
{
  read_token(r, token);
}

void neap_value_read_key(struct neap_reader *r, struct neap_value_token *key)
{
  read_key(r, key);
}

static void skip_entries(struct neap_reader *r, uint32_t count, unsigned depth)
{
  struct neap_value_token token;
  if (depth == NEAP_FIELD_DEPTH_MAX) neap_fault(r, NEAP_FAULT_VALUE);
  for (uint32_t i = 0; i < count && !r->fault; i++) {
    read_key(r, &token);
    read_token(r, &token);
    if (token.tag == 'T') skip_entries(r, token.count, depth + 1);
  }
}

void neap_value_skip_nested(struct neap_reader *r, unsigned depth)
{
  struct neap_value_token token;
  read_token(r, &token);
  if (token.tag == 'T') skip_entries(r, token.count, depth);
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
