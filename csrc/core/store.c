/* The part of a store that is the same in all worlds: validation, failure, and the operations that
 * are derived from the few methods of struct neap_store_class. */

#include "core/store.h"

#include "core/layer.h"

#include <string.h>

#define NAME_BYTES "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-"

int neap_store_compare(struct neap_slice a, struct neap_slice b)
{
  uint32_t len = a.len < b.len ? a.len : b.len;
  int order = len ? memcmp(a.at, b.at, len) : 0;
  return order ? order : (a.len > b.len) - (a.len < b.len);
}

void neap_store_fail(struct neap_store *store, int code, const char *reason)
{
  if (store->code) return;
  store->code = neap_error(&store->error, code, "%s", reason);
  store->poll_at = 0;
  if (store->done.layer) neap_timer_start(store->done.layer, &store->done, 0);
}

int neap_store_open_for_application(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err)
{
  size_t len = strlen(spec->name);
  int code;
  if (!len || len > NEAP_STORE_NAME_MAX || strspn(spec->name, NAME_BYTES) != len)
    code = neap_error(
      err, NEAP_CONFIG, "the name must have 1 to %d letters, digits, _ or -", NEAP_STORE_NAME_MAX);
  else
    code = world->class->store_open(world, member, spec, store, err);
  return code ? neap_error(err, code, "cannot open the store '%.80s'", spec->name) : 0;
}

static void on_done(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_store *store = NEAP_CONTAINER_OF(timer, struct neap_store, done);
  neap_store_synced(store); /* Lets the world restart the timer for later batches. */
  if (store->code) neap_timer_stop(timer);
  store->callback(layer, store);
}

int neap_store_open(struct neap_layer *layer, const struct neap_store_spec *spec,
  struct neap_store **store, struct neap_error *err)
{
  NEAP_ASSERT(spec->callback);
  struct neap_store_spec based = *spec;
  based.base = layer->stack->owner->directory;
  int code = neap_store_open_for_application(
    neap_world_of(layer), neap_self(layer)->name, &based, store, err);
  if (code) return code;
  (*store)->callback = spec->callback;
  neap_timer_init(layer, &(*store)->done, on_done);
  return 0;
}

void neap_store_close(struct neap_store *store)
{
  if (!store) return;
  neap_timer_stop(&store->done);
  store->class->close(store);
}

void neap_store_put(struct neap_store *store, struct neap_slice key, struct neap_slice value)
{
  if (!key.len || key.len > NEAP_STORE_KEY_MAX || value.len > NEAP_STORE_VALUE_MAX)
    neap_store_fail(store, NEAP_TOO_BIG, "a key is empty or too long, or a value is too long");
  if (!store->code) store->class->put(store, key, value);
}

/* Returns the lowest byte string after `key`, in `buffer`. */
static struct neap_slice successor(struct neap_slice key, uint8_t buffer[NEAP_STORE_KEY_MAX + 1])
{
  NEAP_ASSERT(key.len && key.len <= NEAP_STORE_KEY_MAX);
  memcpy(buffer, key.at, key.len);
  buffer[key.len] = 0;
  return (struct neap_slice){buffer, key.len + 1};
}

static bool is_below(struct neap_slice key, struct neap_slice to)
{
  return !to.len || neap_store_compare(key, to) < 0;
}

void neap_store_remove(struct neap_store *store, struct neap_slice key)
{
  uint8_t buffer[NEAP_STORE_KEY_MAX + 1];
  if (key.len && key.len <= NEAP_STORE_KEY_MAX)
    neap_store_remove_range(store, key, successor(key, buffer));
}

void neap_store_remove_range(struct neap_store *store, struct neap_slice from, struct neap_slice to)
{
  if (!store->code && is_below(from, to)) store->class->remove_range(store, from, to);
}

bool neap_store_first(struct neap_store *store, struct neap_slice from, struct neap_slice to,
  struct neap_store_entry *entry)
{
  return !store->code && store->class->seek(store, from, false, entry) && is_below(entry->key, to);
}

bool neap_store_last(struct neap_store *store, struct neap_slice from, struct neap_slice to,
  struct neap_store_entry *entry)
{
  return !store->code && store->class->seek(store, to, true, entry) &&
         neap_store_compare(entry->key, from) >= 0;
}

bool neap_store_next(struct neap_store *store, struct neap_slice to, struct neap_store_entry *entry)
{
  uint8_t buffer[NEAP_STORE_KEY_MAX + 1];
  return neap_store_first(store, successor(entry->key, buffer), to, entry);
}

bool neap_store_get(struct neap_store *store, struct neap_slice key, struct neap_slice *value)
{
  uint8_t buffer[NEAP_STORE_KEY_MAX + 1];
  struct neap_store_entry entry;
  if (!key.len || key.len > NEAP_STORE_KEY_MAX) return false;
  if (!neap_store_first(store, key, successor(key, buffer), &entry)) return false;
  *value = entry.value;
  return true;
}

uint64_t neap_store_sync(struct neap_store *store)
{
  store->batches++;
  if (!store->code) store->class->sync(store);
  return store->batches;
}

uint64_t neap_store_synced(struct neap_store *store)
{
  return store->class->synced(store);
}
