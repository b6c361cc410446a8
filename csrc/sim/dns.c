/* The simulated name server. It is reachable from every host, whatever the state of the links, and
 * computes each answer when the query starts. */

#include "base/alloc.h"
#include "sim/net.h"

#define RESOLVER_TIMEOUT NEAP_S(10) /* The default of the C library: two tries of 5 s. */

struct dns_name {
  struct dns_name *next;
  char *name, *records; /* Owned. */
  uint64_t delay;
};

static struct dns_name *find_name(const struct sim *sim, const char *name)
{
  struct dns_name *entry = sim->dns_names;
  while (entry && strcmp(entry->name, name)) entry = entry->next;
  return entry;
}

static void add_addr(struct neap_dns_query *query, struct neap_addr addr, uint16_t port)
{
  addr.port = port;
  if (query->count < NEAP_DNS_MAX_ADDRS) query->addrs[query->count++] = addr;
}

/* Adds the addresses of `name`, which is an IP address or the name of a host. Members that bind to
 * loopback get the addresses of their hosts, so a loopback address stands for all of these. */
static void add_host(
  const struct sim *sim, struct neap_dns_query *query, const char *name, uint16_t port)
{
  struct neap_addr addr;
  bool is_numeric = neap_addr_parse_host(name, &addr);
  bool is_local = is_numeric ? neap_addr_is_loopback(&addr) : !strcmp(name, "localhost");
  if (is_numeric && !is_local) {
    if (addr.size == query->addr_size || !strcmp(name, query->name)) add_addr(query, addr, port);
    return;
  }
  /* If there are too many hosts, the oldest are the most likely to have a group. */
  for (uint32_t i = 0; i < sim->host_count; i++) {
    const struct host *host = sim->hosts[i];
    if (host->addr.size == query->addr_size && (is_local || !strcmp(host->name, name)))
      add_addr(query, host->addr, port);
  }
}

/* Adds the matching records to `query`, which may be NULL. Returns false if one is malformed. */
static bool add_records(const struct sim *sim, struct neap_dns_query *query, const char *records)
{
  char host[NEAP_DNS_NAME_SIZE];
  uint16_t port;
  while (*(records += strspn(records, " "))) {
    size_t len = strcspn(records, " ");
    if (!neap_addr_split(records, len, host, sizeof host, &port)) return false;
    if (query && query->is_srv == (port != 0)) add_host(sim, query, host, port);
    records += len;
  }
  return true;
}

static void answer(
  const struct sim *sim, struct neap_dns_query *query, const struct dns_name *entry)
{
  if (entry)
    add_records(sim, query, entry->records);
  else if (!query->is_srv)
    add_host(sim, query, query->name, 0);
}

void neap_sim_dns_start(struct neap_dns_query *query)
{
  struct neap_layer *layer = query->done.layer;
  const struct sim *sim = neap_sim_of(neap_world_of(layer));
  const struct dns_name *entry = find_name(sim, query->name);
  uint8_t addr_size = query->addr_size;
  query->count = 0;
  *query->error.text = '\0';
  if (entry && entry->delay == UINT64_MAX) {
    neap_error(&query->error, NEAP_ADDRESS, "no answer from the name server");
    neap_timer_start(layer, &query->done, RESOLVER_TIMEOUT);
    return;
  }
  answer(sim, query, entry);
  query->addr_size = addr_size == 4 ? 16 : 4;
  if (!query->count) answer(sim, query, entry);
  query->addr_size = addr_size;
  if (!query->count) neap_error(&query->error, NEAP_ADDRESS, "Domain name not found");
  neap_timer_start(layer, &query->done, entry ? entry->delay : 0);
}

void neap_sim_dns_cancel(struct neap_dns_query *query)
{
  if (query->done.armed) query->count = 0; /* The answer has not arrived. */
  neap_timer_stop(&query->done);
}

bool neap_sim_set_dns(struct neap_world *world, const char *name, const struct neap_sim_dns *dns)
{
  struct sim *sim = neap_sim_of(world);
  struct dns_name *entry = find_name(sim, name);
  if (!add_records(sim, NULL, dns->records)) return false;
  if (!entry) {
    entry = neap_calloc(1, sizeof *entry);
    *entry = (struct dns_name){.next = sim->dns_names, .name = neap_strdup(name)};
    sim->dns_names = entry;
  }
  free(entry->records);
  entry->records = neap_strdup(dns->records);
  entry->delay = dns->delay;
  neap_sim_hash_event(sim, SIM_DNS, NULL, neap_sim_checksum(dns->records, strlen(dns->records)));
  return true;
}

void neap_sim_dns_free(struct sim *sim)
{
  for (struct dns_name *entry = sim->dns_names, *next; entry; entry = next) {
    next = entry->next;
    free(entry->name);
    free(entry->records);
    free(entry);
  }
}
