/* Keeps the sealer's handshakes from losing packets, on stacks whose members send without having
 * met (neap_sealer.recovers_packets).
 *
 *   - A member multicasts an empty packet when it starts, which begins all its handshakes.
 *   - Packets of an unconfirmed session are held, and unsealed again after the confirmation. The
 *     sealer accepts those that were provably sealed after this member started.
 *   - Members that start together have no such proof, so their first packets wait for a handshake.
 *
 * Invariant: contact.timer is running whenever an outgoing packet is held. */

#include "layers/transport/transport.h"

#include "wire/sealed.h"

/* The wait ends at the first handshake, but within these times after the start. No member can know
 * whether a more distant one has started too, so they limit the latency that loses nothing: about
 * that between continents, and more than that of a satellite link. */
#define MIN_WAIT NEAP_MS(80)
#define MAX_WAIT NEAP_MS(500)
/* Incoming packets are freed this long after the last, which exceeds any round-trip time. */
#define HOLD_TIME NEAP_S(10)

/* For each direction; about the size of a socket buffer. */
enum { MAX_HELD_BYTES = 4 << 20 };

struct held_packet {
  struct neap_link link;
  struct neap_addr addr; /* The destination of an outgoing unicast, or null. */
  unsigned marks;
  struct neap_slab *slab; /* Owned. It contains this struct. */
  uint32_t ids;           /* See neap_world.outgoing_ids. */
  uint32_t len;
  uint8_t at[];
};
static_assert(offsetof(struct neap_slab, at) % alignof(struct held_packet) == 0, "alignment");

static void hold(struct neap_transport *t, struct neap_held_packets *held, struct neap_slice packet,
  const struct neap_addr *addr, unsigned marks)
{
  uint32_t size = (uint32_t)sizeof(struct held_packet) + packet.len;
  struct neap_slab *slab = neap_slab_new_exact(neap_world_of(&t->layer), size);
  struct held_packet *p = (void *)slab->at;
  *p = (struct held_packet){.marks = marks, .slab = slab, .len = packet.len};
  const struct neap_world *world = neap_world_of(&t->layer);
  p->ids = held == &t->contact.outgoing ? world->outgoing_ids : world->incoming_ids;
  if (addr) p->addr = *addr;
  memcpy(p->at, packet.at, packet.len);
  neap_link_insert_before(&held->list, &p->link);
  held->bytes += size;
}

static struct held_packet *packet_at(struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct held_packet, link);
}

static void discard(struct neap_transport *t, struct neap_held_packets *held, struct held_packet *p)
{
  held->bytes -= p->slab->size;
  neap_link_remove(&p->link);
  neap_slab_free(neap_world_of(&t->layer), p->slab);
}

static void end_wait(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  t->contact.is_waiting = false;
  while (t->contact.outgoing.bytes) {
    struct held_packet *p = packet_at(t->contact.outgoing.list.next);
    const struct neap_addr *to = neap_addr_none(&p->addr) ? NULL : &p->addr;
    neap_world_of(layer)->outgoing_ids = p->ids;
    neap_transport_send(t, to, p->slab, p->at, p->len, p->marks);
    neap_world_of(layer)->outgoing_ids = 0;
    discard(t, &t->contact.outgoing, p);
  }
  t->send_queued(t);
}

/* Copies a plaintext packet, to send it when the wait ends. See neap_transport_send(). */
void neap_transport_hold_outgoing(
  struct neap_transport *t, const struct neap_addr *to, struct neap_slice packet, unsigned marks)
{
  hold(t, &t->contact.outgoing, packet, to, marks);
  if (t->contact.outgoing.bytes > MAX_HELD_BYTES) end_wait(&t->layer, NULL);
}

/* Handles an authentic packet that the sealer has neither accepted nor rejected. */
void neap_transport_on_handshake(struct neap_transport *t, struct neap_slice packet, bool confirms)
{
  struct neap_held_packets *held = &t->contact.incoming;
  struct neap_sealed_header header, other;
  neap_sealed_read(packet, &header);
  if (header.marker == NEAP_SEALED_PACKET) {
    hold(t, held, packet, NULL, 0);
    neap_timer_start(&t->layer, &t->contact.expiry_timer, HOLD_TIME);
  }
  while (held->bytes > MAX_HELD_BYTES) discard(t, held, packet_at(held->list.next));
  if (!confirms) return;
  uint64_t now = neap_now(&t->layer), end = t->contact.min_wait_end;
  if (t->contact.is_waiting)
    neap_timer_reduce(&t->layer, &t->contact.timer, end > now ? end - now : 0);
  /* The session is confirmed, so none of its packets returns to this function. */
  neap_list_each (struct held_packet, p, &held->list) {
    neap_sealed_read((struct neap_slice){p->at, p->len}, &other);
    if (memcmp(header.session, other.session, sizeof other.session)) continue;
    neap_world_of(&t->layer)->incoming_ids = p->ids;
    neap_transport_receive(t, p->slab, p->at, p->len, t->source);
    discard(t, held, p);
  }
}

static void discard_incoming(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  struct neap_held_packets *held = &t->contact.incoming;
  while (held->bytes) discard(t, held, packet_at(held->list.next));
}

static void send_hello(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_transport *t = (struct neap_transport *)layer;
  neap_transport_send(t, NULL, NULL, (const uint8_t *)"", 0, 0);
  t->send_queued(t);
}

/* Enables this file's measures if the stack needs them. */
void neap_transport_contact_open(struct neap_transport *t)
{
  const struct neap_sealer *sealer = t->layer.stack->sealer;
  if (!sealer || !sealer->recovers_packets) return;
  t->contact.is_enabled = t->contact.is_waiting = true;
  neap_link_init(&t->contact.incoming.list);
  neap_link_init(&t->contact.outgoing.list);
  neap_timer_init(&t->layer, &t->contact.timer, end_wait);
  neap_timer_init(&t->layer, &t->contact.hello_timer, send_hello);
  neap_timer_start(&t->layer, &t->contact.hello_timer, 0);
  neap_timer_init_background(&t->layer, &t->contact.expiry_timer, discard_incoming);
  neap_timer_start(&t->layer, &t->contact.timer, MAX_WAIT);
  t->contact.min_wait_end = neap_now(&t->layer) + MIN_WAIT;
}

/* Sends the outgoing packets that are held, and frees the incoming ones. */
void neap_transport_contact_close(struct neap_transport *t)
{
  if (t->contact.is_waiting) end_wait(&t->layer, NULL);
  discard_incoming(&t->layer, NULL);
}
