/* The messages of JGroups' STATE_TRANSFER, which are used if the other member runs JGroups.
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
 * It then replays the multicasts after H rather than after D, since D can lie between two fragments
 * of a message.
 *
 * The provider reads its state after it has taken D, so the state can include later multicasts.
 * The requester cannot tell which. It flags all that arrive before the state is installed as
 * possibly included.
 *
 * A Neap provider collects the chunks into one response. It cannot learn when the requester has
 * refetched the multicasts after D, so it keeps its hold for a time after the response is acked. */

#include "layers/state_transfer/state_transfer.h"

#include "wire/object.h"

#include <stdio.h>
#include <string.h>

/* JGroups instantiates this class at the requester, with the message as the only argument. */
#define EXCEPTION_CLASS "java.lang.IllegalStateException"

static struct neap_msg *new_message(
  struct state_transfer *s, struct neap_peer *to, unsigned flags, struct neap_state_hdr hdr)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, flags);
  *neap_state_hdr_put(m, &s->layer) = hdr;
  return m;
}

/* Asks `to` for its state. */
void state_jgroups_send_request(struct state_transfer *s, struct neap_peer *to)
{
  unsigned flags = NEAP_OOB | NEAP_DONT_BUNDLE | NEAP_SKIP_BARRIER;
  struct neap_state_hdr hdr = {.type = NEAP_STATE_JGROUPS_REQ};
  neap_pass_down_msg(&s->layer, new_message(s, to, flags, hdr));
}

/* ---- Exceptions ---- */

/* Makes the pending getState call of `to` throw an exception with the message `reason`. */
void state_jgroups_send_exception(
  struct state_transfer *s, struct neap_peer *to, const char *reason)
{
  static const uint8_t no_frames[2];
  char text[NEAP_EVENT_TEXT];
  uint8_t bytes[2 * NEAP_EVENT_TEXT];
  snprintf(text, sizeof text, "%s", reason);
  for (char *at = text; *at; at++)
    if (*at & 0x80) *at = '?'; /* Java rejects a string that is not valid modified UTF-8. */
  struct neap_exception exception = {.class = neap_text_slice(EXCEPTION_CLASS),
    .message = neap_text_slice(text),
    .frames = {no_frames, sizeof no_frames}};
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  unsigned count;
  const struct neap_field *fields = neap_exception_fields(&count);
  neap_fields_write(&w, fields, count, &exception);
  NEAP_ASSERT(!w.full);
  struct neap_msg *m =
    new_message(s, to, NEAP_NO_FC, (struct neap_state_hdr){.type = NEAP_STATE_JGROUPS_EX});
  neap_msg_init_body(m, bytes, (uint32_t)(w.at - bytes));
  neap_pass_down_msg(&s->layer, m);
}

/* Writes a description of the exception in `m`, which may be malformed, to `reason`.
 *
 * JGroups wraps the application's exception in one of its own, so this reports the last cause. */
void state_jgroups_read_exception(const struct neap_msg *m, char *reason, size_t size)
{
  struct neap_reader r = neap_reader_of(m->body, m->len);
  unsigned count;
  const struct neap_field *fields = neap_exception_fields(&count);
  snprintf(reason, size, "the state provider threw an exception");
  for (bool more = true; more;) {
    struct neap_exception e = {0};
    neap_fields_read(&r, fields, count, &e);
    if (r.fault || !e.class.len) return;
    snprintf(reason, size, "the state provider threw %.*s%s%.*s", (int)e.class.len,
      (const char *)e.class.at, e.message.len ? ": " : "", (int)e.message.len,
      e.message.len ? (const char *)e.message.at : "");
    more = e.more;
  }
}

/* ---- Building the response ---- */

/* Appends bytes to the state in *collected, which may be NULL and is replaced if it is full. */
void state_jgroups_append(
  struct state_transfer *s, struct neap_slab **collected, const void *bytes, uint32_t len)
{
  struct neap_world *world = neap_world_of(&s->layer);
  struct neap_slab *old = *collected;
  uint32_t used = old ? old->used : 0;
  if (!old || old->size - used < len) {
    *collected = neap_slab_new(world, 2 * used + len);
    if (old) {
      memcpy((*collected)->at, old->at, used);
      neap_slab_free(world, old);
    }
  }
  if (len) memcpy((*collected)->at + used, bytes, len);
  (*collected)->used = used + len;
}

/* Frees *collected, if any, and sets it to NULL. */
void state_jgroups_free_collected(struct state_transfer *s, struct neap_slab **collected)
{
  if (*collected) neap_slab_free(neap_world_of(&s->layer), *collected);
  *collected = NULL;
}

/* Sends the collected state and its digest to `to`, and frees *collected. The layer gets a
 * msg_consumed event with `tag` when the message has been acked or discarded. */
void state_jgroups_send_response(struct state_transfer *s, struct neap_peer *to,
  struct neap_slab **collected, const struct neap_digest *start_digest, uint64_t tag)
{
  uint32_t state_len = *collected ? (*collected)->used : 0;
  uint8_t digest[STATE_DIGEST_BYTES_MAX];
  struct neap_writer w = {digest, digest + sizeof digest, false};
  neap_write_digest(&w, start_digest);
  NEAP_ASSERT(!w.full);
  state_jgroups_append(s, collected, digest, (uint32_t)(w.at - digest));
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, NEAP_NO_FC);
  neap_msg_set_slice(m, *collected, (*collected)->at, (*collected)->used);
  *neap_state_hdr_put(m, &s->layer) = (struct neap_state_hdr){
    .type = NEAP_STATE_JGROUPS_RSP, .digest = neap_msg_split_body(m, state_len)};
  state_jgroups_free_collected(s, collected);
  neap_msg_watch(&s->layer, m, tag, 0);
  neap_pass_down_msg(&s->layer, m);
}

/* ---- Digests of a JGroups provider ---- */

/* Returns the digest of the response `m`, owned by the caller. Returns NULL and counts the message
 * as malformed if the digest is missing or invalid. */
struct neap_digest *state_jgroups_read_digest(struct state_transfer *s, const struct neap_msg *m)
{
  struct neap_slice bytes = neap_state_hdr_get(m, &s->layer)->digest;
  struct neap_reader r = neap_reader_of(bytes.at, bytes.len);
  struct neap_digest *digest = neap_read_digest(&r, s->layer.stack);
  s->metrics.malformed += !digest;
  return digest;
}

/* Returns true if `digest` lacks a multicast that `held_digest` covers. */
bool state_jgroups_is_behind(
  const struct neap_digest *held_digest, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < held_digest->count; i++) {
    const struct neap_digest_entry *held = &held_digest->entries[i];
    const struct neap_digest_entry *entry = neap_digest_find(digest, held->peer);
    if ((entry ? entry->delivered : 0) < held->delivered) return true;
  }
  return false;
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

/* Returns an estimate of the end digest, owned by the caller. It covers the multicasts that the
 * provider had received at the start, and those in the requester's `buffer`. */
struct neap_digest *state_jgroups_end_digest(
  const struct neap_digest *start_digest, const struct neap_queue *buffer)
{
  struct neap_digest *digest = neap_digest_new(start_digest->count);
  for (uint32_t i = 0; i < start_digest->count; i++) {
    struct neap_digest_entry entry = start_digest->entries[i];
    entry.delivered = entry.received;
    neap_digest_add(digest, entry);
  }
  for (const struct neap_queue_item *item = buffer->first; item; item = item->next)
    raise_to_buffered(digest, &item->batch);
  return digest;
}
