/* Spreads the "details" of members: their physical addresses and metadata. names.c defers a view
 * until they are known.
 *
 * A DETAILS message describes one member, so its size does not depend on that of the group. The
 * address of a member tells whether it has metadata, and only such members are announced:
 *
 *   - A joiner adds its details to JOIN_REQ.
 *   - The coordinator multicasts those of the joiners just before the view, and sends a joiner
 *     those of all members just before JOIN_RSP. These messages are reliable and in FIFO order, so
 *     they arrive first, whatever the loss and latency.
 *
 * That leaves merges, groups with JGroups members, views that overtake a backlog, and physical
 * addresses that discovery does not find. Missing details are then requested with DETAILS_REQ, in
 * turn from the member itself and, because it may have crashed, from others.
 *
 * Known details are never replaced here. Metadata is immutable, and discovery reports moves. */

#include "layers/gms/gms.h"

/* The most requests that are sent at once. Their responses, about 20 kB, fit any socket buffer. */
enum { MAX_REQUESTS = 32 };

/* Returns true if the physical address and the metadata of `peer` are known. */
bool gms_has_details(const struct neap_peer *peer)
{
  return peer->physical_addr.kind == NEAP_ADDR_IP && neap_peer_metadata(peer);
}

/* ---- Sending ---- */

/* Adds what is known of `peer` to `m`, whose receivers must be able to read extensions. */
void gms_put_details(struct gms *g, struct neap_msg *m, const struct neap_peer *peer)
{
  struct neap_gms_ext_hdr hdr = {
    .type = NEAP_GMS_DETAILS, .member = peer->addr, .physical_addr = peer->physical_addr};
  if (peer->metadata) hdr.metadata = neap_msg_store(m, peer->metadata, peer->metadata_len);
  *neap_gms_ext_hdr_put(m, &g->layer) = hdr;
}

static void send_details(
  struct gms *g, struct neap_peer *to, unsigned flags, const struct neap_peer *peer)
{
  struct neap_msg *m = neap_msg_new_internal(&g->layer, to, flags | NEAP_NO_FC);
  if (!to) m->marks |= NEAP_NO_LOOPBACK;
  gms_put_details(g, m, peer);
  gms_send(g, m);
}

/* Reliably sends the details of those `peers` that have metadata. `to` is NULL for a multicast.
 * Sends nothing to a member that cannot read extensions. */
void gms_announce_details(
  struct gms *g, struct neap_peer *to, struct neap_peer *const *peers, uint32_t count)
{
  if (to && !peer_can(to, USE_EXTENSION)) return;
  for (uint32_t i = 0; i < count; i++)
    if (peers[i]->metadata && peers[i] != to) send_details(g, to, 0, peers[i]);
}

/* ---- Requesting ---- */

/* Returns the members of `view` that were together with `peer` before, and so should know it. */
static struct neap_view_part part_of(const struct neap_view *view, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < view->part_count; i++)
    for (uint32_t k = 0; k < view->parts[i].count; k++)
      if (view->parts[i].members[k] == peer) return view->parts[i];
  return (struct neap_view_part){view->members, view->count};
}

static bool can_ask(const struct gms *g, const struct neap_peer *peer)
{
  return !peer->self && peer_can(peer, USE_EXTENSION) && neap_in_view(gms_view(g), peer);
}

/* Returns the member to ask about `peer` next, or NULL. Every other request goes to the peer
 * itself, and the rest to the members of its part, starting with their coordinator. */
static struct neap_peer *choose_source(
  struct gms *g, const struct neap_view *view, struct neap_peer *peer)
{
  uint32_t attempt = gms_peer_state(g, peer)->detail_requests++;
  if (attempt % 2 == 0 && peer->physical_addr.kind && can_ask(g, peer)) return peer;
  struct neap_view_part part = part_of(view, peer);
  for (uint32_t i = 0; i < part.count; i++) {
    struct neap_peer *other = part.members[(attempt / 2 + i) % part.count];
    if (other != peer && can_ask(g, other)) return other;
  }
  return can_ask(g, peer) ? peer : NULL;
}

/* Requests the missing details of members of `view`, continuing after those of the last call.
 * With `only_metadata`, leaves out the members of which only the physical address is missing. */
void gms_request_details(struct gms *g, const struct neap_view *view, bool only_metadata)
{
  for (uint32_t i = 0, sent = 0; i < view->count && sent < MAX_REQUESTS; i++) {
    struct neap_peer *peer = view->members[g->next_details_rank++ % view->count];
    if (gms_has_details(peer) || (only_metadata && neap_peer_metadata(peer))) continue;
    struct neap_peer *source = choose_source(g, view, peer);
    if (!source) continue;
    struct neap_msg *m = neap_msg_new_internal(&g->layer, source, NEAP_OOB | NEAP_NO_RELIABILITY);
    *neap_gms_ext_hdr_put(m, &g->layer) =
      (struct neap_gms_ext_hdr){.type = NEAP_GMS_DETAILS_REQ, .member = peer->addr};
    gms_send(g, m);
    sent++;
  }
}

/* ---- Receiving ---- */

/* Answers the DETAILS_REQ `m`, even from outside the view: the sender may be one view ahead. */
void gms_on_details_req(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr)
{
  const struct neap_peer *peer = neap_peer_find(g->layer.stack, &hdr->member);
  if (peer && m->to && peer_can(m->from, USE_EXTENSION))
    send_details(g, m->from, NEAP_OOB | NEAP_NO_RELIABILITY, peer);
}

/* Stores the details in `m`. Only members, and the coordinator that this member has asked to join,
 * may describe others. */
void gms_on_details(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr)
{
  uint32_t max_len = neap_addr_has_metadata(&hdr->member) ? NEAP_METADATA_LEN_MAX : 0;
  if (hdr->member.kind != NEAP_ADDR_UUID || hdr->metadata.len > max_len) {
    g->metrics.malformed++;
    return;
  }
  bool is_first_hand = neap_addr_equal(&hdr->member, &m->from->addr);
  if (!is_first_hand && !neap_in_view(gms_view(g), m->from) && m->from != g->join.asked) {
    g->metrics.dropped_non_member++;
    return;
  }
  struct neap_peer *peer = neap_peer_intern(g->layer.stack, &hdr->member);
  if (!peer || gms_has_details(peer)) return;
  bool is_news = hdr->metadata.len && !peer->metadata;
  if (is_news) neap_peer_set_metadata(peer, hdr->metadata);
  if (!peer->physical_addr.kind && hdr->physical_addr.kind == NEAP_ADDR_IP)
    peer->physical_addr = hdr->physical_addr;
  gms_on_details_stored(g, peer, is_news);
}
