/* See intern.h. */

#include "explore/intern.h"

#include "base/alloc.h"
#include "base/assert.h"

#include <stdlib.h>

enum { MIN_SLOTS = 256 };

static uint32_t hash(const uint32_t *key, uint32_t length)
{
  uint64_t h = length;
  for (uint32_t i = 0; i < length; i++) h = ((h << 29 | h >> 35) ^ key[i]) * 0x9e3779b97f4a7c15u;
  return (uint32_t)(h >> 32);
}

static void grow_slots(struct neap_intern *table)
{
  table->slot_count = table->slot_count ? 2 * table->slot_count : MIN_SLOTS;
  free(table->slots);
  table->slots = neap_calloc(table->slot_count, sizeof *table->slots);
  uint32_t mask = table->slot_count - 1;
  for (uint32_t id = NEAP_INTERN_FIRST; id <= table->used; id = neap_intern_next(table, id)) {
    uint32_t at = hash(neap_intern_key(table, id), neap_intern_length(table, id)) & mask;
    while (table->slots[at]) at = (at + 1) & mask;
    table->slots[at] = id;
  }
}

static uint32_t append(struct neap_intern *table, const uint32_t *key, uint32_t length)
{
  uint32_t id = table->used + 1, end = id + length + table->value_words;
  NEAP_ASSERT(end < UINT32_MAX / 2);
  if (end > table->capacity) { /* The spare words stay untouched, and so cost no memory. */
    table->capacity = 2 * end;
    table->words = neap_realloc(table->words, table->capacity * sizeof *table->words);
  }
  table->words[id - 1] = length;
  for (uint32_t i = 0; i < length; i++) table->words[id + i] = key[i];
  for (uint32_t i = id + length; i < end; i++) table->words[i] = 0;
  table->used = end;
  table->count++;
  return id;
}

uint32_t neap_intern_add(struct neap_intern *table, const uint32_t *key, uint32_t length)
{
  if (table->count >= table->slot_count / 2) grow_slots(table);
  uint32_t mask = table->slot_count - 1, at = hash(key, length) & mask;
  for (; table->slots[at]; at = (at + 1) & mask) {
    uint32_t id = table->slots[at], equal = 0;
    if (neap_intern_length(table, id) != length) continue;
    while (equal < length && table->words[id + equal] == key[equal]) equal++;
    if (equal == length) return id;
  }
  return table->slots[at] = append(table, key, length);
}

void neap_intern_clear(struct neap_intern *table)
{
  free(table->words);
  free(table->slots);
  *table = (struct neap_intern){.value_words = table->value_words};
}
