/* A bounded string builder, escapes, and "did you mean" suggestions for misspelled names.
 *
 * The builder writes into a caller's buffer and keeps it NUL-terminated. Output that does not fit
 * is truncated, possibly inside a UTF-8 sequence. */

#ifndef NEAP_BASE_TEXT_H
#define NEAP_BASE_TEXT_H

#include "base/export.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct neap_text {
  char *at;         /* Borrowed buffer. */
  size_t size, len; /* Buffer size and string length; len < size. */
  bool truncated;   /* Some output did not fit. */
};

/* Returns an empty builder for the buffer `at`. `size` must be at least 1. */
struct neap_text neap_text_of(char *at, size_t size);

/* Appends printf-style output in the C locale, whatever the host program has set. Every
 * floating-point conversion must go through this function. */
void neap_text_add(struct neap_text *text, const char *format, ...)
  __attribute__((format(printf, 2, 3)));

/* Appends as many of `len` bytes as fit. Much faster than neap_text_add(). */
void neap_text_add_bytes(struct neap_text *text, const char *bytes, size_t len);

/* Tests whether a character is a control or format character, or a space other than U+0020. */
bool neap_text_is_invisible(uint32_t code);

/* Appends untrusted text, as far as whole characters fit. Invisible characters and invalid bytes
 * become escapes such as \r, \x1b or \u{200B}, so the text grows at most fourfold. A backslash
 * stays as it is, so that a second pass changes nothing. */
NEAP_EXPORT void neap_text_add_printable(struct neap_text *text, const uint8_t *bytes, size_t size);

/* Applies neap_text_add_printable() to the string in `buffer`, except to the bytes in `kept`. */
void neap_text_make_printable(char *buffer, size_t size, const char *kept);

/* Decodes the first character of a NUL-terminated string (RFC 3629) into *code. Returns its length
 * in bytes, or 0 if it is invalid. */
size_t neap_text_decode_utf8(const char *text, uint32_t *code);

/* Like strtod(), but in the C locale, whatever the host program has set. */
double neap_text_read_number(const char *text, char **end);

enum { NEAP_NUMBER_TEXT = 32 }; /* Buffer size for any result of neap_text_number(). */

/* Writes `number` with as many digits as strtod() needs to return it, and an integer of up to 2^53
 * without an exponent, like lua/neap/base/to_text.lua. Returns `text`. */
const char *neap_text_number(double number, char *text, size_t size);

enum { NEAP_WORD_MAX = 63 };

/* Returns the case-insensitive edit distance (optimal string alignment) between two strings, or
 * NEAP_WORD_MAX + 1 if either is longer than NEAP_WORD_MAX. */
unsigned neap_text_distance(const char *a, const char *b);

/* State of a search for the known name that is closest to a misspelled one. */
struct neap_suggestion {
  const char *wanted; /* The misspelled name; borrowed. */
  const char *word;   /* Best candidate so far, or NULL if none is close enough; borrowed. */
  unsigned distance;  /* A candidate replaces `word` if its edit distance is less than this. */
};

/* Starts a search for names similar to `wanted`. */
struct neap_suggestion neap_suggestion_for(const char *wanted);

/* Makes `word` the best candidate if it is close enough and closer than all earlier ones. */
void neap_suggestion_consider(struct neap_suggestion *suggestion, const char *word);

/* Appends " (did you mean 'NAME'?)" to `text` if the search found a candidate. */
void neap_suggestion_append(struct neap_text *text, const struct neap_suggestion *suggestion);

#endif
