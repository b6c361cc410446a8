/* A channel is one member's connection to a group. It sits above the top layer and owns the stack.
 *
 * The channel never calls the application, so application code cannot re-enter a layer. The
 * code that drives the world polls the delivery queue after each step. An entry in that queue is
 * either an event (one with NEAP_EVF_APP in events.def) or a number of messages from one sender.
 * Calls (call.h) add two further kinds of entry, which have no place in any order.
 * The messages themselves wait in the sender's inbox and become deliverable when their entry is
 * dequeued. A slow callback therefore delays only its own sender:
 *
 *     queue:        [ann: 3] [view] [bob: 1] [ann: 1]
 *     ann's inbox:  m m m m      three are deliverable before the view, the fourth after it
 *
 * On a real network, deliveries stop when the world's time slice expires. An inbox that was
 * interrupted continues before the next entry of the queue, so the order is not affected.
 *
 * Ordered delivery applies to the entries that arrive while the stack provides "total", "sync",
 * "causal", "consensus" or "ordered". Messages, views, block and unblock then keep their order:
 * such an entry is dequeued only when all deliverable messages have been taken and no callback is
 * running. Until then it waits in the `deferred` list, and so do all later ones. Other events pass
 * them, because a callback may be waiting for one:
 *
 *     queue:        [rsvp_done] [ann: 2]
 *     deferred:     [bob: 1] [view] [ann: 1]      the callback for an earlier message has yielded
 *
 * During a flush, multicasts would block from the arrival of block until unblock has arrived and
 * the application has taken the views in between. A multicast is therefore delivered in the view
 * that the application had when the channel accepted it.
 *
 * Lifecycle:
 *
 *     JOINING --first view--> JOINED --leave has confirmed--> LEAVING --> CLOSED
 *        ^                      |
 *        +--rejoin: new stack---+        neap_channel_close leads to CLOSED from any state. */

#ifndef NEAP_CHANNEL_CHANNEL_H
#define NEAP_CHANNEL_CHANNEL_H

#include "channel/activity.h"
#include "channel/call.h"
#include "channel/fetch.h"
#include "channel/pause.h"
#include "channel/samples.h"
#include "channel/waits.h"
#include "config/layout.h"
#include "config/reconfig.h"
#include "core/queue.h"
#include "core/stack.h"

#include <string.h>

enum neap_channel_state {
  NEAP_CHANNEL_JOINING,
  NEAP_CHANNEL_JOINED,
  NEAP_CHANNEL_LEAVING,
  NEAP_CHANNEL_CLOSED,
};

/* The messages from one sender that the application has not taken yet. */
struct neap_inbox {
  struct neap_peer *peer;        /* Borrowed. The inbox is freed together with the peer. */
  struct neap_msg *first, *last; /* Owned, in arrival order. */
  uint32_t count;                /* Length of the list. */
  /* Number of messages at the front of the list that the application may take now.
   * neap_channel_next() raises it as it works through the delivery queue, so that a message cannot
   * overtake an earlier event such as a view. */
  uint32_t deliverable;
  uint32_t deferred; /* Number of further messages whose entries are in channel->deferred. */
  uint64_t bytes;    /* This inbox's share of the channel's rx_bytes, without rx_unreliable. */
  uint64_t exempt;   /* The part of `bytes` that does not count against the channel's limit. */
  /* Highest seqno of a reliable multicast that the application has taken; 0 if none. */
  uint64_t highest_taken;
  uint64_t highest_replied;  /* Highest id of the sender's calls that has got a reply; 0 if none. */
  uint64_t highest_repeated; /* Highest seqno that a state transfer has delivered again. */
  uint64_t highest_missed;   /* Highest seqno that a fetched state may lack despite its digest. */
  uint64_t late;             /* Messages that have arrived during a leave; see drain.c. */
  uint64_t dropped_unhandled; /* Confirmed messages that neap_free() has had to take. */
  /* The member was sent a state or, without rsvp, a reply. A leave confirms those by its link. */
  bool needs_link_check;
  bool is_interrupted; /* The time slice expired while the application was taking messages. */
  bool is_awaited;     /* A pause waits until the multicasts that were taken are finished. */
  bool is_all_held;    /* It holds back every message in the list. */
};

/* An entry of the application's delivery queue. It has exactly one of `event`, `inbox`, `call` and
 * `inspection`. */
struct neap_delivery {
  struct neap_delivery *next;
  struct neap_event *event;    /* Owned. */
  struct neap_inbox *inbox;    /* Borrowed; a sender whose messages have arrived. */
  struct neap_call *call;      /* Owned; a call that has ended. */
  struct neap_msg *inspection; /* Owned; a request for neap_channel_accept. */
  /* Number of further messages that the application may take from `inbox`. */
  uint32_t count;
  bool is_ordered;        /* The entry is subject to ordered delivery. */
  bool blocks_multicasts; /* The entry is a view that arrived during a flush. */
  bool is_late;           /* The entry has arrived during a leave; see drain.c. */
  uint64_t number;        /* Increases along the `deferred` list. */
};

/* The members of the current view, by name. */
struct neap_names {
  /* Hash table with linear probing, at most half full; NULL without a view. The peers are borrowed
   * from the view. */
  struct neap_peer **buckets;
  uint32_t mask;           /* The number of buckets minus 1. */
  uint32_t unnamed;        /* Members that are not in the table because their name is unknown. */
  struct neap_timer timer; /* Checks whether members that share a name are alive. */
};

/* The state transfer in which this member is the provider. */
struct neap_state_provide {
  uint32_t request_id;
  bool is_active;
  bool at_view;                      /* From the state_request event. */
  uint64_t written, consumed, limit; /* Bytes of state; `limit` is 0 until state_request. */
  uint64_t window;                   /* 0 until the first state_credit event. */
  uint64_t total_bytes;              /* From the last write. */
  uint64_t journal_version;          /* That of the journal when `chunk_size` was looked up. */
  uint32_t chunk_size;               /* 0 before the first write. */
  uint32_t collected_len;
  uint8_t *collected;      /* Owned, or NULL; small writes that are not sent yet. */
  struct neap_timer timer; /* Runs while there are such writes. */
};

enum neap_leave_phase {
  NEAP_LEAVE_NONE,
  NEAP_LEAVE_DRAINING,
  NEAP_LEAVE_CONFIRMING, /* It includes leaving the view. Only calls can still be sent. */
  NEAP_LEAVE_FINISHING,
};

/* The work in the application for which a leave waits; see drain.c. */
struct neap_backlog {
  uint64_t undelivered; /* Messages and events. */
  uint64_t running;     /* Services, or in the last phase callbacks. */
};

/* A graceful leave in progress; see leave.c. */
struct neap_leave_state {
  uint8_t phase; /* enum neap_leave_phase */
  uint64_t started_at, phase_started_at;
  uint64_t stall_limit;  /* neap_channel_stall_limit() when the leave started. */
  uint64_t deadline;     /* UINT64_MAX if there is none. */
  bool follows_progress; /* Instead, each wait ends after stall_limit without progress. */
  bool was_transferring; /* At the last poll, or at some time before the leave. */
  bool is_cut;           /* What arrives now is late. */
  bool is_abandoned;     /* No callback is awaited; what they leave undone is reported. */
  /* The application's work at the last poll, and when that last changed. */
  struct neap_backlog backlog;
  uint64_t state_written, progress_at;
  /* The deadline of the confirmations, which can be earlier; UINT64_MAX if there is none. */
  uint64_t confirm_deadline;
  bool awaits_rsvp;     /* A confirmation of flush_sent.c is in progress. */
  bool has_reconfirmed; /* It has been repeated for a joiner. */
  bool has_logged_wait;
  uint64_t held; /* The last answer to get_awaited. */
  /* By peer slot, the last unicast seqno to confirm, or 0 if unknown yet. Owned. */
  uint64_t *link_ends;
  uint32_t link_ends_capacity;
  struct neap_timer timer;
};

struct neap_lost_member {
  struct neap_addr addr;
  char name[NEAP_NAME_MAX];
};

/* What a leave or a close has left undone. It outlives the stack. */
struct neap_losses {
  /* 0 unless members may lack sent messages. Then NEAP_TIMEOUT if a leave has given up, or the
   * first cause: NEAP_NO_ANSWER for an exclusion, NEAP_RESET for a reset or a rejoin, or
   * NEAP_CLOSED. */
  int code;
  uint32_t count, capacity;         /* With consensus, no members are listed. */
  struct neap_lost_member *members; /* Owned; at most NEAP_MEMBERS_MAX. */
  /* 0 unless the application has not finished its work. Then NEAP_TIMEOUT or NEAP_CLOSED. */
  int unfinished_code;
  char unfinished[NEAP_EVENT_TEXT];
};

enum neap_handler_state {
  NEAP_HANDLER_AWAITED, /* The application has not had a message handler yet. */
  NEAP_HANDLER_REMOVED,
  NEAP_HANDLER_SET,   /* Or it was removed, and there has been a warning about that. */
  NEAP_HANDLER_NEVER, /* The wait for the first one has ended. The binding discards messages. */
};

/* See handler_wait.c. */
struct neap_handler_wait {
  uint8_t state;                    /* enum neap_handler_state */
  struct neap_gate_position window; /* For multicasts, as of `journal_version`. */
  uint64_t journal_version;
  uint32_t checks; /* Those in a row that have found something held up. */
  struct neap_timer timer;
};

struct neap_channel {
  struct neap_stack_owner owner; /* Receives the callbacks of the stack. */
  /* Link in world->busy, the list of channels whose delivery queue must be polled. */
  struct neap_link busy;
  struct neap_link link; /* Link in world->channels. */
  struct neap_world *world;
  struct neap_stack *stack; /* Owned. NULL when closed, and between attempts to rejoin. */
  uint8_t state;            /* enum neap_channel_state */
  char name[NEAP_NAME_MAX], cluster[NEAP_NAME_MAX];
  uint8_t metadata[NEAP_METADATA_LEN_MAX]; /* The bytes of owner.metadata. */
  /* Distinguishes the metrics of open channels that have the same world, cluster and name. It is
   * the lowest number that was free when the channel opened, and thus normally 0. */
  uint32_t instance;
  struct neap_journal journal; /* The latest changes of parameters and layers. */
  struct neap_samples samples;
  struct neap_activity activity;
  struct neap_origins origins; /* Where the values of the parameters come from. */
  struct neap_layouts layouts; /* The layers agreed with the group. */
  struct neap_stack_spec spec; /* Deep copy of the configuration, used again to rejoin. */

  bool is_join_deferred;         /* See join.c. */
  struct neap_queue before_join; /* What the stack has passed up since then. */

  struct neap_delivery *queue, *queue_last;
  struct neap_delivery *deferred, *deferred_last; /* See ordered delivery above. */
  uint64_t deferred_total;                        /* Entries that have ever been deferred. */
  uint32_t deliverable;                           /* The sum over all inboxes. */
  uint32_t running_callbacks;                     /* See neap_channel_set_running. */
  /* Owned, or NULL. The last view of this stack that was handed over. */
  struct neap_view *delivered_view;
  /* The last messages, view, block or unblock handed over were subject to ordered delivery. */
  bool last_was_ordered;
  struct neap_delivery *spare; /* An unused delivery queue entry kept for reuse, or NULL. */
  struct neap_inbox **inboxes; /* Indexed by peer slot; NULL where there is no inbox. */
  uint32_t inboxes_capacity;
  bool has_interrupted;   /* An inbox may have `is_interrupted` set. */
  bool suspended;         /* Delivery to the application is paused until a resume_delivery event. */
  uint64_t rx_bytes;      /* Bytes in all inboxes, including a fixed overhead per message. */
  uint64_t rx_exempt;     /* The sum of the inboxes' exempt bytes. */
  uint64_t rx_unreliable; /* The part of rx_bytes in messages that were sent as unreliable. */
  /* Limit on rx_bytes. Above it, new messages are dropped; reliable ones are retransmitted later.
   * For those, rx_exempt and rx_unreliable do not count. */
  uint64_t rx_limit;
  uint64_t rx_capacity;      /* The limit for reliable messages, which virtual synchrony raises. */
  uint64_t rx_dropped;       /* Unreliable messages dropped because the application was slow. */
  uint64_t malformed_values; /* Reads of the table in a message that have failed. */

  bool in_flush;                   /* A block event has arrived, but not its unblock. */
  uint32_t waiting_events;         /* Entries with an event that have not been taken. */
  uint32_t blocking_views;         /* Entries with `blocks_multicasts` that have not been taken. */
  bool is_blocked;                 /* in_flush || blocking_views; multicasts would block. */
  bool has_blocked_sender;         /* A multicast was refused because of `is_blocked`. */
  struct neap_timer blocked_timer; /* Warns if that lasts long. */
  struct neap_link flush_requests; /* Those of neap_channel_flush, oldest first; owned. */
  uint32_t flush_request_count;

  struct neap_names names;
  struct neap_calls calls;
  struct neap_fetch fetch;
  struct neap_state_provide provide;
  struct neap_pause pause;
  struct neap_waits waits;

  uint32_t last_request_id;
  uint64_t sent, confirmed;       /* Messages, and how many of them flush_sent has confirmed. */
  struct neap_link confirmations; /* Those in progress, oldest first; owned. See flush_sent.c. */
  /* Owned, or NULL. The members that were excluded with unconfirmed messages since the last
   * flush_sent to all. */
  struct neap_member_list *excluded;
  bool leave_requested;
  struct neap_leave_state leave;
  struct neap_losses losses;
  struct neap_handler_wait handler_wait;
  bool has_membership;   /* The stack provides views, so a destination must be a member. */
  bool has_rsvp;         /* The stack supports synchronous sends. */
  bool stack_is_ordered; /* The stack asks for ordered delivery. */
  bool is_total;         /* The stack provides total order. */
  bool has_consensus;    /* Multicasts are the entries of a replicated log. */
  /* The application has a membership policy: it chooses the member order of each new view by
   * answering order_view events. */
  bool has_policy;
  bool rejoining;          /* Open a new stack as soon as the current one has closed. */
  uint64_t reopen_backoff; /* Current retry interval in ns; 0 unless opening the stack failed. */
  struct neap_timer reopen;

  void *host;  /* Private data of the language binding. */
  uint32_t id; /* Assigned by the language binding; unique in the world. */
};

/* ---- Lifecycle ---- */

/* Opens a stack and starts to join `cluster`. A view or connect_failed event reports the outcome.
 * Copies `spec`, the names and `metadata`, which has at most NEAP_METADATA_LEN_MAX bytes. Returns
 * NULL with a message in `error` if a layer cannot open. */
struct neap_channel *neap_channel_open(struct neap_world *world, const struct neap_stack_spec *spec,
  const char *cluster, const char *name, struct neap_slice metadata, struct neap_error *error);

/* Starts to leave the group gracefully; leave.c has the phases. A closed event follows, and
 * channel->losses then has the result, with a warning. Closes the channel at once if it has not
 * joined, except that a joiner with virtual synchrony first tells the group. Further calls have no
 * effect.
 *
 * `timeout` is a deadline in ns, or NEAP_TIMEOUT_NONE, or NEAP_TIMEOUT_DEFAULT for
 * neap_channel_stall_limit() without progress. Must not be called from a layer's handler, unless
 * the stack has views. */
void neap_channel_leave(struct neap_channel *channel, uint64_t timeout);

/* The same in three steps, for a binding that has work of its own to finish, such as callbacks that
 * have yielded. After neap_channel_begin_leave, it repeats neap_channel_poll_leave after each time
 * in ns that this returns, until that is 0, and then calls neap_channel_confirm_leave.
 *
 * `host_work` says what the binding still waits for, or is NULL. `limit` is a further limit in ns
 * on the confirmations, or NEAP_TIMEOUT_NONE. */
void neap_channel_begin_leave(struct neap_channel *channel, uint64_t timeout);
uint64_t neap_channel_poll_leave(
  struct neap_channel *channel, const char *host_work, bool has_host_progressed);
void neap_channel_confirm_leave(struct neap_channel *channel, uint64_t limit);

/* Returns a time in ns within which an outage either ends or leads to an exclusion. This function
 * calls the layers directly. */
uint64_t neap_channel_stall_limit(struct neap_channel *channel);

/* Records that a view has removed `peer` before a message for it could be sent. Has no effect if
 * that member has asked to leave. */
NEAP_EXPORT void neap_channel_add_exclusion(struct neap_channel *channel, struct neap_peer *peer);

/* Returns the code of channel->losses, or 0 if there are none. In the first case, writes a sentence
 * about them into `buffer`. */
NEAP_EXPORT int neap_channel_describe_losses(
  const struct neap_channel *channel, char *buffer, size_t size);

/* Like neap_channel_close, for the application. First adds what is unconfirmed to channel->losses,
 * and warns of it. With `may_run_stack`, which must be false inside a layer's handler, it also
 * transmits the accepted messages once, regardless of congestion control. */
void neap_channel_abort(struct neap_channel *channel, bool may_run_stack);

/* Closes the channel without notifying the group, discards undelivered messages and queues a closed
 * event. Has no effect on a closed channel. The pointer stays valid until neap_channel_free. */
void neap_channel_close(struct neap_channel *channel);

/* Closes the channel if necessary and frees it with its queued events. Must not be called while the
 * stack is running, for example from a layer's handler. */
void neap_channel_free(struct neap_channel *channel);

/* Returns the channel that opened `stack`, or NULL once the stack is closed. */
static inline struct neap_channel *neap_channel_of(const struct neap_stack *stack)
{
  return stack->owner ? NEAP_CONTAINER_OF(stack->owner, struct neap_channel, owner) : NULL;
}

/* Returns 0 if the channel is a member of its group, or else NEAP_NOT_JOINED or NEAP_CLOSED. */
static inline int neap_channel_check_joined(const struct neap_channel *channel)
{
  if (channel->state == NEAP_CHANNEL_JOINED) return 0;
  return channel->state == NEAP_CHANNEL_JOINING ? NEAP_NOT_JOINED : NEAP_CLOSED;
}

/* ---- Members ---- */

/* Returns the member of the current view that has this name or address, or NULL if there is none or
 * the channel has no view. A name that several members have means the newest; see
 * neap_peer_is_newer. The result is borrowed, and valid until the stack next runs. */
NEAP_EXPORT struct neap_peer *neap_channel_find_member(
  struct neap_channel *channel, const char *name_or_address);

/* ---- Sending ---- */

/* Returns the id for a new request, such as a synchronous send. It is never 0. */
uint32_t neap_channel_new_request_id(struct neap_channel *channel);

/* Special values for the timeout of a synchronous send, flush_sent or a flush. Any other value is
 * a deadline. */
#define NEAP_TIMEOUT_NONE UINT64_C(0)
#define NEAP_TIMEOUT_DEFAULT UINT64_MAX /* Limits the time without progress. */

/* The arguments of neap_channel_send. */
struct neap_send {
  struct neap_peer *to; /* Borrowed. NULL to multicast. */
  const void *body;     /* `len` bytes, copied before the call returns. */
  uint32_t len;
  bool null_body;   /* Send no payload, which is distinct from an empty one. */
  bool is_table;    /* The body is the encoding of a table (schema/value.h), and not a string. */
  unsigned flags;   /* Message flags, such as NEAP_OOB and NEAP_NO_RELIABILITY. */
  bool no_loopback; /* Do not deliver the message to this member. */
  /* The header of a request or a reply (call.h). `correlator` is 0 for any other message. */
  uint8_t call_type;
  uint16_t correlator;
  uint64_t call_id;
  uint64_t waited; /* The ns since the application's first attempt; 0 if this is it, or unknown. */
  bool rsvp;       /* Send synchronously. The remaining fields apply only in that case. */
  uint8_t ack_on;  /* enum neap_ack_on */
  uint32_t wait_for; /* Acks that a multicast needs (see NEAP_WAIT_FOR_ALL); 0 for rsvp.wait_for. */
  uint64_t timeout;  /* In ns, or NEAP_TIMEOUT_NONE or NEAP_TIMEOUT_DEFAULT. */
};

/* Queues a message, which is sent when the protocol stack next runs. Never blocks.
 *
 * Returns 0, or for a synchronous send a positive request id that its rsvp_ack and rsvp_done events
 * carry. Returns NEAP_WOULD_BLOCK at a send limit or during a flush: retry after a writable event.
 * The other errors are NEAP_NOT_JOINED, NEAP_CLOSED, NEAP_TOO_BIG, NEAP_NOT_A_MEMBER, and
 * NEAP_REFUSED. */
int64_t neap_channel_send(struct neap_channel *channel, const struct neap_send *send);

/* Returns a static text that explains why neap_channel_send refuses `send`, or NULL if it does not.
 * The stack must be open. flush_sent is refused like a synchronous send without a body. */
const char *neap_channel_refusal(const struct neap_channel *channel, const struct neap_send *send);

/* Asks for confirmation that all earlier unicasts to `to` (or multicasts, if `to` is NULL) have
 * arrived. Returns a positive request id or a negative error code. An rsvp_done event with that id
 * reports the outcome. `timeout` is in ns, or NEAP_TIMEOUT_NONE or NEAP_TIMEOUT_DEFAULT. */
int64_t neap_channel_flush_sent(
  struct neap_channel *channel, struct neap_peer *to, uint64_t timeout);

/* Like neap_channel_flush_sent, for the multicasts and the unicasts to all members together. There
 * is one rsvp_done event, with the first failure and each member that did not ack. */
int64_t neap_channel_flush_sent_all(struct neap_channel *channel, uint64_t timeout);

/* Asks for an rsvp_done event once the application has processed all entries that are committed
 * now. `timeout` is as for neap_channel_flush_sent. Returns a positive request id, NEAP_CLOSED,
 * NEAP_WOULD_BLOCK at the limit on synchronous sends, or NEAP_REFUSED without consensus. */
NEAP_EXPORT int64_t neap_channel_read_barrier(struct neap_channel *channel, uint64_t timeout);

/* Returns for how many ns the progress of this member's unicasts to `to` has been overdue. If `to`
 * is NULL, does so for its multicasts, or the data that they wait for in a flush or at the
 * sequencer. */
uint64_t neap_channel_stall_time(struct neap_channel *channel, const struct neap_peer *to);

/* The default time limit of neap_channel_flush. It leaves time to exclude a member that holds up
 * the flush for the default flush.timeout, and to flush again. */
enum { NEAP_FLUSH_TIMEOUT_SECONDS = 30 };

/* Asks the flush layer for a new view. `timeout` is in ns, or NEAP_TIMEOUT_NONE or
 * NEAP_TIMEOUT_DEFAULT. Returns a positive request id, for which one flush_done event follows
 * unless the stack closes first. The errors are NEAP_NOT_JOINED, NEAP_CLOSED and NEAP_REFUSED.
 * `*reason` is a static text for the last, and else NULL. */
NEAP_EXPORT int64_t neap_channel_flush(
  struct neap_channel *channel, uint64_t timeout, const char **reason);

/* ---- Receiving ---- */

/* Moves the oldest entry of the delivery queue into `entry`. Returns false if the queue is empty.
 * If entry->event is set, the caller must free it with neap_channel_free_event. If
 * entry->inbox is, the caller may now take entry->count more messages with
 * neap_inbox_take_in_slice. Interrupted inboxes come first, with a count of 0.
 *
 * When ordered delivery defers an entry, a notice is returned in its place: a delivery_deferred
 * event for an event, and the inbox with a count of 0 for messages. */
bool neap_channel_next(struct neap_channel *channel, struct neap_delivery *entry);

/* Sets the number of callbacks that have started and not returned, for which ordered delivery
 * waits. Only needed if neap_channel_next can be called in the meantime. */
NEAP_EXPORT void neap_channel_set_running(struct neap_channel *channel, uint32_t callbacks);

/* Says whether the application has a message handler; see handler_wait.c. */
NEAP_EXPORT void neap_channel_set_handler(struct neap_channel *channel, bool is_set);

/* Tests whether a leave fails if it does not handle `m`. Its sender may have a confirmation. */
bool neap_channel_must_handle(const struct neap_channel *channel, const struct neap_msg *m);

/* Frees an event from neap_channel_next. Until then it stays valid, even if the stack closes. */
NEAP_EXPORT void neap_channel_free_event(struct neap_event *event);

/* Returns true if a fetch with this state_request.requested_at began after this member's leave. The
 * leave does not wait for it, and the binding refuses it. */
NEAP_EXPORT bool neap_channel_is_late_fetch(
  const struct neap_channel *channel, uint64_t requested_at);

/* Iterates over the inboxes that have deliverable or deferred messages. Set *slot to 0 before the
 * first call. Returns NULL at the end, or if delivery is suspended. */
NEAP_EXPORT struct neap_inbox *neap_channel_next_inbox(
  struct neap_channel *channel, uint32_t *slot);

/* Returns the message that the application can take next (borrowed), or NULL if there is none. */
const struct neap_msg *neap_inbox_peek(struct neap_channel *channel, struct neap_inbox *inbox);

/* Removes and returns the oldest deliverable message. The caller frees it after processing it,
 * which tells the layers that the application has finished with it. First drops the unreliable
 * messages that have delayed reliable ones for too long.
 *
 * Returns NULL if there is no message, delivery is suspended, or the world's time slice has
 * expired. In the last case the caller must let the world take a step, after which
 * neap_channel_next returns the inbox again. */
struct neap_msg *neap_inbox_take_in_slice(struct neap_channel *channel, struct neap_inbox *inbox);

/* Applies an event from the top layer to the channel: for example, a view is installed and a failed
 * join closes the channel. Queues a copy if the event is meant for the application. The event is
 * borrowed, and the stack must be open. */
void neap_channel_handle_event(struct neap_channel *channel, struct neap_event *event);

/* ---- Group settings ---- */

/* Requests that all members apply the parameter changes in `set` and the changes of layers in
 * `edits`, as one step. Either may be empty. Returns a positive request id, which the settings_done
 * event carries, or a negative code. Except for NEAP_NOT_JOINED and NEAP_CLOSED, an explanation of
 * at most `size` bytes is written to `reason`. */
int64_t neap_channel_set_group(struct neap_channel *channel, const struct neap_set *set,
  const struct neap_edit_set *edits, char *reason, size_t size);

/* ---- Membership policy ---- */

/* Enables or disables the application's membership policy. While it is enabled and this member is
 * coordinator, an order_view event asks the application to order the members of each new view. */
NEAP_EXPORT void neap_channel_set_policy(struct neap_channel *channel, bool enabled);

/* Answers an order_view event. ranks[i] is the index in the proposed view of the member that is to
 * have rank i; a count of 0 accepts the proposed order. Returns 0, NEAP_CLOSED, or NEAP_REFUSED if
 * `ranks` is not a permutation, in which case the proposed order is used. */
NEAP_EXPORT int neap_channel_order_view(
  struct neap_channel *channel, uint64_t proposal_id, const uint16_t *ranks, uint32_t count);

/* ---- State transfer ----
 *
 * fetch.h describes the requester's side.
 *
 * The provider answers state_request with state_read_begin, neap_channel_write_state,
 * state_read_end and a state_write without data. Chunks may also follow state_read_end. A
 * state_stop event in either direction cancels the transfer. A rejoin or closed event ends the
 * transfers in both directions.
 *
 * With consensus, these events write snapshots. */

/* Returns a digest of the multicasts that the application has processed. The caller must unref it.
 * Returns NULL if no layer provides digests. With `for_state` (the digest is for a state transfer),
 * also returns NULL while some messages are acked but not yet processed.
 *
 * This function calls the layers directly, so do not use it while the stack is running. */
struct neap_digest *neap_channel_get_digest(struct neap_channel *channel, bool for_state);

/* Copies as much of `data` as flow control allows into chunks, and sends them to the requester.
 * Small writes of one turn of the event loop share a chunk. `total_bytes` is the size of the whole
 * state, or 0 if unknown. Never blocks.
 *
 * Returns the number of bytes accepted. If that is less than `len`, write the rest after the next
 * state_credit event. Returns NEAP_CLOSED if the transfer has ended. */
NEAP_EXPORT int64_t neap_channel_write_state(struct neap_channel *channel, uint32_t request_id,
  const void *data, size_t len, uint64_t total_bytes);

/* The arguments of neap_channel_send_state. */
struct neap_state_args {
  uint32_t request_id;
  const void *data; /* For state_stop: the reason, of `len` bytes; borrowed. */
  uint32_t len;
};

/* Sends one of the replies listed above down the stack; `kind` is its event kind.
 *
 * state_read_begin fails with NEAP_WOULD_BLOCK while handlers or services are running; repeat it
 * after the next state_waiting event. Once it has succeeded, the application gets no multicasts
 * until state_read_end or the end of the transfer; see pause.c.
 *
 * Returns 0, NEAP_CLOSED if the transfer has ended, or NEAP_REFUSED for any other `kind`. */
NEAP_EXPORT int neap_channel_send_state(
  struct neap_channel *channel, unsigned kind, const struct neap_state_args *args);

/* Tells the barrier layer whether the application has finished processing the messages delivered so
 * far. Call it in reply to a drain event, with that event's `barrier_id`. `code` is 0 on success,
 * or a negative error code. */
NEAP_EXPORT void neap_channel_drained(struct neap_channel *channel, uint64_t barrier_id, int code);

#endif
