/* The parameters and handlers of the raft layer; see raft.h. */

#include "layers/raft/raft.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

enum {
  HELLO_TICKS = 4,    /* Heartbeat intervals between HELLOs. */
  MAX_HELD = 256,     /* Further messages are dropped while the hard state is not durable. */
  HEADER_BYTES = 140, /* At most, on the wire. */
  /* Over TCP, a message is as small as over Ethernet. On a slow link, a few large ones would take
   * longer than election_timeout, with the heartbeats behind them. */
  TCP_PACKET_BODY = 1400,
};
/* Between searches; see search_for_voters(). All members answer a search, so a learner that knows
 * all voters and hears a minority, and probably only waits for an election, seldom makes one. Both
 * are guesses. */
#define SEARCH_INTERVAL NEAP_S(2)
#define LONG_SEARCH_INTERVAL NEAP_S(30)
/* One message advances the term by at most this, so that a bad one cannot use up all terms. */
#define MAX_TERM_STEP ((uint64_t)1 << 24)

#define AT(member) offsetof(struct raft, member)
static const struct neap_attr raft_attrs[] = {
  {NEAP_PARAM, "voters", AT(voters_text), "", .type = NEAP_TEXT, .text = "",
    .visibility = NEAP_COMMON, .validate_text = raft_voters_validate, .is_list = true,
    .doc = "Names of the voters, separated by commas, and the same at all members. They found the "
           "cluster once all of them run. Other members are learners. To grow the cluster, restart "
           "the voters with a longer list, and call `add_voter`. A new member joins only a cluster "
           "that has had exactly these voters, or grows to them. A member whose "
           "directory has no cluster is refused without a list, even if it is the only voter. "
           "One that has heard a cluster name it as a voter never founds another with the same "
           "directory. Three voters survive the failure of one, and five that of "
           "two. `neap help recover` covers replacing a voter, backup and recovery."},
  {NEAP_PARAM, "directory", AT(directory), "", .type = NEAP_TEXT, .text = "", .is_path = true,
    .visibility = NEAP_COMMON,
    .doc = "This member's data directory. If empty, it is NEAP_DATA_DIR, or else the default "
           "directory of stores. Outside a simulation, a member that `voters` names is refused in "
           "the default one, unless that has a cluster already."},
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(10), 0, NEAP_S(86400), .live = NEAP_NOW,
    .doc = "Default time for which a synchronous send or a read barrier waits while this member's "
           "log makes no progress; 0 for no limit. A proposal that has timed out may still be "
           "committed, unless it has never left this member."},
  {NEAP_PARAM, "heartbeat_interval", AT(heartbeat_interval), "ns", NEAP_MS(50), NEAP_MS(1),
    NEAP_S(60), .live = NEAP_TICK,
    .doc =
      "Interval between the leader's heartbeats. A crash of its process is noticed after about "
      "two of them."},
  {NEAP_PARAM, "election_timeout", AT(election_timeout), "ns", NEAP_S(1), NEAP_MS(10), NEAP_S(600),
    .live = NEAP_NOW,
    .doc =
      "A voter campaigns after one to two times this long without a leader, and a leader steps "
      "down after this long without a majority. It should be several times a round trip plus "
      "a usual sync."},
  {NEAP_PARAM, "snapshot_bytes", AT(snapshot_bytes), "bytes", 16u << 20, 1, 0, .live = NEAP_NOW,
    .doc = "Bytes of log between snapshots. The interval is the largest of this, the size of the "
           "last snapshot and the log's growth during it, rounded up to a power of two. "
           "The log keeps the entries since the last but one."},
  NEAP_CONGESTION_ATTRS(AT(congestion),
    "It covers entries, snapshots and proposals. Over TCP, it only keeps the queue ahead of "
    "heartbeats short. With `off`, 2 MB may be in flight to each member."),
  {NEAP_PARAM, "max_sessions", AT(max_sessions), "sessions", RAFT_MAX_SESSIONS, 1,
    RAFT_MAX_SESSIONS, .live = NEAP_NOW, .visibility = NEAP_HIDDEN,
    .doc = "Number of sessions that may exist after this member has opened its own."},
  {NEAP_GAUGE, "term", AT(state.term), "terms", .doc = "The current term."},
  {NEAP_GAUGE, "role", AT(metrics.role), "", .type = NEAP_CHOICE,
    .choices = "follower precandidate candidate leader learner founding",
    .doc = "This member's role. It is `founding` until the member belongs to a cluster."},
  {NEAP_GAUGE, "leader", AT(metrics.leader), "member", .type = NEAP_TEXT,
    .doc = "Name of the leader; empty if none is known."},
  {NEAP_GAUGE, "commit_index", AT(metrics.commit_index), "entries",
    .doc = "Index of the last entry that this member has and knows to be committed."},
  {NEAP_GAUGE, "applied_index", AT(metrics.applied_index), "entries",
    .doc = "Index of the last entry that the application has processed."},
  {NEAP_GAUGE, "ready", AT(metrics.ready), "", .type = NEAP_BOOL,
    .doc =
      "Whether this member has a working leader, syncs and applies committed entries within an "
      "`election_timeout`, and can vote if it is listed as a voter or replaces one."},
  {NEAP_GAUGE, "spare_voters", AT(metrics.spare_voters), "voters",
    .doc = "Number of further voters that may fail, according to the leader. It is 0 without a "
           "leader, and until a change of voters is committed."},
  {NEAP_GAUGE, "lag", AT(metrics.lag), "entries",
    .doc = "Entries that the leader has reported as committed and this member has not applied. "
           "At least 1 while it has no leader or is not `ready`."},
  {NEAP_GAUGE, "follower_lag", AT(metrics.follower_lag), "entries",
    .doc = "At the leader, the entries that the slowest voter has not acknowledged; otherwise 0."},
  {NEAP_GAUGE, "latency", AT(metrics.latency), "ns", .is_histogram = true,
    .doc = "Time from the start of a synchronous send to its success or failure."},
  {NEAP_GAUGE, "sync_time", AT(metrics.sync_time), "ns", .is_histogram = true,
    .doc = "Moving average of the time that a sync of the store takes. A running sync counts "
           "once it is older than `election_timeout`."},
  {NEAP_COUNTER, "elections", AT(metrics.elections), "times",
    .doc = "Number of terms in which this member was a candidate."},
  {NEAP_COUNTER, "rewinds", AT(metrics.rewinds), "times",
    .doc = "Number of times this leader went back, because a follower's log was shorter than "
           "assumed, or differed."},
  {NEAP_COUNTER, "retransmissions", AT(metrics.retransmissions), "messages",
    .adds_to = "retransmissions",
    .doc = "Number of messages with entries, proposals or a part of a snapshot that were taken for "
           "lost and sent again."},
  {NEAP_COUNTER, "proposals", AT(metrics.proposals), "messages", .adds_to = "data_replaced",
    .doc = "Number of multicasts that the application has proposed."},
  {NEAP_COUNTER, "data_sent", AT(metrics.data_sent), "messages", .adds_to = "data_sent",
    .doc = "Number of messages with entries, proposals or a part of a snapshot, counted once."},
  {NEAP_COUNTER, "acks_sent", AT(metrics.acks_sent), "messages", .adds_to = "acks_sent",
    .doc = "Number of acks of entries and heartbeats sent to the leader."},
  {NEAP_COUNTER, "acks_received", AT(metrics.acks_received), "messages", .adds_to = "acks_received",
    .doc = "Number of acks received from followers."},
  {NEAP_GAUGE, "retained_bytes", AT(metrics.retained_bytes), "bytes", .adds_to = "retained_bytes",
    .doc = "Size of the messages kept for retransmission, without the log itself."},
  {NEAP_COUNTER, "snapshots_taken", AT(metrics.snapshots_taken), "snapshots",
    .doc = "Number of snapshots that the application has written."},
  {NEAP_COUNTER, "snapshots_failed", AT(metrics.snapshots_failed), "snapshots",
    .doc = "Number of snapshots that the application could not write. The log keeps growing."},
  {NEAP_COUNTER, "snapshots_installed", AT(metrics.snapshots_installed), "snapshots",
    .doc = "Number of snapshots that the application has installed, after a restart or a lag."},
  {NEAP_GAUGE, "compared_index", AT(metrics.compared_index), "entries",
    .doc = "Latest index at which this member's state was compared with an agreeing majority."},
  {NEAP_GAUGE, "diverged", AT(compare.difference.count), "members",
    .doc = "Number of members that are outvoted, or whose states differ without a majority."},
  {NEAP_GAUGE, "outvoted", AT(metrics.outvoted), "members",
    .doc = "1 while this member's state differs from that of a majority of the voters, or else 0."},
  {NEAP_COUNTER, "foreign", AT(metrics.foreign), "messages",
    .doc = "Number of messages dropped because they were for another cluster, list of voters or "
           "storage, or came from a second process with this member's name."},
  {NEAP_COUNTER, "malformed", AT(metrics.malformed), "messages",
    .doc = "Number of invalid messages dropped."},
  {NEAP_END},
};

static const struct neap_constraint raft_constraints[] = {
  {"heartbeat_interval", "election_timeout", "no leader could keep its role"},
  {0},
};

static const struct neap_op raft_ops[] = {
  {"status",
    "Returns the role, term, leader and positions, and the known members. `stalled_for` is set if "
    "this member's requests, or its messages to that member, make no progress, and "
    "`leaderless_for` if no leader has committed an entry for longer than an election takes. A "
    "voter is `reachable` if any packet has lately come from a process with its name. "
    "`unready` says why this member is not ready, and `problem` what is wrong with a member. "
    "It is `retired` if it has lost entries that it had acknowledged, and `withheld` if it needs "
    "a snapshot from a leader whose state differs. `snapshot_error` says why the latest snapshot "
    "has failed. `seen` describes a cluster that answers a member which has none, and "
    "`named_by` is one that has named it as a voter, so that it founds no other. "
    "`excess_loss` is set while loss above `loss_tolerance` makes data for a member wait.",
    raft_op_status},
  {"add_voter",
    "At the leader, starts to make the learner with this name a voter, once it and a majority of "
    "the new voters have answered after this call. A coroutine waits until the change is "
    "committed. It is refused if the leader's parameter `voters` is neither empty nor names the "
    "learner, or if a member that is needed stays silent. It fails with \"reset\" if "
    "the leader loses its role or its majority with the outcome unknown. Other callers use "
    "`add_voter_outcome`. The field `changing` of `status` is true until the change is committed "
    "or refused.",
    raft_op_add_voter, .takes_argument = true},
  {"add_voter_outcome",
    "Succeeds if the member with this name is a voter, and that is committed. Fails with "
    "\"would block\" while `add_voter` is in progress, and otherwise with its error.",
    raft_op_add_voter_outcome, .takes_argument = true},
  {"remove_voter",
    "At the leader, starts to make the voter with this name a learner, once a majority of the "
    "other voters has answered after this call. A coroutine waits until the change is committed, "
    "and fails as in `add_voter`. Other callers use `remove_voter_outcome`.",
    raft_op_remove_voter, .takes_argument = true},
  {"remove_voter_outcome",
    "Succeeds if the member with this name is no longer a voter, and that is committed. Fails with "
    "\"would block\" while `remove_voter` is in progress, and otherwise with its error.",
    raft_op_remove_voter_outcome, .takes_argument = true},
  {"transfer", "At the leader, starts to pass its role to the voter with this name, or to any.",
    raft_op_transfer, .takes_argument = true},
  {"set_hash",
    "While the application writes a snapshot, gives a positive hash of the state in it, to be "
    "compared with those of other members. 0 withdraws all hashes. neap.replicate calls this.",
    raft_op_set_hash, .takes_argument = true},
  {0},
};

/* ---- Services for the other files ---- */

static void log_event(struct raft *r, enum neap_level level, const char *event, const char *text)
{
  neap_layer_log(&r->layer, &(struct neap_record){.level = level, .event = event, .text = text});
}

/* Stops this member for good, and has the channel close with an error. */
void raft_stop(struct raft *r, int code, const char *format, ...)
{
  if (r->is_stopped) return;
  r->is_stopped = true;
  r->metrics.ready = false;
  struct neap_event event =
    NEAP_EVENT(connect_failed, .code = code, .reason = "raft has stopped: ");
  char *rest = strchr(event.connect_failed.reason, 0);
  size_t size = NEAP_EVENT_TEXT - strlen(event.connect_failed.reason);
  va_list args;
  va_start(args, format);
  if (r->log.store->code) /* That is the cause of any other problem. */
    snprintf(rest, size, "its storage has failed: %.250s", r->log.store->error.text);
  else
    vsnprintf(rest, size, format, args);
  va_end(args);
  log_event(r, NEAP_LEVEL_ERROR, "raft_stopped", event.connect_failed.reason);
  neap_event_up(&r->layer, &event);
}

/* Returns the size of a body with which a message fits in one packet. */
uint32_t raft_body_limit(const struct raft *r)
{
  uint64_t space = neap_max(r->layer.stack->transport.packet_body, NEAP_FRAG_SIZE_MIN);
  if (r->layer.stack->transport.over_tcp) space = neap_min(space, TCP_PACKET_BODY);
  return (uint32_t)neap_min(space - HEADER_BYTES, RAFT_MAX_PAYLOAD);
}

/* Another process may have the same name, so a member that is being heard keeps its address. So
 * does a silent learner, which has probably exited, and sends HELLO if it returns. */
static struct neap_peer *route_to(struct raft *r, const struct raft_member *member)
{
  if (member->peer && !member->is_voter && r->role == RAFT_LEADER) return member->peer;
  if (member->peer && raft_now(r) - member->heard_at < NEAP_NAME_LOOKUP_INTERVAL)
    return member->peer;
  struct neap_peer *peer = neap_peer_named(&r->layer, member->name);
  return peer && !peer->self ? peer : NULL;
}

/* Completes the header and sends a message; a NULL `to` multicasts it. Copies the body. */
static void send_to_peer(struct raft *r, struct neap_peer *to, struct neap_raft_hdr hdr,
  struct neap_slice body, uint16_t marks)
{
  if (raft_is_stopped(r) || r->held.count == MAX_HELD) return;
  struct neap_msg *m = neap_msg_new_internal(&r->layer, to, NEAP_NO_RELIABILITY);
  if (body.len) neap_msg_init_body(m, body.at, body.len);
  m->marks |= marks;
  hdr.cluster = r->state.cluster;
  hdr.storage = r->state.storage;
  hdr.term = r->state.term;
  *neap_raft_hdr_put(m, &r->layer) = hdr;
  if (raft_is_state_durable(r))
    neap_pass_down_msg(&r->layer, m);
  else
    neap_batch_push(&r->held, m);
}

/* Sends a message to a member, whose name is looked up if it is silent. Copies the body. */
void raft_send_marked(struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr,
  struct neap_slice body, uint16_t marks)
{
  struct neap_peer *peer = route_to(r, to);
  if (!peer) return;
  to->receiver.is_report_due = true; /* It can share the packet. */
  hdr.target = to->storage;
  send_to_peer(r, peer, hdr, body, marks);
}

/* The same, without marks. */
void raft_send(
  struct raft *r, struct raft_member *to, struct neap_raft_hdr hdr, struct neap_slice body)
{
  raft_send_marked(r, to, hdr, body, 0);
}

/* Sends HELLO; a NULL `to` multicasts it. */
void raft_send_hello(struct raft *r, struct neap_peer *to)
{
  struct neap_raft_hdr hdr = {NEAP_RAFT_HELLO, .listed = raft_names_hash(&r->listed)};
  if (r->state.founders.count) hdr.accepted = raft_voters_hash(&r->state.founders);
  send_to_peer(r, to, hdr, (struct neap_slice){0}, to ? 0 : NEAP_TO_SEEDS | NEAP_NO_LOOPBACK);
}

/* ---- Receiving ---- */

static bool is_valid(const struct neap_raft_hdr *hdr)
{
  uint64_t numbers = hdr->term | hdr->index | hdr->log_term | hdr->commit | hdr->round |
                     hdr->offset | hdr->size | hdr->session | hdr->seqno | hdr->base | hdr->stamp |
                     hdr->delay | hdr->syncing | hdr->sync_time;
  if (numbers >= RAFT_NUMBER_LIMIT || !hdr->storage) return false;
  if (hdr->type == NEAP_RAFT_HELLO) return hdr->cluster || !hdr->term;
  return hdr->type && hdr->type <= NEAP_RAFT_VERDICT && hdr->cluster && hdr->target;
}

static void send_cluster(struct raft *r, struct neap_peer *to, uint64_t storage, uint64_t listed)
{
  if (!raft_is_state_durable(r)) return; /* Outsiders must not fill `held`. */
  uint8_t bytes[RAFT_MAX_VOTERS_BYTES];
  struct neap_writer out = {bytes, bytes + sizeof bytes, false};
  raft_write_voters(&out, &r->voters);
  struct neap_raft_hdr hdr = {NEAP_RAFT_CLUSTER, .listed = listed, .target = storage};
  send_to_peer(r, to, hdr, (struct neap_slice){bytes, (uint32_t)(out.at - bytes)}, 0);
}

/* Returns true if this follower has missed a heartbeat. */
static bool is_leader_silent(const struct raft *r)
{
  return r->leader && r->leader != r->self &&
         raft_now(r) - r->following.heard_at > r->heartbeat_interval + r->heartbeat_interval / 4;
}

/* Returns true if the sender is in this member's cluster, or may join it. Answers an outsider. */
static bool admit(struct raft *r, struct neap_peer *from, const struct neap_raft_hdr *hdr)
{
  from->is_foreign = false;
  if (!r->state.cluster || hdr->cluster == r->state.cluster) return true;
  bool is_past_list = raft_lists_find(&r->lists, hdr->listed) < r->lists.count;
  bool is_future_list = hdr->listed == raft_names_hash(&r->listed) && raft_voters_are_listed(r);
  bool may_join = !hdr->cluster && (is_past_list || is_future_list);
  /* Without a leader, even a learner answers, because it may have the last copy. */
  bool lacks_leader = !r->leader || is_leader_silent(r);
  bool answers_hello = lacks_leader ? r->lists.count > 0 : r->leader == r->self;
  if (hdr->type != NEAP_RAFT_CLUSTER && (hdr->target || answers_hello))
    send_cluster(r, from, hdr->storage, may_join ? hdr->listed : 0);
  if (may_join) return true;
  from->is_foreign = hdr->cluster || r->lists.count;
  if (hdr->cluster && neap_may_warn(&r->member_warnings, raft_now(r)))
    neap_warn(&r->layer, from,
      "ignoring %s, which belongs to cluster %016" PRIx64 " instead of %016" PRIx64
      "; each has its own data, so keep the directories of both, and compare NEAP_VOTERS",
      from->name, hdr->cluster, r->state.cluster);
  else if (answers_hello && neap_may_warn(&r->member_warnings, raft_now(r)))
    neap_warn(&r->layer, from,
      "not admitting %s: its NEAP_VOTERS (raft.voters) is not a list that this cluster has had; "
      "to grow the cluster, first restart the voters with the longer list",
      from->name);
  return false;
}

/* Returns true if a message is meant for this member. A HELLO may come from one with no cluster. */
static bool is_accepted(struct raft *r, struct neap_peer *from, const struct neap_raft_hdr *hdr)
{
  bool is_namesake = hdr->type != NEAP_RAFT_CLUSTER && !strcmp(from->name, r->state.name);
  if (is_namesake && neap_may_warn(&r->member_warnings, raft_now(r)))
    neap_warn(&r->layer, from, "another process also has the name '%s'", from->name);
  if (!admit(r, from, hdr) || is_namesake) return false;
  return !hdr->target || hdr->target == r->state.storage;
}

/* Handles a message of the current term, which may have come through a stream. */
bool raft_dispatch(
  struct raft *r, struct raft_member *from, const struct neap_raft_hdr *hdr, struct neap_slice body)
{
  switch (hdr->type) {
  case NEAP_RAFT_HELLO:
    raft_election_on_gone(r, from);
    return true;
  case NEAP_RAFT_APPEND:
  case NEAP_RAFT_SNAPSHOT:
    return raft_follower_receive(r, from, hdr, body);
  case NEAP_RAFT_ACK:
  case NEAP_RAFT_REJECT:
  case NEAP_RAFT_PROPOSE:
  case NEAP_RAFT_READ:
    return raft_leader_receive(r, from, hdr, body);
  case NEAP_RAFT_HASHES:
    return raft_compare_on_hashes(r, &from->progress, body);
  case NEAP_RAFT_VERDICT:
    return from != r->leader || raft_compare_on_verdict(r, body);
  case NEAP_RAFT_READ_OK:
    raft_client_receive(r, hdr);
    return true;
  default:
    raft_election_receive(r, from, hdr);
    return true;
  }
}

static void receive(struct raft *r, const struct neap_msg *m, const struct neap_raft_hdr *hdr)
{
  if (!is_valid(hdr) || !*m->from->name) {
    r->metrics.malformed++;
    return;
  }
  if (!is_accepted(r, m->from, hdr)) {
    r->metrics.foreign++;
    return;
  }
  if (!r->state.cluster) raft_founding_receive(r, m->from, hdr);
  if (hdr->type == NEAP_RAFT_CLUSTER) {
    raft_founding_on_cluster(r, m->from, hdr, (struct neap_slice){m->body, m->len});
    return;
  }
  struct raft_member *from = r->state.cluster ? raft_member_heard(r, m->from, hdr->storage) : NULL;
  if (!from) return;
  if (hdr->term > r->state.term)
    raft_election_on_term(r, neap_min(hdr->term, r->state.term + MAX_TERM_STEP));
  if (hdr->term == r->state.term) {
    struct neap_slice body = {m->body, m->len};
    bool is_stream = hdr->seqno || hdr->type == NEAP_RAFT_PROBE || hdr->type == NEAP_RAFT_REPORT;
    bool is_valid =
      is_stream ? raft_stream_receive(r, from, hdr, body) : raft_dispatch(r, from, hdr, body);
    if (!is_valid) r->metrics.malformed++;
  } else if (hdr->type == NEAP_RAFT_APPEND || hdr->type == NEAP_RAFT_SNAPSHOT ||
             hdr->type == NEAP_RAFT_PREVOTE || hdr->type == NEAP_RAFT_VOTE) {
    /* This only tells the term. No leader acts on round 0. */
    raft_send(r, from, (struct neap_raft_hdr){.type = NEAP_RAFT_REJECT}, (struct neap_slice){0});
  }
}

static void raft_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct raft *r = (struct raft *)layer;
  for (struct neap_msg *m; (m = neap_batch_pop(batch));) {
    const struct neap_raft_hdr *hdr = neap_raft_hdr_get(m, layer);
    if (!hdr && m->to) {
      neap_pass_up_msg(layer, m);
      continue;
    }
    if (!hdr) /* A multicast that has not come through the log must not look like an entry. */
      r->metrics.foreign++;
    else if (!m->from->self && !raft_is_stopped(r))
      receive(r, m, hdr);
    neap_msg_free(m);
  }
}

static void raft_down(struct neap_layer *layer, struct neap_batch *batch)
{
  if (batch->first->to) {
    neap_pass_down(layer, batch);
    return;
  }
  struct raft *r = (struct raft *)layer;
  r->metrics.proposals += batch->count;
  for (struct neap_msg *m; (m = neap_batch_pop(batch)); neap_msg_free(m)) raft_client_propose(r, m);
}

static enum neap_verdict raft_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct raft *r = (struct raft *)layer;
  if (event->kind == NEAP_EVENT_PORT_REFUSED)
    raft_election_on_port_refused(r, event->port_refused.peer);
  if (event->kind == NEAP_EVENT_APPLIED) return NEAP_STOP;
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_GET_AWAITED && raft_client_is_waiting(r))
    event->get_awaited.progress_at = r->client.advanced_at;
  if (event->kind == NEAP_EVENT_UNCONFIRMED) {
    event->unconfirmed.has_any = raft_client_has_uncommitted(r);
    return NEAP_ANSWER;
  }
  if (event->kind == NEAP_EVENT_DISCONNECT) raft_election_on_leave(r);
  return raft_client_on_event(r, event) || raft_snapshot_on_event(r, event) ? NEAP_STOP : NEAP_PASS;
}

/* ---- Acting ---- */

/* Returns true if the leader has committed an entry in its term, or this member lags too far to
 * tell. Leaders that are replaced before that do not count. */
static bool has_working_leader(struct raft *r)
{
  if (!r->leader) return false;
  return r->following.commit > r->commit || raft_log_term(r, r->commit) == r->state.term;
}

static const struct raft_voters *presumed_voters(const struct raft *r)
{
  return r->voters.count ? &r->voters : &r->listed;
}

/* Without IP multicast, a learner leaves out the other learners, which have no use for a HELLO. */
static void ask_for_leader(struct raft *r)
{
  const struct raft_voters *voters = presumed_voters(r);
  bool is_learner = voters->count && !raft_voters_find(voters, r->state.name);
  if (!r->layer.stack->transport.fan_out || !is_learner) {
    raft_send_hello(r, NULL);
    return;
  }
  for (uint32_t i = 0; i < voters->count; i++) {
    struct neap_peer *peer = neap_peer_find_named(r->layer.stack, voters->list[i].name);
    if (peer) raft_send_hello(r, peer);
  }
}

/* Returns true if the transport has an address for `peer`. Asking keeps it from expiring. */
static bool keep_address(struct raft *r, struct neap_peer *peer)
{
  struct neap_event query = NEAP_EVENT(get_physical_addr, .peer = neap_peer_ref(peer));
  neap_ask_down(&r->layer, &query);
  neap_peer_unref(peer);
  return !neap_addr_none(&query.get_physical_addr.addr);
}

/* Without IP multicast, a member needs the addresses of all voters before its leader fails, because
 * no seed may be left then. It searches while it lacks one, or a leader. That also tells its name
 * to voters that have restarted, and reaches a leader that it does not know to be a voter. The
 * leader always searches, because a seed that is a learner may know no other member. */
static void search_for_voters(struct raft *r)
{
  if (!neap_rate_limit_allow(&r->search_limit, raft_now(r), SEARCH_INTERVAL)) return;
  const struct raft_voters *voters = presumed_voters(r);
  bool knows_all = true;
  uint32_t heard = 0;
  for (uint32_t i = 0; i < voters->count; i++) {
    struct neap_peer *peer = neap_peer_find_named(r->layer.stack, voters->list[i].name);
    if (!peer || !keep_address(r, peer)) knows_all = false;
    heard += peer && peer->heard_at && raft_now(r) - peer->heard_at < SEARCH_INTERVAL;
  }
  if (r->leader && r->leader != r->self && knows_all) r->searched_at = raft_now(r);
  /* A majority should have a leader, which may have restarted unseen. */
  bool hears_minority = heard && 2 * heard <= voters->count;
  bool is_urgent =
    !r->leader && (!hears_minority || !knows_all || raft_voters_find(voters, r->state.name));
  uint64_t interval = is_urgent ? SEARCH_INTERVAL : LONG_SEARCH_INTERVAL;
  /* A learner's list of voters may be outdated, so it backs off gradually, fourfold each time. */
  if (!r->leader) interval = neap_min(interval, (raft_now(r) - r->led_at) / 4 * 3);
  if (raft_now(r) - r->searched_at < neap_max(interval, SEARCH_INTERVAL)) return;
  r->searched_at = raft_now(r);
  neap_look_up_names(&r->layer);
  if (!r->leader) raft_send_hello(r, NULL);
}

static void announce_leader(struct raft *r)
{
  const char *name = r->leader ? r->leader->name : "";
  if (!strcmp(name, r->announced.name) && (!r->leader || r->announced.term == r->state.term))
    return;
  struct neap_event event = NEAP_EVENT(leader, .term = r->state.term);
  char text[NEAP_EVENT_TEXT];
  r->announced.term = r->state.term;
  strcpy(r->announced.name, name);
  strcpy(event.leader.name, name);
  snprintf(
    text, sizeof text, "%s leads term %" PRIu64, *name ? name : "no known member", r->state.term);
  log_event(r, NEAP_LEVEL_INFO, "leader", text);
  neap_event_up(&r->layer, &event);
}

static void update_metrics(struct raft *r)
{
  r->metrics.role = r->role;
  if (r->role == RAFT_FOLLOWER && !r->self->is_voter)
    r->metrics.role = r->state.cluster ? RAFT_LEARNER : RAFT_FOUNDING;
  r->metrics.commit_index = r->commit + r->machine.jump;
  r->metrics.applied_index = r->receipts->applied;
  raft_health_update(r);
  if (r->role != RAFT_LEADER) r->metrics.follower_lag = 0;
}

static void raft_end_turn(struct neap_layer *layer)
{
  struct raft *r = (struct raft *)layer;
  if (r->log.store->code) raft_stop(r, r->log.store->code, "its storage has failed");
  if (r->is_stopped) return;
  raft_founding_advance(r);
  if (r->role == RAFT_LEADER) {
    raft_leader_commit(r);
    /* The others' waiting proposals could take all space in the log, whereas the leader's window
     * is about half of it at most. */
    raft_client_send(r);
  }
  raft_stream_advance(r);
  if (raft_is_stopped(r)) return;
  raft_election_advance(r);
  raft_change_advance(r);
  announce_leader(r);
  raft_machine_advance(r);
  raft_snapshot_advance(r);
  raft_compare_advance(r);
  raft_client_send(r);
  if (r->role == RAFT_LEADER)
    raft_leader_replicate(r);
  else if (r->leader)
    raft_follower_ack(r);
  if ((!r->leader || is_leader_silent(r)) &&
      neap_rate_limit_allow(&r->hello_limit, raft_now(r), HELLO_TICKS * r->heartbeat_interval))
    ask_for_leader(r);
  raft_stream_end_turn(r);
  if (raft_is_stopped(r)) return;
  raft_client_finish(r);
  raft_log_sync(r);
  update_metrics(r);
  if (r->is_leaving && r->role != RAFT_LEADER) {
    r->is_stopped = true;
    neap_event_up(layer, &NEAP_EVENT(disconnected));
  }
}

static void start_tick(struct raft *r)
{
  r->tick_due = raft_now(r) + r->heartbeat_interval;
  neap_timer_start(&r->layer, &r->tick_timer, r->heartbeat_interval);
}

static void on_tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct raft *r = (struct raft *)layer;
  if (raft_now(r) > r->tick_due) raft_election_on_pause(r, raft_now(r) - r->tick_due);
  raft_log_tick(r);
  start_tick(r);
  raft_voters_tick(r);
  if (r->role == RAFT_LEADER) raft_health_judge(r); /* It may be about to step down. */
  raft_election_tick(r);
  r->leading.broadcast_round = ++r->leading.round;
  r->client.is_read_sent = false;
  if (has_working_leader(r)) r->led_at = raft_now(r);
  if (is_leader_silent(r)) raft_send_hello(r, r->leader->peer); /* Refused after a crash. */
  if (layer->stack->transport.fan_out) search_for_voters(r);
  neap_stack_ready(layer->stack);
}

static void on_stream_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  neap_stack_ready(layer->stack);
}

static void on_store(struct neap_layer *layer, struct neap_store *store)
{
  struct raft *r = (struct raft *)layer;
  raft_log_on_synced(r);
  if (raft_is_state_durable(r) && !raft_is_stopped(r)) neap_pass_down(layer, &r->held);
  neap_stack_ready(layer->stack);
}

/* ---- Lifecycle ---- */

static void raft_close(struct neap_layer *layer)
{
  struct raft *r = (struct raft *)layer;
  neap_batch_free(&r->held);
  neap_receipts_close(r->receipts);
  raft_client_close(r);
  raft_machine_free(&r->machine);
  raft_voters_close(r);
  raft_log_close(r);
}

static int raft_open(struct neap_layer *layer, struct neap_error *err)
{
  struct raft *r = (struct raft *)layer;
  if (layer->inserted) return neap_error(err, NEAP_REFUSED, "it cannot be added at run time");
  r->metrics.leader = r->announced.name;
  r->receipts = neap_receipts_new(layer, neap_self(layer), 0);
  neap_link_init(&r->members);
  raft_client_open(r);
  raft_voters_parse_list(r);
  int code = raft_log_open(r, on_store, err);
  if (code) {
    raft_close(layer);
    return code;
  }
  r->self->heard_at = r->searched_at = r->led_at = raft_now(r);
  r->metrics.outvoted = r->state.hashes.is_outvoted;
  layer->stack->names.scope = r->state.cluster;
  neap_require_names(layer);
  raft_election_open(r);
  neap_timer_init_background(layer, &r->tick_timer, on_tick);
  neap_timer_init_background(layer, &r->stream_timer, on_stream_timer);
  start_tick(r);
  raft_client_finish(r); /* Sets the limits of the gate. */
  update_metrics(r);
  return 0;
}

static void raft_check(const struct neap_layer *layer)
{
  const struct raft *r = (const struct raft *)layer;
  const struct raft_log *log = &r->log;
  if (raft_is_stopped(r)) return;
  NEAP_ASSERT(r->state.base_index <= r->state.snapshot_index);
  NEAP_ASSERT(r->state.snapshot_index <= r->machine.index && r->applied <= r->machine.index);
  NEAP_ASSERT(r->machine.index <= r->commit && r->commit <= log->last);
  NEAP_ASSERT(log->durable.index <= log->written && log->written <= log->last);
  NEAP_ASSERT(log->tail.first + log->tail.count == log->last + 1);
  NEAP_ASSERT(log->tail.first <= log->written + 1 && log->last_term <= r->state.term);
  NEAP_ASSERT(r->voters_index <= log->last && r->following.match <= log->last);
  NEAP_ASSERT(log->batch || (log->durable.index == log->last && raft_is_state_durable(r)));
  NEAP_ASSERT(!r->held.count || !raft_is_state_durable(r));
  NEAP_ASSERT((r->role == RAFT_LEADER) == (r->leader == r->self));
  NEAP_ASSERT(r->role == RAFT_LEADER ? r->state.vote == r->state.storage : r->election_timer.armed);
  NEAP_ASSERT(r->client.committed <= r->client.sent && r->tick_timer.armed);
  raft_each_member (r, member)
    NEAP_ASSERT(raft_stream_is_idle(member) || r->role == RAFT_LEADER || member == r->leader);
}

const struct neap_class neap_raft = {
  .name = "raft",
  .doc = "Keeps a replicated log on disk, and delivers its entries once a majority has them.",
  .requires = "unicast multicast discovery",
  .conflicts = "view", /* A rejoin would deliver the log again. */
  .provides = "consensus",
  .max_body = RAFT_MAX_PROPOSAL,
  .breaks = "jgroups5",
  .size = sizeof(struct raft),
  .headers = neap_raft_headers,
  .peer_size = 1, /* Only the existence of the state matters; see is_awaiting_answer(). */
  .attrs = raft_attrs,
  .constraints = raft_constraints,
  .ops = raft_ops,
  .readonly = "status add_voter_outcome remove_voter_outcome",
  .open = raft_open,
  .down = raft_down,
  .up = raft_up,
  .event = raft_event,
  .end_turn = raft_end_turn,
  .close = raft_close,
  .check = raft_check,
};
