/* The caller's side of a call: the table of pending calls and their results. See call.h. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/quantity.h"
#include "base/seqno.h"
#include "base/text.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/guarantee.h"
#include "schema/protocols.h"
#include "wire/java.h"
#include "wire/mutf8.h"
#include "wire/object.h"

#include <stdio.h>

/* Limit on the calls in progress, and the further ones allowed for inspection. Guesses. */
enum { MAX_PENDING = 1024, INSPECTION_RESERVE = 256 };

/* How often a call looks for progress. Messages sent up to this much later can prolong it. */
#define LOOK_INTERVAL NEAP_MS(250)

/* How long the unicasts to or from a member may be stuck at one message while its other data still
 * prolongs a call. A guess: far longer than a repair takes on a slow link with heavy loss. */
#define MAX_STALL NEAP_S(20)

/* ---- Results ---- */

static void store_result(
  struct neap_call *call, struct neap_call_result *result, int code, struct neap_slice data)
{
  result->code = code;
  if (!code) result->status = NEAP_CALL_RAN;
  call->unsettled--;
  if (!code && !call->answered++) call->first = (uint32_t)(result - call->results);
  if (!data.at) return;
  result->data = neap_malloc((size_t)data.len + 1);
  memcpy(result->data, data.at, data.len);
  result->data[data.len] = 0;
  result->len = data.len;
}

static void store_error(
  struct neap_call *call, struct neap_call_result *result, int code, const char *detail)
{
  store_result(call, result, code, detail ? neap_text_slice(detail) : (struct neap_slice){0});
}

/* Sets the code and the detail of a call that has too few answers. The detail quotes the first
 * error or refusal of a service. */
static void describe_failure(struct neap_call *call, int code)
{
  enum { MAX_QUOTE = 200 };
  bool has_quote = false;
  uint32_t not_run = 0;
  size_t size = (size_t)(call->count + 1) * 2 * NEAP_ADDR_TEXT + MAX_QUOTE;
  call->detail = neap_malloc(size);
  struct neap_text text = neap_text_of(call->detail, size);
  for (uint32_t i = 0; i < call->count; i++) {
    const struct neap_call_result *result = &call->results[i];
    if (result->status == NEAP_CALL_NOT_RUN) not_run++;
    if (!result->code || result->code == NEAP_NO_ANSWER) continue;
    neap_text_add(&text, "%s%s (%s", text.len ? ", " : "no answer from ", result->name,
      neap_code_text(result->code));
    if ((result->code == NEAP_RAISED || result->code == NEAP_REFUSED) && result->len &&
        !has_quote) {
      neap_text_add(&text, ": %.*s", MAX_QUOTE, (const char *)result->data);
      has_quote = true;
    }
    neap_text_add(&text, ")");
    if (code == NEAP_NO_ANSWER) code = result->code;
  }
  if (not_run && not_run < call->count)
    neap_text_add(&text, "; %u of %u may have run it", call->count - not_run, call->count);
  if (!call->count) neap_text_add(&text, "there is no member to call");
  call->code = code;
}

static void unlink_call(struct neap_call *call)
{
  neap_timer_stop(&call->limit.timer);
  neap_link_remove(&call->link);
  call->channel->calls.pending_count--;
}

/* Returns how long a call that has timed out has waited. Progress prolongs the default timeout. */
static uint64_t time_waited(const struct neap_call *call)
{
  const uint64_t precision = NEAP_MS(100);
  if (!call->limit.progress_at) return call->timeout;
  return (neap_stack_now(call->limit.stack) - call->started_at) / precision * precision;
}

/* Ends a call. The results that are still pending get `code`. */
static void finish(struct neap_call *call, int code)
{
  char detail[2 * NEAP_ADDR_TEXT + 64], limit[32];
  unlink_call(call);
  for (uint32_t i = 0; i < call->count; i++) {
    struct neap_call_result *result = &call->results[i];
    if (result->code != NEAP_CALL_PENDING) continue;
    if (code == NEAP_TIMEOUT)
      snprintf(detail, sizeof detail, "%s did not answer within %s", result->name,
        neap_quantity_text(time_waited(call), "ns", limit, sizeof limit));
    store_error(call, result, code, code == NEAP_TIMEOUT ? detail : NULL);
  }
  call->code = 0;
  if (call->answered < call->needed) describe_failure(call, code);
  neap_delivery_add_call(call->channel, call);
}

static void finish_if_decided(struct neap_call *call)
{
  bool is_hopeless = call->answered + call->unsettled < call->needed;
  if (!call->unsettled || call->answered >= call->needed ||
      (is_hopeless && call->mode != NEAP_CALL_ALL))
    finish(call, NEAP_NO_ANSWER);
}

void neap_call_fail_member(struct neap_call *call, uint32_t index, int code, const char *detail)
{
  if (call->results[index].code != NEAP_CALL_PENDING) return;
  store_error(call, &call->results[index], code, detail);
  finish_if_decided(call);
}

static struct neap_call_result *find_result(struct neap_call *call, const struct neap_peer *peer)
{
  for (uint32_t i = 0; i < call->count; i++)
    if (neap_addr_equal(&call->results[i].addr, &peer->addr)) return &call->results[i];
  return NULL;
}

void neap_call_free(struct neap_call *call)
{
  if (call->code == NEAP_CALL_PENDING) unlink_call(call);
  for (uint32_t i = 0; i < call->count; i++) free(call->results[i].data);
  free(call->results);
  free(call->detail);
  free(call);
}

/* ---- Starting a call ---- */

/* Returns the latest progress of the request towards one member, or 0. */
static uint64_t request_progress_at(
  const struct neap_call *call, struct neap_call_result *r, struct neap_peer *peer)
{
  struct neap_event query =
    NEAP_EVENT(get_send_status, .peer = call->is_multicast ? NULL : neap_peer_ref(peer));
  const struct neap_get_send_status_event *status = &query.get_send_status;
  if (!neap_stack_ask_down(peer->stack, &query)) r->transit.was_reached = true;
  if (!r->seqno && r->status == NEAP_CALL_UNKNOWN) r->seqno = status->highest_sent + status->queued;
  uint64_t at = neap_transit_update(&r->transit, peer, r->seqno, status, false);
  neap_event_release(&query);
  bool may_be_held = call->is_multicast &&
                     (!r->transit.was_reached || (peer->self && r->transit.position < r->seqno));
  return may_be_held ? neap_max(at, neap_flush_progress_at(peer->stack)) : at;
}

/* Returns for how long the unicasts to `peer` have been waiting for an ack, or 0. */
static uint64_t time_without_ack(struct neap_peer *peer)
{
  struct neap_event query = NEAP_EVENT(get_send_status, .peer = neap_peer_ref(peer));
  neap_stack_ask_down(peer->stack, &query);
  const struct neap_member_list *laggards = query.get_send_status.laggards;
  uint64_t time = laggards && laggards->count ? laggards->entries[0].stalled_for : 0;
  neap_event_release(&query);
  return time;
}

/* Returns when data last arrived that the member's reply may follow, or 0. Sends the PING. */
static uint64_t reply_progress_at(
  const struct neap_call *call, struct neap_call_result *r, struct neap_peer *peer)
{
  /* The ack of a multicast can be much later than its arrival, and over TCP any ack can wait behind
   * the start of the reply. Then only MAX_STALL tells that the request or the PING is stuck. */
  bool has_prompt_ack = !call->is_multicast && !peer->stack->transport.over_tcp;
  if (has_prompt_ack && neap_seqno_after(r->seqno, r->transit.position)) return 0;
  if (r->status == NEAP_CALL_NOT_RUN || time_without_ack(peer) > MAX_STALL) return 0;
  uint64_t ordered_at = neap_max(peer->ucast_progress.ordered_at, call->progress_at);
  uint64_t at = neap_min(peer->ucast_progress.received_at, ordered_at + MAX_STALL);
  if (at > call->progress_at && !r->was_pinged && neap_peer_is_neap(peer) && !peer->self) {
    struct neap_send ping = {.to = peer,
      .flags = NEAP_SKIP_BARRIER,
      .correlator = NEAP_CORRELATOR_NAMED,
      .call_type = NEAP_CALL_PING,
      .call_id = call->id};
    r->was_pinged = r->awaits_echo = neap_channel_send(call->channel, &ping) == 0;
  }
  return r->awaits_echo ? at : 0;
}

/* The timer runs for LOOK_INTERVAL at a time, so the rest of the timeout counts as progress. */
static uint64_t update_progress(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_call *call = NEAP_CONTAINER_OF(timer, struct neap_call, limit.timer);
  uint64_t now = neap_stack_now(call->limit.stack), reply_at = 0;
  for (struct neap_call_result *r = call->results; r < call->results + call->count; r++) {
    struct neap_peer *peer = neap_peer_find(call->limit.stack, &r->addr);
    if (!peer || r->code != NEAP_CALL_PENDING) continue;
    uint64_t at = request_progress_at(call, r, peer);
    call->progress_at = neap_max(call->progress_at, neap_min(at, now));
    if (now >= call->progress_at + call->timeout)
      reply_at = neap_max(reply_at, reply_progress_at(call, r, peer));
  }
  return neap_min(now, neap_max(call->progress_at, reply_at) + call->timeout - LOOK_INTERVAL);
}

static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  finish(NEAP_CONTAINER_OF(timer, struct neap_call, limit.timer), NEAP_TIMEOUT);
}

static struct neap_call_result *add_result(struct neap_call *call)
{
  call->unsettled++;
  call->results[call->count].code = NEAP_CALL_PENDING;
  return &call->results[call->count++];
}

static void add_member(struct neap_call *call, const struct neap_peer *peer, uint16_t correlator)
{
  struct neap_call_result *result = add_result(call);
  result->addr = peer->addr;
  neap_peer_text(peer, result->name);
  neap_addr_text(&peer->addr, result->address);
  result->is_superseded = neap_channel_find_member(call->channel, result->name) != peer;
  if (correlator == NEAP_CORRELATOR_BYTES || neap_peer_is_neap(peer)) return;
  /* Its application would receive the request as a message, so it must not be a multicast. */
  char detail[NEAP_ADDR_TEXT + 64];
  snprintf(detail, sizeof detail, "%s is a JGroups member and %s", result->name,
    correlator == NEAP_CORRELATOR_NAMED ? "has no named services" : "cannot be inspected");
  store_error(call, result, NEAP_REFUSED, detail);
  call->is_multicast = false;
}

static void add_named_member(struct neap_call *call, const char *name, uint16_t correlator)
{
  const struct neap_peer *peer = neap_channel_find_member(call->channel, name);
  if (peer) {
    if (!find_result(call, peer)) add_member(call, peer, correlator);
    return;
  }
  char detail[3 * NEAP_ADDR_TEXT], view[NEAP_ADDR_TEXT + 24];
  struct neap_call_result *result = add_result(call);
  snprintf(result->name, sizeof result->name, "%s", name);
  snprintf(detail, sizeof detail, "'%s' is not in view %s", result->name,
    neap_view_text(call->channel->stack->view, view, sizeof view));
  neap_text_make_printable(detail, sizeof detail, "");
  store_error(call, result, NEAP_NOT_A_MEMBER, detail);
}

int neap_channel_call(
  struct neap_channel *channel, const struct neap_call_args *args, struct neap_call **started)
{
  bool is_default = args->timeout == NEAP_TIMEOUT_DEFAULT;
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  if (args->len > channel->stack->max_body) return NEAP_TOO_BIG;
  if (args->to_count > NEAP_MEMBERS_MAX || channel->has_consensus) return NEAP_REFUSED;
  uint32_t reserve = args->correlator == NEAP_CORRELATOR_INSPECTION ? INSPECTION_RESERVE : 0;
  if (channel->calls.pending_count >= MAX_PENDING + reserve) return NEAP_WOULD_BLOCK;
  const struct neap_view *view = channel->stack->view;
  struct neap_call *call = *started = neap_malloc(sizeof *call);
  *call = (struct neap_call){.channel = channel,
    .id = ++channel->calls.last_call_id,
    .timeout = is_default ? NEAP_S(NEAP_CALL_TIMEOUT_SECONDS) : args->timeout,
    .started_at = neap_stack_now(channel->stack),
    .wait_started_at = channel->world->now,
    .progress_at = neap_stack_now(channel->stack),
    .mode = args->mode,
    .is_from_handler = args->is_from_handler,
    .is_named = args->correlator != NEAP_CORRELATOR_BYTES,
    /* A multicast would wait for a flush or a state transfer. */
    .is_multicast = !args->to && args->correlator != NEAP_CORRELATOR_INSPECTION,
    .code = NEAP_CALL_PENDING,
    .results = neap_calloc(args->to ? args->to_count + 1 : view->count, sizeof *call->results)};
  neap_link_insert_before(&channel->calls.pending, &call->link);
  channel->calls.pending_count++;
  for (uint32_t i = 0; args->to && i < args->to_count; i++)
    add_named_member(call, args->to[i], args->correlator);
  for (uint32_t i = 0; !args->to && i < view->count; i++)
    if (!(args->no_loopback && view->members[i]->self))
      add_member(call, view->members[i], args->correlator);
  call->needed = call->count;
  if (args->mode == NEAP_CALL_FIRST) call->needed = 1;
  if (args->mode == NEAP_CALL_MAJORITY) call->needed = call->count / 2 + 1;
  neap_progress_timer_init(
    &call->limit, channel->stack, NULL, is_default ? update_progress : NULL, on_timeout);
  neap_progress_timer_start(&call->limit, is_default ? LOOK_INTERVAL : args->timeout);
  finish_if_decided(call);
  return 0;
}

/* ---- Replies ---- */

/* Describes the exception in a reply from a JGroups member. */
static void describe_exception(struct neap_text *text, struct neap_slice body)
{
  struct neap_java_throwable chain[NEAP_JAVA_CAUSES_MAX] = {0};
  struct neap_reader r = neap_reader_of(body.at, body.len);
  /* After a fault, the chain has what preceded it. */
  if (neap_read_u8(&r) == NEAP_VALUE_JAVA) neap_java_read(&r, chain);
  for (unsigned i = 0; i < NEAP_JAVA_CAUSES_MAX && chain[i].class.len; i++) {
    if (i) neap_text_add(text, "; caused by ");
    neap_mutf8_add_printable(text, chain[i].class);
    if (chain[i].message.len) neap_text_add(text, ": ");
    neap_mutf8_add_printable(text, chain[i].message);
  }
  if (!text->len) neap_text_add(text, "an exception that cannot be decoded");
}

static void store_exception(
  struct neap_call *call, struct neap_call_result *result, const struct neap_msg *m)
{
  char detail[NEAP_CALL_ERROR_SIZE];
  struct neap_text text = neap_text_of(detail, sizeof detail);
  if (neap_peer_is_jgroups(m->from) || !m->len) {
    describe_exception(&text, (struct neap_slice){m->body, m->len});
    store_error(call, result, NEAP_RAISED, detail);
    return;
  }
  int code = -m->body[0];
  /* A state transfer delivers a rejected multicast again if its provider lags behind. */
  bool may_repeat =
    call->is_multicast && !call->channel->is_total && neap_stack_provides(m->stack, "state");
  if (code == NEAP_REFUSED || code == NEAP_WOULD_BLOCK)
    result->status = may_repeat ? NEAP_CALL_UNKNOWN : NEAP_CALL_NOT_RUN;
  else if (code == NEAP_SKIPPED) /* With ordered delivery, the member may skip only the result. */
    result->status = call->channel->stack_is_ordered ? NEAP_CALL_UNKNOWN : NEAP_CALL_NOT_RUN;
  else if (code == NEAP_RAISED || code == NEAP_TOO_BIG || code == NEAP_MEMORY)
    result->status = NEAP_CALL_RAN;
  else if (code != NEAP_RESET) /* The status remains unknown. */
    code = NEAP_RAISED;
  uint32_t len = m->len < sizeof detail ? m->len : sizeof detail;
  store_result(call, result, code, (struct neap_slice){m->body + 1, len - 1});
}

/* Returns the pending call that follows `link`, or NULL. */
static struct neap_call *call_after(struct neap_channel *channel, struct neap_link *link)
{
  if (link->next == &channel->calls.pending) return NULL;
  return NEAP_CONTAINER_OF(link->next, struct neap_call, link);
}

static struct neap_call *first_call(struct neap_channel *channel)
{
  return call_after(channel, &channel->calls.pending);
}

/* Searches from the newest call, whose request is the most likely to be sent. */
static struct neap_call *find_call(struct neap_calls *calls, uint64_t id)
{
  for (struct neap_link *at = calls->pending.prev; at != &calls->pending; at = at->prev) {
    struct neap_call *call = NEAP_CONTAINER_OF(at, struct neap_call, link);
    if (call->id == id) return call;
  }
  return NULL;
}

bool neap_calls_has_ended(struct neap_channel *channel, uint64_t id)
{
  return id && id <= channel->calls.last_call_id && !find_call(&channel->calls, id);
}

bool neap_calls_is_from_handler(struct neap_channel *channel, uint64_t id)
{
  const struct neap_call *call = find_call(&channel->calls, id);
  return call && call->is_from_handler;
}

void neap_calls_on_sent(struct neap_channel *channel, const struct neap_send *send)
{
  struct neap_call *call = find_call(&channel->calls, send->call_id);
  for (uint32_t i = 0; call && i < call->count; i++)
    if (!send->to || neap_addr_equal(&call->results[i].addr, &send->to->addr))
      call->results[i].status = NEAP_CALL_UNKNOWN;
}

static void fail_peer(struct neap_call *call, const struct neap_peer *peer, const char *detail)
{
  const struct neap_call_result *result = find_result(call, peer);
  if (result) neap_call_fail_member(call, (uint32_t)(result - call->results), NEAP_RESET, detail);
}

void neap_calls_on_reply(struct neap_channel *channel, const struct neap_msg *m)
{
  struct neap_correlator_many_hdr hdr = neap_calls_header(m);
  if (hdr.type == NEAP_CALL_PING) {
    neap_serve_on_ping(channel, m->from, hdr.id);
    return;
  }
  bool is_answer = hdr.type == NEAP_CALL_REPLY || hdr.type == NEAP_CALL_RESULTS;
  if (!is_answer && hdr.type != NEAP_CALL_EXCEPTION && hdr.type != NEAP_CALL_ECHO) {
    neap_calls_drop(channel, m->from, "a call message of an unknown type");
    return;
  }
  for (struct neap_call *call = first_call(channel), *next; call; call = next) {
    next = call_after(channel, &call->link);
    if (call->id > hdr.id) return;
    if (hdr.correlator == NEAP_CORRELATOR_RESET) {
      fail_peer(call, m->from, "the reply may have been lost");
    } else if (call->id == hdr.id) {
      struct neap_call_result *result = find_result(call, m->from);
      if (!result || result->code != NEAP_CALL_PENDING) return;
      result->has_several = hdr.type == NEAP_CALL_RESULTS;
      if (hdr.type == NEAP_CALL_ECHO)
        result->awaits_echo = false;
      else if (is_answer)
        store_result(call, result, 0, neap_msg_payload(m));
      else
        store_exception(call, result, m);
      finish_if_decided(call);
    }
  }
}

/* ---- Failures ---- */

/* Returns the code for a member that will not answer because of `view`, or 0. */
static int absence(const struct neap_view *view, const struct neap_call_result *result)
{
  const struct neap_peer *peer = neap_peer_find(view->stack, &result->addr);
  if (!peer || !neap_in_view(view, peer)) return NEAP_LEFT;
  return neap_is_reunited(view, peer) ? NEAP_SPLIT : 0; /* It may have skipped the request. */
}

void neap_calls_on_view(struct neap_channel *channel)
{
  for (struct neap_call *call = first_call(channel), *next; call; call = next) {
    next = call_after(channel, &call->link);
    for (struct neap_call_result *r = call->results; r < call->results + call->count; r++) {
      int code = r->code == NEAP_CALL_PENDING ? absence(channel->stack->view, r) : 0;
      if (code) store_error(call, r, code, NULL);
    }
    finish_if_decided(call);
  }
}

void neap_calls_on_reset(struct neap_channel *channel, const struct neap_peer *peer)
{
  for (struct neap_call *call = first_call(channel), *next; call; call = next) {
    next = call_after(channel, &call->link);
    struct neap_call_result *result = find_result(call, peer);
    if (result && result->awaits_echo) result->was_pinged = false; /* The PING may be lost. */
    if (!call->is_multicast) fail_peer(call, peer, "the request may have been lost");
  }
}

void neap_calls_clear(struct neap_channel *channel)
{
  while (first_call(channel))
    finish(first_call(channel), channel->rejoining ? NEAP_RESET : NEAP_CLOSED);
}
