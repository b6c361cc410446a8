/* Names of error codes and construction of error messages. */

#include "base/error.h"

#include "base/text.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

const char *neap_code_text(int code)
{
  switch ((enum neap_code)code) {
  case NEAP_OK:
    return "ok";
#define X(name, value, text)                                                                       \
  case NEAP_##name:                                                                                \
    return text;
    NEAP_CODES(X)
#undef X
  }
  return "unknown";
}

int neap_error(struct neap_error *err, int code, const char *format, ...)
{
  char cause[NEAP_ERROR_MAX];
  memcpy(cause, err->text, sizeof cause);
  cause[sizeof cause - 1] = 0;

  va_list list;
  va_start(list, format);
  int len = vsnprintf(err->text, sizeof err->text, format, list);
  va_end(list);
  if (len < 0) return code;
  neap_text_make_printable(err->text, sizeof err->text, "\n\t");
  if (!cause[0]) return code;

  size_t at = strlen(err->text);
  struct neap_text rest = neap_text_of(err->text + at, sizeof err->text - at);
  neap_text_add(&rest, ": %s", cause);
  return code;
}
