/* group: what a real group does: pours, echoes, waits, looks how late things are. */

#include "bench/member.h"

#include <string.h>

/* Messages between two steps, so that what is sent is still warm when it goes down. */
enum { POUR = 256 };

void bench_group(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared};
  member_join(&m, me);
  while (!shared->stop) {
    if ((!me || load->all_send) && m.room) {
      for (int i = 0; i < POUR && member_say(&m, NULL); i++) continue;
      member_step(&m, 0);
    } else {
      member_step(&m, NEAP_MS(20));
    }
  }
  member_leave(&m);
}

/* Nobody says anything. */
void bench_group_idle(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared};
  member_join(&m, me);
  while (!shared->stop) member_step(&m, NEAP_MS(20));
  member_leave(&m);
}

/* Member 0 asks, member 1 answers. */
void bench_group_echo(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .echo = true};
  member_join(&m, me);
  while (!shared->stop) {
    if (me) {
      member_step(&m, NEAP_MS(20));
      continue;
    }
    uint64_t begun = bench_now(), before = m.taken;
    if (!member_say(&m, m.other)) member_fail("send", "no room for one message");
    while (!shared->stop && m.taken == before) member_step(&m, NEAP_MS(20));
    bench_time(shared, bench_now() - begun);
  }
  member_leave(&m);
}

/* Member 0 sends synchronously, one after the other; all have to be done with it, itself too. */
void bench_group_rsvp(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .rsvp = true};
  member_join(&m, me);
  while (!shared->stop) {
    if (me) {
      member_step(&m, NEAP_MS(20));
      continue;
    }
    uint64_t begun = bench_now();
    m.done = false;
    if (!member_say(&m, NULL)) member_fail("send", "no room for one message");
    while (!shared->stop && !m.done) member_step(&m, NEAP_MS(20));
    bench_time(shared, bench_now() - begun);
  }
  member_leave(&m);
}

/* Member 0 sends a message now and then; the others look how old those are that come late. */
void bench_group_late(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct member m = {.load = load, .shared = shared, .stamped = me != 0};
  member_join(&m, me);
  while (!shared->stop) {
    uint64_t now = bench_now();
    if (!me) memcpy(m.body, &now, sizeof now);
    if (!me) member_say(&m, NULL);
    do member_step(&m, load->pause / 8 + 1);
    while (!shared->stop && !me && bench_now() - now < load->pause);
  }
  member_leave(&m);
}
