/* Tests of the binary heap against a linear search. */

#include "unit.h"

#include "base/heap.h"

#include <stdlib.h>

enum { ITEMS = 40, KEYS = 6, STEPS = 20000 };

struct item {
  uint64_t rank;  /* Grows with the key, and with the id among equal keys. */
  uint32_t index; /* 0 if the item is not in the heap. */
};

static void set_index(void *item, uint32_t index)
{
  ((struct item *)item)->index = index;
}

void test_heap(void)
{
  struct fixture p;
  struct item items[ITEMS] = {0};
  struct neap_heap heap = {0};
  fixture_open(&p, 1);
  for (uint64_t id = 0; id < STEPS; id++) {
    struct item *item = &items[neap_random_below(&p.world.random, ITEMS)];
    struct neap_heap_entry entry = {neap_random_below(&p.world.random, KEYS), id, item};
    item->rank = entry.key * STEPS + id;
    if (!item->index) {
      neap_heap_push(&heap, entry, set_index);
    } else {
      NEAP_ASSERT(neap_heap_remove(&heap, item->index, set_index) == item);
      item->index = 0;
    }
    for (item = items; item < items + ITEMS; item++) {
      if (!item->index) continue;
      const struct item *first = heap.entries[1].item;
      NEAP_ASSERT(item->index <= heap.count && heap.entries[item->index].item == item);
      NEAP_ASSERT(first->rank <= item->rank);
    }
  }
  free(heap.entries);
  fixture_close(&p);
}
