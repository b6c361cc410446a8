/* check_settings: watches what is promised by `settings`.
 *
 * What the group has set gets only newer at each member; one epoch of one coordinator is the same
 * table everywhere; and who is told that a change is made finds it made at everybody who was there
 * when it was asked for and is in its view.  Put it above the layer that gives settings.  What is
 * wrong it tells the oracle. */

#include "debug/oracle.h"

#include <string.h>

enum { ASKED = 16, TABLE = 4096 };

struct asked {
  uint32_t ticket;
  uint64_t time;
};

struct check_settings {
  struct neap_layer layer;
  uint64_t tables_checked, changes_checked; /* counters */
  struct neap_checker judge;
  uint64_t came; /* time of the first view */
  uint64_t epoch;
  struct neap_addr creator;
  char table[TABLE];
  struct asked asked[ASKED]; /* the last ones */
  unsigned next;
};

#define AT(member) offsetof(struct check_settings, member)
static const struct neap_attr check_settings_attrs[] = {
  {NEAP_COUNTER, "tables_checked", AT(tables_checked), "tables",
    .doc = "Versions of the group settings that were checked for consistency."},
  {NEAP_COUNTER, "changes_checked", AT(changes_checked), "changes",
    .doc = "Group changes that were checked after being reported as committed."},
  {NEAP_END},
};

static void look_table(struct check_settings *c, const struct neap_settings_changed_event *event)
{
  const struct neap_msg *m = event->msg;
  struct neap_layer *layer = &c->layer;
  char who[NEAP_ADDR_TEXT];
  int order = event->epoch < c->epoch   ? -1
              : event->epoch > c->epoch ? 1
                                        : neap_addr_compare(&event->creator, &c->creator);
  c->tables_checked++;
  if (order <= 0)
    neap_checker_violation(layer, "set what the group had set in epoch %llu, after epoch %llu",
      (unsigned long long)event->epoch, (unsigned long long)c->epoch);
  c->epoch = event->epoch;
  c->creator = event->creator;
  memset(c->table, 0, sizeof c->table);
  if (m && m->len) memcpy(c->table, m->body, m->len < TABLE ? m->len : TABLE - 1);
  for (struct neap_checker *at = NULL; (at = neap_checker_next(layer, at));) {
    const struct check_settings *other = (const struct check_settings *)at->layer;
    if (other->epoch == c->epoch && neap_addr_equal(&other->creator, &c->creator) &&
        strcmp(other->table, c->table))
      neap_checker_violation(layer, "epoch %llu is another one at %s", (unsigned long long)c->epoch,
        neap_peer_text(neap_self(at->layer), who));
  }
}

/* A change is made, and all have it: who was there when it was asked for, and is in this view. */
static void look_end(struct check_settings *c, const struct neap_settings_done_event *event)
{
  const struct neap_view *mine = c->layer.view;
  char who[NEAP_ADDR_TEXT];
  uint64_t asked = UINT64_MAX;
  for (unsigned i = 0; i < ASKED; i++)
    if (c->asked[i].ticket == event->request_id) asked = c->asked[i].time;
  c->changes_checked++;
  for (struct neap_checker *at = NULL;
       asked != UINT64_MAX && (at = neap_checker_next(&c->layer, at));) {
    const struct check_settings *other = (const struct check_settings *)at->layer;
    const struct neap_view *view = at->layer->view;
    if (!view || other->came >= asked || other->epoch >= event->epoch) continue;
    if (view->number != mine->number || !neap_addr_equal(&view->creator, &mine->creator)) continue;
    neap_checker_violation(&c->layer, "was told that epoch %llu is made, and %s has %llu",
      (unsigned long long)event->epoch, neap_peer_text(neap_self(at->layer), who),
      (unsigned long long)other->epoch);
  }
}

static int check_settings_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct check_settings *c = (struct check_settings *)layer;
  (void)trail;
  c->came = UINT64_MAX;
  neap_checker_open(&c->judge, layer);
  return 0;
}

static enum neap_verdict check_settings_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_settings *c = (struct check_settings *)layer;
  if (event->kind == NEAP_EVENT_SETTINGS_REQUEST && !up)
    c->asked[c->next++ % ASKED] =
      (struct asked){event->settings_request.request_id, neap_now(layer)};
  if (event->kind == NEAP_EVENT_VIEW && up && c->came == UINT64_MAX) c->came = neap_now(layer);
  if (event->kind == NEAP_EVENT_SETTINGS_CHANGED && up) look_table(c, &event->settings_changed);
  if (event->kind == NEAP_EVENT_SETTINGS_DONE && up && !event->settings_done.code &&
      event->settings_done.all_applied)
    look_end(c, &event->settings_done);
  return NEAP_PASS;
}

static void check_settings_close(struct neap_layer *layer)
{
  neap_checker_close(&((struct check_settings *)layer)->judge);
}

const struct neap_class neap_check_settings = {
  .name = "check_settings",
  .doc = "Watches that all members set what the group sets.",
  .requires = "settings",
  .size = sizeof(struct check_settings),
  .attrs = check_settings_attrs,
  .open = check_settings_open,
  .bypass =
    NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_MCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = check_settings_event,
  .close = check_settings_close,
};
