/* state: how fast a member gets the state of another one, and who has to wait for it.
 *
 * The first member gives, the second takes again and again, the others send at a steady pace: the
 * longest time that one of them had no room, and the longest in which the giver got nothing of a
 * message, are what the transfer costs them. */

#include "bench/member.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CHUNK = 16000 };

/* Between two messages of a sender; how long it is looked at, in seconds. */
#define PAUSE NEAP_US(100)
static const double look_seconds = 2;

static const char state_stack[] =
  "state_transfer rsvp frag ufc mfc settings barrier gms stable unicast nakack verify_suspect "
  "fd_all ping udp";

/* One side of a transfer. */
struct transfer {
  uint32_t ticket;
  bool on;
  uint64_t begun, bytes, room; /* room: giver: bytes that may be written, in all */
  uint8_t part[CHUNK];
};

static void tell(struct member *m, unsigned word, struct transfer *t, uint64_t time, uint32_t len)
{
  struct neap_state_args what = {
    .request_id = t->ticket, .data = t->part, .len = len, .total_bytes = time};
  if (neap_channel_send_state(m->channel, word, &what) < 0) member_fail("state", "refused");
}

/* ---- giving ---- */

static void give(struct member *m, struct transfer *t)
{
  uint64_t all = m->load->state;
  while (t->on && t->bytes < all && t->bytes + CHUNK <= t->room) {
    uint32_t len = all - t->bytes < CHUNK ? (uint32_t)(all - t->bytes) : CHUNK;
    tell(m, NEAP_EVENT_STATE_WRITE, t, all, len);
    t->bytes += len;
  }
  if (!t->on || t->bytes < all) return;
  tell(m, NEAP_EVENT_STATE_WRITE_END, t, 0, 0);
  t->on = false;
}

static void asked(struct member *m, struct transfer *t, const struct neap_event *event)
{
  t->ticket = event->state_request.request_id;
  t->on = true;
  t->bytes = 0;
  t->room = (uint64_t)bench_told(m->channel, "state_transfer", "window_bytes");
  tell(m, NEAP_EVENT_STATE_READ_BEGIN, t, 0, 0);
  tell(m, NEAP_EVENT_STATE_READ_END, t, 0, 0);
  give(m, t);
}

/* ---- taking ---- */

static void ask(struct member *m, struct transfer *t)
{
  t->ticket++;
  t->bytes = 0;
  t->begun = bench_now();
  tell(m, NEAP_EVENT_GET_STATE, t, 0, 0);
}

static void heard(struct member *m, const struct neap_event *event)
{
  struct transfer *t = m->more;
  if (event->kind == NEAP_EVENT_DRAIN) neap_channel_drained(m->channel, event->drain.barrier_id, 0);
  switch (event->kind) {
  case NEAP_EVENT_STATE_REQUEST:
    asked(m, t, event);
    break;
  case NEAP_EVENT_STATE_CREDIT:
    t->room = event->state_credit.max_bytes;
    give(m, t);
    break;
  case NEAP_EVENT_STATE_STOP:
    t->on = false;
    break;
  case NEAP_EVENT_STATE_BEGIN:
    tell(m, NEAP_EVENT_STATE_READY, t, 0, 0);
    break;
  case NEAP_EVENT_STATE_CHUNK:
    t->bytes += event->state_chunk.msg->len;
    tell(m, NEAP_EVENT_STATE_CONSUMED, t, t->bytes, 0);
    break;
  case NEAP_EVENT_STATE_ABORTED:
    t->bytes = 0;
    break;
  case NEAP_EVENT_STATE_END:
    tell(m, NEAP_EVENT_STATE_INSTALLED, t, 0, 0);
    if (t->bytes != m->load->state) member_fail("state", "not whole");
    bench_time(m->shared, bench_now() - t->begun);
    t->on = false;
    break;
  case NEAP_EVENT_STATE_FAILED:
    member_fail("state", event->state_failed.reason);
  }
}

static void longest(struct member *m, uint64_t ns)
{
  if (ns > m->mine->longest) m->mine->longest = ns;
}

/* Sends at its pace; what was missed while others had the core it does not make up for, so it waits
 * for nothing but room. */
static void talk(struct member *m)
{
  uint64_t due = bench_now(), since = 0;
  while (!m->shared->stop) {
    uint64_t now = bench_now();
    if (since && m->room) {
      longest(m, now - since);
      since = 0;
    }
    if (!since && due <= now) {
      if (!member_say(m, NULL)) since = now;
      due = now + PAUSE;
    }
    member_step(m, PAUSE);
  }
}

void bench_state(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct transfer t = {0};
  struct member m = {.load = load, .shared = shared, .heard = heard, .more = &t};
  member_join(&m, me);
  uint64_t taken = 0, since = bench_now();
  if (me > 1) talk(&m);
  while (!shared->stop) {
    if (me && !t.on) {
      t.on = true;
      ask(&m, &t);
    }
    member_step(&m, NEAP_MS(20));
    if (m.taken == taken) continue;
    if (taken) longest(&m, bench_now() - since);
    taken = m.taken;
    since = bench_now();
  }
  member_leave(&m);
}

/* ---- rows ---- */

struct costs {
  double rate, wait, gap; /* bytes a second; seconds */
};

static struct costs measure(const struct bench_load *load)
{
  struct costs costs = {0};
  struct bench_run run;
  if (bench_start(&run, load, bench_state)) {
    bench_rest(look_seconds);
    double took = bench_middle(run.shared);
    if (took > 0) costs.rate = (double)load->state / took;
    costs.wait = (double)run.shared->member[2].longest / 1e9;
    costs.gap = (double)run.shared->member[0].longest / 1e9;
  }
  bench_stop(&run);
  return costs;
}

/* Alone, against multicasts of the table's first row. */
static void rate(bool json)
{
  struct bench_load load = bench_load_of(1000), base = load;
  double ours = 0, theirs = 0;
  load.receivers = 1;
  load.stack = state_stack;
  load.state = 256000000;
  for (int i = 0; i < 3; i++) {
    double sent = bench_measure(&base, bench_group).bytes, got = measure(&load).rate;
    if (sent > theirs) theirs = sent;
    if (got > ours) ours = got;
  }
  struct bench_figure figures[] = {
    {"GB/s", ours / 1e9, 0},
    {"multicast_GB/s", theirs / 1e9, 0},
    {"share", theirs > 0 ? ours / theirs : 0, 0.3},
  };
  bench_line(json, "state of 256 MB", figures, 3);
}

/* While a third member sends 10 MB a second. */
static void pauses(bool json)
{
  struct bench_load load = bench_load_of(1000);
  load.receivers = 2;
  load.stack = state_stack;
  load.state = 64000000;
  struct costs applied = measure(&load);
  load.set = "state_transfer.mode=barrier";
  struct costs barrier = measure(&load);
  struct bench_figure figures[] = {
    {"applied_GB/s", applied.rate / 1e9, 0},
    {"wait_ms", applied.wait * 1e3, -0.5},
    {"giver_gap_ms", applied.gap * 1e3, 0},
    {"barrier_GB/s", barrier.rate / 1e9, 0},
    {"wait_ms", barrier.wait * 1e3, 0},
    {"giver_gap_ms", barrier.gap * 1e3, 0},
  };
  bench_line(json, "senders during a state", figures, 6);
}

void bench_state_rows(bool json)
{
  rate(json);
  pauses(json);
}
