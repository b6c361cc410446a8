/* Unicast flow control (JGroups UFC). flow.h describes the credit protocol and its invariant.
 *
 * Each pair of members has max_credits bytes per direction, so a slow receiver blocks only the
 * sends addressed to it. Messages to the local member cost no credits. */

#include "layers/flow/flow.h"

const struct neap_class neap_ufc = {
  .name = "ufc",
  .doc = "Unicast flow control: blocks a sender until it has credits from the destination.",
  .requires = "ucast_reliable view",
  .provides = "flow",
  .size = sizeof(struct neap_flow),
  .peer_size = sizeof(struct flow_peer) + sizeof(struct flow_stream),
  .peer_gone = neap_flow_peer_gone,
  .headers = neap_ufc_headers,
  .attrs = neap_flow_attrs,
  .constraints = neap_flow_constraints,
  .ops = neap_flow_ops,
  .readonly = "credits",
  .open = neap_flow_open,
  .down = neap_flow_down,
  .up = neap_flow_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_DOWN_MCAST,
  .event = neap_flow_event,
  .gate_opened = neap_flow_gate_opened,
  .changed = neap_flow_changed,
  .check = neap_flow_check,
};
