/* The protocol of JGroups' STATE_TRANSFER, which is used if the other member runs JGroups.
 *
 *   requester                       provider
 *     |------- REQ -------------------->|
 *     |<------ RSP (digest D, state) ---|   or EX, with a Java exception
 *
 * There is no transfer number, end digest, flow control or confirmation. requester.c and provider.c
 * go through their usual steps, with these differences.
 *
 * A JGroups provider lets multicasts be purged as soon as it has sent the state. A Neap requester
 * therefore protects them itself: it takes its own digest H when it sends the request, and reports
 * nothing beyond H in its acks or stability votes. It repeats the request until D is at least H.
 * It then redelivers the multicasts after H rather than after D, since D can lie between two
 * fragments of a message.
 *
 * The provider reads its state after it has taken D, so the state can include later multicasts.
 * The requester cannot tell which. It flags all that arrive before the state is installed as
 * possibly included.
 *
 * A Neap provider collects the chunks into one response. It cannot learn when the requester has
 * refetched the multicasts after D, so it keeps its hold for a time after the response is acked. */

#include "layers/state_transfer/provider.h"
#include "layers/state_transfer/requester.h"

#include "wire/mutf8.h"
#include "wire/object.h"

#include <stdio.h>
#include <string.h>

/* JGroups instantiates this class at the requester, with the message as the only argument. */
#define EXCEPTION_CLASS "java.lang.IllegalStateException"

/* Time for a JGroups provider to catch up before it is asked again. A guess. */
#define JGROUPS_RETRY_DELAY NEAP_MS(200)

const uint32_t state_jgroups_capabilities = 0; /* JGroups has none of them. */

static struct neap_msg *new_message(
  struct state_transfer *s, struct neap_peer *to, unsigned flags, struct neap_state_hdr hdr)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, flags);
  *neap_state_hdr_put(m, &s->layer) = hdr;
  return m;
}

/* ---- Exceptions ---- */

/* Makes the pending getState call of `to` throw an exception with the message `reason`. */
void state_jgroups_send_exception(
  struct state_transfer *s, struct neap_peer *to, const char *reason)
{
  static const uint8_t no_frames[2];
  char text[2 * NEAP_EVENT_TEXT];
  uint8_t bytes[3 * NEAP_EVENT_TEXT];
  neap_mutf8_printable(neap_text_slice(reason), text, sizeof text);
  struct neap_exception exception = {.class = neap_text_slice(EXCEPTION_CLASS),
    .message = neap_text_slice(text),
    .frames = {no_frames, sizeof no_frames}};
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  unsigned count;
  const struct neap_field *fields = neap_exception_fields(&count);
  neap_fields_write(&w, fields, count, &exception);
  struct neap_msg *m =
    new_message(s, to, NEAP_NO_FC, (struct neap_state_hdr){.type = NEAP_STATE_JGROUPS_EX});
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  neap_pass_down_msg(&s->layer, m);
}

/* Writes a description of the exception in `m`, which may be malformed, to `reason`.
 *
 * JGroups wraps the application's exception in one of its own, so this reports the last cause. */
static void read_exception(const struct neap_msg *m, char *reason, size_t size)
{
  struct neap_reader r = neap_reader_of(m->body, m->len);
  unsigned count;
  const struct neap_field *fields = neap_exception_fields(&count);
  snprintf(reason, size, "the state provider threw an exception");
  for (bool more = true; more;) {
    struct neap_exception e = {0};
    neap_fields_read(&r, fields, count, &e);
    if (r.fault || !e.class.len) return;
    struct neap_text text = neap_text_of(reason, size);
    neap_text_add(&text, "the state provider threw ");
    neap_mutf8_add_printable(&text, e.class);
    if (e.message.len) neap_text_add(&text, ": ");
    neap_mutf8_add_printable(&text, e.message);
    more = e.more;
  }
}

/* ---- Serving a JGroups requester ---- */

/* The request names no view. That of a non-member waits for the next one, which may add it. */
static void on_request(struct provider *p, struct neap_peer *peer)
{
  const struct state_peer *member = neap_peer_state_find(p->layer, peer);
  uint64_t view = p->layer->view->number + !neap_in_view(p->layer->view, peer);
  state_provide_add_request(
    p, (struct request){peer, view, member ? member->last_request_received + 1 : 1, STATE_APPLIED});
}

/* Called on a view change during a transfer. The requester would not ask again, so only a merge
 * ends the transfer. */
void state_jgroups_on_view(struct provider *p)
{
  if (p->layer->view->merged && p->step < PROVIDE_ENDED)
    state_provide_refuse(p, NEAP_RESET, "groups merged during the state transfer");
}

/* Returns the size of the largest state that can be sent to a JGroups member. */
uint64_t state_jgroups_max_state(const struct provider *p)
{
  return neap_min(p->layer->stack->max_body, (uint64_t)UINT32_MAX / 4);
}

/* Appends bytes to p->workarounds.collected, which is replaced if it is full. */
static void collect(struct provider *p, const void *bytes, uint32_t len)
{
  struct neap_world *world = neap_world_of(p->layer);
  struct neap_slab *old = p->workarounds.collected;
  uint32_t used = old ? old->used : 0;
  if (!old || old->size - used < len) {
    p->workarounds.collected = neap_slab_new(world, 2 * used + len);
    if (old) {
      memcpy(p->workarounds.collected->at, old->at, used);
      neap_slab_free(world, old);
    }
  }
  if (len) memcpy(p->workarounds.collected->at + used, bytes, len);
  p->workarounds.collected->used = used + len;
}

/* Frees p->workarounds.collected, if any. */
void state_jgroups_free_collected(struct provider *p)
{
  if (p->workarounds.collected) neap_slab_free(neap_world_of(p->layer), p->workarounds.collected);
  p->workarounds.collected = NULL;
}

/* Sends the collected state and its digest. The layer gets a msg_consumed event with the provide_id
 * when the message has been acked or discarded. */
static void send_response(struct provider *p, uint32_t state_len)
{
  uint8_t digest[STATE_DIGEST_BYTES_MAX];
  struct neap_writer w = {digest, digest + sizeof digest, false};
  neap_write_digest(&w, p->provided_digest);
  collect(p, digest, neap_written(&w, digest));
  struct neap_msg *m = neap_msg_new_internal(p->layer, p->current.peer, NEAP_NO_FC);
  struct neap_slab *collected = p->workarounds.collected;
  neap_msg_set_slice(m, collected, collected->at, collected->used);
  *neap_state_hdr_put(m, p->layer) = (struct neap_state_hdr){
    .type = NEAP_STATE_JGROUPS_RSP, .digest = neap_msg_split_body(m, state_len)};
  state_jgroups_free_collected(p);
  neap_msg_watch(p->layer, m, p->provide_id, 0);
  neap_pass_down_msg(p->layer, m);
  p->shared->metrics.states_sent++;
  p->step = PROVIDE_ENDED;
}

/* Adds `chunk` to the response, or sends the response if `chunk` is NULL. */
void state_jgroups_write(struct provider *p, const struct neap_msg *chunk)
{
  uint32_t state_len = p->workarounds.collected ? p->workarounds.collected->used : 0;
  if (!chunk) {
    send_response(p, state_len);
  } else if ((uint64_t)state_len + chunk->len > state_jgroups_max_state(p)) {
    state_provide_refuse(p, NEAP_TOO_BIG,
      "the state does not fit in one message; raise frag.max_message at the provider");
  } else {
    collect(p, chunk->body, chunk->len);
    p->shared->metrics.bytes_sent += chunk->len;
    state_provide_renew_hold(p);
  }
}

/* Keeps the hold of the current transfer for at least jgroups_hold_time after that transfer. */
static void prolong_hold(struct provider *p)
{
  uint64_t *slot = &p->workarounds.lingering_holds[p->workarounds.lingering_holds[0] ? 1 : 0];
  /* The hold in the second slot has an older digest, so it covers this transfer's multicasts too.
   * Its jgroups_hold_time starts only when the first slot's has ended. */
  if (*slot) return;
  *slot = p->hold_id;
  p->hold_id = 0;
  neap_timer_stop(&p->hold_timer.timer);
  if (!p->workarounds.linger_timer.armed)
    neap_timer_start(p->layer, &p->workarounds.linger_timer, p->shared->params.jgroups_hold_time);
}

/* Ends the transfer `provide_id`, whose response to a JGroups member has been acked. */
void state_jgroups_on_response_acked(struct provider *p, uint64_t provide_id)
{
  if (p->step != PROVIDE_ENDED || provide_id != p->provide_id) return;
  prolong_hold(p);
  state_provide_finish(p);
}

/* Releases the older of p->workarounds.lingering_holds. */
void state_jgroups_on_linger_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct provider *p = ((struct state_transfer *)layer)->provider;
  uint64_t *holds = p->workarounds.lingering_holds;
  neap_event_down(layer, &NEAP_EVENT(release, .hold_id = holds[0]));
  holds[0] = holds[1];
  holds[1] = 0;
  if (holds[0]) neap_timer_start(layer, timer, p->shared->params.jgroups_hold_time);
}

/* ---- Fetching from a JGroups provider ---- */

/* Asks `to` for its state. */
static void send_request(struct state_transfer *s, struct neap_peer *to)
{
  unsigned flags = NEAP_OOB | NEAP_DONT_BUNDLE | NEAP_SKIP_BARRIER;
  struct neap_state_hdr hdr = {.type = NEAP_STATE_JGROUPS_REQ};
  neap_pass_down_msg(&s->layer, new_message(s, to, flags, hdr));
}

/* Takes the hold and asks for the digest H. state_jgroups_on_own_digest() continues. */
void state_jgroups_start_fetch(struct requester *r)
{
  r->provider_view = r->layer->view->number;
  neap_event_down(
    r->layer, &NEAP_EVENT(hold, .hold_id = STATE_REQUESTER_HOLD, .until_release = true));
  neap_query_down(r->layer, &NEAP_EVENT(get_digest, .query_id = r->number));
}

/* Sends the request to a JGroups provider, if `answer` has the digest that it was waiting for. */
void state_jgroups_on_own_digest(struct requester *r, const struct neap_get_digest_event *answer)
{
  if (r->step != FETCH_REQUESTED || answer->query_id != r->number) return;
  r->workarounds.held_digest = neap_digest_ref(answer->digest);
  send_request(r->shared, r->provider);
}

/* Repeats the request to a JGroups provider that was behind. */
void state_jgroups_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct requester *r = ((struct state_transfer *)layer)->requester;
  r->shared->metrics.requests_sent++;
  r->shared->metrics.restarts++;
  send_request(r->shared, r->provider);
}

/* Says why a JGroups provider, which is silent until its whole state is ready, has stalled. */
const char *state_jgroups_describe_stall(const struct requester *r)
{
  if (r->workarounds.provider_is_behind) return "still lacks multicasts that this member has";
  return "sent no state within stall_timeout; it is slow or lacks STATE_TRANSFER";
}

/* Returns the digest after which the redelivery starts: H with a JGroups provider, otherwise D. */
struct neap_digest *state_jgroups_redelivery_start(const struct requester *r)
{
  return r->workarounds.held_digest ? r->workarounds.held_digest : r->start_digest;
}

/* Ends the hold with which this member protects the redelivery for the state of a JGroups
 * provider. */
void state_jgroups_release_own_hold(struct requester *r)
{
  if (neap_peer_is_jgroups(r->provider))
    neap_event_down(r->layer, &NEAP_EVENT(release, .hold_id = STATE_REQUESTER_HOLD));
}

/* Returns true if `digest` lacks a multicast that `held_digest` covers. */
static bool is_behind(const struct neap_digest *held_digest, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < held_digest->count; i++) {
    const struct neap_digest_entry *held = &held_digest->entries[i];
    const struct neap_digest_entry *entry = neap_digest_find(digest, held->peer);
    if ((entry ? entry->delivered : 0) < held->delivered) return true;
  }
  return false;
}

static void on_response(struct requester *r, const struct neap_msg *m)
{
  struct neap_slice bytes = neap_state_hdr_get(m, r->layer)->digest;
  struct neap_reader reader = neap_reader_of(bytes.at, bytes.len);
  struct neap_digest *digest = neap_read_digest(&reader, r->layer->stack);
  if (!digest) {
    r->shared->metrics.malformed++;
    state_fetch_fail_over(r, NEAP_NO_ANSWER, "the state provider sent a malformed digest");
    return;
  }
  /* After a view change, prepare_rewind() restarts the transfer instead. */
  if (r->layer->view->number == r->provider_view && is_behind(r->workarounds.held_digest, digest)) {
    neap_digest_unref(digest);
    r->workarounds.provider_is_behind = true;
    neap_timer_start(r->layer, &r->workarounds.retry_timer, JGROUPS_RETRY_DELAY);
    return;
  }
  neap_timer_stop(&r->workarounds.retry_timer);
  r->workarounds.provider_is_behind = false;
  r->workarounds.response = neap_msg_clone(m); /* Freeing the original acks it. */
  state_fetch_continue(r, digest);
}

/* Processes the response or the exception of a JGroups provider. */
static void on_answer(struct requester *r, const struct neap_msg *m, int type)
{
  char reason[NEAP_EVENT_TEXT];
  if (r->step != FETCH_REQUESTED || m->from != r->provider || !r->workarounds.held_digest) {
    r->shared->metrics.stale++;
  } else if (type == NEAP_STATE_JGROUPS_RSP) {
    on_response(r, m);
  } else {
    read_exception(m, reason, sizeof reason);
    state_fetch_fail_over(r, NEAP_REFUSED, reason);
  }
}

/* Passes the next chunks of a JGroups provider's state to the application, within the window.
 * Returns true if that has completed the state. */
bool state_jgroups_deliver_response(struct requester *r)
{
  const struct neap_msg *state = r->workarounds.response;
  if (!state) return false;
  while (r->bytes_delivered < state->len) {
    if (r->bytes_delivered - r->bytes_consumed >= state_initial_window(r->shared)) return false;
    struct neap_msg *m = neap_msg_new(r->layer->stack);
    uint32_t len =
      (uint32_t)neap_min(r->shared->params.chunk_size, state->len - r->bytes_delivered);
    neap_msg_set_slice(m, state->slab, state->body + r->bytes_delivered, len);
    state_fetch_deliver_chunk(r, m, state->len);
  }
  neap_msg_free(r->workarounds.response);
  r->workarounds.response = NULL;
  r->end_received = true;
  return true;
}

static void raise_to_buffered(struct neap_digest *digest, const struct neap_batch *buffered)
{
  for (const struct neap_msg *m = buffered->first; m; m = m->next) {
    const struct neap_digest_entry *found = neap_digest_find(digest, m->from);
    if (!found) continue;
    struct neap_digest_entry *entry = &digest->entries[found - digest->entries];
    entry->delivered = entry->received = neap_max(entry->received, m->seqno);
  }
}

/* Sets r->end_digest if the provider runs JGroups, which sends none. The estimate covers the
 * multicasts that the provider had received at the start, and those in the requester's buffer. */
void state_jgroups_estimate_end_digest(struct requester *r)
{
  if (!neap_peer_is_jgroups(r->provider)) return;
  r->end_digest = neap_digest_new(r->start_digest->count);
  for (uint32_t i = 0; i < r->start_digest->count; i++) {
    struct neap_digest_entry entry = r->start_digest->entries[i];
    entry.delivered = entry.received;
    neap_digest_add(r->end_digest, entry);
  }
  for (const struct neap_queue_item *item = r->buffer.first; item; item = item->next)
    raise_to_buffered(r->end_digest, &item->batch);
}

/* Releases what this file holds for the attempt that is ending, if anything. */
void state_jgroups_end_fetch(struct requester *r)
{
  if (!r->caught_up) state_jgroups_release_own_hold(r);
  neap_timer_stop(&r->workarounds.retry_timer);
  neap_digest_unref(r->workarounds.held_digest);
  r->workarounds.held_digest = NULL;
  if (r->workarounds.response) neap_msg_free(r->workarounds.response);
  r->workarounds.response = NULL;
  r->workarounds.provider_is_behind = false;
}

/* ---- Dispatch ---- */

/* Dispatches a message with the JGroups header. Takes ownership of m. */
void state_jgroups_on_msg(struct state_transfer *s, struct neap_msg *m)
{
  int type = neap_state_hdr_get(m, &s->layer)->type;
  bool is_valid = s->layer.view && m->to && neap_peer_is_jgroups(m->from);
  if (is_valid && type == NEAP_STATE_JGROUPS_REQ)
    on_request(s->provider, m->from);
  else if (is_valid && (type == NEAP_STATE_JGROUPS_RSP || type == NEAP_STATE_JGROUPS_EX))
    on_answer(s->requester, m, type);
  else
    s->metrics.malformed++;
  neap_msg_free(m);
}
