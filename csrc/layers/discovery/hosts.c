/* Seeds from a list of host names and addresses; see hosts.h. */

#include "layers/discovery/hosts.h"

#include "base/alloc.h"
#include "base/input.h"
#include "base/minmax.h"

enum { MAX_HOSTS = 256 };

/* A refresh replaces a query of this age. It allows for several search domains on a slow server. */
#define QUERY_DEADLINE NEAP_S(30)

/* Parses a list into `hosts`, which may be NULL. Returns its length, or -1 if it is invalid. */
static int parse_list(const char *text, struct discovery_host *hosts)
{
  struct discovery_host ignored;
  int count = 0;
  size_t len;
  for (const char *at = text, *item; (item = neap_input_next_item(&at, &len));) {
    struct discovery_host *host = hosts ? &hosts[count] : &ignored;
    if (++count > MAX_HOSTS) return -1;
    if (!neap_addr_split(item, len, host->query.name, NEAP_DNS_NAME_SIZE, &host->port)) return -1;
  }
  /* Commas alone are what "$A,$B" gives for unset variables. */
  return !count && strchr(text, ',') ? -1 : count;
}

/* A parameter validator: returns NULL for a valid list of hosts, or describes what is expected. */
const char *discovery_validate_hosts(const char *text)
{
  if (parse_list(text, NULL) >= 0) return NULL;
  return "a list of up to 256 hosts such as \"db1[7800],10.0.0.2:7800,db3\"";
}

static const struct neap_world_class *world_of(const struct discovery_hosts *h)
{
  return neap_world_of(&h->d.layer)->class;
}

static void add_seeds(struct discovery_hosts *h, struct neap_addr addr, uint16_t listed_port)
{
  if (addr.port) {
    discovery_add_seeds(&h->d, addr, 0, NULL);
    if (!h->probe_transport_ports) return;
  }
  addr.port = listed_port;
  discovery_add_seeds(&h->d, addr, h->port_range, NULL);
}

static void report_error(
  struct discovery_hosts *h, const struct discovery_host *host, const char *error)
{
  /* Only the names of services start with an underscore (RFC 2782). */
  const char *hint = host->query.name[0] == '_' && !h->is_srv
                       ? "; an SRV name needs dns_ping with dns_record_type = \"SRV\""
                       : "";
  discovery_report(&h->d, "cannot resolve %s: %s%s", host->query.name, error, hint);
}

static void use_results(struct discovery_hosts *h, const struct discovery_host *host)
{
  const struct neap_dns_query *query = &host->query;
  struct neap_addr numeric;
  bool is_unusable = query->count && !neap_addr_parse_host(query->name, &numeric);
  for (uint32_t i = 0; i < query->count; i++)
    is_unusable &= query->addrs[i].size != h->d.local_addr.size;
  if (*query->error.text) report_error(h, host, query->error.text);
  if (is_unusable) {
    bool is_ipv6 = query->addrs->size == 16;
    discovery_report(&h->d,
      "%s resolves only to IPv%d addresses; to use them, set the transport's bind_addr to \"%s\"",
      query->name, is_ipv6 ? 6 : 4, is_ipv6 ? "::" : "0.0.0.0");
    return;
  }
  for (uint32_t i = 0; i < query->count; i++) add_seeds(h, query->addrs[i], host->port);
}

/* Asks the transport to move to the IP version of the results of `host`, and returns true if it has
 * asked. The preferred version always wins, so that all members end up with the same one. The other
 * is only for a member that is alone, and has no use for the preferred one. */
static bool request_ip_version(struct discovery_hosts *h, const struct discovery_host *host)
{
  const struct neap_view *view = h->d.layer.view;
  struct neap_addr numeric;
  uint8_t size = host->has_preferred ? h->preferred_size : host->query.addrs->size;
  if (!host->query.count || size == h->d.local_addr.size) return false;
  if (size != h->preferred_size) {
    if ((view && view->count > 1) || neap_addr_parse_host(host->query.name, &numeric)) return false;
    for (uint32_t i = 0; i < h->count; i++)
      if (h->hosts[i].has_preferred) return false;
  }
  neap_event_down(&h->d.layer, &NEAP_EVENT(add_seed, .addr = {.kind = NEAP_ADDR_IP, .size = size}));
  return true;
}

static void on_resolved(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery_hosts *h = (struct discovery_hosts *)layer;
  struct discovery_host *host = NEAP_CONTAINER_OF(timer, struct discovery_host, query.done);
  if (host->query.count) host->has_preferred = false;
  for (uint32_t i = 0; i < host->query.count; i++)
    host->has_preferred |= host->query.addrs[i].size == h->preferred_size;
  host->is_deferred = !host->is_deferred && request_ip_version(h, host);
  if (host->is_deferred) {
    neap_timer_start(layer, timer, 0);
    return;
  }
  host->is_running = host->query.is_partial;
  use_results(h, host);
  if (!host->is_awaited) return;
  host->is_awaited = false;
  if (!--h->awaited)
    discovery_end_refresh(&h->d);
  else if (host->query.count && discovery_awaits_source(&h->d))
    discovery_on_first_seeds(&h->d); /* A slow name must not delay the others. */
}

/* Starts a query for `host`, unless one is running and has time left. */
static void start_query(struct discovery_hosts *h, struct discovery_host *host)
{
  uint64_t now = neap_now(&h->d.layer);
  if (host->is_running && now - host->started_at < neap_max(QUERY_DEADLINE, h->d.refresh.timeout))
    return;
  world_of(h)->dns_cancel(&host->query);
  host->is_running = true;
  host->is_deferred = false;
  host->started_at = now;
  host->query.addr_size = h->preferred_size;
  world_of(h)->dns_start(&host->query);
}

static void on_repeat_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery_hosts *h = (struct discovery_hosts *)layer;
  if (!h->awaited) return;
  for (uint32_t i = 0; i < h->count; i++) start_query(h, &h->hosts[i]);
  neap_timer_start(layer, timer, h->d.refresh.interval);
}

static void refresh(struct discovery *d)
{
  struct discovery_hosts *h = (struct discovery_hosts *)d;
  if (!h->preferred_size) h->preferred_size = d->local_addr.size;
  for (uint32_t i = 0; i < h->count; i++) {
    struct discovery_host *host = &h->hosts[i];
    struct neap_addr own = d->local_addr;
    own.port = 0;
    if (h->try_own_host && (!i || host->port != host[-1].port)) add_seeds(h, own, host->port);
    start_query(h, host);
    if (host->query.is_partial) {
      use_results(h, host);
      continue;
    }
    host->is_awaited = true;
    h->awaited++;
  }
  neap_timer_start(&d->layer, &h->repeat_timer, d->refresh.interval);
  if (!h->awaited) discovery_end_refresh(d);
}

static void time_out(struct discovery *d)
{
  struct discovery_hosts *h = (struct discovery_hosts *)d;
  for (struct discovery_host *host = h->hosts; host < h->hosts + h->count; host++) {
    const char *error = host->query.error.text;
    if (host->is_awaited) report_error(h, host, *error ? error : "no answer from the name server");
    host->is_awaited = false;
  }
  h->awaited = 0;
}

static void close_hosts(struct discovery *d)
{
  struct discovery_hosts *h = (struct discovery_hosts *)d;
  for (uint32_t i = 0; i < h->count; i++) world_of(h)->dns_cancel(&h->hosts[i].query);
  free(h->hosts);
}

/* Initializes the layer. */
void discovery_hosts_open(struct discovery_hosts *h)
{
  static const struct discovery_source source = {
    .refresh = refresh, .time_out = time_out, .close = close_hosts};
  h->count = (uint32_t)parse_list(h->list, NULL);
  h->hosts = neap_calloc(h->count, sizeof *h->hosts);
  parse_list(h->list, h->hosts);
  for (uint32_t i = 0; i < h->count; i++) {
    struct neap_dns_query *query = &h->hosts[i].query;
    query->is_srv = h->is_srv;
    query->server = h->server;
    neap_timer_init(&h->d.layer, &query->done, on_resolved);
  }
  neap_timer_init_background(&h->d.layer, &h->repeat_timer, on_repeat_timer);
  discovery_open(&h->d, &source);
}
