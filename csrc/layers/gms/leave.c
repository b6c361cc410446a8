/* Leaving a group gracefully.
 *
 * A leaver sends LEAVE_REQ to the acting coordinator: the first member of the view that is not
 * leaving or being excluded. A leaving coordinator therefore sends it to its successor. The leave
 * completes on LEAVE_RSP, on a view that omits the leaver, or leave_timeout after the last change
 * of the acting coordinator.
 *
 * Any number of members can leave concurrently (JGRP-2293). Whenever a leaver's acting coordinator
 * changes, the leaver sends it all the requests that it knows of, so requests travel towards the
 * first member that stays. For example, if ann and bob leave the view {ann bob cho}:
 *
 *   ann -> bob   LEAVE_REQ(ann)
 *   bob -> ann   LEAVE_REQ(bob)
 *   both -> cho  LEAVE_REQ(ann), LEAVE_REQ(bob); cho installs {cho}
 *
 * A leaving coordinator first waits for its current view change to complete, for at most half of
 * leave_timeout, so that its successor starts from the latest view. */

#include "layers/gms/gms.h"

#include "base/minmax.h"
#include "core/guarantee.h"
#include "reliable/unconfirmed.h"

#include <stdio.h>

/* Asks `to` to remove `leaver` from its view. */
void gms_send_leave_req(struct gms *g, struct neap_peer *to, const struct neap_peer *leaver)
{
  gms_send(g, gms_msg_new(g, to, NEAP_OOB, NEAP_GMS_LEAVE_REQ, &leaver->addr));
}

static void send_leave_rsp(struct gms *g, struct neap_peer *to)
{
  gms_send(g, gms_msg_new(g, to, NEAP_OOB | NEAP_NO_RELIABILITY, NEAP_GMS_LEAVE_RSP, NULL));
}

/* Completes this member's leave: enters GMS_LEFT, stops all timers and sends the `disconnected`
 * event up the stack, or `connect_failed` if it could not stay. Does nothing if the member has
 * already left. */
void gms_finish_leave(struct gms *g)
{
  struct neap_event event = NEAP_EVENT(disconnected);
  if (g->state == GMS_LEFT) return;
  if (*g->leave.failure) {
    event = NEAP_EVENT(connect_failed, .code = NEAP_REFUSED);
    memcpy(event.connect_failed.reason, g->leave.failure, sizeof g->leave.failure);
  }
  gms_deliver_all_deferred(g);
  g->state = GMS_LEFT;
  gms_stop(g);
  neap_event_up(&g->layer, &event);
}

/* Sends LEAVE_RSP to the other leavers and completes this member's leave. Used when no member stays
 * to create the next view. */
static void dissolve_group(struct gms *g)
{
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    struct neap_peer *peer = gms_view(g)->members[i];
    const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
    if (p && p->leaving && !peer->self) send_leave_rsp(g, peer);
  }
  gms_finish_leave(g);
}

/* Sends the requests of all known leavers to the acting coordinator, if that is another member. */
void gms_forward_leave_reqs(struct gms *g)
{
  struct neap_peer *target = gms_acting_coordinator(g);
  if (!target || target->self) return;
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    const struct neap_peer *peer = gms_view(g)->members[i];
    const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
    if (p && p->leaving)
      gms_send_leave_req(g, target, peer); /* Includes this member's own request. */
  }
}

static void start_leave_timer(struct gms *g)
{
  g->leave.deadline = neap_now(&g->layer) + g->params.leave_timeout;
  neap_timer_start(&g->layer, &g->leave.timer, g->params.leave_timeout / 2);
}

/* Sends this member's leave request, and those of all other known leavers, to the first member that
 * stays in the group. Does not send them to the same member twice in a row. If no member stays,
 * completes the leave at once. Does nothing unless the state is GMS_LEAVING. */
void gms_continue_leave(struct gms *g)
{
  if (g->state != GMS_LEAVING) return;
  bool changing_view = g->coordinator.awaiting_digest || g->coordinator.awaiting_acks;
  bool can_wait = neap_now(&g->layer) + g->params.leave_timeout / 2 < g->leave.deadline;
  if (!g->leave.target && changing_view && can_wait) return;
  struct neap_peer *target = gms_acting_coordinator(g);
  if (!target) {
    dissolve_group(g);
    return;
  }
  if (target == g->leave.target) return;
  neap_peer_ref(target);
  neap_peer_unref(g->leave.target);
  g->leave.target = target;
  start_leave_timer(g);
  gms_forward_leave_reqs(g);
}

/* Sends this member's LEAVE_REQ to the next in line after the coordinator, which has not answered.
 * If the coordinator has crashed, its successor then already knows that this member has left. */
static void notify_successor(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  int rank = neap_rank(view, g->leave.target);
  for (uint32_t i = (uint32_t)(rank + 1); i < view->count; i++) {
    if (view->members[i]->self || gms_peer_is_departing(g, view->members[i])) continue;
    gms_send_leave_req(g, view->members[i], gms_self(g));
    return;
  }
}

/* Timer callback for a leave request that is still unanswered. After half of leave_timeout, sends
 * LEAVE_REQ to the coordinator's successor too. After leave_timeout, leaves without a response. */
void gms_on_leave_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  uint64_t now = neap_now(layer);
  if (now >= g->leave.deadline) {
    gms_finish_leave(g);
    return;
  }
  struct neap_peer *previous = g->leave.target;
  neap_timer_start(layer, timer, g->leave.deadline - now);
  gms_continue_leave(g);
  if (g->state == GMS_LEAVING && g->leave.target == previous) notify_successor(g);
}

/* Starts a graceful leave. It completes immediately if this member has not joined yet. */
void gms_leave(struct gms *g)
{
  if (g->state == GMS_LEFT || g->state == GMS_LEAVING) return;
  if (g->state != GMS_MEMBER) {
    /* If JOIN_REQ was sent, the coordinator may already have added this member to its view. Ask to
     * be removed, but do not wait for the response. */
    if (g->state == GMS_JOINING) gms_send_leave_req(g, g->join.target, gms_self(g));
    gms_finish_leave(g);
    return;
  }
  g->state = GMS_LEAVING;
  gms_cancel_proposal(g);
  gms_log_routine_decision(g, gms_self(g), "leaving",
    *g->leave.failure ? g->leave.failure : "requested by the application");
  gms_peer_state(g, gms_self(g))->leaving = true;
  start_leave_timer(g);
  gms_cancel_merge(g, "this member is leaving");
  gms_continue_leave(g);
}

/* Leaves a group in which this member cannot stay, and tells the application why. */
void gms_leave_with_failure(struct gms *g, const char *reason)
{
  if (g->state != GMS_MEMBER) return;
  snprintf(g->leave.failure, sizeof g->leave.failure, "%s", reason);
  neap_warn(&g->layer, NULL, "leaving: %s", reason);
  gms_leave(g);
}

/* Records that the member named in a LEAVE_REQ wants to leave. The coordinator then schedules a
 * view without that member. Any other member forwards the request to the coordinator. */
void gms_on_leave_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  struct neap_view *view = gms_view(g);
  struct neap_peer *leaver = neap_peer_find(g->layer.stack, &hdr->member);
  if (!view || g->state == GMS_LEFT) return;
  if (!leaver || !neap_in_view(view, leaver)) {
    /* The leaver is no longer in the view but may have missed its LEAVE_RSP, so send another. */
    if (leaver == m->from) send_leave_rsp(g, leaver);
    if (leaver && (leaver == m->from || neap_in_view(view, m->from))) leaver->is_leaving = true;
    return;
  }
  if (!neap_in_view(view, m->from)) { /* Only a member may forward another's request. */
    g->metrics.dropped_non_member++;
    return;
  }
  /* Ignore a LEAVE_REQ that names this member. Only the local application can make it leave. */
  if (leaver->self) {
    g->metrics.conflicts++;
    return;
  }
  struct gms_peer *p = gms_peer_state(g, leaver);
  bool is_new = !p->leaving;
  p->leaving = leaver->is_leaving = true;
  struct neap_peer *acting = gms_acting_coordinator(g);
  gms_check_acks(g); /* The leaver's view ack is no longer required. */
  if (g->state == GMS_LEAVING) {
    gms_continue_leave(g);
  } else if (gms_is_acting_coordinator(g)) {
    gms_schedule_view_change(g);
  } else if (is_new && acting && acting != m->from) {
    gms_send_leave_req(g, acting, leaver);
  }
  gms_update_view_poll(g);
}

/* Completes this member's leave on receipt of the LEAVE_RSP `m`. Ignores the message if this member
 * is not leaving or the sender is not in the view. */
void gms_on_leave_rsp(struct gms *g, struct neap_msg *m)
{
  if (g->state == GMS_LEAVING && neap_in_view(gms_view(g), m->from)) gms_finish_leave(g);
}

/* ---- Removing members as coordinator ---- */

/* Returns the reason why the next view removes member `p`, as a static string such as "leave
 * requested". */
const char *gms_departure_reason(const struct gms_peer *p)
{
  if (p->leaving) return "leave requested";
  if (p->suspected) return "suspected of failure";
  if (p->cut_off) return "separated by a bad link";
  return p->diverged ? "member of a competing view" : "its join digest is no longer held";
}

/* Notifies the members that the view `next` removes. A member that asked to leave gets LEAVE_RSP,
 * and the others get an exclusion notice. Call this before installing that view. */
void gms_notify_departing(struct gms *g, const struct neap_view *next)
{
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
    if (!gms_is_departing(p) || peer->self) continue;
    if (p->leaving) {
      g->metrics.leaves++;
      gms_log_routine_decision(g, peer, "removed", "leave requested");
      send_leave_rsp(g, peer);
    } else {
      g->metrics.exclusions++;
      gms_log_decision(g, peer, "excluded", gms_departure_reason(p));
      gms_send_excluded(g, peer, next);
    }
  }
}

/* ---- Telling leaves from exclusions ----
 *
 * A view does not say why it lacks a member, but a sender must know: its unconfirmed messages are
 * lost if the member was excluded, and unwanted if it has left. The coordinator therefore
 * sends LEAVERS before such a view. */

/* A JGroups coordinator verifies a suspicion for at least 1 s by default. Half of that allows for
 * the time that the suspicion needs to reach this member. */
#define MIN_JGROUPS_VERIFICATION NEAP_MS(500)

enum { MAX_REASON_BYTES = 640 }; /* About eight reasons, and less than half of a packet. */

/* Sends LEAVERS for the view that this member has just installed, and is about to send. If `to` is
 * NULL, it is a multicast. */
void gms_announce_leavers(struct gms *g, struct neap_peer *to)
{
  const struct neap_view *view = gms_view(g);
  struct neap_peer *leavers[NEAP_MEMBERS_MAX];
  uint32_t count = 0;
  if (to && (to->self || !peer_can(to, USE_EXTENSION))) return;
  for (uint32_t i = 0; i < view->left_count; i++)
    if (view->left[i]->is_leaving) leavers[count++] = view->left[i];
  if (!count) return;
  uint8_t bytes[NEAP_SLAB_BYTES / 2];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_peers(&w, leavers, count);
  struct neap_msg *m = neap_msg_new_internal(&g->layer, to, NEAP_NO_FC);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  *neap_gms_ext_hdr_put(m, &g->layer) =
    (struct neap_gms_ext_hdr){.type = NEAP_GMS_LEAVERS, .leavers = neap_msg_split_body(m, 0)};
  gms_send(g, m);
}

/* Marks the members that the LEAVERS message `m` lists. */
void gms_on_leavers(struct gms *g, const struct neap_msg *m, const struct neap_gms_ext_hdr *ext)
{
  if (!neap_in_view(gms_view(g), m->from)) return;
  struct neap_addrs leavers = neap_addrs_of(ext->leavers);
  for (struct neap_addr addr; neap_addrs_next(&leavers, &addr);) {
    struct neap_peer *peer = neap_peer_find(g->layer.stack, &addr);
    if (peer && !peer->self) peer->is_leaving = true;
  }
}

/* Call this before installing the view of `creator`. A coordinator of JGroups sends no LEAVERS, so
 * this member's own suspicions are all the evidence. A leaver of JGroups 5.4 is suspected too,
 * because it just closes its connections, but the view then follows without a verification. */
void gms_infer_leavers(struct gms *g, const struct neap_view *view, const struct neap_peer *creator)
{
  if (peer_can(creator, USE_EXTENSION)) return;
  bool verifies = neap_stack_provides(g->layer.stack, "verification");
  for (uint32_t i = 0; i < view->left_count; i++) {
    struct neap_peer *peer = view->left[i];
    uint64_t age = neap_now(&g->layer) - peer->suspected_at;
    if (!peer->departure || (verifies && age < MIN_JGROUPS_VERIFICATION)) peer->is_leaving = true;
  }
}

/* Encodes why the current view has excluded members, so that the reason outlives the coordinator.
 * Returns bytes that belong to `m`. The reasons that exceed MAX_REASON_BYTES are left out. */
struct neap_slice gms_store_reasons(struct gms *g, struct neap_msg *m)
{
  const struct neap_view *view = gms_view(g);
  uint8_t bytes[MAX_REASON_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  uint32_t len = 0;
  for (uint32_t i = 0; i < view->left_count; i++) {
    const struct neap_peer *peer = view->left[i];
    if (peer->is_leaving || !peer->departure) continue;
    uint8_t reason_len = (uint8_t)strnlen(peer->departure, UINT8_MAX);
    neap_write_addr(&w, &peer->addr);
    neap_write_u8(&w, reason_len);
    neap_write_bytes(&w, peer->departure, reason_len);
    if (w.full) break;
    len = (uint32_t)(w.at - bytes);
  }
  return len ? neap_msg_store(m, bytes, len) : (struct neap_slice){};
}

/* Takes the result of gms_store_reasons() for the members that `view` would remove. */
void gms_read_reasons(struct neap_slice reasons, const struct neap_view *view)
{
  struct neap_reader r = neap_reader_of(reasons.at, neap_min(reasons.len, MAX_REASON_BYTES));
  while (neap_reader_remaining(&r)) {
    struct neap_addr addr;
    char text[UINT8_MAX + 1] = "";
    neap_read_addr(&r, &addr);
    struct neap_slice reason = neap_read_slice(&r, neap_read_u8(&r));
    if (r.fault) return;
    memcpy(text, reason.at, reason.len);
    for (uint32_t i = 0; i < view->left_count; i++)
      if (neap_addr_equal(&addr, &view->left[i]->addr))
        neap_peer_set_departure(view->left[i], text);
  }
}

static void report_if_unconfirmed(struct gms *g, struct neap_peer *peer)
{
  if (!peer->is_leaving && neap_has_unconfirmed(&g->layer, peer, NEAP_COUNT_UNKNOWN))
    neap_event_up(&g->layer, &NEAP_EVENT(unconfirmed, .peer = neap_peer_ref(peer)));
}

/* Reports the members that `next` separates from unconfirmed messages. Call this before the lower
 * layers get that view, because they then forget what those members have acked. */
void gms_report_unconfirmed(struct gms *g, const struct neap_view *next)
{
  for (uint32_t i = 0; i < next->joined_count; i++) next->joined[i]->is_leaving = false;
  for (uint32_t i = 0; i < next->left_count; i++) report_if_unconfirmed(g, next->left[i]);
  for (uint32_t i = 0; i < next->reunited_count; i++) {
    next->reunited[i]->is_leaving = false;
    if (neap_in_view(gms_view(g), next->reunited[i])) report_if_unconfirmed(g, next->reunited[i]);
  }
}
