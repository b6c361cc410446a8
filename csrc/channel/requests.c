/* agree: the channel's side of a change that the whole group makes (protocols 4, rule 14).
 *
 * It travels as text, a row a line: "stable.interval=5s"; a row without a value is no longer the
 * group's, and each member goes back to its own.  Which layer sees to it is a matter of the word
 * `settings`. */

#include "base/seqno.h"
#include "base/text.h"
#include "channel/channel.h"
#include "core/guarantee.h"
#include "core/layer.h"

#include <stdio.h>
#include <string.h>

enum { TEXT = 256 };

static int write_row(struct neap_text *text, const struct neap_change *change)
{
  char value[TEXT];
  neap_text_add(text, "%s.%s", change->layer->name, change->attr->name);
  if (!change->is_local) {
    neap_attr_text(change->attr, &change->value, value, sizeof value);
    if (strchr(value, '\n')) return NEAP_REFUSED;
    neap_text_add(text, "=%s", value);
  }
  neap_text_add(text, "\n");
  return text->truncated ? NEAP_TOO_BIG : 0;
}

/* Could this member ask for it, and follow? */
static int may_ask(
  const struct neap_channel *channel, const struct neap_set *set, char *why, size_t size)
{
  if (channel->state != NEAP_CHANNEL_JOINED)
    return channel->state == NEAP_CHANNEL_JOINING ? NEAP_NOT_JOINED : NEAP_CLOSED;
  if (!neap_stack_provides(channel->stack, "settings")) {
    snprintf(why, size,
      "this stack has no layer that agrees on settings with the whole group (settings {} above gms "
      "does)");
    return NEAP_REFUSED;
  }
  return neap_stack_validate_set(channel->stack, set, why, size);
}

int64_t neap_channel_agree(
  struct neap_channel *channel, const struct neap_set *set, char *why, size_t size)
{
  int code = may_ask(channel, set, why, size);
  if (code < 0) return code;
  struct neap_stack *stack = channel->stack;
  char rows[NEAP_AGREE_TEXT];
  struct neap_text text = neap_text_of(rows, sizeof rows);
  for (unsigned i = 0; i < set->count && !code; i++) code = write_row(&text, &set->changes[i]);
  if (code < 0) {
    snprintf(why, size, "%s",
      code == NEAP_TOO_BIG ? "that is more than the group can be asked at once"
                           : "a text of several lines cannot be asked of the group");
    return code;
  }
  if (!++channel->next_ticket) channel->next_ticket = 1;
  neap_stack_event_down(stack,
    &NEAP_EVENT(settings_request, .request_id = channel->next_ticket, .timeout = set->timeout,
      .is_undo = set->undo, .msg = neap_msg_new_bytes(stack, rows, (uint32_t)text.len)));
  return channel->next_ticket;
}

/* policy: the application's word on the order of members.
 *
 * Whoever makes a view asks first, and waits for a moment.  The answer is a permutation of what was
 * asked about, checked here, so that a layer need not believe it. */

void neap_channel_policy(struct neap_channel *channel, bool on)
{
  bool before = channel->policy;
  channel->policy = on;
  if (!channel->stack || !(on || before)) return;
  neap_stack_event_down(channel->stack, &NEAP_EVENT(set_policy, .enabled = on));
}

static bool each_once(const uint16_t *places, uint32_t count)
{
  bool there[NEAP_MEMBERS_MAX] = {false};
  if (count > NEAP_MEMBERS_MAX) return false;
  for (uint32_t i = 0; i < count; i++) {
    if (places[i] >= count || there[places[i]]) return false;
    there[places[i]] = true;
  }
  return true;
}

int neap_channel_ordered(
  struct neap_channel *channel, uint64_t number, const uint16_t *places, uint32_t count)
{
  bool good = each_once(places, count);
  struct neap_stack *stack = channel->stack;
  if (!stack) return NEAP_CLOSED;
  struct neap_event event = NEAP_EVENT(view_ordered, .proposal_id = number);
  if (good && count)
    event.view_ordered.ranks = neap_msg_new_bytes(stack, places, count * (uint32_t)sizeof *places);
  neap_stack_event_down(stack, &event);
  return good ? 0 : NEAP_REFUSED;
}

/* state: the channel's part in a transfer of state: digests at an instant, and words for the layer.
 *
 * What a state contains for sure (D) is what was applied when reading began; what it may contain
 * (E) is what any callback had got when reading ended:
 *
 *     ann's 5 applied, 6 with a callback that waits      D = 5, E = 6
 *
 * Invariant: D is taken in the same step of the driver as the reading begins. */

struct neap_digest *neap_channel_applied(struct neap_channel *channel, bool whole)
{
  struct neap_stack *stack = channel->stack;
  struct neap_event event = NEAP_EVENT(get_digest);
  event.query = true;
  for (uint32_t i = 0; stack && i < stack->count && !event.answered; i++) {
    struct neap_layer *layer = stack->layers[i];
    if (layer->class->event && layer->class->event(layer, &event, false) == NEAP_ANSWER)
      event.answered = true;
  }
  if (event.answered && event.get_digest.digest && (event.get_digest.can_provide_state || !whole))
    return event.get_digest.digest;
  neap_digest_unref(event.get_digest.digest);
  return NULL;
}

/* How far a callback has got in the stream of this member. */
static uint64_t handed(const struct neap_channel *channel, const struct neap_peer *peer)
{
  const struct neap_inbox *inbox =
    peer->slot < channel->inboxes_room ? channel->inboxes[peer->slot] : NULL;
  return inbox ? inbox->handed : 0;
}

/* What may be in the application's state by now; takes over `applied`. */
static struct neap_digest *seen(const struct neap_channel *channel, struct neap_digest *applied)
{
  for (uint32_t i = 0; applied && i < applied->count; i++) {
    struct neap_digest_entry *row = &applied->entries[i];
    uint64_t at = handed(channel, row->peer);
    if (neap_seqno_after(at, row->delivered)) row->delivered = at;
    if (neap_seqno_after(row->delivered, row->received)) row->received = row->delivered;
  }
  return applied;
}

int neap_channel_state(
  struct neap_channel *channel, unsigned kind, const struct neap_state_args *args)
{
  struct neap_stack *stack = channel->stack;
  if (!stack || channel->state != NEAP_CHANNEL_JOINED) return NEAP_CLOSED;
  if (!neap_stack_provides(stack, "state")) return NEAP_REFUSED;
  uint32_t id = args->request_id;
  struct neap_event event;
  switch (kind) {
  case NEAP_EVENT_GET_STATE:
    event = NEAP_EVENT(get_state, .request_id = id, .peer = neap_peer_ref(args->provider));
    break;
  case NEAP_EVENT_STATE_CANCEL:
    event = NEAP_EVENT(state_cancel, .request_id = id);
    break;
  case NEAP_EVENT_STATE_READY:
    event = NEAP_EVENT(state_ready, .request_id = id);
    break;
  case NEAP_EVENT_STATE_CONSUMED:
    event = NEAP_EVENT(state_consumed, .request_id = id, .bytes = args->total_bytes);
    break;
  case NEAP_EVENT_STATE_INSTALLED:
    event = NEAP_EVENT(state_installed, .request_id = id);
    break;
  case NEAP_EVENT_STATE_READ_BEGIN:
    event =
      NEAP_EVENT(state_read_begin, .request_id = id, .digest = neap_channel_applied(channel, true));
    break;
  case NEAP_EVENT_STATE_READ_END:
    event = NEAP_EVENT(state_read_end, .request_id = id,
      .digest = seen(channel, neap_channel_applied(channel, false)));
    break;
  case NEAP_EVENT_STATE_WRITE:
    event = NEAP_EVENT(state_write, .request_id = id, .total_bytes = args->total_bytes,
      .msg = neap_msg_new_bytes(stack, args->data, args->len));
    break;
  case NEAP_EVENT_STATE_WRITE_END:
    event = NEAP_EVENT(state_write_end, .request_id = id);
    break;
  case NEAP_EVENT_STATE_REFUSE:
    event = NEAP_EVENT(state_refuse, .request_id = id);
    snprintf(event.state_refuse.reason, sizeof event.state_refuse.reason, "%.*s", (int)args->len,
      (const char *)args->data);
    break;
  default:
    return NEAP_REFUSED;
  }
  neap_stack_event_down(stack, &event);
  return 0;
}

void neap_channel_drained(struct neap_channel *channel, uint64_t number, int code)
{
  if (!channel->stack) return;
  neap_stack_event_down(channel->stack, &NEAP_EVENT(drained, .barrier_id = number, .code = code));
}
