/* Passes the records of other members on, where there is no IP multicast. A discovery
 * response that describes members other than its sender is a "referral".
 *
 * A member may know only one seed, yet it needs the physical address of every member, and they
 * need its address. Five rules spread the addresses, all with ordinary discovery responses:
 *
 *   1. A member that answers a joiner adds the coordinator's record. A joiner that answers one adds
 *      the record of the joiner that would found the group.
 *   2. The coordinator of a new view sends the new members' records to the old ones, and theirs
 *      to the new ones.
 *   3. The coordinator answers lookups for other members, and any member answers its lookups.
 *   4. A member that learns a non-member's address from a merge announcement sends that non-member
 *      the records of its view.
 *   5. Without views, a member that is asked for its name adds the records of the members that it
 *      has just heard. Stale records thus do not circulate.
 *
 * A record of another member never replaces a known address.
 *
 * Source: send_cache_on_join in JGroups, whose members depend on the second rule. */

#include "layers/discovery/discovery.h"

#include "base/minmax.h"
#include "wire/payload.h"

/* Minimum time between two introductions to the same non-member, and the time for which a member
 * counts as just heard. A guess. */
#define INTRODUCTION_INTERVAL NEAP_S(5)

/* Upper bound on an encoded record that has no list of wanted members. */
enum { MAX_RECORD_SIZE = NEAP_NAME_MAX * 3 / 2 + 64 };

/* A response that is being filled with records. */
struct referral {
  struct discovery *d;
  struct neap_peer *to;
  uint32_t count, len;
  uint8_t bytes[DISCOVERY_BUFFER_SIZE];
};

static void begin(struct referral *r, struct discovery *d, struct neap_peer *to)
{
  r->d = d;
  r->to = to;
  r->count = 0;
  r->len = sizeof r->count;
}

/* Sends the records that have been added, if any. */
static void send_response(struct referral *r)
{
  struct neap_layer *layer = &r->d->layer;
  if (!r->count) return;
  neap_write_u32(&(struct neap_writer){r->bytes, r->bytes + sizeof r->count, false}, r->count);
  struct neap_msg *m = neap_msg_new_internal(layer, r->to, NEAP_OOB | NEAP_DONT_BUNDLE);
  neap_msg_init_body(m, r->bytes, r->len);
  *neap_ping_hdr_put(m, layer) = (struct neap_ping_hdr){.type = NEAP_PING_RESPONSE};
  neap_pass_down_msg(layer, m);
  begin(r, r->d, r->to);
}

/* Adds the record of `peer`, unless it is unknown or the recipient's own. */
static void add(struct referral *r, const struct neap_peer *peer)
{
  struct neap_ping_record record;
  if (!peer || peer == r->to || !discovery_describe(r->d, peer, &record)) return;
  if (r->len + MAX_RECORD_SIZE >
      neap_min(r->d->layer.stack->transport.packet_body, sizeof r->bytes))
    send_response(r);
  struct neap_writer w = {r->bytes + r->len, r->bytes + sizeof r->bytes, false};
  neap_write_record(&w, &record);
  r->len = neap_written(&w, r->bytes);
  r->count++;
}

static void send_records(
  struct discovery *d, struct neap_peer *to, struct neap_peer *const *peers, uint32_t count)
{
  struct referral r;
  begin(&r, d, to);
  for (uint32_t i = 0; i < count; i++) add(&r, peers[i]);
  send_response(&r);
}

/* Returns true if members must pass on each other's records, because requests do not reach all. */
bool discovery_needs_referrals(const struct discovery *d)
{
  return d->layer.stack->transport.fan_out && !d->source->send_request;
}

/* Returns the member that a joiner should contact, or NULL if none is known. */
static struct neap_peer *best_contact(const struct discovery *d)
{
  const struct discovery_peer *entry;
  struct neap_peer *lowest = NULL;
  if (d->layer.view) return d->layer.view->members[0];
  neap_each_peer (&d->layer, entry) {
    if (!discovery_is_found(d, entry)) continue;
    if (entry->flags & PING_COORDINATOR) return entry->peer;
    if (!lowest || neap_addr_compare(&entry->peer->addr, &lowest->addr) < 0) lowest = entry->peer;
  }
  return lowest;
}

/* Returns true if `entry` has not had an introduction lately, and counts one. */
static bool take_introduction(const struct discovery *d, struct discovery_peer *entry)
{
  if (neap_now(&d->layer) < entry->next_introduction) return false;
  entry->next_introduction = neap_now(&d->layer) + INTRODUCTION_INTERVAL;
  return true;
}

static void send_heard_members(struct discovery *d, struct neap_peer *to)
{
  const struct discovery_peer *entry;
  struct referral r;
  if (!take_introduction(d, neap_peer_state(&d->layer, to))) return;
  begin(&r, d, to);
  neap_each_peer (&d->layer, entry) {
    uint64_t heard_at = entry->peer && !entry->peer->self ? entry->peer->heard_at : 0;
    if (heard_at && neap_now(&d->layer) - heard_at < INTRODUCTION_INTERVAL) add(&r, entry->peer);
  }
  send_response(&r);
}

/* Sends `from` the records of other members that it needs, given its request for `wanted`. */
void discovery_refer(struct discovery *d, struct neap_peer *from, struct neap_slice wanted)
{
  const struct neap_view *view = d->layer.view;
  if (!wanted.at) {
    struct neap_peer *contact = best_contact(d);
    if (contact && !contact->self) send_records(d, from, &contact, 1);
    if (!view && d->layer.stack->names.required) send_heard_members(d, from);
    return;
  }
  if (!view || !(view->members[0]->self || view->members[0] == from)) return;
  struct neap_addrs it = neap_addrs_of(wanted);
  struct neap_addr addr;
  struct referral r;
  begin(&r, d, from);
  for (uint32_t i = 0; i < DISCOVERY_MAX_LOOKUP_MEMBERS && neap_addrs_next(&it, &addr); i++) {
    const struct neap_peer *peer = neap_peer_find(d->layer.stack, &addr);
    if (peer && !peer->self) add(&r, peer);
  }
  send_response(&r);
}

static bool has_joined(const struct neap_view *view, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (view->joined[i] == peer) return true;
  return false;
}

/* At the coordinator of a new view, tells the new and the old members about each other. */
void discovery_distribute(struct discovery *d)
{
  const struct neap_view *view = d->layer.view;
  if (!discovery_needs_referrals(d) || !view->members[0]->self) return;
  for (uint32_t i = 1; i < view->count; i++) {
    if (has_joined(view, view->members[i]))
      send_records(d, view->members[i], view->members, view->count);
    else
      send_records(d, view->members[i], view->joined, view->joined_count);
  }
}

/* Sends the records of this member's view to `peer`, which is at `addr`, unless it is a member or
 * has just had them. */
void discovery_introduce(struct discovery *d, struct neap_peer *peer, const struct neap_addr *addr)
{
  const struct neap_view *view = d->layer.view;
  if (!discovery_needs_referrals(d) || !view || peer->self || neap_in_view(view, peer)) return;
  struct discovery_peer *entry = neap_peer_state(&d->layer, peer);
  if (d->leaving || !take_introduction(d, entry)) return;
  entry->peer = peer;
  entry->physical_addr = *addr;
  /* The transport needs the address before the response. */
  neap_event_down(
    &d->layer, &NEAP_EVENT(add_physical_addr, .peer = neap_peer_ref(peer), .addr = *addr));
  send_records(d, peer, view->members, view->count);
}
