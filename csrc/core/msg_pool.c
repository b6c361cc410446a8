/* Pools of message descriptors; see msg_pool.h. */

#include "core/msg_pool.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"

/* A pool keeps this many unused descriptors, so that purging a full send window of the default size
 * frees no memory that the next messages need again. */
enum { MIN_TRIM_COUNT = 65536 };

/* The planes follow at the next cache line. */
struct chunk {
  uint32_t unused; /* Descriptors that free_unused_chunks() has counted; otherwise 0. */
};

/* Returns where a descriptor keeps the pointer to its chunk: at the end of its first part. */
static struct chunk **chunk_of(struct neap_msg *m)
{
  return (void *)((uint8_t *)m + NEAP_MSG_PART_USABLE);
}

struct neap_msg_pool *neap_msg_pool_find(struct neap_msg_pool **pools, uint32_t size)
{
  struct neap_msg_pool *pool = *pools;
  while (pool && pool->size != size) pool = pool->next;
  if (pool) return pool;
  pool = neap_calloc(1, sizeof *pool);
  *pool = (struct neap_msg_pool){.next = *pools, .size = size, .trim_count = MIN_TRIM_COUNT};
  return *pools = pool;
}

void neap_msg_pool_add_chunk(struct neap_msg_pool *pool)
{
  struct chunk *chunk = neap_malloc(NEAP_CACHE_LINE + NEAP_MSG_PLANE_BYTES + pool->size);
  chunk->unused = 0;
  pool->chunks++;
  NEAP_ARRAY_RESERVE(pool->unused, pool->capacity, pool->chunks * NEAP_MSG_CHUNK_COUNT);
  uint8_t *first = (uint8_t *)chunk + NEAP_CACHE_LINE - (uintptr_t)chunk % NEAP_CACHE_LINE;
  for (size_t i = NEAP_MSG_CHUNK_COUNT; i--;) {
    struct neap_msg *m = (void *)(first + i * NEAP_MSG_PART_BYTES);
    *chunk_of(m) = chunk;
    pool->unused[pool->count++] = m;
  }
}

/* The first pass counts the unused descriptors of each chunk. If those are all, the second pass
 * counts them again, to free the chunk only when it has no more descriptors to visit. */
static void free_unused_chunks(struct neap_msg_pool *pool)
{
  uint32_t kept = 0;
  for (uint32_t i = 0; i < pool->count; i++) (*chunk_of(pool->unused[i]))->unused++;
  for (uint32_t i = 0; i < pool->count; i++) {
    struct chunk *chunk = *chunk_of(pool->unused[i]);
    if (chunk->unused < NEAP_MSG_CHUNK_COUNT) {
      chunk->unused = 0;
      pool->unused[kept++] = pool->unused[i];
    } else if (++chunk->unused == 2 * NEAP_MSG_CHUNK_COUNT) {
      free(chunk);
      pool->chunks--;
    }
  }
  pool->count = kept;
}

void neap_msg_pool_trim(struct neap_msg_pool *pool)
{
  free_unused_chunks(pool);
  /* Doubling keeps the time per descriptor constant if few chunks could be freed. */
  pool->trim_count = (uint32_t)neap_max(2 * pool->count, MIN_TRIM_COUNT);
}

void neap_msg_pool_free_all(struct neap_msg_pool *pools)
{
  for (struct neap_msg_pool *pool = pools, *next; pool; pool = next) {
    next = pool->next;
    free_unused_chunks(pool);
    NEAP_ASSERT(!pool->chunks);
    free(pool->unused);
    free(pool);
  }
}
