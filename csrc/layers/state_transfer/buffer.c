/* The limit on the multicasts that wait for a transfer: those that the requester buffers until the
 * state is installed, and those that a pause defers at either member.
 *
 * Up to max_buffered_bytes, a waiting multicast is reported to the layers below as processed. They
 * ack it and return its credits, so its sender continues, however small its windows are. Later ones
 * are not reported, so each sender blocks within one window, as it would for a slow application.
 *
 * A digest cannot tell that the application has yet to process a reported multicast. The layer
 * therefore counts those that have waited, and provides no digest until they have been freed.
 *
 * Invariant: unless `backpressure` is set, all waiting multicasts have been reported. */

#include "layers/state_transfer/requester.h"

/* A message counts as at least this many bytes, so that the limit bounds the number of descriptors
 * too. A guess. */
enum { MIN_MESSAGE_BYTES = 64 };

static bool is_full(const struct state_transfer *s)
{
  const struct neap_queue *buffer = &s->requester->buffer, *deferred = &s->pause.deferred;
  uint64_t messages = buffer->messages + deferred->messages;
  return neap_max(buffer->bytes + deferred->bytes, messages * MIN_MESSAGE_BYTES) >
         s->params.max_buffered_bytes;
}

/* Accounts for a multicast that has just been added to one of the two queues. */
void state_on_buffered(struct state_transfer *s, struct neap_msg *m)
{
  neap_msg_compact(m); /* Its packet may share a slab with chunks of state. */
  neap_msg_watch(&s->layer, m, STATE_BUFFERED_TAG, 0);
  s->unprocessed++;
  s->metrics.total_buffered++;
  if (!s->backpressure && is_full(s)) {
    s->backpressure = true;
    s->metrics.backpressure_events++;
  }
  if (!s->backpressure) neap_msg_report_processed(m);
}

static void report_all(const struct neap_queue *queue)
{
  for (const struct neap_queue_item *item = queue->first; item; item = item->next)
    for (struct neap_msg *m = item->batch.first; m; m = m->next) neap_msg_report_processed(m);
}

/* Ends the backpressure if the queues have shrunk or the limit has been raised. */
void state_update_backpressure(struct state_transfer *s)
{
  if (!s->backpressure || is_full(s)) return;
  s->backpressure = false;
  report_all(&s->requester->buffer);
  report_all(&s->pause.deferred);
}
