/* The network model shared by the files of csrc/sim.
 *
 *     host      A member name, with its ports and outgoing links.
 *     endpoint  An IP address and port number. It outlives its port, so that a packet in flight
 *               is either lost or received by the next port bound to that address.
 *     port      An open socket, bound to an endpoint and optionally in a multicast group.
 *     link      One direction between two hosts, with a queue, settings and a random generator.
 *     datagram  One copy of a packet, in transit to one endpoint.
 *
 * The simulator owns all of these; pointers between them are borrowed unless marked otherwise.
 * For determinism, hosts, groups and ports are always iterated in creation order. */

#ifndef NEAP_SIM_NET_H
#define NEAP_SIM_NET_H

#include "sim/sim.h"

#include "base/list.h"
#include "core/layer.h"
#include "core/send_ids.h"
#include "wire/packet.h"
#include "debug/breakpoint.h"

enum {
  ENDPOINT_BUCKETS = 1024, /* Size of the endpoint hash table. */
  DATAGRAM_MAX = 65507,    /* Maximum UDP payload over IPv4, in bytes. */
  DATAGRAM_COST = 1300,    /* Approximate socket buffer overhead per datagram, in bytes. */
  LOOPBACK_DELAY = 1000,   /* Delay within a host in ns; nonzero so that time advances. */
  DATAGRAMS_PER_BLOCK = 256,
  BOTTLENECKS_MAX = 64,
  RULES_MAX = 256, /* Maximum number of fault rules, including cleared ones; ids are not reused. */
  INJECT_PORT = 1, /* Source port of packets injected from a host with no open port. */
};

enum firewall {
  FIREWALL_NONE,
  FIREWALL_DROP_TCP,
  FIREWALL_REJECT_TCP,
  FIREWALL_DROP_ICMP,
  FIREWALL_REJECT
};

enum middlebox { MIDDLEBOX_FIREWALL, MIDDLEBOX_PROXY };

/* Values of the network settings, which neap_sim_attrs describes. */
struct net_config {
  uint64_t latency, jitter, capacity, queue, policer, mtu, buffer, bottleneck;
  uint64_t black_hole, multicast_black_hole;
  uint64_t loss_burst, tcp_window, sync_time;
  uint64_t firewall;  /* enum firewall */
  uint64_t middlebox; /* enum middlebox */
  uint64_t middlebox_timeout;
  double loss, duplicate, reorder;
};

/* A drop-tail queue in front of one link, or of all the links that share a bottleneck. A policer
 * has the same state: its bucket lacks as many tokens as the queue would hold bytes. */
struct queue {
  uint64_t free_at; /* Time at which the queue becomes empty. */
  /* The latest packet and its outcome, which all copies of a multicast share. */
  uint64_t packet_id;
  bool overflowed;
};

struct link {
  struct neap_random random;
  struct queue queue; /* Unused while the link is part of a bottleneck. */
  /* Arrival time of the latest packet that was not reordered. Later packets arrive no earlier, so
   * jitter alone keeps the link FIFO. */
  uint64_t last_arrival;
  struct net_config *config; /* Owned. NULL if the link uses the default settings. */
  uint32_t overrides;        /* Bit i is set if the link overrides neap_sim_attrs[i]. */
  bool cut;
  /* The state of `loss_burst`: whether the latest packet was lost, and until when that matters. */
  bool last_lost;
  uint64_t correlated_until;
  uint64_t icmp_refilled_at; /* When the sender may again send a full burst of ICMP errors. */
};

struct host {
  char name[NEAP_NAME_MAX];
  uint32_t index;
  struct neap_sim_interface interface;
  uint16_t next_port;
  bool paused;
  bool killed;             /* The member was crashed with neap_sim_kill() and has not restarted. */
  bool powered_off;        /* The kill was silent: the host sends no resets or ICMP errors. */
  struct neap_link ports;  /* Open ports, oldest first. */
  struct neap_addr member; /* Logical address of the member that last opened a socket here. */
  struct neap_addr addr;   /* Physical address of that socket. */
  uint32_t link_count;
  struct link **links;     /* Owned. Indexed by destination host; created on first use. */
  struct neap_clock clock; /* Its rate is 0 until it first drifts. */
};

struct endpoint {
  struct endpoint *next; /* Next endpoint in the hash bucket. */
  struct neap_addr addr;
  bool removed;      /* The host has moved to another address. */
  struct host *host; /* The host that last bound this address. */
  struct port *port; /* NULL if no port is bound to this address. */
};

struct datagram {
  uint64_t at, id;   /* Arrival time, and a serial number that breaks ties. */
  uint64_t log_id;   /* Id of the packet's log entry; 0 if it was not logged. */
  uint64_t checksum; /* Hash of the packet's bytes. */
  /* Link in the list that currently holds the datagram. That is a list of datagrams that arrive at
   * the same time, a socket's receive buffer, or the free list. */
  struct datagram *next;
  struct endpoint *to;
  struct neap_addr from;
  struct host *sender;
  struct neap_slab *slab; /* Owned reference that keeps `bytes` valid. */
  const uint8_t *bytes;
  uint32_t len;
  uint32_t ids; /* See neap_world.outgoing_ids. */
  bool background, multicast;
  bool refused; /* The datagram is returning to its sender as an ICMP port-unreachable error. */
};

struct group {
  struct neap_addr addr;
  struct port **ports; /* Ports in the multicast group, oldest first. */
  uint32_t count, capacity;
};

struct port {
  /* The generic socket interface. The transport layer gets a pointer to this field only. */
  struct neap_port port;
  struct host *host;
  struct endpoint *endpoint;
  struct group *group;
  struct neap_link link;         /* Node in host->ports. */
  bool dead;                     /* The member is being killed; its sends are discarded. */
  struct datagram *first, *last; /* Owned. Packets buffered while the member is paused. */
  uint64_t buffered_bytes; /* Socket buffer usage: packet sizes plus DATAGRAM_COST per packet. */
  uint64_t buffer;         /* Capacity of the socket buffer in bytes. */
};

/* A packet in the simulator's packet log. The fields are those of struct neap_sim_packet. The entry
 * owns a reference to the buffer `slab`, which keeps `bytes` valid. */
struct log_entry {
  uint64_t id, sent, arrives;
  uint64_t distance; /* In entries, from the nearest call of neap_sim_log_keep(). */
  const struct host *from, *to;
  struct neap_slab *slab;
  const uint8_t *bytes;
  uint32_t len;
  uint8_t lost;
  bool background, duplicate, modified, multicast;
};

/* Copies of the older log entries that are near an event; see log.c. */
struct kept_log {
  struct log_entry *entries; /* Owned, in order of their ids. NULL before the first event. */
  uint32_t count;
  uint64_t bytes;
  uint64_t radius;     /* The largest `distance` that is kept. */
  uint64_t last_event; /* The value of sim->logged at the latest event. */
};

struct rule {
  struct neap_rule rule;
  uint32_t id;
  uint8_t action;
  bool cleared;
};

struct sim {
  struct neap_world world; /* Must be first: neap_sim_of casts the pointer. */
  struct net_config defaults;
  struct host **hosts;
  uint32_t host_count, host_capacity;
  struct endpoint *endpoints[ENDPOINT_BUCKETS];
  struct group **groups;
  uint32_t group_count;
  struct queue bottlenecks[BOTTLENECKS_MAX]; /* Indexed by the `bottleneck` setting - 1. */
  uint64_t last_packet_id;
  bool closing;
  struct neap_link connections, listeners; /* Oldest first (see tcp.c). */
  /* Decides the fate of TCP segments and ICMP errors, so that they do not affect datagrams. */
  struct neap_random kernel_random;
  struct neap_random entropy; /* Serves the world's `entropy` method. */

  /* Scheduler state, kept here so that a simulation can stop and resume anywhere (see sim.c). */
  uint8_t phase;
  /* Number of times that a protocol stack has been run in the current scheduler iteration. At
   * MAX_TURNS the scheduler moves on, so that busy stacks cannot starve the application. */
  uint32_t turns;
  uint32_t packets;         /* Delivered in the current PACKETS phase. */
  uint64_t work_at_advance; /* world.steps + world.items when virtual time last advanced. */
  /* Highest datagram id and timer id that the current scheduler iteration handles. A datagram sent
   * while datagrams are being delivered thus waits for the next iteration, and so does a timer
   * started while timers are firing. */
  uint64_t max_datagram_id, max_timer_id;

  /* Packets in flight (see packet_queue.c). */
  struct neap_heap heap; /* Owns its items. */
  /* `heap` stores lists of datagrams that have the same arrival time. These point to the head and
   * tail of the newest list, so that another datagram with that time can be appended without a heap
   * operation. Both are NULL once that list has been removed from the heap. */
  struct datagram *last_chain, *last;
  /* Datagrams that are due now. They leave the queue of packets in flight together, and wait in
   * this list to be delivered one per scheduler step. */
  struct datagram *arriving;
  struct datagram *pool;
  struct datagram **blocks;
  uint32_t block_count;
  uint64_t last_datagram_id;
  /* Number of packets in flight, excluding periodic traffic such as heartbeats. */
  uint64_t foreground;

  struct rule *rules; /* Fault rules, indexed by id - 1. */
  uint32_t rule_count, active_rules;
  struct held_packet *held; /* Owned; oldest first. */
  uint32_t held_count, held_capacity;
  struct neap_registry registry; /* Headers of all stacks in this world. */
  struct neap_msg *scratch;      /* Owned. Reused for each decoded message. */
  uint32_t scratch_size;
  uint8_t *plain; /* Owned. The plaintext of the sealed packet that was decoded last. */

  struct disk_store *stores;  /* Owned list; see store.c. */
  struct dns_name *dns_names; /* Owned list; see dns.c. */
  struct neap_file *files;    /* Owned list, newest first. Each name is a whole path. */

  struct log_entry *log;
  uint32_t log_size;
  uint64_t logged;
  struct kept_log kept;

  struct neap_sim_counts counts;
  uint64_t hash;
};

/* Returns the simulator of a world that was created by neap_sim_new. */
static inline struct sim *neap_sim_of(const struct neap_world *world)
{
  return (struct sim *)(uintptr_t)world;
}

/* An outgoing packet. The network creates one struct datagram from it for each destination. */
struct packet {
  uint64_t id; /* Serial number, from 1. */
  struct host *from;
  const struct neap_addr *src;
  struct neap_slab *slab;
  const uint8_t *bytes;
  uint32_t len;
  uint64_t checksum;
  uint32_t ids;    /* See neap_world.outgoing_ids. */
  uint64_t log_id; /* Of a held packet, the log entry that its arrival updates. Otherwise 0. */
  bool background, multicast, duplicate, modified;
  struct neap_sealer *sealer; /* The sender's. NULL if it has none or is gone, or if injected. */
};

/* ---- sim.c ---- */

/* Kinds of event that are included in the simulation's hash (neap_sim_hash). Do not reorder them:
 * the hash would change, and recorded simulations would fail to replay. */
enum sim_event {
  SIM_SENT,
  SIM_ARRIVED,
  SIM_LOST,
  SIM_FIRED,
  SIM_SET,
  SIM_CUT,
  SIM_HEALED,
  SIM_RULE,
  SIM_PAUSED,
  SIM_RESUMED,
  SIM_KILLED,
  SIM_INJECTED,
  SIM_UNUSED,       /* Keeps the values below, on which the hashes of recordings depend. */
  SIM_STEPPED,      /* A paused member was single-stepped. */
  SIM_MAILBOX_EDIT, /* The user modified a queued message at a breakpoint. */
  SIM_TCP,
  SIM_DNS,
  SIM_FILE,
  SIM_DRIFT,
};

/* Mixes an event and the current time into the hash that is used to check that a simulation is
 * reproducible. `host` may be NULL. */
void neap_sim_hash_event(
  struct sim *sim, enum sim_event kind, const struct host *host, uint64_t value);
/* Returns a fast, non-cryptographic hash of `len` bytes. */
uint64_t neap_sim_checksum(const void *bytes, size_t len);

/* True if packets must be reported to the debugger, for a live trace or a breakpoint. */
static inline bool neap_sim_tracing_packets(const struct sim *sim)
{
  return sim->world.taps || (sim->world.breakpoints && sim->world.breakpoints->count);
}

/* ---- net.c ---- */

/* Returns the host called `name`, creating it if necessary. */
struct host *neap_sim_host(struct sim *sim, const char *name);
/* Returns the host called `name`, or NULL. */
struct host *neap_sim_host_find(const struct sim *sim, const char *name);
/* Returns the first host that has the IP address of `addr`, or NULL. */
struct host *neap_sim_host_at(const struct sim *sim, const struct neap_addr *addr);
/* True if nothing but random loss keeps a packet from getting from one host to another. */
bool neap_sim_reachable(struct sim *sim, struct host *from, struct host *to);
/* Returns the time for which a TCP segment would now wait in the queue of the link between two
 * hosts. At a policer, an ideal TCP waits for the tokens. */
uint64_t neap_sim_queue_delay(struct sim *sim, struct host *from, struct host *to);

struct segment_times {
  uint64_t passed_at;    /* When each packet has arrived or was lost. */
  uint64_t completed_at; /* When the lost ones have arrived too. */
};

/* Sends `len` bytes of a TCP connection over a link with a `tcp_window`. Each random loss delays
 * them by a round trip. They never overflow the queue, because the window limits them. */
struct segment_times neap_sim_transmit_segment(
  struct sim *sim, struct host *from, struct host *to, uint32_t len);
/* Decides whether a TCP segment or an ICMP error gets from one host to another. */
bool neap_sim_kernel_packet_arrives(struct sim *sim, struct host *from, struct host *to);
/* Decides whether the sender of a datagram that found no open port gets an ICMP error. If so,
 * returns the sender's endpoint and sets *at to the arrival time. Otherwise returns NULL. */
struct endpoint *neap_sim_route_refusal(
  struct sim *sim, const struct datagram *datagram, uint64_t *at);
/* Returns the directed link between two hosts, creating it if necessary. */
struct link *neap_sim_link(struct sim *sim, struct host *from, struct host *to);

/* Opens a simulated UDP socket for the transport `layer` and stores it in *port. `packet` is called
 * for each received datagram. Returns 0, or NEAP_ADDRESS with `err` set if the address is in
 * use. */
int neap_sim_port_open(struct neap_world *world, struct neap_layer *layer,
  const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
  struct neap_error *err);
/* Sends the `len` bytes at `at` through the simulated network to `to`, or to the multicast group if
 * `to` is NULL. Takes its own references to `slab`, the buffer that holds the bytes. A `background`
 * packet, such as a heartbeat, does not keep the simulation from being idle. */
void neap_sim_port_send(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background);
/* Applies the fault rules to a packet that was written to a socket at time `sent` and has now been
 * read, logs it, and passes what remains of it to the callback of `port`. */
void neap_sim_receive_frame(
  struct sim *sim, struct packet packet, struct port *port, uint64_t sent);
/* Closes and frees a simulated socket, and discards the packets in its receive buffer. */
void neap_sim_port_close(struct neap_port *port);
/* Applies the default network settings and registers the built-in headers. */
void neap_sim_net_init(struct sim *sim);
/* Frees all hosts, links, endpoints and groups. All ports must be closed. */
void neap_sim_net_free(struct sim *sim);

/* ---- packet_queue.c ---- */

/* Schedules a packet to arrive at `to` at time `at`. Takes its own reference to the slab. */
void neap_sim_schedule(
  struct sim *sim, const struct packet *packet, struct endpoint *to, uint64_t at);
/* Returns the earliest arrival time, or UINT64_MAX if no packet is in flight. */
uint64_t neap_sim_next_arrival(const struct sim *sim);
/* Delivers the next datagram whose arrival time has been reached. Returns false if there is none.
 * Datagram ids increase in sending order, and a datagram with an id above `last` is left for later.
 * Datagrams that were sent back to back and arrive at the same time share one queue entry, and only
 * the first of them is compared with `last`. */
bool neap_sim_deliver_next(struct sim *sim, uint64_t last);
/* Delivers one of the packets that have accumulated in the socket buffers of a paused host, for
 * single-stepping. Returns false if the buffers are empty. */
bool neap_sim_read_buffer(struct sim *sim, struct host *host);
/* Empties the host's socket buffers, where packets wait while it is paused, and schedules those
 * packets for immediate delivery. */
void neap_sim_drain(struct sim *sim, struct host *host);
/* Releases the packet buffer of a datagram and returns the struct to the free list. */
void neap_sim_datagram_free(struct sim *sim, struct datagram *datagram);
/* Discards all packets in flight. */
void neap_sim_queue_clear(struct sim *sim);
/* Frees the memory of the packet queue and of all datagram structs. All ports must be closed. */
void neap_sim_queue_free(struct sim *sim);

/* ---- dns.c ---- */

/* The methods of struct neap_world_class for name resolution. */
void neap_sim_dns_start(struct neap_dns_query *query);
void neap_sim_dns_cancel(struct neap_dns_query *query);
/* Frees the names that neap_sim_set_dns() has defined. */
void neap_sim_dns_free(struct sim *sim);

/* ---- file.c ---- */

/* The file methods of struct neap_world_class. */
void neap_sim_file_start(struct neap_file_request *request);
void neap_sim_file_cancel(struct neap_file_request *request);

/* ---- decode.c ---- */

struct decoder {
  struct neap_packet packet;
  struct neap_decode_info arrival;
  const uint8_t *head, *first; /* Start of the packet and of its first message. */
  const uint8_t *begin, *end;  /* Byte range of the last decoded message. */
  bool list;      /* The packet is a message bundle, with a 4-byte message count before `first`. */
  bool is_sealed; /* The pointers refer to the plaintext, in sim->plain. */
  enum neap_seal_kind seal_kind;
};

/* Starts decoding a packet, borrowing `bytes`. Returns false if the packet header is malformed. */
bool neap_sim_decode_begin(
  struct sim *sim, struct decoder *decoder, const uint8_t *bytes, uint32_t len);
/* Returns the next message, valid until the next call, or NULL at the end or on malformed data. */
const struct neap_msg *neap_sim_decode_next(struct sim *sim, struct decoder *decoder);

/* ---- faults.c ---- */

/* Frees all fault rules. */
void neap_sim_rules_free(struct sim *sim);

enum rule_verdict {
  VERDICT_FORWARD, /* The caller must schedule the packet, which may have been modified. */
  /* Fault rules have split the packet, and have already scheduled the messages that they did not
   * drop for later arrival. The caller must not schedule the original packet. */
  VERDICT_DELAYED,
  VERDICT_DROPPED, /* Every message was dropped. */
};

/* Applies the fault rules to a packet that would arrive at time `at`. Delayed and duplicated
 * messages are scheduled as separate packets. Returns VERDICT_FORWARD if messages remain in
 * `packet`; the caller must then schedule it. If only some remain, packet->modified is set and
 * packet->slab is a new buffer that the caller must release.
 *
 * `copy_at` is NULL unless the link duplicates the packet and must keep the order. A bundle is then
 * copied message by message, and *copy_at is set to 0. */
enum rule_verdict neap_sim_apply_rules(
  struct sim *sim, struct packet *packet, struct endpoint *to, uint64_t at, uint64_t *copy_at);

/* True if any message in a traced packet matches `rule`. Used by trace filters. */
bool neap_sim_packet_matches(
  struct neap_world *world, const struct neap_rule *rule, const struct neap_trace_packet *packet);

/* ---- held.c ---- */

/* Keeps a packet until neap_sim_release(). Takes its own reference to the packet's slab. */
void neap_sim_hold(struct sim *sim, struct packet packet, struct endpoint *to);
/* Frees all held packets. */
void neap_sim_held_free(struct sim *sim);

/* ---- log.c ---- */

/* Logs a packet and returns the entry's id, which is at least 1. Logging must be enabled. */
uint64_t neap_sim_log_add(struct sim *sim, const struct packet *packet, const struct host *to,
  enum neap_lost lost, uint64_t arrives);
/* Stores the cause `lost` in packet log entry `log_id`. Packets are logged when sent, so this
 * corrects the entry if the receiver drops the packet. Does nothing if newer packets have
 * overwritten the entry. */
void neap_sim_log_lost(struct sim *sim, uint64_t log_id, enum neap_lost lost);

/* ---- store.c ---- */

/* The store_open method of struct neap_world_class. */
int neap_sim_store_open(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err);
/* Fails the open stores of a member, which lose some of what is not durable and can be reopened. */
void neap_sim_crash_stores(struct sim *sim, const char *name);
/* Deletes all stores. Those that an application still has open can only be closed. */
void neap_sim_free_stores(struct sim *sim);

/* ---- tcp.c ---- */

/* The TCP methods of struct neap_world_class, and port_deliver. */
void neap_sim_port_deliver(struct neap_port *port, struct neap_tcp_socket *socket,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, const struct neap_addr *from);
int neap_sim_tcp_listen(struct neap_layer *layer, const struct neap_addr *local,
  neap_tcp_fn *callback, struct neap_tcp_socket **socket, struct neap_error *err);
int neap_sim_tcp_connect(struct neap_layer *layer, const struct neap_addr *local,
  const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
  struct neap_tcp_socket **socket, struct neap_error *err);
uint32_t neap_sim_tcp_write(
  struct neap_tcp_socket *socket, const struct neap_slice *pieces, uint32_t count);
void neap_sim_tcp_set_timeout(struct neap_tcp_socket *socket, uint64_t timeout);
enum neap_tcp_output neap_sim_tcp_output(struct neap_tcp_socket *socket, uint64_t *rtt);
void neap_sim_tcp_close(struct neap_tcp_socket *socket);

#endif
