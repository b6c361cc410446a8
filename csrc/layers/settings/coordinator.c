/* The coordinator's side of group settings: a queue of requests, served one round at a time.
 *
 *            all statuses            all agree           all DONE
 *   queued ---------------> prepare ----------> commit ----------> success
 *      |                       |                   |
 *      | timeout               | refusal, timeout  | timeout
 *      v                       v or view change    v
 *   not changed             not changed         changed; the result lists the silent members
 *
 * A round starts only when every member has sent its status in the current view. The coordinator
 * then has the newest table, so the new epoch is higher than that of any member. A member without
 * this layer never sends a status; once the view is older than `timeout`, requests are refused on
 * its behalf. */

#include "layers/settings/settings.h"

#include "base/alloc.h"
#include "base/minmax.h"

#include <stdio.h>
#include <string.h>

/* With NAK-based retransmission, the loss of a sender's last multicast can go unnoticed for a long
 * time. After this delay, the coordinator therefore unicasts PREPARE or COMMIT once to each member
 * that has not responded. The value is a guess, above the usual retransmission time. */
#define RESEND_DELAY NEAP_MS(200)

enum { BODY_SIZE = SETTINGS_TEXT_SIZE + NEAP_LAYOUT_SIZE };

/* Returns this layer's state for the member at index `rank` of the view, creating it if needed. */
static struct peer *member_at(const struct settings *s, uint32_t rank)
{
  return neap_peer_state((struct neap_layer *)(uintptr_t)&s->layer, s->layer.view->members[rank]);
}

/* ---- Request queue ---- */

static void send_result(
  struct settings *s, const struct request *r, int code, uint64_t epoch, const char *text)
{
  struct neap_slice body = {(const uint8_t *)text, (uint32_t)strlen(text)};
  struct neap_settings_ext_hdr hdr = {.type = NEAP_SETTINGS_RESULT,
    .epoch = epoch,
    .request_id = r->request_id,
    .code = (int16_t)code};
  if (r->requester->self)
    settings_complete(s, &(struct outcome){r->request_id, code, epoch, body, !code});
  else if (neap_in_view(s->layer.view, r->requester))
    settings_send(s, r->requester, &hdr, body);
}

static void free_request(struct settings *s, struct request *r)
{
  neap_link_remove(&r->link);
  neap_peer_unref(r->requester);
  free(r);
  s->queued--;
}

static void fail_request(struct settings *s, struct request *r, int code, const char *text)
{
  if (code == NEAP_TIMEOUT) s->timeouts++;
  if (code == NEAP_REFUSED && !settings_is_dry_run_vote(neap_text_slice(text))) s->refused++;
  if (code == NEAP_RESET) s->aborted++;
  send_result(s, r, code, 0, text);
  free_request(s, r);
}

static struct request *first_request(const struct settings *s)
{
  return neap_list_empty(&s->queue) ? NULL : NEAP_CONTAINER_OF(s->queue.next, struct request, link);
}

/* Returns the part of a request's text that changes parameters. */
static const char *settings_of(const struct request *r)
{
  if (!r->is_edit) return r->text;
  const char *separator = strstr(r->text, "\n\n");
  return separator ? separator + 2 : r->text + strlen(r->text);
}

static struct request *enqueue_request(struct settings *s, struct neap_peer *requester,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice text)
{
  struct request *r = neap_calloc(1, sizeof *r + text.len + 1);
  r->requester = neap_peer_ref(requester);
  r->request_id = hdr->request_id;
  r->undo = hdr->bits & NEAP_SETTINGS_UNDO;
  r->is_edit = hdr->bits & NEAP_SETTINGS_LAYERS;
  r->below_epoch = hdr->epoch;
  r->has_caller_limit = hdr->time != 0;
  r->timeout = hdr->time ? hdr->time : s->timeout;
  r->deadline = neap_now(&s->layer) + r->timeout;
  if (text.len) memcpy(r->text, text.at, text.len);
  neap_link_insert_before(&s->queue, &r->link);
  s->queued++;
  return r;
}

/* Queues a copy of a member's request to change the group settings, and starts its two-phase commit
 * if possible. Replies with an error instead if this member is not the coordinator, the queue is
 * full or `text` is malformed. */
void settings_on_request(struct settings *s, struct neap_peer *requester,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice text)
{
  struct peer *p = neap_peer_state(&s->layer, requester);
  if (hdr->serial <= p->serial) {
    s->stale++;
    return;
  }
  p->serial = hdr->serial;
  struct request *r = enqueue_request(s, requester, hdr, text);
  s->requests_received++;
  /* A request can be delayed by a partition until long after its requester has given up. */
  if (!s->is_coordinator || (!requester->self && hdr->view < s->merge_view))
    fail_request(s, r, NEAP_RESET, SETTINGS_VIEW_CHANGED);
  else if (s->queued > s->max_queued)
    fail_request(
      s, r, NEAP_WOULD_BLOCK, "too many group changes at the coordinator (settings.max_queued)");
  else if (strlen(r->text) >= SETTINGS_TEXT_SIZE || !settings_is_valid(settings_of(r)))
    fail_request(s, r, NEAP_REFUSED, "malformed group change request");
  settings_process_queue(s);
}

/* ---- Rounds ---- */

static void expect_responses(struct settings *s)
{
  s->missing_responses = s->layer.view->count - 1;
  for (uint32_t i = 0; i < s->layer.view->count; i++)
    member_at(s, i)->response_pending = !s->layer.view->members[i]->self;
}

/* Appends the names of the members that satisfy `matches` to `text`, one per line. */
static void list_members(
  const struct settings *s, bool (*matches)(const struct peer *), struct neap_text *text)
{
  char name[NEAP_ADDR_TEXT];
  for (uint32_t i = 0; i < s->layer.view->count; i++)
    if (matches(member_at(s, i)))
      neap_text_add(
        text, "%s%s", text->len ? "\n" : "", neap_peer_text(s->layer.view->members[i], name));
}

static bool is_response_missing(const struct peer *p)
{
  return p->response_pending;
}

static bool is_status_missing(const struct peer *p)
{
  return !p->has_status;
}

static void close_round(struct settings *s)
{
  s->round.active = s->round.committed = false;
  s->round.resend_at = 0;
  s->missing_responses = 0;
  for (uint32_t i = 0; i < s->layer.view->count; i++) member_at(s, i)->response_pending = false;
  settings_clear_prepared(s);
}

/* Aborts the two-phase commit in its prepare phase, and fails the request that started it. */
static void abort_round(struct settings *s, int code, const char *text)
{
  struct neap_settings_ext_hdr hdr = {.type = NEAP_SETTINGS_ABORT, .round = s->round.number};
  close_round(s);
  /* The code NEAP_RESET means that the view changed. No ABORT is needed then, because each member
   * discards an uncommitted settings change when it installs a view. */
  if (code != NEAP_RESET) settings_send_all(s, &hdr, (struct neap_slice){0});
  fail_request(s, first_request(s), code, text);
}

/* Ends a committed settings change and sends the result to its requester. `missing` names the
 * members that have not confirmed the change. The result is success if `missing` is empty, and
 * NEAP_TIMEOUT otherwise. */
static void finish_round(struct settings *s, const char *missing)
{
  struct request *r = first_request(s);
  close_round(s);
  if (*missing) s->timeouts++;
  send_result(s, r, *missing ? NEAP_TIMEOUT : 0, s->epoch, missing);
  free_request(s, r);
}

/* Returns the header for the current phase: PREPARE or COMMIT. */
static struct neap_settings_ext_hdr phase_hdr(const struct settings *s)
{
  struct neap_settings_ext_hdr hdr = settings_table_hdr(
    s->round.committed ? NEAP_SETTINGS_COMMIT : NEAP_SETTINGS_PREPARE, &s->round.table);
  hdr.round = s->round.number;
  hdr.time = first_request(s)->timeout;
  if (s->round.layout.epoch) hdr.bits |= NEAP_SETTINGS_LAYERS;
  return hdr;
}

/* Returns the body of PREPARE and COMMIT: the table and, after a NUL, the layout, if any. */
static struct neap_slice phase_body(const struct settings *s, uint8_t buffer[BODY_SIZE])
{
  const struct table *table = &s->round.table;
  if (!s->round.layout.epoch) return settings_table_body(table);
  uint32_t len = (uint32_t)strlen(s->round.layout.text);
  memcpy(buffer, table->text, table->len + 1);
  memcpy(buffer + table->len + 1, s->round.layout.text, len);
  return (struct neap_slice){buffer, table->len + 1 + len};
}

static void send_phase(struct settings *s)
{
  struct neap_settings_ext_hdr hdr = phase_hdr(s);
  uint8_t buffer[BODY_SIZE];
  s->round.resend_at = neap_now(&s->layer) + RESEND_DELAY;
  settings_send_all(s, &hdr, phase_body(s, buffer));
}

/* Unicasts the current PREPARE or COMMIT to the members that have not responded. */
void settings_resend_phase(struct settings *s)
{
  struct neap_settings_ext_hdr hdr = phase_hdr(s);
  uint8_t buffer[BODY_SIZE];
  s->round.resend_at = 0;
  for (uint32_t i = 0; i < s->layer.view->count; i++) {
    if (!member_at(s, i)->response_pending || s->layer.view->members[i]->self) continue;
    s->xmits++;
    settings_send(s, s->layer.view->members[i], &hdr, phase_body(s, buffer));
  }
}

static void commit_round(struct settings *s)
{
  s->round.committed = true;
  s->commits++;
  if (!first_request(s)->has_caller_limit)
    s->round.deadline = neap_now(&s->layer) + first_request(s)->timeout;
  expect_responses(s);
  send_phase(s);
  if (!s->round.layout.epoch) {
    settings_adopt(s, &s->round.table);
    return;
  }
  /* The coordinator has to wait for the flush like the others. */
  member_at(s, 0)->response_pending = true;
  s->missing_responses++;
  settings_commit_layout(s, &s->round.table, &s->round.layout, s->round.number);
}

/* Advances the two-phase commit of a settings change once all members have responded. After the
 * prepare phase, commits the change, or aborts it if a member refused. After the commit phase,
 * finishes it. */
static void advance_round(struct settings *s)
{
  if (s->missing_responses) return;
  if (s->round.refused)
    abort_round(s, NEAP_REFUSED, s->round.reasons_text);
  else if (!s->round.committed)
    commit_round(s);
  if (s->round.committed && !s->missing_responses) finish_round(s, "");
}

static void record_refusal(
  struct settings *s, const struct neap_peer *peer, struct neap_slice reason)
{
  char name[NEAP_ADDR_TEXT];
  s->round.refused = true;
  neap_text_add(&s->round.reasons, "%s%s: %.*s", s->round.reasons.len ? "\n" : "",
    neap_peer_text(peer, name), (int)reason.len, (const char *)reason.at);
}

/* Fills in the table and the layout that result from `r`. Returns 0, or a negative error code with
 * an explanation in `reason`. */
static int propose(struct settings *s, const struct request *r, struct neap_text *reason)
{
  if (r->below_epoch && s->current.epoch >= r->below_epoch) {
    neap_text_add(reason, "another group-wide change came first; nothing was changed");
    return NEAP_RESET;
  }
  /* A layout can outlive the table that it came with, for example across a rejoin. */
  s->round.table.epoch = neap_max(s->current.epoch, settings_layouts(s)->newest.epoch) + 1;
  s->round.table.creator = neap_self(&s->layer)->addr;
  s->round.table.requester = r->requester->addr;
  s->round.table.request_id = r->request_id;
  s->round.table.undo = r->undo;
  s->round.layout.epoch = 0;
  char edits[SETTINGS_TEXT_SIZE];
  const char *settings = settings_of(r);
  /* The empty line between the two parts belongs to neither. */
  snprintf(edits, sizeof edits, "%.*s", (int)(settings - r->text) - (*settings != 0), r->text);
  if (settings_merge(s, &s->current, settings, &s->round.table))
    return r->is_edit ? settings_propose_edit(s, edits, reason) : 0;
  neap_text_add(
    reason, "the names and values of the group settings would exceed %u bytes", s->max_payload);
  return NEAP_TOO_BIG;
}

static void start_round(struct settings *s, struct request *r)
{
  char text[SETTINGS_REASON_SIZE];
  struct neap_text reason = neap_text_of(text, sizeof text);
  int code = propose(s, r, &reason);
  if (code < 0) {
    fail_request(s, r, code, text);
    return;
  }
  s->round.active = true;
  s->round.refused = false;
  s->round.reasons = neap_text_of(s->round.reasons_text, sizeof s->round.reasons_text);
  s->round.number++;
  s->round.deadline = r->deadline;
  expect_responses(s);
  if (settings_prepare(s, &s->round.table, &s->round.layout, &reason))
    record_refusal(
      s, neap_self(&s->layer), (struct neap_slice){(const uint8_t *)text, (uint32_t)reason.len});
  send_phase(s);
  advance_round(s);
}

/* Starts the two-phase commit for the first valid change request in the queue, and fails the
 * invalid ones before it. Starts nothing while another change is in progress, or until every member
 * has reported its settings in this view. */
void settings_process_queue(struct settings *s)
{
  char name[NEAP_ADDR_TEXT], text[SETTINGS_REASON_SIZE];
  struct request *r;
  while (s->is_coordinator && !s->round.active && (r = first_request(s))) {
    struct neap_peer *jgroups_member = settings_find_jgroups_member(s);
    if (jgroups_member) {
      snprintf(text, sizeof text, SETTINGS_NOT_NEAP_FORMAT, neap_peer_text(jgroups_member, name));
      fail_request(s, r, NEAP_REFUSED, text);
    } else if (s->missing_statuses) {
      return;
    } else if (r->is_edit ? settings_layers_may_change(s)
                          : neap_layout_pending(settings_layouts(s))) {
      return;
    } else {
      start_round(s, r);
    }
  }
}

/* Cancels a requested settings change because `requester` has timed out and sent ABORT. A change
 * that is already committed is not affected. */
void settings_on_withdrawal(
  struct settings *s, const struct neap_peer *requester, uint32_t request_id)
{
  neap_list_each (struct request, r, &s->queue) {
    if (r->requester != requester || r->request_id != request_id) continue;
    if (!s->round.active || r != first_request(s))
      fail_request(s, r, NEAP_TIMEOUT, "");
    else if (!s->round.committed)
      abort_round(s, NEAP_TIMEOUT, "");
    break;
  }
  settings_process_queue(s);
}

/* ---- Responses and statuses ---- */

/* Records a member's VOTE or DONE. Returns false if it is a duplicate or does not belong to the
 * current phase of the current two-phase commit. */
static bool accept_response(
  struct settings *s, struct neap_peer *from, uint64_t round, bool committed)
{
  struct peer *p = neap_peer_state(&s->layer, from);
  if (!s->round.active || s->round.committed != committed || round != s->round.number ||
      !p->response_pending) {
    s->stale++;
    return false;
  }
  p->response_pending = false;
  s->missing_responses--;
  return true;
}

/* Records a member's vote on the proposed settings. A negative hdr->code is a refusal, explained by
 * `reason`. After the last vote, commits the change, or aborts it if any member refused. */
void settings_on_vote(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, struct neap_slice reason)
{
  if (!accept_response(s, from, hdr->round, false)) return;
  if (hdr->code < 0) record_refusal(s, from, reason);
  advance_round(s);
  settings_process_queue(s);
}

/* Records a member's confirmation (DONE) that it has applied the committed settings change. After
 * the last confirmation, reports success to the requester and starts the next queued change. */
void settings_on_done(
  struct settings *s, struct neap_peer *from, const struct neap_settings_ext_hdr *hdr)
{
  if (!accept_response(s, from, hdr->round, true)) return;
  advance_round(s);
  settings_process_queue(s);
}

static void send_table(struct settings *s, struct neap_peer *to, bool has_all_statuses)
{
  struct neap_settings_ext_hdr hdr = settings_table_hdr(NEAP_SETTINGS_TABLE, &s->current);
  if (has_all_statuses) hdr.bits |= NEAP_SETTINGS_ALL_STATUSES;
  settings_send(s, to, &hdr, settings_table_body(&s->current));
}

static void send_table_to_rank(struct settings *s, uint32_t rank)
{
  if (!s->layer.view->members[rank]->self) send_table(s, s->layer.view->members[rank], false);
}

/* Resends the group settings to `to` in a TABLE message, except while a change is being committed.
 * TABLE could then overtake COMMIT. The member would ignore that COMMIT as a duplicate, and would
 * never send the confirmation (DONE) that the coordinator waits for. */
void settings_resend_table(struct settings *s, struct neap_peer *to)
{
  const struct peer *p = neap_peer_state(&s->layer, to);
  if (p->has_status && s->epoch && !s->round.committed) send_table(s, to, false);
}

/* Called when every member has reported its settings, so this coordinator has the newest table.
 * Sends that table to the members that requested a change from an earlier coordinator and got no
 * answer. The table shows them whether their change was committed. */
static void on_all_statuses(struct settings *s)
{
  settings_resolve_orphans(s);
  for (uint32_t i = 0; i < s->layer.view->count; i++) {
    struct peer *p = member_at(s, i);
    if (p->has_orphans && !s->layer.view->members[i]->self)
      send_table(s, s->layer.view->members[i], true);
    p->has_orphans = false;
  }
}

/* Compares the coordinator's group settings with `table`, which the member `from` reported in a
 * STATUS message. If the member's version is newer, the coordinator adopts and distributes it. If
 * the member's version is older, the coordinator replies with its own. After a merge, no member
 * gets a table before its own key has been considered, so none returns to an older key. */
void settings_on_status(struct settings *s, struct neap_peer *from,
  const struct neap_settings_ext_hdr *hdr, const struct table *table)
{
  struct peer *p = neap_peer_state(&s->layer, from);
  if (p->has_status || s->awaits_first_part) {
    s->stale++;
    return;
  }
  p->has_status = true;
  p->has_orphans = hdr->bits & NEAP_SETTINGS_HAS_ORPHANS;
  s->missing_statuses--;
  s->statuses_received++;
  int order = settings_compare(table, &s->current);
  struct table winner = order > 0 ? *table : s->current;
  bool is_new = s->merging && settings_keep_newest_key(s, &winner, order > 0 ? &s->current : table);
  if (order > 0 || is_new) {
    settings_adopt(s, &winner);
    for (uint32_t i = 0; i < s->layer.view->count; i++)
      if (member_at(s, i)->has_status && (is_new || s->layer.view->members[i] != from))
        send_table_to_rank(s, i);
  } else if (order < 0) {
    send_table(s, from, false);
  }
  if (!s->missing_statuses) on_all_statuses(s);
  settings_update_join(s);
  settings_process_queue(s);
}

/* ---- View changes and timeouts ---- */

/* Updates the settings change in progress after a view change. An uncommitted change is aborted.
 * For a committed change, the coordinator stops expecting confirmations from members that left. */
static void update_round_for_view(struct settings *s)
{
  if (!s->round.committed) {
    abort_round(s, NEAP_RESET, SETTINGS_VIEW_CHANGED);
    return;
  }
  s->missing_responses = 0;
  for (uint32_t i = 0; i < s->layer.view->count; i++)
    s->missing_responses += member_at(s, i)->response_pending;
  char text[SETTINGS_REASON_SIZE];
  struct neap_text missing = neap_text_of(text, sizeof text);
  list_members(s, is_response_missing, &missing);
  if (!s->missing_responses || !s->is_coordinator || s->layer.view->merged) finish_round(s, text);
}

/* Asks all members for their STATUS. The table in this message is empty, so that none adopts it. */
void settings_request_statuses(struct settings *s)
{
  struct neap_settings_ext_hdr hdr = {
    .type = NEAP_SETTINGS_TABLE, .bits = NEAP_SETTINGS_STATUS_WANTED};
  settings_send_all(s, &hdr, (struct neap_slice){0});
}

/* Updates the coordinator's state after a view change. Aborts an uncommitted settings change and
 * drops the requests of members that left. If this member is no longer coordinator, fails all
 * queued requests. Also forgets which members have reported their settings, so every member must
 * call this before settings_member_on_view() makes the first report of the new view. */
void settings_coordinator_on_view(struct settings *s)
{
  const struct neap_view *view = s->layer.view;
  s->is_coordinator = view->members[0]->self;
  /* The state of a departed member can survive until a merge brings it back. */
  for (uint32_t i = 0; i < view->left_count; i++) {
    struct peer *p = neap_peer_state_find(&s->layer, view->left[i]);
    if (p) p->response_pending = false;
  }
  if (s->round.active) update_round_for_view(s);
  neap_list_each (struct request, r, &s->queue) {
    if (!s->is_coordinator || neap_is_reunited(view, r->requester))
      fail_request(s, r, NEAP_RESET, SETTINGS_VIEW_CHANGED);
    else if (!neap_in_view(view, r->requester) && !(s->round.active && r == first_request(s)))
      free_request(s, r);
  }
  s->missing_statuses = s->is_coordinator ? view->count : 0;
  for (uint32_t i = 0; s->is_coordinator && i < view->count; i++)
    member_at(s, i)->has_status = member_at(s, i)->has_orphans = false;
  /* Members can install a merge view before its coordinator, which then drops their statuses. */
  if (s->is_coordinator && view->merged && !s->awaits_first_part) settings_request_statuses(s);
}

static void expire_request(struct settings *s, struct request *r)
{
  char text[SETTINGS_REASON_SIZE];
  struct neap_text reason = neap_text_of(text, sizeof text);
  list_members(s, is_status_missing, &reason);
  fail_request(s, r, NEAP_TIMEOUT, text);
}

/* Ends the coordinator's active and queued settings changes whose deadline has passed. Each
 * requester gets NEAP_TIMEOUT, or NEAP_REFUSED if a member had voted against its change. A change
 * that was already committed stays in effect. */
void settings_expire_queue(struct settings *s, uint64_t now)
{
  char text[SETTINGS_REASON_SIZE];
  struct neap_text missing = neap_text_of(text, sizeof text);
  if (s->round.active && s->round.deadline <= now) {
    list_members(s, is_response_missing, &missing);
    if (s->round.committed)
      finish_round(s, text);
    else if (s->round.refused && !settings_is_dry_run_vote(neap_text_slice(s->round.reasons_text)))
      abort_round(s, NEAP_REFUSED, s->round.reasons_text);
    else
      abort_round(s, NEAP_TIMEOUT, text);
  }
  neap_list_each (struct request, r, &s->queue)
    if (r->deadline <= now && !(s->round.active && r == first_request(s))) expire_request(s, r);
}

/* Frees the coordinator's queue of requested settings changes without notifying the requesters. */
void settings_free_queue(struct settings *s)
{
  while (first_request(s)) free_request(s, first_request(s));
}
