/* Types and functions shared by the files of csrc/real. See real.h for an overview. */

#ifndef NEAP_REAL_PRIVATE_H
#define NEAP_REAL_PRIVATE_H

#include "core/layer.h"
#include "debug/trace.h"
#include "real/real.h"

#include <pthread.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <netinet/in.h>
#include <uv.h>

enum {
  RECV_BATCH = 8,           /* Buffers per recvmmsg call; few enough to stay in the CPU cache. */
  SEND_QUEUE_SIZE = 128,    /* Packets queued per port before further ones are dropped. */
  EARLY_SEND_BYTES = 65536, /* The send queue is sent early when it holds this many bytes. */
  MAX_SEGMENTS = 64,        /* The kernel's limit on segments per UDP_SEGMENT send. */
};

/* Packets up to this size are copied out of their receive buffer, so that a retained small message
 * does not pin 64 kB by itself. */
enum { COPY_THRESHOLD = 8192 };

/* Read budget per UDP socket and loop iteration. It keeps a busy socket from starving timers and
 * stacks, and lets the data be processed while it is still in the CPU cache. It holds four of the
 * largest datagrams, so that they share the cost of an iteration; more gains nothing. */
enum { READ_PACKETS = 64, READ_BYTES = 262144 };

struct notifier;
struct udp_socket;

struct real {
  struct neap_world world;
  uv_loop_t loop;
  uv_poll_t clock; /* Polls clock_fd, a timerfd; libuv timers resolve only 1 ms. */
  int clock_fd;
  uint64_t clock_at; /* Expiry of the timerfd in ns; 0 if it is not armed. */
  struct neap_link ports, watches;
  struct neap_slab *buffers[RECV_BATCH]; /* Owned receive buffers, allocated on demand. */
  /* Shared buffer into which small received packets are copied, so that their 64 kB receive buffers
   * can be reused at once. Owned. */
  struct neap_slab *copy_slab;
  uint32_t closing; /* Handles waiting for their libuv close callback. */
  /* The socket that most recently received a packet, or NULL. Borrowed. While busy-polling, the
   * event loop mostly reads only this socket. */
  struct udp_socket *last_active;
  uint32_t skipped_polls; /* Passes since all descriptors were polled; see POLL_INTERVAL. */
  /* How many times the event loop yields the CPU and polls for packets before it blocks. */
  uint32_t spin_limit;
  uint64_t blocking_waits; /* How many times it has blocked. */
  bool saw_traffic;        /* A packet has arrived since the loop last began busy polling. */
  /* True if the callback for a watched descriptor has run during the current real_step().
   * The step then returns to the application. */
  bool watcher_called;
  bool armed;   /* Another event loop may be about to block; see neap_real_arm(). */
  uint64_t due; /* When the loop should run next. Any later time counts as lag. */
  struct neap_link metrics_servers;
  struct neap_link file_jobs; /* FIFO queue of file operations; the first one is running. */
  struct neap_link jobs;      /* The jobs that have a thread. */
  unsigned unsaved_incidents; /* The jobs of incident.c among them. */
  struct neap_link stores;
  struct neap_link lingering; /* Half-closed TCP sockets, oldest first; see tcp.c. */
  uint32_t lingering_count;
  char name_prefix[48]; /* Of the generated names. It leaves space for their number. */
  uint32_t generated_names;
  struct notifier *notifier; /* Owned reference; NULL until the first job. */
  uv_poll_t notifier_poll;
};

/* A packet in the send queue of a port. */
struct outgoing {
  struct neap_slab *slab; /* Owned reference that keeps `at` valid. */
  const uint8_t *at;
  uint32_t len;
  bool group; /* Multicast to the group; `to` is ignored. */
  struct neap_addr to;
};

struct real_port;

/* One of the sockets of a port. */
struct udp_socket {
  uv_poll_t poll;
  int fd;
  /* Number of packets that the kernel had dropped for lack of receive buffer space, as of its last
   * report. The kernel's count is cumulative, so only the increase is added to the metrics. */
  uint32_t overflow;
  uint32_t last_len;   /* Size of the last received packet in bytes. */
  uint32_t batch_size; /* Packets to request in the next recvmmsg call. */
  /* The port that this socket belongs to. Borrowed. NULL until the libuv handle is initialized. */
  struct real_port *port;
};

struct real_port {
  struct neap_port port;
  struct real *real;
  struct neap_link link;
  struct udp_socket unicast, group, netlink;
  /* The unicast socket from before the latest change of address, or -1. It is never read. While it
   * is open, members that still use that address get no ICMP error, which would mean a crash. */
  int previous_fd;
  int spare_fd; /* Sends while the buffer of the unicast socket is full (see send.c), or -1. */
  struct neap_timer interface_timer; /* Examines the interface after a netlink notification. */
  unsigned interface_index;          /* The interface that the sockets were set up for. */
  bool polls_interface;              /* Netlink notifications are not available. */
  bool filtering; /* The BPF filter for the member's own multicasts is attached. */
  struct sockaddr_storage group_name;
  socklen_t group_len;
  struct outgoing queue[SEND_QUEUE_SIZE];
  uint32_t queued, queued_bytes;
  /* Number of multicasts that this member has sent. A BPF filter discards their looped-back copies,
   * and the kernel counts those as drops. This number is subtracted to get the real overflows. */
  uint32_t filtered;
  bool use_gso;           /* Segmentation offload (UDP_SEGMENT) is in use. */
  bool use_gro;           /* Receive offload (UDP_GRO) is in use. */
  bool awaiting_writable; /* The kernel's send buffer is full. */
  uint32_t handles; /* Number of open libuv handles. The port is freed when the last one closes. */
};

/* ---- netif.c ---- */

/* Converts an IP address to a socket address and returns the length of the latter. */
socklen_t neap_real_sockaddr(const struct neap_addr *addr, struct sockaddr_storage *name);
/* Converts an AF_INET or AF_INET6 socket address to an IP address. */
struct neap_addr neap_real_addr(const struct sockaddr_storage *name);
/* Sets `err` to the formatted context followed by a description of the errno value `error`.
 * Returns NEAP_ADDRESS if an address is in use or unavailable, otherwise NEAP_SYSTEM. */
int neap_real_error(struct neap_error *err, int error, const char *format, ...)
  __attribute__((format(printf, 3, 4)));

struct interface {
  char name[32];
  unsigned index;
  uint32_t mtu;
  bool is_loopback;
  bool is_tentative;     /* IPv6 is still checking that no other host has `addr`. */
  struct neap_addr addr; /* The address to bind, with the requested port. */
};

/* Selects a network interface by name, by bind address or, if neither is given, by the route to
 * the group. Without a group, it then prefers an interface that leads to other hosts, and IPv4.
 * For a wildcard spec->bind, also selects an address: a routable one if possible, and
 * among equals `current`, the address in use, which may be the null address. A routable address is
 * never replaced by a link-local one. Returns 0, or a negative code with `err` set. */
int neap_real_interface(const struct neap_port_spec *spec, const struct neap_addr *current,
  struct interface *interface, struct neap_error *err);

/* ---- socket.c ---- */

/* Opens a unicast and a multicast UDP socket for the transport `layer`, and stores the pair in
 * *port. `packet` is called for each received datagram. Returns 0, or a negative code with `err`
 * set. */
int neap_real_port_open(struct neap_world *world, struct neap_layer *layer,
  const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
  struct neap_error *err);
/* Sends the queued packets if possible without blocking, then closes the sockets. The port is freed
 * once libuv has closed its handles. */
void neap_real_port_close(struct neap_port *port);
/* Makes the kernel drop the member's own looped-back multicasts. */
void neap_real_filter_own_multicasts(struct real_port *p);
/* Call it when the unicast socket and the spare, if any, are full. Closes the spare. Opens a new
 * one and returns true if packets may be waiting for a neighbour's link-layer address. */
bool neap_real_renew_spare(struct real_port *p);
/* Suspends sending until the socket becomes writable, then sends the queued packets. */
void neap_real_await_writable(struct real_port *p);

/* ---- receive.c ---- */

/* Reads datagrams and passes them to the transport, up to about READ_PACKETS packets or READ_BYTES
 * bytes. Never blocks. */
void neap_real_read(struct udp_socket *sock);
/* Reads the error queue of the unicast socket and reports refused datagrams to the transport.
 * Returns true if the queue held an ICMP error. */
bool neap_real_read_errors(struct real_port *p);
/* Releases the world's receive buffers. */
void neap_real_free_buffers(struct real *real);

/* ---- send.c ---- */

/* Queues the `len` bytes at `at` for sending to `to`, or to the multicast group if `to` is NULL.
 * Takes its own reference to `slab`, the buffer that holds the bytes. Drops the packet if the queue
 * is full and cannot be emptied. `background` is ignored. */
void neap_real_port_send(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background);
/* Sends the queued packets without blocking. If the kernel's buffer fills up, the rest are sent
 * when the socket becomes writable. */
void neap_real_port_send_queued(struct neap_port *port);
/* Reports a sent or received packet of `len` bytes to the trace subscriptions. `other` is the
 * remote address, or NULL for an outgoing multicast. */
void neap_real_trace_packet(
  struct neap_port *port, enum neap_trace_kind kind, const struct neap_addr *other, uint32_t len);
/* Sends the queued packets, then drops and counts those that could not be sent. */
void neap_real_queue_drop(struct real_port *p);

/* ---- job.c ---- */

/* A call that can block. It is the first member of a zeroed block of memory from malloc(). */
struct real_job {
  void (*run)(struct real_job *job); /* Called on the job's thread. */
  /* Called from the event loop afterwards. Setting it to NULL cancels that. */
  void (*done)(struct real_job *job);

  struct neap_link link;
  pthread_t thread;
  struct notifier *notifier;
  atomic_bool is_released; /* The thread or the world has let go, so the other frees the job. */
};

/* Waits a limited time for the incident files that are being saved (incident.c). */
void neap_real_close_incidents(struct real *real);

/* Like pthread_create(), for a thread that does not receive the application's signals. */
int neap_real_thread_start(pthread_t *thread, void *(*run)(void *context), void *context);
/* Starts `job`, takes ownership of it and returns 0. Otherwise returns an errno value. */
int neap_real_job_start(struct real *real, struct real_job *job);
/* Gives up the remaining jobs, which must have been cancelled, without waiting for them. */
void neap_real_close_jobs(struct real *real);

/* ---- dns.c ---- */

/* The methods of struct neap_world_class for name resolution. */
void neap_real_dns_start(struct neap_dns_query *query);
void neap_real_dns_cancel(struct neap_dns_query *query);

/* ---- file.c ---- */

/* The file methods of struct neap_world_class. */
void neap_real_file_start(struct neap_file_request *request);
void neap_real_file_cancel(struct neap_file_request *request);

/* Creates a directory and its parents. Changes `path` meanwhile. Returns 0 or an errno value. */
int neap_real_make_directories(char *path, mode_t mode);
/* Replaces a file in the directory `dir` atomically. Blocks. Returns 0 or an errno value. */
int neap_real_write_file(int dir, const char *name, struct neap_slice content, mode_t mode);

/* ---- store.c ---- */

/* Tests whether `name` is a result of neap_real_generate_name(). */
bool neap_real_is_generated_name(const struct real *real, const char *name);

/* The method store_open of struct neap_world_class. */
int neap_real_store_open(struct neap_world *world, const char *member,
  const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err);
/* Tests whether any store has a batch that is on its way. */
bool neap_real_is_syncing(const struct real *real);
/* Closes the files of the stores that are still open. Their owners can then only close them. */
void neap_real_close_stores(struct real *real);

/* ---- metrics_server.c ---- */

/* Closes the world's metrics servers. */
void neap_real_close_metrics_servers(struct real *real);

/* ---- tcp.c ---- */

/* The TCP methods of struct neap_world_class, and port_deliver. */
void neap_real_port_deliver(struct neap_port *port, struct neap_tcp_socket *socket,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, const struct neap_addr *from);
int neap_real_tcp_listen(struct neap_layer *layer, const struct neap_addr *local,
  neap_tcp_fn *callback, struct neap_tcp_socket **socket, struct neap_error *err);
int neap_real_tcp_connect(struct neap_layer *layer, const struct neap_addr *local,
  const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
  struct neap_tcp_socket **socket, struct neap_error *err);
uint32_t neap_real_tcp_write(
  struct neap_tcp_socket *socket, const struct neap_slice *pieces, uint32_t count);
void neap_real_tcp_set_timeout(struct neap_tcp_socket *socket, uint64_t timeout);
enum neap_tcp_output neap_real_tcp_output(struct neap_tcp_socket *socket, uint64_t *rtt);
void neap_real_tcp_close(struct neap_tcp_socket *socket);
/* Closes the lingering sockets. Blocks first, for a bounded time, until their output is acked. */
void neap_real_close_lingering(struct real *real);

#endif
