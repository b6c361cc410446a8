/* File operations, which run as jobs (job.c) because a network file system can block.
 *
 * A job owns copies of its arguments, so it can outlive its request. The jobs of a world run one at
 * a time, in order. The worker thread touches nothing but its job. */

#include "base/alloc.h"
#include "real/private.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

struct job {
  struct real_job work;
  struct neap_link link; /* Node in real->file_jobs. */
  struct real *real;
  struct neap_file_request *request; /* Borrowed; NULL once it is cancelled. */
  enum neap_file_op op;
  char *directory;            /* Owned. */
  struct neap_file *argument; /* Owned; the name and the content. */
  struct neap_file *files;    /* Owned. */
  int error;
};

/* ---- The worker thread. Functions return 0 or an errno value. ---- */

struct entry {
  struct timespec modified;
  char name[NEAP_FILE_NAME_SIZE];
};

static bool is_newer(const struct timespec *a, const struct timespec *b)
{
  return a->tv_sec != b->tv_sec ? a->tv_sec > b->tv_sec : a->tv_nsec > b->tv_nsec;
}

/* Stores the NEAP_FILES_MAX newest regular files that end in `suffix`, newest first, in `entries`,
 * which has space for one more. Returns their number. */
static uint32_t list_newest(DIR *dir, const char *suffix, struct entry *entries)
{
  uint32_t count = 0;
  struct stat status;
  for (const struct dirent *found; (found = readdir(dir));) {
    size_t len = strlen(found->d_name);
    if (len < strlen(suffix) || strcmp(found->d_name + len - strlen(suffix), suffix)) continue;
    if (fstatat(dirfd(dir), found->d_name, &status, 0) || !S_ISREG(status.st_mode)) continue;
    uint32_t at = count;
    for (; at && is_newer(&status.st_mtim, &entries[at - 1].modified); at--)
      entries[at] = entries[at - 1];
    entries[at].modified = status.st_mtim;
    snprintf(entries[at].name, sizeof entries->name, "%s", found->d_name);
    count += count < NEAP_FILES_MAX;
  }
  return count;
}

/* Returns the file, which may have an error. `buffer` has NEAP_FILE_MAX_BYTES + 1 bytes. */
static struct neap_file *read_file(int dir, const char *name, char *buffer)
{
  int fd = openat(dir, name, O_RDONLY | O_CLOEXEC | O_NONBLOCK), error = fd < 0 ? errno : 0;
  uint32_t len = 0;
  for (ssize_t count; !error && (count = read(fd, buffer + len, NEAP_FILE_MAX_BYTES + 1 - len));) {
    if (count < 0)
      error = errno;
    else if ((len += (uint32_t)count) > NEAP_FILE_MAX_BYTES)
      error = EFBIG;
  }
  if (fd >= 0) close(fd);
  struct neap_file *file = neap_file_new(name, error ? 0 : len);
  memcpy(file->bytes, buffer, file->len);
  file->error = error;
  return file;
}

static int read_all(struct job *job)
{
  DIR *dir = opendir(job->directory);
  if (!dir) return errno == ENOENT ? 0 : errno;
  struct entry *entries = neap_malloc((NEAP_FILES_MAX + 1) * sizeof *entries);
  char *buffer = neap_malloc(NEAP_FILE_MAX_BYTES + 1);
  struct neap_file **tail = &job->files;
  uint32_t count = list_newest(dir, job->argument->name, entries), bytes = 0;
  for (uint32_t i = 0; i < count && bytes < NEAP_FILES_MAX_BYTES; i++) {
    struct neap_file *file = read_file(dirfd(dir), entries[i].name, buffer);
    if (file->error == ENOENT || file->error == ESTALE) { /* Its owner has just removed it. */
      free(file);
      continue;
    }
    file->modified_at = entries[i].modified.tv_sec;
    bytes += file->len;
    *tail = file;
    tail = &file->next;
  }
  free(buffer);
  free(entries);
  closedir(dir);
  return 0;
}

int neap_real_make_directories(char *path, mode_t mode)
{
  for (char *slash = path; (slash = strchr(slash + 1, '/'));) {
    *slash = '\0';
    int error = mkdir(path, mode) ? errno : 0;
    *slash = '/';
    if (error && error != EEXIST) return error;
  }
  return mkdir(path, mode) && errno != EEXIST ? errno : 0;
}

int neap_real_write_file(int dir, const char *name, struct neap_slice content, mode_t mode)
{
  char temporary[NEAP_FILE_NAME_SIZE + sizeof ".tmp"];
  snprintf(temporary, sizeof temporary, "%s.tmp", name);
  /* An existing entry is never opened: it could be a link, or a FIFO that blocks for ever. */
  unlinkat(dir, temporary, 0);
  int fd = openat(dir, temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode);
  if (fd < 0) return errno;
  int error = 0;
  for (uint32_t at = 0; !error && at < content.len;) {
    ssize_t count = write(fd, content.at + at, content.len - at);
    if (count < 0)
      error = errno;
    else
      at += (uint32_t)count;
  }
  if (close(fd) && !error) error = errno;
  if (!error && renameat(dir, temporary, dir, name)) error = errno;
  if (error) unlinkat(dir, temporary, 0);
  return error;
}

static int change_file(struct job *job)
{
  bool is_write = job->op == NEAP_FILE_WRITE;
  int error =
    is_write && access(job->directory, F_OK) ? neap_real_make_directories(job->directory, 0777) : 0;
  if (error) return error;
  struct neap_slice content = {(const uint8_t *)job->argument->bytes, job->argument->len};
  int dir = open(job->directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (dir < 0)
    error = errno;
  else if (is_write)
    error = neap_real_write_file(dir, job->argument->name, content, 0666);
  else if (unlinkat(dir, job->argument->name, 0))
    error = errno;
  if (dir >= 0) close(dir);
  return !is_write && error == ENOENT ? 0 : error;
}

static void run_job(struct real_job *work)
{
  struct job *job = (struct job *)work;
  job->error = job->op == NEAP_FILE_READ_ALL ? read_all(job) : change_file(job);
}

/* ---- The event loop's thread ---- */

/* Hands the results to the request, and releases all but the memory of `job` itself. */
static void finish_job(struct job *job)
{
  struct neap_file_request *request = job->request;
  if (request) {
    request->pending = NULL;
    request->error = job->error;
    request->files = job->files;
    neap_timer_start(request->done.layer, &request->done, 0);
  } else {
    neap_files_free(job->files);
  }
  neap_link_remove(&job->link);
  free(job->directory);
  free(job->argument);
}

/* Starts the first job of the queue, if any. A job that gets no thread fails. */
static void submit_first(struct real *real)
{
  while (!neap_list_empty(&real->file_jobs)) {
    struct job *job = NEAP_CONTAINER_OF(real->file_jobs.next, struct job, link);
    int error = neap_real_job_start(real, &job->work);
    if (!error) return;
    job->error = error;
    finish_job(job);
    free(job);
  }
}

static void on_job_done(struct real_job *work)
{
  struct job *job = (struct job *)work;
  finish_job(job);
  submit_first(job->real);
}

void neap_real_file_start(struct neap_file_request *request)
{
  struct real *real = (struct real *)neap_world_of(request->done.layer);
  struct job *job = neap_malloc(sizeof *job);
  NEAP_ASSERT(!request->pending && !request->files);
  *job = (struct job){.work = {.run = run_job, .done = on_job_done},
    .real = real,
    .request = request,
    .op = request->op,
    .directory = neap_strdup(request->directory),
    .argument = neap_file_new(request->name, request->content.len)};
  if (request->content.len) memcpy(job->argument->bytes, request->content.at, request->content.len);
  request->pending = job;
  bool is_idle = neap_list_empty(&real->file_jobs);
  neap_link_insert_before(&real->file_jobs, &job->link);
  if (is_idle) submit_first(real);
}

void neap_real_file_cancel(struct neap_file_request *request)
{
  struct job *job = request->pending;
  if (job) job->request = NULL;
  request->pending = NULL;
  neap_timer_stop(&request->done);
  neap_files_free(request->files);
  request->files = NULL;
}
