/* What a peer that runs JGroups cannot do, and how much it can be sent. */

#include "layers/unicast/unicast.h"

const uint32_t unicast_jgroups_capabilities = 0; /* JGroups has none of them. */

/* UNICAST4 has a fixed capacity, in which each fragment takes a place. JGroups 5.5 drops a message
 * beyond it. In 5.4 the receiving thread blocks, and so never repairs a gap (JGRP-2906). */
uint64_t neap_unicast_jgroups_window(const struct neap_pacer *pacer)
{
  const struct unicast *u = (const struct unicast *)pacer->layer;
  const struct peer *p = NEAP_CONTAINER_OF(pacer, struct peer, pacer);
  if (!neap_peer_is_jgroups(p->peer) || p->form != NEAP_UNI_FORM_4) return UINT64_MAX;
  return base_messages(u) - neap_min(p->out.window.stored, base_messages(u));
}
