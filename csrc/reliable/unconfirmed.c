/* The query `unconfirmed`; see unconfirmed.h. */

#include "reliable/unconfirmed.h"

#include "core/custody.h"
#include "core/stack.h"

static bool is_stream_unconfirmed(
  const struct neap_layer *layer, struct neap_peer *peer, bool is_multicast, unsigned options)
{
  struct neap_stack *stack = peer->stack;
  if (!neap_gate_count_sends(stack, NULL, is_multicast ? NULL : peer)) return false;
  struct neap_event query = NEAP_EVENT(unconfirmed, .peer = peer, .is_multicast = is_multicast,
    .counts_calls = options & NEAP_COUNT_CALLS);
  bool is_answered = layer ? neap_ask_down(layer, &query) : neap_stack_ask_down(stack, &query);
  if (!is_answered) is_answered = neap_custody_answer_unconfirmed(stack, &query.unconfirmed);
  return is_answered ? query.unconfirmed.has_any : options & NEAP_COUNT_UNKNOWN;
}

bool neap_has_unconfirmed(const struct neap_layer *layer, struct neap_peer *peer, unsigned options)
{
  return is_stream_unconfirmed(layer, peer, true, options) ||
         is_stream_unconfirmed(layer, peer, false, options);
}

/* Returns true if `m` counts for `query`. Only the first fragment of a call has its header, so
 * `*is_call` carries that from one message of a stream to the next. */
static bool counts(
  const struct neap_unconfirmed_event *query, const struct neap_msg *m, bool *is_call)
{
  if (m->marks & NEAP_INTERNAL) return false;
  if (!(m->marks & NEAP_LATER_FRAGMENT)) *is_call = m->present & NEAP_CALL_HEADERS;
  return query->counts_calls || !*is_call;
}

void neap_answer_unconfirmed(
  struct neap_layer *layer, struct neap_unconfirmed_event *query, struct neap_send_stream stream)
{
  const struct neap_window *w = stream.window;
  uint64_t seen_count = stream.released_count;
  bool is_call = false;
  query->has_any = true;
  for (uint64_t seqno = w ? w->low + 1 : 0; w && !neap_seqno_after(seqno, w->high); seqno++) {
    const struct neap_msg *m = neap_window_get(w, seqno);
    if (!m) continue;
    if (counts(query, m, &is_call) && neap_seqno_after(seqno, stream.highest_acked)) return;
    seen_count += m->charge_count;
  }
  for (const struct neap_msg *m = stream.queue; m; m = m->next) {
    if (counts(query, m, &is_call)) return;
    seen_count += m->charge_count;
  }
  /* A message that the gate has admitted may still be in a layer above. */
  struct neap_peer *to = query->is_multicast ? NULL : query->peer;
  query->has_any = neap_gate_count_sends(layer->stack, layer, to) > seen_count;
}
