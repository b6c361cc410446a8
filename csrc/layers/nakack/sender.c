/* send: own multicasts get a number and stay until everybody has applied them.
 *
 *     freed ------------ low ============ high      charge: what the gate counted for a message
 *     charges given back  |  charges kept           horizon = charges given back + bound
 *
 * What is kept goes down as it is: window and transport share the descriptor. A clone goes back up
 * at once, for this member is a receiver like the others. What needs no repair passes, and its
 * charge is given back on the spot.
 *
 * Invariant: retained_bytes is the sum of the charges of what is kept. */

#include "layers/nakack/nakack.h"

/* A packet at least, whatever somebody says.  On its way 2 MB at most: more gains nothing, and each
 * repair waits for all of it.  Kept 12 MB: what a loopback carries in the time of two repairs. */
enum { WINDOW_LEAST = 64000, PACE_MOST = 2000000, KEPT_AUTO = 12000000 };

void nakack_publish(struct nakack *n)
{
  struct neap_gate_position pace = nakack_pace_horizon(n);
  neap_gate_set_limit(&n->layer, NULL,
    neap_min(n->freed.bytes + n->effective_window_bytes, pace.bytes),
    neap_min(n->freed.messages + n->window_messages, pace.messages));
}

/* On its way, and where not all are ours kept as well: what the least of the others can take.  Who
 * has not said is taken to be like this member, and nobody is believed to take next to nothing. */
void nakack_size(struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  uint64_t least = UINT64_MAX;
  n->buffer = neap_window_auto(&n->layer);
  for (uint32_t i = 0; view && i < view->count; i++) {
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (!s || s == n->own) continue;
    least = neap_min(least, s->window ? neap_max(s->window, WINDOW_LEAST) : n->buffer);
  }
  if (least == UINT64_MAX) least = n->buffer;
  n->effective_window_bytes = n->window_bytes ? n->window_bytes : n->all_ours ? KEPT_AUTO : least;
  least = neap_min(least, PACE_MOST);
  n->pace_most = n->max_in_flight_bytes ? n->max_in_flight_bytes : least;
  n->in_flight_limit = neap_min(n->effective_window_bytes, n->pace_most);
  nakack_publish(n);
}

/* Half of the bound is in use: time to learn what may go. */
bool nakack_full(const struct nakack *n)
{
  return n->retained_bytes > n->effective_window_bytes / 2 || n->retained > n->window_messages / 2;
}

bool nakack_pressed(const struct nakack *n)
{
  return nakack_full(n) || nakack_pace_pressed(n);
}

void nakack_notify_stored(
  struct nakack *n, struct neap_msg *m, uint64_t seqno, bool in_order, bool is_new)
{
  m->refs++;
  neap_event_up(&n->layer, &NEAP_EVENT(stored, .msg = m, .peer = neap_peer_ref(m->from),
                             .seqno = seqno, .in_order = in_order, .is_new = is_new));
}

/* The clone that goes back up, or the receipt of one that does not. */
static inline __attribute__((always_inline)) void loop_back(
  struct nakack *n, struct neap_msg *m, uint64_t seqno, struct neap_batch *loop)
{
  if (!loop || m->marks & NEAP_NO_LOOPBACK) {
    neap_receipt_done(n->own->run, seqno);
    return;
  }
  struct neap_msg *copy = neap_msg_clone(m);
  neap_receipt_attach(n->own->run, copy, seqno);
  if (m->flags & NEAP_RSVP) nakack_notify_stored(n, copy, seqno, true, true);
  neap_batch_push(loop, copy);
}

static inline __attribute__((always_inline)) void number(
  struct nakack *n, struct neap_msg *m, struct neap_batch *loop)
{
  struct neap_window *w = &n->own->win;
  uint64_t seqno = w->high + 1;
  struct neap_nak_hdr *head = neap_nak_hdr_put_variant(m, &n->layer, nakack_form(n->mode));
  head->type = NEAP_NAK_MSG;
  head->seqno = seqno;

  neap_window_append(w, m); /* The gate bounds what comes; layers' own are few. */
  m->refs++;
  n->retained_bytes += m->charge;
  n->retained++;
  n->sent++;
  if (m->flags & NEAP_RSVP) {
    m->refs++;
    neap_event_up(&n->layer, &NEAP_EVENT(sent, .msg = m, .seqno = seqno));
  }
  loop_back(n, m, seqno, loop);
}

/* Numbers it and keeps it; the caller passes it down.  `loop` NULL: nobody here wants it. */
void nakack_number(struct nakack *n, struct neap_msg *m, struct neap_batch *loop)
{
  number(n, m, loop);
}

/* Not kept: it is lost or not, and takes no room. */
static void let_pass(struct nakack *n, struct neap_msg *m, struct neap_batch *loop)
{
  n->freed.bytes += m->charge;
  n->freed.messages += m->charges;
  if (!(m->marks & (NEAP_INTERNAL | NEAP_NO_LOOPBACK))) neap_batch_push(loop, neap_msg_clone(m));
}

/* The window fills: asks the others how far they are, at most once per share. */
static void press(struct nakack *n)
{
  uint64_t high = n->own->win.high;
  if (!nakack_pressed(n)) {
    n->pressed_at = 0;
    return;
  }
  uint64_t sent = high - n->pressed_at, bytes = n->freed.bytes + n->retained_bytes;
  uint64_t share = bytes - n->pressed_bytes;
  if (n->pressed_at && sent < neap_min(n->window_messages / 2, n->pace_room.messages) / 4 &&
      share < neap_min(n->in_flight_limit, n->pace_room.bytes) / 4)
    return;
  n->pressed_at = high;
  n->pressed_bytes = bytes;
  if (nakack_tail_due(n)) nakack_announce(n);
}

void nakack_send(struct nakack *n, struct neap_batch *batch)
{
  struct neap_batch loop = {0};
  uint64_t bytes = 0;
  bool passed = false, numbered = false;

  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->flags & NEAP_NO_RELIABILITY) {
      let_pass(n, m, &loop);
      passed = true;
    } else {
      number(n, m, &loop);
      bytes += m->len;
      numbered = true;
    }
  }
  neap_pass_down(&n->layer, batch);
  neap_pass_up(&n->layer, &loop);
  n->current_seqno = n->own->win.high;
  if (passed || nakack_pace_moved(n)) nakack_publish(n);
  if (!numbered) return;
  nakack_tail_sent(n, bytes);
  press(n);
}

/* ---- purge ---- */

/* Frees what everybody has: the others by what they reported, this member by what it has applied
 * now, which can fall when a digest rewinds it; low does not. */
void nakack_purge(struct nakack *n)
{
  struct neap_window *w = &n->own->win;
  if (!n->layer.view) return;
  uint64_t to = neap_min(n->others, nakack_position(n, n->own));
  if (neap_seqno_after(to, w->hd)) to = w->hd;
  if (!neap_seqno_after(to, w->low)) return;

  uint64_t bytes = 0, messages = 0;
  n->purged += to - w->low;
  n->retained -= to - w->low;
  neap_window_release(w, to, &bytes, &messages);
  n->retained_bytes -= bytes;
  n->freed.bytes += bytes;
  n->freed.messages += messages;
  n->highest_purged = w->low;
  if (nakack_pressed(n)) n->rounds = 0; /* It moves: who waits for room asks soon again. */
  if (messages) nakack_publish(n);
}

/* pace: no more is on its way than the smallest receive buffer takes, however much is kept.
 *
 *                 paced              now = charges of all that has come by here
 *     --- mark ---- mark ---- mark ----|      horizon = paced + pace
 *              all have        |
 *              received it     asked for by an announcement, not answered by all
 *
 * A member that waits for a lost message has what came behind it: that has left its receive buffer,
 * so the sender may go on, within what it may keep.  Paced by what was reported instead, a stream
 * of which each receiver loses a little would stand still for each repair; with more on its way,
 * every repair would queue behind it.
 *
 * Each announcement is a mark in the stream.  Reports say the highest seqno that was received; once
 * all members have received a mark, what was sent up to it is no longer on its way.  Members that
 * are not Neap's do not say so: with one of them in the view the window is as small as the buffer.
 *
 * Invariant: marks rise; paced never passes what has come by here. */

/* Bytes of headers of a message, about, on the wire; of messages of unknown size one in so many. */
enum { HEADS = 80, FEW = 256 };

static uint64_t now_at(const struct nakack *n)
{
  return n->freed.bytes + n->retained_bytes;
}

static bool paces(const struct nakack *n)
{
  return n->all_ours && n->others != UINT64_MAX;
}

uint64_t nakack_flight(const struct nakack *n)
{
  return paces(n) ? neap_min(now_at(n) - n->paced, n->retained_bytes) : 0;
}

static uint64_t messages_in_flight(const struct nakack *n)
{
  return paces(n) ? neap_min(n->sent - n->paced_sent, n->retained) : 0;
}

/* 0: not known.  What is there already says nothing about what comes next: a large message behind
 * many small ones would wait for room that they alone could never leave. */
static uint64_t mean_len(const struct nakack *n)
{
  if (!nakack_flight(n) && !messages_in_flight(n)) return 0;
  return n->retained ? n->retained_bytes / n->retained : n->mean_len;
}

/* The gate counts bodies; a buffer is filled by heads as well, which outweigh small ones.  As long
 * as it is not known how large they are, there may not be many. */
struct neap_gate_position nakack_pace_horizon(struct nakack *n)
{
  struct neap_gate_position free = {UINT64_MAX, UINT64_MAX};
  uint64_t mean = mean_len(n), room = n->pace_most;
  n->pace_room = free;
  n->mean_len = mean;
  if (!paces(n)) return free;
  if (!mean)
    n->pace_room = (struct neap_gate_position){room, neap_max(room / FEW, 1)};
  else
    n->pace_room.bytes = neap_max(room / (mean + HEADS) * mean, mean);
  free.bytes = now_at(n) - nakack_flight(n) + n->pace_room.bytes;
  if (!mean)
    free.messages = n->freed.messages + n->retained - messages_in_flight(n) + n->pace_room.messages;
  return free;
}

bool nakack_pace_moved(const struct nakack *n)
{
  uint64_t mean = mean_len(n), known = n->mean_len;
  return mean > known + known / 4 || mean + known / 4 < known;
}

bool nakack_pace_pressed(const struct nakack *n)
{
  return nakack_flight(n) > neap_min(n->in_flight_limit, n->pace_room.bytes) / 4 ||
         messages_in_flight(n) > n->pace_room.messages / 4;
}

void nakack_mark(struct nakack *n)
{
  uint64_t high = n->own->win.high;
  struct mark *last = &n->marks[(n->mark_first + n->mark_count - 1) % NAKACK_MARKS];
  if (n->mark_count && (last->seqno == high || n->mark_count == NAKACK_MARKS)) n->mark_count--;
  n->marks[(n->mark_first + n->mark_count++) % NAKACK_MARKS] =
    (struct mark){high, now_at(n), n->sent};
}

static uint64_t received_by_all(const struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  uint64_t got = UINT64_MAX;
  for (uint32_t i = 0; view && i < view->count; i++) {
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (s != n->own) got = neap_min(got, neap_max(s->got, s->have));
  }
  return got;
}

void nakack_pace(struct nakack *n)
{
  uint64_t got = received_by_all(n), before = n->paced_sent;
  while (n->mark_count && !neap_seqno_after(n->marks[n->mark_first].seqno, got)) {
    n->paced = n->marks[n->mark_first].at;
    n->paced_sent = n->marks[n->mark_first].sent;
    n->mark_first = (n->mark_first + 1) % NAKACK_MARKS;
    n->mark_count--;
  }
  if (!neap_seqno_after(n->own->win.high, got)) {
    n->paced = now_at(n);
    n->paced_sent = n->sent;
  }
  if (n->paced_sent != before) nakack_publish(n);
}

void nakack_got(struct nakack *n, struct stream *s, uint64_t seqno)
{
  if (neap_seqno_after(seqno, n->own->win.high)) {
    n->malformed++;
    return;
  }
  if (neap_seqno_after(seqno, s->got)) s->got = seqno;
}

/* tail: a loss at the end of a stream leaves no gap, so the end is announced.
 *
 *     send  send  send      !               !       silence (nak), or on, with growing pauses,
 *                     delay   xmit_interval         until all have reported (ack)
 *
 * The delay is announce_delay, or twice the mean gap between sends: while messages flow they tell
 * themselves.  An announcement in the form of NAKACK4 wants a report, in any mode: besides ack mode
 * that is so after a toggle, while a joiner has not spoken, and while the window is more than half
 * full. Nothing is announced to whom has everything.
 *
 * Invariant: while a report is wanted and due, the timer runs. */

/* 100 us a rank: after a view all senders announce, and a switch has room for some packets only. */
#define SPREAD NEAP_US(100)
#define PRESSED_PAUSE NEAP_MS(1)
enum { DOUBLINGS = 20, PAUSE_MOST = 16 };

bool nakack_wants_report(const struct nakack *n)
{
  if (n->mode == NAKACK_ACK) return true;
  if (!n->all_ours) return false; /* They would not understand. */
  return n->turn || n->unheard || !n->max_times || nakack_pressed(n);
}

/* Somebody is there who does not have everything, as far as we know. */
bool nakack_tail_due(const struct nakack *n)
{
  if (!n->layer.view || n->others == UINT64_MAX || !n->xmit_interval) return false;
  return neap_seqno_after(n->own->win.high, n->others);
}

/* There is reason for one more announcement. */
static bool goes_on(const struct nakack *n)
{
  if (nakack_wants_report(n) || nakack_pressed(n)) return true;
  return n->resend_last_seqno && (n->rounds < n->max_times || !n->max_times);
}

/* From the last send to the first announcement.  Sooner where it may be want of room that ended the
 * sending: what was asked for, or its answer, may be lost. */
static uint64_t first_pause(const struct nakack *n)
{
  uint64_t pause = neap_min(neap_max(n->announce_delay, 2 * n->mean_gap), n->xmit_interval);
  return nakack_pressed(n) ? neap_min(pause, PRESSED_PAUSE) : pause;
}

/* Where a report is wanted the pauses grow from small ones: an answer was lost, mostly.  Whoever
 * waits for room does not wait longer than xmit_interval. */
static uint64_t next_pause(const struct nakack *n)
{
  uint64_t least = nakack_pressed(n) ? PRESSED_PAUSE : neap_max(n->announce_delay, NEAP_MS(1));
  uint64_t pause = least << neap_min(n->rounds, DOUBLINGS);
  uint64_t most = nakack_pressed(n) ? n->xmit_interval : PAUSE_MOST * n->xmit_interval;
  return nakack_wants_report(n) || nakack_pressed(n) ? neap_min(pause, most) : n->xmit_interval;
}

void nakack_announce(struct nakack *n)
{
  struct neap_msg *m = neap_msg_new_internal(&n->layer, NULL, NEAP_OOB | NEAP_NO_FC);
  uint8_t form = nakack_wants_report(n) ? NEAP_NAK_VARIANT_4 : NEAP_NAK_VARIANT_2;
  *neap_nak_hdr_put_variant(m, &n->layer, form) =
    (struct neap_nak_hdr){.type = NEAP_NAK_HIGHEST, .seqno = n->own->win.high};
  nakack_mark(n);
  n->announcements_sent++;
  neap_pass_down_msg(&n->layer, m);
  if (n->mode == NAKACK_ACK || !nakack_full(n)) return;
  n->stability_requests++;
  neap_event_up(&n->layer, &NEAP_EVENT(request_stable));
}

void nakack_tail_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  uint64_t since = neap_now(layer) - n->last_sent;
  if (!nakack_tail_due(n)) return;
  if (!n->rounds && since < first_pause(n)) { /* There were sends meanwhile. */
    neap_timer_start(layer, timer, first_pause(n) - since);
    return;
  }
  if (!goes_on(n)) return;
  nakack_announce(n);
  n->rounds++;
  if (goes_on(n)) neap_timer_start(layer, timer, next_pause(n));
}

/* Messages were sent: the announcements begin anew. */
void nakack_tail_sent(struct nakack *n, uint64_t bytes)
{
  uint64_t now = neap_now(&n->layer), gap = now - n->last_sent;
  if (!n->last_sent || gap >= n->xmit_interval)
    n->mean_gap = 0; /* A new burst knows no rhythm yet. */
  else
    n->mean_gap = n->mean_gap ? (7 * n->mean_gap + gap) / 8 : gap;
  n->last_sent = now;
  n->rounds = 0;
  if (!nakack_tail_due(n)) return;
  if (!n->owing_at) n->owing_at = now;
  neap_timer_reduce(&n->layer, &n->tail, first_pause(n));

  n->bytes_since += bytes;
  if (!n->announce_bytes || n->bytes_since < n->announce_bytes) return;
  n->bytes_since = 0;
  nakack_announce(n);
}

/* Joiners do not know how far we are, nor we how far they are: announced once, and on until
 * those who can have reported. */
void nakack_tail_view(struct nakack *n)
{
  int rank = neap_rank(n->layer.view, neap_self(&n->layer));
  if (!nakack_tail_due(n)) return;
  if (!n->tail.armed) n->rounds = n->max_times > 1 ? n->max_times - 1 : 0;
  neap_timer_reduce(
    &n->layer, &n->tail, n->announce_delay + SPREAD * (uint64_t)(rank > 0 ? rank : 0));
}

/* As if something had been sent just now. */
void nakack_tail_anew(struct nakack *n)
{
  n->rounds = 0;
  if (nakack_tail_due(n)) neap_timer_reduce(&n->layer, &n->tail, first_pause(n));
}

/* Stops when all have everything; begins when somebody has to be asked now. */
void nakack_tail_check(struct nakack *n)
{
  if (!nakack_tail_due(n)) {
    neap_timer_stop(&n->tail);
    n->owing_at = 0;
  } else if (!n->tail.armed && nakack_wants_report(n)) {
    neap_timer_start(&n->layer, &n->tail, first_pause(n));
  }
}

/* Somebody says how far its stream goes. */
void nakack_announced(struct nakack *n, struct stream *s, uint64_t seqno, bool wants)
{
  int rank = neap_rank(n->layer.view, neap_self(&n->layer));
  n->announcements_received++;
  nakack_caught_up(n);
  nakack_notice(n, s, seqno, true);
  if (!wants) return;
  s->asked_report = true;
  if (neap_seqno_after(seqno, nakack_position(n, s)))
    s->report_at = neap_max(s->report_at, neap_min(seqno, s->told));
  neap_timer_reduce(&n->layer, &s->report, SPREAD / 2 * (uint64_t)(rank > 0 ? rank : 0));
}

/* resend: whoever asks for what we sent gets it, once per hold-off.
 *
 *     within a hold-off of one seqno:   1st and 2nd member who ask   a copy each, at once
 *                                       3rd                          a multicast, for everybody
 *                                       from then on, or again       nothing
 *
 * A request that everybody heard is answered to everybody.  The hold-off is a round trip, 1 ms at
 * least: whoever asks again sooner has an answer on the way.  A message goes out in the form it
 * first had.  What was purged is answered by PURGED(low) to Neap's members, and not at all to
 * others, who would not understand it.
 *
 * Where members keep copies (xmit_from_random_member) a request may come to one that is not the
 * sender; it answers in the sender's name as far as it can, and is silent about the rest. */

#define HOLD_OFF_LEAST NEAP_MS(1)
/* Streams of others share the table: a prime, so that equal seqnos stand apart. */
enum { STREAMS_APART = 97 };

/* ---- hold-off ---- */

enum verdict { NOBODY, ASKER, EVERYBODY };

/* Who asks; `heard`: by everybody. */
struct asker {
  struct neap_peer *peer;
  bool heard;
};

/* Who gets it this time. */
static enum verdict judge(
  struct nakack *n, const struct stream *of, uint64_t seqno, struct asker asker)
{
  uint32_t stream = of->peer->slot + 1;
  struct answer *a = &n->recent[(seqno + (uint64_t)STREAMS_APART * stream) % NAKACK_RECENT];
  const struct stream *s = neap_peer_state_find(&n->layer, asker.peer);
  uint64_t now = neap_now(&n->layer);
  uint64_t hold_off = neap_max(s ? s->rtt : 0, HOLD_OFF_LEAST);
  uint32_t slot = asker.peer->slot + 1;
  bool all = asker.heard && n->use_mcast_xmit;

  if (a->seqno != seqno || a->stream != stream || now - a->at >= hold_off) {
    *a = (struct answer){.seqno = seqno, .at = now, .stream = stream, .first = slot, .all = all};
    return all ? EVERYBODY : ASKER;
  }
  if (a->all || a->first == slot || a->second == slot) return NOBODY;
  if (!all && (!a->second || !n->use_mcast_xmit)) {
    a->second = slot;
    return ASKER;
  }
  a->all = true;
  return EVERYBODY;
}

/* ---- answers ---- */

static void send_to(struct nakack *n, struct neap_msg *m, struct neap_peer *asker)
{
  struct neap_msg *copy = neap_msg_clone(m);
  uint8_t form = neap_nak_hdr_variant(m, &n->layer);
  neap_nak_hdr_put_variant(copy, &n->layer, form)->type = NEAP_NAK_XMIT_RSP;
  neap_msg_set_to(copy, asker);
  copy->marks |= NEAP_SENT;
  n->xmit_rsps_sent++;
  neap_pass_down_msg(&n->layer, copy);
}

static void send_to_all(struct nakack *n, struct neap_msg *m)
{
  bool own = m->from->self;
  struct neap_msg *again = own ? neap_msg_ref_or_clone(m) : neap_msg_clone(m);
  if (!own) /* Here it may have risen before its turn. */
    neap_nak_hdr_put_variant(again, &n->layer, neap_nak_hdr_variant(m, &n->layer))->type =
      NEAP_NAK_MSG;
  again->marks |= NEAP_SENT;
  n->xmit_rsps_sent++;
  n->xmit_rsps_multicast++;
  neap_pass_down_msg(&n->layer, again);
}

static void purged(struct nakack *n, struct neap_peer *asker)
{
  if (!asker->generation) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, asker, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){
    .type = NEAP_NAK_PURGED, .sender = neap_self(&n->layer)->addr, .low = n->own->win.low};
  n->purge_notices_sent++;
  neap_pass_down_msg(&n->layer, m);
}

/* One message that is asked for; returns the bytes that went out for it. */
static uint64_t resend(struct nakack *n, struct stream *of, uint64_t seqno, struct asker asker)
{
  struct neap_msg *m = neap_window_get(&of->win, seqno);
  switch (judge(n, of, seqno, asker)) {
  case NOBODY:
    n->xmit_suppressed++;
    return 0;
  case ASKER:
    send_to(n, m, asker.peer);
    break;
  case EVERYBODY:
    send_to_all(n, m);
    break;
  }
  if (of != n->own) n->xmit_rsps_third_party++;
  return m->len + 1u;
}

/* What can be sent again as it was: with a header that was not understood here it cannot. */
static bool has(const struct stream *of, uint64_t seqno)
{
  const struct neap_msg *m = neap_window_get(&of->win, seqno);
  return m && !(m->marks & NEAP_STRAY);
}

/* A share of what may be on its way at most: what is left out is asked for again, when this has
 * arrived.  Where a copy lacks, others are asked next, and the sender at last, who says what is
 * gone. */
static void answer(struct nakack *n, struct stream *of, struct neap_seqnos *it, struct asker asker)
{
  uint64_t budget = n->in_flight_limit / 8, spent = 0, seqno;
  bool own = of == n->own, gone = false, unknown = false;
  while (spent <= budget && neap_seqnos_next(it, &seqno)) {
    if (has(of, seqno))
      spent += resend(n, of, seqno, asker);
    else if (own && !neap_seqno_after(seqno, of->win.low))
      gone = true;
    else
      unknown = true;
  }
  if (gone) purged(n, asker.peer);
  n->xmit_not_found += unknown;
}

void nakack_requested(struct nakack *n, struct neap_msg *m, const struct neap_nak_hdr *head)
{
  struct neap_peer *sender = neap_peer_find(n->layer.stack, &head->sender);
  struct stream *of = sender ? neap_peer_state_find(&n->layer, sender) : NULL;
  struct asker asker = {m->from, !m->to};
  struct neap_seqnos it;
  if (!of || !of->known || m->from->self) return;
  if (!neap_seqnos_of(&it, m) || !it.bits) {
    n->malformed++;
  } else if (of == n->own || (!asker.heard && n->xmit_from_random_member)) {
    n->xmit_reqs_received++;
    answer(n, of, &it, asker);
  } else if (asker.heard) {
    nakack_overheard(n, of, it.first, it.first + it.bits - 1);
  }
}
