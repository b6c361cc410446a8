/* names: a view reaches the application with the names and places of its members.
 *
 * A joiner is told all names with the answer to its request, and others know it from
 * its search.  Who is new and whose name or place nobody here knows is asked for it,
 * for at most `name_timeout`; then the address stands for the name, and the place is
 * looked for when there is something to send.  What rises meanwhile waits
 * behind the view, so that views and messages keep their order, and what is said of
 * messages waits with them; before the first view everything waits.  What waits is
 * bounded by the windows of its senders; messages without a window are bounded by
 * number. */

#include "layers/gms/gms.h"

#include <stdlib.h>

/* A question can get lost. */
enum { TRIES = 4 };

static bool is_known(const struct gms *g, const struct neap_peer *peer)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, peer);
  return peer->self || (peer->name[0] && p && p->located);
}

/* Nobody waits twice for a name: only that of a new member. */
static bool all_known(const struct gms *g, const struct neap_view *view)
{
  for (uint32_t i = 0; i < view->joined_count; i++)
    if (!is_known(g, view->joined[i])) return false;
  return true;
}

static bool waits(const struct gms *g)
{
  return !g->risen || g->naming;
}

/* The first word that waits. */
static struct neap_event *take_word(struct gms *g)
{
  struct neap_event *word = g->words;
  g->words = word->next;
  if (!g->words) g->last_word = NULL;
  return word;
}

bool gms_keep_word(struct gms *g, struct neap_event *event)
{
  if (event->kind != NEAP_EVENT_STORED || !waits(g)) return false;
  struct neap_event *word = malloc(sizeof *word);
  NEAP_ASSERT(word);
  *word = *event;
  word->next = NULL;
  *(g->last_word ? &g->last_word->next : &g->words) = word;
  g->last_word = word;
  *event = (struct neap_event){.kind = word->kind};
  return true;
}

void gms_words_drop(struct gms *g)
{
  while (g->words) {
    struct neap_event *word = take_word(g);
    neap_event_release(word);
    free(word);
  }
}

void gms_attend(struct gms *g)
{
  g->layer.bypass_disabled = g->naming || !g->risen;
}

static void words_up(struct gms *g)
{
  while (g->words) {
    struct neap_event *word = take_word(g);
    neap_event_up(&g->layer, word);
    free(word);
  }
}

static void over(struct gms *g)
{
  struct neap_event event = NEAP_EVENT(view, .view = g->naming);
  neap_timer_stop(&g->names);
  for (uint32_t i = 0; i < g->naming->joined_count; i++)
    g->name_timeouts += !g->naming->joined[i]->name[0];
  g->naming = NULL;
  g->risen = true;
  gms_attend(g);
  neap_event_up(&g->layer, &event);
  words_up(g);
  neap_pass_up(&g->layer, &g->early);
}

/* Asks for those who are not known, or gives up. */
void gms_names_step(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  if (!g->names_left) {
    over(g);
    return;
  }
  g->names_left--;
  for (uint32_t i = 0; i < g->naming->joined_count; i++) {
    struct neap_event event = NEAP_EVENT(resolve_peer);
    if (is_known(g, g->naming->joined[i])) continue;
    event.resolve_peer.peer = neap_peer_ref(g->naming->joined[i]);
    neap_event_down(layer, &event);
  }
  neap_timer_start(layer, timer, g->name_timeout / TRIES);
}

void gms_names_flush(struct gms *g)
{
  if (g->naming) over(g);
}

/* What waits of a connection must rise before the word that the next one begins. */
void gms_names_begun(struct gms *g, const struct neap_peer *peer)
{
  const struct neap_msg *m = g->early.first;
  while (m && !(m->to && m->from == peer)) m = m->next;
  if (m) gms_names_flush(g);
}

void gms_names_start(struct gms *g, struct neap_view *view)
{
  gms_names_flush(g); /* Views do not queue: this one is newer. */
  g->naming = neap_view_ref(view);
  gms_attend(g);
  g->names_left = g->name_timeout && !all_known(g, view) ? TRIES : 0;
  gms_names_step(&g->layer, &g->names);
}

void gms_named(struct gms *g, struct neap_peer *peer)
{
  gms_peer_of(g, peer)->located = true;
  if (gms_view(g)) gms_show(g);
  if (g->naming && all_known(g, g->naming)) over(g);
}

void gms_rise(struct gms *g, struct neap_batch *batch)
{
  if (!waits(g)) {
    neap_pass_up(&g->layer, batch);
    return;
  }
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) {
    if (!m->receipts && g->early.count >= GMS_EARLY) {
      g->dropped_early++;
      neap_msg_free(m);
    } else {
      neap_batch_push(&g->early, m);
    }
  }
}
