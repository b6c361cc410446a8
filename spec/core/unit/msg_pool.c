/* Tests of core/msg_pool.h, together with the layout of the slots. */

#include "unit.h"

#include "core/msg_pool.h"
#include "schema/protocols.h"

#include <stdlib.h>
#include <string.h>

enum { COUNT = 3 * NEAP_MSG_CHUNK_COUNT, BURST = 100000 };

/* Fills every slot of many descriptors, as far as the decoder may write, and reads them back. */
static void test_slots_do_not_overlap(struct neap_msg_pool **pools)
{
  static struct neap_registry registry;
  struct neap_msg *msgs[COUNT];
  char reason[128];
  neap_registry_init(&registry);
  NEAP_ASSERT(!neap_registry_add(&registry, neap_known_headers, 0, NULL, reason, sizeof reason));
  NEAP_ASSERT(registry.size > 2 * NEAP_MSG_PLANE_BYTES);
  struct neap_msg_pool *pool = neap_msg_pool_find(pools, registry.size);
  for (int i = 0; i < COUNT; i++) {
    msgs[i] = neap_msg_pool_take(pool);
    NEAP_ASSERT((uintptr_t)msgs[i] % NEAP_CACHE_LINE == 0);
    memset(msgs[i], i, sizeof *msgs[i]);
    for (const struct neap_slot *slot = registry.slots; slot->count; slot++) {
      memset(neap_slot_form(slot, msgs[i]), i, NEAP_SLOT_MIN_ROOM);
      memset(neap_slot_at(slot, msgs[i]), i, slot->size);
    }
  }
  for (int i = 0; i < COUNT; i++) {
    NEAP_ASSERT(*(uint8_t *)msgs[i] == i);
    for (const struct neap_slot *slot = registry.slots; slot->count; slot++)
      for (int at = 0; at < NEAP_SLOT_PREFIX + slot->size; at++)
        NEAP_ASSERT(neap_slot_form(slot, msgs[i])[at] == i);
    neap_msg_pool_put(pool, msgs[i]);
  }
}

/* Takes a burst of descriptors and returns them, except that one in `kept_every` is returned last.
 * Returns the number of chunks just before that. */
static uint32_t chunks_after_burst(struct neap_msg_pool *pool, int kept_every)
{
  static struct neap_msg *msgs[BURST];
  for (int i = 0; i < BURST; i++) msgs[i] = neap_msg_pool_take(pool);
  NEAP_ASSERT(pool->chunks == BURST / NEAP_MSG_CHUNK_COUNT + 1);
  for (int i = 0; i < BURST; i++)
    if (i % kept_every) neap_msg_pool_put(pool, msgs[i]);
  uint32_t chunks = pool->chunks;
  for (int i = 0; i < BURST; i += kept_every) neap_msg_pool_put(pool, msgs[i]);
  return chunks;
}

void test_msg_pool(void)
{
  struct neap_msg_pool *pools = NULL, *pool = neap_msg_pool_find(&pools, NEAP_MSG_PART_BYTES);
  test_slots_do_not_overlap(&pools);
  NEAP_ASSERT(neap_msg_pool_find(&pools, NEAP_MSG_PART_BYTES) == pool);
  NEAP_ASSERT(chunks_after_burst(pool, BURST) < BURST / NEAP_MSG_CHUNK_COUNT / 2);
  /* Descriptors that stay in use pin their chunks, but later bursts must reuse the rest. */
  for (int kept_every = 2; kept_every < 200; kept_every *= 3) chunks_after_burst(pool, kept_every);
  neap_msg_pool_free_all(pools);
}
