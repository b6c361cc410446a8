/* Paths of files; see path.h. */

#include "base/path.h"

#include "base/alloc.h"

#include <stdio.h>
#include <string.h>

char *neap_path_resolve(const char *directory, const char *path)
{
  if (!directory || !*path || *path == '/') return neap_strdup(path);
  size_t size = strlen(directory) + strlen(path) + sizeof "/";
  char *resolved = neap_malloc(size);
  snprintf(resolved, size, "%s/%s", directory[1] ? directory : "", path);
  return resolved;
}
