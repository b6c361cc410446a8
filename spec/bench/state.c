/* State transfer throughput and its effect on other traffic.
 *
 * Member 0 provides the state, member 1 requests it repeatedly, and any others multicast at a
 * fixed rate. The effect is measured as the longest time that a sender is blocked and the longest
 * gap between deliveries at the provider. */

#include "bench/member.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CHUNK = 16000 };

/* Interval between a sender's messages, and duration of the measurement. */
#define SEND_INTERVAL NEAP_US(100)
static const double measure_seconds = 2;

static const char state_stack[] =
  "state_transfer rsvp frag ufc mfc settings barrier gms stable unicast nakack verify_suspect "
  "fd_all fd_sock merge ping udp";

/* Progress of a transfer at the provider or the requester. */
struct transfer {
  uint32_t request_id;
  bool active;
  uint64_t start, bytes;
  uint64_t credit; /* Provider only: total bytes that flow control allows it to write. */
  uint8_t chunk[CHUNK];
};

static void send_state_event(
  struct member *m, unsigned kind, struct transfer *t, uint64_t total_bytes, uint32_t len)
{
  struct neap_state_args args = {
    .request_id = t->request_id, .data = t->chunk, .len = len, .total_bytes = total_bytes};
  if (neap_channel_send_state(m->channel, kind, &args) < 0)
    member_fail("state transfer", "the channel rejected a state event");
}

/* ---- Provider ---- */

static void write_chunks(struct member *m, struct transfer *t)
{
  uint64_t total = m->load->state;
  while (t->active && t->bytes < total && t->bytes + CHUNK <= t->credit) {
    uint32_t len = total - t->bytes < CHUNK ? (uint32_t)(total - t->bytes) : CHUNK;
    send_state_event(m, NEAP_EVENT_STATE_WRITE, t, total, len);
    t->bytes += len;
  }
  if (!t->active || t->bytes < total) return;
  send_state_event(m, NEAP_EVENT_STATE_WRITE_END, t, 0, 0);
  t->active = false;
}

static void on_state_request(struct member *m, struct transfer *t, const struct neap_event *event)
{
  t->request_id = event->state_request.request_id;
  t->active = true;
  t->bytes = 0;
  t->credit = (uint64_t)bench_get_attr(m->channel, "state_transfer", "window_bytes");
  send_state_event(m, NEAP_EVENT_STATE_READ_BEGIN, t, 0, 0);
  send_state_event(m, NEAP_EVENT_STATE_READ_END, t, 0, 0);
  write_chunks(m, t);
}

/* ---- Requester ---- */

static void request_state(struct member *m, struct transfer *t)
{
  t->request_id++;
  t->bytes = 0;
  t->start = bench_now();
  send_state_event(m, NEAP_EVENT_GET_STATE, t, 0, 0);
}

static void on_event(struct member *m, const struct neap_event *event)
{
  struct transfer *t = m->context;
  if (event->kind == NEAP_EVENT_DRAIN) neap_channel_drained(m->channel, event->drain.barrier_id, 0);
  switch (event->kind) {
  case NEAP_EVENT_STATE_REQUEST:
    on_state_request(m, t, event);
    break;
  case NEAP_EVENT_STATE_CREDIT:
    t->credit = event->state_credit.max_bytes;
    write_chunks(m, t);
    break;
  case NEAP_EVENT_STATE_STOP:
    t->active = false;
    break;
  case NEAP_EVENT_STATE_BEGIN:
    send_state_event(m, NEAP_EVENT_STATE_READY, t, 0, 0);
    break;
  case NEAP_EVENT_STATE_CHUNK:
    t->bytes += event->state_chunk.msg->len;
    send_state_event(m, NEAP_EVENT_STATE_CONSUMED, t, t->bytes, 0);
    break;
  case NEAP_EVENT_STATE_ABORTED:
    t->bytes = 0;
    break;
  case NEAP_EVENT_STATE_END:
    send_state_event(m, NEAP_EVENT_STATE_INSTALLED, t, 0, 0);
    if (t->bytes != m->load->state) member_fail("state transfer", "received size is wrong");
    bench_record_latency(m->shared, bench_now() - t->start);
    t->active = false;
    break;
  case NEAP_EVENT_STATE_FAILED:
    member_fail("state", event->state_failed.reason);
  }
}

static void record_stall(struct member *m, uint64_t ns)
{
  if (ns > m->counters->longest) m->counters->longest = ns;
}

/* Multicasts at a fixed rate and records the longest time blocked. It does not catch up after a
 * scheduling delay, because the burst would itself cause blocking. */
static void send_steadily(struct member *m)
{
  uint64_t due = bench_now(), since = 0;
  while (!m->shared->stop) {
    uint64_t now = bench_now();
    if (since && m->writable) {
      record_stall(m, now - since);
      since = 0;
    }
    if (!since && due <= now) {
      if (!member_send(m, NULL)) since = now;
      due = now + SEND_INTERVAL;
    }
    member_step(m, SEND_INTERVAL);
  }
}

void bench_state(const struct bench_load *load, struct bench_shared *shared, unsigned me)
{
  struct transfer t = {0};
  struct member m = {.load = load, .shared = shared, .on_event = on_event, .context = &t};
  member_join(&m, me);
  uint64_t delivered = 0, since = bench_now();
  if (me > 1) send_steadily(&m);
  while (!shared->stop) {
    if (me && !t.active) {
      t.active = true;
      request_state(&m, &t);
    }
    member_step(&m, NEAP_MS(20));
    if (m.delivered == delivered) continue;
    if (delivered) record_stall(&m, bench_now() - since);
    delivered = m.delivered;
    since = bench_now();
  }
  member_leave(&m);
}

/* ---- Results ---- */

struct costs {
  double rate, wait, gap; /* Bytes per second; longest send stall and delivery gap in seconds. */
};

static struct costs measure(const struct bench_load *load)
{
  struct costs costs = {0};
  struct bench_run run;
  if (bench_start(&run, load, bench_state)) {
    bench_sleep(measure_seconds);
    double elapsed = bench_median_latency(run.shared);
    if (elapsed > 0) costs.rate = (double)load->state / elapsed;
    costs.wait = (double)run.shared->member[2].longest / 1e9;
    costs.gap = (double)run.shared->member[0].longest / 1e9;
  }
  bench_stop(&run);
  return costs;
}

/* Compares a transfer in an otherwise idle group with the throughput of 1 kB multicasts. */
static void rate(bool json)
{
  struct bench_load load = bench_default_load(1000), base = load;
  double measured = 0, baseline = 0;
  load.receivers = 1;
  load.stack = state_stack;
  load.state = 256000000;
  for (int i = 0; i < 3; i++) {
    double sent = bench_measure(&base, bench_group).bytes, rate = measure(&load).rate;
    if (sent > baseline) baseline = sent;
    if (rate > measured) measured = rate;
  }
  struct bench_figure figures[] = {
    {"GB/s", measured / 1e9, 0},
    {"multicast_GB/s", baseline / 1e9, 0},
    {"ratio", baseline > 0 ? measured / baseline : 0, 0.3},
  };
  bench_print_row(json, "state transfer, 256 MB", figures, 3);
}

/* Measures how long a state transfer stalls other traffic in each transfer mode, and prints the
 * results. The traffic comes from a third member, which multicasts 10 MB/s. */
static void stalls(bool json)
{
  struct bench_load load = bench_default_load(1000);
  load.receivers = 2;
  load.stack = state_stack;
  load.state = 64000000;
  struct costs applied = measure(&load);
  load.set = "state_transfer.mode=barrier";
  struct costs barrier = measure(&load);
  struct bench_figure figures[] = {
    {"applied_GB/s", applied.rate / 1e9, 0},
    {"applied_blocked_ms", applied.wait * 1e3, -0.5},
    {"applied_provider_gap_ms", applied.gap * 1e3, 0},
    {"barrier_GB/s", barrier.rate / 1e9, 0},
    {"barrier_blocked_ms", barrier.wait * 1e3, 0},
    {"barrier_provider_gap_ms", barrier.gap * 1e3, 0},
  };
  bench_print_row(json, "state transfer under load", figures, 6);
}

void bench_state_rows(bool json)
{
  rate(json);
  stalls(json);
}
