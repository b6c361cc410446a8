/* Opens, configures and closes ports. Each port has two UDP sockets:
 *
 *   unicast  Bound to the member's physical address. It sends all packets, including multicasts,
 *            so that their source address identifies the member.
 *   group    Bound to the multicast address and port, which other members on the host share.
 *            It only receives, and joins the group on a single interface. */

#include "real/private.h"

#include <errno.h>
#include <linux/filter.h>
#include <netinet/udp.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* Combined IP and UDP header sizes, and the maximum UDP payload over IPv4, in bytes. */
enum { HEADERS_4 = 28, HEADERS_6 = 48, MAX_DATAGRAM = 65507 };

static int set_option(int fd, int level, int name, int value)
{
  return setsockopt(fd, level, name, &value, sizeof value);
}

/* Requests a socket buffer size (0 keeps the default) and returns the size granted. Tries socket
 * option `force`, such as SO_RCVBUFFORCE, which needs CAP_NET_ADMIN. Falls back to `plain`, such as
 * SO_RCVBUF, which the kernel silently caps at the system limit. */
static uint32_t set_buffer_size(int fd, int force, int plain, uint32_t bytes)
{
  int granted = 0;
  socklen_t len = sizeof granted;
  if (bytes > INT32_MAX / 2) bytes = INT32_MAX / 2;
  if (bytes && set_option(fd, SOL_SOCKET, force, (int)bytes))
    set_option(fd, SOL_SOCKET, plain, (int)bytes);
  getsockopt(fd, SOL_SOCKET, plain, &granted, &len);
  return (uint32_t)granted;
}

/* Creates a UDP socket in *fd and binds it to `addr`. `shared` sets SO_REUSEADDR. Returns 0, or a
 * negative code with a message in `err`. The caller must close a non-negative *fd, even on
 * failure. */
static int open_socket(const struct neap_addr *addr, bool shared, int *fd, struct neap_error *err)
{
  struct sockaddr_storage name;
  char text[NEAP_ADDR_TEXT];
  socklen_t len = neap_real_sockaddr(addr, &name);
  *fd = socket(name.ss_family, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (*fd < 0) return neap_real_error(err, errno, "socket");
  if (shared) set_option(*fd, SOL_SOCKET, SO_REUSEADDR, 1);
  if (name.ss_family == AF_INET6) set_option(*fd, IPPROTO_IPV6, IPV6_V6ONLY, 1);
  if (bind(*fd, (struct sockaddr *)&name, len))
    return neap_real_error(err, errno, "bind %s", neap_addr_text(addr, text));
  return 0;
}

/* Joins the multicast group on `interface` with the port's group socket. */
static int join_group(
  struct real_port *p, const struct interface *interface, struct neap_error *err)
{
  const struct neap_addr *group = &p->port.spec.group;
  char text[NEAP_ADDR_TEXT];
  int failed;
  if (group->size == 16) {
    struct ipv6_mreq ipv6 = {.ipv6mr_interface = interface->index};
    memcpy(&ipv6.ipv6mr_multiaddr, group->bytes, 16);
    failed = setsockopt(p->group.fd, IPPROTO_IPV6, IPV6_JOIN_GROUP, &ipv6, sizeof ipv6);
  } else {
    struct ip_mreqn ipv4 = {.imr_ifindex = (int)interface->index};
    memcpy(&ipv4.imr_multiaddr, group->bytes, 4);
    set_option(p->group.fd, IPPROTO_IP, IP_MULTICAST_ALL, 0);
    failed = setsockopt(p->group.fd, IPPROTO_IP, IP_ADD_MEMBERSHIP, &ipv4, sizeof ipv4);
  }
  if (!failed) return 0;
  return neap_real_error(err, errno, "join %s on %s", neap_addr_text(group, text), interface->name);
}

/* Sets the interface, TTL and loopback mode for outgoing multicasts. */
static int set_multicast_options(
  struct real_port *p, const struct interface *interface, struct neap_error *err)
{
  const struct neap_port_spec *spec = &p->port.spec;
  int fd = p->unicast.fd, failed;
  if (spec->group.size == 16) {
    failed = set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_IF, (int)interface->index);
    set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_HOPS, spec->ttl);
    set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_LOOP, spec->loop);
  } else {
    struct ip_mreqn from = {.imr_ifindex = (int)interface->index};
    memcpy(&from.imr_address, spec->bind.bytes, 4);
    failed = setsockopt(fd, IPPROTO_IP, IP_MULTICAST_IF, &from, sizeof from);
    set_option(fd, IPPROTO_IP, IP_MULTICAST_TTL, spec->ttl);
    set_option(fd, IPPROTO_IP, IP_MULTICAST_LOOP, spec->loop);
  }
  return failed ? neap_real_error(
                    err, errno, "cannot select %s for outgoing multicasts", interface->name)
                : 0;
}

/* Attaches a BPF filter that drops the member's own looped-back multicasts in the kernel, saving a
 * wakeup and a copy. It compares the source port and then each word of the source address, and
 * jumps to the final accept instruction on the first mismatch. */
static void filter_own_multicasts(struct real_port *p)
{
  const struct neap_addr *local = &p->port.local;
  struct sock_filter code[12];
  uint32_t words = local->size / 4, n = 0, drop = 2 * words + 2;
  /* Offset of the IP source address. */
  uint32_t at = (uint32_t)SKF_NET_OFF + (words == 1 ? 12 : 8);
  code[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_H | BPF_ABS, 0);
  code[n] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, local->port, 0, 0);
  code[n].jf = (uint8_t)(drop - n), n++;
  for (uint32_t i = 0; i < words; i++, at += 4) {
    uint32_t word;
    memcpy(&word, local->bytes + 4 * i, 4);
    code[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, at);
    code[n] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ntohl(word), 0, 0);
    code[n].jf = (uint8_t)(drop - n), n++;
  }
  NEAP_ASSERT(n == drop);
  code[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, 0);
  code[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, UINT32_MAX);
  struct sock_fprog program = {(uint16_t)n, code};
  /* Failure is harmless, because the transport also discards its own multicasts. */
  setsockopt(p->group.fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program);
}

/* Enables segmentation and receive offload if they are configured and the kernel has them. */
static void enable_offload(struct real_port *p)
{
  p->use_gso = p->port.spec.offload && !set_option(p->unicast.fd, SOL_UDP, UDP_SEGMENT, 0);
  p->use_gro = p->port.spec.offload && !set_option(p->unicast.fd, SOL_UDP, UDP_GRO, 1) &&
               !set_option(p->group.fd, SOL_UDP, UDP_GRO, 1);
}

static void configure_sizes(struct real_port *p, const struct interface *interface)
{
  struct neap_port *port = &p->port;
  uint32_t receive_bytes = port->spec.receive_buffer, send_bytes = port->spec.send_buffer;
  uint32_t unicast = set_buffer_size(p->unicast.fd, SO_RCVBUFFORCE, SO_RCVBUF, receive_bytes);
  uint32_t group = set_buffer_size(p->group.fd, SO_RCVBUFFORCE, SO_RCVBUF, receive_bytes);
  port->receive_granted = unicast < group ? unicast : group;
  port->send_granted = set_buffer_size(p->unicast.fd, SO_SNDBUFFORCE, SO_SNDBUF, send_bytes);
  set_option(p->unicast.fd, SOL_SOCKET, SO_RXQ_OVFL, 1);
  set_option(p->group.fd, SOL_SOCKET, SO_RXQ_OVFL, 1);
  uint32_t headers = port->local.size == 16 ? HEADERS_6 : HEADERS_4;
  port->mtu = interface->mtu - headers;
  port->max_datagram = MAX_DATAGRAM;
  if (port->mtu > MAX_DATAGRAM) port->mtu = MAX_DATAGRAM;
}

static int open_sockets(struct real_port *p, struct neap_error *err)
{
  struct neap_port_spec *spec = &p->port.spec;
  struct interface interface;
  struct sockaddr_storage name;
  socklen_t len = sizeof name;
  int code = neap_real_interface(spec, &interface, err);
  if (!code) code = open_socket(&spec->bind, false, &p->unicast.fd, err);
  if (spec->group.size == 16 && !spec->group.scope) spec->group.scope = interface.index;
  if (!code) code = open_socket(&spec->group, true, &p->group.fd, err);
  if (!code) code = join_group(p, &interface, err);
  if (!code) code = set_multicast_options(p, &interface, err);
  if (code) return code;
  if (getsockname(p->unicast.fd, (struct sockaddr *)&name, &len))
    return neap_real_error(err, errno, "cannot get the local socket address");
  p->port.local = neap_real_addr(&name);
  p->group_len = neap_real_sockaddr(&spec->group, &p->group_name);
  filter_own_multicasts(p);
  configure_sizes(p, &interface);
  enable_offload(p);
  return 0;
}

/* ---- Polling ---- */

static void on_socket_ready(uv_poll_t *poll, int status, int events)
{
  struct udp_socket *sock = poll->data;
  struct real_port *p = sock->port;
  if (events & UV_WRITABLE) {
    p->awaiting_writable = false;
    uv_poll_start(&p->unicast.poll, UV_READABLE, on_socket_ready);
    neap_real_port_flush(&p->port);
  }
  if (events & UV_READABLE || status < 0) neap_real_read(sock);
}

void neap_real_await_writable(struct real_port *p)
{
  if (p->awaiting_writable) return;
  p->awaiting_writable = true;
  uv_poll_start(&p->unicast.poll, UV_READABLE | UV_WRITABLE, on_socket_ready);
}

static void on_socket_closed(uv_handle_t *handle)
{
  struct udp_socket *sock = handle->data;
  struct real_port *p = sock->port;
  p->real->closing--;
  if (!--p->handles) free(p);
}

static int start_polling(struct real_port *p, struct udp_socket *sock, struct neap_error *err)
{
  int error = uv_poll_init(&p->real->loop, &sock->poll, sock->fd);
  if (error) return neap_real_error(err, -error, "cannot poll socket");
  sock->poll.data = sock;
  sock->port = p;
  p->handles++;
  uv_poll_start(&sock->poll, UV_READABLE, on_socket_ready);
  return 0;
}

/* Closes both sockets. The port is freed once libuv has closed all of its handles. */
static void destroy_port(struct real_port *p)
{
  struct udp_socket *socks[] = {&p->unicast, &p->group};
  for (int i = 0; i < 2; i++) {
    if (socks[i]->port) {
      p->real->closing++;
      uv_close((uv_handle_t *)&socks[i]->poll, on_socket_closed);
    }
    if (socks[i]->fd >= 0) close(socks[i]->fd);
    socks[i]->fd = -1;
  }
  if (!p->handles) free(p);
}

/* ---- Lifecycle ---- */

int neap_real_port_open(struct neap_world *world, struct neap_layer *layer,
  const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
  struct neap_error *err)
{
  struct real_port *p = calloc(1, sizeof *p);
  if (!p) return neap_real_error(err, ENOMEM, "cannot allocate port");
  p->real = (struct real *)world;
  p->port = (struct neap_port){.world = world, .layer = layer, .packet = packet, .spec = *spec};
  p->unicast.fd = p->group.fd = -1;
  neap_link_init(&p->link);
  int code = open_sockets(p, err);
  if (!code) code = start_polling(p, &p->unicast, err);
  if (!code) code = start_polling(p, &p->group, err);
  if (code) {
    destroy_port(p);
    return code;
  }
  neap_link_insert_before(&p->real->ports, &p->link);
  *port = &p->port;
  return 0;
}

void neap_real_port_close(struct neap_port *port)
{
  struct real_port *p = (struct real_port *)port;
  neap_link_remove(&p->link);
  if (p->real->last_active && p->real->last_active->port == p) p->real->last_active = NULL;
  neap_real_queue_drop(p);
  destroy_port(p);
}

/* Tests whether the local address `at` is unused by trying to bind it. Members bind their unicast
 * sockets exclusively, so the bind fails if one of them has the address. */
bool neap_real_port_vacant(struct neap_port *port, const struct neap_addr *at)
{
  struct neap_error ignored = {""};
  int fd;
  if (at->size != port->local.size || memcmp(at->bytes, port->local.bytes, at->size)) return false;
  int code = open_socket(at, false, &fd, &ignored);
  if (fd >= 0) close(fd);
  return code == 0;
}
