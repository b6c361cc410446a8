/* The cache of members' physical addresses (the logical address cache in JGroups).
 *
 * Addresses come only from the discovery layer's add_physical_addr events. The source address of a
 * packet is not used, because the packet may retransmit another member's message. A unicast to an
 * unknown address is dropped and starts a lookup; a reliable layer retransmits it later. A
 * multicast from an unexpected source starts a lookup too, because its sender may have moved.
 *
 * An address is needed before its member joins and after it leaves, so each entry keeps its struct
 * neap_peer alive. Once a minute, the expired entries of non-members are evicted. Beyond
 * NEAP_NONMEMBERS_MAX, the least recently used are evicted immediately, to leave space in the peer
 * table for joiners.
 *
 * Invariant: cached_addresses is the number of entries with `known` set. */

#include "layers/transport/transport.h"

/* Minimum interval between lookups of one address. The value is JGroups' who_has_cache_timeout. */
#define LOOKUP_INTERVAL NEAP_S(2)
/* No NAK, ping or leave request reaches a member of the view while its address is unknown. The
 * interval between those lookups therefore starts lower, and grows by this much each time. On a
 * long path, that costs a few needless lookups. */
#define LOOKUP_STEP NEAP_MS(50)
/* Time after which the unused address of a non-member expires. An address that is needed later is
 * looked up again. The value is JGroups' logical_addr_cache_expiration. */
#define EXPIRATION NEAP_S(360)
/* Interval between scans of the address cache for expired entries. */
#define REAP_INTERVAL NEAP_S(60)

/* Raises port_refused for the members whose address the non-member `newcomer` has taken. */
static void report_reuse(
  struct neap_transport *t, const struct neap_peer *newcomer, const struct neap_addr *addr)
{
  const struct neap_view *view = t->layer.view;
  if (!view || neap_in_view(view, newcomer)) return;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, view->members[i]);
    if (!p || !p->known || !neap_addr_equal(&p->physical_addr, addr)) continue;
    /* The newcomer would otherwise wait behind the backlog of its predecessor. */
    if (t->drop_queued) t->drop_queued(t, addr);
    neap_event_up(
      &t->layer, &NEAP_EVENT(port_refused, .peer = neap_peer_ref(p->peer), .reused = true));
  }
}

static void add_address(
  struct neap_transport *t, struct neap_peer *peer, const struct neap_addr *addr)
{
  struct neap_addr_entry *p = neap_peer_state(&t->layer, peer);
  if (!neap_addr_equal(&p->physical_addr, addr)) report_reuse(t, peer, addr);
  if (!p->known) t->metrics.cached_addresses++;
  p->peer = peer;
  p->physical_addr = peer->physical_addr = *addr;
  p->known = true;
  p->last_used = neap_now(&t->layer);
  neap_peer_hold(&t->layer, peer);
  if (p->bundle) t->bundler.bundles[p->bundle].physical_addr = *addr;
}

static void evict(struct neap_transport *t, struct neap_addr_entry *p)
{
  NEAP_ASSERT(p->known);
  p->known = false;
  p->path = (struct neap_transport_path){0};
  t->metrics.cached_addresses--;
  neap_peer_release(&t->layer, p->peer);
}

static bool is_lookup_due(
  const struct neap_transport *t, const struct neap_addr_entry *p, uint64_t interval)
{
  return !p->last_lookup || neap_now(&t->layer) - p->last_lookup >= interval;
}

static void look_up(struct neap_transport *t, struct neap_addr_entry *p, struct neap_peer *peer)
{
  p->last_lookup = neap_now(&t->layer);
  t->metrics.address_lookups++;
  neap_event_up(
    &t->layer, &NEAP_EVENT(resolve_peer, .peer = neap_peer_ref(peer), .refresh = p->known));
}

/* Returns the cache entry of `to` (borrowed). If the address is unknown, returns NULL and asks the
 * discovery layer for it, unless it has recently done so. */
struct neap_addr_entry *neap_transport_resolve(struct neap_transport *t, struct neap_peer *to)
{
  struct neap_addr_entry *p = neap_peer_state(&t->layer, to);
  uint64_t now = neap_now(&t->layer);
  if (p->known) {
    p->last_used = now;
    return p;
  }
  uint64_t interval =
    neap_in_view(t->layer.view, to) ? LOOKUP_STEP * (p->lookups + 1u) : LOOKUP_INTERVAL;
  if (!is_lookup_due(t, p, interval)) return NULL;
  if (interval < LOOKUP_INTERVAL) p->lookups++;
  look_up(t, p, to);
  return NULL;
}

/* Asks the discovery layer to confirm a cached address, unless it has recently done so. */
void neap_transport_refresh(struct neap_transport *t, struct neap_addr_entry *p)
{
  if (is_lookup_due(t, p, LOOKUP_INTERVAL)) look_up(t, p, p->peer);
}

static bool is_non_member(const struct neap_transport *t, const struct neap_addr_entry *p)
{
  return p->known && !neap_in_view(t->layer.view, p->peer);
}

static void evict_oldest(struct neap_transport *t)
{
  struct neap_addr_entry *p, *oldest = NULL;
  neap_each_peer (&t->layer, p)
    if (is_non_member(t, p) && (!oldest || p->last_used < oldest->last_used)) oldest = p;
  evict(t, oldest);
}

static void reap(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_addr_entry *p;
  neap_each_peer (layer, p)
    if (is_non_member(t, p) && neap_now(layer) - p->last_used >= EXPIRATION) evict(t, p);
  neap_transport_discard_segments(t);
  neap_timer_start(layer, timer, REAP_INTERVAL);
}

/* Sends the messages to names that have been found; see core/names.h. */
static void send_resolved(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_batch ready = {0};
  neap_name_queue_take(&t->unresolved, &ready);
  t->metrics.dropped_no_address += t->unresolved.dropped;
  t->unresolved.dropped = 0;
  if (ready.first) layer->class->down(layer, &ready);
}

/* Event handler for transports. For add_physical_addr and add_seed, stores the address and
 * returns NEAP_STOP. For get_physical_addr, stores the requested address in the event and returns
 * NEAP_ANSWER. Returns NEAP_PASS for all other events. */
enum neap_verdict neap_transport_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_VIEW) {
    neap_transport_path_view(t, event->view.view);
    neap_transport_fan_out_view(t, event->view.view);
  }
  if (event->kind == NEAP_EVENT_DISCONNECT) neap_transport_announce_leave(t);
  if (event->kind == NEAP_EVENT_ADD_SEED) {
    neap_transport_add_seed(t, &event->add_seed);
    if (t->contact.is_waiting && t->fan_out) neap_timer_start(layer, &t->contact.hello_timer, 0);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_ADD_PHYSICAL_ADDR) {
    if (!event->add_physical_addr.peer->self)
      add_address(t, event->add_physical_addr.peer, &event->add_physical_addr.addr);
    while (
      t->metrics.cached_addresses > NEAP_NONMEMBERS_MAX + (layer->view ? layer->view->count : 0))
      evict_oldest(t);
    if (t->unresolved.count) send_resolved(layer, NULL);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_GET_PHYSICAL_ADDR && event->query) {
    struct neap_get_physical_addr_event *query = &event->get_physical_addr;
    struct neap_addr_entry *p = query->peer ? neap_peer_state_find(layer, query->peer) : NULL;
    if (!query->peer || query->peer->self) query->addr = t->physical_addr;
    if (p && p->known) {
      query->addr = p->physical_addr;
      p->last_used = neap_now(layer);
    }
    query->local_addr = t->local_addr;
    query->bind_port = (uint32_t)t->bind_port;
    query->version = t->version;
    return NEAP_ANSWER;
  }
  return NEAP_PASS;
}

static bool is_member(const struct neap_transport *t, const struct neap_addr_entry *p)
{
  return p->known && neap_in_view(t->layer.view, p->peer);
}

static bool is_local_member(const struct neap_transport *t, const struct neap_addr_entry *p)
{
  return is_member(t, p) && neap_addr_same_host(&p->physical_addr, &t->physical_addr);
}

/* Tells the other members on this host that the port of `refuser` is closed. ICMP errors are
 * rate-limited per host, so this member may have got all of them. Members elsewhere are not told,
 * because the error can come from a firewall that rejects only this host. */
static void relay_refusal(struct neap_transport *t, struct neap_addr_entry *refuser)
{
  struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_REFUSAL, .refused = refuser->physical_addr};
  struct neap_addr_entry *p;
  /* Errors within one host have no rate limit. */
  if (is_local_member(t, refuser) || neap_now(&t->layer) < refuser->next_relay) return;
  refuser->next_relay = neap_now(&t->layer) + NEAP_ICMP_INTERVAL / 2;
  neap_each_peer (&t->layer, p)
    if (is_local_member(t, p) && neap_peer_is_neap(p->peer))
      neap_transport_send_control(t, p, &hdr, (struct neap_slice){0}, true);
}

static void report_refusal(struct neap_transport *t, const struct neap_addr *to, bool relayed)
{
  struct neap_addr_entry *p;
  neap_each_peer (&t->layer, p) {
    bool is_watched = is_member(t, p) || (p->known && t->layer.stack->names.required);
    if (!is_watched || !neap_addr_equal(&p->physical_addr, to)) continue;
    neap_event_up(
      &t->layer, &NEAP_EVENT(port_refused, .peer = neap_peer_ref(p->peer), .relayed = relayed));
    if (relayed || t->layer.stack->transport.over_tcp) continue; /* Resets have no rate limit. */
    p->relay_pending = true;
    neap_timer_reduce(&t->layer, &t->relay_timer, 0);
  }
}

/* Refusals can be reported in the middle of a send, so they are relayed from a timer. */
static void on_relay_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_addr_entry *p;
  neap_each_peer (layer, p) {
    if (!p->relay_pending) continue;
    p->relay_pending = false;
    relay_refusal((struct neap_transport *)layer, p);
  }
}

void neap_transport_on_refused(struct neap_layer *layer, const struct neap_addr *to)
{
  report_refusal((struct neap_transport *)layer, to, false);
}

void neap_transport_on_relayed_refusal(
  struct neap_transport *t, const struct neap_addr_entry *from, const struct neap_addr *to)
{
  if (is_local_member(t, from)) report_refusal(t, to, true);
}

/* Starts the periodic eviction of unused addresses. */
void neap_transport_cache_open(struct neap_transport *t)
{
  neap_timer_init_background(&t->layer, &t->relay_timer, on_relay_timer);
  neap_timer_init_background(&t->layer, &t->unresolved.timer, send_resolved);
  neap_timer_init_background(&t->layer, &t->reaper, reap);
  neap_timer_start(&t->layer, &t->reaper, REAP_INTERVAL);
}

/* Called when the stack discards its state for `peer`. Sends the partly filled packet for that
 * peer, if any, and removes the peer from the count of cached addresses. */
void neap_transport_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_addr_entry *p = state;
  neap_transport_send_bundle(t, p);
  if (p->known) t->metrics.cached_addresses--;
}

/* Implements the `list_addresses` operation: adds each peer with a known physical address, and that
 * address, to `result`. Ignores `argument` and always returns 0. */
int neap_transport_list_addresses(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  char address[NEAP_ADDR_TEXT];
  struct neap_addr_entry *p;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    if (!p->known) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    neap_result_string(result, "physical_address", neap_addr_text(&p->physical_addr, address));
    neap_result_bool(result, "non_member", is_non_member(t, p));
    if (p->path.limit && p->path.limit < t->local_limit)
      neap_result_uint(result, "max_packet", p->path.limit);
    if (p->path.multicast_blocked) neap_result_bool(result, "multicast_blocked", true);
    neap_result_end(result);
  }
  return 0;
}
