/* The services that a channel offers, and the dispatch of requests to them. See call.h. */

#include "base/text.h"
#include "channel/private.h"
#include "schema/protocols.h"
#include "schema/value.h"
#include "wire/object.h"

void neap_channel_set_service(
  struct neap_channel *channel, const char *name, uint32_t len, const struct neap_service *service)
{
  NEAP_ASSERT(len <= NEAP_CALL_NAME_MAX);
  neap_byte_map_set(&channel->calls.services, name, len, service, sizeof *service);
}

bool neap_request_is_named(const struct neap_msg *m)
{
  return neap_calls_header(m).correlator != NEAP_CORRELATOR_BYTES;
}

bool neap_services_read_name(
  const struct neap_msg *m, struct neap_slice *name, struct neap_slice *args)
{
  *name = neap_text_slice("");
  *args = neap_msg_payload(m);
  if (!neap_request_is_named(m)) return true;
  if (!args->len) return false;
  struct neap_reader r = neap_reader_of(args->at, args->len);
  struct neap_value_token token;
  neap_value_read(&r, &token);
  if (token.tag != 's' || !token.text.len || token.text.len > NEAP_CALL_NAME_MAX) return false;
  *name = token.text;
  *args = (struct neap_slice){r.at, (uint32_t)neap_reader_remaining(&r)};
  return true;
}

static void describe_unknown(
  const struct neap_channel *channel, struct neap_slice name, struct neap_text *text)
{
  if (!name.len) {
    neap_text_add(text, "%s has no handler for requests", channel->name);
    return;
  }
  char wanted[NEAP_CALL_NAME_MAX + 1], known[sizeof wanted], best[sizeof wanted];
  struct neap_text printable = neap_text_of(wanted, sizeof wanted);
  neap_text_add_printable(&printable, name.at, name.len);
  struct neap_suggestion suggestion = neap_suggestion_for(wanted);
  for (const struct neap_byte_entry *e = channel->calls.services.first[0]; e; e = e->forward[0]) {
    printable = neap_text_of(known, sizeof known);
    neap_text_add_printable(&printable, e->bytes, e->key_len);
    if (*known && !neap_is_reserved_service(known)) neap_suggestion_consider(&suggestion, known);
    if (suggestion.word == known) suggestion.word = memcpy(best, known, sizeof best);
  }
  neap_text_add(text, "%s does not serve '%s'", channel->name, wanted);
  neap_suggestion_append(text, &suggestion);
}

bool neap_channel_dispatch(
  struct neap_channel *channel, const struct neap_msg *m, struct neap_dispatch *dispatch)
{
  struct neap_slice name;
  bool is_valid = neap_services_read_name(m, &name, &dispatch->args);
  const struct neap_byte_entry *entry =
    is_valid ? neap_byte_map_get(&channel->calls.services, name.at, name.len) : NULL;
  if (entry) {
    memcpy(&dispatch->service, entry->bytes + entry->key_len, sizeof dispatch->service);
    return true;
  }
  struct neap_text refusal = neap_text_of(dispatch->refusal, sizeof dispatch->refusal);
  if (is_valid)
    describe_unknown(channel, name, &refusal);
  else
    neap_text_add(&refusal, "malformed request");
  return false;
}
