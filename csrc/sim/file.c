/* The simulated file system: a list of paths that all hosts share, whatever the state of the links.
 * An operation takes effect when it starts, and reports its result after FILE_DELAY. */

#include "sim/net.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#define FILE_DELAY NEAP_MS(1)

int neap_sim_write_file(struct neap_world *world, const char *path, struct neap_slice content)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_file **link = &sim->files, *file;
  if (strlen(path) >= NEAP_FILE_NAME_SIZE) return ENAMETOOLONG;
  neap_sim_hash_event(sim, SIM_FILE, NULL, neap_sim_checksum(content.at, content.len));
  while (*link && strcmp((*link)->name, path)) link = &(*link)->next;
  if ((file = *link)) *link = file->next;
  free(file);
  if (!content.at) return 0;
  file = neap_file_new(path, content.len);
  memcpy(file->bytes, content.at, content.len);
  file->modified_at = (int64_t)(world->now / NEAP_S(1));
  file->next = sim->files;
  sim->files = file;
  return 0;
}

const struct neap_file *neap_sim_files(const struct neap_world *world)
{
  return neap_sim_of(world)->files;
}

/* Returns the name of `file` within the request's directory, or NULL if it does not match. */
static const char *match(const struct neap_file *file, const struct neap_file_request *request)
{
  size_t prefix = strlen(request->directory), suffix = strlen(request->name);
  if (strncmp(file->name, request->directory, prefix) || file->name[prefix] != '/') return NULL;
  const char *name = file->name + prefix + 1;
  if (strchr(name, '/') || strlen(name) < suffix) return NULL;
  return strcmp(name + strlen(name) - suffix, request->name) ? NULL : name;
}

static void read_all(const struct sim *sim, struct neap_file_request *request)
{
  struct neap_file **tail = &request->files;
  uint32_t count = 0, bytes = 0;
  for (const struct neap_file *file = sim->files; file; file = file->next) {
    const char *name = match(file, request);
    if (!name) continue;
    bool is_too_big = file->len > NEAP_FILE_MAX_BYTES;
    struct neap_file *copy = *tail = neap_file_new(name, is_too_big ? 0 : file->len);
    memcpy(copy->bytes, file->bytes, copy->len);
    copy->modified_at = file->modified_at;
    copy->error = is_too_big ? EFBIG : 0;
    tail = &copy->next;
    if (++count == NEAP_FILES_MAX || (bytes += copy->len) >= NEAP_FILES_MAX_BYTES) return;
  }
}

void neap_sim_file_start(struct neap_file_request *request)
{
  struct neap_world *world = neap_world_of(request->done.layer);
  char path[NEAP_FILE_NAME_SIZE + 1]; /* A truncated path is still too long. */
  snprintf(path, sizeof path, "%s/%s", request->directory, request->name);
  request->error = 0;
  if (request->op == NEAP_FILE_READ_ALL)
    read_all(neap_sim_of(world), request);
  else
    request->error = neap_sim_write_file(
      world, path, request->op == NEAP_FILE_WRITE ? request->content : (struct neap_slice){0});
  neap_timer_start(request->done.layer, &request->done, FILE_DELAY);
}

void neap_sim_file_cancel(struct neap_file_request *request)
{
  neap_timer_stop(&request->done);
  neap_files_free(request->files);
  request->files = NULL;
}
