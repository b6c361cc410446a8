/* receive: what arrives is put in order, once, and handed up with a receipt.
 *
 *     hd = 4; 5 6 7 arrive:           they pass as they are
 *     hd = 4; 6 7 arrive, then 5:     6 7 wait in the window, 5 takes them along
 *     an out-of-band 7 while hd = 4:  rises at once; a copy without effect keeps its place
 *
 * Nothing is stored that the application has no room for: it is dropped and counted, and asked for
 * again when there is room.  What comes before the first view waits, bounded.
 *
 * Invariant: between turns nothing is stored at hd + 1. */

#include "core/guarantee.h"
#include "layers/nakack/nakack.h"

/* In the header of a copy whose original has risen already. */
enum { RISEN = 0 };

static struct stream *stream_of(struct nakack *n, const struct neap_peer *peer)
{
  return neap_peer_state_find(&n->layer, peer);
}

static bool has_header(const struct nakack *n, const struct neap_msg *m, unsigned header)
{
  return m->present >> n->layer.slots[header] & 1;
}

bool nakack_overtook(const struct nakack *n, const struct neap_window *w, uint64_t seqno)
{
  const struct neap_msg *m = neap_window_get(w, seqno);
  return m && neap_nak_hdr_get(m, &n->layer)->type == RISEN;
}

/* ---- room ---- */

/* Bytes that went up in this turn are not in the inboxes yet. */
static bool room_for(struct nakack *n, uint64_t waiting)
{
  uint64_t turn = n->layer.stack->turns;
  if (turn != n->handed_turn) {
    n->handed_turn = turn;
    n->handed = 0;
  }
  return neap_rx_space(&n->layer) > n->handed + waiting;
}

static void no_room(struct nakack *n, struct stream *s, uint64_t seqno)
{
  n->dropped_backpressure++;
  s->full = true;
  nakack_notice(n, s, seqno, false);
  if (!n->room.armed) neap_timer_start(&n->layer, &n->room, n->xmit_interval + NEAP_MS(1));
}

void nakack_room_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  neap_timer_start(layer, timer, n->xmit_interval + NEAP_MS(1));
  nakack_caught_up(n);
}

/* Whoever was held back for want of room asks again at once. */
void nakack_caught_up(struct nakack *n)
{
  struct stream *s;
  if (!n->room.armed || !room_for(n, 0)) return;
  neap_timer_stop(&n->room);
  neap_each_peer (&n->layer, s) {
    if (!s->full) continue;
    s->full = false;
    if (n->xmit_interval) nakack_ask_now(n, s);
  }
}

/* ---- in order ---- */

/* A tagged message is here, early or (`whole`) with everything before it. */
static void stored(struct nakack *n, struct neap_msg *m, bool whole, bool fresh)
{
  if (!(m->flags & NEAP_RSVP)) return;
  nakack_notify_stored(n, m, neap_nak_hdr_get(m, &n->layer)->seqno, whole, fresh);
}

/* Hands up what is next; the receipt comes back when everything made from it is done. */
static void deliver(struct nakack *n, struct stream *s, struct neap_msg *m, struct neap_batch *out)
{
  const struct neap_nak_hdr *head = neap_nak_hdr_get(m, &n->layer);
  uint64_t seqno = head->seqno;
  if (head->type == RISEN) {
    neap_msg_free(m);
    return;
  }
  if (has_header(n, m, 1)) {
    nakack_consume(n, s, m, seqno);
    return;
  }
  neap_receipt_attach(s->run, m, seqno);
  s->fresh += m->len;
  n->handed += m->len;
  neap_batch_push(out, m);
}

/* It stays for others who ask; what rises is another descriptor of it. */
static struct neap_msg *copied(struct nakack *n, struct stream *s, struct neap_msg *m)
{
  struct neap_msg *up = neap_msg_clone(m);
  uint8_t form = neap_nak_hdr_variant(m, &n->layer);
  neap_nak_hdr_put_variant(m, &n->layer, form)->type = NEAP_NAK_MSG; /* It may have risen before. */
  s->kept += m->len;
  n->third_party_copies++;
  return up;
}

void nakack_drop_copies(struct nakack *n, struct stream *s, uint64_t to)
{
  struct neap_window *w = &s->win;
  uint64_t low = w->low, bytes = w->bytes;
  neap_window_purge(w, neap_min(to, w->hd), false);
  n->third_party_copies -= w->low - low;
  s->kept -= bytes - w->bytes;
}

/* More than a window of copies is more than anybody can lack. */
static void trim(struct nakack *n, struct stream *s)
{
  const struct neap_window *w = &s->win;
  while (s->kept > n->effective_window_bytes || w->hd - w->low > n->window_messages)
    nakack_drop_copies(n, s, w->low + 1);
}

/* What has just come, and what waited for it, rises. */
static void run_on(struct nakack *n, struct stream *s, struct neap_batch *out)
{
  struct neap_window *w = &s->win;
  struct neap_msg *m;
  bool keep = n->xmit_from_random_member;
  uint64_t before = w->hd;
  while ((m = keep ? neap_window_next(w, true) : neap_window_pop(w))) {
    n->buffered--;
    if (keep) m = copied(n, s, m);
    stored(n, m, true, w->hd == before + 1);
    deliver(n, s, m, out);
  }
  if (keep) trim(n, s);
  if (!keep) neap_window_end_pop(w, w->hd - before);
  if (s->gap.armed || s->again.armed) nakack_moved(n, s);
}

/* Keeps it until it is its turn. */
static void keep(struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno)
{
  enum neap_add_result added = neap_window_add(&s->win, seqno, m);
  NEAP_ASSERT(added == NEAP_ADDED); /* The caller has looked. */
  n->buffered++;
}

/* Out of band: rises at once, and a copy keeps its place in the order. */
static void overtake(
  struct nakack *n, struct stream *s, struct neap_msg *m, uint64_t seqno, struct neap_batch *out)
{
  struct neap_msg *copy = neap_msg_clone(m);
  uint8_t form = neap_nak_hdr_variant(m, &n->layer);
  neap_nak_hdr_put_variant(copy, &n->layer, form)->type = RISEN;
  keep(n, s, copy, seqno);
  if (seqno != s->win.hd + 1) stored(n, m, false, true);
  neap_receipt_attach(s->run, m, seqno);
  s->fresh += m->len;
  n->handed += m->len;
  neap_batch_push(out, m);
}

/* Bytes of bodies that wait for their turn. */
static uint64_t waits(const struct stream *s)
{
  return s->win.bytes - s->kept;
}

/* What waits for a message that lacks is not the application's to be done with: who counts credits
 * for that has to know. */
static void tell_behind(struct nakack *n, struct stream *s)
{
  uint64_t now = waits(s);
  if (now == s->behind) return;
  s->behind = now;
  neap_event_up(&n->layer, &NEAP_EVENT(backlog, .peer = neap_peer_ref(s->peer), .bytes = now));
}

/* Far beyond what its sender may have out: twice the bound.  The next in order never is. */
static bool too_far(const struct nakack *n, const struct stream *s, uint64_t seqno, uint32_t len)
{
  if (!neap_receipts_can_track(s->run, seqno)) return true;
  if (seqno == s->win.hd + 1) return false;
  return seqno - s->win.hd > 2 * n->window_messages ||
         waits(s) + len > 2 * n->effective_window_bytes;
}

/* A numbered message of a known stream; `again`: sent to this member because it asked. */
static void data(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool again, struct neap_batch *out)
{
  uint64_t seqno = neap_nak_hdr_get(m, &n->layer)->seqno;
  struct neap_window *w = &s->win;

  if (!neap_seqno_after(seqno, w->hd) || neap_window_get(w, seqno)) {
    if (nakack_replayed(n, s, m, again, out)) return;
    nakack_twice(n, s, seqno, again);
    neap_msg_free(m);
  } else if (too_far(n, s, seqno, m->len)) {
    n->dropped_out_of_window++;
    nakack_notice(n, s, seqno, false);
    neap_msg_free(m);
  } else if (!room_for(n, seqno == w->hd + 1 ? 0 : waits(s))) {
    no_room(n, s, seqno);
    neap_msg_free(m);
  } else {
    n->received++;
    if (s->open && !neap_seqno_after(seqno, s->asked)) s->open--;
    if (again) nakack_mended(n, s, seqno);
    if (s->probe_at) nakack_timed(n, s, seqno, again);
    if (neap_oob(m) && !has_header(n, m, 1)) {
      overtake(n, s, m, seqno, out);
    } else {
      keep(n, s, m, seqno);
      if (seqno != w->hd + 1) stored(n, m, false, true);
    }
    if (seqno == w->hd + 1)
      run_on(n, s, out);
    else
      nakack_notice(n, s, seqno, false);
    if (s->hole_at) nakack_filled(n, s);
  }
}

/* ---- what else arrives ---- */

/* Nobody knows its sender: before the first view it waits, afterwards it is a stranger's. */
static void unknown(struct nakack *n, struct neap_msg *m)
{
  if (n->layer.view) {
    n->dropped_non_member++;
    neap_msg_free(m);
  } else if (n->early.count >= n->early_max) {
    n->dropped_early++;
    neap_msg_free(m);
  } else {
    neap_batch_push(&n->early, m);
    n->buffered_early = n->early.count;
  }
}

/* A header of our own alone: PURGED. */
static void own_word(struct nakack *n, struct stream *s, struct neap_msg *m)
{
  const struct neap_nak_ext_hdr *own = neap_nak_ext_hdr_get(m, &n->layer);
  if (own->type != NEAP_NAK_PURGED || !neap_addr_equal(&own->sender, &m->from->addr))
    n->malformed++;
  else if (s && s->known)
    nakack_gone(n, s, own->low);
  neap_msg_free(m);
}

static void reported(struct nakack *n, struct stream *s, const struct neap_msg *m, uint64_t seqno)
{
  const struct neap_nak_ext_hdr *own = neap_nak_ext_hdr_get(m, &n->layer);
  n->acks_received++;
  if (!s || !s->member) {
    n->acks_non_member++;
    return;
  }
  if (own && own->type == NEAP_NAK_WINDOW) {
    nakack_windowed(n, s, own);
    nakack_got(n, s, own->received);
  }
  nakack_heard(n, s, seqno);
  nakack_pace(n);
}

/* A request, an announcement or a report. */
static void word(
  struct nakack *n, struct stream *s, struct neap_msg *m, const struct neap_nak_hdr *head)
{
  bool known = s && s->known && s != n->own;
  uint8_t form = neap_nak_hdr_variant(m, &n->layer);
  if (head->type == NEAP_NAK_XMIT_REQ) {
    nakack_requested(n, m, head);
  } else if (head->type == NEAP_NAK_HIGHEST) {
    if (known) nakack_announced(n, s, head->seqno, form != NEAP_NAK_VARIANT_2);
  } else if (head->type == NEAP_NAK_ACK) {
    reported(n, s, m, head->seqno);
  } else {
    n->malformed++;
  }
  neap_msg_free(m);
}

static void sort(struct nakack *n, struct neap_msg *m, struct neap_batch *out)
{
  struct stream *s = stream_of(n, m->from);
  const struct neap_nak_hdr *head = neap_nak_hdr_get(m, &n->layer);

  if (!head && has_header(n, m, 1)) {
    own_word(n, s, m);
  } else if (!head) {
    neap_batch_push(out, m); /* Nobody numbered it: it passes. */
  } else if (head->type != NEAP_NAK_MSG && head->type != NEAP_NAK_XMIT_RSP) {
    word(n, s, m, head);
  } else if (m->from->self) {
    n->duplicates++; /* The wire brought back what went up at once. */
    neap_msg_free(m);
  } else if (!s || !s->known || !n->layer.view) {
    unknown(n, m);
  } else {
    bool again = head->type == NEAP_NAK_XMIT_RSP;
    if (again) { /* It was a multicast, and is one again. */
      neap_msg_set_to(m, NULL);
      neap_nak_hdr_put_variant(m, &n->layer, neap_nak_hdr_variant(m, &n->layer))->type =
        NEAP_NAK_MSG;
      n->xmit_rsps_received++;
    }
    data(n, s, m, again, out);
  }
}

/* A member that is not Neap's has one mode for good: the one its form says. */
static void adopt_form(struct nakack *n, struct stream *s, const struct neap_msg *m)
{
  if (m->from->generation || !has_header(n, m, 0)) return;
  uint8_t mode = neap_nak_hdr_variant(m, &n->layer) == NEAP_NAK_VARIANT_2 ? NAKACK_NAK : NAKACK_ACK;
  if (mode == s->mode) return;
  s->mode = mode;
  nakack_applied(n, s);
}

/* ---- runs ---- */

/* Which headers a message of a run carries: ours as `want` says. */
struct kind {
  uint64_t mask, want;
};

static inline bool goes_on(
  const struct nakack *n, struct kind kind, const struct neap_msg *m, uint64_t seqno)
{
  const struct neap_nak_hdr *head = neap_nak_hdr_get(m, &n->layer);
  return (m->present & kind.mask) == kind.want && head->type == NEAP_NAK_MSG &&
         head->seqno == seqno && !(m->flags & NEAP_RSVP);
}

/* Hands up the run that is next.  Most batches are such a run from end to end. */
static bool in_order(struct nakack *n, struct stream *s, struct kind kind, struct neap_batch *batch,
  struct neap_batch *out)
{
  uint64_t seqno = s->win.hd, bytes = 0;
  struct neap_msg *m = batch->first, *last = NULL;
  for (; m && goes_on(n, kind, m, seqno + 1); m = m->next) {
    neap_receipt_attach(s->run, m, ++seqno);
    bytes += m->len;
    last = m;
  }
  if (!last) return false;
  uint32_t count = (uint32_t)(seqno - s->win.hd);
  neap_batch_move_first(batch, last, count, (uint32_t)bytes, out);
  neap_window_skip(&s->win, count);
  s->fresh += bytes;
  n->handed += bytes;
  n->received += count;
  if (s->gap.armed || s->again.armed) nakack_moved(n, s);
  if (s->hole_at) nakack_filled(n, s);
  return true;
}

/* Keeps the run that is beyond everything else. Most batches behind a gap are one. */
static bool behind_gap(
  struct nakack *n, struct stream *s, struct kind kind, struct neap_batch *batch, uint64_t first)
{
  uint64_t seqno = first;
  neap_window_extend(&s->win, first + batch->count - 1);
  while (batch->first && goes_on(n, kind, batch->first, seqno))
    neap_window_put(&s->win, seqno++, neap_batch_pop(batch));
  if (seqno == first) return false;
  n->buffered += seqno - first;
  n->received += seqno - first;
  nakack_notice(n, s, seqno - 1, false);
  if (s->hole_at) nakack_filled(n, s);
  return true;
}

/* Takes the run that a batch begins with, if it is one that needs no look at each message: nothing
 * of it is kept for others, rises for a second time, was asked for, or lacks room. */
static bool take_run(
  struct nakack *n, struct stream *s, struct neap_batch *batch, struct neap_batch *out)
{
  const struct neap_msg *m = batch->first;
  const struct neap_nak_hdr *head = m ? neap_nak_hdr_get(m, &n->layer) : NULL;
  const struct neap_window *w = &s->win;
  if (!head || m->to || neap_oob(m) || n->xmit_from_random_member || n->awaits) return false;

  uint64_t want = (uint64_t)1 << n->layer.slots[0], seqno = head->seqno;
  struct kind kind = {want | (uint64_t)1 << n->layer.slots[1], want};
  if (!neap_receipts_can_track(s->run, seqno + batch->count)) return false;
  if (seqno == w->hd + 1)
    return !w->stored && room_for(n, batch->bytes) && in_order(n, s, kind, batch, out);
  if (!neap_seqno_after(seqno, w->high) || !neap_seqno_after(seqno, s->asked)) return false;
  uint64_t most = seqno + batch->count - 1, bytes = waits(s) + batch->bytes;
  if (most - w->hd > 2 * n->window_messages || bytes > 2 * n->effective_window_bytes) return false;
  return room_for(n, bytes) && behind_gap(n, s, kind, batch, seqno);
}

void nakack_receive(struct nakack *n, struct neap_batch *batch)
{
  struct neap_msg *m = batch->first;
  struct stream *s = m ? stream_of(n, m->from) : NULL;
  struct neap_batch out = {0};
  bool known = s && s->known && s != n->own;

  if (known && n->layer.view && !m->to) adopt_form(n, s, m);
  for (;;) {
    if (known && n->layer.view && take_run(n, s, batch, &out)) continue;
    if (!(m = neap_batch_pop(batch))) break;
    sort(n, m, &out);
  }
  neap_pass_up(&n->layer, &out);
  if (s && s->known && s != n->own) tell_behind(n, s);
  if (n->awaits) nakack_risen(n);
}

void nakack_early(struct nakack *n)
{
  struct neap_batch early = n->early, out = {0};
  struct neap_msg *m;
  n->early = (struct neap_batch){0};
  n->buffered_early = 0;
  while ((m = neap_batch_pop(&early))) sort(n, m, &out);
  neap_pass_up(&n->layer, &out);
  if (n->awaits) nakack_risen(n);
}

/* report: who has what.
 *
 * Out: this member says how far it has applied somebody's stream.  In ack mode after each share of
 * the window, or ack_delay after the first that was not reported; in any mode when asked by an
 * announcement, and at once when the position reaches what was asked for or a toggle.
 *
 * In: have[m] is the most that m ever said, by an ack or through `stable`, whichever mode.  The
 * least of the others, and this member's own live position, is what everybody has.
 *
 *     others = min over the view without us of have        a joiner has 0 until it reports
 *
 * A report is a fact and has no mode; one from outside the view says nothing about the group. */

#define VOTES_KNOWN NEAP_MS(100)

/* Whether what others send in nak mode can be freed because of this member.  It takes a look at
 * the whole stack, so not each time. */
static uint8_t votes(struct nakack *n)
{
  uint64_t now = neap_now(&n->layer);
  if (n->votes && now - n->votes_at < VOTES_KNOWN) return n->votes;
  n->votes_at = now;
  return n->votes = neap_stack_provides(n->layer.stack, "stable") ? 1 : 2;
}

/* Beside what was applied: what has come, and how much this member can take. */
static void add_window(struct nakack *n, const struct stream *s, struct neap_msg *m)
{
  if (!s->peer->generation) return;
  *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){
    .type = NEAP_NAK_WINDOW,
    .bytes = n->buffer,
    .received = s->win.high,
    .votes = s->asked_report ? votes(n) : 0,
  };
}

/* What a member says it can take bounds this member's window. */
void nakack_windowed(struct nakack *n, struct stream *s, const struct neap_nak_ext_hdr *own)
{
  uint64_t bytes = neap_min(own->bytes, 1u << 30); /* As window_bytes could be. */
  if (own->votes) s->mute = own->votes == 2;
  if (s->window == bytes) return;
  s->window = bytes;
  nakack_size(n);
}

void nakack_report(struct nakack *n, struct stream *s)
{
  uint64_t position = nakack_position(n, s);
  struct neap_msg *m = neap_msg_new_internal(&n->layer, s->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_hdr_put_variant(m, &n->layer, NEAP_NAK_VARIANT_4) =
    (struct neap_nak_hdr){.type = NEAP_NAK_ACK, .seqno = position};
  add_window(n, s, m);
  s->reported = position;
  s->said = neap_max(s->said, position);
  s->fresh = 0;
  s->asked_report = false;
  if (!neap_seqno_after(s->report_at, position)) s->report_at = 0;
  neap_timer_stop(&s->report);
  n->acks_sent++;
  neap_pass_down_msg(&n->layer, m);
}

void nakack_report_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream, report);
  if (s->asked_report || neap_seqno_after(nakack_position(n, s), s->reported)) nakack_report(n, s);
}

/* Between half and the whole of ack_delay, by rank: reports of many do not meet. */
static uint64_t report_delay(const struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  int rank = neap_rank(view, neap_self(&n->layer));
  if (rank < 0) return n->ack_delay;
  return n->ack_delay / 2 + n->ack_delay / 2 * (uint64_t)rank / view->count;
}

/* The position of a stream moved. */
void nakack_applied(struct nakack *n, struct stream *s)
{
  if (s->redone && !neap_seqno_after(s->top, s->redone->applied)) {
    neap_receipts_close(s->redone);
    s->redone = NULL;
  }
  uint64_t position = nakack_position(n, s);
  bool part = s->fresh >= n->in_flight_limit / 4; /* The sender may be waiting for it. */
  nakack_caught_up(n);
  if (s == n->own) {
    s->have_at = neap_now(&n->layer);
    nakack_purge(n);
  } else if (s->report_at && (!neap_seqno_after(s->report_at, position) || part)) {
    nakack_report(n, s);
  } else if (s->mode == NAKACK_ACK && neap_seqno_after(position, s->reported)) {
    if (position - s->reported >= n->window_messages / 8 || part)
      nakack_report(n, s);
    else
      neap_timer_reduce(&n->layer, &s->report, report_delay(n));
  }
}

/* ---- what the others have ---- */

void nakack_survey(struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  n->others = UINT64_MAX;
  n->unheard = 0;
  for (uint32_t i = 0; view && i < view->count; i++) {
    if (view->members[i]->self) continue;
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    if (s->have < n->others) n->others = s->have;
    if (!s->heard && view->members[i]->generation) n->unheard++;
  }
}

static void settled_down(struct nakack *n)
{
  nakack_survey(n);
  nakack_purge(n);
  nakack_pace(n);
  if (n->turn) nakack_follow(n);
  nakack_tail_check(n);
}

/* It never has less. */
static void has(struct nakack *n, struct stream *s, uint64_t seqno)
{
  if (!neap_seqno_after(seqno, s->have)) return;
  s->have = seqno;
  s->have_at = neap_now(&n->layer);
}

void nakack_heard(struct nakack *n, struct stream *s, uint64_t seqno)
{
  if (neap_seqno_after(seqno, n->own->win.high)) {
    n->malformed++;
    return;
  }
  bool first = !s->heard, least = s->have == n->others;
  s->heard = true;
  if (!first && !neap_seqno_after(seqno, s->have)) return;
  has(n, s, seqno);
  if (first || least || n->turn) settled_down(n);
}

/* What somebody had then is missing only if it has not come meanwhile: a member that reads slower
 * than others would ask for everything that waits in its socket. */
void nakack_hearsay_fire(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s;
  (void)timer;
  neap_each_peer (layer, s)
    if (s->known && neap_seqno_after(s->hearsay, s->win.hd)) nakack_notice(n, s, s->hearsay, false);
}

/* Everybody has applied `delivered` of each stream, and somebody has received `received`. */
void nakack_stable(struct nakack *n, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++) {
    const struct neap_digest_entry *row = &digest->entries[i];
    struct stream *s = neap_peer_state_find(&n->layer, row->peer);
    if (!s || !s->known) continue;
    if (s != n->own) {
      nakack_drop_copies(n, s, row->delivered);
      if (neap_seqno_after(row->received, s->hearsay)) s->hearsay = row->received;
      if (neap_seqno_after(s->hearsay, s->win.hd) && !n->hearsay.armed)
        neap_timer_start(&n->layer, &n->hearsay, n->xmit_interval + NEAP_MS(1));
      continue;
    }
    if (neap_seqno_after(row->delivered, s->win.high)) continue;
    struct stream *m;
    neap_each_peer (&n->layer, m) {
      if (!m->member) continue;
      m->heard = true;
      has(n, m, row->delivered);
    }
    settled_down(n);
  }
}
