/* The steps of a flush, flush requests and the timeout. flush.c describes the protocol.
 *
 *     IDLE --> BLOCKING --> REPORTING --> FETCHING --> READY --> INSTALLING --> IDLE
 *
 * A proposed view starts this sequence. There are four other transitions:
 *
 *     FETCHING, READY --> REPORTING    a newer view is proposed
 *     REPORTING --> INSTALLING         another member has installed the pending view
 *     INSTALLING --> REPORTING         the view just installed is not the latest proposed one
 *     to LEAVING                       this member cannot run the group's layers (layers.c) */

#include <stdlib.h>

#include "base/minmax.h"
#include "layers/flush/flush.h"

enum {
  /* The retry timer expires at least this often per `timeout`. Counting expirations, instead of
   * reading the clock, keeps a member that was itself paused from suspecting the others. Each sends
   * a REPORTED, of which one must arrive; at 50 % loss, all are lost once in 1,000 slow flushes. */
  MIN_TICKS_PER_TIMEOUT = 10,
  /* Timeouts for a member whose REPORT has been sent, and is only waiting for its repair. */
  REPAIR_TIMEOUTS = 3,
  /* Timeouts for a member that has reported. It may itself be waiting for a REPORT, and must have
   * time to suspect its sender. */
  READY_TIMEOUTS = REPAIR_TIMEOUTS + 1,
  /* Bits of flush.merge_rank for each merge; enough for NEAP_MEMBERS_MAX parts. */
  RANK_BITS = 10,
};

/* The data in a TCP connection is assumed to arrive within this time, as 4 MB do at 7 kB/s. It ends
 * the wait for a member whose flush messages are all dropped, for example by a faulty layer. */
#define MAX_STREAM_DELAY NEAP_S(600)

/* A tick takes at most a second, because its messages restart the timeouts of the other members,
 * which may be much shorter than this member's. */
static uint64_t ticks_per_timeout(const struct flush *f)
{
  return neap_max(MIN_TICKS_PER_TIMEOUT, (f->timeout + NEAP_S(1) - 1) / NEAP_S(1));
}

static void start_retry_timer(struct flush *f)
{
  f->ticked_at = neap_now(&f->layer);
  neap_timer_start(&f->layer, &f->retry_timer, f->timeout / ticks_per_timeout(f));
}

/* ---- Flush requests ---- */

/* Asks for the view that was requested locally or, at the coordinator, by another member. A running
 * flush finishes first, so that frequent requests cannot keep every flush from ending. */
static void serve_requests(struct flush *f)
{
  if (f->phase != FLUSH_IDLE || !f->installed) return;
  struct neap_peer *coordinator = f->installed->members[0];
  if (!coordinator->self && f->has_request)
    flush_send_urgent(f, flush_control_new(f, coordinator, f->installed,
                           (struct neap_flush_control_hdr){.type = NEAP_FLUSH_REQUEST}));
  if (coordinator->self && (f->has_request || f->wanted_view_number == f->installed->number + 1))
    neap_event_down(&f->layer, &NEAP_EVENT(flush_request));
  if (f->has_request) start_retry_timer(f);
}

/* Arranges for a flush whose REPORT from this member is still to come. */
void flush_request(struct flush *f, uint32_t request_id)
{
  if (request_id) f->latest_request_id = request_id;
  if (f->has_request) return;
  f->has_request = true;
  serve_requests(f);
}

/* ---- Whom the flush waits for ---- */

static bool is_ready(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  return p && flush_same_view(p->ready, f->reported);
}

static bool must_forward(const struct flush *f, const struct neap_peer *member)
{
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++)
    if (f->streams[i].stored < f->next->cut[i].count && f->next->cut[i].holder == member)
      return true;
  return false;
}

/* Returns true if the current phase cannot end without a message from `member`. */
static bool awaits(const struct flush *f, const struct neap_peer *member)
{
  if (f->phase == FLUSH_REPORTING) return !flush_report_of(f, member);
  if (f->phase == FLUSH_FETCHING) return must_forward(f, member) || flush_layers_await(f, member);
  return f->phase == FLUSH_READY && !is_ready(f, member);
}

static bool awaits_any(const struct flush *f)
{
  for (uint32_t i = 0; i < f->layer.view->count; i++)
    if (awaits(f, f->layer.view->members[i])) return true;
  return false;
}

/* Returns true if `member` has sent its REPORT, which need not have arrived. */
static bool has_reported(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  return p && flush_same_view(p->reported, f->reported);
}

/* Returns true if the data that `member` has sent over TCP may still be ahead of its REPORTED. */
static bool may_be_behind_data(const struct flush *f, const struct neap_peer *member)
{
  const struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  return f->layer.stack->transport.over_tcp && !member->self && !has_reported(f, member) &&
         !(p && flush_same_view(p->unreported, f->reported)) &&
         neap_now(&f->layer) - f->proposed_at < MAX_STREAM_DELAY;
}

/* Returns the time until which the multicasts of `member` count as progress towards its REPORT.
 * Once its REPORTED is overdue and cannot be behind them, they may be new ones without an end. */
uint64_t flush_backlog_end(const struct flush *f, const struct neap_peer *member)
{
  return has_reported(f, member) || may_be_behind_data(f, member) ? UINT64_MAX
                                                                  : f->proposed_at + f->timeout;
}

/* Returns the time of the last progress of the data that is ahead of the messages for which this
 * phase waits, or 0. Nothing else can delay them: a member multicasts no data between its REPORT
 * and its READY. */
uint64_t flush_transfer_time(const struct flush *f)
{
  uint64_t latest = 0;
  if (f->phase != FLUSH_REPORTING && f->phase != FLUSH_FETCHING) return 0;
  for (uint32_t i = 0; i < f->layer.view->count; i++) {
    const struct neap_peer *member = f->layer.view->members[i];
    if (!awaits(f, member)) continue;
    if (f->phase == FLUSH_FETCHING) { /* The FETCH can also wait behind this member's unicasts. */
      latest = neap_max(latest, neap_progress_at(member->ucast_progress));
      continue;
    }
    latest =
      neap_max(latest, neap_min(member->mcast_progress.received_at, flush_backlog_end(f, member)));
    if (may_be_behind_data(f, member))
      latest = neap_max(latest, member->ucast_progress.received_at);
  }
  return latest;
}

/* Returns a member that has reported for a view that is newer than the proposed one, or NULL. */
static struct neap_peer *find_member_ahead(const struct flush *f)
{
  const struct neap_view *view = f->layer.view;
  for (uint32_t i = 0; i < view->count; i++) {
    const struct flush_peer *p = neap_peer_state_find(&f->layer, view->members[i]);
    if (p && p->report && p->report->proposed.number > view->number) return view->members[i];
  }
  return NULL;
}

/* ---- Steps ---- */

static void send_report(struct flush *f)
{
  flush_transition_free(f->next);
  f->next = NULL;
  f->phase = FLUSH_REPORTING;
  f->reported = flush_view_id_of(f->layer.view);
  if (f->latest_request_id) f->covered_request_id = f->latest_request_id;
  f->latest_request_id = 0;
  f->has_request = false;
  flush_layers_annotate(f);
  neap_pass_down_msg(&f->layer, flush_report_new(f));
}

/* Requests the multicasts of the cut that are missing. Returns true if there are none. */
static bool fetch_cut(struct flush *f)
{
  bool is_complete = true;
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++) {
    struct flush_cut_entry *entry = &f->next->cut[i];
    uint64_t stored = f->streams[i].stored;
    if (stored >= entry->count) continue;
    is_complete = false;
    if (stored < entry->requested) continue;
    entry->requested = neap_min(entry->count, stored + FLUSH_FETCH_COUNT);
    struct neap_flush_control_hdr hdr = {.type = NEAP_FLUSH_FETCH,
      .sender = f->installed->members[i]->addr,
      .count = stored + 1,
      .last = entry->requested};
    flush_send_urgent(f, flush_control_new(f, entry->holder, f->installed, hdr));
  }
  return is_complete;
}

static void send_ready(struct flush *f)
{
  /* No member of the proposed view has installed the old pending view, so this one never will. */
  f->dropped_other_view += f->early.count;
  neap_batch_free(&f->early);
  if (f->changes_layers && f->installed) flush_release_deferred(f);
  flush_transition_free(f->pending);
  f->pending = f->next;
  f->next = NULL;
  f->phase = FLUSH_READY;
  neap_pass_down_msg(&f->layer, flush_control_new(f, NULL, f->layer.view,
                                  (struct neap_flush_control_hdr){.type = NEAP_FLUSH_READY}));
}

/* Passes up the rest of the pending cut. flush_on_end_of_view() then passes up the view. */
static void deliver_cut(struct flush *f)
{
  struct neap_batch out = {0};
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++) {
    struct flush_stream *s = &f->streams[i];
    for (; s->delivered < neap_min(f->pending->cut[i].count, s->stored); s->delivered++) {
      struct neap_msg *m = neap_batch_pop(&s->held);
      if (m->marks & NEAP_NO_LOOPBACK)
        neap_msg_free(m);
      else
        neap_batch_push(&out, m);
    }
    neap_pass_up(&f->layer, &out);
  }
  f->phase = FLUSH_INSTALLING;
  neap_query_up(&f->layer, &NEAP_EVENT(end_of_view));
}

static void advance(struct flush *f)
{
  if (f->phase == FLUSH_REPORTING && !awaits_any(f)) {
    if (f->pending && flush_is_installed_by_any(f, flush_view_id_of(f->pending->view))) {
      f->late_installs++;
      deliver_cut(f);
      return;
    }
    f->next = flush_transition_new(f);
    f->phase = FLUSH_FETCHING;
    if (!flush_layers_prepare(f)) return;
  }
  if (f->phase == FLUSH_FETCHING && fetch_cut(f) && !awaits_any(f)) send_ready(f);
  if (f->phase == FLUSH_READY && !awaits_any(f)) deliver_cut(f);
}

/* Takes the next steps of a flush, if possible. Called when a useful message has arrived. */
void flush_on_progress(struct flush *f)
{
  f->idle_ticks = 0;
  advance(f);
}

/* Requests the missing multicasts again. Their holder ignores this unless it has lost them. */
void flush_repeat_fetch(struct flush *f)
{
  if (f->phase != FLUSH_FETCHING) return;
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++) f->next->cut[i].requested = 0;
  advance(f);
}

/* Several merges can precede one successful flush. Its parts are then ranked by the latest merge,
 * and parts that were already together in that one by the merge before. */
static void record_merge_rank(struct flush *f, const struct neap_view *view)
{
  for (uint64_t rank = 0; rank < view->part_count; rank++)
    for (uint32_t i = 0; i < view->parts[rank].count; i++)
      if (view->parts[rank].members[i]->self)
        f->merge_rank = f->merge_rank >> RANK_BITS | rank << (63 - RANK_BITS);
}

/* Starts or restarts a flush, because layer.view has changed. */
void flush_on_view(struct flush *f)
{
  record_merge_rank(f, f->layer.view);
  /* A member drops the FORWARD messages of a sender that is not in its view. */
  for (uint32_t i = 0; i < f->layer.view->reunited_count; i++)
    flush_forget_forwarded(f, f->layer.view->reunited[i]);
  f->idle_ticks = 0;
  f->proposed_at = neap_now(&f->layer);
  start_retry_timer(f);
  if (f->phase == FLUSH_IDLE) {
    f->phase = FLUSH_BLOCKING;
    f->blocked_at = neap_now(&f->layer);
    neap_event_up(&f->layer, &NEAP_EVENT(block));
    neap_query_up(&f->layer, &NEAP_EVENT(prepare_flush));
    return;
  }
  f->restarts++;
  /* While a query is under way, the report is sent when it returns. */
  if (f->phase > FLUSH_BLOCKING && f->phase < FLUSH_INSTALLING) send_report(f);
}

void flush_on_prepared(struct flush *f)
{
  if (f->phase == FLUSH_BLOCKING) send_report(f);
}

/* Withdraws this layer's suspicion of `member`, if any. No failure detector knows of it, and it
 * would take effect whenever this member becomes the coordinator. */
static void withdraw_suspicion(struct flush *f, struct neap_peer *member)
{
  struct flush_peer *p = neap_peer_state_find(&f->layer, member);
  if (!p || !p->suspected) return;
  p->suspected = false;
  neap_event_down(&f->layer, &NEAP_EVENT(unsuspect, .peer = neap_peer_ref(member),
                               .reason = "it takes part in the flush again"));
}

static void unblock(struct flush *f)
{
  for (uint32_t i = 0; i < f->installed->count; i++)
    withdraw_suspicion(f, f->installed->members[i]);
  f->phase = FLUSH_IDLE;
  f->merge_rank = 0;
  f->flushes++;
  f->last_duration = neap_now(&f->layer) - f->blocked_at;
  if (!find_member_ahead(f)) neap_timer_stop(&f->retry_timer);
  flush_layers_unblock(f);
  neap_event_up(&f->layer, &NEAP_EVENT(unblock));
  if (f->covered_request_id)
    neap_event_up(&f->layer, &NEAP_EVENT(flush_done, .request_id = f->covered_request_id));
  f->covered_request_id = 0;
}

void flush_on_end_of_view(struct flush *f)
{
  if (f->phase == FLUSH_INSTALLING) flush_layers_install(f);
}

/* Passes the pending view up, once its layers are in place, and continues or ends the flush. */
void flush_install_pending(struct flush *f)
{
  flush_set_installed(f, neap_view_ref(f->pending->view));
  flush_transition_free(f->pending);
  f->pending = NULL;
  neap_event_up(&f->layer, &NEAP_EVENT(view, .view = neap_view_ref(f->installed)));

  if (neap_view_same_id(f->installed, f->layer.view))
    unblock(f);
  else if (flush_same_view(f->reported, flush_view_id_of(f->layer.view)))
    f->phase = FLUSH_REPORTING;
  else
    send_report(f);
  flush_release_messages(f);
  serve_requests(f);
  advance(f);
}

/* ---- Control messages ---- */

/* Sends REPORTED or UNREPORTED about `view`. They are unreliable, so that they overtake data. */
static void send_status(
  struct flush *f, struct neap_peer *to, uint8_t type, struct flush_view_id view)
{
  struct neap_msg *m =
    neap_msg_new_internal(&f->layer, to, NEAP_NO_FC | NEAP_OOB | NEAP_NO_RELIABILITY);
  m->marks |= NEAP_EXPEDITED;
  *neap_flush_control_hdr_put(m, &f->layer) =
    (struct neap_flush_control_hdr){.type = type, .creator = view.creator, .view = view.number};
  neap_pass_down_msg(&f->layer, m);
}

/* Handles a REPORT, REPORTED, UNREPORTED, READY, QUIESCED, DRAINING or REQUEST. */
void flush_on_control(
  struct flush *f, const struct neap_msg *m, const struct neap_flush_control_hdr *hdr)
{
  if (hdr->type == NEAP_FLUSH_REQUEST) {
    /* A request about an older view is satisfied by the flush of the current one. */
    if (!f->layer.view || hdr->view < f->layer.view->number) return;
    f->wanted_view_number = hdr->view + 1;
    serve_requests(f);
    return;
  }
  if (hdr->type == NEAP_FLUSH_DRAINING) {
    if (!flush_refers_to(hdr, f->layer.view)) return;
    f->idle_ticks = 0;
    f->progress_at = neap_now(&f->layer);
    return;
  }
  struct flush_peer *p = neap_peer_state(&f->layer, m->from);
  struct flush_view_id view = {hdr->creator, hdr->view, true}, previous = {0};
  if (hdr->type == NEAP_FLUSH_REPORTED) {
    p->reported = view;
    bool is_late = view.number >= f->reported.number && !flush_same_view(view, f->reported);
    if (is_late && f->layer.stack->transport.over_tcp)
      send_status(f, m->from, NEAP_FLUSH_UNREPORTED, view);
    return;
  }
  if (hdr->type == NEAP_FLUSH_UNREPORTED) {
    p->unreported = view;
    return;
  }
  if (hdr->type == NEAP_FLUSH_READY) {
    previous = p->ready;
    p->ready = view;
  } else if (hdr->type == NEAP_FLUSH_QUIESCED) {
    previous = p->quiesced;
    p->quiesced = view;
  } else {
    struct flush_report *report = flush_report_decode(m, hdr);
    if (!report) {
      f->malformed++;
      return;
    }
    if (p->report) previous = p->report->proposed;
    free(p->report);
    p->report = report;
    if (hdr->view > f->layer.view->number && !f->retry_timer.armed) start_retry_timer(f);
  }
  /* A repeated message is not progress, and must not postpone the timeout. */
  if (!flush_refers_to(hdr, f->layer.view) || flush_same_view(previous, view)) return;
  withdraw_suspicion(f, m->from);
  f->progress_at = neap_now(&f->layer);
  flush_on_progress(f);
}

/* ---- Timeout and status ---- */

static void suspect(struct flush *f, struct neap_peer *member)
{
  char name[NEAP_ADDR_TEXT], view[NEAP_ADDR_TEXT + 32];
  ((struct flush_peer *)neap_peer_state(&f->layer, member))->suspected = true;
  neap_warn(&f->layer, member, "%s has held up the flush of view %s for flush.timeout",
    neap_peer_text(member, name), neap_view_text(f->layer.view, view, sizeof view));
  neap_event_down(&f->layer, &NEAP_EVENT(suspect, .peer = neap_peer_ref(member),
                               .reason = "it has held up a flush for flush.timeout"));
}

/* Returns true if only QUIESCED messages are missing for READY. */
static bool is_quiescing(const struct flush *f)
{
  if (f->phase != FLUSH_FETCHING) return false;
  for (uint32_t i = 0; i < f->layer.view->count; i++)
    if (must_forward(f, f->layer.view->members[i])) return false;
  return true;
}

/* A member that has not sent QUIESCED or READY may lack the report of any other, which may have
 * crashed. A verification is too short to survive a burst of loss, so it spares the members that
 * have been heard recently. */
static void verify_members(struct flush *f)
{
  uint64_t min_silence = f->timeout / 4 * 3;
  for (uint32_t i = 0; i < f->layer.view->count; i++) {
    struct neap_peer *member = f->layer.view->members[i];
    if (neap_now(&f->layer) - member->alive_at < min_silence) continue;
    neap_event_down(&f->layer, &NEAP_EVENT(verify_member, .peer = neap_peer_ref(member),
                                 .reason = "a flush has made no progress for flush.timeout"));
  }
}

/* Returns the number of timeouts after which an awaited member is suspected even if it responds. */
static uint32_t allowed_timeouts(const struct flush *f, const struct neap_peer *member)
{
  if (f->phase == FLUSH_REPORTING) return has_reported(f, member) ? REPAIR_TIMEOUTS : 1;
  return f->phase == FLUSH_FETCHING && must_forward(f, member) ? 1 : READY_TIMEOUTS;
}

static void on_timeout(struct flush *f)
{
  bool has_spared = false;
  f->timeouts++;
  for (uint32_t i = 0; i < f->layer.view->count; i++) {
    struct neap_peer *member = f->layer.view->members[i];
    if (!awaits(f, member)) continue;
    if (f->idle_ticks < allowed_timeouts(f, member) * ticks_per_timeout(f))
      has_spared = true;
    else if (!member->self)
      suspect(f, member);
  }
  if (has_spared) verify_members(f);
}

void flush_on_retry_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct flush *f = (struct flush *)layer;
  /* The coordinator may have crashed before its view got here. The members that have the view would
   * then blame this one for its missing report. */
  struct neap_peer *ahead = find_member_ahead(f);
  if (ahead) neap_event_down(layer, &NEAP_EVENT(fetch_view, .peer = neap_peer_ref(ahead)));
  /* REQUEST, FETCH, FORWARD and QUIESCED are unicasts, which a connection reset can discard. */
  if (f->phase == FLUSH_IDLE) {
    serve_requests(f);
    return;
  }
  if (flush_same_view(f->reported, flush_view_id_of(layer->view)))
    send_status(f, NULL, NEAP_FLUSH_REPORTED, f->reported);
  if (flush_transfer_time(f) > f->ticked_at) {
    struct neap_flush_control_hdr hdr = {.type = NEAP_FLUSH_DRAINING};
    neap_pass_down_msg(layer, flush_control_new(f, NULL, layer->view, hdr));
    f->idle_ticks = 0;
  }
  if (f->idle_ticks % 2) {
    flush_repeat_fetch(f);
    flush_layers_send_quiesced(f);
  }
  /* While the application's queue is full, this member drops the others' reports itself. */
  if (neap_rx_space(layer) && ++f->idle_ticks % ticks_per_timeout(f) == 0) on_timeout(f);
  start_retry_timer(f);
}

/* Returns the members for which the current phase waits. The caller unrefs the list. */
struct neap_member_list *flush_awaited_members(const struct flush *f)
{
  const struct neap_view *view = f->layer.view;
  struct neap_member_list *members = neap_member_list_new(view ? view->count : 1);
  for (uint32_t i = 0; view && i < view->count; i++)
    if (awaits(f, view->members[i]))
      neap_member_list_add(members, (struct neap_member_info){.peer = view->members[i]});
  return members;
}

static void list_awaited(struct flush *f, struct neap_result *result, const char *name,
  void (*append)(struct neap_result *, const char *, const struct neap_peer *))
{
  struct neap_member_list *members = flush_awaited_members(f);
  neap_result_list(result, name);
  for (uint32_t i = 0; i < members->count; i++) append(result, NULL, members->entries[i].peer);
  neap_result_end(result);
  neap_member_list_unref(members);
}

/* The `status` operation. */
int flush_op_status(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  static const char *const phases[] = {
    "idle", "blocking", "reporting", "fetching", "ready", "installing", "leaving"};
  struct flush *f = (struct flush *)layer;
  char text[NEAP_ADDR_TEXT + 32];
  neap_result_record(result, NULL);
  neap_result_string(result, "phase", is_quiescing(f) ? "quiescing" : phases[f->phase]);
  if (layer->view)
    neap_result_string(result, "view", neap_view_text(layer->view, text, sizeof text));
  if (f->installed)
    neap_result_string(result, "installed", neap_view_text(f->installed, text, sizeof text));
  if (f->phase != FLUSH_IDLE) {
    uint64_t now = neap_now(layer), due = neap_max(f->blocked_at, flush_transfer_time(f));
    /* The transfers of other members show only in a DRAINING per tick. */
    uint64_t tick = f->phase == FLUSH_READY ? f->timeout / ticks_per_timeout(f) : 0;
    due = neap_max(due, f->progress_at + tick);
    neap_result_duration(result, "age", now - f->blocked_at);
    neap_result_duration(result, "stalled_for", now - neap_min(due, now));
  }
  neap_result_bool(result, "requested", f->has_request);
  list_awaited(f, result, "waiting_for", neap_result_peer);
  list_awaited(f, result, "waiting_for_addresses", neap_result_address);
  return 0;
}
