/* The log settings and the log callback of libneap. */

#include "api/private.h"

static void call_application(void *context, const struct neap_record *record, const char *line)
{
  struct neap *neap = context;
  struct neap_log_entry entry = {.line = line,
    .level = neap_level_names[record->level],
    .event = record->event,
    .text = record->text,
    .member = record->member,
    .group = record->group,
    .time_ns = record->time};
  neap->log_callback(&entry, neap->log_context);
}

void neap_api_dispatch_log(struct neap *neap)
{
  /* Code typed into the REPL may have set another sink, which Lua calls. */
  if (neap->logger->sink) return;
  neap->in_engine = true;
  neap_logger_dispatch(neap->logger);
  neap->in_engine = false;
}

int neap_log_configure(struct neap *neap, const struct neap_log_options *options)
{
  int code = neap_api_check(neap, __func__);
  if (code < 0) return code;
  if (!options) return neap_api_fail_null(__func__, "options");
  if ((code = NEAP_API_CHECK_RESERVED(options, __func__)) < 0) return code;
  if (options->rate_limit < NEAP_NO_RATE_LIMIT)
    return neap_api_fail(
      NEAP_E_INVALID, "neap_log_configure: invalid rate limit %d", options->rate_limit);
  neap_api_dispatch_log(neap);
  lua_pushstring(neap->L, options->level);
  lua_pushstring(neap->L, options->format);
  if (options->rate_limit)
    lua_pushinteger(neap->L, options->rate_limit == NEAP_NO_RATE_LIMIT ? 0 : options->rate_limit);
  else
    lua_pushnil(neap->L);
  if ((code = neap_api_call(neap, "configure_log", 3, 0, __func__)) < 0) return code;
  neap->log_callback = options->callback;
  neap->log_context = options->context;
  neap->logger->default_sink = options->callback ? call_application : NULL;
  neap->logger->default_sink_context = neap;
  return 0;
}
