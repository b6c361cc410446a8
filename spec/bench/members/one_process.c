/* Workloads whose members all run in one process, through the public C API.
 *
 *   workload=multicast count=N size=BYTES   The first member multicasts N messages to all.
 *   workload=rsvp count=N size=BYTES        The last member sends N synchronous multicasts.
 *   workload=flush count=N size=BYTES       It instead follows each multicast with a flush.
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
static struct neap_member *group[MAX_MEMBERS];
static unsigned members, view_sizes[MAX_MEMBERS];
static unsigned blocked; /* The number of members that are in a flush. */
static uint64_t delivered, completed;

static void step(void)
{
  if (neap_step(neap, STEP_MS) <= 0) harness_fail("step", neap_last_error());
}

static void on_message(struct neap_member *member, const struct neap_message *message, void *unused)
{
  delivered++;
}

static void on_view(struct neap_member *member, const char *id, const char *const *names,
  unsigned count, void *view_size)
{
  *(unsigned *)view_size = count;
}

static void on_block(struct neap_member *member, void *unused)
{
  blocked++;
}

static void on_unblock(struct neap_member *member, void *unused)
{
  blocked--;
}

static void on_done(struct neap_member *member, const struct neap_done_info *done, void *unused)
{
  if (done->code < 0) harness_fail("request", neap_strerror(done->code));
  completed++;
}

/* Returns the seconds until all have the full view. If the joins are sequential, this excludes the
 * time that the first member spends looking for an existing group. */
static double form_group(bool is_sequential)
{
  static const struct neap_callbacks on = {.message = on_message,
    .view = on_view,
    .done = on_done,
    .block = on_block,
    .unblock = on_unblock};
  double start = harness_now();
  for (unsigned i = 0; i < members; i++) {
    group[i] =
      neap_join(neap, harness_text("group"), harness_text("stack"), NULL, &on, &view_sizes[i]);
    if (!group[i]) harness_fail("join", neap_last_error());
    while (is_sequential && !view_sizes[i]) step();
    if (!i && is_sequential) start = harness_now();
  }
  for (unsigned i = 0; i < members; i++)
    while (view_sizes[i] < members || blocked) step();
  return harness_now() - start;
}

/* Waits for each burst to be delivered everywhere, so that the work does not depend on timing. */
static void multicast(uint64_t count, size_t size)
{
  char *body = calloc(1, size + sizeof count);
  for (uint64_t sent = 0; sent < count;) {
    memcpy(body, &sent, sizeof sent);
    int code = neap_send(group[0], NULL, body, size, 0);
    if (code == NEAP_E_WOULD_BLOCK)
      step();
    else if (code < 0)
      harness_fail("send", neap_last_error());
    else if (++sent % BURST == 0 || sent == count)
      while (delivered < sent * members) step();
  }
  free(body);
}

static double count_packets(void)
{
  double sum = 0, value;
  for (unsigned i = 0; i < members; i++) {
    if (neap_get_number(group[i], "udp.packets_sent", &value) < 0)
      harness_fail("get", neap_last_error());
    sum += value;
  }
  return sum;
}

/* Records the time until the sender knows that all members have a multicast, `count` times. Returns
 * the number of packets that all members have sent per multicast. */
static double confirm(uint64_t count, size_t size, bool uses_flush)
{
  struct neap_member *sender = group[members - 1];
  char *body = calloc(1, size + 1);
  double packets_before = count_packets();
  for (uint64_t sent = 0; sent < count; sent++) {
    double start = harness_now();
    int code;
    while ((code = neap_send(sender, NULL, body, size, uses_flush ? 0 : NEAP_SEND_RSVP)) ==
           NEAP_E_WOULD_BLOCK)
      step();
    if (code < 0 || (uses_flush && neap_flush_group(sender, 0) < 0))
      harness_fail("send", neap_last_error());
    while (completed <= sent) step();
    harness_record(harness_now() - start);
    while (blocked || delivered < (sent + 1) * members) step();
  }
  free(body);
  return (count_packets() - packets_before) / (double)count;
}

int main(int argc, char **argv)
{
  struct rusage usage;
  harness_init(argv);
  members = (unsigned)harness_number("members");
  if (members > MAX_MEMBERS) harness_fail("members", "out of range");
  neap = neap_new();
  if (!neap) harness_fail("new", neap_last_error());
  double seconds = form_group(!harness_workload_is("concurrent"));
  uint64_t count = (uint64_t)harness_number("count");
  size_t size = (size_t)harness_number("size");
  double packets = 0;
  if (harness_workload_is("multicast")) multicast(count, size);
  if (harness_workload_is("rsvp")) packets = confirm(count, size, false);
  if (harness_workload_is("flush")) packets = confirm(count, size, true);
  getrusage(RUSAGE_SELF, &usage);
  printf("result seconds=%g peak_rss=%ld packets=%g", seconds, usage.ru_maxrss * 1024, packets);
  harness_print_latencies();
  neap_free(neap);
}
