/* Finds the subgroups that a partition or an exclusion has left, and starts their merge.
 *
 * Every member periodically multicasts INFO with its view id, whatever else it sends. A coordinator
 * that sees another id runs checks: it asks all members that it knows of for their views, and
 * decides whether to lead a merge (plan.c). If so, it raises a `merge` event, and the membership
 * layer does the rest. Checks repeat until the views agree.
 *
 *   coordinator            member of another subgroup
 *     |<------------ INFO ------------|  multicast
 *     |------------- ack ------------>|
 *     |------------- INFO ----------->|  multicast, early
 *     |<------------ ack -------------|
 *     |----------- VIEW_REQ --------->|
 *     |<---------- VIEW_RSP ----------|  its view, and the members that ack its INFO
 *
 * Source: MERGE3 in JGroups, whose messages this layer uses. Neap adds these rules:
 *
 *   - While a member sees other view ids, it sends INFO once per min_interval. A coordinator also
 *     starts at that interval when it has founded a group or lost members.
 *   - In a large view, members outside the cohort skip most periodic INFOs; see neap_view_stride().
 *     One INFO from another subgroup is enough to make all members send theirs.
 *   - A member acks an INFO with another view id by unicast. If two members have each other's acks,
 *     multicasts and unicasts pass in both directions. Subgroups merge only if that holds for all
 *     links between them; otherwise failure detection would split them again.
 *   - If a member is lost within max_backoff of a merge with it, the next merge with it waits for
 *     max_interval, and twice as long on each repetition. This damps intermittent links.
 *   - A member with flush does not merge with JGroups members.
 *   - The body of its INFO is the text of its layout (config/layout.h). An INFO whose layout cannot
 *     be reconciled with the receiver's is ignored. It gets no ack, so no leader merges the two.
 *     The messages of members that differ in other layers never reach this layer.
 *
 * Invariants: the INFO timer is running if and only if this member has a view and is not leaving.
 * A stored view includes the peer that reported it, and has the id that the peer last announced. */

#include "layers/merge/merge.h"

#include "base/fnv.h"
#include "base/minmax.h"
#include "config/layout.h"
#include "core/guarantee.h"
#include "schema/protocols.h"
#include "wire/compat.h"
#include "wire/payload.h"

enum {
  /* An early INFO is delayed at random by up to min_interval divided by this number, so that the
   * members of a subgroup do not all send at once. */
  JITTER_DIVISOR = 10,
  /* A check starts min_interval divided by this number after another view id is first seen, which
   * leaves time for two early INFOs and their acks. It waits equally long for responses. Later
   * responses count in the next check. */
  CHECK_DIVISOR = 4,
  /* A view id is remembered for this multiple of max_interval, which allows for one lost INFO. */
  VIEW_ID_INTERVALS = 2,
  /* An ack is repeated for this multiple of min_interval, which spans all but one in 16 of the
   * gaps between INFOs at 50% loss. An INFO can thus be this much older than its ack. */
  REPEAT_ACK_INTERVALS = 4,
  VIEW_ID_BYTES = 32, /* Enough for an encoded view id. */
};

NEAP_HEADER_ACCESSORS(neap_merge_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_merge_ext_hdr, 1);

#define AT(member) offsetof(struct merge, member)
static const struct neap_attr merge_attrs[] = {
  {NEAP_PARAM, "min_interval", AT(min_interval), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER, .visibility = NEAP_COMMON,
    .doc = "Interval between announcements of the view id (INFO), and between attempts to merge, "
           "while other members announce a different view id."},
  {NEAP_PARAM, "max_interval", AT(max_interval), "ns", NEAP_S(10), NEAP_MS(1), NEAP_S(86400),
    .live = NEAP_TIMER, .visibility = NEAP_COMMON,
    .doc = "Maximum interval between announcements of the view id, and thus the maximum time to "
           "notice that a partition has healed. A change never delays the next announcement."},
  {NEAP_PARAM, "max_backoff", AT(max_backoff), "ns", NEAP_S(120), 0, NEAP_S(86400),
    .live = NEAP_NOW,
    .doc = "If a member is lost again within this time of a merge, the next merge with it is "
           "delayed. The delay starts at `max_interval` and doubles up to this limit. 0 disables "
           "the delay. A change also shortens delays that are running."},
  {NEAP_COUNTER, "infos_sent", AT(infos_sent), "messages",
    .doc = "Number of view id announcements multicast by this member."},
  {NEAP_COUNTER, "infos_received", AT(infos_received), "messages",
    .doc = "Number of view id announcements received."},
  {NEAP_COUNTER, "checks", AT(checks), "rounds",
    .doc = "Number of times this member collected views because view ids differed."},
  {NEAP_COUNTER, "merges_requested", AT(merges_requested), "times",
    .doc = "Number of times this member asked the membership layer to lead a merge."},
  {NEAP_COUNTER, "backoffs", AT(backoffs), "members",
    .doc = "Number of times a member was lost within `max_backoff` of a merge with it."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid messages dropped."},
  {NEAP_END},
};

static const struct neap_constraint merge_constraints[] = {
  {.lower = "min_interval",
    .upper = "max_interval",
    .reason = "no interval between announcements satisfies both"},
  {0},
};

static bool is_active(const struct merge *mg)
{
  return mg->layer.view && !mg->leaving;
}

/* ---- Known peers ---- */

/* Returns the state for `peer`, and keeps it until expire_peers() finds no more use for it. */
static struct merge_peer *hold_peer(struct merge *mg, struct neap_peer *peer)
{
  struct merge_peer *p = neap_peer_state(&mg->layer, peer);
  p->peer = peer;
  neap_peer_hold(&mg->layer, peer);
  return p;
}

static void forget_report(struct merge_peer *p)
{
  neap_view_unref(p->view);
  neap_view_unref(p->acked_by);
  p->view = p->acked_by = NULL;
}

static void expire_peers(struct merge *mg)
{
  struct merge_peer *p;
  uint64_t now = neap_now(&mg->layer);
  mg->known_members = 1;
  neap_each_peer (&mg->layer, p) {
    mg->known_members += now < p->view_id_expires_at;
    if (now >= p->report_expires_at) forget_report(p);
    /* The length of a backoff is needed after its end, because the next one doubles it. */
    bool needs_backoff = p->backoff && now < p->backoff_until + mg->max_backoff;
    if (now >= p->view_id_expires_at && !needs_backoff) neap_peer_release(&mg->layer, p->peer);
  }
}

static struct merge_peer *record_view_id(
  struct merge *mg, struct neap_peer *peer, const struct neap_addr *creator, uint64_t number)
{
  struct merge_peer *p = hold_peer(mg, peer);
  uint64_t now = neap_now(&mg->layer);
  if (now >= p->view_id_expires_at || number != p->number ||
      !neap_addr_equal(creator, &p->creator)) {
    forget_report(p);
    p->creator = *creator;
    p->number = number;
    p->view_id_seen_at = now;
    p->unreachable_since = 0;
  }
  p->view_id_renewed_at = now;
  p->view_id_expires_at =
    now + neap_max(VIEW_ID_INTERVALS * mg->max_interval, merge_evidence_lifetime(mg));
  return p;
}

/* ---- Announcements ---- */

/* True also if a layer above flush breaks its guarantee, so that the stack does not provide it. */
static bool has_flush(const struct merge *mg)
{
  return neap_find_provider(mg->layer.stack->layers, mg->layer.stack->count, "sync") >= 0;
}

/* Multicasts INFO, or sends it to `to` as an ack. */
static void send_info(struct merge *mg, struct neap_peer *to)
{
  char layout[NEAP_LAYOUT_SIZE] = "";
  uint8_t bytes[sizeof layout + VIEW_ID_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  const struct neap_peer *self = neap_self(&mg->layer);
  if (!to && has_flush(mg)) neap_layout_describe(mg->layer.stack, layout);
  uint32_t layout_len = (uint32_t)strlen(layout);
  neap_write_bytes(&w, layout, layout_len);
  neap_write_view_id(&w, &mg->layer.view->creator, mg->layer.view->number);
  struct neap_event transport = NEAP_EVENT(get_physical_addr, .addr.kind = NEAP_ADDR_NONE);
  neap_ask_down(&mg->layer, &transport);
  struct neap_msg *m = neap_msg_new_internal(&mg->layer, to, 0);
  if (to) m->marks |= NEAP_EXPEDITED;
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  uint8_t buffer[2 * NEAP_NAME_MAX];
  struct neap_slice name = neap_compat_encode_name(self, buffer);
  *neap_merge_hdr_put(m, &mg->layer) = (struct neap_merge_hdr){
    .type = NEAP_MERGE_INFO,
    .view = neap_msg_split_body(m, layout_len),
    .name = neap_msg_store(m, name.at, name.len),
    .physical_addr = transport.get_physical_addr.addr,
  };
  if (!layout_len) m->type = NEAP_TYPE_EMPTY;
  if (to)
    *neap_merge_ext_hdr_put(m, &mg->layer) = (struct neap_merge_ext_hdr){.type = NEAP_MERGE_ACK};
  else
    m->marks |= NEAP_TO_SEEDS;
  neap_pass_down_msg(&mg->layer, m);
}

/* Starts the INFO timer, unless it is already due sooner. */
static void schedule_info(struct merge *mg)
{
  uint64_t delay = mg->info_interval - neap_layer_random(&mg->layer, mg->info_interval / 2);
  neap_timer_reduce(&mg->layer, &mg->info_timer, neap_max(delay, mg->min_interval));
}

/* Brings the next INFO forward as far as min_interval allows. */
static void schedule_early_info(struct merge *mg)
{
  uint64_t now = neap_now(&mg->layer), max_jitter = mg->min_interval / JITTER_DIVISOR;
  uint64_t earliest = neap_max(now, mg->info_allowed_at);
  mg->is_info_early = true;
  if (neap_timer_due(&mg->info_timer) <= earliest + max_jitter) return;
  neap_timer_start(
    &mg->layer, &mg->info_timer, earliest - now + neap_layer_random(&mg->layer, max_jitter));
}

static bool can_skip_info(const struct merge *mg)
{
  const struct neap_view *view = mg->layer.view;
  return !mg->is_info_early && neap_rank(view, neap_self(&mg->layer)) >= NEAP_COHORT_SIZE &&
         mg->skipped_infos + 1 < neap_view_stride(view);
}

static void on_info_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct merge *mg = (struct merge *)layer;
  if (can_skip_info(mg)) {
    mg->skipped_infos++;
  } else {
    send_info(mg, NULL);
    mg->infos_sent++;
    mg->skipped_infos = 0;
    mg->is_info_early = false;
    mg->info_allowed_at = neap_now(layer) + mg->min_interval;
  }
  schedule_info(mg);
  mg->info_interval = neap_min(2 * mg->info_interval, mg->max_interval);
  expire_peers(mg);
}

/* True if this member has the flush layer, and `peer` cannot have it. */
static bool differs_in_flush(const struct merge *mg, const struct neap_peer *peer)
{
  return neap_peer_is_jgroups(peer) && has_flush(mg);
}

/* True if `peer` is a member that reported view `number` just before it installed the current view.
 * A merge would take it for part of another subgroup, and could leave it out. A member that has
 * really missed the view says so again in its next INFO. */
static bool is_overtaken(const struct merge *mg, const struct neap_peer *peer, uint64_t number)
{
  return neap_in_view(mg->layer.view, peer) && number < mg->layer.view->number &&
         neap_now(&mg->layer) - mg->view_installed_at < mg->min_interval / 2;
}

/* True if a flush has abandoned a merge with `peer`, whose layout is `layout`, and neither member
 * has changed its layers since. */
static bool is_still_refused(struct neap_peer *peer, const char *layout)
{
  char own[NEAP_LAYOUT_SIZE];
  if (!peer->is_merge_refused) return false;
  neap_layout_describe(peer->stack, own);
  uint32_t hash = neap_fnv32(NEAP_FNV32_BASIS, own, strlen(own));
  hash = neap_fnv32(hash, layout, strlen(layout));
  if (!peer->refused_layouts_hash) peer->refused_layouts_hash = hash;
  peer->is_merge_refused = hash == peer->refused_layouts_hash;
  return peer->is_merge_refused;
}

/* True if the layers of the sender of the INFO `m` rule out a merge. Sets its stack_difference. */
static bool has_other_layers(const struct merge *mg, const struct neap_msg *m)
{
  char layout[NEAP_LAYOUT_SIZE] = "", name[NEAP_ADDR_TEXT], text[NEAP_EVENT_TEXT];
  struct neap_text difference = neap_text_of(text, sizeof text);
  if (neap_in_view(mg->layer.view, m->from)) return false;
  if (m->to) return m->from->is_merge_refused; /* An ack has no layout. */
  if (m->len && m->len < sizeof layout) memcpy(layout, m->body, m->len);
  if (is_still_refused(m->from, layout)) return true;
  if (!*layout) return false;
  if (!neap_layout_conflicts(mg->layer.stack, layout, neap_peer_text(m->from, name), &difference))
    return false;
  neap_peer_set_stack_difference(m->from, text);
  return true;
}

static void on_info(struct merge *mg, struct neap_msg *m, const struct neap_merge_hdr *hdr)
{
  struct neap_addr creator = {0};
  uint64_t number = 0;
  if (hdr->view.at) neap_view_id_of(hdr->view, &creator, &number);
  if (creator.kind != NEAP_ADDR_UUID) {
    mg->malformed++;
    return;
  }
  if (hdr->name.len) neap_compat_set_name(m->from, hdr->name);
  if (differs_in_flush(mg, m->from)) {
    if (!mg->warned.flush)
      neap_warn(&mg->layer, m->from,
        "cannot merge with %s: it lacks the flush layer, which this member has", m->from->name);
    mg->warned.flush = true;
    return;
  }
  if (has_other_layers(mg, m)) {
    neap_compat_report_stack(&mg->layer, m->from);
    return;
  }
  if (hdr->physical_addr.kind == NEAP_ADDR_IP)
    neap_event_down(&mg->layer,
      &NEAP_EVENT(add_physical_addr, .peer = neap_peer_ref(m->from), .addr = hdr->physical_addr));

  if (is_overtaken(mg, m->from, number)) return;
  const struct neap_merge_ext_hdr *ext = neap_merge_ext_hdr_get(m, &mg->layer);
  bool is_ack = ext && ext->type == NEAP_MERGE_ACK;
  struct merge_peer *p = record_view_id(mg, m->from, &creator, number);
  mg->infos_received += !is_ack;
  if (!merge_has_other_view(mg, m->from, mg->layer.view)) return;
  if (is_ack) {
    p->ack_expires_at = neap_now(&mg->layer) + merge_evidence_lifetime(mg);
  } else if (neap_peer_is_neap(m->from)) {
    p->info_received_at = neap_now(&mg->layer);
    send_info(mg, m->from);
  }
  schedule_early_info(mg);
  if (!mg->check_timer.armed)
    neap_timer_start(&mg->layer, &mg->check_timer, mg->min_interval / CHECK_DIVISOR);
}

/* ---- Checks ---- */

static struct neap_msg *new_message(struct merge *mg, struct neap_peer *to, int8_t type)
{
  struct neap_msg *m = neap_msg_new_internal(&mg->layer, to, 0);
  if (to) m->marks |= NEAP_EXPEDITED;
  *neap_merge_hdr_put(m, &mg->layer) =
    (struct neap_merge_hdr){.type = type, .physical_addr = {.kind = NEAP_ADDR_NONE}};
  return m;
}

static void send_view_rsp(struct merge *mg, struct neap_peer *to)
{
  uint8_t bytes[NEAP_SLAB_BYTES];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  struct neap_peer *acked_by[NEAP_MEMBERS_MAX];
  const struct merge_peer *p;
  uint32_t count = 0;
  neap_each_peer (&mg->layer, p)
    if (neap_now(&mg->layer) < p->ack_expires_at && count < NEAP_MEMBERS_MAX)
      acked_by[count++] = p->peer;
  neap_write_u8(&w, 1); /* Presence flag. */
  neap_write_view(&w, mg->layer.view);
  uint32_t len = (uint32_t)(w.at - bytes);
  neap_write_peers(&w, acked_by, count);

  struct neap_msg *m = new_message(mg, to, NEAP_MERGE_VIEW_RSP);
  neap_msg_init_body(m, bytes, neap_written(&w, bytes));
  struct neap_slice encoded_acks = neap_msg_split_body(m, len);
  if (neap_peer_is_neap(to))
    *neap_merge_ext_hdr_put(m, &mg->layer) =
      (struct neap_merge_ext_hdr){.type = NEAP_MERGE_LINKS, .acked_by = encoded_acks};
  /* The path may have dropped the previous response for its size. The mark starts a check. */
  struct merge_peer *requester = neap_peer_state_find(&mg->layer, to);
  if (requester && requester->has_requested) m->marks |= NEAP_RETRANSMITTED;
  if (requester) requester->has_requested = true;
  neap_pass_down_msg(&mg->layer, m);
}

/* Returns the view in a VIEW_RSP, owned by the caller, or NULL if it is invalid. Ignores the
 * subgroups that JGroups appends to a merge view. */
static struct neap_view *read_view(struct merge *mg, const struct neap_msg *m)
{
  struct neap_reader r = neap_reader_of(m->body, m->len);
  struct neap_slice encoded;
  struct neap_view_parts parts;
  if (neap_read_u8(&r) != 1) return NULL;
  neap_field_read(&r, NEAP_FIELD_view, &encoded);
  if (r.fault || !neap_view_parts_read(encoded, &parts)) return NULL;
  return neap_view_decode(mg->layer.stack, &parts.creator, parts.number, parts.members, NULL);
}

/* Returns the known peers in an address list as a set, owned by the caller. Unknown ones are in no
 * reported view, so they cannot be part of a plan and must not take up room in the peer table. */
static struct neap_view *read_acked_by(struct merge *mg, struct neap_slice encoded)
{
  struct neap_peer *peers[NEAP_MEMBERS_MAX];
  bool listed[NEAP_MEMBERS_MAX + NEAP_NONMEMBERS_MAX] = {0}; /* Indexed by slot. */
  uint32_t count = 0;
  struct neap_addr addr;
  struct neap_addrs it = neap_addrs_of(encoded);
  while (count < NEAP_MEMBERS_MAX && neap_addrs_next(&it, &addr)) {
    struct neap_peer *peer = neap_peer_find(mg->layer.stack, &addr);
    if (!peer || listed[peer->slot]) continue;
    listed[peer->slot] = true;
    peers[count++] = peer;
  }
  return neap_view_new(mg->layer.stack, &(struct neap_addr){0}, 0, peers, count, NULL);
}

static void on_view_rsp(struct merge *mg, struct neap_msg *m)
{
  const struct merge_peer *sender = neap_peer_state_find(&mg->layer, m->from);
  if (!mg->check_timer.armed || !sender || !sender->last_request_check) return;
  struct neap_view *view = read_view(mg, m);
  if (!neap_in_view(view, m->from)) {
    neap_view_unref(view);
    mg->malformed++;
    return;
  }
  if (is_overtaken(mg, m->from, view->number)) {
    neap_view_unref(view);
    return;
  }
  const struct neap_merge_ext_hdr *ext = neap_merge_ext_hdr_get(m, &mg->layer);
  struct merge_peer *p = record_view_id(mg, m->from, &view->creator, view->number);
  forget_report(p);
  p->view = view;
  if (ext && ext->type == NEAP_MERGE_LINKS) p->acked_by = read_acked_by(mg, ext->acked_by);
  p->report_expires_at = neap_now(&mg->layer) + merge_evidence_lifetime(mg);
}

/* Sends VIEW_REQ to `peer`, at most once per check. */
static void request_view(struct merge *mg, struct neap_peer *peer)
{
  if (peer->self) return;
  struct merge_peer *p = hold_peer(mg, peer);
  if (p->last_request_check == mg->checks) return;
  p->last_request_check = mg->checks;
  neap_pass_down_msg(&mg->layer, new_message(mg, peer, NEAP_MERGE_VIEW_REQ));
}

static void request_views(struct merge *mg)
{
  const struct neap_view *view = mg->layer.view;
  const struct merge_peer *p;
  mg->checks++;
  for (uint32_t i = 0; i < view->count; i++) request_view(mg, view->members[i]);
  neap_each_peer (&mg->layer, p) {
    if (!merge_has_other_view(mg, p->peer, view)) continue;
    request_view(mg, p->peer);
    /* JGroups members send no early INFO, so most are known only from a reported view. */
    for (uint32_t i = 0; p->view && i < p->view->count; i++) request_view(mg, p->view->members[i]);
  }
}

static bool sees_other_view(const struct merge *mg)
{
  const struct merge_peer *p;
  neap_each_peer (&mg->layer, p)
    if (merge_has_other_view(mg, p->peer, mg->layer.view)) return true;
  return false;
}

/* Acks the last INFO again for each member whose next one is overdue. Otherwise a link would get
 * evidence only when two packets in a row arrive, which at 50% loss is rarely true of all links. */
static void repeat_acks(struct merge *mg)
{
  const struct merge_peer *p;
  neap_each_peer (&mg->layer, p) {
    uint64_t age = neap_now(&mg->layer) - p->info_received_at;
    bool is_overdue = age > mg->min_interval + mg->min_interval / CHECK_DIVISOR;
    if (p->info_received_at && is_overdue && age < REPEAT_ACK_INTERVALS * mg->min_interval &&
        merge_has_other_view(mg, p->peer, mg->layer.view))
      send_info(mg, p->peer);
  }
}

static void end_check(struct merge *mg)
{
  struct neap_member_list *plan = merge_plan(mg);
  if (!plan) return;
  mg->merges_requested++;
  neap_event_up(&mg->layer, &NEAP_EVENT(merge, .members = plan));
}

/* Alternately starts a check by requesting views, and ends it by evaluating the responses. Only the
 * first member of a subgroup runs checks. The timer stops once all view ids agree. */
static void on_check_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct merge *mg = (struct merge *)layer;
  uint64_t wait = mg->min_interval / CHECK_DIVISOR;
  if (mg->collecting) {
    mg->collecting = false;
    end_check(mg);
    neap_timer_start(layer, timer, mg->min_interval - wait);
  } else if (sees_other_view(mg)) {
    repeat_acks(mg);
    schedule_early_info(mg);
    mg->collecting = merge_head_of(mg, layer->view)->self;
    if (mg->collecting) request_views(mg);
    neap_timer_start(layer, timer, mg->collecting ? wait : mg->min_interval);
  }
}

/* ---- View changes ---- */

/* Discards the peer's view id, VIEW_RSP and ack, which a view change has made obsolete. */
static void forget_evidence(struct merge_peer *p)
{
  forget_report(p);
  p->view_id_expires_at = p->ack_expires_at = p->info_received_at = 0;
}

static void on_member_lost(struct merge *mg, struct merge_peer *p)
{
  uint64_t now = neap_now(&mg->layer);
  forget_evidence(p);
  if (now >= p->probation_until) {
    p->backoff = 0;
    neap_peer_release(&mg->layer, p->peer);
    return;
  }
  p->backoff = neap_min(p->backoff ? 2 * p->backoff : mg->max_interval, mg->max_backoff);
  p->backoff_until = now + p->backoff;
  mg->backoffs++;
  neap_peer_hold(&mg->layer, p->peer);
}

static void on_view(struct merge *mg, const struct neap_view *view)
{
  struct merge_peer *p;
  neap_each_peer (&mg->layer, p) {
    p->unreachable_since = 0; /* The link that failed may now lie within the view. */
    if (neap_in_view(view, p->peer)) forget_evidence(p);
  }
  for (uint32_t i = 0; i < view->left_count; i++) {
    p = neap_peer_state_find(&mg->layer, view->left[i]);
    if (p) on_member_lost(mg, p);
  }
  for (uint32_t i = 0; i < view->reunited_count; i++)
    hold_peer(mg, view->reunited[i])->probation_until = neap_now(&mg->layer) + mg->max_backoff;
  mg->warned = (struct merge_warned){0};
  mg->view_installed_at = neap_now(&mg->layer);
  if (mg->leaving) return;

  bool is_first = !mg->info_timer.armed;
  if (is_first) schedule_info(mg);
  /* Another group may have been founded at the same time, or the lost members may be alive. */
  if (view->members[0]->self && (is_first || view->left_count)) {
    mg->info_interval = mg->min_interval;
    schedule_early_info(mg);
  }
}

/* ---- Handlers ---- */

static const struct neap_op merge_ops[] = {
  {"subgroups",
    "Lists the other known subgroups: members and, if a merge must wait, the obstacle "
    "(no_response, link_test, bad_link, backoff, view_change, too_large or not_coordinator) with "
    "the member concerned, the other that has not acknowledged its multicasts, and retry_in.",
    merge_op_subgroups},
  {0},
};

static int merge_open(struct neap_layer *layer, struct neap_error *err)
{
  struct merge *mg = (struct merge *)layer;
  mg->info_interval = mg->max_interval;
  neap_timer_init_background(layer, &mg->info_timer, on_info_timer);
  neap_timer_init_background(layer, &mg->check_timer, on_check_timer);
  return 0;
}

static void dispatch(struct merge *mg, struct neap_msg *m, const struct neap_merge_hdr *hdr)
{
  if (hdr->type == NEAP_MERGE_INFO)
    on_info(mg, m, hdr);
  else if (differs_in_flush(mg, m->from))
    return; /* A JGroups coordinator would take VIEW_RSP as a reason to start a merge. */
  else if (hdr->type == NEAP_MERGE_VIEW_REQ)
    send_view_rsp(mg, m->from);
  else if (hdr->type == NEAP_MERGE_VIEW_RSP)
    on_view_rsp(mg, m);
  else
    mg->malformed++;
}

static void merge_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct merge *mg = (struct merge *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  if (!neap_batch_has(batch, layer, 0)) {
    neap_pass_up(layer, batch);
    return;
  }
  while ((m = neap_batch_pop(batch))) {
    const struct neap_merge_hdr *hdr = neap_merge_hdr_get(m, layer);
    if (!hdr) {
      neap_batch_push(&out, m);
      continue;
    }
    if (is_active(mg) && !m->from->self) dispatch(mg, m, hdr);
    neap_msg_free(m);
  }
  neap_pass_up(layer, &out);
}

/* Ends this member's part in merges, when it starts to leave or its stack closes. */
static void deactivate(struct neap_layer *layer)
{
  struct merge *mg = (struct merge *)layer;
  mg->leaving = true;
  mg->collecting = false;
  neap_timer_stop(&mg->info_timer);
  neap_timer_stop(&mg->check_timer);
}

static enum neap_verdict merge_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct merge *mg = (struct merge *)layer;
  /* The encrypt layer of a member that is new to this one may just have dropped the last INFO. */
  if (event->kind == NEAP_EVENT_REPEAT_REQUEST && mg->info_timer.armed &&
      neap_now(layer) < mg->info_allowed_at) {
    mg->is_info_early = true;
    neap_timer_reduce(layer, &mg->info_timer, mg->min_interval / JITTER_DIVISOR);
  }
  if (up) return NEAP_PASS;
  if (event->kind == NEAP_EVENT_VIEW) on_view(mg, event->view.view);
  if (event->kind == NEAP_EVENT_DISCONNECT) deactivate(layer);
  return NEAP_PASS;
}

static void merge_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct merge *mg = (struct merge *)layer;
  struct merge_peer *p;
  neap_each_peer (layer, p)
    p->backoff_until = neap_min(p->backoff_until, neap_now(layer) + mg->max_backoff);
  if (attr->live != NEAP_TIMER) return;
  mg->info_interval = mg->max_interval;
  mg->info_allowed_at = 0;
  if (is_active(mg)) schedule_info(mg);
  if (mg->check_timer.armed) neap_timer_reduce(layer, &mg->check_timer, mg->min_interval);
}

static void merge_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  forget_report(state);
}

static void merge_check(const struct neap_layer *layer)
{
  const struct merge *mg = (const struct merge *)layer;
  const struct merge_peer *p;
  NEAP_ASSERT(mg->info_timer.armed == is_active(mg));
  NEAP_ASSERT(!mg->collecting || mg->check_timer.armed);
  neap_each_peer (layer, p) {
    NEAP_ASSERT(!p->peer->self);
    if (!p->view) continue;
    NEAP_ASSERT(neap_in_view(p->view, p->peer));
    NEAP_ASSERT(neap_view_compare(p->view, p->number, &p->creator) == 0);
  }
}

const struct neap_class neap_merge = {
  .name = "merge",
  .doc = "Finds subgroups after a partition, and starts a merge once all links between them work.",
  .requires = "multicast unicast",
  .requires_above = "view",
  .conflicts = "mcast_reliable", /* It would discard the announcements of other subgroups. */
  .provides = "merge",
  .size = sizeof(struct merge),
  .peer_size = sizeof(struct merge_peer),
  .peer_gone = merge_peer_gone,
  .headers = neap_merge_headers,
  .attrs = merge_attrs,
  .constraints = merge_constraints,
  .ops = merge_ops,
  .readonly = "subgroups",
  .open = merge_open,
  .up = merge_up,
  .bypass = NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST,
  .event = merge_event,
  .changed = merge_changed,
  .check = merge_check,
};
