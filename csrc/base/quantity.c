/* Conversion between text and durations or sizes.
 *
 * The parser reads a decimal mantissa and exponent and multiplies by the unit in 128-bit
 * arithmetic. It rounds a duration to whole nanoseconds, and rejects any other fractional result.
 * The formatter tries every unit and chooses the shortest exact text. */

#include "base/quantity.h"

#include "base/text.h"
#include "base/error.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

typedef unsigned __int128 uint128;

static char lower(char c)
{
  return c >= 'A' && c <= 'Z' ? (char)(c - 'A' + 'a') : c;
}

/* Compares the string `a` with the `len` bytes at `b`, ignoring ASCII case. */
static bool equal_nocase(const char *a, const char *b, size_t len)
{
  for (size_t i = 0; i < len; i++)
    if (!a[i] || lower(a[i]) != lower(b[i])) return false;
  return !a[len];
}

/* ---- units ---- */

struct unit {
  const char *name;
  uint64_t size;
};

/* Units are listed largest first, so that the formatter prefers the larger one on a tie. */
static const struct unit times[] = {
  {"h", 3600000000000},
  {"min", 60000000000},
  {"s", 1000000000},
  {"ms", 1000000},
  {"us", 1000},
  {"ns", 1},
  {NULL, 0},
};
static const struct unit sizes[] = {
  {"GiB", 1073741824},
  {"GB", 1000000000},
  {"MiB", 1048576},
  {"MB", 1000000},
  {"KiB", 1024},
  {"KB", 1000},
  {"B", 1},
  {NULL, 0},
};

static const struct unit *units_of(const char *unit)
{
  if (!strcmp(unit, "ns")) return times;
  return !strcmp(unit, "bytes") ? sizes : NULL;
}

static const char *unit_list(const struct unit *units)
{
  return units == times ? "ns us ms s min h" : "B KB MB GB KiB MiB GiB";
}

/* ---- parsing ---- */

/* Limits on mantissa and exponent. A mantissa of 24 digits times any unit fits in 128 bits. The
 * exponent covers the range of a double. */
enum { DIGITS_MAX = 24, POWER_MAX = 400 };

struct decimal {
  uint128 digits;
  int power; /* The value is digits * 10^power. */
};

/* Parses a number such as 12, 1.5 or 1e3 and advances `*text` past it. */
static bool read_decimal(const char **text, struct decimal *d)
{
  const char *at = *text;
  unsigned count = 0;
  bool point = false;
  *d = (struct decimal){0, 0};
  for (; (*at >= '0' && *at <= '9') || (*at == '.' && count && !point); at++) {
    if (*at == '.') {
      point = true;
      continue;
    }
    if (++count > DIGITS_MAX) return false;
    d->digits = d->digits * 10 + (unsigned)(*at - '0');
    d->power -= point;
  }
  if (!count || at[-1] == '.') return false;
  if (lower(*at) == 'e') {
    char *end;
    long power = strtol(at + 1, &end, 10);
    if (end == at + 1 || power > POWER_MAX || power < -POWER_MAX) return false;
    d->power += (int)power;
    at = end;
  }
  *text = at;
  return true;
}

enum scaled { EXACT, TOO_LARGE, FRACTIONAL };

/* Stores `d` times `unit` in `*number`, unless it is TOO_LARGE. A FRACTIONAL result is rounded to
 * the nearest integer, but not to 0, which often means "no limit" or "off". */
static enum scaled scale(struct decimal d, uint64_t unit, uint64_t *number)
{
  uint128 product = d.digits * unit;
  for (; d.power > 0 && product; d.power--) {
    if (product > UINT64_MAX) return TOO_LARGE;
    product *= 10;
  }
  bool is_exact = true, rounds_up = false;
  for (; d.power < 0; d.power++) {
    is_exact = is_exact && product % 10 == 0;
    rounds_up = product % 10 >= 5;
    product /= 10;
  }
  if (rounds_up || (!is_exact && product == 0)) product++;
  if (product > UINT64_MAX) return TOO_LARGE;
  *number = (uint64_t)product;
  return is_exact ? EXACT : FRACTIONAL;
}

/* Writes the start of the error message for an unparsable `input` to `error`. The caller may append
 * details to the returned builder. */
static struct neap_text parse_error(const char *input, const char *unit, char *error, size_t size)
{
  const struct unit *units = units_of(unit);
  struct neap_text text = neap_text_of(error, size);
  neap_text_add(&text, "cannot read \"");
  neap_text_add_printable(&text, (const uint8_t *)input, strnlen(input, 40));
  neap_text_add(&text, "\" as %s",
    units == times   ? "a time such as \"50ms\""
    : units == sizes ? "a size such as \"4MB\""
                     : "a number such as 100");
  if (strstr(input, "${"))
    neap_text_add(&text, ": ${} is not expanded; use env(\"NAME\", default) instead");
  else if (input[strspn(input, " ")] == '-')
    neap_text_add(&text, ": it cannot be negative");
  return text;
}

/* Looks up the suffix `name` (`len` bytes, such as "ms") among those valid for the base unit
 * `unit`. If it is unknown, returns NULL and writes a message to `error` that quotes `input`, the
 * whole text being parsed. */
static const struct unit *read_unit(
  const char *name, size_t len, const char *input, const char *unit, char *error, size_t size)
{
  const struct unit *units = units_of(unit);
  for (const struct unit *u = units; u->name; u++)
    if (equal_nocase(u->name, name, len)) return u;

  struct neap_text text = parse_error(input, unit, error, size);
  if (!len)
    neap_text_add(&text, ": a number needs a unit (%s)", unit_list(units));
  else if (*name == ',')
    neap_text_add(&text, ": write a fraction with a point, and no comma between the digits");
  else if (units == times && equal_nocase("m", name, len))
    neap_text_add(&text, ": \"m\" could be minutes or milliseconds; use \"min\" or \"ms\"");
  else if (units == sizes && (equal_nocase("m", name, len) || equal_nocase("k", name, len) ||
                               equal_nocase("g", name, len)))
    neap_text_add(&text, ": use \"%cB\" (decimal) or \"%ciB\" (binary)", *name & ~32, *name & ~32);
  else
    neap_text_add(&text, ": the units are %s", unit_list(units));
  return NULL;
}

int neap_quantity_parse(
  const char *text, const char *unit, uint64_t *number, char *error, size_t size)
{
  const char *at = text + strspn(text, " ");
  struct decimal d;
  if (!read_decimal(&at, &d)) {
    parse_error(text, unit, error, size);
    return NEAP_CONFIG;
  }
  at += strspn(at, " ");
  size_t len = strlen(at);
  while (len && at[len - 1] == ' ') len--;

  uint64_t factor = 1;
  if (units_of(unit) && (len || d.digits)) { /* 0 needs no unit. */
    const struct unit *u = read_unit(at, len, text, unit, error, size);
    if (!u) return NEAP_CONFIG;
    factor = u->size;
  } else if (len) {
    parse_error(text, unit, error, size);
    return NEAP_CONFIG;
  }
  uint64_t result = 0;
  enum scaled scaled = scale(d, factor, &result);
  if (scaled == EXACT || (scaled == FRACTIONAL && units_of(unit) == times)) {
    *number = result;
    return 0;
  }
  struct neap_text message = parse_error(text, unit, error, size);
  if (scaled == TOO_LARGE)
    neap_text_add(&message, ": too large");
  else if (units_of(unit))
    neap_text_add(&message, ": not a whole number of %s", unit);
  else
    neap_text_add(&message, ": it must be an integer");
  return NEAP_CONFIG;
}

/* ---- formatting ---- */

/* Formats `number` in `unit`. Returns false if the result is below 1 or needs over 9 decimals. */
static bool format_in_unit(uint64_t number, const struct unit *unit, char *text, size_t size)
{
  if (number < unit->size) return false; /* Prefer "500ms" to "0.5s". */
  struct neap_text t = neap_text_of(text, size);
  neap_text_add(&t, "%llu", (unsigned long long)(number / unit->size));
  uint128 rest = number % unit->size;
  for (unsigned i = 0; rest && i < 9; i++) {
    rest *= 10;
    neap_text_add(&t, "%s%u", i ? "" : ".", (unsigned)(rest / unit->size));
    rest %= unit->size;
  }
  neap_text_add(&t, "%s", unit->name);
  return !rest;
}

const char *neap_quantity_text(uint64_t number, const char *unit, char *text, size_t size)
{
  const struct unit *units = units_of(unit);
  if (!units || !number) {
    snprintf(text, size, "%llu", (unsigned long long)number);
    return text;
  }
  char best[48] = "", candidate[48];
  for (const struct unit *u = units; u->name; u++)
    if (format_in_unit(number, u, candidate, sizeof candidate) &&
        (!*best || strlen(candidate) < strlen(best)))
      memcpy(best, candidate, sizeof best);
  snprintf(text, size, "%s", best);
  return text;
}
