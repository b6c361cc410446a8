/* Structured results of layer operations. See result.h. */

#include "core/result.h"

#include "base/alloc.h"
#include "core/peer.h"

#include <string.h>

/* Appends an item. If `bytes` is not NULL, `number` is its length. */
static void append(struct neap_result *result, const char *name, enum neap_result_type type,
  uint64_t number, const void *bytes)
{
  size_t size = sizeof(struct neap_result_item) + (bytes ? number : 0);
  if (size > NEAP_RESULT_MAX_BYTES - result->bytes) result->truncated = true;
  if (result->truncated) return;

  struct neap_result_item *item = neap_malloc(size);
  *item = (struct neap_result_item){.name = name, .type = type, .number = number};
  if (bytes) memcpy(item->string, bytes, number);
  if (result->last)
    result->last->next = item;
  else
    result->first = item;
  result->last = item;
  result->bytes += size;
}

void neap_result_record(struct neap_result *result, const char *name)
{
  append(result, name, NEAP_RESULT_RECORD, 0, NULL);
}

void neap_result_list(struct neap_result *result, const char *name)
{
  append(result, name, NEAP_RESULT_LIST, 0, NULL);
}

void neap_result_end(struct neap_result *result)
{
  append(result, NULL, NEAP_RESULT_END, 0, NULL);
}

void neap_result_bool(struct neap_result *result, const char *name, bool value)
{
  append(result, name, NEAP_RESULT_BOOL, value, NULL);
}

void neap_result_int(struct neap_result *result, const char *name, int64_t value)
{
  append(result, name, NEAP_RESULT_INT, (uint64_t)value, NULL);
}

void neap_result_uint(struct neap_result *result, const char *name, uint64_t value)
{
  append(result, name, NEAP_RESULT_UINT, value, NULL);
}

void neap_result_duration(struct neap_result *result, const char *name, uint64_t ns)
{
  append(result, name, NEAP_RESULT_DURATION, ns, NULL);
}

void neap_result_bytes(struct neap_result *result, const char *name, const void *bytes, size_t len)
{
  append(result, name, NEAP_RESULT_STRING, len, bytes);
}

void neap_result_string(struct neap_result *result, const char *name, const char *string)
{
  append(result, name, NEAP_RESULT_STRING, strlen(string), string);
}

void neap_result_peer(struct neap_result *result, const char *name, const struct neap_peer *peer)
{
  char text[NEAP_ADDR_TEXT];
  neap_result_string(result, name, neap_peer_text(peer, text));
}

void neap_result_address(struct neap_result *result, const char *name, const struct neap_peer *peer)
{
  char text[NEAP_ADDR_TEXT];
  neap_result_string(result, name, neap_addr_text(&peer->addr, text));
}

void neap_result_clear(struct neap_result *result)
{
  for (struct neap_result_item *item = result->first, *next; item; item = next) {
    next = item->next;
    free(item);
  }
  *result = (struct neap_result){0};
}
