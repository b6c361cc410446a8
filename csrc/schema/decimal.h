/* Exact conversions between doubles and text in the format "%.17g". Those of the C library are
 * slow, and round ties to even. Here ties round up, which must not change: members of different
 * releases compare the hashes of their encoded states. */

#ifndef NEAP_SCHEMA_DECIMAL_H
#define NEAP_SCHEMA_DECIMAL_H

#include "base/bytes.h"

enum { NEAP_DECIMAL_MAX = 24 };

/* Writes at most NEAP_DECIMAL_MAX bytes at `at`, and returns their end. */
uint8_t *neap_decimal_write(uint8_t *at, double number);

/* The same for an integer, all of whose digits it writes. */
uint8_t *neap_decimal_write_integer(uint8_t *at, uint64_t number);

/* Returns the double nearest to digits / 10^places. `places` is from 1 to 22. */
double neap_decimal_scale(uint64_t digits, unsigned places);

/* Converts any valid text of up to 32 bytes, slowly. */
double neap_decimal_read(struct neap_slice text);

#endif
