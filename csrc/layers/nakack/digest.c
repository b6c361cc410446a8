/* Digests and state transfer support for nakack.
 *
 * A digest lists, for each sender, the highest processed and received seqnos and the mode. Joins,
 * merges and state transfers use it to tell a member where to start each stream. The events
 * correspond to those of JGroups' NAKACK2:
 *
 *     GET_DIGEST    returns the local digest
 *     SET_DIGEST    opens the streams that do not exist yet
 *     MERGE_DIGEST  also advances the streams of reunited members
 *
 * A fetched state may lack multicasts that this member has already delivered. The `replay` event
 * starts a *redelivery* of those. Unlike OVERWRITE_DIGEST, it leaves the streams where they are. A
 * higher layer queues messages until it commits or aborts the redelivery, and omits those that the
 * state covers. The redelivery has caught up when all its messages have arrived. With virtual
 * synchrony, it is then extended to the multicasts that the state includes, and catches up again.
 *
 * The state provider's hold (holds.c) protects the messages to be redelivered. It ends with the
 * transfer, so the transfer must not complete before the redelivery has caught up.
 *
 * Invariant: a digest never has a lower seqno than an earlier ack or digest of this member. */

#include "base/alloc.h"
#include "core/guarantee.h"
#include "layers/nakack/nakack.h"

/* ---- Redelivery ----
 *
 * A transferred state replaces everything that the application has applied, so messages delivered
 * beyond the state's digest must be applied again. A temporary second stream fetches them with NAKs
 * and passes them up, marked NEAP_REPLAYED and with separate receipts:
 *
 *                 digest       win.hd
 *     stream   ... 4 | 5   6   7 | [ ]  9     continues as usual; 9 is OOB and was delivered
 *     redelivery     | 5   6   7        9     5 to 7 are requested; 9 is cloned from the window
 *
 * If the state is installed, the stream's progress is the lower of the two until the redelivery has
 * been applied. If the transfer is aborted, the redelivery is discarded.
 *
 * Rewinding the stream itself would not survive an abort. Some delivered messages are still in
 * callbacks, in reassembly or behind a barrier, so the position to return to would be unknown.
 *
 * Invariant: a redelivery covers exactly the messages beyond the digest that had been passed up
 * when it started. */

/* Returns the highest seqno passed up so far, including OOB messages beyond a gap. */
static uint64_t highest_passed_up(const struct nakack *n, const struct stream *s)
{
  uint64_t last = s->win.high;
  while (neap_seqno_after(last, s->win.hd) && !nakack_is_placeholder(n, &s->win, last)) last--;
  return last;
}

static void redeliver(
  struct stream *redelivery, struct neap_msg *m, uint64_t seqno, struct neap_batch *out)
{
  /* An empty message from a layer has no payload that a state could lack. */
  if (m->type == NEAP_TYPE_EMPTY && peer_can(redelivery->peer, RESERVE_EMPTY_TYPE)) {
    neap_receipt_release(redelivery->receipts, seqno);
    neap_msg_free(m);
    return;
  }
  m->marks |= NEAP_REPLAYED;
  neap_receipt_attach(redelivery->receipts, m, seqno);
  neap_batch_push(out, m);
}

/* Passes up copies of delivered messages after seqno `from`, because the state being transferred
 * lacks them. Covers only messages that are still in the local window: this member's own
 * multicasts, and OOB messages that were delivered ahead of a gap. */
static void redeliver_stored(struct nakack *n, struct stream *s, uint64_t from)
{
  struct stream *redelivery = s->redelivery;
  struct neap_batch out = {0};
  for (uint64_t seqno = from + 1; !neap_seqno_after(seqno, redelivery->redelivery_last); seqno++) {
    const struct neap_msg *m = neap_window_get(&s->win, seqno);
    bool delivered = s == n->own ? !(m->marks & (NEAP_INTERNAL | NEAP_NO_LOOPBACK))
                                 : nakack_is_placeholder(n, &s->win, seqno);
    if (!delivered) {
      neap_receipt_release(redelivery->receipts, seqno);
      continue;
    }
    struct neap_msg *copy = neap_msg_clone(m);
    nakack_set_type(n, copy, NEAP_NAK_MSG);
    redeliver(redelivery, copy, seqno, &out);
  }
  neap_pass_up(&n->layer, &out);
}

/* Starts delivering the messages after seqno `from` a second time, because the state being fetched
 * does not include them. Cancels any redelivery already in progress for this sender. */
static void start_redelivery(struct nakack *n, struct stream *s, uint64_t from)
{
  bool own = s == n->own;
  uint64_t last = highest_passed_up(n, s);
  nakack_end_redelivery(n, s, true);
  if (own && from < s->win.low) { /* The provider's hold has ended before its digest arrived. */
    nakack_report_redelivery(n, NEAP_REPLAY_FAILED);
    return;
  }
  /* `from` comes from the network and can have any value. Use a plain comparison, because
   * neap_seqno_after() is correct only for seqnos that are less than 2^63 apart. */
  if (from >= last) return;
  if (last - from >= NEAP_RECEIPTS_SPAN) {
    /* `from` is invalid: no sender retains this many messages. Shorten the range to a size that can
     * be tracked. The sender will report the messages as purged, and the state transfer
     * restarts. */
    n->metrics.malformed++;
    from = last - (NEAP_RECEIPTS_SPAN - 1);
  }
  struct stream *redelivery = s->redelivery = neap_calloc(1, sizeof *redelivery);
  nakack_stream_open(n, redelivery, s->peer, from);
  redelivery->redelivery_last = last;
  redelivery->mode = s->mode;
  redelivery->gaps.rtt = s->gaps.rtt;
  redeliver_stored(n, s, own ? from : neap_max(from, s->win.hd));
  if (!own && neap_seqno_after(s->win.hd, from)) nakack_learn_seqno(redelivery, s->win.hd, true);
}

/* Accepts the duplicate multicast `m` if it must be delivered again because the state being
 * transferred lacks it. In that case, takes ownership of `m`, appends the messages that are now in
 * order to `out` and returns true. Otherwise returns false, and the caller keeps `m`. */
bool nakack_accept_redelivery(
  struct nakack *n, struct stream *s, struct neap_msg *m, bool is_xmit, struct neap_batch *out)
{
  struct stream *redelivery = s->redelivery;
  uint64_t seqno = neap_nak_hdr_get(m, &n->layer)->seqno,
           before = redelivery ? redelivery->win.hd : 0;
  if (!redelivery || !neap_seqno_after(seqno, before) ||
      neap_seqno_after(seqno, redelivery->gaps.highest_known))
    return false;
  if (neap_window_get(&redelivery->win, seqno)) return false;
  enum neap_add_result added = neap_window_add(&redelivery->win, seqno, m);
  NEAP_ASSERT(added == NEAP_ADDED);
  n->redelivery_advanced = true;
  n->metrics.buffered++;
  while ((m = neap_window_pop(&redelivery->win))) {
    n->metrics.buffered--;
    if (neap_nak_ext_hdr_get(m, &n->layer)) {
      /* Do not redeliver a mode change message; it took effect when it first arrived. */
      neap_receipt_release(redelivery->receipts, redelivery->win.hd);
      neap_msg_free(m);
    } else {
      redeliver(redelivery, m, redelivery->win.hd, out);
    }
  }
  neap_window_end_pop(&redelivery->win, redelivery->win.hd - before);
  neap_gaps_on_data(&redelivery->gaps, seqno, is_xmit);
  return true;
}

/* Frees s->redelivery, if it exists. That temporary stream delivers multicasts a second time
 * because a transferred state lacks them. Unless the transfer was `aborted`, acks to the sender do
 * not advance until the application has processed those multicasts again. */
void nakack_end_redelivery(struct nakack *n, struct stream *s, bool aborted)
{
  struct stream *redelivery = s->redelivery;
  if (!redelivery) return;
  s->redelivery = NULL;
  if (!aborted) {
    /* Stop tracking the messages that were redelivered for an earlier state transfer. */
    if (s->redelivery_receipts) neap_receipts_close(s->redelivery_receipts);
    s->redelivery_receipts = redelivery->receipts;
    s->redelivery_last = redelivery->redelivery_last;
    redelivery->receipts = NULL;
  }
  nakack_stream_close(n, redelivery);
  free(redelivery);
}

/* ---- Reading the digest ---- */

/* Adds the highest processed and received seqnos of `peer` to `digest`. The entry is never lower
 * than an earlier ack or digest of this member, because the sender may have purged up to there. */
static void add_entry(struct nakack *n, struct neap_digest *digest, struct neap_peer *peer)
{
  struct stream *s = neap_peer_state_find(&n->layer, peer);
  if (!s || !s->is_open) return;
  bool own = s == n->own;
  s->highest_published = neap_max(s->highest_published, nakack_highest_applied(s));
  neap_digest_add(digest, (struct neap_digest_entry){
                            .peer = peer,
                            .delivered = s->highest_published,
                            .received = neap_max(s->highest_published, s->win.high),
                            .epoch = own ? n->sender.epoch : s->epoch,
                            .mode = own ? n->sender.mode : s->mode,
                          });
}

/* Returns a new digest with the highest seqnos that this member has processed and received from
 * `member`. If `member` is NULL, the digest lists every member of the view in order, or every known
 * sender before the first view. The caller owns the digest. */
struct neap_digest *nakack_get_digest(struct nakack *n, struct neap_peer *member)
{
  const struct neap_view *view = n->layer.view;
  uint32_t count = 1;
  struct stream *s;
  neap_each_peer (&n->layer, s) count += s->is_open;
  struct neap_digest *digest = neap_digest_new(count);
  if (member) {
    add_entry(n, digest, member);
  } else if (view) {
    for (uint32_t i = 0; i < view->count; i++) add_entry(n, digest, view->members[i]);
  } else {
    neap_each_peer (&n->layer, s)
      if (s->is_open) add_entry(n, digest, s->peer);
  }
  return digest;
}

/* Returns true if this member can serve a state request: it is not fetching a state itself, and its
 * application has processed every message that it has confirmed in an ack or digest. */
bool nakack_can_provide_state(const struct nakack *n)
{
  const struct stream *s;
  if (n->awaiting_state) return false;
  neap_each_peer (&n->layer, s)
    if (s->is_open && neap_seqno_after(s->highest_published, nakack_highest_applied(s)))
      return false;
  return true;
}

/* ---- Installing a digest ---- */

static void adopt_mode(struct nakack *n, struct stream *s, uint32_t epoch, uint8_t mode)
{
  if (!neap_mode_is_newer(epoch, s->epoch)) return;
  s->epoch = epoch;
  s->mode = mode;
  nakack_on_progress(n, s);
}

static void install_entry(struct nakack *n, const struct neap_digest_entry *entry)
{
  struct stream *s = neap_peer_state(&n->layer, entry->peer);
  if (s == n->own) return;
  if (!s->is_open) nakack_resume_stream(n, s, entry->peer, entry->delivered);
  adopt_mode(n, s, entry->epoch, entry->mode);
  s->unrecoverable = false;
  /* The digest can include multicasts that wait in the sender's pacer, and NAKs for those would
   * only congest the link. Use the digest's seqno only if the sender may never announce it. */
  uint64_t received = peer_can(s->peer, REPEAT_ANNOUNCEMENTS) ? 0 : entry->received;
  nakack_learn_seqno(s, neap_max(received, s->win.hd), false);
}

/* Creates the receive windows that do not exist yet, at the seqnos of `digest`. */
void nakack_set_digest(struct nakack *n, const struct neap_digest *digest)
{
  for (uint32_t i = 0; i < digest->count; i++) install_entry(n, &digest->entries[i]);
  if (!n->layer.view) nakack_allow_late_start(n, digest);
}

/* ---- Merges ----
 *
 * Each member contributes its highest sent seqno to the merge digest, and holds the later messages
 * until it has installed the merge view. From then on, they are retained because the reunited
 * members have not acked them. A member that receives them before the merge view drops them, and
 * requests them again afterwards.
 *
 * The stream of a reunited sender skips to the digest. Any other stream is repaired as usual. Its
 * sender may nevertheless have purged messages, if it had excluded this member and then installed
 * a merge view that this member missed. Only the purged messages are skipped then, with a warning.
 * Nothing is skipped for a sender that has excluded this member since: a view must show that gap.
 *
 * A JGroups sender holds nothing; see nakack_await_jgroups_repair().
 *
 * Invariant: a stream never moves backwards, even if it was closed in between. While views overlap,
 * a member can deliver messages beyond the digest and then remove their sender before the merge. */

/* Returns a new digest with this member's entry for a merge, and retains the multicasts that follow
 * it until nakack_release() is called with `hold_id`. The caller owns the digest. */
struct neap_digest *nakack_prepare_merge(
  struct nakack *n, const struct neap_layer *origin, uint64_t hold_id)
{
  struct neap_digest *digest = neap_digest_new(1);
  neap_digest_add(digest, (struct neap_digest_entry){
                            .peer = n->own->peer,
                            .delivered = n->own->win.high,
                            .received = n->own->win.high,
                            .epoch = n->sender.epoch,
                            .mode = n->sender.mode,
                          });
  nakack_hold_for_merge(n, origin, hold_id, digest);
  return digest;
}

/* The record of a former member in n->departed. A merge needs only `highest`. */
struct departure {
  uint64_t highest;    /* The highest seqno that was passed up. */
  uint64_t contiguous; /* All seqnos up to this one were passed up. */
  /* The id of the view that removed the member. */
  uint64_t view_number;
  struct neap_addr view_creator;
  char name[NEAP_NAME_MAX]; /* Empty if it was unknown. */
};

/* The number of former members that the operation `departed` lists, which bounds its result. */
enum { MAX_LISTED_DEPARTURES = 32 };

/* Closes the stream of a member that has left, and remembers how far it was delivered. */
void nakack_archive_stream(struct nakack *n, struct stream *s, const struct neap_view *view)
{
  struct departure departure = {
    .highest = highest_passed_up(n, s),
    .contiguous = s->win.hd,
    .view_number = view->number,
    .view_creator = view->creator,
  };
  memcpy(departure.name, s->peer->name, sizeof departure.name);
  neap_archive_put(&n->departed, s->peer, &departure, sizeof departure);
  nakack_stream_close(n, s);
}

/* Like nakack_stream_open(), but never starts before the position of an archived stream. */
void nakack_resume_stream(struct nakack *n, struct stream *s, struct neap_peer *peer, uint64_t at)
{
  struct departure departure = {0};
  neap_archive_take(&n->departed, peer, &departure);
  nakack_stream_open(n, s, peer, neap_max(at, departure.highest));
}

/* Implements the operation `departed`. */
int nakack_list_departed(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  const struct nakack *n = (const struct nakack *)layer;
  neap_result_list(result, NULL);
  for (unsigned age = 0; age < MAX_LISTED_DEPARTURES; age++) {
    char text[NEAP_ADDR_TEXT];
    struct neap_addr addr;
    struct departure departure;
    const void *data = neap_archive_at(&n->departed, age, &addr);
    if (!data) break;
    memcpy(&departure, data, sizeof departure);
    neap_result_record(result, NULL);
    neap_result_string(
      result, "member", departure.name[0] ? departure.name : neap_addr_text(&addr, text));
    neap_result_string(result, "member_address", neap_addr_text(&addr, text));
    neap_result_uint(result, "contiguous", departure.contiguous);
    neap_result_uint(result, "highest", departure.highest);
    neap_result_uint(result, "view_number", departure.view_number);
    neap_result_string(result, "view_creator", neap_addr_text(&departure.view_creator, text));
    neap_result_end(result);
  }
  return 0;
}

static void notify_skipped(struct nakack *n, const struct stream *s)
{
  neap_event_up(
    &n->layer, &NEAP_EVENT(skipped, .peer = neap_peer_ref(s->peer), .seqno = s->win.hd));
}

/* Gives up the undelivered messages up to `seqno`. Later ones stay in the window. */
static void skip_to(struct nakack *n, struct stream *s, uint64_t seqno)
{
  struct neap_window *w = &s->win;
  if (seqno <= w->hd || !neap_seqno_after(seqno, w->hd)) return;
  n->metrics.buffered -= w->waiting;
  neap_window_purge(w, seqno);
  n->metrics.buffered += w->waiting;
  neap_gaps_on_skip(&s->gaps);
  /* The messages that were passed up are no longer tracked, including later OOB messages. */
  neap_receipts_abandon(s->receipts);
  s->receipts = neap_receipts_new(&n->layer, s->peer, seqno);
  for (uint64_t oob = seqno + 1; !neap_seqno_after(oob, w->high); oob++)
    if (nakack_is_placeholder(n, w, oob)) neap_receipt_release(s->receipts, oob);
  s->unrecoverable = false;
  notify_skipped(n, s);
  nakack_deliver_after_skip(n, s);
  if (n->repair.xmit_interval) neap_gaps_request(&s->gaps);
  nakack_on_progress(n, s);
}

/* Skips the missing messages up to `low`, and warns that their sender has purged them.
 * `when` continues "purged before". */
void nakack_skip_with_warning(struct nakack *n, struct stream *s, uint64_t low, const char *when)
{
  char name[NEAP_ADDR_TEXT];
  neap_warn(&n->layer, s->peer, "skipped multicasts %llu..%llu, which %s purged before %s",
    (unsigned long long)(s->win.hd + 1), (unsigned long long)low, neap_peer_text(s->peer, name),
    when);
  skip_to(n, s, low);
}

/* Opens or advances the streams of the members that the merge view `view` reunites. */
void nakack_merge_digest(
  struct nakack *n, const struct neap_digest *digest, const struct neap_view *view)
{
  n->merge.attempts = 0;
  for (uint32_t i = 0; i < digest->count; i++) {
    const struct neap_digest_entry *entry = &digest->entries[i];
    if (entry->peer->self || !neap_in_view(view, entry->peer)) continue;
    struct stream *s = neap_peer_state(&n->layer, entry->peer);
    if (!s->is_open) {
      nakack_resume_stream(n, s, entry->peer, entry->delivered);
      notify_skipped(n, s);
    } else if (neap_is_reunited(view, entry->peer)) {
      skip_to(n, s, entry->delivered);
    }
    s->merge_seqno = entry->delivered;
    install_entry(n, entry);
    nakack_await_jgroups_repair(n, s, neap_is_reunited(view, entry->peer));
  }
}

/* ---- New members with virtual synchrony ----
 *
 * A digest is older than the view that adds a member, so the member also needs each sender's
 * backlog. With virtual synchrony it would discard that, and meanwhile the flush would block the
 * group. The sender therefore answers its acks with START, until it has acked the backlog.
 * The member accepts that only as the start of the stream, so that higher layers see no gap. */

/* Sends START to the member of `s`, if its ack is below its start_seqno. */
void nakack_offer_start(struct nakack *n, const struct stream *s)
{
  if (s->remote.highest_acked >= s->remote.start_seqno) return;
  struct neap_msg *m = neap_msg_new_internal(&n->layer, s->peer, NEAP_OOB | NEAP_NO_FC);
  m->marks |= NEAP_EXPEDITED;
  *neap_nak_ext_hdr_put(m, &n->layer) = (struct neap_nak_ext_hdr){.type = NEAP_NAK_START,
    .epoch = n->sender.epoch,
    .mode = n->sender.mode,
    .low = s->remote.start_seqno};
  neap_pass_down_msg(&n->layer, m);
}

/* Skips the multicasts that the sender of `s` has sent before this member was in its view. */
void nakack_on_start(struct nakack *n, struct stream *s, const struct neap_nak_ext_hdr *ext)
{
  if (ext->low <= s->win.hd || highest_passed_up(n, s) != s->receipts->start) return;
  if (!neap_stack_provides(n->layer.stack, "sync") || ext->mode > NAKACK_ACK ||
      ext->low - s->win.hd >= NAKACK_MAX_WINDOW_SPAN) {
    n->metrics.malformed++;
    return;
  }
  skip_to(n, s, ext->low);
  adopt_mode(n, s, ext->epoch, ext->mode);
  nakack_schedule_solicited_ack(n, s);
}

/* ---- State transfer ---- */

/* Sends a replay_status event up. */
void nakack_report_redelivery(struct nakack *n, enum neap_replay_phase phase)
{
  neap_event_up(
    &n->layer, &NEAP_EVENT(replay_status, .replay_id = n->redelivery_id, .phase = phase));
}

/* Returns the number of multicasts for which an extended redelivery still waits. */
static uint64_t count_awaited(struct nakack *n)
{
  struct stream *s;
  uint64_t count = 0;
  neap_each_peer (&n->layer, s)
    if (s->is_open && s->awaited_seqno > s->win.hd) count += s->awaited_seqno - s->win.hd;
  return count;
}

/* During a state transfer, delivered multicasts that the new state lacks are fetched and passed up
 * again. If none is missing any more, this function reports NEAP_REPLAY_CAUGHT_UP, which allows
 * the transfer to complete. It does so once after the start, and once after an extension. */
void nakack_notify_if_caught_up(struct nakack *n)
{
  struct stream *s;
  if (!n->awaiting_state || n->redelivery_caught_up || count_awaited(n)) return;
  neap_each_peer (&n->layer, s)
    if (s->is_open && s->redelivery && neap_gaps_exist(&s->redelivery->gaps)) return;
  n->redelivery_caught_up = true;
  nakack_report_redelivery(n, NEAP_REPLAY_CAUGHT_UP);
}

/* Called after messages were passed up during a state transfer. Reports how far the redelivery has
 * come. */
void nakack_on_transfer_progress(struct nakack *n)
{
  uint64_t awaited = n->awaited ? count_awaited(n) : 0;
  if (n->redelivery_advanced || awaited < n->awaited)
    nakack_report_redelivery(n, NEAP_REPLAY_ADVANCED);
  n->awaited = awaited;
  n->redelivery_advanced = false;
  nakack_notify_if_caught_up(n);
}

static void begin_state_transfer(struct nakack *n, uint32_t id, const struct neap_digest *digest)
{
  struct stream *s;
  n->redelivery_id = id;
  nakack_report_redelivery(n, NEAP_REPLAY_BEGUN);
  for (uint32_t i = 0; i < digest->count; i++) {
    s = neap_peer_state(&n->layer, digest->entries[i].peer);
    if (s->is_open) start_redelivery(n, s, digest->entries[i].delivered);
    install_entry(n, &digest->entries[i]);
  }
  n->awaiting_state = true;
  n->redelivery_caught_up = false;
  nakack_notify_if_caught_up(n);
}

static void extend_redelivery(struct nakack *n, const struct neap_digest *digest)
{
  if (!n->awaiting_state) return;
  for (uint32_t i = 0; i < digest->count; i++) {
    struct stream *s = neap_peer_state_find(&n->layer, digest->entries[i].peer);
    if (s && s != n->own) s->awaited_seqno = digest->entries[i].delivered;
  }
  n->awaited = count_awaited(n);
  n->redelivery_caught_up = false;
  nakack_notify_if_caught_up(n);
}

static void end_state_transfer(struct nakack *n, bool aborted)
{
  struct stream *s;
  if (!n->awaiting_state) return;
  n->awaiting_state = false;
  n->awaited = 0;
  neap_each_peer (&n->layer, s) {
    s->awaited_seqno = 0;
    if (!s->is_open) continue;
    nakack_end_redelivery(n, s, aborted);
    s->unrecoverable = false;
    if (s != n->own) neap_gaps_update(&s->gaps);
    nakack_on_progress(n, s);
  }
  nakack_report_redelivery(n, NEAP_REPLAY_ENDED);
}

/* Starts, extends, commits or aborts the redelivery for a state transfer to this member. */
void nakack_on_replay(struct nakack *n, const struct neap_replay_event *event)
{
  if (event->action == NEAP_REPLAY_COMMIT || event->action == NEAP_REPLAY_ABORT)
    end_state_transfer(n, event->action == NEAP_REPLAY_ABORT);
  else if (event->action == NEAP_REPLAY_START && event->digest)
    begin_state_transfer(n, event->replay_id, event->digest);
  else if (event->action == NEAP_REPLAY_EXTEND && event->digest)
    extend_redelivery(n, event->digest);
}
