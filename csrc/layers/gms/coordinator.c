/* Creating views. The acting coordinator runs one view change at a time, and each change handles
 * all pending joins, leaves and suspicions:
 *
 *   1. Wait for the next run of the stack, so that requests that arrive together share one view.
 *      In a large group, joiners also wait until the last view has reached a minimum age.
 *   2. If the application has a membership policy, ask it for the member order.
 *   3. If there are joiners, fetch the local digest and stop purging above it (a hold; see below).
 *   4. Notify the departing members, install and multicast the view, and send JOIN_RSP to joiners.
 *   5. Wait for the acks, for at most view_ack_collection_timeout. With view_ack = "rsvp", also
 *      wait for a synchronous send, which reveals a lost view message as a gap (JGRP-1389).
 *
 * Backlogs. The view follows the coordinator's earlier multicasts, which can take minutes on a slow
 * link. During step 5, a member that is still receiving those is therefore sent copies of the view
 * that overtake them. Only the flush layer orders multicasts relative to views.
 *
 * Holds. A joiner needs every multicast above its join digest, but a sender that has not installed
 * the new view does not know that and could purge them. The coordinator prevents this by holding
 * its own acks and stability votes at the digest until every member has acked that view or a later
 * one. If this takes longer than hold_timeout, the joiners are excluded. A crashed member never
 * acks, so the hold is first renewed until failure detection has had time to remove such a member.
 *
 * Member order. By default the remaining members keep their order and joiners are appended, so the
 * oldest member is the coordinator. A membership policy receives that order in an order_view event
 * and can change it. The default applies if the policy fails or exceeds policy_timeout. If the
 * membership changes in the meantime, the policy is consulted again while time remains. A merge
 * does not wait for the policy; the new coordinator consults it afterwards. */

#include <stdio.h>

#include "base/minmax.h"
#include "layers/gms/gms.h"
#include "wire/compat.h"
#include "wire/mutf8.h"

/* The size of the buffer for encoding a message. Even a join response for NEAP_MEMBERS_MAX members
 * is smaller than 60 kB. */
enum { BUFFER_SIZE = NEAP_SLAB_BYTES };

/* Placeholder for the view number in gms_hold.view, until the view that admits the joiners has been
 * created. */
#define VIEW_PENDING UINT64_MAX

/* The digest for a join response must list every member. If the lower layers return an incomplete
 * one, the coordinator retries the view change after this delay. The value is a guess. */
#define DIGEST_RETRY_DELAY NEAP_MS(100)

/* The wait for view acks is divided into this many steps, after each of which the view can be sent
 * ahead of a backlog. By default a step outlasts the backlog of a fast link. */
enum { ACK_STEPS = 8 };

/* A view costs each member time in proportion to its size. Views that only admit joiners are
 * therefore this far apart for each 32 members beyond the first 32. The value is a guess. */
#define JOIN_SPACING NEAP_MS(20)

static neap_timer_fn on_change_timer;

/* ---- Holds ---- */

/* Asks the lower layers not to purge multicasts with seqnos above `digest`, because a joiner may
 * need them retransmitted. If `digest` is NULL, they use this member's current digest. */
static void send_hold(struct gms *g, struct neap_digest *digest)
{
  neap_event_down(&g->layer,
    &NEAP_EVENT(hold, .hold_id = g->coordinator.last_hold_id, .digest = neap_digest_ref(digest)));
}

/* Returns the entry of g->coordinator.holds with this id, or NULL. An id of 0 finds a free slot. */
static struct gms_hold *find_hold(struct gms *g, uint64_t id)
{
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++)
    if (g->coordinator.holds[i].id == id) return &g->coordinator.holds[i];
  return NULL;
}

static void release_hold(struct gms *g, struct gms_hold *hold)
{
  neap_event_down(&g->layer, &NEAP_EVENT(release, .hold_id = hold->id));
  neap_digest_unref(hold->digest);
  *hold = (struct gms_hold){0};
  g->metrics.active_holds--;
}

/* Marks a joiner for exclusion from the next view. Called when multicasts are no longer retained
 * for the joiner, which might therefore be unable to get some of them retransmitted. */
static void cancel_join(struct gms *g, struct gms_peer *p, const char *reason)
{
  char name[NEAP_ADDR_TEXT];
  neap_warn(
    &g->layer, p->peer, "the join of %s is cancelled: %s", neap_peer_text(p->peer, name), reason);
  p->join_cancelled = true;
  g->metrics.hold_timeouts++;
  gms_log_decision(g, p->peer, "join_cancelled", "its join digest is no longer held");
}

static void update_hold_timer(struct gms *g)
{
  uint64_t first = UINT64_MAX, now = neap_now(&g->layer);
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++)
    if (g->coordinator.holds[i].id && g->coordinator.holds[i].deadline < first)
      first = g->coordinator.holds[i].deadline;
  if (first == UINT64_MAX)
    neap_timer_stop(&g->coordinator.hold_timer);
  else
    neap_timer_start(&g->layer, &g->coordinator.hold_timer, first > now ? first - now : 0);
}

/* Returns another member that has yet to ack view `number` or a later one, or NULL if there is
 * none. Members that joined after that view do not count. */
static struct neap_peer *find_missing_ack(struct gms *g, uint64_t number)
{
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    const struct gms_peer *p = gms_peer_state(g, view->members[i]);
    if (!view->members[i]->self && p->acked < number && p->joined_in <= number) return p->peer;
  }
  return NULL;
}

/* The lower layers keep a hold for at least hold_timeout, so it is renewed after half that time. */
static void set_hold_deadline(struct gms *g, struct gms_hold *hold)
{
  hold->deadline = neap_now(&g->layer) + g->params.hold_timeout / 2;
}

/* Returns how long a failure can go unnoticed, or 0 if the stack has no failure detector. */
uint64_t gms_detection_time(const struct gms *g)
{
  struct neap_event query = NEAP_EVENT(get_detection_time);
  return neap_ask_down(&g->layer, &query) ? query.get_detection_time.time : 0;
}

static bool can_renew(struct gms *g, const struct gms_hold *hold)
{
  uint64_t now = neap_now(&g->layer);
  /* After a pause of this process, the hold may already have expired in the lower layers. */
  if (now - hold->deadline >= g->params.hold_timeout / 2) return false;
  /* The ack can wait behind unicasts, and so can a view that was sent again. */
  const struct neap_peer *late = find_missing_ack(g, hold->view);
  uint64_t since = neap_max(hold->started_at, late ? neap_progress_at(late->ucast_progress) : 0);
  return now - since < neap_max(g->params.hold_timeout, gms_detection_time(g));
}

static void cancel_joins(struct gms *g, const struct gms_hold *hold)
{
  char reason[GMS_TEXT_SIZE], name[NEAP_ADDR_TEXT];
  const struct neap_peer *late = find_missing_ack(g, hold->view);
  struct gms_peer *p;
  if (!late) return;
  snprintf(reason, sizeof reason, "%s did not ack the view in time (see gms.hold_timeout)",
    neap_peer_text(late, name));
  neap_each_peer (&g->layer, p)
    if (p->joined_in == hold->view && neap_in_view(gms_view(g), p->peer)) cancel_join(g, p, reason);
}

/* Timer callback for joins that are still incomplete because some member has not acked the new
 * view. Renews the hold until both hold_timeout and the failure detection time have passed without
 * unicast progress at that member. After that, stops retaining multicasts for the joiners and
 * schedules a view that excludes them, since they might never receive those multicasts. */
static void on_hold_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++) {
    struct gms_hold *hold = &g->coordinator.holds[i];
    if (!hold->id || hold->deadline > neap_now(layer)) continue;
    if (can_renew(g, hold)) {
      neap_event_down(layer, &NEAP_EVENT(hold, .hold_id = hold->id));
      set_hold_deadline(g, hold);
    } else {
      cancel_joins(g, hold);
      release_hold(g, hold);
    }
  }
  update_hold_timer(g);
  gms_schedule_view_change(g);
}

/* ---- View acks ---- */

static bool any_departing(struct gms *g)
{
  for (uint32_t i = 0; i < gms_view(g)->count; i++)
    if (gms_peer_is_departing(g, gms_view(g)->members[i])) return true;
  return false;
}

/* Call this when a view ack arrives or is no longer required. Once all members have acked the view
 * that admitted a joiner, allows the multicasts retained for that joiner to be purged. Completes
 * the current view change if no ack is outstanding. */
void gms_check_acks(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  uint64_t min_acked = UINT64_MAX;
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++)
    if (g->coordinator.holds[i].id && g->coordinator.holds[i].view != VIEW_PENDING &&
        !find_missing_ack(g, g->coordinator.holds[i].view))
      release_hold(g, &g->coordinator.holds[i]);
  update_hold_timer(g);
  /* The synchronous send waits for departing members too, and only the next view can release it. */
  if (g->coordinator.rsvp_view && any_departing(g)) g->coordinator.rsvp_view = 0;
  if (!g->coordinator.awaiting_acks || g->coordinator.rsvp_view) return;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct gms_peer *p = gms_peer_state(g, view->members[i]);
    if (!view->members[i]->self && p->acked < min_acked && !gms_is_departing(p))
      min_acked = p->acked;
  }
  if (min_acked < view->number) return;
  g->coordinator.awaiting_acks = false;
  g->metrics.views_acked++;
  g->metrics.install_time = neap_now(&g->layer) - g->coordinator.view_sent_at;
  neap_timer_stop(&g->coordinator.ack_timer);
  gms_schedule_view_change(g);
}

static void start_ack_timer(struct gms *g)
{
  struct gms_coordinator *c = &g->coordinator;
  uint64_t step = (c->acks_due_at - c->view_sent_at) / ACK_STEPS + 1;
  c->acks_checked_at = neap_now(&g->layer);
  neap_timer_start(&g->layer, &c->ack_timer, neap_min(step, c->acks_due_at - c->acks_checked_at));
}

/* Delays the next view change until all members have acked the current view, or until
 * view_ack_collection_timeout. */
void gms_await_acks(struct gms *g)
{
  g->coordinator.awaiting_acks = true;
  g->coordinator.view_sent_at = neap_now(&g->layer);
  g->coordinator.acks_due_at = g->coordinator.view_sent_at + g->params.ack_timeout;
  start_ack_timer(g);
  /* If no ack is outstanding, as when this member is alone, this completes the view change. */
  gms_check_acks(g);
}

/* Asks the rsvp layer to confirm that all members have received this member's multicasts, including
 * the new view. The result arrives in gms_on_rsvp_done(). */
static void start_rsvp(struct gms *g)
{
  g->coordinator.rsvp_view = gms_view(g)->number;
  neap_event_up(&g->layer, &NEAP_EVENT(flush_sent, .request_id = (uint32_t)g->coordinator.rsvp_view,
                             .timeout = g->params.ack_timeout, .view = neap_view_ref(gms_view(g))));
}

/* Records that the synchronous (RSVP) multicast after a new view has finished, successfully or not.
 * The coordinator needs the view acks in both cases. Success proves only that the view message
 * arrived; a member may still be unable to install it if it is a delta. */
void gms_on_rsvp_done(struct gms *g, const struct neap_rsvp_done_event *event)
{
  /* Ignore the result of a synchronous send that was started for an earlier view. */
  if (!g->coordinator.rsvp_view || event->request_id != (uint32_t)g->coordinator.rsvp_view) return;
  g->coordinator.rsvp_view = 0;
  gms_check_acks(g);
}

/* Sends the view to the members that have not acked it and are still taking earlier multicasts. */
static void overtake_backlogs(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    const struct gms_peer *p = gms_peer_state(g, view->members[i]);
    if (p->peer->self || p->acked >= view->number || gms_is_departing(p)) continue;
    if (p->peer->mcast_progress.sent_at > g->coordinator.acks_checked_at)
      gms_expedite_view(g, p->peer);
  }
}

/* Timer callback for each step of the wait for view acks. After the last, resends the view by
 * unicast to each member that has not acked it, unless that member is leaving or being excluded. */
static void on_ack_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  const struct neap_view *view = gms_view(g);
  if (neap_now(layer) < g->coordinator.acks_due_at) {
    overtake_backlogs(g);
    start_ack_timer(g);
    return;
  }
  for (uint32_t i = 0; i < view->count; i++) {
    const struct gms_peer *p = gms_peer_state(g, view->members[i]);
    if (p->peer->self || p->acked >= view->number) continue;
    g->metrics.acks_missing++;
    /* Resend the view by unicast, which is retransmitted until it is acked. The member may not
     * notice that it lost the multicast view if no other multicast follows. */
    if (!gms_is_departing(p)) gms_send_view(g, p->peer);
  }
  g->coordinator.awaiting_acks = false;
  g->coordinator.rsvp_view = 0;
  gms_schedule_view_change(g);
  gms_continue_leave(g);
}

/* Records which view the sender of the VIEW_ACK `m` has installed. Completes the view change if
 * this was the last missing ack. */
void gms_on_view_ack(struct gms *g, struct neap_msg *m)
{
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  if (!gms_view(g) || !neap_in_view(gms_view(g), m->from)) return;
  struct gms_peer *p = gms_peer_state(g, m->from);
  /* If the member cannot number its acks, assume that this one refers to the current view. */
  uint64_t number = ext && ext->type == NEAP_GMS_INSTALLED ? ext->number : gms_view(g)->number;
  g->metrics.acks_received++;
  if (number > gms_view(g)->number) {
    /* The ack is for another coordinator's view, which has not arrived here yet. Remember the ack,
     * so that it counts once that view is installed. */
    p->early_ack = number;
    return;
  }
  if (number > p->acked) p->acked = number;
  gms_check_acks(g);
  gms_continue_leave(g);
}

/* ---- Join requests ---- */

static void remove_joiner(struct gms *g, struct gms_peer *p)
{
  if (!p->joining) return;
  neap_link_remove(&p->join_link);
  p->joining = false;
  g->metrics.pending_joins--;
  neap_peer_release(&g->layer, p->peer);
}

/* Discards all queued join requests. The joiners time out and repeat discovery. */
static void clear_joiners(struct gms *g)
{
  while (!neap_list_empty(&g->coordinator.joiners))
    remove_joiner(g, NEAP_CONTAINER_OF(g->coordinator.joiners.next, struct gms_peer, join_link));
}

static void reject_join(struct gms *g, struct neap_peer *to, const char *reason)
{
  char java[2 * NEAP_EVENT_TEXT];
  uint8_t bytes[3 * NEAP_EVENT_TEXT];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  if (neap_peer_is_jgroups(to))
    reason = neap_mutf8_printable(neap_text_slice(reason), java, sizeof java);
  neap_write_join_refused(&w, reason);
  struct neap_msg *m = gms_msg_new(g, to, NEAP_OOB, NEAP_GMS_JOIN_RSP, NULL);
  neap_msg_init_body(m, bytes, (uint32_t)(w.at - bytes));
  gms_send(g, m);
}

/* Queues the sender of the JOIN_REQ `m` for admission in the next view, or rejects it if the group
 * is full. Ignores the request unless this member is acting as coordinator. */
void gms_on_join_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  if (!neap_addr_equal(&hdr->member, &m->from->addr)) {
    g->metrics.malformed++;
    return;
  }
  /* Only the coordinator answers a join request. If this member is not the coordinator, the joiner
   * will time out and repeat discovery. */
  if (g->state != GMS_MEMBER || !gms_is_acting_coordinator(g)) return;
  g->metrics.join_requests++;
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  if (ext && ext->type == NEAP_GMS_DETAILS) gms_on_details(g, m, ext);
  struct gms_peer *p = gms_peer_state(g, m->from);
  char reason[NEAP_EVENT_TEXT];
  if (neap_in_view(gms_view(g), m->from)) {
    p->needs_join_rsp = true;
  } else if (neap_compat_is_incompatible(m->from, reason)) {
    gms_log_decision(g, m->from, "refused", reason);
    reject_join(g, m->from, reason);
    return;
  } else if (peer_can(m->from, CHANGE_ADDRESS) && !p->joining &&
             gms_notify_former_member(g, m->from)) {
    /* The joiner is a former member. It has just been told to rejoin under a new address. */
    return;
  } else if (!p->joining &&
             gms_view(g)->count + g->metrics.pending_joins >= g->params.max_members) {
    gms_log_decision(g, m->from, "refused", "the group is full");
    reject_join(g, m->from, "the group is full");
    return;
  } else if (!p->joining) {
    p->joining = true;
    p->join_cancelled = false;
    p->acked = 0;
    neap_link_insert_before(&g->coordinator.joiners, &p->join_link);
    g->metrics.pending_joins++;
    neap_peer_hold(&g->layer, m->from);
  }
  gms_schedule_view_change(g);
}

/* Schedules a view change, provided that this member is responsible for creating the next view. The
 * change starts from a zero-delay timer, so that requests that arrive together share one view. */
void gms_schedule_view_change(struct gms *g)
{
  if (g->state == GMS_MEMBER && gms_is_acting_coordinator(g))
    neap_timer_reduce(&g->layer, &g->coordinator.change_timer, 0);
}

/* Schedules a view with a higher number, even if the membership does not change. */
void gms_renew_view(struct gms *g)
{
  g->coordinator.must_renumber = true;
  gms_schedule_view_change(g);
}

/* ---- Member order ---- */

/* Fills `members` with the members that stay in the next view, in their current order. Appends the
 * queued joiners if `with_joiners` is set. Returns the number of entries. The array must have space
 * for NEAP_MEMBERS_MAX. */
static uint32_t default_members(struct gms *g, bool with_joiners, struct neap_peer **members)
{
  const struct neap_view *view = gms_view(g);
  uint32_t count = 0;
  for (uint32_t i = 0; i < view->count; i++)
    if (!gms_peer_is_departing(g, view->members[i])) members[count++] = view->members[i];
  if (!with_joiners) return count;
  for (struct neap_link *l = g->coordinator.joiners.next; l != &g->coordinator.joiners; l = l->next)
    if (count < NEAP_MEMBERS_MAX)
      members[count++] = NEAP_CONTAINER_OF(l, struct gms_peer, join_link)->peer;
  return count;
}

/* Returns the position in the next view that the application's membership policy gave to `peer`.
 * Returns UINT32_MAX, which sorts last, if the policy gave it none. */
static uint32_t policy_rank_of(const struct gms *g, const struct neap_peer *peer)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  return p && p->policy_rank ? p->policy_rank : UINT32_MAX;
}

/* Fills `members` with the members of the next view and returns their number. They are those of
 * default_members(), sorted in the order that the application's membership policy chose, if any. */
static uint32_t next_members(struct gms *g, bool with_joiners, struct neap_peer **members)
{
  uint32_t count = default_members(g, with_joiners, members);
  if (!g->policy.decided) return count;
  /* This member retains multicasts for joiners until it gets all view acks. If a member would ack
   * only to a new coordinator, that wait might never end, so this member then stays first. */
  uint32_t first = 0;
  for (uint32_t i = 0; i < count; i++)
    if (!peer_can(members[i], ACK_OLD_COORDINATOR)) first = 1;
  for (uint32_t i = first + 1; i < count; i++) {
    struct neap_peer *peer = members[i];
    uint32_t at = i;
    for (; at > first && policy_rank_of(g, members[at - 1]) > policy_rank_of(g, peer); at--)
      members[at] = members[at - 1];
    members[at] = peer;
  }
  return count;
}

/* Stops waiting for the application's membership policy to choose the member order of the next
 * view. A late answer from the policy is ignored. */
void gms_cancel_proposal(struct gms *g)
{
  neap_timer_stop(&g->policy.timer);
  neap_view_unref(g->policy.proposal);
  g->policy.proposal = NULL;
  g->policy.decided = false;
  g->policy.deadline = 0;
}

/* Enables or disables the membership policy, the application's callback that orders the members of
 * a new view. If it is disabled while a view change awaits its answer, that change resumes. */
void gms_set_policy(struct gms *g, bool enabled)
{
  g->policy.enabled = enabled;
  if (enabled || !g->policy.proposal) return;
  gms_cancel_proposal(g);
  gms_schedule_view_change(g);
}

static bool matches_proposal(const struct gms *g, struct neap_peer *const *members, uint32_t count)
{
  if (g->policy.proposal->count != count) return false;
  for (uint32_t i = 0; i < count; i++)
    if (g->policy.proposal->members[i] != members[i]) return false;
  return true;
}

/* Asks the application's membership policy to order the members of the next view, including the
 * joiners if `with_joiners` is set. Returns true if the view change must wait for the answer.
 * Returns false if there is no policy, only one member, or the order is already decided. */
static bool consult_policy(struct gms *g, bool with_joiners)
{
  struct neap_peer *members[NEAP_MEMBERS_MAX];
  struct gms_peer *p;
  uint64_t now = neap_now(&g->layer);
  if (!g->policy.enabled) return false;
  uint32_t count = default_members(g, with_joiners, members);
  if (g->policy.decided && (now >= g->policy.deadline || matches_proposal(g, members, count)))
    return false;
  if (count < 2) return false;
  if (!g->policy.deadline) g->policy.deadline = now + g->params.policy_timeout;
  neap_each_peer (&g->layer, p) p->policy_rank = 0;
  neap_view_unref(g->policy.proposal);
  g->policy.proposal = neap_view_new(
    g->layer.stack, &gms_self(g)->addr, g->max_view_number + 1, members, count, gms_view(g));
  g->policy.decided = false;
  neap_event_up(&g->layer, &NEAP_EVENT(order_view, .proposal_id = ++g->policy.proposal_id,
                             .view = neap_view_ref(g->policy.proposal)));
  neap_timer_start(&g->layer, &g->policy.timer, g->policy.deadline - now);
  return true;
}

/* Resumes a view change that waited for the application's membership policy to order the members.
 * Called when the policy has answered or timed out. */
static void resume_view_change(struct gms *g)
{
  g->policy.decided = true;
  neap_timer_stop(&g->policy.timer);
  on_change_timer(&g->layer, &g->coordinator.change_timer);
}

/* Resumes a view change with the member order that the application's membership policy callback
 * returned in `event`. Uses the default order if the callback failed. Ignores a late answer. */
void gms_on_view_ordered(struct gms *g, const struct neap_view_ordered_event *event)
{
  const struct neap_view *view = g->policy.proposal;
  const struct neap_msg *m = event->ranks;
  uint16_t index;
  /* Ignore the membership policy's answer if it is late or is for an earlier proposed view. */
  if (!view || g->policy.decided || event->proposal_id != g->policy.proposal_id) return;
  bool is_valid = m && m->len == view->count * sizeof index;
  for (uint32_t i = 0; is_valid && i < view->count; i++) {
    memcpy(&index, m->body + i * sizeof index, sizeof index);
    /* The index is in range: the channel validated the policy's answer before sending the event. */
    gms_peer_state(g, view->members[index])->policy_rank = i + 1;
  }
  if (is_valid)
    g->metrics.policy_successes++;
  else
    g->metrics.policy_failures++;
  resume_view_change(g);
}

/* Fires if the application's membership policy callback has not ordered the next view within
 * policy_timeout. Raises a warning and resumes the view change. Existing members keep their order,
 * and joiners are appended. */
static void on_policy_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  struct neap_event event = NEAP_EVENT(warning);
  snprintf(event.warning.text, sizeof event.warning.text,
    "membership policy did not respond within gms.policy_timeout; using the default order");
  g->metrics.policy_failures++;
  neap_event_up(layer, &event);
  resume_view_change(g);
}

/* ---- Sending views and join responses ---- */

/* Returns a copy of `digest`, owned by the caller, with one entry per member of `view` in view
 * order. A member that is missing from `digest` gets seqnos of 0. */
static struct neap_digest *digest_for_view(
  const struct neap_view *view, const struct neap_digest *digest)
{
  struct neap_digest *ordered = neap_digest_new(view->count);
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_digest_entry *entry = neap_digest_find(digest, view->members[i]);
    neap_digest_add(ordered, entry ? *entry : (struct neap_digest_entry){.peer = view->members[i]});
  }
  return ordered;
}

/* Writes two values for each sender in `digest`: how often it has switched retransmission mode (its
 * epoch), and its current mode (ack or nak). The JGroups digest format has no place for them. */
void gms_write_epochs(struct neap_writer *w, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++) {
    neap_write_u32(w, digest->entries[i].epoch);
    neap_write_u8(w, digest->entries[i].mode);
  }
}

static void send_join_rsp(
  struct gms *g, struct neap_peer *to, unsigned flags, const struct neap_digest *digest)
{
  uint8_t bytes[BUFFER_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_join_accepted(&w, gms_view(g), digest);
  uint32_t len = (uint32_t)(w.at - bytes);
  bool has_extension = peer_can(to, USE_EXTENSION);
  if (has_extension) gms_write_epochs(&w, digest);
  uint32_t epochs_len = (uint32_t)(w.at - bytes) - len;
  if (has_extension) gms_write_names(&w, gms_view(g)->members, gms_view(g)->count);
  uint32_t names_len = neap_written(&w, bytes) - len - epochs_len;
  struct neap_msg *m = gms_msg_new(g, to, flags, NEAP_GMS_JOIN_RSP, NULL);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  m->len = len;
  /* The header's fields point into m's buffer, after the payload, so they live as long as m. */
  if (has_extension)
    *neap_gms_ext_hdr_put(m, &g->layer) = (struct neap_gms_ext_hdr){
      .type = NEAP_GMS_EPOCHS,
      .epochs = {m->body + len, epochs_len},
      .names = {m->body + len + epochs_len, names_len},
      .lineage = g->lineage,
      .founder = g->founding.id,
      .age = gms_group_age(g),
    };
  gms_send(g, m);
}

/* Multicasts the current view as a delta against `previous`, or in full if that is NULL. */
static void multicast_view(struct gms *g, const struct neap_view *previous)
{
  uint8_t bytes[BUFFER_SIZE], lists[BUFFER_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  const struct neap_view *view = gms_view(g);
  if (previous) {
    struct neap_writer l = {lists, lists + sizeof lists, false};
    uint8_t *ids = l.at;
    neap_write_view_id(&l, &view->creator, view->number);
    neap_write_view_id(&l, &previous->creator, previous->number);
    neap_write_peers(&l, view->left, view->left_count);
    neap_write_peers(&l, view->joined, view->joined_count);
    struct neap_view_digest payload = {.bits = NEAP_VD_VIEW | NEAP_VD_DELTA | NEAP_VD_MEMBERS,
      .delta_view = {ids, (uint32_t)(l.at - ids)}};
    neap_view_digest_write(&w, &payload);
    g->metrics.delta_views_sent++;
  } else {
    neap_write_view_digest(&w, view, NULL);
  }
  struct neap_msg *m = gms_msg_new(g, NULL, NEAP_NO_FC | NEAP_NO_RELAY, NEAP_GMS_VIEW, NULL);
  m->marks |= NEAP_NO_LOOPBACK;
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  if (!previous) gms_put_lineage(g, m);
  if (all_can(view, USE_EXTENSION) && non_members_can(g->layer.stack, USE_EXTENSION)) {
    gms_announce_details(g, NULL, view->joined, view->joined_count);
    gms_announce_leavers(g, NULL);
    gms_annotate_view(g, m);
  } else {
    for (uint32_t i = 0; i < view->count; i++) gms_announce_leavers(g, view->members[i]);
  }
  g->metrics.views_sent++;
  gms_send(g, m);
}

static void answer_joiners(struct gms *g, const struct neap_digest *digest)
{
  const struct neap_view *view = gms_view(g);
  struct neap_digest *ordered = digest_for_view(view, digest);
  for (uint32_t i = 0; i < view->count; i++) {
    struct gms_peer *p = neap_peer_state_find(&g->layer, view->members[i]);
    if (!p || !p->joining) continue;
    gms_announce_details(g, p->peer, view->members, view->count);
    send_join_rsp(g, p->peer, 0, ordered);
    p->joined_in = view->number;
    g->metrics.joins++;
    gms_log_routine_decision(g, p->peer, "admitted", "join requested");
    remove_joiner(g, p);
  }
  neap_digest_unref(ordered);
}

/* Answers members that repeated JOIN_REQ because their response was lost. Senders expect such a
 * member to receive everything since the view that admitted it, so it must get the original digest.
 * If that digest is no longer available, for example after a change of coordinator, the member must
 * rejoin. */
static void resend_join_rsps(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    struct gms_peer *p = neap_peer_state_find(&g->layer, view->members[i]);
    if (!p || !p->needs_join_rsp) continue;
    p->needs_join_rsp = false;
    if (p->acked) continue; /* The member has acked a view, so its first JOIN_RSP did arrive. */
    struct neap_digest *digest = NULL;
    for (unsigned k = 0; k < GMS_MAX_HOLDS; k++)
      if (g->coordinator.holds[k].digest && g->coordinator.holds[k].view == p->joined_in)
        digest = g->coordinator.holds[k].digest;
    if (!digest) {
      cancel_join(g, p, "its join response was lost and cannot be repeated");
      continue;
    }
    struct neap_digest *ordered = digest_for_view(view, digest);
    send_join_rsp(g, p->peer, NEAP_OOB, ordered);
    neap_digest_unref(ordered);
  }
}

/* ---- View changes ---- */

static void log_takeover(struct gms *g, struct neap_peer *from)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, from);
  g->metrics.takeovers++;
  const char *reason = p ? gms_departure_reason(p) : "removed from the view";
  if (p && p->leaving)
    gms_log_routine_decision(g, from, "replaced_as_coordinator", reason);
  else
    gms_log_decision(g, from, "replaced_as_coordinator", reason);
}

/* Creates, installs and sends the next view. `digest` has the seqnos at which joiners start to
 * receive multicasts. If it is NULL, the view admits no joiners. */
static void commit_view(struct gms *g, struct neap_digest *digest)
{
  struct neap_peer *members[NEAP_MEMBERS_MAX];
  uint32_t count = next_members(g, digest != NULL, members);
  struct neap_view *previous = gms_view(g);
  struct gms_hold *hold = digest ? find_hold(g, g->coordinator.last_hold_id) : NULL;
  g->policy.is_due = false;
  bool unchanged = count == previous->count && !g->coordinator.must_renumber;
  for (uint32_t i = 0; unchanged && i < count; i++) unchanged = members[i] == previous->members[i];
  /* The next view would equal the current one, for example because a suspicion was withdrawn in the
   * meantime. Cancel the view change. */
  if (unchanged) {
    gms_cancel_proposal(g);
    if (hold) release_hold(g, hold);
    return;
  }
  uint64_t number = neap_max(g->max_view_number, previous->number) + 1;
  bool created_previous = neap_addr_equal(&previous->creator, &gms_self(g)->addr);
  bool delta = g->params.use_delta_views && g->coordinator.can_send_delta && created_previous;
  if (previous->members[0] != gms_self(g)) log_takeover(g, previous->members[0]);
  struct neap_view *view =
    neap_view_new(g->layer.stack, &gms_self(g)->addr, number, members, count, previous);
  gms_notify_departing(g, view);
  g->coordinator.must_renumber = false;
  neap_view_ref(previous);
  gms_install_view(g, view, NULL);
  multicast_view(g, delta && gms_is_delta(previous, gms_view(g)) ? previous : NULL);
  neap_view_unref(previous);
  g->coordinator.can_send_delta = true;
  if (digest) answer_joiners(g, digest);
  /* If the membership policy made another member coordinator, drop the queued join requests. The
   * joiners must repeat them to the new coordinator. */
  if (!gms_is_acting_coordinator(g)) clear_joiners(g);
  if (hold) {
    hold->view = number;
    hold->started_at = neap_now(&g->layer);
    hold->digest = neap_digest_ref(digest);
    set_hold_deadline(g, hold);
  }
  g->coordinator.rsvp_view = 0;
  if (g->params.view_ack == GMS_ACK_RSVP && count > 1) start_rsvp(g);
  gms_await_acks(g);
}

/* Updates the record of view acks after installing another coordinator's view. Acks that arrived
 * before the view itself now count. Also notes the view in which each new member joined, so that
 * the member is not expected to ack earlier views. */
static void reconcile_acks(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->joined_count; i++)
    gms_peer_state(g, view->joined[i])->joined_in = view->number;
  for (uint32_t i = 0; i < view->count; i++) {
    struct gms_peer *p = neap_peer_state_find(&g->layer, view->members[i]);
    if (!p || !p->early_ack || p->early_ack > view->number) continue;
    if (p->early_ack > p->acked) p->acked = p->early_ack;
    p->early_ack = 0;
  }
}

/* Call this after installing a view that this member has not created as coordinator. Stops waiting
 * for the acks of its own view, and drops the join requests unless it is still responsible. */
void gms_yield_coordination(struct gms *g)
{
  struct gms_coordinator *c = &g->coordinator;
  c->can_send_delta = c->awaiting_acks = c->must_renumber = false;
  c->rsvp_view = 0;
  neap_timer_stop(&c->ack_timer);
  reconcile_acks(g);
  if (!gms_is_acting_coordinator(g)) clear_joiners(g);
}

/* Call this after installing a merge view. Ends the joins in progress, and at the new coordinator
 * arranges for the membership policy to order the members. */
void gms_take_over_merged(struct gms *g)
{
  /* Every member has either installed a view with the earlier joiners, or is reunited with them. */
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++)
    if (g->coordinator.holds[i].digest) release_hold(g, &g->coordinator.holds[i]);
  update_hold_timer(g);
  /* Drop the queued joiners that no longer fit. They are refused when they ask again. */
  while (g->metrics.pending_joins &&
         gms_view(g)->count + g->metrics.pending_joins > g->params.max_members)
    remove_joiner(g, NEAP_CONTAINER_OF(g->coordinator.joiners.prev, struct gms_peer, join_link));
  for (uint32_t i = 0; i < gms_view(g)->count; i++)
    remove_joiner(g, gms_peer_state(g, gms_view(g)->members[i]));
  g->policy.is_due = g->policy.enabled && g->is_coordinator;
}

/* Starts a view change if one is needed. Does nothing if another one is in progress or if this
 * member is not acting as coordinator. */
static void on_change_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  if (g->state != GMS_MEMBER || g->coordinator.awaiting_digest || g->coordinator.awaiting_acks ||
      !gms_is_acting_coordinator(g))
    return;
  /* Wait until the application's membership policy callback has ordered the proposed view. */
  if (g->policy.proposal && !g->policy.decided) return;
  resend_join_rsps(g);
  /* A new view cancels a merge in progress, so only departures justify one. */
  if (g->merge.role && !any_departing(g)) return;
  struct gms_hold *hold = neap_list_empty(&g->coordinator.joiners) ? NULL : find_hold(g, 0);
  if (!any_departing(g) && !g->coordinator.must_renumber && !g->policy.is_due) {
    if (!hold) return;
    uint64_t spacing =
      neap_min((neap_view_stride(gms_view(g)) - 1) * JOIN_SPACING, g->params.join_timeout / 4);
    uint64_t age = neap_now(layer) - g->coordinator.view_sent_at;
    if (age < spacing) {
      neap_timer_start(layer, timer, spacing - age);
      return;
    }
  }
  if (consult_policy(g, hold != NULL)) return;
  if (!hold) {
    /* Create the view without admitting anyone. Either no joiner is waiting, or multicasts are
     * already being retained for the maximum number of unfinished joins (GMS_MAX_HOLDS). */
    commit_view(g, NULL);
    return;
  }
  g->coordinator.last_hold_id = ++g->holds_taken;
  *hold = (struct gms_hold){
    .id = g->coordinator.last_hold_id, .view = VIEW_PENDING, .deadline = UINT64_MAX};
  g->metrics.active_holds++;
  g->coordinator.awaiting_digest = true;
  /* The joiners will need every multicast after the digest in their join response. Stop the purging
   * of multicasts before fetching that digest, so that none is purged in between. */
  send_hold(g, NULL);
  neap_query_down(layer, &NEAP_EVENT(get_digest, .query_id = g->coordinator.last_hold_id));
}

/* True if `digest` is not NULL and has an entry for every member that stays in the view. */
static bool is_complete_digest(const struct gms *g, const struct neap_digest *digest)
{
  for (uint32_t i = 0; digest && i < gms_view(g)->count; i++) {
    const struct neap_peer *member = gms_view(g)->members[i];
    if (!gms_peer_is_departing(g, member) && !neap_digest_find(digest, member)) return false;
  }
  return digest != NULL;
}

/* Creates and sends the view that admits the queued joiners, now that the lower layers have
 * supplied `digest` for the join responses. If `digest` is NULL or lacks a member, retries the view
 * change later. */
void gms_on_digest(struct gms *g, struct neap_digest *digest)
{
  if (!g->coordinator.awaiting_digest) return;
  g->coordinator.awaiting_digest = false;
  if (g->state != GMS_MEMBER || !gms_is_acting_coordinator(g) || !is_complete_digest(g, digest)) {
    release_hold(g, find_hold(g, g->coordinator.last_hold_id));
    if (g->state == GMS_MEMBER && gms_is_acting_coordinator(g))
      neap_timer_reduce(&g->layer, &g->coordinator.change_timer, DIGEST_RETRY_DELAY);
    gms_continue_leave(g);
    return;
  }
  send_hold(g, digest);
  commit_view(g, digest);
}

/* ---- Life cycle ---- */

/* Initializes the coordinator's state when the layer is opened. */
void gms_open_coordinator(struct gms *g)
{
  neap_link_init(&g->coordinator.joiners);
  neap_timer_init(&g->layer, &g->coordinator.change_timer, on_change_timer);
  neap_timer_init(&g->layer, &g->coordinator.ack_timer, on_ack_timer);
  neap_timer_init_background(&g->layer, &g->coordinator.hold_timer, on_hold_timer);
  neap_timer_init(&g->layer, &g->policy.timer, on_policy_timer);
}

/* Abandons any view change in progress. */
void gms_stop_coordinator(struct gms *g)
{
  struct gms_coordinator *c = &g->coordinator;
  neap_timer_stop(&c->change_timer);
  neap_timer_stop(&c->ack_timer);
  neap_timer_stop(&c->hold_timer);
  c->awaiting_digest = c->awaiting_acks = false;
  c->rsvp_view = 0;
  gms_cancel_proposal(g);
}

/* Frees the digests of the holds, without notifying the lower layers, when the layer is closed. */
void gms_close_coordinator(struct gms *g)
{
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++) {
    neap_digest_unref(g->coordinator.holds[i].digest);
    g->coordinator.holds[i].digest = NULL;
  }
}
