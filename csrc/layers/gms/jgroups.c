/* Workarounds for JGroups members: polling them for their highest sent seqno, sending filler,
 * moving a joiner past purged multicasts, and refusing views with unsupported addresses.
 *
 * NAKACK2 announces its last multicast only once. If that announcement is lost with the message,
 * as happens when a socket buffer overflows, only a stability round reveals the loss, which takes
 * minutes. A JGroups member does answer GET_DIGEST at any time, with its own entry. Without a merge
 * id, the request has no other effect. The members are asked in turn, so the cost does not grow
 * with the group. */

#include "base/minmax.h"
#include "layers/gms/gms.h"
#include "wire/compat.h"

/* A guess: rare enough to be negligible, and comparable to the time that JGroups takes to repair a
 * gap. */
#define POLL_INTERVAL NEAP_S(1)

/* Starts or stops polling JGroups members for their highest seqno, as the new view requires. */
void gms_update_digest_poll(struct gms *g)
{
  /* NAKACK4 repeats its announcement until it is acked. */
  if (neap_view_all_neap(gms_view(g)) ||
      g->layer.stack->compat.sent[NEAP_ROLE_NAKACK] == NEAP_P_NAKACK4)
    neap_timer_stop(&g->digest_poll.timer);
  else if (!g->digest_poll.timer.armed)
    neap_timer_start(&g->layer, &g->digest_poll.timer, POLL_INTERVAL);
}

/* Asks the next JGroups member for its digest. */
void gms_on_digest_poll_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  const struct neap_view *view = gms_view(g);
  neap_timer_start(layer, timer, POLL_INTERVAL);
  if (g->state != GMS_MEMBER || g->merge.role != GMS_MERGE_NONE) return;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[g->digest_poll.next++ % view->count];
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
 * than the one in the request, which therefore has the highest possible number. */
void gms_send_filler(struct gms *g, uint64_t total)
{
  uint8_t bytes[NEAP_SLAB_BYTES / 8] = {0};
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u8(&w, 1); /* Presence flag: a view id follows. */
  neap_write_view_id(&w, &gms_self(g)->addr, INT64_MAX);
  uint32_t len = (uint32_t)neap_min(sizeof bytes, g->layer.stack->transport.packet_body);
  for (uint64_t sent = 0; sent < total; sent += len) {
    struct neap_msg *m = gms_msg_new(
      g, NULL, NEAP_NO_RELIABILITY | NEAP_NO_FC | NEAP_NO_RELAY, NEAP_GMS_GET_VIEW, NULL);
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
  NEAP_ASSERT(!w.full);
  neap_digest_unref(digest);
  struct neap_msg *m =
    gms_msg_new(g, to, NEAP_OOB | NEAP_NO_FC | NEAP_NO_RELIABILITY, NEAP_GMS_INSTALL_DIGEST, NULL);
  neap_msg_init_body(m, bytes, (uint32_t)(w.at - bytes));
  gms_send(g, m);
}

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
