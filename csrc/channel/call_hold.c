/* The requests that a member receives while it fetches its state. serve.c runs and answers them.
 *
 * During the fetch, requests wait outside the inboxes, so that they hold up neither other messages
 * nor the transfer. Once the state is installed, the unicast requests follow the multicasts that
 * the transfer has held back. A multicast request is dropped, because the state includes it or the
 * transfer delivers it again. If it preceded the provider's join or merge, neither may hold. It
 * then runs before the state is loaded, and its caller gets an error.
 *
 * If the fetch fails, the unicast requests are refused. The multicast ones must still run, like
 * other multicasts, or a member that keeps its old state would lack their updates. Their callers
 * get an error instead of the results. At a joiner, this lasts until it has a state.
 *
 * The fetch waits for the running handlers, so their calls to this member cannot wait for it. They
 * are the only ones that the old state answers, if the member has one.
 *
 * With ordered delivery, a multicast request never waits here: later multicasts and views would
 * overtake it, and the fetch may yet fail. Those that follow the state wait in the layer. One that
 * precedes the state runs in its place, and its caller gets an error as well. */

#include "channel/call_hold.h"

#include "base/seqno.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/layer.h"

/* Limits on the requests that wait for a state. The first is what one caller can have pending. Each
 * request is admitted while the second, a guess, has not been reached. */
enum { MAX_HELD = 1024, MAX_HELD_BYTES = 16 << 20 };

#define FETCH_FAILED_REASON "the member has failed to fetch the state"
#define BLOCKS_FETCH_REASON "the call would wait for the state, whose transfer waits for the caller"
#define BEFORE_STATE_REASON "the request precedes the state that the member is fetching"

/* True if the request `m` would run before the state that this member is fetching is complete. */
static bool precedes_state(const struct neap_channel *channel, const struct neap_msg *m)
{
  const struct neap_calls *calls = &channel->calls;
  if (calls->hold != NEAP_HOLD_ALL && !(calls->hold == NEAP_HOLD_INSTALLED && m->to)) return false;
  if (m->stack != channel->stack) return false;
  return neap_calls_header(m).correlator != NEAP_CORRELATOR_INSPECTION;
}

/* True if a handler for which the fetch waits is the caller of `m`. */
static bool blocks_fetch(struct neap_channel *channel, const struct neap_msg *m)
{
  return m->from->self && channel->calls.hold == NEAP_HOLD_ALL &&
         channel->fetch.phase < NEAP_FETCH_LOADING &&
         neap_calls_is_from_handler(channel, neap_calls_header(m).id);
}

/* True if the request `m` would run at a joiner that has failed to fetch the state. */
static bool finds_no_state(const struct neap_channel *channel, const struct neap_msg *m)
{
  if (!neap_fetch_lacks_state(&channel->fetch) || channel->calls.hold == NEAP_HOLD_ALL)
    return false;
  return m->stack == channel->stack &&
         neap_calls_header(m).correlator != NEAP_CORRELATOR_INSPECTION;
}

/* True if `held` has a request of the same caller as `m`, and both are multicasts or unicasts. */
static bool has_same_stream(const struct neap_batch *held, const struct neap_msg *m)
{
  for (const struct neap_msg *other = held->first; other; other = other->next)
    if (other->from == m->from && !other->to == !m->to) return true;
  return false;
}

static bool is_missed(struct neap_channel *channel, const struct neap_msg *m)
{
  if (m->to || !neap_msg_is_reliable(m)) return false;
  return m->seqno <= neap_delivery_inbox(channel, m->from)->highest_missed;
}

static bool must_wait(struct neap_channel *channel, const struct neap_msg *m)
{
  if (!m->to && channel->stack_is_ordered) return false;
  if (!precedes_state(channel, m) || is_missed(channel, m)) return false;
  if (m->to && !channel->fetch.has_state) return true; /* hold() refuses a handler's call. */
  /* Even a handler's call must not overtake this member's earlier ones. */
  return !blocks_fetch(channel, m) || has_same_stream(&channel->calls.held_from_inbox, m) ||
         has_same_stream(&channel->calls.held_on_arrival, m);
}

/* Keeps a copy of the request `m`, or refuses it. The caller frees the original, which would
 * otherwise occupy the window that the chunks of state need. */
static void hold(struct neap_channel *channel, const struct neap_msg *m, bool is_from_inbox)
{
  struct neap_calls *calls = &channel->calls;
  if (calls->held_from_inbox.count + calls->held_on_arrival.count >= MAX_HELD ||
      (uint64_t)calls->held_from_inbox.bytes + calls->held_on_arrival.bytes >= MAX_HELD_BYTES) {
    neap_serve_refuse(channel, m, NEAP_WOULD_BLOCK, "too many requests are waiting for the state");
    return;
  }
  if (m->to && blocks_fetch(channel, m)) {
    neap_serve_refuse(channel, m, NEAP_REFUSED, BLOCKS_FETCH_REASON);
    return;
  }
  struct neap_batch copy = {0};
  neap_batch_push(&copy, neap_msg_clone(m));
  neap_msg_compact(copy.first);
  if (is_from_inbox) neap_batch_append(&copy, &calls->held_from_inbox);
  neap_batch_append(is_from_inbox ? &calls->held_from_inbox : &calls->held_on_arrival, &copy);
}

int neap_channel_accept(struct neap_channel *channel, const struct neap_msg *m)
{
  if (must_wait(channel, m)) {
    hold(channel, m, true);
    return 0;
  }
  if (m->to && finds_no_state(channel, m)) {
    neap_serve_refuse(channel, m, NEAP_REFUSED, FETCH_FAILED_REASON);
    return 0;
  }
  struct neap_accept_options options = {0};
  if (finds_no_state(channel, m)) {
    options.error = NEAP_RESET;
    options.reason = FETCH_FAILED_REASON;
  } else if (precedes_state(channel, m) && blocks_fetch(channel, m)) {
    options.is_awaited = true;
    if (!channel->fetch.has_state) options.error = NEAP_RESET;
    options.reason = BLOCKS_FETCH_REASON;
  } else if (precedes_state(channel, m)) {
    options.error = channel->stack_is_ordered ? NEAP_SKIPPED : NEAP_RESET;
    options.reason = BEFORE_STATE_REASON;
  }
  return neap_serve_accept(channel, m, options);
}

bool neap_call_hold_on_arrival(struct neap_channel *channel, struct neap_msg *m)
{
  if (channel->calls.hold == NEAP_HOLD_FAILED)
    neap_serve_withhold_result(channel, m, FETCH_FAILED_REASON);
  /* A multicast keeps its place in the order of delivery, and waits only once it is taken. */
  if (!m->to || !must_wait(channel, m)) return false;
  hold(channel, m, false);
  return true;
}

void neap_call_hold_on_begin(struct neap_channel *channel, const struct neap_digest *missed)
{
  struct neap_batch *held = &channel->calls.held_from_inbox;
  for (uint32_t i = 0; missed && i < missed->count; i++)
    neap_delivery_inbox(channel, missed->entries[i].peer)->highest_missed =
      missed->entries[i].delivered;
  for (uint32_t left = held->count; left; left--) {
    struct neap_msg *m = neap_batch_pop(held);
    if (is_missed(channel, m))
      neap_delivery_put_back(channel, m);
    else
      neap_batch_push(held, m);
  }
}

void neap_call_hold_on_installed(struct neap_channel *channel, const struct neap_digest *digest)
{
  struct neap_batch *held = &channel->calls.held_from_inbox;
  if (channel->calls.hold != NEAP_HOLD_ALL) return; /* It was a snapshot. */
  channel->calls.hold = NEAP_HOLD_INSTALLED;
  for (uint32_t left = held->count; left; left--) {
    struct neap_msg *m = neap_batch_pop(held);
    if (m->to || !neap_msg_is_reliable(m)) {
      neap_batch_push(held, m);
      continue;
    }
    const struct neap_digest_entry *included = neap_digest_find(digest, m->from);
    if (!included || !neap_seqno_after(m->seqno, included->delivered))
      neap_serve_on_skipped(channel, m);
    neap_msg_free(m);
  }
}

static void refuse_blocking(struct neap_channel *channel, struct neap_batch *held)
{
  for (uint32_t left = held->count; left; left--) {
    struct neap_msg *m = neap_batch_pop(held);
    if (m->to && blocks_fetch(channel, m)) {
      neap_serve_refuse(channel, m, NEAP_REFUSED, BLOCKS_FETCH_REASON);
      neap_msg_free(m);
    } else {
      neap_batch_push(held, m);
    }
  }
}

void neap_call_hold_on_aborted(struct neap_channel *channel)
{
  refuse_blocking(channel, &channel->calls.held_from_inbox);
  refuse_blocking(channel, &channel->calls.held_on_arrival);
}

static void release_list(struct neap_channel *channel, struct neap_batch *held,
  void (*deliver)(struct neap_channel *, struct neap_msg *))
{
  for (struct neap_msg *m; (m = neap_batch_pop(held));) {
    if (channel->calls.hold == NEAP_HOLD_FAILED && m->to) {
      neap_serve_refuse(channel, m, NEAP_REFUSED, FETCH_FAILED_REASON);
      neap_msg_free(m);
    } else {
      deliver(channel, m);
    }
  }
}

static void release_held(struct neap_channel *channel, enum neap_call_hold next)
{
  channel->calls.hold = (uint8_t)next;
  release_list(channel, &channel->calls.held_from_inbox, neap_delivery_put_back);
  release_list(channel, &channel->calls.held_on_arrival, neap_delivery_add_request);
}

void neap_call_hold_on_fetch_failed(struct neap_channel *channel)
{
  if (channel->calls.hold != NEAP_HOLD_ALL) return;
  release_held(channel, NEAP_HOLD_FAILED);
  for (uint32_t slot = 0; slot < channel->inboxes_capacity; slot++) {
    const struct neap_inbox *inbox = channel->inboxes[slot];
    for (struct neap_msg *m = inbox ? inbox->first : NULL; m; m = m->next)
      neap_serve_withhold_result(channel, m, FETCH_FAILED_REASON);
  }
}

void neap_call_hold_release(struct neap_channel *channel)
{
  release_held(channel, NEAP_HOLD_NONE);
}

void neap_call_hold_clear(struct neap_channel *channel)
{
  struct neap_calls *calls = &channel->calls;
  neap_batch_free(&calls->held_from_inbox);
  neap_batch_free(&calls->held_on_arrival);
  calls->hold = NEAP_HOLD_NONE;
}
