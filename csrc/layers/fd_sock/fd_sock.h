/* Fast detection of crashed processes through a ring of TCP connections.
 *
 *   fd_sock.c      the ring, suspicions and the layer's handlers
 *   connection.c   the listener, and the frames on a connection
 *
 * Each member listens near its transport port and connects to its neighbor: the next member of the
 * view that is not suspected. When a process dies, its kernel closes the connection. Cuts, pauses
 * and power losses close nothing, so a stack needs fd_all as well. The connecting member reacts as
 * follows:
 *
 *   the connection closes unannounced   It suspects the neighbor and connects to the next one.
 *   it ends with a close frame          It reconnects later. If the neighbor has left, the next
 *                                       view normally arrives first.
 *   it is reset                         It reconnects later, and suspects the neighbor only if that
 *                                       is refused. A reset comes from a middlebox, or from the
 *                                       crash of a process that had stopped reading.
 *   no port leads to the neighbor       It sends a datagram to the neighbor's transport port, and
 *                                       suspects the neighbor only if that is refused too.
 *                                       Otherwise it retries with backoff, and warns once. If the
 *                                       neighbor is heard meanwhile, its ports are blocked, and
 *                                       raise no suspicion until a connection has succeeded.
 *   a keepalive gets no answer          It reconnects, because a firewall or a proxy may have
 *                                       forgotten the connection.
 *
 * A member listens on the first free one of its "candidate ports": its transport port plus
 * `offset`, and the next `port_range` ports. A "round" of connection attempts tries each of them.
 *
 * A suspicion is multicast as SUSPECT, repeatedly, until a view or UNSUSPECT ends it. The first
 * unsuspected member of the view passes it up to verify_suspect at once. The other members wait for
 * the first repetition, because the suspect's host sends only a few ICMP errors per second. A
 * member that finds the suspect alive multicasts UNSUSPECT.
 *
 * Source: FD_SOCK2 in JGroups, with the same wire format. JGroups also suspects a neighbor that it
 * cannot connect to, which behind a firewall becomes an endless loop of suspicions.
 *
 * Invariants:
 *   - ring_timer is running if and only if there is a neighbor.
 *   - suspect_timer is running if and only if a member is suspected. */

#ifndef NEAP_LAYERS_FD_SOCK_H
#define NEAP_LAYERS_FD_SOCK_H

#include "base/minmax.h"
#include "core/layer.h"
#include "schema/protocols.h"

enum {
  FD_SOCK_MAX_CONNECTIONS = 16, /* A member needs two, and a few more while the ring changes. */
  FD_SOCK_MAX_FRAME = 256,      /* Bytes for a sealed frame with the longest cluster name. */
};

NEAP_HEADER_ACCESSORS(neap_fd_sock_hdr, 0);

struct fd_sock_connection {
  struct neap_tcp_socket *socket; /* Owned. NULL if this entry is free. */
  struct neap_addr remote; /* The other side's listening address; null until it has greeted. */
  struct neap_addr monitored_by; /* The member that monitors this one through it, or null. */
  struct neap_addr member;       /* The member at the other side; null until it has sent a frame. */
  bool shared_with_jgroups;      /* That member runs JGroups, and is or was in the view. */
  uint64_t opened_at;
  struct neap_timer idle_timer; /* Closes the connection unless a member uses it by then. */
  uint32_t len;                 /* Bytes in `input`. */
  uint8_t input[FD_SOCK_MAX_FRAME];
};

struct fd_sock {
  struct neap_layer layer;

  /* Parameters and metrics, described in fd_sock_attrs. */
  uint64_t offset, port_range, connect_timeout;
  uint64_t local_port, open_connections, connected, suspects;
  uint64_t connects, connect_failures, suspected, unsuspected, malformed;

  struct neap_addr local, advertised; /* The transport's addresses, which differ behind NAT. */
  uint16_t version;                   /* The transport's JGroups version. */
  bool leaving;

  struct neap_tcp_socket *listener; /* Owned, or NULL. */
  uint32_t listen_failures;
  struct neap_timer listen_timer;
  struct neap_rate_limit reject_logs;
  struct fd_sock_connection connections[FD_SOCK_MAX_CONNECTIONS];

  struct neap_peer *neighbor;     /* Owned reference, or NULL. */
  struct neap_addr neighbor_addr; /* Its physical address; null if unknown. */
  /* The connection to it, or the current attempt, or NULL. */
  struct fd_sock_connection *neighbor_conn;
  uint32_t next_port;           /* Index of the next candidate port to try. */
  struct neap_timer ring_timer; /* Ends an attempt, starts a round, or sends or ends a keepalive. */
  bool was_reset; /* The last connection was reset, and all attempts since have been refused. */
  bool awaiting_keepalive; /* Valid while `connected`. */

  uint64_t suspect_delay; /* Current interval of suspect_timer. */
  struct neap_timer suspect_timer;
};

/* Returns the delay after `failures` consecutive failures: 50 ms, 200 ms and so on, up to 51 s. The
 * first is short because a dying process closes its sockets one by one. */
static inline uint64_t fd_sock_backoff(uint32_t failures)
{
  const uint64_t first_delay = NEAP_MS(50), max_steps = 6;
  return (first_delay / 4) << (2 * neap_min(failures, max_steps));
}

/* Adds a header of `type` to `m` and returns it. The other fields are empty. */
static inline struct neap_fd_sock_hdr *fd_sock_put_header(
  const struct fd_sock *f, struct neap_msg *m, int8_t type)
{
  static const uint8_t no_members[4]; /* JGroups expects a count of 0 here, not a null list. */
  struct neap_fd_sock_hdr *hdr = neap_fd_sock_hdr_put(m, &f->layer);
  *hdr = (struct neap_fd_sock_hdr){.type = type, .members = {no_members, sizeof no_members}};
  return hdr;
}

/* ---- fd_sock.c ---- */

void fd_sock_on_connected(struct fd_sock *f);
void fd_sock_on_keepalive(struct fd_sock *f);
void fd_sock_on_disconnected(struct fd_sock *f, int end_code);

/* ---- connection.c ---- */

struct neap_addr fd_sock_candidate(const struct fd_sock *f, struct neap_addr addr, uint32_t index);
void fd_sock_listen(struct neap_layer *layer, struct neap_timer *timer);
bool fd_sock_connect(struct fd_sock *f, const struct neap_addr *to);
void fd_sock_send_keepalive(struct fd_sock *f, struct fd_sock_connection *c);
void fd_sock_disconnect(struct fd_sock *f);
void fd_sock_expire_connections(struct fd_sock *f);
void fd_sock_close_all(struct fd_sock *f, bool announce);

#endif
