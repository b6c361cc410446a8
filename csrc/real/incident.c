/* Saves incident files (lua/neap/debug/timeline/incident.lua), each as a job (job.c).
 *
 * A file gets its name only when it is complete. An incident often precedes the end of the process,
 * so freeing the world and exit() each wait a while for the files that are being saved. */

#include "base/alloc.h"
#include "real/private.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <poll.h>
#include <semaphore.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#define NAME_PATTERN "[0-9]*T[0-9]*.[0-9]*Z-*.incident"
enum { DATE_LENGTH = 8 };       /* The digits with which a name starts. */
enum { MAX_FILES = 100 };       /* In the directory, which the members of a host may share. */
enum { EXIT_WAIT_SECONDS = 5 }; /* A disk that hangs must not keep the process alive. */

struct incident {
  struct real_job job;
  struct real *real;
  char member[NEAP_NAME_MAX], group[NEAP_FILE_NAME_SIZE];
  char directory[PATH_MAX], name[NEAP_FILE_NAME_SIZE];
  int error;
  size_t len;
  char bytes[];
};

static atomic_uint unsaved; /* In all worlds of this process. */
static sem_t saved;         /* Posted after each decrease of `unsaved`. */

static void forget_parent(void)
{
  unsaved = 0;
}

[[gnu::constructor]] static void init_counts(void)
{
  sem_init(&saved, 0, 0);
  pthread_atfork(nullptr, nullptr, forget_parent);
}

static int is_incident(const struct dirent *entry)
{
  return !fnmatch(NAME_PATTERN, entry->d_name, 0);
}

/* Keeps the newest files. Those with a date after today's come from a wrong clock, and go first. */
static void remove_old_files(const struct incident *file, int dir)
{
  struct dirent **entries = nullptr;
  int count = scandir(file->directory, &entries, is_incident, alphasort), earlier = count;
  while (earlier > 0 && strncmp(entries[earlier - 1]->d_name, file->name, DATE_LENGTH) > 0)
    earlier--;
  for (int i = 0; i < count - MAX_FILES; i++)
    unlinkat(dir, entries[(earlier + i) % count]->d_name, 0);
  for (int i = 0; i < count; i++) free(entries[i]);
  free(entries);
}

static void save(struct real_job *job)
{
  struct incident *file = (struct incident *)job;
  neap_real_make_directories(file->directory, S_IRWXU); /* It may have been cleaned away. */
  int dir = open(file->directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  struct neap_slice content = {(const uint8_t *)file->bytes, (uint32_t)file->len};
  file->error = dir < 0 ? errno : neap_real_write_file(dir, file->name, content, S_IRUSR | S_IWUSR);
  if (!file->error) remove_old_files(file, dir);
  if (dir >= 0) close(dir);
  unsaved--;
  sem_post(&saved);
}

static void log_result(struct real_job *job)
{
  struct incident *file = (struct incident *)job;
  char text[PATH_MAX + 2 * NEAP_FILE_NAME_SIZE];
  if (file->error)
    snprintf(text, sizeof text, "cannot write an incident file: %s/%s: %s", file->directory,
      file->name, strerror(file->error));
  else
    snprintf(text, sizeof text, "wrote %s/%s", file->directory, file->name);
  neap_logger_write(file->real->world.logger,
    &(struct neap_record){file->error ? NEAP_LEVEL_ERROR : NEAP_LEVEL_INFO, "incident", text,
      .member = file->member, .group = file->group});
  file->real->unsaved_incidents--;
}

[[gnu::destructor]] static void wait_at_exit(void)
{
  struct timespec deadline = {.tv_sec = time(nullptr) + EXIT_WAIT_SECONDS};
  while (unsaved)
    if (sem_timedwait(&saved, &deadline) && errno != EINTR) return;
}

void neap_real_close_incidents(struct real *real)
{
  struct pollfd events = {.fd = uv_backend_fd(&real->loop), .events = POLLIN};
  uint64_t deadline = neap_real_clock() + NEAP_S(EXIT_WAIT_SECONDS);
  while (real->unsaved_incidents) {
    uv_run(&real->loop, UV_RUN_NOWAIT);
    uint64_t now = neap_real_clock();
    if (!real->unsaved_incidents || now >= deadline) break;
    poll(&events, 1, (int)((deadline - now) / NEAP_MS(1)) + 1);
  }
  neap_list_each (struct real_job, job, &real->jobs)
    if (job->done == log_result) job->done = nullptr;
}

void neap_real_save_incident(struct neap_world *world, const char *member, const char *group,
  const char *directory, const char *name, const char *bytes, size_t len)
{
  struct incident *file = neap_malloc(sizeof *file + len);
  *file = (struct incident){{.run = save, .done = log_result}, (struct real *)world, .len = len};
  snprintf(file->member, sizeof file->member, "%s", member);
  snprintf(file->group, sizeof file->group, "%s", group);
  snprintf(file->directory, sizeof file->directory, "%s", directory);
  snprintf(file->name, sizeof file->name, "%s", name);
  memcpy(file->bytes, bytes, len);
  unsaved++;
  file->real->unsaved_incidents++;
  int error = neap_real_job_start(file->real, &file->job);
  if (!error) return;
  unsaved--;
  file->error = error;
  log_result(&file->job);
  free(file);
}
