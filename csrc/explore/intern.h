/* A table that interns sequences of 32-bit words, so that equal sequences get the same id.
 *
 * The entries lie one after the other in one array, and an id is the offset of an entry's key:
 *
 *     ... | length | key words | `value_words` words for the caller, initially 0 | ...
 *                    ^ id
 *
 * Ids therefore grow in the order of insertion, and 0 is never an id. Nothing is ever removed. */

#ifndef NEAP_EXPLORE_INTERN_H
#define NEAP_EXPLORE_INTERN_H

#include <stddef.h>
#include <stdint.h>

/* Starts as all zeros, except for `value_words`. */
struct neap_intern {
  uint32_t value_words;
  uint32_t count;          /* Of entries. */
  uint32_t *words, *slots; /* Owned. `slots` is a hash table of ids, with linear probing. */
  uint32_t used, capacity; /* Of `words`. */
  uint32_t slot_count;     /* A power of two, or 0. */
};

enum { NEAP_INTERN_FIRST = 1 }; /* The id of the first entry. */

/* Returns the id of a key, which is added if it is new. `key` must not point into the table.
 * Invalidates all pointers into the table. Aborts if memory is exhausted. */
uint32_t neap_intern_add(struct neap_intern *table, const uint32_t *key, uint32_t length);

/* Frees the entries, after which the table is empty. */
void neap_intern_clear(struct neap_intern *table);

static inline uint32_t neap_intern_length(const struct neap_intern *table, uint32_t id)
{
  return table->words[id - 1];
}

static inline const uint32_t *neap_intern_key(const struct neap_intern *table, uint32_t id)
{
  return table->words + id;
}

static inline uint32_t *neap_intern_value(const struct neap_intern *table, uint32_t id)
{
  return table->words + id + neap_intern_length(table, id);
}

/* Returns the id after `id`. There is no such entry yet if the result exceeds `table->used`. */
static inline uint32_t neap_intern_next(const struct neap_intern *table, uint32_t id)
{
  return id + neap_intern_length(table, id) + table->value_words + 1;
}

/* Returns the memory that the table has touched. */
static inline size_t neap_intern_bytes(const struct neap_intern *table)
{
  return sizeof(uint32_t) * ((size_t)table->used + table->slot_count);
}

#endif
