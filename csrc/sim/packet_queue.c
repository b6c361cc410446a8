/* Packets in flight, ordered by (arrival time, id), and the socket buffers of paused members.
 *
 * The queue is a binary heap of chains. Consecutive packets with the same arrival time, as in a
 * burst or a multicast, share one chain, so most packets need no heap operation:
 *
 *     [at 7.0, id 4] -> 4 -> 5 -> 6
 *     [at 7.2, id 7] -> 7 -> 8         `last` is 8; another packet due at 7.2 is appended here
 *
 * Invariant: only the newest chain grows, so each chain holds consecutive ids and ordering the
 * chains orders all packets. */

#include "base/alloc.h"
#include "sim/net.h"

/* ---- Datagram pool ---- */

static struct datagram *datagram_new(struct sim *sim)
{
  if (!sim->pool) {
    struct datagram *block = neap_calloc(DATAGRAMS_PER_BLOCK, sizeof *block);
    sim->blocks = neap_realloc(sim->blocks, (sim->block_count + 1) * sizeof *sim->blocks);
    sim->blocks[sim->block_count++] = block;
    for (unsigned i = DATAGRAMS_PER_BLOCK; i--;) {
      block[i].next = sim->pool;
      sim->pool = &block[i];
    }
  }
  struct datagram *datagram = sim->pool;
  sim->pool = datagram->next;
  return datagram;
}

void neap_sim_datagram_free(struct sim *sim, struct datagram *datagram)
{
  neap_slab_free(&sim->world, datagram->slab);
  datagram->next = sim->pool;
  sim->pool = datagram;
}

/* ---- Chains ---- */

static struct datagram *pop_chain(struct sim *sim)
{
  struct datagram *first = neap_heap_remove(&sim->heap, 1, NULL);
  if (first == sim->last_chain) sim->last_chain = sim->last = NULL;
  return first;
}

static void enqueue(struct sim *sim, struct datagram *datagram, uint64_t at)
{
  datagram->at = at;
  datagram->id = ++sim->last_datagram_id;
  datagram->next = NULL;
  if (!datagram->background) sim->foreground++;
  if (sim->last && sim->last->at == at) {
    sim->last->next = datagram;
  } else {
    neap_heap_push(&sim->heap, (struct neap_heap_entry){at, datagram->id, datagram}, NULL);
    sim->last_chain = datagram;
  }
  sim->last = datagram;
}

uint64_t neap_sim_next_arrival(const struct sim *sim)
{
  return sim->heap.count ? sim->heap.entries[1].key : UINT64_MAX;
}

/* ---- Scheduling and delivery ---- */

void neap_sim_schedule(
  struct sim *sim, const struct packet *packet, struct endpoint *to, uint64_t at)
{
  struct datagram *datagram = datagram_new(sim);
  *datagram = (struct datagram){.checksum = packet->checksum,
    .to = to,
    .from = *packet->src,
    .sender = packet->from,
    .slab = neap_slab_ref(packet->slab),
    .bytes = packet->bytes,
    .len = packet->len,
    .ids = packet->ids,
    .background = packet->background,
    .multicast = packet->multicast};
  if (sim->log) datagram->log_id = neap_sim_log_add(sim, packet, to->host, NEAP_ARRIVES, at);
  enqueue(sim, datagram, at);
}

static void trace_datagram(
  struct sim *sim, const struct datagram *datagram, enum neap_trace_kind kind, const char *reason)
{
  if (!neap_sim_tracing_packets(sim)) return;
  const char *to = datagram->to->host->name;
  neap_trace_packet(
    &sim->world, &(struct neap_trace_packet){kind, to, datagram->sender->name, to, reason,
                   datagram->len, datagram->bytes, neap_sim_packet_matches});
}

static void drop_datagram(struct sim *sim, struct datagram *datagram, enum neap_lost lost)
{
  sim->counts.lost[lost]++;
  neap_sim_hash_event(sim, SIM_LOST, datagram->to->host, datagram->checksum + lost);
  trace_datagram(sim, datagram, NEAP_TRACE_LOST, neap_lost_text(lost));
  if (datagram->log_id) neap_sim_log_lost(sim, datagram->log_id, lost);
  neap_sim_datagram_free(sim, datagram);
}

/* Appends a datagram to the socket buffer of a paused member, or drops it if the buffer is full.
 * Takes ownership of the datagram. */
static void buffer_datagram(struct sim *sim, struct port *port, struct datagram *datagram)
{
  uint64_t cost = (uint64_t)datagram->len + DATAGRAM_COST;
  if (port->buffered_bytes + cost > port->buffer) {
    port->port.counts.receive_overflow++;
    drop_datagram(sim, datagram, NEAP_LOST_BUFFER);
    return;
  }
  port->buffered_bytes += cost;
  datagram->next = NULL;
  if (port->last)
    port->last->next = datagram;
  else
    port->first = datagram;
  port->last = datagram;
}

/* Answers a datagram for a closed port with an ICMP error, if the network lets one through. */
static void refuse(struct sim *sim, const struct datagram *datagram)
{
  uint64_t at;
  struct endpoint *sender = neap_sim_route_refusal(sim, datagram, &at);
  if (!sender) return;
  struct datagram *error = datagram_new(sim);
  *error = (struct datagram){.to = sender,
    .from = datagram->to->addr,
    .sender = datagram->to->host,
    .slab = neap_slab_ref(datagram->slab),
    .bytes = datagram->bytes,
    .background = datagram->background,
    .refused = true};
  enqueue(sim, error, at);
}

/* Reports an ICMP error to the transport and frees it. A paused member misses it. */
static void deliver_refusal(struct sim *sim, struct datagram *error)
{
  struct port *port = error->to->port;
  if (port && !port->host->paused && port->port.refused) {
    port->port.layer->stack->foreground |= !error->background;
    port->port.refused(port->port.layer, &error->from);
  }
  neap_sim_datagram_free(sim, error);
}

static bool is_rejected(struct sim *sim, const struct datagram *datagram)
{
  if (datagram->multicast) return false;
  const struct link *link = neap_sim_link(sim, datagram->sender, datagram->to->host);
  return (link->config ? link->config : &sim->defaults)->firewall == FIREWALL_REJECT;
}

static void deliver(struct sim *sim, struct datagram *datagram)
{
  struct port *port = datagram->to->port;
  if (!port || is_rejected(sim, datagram)) {
    refuse(sim, datagram);
    drop_datagram(sim, datagram, NEAP_LOST_NO_PORT);
    return;
  }
  if (port->host->paused) {
    buffer_datagram(sim, port, datagram);
    return;
  }
  sim->counts.arrived++;
  /* A real socket filters out the member's own multicasts before they are counted. */
  if (!neap_addr_equal(&datagram->from, &port->port.local)) {
    port->port.counts.packets_received++;
    port->port.counts.bytes_received += datagram->len;
  }
  neap_sim_hash_event(sim, SIM_ARRIVED, port->host, datagram->checksum);
  trace_datagram(sim, datagram, NEAP_TRACE_ARRIVED, NULL);
  sim->world.background = datagram->background;
  datagram->slab->background = datagram->background;
  sim->world.incoming_ids = datagram->ids;
  port->port.packet(
    port->port.layer, datagram->slab, datagram->bytes, datagram->len, &datagram->from);
  sim->world.incoming_ids = 0;
  sim->world.background = false;
  neap_sim_datagram_free(sim, datagram);
}

bool neap_sim_deliver_next(struct sim *sim, uint64_t last)
{
  if (!sim->arriving) {
    bool due = sim->heap.count && sim->heap.entries[1].key <= sim->world.now &&
               sim->heap.entries[1].id <= last;
    if (!due) return false;
    sim->arriving = pop_chain(sim);
  }
  struct datagram *datagram = sim->arriving;
  sim->arriving = datagram->next;
  if (!datagram->background) sim->foreground--;
  if (datagram->refused)
    deliver_refusal(sim, datagram);
  else
    deliver(sim, datagram);
  return true;
}

bool neap_sim_read_buffer(struct sim *sim, struct host *host)
{
  neap_list_each (struct port, port, &host->ports) {
    struct datagram *datagram = port->first;
    if (!datagram) continue;
    port->first = datagram->next;
    if (!port->first) port->last = NULL;
    port->buffered_bytes -= (uint64_t)datagram->len + DATAGRAM_COST;
    bool paused = host->paused;
    host->paused = false;
    deliver(sim, datagram);
    host->paused = paused;
    return true;
  }
  return false;
}

static void drain(struct sim *sim, struct port *port)
{
  struct datagram *datagram = port->first;
  port->first = port->last = NULL;
  port->buffered_bytes = 0;
  for (struct datagram *next; datagram; datagram = next) {
    next = datagram->next;
    enqueue(sim, datagram, sim->world.now);
  }
}

void neap_sim_drain(struct sim *sim, struct host *host)
{
  neap_list_each (struct port, port, &host->ports) drain(sim, port);
}

void neap_sim_queue_clear(struct sim *sim)
{
  while (sim->heap.count || sim->arriving) {
    struct datagram *datagram = sim->arriving ? sim->arriving : pop_chain(sim), *next;
    for (sim->arriving = NULL; datagram; datagram = next) {
      next = datagram->next;
      neap_sim_datagram_free(sim, datagram);
    }
  }
  sim->foreground = 0;
}

void neap_sim_queue_free(struct sim *sim)
{
  for (uint32_t i = 0; i < sim->block_count; i++) free(sim->blocks[i]);
  free(sim->blocks);
  free(sim->heap.entries);
}
