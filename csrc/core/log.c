/* Log records of layers, and the periodic report of malformed packets; see log.h. */

#include "core/log.h"

#include "core/layer.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

/* Polling the counters keeps logging out of the layers' receive paths, and limits its rate. */
#define MALFORMED_INTERVAL NEAP_S(1)

#define SUSPECTED_BY "suspected by "

/* Tests whether a layer is compiled into Neap, or is a variant of one. */
static bool is_built_in(const struct neap_layer *layer)
{
  const struct neap_class *const *class = layer->stack->world->known_classes;
  while (class && *class && strcmp((*class)->name, layer->class->name) != 0) class++;
  return class && *class;
}

void neap_log_to_timeline(
  const struct neap_stack *stack, const struct neap_layer *author, const struct neap_record *record)
{
  if (!stack->owner) return;
  struct neap_record plain = {record->level, "layer", record->text};
  if (author && !is_built_in(author)) {
    plain.fields[0] = (struct neap_record_field){"layer", author->name};
    record = &plain;
  }
  neap_timeline_add(&stack->owner->timeline, record, stack->world->now);
}

static void log_record(
  const struct neap_stack *stack, const struct neap_layer *author, struct neap_record record)
{
  if (record.level < NEAP_LEVEL_DEBUG) neap_log_to_timeline(stack, author, &record);
  record.member = stack->self->name;
  record.group = stack->cluster;
  neap_logger_write(stack->world->logger, &record);
}

void neap_stack_log(const struct neap_stack *stack, const struct neap_record *record)
{
  log_record(stack, nullptr, *record);
}

void neap_layer_log(const struct neap_layer *layer, const struct neap_record *record)
{
  struct neap_record copy = *record;
  unsigned count = 0;
  while (count < NEAP_RECORD_FIELDS - 1 && copy.fields[count].name) count++;
  copy.fields[count] = (struct neap_record_field){"layer", layer->name};
  log_record(layer->stack, layer, copy);
}

void neap_log_suspicion(const struct neap_layer *layer, struct neap_peer *peer, const char *reason)
{
  char name[NEAP_ADDR_TEXT], departure[NEAP_EVENT_TEXT];
  snprintf(departure, sizeof departure, SUSPECTED_BY "%s: %s", layer->name, reason);
  if (!peer->departure) peer->suspected_at = neap_now(layer);
  neap_peer_set_departure(peer, departure);
  neap_layer_log(layer, &(struct neap_record){NEAP_LEVEL_WARNING, "suspect", reason,
                          .fields = {{"peer", neap_peer_text(peer, name)}}});
}

const char *neap_log_departure_reason(const struct neap_peer *peer)
{
  const char *text = peer->departure ? peer->departure : "", *colon = strstr(text, ": ");
  return colon && !strncmp(text, SUSPECTED_BY, strlen(SUSPECTED_BY)) ? colon + 2 : text;
}

void neap_log_retraction(const struct neap_layer *layer, struct neap_peer *peer, const char *reason)
{
  char name[NEAP_ADDR_TEXT];
  if (!peer->departure) return;
  neap_peer_set_departure(peer, NULL);
  neap_layer_log(layer, &(struct neap_record){NEAP_LEVEL_INFO, "unsuspect", reason,
                          .fields = {{"peer", neap_peer_text(peer, name)}}});
}

void neap_log_malformed(struct neap_stack *stack)
{
  stack->malformed_due = stack->world->now + MALFORMED_INTERVAL;
  for (uint32_t i = 0; i < stack->count; i++) {
    struct neap_layer *layer = stack->layers[i];
    const struct neap_attr *attr = neap_attr_find(layer->class, "malformed");
    if (!attr || attr->kind != NEAP_COUNTER) continue;
    uint64_t total = neap_attr_get(layer, attr).number, logged = layer->malformed_logged;
    layer->malformed_logged = total;
    if (total <= logged) continue;
    char number[24];
    snprintf(number, sizeof number, "%" PRIu64, total);
    neap_layer_log(layer, &(struct neap_record){NEAP_LEVEL_WARNING, "bad_message",
                            "dropped malformed messages", .fields = {{"total", number, true}}});
  }
}
