/* digest: how far every stream is, said and set; and holds on what was said.
 *
 *     GET        applied, received and (epoch, mode) of each member; never less than said before
 *     SET        a window where there is none
 *     MERGE      also: a foreign window that is lower starts again there
 *     OVERWRITE  every window starts again there; of the own stream what lies above rises again
 *
 * An OVERWRITE may announce a state that is still to come.  Then streams go on where they are; who
 * waits above leaves out what the digest covers, and what had risen beyond it rises again beside
 * them (replay.c).
 *
 * Until the state is there, or will not come, whatever has risen counts as stored and is reported
 * as such: it waits above.  Once all has come that has to rise again, that is said; no sooner may
 * the state count as taken, for only the hold of who gave it keeps senders from freeing that.
 *
 * Whoever hands out a digest holds what it reports, and the purge of its own stream, at or below
 * it until the hold is released: somebody may begin there. Several holds: the lowest counts.  A
 * hold without a digest stands where the streams are now, until its digest follows. */

#include <stdlib.h>

#include "layers/nakack/nakack.h"

/* What was reported once is true for good, whatever is applied again since: a digest with less
 * would promise what senders may have freed. */
static void add_row(struct nakack *n, struct neap_digest *digest, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state_find(&n->layer, peer);
  if (!s || !s->known) return;
  bool own = s == n->own;
  s->said = neap_max(s->said, nakack_reached(n, s));
  neap_digest_add(digest, (struct neap_digest_entry){
                            .peer = peer,
                            .delivered = s->said,
                            .received = neap_max(s->said, s->win.high),
                            .epoch = own ? n->epoch : s->epoch,
                            .mode = own ? n->mode : s->mode,
                          });
}

/* Of the view, in its order; before the first one of all there are; or of one member. */
struct neap_digest *nakack_digest(struct nakack *n, struct neap_peer *one)
{
  const struct neap_view *view = n->layer.view;
  uint32_t count = 1;
  struct stream *s;
  neap_each_peer (&n->layer, s) count += s->known;
  struct neap_digest *digest = neap_digest_new(count);
  if (one) {
    add_row(n, digest, one);
  } else if (view) {
    for (uint32_t i = 0; i < view->count; i++) add_row(n, digest, view->members[i]);
  } else {
    neap_each_peer (&n->layer, s)
      if (s->known) add_row(n, digest, s->peer);
  }
  return digest;
}

/* May this member give its state away?  Not while it lacks what it once reported. */
bool nakack_whole(const struct nakack *n)
{
  const struct stream *s;
  if (n->awaits) return false;
  neap_each_peer (&n->layer, s)
    if (s->known && neap_seqno_after(s->said, nakack_done(s))) return false;
  return true;
}

/* ---- setting ---- */

/* What it says about our stream, what was said of it and its mode stay true. */
static struct stream *restart(struct nakack *n, struct stream *s, uint64_t at)
{
  struct neap_peer *peer = s->peer;
  struct stream old = *s;
  nakack_forget(n, s);
  s = nakack_start(n, peer, at);
  s->member = old.member;
  s->heard = old.heard;
  s->have = old.have;
  s->have_at = old.have_at;
  s->got = old.got;
  s->window = old.window;
  s->mute = old.mute;
  s->said = neap_max(s->said, old.said);
  s->epoch = old.epoch;
  s->mode = old.mode;
  return s;
}

/* The own stream is taken up again after `at`: what is still kept rises a second time. */
static void rewind_own(struct nakack *n, uint64_t at)
{
  struct stream *s = n->own;
  struct neap_batch again = {0};
  if (!neap_seqno_after(at, s->win.low)) at = s->win.low;
  if (!neap_seqno_after(s->win.high, at)) return;
  neap_receipts_close(s->run);
  s->run = neap_receipts_new(&n->layer, s->peer, at);
  for (uint64_t seqno = at + 1; !neap_seqno_after(seqno, s->win.high); seqno++) {
    struct neap_msg *m = neap_window_get(&s->win, seqno);
    if (m->marks & (NEAP_INTERNAL | NEAP_NO_LOOPBACK)) {
      neap_receipt_done(s->run, seqno);
      continue;
    }
    struct neap_msg *copy = neap_msg_clone(m);
    copy->marks |= NEAP_REPLAYED;
    neap_receipt_attach(s->run, copy, seqno);
    neap_batch_push(&again, copy);
  }
  neap_pass_up(&n->layer, &again);
}

static void set_row(
  struct nakack *n, const struct neap_digest_entry *row, unsigned kind, bool state)
{
  struct stream *s = neap_peer_state(&n->layer, row->peer);
  bool overwrite = kind == NEAP_EVENT_OVERWRITE_DIGEST;
  if (state && s->known) nakack_replay(n, s, row->delivered);
  if (s == n->own) {
    if (overwrite && !state) rewind_own(n, row->delivered);
    return;
  }
  if (!s->known)
    nakack_start(n, row->peer, row->delivered);
  else if ((overwrite && !state) ||
           (kind == NEAP_EVENT_MERGE_DIGEST && neap_seqno_after(row->delivered, s->win.hd)))
    restart(n, s, row->delivered);
  if ((int32_t)(row->epoch - s->epoch) > 0) {
    s->epoch = row->epoch;
    s->mode = row->mode;
    nakack_applied(n, s);
  }
  s->stopped = false;
  nakack_notice(n, s, neap_max(row->received, s->win.hd), false);
}

void nakack_digest_set(
  struct nakack *n, unsigned kind, const struct neap_digest *digest, bool state)
{
  if (state) neap_event_up(&n->layer, &NEAP_EVENT(replay_begin));
  for (uint32_t i = 0; i < digest->count; i++) set_row(n, &digest->entries[i], kind, state);
  if (!state) return;
  n->awaits = true;
  n->caught = false;
  struct stream *s;
  neap_each_peer (&n->layer, s)
    if (s->known) nakack_applied(n, s); /* What has risen may be reported now. */
  nakack_catch(n);
}

/* ---- a state that is awaited ---- */

void nakack_catch(struct nakack *n)
{
  struct stream *s;
  if (!n->awaits || n->caught) return;
  neap_each_peer (&n->layer, s)
    if (s->known && s->replay && nakack_lacks(s->replay)) return;
  n->caught = true;
  neap_event_up(&n->layer, &NEAP_EVENT(replay_caught_up));
}

/* Something rose while a state is awaited: it is reported as stored. */
void nakack_risen(struct nakack *n)
{
  struct stream *s;
  neap_each_peer (&n->layer, s)
    if (s->known && s != n->own) nakack_applied(n, s);
  nakack_catch(n);
}

/* The state is set, or aborted: there is none.  What had stopped because of what is gone at its
 * sender is looked after again. */
void nakack_await_over(struct nakack *n, bool aborted)
{
  struct stream *s;
  if (!n->awaits) return;
  n->awaits = false;
  neap_each_peer (&n->layer, s) {
    if (!s->known) continue;
    nakack_replay_over(n, s, aborted);
    s->stopped = false;
    if (s != n->own) nakack_watch(n, s, false);
    nakack_applied(n, s);
  }
  neap_event_up(&n->layer, &NEAP_EVENT(replay_end));
}

/* ---- holds ---- */

uint64_t nakack_cap(const struct nakack *n, const struct neap_peer *peer)
{
  uint64_t cap = UINT64_MAX;
  for (unsigned i = 0; i < NAKACK_HOLDS; i++) {
    if (!n->holds[i].digest) continue;
    const struct neap_digest_entry *row = neap_digest_find(n->holds[i].digest, peer);
    if (row && row->delivered < cap) cap = row->delivered;
  }
  return cap;
}

/* Holds came or went: what may be said is another now. */
static void recap(struct nakack *n)
{
  struct stream *s;
  n->holds_count = 0;
  for (unsigned i = 0; i < NAKACK_HOLDS; i++) n->holds_count += n->holds[i].digest != NULL;
  neap_each_peer (&n->layer, s) {
    if (!s->known) continue;
    s->cap = nakack_cap(n, s->peer);
    nakack_applied(n, s);
  }
}

/* Takes over the digest.  When all places are taken the newest hold stands for two: it keeps the
 * lower digest and ends with the later of their releases. */
void nakack_hold(struct nakack *n, uint64_t number, struct neap_digest *digest)
{
  struct hold *place = NULL;
  for (unsigned i = 0; i < NAKACK_HOLDS; i++) {
    struct hold *h = &n->holds[i];
    if (h->digest && h->number == number) {
      neap_digest_unref(h->digest);
      h->digest = NULL;
    }
    if (!h->digest && !place) place = h;
  }
  if (place) {
    *place = (struct hold){number, digest};
  } else {
    n->holds[NAKACK_HOLDS - 1].number = number;
    neap_digest_unref(digest);
  }
  recap(n);
}

void nakack_release(struct nakack *n, uint64_t number)
{
  for (unsigned i = 0; i < NAKACK_HOLDS; i++) {
    struct hold *h = &n->holds[i];
    if (!h->digest || h->number != number) continue;
    neap_digest_unref(h->digest);
    *h = (struct hold){0};
  }
  recap(n);
}

/* replay: what has to be applied a second time, on top of a state.
 *
 * A state takes the place of all that was applied, so what it lacks has to come again.  The stream
 * itself is not set back: what has risen beyond the digest is asked for, and rises once more beside
 * it, marked, with the receipts of a run of its own:
 *
 *                 d          hd   9
 *     ------------|==========|---[]----    the stream goes on, whatever becomes of the state
 *                 [ ][6][7][ ]   []        again: 9 had overtaken, and a copy of it is still here
 *
 *     the state is set    until the application is done with it a second time, this member is where
 *                         the lower of both runs is
 *     there is none       it is given up, and the stream never knew
 *
 * Were the stream set back instead, what had risen and was not applied (with callbacks, in pieces,
 * behind a barrier) would have to go on its way and come again; and when there is no state in the
 * end, nobody could say how much of it the application has got.
 *
 * Invariant: what rises again had risen when the replay began, all of it and nothing else. */

/* What of the stream has risen, at most: some may have overtaken. */
static uint64_t last_risen(const struct nakack *n, const struct stream *s)
{
  uint64_t last = s->win.high;
  while (neap_seqno_after(last, s->win.hd) && !nakack_overtook(n, &s->win, last)) last--;
  return last;
}

static void rise(struct stream *r, struct neap_msg *m, uint64_t seqno, struct neap_batch *out)
{
  m->marks |= NEAP_REPLAYED;
  neap_receipt_attach(r->run, m, seqno);
  neap_batch_push(out, m);
}

/* Of what is beyond `from` a copy is here, or it has not risen. */
static void rise_copies(struct nakack *n, struct stream *s, uint64_t from)
{
  struct stream *r = s->replay;
  struct neap_batch out = {0};
  for (uint64_t seqno = from + 1; !neap_seqno_after(seqno, r->top); seqno++) {
    const struct neap_msg *m = neap_window_get(&s->win, seqno);
    bool again = s == n->own ? !(m->marks & (NEAP_INTERNAL | NEAP_NO_LOOPBACK))
                             : nakack_overtook(n, &s->win, seqno);
    if (!again) {
      neap_receipt_done(r->run, seqno);
      continue;
    }
    struct neap_msg *copy = neap_msg_clone(m);
    neap_nak_hdr_put_variant(copy, &n->layer, neap_nak_hdr_variant(m, &n->layer))->type =
      NEAP_NAK_MSG;
    rise(r, copy, seqno, &out);
  }
  neap_pass_up(&n->layer, &out);
}

void nakack_replay(struct nakack *n, struct stream *s, uint64_t from)
{
  bool own = s == n->own;
  uint64_t top = last_risen(n, s);
  nakack_replay_over(n, s, true);
  if (own) from = neap_max(from, s->win.low); /* Nobody's digest is below what all have. */
  /* `from` comes from the network and may be too distant for comparison by signed difference. */
  if (from >= top) return;
  if (top - from >= NEAP_RECEIPTS_SPAN) {
    /* No sender retains this much. It will answer the NAK with PURGED, which ends the replay. */
    n->malformed++;
    from = top - (NEAP_RECEIPTS_SPAN - 1);
  }
  struct stream *r = s->replay = calloc(1, sizeof *r);
  NEAP_ASSERT(r);
  nakack_begin(n, r, s->peer, from);
  r->top = top;
  r->mode = s->mode;
  r->rtt = s->rtt;
  rise_copies(n, s, own ? from : neap_max(from, s->win.hd));
  if (!own && neap_seqno_after(s->win.hd, from)) nakack_notice(n, r, s->win.hd, true);
}

bool nakack_replayed(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool again, struct neap_batch *out)
{
  struct stream *r = s->replay;
  uint64_t seqno = neap_nak_hdr_get(m, &n->layer)->seqno, before = r ? r->win.hd : 0;
  if (!r || !neap_seqno_after(seqno, before) || neap_seqno_after(seqno, r->told)) return false;
  if (neap_window_get(&r->win, seqno)) return false;
  enum neap_add_result added = neap_window_add(&r->win, seqno, m);
  NEAP_ASSERT(added == NEAP_ADDED);
  n->buffered++;
  if (r->open && !neap_seqno_after(seqno, r->asked)) r->open--;
  if (again) nakack_mended(n, r, seqno);
  while ((m = neap_window_pop(&r->win))) {
    n->buffered--;
    if (neap_nak_ext_hdr_get(m, &n->layer)) { /* A toggle is no news. */
      neap_receipt_done(r->run, r->win.hd);
      neap_msg_free(m);
    } else {
      rise(r, m, r->win.hd, out);
    }
  }
  neap_window_end_pop(&r->win, r->win.hd - before);
  nakack_moved(n, r);
  return true;
}

void nakack_replay_over(struct nakack *n, struct stream *s, bool aborted)
{
  struct stream *r = s->replay;
  if (!r) return;
  s->replay = NULL;
  if (!aborted) {
    if (s->redone) neap_receipts_close(s->redone); /* Of a state that is none any more. */
    s->redone = r->run;
    s->top = r->top;
    r->run = NULL;
  }
  nakack_forget(n, r);
  free(r);
}
