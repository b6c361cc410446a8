/* The parts of rsvp that exist only for JGroups members. rsvp.h documents the functions.
 *
 * A beacon is an empty message with which a sender asks again for the ack of a synchronous send. It
 * is delivered after that send's message, so a receiver can normally ack it without further checks.
 * That is wrong if the receiver has skipped the message. */

#include "layers/rsvp/rsvp.h"

const uint32_t rsvp_jgroups_capabilities = 0; /* JGroups has none of them. */

void neap_rsvp_jgroups_on_view(struct rsvp *r)
{
  if (r->workarounds.has_view) return;
  r->workarounds.has_view = true;
  r->workarounds.has_admitted_us = neap_peer_is_jgroups(r->layer.view->members[0]);
}

bool neap_rsvp_can_ack_plain_beacon(const struct rsvp *r, const struct neap_msg *m)
{
  /* After a merge with the sender, this member may have skipped the message. An ack with the
   * extension header would mention the merge, but the sender would take a plain ack as success. */
  const struct peer *p = neap_peer_state_find(&r->layer, m->from);
  if (p && p->reunited_in) return false;
  /* If a joiner repeats its join request, a JGroups coordinator answers with a later digest. A
   * member that joined through such a coordinator may thus have skipped multicasts of its first
   * view, so it acks only unicast beacons. */
  return m->to || !r->workarounds.has_admitted_us;
}
