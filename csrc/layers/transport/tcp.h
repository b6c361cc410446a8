/* tcp: transport over TCP connections, for networks without IP multicast.
 *
 *   tcp.c              the listener, the parameters and the layer's handlers
 *   tcp_route.c        the send queue for each address, and the choice of its connection
 *   tcp_connection.c   accepting, connecting, reading frames and closing
 *
 * Each packet travels as one frame (wire/framing.h), and a connection serves both directions. The
 * "route" to a listening address has a queue of frames and opens a connection when it needs one. A
 * full queue drops whole frames. A connection that ends takes its buffered bytes with it, so the
 * layers above must still retransmit. The end of a connection raises no suspicion.
 *
 * In a long queue, multicasts, unicasts and the application's unreliable messages take turns, so
 * that none waits behind megabytes of another. This is start-time fair queueing (Goyal et al.,
 * 1996). Expedited packets go first. No window limits the unreliable messages, so they do not count
 * against the space for the others.
 *
 * A route writes to its "active" connection. It may also have a "spare" one, which it only reads.
 *
 *     connect               established
 *     ------> CONNECTING ----------------> ESTABLISHED, active
 *                                           ^      |       ^
 *                       +-------------------+      | (2)   | the active one ends
 *     accept            | valid packet             v       |
 *     ------> UNIDENTIFIED --------------> ESTABLISHED, spare
 *                         valid packet (1)
 *
 * The first two states end after connect_timeout, and so does a spare that stays silent that long.
 * A connect gets longer if it goes to a Neap member or follows a timeout, and an unidentified
 * connection once the sealer has answered it or while a frame keeps arriving.
 *
 * TCP doubles its pause after each loss, so it notices the end of an outage late, and under heavy
 * loss it can fall silent for longer than failure detection allows. A route to a Neap member is
 * therefore "stalled" once TCP backs off or a connect is overdue. It then keeps its frames, and
 * tries a new "rescue" connection several times a second. The first to work becomes active.
 * The attempts overlap (as in RFC 8305), so that a handshake may wait in a queue. A joiner makes
 * one at a time for an overdue connect, unless that address has failed before.
 *
 * A proxy hides all that: it acknowledges data even if its own connection is dead. An active
 * connection is "silent" if nothing has arrived on it although something should have. The failure
 * detector says when that is so for a member, and a rescue connection then replaces it. Non-members
 * owe no answer, so a silent connection to one is just closed, and the next packet opens another.
 *
 * Anyone can greet with any address, so an accepted connection belongs to no route until
 * neap_transport_receive() has accepted a packet from it. Until then, it is sent only the sealer's
 * answers to its own packets. It then replaces the active connection (2), because its member may
 * have restarted or given that one up. It becomes the spare instead (1) in three cases:
 *
 *   - It is much older than the active connection, because its first frame was slow.
 *   - Both sides have connected at once. They choose the connection from the higher address.
 *   - It does not come from the host in its greeting. A joiner behind NAT would seem reachable over
 *     its own connection, so the route checks the address with a connect. If that fails, both sides
 *     warn and the connection is closed.
 *
 * One valid packet may have been relayed by an attacker. With a sealer, it therefore identifies no
 * connection that has greeted with another address than its sender's. An accepted connection that
 * carries no valid packets while the spare does is closed.
 *
 * Most seeds have no member, and a connect to a silent host holds a descriptor until it times out.
 * Only TCP_MAX_SEED_CONNECTS of them run at once, and further routes wait in the "connect queue".
 * While any route waits, the running connects time out early, so that every seed gets its turn.
 *
 * Source: TCP in JGroups, with the same wire format. JGroups closes the second connection at once.
 *
 * Invariants:
 *   - Only the active connection has received part of a frame. Another starts that frame again.
 *   - Between turns, a route with frames waits for its connection, for its retry timer or in the
 *     connect queue. The queue timer runs while that is not empty. */

#ifndef NEAP_LAYERS_TCP_H
#define NEAP_LAYERS_TCP_H

#include "layers/transport/transport.h"
#include "wire/framing.h"

enum {
  TCP_BUCKETS = 256, /* Size of the hash table of routes. */
  /* Beyond this number, each new connection evicts an unidentified one. */
  TCP_MAX_UNIDENTIFIED = 64,
  TCP_MAX_SEED_CONNECTS = 128, /* A small part of the usual limit of 1,024 descriptors. */
  TCP_MAX_RESCUES = 8,         /* Of one route. They overlap, because a handshake may be slow. */
  /* Frame size limit for connections that anyone can open. It covers a bundle of JGroups. */
  TCP_UNTRUSTED_FRAME = 128000,
};

/* Reasons to turn a connection away. */
enum tcp_fault {
  TCP_BAD_GREETING,
  TCP_BAD_LENGTH,
  TCP_NOT_IDENTIFIED,
  TCP_TOO_MANY,
  TCP_FAULTS,
};

/* An accepted connection is unidentified until a valid packet has arrived on it. */
enum tcp_state { TCP_CONNECTING, TCP_UNIDENTIFIED, TCP_ESTABLISHED };

struct tcp_connection {
  enum tcp_state state;
  struct neap_link link;          /* Node in tcp.unidentified or tcp.seed_connects, or unlinked. */
  struct neap_tcp_socket *socket; /* Owned. */
  struct tcp_route *route;        /* Borrowed. NULL while the connection is unidentified. */
  struct neap_addr addr; /* The other side's listening address; null until it has greeted. */
  bool outgoing;
  bool has_valid_packet;
  bool needs_address_check; /* It came from another host than `addr`. */
  bool blocked;             /* A write was short, and NEAP_TCP_WRITABLE has not followed yet. */
  bool has_partial_answer;  /* An answer was cut short, so the connection must be closed. */
  uint64_t opened_at, heard_at;
  uint64_t doubted_at;      /* When input was last found to be overdue, or 0. */
  uint64_t valid_packet_at; /* Time of the latest valid packet. */
  struct neap_timer timer;  /* Ends a connect, an unidentified connection or a silent one. */
  /* Owned, or NULL between frames. The last `pending` used bytes are an incomplete frame. */
  struct neap_slab *slab;
  uint32_t pending;
  uint64_t frames_sent;
  uint64_t frame_started_at; /* When the first of them arrived. */
  uint32_t greeting_len;     /* Bytes that have been read into `greeting`. */
  uint8_t greeting[NEAP_GREETING_MAX];
};

struct tcp_frame {
  struct neap_slab *slab; /* Owned reference that keeps `packet` valid. */
  struct neap_slice packet;
  uint64_t start; /* Virtual start time, in bytes. The queue is sorted by it. */
  uint32_t ids;   /* See neap_world.outgoing_ids. */
  uint8_t prefix[NEAP_FRAME_PREFIX];
  bool background, is_unreliable;
};

struct tcp_route {
  struct tcp_route *next;  /* Next route in the hash bucket. */
  struct neap_link link;   /* Node in tcp.routes. */
  struct neap_link dirty;  /* Node in tcp.dirty, or unlinked. */
  struct neap_link queued; /* Node in tcp.connect_queue, or unlinked. */
  struct neap_addr addr;
  struct tcp_connection *active, *spare; /* Owned, or NULL. A spare requires an active one. */
  struct tcp_connection *rescues[TCP_MAX_RESCUES]; /* Owned and connecting; oldest first. */
  uint32_t rescue_count;
  struct tcp_frame *frames; /* Owned. The queue is frames[first] to frames[end - 1]. */
  uint32_t first, end, capacity;
  uint32_t written; /* Bytes of the first frame, with its prefix, that have been written. */
  uint64_t lane_end[NEAP_LANE_EXPEDITED]; /* Virtual end time of each lane's last frame. */
  uint64_t queued_bytes, dropped;
  uint64_t unreliable_bytes; /* The part of queued_bytes in NEAP_LANE_UNRELIABLE. */
  uint64_t used_at;          /* Time of the last packet in either direction. */
  uint64_t blocked_since;    /* Time of the last write; valid while `active` is blocked. */
  uint32_t failures;         /* Consecutive connections that ended without having worked. */
  uint64_t retry_at;         /* Earliest time for the next connect. */
  struct neap_timer retry_timer;
  struct neap_timer stall_timer; /* Runs while a SYN or data is on its way, or if is_stalled. */
  uint64_t rtt;                  /* TCP's estimate when that timer last expired, or 0. */
  bool is_stalled;
  uint32_t short_lived_stalls; /* Connections in a row that have stalled soon after they opened. */
  uint16_t max_segment; /* The segment size of new connections, or 0 for the kernel's choice. */
  int error;            /* The errno value of the last connect, or 0 once there is a connection. */
  uint64_t failing_since; /* Valid while there is an error or a stall. */
  bool warned;            /* The application knows of the error. */
  bool has_connected;     /* A connect has succeeded. */
};

struct tcp {
  struct neap_transport t;
  uint64_t reliable_bytes; /* The part of queued_bytes outside NEAP_LANE_UNRELIABLE. */

  /* Parameters and metrics, described in tcp_attrs. */
  uint64_t connect_timeout, stall_timeout, idle_timeout, send_queue, max_frame;
  uint64_t open_connections, unidentified_connections, queued_bytes;
  uint64_t connects, accepts, connect_failures, accept_failures, disconnects, rescues, reaped;
  uint64_t packets_sent, packets_received, bytes_sent, bytes_received;
  uint64_t send_blocked, send_dropped, dropped_unreachable;
  uint64_t rejected[TCP_FAULTS];

  struct neap_port *port;           /* Owned. It has no sockets, and only follows the interface. */
  struct neap_tcp_socket *listener; /* Owned. NULL if listening failed after a change of address. */
  struct tcp_route *buckets[TCP_BUCKETS];
  uint32_t route_count;
  struct neap_link routes;        /* Owned, oldest first. */
  struct neap_link dirty;         /* The routes that tcp_send_queued() must visit. */
  struct neap_link unidentified;  /* Owned; the one that sent a frame most recently is last. */
  struct neap_link connect_queue; /* The routes that wait to connect to a seed, oldest first. */
  struct neap_link seed_connects; /* The running connects that have come from that queue. */
  uint32_t seed_connect_count;
  uint64_t latest_rtt;         /* The latest round trip on any route, up to a limit; or 0. */
  struct neap_slab *read_slab; /* Owned, or NULL. A buffer with space for more input. */
  /* The connection whose frames are being decoded, or NULL. No connection closes meanwhile. */
  struct tcp_connection *reading;
  struct neap_rate_limit reject_logs[TCP_FAULTS], unreachable_warnings, stall_warnings,
    accept_warnings;
  struct neap_timer port_timer, idle_timer, queue_timer;
};

static inline const struct neap_world_class *tcp_world(const struct tcp *tcp)
{
  return neap_world_of(&tcp->t.layer)->class;
}

/* True if input on `c` was overdue, and none has arrived since. */
static inline bool tcp_is_silent(const struct tcp_connection *c)
{
  return c->heard_at < c->doubted_at;
}

/* ---- tcp_route.c ---- */

struct neap_peer *tcp_member_at(const struct tcp *tcp, const struct neap_addr *addr);
void tcp_send_packet(struct neap_transport *t, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background, enum neap_lane lane);
void tcp_drop_queued(struct neap_transport *t, const struct neap_addr *to);
void tcp_send_queued(struct neap_transport *t);
void tcp_route_activate(struct tcp *tcp, struct tcp_route *r, struct tcp_connection *c);
bool tcp_route_on_identified(struct tcp *tcp, struct tcp_connection *c);
bool tcp_route_accept_rescue(struct tcp *tcp, struct tcp_connection *c);
void tcp_replace_if_silent(struct tcp *tcp, const struct neap_peer *member);
void tcp_route_on_reached(struct tcp *tcp, const struct tcp_connection *c);
void tcp_route_on_established(struct tcp *tcp, struct tcp_route *r);
void tcp_route_on_writable(struct tcp *tcp, struct tcp_route *r);
void tcp_route_on_spare_packet(struct tcp *tcp, struct tcp_route *r);
void tcp_on_queue_timer(struct neap_layer *layer, struct neap_timer *timer);
void tcp_route_detach(struct tcp *tcp, struct tcp_connection *c);
void tcp_route_on_connect_failed(struct tcp *tcp, struct tcp_route *r, int error);
void tcp_reap_routes(struct tcp *tcp);
void tcp_free_routes(struct tcp *tcp);
enum neap_seed_state tcp_seed_state(
  struct neap_transport *t, const struct neap_addr *addr, int *error);
int tcp_list_connections(
  struct neap_layer *layer, const char *argument, struct neap_result *result);
void tcp_check_routes(const struct tcp *tcp);

/* ---- tcp_connection.c ---- */

void tcp_on_socket_event(
  struct neap_tcp_socket *socket, enum neap_tcp_event event, struct neap_slice data);
void tcp_on_packet(struct neap_layer *layer, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from);
void tcp_record_sent(
  struct tcp *tcp, struct tcp_connection *c, struct neap_slice packet, uint32_t ids);
void tcp_send_answer(struct neap_transport *t, const struct neap_buffer *answer, bool background);
void tcp_connect(struct tcp *tcp, struct tcp_route *r);
void tcp_connect_rescue(struct tcp *tcp, struct tcp_route *r);
void tcp_close_connection(struct tcp *tcp, struct tcp_connection *c);
void tcp_fail_connect(struct tcp *tcp, struct tcp_connection *c, int error);
void tcp_reject(struct tcp *tcp, struct tcp_connection *c, enum tcp_fault fault);
void tcp_close_unidentified(struct tcp *tcp);

#endif
