/* Opens, configures and closes ports. Each port has two UDP sockets:
 *
 *   unicast  Bound to the member's physical address. It sends all packets, including multicasts,
 *            so that their source address identifies the member.
 *   group    Bound to the multicast address and port, which other members on the host share.
 *            It only receives, and joins the group on a single interface. A port without a
 *            multicast group lacks this socket.
 *
 * A third, the spare, exists only after hosts that are down have filled the first; see send.c.
 *
 * Group membership and the choice of the outgoing interface are lost when an interface is deleted.
 * A port that is not on the loopback interface therefore listens for link and address changes on a
 * netlink socket (rtnetlink(7)), and sets its sockets up again when necessary. */

#include "real/private.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/rtnetlink.h>
#include <netinet/udp.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { MAX_DATAGRAM = 65507 }; /* The maximum UDP payload over IPv4, in bytes. */

/* Interface changes come in bursts, so the interface is examined this long after the first. */
#define SETTLE_TIME NEAP_MS(100)
/* Interval between attempts during an outage. Not every cause ends with a notification. */
#define RETRY_INTERVAL NEAP_S(1)

static void on_socket_ready(uv_poll_t *poll, int status, int events);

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
  if (name.ss_family == AF_INET6) set_option(*fd, IPPROTO_IP, IP_FREEBIND, 1); /* If tentative. */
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
static int set_multicast_options(const struct neap_port_spec *spec, int fd,
  const struct interface *interface, struct neap_error *err)
{
  int failed;
  if (spec->group.size == 16) {
    failed = set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_IF, (int)interface->index);
    set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_HOPS, spec->ttl);
    set_option(fd, IPPROTO_IPV6, IPV6_MULTICAST_LOOP, spec->loop);
  } else {
    struct ip_mreqn from = {.imr_ifindex = (int)interface->index};
    memcpy(&from.imr_address, interface->addr.bytes, 4);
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
void neap_real_filter_own_multicasts(struct real_port *p)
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
  p->filtering = true;
  /* Failure is harmless, because the transport also discards its own multicasts. */
  setsockopt(p->group.fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program);
}

/* Enables segmentation and receive offload if they are configured and the kernel has them. */
static void enable_offload(struct real_port *p)
{
  p->use_gso = p->port.spec.offload && !set_option(p->unicast.fd, SOL_UDP, UDP_SEGMENT, 0);
  p->use_gro = p->port.spec.offload && !set_option(p->unicast.fd, SOL_UDP, UDP_GRO, 1) &&
               (p->group.fd < 0 || !set_option(p->group.fd, SOL_UDP, UDP_GRO, 1));
}

static void configure_buffers(struct real_port *p)
{
  struct neap_port *port = &p->port;
  uint32_t receive_bytes = port->spec.receive_buffer, send_bytes = port->spec.send_buffer;
  port->receive_granted = set_buffer_size(p->unicast.fd, SO_RCVBUFFORCE, SO_RCVBUF, receive_bytes);
  port->send_granted = set_buffer_size(p->unicast.fd, SO_SNDBUFFORCE, SO_SNDBUF, send_bytes);
  set_option(p->unicast.fd, SOL_SOCKET, SO_RXQ_OVFL, 1);
  if (p->group.fd < 0) return;
  uint32_t group = set_buffer_size(p->group.fd, SO_RCVBUFFORCE, SO_RCVBUF, receive_bytes);
  if (group < port->receive_granted) port->receive_granted = group;
  set_option(p->group.fd, SOL_SOCKET, SO_RXQ_OVFL, 1);
}

/* Binds `sock` to `addr`. If it is already open, a new socket takes over its descriptor, so that
 * the libuv handle stays valid. A failure leaves `sock` unchanged. */
static int bind_socket(
  struct udp_socket *sock, const struct neap_addr *addr, bool shared, struct neap_error *err)
{
  int fd, code = open_socket(addr, shared, &fd, err);
  if (!code && sock->fd < 0) {
    sock->fd = fd;
    return 0;
  }
  if (!code) {
    uv_poll_stop(&sock->poll);
    if (dup3(fd, sock->fd, O_CLOEXEC) < 0) code = neap_real_error(err, errno, "replace socket");
    uv_poll_start(&sock->poll, UV_READABLE | (shared ? 0 : UV_WRITABLE), on_socket_ready);
    sock->overflow = 0;
  }
  if (fd >= 0) close(fd);
  return code;
}

static void close_socket(int *fd)
{
  if (*fd >= 0) close(*fd);
  *fd = -1;
}

/* Makes the kernel report ICMP errors, and the packets that the interface's queue drops. */
static void request_errors(const struct real_port *p, int fd)
{
  if (p->port.local.size == 16)
    set_option(fd, IPPROTO_IPV6, IPV6_RECVERR, 1);
  else
    set_option(fd, IPPROTO_IP, IP_RECVERR, 1);
}

static int bind_unicast(struct real_port *p, const struct neap_addr *addr, struct neap_error *err)
{
  struct sockaddr_storage name;
  socklen_t len = sizeof name;
  close_socket(&p->previous_fd); /* It may be bound to `addr`. */
  int previous_fd = p->unicast.fd < 0 ? -1 : fcntl(p->unicast.fd, F_DUPFD_CLOEXEC, 0);
  int code = bind_socket(&p->unicast, addr, false, err);
  p->previous_fd = previous_fd;
  if (code) {
    close_socket(&p->previous_fd);
    return code;
  }
  if (previous_fd >= 0) set_option(previous_fd, SOL_SOCKET, SO_RCVBUF, 0); /* The minimum. */
  if (getsockname(p->unicast.fd, (struct sockaddr *)&name, &len))
    return neap_real_error(err, errno, "cannot get the local socket address");
  p->port.local = neap_real_addr(&name);
  p->port.spec.bind.port = p->port.local.port; /* Keep the port number if the address changes. */
  request_errors(p, p->unicast.fd);
  return 0;
}

static int attach_group(
  struct real_port *p, const struct interface *interface, struct neap_error *err)
{
  struct neap_addr group = p->port.spec.group;
  if (group.size == 16 && !group.scope) group.scope = interface->index;
  int code = bind_socket(&p->group, &group, true, err);
  if (!code) code = join_group(p, interface, err);
  if (!code) code = set_multicast_options(&p->port.spec, p->unicast.fd, interface, err);
  p->group_len = neap_real_sockaddr(&group, &p->group_name);
  return code;
}

/* Sets the UDP sockets up for `interface`, unless they already are. */
static int attach(struct real_port *p, const struct interface *interface, struct neap_error *err)
{
  struct neap_port *port = &p->port;
  port->mtu = interface->mtu - (interface->addr.size == 16 ? NEAP_UDP6_HEADERS : NEAP_UDP4_HEADERS);
  if (port->mtu > MAX_DATAGRAM) port->mtu = MAX_DATAGRAM;
  port->is_tentative = interface->is_tentative;
  if (port->spec.for_tcp) {
    port->local = interface->addr;
    p->interface_index = interface->index;
    return 0;
  }
  bool is_bound =
    neap_addr_equal(&port->local, &interface->addr) && port->local.scope == interface->addr.scope;
  if (is_bound && p->interface_index == interface->index) return 0;

  close_socket(&p->spare_fd);
  int code = is_bound ? 0 : bind_unicast(p, &interface->addr, err);
  if (!code && port->spec.group.size) code = attach_group(p, interface, err);
  if (code) return code;
  p->interface_index = interface->index;
  p->filtering = false;
  p->filtered = 0;
  configure_buffers(p);
  enable_offload(p);
  return 0;
}

/* ---- The spare socket ---- */

/* Counts the hosts whose link-layer address the kernel is waiting for, up
 * to about `limit`. The kernel produces each part of the table when it is read, so this does not
 * block. */
static int count_unresolved(const struct real_port *p, int limit)
{
  struct {
    struct nlmsghdr hdr;
    struct ndmsg neighbour;
  } request = {{sizeof request, RTM_GETNEIGH, NLM_F_REQUEST | NLM_F_DUMP},
    {.ndm_family = p->port.local.size == 16 ? AF_INET6 : AF_INET}},
    entry;
  char part[8192]; /* See netlink(7). */
  int count = 0;
  int fd = socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_ROUTE);
  ssize_t len = send(fd, &request, sizeof request, 0);
  while (len > 0 && count < limit) {
    len = recv(fd, part, sizeof part, 0);
    for (ssize_t at = 0; at + (ssize_t)sizeof entry <= len;
      at += NLMSG_ALIGN(entry.hdr.nlmsg_len)) {
      memcpy(&entry, part + at, sizeof entry);
      if (entry.hdr.nlmsg_type == RTM_NEWNEIGH && entry.neighbour.ndm_state & NUD_INCOMPLETE)
        count++;
    }
  }
  close_socket(&fd);
  return count;
}

/* Tests whether packets to hosts that are down can keep the unicast socket from becoming writable,
 * which takes half of its buffer. Otherwise a full buffer means a busy link. */
static bool may_await_neighbours(const struct real_port *p)
{
  enum { BYTES_PER_NEIGHBOUR = 212992 }; /* The default of unres_qlen_bytes in arp(7). */
  int size = 0;
  getsockopt(p->unicast.fd, SOL_SOCKET, SO_SNDBUF, &size, &(socklen_t){sizeof size});
  int needed = size / 2 > BYTES_PER_NEIGHBOUR ? size / 2 / BYTES_PER_NEIGHBOUR : 1;
  return count_unresolved(p, needed) >= needed;
}

bool neap_real_renew_spare(struct real_port *p)
{
  const struct neap_port *port = &p->port;
  struct interface interface = {.index = p->interface_index, .addr = port->local};
  struct neap_error err = {""};
  struct sockaddr_storage name;
  socklen_t len = neap_real_sockaddr(&port->local, &name);
  close_socket(&p->spare_fd); /* The kernel keeps its packets. */
  if (!may_await_neighbours(p)) return false;
  /* The address is shared only for this call, so that no other socket can bind it later. */
  set_option(p->unicast.fd, SOL_SOCKET, SO_REUSEADDR, 1);
  int code = open_socket(&port->local, true, &p->spare_fd, &err);
  set_option(p->unicast.fd, SOL_SOCKET, SO_REUSEADDR, 0);
  /* Connected to itself, the spare leaves all packets and ICMP errors to the unicast socket. */
  if (!code) code = connect(p->spare_fd, (struct sockaddr *)&name, len);
  if (!code && port->spec.group.size)
    code = set_multicast_options(&port->spec, p->spare_fd, &interface, &err);
  if (code) {
    close_socket(&p->spare_fd);
    return false;
  }
  set_buffer_size(p->spare_fd, SO_SNDBUFFORCE, SO_SNDBUF, port->spec.send_buffer);
  request_errors(p, p->spare_fd);
  return true;
}

/* ---- Interface changes ---- */

static void on_interface_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct real_port *p = NEAP_CONTAINER_OF(timer, struct real_port, interface_timer);
  struct neap_port *port = &p->port;
  struct interface interface;
  port->outage = (struct neap_error){""};
  if (neap_real_interface(&port->spec, &port->local, &interface, &port->outage) ||
      attach(p, &interface, &port->outage))
    p->interface_index = 0;
  if (!p->interface_index || p->polls_interface) neap_timer_start(layer, timer, RETRY_INTERVAL);
  if (port->changed) port->changed(layer);
}

/* Reads one notification. A deleted interface can return with the same index, so its deletion has
 * to be seen here. If notifications were lost, a deletion is assumed. */
static void read_netlink(struct real_port *p)
{
  struct {
    struct nlmsghdr hdr;
    struct ifinfomsg link;
  } note = {0};
  bool lost = recv(p->netlink.fd, &note, sizeof note, 0) < 0 && errno == ENOBUFS;
  if (lost ||
      (note.hdr.nlmsg_type == RTM_DELLINK && note.link.ifi_index == (int)p->interface_index))
    p->interface_index = 0;
  /* libuv stops polling a socket that has reported an error. */
  if (lost) uv_poll_start(&p->netlink.poll, UV_READABLE, on_socket_ready);
  neap_timer_reduce(p->port.layer, &p->interface_timer, SETTLE_TIME);
}

static int open_netlink(struct real_port *p, struct neap_error *err)
{
  struct sockaddr_nl name = {
    .nl_family = AF_NETLINK, .nl_groups = RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR};
  p->netlink.fd = socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_ROUTE);
  if (p->netlink.fd < 0) return neap_real_error(err, errno, "netlink socket");
  /* Some sandboxes refuse the subscription. Without notifications, poll the interface. */
  p->polls_interface = bind(p->netlink.fd, (struct sockaddr *)&name, sizeof name) != 0;
  /* The interface may have changed since it was selected. */
  neap_timer_start(p->port.layer, &p->interface_timer, SETTLE_TIME);
  return 0;
}

/* ---- Polling ---- */

static void on_socket_ready(uv_poll_t *poll, int status, int events)
{
  struct udp_socket *sock = poll->data;
  struct real_port *p = sock->port;
  if (sock == &p->netlink) {
    read_netlink(p);
    return;
  }
  if (status < 0 && sock == &p->unicast) { /* libuv stops polling a socket that has an error. */
    neap_real_read_errors(p);
    events = UV_WRITABLE;
  }
  if (events & UV_WRITABLE) {
    p->awaiting_writable = false;
    uv_poll_start(&p->unicast.poll, UV_READABLE, on_socket_ready);
    neap_real_port_send_queued(&p->port);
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

/* Closes the sockets. The port is freed once libuv has closed all of its handles. */
static void destroy_port(struct real_port *p)
{
  struct udp_socket *socks[] = {&p->unicast, &p->group, &p->netlink};
  neap_timer_stop(&p->interface_timer);
  close_socket(&p->previous_fd);
  close_socket(&p->spare_fd);
  for (size_t i = 0; i < sizeof socks / sizeof *socks; i++) {
    if (socks[i]->port) {
      p->real->closing++;
      uv_close((uv_handle_t *)&socks[i]->poll, on_socket_closed);
    }
    close_socket(&socks[i]->fd);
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
  p->unicast.fd = p->group.fd = p->netlink.fd = p->previous_fd = p->spare_fd = -1;
  p->port.max_datagram = MAX_DATAGRAM;
  neap_link_init(&p->link);
  neap_timer_init_background(layer, &p->interface_timer, on_interface_timer);
  struct interface interface;
  int code = neap_real_interface(spec, &p->port.local, &interface, err);
  if (!code) code = attach(p, &interface, err);
  if (!code && !interface.is_loopback) code = open_netlink(p, err);
  if (!code && !interface.is_loopback) code = start_polling(p, &p->netlink, err);
  if (!code && p->unicast.fd >= 0) code = start_polling(p, &p->unicast, err);
  if (!code && p->group.fd >= 0) code = start_polling(p, &p->group, err);
  if (code) {
    destroy_port(p);
    return code;
  }
  /* An interface that was selected by its route stays selected when the routes change. */
  if (!spec->bind.words[0] && !spec->bind.words[1])
    snprintf(p->port.spec.interface, sizeof spec->interface, "%s", interface.name);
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
