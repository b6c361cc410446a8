/* Chooses the directory of a store, and refuses one that a mistake would make start empty. */

#ifndef NEAP_REAL_STORE_PATH_H
#define NEAP_REAL_STORE_PATH_H

#include "core/store.h"

struct real;

/* Finds the directory of a store of `member`: that of `spec`, or NEAP_DATA_DIR, or one named after
 * the member, which is the default. Returns 0 and a path that the caller frees, or NEAP_REFUSED
 * with `err` set. It can block. */
int neap_store_path_choose(struct real *real, const char *member,
  const struct neap_store_spec *spec, char **directory, bool *is_default, struct neap_error *err);

/* Tests whether the store `name` exists in `directory`. */
bool neap_store_path_has_store(const char *directory, const char *name);

#endif
