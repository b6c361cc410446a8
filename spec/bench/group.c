/* Workloads for a group on real sockets: throughput, idle, round trips, RSVP and loss recovery. */

#include "bench/member.h"

#include <string.h>

/* Messages sent per event loop iteration; few enough that they are still in the CPU cache when the
 * layers process them. */
enum { BURST = 256 };

void bench_group(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared};
  member_join(&m, me);
  while (!shared->stop) {
    if ((!me || load->all_send) && m.writable) {
      for (int i = 0; i < BURST && member_send(&m, NULL); i++) continue;
      member_step(&m, 0);
    } else {
      member_step(&m, NEAP_MS(20));
    }
  }
  member_leave(&m);
}

void bench_group_idle(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared};
  member_join(&m, me);
  while (!shared->stop) member_step(&m, NEAP_MS(20));
  member_leave(&m);
}

/* Member 0 sends one unicast at a time, and member 1 echoes it. */
void bench_group_echo(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .echo = true};
  member_join(&m, me);
  while (!shared->stop) {
    if (me) {
      member_step(&m, NEAP_MS(20));
      continue;
    }
    uint64_t start = bench_now(), before = m.delivered;
    if (!member_send(&m, m.other)) member_fail("send", "unexpected backpressure");
    while (!shared->stop && m.delivered == before) member_step(&m, NEAP_MS(20));
    bench_record_latency(shared, bench_now() - start);
  }
  member_leave(&m);
}

/* Member 0 multicasts and waits until all members, including itself, acknowledge delivery. */
void bench_group_rsvp(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .rsvp = true};
  member_join(&m, me);
  while (!shared->stop) {
    if (me) {
      member_step(&m, NEAP_MS(20));
      continue;
    }
    uint64_t start = bench_now();
    m.done = false;
    if (!member_send(&m, NULL)) member_fail("send", "unexpected backpressure");
    while (!shared->stop && !m.done) member_step(&m, NEAP_MS(20));
    bench_record_latency(shared, bench_now() - start);
  }
  member_leave(&m);
}

/* Member 0 multicasts timestamps at a fixed rate. The receivers record each latency that is high
 * enough (load->late) to indicate a retransmission. */
void bench_group_recovery(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .stamped = me != 0};
  member_join(&m, me);
  while (!shared->stop) {
    uint64_t now = bench_now();
    if (!me) memcpy(m.body, &now, sizeof now);
    if (!me) member_send(&m, NULL);
    do member_step(&m, load->interval / 8 + 1);
    while (!shared->stop && !me && bench_now() - now < load->interval);
  }
  member_leave(&m);
}
