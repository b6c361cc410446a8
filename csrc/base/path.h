/* Paths of files. */

#ifndef NEAP_BASE_PATH_H
#define NEAP_BASE_PATH_H

/* Returns a path to the file that `path` names from `directory`. Symbolic links are not resolved.
 * The result is a copy of `path` if that is absolute or empty, or if `directory` is NULL. The
 * caller releases it with free(). */
char *neap_path_resolve(const char *directory, const char *path);

#endif
