/* provide: the giver's side.
 *
 *   ASK -> queue -> [VIEW] -> [CLOSING] -> TOLD ----> READING -----> ENDED -> next
 *                   the       mode         HOLD       HOLD D         END is out,
 *                   taker's   barrier      without,   DIGEST, PART   STORED is not here
 *                   is newer               ASKED up   ...
 *
 * From TOLD on nothing more is reported, so the digest that the application's driver takes when it
 * begins to read (READ) is not below a report.  In mode barrier what no callback has got yet waits
 * until then: a backlog delays nothing, and is not counted.  From READ on that digest is what is
 * held, until the taker has STORED what it has to, leaves, or `hold_timeout` is over, which voids
 * the digest and tells it.  Parts are written as far as the taker's application has taken others;
 * one that takes none for `stall_timeout` makes way for those in the queue.
 *
 * Invariant: a hold stands exactly from TOLD until STORED; while it does, `patience` is armed. */

#include "layers/state_transfer/state_transfer.h"

#include <stdio.h>
#include <string.h>

static void next(struct state_transfer *s);

/* ---- holds ---- */

static void hold(struct state_transfer *s, struct neap_digest *digest)
{
  neap_event_down(
    &s->layer, &NEAP_EVENT(hold, .hold_id = s->hold, .digest = neap_digest_ref(digest)));
}

static void release(struct state_transfer *s)
{
  if (!s->hold) return;
  struct neap_event event = NEAP_EVENT(release, .hold_id = s->hold);
  s->hold = 0;
  neap_timer_stop(&s->patience);
  neap_event_down(&s->layer, &event);
}

/* ---- the end ---- */

static void barrier_open(struct state_transfer *s)
{
  struct neap_event event = NEAP_EVENT(open_barrier, .barrier_id = s->give_ticket);
  if (s->now.mode == STATE_BARRIER) neap_event_down(&s->layer, &event);
}

static void refuse(
  struct state_transfer *s, struct neap_peer *peer, uint32_t number, int code, const char *why)
{
  struct neap_msg *m = state_message(s, peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_NO, .number = number, .code = (uint8_t)-code});
  neap_msg_set_body(m, why, (uint32_t)strlen(why));
  s->refused++;
  neap_pass_down_msg(&s->layer, m);
}

static void over(struct state_transfer *s)
{
  release(s);
  neap_timer_stop(&s->stall);
  s->give = GIVE_NOT;
  neap_peer_unref(s->now.peer);
  s->now = (struct request){0};
  neap_digest_unref(s->given_digest);
  s->given_digest = NULL;
  s->sent = s->allowed = 0;
  next(s);
}

/* Breaks off what runs; the application hears that nobody wants it any more. */
void state_give_stop(struct state_transfer *s)
{
  if (!s->give) return;
  if (s->give == GIVE_CLOSING || s->give == GIVE_TOLD) barrier_open(s);
  if (s->give == GIVE_TOLD || s->give == GIVE_READING)
    state_tell(s, NEAP_EVENT(state_stop, .request_id = s->give_ticket));
  over(s);
}

static void give_up(struct state_transfer *s, int code, const char *why)
{
  refuse(s, s->now.peer, s->now.number, code, why);
  state_give_stop(s);
}

void state_patience_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  (void)timer;
  s->hold_timeouts++;
  give_up(s, NEAP_RESET, "it took too long: the digest is void");
}

/* For good, not to start over: two slow takers would put each other out for ever. */
void state_stall_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  (void)timer;
  give_up((struct state_transfer *)layer, NEAP_REFUSED, "nothing was taken while others waited");
}

void state_watch_taker(struct state_transfer *s)
{
  bool owes = s->give == GIVE_READING && s->sent + s->ahead > s->allowed;
  if (!owes || state_first_due(s) == s->queued)
    neap_timer_stop(&s->stall);
  else if (!s->stall.armed)
    neap_timer_start(&s->layer, &s->stall, s->stall_timeout);
}

/* ---- the queue ---- */

static void told(struct state_transfer *s)
{
  s->give = GIVE_TOLD;
  s->hold = STATE_HOLD | ++s->last_hold;
  hold(s, NULL);
  neap_timer_start(&s->layer, &s->patience, s->hold_timeout);
  state_tell(
    s, NEAP_EVENT(state_request, .request_id = s->give_ticket, .peer = neap_peer_ref(s->now.peer)));
}

static void start(struct state_transfer *s)
{
  if (state_taking(s)) { /* It has begun to while the request waited for its view. */
    refuse(s, s->now.peer, s->now.number, NEAP_REFUSED, "it waits for a state itself");
    over(s);
  } else if (s->layer.view->number < s->now.view) {
    s->give = GIVE_VIEW;
  } else if (s->now.mode == STATE_BARRIER) {
    s->give = GIVE_CLOSING;
    neap_query_down(&s->layer,
      &NEAP_EVENT(close_barrier, .barrier_id = s->give_ticket, .peer = neap_peer_ref(s->now.peer),
        .timeout = s->drain_timeout, .suspend_delivery = true));
  } else {
    told(s);
  }
}

uint64_t state_first_due(const struct state_transfer *s)
{
  uint64_t at = 0;
  while (at < s->queued && !neap_in_view(s->layer.view, s->queue[at].peer)) at++;
  return at;
}

/* Notes the number of a member's request; false: it came before, by a table that is lost. */
static bool note(struct state_transfer *s, struct neap_peer *peer, uint32_t number)
{
  if (!neap_in_view(s->layer.view, peer)) return true;
  struct place *p = neap_peer_state(&s->layer, peer);
  if (p->theirs && (int32_t)(number - p->theirs) <= 0) return false;
  p->theirs = number;
  return true;
}

static void next(struct state_transfer *s)
{
  uint64_t at = state_first_due(s);
  if (s->give || at == s->queued) return;
  s->now = s->queue[at];
  note(s, s->now.peer, s->now.number); /* It may have been no member when it asked. */
  s->queued--;
  for (uint64_t i = at; i < s->queued; i++) s->queue[i] = s->queue[i + 1];
  if (!++s->give_ticket) s->give_ticket = 1;
  start(s);
}

/* A member, or a newcomer whose request has overtaken the view that it came with. */
static bool may_ask(const struct state_transfer *s, const struct neap_peer *peer, uint64_t view)
{
  return neap_in_view(s->layer.view, peer) || view > s->layer.view->number;
}

/* Takes out what is asked for by `peer`, or by who is out. */
static void unqueue(struct state_transfer *s, const struct neap_peer *peer)
{
  uint64_t kept = 0;
  for (uint64_t i = 0; i < s->queued; i++) {
    struct neap_peer *who = s->queue[i].peer;
    if (who == peer || !may_ask(s, who, s->queue[i].view))
      neap_peer_unref(who);
    else
      s->queue[kept++] = s->queue[i];
  }
  s->queued = kept;
}

void state_request(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head)
{
  struct neap_peer *peer = m->from;
  /* Whoever is not known yet may be a stranger: half of the queue is for members alone. */
  uint64_t most = neap_in_view(s->layer.view, peer) ? STATE_QUEUE : STATE_QUEUE / 2;
  if (!may_ask(s, peer, head->view) || !note(s, peer, head->number)) {
    s->stale++;
    return;
  }
  unqueue(s, peer); /* It asks anew: what it asked before is over. */
  if (s->give && s->now.peer == peer) state_give_stop(s);
  if (state_taking(s)) {
    refuse(s, peer, head->number, NEAP_REFUSED, "it waits for a state itself");
  } else if (s->queued >= most) {
    refuse(s, peer, head->number, NEAP_REFUSED, "too many ask at once");
  } else {
    s->queue[s->queued++] =
      (struct request){neap_peer_ref(peer), head->view, head->number, head->mode == STATE_BARRIER};
    next(s);
  }
}

void state_give_view(struct state_transfer *s)
{
  unqueue(s, NULL);
  if (s->give && !neap_in_view(s->layer.view, s->now.peer))
    state_give_stop(s);
  else if (s->give == GIVE_VIEW)
    start(s);
  next(s);
}

/* Words to a member are lost, perhaps the last ones of a transfer that is over here. */
void state_give_reset(struct state_transfer *s, struct neap_peer *peer)
{
  const struct place *p = neap_peer_state_find(&s->layer, peer);
  if (!p || !p->theirs) return;
  refuse(s, peer, p->theirs, NEAP_RESET, "its connection broke");
  if (s->now.peer == peer) state_give_stop(s);
}

void state_give_closed(struct state_transfer *s, int code)
{
  if (s->give != GIVE_CLOSING && !(s->give == GIVE_TOLD && code < 0)) return;
  if (code >= 0)
    told(s);
  else
    give_up(s, code,
      code == NEAP_REFUSED ? "its stack has no layer that closes"
                           : "callbacks have not returned in time");
}

/* ---- reading ---- */

/* The application begins to read; a digest is missing when none can be given now. */
static void begin(struct state_transfer *s, struct neap_digest *digest)
{
  if (!digest) {
    give_up(s, NEAP_REFUSED, "it has told more than it has applied");
    return;
  }
  state_raise(s, digest, true);
  hold(s, digest);
  struct neap_msg *m = state_message(s, s->now.peer,
    (struct neap_state_ext_hdr){.type = NEAP_STATE_DIGEST,
      .number = s->now.number,
      .mode = s->now.mode,
      .view = s->layer.view->number});
  state_write_digest(m, digest);
  neap_pass_down_msg(&s->layer, m);
  s->given_digest = neap_digest_ref(digest);
  s->give = GIVE_READING;
  barrier_open(s);
  s->allowed = s->ahead = s->window_bytes;
  state_tell(s, NEAP_EVENT(state_credit, .request_id = s->give_ticket, .max_bytes = s->allowed));
}

/* Of members that left since reading began nobody knows how much is in the state: perhaps all. */
static void was_read(struct state_transfer *s, const struct neap_digest *seen)
{
  struct neap_digest *sure = s->given_digest;
  struct neap_digest *perhaps = neap_digest_new(sure->count + seen->count);
  for (uint32_t i = 0; i < seen->count; i++) neap_digest_add(perhaps, seen->entries[i]);
  for (uint32_t i = 0; i < sure->count; i++) {
    struct neap_digest_entry row = sure->entries[i];
    if (neap_digest_find(seen, row.peer)) continue;
    row.delivered = row.received = INT64_MAX;
    neap_digest_add(perhaps, row);
  }
  state_raise(s, perhaps, false);
  neap_digest_unref(sure);
  s->given_digest = perhaps;
}

static void write_part(struct state_transfer *s, struct neap_state_write_event *event)
{
  struct neap_msg *m = event->msg;
  event->msg = NULL;
  neap_msg_set_to(m, s->now.peer);
  m->flags = NEAP_NO_FC | NEAP_SKIP_BARRIER;
  m->marks |= NEAP_INTERNAL;
  *neap_state_ext_hdr_put(m, &s->layer) = (struct neap_state_ext_hdr){
    .type = NEAP_STATE_PART, .number = s->now.number, .total = event->total_bytes};
  s->sent += m->len;
  s->bytes_sent += m->len;
  neap_pass_down_msg(&s->layer, m);
}

static void end(struct state_transfer *s)
{
  struct neap_msg *m = state_message(
    s, s->now.peer, (struct neap_state_ext_hdr){.type = NEAP_STATE_END, .number = s->now.number});
  state_write_digest(m, s->given_digest);
  neap_pass_down_msg(&s->layer, m);
  s->states_sent++;
  s->give = GIVE_ENDED;
  if (!s->hold) over(s);
}

/* What the application's driver does. */
void state_give_do(struct state_transfer *s, struct neap_event *event)
{
  if (!s->give || neap_event_key(event) != s->give_ticket) return;
  if (event->kind == NEAP_EVENT_STATE_READ_BEGIN && s->give == GIVE_TOLD) {
    begin(s, event->state_read_begin.digest);
  } else if (event->kind == NEAP_EVENT_STATE_REFUSE) {
    give_up(s, NEAP_REFUSED, event->state_refuse.reason);
  } else if (s->give != GIVE_READING) {
    return;
  } else if (event->kind == NEAP_EVENT_STATE_READ_END) {
    if (event->state_read_end.digest) was_read(s, event->state_read_end.digest);
  } else if (event->kind == NEAP_EVENT_STATE_WRITE) {
    write_part(s, &event->state_write);
  } else if (event->kind == NEAP_EVENT_STATE_WRITE_END) {
    end(s);
  }
}

void state_give_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head)
{
  bool mine = s->give && m->from == s->now.peer && head->number == s->now.number;
  if (!mine && head->type == NEAP_STATE_OVER) {
    for (uint64_t i = 0; i < s->queued; i++)
      if (s->queue[i].peer == m->from && s->queue[i].number == head->number) unqueue(s, m->from);
  } else if (!mine) {
    s->stale++;
  } else if (head->type == NEAP_STATE_OVER) {
    state_give_stop(s);
  } else if (head->type == NEAP_STATE_STORED && s->give >= GIVE_READING) {
    release(s);
    if (s->give == GIVE_ENDED) over(s);
  } else if (head->type == NEAP_STATE_TAKEN && s->give == GIVE_READING) {
    if (head->bytes > s->sent || head->bytes + s->ahead <= s->allowed) return;
    s->allowed = head->bytes + s->ahead;
    neap_timer_stop(&s->stall);
    state_tell(s, NEAP_EVENT(state_credit, .request_id = s->give_ticket, .max_bytes = s->allowed));
  }
}
