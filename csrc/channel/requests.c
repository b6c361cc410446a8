/* Requests from the application to the stack: sends, group settings and the membership policy.
 *
 * Each request is validated here and then queued for the top layer as a message or an event. Its
 * outcome comes back later as an event in the delivery queue. */

#include "base/text.h"
#include "channel/private.h"
#include "config/reconfig.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "core/send_ids.h"
#include "schema/value.h"

#include <stdio.h>
#include <string.h>

/* Buffer sizes for one parameter value and for a whole group settings request. */
enum { MAX_VALUE_TEXT = 256, MAX_SETTINGS_TEXT = 4096 };

/* Bytes that may pass a full gate, because the receiver may be stuck until it gets a reply. The
 * values are guesses. The second is larger, so that replies cannot use up that of inspection. */
enum { REPLY_OVERDRAFT = 256 << 10, INSPECTION_OVERDRAFT = 2 << 20 };

uint64_t neap_requests_param(
  const struct neap_channel *channel, const char *guarantee, const char *name, uint64_t fallback)
{
  const struct neap_stack *stack = channel->stack;
  int index = neap_find_provider(stack->layers, stack->count, guarantee);
  const struct neap_attr *attr =
    index < 0 ? NULL : neap_attr_find(stack->layers[index]->class, name);
  return attr ? neap_attr_get(stack->layers[index], attr).number : fallback;
}

uint32_t neap_channel_new_request_id(struct neap_channel *channel)
{
  /* Skip 0, which marks a message as asynchronous. */
  if (!++channel->last_request_id) channel->last_request_id = 1;
  return channel->last_request_id;
}

/* ---- Sending ---- */

/* Returns the reason why a multicast cannot have a place in the total order, or NULL. */
static const char *total_order_refusal(const struct neap_send *send)
{
  if (send->flags & NEAP_OOB) return "with total order, a multicast cannot be out of band";
  if (send->flags & NEAP_NO_RELIABILITY) return "with total order, a multicast must be reliable";
  if (send->correlator) return NULL; /* Its header tells the sender to ignore a request. */
  return send->no_loopback ? "with total order, a multicast is also delivered to its sender" : NULL;
}

static inline const char *refusal(const struct neap_channel *channel, const struct neap_send *send)
{
  if (channel->is_total && !send->to && total_order_refusal(send)) return total_order_refusal(send);
  if (!send->rsvp) return NULL;
  if (send->to && channel->has_consensus)
    return "with consensus, only a multicast can be synchronous";
  if (send->wait_for && channel->has_consensus)
    return "with consensus, a send always waits for a majority of the voters; omit 'wait_for'";
  if (send->flags & NEAP_NO_RELIABILITY) return "rsvp needs a reliable message";
  return channel->has_rsvp ? NULL : "the stack has no layer that provides rsvp";
}

const char *neap_channel_refusal(const struct neap_channel *channel, const struct neap_send *send)
{
  return refusal(channel, send);
}

static inline int validate_send(const struct neap_channel *channel, const struct neap_send *send)
{
  const struct neap_stack *stack = channel->stack;
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  /* The leave would not wait for this message. Remote calls are still answered. */
  if (channel->leave.phase > NEAP_LEAVE_DRAINING && !send->correlator) return NEAP_CLOSED;
  if (send->len > stack->max_body) return NEAP_TOO_BIG;
  if (send->to && channel->has_membership && !neap_in_view(stack->view, send->to))
    return NEAP_NOT_A_MEMBER;
  return refusal(channel, send) ? NEAP_REFUSED : 0;
}

static int would_block(struct neap_channel *channel)
{
  neap_samples_set_blocked(channel, true);
  return NEAP_WOULD_BLOCK;
}

static uint64_t max_overdraft(const struct neap_send *send)
{
  if (send->correlator == NEAP_CORRELATOR_INSPECTION) return INSPECTION_OVERDRAFT;
  return send->correlator && send->call_type != NEAP_CALL_REQUEST ? REPLY_OVERDRAFT : 0;
}

/* While a flush withholds a view from the channel, the application still sends to the members that
 * the view removes. The layers below have already forgotten them. */
static void note_exclusions(struct neap_channel *channel, const struct neap_send *send)
{
  const struct neap_stack *stack = channel->stack;
  const struct neap_view *view = stack->view, *newest = stack->layers[stack->count - 1]->view;
  if (!channel->has_membership || !newest || newest->number == view->number) return;
  if (send->correlator || send->flags & NEAP_NO_RELIABILITY) return;
  for (uint32_t i = 0; i < view->count; i++) {
    struct neap_peer *peer = view->members[i];
    if ((!send->to || send->to == peer) && !neap_in_view(newest, peer))
      neap_channel_add_exclusion(channel, peer);
  }
}

/* True for the application's messages, requests and replies, unless they stay at this member. */
static bool is_data(const struct neap_send *send)
{
  if (send->to && send->to->self) return false;
  bool is_call =
    send->correlator == NEAP_CORRELATOR_NAMED || send->correlator == NEAP_CORRELATOR_BYTES;
  return !send->correlator || (is_call && send->call_type < NEAP_CALL_PING);
}

int64_t neap_channel_send(struct neap_channel *channel, const struct neap_send *send)
{
  int code = validate_send(channel, send);
  if (code < 0) return code;
  if (channel->is_blocked && !send->to) return neap_flush_block_sender(channel);
  struct neap_stack *stack = channel->stack;
  uint32_t len = send->null_body ? 0 : send->len;
  bool is_reply = send->correlator && send->call_type != NEAP_CALL_REQUEST;
  if (send->correlator && !is_reply && neap_calls_has_ended(channel, send->call_id))
    return NEAP_NO_ANSWER;
  if (send->to && send->to->reply_was_overtaken && !max_overdraft(send) &&
      !neap_serve_take_turn(channel, send->to))
    return would_block(channel);
  if (send->rsvp && !neap_gate_rsvp_available(stack)) return would_block(channel);
  if (stack->gate.backlog >= NEAP_GATE_BACKLOG_MAX && neap_gate_blocks_on_backlog(stack, send->to))
    return would_block(channel);
  struct neap_gate_class *mcast = !send->to && stack->gate.capacity ? stack->gate.classes[0] : NULL;
  if (mcast && neap_gate_fits(mcast, len)) { /* Inlined fast path of neap_gate_admit. */
    mcast->admitted.bytes += len;
    mcast->admitted.messages++;
  } else if (!neap_gate_admit(stack, send->to, len) &&
             !neap_gate_overdraw(stack, send->to, len, max_overdraft(send))) {
    return would_block(channel);
  }
  channel->samples.accepted += send->correlator != NEAP_CORRELATOR_INSPECTION;
  stack->gate.backlog += len + NEAP_GATE_MESSAGE_OVERHEAD;
  struct neap_msg *m =
    send->null_body ? neap_msg_new(stack) : neap_msg_new_bytes(stack, send->body, len);
  channel->sent++;
  if (stack->world->send_ids) neap_send_ids_assign(stack->world->send_ids, m, is_data(send));
  note_exclusions(channel, send);
  if (send->to) {
    neap_msg_set_to(m, send->to);
    send->to->unicasts_sent++;
    send->to->reply_was_overtaken |= send->to->has_blocked_reply && !is_reply;
  }
  m->type = NEAP_TYPE_BYTES;
  m->charge = len;
  m->charge_count = 1;
  m->flags = (uint16_t)(send->flags | (send->rsvp ? NEAP_RSVP : 0u));
  if (neap_has_table_prefix(send->body, len) && !send->is_table) m->flags |= NEAP_LITERAL;
  bool excludes_self = send->no_loopback && !send->to && channel->is_total;
  if (send->no_loopback && !excludes_self) m->marks |= NEAP_NO_LOOPBACK;
  if (send->correlator) neap_calls_put_header(m, send, excludes_self);
  if (send->correlator && !is_reply) neap_calls_on_sent(channel, send);
  /* The largest body leaves room for the header of a call or for a timestamp, but not for both. */
  if (stack->before_trial && !send->correlator)
    neap_samples_add_timestamp(channel, m, send->waited);
  if (send->rsvp) {
    neap_gate_admit_rsvp(stack);
    m->request_id = neap_channel_new_request_id(channel);
    neap_stack_event_down(
      stack, &NEAP_EVENT(rsvp_request, .request_id = m->request_id, .ack_on = send->ack_on,
               .wait_for = send->wait_for ? send->wait_for : NEAP_WAIT_FOR_DEFAULT,
               .timeout = send->timeout, .view = neap_view_ref(channel->delivered_view)));
  }
  int64_t request_id = m->request_id;
  neap_stack_down_msg(stack, m);
  return request_id;
}

int neap_requests_validate_rsvp(const struct neap_channel *channel, struct neap_peer *to)
{
  return validate_send(channel, &(struct neap_send){.to = to, .rsvp = true});
}

int64_t neap_channel_read_barrier(struct neap_channel *channel, uint64_t timeout)
{
  if (!channel->has_consensus) return NEAP_REFUSED;
  if (neap_channel_check_joined(channel) < 0) return NEAP_CLOSED;
  if (!neap_gate_rsvp_available(channel->stack)) return NEAP_WOULD_BLOCK;
  neap_gate_admit_rsvp(channel->stack);
  uint32_t request_id = neap_channel_new_request_id(channel);
  neap_stack_event_down(
    channel->stack, &NEAP_EVENT(read_barrier, .request_id = request_id, .timeout = timeout));
  return request_id;
}

/* ---- Group settings ---- */

/* Appends the line for one change, in the format that layers/settings/table.c describes. */
static int format_change(struct neap_text *text, const struct neap_change *change)
{
  const struct neap_assignment *a = &change->assignment;
  char value[MAX_VALUE_TEXT + 1] = "";
  neap_text_add(text, "%s.%s", change->layer->name, change->attr->name);
  if (change->member && strpbrk(change->member, "=\t\n")) return NEAP_CONFIG;
  if (change->member) neap_text_add(text, "@%s", change->member);
  if (a->origin && a->origin != NEAP_ORIGIN_INITIAL)
    neap_attr_text(change->attr, &a->value, value, sizeof value);
  if (strpbrk(value, "\t\n") || strlen(value) >= MAX_VALUE_TEXT) return NEAP_REFUSED;
  if (a->origin) neap_text_add(text, "=%s\t%llu", value, (unsigned long long)a->epoch);
  if (a->origin && a->origin != NEAP_ORIGIN_GROUP) {
    const char *source = a->source ? a->source : "";
    neap_text_add(text, "\t%u\t%llu\t%.*s", a->origin, (unsigned long long)a->incarnation,
      (int)strcspn(source, "\t\n"), source);
  }
  neap_text_add(text, "\n");
  return text->truncated ? NEAP_TOO_BIG : 0;
}

/* Checks that this member can request group-wide changes. */
static int check_can_request(const struct neap_channel *channel, char *reason, size_t size)
{
  int code = neap_channel_check_joined(channel);
  if (code < 0) return code;
  if (!neap_stack_provides(channel->stack, "settings")) {
    snprintf(reason, size, "a group-wide change requires the settings layer; %s",
      channel->has_membership ? "add settings {} above gms in the stack"
                              : "this stack has no gms, so change each member separately");
    return NEAP_REFUSED;
  }
  return 0;
}

/* Validates a group-wide change of layers, and appends the request for it to `text`. */
static int format_edits(struct neap_stack *stack, const struct neap_edit_set *set,
  struct neap_text *text, char *reason, size_t size)
{
  struct neap_edit_set alone = *set;
  alone.changes = NULL; /* Their effect differs between the members, whose votes decide. */
  int code = neap_stack_edit_check(stack, &alone, reason, size);
  if (code < 0) return code;
  int flush = neap_find_provider(stack->layers, stack->count, "sync");
  if (flush < 0 || neap_find_provider(stack->layers, stack->count, "settings") < flush) {
    snprintf(reason, size,
      "a group-wide change of layers requires the flush layer above settings; on this stack, make "
      "the change at each member, without all = true");
    return NEAP_REFUSED;
  }
  struct neap_text problem = neap_text_of(reason, size);
  for (unsigned i = 0; i < set->count && !code; i++)
    code = neap_layout_format_edit(stack, &set->edits[i], text, &problem);
  if (set->changes) neap_text_add(text, "\n");
  return code;
}

int64_t neap_channel_set_group(struct neap_channel *channel, const struct neap_set *set,
  const struct neap_edit_set *edits, char *reason, size_t size)
{
  struct neap_stack *stack = channel->stack;
  char lines[MAX_SETTINGS_TEXT];
  struct neap_text text = neap_text_of(lines, sizeof lines);
  for (const struct neap_change *c = set->changes; c < set->changes + set->count; c++) {
    if (!c->attr->secret) continue;
    snprintf(reason, size, "%s.%s is secret; set it at each member", c->layer->name, c->attr->name);
    return NEAP_REFUSED;
  }
  int code = check_can_request(channel, reason, size);
  /* Only these values are certain to be in force here. Otherwise the members' votes decide. */
  if (!code && set->count && !set->undo && set->changes[0].assignment.origin == NEAP_ORIGIN_GROUP)
    code = neap_stack_validate_set(stack, set, reason, size);
  if (!code && edits->count) code = format_edits(stack, edits, &text, reason, size);
  if (code < 0) return code;
  for (unsigned i = 0; i < set->count && !code; i++) code = format_change(&text, &set->changes[i]);
  if (code == NEAP_CONFIG) {
    snprintf(reason, size, "a member whose name has '=', a tab or a newline must change itself");
    return NEAP_REFUSED;
  }
  if (code < 0) {
    if (code == NEAP_TOO_BIG)
      snprintf(reason, size,
        "the parameter names and values of a group-wide change must total less than %d bytes",
        MAX_SETTINGS_TEXT);
    else
      snprintf(reason, size,
        "the value of a group-wide change must not contain a tab or a newline, or exceed %d bytes",
        MAX_VALUE_TEXT - 1);
    return code;
  }
  uint32_t request_id = neap_channel_new_request_id(channel);
  neap_stack_event_down(stack,
    &NEAP_EVENT(settings_request, .request_id = request_id, .timeout = set->timeout,
      .below_epoch = set->below_epoch, .is_undo = set->undo, .is_edit = edits->count > 0,
      .is_dry_run = set->is_dry_run, .msg = neap_msg_new_bytes(stack, lines, (uint32_t)text.len)));
  return request_id;
}

/* ---- Membership policy ---- */

void neap_channel_set_policy(struct neap_channel *channel, bool enabled)
{
  bool was_enabled = channel->has_policy;
  channel->has_policy = enabled;
  if (!channel->stack || !(enabled || was_enabled)) return;
  neap_stack_event_down(channel->stack, &NEAP_EVENT(set_policy, .enabled = enabled));
}

/* Returns true if `ranks` contains each number below `count` exactly once. The membership layer
 * uses the ranks as array indexes and relies on this check. */
static bool is_permutation(const uint16_t *ranks, uint32_t count)
{
  bool used[NEAP_MEMBERS_MAX] = {false};
  if (count > NEAP_MEMBERS_MAX) return false;
  for (uint32_t i = 0; i < count; i++) {
    if (ranks[i] >= count || used[ranks[i]]) return false;
    used[ranks[i]] = true;
  }
  return true;
}

int neap_channel_order_view(
  struct neap_channel *channel, uint64_t proposal_id, const uint16_t *ranks, uint32_t count)
{
  bool is_valid = is_permutation(ranks, count);
  struct neap_stack *stack = channel->stack;
  if (!stack) return NEAP_CLOSED;
  struct neap_event event = NEAP_EVENT(view_ordered, .proposal_id = proposal_id);
  if (is_valid && count)
    event.view_ordered.ranks = neap_msg_new_bytes(stack, ranks, count * (uint32_t)sizeof *ranks);
  neap_stack_event_down(stack, &event);
  return is_valid ? 0 : NEAP_REFUSED;
}
