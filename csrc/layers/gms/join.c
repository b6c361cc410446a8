/* Joining a group. Each attempt starts with a discovery round, whose result decides the next step:
 *
 *   a coordinator              send JOIN_REQ and wait for JOIN_RSP; on timeout, try again
 *   members, no coordinator    try again until the members have replaced their coordinator
 *   only other joiners         the lowest address founds the group; the others try again
 *   no response                found the group: install view 0, with only this member
 *
 * If several coordinators respond, the joiner prefers the largest view and then the lowest address,
 * but avoids the coordinator that did not answer its previous request. After max_join_attempts it
 * founds its own group.
 *
 * A member that is alone in its view repeats discovery with exponential backoff. It rejoins under
 * a new address if it finds a larger group, or another single member with a lower address. The
 * address comparison ensures that only one of two single members moves. */

#include "layers/gms/gms.h"

#include <stdio.h>

#include "base/minmax.h"

/* A join response describes each sender's multicast retransmission mode in this many bytes: four
 * for the number of mode changes so far (the epoch), and one for the mode (ack or nak). */
enum { EPOCH_ENTRY_SIZE = 5 };

static void discover(struct gms *g, bool wait_for_all)
{
  neap_event_down(
    &g->layer, &NEAP_EVENT(find_members, .timeout = g->join_timeout, .wait_for_all = wait_for_all));
}

static void start_attempt(struct gms *g)
{
  g->state = GMS_DISCOVERING;
  neap_timer_stop(&g->join.timer);
  discover(g, false);
}

void gms_connect(struct gms *g)
{
  if (g->state != GMS_IDLE) return;
  g->join.attempts = 1;
  start_attempt(g);
}

/* ---- Join attempts ---- */

static void found_group(struct gms *g, const char *reason)
{
  struct neap_peer *self = gms_self(g);
  struct neap_digest *digest = neap_digest_new(1);
  neap_digest_add(digest, (struct neap_digest_entry){.peer = self});
  g->state = GMS_MEMBER;
  neap_timer_stop(&g->join.timer);
  gms_log_decision(g, self, "founded", reason);
  gms_install_view(g, neap_view_new(g->layer.stack, &self->addr, 0, &self, 1, NULL), digest);
  neap_digest_unref(digest);
}

/* Schedules another join attempt after `delay` nanoseconds. If max_join_attempts has been reached,
 * creates a new group with only this member instead. */
static void retry_join(struct gms *g, uint64_t delay)
{
  if (g->max_join_attempts && g->join.attempts >= g->max_join_attempts) {
    found_group(g, "no group was joined within max_join_attempts");
    return;
  }
  g->join.attempts++;
  g->join_retries++;
  g->state = GMS_BACKOFF;
  neap_timer_start(&g->layer, &g->join.timer, delay);
}

void gms_on_join_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  (void)timer;
  if (g->state == GMS_BACKOFF)
    start_attempt(g);
  else if (g->state == GMS_JOINING)
    retry_join(g, 0);
}

/* ---- Choosing a coordinator ---- */

/* Returns true if a joiner should choose coordinator `a` over `b`: the larger view wins, then the
 * lower address. Always true if `b` is NULL. */
static bool is_preferred(const struct neap_member_info *a, const struct neap_member_info *b)
{
  if (!b) return true;
  if (a->view_size != b->view_size) return a->view_size > b->view_size;
  return neap_addr_compare(&a->peer->addr, &b->peer->addr) < 0;
}

/* Returns the coordinator with the largest view among the discovery responses, or NULL if no
 * coordinator responded. Returns the coordinator `avoid` only if there is no other. */
static const struct neap_member_info *choose_coordinator(
  const struct neap_member_list *found, const struct neap_peer *avoid)
{
  const struct neap_member_info *best = NULL, *fallback = NULL;
  for (uint32_t i = 0; i < found->count; i++) {
    const struct neap_member_info *entry = &found->entries[i];
    if (!entry->is_coordinator) continue;
    if (entry->peer == avoid)
      fallback = entry;
    else if (is_preferred(entry, best))
      best = entry;
  }
  return best ? best : fallback;
}

static void send_join_req(struct gms *g, struct neap_peer *coordinator)
{
  struct neap_msg *m = gms_msg_new(g, coordinator, NEAP_OOB, NEAP_GMS_JOIN_REQ, &gms_self(g)->addr);
  /* JGroups sends JOIN_REQ as a bytes message with a null payload, not as an empty message. */
  m->type = NEAP_TYPE_BYTES;
  m->marks |= NEAP_NULL_BODY;
  neap_peer_ref(coordinator);
  if (g->join.target) neap_peer_unref(g->join.target);
  g->join.target = coordinator;
  g->state = GMS_JOINING;
  gms_send(g, m);
  neap_timer_start(&g->layer, &g->join.timer, g->join_timeout);
}

static void on_join_discovery(struct gms *g, const struct neap_member_list *found)
{
  const struct neap_member_info *coordinator = choose_coordinator(found, g->join.target);
  bool group_exists = false, is_lowest = true;
  if (coordinator) {
    send_join_req(g, coordinator->peer);
    return;
  }
  for (uint32_t i = 0; i < found->count; i++) {
    const struct neap_member_info *entry = &found->entries[i];
    if (entry->has_joined)
      group_exists = true;
    else if (neap_addr_compare(&entry->peer->addr, &gms_self(g)->addr) < 0)
      is_lowest = false;
  }
  if (!group_exists && is_lowest) {
    found_group(g, found->count ? "lowest address among the joiners" : "no members discovered");
    return;
  }
  /* Members of a group responded, but their coordinator did not. The group will soon replace that
   * coordinator, so do not count this attempt towards max_join_attempts. */
  if (group_exists) g->join.attempts--;
  retry_join(g, g->retry_timeout);
}

/* ---- Rediscovery ---- */

void gms_update_rediscovery(struct gms *g)
{
  if (g->state != GMS_MEMBER || gms_view(g)->count > 1) {
    neap_timer_stop(&g->rediscovery.timer);
    g->rediscovery.running = false;
    return;
  }
  if (g->rediscovery.timer.armed || g->rediscovery.running) return;
  g->rediscovery.interval = g->join_timeout;
  neap_timer_start(&g->layer, &g->rediscovery.timer, g->rediscovery.interval);
}

void gms_on_rediscovery_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct gms *g = (struct gms *)layer;
  (void)timer;
  g->rediscoveries++;
  g->rediscovery.running = true;
  /* Run discovery for its full timeout, so that the largest of several groups can be chosen. */
  discover(g, true);
}

/* Returns the size of a coordinator's view. JGroups members do not report it, so it is estimated:
 * if only one coordinator responded, all other responding members are assumed to be in its view. */
static uint32_t estimate_view_size(
  const struct neap_member_list *found, const struct neap_member_info *entry)
{
  uint32_t coordinators = 0, others = 0;
  if (entry->view_size) return entry->view_size;
  for (uint32_t i = 0; i < found->count; i++) {
    coordinators += found->entries[i].is_coordinator;
    others += found->entries[i].has_joined && !found->entries[i].is_coordinator;
  }
  return coordinators == 1 && others ? others + 1 : 1;
}

static void on_rediscovery(struct gms *g, const struct neap_member_list *found)
{
  const struct neap_member_info *entry = choose_coordinator(found, NULL);
  char name[NEAP_ADDR_TEXT];
  g->rediscovery.running = false;
  bool has_joiners = g->awaiting_digest || !neap_list_empty(&g->joiners);
  if (entry && !has_joiners &&
      (estimate_view_size(found, entry) > 1 ||
        neap_addr_compare(&entry->peer->addr, &gms_self(g)->addr) < 0)) {
    gms_rejoin(
      g, "alone in the view, discovered coordinator %s", neap_peer_text(entry->peer, name));
    return;
  }
  g->rediscovery.interval = neap_min(g->rediscovery.interval * 2, g->max_rediscovery_interval);
  neap_timer_start(&g->layer, &g->rediscovery.timer, g->rediscovery.interval);
}

void gms_on_members_found(struct gms *g, const struct neap_member_list *found)
{
  if (g->state == GMS_DISCOVERING)
    on_join_discovery(g, found);
  else if (g->rediscovery.running)
    on_rediscovery(g, found);
}

/* ---- Join responses ---- */

/* Reads the extra header that a Neap coordinator adds to the join response `m`, if present. Copies
 * each sender's retransmission mode (ack or nak) and its count of mode changes into `digest`. Also
 * stores the member names that are not known yet. */
static void read_join_extension(struct gms *g, struct neap_msg *m, struct neap_digest *digest)
{
  const struct neap_gms_ext_hdr *ext = neap_gms_ext_hdr_get(m, &g->layer);
  if (!ext || ext->type != NEAP_GMS_EPOCHS) return;
  if (ext->epochs.len != digest->count * EPOCH_ENTRY_SIZE) return;
  struct neap_reader r = neap_reader_of(ext->epochs.at, ext->epochs.len);
  struct neap_reader names = neap_reader_of(ext->names.at, ext->names.len);
  for (uint32_t i = 0; i < digest->count; i++) {
    struct neap_digest_entry *entry = &digest->entries[i];
    entry->epoch = neap_read_u32(&r);
    entry->mode = neap_read_u8(&r);
    struct neap_slice name = neap_read_slice(&names, neap_read_u8(&names));
    if (name.len && !entry->peer->name[0])
      neap_peer_set_name(entry->peer, (const char *)name.at, name.len);
  }
}

/* Installs and acks the view of a join response. Takes ownership of `view`. */
static void complete_join(
  struct gms *g, struct neap_msg *m, struct neap_view *view, const struct neap_join_rsp *rsp)
{
  struct neap_reader r = neap_reader_of(rsp->pairs.at, rsp->pairs.len);
  struct neap_digest *digest = neap_read_digest_pairs(&r, view->members, view->count);
  if (!digest) {
    g->malformed++;
    neap_view_unref(view);
    return;
  }
  read_join_extension(g, m, digest);
  struct neap_peer *creator = neap_peer_find(g->layer.stack, &view->creator);
  if (!creator) creator = m->from;
  if (g->state != GMS_LEAVING) g->state = GMS_MEMBER;
  neap_timer_stop(&g->join.timer);
  gms_install_view(g, view, digest);
  neap_digest_unref(digest);
  gms_send_ack(g, creator);
}

/* Sends LEAVE_REQ in reply to a join response that arrived after this member joined a different
 * group. The sender has added this member to its view and would otherwise keep waiting for acks. */
static void decline_join(struct gms *g, struct neap_msg *m)
{
  g->dropped_non_member++;
  gms_send(g, gms_msg_new(g, m->from, NEAP_OOB, NEAP_GMS_LEAVE_REQ, &gms_self(g)->addr));
}

static void on_join_rejected(struct gms *g, struct neap_slice reason)
{
  struct neap_event event = NEAP_EVENT(connect_failed, .code = NEAP_REFUSED);
  if (gms_view(g)) return;
  snprintf(event.connect_failed.reason, sizeof event.connect_failed.reason, "%.*s", (int)reason.len,
    (const char *)reason.at);
  g->state = GMS_LEFT;
  neap_timer_stop(&g->join.timer);
  neap_event_up(&g->layer, &event);
}

void gms_on_join_rsp(struct gms *g, struct neap_msg *m)
{
  struct neap_join_rsp rsp;
  struct neap_view_parts parts;
  bool joining = g->state == GMS_DISCOVERING || g->state == GMS_BACKOFF || g->state == GMS_JOINING;
  if (!joining && g->state != GMS_MEMBER) return;
  if (!neap_join_rsp_read((struct neap_slice){m->body, m->len}, &rsp)) {
    g->malformed++;
    return;
  }
  if (rsp.bits & NEAP_JOIN_FAILURE) {
    on_join_rejected(g, rsp.failure);
    return;
  }
  if (!rsp.view.at || !rsp.pairs.at || !neap_view_parts_read(rsp.view, &parts)) {
    g->malformed++;
    return;
  }
  struct neap_view *view = gms_decode_view(g, &parts.creator, parts.number, parts.members);
  if (!view || !neap_in_view(view, gms_self(g))) {
    g->malformed++;
    neap_view_unref(view);
    return;
  }
  if (joining) {
    complete_join(g, m, view, &rsp);
    return;
  }
  if (!neap_in_view(gms_view(g), m->from)) {
    decline_join(g, m);
  } else if (view->number > gms_view(g)->number) {
    complete_join(g, m, view, &rsp);
    return;
  }
  neap_view_unref(view);
}
