/* ping: who is there?  Asked of everybody at once, answered by each on its own.
 *
 *   ann  request to all  ->  bob  answer to ann: bob, joined, not coordinator, place
 *                        ->  cho  answer to ann: cho, joined, coordinator, place
 *
 * A search asks `num_discovery_runs` times within its time and ends early, soon after the
 * first coordinator answered: the others are about as far away, so they get twice as
 * long again as it took, `linger` at most.  Whoever asks tells about itself too, so two
 * that search at the same time find each other even if every answer gets lost.  Names
 * and places that pass by are kept by the peers and by the transport.  A member whose
 * place or name is missing is asked for in the same way: only it answers.
 *
 * The reference asks once.  At 20 % loss that leaves one in three unheard, who then
 * begins a group of its own; eight small packets leave one in three thousand.  Answers
 * to Neap members say how many members the answerer's view has.
 *
 * Invariant: while a search runs its timer is armed; nobody is wanted without a request
 * to come. */

#include <stdio.h>

#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/payload.h"

NEAP_HEADER_ACCESSORS(neap_ping_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_ping_ext_hdr, 1);

/* A request with the largest list of wanted members: 17 bytes each. */
enum { PING_SCRATCH = 32768, PING_WANTED_MAX = 800 };

/* What a record says of its member. */
enum { PING_JOINED = 1, PING_COORDINATOR = 2 };

struct ping_known {
  struct neap_peer *peer;
  struct neap_addr place; /* kind 0: unknown */
  uint64_t search;        /* the last in which it was found */
  uint32_t members;
  uint8_t bits;
  bool wanted, asked; /* to be asked for; asked for, NAMED follows */
};

struct ping {
  struct neap_layer layer;
  uint64_t runs, linger, wanted_max; /* params */
  bool break_on_coord;
  uint64_t requests_sent, requests_received, responses_sent, responses_received; /* counters */
  uint64_t discoveries, ended_early, local_pauses, late_responses, dropped_wrong_cluster, malformed;
  struct neap_addr place; /* where I am */
  uint64_t search;        /* number of the one that runs, or ran last */
  uint64_t since, until;  /* when it began, and ends */
  uint64_t pause;         /* between two requests */
  uint64_t due;           /* when its timer should fire */
  uint64_t time;          /* how long it takes */
  bool asked;             /* it begins when I know where I am */
  bool led;               /* a coordinator has answered */
  bool searching, whole, leaving;
  struct neap_timer next, ask;
};

/* ---- ping.c ---- */

void ping_send_request(struct ping *p, struct neap_slice wanted);
struct ping_known *ping_known_of(struct ping *p, struct neap_peer *peer);
void ping_tell_place(struct ping *p, const struct ping_known *k);
void ping_tell_named(struct ping *p, struct ping_known *k);

/* ---- search.c ---- */

/* Begins one, once it is known where this member is. */
void ping_discover(struct ping *p, const struct neap_find_members_event *event);
void ping_ask_place(struct ping *p);
void ping_search(struct ping *p);
void ping_search_on(struct neap_layer *layer, struct neap_timer *timer);
/* Somebody has answered, or asked, while one runs. */
void ping_found(struct ping *p, struct ping_known *k, const struct neap_ping_record *record);
/* And was a coordinator. */
void ping_search_early(struct ping *p);

void ping_locate(struct ping *p, struct neap_peer *peer);
void ping_ask_wanted(struct neap_layer *layer, struct neap_timer *timer);

static const struct neap_header ping_headers[] = {
  NEAP_HEADER_DEF("ping", NEAP_P_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF(
    "ping", NEAP_EXT_PING, NEAP_EXT_PING, neap_ping_ext_hdr, "more about who answers"),
  {0},
};

#define AT(member) offsetof(struct ping, member)
static const struct neap_attr ping_attrs[] = {
  {NEAP_PARAM, "num_discovery_runs", AT(runs), "requests", 8, 1, 100, .live = NEAP_NOW,
    .doc = "Number of requests per discovery round, evenly spaced (JGroups sends one by "
           "default). A change applies to the next round."},
  {NEAP_PARAM, "break_on_coord_rsp", AT(break_on_coord), "", 1, .type = NEAP_BOOL, .live = NEAP_NOW,
    .doc = "End a discovery round early once a coordinator has responded."},
  {NEAP_PARAM, "linger", AT(linger), "ns", NEAP_MS(20), 0, NEAP_S(10), .live = NEAP_NOW,
    .doc = "Maximum time to wait for further discovery responses after a coordinator has "
           "responded; shorter if it responded quickly. 0 ends the round immediately."},
  {NEAP_PARAM, "max_members_in_discovery_request", AT(wanted_max), "members", 500, 1,
    PING_WANTED_MAX, .live = NEAP_NOW,
    .doc = "Maximum number of members whose address is looked up in one request. The rest go "
           "into the next request."},
  {NEAP_COUNTER, "discoveries", AT(discoveries), "rounds", .doc = "Discovery rounds started."},
  {NEAP_COUNTER, "ended_early", AT(ended_early), "rounds",
    .doc = "Discovery rounds cut short because a coordinator responded."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Times discovery was restarted because this process had been paused."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "messages", .doc = "Discovery requests sent."},
  {NEAP_COUNTER, "requests_received", AT(requests_received), "messages",
    .doc = "Discovery requests received."},
  {NEAP_COUNTER, "responses_sent", AT(responses_sent), "messages",
    .doc = "Discovery responses sent."},
  {NEAP_COUNTER, "responses_received", AT(responses_received), "messages",
    .doc = "Discovery responses received."},
  {NEAP_COUNTER, "late_responses", AT(late_responses), "messages",
    .doc = "Responses received while no discovery round was running. Their names and addresses "
           "are still cached."},
  {NEAP_COUNTER, "dropped_wrong_cluster", AT(dropped_wrong_cluster), "messages",
    .doc = "Discovery requests dropped because they named another cluster."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Invalid or oversized discovery messages dropped."},
  {NEAP_END},
};

/* ---- records ---- */

static uint8_t my_bits(const struct ping *p)
{
  int rank = neap_rank(p->layer.view, neap_self(&p->layer));
  return rank < 0 ? 0 : rank ? PING_JOINED : PING_JOINED | PING_COORDINATOR;
}

/* A message with one record about this member, which may ask for others. */
static struct neap_msg *message(struct ping *p, struct neap_peer *to, struct neap_slice wanted)
{
  uint8_t bytes[PING_SCRATCH];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  const struct neap_peer *self = neap_self(&p->layer);
  struct neap_ping_record record = {
    .member = self->addr,
    .bits = (int8_t)my_bits(p),
    .name = {(const uint8_t *)self->name, (uint32_t)strlen(self->name)},
    .physical_addr = p->place,
    .wanted = wanted,
  };
  neap_write_u32(&w, 1);
  neap_write_record(&w, &record);
  NEAP_ASSERT(!w.full);
  struct neap_msg *m = neap_msg_new_internal(&p->layer, to, NEAP_OOB | NEAP_DONT_BUNDLE);
  neap_msg_set_body(m, bytes, (uint32_t)(w.at - bytes));
  return m;
}

void ping_send_request(struct ping *p, struct neap_slice wanted)
{
  const char *cluster = p->layer.stack->cluster;
  struct neap_msg *m = message(p, NULL, wanted);
  *neap_ping_hdr_put(m, &p->layer) = (struct neap_ping_hdr){
    .type = NEAP_PING_REQUEST,
    .cluster = {(const uint8_t *)cluster, (uint32_t)strlen(cluster)},
    .initial = !p->layer.view,
  };
  p->requests_sent++;
  neap_pass_down_msg(&p->layer, m);
}

static void send_response(struct ping *p, struct neap_peer *to)
{
  struct neap_msg *m = message(p, to, (struct neap_slice){0});
  *neap_ping_hdr_put(m, &p->layer) = (struct neap_ping_hdr){.type = NEAP_PING_RESPONSE};
  if (to->generation && p->layer.view)
    *neap_ping_ext_hdr_put(m, &p->layer) =
      (struct neap_ping_ext_hdr){.members = p->layer.view->count};
  p->responses_sent++;
  neap_pass_down_msg(&p->layer, m);
}

/* ---- what we know ---- */

struct ping_known *ping_known_of(struct ping *p, struct neap_peer *peer)
{
  struct ping_known *k = neap_peer_state(&p->layer, peer);
  k->peer = peer;
  return k;
}

void ping_tell_place(struct ping *p, const struct ping_known *k)
{
  neap_event_down(
    &p->layer, &NEAP_EVENT(add_physical_addr, .peer = neap_peer_ref(k->peer), .addr = k->place));
}

void ping_tell_named(struct ping *p, struct ping_known *k)
{
  struct neap_event event = NEAP_EVENT(peer_resolved, .peer = neap_peer_ref(k->peer));
  k->asked = k->wanted = false;
  neap_event_up(&p->layer, &event);
}

/* What a record says; `own`: by the member itself, whose word replaces what others said. */
static struct ping_known *learn(struct ping *p, const struct neap_ping_record *record, bool own)
{
  struct neap_peer *peer = neap_peer_intern(p->layer.stack, &record->member);
  if (!peer || peer->self) return NULL;
  struct ping_known *k = ping_known_of(p, peer);
  bool named = record->name.len && (own || !peer->name[0]);
  bool placed = record->physical_addr.kind == NEAP_ADDR_IP && (own || !k->place.kind);
  if (named) neap_peer_set_name(peer, (const char *)record->name.at, record->name.len);
  if (placed) {
    k->place = record->physical_addr;
    ping_tell_place(p, k);
  }
  if (k->asked && (named || placed)) ping_tell_named(p, k);
  return k;
}

/* ---- messages ---- */

static bool wants_me(const struct ping *p, struct neap_slice wanted)
{
  if (!wanted.at) return true;
  struct neap_addrs it = neap_addrs_of(wanted);
  struct neap_addr addr;
  while (neap_addrs_next(&it, &addr))
    if (neap_addr_equal(&addr, &neap_self(&p->layer)->addr)) return true;
  return false;
}

/* Whoever searches tells about itself by asking.  So it need not answer another one who does while
 * it is going to ask again, or once it knows where all have to go: when many begin at the same time
 * these would be most of the messages. */
static bool tells_by_asking(const struct ping *p)
{
  bool again = neap_now(&p->layer) + p->pause < p->until;
  return p->searching && !p->layer.view && (again || p->led);
}

static void request(struct ping *p, struct neap_msg *m, const struct neap_ping_hdr *head,
  const struct neap_ping_record *record)
{
  const char *cluster = p->layer.stack->cluster;
  p->requests_received++;
  if (head->cluster.at && (head->cluster.len != strlen(cluster) ||
                            memcmp(head->cluster.at, cluster, head->cluster.len))) {
    p->dropped_wrong_cluster++;
    return;
  }
  bool own = neap_addr_equal(&record->member, &m->from->addr);
  struct ping_known *k = learn(p, record, own);
  if (!k || !own || p->leaving) return;
  if (p->searching && !record->wanted.at) ping_found(p, k, record);
  if (m->from->generation && !record->wanted.at && tells_by_asking(p)) return;
  if (wants_me(p, record->wanted)) send_response(p, m->from);
}

static void response(struct ping *p, struct neap_msg *m, const struct neap_ping_record *record)
{
  bool own = neap_addr_equal(&record->member, &m->from->addr);
  struct ping_known *k = learn(p, record, own);
  if (!k) return;
  if (!p->searching) {
    p->late_responses++;
    return;
  }
  const struct neap_ping_ext_hdr *more = own ? neap_ping_ext_hdr_get(m, &p->layer) : NULL;
  if (own || k->search != p->search) ping_found(p, k, record);
  if (more) k->members = more->members;
  if (record->bits & PING_COORDINATOR) ping_search_early(p);
}

static void read_message(struct ping *p, struct neap_msg *m, const struct neap_ping_hdr *head)
{
  struct neap_records it = neap_records_of((struct neap_slice){m->body, m->len});
  struct neap_ping_record record;
  bool asks = head->type == NEAP_PING_REQUEST, first = true;
  p->responses_received += !asks;
  while (neap_records_next(&it, &record)) {
    if (!asks)
      response(p, m, &record);
    else if (first)
      request(p, m, head, &record);
    first = false;
  }
  p->malformed += it.r.fault != NEAP_FAULT_NONE;
}

/* search: from the first question to what was found.
 *
 *   DISCOVER -> my place -> question, pause, question ... -> FOUND
 *                               \-- a coordinator answers: soon after that
 *
 * Whoever is found is held until the search is over: strangers are forgotten otherwise. */

/* An early end waits so many times as long as the first coordinator took, and not less than that:
 * others may have been asleep, or have more to do. */
enum { LINGER_TIMES = 2 };
#define LINGER_LEAST NEAP_MS(1)

void ping_found(struct ping *p, struct ping_known *k, const struct neap_ping_record *record)
{
  k->bits = (uint8_t)record->bits & PING_JOINED;
  if (record->bits & PING_COORDINATOR) k->bits = PING_JOINED | PING_COORDINATOR;
  k->search = p->search;
  neap_peer_hold(&p->layer, k->peer); /* Strangers are forgotten after a while; not these, yet. */
}

static bool is_found(const struct ping *p, const struct ping_known *k)
{
  return p->searching && k->peer && k->search == p->search;
}

static void search_end(struct ping *p)
{
  struct ping_known *k;
  uint32_t count = 0;
  neap_each_peer (&p->layer, k) count += is_found(p, k);
  struct neap_member_list *list = neap_member_list_new(count);
  neap_each_peer (&p->layer, k) {
    if (!is_found(p, k)) continue;
    neap_member_list_add(list, (struct neap_member_info){.peer = k->peer,
                                 .physical_addr = k->place,
                                 .has_joined = k->bits & PING_JOINED,
                                 .is_coordinator = k->bits & PING_COORDINATOR,
                                 .view_size = k->members});
    neap_peer_release(&p->layer, k->peer);
  }
  p->searching = false;
  neap_event_up(&p->layer, &NEAP_EVENT(members_found, .members = list));
}

static void search_next(struct ping *p, uint64_t pause)
{
  p->due = neap_now(&p->layer) + pause;
  neap_timer_start(&p->layer, &p->next, pause);
}

void ping_search_on(struct neap_layer *layer, struct neap_timer *timer)
{
  struct ping *p = (struct ping *)layer;
  uint64_t now = neap_now(layer);
  (void)timer;
  if (now - p->due >= p->pause) { /* Stopped meanwhile: the answers are still to be read. */
    p->local_pauses++;
    p->until = now + p->time;
  }
  if (now >= p->until) {
    search_end(p);
    return;
  }
  ping_send_request(p, (struct neap_slice){0});
  search_next(p, p->until - now < p->pause ? p->until - now : p->pause);
}

void ping_search(struct ping *p)
{
  struct ping_known *k;
  neap_each_peer (&p->layer, k) /* One that still runs is not answered any more. */
    if (is_found(p, k)) neap_peer_release(&p->layer, k->peer);
  p->discoveries++;
  p->search++;
  p->searching = true;
  p->since = p->due = neap_now(&p->layer);
  p->until = p->since + p->time;
  p->pause = p->time / p->runs + 1;
  p->asked = p->led = false;
  ping_search_on(&p->layer, &p->next);
}

void ping_ask_place(struct ping *p)
{
  neap_query_down(&p->layer, &NEAP_EVENT(get_physical_addr));
}

/* A place can change, so it is asked for each time; the search begins with the answer. */
void ping_discover(struct ping *p, const struct neap_find_members_event *event)
{
  p->time = event->timeout;
  p->asked = true;
  p->whole = event->wait_for_all; /* all of the time, whoever answers */
  ping_ask_place(p);
}

void ping_search_early(struct ping *p)
{
  uint64_t now = neap_now(&p->layer), linger = LINGER_TIMES * (now - p->since);
  if (linger < LINGER_LEAST) linger = LINGER_LEAST;
  if (linger > p->linger) linger = p->linger;
  p->led = true;
  if (p->whole || !p->break_on_coord || p->until <= now + linger) return;
  p->ended_early++;
  p->until = now + linger;
  search_next(p, linger);
}

/* ---- looking for single members ---- */

void ping_ask_wanted(struct neap_layer *layer, struct neap_timer *timer)
{
  struct ping *p = (struct ping *)layer;
  uint8_t bytes[PING_SCRATCH / 2];
  struct neap_writer w = {bytes + 2, bytes + sizeof bytes, false};
  struct ping_known *k;
  uint16_t count = 0;
  neap_each_peer (layer, k) {
    if (!k->wanted) continue;
    if (count == p->wanted_max || w.end - w.at < 2 * NEAP_ADDR_TEXT) {
      neap_timer_start(layer, timer, 0);
      break;
    }
    neap_write_addr(&w, &k->peer->addr);
    k->wanted = false;
    k->asked = true;
    count++;
  }
  if (!count) return;
  NEAP_ASSERT(!w.full);
  struct neap_writer head = {bytes, bytes + 2, false};
  neap_write_u16(&head, count);
  ping_send_request(p, (struct neap_slice){bytes, (uint32_t)(w.at - bytes)});
}

void ping_locate(struct ping *p, struct neap_peer *peer)
{
  if (peer->self) return;
  struct ping_known *k = ping_known_of(p, peer);
  if (k->place.kind) ping_tell_place(p, k);
  if (k->place.kind && peer->name[0]) {
    ping_tell_named(p, k);
    return;
  }
  k->wanted = true;
  if (!p->ask.armed) neap_timer_start(&p->layer, &p->ask, 0);
}

/* ---- life ---- */

static int ping_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct ping *p = (struct ping *)layer;
  (void)trail;
  p->place.kind = NEAP_ADDR_NONE;
  neap_timer_init(layer, &p->next, ping_search_on);
  neap_timer_init(layer, &p->ask, ping_ask_wanted);
  ping_ask_place(p); /* answers to others need it before the first search */
  return 0;
}

static void ping_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct ping *p = (struct ping *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) { /* Nothing of ours: it passes whole. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_ping_hdr *head = neap_ping_hdr_get(m, layer);
    if (!head) {
      neap_batch_push(&out, m); /* not ours: it passes */
      continue;
    }
    if (head->type == NEAP_PING_REQUEST || head->type == NEAP_PING_RESPONSE)
      read_message(p, m, head);
    else
      p->malformed++;
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static enum neap_verdict ping_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct ping *p = (struct ping *)layer;
  if (event->kind == NEAP_EVENT_GET_PHYSICAL_ADDR && event->answered) {
    if (!event->unhandled) p->place = event->get_physical_addr.addr;
    if (p->asked) ping_search(p);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_RESOLVE_PEER) {
    ping_locate(p, event->resolve_peer.peer);
    return NEAP_STOP;
  }
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_FIND_MEMBERS) {
    ping_discover(p, &event->find_members);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_CONNECT) p->leaving = false;
  if (event->kind == NEAP_EVENT_DISCONNECT) p->leaving = true;
  return NEAP_PASS;
}

static void ping_close(struct neap_layer *layer)
{
  struct ping *p = (struct ping *)layer;
  neap_timer_stop(&p->next);
  neap_timer_stop(&p->ask);
}

static void ping_check(const struct neap_layer *layer)
{
  const struct ping *p = (const struct ping *)layer;
  const struct ping_known *k;
  NEAP_ASSERT(p->searching == p->next.armed);
  neap_each_peer (layer, k) {
    if (!k->peer) continue;
    NEAP_ASSERT(!k->peer->self && k->search <= p->search);
    NEAP_ASSERT(!k->wanted || p->ask.armed);
    NEAP_ASSERT(!(k->bits & PING_COORDINATOR) || k->bits & PING_JOINED);
  }
}

/* ---- operations ---- */

static int op_list_members(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct ping_known *k;
  char address[NEAP_ADDR_TEXT];
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, k) {
    if (!k->peer) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", k->peer);
    if (k->place.kind)
      neap_result_string(result, "physical_address", neap_addr_text(&k->place, address));
    neap_result_bool(result, "joined", k->bits & PING_JOINED);
    neap_result_bool(result, "coordinator", k->bits & PING_COORDINATOR);
    neap_result_end(result);
  }
  return 0;
}

static const struct neap_op ping_ops[] = {
  {"list_members",
    "Lists the discovered members as of their last response: member, physical_address, joined and "
    "coordinator.",
    op_list_members},
  {0},
};

const struct neap_class neap_ping = {
  .name = "ping",
  .doc = "Finds members by asking everybody at once.",
  .requires = "multicast unicast",
  .provides = "discovery",
  .size = sizeof(struct ping),
  .peer_size = sizeof(struct ping_known),
  .headers = ping_headers,
  .attrs = ping_attrs,
  .ops = ping_ops,
  .readonly = "list_members",
  .open = ping_open,
  .up = ping_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = ping_event,
  .close = ping_close,
  .check = ping_check,
};
