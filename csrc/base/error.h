/* Run-time errors: a negative code, and a message that gains context as the error propagates.
 *
 * Each caller prepends the operation that failed:
 *     nakack: cannot open: udp: bind 239.7.7.7:7600: address in use */

#ifndef NEAP_BASE_ERROR_H
#define NEAP_BASE_ERROR_H

#include "base/export.h"

/* The error codes, as X(name, value, string returned to Lua). */
#define NEAP_CODES(X)                                                                              \
  X(TIMEOUT, -1, "timeout")                                                                        \
  X(CLOSED, -2, "closed")                                                                          \
  X(NOT_JOINED, -3, "not joined")                                                                  \
  X(NOT_A_MEMBER, -4, "not a member")                                                              \
  X(TOO_BIG, -5, "too big")                                                                        \
  X(WOULD_BLOCK, -6, "would block")                                                                \
  X(REFUSED, -7, "refused")                                                                        \
  X(RESET, -8, "reset")                                                                            \
  X(LEFT, -9, "left")                                                                              \
  X(SPLIT, -10, "split")                                                                           \
  X(NO_ANSWER, -11, "no answer")                                                                   \
  X(ADDRESS, -12, "address")                                                                       \
  X(SYSTEM, -13, "system")                                                                         \
  X(MEMORY, -14, "memory")                                                                         \
  X(CONFIG, -15, "config")                                                                         \
  X(RAISED, -16, "error")                                                                          \
  X(SKIPPED, -17, "skipped")                                                                       \
  X(TOO_FEW, -18, "too few")

enum neap_code {
  NEAP_OK = 0,
#define X(name, value, text) NEAP_##name = value,
  NEAP_CODES(X)
#undef X
};

/* Returns the static string for an error code: "ok" for 0, "unknown" for an undefined code. */
NEAP_EXPORT const char *neap_code_text(int code);

enum { NEAP_ERROR_MAX = 512 };

/* An error message. Initialize it to the empty string. */
struct neap_error {
  char text[NEAP_ERROR_MAX];
};

/* Prepends printf-style context to the message in `err`, separated by ": ". The end of the message
 * is truncated if necessary, and invisible characters are escaped. Returns `code`. */
NEAP_EXPORT int neap_error(struct neap_error *err, int code, const char *format, ...)
  __attribute__((format(printf, 3, 4)));

#endif
