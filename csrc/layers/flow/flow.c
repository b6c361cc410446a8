
#include <inttypes.h>

#include "base/text.h"
#include "layers/flow/flow.h"

NEAP_HEADER_ACCESSORS(neap_fc_hdr, 0);

/* Longer than it takes to put out the dead, with the timeouts that are shipped. */
#define STANDSTILL NEAP_S(60)

/* ---- streams ---- */

static struct neap_stream *stream_of(struct neap_flow *f, struct neap_credit *c)
{
  return f->multicast ? &f->all : &c->stream;
}

/* Credits left of what lets the stream go up to `limit`; below 0 when one large message took more
 * than there was. */
static int64_t left_of(const struct neap_stream *s, uint64_t limit)
{
  return (int64_t)(limit - s->spent);
}

static uint64_t low_mark(const struct neap_flow *f)
{
  uint64_t low = (uint64_t)((double)f->credits * f->min_threshold);
  if (f->min_credits) low = f->min_credits;
  return low < f->credits ? low : f->credits;
}

/* Tells the gate how far the stream may go. */
static void publish(struct neap_flow *f, struct neap_stream *s, uint64_t limit)
{
  int64_t left = left_of(s, limit);
  uint64_t horizon = s->passed + (uint64_t)left;
  if (left < 0 && s->passed < (uint64_t)-left) horizon = 0;
  if (horizon == s->horizon) return;
  s->horizon = horizon;
  neap_gate_set_limit(&f->layer, s->peer, horizon, UINT64_MAX);
}

/* The lowest limit of all members bounds the multicasts; with nobody else there is none. */
static void publish_all(struct neap_flow *f)
{
  const struct neap_credit *c;
  bool any = false;
  neap_each_peer (&f->layer, c) {
    if (!c->member) continue;
    if (!any || (int64_t)(c->limit - f->limit) < 0) f->limit = c->limit;
    any = true;
  }
  if (any) {
    publish(f, &f->all, f->limit);
  } else {
    f->all.horizon = UINT64_MAX;
    f->limit = f->all.spent + f->credits;
    neap_gate_clear_limit(&f->layer, NULL);
  }
}

static void publish_credit(struct neap_flow *f, struct neap_credit *c)
{
  if (f->multicast)
    publish_all(f);
  else if (c->member)
    publish(f, &c->stream, c->limit);
}

/* ---- credits on the wire ---- */

static void tell(struct neap_flow *f, struct neap_credit *c, unsigned type, uint64_t bytes)
{
  uint8_t number[9];
  struct neap_writer w = {number, number + sizeof number, false};
  struct neap_msg *m =
    neap_msg_new_internal(&f->layer, c->peer, NEAP_OOB | NEAP_DONT_BUNDLE | NEAP_NO_FC);
  neap_write_clong(&w, bytes);
  neap_msg_set_body(m, number, (uint32_t)(w.at - number));
  m->type = NEAP_TYPE_LONG;
  *neap_fc_hdr_put(m, &f->layer) = (struct neap_fc_hdr){.type = (int8_t)type};
  ++*(type == NEAP_FC_REPLENISH ? &f->credit_responses_sent : &f->credit_requests_sent);
  neap_pass_down_msg(&f->layer, m);
}

/* ---- as a receiver ---- */

/* Gives back what is done with, once it is worth a message.  Half is always worth one: the gate
 * admits a message that is larger than the room when half of the credits are there, and who waits
 * for that has sent more than the other half. */
static void replenish(struct neap_flow *f, struct neap_credit *c)
{
  uint64_t enough = f->credits - low_mark(f), half = f->credits / 2;
  uint64_t behind = c->behind < f->credits ? c->behind : f->credits;
  int64_t due = (int64_t)(c->tally->bytes + behind - c->replenished);
  if (enough > half) enough = half;
  if (c->stuck_at && enough > c->stuck_at / 2) enough = c->stuck_at / 2;
  if (c->behind) enough /= 4; /* There is more on its way: it may not stop for the last bit. */
  if (due <= 0 || due < (int64_t)enough) return;
  c->replenished += (uint64_t)due;
  tell(f, c, NEAP_FC_REPLENISH, (uint64_t)due);
}

/* A sender lacks so much.  What waits here is given when it is done with, as ever. */
static void requested(struct neap_flow *f, struct neap_credit *c, uint64_t lacks)
{
  uint64_t waits = c->tally ? c->arrived - c->tally->bytes : 0;
  f->credit_requests_received++;
  if (lacks < f->credits / 2) c->stuck_at = lacks;
  if (lacks <= waits) return;
  if (c->tally) c->replenished = c->tally->bytes;
  tell(f, c, NEAP_FC_REPLENISH, lacks - waits);
}

/* So many bytes wait below for a message that was lost. */
static void waits_behind(struct neap_flow *f, struct neap_credit *c, uint64_t bytes)
{
  if (!c->tally) c->tally = neap_byte_counter_new(&f->layer, c->peer);
  c->behind = bytes;
  if (bytes > c->behind_most) c->behind_most = bytes;
  replenish(f, c);
}

/* ---- as a sender ---- */

/* The members that hold a stream back: so much is missing that the gate may wait for it. */
static bool scarce(const struct neap_flow *f, const struct neap_stream *s, uint64_t limit)
{
  uint64_t low = low_mark(f), half = f->credits / 2;
  return left_of(s, limit) < (int64_t)(low > half ? low : half);
}

static void replenished(struct neap_flow *f, struct neap_credit *c, uint64_t bytes)
{
  struct neap_stream *s = stream_of(f, c);
  f->credit_responses_received++;
  if (!c->member) return;
  uint64_t lacks = (uint64_t)((int64_t)f->credits - left_of(s, c->limit));
  c->limit += bytes < lacks ? bytes : lacks;
  publish_credit(f, c);
  if (s->wait.armed || s->again.armed) { /* It waits for the next ones from now on. */
    neap_timer_stop(&s->again);
    if (neap_gate_wanted(&f->layer, s->peer) && f->max_block_time)
      neap_timer_start(&f->layer, &s->wait, f->max_block_time);
    else
      neap_timer_stop(&s->wait);
  }
}

static void request(struct neap_flow *f, struct neap_stream *s)
{
  struct neap_credit *c;
  neap_each_peer (&f->layer, c) {
    if (!c->member || stream_of(f, c) != s || !scarce(f, s, c->limit)) continue;
    c->asked = c->peer->generation != 0;
    tell(f, c, NEAP_FC_REQUEST, (uint64_t)((int64_t)f->credits - left_of(s, c->limit)));
  }
}

/* Whichever layer lacks the room: it looks like a hang, so it is said, once. */
static void tell_standstill(struct neap_flow *f, struct neap_stream *s)
{
  if (neap_now(&f->layer) < s->tell_at) return;
  s->tell_at = UINT64_MAX;
  neap_warn(&f->layer, s->peer,
    "no room for a minute to send to %.32s: a member is slow or cut off one way; `why` says more",
    s->peer ? s->peer->name : "all");
}

/* A send has waited for max_block_time.  The receivers know it from now on; asking again, in case
 * what they gave was lost too, is not worth keeping a simulation going. */
static void wait_due(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_stream *s = NEAP_CONTAINER_OF(timer, struct neap_stream, wait);
  if (!neap_gate_wanted(layer, s->peer)) return;
  request(f, s);
  tell_standstill(f, s);
  if (f->max_block_time) neap_timer_start(layer, &s->again, f->max_block_time);
}

static void again_due(struct neap_layer *layer, struct neap_timer *timer)
{
  wait_due(layer, &NEAP_CONTAINER_OF(timer, struct neap_stream, again)->wait);
}

/* A send was turned away, perhaps because of credits. */
static void wanted(struct neap_flow *f, struct neap_stream *s, uint64_t limit)
{
  f->blocked += scarce(f, s, limit);
  s->tell_at = neap_now(&f->layer) + STANDSTILL;
  if (f->max_block_time) neap_timer_start(&f->layer, &s->wait, f->max_block_time);
}

/* ---- peers ---- */

static void stream_begin(struct neap_flow *f, struct neap_stream *s, struct neap_peer *peer)
{
  s->layer = &f->layer;
  s->peer = peer;
  s->passed = neap_gate_admitted(&f->layer, peer).bytes;
  s->horizon = UINT64_MAX;
  neap_timer_init(&f->layer, &s->wait, wait_due);
  neap_timer_init_background(&f->layer, &s->again, again_due);
}

static void stream_end(struct neap_stream *s)
{
  neap_timer_stop(&s->wait);
  neap_timer_stop(&s->again);
}

static struct neap_credit *credit_of(struct neap_flow *f, struct neap_peer *peer)
{
  struct neap_credit *c = neap_peer_state(&f->layer, peer);
  if (c->peer) return c;
  c->peer = peer;
  if (!f->multicast) stream_begin(f, &c->stream, peer);
  return c;
}

/* A joiner has full credits, both ways; who left holds nobody back. */
static void set_member(struct neap_flow *f, struct neap_credit *c, bool member)
{
  if (c->member == member) return;
  c->member = member;
  if (member) {
    c->limit = stream_of(f, c)->spent + f->credits;
    if (c->tally) c->replenished = c->tally->bytes;
  } else if (!f->multicast) {
    stream_end(&c->stream);
    c->stream.horizon = UINT64_MAX;
    neap_gate_clear_limit(&f->layer, c->peer);
  }
  if (!f->multicast) publish_credit(f, c);
}

static void view(struct neap_flow *f)
{
  const struct neap_view *v = f->layer.view;
  struct neap_credit *c;
  for (uint32_t i = 0; i < v->count; i++)
    if (!v->members[i]->self) credit_of(f, v->members[i]);
  neap_each_peer (&f->layer, c) set_member(f, c, neap_in_view(v, c->peer));
  if (f->multicast) publish_all(f);
}

/* ---- life ---- */

int neap_flow_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  (void)trail;
  f->credits = f->max_credits;
  if (f->multicast) stream_begin(f, &f->all, NULL);
  return 0;
}

/* What rises again was paid for the first time. */
static bool counts(const struct neap_msg *m)
{
  return m->len && !(m->flags & NEAP_NO_FC) && !(m->marks & NEAP_REPLAYED);
}

/* Both: where what is spent is what the gate counted, the distance to the horizon is as it was. */
static void spend_all(struct neap_flow *f, const struct neap_batch *batch)
{
  uint64_t passed = 0, spent = 0, other = 0;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    uint64_t cost = counts(m) ? m->len : 0;
    passed += m->charge;
    spent += cost;
    other |= cost ^ m->charge;
  }
  f->all.passed += passed;
  f->all.spent += spent;
  if (other) publish_all(f);
}

static void spend_each(struct neap_flow *f, const struct neap_batch *batch)
{
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->to->self) continue;
    struct neap_credit *c = credit_of(f, m->to);
    uint64_t cost = counts(m) ? m->len : 0;
    c->stream.passed += m->charge;
    c->stream.spent += cost;
    if (cost != m->charge) publish_credit(f, c);
  }
}

void neap_flow_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  if (!batch->first->to == f->multicast) {
    if (f->multicast)
      spend_all(f, batch);
    else
      spend_each(f, batch);
  }
  neap_pass_down(layer, batch);
}

static void credits_up(struct neap_flow *f, struct neap_msg *m)
{
  struct neap_credit *c = credit_of(f, m->from);
  struct neap_reader r = neap_reader_of(m->body, m->len);
  unsigned type = (unsigned)neap_fc_hdr_get(m, &f->layer)->type;
  uint64_t bytes = neap_read_clong(&r);
  if (m->type != NEAP_TYPE_LONG || r.fault || c->peer->self)
    f->malformed++;
  else if (type == NEAP_FC_REPLENISH)
    replenished(f, c, bytes);
  else if (type == NEAP_FC_REQUEST)
    requested(f, c, bytes);
  else
    f->malformed++;
  neap_msg_free(m);
}

/* Counts a run of messages from one peer, up to the first that carries credits; returns that. */
static struct neap_msg *count_up(struct neap_flow *f, struct neap_msg *m)
{
  struct neap_layer *layer = &f->layer;
  bool ours = !m->to == f->multicast && !m->from->self;
  struct neap_credit *c = ours ? credit_of(f, m->from) : NULL;
  for (; m && !neap_fc_hdr_get(m, layer); m = m->next) {
    if (!ours || !counts(m)) continue;
    if (!c->tally) c->tally = neap_byte_counter_new(layer, c->peer);
    neap_byte_counter_attach(c->tally, m);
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
    m = count_up(f, batch->first);
  if (!m) { /* Nothing to take out. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (neap_fc_hdr_get(m, layer)) {
      credits_up(f, m);
      if (batch->first) count_up(f, batch->first);
    } else {
      neap_batch_push(&out, m);
    }
  }
  neap_pass_up(layer, &out);
}

enum neap_verdict neap_flow_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  (void)up;
  if (event->kind == NEAP_EVENT_VIEW) {
    view(f);
  } else if (event->kind == NEAP_EVENT_SEND_BLOCKED && !event->send_blocked.peer == f->multicast) {
    if (f->multicast)
      wanted(f, &f->all, f->limit);
    else if (!event->send_blocked.peer->self && credit_of(f, event->send_blocked.peer)->member)
      wanted(f, &credit_of(f, event->send_blocked.peer)->stream,
        credit_of(f, event->send_blocked.peer)->limit);
  } else if (event->kind == NEAP_EVENT_BYTES_CONSUMED) {
    struct neap_credit *c = credit_of(f, event->bytes_consumed.peer);
    f->unapplied_bytes -= c->tally->bytes - c->done;
    c->done = c->tally->bytes;
    replenish(f, c);
  } else if (event->kind == NEAP_EVENT_BACKLOG && f->multicast) {
    waits_behind(f, credit_of(f, event->backlog.peer), event->backlog.bytes);
    return NEAP_STOP;
  }
  return NEAP_PASS;
}

void neap_flow_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_credit *c;
  uint64_t more = f->max_credits - f->credits; /* or less */
  (void)attr;
  f->credits = f->max_credits;
  neap_each_peer (layer, c) {
    if (c->member) c->limit += more;
    if (c->member && c->asked && (int64_t)more > 0) {
      c->asked = false;
      tell(f, c, NEAP_FC_REQUEST, 0);
    }
    if (c->member && !f->multicast) publish_credit(f, c);
    if (c->tally) replenish(f, c);
  }
  if (f->multicast) publish_all(f);
}

void neap_flow_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_credit *c = state;
  (void)peer;
  if (!c->peer) return;
  stream_end(&c->stream);
  f->unapplied_bytes -= c->arrived - c->done;
  if (c->tally) neap_byte_counter_close(c->tally);
}

void neap_flow_close(struct neap_layer *layer)
{
  stream_end(&((struct neap_flow *)layer)->all);
}

void neap_flow_check(const struct neap_layer *layer)
{
  const struct neap_flow *f = (const struct neap_flow *)layer;
  const struct neap_credit *c;
  uint64_t waiting = 0;
  bool lowest = !f->multicast;
  neap_each_peer (layer, c) {
    const struct neap_stream *s = f->multicast ? &f->all : &c->stream;
    waiting += c->arrived - c->done;
    if (c->tally) NEAP_ASSERT(c->done <= c->tally->bytes);
    if (c->tally) NEAP_ASSERT(c->replenished <= c->tally->bytes + c->behind_most);
    if (!c->member) continue;
    NEAP_ASSERT(left_of(s, c->limit) <= (int64_t)f->credits);
    NEAP_ASSERT(!f->multicast || (int64_t)(c->limit - f->limit) >= 0);
    lowest |= c->limit == f->limit;
  }
  NEAP_ASSERT(waiting == f->unapplied_bytes);
  NEAP_ASSERT(lowest || f->all.horizon == UINT64_MAX); /* The limit is somebody's. */
}

/* ---- for the prompt ---- */

static int op_credits(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_credit *c;
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, c) {
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", c->peer);
    if (c->member) neap_result_int(result, "remaining", left_of(stream_of(f, c), c->limit));
    if (c->tally) {
      neap_result_uint(result, "unapplied", c->arrived - c->tally->bytes);
      neap_result_int(result, "owed", (int64_t)(c->tally->bytes + c->behind - c->replenished));
    }
    neap_result_end(result);
  }
  return 0;
}

/* Restores full credits, as if every receiver had replenished them. */
static int op_unblock(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_flow *f = (struct neap_flow *)layer;
  struct neap_credit *c;
  (void)argument;
  (void)result;
  neap_each_peer (layer, c) {
    if (!c->member) continue;
    c->limit = stream_of(f, c)->spent + f->credits;
    if (!f->multicast) publish_credit(f, c);
  }
  if (f->multicast) publish_all(f);
  return 0;
}

const struct neap_op neap_flow_ops[] = {
  {"credits",
    "Lists the credits per member, in bytes: remaining (for sending to it), unapplied (received "
    "from it but not yet applied) and owed (not yet returned to it).",
    op_credits},
  {"unblock", "Restores full credits for all members without waiting for replenishment.",
    op_unblock},
  {0},
};

/* attrs: what can be set and read of mfc and of ufc; both have the same. */

#define AT(member) offsetof(struct neap_flow, member)
const struct neap_attr neap_flow_attrs[] = {
  {NEAP_PARAM, "max_credits", AT(max_credits), "bytes", 4000000, 1000, 1u << 30, .live = NEAP_NOW,
    .doc = "Maximum bytes sent to a receiver and not yet processed by it. Use the same value at "
           "all members: a sender with a much lower one stalls once for max_block_time. Lowering "
           "it does not affect messages in flight."},
  {NEAP_PARAM, "min_threshold", AT(min_threshold), "", 400000, 0, 900000, .type = NEAP_REAL,
    .live = NEAP_NOW,
    .doc = "A receiver replenishes a sender's credits when they fall to this fraction of "
           "max_credits. Values below 0.5 act as 0.5."},
  {NEAP_PARAM, "min_credits", AT(min_credits), "bytes", 0, 0, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0",
    .doc = "Remaining credits, in bytes, at which a receiver replenishes a sender. Overrides "
           "min_threshold unless it is auto (0)."},
  {NEAP_PARAM, "max_block_time", AT(max_block_time), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600),
    .or_zero = true, .live = NEAP_TICK,
    .doc = "Time a send may be blocked before the sender requests credits from the receivers. 0 "
           "disables requests, so lost credits are never recovered."},
  {NEAP_GAUGE, "unapplied_bytes", AT(unapplied_bytes), "bytes",
    .doc = "Received bytes that the application has not finished processing."},
  {NEAP_COUNTER, "blocked", AT(blocked), "sends",
    .doc = "Sends that were blocked while credits were low."},
  {NEAP_COUNTER, "credit_responses_sent", AT(credit_responses_sent), "messages",
    .doc = "Credit replenishments sent."},
  {NEAP_COUNTER, "credit_responses_received", AT(credit_responses_received), "messages",
    .doc = "Credit replenishments received."},
  {NEAP_COUNTER, "credit_requests_sent", AT(credit_requests_sent), "messages",
    .doc = "Credit requests sent to receivers."},
  {NEAP_COUNTER, "credit_requests_received", AT(credit_requests_received), "messages",
    .doc = "Credit requests received from blocked senders."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Invalid flow control messages dropped."},
  {NEAP_END},
};
