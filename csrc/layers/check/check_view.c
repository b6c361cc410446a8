/* check_view: checks the `view` guarantee.
 *
 * - View numbers increase, and a view id has the same members and parts at every member.
 * - A member installs only views that include it.
 * - The `joined` and `left` lists are the difference from the previous view.
 * - The parts of a merge view are disjoint and cover it. The reunited members are exactly those of
 *   the other parts, and include all that were not in the previous view.
 *   Above flush, a merge view can also have joiners. They are in the first part, and get the view
 *   without its parts.
 * - No multicast from a non-member is delivered.
 *
 * The layer belongs above gms or flush. It reports violations to the oracle (debug/oracle.h). */

#include "debug/oracle.h"

struct check_view {
  struct neap_layer layer;
  uint64_t views, messages;   /* counters */
  struct neap_view *previous; /* Owned reference; NULL before the first view. */
};

#define AT(member) offsetof(struct check_view, member)
static const struct neap_attr check_view_attrs[] = {
  {NEAP_COUNTER, "views", AT(views), "views",
    .doc = "Number of installed views that this checker has verified."},
  {NEAP_COUNTER, "messages", AT(messages), "messages",
    .doc = "Number of incoming messages that were checked against the current view."},
  {NEAP_END},
};

/* Verifies a list of joined or departed members. `list` should contain exactly the members that are
 * in view `a` but not in view `b`, in the order of `a`. Returns true if the list is wrong. */
static bool differs(const struct neap_view *a, const struct neap_view *b,
  struct neap_peer *const *list, uint32_t count)
{
  uint32_t found = 0;
  for (uint32_t i = 0; i < a->count; i++) {
    if (neap_in_view(b, a->members[i])) continue;
    if (found == count || list[found] != a->members[i]) return true;
    found++;
  }
  return found != count;
}

/* Returns the index of the only part that contains `peer`, or -1 if there are none or several. */
static int part_of(const struct neap_view *view, const struct neap_peer *peer)
{
  int found = -1;
  for (uint32_t i = 0; i < view->part_count; i++) {
    for (uint32_t k = 0; k < view->parts[i].count; k++) {
      if (view->parts[i].members[k] != peer) continue;
      if (found >= 0) return -1;
      found = (int)i;
    }
  }
  return found;
}

static void verify_parts(struct check_view *c, const struct neap_view *view, const char *id)
{
  char name[NEAP_ADDR_TEXT];
  int own = part_of(view, neap_self(&c->layer));
  for (uint32_t i = 0; i < view->count; i++) {
    const struct neap_peer *member = view->members[i];
    int part = part_of(view, member);
    bool is_reunited = neap_is_reunited(view, member);
    bool may_be_new = is_reunited || (view->transitional && part == 0);
    neap_peer_text(member, name);
    if (part < 0)
      neap_checker_violation(&c->layer, "view %s does not have %s in exactly one part", id, name);
    else if (is_reunited != (part != own) || (!may_be_new && !neap_in_view(c->previous, member)))
      neap_checker_violation(&c->layer, "view %s is wrong about whether %s is reunited", id, name);
  }
}

static void verify_view(struct check_view *c, struct neap_view *view)
{
  struct neap_layer *layer = &c->layer;
  char id[NEAP_ADDR_TEXT * 2], old[NEAP_ADDR_TEXT * 2];
  neap_view_text(view, id, sizeof id);
  c->views++;
  if (!neap_in_view(view, neap_self(layer)))
    neap_checker_violation(layer, "installed view %s, which does not include this member", id);
  if ((c->previous || !view->transitional) && !neap_checker_record_view(layer, view))
    neap_checker_violation(layer, "view %s has a different member list%s at another member", id,
      view->merged ? " or different parts" : "");
  if (view->merged) verify_parts(c, view, id);
  if (c->previous) {
    neap_view_text(c->previous, old, sizeof old);
    if (view->number <= c->previous->number)
      neap_checker_violation(
        layer, "installed view %s after %s: view numbers must increase", id, old);
    if (differs(view, c->previous, view->joined, view->joined_count))
      neap_checker_violation(
        layer, "view %s has a wrong list of members that joined since %s", id, old);
    if (differs(c->previous, view, view->left, view->left_count))
      neap_checker_violation(
        layer, "view %s has a wrong list of members that left since %s", id, old);
  }
  neap_view_unref(c->previous);
  c->previous = neap_view_ref(view);
}

static int check_view_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_view *c = (struct check_view *)layer;
  c->previous = neap_view_ref(layer->view); /* Set if the layer is inserted at run time. */
  return 0;
}

static void check_view_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_view *c = (struct check_view *)layer;
  char name[NEAP_ADDR_TEXT];
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    c->messages++;
    if (layer->view && !m->to && !neap_in_view(layer->view, m->from))
      neap_checker_violation(layer, "delivered a multicast from %s, which is not in the view",
        neap_peer_text(m->from, name));
  }
  neap_pass_up(layer, batch);
}

static enum neap_verdict check_view_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  if (event->kind == NEAP_EVENT_VIEW && up)
    verify_view((struct check_view *)layer, event->view.view);
  return NEAP_PASS;
}

static void check_view_close(struct neap_layer *layer)
{
  struct check_view *c = (struct check_view *)layer;
  neap_view_unref(c->previous);
}

const struct neap_class neap_check_view = {
  .name = "check_view",
  .doc = "Checks that members install consistent views in increasing order.",
  .requires = "view",
  .size = sizeof(struct check_view),
  .attrs = check_view_attrs,
  .open = check_view_open,
  .up = check_view_up,
  .event = check_view_event,
  .close = check_view_close,
};
