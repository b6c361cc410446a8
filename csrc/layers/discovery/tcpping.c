/* tcpping: member discovery from a list of hosts, for `tcp` and for `udp` without multicast.
 *
 * Requests go to each listed port and the `port_range` following ones, at the listed hosts and at
 * this member's own address. Names are resolved in the background, and again every
 * refresh_interval. One running member in the list is enough: it refers a joiner to the others.
 *
 * Source: TCPPING in JGroups. */

#include "layers/discovery/hosts.h"

#define AT(member) offsetof(struct discovery_hosts, member)
static const struct neap_attr tcpping_attrs[] = {
  {NEAP_PARAM, "initial_hosts", AT(list), "", .type = NEAP_TEXT, .text = "",
    .validate_text = discovery_validate_hosts, .is_list = true, .visibility = NEAP_COMMON,
    .doc = "Comma-separated names or addresses of hosts that may run members, each as `host`, "
           "`host:port` or `host[port]`. The default port is the transport's `bind_port`. "
           "If the list is empty, only this host is asked."},
  {NEAP_PARAM, "port_range", AT(port_range), "ports", 1, 0, DISCOVERY_MAX_PORT_RANGE,
    .live = NEAP_TICK, .doc = "Number of further ports to try after the port of each host."},
  DISCOVERY_REFRESH_ATTRS,
  DISCOVERY_ATTRS,
  {NEAP_END},
};

static int tcpping_open(struct neap_layer *layer, struct neap_error *err)
{
  struct discovery_hosts *h = (struct discovery_hosts *)layer;
  h->try_own_host = true;
  discovery_hosts_open(h);
  return 0;
}

const struct neap_class neap_tcpping = {
  .name = "tcpping",
  .doc = "Discovers members by asking a list of hosts.",
  .requires = "multicast unicast",
  .size = sizeof(struct discovery_hosts),
  .headers = neap_tcpping_headers,
  .attrs = tcpping_attrs,
  .open = tcpping_open,
  DISCOVERY_CLASS,
};
