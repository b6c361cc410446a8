/* Defers a view until the names, physical addresses and metadata of its new members are known.
 *
 * They usually are: among Neap members, a join response or a view carries the names, and the
 * members have seen the joiner's discovery request. Otherwise the discovery layer looks them up,
 * for at most name_timeout. After that the member's address is shown instead of its name, and the
 * transport looks up the physical address when it first needs it. details.c supplies the
 * metadata, and the physical addresses of members that do not answer. If that times out too, the
 * requests continue in the background.
 *
 * While a view is deferred, and before the first view, incoming messages are queued so that they do
 * not overtake the view. So are the events that must stay in order with them, and later
 * views, which then wait in their turn. Queued reliable messages have not been acked, so the
 * senders' windows limit their number. Unreliable messages are dropped when the queue is full. */

#include "layers/gms/gms.h"

#include <string.h>

/* Interval between requests for details that a delivered view lacks. The value is a guess. */
#define RETRY_INTERVAL NEAP_S(1)

enum {
  /* Requests can be lost, so name_timeout is divided into steps, each of which repeats those for
   * details. At 20 % loss, all 16 fail about once in ten million times. */
  WAIT_STEPS = 16,
  /* Lookups of names are multicasts, and are repeated less often. */
  STEPS_PER_LOOKUP = 4,
  /* Unlike a name, metadata has no substitute, so a view waits this many timeouts for it. By
   * default that covers a satellite link, or three retransmission timeouts of TCP. */
  METADATA_TIMEOUTS = 10,
  /* Number of views that can queue behind a deferred one before its wait is cut short. A guess. */
  MAX_LATER_VIEWS = 8,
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

/* Adds the names of the current view's joiners, which are its last members, and the reasons for its
 * exclusions to the VIEW message `m`. Its receivers must be able to read extensions. */
void gms_annotate_view(struct gms *g, struct neap_msg *m)
{
  const struct neap_view *view = gms_view(g);
  uint8_t bytes[MAX_NAME_BYTES + NEAP_MEMBERS_MAX];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_slice reasons = gms_store_reasons(g, m);
  if (!view->joined_count && !reasons.len) return;
  gms_write_names(&w, view->members + view->count - view->joined_count, view->joined_count);
  *neap_gms_ext_hdr_put(m, &g->layer) =
    (struct neap_gms_ext_hdr){.type = reasons.len ? NEAP_GMS_REASONS : NEAP_GMS_NAMES,
      .names = neap_msg_store(m, bytes, (uint32_t)(w.at - bytes)),
      .reasons = reasons};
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

/* Returns true if the deferred view need not wait any longer. If a later view is queued, it waits
 * only for details. Older members are not checked, so that one failed lookup does not delay every
 * later view. */
static bool is_ready(const struct gms *g)
{
  const struct neap_view *view = g->deferred.view;
  for (uint32_t i = 0; i < view->joined_count; i++) {
    if (!gms_has_details(view->joined[i])) return false;
    if (!g->deferred.later_views && !is_resolved(g, view->joined[i])) return false;
  }
  return true;
}

/* Returns the number of steps without progress after which the deferred view is passed up. */
static unsigned max_idle_steps(const struct gms *g)
{
  const struct neap_view *view = g->deferred.view;
  if (!g->params.name_timeout) return 0;
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (!neap_peer_metadata(view->joined[i]) && neap_in_view(gms_view(g), view->joined[i]))
      return METADATA_TIMEOUTS * WAIT_STEPS;
  return WAIT_STEPS;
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

/* Counts and logs the new members of `view` whose lookups have failed. */
static void report_timeouts(struct gms *g, const struct neap_view *view)
{
  char name[NEAP_ADDR_TEXT];
  for (uint32_t i = 0; i < view->joined_count; i++) {
    const struct neap_peer *peer = view->joined[i];
    g->metrics.name_timeouts += !peer->name[0];
    if (gms_has_details(peer)) continue;
    g->metrics.detail_timeouts++;
    neap_layer_log(
      &g->layer, &(struct neap_record){NEAP_LEVEL_WARNING, "incomplete_view",
                   "the view lacks a member's IP address or metadata; see gms.name_timeout",
                   .fields = {{"peer", neap_peer_text(peer, name)}}});
    neap_timer_reduce(&g->layer, &g->deferred.retry_timer, RETRY_INTERVAL);
  }
}

/* Makes `view` the one that waits, and passes it up if it need not. Takes ownership of it. */
static void start_wait(struct gms *g, struct neap_view *view)
{
  g->deferred.view = view;
  g->deferred.step = g->deferred.idle_steps = 0;
  gms_update_bypass(g);
  gms_on_name_timer(&g->layer, &g->deferred.timer);
}

/* Passes up the events and messages that arrived during the wait, up to the next view, if any. */
static void pass_queued(struct gms *g)
{
  struct neap_queue *queue = &g->deferred.queue;
  while (queue->first) {
    if (!queue->first->batch.first && queue->first->event.kind == NEAP_EVENT_VIEW) {
      g->deferred.later_views--;
      start_wait(g, neap_queue_take_event(queue).view.view);
      return;
    }
    neap_queue_pass_first(queue, &g->layer, neap_pass_up);
  }
}

/* Passes up the view that was waiting, and what is queued behind it. */
static void deliver_deferred(struct gms *g)
{
  struct neap_event event = NEAP_EVENT(view, .view = g->deferred.view);
  neap_timer_stop(&g->deferred.timer);
  report_timeouts(g, g->deferred.view);
  g->deferred.view = NULL;
  g->has_delivered_view = true;
  gms_update_bypass(g);
  neap_event_up(&g->layer, &event);
  pass_queued(g);
}

static void look_up(struct gms *g, struct neap_peer *peer)
{
  neap_event_down(&g->layer, &NEAP_EVENT(resolve_peer, .peer = neap_peer_ref(peer)));
}

/* Runs while a view waits for the names or details of its new members. Asks for those that are
 * still unknown. After the last attempt, passes the view up without them. */
void gms_on_name_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  const struct neap_view *view = g->deferred.view;
  unsigned step = g->deferred.step++;
  unsigned idle_steps = g->deferred.idle_steps++;
  if (is_ready(g) || idle_steps >= max_idle_steps(g)) {
    deliver_deferred(g);
    return;
  }
  bool is_lookup_due = step % STEPS_PER_LOOKUP == 0;
  for (uint32_t i = 0; is_lookup_due && i < view->joined_count; i++)
    if (!is_resolved(g, view->joined[i])) look_up(g, view->joined[i]);
  /* The first lookup usually finds the physical addresses. */
  if (is_lookup_due || idle_steps < WAIT_STEPS)
    gms_request_details(g, view, step < STEPS_PER_LOOKUP);
  neap_timer_start(layer, timer, g->params.name_timeout / WAIT_STEPS);
}

/* Keeps asking for the details that the current view lacks, after its wait has timed out. */
void gms_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  const struct neap_view *view = gms_view(g);
  for (uint32_t i = 0; i < view->count; i++) {
    if (!view->members[i]->physical_addr.kind) look_up(g, view->members[i]);
    if (!gms_has_details(view->members[i])) neap_timer_reduce(layer, timer, RETRY_INTERVAL);
  }
  gms_request_details(g, view, false);
}

/* Passes up all deferred views at once, with the events and messages queued behind them. */
void gms_deliver_all_deferred(struct gms *g)
{
  while (g->deferred.view) deliver_deferred(g);
}

/* Passes `view` up the stack after the earlier ones, once the names and details of its new members
 * are known or their lookup has timed out. */
void gms_deliver_view(struct gms *g, struct neap_view *view)
{
  if (!g->deferred.view) {
    start_wait(g, neap_view_ref(view));
    return;
  }
  neap_queue_push_event(&g->deferred.queue, &NEAP_EVENT(view, .view = view));
  g->deferred.later_views++;
  if (is_ready(g) || g->deferred.later_views > MAX_LATER_VIEWS) deliver_deferred(g);
}

/* Records that discovery has found the name or physical address of a peer. If a view was waiting
 * only for this lookup, passes that view up. */
void gms_on_peer_resolved(struct gms *g, const struct neap_peer_resolved_event *event)
{
  gms_peer_state(g, event->peer)->resolved = true;
  if (event->addr.kind == NEAP_ADDR_IP) event->peer->physical_addr = event->addr;
  if (gms_view(g)) gms_update_view_gauges(g);
  if (g->deferred.view && is_ready(g)) deliver_deferred(g);
}

/* Like gms_on_peer_resolved(), for the details of `peer`. Progress restarts the timeout, because
 * the metadata of a large group can take longer to fetch. */
void gms_on_details_stored(struct gms *g, const struct neap_peer *peer, bool is_progress)
{
  if (!neap_in_view(g->deferred.view, peer)) return;
  if (is_progress) g->deferred.idle_steps = 0;
  if (is_ready(g)) deliver_deferred(g);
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
