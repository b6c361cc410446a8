/* Simulated stores (core/store.h). They belong to a member's name, and outlive its crashes.
 *
 * A store is a sorted array, to which writes apply at once. Every write is a splice of that array,
 * and an undo log keeps the splices that are not durable yet. A crash undoes a random number of the
 * last batches. A sync takes a random time of 0.5 to 1.5 times the setting `sync_time`, and does
 * not end before the previous one.
 *
 * A replay has no application. Each store therefore has its own random generator, and only the
 * timers of a layer's store affect the simulation's hash. */

#include "sim/net.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"

#include <stdio.h>

struct entry {
  uint32_t key_len, value_len;
  uint8_t bytes[]; /* The key, then the value. */
};

/* An element of the undo log: a splice, or the end of a batch. */
struct change {
  struct neap_link link;
  bool ends_batch, fails; /* `fails`: the sync reports an error. */
  uint64_t durable_at;
  uint32_t index, added, removed;
  struct entry *entries[]; /* Owned. Those that were removed. */
};

/* What a host's disk holds under one name. */
struct disk_store {
  struct disk_store *next;
  char member[NEAP_NAME_MAX], name[NEAP_STORE_NAME_MAX + 1];
  struct entry **entries; /* Owned, like its elements. */
  uint32_t count, capacity;
  struct neap_random random;
  struct handle *handle; /* NULL unless the store is open. */
};

struct handle {
  struct neap_store store;
  struct sim *sim;
  struct disk_store *disk; /* NULL after a crash. */
  struct neap_link undo;   /* Oldest first. */
  uint64_t synced, last_durable_at;
  enum neap_disk_fault fault;
};

static struct neap_slice key_of(const struct entry *entry)
{
  return (struct neap_slice){entry->bytes, entry->key_len};
}

/* Returns the index of the lowest key that is at least `key`. */
static uint32_t lower_bound(const struct disk_store *disk, struct neap_slice key)
{
  uint32_t low = 0, high = disk->count;
  while (low < high) {
    uint32_t middle = low + (high - low) / 2;
    if (neap_store_compare(key_of(disk->entries[middle]), key) < 0)
      low = middle + 1;
    else
      high = middle;
  }
  return low;
}

/* Replaces `removed` entries at `index` by `added` others, without freeing any. */
static void splice(struct disk_store *disk, uint32_t index, uint32_t removed,
  struct entry *const *entries, uint32_t added)
{
  NEAP_ARRAY_RESERVE(disk->entries, disk->capacity, disk->count + added + 1);
  struct entry **at = disk->entries + index;
  memmove(at + added, at + removed, (disk->count - index - removed) * sizeof *at);
  memcpy(at, entries, added * sizeof *at);
  disk->count += added - removed;
}

/* ---- The undo log ---- */

static struct change *change_at(const struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct change, link);
}

static struct change *add_change(struct handle *h, uint32_t removed)
{
  struct change *change = neap_calloc(1, sizeof *change + removed * sizeof *change->entries);
  change->removed = removed;
  neap_link_insert_before(&h->undo, &change->link);
  return change;
}

/* Replaces the entries in [from, to) by `entry`, which may be NULL. Takes ownership of it. */
static void write_range(struct handle *h, uint32_t from, uint32_t to, struct entry *entry)
{
  struct change *change = add_change(h, to - from);
  change->index = from;
  change->added = entry != NULL;
  for (uint32_t i = from; i < to; i++) change->entries[i - from] = h->disk->entries[i];
  splice(h->disk, from, change->removed, &entry, change->added);
  if (h->fault == NEAP_DISK_FAIL_WRITE)
    neap_store_fail(&h->store, NEAP_SYSTEM, "write: No space left on device");
}

/* Makes the oldest batch permanent. It must have ended. */
static void keep_batch(struct handle *h)
{
  for (bool ended = false; !ended;) {
    struct change *change = change_at(h->undo.next);
    ended = change->ends_batch;
    for (uint32_t i = 0; i < change->removed; i++) free(change->entries[i]);
    neap_link_remove(&change->link);
    free(change);
  }
}

/* Returns the end of the oldest batch that is not durable, or NULL if no sync is running. */
static struct change *oldest_sync(const struct handle *h)
{
  neap_list_each (struct change, change, &h->undo)
    if (change->ends_batch) return change;
  return NULL;
}

/* Completes the syncs that are due, and arranges for the owner to hear of the next. */
static uint64_t store_synced(struct neap_store *store)
{
  struct handle *h = (struct handle *)store;
  struct neap_world *world = &h->sim->world;
  const struct change *sync;
  while (!store->code && (sync = oldest_sync(h))) {
    if (sync->durable_at > world->now) {
      store->poll_at = sync->durable_at;
      /* A running timer may be about to report the batches that were just completed. */
      if (store->done.layer && !store->done.armed) {
        store->done.background_now = world->background;
        neap_timers_start(&world->timers, &store->done, sync->durable_at);
      }
      break;
    }
    if (sync->fails) {
      neap_store_fail(store, NEAP_SYSTEM, "sync: Input/output error");
      break;
    }
    keep_batch(h);
    h->synced++;
  }
  NEAP_ASSERT(h->synced <= store->batches);
  return h->synced;
}

/* Separates a handle from its store, and undoes the writes that do not survive. */
static void detach(struct handle *h, bool crashed)
{
  uint64_t running = 0;
  store_synced(&h->store);
  neap_list_each (struct change, change, &h->undo) running += change->ends_batch;
  if (crashed || h->store.code || h->fault == NEAP_DISK_FAIL_SYNC)
    running = neap_random_below(&h->disk->random, running + 1);
  while (running--) keep_batch(h);
  while (!neap_list_empty(&h->undo)) {
    struct change *change = change_at(h->undo.prev);
    if (change->added) free(h->disk->entries[change->index]);
    splice(h->disk, change->index, change->added, change->entries, change->removed);
    neap_link_remove(&change->link);
    free(change);
  }
  h->disk->handle = NULL;
  h->disk = NULL;
  if (!h->store.code)
    h->store.code = neap_error(&h->store.error, NEAP_CLOSED, "the member is dead");
  neap_timer_stop(&h->store.done);
}

/* ---- Methods ---- */

static void store_put(struct neap_store *store, struct neap_slice key, struct neap_slice value)
{
  struct handle *h = (struct handle *)store;
  struct entry *entry = neap_malloc(sizeof *entry + key.len + value.len);
  *entry = (struct entry){key.len, value.len};
  memcpy(entry->bytes, key.at, key.len);
  if (value.len) memcpy(entry->bytes + key.len, value.at, value.len);
  uint32_t index = lower_bound(h->disk, key);
  bool exists = index < h->disk->count && !neap_store_compare(key_of(h->disk->entries[index]), key);
  write_range(h, index, index + exists, entry);
}

static void store_remove_range(
  struct neap_store *store, struct neap_slice from, struct neap_slice to)
{
  struct handle *h = (struct handle *)store;
  write_range(
    h, lower_bound(h->disk, from), to.len ? lower_bound(h->disk, to) : h->disk->count, NULL);
}

static bool store_seek(
  struct neap_store *store, struct neap_slice key, bool before, struct neap_store_entry *result)
{
  const struct disk_store *disk = ((struct handle *)store)->disk;
  uint32_t index = before && !key.len ? disk->count : lower_bound(disk, key);
  if (index == (before ? 0 : disk->count)) return false;
  const struct entry *entry = disk->entries[index - before];
  *result =
    (struct neap_store_entry){key_of(entry), {entry->bytes + entry->key_len, entry->value_len}};
  return true;
}

static void store_sync(struct neap_store *store)
{
  struct handle *h = (struct handle *)store;
  struct neap_world *world = &h->sim->world;
  struct neap_value mean;
  neap_sim_get(world, h->disk->member, h->disk->member, "sync_time", &mean);
  uint64_t delay = mean.number / 2 + neap_random_below(&h->disk->random, mean.number) + 1;
  struct change *change = add_change(h, 0);
  change->ends_batch = true;
  change->fails = h->fault == NEAP_DISK_FAIL_SYNC;
  change->durable_at = h->last_durable_at = neap_max(h->last_durable_at, world->now + delay);
  store_synced(store);
}

static void store_close(struct neap_store *store)
{
  struct handle *h = (struct handle *)store;
  if (h->disk) detach(h, false);
  free(h);
}

static const struct neap_store_class store_class = {
  store_put, store_remove_range, store_seek, store_sync, store_synced, store_close};

int neap_sim_store_open(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err)
{
  struct sim *sim = neap_sim_of(world);
  struct disk_store *disk = sim->stores;
  while (disk && (strcmp(disk->member, member) || strcmp(disk->name, spec->name)))
    disk = disk->next;
  if (disk && disk->handle) return neap_error(err, NEAP_REFUSED, "it is already open");
  if (!disk) {
    disk = neap_calloc(1, sizeof *disk);
    snprintf(disk->member, sizeof disk->member, "%s", member);
    snprintf(disk->name, sizeof disk->name, "%s", spec->name);
    neap_random_seed(&disk->random, world->seed + 3 * neap_sim_checksum(member, strlen(member)) +
                                      neap_sim_checksum(disk->name, strlen(disk->name)));
    disk->next = sim->stores;
    sim->stores = disk;
  }
  struct handle *h = disk->handle = neap_calloc(1, sizeof *h);
  *h = (struct handle){.store.class = &store_class, .sim = sim, .disk = disk};
  neap_link_init(&h->undo);
  *store = &h->store;
  return 0;
}

/* ---- Faults ---- */

static void wipe(struct disk_store *disk)
{
  if (disk->handle) detach(disk->handle, true);
  while (disk->count) free(disk->entries[--disk->count]);
}

void neap_sim_crash_stores(struct sim *sim, const char *name)
{
  for (struct disk_store *disk = sim->stores; disk; disk = disk->next)
    if (disk->handle && !strcmp(disk->member, name)) detach(disk->handle, true);
}

void neap_sim_disk_fault(struct neap_world *world, const char *name, enum neap_disk_fault fault)
{
  struct sim *sim = neap_sim_of(world);
  neap_sim_hash_event(sim, SIM_FILE, neap_sim_host_find(sim, name), fault);
  for (struct disk_store *disk = sim->stores; disk; disk = disk->next) {
    if (strcmp(disk->member, name)) continue;
    if (fault == NEAP_DISK_WIPE) wipe(disk);
    if (disk->handle) disk->handle->fault = fault;
  }
}

void neap_sim_free_stores(struct sim *sim)
{
  for (struct disk_store *disk; (disk = sim->stores); free(disk)) {
    sim->stores = disk->next;
    wipe(disk);
    free(disk->entries);
  }
}
