/* Group-wide parameter changes, which take effect at all members or at none.
 *
 * The group settings are a table of parameter values with a version number, the epoch. A member
 * sends a change request to the coordinator, which runs a two-phase commit (a "round"). In the
 * prepare phase, each member validates the new table against its own stack and votes. If all agree,
 * the coordinator multicasts the whole table again, and each member applies it on receipt.
 *
 *   requester      coordinator                 member
 *      |-- REQUEST --->|                          |
 *      |<-- PREPARE ---|------- PREPARE --------->|    prepare phase
 *      |--- VOTE ----->|<------ VOTE -------------|
 *      |<-- COMMIT ----|------- COMMIT ---------->|    commit phase
 *      |--- DONE ----->|<------ DONE -------------|
 *      |<-- RESULT ----|                          |
 *
 * After every view change, each member sends the coordinator a STATUS message with its
 * current table. The table with the highest (epoch, creator) wins, and the coordinator unicasts it
 * in a TABLE message to the members that lack it. This updates joiners, and completes a commit that
 * reached only some members before its coordinator crashed. Without packet loss, all members have
 * the same settings one round trip after the view. A join completes only then; see join.c.
 *
 * The same exchange follows a merge. The winning table replaces the others as a whole, and a member
 * whose values change names them in a warning. If the group has ever changed its layers, the first
 * part's table wins, in the flush that chooses its layers (layers.c). The exception is the key
 * that seals packets: all members get the newest that any part has selected (table.c).
 *
 * The values of an applied stack file are only for the members that were running; see applies.c.
 *
 * A member can still override a group setting locally. The override lasts until the group next
 * changes that parameter (config/origin.h).
 *
 * Unicasts overtake a backlog of the application's, so they can arrive twice and out of order.
 *
 * The same rounds insert, remove and replace layers; see layers.c.
 *
 * The protocol is specific to Neap. Changes are refused while the view has a JGroups member.
 *
 * Invariants: only the coordinator starts a round, and only when it has the status of every member
 * of the current view. The timer is running whenever a request is pending or queued. */

#include "layers/settings/settings.h"

#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "core/guarantee.h"

#define AT(member) offsetof(struct settings, member)
static const struct neap_attr settings_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600), .live = NEAP_NOW,
    .doc = "Default time that the coordinator waits for all members in each phase of a change "
           "of group-wide settings. A joiner waits for the settings this much longer than it can "
           "take to detect a crash."},
  {NEAP_PARAM, "max_queued", AT(max_queued), "changes", 16, 1, SETTINGS_MAX_QUEUED,
    .live = NEAP_NOW,
    .doc = "Maximum number of changes of group-wide settings queued at the coordinator, "
           "including the one in progress. Further changes fail with \"would block\". Lowering "
           "the limit does not discard queued changes."},

  {NEAP_GAUGE, "epoch", AT(epoch), "changes",
    .doc = "Version of the group-wide settings, incremented by each change. 0 means that nothing "
           "has been set."},
  {NEAP_GAUGE, "entries", AT(entries), "attributes",
    .doc = "Number of parameters that have a group-wide value."},
  {NEAP_GAUGE, "file", AT(file), "", .type = NEAP_TEXT,
    .doc = "Digest of the stack file that this member has joined with."},
  {NEAP_GAUGE, "pending", AT(pending), "changes",
    .doc = "Number of changes of group-wide settings requested by this member that have not "
           "finished."},
  {NEAP_GAUGE, "queued", AT(queued), "changes",
    .doc = "Number of changes of group-wide settings in progress or waiting at this coordinator."},
  {NEAP_GAUGE, "missing_responses", AT(missing_responses), "members",
    .doc = "Number of members that have not yet answered this coordinator's prepare or commit "
           "request for the current settings change."},

  {NEAP_COUNTER, "requests_received", AT(requests_received), "changes",
    .doc = "Number of requests to change group-wide settings that this member received as "
           "coordinator."},
  {NEAP_COUNTER, "commits", AT(commits), "changes",
    .doc = "Number of changes of group-wide settings committed by this member as coordinator."},
  {NEAP_COUNTER, "refused", AT(refused), "changes",
    .doc = "Number of requests to change group-wide settings that were refused, for example "
           "because a member rejected a value. Counted at the coordinator."},
  {NEAP_COUNTER, "timeouts", AT(timeouts), "changes",
    .doc = "Number of changes of group-wide settings that timed out waiting for a member's "
           "response."},
  {NEAP_COUNTER, "aborted", AT(aborted), "changes",
    .doc = "Number of changes of group-wide settings aborted because the view changed before all "
           "members had agreed."},
  {NEAP_COUNTER, "xmits", AT(xmits), "messages",
    .doc = "Number of prepare or commit requests for a settings change that this coordinator "
           "sent again to members that had not responded."},
  {NEAP_COUNTER, "validated", AT(validated), "changes",
    .doc = "Number of proposed changes of group-wide settings validated against this member's "
           "stack."},
  {NEAP_COUNTER, "adopted", AT(adopted), "versions",
    .doc = "Number of times this member adopted a newer version of the group-wide settings."},
  {NEAP_COUNTER, "statuses_received", AT(statuses_received), "messages",
    .doc = "Number of messages received as coordinator in which a member reported its version of "
           "the group-wide settings."},
  {NEAP_COUNTER, "apply_failures", AT(apply_failures), "times",
    .doc = "Number of times that group-wide settings could not be applied at this member. Each "
           "raises a warning."},
  {NEAP_COUNTER, "stale", AT(stale), "messages",
    .doc = "Number of settings messages ignored because they are duplicates, belong to another "
           "view, change attempt or settings version, or because their sender was a non-member or "
           "this member itself."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid settings messages dropped."},
  {NEAP_END},
};

static int op_group(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct settings *s = (struct settings *)layer;
  char name[NEAP_ADDR_TEXT];
  struct neap_peer *creator = neap_peer_find(layer->stack, &s->current.creator);
  neap_result_record(result, NULL);
  neap_result_uint(result, "epoch", s->epoch);
  if (s->epoch)
    neap_result_string(result, "coordinator",
      creator ? neap_peer_text(creator, name) : neap_addr_text(&s->current.creator, name));
  if (s->join.is_waiting)
    neap_result_string(result, "awaited", neap_peer_text(settings_find_awaited(s), name));
  neap_result_list(result, "settings");
  settings_describe(s, false, result);
  neap_result_end(result);
  neap_result_list(result, "files");
  settings_describe(s, true, result);
  neap_result_end(result);
  const struct neap_layouts *layouts = settings_layouts(s);
  if (layouts->applied.epoch) neap_result_uint(result, "layers_epoch", layouts->applied.epoch);
  if (neap_layout_pending(layouts))
    neap_result_uint(result, "pending_layers_epoch", layouts->newest.epoch);
  return 0;
}

static const struct neap_op settings_ops[] = {
  {"group",
    "Returns the group-wide configuration: epoch (0 if never changed), coordinator (which created "
    "the epoch), settings (a list of name, value, origin and epoch) and files (the same for the "
    "latest applies, where value starts with the digest of the stack file, was_running says "
    "whether the apply is for this member, and has_voted whether it took part). If the group has "
    "changed its layers, layers_epoch is the epoch of the latest such change, and "
    "pending_layers_epoch that of one which waits for its flush. During a join, awaited is the "
    "member whose settings are missing.",
    op_group},
  {0},
};

/* ---- Sending ---- */

/* Returns the header for a message that carries `table`, one version of the group's settings.
 * `type` is the NEAP_SETTINGS_ message type. */
struct neap_settings_ext_hdr settings_table_hdr(unsigned type, const struct table *table)
{
  return (struct neap_settings_ext_hdr){.type = (uint8_t)type,
    .epoch = table->epoch,
    .request_id = table->request_id,
    .bits = table->undo ? NEAP_SETTINGS_UNDO : 0,
    .creator = table->creator,
    .requester = table->requester};
}

/* Sends a message to `to`, or multicasts it if `to` is NULL. Adds the current view number to the
 * header and truncates the body to max_payload. */
void settings_send(struct settings *s, struct neap_peer *to,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice body)
{
  struct neap_msg *m = neap_msg_new_internal(&s->layer, to, 0);
  struct neap_settings_ext_hdr *copy = neap_settings_ext_hdr_put(m, &s->layer);
  *copy = *hdr;
  copy->view = s->layer.view->number;
  if (body.len) neap_msg_init_body(m, body.at, (uint32_t)neap_min(body.len, s->max_payload));
  /* The coordinator ignores a request that a later one has overtaken. */
  if (to && (hdr->type != NEAP_SETTINGS_REQUEST || s->pending == 1))
    neap_pass_down_expedited(&s->layer, m);
  else
    neap_pass_down_msg(&s->layer, m);
}

/* Sends a message to all other Neap members. Uses unicasts if a JGroups member is present, which
 * could not parse the header. */
void settings_send_all(
  struct settings *s, const struct neap_settings_ext_hdr *hdr, struct neap_slice body)
{
  const struct neap_view *view = s->layer.view;
  if (view->count == 1) return;
  if (!settings_find_jgroups_member(s) && !neap_peers_heard_jgroups(s->layer.stack)) {
    settings_send(s, NULL, hdr, body);
    return;
  }
  for (uint32_t i = 0; i < view->count; i++)
    if (neap_peer_is_neap(view->members[i]) && !view->members[i]->self)
      settings_send(s, view->members[i], hdr, body);
}

/* Returns the first member of the view that does not run Neap (borrowed), or NULL if all do. */
struct neap_peer *settings_find_jgroups_member(const struct settings *s)
{
  const struct neap_view *view = s->layer.view;
  for (uint32_t i = 0; i < view->count; i++)
    if (neap_peer_is_jgroups(view->members[i])) return view->members[i];
  return NULL;
}

/* ---- Receiving ---- */

static bool has_table(unsigned type)
{
  return type == NEAP_SETTINGS_STATUS || type == NEAP_SETTINGS_PREPARE ||
         type == NEAP_SETTINGS_COMMIT || type == NEAP_SETTINGS_TABLE;
}

/* Returns true if `addr` is a UUID. Only UUIDs are safe to store in a settings table, because other
 * kinds of address can point into a received packet that will be freed. */
static bool is_uuid(const struct neap_addr *addr)
{
  return addr->kind == NEAP_ADDR_UUID;
}

/* Checks a table that has come from the network. */
bool settings_is_well_formed(const struct table *table)
{
  bool is_changed = table->epoch > 0;
  return table->len == strlen(table->text) && settings_is_table(table->text) &&
         is_uuid(&table->creator) == is_changed && is_uuid(&table->requester) == is_changed;
}

/* Copies the settings table out of a message, and the layout that may follow it after a NUL. Sets
 * layout->epoch to 0 if there is none. Returns false if the message is malformed. */
static bool read_table(const struct neap_msg *m, const struct neap_settings_ext_hdr *hdr,
  struct table *table, struct neap_layout *layout)
{
  const uint8_t *end = m->len ? memchr(m->body, 0, m->len) : NULL;
  *table = (struct table){.epoch = hdr->epoch,
    .creator = hdr->creator,
    .requester = hdr->requester,
    .request_id = hdr->request_id,
    .undo = hdr->bits & NEAP_SETTINGS_UNDO,
    .len = end ? (uint32_t)(end - m->body) : m->len};
  if (table->len >= SETTINGS_TEXT_SIZE || !end != !(hdr->bits & NEAP_SETTINGS_LAYERS)) return false;
  if (table->len) memcpy(table->text, m->body, table->len);
  layout->epoch = 0;
  if (end) {
    uint32_t len = m->len - table->len - 1;
    if (len >= NEAP_LAYOUT_SIZE) return false;
    settings_label_layout(layout, table);
    memcpy(layout->text, end + 1, len);
    layout->text[len] = 0;
  }
  return settings_is_well_formed(table);
}

/* Acts on a message from the coordinator. PREPARE makes this member vote on the settings in
 * `table`. COMMIT and TABLE make it adopt them if they are newer than its own. ABORT discards the
 * change that it voted for; `table` is uninitialized in that case. */
static void on_coordinator_message(struct settings *s, const struct neap_msg *m,
  const struct neap_settings_ext_hdr *hdr, const struct table *table,
  const struct neap_layout *layout)
{
  struct neap_settings_ext_hdr done = {.type = NEAP_SETTINGS_DONE, .round = hdr->round};
  bool newer = has_table(hdr->type) && settings_compare(table, &s->current) > 0;
  bool same_view = hdr->view == s->layer.view->number;
  if (hdr->type == NEAP_SETTINGS_ABORT || hdr->type == NEAP_SETTINGS_COMMIT)
    s->finished_round = neap_max(s->finished_round, hdr->round);
  if (hdr->type == NEAP_SETTINGS_ABORT) {
    settings_clear_prepared(s);
  } else if (hdr->type == NEAP_SETTINGS_PREPARE && newer && same_view &&
             hdr->round > s->finished_round) {
    settings_on_prepare(s, m->from, hdr, table, layout);
  } else if (hdr->type == NEAP_SETTINGS_COMMIT && layout->epoch) {
    settings_commit_layout(s, table, layout, hdr->round);
  } else if (hdr->type == NEAP_SETTINGS_COMMIT && newer) {
    settings_adopt(s, table);
    settings_send(s, m->from, &done, (struct neap_slice){0});
  } else if (hdr->type == NEAP_SETTINGS_TABLE) {
    if (newer) settings_adopt(s, table);
    if (same_view && hdr->bits & NEAP_SETTINGS_ALL_STATUSES) settings_resolve_orphans(s);
    if (same_view && hdr->bits & NEAP_SETTINGS_STATUS_WANTED) settings_send_status(s);
  } else {
    s->stale++;
  }
}

static void dispatch(struct settings *s, struct neap_msg *m)
{
  const struct neap_settings_ext_hdr *hdr = neap_settings_ext_hdr_get(m, &s->layer);
  const struct neap_view *view = s->layer.view;
  struct neap_slice body = {m->body, m->len};
  struct table table;
  struct neap_layout layout;
  int rank = neap_rank(view, m->from);
  if (!hdr->type || hdr->type > NEAP_SETTINGS_AGES ||
      (has_table(hdr->type) && !read_table(m, hdr, &table, &layout)))
    s->malformed++;
  else if (hdr->type == NEAP_SETTINGS_AGES)
    settings_on_ages(s, body);
  else if (rank < 0 || m->from->self)
    s->stale++;
  else if (hdr->type == NEAP_SETTINGS_REQUEST && settings_is_probe(body))
    settings_on_probe(s, m->from, hdr);
  else if (hdr->type == NEAP_SETTINGS_REQUEST)
    settings_on_request(s, m->from, hdr, body);
  else if (hdr->type == NEAP_SETTINGS_ABORT && s->is_coordinator)
    settings_on_withdrawal(s, m->from, hdr->request_id);
  else if (hdr->type == NEAP_SETTINGS_RESULT)
    settings_on_result(s, m, hdr);
  else if (hdr->type == NEAP_SETTINGS_VOTE)
    settings_on_vote(s, m->from, hdr, body);
  else if (hdr->type == NEAP_SETTINGS_DONE)
    settings_on_done(s, m->from, hdr);
  else if (hdr->type == NEAP_SETTINGS_STATUS && s->is_coordinator && hdr->view == view->number)
    settings_on_status(s, m->from, hdr, &table);
  else if (hdr->type != NEAP_SETTINGS_STATUS && rank == 0 && !s->awaits_first_part)
    on_coordinator_message(s, m, hdr, &table, &layout);
  else
    s->stale++;
}

/* ---- Handlers ---- */

/* Sets the timer to the earliest deadline, or stops it if there is none. */
static void update_timer(struct settings *s)
{
  uint64_t due = UINT64_MAX, now = neap_now(&s->layer);
  if (s->round.active) due = s->round.deadline;
  if (s->round.active && s->round.resend_at) due = neap_min(due, s->round.resend_at);
  if (s->prepared.deadline) due = neap_min(due, s->prepared.deadline);
  neap_list_each (const struct request, r, &s->queue) {
    /* Skip the first change request while its two-phase commit is running: round.deadline then
     * replaces the request's own deadline. */
    if (s->round.active && &r->link == s->queue.next) continue;
    due = neap_min(due, r->deadline);
  }
  for (unsigned i = 0; i < SETTINGS_MAX_PENDING; i++)
    if (s->requests[i].request_id) due = neap_min(due, s->requests[i].deadline);
  if (due == UINT64_MAX)
    neap_timer_stop(&s->timer);
  else
    neap_timer_start(&s->layer, &s->timer, due > now ? due - now : 0);
}

/* Makes default timeouts count from the latest progress of a flush. A committed change of layers
 * waits for the flush, and later requests wait for that change. */
static void follow_flush(struct settings *s)
{
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_ask_up(&s->layer, &query);
  uint64_t at = query.get_awaited.progress_at;
  neap_event_release(&query);
  for (struct neap_link *link = s->queue.next; link != &s->queue; link = link->next) {
    struct request *r = NEAP_CONTAINER_OF(link, struct request, link);
    bool is_committed = link == s->queue.next && s->round.active && s->round.committed;
    uint64_t *deadline = is_committed ? &s->round.deadline : &r->deadline;
    if (!r->has_caller_limit) *deadline = neap_max(*deadline, at + r->timeout);
  }
  for (struct local_request *r = s->requests; r < s->requests + SETTINGS_MAX_PENDING; r++)
    if (r->stall_limit) r->deadline = neap_max(r->deadline, at + r->stall_limit);
}

static void on_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct settings *s = NEAP_CONTAINER_OF(timer, struct settings, timer);
  if (s->prepared.deadline && s->prepared.deadline <= neap_now(layer)) settings_clear_prepared(s);
  if (s->round.resend_at && s->round.resend_at <= neap_now(layer)) settings_resend_phase(s);
  follow_flush(s);
  settings_expire_queue(s, neap_now(layer)); /* First, because it can name the missing members. */
  settings_expire_local_requests(s, neap_now(layer));
  settings_process_queue(s);
  update_timer(s);
}

static int settings_open(struct neap_layer *layer, struct neap_error *err)
{
  struct settings *s = (struct settings *)layer;
  s->file = layer->stack->owner->origins->file;
  neap_link_init(&s->queue);
  neap_timer_init(layer, &s->timer, on_timer);
  neap_timer_init(layer, &s->join.timer, settings_on_join_timer);
  s->max_payload = (uint32_t)neap_min(layer->stack->max_body, SETTINGS_TEXT_SIZE - 1);
  return 0;
}

static void settings_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct settings *s = (struct settings *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  bool has_header = neap_batch_has(batch, layer, 0);
  while (has_header && (m = neap_batch_pop(batch))) {
    if (!neap_settings_ext_hdr_get(m, layer)) {
      neap_batch_push(&out, m);
      continue;
    }
    /* Pass up the messages that preceded `m` first, so that an event caused by `m`, such as
     * settings_changed, does not overtake them. */
    neap_pass_up(layer, &out);
    /* A state transfer can deliver old multicasts again (NEAP_REPLAYED). Settings messages among
     * them are outdated, so ignore them. */
    if (!(m->marks & NEAP_REPLAYED)) dispatch(s, m);
    neap_msg_free(m);
  }
  neap_pass_up(layer, has_header ? &out : batch);
  if (has_header) update_timer(s);
}

/* Passes a copy of a view event up before this layer acts on it. A view change can end a pending
 * settings request, and the application should see the view before that result. */
static void pass_view(struct neap_layer *layer, const struct neap_event *event)
{
  struct neap_event copy = neap_event_copy(event);
  neap_event_up(layer, &copy);
}

/* Resends the group settings after a reset of the unicast connection to `peer`, which may have
 * discarded them. The coordinator resends TABLE to a member, and a member resends STATUS to the
 * coordinator. Both resend AGES. No timeout would detect the loss of these messages. */
static void on_connection_reset(struct settings *s, struct neap_peer *peer)
{
  int rank = neap_rank(s->layer.view, peer);
  if (rank >= 0) settings_send_ages(s, peer);
  if (s->is_coordinator && rank > 0) settings_resend_table(s, peer);
  if (!s->is_coordinator && rank == 0) settings_send_status(s);
}

static enum neap_verdict settings_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct settings *s = (struct settings *)layer;
  if (event->kind == NEAP_EVENT_SETTINGS_REQUEST) {
    settings_submit(s, &event->settings_request);
    update_timer(s);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_LAYOUT_APPLIED) {
    settings_on_layout_applied(s, &event->layout_applied);
    update_timer(s);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_CONNECTION_RESET)
    on_connection_reset(s, event->connection_reset.peer);
  if (event->kind != NEAP_EVENT_VIEW || !up) return NEAP_PASS;
  settings_join_on_view(s);
  pass_view(layer, event);
  bool is_flushed = neap_find_provider(layer->stack->layers, layer->position, "sync") >= 0;
  neap_view_unref(s->unflushed);
  s->unflushed = is_flushed ? neap_view_ref(layer->view) : NULL;
  s->awaits_first_part |= is_flushed && layer->view->merged;
  settings_applies_on_view(s);
  settings_coordinator_on_view(s);
  settings_member_on_view(s);
  settings_update_join(s);
  settings_process_queue(s);
  update_timer(s);
  return NEAP_STOP;
}

static void settings_close(struct neap_layer *layer)
{
  struct settings *s = (struct settings *)layer;
  settings_clear_prepared(s);
  free(s->prepared.plan);
  settings_free_queue(s);
  neap_view_unref(s->unflushed);
}

static void settings_check(const struct neap_layer *layer)
{
  const struct settings *s = (const struct settings *)layer;
  uint64_t pending = 0, queued = 0, missing = 0, missing_statuses = 0;
  for (unsigned i = 0; i < SETTINGS_MAX_PENDING; i++) pending += s->requests[i].request_id != 0;
  for (struct neap_link *at = s->queue.next; at != &s->queue; at = at->next) queued++;
  for (uint32_t i = 0; layer->view && i < layer->view->count; i++) {
    const struct peer *p = neap_peer_state_find(layer, layer->view->members[i]);
    missing += p && p->response_pending;
    missing_statuses += !p || !p->has_status;
  }
  NEAP_ASSERT(s->current.len == strlen(s->current.text) && settings_is_table(s->current.text));
  NEAP_ASSERT(s->epoch == s->current.epoch && s->entries == settings_count(s->current.text));
  NEAP_ASSERT(pending == s->pending && queued == s->queued && missing == s->missing_responses);
  NEAP_ASSERT(!s->is_coordinator || missing_statuses == s->missing_statuses);
  NEAP_ASSERT(s->is_coordinator || (!queued && !s->round.active));
  NEAP_ASSERT(
    !s->round.active || (queued && missing && !s->missing_statuses) || s->round.committed);
  /* A change request may stay queued only while a two-phase commit is running, some member has not
   * yet reported its settings in this view, or a flush may change the layers. */
  NEAP_ASSERT(!queued || s->round.active || s->missing_statuses || settings_layers_may_change(s));
  NEAP_ASSERT(!(pending || queued) || s->timer.armed);
}

const struct neap_class neap_settings = {
  .name = "settings",
  .doc = "Changes parameters and layers at all members or at none, and passes them on to joiners.",
  .requires = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo view",
  .provides = "settings",
  .size = sizeof(struct settings),
  .peer_size = sizeof(struct peer),
  .headers = neap_settings_headers,
  .attrs = settings_attrs,
  .ops = settings_ops,
  .readonly = "group",
  .open = settings_open,
  .up = settings_up,
  .bypass =
    NEAP_BYPASS_UP_MCAST | NEAP_BYPASS_UP_UCAST | NEAP_BYPASS_DOWN_MCAST | NEAP_BYPASS_DOWN_UCAST,
  .event = settings_event,
  .close = settings_close,
  .check = settings_check,
};
