/* Failure detection by multicast heartbeats.
 *
 * A timer ticks once per `interval`. At each tick a member multicasts a heartbeat, unless it has
 * sent another multicast since the previous tick. Any message counts as a heartbeat.
 *
 * At each tick a member also suspects those that have been silent for `timeout`. A crash is thus
 * detected between timeout and timeout + interval after the last message. This can take a few
 * seconds longer with nakack.xmit_from_random_member, because a retransmission by a third member
 * counts as a message from the original sender.
 *
 * Every member raises its own suspect events, and the membership layer decides which member acts on
 * them. A message from a suspect withdraws the suspicion (JGRP-1922).
 *
 * Source: FD_ALL3 in JGroups. Neap adds these rules:
 *
 *   - The timeout is extended while most members are silent; see effective_timeout().
 *   - A tick that is late by a whole interval means that this process was paused and could not
 *     receive. The timeouts of all unsuspected members restart.
 *   - A multicast from a non-member raises an unsuspect event, at most once per interval, so that
 *     the membership layer can notify the sender of its exclusion.
 *
 * Invariant: the timer is running if and only if the view has more than one member. */

#include "base/minmax.h"
#include "schema/protocols.h"
#include "core/layer.h"

#include <stdio.h>

enum {
  HEARTBEAT_HEADER_CLASS = 62, /* The JGroups class id (magic number) of the header. */
  HISTORY_SIZE = 20,           /* Entries retained for the `history` operation. */
  /* The heartbeat interval is capped at `timeout` divided by this number. A member skips a
   * heartbeat after any other multicast, so a healthy member can be silent for two intervals. The
   * cap keeps that silence within half of `timeout`, which avoids false suspicions. */
  MIN_TICKS_PER_TIMEOUT = 4,
  /* Heartbeat intervals per `timeout` if `interval` is auto, as in the defaults of JGroups. */
  AUTO_TICKS_PER_TIMEOUT = 5,
  /* A warning is raised if a suspect is still in the view after being silent for this multiple of
   * `timeout`. The coordinator may legitimately take 2.5 times `timeout` to suspect a member (see
   * effective_timeout()), so a smaller multiple would cause false warnings. */
  WARN_AFTER_TIMEOUTS = 3,
};

static const struct neap_header fd_all_headers[] = {
  NEAP_HEADER_DEF("fd_all", NEAP_P_FD_ALL, HEARTBEAT_HEADER_CLASS, neap_heartbeat_hdr, "heartbeat"),
  {0},
};
NEAP_HEADER_ACCESSORS(neap_heartbeat_hdr, 0);

struct fd_peer {
  struct neap_peer *peer; /* Borrowed. */
  uint64_t last_heard;    /* Time of the peer's last message, or when its timeout was restarted. */
  bool suspected;
  /* This member has already warned that the peer is suspected but remains in the view. The warning
   * is raised once per suspicion. */
  bool warned;
};

struct history_entry {
  uint64_t time;
  char member[NEAP_NAME_MAX];
  bool suspected; /* False if the entry records the withdrawal of a suspicion. */
};

struct fd_all {
  struct neap_layer layer;

  /* Parameters and metrics, described in fd_all_attrs. */
  uint64_t timeout, interval;
  uint64_t heartbeats_sent, heartbeats_received, heartbeats_suppressed;
  uint64_t suspects, suspected, unsuspected, local_pauses, non_members_seen;

  /* When the heartbeat timer should fire. If it fires a whole interval later, this process was
   * paused, and the other members' timeouts restart. */
  uint64_t tick_due;
  /* An upper layer has sent a multicast in the current heartbeat interval. Receivers treat any
   * message as a sign of life, so the next heartbeat is skipped. */
  bool sent_multicast;
  uint64_t history_count;
  /* Ring buffer of recent suspicions and their withdrawals. The next entry is stored at index
   * history_count % HISTORY_SIZE. */
  struct history_entry history[HISTORY_SIZE];
  struct neap_timer tick;
};

#define AT(member) offsetof(struct fd_all, member)
static const struct neap_attr fd_all_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(40), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER,
    .doc = "Time without traffic from a member after which it is suspected. Extended by a factor "
           "of up to 2.5 while most members are silent, since this member may be the isolated "
           "one."},
  {NEAP_PARAM, "interval", AT(interval), "ns", 0, NEAP_MS(1), NEAP_S(86400), .words = "auto=0",
    .live = NEAP_TIMER,
    .doc = "Interval between heartbeats and between timeout checks, capped at a quarter of the "
           "`timeout` parameter. `auto` means a fifth of `timeout`. A change restarts the timer."},
  {NEAP_GAUGE, "suspects", AT(suspects), "members",
    .doc = "Number of members currently suspected of having failed."},
  {NEAP_COUNTER, "heartbeats_sent", AT(heartbeats_sent), "messages",
    .doc = "Number of heartbeats multicast by this member."},
  {NEAP_COUNTER, "heartbeats_received", AT(heartbeats_received), "messages",
    .doc = "Number of heartbeats received."},
  {NEAP_COUNTER, "heartbeats_suppressed", AT(heartbeats_suppressed), "messages",
    .doc = "Number of heartbeats omitted because this member had recently sent another "
           "multicast."},
  {NEAP_COUNTER, "suspected", AT(suspected), "members",
    .doc = "Number of times a member was suspected of having failed."},
  {NEAP_COUNTER, "unsuspected", AT(unsuspected), "members",
    .doc = "Number of suspicions that were withdrawn."},
  {NEAP_COUNTER, "local_pauses", AT(local_pauses), "pauses",
    .doc = "Number of times this process was found to have been paused for at least one "
           "heartbeat interval. Each time, the timeouts of all members restart, to avoid false "
           "suspicions."},
  {NEAP_COUNTER, "non_members_seen", AT(non_members_seen), "times",
    .doc = "Number of times a non-member was seen multicasting, counted once per sender and "
           "heartbeat interval."},
  {NEAP_END},
};

static const struct neap_constraint fd_all_constraints[] = {
  {.lower = "interval",
    .upper = "timeout",
    .reason = "a healthy member would be suspected between two heartbeats"},
  {0},
};

static uint64_t effective_interval(const struct fd_all *f)
{
  if (!f->interval) return f->timeout / AUTO_TICKS_PER_TIMEOUT;
  return neap_min(f->interval, f->timeout / MIN_TICKS_PER_TIMEOUT);
}

static void add_history(struct fd_all *f, const struct neap_peer *peer, bool suspected)
{
  char name[NEAP_ADDR_TEXT];
  struct history_entry *entry = &f->history[f->history_count++ % HISTORY_SIZE];
  entry->time = neap_now(&f->layer);
  entry->suspected = suspected;
  snprintf(entry->member, sizeof entry->member, "%s", neap_peer_text(peer, name));
}

static void raise_suspect_event(struct fd_all *f, struct fd_peer *p)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(p->peer));
  uint64_t silent = neap_now(&f->layer) - p->last_heard;
  char time[32];
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "silent for %s",
    neap_quantity_text(silent - silent % NEAP_MS(1), "ns", time, sizeof time));
  neap_event_up(&f->layer, &event);
}

static void suspect(struct fd_all *f, struct fd_peer *p)
{
  p->suspected = true;
  p->warned = false;
  f->suspects++;
  f->suspected++;
  add_history(f, p->peer, true);
  raise_suspect_event(f, p);
}

/* Warns once if a suspect is still in the view after a long silence. The coordinator evidently
 * still hears the suspect, so probably only the link from the suspect to this member has failed. */
static void warn_if_not_removed(struct fd_all *f, struct fd_peer *p)
{
  if (p->warned || neap_now(&f->layer) - p->last_heard < WARN_AFTER_TIMEOUTS * f->timeout) return;
  p->warned = true;
  neap_warn(&f->layer, p->peer,
    "no traffic from %.32s, which is still in the view; the link from it may be down",
    p->peer->name);
}

static void withdraw_suspicion(struct fd_all *f, struct fd_peer *p)
{
  p->suspected = false;
  f->suspects--;
  f->unsuspected++;
  add_history(f, p->peer, false);
}

static void send_heartbeat(struct fd_all *f)
{
  if (f->sent_multicast) {
    f->heartbeats_suppressed++;
  } else {
    struct neap_msg *m = neap_msg_new_internal(&f->layer, NULL, 0);
    neap_heartbeat_hdr_put(m, &f->layer);
    f->heartbeats_sent++;
    neap_pass_down_msg(&f->layer, m);
  }
  f->sent_multicast = false;
}

static void schedule_tick(struct fd_all *f)
{
  f->tick_due = neap_now(&f->layer) + effective_interval(f);
  neap_timer_start(&f->layer, &f->tick, effective_interval(f));
}

/* Returns how long a member must have been silent to be suspected. Normally this is `timeout`.
 *
 * If more than half of the view has been silent for half a timeout, the local member is probably
 * the one that is cut off. The limit is then extended in two ways:
 *
 *   - By up to half a timeout, so that all silent members are suspected together.
 *   - By another full timeout if some member is still reachable. The majority can then exclude the
 *     local member before it creates a view that splits the reachable members from the rest. */
static uint64_t effective_timeout(const struct fd_all *f)
{
  const struct neap_view *view = f->layer.view;
  const struct fd_peer *p;
  uint64_t now = neap_now(&f->layer), shortest = UINT64_MAX;
  uint32_t silent = 0;
  neap_each_peer (&f->layer, p) {
    if (!p->peer || !neap_in_view(view, p->peer) || now - p->last_heard < f->timeout / 2) continue;
    silent++;
    if (now - p->last_heard < shortest) shortest = now - p->last_heard;
  }
  if (2 * silent <= view->count) return f->timeout;
  bool has_contact = silent + 1 < view->count;
  uint64_t limit = has_contact ? 2 * f->timeout : f->timeout;
  return shortest < limit ? limit + f->timeout / 2 : limit;
}

static void tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct fd_peer *p;
  uint64_t now = neap_now(layer), limit = effective_timeout(f);
  bool paused = now - f->tick_due >= effective_interval(f);
  (void)timer;
  f->local_pauses += paused;
  send_heartbeat(f);
  neap_each_peer (layer, p) {
    if (p->suspected) warn_if_not_removed(f, p);
    if (!p->peer || !neap_in_view(layer->view, p->peer) || p->suspected) continue;
    if (paused) p->last_heard = now;
    if (now - p->last_heard >= limit) suspect(f, p);
  }
  schedule_tick(f);
}

/* ---- Operations ---- */

static int op_last_heard(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct fd_peer *p;
  (void)argument;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    if (!neap_in_view(layer->view, p->peer)) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    neap_result_address(result, "member_address", p->peer);
    neap_result_duration(result, "age", neap_now(layer) - p->last_heard);
    neap_result_bool(result, "suspected", p->suspected);
    neap_result_end(result);
  }
  return 0;
}

static int op_history(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  (void)argument;
  neap_result_list(result, NULL);
  for (uint64_t i = f->history_count - neap_min(f->history_count, HISTORY_SIZE);
       i < f->history_count; i++) {
    const struct history_entry *entry = &f->history[i % HISTORY_SIZE];
    neap_result_record(result, NULL);
    neap_result_string(result, "member", entry->member);
    neap_result_duration(result, "time", entry->time);
    neap_result_string(result, "action", entry->suspected ? "suspected" : "unsuspected");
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

/* ---- Handlers ---- */

static int fd_all_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fd_all *f = (struct fd_all *)layer;
  (void)err;
  neap_timer_init_background(layer, &f->tick, tick);
  return 0;
}

static void fd_all_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  /* A multicast from this member replaces its next heartbeat. Checking the first message is enough,
   * because a batch has one sender and never mixes multicasts with unicasts. */
  f->sent_multicast |= !batch->first->to && batch->first->from->self;
  neap_pass_down(layer, batch);
}

/* Records that the sender of `m` is alive, and raises an unsuspect event if it was suspected. A
 * multicast from a non-member raises that event too, so that gms can tell the sender that it has
 * been excluded. */
static void on_traffic(struct fd_all *f, struct neap_msg *m)
{
  struct neap_peer *peer = m->from;
  uint64_t now = neap_now(&f->layer);
  if (peer->self) return;
  bool member = neap_in_view(f->layer.view, peer);
  if (!member && (m->to || !f->layer.view)) return;
  struct fd_peer *p = neap_peer_state(&f->layer, peer);
  p->peer = peer;
  if (member) {
    bool suspected = p->suspected;
    p->last_heard = now;
    if (!suspected) return;
    withdraw_suspicion(f, p);
  } else {
    if (p->last_heard && now - p->last_heard < effective_interval(f)) return;
    p->last_heard = now;
    f->non_members_seen++;
  }
  struct neap_event event = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  snprintf(event.unsuspect.reason, sizeof event.unsuspect.reason, "traffic received");
  neap_event_up(&f->layer, &event);
}

static void fd_all_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct neap_batch out = {0};
  on_traffic(f, batch->first);            /* All messages of a batch have the same sender. */
  if (!neap_batch_has(batch, layer, 0)) { /* Fast path: no heartbeats to remove. */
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

static void on_view(struct fd_all *f, const struct neap_view *view)
{
  struct fd_peer *p;
  neap_each_peer (&f->layer, p) {
    if (!p->suspected || neap_in_view(view, p->peer)) continue;
    p->suspected = false;
    f->suspects--;
  }
  for (uint32_t i = 0; i < view->joined_count; i++) {
    if (view->joined[i]->self) continue;
    p = neap_peer_state(&f->layer, view->joined[i]);
    p->peer = view->joined[i];
    p->last_heard = neap_now(&f->layer);
  }
  if (view->count < 2)
    neap_timer_stop(&f->tick);
  else if (!f->tick.armed)
    schedule_tick(f);
}

static enum neap_verdict fd_all_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct fd_all *f = (struct fd_all *)layer;
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_VIEW) on_view(f, event->view.view);
  if (event->kind == NEAP_EVENT_UNSUSPECT) {
    struct fd_peer *p = neap_peer_state_find(layer, event->unsuspect.peer);
    if (!p || !p->peer) return NEAP_PASS;
    p->last_heard = neap_now(layer);
    if (p->suspected) withdraw_suspicion(f, p);
  }
  return NEAP_PASS;
}

static void fd_all_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct fd_all *f = (struct fd_all *)layer;
  (void)attr;
  if (f->tick.armed) schedule_tick(f);
}

static void fd_all_close(struct neap_layer *layer)
{
  struct fd_all *f = (struct fd_all *)layer;
  neap_timer_stop(&f->tick);
}

static void fd_all_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct fd_all *f = (struct fd_all *)layer;
  const struct fd_peer *p = state;
  (void)peer;
  f->suspects -= p->suspected;
}

static void fd_all_check(const struct neap_layer *layer)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  const struct fd_peer *p;
  uint64_t suspects = 0;
  neap_each_peer (layer, p) {
    suspects += p->suspected;
    NEAP_ASSERT(p->last_heard <= neap_now(layer));
    NEAP_ASSERT(!p->suspected || neap_in_view(layer->view, p->peer));
  }
  NEAP_ASSERT(suspects == f->suspects);
  NEAP_ASSERT(f->tick.armed == (layer->view && layer->view->count > 1));
}

const struct neap_class neap_fd_all = {
  .name = "fd_all",
  .doc = "Failure detection: multicasts heartbeats and suspects members that stop sending.",
  .requires = "multicast",
  .requires_above = "view",
  .provides = "suspicion",
  .size = sizeof(struct fd_all),
  .peer_size = sizeof(struct fd_peer),
  .peer_gone = fd_all_peer_gone,
  .headers = fd_all_headers,
  .attrs = fd_all_attrs,
  .constraints = fd_all_constraints,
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
