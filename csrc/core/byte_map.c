/* Ordered maps of byte strings; see byte_map.h. */

#include "core/byte_map.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "base/random.h"
#include "core/store.h"

enum { LEVELS = NEAP_BYTE_MAP_LEVELS };

/* The copy consists of `saved`, and of the map's entries from `next` on that are old enough. */
struct neap_frozen_map {
  uint64_t changes;                   /* Of the map, when it was frozen. */
  const struct neap_byte_entry *next; /* Borrowed from the map, or NULL. */
  struct neap_byte_map saved;
  bool has_read_saved; /* The first entry of `saved` was the last to be read. */
};

static int compare(const struct neap_byte_map *map, const struct neap_byte_entry *entry,
  const void *key, uint32_t key_len)
{
  return neap_store_compare((struct neap_slice){entry->bytes, entry->key_len - map->suffix_len},
    (struct neap_slice){key, key_len - map->suffix_len});
}

/* Returns the entry with the highest key below `key`, or NULL. Stores the link to the next one, for
 * each level, in `links`. */
static struct neap_byte_entry *find(struct neap_byte_map *map, const void *key, uint32_t key_len,
  struct neap_byte_entry **links[LEVELS])
{
  NEAP_ASSERT(key_len >= map->suffix_len);
  struct neap_byte_entry *below = NULL, *above = NULL, **forward = map->first;
  for (int level = LEVELS; level--;) {
    while (forward[level] != above && compare(map, forward[level], key, key_len) < 0) {
      below = forward[level];
      forward = below->forward;
    }
    above = forward[level];
    links[level] = &forward[level];
  }
  return below;
}

const struct neap_byte_entry *neap_byte_map_seek(
  struct neap_byte_map *map, const void *key, uint32_t key_len, bool before)
{
  struct neap_byte_entry **links[LEVELS], *below = find(map, key, key_len, links);
  return before ? below : *links[0];
}

const struct neap_byte_entry *neap_byte_map_get(
  struct neap_byte_map *map, const void *key, uint32_t key_len)
{
  const struct neap_byte_entry *entry = neap_byte_map_seek(map, key, key_len, false);
  return entry && !compare(map, entry, key, key_len) ? entry : NULL;
}

/* Keeps an entry that the map is about to lose, if it is in the unread part of the frozen copy. */
static void save_entry(struct neap_byte_map *map, const struct neap_byte_entry *entry)
{
  struct neap_frozen_map *frozen = map->frozen;
  if (!frozen->next || compare(map, frozen->next, entry->bytes, entry->key_len) > 0) return;
  if (frozen->next == entry) frozen->next = entry->forward[0];
  if (entry->added_at > frozen->changes) return;
  neap_byte_map_set(
    &frozen->saved, entry->bytes, entry->key_len, entry->bytes + entry->key_len, entry->value_len);
}

static void remove_next(struct neap_byte_map *map, struct neap_byte_entry **links[LEVELS])
{
  struct neap_byte_entry *entry = *links[0];
  if (map->frozen) save_entry(map, entry);
  for (int level = 0; level < LEVELS && *links[level] == entry; level++)
    *links[level] = entry->forward[level];
  map->count--;
  map->bytes -= entry->key_len + entry->value_len;
  free(entry);
}

void *neap_byte_map_reserve(
  struct neap_byte_map *map, const void *key, uint32_t key_len, uint32_t value_len)
{
  struct neap_byte_entry **links[LEVELS];
  find(map, key, key_len, links);
  map->changes++;
  struct neap_byte_entry *old = *links[0];
  if (old && !compare(map, old, key, key_len)) {
    if (old->value_len == value_len && !map->frozen) {
      memcpy(old->bytes, key, key_len); /* The suffix may differ. */
      return old->bytes + key_len;
    }
    remove_next(map, links);
  }
  struct neap_random random;
  neap_random_seed(&random, map->changes);
  size_t levels = 1;
  while (levels < LEVELS && neap_random_next(&random) % 4 == 0) levels++;
  struct neap_byte_entry *entry =
    neap_malloc(sizeof *entry + levels * sizeof *entry->forward + key_len + value_len);
  *entry = (struct neap_byte_entry){
    key_len, value_len, map->changes, (uint8_t *)(entry->forward + levels)};
  memcpy(entry->bytes, key, key_len);
  for (size_t level = 0; level < levels; level++) {
    entry->forward[level] = *links[level];
    *links[level] = entry;
  }
  map->count++;
  map->bytes += key_len + value_len;
  return entry->bytes + key_len;
}

void neap_byte_map_set(struct neap_byte_map *map, const void *key, uint32_t key_len,
  const void *value, uint32_t value_len)
{
  if (value) {
    memcpy(neap_byte_map_reserve(map, key, key_len, value_len), value, value_len);
    return;
  }
  struct neap_byte_entry **links[LEVELS];
  find(map, key, key_len, links);
  map->changes++;
  if (*links[0] && !compare(map, *links[0], key, key_len)) remove_next(map, links);
}

bool neap_byte_map_remove_first(struct neap_byte_map *map)
{
  const struct neap_byte_entry *first = map->first[0];
  if (!first) return false;
  neap_byte_map_set(map, first->bytes, first->key_len, NULL, 0);
  return true;
}

void neap_byte_map_freeze(struct neap_byte_map *map)
{
  NEAP_ASSERT(!map->frozen);
  map->frozen = neap_malloc(sizeof *map->frozen);
  *map->frozen = (struct neap_frozen_map){
    .changes = map->changes, .next = map->first[0], .saved.suffix_len = map->suffix_len};
}

const struct neap_byte_entry *neap_byte_map_read_frozen(struct neap_byte_map *map)
{
  struct neap_frozen_map *frozen = map->frozen;
  if (!frozen) return NULL;
  if (frozen->has_read_saved) neap_byte_map_remove_first(&frozen->saved);
  while (frozen->next && frozen->next->added_at > frozen->changes)
    frozen->next = frozen->next->forward[0];
  const struct neap_byte_entry *shared = frozen->next, *saved = frozen->saved.first[0];
  frozen->has_read_saved =
    saved && (!shared || compare(map, saved, shared->bytes, shared->key_len) < 0);
  if (frozen->has_read_saved) return saved;
  if (shared) frozen->next = shared->forward[0];
  return shared;
}

void neap_byte_map_thaw(struct neap_byte_map *map)
{
  if (!map->frozen) return;
  while (neap_byte_map_remove_first(&map->frozen->saved)) continue;
  free(map->frozen);
  map->frozen = NULL;
}
