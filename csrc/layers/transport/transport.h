/* Code shared by transport layers, independent of the socket type (TP in JGroups).
 *
 *   bundler.c      encodes outgoing messages into one open packet per destination
 *   fanout.c       sends packets; emulates multicast where the network has none
 *   seed_hosts.c   tells what became of the packets to seeds
 *   endpoint.c     the local and the advertised address
 *   addr_cache.c   maps members to their physical addresses
 *   path.c         detects paths that drop large packets or multicasts
 *   segment.c      splits and reassembles packets that are too large for such a path
 *   receive.c      validates and decodes incoming packets; opens and closes the shared state
 *   mismatch.c     finds out how the layers of an incompatible member differ
 *   first_contact.c  holds packets during the handshakes of encryption
 *
 * A transport layer has a struct neap_transport as its first member and supplies send_packet. */

#ifndef NEAP_LAYERS_TRANSPORT_H
#define NEAP_LAYERS_TRANSPORT_H

#include "schema/protocols.h"
#include "core/layer.h"
#include "core/rate_limit.h"
#include "core/sealer.h"
#include "wire/packet.h"
#include "core/view.h"
#include "core/send_ids.h"

/* The classes of packets in a TCP send queue. Each class stays in order, and they take turns.
 * Expedited packets overtake the others; see NEAP_EXPEDITED. */
enum neap_lane {
  NEAP_LANE_MULTICAST,
  NEAP_LANE_UNICAST,
  NEAP_LANE_UNRELIABLE,
  NEAP_LANE_EXPEDITED
};

/* A mark for packets, beyond those of messages: all the packet's messages are unreliable ones of
 * the application. It is set only without IP multicast. */
enum { NEAP_UNRELIABLE_PACKET = UINT16_MAX + 1 };

enum {
  /* Lowest packet size limit, in bytes. It leaves space for a packet header with the longest
   * cluster name. */
  NEAP_PACKET_MIN = 512,
  /* Bytes of a datagram reserved for the packet header and one message's headers. The rest is
   * available for the payload. */
  NEAP_PACKET_OVERHEAD = 1024,
  NEAP_PACKET_MAX = 65507, /* Largest UDP payload over IPv4. */
  /* Largest packet size, in bytes, chosen when the max_packet parameter is `auto`. It fits a
   * fragment of the frag layer's default size with its headers. */
  NEAP_PACKET_AUTO_MAX = 61440,
  /* Number of outgoing packets that can be filled at once, each for one destination. If more are
   * needed, the oldest unicast packet is sent early. The number must not exceed the width of the
   * bit mask neap_transport.open. */
  NEAP_BUNDLES = 32,
  /* Upper bound on the headers of a packet from neap_transport_send_control(), in bytes, apart from
   * the cluster name. */
  NEAP_CONTROL_OVERHEAD = 72,
  /* Number of remembered senders with another wire version or label, to warn once about each. */
  NEAP_MISMATCHES = 8,
  /* Number of packets that can be reassembled from segments at once, in at most 4 MB. All senders
   * share these slots, so one can evict the incomplete packet of another. */
  NEAP_SEGMENT_SLOTS = 61,
  /* Numbers of seeds that are remembered from discovery layers and from views; see fanout.c. */
  NEAP_SEEDS_MAX = 2048,
  NEAP_FORMER_MEMBERS_MAX = 64,
};

/* An outgoing packet under construction. It collects the messages for one destination. */
struct neap_bundle {
  /* Destination member of the packet. Owned reference; NULL for a multicast or an unused bundle. */
  struct neap_peer *to;
  struct neap_addr physical_addr; /* Destination of a unicast packet. */
  /* Buffer that the packet is written into. Owned; NULL if no packet is being filled. */
  struct neap_slab *slab;
  struct neap_writer w;
  /* First byte of the packet within the buffer `slab`. */
  uint8_t *begin;
  uint8_t *count_at, *first; /* Positions of the message count and of the first message. */
  uint32_t count;            /* Messages in the packet. */
  struct neap_id_list ids;   /* Their ids, if the world has send_ids. */
  uint16_t marks;     /* Union of the marks of the messages, except those encoded as a batch. */
  bool background;    /* The packet has only periodic traffic, such as heartbeats. */
  bool is_unreliable; /* See NEAP_UNRELIABLE_PACKET. */
};

/* The kinds of packet, which can take different routes to the same peer. */
enum neap_packet_kind { NEAP_KIND_UNICAST, NEAP_KIND_MULTICAST, NEAP_KINDS };

/* A check of the path to one peer; see path.c. */
struct neap_path_check {
  bool running;
  bool awaiting_multicast; /* The check needs a multicast from the peer to succeed. */
  bool of_address;         /* The check tests whether the advertised address is reachable. */
  uint8_t round;
  uint8_t ticks; /* Age of the current round. */
  uint32_t id;
  uint32_t size[NEAP_KINDS];     /* The packet size to confirm, or 0. */
  uint32_t reported[NEAP_KINDS]; /* The largest size that has arrived during the check. */
};

/* The latest notice of large packets to one peer, or of large multicasts; see path.c. */
struct neap_size_notice {
  uint64_t due; /* Until then, only a larger packet causes another notice. */
  uint16_t size;
  uint8_t copies; /* That remain to be sent. */
};

/* What is known about the network path to and from one peer. Sizes are in bytes. */
struct neap_transport_path {
  uint32_t largest_sent; /* Largest unicast packet since the last check. */
  /* Largest packet since the peer began its check last_query_id. */
  uint32_t largest_received[NEAP_KINDS];
  uint32_t last_query_id;
  /* Largest packet in the period with the number `period`, and in the one before. */
  uint16_t recent[NEAP_KINDS], earlier[NEAP_KINDS];
  uint32_t period;
  struct neap_size_notice notice;
  uint32_t limit;         /* Largest packet known to arrive if larger ones do not; otherwise 0. */
  bool multicast_blocked; /* The peer's multicasts do not arrive, although its unicasts do. */
  uint64_t raise_at;      /* Time at which to test whether `limit` still applies. */
  uint64_t multicast_due; /* Time by which the peer's next multicast is expected, or 0. */
  /* The source of the peer's packets, if it differs from the advertised address. */
  struct neap_addr source;
  struct neap_rate_limit address_checks; /* Checks of the advertised address. */
  struct neap_rate_limit missed_checks;  /* Checks that the peer has asked for. */
  struct neap_path_check check;
};

/* A packet that is being reassembled from segments. */
struct neap_segments {
  struct neap_slab *slab; /* Owned, or NULL. `used` is the size of the whole packet. */
  uint32_t id;
  uint8_t count, received;
  uint64_t present[4]; /* Bitmap of the segments received. */
};

/* A sender whose packets have another wire version or label. */
struct neap_mismatch {
  struct neap_addr from;
  uint64_t expires_at; /* Time from which the entry can be reused. */
};

/* A physical address at which a member may be listening. */
struct neap_seed {
  struct neap_addr addr;
  struct neap_addr member; /* The only member that may answer there, or the null address for any. */
  uint64_t expires_at;
};

struct neap_seed_table {
  struct neap_seed *seeds; /* Owned. Some may have expired. */
  uint32_t count, capacity;
};

/* What became of the packets to a seed. A higher state says more about the seed's host. */
enum neap_seed_state {
  NEAP_SEED_UNKNOWN,
  NEAP_SEED_REFUSED,
  NEAP_SEED_CONNECTING,
  NEAP_SEED_FAILED,
  NEAP_SEED_LOOPBACK, /* The seed is on another host, but the transport is bound to loopback. */
  NEAP_SEED_SILENT,   /* It accepts connections, but has sent no valid packet. */
  NEAP_SEED_ANSWERED,
  NEAP_SEED_STATES,
};

/* Per-member state: an entry of the address cache. */
struct neap_addr_entry {
  /* The member that this address belongs to. neap_peer_hold keeps the peer from being freed while
   * its address is cached. */
  struct neap_peer *peer;
  struct neap_addr physical_addr;
  bool known;      /* physical_addr is valid. */
  bool is_leaving; /* The member has said so, and will not return once it is out of the view. */
  /* Index in neap_transport.bundles of the packet being filled for this peer, or 0 if there is
   * none. */
  uint8_t bundle;
  uint8_t lookups;    /* Lookups so far, until their interval has reached its maximum. */
  bool relay_pending; /* This address has refused a datagram, and relay_timer is running. */
  uint64_t last_used; /* Time at which the address was last learned or used. */
  /* Time at which the discovery layer was last asked for this address, or 0. Used to limit the rate
   * of lookups. */
  uint64_t last_lookup;
  uint64_t next_relay;                    /* Earliest time at which another refusal is relayed. */
  struct neap_rate_limit signature_limit; /* See mismatch.c. */
  struct neap_transport_path path;
};

/* Gauges and counters, described in NEAP_TRANSPORT_ATTRS. */
struct neap_transport_metrics {
  uint64_t local_port, effective_max_packet, cached_addresses;
  uint64_t messages_sent, messages_received, looped_back, single_message_packets, oversize,
    dropped_too_big, dropped_no_address, address_lookups, dropped_own, dropped_peer_limit,
    dropped_other_stack, changed_headers, rtt_pings_ignored, path_checks, segmented;
  uint64_t bad[NEAP_FAULTS];
  uint64_t strays[NEAP_ROLES];
};

/* The packets that bundler.c is filling. */
struct neap_bundler {
  /* Outgoing packets being filled, one per destination. Entry 0 is reserved for multicasts. */
  struct neap_bundle bundles[NEAP_BUNDLES];
  /* Bit i is set while bundles[i] contains a packet that has not been sent yet. */
  uint32_t open;
  /* Index of the entry of `bundles` most recently assigned to a unicast destination. Entries are
   * assigned round-robin. */
  uint32_t last_assigned;
  /* True if the current batch had a message flagged DONT_BUNDLE. Queued packets are then written to
   * the socket right after the batch, instead of when the stack runs out of work. */
  bool urgent;
  struct neap_slab *spare_slab; /* Owned, or NULL. A buffer with space for another packet. */
  /* Packet headers for multicasts and for unicasts. They are encoded once and copied to the start
   * of each outgoing packet. */
  uint8_t mcast_hdr[NEAP_PACKET_MIN], ucast_hdr[NEAP_PACKET_MIN];
  uint32_t mcast_hdr_len, ucast_hdr_len;
};

struct neap_first_contact {
  bool is_enabled, is_waiting;
  struct neap_held_packets {
    struct neap_link list; /* Owned; oldest first. */
    size_t bytes;
  } incoming, outgoing;
  uint64_t min_wait_end;
  struct neap_timer timer, hello_timer, expiry_timer; /* `timer` ends the wait. */
};

struct neap_transport {
  struct neap_layer layer;
  /* Sends `len` bytes at `at`, inside the borrowed buffer `slab`. Multicasts them if `to` is NULL,
   * which it never is with `fan_out`. Only neap_transport_send() calls this function.
   * `background` is true if the packet has only periodic traffic, such as heartbeats. */
  void (*send_packet)(struct neap_transport *t, const struct neap_addr *to, struct neap_slab *slab,
    const uint8_t *at, uint32_t len, bool background, enum neap_lane lane);
  /* Sends the sealer's borrowed answer back the way that the packet being decoded has come. If this
   * is NULL, the answer is a unicast to `source`. */
  void (*send_answer)(struct neap_transport *t, const struct neap_buffer *answer, bool background);
  /* Drops the packets that wait for `to`. NULL for a transport without such a queue. */
  void (*drop_queued)(struct neap_transport *t, const struct neap_addr *to);
  /* Hands the packets that send_packet has queued to the network. */
  void (*send_queued)(struct neap_transport *t);
  /* The transport has no IP multicast, so a multicast is sent to each destination in turn. */
  bool fan_out;

  /* params */
  char *bind_addr, *interface, *external_addr, *version_text;
  uint64_t bind_port, port_range, external_port, max_packet;

  struct neap_transport_metrics metrics;

  /* The clusters whose packets were dropped most recently, for diagnosis. */
  struct neap_other_cluster {
    char name[64]; /* Truncated, with '?' for unprintable bytes. Empty if the entry is unused. */
    uint64_t heard_at;
  } other_clusters[4];

  struct neap_rate_limit bad_logs[NEAP_FAULTS], peer_limit_warnings, size_warnings;
  const struct neap_addr *source; /* Borrowed; valid only while a packet is being decoded. */

  struct neap_addr local_addr;    /* The address to which the transport is bound. */
  struct neap_addr physical_addr; /* The address that it advertises, which differs behind NAT. */
  /* Set once a member has reported that it cannot reach physical_addr: the source address that it
   * sees. */
  struct neap_addr observed_addr;
  struct neap_rate_limit unreachable_warnings;
  struct neap_error outage; /* The outage of the interface that was last reported. */
  uint16_t version;
  uint32_t auto_packet;       /* Largest packet that fits the MTU, in bytes. */
  uint32_t max_datagram;      /* Largest packet that the socket accepts, in bytes. */
  uint32_t local_limit;       /* Packet size limit given by max_packet and the interface. */
  uint32_t path_limit;        /* Lowest limit of any path, or 0 if none has one. */
  uint32_t largest_multicast; /* Size of the largest multicast packet since the last path checks. */
  uint32_t heartbeats_skipped; /* By a member between two multicasts; see neap_view_stride(). */
  uint64_t check_allowed_at;   /* Earliest time for the next path checks. */
  struct neap_timer check_timer, round_timer; /* Start path checks and run their rounds. */
  struct neap_timer notice_timer;
  struct neap_size_notice multicast_notice, periodic_notice;
  uint32_t notice_turn; /* The rank that gets the next copy of periodic_notice, modulo the view. */
  struct neap_slab *reassembled; /* Owned, or NULL. A packet whose last segment just arrived. */
  struct neap_segments segments[NEAP_SEGMENT_SLOTS];
  struct neap_mismatch mismatches[NEAP_MISMATCHES];
  struct neap_rate_limit header_warnings; /* About headers for which the stack has no layer. */
  struct neap_rate_limit changed_header_warnings;
  struct neap_slice cluster; /* The name as it is in packets. */
  uint8_t cluster_buffer[NEAP_NAME_MAX];
  struct neap_bundler bundler;
  struct neap_first_contact contact;
  /* Sender of the last received packet, cached to save a lookup in the peer table. Owned
   * reference. */
  struct neap_peer *sender;
  struct neap_fastpath rx_fastpath, tx_fastpath;
  struct neap_view *fan_out_view; /* Owned, or NULL. The members that receive multicasts. */
  struct neap_addr *destinations; /* Owned. Scratch space for the destinations of a multicast. */
  uint32_t destination_capacity;
  struct neap_seed_table seeds, former_members;
  struct neap_seed_table search; /* Scratch space for the destinations of a search; see fanout.c. */
  /* Returns the state of a seed, and sets *error to an errno value for NEAP_SEED_FAILED. NULL for a
   * transport without connections. */
  enum neap_seed_state (*seed_state)(
    struct neap_transport *t, const struct neap_addr *addr, int *error);
  struct neap_timer report_timer;    /* Warns if a founder stays alone; see seed_hosts.c. */
  struct neap_name_queue unresolved; /* Messages to names without an address. */
  struct neap_timer reaper;          /* Evicts unused entries from the address cache. */
  struct neap_timer relay_timer;     /* Relays refusals to the other members on this host. */
};

/* Returns the bytes that encryption adds to each packet. The size limits of a transport and of its
 * paths include them. */
static inline uint32_t neap_transport_overhead(const struct neap_transport *t)
{
  return neap_seal_overhead(t->layer.stack->sealer);
}

NEAP_HEADER_ACCESSORS(neap_tp_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_tp_ext_hdr, 1);

/* Attributes common to all transports. */
#define NEAP_TRANSPORT_AT(member) offsetof(struct neap_transport, member)
#define NEAP_TRANSPORT_BAD(name, fault, reason)                                                    \
  {NEAP_COUNTER, "bad_" name, NEAP_TRANSPORT_AT(metrics.bad) + 8 * (fault), "packets",             \
    .doc = "Number of packets dropped, entirely or in part, because " reason "."}
#define NEAP_TRANSPORT_STRAY(name, role, protocols)                                                \
  {NEAP_COUNTER, "stray_" name, NEAP_TRANSPORT_AT(metrics.strays[role]), "messages",               \
    .doc = "Number of messages received for a layer that this stack lacks: " protocols "."}
#define NEAP_TRANSPORT_ENDPOINT_ATTRS(default_port)                                                \
  {NEAP_PARAM, "bind_addr", NEAP_TRANSPORT_AT(bind_addr), "", .type = NEAP_TEXT, .text = "auto",   \
    .validate_text = neap_transport_validate_bind_addr, .visibility = NEAP_COMMON,                 \
    .doc = "Local IP address. `auto` selects an address of the network interface named by the "    \
           "`interface` parameter, preferably a routable one. Without an interface, it selects "   \
           "127.0.0.1. \"0.0.0.0\" and \"::\" select one address of that IP version, on any "      \
           "interface that leads to other hosts."},                                                \
    {NEAP_PARAM, "interface", NEAP_TRANSPORT_AT(interface), "", .type = NEAP_TEXT, .text = "",     \
      .validate_text = neap_transport_validate_interface, .visibility = NEAP_COMMON,               \
      .doc = "Network interface, for example eth0. Empty selects the interface whose address is "  \
             "the `bind_addr` parameter."},                                                        \
    {NEAP_PARAM, "bind_port", NEAP_TRANSPORT_AT(bind_port), "port", default_port, 0, 65535,        \
      .visibility = NEAP_COMMON, .doc = "Local port. 0 selects any free port."},                   \
    {NEAP_PARAM, "port_range", NEAP_TRANSPORT_AT(port_range), "ports", 10, 0, 1000,                \
      .doc = "Number of following ports to try if `bind_port` is in use. Ignored if `bind_port` "  \
             "is 0."},                                                                             \
    {NEAP_PARAM, "external_addr", NEAP_TRANSPORT_AT(external_addr), "", .type = NEAP_TEXT,         \
      .text = "", .validate_text = neap_transport_validate_external_addr,                          \
      .visibility = NEAP_COMMON,                                                                   \
      .doc = "IP address at which other members reach this one through NAT. Empty advertises the " \
             "local address."},                                                                    \
    {NEAP_PARAM, "external_port", NEAP_TRANSPORT_AT(external_port), "port", 0, 0, 65535,           \
      .doc = "Port at which other members reach this one through NAT. 0 advertises the local "     \
             "port."},                                                                             \
    {NEAP_PARAM, "version", NEAP_TRANSPORT_AT(version_text), "", .type = NEAP_TEXT,                \
      .text = "auto", .validate_text = neap_transport_validate_version,                            \
      .doc =                                                                                       \
        "Version of the JGroups cluster to join. Packets with a different major or minor "         \
        "version are dropped. `auto` is for groups of Neap members: it writes 5.5.6 into "         \
        "each packet, and does not convert names beyond ASCII for Java. In a group with such "     \
        "a name, all members must therefore use `auto`, or none."},                                \
    {NEAP_GAUGE, "local_port", NEAP_TRANSPORT_AT(metrics.local_port), "port",                      \
      .doc = "Port to which the transport is bound."}
#define NEAP_TRANSPORT_ATTRS                                                                       \
  {NEAP_PARAM, "max_packet", NEAP_TRANSPORT_AT(max_packet), "bytes", 0, 0, NEAP_PACKET_MAX,        \
    .live = NEAP_NOW, .words = "auto=0",                                                           \
    .doc = "Maximum size of a packet of bundled messages, at least 512 bytes. A larger "           \
           "message is sent alone and may be fragmented by IP. auto (0): the largest size "        \
           "that fits the interface MTU, up to 61440. A change applies to the next packet."},      \
    {NEAP_GAUGE, "effective_max_packet", NEAP_TRANSPORT_AT(metrics.effective_max_packet), "bytes", \
      .doc = "Current packet size limit: the `max_packet` parameter, or the computed value if "    \
             "that is `auto`. It is lower while the path to a member drops large packets."},       \
    {NEAP_COUNTER, "path_checks", NEAP_TRANSPORT_AT(metrics.path_checks), "checks",                \
      .doc = "Number of checks whether the path to a member drops large packets or multicasts."},  \
    {NEAP_COUNTER, "segmented", NEAP_TRANSPORT_AT(metrics.segmented), "packets",                   \
      .doc = "Number of packets sent in segments because a path drops packets of their size."},    \
    {NEAP_GAUGE, "cached_addresses", NEAP_TRANSPORT_AT(metrics.cached_addresses), "addresses",     \
      .doc = "Number of physical addresses in the address cache."},                                \
    {NEAP_COUNTER, "messages_sent", NEAP_TRANSPORT_AT(metrics.messages_sent), "messages",          \
      .adds_to = "messages_sent", .doc = "Number of messages written into outgoing packets."},     \
    {NEAP_COUNTER, "messages_received", NEAP_TRANSPORT_AT(metrics.messages_received), "messages",  \
      .doc = "Number of messages decoded from packets and passed up the stack."},                  \
    {NEAP_COUNTER, "looped_back", NEAP_TRANSPORT_AT(metrics.looped_back), "messages",              \
      .doc = "Number of messages delivered to this member itself without using the network."},     \
    {NEAP_COUNTER, "single_message_packets", NEAP_TRANSPORT_AT(metrics.single_message_packets),    \
      "packets", .doc = "Number of packets sent with only one message."},                          \
    {NEAP_COUNTER, "oversize", NEAP_TRANSPORT_AT(metrics.oversize), "messages",                    \
      .doc = "Number of messages larger than `max_packet`, each sent in a packet of its own."},    \
    {NEAP_COUNTER, "dropped_too_big", NEAP_TRANSPORT_AT(metrics.dropped_too_big), "messages",      \
      .doc = "Number of messages dropped because, with their headers, they exceed the maximum "    \
             "datagram size."},                                                                    \
    {NEAP_COUNTER, "dropped_no_address", NEAP_TRANSPORT_AT(metrics.dropped_no_address),            \
      "messages",                                                                                  \
      .doc = "Number of unicasts dropped because the destination's physical address is "           \
             "unknown."},                                                                          \
    {NEAP_COUNTER, "address_lookups", NEAP_TRANSPORT_AT(metrics.address_lookups), "lookups",       \
      .doc = "Number of lookups started for an unknown physical address."},                        \
    {NEAP_COUNTER, "dropped_own", NEAP_TRANSPORT_AT(metrics.dropped_own), "packets",               \
      .doc = "Number of this member's own packets, received back from the network and dropped."},  \
    {NEAP_COUNTER, "dropped_peer_limit", NEAP_TRANSPORT_AT(metrics.dropped_peer_limit), "packets", \
      .doc = "Number of packets from unknown senders dropped because this member already "         \
             "tracks the maximum number of senders outside the view."},                            \
    {NEAP_COUNTER, "dropped_other_stack", NEAP_TRANSPORT_AT(metrics.dropped_other_stack),          \
      "messages",                                                                                  \
      .doc = "Number of messages dropped because their sender is a Neap member with "              \
             "incompatible layers."},                                                              \
    {NEAP_COUNTER, "changed_headers", NEAP_TRANSPORT_AT(metrics.changed_headers), "messages",      \
      .doc = "Number of messages that went on without the header of an optional layer, because "   \
             "their sender declares other fields for it."},                                        \
    {NEAP_COUNTER, "rtt_pings_ignored", NEAP_TRANSPORT_AT(metrics.rtt_pings_ignored), "messages",  \
      .doc = "Number of round-trip time pings received from other programs. Neap does not "        \
             "answer them."},                                                                      \
    NEAP_TRANSPORT_STRAY("discovery", NEAP_ROLE_DISCOVERY, "another discovery protocol"),          \
    NEAP_TRANSPORT_STRAY("fd_sock", NEAP_ROLE_FD_SOCK, "FD_SOCK or FD_SOCK2"),                     \
    NEAP_TRANSPORT_STRAY("fd_all", NEAP_ROLE_FD_ALL, "FD_ALL, FD_ALL2 or FD_ALL3"),                \
    NEAP_TRANSPORT_STRAY("verify_suspect", NEAP_ROLE_VERIFY, "VERIFY_SUSPECT or VERIFY_SUSPECT2"), \
    NEAP_TRANSPORT_STRAY("nakack", NEAP_ROLE_NAKACK, "NAKACK2, NAKACK3 or NAKACK4"),               \
    NEAP_TRANSPORT_STRAY("unicast", NEAP_ROLE_UNICAST, "UNICAST3 or UNICAST4"),                    \
    NEAP_TRANSPORT_STRAY("stable", NEAP_ROLE_STABLE, "STABLE"),                                    \
    NEAP_TRANSPORT_STRAY("mfc", NEAP_ROLE_MFC, "MFC"),                                             \
    NEAP_TRANSPORT_STRAY("ufc", NEAP_ROLE_UFC, "UFC"),                                             \
    NEAP_TRANSPORT_STRAY("frag", NEAP_ROLE_FRAG, "FRAG2, FRAG3 or FRAG4"),                         \
    NEAP_TRANSPORT_STRAY("sequencer", NEAP_ROLE_SEQUENCER, "SEQUENCER"),                           \
    NEAP_TRANSPORT_STRAY("rsvp", NEAP_ROLE_RSVP, "RSVP"),                                          \
    NEAP_TRANSPORT_STRAY("state", NEAP_ROLE_STATE, "a JGroups state transfer protocol"),           \
    NEAP_TRANSPORT_STRAY("other", NEAP_ROLE_OTHER, "any other protocol"),                          \
    NEAP_TRANSPORT_BAD("short", NEAP_FAULT_SHORT, "they were truncated"),                          \
    NEAP_TRANSPORT_BAD("length", NEAP_FAULT_LENGTH, "a length or count was invalid"),              \
    NEAP_TRANSPORT_BAD("value", NEAP_FAULT_VALUE, "a field was out of range"),                     \
    NEAP_TRANSPORT_BAD("version", NEAP_FAULT_VERSION, "of a version mismatch"),                    \
    NEAP_TRANSPORT_BAD("cluster", NEAP_FAULT_CLUSTER, "they belong to another cluster"),           \
    NEAP_TRANSPORT_BAD("header", NEAP_FAULT_HEADER, "a header id was unknown"),                    \
    NEAP_TRANSPORT_BAD("type", NEAP_FAULT_TYPE, "a message type was unknown"),                     \
    NEAP_TRANSPORT_BAD("address", NEAP_FAULT_ADDRESS, "an address type was unknown"),              \
    NEAP_TRANSPORT_BAD("trailing", NEAP_FAULT_TRAILING, "they had trailing bytes"),                \
    NEAP_TRANSPORT_BAD("target", NEAP_FAULT_TARGET, "they were addressed to another member"),      \
    NEAP_TRANSPORT_BAD("java", NEAP_FAULT_JAVA, "decoding the payload requires Java"),             \
    NEAP_TRANSPORT_BAD("sealed", NEAP_FAULT_SEALED, "they were encrypted and this stack is not")

/* ---- endpoint.c ---- */

/* Parameter validators: each returns NULL for valid text, or describes what is expected. */
const char *neap_transport_validate_bind_addr(const char *text);
const char *neap_transport_validate_external_addr(const char *text);
const char *neap_transport_validate_interface(const char *text);
const char *neap_transport_validate_version(const char *text);

/* Opens a transport's sockets. Returns 0, or a negative error code and sets `err`. */
typedef int neap_transport_open_fn(
  struct neap_transport *t, const struct neap_port_spec *spec, struct neap_error *err);

int neap_transport_bind(struct neap_transport *t, struct neap_port_spec *spec,
  neap_transport_open_fn *open_port, struct neap_error *err);
bool neap_transport_change_ip_version(
  struct neap_transport *t, struct neap_port **port, const struct neap_event *event);
bool neap_transport_follow_port(struct neap_transport *t, const struct neap_port *port);
void neap_transport_set_local_addr(struct neap_transport *t, const struct neap_addr *addr);
void neap_transport_address_status(const struct neap_transport *t, struct neap_result *result);

/* ---- fanout.c ---- */

void neap_transport_send(struct neap_transport *t, const struct neap_addr *to,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, unsigned marks);
void neap_transport_add_seed(struct neap_transport *t, const struct neap_add_seed_event *event);
void neap_transport_announce_leave(struct neap_transport *t);
void neap_transport_on_leaving(struct neap_transport *t, struct neap_addr_entry *p);
int neap_transport_list_seeds(
  struct neap_layer *layer, const char *argument, struct neap_result *result);
void neap_transport_fan_out_view(struct neap_transport *t, struct neap_view *view);
void neap_transport_fan_out_close(struct neap_transport *t);

/* ---- seed_hosts.c ---- */

int neap_transport_list_seed_hosts(
  struct neap_layer *layer, const char *argument, struct neap_result *result);

#define NEAP_TRANSPORT_SEED_HOSTS_OP                                                               \
  {"list_seed_hosts",                                                                              \
    "Lists the other hosts that have seeds: address (of the seed that got furthest), state "       \
    "(answered, silent, loopback, failed, connecting, refused or unknown), text and, if the "      \
    "state is a fault, advice.",                                                                   \
    neap_transport_list_seed_hosts}

void neap_transport_seed_hosts_view(struct neap_transport *t, const struct neap_view *view);

/* ---- receive.c ---- */

void neap_transport_open(struct neap_transport *t);
void neap_transport_close(struct neap_transport *t);
void neap_transport_check(const struct neap_transport *t);
void neap_transport_update_max_packet(struct neap_transport *t);
void neap_transport_count_bad(struct neap_transport *t, enum neap_fault fault);
bool neap_transport_receive(struct neap_transport *t, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from);

/* ---- bundler.c ---- */

void neap_transport_down(struct neap_layer *layer, struct neap_batch *batch);
void neap_transport_send_control(struct neap_transport *t, const struct neap_addr_entry *to,
  const struct neap_tp_ext_hdr *hdr, struct neap_slice body, bool background);
struct neap_buffer neap_transport_address_packet(
  struct neap_transport *t, struct neap_slice multicast, const struct neap_addr *member);
void neap_transport_send_bundles(struct neap_transport *t);
void neap_transport_send_bundle(struct neap_transport *t, struct neap_addr_entry *p);
void neap_transport_bundler_open(struct neap_transport *t);
void neap_transport_bundler_close(struct neap_transport *t);
void neap_transport_bundler_check(const struct neap_transport *t);

/* ---- path.c ---- */

void neap_transport_path_open(struct neap_transport *t);
void neap_transport_path_view(struct neap_transport *t, const struct neap_view *view);
void neap_transport_path_sent(
  struct neap_transport *t, struct neap_addr_entry *to, uint32_t len, const struct neap_bundle *b);
void neap_transport_path_received(
  struct neap_transport *t, struct neap_addr_entry *p, uint32_t len, bool multicast);
void neap_transport_check_address(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_addr *source);
bool neap_transport_is_address_check_due(struct neap_transport *t, struct neap_addr_entry *p);
void neap_transport_report_unreachable(struct neap_transport *t, const struct neap_addr_entry *p,
  const struct neap_addr *source, const struct neap_addr *reply_to);
void neap_transport_on_unreachable(
  struct neap_transport *t, struct neap_peer *from, const struct neap_addr *source);

/* Handle the messages of path.c from a peer whose address is known. */
void neap_transport_on_notice(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr);
void neap_transport_on_missed(struct neap_transport *t, struct neap_addr_entry *p);
void neap_transport_on_query(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr);
void neap_transport_on_report(
  struct neap_transport *t, struct neap_addr_entry *p, const struct neap_tp_ext_hdr *hdr);

/* ---- segment.c ---- */

void neap_transport_send_segments(
  struct neap_transport *t, struct neap_addr_entry *to, struct neap_slice packet, bool background);
struct neap_slab *neap_transport_add_segment(
  struct neap_transport *t, const struct neap_tp_ext_hdr *hdr, struct neap_slice body);
void neap_transport_discard_segments(struct neap_transport *t);

/* ---- addr_cache.c ---- */

void neap_transport_cache_open(struct neap_transport *t);
enum neap_verdict neap_transport_event(struct neap_layer *layer, struct neap_event *event, bool up);

/* Raises port_refused for the members of the view that have the physical address `to`. */
void neap_transport_on_refused(struct neap_layer *layer, const struct neap_addr *to);
/* Does the same for a refusal that `from` has relayed, if that is a member on this host. */
void neap_transport_on_relayed_refusal(
  struct neap_transport *t, const struct neap_addr_entry *from, const struct neap_addr *to);

void neap_transport_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state);
struct neap_addr_entry *neap_transport_resolve(struct neap_transport *t, struct neap_peer *to);
void neap_transport_refresh(struct neap_transport *t, struct neap_addr_entry *p);
int neap_transport_list_addresses(
  struct neap_layer *layer, const char *argument, struct neap_result *result);

/* ---- mismatch.c ---- */

void neap_transport_on_other_stack(
  struct neap_transport *t, const struct neap_msg *m, const struct neap_decode_info *arrival);

/* ---- first_contact.c ---- */

void neap_transport_hold_outgoing(
  struct neap_transport *t, const struct neap_addr *to, struct neap_slice packet, unsigned marks);
void neap_transport_on_handshake(struct neap_transport *t, struct neap_slice packet, bool confirms);
void neap_transport_contact_open(struct neap_transport *t);
void neap_transport_contact_close(struct neap_transport *t);

#endif
