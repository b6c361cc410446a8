/* verify_suspect: whoever is suspected is asked before anybody believes it.
 *
 *   suspicion from below     "are you dead?" to bob
 *     bob answers            he is not: taken back, up and down
 *     `timeout` and silence  the suspicion goes up
 *     no socket at its place on this host: it goes up at once
 *
 * Suspects are judged in windows of one `timeout`: who came within a window is judged
 * at the end of the next, all together, so that members that died at the same time
 * leave in one view.  A judgement takes between one and two timeouts.  Questions and
 * answers are not reliable: `num_msgs` are sent.  A window that ends late by half of
 * itself says that this member was stopped, and asks again.  When a suspect is heard, it may
 * be this member's own network that is back: the others on trial are asked once more.
 *
 * Invariant: somebody is on trial exactly when the window's timer is armed. */

#include "schema/protocols.h"
#include "core/layer.h"

#include <stdio.h>

static const struct neap_header verify_suspect_headers[] = {
  NEAP_HEADER_DEF(
    "verify_suspect", NEAP_P_VERIFY, 94, neap_verify_hdr, "a question to a suspect, its answer"),
  {0},
};
NEAP_HEADER_ACCESSORS(neap_verify_hdr, 0);

enum { ARE_YOU_DEAD = 1, NOT_DEAD = 2 };

struct trial {
  struct neap_peer *peer;
  uint64_t since; /* when it was asked first */
  bool on, repeated;
  char why[NEAP_EVENT_TEXT];
};

struct verify_suspect {
  struct neap_layer layer;
  uint64_t timeout, num_msgs;     /* params */
  uint64_t pending_verifications; /* gauge: on trial now */
  uint64_t requests_sent, responses_sent, confirmed, unsuspected, local_pauses,
    confirmed_port_closed; /* counters */
  uint64_t end;            /* when the window is over */
  struct neap_timer window;
};

#define AT(member) offsetof(struct verify_suspect, member)
static const struct neap_attr verify_suspect_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(3600), .live = NEAP_TICK,
    .doc = "Time that a suspected member has to respond before the suspicion is confirmed. A "
           "change does not affect the running timer."},
  {NEAP_PARAM, "num_msgs", AT(num_msgs), "messages", 1, 1, 10, .live = NEAP_NOW,
    .doc = "Number of ARE_YOU_DEAD requests sent to each suspect. Increase it on lossy networks."},
  {NEAP_GAUGE, "pending_verifications", AT(pending_verifications), "members",
    .doc = "Suspected members currently being verified."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "messages",
    .doc = "ARE_YOU_DEAD requests sent to suspected members."},
  {NEAP_COUNTER, "responses_sent", AT(responses_sent), "messages",
    .doc = "I_AM_NOT_DEAD responses sent."},
  {NEAP_COUNTER, "confirmed", AT(confirmed), "members",
    .doc = "Suspicions confirmed and passed up the stack."},
  {NEAP_COUNTER, "unsuspected", AT(unsuspected), "members",
    .doc = "Suspicions withdrawn because the member responded or sent other traffic."},
  {NEAP_COUNTER, "confirmed_port_closed", AT(confirmed_port_closed), "members",
    .doc = "Suspicions confirmed immediately because the member's port on this host was closed."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Times verification was restarted because this process had been paused."},
  {NEAP_END},
};

static void send(struct verify_suspect *v, struct neap_peer *to, int16_t type)
{
  struct neap_msg *m = neap_msg_new_internal(&v->layer, to, 0);
  *neap_verify_hdr_put(m, &v->layer) =
    (struct neap_verify_hdr){.type = type, .from = neap_self(&v->layer)->addr};
  neap_pass_down_msg(&v->layer, m);
}

static void question(struct verify_suspect *v, const struct trial *t)
{
  for (uint64_t i = 0; i < v->num_msgs; i++) send(v, t->peer, ARE_YOU_DEAD);
  v->requests_sent += v->num_msgs;
}

static void ask(struct verify_suspect *v, struct trial *t)
{
  t->since = neap_now(&v->layer);
  question(v, t);
}

static void window_start(struct verify_suspect *v)
{
  v->end = neap_now(&v->layer) + v->timeout;
  neap_timer_start(&v->layer, &v->window, v->timeout);
}

/* No longer on trial, for whatever reason. */
static bool dismiss(struct verify_suspect *v, struct trial *t)
{
  if (!t || !t->on) return false;
  t->on = false;
  v->pending_verifications--;
  neap_peer_release(&v->layer, t->peer);
  if (!v->pending_verifications) neap_timer_stop(&v->window);
  return true;
}

/* It lives; false if nobody doubted that. */
static bool clear(struct verify_suspect *v, const struct neap_peer *peer)
{
  struct trial *t;
  if (!dismiss(v, neap_peer_state_find(&v->layer, peer))) return false;
  v->unsuspected++;
  neap_each_peer (&v->layer, t) {
    if (!t->on || t->repeated) continue;
    t->repeated = true;
    question(v, t);
  }
  return true;
}

/* It is dead: `more` says how that is known. */
static void believe(struct verify_suspect *v, struct trial *t, const char *more)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(t->peer));
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "%.100s%s", t->why, more);
  v->confirmed++;
  dismiss(v, t);
  neap_event_up(&v->layer, &event);
}

static void judge(struct neap_layer *layer, struct neap_timer *timer)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  struct trial *t;
  bool late = neap_now(layer) - v->end > v->timeout / 2;
  (void)timer;
  v->local_pauses += late;
  uint64_t now = neap_now(layer);
  neap_each_peer (layer, t) {
    if (!t->on) continue;
    if (late) {
      ask(v, t);
      continue;
    }
    if (now - t->since < v->timeout) continue; /* came within this window */
    believe(v, t, "");
  }
  if (v->pending_verifications) window_start(v);
}

/* ---- life ---- */

static int verify_suspect_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  (void)trail;
  neap_timer_init(layer, &v->window, judge);
  return 0;
}

static void unsuspect(struct verify_suspect *v, struct neap_peer *peer)
{
  if (!clear(v, peer)) return;
  struct neap_event up = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  struct neap_event down = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  snprintf(up.unsuspect.reason, sizeof up.unsuspect.reason, "it answered");
  snprintf(down.unsuspect.reason, sizeof down.unsuspect.reason, "it answered");
  neap_event_up(&v->layer, &up);
  neap_event_down(&v->layer, &down);
}

static void verify_suspect_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) { /* Nothing of ours: it passes whole. */
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_verify_hdr *head = neap_verify_hdr_get(m, layer);
    if (!head) {
      neap_batch_push(&out, m); /* not ours: it passes */
      continue;
    }
    if (head->type == ARE_YOU_DEAD) {
      v->responses_sent++;
      send(v, m->from, NOT_DEAD);
    } else if (head->type == NOT_DEAD) {
      unsuspect(v, m->from);
    }
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static void suspect(struct verify_suspect *v, struct neap_suspect_event *event)
{
  struct neap_peer *peer = event->peer;
  if (peer->self || !neap_in_view(v->layer.view, peer)) return;
  struct trial *t = neap_peer_state(&v->layer, peer);
  if (t->on) return;
  t->on = true;
  t->repeated = false;
  t->peer = peer;
  neap_peer_hold(&v->layer, peer);
  snprintf(t->why, sizeof t->why, "%s", event->reason);
  v->pending_verifications++;
  ask(v, t);
  if (!v->window.armed) window_start(v);
  neap_query_down(&v->layer, &NEAP_EVENT(probe_port, .peer = neap_peer_ref(peer)));
}

/* Where its socket was is none any more: it cannot answer. */
static void told_vacant(struct verify_suspect *v, const struct neap_event *event)
{
  struct trial *t = neap_peer_state_find(&v->layer, event->probe_port.peer);
  if (!t || !t->on || !event->probe_port.is_closed || event->unhandled) return;
  v->confirmed_port_closed++;
  believe(v, t, ", and nobody listens at its port any more");
}

static enum neap_verdict verify_suspect_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  if (event->kind == NEAP_EVENT_PROBE_PORT && event->answered) {
    told_vacant(v, event);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_SUSPECT && up) {
    suspect(v, &event->suspect);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_UNSUSPECT) clear(v, event->unsuspect.peer);
  if (event->kind == NEAP_EVENT_VIEW && !up) {
    struct trial *t;
    neap_each_peer (layer, t)
      if (t->on && !neap_in_view(event->view.view, t->peer)) dismiss(v, t);
  }
  return NEAP_PASS;
}

static void verify_suspect_close(struct neap_layer *layer)
{
  struct verify_suspect *v = (struct verify_suspect *)layer;
  neap_timer_stop(&v->window);
}

static void verify_suspect_check(const struct neap_layer *layer)
{
  const struct verify_suspect *v = (const struct verify_suspect *)layer;
  const struct trial *t;
  uint64_t trials = 0;
  neap_each_peer (layer, t) {
    if (!t->on) continue;
    trials++;
    NEAP_ASSERT(neap_in_view(layer->view, t->peer) && t->since <= neap_now(layer));
  }
  NEAP_ASSERT(trials == v->pending_verifications);
  NEAP_ASSERT(v->window.armed == (trials > 0));
}

const struct neap_class neap_verify_suspect = {
  .name = "verify_suspect",
  .doc = "Asks a suspect before anybody believes that it is dead.",
  .requires = "suspicion unicast",
  .requires_above = "view",
  .provides = "suspicion",
  .size = sizeof(struct verify_suspect),
  .peer_size = sizeof(struct trial),
  .headers = verify_suspect_headers,
  .attrs = verify_suspect_attrs,
  .open = verify_suspect_open,
  .up = verify_suspect_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = verify_suspect_event,
  .close = verify_suspect_close,
  .check = verify_suspect_check,
};
