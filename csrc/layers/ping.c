/* Member discovery by IP multicast.
 *
 * A member multicasts a request, and each receiver unicasts a response. Both carry a record
 * of their sender: its address, name and physical address, whether it has joined, and whether it is
 * a coordinator. Two members that start together therefore find each other even if all responses
 * are lost. Names are stored in the peer table and physical addresses are passed to the transport.
 *
 * A find_members event starts a discovery round, which spreads num_discovery_runs requests over its
 * timeout and ends with members_found. It normally ends early, soon after a coordinator responds.
 *
 * A resolve_peer event starts a lookup: a request that lists specific members, and that only they
 * answer. The response raises peer_resolved. This layer does not retry lookups.
 *
 * A member whose physical address changes announces it in a lookup that lists no members.
 *
 * Source: PING in JGroups, which sends one request by default. At 20% packet loss, one exchange in
 * three then fails and the joiner founds a separate group; eight requests reduce this to about one
 * in 3500. Responses to Neap members also carry the size of the responder's view.
 *
 * Invariants: the round timer is running if and only if a round is in progress. The lookup timer is
 * running whenever a lookup is queued. */

#include <stdio.h>

#include "base/minmax.h"
#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/payload.h"

/* BUFFER_SIZE limits the payload of a discovery message. A request for physical addresses lists up
 * to MAX_LOOKUP_MEMBERS members. At 17 bytes each, they fit in half of BUFFER_SIZE. */
enum { BUFFER_SIZE = 32768, MAX_LOOKUP_MEMBERS = 800 };

/* Flags with which a discovery message describes a member: it has joined a group, and it is that
 * group's coordinator. */
enum { PING_JOINED = 1, PING_COORDINATOR = 2 };

/* After a coordinator responds, discovery waits a little longer for other members, which probably
 * have a similar latency. The wait is LINGER_FACTOR times as long as the coordinator took. It is
 * raised to MIN_LINGER to allow for scheduling delays, and capped by the `linger` parameter. */
enum { LINGER_FACTOR = 2 };
#define MIN_LINGER NEAP_MS(1)

static const struct neap_header ping_headers[] = {
  NEAP_HEADER_DEF(
    "ping", NEAP_P_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery request or response"),
  NEAP_HEADER_DEF(
    "ping", NEAP_EXT_PING, NEAP_EXT_PING, neap_ping_ext_hdr, "size of the responder's view"),
  {0},
};
NEAP_HEADER_ACCESSORS(neap_ping_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_ping_ext_hdr, 1);

struct ping_peer {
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
};

struct ping {
  struct neap_layer layer;

  /* Parameters and metrics, described in ping_attrs. */
  uint64_t num_runs, linger, max_lookup_members;
  bool break_on_coord;
  uint64_t requests_sent, requests_received, responses_sent, responses_received;
  uint64_t discoveries, ended_early, local_pauses, late_responses, dropped_wrong_cluster, malformed;

  struct neap_addr physical_addr; /* This member's IP address and port. */
  bool leaving;                   /* This member is leaving and no longer answers requests. */
  /* Zero-delay timer that combines address lookups into one request. */
  struct neap_timer lookup_timer;

  /* The current or most recent discovery round. Times are in nanoseconds. */
  struct {
    uint64_t number;
    uint64_t timeout, started_at, deadline;
    uint64_t interval; /* Time between requests. */
    /* When the timer should fire. If it fires much later, this process was paused, and the
     * discovery timeout restarts. */
    uint64_t timer_due;
    /* An upper layer has asked for discovery. The round has not started yet, because the transport
     * must first report the local physical address, which goes into each request. */
    bool requested;
    bool running;
    bool found_coordinator;
    struct neap_timer timer;
  } round;
};

#define AT(member) offsetof(struct ping, member)
static const struct neap_attr ping_attrs[] = {
  {NEAP_PARAM, "num_discovery_runs", AT(num_runs), "requests", 8, 1, 100, .live = NEAP_NOW,
    .doc = "Number of discovery requests sent, at even intervals, during one search for members "
           "(JGroups sends one by default). A change applies to the next search."},
  {NEAP_PARAM, "break_on_coord_rsp", AT(break_on_coord), "", 1, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "End a discovery round early once a coordinator has responded."},
  {NEAP_PARAM, "linger", AT(linger), "ns", NEAP_MS(20), 0, NEAP_S(10), .live = NEAP_NOW,
    .doc = "Maximum time to wait for further discovery responses after a coordinator has "
           "responded. The wait is shorter if the coordinator responded quickly. 0 ends "
           "discovery immediately."},
  {NEAP_PARAM, "max_members_in_discovery_request", AT(max_lookup_members), "members", 500, 1,
    MAX_LOOKUP_MEMBERS, .live = NEAP_NOW,
    .doc = "Maximum number of members whose address is looked up in one request. The rest go "
           "into the next request."},
  {NEAP_COUNTER, "discoveries", AT(discoveries), "rounds",
    .doc = "Number of discovery rounds started."},
  {NEAP_COUNTER, "ended_early", AT(ended_early), "rounds",
    .doc = "Number of discovery rounds cut short because a coordinator responded."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Number of times a discovery round was extended because this process had been paused."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "messages",
    .doc = "Number of discovery requests sent."},
  {NEAP_COUNTER, "requests_received", AT(requests_received), "messages",
    .doc = "Number of discovery requests received."},
  {NEAP_COUNTER, "responses_sent", AT(responses_sent), "messages",
    .doc = "Number of discovery responses sent."},
  {NEAP_COUNTER, "responses_received", AT(responses_received), "messages",
    .doc = "Number of discovery responses received."},
  {NEAP_COUNTER, "late_responses", AT(late_responses), "messages",
    .doc = "Number of responses received outside a discovery round, including answers to address "
           "lookups. Their names and addresses are still cached."},
  {NEAP_COUNTER, "dropped_wrong_cluster", AT(dropped_wrong_cluster), "messages",
    .doc = "Number of discovery requests dropped because they named another cluster."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid or oversized discovery messages dropped."},
  {NEAP_END},
};

/* ---- Sending ---- */

static uint8_t local_flags(const struct ping *p)
{
  int rank = neap_rank(p->layer.view, neap_self(&p->layer));
  if (rank == NEAP_NO_RANK) return 0;
  return rank == 0 ? PING_JOINED | PING_COORDINATOR : PING_JOINED;
}

/* Returns a new message, without a header, whose payload gives this member's name and addresses.
 * In a request, `wanted` lists the members that should respond; a null slice means all. */
static struct neap_msg *new_message(struct ping *p, struct neap_peer *to, struct neap_slice wanted)
{
  uint8_t bytes[BUFFER_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  const struct neap_peer *self = neap_self(&p->layer);
  struct neap_ping_record record = {
    .member = self->addr,
    .bits = (int8_t)local_flags(p),
    .name = {(const uint8_t *)self->name, (uint32_t)strlen(self->name)},
    .physical_addr = p->physical_addr,
    .wanted = wanted,
  };
  neap_write_u32(&w, 1); /* Number of records. */
  neap_write_record(&w, &record);
  NEAP_ASSERT(!w.full);
  struct neap_msg *m = neap_msg_new_internal(&p->layer, to, NEAP_OOB | NEAP_DONT_BUNDLE);
  neap_msg_set_body(m, bytes, (uint32_t)(w.at - bytes));
  return m;
}

/* Multicasts a discovery request. `wanted` lists the members that should respond; a null slice
 * means all. */
static void send_request(struct ping *p, struct neap_slice wanted)
{
  const char *cluster = p->layer.stack->cluster;
  struct neap_msg *m = new_message(p, NULL, wanted);
  *neap_ping_hdr_put(m, &p->layer) = (struct neap_ping_hdr){
    .type = NEAP_PING_REQUEST,
    .cluster = {(const uint8_t *)cluster, (uint32_t)strlen(cluster)},
    .initial = !p->layer.view,
  };
  m->marks |= NEAP_TO_SEEDS;
  p->requests_sent++;
  neap_pass_down_msg(&p->layer, m);
}

static void send_response(struct ping *p, struct neap_peer *to)
{
  struct neap_msg *m = new_message(p, to, (struct neap_slice){0});
  *neap_ping_hdr_put(m, &p->layer) = (struct neap_ping_hdr){.type = NEAP_PING_RESPONSE};
  if (to->generation && p->layer.view)
    *neap_ping_ext_hdr_put(m, &p->layer) =
      (struct neap_ping_ext_hdr){.members = p->layer.view->count};
  p->responses_sent++;
  neap_pass_down_msg(&p->layer, m);
}

/* ---- Known peers ---- */

static struct ping_peer *peer_state(struct ping *p, struct neap_peer *peer)
{
  struct ping_peer *entry = neap_peer_state(&p->layer, peer);
  entry->peer = peer;
  return entry;
}

static void notify_transport(struct ping *p, const struct ping_peer *entry)
{
  neap_event_down(&p->layer, &NEAP_EVENT(add_physical_addr, .peer = neap_peer_ref(entry->peer),
                               .addr = entry->physical_addr));
}

static void notify_resolved(struct ping *p, struct ping_peer *entry)
{
  struct neap_event event = NEAP_EVENT(peer_resolved, .peer = neap_peer_ref(entry->peer));
  entry->lookup_sent = entry->lookup_queued = false;
  neap_event_up(&p->layer, &event);
}

static bool has_moved(const struct ping_peer *entry, const struct neap_addr *addr)
{
  return entry->physical_addr.kind && !neap_addr_equal(&entry->physical_addr, addr);
}

/* Replaces a cached address with the newer one that an upper layer gives to the transport. */
static void on_add_physical_addr(struct ping *p, const struct neap_add_physical_addr_event *event)
{
  struct ping_peer *entry = neap_peer_state_find(&p->layer, event->peer);
  if (!entry || !has_moved(entry, &event->addr)) return;
  entry->physical_addr = event->addr;
  notify_resolved(p, entry);
}

/* Caches a member's name and physical address from a discovery message. `first_hand` means that the
 * member sent the message itself; only then are known values replaced. Returns the member's cache
 * entry. Returns NULL if `record` describes the local member or no peer can be created. */
static struct ping_peer *cache_record(
  struct ping *p, const struct neap_ping_record *record, bool first_hand)
{
  struct neap_peer *peer = neap_peer_intern(p->layer.stack, &record->member);
  if (!peer || peer->self) return NULL;
  struct ping_peer *entry = peer_state(p, peer);
  bool set_name = record->name.len && (first_hand || !peer->name[0]);
  bool set_addr =
    record->physical_addr.kind == NEAP_ADDR_IP && (first_hand || !entry->physical_addr.kind);
  bool moved = set_addr && has_moved(entry, &record->physical_addr);
  if (set_name) neap_peer_set_name(peer, (const char *)record->name.at, record->name.len);
  if (set_addr) {
    entry->physical_addr = record->physical_addr;
    notify_transport(p, entry);
  }
  if (moved || (entry->lookup_sent && (set_name || set_addr))) notify_resolved(p, entry);
  return entry;
}

/* ---- Discovery rounds ---- */

/* Adds a peer to the result of the current discovery round. */
static void mark_found(
  struct ping *p, struct ping_peer *entry, const struct neap_ping_record *record)
{
  entry->flags = (uint8_t)record->bits & PING_JOINED;
  if (record->bits & PING_COORDINATOR) entry->flags = PING_JOINED | PING_COORDINATOR;
  entry->round = p->round.number;
  /* Keep the peer allocated until discovery ends. An idle non-member could otherwise be freed. */
  neap_peer_hold(&p->layer, entry->peer);
}

static bool is_found(const struct ping *p, const struct ping_peer *entry)
{
  return p->round.running && entry->peer && entry->round == p->round.number;
}

static void end_round(struct ping *p)
{
  struct ping_peer *entry;
  uint32_t count = 0;
  neap_each_peer (&p->layer, entry) count += is_found(p, entry);
  struct neap_member_list *list = neap_member_list_new(count);
  neap_each_peer (&p->layer, entry) {
    if (!is_found(p, entry)) continue;
    neap_member_list_add(list, (struct neap_member_info){.peer = entry->peer,
                                 .physical_addr = entry->physical_addr,
                                 .has_joined = entry->flags & PING_JOINED,
                                 .is_coordinator = entry->flags & PING_COORDINATOR,
                                 .view_size = entry->view_size});
    neap_peer_release(&p->layer, entry->peer);
  }
  p->round.running = false;
  neap_event_up(&p->layer, &NEAP_EVENT(members_found, .members = list));
}

static void start_round_timer(struct ping *p, uint64_t delay)
{
  p->round.timer_due = neap_now(&p->layer) + delay;
  neap_timer_start(&p->layer, &p->round.timer, delay);
}

static void on_round_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct ping *p = (struct ping *)layer;
  uint64_t now = neap_now(layer);
  (void)timer;
  /* A timer that is a whole interval late means that this process was paused. Responses may still
   * be unread, so restart the discovery timeout. */
  if (now - p->round.timer_due >= p->round.interval) {
    p->local_pauses++;
    p->round.deadline = now + p->round.timeout;
  }
  if (now >= p->round.deadline) {
    end_round(p);
    return;
  }
  send_request(p, (struct neap_slice){0});
  start_round_timer(p, neap_min(p->round.deadline - now, p->round.interval));
}

static void start_round(struct ping *p)
{
  struct ping_peer *entry;
  neap_each_peer (&p->layer, entry) /* Discard the results of an unfinished discovery. */
    if (is_found(p, entry)) neap_peer_release(&p->layer, entry->peer);
  p->discoveries++;
  p->round.number++;
  p->round.running = true;
  p->round.started_at = p->round.timer_due = neap_now(&p->layer);
  p->round.deadline = p->round.started_at + p->round.timeout;
  p->round.interval = p->round.timeout / p->num_runs + 1;
  p->round.requested = p->round.found_coordinator = false;
  on_round_timer(&p->layer, &p->round.timer);
}

static void query_physical_addr(struct ping *p)
{
  neap_query_down(&p->layer, &NEAP_EVENT(get_physical_addr));
}

/* Prepares a discovery round and asks the transport for the local physical address, because that
 * address may have changed since the last round. The round starts when the transport answers. */
static void on_find_members(struct ping *p, const struct neap_find_members_event *event)
{
  p->round.timeout = event->timeout;
  p->round.requested = true;
  query_physical_addr(p);
}

/* Shortens the discovery round after a coordinator has responded, so that it ends within `linger`.
 * The round keeps its full timeout if break_on_coord is false. */
static void on_coordinator_found(struct ping *p)
{
  uint64_t now = neap_now(&p->layer), linger = LINGER_FACTOR * (now - p->round.started_at);
  if (linger < MIN_LINGER) linger = MIN_LINGER;
  if (linger > p->linger) linger = p->linger;
  p->round.found_coordinator = true;
  if (!p->break_on_coord || p->round.deadline <= now + linger) return;
  p->ended_early++;
  p->round.deadline = now + linger;
  start_round_timer(p, linger);
}

/* ---- Lookups ---- */

/* Multicasts one request for the names and physical addresses of all peers with lookup_queued set.
 * If they do not all fit in the request, restarts the timer to send another. */
static void on_lookup_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct ping *p = (struct ping *)layer;
  uint8_t bytes[BUFFER_SIZE / 2];
  struct neap_writer w = {bytes + sizeof(uint16_t), bytes + sizeof bytes, false};
  struct ping_peer *entry;
  uint16_t count = 0;
  neap_each_peer (layer, entry) {
    if (!entry->lookup_queued) continue;
    if (count == p->max_lookup_members || w.end - w.at < 2 * NEAP_ADDR_TEXT) {
      neap_timer_start(layer, timer, 0);
      break;
    }
    neap_write_addr(&w, &entry->peer->addr);
    entry->lookup_queued = false;
    entry->lookup_sent = true;
    count++;
  }
  if (!count) return;
  NEAP_ASSERT(!w.full);
  struct neap_writer prefix = {bytes, bytes + sizeof count, false};
  neap_write_u16(&prefix, count);
  send_request(p, (struct neap_slice){bytes, (uint32_t)(w.at - bytes)});
}

/* Finds the name and physical address of `peer`. If both are cached, sends a peer_resolved event up
 * at once. Otherwise, or with `refresh`, schedules a request that asks the peer for them. */
static void on_resolve_peer(struct ping *p, struct neap_peer *peer, bool refresh)
{
  if (peer->self) return;
  struct ping_peer *entry = peer_state(p, peer);
  if (entry->physical_addr.kind) notify_transport(p, entry);
  if (entry->physical_addr.kind && peer->name[0] && !refresh) {
    notify_resolved(p, entry);
    return;
  }
  entry->lookup_queued = true;
  if (!p->lookup_timer.armed) neap_timer_start(&p->layer, &p->lookup_timer, 0);
}

/* ---- Receiving ---- */

static bool is_self_wanted(const struct ping *p, struct neap_slice wanted)
{
  if (!wanted.at) return true;
  struct neap_addrs it = neap_addrs_of(wanted);
  struct neap_addr addr;
  while (neap_addrs_next(&it, &addr))
    if (neap_addr_equal(&addr, &neap_self(&p->layer)->addr)) return true;
  return false;
}

/* Returns true if this member need not answer a discovery request. That applies only to a joiner
 * that is running discovery itself, in two cases: it has already found a coordinator, or its own
 * next request will announce it anyway. This avoids n * n responses when n members start
 * together. */
static bool can_skip_response(const struct ping *p)
{
  bool will_request_again = neap_now(&p->layer) + p->round.interval < p->round.deadline;
  return p->round.running && !p->layer.view && (will_request_again || p->round.found_coordinator);
}

static void on_request(struct ping *p, struct neap_msg *m, const struct neap_ping_hdr *hdr,
  const struct neap_ping_record *record)
{
  const char *cluster = p->layer.stack->cluster;
  p->requests_received++;
  if (hdr->cluster.at &&
      (hdr->cluster.len != strlen(cluster) || memcmp(hdr->cluster.at, cluster, hdr->cluster.len))) {
    p->dropped_wrong_cluster++;
    return;
  }
  bool first_hand = neap_addr_equal(&record->member, &m->from->addr);
  struct ping_peer *entry = cache_record(p, record, first_hand);
  if (!entry || !first_hand || p->leaving) return;
  if (p->round.running && !record->wanted.at) mark_found(p, entry, record);
  if (m->from->generation && !record->wanted.at && can_skip_response(p)) return;
  if (is_self_wanted(p, record->wanted)) send_response(p, m->from);
}

static void on_response(struct ping *p, struct neap_msg *m, const struct neap_ping_record *record)
{
  bool first_hand = neap_addr_equal(&record->member, &m->from->addr);
  struct ping_peer *entry = cache_record(p, record, first_hand);
  if (!entry) return;
  if (!p->round.running) {
    p->late_responses++;
    return;
  }
  const struct neap_ping_ext_hdr *ext = first_hand ? neap_ping_ext_hdr_get(m, &p->layer) : NULL;
  if (first_hand || entry->round != p->round.number) mark_found(p, entry, record);
  if (ext) entry->view_size = ext->members;
  if (record->bits & PING_COORDINATOR) on_coordinator_found(p);
}

static void read_message(struct ping *p, struct neap_msg *m, const struct neap_ping_hdr *hdr)
{
  struct neap_records it = neap_records_of((struct neap_slice){m->body, m->len});
  struct neap_ping_record record;
  bool is_request = hdr->type == NEAP_PING_REQUEST, first = true;
  p->responses_received += !is_request;
  while (neap_records_next(&it, &record)) {
    if (!is_request)
      on_response(p, m, &record);
    else if (first)
      on_request(p, m, hdr, &record);
    first = false;
  }
  p->malformed += it.r.fault != NEAP_FAULT_NONE;
}

/* ---- Operations ---- */

static int op_list_members(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct ping_peer *entry;
  char address[NEAP_ADDR_TEXT];
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, entry) {
    if (!entry->peer) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", entry->peer);
    if (entry->physical_addr.kind)
      neap_result_string(
        result, "physical_address", neap_addr_text(&entry->physical_addr, address));
    neap_result_bool(result, "joined", entry->flags & PING_JOINED);
    neap_result_bool(result, "coordinator", entry->flags & PING_COORDINATOR);
    neap_result_end(result);
  }
  return 0;
}

static const struct neap_op ping_ops[] = {
  {"list_members",
    "Lists the discovered members as of their last response: member, physical_address, joined and "
    "coordinator.",
    op_list_members},
  {0},
};

/* ---- Handlers ---- */

static int ping_open(struct neap_layer *layer, struct neap_error *err)
{
  struct ping *p = (struct ping *)layer;
  (void)err;
  p->physical_addr.kind = NEAP_ADDR_NONE;
  neap_timer_init(layer, &p->round.timer, on_round_timer);
  neap_timer_init(layer, &p->lookup_timer, on_lookup_timer);
  query_physical_addr(p); /* Our address is needed to answer other members' requests. */
  return 0;
}

static void ping_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct ping *p = (struct ping *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_ping_hdr *hdr = neap_ping_hdr_get(m, layer);
    if (!hdr) {
      neap_batch_push(&out, m);
      continue;
    }
    if (hdr->type == NEAP_PING_REQUEST || hdr->type == NEAP_PING_RESPONSE)
      read_message(p, m, hdr);
    else
      p->malformed++;
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static enum neap_verdict ping_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct ping *p = (struct ping *)layer;
  if (event->kind == NEAP_EVENT_GET_PHYSICAL_ADDR && event->answered) {
    if (!event->unhandled) p->physical_addr = event->get_physical_addr.addr;
    if (p->round.requested) start_round(p);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_RESOLVE_PEER) {
    on_resolve_peer(p, event->resolve_peer.peer, event->resolve_peer.refresh);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_PHYSICAL_ADDR_CHANGED) {
    static const uint8_t no_members[sizeof(uint16_t)];
    p->physical_addr = event->physical_addr_changed.addr;
    send_request(p, (struct neap_slice){no_members, sizeof no_members});
  }
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_ADD_PHYSICAL_ADDR)
    on_add_physical_addr(p, &event->add_physical_addr);
  if (event->kind == NEAP_EVENT_FIND_MEMBERS) {
    on_find_members(p, &event->find_members);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_CONNECT) p->leaving = false;
  if (event->kind == NEAP_EVENT_DISCONNECT) p->leaving = true;
  return NEAP_PASS;
}

static void ping_close(struct neap_layer *layer)
{
  struct ping *p = (struct ping *)layer;
  neap_timer_stop(&p->round.timer);
  neap_timer_stop(&p->lookup_timer);
}

static void ping_check(const struct neap_layer *layer)
{
  const struct ping *p = (const struct ping *)layer;
  const struct ping_peer *entry;
  NEAP_ASSERT(p->round.running == p->round.timer.armed);
  neap_each_peer (layer, entry) {
    if (!entry->peer) continue;
    NEAP_ASSERT(!entry->peer->self && entry->round <= p->round.number);
    NEAP_ASSERT(!entry->lookup_queued || p->lookup_timer.armed);
    NEAP_ASSERT(!(entry->flags & PING_COORDINATOR) || entry->flags & PING_JOINED);
  }
}

const struct neap_class neap_ping = {
  .name = "ping",
  .doc = "Discovers members, their names and their physical addresses by multicast.",
  .requires = "multicast unicast",
  .provides = "discovery",
  .size = sizeof(struct ping),
  .peer_size = sizeof(struct ping_peer),
  .headers = ping_headers,
  .attrs = ping_attrs,
  .ops = ping_ops,
  .readonly = "list_members",
  .open = ping_open,
  .up = ping_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = ping_event,
  .close = ping_close,
  .check = ping_check,
};
