/* The mechanism that all discovery layers share. Each layer adds a source: a way to get its
 * requests to other members. Most sources only produce seeds for the transport.
 *
 * A member multicasts a request, and each receiver unicasts a response. Both carry a record
 * of their sender: its address, name and physical address, whether it has joined, and whether it is
 * a coordinator. Two members that start together therefore find each other even if all responses
 * are lost. Names are stored in the peer table and physical addresses are passed to the transport.
 *
 * A find_members event starts a discovery round, which spreads num_discovery_runs requests over its
 * timeout and ends with members_found. It normally ends early, soon after a coordinator responds.
 * Its timeout does not start before the source has finished its first "refresh", which is one
 * attempt to find seeds, for example in DNS. A seed is only a place to ask, so stale seeds never
 * appear in the result. Until a member has responded, the timeout restarts on each sign that one
 * exists: a packet, a new TCP connection or a step of the encryption handshake. Otherwise a joiner
 * on a long or congested path would found a separate group.
 *
 * When many members start together, each would receive all requests and responses of all others.
 * Only the lowest address founds the group, so a joiner that has heard a cohort of joiners with
 * lower addresses neither repeats the request of its first round nor answers other Neap joiners.
 *
 * A resolve_peer event starts a lookup: a request that lists specific members, and that only they
 * answer. The response raises peer_resolved. Lookups are not retried here.
 *
 * For a layer that addresses members by name (core/names.h), a lookup of the local member asks all
 * members instead. Messages of senders without a name then wait here.
 *
 * A member whose physical address changes announces it in a lookup that lists no members.
 *
 * Without IP multicast, a request reaches only the addresses that its sender knows, so members also
 * pass on each other's records; see referral.c.
 *
 * Source: Discovery in JGroups, which sends one request by default. At 20% packet loss, one
 * exchange in three then fails and the joiner founds a separate group; eight requests reduce this
 * to about one in 3500. Responses to Neap members also carry the size of the responder's view, and
 * for a joiner, a record without a physical address that names the responder's coordinator.
 *
 * Invariants: the round timer is running if and only if a round is in progress. The lookup timer is
 * running whenever a lookup is queued, and the refresh timer whenever a refresh is running. */

#ifndef NEAP_LAYERS_DISCOVERY_DISCOVERY_H
#define NEAP_LAYERS_DISCOVERY_DISCOVERY_H

#include "core/layer.h"
#include "core/rate_limit.h"
#include "schema/protocols.h"

enum {
  DISCOVERY_BUFFER_SIZE = 32768, /* Maximum payload of a discovery message, in bytes. */
  /* Members per request for physical addresses. At 17 bytes each, they fill under half a buffer. */
  DISCOVERY_MAX_LOOKUP_MEMBERS = 800,
  DISCOVERY_MAX_PROBLEMS = 8,     /* Number of problems that are remembered. */
  DISCOVERY_MAX_PORT_RANGE = 100, /* Number of ports that can be tried after the first. */
};

/* Flags with which a discovery message describes a member: it has joined a group, and it is that
 * group's coordinator. */
enum { PING_JOINED = 1, PING_COORDINATOR = 2 };

NEAP_HEADER_ACCESSORS(neap_ping_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_ping_ext_hdr, 1);

struct discovery_peer {
  struct neap_peer *peer; /* Borrowed. */
  /* The peer's IP address and port. physical_addr.kind is 0 while they are unknown. */
  struct neap_addr physical_addr;
  uint64_t round; /* Number of the last discovery round that found the peer. */
  /* Number of members in the peer's view, according to its last response; 0 if unknown. */
  uint32_t view_size;
  /* Whether the peer said that it is a member (PING_JOINED) or coordinator (PING_COORDINATOR). */
  uint8_t flags;
  /* The peer's name or physical address is needed. It is requested when lookup_timer fires. */
  bool lookup_queued;
  /* This member has asked the peer for its name and physical address. When they arrive, a
   * peer_resolved event is sent up the stack. */
  bool lookup_sent;
  uint64_t next_introduction; /* Earliest time at which the peer is told of further members. */
};

/* Something that a source has failed to do, such as resolving a name. */
struct discovery_problem {
  char text[NEAP_ERROR_MAX];
  uint64_t refresh;                /* Number of the latest refresh in which it occurred. */
  struct neap_rate_limit warnings; /* The entry can be reused once another warning is due. */
};

struct discovery;

/* What distinguishes one discovery layer from another. Every callback is optional. */
struct discovery_source {
  /* Starts looking for seeds. The source passes them to discovery_add_seeds(), and then calls
   * discovery_end_refresh(), possibly before it returns. */
  void (*refresh)(struct discovery *d);
  /* Abandons a refresh that has reached its timeout. Required if a refresh can take time. */
  void (*time_out)(struct discovery *d);
  /* Sends and frees a request, instead of the transport. */
  void (*send_request)(struct discovery *d, struct neap_msg *m);
  /* The view, the physical address of one of its members, or `leaving` has changed. */
  void (*changed)(struct discovery *d);
  /* Releases the source's resources. */
  void (*close)(struct discovery *d);
};

struct discovery {
  struct neap_layer layer;
  const struct discovery_source *source;

  /* Parameters and metrics, described in DISCOVERY_ATTRS. */
  uint64_t num_runs, linger;
  bool break_on_coord;
  uint64_t requests_sent, requests_received, responses_sent, responses_received;
  uint64_t discoveries, ended_early, local_pauses, late_responses, dropped_wrong_cluster, malformed;

  uint8_t name_buffer[2 * NEAP_NAME_MAX]; /* For discovery_describe(). */

  struct neap_addr physical_addr; /* This member's IP address and port. */
  struct neap_addr local_addr;    /* The transport's bound address. */
  struct neap_addr group;         /* The multicast group of a source that has its own. */
  uint16_t bind_port;             /* The first port that the transport has tried; 0 for any. */
  bool leaving;                   /* This member is leaving and no longer answers requests. */
  /* Zero-delay timer that combines address lookups into one request. */
  struct neap_timer lookup_timer;
  /* Zero-delay timer for an extra request, when a round has learned of new addresses. */
  struct neap_timer repeat_timer;

  uint64_t names_wanted_until;     /* The end of the latest request for all names. */
  struct neap_name_queue nameless; /* Received messages that wait for their sender's name. */

  /* Refreshes of the source. */
  struct {
    uint64_t interval, timeout; /* Parameters. */
    uint64_t count, failures;   /* Metrics. */
    uint64_t started_at;
    struct neap_add_seed_event *seeds; /* Owned. The distinct seeds of the latest refresh. */
    uint32_t seed_count, seed_capacity;
    bool running;
    bool has_finished;       /* The first refresh is over. */
    struct neap_timer timer; /* The timeout while a refresh is running; otherwise its next start. */
  } refresh;
  struct discovery_problem problems[DISCOVERY_MAX_PROBLEMS];

  /* The current or most recent discovery round. Times are in nanoseconds. */
  struct {
    uint64_t number;
    uint64_t timeout, started_at, deadline;
    uint64_t interval; /* Time between requests. */
    /* When the timer should fire. If it fires much later, this process was paused, and the
     * discovery timeout restarts. */
    uint64_t timer_due;
    uint32_t lower_joiners; /* Joiners with a lower address that the first round has found. */
    bool running;
    bool found_coordinator;
    struct neap_peer *named_coordinator; /* Owned, or NULL. The last that a responder has named. */
    struct neap_timer timer;
  } round;
};

#define DISCOVERY_AT(member) offsetof(struct discovery, member)

/* The attributes of every discovery layer. */
#define DISCOVERY_ATTRS                                                                            \
  {NEAP_PARAM, "num_discovery_runs", DISCOVERY_AT(num_runs), "requests", 8, 1, 100,                \
    .live = NEAP_NOW, .visibility = NEAP_HIDDEN,                                                   \
    .doc = "Number of discovery requests sent, at even intervals, during one search for members "  \
           "(JGroups sends one by default). A change applies to the next search."},                \
    {NEAP_PARAM, "break_on_coord_rsp", DISCOVERY_AT(break_on_coord), "", 1, .type = NEAP_BOOL,     \
      .live = NEAP_NOW, .doc = "End a discovery round early once a coordinator has responded."},   \
    {NEAP_PARAM, "linger", DISCOVERY_AT(linger), "ns", NEAP_MS(20), 0, NEAP_S(10),                 \
      .live = NEAP_NOW,                                                                            \
      .doc = "Maximum time to wait for further discovery responses after a coordinator has "       \
             "responded. The wait is shorter if the coordinator responded quickly. 0 ends "        \
             "discovery immediately."},                                                            \
    {NEAP_COUNTER, "discoveries", DISCOVERY_AT(discoveries), "rounds",                             \
      .doc = "Number of discovery rounds started."},                                               \
    {NEAP_COUNTER, "ended_early", DISCOVERY_AT(ended_early), "rounds",                             \
      .doc = "Number of discovery rounds cut short because a coordinator responded."},             \
    {NEAP_COUNTER, "local_pauses", DISCOVERY_AT(local_pauses), "pauses",                           \
      .doc =                                                                                       \
        "Number of times a discovery round was extended because this process had been paused."},   \
    {NEAP_COUNTER, "requests_sent", DISCOVERY_AT(requests_sent), "messages",                       \
      .doc = "Number of discovery requests sent."},                                                \
    {NEAP_COUNTER, "requests_received", DISCOVERY_AT(requests_received), "messages",               \
      .doc = "Number of discovery requests received."},                                            \
    {NEAP_COUNTER, "responses_sent", DISCOVERY_AT(responses_sent), "messages",                     \
      .doc = "Number of discovery responses sent."},                                               \
    {NEAP_COUNTER, "responses_received", DISCOVERY_AT(responses_received), "messages",             \
      .doc = "Number of discovery responses received."},                                           \
    {NEAP_COUNTER, "late_responses", DISCOVERY_AT(late_responses), "messages",                     \
      .doc =                                                                                       \
        "Number of responses received outside a discovery round, including answers to address "    \
        "lookups. Their names and addresses are still cached."},                                   \
    {NEAP_COUNTER, "dropped_no_name", DISCOVERY_AT(nameless.dropped), "messages",                  \
      .doc = "Number of messages dropped because a layer needs the names of senders, and the "     \
             "name was not found in time."},                                                       \
    {NEAP_COUNTER, "dropped_wrong_cluster", DISCOVERY_AT(dropped_wrong_cluster), "messages",       \
      .doc = "Number of discovery requests dropped because they named another cluster."},          \
    {NEAP_COUNTER, "malformed", DISCOVERY_AT(malformed), "messages",                               \
      .doc = "Number of invalid or oversized discovery messages dropped."}

/* The attributes of a layer whose source looks for seeds. The defaults are guesses. */
#define DISCOVERY_REFRESH_ATTRS                                                                    \
  {NEAP_PARAM, "refresh_interval", DISCOVERY_AT(refresh.interval), "ns", NEAP_S(10), NEAP_MS(100), \
    NEAP_S(3600), .live = NEAP_TICK,                                                               \
    .doc = "Interval at which the seeds are looked up again, so that merges find new members "     \
           "and those that have moved."},                                                          \
    {NEAP_PARAM, "refresh_timeout", DISCOVERY_AT(refresh.timeout), "ns", NEAP_S(5), NEAP_MS(10),   \
      NEAP_S(3600), .live = NEAP_NOW,                                                              \
      .doc =                                                                                       \
        "Time to look up the seeds before a warning. A joiner waits for a result, or for this "    \
        "long, before the time for discovery starts. A late answer is still used. A lookup that "  \
        "has run for 30 s, or for this time if it is longer, is replaced at the next refresh. A "  \
        "TCP connection to a name server gets the same timeout as a query over UDP, and the "      \
        "next server is then asked."},                                                             \
    {NEAP_COUNTER, "refreshes", DISCOVERY_AT(refresh.count), "times",                              \
      .doc = "Number of times the seeds were looked up."},                                         \
    {NEAP_COUNTER, "source_failures", DISCOVERY_AT(refresh.failures), "errors",                    \
      .doc = "Number of problems with names or files. The operation `status` lists the latest."}

/* The members of struct neap_class that all discovery layers have in common. */
#define DISCOVERY_CLASS                                                                            \
  .conflicts = "mcast_reliable", .provides = "discovery", .traits = NEAP_OPTIONAL,                 \
  .peer_size = sizeof(struct discovery_peer), .ops = discovery_ops,                                \
  .readonly = "list_members status", .up = discovery_up,                                           \
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST, .event = discovery_event,                 \
  .close = discovery_close, .check = discovery_check

/* ---- discovery.c ---- */

void discovery_open(struct discovery *d, const struct discovery_source *source);

/* The operations and handlers of DISCOVERY_CLASS. */
extern const struct neap_op discovery_ops[];
void discovery_up(struct neap_layer *layer, struct neap_batch *batch);
enum neap_verdict discovery_event(struct neap_layer *layer, struct neap_event *event, bool up);
void discovery_close(struct neap_layer *layer);
void discovery_check(const struct neap_layer *layer);

bool discovery_describe(
  struct discovery *d, const struct neap_peer *peer, struct neap_ping_record *record);
bool discovery_is_found(const struct discovery *d, const struct discovery_peer *entry);
bool discovery_is_other_cluster(const struct discovery *d, const struct neap_ping_hdr *hdr);
void discovery_read_message(
  struct discovery *d, struct neap_msg *m, const struct neap_ping_hdr *hdr);
void discovery_announce(struct discovery *d);
void discovery_on_first_seeds(struct discovery *d);

/* ---- referral.c ---- */

bool discovery_needs_referrals(const struct discovery *d);
void discovery_refer(struct discovery *d, struct neap_peer *from, struct neap_slice wanted);
void discovery_distribute(struct discovery *d);
void discovery_introduce(struct discovery *d, struct neap_peer *peer, const struct neap_addr *addr);

/* ---- source.c ---- */

void discovery_refresh(struct discovery *d);
void discovery_on_refresh_timer(struct neap_layer *layer, struct neap_timer *timer);
bool discovery_awaits_source(const struct discovery *d);
void discovery_add_seeds(
  struct discovery *d, struct neap_addr addr, uint64_t port_range, const struct neap_addr *member);
void discovery_end_refresh(struct discovery *d);
void discovery_report(struct discovery *d, const char *format, ...)
  __attribute__((format(printf, 2, 3)));
int discovery_status(struct neap_layer *layer, const char *argument, struct neap_result *result);

#endif
