/* What rsvp does differently because a member runs JGroups. rsvp.h documents the functions.
 *
 * JGroups cannot read Neap's extension header, and does not ack beacons. Without that header, all
 * targets apply their own ack_on setting, and acks are matched by their 16-bit id alone. */

#include "layers/rsvp/rsvp.h"

bool neap_rsvp_can_read_extension(const struct neap_peer *peer)
{
  return !neap_peer_is_jgroups(peer);
}

static bool awaits_jgroups(const struct request *req)
{
  for (const struct target *t = req->targets; t < req->targets + req->count; t++)
    if (t->outcome == WAITING && neap_peer_is_jgroups(t->peer)) return true;
  return false;
}

bool neap_rsvp_receivers_can_read_extension(const struct rsvp *r, const struct request *req)
{
  if (!req->to && neap_peers_heard_jgroups(r->layer.stack)) return false;
  return !awaits_jgroups(req);
}

bool neap_rsvp_targets_can_ack_beacons(const struct request *req)
{
  return !awaits_jgroups(req);
}

void neap_rsvp_jgroups_on_view(struct rsvp *r)
{
  if (r->jgroups.has_view) return;
  r->jgroups.has_view = true;
  r->jgroups.has_admitted_us = neap_peer_is_jgroups(r->layer.view->members[0]);
}

bool neap_rsvp_can_ack_plain_beacon(const struct rsvp *r, const struct neap_msg *m)
{
  /* A merge skips messages, and only the extension header could tell the sender about the merge. */
  const struct peer *p = neap_peer_state_find(&r->layer, m->from);
  if (p && p->reunited_in) return false;
  /* A JGroups coordinator answers a repeated join request with a later digest, so a member that it
   * has admitted may have skipped multicasts of its first view. */
  return m->to || !r->jgroups.has_admitted_us;
}
