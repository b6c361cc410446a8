/* udp: transport over UDP unicast and IP multicast.
 *
 * Each member sends all its packets from one unicast socket, whose address the discovery layer
 * announces. A second socket receives the multicasts of the group. The world provides the pair as a
 * struct neap_port, so the same code runs on a real network and in the simulator. With
 * multicast = false there is no second socket, and multicasts are emulated (fanout.c).
 *
 * Outgoing messages are bundled into packets per destination (bundler.c), and incoming packets are
 * validated and decoded (receive.c). Packets may be lost, duplicated or reordered; reliability is
 * left to the layers above.
 *
 * The port follows changes of its network interface. This layer reports them, and passes a new
 * address or MTU on to the layers above. It also warns if the host drops incoming multicasts. It
 * detects this by the absence of the local copies of its own multicasts.
 *
 * Invariant: partly filled packets are sent before the stack becomes idle.
 *
 * Source: UDP in JGroups, with the same wire format. */

#include "base/minmax.h"
#include "debug/capture.h"
#include "layers/transport/transport.h"
#include "wire/sealed.h"

/* Multicast counts as blocked if LOOPBACK_PACKETS were sent and, LOOPBACK_TIMEOUT later, none
 * has been received. Their local copies never cross the network, so packet loss plays no part. */
enum { LOOPBACK_PACKETS = 4 };
#define LOOPBACK_TIMEOUT NEAP_S(1)

/* Lost packets are reported after a delay. It doubles with each warning, so that a lasting fault
 * does not flood the log, and starts over after MAX_WARNING_DELAY without losses. */
#define MIN_WARNING_DELAY NEAP_S(1)
#define MAX_WARNING_DELAY NEAP_S(60)

struct udp {
  struct neap_transport t;
  char *group; /* params */
  uint64_t ip_ttl, receive_buffer, send_buffer;
  bool multicast, offload;
  uint64_t effective_receive_buffer, effective_send_buffer; /* gauges */
  struct neap_port_counts counts;                           /* counters */
  /* Copy of `counts` at the last packet loss warning. The next warning reports the increase since
   * then. */
  struct neap_port_counts warned;
  uint64_t warned_at, warning_delay; /* The time of that warning, and the delay of the next. */
  /* The unicast and multicast sockets, real or simulated. Owned. */
  struct neap_port *port;
  struct neap_timer warning_timer, port_timer, loopback_timer;
  bool multicast_received, multicast_blocked;
  uint64_t multicasts_sent; /* Counted until multicast_received is set. */
  uint64_t loopback_due;    /* Time at which loopback_timer should fire. */
};

static const char *validate_group(const char *text)
{
  struct neap_addr addr;
  bool valid = neap_addr_parse(text, &addr) && neap_addr_is_group(&addr);
  return valid ? NULL : "a multicast address and port such as \"239.7.7.7:7600\"";
}

#define AT(member) offsetof(struct udp, member)
static const struct neap_attr udp_attrs[] = {
  {NEAP_PARAM, "group", AT(group), "", .type = NEAP_TEXT, .text = "239.7.7.7:7600",
    .validate_text = validate_group, .visibility = NEAP_COMMON,
    .doc = "IP multicast address and port shared by all members (mcast_addr and mcast_port in "
           "JGroups)."},
  {NEAP_PARAM, "multicast", AT(multicast), "", 1, .type = NEAP_BOOL, .visibility = NEAP_COMMON,
    .doc = "Use IP multicast (ip_mcast in JGroups). Otherwise a multicast is sent to each member "
           "in turn, and discovery needs a source of addresses such as tcpping."},
  NEAP_TRANSPORT_ENDPOINT_ATTRS(0),
  {NEAP_PARAM, "ip_ttl", AT(ip_ttl), "hops", 8, 0, 255,
    .doc = "Time to live of multicast packets. 0 keeps them on this host."},
  {NEAP_PARAM, "receive_buffer", AT(receive_buffer), "bytes", 8u << 20, 0, 1u << 30,
    .doc = "Receive buffer size (SO_RCVBUF) requested for each socket. 0 uses the kernel's "
           "default."},
  {NEAP_PARAM, "send_buffer", AT(send_buffer), "bytes", 2u << 20, 0, 1u << 30,
    .doc = "Send buffer size (SO_SNDBUF) to request. 0 uses the kernel's default."},
  {NEAP_PARAM, "offload", AT(offload), "", 1, .type = NEAP_BOOL,
    .doc = "Use UDP segmentation and receive offload (GSO and GRO) if the kernel supports them."},
  NEAP_TRANSPORT_ATTRS,
  {NEAP_GAUGE, "effective_receive_buffer", AT(effective_receive_buffer), "bytes",
    .doc = "Socket receive buffer size reported by the kernel. Send window limits that are set "
           "to `auto` are derived from it."},
  {NEAP_GAUGE, "effective_send_buffer", AT(effective_send_buffer), "bytes",
    .doc = "Socket send buffer size reported by the kernel."},
  {NEAP_COUNTER, "packets_sent", AT(counts.packets_sent), "packets", .adds_to = "packets_sent",
    .doc = "Number of UDP datagrams sent."},
  {NEAP_COUNTER, "packets_received", AT(counts.packets_received), "packets",
    .adds_to = "packets_received", .doc = "Number of UDP datagrams received."},
  {NEAP_COUNTER, "bytes_sent", AT(counts.bytes_sent), "bytes", .adds_to = "bytes_sent",
    .doc = "Total size of the datagrams sent."},
  {NEAP_COUNTER, "bytes_received", AT(counts.bytes_received), "bytes",
    .doc = "Total size of the datagrams received."},
  {NEAP_COUNTER, "send_blocked", AT(counts.send_blocked), "times",
    .doc = "Number of times the socket send buffer was full, so that packets had to be queued."},
  {NEAP_COUNTER, "send_dropped", AT(counts.send_dropped), "packets",
    .doc = "Number of packets dropped because both the socket send buffer and the send queue "
           "were full."},
  {NEAP_COUNTER, "send_refused", AT(counts.send_refused), "packets",
    .doc = "Number of packets that the kernel refused to send, for example because of a firewall "
           "rule."},
  {NEAP_COUNTER, "send_errors", AT(counts.send_errors), "packets",
    .doc = "Number of packets that could not be sent for a reason other than full buffers or a "
           "firewall rule."},
  {NEAP_COUNTER, "receive_errors", AT(counts.receive_errors), "errors",
    .doc = "Number of socket read errors."},
  {NEAP_COUNTER, "receive_overflow", AT(counts.receive_overflow), "packets",
    .doc = "Number of packets dropped by the kernel because the receive buffer was full or, "
           "rarely, a checksum was wrong. Packets coalesced by receive offload count as one."},
  {NEAP_END},
};

static uint64_t local_losses(const struct neap_port_counts *c)
{
  return c->send_dropped + c->send_refused + c->send_errors + c->receive_overflow;
}

/* Warns about the packets lost on this host since the last warning. */
static void warn_losses(struct neap_layer *layer, struct neap_timer *timer)
{
  struct udp *u = (struct udp *)layer;
  struct neap_port_counts before = u->warned;
  char text[NEAP_ADDR_TEXT];
  u->warned = u->counts = u->port->counts;
  unsigned long long overflow = u->warned.receive_overflow - before.receive_overflow;
  unsigned long long unsent = local_losses(&u->warned) - local_losses(&before) - overflow;
  if (*u->t.outage.text) unsent = 0; /* The outage explains these losses. */
  if (!unsent && !overflow) return;
  unsigned long long seconds = u->warning_delay / NEAP_S(1);
  u->warned_at = neap_now(layer);
  u->warning_delay = neap_min(2 * u->warning_delay, MAX_WARNING_DELAY);
  if (unsent)
    neap_warn(layer, NULL,
      "packets lost on this host: %llu not sent in the past %llu s, the last to %s: %s", unsent,
      seconds, neap_addr_text(&u->port->send_failed_to, text), strerror(u->port->send_errno));
  if (overflow)
    neap_warn_figures(layer, NULL,
      "packets lost on this host: %llu receive buffer full in the past %llu s", overflow, seconds);
}

static void start_loopback_timer(struct udp *u)
{
  u->loopback_due = neap_now(&u->t.layer) + LOOPBACK_TIMEOUT;
  neap_timer_start(&u->t.layer, &u->loopback_timer, LOOPBACK_TIMEOUT);
}

static void on_loopback_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct udp *u = (struct udp *)layer;
  if (local_losses(&u->port->counts)) return; /* warn_losses() gives a more precise reason. */
  if (neap_now(layer) > u->loopback_due + LOOPBACK_TIMEOUT / 10) {
    start_loopback_timer(u); /* The process was paused, so packets may still be unread. */
    return;
  }
  u->multicast_blocked = true;
  neap_warn(layer, NULL,
    "no multicasts to %s arrive, not even this member's own; check this host's firewall", u->group);
}

/* Reports and adopts the changes that the world has made to the port. */
static void on_port_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct udp *u = (struct udp *)layer;
  const struct neap_port *port = u->port;
  if (*u->t.outage.text) u->warned = port->counts; /* The outage explains these losses. */
  u->t.auto_packet = port->mtu;
  neap_transport_update_max_packet(&u->t);
  neap_transport_follow_port(&u->t, port);
}

static void on_port_changed(struct neap_layer *layer)
{
  neap_timer_start(layer, &((struct udp *)layer)->port_timer, 0);
}

/* Copies the socket counters and schedules a warning if they show new losses. */
static void update_counters(struct udp *u)
{
  if (u->port->counts.receive_overflow != u->counts.receive_overflow)
    u->t.layer.stack->transport.overflowed_at = neap_now(&u->t.layer);
  u->counts = u->port->counts;
  if (local_losses(&u->counts) == local_losses(&u->warned) || u->warning_timer.armed) return;
  if (!u->warned_at || neap_now(&u->t.layer) - u->warned_at > MAX_WARNING_DELAY)
    u->warning_delay = MIN_WARNING_DELAY;
  neap_timer_start(&u->t.layer, &u->warning_timer, u->warning_delay);
}

static void send_packet(struct neap_transport *t, const struct neap_addr *to,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, bool background, enum neap_lane lane)
{
  struct neap_world *world = neap_world_of(&t->layer);
  struct udp *u = (struct udp *)t;
  struct neap_port *port = u->port;
  if (!u->multicast_received && !to && ++u->multicasts_sent == LOOPBACK_PACKETS)
    start_loopback_timer(u);
  if (world->capture) neap_capture_sent(world, &port->local, to ? to : &port->spec.group, at, len);
  world->class->port_send(port, to, slab, at, len, background);
}

static void udp_send_queued(struct neap_transport *t)
{
  neap_world_of(&t->layer)->class->port_send_queued(((struct udp *)t)->port);
  t->bundler.urgent = false;
}

static void on_packet(struct neap_layer *layer, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from)
{
  struct udp *u = (struct udp *)layer;
  if (neap_world_of(layer)->capture) neap_capture_received(u->port, from, at, len);
  if (!u->multicast_received && neap_is_multicast_packet((struct neap_slice){at, len})) {
    u->multicast_received = true;
    u->multicast_blocked = false;
    neap_timer_stop(&u->loopback_timer);
  }
  neap_transport_receive(&u->t, slab, at, len, from);
  update_counters(u);
}

/* Converts the parameters, which were validated when the stack was loaded, to socket options. */
static void make_port_spec(struct udp *u, struct neap_port_spec *spec)
{
  *spec = (struct neap_port_spec){
    .group.kind = NEAP_ADDR_NONE,
    .ttl = (uint8_t)u->ip_ttl,
    .loop = true,
    .receive_buffer = (uint32_t)u->receive_buffer,
    .send_buffer = (uint32_t)u->send_buffer,
    .offload = u->offload,
  };
  if (u->multicast) neap_addr_parse(u->group, &spec->group);
}

static int open_port(
  struct neap_transport *t, const struct neap_port_spec *spec, struct neap_error *err)
{
  struct neap_world *world = neap_world_of(&t->layer);
  return world->class->port_open(world, &t->layer, spec, on_packet, &((struct udp *)t)->port, err);
}

/* ---- Handlers ---- */

static enum neap_verdict udp_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct udp *u = (struct udp *)layer;
  if (neap_transport_change_ip_version(&u->t, &u->port, event))
    on_port_timer(layer, &u->port_timer);
  return neap_transport_event(layer, event, up);
}

static int udp_open(struct neap_layer *layer, struct neap_error *err)
{
  struct udp *u = (struct udp *)layer;
  struct neap_port_spec spec;
  make_port_spec(u, &spec);
  int code = neap_transport_bind(&u->t, &spec, open_port, err);
  if (code) return code;

  neap_transport_set_local_addr(&u->t, &u->port->local);
  u->effective_receive_buffer = layer->stack->transport.rx_buffer = u->port->receive_granted;
  u->effective_send_buffer = u->port->send_granted;
  u->t.send_packet = send_packet;
  u->t.send_queued = udp_send_queued;
  u->t.fan_out = !u->multicast;
  u->t.auto_packet = u->port->mtu;
  u->t.max_datagram = u->port->max_datagram;
  neap_timer_init_background(layer, &u->warning_timer, warn_losses);
  neap_timer_init_background(layer, &u->loopback_timer, on_loopback_timer);
  neap_timer_init(layer, &u->port_timer, on_port_timer);
  u->port->changed = on_port_changed;
  u->port->refused = neap_transport_on_refused;
  neap_transport_open(&u->t);
  return 0;
}

static void udp_end_turn(struct neap_layer *layer)
{
  struct udp *u = (struct udp *)layer;
  neap_transport_send_bundles(&u->t);
  udp_send_queued(&u->t);
  update_counters(u);
}

static void udp_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  neap_transport_update_max_packet((struct neap_transport *)layer);
}

static void udp_close(struct neap_layer *layer)
{
  struct udp *u = (struct udp *)layer;
  neap_transport_close(&u->t);
  udp_send_queued(&u->t);
  neap_world_of(layer)->class->port_close(u->port);
  u->port = NULL;
}

static void udp_check(const struct neap_layer *layer)
{
  const struct udp *u = (const struct udp *)layer;
  neap_transport_check(&u->t);
  NEAP_ASSERT(!u->port || layer->stack->pending || !u->t.bundler.open);
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct udp *u = (const struct udp *)layer;
  neap_result_record(result, NULL);
  neap_transport_address_status(&u->t, result);
  neap_result_bool(result, "multicast_blocked", u->multicast_blocked);
  if (*u->port->outage.text) neap_result_string(result, "outage", u->port->outage.text);
  return 0;
}

static const struct neap_op udp_ops[] = {
  {"status",
    "Returns physical_address (as advertised), local_address, multicast (IP multicast is used), "
    "multicast_blocked (no multicast has ever arrived) and, while the network interface is "
    "unusable, the reason as outage. A lone member that others cannot reach also has "
    "observed_address, the source address of its packets. other_clusters names up to four other "
    "clusters whose packets have arrived. other_stack says how the layers of the last incompatible "
    "member differ, and other_stack_age when it was last heard.",
    op_status},
  {"list_addresses",
    "Lists the address cache: member, physical_address and non_member (not in the view). A "
    "faulty path also has max_packet or multicast_blocked.",
    neap_transport_list_addresses},
  {"list_seeds",
    "Lists the addresses outside the cache that get discovery requests if IP multicast is not "
    "used.",
    neap_transport_list_seeds},
  NEAP_TRANSPORT_SEED_HOSTS_OP,
  {0},
};

const struct neap_class neap_udp = {
  .name = "udp",
  .doc = "Sends messages over UDP and IP multicast, without reliability or ordering.",
  .provides = "unicast multicast open_multicast(multicast=true) jgroups5",
  .size = sizeof(struct udp),
  .peer_size = sizeof(struct neap_addr_entry),
  .peer_gone = neap_transport_peer_gone,
  .headers = neap_transport_headers,
  .attrs = udp_attrs,
  .ops = udp_ops,
  .readonly = "list_addresses list_seed_hosts list_seeds status",
  .open = udp_open,
  .down = neap_transport_down,
  .event = udp_event,
  .end_turn = udp_end_turn,
  .changed = udp_changed,
  .close = udp_close,
  .check = udp_check,
};
