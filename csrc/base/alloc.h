/* Allocation that aborts if memory is exhausted, so that callers need no check.
 *
 * Each function behaves like the one of the same name in libc, and the caller releases the result
 * with free(). A size that comes from the network must be bounded first. Never pass the size 0 to
 * neap_realloc: realloc then frees the memory and returns NULL. */

#ifndef NEAP_BASE_ALLOC_H
#define NEAP_BASE_ALLOC_H

#include "base/assert.h"

#include <stdlib.h>
#include <string.h>

static inline void *neap_malloc(size_t size)
{
  void *memory = malloc(size);
  NEAP_ASSERT(memory);
  return memory;
}

static inline void *neap_calloc(size_t count, size_t size)
{
  void *memory = calloc(count, size);
  NEAP_ASSERT(memory);
  return memory;
}

static inline void *neap_realloc(void *memory, size_t size)
{
  memory = realloc(memory, size);
  NEAP_ASSERT(memory);
  return memory;
}

static inline char *neap_strdup(const char *text)
{
  size_t size = strlen(text) + 1;
  return memcpy(neap_malloc(size), text, size);
}

#endif
