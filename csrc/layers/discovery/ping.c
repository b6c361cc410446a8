/* ping: member discovery by multicast through the transport; see discovery.h.
 *
 * Source: PING in JGroups. */

#include "layers/discovery/discovery.h"

static const struct neap_attr ping_attrs[] = {DISCOVERY_ATTRS, {NEAP_END}};

static int ping_open(struct neap_layer *layer, struct neap_error *err)
{
  static const struct discovery_source source = {0};
  discovery_open((struct discovery *)layer, &source);
  return 0;
}

const struct neap_class neap_ping = {
  .name = "ping",
  .doc = "Discovers members, their names and their physical addresses by multicast.",
  .requires = "multicast unicast open_multicast",
  .size = sizeof(struct discovery),
  .headers = neap_ping_headers,
  .attrs = ping_attrs,
  .open = ping_open,
  DISCOVERY_CLASS,
};
