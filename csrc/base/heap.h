/* A binary min-heap, ordered by (key, id). Callers assign ascending ids, so items with equal keys
 * leave in the order of insertion, and a seed reproduces a run. The functions are inline, so that
 * `on_move` costs no call. */

#ifndef NEAP_BASE_HEAP_H
#define NEAP_BASE_HEAP_H

#include "base/array.h"

#include <stdbool.h>

struct neap_heap_entry {
  uint64_t key, id;
  void *item;
};

/* A zeroed heap is empty. Its owner frees `entries`. */
struct neap_heap {
  struct neap_heap_entry *entries; /* From index 1, the minimum, to `count`. */
  uint32_t count, capacity;
};

/* Tells an item its new index. NULL will do for a heap from which only the minimum is removed. */
typedef void neap_heap_move_fn(void *item, uint32_t index);

static inline bool neap_heap_before(
  const struct neap_heap_entry *a, const struct neap_heap_entry *b)
{
  return a->key != b->key ? a->key < b->key : a->id < b->id;
}

static inline void neap_heap_store(struct neap_heap_entry *entries, size_t index,
  struct neap_heap_entry entry, neap_heap_move_fn *on_move)
{
  entries[index] = entry;
  if (on_move) on_move(entry.item, (uint32_t)index);
}

/* Stores `entry` at the vacant `index`, or above the ancestors that it precedes. */
static inline void neap_heap_sift_up(struct neap_heap_entry *entries, size_t index,
  struct neap_heap_entry entry, neap_heap_move_fn *on_move)
{
  for (; index > 1 && neap_heap_before(&entry, &entries[index / 2]); index /= 2)
    neap_heap_store(entries, index, entries[index / 2], on_move);
  neap_heap_store(entries, index, entry, on_move);
}

/* Adds an entry. Aborts if memory is exhausted. */
static inline void neap_heap_push(
  struct neap_heap *heap, struct neap_heap_entry entry, neap_heap_move_fn *on_move)
{
  NEAP_ARRAY_RESERVE(heap->entries, heap->capacity, heap->count + 2);
  heap->count++;
  neap_heap_sift_up(heap->entries, heap->count, entry, on_move);
}

/* Removes the entry at `index`, which must exist, and returns its item. */
static inline void *neap_heap_remove(
  struct neap_heap *heap, uint32_t index, neap_heap_move_fn *on_move)
{
  struct neap_heap_entry *entries = heap->entries;
  void *item = entries[index].item;
  size_t last = heap->count--, vacant = index;
  if (vacant == last) return item;
  /* The last entry usually belongs near the bottom, so moving the vacancy there first saves
   * comparisons, as in bottom-up heapsort. */
  for (size_t child = 2 * vacant; child < last; child = 2 * vacant) {
    if (child + 1 < last && neap_heap_before(&entries[child + 1], &entries[child])) child++;
    neap_heap_store(entries, vacant, entries[child], on_move);
    vacant = child;
  }
  neap_heap_sift_up(entries, vacant, entries[last], on_move);
  return item;
}

#endif
