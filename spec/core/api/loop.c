/* The event loop, wakeups, and the end of an instance. */

#include "harness.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

static struct spy ann, bob;

CASE(steps_until_the_timeout_or_an_event)
{
  double began = now();
  EQUAL(neap_step(neap, 50), 0);
  CHECK(now() - began >= 0.05);
  start(&ann, "ann", "lan");
  EQUAL(neap_step(neap, NEAP_NO_TIMEOUT), 1);
  EQUAL(ann.calls[ON_VIEW], 1);
}

static atomic_uint yields;

/* Replaces libc's function, also in libneap, whose loop calls it in each pass of a spin. */
int sched_yield(void)
{
  yields++;
  return (int)syscall(SYS_sched_yield);
}

CASE(stops_spinning_while_packets_are_far_apart)
{
  enum { COUNT = 200 };
  join_pair(&ann, &bob, "lan");
  unsigned before = yields;
  for (unsigned i = 1; i <= COUNT; i++) {
    EQUAL(send_text(&ann, "x", NEAP_SEND_UNRELIABLE), 0); /* Acks would follow closely. */
    RUN_UNTIL(bob.calls[ON_MESSAGE] == i);
    for (double began = now(); now() - began < 0.001;) neap_step(neap, 1);
  }
  CHECK(yields - before < 2 * COUNT);
}

static void take_6_ms(struct spy *spy, enum callback callback)
{
  (void)spy;
  for (double began = now(); callback == ON_MESSAGE && now() - began < 0.006;) sched_yield();
}

CASE(returns_from_a_step_between_slow_callbacks)
{
  join(&ann, "ann", "lan");
  ann.hook = take_6_ms;
  for (int i = 0; i < 20; i++) EQUAL(send_text(&ann, "x", 0), 0);
  RUN_UNTIL(ann.calls[ON_MESSAGE]);
  EQUAL(ann.calls[ON_MESSAGE], 1);
  while (ann.calls[ON_MESSAGE] < 20) {
    unsigned before = ann.calls[ON_MESSAGE];
    EQUAL(neap_wait(neap), 0);
    neap_step(neap, NEAP_NO_TIMEOUT);
    CHECK(ann.calls[ON_MESSAGE] <= before + 1);
  }
}

/* Makes bob send a message that ann never gets. He excludes her after about a second. */
static void send_into_outage(void)
{
  join_pair(&ann, &bob, "return extend('lan', { before('udp', discard {}) })");
  EQUAL(neap_set(ann.member, "discard.up", "1"), 0);
  EQUAL(neap_set(ann.member, "discard.down", "1"), 0);
  EQUAL(neap_set(bob.member, "fd_all.interval", "100ms"), 0);
  EQUAL(neap_set(bob.member, "fd_all.timeout", "500ms"), 0);
  EQUAL(send_text(&bob, "x", 0), 0);
}

CASE(gives_the_failure_of_a_leave_as_the_reason)
{
  send_into_outage();
  EQUAL(neap_leave(bob.member), 0);
  RUN_UNTIL(bob.calls[ON_CLOSED]);
  CONTAINS(bob.warning, "not confirmed by ann");
  CONTAINS(bob.reason, "sent messages may be lost; not confirmed by ann");
}

CASE(transmits_accepted_messages_when_a_member_is_closed)
{
  join_pair(&ann, &bob, "lan");
  for (int i = 0; i < 3; i++) EQUAL(send_text(&bob, "x", 0), 0);
  EQUAL(neap_close(bob.member), 0);
  RUN_UNTIL(bob.calls[ON_CLOSED] && ann.calls[ON_MESSAGE] == 3);
  SAME_TEXT(bob.warning, "close: sent messages may be lost; not confirmed by ann");
}

static atomic_int wakeups_seen;
enum { WAKEUPS = 200 };

static void *wake_repeatedly(void *unused)
{
  for (int i = 0; i < WAKEUPS; i++) {
    EQUAL(neap_wakeup(neap), 0);
    while (wakeups_seen <= i) sched_yield();
  }
  return unused;
}

CASE(wakes_up_from_another_thread)
{
  pthread_t thread;
  CHECK(pthread_create(&thread, NULL, wake_repeatedly, NULL) == 0);
  for (; wakeups_seen < WAKEUPS; wakeups_seen++) EQUAL(neap_step(neap, NEAP_NO_TIMEOUT), 0);
  CHECK(pthread_join(thread, NULL) == 0);
  double began = now(); /* All wakeups were consumed. */
  neap_step(neap, 50);
  CHECK(now() - began >= 0.05);
}

static void on_alarm(int number)
{
  (void)number;
  neap_wakeup(neap);
}

CASE(wakes_up_from_a_signal_handler)
{
  signal(SIGALRM, on_alarm);
  CHECK(setitimer(ITIMER_REAL, &(struct itimerval){.it_value.tv_usec = 50000}, NULL) == 0);
  EQUAL(neap_step(neap, NEAP_NO_TIMEOUT), 0);
  errno = EDOM;
  neap_wakeup(neap);
  EQUAL(errno, EDOM);
  EQUAL(neap_step(neap, NEAP_NO_TIMEOUT), 0);
}

/* Waits like an external event loop. Returns the result of poll(). */
static int poll_neap(void)
{
  struct pollfd fd = {.fd = neap_fd(neap), .events = POLLIN};
  return poll(&fd, 1, neap_wait(neap));
}

CASE(runs_in_another_event_loop_without_polling)
{
  /* The bare stack has no timers, so a missed wakeup would block forever. */
  start(&ann, "ann", "bare");
  while (!ann.calls[ON_VIEW]) poll_neap(), neap_step(neap, 0);
  struct neap *second = neap_new();
  CHECK(bob.member = neap_join(second, group, "bare", "bob", &spy_callbacks, &bob));
  EQUAL(send_text(&bob, "x", NEAP_SEND_NO_LOOPBACK), 0);
  EQUAL(neap_wait(second), 0);
  while (neap_wait(second) == 0) neap_step(second, 0);
  while (!ann.calls[ON_MESSAGE]) poll_neap(), neap_step(neap, 0);
  neap_free(second);
  for (int i = 0; i < 10 && neap_wait(neap) == 0; i++) neap_step(neap, 0);
  CHECK(neap_wait(neap) != 0);
  EQUAL(poll(&(struct pollfd){.fd = neap_fd(neap), .events = POLLIN}, 1, 0), 0);
  neap_wakeup(neap);
  EQUAL(poll_neap(), 1);
}

CASE(runs_timers_in_another_event_loop)
{
  unsigned rounds = 0;
  neap_wakeup(neap); /* Before the descriptor has ever been polled. */
  poll_neap();
  start(&ann, "ann", "lan");
  for (; !ann.calls[ON_VIEW]; rounds++) poll_neap(), neap_step(neap, 0);
  CHECK(rounds < 50);
}

CASE(starts_the_timers_of_a_join_from_the_current_time)
{
  poll(NULL, 0, 100); /* The application is busy for longer than gms.join_timeout. */
  double began = now();
  join(&ann, "ann", "lan");
  CHECK(now() - began >= 0.05);
}

CASE(installs_no_signal_handlers)
{
  struct sigaction action;
  join_pair(&ann, &bob, SCRIPTED);
  CHECK(neap_prometheus_serve(neap, NULL, 0) > 0);
  for (int number = 1; number < 32; number++) {
    bool of_sanitizer = number == SIGSEGV || number == SIGBUS || number == SIGFPE;
    CHECK(sigaction(number, NULL, &action) == 0);
    CHECK(of_sanitizer || action.sa_handler == SIG_DFL || action.sa_handler == SIG_IGN);
  }
}

CASE(works_with_closed_standard_descriptors)
{
  int saved_stderr = dup(STDERR_FILENO);
  for (int fd = 0; fd <= STDERR_FILENO; fd++) close(fd);
  struct neap *second = neap_new();
  char byte;
  bool discards = read(STDIN_FILENO, &byte, 1) == 0 && write(STDERR_FILENO, "x", 1) == 1;
  int code = neap_free(second);
  dup2(saved_stderr, STDERR_FILENO);
  CHECK(second && discards && code == 0);
}

CASE(is_not_affected_by_the_cleanup_of_a_forked_child)
{
  join_pair(&ann, &bob, "lan");
  pid_t child = fork();
  CHECK(child >= 0);
  if (!child) {
    FAILS(neap_close(ann.member), NEAP_E_INVALID, "neap_close: the instance belongs to the parent");
    FAILS(neap_step(neap, 0), NEAP_E_INVALID, "parent");
    EQUAL(neap_wakeup(neap), NEAP_E_INVALID);
    EQUAL(neap_free(neap), 0);
    struct neap *own = neap_new();
    EQUAL(neap_step(own, 1), 0);
    _exit(neap_free(own));
  }
  await_exit(child);
  EQUAL(outcome(&ann, send_text(&ann, "x", NEAP_SEND_RSVP)), 0);
  SAME_TEXT(bob.body, "x");
  EQUAL(ann.view_size, 2);
}

/* exit() runs the destructors of all libraries, which must not expect the parent's threads. */
CASE(lets_a_forked_child_exit_after_file_operations)
{
  join(&ann, "ann",
    "return extend('tcp', { replace('tcpping', file_ping { location = '/dev/null' }) })");
  fflush(NULL);
  pid_t child = fork();
  CHECK(child >= 0);
  if (!child) exit(neap_free(neap));
  await_exit(child);
}

/* Without fd_sock, the others notice a crash only after fd_all.timeout, which exceeds PATIENCE. */
static const char SLOW_DETECTION[] =
  "return extend('lan', { remove 'fd_sock', fd_all { timeout = '40s' } })";

static void *join_and_free(void *unused)
{
  struct neap *second = neap_new();
  struct neap_join_options options = {
    .stack_text = SLOW_DETECTION, .name = "bob", .on = &spy_callbacks, .context = &bob};
  CHECK(bob.member = neap_join_with(second, group, &options));
  while (bob.view_size < 2) neap_step(second, 100);
  EQUAL(send_text(&bob, "bye", 0), 0);
  EQUAL(neap_free(second), 0);
  CHECK(!bob.calls[ON_CLOSED] && !bob.calls[ON_MESSAGE]);
  return unused;
}

CASE(leaves_the_group_when_the_instance_is_freed)
{
  pthread_t thread;
  join(&ann, "ann", SLOW_DETECTION);
  CHECK(pthread_create(&thread, NULL, join_and_free, NULL) == 0);
  RUN_UNTIL(ann.calls[ON_VIEW] == 3);
  CHECK(pthread_join(thread, NULL) == 0);
  SAME_TEXT(ann.view, "ann|2 ann");
  SAME_TEXT(ann.body, "bye");
}

static void *join_as_cho_and_free(void *unused)
{
  struct spy cho = {0};
  struct neap *second = neap_new();
  struct neap_join_options options = {.stack_text = SLOW_DETECTION,
    .name = "cho",
    .overrides = (const char *[]){"gms.leave_timeout=2s", NULL},
    .on = &spy_callbacks,
    .context = &cho};
  CHECK(cho.member = neap_join_with(second, group, &options));
  while (cho.view_size < 3) neap_step(second, 100);
  EQUAL(neap_send(cho.member, "ann", "bye", 3, 0), 0);
  EQUAL(neap_free(second), 0);
  return unused;
}

CASE(leaves_when_the_instance_is_freed_although_a_member_is_unresponsive)
{
  pthread_t thread;
  join_pair(&ann, &bob, SLOW_DETECTION);
  EQUAL(neap_set(ann.member, "gms.view_ack_collection_timeout", "100ms"), 0);
  neap_close(bob.member);
  CHECK(pthread_create(&thread, NULL, join_as_cho_and_free, NULL) == 0);
  RUN_UNTIL(!strcmp(ann.view, "ann|3 ann bob"));
  CHECK(pthread_join(thread, NULL) == 0);
  SAME_TEXT(ann.body, "bye");
}

CASE(fails_to_free_an_instance_whose_messages_may_be_lost)
{
  send_into_outage();
  neap_close(ann.member); /* Her leave would be no failure. */
  EQUAL(neap_free(neap), NEAP_E_NO_ANSWER);
  neap = NULL;
  CONTAINS(neap_last_error(), "/bob: sent messages may be lost; not confirmed by ann");
}

CASE(does_not_tell_the_group_when_a_member_is_closed)
{
  join_pair(&ann, &bob, SLOW_DETECTION);
  neap_close(bob.member);
  int id = neap_send_with(ann.member, "x", 1,
    &(struct neap_send_options){.to = "bob", .flags = NEAP_SEND_RSVP, .timeout_ms = 200});
  EQUAL(outcome(&ann, id), NEAP_E_TIMEOUT);
  neap_close(ann.member);
}
