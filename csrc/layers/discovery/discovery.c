/* Discovery rounds, lookups and the handlers of all discovery layers; see discovery.h. */

#include "layers/discovery/discovery.h"

#include "base/minmax.h"
#include "wire/compat.h"
#include "wire/payload.h"

#include <stdlib.h>

/* After a coordinator responds, discovery waits a little longer for other members, which probably
 * have a similar latency. The wait is LINGER_FACTOR times as long as the coordinator took. It is
 * raised to MIN_LINGER to allow for scheduling delays, and capped by the `linger` parameter. */
enum { LINGER_FACTOR = 2 };
#define MIN_LINGER NEAP_MS(1)

/* Upper bound on the delay of a request that follows the confirmation of a session. A guess. */
#define MAX_REPEAT_DELAY NEAP_MS(10)

/* A round lasts at most this many timeouts, since a member that is heard may be unable to hear. The
 * second limit applies once some have responded. It suffices for encryption over TCP. */
enum { MAX_ROUND_TIMEOUTS = 10, MAX_ANSWERED_ROUND_TIMEOUTS = 3 };

/* ---- Sending ---- */

/* Fills in the record of `peer`, which may be this member. The name in the record is valid until
 * the next call. Returns false if the physical address is unknown. */
bool discovery_describe(
  struct discovery *d, const struct neap_peer *peer, struct neap_ping_record *record)
{
  const struct discovery_peer *entry = neap_peer_state_find(&d->layer, peer);
  int rank = neap_rank(d->layer.view, peer);
  *record = (struct neap_ping_record){
    .member = peer->addr,
    .name = neap_compat_encode_name(peer, d->name_buffer),
  };
  if (rank != NEAP_NO_RANK) record->bits = rank == 0 ? PING_JOINED | PING_COORDINATOR : PING_JOINED;
  if (peer->self) record->physical_addr = d->physical_addr;
  if (entry) record->physical_addr = entry->physical_addr;
  return record->physical_addr.kind == NEAP_ADDR_IP;
}

/* Returns a new message, without a header, whose payload gives this member's name and addresses.
 * In a request, `wanted` lists the members that should respond; a null slice means all. Unless
 * `coordinator` is NULL, a second record without a physical address names it. */
static struct neap_msg *new_message(struct discovery *d, struct neap_peer *to,
  struct neap_slice wanted, const struct neap_peer *coordinator)
{
  uint8_t bytes[DISCOVERY_BUFFER_SIZE];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_ping_record record;
  discovery_describe(d, neap_self(&d->layer), &record);
  record.wanted = wanted;
  neap_write_u32(&w, coordinator ? 2 : 1); /* Number of records. */
  neap_write_record(&w, &record);
  if (coordinator) {
    discovery_describe(d, coordinator, &record);
    record.physical_addr = (struct neap_addr){.kind = NEAP_ADDR_NONE};
    neap_write_record(&w, &record);
  }
  struct neap_msg *m = neap_msg_new_internal(&d->layer, to, NEAP_OOB | NEAP_DONT_BUNDLE);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  return m;
}

/* Multicasts a discovery request. `wanted` lists the members that should respond; a null slice
 * means all. */
static void send_request(struct discovery *d, struct neap_slice wanted)
{
  const char *cluster = d->layer.stack->cluster;
  struct neap_msg *m = new_message(d, NULL, wanted, NULL);
  *neap_ping_hdr_put(m, &d->layer) = (struct neap_ping_hdr){
    .type = NEAP_PING_REQUEST,
    .cluster = {(const uint8_t *)cluster, (uint32_t)strlen(cluster)},
    .initial = !d->layer.view,
  };
  m->marks |= NEAP_TO_SEEDS;
  d->requests_sent++;
  if (d->source->send_request)
    d->source->send_request(d, m);
  else
    neap_pass_down_msg(&d->layer, m);
}

/* Multicasts this member's record, without asking Neap members for a response. */
void discovery_announce(struct discovery *d)
{
  static const uint8_t no_members[sizeof(uint16_t)];
  send_request(d, (struct neap_slice){no_members, sizeof no_members});
}

/* A joiner is told who the coordinator is, so that it can report one that it cannot reach. */
static void send_response(struct discovery *d, struct neap_peer *to, bool is_joiner)
{
  const struct neap_view *view = d->layer.view;
  bool names_coordinator = is_joiner && neap_peer_is_neap(to) && view && !view->members[0]->self;
  struct neap_msg *m =
    new_message(d, to, (struct neap_slice){0}, names_coordinator ? view->members[0] : NULL);
  *neap_ping_hdr_put(m, &d->layer) = (struct neap_ping_hdr){.type = NEAP_PING_RESPONSE};
  if (neap_peer_is_neap(to) && view)
    *neap_ping_ext_hdr_put(m, &d->layer) = (struct neap_ping_ext_hdr){.members = view->count};
  d->responses_sent++;
  neap_pass_down_msg(&d->layer, m);
}

static bool wants_all_members(const struct discovery *d)
{
  return d->round.running || neap_now(&d->layer) < d->names_wanted_until;
}

static void on_repeat_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery *d = (struct discovery *)layer;
  if (wants_all_members(d)) send_request(d, (struct neap_slice){0});
}

/* Makes the running round, if any, send an extra request, because it can now reach more members. */
static void repeat_request(struct discovery *d)
{
  if (wants_all_members(d)) neap_timer_reduce(&d->layer, &d->repeat_timer, 0);
}

/* Asks all members for their names, and so tells them this member's, if a layer requires names. */
static void request_names(struct discovery *d)
{
  if (!d->layer.stack->names.required) return;
  d->names_wanted_until = neap_now(&d->layer) + NEAP_NAME_LOOKUP_INTERVAL;
  repeat_request(d);
}

/* ---- Known peers ---- */

static struct discovery_peer *peer_state(struct discovery *d, struct neap_peer *peer)
{
  struct discovery_peer *entry = neap_peer_state(&d->layer, peer);
  entry->peer = peer;
  return entry;
}

static void notify_transport(struct discovery *d, const struct discovery_peer *entry)
{
  neap_event_down(&d->layer, &NEAP_EVENT(add_physical_addr, .peer = neap_peer_ref(entry->peer),
                               .addr = entry->physical_addr));
}

static void notify_source(struct discovery *d)
{
  if (d->source->changed) d->source->changed(d);
}

static void notify_resolved(struct discovery *d, struct discovery_peer *entry)
{
  struct neap_event event =
    NEAP_EVENT(peer_resolved, .peer = neap_peer_ref(entry->peer), .addr = entry->physical_addr);
  entry->lookup_sent = entry->lookup_queued = false;
  neap_event_up(&d->layer, &event);
}

static bool has_moved(const struct discovery_peer *entry, const struct neap_addr *addr)
{
  return entry->physical_addr.kind && !neap_addr_equal(&entry->physical_addr, addr);
}

/* Replaces a cached address with the newer one that an upper layer gives to the transport. */
static void on_add_physical_addr(
  struct discovery *d, const struct neap_add_physical_addr_event *event)
{
  struct discovery_peer *entry = neap_peer_state_find(&d->layer, event->peer);
  if (!entry || !has_moved(entry, &event->addr)) return;
  entry->physical_addr = event->addr;
  notify_resolved(d, entry);
  notify_source(d);
}

/* Caches a member's name and physical address from a discovery message. `first_hand` means that the
 * member sent the message itself; only then are known values replaced. Returns the member's cache
 * entry. Returns NULL if `record` describes the local member or no peer can be created. */
static struct discovery_peer *cache_record(
  struct discovery *d, const struct neap_ping_record *record, bool first_hand)
{
  struct neap_peer *peer = neap_peer_intern(d->layer.stack, &record->member);
  if (!peer || peer->self) return NULL;
  struct discovery_peer *entry = peer_state(d, peer);
  bool set_name = record->name.len && (first_hand || !peer->name[0]);
  bool set_addr =
    record->physical_addr.kind == NEAP_ADDR_IP && (first_hand || !entry->physical_addr.kind);
  bool moved = set_addr && has_moved(entry, &record->physical_addr);
  bool is_news = moved || (set_addr && !entry->physical_addr.kind) || (set_name && !peer->name[0]);
  if (set_name) neap_compat_set_name(peer, record->name);
  if (set_addr) {
    entry->physical_addr = record->physical_addr;
    notify_transport(d, entry);
  }
  if (is_news && neap_in_view(d->layer.view, peer)) notify_source(d);
  if (set_addr && !first_hand && discovery_needs_referrals(d)) repeat_request(d);
  /* unicast challenges each new address of a name, so it needs the event without a lookup. */
  bool is_awaited = entry->lookup_sent || (is_news && d->layer.stack->names.keeps_unresolved);
  if (moved || (is_awaited && (set_name || set_addr))) notify_resolved(d, entry);
  return entry;
}

/* ---- Discovery rounds ---- */

/* Adds a peer to the result of the current discovery round. */
static void mark_found(
  struct discovery *d, struct discovery_peer *entry, const struct neap_ping_record *record)
{
  d->round.lower_joiners += d->round.number == 1 && !entry->round && !record->bits &&
                            neap_addr_compare(&entry->peer->addr, &neap_self(&d->layer)->addr) < 0;
  entry->flags = (uint8_t)record->bits & PING_JOINED;
  if (record->bits & PING_COORDINATOR) entry->flags = PING_JOINED | PING_COORDINATOR;
  entry->round = d->round.number;
  /* Keep the peer allocated until discovery ends. An idle non-member could otherwise be freed. */
  neap_peer_hold(&d->layer, entry->peer);
}

/* Returns true if the running round has heard of the peer. */
bool discovery_is_found(const struct discovery *d, const struct discovery_peer *entry)
{
  return d->round.running && entry->peer && entry->round == d->round.number;
}

/* Returns true if this member is one of many joiners, and enough of them have lower addresses that
 * the others need not hear of it. Without IP multicast, those may not reach the same members. */
static bool is_in_crowd(const struct discovery *d)
{
  return d->round.lower_joiners >= NEAP_COHORT_SIZE && !d->layer.view &&
         !discovery_needs_referrals(d);
}

static uint32_t count_found(const struct discovery *d)
{
  const struct discovery_peer *entry;
  uint32_t count = 0;
  neap_each_peer (&d->layer, entry) count += discovery_is_found(d, entry);
  return count;
}

/* Restarts the timeout of a joiner's round from the last sign of a member that may yet respond: a
 * new connection plus its round trips, or a packet before the first response or during a
 * handshake. No response can arrive while the local address is tentative. */
static void extend_round(struct discovery *d)
{
  if (d->layer.view || d->round.found_coordinator) return;
  const struct neap_stack *stack = d->layer.stack;
  bool is_answered = count_found(d) > 0;
  uint64_t sign_at = stack->transport.answer_due_at;
  if (!is_answered || (stack->sealer && stack->sealer->has_handshake(stack->sealer)))
    sign_at = neap_max(sign_at, stack->transport.heard_at);
  if (stack->transport.is_tentative) sign_at = neap_now(&d->layer);
  uint64_t timeouts = is_answered ? MAX_ANSWERED_ROUND_TIMEOUTS : MAX_ROUND_TIMEOUTS;
  d->round.deadline =
    neap_min(sign_at + d->round.timeout, d->round.started_at + timeouts * d->round.timeout);
}

/* A joiner cannot tell an empty network from one that forwards no multicast, so this is no warning.
 * Simulated members and those on loopback need no such hint. */
static void log_multicast_hint(struct discovery *d)
{
  bool uses_multicast =
    !neap_addr_none(&d->group) || (!d->source->refresh && !d->layer.stack->transport.fan_out);
  if (!uses_multicast || neap_addr_is_loopback(&d->local_addr)) return;
  if (neap_world_of(&d->layer)->class->is_simulated) return;
  neap_layer_log(&d->layer,
    &(struct neap_record){NEAP_LEVEL_INFO, "no_response",
      "no member answers; if others are running, check that the network forwards IP multicast, "
      "or use the tcp stack"});
}

static void end_round(struct discovery *d)
{
  struct discovery_peer *entry;
  if (!d->layer.view && d->discoveries == 1 && !count_found(d)) log_multicast_hint(d);
  struct neap_member_list *list = neap_member_list_new(count_found(d));
  neap_each_peer (&d->layer, entry) {
    if (!discovery_is_found(d, entry)) continue;
    neap_member_list_add(list, (struct neap_member_info){.peer = entry->peer,
                                 .physical_addr = entry->physical_addr,
                                 .has_joined = entry->flags & PING_JOINED,
                                 .is_coordinator = entry->flags & PING_COORDINATOR,
                                 .view_size = entry->view_size});
    neap_peer_release(&d->layer, entry->peer);
  }
  d->round.running = false;
  neap_event_up(&d->layer,
    &NEAP_EVENT(members_found, .members = list, .coordinator = d->round.named_coordinator));
  d->round.named_coordinator = NULL;
}

static void start_round_timer(struct discovery *d, uint64_t delay)
{
  d->round.timer_due = neap_now(&d->layer) + delay;
  neap_timer_start(&d->layer, &d->round.timer, delay);
}

static void on_round_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery *d = (struct discovery *)layer;
  uint64_t now = neap_now(layer);
  /* A timer that is a whole interval late means that this process was paused. Responses may still
   * be unread, so restart the discovery timeout. */
  if (now - d->round.timer_due >= d->round.interval) {
    d->local_pauses++;
    d->round.deadline = now + d->round.timeout;
  }
  if (discovery_awaits_source(d) && !d->round.found_coordinator)
    d->round.deadline = now + d->round.timeout;
  if (now >= d->round.deadline) extend_round(d);
  if (now >= d->round.deadline) {
    end_round(d);
    return;
  }
  discovery_refresh(d);
  if (d->round.number > 1 || !is_in_crowd(d)) send_request(d, (struct neap_slice){0});
  start_round_timer(d, neap_min(d->round.deadline - now, d->round.interval));
}

static void start_round(struct discovery *d, uint64_t timeout)
{
  struct discovery_peer *entry;
  neap_each_peer (&d->layer, entry) /* Discard the results of an unfinished discovery. */
    if (discovery_is_found(d, entry)) neap_peer_release(&d->layer, entry->peer);
  d->discoveries++;
  d->round.number++;
  d->round.running = true;
  d->round.timeout = timeout;
  d->round.started_at = d->round.timer_due = neap_now(&d->layer);
  d->round.deadline = d->round.started_at + d->round.timeout;
  d->round.interval = d->round.timeout / d->num_runs + 1;
  d->round.found_coordinator = false;
  on_round_timer(&d->layer, &d->round.timer);
}

/* Gives the running round, if any, its full timeout from now on, and repeats its request. Called
 * when the first refresh has results. */
void discovery_on_first_seeds(struct discovery *d)
{
  request_names(d);
  if (!d->round.running || d->round.found_coordinator) return;
  d->round.started_at = neap_now(&d->layer);
  d->round.deadline = d->round.started_at + d->round.timeout;
  repeat_request(d);
}

static void read_local_addresses(struct discovery *d)
{
  struct neap_event query = NEAP_EVENT(get_physical_addr, .addr.kind = NEAP_ADDR_NONE);
  neap_ask_down(&d->layer, &query);
  d->physical_addr = query.get_physical_addr.addr;
  d->local_addr = query.get_physical_addr.local_addr;
  d->bind_port = (uint16_t)query.get_physical_addr.bind_port;
}

/* Shortens the discovery round after a coordinator has responded, so that it ends within `linger`.
 * The round keeps its full timeout if break_on_coord is false. */
static void on_coordinator_found(struct discovery *d)
{
  uint64_t now = neap_now(&d->layer), linger = LINGER_FACTOR * (now - d->round.started_at);
  if (linger < MIN_LINGER) linger = MIN_LINGER;
  if (linger > d->linger) linger = d->linger;
  d->round.found_coordinator = true;
  if (!d->break_on_coord || d->round.deadline <= now + linger) return;
  d->ended_early++;
  d->round.deadline = now + linger;
  start_round_timer(d, linger);
}

/* ---- Lookups ---- */

/* Multicasts one request for the names and physical addresses of all peers with lookup_queued set.
 * If they do not all fit in the request, restarts the timer to send another. */
static void on_lookup_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct discovery *d = (struct discovery *)layer;
  uint8_t bytes[DISCOVERY_BUFFER_SIZE / 2];
  struct neap_writer w = {bytes + sizeof(uint16_t), bytes + sizeof bytes, false};
  struct discovery_peer *entry;
  uint16_t count = 0;
  neap_each_peer (layer, entry) {
    if (!entry->lookup_queued) continue;
    if (count == DISCOVERY_MAX_LOOKUP_MEMBERS || w.end - w.at < 2 * NEAP_ADDR_TEXT) {
      neap_timer_start(layer, timer, 0);
      break;
    }
    neap_write_addr(&w, &entry->peer->addr);
    entry->lookup_queued = false;
    entry->lookup_sent = true;
    count++;
  }
  if (!count) return;
  struct neap_writer prefix = {bytes, bytes + sizeof count, false};
  neap_write_u16(&prefix, count);
  send_request(d, (struct neap_slice){bytes, neap_written(&w, bytes)});
}

/* Finds the name and physical address of `peer`. If both are cached, sends a peer_resolved event up
 * at once. Otherwise, or with `refresh`, schedules a request that asks the peer for them. */
static void on_resolve_peer(struct discovery *d, struct neap_peer *peer, bool refresh)
{
  if (peer->self) request_names(d);
  if (peer->self || peer->is_placeholder) return;
  struct discovery_peer *entry = peer_state(d, peer);
  if (entry->physical_addr.kind) notify_transport(d, entry);
  if (entry->physical_addr.kind && peer->name[0] && !refresh) {
    notify_resolved(d, entry);
    return;
  }
  entry->lookup_queued = true;
  if (!d->lookup_timer.armed) neap_timer_start(&d->layer, &d->lookup_timer, 0);
}

/* Repeats the requests that the encrypt layer of another member may have dropped. */
static void on_repeat_request(struct discovery *d)
{
  struct discovery_peer *entry;
  /* All members challenge a joiner at about the same time, and all answer each request. Waiting for
   * a part of the round trip lets one request serve many of them. */
  uint64_t delay = neap_min((neap_now(&d->layer) - d->round.started_at) / 4, MAX_REPEAT_DELAY);
  if (d->round.running ? !d->round.found_coordinator : wants_all_members(d))
    neap_timer_reduce(&d->layer, &d->repeat_timer, delay);
  neap_each_peer (&d->layer, entry) {
    if (!entry->lookup_sent || !neap_in_view(d->layer.view, entry->peer)) continue;
    entry->lookup_queued = true;
    neap_timer_reduce(&d->layer, &d->lookup_timer, 0);
  }
}

/* ---- Receiving ---- */

static bool is_self_wanted(const struct discovery *d, struct neap_slice wanted)
{
  if (!wanted.at) return true;
  struct neap_addrs it = neap_addrs_of(wanted);
  struct neap_addr addr;
  while (neap_addrs_next(&it, &addr))
    if (neap_addr_equal(&addr, &neap_self(&d->layer)->addr)) return true;
  return false;
}

/* Returns true if this member need not answer a discovery request. That applies only to a joiner
 * that is in a crowd, or is running discovery itself and either has already found a coordinator or
 * will announce itself with its next request. This avoids n * n responses when n members start
 * together. */
static bool can_skip_response(const struct discovery *d)
{
  if (is_in_crowd(d)) return true;
  bool will_request_again = neap_now(&d->layer) + d->round.interval < d->round.deadline;
  return d->round.running && !d->layer.view && (will_request_again || d->round.found_coordinator);
}

/* Returns true if a request names a cluster other than this member's. */
bool discovery_is_other_cluster(const struct discovery *d, const struct neap_ping_hdr *hdr)
{
  const char *cluster = d->layer.stack->cluster;
  return hdr->cluster.at && (hdr->cluster.len != strlen(cluster) ||
                              memcmp(hdr->cluster.at, cluster, hdr->cluster.len));
}

static void on_request(struct discovery *d, struct neap_msg *m, const struct neap_ping_hdr *hdr,
  const struct neap_ping_record *record)
{
  d->requests_received++;
  if (discovery_is_other_cluster(d, hdr)) {
    d->dropped_wrong_cluster++;
    return;
  }
  bool first_hand = neap_addr_equal(&record->member, &m->from->addr);
  struct discovery_peer *entry = cache_record(d, record, first_hand);
  if (!entry || !first_hand || d->leaving) return;
  if (d->round.running && !record->wanted.at) mark_found(d, entry, record);
  if (discovery_needs_referrals(d))
    discovery_refer(d, m->from, record->wanted);
  else if (neap_peer_is_neap(m->from) && !record->wanted.at && can_skip_response(d))
    return;
  if (is_self_wanted(d, record->wanted)) send_response(d, m->from, hdr->initial);
}

static void on_response(
  struct discovery *d, struct neap_msg *m, const struct neap_ping_record *record)
{
  bool first_hand = neap_addr_equal(&record->member, &m->from->addr);
  struct discovery_peer *entry = cache_record(d, record, first_hand);
  if (!entry) return;
  if (!d->round.running) {
    d->late_responses++;
    return;
  }
  if (!first_hand && record->bits & PING_COORDINATOR &&
      record->physical_addr.kind != NEAP_ADDR_IP) {
    neap_peer_unref(d->round.named_coordinator);
    d->round.named_coordinator = neap_peer_ref(entry->peer);
    return;
  }
  /* A member that has been referred to may be dead, so it counts only when it responds itself. */
  if (!first_hand && neap_peer_is_neap(m->from) && discovery_needs_referrals(d)) return;
  const struct neap_ping_ext_hdr *ext = first_hand ? neap_ping_ext_hdr_get(m, &d->layer) : NULL;
  if (first_hand || entry->round != d->round.number) mark_found(d, entry, record);
  if (ext) entry->view_size = ext->members;
  /* An incompatible coordinator is of no use, so the round waits for a better one. */
  if (record->bits & PING_COORDINATOR && !neap_peer_is_incompatible(entry->peer))
    on_coordinator_found(d);
}

/* Handles the request or response `m`, which is borrowed and has the header `hdr`. */
void discovery_read_message(
  struct discovery *d, struct neap_msg *m, const struct neap_ping_hdr *hdr)
{
  struct neap_records it = neap_records_of((struct neap_slice){m->body, m->len});
  struct neap_ping_record record;
  bool is_request = hdr->type == NEAP_PING_REQUEST, first = true;
  d->responses_received += !is_request;
  while (neap_records_next(&it, &record)) {
    if (!is_request)
      on_response(d, m, &record);
    else if (first)
      on_request(d, m, hdr, &record);
    first = false;
  }
  d->malformed += it.r.fault != NEAP_FAULT_NONE;
}

/* ---- Operations ---- */

static int op_list_members(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct discovery_peer *entry;
  char address[NEAP_ADDR_TEXT];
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

const struct neap_op discovery_ops[] = {
  {"list_members",
    "Lists the discovered members as of their last response: member, physical_address, joined and "
    "coordinator.",
    op_list_members},
  {"status",
    "Returns problems, a list of what went wrong when the seeds were last looked up, and "
    "awaiting_seeds, which is true until the first attempt has ended. For mping, group is the "
    "multicast address in use.",
    discovery_status},
  {0},
};

/* ---- Handlers ---- */

/* Passes up the messages whose senders have told their names. */
static void pass_named(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_batch ready = {0};
  neap_name_queue_take(&((struct discovery *)layer)->nameless, &ready);
  neap_pass_up(layer, &ready);
}

/* Initializes the layer. `source` must be static. */
void discovery_open(struct discovery *d, const struct discovery_source *source)
{
  struct neap_layer *layer = &d->layer;
  d->source = source;
  read_local_addresses(d);
  neap_timer_init(layer, &d->round.timer, on_round_timer);
  neap_timer_init_background(layer, &d->nameless.timer, pass_named);
  layer->bypass_disabled = layer->stack->names.required;
  neap_timer_init(layer, &d->lookup_timer, on_lookup_timer);
  neap_timer_init(layer, &d->repeat_timer, on_repeat_timer);
  neap_timer_init_background(layer, &d->refresh.timer, discovery_on_refresh_timer);
  if (source->refresh) neap_timer_start(layer, &d->refresh.timer, 0); /* Once it is open. */
}

void discovery_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct discovery *d = (struct discovery *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  /* The messages of a batch have one sender. */
  bool needs_name = layer->stack->names.required && batch->first && !batch->first->from->name[0];
  if (!neap_batch_has(batch, layer, 0) && !needs_name && !d->nameless.count) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_ping_hdr *hdr = neap_ping_hdr_get(m, layer);
    if (!hdr) {
      if (needs_name)
        neap_name_queue_add(&d->nameless, m);
      else
        neap_batch_push(&out, m);
      continue;
    }
    if (hdr->type == NEAP_PING_REQUEST || hdr->type == NEAP_PING_RESPONSE)
      discovery_read_message(d, m, hdr);
    else
      d->malformed++;
    neap_msg_free(m);
  }
  if (d->nameless.count) pass_named(layer, NULL);
  neap_pass_up(layer, &out);
}

enum neap_verdict discovery_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct discovery *d = (struct discovery *)layer;
  if (event->kind == NEAP_EVENT_RESOLVE_PEER) {
    on_resolve_peer(d, event->resolve_peer.peer, event->resolve_peer.refresh);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_PEER_RESOLVED && event->peer_resolved.peer->self) {
    read_local_addresses(d);
    notify_source(d);
    discovery_announce(d);
  }
  if (event->kind == NEAP_EVENT_REPEAT_REQUEST) on_repeat_request(d);
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_ADD_PHYSICAL_ADDR) {
    on_add_physical_addr(d, &event->add_physical_addr);
    discovery_introduce(d, event->add_physical_addr.peer, &event->add_physical_addr.addr);
  }
  if (event->kind == NEAP_EVENT_ADD_SEED) repeat_request(d);
  if (event->kind == NEAP_EVENT_VIEW) {
    discovery_distribute(d);
    notify_source(d);
  }
  if (event->kind == NEAP_EVENT_FIND_MEMBERS) {
    start_round(d, event->find_members.timeout);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_CONNECT) d->leaving = false;
  if (event->kind == NEAP_EVENT_DISCONNECT) {
    d->leaving = true;
    notify_source(d);
  }
  return NEAP_PASS;
}

void discovery_close(struct neap_layer *layer)
{
  struct discovery *d = (struct discovery *)layer;
  neap_peer_unref(d->round.named_coordinator);
  neap_name_queue_close(&d->nameless);
  free(d->refresh.seeds);
  if (d->source->close) d->source->close(d);
}

void discovery_check(const struct neap_layer *layer)
{
  const struct discovery *d = (const struct discovery *)layer;
  const struct discovery_peer *entry;
  NEAP_ASSERT(d->round.running == d->round.timer.armed);
  NEAP_ASSERT(!d->refresh.running || d->refresh.timer.armed);
  neap_each_peer (layer, entry) {
    if (!entry->peer) continue;
    NEAP_ASSERT(!entry->peer->self && entry->round <= d->round.number);
    NEAP_ASSERT(!entry->lookup_queued || d->lookup_timer.armed);
    NEAP_ASSERT(!(entry->flags & PING_COORDINATOR) || entry->flags & PING_JOINED);
  }
}
