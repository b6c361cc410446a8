/* mping: member discovery by IP multicast, next to a transport that uses none.
 *
 * Requests go to a multicast group through a UDP port of this layer, on the transport's interface.
 * A datagram holds one bare message (see wire/packet.h), sealed if the stack has a sealer.
 * Responses go through the transport.
 *
 * Each member also announces its address every refresh_interval. The transports of other subgroups
 * then know where to send the messages of the merge layer.
 *
 * Source: MPING in JGroups, with the same wire format. */

#include "layers/discovery/discovery.h"

#include "core/sealer.h"
#include "wire/compat.h"
#include "wire/label.h"
#include "wire/packet.h"

/* Minimum time between warnings about other installations, which may share the group for good. */
#define LABEL_WARNING_INTERVAL NEAP_S(3600)

/* The groups that JGroups uses by default. */
static const char IPV4_GROUP[] = "232.5.6.7:7555", IPV6_GROUP[] = "[ff0e::5:6:7]:7555";

struct mping {
  struct discovery d;
  char *group;
  uint64_t ip_ttl;
  struct neap_port *port; /* Owned; NULL until it could be opened. */
  uint64_t send_failures; /* Failed sends of that port that have been reported. */
  struct neap_rate_limit label_warnings;
};

static const char *validate_group(const char *text)
{
  struct neap_addr addr;
  bool valid = !strcmp(text, "auto") || (neap_addr_parse(text, &addr) && neap_addr_is_group(&addr));
  return valid ? NULL : "a multicast address and port such as \"232.5.6.7:7555\", or \"auto\"";
}

#define AT(member) offsetof(struct mping, member)
static const struct neap_attr mping_attrs[] = {
  {NEAP_PARAM, "group", AT(group), "", .type = NEAP_TEXT, .text = "auto",
    .validate_text = validate_group,
    .doc = "IP multicast address and port for requests (mcast_addr and mcast_port in JGroups). "
           "`auto` is 232.5.6.7:7555, or [ff0e::5:6:7]:7555 with an IPv6 transport."},
  {NEAP_PARAM, "ip_ttl", AT(ip_ttl), "hops", 8, 0, 255,
    .doc = "Time to live of requests. 0 keeps them on this host."},
  {NEAP_PARAM, "refresh_interval", AT(d.refresh.interval), "ns", NEAP_S(10), NEAP_MS(100),
    NEAP_S(3600), .live = NEAP_TICK,
    .doc = "Interval at which a member announces its address, so that subgroups can merge."},
  DISCOVERY_ATTRS,
  {NEAP_END},
};

/* ---- Sending ---- */

static void send_datagram(struct mping *p, const struct neap_addr *to, struct neap_buffer bytes)
{
  struct neap_world *world = p->port->world;
  world->class->port_send(p->port, to, bytes.slab, bytes.at, bytes.len, world->background);
  world->class->port_send_queued(p->port);
}

static void send_sealed(struct mping *p, struct neap_slice plain)
{
  struct neap_stack *stack = p->d.layer.stack;
  struct neap_sealer *sealer = stack->sealer;
  struct neap_buffer sealed = sealer->seal(sealer, NEAP_SEAL_BARE, plain);
  send_datagram(p, NULL, sealed);
  for (uint32_t i = 0; i < sealer->copies(sealer).for_all; i++) {
    struct neap_buffer copy = sealer->seal_copy(sealer, sealed, plain, i);
    send_datagram(p, NULL, copy);
    neap_buffer_free(stack->world, &copy);
  }
  neap_buffer_free(stack->world, &sealed);
}

static void send_request(struct discovery *d, struct neap_msg *m)
{
  struct mping *p = (struct mping *)d;
  struct neap_stack *stack = d->layer.stack;
  uint32_t size = neap_packet_size(&stack->registry, m) + NEAP_PACKET_SINGLE_OVERHEAD;
  struct neap_slab *slab = neap_slab_new(stack->world, size);
  struct neap_writer w = {slab->at, slab->at + size, false};
  neap_packet_write_bare(&w, &stack->registry, m, NULL, &stack->self->addr);
  neap_msg_free(m);
  struct neap_buffer bytes = {slab, slab->at, neap_written(&w, slab->at)};
  if (p->port && stack->sealer)
    send_sealed(p, (struct neap_slice){bytes.at, bytes.len});
  else if (p->port)
    send_datagram(p, NULL, bytes);
  neap_buffer_free(stack->world, &bytes);
}

/* ---- Receiving ---- */

static void on_other_cluster(struct mping *p, struct neap_slice other, const struct neap_addr *from)
{
  const char *own = p->d.layer.stack->cluster;
  p->d.dropped_wrong_cluster++;
  if (neap_label_differs((struct neap_slice){(const uint8_t *)own, (uint32_t)strlen(own)}, other) &&
      neap_rate_limit_allow(&p->label_warnings, neap_now(&p->d.layer), LABEL_WARNING_INTERVAL))
    neap_label_warn(&p->d.layer, other, from);
}

static void read_datagram(
  struct discovery *d, const uint8_t *at, uint32_t len, const struct neap_addr *source)
{
  struct neap_stack *stack = d->layer.stack;
  struct neap_packet packet;
  struct neap_decode_info info;
  struct neap_msg *m = neap_msg_new(stack);
  neap_packet_open_bare(&packet, &stack->registry, at, len, NEAP_TYPE_BYTES);
  const struct neap_ping_hdr *hdr =
    neap_packet_next(&packet, m, &info) ? neap_ping_hdr_get(m, &d->layer) : NULL;
  if (!hdr || hdr->type != NEAP_PING_REQUEST) {
    d->malformed++;
  } else if (discovery_is_other_cluster(d, hdr)) {
    on_other_cluster((struct mping *)d, hdr->cluster, source);
  } else {
    struct neap_peer *from = neap_peer_intern(stack, &info.src);
    if (from && !from->self) {
      neap_compat_observe_protocol_version(&d->layer, from, source);
      neap_msg_set_from(m, from);
      discovery_read_message(d, m, hdr);
    }
  }
  neap_msg_free(m);
}

static void on_datagram(struct neap_layer *layer, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from)
{
  struct mping *p = (struct mping *)layer;
  struct neap_stack *stack = layer->stack;
  if (neap_addr_equal(from, &p->port->local)) return;
  if (stack->sealer) {
    struct neap_buffer plain, answer;
    stack->sealer->unseal(
      stack->sealer, NEAP_EXPECT_BARE, (struct neap_slice){at, len}, from, &plain, &answer);
    if (answer.slab) send_datagram(p, from, answer);
    if (plain.slab) read_datagram(&p->d, plain.at, plain.len, from);
    neap_buffer_free(stack->world, &plain);
    neap_buffer_free(stack->world, &answer);
  } else {
    read_datagram(&p->d, at, len, from);
  }
  if (!slab->background) stack->foreground = true;
  neap_stack_ready(stack);
}

/* ---- The port ---- */

static void close_port(struct discovery *d)
{
  struct mping *p = (struct mping *)d;
  if (p->port) p->port->world->class->port_close(p->port);
  p->port = NULL;
  p->send_failures = 0;
}

/* Opens the port at the transport's address, unless it is open there. */
static void update_port(struct discovery *d)
{
  struct mping *p = (struct mping *)d;
  struct neap_world *world = neap_world_of(&d->layer);
  struct neap_port_spec spec = {.bind = d->local_addr, .ttl = (uint8_t)p->ip_ttl, .loop = true};
  struct neap_error err = {""};
  if (p->port && neap_addr_same_host(&p->port->local, &d->local_addr)) return;
  close_port(d);
  spec.bind.port = 0;
  if (!neap_addr_parse(p->group, &spec.group))
    neap_addr_parse(spec.bind.size == 16 ? IPV6_GROUP : IPV4_GROUP, &spec.group);
  d->group = spec.group;
  if (spec.group.size != spec.bind.size)
    discovery_report(d, "cannot use the group %s: the transport has another IP version", p->group);
  else if (world->class->port_open(world, &d->layer, &spec, on_datagram, &p->port, &err))
    discovery_report(d, "cannot open the multicast port: %s", err.text);
}

static void report_failed_sends(struct mping *p)
{
  const struct neap_port_counts *counts = &p->port->counts;
  uint64_t failures = counts->send_errors + counts->send_refused;
  if (failures > p->send_failures)
    discovery_report(&p->d, "cannot send requests: %s", strerror(p->port->send_errno));
  p->send_failures = failures;
}

static void refresh(struct discovery *d)
{
  struct mping *p = (struct mping *)d;
  update_port(d);
  if (d->layer.view && !d->leaving) discovery_announce(d);
  if (p->port) report_failed_sends(p);
  discovery_end_refresh(d);
}

static int mping_open(struct neap_layer *layer, struct neap_error *err)
{
  static const struct discovery_source source = {
    .refresh = refresh, .send_request = send_request, .changed = update_port, .close = close_port};
  discovery_open((struct discovery *)layer, &source);
  return 0;
}

const struct neap_class neap_mping = {
  .name = "mping",
  .doc = "Discovers members by IP multicast, while all other traffic uses the transport.",
  .requires = "multicast unicast",
  .size = sizeof(struct mping),
  .headers = neap_mping_headers,
  .attrs = mping_attrs,
  .open = mping_open,
  DISCOVERY_CLASS,
};
