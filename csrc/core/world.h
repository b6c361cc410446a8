/* The world: the source of time, random numbers, network I/O and storage for a set of stacks.
 *
 * There are two implementations: real/ uses libuv and sim/ simulates a network in virtual time.
 * Most layers use the world only through core/layer.h and core/timer.h; some also open datagram
 * ports or TCP sockets. The application drives the world by calling its `step` method, from a
 * single thread.
 *
 * Periodic activity that never ends, such as heartbeats, is called background work. Everything else
 * is foreground work. Timers and messages inherit the classification of the work that created them,
 * which lets the simulator run until only background work is left. */

#ifndef NEAP_CORE_WORLD_H
#define NEAP_CORE_WORLD_H

#include "base/addr.h"
#include "base/error.h"
#include "base/list.h"
#include "base/logger.h"
#include "base/random.h"
#include "core/msg.h"
#include "core/observer.h"
#include "core/store.h"
#include "core/time_slice.h"
#include "core/timer.h"

struct neap_capture;
struct neap_class;
struct neap_header;
struct neap_layer;
struct neap_oracle;
struct neap_port;
struct neap_cover_point;
struct neap_send_ids;
struct neap_stack;
struct neap_tcp_socket;
struct neap_breakpoints;
struct neap_taps;
struct neap_trace;
struct neap_world;

/* ---- Datagram ports ---- */

/* Combined size of the IP and UDP headers, in bytes. */
enum { NEAP_UDP4_HEADERS = 28, NEAP_UDP6_HEADERS = 48 };

/* After a short burst, Linux sends each host one ICMP error per interval; see icmp(7). A refusal
 * therefore stands for any others that were suppressed during this time. */
#define NEAP_ICMP_INTERVAL NEAP_S(1)

struct neap_port_spec {
  struct neap_addr bind;  /* Local address; size 0 means any address, port 0 any port. */
  struct neap_addr group; /* Multicast group to join; kind NONE disables IP multicast. */
  char interface[32];     /* Interface for multicasts; if empty, it is derived from `bind`. */
  uint8_t ttl;
  bool loop;                            /* Loop multicasts back to this host. */
  uint32_t receive_buffer, send_buffer; /* Socket buffer sizes in bytes; 0 for the default. */
  bool offload;                         /* Use UDP segmentation offload if available. */
  uint16_t segment;                     /* Maximum segment size for offload, in bytes. */
  /* The port opens no sockets. It only selects and follows the local address for a transport that
   * uses TCP sockets. On a real network, a port number of 0 stays 0 until that transport stores its
   * listener's in `local` and `spec.bind`. */
  bool for_tcp;
};

/* Called once for each received datagram, which is `len` bytes at `at` in `slab`. The slab is
 * borrowed; call neap_slab_ref() to use the bytes after the callback returns. */
typedef void neap_port_packet(struct neap_layer *layer, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from);

/* Port statistics, which the transport layer exposes as metrics. */
struct neap_port_counts {
  uint64_t packets_sent, packets_received, bytes_sent, bytes_received;
  uint64_t send_blocked; /* Times that sending had to wait for the socket (EAGAIN). */
  uint64_t send_dropped; /* Packets dropped because of ENOMEM or a full send queue. */
  uint64_t send_refused; /* Packets rejected by the system, for example with EPERM. */
  uint64_t send_errors;  /* Sends that failed for any other reason. */
  uint64_t receive_errors;
  uint64_t receive_overflow; /* Packets the kernel dropped because the receive buffer was full. */
};

/* An open UDP endpoint, real or simulated. It stays open when its network interface goes down or is
 * deleted, and works again when the interface returns. If the interface then has another address
 * and no specific one was requested, the port moves there and keeps its port number. */
struct neap_port {
  struct neap_world *world;
  struct neap_layer *layer;
  neap_port_packet *packet;
  struct neap_port_spec spec;
  struct neap_addr local;                 /* The bound address, which discovery advertises. */
  uint32_t receive_granted, send_granted; /* Socket buffer sizes granted by the kernel, in bytes. */
  uint32_t max_datagram;                  /* Largest datagram that can be sent, in bytes. */
  uint32_t mtu;                           /* Largest datagram that avoids IP fragmentation. */
  struct neap_port_counts counts;
  int send_errno;                  /* The reason for the latest failed send, or 0. */
  struct neap_addr send_failed_to; /* The destination of that send. */
  struct neap_error outage;        /* Why the interface is unusable; empty text while it works. */
  bool is_tentative; /* `local` cannot be used yet, because of IPv6 duplicate address detection. */
  /* Optional, set by the layer. Called when `local`, `mtu`, `outage` or `is_tentative` may have
   * changed. The stack can be paused at that time. */
  void (*changed)(struct neap_layer *layer);
  /* Optional. Called when a host answers a unicast to `to` with ICMP port unreachable. Hosts limit
   * the rate of these errors. It may be called from port_send or port_send_queued, and must not
   * send. */
  void (*refused)(struct neap_layer *layer, const struct neap_addr *to);
};

/* Records that a send to `to` (NULL for a multicast) has failed with the errno value `error`. */
static inline void neap_port_send_failed(
  struct neap_port *port, const struct neap_addr *to, int error)
{
  port->send_errno = error;
  port->send_failed_to = to ? *to : port->spec.group;
}

/* ---- TCP sockets ---- */

enum neap_tcp_event {
  /* A listener has accepted a connection. The socket is new, has the listener's callback and
   * belongs to the listener's layer. */
  NEAP_TCP_ACCEPTED,
  NEAP_TCP_CONNECTED, /* An outgoing connection is established. */
  NEAP_TCP_DATA,      /* Bytes have arrived, in order but split at arbitrary offsets. */
  NEAP_TCP_WRITABLE,  /* There is buffer space again after a short write. */
  NEAP_TCP_ENDED,     /* The last event; see end_code. The layer must still close the socket. */
  /* A listener cannot accept a connection, for the reason in `error`. It tries again later. */
  NEAP_TCP_ACCEPT_FAILED,
};

/* What has become of the bytes that were written to a socket. */
enum neap_tcp_output {
  NEAP_OUTPUT_DELIVERED, /* None is on its way. Some may wait for a reader that has stopped. */
  NEAP_OUTPUT_IN_FLIGHT,
  NEAP_OUTPUT_STALLED, /* Two retransmissions in a row have had no answer, and TCP backs off. */
};

/* Silence on a socket with a timeout before its first keepalive. It is below the time after
 * which firewalls and NAT routers forget an idle connection. */
#define NEAP_KEEPALIVE_IDLE NEAP_S(30)

enum { NEAP_TCP_PIECES = 256 }; /* Maximum number of pieces per tcp_write. */

/* Called from the event loop, never from a TCP method. `data` is borrowed, and is empty unless
 * the event is NEAP_TCP_DATA. The callback may write to or close any socket. */
typedef void neap_tcp_fn(
  struct neap_tcp_socket *socket, enum neap_tcp_event event, struct neap_slice data);

/* A TCP listener or connection, real or simulated. A layer must close all its sockets when it is
 * closed. Sockets do not raise SIGPIPE, and are closed on exec. */
struct neap_tcp_socket {
  struct neap_layer *layer;
  neap_tcp_fn *callback;
  void *context; /* For the layer's use; initially NULL. */
  /* Valid from NEAP_TCP_ENDED on: NEAP_CLOSED (by the other side), NEAP_RESET, NEAP_TIMEOUT, or
   * NEAP_REFUSED if the connection could not be established. */
  int end_code;
  int error; /* The errno value behind end_code, or 0. */
  /* A listener's own address, or the other side's. A simulated client has port number 0. */
  struct neap_addr addr;
  /* Optional, set by the layer. Returns the buffer for the next read and stores its size, which is
   * not 0, in *size. NEAP_TCP_DATA follows only if there was input. */
  uint8_t *(*get_buffer)(struct neap_tcp_socket *socket, uint32_t *size);
};

/* ---- Name resolution ---- */

/* Limits on a DNS name, including the NUL, and on the addresses in an answer. */
enum { NEAP_DNS_NAME_SIZE = 256, NEAP_DNS_MAX_ADDRS = 128 };

/* A request for the IP addresses of a name. The layer owns it, and must cancel it before freeing
 * it. A query can take very long, so the layer needs a timeout. */
struct neap_dns_query {
  /* Set by the layer. */
  char name[NEAP_DNS_NAME_SIZE];
  bool is_srv;             /* Look up SRV records, and then the addresses of their targets. */
  uint8_t addr_size;       /* 4 to prefer IPv4 addresses (A records), 16 for IPv6 (AAAA). */
  struct neap_addr server; /* The name server, or the null address for those of the system. */
  struct neap_timer done;  /* The world starts this timer when it has results. */

  /* Set by the world. The port of an address is 0 unless it comes from an SRV record. There can be
   * both addresses and an error, if only some targets were resolved. A name without addresses
   * of the preferred IP version gives those of the other. */
  struct neap_addr addrs[NEAP_DNS_MAX_ADDRS];
  uint32_t count;
  struct neap_error error;
  bool is_partial; /* These are early results: the query is running, and `done` will fire again. */
  void *pending;   /* Private to the world. */
};

/* ---- Files ---- */

/* Limits on the number of files that one request reads, on the bytes of each, and on their sum. */
enum { NEAP_FILES_MAX = 256, NEAP_FILE_MAX_BYTES = 256 << 10, NEAP_FILES_MAX_BYTES = 4 << 20 };

/* Size of a file name, including the NUL. */
enum { NEAP_FILE_NAME_SIZE = 256 };

enum neap_file_op {
  /* Reads the files whose names end in `name`, newest first, up to the limits above. A directory
   * that does not exist counts as empty. */
  NEAP_FILE_READ_ALL,
  NEAP_FILE_WRITE,  /* Replaces the file `name` atomically. Creates the directory if necessary. */
  NEAP_FILE_REMOVE, /* Removes the file `name` if it exists. */
};

/* A file that has been read. */
struct neap_file {
  struct neap_file *next;
  char name[NEAP_FILE_NAME_SIZE];
  int error; /* An errno value if the file could not be read; otherwise 0. */
  uint32_t len;
  int64_t modified_at; /* In seconds, by the clock of the file system. */
  char bytes[];        /* Followed by a NUL. */
};

/* An operation on a directory. The layer owns it, and must cancel it before freeing it. The
 * requests of one world are carried out in the order in which they were started. */
struct neap_file_request {
  /* Set by the layer. The world copies the strings and the content when the request starts. */
  enum neap_file_op op;
  const char *directory, *name;
  struct neap_slice content;
  struct neap_timer done; /* The world starts this timer when the operation has ended. */

  /* Set by the world. */
  int error;               /* An errno value, or 0. */
  struct neap_file *files; /* The layer frees this list with neap_files_free(). */
  void *pending;           /* Private to the world. */
};

/* Returns a new, zeroed file with space for `len` bytes. Aborts if out of memory. */
struct neap_file *neap_file_new(const char *name, uint32_t len);

/* Frees a list of files. Accepts NULL. */
void neap_files_free(struct neap_file *files);

/* ---- Worlds ---- */

/* The methods that a world implements. A world supplies time and network I/O to its stacks, and is
 * either a real event loop or a simulation. */
struct neap_world_class {
  const char *name; /* "real" or "sim" */
  bool is_simulated;
  /* Fills `bytes` with values for nonces and challenges. In a real world they are unpredictable and
   * independent of the seed. A simulation repeats them, so they must not meet a real key there. */
  void (*entropy)(struct neap_world *world, uint8_t *bytes, size_t len);
  /* Calls neap_world_deinit() and frees the world. */
  void (*free)(struct neap_world *world);
  /* Opens a port and stores it in *port. Returns 0, or a negative error code and sets `err`. */
  int (*port_open)(struct neap_world *world, struct neap_layer *layer,
    const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
    struct neap_error *err);
  /* Sends `len` bytes at `at` to the physical address `to`, or to the port's multicast group if
   * `to` is NULL. The world takes its own reference to `slab`. Failures are only counted, in
   * port->counts. `background` is true if the datagram contains only periodic traffic such as
   * heartbeats. */
  void (*port_send)(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
    const uint8_t *at, uint32_t len, bool background);
  /* Transmits the datagrams that port_send has queued. Called each time the stack finishes a round
   * of processing (a turn). */
  void (*port_send_queued)(struct neap_port *port);
  /* Passes a packet that a transport has read from `socket` to the callback of its `port`. The
   * world traces and logs it like a datagram, and applies its fault rules. */
  void (*port_deliver)(struct neap_port *port, struct neap_tcp_socket *socket,
    struct neap_slab *slab, const uint8_t *at, uint32_t len, const struct neap_addr *from);
  /* Closes the port, which must not be used afterwards. */
  void (*port_close)(struct neap_port *port);
  /* Listens at `local`: the IP address of an open port, and a port number, which may be 0 if the
   * port's is. Stores the listener in *socket and returns 0, or returns a negative error code and
   * sets `err`. */
  int (*tcp_listen)(struct neap_layer *layer, const struct neap_addr *local, neap_tcp_fn *callback,
    struct neap_tcp_socket **socket, struct neap_error *err);
  /* Starts connecting from the IP address of `local` to `to`. Returns like tcp_listen, and
   * sets errno on failure. NEAP_TCP_CONNECTED or NEAP_TCP_ENDED reports the outcome.
   * `max_segment` limits the segments in both directions, in bytes, unless it is 0. */
  int (*tcp_connect)(struct neap_layer *layer, const struct neap_addr *local,
    const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
    struct neap_tcp_socket **socket, struct neap_error *err);
  /* Copies as many bytes of `pieces` as fit into the socket's bounded send buffer, and returns
   * their number. NEAP_TCP_WRITABLE or NEAP_TCP_ENDED follows a short write. Returns 0 if the
   * connection is not established. A real socket holds little beyond the data in flight, unless its
   * stack is closing. */
  uint32_t (*tcp_write)(
    struct neap_tcp_socket *socket, const struct neap_slice *pieces, uint32_t count);
  /* Makes an established connection end with NEAP_TIMEOUT once its output or a keepalive has
   * stayed unacknowledged for `timeout` ns. To use that time well, a connection with little data
   * in flight, such as heartbeats, backs off only after several retransmissions. */
  void (*tcp_set_timeout)(struct neap_tcp_socket *socket, uint64_t timeout);
  /* Returns the state of an established connection's output, and sets *rtt to TCP's estimate. */
  enum neap_tcp_output (*tcp_output)(struct neap_tcp_socket *socket, uint64_t *rtt);
  /* Closes and frees a socket. No callback follows. Written bytes are still sent, also if
   * further input arrives, unless they are older than the socket's timeout. */
  void (*tcp_close)(struct neap_tcp_socket *socket);
  /* Starts a query that is not running, and clears its results. */
  void (*dns_start)(struct neap_dns_query *query);
  /* Ends a query, if it is running, and stops its timer. The results so far remain. */
  void (*dns_cancel)(struct neap_dns_query *query);
  /* Starts a request that is not running. request->files must be NULL. */
  void (*file_start)(struct neap_file_request *request);
  /* Discards the results of a request and stops its timer. A write or removal still happens. */
  void (*file_cancel)(struct neap_file_request *request);
  /* Optional. Allocates a store whose common part is zeroed except for `class`. The name is valid.
   * Returns like neap_store_open(). */
  int (*store_open)(struct neap_world *world, const char *member,
    const struct neap_store_spec *spec, struct neap_store **store, struct neap_error *err);
  /* Runs timers, I/O and the stacks' queued work until the application has something to process or
   * the clock reaches `until` (ns). Returns an enum neap_step. */
  int (*step)(struct neap_world *world, uint64_t until);
  /* Optional. Called when a running stack gets the headers of a new layer. */
  void (*add_headers)(struct neap_world *world, const struct neap_header *headers);
  /* Optional. Called when a stack has new work, so that the event loop does not go to sleep. */
  void (*wake)(struct neap_world *world);
};

/* The reason why `step` returned. */
enum neap_step {
  NEAP_STEP_WORK, /* The application has messages or events to process. */
  NEAP_STEP_TIME, /* The clock reached `until`. */
  /* Nothing can happen: the simulator has nothing scheduled, or the real event loop has nothing
   * open. */
  NEAP_STEP_IDLE,
  NEAP_STEP_STOP,     /* The simulator hit a breakpoint; see debug/breakpoint.h. */
  NEAP_STEP_LIVELOCK, /* The simulator keeps finding work without its clock advancing. */
};

/* Buffer size for the hash of a layer's source, as text. */
enum { NEAP_SOURCE_HASH_SIZE = 17 };

/* Buffer size for the description of the handler that has blocked the event loop. */
enum { NEAP_BLOCKED_BY_SIZE = 160 };

struct neap_world {
  const struct neap_world_class *class;
  /* Cached monotonic time in ns. It does not advance while a stack is processing its queued
   * work. */
  uint64_t now;
  uint64_t turn; /* Number of turns so far. In a turn, one stack processes its queued work. */
  uint64_t seed;
  struct neap_random random;
  struct neap_timers timers;
  struct neap_link ready;  /* FIFO queue of the stacks that have work queued. */
  struct neap_link stacks; /* All open stacks. */
  struct neap_link busy;   /* FIFO queue of the channels that have deliveries pending. */
  bool background;         /* The running code is periodic background work, such as a heartbeat. */
  /* If true, a stack asserts all its invariants each time it finishes its queued work. */
  bool checking;
  bool samples_checks; /* In a large group, only some turns check the invariants. */
  /* A batch normally skips the layers that have no work for it. Tracing disables this optimization,
   * unless `direct` is true. */
  bool direct;
  /* The layers whose input traces and breakpoints skip, as in " check_view check_order ". Borrowed;
   * may be NULL. */
  const char *hidden_layers;
  int64_t load_ns;         /* Simulations: grows faster than `now` in a busy wait; see sim.c. */
  volatile bool halt;      /* Asks `step` to return as soon as possible. */
  struct neap_slab *slabs; /* Free list of slabs of NEAP_SLAB_BYTES. */
  uint32_t slab_count;     /* Number of slabs in the free list. */
  uint32_t slabs_in_use;
  struct neap_slab *large_slabs;   /* Free list of larger slabs; the latest is first. */
  uint64_t large_freed_at;         /* When that one was added. */
  struct neap_msg_pool *msg_pools; /* Owned list. */

  /* State of the tools in debug/. The pointers are opaque to the core and NULL when unused. */
  struct neap_trace *trace;
  struct neap_taps *taps;
  /* A tap (a subscription to trace events) has entries for the application to read. */
  bool tap_pending;
  struct neap_breakpoints *breakpoints;
  /* Number of simulation steps so far; unused on a real network. A step is one run of a stack's
   * queued work, a packet arrival, a timer expiry or a return to the application. */
  uint64_t steps;
  uint64_t items; /* Number of batches and events that the layers of all stacks have processed. */
  struct neap_oracle *oracle;
  struct neap_capture *capture;
  struct neap_send_ids *send_ids;
  /* The lists of ids (core/send_ids.h) of the packets that are being sent and received, or 0. */
  uint32_t outgoing_ids, incoming_ids;
  struct neap_cover_point *cover_points; /* Borrowed. They are updated while tracing is on. */
  uint32_t cover_point_count;
  const struct neap_observer *observer; /* Optional; see core/observer.h. */

  /* Optional NULL-terminated list of the available layer classes. If a parameter change is refused
   * because it needs a layer that the stack lacks, the error message suggests a layer from this
   * list. */
  const struct neap_class *const *known_classes;
  /* Optional. Returns the layer class called `name` that `member` has loaded, or NULL. For a Lua
   * layer, writes a hash of its source to `hash`, unless `hash` has that of an earlier version that
   * a reload has replaced. See neap_class.refs for the life of the class. */
  const struct neap_class *(*find_class)(struct neap_world *world, const char *member,
    const char *name, char hash[NEAP_SOURCE_HASH_SIZE]);
  void *host;                 /* User data of the language binding. */
  struct neap_link channels;  /* All channels that have not been freed, oldest first. */
  struct neap_logger *logger; /* Borrowed; must outlive the world. NULL disables logging. */
  /* Limits the deliveries between two steps. A real world resets it at the end of each step. */
  struct neap_time_slice time_slice;
  /* The language binding names a handler here if that has just blocked a real loop. */
  char blocked_by[NEAP_BLOCKED_BY_SIZE];
  /* Optional. Returns the size of the language binding's heap. */
  uint64_t (*heap_bytes)(const struct neap_world *world);
  /* Optional. Calls `visit` for each number that the application exposes at a channel. */
  void (*visit_exposed)(const struct neap_world *world, uint32_t channel_id,
    void (*visit)(void *context, const char *path, double value), void *context);
  uint64_t (*cpu_time)(void); /* Optional. Returns the CPU time of the calling thread, in ns. */
};

/* Initializes the common part of a world. `observer` may be NULL. */
void neap_world_init(struct neap_world *world, const struct neap_world_class *class,
  const struct neap_observer *observer, uint64_t seed);

/* Closes all stacks and frees the buffer pool. Asserts that no message or packet buffer has
 * leaked. */
void neap_world_deinit(struct neap_world *world);

/* Destroys a world through its `free` method. Accepts NULL. */
void neap_world_free(struct neap_world *world);

/* Runs at most `turns` turns. In a turn, one stack processes its queued messages and events.
 * Returns early if no stack has work left. */
void neap_world_turns(struct neap_world *world, unsigned turns);

/* Lets the first stack in world->ready process its queued messages and events (one turn). That list
 * must not be empty. Returns false if a breakpoint suspended the turn. */
bool neap_world_turn(struct neap_world *world);

/* Fires the timers that have expired at world->now, except those started during this call. */
void neap_world_fire(struct neap_world *world);

/* Returns the earliest timer if it has expired and its id is at most `last_id`; otherwise NULL. Ids
 * increase as timers are started, so `last_id` excludes timers started after a given point. */
struct neap_timer *neap_world_due(const struct neap_world *world, uint64_t last_id);

/* Fires an expired timer, or defers it if its stack is paused. */
void neap_world_fire_timer(struct neap_world *world, struct neap_timer *timer);

#endif
