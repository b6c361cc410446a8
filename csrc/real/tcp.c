/* Non-blocking TCP sockets; see core/world.h for the interface.
 *
 * libuv only polls the sockets. Its own streams queue without limit and can raise SIGPIPE, which a
 * library must not disable for its process. Here the kernel's buffers are the only ones.
 *
 * Linux resets a closed socket that has unread input or gets more, and discards the bytes that it
 * has yet to send (RFC 2525, 2.17). A connection that has written therefore lingers after its
 * layer has closed it: it half-closes, and discards its input until the peer's end. */

#include "real/private.h"

#include <errno.h>
#include <limits.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

/* How long polling is suspended when a ready socket cannot be served. The value is a guess. */
#define SUSPEND_TIME NEAP_MS(100)

/* Seconds of silence before the first keepalive, and between keepalives. */
enum { KEEPALIVE_IDLE = NEAP_KEEPALIVE_IDLE / NEAP_S(1), KEEPALIVE_INTERVAL = 5 };

/* Linux starts no new segment, of up to 64 kB, while this many bytes wait to be sent. Nothing can
 * overtake them, and by default they grow to many seconds of a slow link. */
enum { MAX_UNSENT_BYTES = 16384 };

/* For a layer that supplies no buffer. It is on the C stack, which a host may keep small. */
enum { READ_BUFFER_SIZE = 65536 };

/* Limits on lingering, for peers that never close. The time is nginx's lingering_time, and the
 * count is a quarter of the usual limit on descriptors. */
enum { LINGER_MS = 30000, MAX_LINGERING = 256 };

/* How long the end of a world waits for lingering output: without an ack, which allows for two
 * retransmissions, and in total, which is a guess. */
#define EXIT_STALL_TIME NEAP_S(1)
#define EXIT_WAIT_TIME NEAP_S(5)

enum socket_state { LISTENING, CONNECTING, ESTABLISHED, ENDED };

struct real_socket {
  struct neap_tcp_socket socket;
  struct real *real;
  uv_poll_t poll;
  int fd;
  enum socket_state state;
  bool awaiting_writable, has_written;
  int write_error; /* The socket's error if a write consumed it; recv() then reports end of file. */
  struct neap_timer resume_timer;
  struct neap_link link;   /* In real->lingering. The socket then has no layer. */
  uv_timer_t linger_timer; /* Unlike a timer of the world, it does not keep that from being idle. */
};

static void on_ready(uv_poll_t *poll, int status, int events);

static void start_polling(struct real_socket *s)
{
  bool writable = s->state == CONNECTING || s->awaiting_writable;
  uv_poll_start(&s->poll, UV_READABLE | (writable ? UV_WRITABLE : 0), on_ready);
}

static void resume_polling(struct neap_layer *layer, struct neap_timer *timer)
{
  start_polling(NEAP_CONTAINER_OF(timer, struct real_socket, resume_timer));
}

static void suspend_polling(struct real_socket *s)
{
  uv_poll_stop(&s->poll);
  neap_timer_start(s->socket.layer, &s->resume_timer, SUSPEND_TIME);
}

/* Takes ownership of `fd` and starts polling it. Returns NULL if that fails. */
static struct neap_tcp_socket *socket_new(
  struct neap_layer *layer, neap_tcp_fn *callback, int fd, enum socket_state state)
{
  struct real *real = (struct real *)neap_world_of(layer);
  struct real_socket *s = calloc(1, sizeof *s);
  if (!s || uv_poll_init(&real->loop, &s->poll, fd)) {
    free(s);
    close(fd);
    return NULL;
  }
  setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &(int){MAX_UNSENT_BYTES}, sizeof(int));
  s->socket = (struct neap_tcp_socket){.layer = layer, .callback = callback};
  s->real = real;
  s->poll.data = s;
  s->fd = fd;
  s->state = state;
  neap_timer_init_background(layer, &s->resume_timer, resume_polling);
  start_polling(s);
  return &s->socket;
}

static void notify(struct neap_tcp_socket *socket, enum neap_tcp_event event)
{
  socket->callback(socket, event, (struct neap_slice){0});
}

/* Reports the end of a connection. `error` is an errno value, or 0 for end of file. */
static void end_socket(struct real_socket *s, int error)
{
  if (!error) error = s->write_error;
  s->socket.error = error;
  if (error == ETIMEDOUT)
    s->socket.end_code = NEAP_TIMEOUT;
  else if (s->state == CONNECTING)
    s->socket.end_code = NEAP_REFUSED;
  else
    s->socket.end_code = error ? NEAP_RESET : NEAP_CLOSED;
  s->state = ENDED;
  uv_poll_stop(&s->poll);
  neap_timer_stop(&s->resume_timer);
  notify(&s->socket, NEAP_TCP_ENDED);
}

static void accept_socket(struct real_socket *s)
{
  struct sockaddr_storage name;
  int fd = accept4(
    s->fd, (struct sockaddr *)&name, &(socklen_t){sizeof name}, SOCK_NONBLOCK | SOCK_CLOEXEC);
  if (fd < 0) {
    if (errno == EAGAIN || errno == ECONNABORTED) return;
    s->socket.error = errno;
    /* Without a free descriptor, the connection stays queued and the socket stays readable. */
    suspend_polling(s);
    notify(&s->socket, NEAP_TCP_ACCEPT_FAILED);
    return;
  }
  struct neap_tcp_socket *accepted =
    socket_new(s->socket.layer, s->socket.callback, fd, ESTABLISHED);
  if (!accepted) return;
  accepted->addr = neap_real_addr(&name);
  notify(accepted, NEAP_TCP_ACCEPTED);
}

static void finish_connect(struct real_socket *s)
{
  int error = 0;
  getsockopt(s->fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof error});
  if (error) {
    end_socket(s, error);
    return;
  }
  s->state = ESTABLISHED;
  start_polling(s);
  notify(&s->socket, NEAP_TCP_CONNECTED);
}

static void read_socket(struct real_socket *s)
{
  uint8_t buffer[READ_BUFFER_SIZE];
  uint32_t size = sizeof buffer;
  uint8_t *bytes = s->socket.get_buffer ? s->socket.get_buffer(&s->socket, &size) : buffer;
  ssize_t len = recv(s->fd, bytes, size, 0);
  /* A packet buffer or capture must not date a packet before it was sent, as the cached time
   * could. */
  if (NEAP_BUFFERED(s->socket.layer->stack) || s->real->world.capture)
    s->real->world.now = neap_real_clock();
  s->real->saw_traffic |= len > 0;
  if (len > 0)
    s->socket.callback(&s->socket, NEAP_TCP_DATA, (struct neap_slice){bytes, (uint32_t)len});
  else if (!len || (errno != EAGAIN && errno != EINTR))
    end_socket(s, len ? errno : 0);
}

static void on_ready(uv_poll_t *poll, int status, int events)
{
  struct real_socket *s = poll->data;
  s->real->world.now = neap_real_clock(); /* The loop may have slept, and callbacks start timers. */
  if (status < 0) start_polling(s);       /* libuv stops polling a socket that has an error. */
  if (s->socket.layer->stack->paused) {
    suspend_polling(s);
  } else if (s->state == LISTENING) {
    accept_socket(s);
  } else if (s->state == CONNECTING) {
    finish_connect(s);
  } else {
    if (events & UV_READABLE || status < 0) read_socket(s);
    if (s->state != ESTABLISHED || !(events & UV_WRITABLE)) return;
    s->awaiting_writable = false;
    start_polling(s);
    notify(&s->socket, NEAP_TCP_WRITABLE);
  }
}

/* Binds `fd` to `local`, then connects it to `to`, or listens if `to` is NULL. Returns false and
 * sets errno on failure. */
static bool start_socket(int fd, const struct neap_addr *local, const struct neap_addr *to)
{
  struct sockaddr_storage name;
  /* Connections in TIME_WAIT, including outgoing ones, must not keep a listener from its port. */
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
  if (to) setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &(int){1}, sizeof(int));
  /* The address of a port may still be tentative. */
  if (!to && local->size == 16) setsockopt(fd, IPPROTO_IP, IP_FREEBIND, &(int){1}, sizeof(int));
  if (bind(fd, (struct sockaddr *)&name, neap_real_sockaddr(local, &name))) return false;
  if (!to) return !listen(fd, SOMAXCONN);
  struct neap_addr remote = *to;
  remote.scope = local->scope; /* A peer's IPv6 scope id is valid only on its host. */
  return !connect(fd, (struct sockaddr *)&name, neap_real_sockaddr(&remote, &name)) ||
         errno == EINPROGRESS;
}

static int open_socket(struct neap_layer *layer, const struct neap_addr *local,
  const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
  struct neap_tcp_socket **opened, struct neap_error *err)
{
  char text[NEAP_ADDR_TEXT];
  int family = local->size == 16 ? AF_INET6 : AF_INET;
  int fd = socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (fd >= 0 && max_segment)
    setsockopt(fd, IPPROTO_TCP, TCP_MAXSEG, &(int){max_segment}, sizeof(int));
  bool is_started = fd >= 0 && start_socket(fd, local, to);
  int error = is_started ? ENOMEM : errno;
  if (!is_started && fd >= 0) close(fd);
  *opened = is_started ? socket_new(layer, callback, fd, to ? CONNECTING : LISTENING) : NULL;
  if (!*opened) {
    int code = neap_real_error(
      err, error, "%s %s", to ? "connect to" : "listen on", neap_addr_text(to ? to : local, text));
    errno = error;
    return code;
  }
  struct sockaddr_storage name = {0};
  if (!to) getsockname(fd, (struct sockaddr *)&name, &(socklen_t){sizeof name});
  (*opened)->addr = to ? *to : neap_real_addr(&name);
  return 0;
}

int neap_real_tcp_listen(struct neap_layer *layer, const struct neap_addr *local,
  neap_tcp_fn *callback, struct neap_tcp_socket **socket, struct neap_error *err)
{
  return open_socket(layer, local, NULL, 0, callback, socket, err);
}

int neap_real_tcp_connect(struct neap_layer *layer, const struct neap_addr *local,
  const struct neap_addr *to, uint16_t max_segment, neap_tcp_fn *callback,
  struct neap_tcp_socket **socket, struct neap_error *err)
{
  struct neap_addr any_port = *local;
  any_port.port = 0;
  return open_socket(layer, &any_port, to, max_segment, callback, socket, err);
}

uint32_t neap_real_tcp_write(
  struct neap_tcp_socket *socket, const struct neap_slice *pieces, uint32_t count)
{
  struct real_socket *s = (struct real_socket *)socket;
  if (s->state != ESTABLISHED) return 0;
  if (socket->layer->stack->closing) /* These are the last bytes, and nothing will overtake them. */
    setsockopt(s->fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &(int){INT_MAX}, sizeof(int));
  struct iovec iovs[NEAP_TCP_PIECES];
  size_t len = 0;
  NEAP_ASSERT(count <= NEAP_TCP_PIECES);
  for (uint32_t i = 0; i < count; i++) {
    iovs[i] = (struct iovec){(void *)(uintptr_t)pieces[i].at, pieces[i].len};
    len += pieces[i].len;
  }
  ssize_t written =
    sendmsg(s->fd, &(struct msghdr){.msg_iov = iovs, .msg_iovlen = count}, MSG_NOSIGNAL);
  if (written < 0 && (errno == EPIPE || errno == ECONNRESET || errno == ETIMEDOUT)) {
    if (!s->write_error) s->write_error = errno;
  } else if (written < (ssize_t)len) {
    s->awaiting_writable = true;
    start_polling(s);
  }
  s->has_written |= written > 0;
  return written < 0 ? 0 : (uint32_t)written;
}

void neap_real_tcp_set_timeout(struct neap_tcp_socket *socket, uint64_t timeout)
{
  int fd = ((struct real_socket *)socket)->fd, ms = (int)(timeout / NEAP_MS(1));
  setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &ms, sizeof ms);
  setsockopt(fd, IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS, &(int){1}, sizeof(int));
  setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &(int){KEEPALIVE_IDLE}, sizeof(int));
  setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &(int){KEEPALIVE_INTERVAL}, sizeof(int));
  setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
}

enum neap_tcp_output neap_real_tcp_output(struct neap_tcp_socket *socket, uint64_t *rtt)
{
  struct tcp_info info = {0};
  socklen_t len = sizeof info;
  getsockopt(((struct real_socket *)socket)->fd, IPPROTO_TCP, TCP_INFO, &info, &len);
  *rtt = NEAP_US(info.tcpi_rtt);
  if (info.tcpi_retransmits >= 2) return NEAP_OUTPUT_STALLED;
  return info.tcpi_unacked ? NEAP_OUTPUT_IN_FLIGHT : NEAP_OUTPUT_DELIVERED;
}

void neap_real_port_deliver(struct neap_port *port, struct neap_tcp_socket *socket,
  struct neap_slab *slab, const uint8_t *at, uint32_t len, const struct neap_addr *from)
{
  if (port->world->taps) neap_real_trace_packet(port, NEAP_TRACE_ARRIVED, from, len);
  port->packet(port->layer, slab, at, len, from);
}

static void on_closed(uv_handle_t *handle)
{
  struct real_socket *s = handle->data;
  s->real->closing--;
  free(s);
}

static void close_socket(struct real_socket *s)
{
  s->real->closing++;
  uv_close((uv_handle_t *)&s->poll, on_closed);
  close(s->fd);
}

static void on_linger_timer_closed(uv_handle_t *handle)
{
  struct real_socket *s = handle->data;
  s->real->closing--;
  close_socket(s);
}

static void stop_lingering(struct real_socket *s)
{
  neap_link_remove(&s->link);
  s->real->lingering_count--;
  s->real->closing++;
  uv_poll_stop(&s->poll);
  uv_close((uv_handle_t *)&s->linger_timer, on_linger_timer_closed);
}

static void stop_oldest_lingering(struct real *real)
{
  stop_lingering(NEAP_CONTAINER_OF(real->lingering.next, struct real_socket, link));
}

static void on_linger_timer(uv_timer_t *timer)
{
  stop_lingering(timer->data);
}

static void discard_input(uv_poll_t *poll, int status, int events)
{
  struct real_socket *s = poll->data;
  uint8_t buffer[READ_BUFFER_SIZE];
  ssize_t len = recv(s->fd, buffer, sizeof buffer, 0);
  if (status < 0 || !len || (len < 0 && errno != EAGAIN)) stop_lingering(s);
}

void neap_real_tcp_close(struct neap_tcp_socket *socket)
{
  struct real_socket *s = (struct real_socket *)socket;
  struct real *real = s->real;
  bool may_have_output = s->state == ESTABLISHED && s->has_written;
  s->state = ENDED;
  neap_timer_stop(&s->resume_timer);
  if (!may_have_output || shutdown(s->fd, SHUT_WR)) {
    close_socket(s);
    return;
  }
  if (real->lingering_count == MAX_LINGERING) stop_oldest_lingering(real);
  real->lingering_count++;
  neap_link_insert_before(&real->lingering, &s->link);
  uv_update_time(&real->loop);
  uv_timer_init(&real->loop, &s->linger_timer);
  s->linger_timer.data = s;
  uv_timer_start(&s->linger_timer, on_linger_timer, LINGER_MS, 0);
  uv_poll_start(&s->poll, UV_READABLE, discard_input);
  real->world.class->wake(&real->world); /* libuv polls the socket again from the next step on. */
}

static uint64_t count_unacked_bytes(struct real *real)
{
  uint64_t total = 0;
  neap_list_each (struct real_socket, s, &real->lingering) {
    int bytes = 0;
    ioctl(s->fd, SIOCOUTQ, &bytes);
    total += (uint64_t)bytes;
  }
  return total;
}

/* A process that is stopped can still read what its host has acked, so its end is not awaited. */
void neap_real_close_lingering(struct real *real)
{
  uint64_t now = neap_real_clock(), started_at = now, acked_at = now;
  uint64_t unacked = count_unacked_bytes(real);
  while (unacked && now < acked_at + EXIT_STALL_TIME && now < started_at + EXIT_WAIT_TIME) {
    uv_run(&real->loop, UV_RUN_NOWAIT);
    uint64_t remaining = count_unacked_bytes(real);
    /* An ack causes no event, so look again after a millisecond. */
    if (remaining) poll(&(struct pollfd){uv_backend_fd(&real->loop), POLLIN, 0}, 1, 1);
    now = neap_real_clock();
    if (remaining < unacked) acked_at = now;
    unacked = remaining;
  }
  while (real->lingering_count) stop_oldest_lingering(real);
}
