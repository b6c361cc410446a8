/* The parts of unicast that exist only for JGroups members: their capabilities (core/capability.h)
 * and the limit on unacked messages to them. */

#include "layers/unicast/unicast.h"

const uint32_t unicast_jgroups_capabilities = 0; /* JGroups has none of them. */

/* The receive window of JGroups' UNICAST4 has a fixed number of slots, and each fragment takes one.
 * JGroups 5.5 drops a message that does not fit. In 5.4, the receiving thread blocks instead, and
 * so never repairs a gap (JGRP-2906). The parameter window_messages gives the number of slots. */
uint64_t neap_unicast_jgroups_window(const struct neap_pacer *pacer)
{
  const struct unicast *u = (const struct unicast *)pacer->layer;
  const struct peer *p = NEAP_CONTAINER_OF(pacer, struct peer, pacer);
  if (!neap_peer_is_jgroups(p->peer) || p->form != NEAP_UNI_FORM_4) return UINT64_MAX;
  return base_messages(u) - neap_min(p->out.window.stored, base_messages(u));
}
