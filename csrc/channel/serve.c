/* The called member's side of a call: accepting requests and sending replies. See call.h.
 *
 * A reply waits in the `unsent` list while the gate is closed. It also waits if the caller is not a
 * member yet, because a member that joins or merges can be several views ahead of this one.
 *
 * Waiting replies and the application's unicasts to the caller take turns at the gate. A series of
 * unicasts would otherwise use all the space before the replies are retried.
 *
 * Requests come through call_hold.c, which keeps them back while this member fetches its state. */

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/text.h"
#include "channel/delivery.h"
#include "channel/private.h"
#include "core/layer.h"
#include "schema/protocols.h"
#include "wire/java.h"
#include "wire/mutf8.h"
#include "wire/object.h"

#include <limits.h>
#include <stdio.h>

/* Limits on the unanswered requests of each service, and on the unsent replies. They
 * are guesses. The last is that of frag.max_message. */
enum { MAX_UNANSWERED = 256, MAX_UNSENT = 4096, MAX_UNSENT_BYTES = 64 << 20 };

/* Space for the class descriptors around the message of a Java exception. */
enum { EXCEPTION_OVERHEAD = 256 };

/* A request, and later its reply. */
struct request {
  struct neap_link link; /* In neap_calls.unanswered or neap_calls.unsent. */
  int id;
  struct neap_addr caller;
  bool is_from_jgroups;
  bool is_from_member; /* The caller was in the view when the request was accepted. */
  bool is_awaited;     /* A state transfer waits for the reply. */
  bool is_orphan;      /* The stack that delivered the request has closed. */
  bool is_early;       /* A leave waits for the reply; see drain.c. */
  uint64_t seqno;      /* Of a reliable multicast, or else 0. */
  char service[NEAP_CALL_NAME_MAX + 1]; /* Empty for the service without a name. */
  /* The reply. Its body is owned while the request is in the `unsent` list; `to` is not kept. */
  struct neap_send reply;
};

static struct request *request_at(struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct request, link);
}

/* ---- Shared with the caller's side ---- */

struct neap_correlator_many_hdr neap_calls_header(const struct neap_msg *m)
{
  const struct neap_slot *slots = m->stack->registry.slots;
  if (m->present >> NEAP_SLOT_CALL_MANY & 1)
    return *(const struct neap_correlator_many_hdr *)neap_slot_at(&slots[NEAP_SLOT_CALL_MANY], m);
  const struct neap_correlator_hdr *hdr = neap_slot_at(&slots[NEAP_SLOT_CALL], m);
  return (struct neap_correlator_many_hdr){
    .type = hdr->type, .id = hdr->id, .correlator = hdr->correlator};
}

void neap_calls_put_header(struct neap_msg *m, const struct neap_send *send, bool excludes_self)
{
  unsigned number = excludes_self ? NEAP_SLOT_CALL_MANY : NEAP_SLOT_CALL;
  const struct neap_slot *slot = &m->stack->registry.slots[number];
  struct neap_correlator_many_hdr hdr = {
    .type = (int8_t)send->call_type, .id = send->call_id, .correlator = (int16_t)send->correlator};
  m->present |= (uint64_t)1 << number;
  *neap_slot_form(slot, m) = 0;
  if (!excludes_self) {
    *(struct neap_correlator_hdr *)neap_slot_at(slot, m) =
      (struct neap_correlator_hdr){.type = hdr.type, .id = hdr.id, .correlator = hdr.correlator};
    return;
  }
  uint8_t list[64];
  struct neap_writer w = {list, list + sizeof list, false};
  neap_write_u16(&w, 1);
  neap_write_addr(&w, &m->from->addr);
  hdr.excluded = neap_msg_store(m, list, (uint32_t)(w.at - list));
  *(struct neap_correlator_many_hdr *)neap_slot_at(slot, m) = hdr;
}

void neap_calls_drop(struct neap_channel *channel, struct neap_peer *peer, const char *what)
{
  channel->calls.dropped++;
  if (!neap_may_warn(&channel->calls.warning_limit, channel->world->now)) return;
  struct neap_event event = NEAP_EVENT(warning, .peer = peer);
  snprintf(event.warning.text, sizeof event.warning.text, "dropped %s", what);
  neap_delivery_add_event(channel, &event);
}

/* ---- Sending replies ---- */

static int try_send(struct neap_channel *channel, const struct request *request)
{
  struct neap_send send = request->reply;
  send.to = neap_peer_find(channel->stack, &request->caller);
  int code = send.to ? (int)neap_channel_send(channel, &send) : NEAP_NOT_A_MEMBER;
  if (code == NEAP_WOULD_BLOCK) send.to->has_blocked_reply = true;
  if (code < 0) return code;
  struct neap_inbox *inbox = neap_delivery_inbox(channel, send.to);
  inbox->needs_link_check |= request->is_early && !channel->has_rsvp;
  if (request->is_from_jgroups) return code;
  if (send.call_id > inbox->highest_replied) inbox->highest_replied = send.call_id;
  return 0;
}

static void free_unsent(struct neap_calls *calls, struct request *request)
{
  neap_link_remove(&request->link);
  calls->unsent_count--;
  calls->unsent_bytes -= request->reply.len;
  free((void *)(uintptr_t)request->reply.body);
  free(request);
}

/* Sends request->reply, or keeps a copy for later. Returns 0, NEAP_TOO_BIG, or NEAP_MEMORY if
 * there is no space for the copy. */
static int send_reply(struct neap_channel *channel, const struct request *request)
{
  struct neap_calls *calls = &channel->calls;
  const struct neap_send *reply = &request->reply;
  int code = try_send(channel, request);
  if (code != NEAP_WOULD_BLOCK && code != NEAP_NOT_A_MEMBER) return code == NEAP_TOO_BIG ? code : 0;
  bool is_answer = reply->call_type == NEAP_CALL_REPLY || reply->call_type == NEAP_CALL_RESULTS;
  if (is_answer && calls->unsent_bytes + reply->len > MAX_UNSENT_BYTES) return NEAP_MEMORY;
  if (calls->unsent_count == MAX_UNSENT) {
    free_unsent(calls, request_at(calls->unsent.next));
    neap_calls_drop(channel, NULL, "a reply, because too many are waiting to be sent");
  }
  struct request *copy = neap_malloc(sizeof *copy);
  void *body = neap_malloc((size_t)reply->len + 1);
  *copy = *request;
  copy->reply.body = reply->len ? memcpy(body, reply->body, reply->len) : body;
  neap_link_insert_before(&calls->unsent, &copy->link);
  calls->unsent_count++;
  calls->unsent_bytes += reply->len;
  return 0;
}

static void send_error(
  struct neap_channel *channel, struct request request, int code, struct neap_slice explanation)
{
  char message[2 * NEAP_CALL_ERROR_SIZE];
  uint8_t body[sizeof message + EXCEPTION_OVERHEAD];
  struct neap_writer w = {body, body + sizeof body, false};
  if (!request.reply.call_id) return;
  if (request.is_from_jgroups) {
    if (explanation.len)
      explanation.len = (uint32_t)strnlen((const char *)explanation.at, explanation.len);
    neap_mutf8_printable(explanation, message, sizeof message);
    request.reply.flags |= NEAP_SERIALIZED;
    neap_write_u8(&w, NEAP_VALUE_JAVA);
    neap_java_write_exception(&w, code == NEAP_REFUSED, message);
  } else {
    neap_write_u8(&w, (uint8_t)-code);
    neap_write_bytes(&w, explanation.at, neap_min(explanation.len, NEAP_CALL_ERROR_SIZE));
  }
  request.reply.call_type = NEAP_CALL_EXCEPTION;
  request.reply.body = body;
  request.reply.len = (uint32_t)(w.at - body);
  request.reply.null_body = false;
  send_reply(channel, &request);
}

void neap_serve_on_ping(struct neap_channel *channel, const struct neap_peer *caller, uint64_t id)
{
  neap_list_each (const struct request, request, &channel->calls.unsent)
    if (request->reply.call_id == id && neap_addr_equal(&request->caller, &caller->addr)) return;
  struct neap_send echo = {.flags = NEAP_SKIP_BARRIER,
    .correlator = NEAP_CORRELATOR_NAMED,
    .call_type = NEAP_CALL_ECHO,
    .call_id = id};
  send_reply(channel, &(struct request){.caller = caller->addr, .reply = echo});
}

/* Retries the unsent replies to `only`, or all if that is NULL. */
static void retry_unsent(struct neap_channel *channel, const struct neap_peer *only)
{
  neap_list_each (struct request, request, &channel->calls.unsent) {
    struct neap_peer *caller = neap_peer_find(channel->stack, &request->caller);
    if (only && caller != only) continue;
    int code = try_send(channel, request);
    if (code == NEAP_WOULD_BLOCK && only) return;
    if (code == NEAP_WOULD_BLOCK || code == NEAP_NOT_A_MEMBER) continue;
    caller->reply_was_overtaken = false;
    free_unsent(&channel->calls, request);
  }
}

static void on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  retry_unsent(NEAP_CONTAINER_OF(timer, struct neap_channel, calls.retry_timer), NULL);
}

bool neap_serve_take_turn(struct neap_channel *channel, struct neap_peer *peer)
{
  peer->has_blocked_reply = false;
  retry_unsent(channel, peer);
  peer->reply_was_overtaken &= peer->has_blocked_reply;
  return !peer->reply_was_overtaken;
}

/* ---- Requests ---- */

static bool is_excluded(const struct neap_correlator_many_hdr *hdr, const struct neap_peer *self)
{
  struct neap_addr addr;
  if (!hdr->excluded.at) return false;
  for (struct neap_addrs it = neap_addrs_of(hdr->excluded); neap_addrs_next(&it, &addr);)
    if (neap_addr_equal(&addr, &self->addr)) return true;
  return false;
}

static struct request *find_unanswered(struct neap_calls *calls, int id)
{
  neap_list_each (struct request, request, &calls->unanswered)
    if (request->id == id) return request;
  return NULL;
}

static void read_service_name(struct request *request, const struct neap_msg *m)
{
  struct neap_slice name, args;
  if (neap_services_read_name(m, &name, &args) && name.len)
    memcpy(request->service, name.at, name.len);
}

/* Fills in `request`. Returns false if `m` is malformed or not for this member. */
static bool read_request(
  struct neap_channel *channel, const struct neap_msg *m, struct request *request)
{
  if (m->stack != channel->stack) return false;
  struct neap_correlator_many_hdr hdr = neap_calls_header(m);
  if (is_excluded(&hdr, channel->stack->self)) return false;
  bool is_from_jgroups = neap_peer_is_jgroups(m->from);
  bool is_named =
    hdr.correlator == NEAP_CORRELATOR_NAMED || hdr.correlator == NEAP_CORRELATOR_INSPECTION;
  if (hdr.type != NEAP_CALL_REQUEST ||
      !(hdr.correlator == NEAP_CORRELATOR_BYTES || (is_named && !is_from_jgroups))) {
    neap_calls_drop(channel, m->from, "a call message that is not a known kind of request");
    return false;
  }
  *request = (struct request){.caller = m->from->addr,
    .seqno = !m->to && neap_msg_is_reliable(m) ? m->seqno : 0,
    .is_from_jgroups = is_from_jgroups,
    .is_from_member = neap_in_view(channel->stack->view, m->from),
    .reply = {.flags = m->flags & (NEAP_OOB | NEAP_DONT_BUNDLE | NEAP_NO_FC | NEAP_INSPECTION),
      .correlator = (uint16_t)hdr.correlator,
      .call_type = NEAP_CALL_REPLY,
      .call_id = hdr.id}};
  if (!is_from_jgroups) request->reply.flags |= NEAP_SKIP_BARRIER;
  if (is_named) read_service_name(request, m);
  return true;
}

void neap_serve_on_skipped(struct neap_channel *channel, const struct neap_msg *m)
{
  struct request request;
  if (!neap_msg_is_call(m) || !m->from || !read_request(channel, m, &request)) return;
  send_error(channel, request, NEAP_SKIPPED,
    neap_text_slice("a transferred state already includes the request"));
}

void neap_serve_refuse(
  struct neap_channel *channel, const struct neap_msg *m, int code, const char *reason)
{
  struct request request;
  if (!read_request(channel, m, &request)) return;
  char text[NEAP_EVENT_TEXT];
  snprintf(text, sizeof text, "a request, because %s", reason);
  if (!request.reply.call_id) neap_calls_drop(channel, m->from, text);
  send_error(channel, request, code, neap_text_slice(reason));
}

/* A multicast request is an update like any other multicast, and one that expects no reply could
 * not report a refusal. This member's own handlers may need its services to finish. */
bool neap_serve_refuse_if_leaving(struct neap_channel *channel, const struct neap_msg *m)
{
  if (!channel->leave_requested || !m->to) return false;
  if (m->from->self && channel->leave.phase == NEAP_LEAVE_DRAINING) return false;
  struct neap_correlator_many_hdr hdr = neap_calls_header(m);
  if (!hdr.id || hdr.correlator == NEAP_CORRELATOR_INSPECTION) return false;
  neap_serve_refuse(channel, m, NEAP_REFUSED, "the member is leaving");
  return true;
}

void neap_serve_withhold_result(
  struct neap_channel *channel, struct neap_msg *m, const char *reason)
{
  struct request request;
  if (m->to || !neap_msg_is_call(m) || !neap_calls_header(m).id) return;
  if (neap_calls_header(m).correlator == NEAP_CORRELATOR_INSPECTION) return;
  if (!read_request(channel, m, &request)) return;
  send_error(channel, request, NEAP_RESET, neap_text_slice(reason));
  m->present &= ~(uint64_t)NEAP_CALL_HEADERS;
  neap_calls_put_header(m, &(struct neap_send){.correlator = request.reply.correlator}, false);
  struct neap_inbox *inbox = neap_delivery_inbox(channel, m->from);
  inbox->highest_repeated = neap_max(inbox->highest_repeated, request.seqno);
}

/* ---- Running services ---- */

static void await_request(struct neap_calls *calls, struct request *request)
{
  if (request->is_awaited || request->reply.correlator == NEAP_CORRELATOR_INSPECTION) return;
  request->is_awaited = true;
  calls->awaited_count++;
}

static uint32_t count_running(struct neap_calls *calls, const char *service)
{
  uint32_t count = 0;
  neap_list_each (struct request, request, &calls->unanswered)
    if (!strcmp(request->service, service)) count++;
  return count;
}

/* Keeps a fetch informed of running services until it pauses the delivery that they may need. */
static void await_before_pause(struct neap_channel *channel)
{
  if (channel->fetch.phase != NEAP_FETCH_WAITING) return;
  if (!channel->calls.awaited_count) neap_serve_await_running(channel);
}

int neap_serve_accept(
  struct neap_channel *channel, const struct neap_msg *m, struct neap_accept_options options)
{
  struct neap_calls *calls = &channel->calls;
  struct request request;
  if (!read_request(channel, m, &request)) return 0;
  /* The caller of a repeated request may have its answer already, and would not learn of a
   * rejection. The send windows limit the number of these. */
  bool is_repeated =
    request.seqno && request.seqno <= neap_delivery_inbox(channel, m->from)->highest_repeated;
  if (!is_repeated && count_running(calls, request.service) >= MAX_UNANSWERED) {
    char reason[NEAP_ADDR_TEXT + 64];
    snprintf(reason, sizeof reason, "%d requests for this service are unanswered at %s",
      MAX_UNANSWERED, channel->name);
    neap_serve_refuse(channel, m, NEAP_WOULD_BLOCK, reason);
    return 0;
  }
  if (options.error) {
    send_error(channel, request, options.error, neap_text_slice(options.reason));
    request.reply.call_id = 0;
  }
  const struct neap_inbox *inbox =
    channel->leave.is_cut ? neap_delivery_inbox(channel, m->from) : NULL;
  bool is_late =
    inbox && (inbox->count < inbox->late || channel->leave.phase != NEAP_LEAVE_DRAINING);
  request.is_early = !is_late && request.reply.correlator != NEAP_CORRELATOR_INSPECTION;
  request.id = (int)((neap_channel_new_request_id(channel) - 1) % INT_MAX) + 1;
  struct request *stored = neap_malloc(sizeof *stored);
  *stored = request;
  neap_link_insert_before(&calls->unanswered, &stored->link);
  calls->unanswered_count++;
  if (options.is_awaited) await_request(calls, stored);
  await_before_pause(channel);
  return request.id;
}

static void describe_service(
  const struct neap_channel *channel, const struct request *request, struct neap_text *text)
{
  const char *name = *request->service ? request->service : "(unnamed)";
  neap_text_add(text, "the service '");
  neap_text_add_printable(text, (const uint8_t *)name, strlen(name));
  neap_text_add(text, "' at %s has not finished", channel->name);
}

uint32_t neap_serve_count_early(struct neap_channel *channel, struct neap_text *text)
{
  uint32_t count = 0;
  char name[NEAP_ADDR_TEXT];
  neap_list_each (const struct request, request, &channel->calls.unanswered) {
    if (!request->is_early) continue;
    if (text && !count) describe_service(channel, request, text);
    count++;
  }
  neap_list_each (const struct request, request, &channel->calls.unsent) {
    const struct neap_peer *caller = neap_peer_find(channel->stack, &request->caller);
    if (!request->is_early || !caller || !neap_in_view(channel->stack->view, caller)) continue;
    if (text && !count)
      neap_text_add(text, "a reply to %s is not sent", neap_peer_text(caller, name));
    count++;
  }
  return count;
}

void neap_channel_excuse_service(struct neap_channel *channel, int request_id)
{
  struct request *request = find_unanswered(&channel->calls, request_id);
  if (request) request->is_early = false;
}

void neap_serve_report_awaited(struct neap_channel *channel)
{
  struct neap_event event = NEAP_EVENT(state_waiting);
  char *reason = event.state_waiting.reason;
  if (!channel->stack) return;
  if (channel->calls.awaited_count) {
    struct request *oldest = request_at(channel->calls.unanswered.next);
    while (!oldest->is_awaited) oldest = request_at(oldest->link.next);
    struct neap_text text = neap_text_of(reason, NEAP_EVENT_TEXT);
    describe_service(channel, oldest, &text);
  } else if (channel->pause.busy_senders) {
    snprintf(reason, NEAP_EVENT_TEXT,
      "the message handler at %s has not finished with the multicasts of %s", channel->name,
      channel->pause.sender);
  }
  neap_stack_event_down(channel->stack, &event);
}

void neap_serve_await_running(struct neap_channel *channel)
{
  struct neap_calls *calls = &channel->calls;
  neap_list_each (struct request, request, &calls->unanswered) await_request(calls, request);
  if (calls->awaited_count) neap_serve_report_awaited(channel);
}

bool neap_serve_await_multicasts(struct neap_channel *channel)
{
  bool has_other_caller = false;
  neap_list_each (struct request, request, &channel->calls.unanswered) {
    if (request->seqno) await_request(&channel->calls, request);
    if (request->is_awaited && !neap_addr_equal(&request->caller, &channel->stack->self->addr))
      has_other_caller = true;
  }
  return has_other_caller;
}

static void free_unanswered(struct neap_calls *calls, struct request *request)
{
  neap_link_remove(&request->link);
  calls->unanswered_count--;
  if (request->is_awaited) calls->awaited_count--;
  free(request);
}

int neap_channel_correlator_of(struct neap_channel *channel, int request_id)
{
  const struct request *request = find_unanswered(&channel->calls, request_id);
  return request ? request->reply.correlator : 0;
}

bool neap_channel_may_reply_several(struct neap_channel *channel, int request_id)
{
  const struct request *request = find_unanswered(&channel->calls, request_id);
  return request && neap_addr_feature_level(&request->caller) >= NEAP_LEVEL_RESULTS;
}

int neap_channel_reply(
  struct neap_channel *channel, int request_id, int code, const void *body, size_t len)
{
  struct request *stored = find_unanswered(&channel->calls, request_id);
  if (!stored) return NEAP_CLOSED;
  struct request request = *stored;
  struct neap_slice bytes = {body, len < UINT32_MAX ? (uint32_t)len : UINT32_MAX};
  free_unanswered(&channel->calls, stored);
  if (request.is_awaited) neap_serve_report_awaited(channel);
  if (request.is_awaited && !channel->calls.awaited_count && channel->stack)
    neap_delivery_add_event(channel, &NEAP_EVENT(state_waiting));
  await_before_pause(channel);
  if (request.is_orphan) return NEAP_CLOSED;
  if (code < 0) send_error(channel, request, code, bytes);
  if (code < 0 || !request.reply.call_id) return 0;
  if (code == NEAP_CALL_SEVERAL) request.reply.call_type = NEAP_CALL_RESULTS;
  request.reply.body = body;
  request.reply.len = bytes.len;
  request.reply.null_body = !body;
  code = bytes.len > channel->stack->max_body ? NEAP_TOO_BIG : send_reply(channel, &request);
  const char *reason = code == NEAP_TOO_BIG ? "the result is too large to send"
                                            : "too many replies are waiting to be sent";
  if (code < 0) send_error(channel, request, code, neap_text_slice(reason));
  return code;
}

/* ---- Events ---- */

void neap_serve_init(struct neap_channel *channel)
{
  neap_link_init(&channel->calls.unanswered);
  neap_link_init(&channel->calls.unsent);
  channel->calls.retry_timer = (struct neap_timer){.world = channel->world, .fire = on_retry_timer};
}

/* A timer keeps the sends out of the gate's own callback. */
void neap_serve_on_writable(struct neap_channel *channel)
{
  struct neap_world *world = channel->world;
  if (channel->calls.unsent_count && !channel->calls.retry_timer.armed)
    neap_timers_start(&world->timers, &channel->calls.retry_timer, world->now);
}

void neap_serve_on_view(struct neap_channel *channel)
{
  /* The transport has the views that a state transfer still withholds from the channel. */
  const struct neap_view *newest = channel->stack->layers[channel->stack->count - 1]->view;
  neap_list_each (struct request, request, &channel->calls.unsent) {
    const struct neap_peer *caller = neap_peer_find(channel->stack, &request->caller);
    if (!caller || (request->is_from_member && !neap_in_view(newest, caller)))
      free_unsent(&channel->calls, request);
  }
  neap_serve_on_writable(channel);
}

void neap_serve_on_reset(struct neap_channel *channel, struct neap_peer *peer)
{
  struct request notice = {.caller = peer->addr,
    .reply = {.null_body = true,
      .flags = NEAP_SKIP_BARRIER,
      .correlator = NEAP_CORRELATOR_RESET,
      .call_type = NEAP_CALL_EXCEPTION,
      .call_id = neap_delivery_inbox(channel, peer)->highest_replied}};
  if (notice.reply.call_id) send_reply(channel, &notice);
}

void neap_serve_clear(struct neap_channel *channel)
{
  struct neap_calls *calls = &channel->calls;
  while (calls->unsent_count) free_unsent(calls, request_at(calls->unsent.next));
  neap_list_each (struct request, request, &calls->unanswered) request->is_orphan = true;
  neap_timer_stop(&calls->retry_timer);
}

void neap_serve_free(struct neap_channel *channel)
{
  struct neap_calls *calls = &channel->calls;
  while (calls->unanswered_count) free_unanswered(calls, request_at(calls->unanswered.next));
  while (neap_byte_map_remove_first(&calls->services)) continue;
}
