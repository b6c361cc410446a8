/* String builder, edit distance and name suggestions. */

#include "base/text.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "base/minmax.h"

#include <locale.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct neap_text neap_text_of(char *at, size_t size)
{
  NEAP_ASSERT(size > 0);
  at[0] = 0;
  return (struct neap_text){.at = at, .size = size};
}

void neap_text_add_bytes(struct neap_text *text, const char *bytes, size_t len)
{
  size_t fits = neap_min(len, text->size - text->len - 1);
  text->truncated |= fits < len;
  memcpy(text->at + text->len, bytes, fits);
  text->at[text->len += fits] = 0;
}

/* The host program's locale may have a decimal comma. glibc and musl return a static object for the
 * C locale, so this is cheap. Release the result with freelocale(). */
static locale_t new_c_locale(void)
{
  locale_t locale = newlocale(LC_ALL_MASK, "C", (locale_t)0);
  NEAP_ASSERT(locale);
  return locale;
}

void neap_text_add(struct neap_text *text, const char *format, ...)
{
  size_t available = text->size - text->len;
  va_list list;
  va_start(list, format);
  locale_t host_locale = uselocale(new_c_locale());
  int needed = vsnprintf(text->at + text->len, available, format, list);
  freelocale(uselocale(host_locale));
  va_end(list);
  if (needed < 0) return; /* vsnprintf reported an encoding error. */
  text->truncated |= (size_t)needed >= available;
  text->len += neap_min((size_t)needed, available - 1);
}

double neap_text_read_number(const char *text, char **end)
{
  locale_t host_locale = uselocale(new_c_locale());
  double number = strtod(text, end);
  freelocale(uselocale(host_locale));
  return number;
}

const char *neap_text_number(double number, char *text, size_t size)
{
  bool is_exact_integer = number == floor(number) && fabs(number) <= 0x1p53;
  /* 17 digits suffice for any double, and "%g" drops trailing zeros. */
  for (int digits = is_exact_integer ? 17 : 14; digits <= 17; digits++) {
    struct neap_text out = neap_text_of(text, size);
    neap_text_add(&out, "%.*g", digits, number);
    if (neap_text_read_number(text, NULL) == number) break;
  }
  return text;
}

/* The categories Cc, Cf, Zs, Zl and Zp of Unicode 17, without U+0020. */
static const struct {
  uint32_t first, last;
} INVISIBLE[] = {{0x0, 0x1F}, {0x7F, 0xA0}, {0xAD, 0xAD}, {0x600, 0x605}, {0x61C, 0x61C},
  {0x6DD, 0x6DD}, {0x70F, 0x70F}, {0x890, 0x891}, {0x8E2, 0x8E2}, {0x1680, 0x1680},
  {0x180E, 0x180E}, {0x2000, 0x200F}, {0x2028, 0x202F}, {0x205F, 0x2064}, {0x2066, 0x206F},
  {0x3000, 0x3000}, {0xFEFF, 0xFEFF}, {0xFFF9, 0xFFFB}, {0x110BD, 0x110BD}, {0x110CD, 0x110CD},
  {0x13430, 0x1343F}, {0x1BCA0, 0x1BCA3}, {0x1D173, 0x1D17A}, {0xE0001, 0xE0001},
  {0xE0020, 0xE007F}};

bool neap_text_is_invisible(uint32_t code)
{
  for (size_t i = 0; i < sizeof INVISIBLE / sizeof *INVISIBLE && code >= INVISIBLE[i].first; i++)
    if (code <= INVISIBLE[i].last) return true;
  return false;
}

void neap_text_add_printable(struct neap_text *text, const uint8_t *bytes, size_t size)
{
  for (size_t at = 0; at < size;) {
    char next[sizeof "\\u{10FFFF}"] = "";
    uint32_t code;
    memcpy(next, bytes + at, neap_min(size - at, (size_t)4));
    size_t len = neap_text_decode_utf8(next, &code);
    if (len && !neap_text_is_invisible(code))
      next[len] = 0;
    else if (len > 1)
      snprintf(next, sizeof next, "\\u{%X}", code);
    else if (bytes[at] == '\r')
      strcpy(next, "\\r");
    else
      snprintf(next, sizeof next, "\\x%02x", bytes[at]);
    size_t shown = strlen(next);
    if (text->len + shown >= text->size) {
      text->truncated = true;
      return;
    }
    neap_text_add_bytes(text, next, shown);
    at += len ? len : 1;
  }
}

void neap_text_make_printable(char *buffer, size_t size, const char *kept)
{
  char *original = neap_strdup(buffer);
  struct neap_text text = neap_text_of(buffer, size);
  for (const char *at = original; *at && !text.truncated;) {
    size_t len = strcspn(at, kept), kept_len = strspn(at + len, kept);
    neap_text_add_printable(&text, (const uint8_t *)at, len);
    neap_text_add_bytes(&text, at + len, kept_len);
    at += len + kept_len;
  }
  free(original);
}

static char lower(char c)
{
  return c >= 'A' && c <= 'Z' ? (char)(c - 'A' + 'a') : c;
}

unsigned neap_text_distance(const char *a, const char *b)
{
  size_t la = strlen(a), lb = strlen(b);
  if (la > NEAP_WORD_MAX || lb > NEAP_WORD_MAX) return NEAP_WORD_MAX + 1;

  /* Only the last three rows of the distance matrix are needed; the oldest is used to detect two
   * swapped characters. */
  unsigned rows[3][NEAP_WORD_MAX + 1];
  for (size_t j = 0; j <= lb; j++) rows[0][j] = (unsigned)j;
  for (size_t i = 1; i <= la; i++) {
    unsigned *current = rows[i % 3], *prev = rows[(i - 1) % 3], *prev2 = rows[(i + 1) % 3];
    current[0] = (unsigned)i;
    for (size_t j = 1; j <= lb; j++) {
      char x = lower(a[i - 1]), y = lower(b[j - 1]);
      current[j] =
        (unsigned)neap_min(prev[j - 1] + (x != y), neap_min(prev[j], current[j - 1]) + 1);
      if (i > 1 && j > 1 && x == lower(b[j - 2]) && lower(a[i - 2]) == y)
        current[j] = (unsigned)neap_min(current[j], prev2[j - 2] + 1);
    }
  }
  return rows[la % 3][lb];
}

/* Shorter prefixes match too many names to give a useful suggestion. */
enum { MIN_PREFIX = 3 };

/* Returns the largest edit distance at which a name is suggested: one edit per three characters,
 * and at least one. More would suggest unrelated names. */
static unsigned tolerance_of(const char *wanted)
{
  unsigned tolerance = (unsigned)strlen(wanted) / 3;
  return tolerance ? tolerance : 1;
}

struct neap_suggestion neap_suggestion_for(const char *wanted)
{
  return (struct neap_suggestion){.wanted = wanted, .distance = tolerance_of(wanted) + 1};
}

void neap_suggestion_consider(struct neap_suggestion *suggestion, const char *word)
{
  unsigned distance = neap_text_distance(suggestion->wanted, word);
  unsigned tolerance = tolerance_of(suggestion->wanted);
  size_t len = strlen(suggestion->wanted);
  /* A prefix, such as "nak" for "nakack", counts as the weakest acceptable match. */
  bool is_prefix = len >= MIN_PREFIX && !strncmp(word, suggestion->wanted, len);
  if (is_prefix && distance > tolerance) distance = tolerance;
  if (distance >= suggestion->distance) return;
  suggestion->distance = distance;
  suggestion->word = word;
}

void neap_suggestion_append(struct neap_text *text, const struct neap_suggestion *suggestion)
{
  if (suggestion->word) neap_text_add(text, " (did you mean '%s'?)", suggestion->word);
}

size_t neap_text_decode_utf8(const char *text, uint32_t *code)
{
  const uint8_t *at = (const uint8_t *)text;
  static const uint32_t min_code[] = {0, 0, 0x80, 0x800, 0x10000};
  *code = at[0];
  if (at[0] < 0x80) return 1;
  if (at[0] < 0xC0 || at[0] >= 0xF8) return 0;
  size_t len = at[0] >= 0xF0 ? 4 : at[0] >= 0xE0 ? 3 : 2;
  *code &= 0x7Fu >> len;
  for (size_t i = 1; i < len; i++) {
    if ((at[i] & 0xC0) != 0x80) return 0;
    *code = *code << 6 | (at[i] & 0x3Fu);
  }
  bool is_surrogate = *code >= 0xD800 && *code < 0xE000;
  return *code < min_code[len] || *code > 0x10FFFF || is_surrogate ? 0 : len;
}
