/* A deterministic workload for counting the instructions per message on the data path.
 *
 * Two members in one process exchange packets through an in-memory queue, so that callgrind can
 * count each side separately and without system calls:
 *
 *     valgrind --tool=callgrind --collect-atstart=no --toggle-collect=bench_sender_side ...
 *
 * In each round the sender multicasts a batch, without local delivery, and the receiver consumes
 * it. Processing the receiver's credits and acks is charged to the sender. */

#include "bench/bench.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "debug/observer.h"

#include <stdlib.h>
#include <string.h>

/* Virtual time that passes per exchange of packets: when measuring, and while the group forms. */
#define ROUND NEAP_US(100)
#define FORMING NEAP_MS(1)
enum { FORMING_ROUNDS = 6000, TURNS = 8 };

struct queued_packet {
  struct queued_packet *next;
  struct neap_port *from;
  struct neap_addr to; /* NEAP_ADDR_NONE for a multicast. */
  struct neap_slab *slab;
  const uint8_t *at;
  uint32_t len;
};

struct wire {
  struct neap_world world;
  struct neap_port *ports[2];
  unsigned count;
  struct queued_packet *first, *last, *pool;
};

static int wire_open(struct neap_world *world, struct neap_layer *layer,
  const struct neap_port_spec *spec, neap_port_packet *packet, struct neap_port **port,
  struct neap_error *err)
{
  struct wire *wire = (struct wire *)world;
  struct neap_port *p = calloc(1, sizeof *p);
  NEAP_ASSERT(p && wire->count < 2);
  *p = (struct neap_port){.world = world,
    .layer = layer,
    .packet = packet,
    .spec = *spec,
    .receive_granted = 16 << 20,
    .send_granted = 4 << 20,
    .max_datagram = 65507,
    .mtu = 65507};
  p->local = (struct neap_addr){.kind = NEAP_ADDR_IP, .size = 4, .port = 7000};
  p->local.bytes[0] = 10;
  p->local.bytes[3] = (uint8_t)(wire->count + 1);
  wire->ports[wire->count++] = *port = p;
  return 0;
}

static void wire_send(struct neap_port *port, const struct neap_addr *to, struct neap_slab *slab,
  const uint8_t *at, uint32_t len, bool background)
{
  struct wire *wire = (struct wire *)port->world;
  struct queued_packet *p = wire->pool;
  if (p)
    wire->pool = p->next;
  else
    p = malloc(sizeof *p);
  NEAP_ASSERT(p);
  *p = (struct queued_packet){NULL, port, {.kind = NEAP_ADDR_NONE}, neap_slab_ref(slab), at, len};
  if (to) p->to = *to;
  if (wire->last)
    wire->last->next = p;
  else
    wire->first = p;
  wire->last = p;
}

static void wire_send_queued(struct neap_port *port)
{
}

static void wire_close(struct neap_port *port)
{
  struct wire *wire = (struct wire *)port->world;
  for (unsigned i = 0; i < wire->count; i++)
    if (wire->ports[i] == port) wire->ports[i] = NULL;
  free(port);
}

/* This world has no TCP. fd_sock, which is not on the data path, keeps retrying. */
static int wire_listen(struct neap_layer *layer, const struct neap_addr *local,
  neap_tcp_fn *callback, struct neap_tcp_socket **socket, struct neap_error *err)
{
  return NEAP_REFUSED;
}

static int wire_connect(struct neap_layer *layer, const struct neap_addr *local,
  const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
  struct neap_tcp_socket **socket, struct neap_error *err)
{
  return wire_listen(layer, local, callback, socket, err);
}

static const struct neap_world_class wire_class = {
  .name = "wire",
  .port_open = wire_open,
  .port_send = wire_send,
  .port_send_queued = wire_send_queued,
  .port_close = wire_close,
  .tcp_listen = wire_listen,
  .tcp_connect = wire_connect,
};

/* Delivers all queued packets. Packets sent in response stay queued for the next call. */
static void deliver_packets(struct wire *wire)
{
  struct queued_packet *p = wire->first, *next;
  wire->first = wire->last = NULL;
  for (; p; p = next) {
    next = p->next;
    for (unsigned i = 0; i < wire->count; i++) {
      struct neap_port *port = wire->ports[i];
      if (!port || port == p->from) continue;
      if (p->to.kind == NEAP_ADDR_IP && !neap_addr_equal(&p->to, &port->local)) continue;
      port->packet(port->layer, p->slab, p->at, p->len, &p->from->local);
    }
    neap_slab_free(&wire->world, p->slab);
    p->next = wire->pool;
    wire->pool = p;
  }
}

static void wire_deinit(struct wire *wire)
{
  deliver_packets(wire);
  while (wire->pool) {
    struct queued_packet *p = wire->pool;
    wire->pool = p->next;
    free(p);
  }
  neap_world_deinit(&wire->world);
}

/* ---- Sender and receiver ---- */

struct side {
  struct neap_channel *channel;
  uint64_t messages;
  unsigned view;
  bool writable;
};

static void run_turns(struct side *side)
{
  struct neap_stack *stack = side->channel->stack;
  if (neap_list_empty(&stack->ready)) return;
  neap_link_remove(&stack->ready);
  while (neap_stack_turn(stack)) continue;
}

static void drain_channel(struct side *side)
{
  struct neap_delivery item;
  while (neap_channel_next(side->channel, &item)) {
    if (item.event) {
      if (item.event->kind == NEAP_EVENT_VIEW) side->view = item.event->view.view->count;
      if (item.event->kind == NEAP_EVENT_WRITABLE) side->writable = true;
      neap_channel_free_event(item.event);
      continue;
    }
    struct neap_msg *msg;
    while ((msg = neap_inbox_take_in_slice(side->channel, item.inbox))) {
      side->messages++;
      neap_msg_free(msg);
    }
  }
}

/* bench_sender_side and bench_receiver_side have external linkage and are not inlined, so that
 * callgrind can find them by name. */
void bench_sender_side(
  struct wire *wire, struct side *side, const struct neap_send *send, unsigned batch);
void bench_receiver_side(struct wire *wire, struct side *side);

__attribute__((noinline)) void bench_sender_side(
  struct wire *wire, struct side *side, const struct neap_send *send, unsigned batch)
{
  deliver_packets(wire); /* Credits and acks from the previous round. */
  run_turns(side);
  drain_channel(side);
  for (unsigned i = 0; side->writable && i < batch; i++)
    side->writable = neap_channel_send(side->channel, send) >= 0;
  run_turns(side);
}

__attribute__((noinline)) void bench_receiver_side(struct wire *wire, struct side *side)
{
  deliver_packets(wire);
  run_turns(side);
  drain_channel(side);
  run_turns(side);
}

static void advance_clock(struct wire *wire, uint64_t by)
{
  wire->world.now += by;
  neap_world_fire(&wire->world);
}

static void form_group(struct wire *wire, struct side *sender, struct side *receiver)
{
  for (int i = 0;
    i < FORMING_ROUNDS && sender->view + (receiver ? receiver->view : 1u) < (receiver ? 4u : 2u);
    i++) {
    advance_clock(wire, FORMING);
    deliver_packets(wire);
    neap_world_turns(&wire->world, TURNS);
    drain_channel(sender);
    if (receiver) drain_channel(receiver);
  }
}

uint64_t bench_path(const struct bench_load *load, unsigned batch, unsigned rounds)
{
  struct wire wire = {0};
  struct side sender = {.writable = true}, receiver = {.writable = true};
  struct neap_error err = {""};
  uint8_t *body = calloc(1, load->size + 1u);
  struct neap_send send = {
    .body = body, .len = load->size, .timeout = UINT64_MAX, .no_loopback = true};
  const struct neap_stack_spec *spec = bench_stack_spec(load);
  neap_world_init(&wire.world, &wire_class, &neap_debug_observer, 1);
  sender.channel =
    neap_channel_open(&wire.world, spec, "bench", "ann", (struct neap_slice){0}, &err);
  form_group(&wire, &sender, NULL);
  receiver.channel =
    neap_channel_open(&wire.world, spec, "bench", "bob", (struct neap_slice){0}, &err);
  form_group(&wire, &sender, &receiver);
  if (load->traced) bench_trace(&wire.world);

  uint64_t before = receiver.messages;
  for (unsigned i = 0; i < rounds; i++) {
    bench_sender_side(&wire, &sender, &send, batch);
    bench_receiver_side(&wire, &receiver);
    advance_clock(&wire, ROUND);
    run_turns(&sender);
    run_turns(&receiver);
  }
  uint64_t arrived = receiver.messages - before;
  neap_channel_close(sender.channel);
  neap_channel_close(receiver.channel);
  neap_channel_free(sender.channel);
  neap_channel_free(receiver.channel);
  wire_deinit(&wire);
  free(body);
  return arrived;
}
