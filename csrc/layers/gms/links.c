/* Removing members until all links in the view work.
 *
 * The link between two members is "silent" while the failure detector's pings go unanswered. It
 * is "bad" once that has lasted for the failure timeout although both members are alive. A bad link
 * blocks senders just as a crash does, so one of its ends must leave the view. Each member reports
 * its silent links, and the reports arrive here as silent_links events.
 *
 * For each bad link, the coordinator removes the end that has more silent links, or the younger on
 * a tie. A member that receives nothing is thus removed itself, instead of all those that it
 * reports. Silent links are counted because links that fail together become bad at different times,
 * but are all silent by the time that the first is bad. If a member's report cannot reach the
 * coordinator, the coordinator finds that link bad itself.
 *
 * If the coordinator must go, it installs a view of itself alone. The others take over when they
 * receive that view or miss its heartbeats.
 *
 * A removed member may never learn of it. A member whose link to an older member stays bad for
 * another half timeout therefore stops waiting for a view from that member. */

#include "layers/gms/gms.h"

#include "base/minmax.h"

#include <stdio.h>

static bool stays_in_view(const struct gms *g, const struct neap_peer *peer)
{
  return neap_in_view(gms_view(g), peer) && !gms_peer_is_departing(g, peer);
}

static bool reports_silent(
  const struct gms *g, const struct neap_peer *reporter, const struct neap_peer *peer)
{
  const struct gms_peer *p = neap_peer_state_find(&g->layer, reporter);
  return p && neap_now(&g->layer) < p->silent_links_until &&
         neap_member_list_contains(p->silent_links, peer);
}

/* Counts the members that stay and whose link with `peer` is silent according to either end. */
static uint32_t count_silent_links(const struct gms *g, const struct neap_peer *peer)
{
  uint32_t count = 0;
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    const struct neap_peer *other = gms_view(g)->members[i];
    count +=
      stays_in_view(g, other) && (reports_silent(g, peer, other) || reports_silent(g, other, peer));
  }
  return count;
}

/* Marks `peer` for removal because of its bad link with `other`. A member cannot create a view
 * without itself, so if `peer` is this member, all others are marked instead. */
static void cut_off(struct gms *g, struct neap_peer *peer, const struct neap_peer *other)
{
  char reason[GMS_TEXT_SIZE], from[NEAP_ADDR_TEXT], to[NEAP_ADDR_TEXT];
  bool is_receiver = reports_silent(g, peer, other);
  snprintf(reason, sizeof reason, "the link from %s to %s fails; silent links: %u of %u",
    neap_peer_text(is_receiver ? other : peer, from),
    neap_peer_text(is_receiver ? peer : other, to), count_silent_links(g, peer),
    gms_view(g)->count - 1);
  gms_log_decision(g, peer, "cut_off", reason);
  if (!peer->self) {
    gms_peer_state(g, peer)->cut_off = true;
    return;
  }
  for (uint32_t i = 0; i < gms_view(g)->count; i++) {
    struct neap_peer *member = gms_view(g)->members[i];
    if (!member->self) gms_peer_state(g, member)->cut_off = true;
  }
}

/* Returns the reason of the latest cut_off() that has marked `peer`, or NULL if it is forgotten. */
const char *gms_describe_bad_link(const struct gms *g, const struct neap_peer *peer)
{
  uint64_t total = g->metrics.decisions_logged;
  for (uint64_t back = 1; back <= neap_min(total, GMS_MAX_DECISIONS); back++) {
    const struct gms_decision *decision = &g->decisions[(total - back) % GMS_MAX_DECISIONS];
    bool has_marked_peer =
      !strcmp(decision->member, peer->name) || !strcmp(decision->member, gms_self(g)->name);
    if (has_marked_peer && !strcmp(decision->action, "cut_off")) return decision->reason;
  }
  return nullptr;
}

static void remove_one_end(struct gms *g, struct neap_peer *a, struct neap_peer *b)
{
  uint32_t a_links = count_silent_links(g, a), b_links = count_silent_links(g, b);
  bool a_is_younger = neap_rank(gms_view(g), a) > neap_rank(gms_view(g), b);
  if (a_links == b_links ? a_is_younger : a_links > b_links)
    cut_off(g, a, b);
  else
    cut_off(g, b, a);
}

/* Marks for removal the older members whose link with this member has been silent for one and a
 * half timeouts. Clears the mark of those whose link has recovered. */
static void mark_unreachable_older_members(
  struct gms *g, const struct neap_silent_links_event *report)
{
  const struct neap_view *view = gms_view(g);
  int rank = neap_rank(view, gms_self(g));
  for (int i = 0; i < rank; i++)
    gms_peer_state(g, view->members[i])->cut_off &=
      neap_member_list_contains(report->members, view->members[i]);
  for (uint32_t i = 0; i < report->members->count; i++) {
    const struct neap_member_info *link = &report->members->entries[i];
    bool is_overdue = link->silent_for >= report->timeout + report->timeout / 2;
    if (is_overdue && stays_in_view(g, link->peer) && neap_rank(view, link->peer) < rank)
      cut_off(g, link->peer, gms_self(g));
  }
}

/* Stores a member's report of its silent links. The coordinator schedules the removal of one end of
 * each link that the report shows to be bad. */
void gms_on_silent_links(struct gms *g, struct neap_silent_links_event *report)
{
  if (g->state != GMS_MEMBER || !neap_in_view(gms_view(g), report->peer)) return;
  struct gms_peer *p = gms_peer_state(g, report->peer);
  neap_member_list_unref(p->silent_links);
  p->silent_links = report->members;
  p->silent_links->refs++;
  /* Reports are repeated several times within this period. */
  p->silent_links_until = neap_now(&g->layer) + report->timeout / 2;

  if (report->peer->self) mark_unreachable_older_members(g, report);
  for (uint32_t i = 0; gms_is_acting_coordinator(g) && i < report->members->count; i++) {
    const struct neap_member_info *link = &report->members->entries[i];
    if (link->silent_for >= report->timeout && stays_in_view(g, report->peer) &&
        stays_in_view(g, link->peer))
      remove_one_end(g, report->peer, link->peer);
  }
  gms_on_departure(g);
}

/* Call this when a view is installed. Forgets the links of former members. Also forgets which
 * members were to be removed; if a link is still bad, the next report decides that again. */
void gms_prune_links(struct gms *g)
{
  struct gms_peer *p;
  neap_each_peer (&g->layer, p) {
    struct neap_member_list *old = p->silent_links;
    p->cut_off = false;
    if (!old) continue;
    p->silent_links = neap_member_list_new(old->count);
    for (uint32_t i = 0; neap_in_view(gms_view(g), p->peer) && i < old->count; i++)
      if (neap_in_view(gms_view(g), old->entries[i].peer))
        neap_member_list_add(p->silent_links, old->entries[i]);
    neap_member_list_unref(old);
  }
}
