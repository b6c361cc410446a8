/* Leading a merge: collecting the members' views and seqnos, and creating the merge view. merge.c
 * describes the exchange.
 *
 * The merge layer names the candidates. One that does not answer within merge_timeout is
 * left out. One that refuses cancels the merge, because it is alive and leaving it out would split
 * its subgroup. So does the silence of one that has entered its subgroup since the merge layer
 * looked, because that layer has not tested its links.
 *
 * Views can overlap, so the leader divides the candidates into disjoint parts. Members share a part
 * only if they have the same lineage and their views list each other; they have then retained their
 * multicasts for each other. Members with the same view are never separated. Parts are ranked by:
 *
 *   1. the highest gms.merge_priority of a member;
 *   2. the greater age of the group (parts that split from one group have the same age);
 *   3. the greater number of members;
 *   4. the lower address of the first member.
 *
 * Ages travel as durations, so clocks need not be synchronized. They are ignored if a member
 * cannot report one. The merge view lists the parts in rank order, so the coordinator of the best
 * part keeps its role. */

#include "layers/gms/gms.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "wire/compat.h"

struct part {
  uint32_t id; /* The value of `part` in its candidates; 0 for the leader's own part. */
  uint32_t size;
  uint64_t priority;
  struct gms_founding founding;
  const struct neap_view *view; /* The newest view of a member. It lists the whole part. */
  const struct neap_peer *first;
};

/* A leader that is refused again and again waits for up to this many quarters of merge_timeout. A
 * guess. */
enum { MAX_DELAY_QUARTERS = 3 };

/* ---- Requests and responses ---- */

/* Adds `peer` as a candidate that presumably has `view`. */
static void add_candidate(struct gms *g, struct neap_peer *peer, struct neap_view *view)
{
  struct gms_candidate *c = neap_in_view(view, peer) ? gms_add_candidate(g, peer, view) : NULL;
  if (c) gms_choose_delegate(g, c);
}

static void send_merge_req(struct gms *g, struct neap_peer *to)
{
  uint8_t bytes[NEAP_SLAB_BYTES / 2];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_peer *members[NEAP_MEMBERS_MAX] = {0};
  uint32_t count = 0;
  for (uint32_t i = 0; i < g->merge.count; i++)
    if (g->merge.candidates[i].delegate == to) members[count++] = g->merge.candidates[i].peer;
  neap_write_peers(&w, members, count);
  struct neap_msg *m = gms_merge_msg_new(g, to, NEAP_GMS_MERGE_REQ, g->merge.id);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  gms_send(g, m);
}

/* Sends MERGE_REQ to new candidates and, with `repeat`, again to those that have not answered. */
void gms_send_merge_reqs(struct gms *g, bool repeat)
{
  for (uint32_t i = 1; i < g->merge.count; i++) {
    struct gms_candidate *c = &g->merge.candidates[i];
    bool is_due = !c->asked || (repeat && !c->answered && peer_can(c->peer, REPEAT_MERGE_MESSAGES));
    if (is_due && c->delegate == c->peer) send_merge_req(g, c->peer);
    c->asked = true;
  }
}

/* True if the reports were evaluated in an earlier view. The merge layer can ask again while the
 * view that completes a merge is on its way to that layer. */
static bool is_outdated(const struct gms *g, const struct neap_member_list *reports)
{
  for (uint32_t i = 0; i < reports->count; i++)
    if (reports->entries[i].peer->self && reports->entries[i].view) /* Lua layers give no view. */
      return !neap_view_same_id(reports->entries[i].view, gms_view(g));
  return false;
}

/* Starts to merge the reported views. Does nothing during a join, a leave, another merge or the
 * delay after a refusal. */
void gms_lead_merge(struct gms *g, const struct neap_member_list *reports)
{
  if (g->state != GMS_MEMBER || g->merge.role || is_outdated(g, reports)) return;
  if (neap_now(&g->layer) < g->merge.lead_allowed_at) return;
  struct gms_merge_id id = {gms_self(g)->addr, ++g->merge.last_number};
  gms_begin_merge(g, GMS_MERGE_LEADER, id, gms_self(g));
  for (uint32_t i = 0; i < reports->count; i++)
    add_candidate(g, reports->entries[i].peer, reports->entries[i].view);
  g->merge.named_count = g->merge.count;
  gms_send_merge_reqs(g, false);
}

/* Records the view and seqnos that the sender of `m` reports for the members that it speaks for. */
static void record_response(
  struct gms *g, struct neap_msg *m, struct neap_view *view, struct neap_digest *digest)
{
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  bool has_ext = ext && ext->type == NEAP_GMS_MERGE && gms_read_epochs(ext, digest);
  for (uint32_t i = 0; i < g->merge.count; i++) {
    struct gms_candidate *c = &g->merge.candidates[i];
    if (c->delegate != m->from || !neap_in_view(view, c->peer)) continue;
    const struct neap_digest_entry *entry = neap_digest_find(digest, c->peer);
    if (!entry) continue;
    c->answered = true;
    c->entry = *entry;
    /* If the response can omit members, keep the complete view that the merge layer reported. */
    if (peer_can(m->from, REPORT_WHOLE_VIEW) || !neap_view_same_id(c->view, view)) {
      neap_view_unref(c->view);
      c->view = neap_view_ref(view);
    }
    if (!has_ext) continue;
    c->lineage = ext->lineage;
    c->priority = ext->priority;
    c->founding = gms_founding_of(g, ext);
  }
}

/* Leaders that do not know of each other compete for the same members, and would be refused for
 * ever if they kept the same period. */
static void delay_next_merge(struct gms *g)
{
  uint64_t quarters = neap_min(g->merge.cancelled_in_a_row, MAX_DELAY_QUARTERS);
  g->merge.lead_allowed_at =
    neap_now(&g->layer) + neap_layer_random(&g->layer, quarters * g->params.merge_timeout / 4 + 1);
}

/* Records a response to the merge that this member leads. A refusal cancels the merge. */
void gms_on_merge_rsp(struct gms *g, struct neap_msg *m, const struct neap_gms_hdr *hdr)
{
  struct neap_view_digest payload;
  struct neap_view_parts encoded;
  char name[NEAP_ADDR_TEXT];
  const struct gms_candidate *c = gms_find_candidate(g, m->from);
  if (c && hdr->bits & NEAP_GMS_MERGE_REJECTED) {
    delay_next_merge(g);
    gms_cancel_merge(g, "%s refused the merge or withdrew from it", neap_peer_text(m->from, name));
    return;
  }
  if (!c || c->answered) return;
  char reason[NEAP_EVENT_TEXT];
  if (neap_compat_is_incompatible(m->from, reason)) {
    gms_cancel_merge(g, "%s", reason);
    return;
  }
  neap_view_digest_read((struct neap_slice){m->body, m->len}, &payload);
  struct neap_view *view = payload.view.at && neap_view_parts_read(payload.view, &encoded)
                             ? gms_decode_view(g, &encoded.creator, encoded.number, encoded.members)
                             : NULL;
  struct neap_digest *digest = view ? gms_read_digest(g, &payload, view) : NULL;
  if (digest) {
    /* Members may have joined the subgroup since it reported its view. */
    bool has_changed = !neap_view_same_id(c->view, view);
    record_response(g, m, view, digest);
    for (uint32_t i = 0; has_changed && i < view->count; i++)
      add_candidate(g, view->members[i], view);
    gms_send_merge_reqs(g, false);
  } else {
    g->metrics.malformed++;
  }
  neap_digest_unref(digest);
  neap_view_unref(view);
}

/* ---- Parts ---- */

static bool stayed_together(const struct gms_candidate *a, const struct gms_candidate *b)
{
  return a->lineage == b->lineage && neap_in_view(a->view, b->peer) &&
         neap_in_view(b->view, a->peer);
}

/* Moves the candidates of part `from` to part `to`, if every pair of them has stayed together. */
static void try_to_combine(struct gms *g, uint32_t to, uint32_t from)
{
  struct gms_candidate *c = g->merge.candidates;
  for (uint32_t i = from; i < g->merge.count; i++)
    for (uint32_t k = to; c[i].part == from && k < g->merge.count; k++)
      if (c[k].part == to && !stayed_together(&c[i], &c[k])) return;
  for (uint32_t i = from; i < g->merge.count; i++)
    if (c[i].part == from) c[i].part = to;
}

/* Combines parts where possible. With `same_view`, only those that have the same view id. */
static void combine_parts(struct gms *g, bool same_view)
{
  const struct gms_candidate *c = g->merge.candidates;
  for (uint32_t from = 1; from < g->merge.count; from++)
    for (uint32_t to = 0; to < from && c[from].part == from; to++)
      if (c[to].part == to && (!same_view || neap_view_same_id(c[to].view, c[from].view)))
        try_to_combine(g, to, from);
}

/* Writes the members of `part` to `members`, in the order of their previous view. */
static void list_members(const struct gms *g, const struct part *part, struct neap_peer **members)
{
  for (uint32_t i = 0; i < part->view->count; i++) {
    const struct gms_candidate *c = gms_find_candidate(g, part->view->members[i]);
    if (c && c->part == part->id) *members++ = c->peer;
  }
}

static struct part describe_part(const struct gms *g, uint32_t id)
{
  const struct gms_candidate *head = &g->merge.candidates[id];
  struct part part = {.id = id, .founding = head->founding, .view = head->view};
  struct neap_peer *members[NEAP_MEMBERS_MAX] = {0};
  for (uint32_t i = 0; i < g->merge.count; i++) {
    const struct gms_candidate *c = &g->merge.candidates[i];
    if (!c->answered) continue;
    /* Estimates of one group's founding time differ slightly. All its parts use the earliest. */
    if (c->founding.id == part.founding.id && c->founding.at < part.founding.at)
      part.founding.at = c->founding.at;
    if (c->part != id) continue;
    part.size++;
    part.priority = neap_max(part.priority, c->priority);
    if (c->view->number > part.view->number) part.view = c->view;
  }
  list_members(g, &part, members);
  part.first = members[0];
  return part;
}

static int compare_parts(const void *left, const void *right)
{
  const struct part *a = left, *b = right;
  if (a->priority != b->priority) return a->priority > b->priority ? -1 : 1;
  if (a->founding.at != b->founding.at) return a->founding.at < b->founding.at ? -1 : 1;
  if (a->size != b->size) return a->size > b->size ? -1 : 1;
  return neap_addr_compare(&a->first->addr, &b->first->addr);
}

/* Divides the candidates that have answered into `parts`, and returns the number of parts. The
 * leader's own part comes first. */
static uint32_t find_parts(struct gms *g, struct part *parts)
{
  struct gms_candidate *c = g->merge.candidates;
  uint32_t count = 1;
  bool has_all_ages = true;
  for (uint32_t i = 0; i < g->merge.count; i++) {
    c[i].part = c[i].answered ? i : UINT32_MAX;
    if (c[i].answered && !peer_can(c[i].peer, USE_EXTENSION)) has_all_ages = false;
  }
  combine_parts(g, true);
  combine_parts(g, false);
  parts[0] = describe_part(g, 0);
  for (uint32_t i = 1; i < g->merge.count; i++)
    if (c[i].part == i) parts[count++] = describe_part(g, i);
  /* If a member cannot report the age of its group, all parts count as equally old. */
  for (uint32_t i = 0; i < count && !has_all_ages; i++) parts[i].founding = g->founding;
  return count;
}

/* Fills `parts` with the parts to merge, best first, and returns their number. They are the
 * leader's own part and as many others as max_members allows. */
static uint32_t choose_parts(struct gms *g, struct part *parts)
{
  uint32_t count = find_parts(g, parts), chosen = 0;
  uint32_t size = parts[0].size;
  qsort(parts, count, sizeof *parts, compare_parts);
  for (uint32_t i = 0; i < count; i++) {
    bool is_own = parts[i].id == 0;
    if (!is_own && size + parts[i].size > g->params.max_members) continue;
    if (!is_own) size += parts[i].size;
    parts[chosen++] = parts[i];
  }
  return chosen;
}

/* ---- The merge view ---- */

static void write_merge_view(struct neap_writer *w, const struct neap_view *view,
  const struct part *parts, uint32_t count, const struct neap_digest *digest)
{
  uint16_t rank = 0;
  neap_write_u16(w, NEAP_VD_VIEW | NEAP_VD_DIGEST | NEAP_VD_MERGE);
  neap_write_view(w, view);
  neap_write_u16(w, (uint16_t)count);
  for (const struct part *part = parts; part < parts + count; part++) {
    neap_write_u16(w, rank); /* The first member stands for the creator, which may have left. */
    neap_write_u64(w, part->view->number);
    neap_write_u16(w, (uint16_t)part->size);
    for (uint32_t i = 0; i < part->size; i++) neap_write_u16(w, rank++);
  }
  neap_write_digest_pairs(w, digest);
  NEAP_ASSERT(!w->full);
}

static void cancel_unanswered_merge(struct gms *g, const struct gms_candidate *c)
{
  char name[NEAP_ADDR_TEXT];
  gms_cancel_merge(g, "%s did not answer within gms.merge_timeout", neap_peer_text(c->peer, name));
}

/* Cancels a merge that would not change anybody's view, and records why. */
static void cancel_futile_merge(struct gms *g)
{
  char name[NEAP_ADDR_TEXT];
  const struct gms_candidate *c = g->merge.candidates, *end = c + g->merge.count;
  while (c < end && c->part == 0) c++;
  if (c == end) {
    gms_cancel_merge(g, "all members already have the same view");
  } else if (!c->answered && c->delegate == c->peer && !gms_merge_awaits(g, c)) {
    gms_cancel_merge(g, "%s is suspected and has not answered", neap_peer_text(c->peer, name));
  } else if (!c->answered) {
    cancel_unanswered_merge(g, c);
  } else {
    gms_cancel_merge(g, "merging with the subgroup of %s would exceed gms.max_members",
      neap_peer_text(c->peer, name));
  }
}

/* Creates and installs the merge view of the candidates that have answered. Cancels the merge if
 * no other subgroup has answered, or a candidate that the merge layer did not name has not. */
void gms_complete_merge(struct gms *g)
{
  for (uint32_t i = g->merge.named_count; i < g->merge.count; i++) {
    if (!gms_merge_awaits(g, &g->merge.candidates[i])) continue;
    cancel_unanswered_merge(g, &g->merge.candidates[i]);
    return;
  }
  struct part parts[NEAP_MEMBERS_MAX];
  struct neap_peer *members[NEAP_MEMBERS_MAX] = {0};
  uint32_t part_count = choose_parts(g, parts), count = 0;
  uint64_t number = g->max_view_number;
  for (uint32_t i = 0; i < part_count; i++) {
    list_members(g, &parts[i], members + count);
    count += parts[i].size;
    number = neap_max(number, parts[i].view->number);
  }
  struct neap_digest *digest = neap_digest_new(count);
  bool views_differ = part_count > 1;
  for (uint32_t i = 0; i < count; i++) {
    const struct gms_candidate *c = gms_find_candidate(g, members[i]);
    neap_digest_add(digest, c->entry);
    if (!neap_view_same_id(c->view, gms_view(g))) views_differ = true;
  }
  if (views_differ) {
    uint8_t bytes[NEAP_SLAB_BYTES];
    struct neap_writer w = {bytes, bytes + sizeof bytes, false};
    /* The leader is the creator, because only it is certain never to use this number again. */
    struct neap_view *view =
      neap_view_new(g->layer.stack, &gms_self(g)->addr, number + 1, members, count, gms_view(g));
    write_merge_view(&w, view, parts, part_count, digest);
    g->founding = parts[0].founding;
    gms_install_merge_view(g, view, digest, (struct neap_slice){bytes, (uint32_t)(w.at - bytes)});
    neap_view_unref(view);
  } else {
    cancel_futile_merge(g);
  }
  neap_digest_unref(digest);
}
