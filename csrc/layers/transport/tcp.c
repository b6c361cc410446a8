/* The listener, the parameters and the handlers of tcp; see tcp.h. */

#include "layers/transport/tcp.h"

/* Time until the next attempt if the new address of the interface cannot be listened on. */
#define LISTEN_RETRY_INTERVAL NEAP_S(1)

#define AT(member) offsetof(struct tcp, member)
static const struct neap_attr tcp_attrs[] = {
  NEAP_TRANSPORT_ENDPOINT_ATTRS(7800),
  {NEAP_PARAM, "connect_timeout", AT(connect_timeout), "ns", NEAP_S(2), NEAP_MS(1), NEAP_S(600),
    .live = NEAP_NOW,
    .doc =
      "Time limit for establishing a connection, and for the first valid packet on an "
      "accepted one. It is up to four times as long for connects to Neap members, after connects "
      "have timed out, and for the handshake of `encrypt`. A packet that keeps arriving gets up to "
      "`idle_timeout`. A joiner tries 128 seeds at a time, and at first gives each batch 50 ms "
      "while others wait. A change applies to later connections."},
  {NEAP_PARAM, "stall_timeout", AT(stall_timeout), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Time after which a connection is closed if the other host accepts none of its data "
           "(TCP_USER_TIMEOUT). A connection to a Neap member is replaced sooner if TCP backs off "
           "or the member falls silent, and a new one succeeds. A connection to a non-member is "
           "also closed if it is in use, but has had no input for this long. A change applies to "
           "later connections."},
  {NEAP_PARAM, "idle_timeout", AT(idle_timeout), "ns", NEAP_S(60), NEAP_MS(10), NEAP_S(86400),
    .live = NEAP_TICK,
    .doc =
      "Time without packets after which a connection to a non-member is closed. It also limits "
      "the wait for a packet whose bytes keep arriving."},
  {NEAP_PARAM, "send_queue", AT(send_queue), "bytes", 8000000, 256000, 1u << 30,
    .doc = "Maximum size of the packets that wait for one connection. Further packets are "
           "dropped, except for heartbeats. Send window limits that are set to `auto` are derived "
           "from it, so that they keep the queue from filling up. The application's unreliable "
           "messages do not count against other packets, so the queue can reach twice this size."},
  {NEAP_PARAM, "max_frame", AT(max_frame), "bytes", 4000000, TCP_UNTRUSTED_FRAME, 1u << 30,
    .live = NEAP_NOW,
    .doc =
      "Size of the largest packet accepted from a member. A larger one closes its "
      "connection. Only JGroups without fragmentation sends more than the minimum, which is "
      "the limit for non-members. Before the first view, any connection that has carried a valid "
      "packet counts as a member's."},
  NEAP_TRANSPORT_ATTRS,
  {NEAP_GAUGE, "open_connections", AT(open_connections), "connections",
    .doc = "Number of connections, including those that are being established."},
  {NEAP_GAUGE, "unidentified_connections", AT(unidentified_connections), "connections",
    .doc = "Number of accepted connections that have not yet carried a valid packet, at most 64."},
  {NEAP_GAUGE, "queued_bytes", AT(queued_bytes), "bytes", .doc = "Total size of the send queues."},
  {NEAP_COUNTER, "connects", AT(connects), "connections",
    .doc = "Number of connections that this member has established."},
  {NEAP_COUNTER, "accepts", AT(accepts), "connections", .doc = "Number of connections accepted."},
  {NEAP_COUNTER, "connect_failures", AT(connect_failures), "times",
    .doc = "Number of failed attempts to connect, including those to seeds where no member runs."},
  {NEAP_COUNTER, "accept_failures", AT(accept_failures), "times",
    .doc = "Number of failed attempts to accept a connection, usually for lack of descriptors."},
  {NEAP_COUNTER, "disconnects", AT(disconnects), "connections",
    .doc = "Number of working connections that ended without a close frame."},
  {NEAP_COUNTER, "rescues", AT(rescues), "connections",
    .doc = "Number of connections that replaced one on which TCP was backing off, that had gone "
           "silent, or that was slow to connect."},
  {NEAP_COUNTER, "reaped", AT(reaped), "connections",
    .doc = "Number of connections closed after `idle_timeout`."},
  {NEAP_COUNTER, "rejected_greeting", AT(rejected[TCP_BAD_GREETING]), "connections",
    .doc = "Number of connections closed because they did not start with a greeting."},
  {NEAP_COUNTER, "rejected_length", AT(rejected[TCP_BAD_LENGTH]), "connections",
    .doc = "Number of connections closed because of an empty or oversized frame."},
  {NEAP_COUNTER, "rejected_timeout", AT(rejected[TCP_NOT_IDENTIFIED]), "connections",
    .doc =
      "Number of connections closed because no valid packet came in time; see `connect_timeout`."},
  {NEAP_COUNTER, "rejected_limit", AT(rejected[TCP_TOO_MANY]), "connections",
    .doc = "Number of connections of non-members closed to make room for others."},
  {NEAP_COUNTER, "packets_sent", AT(packets_sent), "packets", .adds_to = "packets_sent",
    .doc = "Number of frames written. A multicast counts once for each destination."},
  {NEAP_COUNTER, "packets_received", AT(packets_received), "packets", .adds_to = "packets_received",
    .doc = "Number of frames received."},
  {NEAP_COUNTER, "bytes_sent", AT(bytes_sent), "bytes", .adds_to = "bytes_sent",
    .doc = "Total size of the packets written."},
  {NEAP_COUNTER, "bytes_received", AT(bytes_received), "bytes",
    .doc = "Total size of the packets received."},
  {NEAP_COUNTER, "send_blocked", AT(send_blocked), "times",
    .doc = "Number of times a socket accepted no more data, so that packets had to wait."},
  {NEAP_COUNTER, "send_dropped", AT(send_dropped), "packets",
    .doc = "Number of packets dropped because a send queue was full."},
  {NEAP_COUNTER, "dropped_unreachable", AT(dropped_unreachable), "packets",
    .doc = "Number of packets dropped because the connection for them could not be established."},
  {NEAP_END},
};

static int start_listening(struct tcp *tcp, struct neap_error *err)
{
  struct neap_port *port = tcp->port;
  int code = tcp_world(tcp)->tcp_listen(
    &tcp->t.layer, &port->local, tcp_on_socket_event, &tcp->listener, err);
  if (!code) port->local.port = port->spec.bind.port = tcp->listener->addr.port;
  return code;
}

/* Opens the port and the listener at spec->bind. Returns 0, or a negative code with `err` set. */
static int open_port(
  struct neap_transport *t, const struct neap_port_spec *spec, struct neap_error *err)
{
  struct tcp *tcp = (struct tcp *)t;
  struct neap_world *world = neap_world_of(&t->layer);
  int code = world->class->port_open(world, &t->layer, spec, tcp_on_packet, &tcp->port, err);
  if (code) return code;
  code = start_listening(tcp, err);
  if (code) world->class->port_close(tcp->port);
  return code;
}

static void close_sockets(struct tcp *tcp)
{
  if (tcp->listener) tcp_world(tcp)->tcp_close(tcp->listener);
  tcp->listener = NULL;
  tcp_close_unidentified(tcp);
  tcp_free_routes(tcp);
}

/* Moves to the new address of the interface, if it has one. */
static void on_port_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct tcp *tcp = (struct tcp *)layer;
  struct neap_error err = {""};
  bool has_moved = neap_transport_follow_port(&tcp->t, tcp->port);
  if (has_moved) close_sockets(tcp);
  if (tcp->listener || !start_listening(tcp, &err)) return;
  if (has_moved) neap_warn(layer, NULL, "%s; other members cannot connect", err.text);
  neap_timer_start(layer, timer, LISTEN_RETRY_INTERVAL);
}

static void on_port_changed(struct neap_layer *layer)
{
  struct neap_timer *timer = &((struct tcp *)layer)->port_timer;
  neap_timer_start(layer, timer, 0);
  neap_timer_promote(timer);
}

static void on_idle_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct tcp *tcp = (struct tcp *)layer;
  tcp_reap_routes(tcp);
  neap_timer_start(layer, timer, tcp->idle_timeout / 2);
}

/* ---- Handlers ---- */

static int tcp_open(struct neap_layer *layer, struct neap_error *err)
{
  struct tcp *tcp = (struct tcp *)layer;
  struct neap_transport *t = &tcp->t;
  struct neap_port_spec spec = {.group.kind = NEAP_ADDR_NONE, .for_tcp = true};
  int code = neap_transport_bind(t, &spec, open_port, err);
  if (code) return code;

  neap_transport_set_local_addr(t, &tcp->port->local);
  t->send_packet = tcp_send_packet;
  t->send_answer = tcp_send_answer;
  t->drop_queued = tcp_drop_queued;
  t->send_queued = tcp_send_queued;
  t->seed_state = tcp_seed_state;
  t->fan_out = true;
  t->auto_packet = t->max_datagram = NEAP_PACKET_MAX;
  layer->stack->transport.over_tcp = true;
  layer->stack->transport.queued_bytes = &tcp->reliable_bytes;
  /* Multicasts and unicasts share a queue, and each have a window of their own. */
  layer->stack->transport.rx_buffer = tcp->send_queue / 2;
  neap_link_init(&tcp->routes);
  neap_link_init(&tcp->dirty);
  neap_link_init(&tcp->unidentified);
  neap_link_init(&tcp->connect_queue);
  neap_link_init(&tcp->seed_connects);
  neap_timer_init_background(layer, &tcp->queue_timer, tcp_on_queue_timer);
  neap_timer_init_background(layer, &tcp->port_timer, on_port_timer);
  neap_timer_init_background(layer, &tcp->idle_timer, on_idle_timer);
  neap_timer_start(layer, &tcp->idle_timer, tcp->idle_timeout / 2);
  tcp->port->changed = on_port_changed;
  neap_transport_open(t);
  return 0;
}

static enum neap_verdict tcp_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct tcp *tcp = (struct tcp *)layer;
  if (neap_transport_change_ip_version(&tcp->t, &tcp->port, event))
    on_port_timer(layer, &tcp->port_timer);
  if (event->kind != NEAP_EVENT_VERIFY_MEMBER) return neap_transport_event(layer, event, up);
  tcp_replace_if_silent(tcp, event->verify_member.peer);
  return NEAP_STOP;
}

static void tcp_end_turn(struct neap_layer *layer)
{
  neap_transport_send_bundles((struct neap_transport *)layer);
  tcp_send_queued((struct neap_transport *)layer);
}

static void tcp_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  neap_transport_update_max_packet((struct neap_transport *)layer);
}

static void tcp_close(struct neap_layer *layer)
{
  struct tcp *tcp = (struct tcp *)layer;
  neap_transport_close(&tcp->t);
  close_sockets(tcp);
  if (tcp->read_slab) neap_slab_free(neap_world_of(layer), tcp->read_slab);
  tcp_world(tcp)->port_close(tcp->port);
  tcp->port = NULL;
}

static void tcp_check(const struct neap_layer *layer)
{
  const struct tcp *tcp = (const struct tcp *)layer;
  if (!tcp->port) return;
  neap_transport_check(&tcp->t);
  tcp_check_routes(tcp);
  NEAP_ASSERT(layer->stack->pending || !tcp->t.bundler.open);
  NEAP_ASSERT(tcp->listener || tcp->port_timer.armed);
}

static int op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct tcp *tcp = (const struct tcp *)layer;
  neap_result_record(result, NULL);
  neap_transport_address_status(&tcp->t, result);
  if (*tcp->port->outage.text) neap_result_string(result, "outage", tcp->port->outage.text);
  return 0;
}

static const struct neap_op tcp_ops[] = {
  {"status",
    "Returns physical_address (advertised), local_address (bound), multicast (false) and, while "
    "the network interface is unusable, the reason as outage. other_clusters, other_stack and "
    "other_stack_age are as for udp.",
    op_status},
  {"list_addresses",
    "Lists the address cache: member, physical_address and non_member (not in the view).",
    neap_transport_list_addresses},
  {"list_seeds", "Lists the addresses that receive discovery requests and merge announcements.",
    neap_transport_list_seeds},
  NEAP_TRANSPORT_SEED_HOSTS_OP,
  {"list_connections",
    "Lists the addresses in use: address, member, state (connecting, connected, "
    "closed or unreachable), outgoing, queued_bytes and dropped (packets). A backed-up connection "
    "has blocked_for, and an unreachable address has error, failing_for and, if it is "
    "that of a non-member which this member tries to reach, advertised_by. A new connection "
    "has max_segment if earlier ones kept stalling.",
    tcp_list_connections},
  {0},
};

const struct neap_class neap_tcp = {
  .name = "tcp",
  .doc = "Sends messages over TCP connections, and a multicast to each member in turn.",
  .provides = "unicast multicast jgroups5",
  .size = sizeof(struct tcp),
  .peer_size = sizeof(struct neap_addr_entry),
  .peer_gone = neap_transport_peer_gone,
  .headers = neap_transport_headers,
  .attrs = tcp_attrs,
  .ops = tcp_ops,
  .readonly = "list_addresses list_connections list_seed_hosts list_seeds status",
  .open = tcp_open,
  .down = neap_transport_down,
  .event = tcp_event,
  .end_turn = tcp_end_turn,
  .changed = tcp_changed,
  .close = tcp_close,
  .check = tcp_check,
};
