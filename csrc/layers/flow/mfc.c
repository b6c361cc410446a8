/* Multicast flow control (JGroups MFC). flow.h describes the credit protocol.
 *
 * A multicast spends credits at every other member, so the slowest member limits the sender. For
 * example, if two members have granted totals of 4 MB and 6 MB and 3 MB have been sent, the
 * application may send another 1 MB. The sender needs no credits from itself, because nakack's send
 * window already waits for local delivery.
 *
 * Invariant: the limit on application sends (core/gate.h) derives from the lowest total that any
 * member has granted. */

#include "layers/flow/flow.h"

static int mfc_open(struct neap_layer *layer, struct neap_error *err)
{
  ((struct neap_flow *)layer)->multicast = true;
  return neap_flow_open(layer, err);
}

const struct neap_class neap_mfc = {
  .name = "mfc",
  .doc = "Multicast flow control: blocks a sender until it has credits from every member.",
  .requires = "mcast_reliable ucast_reliable view",
  .provides = "flow",
  .size = sizeof(struct neap_flow),
  .peer_size = sizeof(struct flow_peer),
  .peer_gone = neap_flow_peer_gone,
  .headers = neap_mfc_headers,
  .attrs = neap_flow_attrs,
  .constraints = neap_flow_constraints,
  .ops = neap_flow_ops,
  .readonly = "credits",
  .open = mfc_open,
  .down = neap_flow_down,
  .up = neap_flow_up,
  .bypass = NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = neap_flow_event,
  .changed = neap_flow_changed,
  .check = neap_flow_check,
};
