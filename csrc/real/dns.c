/* Name resolution with the C library: like `getent`, or DNS alone for SRV or a given server.
 *
 * A query consists of lookups, each of which is a job (job.c). The first tries the search domains
 * as resolv.conf prescribes. An SRV answer adds a lookup for each target.
 *
 * A search domain whose server is silent holds up the first lookup for many seconds. A query that
 * is slow therefore also looks up the name as it is, and reports addresses as they arrive. The
 * search still runs to its end, because the name may mean something else in a search domain.
 *
 * getaddrinfo() cannot return SRV records or use a given server. res_search() does that.
 *
 * The timeout, the search and the server are set in `_res`, which glibc keeps for each thread.
 * Other C libraries ignore it, so they keep their own timeouts and cannot use a given server.
 *
 * After a truncated answer, glibc asks again over TCP, where it has no timeout. A job therefore
 * leaves the lookup to a second thread, and shuts down a connection that outlasts the timeout.
 * glibc then goes on as after any failure of that server.
 *
 * A DNS library would not find the names that only NSS knows, such as those of mDNS. */

#include "base/alloc.h"
#include "real/private.h"

#include <arpa/nameser.h>
#include <fcntl.h>
#include <netdb.h>
#include <resolv.h>
#include <stdio.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

/* A query is slow after this time. It allows for a few round trips to a distant server. */
#define SLOW_QUERY_TIME NEAP_MS(500)

/* Time to wait at first for a server before trying the next. With the system's default of five
 * seconds, a dead first server would outlast a join. */
enum { SERVER_TIMEOUT_SECONDS = 1 };

/* A cancelled lookup keeps its threads until it returns, which it may never do in an NSS module.
 * With this many for one name, no more are started. The value is a guess. */
enum { MAX_CANCELLED_LOOKUPS = 16 };

static const char NOT_FOUND[] = "Domain name not found";
static const char NO_RECORD[] = "the name has no record of this type";
static const char NO_ANSWER[] = "no answer from the name server";
static const char SERVER_FAILED[] = "the name server is unreachable or reports a failure";
static const char SYSTEM_FAILED[] = "the system's resolver has failed";

enum lookup_kind { SEARCH, AS_IS, TARGET };

struct target {
  char name[NEAP_DNS_NAME_SIZE];
  uint16_t port;
};

struct lookup {
  struct real_job job;
  struct neap_link link;     /* Node in resolver->lookups. */
  struct resolver *resolver; /* Borrowed; not for the thread. */
  enum lookup_kind kind;
  struct target target;
  bool is_srv;
  uint8_t addr_size;
  struct neap_addr server;
  /* `_res` of the thread that resolves, or NULL. Borrowed until that thread is joined. */
  const volatile struct __res_state *_Atomic state;

  const char *error; /* Static; NULL if count is not 0. */
  uint32_t count;
  union {
    struct neap_addr addrs[NEAP_DNS_MAX_ADDRS];
    struct target targets[NEAP_DNS_MAX_ADDRS]; /* If is_srv. */
  };
};

struct resolver {
  struct neap_dns_query *query; /* Borrowed. */
  struct neap_link lookups;     /* Those that are running. */
  struct neap_timer slow_timer; /* Runs until the query is slow. */
  bool has_answer;              /* The name itself has been resolved. */
};

/* ---- A lookup's thread. Functions return NULL or an error. ---- */

/* glibc has no function for this. It keeps IPv6 addresses in allocated memory. */
static const char *use_server(const struct neap_addr *server)
{
#ifdef __GLIBC__
  struct sockaddr_storage name;
  neap_real_sockaddr(server, &name);
  for (int i = 0; i < _res.nscount; i++) {
    free(_res._u._ext.nsaddrs[i]);
    _res._u._ext.nsaddrs[i] = NULL;
  }
  _res.nscount = 1;
  if (server->size == 4) {
    memcpy(_res.nsaddr_list, &name, sizeof *_res.nsaddr_list);
    return NULL;
  }
  struct sockaddr_in6 *ipv6 = neap_malloc(sizeof *ipv6);
  _res.nsaddr_list[0].sin_family = AF_UNSPEC;
  _res._u._ext.nsaddrs[0] = memcpy(ipv6, &name, sizeof *ipv6);
  return NULL;
#else
  return "dns_address needs glibc; name the server in /etc/resolv.conf instead";
#endif
}

static const char *call_getaddrinfo(struct lookup *l, uint8_t addr_size)
{
  struct addrinfo *list,
    hints = {.ai_family = addr_size == 16 ? AF_INET6 : AF_INET, .ai_socktype = SOCK_STREAM};
  int status = getaddrinfo(l->target.name, NULL, &hints, &list);
  if (status == EAI_NONAME) return NOT_FOUND;
  if (status == EAI_NODATA || status == EAI_ADDRFAMILY) return NO_RECORD;
  if (status) return status == EAI_AGAIN || status == EAI_FAIL ? SERVER_FAILED : SYSTEM_FAILED;
  for (const struct addrinfo *a = list; a && l->count < NEAP_DNS_MAX_ADDRS; a = a->ai_next) {
    struct sockaddr_storage name = {0};
    memcpy(&name, a->ai_addr, a->ai_addrlen);
    l->addrs[l->count++] = neap_real_addr(&name);
  }
  freeaddrinfo(list);
  return NULL;
}

static void read_srv(struct lookup *l, const ns_msg *message, const ns_rr *record)
{
  enum { PORT_OFFSET = 4, NAME_OFFSET = 6 }; /* RFC 2782 */
  struct target *target = &l->targets[l->count];
  if (record->rdlength <= NAME_OFFSET) return;
  target->port = (uint16_t)ns_get16(record->rdata + PORT_OFFSET);
  int name_len = dn_expand(ns_msg_base(*message), ns_msg_end(*message), record->rdata + NAME_OFFSET,
    target->name, sizeof target->name);
  if (name_len > 0) l->count++;
}

static const char *call_res_search(struct lookup *l, uint8_t addr_size)
{
  uint8_t answer[NS_MAXMSG];
  ns_type type = l->is_srv ? ns_t_srv : addr_size == 16 ? ns_t_aaaa : ns_t_a;
  ns_msg message;
  ns_rr record;
  int len = res_search(l->target.name, ns_c_in, (int)type, answer, sizeof answer);
  if (len < 0 && h_errno == HOST_NOT_FOUND) return NOT_FOUND;
  if (len < 0 && h_errno == NO_DATA) return NO_RECORD;
  if (len < 0 || len > NS_MAXMSG || ns_initparse(answer, len, &message)) return SERVER_FAILED;
  for (int i = 0; l->count < NEAP_DNS_MAX_ADDRS && !ns_parserr(&message, ns_s_an, i, &record);
    i++) {
    if (ns_rr_type(record) != type) continue;
    if (l->is_srv) {
      read_srv(l, &message, &record);
    } else if (record.rdlength == addr_size) {
      l->addrs[l->count] = (struct neap_addr){.kind = NEAP_ADDR_IP, .size = addr_size};
      memcpy(l->addrs[l->count++].bytes, record.rdata, addr_size);
    }
  }
  return l->count ? NULL : NO_RECORD;
}

/* Tries a short timeout first. If that has expired somewhere, the result is not reliable. */
static const char *resolve_name(struct lookup *l, uint8_t addr_size)
{
  const char *error = NULL;
  bool needs_server = l->is_srv || !neap_addr_none(&l->server);
  const int timeouts[] = {SERVER_TIMEOUT_SECONDS, _res.retrans};
  for (size_t i = 0; i < sizeof timeouts / sizeof *timeouts; i++) {
    uint64_t start = neap_real_clock();
    _res.retrans = timeouts[i];
    error = needs_server ? call_res_search(l, addr_size) : call_getaddrinfo(l, addr_size);
    _res.retrans = timeouts[1];
    if (!error || neap_real_clock() - start < NEAP_S(SERVER_TIMEOUT_SECONDS) / 2) return error;
  }
  return error == SERVER_FAILED ? NO_ANSWER : error; /* The C library reports both alike. */
}

static void *run_resolver(void *context)
{
  struct lookup *l = context;
  if (res_init()) return NULL;
#ifdef __GLIBC__
  l->state = &_res;
#endif
  if (l->kind != SEARCH) _res.options &= ~(unsigned long)(RES_DNSRCH | RES_DEFNAMES);
  l->error = neap_addr_none(&l->server) ? NULL : use_server(&l->server);
  if (l->error) return NULL;
  l->error = resolve_name(l, l->addr_size);
  if ((l->error == NOT_FOUND || l->error == NO_RECORD) && !l->is_srv &&
      !resolve_name(l, l->addr_size == 4 ? 16 : 4))
    l->error = NULL;
  return NULL;
}

/* Returns a number that identifies the socket `fd`, or 0 if that is not open. */
static ino_t identify_socket(int fd)
{
  struct stat status;
  return fstat(fd, &status) ? 0 : status.st_ino;
}

static void run_lookup(struct real_job *job)
{
  struct lookup *l = (struct lookup *)job;
  pthread_t thread;
  ino_t connection = 0;
  int age_seconds = 0;
  l->error = SYSTEM_FAILED;
  if (pthread_create(&thread, NULL, run_resolver, l)) return;
  for (;;) {
    struct timespec next_check;
    clock_gettime(CLOCK_REALTIME, &next_check);
    next_check.tv_sec++;
    if (!pthread_timedjoin_np(thread, NULL, &next_check)) return;
    int fd = l->state ? l->state->_vcsock : -1;
    ino_t previous = connection;
    connection = identify_socket(fd);
    age_seconds = connection == previous ? age_seconds + 1 : 0;
    if (!connection || !age_seconds || age_seconds < l->state->retrans) continue;
    /* glibc may close `fd` at any time, and the number may then be reused. A copy stays valid. */
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (identify_socket(copy) == connection) shutdown(copy, SHUT_RDWR);
    if (copy >= 0) close(copy);
  }
}

/* ---- The event loop's thread ---- */

static void on_lookup_done(struct real_job *job);

static void add_addr(struct neap_dns_query *query, struct neap_addr addr, uint16_t port)
{
  addr.port = port;
  for (uint32_t i = 0; i < query->count; i++)
    if (neap_addr_equal(&query->addrs[i], &addr)) return;
  if (query->count < NEAP_DNS_MAX_ADDRS) query->addrs[query->count++] = addr;
}

static uint32_t count_cancelled(struct real *real, const char *name)
{
  uint32_t count = 0;
  neap_list_each (struct real_job, job, &real->jobs)
    if (job->run == run_lookup && !job->done && !strcmp(((struct lookup *)job)->target.name, name))
      count++;
  return count;
}

static void start_lookup(struct resolver *r, enum lookup_kind kind, const char *name, uint16_t port)
{
  struct neap_dns_query *query = r->query;
  struct real *real = (struct real *)neap_world_of(query->done.layer);
  struct lookup *l = neap_calloc(1, sizeof *l);
  l->job.run = run_lookup;
  l->job.done = on_lookup_done;
  l->resolver = r;
  l->kind = kind;
  snprintf(l->target.name, sizeof l->target.name, "%s", name);
  l->target.port = port;
  l->is_srv = query->is_srv && kind != TARGET;
  l->addr_size = query->addr_size;
  l->server = query->server;
  bool has_room = count_cancelled(real, name) < MAX_CANCELLED_LOOKUPS;
  int error = has_room ? neap_real_job_start(real, &l->job) : ETIMEDOUT;
  if (!error) {
    neap_link_insert_before(&r->lookups, &l->link);
    return;
  }
  if (!*query->error.text) neap_real_error(&query->error, error, "cannot start a lookup");
  free(l);
}

static void cancel_lookups(struct resolver *r, enum lookup_kind kind)
{
  neap_list_each (struct lookup, l, &r->lookups) {
    if (l->kind != kind) continue;
    l->job.done = NULL;
    neap_link_remove(&l->link);
  }
}

static void free_resolver(struct resolver *r)
{
  for (enum lookup_kind kind = SEARCH; kind <= TARGET; kind++) cancel_lookups(r, kind);
  neap_timer_stop(&r->slow_timer);
  r->query->pending = NULL;
  free(r);
}

/* Reports the results if all lookups are over, or if a slow query has some. May free `r`. */
static void report_results(struct resolver *r)
{
  struct neap_dns_query *query = r->query;
  bool is_over = neap_list_empty(&r->lookups);
  if (!is_over && (r->slow_timer.armed || !query->count)) return;
  query->is_partial = !is_over;
  neap_timer_start(query->done.layer, &query->done, 0);
  if (is_over) free_resolver(r);
}

static void record_error(struct resolver *r, const struct lookup *l)
{
  struct neap_error *err = &r->query->error;
  if (l->kind == SEARCH && !r->has_answer) {
    *err = (struct neap_error){""};
    neap_error(err, NEAP_ADDRESS, "%s", l->error);
  } else if (l->kind == AS_IS && l->error == NOT_FOUND) {
    neap_error(err, NEAP_ADDRESS, "not found as it is, and no answer for a search domain");
  } else if (l->kind == TARGET && !*err->text) {
    neap_error(err, NEAP_ADDRESS, "target %s: %s", l->target.name, l->error);
  }
}

static void on_lookup_done(struct real_job *job)
{
  struct lookup *l = (struct lookup *)job;
  struct resolver *r = l->resolver;
  neap_link_remove(&l->link);
  if (l->kind == SEARCH) cancel_lookups(r, AS_IS); /* A search that fails has tried that too. */
  if (l->error) {
    record_error(r, l);
  } else if (!r->has_answer) {
    r->has_answer = true;
    *r->query->error.text = '\0';
  }
  for (uint32_t i = 0; i < l->count; i++) {
    if (l->is_srv)
      start_lookup(r, TARGET, l->targets[i].name, l->targets[i].port);
    else
      add_addr(r->query, l->addrs[i], l->target.port);
  }
  report_results(r);
}

static void on_slow_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct resolver *r = NEAP_CONTAINER_OF(timer, struct resolver, slow_timer);
  const char *name = r->query->name, *dot = strrchr(name, '.');
  if (!r->has_answer && dot && dot[1]) start_lookup(r, AS_IS, name, 0);
  report_results(r);
}

/* Returns the address that `name` stands for without a lookup, as text, or else `name`. localhost
 * needs neither /etc/hosts nor a server (RFC 6761). */
static const char *expand_localhost(const char *name, uint8_t addr_size)
{
  if (strcasecmp(name, "localhost") && strcasecmp(name, "localhost.")) return name;
  return addr_size == 16 ? "::1" : "127.0.0.1";
}

void neap_real_dns_start(struct neap_dns_query *query)
{
  struct neap_layer *layer = query->done.layer;
  NEAP_ASSERT(!query->pending);
  *query->error.text = '\0';
  query->is_partial = false;
  query->count =
    neap_addr_parse_host(expand_localhost(query->name, query->addr_size), query->addrs);
  if (query->count) {
    neap_timer_start(layer, &query->done, 0);
    return;
  }
  struct resolver *r = query->pending = neap_malloc(sizeof *r);
  *r = (struct resolver){.query = query};
  neap_link_init(&r->lookups);
  neap_timer_init(layer, &r->slow_timer, on_slow_timer);
  neap_timer_start(layer, &r->slow_timer, SLOW_QUERY_TIME);
  start_lookup(r, SEARCH, query->name, 0);
  report_results(r);
}

void neap_real_dns_cancel(struct neap_dns_query *query)
{
  if (query->pending) free_resolver(query->pending);
  neap_timer_stop(&query->done);
}
