/* The listener and the connections of fd_sock.
 *
 * The framing is that of wire/framing.h. A frame is a bare message (see wire/packet.h) with CONNECT
 * or CONNECT_RSP. Between Neap members, an empty frame is a keepalive, which the listener echoes.
 *
 * CONNECT_RSP identifies the listener, since a candidate port may belong to another member.
 *
 * Two Neap members that monitor each other use two connections, so simultaneous connects need no
 * tie-break. JGroups keeps only one connection per listening address, so Neap shares that one.
 * It stays open until JGroups closes it or the table is full. If a partition hid Neap's close,
 * JGroups would refuse new connections after the merge, and suspect Neap when it used the old one.
 *
 * Anyone can connect, so the number of connections and the size of a frame are limited. A
 * connection is closed after connect_timeout unless its frames carry the address of a member. That
 * address is not authenticated: a host that knows one can keep connections open and evict
 * those of members.
 *
 * That does not apply if the stack has a sealer. Frames are then sealed and safe from replay
 * attacks, and the greeting, which only JGroups needs, is left out. The sealer's challenges and
 * replies travel as frames, and CONNECT is repeated after them. While keys are rotated, a frame is
 * followed by copies with other keys. The sealer accepts at most one, and the others are
 * skipped. */

#include "layers/fd_sock/fd_sock.h"

#include "wire/framing.h"
#include "wire/packet.h"
#include "wire/sealed.h"

#include <stdio.h>

enum { FIRST_UNPRIVILEGED_PORT = 1024 };

/* Enables TCP's keepalive. It is long, because fd_all deals with outages. */
#define SOCKET_TIMEOUT NEAP_S(60)

static const struct neap_world_class *world_of(const struct fd_sock *f)
{
  return neap_world_of(&f->layer)->class;
}

/* Returns the address of candidate port `index` for a member with the physical address `addr`. */
struct neap_addr fd_sock_candidate(const struct fd_sock *f, struct neap_addr addr, uint32_t index)
{
  addr.port = (uint16_t)(addr.port + f->offset + index);
  if (addr.port < FIRST_UNPRIVILEGED_PORT) addr.port += FIRST_UNPRIVILEGED_PORT;
  return addr;
}

/* ---- Output ---- */

/* Writes the bytes from `bytes` to the position of `w`. Only a peer that never reads can fill the
 * socket's buffer, so the bytes that do not fit are dropped. */
static void write_bytes(struct fd_sock *f, struct fd_sock_connection *c, const uint8_t *bytes,
  const struct neap_writer *w)
{
  world_of(f)->tcp_write(c->socket, &(struct neap_slice){bytes, neap_written(w, bytes)}, 1);
}

static void send_greeting(struct fd_sock *f, struct fd_sock_connection *c)
{
  uint8_t bytes[FD_SOCK_MAX_FRAME];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_addr addr = f->advertised;
  /* JGroups needs a unique address even from a member without a listener. */
  if (f->listener) addr.port = (uint16_t)(addr.port + f->local_port - f->local.port);
  neap_write_greeting(&w, f->version, &addr);
  write_bytes(f, c, bytes, &w);
}

static void write_frame(
  struct fd_sock *f, struct fd_sock_connection *c, const uint8_t *body, uint32_t len)
{
  uint8_t bytes[FD_SOCK_MAX_FRAME];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u32(&w, len);
  neap_write_bytes(&w, body, len);
  write_bytes(f, c, bytes, &w);
}

static void write_sealed(struct fd_sock *f, struct fd_sock_connection *c, struct neap_slice plain)
{
  struct neap_stack *stack = f->layer.stack;
  struct neap_sealer *sealer = stack->sealer;
  struct neap_buffer sealed = sealer->seal(sealer, NEAP_SEAL_BARE, plain);
  write_frame(f, c, sealed.at, sealed.len);
  for (uint32_t i = 0; i < sealer->copies(sealer).for_all; i++) {
    struct neap_buffer copy = sealer->seal_copy(sealer, sealed, plain, i);
    write_frame(f, c, copy.at, copy.len);
    neap_buffer_free(stack->world, &copy);
  }
  neap_buffer_free(stack->world, &sealed);
}

static void send_frame(struct fd_sock *f, struct fd_sock_connection *c, int8_t type)
{
  struct neap_stack *stack = f->layer.stack;
  uint8_t bytes[FD_SOCK_MAX_FRAME];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_msg *m = neap_msg_new_internal(&f->layer, NULL, 0);
  struct neap_fd_sock_hdr *hdr = fd_sock_put_header(f, m, type);
  hdr->server = type == NEAP_FD_SOCK_CONNECT ? f->neighbor->addr : stack->self->addr;
  if (type == NEAP_FD_SOCK_CONNECT_RSP)
    hdr->cluster = (struct neap_slice){(uint8_t *)stack->cluster, (uint32_t)strlen(stack->cluster)};
  neap_packet_write_bare(&w, &stack->registry, m, NULL, &stack->self->addr);
  neap_msg_free(m);
  struct neap_slice body = {bytes, neap_written(&w, bytes)};
  if (stack->sealer)
    write_sealed(f, c, body);
  else
    write_frame(f, c, body.at, body.len);
}

/* Sends an empty frame. It says nothing, and so needs no seal. */
void fd_sock_send_keepalive(struct fd_sock *f, struct fd_sock_connection *c)
{
  write_frame(f, c, (const uint8_t *)"", 0);
}

/* ---- The connection table ---- */

static void close_connection(struct fd_sock *f, struct fd_sock_connection *c, bool announce)
{
  uint8_t bytes[4];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_u32(&w, NEAP_CLOSE_FRAME);
  if (announce && (!c->shared_with_jgroups || f->version >= NEAP_CLOSE_FRAME_VERSION))
    write_bytes(f, c, bytes, &w);
  world_of(f)->tcp_close(c->socket);
  neap_timer_stop(&c->idle_timer);
  c->socket = NULL;
  f->open_connections--;
  if (c == f->neighbor_conn) f->neighbor_conn = NULL;
}

/* True if this member or another member of the view monitors its neighbor through `c`. */
static bool is_used(struct fd_sock *f, const struct fd_sock_connection *c)
{
  if (c == f->neighbor_conn) return true;
  const struct neap_peer *monitor = neap_peer_find(f->layer.stack, &c->monitored_by);
  return monitor && neap_in_view(f->layer.view, monitor);
}

static void update_shared(struct fd_sock *f, struct fd_sock_connection *c)
{
  const struct neap_peer *member = neap_peer_find(f->layer.stack, &c->member);
  c->shared_with_jgroups |=
    member && neap_peer_is_jgroups(member) && neap_in_view(f->layer.view, member);
}

static void on_idle_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  struct fd_sock_connection *c = NEAP_CONTAINER_OF(timer, struct fd_sock_connection, idle_timer);
  if (!c->shared_with_jgroups && !is_used(f, c)) close_connection(f, c, true);
}

/* Returns a free entry. If necessary, closes the oldest connection, preferably an unused one. */
static struct fd_sock_connection *allocate_entry(struct fd_sock *f)
{
  struct fd_sock_connection *oldest = NULL, *oldest_unused = NULL;
  for (unsigned i = 0; i < FD_SOCK_MAX_CONNECTIONS; i++) {
    struct fd_sock_connection *c = &f->connections[i];
    if (!c->socket) return c;
    struct fd_sock_connection **best = is_used(f, c) ? &oldest : &oldest_unused;
    if (c != f->neighbor_conn && (!*best || c->opened_at < (*best)->opened_at)) *best = c;
  }
  if (oldest_unused) oldest = oldest_unused;
  close_connection(f, oldest, true);
  return oldest;
}

static struct fd_sock_connection *add_connection(struct fd_sock *f, struct neap_tcp_socket *socket)
{
  struct fd_sock_connection *c = socket->context = allocate_entry(f);
  *c = (struct fd_sock_connection){.socket = socket, .opened_at = neap_now(&f->layer)};
  neap_timer_init_background(&f->layer, &c->idle_timer, on_idle_timer);
  f->open_connections++;
  return c;
}

/* Closes, after connect_timeout, the connections that no member of the view uses. */
void fd_sock_expire_connections(struct fd_sock *f)
{
  for (unsigned i = 0; i < FD_SOCK_MAX_CONNECTIONS; i++) {
    struct fd_sock_connection *c = &f->connections[i];
    if (!c->socket) continue;
    update_shared(f, c);
    if (!is_used(f, c)) neap_timer_reduce(&f->layer, &c->idle_timer, f->connect_timeout);
  }
}

/* ---- Input ---- */

enum input_result {
  INPUT_OK,
  INPUT_INCOMPLETE,
  INPUT_MALFORMED,
  INPUT_CLOSE,        /* A close frame. */
  INPUT_WRONG_MEMBER, /* The listener is not the neighbor. */
};

static enum input_result read_greeting(struct fd_sock_connection *c, struct neap_reader *r)
{
  int size = neap_read_greeting((struct neap_slice){c->input, c->len}, &c->remote);
  if (size <= 0) return size ? INPUT_MALFORMED : INPUT_INCOMPLETE;
  r->at += size;
  return INPUT_OK;
}

static enum input_result on_frame(struct fd_sock *f, struct fd_sock_connection *c,
  const struct neap_fd_sock_hdr *hdr, const struct neap_addr *from)
{
  if (!hdr || from->kind != NEAP_ADDR_UUID) return INPUT_MALFORMED;
  c->member = *from;
  update_shared(f, c);
  if (hdr->type == NEAP_FD_SOCK_CONNECT) {
    if (neap_addr_none(&c->monitored_by) &&
        neap_addr_equal(&hdr->server, &neap_self(&f->layer)->addr))
      c->monitored_by = *from;
    send_frame(f, c, NEAP_FD_SOCK_CONNECT_RSP);
    return INPUT_OK;
  }
  if (hdr->type != NEAP_FD_SOCK_CONNECT_RSP) return INPUT_MALFORMED;
  if (c != f->neighbor_conn || f->connected) return INPUT_OK;
  if (!neap_addr_equal(&hdr->server, &f->neighbor->addr)) return INPUT_WRONG_MEMBER;
  fd_sock_on_connected(f);
  return INPUT_OK;
}

static enum input_result decode_frame(
  struct fd_sock *f, struct fd_sock_connection *c, struct neap_slice bytes)
{
  struct neap_packet packet;
  struct neap_decode_info info;
  struct neap_msg *m = neap_msg_new(f->layer.stack);
  enum input_result result = INPUT_MALFORMED;
  neap_packet_open_bare(&packet, &f->layer.stack->registry, bytes.at, bytes.len, NEAP_TYPE_EMPTY);
  if (neap_packet_next(&packet, m, &info))
    result = on_frame(f, c, neap_fd_sock_hdr_get(m, &f->layer), &info.src);
  neap_msg_free(m);
  return result;
}

static enum input_result unseal_frame(
  struct fd_sock *f, struct fd_sock_connection *c, struct neap_slice sealed)
{
  struct neap_stack *stack = f->layer.stack;
  struct neap_buffer plain, answer;
  enum neap_unseal_result opened = stack->sealer->unseal(
    stack->sealer, NEAP_EXPECT_BARE, sealed, &c->socket->addr, &plain, &answer);
  struct neap_sealed_header header;
  bool may_be_copy = neap_sealed_read(sealed, &header) && header.marker == NEAP_SEALED_BARE;
  enum input_result result =
    opened == NEAP_UNSEAL_REJECTED && !may_be_copy ? INPUT_MALFORMED : INPUT_OK;
  if (plain.slab) result = decode_frame(f, c, (struct neap_slice){plain.at, plain.len});
  if (answer.slab) write_frame(f, c, answer.at, answer.len);
  /* The sealer limits the rate of its answers, and with that these repetitions. */
  if (answer.slab && c == f->neighbor_conn && !f->connected) send_frame(f, c, NEAP_FD_SOCK_CONNECT);
  neap_buffer_free(stack->world, &plain);
  neap_buffer_free(stack->world, &answer);
  return result;
}

static enum input_result on_keepalive(struct fd_sock *f, struct fd_sock_connection *c)
{
  if (c == f->neighbor_conn && f->connected)
    fd_sock_on_keepalive(f);
  else if (!neap_addr_none(&c->monitored_by))
    fd_sock_send_keepalive(f, c);
  else
    return INPUT_MALFORMED;
  return INPUT_OK;
}

static enum input_result read_frame(
  struct fd_sock *f, struct fd_sock_connection *c, struct neap_reader *r)
{
  uint32_t len = neap_read_u32(r);
  if (len == NEAP_CLOSE_FRAME) return INPUT_CLOSE;
  if (len > FD_SOCK_MAX_FRAME - sizeof len) return INPUT_MALFORMED;
  struct neap_slice bytes = neap_read_slice(r, len);
  if (r->fault) return INPUT_INCOMPLETE;
  if (!len) return on_keepalive(f, c);
  return f->layer.stack->sealer ? unseal_frame(f, c, bytes) : decode_frame(f, c, bytes);
}

static void on_ended(struct fd_sock *f, struct fd_sock_connection *c, int end_code)
{
  bool was_neighbor_conn = c == f->neighbor_conn;
  close_connection(f, c, false);
  if (was_neighbor_conn) fd_sock_on_disconnected(f, end_code);
}

/* Counts invalid input on `c`, and logs its source at a limited rate. */
static void record_malformed(struct fd_sock *f, const struct fd_sock_connection *c)
{
  char from[NEAP_ADDR_TEXT], total[24];
  f->malformed++;
  f->layer.malformed_logged++; /* The engine need not log it too. */
  if (!neap_may_warn(&f->reject_logs, neap_now(&f->layer))) return;
  snprintf(total, sizeof total, "%llu", (unsigned long long)f->malformed);
  neap_layer_log(
    &f->layer, &(struct neap_record){NEAP_LEVEL_WARNING, "bad_connection", "closed a connection",
                 .fields = {{"reason", "invalid input"},
                   {"from", neap_addr_text(&c->socket->addr, from)}, {"total", total, true}}});
}

/* Appends `data` to the input buffer, and handles the greeting and all complete frames. Closes the
 * connection after a close frame, malformed input or a frame that does not fit the buffer. */
static void on_data(struct fd_sock *f, struct fd_sock_connection *c, struct neap_slice data)
{
  enum input_result result;
  bool is_wrong_member = false;
  do {
    uint32_t count = (uint32_t)neap_min(data.len, sizeof c->input - c->len);
    memcpy(c->input + c->len, data.at, count);
    c->len += count;
    data = (struct neap_slice){data.at + count, data.len - count};
    struct neap_reader r = neap_reader_of(c->input, c->len);
    bool needs_greeting = neap_addr_none(&c->remote) && !f->layer.stack->sealer;
    result = needs_greeting ? read_greeting(c, &r) : read_frame(f, c, &r);
    if (result == INPUT_INCOMPLETE) break;
    is_wrong_member |= result == INPUT_WRONG_MEMBER;
    c->len = (uint32_t)neap_reader_remaining(&r);
    memmove(c->input, r.at, c->len);
  } while (result == INPUT_OK || result == INPUT_WRONG_MEMBER);

  if (result != INPUT_INCOMPLETE || c->len == sizeof c->input) {
    if (result != INPUT_CLOSE) record_malformed(f, c);
    on_ended(f, c, result == INPUT_CLOSE ? 0 : NEAP_CLOSED);
  } else if (is_wrong_member) {
    fd_sock_disconnect(f);
    fd_sock_on_disconnected(f, 0);
  }
}

static void on_socket_event(
  struct neap_tcp_socket *socket, enum neap_tcp_event event, struct neap_slice data)
{
  struct fd_sock *f = (struct fd_sock *)socket->layer;
  struct fd_sock_connection *c = socket->context;
  switch (event) {
  case NEAP_TCP_ACCEPTED:
    c = add_connection(f, socket);
    world_of(f)->tcp_set_timeout(socket, SOCKET_TIMEOUT);
    neap_timer_start(&f->layer, &c->idle_timer, f->connect_timeout);
    break;
  case NEAP_TCP_CONNECTED:
    world_of(f)->tcp_set_timeout(socket, SOCKET_TIMEOUT);
    if (!f->layer.stack->sealer) send_greeting(f, c);
    send_frame(f, c, NEAP_FD_SOCK_CONNECT);
    break;
  case NEAP_TCP_DATA:
    on_data(f, c, data);
    break;
  case NEAP_TCP_ENDED:
    on_ended(f, c, socket->end_code);
    break;
  case NEAP_TCP_WRITABLE:
  case NEAP_TCP_ACCEPT_FAILED:
    break;
  }
}

/* ---- Opening and closing ---- */

/* Listens on the first free candidate port. If there is none, warns and retries with backoff. */
void fd_sock_listen(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  struct neap_error err;
  for (uint32_t i = 0; i <= f->port_range; i++) {
    struct neap_addr addr = fd_sock_candidate(f, f->local, i);
    err.text[0] = '\0';
    if (world_of(f)->tcp_listen(layer, &addr, on_socket_event, &f->listener, &err)) continue;
    f->local_port = addr.port;
    f->listen_failures = 0;
    return;
  }
  if (!f->listen_failures++)
    neap_warn(layer, NULL, "%s; a crash of this member will be detected late", err.text);
  neap_timer_start(layer, timer, fd_sock_backoff(f->listen_failures));
}

/* Starts asking the listener at `to` whether it is the neighbor, and sets f->neighbor_conn.
 * Returns false if the attempt fails immediately. */
bool fd_sock_connect(struct fd_sock *f, const struct neap_addr *to)
{
  struct neap_tcp_socket *socket;
  struct neap_error ignored = {""};
  for (unsigned i = 0; i < FD_SOCK_MAX_CONNECTIONS; i++) {
    struct fd_sock_connection *c = &f->connections[i];
    if (!c->socket || !c->shared_with_jgroups) continue;
    /* By default JGroups greets with the address of its host name, often a loopback address. */
    bool is_neighbor = neap_addr_equal(&c->member, &f->neighbor->addr);
    if (is_neighbor ? c->remote.port != to->port : !neap_addr_equal(&c->remote, to)) continue;
    f->neighbor_conn = c;
    send_frame(f, c, NEAP_FD_SOCK_CONNECT);
    return true;
  }
  if (world_of(f)->tcp_connect(&f->layer, &f->local, to, 0, on_socket_event, &socket, &ignored))
    return false;
  f->neighbor_conn = add_connection(f, socket);
  f->neighbor_conn->remote = *to;
  return true;
}

/* Clears f->neighbor_conn, if set, and closes it unless the other side may use it too. */
void fd_sock_disconnect(struct fd_sock *f)
{
  struct fd_sock_connection *c = f->neighbor_conn;
  f->neighbor_conn = NULL;
  if (c && !c->shared_with_jgroups && !is_used(f, c)) close_connection(f, c, true);
}

/* Closes the listener and all connections, with a close frame if `announce` is set. */
void fd_sock_close_all(struct fd_sock *f, bool announce)
{
  if (f->listener) world_of(f)->tcp_close(f->listener);
  f->listener = NULL;
  f->local_port = 0;
  neap_timer_stop(&f->listen_timer);
  for (unsigned i = 0; i < FD_SOCK_MAX_CONNECTIONS; i++) {
    struct fd_sock_connection *c = &f->connections[i];
    if (c->socket) close_connection(f, c, announce);
  }
}
