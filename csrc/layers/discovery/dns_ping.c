/* dns_ping: member discovery through DNS, for example with a headless service in Kubernetes.
 *
 * Each address of an A or AAAA record is tried at the transport's bind_port and the `port_range`
 * following ports. The target of an SRV record is tried at the record's port; priority and weight
 * are ignored. The names are resolved in the background, and again every refresh_interval. Members
 * do not register themselves in DNS.
 *
 * Source: DNS_PING in JGroups. */

#include "layers/discovery/hosts.h"

enum { RECORD_A, RECORD_AAAA, RECORD_SRV };
enum { DNS_PORT = 53 };

struct dns_ping {
  struct discovery_hosts h;
  uint64_t record_type;
  char *dns_address;
};

static bool parse_server(const char *text, struct neap_addr *server)
{
  char host[NEAP_ADDR_TEXT];
  uint16_t port;
  if (!neap_addr_split(text, strlen(text), host, sizeof host, &port)) return false;
  if (!neap_addr_parse_host(host, server)) return false;
  server->port = port ? port : DNS_PORT;
  return true;
}

static const char *validate_server(const char *text)
{
  struct neap_addr server;
  if (!*text || parse_server(text, &server)) return NULL;
  return "an IP address with an optional port, such as \"10.0.0.53:53\"";
}

#define AT(member) offsetof(struct dns_ping, member)
static const struct neap_attr dns_ping_attrs[] = {
  {NEAP_PARAM, "dns_query", AT(h.list), "", .type = NEAP_TEXT, .text = "",
    .validate_text = discovery_validate_hosts, .is_list = true, .required = true,
    .visibility = NEAP_COMMON, .doc = "Comma-separated names to look up. Required."},
  {NEAP_PARAM, "dns_record_type", AT(record_type), "", RECORD_A, .type = NEAP_CHOICE,
    .choices = "A AAAA SRV",
    .doc = "Type of the records. With an IPv6 transport, `A` means the same as `AAAA`."},
  {NEAP_PARAM, "dns_address", AT(dns_address), "", .type = NEAP_TEXT, .text = "",
    .validate_text = validate_server,
    .doc = "IP address of the name server, with an optional port. Empty uses /etc/resolv.conf."},
  {NEAP_PARAM, "port_range", AT(h.port_range), "ports", 10, 0, DISCOVERY_MAX_PORT_RANGE,
    .live = NEAP_TICK, .doc = "Number of further ports to try after the transport's `bind_port`."},
  {NEAP_PARAM, "probe_transport_ports", AT(h.probe_transport_ports), "", 0, .type = NEAP_BOOL,
    .live = NEAP_TICK,
    .doc = "Try the target of an SRV record at the transport's ports as well as the record's."},
  DISCOVERY_REFRESH_ATTRS,
  DISCOVERY_ATTRS,
  {NEAP_END},
};

static int dns_ping_open(struct neap_layer *layer, struct neap_error *err)
{
  struct dns_ping *p = (struct dns_ping *)layer;
  parse_server(p->dns_address, &p->h.server);
  p->h.is_srv = p->record_type == RECORD_SRV;
  if (p->record_type == RECORD_AAAA) p->h.preferred_size = 16;
  discovery_hosts_open(&p->h);
  return 0;
}

const struct neap_class neap_dns_ping = {
  .name = "dns_ping",
  .doc = "Discovers members by asking the hosts that DNS lists under a name.",
  .requires = "multicast unicast",
  .size = sizeof(struct dns_ping),
  .headers = neap_dns_ping_headers,
  .attrs = dns_ping_attrs,
  .open = dns_ping_open,
  DISCOVERY_CLASS,
};
