/* gms: who is in the group.
 *
 * Members agree on a series of views: each a number and a list, the first of the list
 * (the coordinator) makes the next one.  A view travels as a reliable multicast of the
 * coordinator, goes down the stack and then up, and is acknowledged.
 *
 *   joiner          coordinator              member
 *     | JOIN_REQ ---->|                        |
 *     |               | digest, hold           |
 *     |               | VIEW ----------------->|
 *     |<-- JOIN_RSP --|                        |      view and digest
 *     | VIEW_ACK ---->|<------------ VIEW_ACK -|      all have it: the hold ends
 *
 * Suspects leave by the next view.  When the first members of a view are suspected or
 * leave, the next one acts: takeover goes by rank.  View numbers only grow, so of two
 * views the larger wins; there is no agreement beyond that, and members can be in
 * different views for a moment.  The parts that deviate from the JGroups rules say so:
 * joins hold until acknowledged (coord.c), conflicting coordinators are told (view.c),
 * the excluded come again (view.c), a lone coordinator goes where others are (join.c).
 *
 * Invariant: the view lists this member; the one that rose last is that view, unless it
 * waits for names; whoever waits for somebody has a timer. */

#include <stdarg.h>
#include <stdio.h>

#include "base/text.h"
#include "layers/gms/gms.h"

static const struct neap_header gms_headers[] = {
  NEAP_HEADER_DEF("gms", NEAP_P_GMS, NEAP_GMS_CLASS, neap_gms_hdr, "membership"),
  NEAP_HEADER_DEF("gms", NEAP_EXT_GMS, NEAP_EXT_GMS, neap_gms_ext_hdr,
    "epochs of a digest, numbered acks, a word to the excluded"),
  {0},
};

#define AT(member) offsetof(struct gms, member)
static const struct neap_attr gms_attrs[] = {
  {NEAP_PARAM, "join_timeout", AT(join_timeout), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(600),
    .live = NEAP_NOW,
    .doc = "Duration of discovery, and time to wait for the coordinator's join response. A "
           "change does not affect a running timer."},
  {NEAP_PARAM, "max_join_attempts", AT(max_join_attempts), "attempts", 10, 0, 1000000,
    .live = NEAP_NOW,
    .doc = "Failed join attempts after which this member forms a group of its own; 0 means no "
           "limit. Attempts do not count while members respond but their coordinator does not, "
           "since they will replace it."},
  {NEAP_PARAM, "all_clients_retry_timeout", AT(retry_timeout), "ns", NEAP_MS(100), NEAP_MS(1),
    NEAP_S(600), .live = NEAP_NOW,
    .doc = "Delay before repeating discovery when none of the responders can accept a join "
           "request."},
  {NEAP_PARAM, "leave_timeout", AT(leave_timeout), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(600),
    .live = NEAP_NOW,
    .doc = "Time to wait for the response to a leave request before leaving anyway. Also limits "
           "the preceding wait for all members to receive this member's messages."},
  {NEAP_PARAM, "view_ack_collection_timeout", AT(ack_timeout), "ns", NEAP_S(2), NEAP_MS(1),
    NEAP_S(600), .live = NEAP_NOW,
    .doc = "Time the coordinator waits for view acks before it allows the next view change. Also "
           "the time a member waits for a new view after suspecting the coordinator, before it "
           "turns to the next member."},
  {NEAP_PARAM, "view_ack", AT(view_ack), "", GMS_ACK_MESSAGE, .type = NEAP_CHOICE, .live = NEAP_NOW,
    .choices = "message rsvp",
    .doc = "How the coordinator confirms a view. message: it waits for view acks. rsvp: if the "
           "members support it, it also follows the view with a synchronous send, which exposes "
           "a lost view message. A change applies to the next view."},
  {NEAP_PARAM, "hold_timeout", AT(hold_timeout), "ns", NEAP_S(60), NEAP_MS(100), NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time that messages are retained for a joiner while view acks are missing. "
           "The joiner is then excluded and rejoins. Set it higher than the failure detection "
           "time."},
  {NEAP_PARAM, "policy_timeout", AT(policy_timeout), "ns", NEAP_MS(500), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Time a view change waits for the application's membership policy callback. On "
           "timeout, the existing member order is kept."},
  {NEAP_PARAM, "name_timeout", AT(name_timeout), "ns", NEAP_MS(200), 0, NEAP_S(60),
    .live = NEAP_NOW,
    .doc = "Time that delivery of a view waits for the names and physical addresses of its new "
           "members. 0 delivers it immediately."},
  {NEAP_PARAM, "max_rediscovery_interval", AT(max_rediscovery_interval), "ns", NEAP_S(10),
    NEAP_MS(10), NEAP_S(3600), .live = NEAP_NOW,
    .doc = "Maximum interval at which a member that is alone in its view repeats discovery. The "
           "interval starts at join_timeout and doubles."},
  {NEAP_PARAM, "max_members", AT(members_max), "members", NEAP_MEMBERS_MAX, 1, NEAP_MEMBERS_MAX,
    .live = NEAP_NOW,
    .doc = "Maximum group size. The coordinator rejects join requests beyond it."},
  {NEAP_PARAM, "use_delta_views", AT(delta_views), "", 1, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "Send only membership changes instead of full views. A coordinator's first view is "
           "always sent in full."},
  {NEAP_PARAM, "num_prev_mbrs", AT(former_max), "members", 50, 0, GMS_FORMERS, .live = NEAP_NOW,
    .doc = "Number of former members to remember, so that they can be notified of their "
           "exclusion if they keep sending. 0 disables these notices."},
  {NEAP_PARAM, "num_prev_views", AT(history_max), "views", 10, 0, GMS_VIEWS, .live = NEAP_NOW,
    .doc = "Number of recent views shown by the `history` operation; 0 shows none."},
  {NEAP_GAUGE, "view", AT(view_text), "", .type = NEAP_TEXT,
    .doc = "Id of the current view: its creator and number."},
  {NEAP_GAUGE, "coordinator", AT(coordinator_text), "", .type = NEAP_TEXT,
    .doc = "Name of the coordinator, which is the first member of the view."},
  {NEAP_GAUGE, "is_coordinator", AT(is_coordinator), "", .type = NEAP_BOOL,
    .doc = "True if this member is the coordinator."},
  {NEAP_GAUGE, "members", AT(members), "members", .doc = "Members in the current view."},
  {NEAP_GAUGE, "pending_joins", AT(pending_joins), "members",
    .doc = "Join requests waiting for a view change."},
  {NEAP_GAUGE, "holds", AT(holds_out), "digests",
    .doc = "Join digests for which messages are retained until all members have installed the "
           "view."},
  {NEAP_GAUGE, "installing", AT(collecting), "", .type = NEAP_BOOL,
    .doc = "True while this coordinator is waiting for the members to ack its latest view."},
  {NEAP_GAUGE, "install_time", AT(install_time), "ns",
    .doc = "Time from sending a view to receiving its last ack, for the latest view that was "
           "acked in time."},
  {NEAP_COUNTER, "views_acked", AT(views_acked), "views",
    .doc = "Views sent by this member that all members acked in time."},
  {NEAP_COUNTER, "views", AT(views), "views", .doc = "Views installed at this member."},
  {NEAP_COUNTER, "joins", AT(joins), "members",
    .doc = "Members admitted while this member was coordinator."},
  {NEAP_COUNTER, "leaves", AT(leaves), "members",
    .doc = "Leave requests granted while this member was coordinator."},
  {NEAP_COUNTER, "exclusions", AT(exclusions), "members",
    .doc = "Members removed from the view by this member without having asked to leave."},
  {NEAP_COUNTER, "takeovers", AT(takeovers), "times",
    .doc = "Times this member took over from the previous coordinator."},
  {NEAP_COUNTER, "policy_successes", AT(policy_successes), "views",
    .doc = "Views whose member order was chosen by the membership policy."},
  {NEAP_COUNTER, "policy_failures", AT(policy_failures), "views",
    .doc = "Views for which the membership policy failed or timed out."},
  {NEAP_COUNTER, "decisions_logged", AT(decisions_logged), "decisions",
    .doc = "Membership decisions recorded in the log that the `decisions` operation shows."},
  {NEAP_COUNTER, "join_requests", AT(join_requests), "messages",
    .doc = "Join requests received as coordinator."},
  {NEAP_COUNTER, "join_retries", AT(join_retries), "attempts",
    .doc = "Join attempts made after the first."},
  {NEAP_COUNTER, "rediscoveries", AT(rediscoveries), "rounds",
    .doc = "Discovery rounds started because this member was alone in its view."},
  {NEAP_COUNTER, "views_sent", AT(views_sent), "messages",
    .doc = "Views multicast by this member."},
  {NEAP_COUNTER, "delta_views_sent", AT(delta_views_sent), "messages",
    .doc = "Views multicast as a delta against the previous view."},
  {NEAP_COUNTER, "acks_received", AT(acks_received), "messages", .doc = "View acks received."},
  {NEAP_COUNTER, "acks_missing", AT(acks_missing), "members",
    .doc = "View acks that were still missing when the coordinator stopped waiting."},
  {NEAP_COUNTER, "stale", AT(stale), "views",
    .doc = "Received views that were outdated by the current view."},
  {NEAP_COUNTER, "dropped_non_member", AT(dropped_non_member), "messages",
    .doc = "Views, responses and exclusion notices ignored because they originated outside the "
           "current view."},
  {NEAP_COUNTER, "delta_view_misses", AT(delta_view_misses), "views",
    .doc = "Delta views based on a view that this member does not have; the full view was "
           "requested instead."},
  {NEAP_COUNTER, "conflicts", AT(conflicts), "views",
    .doc = "Received views that revealed a competing coordinator."},
  {NEAP_COUNTER, "hold_timeouts", AT(hold_timeouts), "members",
    .doc = "Joiners excluded because view acks were still missing after hold_timeout."},
  {NEAP_COUNTER, "exclusion_notices_sent", AT(exclusion_notices_sent), "messages",
    .doc = "Notices sent to former members to inform them of their exclusion."},
  {NEAP_COUNTER, "name_timeouts", AT(name_timeouts), "members",
    .doc = "New members reported by address because their name was not resolved within "
           "name_timeout."},
  {NEAP_COUNTER, "dropped_sender_left", AT(dropped_sender_left), "messages",
    .doc = "Multicasts dropped because their sender left the view before they could be "
           "delivered."},
  {NEAP_COUNTER, "dropped_early", AT(dropped_early), "messages",
    .doc = "Unreliable messages dropped because the queue was full (1024 messages) while a view "
           "was waiting for member names."},
  {NEAP_COUNTER, "replayed", AT(replayed), "messages",
    .doc = "Membership messages ignored because they were replayed for a state transfer."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Invalid membership messages dropped."},
  {NEAP_END},
};

/* ---- what all parts use ---- */

struct gms_peer *gms_peer_of(struct gms *g, struct neap_peer *peer)
{
  struct gms_peer *p = neap_peer_state(&g->layer, peer);
  if (!p->peer) {
    p->peer = peer;
    neap_link_init(&p->asks);
  }
  return p;
}

bool gms_peer_going(const struct gms *g, const struct neap_peer *peer)
{
  return gms_going(neap_peer_state_find(&g->layer, peer));
}

struct neap_peer *gms_acting(const struct gms *g)
{
  for (uint32_t i = 0; i < gms_view(g)->count; i++)
    if (!gms_peer_going(g, gms_view(g)->members[i])) return gms_view(g)->members[i];
  return NULL;
}

struct neap_msg *gms_message(
  struct gms *g, struct neap_peer *to, unsigned flags, int type, const struct neap_addr *member)
{
  struct neap_msg *m = neap_msg_new_internal(&g->layer, to, flags);
  *neap_gms_hdr_put(m, &g->layer) = (struct neap_gms_hdr){
    .type = (int8_t)type, .member = member ? *member : (struct neap_addr){.kind = NEAP_ADDR_NONE}};
  return m;
}

void gms_send(struct gms *g, struct neap_msg *m)
{
  neap_pass_down_msg(&g->layer, m);
}

void gms_stop(struct gms *g)
{
  struct neap_timer *timers[] = {
    &g->step, &g->lone, &g->kick, &g->ack, &g->limit, &g->leave, &g->watch, &g->names};
  for (size_t i = 0; i < sizeof timers / sizeof *timers; i++) neap_timer_stop(timers[i]);
  g->lone_search = g->gathering = g->collecting = false;
  g->sync = 0;
  gms_policy_drop(g);
}

void gms_decide(struct gms *g, struct neap_peer *peer, const char *action, const char *reason)
{
  struct neap_event event = NEAP_EVENT(decision, .peer = neap_peer_ref(peer));
  struct gms_decision *decision = &g->decisions[g->decisions_logged++ % GMS_DECISIONS];
  char name[NEAP_ADDR_TEXT];
  snprintf(decision->member, sizeof decision->member, "%s", neap_peer_text(peer, name));
  snprintf(decision->reason, sizeof decision->reason, "%s", reason);
  decision->action = action;
  snprintf(event.decision.text, sizeof event.decision.text, "%s: %s", action, reason);
  neap_event_up(&g->layer, &event);
}

/* ---- suspicion ---- */

void gms_suspect(struct gms *g, struct neap_peer *peer, const char *why)
{
  if (!gms_view(g) || peer->self || !neap_in_view(gms_view(g), peer)) return;
  struct gms_peer *p = gms_peer_of(g, peer);
  if (!p->suspected) gms_decide(g, peer, "suspected", why);
  p->suspected = true;
  gms_acks_check(g);
  gms_kick(g);
  gms_watch_update(g);
  gms_leave_ask(g);
}

static void unsuspect(struct gms *g, struct neap_peer *peer, const char *why)
{
  struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  if (!gms_view(g)) return;
  if (p && neap_in_view(gms_view(g), peer)) {
    if (p->suspected) gms_decide(g, peer, "unsuspected", why);
    p->suspected = false;
    gms_watch_update(g);
  } else {
    gms_unsuspected_stranger(g, peer);
  }
}

/* ops: what can be asked of gms by hand: a suspicion, a view, what it was and what was decided. */

static int op_suspect(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct gms *g = (struct gms *)layer;
  for (uint32_t i = 0; gms_view(g) && i < gms_view(g)->count; i++) {
    struct neap_peer *peer = gms_view(g)->members[i];
    char name[NEAP_ADDR_TEXT];
    if (strcmp(neap_peer_text(peer, name), argument) != 0) continue;
    if (peer->self) break;
    gms_suspect(g, peer, "requested by gms:suspect");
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
  struct neap_writer w = {bytes + 2, bytes + sizeof bytes, false};
  struct neap_addr addr, first = {0};
  uint16_t count = 0;
  for (const char *at = argument + strspn(argument, " "); *at; at += strspn(at, " ")) {
    char word[NEAP_ADDR_TEXT];
    size_t len = strcspn(at, " ");
    snprintf(word, sizeof word, "%.*s", (int)len, at);
    at += len;
    if (!neap_addr_parse(word, &addr)) {
      snprintf(result->error, sizeof result->error,
        "inject_view: '%s' is not a valid member address", word);
      return NEAP_ADDRESS;
    }
    if (!count++) first = addr;
    neap_write_addr(&w, &addr);
  }
  struct neap_writer head = {bytes, bytes + 2, false};
  neap_write_u16(&head, count);
  struct neap_slice list = {bytes, (uint32_t)(w.at - bytes)};
  struct neap_view *view =
    g->state == GMS_MEMBER && !w.full ? gms_view_of(g, &first, g->seen + 1, list) : NULL;
  if (!view || !neap_in_view(view, gms_self(g))) {
    neap_view_unref(view);
    snprintf(result->error, sizeof result->error,
      "inject_view: this member must have joined, and the view must be valid and include it");
    return NEAP_REFUSED;
  }
  gms_install(g, view, NULL);
  return 0;
}

static int op_history(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct gms *g = (const struct gms *)layer;
  (void)argument;
  neap_result_list(result, NULL);
  for (uint64_t i = g->views > g->history_max ? g->views - g->history_max : 0; i < g->views; i++) {
    const struct gms_past_view *view = &g->history[i % GMS_VIEWS];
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
  (void)argument;
  neap_result_list(result, NULL);
  for (uint64_t i = g->decisions_logged > GMS_DECISIONS ? g->decisions_logged - GMS_DECISIONS : 0;
       i < g->decisions_logged; i++) {
    const struct gms_decision *decision = &g->decisions[i % GMS_DECISIONS];
    neap_result_record(result, NULL);
    neap_result_string(result, "member", decision->member);
    neap_result_string(result, "action", decision->action);
    neap_result_string(result, "reason", decision->reason);
    neap_result_end(result);
  }
  return 0;
}

/* Returns the nanoseconds until a timer fires, or 0 if it is stopped or overdue. */
static uint64_t time_until(const struct gms *g, const struct neap_timer *timer)
{
  uint64_t now = neap_now(&g->layer);
  return timer->armed && timer->at > now ? timer->at - now : 0;
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  static const char *const states[] = {
    [GMS_IDLE] = "idle",
    [GMS_SEARCH] = "discovering",
    [GMS_PAUSE] = "backoff",
    [GMS_ASKED] = "joining",
    [GMS_MEMBER] = "member",
    [GMS_LEAVING] = "leaving",
    [GMS_GONE] = "left",
  };
  const struct gms *g = (const struct gms *)layer;
  bool will_retry = g->state == GMS_PAUSE || g->state == GMS_ASKED;
  (void)argument;
  neap_result_record(result, NULL);
  neap_result_string(result, "state", states[g->state]);
  if (g->state == GMS_ASKED) neap_result_peer(result, "coordinator", g->asked);
  if (will_retry || g->state == GMS_SEARCH) neap_result_uint(result, "attempt", g->attempts);
  if (will_retry) neap_result_duration(result, "retry_in", time_until(g, &g->step));
  if (g->state != GMS_MEMBER) return 0;

  neap_result_string(result, "view", g->view_text);
  neap_result_uint(result, "size", gms_view(g)->count);
  neap_result_bool(result, "awaiting_names", g->naming);
  neap_result_bool(result, "awaiting_digest", g->gathering);
  neap_result_bool(result, "awaiting_view_acks", g->collecting);
  neap_result_bool(result, "discovering", g->lone_search);
  if (g->lone.armed) neap_result_duration(result, "retry_in", time_until(g, &g->lone));
  return 0;
}

const struct neap_op gms_ops[] = {
  {"suspect", "Suspects the named member, as if failure detection had reported it.", op_suspect},
  {"inject_view",
    "Installs a view at this member only, for tests. Takes space-separated member addresses.",
    op_inject_view},
  {"decisions",
    "Lists recent membership decisions, oldest first: member, action (such as admitted, suspected "
    "or excluded) and reason.",
    op_decisions},
  {"status",
    "Returns the membership state (idle, discovering, backoff, joining, member, leaving or left), "
    "with the progress of the current join or view change.",
    op_status},
  {"history",
    "Lists recent views, oldest first: view (its id), size and names (of the first members).",
    op_history},
  {0},
};

/* ---- life ---- */

static int gms_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct gms *g = (struct gms *)layer;
  (void)trail;
  neap_link_init(&g->joiners);
  gms_attend(g);
  g->view_text = g->view_buffer;
  g->coordinator_text = g->coordinator_buffer;
  neap_timer_init(layer, &g->step, gms_join_step);
  neap_timer_init_background(layer, &g->lone, gms_lone_step);
  neap_timer_init(layer, &g->kick, gms_change);
  neap_timer_init(layer, &g->ack, gms_acks_timeout);
  neap_timer_init_background(layer, &g->limit, gms_holds_limit);
  neap_timer_init(layer, &g->leave, gms_leave_step);
  neap_timer_init_background(layer, &g->watch, gms_watch_step);
  neap_timer_init(layer, &g->names, gms_names_step);
  neap_timer_init(layer, &g->policy_limit, gms_policy_step);
  return 0;
}

static void take(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *head)
{
  switch (head->type) {
  case NEAP_GMS_JOIN_REQ:
  case NEAP_GMS_JOIN_STATE:
    gms_join_req(g, m, head);
    break;
  case NEAP_GMS_JOIN_RSP:
    gms_join_rsp(g, m);
    break;
  case NEAP_GMS_LEAVE_REQ:
    gms_leave_req(g, m, head);
    break;
  case NEAP_GMS_LEAVE_RSP:
    gms_leave_rsp(g, m);
    break;
  case NEAP_GMS_VIEW:
    gms_view_msg(g, m);
    break;
  case NEAP_GMS_VIEW_ACK:
    gms_view_ack(g, m);
    break;
  case NEAP_GMS_GET_VIEW:
    gms_get_view(g, m);
    break;
  default: /* Merging, and what nobody knows. */
    g->malformed++;
  }
}

/* A multicast of somebody who left with the view that has just been installed, or of anybody while
 * there is no view: before the first, and after the last. */
static bool outside(const struct gms *g, const struct neap_msg *m)
{
  return m && !m->to && !(gms_view(g) && neap_in_view(gms_view(g), m->from));
}

static void gms_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct gms *g = (struct gms *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0) && !neap_batch_has(batch, layer, 1) &&
      !outside(g, batch->first)) { /* Nothing of ours: it passes whole. */
    gms_rise(g, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_gms_hdr *head = neap_gms_hdr_get(m, layer);
    const struct neap_gms_ext_hdr *own = neap_gms_ext_hdr_get(m, layer);
    if (!head && !own && outside(g, m)) {
      g->dropped_sender_left++;
      neap_msg_free(m);
      continue;
    }
    if (!head && !own) {
      neap_batch_push(&out, m);
      continue;
    }
    gms_rise(g, &out); /* A view goes up behind what came before it. */
    if (m->marks & NEAP_REPLAYED)
      g->replayed++; /* For a state: that is the application's business. */
    else if (head)
      take(g, m, head);
    else if (own->type == NEAP_GMS_EXCLUDED)
      gms_excluded(g, m, own);
    neap_msg_free(m);
  }
  gms_rise(g, &out);
}

/* The application has an order of its own, or none any more: then nobody answers. */
static void policy(struct gms *g, bool on)
{
  g->policy = on;
  if (on || !g->proposed) return;
  gms_policy_drop(g);
  gms_kick(g);
}

static enum neap_verdict gms_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct gms *g = (struct gms *)layer;
  if (event->kind == NEAP_EVENT_GET_DIGEST && event->answered) {
    gms_digest(g, event->unhandled ? NULL : event->get_digest.digest);
    return NEAP_STOP;
  }
  if (!up) {
    if (event->kind == NEAP_EVENT_CONNECT) gms_connect(g);
    if (event->kind == NEAP_EVENT_DISCONNECT) gms_leave(g);
    if (event->kind == NEAP_EVENT_FETCH_VIEW) gms_ask_view(g, event->fetch_view.peer);
    if (event->kind == NEAP_EVENT_SET_POLICY) policy(g, event->set_policy.enabled);
    if (event->kind == NEAP_EVENT_SYNCED) gms_synced(g, &event->synced);
    if (event->kind == NEAP_EVENT_VIEW_ORDERED) gms_policy_ordered(g, &event->view_ordered);
    bool ours = event->kind == NEAP_EVENT_SYNCED || event->kind == NEAP_EVENT_VIEW_ORDERED ||
                event->kind == NEAP_EVENT_SET_POLICY;
    return ours ? NEAP_STOP : NEAP_PASS;
  }
  if (gms_keep_word(g, event)) return NEAP_STOP;
  switch (event->kind) {
  case NEAP_EVENT_MEMBERS_FOUND:
    gms_found(g, event->members_found.members);
    return NEAP_STOP;
  case NEAP_EVENT_SUSPECT:
    gms_suspect(g, event->suspect.peer, event->suspect.reason);
    return NEAP_PASS;
  case NEAP_EVENT_UNSUSPECT:
    unsuspect(g, event->unsuspect.peer, event->unsuspect.reason);
    return NEAP_PASS;
  case NEAP_EVENT_PEER_RESOLVED:
    gms_named(g, event->peer_resolved.peer);
    return NEAP_PASS;
  case NEAP_EVENT_CONNECTION_RESET:
    gms_say_again(g, event->connection_reset.peer);
    return NEAP_PASS;
  case NEAP_EVENT_CONNECTION_OPENED:
    gms_names_begun(g, event->connection_opened.peer);
    return NEAP_PASS;
  case NEAP_EVENT_REPLAY_BEGIN:
  case NEAP_EVENT_REPLAY_CAUGHT_UP:
  case NEAP_EVENT_REPLAY_END:
    gms_names_flush(g); /* What waits is of before. */
    return NEAP_PASS;
  default:
    return NEAP_PASS;
  }
}

static void gms_close(struct neap_layer *layer)
{
  struct gms *g = (struct gms *)layer;
  gms_stop(g);
  gms_holds_drop(g);
  neap_batch_free(&g->early);
  gms_words_drop(g);
  neap_view_unref(g->naming);
  g->naming = NULL;
  neap_peer_unref(g->asked);
  neap_peer_unref(g->heir);
  g->asked = g->heir = NULL;
  g->state = GMS_GONE;
}

static void gms_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct gms *g = (struct gms *)layer;
  struct gms_peer *p = state;
  (void)peer;
  if (!p->joining) return;
  neap_link_remove(&p->asks);
  g->pending_joins--;
}

/* ---- check ---- */

static void check_member(const struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  const struct gms_peer *p;
  uint64_t joiners = 0;
  NEAP_ASSERT(view && neap_in_view(view, gms_self(g)) && view->number <= g->seen);
  NEAP_ASSERT(view->count == g->members);
  NEAP_ASSERT(g->is_coordinator == (view->members[0] == gms_self(g)));
  neap_each_peer (&g->layer, p) {
    if (!p->peer) continue;
    joiners += p->joining;
    NEAP_ASSERT(!p->joining || !neap_in_view(view, p->peer));
    NEAP_ASSERT(p->acked <= view->number || !neap_in_view(view, p->peer));
    NEAP_ASSERT(!p->suspected || !p->peer->self);
  }
  NEAP_ASSERT(joiners == g->pending_joins);
  NEAP_ASSERT(!g->collecting || (g->ack.armed && view->number > 0));
  NEAP_ASSERT(g->state != GMS_LEAVING || g->leave.armed);
}

static void gms_check(const struct neap_layer *layer)
{
  const struct gms *g = (const struct gms *)layer;
  uint64_t holds = 0, first = UINT64_MAX;
  for (unsigned i = 0; i < GMS_HOLDS; i++) {
    if (!g->holds[i].ticket) continue;
    holds++;
    NEAP_ASSERT(g->holds[i].ticket <= g->ticket);
    if (g->holds[i].until < first) first = g->holds[i].until;
  }
  NEAP_ASSERT(holds == g->holds_out);
  NEAP_ASSERT(!g->naming == !g->names.armed);
  NEAP_ASSERT((g->proposed && !g->placed) == g->policy_limit.armed);
  NEAP_ASSERT(!g->early.count || g->naming || !g->risen);
  NEAP_ASSERT(g->layer.bypass_disabled == (g->naming || !g->risen));
  NEAP_ASSERT(!g->naming || g->naming == gms_view(g));
  if (g->state == GMS_MEMBER || g->state == GMS_LEAVING) {
    check_member(g);
    NEAP_ASSERT(first == UINT64_MAX || g->limit.armed); /* Holds never last for ever. */
  } else if (g->state != GMS_GONE) {
    NEAP_ASSERT(!gms_view(g) && !holds && !g->risen);
    NEAP_ASSERT(g->step.armed == (g->state == GMS_PAUSE || g->state == GMS_ASKED));
  }
}

const struct neap_class neap_gms = {
  .name = "gms",
  .doc = "Members join, leave and crash; everybody who stays sees the same views.",
  .requires = "mcast_reliable ucast_reliable discovery suspicion digest",
  .requires_above = "rsvp(view_ack=rsvp)",
  .provides = "view",
  .size = sizeof(struct gms),
  .peer_size = sizeof(struct gms_peer),
  .peer_gone = gms_peer_gone,
  .headers = gms_headers,
  .attrs = gms_attrs,
  .ops = gms_ops,
  .readonly = "decisions status history",
  .open = gms_open,
  .up = gms_up,
  .bypass = NEAP_BYPASS_UP_UCAST, /* Multicasts may be of somebody outside. */
  .event = gms_event,
  .close = gms_close,
  .check = gms_check,
};
