/* What rsvp does differently because a member runs JGroups. rsvp.h documents the functions. */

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
  /* A merge skips messages, and only the extension header could tell the sender about the merge. */
  const struct peer *p = neap_peer_state_find(&r->layer, m->from);
  if (p && p->reunited_in) return false;
  /* A JGroups coordinator answers a repeated join request with a later digest, so a member that it
   * has admitted may have skipped multicasts of its first view. */
  return m->to || !r->workarounds.has_admitted_us;
}
