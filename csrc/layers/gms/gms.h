/* Private interface of the group membership layer. gms.c describes the protocol and its terms.
 *
 *   gms.c          attributes, operations, message and event dispatch, invariants
 *   join.c         discovery and joining
 *   coordinator.c  creating views: join requests, retaining multicasts for joiners, view acks,
 *                  the membership policy
 *   leave.c        graceful leave
 *   view.c         receiving and installing views; conflicts and exclusion
 *   merge.c        taking part in a merge, and installing and confirming the merge view
 *   merge_leader.c leading a merge: dividing the members into parts and ranking these
 *   links.c        removing one end of each bad link
 *   names.c        passing on names; delaying a view until those of its new members are known
 *   details.c      spreading the physical addresses and metadata of members
 *   jgroups.c      the capabilities of JGroups members, and workarounds for them
 *
 * Pointer arguments, including messages, are borrowed unless a function says otherwise. Times and
 * durations are in nanoseconds. */

#ifndef NEAP_LAYERS_GMS_H
#define NEAP_LAYERS_GMS_H

#include "schema/protocols.h"
#include "core/layer.h"
#include "core/queue.h"
#include "core/capability.h"
#include "wire/payload.h"

NEAP_HEADER_ACCESSORS(neap_gms_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_gms_ext_hdr, 1);

enum {
  /* After admitting joiners, the coordinator retains multicasts for them until all members have
   * acked the new view. It can do so for this many views at once. Further joiners must wait. */
  GMS_MAX_HOLDS = 8,
  /* Number of former members to remember, so that they can be told of their exclusion. A guess;
   * JGroups remembers 50. */
  GMS_MAX_FORMER_MEMBERS = 64,
  /* Number of views that the `history` operation shows, as in JGroups. */
  GMS_MAX_PAST_VIEWS = 10,
  /* Number of recent membership decisions, such as exclusions, that are kept for diagnostics. */
  GMS_MAX_DECISIONS = 32,
  GMS_TEXT_SIZE = 192, /* Size of a text field in a past view and in the decision log. */
  /* Bytes per digest entry in the extension header: four for the number of changes of the sender's
   * retransmission mode (the epoch), and one for the mode (ack or nak). */
  GMS_EPOCH_ENTRY_SIZE = 5,
};

enum gms_state {
  /* The application has not asked to join the group yet. */
  GMS_IDLE,
  GMS_DISCOVERING, /* A discovery round is looking for the coordinator. */
  GMS_BACKOFF,     /* Waiting to repeat discovery after a failed join attempt. */
  GMS_JOINING,     /* JOIN_REQ was sent; waiting for JOIN_RSP. */
  GMS_MEMBER,      /* A view that includes this member is installed. */
  GMS_LEAVING,     /* LEAVE_REQ was sent, or will be once the current view change ends. */
  GMS_LEFT,        /* Final: the member left, was rejected, or will rejoin with a new stack. */
};

/* Values of the view_ack parameter. With GMS_ACK_MESSAGE, the coordinator only waits for view acks.
 * With GMS_ACK_RSVP, it also follows each view with a synchronous (RSVP) multicast. */
enum gms_view_ack { GMS_ACK_MESSAGE, GMS_ACK_RSVP };

enum gms_merge_role {
  GMS_MERGE_NONE,
  GMS_MERGE_LEADER,
  GMS_MERGE_RESPONDER,   /* Answers MERGE_REQ; as a delegate, also for the members that it lists. */
  GMS_MERGE_PARTICIPANT, /* Answers the GET_DIGEST of a delegate. */
};

enum gms_capability {
  USE_EXTENSION,       /* It sends and parses neap_gms_ext_hdr. JGroups logs an error. */
  ACK_OLD_COORDINATOR, /* It also acks to the previous coordinator. JGroups acks only once. */
  TAKE_EARLY_VIEW,     /* It expects views ahead of a backlog. JGroups sends them in order. */
  CHANGE_ADDRESS,      /* It rejoins under a new address. JGroups retries with the same one. */
  SHOW_STACK,          /* Discovery shows if its stack is compatible. JGroups has no signature. */
  TRACK_LINEAGE,       /* It sends its lineage, and confirms merges with it. JGroups has none. */
  /* It sends and accepts merge responses that list the whole view. JGroups omits members without a
   * seqno. */
  REPORT_WHOLE_VIEW,
  /* It repeats merge messages, and answers repeated ones. JGroups sends each once, reliably. */
  REPEAT_MERGE_MESSAGES,
  /* The views of the merges that it leads keep their merge id. JGroups forwards them without it. */
  KEEP_MERGE_ID,
};
NEAP_CAPABILITY_TESTS(gms);

struct gms_merge_id {
  struct neap_addr leader;
  uint32_t number;
};

/* Number of merge ids remembered. A guess at how many merges can overtake one delayed request. */
enum { GMS_RECENT_MERGES = 16 };

/* Which member founded a group, and when. A merge uses this to rank older groups first. Joiners
 * inherit it, and a merged group keeps that of its first part. */
struct gms_founding {
  uint64_t id; /* Taken from the founder's address; 0 after joining through a JGroups member. */
  int64_t at;  /* On the local clock; negative if the group is older than that clock. */
};

/* A member whose seqno is being collected for a merge. */
struct gms_candidate {
  struct neap_peer *peer;     /* Owned. */
  struct neap_peer *delegate; /* Borrowed; the candidate that answers for it, usually itself. */
  struct neap_view *view;     /* Owned; the member's view, presumed until it has answered. */
  bool asked, answered;
  struct neap_digest_entry entry; /* Borrows its peer. */
  uint64_t lineage, priority;
  struct gms_founding founding;
  uint32_t part; /* Index of the first candidate of the same part; UINT32_MAX if it has none. */
};

/* Per-peer state for a member or a joiner. */
struct gms_peer {
  struct neap_peer *peer; /* Borrowed. */
  /* Links the peer into coordinator.joiners, the coordinator's queue of join requests. */
  struct neap_link join_link;
  uint64_t acked; /* Highest view number that the peer has acked. */
  /* Number of a view that the peer has acked but this member has not installed yet, or 0. */
  uint64_t early_ack;
  uint64_t lineage;   /* The lineage that the peer last confirmed (see merge.c). */
  uint64_t joined_in; /* Number of the first view known to include the peer, or 0. */
  /* The peer's position in the next view, counted from 1, as chosen by the application's membership
   * policy callback. It is 0 if the callback has not chosen one. */
  uint32_t policy_rank;
  bool joining; /* The peer's join request is queued in coordinator.joiners. */
  /* The peer is already in the view but has repeated its JOIN_REQ, so it may have lost the
   * JOIN_RSP. The coordinator will resend the response unless the peer has acked a view. */
  bool needs_join_rsp;
  bool resolved;            /* Discovery has reported the peer's name or physical address. */
  uint32_t detail_requests; /* Requests sent for the peer's physical address and metadata. */

  /* Reasons to remove the peer from the next view. */
  bool leaving;   /* A LEAVE_REQ for the peer arrived, directly or forwarded. */
  bool suspected; /* Failure detection suspects the peer. */
  bool diverged;  /* The peer belongs to a competing view that excludes this member. */
  /* The coordinator admitted this peer, but stopped retaining multicasts for it before the join was
   * complete. The peer might never receive those multicasts, so the next view excludes it. */
  bool join_cancelled;
  bool cut_off; /* The peer is alive, but a bad link separates it from this member's subgroup. */

  /* The peer's latest report of its silent links (owned), or NULL, and when that expires. */
  struct neap_member_list *silent_links;
  uint64_t silent_links_until;
};

/* A hold keeps multicasts from being purged while members join. JOIN_RSP gives the joiners a digest
 * with a starting seqno for each sender. The hold covers all later multicasts, so that the joiners
 * can request their retransmission. */
struct gms_hold {
  /* Identifies this entry in the events that tell the lower layers to start (HOLD) and stop
   * (RELEASE) retaining multicasts. The value 0 marks an unused entry. */
  uint64_t id;
  uint64_t view;       /* Number of the view that admitted the joiners. */
  uint64_t started_at; /* When that view was created. */
  /* If view acks are still missing at this time, the coordinator either renews the hold, or stops
   * retaining multicasts for the joiners and excludes them. */
  uint64_t deadline;
  /* The digest that was sent to the joiners in JOIN_RSP (owned). Multicasts with higher seqnos are
   * retained. It is NULL until the view that admits the joiners has been created. */
  struct neap_digest *digest;
};

/* A previously installed view, as listed by the `history` operation. */
struct gms_past_view {
  char id[GMS_TEXT_SIZE];
  /* The members' names, separated by spaces. The list is truncated if it does not fit. */
  char names[GMS_TEXT_SIZE];
  uint32_t size;
};

/* A logged membership decision, such as an exclusion, as listed by the `decisions` operation. */
struct gms_decision {
  /* What was decided, as a string literal such as "admitted" or "excluded". Applications compare
   * these strings, so they are part of the API. */
  const char *action;
  char member[NEAP_ADDR_TEXT], reason[GMS_TEXT_SIZE];
  uint64_t made_at;
};

/* The parameters; gms_attrs describes them. */
struct gms_params {
  uint64_t join_timeout, max_join_attempts, leave_timeout, ack_timeout;
  uint64_t hold_timeout, name_timeout, policy_timeout, merge_timeout, merge_priority;
  uint64_t max_members, view_ack;
  bool use_delta_views;
};

/* The metrics; gms_attrs describes them. */
struct gms_metrics {
  /* Gauges. The string gauges point to the char arrays in this struct. */
  uint64_t members, active_holds, pending_joins, install_time;
  char *view_text, *coordinator_text;
  char view_buffer[NEAP_NAME_MAX + 24], coordinator_buffer[NEAP_ADDR_TEXT];

  /* Counters. */
  uint64_t views, views_sent, delta_views_sent, views_acked, acks_received, acks_missing;
  uint64_t joins, join_requests, join_retries, hold_timeouts, name_timeouts, detail_timeouts;
  uint64_t leaves, exclusions, exclusion_notices_sent, takeovers, conflicts, delta_view_misses;
  uint64_t stale, malformed, replayed, dropped_non_member, dropped_sender_left, dropped_early;
  uint64_t policy_successes, policy_failures, decisions_logged;
  uint64_t merges, merge_attempts, merges_cancelled, views_refused;
};

/* This member's join. */
struct gms_join {
  /* Join attempts so far. After max_join_attempts, this member forms its own group. */
  uint64_t attempts;
  uint64_t unanswered;    /* Attempts that found a group, but got no answer from a coordinator. */
  uint64_t missing_since; /* When discovery first found a group without its coordinator, or 0. */
  /* Owned, or NULL. The coordinator of the latest attempt. */
  struct neap_peer *target;
  struct neap_peer *asked; /* Owned, or NULL. The one coordinator that this address has asked. */
  bool is_withdrawn;       /* That request is withdrawn, and a new address is about to be taken. */
  struct neap_timer timer; /* Ends the retry delay or the wait for JOIN_RSP. */
};

/* This member's graceful leave. */
struct gms_leave {
  /* The coordinator to which this member last sent its LEAVE_REQ (owned), or NULL. */
  struct neap_peer *target;
  uint64_t deadline;
  struct neap_timer timer;
  /* Why this member cannot stay in the group. Empty if the application has asked it to leave. */
  char failure[NEAP_EVENT_TEXT];
};

/* The view changes that this member makes as coordinator. */
struct gms_coordinator {
  struct neap_link joiners; /* Peers waiting to be admitted, in order of their requests. */
  /* The coordinator has asked the lower layers for the digest to send to joiners. The view change
   * continues when they answer. */
  bool awaiting_digest;
  bool awaiting_acks; /* The current view has not been acked by all members yet. */
  /* With view_ack = "rsvp", the coordinator asks the rsvp layer to confirm that all members have
   * received a new view. This is the number of that view, or 0 if no confirmation is pending. */
  uint64_t rsvp_view;
  uint64_t view_sent_at;    /* When this member last multicast a view. */
  uint64_t acks_due_at;     /* The end of the wait for its acks. */
  uint64_t acks_checked_at; /* When ack_timer was last started. */
  /* Another member has installed a conflicting view. This coordinator must supersede that view by
   * creating one with a higher number, even if the membership is unchanged. */
  bool must_renumber;
  /* This member multicast the current view. It may therefore send the next view as a delta, which
   * lists only the members that joined or left. */
  bool can_send_delta;
  uint64_t last_hold_id;
  struct gms_hold holds[GMS_MAX_HOLDS];
  struct neap_timer change_timer, ack_timer, hold_timer;
};

/* The membership policy is an application callback that orders the members of the next view. */
struct gms_policy {
  bool enabled;
  bool is_due; /* The current view comes from a merge, and the policy has yet to order it. */
  /* The membership policy callback has answered or timed out, so the view change can go on. */
  bool decided;
  /* The proposed next view (owned), or NULL. The application's membership policy callback has
   * been asked to order its members. */
  struct neap_view *proposal;
  uint64_t proposal_id;
  /* When the view change stops waiting for the application's membership policy callback. It is 0
   * until the callback is first consulted for this view change. */
  uint64_t deadline;
  struct neap_timer timer;
};

/* The merge in progress. `id` stays set after it has ended. */
struct gms_merge {
  uint8_t role; /* enum gms_merge_role */
  struct gms_merge_id id;
  /* Ring buffer of the latest merges entered, including this one; indexed by merge_attempts. */
  struct gms_merge_id recent[GMS_RECENT_MERGES];
  struct neap_peer *requester;      /* Owned; the member to respond to, or the leader itself. */
  struct gms_candidate *candidates; /* The first is this member. */
  uint32_t count, capacity;
  uint32_t named_count;        /* At the leader, the candidates that the merge layer has named. */
  uint32_t last_number;        /* Number of the last merge that this member led. */
  uint64_t lead_allowed_at;    /* This member leads no merge before this time. */
  uint32_t cancelled_in_a_row; /* Merges cancelled since the last one that succeeded. */
  uint64_t started_at, priority;
  uint64_t hold_id;            /* The hold on this member's own multicasts, or 0. */
  bool responded;              /* This member has sent its seqno to `requester`. */
  char failure[GMS_TEXT_SIZE]; /* Why the last merge was cancelled; empty if it succeeded. */
  struct neap_timer timer;     /* Repeats messages and checks the time limits. */
};

/* The last merge view that this member installed, kept for members that have missed it. */
struct gms_last_merge {
  struct gms_merge_id id;
  uint64_t number;  /* View number; 0 before the first merge. */
  uint8_t *payload; /* Owned; the encoded view and digest. */
  uint32_t len, capacity;
  struct neap_digest *digest; /* Owned. */
  unsigned requests;          /* Rounds of requests for missing confirmations so far. */
  struct neap_timer timer;
};

/* When the coordinator fails or leaves, its successor must send a new view. Until that view
 * arrives, this member periodically asks the successor for it. */
struct gms_view_poll {
  uint64_t interval;
  struct neap_timer timer;
};

/* All other members have excluded this one. It keeps its view while the timer runs, in the hope
 * of a merge; see gms_on_view_without_self(). */
struct gms_exclusion {
  struct neap_view *view; /* Owned; the others' view, or NULL if the timer is not running. */
  struct neap_timer timer;
};

/* A new view is passed up only after its new members' names and details have been
 * looked up. Meanwhile, incoming messages are queued here so that they do not overtake it. */
struct gms_deferred {
  /* The view to pass up when the name lookups end (owned), or NULL if no view is waiting. */
  struct neap_view *view;
  struct neap_queue queue;   /* The messages and events that must follow the view. */
  unsigned later_views;      /* Number of view events in the queue. */
  unsigned step, idle_steps; /* Steps of the wait: all, and those since the last progress. */
  struct neap_timer timer;
  struct neap_timer retry_timer; /* Runs while details are missing from a delivered view. */
};

/* The state of the workarounds for JGroups members. */
struct gms_workarounds {
  struct neap_msg *postponed_rsp; /* Owned, or NULL; see gms_postpone_join_rsp(). */
  bool has_postponed;             /* A JOIN_RSP has been postponed. That happens only once. */
  uint32_t next_poll_rank; /* Modulo the size of the view, where to look for a member to poll. */
  struct neap_timer poll_timer;
};

struct gms {
  struct neap_layer layer;

  struct gms_params params;
  struct gms_metrics metrics;

  bool is_coordinator;
  uint8_t state;              /* enum gms_state */
  uint64_t max_view_number;   /* Highest view number seen, including views that were rejected. */
  uint64_t jumps_refused;     /* Views dropped because their number was implausibly far ahead. */
  uint64_t first_view_number; /* Number of the view in which this member joined or last merged. */
  uint64_t lineage;           /* Identifies the last merge in the view's ancestry (see merge.c). */
  struct gms_founding founding;
  /* Ring buffer of recent membership decisions. The next one is stored at index decisions_logged %
   * GMS_MAX_DECISIONS. */
  struct gms_decision decisions[GMS_MAX_DECISIONS];

  /* Ring buffer of recently removed members. If one of them keeps sending, this member tells it
   * again that it was excluded. former_count is the number of entries ever added. */
  struct neap_addr former_members[GMS_MAX_FORMER_MEMBERS];
  uint64_t former_count;
  /* Ring buffer of recent views. The next one is stored at index views % GMS_MAX_PAST_VIEWS. */
  struct gms_past_view past_views[GMS_MAX_PAST_VIEWS];

  /* Creator of the last installed view that another member created. */
  struct neap_addr last_remote_creator;
  bool has_delivered_view; /* At least one view has been passed up the stack. */

  /* The state of each role. Between opening and stopping, only the named file changes it. */
  struct gms_join join;               /* join.c */
  struct gms_leave leave;             /* leave.c */
  struct gms_coordinator coordinator; /* coordinator.c */
  struct gms_policy policy;           /* coordinator.c */
  struct gms_merge merge;             /* merge.c, merge_leader.c */
  struct gms_last_merge last_merge;   /* merge.c */
  struct gms_view_poll view_poll;     /* view.c */
  struct gms_exclusion exclusion;     /* view.c */
  struct gms_deferred deferred;       /* names.c */
  struct gms_workarounds workarounds; /* jgroups.c */
  uint32_t next_details_rank; /* details.c; modulo the size of the view, where requests resume. */

  uint64_t holds_taken; /* Number of holds for joins and merges so far; makes their ids unique. */
};

/* Returns the installed view (borrowed), or NULL before this member has joined. */
static inline struct neap_view *gms_view(const struct gms *g)
{
  return g->layer.view;
}

/* Returns the local member (borrowed). */
static inline struct neap_peer *gms_self(const struct gms *g)
{
  return neap_self(&g->layer);
}

/* ---- gms.c ---- */

struct gms_peer *gms_peer_state(struct gms *g, struct neap_peer *peer);

/* True if the member is to be removed from the next view. `p` may be NULL. */
static inline bool gms_is_departing(const struct gms_peer *p)
{
  return p && (p->leaving || p->suspected || p->diverged || p->join_cancelled || p->cut_off);
}

bool gms_peer_is_departing(const struct gms *g, const struct neap_peer *peer);
struct neap_peer *gms_acting_coordinator(const struct gms *g);

/* True if this member is responsible for creating the next view. */
static inline bool gms_is_acting_coordinator(const struct gms *g)
{
  return gms_acting_coordinator(g) == gms_self(g);
}

struct neap_msg *gms_msg_new(
  struct gms *g, struct neap_peer *to, unsigned flags, int type, const struct neap_addr *member);
void gms_send(struct gms *g, struct neap_msg *m);
void gms_stop(struct gms *g);
void gms_on_departure(struct gms *g);
void gms_log_decision(
  struct gms *g, struct neap_peer *peer, const char *action, const char *reason);
void gms_log_routine_decision(
  struct gms *g, struct neap_peer *peer, const char *action, const char *reason);

/* ---- join.c ---- */

void gms_connect(struct gms *g);
void gms_restart_join(struct gms *g, const char *cause);
void gms_on_members_found(struct gms *g, const struct neap_members_found_event *event);
void gms_on_join_rsp(struct gms *g, struct neap_msg *m);
void gms_on_join_timer(struct neap_layer *layer, struct neap_timer *timer);
bool gms_read_epochs(const struct neap_gms_ext_hdr *ext, struct neap_digest *digest);
uint64_t gms_group_age(const struct gms *g);
struct gms_founding gms_founding_of(const struct gms *g, const struct neap_gms_ext_hdr *ext);

/* ---- coordinator.c ---- */

void gms_open_coordinator(struct gms *g);
void gms_stop_coordinator(struct gms *g);
void gms_close_coordinator(struct gms *g);
void gms_renew_view(struct gms *g);
void gms_yield_coordination(struct gms *g);
void gms_set_policy(struct gms *g, bool enabled);
void gms_on_join_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);
void gms_write_epochs(struct neap_writer *w, const struct neap_digest *digest);
void gms_await_acks(struct gms *g);
void gms_take_over_merged(struct gms *g);
void gms_schedule_view_change(struct gms *g);
void gms_on_digest(struct gms *g, struct neap_digest *digest);
void gms_on_view_ack(struct gms *g, struct neap_msg *m);
uint64_t gms_detection_time(const struct gms *g);
void gms_on_rsvp_done(struct gms *g, const struct neap_rsvp_done_event *event);
void gms_check_acks(struct gms *g);
void gms_on_view_ordered(struct gms *g, const struct neap_view_ordered_event *event);
void gms_cancel_proposal(struct gms *g);

/* ---- leave.c ---- */

void gms_send_leave_req(struct gms *g, struct neap_peer *to, const struct neap_peer *leaver);
void gms_leave(struct gms *g);
void gms_leave_with_failure(struct gms *g, const char *reason);
void gms_continue_leave(struct gms *g);
void gms_forward_leave_reqs(struct gms *g);
void gms_finish_leave(struct gms *g);
void gms_on_leave_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);
void gms_on_leave_rsp(struct gms *g, struct neap_msg *m);
void gms_on_leave_timer(struct neap_layer *layer, struct neap_timer *timer);
const char *gms_departure_reason(const struct gms_peer *p);
void gms_notify_departing(struct gms *g, const struct neap_view *next);
void gms_announce_leavers(struct gms *g, struct neap_peer *to);
struct neap_slice gms_store_reasons(struct gms *g, struct neap_msg *m);
void gms_read_reasons(struct neap_slice reasons, const struct neap_view *view);
void gms_on_leavers(struct gms *g, const struct neap_msg *m, const struct neap_gms_ext_hdr *ext);
void gms_infer_leavers(
  struct gms *g, const struct neap_view *view, const struct neap_peer *creator);
void gms_report_unconfirmed(struct gms *g, const struct neap_view *next);

/* ---- view.c ---- */

struct neap_view *gms_decode_view(
  struct gms *g, const struct neap_addr *creator, uint64_t number, struct neap_slice members);
struct neap_digest *gms_read_digest(
  struct gms *g, const struct neap_view_digest *payload, const struct neap_view *view);
void gms_put_lineage(struct gms *g, struct neap_msg *m);
bool gms_is_delta(const struct neap_view *previous, const struct neap_view *view);
void gms_install_view(struct gms *g, struct neap_view *view, struct neap_digest *digest);
void gms_update_view_gauges(struct gms *g);
void gms_on_view(struct gms *g, struct neap_msg *m);
void gms_send_view(struct gms *g, struct neap_peer *to);
void gms_expedite_view(struct gms *g, struct neap_peer *to);
void gms_send_ack(struct gms *g, struct neap_peer *to);
void gms_request_view(struct gms *g, struct neap_peer *to);
void gms_on_get_view(struct gms *g, struct neap_msg *m);
void gms_on_connection_reset(struct gms *g, struct neap_peer *to);
void gms_send_excluded(struct gms *g, struct neap_peer *peer, const struct neap_view *view);
bool gms_notify_former_member(struct gms *g, struct neap_peer *peer);
void gms_on_excluded(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr);
void gms_on_view_without_self(struct gms *g, struct neap_peer *from, struct neap_view *view);
void gms_on_exclusion_timer(struct neap_layer *layer, struct neap_timer *timer);
void gms_clear_exclusion(struct gms *g);
void gms_update_view_poll(struct gms *g);
void gms_on_view_poll_timer(struct neap_layer *layer, struct neap_timer *timer);

/* ---- merge.c ---- */

struct neap_msg *gms_merge_msg_new(
  struct gms *g, struct neap_peer *to, int type, struct gms_merge_id id);
void gms_send_merge_view(struct gms *g, struct neap_peer *to, int type);
void gms_begin_merge(
  struct gms *g, enum gms_merge_role role, struct gms_merge_id id, struct neap_peer *requester);
void gms_cancel_merge(struct gms *g, const char *format, ...) __attribute__((format(printf, 2, 3)));
void gms_free_merge(struct gms *g);
struct gms_candidate *gms_find_candidate(const struct gms *g, const struct neap_peer *peer);
struct gms_candidate *gms_add_candidate(
  struct gms *g, struct neap_peer *peer, struct neap_view *view);
bool gms_merge_awaits(const struct gms *g, const struct gms_candidate *c);
bool gms_is_unconfirmed(const struct gms *g, const struct neap_peer *peer);
void gms_install_merge_view(
  struct gms *g, struct neap_view *view, struct neap_digest *digest, struct neap_slice body);
bool gms_on_merge_view(struct gms *g, struct neap_msg *m);
void gms_on_merge_message(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);
void gms_on_lineage(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *ext);
void gms_on_merge_prepared(struct gms *g, const struct neap_prepare_merge_event *event);
void gms_on_merge_timer(struct neap_layer *layer, struct neap_timer *timer);
void gms_on_confirm_timer(struct neap_layer *layer, struct neap_timer *timer);

/* ---- merge_leader.c ---- */

void gms_lead_merge(struct gms *g, const struct neap_member_list *reports);
void gms_send_merge_reqs(struct gms *g, bool repeat);
void gms_on_merge_rsp(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);
void gms_complete_merge(struct gms *g);

/* ---- links.c ---- */

const char *gms_describe_bad_link(const struct gms *g, const struct neap_peer *peer);
void gms_on_silent_links(struct gms *g, struct neap_silent_links_event *report);
void gms_prune_links(struct gms *g);

/* ---- names.c ---- */

void gms_deliver_view(struct gms *g, struct neap_view *view);
void gms_deliver_messages(struct gms *g, struct neap_batch *batch);
void gms_write_names(struct neap_writer *w, struct neap_peer *const *peers, uint32_t count);
void gms_annotate_view(struct gms *g, struct neap_msg *m);
void gms_read_names(struct neap_slice names, const struct neap_view *view);
bool gms_defer_event(struct gms *g, const struct neap_event *event);
void gms_deliver_all_deferred(struct gms *g);
void gms_update_bypass(struct gms *g);
void gms_on_peer_resolved(struct gms *g, const struct neap_peer_resolved_event *event);
void gms_on_details_stored(struct gms *g, const struct neap_peer *peer, bool is_progress);
void gms_on_name_timer(struct neap_layer *layer, struct neap_timer *timer);
void gms_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer);

/* ---- details.c ---- */

bool gms_has_details(const struct neap_peer *peer);
void gms_put_details(struct gms *g, struct neap_msg *m, const struct neap_peer *peer);
void gms_announce_details(
  struct gms *g, struct neap_peer *to, struct neap_peer *const *peers, uint32_t count);
void gms_request_details(struct gms *g, const struct neap_view *view, bool only_metadata);
void gms_on_details_req(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr);
void gms_on_details(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr);

/* ---- jgroups.c ---- */

bool gms_leader_can(const struct gms *g, enum gms_capability capability);
bool gms_postpone_join_rsp(struct gms *g, struct neap_msg *m);
void gms_release_join_rsp(struct gms *g, bool should_handle);
void gms_choose_delegate(struct gms *g, struct gms_candidate *c);
void gms_rank_unranked_parts(const struct gms *g, struct neap_view *view);
bool gms_leave_mixed_view(struct gms *g, const struct neap_view *view);
void gms_send_filler(struct gms *g, uint64_t total);
void gms_on_skipped(struct gms *g, struct neap_peer *sender);
void gms_send_own_digest(struct gms *g, struct neap_peer *to, uint64_t seqno);
bool gms_has_unsupported_member(struct neap_slice members, char reason[NEAP_EVENT_TEXT]);
bool gms_leave_unsupported_view(struct gms *g, const struct neap_msg *m);
void gms_update_digest_poll(struct gms *g);
neap_timer_fn gms_on_digest_poll_timer;
void gms_on_polled_digest(struct gms *g, const struct neap_msg *m);

#endif
