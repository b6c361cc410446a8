/* The functions that the files of this directory share, apart from those in delivery.h. */

#ifndef NEAP_CHANNEL_PRIVATE_H
#define NEAP_CHANNEL_PRIVATE_H

#include "base/text.h"
#include "channel/channel.h"
#include "schema/protocols.h"

/* ---- join.c ---- */

/* Returns true if the event from the stack needs no further handling now. Borrows it. */
bool neap_join_defer_event(struct neap_channel *channel, const struct neap_event *event);

/* Takes the messages of a batch that arrives while channel->is_join_deferred. */
void neap_join_defer_batch(struct neap_channel *channel, struct neap_batch *batch);

/* Discards what was deferred, because the stack has closed. */
void neap_join_clear(struct neap_channel *channel);

/* ---- names.c ---- */

/* Initializes channel->names, which must be zeroed. */
void neap_names_init(struct neap_channel *channel);

/* Indexes the members of stack->view, which has just changed. */
void neap_names_on_view(struct neap_channel *channel);

/* Frees the index, because the stack has closed. */
void neap_names_clear(struct neap_channel *channel);

/* ---- requests.c ---- */

/* Returns 0 if the channel can send synchronously to `to` (NULL for all), or a negative code. */
int neap_requests_validate_rsvp(const struct neap_channel *channel, struct neap_peer *to);

/* Returns a numeric parameter of the layer that provides `guarantee`, or `fallback` if there is
 * none. */
uint64_t neap_requests_param(
  const struct neap_channel *channel, const char *guarantee, const char *name, uint64_t fallback);

/* ---- call.c ---- */

/* Returns true if the call `id` has been started and is no longer pending. */
bool neap_calls_has_ended(struct neap_channel *channel, uint64_t id);

/* Returns true if the call `id` is pending, and a service or a message callback waits for it. */
bool neap_calls_is_from_handler(struct neap_channel *channel, uint64_t id);

/* Sends an ECHO for the call `id`, unless it could overtake the reply. */
void neap_serve_on_ping(struct neap_channel *channel, const struct neap_peer *caller, uint64_t id);

/* Notes that the destinations of a request may now run it. */
void neap_calls_on_sent(struct neap_channel *channel, const struct neap_send *send);

/* Settles a result with the reply `m`, which is borrowed. */
void neap_calls_on_reply(struct neap_channel *channel, const struct neap_msg *m);

/* Fails the results of the members that stack->view has removed or reunited. */
void neap_calls_on_view(struct neap_channel *channel);

/* Fails the results whose requests a reset of the connection to `peer` may have discarded. */
void neap_calls_on_reset(struct neap_channel *channel, const struct neap_peer *peer);

/* Ends all calls, because the stack has closed. */
void neap_calls_clear(struct neap_channel *channel);

/* ---- serve.c ---- */

/* Returns either header of a message for which neap_msg_is_call() is true. */
struct neap_correlator_many_hdr neap_calls_header(const struct neap_msg *m);

/* Adds the header of a request or a reply. With `excludes_self`, it tells this member to ignore the
 * request. */
void neap_calls_put_header(struct neap_msg *m, const struct neap_send *send, bool excludes_self);

/* Counts a dropped request or reply, and warns at a limited rate. `peer` may be NULL. */
void neap_calls_drop(struct neap_channel *channel, struct neap_peer *peer, const char *what);

/* Initializes the called member's part of channel->calls, which must be zeroed. */
void neap_serve_init(struct neap_channel *channel);

/* Retries the unsent replies to `peer`, which a unicast has overtaken. Returns false if the first
 * of them is still blocked. The gate then reports when `peer` is writable. */
bool neap_serve_take_turn(struct neap_channel *channel, struct neap_peer *peer);

/* Arranges to retry the unsent replies. */
void neap_serve_on_writable(struct neap_channel *channel);

/* Discards the unsent replies to callers outside stack->view, and retries the others. */
void neap_serve_on_view(struct neap_channel *channel);

/* Tells `peer` that a reset of the connection to it may have discarded replies. */
void neap_serve_on_reset(struct neap_channel *channel, struct neap_peer *peer);

/* Answers the request `m`, which is borrowed, with NEAP_SKIPPED. */
void neap_serve_on_skipped(struct neap_channel *channel, const struct neap_msg *m);

/* Declines to run the request `m`, which is borrowed, and answers it with `code` and `reason`. */
void neap_serve_refuse(
  struct neap_channel *channel, const struct neap_msg *m, int code, const char *reason);

/* If `m` is a multicast request for a service, answers it with NEAP_RESET and `reason`, and turns
 * it into one that expects no reply. */
void neap_serve_withhold_result(
  struct neap_channel *channel, struct neap_msg *m, const char *reason);

struct neap_accept_options {
  int error; /* If negative, the caller gets this and `reason` at once, instead of the result. */
  const char *reason;
  bool is_awaited; /* A state transfer waits for the service. */
};

/* Like neap_channel_accept, for a request that does not have to wait for a state. */
int neap_serve_accept(
  struct neap_channel *channel, const struct neap_msg *m, struct neap_accept_options options);

/* Refuses the arriving request `m`, which is borrowed, and returns true, if a leave forbids it. */
bool neap_serve_refuse_if_leaving(struct neap_channel *channel, const struct neap_msg *m);

/* Counts the requests that precede a leave, and whose replies have not been sent. Describes the
 * first of them in `text`, unless that is NULL. */
uint32_t neap_serve_count_early(struct neap_channel *channel, struct neap_text *text);

/* Makes a state transfer wait for the services that are running now. */
void neap_serve_await_running(struct neap_channel *channel);

/* Makes it wait for the running services of multicasts. Returns true if another member has called
 * one of the awaited services. */
bool neap_serve_await_multicasts(struct neap_channel *channel);

/* Tells the stack for which service or message handler a state transfer waits. */
void neap_serve_report_awaited(struct neap_channel *channel);

/* Discards all replies, because the stack has closed. Unanswered requests remain, because their
 * services can still change the state after a rejoin. */
void neap_serve_clear(struct neap_channel *channel);

/* Frees the unanswered requests and the services. */
void neap_serve_free(struct neap_channel *channel);

/* ---- services.c ---- */

/* Splits the payload of the request `m` into the name of its service, which may be empty, and the
 * rest. Returns false if the name is malformed. */
bool neap_services_read_name(
  const struct neap_msg *m, struct neap_slice *name, struct neap_slice *args);

/* ---- flush.c ---- */

/* Recomputes is_blocked. Queues a writable event if that unblocks a sender. */
void neap_flush_update_blocked(struct neap_channel *channel);

/* Notes that a multicast was refused because of is_blocked. Returns NEAP_WOULD_BLOCK. */
int neap_flush_block_sender(struct neap_channel *channel);

/* Queues a flush_done event for each request up to `request_id`. */
void neap_flush_on_done(struct neap_channel *channel, uint32_t request_id);

/* Ends the blocking and discards all requests without a result, because the stack has closed. */
void neap_flush_clear(struct neap_channel *channel);

/* Returns the latest progress of a flush or of the data that the sequencer waits for, or 0. */
uint64_t neap_flush_progress_at(struct neap_stack *stack);

/* ---- flush_sent.c ---- */

/* Consumes the result of an RSVP request and returns true, if it belongs to a confirmation. */
bool neap_flush_sent_on_done(struct neap_channel *channel, const struct neap_rsvp_done_event *done);

/* Confirms all streams, and passes the result to neap_leave_on_confirmed(). `timeout` is a deadline
 * or NEAP_TIMEOUT_NONE, or with `follows_progress` a limit on the time without progress. */
void neap_flush_sent_before_leave(
  struct neap_channel *channel, uint64_t timeout, bool follows_progress);

/* Marks the members that may lack messages, if `event` is an exclusion, a merge or a reset. */
void neap_flush_sent_note_losses(struct neap_channel *channel, const struct neap_event *event);

/* Continues the confirmations that wait because of rsvp.max_pending. */
void neap_flush_sent_on_writable(struct neap_channel *channel);

/* Discards all confirmations without a result, because the stack has closed. */
void neap_flush_sent_clear(struct neap_channel *channel);

/* ---- losses.c ---- */

/* Records in channel->losses that `peer` may lack messages. With consensus, `peer` is NULL. */
void neap_losses_add(struct neap_channel *channel, const struct neap_peer *peer, int code);

/* Returns true if `peer`, a member of the view, may lack messages. With consensus, the view has
 * only this member, which stands for the majority of the voters. `options` are those of
 * neap_has_unconfirmed(). */
bool neap_losses_is_lacking(
  const struct neap_channel *channel, struct neap_peer *peer, unsigned options);

/* Records a loss at each member that has not confirmed all messages. If `awaited` is not NULL, the
 * members that it omits have confirmed them. */
void neap_losses_add_unconfirmed(
  struct neap_channel *channel, const struct neap_member_list *awaited, int code);

/* Records the earlier losses that neither a view nor flush_sent has reported to the application. */
void neap_losses_add_unreported(struct neap_channel *channel);

/* Forgets the members that turn out to have asked to leave. */
void neap_losses_remove_leavers(struct neap_channel *channel);

/* Adds to channel->losses according to an event for the application. Call it after
 * neap_flush_sent_note_losses(). */
void neap_losses_on_event(struct neap_channel *channel, const struct neap_event *event);

/* Queues a warning that starts with `operation`, if there are losses. */
void neap_losses_warn(struct neap_channel *channel, const char *operation);

/* ---- leave.c ---- */

/* The reason with which a leave ends a fetch, or refuses one. */
#define NEAP_LEAVE_REASON "this member is leaving the group"

/* Continues a leave after its confirmation, which began in `view`. `members` have not acked. */
void neap_leave_on_confirmed(struct neap_channel *channel, int code,
  const struct neap_member_list *members, const struct neap_view *view);

/* Starts the last phase of a leave, or closes the channel if there is nothing left to handle. */
void neap_leave_on_disconnected(struct neap_channel *channel);

/* Ends a leave in progress and warns of its losses. Call it before queuing the closed event. */
void neap_leave_on_closed(struct neap_channel *channel);

/* ---- drain.c ---- */

/* Returns the time until a leave checks again what its current phase waits for. */
uint64_t neap_leave_poll_interval(const struct neap_channel *channel);

/* Returns the work in the application for which the current phase of the leave waits. */
struct neap_backlog neap_drain_backlog(struct neap_channel *channel);

/* Fails the leave, because layers hold `count` messages. A flush waits for `awaited`, if not
 * NULL. */
void neap_drain_give_up_on_held(
  struct neap_channel *channel, uint64_t count, const struct neap_member_list *awaited);

/* Records what a leave has not handled. Call it before the inboxes are freed. */
void neap_drain_on_stack_closed(struct neap_channel *channel);

/* ---- handler_wait.c ---- */

/* Called when messages have arrived, and there is no handler for them. */
void neap_handler_wait_on_messages(struct neap_channel *channel);

/* Stops the wait, because the stack has closed. */
void neap_handler_wait_clear(struct neap_channel *channel);

/* ---- fetch.c ---- */

/* Applies one of the layer's events about a fetch. Returns false if the application must not get
 * it. */
bool neap_fetch_on_event(struct neap_channel *channel, const struct neap_event *event);

/* Call it for each view, before that is installed. */
void neap_fetch_on_view(struct neap_channel *channel, const struct neap_view *view);

/* Call it for each event that the application takes from the delivery queue. */
void neap_fetch_on_taken(struct neap_channel *channel, const struct neap_event *event);

/* Ends the fetch without an event, because the stack has closed. Its last steps remain due. */
void neap_fetch_clear(struct neap_channel *channel);

/* Frees the chunk of a CHUNK step, if one is not done. */
void neap_fetch_free_chunk(struct neap_channel *channel);

/* ---- state.c ---- */

/* Ends the transfer in which this member is the provider, if there is one. */
void neap_state_stop_for_leave(struct neap_channel *channel);

/* Follows the state transfer events, and ignores others. Returns false if the application must not
 * get the event, because it belongs to a fetch that has ended. */
bool neap_state_on_event(struct neap_channel *channel, const struct neap_event *event);

/* Ends all transfers without an event, because the stack has closed. */
void neap_state_clear(struct neap_channel *channel);

#endif
