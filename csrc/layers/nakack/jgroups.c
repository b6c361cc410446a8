/* What nakack does only because a member runs JGroups. Nothing here has an effect in a group of
 * Neap members.
 *
 * JGroups lacks Neap's extension header. Its members neither announce their mode nor advertise a
 * receive window, and they do not report that they have purged a message. NAKACK2 sends no acks,
 * and NAKACK4 acks even the multicasts that a joiner still needs. */

#include "layers/nakack/nakack.h"

/* ---- Sending ---- */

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
  uint64_t limit = UINT64_MAX;
  for (uint32_t i = 0; view && i < view->count; i++) {
    if (!neap_peer_is_jgroups(view->members[i])) continue;
    const struct stream *s = neap_peer_state_find(&n->layer, view->members[i]);
    /* A joiner has acked nothing yet, but its window starts after the purged multicasts. */
    uint64_t start = neap_max(s->remote.highest_acked, n->own->win.low);
    limit = neap_min(limit, start + n->params.window_messages);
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

/* Returns the last seqno of the first gap known when merge_timer started, or else win.hd. */
static uint64_t end_of_first_gap(const struct stream *s)
{
  uint64_t last = s->win.hd;
  for (; last < s->merge_known && !neap_window_get(&s->win, last + 1); last++)
    if (last >= s->win.high) return s->merge_known;
  return last;
}

/* Starts the timeout for the messages from before a merge, if a JGroups sender may owe any. */
static void start_merge_timer(struct nakack *n, struct stream *s)
{
  if (neap_peer_is_neap(s->peer) || (s->win.hd >= s->merge_seqno && s->merge_purge == PURGE_NONE))
    return;
  s->merge_progress = s->win.hd;
  s->merge_known = s->gaps.highest_known;
  neap_timer_start(&n->layer, &s->merge_timer, JGROUPS_REPAIR_TIMEOUT);
}

void nakack_on_merge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  struct stream *s = NEAP_CONTAINER_OF(timer, struct stream, merge_timer);
  bool has_advanced = s->win.hd != s->merge_progress;
  /* Progress in the first period proves nothing: the sender may not have installed the view. */
  if (s->merge_purge == PURGE_IN_PROGRESS)
    s->merge_purge = PURGE_POSSIBLE;
  else if (has_advanced && !neap_gaps_exist(&s->gaps))
    s->merge_purge = PURGE_NONE;
  if (!has_advanced && !neap_gaps_are_suspended(&s->gaps)) {
    uint64_t last = s->win.hd < s->merge_seqno ? s->merge_seqno : end_of_first_gap(s);
    if (last > s->win.hd) nakack_skip_with_warning(n, s, last);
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
