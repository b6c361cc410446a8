/* fd_all: whoever is silent for too long is suspected.
 *
 * Each member sends an empty multicast every `interval`, unless it sent any other one
 * since the last tick; any message of a member is a sign of life.  Each tick looks who
 * was silent for `timeout`:
 *
 *     tick      tick      tick      tick      tick
 *      |---8s----|---------|---------|---------|
 *      bob .  .       x (dies)                 40 s since the last sign: suspected at this tick
 *
 * so a death is noticed between timeout and timeout + interval later.  All members
 * raise the suspicion; who acts on it is the business of membership.  A suspect that is
 * heard is taken back.  One that the coordinator still hears stays in the view: after three
 * timeouts of silence that is trouble, said once.  A copy that another member sends in its name
 * (nakack.xmit_from_random_member) looks like its own, which may add some seconds.
 *
 * Who misses most of the view is more likely cut off than bereaved, and a view that it made
 * of its first suspicions would lead those that it still reaches away from the rest.  So it
 * suspects the silent together, half a timeout late at most; and while it hears somebody, a
 * timeout later still: if the others live, their view without it has come first by then.
 *
 * A member that was stopped (its tick comes late by a whole interval) has heard nobody
 * and nobody is to blame: all of them have a full timeout from now.  A multicast of
 * somebody outside the view is reported as a sign of life too, once per interval: it
 * may not know that it was excluded.
 *
 * Invariant: the timer is armed exactly while there is somebody else in the view. */

#include "schema/protocols.h"
#include "core/layer.h"

#include <stdio.h>

enum { HISTORY = 20 };

static const struct neap_header fd_all_headers[] = {
  NEAP_HEADER_DEF("fd_all", NEAP_P_FD_ALL, 62, neap_heartbeat_hdr, "a sign of life"),
  {0},
};
NEAP_HEADER_ACCESSORS(neap_heartbeat_hdr, 0);

struct life {
  struct neap_peer *peer;
  uint64_t heard; /* when, last */
  bool suspected, told;
};

struct event_line {
  uint64_t at;
  char who[NEAP_NAME_MAX];
  bool suspected; /* else taken back */
};

struct fd_all {
  struct neap_layer layer;
  uint64_t timeout, interval; /* params */
  uint64_t suspects;          /* gauge */
  uint64_t heartbeats_sent, heartbeats_received, heartbeats_suppressed, suspected, unsuspected,
    local_pauses, non_members_seen; /* counters */
  uint64_t due;                     /* when the tick should come */
  bool talked;                      /* a multicast was sent since the last tick */
  uint64_t lines;
  struct event_line history[HISTORY];
  struct neap_timer tick;
};

#define AT(member) offsetof(struct fd_all, member)
static const struct neap_attr fd_all_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(40), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER,
    .doc = "Time without traffic from a member after which it is suspected. Extended by a factor "
           "of up to 2.5 while most members are silent, since this member may be the isolated "
           "one."},
  {NEAP_PARAM, "interval", AT(interval), "ns", NEAP_S(8), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER,
    .doc = "Interval between heartbeats and between timeout checks, capped at a quarter of "
           "`timeout`. A change restarts the timer."},
  {NEAP_GAUGE, "suspects", AT(suspects), "members",
    .doc = "Members currently suspected of having failed."},
  {NEAP_COUNTER, "heartbeats_sent", AT(heartbeats_sent), "messages",
    .doc = "Heartbeats multicast by this member."},
  {NEAP_COUNTER, "heartbeats_received", AT(heartbeats_received), "messages",
    .doc = "Heartbeats received."},
  {NEAP_COUNTER, "heartbeats_suppressed", AT(heartbeats_suppressed), "messages",
    .doc = "Heartbeats omitted because this member had recently sent another multicast."},
  {NEAP_COUNTER, "suspected", AT(suspected), "members",
    .doc = "Times a member was suspected of having failed."},
  {NEAP_COUNTER, "unsuspected", AT(unsuspected), "members",
    .doc = "Suspicions that were withdrawn."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Times this process was paused for at least one interval, which restarts every "
           "member's timeout."},
  {NEAP_COUNTER, "non_members_seen", AT(non_members_seen), "times",
    .doc = "Times a non-member was seen multicasting, counted once per sender and interval."},
  {NEAP_END},
};

/* The interval in force. */
static uint64_t pace(const struct fd_all *f)
{
  return f->interval < f->timeout / 4 ? f->interval : f->timeout / 4;
}

static void note(struct fd_all *f, const struct neap_peer *peer, bool suspected)
{
  char who[NEAP_ADDR_TEXT];
  struct event_line *line = &f->history[f->lines++ % HISTORY];
  line->at = neap_now(&f->layer);
  line->suspected = suspected;
  snprintf(line->who, sizeof line->who, "%s", neap_peer_text(peer, who));
}

static void raise(struct fd_all *f, struct life *l)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(l->peer));
  uint64_t silent = neap_now(&f->layer) - l->heard;
  char time[32];
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "silent for %s",
    neap_quantity_text(silent - silent % NEAP_MS(1), "ns", time, sizeof time));
  neap_event_up(&f->layer, &event);
}

static void suspect(struct fd_all *f, struct life *l)
{
  l->suspected = true;
  l->told = false;
  f->suspects++;
  f->suspected++;
  note(f, l->peer, true);
  raise(f, l);
}

static void tell_lasting(struct fd_all *f, struct life *l)
{
  if (l->told || neap_now(&f->layer) - l->heard < 3 * f->timeout) return;
  l->told = true;
  neap_warn(&f->layer, l->peer,
    "%.32s is not heard here and stays in the view: the way from it may be cut", l->peer->name);
}

static void take_back(struct fd_all *f, struct life *l)
{
  l->suspected = false;
  f->suspects--;
  f->unsuspected++;
  note(f, l->peer, false);
}

static void heartbeat(struct fd_all *f)
{
  if (f->talked) {
    f->heartbeats_suppressed++;
  } else {
    struct neap_msg *m = neap_msg_new_internal(&f->layer, NULL, 0);
    neap_heartbeat_hdr_put(m, &f->layer);
    f->heartbeats_sent++;
    neap_pass_down_msg(&f->layer, m);
  }
  f->talked = false;
}

static void next_tick(struct fd_all *f)
{
  f->due = neap_now(&f->layer) + pace(f);
  neap_timer_start(&f->layer, &f->tick, pace(f));
}

/* The silence that makes a suspect now.  Who lives is heard every other tick at least, which is
 * within half a timeout. */
static uint64_t patience(const struct fd_all *f)
{
  const struct neap_view *view = f->layer.view;
  const struct life *l;
  uint64_t now = neap_now(&f->layer), shortest = UINT64_MAX;
  uint32_t silent = 0;
  neap_each_peer (&f->layer, l) {
    if (!l->peer || !neap_in_view(view, l->peer) || now - l->heard < f->timeout / 2) continue;
    silent++;
    if (now - l->heard < shortest) shortest = now - l->heard;
  }
  if (2 * silent <= view->count) return f->timeout;
  uint64_t limit = silent + 1 < view->count ? 2 * f->timeout : f->timeout;
  return shortest < limit ? limit + f->timeout / 2 : limit;
}

static void tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct life *l;
  uint64_t now = neap_now(layer), limit = patience(f);
  bool paused = now - f->due >= pace(f);
  (void)timer;
  f->local_pauses += paused;
  heartbeat(f);
  neap_each_peer (layer, l) {
    if (l->suspected) tell_lasting(f, l);
    if (!l->peer || !neap_in_view(layer->view, l->peer) || l->suspected) continue;
    if (paused) l->heard = now;
    if (now - l->heard >= limit) suspect(f, l);
  }
  next_tick(f);
}

/* ---- life ---- */

static int fd_all_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct fd_all *f = (struct fd_all *)layer;
  (void)trail;
  neap_timer_init_background(layer, &f->tick, tick);
  return 0;
}

static void fd_all_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  /* A batch has one sender, and goes to everybody or none of it does. */
  f->talked |= !batch->first->to && batch->first->from->self;
  neap_pass_down(layer, batch);
}

/* A sign of life. */
static void heard(struct fd_all *f, struct neap_msg *m)
{
  struct neap_peer *peer = m->from;
  uint64_t now = neap_now(&f->layer);
  if (peer->self) return;
  bool member = neap_in_view(f->layer.view, peer);
  if (!member && (m->to || !f->layer.view)) return;
  struct life *l = neap_peer_state(&f->layer, peer);
  l->peer = peer;
  if (member) {
    bool suspected = l->suspected;
    l->heard = now;
    if (!suspected) return;
    take_back(f, l);
  } else {
    if (l->heard && now - l->heard < pace(f)) return;
    l->heard = now;
    f->non_members_seen++;
  }
  struct neap_event event = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  snprintf(event.unsuspect.reason, sizeof event.unsuspect.reason, "it was heard");
  neap_event_up(&f->layer, &event);
}

static void fd_all_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct neap_batch out = {0};
  heard(f, batch->first);                 /* A batch has one sender. */
  if (!neap_batch_has(batch, layer, 0)) { /* Nearly always: nothing to sort out. */
    neap_pass_up(layer, batch);
    return;
  }
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!neap_heartbeat_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    f->heartbeats_received++;
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

static void new_view(struct fd_all *f, const struct neap_view *view)
{
  struct life *l;
  neap_each_peer (&f->layer, l) {
    if (!l->suspected || neap_in_view(view, l->peer)) continue;
    l->suspected = false;
    f->suspects--;
  }
  for (uint32_t i = 0; i < view->joined_count; i++) {
    if (view->joined[i]->self) continue;
    l = neap_peer_state(&f->layer, view->joined[i]);
    l->peer = view->joined[i];
    l->heard = neap_now(&f->layer);
  }
  if (view->count < 2)
    neap_timer_stop(&f->tick);
  else if (!f->tick.armed)
    next_tick(f);
}

static enum neap_verdict fd_all_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct fd_all *f = (struct fd_all *)layer;
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_VIEW) new_view(f, event->view.view);
  if (event->kind == NEAP_EVENT_UNSUSPECT) {
    struct life *l = neap_peer_state_find(layer, event->unsuspect.peer);
    if (!l || !l->peer) return NEAP_PASS;
    l->heard = neap_now(layer);
    if (l->suspected) take_back(f, l);
  }
  return NEAP_PASS;
}

static void fd_all_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct fd_all *f = (struct fd_all *)layer;
  (void)attr;
  if (f->tick.armed) next_tick(f);
}

static void fd_all_close(struct neap_layer *layer)
{
  struct fd_all *f = (struct fd_all *)layer;
  neap_timer_stop(&f->tick);
}

static void fd_all_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct fd_all *f = (struct fd_all *)layer;
  const struct life *l = state;
  (void)peer;
  f->suspects -= l->suspected;
}

static void fd_all_check(const struct neap_layer *layer)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  const struct life *l;
  uint64_t suspects = 0;
  neap_each_peer (layer, l) {
    suspects += l->suspected;
    NEAP_ASSERT(l->heard <= neap_now(layer));
    NEAP_ASSERT(!l->suspected || neap_in_view(layer->view, l->peer));
  }
  NEAP_ASSERT(suspects == f->suspects);
  NEAP_ASSERT(f->tick.armed == (layer->view && layer->view->count > 1));
}

/* ---- operations ---- */

static int op_last_heard(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct life *l;
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, l) {
    if (!neap_in_view(layer->view, l->peer)) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", l->peer);
    neap_result_duration(result, "age", neap_now(layer) - l->heard);
    neap_result_bool(result, "suspected", l->suspected);
    neap_result_end(result);
  }
  return 0;
}

static int op_history(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  (void)argument;
  neap_result_list(result, NULL);
  for (uint64_t i = f->lines > HISTORY ? f->lines - HISTORY : 0; i < f->lines; i++) {
    const struct event_line *line = &f->history[i % HISTORY];
    neap_result_record(result, NULL);
    neap_result_string(result, "member", line->who);
    neap_result_duration(result, "time", line->at);
    neap_result_string(result, "action", line->suspected ? "suspected" : "unsuspected");
    neap_result_end(result);
  }
  return 0;
}

static const struct neap_op fd_all_ops[] = {
  {"last_heard",
    "Lists the monitored members: member, age (time since its last packet) and suspected.",
    op_last_heard},
  {"history",
    "Lists recent suspicions, oldest first: member, time and action (suspected or unsuspected).",
    op_history},
  {0},
};

const struct neap_class neap_fd_all = {
  .name = "fd_all",
  .doc = "Suspects members that are silent for too long.",
  .requires = "multicast",
  .requires_above = "view",
  .provides = "suspicion",
  .size = sizeof(struct fd_all),
  .peer_size = sizeof(struct life),
  .peer_gone = fd_all_peer_gone,
  .headers = fd_all_headers,
  .attrs = fd_all_attrs,
  .ops = fd_all_ops,
  .readonly = "last_heard history",
  .open = fd_all_open,
  .down = fd_all_down,
  .up = fd_all_up,
  .event = fd_all_event,
  .changed = fd_all_changed,
  .close = fd_all_close,
  .check = fd_all_check,
};
