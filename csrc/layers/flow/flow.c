/* Implementation of the mfc and ufc layers. flow.h describes the protocol and its invariants. */

#include "base/minmax.h"
#include "layers/flow/flow.h"
#include "wire/compat.h"

#include <math.h>

NEAP_HEADER_ACCESSORS(neap_fc_hdr, 0);

/* A send that is blocked for this long causes a warning. The predefined stacks remove a crashed
 * member from the view in less time, so a crash alone does not cause the warning. */
#define STALL_WARNING_TIME NEAP_S(60)

/* A JGroups member ignores credit requests until it has installed the view, so it is asked several
 * times. The values are guesses. */
#define POLL_INTERVAL NEAP_S(2)
enum { MAX_POLLS = 3 };

/* Among Neap members, credits return and wake a sender in this many parts. Credits that are owed or
 * unused cannot be in flight, which limits the rate on a long path. */
enum { CREDIT_PARTS = 8 };

/* The credits with max_credits = "auto", as in JGroups' udp.xml. */
enum { AUTO_CREDITS = 4000000 };
/* The round trips that the credits and the overdraft cover: one for the data in flight, one so that
 * the rate can double, and one because the rate is measured a round trip late. */
#define AUTO_ROUNDS 3
/* The part of the overdraft that remains after a round trip without credits. A guess: repairs can
 * hold credits up for several round trips without the application being slow. */
#define OVERDRAFT_DECAY 0.95
/* The round trips without credits after which the next send ends the overdraft. Repairs take fewer,
 * even with 50 % loss. */
enum { OVERDRAFT_IDLE_ROUNDS = 20 };
/* If a message takes more round trips, an idle one before it costs less than 5 % of the rate. */
#define MAX_MESSAGE_ROUNDS 20

#define AT(member) offsetof(struct neap_flow, member)
const struct neap_attr neap_flow_attrs[] = {
  {NEAP_PARAM, "max_credits", AT(max_credits), "bytes", 0, 1000, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0", .visibility = NEAP_COMMON,
    .doc =
      "Maximum number of bytes sent to a receiver and not yet processed by it. Lowering it "
      "does not affect messages in flight. Use the same value at all members. A sender with a "
      "much lower value runs out of credits before its receivers replenish them; it "
      "then blocks for `max_block_time`, once for each of them. The value `auto` (0) means 4MB. "
      "Among Neap members, it grows to what the receivers process in three round trips, "
      "including the retries that loss requires, and one "
      "more message, up to 400MB, except with virtual synchrony. Only a number at the sender "
      "prevents that. The last message sent can exceed the limit. So can those that arrive "
      "behind a lost one: by `max_credits`, or with `auto` up to the sender's `window_bytes`."},
  {NEAP_PARAM, "min_threshold", AT(min_threshold), "", 400000, 0, 900000, .type = NEAP_REAL,
    .live = NEAP_NOW,
    .doc = "A receiver replenishes a sender's credits when they fall to this fraction of "
           "`max_credits`. Values below 0.5 act as 0.5, and if the sender is a Neap member, values "
           "below 0.875 act as 0.875."},
  {NEAP_PARAM, "min_credits", AT(min_credits), "bytes", 0, 0, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0",
    .doc = "A receiver replenishes a sender's credits when they fall to this number of bytes. "
           "The lower bounds of `min_threshold` apply here too. The value `auto` (0) uses "
           "`min_threshold` instead."},
  {NEAP_PARAM, "max_block_time", AT(max_block_time), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600),
    .live = NEAP_TICK,
    .doc = "Time a send may be blocked before the sender requests credits from the receivers."},
  {NEAP_GAUGE, "unapplied_bytes", AT(unapplied_bytes), "bytes",
    .doc = "Number of received bytes that the application has not finished processing."},
  {NEAP_COUNTER, "blocked", AT(blocked), "sends",
    .doc = "Number of sends that blocked, probably for lack of credits: the remaining credits "
           "were below half of `max_credits` or below the replenishment threshold."},
  {NEAP_COUNTER, "credit_responses_sent", AT(credit_responses_sent), "messages",
    .doc = "Number of credit replenishments sent."},
  {NEAP_COUNTER, "credit_responses_received", AT(credit_responses_received), "messages",
    .doc = "Number of credit replenishments received."},
  {NEAP_COUNTER, "credit_requests_sent", AT(credit_requests_sent), "messages",
    .doc = "Number of credit requests sent to receivers."},
  {NEAP_COUNTER, "credit_requests_received", AT(credit_requests_received), "messages",
    .doc = "Number of credit requests received from blocked senders."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid flow control messages dropped."},
  {NEAP_END},
};

const struct neap_constraint neap_flow_constraints[] = {
  {.lower = "min_credits",
    .upper = "max_credits",
    .reason = "a sender could never hold the minimum number of credits"},
  {0},
};

/* ---- Limiting the application's sends ---- */

static struct flow_stream *stream_of(struct neap_flow *f, struct flow_peer *c)
{
  return f->multicast ? &f->mcast : c->stream;
}

/* Returns the unspent credits in bytes, where `limit` is the total granted so far. The result is
 * negative if a message was larger than the credits that remained. */
static int64_t credits_left(const struct flow_stream *s, uint64_t limit)
{
  return (int64_t)(limit - s->spent);
}

static uint64_t initial_credits(const struct neap_flow *f)
{
  return f->max_credits ? f->max_credits : neap_max(AUTO_CREDITS, 2 * f->min_credits);
}

/* Returns true if more than the credits may be outstanding between this member and `peer`. */
static bool may_overdraw(const struct neap_flow *f, const struct neap_peer *peer)
{
  return !f->max_credits && neap_window_may_grow(f->layer.stack, peer);
}

/* Returns the level, in bytes, to which a sender's credits may fall before they are replenished.
 * This is min_credits if set, and otherwise the fraction min_threshold of max_credits. */
static uint64_t low_water_mark(const struct neap_flow *f)
{
  uint64_t low = (uint64_t)((double)f->credits * f->min_threshold);
  if (f->min_credits) low = f->min_credits;
  return neap_min(low, f->credits);
}

/* Makes the application's sends block once the total of credits used (s->spent) reaches `limit`.
 * The stack does the blocking (core/gate.h), but it counts all bytes sent (s->charged), including
 * those that cost no credits. It is therefore given s->charged plus the remaining credits as its
 * limit. */
static void set_gate_limit(struct neap_flow *f, struct flow_stream *s, uint64_t limit)
{
  int64_t left = credits_left(s, limit + s->overdraft);
  uint64_t gate_limit = s->charged + (uint64_t)left;
  if (left < 0 && s->charged < (uint64_t)-left) gate_limit = 0;
  if (gate_limit == s->gate_limit) return;
  s->gate_limit = gate_limit;
  neap_gate_set_limit(&f->layer, s->peer, gate_limit, UINT64_MAX);
}

/* Makes multicasts block when the credits from the slowest member run out. Removes the limit if the
 * view has no other members. */
static void update_mcast_gate(struct neap_flow *f)
{
  const struct flow_peer *c;
  bool any = false;
  neap_each_peer (&f->layer, c) {
    if (!c->is_member) continue;
    if (!any || (int64_t)(c->limit - f->limit) < 0) f->limit = c->limit;
    any = true;
  }
  if (any) {
    set_gate_limit(f, &f->mcast, f->limit);
  } else {
    f->mcast.gate_limit = UINT64_MAX;
    f->limit = f->mcast.spent + f->credits;
    neap_gate_clear_limit(&f->layer, NULL);
  }
}

static void update_gate(struct neap_flow *f, struct flow_peer *c)
{
  if (f->multicast)
    update_mcast_gate(f);
  else if (c->is_member)
    set_gate_limit(f, c->stream, c->limit);
}

/* Sends a REPLENISH or REQUEST message for `bytes` credits. */
static void send_credit_msg(struct neap_flow *f, struct flow_peer *c, unsigned type, uint64_t bytes)
{
  uint8_t number[9]; /* A compressed long: one length byte and up to eight value bytes. */
  struct neap_writer w = {number, number + sizeof number, false};
  /* JGroups passes a message with NO_FC to the application without looking for this header. */
  struct neap_msg *m = neap_msg_new_internal(&f->layer, c->peer, NEAP_OOB | NEAP_DONT_BUNDLE);
  neap_write_clong(&w, bytes);
  neap_msg_init_body(m, number, (uint32_t)(w.at - number));
  m->type = NEAP_TYPE_LONG;
  *neap_fc_hdr_put(m, &f->layer) = (struct neap_fc_hdr){.type = (int8_t)type};
  if (type == NEAP_FC_REPLENISH)
    f->credit_responses_sent++;
  else
    f->credit_requests_sent++;
  if (type == NEAP_FC_REPLENISH && f->layer.stack->transport.over_tcp &&
      neap_peer_is_neap(c->peer)) {
    struct neap_msg *copy = neap_msg_clone(m);
    copy->flags |= NEAP_NO_RELIABILITY;
    copy->marks |= NEAP_EXPEDITED;
    neap_pass_down_msg(&f->layer, copy);
  }
  neap_pass_down_msg(&f->layer, m);
}

/* ---- Receiver ---- */

/* Returns credits to a sender for the bytes that this member has processed, once they reach a
 * threshold. The threshold is at most max_credits / 2, which a sender with a large message may be
 * waiting for. While a lost message is being retransmitted, it is low for JGroups senders too. */
static void replenish(struct neap_flow *f, struct flow_peer *c)
{
  uint64_t threshold = f->credits - low_water_mark(f);
  uint64_t backlog = may_overdraw(f, c->peer) ? c->backlog : neap_min(c->backlog, f->credits);
  int64_t owed = (int64_t)(c->applied->bytes + backlog - c->replenished);
  bool is_early = c->backlog || neap_peer_is_neap(c->peer);
  threshold = neap_min(threshold, f->credits / (is_early ? CREDIT_PARTS : 2));
  if (c->small_request && threshold > c->small_request / 2) threshold = c->small_request / 2;
  if (owed <= 0 || owed < (int64_t)threshold) return;
  /* Credits would reopen the connection to a dead member. A live one can request them. */
  if (f->layer.view && !neap_in_view(f->layer.view, c->peer)) return;
  c->replenished += (uint64_t)owed;
  c->stale_until = neap_now(&f->layer) + f->max_block_time;
  send_credit_msg(f, c, NEAP_FC_REPLENISH, (uint64_t)owed);
}

/* Handles a sender's request for `missing` credits. Withholds the credits for received bytes that
 * the application has not processed yet, and grants the rest. replenish() sends the withheld
 * credits later. */
static void on_credit_request(struct neap_flow *f, struct flow_peer *c, uint64_t missing)
{
  uint64_t unapplied = c->applied ? c->arrived - c->applied->bytes : 0;
  f->credit_requests_received++;
  if (missing < f->credits / 2) c->small_request = missing;
  bool is_stale = neap_peer_is_neap(c->peer) && neap_now(&f->layer) < c->stale_until;
  c->stale_until = 0;
  if (is_stale) return;
  if (missing <= unapplied) return;
  if (c->applied) c->replenished = c->applied->bytes;
  send_credit_msg(f, c, NEAP_FC_REPLENISH, missing - unapplied);
}

/* Records that nakack or unicast is buffering `bytes` from the peer until a lost message arrives.
 * Returns credits for those bytes in advance, so that the loss does not block the sender. */
static void on_backlog(struct neap_flow *f, struct flow_peer *c, uint64_t bytes)
{
  if (!c->applied) c->applied = neap_byte_counter_new(&f->layer, c->peer);
  c->backlog = bytes;
  /* Buffered bytes that were discarded, or that cost no credits, will never be counted as applied.
   * An advance for them must not be deducted from later credits. */
  c->replenished = neap_min(c->replenished, c->arrived + bytes);
  if (bytes > c->max_backlog) c->max_backlog = bytes;
  replenish(f, c);
}

/* ---- Sender ---- */

/* True if the remaining credits are low enough to be the likely cause of a blocked send. `limit` is
 * the total of credits granted so far. */
static bool is_low_on_credits(
  const struct neap_flow *f, const struct flow_stream *s, uint64_t limit)
{
  uint64_t low = low_water_mark(f), half = f->credits / 2;
  return credits_left(s, limit + s->overdraft) < (int64_t)neap_max(low, half);
}

/* Returns the longest round trip to the receivers of `s`, or 0 if they must not be overdrawn.
 * Raises *reply_time to the longest that includes retries. */
static uint64_t round_trip(
  const struct neap_flow *f, const struct flow_stream *s, uint64_t *reply_time)
{
  const struct neap_view *view = f->layer.view;
  uint32_t count = s->peer ? 1 : view ? view->count : 0;
  uint64_t rtt = 0;
  for (uint32_t i = 0; i < count; i++) {
    const struct neap_peer *peer = s->peer ? s->peer : view->members[i];
    if (!may_overdraw(f, peer)) return 0;
    rtt = neap_max(rtt, peer->base_rtt);
    *reply_time = neap_max(*reply_time, peer->base_reply_time);
  }
  return rtt;
}

/* Ends the overdraft. The caller must update the gate. */
static void reset_overdraft(struct flow_stream *s)
{
  s->overdraft = s->round_start = 0;
}

/* Once per round trip, adapts the overdraft to the rate at which `limit` has grown. */
static void update_overdraft(struct neap_flow *f, struct flow_stream *s, uint64_t limit)
{
  if (s->round_limit == limit) return;
  uint64_t now = neap_now(&f->layer), reply_time = 0, rtt = round_trip(f, s, &reply_time);
  if (!rtt) return;
  struct neap_gate_position admitted = neap_gate_admitted(&f->layer, s->peer);
  if (s->round_start) {
    double rounds = (double)(now - s->round_start) / (double)rtt;
    if (rounds <= 1) return;
    double per_round = (double)(int64_t)(limit - s->round_limit) / rounds;
    /* Credits stay out while their data, or the message that returns them, is being repaired. */
    double needed = AUTO_ROUNDS * per_round * (double)reply_time / (double)rtt;
    /* The credits of a message return all at once. Unless the overdraft covers one of the mean
     * size, the path is idle for a round trip before each large message. */
    if (rounds < MAX_MESSAGE_ROUNDS && admitted.messages > s->round_admitted.messages)
      needed += ((double)admitted.bytes - (double)s->round_admitted.bytes) /
                (double)(admitted.messages - s->round_admitted.messages);
    double wanted = fmin(needed, NEAP_MAX_AUTO_WINDOW_BYTES) - (double)f->credits;
    s->overdraft = (uint64_t)fmax(wanted, (double)s->overdraft * pow(OVERDRAFT_DECAY, rounds));
  }
  s->round_start = now;
  s->round_limit = limit;
  s->round_admitted = admitted;
  s->overdraft_expiry = now + OVERDRAFT_IDLE_ROUNDS * rtt;
  set_gate_limit(f, s, limit);
}

/* Ends an overdraft that no recent credits justify, and returns true if so. */
static bool expire_overdraft(struct neap_flow *f, struct flow_stream *s)
{
  if (!s->overdraft || neap_now(&f->layer) < s->overdraft_expiry) return false;
  reset_overdraft(s);
  return true;
}

/* Adds `bytes` credits, unless an expedited copy of the message has already done so. */
static void on_replenish(struct neap_flow *f, struct flow_peer *c, uint64_t bytes, bool is_copy)
{
  struct flow_stream *s = stream_of(f, c);
  f->credit_responses_received += !is_copy;
  if (!c->is_member) return;
  if (is_copy) {
    c->expedited += bytes;
  } else if (c->expedited) {
    uint64_t known = neap_min(c->expedited, bytes);
    c->expedited -= known;
    bytes -= known;
    if (!bytes) return;
  }
  uint64_t missing = (uint64_t)((int64_t)f->credits - credits_left(s, c->limit));
  c->limit += bytes < missing ? bytes : missing;
  update_gate(f, c);
  update_overdraft(f, s, f->multicast ? f->limit : c->limit);
  /* Credits have arrived. If a send is still blocked, wait a full max_block_time before requesting
   * more. */
  if (s->request_timer.armed || s->retry_timer.armed) {
    neap_timer_stop(&s->retry_timer);
    if (neap_gate_has_waiter(&f->layer, s->peer))
      neap_timer_start(&f->layer, &s->request_timer, f->max_block_time);
    else
      neap_timer_stop(&s->request_timer);
  }
}

/* Sends a credit request to each receiver for which this sender is low on credits. */
static void request_credits(struct neap_flow *f, struct flow_stream *s)
{
  struct flow_peer *c;
  neap_each_peer (&f->layer, c) {
    if (!c->is_member || stream_of(f, c) != s || !is_low_on_credits(f, s, c->limit)) continue;
    c->sent_request = neap_peer_is_neap(c->peer);
    send_credit_msg(
      f, c, NEAP_FC_REQUEST, (uint64_t)((int64_t)f->credits - credits_left(s, c->limit)));
  }
}

/* Warns once about a send that has been blocked for a long time, by this layer or any other,
 * because it looks like a hang to the user. */
static void warn_if_stalled(struct neap_flow *f, struct flow_stream *s)
{
  if (neap_now(&f->layer) < s->warn_at) return;
  s->warn_at = UINT64_MAX;
  neap_warn(&f->layer, s->peer,
    "send to %s blocked for a minute: a member is slow or unreachable in one direction; "
    "run `why` for details",
    s->peer ? s->peer->name : "the group");
}

/* Requests credits after a send has been blocked for max_block_time. Retries use a background
 * timer, so that a permanently blocked send does not keep a simulation from becoming idle. */
static void on_request_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_stream *s = NEAP_CONTAINER_OF(timer, struct flow_stream, request_timer);
  if (!neap_gate_has_waiter(layer, s->peer)) return;
  request_credits(f, s);
  warn_if_stalled(f, s);
  neap_timer_start(layer, &s->retry_timer, f->max_block_time);
}

static void on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  on_request_timer(
    layer, &NEAP_CONTAINER_OF(timer, struct flow_stream, retry_timer)->request_timer);
}

/* Starts the credit request timer when an application send blocks. The timer also warns about long
 * stalls, so it is started even if another layer has blocked the send. */
static void on_send_blocked(struct neap_flow *f, struct flow_stream *s, uint64_t limit)
{
  f->blocked += is_low_on_credits(f, s, limit);
  s->warn_at = neap_now(&f->layer) + STALL_WARNING_TIME;
  neap_timer_start(&f->layer, &s->request_timer, f->max_block_time);
}

/* ---- Peers ---- */

static void init_stream(struct neap_flow *f, struct flow_stream *s, struct neap_peer *peer)
{
  s->peer = peer;
  s->charged = neap_gate_admitted(&f->layer, peer).bytes;
  s->gate_limit = UINT64_MAX;
  neap_timer_init(&f->layer, &s->request_timer, on_request_timer);
  neap_timer_init_background(&f->layer, &s->retry_timer, on_retry_timer);
}

static void stop_timers(struct flow_stream *s)
{
  neap_timer_stop(&s->request_timer);
  neap_timer_stop(&s->retry_timer);
}

static void on_poll_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_peer *c = NEAP_CONTAINER_OF(timer, struct flow_peer, poll_timer);
  char name[NEAP_ADDR_TEXT];
  if (neap_compat_has_seen(c->peer, f->multicast ? NEAP_ROLE_MFC : NEAP_ROLE_UFC)) return;
  if (c->polls_sent++ < MAX_POLLS) {
    send_credit_msg(f, c, NEAP_FC_REQUEST, 1);
    neap_timer_start(layer, timer, POLL_INTERVAL);
    return;
  }
  neap_warn(layer, c->peer,
    "%s does not answer credit requests; if its JGroups stack has no %s, sends will block "
    "unless this layer is removed",
    neap_peer_text(c->peer, name), f->multicast ? "MFC" : "UFC");
}

/* Records whether peer `c` is in the view (`member`). A peer that joins starts with full credits in
 * both directions. A peer that leaves no longer limits this member's sends.
 *
 * A reunited peer gets full credits even if it never left this member's view, because it will not
 * return those for the messages that it skips. Credits owed to it are kept: it may have installed
 * the merge view first and spent them since. */
static void set_member(struct neap_flow *f, struct flow_peer *c, bool member)
{
  bool reunited = neap_is_reunited(f->layer.view, c->peer);
  if (c->is_member == member && !reunited) return;
  c->is_member = member;
  c->backlog = c->expedited = 0;
  c->polls_sent = 0;
  neap_timer_stop(&c->poll_timer);
  if (member && neap_peer_is_jgroups(c->peer))
    neap_timer_start(&f->layer, &c->poll_timer, POLL_INTERVAL);
  if (member) {
    reset_overdraft(stream_of(f, c));
    c->limit = stream_of(f, c)->spent + f->credits;
    if (c->applied && (!reunited || c->replenished > c->applied->bytes))
      c->replenished = c->applied->bytes;
  } else if (!f->multicast) {
    stop_timers(c->stream);
    c->stream->gate_limit = UINT64_MAX;
    neap_gate_clear_limit(&f->layer, c->peer);
  }
  if (!f->multicast) update_gate(f, c);
}

static struct flow_peer *peer_state(struct neap_flow *f, struct neap_peer *peer)
{
  struct flow_peer *c = neap_peer_state(&f->layer, peer);
  if (c->peer) return c;
  c->peer = peer;
  neap_timer_init_background(&f->layer, &c->poll_timer, on_poll_timer);
  if (f->multicast) return c;
  init_stream(f, c->stream, peer);
  if (!peer->self && neap_in_view(f->layer.view, peer)) set_member(f, c, true);
  return c;
}

void neap_flow_gate_opened(struct neap_layer *layer, struct neap_peer *peer)
{
  if (!peer->self && neap_in_view(layer->view, peer)) peer_state((struct neap_flow *)layer, peer);
}

/* A JGroups receiver keeps the credits that it owes until the sender's have fallen to the low water
 * mark, which is below half. A sender must not wait for more than that to be available. */
static void update_ample_space(struct neap_flow *f)
{
  bool is_mixed = f->layer.view && !neap_view_all_neap(f->layer.view);
  neap_gate_set_ample_space(
    &f->layer, is_mixed ? low_water_mark(f) / 2 + 1 : f->credits / CREDIT_PARTS);
}

static void on_view(struct neap_flow *f)
{
  const struct neap_view *v = f->layer.view;
  struct flow_peer *c;
  update_ample_space(f);
  for (uint32_t i = 0; i < v->count; i++) {
    struct neap_peer *peer = v->members[i];
    bool is_used = f->multicast || neap_peer_is_jgroups(peer) || neap_gate_is_open(&f->layer, peer);
    if (is_used && !peer->self) peer_state(f, peer);
  }
  neap_each_peer (&f->layer, c) set_member(f, c, neap_in_view(v, c->peer));
  if (f->multicast) update_mcast_gate(f);
}

/* ---- Handlers ---- */

int neap_flow_open(struct neap_layer *layer, struct neap_error *err)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  f->credits = initial_credits(f);
  if (f->multicast) init_stream(f, &f->mcast, NULL);
  return 0;
}

/* True if `m` costs credits. Empty and NO_FC messages are free. So is a message that is delivered
 * again after a state transfer (NEAP_REPLAYED), because its first delivery was counted. */
static bool costs_credits(const struct neap_msg *m)
{
  return m->len && !(m->flags & (NEAP_NO_FC | NEAP_FROM_OPTIONAL)) && !(m->marks & NEAP_REPLAYED);
}

static void exempt_if_unreliable(struct neap_msg *m)
{
  if (m->flags & NEAP_NO_RELIABILITY) m->flags |= NEAP_NO_FC;
}

/* Spends credits for a batch of multicasts. The stack has already counted m->charge bytes against
 * the application's send limit for each message. That normally equals the cost in credits, so the
 * limit is updated only if the two differ. */
static void spend_mcast(struct neap_flow *f, const struct neap_batch *batch)
{
  uint64_t charged = 0, spent = 0, mismatch = 0;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    exempt_if_unreliable(m);
    uint64_t cost = costs_credits(m) ? m->len : 0;
    charged += m->charge;
    spent += cost;
    mismatch |= cost ^ m->charge;
  }
  f->mcast.charged += charged;
  f->mcast.spent += spent;
  if (expire_overdraft(f, &f->mcast) || mismatch) update_mcast_gate(f);
}

static void spend_ucast(struct neap_flow *f, const struct neap_batch *batch)
{
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to->self) continue;
    struct flow_peer *c = peer_state(f, m->to);
    exempt_if_unreliable(m);
    uint64_t cost = costs_credits(m) ? m->len : 0;
    c->stream->charged += m->charge;
    c->stream->spent += cost;
    if (expire_overdraft(f, c->stream) || cost != m->charge) update_gate(f, c);
  }
}

void neap_flow_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  if (!batch->first->to == f->multicast) {
    if (f->multicast)
      spend_mcast(f, batch);
    else
      spend_ucast(f, batch);
  }
  neap_pass_down(layer, batch);
}

/* Adds the credits in a REPLENISH message to this member's balance, or answers a REQUEST for
 * credits. Counts any other message as malformed. Frees `m`. */
static void on_credit_msg(struct neap_flow *f, struct neap_msg *m)
{
  struct flow_peer *c = peer_state(f, m->from);
  struct neap_reader r = neap_reader_of(m->body, m->len);
  unsigned type = (unsigned)neap_fc_hdr_get(m, &f->layer)->type;
  uint64_t bytes = neap_read_clong(&r);
  if (m->type != NEAP_TYPE_LONG || r.fault || c->peer->self)
    f->malformed++;
  else if (type == NEAP_FC_REPLENISH)
    on_replenish(f, c, bytes, m->flags & NEAP_NO_RELIABILITY);
  else if (type == NEAP_FC_REQUEST)
    on_credit_request(f, c, bytes);
  else
    f->malformed++;
  neap_msg_free(m);
}

/* Counts the received bytes of `m` and the messages after it in the batch, and arranges to be
 * notified when the application has processed them. Stops at the first credit message (REPLENISH or
 * REQUEST) and returns it. Returns NULL if there is none. */
static struct neap_msg *count_received(struct neap_flow *f, struct neap_msg *m)
{
  struct neap_layer *layer = &f->layer;
  bool is_controlled = !m->to == f->multicast && !m->from->self;
  struct flow_peer *c = is_controlled ? peer_state(f, m->from) : NULL;
  for (; m && !neap_fc_hdr_get(m, layer); m = m->next) {
    if (!is_controlled || !costs_credits(m)) continue;
    if (!c->applied) c->applied = neap_byte_counter_new(layer, c->peer);
    if (m->byte_counter) neap_byte_counter_detach(m); /* From a layer below, or an earlier pass. */
    neap_byte_counter_attach(c->applied, m);
    c->arrived += m->len;
    f->unapplied_bytes += m->len;
  }
  return m;
}

void neap_flow_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m = NULL;
  if (!batch->first->to == f->multicast || neap_batch_has(batch, layer, 0))
    m = count_received(f, batch->first);
  if (!m) { /* No credit messages, so the batch stays intact. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (neap_fc_hdr_get(m, layer)) {
      on_credit_msg(f, m);
      if (batch->first) count_received(f, batch->first);
    } else {
      neap_batch_push(&out, m);
    }
  }
  neap_pass_up(layer, &out);
}

/* Returns the credits for a message that a lower layer has dropped. */
static void on_dropped(struct neap_flow *f, const struct neap_msg_dropped_event *event)
{
  struct neap_msg *m = event->msg;
  if (!m->to != f->multicast || (event->outgoing && m->to && m->to->self)) return;
  if (!event->outgoing) {
    count_received(f, m); /* It counts as processed when the event is freed. */
    return;
  }
  struct flow_peer *c = m->to ? peer_state(f, m->to) : NULL;
  struct flow_stream *s = stream_of(f, c);
  uint64_t cost = costs_credits(m) ? neap_min(m->len, m->charge) : 0;
  s->charged -= m->charge; /* The gate has refunded it. */
  s->spent -= cost;
  neap_each_peer (&f->layer, c) { /* A member that has joined since has not been charged for it. */
    if (!c->is_member || stream_of(f, c) != s) continue;
    if (credits_left(s, c->limit) > (int64_t)f->credits) c->limit = s->spent + f->credits;
    if (!f->multicast) update_gate(f, c);
  }
  if (f->multicast) update_mcast_gate(f);
}

enum neap_verdict neap_flow_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  if (event->kind == NEAP_EVENT_VIEW) {
    on_view(f);
  } else if (event->kind == NEAP_EVENT_SEND_BLOCKED && !event->send_blocked.peer == f->multicast) {
    if (f->multicast) {
      on_send_blocked(f, &f->mcast, f->limit);
    } else if (!event->send_blocked.peer->self) {
      struct flow_peer *c = peer_state(f, event->send_blocked.peer);
      if (c->is_member) on_send_blocked(f, c->stream, c->limit);
    }
  } else if (event->kind == NEAP_EVENT_BYTES_CONSUMED) {
    struct flow_peer *c = peer_state(f, event->bytes_consumed.peer);
    f->unapplied_bytes -= c->applied->bytes - c->last_applied;
    c->last_applied = c->applied->bytes;
    replenish(f, c);
  } else if (event->kind == NEAP_EVENT_MSG_DROPPED && up) {
    on_dropped(f, &event->msg_dropped);
  } else if (event->kind == NEAP_EVENT_BACKLOG && f->multicast == event->backlog.is_multicast) {
    on_backlog(f, peer_state(f, event->backlog.peer), event->backlog.bytes);
    return NEAP_STOP;
  }
  return NEAP_PASS;
}

void neap_flow_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_peer *c;
  uint64_t delta = initial_credits(f) - f->credits; /* Wraps around for a decrease. */
  f->credits += delta;
  update_ample_space(f);
  neap_each_peer (layer, c) {
    if (c->is_member) c->limit += delta;
    reset_overdraft(stream_of(f, c));
    if (c->is_member && c->sent_request && (int64_t)delta > 0) {
      c->sent_request = false;
      /* A request for 0 credits tells the peer to return to its normal replenishment threshold. */
      send_credit_msg(f, c, NEAP_FC_REQUEST, 0);
    }
    if (c->is_member && !f->multicast) update_gate(f, c);
    if (c->applied) replenish(f, c);
  }
  if (f->multicast) update_mcast_gate(f);
}

void neap_flow_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_peer *c = state;
  if (!c->peer) return;
  if (!f->multicast) stop_timers(c->stream);
  neap_timer_stop(&c->poll_timer);
  f->unapplied_bytes -= c->arrived - c->last_applied;
  if (c->applied) neap_byte_counter_close(c->applied);
}

void neap_flow_check(const struct neap_layer *layer)
{
  const struct neap_flow *f = (const struct neap_flow *)layer;
  const struct flow_peer *c;
  uint64_t unapplied = 0;
  bool limit_found = !f->multicast;
  neap_each_peer (layer, c) {
    const struct flow_stream *s = f->multicast ? &f->mcast : c->stream;
    unapplied += c->arrived - c->last_applied;
    if (c->applied) NEAP_ASSERT(c->last_applied <= c->applied->bytes);
    if (c->applied) NEAP_ASSERT(c->replenished <= c->applied->bytes + c->max_backlog);
    if (!c->is_member) continue;
    NEAP_ASSERT(credits_left(s, c->limit) <= (int64_t)f->credits);
    NEAP_ASSERT(!f->multicast || (int64_t)(c->limit - f->limit) >= 0);
    limit_found |= c->limit == f->limit;
  }
  NEAP_ASSERT(unapplied == f->unapplied_bytes);
  /* If multicasts are limited at all, f->limit must be the credit limit of a current member. */
  NEAP_ASSERT(limit_found || f->mcast.gate_limit == UINT64_MAX);
}

/* ---- Operations ---- */

static int op_credits(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_peer *c;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++)
    neap_flow_gate_opened(layer, layer->view->members[i]); /* Also list the unused credits. */
  neap_result_list(result, NULL);
  neap_each_peer (layer, c) {
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", c->peer);
    neap_result_address(result, "member_address", c->peer);
    const struct flow_stream *s = stream_of(f, c);
    if (c->is_member)
      neap_result_int(result, "remaining", credits_left(s, c->limit + s->overdraft));
    if (c->applied) {
      neap_result_uint(result, "unapplied", c->arrived - c->applied->bytes);
      neap_result_int(result, "owed", (int64_t)(c->applied->bytes + c->backlog - c->replenished));
    }
    neap_result_end(result);
  }
  return 0;
}

/* Restores full credits, as if every receiver had replenished them. */
static int op_unblock(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct flow_peer *c;
  neap_each_peer (layer, c) {
    if (!c->is_member) continue;
    c->limit = stream_of(f, c)->spent + f->credits;
    if (!f->multicast) update_gate(f, c);
  }
  if (f->multicast) update_mcast_gate(f);
  return 0;
}

const struct neap_op neap_flow_ops[] = {
  {"credits",
    "Lists the credits per member, in bytes: remaining (available for sending to the member), "
    "unapplied (received from the member but not yet processed by the application) and owed (due "
    "to be returned to the member).",
    op_credits},
  {"unblock", "Restores full credits for all members without waiting for replenishment.",
    op_unblock},
  {0},
};
