/* Stores (core/store.h) on a real disk. database.c has the file.
 *
 * A write is only appended to a queue. The store's thread commits all the batches that have ended
 * in one transaction, and then wakes the event loop, which removes them from the queue.
 *
 * A read combines the database with the queue, which takes precedence, so it does not matter how
 * much of the queue the thread has committed. Reads first index the queue: the latest write of each
 * key is in an ordered map, and the removed ranges are in a plain list.
 *
 * The event loop waits for the disk only to open, to close, and to read what is not cached. */

#include "base/alloc.h"
#include "base/logger.h"
#include "core/byte_map.h"
#include "real/database.h"
#include "real/private.h"
#include "real/store_path.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <sys/eventfd.h>
#include <unistd.h>

enum write_kind { PUT, REMOVE_KEY, REMOVE_RANGE, END_OF_BATCH };

struct write {
  struct write *next; /* In the queue. */
  enum write_kind kind;
  struct neap_slice key, value; /* Follow the struct. For a removal, they are the bounds. */
  struct neap_link range_link;
};

struct real_store {
  struct neap_store store;
  struct real *real; /* NULL once the store has been shut down. */
  struct neap_link link;
  struct database *db;
  pthread_t thread;
  int wake_fd;
  uv_poll_t *poll; /* Freed when libuv has closed it. */
  uint64_t synced;

  struct write *oldest, *newest; /* The queue. Owned. */
  struct write *batch;           /* The first write of the current batch, or NULL. */
  struct write *unindexed;       /* The first write that no read has seen, or NULL. */
  struct neap_byte_map index;    /* Its values are pointers to writes. */
  struct neap_link ranges;
  /* Owned. The last two results from the database, because a result can be an argument. */
  void *results[2];

  pthread_mutex_t mutex; /* Protects the rest. */
  pthread_cond_t changed;
  struct write *first_ready, *last_ready; /* The batches that the thread has yet to take. */
  uint64_t durable;
  bool is_closing;
  struct neap_error failure; /* Empty unless a commit has failed. */
};

/* ---- The thread ---- */

/* Commits the batches from `w` to `last`. Returns their number, or 0 with `err` set. */
static uint64_t commit(
  struct database *db, const struct write *w, const struct write *last, struct neap_error *err)
{
  uint64_t batches = 1, writes = 0;
  for (; w != last; w = w->next) {
    if (w->kind == PUT)
      neap_database_put(db, w->key, w->value);
    else if (w->kind != END_OF_BATCH)
      neap_database_remove(db, w->key, w->value);
    if (w->kind == END_OF_BATCH)
      batches++;
    else
      writes++;
  }
  if (writes && neap_database_commit(db, err)) return 0;
  return neap_database_check_paths(db, err) ? 0 : batches;
}

static void *run_thread(void *context)
{
  struct real_store *s = context;
  struct neap_error err = {""};
  while (!err.text[0]) {
    pthread_mutex_lock(&s->mutex);
    while (!s->first_ready && !s->is_closing) pthread_cond_wait(&s->changed, &s->mutex);
    const struct write *first = s->first_ready, *last = s->last_ready;
    s->first_ready = NULL;
    pthread_mutex_unlock(&s->mutex);
    if (!first) break;
    uint64_t batches = commit(s->db, first, last, &err);
    pthread_mutex_lock(&s->mutex);
    s->durable += batches;
    if (!batches) s->failure = err;
    pthread_mutex_unlock(&s->mutex);
    eventfd_write(s->wake_fd, 1);
  }
  return NULL;
}

/* ---- The index of the queue ---- */

/* Returns the indexed write that neap_byte_map_seek() finds, or NULL. */
static const struct write *find(struct real_store *s, struct neap_slice key, bool before)
{
  const struct neap_byte_entry *entry = neap_byte_map_seek(&s->index, key.at, key.len, before);
  const struct write *w = NULL;
  if (entry) memcpy(&w, entry->bytes + entry->key_len, sizeof w);
  return w;
}

static bool range_contains(const struct write *range, struct neap_slice key)
{
  return neap_store_compare(key, range->key) >= 0 &&
         (!range->value.len || neap_store_compare(key, range->value) < 0);
}

static void add_to_index(struct real_store *s, struct write *w)
{
  if (w->kind != REMOVE_RANGE) {
    neap_byte_map_set(&s->index, w->key.at, w->key.len, &w, sizeof w);
    return;
  }
  for (const struct write *old; (old = find(s, w->key, false)) && range_contains(w, old->key);)
    neap_byte_map_set(&s->index, old->key.at, old->key.len, NULL, 0);
  neap_link_insert_before(&s->ranges, &w->range_link);
}

/* Frees the oldest write, and returns its kind. */
static enum write_kind drop_oldest(struct real_store *s)
{
  struct write *w = s->oldest;
  enum write_kind kind = w->kind;
  if (w == s->unindexed) {
    s->unindexed = w->next;
  } else if (kind == REMOVE_RANGE) {
    neap_link_remove(&w->range_link);
  } else if (kind != END_OF_BATCH && find(s, w->key, false) == w) {
    neap_byte_map_set(&s->index, w->key.at, w->key.len, NULL, 0);
  }
  s->oldest = w->next;
  free(w);
  return kind;
}

/* Fails the store in a forked child, which lacks the thread and must not use the connection. */
static bool fail_if_inherited(struct real_store *s)
{
  if (!neap_database_is_inherited(s->db)) return false;
  neap_store_fail(&s->store, NEAP_CLOSED, "it belongs to the parent process; open it after fork");
  return true;
}

/* ---- Reading ---- */

/* Seeks in the database, outside the removed ranges. The caller frees the key of the result, which
 * is NULL if there is none. */
static struct neap_store_entry seek_row(struct real_store *s, struct neap_slice key, bool before)
{
  struct neap_store_entry row;
  struct neap_error err;
  int found;
  err.text[0] = '\0';
  while ((found = neap_database_seek(s->db, key, before, &row, &err)) > 0) {
    const struct write *range = NULL;
    for (struct neap_link *l = s->ranges.next; l != &s->ranges && !range; l = l->next)
      if (range_contains(NEAP_CONTAINER_OF(l, struct write, range_link), row.key))
        range = NEAP_CONTAINER_OF(l, struct write, range_link);
    if (!range) return row;
    free((void *)row.key.at);
    key = before ? range->key : range->value;
    if (!key.len) break;
  }
  if (found < 0) neap_store_fail(&s->store, found, err.text);
  return (struct neap_store_entry){0};
}

/* Like seek_row(), in the index. */
static const struct write *seek_write(struct real_store *s, struct neap_slice key, bool before)
{
  uint8_t end[NEAP_STORE_KEY_MAX + 1];
  if (before && !key.len) key = (struct neap_slice){memset(end, 0xff, sizeof end), sizeof end};
  return find(s, key, before);
}

static bool store_seek(
  struct neap_store *store, struct neap_slice key, bool before, struct neap_store_entry *entry)
{
  struct real_store *s = (struct real_store *)store;
  if (fail_if_inherited(s)) return false;
  for (; s->unindexed; s->unindexed = s->unindexed->next)
    if (s->unindexed->kind != END_OF_BATCH) add_to_index(s, s->unindexed);
  const struct write *w = seek_write(s, key, before);
  bool is_exact = w && w->kind == PUT && !neap_store_compare(w->key, key);
  struct neap_store_entry row = is_exact ? (struct neap_store_entry){0} : seek_row(s, key, before);
  for (; w && !store->code; w = seek_write(s, key, before)) {
    int order = row.key.at ? neap_store_compare(w->key, row.key) : 0;
    if (before ? order < 0 : order > 0) break;
    if (w->kind == PUT) {
      free((void *)row.key.at);
      *entry = (struct neap_store_entry){w->key, w->value};
      return true;
    }
    key = before ? w->key : w->value;
    if (order || !row.key.at) continue;
    free((void *)row.key.at);
    row = seek_row(s, key, before);
  }
  if (!row.key.at) return false;
  free(s->results[1]);
  s->results[1] = s->results[0];
  s->results[0] = (void *)row.key.at;
  *entry = row;
  return true;
}

/* ---- Writing ---- */

static struct neap_slice copy_to(uint8_t *at, struct neap_slice bytes)
{
  if (bytes.len) memcpy(at, bytes.at, bytes.len);
  return (struct neap_slice){at, bytes.len};
}

static void append(
  struct real_store *s, enum write_kind kind, struct neap_slice key, struct neap_slice value)
{
  struct write *w = neap_malloc(sizeof *w + key.len + value.len);
  uint8_t *bytes = (uint8_t *)(w + 1);
  w->next = NULL;
  w->kind = kind;
  w->key = copy_to(bytes, key);
  w->value = copy_to(bytes + key.len, value);
  if (s->oldest)
    s->newest->next = w;
  else
    s->oldest = w;
  s->newest = w;
  if (!s->batch) s->batch = w;
  if (!s->unindexed) s->unindexed = w;
}

static void store_put(struct neap_store *store, struct neap_slice key, struct neap_slice value)
{
  append((struct real_store *)store, PUT, key, value);
}

static void store_remove_range(
  struct neap_store *store, struct neap_slice from, struct neap_slice to)
{
  bool is_one_key = from.len && from.len <= NEAP_STORE_KEY_MAX && to.len == from.len + 1 &&
                    !to.at[from.len] && !memcmp(from.at, to.at, from.len);
  append((struct real_store *)store, is_one_key ? REMOVE_KEY : REMOVE_RANGE, from, to);
}

static void store_sync(struct neap_store *store)
{
  struct real_store *s = (struct real_store *)store;
  if (fail_if_inherited(s)) return;
  append(s, END_OF_BATCH, (struct neap_slice){0}, (struct neap_slice){0});
  pthread_mutex_lock(&s->mutex);
  if (!s->first_ready) s->first_ready = s->batch;
  s->last_ready = s->newest;
  pthread_mutex_unlock(&s->mutex);
  pthread_cond_signal(&s->changed);
  s->batch = NULL;
}

static uint64_t store_synced(struct neap_store *store)
{
  return ((struct real_store *)store)->synced;
}

static void on_committed(uv_poll_t *poll, int status, int events)
{
  struct real_store *s = poll->data;
  eventfd_read(s->wake_fd, &(eventfd_t){0});
  if (s->store.code) return;
  s->real->world.now = neap_real_clock(); /* The loop may have slept. */
  s->real->watcher_called = true;         /* An application checks its stores after the step. */
  pthread_mutex_lock(&s->mutex);
  uint64_t durable = s->durable;
  if (s->failure.text[0]) neap_store_fail(&s->store, NEAP_SYSTEM, s->failure.text);
  pthread_mutex_unlock(&s->mutex);
  while (s->synced < durable) {
    if (drop_oldest(s) == END_OF_BATCH) s->synced++;
  }
  if (s->store.done.layer) neap_timer_start(s->store.done.layer, &s->store.done, 0);
}

bool neap_real_is_syncing(const struct real *real)
{
  neap_list_each (const struct real_store, s, &real->stores)
    if (!s->store.code && s->synced < s->store.batches) return true;
  return false;
}

/* ---- Opening and closing ---- */

static void on_poll_closed(uv_handle_t *handle)
{
  struct real *real = handle->data;
  real->closing--;
  free(handle);
}

/* Waits for the batches that have ended, and releases all but the memory of `s` itself. */
static void shut_down(struct real_store *s, bool has_thread)
{
  pthread_mutex_lock(&s->mutex);
  s->is_closing = true;
  pthread_mutex_unlock(&s->mutex);
  pthread_cond_signal(&s->changed);
  if (has_thread) pthread_join(s->thread, NULL);
  if (s->poll) {
    s->poll->data = s->real;
    s->real->closing++;
    uv_close((uv_handle_t *)s->poll, on_poll_closed);
  }
  if (s->wake_fd >= 0) close(s->wake_fd);
  neap_database_close(s->db);
  while (s->oldest) drop_oldest(s);
  free(s->results[0]);
  free(s->results[1]);
  neap_link_remove(&s->link);
  s->real = NULL;
}

static void store_close(struct neap_store *store)
{
  struct real_store *s = (struct real_store *)store;
  if (s->real && neap_database_is_inherited(s->db)) return;
  if (s->real) shut_down(s, true);
  free(s);
}

void neap_real_close_stores(struct real *real)
{
  while (!neap_list_empty(&real->stores)) {
    struct real_store *s = NEAP_CONTAINER_OF(real->stores.next, struct real_store, link);
    neap_store_fail(&s->store, NEAP_CLOSED, "its event loop has been freed");
    shut_down(s, true);
  }
}

static const struct neap_store_class store_class = {
  store_put, store_remove_range, store_seek, store_sync, store_synced, store_close};

/* Returns 0 or an errno value. */
static int start_thread(struct real_store *s)
{
  if ((s->wake_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)) < 0) return errno;
  uv_poll_t *poll = neap_malloc(sizeof *poll);
  int error = -uv_poll_init(&s->real->loop, poll, s->wake_fd);
  if (error) {
    free(poll);
    return error;
  }
  s->poll = poll;
  poll->data = s;
  uv_poll_start(poll, UV_READABLE, on_committed);
  return neap_real_thread_start(&s->thread, run_thread, s);
}

static void log_new_store(struct neap_world *world, const char *directory, const char *name)
{
  char absolute[PATH_MAX], text[PATH_MAX + NEAP_STORE_NAME_MAX + 64];
  if (realpath(directory, absolute)) directory = absolute;
  snprintf(text, sizeof text, "created the empty store '%s' in '%s'", name, directory);
  neap_logger_write(world->logger, &(struct neap_record){NEAP_LEVEL_INFO, "new_store", text,
                                     .fields = {{"store", name}, {"directory", directory}}});
}

int neap_real_store_open(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err)
{
  char *directory;
  bool is_default;
  int code =
    neap_store_path_choose((struct real *)world, member, spec, &directory, &is_default, err);
  if (code) return code;
  struct database *db;
  bool is_new = !neap_store_path_has_store(directory, spec->name);
  code = neap_database_open(directory, spec->name, spec->is_read_only, &db, err);
  if (!code && is_new) log_new_store(world, directory, spec->name);
  free(directory);
  if (code) return code;
  struct real_store *s = neap_malloc(sizeof *s);
  *s = (struct real_store){
    .store = {.class = &store_class, .poll_at = UINT64_MAX, .is_in_default_directory = is_default},
    .real = (struct real *)world,
    .db = db,
    .mutex = PTHREAD_MUTEX_INITIALIZER,
    .changed = PTHREAD_COND_INITIALIZER};
  neap_link_init(&s->ranges);
  neap_link_insert_before(&s->real->stores, &s->link);
  int error = start_thread(s);
  if (error) {
    shut_down(s, false);
    free(s);
    return neap_real_error(err, error, "cannot start its thread");
  }
  *store = &s->store;
  return 0;
}
