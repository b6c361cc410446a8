/* Gap detection and NAK timing for nakack. Each [ ] below is a missing message:
 *
 *        win.hd     highest_requested    highest_scheduled     highest_known
 *     -----|---[ ]---[ ]---|-----[ ]---[ ]-----|------[ ][ ]------|
 *           requested again   first requested     scheduled after
 *           by retry_timer    by gap_timer        gap_timer fires
 *
 * A missing message may only be reordered, so the first NAK waits for gap_delay plus random jitter.
 * The seqnos requested together form a round. Each round is retried after two round trips, and then
 * with exponential backoff up to xmit_interval. The first delay grows when duplicates show that it
 * was too short. In large groups NAKs are multicast, and a member that overhears a NAK for its own
 * gap suppresses its NAK (RFC 5401).
 *
 * gap_delay = "tick" selects the JGroups algorithm instead (JGRP-1539): every xmit_interval,
 * request the messages that were already missing at the previous tick.
 *
 * If the sender has purged a missing message, the stream stalls with a warning. Skipping the
 * message would silently break reliability.
 *
 * Invariant: while a stream has a gap, one of the two timers is running, unless the stream is
 * backpressured or unrecoverable, or xmit_interval is 0. */

#include "layers/nakack/nakack.h"

/* Represents the setting gap_delay = "tick": send NAKs every xmit_interval, as JGroups does. */
#define GAP_DELAY_TICK UINT64_MAX

/* NAK retry interval until the RTT is measured; longer than a round trip on any LAN. */
#define DEFAULT_RETRY_INTERVAL NEAP_MS(10)
/* Minimum time before a NAK is repeated. With a shorter time, scheduling delays on a busy host
 * would cause needless repeats. */
#define MIN_RETRY_INTERVAL NEAP_MS(2)
/* The same for a JGroups sender. A busy JVM answers late, which must not be taken for congestion.
 * The value is a guess. */
#define MIN_JGROUPS_RETRY_INTERVAL NEAP_MS(100)
/* The random delay before a NAK grows with the group size, up to this limit. A long round-trip time
 * can raise the delay further. The value is a guess. */
#define MAX_JITTER NEAP_MS(10)

/* Reordering may have ended, so the delays learned from it are forgotten this long after the last
 * needless retransmission. Learning them again costs a few more. The value is a guess. */
#define REORDER_MEMORY NEAP_S(60)

/* These tuning values are guesses. */
enum {
  JITTER_RTTS = 10, /* Multicast NAKs are spread over this many round trips. */
  MAX_BACKOFF = 6,  /* The delay of a first NAK is doubled at most this many times. */
  /* Number of successful retransmissions after which one doubling of a NAK delay is undone. */
  BACKOFF_DECAY_REPAIRS = 8,
  /* Maximum number of NAK messages sent in one burst. Gaps that do not fit are requested later. */
  MAX_NAKS_PER_ROUND = 2,
  /* With use_mcast_xmit_req = "auto", NAKs are multicast in views of at least this size. */
  LARGE_GROUP = 32,
};

/* ---- Sending NAKs ---- */

static bool use_multicast_naks(const struct nakack *n)
{
  if (!n->layer.view) return false;
  if (n->params.use_mcast_xmit_req != NAKACK_MCAST_NAK_AUTO)
    return n->params.use_mcast_xmit_req == NAKACK_MCAST_NAK_ON;
  return n->all_neap && !n->layer.stack->transport.fan_out && n->layer.view->count >= LARGE_GROUP;
}

/* Sends one NAK for the missing seqnos in [from, to]. Returns the last seqno that it covers, which
 * can be before `to` because of max_xmit_req_size. */
static uint64_t send_nak(struct nakack *n, struct stream *s, uint64_t from, uint64_t to)
{
  struct neap_peer *destination = use_multicast_naks(n) ? NULL : s->peer;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, destination, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_hdr_put_variant(m, &n->layer, nakack_variant(n, s->mode)) =
    (struct neap_nak_hdr){.type = NEAP_NAK_XMIT_REQ, .sender = s->peer->addr};
  uint64_t last =
    neap_seqnos_write_missing(m, &s->win, from, to, (uint32_t)n->params.max_xmit_req_size);
  struct neap_seqnos it;
  uint64_t seqno;
  uint32_t count = 0;
  if (neap_seqnos_of(&it, m))
    while (neap_seqnos_next(&it, &seqno)) count++;
  n->metrics.xmit_seqnos_requested += count;
  s->nak.outstanding += count;
  n->metrics.xmit_reqs_sent++;
  neap_pass_down_msg(&n->layer, m);
  return last;
}

/* Counts the missing seqnos in [from, *end], up to `max`. If there are more, lowers *end to the
 * last one counted. */
static uint32_t count_missing(const struct stream *s, uint64_t from, uint64_t *end, uint32_t max)
{
  uint64_t to = *end, last = from - 1;
  uint32_t count = 0;
  for (; !neap_seqno_after(from, to); from = last + 1) {
    uint64_t next = neap_window_missing(&s->win, from, to);
    if (!next) return count;
    if (count == max) break;
    last = next;
    count++;
  }
  if (!neap_seqno_after(from, to)) *end = last;
  return count;
}

/* Sends NAKs for the missing seqnos in [from, to], oldest first. Stops after MAX_NAKS_PER_ROUND
 * NAKs, or when max_outstanding messages await retransmission. Returns the last seqno covered, so
 * that the caller can request the rest later. */
static uint64_t request_range(struct nakack *n, struct stream *s, uint64_t from, uint64_t to)
{
  uint32_t allowed =
    s->nak.max_outstanding > s->nak.outstanding ? s->nak.max_outstanding - s->nak.outstanding : 0;
  count_missing(s, from, &to, allowed);
  for (unsigned i = 0; i < MAX_NAKS_PER_ROUND; i++) {
    if (neap_seqno_after(from, to) || !neap_window_missing(&s->win, from, to)) return to;
    from = send_nak(n, s, from, to) + 1;
  }
  return from - 1;
}

/* ---- Scheduling ---- */

/* Returns a random delay for a NAK. For unicast NAKs it is uniformly distributed.
 *
 * One multicast NAK serves the whole group, so ideally one member sends early and the rest overhear
 * it. The range of possible delays is therefore divided into about log2(members) slots. Each slot
 * is twice as likely as the previous one, so that about one member picks the earliest (RFC 5401,
 * section 3.2.3.1). */
static uint64_t nak_jitter(struct nakack *n, const struct stream *s)
{
  uint64_t members = n->layer.view ? n->layer.view->count : 1, slots = 1;
  uint64_t max = neap_min(n->params.gap_delay / 8 * members, MAX_JITTER);
  if (!use_multicast_naks(n)) return neap_layer_random(&n->layer, max);
  max = neap_max(max,
    neap_min(JITTER_RTTS * (s->nak.rtt.smoothed + s->nak.rtt.deviation), n->params.xmit_interval));
  while (members >> slots) slots++;
  uint64_t sample = neap_layer_random(&n->layer, (1u << slots) - 1) + 1, slot = 0;
  while (sample >> (slot + 1)) slot++;
  return max * slot / slots + neap_layer_random(&n->layer, max / slots + 1);
}

static uint64_t first_nak_delay(struct nakack *n, struct stream *s, bool urgent)
{
  if (neap_now(&n->layer) - s->nak.spurious_at > REORDER_MEMORY)
    s->nak.reorder_delay = s->nak.gap_backoff = 0;
  uint64_t delay = neap_min(n->params.gap_delay << s->nak.gap_backoff,
    neap_max(n->params.gap_delay, n->params.xmit_interval));
  return neap_max(urgent ? 0 : delay, s->nak.reorder_delay) + nak_jitter(n, s);
}

static uint64_t retry_interval(const struct nakack *n, const struct stream *s)
{
  uint64_t min = neap_peer_is_neap(s->peer) ? MIN_RETRY_INTERVAL : MIN_JGROUPS_RETRY_INTERVAL;
  uint64_t delay = neap_max(neap_rtt_timeout(&s->nak.rtt, DEFAULT_RETRY_INTERVAL), min);
  return neap_min(delay, n->params.xmit_interval);
}

/* Records a requested seqno range and sets the time at which its NAK is retried. If nak.rounds is
 * full, merges the range with the last one. */
static void add_round(struct nakack *n, struct stream *s, struct nak_round r)
{
  r.due = neap_now(&n->layer) + r.interval + (use_multicast_naks(n) ? nak_jitter(n, s) : 0);
  if (s->nak.round_count == NAKACK_MAX_ROUNDS) {
    const struct nak_round *last = &s->nak.rounds[--s->nak.round_count];
    if (neap_seqno_after(r.from, last->from)) r.from = last->from;
    r.to = neap_max(r.to, last->to);
    r.due = neap_min(r.due, last->due);
    r.count += last->count;
  }
  s->nak.rounds[s->nak.round_count++] = r;
}

/* Adjusts how many retransmissions may be requested at a time (max_outstanding), so that they do
 * not overload a slow link. Halves the limit if less than half of the requested messages arrived,
 * and doubles it if all did. This is needed only for a sender without congestion control. */
static void adapt_max_outstanding(struct stream *s, uint32_t requested, uint32_t arrived)
{
  if (arrived < requested / 2)
    s->nak.max_outstanding = s->nak.max_outstanding > 1 ? s->nak.max_outstanding / 2 : 1;
  else if (arrived >= requested && s->nak.max_outstanding < NAKACK_MAX_OUTSTANDING)
    s->nak.max_outstanding *= 2;
}

/* Forgets the requested ranges that have fully arrived. Returns the remaining range whose retry is
 * due first, or NULL. */
static struct nak_round *next_round(struct stream *s)
{
  struct nak_round *first = NULL;
  for (uint32_t i = 0; i < s->nak.round_count; i++) {
    struct nak_round *r = &s->nak.rounds[i];
    if (!neap_window_missing(&s->win, r->from, r->to)) {
      if (r->count) adapt_max_outstanding(s, r->count, r->count);
      s->nak.rounds[i--] = s->nak.rounds[--s->nak.round_count];
    } else if (!first || r->due < first->due) {
      first = r;
    }
  }
  return first;
}

static void schedule_retry(struct nakack *n, struct stream *s)
{
  uint64_t now = neap_now(&n->layer);
  const struct nak_round *r = next_round(s);
  if (r) neap_timer_start(&n->layer, &s->nak.retry_timer, r->due > now ? r->due - now : 0);
}

static void clear_rounds(struct stream *s)
{
  s->nak.round_count = s->nak.outstanding = 0;
  neap_timer_stop(&s->nak.retry_timer);
}

/* Returns the highest seqno to request in a NAK: the sender's highest known seqno, capped at the
 * end of the receive window. A message beyond the window would be dropped on arrival. */
static uint64_t highest_requestable(const struct nakack *n, const struct stream *s)
{
  uint64_t max = s->win.hd + 2 * n->params.window_messages;
  return neap_seqno_after(s->nak.highest_known, max) ? max : s->nak.highest_known;
}

/* Schedules a first or repeated NAK if messages from the sender of `s` are missing. A first NAK
 * normally waits for gap_delay plus a random time; with `urgent`, it waits only the random time. */
void nakack_schedule_nak(struct nakack *n, struct stream *s, bool urgent)
{
  uint64_t limit = highest_requestable(n, s);
  if (!nakack_has_gap(s) || s->nak.unrecoverable || s->backpressured || !n->params.xmit_interval)
    return;
  if (n->params.gap_delay == GAP_DELAY_TICK) {
    if (!s->nak.gap_timer.armed)
      neap_timer_start(&n->layer, &s->nak.gap_timer, n->params.xmit_interval);
  } else if (neap_seqno_after(limit, s->nak.highest_requested) &&
             s->nak.outstanding < s->nak.max_outstanding) {
    if (s->nak.gap_timer.armed && !urgent)
      return; /* The timer is in use for earlier gaps. Newer ones are scheduled after it fires. */
    s->nak.highest_scheduled = limit;
    neap_timer_reduce(&n->layer, &s->nak.gap_timer, first_nak_delay(n, s, urgent));
  } else if (!s->nak.retry_timer.armed && !s->nak.gap_timer.armed) {
    struct nak_round r = {.from = s->win.hd + 1,
      .to = neap_max(s->nak.highest_requested, s->win.hd + 1),
      .interval = retry_interval(n, s)};
    if (!next_round(s)) add_round(n, s, r);
    schedule_retry(n, s);
  }
}

/* Starts measuring how long the first newly missing message up to `seqno` takes to arrive, for the
 * repair_time gauge. Does nothing if a measurement for this sender is already in progress. */
static void start_repair_sample(struct nakack *n, struct stream *s, uint64_t seqno)
{
  uint64_t from =
    neap_seqno_after(s->nak.highest_known, s->win.hd) ? s->nak.highest_known : s->win.hd;
  if (s->nak.repair_start || !neap_seqno_after(seqno, from)) return;
  s->nak.repair_seqno = neap_window_missing(&s->win, from + 1, seqno);
  if (s->nak.repair_seqno) s->nak.repair_start = neap_now(&n->layer);
}

/* Ends the timing of a loss if the missing message s->nak.repair_seqno has arrived. The time since
 * the loss was detected is averaged into the repair_time gauge. Call only while a loss is being
 * timed (s->nak.repair_start is nonzero). */
void nakack_sample_repair_time(struct nakack *n, struct stream *s)
{
  if (neap_seqno_after(s->nak.repair_seqno, s->win.hd) &&
      !neap_window_get(&s->win, s->nak.repair_seqno))
    return;
  uint64_t elapsed = neap_now(&n->layer) - s->nak.repair_start;
  n->metrics.repair_time =
    n->metrics.repair_time ? (7 * n->metrics.repair_time + elapsed) / 8 : elapsed;
  s->nak.repair_start = 0;
  if (s->nak.repaired[s->nak.repair_seqno % NAKACK_RECENT_REPAIRS] == s->nak.repair_seqno) return;
  s->nak.late_seqno = s->nak.repair_seqno;
  s->nak.lateness = elapsed;
}

/* Records that the sender has sent at least up to `seqno`, and schedules a NAK for any missing
 * messages. With `urgent`, the NAK does not wait for gap_delay. */
void nakack_learn_seqno(struct nakack *n, struct stream *s, uint64_t seqno, bool urgent)
{
  /* No sender can be more than NAKACK_MAX_WINDOW_SPAN ahead, so clamp a corrupt or forged seqno. */
  uint64_t max = s->win.low + NAKACK_MAX_WINDOW_SPAN;
  if (neap_seqno_after(seqno, max)) seqno = max;
  start_repair_sample(n, s, seqno);
  if (neap_seqno_after(seqno, s->nak.highest_known)) s->nak.highest_known = seqno;
  /* With gap_delay = "tick", gaps normally wait for the periodic timer. As in JGroups, there is one
   * exception: a missing seqno that the sender announced as its highest is requested at once. */
  bool can_request = !s->nak.unrecoverable && !s->backpressured && n->params.xmit_interval;
  if (urgent && n->params.gap_delay == GAP_DELAY_TICK && neap_seqno_after(seqno, s->win.high) &&
      can_request)
    send_nak(n, s, seqno, seqno);
  nakack_schedule_nak(n, s, urgent);
}

/* Updates the NAK timers after the highest delivered seqno has advanced, and stops them if no gap
 * remains. */
void nakack_on_window_advanced(struct nakack *n, struct stream *s)
{
  if (nakack_has_gap(s)) {
    nakack_schedule_nak(n, s, false);
    return;
  }
  neap_timer_stop(&s->nak.gap_timer);
  clear_rounds(s);
}

/* ---- Rounds and retries ---- */

/* Starts measuring the RTT as the time from the first NAK for `seqno` to its retransmission. Does
 * nothing if a measurement is in progress. `overheard` means that another member multicast the NAK.
 * That NAK has already travelled one way, so the measured time is only half a round trip. */
static void start_rtt_probe(struct nakack *n, struct stream *s, uint64_t seqno, bool overheard)
{
  if (s->nak.probe_start) return;
  s->nak.probe_seqno = seqno;
  s->nak.probe_overheard = overheard;
  s->nak.probe_start = neap_now(&n->layer);
}

/* Sends NAKs for the messages that were already missing at the previous call. Runs every
 * xmit_interval when the gap_delay parameter has the value `tick`, which imitates JGroups. */
static void run_tick(struct nakack *n, struct stream *s)
{
  clear_rounds(s);
  if (neap_seqno_after(s->nak.highest_scheduled, s->win.hd))
    request_range(n, s, s->win.hd + 1, s->nak.highest_scheduled);
  s->nak.highest_scheduled = highest_requestable(n, s);
}

/* Sends NAKs for the missing seqnos up to s->nak.highest_scheduled that have not been requested
 * yet. Their range becomes a struct nak_round, so that they are retried together. */
static void start_round(struct nakack *n, struct stream *s)
{
  uint64_t from = neap_seqno_after(s->nak.highest_requested, s->win.hd)
                    ? s->nak.highest_requested + 1
                    : s->win.hd + 1;
  if (neap_seqno_after(from, s->nak.highest_scheduled)) return;
  uint64_t first = neap_window_missing(&s->win, from, s->nak.highest_scheduled);
  if (!s->nak.retry_timer.armed) clear_rounds(s);
  uint32_t before = s->nak.outstanding;
  s->nak.highest_requested = request_range(n, s, from, s->nak.highest_scheduled);
  if (!first) return;
  start_rtt_probe(n, s, first, false);
  struct nak_round r = {.from = from,
    .to = s->nak.highest_requested,
    .interval = retry_interval(n, s),
    .count = s->nak.outstanding - before};
  add_round(n, s, r);
  schedule_retry(n, s);
}

void nakack_on_gap_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream, nak.gap_timer);
  if (n->params.gap_delay == GAP_DELAY_TICK)
    run_tick(n, s);
  else
    start_round(n, s);
  nakack_schedule_nak(n, s, false);
}

/* Repeats the NAK for the messages of seqno range `r` that are still missing. Doubles the retry
 * interval if none has arrived since the last NAK. If too many are missing to request at once, the
 * rest of the range is scheduled for a later retry. */
static void retry_round(struct nakack *n, struct stream *s, struct nak_round r)
{
  uint64_t end = r.to;
  r.from = neap_max(r.from, s->win.hd + 1);
  uint32_t missing = count_missing(s, r.from, &end, NAKACK_MAX_OUTSTANDING);
  uint32_t arrived = r.count > missing ? r.count - missing : 0;
  /* A sender that is probing queues its retransmissions, and ignores repeated NAKs for them. */
  bool is_paced = s->ack.probed_at && neap_now(&n->layer) - s->ack.probed_at < r.interval;
  if (r.count) adapt_max_outstanding(s, r.count, is_paced ? r.count : arrived);
  r.interval = r.count && !arrived && !is_paced ? neap_min(2 * r.interval, n->params.xmit_interval)
                                                : retry_interval(n, s);
  s->nak.outstanding -= s->nak.outstanding < missing ? s->nak.outstanding : missing;
  /* Cancel a round-trip measurement for this range. A retransmission could answer either the first
   * NAK or the repeated one, so its timing would be ambiguous (Karn's algorithm). */
  if (!neap_seqno_after(s->nak.probe_seqno, r.to) && !neap_seqno_after(r.from, s->nak.probe_seqno))
    s->nak.probe_start = 0;
  uint32_t before = s->nak.outstanding;
  uint64_t last = request_range(n, s, r.from, r.to);
  if (neap_seqno_after(r.to, last))
    add_round(n, s,
      (struct nak_round){
        .from = last + 1, .to = r.to, .interval = r.interval, .was_retried = true});
  r.was_retried = true;
  r.to = last;
  r.count = s->nak.outstanding - before;
  if (r.count) add_round(n, s, r);
}

/* Merges all rounds that were retried before into `r`. A congested sender takes long to answer, and
 * separate retries for each round would add to the congestion. */
static void absorb_retried_rounds(struct stream *s, struct nak_round *r)
{
  for (uint32_t i = s->nak.round_count; i-- > 0;) {
    struct nak_round *other = &s->nak.rounds[i];
    if (!other->was_retried) continue;
    if (neap_seqno_after(r->from, other->from)) r->from = other->from;
    r->to = neap_max(r->to, other->to);
    r->count += other->count;
    *other = s->nak.rounds[--s->nak.round_count];
  }
}

void nakack_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream, nak.retry_timer);
  if (!n->params.xmit_interval) return;
  /* The retransmissions would be dropped. They are requested again when there is space. */
  if (s->backpressured && !neap_rx_space(layer)) return;
  struct nak_round *next = next_round(s);
  /* The gap_delay parameter may have been set to `tick` since this timer started. With that value,
   * gap_timer sends all NAKs periodically, so no retry is sent here. */
  if (n->params.gap_delay != GAP_DELAY_TICK && next) {
    struct nak_round r = *next;
    *next = s->nak.rounds[--s->nak.round_count];
    if (r.was_retried && s->ack.probed_at) absorb_retried_rounds(s, &r);
    retry_round(n, s, r);
    schedule_retry(n, s);
  }
  nakack_schedule_nak(n, s, false);
}

/* Requests the stream's missing messages without waiting for a timer: `max_outstanding` at first,
 * and more as these arrive. */
void nakack_send_naks_now(struct nakack *n, struct stream *s, uint32_t max_outstanding)
{
  if (!nakack_has_gap(s) || s->nak.unrecoverable || s->backpressured) return;
  if (n->params.gap_delay == GAP_DELAY_TICK) {
    run_tick(n, s);
  } else {
    clear_rounds(s);
    s->nak.highest_requested = s->win.hd;
    s->nak.max_outstanding = max_outstanding;
    s->nak.highest_scheduled = highest_requestable(n, s);
    s->nak.probe_start = 0;
    start_round(n, s);
  }
  nakack_schedule_nak(n, s, false);
}

static void apply_xmit_interval(struct nakack *n, struct stream *s)
{
  if (n->params.xmit_interval) {
    nakack_schedule_nak(n, s, false);
    return;
  }
  neap_timer_stop(&s->nak.gap_timer);
  neap_timer_stop(&s->nak.retry_timer);
}

/* Applies a new xmit_interval to the timers that repeat NAKs and announce the highest sent seqno.
 * An interval of 0 stops them. */
void nakack_on_xmit_interval_changed(struct nakack *n)
{
  struct stream *s;
  neap_each_peer (&n->layer, s) {
    if (!s->is_open || s == n->own) continue;
    apply_xmit_interval(n, s);
    if (s->replay) apply_xmit_interval(n, s->replay);
  }
  nakack_restart_announcements(n);
}

/* ---- Responses to NAKs ---- */

/* Records that the missing message `seqno` arrived as a retransmission. If the NAK delays were
 * lengthened after unnecessary NAKs, they are halved again on every BACKOFF_DECAY_REPAIRS calls. */
void nakack_on_repaired(struct nakack *n, struct stream *s, uint64_t seqno)
{
  n->metrics.repaired++;
  s->nak.reorder_delay /= 2;
  s->nak.repaired[seqno % NAKACK_RECENT_REPAIRS] = seqno;
  if (s->nak.gap_backoff && ++s->nak.gap_successes >= BACKOFF_DECAY_REPAIRS) {
    s->nak.gap_backoff--;
    s->nak.gap_successes = 0;
  }
}

/* Called when message `seqno` arrives. If the NAK for that message started a round-trip
 * measurement, updates s->nak.rtt with the elapsed time. `is_xmit` is true if the message arrived
 * as a unicast retransmission.
 *
 * The RTT is measured from a NAK to the retransmission that answers it. With multicast NAKs, any
 * copy of `seqno` counts as the answer, because a multicast retransmission looks like the
 * original. */
void nakack_sample_rtt(struct nakack *n, struct stream *s, uint64_t seqno, bool is_xmit)
{
  if (!s->nak.probe_start || s->nak.probe_seqno != seqno || !(is_xmit || use_multicast_naks(n)))
    return;
  uint64_t elapsed = (neap_now(&n->layer) - s->nak.probe_start) * (s->nak.probe_overheard ? 2 : 1);
  neap_rtt_sample(&s->nak.rtt, elapsed);
  s->nak.probe_start = 0;
}

/* Counts a duplicate of message `seqno`; `is_xmit` is true if it is a retransmission. If the
 * duplicate shows that a NAK was sent too early, lengthens the delay of later NAKs. */
void nakack_on_duplicate(struct nakack *n, struct stream *s, uint64_t seqno, bool is_xmit)
{
  bool was_repaired = s->nak.repaired[seqno % NAKACK_RECENT_REPAIRS] == seqno;
  n->metrics.duplicates++;
  /* If both the original and a retransmission arrived, the message was late rather than lost. Only
   * in that case, wait longer before the first NAK for future gaps. */
  if (is_xmit == was_repaired) return;
  n->metrics.spurious_xmits++;
  s->nak.spurious_at = neap_now(&n->layer);
  if (is_xmit && seqno == s->nak.late_seqno)
    s->nak.reorder_delay = neap_min(s->nak.lateness + s->nak.lateness / 4, n->params.xmit_interval);
  s->nak.gap_successes = 0;
  if (s->nak.gap_backoff < MAX_BACKOFF) s->nak.gap_backoff++;
}

/* Suppresses this member's pending NAK for the seqnos [from, to], because another member has just
 * multicast a NAK for them. Schedules a retry in case the retransmissions do not arrive here. */
void nakack_on_overheard_nak(struct nakack *n, struct stream *s, uint64_t from, uint64_t to)
{
  if (n->params.gap_delay == GAP_DELAY_TICK) return;
  uint64_t next = neap_max(s->nak.highest_requested, s->win.hd) + 1;
  uint64_t first =
    s->nak.gap_timer.armed ? neap_window_missing(&s->win, next, s->nak.highest_scheduled) : 0;
  if (!first || neap_seqno_after(from, first) || neap_seqno_after(first, to)) return;
  if (neap_seqno_after(to, s->nak.highest_scheduled) ||
      !neap_window_missing(&s->win, to + 1, s->nak.highest_scheduled))
    to = s->nak.highest_scheduled;
  start_rtt_probe(n, s, first, true);
  add_round(n, s, (struct nak_round){.from = first, .to = to, .interval = retry_interval(n, s)});
  s->nak.highest_requested = to;
  if (to == s->nak.highest_scheduled) {
    neap_timer_stop(&s->nak.gap_timer);
    n->metrics.xmit_suppressed++;
  }
  schedule_retry(n, s);
  nakack_schedule_nak(n, s, false);
}

/* Stops NAKs for the stream if it lacks a message that the sender has purged (a seqno up to `low`).
 * Returns true if this call stopped them. */
static bool mark_unrecoverable(struct stream *s, uint64_t low)
{
  if (s->nak.unrecoverable || !neap_seqno_after(low, s->win.hd)) return false;
  s->nak.unrecoverable = true;
  neap_timer_stop(&s->nak.gap_timer);
  neap_timer_stop(&s->nak.retry_timer);
  return true;
}

/* Called when the sender reports that it has purged its messages up to seqno `low`. If this member
 * still lacks one of them, the gap cannot be filled, so NAKs to that sender stop until the next
 * view or digest. `excluded` is true if this member is not in the sender's view. */
void nakack_on_purged(struct nakack *n, struct stream *s, uint64_t low, bool excluded)
{
  n->metrics.purge_notices_received++;
  /* A state transfer must redeliver the multicasts that the state does not include. If the sender
   * has purged some of them, the transfer has to restart. */
  if (s->replay && nakack_has_gap(s->replay) && mark_unrecoverable(s->replay, low))
    nakack_report_replay(n, NEAP_REPLAY_FAILED);
  if (!excluded) nakack_skip_purged(n, s, low);
  if (!mark_unrecoverable(s, low)) return;
  if (n->awaiting_state) return; /* The awaited state may cover the purged messages. */
  char name[NEAP_ADDR_TEXT];
  neap_warn(&n->layer, s->peer,
    "cannot recover multicasts: %.32s has already purged seqnos %llu..%llu",
    neap_peer_text(s->peer, name), (unsigned long long)(s->win.hd + 1), (unsigned long long)low);
}
