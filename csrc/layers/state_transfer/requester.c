/* fetch: the taker's side.
 *
 *   GET -> ASKED ---> [VIEW] ---> [CLOSING] ---> REWIND ---> READING ---> SETTING -> SET
 *          ASK out    the digest's  mode         D goes to   parts go up  all is there
 *                     view lags     barrier      streams     held: hold.c
 *
 * SETTING is reached when the last part is here, the application is done with what rose before
 * (READY: a callback may need room that only what is held can give), and all has risen again that
 * had risen beyond D (STORED): from there nothing can break it.  Before, the end of the provider, a
 * digest that is void or of an older view, or a member that leaves whose multicasts have to come
 * again, break it: what was done is undone, and it starts over.  Who said no is not asked again
 * while there is another; when all have, and the last for good, so does this.  The application
 * alone may give up at any step (DROP), in SETTING too: its handler may fail, or its time be over.
 *
 * Invariant: somebody is asked exactly from ASKED on; `rewound` exactly from READING on. */

#include <stdio.h>

#include "layers/state_transfer/state_transfer.h"

#include "base/seqno.h"

/* Connections that may break under one get_state; a guess.  It ends where each try takes so long
 * that its connection ages. */
enum { BREAKS_MAX = 8 };

static void ask(struct state_transfer *s);

/* ---- the end, good or bad ---- */

static void barrier_open(struct state_transfer *s)
{
  if (s->fetch_mode != STATE_BARRIER || s->step < FETCH_CLOSING) return;
  neap_event_down(&s->layer, &NEAP_EVENT(open_barrier, .barrier_id = STATE_TAKER | s->number));
}

static void clear(struct state_transfer *s)
{
  s->step = FETCH_NOT;
  s->begun = s->ready = s->rewound = s->stored = s->ended = false;
  s->taken = 0;
  neap_timer_stop(&s->silence);
  neap_batch_free(&s->parts);
  neap_digest_unref(s->sure);
  neap_digest_unref(s->perhaps);
  s->sure = s->perhaps = NULL;
  neap_peer_unref(s->provider);
  s->provider = NULL;
}

static void say_over(struct state_transfer *s, struct neap_peer *to, uint32_t number)
{
  struct neap_state_ext_hdr head = {.type = NEAP_STATE_OVER, .number = number};
  neap_pass_down_msg(&s->layer, state_message(s, to, head));
}

/* Undoes what was done. */
static void break_off(struct state_transfer *s, const char *why)
{
  if (s->provider && neap_in_view(s->layer.view, s->provider)) say_over(s, s->provider, s->number);
  if (s->begun) {
    struct neap_event told = NEAP_EVENT(state_aborted, .request_id = s->ticket);
    snprintf(told.state_aborted.reason, sizeof told.state_aborted.reason, "%s", why);
    s->aborts++;
    state_tell(s, told);
  }
  if (s->step >= FETCH_REWIND) state_abort(s);
  barrier_open(s);
  clear(s);
}

static void fail(struct state_transfer *s, int code, const char *why)
{
  struct neap_event told = NEAP_EVENT(state_failed, .request_id = s->ticket, .code = code);
  snprintf(told.state_failed.reason, sizeof told.state_failed.reason, "%s", why);
  if (state_taking(s)) break_off(s, why);
  state_tell(s, told);
}

/* Again, at who comes next; `from` was asked last. */
static void start_over(struct state_transfer *s, const char *why, int code)
{
  struct neap_peer *last = neap_peer_ref(s->provider);
  if (s->chosen && !neap_in_view(s->layer.view, last)) {
    fail(s, code, why);
  } else {
    bool chosen = s->chosen;
    break_off(s, why);
    s->restarts++;
    if (chosen) s->provider = neap_peer_ref(last);
    ask(s);
  }
  neap_peer_unref(last);
}

/* ---- asking ---- */

/* The first other member that has not said no. */
static struct neap_peer *willing(const struct state_transfer *s)
{
  const struct neap_view *view = s->layer.view;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    const struct place *p = neap_peer_state_find(&s->layer, peer);
    if (!peer->self && peer->generation && !(p && p->declined)) return peer;
  }
  return NULL;
}

static void forgive(struct state_transfer *s)
{
  struct place *p;
  neap_each_peer (&s->layer, p) p->declined = false;
}

static struct neap_peer *anybody(struct state_transfer *s)
{
  struct neap_peer *peer = willing(s);
  if (peer) return peer;
  forgive(s); /* All have said no, the last one for now only. */
  return willing(s);
}

static void ask(struct state_transfer *s)
{
  if (!s->provider) s->provider = neap_peer_ref(anybody(s));
  if (!s->provider) {
    fail(s, NEAP_NO_ANSWER, "nobody is there to ask");
    return;
  }
  struct place *p = neap_peer_state(&s->layer, s->provider);
  s->step = FETCH_ASKED;
  p->ours = ++s->number;
  s->requests_sent++;
  neap_timer_start(&s->layer, &s->silence, s->stall_timeout);
  neap_pass_down_msg(&s->layer, state_message(s, s->provider,
                                  (struct neap_state_ext_hdr){.type = NEAP_STATE_ASK,
                                    .number = s->number,
                                    .mode = (uint8_t)s->mode,
                                    .view = s->layer.view->number}));
}

/* A queue is as silent as a stack that drops the request, so it cannot be given up. */
void state_silence_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  (void)timer;
  neap_warn(layer, s->provider,
    "%.32s gives no state yet: it serves others, or its stack has no state_transfer",
    s->provider->name);
}

void state_get(struct state_transfer *s, const struct neap_get_state_event *event)
{
  const char *why = state_taking(s)  ? "a state is on its way already"
                    : s->give        ? "this member gives a state right now"
                    : !s->layer.view ? "there is no view yet"
                    : event->peer && !event->peer->generation ? "it is not a Neap member"
                                                              : NULL;
  if (why) {
    struct neap_event told =
      NEAP_EVENT(state_failed, .request_id = event->request_id, .code = NEAP_REFUSED);
    snprintf(told.state_failed.reason, sizeof told.state_failed.reason, "%s", why);
    state_tell(s, told);
    return;
  }
  s->ticket = event->request_id;
  s->chosen = event->peer != NULL;
  s->breaks = 0;
  forgive(s);
  s->provider = neap_peer_ref(event->peer);
  if (s->provider && !neap_in_view(s->layer.view, s->provider))
    fail(s, NEAP_NOT_A_MEMBER, "it is not in the view");
  else
    ask(s);
}

void state_drop(struct state_transfer *s, uint32_t ticket)
{
  if (state_taking(s) && ticket == s->ticket) break_off(s, "given up");
}

/* ---- the digest ---- */

static void rewind_streams(struct state_transfer *s)
{
  s->step = FETCH_REWIND;
  s->replays = true;
  neap_event_down(
    &s->layer, &NEAP_EVENT(overwrite_digest, .digest = neap_digest_ref(s->sure), .replay = true));
}

/* The digest is here, and perhaps its view: what stands between it and the streams? */
static void go_on(struct state_transfer *s)
{
  uint64_t mine = s->layer.view->number;
  if (mine > s->provider_view) {
    start_over(s, "the view changed", NEAP_RESET);
  } else if (mine < s->provider_view) {
    s->step = FETCH_VIEW;
    neap_event_down(&s->layer, &NEAP_EVENT(fetch_view, .peer = neap_peer_ref(s->provider)));
  } else if (s->fetch_mode == STATE_BARRIER) {
    s->step = FETCH_CLOSING;
    neap_query_down(&s->layer, &NEAP_EVENT(close_barrier, .barrier_id = STATE_TAKER | s->number,
                                 .peer = neap_peer_ref(s->provider), .timeout = s->drain_timeout));
  } else {
    rewind_streams(s);
  }
}

static void digest(
  struct state_transfer *s, const struct neap_msg *m, const struct neap_state_ext_hdr *head)
{
  neap_timer_stop(&s->silence);
  s->sure = state_read_digest(s, m);
  if (!s->sure) {
    fail(s, NEAP_NO_ANSWER, "its digest makes no sense");
    return;
  }
  s->fetch_mode = head->mode == STATE_BARRIER ? STATE_BARRIER : STATE_APPLIED;
  s->provider_view = head->view;
  go_on(s);
}

void state_fetch_closed(struct state_transfer *s, int code)
{
  if (code < 0 && (s->step == FETCH_REWIND || s->step == FETCH_READING)) {
    fail(s, code, "this member's barrier was closed for too long");
    return;
  }
  if (s->step != FETCH_CLOSING) return;
  if (code < 0)
    fail(s, code,
      code == NEAP_REFUSED ? "this stack has no layer that closes"
                           : "callbacks have not returned in time");
  else
    rewind_streams(s);
}

/* ---- parts ---- */

static void piece(struct state_transfer *s, struct neap_msg *m)
{
  const struct neap_state_ext_hdr *head = neap_state_ext_hdr_get(m, &s->layer);
  s->bytes_received += m->len;
  state_tell(
    s, NEAP_EVENT(state_chunk, .request_id = s->ticket, .total_bytes = head->total, .msg = m));
}

/* Is all there?  Then it is the application's turn. */
static void whole(struct state_transfer *s)
{
  if (s->step != FETCH_READING || !s->ended || !s->ready) return;
  if (!s->stored) return;
  s->step = FETCH_SETTING;
  state_tell(
    s, NEAP_EVENT(state_end, .request_id = s->ticket, .digest = neap_digest_ref(s->perhaps)));
}

void state_fetch_rewound(struct state_transfer *s)
{
  struct neap_msg *m;
  if (s->step != FETCH_REWIND) return;
  if (s->layer.view->number > s->provider_view) {
    start_over(s, "the view changed", NEAP_RESET);
    return;
  }
  s->rewound = s->begun = true;
  s->step = FETCH_READING;
  state_tell(s, NEAP_EVENT(state_begin, .request_id = s->ticket, .peer = neap_peer_ref(s->provider),
                  .digest = neap_digest_ref(s->sure)));
  while ((m = neap_batch_pop(&s->parts))) piece(s, m);
  whole(s);
}

void state_fetch_stored(struct state_transfer *s, int code)
{
  if (s->step != FETCH_READING) return;
  if (code < 0) {
    start_over(s, "what the digest promised is gone", code);
    return;
  }
  s->stored = true;
  neap_pass_down_msg(
    &s->layer, state_message(s, s->provider,
                 (struct neap_state_ext_hdr){.type = NEAP_STATE_STORED, .number = s->number}));
  whole(s);
}

void state_ready(struct state_transfer *s, uint32_t ticket)
{
  if (!s->begun || ticket != s->ticket) return;
  s->ready = true;
  whole(s);
}

void state_took(struct state_transfer *s, const struct neap_state_consumed_event *event)
{
  if (!s->begun || event->request_id != s->ticket || event->bytes <= s->taken) return;
  s->taken = event->bytes;
  neap_pass_down_msg(
    &s->layer, state_message(s, s->provider,
                 (struct neap_state_ext_hdr){
                   .type = NEAP_STATE_TAKEN, .number = s->number, .bytes = s->taken}));
}

void state_set(struct state_transfer *s, uint32_t ticket)
{
  if (s->step != FETCH_SETTING || ticket != s->ticket) return;
  s->states_received++;
  state_commit(s);
  barrier_open(s);
  neap_event_down(
    &s->layer, &NEAP_EVENT(fetch_view, .peer = neap_peer_ref(s->layer.view->members[0])));
  clear(s);
}

/* ---- what arrives ---- */

static void refused(
  struct state_transfer *s, const struct neap_msg *m, const struct neap_state_ext_hdr *head)
{
  char why[NEAP_EVENT_TEXT];
  int code = -(int)head->code;
  snprintf(why, sizeof why, "%.*s", (int)m->len, m->len ? (const char *)m->body : "");
  struct place *p = neap_peer_state(&s->layer, m->from);
  p->declined = true;
  if (code == NEAP_RESET || (!s->chosen && willing(s)))
    start_over(s, why, code);
  else
    fail(s, code < 0 ? code : NEAP_REFUSED, why);
}

/* Takes over the message. */
void state_fetch_msg(
  struct state_transfer *s, struct neap_msg *m, const struct neap_state_ext_hdr *head)
{
  bool mine = state_taking(s) && m->from == s->provider && head->number == s->number;
  bool reading = mine && s->step > FETCH_ASKED && s->step < FETCH_SETTING && !s->ended;
  if (reading && head->type == NEAP_STATE_PART) {
    if (s->step == FETCH_READING)
      piece(s, m);
    else
      neap_batch_push(&s->parts, m);
    return;
  }
  if (mine && s->step == FETCH_ASKED && head->type == NEAP_STATE_DIGEST) {
    digest(s, m, head);
  } else if (reading && head->type == NEAP_STATE_END) {
    s->perhaps = state_read_digest(s, m);
    s->ended = s->perhaps != NULL;
    whole(s);
  } else if (mine && s->step < FETCH_SETTING && head->type == NEAP_STATE_NO) {
    refused(s, m, head);
  } else {
    s->stale++; /* Of a transfer that is over. */
  }
  neap_msg_free(m);
}

void state_fetch_view(struct state_transfer *s)
{
  const struct neap_view *view = s->layer.view;
  if (!state_taking(s) || s->step == FETCH_SETTING) return;
  bool early = s->step > FETCH_ASKED && s->step < FETCH_READING;
  if (!neap_in_view(view, s->provider))
    start_over(s, "who gave it has left", NEAP_LEFT);
  else if (view->merged)
    start_over(s, "groups have merged", NEAP_RESET);
  else if (s->step == FETCH_READING && !s->stored && view->left_count)
    start_over(s, "a member left whose messages were to come again", NEAP_RESET);
  else if (s->step == FETCH_VIEW)
    go_on(s);
  else if (early && view->number > s->provider_view)
    start_over(s, "the view changed", NEAP_RESET);
}

/* ---- connections ---- */

static void broke(struct state_transfer *s)
{
  if (++s->breaks < BREAKS_MAX)
    start_over(s, "its connection broke", NEAP_RESET);
  else
    fail(s, NEAP_RESET, "its connection broke again and again");
}

/* Words to a member are lost: of the transfer that runs, or the last ones of one before. */
void state_fetch_reset(struct state_transfer *s, struct neap_peer *peer)
{
  const struct place *p = neap_peer_state_find(&s->layer, peer);
  if (peer == s->provider && s->step < FETCH_SETTING)
    broke(s);
  else if (p && p->ours)
    say_over(s, peer, p->ours);
}

/* Parts have no numbers: only within one connection is none missing, and none there twice. */
void state_fetch_begun(struct state_transfer *s, const struct neap_peer *peer)
{
  if (peer == s->provider && s->step > FETCH_ASKED && !s->ended) broke(s);
}

/* hold: multicasts that rise while a state is on its way, and what counts of them afterwards.
 *
 *     D = 5, E = 8 of ann's:    3 4 5 | 6 7 8 | 9 10
 *     the state is set          gone    rise,   rise
 *                                       marked
 *     it came to nothing        all rise, except what came again
 *
 * What had risen before the digest was set, and is not in it, comes again, marked, beside what is
 * new (nakack/replay.c): it is held apart, and rises first.
 *
 * What is held is not applied, so nobody is told that it is; `nakack` reports it as stored.  Beyond
 * `max_buffered_bytes` nothing is reported any more: the windows of the senders fill, and they wait.
 *
 * Invariant: `held` counts the bytes of what is held; nothing is held unless a state is on its
 * way. */

/* A numbered multicast, or one that was put together from such. */
static bool numbered(const struct neap_msg *m)
{
  return !m->to && (m->receipts || m->origin);
}

/* Is it in the state?  Marks it when it may be; forgets what no longer matters. */
static bool in_state(struct state_transfer *s, struct neap_msg *m)
{
  struct place *p = neap_peer_state_find(&s->layer, m->from);
  m->marks &= (uint8_t)~NEAP_REPLAYED;
  if (!p || !p->known) return false;
  if (!neap_seqno_after(m->seqno, p->skip)) {
    s->skipped++;
    return true;
  }
  if (!neap_seqno_after(m->seqno, p->replay)) {
    s->replayed++;
    m->marks |= NEAP_REPLAYED;
  } else if (!neap_oob(m)) {
    state_forget(s, p); /* Regular ones come in order. */
  }
  return false;
}

void state_forget(struct state_transfer *s, struct place *p)
{
  s->places -= p->known;
  p->known = false;
}

void state_raise(const struct state_transfer *s, struct neap_digest *digest, bool sure)
{
  for (struct neap_digest_entry *row = digest->entries; row < digest->entries + digest->count;
       row++) {
    const struct place *p = neap_peer_state_find(&s->layer, row->peer);
    uint64_t at = !p ? 0 : sure ? p->skip : p->replay;
    if (!at || !neap_seqno_after(at, row->delivered)) continue;
    row->delivered = at;
    if (neap_seqno_after(at, row->received)) row->received = at;
  }
}

/* Passes what counts. */
static void sift(struct state_transfer *s, struct neap_batch *batch)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (numbered(m) && ((s->aborted && m->marks & NEAP_REPLAYED) || in_state(s, m)))
      neap_msg_free(m);
    else
      neap_batch_push(&out, m);
  }
  neap_pass_up(&s->layer, &out);
}

static void push_back(struct state_transfer *s, bool full)
{
  if (s->full == full) return;
  s->full = full;
  s->backpressure_events += full;
  struct neap_event event =
    full ? NEAP_EVENT(hold, .hold_id = STATE_PUSH) : NEAP_EVENT(release, .hold_id = STATE_PUSH);
  neap_event_down(&s->layer, &event);
}

void state_rise(struct state_transfer *s, struct neap_batch *batch)
{
  if (!s->rewound) {
    if ((s->places || s->replays) && !batch->first->to)
      sift(s, batch);
    else
      neap_pass_up(&s->layer, batch);
    return;
  }
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (numbered(m) && s->fetch_mode == STATE_APPLIED) {
      s->buffered_bytes += m->len;
      s->buffered++;
      neap_batch_push(m->marks & NEAP_REPLAYED ? &s->again : &s->waiting, m);
    } else {
      neap_batch_push(&out, m);
    }
  }
  neap_pass_up(&s->layer, &out);
  if (s->buffered_bytes > s->max_buffered_bytes) push_back(s, true);
}

static void let_go(struct state_transfer *s)
{
  struct neap_batch waiting = s->waiting, again = s->again;
  s->waiting = s->again = (struct neap_batch){0};
  s->buffered_bytes = s->buffered = 0;
  s->rewound = false;
  sift(s, &again);
  sift(s, &waiting);
  push_back(s, false);
}

static struct place *place_of(struct state_transfer *s, struct neap_peer *peer)
{
  struct place *p = neap_peer_state(&s->layer, peer);
  s->places += !p->known;
  p->known = true;
  return p;
}

/* Of a member that only the second digest knows nothing is in the state for sure. */
static void learn(struct state_transfer *s)
{
  struct place *p;
  neap_each_peer (&s->layer, p) {
    state_forget(s, p);
    p->skip = p->replay = 0;
  }
  for (uint32_t i = 0; i < s->perhaps->count; i++)
    place_of(s, s->perhaps->entries[i].peer)->replay = s->perhaps->entries[i].delivered;
  const struct neap_digest *sure = s->sure;
  for (uint32_t i = 0; i < sure->count; i++)
    place_of(s, sure->entries[i].peer)->skip = sure->entries[i].delivered;
}

void state_commit(struct state_transfer *s)
{
  learn(s);
  let_go(s);
  neap_event_down(&s->layer, &NEAP_EVENT(commit_digest));
}

void state_abort(struct state_transfer *s)
{
  s->aborted = true;
  let_go(s);
  neap_event_down(&s->layer, &NEAP_EVENT(abort_digest));
}
