/* Defers a view until the names and physical addresses of its new members are known.
 *
 * They usually are: a joiner receives the names with its join response, and the other members have
 * seen its discovery request. Otherwise the discovery layer looks them up, for at most
 * name_timeout. After that the member's address is shown instead of its name, and the transport
 * looks up the physical address when it first needs it.
 *
 * While a view is deferred, and before the first view, incoming messages are queued so that they do
 * not overtake the view. So are the `stored` events that report their arrival to rsvp. Queued
 * reliable messages have not been acked, so the senders' windows limit their number. Unreliable
 * messages are dropped when the queue is full. */

#include "layers/gms/gms.h"

#include <stdlib.h>

enum {
  /* Number of attempts to look up a new member's name. Requests can be lost, so the attempts are
   * spread evenly over name_timeout. */
  MAX_LOOKUPS = 4,
  /* Incoming messages are queued while a view waits for member names. Once this many are queued,
   * further unreliable messages are dropped. */
  MAX_DEFERRED = 1024,
};

static bool is_resolved(const struct gms *g, const struct neap_peer *peer)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  return peer->self || (peer->name[0] && p && p->resolved);
}

/* Returns true if the names and physical addresses of all new members of `view` are known. Older
 * members are not checked, so that one failed lookup does not delay every later view. */
static bool all_resolved(const struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (!is_resolved(g, view->joined[i])) return false;
  return true;
}

static bool is_deferring(const struct gms *g)
{
  return !g->has_delivered_view || g->deferred.view;
}

/* Removes and returns the oldest deferred event. The queue must not be empty. */
static struct neap_event *pop_event(struct gms *g)
{
  struct neap_event *queued = g->deferred.events;
  g->deferred.events = queued->next;
  if (!g->deferred.events) g->deferred.last_event = NULL;
  return queued;
}

bool gms_defer_event(struct gms *g, struct neap_event *event)
{
  if (event->kind != NEAP_EVENT_STORED || !is_deferring(g)) return false;
  struct neap_event *queued = malloc(sizeof *queued);
  NEAP_ASSERT(queued);
  *queued = *event;
  queued->next = NULL;
  *(g->deferred.last_event ? &g->deferred.last_event->next : &g->deferred.events) = queued;
  g->deferred.last_event = queued;
  *event = (struct neap_event){.kind = queued->kind}; /* The queued copy now owns the references. */
  return true;
}

void gms_free_deferred_events(struct gms *g)
{
  while (g->deferred.events) {
    struct neap_event *queued = pop_event(g);
    neap_event_release(queued);
    free(queued);
  }
}

void gms_update_bypass(struct gms *g)
{
  g->layer.bypass_disabled = is_deferring(g);
}

static void deliver_events(struct gms *g)
{
  while (g->deferred.events) {
    struct neap_event *queued = pop_event(g);
    neap_event_up(&g->layer, queued);
    free(queued);
  }
}

/* Passes up the view that was waiting for its new members' names. Then passes up the events and
 * messages that arrived during the wait. */
static void deliver_deferred(struct gms *g)
{
  struct neap_event event = NEAP_EVENT(view, .view = g->deferred.view);
  neap_timer_stop(&g->deferred.timer);
  for (uint32_t i = 0; i < g->deferred.view->joined_count; i++)
    g->metrics.name_timeouts += !g->deferred.view->joined[i]->name[0];
  g->deferred.view = NULL;
  g->has_delivered_view = true;
  gms_update_bypass(g);
  neap_event_up(&g->layer, &event);
  deliver_events(g);
  neap_pass_up(&g->layer, &g->deferred.messages);
}

void gms_on_name_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  if (!g->deferred.lookups_left) {
    deliver_deferred(g);
    return;
  }
  g->deferred.lookups_left--;
  for (uint32_t i = 0; i < g->deferred.view->joined_count; i++) {
    struct neap_event event = NEAP_EVENT(resolve_peer);
    if (is_resolved(g, g->deferred.view->joined[i])) continue;
    event.resolve_peer.peer = neap_peer_ref(g->deferred.view->joined[i]);
    neap_event_down(layer, &event);
  }
  neap_timer_start(layer, timer, g->params.name_timeout / MAX_LOOKUPS);
}

void gms_flush_deferred(struct gms *g)
{
  if (g->deferred.view) deliver_deferred(g);
}

void gms_on_connection_opened(struct gms *g, const struct neap_peer *peer)
{
  const struct neap_msg *m = g->deferred.messages.first;
  while (m && !(m->to && m->from == peer)) m = m->next;
  if (m) gms_flush_deferred(g);
}

void gms_deliver_view(struct gms *g, struct neap_view *view)
{
  /* Only one view can wait for name lookups. If an earlier view is waiting, pass it up now. */
  gms_flush_deferred(g);
  g->deferred.view = neap_view_ref(view);
  gms_update_bypass(g);
  g->deferred.lookups_left = g->params.name_timeout && !all_resolved(g, view) ? MAX_LOOKUPS : 0;
  gms_on_name_timer(&g->layer, &g->deferred.timer);
}

void gms_on_peer_resolved(struct gms *g, struct neap_peer *peer)
{
  gms_peer_state(g, peer)->resolved = true;
  if (gms_view(g)) gms_update_view_gauges(g);
  if (g->deferred.view && all_resolved(g, g->deferred.view)) deliver_deferred(g);
}

void gms_deliver_messages(struct gms *g, struct neap_batch *batch)
{
  if (!is_deferring(g)) {
    neap_pass_up(&g->layer, batch);
    return;
  }
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!neap_msg_is_reliable(m) && g->deferred.messages.count >= MAX_DEFERRED) {
      g->metrics.dropped_early++;
      neap_msg_free(m);
    } else {
      neap_batch_push(&g->deferred.messages, m);
    }
  }
}
