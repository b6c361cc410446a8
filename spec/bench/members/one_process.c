/* Workloads whose members all run in one process, through the public C API.
 *
 *   workload=multicast count=N size=BYTES   The first member multicasts N messages to all.
 *   workload=sequential                     Each member joins once the previous one has a view.
 *   workload=concurrent                     All members join at once.
 *
 * Each also takes `members`, `group` and `stack`, prints one result line and exits. */

#include "harness.h"

#include <neap.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

enum { MAX_MEMBERS = 64, BURST = 64, STEP_MS = 1000 };

static struct neap *neap;
static struct neap_member *first;
static unsigned members, view_sizes[MAX_MEMBERS];
static uint64_t delivered;

static void step(void)
{
  if (neap_step(neap, STEP_MS) <= 0) harness_fail("step", neap_last_error());
}

static void on_message(struct neap_member *member, const struct neap_message *message, void *unused)
{
  (void)member, (void)message, (void)unused;
  delivered++;
}

static void on_view(struct neap_member *member, const char *id, const char *const *names,
  unsigned count, void *view_size)
{
  (void)member, (void)id, (void)names;
  *(unsigned *)view_size = count;
}

/* Returns the seconds until all have the full view. If the joins are sequential, this excludes the
 * time that the first member spends looking for an existing group. */
static double form_group(bool is_sequential)
{
  static const struct neap_callbacks on = {.message = on_message, .view = on_view};
  double start = harness_now();
  for (unsigned i = 0; i < members; i++) {
    struct neap_member *member =
      neap_join(neap, harness_text("group"), harness_text("stack"), NULL, &on, &view_sizes[i]);
    if (!member) harness_fail("join", neap_last_error());
    while (is_sequential && !view_sizes[i]) step();
    if (!i) first = member;
    if (!i && is_sequential) start = harness_now();
  }
  for (unsigned i = 0; i < members; i++)
    while (view_sizes[i] < members) step();
  return harness_now() - start;
}

/* Waits for each burst to be delivered everywhere, so that the work does not depend on timing. */
static void multicast(uint64_t count, size_t size)
{
  char *body = calloc(1, size + sizeof count);
  for (uint64_t sent = 0; sent < count;) {
    memcpy(body, &sent, sizeof sent);
    int code = neap_send(first, NULL, body, size, 0);
    if (code == NEAP_E_WOULD_BLOCK)
      step();
    else if (code < 0)
      harness_fail("send", neap_last_error());
    else if (++sent % BURST == 0 || sent == count)
      while (delivered < sent * members) step();
  }
  free(body);
}

int main(int argc, char **argv)
{
  struct rusage usage;
  (void)argc;
  harness_init(argv);
  members = (unsigned)harness_number("members");
  if (members > MAX_MEMBERS) harness_fail("members", "out of range");
  neap = neap_new();
  if (!neap) harness_fail("new", neap_last_error());
  double seconds = form_group(!harness_workload_is("concurrent"));
  if (harness_workload_is("multicast"))
    multicast((uint64_t)harness_number("count"), (size_t)harness_number("size"));
  getrusage(RUSAGE_SELF, &usage);
  printf("result seconds=%g peak_rss=%ld\n", seconds, usage.ru_maxrss * 1024);
  neap_free(neap);
}
