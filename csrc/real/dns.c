/* Name resolution with c-ares, whose sockets and timeouts run on the event loop.
 *
 * Each query has its own c-ares channel. It can thus have its own server and be cancelled alone,
 * and it sees the current /etc/resolv.conf and /etc/hosts. Numeric addresses need no channel. */

#include "real/private.h"

#define CARES_NO_DEPRECATED /* The replacements are missing from Debian 12. */
#include <ares.h>
#include <arpa/nameser.h>
#include <stdlib.h>

/* The first timeout for a server, in milliseconds, and the number of tries. The system's default
 * of five seconds would leave no time to try a second server. */
enum { TIMEOUT_MS = 1000, TRIES = 4 };

struct resolver {
  struct real *real;
  struct neap_dns_query *query; /* Borrowed. */
  ares_channel channel;
  struct neap_link sockets;
  struct neap_timer timer;
  uint32_t outstanding; /* Lookups whose callback has not run. */
};

struct resolver_socket {
  uv_poll_t poll;
  struct neap_link link;
  struct real *real;
  struct resolver *resolver; /* Borrowed; invalid once the handle is closing. */
  int fd;
};

/* A lookup of the addresses of one name. */
struct lookup {
  struct resolver *resolver;
  uint16_t port;
  char name[]; /* The target of an SRV record, or empty. */
};

/* ---- Lookups ---- */

static void set_error(struct neap_dns_query *query, const char *target, int status)
{
  if (*query->error.text || status == ARES_EDESTRUCTION) return;
  neap_error(&query->error, NEAP_ADDRESS, "%s", ares_strerror(status));
  if (*target) neap_error(&query->error, NEAP_ADDRESS, "target %s", target);
}

static void on_addresses(void *context, int status, int timeouts, struct ares_addrinfo *info)
{
  struct lookup *lookup = context;
  struct neap_dns_query *query = lookup->resolver->query;
  bool is_found = false;
  for (struct ares_addrinfo_node *node = info ? info->nodes : NULL; node; node = node->ai_next) {
    struct sockaddr_storage name = {0};
    memcpy(&name, node->ai_addr, node->ai_addrlen);
    struct neap_addr addr = neap_real_addr(&name);
    addr.port = lookup->port;
    if (addr.size != query->addr_size) continue;
    is_found = true;
    if (query->count < NEAP_DNS_MAX_ADDRS) query->addrs[query->count++] = addr;
  }
  if (!is_found) set_error(query, lookup->name, status ? status : ARES_ENODATA);
  if (info) ares_freeaddrinfo(info);
  lookup->resolver->outstanding--;
  free(lookup);
}

static void look_up(struct resolver *r, const char *name, uint16_t port)
{
  struct ares_addrinfo_hints hints = {
    .ai_flags = ARES_AI_NOSORT, .ai_family = r->query->addr_size == 16 ? AF_INET6 : AF_INET};
  struct lookup *lookup = calloc(1, sizeof *lookup + strlen(name) + 1);
  NEAP_ASSERT(lookup);
  lookup->resolver = r;
  lookup->port = port;
  if (r->query->is_srv) strcpy(lookup->name, name);
  r->outstanding++;
  ares_getaddrinfo(r->channel, name, NULL, &hints, on_addresses, lookup);
}

static void on_srv(void *context, int status, int timeouts, unsigned char *answer, int len)
{
  struct resolver *r = context;
  struct ares_srv_reply *records = NULL;
  uint32_t count = 0;
  if (!status) status = ares_parse_srv_reply(answer, len, &records);
  if (!records) set_error(r->query, "", status ? status : ARES_ENODATA);
  for (struct ares_srv_reply *srv = records; srv && count++ < NEAP_DNS_MAX_ADDRS; srv = srv->next)
    look_up(r, srv->host, srv->port);
  ares_free_data(records);
  r->outstanding--;
}

/* ---- The event loop ---- */

static void free_resolver(struct resolver *r)
{
  ares_destroy(r->channel); /* Calls the remaining callbacks, and closes the sockets. */
  NEAP_ASSERT(neap_list_empty(&r->sockets));
  neap_timer_stop(&r->timer);
  r->query->pending = NULL;
  free(r);
}

/* Ends the query if all lookups are over, and otherwise waits for the next timeout of c-ares. */
static void advance(struct resolver *r)
{
  struct neap_timer *done = &r->query->done;
  struct timeval limit = {.tv_sec = 1}, storage;
  if (!r->outstanding) {
    free_resolver(r);
    neap_timer_start(done->layer, done, 0);
    return;
  }
  const struct timeval *next = ares_timeout(r->channel, &limit, &storage);
  neap_timer_start(done->layer, &r->timer, NEAP_S(next->tv_sec) + NEAP_US(next->tv_usec));
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct resolver *r = NEAP_CONTAINER_OF(timer, struct resolver, timer);
  ares_process_fd(r->channel, ARES_SOCKET_BAD, ARES_SOCKET_BAD);
  advance(r);
}

static void on_socket_ready(uv_poll_t *poll, int status, int events)
{
  struct resolver_socket *sock = poll->data;
  struct resolver *r = sock->resolver;
  if (status < 0) { /* libuv stops polling a socket that has an error, which c-ares must read. */
    events = UV_READABLE | UV_WRITABLE;
    uv_poll_start(poll, UV_READABLE, on_socket_ready);
  }
  ares_process_fd(r->channel, events & UV_READABLE ? sock->fd : ARES_SOCKET_BAD,
    events & UV_WRITABLE ? sock->fd : ARES_SOCKET_BAD);
  advance(r);
}

static void on_socket_closed(uv_handle_t *handle)
{
  struct resolver_socket *sock = handle->data;
  sock->real->closing--;
  free(sock);
}

/* Returns the entry for `fd`, creating it if necessary, or NULL if libuv refuses the descriptor. */
static struct resolver_socket *socket_of(struct resolver *r, int fd)
{
  struct resolver_socket *sock;
  for (struct neap_link *l = r->sockets.next; l != &r->sockets; l = l->next) {
    sock = NEAP_CONTAINER_OF(l, struct resolver_socket, link);
    if (sock->fd == fd) return sock;
  }
  sock = malloc(sizeof *sock);
  NEAP_ASSERT(sock);
  *sock = (struct resolver_socket){.real = r->real, .resolver = r, .fd = fd};
  if (uv_poll_init(&r->real->loop, &sock->poll, fd)) {
    free(sock);
    return NULL;
  }
  sock->poll.data = sock;
  neap_link_insert_before(&r->sockets, &sock->link);
  return sock;
}

/* Called by c-ares when its interest in a socket changes, and before it closes one. */
static void on_socket_state(void *context, ares_socket_t fd, int readable, int writable)
{
  struct resolver_socket *sock = socket_of(context, fd);
  int events = (readable ? UV_READABLE : 0) | (writable ? UV_WRITABLE : 0);
  if (!sock) return;
  if (events) {
    uv_poll_start(&sock->poll, events, on_socket_ready);
    return;
  }
  neap_link_remove(&sock->link);
  sock->real->closing++;
  uv_close((uv_handle_t *)&sock->poll, on_socket_closed);
}

/* ---- Queries ---- */

/* Returns a c-ares status. Only Windows needs ares_library_init(). */
static int open_channel(struct resolver *r)
{
  char server[NEAP_ADDR_TEXT];
  struct ares_options options = {.timeout = TIMEOUT_MS,
    .tries = TRIES,
    .sock_state_cb = on_socket_state,
    .sock_state_cb_data = r};
  int status = ares_init_options(
    &r->channel, &options, ARES_OPT_TIMEOUTMS | ARES_OPT_TRIES | ARES_OPT_SOCK_STATE_CB);
  if (status || neap_addr_none(&r->query->server)) return status;
  status = ares_set_servers_ports_csv(r->channel, neap_addr_text(&r->query->server, server));
  if (status) ares_destroy(r->channel);
  return status;
}

void neap_real_dns_start(struct neap_dns_query *query)
{
  struct neap_layer *layer = query->done.layer;
  *query->error.text = '\0';
  query->count = neap_addr_parse_host(query->name, query->addrs);
  if (query->count) {
    neap_timer_start(layer, &query->done, 0);
    return;
  }
  struct resolver *r = malloc(sizeof *r);
  NEAP_ASSERT(r);
  *r = (struct resolver){.real = (struct real *)neap_world_of(layer), .query = query};
  neap_link_init(&r->sockets);
  neap_timer_init(layer, &r->timer, on_timer);
  int status = open_channel(r);
  if (status) {
    free(r);
    set_error(query, "", status);
    neap_timer_start(layer, &query->done, 0);
    return;
  }
  query->pending = r;
  if (query->is_srv) {
    r->outstanding++;
    ares_search(r->channel, query->name, ns_c_in, ns_t_srv, on_srv, r);
  } else {
    look_up(r, query->name, 0);
  }
  advance(r);
}

void neap_real_dns_cancel(struct neap_dns_query *query)
{
  if (query->pending) free_resolver(query->pending);
  neap_timer_stop(&query->done);
}
