/* A source whose seeds are a list of host names and addresses: the part that tcpping and dns_ping
 * share. A refresh resolves all names at once, and each gives its seeds as soon as it can. A
 * query that outlasts its refresh goes on until its deadline, or a slow name server would never
 * give any seeds. While a refresh waits for it, the other names are still resolved at intervals. */

#ifndef NEAP_LAYERS_DISCOVERY_HOSTS_H
#define NEAP_LAYERS_DISCOVERY_HOSTS_H

#include "layers/discovery/discovery.h"

struct discovery_host {
  struct neap_dns_query query;
  uint64_t started_at; /* Of the latest query. */
  uint16_t port;       /* The port that the list gives, or 0. */
  bool is_running;     /* The query has not ended. */
  bool is_awaited;     /* The running refresh waits for its results. */
  bool has_preferred;  /* Its latest addresses included one of the preferred IP version. */
  bool is_deferred;    /* The results wait for the transport to change its IP version. */
};

struct discovery_hosts {
  struct discovery d;

  /* Set by the layer before discovery_hosts_open(). */
  char *list;              /* A parameter, valid according to discovery_validate_hosts(). */
  uint64_t port_range;     /* Ports to try after the first, unless an SRV record gives the port. */
  struct neap_addr server; /* The name server, or the null address for those of the system. */
  bool is_srv;             /* Look up SRV records. */
  /* Address size of the preferred IP version. 0 stands for that with which the transport starts. */
  uint8_t preferred_size;
  bool probe_transport_ports; /* Try an SRV target at the transport's ports too. */
  bool try_own_host;          /* Try the listed ports at this member's own address too. */

  struct discovery_host *hosts; /* Owned. */
  uint32_t count, awaited;
  struct neap_timer repeat_timer; /* Fires every refresh_interval while a refresh waits. */
};

const char *discovery_validate_hosts(const char *text);
void discovery_hosts_open(struct discovery_hosts *h);

#endif
