/* What nakack does only because a member runs JGroups.
 *
 * Where the algorithm merely omits a step for such a member, it tests a capability. Where it needs
 * further steps, they are here. Most make up for two facts: JGroups does not report that it has
 * purged a message, and NAKACK4 acks even the multicasts that a joiner still needs. */

#include "base/alloc.h"
#include "layers/nakack/nakack.h"

const uint32_t nakack_jgroups_capabilities = 0; /* JGroups has none of them. */

static neap_timer_fn on_merge_timer, on_late_start_timer;

static struct stream_workarounds *need_workarounds(struct nakack *n, struct stream *s)
{
  if (s->workarounds) return s->workarounds;
  s->workarounds = neap_calloc(1, sizeof *s->workarounds);
  s->workarounds->stream = s;
  neap_timer_init_background(&n->layer, &s->workarounds->merge.timer, on_merge_timer);
  neap_timer_init_background(&n->layer, &s->workarounds->late.timer, on_late_start_timer);
  return s->workarounds;
}

void nakack_free_workarounds(struct stream *s)
{
  if (!s->workarounds) return;
  neap_timer_stop(&s->workarounds->merge.timer);
  neap_timer_stop(&s->workarounds->late.timer);
  free(s->workarounds);
}

/* ---- Sending ---- */

/* Returns true if an announcement with a header of this `form` asks for an ack even without the
 * RSVP flag. That is the rule of NAKACK4, which all members follow while one runs JGroups. */
bool nakack_header_solicits_ack(const struct nakack *n, uint8_t form)
{
  return !n->all_can[ACK_ON_REQUEST] && form == NEAP_NAK_FORM_4;
}

/* Returns true if the repair `m` has headers that JGroups cannot parse, and removes them if `to`
 * runs JGroups. A joiner can need multicasts from the time when all members ran Neap. */
bool nakack_adapt_repair(const struct nakack *n, struct neap_msg *m, const struct neap_peer *to)
{
  if (n->all_can[USE_EXTENSION]) return false;
  uint64_t extensions = 0;
  bool has_upper_header = false;
  for (uint64_t mask = m->present; mask; mask &= mask - 1) {
    const struct neap_slot *slot = &n->layer.stack->registry.slots[__builtin_ctzll(mask)];
    if (neap_header_is_extension(slot->forms[0].protocol, slot->forms[0].class))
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

/* Returns true if the view has JGroups members that confirm multicasts only in stability rounds.
 * Such a round is expensive (see the stable layer), and counts only each member's first vote. */
bool nakack_are_rounds_costly(const struct nakack *n)
{
  return !n->all_can[ACK_ON_REQUEST] && nakack_form(n, n->sender.mode) != NEAP_NAK_FORM_4;
}

/* If rounds are costly, requests one only once the send window blocks a send. The round can then
 * free the whole window. */
void nakack_request_jgroups_votes(struct nakack *n)
{
  if (n->layer.view && nakack_are_rounds_costly(n) && neap_gate_is_blocker(&n->layer, NULL))
    nakack_request_stability(n);
}

/* Tells the pacer how many more multicasts all JGroups members have room for in ack mode.
 *
 * NAKACK4 has a fixed capacity, in which each fragment takes a place. JGroups 5.5 drops a multicast
 * beyond it. In 5.4 the receiving thread blocks, and so never repairs a gap (JGRP-2906). */
uint64_t nakack_jgroups_window(const struct neap_pacer *pacer)
{
  const struct nakack *n = (const struct nakack *)pacer->layer;
  if (n->all_can[USE_PROBES] || n->sender.mode != NAKACK_ACK) return UINT64_MAX;
  const struct neap_view *view = n->layer.view;
  /* sender.window may still have the size that it had before a JGroups member joined. */
  uint64_t capacity = neap_pacer_send_window(pacer, n->params.window).messages;
  uint64_t limit = UINT64_MAX;
  for (uint32_t i = 0; view && i < view->count; i++) {
    if (!neap_peer_is_jgroups(view->members[i])) continue;
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    /* A joiner has acked nothing yet, but its window starts after the purged multicasts. */
    uint64_t start = neap_max(s->remote.highest_acked, n->own->win.low);
    limit = neap_min(limit, start + capacity);
  }
  return limit - neap_min(limit, nakack_highest_transmitted(n));
}

/* Covers the time from a JGroups coordinator's join digest to the arrival of its view. A guess. */
#define PURGE_DELAY NEAP_MS(500)

/* Returns how much of the acked multicasts up to `to` may be purged now; a timer purges the rest.
 * A JGroups coordinator with NAKACK4 continues to ack after it has taken the digest for a joiner,
 * which needs the multicasts after that digest. They are therefore kept for a while. */
uint64_t nakack_delay_purge(struct nakack *n, uint64_t to)
{
  struct nakack_workarounds *w = &n->workarounds;
  if (neap_peer_is_neap(n->layer.view->members[0]) || n->sender.mode != NAKACK_ACK) return to;
  if (!neap_seqno_after(to, n->own->win.low) || to <= w->purge_due) return to;
  if (!w->purge_timer.armed) {
    w->purge_next = to;
    neap_timer_start(&n->layer, &w->purge_timer, PURGE_DELAY);
  }
  return neap_max(w->purge_due, n->own->win.low);
}

void nakack_on_purge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  n->workarounds.purge_due = n->workarounds.purge_next;
  nakack_purge(n);
}

/* ---- Receiving ---- */

/* Infers from the header of `m` whether its JGroups sender expects acks: only NAKACK4 does. */
void nakack_infer_jgroups_mode(struct nakack *n, struct stream *s, const struct neap_msg *m)
{
  if (!neap_nak_hdr_get(m, &n->layer)) return;
  uint8_t mode = neap_nak_hdr_form(m, &n->layer) == NEAP_NAK_FORM_4 ? NAKACK_ACK : NAKACK_NAK;
  if (mode == s->mode) return;
  s->mode = mode;
  nakack_on_progress(n, s);
}

/* A JGroups sender does not report that it has purged a message. A gap from before a merge is
 * skipped after this time without progress, which is the default merge timeout of JGroups. */
#define JGROUPS_REPAIR_TIMEOUT NEAP_S(5)

/* Returns the last seqno of the first gap known when the timer started, or else win.hd. */
static uint64_t end_of_first_gap(const struct stream *s)
{
  uint64_t last = s->win.hd, known = s->workarounds->merge.known;
  for (; last < known && !neap_window_get(&s->win, last + 1); last++)
    if (last >= s->win.high) return known;
  return last;
}

/* Starts the timeout for the messages from before a merge, if the sender may owe any. */
static void start_merge_timer(struct nakack *n, struct stream *s)
{
  struct merge_repair *merge = &s->workarounds->merge;
  if (s->win.hd >= s->merge_seqno && merge->purge == PURGE_NONE) return;
  merge->progress = s->win.hd;
  merge->known = s->gaps.highest_known;
  neap_timer_start(&n->layer, &merge->timer, JGROUPS_REPAIR_TIMEOUT);
}

static void on_merge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream_workarounds, merge.timer)->stream;
  bool has_advanced = s->win.hd != s->workarounds->merge.progress;
  /* Progress in the first period proves nothing: the sender may not have installed the view. */
  if (s->workarounds->merge.purge == PURGE_IN_PROGRESS)
    s->workarounds->merge.purge = PURGE_POSSIBLE;
  else if (has_advanced && !neap_gaps_exist(&s->gaps))
    s->workarounds->merge.purge = PURGE_NONE;
  if (!has_advanced && !neap_gaps_are_suspended(&s->gaps)) {
    uint64_t last = s->win.hd < s->merge_seqno ? s->merge_seqno : end_of_first_gap(s);
    if (last > s->win.hd) nakack_skip_with_warning(n, s, last, "the groups merged");
  }
  start_merge_timer(n, s);
}

/* Called after a merge digest. If a JGroups sender owes messages from before the merge, starts a
 * timer, whose callback skips those that it fails to resend. NAKACK4 also purges what its subgroup
 * acks until it installs the merge view. Reunited members therefore skip messages after the digest
 * too, until the stream has shown that the sender retains them. */
void nakack_await_jgroups_repair(struct nakack *n, struct stream *s, bool is_reunited)
{
  if (neap_peer_is_neap(s->peer)) return;
  struct merge_repair *merge = &need_workarounds(n, s)->merge;
  /* With NAKACK2 nothing is purged, because JGroups suspends stability rounds during a merge. */
  if (is_reunited && nakack_form(n, n->sender.mode) == NEAP_NAK_FORM_4)
    merge->purge = PURGE_IN_PROGRESS;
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
  s->workarounds->late.requested_end = last;
}

static void start_late_start_timer(struct nakack *n, struct stream *s)
{
  s->workarounds->late.progress = s->win.hd;
  s->workarounds->late.requested = neap_min(s->gaps.highest_requested, s->gaps.highest_known);
  s->workarounds->late.requested_end = 0;
  s->workarounds->late.lowest_arrived = UINT64_MAX;
  neap_timer_start(&n->layer, &s->workarounds->late.timer, LATE_START_PERIOD);
}

/* Lets all streams skip purged multicasts if the join `digest` comes from a NAKACK4 coordinator. */
void nakack_allow_late_start(struct nakack *n, const struct neap_digest *digest)
{
  if (!digest->count || !neap_peer_is_jgroups(digest->entries[0].peer) ||
      nakack_form(n, n->sender.mode) != NEAP_NAK_FORM_4)
    return;
  for (uint32_t i = 0; i < digest->count; i++) {
    struct stream *s = neap_peer_state_find(&n->layer, digest->entries[i].peer);
    if (s == n->own) continue;
    need_workarounds(n, s)->late.joined_at = neap_now(&n->layer);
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
static void start_late(struct nakack *n, struct stream *s, uint64_t low)
{
  uint64_t last = last_missing(s, low);
  if (last > s->win.hd) nakack_skip_with_warning(n, s, last, "it learned of this member's join");
}

/* Notes the arrival of the multicast `seqno` in a stream that has workarounds. */
void nakack_late_start_on_data(struct stream *s, uint64_t seqno)
{
  struct late_start *late = &s->workarounds->late;
  if (seqno > s->win.hd) late->lowest_arrived = neap_min(late->lowest_arrived, seqno);
}

/* Handles a purge notice during a late start. Returns false if none is in progress. If this member
 * is `excluded`, the sender lacks the view of the join and is still purging, so NAKs continue. */
bool nakack_late_start_on_purged(struct nakack *n, struct stream *s, uint64_t low, bool excluded)
{
  if (!s->workarounds || !s->workarounds->late.timer.armed) return false;
  if (!excluded) start_late(n, s, low);
  return true;
}

static void on_late_start_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream_workarounds, late.timer)->stream;
  const struct late_start *late = &s->workarounds->late;
  uint64_t now = neap_now(layer);
  bool has_advanced = s->win.hd != late->progress;
  if (has_advanced && s->win.hd >= late->requested && now - late->joined_at >= VIEW_SPREAD_TIME)
    return;
  bool is_stuck =
    !has_advanced && neap_peer_is_jgroups(s->peer) && !neap_gaps_are_suspended(&s->gaps);
  if (is_stuck && late->requested > s->win.hd && late->lowest_arrived <= late->requested_end) {
    start_late(n, s, neap_min(end_of_gap(s, late->requested), late->lowest_arrived - 1));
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
         nakack_form(n, n->sender.mode) == NEAP_NAK_FORM_4 &&
         neap_seqno_after(n->own->win.low, s->remote.highest_acked);
}

/* Called after an ack from the member of `s`. A joiner drops the multicasts beyond its capacity,
 * and may thus never notice the purged ones. Announcing the last of those makes it send a NAK if it
 * lacks them, and has no effect if it is only slow to deliver them. */
void nakack_announce_to_jgroups_joiner(struct nakack *n, struct stream *s)
{
  if (!is_behind_purge(n, s)) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, s->peer, NEAP_OOB | NEAP_NO_FC);
  *neap_nak_hdr_put_form(m, &n->layer, NEAP_NAK_FORM_4) =
    (struct neap_nak_hdr){.type = NEAP_NAK_HIGHEST, .seqno = n->own->win.low};
  neap_pass_down_msg(&n->layer, m);
}

/* Has the membership layer move a JGroups joiner past the purged multicasts that it requests. */
void nakack_advance_jgroups_joiner(struct nakack *n, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state_find(&n->layer, peer);
  char name[NEAP_ADDR_TEXT];
  if (!is_behind_purge(n, s)) return;
  if (!need_workarounds(n, s)->warned_late_start)
    neap_warn(&n->layer, peer,
      "%s skips multicasts up to %llu, which this member purged before it learned of the join",
      neap_peer_text(peer, name), (unsigned long long)n->own->win.low);
  s->workarounds->warned_late_start = true;
  n->metrics.purge_notices_sent++;
  neap_event_up(&n->layer, &NEAP_EVENT(purged, .view = neap_view_ref(n->layer.view),
                             .seqno = n->own->win.low, .requester = neap_peer_ref(peer)));
}
