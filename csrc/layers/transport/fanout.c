/* Hands encoded packets to the transport, and emulates multicast where the network has none.
 *
 * Without IP multicast, a multicast packet is encoded once and sent to each destination:
 *
 *   an ordinary multicast           the other members of the view
 *   marked NEAP_TO_SEEDS, or sent   also every cached address and every seed
 *   before the first view
 *
 * A seed is a physical address at which a member may be listening. Discovery layers supply seeds
 * with add_seed events. The address of a member that has left the view becomes one as well, so that
 * subgroups find each other after a partition even if neither has a configured seed. Former
 * members have a small table of their own, so that they never displace a configured seed.
 *
 * Invariant: a multicast goes to the view that was current when it entered the bundler. */

#include "layers/transport/transport.h"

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

/* Returns the entry for `addr`. If there is none, returns an expired entry, a new one or, if the
 * table has `max` entries, the one that expires first. */
static struct neap_seed *seed_entry(
  struct neap_seed_table *table, uint32_t max, const struct neap_addr *addr, uint64_t now)
{
  struct neap_seed *earliest = NULL;
  for (uint32_t i = 0; i < table->count; i++) {
    struct neap_seed *seed = &table->seeds[i];
    if (neap_addr_equal(&seed->addr, addr)) return seed;
    if (!earliest || seed->expires_at < earliest->expires_at) earliest = seed;
  }
  bool has_expired = earliest && earliest->expires_at <= now;
  if (!has_expired && table->count < max) {
    NEAP_ARRAY_RESERVE(table->seeds, table->capacity, table->count + 1);
    earliest = &table->seeds[table->count++];
  }
  *earliest = (struct neap_seed){.addr = *addr};
  return earliest;
}

static void add_to_table(struct neap_transport *t, struct neap_seed_table *table, uint32_t max,
  const struct neap_addr *addr, uint64_t lifetime)
{
  if (!t->fan_out || addr->kind != NEAP_ADDR_IP || !addr->port) return;
  if (addr->size != t->local_addr.size) return; /* The socket cannot reach another IP version. */
  uint64_t expires_at = UINT64_MAX, now = neap_now(&t->layer);
  struct neap_seed *seed = seed_entry(table, max, addr, now);
  if (lifetime && lifetime < UINT64_MAX - now) expires_at = now + lifetime;
  if (expires_at > seed->expires_at) seed->expires_at = expires_at;
}

/* Makes `addr` a seed for at least `lifetime` ns, or for ever if that is 0. Port 0 stands for
 * bind_port. Does nothing with IP multicast, or if the address has another IP version. */
void neap_transport_add_seed(struct neap_transport *t, struct neap_addr addr, uint64_t lifetime)
{
  if (!addr.port) addr.port = (uint16_t)t->bind_port;
  add_to_table(t, &t->seeds, NEAP_SEEDS_MAX, &addr, lifetime);
}

static bool is_usable(const struct neap_transport *t, const struct neap_seed *seed)
{
  return seed->expires_at > neap_now(&t->layer) && !is_own_address(t, &seed->addr);
}

static bool is_configured_seed(const struct neap_transport *t, const struct neap_addr *addr)
{
  for (uint32_t i = 0; i < t->seeds.count; i++)
    if (neap_addr_equal(&t->seeds.seeds[i].addr, addr)) return is_usable(t, &t->seeds.seeds[i]);
  return false;
}

/* Implements the `list_seeds` operation. Ignores `argument` and always returns 0. */
int neap_transport_list_seeds(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct neap_transport *t = (const struct neap_transport *)layer;
  char text[NEAP_ADDR_TEXT];
  neap_result_list(result, NULL);
  for (uint32_t i = 0; i < t->seeds.count; i++) {
    const struct neap_seed *seed = &t->seeds.seeds[i];
    if (is_usable(t, seed)) neap_result_string(result, NULL, neap_addr_text(&seed->addr, text));
  }
  for (uint32_t i = 0; i < t->former_members.count; i++) {
    const struct neap_seed *seed = &t->former_members.seeds[i];
    if (is_usable(t, seed) && !is_configured_seed(t, &seed->addr))
      neap_result_string(result, NULL, neap_addr_text(&seed->addr, text));
  }
  return 0;
}

/* ---- Destinations of a multicast ---- */

static void add_destination(struct neap_transport *t, uint32_t *count, const struct neap_addr *addr)
{
  if (is_own_address(t, addr)) return;
  NEAP_ARRAY_RESERVE(t->destinations, t->destination_capacity, *count + 1);
  t->destinations[(*count)++] = *addr;
}

/* Fills t->destinations with the members of the view and returns their number. A member whose
 * address is unknown is skipped and looked up. */
static uint32_t collect_members(struct neap_transport *t)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < t->fan_out_view->count; i++) {
    struct neap_peer *member = t->fan_out_view->members[i];
    const struct neap_addr_entry *p = member->self ? NULL : neap_transport_resolve(t, member);
    if (p) add_destination(t, &count, &p->physical_addr);
  }
  return count;
}

static void collect_seeds(
  struct neap_transport *t, uint32_t *count, const struct neap_seed_table *table)
{
  for (uint32_t i = 0; i < table->count; i++)
    if (is_usable(t, &table->seeds[i])) add_destination(t, count, &table->seeds[i].addr);
}

static int compare_addrs(const void *a, const void *b)
{
  return neap_addr_compare(a, b);
}

/* Fills t->destinations with all cached addresses and seeds, each once. Returns their number. */
static uint32_t collect_all(struct neap_transport *t)
{
  const struct neap_addr_entry *p;
  uint32_t count = 0, unique = 1;
  neap_each_peer (&t->layer, p)
    if (p->known) add_destination(t, &count, &p->physical_addr);
  collect_seeds(t, &count, &t->seeds);
  collect_seeds(t, &count, &t->former_members);
  if (!count) return 0;
  qsort(t->destinations, count, sizeof *t->destinations, compare_addrs);
  for (uint32_t i = 1; i < count; i++)
    if (!neap_addr_equal(&t->destinations[i], &t->destinations[unique - 1]))
      t->destinations[unique++] = t->destinations[i];
  return unique;
}

/* Sends the `len` bytes at `at`, which are `plain` or a sealed copy of it. */
static void send_to_all(struct neap_transport *t, const struct neap_addr *to,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, unsigned marks, struct neap_slice plain)
{
  static const struct neap_addr group = {.kind = NEAP_ADDR_NONE};
  struct neap_stack *stack = t->layer.stack;
  bool background = marks & NEAP_BACKGROUND;
  enum neap_lane lane = to ? NEAP_LANE_UNICAST : NEAP_LANE_MULTICAST;
  if (marks & NEAP_EXPEDITED) lane = NEAP_LANE_EXPEDITED;
  if (to || !t->fan_out) {
    if (NEAP_BUFFERED(stack))
      neap_packet_buffer_add(stack, NEAP_BUFFER_SENT, to ? to : &group, 1, plain);
    t->send_packet(t, to, slab, at, len, background, lane);
    return;
  }
  uint32_t count = marks & NEAP_TO_SEEDS || !t->fan_out_view ? collect_all(t) : collect_members(t);
  if (NEAP_BUFFERED(stack))
    neap_packet_buffer_add(stack, NEAP_BUFFER_SENT, t->destinations, count, plain);
  for (uint32_t i = 0; i < count; i++)
    t->send_packet(t, &t->destinations[i], slab, at, len, background, lane);
}

/* Sends the packet of `len` bytes at `at`, inside the borrowed buffer `slab`, or multicasts it if
 * `to` is NULL. `marks` may have NEAP_BACKGROUND, NEAP_TO_SEEDS and NEAP_EXPEDITED. */
void neap_transport_send(struct neap_transport *t, const struct neap_addr *to,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, unsigned marks)
{
  struct neap_sealer *sealer = t->layer.stack->sealer;
  struct neap_slice plain = {at, len};
  if (!sealer) {
    send_to_all(t, to, slab, at, len, marks, plain);
    return;
  }
  enum neap_seal_kind kind = to ? NEAP_SEAL_UNICAST : NEAP_SEAL_MULTICAST;
  uint32_t copies = to ? 1 : sealer->count_copies(sealer);
  for (uint32_t i = 0; i < copies; i++) {
    struct neap_buffer sealed = sealer->seal(sealer, kind, plain);
    send_to_all(t, to, sealed.slab, sealed.at, sealed.len, marks, plain);
    neap_buffer_free(neap_world_of(&t->layer), &sealed);
  }
}

/* ---- Lifecycle ---- */

/* Sends the partly filled packets to the previous view, and later multicasts to `view`. */
void neap_transport_fan_out_view(struct neap_transport *t, struct neap_view *view)
{
  if (!t->fan_out) return;
  neap_transport_flush(t);
  for (uint32_t i = 0; i < view->left_count; i++) {
    const struct neap_addr_entry *p = neap_peer_state_find(&t->layer, view->left[i]);
    if (p && p->known)
      add_to_table(
        t, &t->former_members, NEAP_FORMER_MEMBERS_MAX, &p->physical_addr, FORMER_MEMBER_LIFETIME);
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
  free(t->destinations);
  t->fan_out_view = NULL;
  t->seeds = t->former_members = (struct neap_seed_table){0};
  t->destinations = NULL;
  t->destination_capacity = 0;
}
