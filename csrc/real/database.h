/* The file of a store: an SQLite database. Every function here can block. store.c uses it. */

#ifndef NEAP_REAL_DATABASE_H
#define NEAP_REAL_DATABASE_H

#include "core/store.h"

struct database;

/* Opens or creates the store `name` in `directory`, locks it and verifies all its entries. Returns
 * 0, or NEAP_REFUSED or NEAP_SYSTEM with `err` set. With `is_read_only`, it changes no file, and
 * accepts a backup. */
int neap_database_open(const char *directory, const char *name, bool is_read_only,
  struct database **db, struct neap_error *err);
void neap_database_close(struct database *db);

/* Tests whether this process got `db` through fork(). It must then neither use nor close it. */
bool neap_database_is_inherited(const struct database *db);

/* Like `seek` of struct neap_store_class, for the committed entries. Returns 1, 0 if there is no
 * such entry, or NEAP_SYSTEM with `err` set. The caller frees entry->key.at, which includes the
 * value. Another thread may write meanwhile. */
int neap_database_seek(struct database *db, struct neap_slice key, bool before,
  struct neap_store_entry *entry, struct neap_error *err);

/* Add a write to the current transaction. The commit reports any failure. */
void neap_database_put(struct database *db, struct neap_slice key, struct neap_slice value);
void neap_database_remove(struct database *db, struct neap_slice from, struct neap_slice to);

/* Makes the writes durable, with one sync. Returns 0, or NEAP_SYSTEM with `err` set. */
int neap_database_commit(struct database *db, struct neap_error *err);

/* Returns 0 if the paths of the store still name its open files, or else NEAP_SYSTEM with `err`
 * set. Call it after a commit, and before reporting that anything is durable. */
int neap_database_check_paths(struct database *db, struct neap_error *err);

#endif
