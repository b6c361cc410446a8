/* The services that a channel offers, and the dispatch of requests to them. See call.h.
 *
 * The table is sorted by name, so a search takes logarithmic time, and the suggestion for an
 * unknown name does not depend on the order of registration. */

#include "base/array.h"
#include "base/minmax.h"
#include "base/text.h"
#include "channel/private.h"
#include "schema/protocols.h"
#include "schema/value.h"
#include "wire/object.h"

static int compare_name(const struct neap_service *service, struct neap_slice name)
{
  int order = name.len ? memcmp(service->name, name.at, neap_min(service->name_len, name.len)) : 0;
  return order ? order : (int)service->name_len - (int)name.len;
}

/* Returns the service, or NULL. Stores the position that it has or would have in `*index`. */
static struct neap_service *find_service(
  const struct neap_calls *calls, struct neap_slice name, uint32_t *index)
{
  uint32_t low = 0, high = calls->service_count;
  while (low < high) {
    *index = low + (high - low) / 2;
    int order = compare_name(&calls->services[*index], name);
    if (!order) return &calls->services[*index];
    if (order < 0)
      low = *index + 1;
    else
      high = *index;
  }
  *index = low;
  return NULL;
}

struct neap_service *neap_channel_add_service(
  struct neap_channel *channel, const char *name, uint32_t len)
{
  struct neap_calls *calls = &channel->calls;
  uint32_t index;
  NEAP_ASSERT(len <= NEAP_CALL_NAME_MAX);
  if (!find_service(calls, (struct neap_slice){(const uint8_t *)name, len}, &index)) {
    NEAP_ARRAY_RESERVE(calls->services, calls->services_capacity, calls->service_count + 1);
    memmove(&calls->services[index + 1], &calls->services[index],
      (calls->service_count - index) * sizeof *calls->services);
    calls->service_count++;
  }
  struct neap_service *service = &calls->services[index];
  *service = (struct neap_service){.name_len = len};
  memcpy(service->name, name, len);
  return service;
}

void neap_channel_remove_service(struct neap_channel *channel, const char *name, uint32_t len)
{
  struct neap_calls *calls = &channel->calls;
  uint32_t index;
  if (!find_service(calls, (struct neap_slice){(const uint8_t *)name, len}, &index)) return;
  calls->service_count--;
  memmove(&calls->services[index], &calls->services[index + 1],
    (calls->service_count - index) * sizeof *calls->services);
}

bool neap_request_is_named(const struct neap_msg *m)
{
  return neap_calls_header(m).correlator != NEAP_CORRELATOR_BYTES;
}

bool neap_services_read_name(
  const struct neap_msg *m, struct neap_slice *name, struct neap_slice *args)
{
  *name = (struct neap_slice){0};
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
  char wanted[NEAP_CALL_NAME_MAX + 1];
  struct neap_text printable = neap_text_of(wanted, sizeof wanted);
  neap_text_add_printable(&printable, name.at, name.len);
  struct neap_suggestion suggestion = neap_suggestion_for(wanted);
  for (uint32_t i = 0; i < channel->calls.service_count; i++) {
    const char *known = channel->calls.services[i].name;
    if (*known && !neap_is_reserved_service(known)) neap_suggestion_consider(&suggestion, known);
  }
  neap_text_add(text, "%s does not serve '%s'", channel->name, wanted);
  neap_suggestion_append(text, &suggestion);
}

const struct neap_service *neap_channel_dispatch(
  const struct neap_channel *channel, const struct neap_msg *m, struct neap_dispatch *dispatch)
{
  struct neap_slice name;
  uint32_t index;
  bool is_valid = neap_services_read_name(m, &name, &dispatch->args);
  const struct neap_service *service =
    is_valid ? find_service(&channel->calls, name, &index) : NULL;
  if (service) return service;
  struct neap_text refusal = neap_text_of(dispatch->refusal, sizeof dispatch->refusal);
  if (is_valid)
    describe_unknown(channel, name, &refusal);
  else
    neap_text_add(&refusal, "malformed request");
  return NULL;
}
