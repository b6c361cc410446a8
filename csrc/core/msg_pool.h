/* The memory of message descriptors.
 *
 * A descriptor has a slot for every header of its stack, which adds up to about 2 kB, but most
 * messages use only the first few. Descriptors are therefore allocated in chunks, and cut into
 * parts of NEAP_MSG_PART_BYTES. A chunk has one plane for each part:
 *
 *     plane 0   | part 0 of A | part 0 of B | part 0 of C | ...   fixed fields and first slots
 *     plane 1   | part 1 of A | part 1 of B | part 1 of C | ...   further slots
 *
 * A slot still has the same offset from every descriptor. Pages that hold only unused slots are
 * never touched, so they take neither physical memory nor TLB entries.
 *
 * The stacks of a world that need the same number of planes share a pool. */

#ifndef NEAP_CORE_MSG_POOL_H
#define NEAP_CORE_MSG_POOL_H

#include "core/registry.h"

struct neap_msg_pool {
  struct neap_msg_pool *next; /* The world's other pools. */
  struct neap_msg **unused;   /* Owned; the most recently freed descriptor is last. */
  uint32_t count, capacity;   /* Of `unused`, which has room for all descriptors. */
  uint32_t trim_count;        /* At this count, unused chunks are freed. */
  uint32_t size;              /* See neap_registry.size. */
  uint32_t chunks;
};

/* Returns the pool in the list `*pools` whose descriptors span `size` bytes, adding it if
 * necessary. The list owns it. */
struct neap_msg_pool *neap_msg_pool_find(struct neap_msg_pool **pools, uint32_t size);

/* Frees the list `pools`. No descriptor may be in use. */
void neap_msg_pool_free_all(struct neap_msg_pool *pools);

/* The slow paths of the two functions below. */
void neap_msg_pool_add_chunk(struct neap_msg_pool *pool);
void neap_msg_pool_trim(struct neap_msg_pool *pool);

/* Returns an uninitialized descriptor. */
static inline struct neap_msg *neap_msg_pool_take(struct neap_msg_pool *pool)
{
  if (__builtin_expect(!pool->count, 0)) neap_msg_pool_add_chunk(pool);
  uint32_t index = --pool->count;
  if (index >= NEAP_PREFETCH_DISTANCE)
    neap_msg_prefetch(pool->unused[index - NEAP_PREFETCH_DISTANCE]);
  return pool->unused[index];
}

/* Returns a descriptor to the pool from which it was taken. */
static inline void neap_msg_pool_put(struct neap_msg_pool *pool, struct neap_msg *m)
{
  pool->unused[pool->count++] = m;
  if (__builtin_expect(pool->count == pool->trim_count, 0)) neap_msg_pool_trim(pool);
}

#endif
