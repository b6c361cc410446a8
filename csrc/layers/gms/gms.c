/* Group membership: maintains the view, the ordered list of the group's members.
 *
 * A view is identified by its creator and a number. Its first member, the coordinator, creates the
 * next view and sends it as a reliable multicast. Each member installs the view, passes it down and
 * then up the stack, and acks it. A joiner receives the view in its join response, together with a
 * digest that gives the seqno at which it starts to receive each member's multicasts.
 *
 *   joiner          coordinator              member
 *     | JOIN_REQ ---->|                        |
 *     |               | (holds the digest)     |
 *     |               | VIEW ----------------->|
 *     |<-- JOIN_RSP --|                        |
 *     | VIEW_ACK ---->|<------------ VIEW_ACK -|
 *     |               | (releases the hold)    |
 *
 * A member is "departing" if the next view should remove it, usually because it is suspected or has
 * asked to leave. The "acting coordinator" is the first member that is not departing, so a failed
 * coordinator is replaced by the next member in rank. Each member determines this from its own
 * information. There is no consensus, and members can briefly have different views; view.c
 * describes how such conflicts are resolved. A member installs any newer view, so it may skip some.
 *
 * Source: pbcast.GMS in JGroups 5, whose messages this layer uses. The differences are:
 *
 *   - Multicasts above a join digest are retained until all members have acked the view.
 *   - A view that waits behind the coordinator's multicasts is also sent ahead of them.
 *   - A coordinator whose view conflicts with a member's is sent that member's view.
 *   - An excluded member that is still alive is notified, and removes the others from its view.
 *   - A merge view has disjoint, ranked parts, and its installation is confirmed (see merge.c).
 *
 * Invariants:
 *
 *   - The installed view includes this member, and its number only increases.
 *   - The last view passed up is the installed view, unless that is deferred (see names.c).
 *   - A timer is running whenever a join, leave, view change, merge or hold waits for another
 *     member. */

#include <stdio.h>

#include "base/minmax.h"
#include "layers/gms/gms.h"
#include "wire/compat.h"

#define AT(member) offsetof(struct gms, member)
static const struct neap_attr gms_attrs[] = {
  {NEAP_PARAM, "join_timeout", AT(params.join_timeout), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(600),
    .live = NEAP_NOW, .visibility = NEAP_COMMON,
    .doc = "Duration of a discovery round, and time to wait for the coordinator's join "
           "response. A round without responses lasts up to ten times as long while other packets "
           "of the group arrive. One that has found no coordinator lasts up to three times as long "
           "while a TCP or encryption handshake is under way. Over TCP, it also allows for the "
           "round trip to each seed's host. A change does not affect a running timer. The stack "
           "`lan`, and those that extend it, set 1s."},
  {NEAP_PARAM, "max_join_attempts", AT(params.max_join_attempts), "attempts", 10, 0, 1000000,
    .live = NEAP_NOW,
    .doc = "Number of failed join attempts after which this member forms a group of its own; 0 "
           "means no limit. If members of a group respond but their coordinator does not, attempts "
           "count only once failure detection has had time to replace it (three times "
           "fd_all.timeout). The joiner warns of a coordinator that does not respond."},
  {NEAP_PARAM, "leave_timeout", AT(params.leave_timeout), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(600),
    .live = NEAP_NOW,
    .doc =
      "Time to wait for the response to a leave request before leaving anyway. It starts again "
      "when the request goes to another coordinator. Before it sends the request, a leaving member "
      "waits for the others to confirm its messages. If a member has acked them all but does not "
      "answer the final confirmation, the leave waits only this long for it."},
  {NEAP_PARAM, "view_ack_collection_timeout", AT(params.ack_timeout), "ns", NEAP_S(2), NEAP_MS(1),
    NEAP_S(600), .live = NEAP_NOW,
    .doc = "Time the coordinator waits for view acks before it allows the next view change. "
           "It is also the time that members wait for a new view after losing their coordinator. "
           "If none arrives, they request one from the next coordinator."},
  {NEAP_PARAM, "view_ack", AT(params.view_ack), "", GMS_ACK_MESSAGE, .type = NEAP_CHOICE,
    .live = NEAP_NOW, .choices = "message rsvp",
    .doc = "How the coordinator confirms that members have received a view. With the value "
           "`message`, it waits for their view acks. With the value `rsvp`, it also multicasts a "
           "synchronous message after the view, if the members support that. This message lets a "
           "member detect a lost view promptly and request its retransmission. A change applies "
           "to the next view."},
  {NEAP_PARAM, "hold_timeout", AT(params.hold_timeout), "ns", NEAP_S(60), NEAP_MS(100),
    NEAP_S(3600), .live = NEAP_NOW,
    .doc = "Time that the coordinator keeps multicasts available for retransmission to a joiner "
           "while it waits for all members to ack the new view. The wait is extended until failure "
           "detection has had time to remove a crashed member (three times fd_all.timeout), "
           "counted from the last unicast data exchanged with the member whose ack is missing. The "
           "joiner is then excluded, with a warning."},
  {NEAP_PARAM, "policy_timeout", AT(params.policy_timeout), "ns", NEAP_MS(500), NEAP_MS(1),
    NEAP_S(60), .live = NEAP_NOW,
    .doc = "Time a view change waits for the application's membership policy, a callback that "
           "orders the members of a new view. On timeout, the existing member order is kept."},
  {NEAP_PARAM, "name_timeout", AT(params.name_timeout), "ns", NEAP_MS(200), 0, NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Time that a new view is withheld from the application while the names, physical "
           "addresses and metadata of its new members are looked up. Missing metadata is "
           "awaited for ten times as long, counted from the last that arrived. 0 delivers the view "
           "immediately."},
  {NEAP_PARAM, "merge_timeout", AT(params.merge_timeout), "ns", NEAP_S(5), NEAP_MS(10), NEAP_S(600),
    .live = NEAP_NOW,
    .doc =
      "Time that the leader of a merge waits for the members' responses. Members that have "
      "not answered are left out. The others wait twice as long for the merge view, and "
      "admit no joiners meanwhile. A member that all others have excluded waits this long for "
      "a merge before it continues alone. A leader that is refused repeatedly waits up to this "
      "long before it tries again. A change also applies to a merge in progress."},
  {NEAP_PARAM, "merge_priority", AT(params.merge_priority), "rank", 0, 0, INT32_MAX,
    .live = NEAP_NOW,
    .doc = "Rank of this member's state in a merge. The subgroup that has the member with the "
           "highest priority comes first in `view.parts`."},
  {NEAP_PARAM, "max_members", AT(params.max_members), "members", NEAP_MEMBERS_MAX, 1,
    NEAP_MEMBERS_MAX, .live = NEAP_NOW,
    .doc = "Maximum group size. The coordinator rejects join requests beyond it, and the "
           "leader of a merge leaves out subgroups that do not fit."},
  {NEAP_PARAM, "use_delta_views", AT(params.use_delta_views), "", 1, .type = NEAP_BOOL,
    .live = NEAP_NOW,
    .doc = "Send only membership changes instead of full views. A coordinator's first view and "
           "views that reorder members are always sent in full."},
  {NEAP_GAUGE, "view", AT(metrics.view_text), "", .type = NEAP_TEXT,
    .doc = "Id of the current view: its creator and number."},
  {NEAP_GAUGE, "coordinator", AT(metrics.coordinator_text), "", .type = NEAP_TEXT,
    .doc = "Name of the coordinator, which is the first member of the view."},
  {NEAP_GAUGE, "is_coordinator", AT(is_coordinator), "", .type = NEAP_BOOL,
    .doc = "True if this member is the coordinator."},
  {NEAP_GAUGE, "members", AT(metrics.members), "members",
    .doc = "Number of members in the current view."},
  {NEAP_GAUGE, "pending_joins", AT(metrics.pending_joins), "members",
    .doc = "Number of join requests waiting for a view change."},
  {NEAP_GAUGE, "holds", AT(metrics.active_holds), "digests",
    .doc = "Number of views for whose joiners this coordinator is keeping multicasts available "
           "for retransmission. The multicasts can be purged once all members have acked the "
           "view."},
  {NEAP_GAUGE, "installing", AT(coordinator.awaiting_acks), "", .type = NEAP_BOOL,
    .doc = "True while this coordinator is waiting for the members to ack its latest view."},
  {NEAP_GAUGE, "install_time", AT(metrics.install_time), "ns",
    .doc = "Time from sending a view to receiving its last ack, for the latest view that was "
           "acked within `view_ack_collection_timeout`."},
  {NEAP_COUNTER, "views_acked", AT(metrics.views_acked), "views",
    .doc = "Number of views sent by this member that all members acked within "
           "`view_ack_collection_timeout`, not counting suspected and leaving members."},
  {NEAP_COUNTER, "views", AT(metrics.views), "views",
    .doc = "Number of views installed at this member."},
  {NEAP_COUNTER, "joins", AT(metrics.joins), "members",
    .doc = "Number of members admitted while this member was coordinator."},
  {NEAP_COUNTER, "leaves", AT(metrics.leaves), "members",
    .doc = "Number of leave requests granted while this member was coordinator."},
  {NEAP_COUNTER, "exclusions", AT(metrics.exclusions), "members",
    .doc = "Number of members removed from the view by this member without having asked to "
           "leave."},
  {NEAP_COUNTER, "takeovers", AT(metrics.takeovers), "times",
    .doc = "Number of times this member took over from the previous coordinator."},
  {NEAP_COUNTER, "policy_successes", AT(metrics.policy_successes), "views",
    .doc = "Number of proposed views for which the application's membership policy callback "
           "returned a valid member order."},
  {NEAP_COUNTER, "policy_failures", AT(metrics.policy_failures), "views",
    .doc = "Number of proposed views for which the application's membership policy callback "
           "failed or timed out."},
  {NEAP_COUNTER, "decisions_logged", AT(metrics.decisions_logged), "decisions",
    .doc = "Number of membership decisions recorded in the log that the `decisions` operation "
           "shows."},
  {NEAP_COUNTER, "join_requests", AT(metrics.join_requests), "messages",
    .doc = "Number of join requests received as coordinator."},
  {NEAP_COUNTER, "join_retries", AT(metrics.join_retries), "attempts",
    .doc = "Number of join attempts made after the first."},
  {NEAP_COUNTER, "merge_attempts", AT(metrics.merge_attempts), "merges",
    .doc = "Number of merges in which this member has taken part, including unfinished ones."},
  {NEAP_COUNTER, "merges", AT(metrics.merges), "views", .doc = "Number of merge views installed."},
  {NEAP_COUNTER, "merges_cancelled", AT(metrics.merges_cancelled), "merges",
    .doc = "Number of merges that ended without a merge view. The `decisions` operation lists "
           "the reasons."},
  {NEAP_COUNTER, "views_refused", AT(metrics.views_refused), "views",
    .doc = "Number of received views that were not installed because they stem from a merge that "
           "this member was not, or no longer, part of, or would bring back a removed member."},
  {NEAP_COUNTER, "views_sent", AT(metrics.views_sent), "messages",
    .doc = "Number of views multicast by this member."},
  {NEAP_COUNTER, "delta_views_sent", AT(metrics.delta_views_sent), "messages",
    .doc = "Number of views multicast as a delta against the previous view."},
  {NEAP_COUNTER, "acks_received", AT(metrics.acks_received), "messages", .adds_to = "acks_received",
    .doc = "Number of view acks received."},
  {NEAP_COUNTER, "acks_missing", AT(metrics.acks_missing), "members",
    .doc = "Number of view acks that were still missing when the coordinator stopped waiting."},
  {NEAP_COUNTER, "stale", AT(metrics.stale), "views",
    .doc = "Number of received views that were not installed because their view number was too "
           "low. Duplicates of the current view are not counted."},
  {NEAP_COUNTER, "dropped_non_member", AT(metrics.dropped_non_member), "messages",
    .doc = "Number of membership messages (views, leaves, responses and exclusions) ignored "
           "because they originated from a member outside the current view."},
  {NEAP_COUNTER, "delta_view_misses", AT(metrics.delta_view_misses), "views",
    .doc = "Number of times a view arrived as a list of changes (a delta) to a view that this "
           "member does not have. Each time, this member requested the full view."},
  {NEAP_COUNTER, "conflicts", AT(metrics.conflicts), "views",
    .doc = "Number of membership conflicts detected: a received view showed that another member "
           "also acts as coordinator, or another member requested that this member leave."},
  {NEAP_COUNTER, "hold_timeouts", AT(metrics.hold_timeouts), "members",
    .doc = "Number of joiners excluded because multicasts that they needed may have been purged. "
           "Either the join took too long (see `hold_timeout`), or the join response was lost "
           "and the coordinator then changed."},
  {NEAP_COUNTER, "exclusion_notices_sent", AT(metrics.exclusion_notices_sent), "messages",
    .doc = "Number of notices sent to former members to inform them of their exclusion."},
  {NEAP_COUNTER, "name_timeouts", AT(metrics.name_timeouts), "members",
    .doc = "Number of new members reported to the application by address because their name was "
           "not resolved in time."},
  {NEAP_COUNTER, "detail_timeouts", AT(metrics.detail_timeouts), "members",
    .doc = "Number of new members reported to the application without their IP address or "
           "metadata, because that was not found in time (see `name_timeout`)."},
  {NEAP_COUNTER, "dropped_sender_left", AT(metrics.dropped_sender_left), "messages",
    .doc = "Number of multicasts dropped because their sender was not in the view, usually "
           "because it had just been removed."},
  {NEAP_COUNTER, "dropped_early", AT(metrics.dropped_early), "messages",
    .doc = "Number of unreliable messages dropped because the queue of 1024 messages was full. "
           "Incoming messages are queued until the first view is installed, and while the names "
           "of new members are looked up."},
  {NEAP_COUNTER, "replayed", AT(metrics.replayed), "messages",
    .doc = "Number of old membership messages that were delivered again as part of a state "
           "transfer, and therefore ignored."},
  {NEAP_COUNTER, "malformed", AT(metrics.malformed), "messages",
    .doc = "Number of membership messages dropped because they were invalid or of an unsupported "
           "type."},
  {NEAP_END},
};

static const struct neap_constraint gms_constraints[] = {
  {.lower = "hold_timeout",
    .upper = "nakack.hold_timeout",
    .reason = "multicasts that a joiner still needs could be purged"},
  {0},
};

/* ---- Helpers ---- */

/* Returns this layer's state for `peer`, creating it if necessary. */
struct gms_peer *gms_peer_state(struct gms *g, struct neap_peer *peer)
{
  struct gms_peer *p = neap_peer_state(&g->layer, peer);
  if (!p->peer) {
    p->peer = peer;
    neap_link_init(&p->join_link);
  }
  return p;
}

/* Returns true if `peer` is to be removed from the next view. */
bool gms_peer_is_departing(const struct gms *g, const struct neap_peer *peer)
{
  return gms_is_departing(neap_peer_state_find(&g->layer, peer));
}

/* Returns the member that must create the next view (borrowed). That is the first member of the
 * current view that is not leaving or being excluded. Returns NULL if there is no such member. A
 * view must be installed. */
struct neap_peer *gms_acting_coordinator(const struct gms *g)
{
  for (uint32_t i = 0; i < gms_view(g)->count; i++)
    if (!gms_peer_is_departing(g, gms_view(g)->members[i])) return gms_view(g)->members[i];
  return NULL;
}

/* Returns a new message, owned by the caller, with a GMS header of the given type. `to` is NULL for
 * a multicast. `member` is the joiner or leaver named in the header, or NULL. */
struct neap_msg *gms_msg_new(
  struct gms *g, struct neap_peer *to, unsigned flags, int type, const struct neap_addr *member)
{
  struct neap_msg *m = neap_msg_new_internal(&g->layer, to, flags);
  *neap_gms_hdr_put(m, &g->layer) = (struct neap_gms_hdr){
    .type = (int8_t)type, .member = member ? *member : (struct neap_addr){.kind = NEAP_ADDR_NONE}};
  return m;
}

/* Passes `m` down the stack. Takes ownership of it. An unreliable unicast waits behind no data. */
void gms_send(struct gms *g, struct neap_msg *m)
{
  if (m->to && m->flags & NEAP_NO_RELIABILITY) m->marks |= NEAP_EXPEDITED;
  neap_pass_down_msg(&g->layer, m);
}

/* Stops all gms timers and abandons any view change in progress. */
void gms_stop(struct gms *g)
{
  struct neap_timer *timers[] = {&g->join.timer, &g->last_merge.timer, &g->leave.timer,
    &g->view_poll.timer, &g->deferred.timer, &g->deferred.retry_timer, &g->workarounds.poll_timer};
  for (size_t i = 0; i < sizeof timers / sizeof *timers; i++) neap_timer_stop(timers[i]);
  gms_clear_exclusion(g);
  gms_release_join_rsp(g, false);
  gms_stop_coordinator(g);
}

static void log_decision(struct gms *g, enum neap_level level, struct neap_peer *peer,
  const char *action, const char *reason)
{
  struct neap_event event = NEAP_EVENT(decision, .peer = neap_peer_ref(peer));
  struct gms_decision *decision = &g->decisions[g->metrics.decisions_logged++ % GMS_MAX_DECISIONS];
  char name[NEAP_ADDR_TEXT];
  snprintf(decision->member, sizeof decision->member, "%s", neap_peer_text(peer, name));
  snprintf(decision->reason, sizeof decision->reason, "%s", reason);
  decision->action = action;
  decision->made_at = neap_now(&g->layer);
  snprintf(event.decision.text, sizeof event.decision.text, "%s: %s", action, reason);
  struct neap_record record = {level, "decision", event.decision.text,
    .fields = {{"peer", decision->member}, {"action", action}}};
  neap_layer_log(&g->layer, &record);
  if (level == NEAP_LEVEL_DEBUG) /* why() needs the routine decisions too. */
    neap_log_to_timeline(g->layer.stack, &g->layer, &record);
  neap_event_up(&g->layer, &event);
}

/* Logs a membership decision about `peer` and reports it to the application. `action` must be a
 * string literal, such as "admitted" or "excluded". `reason` is copied. */
void gms_log_decision(struct gms *g, struct neap_peer *peer, const char *action, const char *reason)
{
  log_decision(g, NEAP_LEVEL_INFO, peer, action, reason);
}

/* Like gms_log_decision, but at the level debug. For the steps of a join or a graceful leave, which
 * the record of the view already reports. */
void gms_log_routine_decision(
  struct gms *g, struct neap_peer *peer, const char *action, const char *reason)
{
  log_decision(g, NEAP_LEVEL_DEBUG, peer, action, reason);
}

/* Call this after marking members as departing. Stops waiting for them, and takes over or waits for
 * the successor if the coordinator is among them. */
void gms_on_departure(struct gms *g)
{
  gms_check_acks(g);
  gms_schedule_view_change(g);
  gms_update_view_poll(g);
  gms_continue_leave(g);
}

/* ---- Suspicion ---- */

/* Marks `peer` as suspected, so that the next view excludes it. The coordinator stops waiting for
 * the peer's view ack. If the peer is the coordinator, the next member in the view takes over. */
static void suspect(struct gms *g, struct neap_peer *peer, const char *reason)
{
  if (!gms_view(g) || peer->self || !neap_in_view(gms_view(g), peer)) return;
  struct gms_peer *p = gms_peer_state(g, peer);
  if (!p->suspected) gms_log_decision(g, peer, "suspected", reason);
  if (!peer->departure) neap_log_suspicion(&g->layer, peer, reason);
  p->suspected = true;
  gms_on_departure(g);
}

static void unsuspect(struct gms *g, struct neap_peer *peer, const char *reason)
{
  struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  if (!gms_view(g)) return;
  if (p && neap_in_view(gms_view(g), peer)) {
    if (p->suspected) gms_log_decision(g, peer, "unsuspected", reason);
    neap_log_retraction(&g->layer, peer, reason);
    p->suspected = false;
    gms_update_view_poll(g);
  } else if (g->state == GMS_MEMBER) {
    /* The peer is not in the view but is still sending. It may not know that it was excluded, so
     * tell it again. */
    gms_notify_former_member(g, peer);
  }
}

/* ---- Operations ---- */

static int op_suspect(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct gms *g = (struct gms *)layer;
  for (uint32_t i = 0; gms_view(g) && i < gms_view(g)->count; i++) {
    struct neap_peer *peer = gms_view(g)->members[i];
    char name[NEAP_ADDR_TEXT];
    if (strcmp(neap_peer_text(peer, name), argument) != 0) continue;
    if (peer->self) break;
    suspect(g, peer, "requested by gms:suspect");
    return 0;
  }
  snprintf(result->error, sizeof result->error,
    "cannot suspect '%s': no other member of the view has this name", argument);
  return NEAP_NOT_A_MEMBER;
}

/* Installs a view locally, without agreement. The argument is a space-separated address list. */
static int op_inject_view(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct gms *g = (struct gms *)layer;
  uint8_t bytes[NEAP_OP_MAX_ARGUMENT];
  /* Encode the addresses as in a VIEW message. The leading count is written last. */
  struct neap_writer w = {bytes + sizeof(uint16_t), bytes + sizeof bytes, false};
  struct neap_addr addr, first = {0};
  uint16_t count = 0;
  for (const char *at = argument + strspn(argument, " "); *at; at += strspn(at, " ")) {
    char token[NEAP_ADDR_TEXT];
    size_t len = strcspn(at, " ");
    snprintf(token, sizeof token, "%.*s", (int)len, at);
    at += len;
    if (!neap_addr_parse(token, &addr)) {
      snprintf(result->error, sizeof result->error,
        "inject_view: '%s' is not a valid member address", token);
      return NEAP_ADDRESS;
    }
    if (!count++) first = addr;
    neap_write_addr(&w, &addr);
  }
  struct neap_writer prefix = {bytes, bytes + sizeof count, false};
  neap_write_u16(&prefix, count);
  struct neap_slice list = {bytes, (uint32_t)(w.at - bytes)};
  struct neap_view *view = g->state == GMS_MEMBER && !w.full
                             ? gms_decode_view(g, &first, g->max_view_number + 1, list)
                             : NULL;
  if (!view || !neap_in_view(view, gms_self(g))) {
    neap_view_unref(view);
    snprintf(result->error, sizeof result->error,
      "inject_view: this member must have joined, and the view must be valid and include it");
    return NEAP_REFUSED;
  }
  gms_install_view(g, view, NULL);
  return 0;
}

static int op_history(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct gms *g = (const struct gms *)layer;
  neap_result_list(result, NULL);
  for (uint64_t i = g->metrics.views - neap_min(g->metrics.views, GMS_MAX_PAST_VIEWS);
    i < g->metrics.views; i++) {
    const struct gms_past_view *view = &g->past_views[i % GMS_MAX_PAST_VIEWS];
    neap_result_record(result, NULL);
    neap_result_string(result, "view", view->id);
    neap_result_uint(result, "size", view->size);
    neap_result_string(result, "names", view->names);
    neap_result_end(result);
  }
  return 0;
}

static int op_decisions(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct gms *g = (const struct gms *)layer;
  neap_result_list(result, NULL);
  uint64_t total = g->metrics.decisions_logged;
  for (uint64_t i = total - neap_min(total, GMS_MAX_DECISIONS); i < total; i++) {
    const struct gms_decision *decision = &g->decisions[i % GMS_MAX_DECISIONS];
    neap_result_record(result, NULL);
    neap_result_string(result, "member", decision->member);
    neap_result_string(result, "action", decision->action);
    neap_result_string(result, "reason", decision->reason);
    neap_result_duration(result, "age", neap_now(layer) - decision->made_at);
    neap_result_end(result);
  }
  return 0;
}

/* Returns the nanoseconds until a timer fires, or 0 if it is stopped or overdue. */
static uint64_t time_until(const struct gms *g, const struct neap_timer *timer)
{
  uint64_t now = neap_now(&g->layer);
  return timer->armed && neap_timer_due(timer) > now ? neap_timer_due(timer) - now : 0;
}

static void add_merge_status(const struct gms *g, struct neap_result *result)
{
  if (g->merge.failure[0]) neap_result_string(result, "merge_failure", g->merge.failure);
  if (g->merge.role) {
    neap_result_list(result, "merge_awaits");
    if (g->merge.responded) neap_result_peer(result, NULL, g->merge.requester);
    for (uint32_t i = 0; i < g->merge.count && !g->merge.responded; i++)
      if (gms_merge_awaits(g, &g->merge.candidates[i]))
        neap_result_peer(result, NULL, g->merge.candidates[i].peer);
    neap_result_end(result);
  }
  if (g->last_merge.timer.armed) {
    neap_result_list(result, "merge_unconfirmed");
    for (uint32_t i = 0; i < gms_view(g)->count; i++)
      if (gms_is_unconfirmed(g, gms_view(g)->members[i]))
        neap_result_peer(result, NULL, gms_view(g)->members[i]);
    neap_result_end(result);
  }
}

static int op_jgroups(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  neap_compat_describe(layer->stack, result);
  return 0;
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  static const char *const states[] = {
    [GMS_IDLE] = "idle",
    [GMS_DISCOVERING] = "discovering",
    [GMS_BACKOFF] = "backoff",
    [GMS_JOINING] = "joining",
    [GMS_MEMBER] = "member",
    [GMS_LEAVING] = "leaving",
    [GMS_LEFT] = "left",
  };
  const struct gms *g = (const struct gms *)layer;
  bool will_retry = g->state == GMS_BACKOFF || g->state == GMS_JOINING;
  neap_result_record(result, NULL);
  neap_result_string(result, "state", states[g->state]);
  if (g->state == GMS_JOINING) neap_result_peer(result, "coordinator", g->join.target);
  if (g->join.unanswered && g->join.target && !gms_view(g))
    neap_result_peer(result, "silent_coordinator", g->join.target);
  if (will_retry || g->state == GMS_DISCOVERING)
    neap_result_uint(result, "attempt", g->join.attempts);
  if (will_retry) neap_result_duration(result, "retry_in", time_until(g, &g->join.timer));
  const struct neap_compat *compat = &layer->stack->compat;
  if (*compat->founding_error) {
    neap_result_string(result, "outsider", compat->founding_error);
    neap_result_duration(result, "outsider_age", neap_now(layer) - compat->founding_error_at);
  }
  if (g->state != GMS_MEMBER) return 0;

  neap_result_string(result, "view", g->metrics.view_text);
  neap_result_uint(result, "size", gms_view(g)->count);
  neap_result_bool(result, "awaiting_names", g->deferred.view);
  neap_result_bool(result, "awaiting_digest", g->coordinator.awaiting_digest);
  neap_result_bool(result, "awaiting_view_acks", g->coordinator.awaiting_acks);
  add_merge_status(g, result);
  return 0;
}

static const struct neap_op gms_ops[] = {
  {"suspect",
    "Suspects the member whose name is the argument, as if failure detection had reported it. Only "
    "the coordinator acts on it.",
    op_suspect, .takes_argument = true},
  {"inject_view",
    "Installs a view at this member only, for tests. Takes space-separated member addresses.",
    op_inject_view, .takes_argument = true},
  {"decisions",
    "Lists recent membership decisions, oldest first: member, action (such as admitted, suspected "
    "or excluded), reason and age.",
    op_decisions},
  {"status",
    "Returns the membership state (idle, discovering, backoff, joining, member, leaving or left), "
    "with the progress of the current join, view change or merge.",
    op_status},
  {"jgroups",
    "Returns the protocols that a JGroups member needs in order to share a group with this member, "
    "and a problem if no JGroups member can.",
    op_jgroups},
  {"history",
    "Lists recent views, oldest first: view (its id), size and names (of the first members).",
    op_history},
  {0},
};

/* ---- Handlers ---- */

static int gms_open(struct neap_layer *layer, struct neap_error *err)
{
  struct gms *g = (struct gms *)layer;
  gms_open_coordinator(g);
  gms_update_bypass(g);
  g->metrics.view_text = g->metrics.view_buffer;
  g->metrics.coordinator_text = g->metrics.coordinator_buffer;
  neap_timer_init(layer, &g->join.timer, gms_on_join_timer);
  neap_timer_init(layer, &g->merge.timer, gms_on_merge_timer);
  neap_timer_init(layer, &g->last_merge.timer, gms_on_confirm_timer);
  neap_timer_init(layer, &g->leave.timer, gms_on_leave_timer);
  neap_timer_init_background(layer, &g->view_poll.timer, gms_on_view_poll_timer);
  neap_timer_init_background(layer, &g->workarounds.poll_timer, gms_on_digest_poll_timer);
  neap_timer_init(layer, &g->exclusion.timer, gms_on_exclusion_timer);
  neap_timer_init(layer, &g->deferred.timer, gms_on_name_timer);
  neap_timer_init_background(layer, &g->deferred.retry_timer, gms_on_retry_timer);
  return 0;
}

static void dispatch(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  switch (hdr->type) {
  case NEAP_GMS_JOIN_REQ:
  case NEAP_GMS_JOIN_STATE:
    gms_on_join_req(g, m, hdr);
    break;
  case NEAP_GMS_JOIN_RSP:
    gms_on_join_rsp(g, m);
    break;
  case NEAP_GMS_LEAVE_REQ:
    gms_on_leave_req(g, m, hdr);
    break;
  case NEAP_GMS_LEAVE_RSP:
    gms_on_leave_rsp(g, m);
    break;
  case NEAP_GMS_VIEW:
    gms_on_view(g, m);
    break;
  case NEAP_GMS_VIEW_ACK:
    gms_on_view_ack(g, m);
    break;
  case NEAP_GMS_GET_VIEW:
    gms_on_get_view(g, m);
    break;
  case NEAP_GMS_MERGE_REQ:
  case NEAP_GMS_MERGE_RSP:
  case NEAP_GMS_INSTALL_MERGE:
  case NEAP_GMS_CANCEL_MERGE:
  case NEAP_GMS_GET_DIGEST:
  case NEAP_GMS_DIGEST_RSP:
    gms_on_merge_message(g, m, hdr);
    break;
  default:
    g->metrics.malformed++;
  }
}

/* True if `m` is a multicast whose sender is not in the view, or if there is no view yet. Lower
 * layers may have passed it up just before the view that removed the sender was installed. */
static bool is_non_member_multicast(const struct gms *g, const struct neap_msg *m)
{
  return m && !m->to && !(gms_view(g) && neap_in_view(gms_view(g), m->from));
}

static void gms_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct gms *g = (struct gms *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0) && !neap_batch_has(batch, layer, 1) &&
      !is_non_member_multicast(g, batch->first)) { /* Fast path: nothing to handle or drop. */
    gms_deliver_messages(g, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_gms_hdr *hdr = neap_gms_hdr_get(m, layer);
    const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, layer);
    if (!hdr && !ext && is_non_member_multicast(g, m)) {
      g->metrics.dropped_sender_left++;
      neap_msg_free(m);
      continue;
    }
    if (!hdr && !ext) {
      neap_batch_push(&out, m);
      continue;
    }
    /* The membership message `m` may install a view. Pass up the messages that preceded `m` first,
     * so that the application receives them in the old view. */
    gms_deliver_messages(g, &out);
    if (m->marks & NEAP_REPLAYED)
      /* A state transfer can deliver old multicasts again. Membership messages among them are
       * outdated, so they are only counted. */
      g->metrics.replayed++;
    else if (hdr)
      dispatch(g, m, hdr);
    else if (ext->type == NEAP_GMS_EXCLUDED)
      gms_on_excluded(g, m, ext);
    else if (ext->type == NEAP_GMS_LINEAGE || ext->type == NEAP_GMS_LINEAGE_REQ)
      gms_on_lineage(g, m, ext);
    else if (ext->type == NEAP_GMS_LEAVERS)
      gms_on_leavers(g, m, ext);
    else if (ext->type == NEAP_GMS_DETAILS)
      gms_on_details(g, m, ext);
    else if (ext->type == NEAP_GMS_DETAILS_REQ)
      gms_on_details_req(g, m, ext);
    neap_msg_free(m);
  }
  gms_deliver_messages(g, &out);
}

static enum neap_verdict on_event_down(struct gms *g, struct neap_event *event)
{
  switch (event->kind) {
  case NEAP_EVENT_CONNECT:
    gms_connect(g);
    return NEAP_PASS;
  case NEAP_EVENT_DISCONNECT:
    gms_leave(g);
    return NEAP_PASS;
  case NEAP_EVENT_FETCH_VIEW:
    gms_request_view(g, event->fetch_view.peer);
    return NEAP_PASS;
  case NEAP_EVENT_SET_POLICY:
    gms_set_policy(g, event->set_policy.enabled);
    return NEAP_STOP;
  case NEAP_EVENT_RSVP_DONE:
    gms_on_rsvp_done(g, &event->rsvp_done);
    return NEAP_STOP;
  case NEAP_EVENT_VIEW_ORDERED:
    gms_on_view_ordered(g, &event->view_ordered);
    return NEAP_STOP;
  case NEAP_EVENT_FLUSH_REQUEST:
    if (g->state == GMS_MEMBER && gms_is_acting_coordinator(g)) gms_renew_view(g);
    return NEAP_STOP;
  case NEAP_EVENT_SUSPECT:
    suspect(g, event->suspect.peer, event->suspect.reason);
    return NEAP_STOP;
  case NEAP_EVENT_UNSUSPECT:
    unsuspect(g, event->unsuspect.peer, event->unsuspect.reason);
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static enum neap_verdict gms_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct gms *g = (struct gms *)layer;
  if (event->kind == NEAP_EVENT_GET_DIGEST && event->answered) {
    gms_on_digest(g, event->unhandled ? NULL : event->get_digest.digest);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_PREPARE_MERGE && event->answered) {
    gms_on_merge_prepared(g, &event->prepare_merge);
    return NEAP_STOP;
  }
  if (!up) return on_event_down(g, event);
  if (event->kind == NEAP_EVENT_GET_MAX_MEMBERS && event->query) {
    event->get_max_members.count = g->params.max_members;
    return NEAP_ANSWER;
  }
  if (event->kind == NEAP_EVENT_SEND_FILLER) {
    gms_send_filler(g, event->send_filler.bytes);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_PURGED && event->purged.requester) {
    gms_send_own_digest(g, event->purged.requester, event->purged.seqno);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_SKIPPED) gms_on_skipped(g, event->skipped.peer);
  if (gms_defer_event(g, event)) return NEAP_STOP;
  switch (event->kind) {
  case NEAP_EVENT_MEMBERS_FOUND:
    gms_on_members_found(g, &event->members_found);
    return NEAP_STOP;
  case NEAP_EVENT_MERGE:
    gms_lead_merge(g, event->merge.members);
    return NEAP_STOP;
  case NEAP_EVENT_SUSPECT:
    suspect(g, event->suspect.peer, event->suspect.reason);
    return NEAP_PASS;
  case NEAP_EVENT_UNSUSPECT:
    unsuspect(g, event->unsuspect.peer, event->unsuspect.reason);
    return NEAP_PASS;
  case NEAP_EVENT_SILENT_LINKS:
    gms_on_silent_links(g, &event->silent_links);
    return NEAP_PASS;
  case NEAP_EVENT_PEER_RESOLVED:
    gms_on_peer_resolved(g, &event->peer_resolved);
    return NEAP_PASS;
  case NEAP_EVENT_CONNECTION_RESET:
    gms_on_connection_reset(g, event->connection_reset.peer);
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static void gms_close(struct neap_layer *layer)
{
  struct gms *g = (struct gms *)layer;
  gms_stop(g);
  gms_close_coordinator(g);
  gms_free_merge(g);
  neap_queue_clear(&g->deferred.queue);
  neap_view_unref(g->deferred.view);
  g->deferred.view = NULL;
  neap_peer_unref(g->join.target);
  neap_peer_unref(g->join.asked);
  neap_peer_unref(g->leave.target);
  g->join.target = g->join.asked = g->leave.target = NULL;
  g->state = GMS_LEFT;
}

static void gms_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct gms *g = (struct gms *)layer;
  struct gms_peer *p = state;
  neap_member_list_unref(p->silent_links);
  if (!p->joining) return;
  neap_link_remove(&p->join_link);
  g->metrics.pending_joins--;
}

/* ---- Invariants ---- */

static void check_member(const struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  const struct gms_peer *p;
  uint64_t joiners = 0;
  NEAP_ASSERT(view && neap_in_view(view, gms_self(g)) && view->number <= g->max_view_number);
  NEAP_ASSERT(view->count == g->metrics.members);
  NEAP_ASSERT(!g->lineage || all_can(view, TRACK_LINEAGE));
  NEAP_ASSERT(g->is_coordinator == (view->members[0] == gms_self(g)));
  neap_each_peer (&g->layer, p) {
    if (!p->peer) continue;
    joiners += p->joining;
    NEAP_ASSERT(!p->joining || !neap_in_view(view, p->peer));
    NEAP_ASSERT(p->acked <= view->number || !neap_in_view(view, p->peer));
    NEAP_ASSERT(!p->suspected || !p->peer->self);
  }
  NEAP_ASSERT(joiners == g->metrics.pending_joins);
  NEAP_ASSERT(
    !g->coordinator.awaiting_acks || (g->coordinator.ack_timer.armed && view->number > 0));
  NEAP_ASSERT(g->state != GMS_LEAVING || g->leave.timer.armed);
}

static void gms_check(const struct neap_layer *layer)
{
  const struct gms *g = (const struct gms *)layer;
  uint64_t holds = 0, first = UINT64_MAX;
  for (unsigned i = 0; i < GMS_MAX_HOLDS; i++) {
    if (!g->coordinator.holds[i].id) continue;
    holds++;
    NEAP_ASSERT(g->coordinator.holds[i].id <= g->coordinator.last_hold_id);
    if (g->coordinator.holds[i].deadline < first) first = g->coordinator.holds[i].deadline;
  }
  NEAP_ASSERT(holds == g->metrics.active_holds);
  NEAP_ASSERT(!g->merge.role == !g->merge.timer.armed && !g->merge.role == !g->merge.count);
  if (g->merge.role) {
    NEAP_ASSERT(g->state == GMS_MEMBER && g->merge.candidates[0].view == gms_view(g));
    NEAP_ASSERT(!g->merge.responded || g->merge.hold_id);
  }
  NEAP_ASSERT(!g->deferred.view == !g->deferred.timer.armed);
  NEAP_ASSERT((g->policy.proposal && !g->policy.decided) == g->policy.timer.armed);
  NEAP_ASSERT(!g->deferred.queue.first || g->deferred.view || !g->has_delivered_view);
  NEAP_ASSERT(g->layer.bypass_disabled == (g->deferred.view || !g->has_delivered_view));
  NEAP_ASSERT(!g->deferred.later_views == (!g->deferred.view || g->deferred.view == gms_view(g)));
  if (g->state == GMS_MEMBER || g->state == GMS_LEAVING) {
    check_member(g);
    /* While multicasts are retained for a joiner, the timer for hold_timeout must be running. */
    NEAP_ASSERT(first == UINT64_MAX || g->coordinator.hold_timer.armed);
  } else if (g->state != GMS_LEFT) {
    NEAP_ASSERT(!gms_view(g) && !holds && !g->has_delivered_view);
    NEAP_ASSERT(g->join.timer.armed == (g->state == GMS_BACKOFF || g->state == GMS_JOINING));
  }
}

const struct neap_class neap_gms = {
  .name = "gms",
  .doc =
    "Group membership: handles joins, leaves and crashes, and distributes the resulting views.",
  .requires = "mcast_reliable ucast_reliable discovery suspicion digest",
  .requires_above = "rsvp(view_ack=rsvp)",
  .provides = "view",
  .size = sizeof(struct gms),
  .peer_size = sizeof(struct gms_peer),
  .peer_gone = gms_peer_gone,
  .headers = neap_gms_headers,
  .attrs = gms_attrs,
  .constraints = gms_constraints,
  .ops = gms_ops,
  .readonly = "decisions status jgroups history",
  .open = gms_open,
  .up = gms_up,
  /* Only incoming unicasts may skip this layer; multicasts from non-members must be dropped. */
  .bypass = NEAP_BYPASS_UP_UCAST,
  .event = gms_event,
  .close = gms_close,
  .check = gms_check,
};
