/* Defers a view until the names and physical addresses of its new members are known.
 *
 * They usually are: among Neap members, a join response or a view carries the names, and the
 * members have seen the joiner's discovery request. Otherwise the discovery layer looks them up,
 * for at most name_timeout. After that the member's address is shown instead of its name, and the
 * transport looks up the physical address when it first needs it.
 *
 * While a view is deferred, and before the first view, incoming messages are queued so that they do
 * not overtake the view. So are the events that must stay in order with them. Queued
 * reliable messages have not been acked, so the senders' windows limit their number. Unreliable
 * messages are dropped when the queue is full. */

#include "layers/gms/gms.h"

#include <string.h>

enum {
  /* Number of attempts to look up a new member's name. Requests can be lost, so the attempts are
   * spread evenly over name_timeout. */
  MAX_LOOKUPS = 4,
  /* Incoming messages are queued while a view waits for member names. Once this many are queued,
   * further unreliable messages are dropped. */
  MAX_DEFERRED = 1024,
  /* The total size of the names in a message. With this limit, even a join response for
   * NEAP_MEMBERS_MAX members fits into a slab. */
  MAX_NAME_BYTES = 16384,
};

/* ---- Names in messages ---- */

/* Writes the names of `peers`, each prefixed by its length. A name is written as empty if it would
 * take the total above MAX_NAME_BYTES. */
void gms_write_names(struct neap_writer *w, struct neap_peer *const *peers, uint32_t count)
{
  uint32_t remaining = MAX_NAME_BYTES;
  for (uint32_t i = 0; i < count; i++) {
    uint32_t len = (uint32_t)strlen(peers[i]->name);
    if (len > remaining) len = 0;
    remaining -= len;
    neap_write_u8(w, (uint8_t)len);
    neap_write_bytes(w, peers[i]->name, len);
  }
}

/* Adds the names of the current view's joiners, which are its last members, to the VIEW message
 * `m`. Only Neap members can parse the header. */
void gms_put_names(struct gms *g, struct neap_msg *m)
{
  const struct neap_view *view = gms_view(g);
  uint8_t bytes[MAX_NAME_BYTES + NEAP_MEMBERS_MAX];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  if (!view->joined_count) return;
  gms_write_names(&w, view->members + view->count - view->joined_count, view->joined_count);
  *neap_gms_ext_hdr_put(m, &g->layer) = (struct neap_gms_ext_hdr){
    .type = NEAP_GMS_NAMES, .names = neap_msg_store(m, bytes, (uint32_t)(w.at - bytes))};
}

/* Assigns `names` to the last members of `view`, unless their names are known. */
void gms_read_names(struct neap_slice names, const struct neap_view *view)
{
  struct neap_reader r = neap_reader_of(names.at, names.len), counter = r;
  uint32_t first = view->count;
  for (; first && neap_reader_remaining(&counter) && !counter.fault; first--)
    neap_read_slice(&counter, neap_read_u8(&counter));
  for (uint32_t i = first; i < view->count && !counter.fault; i++) {
    struct neap_slice name = neap_read_slice(&r, neap_read_u8(&r));
    if (name.len && !view->members[i]->name[0])
      neap_peer_set_name(view->members[i], (const char *)name.at, name.len);
  }
}

/* ---- Deferring views ---- */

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

/* Queues a copy of an event from below and returns true, if it must not overtake a view that has
 * yet to be passed up, or the messages behind that view. */
bool gms_defer_event(struct gms *g, const struct neap_event *event)
{
  if (!is_deferring(g)) return false;
  unsigned flags = neap_event_describe(event->kind)->flags;
  /* These events must follow the view, even if no message is queued. */
  if (event->kind != NEAP_EVENT_STORED && !(flags & NEAP_EVF_AFTER_MCASTS_UP))
    return neap_queue_defer(&g->deferred.queue, event);
  neap_queue_push_event(&g->deferred.queue, event);
  return true;
}

/* Sets whether incoming application unicasts may skip this layer. Normally they may. While a view
 * has yet to be passed up they may not, because this layer must queue them behind that view. */
void gms_update_bypass(struct gms *g)
{
  g->layer.bypass_disabled = is_deferring(g);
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
  neap_queue_pass_all(&g->deferred.queue, &g->layer, neap_pass_up);
}

/* Runs while a view waits for the names or physical addresses of its new members. Asks discovery
 * for those that are still unknown. After the last attempt, passes the view up without them. */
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

/* A view is deferred while the names of its new members are being looked up. This passes such a
 * view up at once, followed by the events and messages queued behind it. */
void gms_flush_deferred(struct gms *g)
{
  if (g->deferred.view) deliver_deferred(g);
}

/* Passes `view` up the stack once the names and physical addresses of its new members are known,
 * or after name_timeout at the latest. */
void gms_deliver_view(struct gms *g, struct neap_view *view)
{
  /* Only one view can wait for name lookups. If an earlier view is waiting, pass it up now. */
  gms_flush_deferred(g);
  g->deferred.view = neap_view_ref(view);
  gms_update_bypass(g);
  g->deferred.lookups_left = g->params.name_timeout && !all_resolved(g, view) ? MAX_LOOKUPS : 0;
  gms_on_name_timer(&g->layer, &g->deferred.timer);
}

/* Records that discovery has found the name or physical address of `peer`. If a view was waiting
 * only for this lookup, passes that view up. */
void gms_on_peer_resolved(struct gms *g, struct neap_peer *peer)
{
  gms_peer_state(g, peer)->resolved = true;
  if (gms_view(g)) gms_update_view_gauges(g);
  if (g->deferred.view && all_resolved(g, g->deferred.view)) deliver_deferred(g);
}

/* Passes the messages in `batch` up the stack. Messages must not overtake a view, so they are
 * queued instead before the first view, and while a new view waits for its members' names to be
 * looked up. Takes ownership of the messages and leaves `batch` empty. */
void gms_deliver_messages(struct gms *g, struct neap_batch *batch)
{
  if (!is_deferring(g)) {
    neap_pass_up(&g->layer, batch);
    return;
  }
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!neap_msg_is_reliable(m) && g->deferred.queue.messages >= MAX_DEFERRED) {
      g->metrics.dropped_early++;
      neap_msg_free(m);
    } else {
      neap_queue_push(&g->deferred.queue, m);
    }
  }
}
