/* Confirming that sent messages have arrived, for flush_sent and before a graceful leave.
 *
 * The rsvp layer confirms one stream at a time: the multicasts, or the unicasts to one member. A
 * confirmation makes one such request for each stream that it covers. The requests run in parallel,
 * as far as rsvp.max_pending allows, and their results are merged into one rsvp_done event. A
 * unicast stream needs a request if it has messages that have not been confirmed yet.
 *
 * Invariant: the timer of a confirmation with a timeout is running while one of its requests waits
 * to start. A request that has started is timed by the rsvp layer. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/layer.h"

/* Bounds channel->excluded, whose references keep slots of the peer table in use. */
enum { MAX_EXCLUDED = NEAP_NONMEMBERS_MAX / 8 };

struct stream_request {
  struct neap_peer *to; /* Owned; NULL for the multicasts. */
  uint64_t unicasts;    /* to->unicasts_sent when the request started. */
  uint32_t request_id;  /* 0 unless the request is in progress. */
};

struct confirmation {
  struct neap_link link; /* In channel->confirmations. */
  struct neap_channel *channel;
  uint32_t request_id; /* 0 before a leave, where the application does not see it. */
  struct neap_progress_timer limit;
  int code;                         /* The first failure of a stream, or 0. */
  struct neap_member_list *members; /* Owned; those that did not ack as requested. */
  struct neap_view *view;           /* Owned; the view in which the confirmation began. */
  uint64_t sent;                    /* channel->sent at that time, if all streams are covered. */
  uint32_t count, started, finished;
  struct stream_request streams[];
};

static struct confirmation *confirmation_of(struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct confirmation, link);
}

static void confirmation_free(struct confirmation *c)
{
  neap_link_remove(&c->link);
  neap_timer_stop(&c->limit.timer);
  for (uint32_t i = 0; i < c->count; i++) neap_peer_unref(c->streams[i].to);
  neap_member_list_unref(c->members);
  neap_view_unref(c->view);
  free(c);
}

/* ---- Merging the results ---- */

static void add_member(struct confirmation *c, struct neap_member_info entry)
{
  struct neap_member_list *list = c->members;
  if (neap_member_list_contains(list, entry.peer)) return;
  if (list->count == list->capacity) {
    c->members = neap_member_list_new(2 * list->capacity);
    for (uint32_t i = 0; i < list->count; i++) neap_member_list_add(c->members, list->entries[i]);
    neap_member_list_unref(list);
  }
  neap_member_list_add(c->members, entry);
}

void neap_flush_sent_note_losses(struct neap_channel *channel, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_CONNECTION_RESET) {
    struct neap_peer *peer = event->connection_reset.peer;
    if (peer->unicasts_sent != peer->unicasts_confirmed) peer->sent_loss = NEAP_RESET;
  } else if (event->kind == NEAP_EVENT_UNCONFIRMED) {
    if (!channel->excluded) channel->excluded = neap_member_list_new(MAX_EXCLUDED);
    struct neap_member_info entry = {.peer = event->unconfirmed.peer, .left = true};
    if (channel->excluded->count < MAX_EXCLUDED &&
        !neap_member_list_contains(channel->excluded, entry.peer))
      neap_member_list_add(channel->excluded, entry);
  } else if (event->kind == NEAP_EVENT_VIEW && channel->sent != channel->confirmed) {
    const struct neap_view *view = event->view.view;
    for (uint32_t i = 0; i < view->reunited_count; i++) {
      view->reunited[i]->sent_loss = NEAP_SPLIT;
      view->reunited[i]->missed_mcasts = true;
    }
  }
}

/* Adds the loss at `peer` to the result of `c`, if it concerns that. */
static bool add_loss(struct confirmation *c, struct neap_peer *peer)
{
  const struct neap_peer *to = c->streams[0].to;
  int loss = !peer->sent_loss && !to && peer->missed_mcasts ? NEAP_SPLIT : peer->sent_loss;
  bool is_split = loss == NEAP_SPLIT;
  if (!loss || (to && to != peer)) return false;
  if (c->code && c->code != loss) return false; /* A retry must still report it. */
  if (!is_split) c->code = NEAP_RESET;
  add_member(c, (struct neap_member_info){.peer = peer, .split = is_split});
  return true;
}

/* Adds the losses from before the confirmation, about which the acks say nothing. Each is reported
 * by the confirmations in progress, and then forgotten. */
static void report_losses(struct confirmation *c)
{
  for (uint32_t i = 0; i < c->view->count; i++) {
    struct neap_peer *peer = c->view->members[i];
    if (!add_loss(c, peer)) continue;
    neap_list_each (struct confirmation, other, &c->channel->confirmations) add_loss(other, peer);
    peer->sent_loss = 0;
    if (!c->streams[0].to) peer->missed_mcasts = false;
  }
  if (!c->code) c->channel->confirmed = neap_max(c->channel->confirmed, c->sent);
  struct neap_member_list *excluded = c->channel->excluded;
  if (!excluded || c->streams[0].to) return;
  for (uint32_t i = 0; i < excluded->count; i++)
    if (!neap_in_view(c->view, excluded->entries[i].peer)) add_member(c, excluded->entries[i]);
  neap_member_list_unref(excluded);
  c->channel->excluded = NULL;
}

/* Records the result of one stream. After the last, reports the merged result and frees `c`. */
static void finish_stream(struct confirmation *c, int code)
{
  struct neap_channel *channel = c->channel;
  if (!c->code || (code == NEAP_TIMEOUT && !c->request_id)) c->code = code;
  if (++c->finished < c->count) return;
  if (c->request_id) {
    report_losses(c);
    struct neap_event done =
      NEAP_EVENT(rsvp_done, .request_id = c->request_id, .code = c->code, .members = c->members);
    neap_delivery_add_event(channel, &done);
  } else {
    neap_leave_on_confirmed(channel, c->code, c->members, c->view);
  }
  confirmation_free(c);
}

/* Like neap_progress_due(), for the unicasts to `to`, or the multicasts if it is NULL. */
static uint64_t stream_progress_due(struct neap_stack *stack, const struct neap_peer *to)
{
  if (to) return neap_progress_due(to, false);
  uint64_t latest = neap_flush_progress_at(stack);
  for (uint32_t i = 0; stack->view && i < stack->view->count; i++)
    if (!stack->view->members[i]->self)
      latest = neap_max(latest, neap_progress_due(stack->view->members[i], true));
  return latest;
}

/* Returns the latest progress of the running requests, for whose slots the others wait. */
static uint64_t progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  struct confirmation *c = NEAP_CONTAINER_OF(timer, struct confirmation, limit.timer);
  uint64_t latest = 0;
  for (uint32_t i = 0; i < c->started; i++)
    if (c->streams[i].request_id)
      latest = neap_max(latest, stream_progress_due(c->channel->stack, c->streams[i].to));
  return latest;
}

/* Fails the streams whose requests have not started in time. */
static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct confirmation *c = NEAP_CONTAINER_OF(timer, struct confirmation, limit.timer);
  for (uint32_t left = c->count - c->started; left; left--) {
    struct neap_peer *to = c->streams[c->started++].to;
    if (to) add_member(c, (struct neap_member_info){.peer = to});
    finish_stream(c, NEAP_TIMEOUT);
  }
}

bool neap_flush_sent_on_done(struct neap_channel *channel, const struct neap_rsvp_done_event *done)
{
  neap_list_each (struct confirmation, c, &channel->confirmations) {
    for (struct stream_request *stream = c->streams; stream < c->streams + c->started; stream++) {
      if (stream->request_id != done->request_id) continue;
      stream->request_id = 0;
      if (stream->to && !done->code && stream->unicasts > stream->to->unicasts_confirmed)
        stream->to->unicasts_confirmed = stream->unicasts;
      for (uint32_t i = 0; done->members && i < done->members->count; i++)
        add_member(c, done->members->entries[i]);
      finish_stream(c, done->code);
      return true;
    }
  }
  return false;
}

/* ---- Starting a confirmation ---- */

static void start_stream(struct confirmation *c, struct stream_request *stream)
{
  struct neap_channel *channel = c->channel;
  uint64_t now = channel->world->now, timeout = c->limit.timeout;
  bool has_deadline = timeout && !c->limit.progress_at;
  if (has_deadline)
    timeout = c->limit.timer.at > now ? c->limit.timer.at - now : 1;
  else
    neap_progress_timer_start(&c->limit, timeout);
  /* The first stream has the id of the confirmation, so that list_pending and traces show that
   * id. */
  bool has_public_id = stream == c->streams && c->request_id;
  stream->request_id = has_public_id ? c->request_id : neap_channel_new_request_id(channel);
  stream->unicasts = stream->to ? stream->to->unicasts_sent : 0;
  neap_gate_admit_rsvp(channel->stack);
  /* Unlike flush_sent, this event does not wait for the messages that a layer above rsvp holds. */
  if (has_deadline && !channel->has_consensus)
    neap_stack_event_down(channel->stack,
      &NEAP_EVENT(rsvp_request, .request_id = stream->request_id, .ack_on = NEAP_ACK_ON_COMPLETION,
        .timeout = timeout, .view = neap_view_ref(channel->delivered_view)));
  neap_stack_event_down(channel->stack,
    &NEAP_EVENT(flush_sent, .request_id = stream->request_id, .peer = neap_peer_ref(stream->to),
      .timeout = timeout, .view = neap_view_ref(channel->delivered_view),
      .is_announced = has_deadline));
}

/* Starts the requests of as many streams as rsvp.max_pending allows. */
static void start_streams(struct confirmation *c)
{
  struct neap_channel *channel = c->channel;
  while (c->started < c->count && neap_gate_rsvp_available(channel->stack))
    start_stream(c, &c->streams[c->started++]);
  if (c->started == c->count) neap_timer_stop(&c->limit.timer);
}

void neap_flush_sent_on_writable(struct neap_channel *channel)
{
  for (struct neap_link *at = channel->confirmations.next; at != &channel->confirmations;
    at = at->next)
    start_streams(confirmation_of(at));
}

/* Creates a confirmation whose first stream is for `to`, with space for one more stream per
 * member. With `follows_progress`, `timeout` limits the time without progress. */
static struct confirmation *confirmation_new(struct neap_channel *channel, uint32_t request_id,
  struct neap_peer *to, uint64_t timeout, bool follows_progress)
{
  uint32_t capacity = 1 + channel->stack->view->count;
  struct confirmation *c = neap_calloc(1, sizeof *c + capacity * sizeof *c->streams);
  if (timeout == NEAP_TIMEOUT_DEFAULT)
    timeout =
      neap_requests_param(channel, channel->has_consensus ? "consensus" : "rsvp", "timeout", 0);
  c->channel = channel;
  c->request_id = request_id;
  c->view = neap_view_ref(channel->stack->view);
  neap_progress_timer_init(
    &c->limit, channel->stack, NULL, follows_progress ? progress_at : NULL, on_timeout);
  neap_progress_timer_start(&c->limit, timeout);
  c->members = neap_member_list_new(capacity);
  c->streams[c->count++].to = neap_peer_ref(to);
  neap_link_insert_before(&channel->confirmations, &c->link);
  return c;
}

static void confirm_all(
  struct neap_channel *channel, uint32_t request_id, uint64_t timeout, bool follows_progress)
{
  const struct neap_view *view = channel->stack->view;
  struct confirmation *c = confirmation_new(channel, request_id, NULL, timeout, follows_progress);
  c->sent = channel->sent;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if (!peer->self && peer->unicasts_sent != peer->unicasts_confirmed)
      c->streams[c->count++].to = neap_peer_ref(peer);
  }
  start_streams(c);
}

void neap_flush_sent_before_leave(
  struct neap_channel *channel, uint64_t timeout, bool follows_progress)
{
  confirm_all(channel, 0, timeout, follows_progress);
}

/* Returns a request id if a confirmation can start now, and otherwise a negative code. Requiring
 * space for the first stream bounds the number of confirmations. */
static int64_t admit_confirmation(struct neap_channel *channel, struct neap_peer *to)
{
  int code = neap_requests_validate_rsvp(channel, to);
  if (code < 0) return code;
  if (!neap_gate_rsvp_available(channel->stack)) return NEAP_WOULD_BLOCK;
  return neap_channel_new_request_id(channel);
}

int64_t neap_channel_flush_sent(
  struct neap_channel *channel, struct neap_peer *to, uint64_t timeout)
{
  int64_t id = admit_confirmation(channel, to);
  bool follows_progress = timeout == NEAP_TIMEOUT_DEFAULT;
  if (id > 0) start_streams(confirmation_new(channel, (uint32_t)id, to, timeout, follows_progress));
  return id;
}

int64_t neap_channel_flush_sent_all(struct neap_channel *channel, uint64_t timeout)
{
  int64_t id = admit_confirmation(channel, NULL);
  if (id > 0) confirm_all(channel, (uint32_t)id, timeout, timeout == NEAP_TIMEOUT_DEFAULT);
  return id;
}

uint64_t neap_channel_stall_time(struct neap_channel *channel, const struct neap_peer *to)
{
  struct neap_stack *stack = to ? to->stack : channel->stack;
  if (!stack) return channel->world->now;
  uint64_t due = stream_progress_due(stack, to);
  return neap_stack_now(stack) - neap_min(due, neap_stack_now(stack));
}

void neap_flush_sent_clear(struct neap_channel *channel)
{
  while (!neap_list_empty(&channel->confirmations))
    confirmation_free(confirmation_of(channel->confirmations.next));
  neap_member_list_unref(channel->excluded);
  channel->excluded = NULL;
}
