/* The HTTP endpoint for metrics (RFC 9112).
 *
 *     READING --end of the header--> WRITING --response sent--> DRAINING --end of file--> closed
 *
 * Draining keeps unread input from resetting the connection before the client has the response.
 *
 * The sockets and a timerfd are in a private epoll set, of which libuv polls only the descriptor.
 * A timer of the world would count as pending work and hide a deadlock, and a libuv timer is
 * invisible to a host that polls neap_real_fd(). One event is handled per loop iteration, so that
 * clients cannot starve the protocols. */

#include "real/metrics_server.h"

#include "channel/metrics.h"
#include "real/private.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

/* A further connection replaces the oldest one, so that idle clients cannot lock out a scraper. */
enum { MAX_CONNECTIONS = 16 };
/* Limits in bytes on a request's header, as in common servers, and on the input that follows it. */
enum { MAX_REQUEST = 8192, MAX_DRAINED = 65536 };
/* Lifetime of a connection. It equals the default scrape timeout of Prometheus. */
#define CONNECTION_TIMEOUT NEAP_S(10)
/* Time until accept() is tried again after a failure. The value is a guess. */
#define ACCEPT_BACKOFF NEAP_MS(100)

enum connection_state { READING, WRITING, DRAINING };

struct connection {
  struct neap_link link;
  int fd;
  enum connection_state state;
  uint64_t deadline;
  char *response; /* Owned; NULL unless the state is WRITING. */
  size_t received, response_len, sent, drained;
  char request[MAX_REQUEST + 1];
};

struct neap_metrics_server {
  struct real *real;
  struct neap_link link; /* Link in real->metrics_servers. */
  uv_poll_t poll;
  int epoll_fd, listen_fd, timer_fd;
  uint16_t port;
  struct neap_link connections; /* Oldest first, and thus ordered by deadline. */
  unsigned connection_count;
  uint64_t accept_at; /* When to resume accepting after a failure; 0 while accepting. */
};

/* Adds, changes or removes the entry for `fd` in the epoll set. `tag` identifies its events. */
static bool watch(struct neap_metrics_server *s, int operation, int fd, uint32_t events, void *tag)
{
  return !epoll_ctl(s->epoll_fd, operation, fd, &(struct epoll_event){events, {.ptr = tag}});
}

/* ---- Requests ---- */

/* Returns the status for a complete request header, which is modified. */
static const char *status_of(char *request)
{
  request[strcspn(request, "\r\n")] = 0;
  const char *method = strsep(&request, " ");
  char *target = strsep(&request, " ");
  if (!*method || !request || (strcmp(request, "HTTP/1.1") && strcmp(request, "HTTP/1.0")))
    return "400 Bad Request";
  target[strcspn(target, "?")] = 0;
  if (!strncmp(target, "http://", strlen("http://"))) /* The absolute form, as sent to a proxy. */
    target = strchrnul(target + strlen("http://"), '/');
  if (strcmp(target, "/metrics")) return "404 Not Found";
  return strcmp(method, "GET") && strcmp(method, "HEAD") ? "405 Method Not Allowed" : "200 OK";
}

/* Stores the response in the connection. Returns false if memory is exhausted. */
static bool format_response(
  struct neap_metrics_server *s, struct connection *c, const char *status, bool with_body)
{
  char *metrics = status[0] == '2' ? neap_metrics_text(&s->real->world, NULL) : NULL;
  char error[64], *response;
  snprintf(error, sizeof error, "%s\n", status);
  const char *body = metrics ? metrics : error;
  int len = asprintf(&response,
    "HTTP/1.1 %s\r\nContent-Type: text/plain; %scharset=utf-8\r\nContent-Length: %zu\r\n"
    "Allow: GET, HEAD\r\nConnection: close\r\n\r\n%s",
    status, metrics ? "version=0.0.4; " : "", strlen(body), with_body ? body : "");
  free(metrics);
  if (len < 0) return false;
  c->response = response;
  c->response_len = (size_t)len;
  return true;
}

/* ---- Connections ---- */

/* Each of the next three functions returns false if the connection must be closed. */

static bool read_request(struct neap_metrics_server *s, struct connection *c)
{
  ssize_t len = recv(c->fd, c->request + c->received, MAX_REQUEST - c->received, 0);
  if (len <= 0) return len < 0 && errno == EAGAIN;
  c->received += (size_t)len;
  c->request[c->received] = 0;
  bool with_body = strncmp(c->request, "HEAD ", strlen("HEAD ")) != 0;
  const char *status;
  if (strstr(c->request, "\n\r\n") || strstr(c->request, "\n\n"))
    status = status_of(c->request);
  else if (strlen(c->request) < c->received) /* A NUL byte, for example from a TLS client. */
    status = "400 Bad Request";
  else if (c->received == MAX_REQUEST)
    status = "431 Request Header Fields Too Large";
  else
    return true;
  c->state = WRITING;
  return format_response(s, c, status, with_body) && watch(s, EPOLL_CTL_MOD, c->fd, EPOLLOUT, c);
}

static bool write_response(struct neap_metrics_server *s, struct connection *c)
{
  ssize_t len = send(c->fd, c->response + c->sent, c->response_len - c->sent, MSG_NOSIGNAL);
  if (len < 0) return errno == EAGAIN;
  c->sent += (size_t)len;
  if (c->sent < c->response_len) return true;
  free(c->response);
  c->response = NULL;
  c->state = DRAINING;
  return !shutdown(c->fd, SHUT_WR) && watch(s, EPOLL_CTL_MOD, c->fd, EPOLLIN, c);
}

static bool drain(struct connection *c)
{
  ssize_t len = recv(c->fd, c->request, MAX_REQUEST, 0);
  if (len <= 0) return len < 0 && errno == EAGAIN;
  c->drained += (size_t)len;
  return c->drained <= MAX_DRAINED;
}

static void close_connection(struct neap_metrics_server *s, struct connection *c)
{
  /* close() alone would leave the entry in the set if a forked child shares the socket. */
  watch(s, EPOLL_CTL_DEL, c->fd, 0, NULL);
  close(c->fd);
  neap_link_remove(&c->link);
  s->connection_count--;
  free(c->response);
  free(c);
}

static void serve_connection(struct neap_metrics_server *s, struct connection *c)
{
  bool keep = c->state == READING   ? read_request(s, c)
              : c->state == WRITING ? write_response(s, c)
                                    : drain(c);
  if (!keep) close_connection(s, c);
}

static struct connection *oldest(const struct neap_metrics_server *s)
{
  if (!s->connection_count) return NULL;
  return NEAP_CONTAINER_OF(s->connections.next, struct connection, link);
}

static void accept_connection(struct neap_metrics_server *s)
{
  int fd = accept4(s->listen_fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
  if (fd < 0) {
    if (errno == EAGAIN || errno == ECONNABORTED) return;
    /* Without a free descriptor, the connection stays queued and the listener stays readable. */
    watch(s, EPOLL_CTL_MOD, s->listen_fd, 0, &s->listen_fd);
    s->accept_at = neap_real_clock() + ACCEPT_BACKOFF;
    return;
  }
  struct connection *c = calloc(1, sizeof *c);
  if (!c || !watch(s, EPOLL_CTL_ADD, fd, EPOLLIN, c)) {
    free(c);
    close(fd);
    return;
  }
  if (s->connection_count == MAX_CONNECTIONS) close_connection(s, oldest(s));
  c->fd = fd;
  c->deadline = neap_real_clock() + CONNECTION_TIMEOUT;
  neap_link_insert_before(&s->connections, &c->link);
  s->connection_count++;
}

/* ---- The server ---- */

static void expire(struct neap_metrics_server *s)
{
  uint64_t now = neap_real_clock();
  while (oldest(s) && oldest(s)->deadline <= now) close_connection(s, oldest(s));
  if (!s->accept_at || s->accept_at > now) return;
  s->accept_at = 0;
  watch(s, EPOLL_CTL_MOD, s->listen_fd, EPOLLIN, &s->listen_fd);
}

/* Sets the timerfd to the next deadline, or disarms it. This also clears an earlier expiry. */
static void arm_timer(struct neap_metrics_server *s)
{
  uint64_t at = s->accept_at;
  if (oldest(s) && (!at || oldest(s)->deadline < at)) at = oldest(s)->deadline;
  struct itimerspec when = {.it_value = {(time_t)(at / NEAP_S(1)), (long)(at % NEAP_S(1))}};
  timerfd_settime(s->timer_fd, TFD_TIMER_ABSTIME, &when, NULL);
}

static void on_ready(uv_poll_t *poll, int status, int events)
{
  struct neap_metrics_server *s = poll->data;
  struct epoll_event event;
  if (epoll_wait(s->epoll_fd, &event, 1, 0) != 1) return;
  if (event.data.ptr == &s->listen_fd)
    accept_connection(s);
  else if (event.data.ptr != &s->timer_fd)
    serve_connection(s, event.data.ptr);
  expire(s);
  arm_timer(s);
}

static void close_descriptors(struct neap_metrics_server *s)
{
  if (s->listen_fd >= 0) close(s->listen_fd);
  if (s->timer_fd >= 0) close(s->timer_fd);
  if (s->epoll_fd >= 0) close(s->epoll_fd);
}

/* Opens the server's descriptors and its libuv handle. Returns 0 or an errno value. */
static int start(struct neap_metrics_server *s, const struct neap_addr *local)
{
  struct sockaddr_storage name;
  socklen_t len = neap_real_sockaddr(local, &name);
  s->timer_fd = s->epoll_fd = -1;
  s->listen_fd = socket(name.ss_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (s->listen_fd < 0) return errno;
  /* Connections in TIME_WAIT must not keep a restarted process from its port. */
  setsockopt(s->listen_fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
  if (bind(s->listen_fd, (struct sockaddr *)&name, len) || listen(s->listen_fd, SOMAXCONN) ||
      getsockname(s->listen_fd, (struct sockaddr *)&name, &len))
    return errno;
  s->port = neap_real_addr(&name).port;
  s->timer_fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
  if (s->timer_fd < 0) return errno;
  s->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
  if (s->epoll_fd < 0 || !watch(s, EPOLL_CTL_ADD, s->listen_fd, EPOLLIN, &s->listen_fd) ||
      !watch(s, EPOLL_CTL_ADD, s->timer_fd, EPOLLIN, &s->timer_fd))
    return errno;
  return -uv_poll_init(&s->real->loop, &s->poll, s->epoll_fd);
}

int neap_metrics_server_open(struct neap_world *world, const char *address, uint16_t port,
  struct neap_metrics_server **server, struct neap_error *err)
{
  char text[2 * NEAP_ADDR_TEXT];
  struct neap_addr local;
  if (!address) address = "127.0.0.1";
  snprintf(text, sizeof text, strchr(address, ':') ? "[%s]:%u" : "%s:%u", address, port);
  if (!neap_addr_parse(text, &local) || local.kind != NEAP_ADDR_IP)
    return neap_error(err, NEAP_CONFIG,
      "expected a numeric IP address such as 127.0.0.1 or ::1, got '%.64s'", address);
  struct neap_metrics_server *s = calloc(1, sizeof *s);
  if (!s) return neap_real_error(err, ENOMEM, "cannot listen on %s", text);
  s->real = (struct real *)world;
  int error = start(s, &local);
  if (error) {
    close_descriptors(s);
    free(s);
    return neap_real_error(err, error, "cannot listen on %s", text);
  }
  neap_link_init(&s->connections);
  neap_link_insert_before(&s->real->metrics_servers, &s->link);
  s->poll.data = s;
  uv_poll_start(&s->poll, UV_READABLE, on_ready);
  world->class->wake(world); /* libuv adds the descriptor to its epoll set in the next step. */
  uv_unref((uv_handle_t *)&s->poll);
  *server = s;
  return 0;
}

uint16_t neap_metrics_server_port(const struct neap_metrics_server *server)
{
  return server->port;
}

static void on_closed(uv_handle_t *handle)
{
  struct neap_metrics_server *s = handle->data;
  s->real->closing--;
  free(s);
}

void neap_metrics_server_close(struct neap_metrics_server *server)
{
  while (oldest(server)) close_connection(server, oldest(server));
  neap_link_remove(&server->link);
  server->real->closing++;
  uv_close((uv_handle_t *)&server->poll, on_closed);
  close_descriptors(server);
}

void neap_real_close_metrics_servers(struct real *real)
{
  struct neap_link *servers = &real->metrics_servers;
  while (!neap_list_empty(servers))
    neap_metrics_server_close(NEAP_CONTAINER_OF(servers->next, struct neap_metrics_server, link));
}
