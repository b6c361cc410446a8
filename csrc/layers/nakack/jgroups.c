/* What nakack does only because a member runs JGroups. Nothing here has an effect in a group of
 * Neap members.
 *
 * JGroups lacks Neap's extension header. Its members neither announce their mode nor advertise a
 * receive window, and they do not report that they have purged a message. NAKACK2 sends no acks,
 * and NAKACK4 acks even the multicasts that a joiner still needs. */

#include "layers/nakack/nakack.h"

#include <stdlib.h>

/* ---- Sending ---- */

/* Returns true if the repair `m` has headers that JGroups cannot parse, and removes them if `to`
 * runs JGroups. A joiner can need multicasts from the time when all members ran Neap. */
bool nakack_adapt_repair(const struct nakack *n, struct neap_msg *m, const struct neap_peer *to)
{
  uint64_t extensions = 0;
  bool has_upper_header = false;
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &n->layer.stack->registry.slots[__builtin_ctzll(mask)];
    if (neap_header_is_extension(slot->variants[0].protocol, slot->variants[0].class))
      extensions |= mask & -mask;
    else
      has_upper_header |= slot->owner < n->layer.position;
  }
  if (extensions && neap_peer_is_jgroups(to)) {
    m->present &= ~extensions;
    /* The body of a protocol message would otherwise reach the application. */
    if (m->marks & NEAP_INTERNAL && !has_upper_header) m->len = 0;
  }
  return extensions != 0;
}

/* Returns true if the view has JGroups members that confirm multicasts only in stability rounds. */
bool nakack_needs_jgroups_votes(const struct nakack *n)
{
  return !n->all_neap && nakack_variant(n, n->sender.mode) != NEAP_NAK_VARIANT_4;
}

/* Requests a stability round if the send window blocks a send and only such a round with JGroups
 * members can free it.
 *
 * A round with JGroups members is expensive (see stable.c), and counts only the first vote of each
 * member. It is therefore requested only once the window is full, when it can free all of it. */
void nakack_request_jgroups_votes(struct nakack *n)
{
  if (n->layer.view && nakack_needs_jgroups_votes(n) && neap_gate_is_blocker(&n->layer, NULL))
    nakack_request_stability(n);
}

/* Returns the highest seqno that all JGroups members have room for in ack mode, or UINT64_MAX.
 *
 * NAKACK4 has a fixed capacity, in which each fragment takes a place. JGroups 5.5 drops a multicast
 * beyond it. In 5.4 the receiving thread blocks, and so never repairs a gap (JGRP-2906). */
uint64_t nakack_jgroups_window_end(const struct nakack *n)
{
  const struct neap_view *view = n->layer.view;
  /* sender.window may still have the size that it had before a JGroups member joined. */
  uint64_t limit = UINT64_MAX,
           capacity = neap_pacer_send_window(&n->pacer, n->params.window).messages;
  for (uint32_t i = 0; view && i < view->count; i++) {
    if (!neap_peer_is_jgroups(view->members[i])) continue;
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    /* A joiner has acked nothing yet, but its window starts after the purged multicasts. */
    uint64_t start = neap_max(s->remote.highest_acked, n->own->win.low);
    limit = neap_min(limit, start + capacity);
  }
  return limit;
}

/* Covers the time from a JGroups coordinator's join digest to the arrival of its view. A guess. */
#define PURGE_DELAY NEAP_MS(500)

/* A JGroups coordinator with NAKACK4 continues to ack after it has taken the digest for a joiner,
 * which needs the multicasts after that digest. They are therefore kept for a while. */
uint64_t nakack_delay_purge(struct nakack *n, uint64_t to)
{
  struct nakack_delayed_purge *delayed = &n->sender.delayed_purge;
  if (neap_peer_is_neap(n->layer.view->members[0]) || n->sender.mode != NAKACK_ACK ||
      to <= delayed->due)
    return to;
  if (!delayed->timer.armed) {
    delayed->waiting = to;
    neap_timer_start(&n->layer, &delayed->timer, PURGE_DELAY);
  }
  return neap_max(delayed->due, n->own->win.low);
}

void nakack_on_purge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  n->sender.delayed_purge.due = n->sender.delayed_purge.waiting;
  nakack_purge(n);
}

/* ---- Receiving ---- */

/* Infers from the header of `m` whether its JGroups sender expects acks: only NAKACK4 does. */
void nakack_infer_jgroups_mode(struct nakack *n, struct stream *s, const struct neap_msg *m)
{
  if (!neap_nak_hdr_get(m, &n->layer)) return;
  uint8_t mode = neap_nak_hdr_variant(m, &n->layer) == NEAP_NAK_VARIANT_4 ? NAKACK_ACK : NAKACK_NAK;
  if (mode == s->mode) return;
  s->mode = mode;
  nakack_on_progress(n, s);
}

/* A JGroups sender does not report that it has purged a message. A gap from before a merge is
 * skipped after this time without progress, which is the default merge timeout of JGroups. */
#define JGROUPS_REPAIR_TIMEOUT NEAP_S(5)

static neap_timer_fn on_merge_timer, on_late_start_timer;

/* Returns the last seqno of the first gap known when the timer started, or else win.hd. */
static uint64_t end_of_first_gap(const struct stream *s)
{
  uint64_t last = s->win.hd;
  for (; last < s->merge_repair->known && !neap_window_get(&s->win, last + 1); last++)
    if (last >= s->win.high) return s->merge_repair->known;
  return last;
}

/* Starts the timeout for the messages from before a merge, if a JGroups sender may owe any. */
static void start_merge_timer(struct nakack *n, struct stream *s)
{
  if (neap_peer_is_neap(s->peer) || (s->win.hd >= s->merge_seqno && s->merge_purge == PURGE_NONE))
    return;
  if (!s->merge_repair) {
    s->merge_repair = calloc(1, sizeof *s->merge_repair);
    NEAP_ASSERT(s->merge_repair);
    s->merge_repair->stream = s;
    neap_timer_init_background(&n->layer, &s->merge_repair->timer, on_merge_timer);
  }
  s->merge_repair->progress = s->win.hd;
  s->merge_repair->known = s->gaps.highest_known;
  neap_timer_start(&n->layer, &s->merge_repair->timer, JGROUPS_REPAIR_TIMEOUT);
}

static void on_merge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct merge_repair, timer)->stream;
  bool has_advanced = s->win.hd != s->merge_repair->progress;
  /* Progress in the first period proves nothing: the sender may not have installed the view. */
  if (s->merge_purge == PURGE_IN_PROGRESS)
    s->merge_purge = PURGE_POSSIBLE;
  else if (has_advanced && !neap_gaps_exist(&s->gaps))
    s->merge_purge = PURGE_NONE;
  if (!has_advanced && !neap_gaps_are_suspended(&s->gaps)) {
    uint64_t last = s->win.hd < s->merge_seqno ? s->merge_seqno : end_of_first_gap(s);
    if (last > s->win.hd) nakack_skip_with_warning(n, s, last, "the groups merged");
  }
  start_merge_timer(n, s);
}

void nakack_await_jgroups_repair(struct nakack *n, struct stream *s, bool is_reunited)
{
  /* With NAKACK2 nothing is purged, because JGroups suspends stability rounds during a merge. */
  if (is_reunited && neap_peer_is_jgroups(s->peer) &&
      nakack_variant(n, n->sender.mode) == NEAP_NAK_VARIANT_4)
    s->merge_purge = PURGE_IN_PROGRESS;
  start_merge_timer(n, s);
}

/* ---- Joins through a NAKACK4 coordinator ----
 *
 * The coordinator continues to ack after it has taken a joiner's digest. Until a sender has the new
 * view, it can therefore purge multicasts that the joiner expects. The joiner would wait for them
 * forever, and the sender for its ack. The joiner skips them instead, with a warning:
 *
 *     joiner    sender    the joiner skips
 *     Neap      Neap      when the sender, which has the view by then, reports the purge
 *     Neap      JGroups   when the sender answers NAKs for later multicasts, but for a whole
 *                         period none for the first missing one
 *     JGroups   Neap      when the sender answers its NAK with a digest; the sender warns
 *
 * The skipped multicasts were all sent in the sender's previous view. */

/* A sender answers a NAK at once. This period allows for several lost ones. A guess. */
#define LATE_START_PERIOD NEAP_S(2)
/* The time within which all senders should have the view: five times as long as a JGroups
 * coordinator waits for their acks. */
#define VIEW_SPREAD_TIME NEAP_S(10)

/* Sends NAKs for the seqnos in [from, to] that `w` lacks, even beyond the receive window. */
static void request_missing(
  struct nakack *n, struct stream *s, const struct neap_window *w, uint64_t from, uint64_t to)
{
  while ((from = neap_window_missing(w, from, to))) {
    struct neap_msg *m = nakack_repair_ops.new_nak(&s->gaps, NULL);
    from = neap_seqnos_write_missing(m, w, from, to, NEAP_SEQNOS_MAX) + 1;
    neap_pass_down_msg(&n->layer, m);
  }
}

/* JGroups ignores a NAK for a purged multicast, which looks like a lost or delayed NAK. This
 * requests all that the sender can have retained, so that the first answer shows where that begins.
 * A sender that waits for this member has its last multicast, so that is requested in any case. */
static void request_retained(struct nakack *n, struct stream *s)
{
  uint64_t last = s->gaps.highest_known;
  request_missing(n, s, &s->win, last - neap_min(last, n->sender.window.messages), last - 1);
  request_missing(n, s, &(struct neap_window){.hd = last - 1, .high = last - 1}, last, last);
  s->late_start->requested_end = last;
}

static void start_late_start_timer(struct nakack *n, struct stream *s)
{
  s->late_start->progress = s->win.hd;
  s->late_start->requested = neap_min(s->gaps.highest_requested, s->gaps.highest_known);
  s->late_start->requested_end = 0;
  s->late_start->lowest_arrived = UINT64_MAX;
  neap_timer_start(&n->layer, &s->late_start->timer, LATE_START_PERIOD);
}

/* Lets all streams skip purged multicasts if the join `digest` comes from a NAKACK4 coordinator. */
void nakack_allow_late_start(struct nakack *n, const struct neap_digest *digest)
{
  if (!digest->count || !neap_peer_is_jgroups(digest->entries[0].peer) ||
      nakack_variant(n, n->sender.mode) != NEAP_NAK_VARIANT_4)
    return;
  for (uint32_t i = 0; i < digest->count; i++) {
    struct stream *s = neap_peer_state_find(&n->layer, digest->entries[i].peer);
    if (s == n->own) continue;
    if (!s->late_start) {
      s->late_start = calloc(1, sizeof *s->late_start);
      NEAP_ASSERT(s->late_start);
      s->late_start->stream = s;
      neap_timer_init_background(&n->layer, &s->late_start->timer, on_late_start_timer);
    }
    s->late_start->joined_at = neap_now(&n->layer);
    start_late_start_timer(n, s);
  }
}

/* Returns the highest seqno up to `max` that is missing, or win.hd if none is. */
static uint64_t last_missing(const struct stream *s, uint64_t max)
{
  while (max > s->win.hd && neap_window_get(&s->win, max)) max--;
  return neap_max(max, s->win.hd);
}

/* Returns the last seqno of the gap that continues after `seqno`, or `seqno` if none does. NAKs
 * cover only the start of a long gap. */
static uint64_t end_of_gap(const struct stream *s, uint64_t seqno)
{
  if (neap_window_get(&s->win, seqno)) return seqno;
  while (seqno < s->win.high && !neap_window_get(&s->win, seqno + 1)) seqno++;
  return seqno < s->win.high ? seqno : neap_max(seqno, s->gaps.highest_known);
}

/* Continues the stream after its last missing multicast up to `low`, which the sender has purged.
 * The few that have arrived before that one are given up too, so that there is only one gap. */
void nakack_start_late(struct nakack *n, struct stream *s, uint64_t low)
{
  uint64_t last = last_missing(s, low);
  if (last > s->win.hd) nakack_skip_with_warning(n, s, last, "it learned of this member's join");
}

static void on_late_start_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  const struct late_start *late = NEAP_CONTAINER_OF(timer, struct late_start, timer);
  struct stream *s = late->stream;
  uint64_t now = neap_now(layer);
  bool has_advanced = s->win.hd != late->progress;
  if (has_advanced && s->win.hd >= late->requested && now - late->joined_at >= VIEW_SPREAD_TIME)
    return;
  bool is_stuck =
    !has_advanced && neap_peer_is_jgroups(s->peer) && !neap_gaps_are_suspended(&s->gaps);
  if (is_stuck && late->requested > s->win.hd && late->lowest_arrived <= late->requested_end) {
    nakack_start_late(n, s, neap_min(end_of_gap(s, late->requested), late->lowest_arrived - 1));
    is_stuck = false;
  }
  start_late_start_timer(n, s);
  if (is_stuck && late->requested > s->win.hd) request_retained(n, s);
}

/* Returns true for a JGroups member that has not acked all purged multicasts. Only a member that
 * has joined since the purge can be in that state. */
static bool is_behind_purge(const struct nakack *n, const struct stream *s)
{
  return s && s->remote.in_view && neap_peer_is_jgroups(s->peer) &&
         nakack_variant(n, n->sender.mode) == NEAP_NAK_VARIANT_4 &&
         neap_seqno_after(n->own->win.low, s->remote.highest_acked);
}

/* Called after an ack from the member of `s`. A joiner drops the multicasts beyond its capacity,
 * and may thus never notice the purged ones. Announcing the last of those makes it send a NAK if it
 * lacks them, and has no effect if it is only slow to deliver them. */
void nakack_announce_to_jgroups_joiner(struct nakack *n, struct stream *s)
{
  if (!is_behind_purge(n, s)) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, s->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_hdr_put_variant(m, &n->layer, NEAP_NAK_VARIANT_4) =
    (struct neap_nak_hdr){.type = NEAP_NAK_HIGHEST, .seqno = n->own->win.low};
  neap_pass_down_msg(&n->layer, m);
}

/* Has the membership layer move a JGroups joiner past the purged multicasts that it requests. */
void nakack_advance_jgroups_joiner(struct nakack *n, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state_find(&n->layer, peer);
  char name[NEAP_ADDR_TEXT];
  if (!is_behind_purge(n, s)) return;
  if (!s->remote.warned_late_start)
    neap_warn(&n->layer, peer,
      "%.32s skips multicasts up to %llu, which this member purged before it learned of the join",
      neap_peer_text(peer, name), (unsigned long long)n->own->win.low);
  s->remote.warned_late_start = true;
  n->metrics.purge_notices_sent++;
  neap_event_up(&n->layer, &NEAP_EVENT(purged, .view = neap_view_ref(n->layer.view),
                             .seqno = n->own->win.low, .requester = neap_peer_ref(peer)));
}
