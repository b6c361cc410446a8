/* Receiving and installing views, and resolving conflicts between them.
 *
 * A received view is installed if it has a higher number than the current view, it includes this
 * member, and both its sender and its creator are in the current view. Otherwise:
 *
 *   - A duplicate of the current view is ignored.
 *   - For a delta against a view that this member does not have, the full view is requested
 *     (JGRP-2421).
 *   - If another coordinator multicasts a view whose number is too low, it is sent the current
 *     view, so that it can create one that supersedes both.
 *   - If the view omits this member, the group has split. The members of that view are removed from
 *     the local view. All members keep their addresses, and the two sides can merge later.
 *   - If the view has a JGroups member whose address Neap does not support, this member leaves.
 *   - A view from a non-member is dropped. If it lists this member, the creator gets a LEAVE_REQ.
 *
 * Only a merge view (see merge.c) can reunite members, because only its digest tells them where to
 * resume each other's multicasts. A regular view is therefore refused if it brings back a former
 * member, or if it descends from a different merge than the current view.
 *
 * Views that arrive before the join response are ignored. The join digest predates them, so the
 * reliable multicast layer delivers them after the join.
 *
 * An excluded member may miss the view that removes it. The coordinator therefore also sends it an
 * exclusion notice. Any member repeats it if failure detection reports further traffic. */

#include "layers/gms/gms.h"

#include "base/minmax.h"
#include "base/text.h"

#include <stdio.h>

/* Upper limit of the exponential backoff when polling for a view. The value is a guess. */
#define MAX_VIEW_POLL_INTERVAL NEAP_S(10)

/* More views than a group can plausibly create while a member is away. */
#define MAX_VIEW_JUMP (UINT64_C(1) << 32)

static bool created_by(const struct neap_view *view, const struct neap_peer *peer)
{
  return neap_addr_equal(&view->creator, &peer->addr);
}

/* Validates a view id from the network. The number must fit a Java long, and so must those of all
 * later views, so one corrupt message must not use up the range. The permitted jump grows with each
 * refusal, so that a subgroup that really is far ahead can still merge. */
static bool accept_view_id(struct gms *g, const struct neap_addr *creator, uint64_t number)
{
  if (creator->kind != NEAP_ADDR_UUID || number > INT64_MAX) return false;
  if (!gms_view(g) || number <= g->max_view_number) return true;
  if ((number - g->max_view_number) / MAX_VIEW_JUMP <= g->jumps_refused) return true;
  g->jumps_refused++;
  return false;
}

/* Creates a view, owned by the caller, from an encoded address list. Returns NULL if the view id
 * is invalid, or if the list is empty, too long or has a duplicate or unusable address. */
struct neap_view *gms_decode_view(
  struct gms *g, const struct neap_addr *creator, uint64_t number, struct neap_slice members)
{
  if (!accept_view_id(g, creator, number)) return NULL;
  return neap_view_decode(g->layer.stack, creator, number, members, gms_view(g));
}

/* ---- Sending views and acks ---- */

/* Sends VIEW_ACK for the current view, unless `to` is this member. */
void gms_send_ack(struct gms *g, struct neap_peer *to)
{
  if (to->self) return;
  struct neap_msg *m = gms_msg_new(g, to, NEAP_OOB | NEAP_NO_FC, NEAP_GMS_VIEW_ACK, NULL);
  if (peer_can(to, USE_EXTENSION))
    *neap_gms_ext_hdr_put(m, &g->layer) =
      (struct neap_gms_ext_hdr){.type = NEAP_GMS_INSTALLED, .number = gms_view(g)->number};
  gms_send(g, m);
}

/* Adds this member's lineage, if it has one, to the VIEW message `m`. It takes the place of the
 * merge id, because a receiver outside the view may be unable to read extensions. */
void gms_put_lineage(struct gms *g, struct neap_msg *m)
{
  if (!g->lineage) return;
  struct neap_gms_hdr hdr = *neap_gms_hdr_get(m, &g->layer);
  hdr.bits |= NEAP_GMS_HAS_MERGE_ID;
  hdr.initiator = (struct neap_addr){.kind = NEAP_ADDR_UUID, .words = {0, g->lineage}};
  *neap_gms_hdr_put(m, &g->layer) = hdr;
}

static void send_full_view(struct gms *g, struct neap_peer *to, unsigned flags)
{
  uint8_t bytes[NEAP_SLAB_BYTES / 2];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_view_digest(&w, gms_view(g), NULL);
  struct neap_msg *m = gms_msg_new(g, to, NEAP_OOB | NEAP_NO_FC | flags, NEAP_GMS_VIEW, NULL);
  gms_put_lineage(g, m);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  if (peer_can(to, USE_EXTENSION)) gms_annotate_view(g, m);
  gms_send(g, m);
}

/* Unicasts the current view to `to`, as a complete member list rather than a delta. */
void gms_send_view(struct gms *g, struct neap_peer *to)
{
  if (gms_view(g)->merged)
    gms_send_merge_view(g, to, NEAP_GMS_VIEW);
  else
    send_full_view(g, to, 0);
}

/* Sends an unreliable copy of the current view, which overtakes all data that waits for `to`. A
 * merge view needs none, because it is not multicast. */
void gms_expedite_view(struct gms *g, struct neap_peer *to)
{
  if (peer_can(to, TAKE_EARLY_VIEW) && !gms_view(g)->merged)
    send_full_view(g, to, NEAP_NO_RELIABILITY);
}

/* Resends the view or view ack that a reset of the unicast connection to `to` may have discarded.
 * Join and leave requests are not resent here, because they have their own timeouts. */
void gms_on_connection_reset(struct gms *g, struct neap_peer *to)
{
  const struct neap_view *view = gms_view(g);
  if (g->state != GMS_MEMBER || !neap_in_view(view, to)) return;
  bool is_creator = created_by(view, gms_self(g));
  bool needs_ack = !is_creator || neap_addr_equal(&to->addr, &g->last_remote_creator);
  /* Without the view number in the extension, a repeated ack could count for a later view. */
  if (needs_ack && peer_can(to, USE_EXTENSION)) gms_send_ack(g, to);
  if (is_creator && gms_peer_state(g, to)->acked < view->number) gms_send_view(g, to);
}

/* Sends GET_VIEW to the member `to`. That member replies with its view, unless both members have
 * the same view. */
void gms_request_view(struct gms *g, struct neap_peer *to)
{
  if (!gms_view(g) || to->self) return;
  uint8_t bytes[64];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u8(&w, 1); /* Presence flag: a view id follows. */
  neap_write_view_id(&w, &gms_view(g)->creator, gms_view(g)->number);
  struct neap_msg *m = gms_msg_new(g, to, NEAP_OOB | NEAP_NO_FC, NEAP_GMS_GET_VIEW, NULL);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  gms_send(g, m);
}

/* Answers the GET_VIEW request `m` with the current view, unless the sender already has it. */
void gms_on_get_view(struct gms *g, struct neap_msg *m)
{
  struct neap_addr creator;
  struct neap_reader r = neap_reader_of(m->body, m->len);
  if (!gms_view(g) || !m->to) return; /* A multicast is filler. */
  if (neap_reader_remaining(&r) && neap_read_u8(&r)) {
    neap_read_addr(&r, &creator);
    uint64_t number = neap_read_clong(&r);
    if (r.fault) g->metrics.malformed++;
    if (r.fault || neap_view_compare(gms_view(g), number, &creator) == 0) return;
  }
  gms_send_view(g, m->from);
}

/* ---- Exclusion ---- */

/* Tells `peer` that the members of `view` have gone on without it, if it can read the notice. */
void gms_send_excluded(struct gms *g, struct neap_peer *peer, const struct neap_view *view)
{
  uint8_t bytes[NEAP_SLAB_BYTES / 2];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  if (!peer_can(peer, USE_EXTENSION)) return;
  neap_write_peers(&w, view->members, view->count);
  struct neap_msg *m = neap_msg_new_internal(&g->layer, peer, NEAP_OOB | NEAP_NO_RELIABILITY);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  *neap_gms_ext_hdr_put(m, &g->layer) = (struct neap_gms_ext_hdr){.type = NEAP_GMS_EXCLUDED,
    .number = view->number,
    .creator = view->creator,
    .members = neap_msg_split_body(m, 0)};
  g->metrics.exclusion_notices_sent++;
  gms_send(g, m);
}

/* Returns true if `peer` is among the members that were removed most recently. */
static bool is_former_member(const struct gms *g, const struct neap_peer *peer)
{
  for (uint64_t i = 0; i < neap_min(g->former_count, GMS_MAX_FORMER_MEMBERS); i++)
    if (neap_addr_equal(&g->former_members[i], &peer->addr)) return true;
  return false;
}

/* Tells a former member that it has been excluded (see gms_send_excluded()). Returns false, and
 * sends nothing, if `peer` is not one of the remembered former members. */
bool gms_notify_former_member(struct gms *g, struct neap_peer *peer)
{
  if (neap_in_view(gms_view(g), peer) || !is_former_member(g, peer)) return false;
  gms_send_excluded(g, peer, gms_view(g));
  return true;
}

/* Acts on a notice that a view has excluded this member. See gms_on_view_without_self(). A member
 * whose join has not completed starts again under a new address. */
void gms_on_excluded(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr)
{
  if (g->state == GMS_JOINING && m->from == g->join.asked) gms_restart_join(g, "excluded by");
  if (g->state != GMS_MEMBER && g->state != GMS_LEAVING) return;
  if (!neap_in_view(gms_view(g), m->from)) {
    g->metrics.dropped_non_member++;
    return;
  }
  struct neap_view *view = gms_decode_view(g, &hdr->creator, hdr->number, hdr->members);
  if (view && !neap_in_view(view, gms_self(g)))
    gms_on_view_without_self(g, m->from, view);
  else
    g->metrics.malformed++;
  neap_view_unref(view);
}

static bool has_all_other_members(const struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    const struct neap_peer *peer = gms_view(g)->members[i];
    if (!peer->self && !neap_in_view(view, peer)) return false;
  }
  return true;
}

/* Marks the members of the competing `view` for removal from the local view. */
static void remove_members_of(struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->count; i++)
    if (neap_in_view(gms_view(g), view->members[i]))
      gms_peer_state(g, view->members[i])->diverged = true;
  gms_on_departure(g);
}

/* Stops waiting for a merge after this member's exclusion. Does nothing if it is not waiting. */
void gms_clear_exclusion(struct gms *g)
{
  neap_timer_stop(&g->exclusion.timer);
  neap_view_unref(g->exclusion.view);
  g->exclusion.view = NULL;
}

/* Fires if no merge has followed this member's exclusion, and removes the other members. */
void gms_on_exclusion_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  remove_members_of(g, g->exclusion.view);
  gms_clear_exclusion(g);
}

/* Returns true if `from`, whose `view` omits this member, is due to replace the coordinator but has
 * missed this member's join. It may have created that view, or have joined another group. */
static bool has_missed_join(
  const struct gms *g, const struct neap_peer *from, const struct neap_view *view)
{
  return !g->last_merge.number && from == gms_acting_coordinator(g) &&
         from != gms_view(g)->members[0] && !neap_addr_equal(&view->creator, &gms_view(g)->creator);
}

/* Called when the member `from` has sent a view that omits this member. Unless that view is
 * outdated, marks its members for removal from the local view. A leaver completes its leave.
 *
 * If that would leave this member alone, as after a pause, it first waits up to merge_timeout for a
 * merge. Otherwise the application would briefly act as the coordinator of a group of one. */
void gms_on_view_without_self(struct gms *g, struct neap_peer *from, struct neap_view *view)
{
  /* Views from before this member joined or merged naturally lack it. */
  if (view->number <= g->first_view_number && !has_missed_join(g, from, view)) return;
  if (g->state == GMS_LEAVING) {
    gms_finish_leave(g);
    return;
  }
  if (neap_in_view(g->exclusion.view, from)) return;
  if (!gms_peer_state(g, from)->diverged) {
    g->metrics.conflicts++;
    gms_log_decision(g, from, "diverged", "it has installed a view without this member");
  }
  if (!g->exclusion.view && has_all_other_members(g, view) &&
      neap_stack_provides(g->layer.stack, "merge")) {
    g->exclusion.view = neap_view_ref(view);
    neap_timer_start(&g->layer, &g->exclusion.timer, g->params.merge_timeout);
    return;
  }
  remove_members_of(g, view);
}

/* ---- Receiving views ---- */

/* Returns true if the full view in `m` descends from the same merge as the current view. */
static bool has_own_lineage(struct gms *g, struct neap_msg *m, const struct neap_view *view)
{
  const struct neap_gms_hdr *hdr = neap_gms_hdr_get(m, &g->layer);
  bool has_lineage = hdr->bits & NEAP_GMS_HAS_MERGE_ID && hdr->initiator.kind == NEAP_ADDR_UUID;
  uint64_t lineage = has_lineage ? hdr->initiator.words[1] : 0;
  return lineage == g->lineage || !all_can(view, TRACK_LINEAGE);
}

/* Asks the sender of `view` to remove the members that this member has already removed, which
 * happens if the sender missed a view before it took over. Returns true if there are any. */
static bool object_to_former_members(
  struct gms *g, struct neap_peer *from, const struct neap_view *view)
{
  bool found = false;
  for (uint32_t i = 0; i < view->joined_count; i++) {
    const struct neap_peer *peer = view->joined[i];
    /* A former member that cannot change its address may be repeating a failed join. */
    if (!peer_can(peer, CHANGE_ADDRESS) || !is_former_member(g, peer)) continue;
    /* A retransmission of this request could arrive after a merge has made it obsolete. */
    gms_send(
      g, gms_msg_new(g, from, NEAP_OOB | NEAP_NO_RELIABILITY, NEAP_GMS_LEAVE_REQ, &peer->addr));
    found = true;
  }
  g->metrics.views_refused += found;
  return found;
}

static void on_newer_view(
  struct gms *g, struct neap_msg *m, struct neap_view *view, struct neap_digest *digest)
{
  struct neap_peer *creator = neap_peer_find(g->layer.stack, &view->creator);
  if (!neap_in_view(view, gms_self(g))) {
    gms_on_view_without_self(g, m->from, view);
  } else if (creator && neap_in_view(gms_view(g), creator)) {
    if (object_to_former_members(g, m->from, view)) return;
    struct neap_peer *old_creator = neap_peer_find(g->layer.stack, &gms_view(g)->creator);
    const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
    if (ext && ext->type == NEAP_GMS_REASONS) gms_read_reasons(ext->reasons, view);
    gms_infer_leavers(g, view, creator);
    gms_install_view(g, neap_view_ref(view), digest);
    gms_send_ack(g, m->from);
    /* Ack to the previous coordinator too if it is still a member. It may be retaining multicasts
     * for a joiner until it gets this ack. */
    if (old_creator && old_creator != m->from && neap_in_view(view, old_creator))
      gms_send_ack(g, old_creator);
  } else if (gms_is_acting_coordinator(g)) {
    /* The received view was created by a member outside the local view. Supersede it by creating a
     * view with a higher number. */
    g->metrics.conflicts++;
    gms_renew_view(g);
  } else {
    g->metrics.dropped_non_member++;
  }
}

/* Checks a received view for conflicts when its number is too low for it to be installed. If the
 * view omits this member, the group may have split. If it reveals a competing coordinator,
 * this member replies with the current view or creates one with a higher number. */
static void on_older_view(struct gms *g, struct neap_msg *m, struct neap_view *view)
{
  const struct neap_view *current = gms_view(g);
  if (neap_view_same_id(current, view)) return;
  g->metrics.stale++;
  /* The sender also created the current view, so its older view is no sign of a conflict. */
  if (created_by(current, m->from)) return;
  if (!neap_in_view(view, gms_self(g)) &&
      (created_by(view, m->from) || has_missed_join(g, m->from, view)))
    gms_on_view_without_self(g, m->from, view);
  if (g->state == GMS_LEFT || gms_peer_state(g, m->from)->diverged) return;
  if (neap_in_view(g->exclusion.view, m->from)) return;
  if (!m->to && created_by(view, m->from)) {
    /* The sender is acting as coordinator but has missed the current view. Send it that view, so
     * that it can create one with a higher number. */
    g->metrics.conflicts++;
    gms_send_view(g, m->from);
  } else if (m->to && created_by(current, gms_self(g)) && view->number == current->number) {
    /* The sender rejected this coordinator's view because it has a different one with the same
     * number. Supersede both with a higher-numbered view. */
    g->metrics.conflicts++;
    gms_renew_view(g);
  }
}

/* Returns true if `view` can be sent as a delta, which lists only the members that joined or left
 * since `previous`. That requires the remaining members to come first and to keep their order. */
bool gms_is_delta(const struct neap_view *previous, const struct neap_view *view)
{
  uint32_t at = 0;
  for (uint32_t i = 0; i < previous->count; i++)
    if (neap_in_view(view, previous->members[i]) && view->members[at++] != previous->members[i])
      return false;
  return true;
}

/* Builds a new view, owned by the caller, by removing parts->left from the current view and
 * appending parts->joined. Returns NULL if the result is not a valid view. */
static struct neap_view *apply_delta(struct gms *g, const struct neap_delta_view_parts *parts)
{
  struct neap_peer *peers[NEAP_MEMBERS_MAX];
  const struct neap_view *current = gms_view(g);
  struct neap_addr addr;
  uint32_t count = 0;
  for (uint32_t i = 0; i < current->count; i++) {
    bool left = false;
    struct neap_addrs it = neap_addrs_of(parts->left);
    while (!left && neap_addrs_next(&it, &addr))
      left = neap_addr_equal(&addr, &current->members[i]->addr);
    if (!left) peers[count++] = current->members[i];
  }
  struct neap_addrs it = neap_addrs_of(parts->joined);
  while (neap_addrs_next(&it, &addr)) {
    struct neap_peer *peer =
      count < NEAP_MEMBERS_MAX ? neap_peer_intern(g->layer.stack, &addr) : NULL;
    if (!peer) return NULL;
    for (uint32_t i = 0; i < count; i++)
      if (peers[i] == peer) return NULL;
    peers[count++] = peer;
  }
  if (!count || !accept_view_id(g, &parts->creator, parts->number)) return NULL;
  return neap_view_new(g->layer.stack, &parts->creator, parts->number, peers, count, current);
}

/* Decodes the VIEW message `m` into `payload` and returns its view, owned by the caller. Returns
 * NULL if the message is malformed or is an outdated delta view. For a newer delta that is not
 * based on the current view, requests the full view and returns NULL. */
static struct neap_view *read_view(
  struct gms *g, struct neap_msg *m, struct neap_view_digest *payload)
{
  struct neap_view_parts parts;
  struct neap_delta_view_parts delta;
  struct neap_view *view = NULL;
  /* A decoding error zeroes `payload`, so the result need not be checked. */
  neap_view_digest_read((struct neap_slice){m->body, m->len}, payload);
  if (payload->delta_view.at && neap_delta_view_parts_read(payload->delta_view, &delta)) {
    if (delta.number > gms_view(g)->number &&
        neap_view_compare(gms_view(g), delta.old_number, &delta.old_creator) != 0) {
      g->metrics.delta_view_misses++;
      gms_request_view(g, m->from);
      return NULL;
    }
    if (delta.number <= gms_view(g)->number) {
      if (neap_view_compare(gms_view(g), delta.number, &delta.creator) != 0) g->metrics.stale++;
      return NULL;
    }
    view = apply_delta(g, &delta);
  } else if (payload->view.at && neap_view_parts_read(payload->view, &parts)) {
    view = gms_decode_view(g, &parts.creator, parts.number, parts.members);
  }
  if (!view) g->metrics.malformed++;
  return view;
}

/* Returns the digest attached to a view (owned by the caller), or NULL if absent or malformed. */
struct neap_digest *gms_read_digest(
  struct gms *g, const struct neap_view_digest *payload, const struct neap_view *view)
{
  if (payload->digest.at) {
    struct neap_reader r = neap_reader_of(payload->digest.at, payload->digest.len);
    return neap_read_digest(&r, g->layer.stack);
  }
  if (!payload->pairs.at) return NULL;
  struct neap_reader r = neap_reader_of(payload->pairs.at, payload->pairs.len);
  return neap_read_digest_pairs(&r, view->members, view->count);
}

/* Sends LEAVE_REQ if the VIEW message `m` shows that another group's coordinator lists this member
 * in its view. That coordinator still receives this member's heartbeats, so it would otherwise
 * never remove this member. */
static void leave_foreign_view(struct gms *g, struct neap_msg *m)
{
  struct neap_view_digest payload;
  struct neap_view_parts parts;
  struct neap_addr addr;
  /* A decoding error zeroes `payload`, so the result need not be checked. */
  neap_view_digest_read((struct neap_slice){m->body, m->len}, &payload);
  if (!payload.view.at || !neap_view_parts_read(payload.view, &parts)) return;
  if (!neap_addr_equal(&parts.creator, &m->from->addr)) return;
  struct neap_addrs it = neap_addrs_of(parts.members);
  while (neap_addrs_next(&it, &addr)) {
    if (!neap_addr_equal(&addr, &gms_self(g)->addr)) continue;
    gms_send(g, gms_msg_new(g, m->from, NEAP_OOB, NEAP_GMS_LEAVE_REQ, &addr));
    return;
  }
}

/* Installs and acks the view in the VIEW message `m` if it is newer than the current view. A view
 * that omits this member splits the group instead. A view from a competing coordinator can
 * trigger a new view with a higher number. The top of view.c lists all cases. */
void gms_on_view(struct gms *g, struct neap_msg *m)
{
  struct neap_view_digest payload;
  if (g->state != GMS_MEMBER && g->state != GMS_LEAVING) return;
  if (gms_leave_unsupported_view(g, m) || gms_on_merge_view(g, m)) return;
  if (!neap_in_view(gms_view(g), m->from) || m->from->self) {
    g->metrics.dropped_non_member++;
    /* During a merge, the view may be a successor of the merge view that has overtaken it. */
    if (!m->from->self && !g->merge.role && !gms_notify_former_member(g, m->from))
      leave_foreign_view(g, m);
    return;
  }
  struct neap_view *view = read_view(g, m, &payload);
  if (!view) return;
  if (view->number > g->max_view_number) g->max_view_number = view->number;
  if (payload.view.at && neap_in_view(view, gms_self(g)) && !has_own_lineage(g, m, view)) {
    g->metrics.views_refused++;
  } else if (view->number > gms_view(g)->number) {
    const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
    if (ext && (ext->type == NEAP_GMS_NAMES || ext->type == NEAP_GMS_REASONS))
      gms_read_names(ext->names, view);
    struct neap_digest *digest = gms_read_digest(g, &payload, view);
    on_newer_view(g, m, view, digest);
    neap_digest_unref(digest);
  } else {
    on_older_view(g, m, view);
  }
  neap_view_unref(view);
}

/* ---- Installing views ---- */

/* Refreshes the `view` and `coordinator` gauges after the view or a member's name has changed. */
void gms_update_view_gauges(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  char name[NEAP_ADDR_TEXT];
  neap_view_text(view, g->metrics.view_buffer, sizeof g->metrics.view_buffer);
  snprintf(g->metrics.coordinator_buffer, sizeof g->metrics.coordinator_buffer, "%s",
    neap_peer_text(view->members[0], name));
}

/* Adds the new view to past_views, and remembers the members that it removed. */
static void record_view(struct gms *g, const struct neap_view *view)
{
  struct gms_past_view *past = &g->past_views[g->metrics.views++ % GMS_MAX_PAST_VIEWS];
  struct neap_text names = neap_text_of(past->names, sizeof past->names);
  char name[NEAP_ADDR_TEXT];
  gms_update_view_gauges(g);
  snprintf(past->id, sizeof past->id, "%s", g->metrics.view_buffer);
  past->size = view->count;
  for (uint32_t i = 0; i < view->count && !names.truncated; i++)
    neap_text_add(&names, "%s%s", i ? " " : "", neap_peer_text(view->members[i], name));
  for (uint32_t i = 0; i < view->left_count; i++)
    g->former_members[g->former_count++ % GMS_MAX_FORMER_MEMBERS] = view->left[i]->addr;
}

/* Stores for the log why members are missing from `view`. The reason of a failure detector or of
 * the coordinator is kept, unless the member asked to leave or this member has cut it off. */
static void explain_departures(const struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->left_count; i++) {
    struct neap_peer *peer = view->left[i];
    const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
    if (!gms_is_departing(p)) continue;
    const char *bad_link = p->cut_off && !p->leaving ? gms_describe_bad_link(g, peer) : nullptr;
    if (bad_link)
      neap_peer_set_departure(peer, bad_link);
    else if (p->leaving || !peer->departure)
      neap_peer_set_departure(peer, gms_departure_reason(p));
  }
}

/* Makes `view` the current view and announces it to the other layers. The view must include this
 * member and be newer than the current one. Takes ownership of one reference to `view`. If `digest`
 * is not NULL, the lower layers get it before the view, to initialize each sender's seqnos. */
void gms_install_view(struct gms *g, struct neap_view *view, struct neap_digest *digest)
{
  struct neap_view *previous = gms_view(g);
  struct neap_peer *self = gms_self(g);
  NEAP_ASSERT(neap_in_view(view, self));
  NEAP_ASSERT(!previous || view->number > previous->number);
  gms_report_unconfirmed(g, view);
  if (digest) {
    struct neap_event set =
      view->merged
        ? NEAP_EVENT(merge_digest, .digest = neap_digest_ref(digest), .view = neap_view_ref(view))
        : NEAP_EVENT(set_digest, .digest = neap_digest_ref(digest));
    neap_event_down(&g->layer, &set);
  }
  explain_departures(g, view);
  gms_cancel_proposal(g);
  if (view->merged)
    gms_clear_exclusion(g);
  else
    gms_cancel_merge(g, "the view changed");
  if (!all_can(view, TRACK_LINEAGE)) g->lineage = 0;
  g->layer.view = view;
  g->layer.stack->collect_due = true;
  gms_prune_links(g);
  if (view->number > g->max_view_number) g->max_view_number = view->number;
  if (!previous) g->first_view_number = view->number;
  g->metrics.members = view->count;
  g->is_coordinator = view->members[0] == self;
  if (!created_by(view, self)) g->last_remote_creator = view->creator;
  if (!created_by(view, self) || view->merged) gms_yield_coordination(g);
  record_view(g, view);
  neap_event_down(&g->layer, &NEAP_EVENT(view, .view = neap_view_ref(view)));
  gms_deliver_view(g, view);
  neap_view_unref(previous);
  gms_check_acks(g);
  gms_update_view_poll(g);
  gms_update_digest_poll(g);
  gms_schedule_view_change(g);
  gms_continue_leave(g);
}

/* ---- Polling for an overdue view ---- */

/* Starts the view_poll timer if the coordinator is leaving or being excluded and another member
 * must succeed it. Stops the timer otherwise. The timer periodically asks the successor for its
 * view, in case this member has missed that view. */
void gms_update_view_poll(struct gms *g)
{
  const struct neap_view *view = gms_view(g);
  bool awaiting_takeover = g->state == GMS_MEMBER && !gms_is_acting_coordinator(g) &&
                           gms_acting_coordinator(g) != view->members[0];
  if (!awaiting_takeover) {
    neap_timer_stop(&g->view_poll.timer);
  } else if (!g->view_poll.timer.armed) {
    g->view_poll.interval = g->params.ack_timeout;
    neap_timer_start(&g->layer, &g->view_poll.timer, g->view_poll.interval);
  }
}

/* Fires while this member waits for a view from the successor of a departing coordinator. Asks the
 * successor for its view, and restarts the timer with exponential backoff. */
void gms_on_view_poll_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  struct neap_peer *acting = gms_acting_coordinator(g);
  if (acting) gms_request_view(g, acting);
  g->view_poll.interval = neap_min(g->view_poll.interval * 2, MAX_VIEW_POLL_INTERVAL);
  neap_timer_start(layer, timer, g->view_poll.interval);
}
