/* The switch between ack and nak mode; see mode_switch.h. */

#include "reliable/mode_switch.h"

#include <stdio.h>

#include "base/minmax.h"

/* Returns the number of pending members, and adds them to `list` unless that is NULL. */
static uint32_t find_pending(const struct neap_mode_switch *s, struct neap_member_list *list)
{
  const struct neap_layer *layer = s->limit.timer.layer;
  uint32_t count = 0;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    struct neap_peer *member = layer->view->members[i];
    if (!s->pending_at(layer, member)) continue;
    if (list) neap_member_list_add(list, (struct neap_member_info){.peer = member});
    count++;
  }
  return count;
}

static void report(struct neap_mode_switch *s, int code)
{
  struct neap_layer *layer = s->limit.timer.layer;
  struct neap_member_list *missing = neap_member_list_new(layer->view ? layer->view->count : 0);
  find_pending(s, missing);
  struct neap_event event = NEAP_EVENT(reconfig_done, .code = code, .missing = missing);
  snprintf(event.reconfig_done.layer, sizeof event.reconfig_done.layer, "%s", layer->name);
  if (s->is_awaited) s->completed++;
  s->is_awaited = false;
  neap_timer_stop(&s->limit.timer);
  neap_event_up(layer, &event);
}

/* Returns when the messages ahead of MODE last moved, for the member that is most idle. */
static uint64_t progress_at(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_mode_switch *s = NEAP_CONTAINER_OF(timer, struct neap_mode_switch, limit.timer);
  uint64_t at = neap_now(layer);
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct neap_progress *progress = s->pending_at(layer, layer->view->members[i]);
    if (progress) at = neap_min(at, progress->sent_at);
  }
  return at;
}

static void on_timeout(struct neap_layer *layer, struct neap_timer *timer)
{
  report(NEAP_CONTAINER_OF(timer, struct neap_mode_switch, limit.timer), NEAP_TIMEOUT);
}

void neap_mode_switch_init(
  struct neap_mode_switch *s, struct neap_layer *layer, neap_mode_pending_fn *pending_at)
{
  s->pending_at = pending_at;
  neap_progress_timer_init(&s->limit, layer->stack, layer, progress_at, on_timeout);
}

void neap_mode_switch_await(struct neap_mode_switch *s)
{
  s->is_awaited = true;
  neap_progress_timer_start(&s->limit, s->timeout);
  neap_mode_switch_update(s);
}

void neap_mode_switch_update(struct neap_mode_switch *s)
{
  /* A caller may have begun to wait after a timeout or a merge, so late acks are reported too. */
  bool was_pending = s->is_awaited || s->pending;
  s->pending = find_pending(s, NULL);
  if (was_pending && !s->pending) report(s, NEAP_OK);
}

void neap_mode_switch_check(const struct neap_mode_switch *s)
{
  NEAP_ASSERT(s->pending == find_pending(s, NULL));
  NEAP_ASSERT(!s->is_awaited || s->pending);
  NEAP_ASSERT(!s->is_awaited || s->limit.timer.armed || !s->limit.timeout);
}
