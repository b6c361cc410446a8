/* Packets that wait until a step of manual mode delivers them.
 *
 * A fault rule with the action NEAP_RULE_HOLD puts each matching message into a packet of its own,
 * which is stored here instead of being scheduled. The packet log shows the packet as lost until it
 * is released. It stays here after that, so that a step can deliver it again as a duplicate. */

#include "sim/net.h"

#include "base/array.h"

#include <stdlib.h>

/* Packets beyond this number are lost. It is far more than a test can deliver step by step. */
enum { HELD_MAX = 100000 };

struct held_packet {
  struct packet packet; /* Owns a reference to its slab. */
  struct neap_addr src; /* A copy of `packet.src`, which does not outlive the sender. */
  struct endpoint *to;  /* Borrowed; it lives as long as the simulation. */
  uint64_t sent;
};

void neap_sim_hold(struct sim *sim, struct packet packet, struct endpoint *to)
{
  uint64_t now = sim->world.now;
  packet.modified = false;
  packet.sealer = NULL; /* The sender may be gone when the packet is released. */
  if (sim->log) packet.log_id = neap_sim_log_add(sim, &packet, to->host, NEAP_LOST_HELD, now);
  if (sim->held_count == HELD_MAX) return;
  neap_slab_ref(packet.slab);
  NEAP_ARRAY_RESERVE(sim->held, sim->held_capacity, sim->held_count + 1);
  sim->held[sim->held_count++] = (struct held_packet){packet, *packet.src, to, now};
}

bool neap_sim_held(struct neap_world *world, uint32_t index, struct neap_sim_packet *packet)
{
  const struct sim *sim = neap_sim_of(world);
  if (index >= sim->held_count) return false;
  const struct held_packet *held = &sim->held[index];
  *packet = (struct neap_sim_packet){.from = held->packet.from->name,
    .to = held->to->host->name,
    .at = held->packet.bytes,
    .len = held->packet.len};
  neap_sim_decrypt(world, packet);
  return true;
}

void neap_sim_release(struct neap_world *world, uint32_t index)
{
  struct sim *sim = neap_sim_of(world);
  NEAP_ASSERT(index < sim->held_count);
  struct held_packet *held = &sim->held[index];
  held->packet.src = &held->src;
  neap_sim_schedule(sim, &held->packet, held->to, world->now + 1);
  /* The first release updates the packet's log entry. A later one has just added an entry for a
   * duplicate, which should show the original time of sending. */
  if (sim->log && !held->packet.log_id)
    sim->log[(sim->logged - 1) % sim->log_size].sent = held->sent;
  held->packet.duplicate = true;
  held->packet.log_id = 0;
}

void neap_sim_held_free(struct sim *sim)
{
  for (uint32_t i = 0; i < sim->held_count; i++)
    neap_slab_free(&sim->world, sim->held[i].packet.slab);
  free(sim->held);
}
