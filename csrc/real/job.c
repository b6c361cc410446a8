/* Jobs: calls that can block, each on a thread of its own, so that none waits for another.
 *
 * libuv's thread pool does not fit. It belongs to the process, a few hung calls fill it, and it is
 * joined at exit, which crashes a forked child.
 *
 * The thread touches nothing but its job and the notifier. A world that is freed leaves its running
 * jobs to their threads. The library is linked with `-z nodelete`, so their code stays loaded. */

#include "base/alloc.h"
#include "real/private.h"

#include <errno.h>
#include <signal.h>
#include <sys/eventfd.h>
#include <unistd.h>

/* Wakes the event loop. The world and each thread hold a reference. */
struct notifier {
  atomic_uint refs;
  int fd;
};

static void notifier_unref(struct notifier *notifier)
{
  if (--notifier->refs) return;
  close(notifier->fd);
  free(notifier);
}

static void *run_thread(void *context)
{
  struct real_job *job = context;
  struct notifier *notifier = job->notifier;
  job->run(job);
  if (atomic_exchange(&job->is_released, true))
    free(job);
  else
    eventfd_write(notifier->fd, 1);
  notifier_unref(notifier);
  return NULL;
}

static void on_notified(uv_poll_t *poll, int status, int events)
{
  struct real *real = poll->data;
  eventfd_read(real->notifier->fd, &(eventfd_t){0});
  real->world.now = neap_real_clock(); /* The loop may have slept, and callbacks start timers. */
  for (struct neap_link *l = real->jobs.next, *next; l != &real->jobs; l = next) {
    struct real_job *job = NEAP_CONTAINER_OF(l, struct real_job, link);
    next = l->next;
    if (!job->is_released) continue;
    neap_link_remove(l);
    pthread_join(job->thread, NULL);
    if (job->done) job->done(job);
    free(job);
  }
}

static int open_notifier(struct real *real)
{
  int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
  if (fd < 0) return errno;
  int error = -uv_poll_init(&real->loop, &real->notifier_poll, fd);
  if (error) {
    close(fd);
    return error;
  }
  real->notifier = neap_malloc(sizeof *real->notifier);
  *real->notifier = (struct notifier){1, fd};
  real->notifier_poll.data = real;
  uv_poll_start(&real->notifier_poll, UV_READABLE, on_notified);
  return 0;
}

int neap_real_thread_start(pthread_t *thread, void *(*run)(void *context), void *context)
{
  sigset_t all, previous;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &previous);
  int error = pthread_create(thread, NULL, run, context);
  pthread_sigmask(SIG_SETMASK, &previous, NULL);
  return error;
}

int neap_real_job_start(struct real *real, struct real_job *job)
{
  int error = real->notifier ? 0 : open_notifier(real);
  if (error) return error;
  job->notifier = real->notifier;
  real->notifier->refs++;
  error = neap_real_thread_start(&job->thread, run_thread, job);
  if (error)
    real->notifier->refs--;
  else
    neap_link_insert_before(&real->jobs, &job->link);
  return error;
}

static void on_closed(uv_handle_t *handle)
{
  struct real *real = handle->data;
  real->closing--;
  notifier_unref(real->notifier);
}

void neap_real_close_jobs(struct real *real)
{
  while (!neap_list_empty(&real->jobs)) {
    struct real_job *job = NEAP_CONTAINER_OF(real->jobs.next, struct real_job, link);
    NEAP_ASSERT(!job->done);
    neap_link_remove(&job->link);
    pthread_detach(job->thread);
    if (atomic_exchange(&job->is_released, true)) free(job);
  }
  if (!real->notifier) return;
  real->closing++;
  uv_close((uv_handle_t *)&real->notifier_poll, on_closed);
}
