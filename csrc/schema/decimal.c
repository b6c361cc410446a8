/* Decimal text of doubles; see decimal.h. */

#include "schema/decimal.h"

#include "base/text.h"

#include <math.h>
#include <stdlib.h>

__extension__ typedef unsigned __int128 wide;

enum { PRECISION = 17, MAX_PLACES = 22, MANTISSA_BITS = 53 };

static const uint64_t FIVES[MAX_PLACES + 1] = {1, 5, 25, 125, 625, 3125, 15625, 78125, 390625,
  1953125, 9765625, 48828125, 244140625, 1220703125, 6103515625, 30517578125, 152587890625,
  762939453125, 3814697265625, 19073486328125, 95367431640625, 476837158203125, 2384185791015625};

static uint64_t power_of_ten(unsigned exponent)
{
  return FIVES[exponent] << exponent;
}

/* Writes exactly `count` digits, with leading zeros. */
static uint8_t *write_digits(uint8_t *at, uint64_t number, unsigned count)
{
  for (unsigned i = count; i-- > 0; number /= 10) at[i] = (uint8_t)('0' + number % 10);
  return at + count;
}

static unsigned count_digits(uint64_t number)
{
  unsigned count = 1;
  while (count < 20 && number >= power_of_ten(count)) count++;
  return count;
}

uint8_t *neap_decimal_write_integer(uint8_t *at, uint64_t number)
{
  return write_digits(at, number, count_digits(number));
}

/* Writes a point and the `places` digits of `fraction`, without trailing zeros. */
static uint8_t *write_fraction(uint8_t *at, uint64_t fraction, unsigned places)
{
  if (!fraction) return at;
  for (; fraction % 10000 == 0; fraction /= 10000) places -= 4;
  for (; fraction % 10 == 0; fraction /= 10) places--;
  *at++ = '.';
  return write_digits(at, fraction, places);
}

/* Takes more digits from the C library than can matter, and rounds them. */
static uint8_t *write_with_exponent(uint8_t *at, double size)
{
  enum { PLACES = 60 };
  char text[PLACES + 32];
  struct neap_text out = neap_text_of(text, sizeof text);
  neap_text_add(&out, "%.*e", PLACES, size);
  const char *end = strrchr(text, 'e'), *next = end - PLACES;
  uint64_t digits = (uint64_t)(text[0] - '0'), one = power_of_ten(PRECISION - 1);
  for (int i = 1; i < PRECISION; i++) digits = digits * 10 + (uint64_t)(*next++ - '0');
  long exponent = strtol(end + 1, NULL, 10);
  if (*next >= '5' && ++digits == 10 * one) digits = one, exponent++;
  at = write_fraction(write_digits(at, digits / one, 1), digits % one, PRECISION - 1);
  at = mempcpy(at, exponent < 0 ? "e-" : "e+", 2);
  return write_digits(at, (uint64_t)labs(exponent), labs(exponent) < 100 ? 2 : 3);
}

uint8_t *neap_decimal_write(uint8_t *at, double number)
{
  double size = fabs(number);
  if (isnan(number)) return mempcpy(at, "nan", 3);
  if (signbit(number)) *at++ = '-';
  if (size >= 1e17 || (size < 1e-4 && size != 0))
    return isinf(size) ? mempcpy(at, "inf", 3) : write_with_exponent(at, size);
  uint64_t whole = (uint64_t)(int64_t)size, bits;
  at = write_digits(at, whole, count_digits(whole));
  if ((double)(int64_t)whole == size) return at;
  unsigned places = whole ? PRECISION - count_digits(whole)
                          : (unsigned)(PRECISION + (size < 0.1) + (size < 0.01) + (size < 0.001));
  memcpy(&bits, &size, sizeof bits);
  uint64_t one = (uint64_t)1 << (MANTISSA_BITS - 1), mantissa = (bits & (one - 1)) | one;
  unsigned shift = 1075 - (unsigned)(bits >> (MANTISSA_BITS - 1)); /* size = mantissa / 2^shift */
  wide scaled = (mantissa - ((wide)whole << shift)) * FIVES[places] << places;
  /* A tie rounds up. 17 digits identify a double, so no carry reaches `whole`. */
  return write_fraction(at, (uint64_t)(((scaled >> (shift - 1)) + 1) >> 1), places);
}

double neap_decimal_scale(uint64_t digits, unsigned places)
{
  if (!(digits >> MANTISSA_BITS)) /* Both operands are exact. */
    return (double)(int64_t)digits / ((double)(int64_t)FIVES[places] * (1 << places));
  /* The lowest bit stands for the remainder, so that the conversion rounds correctly. */
  wide dividend = (wide)digits << 64, quotient = dividend / FIVES[places];
  return ldexp((double)(quotient | (quotient * FIVES[places] != dividend)), -64 - (int)places);
}

double neap_decimal_read(struct neap_slice text)
{
  char copy[48] = {0};
  memcpy(copy, text.at, text.len);
  return neap_text_read_number(copy, NULL);
}
