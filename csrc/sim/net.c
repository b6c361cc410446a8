/* Simulated hosts, ports and links. A packet between two hosts passes through these stages:
 *
 *     cut -> black hole -> queue -> loss -> latency and jitter -> reorder, duplicate -> fault rules
 *
 * A packet larger than the link's MTU is queued and lost in IP fragments, and arrives only if all
 * of them do. The fragments that survive still use bandwidth.
 *
 * A link is FIFO unless `reorder` selects a packet or its copy. Random decisions come from the
 * link's own generator and precede the fault rules, so no rule or other link changes them. */

#include "sim/net.h"

#include "base/alloc.h"
#include "base/array.h"
#include "base/minmax.h"
#include "debug/capture.h"
#include "debug/oracle.h"
#include "schema/protocols.h"
#include "wire/sealed.h"

#include <errno.h>
#include <stdio.h>

/* Ephemeral port numbers start above this value. */
enum { FIRST_PORT = 40000 };
/* A reordered packet gets a random extra delay of up to 2 * (latency + jitter) plus
 * this many ns. The constant makes reordering possible even on a link without latency. */
enum { MIN_REORDER_SPREAD = 1000000 };

/* A link that is idle for this long forgets a burst of loss. Otherwise a burst that lasts
 * milliseconds under load would last many seconds on a link that carries only heartbeats. */
#define BURST_IDLE_TIME NEAP_MS(100)

/* Consecutive losses of one packet of a TCP segment; Linux gives up after as many. */
enum { SEGMENT_MAX_LOSSES = 15 };

/* ICMP errors that Linux sends to a host before it limits their rate. */
enum { ICMP_BURST = 6 };

static const char LINK_DOWN[] = "interface: link is down";

/* ---- Hosts and links ---- */

struct host *neap_sim_host_find(const struct sim *sim, const char *name)
{
  for (uint32_t h = 0; h < sim->host_count; h++)
    if (!strcmp(sim->hosts[h]->name, name)) return sim->hosts[h];
  return NULL;
}

struct host *neap_sim_host(struct sim *sim, const char *name)
{
  struct host *host = neap_sim_host_find(sim, name);
  if (host) return host;
  NEAP_ARRAY_RESERVE(sim->hosts, sim->host_capacity, sim->host_count + 1);
  host = neap_calloc(1, sizeof *host);
  snprintf(host->name, sizeof host->name, "%s", name);
  host->index = sim->host_count;
  host->next_port = FIRST_PORT;
  neap_link_init(&host->ports);
  sim->hosts[sim->host_count++] = host;
  return host;
}

struct host *neap_sim_host_at(const struct sim *sim, const struct neap_addr *addr)
{
  for (uint32_t h = 0; h < sim->host_count; h++)
    if (neap_addr_same_host(&sim->hosts[h]->addr, addr)) return sim->hosts[h];
  return NULL;
}

struct link *neap_sim_link(struct sim *sim, struct host *from, struct host *to)
{
  if (to->index >= from->link_count) {
    from->links = neap_realloc(from->links, sim->host_capacity * sizeof *from->links);
    for (; from->link_count < sim->host_capacity; from->link_count++)
      from->links[from->link_count] = NULL;
  }
  struct link *link = from->links[to->index];
  if (link) return link;
  link = neap_calloc(1, sizeof *link);
  neap_random_seed(&link->random,
    sim->world.seed ^ ((uint64_t)(from->index + 1) << 40) ^ ((uint64_t)(to->index + 1) << 16));
  return from->links[to->index] = link;
}

/* ---- Endpoints and multicast groups ---- */

static struct endpoint **bucket(struct sim *sim, const struct neap_addr *addr)
{
  uint64_t mixed = (addr->words[0] ^ addr->words[1] ^ addr->port) * 0x9e3779b97f4a7c15u;
  return &sim->endpoints[(mixed >> 32) % ENDPOINT_BUCKETS];
}

static struct endpoint *endpoint_find(struct sim *sim, const struct neap_addr *addr)
{
  struct endpoint *endpoint = *bucket(sim, addr);
  while (endpoint && !neap_addr_equal(&endpoint->addr, addr)) endpoint = endpoint->next;
  return endpoint;
}

static struct endpoint *endpoint_get(struct sim *sim, const struct neap_addr *addr)
{
  struct endpoint *endpoint = endpoint_find(sim, addr);
  if (endpoint) return endpoint;
  endpoint = neap_calloc(1, sizeof *endpoint);
  endpoint->addr = *addr;
  endpoint->next = *bucket(sim, addr);
  return *bucket(sim, addr) = endpoint;
}

static struct group *group_of(struct sim *sim, const struct neap_addr *addr)
{
  for (uint32_t g = 0; g < sim->group_count; g++)
    if (neap_addr_equal(&sim->groups[g]->addr, addr)) return sim->groups[g];
  struct group *group = neap_calloc(1, sizeof *group);
  sim->groups = neap_realloc(sim->groups, (sim->group_count + 1) * sizeof *sim->groups);
  group->addr = *addr;
  return sim->groups[sim->group_count++] = group;
}

static void group_enter(struct group *group, struct port *port)
{
  NEAP_ARRAY_RESERVE(group->ports, group->capacity, group->count + 1);
  group->ports[group->count++] = port;
}

static void group_leave(struct group *group, struct port *port)
{
  uint32_t at = 0;
  while (group->ports[at] != port) at++;
  group->count--;
  memmove(&group->ports[at], &group->ports[at + 1], (group->count - at) * sizeof(struct port *));
}

/* ---- ports ---- */

static bool is_wildcard_or_loopback(const struct neap_addr *bind)
{
  if (bind->kind != NEAP_ADDR_IP || !bind->size) return true;
  if (bind->size == 4) return bind->bytes[0] == 127 || !bind->words[0];
  uint8_t last = bind->bytes[15];
  for (unsigned i = 0; i < 15; i++)
    if (bind->bytes[i]) return false;
  return last <= 1; /* The IPv6 wildcard (::) or loopback (::1) address. */
}

/* Returns the address to bind. A wildcard or loopback address is replaced by the host's simulated
 * address, which is 10.0.0.1 or fd00::1 for the first host. */
static struct neap_addr bind_address(const struct host *host, const struct neap_port_spec *spec)
{
  if (!is_wildcard_or_loopback(&spec->bind)) return spec->bind;
  struct neap_addr assigned = host->interface.addr;
  assigned.port = spec->bind.port;
  if (assigned.size) return assigned;
  uint32_t number = host->index + 1;
  bool is_ipv6 = spec->bind.size == 16 || spec->group.size == 16;
  struct neap_addr addr = {.kind = NEAP_ADDR_IP, .size = is_ipv6 ? 16 : 4, .port = spec->bind.port};
  addr.bytes[0] = is_ipv6 ? 0xfd : 10;
  uint8_t *end = addr.bytes + addr.size;
  for (unsigned i = 1; i <= 3; i++, number >>= 8) end[-(int)i] = (uint8_t)number;
  return addr;
}

static void bind_endpoint(struct port *p, struct endpoint *endpoint)
{
  p->endpoint = endpoint;
  endpoint->host = p->host;
  endpoint->port = p;
  endpoint->removed = false;
}

/* Takes the IP address of `host` away from the hosts that had it before and no longer use it. */
static void claim_address(struct sim *sim, const struct host *host)
{
  for (uint32_t h = 0; h < sim->host_count; h++) {
    struct host *other = sim->hosts[h];
    if (neap_list_empty(&other->ports) && neap_addr_same_host(&other->addr, &host->addr))
      other->addr = (struct neap_addr){0};
  }
}

int neap_sim_port_open(struct neap_world *world, struct neap_layer *layer,
  const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
  struct neap_error *err)
{
  struct sim *sim = neap_sim_of(world);
  struct host *host = neap_sim_host(sim, layer->stack->self->name);
  struct neap_addr addr = bind_address(host, spec);
  if (host->interface.down) return neap_error(err, NEAP_SYSTEM, "%s", LINK_DOWN);
  if (!addr.port) {
    do addr.port = ++host->next_port; /* Port numbers are reused only after wraparound. */
    while (!addr.port || (endpoint_find(sim, &addr) && endpoint_find(sim, &addr)->port));
  }
  struct endpoint *endpoint = endpoint_get(sim, &addr);
  if (endpoint->port) {
    char text[NEAP_ADDR_TEXT];
    neap_error(err, NEAP_ADDRESS, "address in use");
    return neap_error(err, NEAP_ADDRESS, "bind %s", neap_addr_text(&addr, text));
  }
  struct port *p = neap_calloc(1, sizeof *p);
  layer->stack->host = host;
  if (host->clock.rate > 0) layer->stack->clock = &host->clock;
  host->member = layer->stack->self->addr;
  host->addr = addr;
  host->killed = host->powered_off = false;
  for (uint32_t i = 0; i < layer->stack->count; i++)
    if (layer->stack->layers[i]->class->headers)
      neap_sim_register_headers(world, layer->stack->layers[i]->class->headers);
  p->host = host;
  bind_endpoint(p, endpoint);
  neap_link_insert_before(&host->ports, &p->link);
  claim_address(sim, host);
  p->buffer = spec->receive_buffer ? spec->receive_buffer : sim->defaults.buffer;
  if (!neap_addr_none(&spec->group)) {
    p->group = group_of(sim, &spec->group);
    group_enter(p->group, p);
  }
  p->port = (struct neap_port){.world = world,
    .layer = layer,
    .packet = packet,
    .spec = *spec,
    .local = addr,
    .receive_granted = (uint32_t)p->buffer,
    .send_granted = spec->send_buffer ? spec->send_buffer : (uint32_t)sim->defaults.buffer,
    .max_datagram = DATAGRAM_MAX,
    .mtu = (uint32_t)sim->defaults.mtu};
  *port = &p->port;
  return 0;
}

void neap_sim_port_close(struct neap_port *port)
{
  struct sim *sim = neap_sim_of(port->world);
  struct port *p = NEAP_CONTAINER_OF(port, struct port, port);
  for (struct datagram *datagram = p->first, *next; datagram; datagram = next) {
    next = datagram->next;
    neap_sim_datagram_free(sim, datagram);
  }
  if (p->group) group_leave(p->group, p);
  p->endpoint->port = NULL;
  neap_link_remove(&p->link);
  free(p);
}

/* Returns the address that `p` should have in the current state of its host's interface. */
static struct neap_addr current_address(const struct port *p)
{
  struct neap_addr addr = bind_address(p->host, &p->port.spec);
  addr.port = p->port.local.port;
  return addr;
}

int neap_sim_set_interface(
  struct neap_world *world, const char *name, const struct neap_sim_interface *interface)
{
  struct sim *sim = neap_sim_of(world);
  struct host *host = neap_sim_host(sim, name);
  struct neap_sim_interface previous = host->interface;
  host->interface = *interface;
  neap_list_each (const struct port, p, &host->ports) {
    struct neap_addr addr = current_address(p);
    const struct endpoint *endpoint = endpoint_find(sim, &addr);
    if (addr.size != p->port.local.size || (endpoint && endpoint->port && endpoint->port != p)) {
      host->interface = previous;
      return NEAP_ADDRESS;
    }
  }
  neap_list_each (struct port, p, &host->ports) {
    host->addr = p->port.local = current_address(p);
    p->endpoint->port = NULL;
    p->endpoint->removed = true;
    bind_endpoint(p, endpoint_get(sim, &p->port.local));
    strcpy(p->port.outage.text, interface->down ? LINK_DOWN : "");
    if (p->port.changed) p->port.changed(p->port.layer);
  }
  neap_sim_hash_event(sim, SIM_SET, host, interface->down + 2u * interface->filters_multicast);
  return 0;
}

/* ---- Packet transmission ---- */

static void drop_packet(
  struct sim *sim, const struct packet *packet, const struct host *to, enum neap_lost lost)
{
  sim->counts.lost[lost]++;
  neap_sim_hash_event(sim, SIM_LOST, to, packet->checksum + lost);
  if (neap_sim_tracing_packets(sim))
    neap_trace_packet(&sim->world, &(struct neap_trace_packet){NEAP_TRACE_LOST, packet->from->name,
                                     packet->from->name, to ? to->name : "", neap_lost_text(lost),
                                     packet->len, packet->bytes, neap_sim_packet_matches});
  if (sim->log) neap_sim_log_add(sim, packet, to, lost, sim->world.now);
}

static struct queue *queue_of(struct sim *sim, struct link *link, const struct net_config *spec)
{
  return spec->bottleneck ? &sim->bottlenecks[spec->bottleneck - 1] : &link->queue;
}

/* Models the link's bandwidth limit. Sets *out to the time at which the packet leaves the queue,
 * after those before it. Returns false if the queue or the policer had no room for one of its
 * fragments; the caller then drops the packet. */
static bool enqueue(struct sim *sim, struct link *link, const struct net_config *spec,
  const struct packet *packet, uint64_t *out)
{
  uint64_t now = *out = sim->world.now;
  if (!spec->capacity) return true;
  struct queue *queue = queue_of(sim, link, spec);
  uint64_t max_backlog = spec->policer ? spec->policer : spec->queue;
  if (queue->packet_id != packet->id) {
    queue->packet_id = packet->id;
    queue->overflowed = false;
    queue->free_at = neap_max(queue->free_at, now);
    for (uint64_t offset = 0; offset < packet->len; offset += spec->mtu) {
      uint64_t len = neap_min(packet->len - offset, spec->mtu);
      uint64_t backlog = (uint64_t)((double)(queue->free_at - now) * (double)spec->capacity / 1e9);
      if (backlog && backlog + len > max_backlog)
        queue->overflowed = true;
      else
        queue->free_at += len * NEAP_S(1) / spec->capacity;
    }
  }
  if (!spec->policer) *out = queue->free_at;
  return !queue->overflowed;
}

/* Decides whether random loss hits one IP packet. Bursts follow Gilbert's two-state model: a packet
 * either shares the fate of the previous one, or gets an independent draw. */
static bool draw_frame_loss(uint64_t now, struct link *link, const struct net_config *spec)
{
  double packets_per_draw = (double)spec->loss_burst * (1 - spec->loss);
  if (packets_per_draw <= 1 || spec->loss == 0 || now >= link->correlated_until ||
      neap_random_bool(&link->random, 1 / packets_per_draw))
    link->last_lost = neap_random_bool(&link->random, spec->loss);
  link->correlated_until = now + BURST_IDLE_TIME;
  return link->last_lost;
}

/* Decides whether random loss hits any IP fragment of a packet of `len` bytes. */
static bool draw_loss(uint64_t now, struct link *link, const struct net_config *spec, uint32_t len)
{
  bool lost = draw_frame_loss(now, link, spec);
  for (uint64_t offset = spec->mtu; offset < len && !lost; offset += spec->mtu)
    lost = draw_frame_loss(now, link, spec);
  return lost;
}

static bool hits_black_hole(const struct net_config *spec, const struct packet *packet)
{
  uint64_t len = neap_min(packet->len, spec->mtu);
  if (spec->black_hole && len > spec->black_hole) return true;
  return packet->multicast && spec->multicast_black_hole && len > spec->multicast_black_hole;
}

/* Passes a packet through the link model and the fault rules, and schedules its arrival. */
static void transmit(struct sim *sim, struct packet packet, struct endpoint *to)
{
  uint64_t at = sim->world.now + LOOPBACK_DELAY, copy_at = 0, *fifo_copy_at = NULL;
  const struct neap_sim_interface *interface = &to->host->interface;
  if (to->removed || interface->down || (packet.multicast && interface->filters_multicast)) {
    drop_packet(sim, &packet, to->host, NEAP_LOST_INTERFACE);
    return;
  }
  if (to->host != packet.from) {
    struct link *link = neap_sim_link(sim, packet.from, to->host);
    const struct net_config *spec = link->config ? link->config : &sim->defaults;
    bool lost = draw_loss(sim->world.now, link, spec, packet.len);
    bool too_large = hits_black_hole(spec, &packet);
    bool duplicate = neap_random_bool(&link->random, spec->duplicate);
    bool reorder = neap_random_bool(&link->random, spec->reorder);
    uint64_t delay = spec->latency + neap_random_below(&link->random, spec->jitter + 1);
    uint64_t spread = 2 * (spec->latency + spec->jitter) + MIN_REORDER_SPREAD;
    uint64_t out;
    enum neap_lost overflow = spec->policer ? NEAP_LOST_POLICER : NEAP_LOST_QUEUE;
    enum neap_lost reason = link->cut                                  ? NEAP_LOST_CUT
                            : too_large                                ? NEAP_LOST_BLACK_HOLE
                            : !enqueue(sim, link, spec, &packet, &out) ? overflow
                            : lost                                     ? NEAP_LOST_RANDOM
                                                                       : NEAP_ARRIVES;
    sim->counts.fragmented += packet.len > spec->mtu;
    if (reason) {
      drop_packet(sim, &packet, to->host, reason);
      return;
    }
    at = out + delay > link->last_arrival ? out + delay : link->last_arrival;
    if (reorder)
      at += 1 + neap_random_below(&link->random, spread);
    else
      link->last_arrival = at;
    if (duplicate) copy_at = at;
    if (duplicate && neap_random_bool(&link->random, spec->reorder))
      copy_at += 1 + neap_random_below(&link->random, spread);
    if (duplicate && spec->reorder == 0) fifo_copy_at = &copy_at;
    sim->counts.reordered += reorder;
    sim->counts.duplicated += duplicate;
  }
  if (sim->active_rules || fifo_copy_at) {
    enum rule_verdict verdict = neap_sim_apply_rules(sim, &packet, to, at, fifo_copy_at);
    if (verdict == VERDICT_DROPPED) drop_packet(sim, &packet, to->host, NEAP_LOST_RULE);
    if (verdict != VERDICT_FORWARD) return;
  }
  neap_sim_schedule(sim, &packet, to, at);
  if (copy_at) {
    packet.duplicate = true;
    neap_sim_schedule(sim, &packet, to, copy_at);
  }
  if (packet.modified) neap_slab_free(&sim->world, packet.slab);
}

/* Reports a violation at `layer` if the sender of `packet` has a sealer and has not used it. */
static void check_sealed(const struct packet *packet, const struct neap_layer *layer)
{
  struct neap_sealed_header header;
  if (packet->sealer && !neap_sealed_read((struct neap_slice){packet->bytes, packet->len}, &header))
    neap_checker_violation(layer, "%s sent a packet without sealing it", packet->from->name);
}

void neap_sim_port_send(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background)
{
  struct sim *sim = neap_sim_of(port->world);
  struct port *p = NEAP_CONTAINER_OF(port, struct port, port);
  if (sim->closing || p->dead) return;
  if (p->host->interface.down) {
    port->counts.send_errors++;
    neap_port_send_failed(port, to, ENETUNREACH);
    return;
  }
  struct packet packet = {.from = p->host,
    .id = ++sim->last_packet_id,
    .src = &port->local,
    .slab = slab,
    .bytes = at,
    .len = len,
    .checksum = neap_sim_checksum(at, len),
    .ids = sim->world.outgoing_ids,
    .background = background,
    .multicast = !to,
    .sealer = port->layer->stack->sealer};
  sim->counts.sent++;
  check_sealed(&packet, port->layer);
  neap_sim_hash_event(sim, SIM_SENT, p->host, packet.checksum);
  if (neap_sim_tracing_packets(sim)) {
    const struct endpoint *destination = to ? endpoint_find(sim, to) : NULL;
    neap_trace_packet(&sim->world,
      &(struct neap_trace_packet){NEAP_TRACE_SENT, p->host->name, p->host->name,
        destination ? destination->host->name : "", NULL, len, at, neap_sim_packet_matches});
  }
  if (len > DATAGRAM_MAX) {
    port->counts.send_errors++;
    neap_port_send_failed(port, to, EMSGSIZE);
    drop_packet(sim, &packet, NULL, NEAP_LOST_SIZE);
    return;
  }
  port->counts.packets_sent++;
  port->counts.bytes_sent += len;
  if (to) {
    struct endpoint *endpoint = endpoint_find(sim, to);
    if (endpoint && !(endpoint->port && endpoint->port->port.spec.for_tcp))
      transmit(sim, packet, endpoint);
    else
      drop_packet(sim, &packet, NULL, NEAP_LOST_NO_PORT);
    return;
  }
  for (uint32_t i = 0; p->group && i < p->group->count; i++) {
    struct port *other = p->group->ports[i];
    if (other->host != p->host || port->spec.loop) transmit(sim, packet, other->endpoint);
  }
}

void neap_sim_receive_frame(struct sim *sim, struct packet packet, struct port *port, uint64_t sent)
{
  enum rule_verdict verdict = VERDICT_FORWARD;
  uint64_t logged = sim->logged;
  sim->counts.sent++;
  check_sealed(&packet, port->port.layer);
  if (sim->active_rules)
    verdict = neap_sim_apply_rules(sim, &packet, port->endpoint, sim->world.now, NULL);
  if (verdict == VERDICT_DROPPED) drop_packet(sim, &packet, port->host, NEAP_LOST_RULE);
  if (verdict == VERDICT_FORWARD && sim->log)
    neap_sim_log_add(sim, &packet, port->host, NEAP_ARRIVES, sim->world.now);
  /* This includes the entries for what the rules have dropped, delayed or duplicated. */
  for (; logged < sim->logged; logged++) sim->log[logged % sim->log_size].sent = sent;
  if (verdict != VERDICT_FORWARD) return;
  sim->counts.arrived++;
  if (neap_sim_tracing_packets(sim))
    neap_trace_packet(&sim->world,
      &(struct neap_trace_packet){NEAP_TRACE_ARRIVED, port->host->name, packet.from->name,
        port->host->name, NULL, packet.len, packet.bytes, neap_sim_packet_matches});
  packet.slab->background = packet.background;
  sim->world.incoming_ids = packet.ids;
  port->port.packet(port->port.layer, packet.slab, packet.bytes, packet.len, packet.src);
  sim->world.incoming_ids = 0;
  if (packet.modified) neap_slab_free(&sim->world, packet.slab);
}

/* Returns the source address for packets injected from `host`: that of its first open socket, or
 * its IP address with port number INJECT_PORT if it has none. */
static struct endpoint *source_endpoint(struct sim *sim, struct host *host)
{
  if (host->ports.next != &host->ports)
    return NEAP_CONTAINER_OF(host->ports.next, struct port, link)->endpoint;
  struct neap_port_spec spec = {.bind = {.port = INJECT_PORT}};
  struct neap_addr addr = bind_address(host, &spec);
  struct endpoint *endpoint = endpoint_get(sim, &addr);
  if (!endpoint->host) endpoint->host = host;
  return endpoint;
}

const struct neap_addr *neap_sim_inject(
  struct neap_world *world, const char *from, const char *to, const uint8_t *at, uint32_t len)
{
  struct sim *sim = neap_sim_of(world);
  struct host *host = neap_sim_host(sim, from);
  const struct endpoint *endpoint = source_endpoint(sim, host);
  struct neap_slab *slab = neap_slab_new(world, len ? len : 1);
  memcpy(slab->at, at, len);
  struct packet packet = {.from = host,
    .id = ++sim->last_packet_id,
    .src = &endpoint->addr,
    .slab = slab,
    .bytes = slab->at,
    .len = slab->used = len,
    .checksum = neap_sim_checksum(at, len),
    .multicast = !to};
  neap_sim_hash_event(sim, SIM_INJECTED, host, packet.checksum);
  for (uint32_t h = 0; h < sim->host_count; h++) {
    if (to ? strcmp(sim->hosts[h]->name, to) != 0 : sim->hosts[h] == host) continue;
    neap_list_each (const struct port, port, &sim->hosts[h]->ports) {
      neap_capture_sent(world, &endpoint->addr, &port->port.local, at, len);
      transmit(sim, packet, port->endpoint);
    }
  }
  neap_slab_free(world, slab);
  return &endpoint->addr;
}

/* ---- Packets of the kernel ---- */

bool neap_sim_reachable(struct sim *sim, struct host *from, struct host *to)
{
  if (from->powered_off || to->powered_off) return false;
  if (from == to) return true;
  if (from->interface.down || to->interface.down) return false;
  return !neap_sim_link(sim, from, to)->cut;
}

bool neap_sim_kernel_packet_arrives(struct sim *sim, struct host *from, struct host *to)
{
  if (!neap_sim_reachable(sim, from, to)) return false;
  if (from == to) return true;
  const struct link *link = neap_sim_link(sim, from, to);
  const struct net_config *spec = link->config ? link->config : &sim->defaults;
  return !neap_random_bool(&sim->kernel_random, spec->loss);
}

uint64_t neap_sim_queue_delay(struct sim *sim, struct host *from, struct host *to)
{
  struct link *link = neap_sim_link(sim, from, to);
  const struct net_config *spec = link->config ? link->config : &sim->defaults;
  if (!spec->capacity) return 0;
  uint64_t burst_end = sim->world.now + spec->policer * NEAP_S(1) / spec->capacity;
  return neap_max(queue_of(sim, link, spec)->free_at, burst_end) - burst_end;
}

struct segment_times neap_sim_transmit_segment(
  struct sim *sim, struct host *from, struct host *to, uint32_t len)
{
  struct link *link = neap_sim_link(sim, from, to);
  const struct net_config *spec = link->config ? link->config : &sim->defaults;
  uint64_t now = sim->world.now, out = now, packets = (len + spec->mtu - 1) / spec->mtu;
  uint64_t retransmitted = 0, rounds = 0;
  for (uint64_t i = 0; i < packets; i++) {
    /* A retransmission comes a round trip later, and so is not part of the same burst. */
    uint64_t losses = draw_frame_loss(now, link, spec);
    while (losses && losses < SEGMENT_MAX_LOSSES && neap_random_bool(&link->random, spec->loss))
      losses++;
    retransmitted += losses;
    rounds = neap_max(rounds, losses);
  }
  if (spec->capacity) {
    struct queue *queue = queue_of(sim, link, spec);
    uint64_t bytes = len + len * retransmitted / packets;
    queue->free_at = neap_max(queue->free_at, now) + bytes * NEAP_S(1) / spec->capacity;
    out += neap_sim_queue_delay(sim, from, to);
  }
  uint64_t delay = spec->latency + neap_random_below(&link->random, spec->jitter + 1);
  uint64_t at = out + neap_max(delay, LOOPBACK_DELAY);
  return (struct segment_times){at, at + rounds * (2 * spec->latency + spec->jitter)};
}

struct endpoint *neap_sim_route_refusal(
  struct sim *sim, const struct datagram *datagram, uint64_t *at)
{
  struct host *host = datagram->to->host;
  struct link *link = neap_sim_link(sim, host, datagram->sender);
  const struct net_config *spec = link->config ? link->config : &sim->defaults;
  /* The rate limit applies per pair of IP addresses, which several members can share. */
  struct host *from = neap_sim_host_at(sim, &datagram->to->addr);
  struct host *to = neap_sim_host_at(sim, &datagram->from);
  if (from && to) link = neap_sim_link(sim, from, to);
  uint64_t refilled_at = neap_max(link->icmp_refilled_at, sim->world.now) + NEAP_ICMP_INTERVAL;
  if (datagram->multicast || datagram->to->addr.port == INJECT_PORT) return NULL;
  if (datagram->to->removed) return NULL;
  if (refilled_at > sim->world.now + ICMP_BURST * NEAP_ICMP_INTERVAL) return NULL;
  link->icmp_refilled_at = refilled_at;
  if (spec->firewall == FIREWALL_DROP_ICMP) return NULL;
  if (!neap_sim_kernel_packet_arrives(sim, host, datagram->sender)) return NULL;
  *at = sim->world.now + spec->latency;
  return endpoint_find(sim, &datagram->from);
}

/* ---- Lifecycle ---- */

void neap_sim_net_init(struct sim *sim)
{
  for (const struct neap_attr *attr = neap_sim_attrs; attr->kind; attr++) {
    void *at = (char *)&sim->defaults + attr->at;
    if (attr->type == NEAP_REAL)
      *(double *)at = (double)attr->value / 1e6;
    else
      *(uint64_t *)at = attr->value;
  }
  neap_link_init(&sim->connections);
  neap_link_init(&sim->listeners);
  neap_random_seed(&sim->kernel_random, ~sim->world.seed);
  neap_registry_init(&sim->registry);
  neap_sim_register_headers(&sim->world, neap_known_headers);
}

void neap_sim_net_free(struct sim *sim)
{
  /* Layers close their sockets. */
  NEAP_ASSERT(neap_list_empty(&sim->connections) && neap_list_empty(&sim->listeners));
  for (uint32_t h = 0; h < sim->host_count; h++) {
    struct host *host = sim->hosts[h];
    for (uint32_t i = 0; i < host->link_count; i++) {
      if (host->links[i]) free(host->links[i]->config);
      free(host->links[i]);
    }
    free(host->links);
    free(host);
  }
  for (unsigned b = 0; b < ENDPOINT_BUCKETS; b++) {
    for (struct endpoint *endpoint = sim->endpoints[b], *next; endpoint; endpoint = next) {
      next = endpoint->next;
      free(endpoint);
    }
  }
  for (uint32_t g = 0; g < sim->group_count; g++) {
    free(sim->groups[g]->ports);
    free(sim->groups[g]);
  }
  free(sim->hosts);
  free(sim->groups);
  free(sim->scratch);
  free(sim->plain);
}
