/* Verifies suspicions before they reach the membership layer.
 *
 * A suspect event from a failure detector below is held back, and the suspect is sent unreliable
 * ARE_YOU_DEAD requests, NUM_REQUESTS per timeout. There are three outcomes:
 *
 *   the suspect responds                 an unsuspect event goes up and down the stack
 *   no response within the timeout       the suspect event goes up
 *   its host refuses a request           the suspect event goes up immediately
 *
 * Hosts limit the rate of refusals (ICMP port unreachable), and other traffic may have exhausted
 * the limit. The refusal then arrived shortly before the suspicion, or at another member on this
 * host, which relays it. It might also come from a firewall that lets the requests through. Such a
 * refusal therefore only speeds up verification: as many requests must still go unanswered. On a
 * stack with encryption that applies to every refusal, because anyone can forge one.
 *
 * A refusal, or another member at the same address, also starts a verification without a failure
 * detector, whose connection a firewall may have forgotten. Such a "doubt" is weaker evidence, so
 * the member gets its full timeout. A refusal must also be repeated, and the member be silent for
 * longer than a live one would be. Only the member that would create the next view verifies a
 * doubt, because nothing would withdraw the suspicion of another.
 *
 * An upper layer can ask for a verification too. No failure detector would withdraw the resulting
 * suspicion, so the requests then continue, one per timeout, for as long as the member is in the
 * view.
 *
 * All suspects share one timer with a period of `timeout`. Each expiry confirms the suspects that
 * have had a full timeout to respond. Verification thus takes one to two timeouts (JGRP-1429), and
 * members that crash together tend to be removed in one view change (JGRP-2556).
 *
 * A request or its response can wait behind seconds of data: in the queue of a slow link, in TCP's
 * socket buffers, or in the send queue of a JGroups member. Verification is therefore extended, a
 * limited number of times, while other packets of the suspect keep arriving.
 *
 * Source: VERIFY_SUSPECT2 in JGroups. Neap adds the use of refusals, spreads the requests over the
 * timeout, and restarts the timeout after this process was paused.
 *
 * Invariant: a suspect's request timer runs while it is being verified, and the shared timer runs
 * while any suspect is. */

#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/compat.h"

#include <stdio.h>

/* Requests per timeout. Even with 20 % loss in each direction, the probability that all of them go
 * unanswered is only about 1e-9. */
enum { NUM_REQUESTS = 20 };

/* Requests are sent this many times faster after a refusal of other traffic. By default, that
 * leaves the suspect 100 ms to respond. */
enum { REFUSAL_SPEEDUP = 10 };

/* By default, this allows for full send queues on a link of about 1 Mbit/s. */
enum { MAX_EXTENSIONS = 30 };

/* Over TCP, a live member is silent from a reset until a new connection gets past the data that
 * is ahead of it. It gets this many timeouts; a dead process refuses the connection. */
enum { RECONNECT_TIMEOUTS = 5 };

/* The same for a member that is only doubted. It owes no answer to the end of a connection. */
enum { DOUBT_RECONNECT_TIMEOUTS = 3 };

/* A failure detector's detection time is at least this many heartbeat intervals; see fd_all.c. */
enum { MIN_HEARTBEATS_PER_DETECTION = 12 };

/* Values of the `protocol` parameter, and forms of the header. */
enum { VERIFY_SUSPECT2, VERIFY_SUSPECT };

NEAP_HEADER_ACCESSORS(neap_verify_hdr, 0);

/* The causes of a verification; see the file comment. */
enum origin { SUSPICION, DOUBT, REQUEST };

/* Per-peer state. */
struct verification {
  /* The suspected member (borrowed). neap_peer_hold() keeps it allocated during verification. */
  struct neap_peer *peer;
  uint64_t started_at;    /* Start of the period in which the suspect must respond. */
  bool pending;           /* A response is awaited. */
  bool is_requested;      /* By an upper layer rather than a failure detector. */
  bool is_confirmed;      /* The requested verification has failed, and is still pending. */
  uint64_t refused_until; /* Expiry time of the last refusal, or 0. */
  uint64_t doubted_until; /* Expiry time of the last doubt, or 0. */
  bool is_replaced;       /* Another member has its address. */
  bool is_only_doubted;   /* No other layer has asked for the pending verification. */
  uint64_t fast_requests; /* Requests sent at the higher rate that a refusal causes. */
  struct neap_timer request_timer;
  char reason[NEAP_EVENT_TEXT]; /* The failure detector's reason for the suspicion. */
};

struct verify_suspect {
  struct neap_layer layer;

  /* Parameters and metrics, described in verify_suspect_attrs. */
  uint64_t protocol, timeout;
  uint64_t pending_verifications, requests_sent, responses_sent;
  uint64_t confirmed, confirmed_port_closed, unsuspected, local_pauses;

  /* When the timer should fire. If it fires much later, this process was paused, and the suspects
   * get a new timeout. */
  uint64_t timer_due;
  struct neap_timer timer;
};

#define AT(member) offsetof(struct verify_suspect, member)
static const struct neap_attr verify_suspect_attrs[] = {
  {NEAP_PARAM, "protocol", AT(protocol), "", VERIFY_SUSPECT2, VERIFY_SUSPECT2, VERIFY_SUSPECT,
    .type = NEAP_CHOICE, .choices = "VERIFY_SUSPECT2 VERIFY_SUSPECT",
    .doc = "The JGroups protocol whose header ids requests and responses have. It must be the one "
           "in the stack of the JGroups members, if there are any. Neap members receive both."},
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(3600), .live = NEAP_TICK,
    .visibility = NEAP_COMMON,
    .doc = "Minimum time that a suspected member has to respond. Suspects share one timer, so "
           "a suspicion can take twice this long to be confirmed. Changing this parameter does "
           "not restart a running timer."},
  /* At 30% packet loss, 20 requests all go unanswered about once in a million verifications. */
  {NEAP_GAUGE, "pending_verifications", AT(pending_verifications), "members",
    .doc = "Number of suspected members from which a response is awaited."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "messages",
    .doc = "Number of ARE_YOU_DEAD requests sent to suspected members."},
  {NEAP_COUNTER, "responses_sent", AT(responses_sent), "messages",
    .doc = "Number of I_AM_NOT_DEAD responses sent."},
  {NEAP_COUNTER, "confirmed", AT(confirmed), "members",
    .doc = "Number of suspicions confirmed and passed up the stack."},
  {NEAP_COUNTER, "unsuspected", AT(unsuspected), "members",
    .doc = "Number of suspicions withdrawn because the member responded or sent other traffic."},
  {NEAP_COUNTER, "confirmed_port_closed", AT(confirmed_port_closed), "members",
    .doc = "Number of suspicions confirmed early because the member's host reported that its port "
           "was closed."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Number of times verification was restarted because this process had been paused."},
  {NEAP_END},
};

static void send_message(struct verify_suspect *v, struct neap_peer *to, int16_t type)
{
  struct neap_msg *m = neap_msg_new_internal(&v->layer, to, 0);
  m->marks |= NEAP_EXPEDITED;
  *neap_verify_hdr_put_form(m, &v->layer, (uint8_t)v->protocol) =
    (struct neap_verify_hdr){.type = type, .from = neap_self(&v->layer)->addr};
  neap_pass_down_msg(&v->layer, m);
}

static void send_request(struct verify_suspect *v, struct verification *entry)
{
  send_message(v, entry->peer, NEAP_VERIFY_ARE_YOU_DEAD);
  v->requests_sent++;
  uint64_t interval = (v->timeout + NUM_REQUESTS - 1) / NUM_REQUESTS;
  if (entry->is_confirmed) {
    interval = v->timeout;
  } else if (entry->started_at < entry->refused_until && !entry->is_only_doubted) {
    interval /= REFUSAL_SPEEDUP;
    entry->fast_requests++;
  }
  neap_timer_start(&v->layer, &entry->request_timer, interval);
}

static void start_verification(struct verify_suspect *v, struct verification *entry)
{
  entry->started_at = neap_now(&v->layer);
  entry->fast_requests = 0;
  send_request(v, entry);
}

static void start_timer(struct verify_suspect *v)
{
  v->timer_due = neap_now(&v->layer) + v->timeout;
  neap_timer_start(&v->layer, &v->timer, v->timeout);
}

/* Stops waiting for a response from the suspect in `entry`, and stops the timer if no other suspect
 * remains. Returns false if `entry` is NULL or the member was not being verified. */
static bool end_verification(struct verify_suspect *v, struct verification *entry)
{
  if (!entry || !entry->pending) return false;
  entry->pending = entry->is_replaced = entry->is_requested = entry->is_confirmed = false;
  entry->refused_until = entry->doubted_until = 0;
  neap_timer_stop(&entry->request_timer);
  v->pending_verifications--;
  v->layer.bypass_disabled = v->pending_verifications > 0;
  neap_peer_release(&v->layer, entry->peer);
  if (!v->pending_verifications) neap_timer_stop(&v->timer);
  return true;
}

/* Withdraws the suspicion of a member that is alive. Returns false if none was pending. */
static bool clear_suspicion(struct verify_suspect *v, const struct neap_peer *peer)
{
  if (!end_verification(v, neap_peer_state_find(&v->layer, peer))) return false;
  v->unsuspected++;
  return true;
}

/* Passes the suspicion up the stack, with `suffix` appended to the failure detector's reason. */
static void confirm_suspicion(
  struct verify_suspect *v, struct verification *entry, const char *suffix)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(entry->peer));
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "%.100s%s", entry->reason, suffix);
  v->confirmed++;
  entry->is_confirmed = true;
  if (entry->is_requested)
    neap_timer_start(&v->layer, &entry->request_timer, v->timeout);
  else
    end_verification(v, entry);
  neap_event_up(&v->layer, &event);
}

static void confirm_port_closed(struct verify_suspect *v, struct verification *entry)
{
  v->confirmed_port_closed++;
  confirm_suspicion(v, entry, ", and its port is closed");
}

static void on_request_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  struct verification *entry = NEAP_CONTAINER_OF(timer, struct verification, request_timer);
  if (entry->fast_requests >= NUM_REQUESTS && !entry->is_confirmed)
    confirm_port_closed(v, entry);
  else
    send_request(v, entry);
}

/* Returns the time for which no packet of a live suspect may arrive. A firewall can reject the
 * requests, and still let the suspect's heartbeats through. */
static uint64_t max_silence(struct verify_suspect *v, const struct verification *entry)
{
  if (entry->is_only_doubted && entry->is_replaced) return v->timeout;
  if (v->layer.stack->transport.over_tcp)
    return (entry->is_only_doubted ? DOUBT_RECONNECT_TIMEOUTS : RECONNECT_TIMEOUTS) * v->timeout;
  if (!entry->is_only_doubted) return v->timeout;
  struct neap_event query = NEAP_EVENT(get_detection_time);
  neap_ask_down(&v->layer, &query);
  return query.get_detection_time.time / MIN_HEARTBEATS_PER_DETECTION + v->timeout;
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  struct verification *entry;
  /* A late timer means that this process was paused, and responses may still be unread. In that
   * case, ask the suspects again instead of declaring them dead. */
  bool paused = neap_now(layer) - v->timer_due > v->timeout / 2;
  v->local_pauses += paused;
  uint64_t now = neap_now(layer);
  neap_each_peer (layer, entry) {
    if (!entry->pending || entry->is_confirmed) continue;
    if (paused) {
      start_verification(v, entry);
      continue;
    }
    /* A suspect that has not had a full timeout to respond is checked again at the next expiry. */
    if (now - entry->started_at < v->timeout) continue;
    bool may_be_backed_up = now - entry->peer->alive_at < max_silence(v, entry);
    bool can_extend =
      entry->is_only_doubted || now - entry->started_at < MAX_EXTENSIONS * v->timeout;
    if (may_be_backed_up && can_extend) continue;
    /* A closed port keeps refusing the requests. This member may only be paused. */
    if (entry->is_only_doubted && !entry->is_replaced &&
        entry->refused_until <= entry->started_at + NEAP_ICMP_INTERVAL)
      continue;
    confirm_suspicion(v, entry, "");
  }
  if (v->pending_verifications) start_timer(v);
}

/* ---- Handlers ---- */

static int verify_suspect_open(struct neap_layer *layer, struct neap_error *err)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  neap_compat_set_protocol(layer, neap_verify_suspect_headers[v->protocol].protocol);
  neap_timer_init(layer, &v->timer, on_timer);
  return 0;
}

static void on_response(struct verify_suspect *v, struct neap_peer *peer)
{
  if (!clear_suspicion(v, peer)) return;
  struct neap_event up = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  struct neap_event down = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  snprintf(up.unsuspect.reason, sizeof up.unsuspect.reason, "responded to verification");
  snprintf(down.unsuspect.reason, sizeof down.unsuspect.reason, "responded to verification");
  neap_log_retraction(&v->layer, peer, up.unsuspect.reason);
  neap_event_up(&v->layer, &up);
  neap_event_down(&v->layer, &down);
}

static void verify_suspect_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  neap_note_alive(batch->first->from); /* A batch has only one sender. */
  if (!neap_batch_has(batch, layer, 0)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_verify_hdr *hdr = neap_verify_hdr_get(m, layer);
    if (!hdr) {
      neap_batch_push(&out, m);
      continue;
    }
    if (hdr->type == NEAP_VERIFY_ARE_YOU_DEAD) {
      v->responses_sent++;
      send_message(v, m->from, NEAP_VERIFY_NOT_DEAD);
    } else if (hdr->type == NEAP_VERIFY_NOT_DEAD) {
      on_response(v, m->from);
    }
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static void on_suspect(
  struct verify_suspect *v, struct neap_peer *peer, const char *reason, enum origin origin)
{
  if (peer->self || !neap_in_view(v->layer.view, peer)) return;
  struct verification *entry = neap_peer_state(&v->layer, peer);
  bool is_doubt = origin == DOUBT;
  if (entry->pending && (is_doubt || !entry->is_only_doubted)) return;
  entry->is_requested = origin == REQUEST;
  if (is_doubt) neap_log_suspicion(&v->layer, peer, reason);
  entry->is_only_doubted = is_doubt;
  snprintf(entry->reason, sizeof entry->reason, "%s", reason);
  if (entry->pending) {
    send_request(v, entry); /* Its refusal now counts. */
    return;
  }
  entry->pending = true;
  neap_timer_init(&v->layer, &entry->request_timer, on_request_timer);
  entry->peer = peer;
  neap_peer_hold(&v->layer, peer);
  v->pending_verifications++;
  v->layer.bypass_disabled = true; /* To see whether the suspect's other messages arrive. */
  if (!v->timer.armed) start_timer(v);
  start_verification(v, entry);
}

/* Returns why `peer` is in doubt, or NULL if it is not. */
static const char *doubt_about(const struct verify_suspect *v, const struct neap_peer *peer)
{
  const struct verification *entry = neap_peer_state_find(&v->layer, peer);
  if (!entry || neap_now(&v->layer) >= entry->doubted_until) return NULL;
  return entry->is_replaced ? "another member has its address" : "its port is closed";
}

/* Verifies the members in doubt, if this member is the first of the others. */
static void verify_doubts(struct verify_suspect *v)
{
  const struct neap_view *view = v->layer.view;
  if (!view) return;
  for (uint32_t i = 0; i < view->count && !view->members[i]->self; i++)
    if (!doubt_about(v, view->members[i])) return;
  for (uint32_t i = 0; i < view->count; i++) {
    const char *doubt = doubt_about(v, view->members[i]);
    if (doubt) on_suspect(v, view->members[i], doubt, DOUBT);
  }
}

static void on_port_refused(struct verify_suspect *v, const struct neap_port_refused_event *event)
{
  struct verification *entry = neap_peer_state(&v->layer, event->peer);
  entry->is_replaced = event->reused || (entry->is_replaced && entry->pending);
  entry->doubted_until = neap_now(&v->layer) + NEAP_ICMP_INTERVAL;
  if (!event->reused) entry->refused_until = entry->doubted_until;
  verify_doubts(v);
  if (event->reused || !entry->pending || entry->is_only_doubted || entry->is_confirmed) return;
  if (!event->relayed && !v->layer.stack->sealer)
    confirm_port_closed(v, entry);
  else if (!entry->fast_requests)
    send_request(v, entry);
}

static enum neap_verdict verify_suspect_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  if (event->kind == NEAP_EVENT_PORT_REFUSED) {
    on_port_refused(v, &event->port_refused);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_SUSPECT && up) {
    on_suspect(v, event->suspect.peer, event->suspect.reason, SUSPICION);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_VERIFY_MEMBER) {
    on_suspect(v, event->verify_member.peer, event->verify_member.reason, REQUEST);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_UNSUSPECT) clear_suspicion(v, event->unsuspect.peer);
  if (event->kind == NEAP_EVENT_VIEW && !up) {
    struct verification *entry;
    neap_each_peer (layer, entry)
      if (entry->pending &&
          (!neap_in_view(layer->view, entry->peer) || neap_is_reunited(layer->view, entry->peer)))
        end_verification(v, entry);
  }
  return NEAP_PASS;
}

static void verify_suspect_check(const struct neap_layer *layer)
{
  const struct verify_suspect *v = (const struct verify_suspect *)layer;
  const struct verification *entry;
  uint64_t pending = 0;
  neap_each_peer (layer, entry) {
    NEAP_ASSERT(entry->request_timer.armed == entry->pending);
    if (!entry->pending) continue;
    pending++;
    NEAP_ASSERT(neap_in_view(layer->view, entry->peer) && entry->started_at <= neap_now(layer));
  }
  NEAP_ASSERT(pending == v->pending_verifications);
  NEAP_ASSERT(v->timer.armed == (pending > 0));
}

const struct neap_class neap_verify_suspect = {
  .name = "verify_suspect",
  .doc = "Pings a suspected member and passes the suspicion on only if it does not respond.",
  .requires = "suspicion unicast",
  .requires_above = "view",
  .provides = "suspicion verification",
  .size = sizeof(struct verify_suspect),
  .peer_size = sizeof(struct verification),
  .traits = NEAP_DETECTS_FAILURES | NEAP_OPTIONAL,
  .headers = neap_verify_suspect_headers,
  .attrs = verify_suspect_attrs,
  .open = verify_suspect_open,
  .up = verify_suspect_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = verify_suspect_event,
  .check = verify_suspect_check,
};
