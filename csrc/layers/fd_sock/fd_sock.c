/* The ring and the suspicions of fd_sock. See fd_sock.h for the algorithm. */

#include "layers/fd_sock/fd_sock.h"

#include "wire/compat.h"

#include <stdio.h>

/* Delay before reconnecting to a member that closed the connection or was wrongly suspected. It
 * lets the view after a leave arrive, and limits the load if a middlebox resets each connection. */
#define RECONNECT_DELAY NEAP_S(1)

/* Delay before the first repetition of a suspicion. On a LAN, the new view arrives well before. */
#define FIRST_SUSPECT_DELAY NEAP_MS(250)
/* The delay doubles up to this value, which is JGroups' suspect_msg_interval. */
#define MAX_SUSPECT_DELAY NEAP_S(5)

/* Below the time after which firewalls and proxies forget an idle connection. TCP's own keepalive
 * does not get past a proxy, but must do for a JGroups neighbor. */
#define KEEPALIVE_INTERVAL NEAP_S(20)

/* In a view of two, a JGroups member gets this long to open the shared connection. If both members
 * connect at once, it may discard its own attempt and suspect this member. */
#define JGROUPS_HEAD_START NEAP_MS(250)

enum {
  WARN_AFTER_FAILURES = 3, /* Fewer failed rounds can be the result of packet loss. */
};

struct ring_peer {
  struct neap_peer *peer; /* Borrowed. */
  const char *suspicion;  /* Why the member is suspected, or NULL if it is not. */
  bool first_hand;        /* The suspicion is this member's own, so it multicasts SUSPECT. */
  bool passed_up;         /* verify_suspect has been told of the suspicion. */
  uint32_t failures;      /* Consecutive rounds in which no candidate port led to the member. */
  uint32_t live_failures; /* Failed rounds during which the member was known to be alive. */
  bool heard;             /* It has been seen alive since the last failed round. */
  uint64_t refused_until; /* Its transport port counts as closed until this time. */
};

#define AT(member) offsetof(struct fd_sock, member)
static const struct neap_attr fd_sock_attrs[] = {
  {NEAP_PARAM, "offset", AT(offset), "ports", 100, 0, 65535,
    .doc = "Distance from a member's transport port to the TCP port on which it listens. Must be "
           "the same at all members."},
  {NEAP_PARAM, "port_range", AT(port_range), "ports", 3, 0, 100,
    .doc = "Number of following ports to try, both for listening and for connecting."},
  /* The default allows for one retransmitted SYN. */
  {NEAP_PARAM, "connect_timeout", AT(connect_timeout), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(60),
    .live = NEAP_TICK,
    .doc = "Time that the other side of a new connection has to identify itself as a member, and "
           "that a neighbor has to answer a keepalive. A "
           "change applies to the next connection."},
  {NEAP_GAUGE, "local_port", AT(local_port), "port",
    .doc = "TCP port on which this member listens, or 0 if it could not bind one."},
  {NEAP_GAUGE, "connected", AT(connected), "members",
    .doc = "1 while this member monitors its neighbor through a connection, otherwise 0."},
  {NEAP_GAUGE, "open_connections", AT(open_connections), "connections",
    .doc = "Number of incoming and outgoing TCP connections, at most 16."},
  {NEAP_GAUGE, "suspects", AT(suspects), "members",
    .doc = "Number of members currently suspected, by this member or by another."},
  {NEAP_COUNTER, "connects", AT(connects), "connections",
    .doc = "Number of times this member connected to its neighbor."},
  {NEAP_COUNTER, "connect_failures", AT(connect_failures), "times",
    .doc = "Number of times none of the neighbor's candidate ports led to it."},
  {NEAP_COUNTER, "suspected", AT(suspected), "members",
    .doc = "Number of times a member was suspected, by this member or by another."},
  {NEAP_COUNTER, "unsuspected", AT(unsuspected), "members",
    .doc = "Number of suspicions that were withdrawn."},
  {NEAP_COUNTER, "malformed", AT(malformed), "times",
    .doc = "Number of messages dropped and connections closed because of invalid input."},
  {NEAP_END},
};

static struct ring_peer *peer_state(struct fd_sock *f, struct neap_peer *peer)
{
  struct ring_peer *p = neap_peer_state(&f->layer, peer);
  p->peer = peer;
  return p;
}

/* Returns the first unsuspected member from `rank` on, wrapping around. It may be this member. */
static struct neap_peer *next_unsuspected(const struct fd_sock *f, uint32_t rank)
{
  const struct neap_view *view = f->layer.view;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[(rank + i) % view->count];
    const struct ring_peer *p = neap_peer_state_find(&f->layer, peer);
    if (!p || !p->suspicion) return peer;
  }
  return neap_self(&f->layer);
}

/* Sends CONNECT or CONNECT_RSP as a datagram, to test a transport port. JGroups ignores both. */
static void send_port_test(struct fd_sock *f, struct neap_peer *to, int8_t type)
{
  struct neap_msg *m = neap_msg_new_internal(&f->layer, to, 0);
  fd_sock_put_header(f, m, type);
  neap_pass_down_msg(&f->layer, m);
}

/* Multicasts SUSPECT or UNSUSPECT for one member. */
static void multicast(struct fd_sock *f, int8_t type, const struct neap_peer *member)
{
  uint8_t bytes[FD_SOCK_MAX_FRAME];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_msg *m = neap_msg_new_internal(&f->layer, NULL, 0);
  neap_write_u32(&w, 1);
  neap_write_addr(&w, &member->addr);
  neap_msg_init_body(m, bytes, (uint32_t)(w.at - bytes));
  fd_sock_put_header(f, m, type)->members = neap_msg_split_body(m, 0);
  m->type = NEAP_TYPE_EMPTY;
  neap_pass_down_msg(&f->layer, m);
}

/* ---- The ring ---- */

/* Gives up the connection to the neighbor, and starts a round of attempts after `delay`. */
static void reconnect(struct fd_sock *f, uint64_t delay)
{
  fd_sock_disconnect(f);
  f->connected = 0;
  f->layer.bypass_disabled = false;
  if (f->neighbor)
    neap_timer_start(&f->layer, &f->ring_timer, delay);
  else
    neap_timer_stop(&f->ring_timer);
}

/* Selects the neighbor. If it has changed, connects to it after `delay`. */
static void update_neighbor(struct fd_sock *f, uint64_t delay)
{
  const struct neap_view *view = f->layer.view;
  struct neap_peer *next =
    next_unsuspected(f, (uint32_t)(neap_rank(view, neap_self(&f->layer)) + 1));
  if (next->self) next = NULL;
  if (next == f->neighbor) return;
  neap_peer_unref(f->neighbor);
  f->neighbor = neap_peer_ref(next);
  f->was_reset = false;
  if (next && neap_peer_is_jgroups(next) && view->count == 2) delay += JGROUPS_HEAD_START;
  f->neighbor_addr = (struct neap_addr){0};
  reconnect(f, delay);
}

static void suspect_if_dead(struct fd_sock *f, struct ring_peer *p);

static void on_round_failed(struct fd_sock *f)
{
  struct ring_peer *p = peer_state(f, f->neighbor);
  char name[NEAP_ADDR_TEXT], text[NEAP_ADDR_TEXT];
  f->connect_failures++;
  /* A member that is silent as well is down or cut off, which is for fd_all to report. */
  if (p->heard && !neap_addr_none(&f->neighbor_addr) && ++p->live_failures == WARN_AFTER_FAILURES) {
    struct neap_addr addr = fd_sock_candidate(f, f->neighbor_addr, 0);
    neap_warn(&f->layer, p->peer,
      "cannot connect to %s at TCP %s (firewall?); its crash will be detected late; "
      "also check fd_sock.offset and, behind NAT, its external_port",
      neap_peer_text(p->peer, name), neap_addr_text(&addr, text));
  }
  reconnect(f, fd_sock_backoff(++p->failures));
  p->heard = false;
  f->layer.bypass_disabled = true; /* fd_sock_up() must see all traffic in order to set `heard`. */
  send_port_test(f, p->peer, NEAP_FD_SOCK_CONNECT); /* This also looks up an unknown address. */
  suspect_if_dead(f, p);
}

static void try_next_port(struct fd_sock *f)
{
  fd_sock_disconnect(f);
  while (!neap_addr_none(&f->neighbor_addr) && f->next_port <= f->port_range) {
    struct neap_addr addr = fd_sock_candidate(f, f->neighbor_addr, f->next_port++);
    if (!fd_sock_connect(f, &addr)) continue;
    neap_timer_start(&f->layer, &f->ring_timer, f->connect_timeout);
    return;
  }
  on_round_failed(f);
}

static void start_round(struct fd_sock *f, const struct neap_addr *neighbor_addr)
{
  f->neighbor_addr = *neighbor_addr;
  f->connected = 0;
  f->next_port = 0;
  try_next_port(f);
}

static void keep_alive(struct fd_sock *f)
{
  if (neap_peer_is_jgroups(f->neighbor)) {
    neap_timer_start(&f->layer, &f->ring_timer, KEEPALIVE_INTERVAL);
  } else if (f->awaiting_keepalive) {
    reconnect(f, 0);
  } else {
    f->awaiting_keepalive = true;
    fd_sock_send_keepalive(f, f->neighbor_conn);
    neap_timer_start(&f->layer, &f->ring_timer, f->connect_timeout);
  }
}

/* Called when the connected neighbor has answered a keepalive. */
void fd_sock_on_keepalive(struct fd_sock *f)
{
  f->awaiting_keepalive = false;
  neap_timer_start(&f->layer, &f->ring_timer, KEEPALIVE_INTERVAL);
}

static void on_ring_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  if (f->connected) {
    keep_alive(f);
    return;
  }
  if (f->neighbor_conn) {
    f->was_reset = false; /* A dead process would have refused at once. */
    try_next_port(f);
    return;
  }
  struct neap_event query = NEAP_EVENT(get_physical_addr, .peer = neap_peer_ref(f->neighbor));
  neap_ask_down(layer, &query);
  start_round(f, &query.get_physical_addr.addr);
  neap_event_release(&query);
}

/* Starts a new round of attempts if the neighbor has moved since the last one. */
static void on_neighbor_resolved(struct fd_sock *f, const struct neap_addr *addr)
{
  struct ring_peer *p = peer_state(f, f->neighbor);
  bool has_tried = p->failures || !neap_addr_none(&f->neighbor_addr);
  if (!has_tried || neap_addr_none(addr) || neap_addr_equal(addr, &f->neighbor_addr)) return;
  p->failures = 0;
  p->heard = false;
  start_round(f, addr);
}

static void read_local_addresses(struct fd_sock *f)
{
  struct neap_event query = NEAP_EVENT(get_physical_addr);
  neap_ask_down(&f->layer, &query);
  f->advertised = query.get_physical_addr.addr;
  f->local = query.get_physical_addr.local_addr;
  f->version = (uint16_t)query.get_physical_addr.version;
}

static void on_local_address_changed(struct fd_sock *f)
{
  read_local_addresses(f);
  fd_sock_close_all(f, true);
  fd_sock_listen(&f->layer, &f->listen_timer);
  reconnect(f, 0);
}

/* Called when the neighbor has identified itself on f->neighbor_conn. */
void fd_sock_on_connected(struct fd_sock *f)
{
  *peer_state(f, f->neighbor) = (struct ring_peer){.peer = f->neighbor};
  f->connected = 1;
  f->was_reset = false;
  f->connects++;
  f->layer.bypass_disabled = false;
  fd_sock_on_keepalive(f);
}

/* ---- Suspicions ---- */

static void pass_up_suspicion(struct fd_sock *f, struct ring_peer *p)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(p->peer));
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "%s", p->suspicion);
  p->passed_up = true;
  neap_event_up(&f->layer, &event);
}

/* Passes up the new suspicions if this member would create the view without the suspects. */
static void verify_if_first(struct fd_sock *f)
{
  struct ring_peer *p;
  if (!next_unsuspected(f, 0)->self) return;
  neap_each_peer (&f->layer, p)
    if (p->suspicion && !p->passed_up) pass_up_suspicion(f, p);
}

/* Repeats all suspicions. Verifying again also withdraws one that was confirmed here by mistake. */
static void on_suspect_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  struct ring_peer *p;
  neap_each_peer (layer, p) {
    if (p->first_hand) multicast(f, NEAP_FD_SOCK_SUSPECT, p->peer);
    if (p->suspicion) pass_up_suspicion(f, p);
  }
  f->suspect_delay = neap_min(2 * f->suspect_delay, MAX_SUSPECT_DELAY);
  neap_timer_start(layer, timer, f->suspect_delay);
}

static void suspect(struct fd_sock *f, struct ring_peer *p, const char *reason)
{
  if (p->suspicion) return;
  p->suspicion = reason;
  neap_log_suspicion(&f->layer, p->peer, reason);
  f->suspects++;
  f->suspected++;
  f->suspect_delay = FIRST_SUSPECT_DELAY;
  neap_timer_reduce(&f->layer, &f->suspect_timer, f->suspect_delay);
  verify_if_first(f);
  update_neighbor(f, 0);
}

static void suspect_neighbor(struct fd_sock *f, const char *reason)
{
  struct ring_peer *p = peer_state(f, f->neighbor);
  p->first_hand = true;
  multicast(f, NEAP_FD_SOCK_SUSPECT, p->peer);
  suspect(f, p, reason);
}

/* Suspects the neighbor if none of its candidate ports can be reached, and its connection was reset
 * or its transport port is closed. Ports that were blocked while it was alive prove nothing. */
static void suspect_if_dead(struct fd_sock *f, struct ring_peer *p)
{
  if (p->heard || p->live_failures) return;
  bool has_evidence = f->was_reset || neap_now(&f->layer) < p->refused_until;
  if (p->peer != f->neighbor || !p->failures || !has_evidence) return;
  suspect_neighbor(f, "it accepts no TCP connection");
}

static void on_port_refused(struct fd_sock *f, struct neap_peer *peer)
{
  struct ring_peer *p = peer_state(f, peer);
  p->refused_until = neap_now(&f->layer) + NEAP_ICMP_INTERVAL;
  suspect_if_dead(f, p);
}

static void clear_suspicion(struct fd_sock *f, struct ring_peer *p)
{
  if (p->suspicion && !--f->suspects) neap_timer_stop(&f->suspect_timer);
  p->suspicion = NULL;
  p->first_hand = p->passed_up = false;
}

static void unsuspect(struct fd_sock *f, struct ring_peer *p)
{
  clear_suspicion(f, p);
  neap_log_retraction(&f->layer, p->peer, "another member has verified that it is alive");
  f->unsuspected++;
  p->heard = p->failures > 0;
  update_neighbor(f, neap_max(RECONNECT_DELAY, fd_sock_backoff(p->failures)));
}

/* Called when f->neighbor_conn has ended or leads to the wrong member, after it was set to NULL.
 * `end_code` is that of the socket, or 0 after a close frame or for the wrong member. */
void fd_sock_on_disconnected(struct fd_sock *f, int end_code)
{
  /* A JGroups member may run on Windows, which resets all connections of a dead process. */
  bool is_reset = end_code == NEAP_RESET;
  if (!f->connected) {
    if (is_reset) f->was_reset = false; /* Something has accepted the connection. */
    try_next_port(f);
  } else if (end_code == NEAP_CLOSED || (is_reset && neap_peer_is_jgroups(f->neighbor))) {
    suspect_neighbor(f, "its connection closed");
  } else {
    f->was_reset = is_reset;
    reconnect(f, RECONNECT_DELAY);
  }
}

/* ---- Operations ---- */

static int op_ring(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fd_sock *f = (const struct fd_sock *)layer;
  const struct ring_peer *p;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    if (!p->suspicion && p->peer != f->neighbor) continue;
    const char *state = p->failures ? "unreachable" : "connecting";
    if (f->connected) state = "connected";
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    neap_result_string(result, "state", p->suspicion ? "suspected" : state);
    if (p->suspicion) neap_result_string(result, "reason", p->suspicion);
    neap_result_end(result);
  }
  return 0;
}

static const struct neap_op fd_sock_ops[] = {
  {"ring",
    "Lists the neighbor and the suspects: member, state (connecting, connected, unreachable or "
    "suspected) and the reason for a suspicion.",
    op_ring},
  {0},
};

/* ---- Handlers ---- */

static int fd_sock_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  neap_compat_set_protocol(layer, NEAP_P_FD_SOCK);
  neap_timer_init_background(layer, &f->listen_timer, fd_sock_listen);
  neap_timer_init_background(layer, &f->ring_timer, on_ring_timer);
  neap_timer_init_background(layer, &f->suspect_timer, on_suspect_timer);
  read_local_addresses(f);
  neap_timer_start(layer, &f->listen_timer, 0); /* A layer that this replaces still has the port. */
  if (layer->view) update_neighbor(f, 0);       /* The layer is inserted at run time. */
  return 0;
}

/* Handles SUSPECT or UNSUSPECT from another member. */
static void on_report(struct fd_sock *f, const struct neap_fd_sock_hdr *hdr)
{
  if (!hdr->members.at) return;
  struct neap_addrs members = {.r = neap_reader_of(hdr->members.at, hdr->members.len)};
  struct neap_addr addr;
  members.left = neap_read_u32(&members.r);
  while (neap_addrs_next(&members, &addr)) {
    struct neap_peer *peer = neap_peer_find(f->layer.stack, &addr);
    if (!peer || peer->self || !neap_in_view(f->layer.view, peer)) continue;
    struct ring_peer *p = peer_state(f, peer);
    if (hdr->type == NEAP_FD_SOCK_SUSPECT)
      suspect(f, p, "its connection to another member closed");
    else if (p->suspicion && !p->passed_up) /* Otherwise the local verification decides. */
      unsuspect(f, p);
  }
}

static void on_message(
  struct fd_sock *f, struct neap_peer *from, const struct neap_fd_sock_hdr *hdr)
{
  if (!neap_in_view(f->layer.view, from)) return; /* An excluded member cannot accuse anyone. */
  if (hdr->type == NEAP_FD_SOCK_SUSPECT || hdr->type == NEAP_FD_SOCK_UNSUSPECT)
    on_report(f, hdr);
  else if (hdr->type == NEAP_FD_SOCK_CONNECT)
    send_port_test(f, from, NEAP_FD_SOCK_CONNECT_RSP);
  else if (hdr->type != NEAP_FD_SOCK_CONNECT_RSP)
    f->malformed++;
}

static void fd_sock_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (layer->bypass_disabled && batch->first->from == f->neighbor) {
    peer_state(f, f->neighbor)->heard = true;
    layer->bypass_disabled = false;
  }
  if (!neap_batch_has(batch, layer, 0)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_fd_sock_hdr *hdr = neap_fd_sock_hdr_get(m, layer);
    if (!hdr) {
      neap_batch_push(&out, m);
      continue;
    }
    on_message(f, m->from, hdr);
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static void on_view(struct fd_sock *f, const struct neap_view *view)
{
  struct ring_peer *p;
  neap_each_peer (&f->layer, p) {
    if (neap_in_view(view, p->peer) && !neap_is_reunited(view, p->peer)) continue;
    clear_suspicion(f, p);
    *p = (struct ring_peer){.peer = p->peer};
  }
  /* A reunited neighbor may have closed the connection while this member could not notice. */
  if (f->neighbor && neap_is_reunited(view, f->neighbor)) reconnect(f, 0);
  update_neighbor(f, 0);
  verify_if_first(f);
  fd_sock_expire_connections(f);
}

static void on_verified_alive(struct fd_sock *f, const struct neap_peer *peer)
{
  struct ring_peer *p = neap_peer_state_find(&f->layer, peer);
  if (!p || !p->suspicion) return;
  multicast(f, NEAP_FD_SOCK_UNSUSPECT, peer);
  unsuspect(f, p);
}

static enum neap_verdict fd_sock_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  switch (event->kind) {
  case NEAP_EVENT_PEER_RESOLVED:
    if (event->peer_resolved.peer->self) on_local_address_changed(f);
    if (event->peer_resolved.peer == f->neighbor)
      on_neighbor_resolved(f, &event->peer_resolved.addr);
    break;
  case NEAP_EVENT_PORT_REFUSED:
    if (!event->port_refused.reused) on_port_refused(f, event->port_refused.peer);
    break;
  case NEAP_EVENT_UNSUSPECT:
    if (!up) on_verified_alive(f, event->unsuspect.peer);
    break;
  case NEAP_EVENT_VIEW:
    on_view(f, event->view.view);
    break;
  case NEAP_EVENT_DISCONNECT:
    f->leaving = true;
    break;
  default:
    break;
  }
  return NEAP_PASS;
}

static void fd_sock_close(struct neap_layer *layer)
{
  struct fd_sock *f = (struct fd_sock *)layer;
  fd_sock_close_all(f, f->leaving); /* Closing without leaving counts as a crash. */
  neap_peer_unref(f->neighbor);
}

static void fd_sock_check(const struct neap_layer *layer)
{
  const struct fd_sock *f = (const struct fd_sock *)layer;
  const struct ring_peer *p;
  uint64_t suspects = 0, open = 0;
  neap_each_peer (layer, p) {
    suspects += p->suspicion != NULL;
    NEAP_ASSERT(!p->suspicion || (neap_in_view(layer->view, p->peer) && p->peer != f->neighbor));
  }
  for (unsigned i = 0; i < FD_SOCK_MAX_CONNECTIONS; i++) open += f->connections[i].socket != NULL;
  NEAP_ASSERT(suspects == f->suspects && open == f->open_connections);
  NEAP_ASSERT(f->suspect_timer.armed == (suspects > 0));
  NEAP_ASSERT(!f->connected || f->neighbor_conn);
  NEAP_ASSERT(!f->neighbor_conn || (f->neighbor && f->neighbor_conn->socket));
  NEAP_ASSERT(f->ring_timer.armed == (f->neighbor != NULL));
  NEAP_ASSERT(f->listen_timer.armed == !f->listener);
}

const struct neap_class neap_fd_sock = {
  .name = "fd_sock",
  .doc = "Failure detection: suspects a member at once when its TCP connection closes.",
  .requires = "unicast multicast discovery",
  .requires_above = "view verification",
  .size = sizeof(struct fd_sock),
  .peer_size = sizeof(struct ring_peer),
  .traits = NEAP_DETECTS_FAILURES | NEAP_OPTIONAL,
  .headers = neap_fd_sock_headers,
  .attrs = fd_sock_attrs,
  .ops = fd_sock_ops,
  .readonly = "ring",
  .open = fd_sock_open,
  .up = fd_sock_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = fd_sock_event,
  .close = fd_sock_close,
  .check = fd_sock_check,
};
