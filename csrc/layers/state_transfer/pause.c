/* Pauses delivery at a view boundary, on a stack with virtual synchrony. On any stack, also defers
 * the multicasts that arrive while the provider reads its state.
 *
 * During a pause, reliable multicasts, views and the events that depend on their order are deferred
 * in one queue. The member still takes part in flushes, so a pause does not delay the views of
 * others. Unicasts pass, because they share their streams with the transfer.
 *
 *     from below   view 4  m1  block  m2  view 5  unblock  m3
 *     passed up    view 4      block                           | m1  m2  view 5  unblock  m3
 *                         \_______________ pause ______________/
 *
 * block passes at once, and unblock waits for the deferred views. The application therefore never
 * sends a multicast in a view that it has not seen.
 *
 * max_buffered_bytes and the senders' windows limit the queue (buffer.c). Only members that come
 * and go can extend it further, which DEFERRED_VIEWS_MAX limits.
 *
 * Invariant: between handlers, the queue is empty unless `paused` is set. */

#include "layers/state_transfer/provider.h"
#include "layers/state_transfer/requester.h"

/* With more deferred views than this, the transfers that cause the pause are restarted. It allows
 * for one flush per member of a large group that joins at once, and is otherwise a guess. */
enum { DEFERRED_VIEWS_MAX = 256 };

/* Takes ownership of a batch during a pause. Defers its reliable multicasts, and passes the other
 * messages up. */
void state_defer_multicasts(struct state_transfer *s, struct neap_batch *batch)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!state_is_reliable_mcast(m)) {
      neap_batch_push(&out, m);
      continue;
    }
    neap_queue_push(&s->pause.deferred, m);
    state_on_buffered(s, m);
  }
  neap_pass_up(&s->layer, &out);
}

/* Queues a copy of `event` behind the deferred multicasts, for state_update_pause() to pass up. */
void state_defer_event(struct state_transfer *s, const struct neap_event *event)
{
  neap_queue_push_event(&s->pause.deferred, event);
  s->pause.deferred_views += event->kind == NEAP_EVENT_VIEW;
}

static void pass_first(struct state_transfer *s)
{
  const struct neap_queue_item *item = s->pause.deferred.first;
  if (!item->batch.first && item->event.kind == NEAP_EVENT_VIEW) {
    s->pause.delivered_view = item->event.view.view->number;
    s->pause.deferred_views--;
  }
  neap_queue_pass_first(&s->pause.deferred, &s->layer, state_deliver);
}

/* Passes deferred multicasts and events up until a transfer needs a pause, and serves the requests
 * that wait for them. */
void state_update_pause(struct state_transfer *s)
{
  if (s->pause.deferred_views > DEFERRED_VIEWS_MAX) {
    const char *reason = "too many views were installed during the state transfer";
    state_provide_end_pause(s->provider, reason);
    state_fetch_end_pause(s->requester, reason);
  }
  for (;;) {
    if (s->pause.app_blocked && !s->pause.in_flush && !s->pause.deferred_views) {
      s->pause.app_blocked = false;
      state_notify(s, NEAP_EVENT(unblock));
    }
    state_serve_next(s->provider);
    s->pause.paused =
      state_fetch_needs_pause(s->requester) || state_provide_needs_pause(s->provider);
    if (s->pause.paused || !s->pause.deferred.first) return;
    pass_first(s);
  }
}
