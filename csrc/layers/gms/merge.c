/* Taking part in a merge. The merge layer detects subgroups and chooses a leader, whose side of the
 * exchange is in merge_leader.c.
 *
 *   leader                      each member
 *     | MERGE_REQ ------------------>|   limits its own multicasts, and stops purging them
 *     |<------------------ MERGE_RSP |   its view and its highest sent seqno
 *     | INSTALL_MERGE -------------->|   the merge view and all members' seqnos
 *     |                              |   installs the view and confirms that to all members
 *
 * A Neap leader addresses every Neap member directly. Their messages bypass the reliable layers and
 * are repeated on a timer, because after a partition the windows of those layers are often full or
 * have gaps that only the merge can close. A JGroups leader addresses one member per subgroup. That
 * member, the "delegate", collects the seqnos of the others with GET_DIGEST and forwards the merge
 * view to them. The members whose seqnos a leader or delegate collects are its "candidates".
 *
 * The merge view is divided into "parts": disjoint sets of members that stayed together. A part is
 * normally one former subgroup. On the wire, parts are encoded as the "subviews" of JGroups.
 *
 * A member takes part in one merge at a time, for at most twice merge_timeout, and installs only
 * the view of that merge. Joins wait meanwhile. Leaves and exclusions do not: any other view
 * cancels the merge.
 *
 * Lineage. Installation is not atomic. A member that misses a merge view has not set up its windows
 * for the other parts, so it must not install the views that follow either. The lineage identifies
 * the last merge view in a view's ancestry, and members install regular views only from their own
 * lineage. After a merge, members exchange their lineage as a confirmation. One that is still
 * waiting then fetches the merge view, and one that never confirms is removed. Members of different
 * lineages are in different parts of the next merge, even if their views list each other. The
 * lineage is 0 before the first merge and in views with JGroups members, which cannot send it.
 *
 * Source: Merger in JGroups 5; JGRP-940, JGRP-1451 and JGRP-2276 describe the difficult cases.
 *
 * Invariant: from reporting its seqno until it installs the merge view or withdraws, a member keeps
 * its view and all its later multicasts. */

#include "layers/gms/gms.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/array.h"
#include "wire/compat.h"

/* Unanswered messages are sent this many times per merge_timeout. With 30% packet loss, all round
 * trips to a member fail about once in ten million merges. */
enum { RETRIES_PER_TIMEOUT = 25 };

/* Requests for this many of a leader's earlier merges are recognized as late. The range is small so
 * that one corrupt id cannot lock the leader out for long. */
enum { STALE_MERGES = 4 };

/* A warning is raised when this many merges in a row have been cancelled, and whenever that number
 * has doubled. Fewer are normal while several leaders compete. Must be a power of two; a guess. */
enum { WARN_AFTER_CANCELLED = 4 };

/* ---- Messages ---- */

static struct gms_merge_id id_of(const struct neap_gms_hdr *hdr)
{
  return (struct gms_merge_id){hdr->initiator, (uint32_t)hdr->merge};
}

static bool has_id(const struct neap_gms_hdr *hdr, const struct gms_merge_id *id)
{
  return hdr->bits & NEAP_GMS_HAS_MERGE_ID && neap_addr_equal(&hdr->initiator, &id->leader) &&
         (uint32_t)hdr->merge == id->number;
}

static bool is_current(const struct gms *g, const struct neap_gms_hdr *hdr)
{
  return g->merge.role && has_id(hdr, &g->merge.id);
}

/* Returns a new message for `to`, owned by the caller, whose GMS header has `type` and `id`. */
struct neap_msg *gms_merge_msg_new(
  struct gms *g, struct neap_peer *to, int type, struct gms_merge_id id)
{
  /* The merge timer repeats messages, except between a delegate and its subgroup, or if the
   * receiver does not expect that. A message that is sent only once must be reliable. */
  bool is_within_subgroup =
    type == NEAP_GMS_GET_DIGEST || type == NEAP_GMS_DIGEST_RSP || type == NEAP_GMS_VIEW;
  bool is_reliable = !peer_can(to, REPEAT_MERGE_MESSAGES) || is_within_subgroup;
  struct neap_msg *m = neap_msg_new_internal(
    &g->layer, to, NEAP_OOB | NEAP_NO_FC | (is_reliable ? 0 : NEAP_NO_RELIABILITY));
  *neap_gms_hdr_put(m, &g->layer) = (struct neap_gms_hdr){.type = (int8_t)type,
    .bits = NEAP_GMS_HAS_MERGE_ID,
    .member = type == NEAP_GMS_MERGE_REQ ? id.leader : (struct neap_addr){.kind = NEAP_ADDR_NONE},
    .initiator = id.leader,
    .merge = (int32_t)id.number};
  return m;
}

/* Sends `m` with the payload that `w` has written to `bytes`. A member that can read extensions
 * also gets the epochs of `digest` and the values that rank the parts. */
static void send_with_extension(struct gms *g, struct neap_msg *m, const uint8_t *bytes,
  struct neap_writer *w, const struct neap_digest *digest)
{
  uint32_t len = (uint32_t)(w->at - bytes);
  gms_write_epochs(w, digest);
  neap_msg_init_body(m, bytes, neap_written(w, bytes));
  struct neap_slice epochs = neap_msg_split_body(m, len);
  if (peer_can(m->to, USE_EXTENSION))
    *neap_gms_ext_hdr_put(m, &g->layer) = (struct neap_gms_ext_hdr){.type = NEAP_GMS_MERGE,
      .epochs = epochs,
      .lineage = g->lineage,
      .founder = g->founding.id,
      .age = gms_group_age(g),
      .priority = g->merge.priority};
  gms_send(g, m);
}

/* Sends the last installed merge view and its digest, as a VIEW or INSTALL_MERGE message. */
void gms_send_merge_view(struct gms *g, struct neap_peer *to, int type)
{
  uint8_t bytes[NEAP_SLAB_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_bytes(&w, g->last_merge.payload, g->last_merge.len);
  send_with_extension(
    g, gms_merge_msg_new(g, to, type, g->last_merge.id), bytes, &w, g->last_merge.digest);
}

static void send_rejection(struct gms *g, struct neap_peer *to, struct gms_merge_id id)
{
  struct neap_msg *m = gms_merge_msg_new(g, to, NEAP_GMS_MERGE_RSP, id);
  struct neap_gms_hdr hdr = *neap_gms_hdr_get(m, &g->layer);
  hdr.bits |= NEAP_GMS_MERGE_REJECTED;
  *neap_gms_hdr_put(m, &g->layer) = hdr;
  gms_send(g, m);
}

/* Sends the seqnos collected so far to the member that asked for them. */
static void send_response(struct gms *g)
{
  uint8_t bytes[NEAP_SLAB_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_digest *digest = neap_digest_new(g->merge.count);
  struct neap_peer *to = g->merge.requester, *members[NEAP_MEMBERS_MAX];
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    const struct gms_candidate *c = gms_find_candidate(g, view->members[i]);
    if (!c || !c->answered) continue;
    members[digest->count] = c->peer;
    neap_digest_add(digest, c->entry);
  }
  int type = NEAP_GMS_MERGE_RSP;
  if (g->merge.role == GMS_MERGE_PARTICIPANT) {
    type = NEAP_GMS_DIGEST_RSP;
    neap_write_u16(&w, NEAP_VD_DIGEST | NEAP_VD_MEMBERS);
    neap_write_digest(&w, digest);
  } else if (peer_can(to, REPORT_WHOLE_VIEW)) {
    neap_write_view_digest(&w, view, digest);
  } else {
    neap_write_u16(&w, NEAP_VD_VIEW | NEAP_VD_DIGEST);
    neap_write_view_id(&w, &view->creator, view->number);
    neap_write_peers(&w, members, digest->count);
    neap_write_digest_pairs(&w, digest);
  }
  send_with_extension(g, gms_merge_msg_new(g, to, type, g->merge.id), bytes, &w, digest);
  neap_digest_unref(digest);
  g->merge.responded = true;
}

/* ---- Beginning and ending ---- */

/* Returns the candidate for `peer`, or NULL. The result is valid until a candidate is added. */
struct gms_candidate *gms_find_candidate(const struct gms *g, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < g->merge.count; i++)
    if (g->merge.candidates[i].peer == peer) return &g->merge.candidates[i];
  return NULL;
}

/* Adds a candidate and returns it. Returns NULL if it exists or there are too many. */
struct gms_candidate *gms_add_candidate(
  struct gms *g, struct neap_peer *peer, struct neap_view *view)
{
  if (g->merge.count == NEAP_MEMBERS_MAX || gms_find_candidate(g, peer)) return NULL;
  NEAP_ARRAY_RESERVE(g->merge.candidates, g->merge.capacity, g->merge.count + 1);
  struct gms_candidate *c = &g->merge.candidates[g->merge.count++];
  *c = (struct gms_candidate){
    .peer = neap_peer_ref(peer), .delegate = peer, .view = neap_view_ref(view)};
  return c;
}

/* Enters a merge, and starts to obtain this member's seqno from the lower layers. */
void gms_begin_merge(
  struct gms *g, enum gms_merge_role role, struct gms_merge_id id, struct neap_peer *requester)
{
  g->merge.role = (uint8_t)role;
  g->merge.id = id;
  g->merge.requester = neap_peer_ref(requester);
  g->merge.started_at = neap_now(&g->layer);
  g->merge.responded = false;
  g->merge.recent[g->metrics.merge_attempts++ % GMS_RECENT_MERGES] = id;
  gms_add_candidate(g, gms_self(g), gms_view(g));
  neap_timer_start(&g->layer, &g->merge.timer, g->params.merge_timeout / RETRIES_PER_TIMEOUT);
  g->merge.priority = g->params.merge_priority;
  g->merge.hold_id = ++g->holds_taken;
  neap_query_down(&g->layer, &NEAP_EVENT(prepare_merge, .hold_id = g->merge.hold_id));
}

static void clear_merge(struct gms *g)
{
  for (uint32_t i = 0; i < g->merge.count; i++) {
    neap_peer_unref(g->merge.candidates[i].peer);
    neap_view_unref(g->merge.candidates[i].view);
  }
  neap_peer_unref(g->merge.requester);
  neap_timer_stop(&g->merge.timer);
  g->merge.requester = NULL;
  g->merge.role = GMS_MERGE_NONE;
  g->merge.count = 0;
  g->merge.hold_id = 0;
}

static void end_merge(struct gms *g)
{
  if (g->merge.hold_id)
    neap_event_down(&g->layer, &NEAP_EVENT(release, .hold_id = g->merge.hold_id));
  clear_merge(g);
  gms_schedule_view_change(g);
}

/* Withdraws from the current merge, if any, for a printf-style reason. Notifies the leader and the
 * members that this one has asked. */
void gms_cancel_merge(struct gms *g, const char *format, ...)
{
  va_list list;
  if (!g->merge.role) return;
  va_start(list, format);
  vsnprintf(g->merge.failure, sizeof g->merge.failure, format, list);
  va_end(list);
  g->metrics.merges_cancelled++;
  uint32_t count = ++g->merge.cancelled_in_a_row;
  if (count >= WARN_AFTER_CANCELLED && !(count & (count - 1)))
    neap_warn(&g->layer, NULL, "%u merges in a row were cancelled; the last because %s", count,
      g->merge.failure);
  gms_log_decision(g, g->merge.requester, "merge_cancelled", g->merge.failure);
  if (g->merge.role == GMS_MERGE_RESPONDER) send_rejection(g, g->merge.requester, g->merge.id);
  for (uint32_t i = 1; i < g->merge.count; i++)
    gms_send(
      g, gms_merge_msg_new(g, g->merge.candidates[i].peer, NEAP_GMS_CANCEL_MERGE, g->merge.id));
  end_merge(g);
}

/* Frees all merge state without notifying anybody. Call this only when the stack closes. */
void gms_free_merge(struct gms *g)
{
  clear_merge(g);
  free(g->merge.candidates);
  free(g->last_merge.payload);
  neap_digest_unref(g->last_merge.digest);
}

/* ---- Collecting seqnos ---- */

/* Returns true if a response from `c` is still expected. */
bool gms_merge_awaits(const struct gms *g, const struct gms_candidate *c)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, c->peer);
  return !c->answered && c->delegate == c->peer && !(p && p->suspected);
}

/* Responds, or as leader creates the merge view, if all seqnos have arrived or the time is up.
 * Cancels a merge that has lasted for twice merge_timeout. */
static void advance_merge(struct gms *g)
{
  char name[NEAP_ADDR_TEXT];
  if (!g->merge.role) return;
  bool is_leader = g->merge.role == GMS_MERGE_LEADER;
  uint64_t elapsed = neap_now(&g->layer) - g->merge.started_at;
  if (elapsed >= 2 * g->params.merge_timeout) {
    gms_cancel_merge(g, "%s did not complete the merge within twice gms.merge_timeout",
      neap_peer_text(g->merge.requester, name));
    return;
  }
  if (g->merge.responded || !g->merge.candidates[0].answered) return;
  /* A subgroup has half the time, so that its response reaches the leader in time. */
  if (elapsed < (is_leader ? g->params.merge_timeout : g->params.merge_timeout / 2))
    for (uint32_t i = 0; i < g->merge.count; i++)
      if (gms_merge_awaits(g, &g->merge.candidates[i])) return;
  if (is_leader)
    gms_complete_merge(g);
  else
    send_response(g);
}

/* Repeats unanswered merge messages, and ends waits that have exceeded their time limit. */
void gms_on_merge_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  neap_timer_start(layer, timer, g->params.merge_timeout / RETRIES_PER_TIMEOUT);
  advance_merge(g);
  if (g->merge.role == GMS_MERGE_LEADER) gms_send_merge_reqs(g, true);
  if (g->merge.role == GMS_MERGE_RESPONDER && g->merge.responded &&
      peer_can(g->merge.requester, REPEAT_MERGE_MESSAGES))
    send_response(g);
}

/* Takes the answer to the prepare_merge query. */
void gms_on_merge_prepared(struct gms *g, const struct neap_prepare_merge_event *event)
{
  const struct neap_digest_entry *entry = neap_digest_find(event->digest, gms_self(g));
  if (!g->merge.role || event->hold_id != g->merge.hold_id) return;
  if (!entry) {
    gms_cancel_merge(g, "the reliable multicast layer does not answer prepare_merge");
    return;
  }
  struct gms_candidate *own = &g->merge.candidates[0];
  own->answered = true;
  own->entry = *entry;
  own->lineage = g->lineage;
  own->founding = g->founding;
  own->priority = g->merge.priority;
  advance_merge(g);
}

/* True if this member has recently entered the merge `id`, or one that its leader started later. */
static bool is_stale(const struct gms *g, struct gms_merge_id id)
{
  for (unsigned i = 0; i < GMS_RECENT_MERGES; i++) {
    const struct gms_merge_id *recent = &g->merge.recent[i];
    uint32_t merges_since = recent->number - id.number; /* Wraps around if `id` is newer. */
    if (neap_addr_equal(&recent->leader, &id.leader) && merges_since < STALE_MERGES) return true;
  }
  return false;
}

/* Returns true if this member is free for the merge that `hdr` names. It must not enter a merge
 * twice: the leader might use the first response, although the member has since changed its view
 * and purged multicasts. */
static bool accept_merge(struct gms *g, const struct neap_gms_hdr *hdr)
{
  if (g->state != GMS_MEMBER || is_stale(g, id_of(hdr))) return false;
  if (neap_addr_equal(&hdr->initiator, &gms_self(g)->addr)) return false;
  if (neap_addr_equal(&hdr->initiator, &g->merge.id.leader)) {
    /* The view of the current merge may still be on its way. Abandoning it could repeat for ever on
     * a slow path. A leader that answers repeated responses will report the outcome. */
    if (!gms_leader_can(g, REPEAT_MERGE_MESSAGES))
      gms_cancel_merge(g, "the leader started another merge");
  }
  return !g->merge.role;
}

static void on_merge_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  struct neap_addr addr;
  char reason[NEAP_EVENT_TEXT];
  if (is_current(g, hdr)) {
    /* With overlapping views, a JGroups member's GET_DIGEST can precede the leader's request. */
    if (g->merge.role != GMS_MERGE_PARTICIPANT) return;
    neap_peer_unref(g->merge.requester);
    g->merge.requester = neap_peer_ref(m->from);
    g->merge.role = GMS_MERGE_RESPONDER;
    g->merge.responded = false;
  } else if (!neap_compat_is_incompatible(m->from, reason) && accept_merge(g, hdr)) {
    gms_begin_merge(g, GMS_MERGE_RESPONDER, id_of(hdr), m->from);
  } else {
    send_rejection(g, m->from, id_of(hdr));
    return;
  }
  struct neap_addrs it = neap_addrs_of((struct neap_slice){m->body, m->len});
  while (neap_addrs_next(&it, &addr)) {
    struct neap_peer *peer = neap_peer_find(g->layer.stack, &addr);
    if (peer && neap_in_view(gms_view(g), peer) && gms_add_candidate(g, peer, gms_view(g)))
      gms_send(g, gms_merge_msg_new(g, peer, NEAP_GMS_GET_DIGEST, g->merge.id));
  }
}

static void on_digest_rsp(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  struct neap_view_digest payload;
  struct gms_candidate *c = gms_find_candidate(g, m->from);
  if (g->merge.role != GMS_MERGE_RESPONDER || !c || c->answered) return;
  /* The response of a JGroups member has no merge id. */
  if (hdr->bits & NEAP_GMS_HAS_MERGE_ID && !is_current(g, hdr)) return;
  neap_view_digest_read((struct neap_slice){m->body, m->len}, &payload);
  struct neap_digest *digest = gms_read_digest(g, &payload, gms_view(g));
  const struct neap_digest_entry *entry = neap_digest_find(digest, m->from);
  if (entry) c->entry = *entry;
  c->answered = entry != NULL;
  g->metrics.malformed += !entry;
  neap_digest_unref(digest);
}

/* Tells a member that still waits for the outcome of an earlier merge how it ended. */
static void on_late_response(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  if (hdr->bits & NEAP_GMS_MERGE_REJECTED) return;
  if (has_id(hdr, &g->last_merge.id) && neap_digest_find(g->last_merge.digest, m->from))
    gms_send_merge_view(g, m->from, NEAP_GMS_INSTALL_MERGE);
  else
    gms_send(g, gms_merge_msg_new(g, m->from, NEAP_GMS_CANCEL_MERGE, id_of(hdr)));
}

/* ---- Confirmation ---- */

static void send_lineage(struct gms *g, struct neap_peer *to, int type)
{
  struct neap_msg *m = neap_msg_new_internal(&g->layer, to, NEAP_OOB | NEAP_NO_RELIABILITY);
  *neap_gms_ext_hdr_put(m, &g->layer) =
    (struct neap_gms_ext_hdr){.type = (uint8_t)type, .lineage = g->lineage};
  gms_send(g, m);
}

/* Returns true if `peer` has yet to confirm that it installed the last merge view. */
bool gms_is_unconfirmed(const struct gms *g, const struct neap_peer *peer)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  return g->lineage && !peer->self && p && p->lineage != g->lineage && !p->diverged &&
         neap_digest_find(g->last_merge.digest, peer);
}

/* Counts a member's confirmation as its ack of the merge view. */
static void count_confirmation(struct gms *g, struct gms_peer *p)
{
  if (g->lineage && p->lineage == g->lineage && p->acked < g->last_merge.number)
    p->acked = g->last_merge.number;
}

/* Records which merge view the sender of `m` has installed, and replies if it asks for that. */
void gms_on_lineage(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *ext)
{
  if (g->state != GMS_MEMBER || !peer_can(m->from, TRACK_LINEAGE)) return;
  if (m->from->self || (!g->merge.role && !neap_in_view(gms_view(g), m->from))) return;
  struct gms_peer *p = gms_peer_state(g, m->from);
  p->lineage = ext->lineage;
  count_confirmation(g, p);
  gms_check_acks(g);
  if (ext->type != NEAP_GMS_LINEAGE_REQ) return;
  if (ext->lineage == g->lineage)
    send_lineage(g, m->from, NEAP_GMS_LINEAGE);
  else if (g->merge.role)
    gms_request_view(g, m->from);
}

/* Asks for missing confirmations of a merge view. After twice merge_timeout, marks the members that
 * have not confirmed it for removal. */
void gms_on_confirm_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  /* Counting requests rather than time keeps a member that was paused from removing the others. */
  bool expired = g->last_merge.requests++ >= 2 * RETRIES_PER_TIMEOUT;
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    struct neap_peer *peer = gms_view(g)->members[i];
    if (!gms_is_unconfirmed(g, peer)) continue;
    if (expired) {
      gms_peer_state(g, peer)->diverged = true;
    } else {
      send_lineage(g, peer, NEAP_GMS_LINEAGE_REQ);
      neap_timer_start(layer, timer, g->params.merge_timeout / RETRIES_PER_TIMEOUT);
    }
  }
  if (expired) gms_on_departure(g);
}

/* ---- Installing the merge view ---- */

/* Sets first_of[i], which must be 0, to the rank of the first member in the part of member i. Two
 * members share a part if the same subviews list them. The subviews of a Neap leader are already
 * disjoint, but those of JGroups can overlap. All members therefore start in one part, and each
 * subview splits every part into the members that it lists and the rest. */
static void assign_parts(struct gms *g, const struct neap_view *view,
  const struct neap_merge_view_parts *encoded, uint16_t *first_of)
{
  struct neap_subviews subviews = neap_subviews_of(encoded);
  struct neap_subview subview;
  struct neap_addr addr;
  while (neap_subviews_next(&subviews, &subview)) {
    bool listed[NEAP_MEMBERS_MAX] = {0};
    uint16_t split_to[NEAP_MEMBERS_MAX] = {0}; /* For each part, the one split from it, or 0. */
    while (neap_subview_member(&subview, &addr)) {
      const struct neap_peer *peer = neap_peer_find(g->layer.stack, &addr);
      if (peer && neap_in_view(view, peer)) listed[neap_rank(view, peer)] = true;
    }
    for (uint32_t i = 0; i < view->count; i++) {
      uint16_t first = first_of[i];
      if (listed[i] == listed[first]) continue;
      if (!split_to[first]) split_to[first] = (uint16_t)i;
      first_of[i] = split_to[first];
    }
  }
}

/* Fills in the parts and the reunited members of `view`, both in view order. */
static void read_parts(
  struct gms *g, struct neap_view *view, const struct neap_merge_view_parts *encoded)
{
  uint16_t first_of[NEAP_MEMBERS_MAX] = {0};
  assign_parts(g, view, encoded, first_of);
  neap_view_set_merged(view);
  uint16_t own = first_of[neap_rank(view, gms_self(g))];
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *members[NEAP_MEMBERS_MAX];
    uint32_t count = 0;
    for (uint32_t k = i; first_of[i] == i && k < view->count; k++)
      if (first_of[k] == i) members[count++] = view->members[k];
    if (count) neap_view_add_part(view, members, count);
    /* The second condition matters if a JGroups leader has used outdated subviews. */
    if (first_of[i] != own || !neap_in_view(gms_view(g), view->members[i]))
      view->reunited[view->reunited_count++] = view->members[i];
  }
}

/* Forgets the reasons to remove the members of a merge view that the merge has made obsolete. */
static void readmit_members(struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->count; i++) {
    struct gms_peer *p = gms_peer_state(g, view->members[i]);
    p->diverged = p->join_cancelled = p->needs_join_rsp = false;
    if (neap_is_reunited(view, p->peer)) p->suspected = p->leaving = false;
    count_confirmation(g, p);
  }
}

/* Passes the installed merge view on to the members that this one has asked, and confirms it. */
static void announce_merge_view(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  int type = g->merge.role == GMS_MERGE_LEADER ? NEAP_GMS_INSTALL_MERGE : NEAP_GMS_VIEW;
  for (uint32_t i = 1; i < g->merge.count; i++) {
    const struct gms_candidate *c = &g->merge.candidates[i];
    if (!neap_in_view(view, c->peer))
      gms_send(g, gms_merge_msg_new(g, c->peer, NEAP_GMS_CANCEL_MERGE, g->merge.id));
    else if (c->delegate == c->peer)
      gms_send_merge_view(g, c->peer, type);
  }
  if (!g->lineage) return;
  for (uint32_t i = 0; i < view->count; i++)
    if (!view->members[i]->self) send_lineage(g, view->members[i], NEAP_GMS_LINEAGE);
  g->last_merge.requests = 0;
  neap_timer_start(&g->layer, &g->last_merge.timer, g->params.merge_timeout / RETRIES_PER_TIMEOUT);
  if (g->is_coordinator) gms_await_acks(g);
}

/* Installs and announces the view of the current merge, which ends. `body` is the valid encoding of
 * `view` and `digest`. */
void gms_install_merge_view(
  struct gms *g, struct neap_view *view, struct neap_digest *digest, struct neap_slice body)
{
  struct neap_view_digest payload;
  struct neap_merge_view_parts encoded;
  char reason[GMS_TEXT_SIZE];
  neap_view_digest_read(body, &payload);
  neap_merge_view_parts_read(payload.merge_view, &encoded);
  read_parts(g, view, &encoded);
  gms_rank_unranked_parts(g, view);

  NEAP_ARRAY_RESERVE(g->last_merge.payload, g->last_merge.capacity, body.len);
  memcpy(g->last_merge.payload, body.at, body.len);
  neap_digest_unref(g->last_merge.digest);
  g->last_merge.len = body.len;
  g->last_merge.digest = neap_digest_ref(digest);
  g->last_merge.id = g->merge.id;
  g->last_merge.number = g->first_view_number = view->number;
  /* The random bytes of the creator's address make this a hash of the view id. gms_install_view()
   * resets it to 0 if a member cannot track lineages. */
  g->lineage = view->creator.words[1] + view->number;
  g->merge.failure[0] = '\0';
  g->merge.cancelled_in_a_row = 0;
  g->metrics.merges++;
  snprintf(reason, sizeof reason, "%u members from %u subgroup%s", view->count, view->part_count,
    view->part_count == 1 ? "" : "s");
  gms_log_decision(g, g->merge.requester, "merged", reason);

  readmit_members(g, view);
  gms_install_view(g, neap_view_ref(view), digest);
  announce_merge_view(g);
  gms_take_over_merged(g);
  gms_forward_leave_reqs(g);
  end_merge(g);
}

/* Returns true if `m` is the outcome of the current merge, and its `view` and `digest` are complete
 * and agree with this member's response. */
static bool can_install(
  struct gms *g, struct neap_msg *m, const struct neap_view *view, const struct neap_digest *digest)
{
  const struct neap_gms_hdr *hdr = neap_gms_hdr_get(m, &g->layer);
  if (!g->merge.role || !g->merge.responded || view->number <= gms_view(g)->number) return false;
  bool is_forwarded = !(hdr->bits & NEAP_GMS_HAS_MERGE_ID) && neap_in_view(gms_view(g), m->from) &&
                      !gms_leader_can(g, KEEP_MERGE_ID);
  if (!is_forwarded && !is_current(g, hdr)) return false;
  if (!digest || !neap_in_view(view, gms_self(g))) return false;
  /* The view must fit into the buffer of gms_send_merge_view(). */
  if (m->len + digest->count * GMS_EPOCH_ENTRY_SIZE > NEAP_SLAB_BYTES) return false;
  for (uint32_t i = 0; i < view->count; i++)
    if (!neap_digest_find(digest, view->members[i])) return false;
  /* Multicasts below the reported seqno may have been purged. */
  return neap_digest_find(digest, gms_self(g))->delivered >= g->merge.candidates[0].entry.delivered;
}

/* Installs the merge view in `m` if this member is waiting for it. Returns false if `m` does not
 * contain a valid merge view. */
bool gms_on_merge_view(struct gms *g, struct neap_msg *m)
{
  struct neap_slice body = {m->body, m->len};
  struct neap_view_digest payload;
  struct neap_merge_view_parts encoded;
  if (!neap_view_digest_read(body, &payload) || !payload.merge_view.at) return false;
  neap_merge_view_parts_read(payload.merge_view, &encoded);
  struct neap_view *view = gms_decode_view(g, &encoded.creator, encoded.number, encoded.members);
  if (!view) return false;
  struct neap_digest *digest = gms_read_digest(g, &payload, view);
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  if (can_install(g, m, view, digest) && !gms_leave_mixed_view(g, view)) {
    if (ext && ext->type == NEAP_GMS_MERGE && gms_read_epochs(ext, digest))
      g->founding = gms_founding_of(g, ext);
    gms_install_merge_view(g, view, digest, body);
  }
  if (neap_view_same_id(gms_view(g), view)) {
    /* A delegate that does not confirm merges by lineage waits for an ordinary ack. */
    if (!peer_can(m->from, TRACK_LINEAGE) && neap_gms_hdr_get(m, &g->layer)->type == NEAP_GMS_VIEW)
      gms_send_ack(g, m->from);
  } else if (neap_in_view(view, gms_self(g))) {
    g->metrics.views_refused++;
  } else if (neap_in_view(gms_view(g), m->from)) {
    gms_on_view_without_self(g, m->from, view);
  }
  neap_digest_unref(digest);
  neap_view_unref(view);
  return true;
}

/* Handles MERGE_REQ, MERGE_RSP, INSTALL_MERGE, CANCEL_MERGE, GET_DIGEST and DIGEST_RSP. */
void gms_on_merge_message(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  char name[NEAP_ADDR_TEXT];
  if (m->from->self || (g->state != GMS_MEMBER && hdr->type != NEAP_GMS_MERGE_REQ)) return;
  if (hdr->type != NEAP_GMS_DIGEST_RSP &&
      (!(hdr->bits & NEAP_GMS_HAS_MERGE_ID) || hdr->initiator.kind != NEAP_ADDR_UUID)) {
    g->metrics.malformed++;
    return;
  }
  switch (hdr->type) {
  case NEAP_GMS_MERGE_REQ:
    on_merge_req(g, m, hdr);
    break;
  case NEAP_GMS_GET_DIGEST:
    if (neap_in_view(gms_view(g), m->from) && accept_merge(g, hdr))
      gms_begin_merge(g, GMS_MERGE_PARTICIPANT, id_of(hdr), m->from);
    break;
  case NEAP_GMS_DIGEST_RSP:
    gms_on_polled_digest(g, m);
    on_digest_rsp(g, m, hdr);
    break;
  case NEAP_GMS_MERGE_RSP:
    if (!is_current(g, hdr))
      on_late_response(g, m, hdr);
    else if (g->merge.role == GMS_MERGE_LEADER)
      gms_on_merge_rsp(g, m, hdr);
    break;
  case NEAP_GMS_INSTALL_MERGE:
    if (!gms_leave_unsupported_view(g, m) && !gms_on_merge_view(g, m)) g->metrics.malformed++;
    break;
  case NEAP_GMS_CANCEL_MERGE:
    if (is_current(g, hdr))
      gms_cancel_merge(g, "%s cancelled the merge", neap_peer_text(m->from, name));
    break;
  }
  advance_merge(g);
}
