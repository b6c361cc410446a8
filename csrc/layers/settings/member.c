/* A member's side of group settings: requesting changes, voting, and reporting its status.
 *
 * A request for a change normally ends with RESULT from the coordinator. If the coordinator is
 * replaced first, the request is "orphaned". The new coordinator collects each member's version of
 * the settings (its status), and sends the newest to the requester before it starts another change.
 * Each version names the request that produced it, so the requester knows when it adopts its own
 * change. If it has voted for the change but has not seen it committed, the outcome is unknown: the
 * old coordinator may have committed it beyond a partition, and a merge can still bring it here.
 *
 * A dry run is an ordinary request that its requester votes against. The coordinator collects all
 * votes before it aborts a round, so the result lists every other objection. A requester also votes
 * against a request that it has given up, because that may have been a dry run. */

#include "base/alloc.h"
#include "config/reconfig.h"
#include "layers/settings/settings.h"

#include "base/minmax.h"

#include <stdio.h>
#include <string.h>

/* A member waits this much longer than the coordinator before it gives up on a settings change. The
 * coordinator's timeout report, which names the unresponsive members, then normally arrives first.
 * The value is a guess. */
#define GRACE_PERIOD NEAP_S(1)

#define OUTCOME_UNKNOWN                                                                            \
  "the coordinator was lost during the change; it may have been committed in another partition"

/* ---- Local requests ---- */

/* Returns the serial for a new REQUEST. It follows the clock, so that it keeps increasing if this
 * layer is replaced. */
uint64_t settings_next_serial(struct settings *s)
{
  s->serial = neap_max(s->serial + 1, neap_now(&s->layer));
  return s->serial;
}

static void report_failure(
  struct settings *s, const struct neap_settings_request_event *request, int code, const char *text)
{
  struct neap_event event =
    NEAP_EVENT(settings_done, .request_id = request->request_id, .code = code);
  if (*text)
    event.settings_done.detail = neap_msg_new_bytes(s->layer.stack, text, (uint32_t)strlen(text));
  neap_event_up(&s->layer, &event);
}

/* Checks whether a request to change group settings can be sent to the coordinator. If not, for
 * example because it is too large, reports the failure to the application and returns true. */
static bool reject_locally(struct settings *s, const struct neap_settings_request_event *event)
{
  char text[SETTINGS_REASON_SIZE], name[NEAP_ADDR_TEXT];
  struct neap_text reason = neap_text_of(text, sizeof text);
  struct neap_peer *jgroups_member = s->layer.view ? settings_find_jgroups_member(s) : NULL;
  int code = 0;
  if (!s->layer.view) {
    code = NEAP_NOT_JOINED;
  } else if (!event->request_id) { /* The id 0 marks a free slot in s->requests. */
    code = NEAP_REFUSED;
    neap_text_add(&reason, "the request_id of a settings_request must not be 0");
  } else if (jgroups_member) {
    code = NEAP_REFUSED;
    neap_text_add(&reason, SETTINGS_NOT_NEAP_FORMAT, neap_peer_text(jgroups_member, name));
  } else if (event->msg->len > s->max_payload) {
    code = NEAP_TOO_BIG;
    neap_text_add(&reason, "the group change request does not fit in one packet");
  } else if (s->pending == SETTINGS_MAX_PENDING) {
    code = NEAP_WOULD_BLOCK;
    neap_text_add(&reason, "this member already has the maximum of %d group changes in progress",
      SETTINGS_MAX_PENDING);
  }
  if (code < 0) report_failure(s, event, code, text);
  return code < 0;
}

/* Sends the application's request to change group settings to the coordinator. A settings_done
 * event reports the outcome, even if the request is rejected immediately. */
void settings_submit(struct settings *s, struct neap_settings_request_event *event)
{
  if (reject_locally(s, event)) return;
  struct neap_peer *coordinator = s->layer.view->members[0];
  /* The coordinator ends earlier, so that its report arrives in time. A tenth is a guess. */
  uint64_t report_time = coordinator->self ? 0 : neap_min(event->timeout / 10, GRACE_PERIOD);
  struct neap_slice text = {event->msg->body, event->msg->len};
  struct neap_settings_ext_hdr hdr = {.type = NEAP_SETTINGS_REQUEST,
    .serial = settings_next_serial(s),
    .epoch = event->below_epoch,
    .request_id = event->request_id,
    .bits = (event->is_undo ? NEAP_SETTINGS_UNDO : 0) | (event->is_edit ? NEAP_SETTINGS_LAYERS : 0),
    .time = event->timeout - report_time};
  unsigned slot = 0;
  while (s->requests[slot].request_id) slot++;
  /* The default allows one timeout for each phase of the two-phase commit. */
  uint64_t limit = event->timeout ? event->timeout : 2 * s->timeout + GRACE_PERIOD;
  s->requests[slot] = (struct local_request){.request_id = event->request_id,
    .coordinator = coordinator->addr,
    .is_edit = event->is_edit,
    .is_dry_run = event->is_dry_run,
    .stall_limit = event->timeout ? 0 : limit,
    .deadline = neap_now(&s->layer) + limit};
  s->pending++;
  if (coordinator->self)
    settings_on_request(s, coordinator, &hdr, text);
  else
    settings_send(s, coordinator, &hdr, text);
}

/* Appends the names of the members that the running flush waits for, one per line. */
static void name_awaited(const struct settings *s, struct neap_text *names)
{
  char name[NEAP_ADDR_TEXT];
  struct neap_event query = NEAP_EVENT(get_awaited);
  neap_ask_up(&s->layer, &query);
  const struct neap_member_list *members = query.get_awaited.members;
  for (uint32_t i = 0; members && i < members->count; i++)
    neap_text_add(names, "%s%s", i ? "\n" : "", neap_peer_text(members->entries[i].peer, name));
  neap_event_release(&query);
}

static struct local_request *find_by_id(struct settings *s, uint32_t request_id)
{
  for (unsigned i = 0; request_id && i < SETTINGS_MAX_PENDING; i++)
    if (s->requests[i].request_id == request_id) return &s->requests[i];
  return NULL;
}

/* Returns true if `reasons`, the refusals of a round, are just one line: the vote of a requester
 * against its dry run. */
bool settings_is_dry_run_vote(struct neap_slice reasons)
{
  const char suffix[] = ": " SETTINGS_DRY_RUN;
  const size_t len = sizeof suffix - 1;
  return reasons.len > len && !memchr(reasons.at, '\n', reasons.len) &&
         !memcmp(reasons.at + reasons.len - len, suffix, len);
}

/* Appends the lines of `reasons` to `text`, except the vote of a requester against its dry run. */
static void list_objections(struct neap_slice reasons, struct neap_text *text)
{
  for (uint32_t start = 0; start < reasons.len;) {
    const uint8_t *end = memchr(reasons.at + start, '\n', reasons.len - start);
    struct neap_slice line = {reasons.at + start, reasons.len - start};
    if (end) line.len = (uint32_t)(end - line.at);
    if (!settings_is_dry_run_vote(line))
      neap_text_add(text, "%s%.*s", text->len ? "\n" : "", (int)line.len, (const char *)line.at);
    start += line.len + 1;
  }
}

/* Ends a settings change that this member requested, and reports `outcome` in a settings_done
 * event. If the request id is unknown, only increments the `stale` counter. */
void settings_complete(struct settings *s, const struct outcome *outcome)
{
  struct local_request *request = find_by_id(s, outcome->request_id);
  if (!request) {
    s->stale++;
    return;
  }
  bool is_dry_run = request->is_dry_run;
  *request = (struct local_request){0};
  s->pending--;
  struct neap_event event = NEAP_EVENT(settings_done, .request_id = outcome->request_id,
    .code = outcome->code, .all_applied = outcome->all_applied, .epoch = outcome->epoch);
  /* No member can confirm a committed change of layers before the flush ends, so a timeout would
   * list them all. Name those that the flush waits for instead. */
  char text[SETTINGS_REASON_SIZE];
  struct neap_text names = neap_text_of(text, sizeof text);
  if (outcome->code == NEAP_TIMEOUT && outcome->epoch && neap_layout_pending(settings_layouts(s)))
    name_awaited(s, &names);
  struct neap_slice detail = names.len ? neap_text_slice(text) : outcome->text;
  if (is_dry_run && outcome->code == NEAP_REFUSED && detail.len) {
    list_objections(outcome->text, &names);
    detail = neap_text_slice(text);
    if (!detail.len) event.settings_done.code = 0;
  }
  if (detail.len)
    event.settings_done.detail = neap_msg_new_bytes(s->layer.stack, detail.at, detail.len);
  neap_event_up(&s->layer, &event);
}

/* Handles RESULT. The coordinator reports success after it has removed the members that missed the
 * change. RESULT can overtake that view, and the request then waits for it. */
void settings_on_result(
  struct settings *s, const struct neap_msg *m, const struct neap_settings_ext_hdr *hdr)
{
  struct neap_slice text = {m->body, m->len};
  struct local_request *request = find_by_id(s, hdr->request_id);
  if (!request && s->join.is_waiting) {
    settings_on_probe_result(s, m, hdr);
    return;
  }
  if (request && !hdr->code && hdr->view > s->layer.view->number) {
    request->awaited_view = hdr->view;
    request->epoch = hdr->epoch;
    return;
  }
  settings_complete(s, &(struct outcome){hdr->request_id, hdr->code, hdr->epoch, text, !hdr->code});
}

/* Returns true if a request of this member has produced or proposes `table`. */
bool settings_is_requested_here(const struct settings *s, const struct table *table)
{
  return table->request_id && neap_addr_equal(&table->requester, &neap_self(&s->layer)->addr);
}

/* Returns this member's pending request that produced or proposes `table`, or NULL. */
struct local_request *settings_find_request(struct settings *s, const struct table *table)
{
  return settings_is_requested_here(s, table) ? find_by_id(s, table->request_id) : NULL;
}

/* Like settings_resolve_orphans(), for one request of any kind. */
void settings_resolve_orphan(struct settings *s, const struct local_request *request)
{
  struct outcome outcome = {.request_id = request->request_id, .epoch = request->epoch};
  if (!request->epoch) {
    outcome.code = NEAP_RESET;
    outcome.text = neap_text_slice(request->voted ? OUTCOME_UNKNOWN : SETTINGS_VIEW_CHANGED);
  }
  settings_complete(s, &outcome);
}

/* Completes the change requests that this member sent to a coordinator that has since been
 * replaced. A request succeeds if this member has adopted its change, and fails with NEAP_RESET
 * otherwise. Call this only when this member has the newest settings, or a committed change could
 * be reported as failed. Changes of layers are left to the end of the flush. */
void settings_resolve_orphans(struct settings *s)
{
  for (const struct local_request *r = s->requests; r < s->requests + SETTINGS_MAX_PENDING; r++)
    if (r->request_id && r->orphaned && !r->is_edit) settings_resolve_orphan(s, r);
}

/* Sends ABORT to the coordinator to cancel a change request that has timed out at this member. If
 * the coordinator was only stalled, it will read the request and then the ABORT. That normally
 * happens before all votes arrive, so the change is not committed. */
static void withdraw_request(struct settings *s, uint32_t request_id)
{
  const struct neap_view *view = s->layer.view;
  struct neap_settings_ext_hdr hdr = {.type = NEAP_SETTINGS_ABORT, .request_id = request_id};
  if (view && !view->members[0]->self && neap_peer_is_neap(view->members[0]))
    settings_send(s, view->members[0], &hdr, (struct neap_slice){0});
}

/* Cancels this member's requests to change group settings if their deadline has passed. They fail
 * with NEAP_TIMEOUT. */
void settings_expire_local_requests(struct settings *s, uint64_t now)
{
  char name[NEAP_ADDR_TEXT];
  for (unsigned i = 0; i < SETTINGS_MAX_PENDING; i++) {
    uint32_t request_id = s->requests[i].request_id;
    if (!request_id || s->requests[i].deadline > now) continue;
    s->timeouts++;
    withdraw_request(s, request_id);
    const char *coordinator = s->layer.view ? neap_peer_text(s->layer.view->members[0], name) : "";
    settings_complete(s, &(struct outcome){.request_id = request_id,
                           .code = NEAP_TIMEOUT,
                           .epoch = s->requests[i].epoch,
                           .text = neap_text_slice(coordinator)});
  }
}

/* ---- Prepare phase ---- */

/* Forgets the settings change that this member voted for, if any, so that it no longer blocks
 * conflicting local parameter changes. */
void settings_clear_prepared(struct settings *s)
{
  s->prepared.deadline = 0;
  s->layer.stack->prepared = NULL;
  settings_layouts(s)->voted = false;
}

/* Tells the journal who has requested `table`, and that the join or merge is over. */
static void note_vote(struct settings *s, const struct table *table)
{
  char name[NEAP_ADDR_TEXT];
  struct neap_journal *journal = s->layer.stack->owner->journal;
  const struct neap_peer *requester = neap_peer_find(s->layer.stack, &table->requester);
  if (!s->join.is_waiting) journal->occasion = "late";
  journal->vote = (struct neap_journal_vote){table->epoch, table->creator};
  snprintf(journal->vote.by, sizeof journal->vote.by, "%s",
    requester ? neap_peer_text(requester, name) : neap_addr_text(&table->requester, name));
}

/* Checks that this member can apply the proposed group settings in `table`, and the layers in
 * `layout` unless its epoch is 0. If so, returns 0, and the stack rejects conflicting local changes
 * until settings_clear_prepared(). Otherwise returns a negative error code and appends an
 * explanation to `reason`. */
int settings_prepare(struct settings *s, const struct table *table,
  const struct neap_layout *layout, struct neap_text *reason)
{
  char text[SETTINGS_REASON_SIZE] = "";
  settings_clear_prepared(s);
  s->validated++;
  s->merging = false;
  note_vote(s, table);
  settings_vote_on_apply(s, table);
  neap_origins_precede(s->layer.stack->owner->origins, table->epoch);
  if (!s->prepared.plan) s->prepared.plan = neap_calloc(1, sizeof *s->prepared.plan);
  settings_make_plan(s, table, true, s->prepared.plan);
  if (s->prepared.plan->problems.len) {
    neap_text_add(reason, "%s", s->prepared.plan->problems_text);
    return NEAP_REFUSED;
  }
  s->prepared.set =
    (struct neap_set){.changes = s->prepared.plan->changes, .count = s->prepared.plan->count};
  int code = neap_stack_validate_set(s->layer.stack, &s->prepared.set, text, sizeof text);
  neap_text_add(reason, "%s", text);
  if (!code && layout->epoch)
    code = neap_layout_prepare(s->layer.stack, layout, &s->prepared.set, reason);
  if (code < 0) return code;
  const struct local_request *request = settings_find_request(s, table);
  if (settings_is_requested_here(s, table) && (!request || request->is_dry_run)) {
    neap_text_add(reason, "%s", request ? SETTINGS_DRY_RUN : "the request has timed out");
    return NEAP_REFUSED;
  }
  s->layer.stack->prepared = &s->prepared.set;
  settings_layouts(s)->voted = layout->epoch > 0;
  return 0;
}

/* Answers the coordinator's PREPARE with a VOTE. The vote accepts the proposed settings in `table`
 * if this member can apply them. Otherwise it refuses them and gives the reason. */
void settings_on_prepare(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table,
  const struct neap_layout *layout)
{
  char text[SETTINGS_REASON_SIZE];
  struct neap_text reason = neap_text_of(text, sizeof text);
  int code = settings_prepare(s, table, layout, &reason);
  if (!code) s->prepared.deadline = neap_now(&s->layer) + hdr->time + GRACE_PERIOD;
  struct local_request *request = settings_find_request(s, table);
  if (request && !code) request->voted = true;
  struct neap_settings_ext_hdr vote = {
    .type = NEAP_SETTINGS_VOTE, .round = hdr->round, .code = (int16_t)code};
  settings_send(s, from, &vote, neap_text_slice(code ? text : ""));
}

/* ---- View changes ---- */

/* Sends this member's copy of the group settings to the coordinator in a STATUS message, so that
 * the coordinator can find the newest version. Only the first such message in each view counts. */
void settings_send_status(struct settings *s)
{
  if (s->awaits_first_part) return;
  struct neap_peer *coordinator = s->layer.view->members[0];
  struct neap_settings_ext_hdr hdr = settings_table_hdr(NEAP_SETTINGS_STATUS, &s->current);
  for (unsigned i = 0; i < SETTINGS_MAX_PENDING; i++)
    if (s->requests[i].request_id && s->requests[i].orphaned) hdr.bits |= NEAP_SETTINGS_HAS_ORPHANS;
  if (coordinator->self) {
    settings_on_status(s, coordinator, &hdr, &s->current);
  } else if (neap_peer_is_neap(coordinator)) {
    settings_send(s, coordinator, &hdr, settings_table_body(&s->current));
    settings_send_probe(s, coordinator);
  } else {
    /* A JGroups coordinator never sends the group settings. Use the local copy to decide whether
     * the changes that this member requested from an earlier coordinator were committed. */
    settings_resolve_orphans(s);
  }
}

/* Call this after a view change. Discards any uncommitted settings change and reports this member's
 * settings to the coordinator. Requests that this member sent to a previous coordinator are
 * flagged, so that settings_resolve_orphans() determines their outcome later. */
void settings_member_on_view(struct settings *s)
{
  const struct neap_addr *coordinator = &s->layer.view->members[0]->addr;
  settings_clear_prepared(s);
  s->finished_round = 0;
  if (s->layer.view->merged) {
    s->merge_view = s->layer.view->number;
    s->merging = true;
    neap_journal_begin_inheriting(s->layer.stack->owner->journal, "in a merge");
  }
  bool reunited = neap_is_reunited(s->layer.view, s->layer.view->members[0]);
  for (unsigned i = 0; i < SETTINGS_MAX_PENDING; i++) {
    struct local_request *r = &s->requests[i];
    if (!r->request_id) continue;
    r->orphaned |= reunited || !neap_addr_equal(&r->coordinator, coordinator);
    if (!r->orphaned && r->awaited_view && r->awaited_view <= s->layer.view->number)
      settings_complete(s, &(struct outcome){r->request_id, 0, r->epoch, .all_applied = true});
  }
  settings_send_status(s);
}
