/* The channel's side of virtual synchrony: blocking multicasts during a flush, and the flushes that
 * the application requests. For waiting until sent messages have arrived, see flush_sent.c.
 *
 * The flush layer answers only the newest request that a view has covered. This file turns that
 * into one flush_done event per request, and applies the time limits. The default restarts while
 * the data for which the flush waits is moving.
 *
 * Invariant: the warning timer runs only while has_blocked_sender is set. */

#include "base/alloc.h"
#include "base/text.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "core/layer.h"

/* A multicast that is blocked for this long causes a warning. A flush normally takes a few round
 * trips, and with the default flush.timeout the warning precedes the suspicion of a member. */
#define BLOCKED_WARNING_TIME NEAP_S(5)

/* One flush serves any number of requests, so an application has no need for more. */
enum { MAX_REQUESTS = 1024 };

struct request {
  struct neap_link link; /* In channel->flush_requests. */
  struct neap_channel *channel;
  uint32_t id;
  struct neap_progress_timer limit;
};

/* Returns the members for which the flush layer waits. The caller unrefs the list. */
static struct neap_member_list *awaited_members(struct neap_channel *channel)
{
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(channel->stack, &query);
  struct neap_member_list *members = query.get_awaited.members;
  neap_peer_unref(query.get_awaited.provider);
  if (!members) members = neap_member_list_new(1);
  const struct neap_view *view = channel->stack->view;
  /* A flush that has not begun waits for the coordinator to announce a view. */
  if (view && !channel->in_flush && !members->count)
    neap_member_list_add(members, (struct neap_member_info){.peer = view->members[0]});
  return members;
}

/* ---- Blocking ---- */

static void on_warning_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_channel *channel = NEAP_CONTAINER_OF(timer, struct neap_channel, blocked_timer);
  struct neap_event event = NEAP_EVENT(warning);
  struct neap_text text = neap_text_of(event.warning.text, sizeof event.warning.text);
  struct neap_member_list *members = awaited_members(channel);
  char name[NEAP_ADDR_TEXT];
  neap_text_add(
    &text, "multicasts have been blocked for %d s", (int)(BLOCKED_WARNING_TIME / NEAP_S(1)));
  if (channel->in_flush) {
    neap_text_add(&text, " by a flush");
    for (uint32_t i = 0; i < members->count; i++)
      neap_text_add(&text, "%s %s", i ? "," : " that waits for",
        neap_peer_text(members->entries[i].peer, name));
    if (members->count) event.warning.peer = members->entries[0].peer;
  } else {
    neap_text_add(&text, ": the next view waits for this member to process earlier messages");
  }
  neap_delivery_add_event(channel, &event);
  neap_member_list_unref(members);
}

int neap_flush_block_sender(struct neap_channel *channel)
{
  struct neap_world *world = channel->world;
  neap_samples_set_blocked(channel, true);
  if (channel->has_blocked_sender) return NEAP_WOULD_BLOCK;
  channel->has_blocked_sender = true;
  channel->blocked_timer = (struct neap_timer){.world = world, .fire = on_warning_timer};
  neap_timers_start(&world->timers, &channel->blocked_timer, world->now + BLOCKED_WARNING_TIME);
  return NEAP_WOULD_BLOCK;
}

void neap_flush_update_blocked(struct neap_channel *channel)
{
  channel->is_blocked = channel->in_flush || channel->blocking_views;
  if (channel->is_blocked || !channel->has_blocked_sender) return;
  channel->has_blocked_sender = false;
  neap_timer_stop(&channel->blocked_timer);
  neap_samples_on_writable(channel);
  neap_delivery_add_event(channel, &NEAP_EVENT(writable));
}

/* ---- Requests ---- */

/* Returns the oldest request, or NULL. */
static struct request *first_request(struct neap_channel *channel)
{
  if (neap_list_empty(&channel->flush_requests)) return NULL;
  return NEAP_CONTAINER_OF(channel->flush_requests.next, struct request, link);
}

static void request_free(struct request *request)
{
  request->channel->flush_request_count--;
  neap_link_remove(&request->link);
  neap_timer_stop(&request->limit.timer);
  free(request);
}

uint64_t neap_flush_progress_at(struct neap_stack *stack)
{
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_stack_ask_down(stack, &query);
  uint64_t at = query.get_awaited.progress_at;
  neap_event_release(&query);
  return at;
}

static uint64_t progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  return neap_flush_progress_at(NEAP_CONTAINER_OF(timer, struct request, limit.timer)->limit.stack);
}

static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  struct request *request = NEAP_CONTAINER_OF(timer, struct request, limit.timer);
  struct neap_member_list *missing = awaited_members(request->channel);
  neap_delivery_add_event(request->channel,
    &NEAP_EVENT(flush_done, .request_id = request->id, .code = NEAP_TIMEOUT, .missing = missing));
  neap_member_list_unref(missing);
  request_free(request);
}

int64_t neap_channel_flush(struct neap_channel *channel, uint64_t timeout, const char **reason)
{
  *reason = NULL;
  if (channel->stack && !neap_stack_provides(channel->stack, "sync"))
    *reason = "the stack has no flush layer; use the stack vsync, or call flush_sent";
  else if (channel->flush_request_count == MAX_REQUESTS)
    *reason = "too many flush requests are in progress";
  if (*reason) return NEAP_REFUSED;
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  struct request *request = neap_malloc(sizeof *request);
  *request = (struct request){.channel = channel, .id = neap_channel_new_request_id(channel)};
  neap_link_insert_before(&channel->flush_requests, &request->link);
  channel->flush_request_count++;
  bool is_default = timeout == NEAP_TIMEOUT_DEFAULT;
  if (is_default) timeout = NEAP_S(NEAP_FLUSH_TIMEOUT_SECONDS);
  neap_progress_timer_init(
    &request->limit, channel->stack, NULL, is_default ? progress_at : NULL, on_timeout);
  neap_progress_timer_start(&request->limit, timeout);
  neap_stack_event_down(channel->stack, &NEAP_EVENT(flush_request, .request_id = request->id));
  return request->id;
}

void neap_flush_on_done(struct neap_channel *channel, uint32_t request_id)
{
  struct request *request;
  while ((request = first_request(channel)) && (int32_t)(request_id - request->id) >= 0) {
    neap_delivery_add_event(channel, &NEAP_EVENT(flush_done, .request_id = request->id));
    request_free(request);
  }
}

void neap_flush_clear(struct neap_channel *channel)
{
  for (struct request *request; (request = first_request(channel));) request_free(request);
  neap_timer_stop(&channel->blocked_timer);
  channel->in_flush = channel->is_blocked = channel->has_blocked_sender = false;
  channel->blocking_views = 0;
}
