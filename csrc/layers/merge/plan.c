/* Deciding which subgroups to merge, and which member leads.
 *
 * A subgroup consists of the members of a view that are not known to have another view. Subgroups
 * are therefore disjoint even if views overlap. Members whose view id is unknown are included,
 * unless the view is abandoned (see is_abandoned()). The first member of a subgroup is its "head".
 *
 * Two subgroups can merge if all their members have sent VIEW_RSP and all links between them work.
 * A head leads unless its subgroup can merge with one whose head precedes it. It then adds, one by
 * one, each subgroup that can merge with all those chosen so far.
 *
 * JGroups lets the first of all heads lead. That head may be unable to merge with any subgroup, and
 * would then keep the others apart. Here the first head that can merge at all defers to no other,
 * so merges continue for as long as any are possible. */

#include "layers/merge/merge.h"

#include "base/minmax.h"

/* A member's old view id can arrive for this multiple of min_interval after its new view has become
 * known, because it installed that late or the message was delayed. A guess. */
enum { STRAGGLER_INTERVALS = 2 };

enum obstacle_kind {
  OBSTACLE_NONE,
  OBSTACLE_NO_RESPONSE,
  OBSTACLE_LINK_TEST,
  OBSTACLE_BAD_LINK,
  OBSTACLE_BACKOFF,
  OBSTACLE_VIEW_CHANGE,
  OBSTACLE_TOO_LARGE,
  OBSTACLE_NOT_COORDINATOR,
};

/* As listed by the `subgroups` operation. */
static const char *const obstacle_names[] = {
  [OBSTACLE_NO_RESPONSE] = "no_response",
  [OBSTACLE_LINK_TEST] = "link_test",
  [OBSTACLE_BAD_LINK] = "bad_link",
  [OBSTACLE_BACKOFF] = "backoff",
  [OBSTACLE_VIEW_CHANGE] = "view_change",
  [OBSTACLE_TOO_LARGE] = "too_large",
  [OBSTACLE_NOT_COORDINATOR] = "not_coordinator",
};

/* The reason why two subgroups cannot merge yet. */
struct obstacle {
  enum obstacle_kind kind;
  const struct neap_peer *member, *other;
  uint64_t until; /* When the obstacle ends, or 0 if that is unknown. */
};

static const struct merge_peer *state_of(const struct merge *mg, const struct neap_peer *peer)
{
  return neap_peer_state_find(&mg->layer, peer);
}

static bool has_reported(const struct merge *mg, const struct merge_peer *p)
{
  return p && p->view && neap_now(&mg->layer) < p->report_expires_at;
}

/* True if the peer has announced its view id recently, or is this member. */
static bool is_view_id_known(const struct merge *mg, const struct neap_peer *peer)
{
  const struct merge_peer *p = state_of(mg, peer);
  return peer->self || (p && neap_now(&mg->layer) < p->view_id_expires_at);
}

/* Returns true if `peer` is known to have a view with another id than `view`. */
bool merge_has_other_view(
  const struct merge *mg, const struct neap_peer *peer, const struct neap_view *view)
{
  if (peer->self) return !neap_view_same_id(mg->layer.view, view);
  const struct merge_peer *p = state_of(mg, peer);
  return is_view_id_known(mg, peer) && neap_view_compare(view, p->number, &p->creator) != 0;
}

/* Finds the oldest member of `view` whose view id is known. Returns the view that it has
 * reported (borrowed), or NULL. */
static const struct neap_view *oldest_member_view(
  const struct merge *mg, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *peer = view->members[i];
    if (is_view_id_known(mg, peer)) return peer->self ? mg->layer.view : state_of(mg, peer)->view;
  }
  return NULL;
}

/* True if no member will create a successor to `view`: its coordinator has moved on to a later
 * view, but the members that still have `view` keep waiting for that coordinator. Crashed members
 * are never removed from such a view, so a merge must not wait for them. The view is not abandoned
 * if its first remaining member is a Neap member that the later view omits; that one takes over. */
static bool is_abandoned(const struct merge *mg, const struct neap_view *view)
{
  const struct neap_view *later = oldest_member_view(mg, view);
  if (!later || later->number <= view->number) return false;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *peer = view->members[i];
    if (is_view_id_known(mg, peer) && !merge_has_other_view(mg, peer, view))
      return neap_in_view(later, peer) || neap_peer_is_jgroups(peer);
  }
  return false;
}

static bool is_in_subgroup(
  const struct merge *mg, const struct neap_peer *peer, const struct neap_view *view)
{
  return is_view_id_known(mg, peer) ? !merge_has_other_view(mg, peer, view)
                                    : !is_abandoned(mg, view);
}

/* Returns the first member of the subgroup that has `view` (borrowed), or NULL if it is empty. */
struct neap_peer *merge_head_of(const struct merge *mg, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->count; i++)
    if (is_in_subgroup(mg, view->members[i], view)) return view->members[i];
  return NULL;
}

/* Returns the subgroup that has `view`, as a view with the same id that the caller owns. */
static struct neap_view *new_subgroup(const struct merge *mg, const struct neap_view *view)
{
  struct neap_peer *members[NEAP_MEMBERS_MAX];
  uint32_t count = 0;
  for (uint32_t i = 0; i < view->count; i++)
    if (is_in_subgroup(mg, view->members[i], view)) members[count++] = view->members[i];
  return neap_view_new(mg->layer.stack, &view->creator, view->number, members, count, NULL);
}

/* ---- Obstacles ---- */

/* Returns a member of `view` whose last known view is an earlier one, or NULL. That member has
 * probably installed `view` since, unless it still announced the other one well after `seen_at`,
 * when `view` became known. A merge would leave it out. */
static const struct neap_peer *find_straggler(
  const struct merge *mg, const struct neap_view *view, uint64_t seen_at)
{
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *peer = view->members[i];
    if (peer->self || !is_view_id_known(mg, peer)) continue;
    const struct merge_peer *p = state_of(mg, peer);
    if (p->number < view->number &&
        p->view_id_renewed_at < seen_at + STRAGGLER_INTERVALS * mg->min_interval)
      return peer;
  }
  return NULL;
}

/* Finds a reason to leave `group` out of any merge. */
static struct obstacle find_member_obstacle(const struct merge *mg, const struct neap_view *group)
{
  uint64_t now = neap_now(&mg->layer);
  bool is_own = neap_in_view(group, neap_self(&mg->layer));
  for (uint32_t i = 0; i < group->count; i++) {
    const struct neap_peer *member = group->members[i];
    const struct merge_peer *p = state_of(mg, member);
    if (member->self) continue;
    if (!has_reported(mg, p)) return (struct obstacle){OBSTACLE_NO_RESPONSE, member, NULL, 0};
    if (is_own) continue;
    if (now < p->backoff_until)
      return (struct obstacle){OBSTACLE_BACKOFF, member, NULL, p->backoff_until};
    /* Members of one group have different views for a moment during every view change. */
    uint64_t settled_at = p->view_id_seen_at + merge_evidence_lifetime(mg);
    bool is_mutual =
      neap_in_view(mg->layer.view, member) && neap_in_view(p->view, neap_self(&mg->layer));
    if (is_mutual && now < settled_at)
      return (struct obstacle){OBSTACLE_VIEW_CHANGE, member, NULL, settled_at};
  }
  const struct merge_peer *head = state_of(mg, group->members[0]);
  const struct neap_peer *straggler = is_own
                                        ? find_straggler(mg, mg->layer.view, mg->view_installed_at)
                                        : find_straggler(mg, head->view, head->view_id_seen_at);
  return (struct obstacle){straggler ? OBSTACLE_VIEW_CHANGE : OBSTACLE_NONE, straggler, NULL, 0};
}

/* True if `receiver` has recently acked an INFO from `sender`. Both have reported. */
static bool has_acked(
  const struct merge *mg, const struct neap_peer *receiver, const struct neap_peer *sender)
{
  if (sender->self) return neap_now(&mg->layer) < state_of(mg, receiver)->ack_expires_at;
  return neap_in_view(state_of(mg, sender)->acked_by, receiver);
}

/* Finds a bad link between two subgroups that have passed find_member_obstacle(). In the result,
 * `other` has not acked the INFO of `member`. */
static struct obstacle find_bad_link(
  const struct merge *mg, const struct neap_view *a, const struct neap_view *b)
{
  for (uint32_t i = 0; i < a->count; i++) {
    for (uint32_t k = 0; k < b->count; k++) {
      const struct neap_peer *x = a->members[i], *y = b->members[k];
      if (neap_peer_is_jgroups(x) || neap_peer_is_jgroups(y))
        continue; /* JGroups members send no acks. */
      if (!has_acked(mg, y, x)) return (struct obstacle){OBSTACLE_BAD_LINK, x, y, 0};
      if (!has_acked(mg, x, y)) return (struct obstacle){OBSTACLE_BAD_LINK, y, x, 0};
    }
  }
  return (struct obstacle){0};
}

static uint64_t max_members(const struct merge *mg)
{
  struct neap_event query = NEAP_EVENT(get_max_members, .count = NEAP_MEMBERS_MAX);
  neap_ask_up(&mg->layer, &query);
  return neap_min(query.get_max_members.count, NEAP_MEMBERS_MAX);
}

static struct obstacle find_obstacle(
  const struct merge *mg, const struct neap_view *own, const struct neap_view *other)
{
  struct obstacle obstacle = find_member_obstacle(mg, other);
  if (!obstacle.kind) obstacle = find_member_obstacle(mg, own);
  if (!obstacle.kind) obstacle = find_bad_link(mg, own, other);
  if (!obstacle.kind && own->count + other->count > max_members(mg))
    obstacle.kind = OBSTACLE_TOO_LARGE;
  return obstacle;
}

/* Identifies the link of an obstacle. Returns 0 for other obstacles. */
static uint64_t link_id(struct obstacle o)
{
  return o.kind == OBSTACLE_BAD_LINK ? (uint64_t)o.member->slot << 32 | o.other->slot : 0;
}

/* True if it is too early to blame the link of `o`. A working link also lacks acks for a check or
 * two, after one of its ends has changed its view, paused or stopped. */
static bool is_being_tested(
  const struct merge *mg, const struct merge_peer *head, struct obstacle o)
{
  if (o.kind != OBSTACLE_BAD_LINK) return false;
  uint64_t age = neap_now(&mg->layer) - head->bad_link_since;
  return link_id(o) != head->bad_link || age < 2 * mg->min_interval;
}

/* ---- Planning ---- */

static bool knows_jgroups_member(const struct merge *mg)
{
  const struct merge_peer *p;
  neap_each_peer (&mg->layer, p)
    if (neap_peer_is_jgroups(p->peer) && is_view_id_known(mg, p->peer)) return true;
  return false;
}

/* True if the head `p` precedes this member as leader. As in JGroups, coordinators come first, in
 * order of address. A JGroups member that is not a coordinator cannot be relied on to lead.
 *
 * Among Neap members, the larger view comes first. Without IP multicast, small subgroups often know
 * only of the large one, and would all compete for it. A JGroups member waits for the lowest
 * address, though, so a member that knows of one yields only if both orders agree. */
static bool precedes_self(const struct merge *mg, const struct merge_peer *p)
{
  const struct neap_view *own = mg->layer.view;
  bool is_coordinator = p->view->members[0] == p->peer;
  if (is_coordinator != own->members[0]->self) return is_coordinator;
  if (!is_coordinator && neap_peer_is_jgroups(p->peer)) return false;
  bool is_lower = neap_addr_compare(&p->peer->addr, &neap_self(&mg->layer)->addr) < 0;
  if (p->view->count == own->count || neap_peer_is_jgroups(p->peer)) return is_lower;
  return p->view->count > own->count && (is_lower || !knows_jgroups_member(mg));
}

static bool is_other_head(const struct merge *mg, const struct merge_peer *p)
{
  return has_reported(mg, p) && merge_has_other_view(mg, p->peer, mg->layer.view) &&
         merge_head_of(mg, p->view) == p->peer;
}

/* Adds `group` to the plan if it fits and its links to all subgroups in the plan work. */
static void try_add(const struct merge *mg, struct neap_member_list *plan, struct neap_view *group)
{
  if (plan->count + group->count > max_members(mg)) return;
  /* The members of a subgroup are adjacent in the plan, so this visits each subgroup once. */
  for (uint32_t i = 0; i < plan->count; i += plan->entries[i].view->count)
    if (find_bad_link(mg, plan->entries[i].view, group).kind) return;
  for (uint32_t i = 0; i < group->count; i++)
    neap_member_list_add(plan, (struct neap_member_info){.peer = group->members[i], .view = group});
}

/* Warns if the network has kept `p` apart for longer than packet loss explains, and `p` was still
 * announcing its view after that time. A peer that has fallen silent may simply have stopped. */
static void warn_if_unreachable(struct merge *mg, struct merge_peer *p, struct obstacle obstacle)
{
  char a[NEAP_ADDR_TEXT], b[NEAP_ADDR_TEXT], name[NEAP_ADDR_TEXT];
  if (obstacle.kind != OBSTACLE_NO_RESPONSE && obstacle.kind != OBSTACLE_BAD_LINK) {
    p->unreachable_since = 0;
    return;
  }
  if (!p->unreachable_since) p->unreachable_since = neap_now(&mg->layer);
  uint64_t deadline = p->unreachable_since + 2 * merge_evidence_lifetime(mg);
  if (mg->warned.network || p->view_id_renewed_at < deadline) return;
  if (is_being_tested(mg, p, obstacle)) return;
  neap_warn(&mg->layer, p->peer,
    "cannot merge with %s: the link between %s and %s fails; check firewalls and load",
    neap_peer_text(p->peer, name), neap_peer_text(obstacle.member, a),
    neap_peer_text(obstacle.other ? obstacle.other : neap_self(&mg->layer), b));
  mg->warned.network = true;
}

static void warn_of(struct merge *mg, struct neap_peer *head, struct obstacle obstacle)
{
  char name[NEAP_ADDR_TEXT];
  if (obstacle.kind == OBSTACLE_TOO_LARGE && !mg->warned.too_large) {
    neap_warn(&mg->layer, head, "merging with the subgroup of %s would exceed gms.max_members",
      neap_peer_text(head, name));
    mg->warned.too_large = true;
  } else if (obstacle.kind == OBSTACLE_BACKOFF && !mg->warned.backoff) {
    neap_warn(&mg->layer, head,
      "the merge with %s is delayed by %u s, because the previous one did not last "
      "(merge.max_backoff)",
      neap_peer_text(head, name),
      (unsigned)((obstacle.until - neap_now(&mg->layer)) / NEAP_S(1) + 1));
    mg->warned.backoff = true;
  }
}

/* Returns the members and views for a `merge` event, owned by the caller. Returns NULL if this
 * member's subgroup can merge with no other, or if another member should lead. Warns once per
 * view if a parameter or a lasting network fault keeps subgroups apart. */
struct neap_member_list *merge_plan(struct merge *mg)
{
  struct merge_peer *p;
  struct neap_view *own = new_subgroup(mg, mg->layer.view);
  struct neap_member_list *plan = NULL;
  bool is_leader = own->members[0]->self;
  neap_each_peer (&mg->layer, p) {
    if (!is_leader) break;
    if (!is_other_head(mg, p)) {
      bool lacks_response = !has_reported(mg, p) && merge_has_other_view(mg, p->peer, own);
      warn_if_unreachable(mg, p,
        (struct obstacle){lacks_response ? OBSTACLE_NO_RESPONSE : OBSTACLE_NONE, p->peer, NULL, 0});
      continue;
    }
    struct neap_view *other = new_subgroup(mg, p->view);
    struct obstacle obstacle = find_obstacle(mg, own, other);
    if (link_id(obstacle) != p->bad_link) p->bad_link_since = neap_now(&mg->layer);
    p->bad_link = link_id(obstacle);
    warn_if_unreachable(mg, p, obstacle);
    if (obstacle.kind) {
      warn_of(mg, p->peer, obstacle);
    } else if (precedes_self(mg, p)) {
      is_leader = false;
    } else {
      if (!plan) {
        plan = neap_member_list_new(NEAP_MEMBERS_MAX);
        try_add(mg, plan, own);
      }
      try_add(mg, plan, other);
    }
    neap_view_unref(other);
  }
  neap_view_unref(own);
  if (is_leader) return plan;
  neap_member_list_unref(plan);
  return NULL;
}

/* ---- Diagnostics ---- */

static bool same_view_id(const struct merge_peer *a, const struct merge_peer *b)
{
  return a->number == b->number && neap_addr_equal(&a->creator, &b->creator);
}

/* Returns the peer that stands for all those with the view id of `p`: the first that has reported,
 * or else the first. */
static const struct merge_peer *representative_of(
  const struct merge *mg, const struct merge_peer *p)
{
  const struct merge_peer *q, *first = NULL;
  neap_each_peer (&mg->layer, q) {
    if (!same_view_id(p, q) || !merge_has_other_view(mg, q->peer, mg->layer.view)) continue;
    if (has_reported(mg, q)) return q;
    if (!first) first = q;
  }
  return first;
}

static void describe_subgroup(const struct merge *mg, const struct neap_view *own,
  const struct merge_peer *p, struct neap_result *result)
{
  struct obstacle obstacle = {OBSTACLE_NO_RESPONSE, p->peer, NULL, 0};
  neap_result_record(result, NULL);
  neap_result_list(result, "members");
  if (has_reported(mg, p)) {
    struct neap_view *other = new_subgroup(mg, p->view);
    for (uint32_t i = 0; i < other->count; i++) neap_result_peer(result, NULL, other->members[i]);
    obstacle = find_obstacle(mg, own, other);
    if (is_being_tested(mg, state_of(mg, other->members[0]), obstacle))
      obstacle = (struct obstacle){OBSTACLE_LINK_TEST};
    neap_view_unref(other);
  } else {
    const struct merge_peer *q;
    neap_each_peer (&mg->layer, q)
      if (same_view_id(p, q) && merge_has_other_view(mg, q->peer, own))
        neap_result_peer(result, NULL, q->peer);
  }
  neap_result_end(result);
  if (!own->members[0]->self)
    obstacle = (struct obstacle){OBSTACLE_NOT_COORDINATOR, own->members[0], NULL, 0};
  if (obstacle.kind) neap_result_string(result, "obstacle", obstacle_names[obstacle.kind]);
  if (obstacle.member) neap_result_peer(result, "member", obstacle.member);
  if (obstacle.other) neap_result_peer(result, "other", obstacle.other);
  if (obstacle.until)
    neap_result_duration(result, "retry_in", obstacle.until - neap_now(&mg->layer));
  neap_result_end(result);
}

/* Implements the `subgroups` operation. */
int merge_op_subgroups(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct merge *mg = (const struct merge *)layer;
  const struct merge_peer *p;
  neap_result_list(result, NULL);
  if (!layer->view) return 0;
  struct neap_view *own = new_subgroup(mg, layer->view);
  neap_each_peer (layer, p)
    if (merge_has_other_view(mg, p->peer, own) && representative_of(mg, p) == p)
      describe_subgroup(mg, own, p, result);
  neap_view_unref(own);
  return 0;
}
