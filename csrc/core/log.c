/* Log records of layers, and the periodic report of malformed packets; see log.h. */

#include "core/log.h"

#include "core/layer.h"

#include <inttypes.h>
#include <stdio.h>

/* Polling the counters keeps logging out of the layers' receive paths, and limits its rate. */
#define MALFORMED_INTERVAL NEAP_S(1)

void neap_layer_log(const struct neap_layer *layer, const struct neap_record *record)
{
  const struct neap_stack *stack = layer->stack;
  if (!neap_logger_enabled(stack->world->logger, record->level)) return;
  struct neap_record copy = *record;
  unsigned count = 0;
  while (count < NEAP_RECORD_FIELDS - 1 && copy.fields[count].name) count++;
  copy.fields[count] = (struct neap_record_field){"layer", layer->name};
  copy.member = stack->self->name;
  copy.group = stack->cluster;
  neap_logger_write(stack->world->logger, &copy);
}

void neap_log_suspicion(const struct neap_layer *layer, struct neap_peer *peer, const char *reason)
{
  char name[NEAP_ADDR_TEXT], departure[NEAP_EVENT_TEXT];
  snprintf(departure, sizeof departure, "suspected by %s: %s", layer->name, reason);
  if (!peer->departure) peer->suspected_at = neap_now(layer);
  neap_peer_set_departure(peer, departure);
  neap_layer_log(layer, &(struct neap_record){NEAP_LEVEL_WARNING, "suspect", reason,
                          .fields = {{"peer", neap_peer_text(peer, name)}}});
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
  if (!neap_logger_enabled(stack->world->logger, NEAP_LEVEL_WARNING)) return;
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
