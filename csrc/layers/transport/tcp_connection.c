/* The connections of tcp; see tcp.h.
 *
 * Input is read straight into a slab, and messages point into it. Only the start of a frame that
 * does not fit the rest of its slab is copied. Between frames a connection holds no buffer. */

#include "layers/transport/tcp.h"

#include "base/alloc.h"
#include "base/minmax.h"
#include "debug/capture.h"

#include <errno.h>
#include <stdio.h>

/* A slab is used for further frames only if this many bytes are free, so that reads stay large. */
enum { MIN_READ = 8192 };
/* connect_timeout doubles this often. With more, TCP's own backoff would notice a healed partition
 * late. */
enum { MAX_TIMEOUT_DOUBLINGS = 2 };
/* The bytes of a frame that takes longer than this show that its sender is alive. Those of a faster
 * one do not, because a higher layer may drop it to imitate a partition. */
#define SLOW_FRAME_TIME NEAP_S(1)

static const char *const fault_texts[TCP_FAULTS] = {
  [TCP_BAD_GREETING] = "invalid greeting",
  [TCP_BAD_LENGTH] = "invalid frame length",
  [TCP_NOT_IDENTIFIED] = "no valid packet within connect_timeout",
  [TCP_TOO_MANY] = "too many connections",
};

#define CONNECTION_OF(node) NEAP_CONTAINER_OF(node, struct tcp_connection, link)

static bool is_active(const struct tcp_connection *c)
{
  return c->route && c == c->route->active;
}

/* ---- Closing ---- */

static void unlist(struct tcp *tcp, struct tcp_connection *c)
{
  if (c->state == TCP_UNIDENTIFIED) tcp->unidentified_connections--;
  if (c->state == TCP_CONNECTING && !neap_list_empty(&c->link)) tcp->seed_connect_count--;
  neap_link_remove(&c->link);
}

/* Closes and frees `c`. Sends a close frame first if it would follow a greeting or a frame. */
void tcp_close_connection(struct tcp *tcp, struct tcp_connection *c)
{
  uint8_t bytes[NEAP_FRAME_PREFIX];
  neap_write_u32(&(struct neap_writer){bytes, bytes + sizeof bytes, false}, NEAP_CLOSE_FRAME);
  bool has_greeted = c->state != TCP_CONNECTING && !neap_addr_none(&c->addr);
  bool is_mid_frame = c->has_partial_answer || (is_active(c) && c->route->written);
  NEAP_ASSERT(!tcp->reading);
  if (has_greeted && !is_mid_frame && tcp->t.version >= NEAP_CLOSE_FRAME_VERSION)
    tcp_world(tcp)->tcp_write(c->socket, &(struct neap_slice){bytes, sizeof bytes}, 1);
  tcp_world(tcp)->tcp_close(c->socket);
  if (c->route) tcp_route_detach(tcp, c);
  if (c->slab) neap_slab_free(neap_world_of(&tcp->t.layer), c->slab);
  neap_timer_stop(&c->timer);
  unlist(tcp, c);
  tcp->open_connections--;
  free(c);
}

/* Counts and logs `fault`, and closes `c`. */
void tcp_reject(struct tcp *tcp, struct tcp_connection *c, enum tcp_fault fault)
{
  struct neap_layer *layer = &tcp->t.layer;
  char from[NEAP_ADDR_TEXT], total[24];
  tcp->rejected[fault]++;
  if (neap_may_warn(&tcp->reject_logs[fault], neap_now(layer))) {
    snprintf(total, sizeof total, "%llu", (unsigned long long)tcp->rejected[fault]);
    /* Members of other groups, and of this one before a restart, greet properly. */
    bool is_normal = fault == TCP_NOT_IDENTIFIED && !neap_addr_none(&c->addr);
    struct neap_record record = {is_normal ? NEAP_LEVEL_DEBUG : NEAP_LEVEL_WARNING,
      "bad_connection", "closed a connection",
      .fields = {{"reason", fault_texts[fault]}, {"from", neap_addr_text(&c->socket->addr, from)},
        {"total", total, true}}};
    neap_layer_log(layer, &record);
  }
  tcp_close_connection(tcp, c);
}

/* Closes all unidentified connections. */
void tcp_close_unidentified(struct tcp *tcp)
{
  while (!neap_list_empty(&tcp->unidentified))
    tcp_close_connection(tcp, CONNECTION_OF(tcp->unidentified.next));
}

/* Closes the unidentified connection that has waited longest, preferably one without a greeting.
 * Returns false if there is none. */
static bool evict_unidentified(struct tcp *tcp)
{
  struct neap_link *victim = tcp->unidentified.next, *l = victim;
  if (neap_list_empty(&tcp->unidentified)) return false;
  /* Only the older half is searched, because the newest may not have had time to greet. */
  for (uint64_t i = 0; i < tcp->unidentified_connections / 2; i++, l = l->next) {
    if (!neap_addr_none(&CONNECTION_OF(l)->addr)) continue;
    victim = l;
    break;
  }
  tcp_reject(tcp, CONNECTION_OF(victim), TCP_TOO_MANY);
  return true;
}

/* Closes the connecting `c`, and calls tcp_route_on_connect_failed() unless it is a rescue. The
 * refusal of a rescue also ends the connect that it was to replace. */
void tcp_fail_connect(struct tcp *tcp, struct tcp_connection *c, int error)
{
  struct tcp_route *r = c->route;
  bool is_rescue = c != r->active;
  bool is_remote = !neap_addr_same_host(&r->addr, &tcp->t.physical_addr);
  if (error == ECONNREFUSED && is_remote && !is_rescue && !r->error) tcp_route_on_reached(tcp, c);
  tcp_close_connection(tcp, c);
  if (!is_rescue)
    tcp_route_on_connect_failed(tcp, r, error);
  else if (error == ECONNREFUSED && r->active && r->active->state == TCP_CONNECTING)
    tcp_fail_connect(tcp, r->active, error);
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct tcp *tcp = (struct tcp *)layer;
  struct tcp_connection *c = NEAP_CONTAINER_OF(timer, struct tcp_connection, timer);
  uint64_t silent_for = neap_now(layer) - c->heard_at;
  bool is_arriving = silent_for < tcp->connect_timeout;
  /* On a slow link, the first frames can take longer than connect_timeout. */
  if (c->state == TCP_UNIDENTIFIED)
    is_arriving &= c->pending && neap_now(layer) - c->opened_at < tcp->idle_timeout;
  if (c->state == TCP_CONNECTING)
    tcp_fail_connect(tcp, c, ETIMEDOUT);
  else if (!is_active(c) && is_arriving)
    neap_timer_start(layer, timer, tcp->connect_timeout - silent_for);
  else if (c->state == TCP_UNIDENTIFIED)
    tcp_reject(tcp, c, TCP_NOT_IDENTIFIED);
  else if (!is_active(c) || tcp_is_silent(c))
    tcp_close_connection(tcp, c);
}

/* ---- Output ---- */

/* Counts and captures a packet that has been written completely to `c`. `ids` is as in
 * struct tcp_frame. */
void tcp_record_sent(
  struct tcp *tcp, struct tcp_connection *c, struct neap_slice packet, uint32_t ids)
{
  struct neap_world *world = neap_world_of(&tcp->t.layer);
  tcp->packets_sent++;
  tcp->bytes_sent += packet.len;
  c->frames_sent++;
  if (world->send_ids)
    neap_send_ids_save(world->send_ids, (uintptr_t)c->socket, c->frames_sent, ids);
  if (world->capture) neap_capture_sent(world, &tcp->t.local_addr, &c->addr, packet.at, packet.len);
}

/* The transport's send_answer: writes to the connection whose packet is being decoded. */
void tcp_send_answer(struct neap_transport *t, const struct neap_buffer *answer, bool background)
{
  struct tcp *tcp = (struct tcp *)t;
  struct tcp_connection *c = tcp->reading;
  /* A packet that the simulator has delayed has no connection. */
  if (!c || is_active(c)) {
    tcp_send_packet(
      t, t->source, answer->slab, answer->at, answer->len, background, NEAP_LANE_UNICAST);
    tcp_send_queued(t);
    return;
  }
  /* A valid packet is now a round trip away, so the connection gets as long as a connect. */
  uint64_t now = neap_now(&t->layer);
  uint64_t deadline = c->opened_at + (tcp->connect_timeout << MAX_TIMEOUT_DOUBLINGS);
  if (c->state == TCP_UNIDENTIFIED && deadline > now)
    neap_timer_start(&t->layer, &c->timer, deadline - now);
  uint8_t prefix[NEAP_FRAME_PREFIX];
  neap_write_u32(&(struct neap_writer){prefix, prefix + sizeof prefix, false}, answer->len);
  struct neap_slice packet = {answer->at, answer->len};
  struct neap_slice pieces[] = {{prefix, sizeof prefix}, packet};
  if (tcp_world(tcp)->tcp_write(c->socket, pieces, 2) == sizeof prefix + packet.len)
    tcp_record_sent(tcp, c, packet, 0);
  else
    c->has_partial_answer = true;
}

/* ---- Input ---- */

/* True if the sealed packet just accepted is from a peer that has another address than `c`. */
static bool is_relayed(const struct tcp *tcp, const struct tcp_connection *c)
{
  if (!tcp->t.layer.stack->sealer || !tcp->t.sender) return false;
  const struct neap_addr_entry *p = neap_peer_state_find(&tcp->t.layer, tcp->t.sender);
  return p && p->known && !neap_addr_equal(&p->physical_addr, &c->addr);
}

/* The port's callback, which gets each packet that has arrived. */
void tcp_on_packet(struct neap_layer *layer, struct neap_slab *slab, const uint8_t *at,
  uint32_t len, const struct neap_addr *from)
{
  struct tcp *tcp = (struct tcp *)layer;
  tcp->packets_received++;
  tcp->bytes_received += len;
  if (neap_world_of(layer)->capture) neap_capture_received(tcp->port, from, at, len);
  bool is_valid = neap_transport_receive(&tcp->t, slab, at, len, from);
  struct tcp_connection *c = tcp->reading;
  if (!c || !is_valid || (c->state == TCP_UNIDENTIFIED && is_relayed(tcp, c))) return;
  c->has_valid_packet = true;
  c->valid_packet_at = neap_now(layer);
}

static uint8_t *get_buffer(struct neap_tcp_socket *socket, uint32_t *size)
{
  struct tcp *tcp = (struct tcp *)socket->layer;
  struct tcp_connection *c = socket->context;
  if (neap_addr_none(&c->addr)) {
    *size = sizeof c->greeting - c->greeting_len;
    return c->greeting + c->greeting_len;
  }
  if (!c->slab && !tcp->read_slab)
    tcp->read_slab = neap_slab_new(neap_world_of(socket->layer), NEAP_SLAB_BYTES);
  struct neap_slab *slab = c->slab ? c->slab : tcp->read_slab;
  *size = slab->size - slab->used;
  return slab->at + slab->used;
}

/* Makes `bytes` the pending input of `c`, in a new slab of at least `size` bytes. */
static void move_pending(
  struct tcp *tcp, struct tcp_connection *c, struct neap_slice bytes, uint32_t size)
{
  struct neap_world *world = neap_world_of(&tcp->t.layer);
  struct neap_slab *slab = neap_slab_new(world, size);
  memcpy(slab->at, bytes.at, bytes.len);
  slab->used = c->pending = bytes.len;
  if (c->slab) neap_slab_free(world, c->slab);
  c->slab = slab;
}

/* Ensures that the slab of `c` has space for `size` bytes from the start of the pending input. If
 * nothing is pending, gives the slab up. */
static void prepare_slab(struct tcp *tcp, struct tcp_connection *c, uint32_t size)
{
  struct neap_slab *slab = c->slab;
  uint32_t start = slab->used - c->pending;
  if (c->pending) {
    if (size > slab->size - start)
      move_pending(tcp, c, (struct neap_slice){slab->at + start, c->pending}, size);
    return;
  }
  c->slab = NULL;
  if (!tcp->read_slab && slab->size - slab->used >= MIN_READ)
    tcp->read_slab = slab;
  else
    neap_slab_free(neap_world_of(&tcp->t.layer), slab);
}

static bool is_valid_length(const struct tcp *tcp, const struct tcp_connection *c, uint32_t len)
{
  if (len <= TCP_UNTRUSTED_FRAME) return len > 0;
  if (len > tcp->max_frame) return false;
  if (!tcp->t.layer.view) return c->has_valid_packet;
  return c->state == TCP_ESTABLISHED && tcp_member_at(tcp, &c->addr);
}

/* Passes on the complete frame at `at`. Returns false if `c` has been closed. */
static bool on_frame(struct tcp *tcp, struct tcp_connection *c, const uint8_t *at, uint32_t len)
{
  c->slab->background = neap_world_of(&tcp->t.layer)->background;
  tcp->reading = c;
  tcp_world(tcp)->port_deliver(tcp->port, c->socket, c->slab, at, len, &c->addr);
  tcp->reading = NULL;
  if (c->has_partial_answer) {
    tcp_close_connection(tcp, c);
    return false;
  }
  if (c->route && c->has_valid_packet) c->route->used_at = c->heard_at;
  if (c->route && !is_active(c) && c->valid_packet_at == c->heard_at)
    tcp_route_on_spare_packet(tcp, c->route);
  if (c->state != TCP_UNIDENTIFIED) return true;
  if (c->has_valid_packet) {
    unlist(tcp, c);
    c->state = TCP_ESTABLISHED;
    return tcp_route_on_identified(tcp, c);
  }
  neap_link_remove(&c->link);
  neap_link_insert_before(&tcp->unidentified, &c->link);
  return true;
}

/* Handles the complete frames in the pending input. May close `c`. */
static void read_frames(struct tcp *tcp, struct tcp_connection *c)
{
  while (c->pending >= NEAP_FRAME_PREFIX) {
    struct neap_reader r = neap_reader_of(c->slab->at + c->slab->used - c->pending, c->pending);
    uint32_t len = neap_read_u32(&r);
    if (len == NEAP_CLOSE_FRAME) {
      tcp_close_connection(tcp, c);
      return;
    }
    if (!is_valid_length(tcp, c, len)) {
      tcp_reject(tcp, c, TCP_BAD_LENGTH);
      return;
    }
    if (len > neap_reader_remaining(&r)) {
      prepare_slab(tcp, c, NEAP_FRAME_PREFIX + len);
      return;
    }
    c->pending -= NEAP_FRAME_PREFIX + len;
    c->frame_started_at = c->heard_at;
    if (!on_frame(tcp, c, r.at, len)) return;
  }
  prepare_slab(tcp, c, MIN_READ);
}

static void read_greeting(struct tcp *tcp, struct tcp_connection *c)
{
  int size = neap_read_greeting((struct neap_slice){c->greeting, c->greeting_len}, &c->addr);
  if (!size) return;
  if (size < 0 || !c->addr.size) {
    c->addr = (struct neap_addr){0};
    tcp_reject(tcp, c, TCP_BAD_GREETING);
    return;
  }
  move_pending(
    tcp, c, (struct neap_slice){c->greeting + size, c->greeting_len - (uint32_t)size}, 0);
  read_frames(tcp, c);
}

/* Many connections can share a slow link, and one frame then outlasts failure detection. Its bytes
 * may be forged, so they count only for idle_timeout after the member's last valid packet. */
static void record_slow_frame(struct tcp *tcp, const struct tcp_connection *c)
{
  if (!c->route || c->heard_at - c->frame_started_at < SLOW_FRAME_TIME) return;
  struct neap_peer *member = tcp_member_at(tcp, &c->addr);
  if (!member) return;
  uint64_t since = member->heard_at ? member->heard_at : c->opened_at;
  if (c->heard_at - since < tcp->idle_timeout) neap_note_alive(member);
}

/* Handles `len` bytes that have been read into the buffer from get_buffer(). */
static void on_data(struct tcp *tcp, struct tcp_connection *c, uint32_t len)
{
  c->heard_at = neap_now(&tcp->t.layer);
  if (neap_addr_none(&c->addr)) {
    c->greeting_len += len;
    read_greeting(tcp, c);
    return;
  }
  if (!c->slab) {
    c->slab = tcp->read_slab;
    tcp->read_slab = NULL;
  }
  if (!c->pending) c->frame_started_at = c->heard_at;
  record_slow_frame(tcp, c);
  c->slab->used += len;
  c->pending += len;
  read_frames(tcp, c);
}

/* ---- Opening ---- */

static struct tcp_connection *connection_new(struct tcp *tcp, struct neap_tcp_socket *socket)
{
  struct neap_layer *layer = &tcp->t.layer;
  struct tcp_connection *c = socket->context = neap_calloc(1, sizeof *c);
  c->socket = socket;
  c->opened_at = c->heard_at = neap_now(layer);
  socket->get_buffer = get_buffer;
  neap_link_init(&c->link);
  neap_timer_init_background(layer, &c->timer, on_timer);
  neap_timer_start(layer, &c->timer, tcp->connect_timeout);
  tcp->open_connections++;
  return c;
}

/* Returns the time limit for the next connect of `r`. The handshake may wait in the queue of a full
 * link. The rescues of a member's route notice a repaired path, so it gets the longest limit. */
static uint64_t connect_time_limit(const struct tcp *tcp, const struct tcp_route *r)
{
  const struct neap_peer *member = tcp_member_at(tcp, &r->addr);
  uint64_t doublings = r->error == ETIMEDOUT ? r->failures : 0;
  if (member && neap_peer_is_neap(member)) doublings = MAX_TIMEOUT_DOUBLINGS;
  return tcp->connect_timeout << neap_min(doublings, MAX_TIMEOUT_DOUBLINGS);
}

/* Starts a connect to the address of `r`. Returns NULL and sets *error if that fails at once. */
static struct tcp_connection *start_connect(struct tcp *tcp, struct tcp_route *r, int *error)
{
  struct neap_tcp_socket *socket;
  struct neap_error err = {""};
  while (tcp_world(tcp)->tcp_connect(&tcp->t.layer, &tcp->t.local_addr, &r->addr, r->max_segment,
    tcp_on_socket_event, &socket, &err)) {
    *error = errno;
    if (*error != EMFILE || !evict_unidentified(tcp)) return NULL;
  }
  struct tcp_connection *c = connection_new(tcp, socket);
  c->state = TCP_CONNECTING;
  c->addr = r->addr;
  c->outgoing = true;
  c->route = r;
  neap_timer_start(&tcp->t.layer, &c->timer, connect_time_limit(tcp, r));
  return c;
}

/* Starts a connect and makes it the active connection of `r`. If that fails at once, calls
 * tcp_route_on_connect_failed(). */
void tcp_connect(struct tcp *tcp, struct tcp_route *r)
{
  int error = 0;
  struct tcp_connection *c = start_connect(tcp, r, &error);
  if (c)
    tcp_route_activate(tcp, r, c);
  else
    tcp_route_on_connect_failed(tcp, r, error);
}

/* Starts a rescue connection of `r`, which has room for one. A failure is ignored. */
void tcp_connect_rescue(struct tcp *tcp, struct tcp_route *r)
{
  int error;
  struct tcp_connection *c = start_connect(tcp, r, &error);
  NEAP_ASSERT(r->rescue_count < TCP_MAX_RESCUES);
  if (c) r->rescues[r->rescue_count++] = c;
}

static void on_connected(struct tcp *tcp, struct tcp_connection *c)
{
  struct tcp_route *r = c->route;
  if (c != r->active && !tcp_route_accept_rescue(tcp, c)) return;
  tcp_route_on_reached(tcp, c);
  struct neap_writer w = {c->greeting, c->greeting + sizeof c->greeting, false};
  neap_write_greeting(&w, tcp->t.version, &tcp->t.physical_addr);
  /* The send buffer of a new connection is empty, so the greeting fits. */
  struct neap_slice greeting = {c->greeting, (uint32_t)(w.at - c->greeting)};
  tcp_world(tcp)->tcp_write(c->socket, &greeting, 1);
  tcp_world(tcp)->tcp_set_timeout(c->socket, tcp->stall_timeout);
  neap_timer_stop(&c->timer);
  unlist(tcp, c);
  c->state = TCP_ESTABLISHED;
  c->opened_at = c->heard_at = neap_now(&tcp->t.layer);
  tcp->connects++;
  tcp_route_on_established(tcp, r);
}

static void on_accepted(struct tcp *tcp, struct neap_tcp_socket *socket)
{
  if (tcp->unidentified_connections == TCP_MAX_UNIDENTIFIED) evict_unidentified(tcp);
  struct tcp_connection *c = connection_new(tcp, socket);
  tcp_world(tcp)->tcp_set_timeout(socket, tcp->stall_timeout);
  c->state = TCP_UNIDENTIFIED;
  neap_link_insert_before(&tcp->unidentified, &c->link);
  tcp->unidentified_connections++;
  tcp->accepts++;
}

/* The usual reason is a lack of descriptors, so half of the unidentified connections give way. */
static void on_accept_failed(struct tcp *tcp, const struct neap_tcp_socket *listener)
{
  struct neap_layer *layer = &tcp->t.layer;
  char text[NEAP_ADDR_TEXT];
  tcp->accept_failures++;
  for (uint64_t n = (tcp->unidentified_connections + 1) / 2; n; n--) evict_unidentified(tcp);
  if (neap_may_warn(&tcp->accept_warnings, neap_now(layer)))
    neap_warn(layer, NULL, "cannot accept connections at %s: %s",
      neap_addr_text(&listener->addr, text), strerror(listener->error));
}

static void on_ended(struct tcp *tcp, struct tcp_connection *c)
{
  if (c->state == TCP_CONNECTING) {
    tcp_fail_connect(tcp, c, c->socket->error);
    return;
  }
  if (c->state == TCP_ESTABLISHED) tcp->disconnects++;
  tcp_close_connection(tcp, c);
}

/* The callback of the listener and of all connections. */
void tcp_on_socket_event(
  struct neap_tcp_socket *socket, enum neap_tcp_event event, struct neap_slice data)
{
  struct tcp *tcp = (struct tcp *)socket->layer;
  struct tcp_connection *c = socket->context;
  switch (event) {
  case NEAP_TCP_ACCEPTED:
    on_accepted(tcp, socket);
    break;
  case NEAP_TCP_ACCEPT_FAILED:
    on_accept_failed(tcp, socket);
    break;
  case NEAP_TCP_CONNECTED:
    on_connected(tcp, c);
    break;
  case NEAP_TCP_DATA:
    on_data(tcp, c, data.len);
    break;
  case NEAP_TCP_WRITABLE:
    c->blocked = false;
    if (is_active(c)) tcp_route_on_writable(tcp, c->route);
    break;
  case NEAP_TCP_ENDED:
    on_ended(tcp, c);
    break;
  }
  /* The end of the turn writes what is due. */
  neap_stack_ready(tcp->t.layer.stack);
}
