/* state_transfer: a member gets the state of the group from another one, while all go on.
 *
 *   taker                     giver
 *     | ASK ------------------->|   HOLD: nothing more is reported
 *     |<--------- DIGEST D -----|   the application reads its state, D is what it contains
 *     | what rises is held, and |
 *     | what is beyond D comes  |
 *     | again                   |
 *     | STORED ---------------->|   all that was ever reported here is stored: the hold ends
 *     |<--------- PART ... -----|   as fast as the taker's application takes them
 *     | TAKEN ----------------->|
 *     |<--------- END E --------|   what the state may contain
 *     | state set, held rises   |
 *
 * Of what is held, messages up to D are in the state and vanish; those up to E may be in it and are
 * marked as replayed; the others come once.  E is D when the application reads its state in one go
 * and no callback is at work.  In mode applied nothing stops anywhere else; in mode barrier both
 * sides close the barrier below while D is taken and while the state is set.  The taker's mode
 * holds.  Parts: see state_transfer/state_transfer.h.
 *
 * A state comes within one life of a unicast connection.  Where that ends, reset or by age while
 * the giver is silent, the transfer starts over.
 *
 * Deviations from the reference: messages are held, not dropped; the digest is what is applied; a
 * hold in place of the suspension of `stable`; the state comes in parts, few at a time.
 *
 * Invariant: a digest is never ahead of the state that comes with it, nor below a report. */

#include "layers/state_transfer/state_transfer.h"

static const struct neap_header state_transfer_headers[] = {
  NEAP_HEADER_DEF("state_transfer", NEAP_EXT_STATE, NEAP_EXT_STATE, neap_state_ext_hdr,
    "state in parts, digest and promises"),
  {0},
};

#define AT(member) offsetof(struct state_transfer, member)
static const struct neap_attr state_transfer_attrs[] = {
  {NEAP_PARAM, "mode", AT(mode), "", STATE_APPLIED, STATE_APPLIED, STATE_BARRIER,
    .type = NEAP_CHOICE, .live = NEAP_NOW, .choices = "applied barrier",
    .doc = "How a state requested by this member is made consistent. applied: the provider keeps "
           "delivering and reports which messages it has applied. barrier: both sides pause "
           "delivery briefly, which requires the `barrier` layer. A change applies to the next "
           "transfer."},
  {NEAP_PARAM, "hold_timeout", AT(hold_timeout), "ns", NEAP_S(30), NEAP_MS(10), NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "Maximum time that the provider keeps the messages following a state from being "
           "purged. If the requester has not received them by then, it must restart the "
           "transfer."},
  {NEAP_PARAM, "drain_timeout", AT(drain_timeout), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600),
    .live = NEAP_NOW,
    .doc = "In barrier mode, time to wait for running message callbacks to return before the "
           "transfer fails."},
  {NEAP_PARAM, "stall_timeout", AT(stall_timeout), "ns", NEAP_S(60), NEAP_MS(10), NEAP_S(86400),
    .live = NEAP_TICK,
    .doc = "Time without progress after which a provider aborts a transfer if other requesters "
           "are waiting. A requester that gets no response for this long raises a warning and "
           "keeps waiting."},
  {NEAP_PARAM, "max_buffered_bytes", AT(max_buffered_bytes), "bytes", 8000000, 1000,
    (uint64_t)1 << 40, .live = NEAP_NOW,
    .doc = "Multicast bytes that the requester buffers during a transfer before it applies "
           "backpressure to the senders."},
  {NEAP_PARAM, "window_bytes", AT(window_bytes), "bytes", 256000, 1000, 4000000, .live = NEAP_NOW,
    .doc = "Maximum bytes of state sent but not yet consumed by the requester's application. A "
           "change applies to the next transfer."},
  {NEAP_PARAM, "chunk_size", AT(chunk_size), "bytes", 16000, 100, 1000000, .live = NEAP_NOW,
    .doc = "Maximum bytes of state sent in one message."},
  {NEAP_GAUGE, "fetching", AT(fetching), "", .type = NEAP_BOOL,
    .doc = "True while this member is fetching the state."},
  {NEAP_GAUGE, "providing", AT(providing), "", .type = NEAP_BOOL,
    .doc = "True while this member is providing its state to another."},
  {NEAP_GAUGE, "queued", AT(queued), "members",
    .doc = "Members waiting for their turn to fetch the state from this member."},
  {NEAP_GAUGE, "buffered_bytes", AT(buffered_bytes), "bytes",
    .doc = "Size of the multicasts buffered until the state is installed."},
  {NEAP_GAUGE, "buffered", AT(buffered), "messages",
    .doc = "Multicasts buffered until the state is installed."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "requests",
    .doc = "State requests sent by this member."},
  {NEAP_COUNTER, "states_received", AT(states_received), "transfers",
    .doc = "States received and installed."},
  {NEAP_COUNTER, "states_sent", AT(states_sent), "transfers", .doc = "States sent completely."},
  {NEAP_COUNTER, "bytes_received", AT(bytes_received), "bytes", .doc = "Bytes of state received."},
  {NEAP_COUNTER, "bytes_sent", AT(bytes_sent), "bytes", .doc = "Bytes of state sent."},
  {NEAP_COUNTER, "restarts", AT(restarts), "transfers",
    .doc = "Transfers restarted because the provider left or refused, or its digest was "
           "unusable."},
  {NEAP_COUNTER, "aborts", AT(aborts), "transfers",
    .doc = "Incoming transfers aborted after the application had started to receive the state."},
  {NEAP_COUNTER, "refused", AT(refused), "requests",
    .doc = "State requests that this member refused."},
  {NEAP_COUNTER, "hold_timeouts", AT(hold_timeouts), "transfers",
    .doc = "Outgoing transfers invalidated because hold_timeout expired."},
  {NEAP_COUNTER, "skipped", AT(skipped), "messages",
    .doc = "Multicasts not delivered because the received state already includes them."},
  {NEAP_COUNTER, "replayed", AT(replayed), "messages",
    .doc = "Multicasts delivered with the replayed flag because the received state may already "
           "include them."},
  {NEAP_COUNTER, "backpressure_events", AT(backpressure_events), "times",
    .doc = "Times the buffer reached max_buffered_bytes."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Messages dropped because they do not belong to a current transfer."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Invalid state transfer messages dropped."},
  {NEAP_END},
};

/* ---- what the parts share ---- */

void state_tell(struct state_transfer *s, struct neap_event event)
{
  neap_event_up(&s->layer, &event);
}

/* A word of this side; who hears it in a closed barrier needs it. */
struct neap_msg *state_message(
  struct state_transfer *s, struct neap_peer *to, struct neap_state_ext_hdr head)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, NEAP_NO_FC | NEAP_SKIP_BARRIER);
  *neap_state_ext_hdr_put(m, &s->layer) = head;
  return m;
}

static void update(struct state_transfer *s)
{
  s->fetching = state_taking(s);
  s->providing = s->give != GIVE_NOT;
  state_watch_taker(s);
}

/* wire: a digest as the messages of a transfer carry it.
 *
 *     digest     as everywhere: members, then a pair for each
 *     epochs     u32 epoch and u8 mode for each row, in the same order */

/* NEAP_MEMBERS_MAX rows of a digest take less. */
enum { SCRATCH = NEAP_SLAB_BYTES };

void state_write_digest(struct neap_msg *m, const struct neap_digest *digest)
{
  uint8_t bytes[SCRATCH];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  neap_write_digest(&w, digest);
  for (uint32_t i = 0; i < digest->count; i++) {
    neap_write_u32(&w, digest->entries[i].epoch);
    neap_write_u8(&w, digest->entries[i].mode);
  }
  NEAP_ASSERT(!w.full);
  neap_msg_set_body(m, bytes, (uint32_t)(w.at - bytes));
}

/* NULL: it made no sense. */
struct neap_digest *state_read_digest(struct state_transfer *s, const struct neap_msg *m)
{
  struct neap_reader r = neap_reader_of(m->body, m->len);
  struct neap_digest *digest = neap_read_digest(&r, s->layer.stack);
  for (uint32_t i = 0; digest && i < digest->count; i++) {
    digest->entries[i].epoch = neap_read_u32(&r);
    digest->entries[i].mode = neap_read_u8(&r) & 1;
  }
  if (digest && !r.fault && !neap_reader_remaining(&r)) return digest;
  neap_digest_unref(digest);
  s->malformed++;
  return NULL;
}

/* ---- life ---- */

static int state_transfer_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  (void)trail;
  neap_timer_init(layer, &s->patience, state_patience_fire);
  neap_timer_init(layer, &s->stall, state_stall_fire);
  neap_timer_init_background(layer, &s->silence, state_silence_fire);
  return 0;
}

static void take(struct state_transfer *s, struct neap_msg *m)
{
  const struct neap_state_ext_hdr head = *neap_state_ext_hdr_get(m, &s->layer);
  if (!s->layer.view || !m->to) {
    s->malformed++;
    neap_msg_free(m);
    return;
  }
  switch ((enum neap_state_type)head.type) {
  case NEAP_STATE_DIGEST:
  case NEAP_STATE_PART:
  case NEAP_STATE_END:
  case NEAP_STATE_NO:
    state_fetch_msg(s, m, &head);
    return;
  case NEAP_STATE_ASK:
    state_request(s, m, &head);
    break;
  case NEAP_STATE_STORED:
  case NEAP_STATE_TAKEN:
  case NEAP_STATE_OVER:
    state_give_msg(s, m, &head);
    break;
  default:
    s->malformed++;
  }
  neap_msg_free(m);
}

static void state_transfer_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) {
    state_rise(s, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    if (!neap_state_ext_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    if (out.first) state_rise(s, &out);
    take(s, m);
  }
  if (out.first) state_rise(s, &out);
  update(s);
}

static void closed(struct state_transfer *s, uint64_t number, int code)
{
  if (number == (STATE_TAKER | s->number)) state_fetch_closed(s, code);
  if (number == s->give_ticket) state_give_closed(s, code);
}

static enum neap_verdict state_transfer_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  enum neap_verdict verdict = NEAP_STOP;
  switch (event->kind) {
  case NEAP_EVENT_GET_STATE:
    state_get(s, &event->get_state);
    break;
  case NEAP_EVENT_STATE_CANCEL:
    state_drop(s, event->state_cancel.request_id);
    break;
  case NEAP_EVENT_STATE_READY:
    state_ready(s, event->state_ready.request_id);
    break;
  case NEAP_EVENT_STATE_CONSUMED:
    state_took(s, &event->state_consumed);
    break;
  case NEAP_EVENT_STATE_INSTALLED:
    state_set(s, event->state_installed.request_id);
    break;
  case NEAP_EVENT_STATE_READ_BEGIN:
  case NEAP_EVENT_STATE_READ_END:
  case NEAP_EVENT_STATE_WRITE:
  case NEAP_EVENT_STATE_WRITE_END:
  case NEAP_EVENT_STATE_REFUSE:
    state_give_do(s, event);
    break;
  case NEAP_EVENT_VIEW:
    if (up) state_fetch_view(s);
    if (up) state_give_view(s);
    verdict = NEAP_PASS;
    break;
  case NEAP_EVENT_CONNECTION_RESET:
    if (!neap_in_view(layer->view, event->connection_reset.peer)) return NEAP_PASS;
    state_fetch_reset(s, event->connection_reset.peer);
    state_give_reset(s, event->connection_reset.peer);
    verdict = NEAP_PASS;
    break;
  case NEAP_EVENT_CONNECTION_OPENED:
    state_fetch_begun(s, event->connection_opened.peer);
    verdict = NEAP_PASS;
    break;
  case NEAP_EVENT_REPLAY_BEGIN:
    state_fetch_rewound(s);
    break;
  case NEAP_EVENT_REPLAY_END:
    s->replays = s->aborted = false;
    break;
  case NEAP_EVENT_REPLAY_CAUGHT_UP:
    state_fetch_stored(s, event->replay_caught_up.code);
    break;
  case NEAP_EVENT_CLOSE_BARRIER:
    if (event->unhandled || event->close_barrier.code < 0)
      closed(s, event->close_barrier.barrier_id, NEAP_REFUSED);
    break;
  case NEAP_EVENT_BARRIER_CLOSED:
    closed(s, event->barrier_closed.barrier_id, event->barrier_closed.code);
    break;
  default: /* Not ours. */
    return NEAP_PASS;
  }
  update(s);
  return verdict;
}

static void state_transfer_close(struct neap_layer *layer)
{
  struct state_transfer *s = (struct state_transfer *)layer;
  neap_timer_stop(&s->patience);
  neap_timer_stop(&s->stall);
  neap_timer_stop(&s->silence);
  neap_batch_free(&s->parts);
  neap_batch_free(&s->waiting);
  neap_batch_free(&s->again);
  neap_digest_unref(s->sure);
  neap_digest_unref(s->perhaps);
  neap_digest_unref(s->given_digest);
  neap_peer_unref(s->provider);
  neap_peer_unref(s->now.peer);
  for (uint64_t i = 0; i < s->queued; i++) neap_peer_unref(s->queue[i].peer);
}

static void state_transfer_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  (void)peer;
  state_forget((struct state_transfer *)layer, state);
  *(struct place *)state = (struct place){0};
}

static void state_transfer_check(const struct neap_layer *layer)
{
  const struct state_transfer *s = (const struct state_transfer *)layer;
  const struct place *p;
  uint64_t held = 0, places = 0;
  neap_each_peer (layer, p) places += p->known;
  for (const struct neap_msg *m = s->waiting.first; m; m = m->next) held += m->len;
  for (const struct neap_msg *m = s->again.first; m; m = m->next) held += m->len;
  NEAP_ASSERT(places == s->places && held == s->buffered_bytes);
  NEAP_ASSERT(s->buffered == s->waiting.count + s->again.count);
  NEAP_ASSERT((s->rewound || !s->buffered) && (s->replays || !s->aborted));
  NEAP_ASSERT(s->rewound == (s->step >= FETCH_READING));
  NEAP_ASSERT(!s->provider == !state_taking(s));
  NEAP_ASSERT(!s->sure == (s->step <= FETCH_ASKED));
  NEAP_ASSERT(!s->hold == !s->patience.armed && !s->now.peer == !s->give);
  NEAP_ASSERT(!s->hold || s->give >= GIVE_TOLD);
  NEAP_ASSERT(s->queued <= STATE_QUEUE && (s->give || state_first_due(s) == s->queued));
}

const struct neap_class neap_state_transfer = {
  .name = "state_transfer",
  .doc = "A member gets the state of the group, and nothing twice or never.",
  .requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo digest view",
  .provides = "state",
  .breaks = "jgroups5",
  .size = sizeof(struct state_transfer),
  .peer_size = sizeof(struct place),
  .peer_gone = state_transfer_peer_gone,
  .headers = state_transfer_headers,
  .attrs = state_transfer_attrs,
  .open = state_transfer_open,
  .up = state_transfer_up,
  .bypass = NEAP_BYPASS_DOWN_MCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = state_transfer_event,
  .close = state_transfer_close,
  .check = state_transfer_check,
};
