/* Joining a group. Each attempt starts with a discovery round, whose result decides the next step:
 *
 *   a coordinator              send JOIN_REQ and wait for JOIN_RSP; on timeout, try again
 *   members, no coordinator    try again, as the members may be replacing their coordinator
 *   only other joiners         the lowest address founds the group; the others try again
 *   no response                found the group: install view 0, with only this member;
 *                              but try again if a coordinator has responded before
 *
 * If several coordinators respond, the joiner prefers the largest view and then the lowest address,
 * but avoids the coordinator that did not answer its previous request. After max_join_attempts it
 * founds its own group, with a warning if another exists. A joiner cannot tell a crashed
 * coordinator from a broken link to it, so attempts that find only the other members start to count
 * when failure detection has had time to replace the coordinator.
 *
 * The join fails if the only group has another protocol version or other layers (core/signature.h),
 * or if the messages of a JGroups member show that its stack is incompatible. The layers above
 * flush are compared only after the admission. If they differ, the join starts again, and passes
 * over that group's coordinator.
 *
 * An address asks only one coordinator; a joiner that turns to another takes a new address. The
 * first may have admitted it in a view that only some members have installed. They would expect it
 * to receive their multicasts since that view, which the digest of a second admission skips.
 *
 * Members that miss each other found separate groups, which the merge layer unites later. */

#include "layers/gms/gms.h"

#include <stdio.h>

#include "base/minmax.h"
#include "wire/compat.h"
#include "wire/mutf8.h"

/* Delay before discovery is repeated if no member that responded can accept a join. It only
 * prevents a busy loop. The value is JGroups' all_clients_retry_timeout. */
#define DISCOVERY_RETRY_DELAY NEAP_MS(100)

/* Number of attempts without an answer from the coordinator after which a joiner that keeps trying
 * warns. A guess: more than packet loss or a crashed process causes. */
enum { WARNING_ATTEMPTS = 10 };

static void start_attempt(struct gms *g)
{
  g->state = GMS_DISCOVERING;
  neap_timer_stop(&g->join.timer);
  /* After a refusal there is rarely another group, and the application waits for the error. */
  uint64_t timeout = g->params.join_timeout / (g->layer.stack->owner->join.refusals.count ? 2 : 1);
  neap_event_down(&g->layer, &NEAP_EVENT(find_members, .timeout = timeout));
}

/* Marks the coordinators whose layers this member has refused, so that discovery waits for others.
 * The marks must end with the join, because those groups can change their layers and merge. */
static void mark_refused_coordinators(struct gms *g, bool is_marked)
{
  const struct neap_join_refusals *refusals = &g->layer.stack->owner->join.refusals;
  for (uint32_t i = 0; i < refusals->count; i++) {
    struct neap_peer *peer = neap_peer_intern(g->layer.stack, &refusals->coordinators[i]);
    if (!peer) continue;
    peer->has_other_stack = peer->incompatibility_reported = is_marked;
    neap_peer_set_stack_difference(peer, refusals->reason);
  }
}

/* Starts joining the group. Does nothing unless the state is GMS_IDLE. */
void gms_connect(struct gms *g)
{
  if (g->state != GMS_IDLE) return;
  struct neap_stack_owner *owner = g->layer.stack->owner;
  if (owner->join.attempts) {
    g->join.target =
      neap_peer_ref(neap_peer_intern(g->layer.stack, &owner->join.silent_coordinator));
    g->join.unanswered = owner->join.unanswered;
  }
  g->join.attempts = neap_max(owner->join.attempts, 1);
  owner->join.attempts = 0;
  mark_refused_coordinators(g, true);
  start_attempt(g);
}

/* Asks the channel to join again under a new address, because the group may have seen this one, and
 * a member without a view cannot merge. The coordinator's name follows `cause` in the log. */
void gms_restart_join(struct gms *g, const char *cause)
{
  struct neap_event event = NEAP_EVENT(rejoin);
  char name[NEAP_ADDR_TEXT];
  snprintf(event.rejoin.reason, sizeof event.rejoin.reason, "%s %s before the join completed",
    cause, neap_peer_text(g->join.asked, name));
  gms_log_decision(g, gms_self(g), "rejoining", event.rejoin.reason);
  g->state = GMS_LEFT;
  gms_stop(g);
  neap_event_up(&g->layer, &event);
}

/* ---- Join attempts ---- */

static void on_join_rejected(struct gms *g, struct neap_slice reason)
{
  struct neap_event event = NEAP_EVENT(connect_failed, .code = NEAP_REFUSED);
  if (gms_view(g)) return;
  struct neap_text text = neap_text_of(event.connect_failed.reason, NEAP_EVENT_TEXT);
  neap_mutf8_add_printable(&text, reason);
  g->state = GMS_LEFT;
  neap_timer_stop(&g->join.timer);
  neap_event_up(&g->layer, &event);
}

static void fail_join(struct gms *g, const char *reason)
{
  on_join_rejected(g, (struct neap_slice){(const uint8_t *)reason, (uint32_t)strlen(reason)});
}

/* Installs the first view of a new group. Fails instead if JGroups members of this cluster were
 * heard with which no merge could ever succeed. */
static void found_group(struct gms *g, const char *reason)
{
  if (g->layer.stack->compat.founding_error[0]) {
    fail_join(g, g->layer.stack->compat.founding_error);
    return;
  }
  struct neap_peer *self = gms_self(g);
  struct neap_digest *digest = neap_digest_new(1);
  neap_digest_add(digest, (struct neap_digest_entry){.peer = self});
  g->state = GMS_MEMBER;
  neap_timer_stop(&g->join.timer);
  g->founding = (struct gms_founding){self->addr.words[1], (int64_t)neap_now(&g->layer)};
  mark_refused_coordinators(g, false);
  gms_log_decision(g, self, "founded", reason);
  gms_install_view(g, neap_view_new(g->layer.stack, &self->addr, 0, &self, 1, NULL), digest);
  neap_digest_unref(digest);
}

static void set_target(struct gms *g, struct neap_peer *coordinator)
{
  neap_peer_ref(coordinator);
  neap_peer_unref(g->join.target);
  g->join.target = coordinator;
}

static void warn_unanswered(struct gms *g, const char *consequence)
{
  char name[NEAP_ADDR_TEXT];
  struct neap_peer *target = g->join.target; /* JGroups members do not name their coordinator. */
  neap_warn(&g->layer, target, "cannot join: the coordinator %s does not respond; %s",
    target ? neap_peer_text(target, name) : "of the group", consequence);
}

/* Schedules another join attempt after `delay` nanoseconds. If max_join_attempts has been reached,
 * creates a new group with only this member instead. */
static void retry_join(struct gms *g, uint64_t delay, bool group_exists)
{
  if (g->params.max_join_attempts && g->join.attempts >= g->params.max_join_attempts) {
    if (group_exists) warn_unanswered(g, "founding a separate group");
    found_group(g, "no group was joined within max_join_attempts");
    return;
  }
  if (group_exists && ++g->join.unanswered == WARNING_ATTEMPTS) warn_unanswered(g, "still trying");
  g->join.attempts++;
  g->metrics.join_retries++;
  g->state = GMS_BACKOFF;
  neap_timer_start(&g->layer, &g->join.timer, delay);
}

/* Retries the join. The timer fires when the delay after a failed attempt is over, or when the
 * coordinator has not answered JOIN_REQ within join_timeout. */
void gms_on_join_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  gms_release_join_rsp(g, true);
  if (g->join.is_withdrawn)
    gms_restart_join(g, "lost the coordinator");
  else if (g->state == GMS_BACKOFF)
    start_attempt(g);
  else if (g->state == GMS_JOINING)
    retry_join(g, 0, true);
}

/* Fails the join and returns true if this member cannot share a group with `peer`. The joiner must
 * check too, because a coordinator of JGroups admits every member. */
static bool fail_if_incompatible(struct gms *g, struct neap_peer *peer)
{
  char reason[NEAP_EVENT_TEXT];
  if (!neap_compat_is_incompatible(peer, reason)) return false;
  fail_join(g, reason);
  return true;
}

/* ---- Choosing a coordinator ---- */

/* Returns true if a joiner should choose coordinator `a` over `b`: the larger view wins, then the
 * lower address. Always true if `b` is NULL. */
static bool is_preferred(const struct neap_member_info *a, const struct neap_member_info *b)
{
  if (!b) return true;
  if (a->view_size != b->view_size) return a->view_size > b->view_size;
  return neap_addr_compare(&a->peer->addr, &b->peer->addr) < 0;
}

/* Returns the coordinator with the largest view among the discovery responses, or NULL if no
 * coordinator responded. Returns the coordinator `avoid` only if there is no other. Ignores Neap
 * members of another protocol version or with other layers. */
static const struct neap_member_info *choose_coordinator(
  const struct neap_member_list *found, const struct neap_peer *avoid)
{
  const struct neap_member_info *best = NULL, *fallback = NULL;
  for (uint32_t i = 0; i < found->count; i++) {
    const struct neap_member_info *entry = &found->entries[i];
    if (!entry->is_coordinator || neap_peer_is_incompatible(entry->peer)) continue;
    if (entry->peer == avoid)
      fallback = entry;
    else if (is_preferred(entry, best))
      best = entry;
  }
  return best ? best : fallback;
}

/* Returns a member of a group with another protocol version or other layers, preferably its
 * coordinator. Returns NULL if there is none, or if a compatible group exists too. A member that
 * cannot show its stack may be in either. */
static struct neap_peer *find_incompatible_group(const struct neap_member_list *found)
{
  struct neap_peer *member = NULL;
  for (uint32_t i = 0; i < found->count; i++) {
    const struct neap_member_info *entry = &found->entries[i];
    if (!entry->has_joined || !peer_can(entry->peer, SHOW_STACK)) continue;
    if (!neap_peer_is_incompatible(entry->peer)) return NULL;
    if (!member || entry->is_coordinator) member = entry->peer;
  }
  return member;
}

/* Gives up this address, and schedules the rest of the join under a new one. Either coordinator may
 * have it in its view; if the leave request is lost, failure detection removes it. */
static void change_coordinator(struct gms *g, struct neap_peer *next)
{
  struct neap_stack_owner *owner = g->layer.stack->owner;
  owner->join.attempts = g->join.attempts;
  owner->join.unanswered = g->join.unanswered;
  owner->join.silent_coordinator = g->join.asked->addr;
  gms_send_leave_req(g, g->join.asked, gms_self(g));
  gms_send_leave_req(g, next, gms_self(g));
  g->join.is_withdrawn = true;
  g->state = GMS_BACKOFF;
  neap_timer_start(&g->layer, &g->join.timer, DISCOVERY_RETRY_DELAY);
}

static void send_join_req(struct gms *g, struct neap_peer *coordinator)
{
  if (!g->join.asked) g->join.asked = neap_peer_ref(coordinator);
  if (g->join.asked != coordinator) {
    change_coordinator(g, coordinator);
    return;
  }
  struct neap_msg *m = gms_msg_new(g, coordinator, NEAP_OOB, NEAP_GMS_JOIN_REQ, &gms_self(g)->addr);
  /* JGroups sends JOIN_REQ as a bytes message with a null payload, not as an empty message. */
  m->type = NEAP_TYPE_BYTES;
  m->marks |= NEAP_NULL_BODY;
  if (gms_self(g)->metadata && peer_can(coordinator, USE_EXTENSION))
    gms_put_details(g, m, gms_self(g));
  set_target(g, coordinator);
  g->state = GMS_JOINING;
  g->join.missing_since = 0;
  gms_send(g, m);
  neap_timer_start(&g->layer, &g->join.timer, g->params.join_timeout);
}

/* Handles an attempt that found members of a group, but not their `coordinator` (NULL if unknown).
 * The attempt does not count while they may still be detecting its crash. */
static void on_coordinator_missing(struct gms *g, struct neap_peer *coordinator)
{
  uint64_t now = neap_now(&g->layer);
  if (coordinator) set_target(g, coordinator);
  if (!g->join.missing_since) g->join.missing_since = now;
  if (now - g->join.missing_since <= gms_detection_time(g)) g->join.attempts--;
}

/* Acts on the members that discovery found. A joiner sends JOIN_REQ to a coordinator; if there is
 * none, it retries or forms its own group. */
void gms_on_members_found(struct gms *g, const struct neap_members_found_event *event)
{
  const struct neap_member_list *found = event->members;
  if (g->state != GMS_DISCOVERING) return;
  const struct neap_member_info *coordinator = choose_coordinator(found, g->join.target);
  const char *founding_error = g->layer.stack->compat.founding_error;
  bool group_exists = false, is_lowest = true;
  if (coordinator) {
    if (!fail_if_incompatible(g, coordinator->peer)) send_join_req(g, coordinator->peer);
    return;
  }
  const struct neap_join_refusals *refusals = &g->layer.stack->owner->join.refusals;
  if (refusals->count) {
    fail_join(g, refusals->reason);
    return;
  }
  for (uint32_t i = 0; i < found->count; i++) {
    const struct neap_member_info *entry = &found->entries[i];
    /* A member with an unknown stack may have a coordinator whose packets Neap drops. */
    if (entry->has_joined && !peer_can(entry->peer, SHOW_STACK) && *founding_error) {
      fail_join(g, founding_error);
      return;
    }
    if (entry->has_joined)
      group_exists = true;
    else if (neap_addr_compare(&entry->peer->addr, &gms_self(g)->addr) < 0)
      is_lowest = false;
  }
  struct neap_peer *incompatible = find_incompatible_group(found);
  if (incompatible && fail_if_incompatible(g, incompatible)) return;
  /* An outage can hide a group that has answered before. */
  bool is_hidden = !found->count && g->join.target && g->params.max_join_attempts;
  if (!group_exists && !is_hidden && is_lowest) {
    found_group(g, found->count ? "lowest address among the joiners" : "no members discovered");
    return;
  }
  if (group_exists) on_coordinator_missing(g, event->coordinator);
  retry_join(g, DISCOVERY_RETRY_DELAY, group_exists || is_hidden);
}

/* ---- Join responses ---- */

/* Copies each sender's epoch and mode from `ext` to `digest`. Returns false, and changes nothing,
 * if the number of entries differs. */
bool gms_read_epochs(const struct neap_gms_ext_hdr *ext, struct neap_digest *digest)
{
  if (ext->epochs.len != digest->count * GMS_EPOCH_ENTRY_SIZE) return false;
  struct neap_reader r = neap_reader_of(ext->epochs.at, ext->epochs.len);
  for (uint32_t i = 0; i < digest->count; i++) {
    digest->entries[i].epoch = neap_read_u32(&r);
    digest->entries[i].mode = neap_read_u8(&r);
  }
  return true;
}

/* Returns the time since this member's group was founded. */
uint64_t gms_group_age(const struct gms *g)
{
  return neap_now(&g->layer) - (uint64_t)g->founding.at;
}

/* Converts the founder and age in `ext`, which has just arrived, to the local clock. */
struct gms_founding gms_founding_of(const struct gms *g, const struct neap_gms_ext_hdr *ext)
{
  return (struct gms_founding){ext->founder, (int64_t)(neap_now(&g->layer) - ext->age)};
}

/* Reads the extra header that a Neap coordinator adds to the join response `m`, if present. Copies
 * each sender's epoch and mode into `digest`, adopts the group's origin and lineage, and stores the
 * member names that are not known yet. */
static void read_join_extension(
  struct gms *g, struct neap_msg *m, const struct neap_view *view, struct neap_digest *digest)
{
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  g->founding = (struct gms_founding){.at = (int64_t)neap_now(&g->layer)};
  if (!ext || ext->type != NEAP_GMS_EPOCHS || !gms_read_epochs(ext, digest)) return;
  g->founding = gms_founding_of(g, ext);
  g->lineage = ext->lineage;
  gms_read_names(ext->names, view);
}

/* Installs and acks the view of a join response. Takes ownership of `view`. */
static void complete_join(
  struct gms *g, struct neap_msg *m, struct neap_view *view, const struct neap_join_rsp *rsp)
{
  struct neap_reader r = neap_reader_of(rsp->pairs.at, rsp->pairs.len);
  struct neap_digest *digest = neap_read_digest_pairs(&r, view->members, view->count);
  if (!digest) {
    g->metrics.malformed++;
    neap_view_unref(view);
    return;
  }
  read_join_extension(g, m, view, digest);
  struct neap_peer *creator = neap_peer_find(g->layer.stack, &view->creator);
  if (!creator) creator = m->from;
  if (g->state != GMS_LEAVING) g->state = GMS_MEMBER;
  neap_timer_stop(&g->join.timer);
  gms_release_join_rsp(g, false); /* This response may have overtaken a postponed one. */
  gms_install_view(g, view, digest);
  neap_digest_unref(digest);
  gms_send_ack(g, creator);
}

/* Sends LEAVE_REQ in reply to a join response that this member cannot accept, for example because
 * it has joined a different group. The sender has added this member to its view and would otherwise
 * keep waiting for acks. */
static void decline_join(struct gms *g, struct neap_msg *m)
{
  g->metrics.dropped_non_member++;
  gms_send_leave_req(g, m->from, gms_self(g));
}

/* Reads the view of a join response. A joiner was in none of the subgroups of a merge view as far
 * as it knows, so it installs that like any other. */
static bool read_first_view(const struct neap_join_rsp *rsp, struct neap_view_parts *parts)
{
  if (rsp->view.at) return neap_view_parts_read(rsp->view, parts);
  struct neap_merge_view_parts merged;
  if (!rsp->merge_view.at || !neap_merge_view_parts_read(rsp->merge_view, &merged)) return false;
  *parts = (struct neap_view_parts){merged.creator, merged.number, merged.members};
  return true;
}

/* Completes this member's join: installs the view and digest from the JOIN_RSP `m`, and acks the
 * view. If the coordinator rejected the join, sends a connect_failed event up instead. */
void gms_on_join_rsp(struct gms *g, struct neap_msg *m)
{
  struct neap_join_rsp rsp;
  struct neap_view_parts parts;
  char reason[NEAP_EVENT_TEXT];
  bool joining = g->state == GMS_DISCOVERING || g->state == GMS_BACKOFF || g->state == GMS_JOINING;
  if (g->join.is_withdrawn || (!joining && g->state != GMS_MEMBER)) return;
  if (!neap_join_rsp_read((struct neap_slice){m->body, m->len}, &rsp)) {
    g->metrics.malformed++;
    return;
  }
  if (rsp.bits & NEAP_JOIN_FAILURE) {
    on_join_rejected(g, rsp.failure);
    return;
  }
  if (!rsp.pairs.at || !read_first_view(&rsp, &parts)) {
    g->metrics.malformed++;
    return;
  }
  if (joining && m->from == g->join.target && gms_has_unsupported_member(parts.members, reason)) {
    fail_join(g, reason);
    decline_join(g, m);
    return;
  }
  struct neap_view *view = gms_decode_view(g, &parts.creator, parts.number, parts.members);
  if (!view || !neap_in_view(view, gms_self(g))) {
    g->metrics.malformed++;
    neap_view_unref(view);
    return;
  }
  if (joining) mark_refused_coordinators(g, false);
  for (uint32_t i = 0; joining && i < view->count; i++) {
    if (!fail_if_incompatible(g, view->members[i])) continue;
    decline_join(g, m);
    neap_view_unref(view);
    return;
  }
  if (gms_postpone_join_rsp(g, m)) {
    neap_view_unref(view);
    return;
  }
  if (joining) {
    complete_join(g, m, view, &rsp);
    return;
  }
  /* A merge has set all streams anew, and makes a repeated response obsolete. */
  if (!neap_in_view(gms_view(g), m->from)) {
    decline_join(g, m);
  } else if (view->number > gms_view(g)->number && !g->last_merge.number) {
    complete_join(g, m, view, &rsp);
    return;
  }
  neap_view_unref(view);
}
