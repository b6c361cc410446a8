/* The capabilities of JGroups members, and the workarounds for sharing a group with them. */

#include "base/minmax.h"
#include "layers/gms/gms.h"
#include "wire/compat.h"

/* A guess: rare enough to be negligible, and comparable to the time that JGroups takes to repair a
 * gap. */
#define POLL_INTERVAL NEAP_S(1)

/* Time for which a JOIN_RSP waits for the multicast that a JGroups coordinator has sent just before
 * it, and that may be queued at another socket. The value is a guess. */
#define VIEW_MULTICAST_WAIT NEAP_MS(50)

const uint32_t gms_jgroups_capabilities = 0; /* JGroups has none of them. */

/* ---- Joining ---- */

/* Postpones the response `m` of a JGroups coordinator if no message has shown its NAKACK protocol
 * yet, and returns true. If the view multicast is lost, a mismatch causes a warning later. */
bool gms_postpone_join_rsp(struct gms *g, struct neap_msg *m)
{
  if (g->state != GMS_JOINING || g->workarounds.has_postponed || neap_peer_is_neap(m->from) ||
      neap_compat_has_seen(m->from, NEAP_ROLE_NAKACK))
    return false;
  m->refs++;
  g->workarounds.postponed_rsp = m;
  g->workarounds.has_postponed = true;
  neap_timer_start(&g->layer, &g->join.timer, VIEW_MULTICAST_WAIT);
  return true;
}

/* Frees the postponed JOIN_RSP, if any. With `should_handle`, acts on it first. */
void gms_release_join_rsp(struct gms *g, bool should_handle)
{
  struct neap_msg *m = g->workarounds.postponed_rsp;
  if (!m) return;
  g->workarounds.postponed_rsp = NULL;
  if (should_handle) gms_on_join_rsp(g, m);
  neap_msg_free(m);
}

/* ---- Merging ---- */

/* Like peer_can() for the leader of the current merge, of which only the address is known. */
bool gms_leader_can(const struct gms *g, enum gms_capability capability)
{
  return neap_addr_protocol_version(&g->merge.id.leader) ||
         gms_jgroups_capabilities >> capability & 1;
}

/* Chooses the delegate of the leader's new candidate `c`. JGroups members multicast the merge view
 * when they get it from the leader, so one of them acts for all that have the same view. */
void gms_choose_delegate(struct gms *g, struct gms_candidate *c)
{
  if (neap_peer_is_neap(c->peer)) return;
  for (const struct gms_candidate *other = g->merge.candidates + 1; other < c; other++)
    if (neap_peer_is_jgroups(other->peer) && !other->asked &&
        neap_view_same_id(other->view, c->view))
      c->delegate = other->delegate;
}

/* Ranks the parts of the merge view if its leader runs JGroups, whose member order does not rank
 * them. Sorts them by descending size, and then by the address of their first member. */
void gms_rank_unranked_parts(const struct gms *g, struct neap_view *view)
{
  if (neap_addr_protocol_version(&g->merge.id.leader)) return;
  for (uint32_t i = 1; i < view->part_count; i++) {
    struct neap_view_part part = view->parts[i], *at = &view->parts[i];
    for (; at > view->parts && at[-1].count <= part.count; at--) {
      if (at[-1].count == part.count &&
          neap_addr_compare(&at[-1].members[0]->addr, &part.members[0]->addr) < 0)
        break;
      *at = at[-1];
    }
    *at = part;
  }
}

/* Leaves the group and returns true if this member must give way to an incompatible Neap member of
 * `view`, which only a JGroups merge leader permits. The two would wait for each other's acks. If
 * protocol versions differ, the newer member leaves, because the older one may not check. If stacks
 * differ, members leave if their stack differs from that of the view's first Neap member. */
bool gms_leave_mixed_view(struct gms *g, const struct neap_view *view)
{
  char reason[NEAP_EVENT_TEXT];
  bool is_first_neap = true;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *peer = view->members[i];
    if (!neap_peer_is_neap(peer) || peer->protocol_version > NEAP_PROTOCOL_VERSION) continue;
    bool gives_way =
      peer->protocol_version < NEAP_PROTOCOL_VERSION || (is_first_neap && peer->has_other_stack);
    is_first_neap = false;
    if (!gives_way) continue;
    neap_compat_is_incompatible(peer, reason);
    gms_leave_with_failure(g, reason);
    return true;
  }
  return false;
}

/* ---- Repairing multicasts ----
 *
 * NAKACK2 announces its last multicast only once. If that announcement is lost with the message,
 * as happens when a socket buffer overflows, only a stability round reveals the loss, which takes
 * minutes. A JGroups member does answer GET_DIGEST at any time, with its own entry. Without a merge
 * id, the request has no other effect. The members are asked in turn, so the cost does not grow
 * with the group. */

/* Starts or stops polling JGroups members for their highest seqno, as the new view requires. */
void gms_update_digest_poll(struct gms *g)
{
  /* NAKACK4 repeats its announcement until it is acked. */
  if (neap_view_all_neap(gms_view(g)) ||
      g->layer.stack->compat.sent[NEAP_ROLE_NAKACK] == NEAP_P_NAKACK4)
    neap_timer_stop(&g->workarounds.poll_timer);
  else if (!g->workarounds.poll_timer.armed)
    neap_timer_start(&g->layer, &g->workarounds.poll_timer, POLL_INTERVAL);
}

/* Asks the next JGroups member for its digest. */
void gms_on_digest_poll_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  const struct neap_view *view = gms_view(g);
  neap_timer_start(layer, timer, POLL_INTERVAL);
  if (g->state != GMS_MEMBER || g->merge.role != GMS_MERGE_NONE) return;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[g->workarounds.next_poll_rank++ % view->count];
    if (neap_peer_is_neap(peer)) continue;
    gms_send(g, gms_msg_new(g, peer, NEAP_OOB | NEAP_NO_RELIABILITY, NEAP_GMS_GET_DIGEST, NULL));
    return;
  }
}

/* Tells nakack the highest seqno in the DIGEST_RSP `m`, if it comes from a JGroups member. */
void gms_on_polled_digest(struct gms *g, const struct neap_msg *m)
{
  struct neap_view_digest payload;
  if (neap_peer_is_neap(m->from) || !neap_in_view(gms_view(g), m->from)) return;
  neap_view_digest_read((struct neap_slice){m->body, m->len}, &payload);
  struct neap_digest *digest = gms_read_digest(g, &payload, gms_view(g));
  const struct neap_digest_entry *entry = neap_digest_find(digest, m->from);
  if (entry) { /* The response says nothing about what the other members have processed. */
    struct neap_digest *report = neap_digest_new(1);
    neap_digest_add(report, (struct neap_digest_entry){m->from, .received = entry->received});
    neap_event_down(&g->layer, &NEAP_EVENT(stable, .digest = report));
  }
  neap_digest_unref(digest);
}

/* Multicasts at least `total` bytes that the gms of every member discards.
 *
 * Filler is a multicast GET_VIEW with trailing zeros. JGroups answers it only if its view is newer
 * than the one in the request, which therefore has the highest possible number.
 *
 * Every other message is OOB, because JGroups up to 5.5.0 takes a batch of regular unreliable
 * multicasts for unicasts, which its STABLE does not count. The regular ones queue behind the data
 * at a slow receiver, which therefore votes as soon as it has caught up. */
void gms_send_filler(struct gms *g, uint64_t total)
{
  uint8_t bytes[NEAP_SLAB_BYTES / 8] = {0};
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u8(&w, 1); /* Presence flag: a view id follows. */
  neap_write_view_id(&w, &gms_self(g)->addr, INT64_MAX);
  uint32_t len = (uint32_t)neap_min(sizeof bytes, g->layer.stack->transport.packet_body);
  unsigned flags = NEAP_NO_RELIABILITY | NEAP_NO_FC | NEAP_NO_RELAY;
  for (uint64_t sent = 0; sent < total; sent += len) {
    flags ^= NEAP_OOB;
    struct neap_msg *m = gms_msg_new(g, NULL, flags, NEAP_GMS_GET_VIEW, NULL);
    neap_msg_init_body(m, bytes, len);
    gms_send(g, m);
  }
}

/* Asks a JGroups coordinator for its view, which may have been among its skipped multicasts. */
void gms_on_skipped(struct gms *g, struct neap_peer *sender)
{
  if (g->state == GMS_MEMBER && !gms_view(g)->merged && neap_peer_is_jgroups(sender) &&
      sender == gms_view(g)->members[0])
    gms_request_view(g, sender);
}

/* Makes the JGroups member `to` continue this member's multicasts after `seqno`, unless it has come
 * further. The message is unreliable, because nakack asks again for as long as it is needed. */
void gms_send_own_digest(struct gms *g, struct neap_peer *to, uint64_t seqno)
{
  uint8_t bytes[64];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_digest *digest = neap_digest_new(1);
  neap_digest_add(
    digest, (struct neap_digest_entry){gms_self(g), .delivered = seqno, .received = seqno});
  neap_write_u16(&w, NEAP_VD_DIGEST | NEAP_VD_MEMBERS);
  neap_write_digest(&w, digest);
  neap_digest_unref(digest);
  struct neap_msg *m =
    gms_msg_new(g, to, NEAP_OOB | NEAP_NO_FC | NEAP_NO_RELIABILITY, NEAP_GMS_INSTALL_DIGEST, NULL);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  gms_send(g, m);
}

/* ---- Unsupported addresses ---- */

/* Returns true and fills in `reason` if the encoded list `members` has an unsupported address. */
bool gms_has_unsupported_member(struct neap_slice members, char reason[NEAP_EVENT_TEXT])
{
  struct neap_addr addr;
  struct neap_addrs it = neap_addrs_of(members);
  while (neap_addrs_next(&it, &addr)) {
    if (!neap_compat_is_unsupported_addr(&addr)) continue;
    neap_compat_describe_addr("a member of the cluster", &addr, reason);
    return true;
  }
  return false;
}

/* Leaves the group and returns true if a JGroups member of the view has sent a newer view with an
 * unsupported address. This member could not receive from that address, and would block the others
 * by never acking. Packets from such an address itself prove nothing about this group. */
bool gms_leave_unsupported_view(struct gms *g, const struct neap_msg *m)
{
  struct neap_view_digest payload;
  struct neap_view_parts parts = {0};
  struct neap_delta_view_parts delta;
  char reason[NEAP_EVENT_TEXT];
  if (!neap_peer_is_jgroups(m->from) || !neap_in_view(gms_view(g), m->from)) return false;
  /* A decoding error zeroes `payload`, so the result need not be checked. */
  neap_view_digest_read((struct neap_slice){m->body, m->len}, &payload);
  if (payload.delta_view.at && neap_delta_view_parts_read(payload.delta_view, &delta))
    parts = (struct neap_view_parts){.number = delta.number, .members = delta.joined};
  else if (!payload.view.at || !neap_view_parts_read(payload.view, &parts))
    return false;
  if (parts.number <= gms_view(g)->number || !gms_has_unsupported_member(parts.members, reason))
    return false;
  gms_send_ack(g, m->from); /* The coordinator handles no leave until it has all acks. */
  gms_leave_with_failure(g, reason);
  return true;
}
