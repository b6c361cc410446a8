/* The ids of the application's messages in a simulation; see send_ids.h. */

#include "core/send_ids.h"

#include "base/alloc.h"
#include "base/array.h"
#include "core/world.h"

void neap_send_ids_start(struct neap_world *world)
{
  if (!world->send_ids) world->send_ids = neap_calloc(1, sizeof *world->send_ids);
}

void neap_send_ids_free(struct neap_world *world)
{
  if (!world->send_ids) return;
  while (neap_byte_map_remove_first(&world->send_ids->saved)) continue;
  free(world->send_ids->nodes);
  free(world->send_ids);
  world->send_ids = NULL;
}

void neap_send_ids_assign(struct neap_send_ids *ids, struct neap_msg *m, bool is_data)
{
  ids->last_id += 2; /* Bit 0 is NEAP_SEND_ID_REWRITTEN. */
  m->send_id = ids->last_id;
  if (!is_data) return;
  ids->messages++;
  ids->bytes += m->len;
}

void neap_send_ids_append(struct neap_send_ids *ids, struct neap_id_list *list, uint32_t id)
{
  uint32_t position = ++ids->last_node;
  NEAP_ARRAY_RESERVE(ids->nodes, ids->capacity, position + 1);
  ids->nodes[position] = (struct neap_id_node){.id = id};
  if (list->last)
    ids->nodes[list->last].next = position;
  else
    list->first = position;
  list->last = position;
}

void neap_send_ids_save(struct neap_send_ids *ids, uint64_t stream, uint64_t number, uint32_t value)
{
  uint64_t key[] = {stream, number};
  neap_byte_map_set(&ids->saved, key, sizeof key, &value, sizeof value);
}

uint32_t neap_send_ids_load(struct neap_send_ids *ids, uint64_t stream, uint64_t number)
{
  uint64_t key[] = {stream, number};
  uint32_t value = 0;
  const struct neap_byte_entry *entry =
    ids ? neap_byte_map_get(&ids->saved, key, sizeof key) : NULL;
  if (entry) memcpy(&value, entry->bytes + sizeof key, sizeof value);
  return value;
}
