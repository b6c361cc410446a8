/* rsvp's requests: sends that wait until their targets have answered.
 *
 *     ASK ----> message leaves ----> each target answers, leaves, or is reset ----> DONE
 *                    |                                                    |
 *                    +--- resend.c                                        +-- deadline: DONE
 *
 * A request that went without the own header can be answered by id alone: when its send has ended
 * it lingers, and its id is not used again, until everybody has answered or left.  Whoever answers
 * such a request does so by its own setting, and the result says so.
 *
 * How many may have begun is told to the gate: at most max_pending wait, and there is an id for
 * each.  So sends that nobody waits for are turned away when too many are under way. */

#include <stdlib.h>

#include "base/text.h"
#include "layers/rsvp/rsvp.h"

struct request *neap_rsvp_by_ticket(struct rsvp *r, uint32_t ticket)
{
  for (struct neap_link *at = r->requests.prev; at != &r->requests; at = at->prev)
    if (neap_rsvp_request(at)->ticket == ticket && !neap_rsvp_request(at)->over)
      return neap_rsvp_request(at);
  return NULL;
}

static struct request *by_id(const struct rsvp *r, uint16_t id)
{
  struct request *q = r->buckets[id % RSVP_BUCKETS];
  while (q && q->id != id) q = q->same;
  return q;
}

uint8_t neap_rsvp_ack_on(const struct rsvp *r, uint16_t id)
{
  const struct request *q = by_id(r, id);
  return q ? q->ack_on : (uint8_t)r->ack_on;
}

/* ---- room ---- */

static uint64_t ahead(uint64_t limit, uint64_t at)
{
  return limit > at ? limit - at : 0;
}

void neap_rsvp_publish(struct rsvp *r)
{
  uint64_t room = ahead(r->max_pending, r->pending);
  uint64_t free_ids = ahead(r->num_ids, r->pending + r->lingering);
  neap_gate_set_rsvp_limit(&r->layer, r->begun + (room < free_ids ? room : free_ids));
}

/* ---- the end of a send ---- */

static void drop_payload(struct request *q)
{
  if (q->payload) neap_msg_free(q->payload);
  q->payload = NULL;
}

static void request_free(struct rsvp *r, struct request *q)
{
  for (struct request **at = &r->buckets[q->id % RSVP_BUCKETS]; *at; at = &(*at)->same) {
    if (*at != q) continue;
    *at = q->same;
    break;
  }
  neap_link_remove(&q->link);
  *(q->over ? &r->lingering : &r->pending) -= 1;
  for (uint32_t i = 0; i < q->count; i++) neap_peer_unref(q->targets[i].peer);
  neap_peer_unref(q->to);
  drop_payload(q);
  free(q->targets);
  free(q);
}

/* Lists the destinations that did not acknowledge as requested, with the reason for each. */
static struct neap_member_list *outcome(const struct request *q)
{
  struct neap_member_list *found = neap_member_list_new(q->count);
  for (uint32_t i = 0; i < q->count; i++) {
    const struct target *t = &q->targets[i];
    bool ignored_ack_on = t->state == ACKED && q->plain && !t->peer->self;
    if (t->state == ACKED && !ignored_ack_on) continue;
    neap_member_list_add(found, (struct neap_member_info){.peer = t->peer,
                                  .left = t->state == LEFT,
                                  .split = t->state == SPLIT,
                                  .ignored_ack_on = ignored_ack_on});
  }
  return found;
}

void neap_rsvp_finish(struct rsvp *r, struct request *q, int code)
{
  struct neap_member_list *members = outcome(q);
  if (q->sync)
    neap_event_down(
      &r->layer, &NEAP_EVENT(synced, .sync_id = q->sync, .code = code, .members = members));
  else
    neap_event_up(
      &r->layer, &NEAP_EVENT(rsvp_done, .request_id = q->ticket, .code = code, .members = members));
  r->completed++;
  r->pending--;
  r->lingering++;
  q->over = true;
  q->beacon = 0;
  drop_payload(q);
  if (!q->plain || !q->waiting) request_free(r, q);
  neap_rsvp_publish(r);
}

/* One target less to wait for. */
static void settle(struct rsvp *r, struct request *q, struct target *t, unsigned state)
{
  t->state = (uint8_t)state;
  q->waiting--;
  if (state == ACKED && !q->over && !q->sync) {
    neap_event_up(
      &r->layer, &NEAP_EVENT(rsvp_ack, .request_id = q->ticket, .peer = neap_peer_ref(t->peer),
                   .elapsed = neap_now(&r->layer) - q->sent));
  }
  if (q->waiting) return;
  if (q->over) {
    request_free(r, q);
    neap_rsvp_publish(r);
  } else {
    neap_rsvp_finish(r, q, !q->to || state == ACKED ? 0 : state == LEFT ? NEAP_LEFT : NEAP_SPLIT);
  }
}

struct target *neap_rsvp_target(const struct request *q, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < q->count; i++)
    if (q->targets[i].peer == peer && q->targets[i].state == WAITING) return &q->targets[i];
  return NULL;
}

void neap_rsvp_credit(
  struct rsvp *r, struct neap_peer *peer, uint16_t id, bool own, uint64_t number)
{
  struct request *q = by_id(r, id);
  struct target *t = q && q->flies ? neap_rsvp_target(q, peer) : NULL;
  bool meant = t && (own ? number == q->number : q->plain);
  if (meant)
    settle(r, q, t, ACKED);
  else
    r->stale++; /* A second answer, or one to a request that is over. */
}

void neap_rsvp_release(struct rsvp *r, const struct neap_peer *peer, unsigned state)
{
  for (struct neap_link *at = r->requests.next, *next; at != &r->requests; at = next) {
    struct request *q = neap_rsvp_request(at);
    next = at->next;
    struct target *t = q->flies ? neap_rsvp_target(q, peer) : NULL;
    if (t) settle(r, q, t, state);
  }
}

void neap_rsvp_reset(struct rsvp *r, struct neap_peer *peer)
{
  for (struct neap_link *at = r->requests.next, *next; at != &r->requests; at = next) {
    struct request *q = neap_rsvp_request(at);
    next = at->next;
    if (!q->flies || q->over || !neap_rsvp_target(q, peer)) continue;
    if (q->to) { /* Its message may be among those that were given up. */
      r->resets++;
      neap_rsvp_finish(r, q, NEAP_RESET);
    } else { /* Its answer may have been. */
      neap_rsvp_beacon_soon(r, q);
    }
  }
  /* And our answers to it: they went the same way. */
  if (peer->self || !peer->generation || !neap_in_view(r->layer.view, peer)) return;
  struct neap_msg *m = neap_msg_new_internal(&r->layer, peer, NEAP_OOB);
  *neap_rsvp_ext_hdr_put(m, &r->layer) = (struct neap_rsvp_ext_hdr){.number = 0};
  neap_pass_down_msg(&r->layer, m);
}

/* ---- the beginning of a send ---- */

/* The next id that nobody can still answer; false when there is none. */
static bool take_id(struct rsvp *r, struct request *q)
{
  for (uint32_t tried = 0; tried < r->num_ids; tried++) {
    q->id = r->next_id;
    r->next_id = (uint16_t)((r->next_id + 1u) % r->num_ids);
    if (by_id(r, q->id)) continue;
    q->same = r->buckets[q->id % RSVP_BUCKETS];
    r->buckets[q->id % RSVP_BUCKETS] = q;
    return true;
  }
  return false;
}

static struct request *request_new(struct rsvp *r, const struct neap_rsvp_request_event *event)
{
  struct request *q = calloc(1, sizeof *q);
  NEAP_ASSERT(q);
  uint64_t timeout = event->timeout == UINT64_MAX ? r->timeout : event->timeout;
  q->number = ++r->next_number;
  q->ticket = event->request_id;
  q->sent = neap_now(&r->layer);
  q->deadline = timeout ? q->sent + timeout : 0;
  q->ack_on = (uint8_t)(event->ack_on > NEAP_ACK_ON_DELIVERY ? r->ack_on : event->ack_on);
  neap_link_insert_before(&r->requests, &q->link);
  r->pending++;
  return q;
}

static void add_target(struct request *q, struct neap_peer *peer)
{
  q->targets[q->count++] = (struct target){neap_peer_ref(peer), WAITING};
  q->waiting++;
  q->plain |= !peer->generation;
}

/* Everybody in the view, or the one it is for. */
static void aim(struct rsvp *r, struct request *q, const struct neap_view *view,
  struct neap_peer *to, bool without_self)
{
  q->to = neap_peer_ref(to);
  q->targets = calloc(to || !view ? 1 : view->count, sizeof *q->targets);
  NEAP_ASSERT(q->targets);
  (void)r;
  if (to && !(to->self && without_self)) add_target(q, to);
  for (uint32_t i = 0; !to && view && i < view->count; i++) {
    if (view->members[i]->self && without_self) continue;
    add_target(q, view->members[i]);
  }
}

static void launch(struct rsvp *r, struct request *q)
{
  q->flies = true;
  r->sent++;
  if (!q->waiting) /* Nobody else is here. */
    neap_rsvp_finish(r, q, 0);
  else
    neap_rsvp_watch(r, q);
}

static void refuse(struct rsvp *r, struct request *q)
{
  r->refused++;
  q->plain = false; /* Nobody will answer it. */
  neap_rsvp_finish(r, q, NEAP_REFUSED);
}

void neap_rsvp_ask(struct rsvp *r, const struct neap_rsvp_request_event *event)
{
  r->begun++;
  request_new(r, event);
}

void neap_rsvp_send(struct rsvp *r, struct neap_msg *m)
{
  struct request *q = neap_rsvp_by_ticket(r, m->request_id);
  NEAP_ASSERT(q && !q->flies); /* ASK came just before. */
  aim(r, q, r->layer.view, m->to, m->marks & NEAP_NO_LOOPBACK);
  if (!take_id(r, q)) {
    m->flags &= (uint16_t)~NEAP_RSVP; /* It goes, and nobody waits for it. */
    refuse(r, q);
    return;
  }
  if (r->resend == RESEND_PAYLOAD) q->payload = neap_msg_clone(m);
  neap_rsvp_hdr(r, m, q, NEAP_RSVP_REQUEST);
  launch(r, q);
}

/* Sends only the beacon, to those who answer one. */
static void launch_bare(struct rsvp *r, struct request *q)
{
  bool anybody = q->waiting;
  if (q->plain || !take_id(r, q)) {
    refuse(r, q);
    return;
  }
  launch(r, q);
  if (anybody) neap_rsvp_beacon_now(r, q);
}

void neap_rsvp_flush(struct rsvp *r, const struct neap_flush_sent_event *event)
{
  r->begun++;
  struct neap_rsvp_request_event request = {
    .request_id = event->request_id, .ack_on = NEAP_ACK_ON_COMPLETION, .timeout = event->timeout};
  struct request *q = request_new(r, &request);
  aim(r, q, r->layer.view, event->peer, true);
  launch_bare(r, q);
}

void neap_rsvp_sync(struct rsvp *r, const struct neap_sync_event *event)
{
  struct neap_rsvp_request_event request = {
    .ack_on = NEAP_ACK_ON_COMPLETION, .timeout = event->timeout};
  struct request *q = request_new(r, &request);
  q->sync = event->sync_id;
  aim(r, q, event->view, NULL, true);
  launch_bare(r, q);
}

/* ---- views ---- */

void neap_rsvp_view(struct rsvp *r)
{
  const struct neap_view *view = r->layer.view;
  for (struct neap_link *at = r->requests.next, *next; at != &r->requests; at = next) {
    struct request *q = neap_rsvp_request(at);
    next = at->next;
    /* Its view has not come so far when older ones rise. */
    if (!q->flies || view->number < q->sync) continue;
    uint32_t left = q->waiting; /* The last one to settle may free it. */
    for (uint32_t i = 0; left; i++) {
      if (q->targets[i].state != WAITING) continue;
      left--;
      if (!neap_in_view(view, q->targets[i].peer))
        settle(r, q, &q->targets[i], view->merged ? SPLIT : LEFT);
    }
  }
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next)
    if (neap_rsvp_request(at)->sender_finds) neap_rsvp_beacon_soon(r, neap_rsvp_request(at));
}

void neap_rsvp_close(struct rsvp *r)
{
  while (!neap_list_empty(&r->requests)) request_free(r, neap_rsvp_request(r->requests.next));
}

/* ---- for the prompt ---- */

void neap_rsvp_placed(struct rsvp *r, const struct neap_sent_event *event)
{
  struct request *q =
    event->msg->request_id ? neap_rsvp_by_ticket(r, event->msg->request_id) : NULL;
  if (q) q->place = event->seqno;
}

static void describe_request(struct rsvp *r, const struct request *q, struct neap_result *result)
{
  static const char *const ack_on_names[] = {"reception", "completion", "delivery"};
  uint64_t now = neap_now(&r->layer);
  neap_result_record(result, NULL);
  neap_result_uint(result, "request_id", q->ticket);
  if (q->to) neap_result_peer(result, "to", q->to);
  if (q->place) neap_result_uint(result, "seqno", q->place);
  neap_result_duration(result, "age", now - q->sent);
  /* The deadline may have passed while the member was paused. */
  if (q->deadline > now) neap_result_duration(result, "expires_in", q->deadline - now);
  neap_result_string(result, "ack_on", ack_on_names[q->ack_on]);
  neap_result_list(result, "missing");
  for (uint32_t i = 0; i < q->count; i++)
    if (q->targets[i].state == WAITING) neap_result_peer(result, NULL, q->targets[i].peer);
  neap_result_end(result);
  neap_result_end(result);
}

int neap_rsvp_waiting(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct rsvp *r = (struct rsvp *)layer;
  (void)argument;
  neap_result_list(result, NULL);
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next)
    if (!neap_rsvp_request(at)->over) describe_request(r, neap_rsvp_request(at), result);
  return 0;
}

/* rsvp's resends: what is sent again while a request waits.
 *
 *     auto      beacons: one each resend_interval where receivers find a loss at the tail; where
 *               the sender finds it only for an answer that died with its sender's table: one
 *               after each view, toggle or reset, else with pauses that double up to a minute
 *     beacon    one each resend_interval, whoever finds it
 *     payload   the same with the body of the message (the sender's flush of JGRP-1389); not while
 *               there is no room for it
 *     off       nothing
 *
 * A beacon is a message behind the request, in its stream: a gap shows, and who has the request
 * answers when the beacon rises.  With the payload it is the same message, and the receiver, which
 * has the original before anything behind it can rise, drops what it brings: so an original never
 * comes twice.  (That is why it goes in order even when the original was out of band.)  Members
 * that are not Neap's ignore both.
 *
 * The copy of a payload costs little: who has not answered has not applied the message, mostly, so
 * a window keeps the same bytes. */

/* Where the sender finds losses itself: the first after 2 s, then twice as long, up to 60 s. */
#define QUIET_PAUSE NEAP_S(2)
#define QUIET_PAUSE_MAX NEAP_S(60)

static bool quiet(const struct rsvp *r, const struct request *q)
{
  return r->resend == RESEND_AUTO && q->sender_finds;
}

static uint64_t first_pause(const struct rsvp *r, const struct request *q)
{
  if (r->resend == RESEND_OFF || !r->resend_interval) return 0;
  uint64_t pause = r->resend_interval;
  if (quiet(r, q)) return pause > QUIET_PAUSE ? pause : QUIET_PAUSE;
  uint64_t third = q->deadline ? (q->deadline - q->sent) / 3 : 0;
  return third && pause >= 3 * third ? third : pause; /* Some time is left for the answer. */
}

static void schedule(struct rsvp *r, struct request *q)
{
  q->pause = first_pause(r, q);
  q->beacon = q->pause ? neap_now(&r->layer) + q->pause : 0;
  if (q->beacon) neap_timer_reduce(&r->layer, &r->tick, q->pause);
}

void neap_rsvp_beacon_soon(struct rsvp *r, struct request *q)
{
  if (q->over || !q->flies || !q->beacon) return;
  q->pause = first_pause(r, q);
  q->beacon = neap_now(&r->layer);
  neap_timer_reduce(&r->layer, &r->tick, 0);
}

void neap_rsvp_hdr(struct rsvp *r, struct neap_msg *m, const struct request *q, unsigned type)
{
  *neap_rsvp_hdr_put(m, &r->layer) =
    (struct neap_rsvp_hdr){.type = (int8_t)type, .id = (int16_t)q->id};
  if (!q->plain)
    *neap_rsvp_ext_hdr_put(m, &r->layer) =
      (struct neap_rsvp_ext_hdr){.ack_on = q->ack_on, .number = q->number};
}

/* The tagged message again, admitted like any other; NULL when there is no room. */
static struct neap_msg *payload(struct rsvp *r, const struct request *q)
{
  struct neap_stack *stack = r->layer.stack;
  struct neap_gate_position room = neap_gate_space(stack, q->to);
  uint32_t len = q->payload->len;
  if (!room.messages || room.bytes < len || !neap_gate_admit(stack, q->to, len)) return NULL;
  struct neap_msg *m = neap_msg_clone(q->payload);
  m->charge = len;
  m->charges = 1;
  m->request_id = 0;
  m->flags = (uint16_t)((m->flags & ~NEAP_OOB) | NEAP_RSVP);
  m->marks |= NEAP_NO_LOOPBACK;
  r->payloads_sent++;
  return m;
}

/* Without a body; it takes a place in the window all the same: beacons to one that is silent for
 * long would fill the memory otherwise. */
static struct neap_msg *bare(struct rsvp *r, const struct request *q)
{
  struct neap_stack *stack = r->layer.stack;
  if (!neap_gate_space(stack, q->to).messages || !neap_gate_admit(stack, q->to, 0)) return NULL;
  struct neap_msg *m = neap_msg_new_internal(&r->layer, q->to, NEAP_RSVP);
  m->charges = 1;
  return m;
}

void neap_rsvp_beacon_now(struct rsvp *r, struct request *q)
{
  bool whole = q->payload && r->resend == RESEND_PAYLOAD;
  struct neap_msg *m = whole ? payload(r, q) : bare(r, q);
  if (quiet(r, q)) q->pause = q->pause * 2 < QUIET_PAUSE_MAX ? q->pause * 2 : QUIET_PAUSE_MAX;
  q->beacon = q->pause ? neap_now(&r->layer) + q->pause : 0;
  if (!m) {
    r->payloads_skipped++;
    return;
  }
  r->beacons_sent += !whole;
  neap_rsvp_hdr(r, m, q, NEAP_RSVP_BEACON);
  neap_pass_down_msg(&r->layer, m);
}

void neap_rsvp_tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct rsvp *r = NEAP_CONTAINER_OF(timer, struct rsvp, tick);
  uint64_t now = neap_now(layer), due = UINT64_MAX;
  for (struct neap_link *at = r->requests.next, *next; at != &r->requests; at = next) {
    struct request *q = neap_rsvp_request(at);
    next = at->next;
    if (q->over || !q->flies) continue;
    if (q->deadline && q->deadline <= now) {
      r->timeouts++;
      neap_rsvp_finish(r, q, NEAP_TIMEOUT);
      continue;
    }
    if (q->beacon && q->beacon <= now) neap_rsvp_beacon_now(r, q);
    if (q->deadline && q->deadline < due) due = q->deadline;
    if (q->beacon && q->beacon < due) due = q->beacon;
  }
  if (due != UINT64_MAX) neap_timer_start(layer, timer, due - now);
}

/* ---- who finds a loss at the tail ---- */

static void ask_tail(struct rsvp *r, const struct request *q)
{
  neap_query_down(
    &r->layer, &NEAP_EVENT(get_xmit_mode, .query_id = q->number, .peer = neap_peer_ref(q->to)));
}

void neap_rsvp_watch(struct rsvp *r, struct request *q)
{
  if (q->deadline) neap_timer_reduce(&r->layer, &r->tick, q->deadline - q->sent);
  schedule(r, q);
  ask_tail(r, q);
}

/* The newest requests are last, and answers come in the turn in which they were asked for. */
static struct request *by_number(struct rsvp *r, uint64_t number)
{
  for (struct neap_link *at = r->requests.prev; at != &r->requests; at = at->prev)
    if (neap_rsvp_request(at)->number == number) return neap_rsvp_request(at);
  return NULL;
}

void neap_rsvp_tail(struct rsvp *r, const struct neap_event *event)
{
  struct request *q = by_number(r, event->get_xmit_mode.query_id);
  if (!q || !q->flies || q->over) return;
  bool before = q->sender_finds;
  q->sender_finds = !event->unhandled && event->get_xmit_mode.uses_acks;
  if (q->sender_finds != before) schedule(r, q);
}

void neap_rsvp_mode(struct rsvp *r, const struct neap_peer *peer)
{
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next) {
    struct request *q = neap_rsvp_request(at);
    if (!q->flies || q->over || q->to != peer) continue;
    ask_tail(r, q);
    if (r->resend == RESEND_AUTO && q->beacon) neap_rsvp_beacon_now(r, q);
  }
}

void neap_rsvp_again(struct rsvp *r, const struct neap_peer *peer)
{
  r->ack_loss_notices++;
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next)
    if (neap_rsvp_target(neap_rsvp_request(at), peer))
      neap_rsvp_beacon_soon(r, neap_rsvp_request(at));
}

void neap_rsvp_schedule(struct rsvp *r)
{
  for (struct neap_link *at = r->requests.next; at != &r->requests; at = at->next)
    if (neap_rsvp_request(at)->flies && !neap_rsvp_request(at)->over)
      schedule(r, neap_rsvp_request(at));
}
