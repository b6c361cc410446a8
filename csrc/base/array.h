/* Growable arrays: a malloc'ed pointer and a uint32_t capacity, both initially zero. */

#ifndef NEAP_BASE_ARRAY_H
#define NEAP_BASE_ARRAY_H

#include <stddef.h>
#include <stdint.h>

/* Doubles `*capacity` until it is at least `count`, reallocates `array` and zeroes the new
 * elements. Returns the new array, which the caller frees. Aborts if memory is exhausted. */
void *neap_array_grow(void *array, uint32_t *capacity, uint32_t count, size_t element_size);

/* Ensures that `array` can hold `count` elements, updating the lvalues `array` and `capacity`.
 * Evaluates its arguments more than once. */
#define NEAP_ARRAY_RESERVE(array, capacity, count)                                                 \
  do {                                                                                             \
    if ((count) > (capacity))                                                                      \
      (array) = neap_array_grow(array, &(capacity), count, sizeof *(array));                       \
  } while (0)

#endif
