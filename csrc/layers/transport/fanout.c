/* Hands encoded packets to the transport, and emulates multicast where the network has none.
 *
 * Without IP multicast, a multicast packet is encoded once and sent to each destination:
 *
 *   an ordinary multicast     the other members of the view, or before the first view, every
 *                             cached address and every seed
 *   a "search", which is a    every cached address, every seed and every former member
 *   multicast that is marked
 *   NEAP_TO_SEEDS
 *
 * A seed is a physical address at which a member may be listening. Discovery layers supply seeds
 * with add_seed events. The address of a member that has dropped out of the view is kept as well,
 * so that subgroups find each other after a partition even if neither has a configured seed. Former
 * members have a small table of their own, so that they never displace a configured seed. A member
 * that leaves says so, and is not kept.
 *
 * An address can pass to a process of another installation, which must not be drawn into the group.
 * Unless a configured seed has the same address, a search therefore goes to a cached, former or
 * recorded address as a unicast to the member that had it. Any other member drops that packet, also
 * if it runs JGroups. If the stack knows the scope of its names, as with raft, the packet to a
 * cached address is for that name in that scope, so that it still arrives after a restart.
 *
 * Invariant: a multicast goes to the view that was current when it entered the bundler. */

#include "layers/transport/transport.h"

#include "core/guarantee.h"

#include "base/array.h"
#include "debug/packet_buffer.h"

#include <stdlib.h>

/* How long the address of a former member stays a seed. A longer partition heals only through the
 * seeds of the discovery layer. The value is a guess. */
#define FORMER_MEMBER_LIFETIME NEAP_S(86400)

static bool is_own_address(const struct neap_transport *t, const struct neap_addr *addr)
{
  return neap_addr_equal(addr, &t->physical_addr) || neap_addr_equal(addr, &t->local_addr);
}

/* ---- Seeds ---- */

/* Returns the entry with the addresses of `key`. If there is none, returns an expired entry, a new
 * one or, if the table has `max` entries, the one that expires first. */
static struct neap_seed *seed_entry(
  struct neap_seed_table *table, uint32_t max, const struct neap_seed *key, uint64_t now)
{
  struct neap_seed *earliest = NULL;
  for (uint32_t i = 0; i < table->count; i++) {
    struct neap_seed *seed = &table->seeds[i];
    if (neap_addr_equal(&seed->addr, &key->addr) && neap_addr_equal(&seed->member, &key->member))
      return seed;
    if (!earliest || seed->expires_at < earliest->expires_at) earliest = seed;
  }
  bool has_expired = earliest && earliest->expires_at <= now;
  if (!has_expired && table->count < max) {
    NEAP_ARRAY_RESERVE(table->seeds, table->capacity, table->count + 1);
    earliest = &table->seeds[table->count++];
  }
  *earliest = *key;
  return earliest;
}

static void add_to_table(struct neap_transport *t, struct neap_seed_table *table, uint32_t max,
  struct neap_seed key, uint64_t lifetime)
{
  if (!t->fan_out || key.addr.kind != NEAP_ADDR_IP || !key.addr.port) return;
  if (key.addr.size != t->local_addr.size) return; /* The socket cannot reach another IP version. */
  uint64_t expires_at = UINT64_MAX, now = neap_now(&t->layer);
  struct neap_seed *seed = seed_entry(table, max, &key, now);
  if (lifetime && lifetime < UINT64_MAX - now) expires_at = now + lifetime;
  if (expires_at > seed->expires_at) seed->expires_at = expires_at;
}

/* Handles add_seed. Does nothing with IP multicast, or if the address has another IP version. */
void neap_transport_add_seed(struct neap_transport *t, const struct neap_add_seed_event *event)
{
  struct neap_seed key = {.addr = event->addr};
  if (event->member.kind == NEAP_ADDR_UUID) key.member = event->member;
  if (!key.addr.port) key.addr.port = (uint16_t)t->bind_port;
  add_to_table(t, &t->seeds, NEAP_SEEDS_MAX, key, event->lifetime);
}

static void send_leave_notice(struct neap_transport *t, const struct neap_peer *peer)
{
  const struct neap_tp_ext_hdr hdr = {.type = NEAP_TP_LEAVING};
  const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, peer);
  if (p && p->known && neap_peer_is_neap(p->peer) && !p->peer->self)
    neap_transport_send_control(t, p, &hdr, (struct neap_slice){0}, false);
}

/* Tells the other Neap members that they need neither wait for this one, nor look for it once it is
 * out of their view. If the notice is lost, gms tells them, or they search in vain. */
void neap_transport_announce_leave(struct neap_transport *t)
{
  const struct neap_view *view = t->layer.view;
  for (uint32_t i = 0; view && i < view->count; i++) send_leave_notice(t, view->members[i]);
  if (neap_stack_provides(t->layer.stack, "view")) return;
  const struct neap_peer *peer;
  for (uint32_t slot = 0; (peer = neap_peers_next_heard(t->layer.stack, &slot)); slot++)
    send_leave_notice(t, peer);
}

/* Handles that notice, which may arrive after the view. */
void neap_transport_on_leaving(struct neap_transport *t, struct neap_addr_entry *p)
{
  p->is_leaving = p->peer->is_leaving = true;
  for (uint32_t i = 0; i < t->former_members.count; i++) {
    struct neap_seed *seed = &t->former_members.seeds[i];
    if (neap_addr_equal(&seed->member, &p->peer->addr)) seed->expires_at = 0;
  }
}

static bool is_usable(const struct neap_transport *t, const struct neap_seed *seed)
{
  return seed->expires_at > neap_now(&t->layer) && !is_own_address(t, &seed->addr);
}

/* ---- Destinations of a search ---- */

static void add_to_search(struct neap_transport *t, struct neap_seed seed)
{
  if (!is_usable(t, &seed)) return;
  NEAP_ARRAY_RESERVE(t->search.seeds, t->search.capacity, t->search.count + 1);
  t->search.seeds[t->search.count++] = seed;
}

/* Fills t->search with the usable seeds and former members. */
static void collect_seeds(struct neap_transport *t)
{
  t->search.count = 0;
  for (uint32_t i = 0; i < t->seeds.count; i++) add_to_search(t, t->seeds.seeds[i]);
  for (uint32_t i = 0; i < t->former_members.count; i++)
    add_to_search(t, t->former_members.seeds[i]);
}

/* Implements the `list_seeds` operation. Ignores `argument` and always returns 0. */
int neap_transport_list_seeds(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  char text[NEAP_ADDR_TEXT];
  collect_seeds(t);
  neap_result_list(result, NULL);
  for (uint32_t i = 0; i < t->search.count; i++) {
    const struct neap_seed *seed = &t->search.seeds[i], *first = t->search.seeds;
    while (!neap_addr_equal(&first->addr, &seed->addr)) first++;
    if (first == seed) neap_result_string(result, NULL, neap_addr_text(&seed->addr, text));
  }
  return 0;
}

/* Orders seeds by address. A seed for any member comes before the others with its address. */
static int compare_seeds(const void *left, const void *right)
{
  const struct neap_seed *a = left, *b = right;
  int order = neap_addr_compare(&a->addr, &b->addr);
  return order ? order : neap_addr_compare(&a->member, &b->member);
}

/* Fills t->search with the destinations of a search, so that no member gets it twice. */
static void collect_search(struct neap_transport *t)
{
  const struct neap_addr_entry *p;
  collect_seeds(t);
  neap_each_peer (&t->layer, p) {
    if (!p->known || (p->is_leaving && !neap_in_view(t->fan_out_view, p->peer))) continue;
    bool is_named = t->layer.stack->names.scope && p->peer->name[0];
    struct neap_addr member =
      is_named ? neap_name_address(t->layer.stack, p->peer->name) : p->peer->addr;
    add_to_search(t, (struct neap_seed){p->physical_addr, member, UINT64_MAX});
  }
  if (!t->search.count) return;
  struct neap_seed *seeds = t->search.seeds, *last = seeds;
  qsort(seeds, t->search.count, sizeof *seeds, compare_seeds);
  for (const struct neap_seed *seed = seeds + 1; seed < seeds + t->search.count; seed++) {
    bool is_covered = neap_addr_none(&last->member) ? neap_addr_equal(&last->addr, &seed->addr)
                                                    : !compare_seeds(last, seed);
    if (!is_covered) *++last = *seed;
  }
  t->search.count = (uint32_t)(last - seeds) + 1;
}

/* ---- Destinations of a multicast ---- */

static void add_destination(struct neap_transport *t, uint32_t *count, const struct neap_addr *addr)
{
  if (is_own_address(t, addr)) return;
  NEAP_ARRAY_RESERVE(t->destinations, t->destination_capacity, *count + 1);
  t->destinations[(*count)++] = *addr;
}

static bool has_destination(
  const struct neap_transport *t, uint32_t count, const struct neap_addr *addr)
{
  for (uint32_t i = 0; i < count; i++)
    if (neap_addr_equal(&t->destinations[i], addr)) return true;
  return false;
}

/* Fills t->destinations with the members of the view and returns their number. A member whose
 * address is unknown is skipped and looked up.
 *
 * A new member can have the address of a crashed one that is still in the view. Duplicates of
 * reliable messages are discarded later, so the quadratic search runs only for the application's
 * unreliable ones. Layers must tolerate duplicates of theirs, as on UDP. */
static uint32_t collect_members(struct neap_transport *t, unsigned marks)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < t->fan_out_view->count; i++) {
    struct neap_peer *member = t->fan_out_view->members[i];
    const struct neap_addr_entry *p = member->self ? NULL : neap_transport_resolve(t, member);
    if (!p) continue;
    if (marks & NEAP_UNRELIABLE_PACKET && has_destination(t, count, &p->physical_addr)) continue;
    add_destination(t, &count, &p->physical_addr);
  }
  return count;
}

/* Fills t->destinations with the addresses in t->search, each once, and returns their number.
 * Includes those that count only for one member if `is_all` is set. */
static uint32_t collect_addresses(struct neap_transport *t, bool is_all)
{
  uint32_t count = 0;
  for (const struct neap_seed *s = t->search.seeds; s < t->search.seeds + t->search.count; s++) {
    bool is_repeated = count && neap_addr_equal(&t->destinations[count - 1], &s->addr);
    if (!is_repeated && (is_all || neap_addr_none(&s->member)))
      add_destination(t, &count, &s->addr);
  }
  return count;
}

/* ---- Sending ---- */

/* The destinations of a packet. */
struct recipients {
  const struct neap_addr *addrs; /* Borrowed; NULL for one IP multicast. */
  uint32_t count;
  bool is_multicast;
  unsigned marks;
};

static bool is_member_address(struct neap_transport *t, const struct neap_addr *addr)
{
  for (uint32_t i = 0; t->fan_out_view && i < t->fan_out_view->count; i++) {
    const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, t->fan_out_view->members[i]);
    if (p && p->known && neap_addr_equal(&p->physical_addr, addr)) return true;
  }
  return false;
}

static void send_bytes(struct neap_transport *t, const struct recipients *to,
  const struct neap_buffer *bytes, bool skips_members)
{
  enum neap_lane lane = to->is_multicast ? NEAP_LANE_MULTICAST : NEAP_LANE_UNICAST;
  if (to->marks & NEAP_UNRELIABLE_PACKET) lane = NEAP_LANE_UNRELIABLE;
  if (to->marks & NEAP_EXPEDITED) lane = NEAP_LANE_EXPEDITED;
  for (uint32_t i = 0; i < to->count; i++) {
    const struct neap_addr *addr = to->addrs ? &to->addrs[i] : NULL;
    if (skips_members && is_member_address(t, addr)) continue;
    t->send_packet(t, addr, bytes->slab, bytes->at, bytes->len, to->marks & NEAP_BACKGROUND, lane);
  }
}

/* Sends the borrowed `packet`, which is sealed first if the stack has a sealer. */
static void send_to(
  struct neap_transport *t, const struct recipients *to, struct neap_buffer packet)
{
  static const struct neap_addr group = {.kind = NEAP_ADDR_NONE};
  struct neap_stack *stack = t->layer.stack;
  struct neap_sealer *sealer = stack->sealer;
  struct neap_slice plain = {packet.at, packet.len};
  if (NEAP_BUFFERED(stack) && plain.len)
    neap_packet_buffer_add(
      stack, NEAP_BUFFER_SENT, to->addrs ? to->addrs : &group, to->count, plain);
  if (!sealer) {
    send_bytes(t, to, &packet, false);
    return;
  }
  struct neap_buffer sealed =
    sealer->seal(sealer, to->is_multicast ? NEAP_SEAL_MULTICAST : NEAP_SEAL_UNICAST, plain);
  struct neap_seal_copies copies = sealer->copies(sealer);
  uint32_t count = t->fan_out && to->marks & NEAP_TO_SEEDS ? copies.for_search : copies.for_all;
  send_bytes(t, to, &sealed, false);
  for (uint32_t i = 0; i < count; i++) {
    struct neap_buffer copy = sealer->seal_copy(sealer, sealed, plain, i);
    send_bytes(t, to, &copy, i >= copies.for_all);
    neap_buffer_free(stack->world, &copy);
  }
  neap_buffer_free(stack->world, &sealed);
}

static void send_search(struct neap_transport *t, struct neap_buffer packet, unsigned marks)
{
  collect_search(t);
  uint32_t count = collect_addresses(t, false);
  send_to(t, &(struct recipients){t->destinations, count, true, marks}, packet);
  for (const struct neap_seed *s = t->search.seeds; s < t->search.seeds + t->search.count; s++) {
    if (neap_addr_none(&s->member)) continue;
    struct neap_buffer unicast =
      neap_transport_address_packet(t, (struct neap_slice){packet.at, packet.len}, &s->member);
    send_to(t, &(struct recipients){&s->addr, 1, false, marks}, unicast);
    neap_buffer_free(neap_world_of(&t->layer), &unicast);
  }
}

/* Sends the packet of `len` bytes at `at`, inside the borrowed buffer `slab`, or multicasts it if
 * `to` is NULL. `marks` may have NEAP_BACKGROUND, NEAP_TO_SEEDS, NEAP_EXPEDITED and
 * NEAP_UNRELIABLE_PACKET. A search must be a single message. */
void neap_transport_send(struct neap_transport *t, const struct neap_addr *to,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, unsigned marks)
{
  /* Without IP multicast, the handshakes begin with a search, which discovery then repeats. */
  if (t->contact.is_waiting && len && !(t->fan_out && marks & NEAP_TO_SEEDS)) {
    neap_transport_hold_outgoing(t, to, (struct neap_slice){at, len}, marks);
    return;
  }
  struct neap_buffer packet = {slab, at, len};
  struct recipients recipients = {to, 1, !to, marks};
  if (!to && t->fan_out) {
    if (marks & NEAP_TO_SEEDS) {
      send_search(t, packet, marks);
      return;
    }
    if (!t->fan_out_view) collect_search(t);
    recipients.count = t->fan_out_view ? collect_members(t, marks) : collect_addresses(t, true);
    recipients.addrs = t->destinations;
  }
  send_to(t, &recipients, packet);
}

/* ---- Lifecycle ---- */

/* Sends the partly filled packets to the previous view, and later multicasts to `view`. */
void neap_transport_fan_out_view(struct neap_transport *t, struct neap_view *view)
{
  if (!t->fan_out) return;
  neap_transport_send_bundles(t);
  for (uint32_t i = 0; i < view->left_count; i++) {
    const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, view->left[i]);
    if (p && p->known && !p->is_leaving)
      add_to_table(t, &t->former_members, NEAP_FORMER_MEMBERS_MAX,
        (struct neap_seed){p->physical_addr, p->peer->addr}, FORMER_MEMBER_LIFETIME);
  }
  neap_transport_seed_hosts_view(t, view);
  neap_view_ref(view);
  neap_view_unref(t->fan_out_view);
  t->fan_out_view = view;
}

/* Frees the seeds and releases the view. */
void neap_transport_fan_out_close(struct neap_transport *t)
{
  neap_view_unref(t->fan_out_view);
  free(t->seeds.seeds);
  free(t->former_members.seeds);
  free(t->search.seeds);
  free(t->destinations);
  t->fan_out_view = NULL;
  t->seeds = t->former_members = t->search = (struct neap_seed_table){0};
  t->destinations = NULL;
  t->destination_capacity = 0;
}
