/* Growable arrays. Doubling the capacity makes appending take amortized constant time. */

#include "base/array.h"

#include "base/alloc.h"
#include "base/assert.h"

#include <string.h>

/* Most arrays have one element per group member, and most groups are small. */
enum { INITIAL_CAPACITY = 8 };

void *neap_array_grow(void *array, uint32_t *capacity, uint32_t count, size_t element_size)
{
  NEAP_ASSERT(count <= INT32_MAX);
  uint32_t new_capacity = *capacity ? *capacity : INITIAL_CAPACITY;
  while (new_capacity < count) new_capacity *= 2;
  char *grown = neap_realloc(array, new_capacity * element_size);
  memset(grown + *capacity * element_size, 0, (new_capacity - *capacity) * element_size);
  *capacity = new_capacity;
  return grown;
}
