/* Error reporting and argument checks of libneap. */

#include "api/private.h"

#include "base/text.h"

#include <stdarg.h>
#include <stdio.h>

/* The engine's codes are returned to the application unchanged. */
#define X(name, value, text) static_assert(NEAP_E_##name == (value), "neap.h: NEAP_E_" #name);
NEAP_CODES(X)
#undef X

/* Large enough for a stack file with a dozen problems. */
static thread_local char last_error[2048];
static thread_local int last_status;

const char *neap_last_error(void)
{
  return last_error;
}

int neap_last_status(void)
{
  return last_status;
}

const char *neap_strerror(int code)
{
  return code == NEAP_E_INVALID ? "invalid" : neap_code_text(code);
}

int neap_api_fail(int code, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  vsnprintf(last_error, sizeof last_error, format, list);
  va_end(list);
  neap_text_make_printable(last_error, sizeof last_error, "\n\t");
  return last_status = code;
}

static const char *usual_reason(int code)
{
  if (code == NEAP_CLOSED) return "the member has closed or is leaving";
  if (code == NEAP_NOT_JOINED) return "wait for the 'view' callback";
  if (code == NEAP_NOT_A_MEMBER) return "the destination is not in the view";
  if (code == NEAP_TOO_BIG) return "the body is larger than this stack can carry";
  if (code == NEAP_WOULD_BLOCK) return "too much is pending; retry in the 'writable' callback";
  return "the stack did not accept the request";
}

int neap_api_fail_code(int code, const char *function, const char *reason)
{
  if (!reason) reason = usual_reason(code);
  return neap_api_fail(code, "%s: %s: %s", function, neap_strerror(code), reason);
}

int neap_api_check_timeout(int timeout_ms, const char *function)
{
  if (timeout_ms >= NEAP_NO_TIMEOUT) return 0;
  return neap_api_fail(NEAP_E_INVALID,
    "%s: invalid timeout %d; expected milliseconds, 0 or NEAP_NO_TIMEOUT", function, timeout_ms);
}

int neap_api_fail_null(const char *function, const char *argument)
{
  return neap_api_fail(NEAP_E_INVALID, "%s: '%s' must not be NULL", function, argument);
}

int neap_api_check(const struct neap *neap, const char *function)
{
  if (!neap) return neap_api_fail_null(function, "neap");
  if (neap_api_is_inherited(neap))
    return neap_api_fail(NEAP_E_INVALID,
      "%s: the instance belongs to the parent process; call neap_new after fork", function);
  if (!neap->in_engine) return 0;
  return neap_api_fail(NEAP_E_INVALID,
    "%s: cannot be called from a log or metric callback" NEAP_API_OR_ABANDONED, function);
}

int neap_api_check_reserved(void *const *reserved, size_t count, const char *function)
{
  for (size_t i = 0; i < count; i++)
    if (reserved[i])
      return neap_api_fail(NEAP_E_INVALID,
        "%s: 'reserved' must be zero; the struct is uninitialized, or needs a library newer than "
        "version " NEAP_VERSION,
        function);
  return 0;
}
