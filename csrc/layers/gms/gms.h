/* Private interface of the group membership layer. gms.c describes the protocol and its terms.
 *
 *   gms.c          attributes, operations, message and event dispatch, invariants
 *   join.c         discovery, joining, and rediscovery by a member that is alone
 *   coordinator.c  creating views: join requests, retaining multicasts for joiners, view acks,
 *                  the membership policy
 *   leave.c        graceful leave
 *   view.c         receiving and installing views; conflicts and exclusion
 *   names.c        delaying a view until its new members' names and physical addresses are known
 *
 * Pointer arguments, including messages, are borrowed unless a function says otherwise. Times and
 * durations are in nanoseconds. */

#ifndef NEAP_LAYERS_GMS_H
#define NEAP_LAYERS_GMS_H

#include "schema/protocols.h"
#include "core/layer.h"
#include "wire/payload.h"

NEAP_HEADER_ACCESSORS(neap_gms_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_gms_ext_hdr, 1);

enum {
  /* Maximum number of views that have admitted joiners and still await acks. Each needs a struct
   * gms_hold. At the limit, further joiners wait. */
  GMS_MAX_HOLDS = 8,
  GMS_MAX_FORMER_MEMBERS = 64, /* Upper limit of num_prev_mbrs. */
  GMS_MAX_PAST_VIEWS = 32,     /* Upper limit of num_prev_views. */
  GMS_MAX_DECISIONS = 32,      /* Entries retained in the decision log. */
  GMS_TEXT_SIZE = 192,         /* Size of a text field in the view history and the decision log. */
};

enum gms_state {
  GMS_IDLE,        /* The connect event has not arrived yet. */
  GMS_DISCOVERING, /* A discovery round is looking for the coordinator. */
  GMS_BACKOFF,     /* Waiting to repeat discovery after a failed join attempt. */
  GMS_JOINING,     /* JOIN_REQ was sent; waiting for JOIN_RSP. */
  GMS_MEMBER,      /* A view that includes this member is installed. */
  GMS_LEAVING,     /* LEAVE_REQ was sent, or will be once the current view change ends. */
  GMS_LEFT,        /* Final: the member left, was rejected, or will rejoin with a new stack. */
};

/* Values of the view_ack parameter. */
enum gms_view_ack { GMS_ACK_MESSAGE, GMS_ACK_RSVP };

/* Per-peer state for a member or a joiner. */
struct gms_peer {
  struct neap_peer *peer;     /* Borrowed. */
  struct neap_link join_link; /* Entry in gms.joiners. */
  uint64_t acked;             /* Highest view number that the peer has acked. */
  /* Number of a view that the peer has acked but this member has not installed yet, or 0. */
  uint64_t early_ack;
  uint64_t joined_in;   /* Number of the first view known to include the peer, or 0. */
  uint32_t policy_rank; /* 1-based position chosen by the membership policy; 0 if none. */
  bool joining;         /* The peer's join request is queued in gms.joiners. */
  bool needs_join_rsp;  /* The peer is in the view but has repeated its JOIN_REQ. */
  bool resolved;        /* Discovery has reported the peer's name or physical address. */

  /* Reasons to remove the peer from the next view. */
  bool leaving;   /* A LEAVE_REQ for the peer arrived, directly or forwarded. */
  bool suspected; /* Failure detection suspects the peer. */
  bool diverged;  /* The peer belongs to a competing view that excludes this member. */
  /* The peer joined, but the multicasts that it needs are no longer retained for it. The next view
   * excludes it, so that it joins again. */
  bool join_cancelled;
};

/* A hold keeps multicasts from being purged while members join. It covers those above the digest
 * sent in JOIN_RSP, so that the joiners can still request their retransmission. */
struct gms_hold {
  uint64_t id;       /* hold_id in the HOLD and RELEASE events; 0: unused entry. */
  uint64_t view;     /* Number of the view that admitted the joiners. */
  uint64_t deadline; /* When hold_timeout expires. */
  /* Owned. The joiners need the multicasts after this digest. NULL until their view is created. */
  struct neap_digest *digest;
};

/* A former member, and the id (creator and number) of the view that removed it. */
struct gms_former {
  struct neap_addr addr, creator;
  uint64_t number;
};

/* A previously installed view, as listed by the `history` operation. */
struct gms_past_view {
  char id[GMS_TEXT_SIZE];
  char names[GMS_TEXT_SIZE]; /* Space-separated; truncated in a large view. */
  uint32_t size;
};

/* A logged membership decision, such as an exclusion, as listed by the `decisions` operation. */
struct gms_decision {
  const char *action; /* A string literal. Programs compare it, so it is part of the API. */
  char member[NEAP_ADDR_TEXT], reason[GMS_TEXT_SIZE];
};

struct gms {
  struct neap_layer layer;

  /* Parameters, described in gms_attrs. */
  uint64_t join_timeout, max_join_attempts, retry_timeout, leave_timeout, ack_timeout;
  uint64_t hold_timeout, name_timeout, policy_timeout, max_rediscovery_interval;
  uint64_t max_members, num_prev_mbrs, num_prev_views, view_ack;
  bool use_delta_views;

  /* Gauges. The string gauges point to the char arrays in this struct. */
  uint64_t members, active_holds, pending_joins, install_time;
  bool is_coordinator;
  char *view_text, *coordinator_text;
  char view_buffer[NEAP_NAME_MAX + 24], coordinator_buffer[NEAP_ADDR_TEXT];

  /* Counters. */
  uint64_t views, views_sent, delta_views_sent, views_acked, acks_received, acks_missing;
  uint64_t joins, join_requests, join_retries, rediscoveries, hold_timeouts, name_timeouts;
  uint64_t leaves, exclusions, exclusion_notices_sent, takeovers, conflicts, delta_view_misses;
  uint64_t stale, malformed, replayed, dropped_non_member, dropped_sender_left, dropped_early;
  uint64_t policy_successes, policy_failures, decisions_logged;

  uint8_t state;              /* enum gms_state */
  uint64_t max_view_number;   /* Highest view number seen, including views that were rejected. */
  uint64_t first_view_number; /* Number of the first view that this member installed. */
  struct gms_decision decisions[GMS_MAX_DECISIONS]; /* Ring indexed by decisions_logged. */

  struct {
    uint64_t attempts;        /* Attempts counted against max_join_attempts. */
    struct neap_peer *target; /* Owned; destination of the last JOIN_REQ, or NULL. */
    struct neap_timer timer;  /* Ends the retry delay or the wait for JOIN_RSP. */
  } join;

  /* Periodic discovery while this member is alone in its view. */
  struct {
    uint64_t interval;
    bool running; /* A discovery round is in progress. */
    struct neap_timer timer;
  } rediscovery;

  /* View changes made by this member as coordinator. */
  struct neap_link joiners; /* Peers waiting to be admitted, in order of their requests. */
  bool awaiting_digest;     /* The get_digest query for a join is outstanding. */
  bool awaiting_acks;       /* The current view has not been acked by all members yet. */
  /* Number of the view that the rsvp layer was asked to confirm as received by all members; 0 if no
   * confirmation is pending. */
  uint64_t sync_id;
  uint64_t view_sent_at; /* When this member last multicast a view. */
  /* Another member has a conflicting view. Override it with a higher-numbered view, even if the
   * membership is unchanged. */
  bool must_renumber;
  bool can_send_delta; /* This member multicast the current view, so a delta can follow. */
  uint64_t last_hold_id;
  struct gms_hold holds[GMS_MAX_HOLDS];
  struct neap_timer change_timer, ack_timer, hold_timer;

  /* The application's membership policy, which orders the members of the next view. */
  struct {
    bool enabled;
    bool decided;               /* The policy has answered the proposal or has timed out. */
    struct neap_view *proposal; /* Owned; the view submitted to the policy, or NULL. */
    uint64_t proposal_id;
    uint64_t deadline; /* When policy_timeout expires for this view change; 0 if not started. */
    struct neap_timer timer;
  } policy;

  struct {
    struct neap_peer *target; /* Owned; the acting coordinator that got our LEAVE_REQ, or NULL. */
    uint64_t deadline;
    struct neap_timer timer;
  } leave;

  struct gms_former former_members[GMS_MAX_FORMER_MEMBERS]; /* Ring indexed by former_count. */
  uint64_t former_count;
  struct gms_past_view history[GMS_MAX_PAST_VIEWS]; /* Ring indexed by the `views` counter. */

  /* Id of the last installed view that another member created. */
  struct {
    struct neap_addr creator;
    uint64_t number;
  } last_remote_view;

  /* Polling for a new view while another member should be replacing the coordinator. */
  struct {
    uint64_t interval;
    struct neap_timer timer;
  } view_poll;

  /* The view that is waiting for member names, and the traffic queued behind it. */
  struct {
    struct neap_view *view;     /* Owned; NULL if no view is waiting. */
    struct neap_batch messages; /* Owned. */
    /* Owned list of `stored` events, which report that an RSVP message was received. They are
     * passed up after the waiting view. */
    struct neap_event *events, *last_event;
    unsigned lookups_left; /* Name lookups left before the view is delivered anyway. */
    struct neap_timer timer;
  } deferred;
  bool has_delivered_view; /* At least one view has been passed up the stack. */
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

/* Returns this layer's state for `peer`, creating it if necessary. */
struct gms_peer *gms_peer_state(struct gms *g, struct neap_peer *peer);

/* True if the member is to be removed from the next view. `p` may be NULL. */
static inline bool gms_is_departing(const struct gms_peer *p)
{
  return p && (p->leaving || p->suspected || p->diverged || p->join_cancelled);
}

/* Returns true if `peer` is to be removed from the next view. */
bool gms_peer_is_departing(const struct gms *g, const struct neap_peer *peer);

/* Returns the first member of the view that is not leaving or being excluded (borrowed), or NULL if
 * all are. Requires an installed view. */
struct neap_peer *gms_acting_coordinator(const struct gms *g);

/* True if this member is responsible for creating the next view. */
static inline bool gms_is_acting_coordinator(const struct gms *g)
{
  return gms_acting_coordinator(g) == gms_self(g);
}

/* Returns a new message, owned by the caller, with a GMS header of the given type. `to` is NULL for
 * a multicast. `member` is the joiner or leaver named in the header, or NULL. */
struct neap_msg *gms_msg_new(
  struct gms *g, struct neap_peer *to, unsigned flags, int type, const struct neap_addr *member);

/* Passes `m` down the stack. Takes ownership of it. */
void gms_send(struct gms *g, struct neap_msg *m);

/* Stops all gms timers. Abandons any view change in progress, and the periodic search for a group
 * that a member runs while it is alone (rediscovery). */
void gms_stop(struct gms *g);

/* Logs a membership decision about `peer` and reports it to the application. `action` must be a
 * string literal, such as "admitted" or "excluded". `reason` is copied. */
void gms_log_decision(
  struct gms *g, struct neap_peer *peer, const char *action, const char *reason);

/* ---- join.c ---- */

/* Starts joining the group. Does nothing unless the state is GMS_IDLE. */
void gms_connect(struct gms *g);

/* Handles the result of a discovery round that was started for a join or for rediscovery. */
void gms_on_members_found(struct gms *g, const struct neap_member_list *found);

/* Handles JOIN_RSP: installs its view and digest, or reports that the join was rejected. */
void gms_on_join_rsp(struct gms *g, struct neap_msg *m);

/* Retries the join. The timer fires when the delay after a failed attempt is over, or when the
 * coordinator has not answered JOIN_REQ within join_timeout. */
void gms_on_join_timer(struct neap_layer *layer, struct neap_timer *timer);

/* Starts rediscovery, a periodic search for a group to join, if this member is alone in its view.
 * Stops it otherwise. */
void gms_update_rediscovery(struct gms *g);

/* Starts a discovery round in which this member, alone in its view, looks for a group to join. */
void gms_on_rediscovery_timer(struct neap_layer *layer, struct neap_timer *timer);

/* ---- coordinator.c ---- */

/* Handles JOIN_REQ: queues the sender for the next view change, or rejects it. */
void gms_on_join_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);

/* Discards all queued join requests. The joiners time out and repeat discovery. */
void gms_clear_joiners(struct gms *g);

/* If this member is the acting coordinator, schedules a view change with zero delay, so that
 * requests that arrive together share one view. */
void gms_schedule_view_change(struct gms *g);

/* Starts a view change if one is needed. Does nothing if another one is in progress or if this
 * member is not acting as coordinator. */
void gms_on_change_timer(struct neap_layer *layer, struct neap_timer *timer);

/* Continues a view change with the result of get_digest, which is NULL if no layer answered. */
void gms_on_digest(struct gms *g, struct neap_digest *digest);

/* Handles VIEW_ACK: records which view the sender has installed. */
void gms_on_view_ack(struct gms *g, struct neap_msg *m);

/* If the view_ack parameter is "rsvp", the coordinator follows each view with a synchronous send.
 * Handles the completion of that send, and checks whether the view change is now complete. */
void gms_on_synced(struct gms *g, const struct neap_synced_event *event);

/* Call this when a view ack arrives or is no longer required. Once all members have acked the view
 * that admitted a joiner, allows the multicasts retained for that joiner to be purged. Completes
 * the current view change if no ack is outstanding. */
void gms_check_acks(struct gms *g);

/* Timer callback that ends the wait for view acks. Resends the view by unicast to each member that
 * has not acked it, unless that member is leaving or being excluded. */
void gms_on_ack_timer(struct neap_layer *layer, struct neap_timer *timer);

/* After hold_timeout, stops retaining multicasts for joiners and schedules their exclusion. */
void gms_on_hold_timer(struct neap_layer *layer, struct neap_timer *timer);

/* Frees the holds, the records of which multicasts must be retained for joiners. Does not notify
 * the lower layers, because it is called only when the layer closes. */
void gms_free_holds(struct gms *g);

/* Continues a view change with the member order chosen by the membership policy. */
void gms_on_view_ordered(struct gms *g, const struct neap_view_ordered_event *event);

/* Warns that the membership policy timed out and continues with the default member order. */
void gms_on_policy_timer(struct neap_layer *layer, struct neap_timer *timer);

/* Stops waiting for the application's membership policy to choose the member order of the next
 * view. A late answer from the policy is ignored. */
void gms_cancel_proposal(struct gms *g);

/* ---- leave.c ---- */

/* Starts a graceful leave. It completes immediately if this member has not joined yet. */
void gms_leave(struct gms *g);

/* Advances this member's leave; does nothing unless the state is GMS_LEAVING. If the acting
 * coordinator has changed, sends it all known leave requests. If all members are leaving, completes
 * the leave. */
void gms_continue_leave(struct gms *g);

/* Enters GMS_LEFT and sends the disconnected event, unless the state is GMS_LEFT already. */
void gms_finish_leave(struct gms *g);

/* Handles LEAVE_REQ: marks the named member as leaving, then serves or forwards the request. */
void gms_on_leave_req(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr);

/* Handles LEAVE_RSP: completes this member's leave. */
void gms_on_leave_rsp(struct gms *g, struct neap_msg *m);

/* Timer callback for a leave request that is still unanswered. After half of leave_timeout, sends
 * LEAVE_REQ to the coordinator's successor too. After leave_timeout, leaves without a response. */
void gms_on_leave_timer(struct neap_layer *layer, struct neap_timer *timer);

/* Returns a static string for the decision log that explains why a member is departing. */
const char *gms_departure_reason(const struct gms_peer *p);

/* Sends LEAVE_RSP or an exclusion notice to each departing member. Call it before installing the
 * view that removes them; `number` is the number of that view. */
void gms_notify_departing(struct gms *g, uint64_t number);

/* ---- view.c ---- */

/* Creates a view, owned by the caller, from an encoded address list. Returns NULL if the view id
 * is invalid, or if the list is empty, too long or has a duplicate or unusable address. */
struct neap_view *gms_decode_view(
  struct gms *g, const struct neap_addr *creator, uint64_t number, struct neap_slice members);

/* True if `view` can be sent as a delta: it starts with the remaining members of `previous`, in
 * the same order. */
bool gms_is_delta(const struct neap_view *previous, const struct neap_view *view);

/* Installs `view`, which must include this member and be newer than the current view. Takes
 * ownership of one reference to it. `digest`, if not NULL, is first passed to the lower layers. */
void gms_install_view(struct gms *g, struct neap_view *view, struct neap_digest *digest);

/* Refreshes the `view` and `coordinator` gauges after the view or a member's name has changed. */
void gms_update_view_gauges(struct gms *g);

/* Handles a VIEW message. Normally installs a newer view and ignores an older one. If the message
 * shows that members disagree about the view, starts to resolve that conflict. */
void gms_on_view(struct gms *g, struct neap_msg *m);

/* Unicasts the current view in full. */
void gms_send_view(struct gms *g, struct neap_peer *to);

/* Sends VIEW_ACK for the current view, unless `to` is this member. */
void gms_send_ack(struct gms *g, struct neap_peer *to);

/* Sends GET_VIEW, which asks `to` for its view if that differs from the current view. */
void gms_request_view(struct gms *g, struct neap_peer *to);

/* Handles GET_VIEW: replies with the current view unless the sender already has it. */
void gms_on_get_view(struct gms *g, struct neap_msg *m);

/* Resends a view or view ack that may have been lost when the connection to `to` was reset. */
void gms_on_connection_reset(struct gms *g, struct neap_peer *to);

/* Notifies `peer` that the view with the given id excluded it. Skips JGroups members. */
void gms_send_excluded(
  struct gms *g, struct neap_peer *peer, const struct neap_addr *creator, uint64_t number);

/* Tells a former member that it has been excluded (see gms_send_excluded()). Returns false, and
 * sends nothing, if `peer` is not among the last num_prev_mbrs members that were removed. */
bool gms_notify_former_member(struct gms *g, struct neap_peer *peer);

/* Handles a notice that a view has excluded this member. Rejoins if that view comes from a
 * coordinator that this member recognizes (see can_exclude() in view.c). Otherwise the group may
 * have split, so requests the sender's view to find out which side is larger. */
void gms_on_excluded(struct gms *g, struct neap_msg *m, const struct neap_gms_ext_hdr *hdr);

/* Stops the layer and asks the channel to rejoin under a new address, giving a printf-style reason.
 * A member that is already leaving completes its leave instead. */
void gms_rejoin(struct gms *g, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Starts or stops the view poll. The poll runs while the coordinator is departing and another
 * member is due to replace it. It periodically asks that member for its view. */
void gms_update_view_poll(struct gms *g);

/* Fires while this member waits for a view from the successor of a departing coordinator. Asks the
 * successor for its view, and restarts the timer with exponential backoff. */
void gms_on_view_poll_timer(struct neap_layer *layer, struct neap_timer *timer);

/* ---- names.c ---- */

/* Passes `view` up the stack once the names and physical addresses of its new members are known,
 * or after name_timeout at the latest. */
void gms_deliver_view(struct gms *g, struct neap_view *view);

/* Passes the messages up. Queues them instead if no view has been delivered yet, or if a view is
 * waiting for name lookups. Takes ownership of the messages and leaves `batch` empty. */
void gms_deliver_messages(struct gms *g, struct neap_batch *batch);

/* Queues a `stored` event, which reports the arrival of an RSVP message, if incoming messages are
 * currently waiting for a view to be delivered. Returns true if the event was queued; the queue
 * then owns its contents. */
bool gms_defer_event(struct gms *g, struct neap_event *event);

/* A view is deferred while the names of its new members are being looked up. This passes such a
 * view up at once, followed by the events and messages queued behind it. */
void gms_flush_deferred(struct gms *g);

/* Frees the events that gms_defer_event() has queued, without delivering them. */
void gms_free_deferred_events(struct gms *g);

/* Incoming application unicasts normally skip this layer. Disables that shortcut while messages
 * must be queued behind an undelivered view. */
void gms_update_bypass(struct gms *g);

/* Records that discovery has found the name or physical address of `peer`. If a view was waiting
 * only for this lookup, passes that view up. */
void gms_on_peer_resolved(struct gms *g, struct neap_peer *peer);

/* Called when `peer` opens a new unicast connection. Unicasts from its old connection may be queued
 * behind a view that is waiting for member names. If so, passes up the view and the queue now,
 * because upper layers must get those unicasts before the connection_opened event. */
void gms_on_connection_opened(struct gms *g, const struct neap_peer *peer);

/* Runs while a view waits for the names or physical addresses of its new members. Asks discovery
 * for those that are still unknown. After the last attempt, passes the view up without them. */
void gms_on_name_timer(struct neap_layer *layer, struct neap_timer *timer);

#endif
