/* Failure detection by multicast heartbeats.
 *
 * A timer ticks once per `interval`. At each tick a member multicasts a heartbeat, unless it has
 * just sent another multicast. Any message shows that its sender is alive.
 *
 * At each tick a member also suspects those that have been silent for `timeout`. A crash is thus
 * detected between timeout and timeout + interval after the last message.
 *
 * Every member raises its own suspect events, and the membership layer decides which member acts on
 * them. A message from a suspect withdraws the suspicion (JGRP-1922).
 *
 * Source: FD_ALL3 in JGroups. Neap adds these rules:
 *
 *   - The timeout is extended while most members are silent; see effective_timeout().
 *   - The end of a TCP stall restarts the timeout once; see find_sign_of_life().
 *   - A tick that is late by a whole interval means that this process was paused and could not
 *     receive. The time since the previous tick then does not count towards any timeout.
 *   - A multicast from a non-member raises an unsuspect event, at most once per interval, so that
 *     the membership layer can notify the sender of its exclusion.
 *
 * Large groups. If all members heard all others, the work of each would grow with the group.
 * Outside the cohort of the oldest members, a member therefore multicasts only one heartbeat per
 * "stride" of intervals (see neap_view_stride()), and sends the others to the coordinator alone.
 * The other members rely on the coordinator: while they hear it, they do not suspect such a member.
 * A member that misses the coordinator's heartbeat multicasts all of its own and expects the same
 * of the others, so a new coordinator finds all failed members as early as in a small group. If the
 * coordinator leaves instead, or reports a silent member, the cohort pings for itself and
 * continues the timeouts; see inherit_timeout(). The others remember the report in case they enter
 * the cohort.
 *
 * Links. Silence may also mean that a link has failed, perhaps in one direction, or for multicasts
 * or unicasts only. The Neap members of a view tell this from a crash with unreliable unicasts:
 *
 *   PING, REPLY   A member pings a peer whose heartbeat is overdue, or from which it has had no
 *                 unicast for half a timeout. If it has sent that peer none either, it waits
 *                 longer in a larger group; see MAX_TESTED_LINKS. It continues until it has a
 *                 multicast and a unicast, and speeds up after SLOW_PINGS. Over TCP, any message
 *                 counts as both, and so does a part of one that arrives slowly.
 *                 For a member that lacks this layer, the transport replies, and that counts too.
 *   TCP_PING      Replaces PING over TCP. It has the sender's view number, and a member also
 *                 answers a non-member with a newer view, which it may be about to receive.
 *   REPORT        Lists the sender's silent links: those whose slow pings all failed. It goes to
 *                 the cohort of the oldest members, or from the coordinator of a large group to
 *                 all, and raises a silent_links event at each.
 *   VOUCH         Answers a report with those of its members whose heartbeats the sender receives.
 *                 They are alive, so the reporter does not suspect them (as in SWIM, Das et al.
 *                 2002). This happens before the timeout and does not delay detecting a crash.
 *
 * Over TCP, a few unanswered pings, or half a timeout of silence from a JGroups member, make the
 * transport check its connection.
 *
 * A link is bad once it has been silent for `timeout` while the peer was known to be alive, which
 * is between one and two timeouts after it broke. A link that fails only for unicasts, and carries
 * none, takes up to (members + 8) / 6 timeouts. One that fails only for multicasts takes up to a
 * stride longer. Lost vouches add to these times. The membership layer then removes one end.
 *
 * False exclusions. About 100 pings in a row must fail before a member is suspected and verified,
 * and 136 before a link is bad. At 30% loss in each direction a ping fails with probability 0.51,
 * so 100 fail with 6e-30; at 50%, with 3e-13. A group of 64 starts at most 2e8 such series a day.
 * An outage of 5 s on a round trip of 600 ms leaves at least 35 pings of a series (6e-11, 4e-5).
 *
 * Invariant: the timers are running if and only if the view has more than one member. */

#include "base/minmax.h"
#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/compat.h"

#include <stdio.h>

enum {
  MAX_CHANGES = 20, /* Entries retained for the `history` operation. */
  /* The heartbeat interval is capped at `timeout` divided by this number, which leaves most of the
   * timeout for pinging a member whose heartbeat is overdue. */
  MIN_TICKS_PER_TIMEOUT = 4,
  /* Heartbeat intervals per `timeout` if `interval` is auto, as in the defaults of JGroups. */
  AUTO_TICKS_PER_TIMEOUT = 5,
  /* A failed member is out of the view within this multiple of `timeout`; the coordinator may take
   * 2.5 times `timeout` to suspect it (see effective_timeout()). This is the answer to
   * get_detection_time, and the time after which a remaining suspect causes a warning. */
  MAX_DETECTION_TIMEOUTS = 3,
  /* The first pings of a series, which take a quarter of the timeout. They are far enough apart
   * that a long round trip or a full queue causes few needless ones. */
  SLOW_PINGS = 8,
  SLOW_PINGS_PER_TIMEOUT = 32,
  /* The rate on a silent link. It makes a false exclusion improbable; see the file comment. */
  FAST_PINGS_PER_TIMEOUT = 128,
  /* More silent links than this share their pings, so that a partition causes no flood. */
  MAX_FAST_LINKS = 8,
  /* Unused links whose unicasts a member tests per half timeout. In a larger group, each is tested
   * less often, so that a member's idle traffic does not grow with the group. */
  MAX_TESTED_LINKS = 3,
  REPORTS_PER_TIMEOUT = 8,
};

/* Values of the `protocol` parameter, and forms of the heartbeat header. */
enum { FD_ALL3, FD_ALL, FD_ALL2 };

NEAP_HEADER_ACCESSORS(neap_heartbeat_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_link_hdr, 1);

struct fd_peer {
  struct neap_peer *peer; /* Borrowed. */
  uint64_t last_heard;    /* Time of the peer's last message, or later after a local pause. */
  bool suspected;
  /* This member has already warned that the peer is suspected but remains in the view. The warning
   * is raised once per suspicion. */
  bool warned;

  /* The link with a Neap member. */
  bool is_used;            /* An upper layer has sent it a unicast since last_unicast. */
  uint32_t stride;         /* Intervals between its multicasts; 0 counts as 1. */
  uint64_t joined_at;      /* When the peer entered the view, or began to owe more heartbeats. */
  uint64_t joined_in;      /* The number of the view that it entered. */
  uint64_t last_heartbeat; /* Time of its last heartbeat to this member alone, or 0. */
  /* The start of the last silence that the coordinator has reported, and its last report; or 0. */
  uint64_t reported_since, reported_at;
  uint64_t missed_since;   /* Start of a silence that only a coordinator would have seen, or 0. */
  uint64_t last_multicast; /* Time of its last multicast since it joined, or 0. */
  uint64_t last_unicast;   /* Time of its last unicast since it joined, or 0. */
  uint64_t alive_at;       /* Link messages show that the peer was alive at this time or later. */
  uint64_t excused_at;     /* When the end of a TCP stall last restarted the timeout, or 0. */
  /* Pings sent since the link last worked. They decide whether it is silent. */
  uint64_t unanswered_pings;
  uint64_t ping_allowed_at; /* Earliest time for the next of those pings. */
  /* How long the link has been silent while the peer seemed alive. It decides whether the link is
   * bad. It is a sum of ping intervals, so a pause of this process does not count. */
  uint64_t silent_for;
};

struct suspicion_change {
  uint64_t time;
  char member[NEAP_NAME_MAX];
  bool suspected; /* False if the entry records the withdrawal of a suspicion. */
};

struct fd_all {
  struct neap_layer layer;

  /* Parameters and metrics, described in fd_all_attrs. */
  uint64_t protocol, timeout, interval;
  uint64_t heartbeats_sent, heartbeats_received, heartbeats_suppressed;
  uint64_t suspects, suspected, unsuspected, local_pauses, non_members_seen;
  uint64_t pings_sent, bad_links, malformed;

  /* When the heartbeat timer should fire. If it fires a whole interval later, this process was
   * paused, and the other members' timeouts are extended. */
  uint64_t tick_due;
  uint64_t multicast_at; /* When an upper layer last sent a multicast, or 0. */
  uint64_t heartbeat_at; /* When this member last multicast a heartbeat, or 0. */
  uint32_t stride;       /* Intervals between this member's multicasts. */
  /* Borrowed. NULL if this member or a JGroups member is the coordinator. */
  struct fd_peer *coordinator;
  uint64_t change_count;
  /* Ring buffer of recent suspicions and their withdrawals. The next entry is stored at index
   * change_count % MAX_CHANGES. */
  struct suspicion_change changes[MAX_CHANGES];
  struct neap_timer tick;

  uint64_t heartbeat_allowed_at; /* Earliest time for a heartbeat that a ping requests. */
  uint64_t report_allowed_at;    /* Earliest time for the next report. */
  bool has_silent_links;         /* The latest report was not empty. */
  /* When another member last reported that most of the view is silent, or 0. */
  uint64_t silent_majority_at;
  struct neap_timer link_timer;
};

#define AT(member) offsetof(struct fd_all, member)
static const struct neap_attr fd_all_attrs[] = {
  {NEAP_PARAM, "protocol", AT(protocol), "", FD_ALL3, FD_ALL3, FD_ALL2, .type = NEAP_CHOICE,
    .choices = "FD_ALL3 FD_ALL FD_ALL2",
    .doc = "The JGroups protocol whose header id the heartbeats have. It must be the one in the "
           "stack of the JGroups members, if there are any. Neap members receive all three."},
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(8), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER, .visibility = NEAP_COMMON,
    .doc = "Time without traffic from a member after which it is suspected. Extended by a factor "
           "of up to 2.5 while most members are silent and no other member confirms that, since "
           "this member may be the isolated one."},
  {NEAP_PARAM, "interval", AT(interval), "ns", 0, NEAP_MS(1), NEAP_S(86400), .words = "auto=0",
    .live = NEAP_TIMER,
    .doc = "Interval between heartbeats and between timeout checks, capped at a quarter of the "
           "`timeout` parameter. `auto` means a fifth of `timeout`. A change never delays the next "
           "heartbeat."},
  {NEAP_GAUGE, "suspects", AT(suspects), "members",
    .doc = "Number of members currently suspected of having failed."},
  {NEAP_COUNTER, "heartbeats_sent", AT(heartbeats_sent), "messages",
    .doc = "Number of periodic heartbeats sent by this member."},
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
           "heartbeat interval. Each time, all timeouts are extended by the pause, to avoid false "
           "suspicions."},
  {NEAP_COUNTER, "non_members_seen", AT(non_members_seen), "times",
    .doc = "Number of times a non-member was seen multicasting, counted once per sender and "
           "heartbeat interval."},
  {NEAP_COUNTER, "pings_sent", AT(pings_sent), "messages",
    .doc = "Number of unicasts sent to test the links with other members."},
  {NEAP_COUNTER, "bad_links", AT(bad_links), "times",
    .doc = "Number of times the link with a live member was found to have failed for `timeout`."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid link messages dropped."},
  {NEAP_END},
};

static const struct neap_constraint fd_all_constraints[] = {
  {.lower = "interval",
    .upper = "timeout",
    .reason = "the interval would be cut to a quarter of the timeout"},
  {0},
};

static uint64_t effective_interval(const struct fd_all *f)
{
  if (!f->interval) return f->timeout / AUTO_TICKS_PER_TIMEOUT;
  return neap_min(f->interval, f->timeout / MIN_TICKS_PER_TIMEOUT);
}

static void record_change(struct fd_all *f, const struct neap_peer *peer, bool suspected)
{
  char name[NEAP_ADDR_TEXT];
  struct suspicion_change *entry = &f->changes[f->change_count++ % MAX_CHANGES];
  entry->time = neap_now(&f->layer);
  entry->suspected = suspected;
  snprintf(entry->member, sizeof entry->member, "%s", neap_peer_text(peer, name));
}

/* Returns the time from which this member should have heard from the peer itself. */
static uint64_t unheard_since(const struct fd_peer *p)
{
  return neap_max(p->last_heard, p->missed_since);
}

/* True if the peer has shown no sign of life since `missed_since`. */
static bool is_missed(const struct fd_peer *p)
{
  return p->missed_since > neap_max(p->last_heard, p->alive_at);
}

static void raise_suspect_event(struct fd_all *f, struct fd_peer *p)
{
  struct neap_event event = NEAP_EVENT(suspect, .peer = neap_peer_ref(p->peer));
  uint64_t silent = neap_now(&f->layer) - unheard_since(p);
  char time[32];
  snprintf(event.suspect.reason, sizeof event.suspect.reason, "silent for %s",
    neap_quantity_text(silent - silent % NEAP_MS(1), "ns", time, sizeof time));
  if (!p->peer->departure) neap_log_suspicion(&f->layer, p->peer, event.suspect.reason);
  neap_event_up(&f->layer, &event);
}

static void suspect(struct fd_all *f, struct fd_peer *p)
{
  p->suspected = true;
  p->warned = false;
  f->suspects++;
  f->suspected++;
  record_change(f, p->peer, true);
  raise_suspect_event(f, p);
}

/* Warns once if a suspect is still in the view after a long silence. The coordinator evidently
 * still hears the suspect, so probably only the link from the suspect to this member has failed.
 * Link monitoring resolves this among Neap members, but not with JGroups members. */
static void warn_if_not_removed(struct fd_all *f, struct fd_peer *p)
{
  if (p->warned || neap_now(&f->layer) - unheard_since(p) < MAX_DETECTION_TIMEOUTS * f->timeout)
    return;
  p->warned = true;
  neap_warn(&f->layer, p->peer,
    "no traffic from %s, which is still in the view; the link from it may be down", p->peer->name);
}

static void withdraw_suspicion(struct fd_all *f, struct fd_peer *p)
{
  p->suspected = false;
  f->suspects--;
  f->unsuspected++;
  record_change(f, p->peer, false);
}

static void raise_unsuspect_event(struct fd_all *f, struct neap_peer *peer, const char *reason)
{
  struct neap_event event = NEAP_EVENT(unsuspect, .peer = neap_peer_ref(peer));
  snprintf(event.unsuspect.reason, sizeof event.unsuspect.reason, "%s", reason);
  if (neap_in_view(f->layer.view, peer)) neap_log_retraction(&f->layer, peer, reason);
  neap_event_up(&f->layer, &event);
}

/* Multicasts a heartbeat if `to` is NULL. */
static void send_heartbeat(struct fd_all *f, struct neap_peer *to)
{
  struct neap_msg *m = neap_msg_new_internal(&f->layer, to, 0);
  if (to)
    m->marks |= NEAP_EXPEDITED;
  else
    f->heartbeat_at = neap_now(&f->layer);
  neap_heartbeat_hdr_put_form(m, &f->layer, (uint8_t)f->protocol);
  neap_pass_down_msg(&f->layer, m);
}

/* Returns the time since the peer was last known to be alive. */
static uint64_t time_since_alive(const struct fd_all *f, const struct fd_peer *p)
{
  return neap_now(&f->layer) - neap_max(p->last_heard, p->alive_at);
}

/* Returns the time from which the peer's silence counts towards a suspicion. */
static uint64_t silent_since(const struct fd_all *f, const struct fd_peer *p)
{
  if (p->stride <= 1 || !f->coordinator || is_missed(p)) return unheard_since(p);
  return neap_max(p->last_heard, f->coordinator->last_heard);
}

/* True if another member has just reported that most of the view is silent. */
static bool is_majority_reported_silent(const struct fd_all *f)
{
  return f->silent_majority_at && neap_now(&f->layer) - f->silent_majority_at < f->timeout / 2;
}

/* Returns the time from which the peer's next multicast is overdue. */
static uint64_t multicast_deadline(const struct fd_all *f, const struct fd_peer *p)
{
  uint64_t interval = effective_interval(f), since = neap_max(p->last_multicast, p->joined_at);
  uint64_t max_gap = neap_max(interval + interval / 2, f->timeout / 4);
  /* The reporter of a silent majority waits for another member to test those links too. */
  if (p->stride <= 1 || p->suspected || is_majority_reported_silent(f)) return since + max_gap;
  uint64_t excused_until =
    f->coordinator ? multicast_deadline(f, f->coordinator) : p->last_heartbeat;
  return neap_min(since + (p->stride - 1) * interval, neap_max(since, excused_until)) + max_gap;
}

/* Returns the coordinator if only it needs this member's next heartbeat, and otherwise NULL. */
static struct neap_peer *heartbeat_destination(const struct fd_all *f)
{
  uint64_t now = neap_now(&f->layer), interval = effective_interval(f);
  uint64_t last = neap_max(f->multicast_at, f->heartbeat_at);
  if (f->stride <= 1 || !f->coordinator) return NULL;
  if (!last || now - last > (f->stride - 1) * interval + interval / 4) return NULL;
  return now < multicast_deadline(f, f->coordinator) ? f->coordinator->peer : NULL;
}

static void schedule_tick(struct fd_all *f, uint64_t delay)
{
  neap_timer_reduce(&f->layer, &f->tick, delay);
  f->tick_due = neap_timer_due(&f->tick);
}

/* Returns how long a member must have been silent to be suspected. Normally this is `timeout`.
 *
 * If more than half of the view has been silent for half a timeout, the local member is probably
 * the one that is cut off. The limit is then extended in two ways:
 *
 *   - By up to half a timeout, so that all silent members are suspected together.
 *   - By another full timeout if some member is still reachable. The majority can then exclude the
 *     local member before it creates a view that splits the reachable members from the rest. This
 *     does not apply if another member reports a silent majority too, as after a crash of many. */
static uint64_t effective_timeout(const struct fd_all *f)
{
  const struct neap_view *view = f->layer.view;
  const struct fd_peer *p;
  uint64_t now = neap_now(&f->layer), shortest = UINT64_MAX;
  uint32_t silent = 0;
  neap_each_peer (&f->layer, p) {
    uint64_t silence = now - silent_since(f, p);
    if (silence < f->timeout / 2 || !p->peer || !neap_in_view(view, p->peer)) continue;
    silent++;
    shortest = neap_min(shortest, silence);
  }
  if (2 * silent <= view->count) return f->timeout;
  bool has_contact = silent + 1 < view->count;
  uint64_t limit = has_contact && !is_majority_reported_silent(f) ? 2 * f->timeout : f->timeout;
  return shortest < limit ? limit + f->timeout / 2 : limit;
}

/* Lets the transport replace its connection to a silent member, while there is time before a
 * suspicion. A proxy can acknowledge the data of a connection that leads nowhere. */
static void check_connection(struct fd_all *f, struct fd_peer *p)
{
  if (f->layer.stack->transport.over_tcp)
    neap_event_down(&f->layer, &NEAP_EVENT(verify_member, .peer = neap_peer_ref(p->peer)));
}

static void tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct fd_peer *p;
  uint64_t now = neap_now(layer), limit = effective_timeout(f);
  uint64_t delay = now - f->tick_due, interval = effective_interval(f);
  bool paused = delay >= interval;
  f->local_pauses += paused;
  /* An older multicast would leave a gap in which the other members start to ping. */
  if (f->multicast_at && now - f->multicast_at <= interval / 4) {
    f->heartbeats_suppressed++;
  } else {
    f->heartbeats_sent++;
    send_heartbeat(f, heartbeat_destination(f));
  }
  neap_each_peer (layer, p) {
    if (p->suspected) warn_if_not_removed(f, p);
    if (!p->peer || !neap_in_view(layer->view, p->peer) || p->suspected) continue;
    if (paused) p->last_heard = neap_min(p->last_heard + interval + delay, now);
    if (paused && p->missed_since)
      p->missed_since = neap_min(p->missed_since + interval + delay, now);
    if (neap_peer_is_jgroups(p->peer) && now - p->last_heard >= f->timeout / 2)
      check_connection(f, p);
    if (now - neap_max(silent_since(f, p), p->alive_at) >= limit) suspect(f, p);
  }
  schedule_tick(f, interval);
}

/* ---- Links ---- */

/* Returns the state of the link with `peer`, or NULL unless that is another Neap member of the
 * view. `peer` may be NULL. */
static struct fd_peer *link_with(const struct fd_all *f, const struct neap_peer *peer)
{
  if (!peer || neap_peer_is_jgroups(peer) || !neap_in_view(f->layer.view, peer)) return NULL;
  return neap_peer_state_find(&f->layer, peer);
}

/* Returns the time from which the peer's unicasts need a test. */
static uint64_t unicast_deadline(const struct fd_all *f, const struct fd_peer *p)
{
  if (is_missed(p)) return p->missed_since;
  uint64_t links = neap_max(p->is_used ? 0 : f->layer.view->count - 1, MAX_TESTED_LINKS);
  return neap_max(p->last_unicast, p->joined_at) + f->timeout / 2 * links / MAX_TESTED_LINKS;
}

/* True if the peer has recently shown signs of life. The limit is above the half timeout by which
 * on_vouch() backdates, and below the timeout, so that a crash never makes a link bad. */
static bool seems_alive(const struct fd_all *f, const struct fd_peer *p)
{
  return time_since_alive(f, p) < f->timeout - f->timeout / 4;
}

static bool is_silent(const struct fd_peer *p)
{
  return p->unanswered_pings > SLOW_PINGS;
}

static bool is_bad(const struct fd_all *f, const struct fd_peer *p)
{
  return p->silent_for >= f->timeout;
}

/* True if the peer is known to have been alive while it was pinged in vain, so that no crash or
 * pause explains the silence. */
static bool is_link_at_fault(const struct fd_all *f, const struct fd_peer *p)
{
  uint64_t pinged_since = neap_min(multicast_deadline(f, p), unicast_deadline(f, p));
  return p->silent_for && p->alive_at > pinged_since + f->timeout / SLOW_PINGS_PER_TIMEOUT;
}

/* Names what does not arrive over a silent link, for diagnostics. */
static const char *missing_traffic(const struct fd_all *f, const struct fd_peer *p)
{
  uint64_t now = neap_now(&f->layer);
  if (now < multicast_deadline(f, p)) return "unicasts";
  return now - p->last_unicast > f->timeout / 4 ? "packets" : "multicasts";
}

/* Records that a link message shows the peer to have been alive at `time`. */
static void record_alive(struct fd_all *f, struct fd_peer *p, uint64_t time)
{
  p->alive_at = neap_max(p->alive_at, time);
  if (!p->suspected) return;
  withdraw_suspicion(f, p);
  raise_unsuspect_event(f, p->peer, "link monitoring shows that it is alive");
}

static void record_unicast(struct fd_all *f, struct fd_peer *p)
{
  /* The peer may have been paused, so the pings before a long gap say nothing about the link. */
  if (neap_now(&f->layer) - p->last_unicast > f->timeout / 4) p->silent_for = 0;
  p->last_unicast = neap_now(&f->layer);
  p->is_used = false;
  /* Over TCP, multicasts and unicasts share a connection, in which a reply can wait behind data. */
  if (f->layer.stack->transport.over_tcp) p->last_multicast = p->last_unicast;
}

/* Sends a link message. `members` fills the header's list, and is NULL for types that have none. */
static void send_link_message(struct fd_all *f, struct neap_peer *to, struct neap_link_hdr hdr,
  const struct neap_member_list *members)
{
  struct neap_msg *m = neap_msg_new_internal(&f->layer, to, 0);
  m->marks |= NEAP_EXPEDITED;
  if (members) {
    uint8_t bytes[NEAP_SLAB_BYTES / 2];
    struct neap_writer w = {bytes, bytes + sizeof bytes, false};
    neap_write_u16(&w, (uint16_t)members->count);
    for (uint32_t i = 0; i < members->count; i++)
      neap_write_addr(&w, &members->entries[i].peer->addr);
    neap_msg_init_body(m, bytes, neap_written(&w, bytes));
    hdr.members = neap_msg_split_body(m, 0);
  }
  neap_heartbeat_hdr_put_form(m, &f->layer, (uint8_t)f->protocol);
  *neap_link_hdr_put(m, &f->layer) = hdr;
  neap_pass_down_msg(&f->layer, m);
}

/* Sends a ping, and allows the next one after `interval`. */
static void send_ping(struct fd_all *f, struct fd_peer *p, uint64_t interval)
{
  uint64_t now = neap_now(&f->layer);
  struct neap_link_hdr ping = {
    .type = NEAP_LINK_PING, .wants_heartbeat = now >= multicast_deadline(f, p)};
  bool was_bad = is_bad(f, p);
  bool is_link_failing = is_silent(p) && seems_alive(f, p);
  if (is_link_failing) p->silent_for += interval;
  if (f->layer.stack->transport.over_tcp) {
    ping = (struct neap_link_hdr){.type = NEAP_LINK_TCP_PING, .view = f->layer.view->number};
    /* Over UDP, two lost vouches leave a gap in the signs of life, which must not restart the
     * count. TCP loses none, so a gap suggests queues, in which the replies may be waiting too. */
    if (!is_link_failing) p->silent_for = 0;
  }
  p->unanswered_pings++;
  p->ping_allowed_at = now + interval;
  f->pings_sent++;
  send_link_message(f, p->peer, ping, NULL);
  if (p->unanswered_pings >= SLOW_PINGS / 2) check_connection(f, p);
  if (was_bad || !is_bad(f, p)) return;
  f->bad_links++;
  f->report_allowed_at = 0;
  neap_warn(&f->layer, p->peer,
    "no %s from %s, which is alive; one end of this link will be excluded", missing_traffic(f, p),
    p->peer->name);
}

/* Returns the time of the peer's last sign of life over TCP. The end of a stall is one, because a
 * message may still be many round trips away. But a kernel also answers for a process that hangs or
 * has been replaced, so it counts only once between two messages, and withdraws no suspicion. */
static uint64_t find_sign_of_life(struct fd_peer *p)
{
  const struct neap_peer *peer = p->peer;
  if (!p->suspected && peer->resumed_at > peer->alive_at && p->excused_at <= peer->alive_at)
    return p->excused_at = peer->resumed_at;
  return peer->alive_at;
}

/* Pings the peer if that is due. Returns the time at which to examine its link again. */
static uint64_t examine_link(struct fd_all *f, struct fd_peer *p, uint64_t fast_interval)
{
  uint64_t now = neap_now(&f->layer), alive_at = find_sign_of_life(p);
  if (f->layer.stack->transport.over_tcp && alive_at > neap_max(p->last_unicast, p->joined_at)) {
    record_unicast(f, p);
    record_alive(f, p, alive_at);
  }
  if (p->peer->transport_replied_at > neap_max(p->last_multicast, p->joined_at)) {
    p->last_heard = p->last_multicast = p->last_unicast = p->peer->transport_replied_at;
    record_alive(f, p, p->last_heard);
  }
  uint64_t deadline = neap_min(multicast_deadline(f, p), unicast_deadline(f, p));
  if (now < deadline) {
    p->unanswered_pings = p->silent_for = p->ping_allowed_at = 0;
    return deadline;
  }
  if (now >= p->ping_allowed_at)
    send_ping(f, p, is_silent(p) ? fast_interval : f->timeout / SLOW_PINGS_PER_TIMEOUT);
  return p->ping_allowed_at;
}

/* Appends to `list` the silent links that are bad, or those that are not. */
static void list_silent_links(const struct fd_all *f, struct neap_member_list *list, bool bad)
{
  for (uint32_t i = 0; i < f->layer.view->count; i++) {
    const struct fd_peer *p = link_with(f, f->layer.view->members[i]);
    if (!p || !is_silent(p) || is_bad(f, p) != bad) continue;
    neap_member_list_add(
      list, (struct neap_member_info){.peer = p->peer, .silent_for = bad ? p->silent_for : 0});
  }
}

static void report_silent_links(struct fd_all *f)
{
  const struct neap_view *view = f->layer.view;
  struct neap_member_list *list = neap_member_list_new(view->count);
  list_silent_links(f, list, true);
  struct neap_link_hdr hdr = {
    .type = NEAP_LINK_REPORT, .bad = list->count, .timeout = f->timeout, .view = view->number};
  list_silent_links(f, list, false);
  /* The oldest members that seem alive include the coordinator, and are enough to vouch. The
   * coordinator of a large group tells all, because any of them may have to continue its
   * timeouts. */
  uint32_t max_sent =
    view->members[0]->self && neap_view_stride(view) > 1 ? view->count : NEAP_COHORT_SIZE;
  for (uint32_t i = 0, sent = 0; list->count && i < view->count && sent < max_sent; i++) {
    const struct fd_peer *p = link_with(f, view->members[i]);
    if (!p || !seems_alive(f, p)) continue;
    send_link_message(f, p->peer, hdr, list);
    sent += !is_silent(p);
  }
  f->has_silent_links = list->count > 0;
  f->report_allowed_at = neap_now(&f->layer) + f->timeout / REPORTS_PER_TIMEOUT;
  neap_event_up(&f->layer, &NEAP_EVENT(silent_links, .peer = neap_peer_ref(neap_self(&f->layer)),
                             .members = list, .timeout = f->timeout));
}

static uint32_t count_silent_links(const struct fd_all *f)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < f->layer.view->count; i++) {
    const struct fd_peer *p = link_with(f, f->layer.view->members[i]);
    count += p && is_silent(p);
  }
  return count;
}

static void on_link_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct fd_all *f = (struct fd_all *)layer;
  uint64_t now = neap_now(layer), next = now + f->timeout / 4;
  uint64_t min_interval = f->timeout / FAST_PINGS_PER_TIMEOUT;
  uint64_t fast_interval =
    min_interval * neap_max(count_silent_links(f), MAX_FAST_LINKS) / MAX_FAST_LINKS;
  bool must_report = f->has_silent_links;
  for (uint32_t i = 0; i < layer->view->count; i++) {
    struct fd_peer *p = link_with(f, layer->view->members[i]);
    if (!p) continue;
    next = neap_min(next, examine_link(f, p, fast_interval));
    must_report |= is_silent(p);
  }
  if (must_report && now >= f->report_allowed_at) report_silent_links(f);
  neap_timer_start(layer, timer, neap_max(next - now, min_interval));
}

static void on_ping(struct fd_all *f, struct neap_peer *from, const struct neap_link_hdr *hdr)
{
  uint64_t now = neap_now(&f->layer);
  send_link_message(f, from, (struct neap_link_hdr){.type = NEAP_LINK_REPLY}, NULL);
  if (!hdr->wants_heartbeat || now < f->heartbeat_allowed_at) return;
  f->heartbeat_allowed_at = now + f->timeout / FAST_PINGS_PER_TIMEOUT / 2;
  send_heartbeat(f, NULL);
}

/* True if `report` was sent before `peer` joined or merged. Its links have been tested since. */
static bool predates_member(
  const struct fd_all *f, const struct neap_link_hdr *report, const struct neap_peer *peer)
{
  const struct fd_peer *p = link_with(f, peer);
  return p && report->view < p->joined_in;
}

/* Records that the coordinator has not heard from the peer for half of its `timeout`. The cohort
 * pings the peer. If all members did, a mass failure would cause ten times as many packets. */
static void note_reported_silence(struct fd_all *f, struct fd_peer *p, uint64_t timeout)
{
  uint64_t now = neap_now(&f->layer), since = now - neap_min(now, timeout / 2);
  if (!p->reported_at || now - p->reported_at > timeout / 4) p->reported_since = since;
  p->reported_at = now;
  if (f->stride == 1) p->missed_since = since;
}

static void on_report(struct fd_all *f, struct neap_peer *from, const struct neap_link_hdr *hdr)
{
  uint64_t now = neap_now(&f->layer);
  struct neap_addr addr;
  struct neap_addrs it = neap_addrs_of(hdr->members);
  if (it.left > NEAP_MEMBERS_MAX || hdr->bad > it.left || !hdr->timeout) {
    f->malformed++;
    return;
  }
  if (predates_member(f, hdr, from)) return;
  struct neap_member_list *silent = neap_member_list_new(it.left);
  struct neap_member_list *heard = neap_member_list_new(it.left);
  for (uint32_t i = 0; neap_addrs_next(&it, &addr); i++) {
    struct neap_peer *peer = neap_peer_find(f->layer.stack, &addr);
    if (!peer || peer == from || predates_member(f, hdr, peer)) continue;
    struct neap_member_info link = {.peer = peer, .silent_for = i < hdr->bad ? hdr->timeout : 0};
    struct fd_peer *p = link_with(f, peer);
    neap_member_list_add(silent, link);
    if (p && p->stride > 1 && from == f->layer.view->members[0] && !is_missed(p))
      note_reported_silence(f, p, hdr->timeout);
    uint64_t heard_at = p ? neap_max(p->last_multicast, p->last_heartbeat) : 0;
    if (heard_at && now - heard_at <= hdr->timeout / 2) neap_member_list_add(heard, link);
  }
  if (2 * silent->count > f->layer.view->count) f->silent_majority_at = now;
  if (heard->count)
    send_link_message(f, from, (struct neap_link_hdr){.type = NEAP_LINK_VOUCH}, heard);
  neap_member_list_unref(heard);
  neap_event_up(&f->layer, &NEAP_EVENT(silent_links, .peer = neap_peer_ref(from), .members = silent,
                             .timeout = hdr->timeout));
}

/* A VOUCH can rest on a heartbeat that is half a timeout old. It is backdated by that much, so that
 * a crash is not detected later. */
static void on_vouch(struct fd_all *f, const struct neap_link_hdr *hdr)
{
  uint64_t now = neap_now(&f->layer), alive_at = now - neap_min(now, f->timeout / 2);
  struct neap_addr addr;
  struct neap_addrs it = neap_addrs_of(hdr->members);
  while (neap_addrs_next(&it, &addr)) {
    struct fd_peer *p = link_with(f, neap_peer_find(f->layer.stack, &addr));
    if (p) record_alive(f, p, alive_at);
  }
}

static void on_link_message(
  struct fd_all *f, struct neap_peer *from, const struct neap_link_hdr *hdr)
{
  struct fd_peer *p = link_with(f, from);
  if (!p || hdr->type < NEAP_LINK_PING || hdr->type > NEAP_LINK_TCP_PING) {
    f->malformed++;
    return;
  }
  record_unicast(f, p);
  record_alive(f, p, neap_now(&f->layer));
  if (hdr->type == NEAP_LINK_PING || hdr->type == NEAP_LINK_TCP_PING) on_ping(f, from, hdr);
  if (hdr->type == NEAP_LINK_REPORT) on_report(f, from, hdr);
  if (hdr->type == NEAP_LINK_VOUCH) on_vouch(f, hdr);
}

/* ---- Operations ---- */

static int op_last_heard(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  struct fd_peer *p;
  neap_result_list(result, NULL);
  neap_each_peer (layer, p) {
    if (!neap_in_view(layer->view, p->peer)) continue;
    neap_result_record(result, NULL);
    neap_result_peer(result, "member", p->peer);
    neap_result_address(result, "member_address", p->peer);
    neap_result_duration(result, "age", neap_now(layer) - p->last_heard);
    neap_result_bool(result, "suspected", p->suspected);
    if (p->stride > 1 && f->coordinator)
      neap_result_duration(result, "interval", p->stride * effective_interval(f));
    if (is_link_at_fault(f, p)) neap_result_string(result, "missing", missing_traffic(f, p));
    neap_result_end(result);
  }
  return 0;
}

static int op_history(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  neap_result_list(result, NULL);
  for (uint64_t i = f->change_count - neap_min(f->change_count, MAX_CHANGES); i < f->change_count;
    i++) {
    const struct suspicion_change *entry = &f->changes[i % MAX_CHANGES];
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
    "Lists the monitored members: member, age (time since its last packet), suspected and, "
    "if it is alive but its link fails, missing (packets, multicasts or unicasts). In a large "
    "group, interval is the time between the heartbeats of a member that the coordinator monitors.",
    op_last_heard},
  {"history",
    "Lists recent suspicions, oldest first: member, time and action (suspected or unsuspected).",
    op_history},
  {0},
};

/* ---- Handlers ---- */

static void fd_all_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  /* A multicast from this member replaces its next heartbeat. Checking the first message is enough,
   * because a batch has one sender and never mixes multicasts with unicasts. */
  if (!batch->first->to && batch->first->from->self) f->multicast_at = neap_now(layer);
  for (const struct neap_msg *m = batch->first; m && m->to; m = m->next) {
    struct fd_peer *p = neap_peer_state_find(layer, m->to);
    if (p) p->is_used = true;
  }
  neap_pass_down(layer, batch);
}

/* Raises an unsuspect event for a non-member that multicasts, pings or sends a heartbeat, so that
 * gms can tell it that it has been excluded. */
static void on_non_member(struct fd_all *f, struct neap_peer *peer)
{
  uint64_t now = neap_now(&f->layer);
  if (!f->layer.view) return;
  struct fd_peer *p = neap_peer_state(&f->layer, peer);
  p->peer = peer;
  if (p->last_heard && now - p->last_heard < effective_interval(f)) return;
  p->last_heard = now;
  f->non_members_seen++;
  raise_unsuspect_event(f, peer, "traffic received");
}

/* Answers a non-member's ping if that member seems to have joined in a view that is still on its
 * way here. Over TCP, the view can wait behind the coordinator's data for longer than a timeout. */
static void on_non_member_link_message(
  struct fd_all *f, struct neap_peer *from, const struct neap_link_hdr *hdr)
{
  if (hdr->type == NEAP_LINK_TCP_PING && f->coordinator && seems_alive(f, f->coordinator) &&
      hdr->view > f->layer.view->number)
    on_ping(f, from, hdr);
  on_non_member(f, from);
}

/* Records that the sender of `m` is alive, and raises an unsuspect event if it was suspected. */
static void on_traffic(struct fd_all *f, const struct neap_msg *m)
{
  struct neap_peer *peer = m->from;
  if (peer->self) return;
  bool is_direct_heartbeat = m->to && neap_heartbeat_hdr_get(m, &f->layer);
  if (!neap_in_view(f->layer.view, peer)) {
    if (!m->to || is_direct_heartbeat) on_non_member(f, peer);
    return;
  }
  struct fd_peer *p = neap_peer_state(&f->layer, peer);
  p->peer = peer;
  p->last_heard = neap_now(&f->layer);
  if (!m->to) p->last_multicast = p->last_heard;
  if (is_direct_heartbeat) p->last_heartbeat = p->last_heard;
  if (m->to || f->layer.stack->transport.over_tcp) record_unicast(f, p);
  if (!p->suspected) return;
  withdraw_suspicion(f, p);
  raise_unsuspect_event(f, peer, "traffic received");
}

static void fd_all_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct fd_all *f = (struct fd_all *)layer;
  struct neap_batch out = {0};
  neap_note_alive(batch->first->from);    /* A batch has only one sender. */
  if (!neap_batch_has(batch, layer, 0)) { /* Fast path: no heartbeats to remove. */
    on_traffic(f, batch->first);
    neap_pass_up(layer, batch);
    return;
  }
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    const struct neap_link_hdr *link = neap_link_hdr_get(m, layer);
    if (!link)
      on_traffic(f, m);
    else if (neap_in_view(layer->view, m->from))
      on_link_message(f, m->from, link);
    else
      on_non_member_link_message(f, m->from, link);
    if (!neap_heartbeat_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    f->heartbeats_received += !link;
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

/* Never postpones a running timer, or frequent parameter changes would stop the heartbeats. */
static void start_timers(struct fd_all *f)
{
  /* The heartbeats of a large group are spread over the interval, or they would overflow queues. */
  const struct neap_view *view = f->layer.view;
  uint64_t cohorts = (view->count + NEAP_COHORT_SIZE - 1) / NEAP_COHORT_SIZE;
  uint64_t cohort = (uint64_t)(neap_rank(view, neap_self(&f->layer)) / NEAP_COHORT_SIZE);
  schedule_tick(f, effective_interval(f) - effective_interval(f) / cohorts * cohort);
  f->heartbeat_allowed_at = f->report_allowed_at = 0;
  struct fd_peer *p;
  neap_each_peer (&f->layer, p) p->ping_allowed_at = 0;
  neap_timer_reduce(&f->layer, &f->link_timer, f->timeout / 4);
}

static void stop_timers(struct fd_all *f)
{
  neap_timer_stop(&f->tick);
  neap_timer_stop(&f->link_timer);
}

/* Starts to monitor a member afresh. */
static void monitor(struct fd_all *f, const struct neap_view *view, struct neap_peer *peer)
{
  uint64_t now = neap_now(&f->layer);
  if (peer->self) return;
  struct fd_peer *p = neap_peer_state(&f->layer, peer);
  if (p->suspected) withdraw_suspicion(f, p);
  *p =
    (struct fd_peer){.peer = peer, .last_heard = now, .joined_at = now, .joined_in = view->number};
}

/* Continues the timeout of a peer that only the coordinator has monitored. A coordinator reports a
 * silence only after half a timeout, so a member that `takes_over` from it assumes that one has
 * begun. The rest of the timeout still covers a pause of 5 s in 8. The peer is pinged until it
 * answers, so a further change of coordinator does not restart the timeout. */
static void inherit_timeout(struct fd_all *f, struct fd_peer *p, bool takes_over)
{
  uint64_t now = neap_now(&f->layer);
  if (is_missed(p)) return;
  p->missed_since = silent_since(f, p);
  if (now - p->reported_at < f->timeout && p->reported_since > neap_max(p->last_heard, p->alive_at))
    p->missed_since = neap_min(p->missed_since, p->reported_since);
  if (!takes_over) return;
  p->missed_since = neap_min(p->missed_since, now - neap_min(now, f->timeout / 8 * 3));
  neap_timer_reduce(&f->layer, &f->link_timer, f->timeout / FAST_PINGS_PER_TIMEOUT);
}

/* Derives from the view how often each member multicasts a heartbeat. */
static void update_strides(struct fd_all *f, const struct neap_view *view)
{
  struct fd_peer *coordinator = link_with(f, view->members[0]);
  uint32_t view_stride = neap_view_stride(view);
  bool is_in_cohort = neap_rank(view, neap_self(&f->layer)) < NEAP_COHORT_SIZE;
  f->stride = is_in_cohort ? 1 : view_stride;
  bool is_handover = coordinator != f->coordinator, takes_over = is_handover && is_in_cohort;
  for (uint32_t i = 0; i < view->count; i++) {
    struct fd_peer *p = link_with(f, view->members[i]);
    uint32_t stride = i < NEAP_COHORT_SIZE ? 1 : view_stride;
    if (!p) continue;
    /* The peer needs time to follow a shorter stride or another coordinator. */
    if (p->stride > 1 && (stride < p->stride || is_handover)) {
      if (stride == 1 || takes_over) inherit_timeout(f, p, takes_over);
      if (!p->unanswered_pings) p->joined_at = neap_now(&f->layer);
    }
    p->stride = stride;
  }
  f->coordinator = coordinator;
}

static int fd_all_open(struct neap_layer *layer, struct neap_error *err)
{
  struct fd_all *f = (struct fd_all *)layer;
  neap_compat_set_protocol(layer, neap_fd_all_headers[f->protocol].protocol);
  neap_timer_init_background(layer, &f->tick, tick);
  neap_timer_init_background(layer, &f->link_timer, on_link_timer);
  const struct neap_view *view = layer->view; /* Set if the layer is inserted at run time. */
  for (uint32_t i = 0; view && i < view->count; i++) monitor(f, view, view->members[i]);
  if (view) update_strides(f, view);
  if (view && view->count > 1) start_timers(f);
  return 0;
}

static void on_view(struct fd_all *f, const struct neap_view *view)
{
  struct fd_peer *p;
  neap_each_peer (&f->layer, p) {
    if (!p->suspected || neap_in_view(view, p->peer)) continue;
    p->suspected = false;
    f->suspects--;
  }
  for (uint32_t i = 0; i < view->joined_count; i++) monitor(f, view, view->joined[i]);
  for (uint32_t i = 0; i < view->reunited_count; i++) monitor(f, view, view->reunited[i]);
  update_strides(f, view);
  if (view->count < 2)
    stop_timers(f);
  else if (!f->tick.armed)
    start_timers(f);
}

static enum neap_verdict fd_all_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct fd_all *f = (struct fd_all *)layer;
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_GET_DETECTION_TIME && event->query) {
    event->get_detection_time.time = MAX_DETECTION_TIMEOUTS * f->timeout;
    return NEAP_ANSWER;
  }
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
  if (f->tick.armed) start_timers(f);
}

static void fd_all_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct fd_all *f = (struct fd_all *)layer;
  const struct fd_peer *p = state;
  f->suspects -= p->suspected;
  if (p == f->coordinator) f->coordinator = NULL;
}

static void fd_all_check(const struct neap_layer *layer)
{
  const struct fd_all *f = (const struct fd_all *)layer;
  const struct fd_peer *p;
  uint64_t suspects = 0;
  neap_each_peer (layer, p) {
    suspects += p->suspected;
    NEAP_ASSERT(p->last_heard <= neap_now(layer));
    NEAP_ASSERT(p->alive_at <= neap_now(layer) && (!p->silent_for || is_silent(p)));
    NEAP_ASSERT(!p->suspected || neap_in_view(layer->view, p->peer));
  }
  NEAP_ASSERT(suspects == f->suspects);
  NEAP_ASSERT(f->tick.armed == (layer->view && layer->view->count > 1));
  NEAP_ASSERT(f->link_timer.armed == f->tick.armed);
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
  .traits = NEAP_DETECTS_FAILURES | NEAP_OPTIONAL,
  .headers = neap_fd_all_headers,
  .attrs = fd_all_attrs,
  .constraints = fd_all_constraints,
  .ops = fd_all_ops,
  .readonly = "last_heard history",
  .open = fd_all_open,
  .down = fd_all_down,
  .up = fd_all_up,
  .event = fd_all_event,
  .changed = fd_all_changed,
  .check = fd_all_check,
};
