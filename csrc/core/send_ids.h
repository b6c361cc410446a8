/* Identifies the application's messages in a simulation, without changing any packet.
 *
 * A message gets neap_msg.send_id when the channel accepts it. Clones keep the id, and so do the
 * first fragment and the reassembled message. The bundler lists the ids of a packet's messages. The
 * simulator carries that list beside the packet, and the receiving transport reads it:
 *
 *   bundler -> world->outgoing_ids -> datagram or TCP frame -> world->incoming_ids -> decoder
 *
 * A message that a layer builds from bytes has the id 0. Lists are freed only with the world. */

#ifndef NEAP_CORE_SEND_IDS_H
#define NEAP_CORE_SEND_IDS_H

#include "core/byte_map.h"
#include "core/msg.h"

/* A position in a list is an index in neap_send_ids.nodes. 0 is the end. */
struct neap_id_node {
  uint32_t id, next;
};

/* The positions of the ends of a list. A zeroed struct is an empty list. */
struct neap_id_list {
  uint32_t first, last;
};

struct neap_send_ids {
  uint32_t last_id;           /* That of the message which a channel has accepted last. */
  uint64_t messages, bytes;   /* The application's data for other members, including calls. */
  struct neap_id_node *nodes; /* Owned. */
  uint32_t last_node, capacity;
  struct neap_byte_map saved;
};

/* Sets world->send_ids, unless it is set. */
NEAP_EXPORT void neap_send_ids_start(struct neap_world *world);

/* Frees world->send_ids, if it is set. */
void neap_send_ids_free(struct neap_world *world);

/* Gives an id to a message that a channel has accepted, and counts it if `is_data`. */
void neap_send_ids_assign(struct neap_send_ids *ids, struct neap_msg *m, bool is_data);

/* Appends `id`, which may be 0, to a list. */
void neap_send_ids_append(struct neap_send_ids *ids, struct neap_id_list *list, uint32_t id);

/* Returns the id at `*position` and advances that. Returns 0 at the end; `ids` may then be NULL. */
static inline uint32_t neap_send_ids_next(const struct neap_send_ids *ids, uint32_t *position)
{
  if (!*position) return 0;
  struct neap_id_node node = ids->nodes[*position];
  *position = node.next;
  return node.id;
}

/* Saves an id or a position for the item `number` of `stream`, such as a frame of a connection. */
void neap_send_ids_save(
  struct neap_send_ids *ids, uint64_t stream, uint64_t number, uint32_t value);

/* Returns the value that was saved last for an item, or 0. `ids` may be NULL. */
uint32_t neap_send_ids_load(struct neap_send_ids *ids, uint64_t stream, uint64_t number);

#endif
