/* flush: virtual synchrony. Members that go from one view to the same next view have delivered the
 * same multicasts in the old one, even if a sender crashed while it was sending.
 *
 * Each reliable multicast carries the view in which it was sent and its position among the sender's
 * multicasts in that view. It is delivered only in that view. Every member keeps a copy until the
 * sender announces that all members have it (STABLE), which the sender learns when its reliability
 * layer purges the multicast. The send windows therefore also bound the copies.
 *
 * The layer delays each view of the membership layer, the proposed view, until it has been flushed.
 * There is no initiator; all members take the same steps:
 *
 *   1. Block the application's multicasts and stop delivering. Multicast a REPORT with the
 *      installed view, the pending view, and the number of multicasts stored from each sender.
 *   2. Wait for the reports of all members of the proposed view. Members with the same installed
 *      view form a part. The part's cut is its highest count for each sender.
 *   3. FETCH the missing multicasts of the cut from the first member that has them all. A REPORT
 *      follows its sender's multicasts, so normally only those of departed senders are missing.
 *   4. Record the view and the cut as pending, and multicast READY.
 *   5. When all members are ready, deliver up to the cut, pass the view up and unblock.
 *
 *     ann                    bob                  cho
 *      |<----------------------------- cho 7 ------|    lost on the way to bob; cho crashes
 *      |-- REPORT cho 7 ----->|
 *      |<----- REPORT cho 6 --|
 *      |-- READY ------------>|
 *      |<------ FETCH cho 7 --|
 *      |-- FORWARD cho 7 ---->|
 *      |<------------ READY --|                         bob delivers cho 7; both install the view
 *
 * A newer proposed view restarts the flush at step 1. Some members may by then have installed the
 * view that others have pending. The reports reveal this, and the others then install it too, which
 * they can because they stored its cut before READY.
 *
 * A timeout never unblocks senders. It makes the membership layer suspect the members that hold up
 * the flush, which leads to a newer proposed view. It measures only the lack of progress: REPORT,
 * FORWARD and QUIESCED can wait behind any amount of data, so it restarts while that data moves
 * (struct neap_progress). A member that waits for such data multicasts DRAINING, which restarts the
 * timeouts of the members that wait for its READY. In a slow flush, each member also repeats
 * REPORTED, which overtakes its data. Without that, its data may be new and have no end. Nothing
 * overtakes in the kernel's TCP buffers, so there a member that has not reported says UNREPORTED,
 * and all data that precedes either message counts.
 *
 * Invariants: between REPORT and the end of the flush, no reliable multicast is delivered except a
 * pending cut. A copy is freed only when all members of its view have the multicast, or with the
 * view itself.
 *
 * Source: Keidar and Khazan, "A Virtually Synchronous Group Multicast Algorithm for WANs" (2002).
 * The guarantees are those of Chockler, Keidar and Vitenberg, "Group Communication Specifications"
 * (2001). The layer has the purpose of FLUSH in JGroups (JGRP-1389), but not its wire format. */

#include "layers/flush/flush.h"

#include "base/alloc.h"
#include "base/minmax.h"
#include "base/seqno.h"
#include "wire/nested.h"

/* A sender announces stability once this much memory can be freed, and otherwise after this delay,
 * so that a slow stream of multicasts does not cause a notice for each. Both are guesses. */
enum { STABLE_NOTICE_BYTES = 256 << 10 };
#define STABLE_NOTICE_DELAY NEAP_MS(100)

/* Unreliable messages are dropped while this many messages wait for the pending view. */
enum { MAX_DEFERRED = 1024 };

#define AT(member) offsetof(struct flush, member)
static const struct neap_attr flush_attrs[] = {
  {NEAP_PARAM, "timeout", AT(timeout), "ns", NEAP_S(10), NEAP_MS(10), NEAP_S(3600),
    .live = NEAP_NOW, .visibility = NEAP_COMMON,
    .doc = "Time without progress after which the members that hold up a flush are suspected, and "
           "so excluded. Data that the flush waits for counts as progress while it arrives, at "
           "any member. A member that still responds gets three times as long if its report awaits "
           "retransmission, and four times once that has arrived. Senders stay blocked until a "
           "flush succeeds. A change applies within a second."},
  {NEAP_GAUGE, "retained", AT(retained), "messages",
    .doc = "Number of multicasts kept for forwarding, because some member may lack them."},
  {NEAP_GAUGE, "retained_bytes", AT(retained_bytes), "bytes", .adds_to = "retained_bytes",
    .doc = "Size of the multicasts kept for forwarding."},
  {NEAP_GAUGE, "last_duration", AT(last_duration), "ns",
    .doc = "Time for which the last completed flush blocked multicasts."},
  {NEAP_COUNTER, "flushes", AT(flushes), "flushes", .doc = "Number of flushes completed."},
  {NEAP_COUNTER, "restarts", AT(restarts), "flushes",
    .doc = "Number of times that a newer view interrupted a flush."},
  {NEAP_COUNTER, "late_installs", AT(late_installs), "views",
    .doc = "Number of views installed after an interrupted flush, because another member had "
           "completed it."},
  {NEAP_COUNTER, "timeouts", AT(timeouts), "timeouts",
    .doc = "Number of times that a flush made no progress for `timeout`."},
  {NEAP_COUNTER, "forwarded", AT(forwarded), "messages", .adds_to = "retransmissions",
    .doc = "Number of multicasts forwarded to members that lacked them."},
  {NEAP_COUNTER, "recovered", AT(recovered), "messages",
    .doc = "Number of missing multicasts obtained from other members."},
  {NEAP_COUNTER, "dropped_other_view", AT(dropped_other_view), "messages",
    .doc = "Number of multicasts dropped because they were sent in a view that this member has "
           "left or never installed."},
  {NEAP_COUNTER, "dropped_out_of_order", AT(dropped_out_of_order), "messages",
    .doc = "Number of multicasts dropped because they were duplicates or followed a gap."},
  {NEAP_COUNTER, "dropped_unreliable", AT(dropped_unreliable), "messages",
    .doc = "Number of unreliable messages dropped because too many were waiting for a view, "
           "or because the sender of a multicast was not in the installed view."},
  {NEAP_COUNTER, "dropped_other_layers", AT(dropped_other_layers), "messages",
    .doc = "Number of unicasts and unreliable multicasts dropped because their sender had another "
           "version of the layers. A reliable one is dropped only if it crossed a partition."},
  {NEAP_COUNTER, "malformed", AT(malformed), "messages",
    .doc = "Number of invalid protocol messages dropped."},
  {NEAP_END},
};

/* Returns a new reliable control message about `view`, for `to` or, if that is NULL, for all. The
 * other fields of the header are taken from `hdr`. */
struct neap_msg *flush_control_new(struct flush *f, struct neap_peer *to,
  const struct neap_view *view, struct neap_flush_control_hdr hdr)
{
  /* Flow control must not delay a flush: the credits may be tied up in multicasts that it holds. */
  struct neap_msg *m = neap_msg_new_internal(&f->layer, to, NEAP_NO_FC);
  /* Nor must a backlog of unicasts, except that QUIESCED marks the end of that backlog. */
  if (to && hdr.type != NEAP_FLUSH_QUIESCED) m->flags |= NEAP_OOB;
  hdr.creator = view->creator;
  hdr.view = view->number;
  *neap_flush_control_hdr_put(m, &f->layer) = hdr;
  return m;
}

/* Passes down a REQUEST, FETCH or FORWARD, of which the receiver tolerates duplicates. NEAP_OOB
 * overtakes only a pacer, so a TCP send queue takes a copy. Takes ownership of `m`. */
void flush_send_urgent(struct flush *f, struct neap_msg *m)
{
  enum { MAX_COPY = 1200 }; /* The copies for one FETCH stay well below a send queue's size. */
  if (f->layer.stack->transport.over_tcp && m->len <= MAX_COPY)
    neap_pass_down_expedited(&f->layer, m);
  else
    neap_pass_down_msg(&f->layer, m);
}

/* Returns true if a flush covers `m`: it is a multicast that its sender has not made unreliable. */
static bool is_flushed(const struct neap_msg *m)
{
  return !m->to && !(m->flags & NEAP_NO_RELIABILITY);
}

/* Returns the stream of `sender`, or NULL if that is NULL or not in the installed view. */
static struct flush_stream *stream_of(struct flush *f, const struct neap_peer *sender)
{
  int rank = sender ? neap_rank(f->installed, sender) : NEAP_NO_RANK;
  return rank < 0 ? NULL : &f->streams[rank];
}

/* Makes `view` the installed view, with empty streams. Takes over the caller's reference. */
void flush_set_installed(struct flush *f, struct neap_view *view)
{
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++) {
    f->dropped_other_view += f->streams[i].held.count;
    flush_stream_close(f, &f->streams[i]);
  }
  free(f->streams);
  neap_view_unref(f->installed);
  neap_timer_stop(&f->stable_timer);
  f->installed = view;
  f->streams = view ? neap_calloc(view->count, sizeof *f->streams) : NULL;
  f->sent = f->unannounced_bytes = 0;
  f->upper_headers = NEAP_CALL_HEADERS;
  for (unsigned i = 0; view && i < f->layer.position; i++)
    f->upper_headers |= f->layer.stack->layers[i]->hdr_mask;
}

/* ---- Sending ---- */

static void stamp(struct flush *f, struct neap_msg *m)
{
  *neap_flush_hdr_put(m, &f->layer) =
    (struct neap_flush_hdr){.view = (uint32_t)f->installed->number,
      .count = (uint32_t)++f->sent,
      .no_loopback = m->marks & NEAP_NO_LOOPBACK};
  /* The sender needs its own copy too, and every member needs the multicasts in order. */
  m->marks &= (uint16_t)~NEAP_NO_LOOPBACK;
  m->flags &= (uint16_t)~(NEAP_OOB | NEAP_SKIP_BARRIER);
}

/* Stamps the reliable multicasts at the front of `batch`, and moves them to `out` in one step. */
static void stamp_leading(struct flush *f, struct neap_batch *batch, struct neap_batch *out)
{
  struct neap_msg *last = NULL;
  uint32_t count = 0, bytes = 0;
  for (struct neap_msg *m = batch->first; m && is_flushed(m); last = m, m = m->next) {
    stamp(f, m);
    count++;
    bytes += m->len;
  }
  if (!last) return;
  neap_batch_move_first(batch, last, count, bytes, out);
  out->hdr_mask |= last->present;
}

static void flush_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct flush *f = (struct flush *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  bool can_send = f->installed && (f->phase == FLUSH_IDLE || f->phase == FLUSH_BLOCKING);
  if (can_send) stamp_leading(f, batch, &out);
  while ((m = neap_batch_pop(batch))) {
    if (is_flushed(m) && !can_send) {
      neap_batch_push(&f->outgoing, m);
      continue;
    }
    if (is_flushed(m))
      stamp(f, m);
    else
      *neap_flush_version_hdr_put(m, layer) = (struct neap_flush_version_hdr){
        .view = f->installed ? f->installed->number : 0, .version = f->version};
    neap_batch_push(&out, m);
  }
  neap_pass_down(layer, &out);
}

/* ---- Stability ---- */

static void announce_stable(struct flush *f)
{
  struct neap_flush_control_hdr hdr = {
    .type = NEAP_FLUSH_STABLE, .count = stream_of(f, neap_self(&f->layer))->stable};
  struct neap_msg *m = flush_control_new(f, NULL, f->installed, hdr);
  m->marks |= NEAP_NO_LOOPBACK;
  neap_pass_down_msg(&f->layer, m);
  f->unannounced_bytes = 0;
  neap_timer_stop(&f->stable_timer);
}

static void on_stable_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  announce_stable((struct flush *)layer);
}

static void on_purged(struct flush *f, const struct neap_purged_event *event)
{
  /* A newer view may lack a member that is missing these multicasts and that may yet need them. */
  if (!f->installed || !event->view || !neap_view_same_id(event->view, f->installed)) return;
  struct flush_stream *s = stream_of(f, neap_self(&f->layer));
  uint64_t position = s->stable;
  for (; position < s->stored; position++) {
    const struct flush_copy *copy = flush_stream_at(s, position + 1);
    if (neap_seqno_after(copy->seqno + copy->extra_seqnos, event->seqno)) break;
  }
  uint64_t purged_bytes = flush_stream_purge(f, s, position);
  f->unannounced_bytes += purged_bytes;
  if (!f->unannounced_bytes || f->installed->count == 1) return;
  if (f->unannounced_bytes >= STABLE_NOTICE_BYTES)
    announce_stable(f);
  else
    neap_timer_reduce(&f->layer, &f->stable_timer, STABLE_NOTICE_DELAY);
}

/* ---- Receiving ---- */

/* Stores the stream's next multicast. Appends it to `out`, or holds it if a flush is running. Takes
 * ownership of `m`. */
static inline void accept(
  struct flush *f, struct flush_stream *s, struct neap_msg *m, struct neap_batch *out)
{
  flush_stream_store(f, s, m);
  if (f->phase != FLUSH_IDLE) {
    neap_batch_push(&s->held, m);
    return;
  }
  s->delivered++;
  if (m->marks & NEAP_NO_LOOPBACK)
    neap_msg_free(m);
  else
    neap_batch_push(out, m);
}

/* Handles a multicast with a flush header. Takes ownership of `m`.
 *
 * A view's number identifies it here: both the sender and this member belong to it, and neither can
 * belong to two views with the same number. */
static void on_multicast(
  struct flush *f, struct neap_msg *m, const struct neap_flush_hdr *hdr, struct neap_batch *out)
{
  struct flush_stream *s = stream_of(f, m->from);
  if (hdr->no_loopback && m->from->self) m->marks |= NEAP_NO_LOOPBACK;
  if (m->marks & NEAP_REPLAYED) {
    /* A sender that has moved on to a view without this member may still be heard. */
    if (m->marks & NEAP_NO_LOOPBACK || !s || hdr->view != (uint32_t)f->installed->number)
      neap_msg_free(m);
    else
      neap_batch_push(out, m);
  } else if (s && hdr->view == (uint32_t)f->installed->number) {
    uint32_t ahead = hdr->count - (uint32_t)(s->stored + 1);
    if (!ahead) {
      if (f->phase != FLUSH_REPORTING || neap_now(&f->layer) < flush_backlog_end(f, m->from))
        f->idle_ticks = 0;
      accept(f, s, m, out);
      return;
    }
    /* A gap is normal after a merge, whose flush fills it. Any other gap needs a flush as well. */
    if (ahead <= INT32_MAX && f->phase == FLUSH_IDLE) flush_request(f, 0);
    f->dropped_out_of_order++;
    neap_drop_msg(&f->layer, m);
  } else if (f->pending && hdr->view == (uint32_t)f->pending->view->number &&
             neap_in_view(f->pending->view, m->from)) {
    neap_batch_push(&f->early, m);
  } else {
    f->dropped_other_view++;
    neap_drop_msg(&f->layer, m);
  }
}

/* Returns the stream that a FETCH or FORWARD refers to, or NULL if there is none. */
static struct flush_stream *find_stream(struct flush *f, const struct neap_flush_control_hdr *hdr)
{
  if (!flush_refers_to(hdr, f->installed)) return NULL;
  return stream_of(f, neap_peer_find(f->layer.stack, &hdr->sender));
}

/* Lets `member` fetch the same multicasts again, because those forwarded to it may be lost. */
void flush_forget_forwarded(struct flush *f, const struct neap_peer *member)
{
  int rank = neap_rank(f->installed, member);
  for (uint32_t i = 0; rank != NEAP_NO_RANK && i < f->installed->count; i++)
    if (f->streams[i].forwarded) f->streams[i].forwarded[rank] = 0;
}

/* Forwards the requested multicasts, except those that are already on their way. A FETCH is
 * repeated after an outage and when the flush restarts. */
static void on_fetch(struct flush *f, struct neap_peer *from, struct neap_flush_control_hdr hdr)
{
  struct flush_stream *s = find_stream(f, &hdr);
  if (!s || f->phase == FLUSH_IDLE || !neap_in_view(f->installed, from)) return;
  if (hdr.last - hdr.count >= FLUSH_FETCH_COUNT) {
    f->malformed++;
    return;
  }
  if (!s->forwarded) s->forwarded = neap_calloc(f->installed->count, sizeof *s->forwarded);
  uint64_t *forwarded = &s->forwarded[neap_rank(f->installed, from)];
  uint64_t last = neap_min(hdr.last, s->stored), skipped = neap_max(s->stable, *forwarded);
  hdr.type = NEAP_FLUSH_FORWARD;
  for (hdr.count = neap_max(hdr.count, skipped + 1); hdr.count <= last; hdr.count++) {
    const struct flush_copy *copy = flush_stream_at(s, hdr.count);
    hdr.original_seqno = copy->seqno;
    struct neap_msg *m = flush_control_new(f, from, f->installed, hdr);
    flush_copy_encode(copy, m);
    flush_send_urgent(f, m);
    *forwarded = hdr.count;
    f->forwarded++;
    f->idle_ticks = 0;
  }
}

/* Stores the multicast inside a FORWARD as the stream's next. Takes ownership of `carrier`. */
static void accept_forward(struct flush *f, struct flush_stream *s, struct neap_msg *carrier)
{
  struct neap_slice bytes = {carrier->body, carrier->len};
  struct neap_msg *m = bytes.len ? neap_nested_decode(f->layer.stack, carrier->slab, bytes) : NULL;
  if (!m) {
    f->malformed++;
    neap_drop_msg(&f->layer, carrier);
    return;
  }
  neap_msg_set_from(m, f->installed->members[s - f->streams]);
  m->seqno = neap_flush_control_hdr_get(carrier, &f->layer)->original_seqno;
  m->marks |= NEAP_RELIABLE;
  accept(f, s, m, NULL);
  m->origin = carrier;
  f->recovered++;
}

/* Stores the forwarded multicasts that are next in order. Takes ownership of `carrier`. */
static void on_forward(
  struct flush *f, struct neap_msg *carrier, const struct neap_flush_control_hdr *hdr)
{
  struct flush_stream *s = find_stream(f, hdr);
  struct neap_msg **slot = NULL;
  if (s && f->phase != FLUSH_IDLE && hdr->count - (s->stored + 1) < FLUSH_FETCH_COUNT) {
    if (!s->forwards) s->forwards = neap_calloc(FLUSH_FETCH_COUNT, sizeof *s->forwards);
    slot = &s->forwards[hdr->count % FLUSH_FETCH_COUNT];
  }
  if (!slot) {
    f->dropped_out_of_order++;
    neap_drop_msg(&f->layer, carrier);
    return;
  }
  if (*slot) neap_msg_free(*slot);
  *slot = carrier;
  /* A slot can be outdated, if the multicast has meanwhile arrived from its sender. */
  while (*(slot = &s->forwards[(s->stored + 1) % FLUSH_FETCH_COUNT]) &&
         neap_flush_control_hdr_get(*slot, &f->layer)->count == s->stored + 1) {
    carrier = *slot;
    *slot = NULL;
    accept_forward(f, s, carrier);
  }
  flush_on_progress(f);
}

/* Handles a message of the flush protocol. Takes ownership of `m`. */
static void on_control(
  struct flush *f, struct neap_msg *m, const struct neap_flush_control_hdr *hdr)
{
  bool is_unicast_type = hdr->type == NEAP_FLUSH_REQUEST || hdr->type == NEAP_FLUSH_FETCH ||
                         hdr->type == NEAP_FLUSH_FORWARD || hdr->type == NEAP_FLUSH_QUIESCED ||
                         hdr->type == NEAP_FLUSH_UNREPORTED;
  if (hdr->type < NEAP_FLUSH_REPORT || hdr->type > NEAP_FLUSH_REFUSED ||
      is_unicast_type == !m->to) {
    f->malformed++;
  } else if (m->marks & NEAP_REPLAYED || !neap_in_view(f->layer.view, m->from)) {
    /* Outdated: a state transfer has repeated it, or its sender has left. */
  } else if (hdr->type == NEAP_FLUSH_FORWARD) {
    on_forward(f, m, hdr);
    return;
  } else if (hdr->type == NEAP_FLUSH_FETCH) {
    on_fetch(f, m->from, *hdr);
  } else if (hdr->type == NEAP_FLUSH_REFUSED) {
    flush_layers_on_refused(f, m, hdr);
  } else if (hdr->type == NEAP_FLUSH_STABLE) {
    struct flush_stream *s = flush_refers_to(hdr, f->installed) ? stream_of(f, m->from) : NULL;
    if (s) flush_stream_purge(f, s, hdr->count);
  } else {
    flush_on_control(f, m, hdr);
  }
  neap_msg_free(m);
}

/* Returns true if the unicast or unreliable multicast `m` would overtake a view. Once this member
 * is ready, the sender may have installed the pending one. All members are then ready, so the later
 * messages of any sender can simply wait behind it. */
static bool must_defer(const struct flush *f, const struct neap_msg *m)
{
  if (!f->installed) return true;
  if (!f->pending) return false;
  const struct neap_flush_version_hdr *hdr = neap_flush_version_hdr_get(m, &f->layer);
  return f->phase == FLUSH_INSTALLING || f->deferred.first || !hdr ||
         hdr->view >= f->pending->view->number;
}

/* Handles a unicast or an unreliable multicast. Takes ownership of `m`. */
static void on_other(struct flush *f, struct neap_msg *m, struct neap_batch *out)
{
  if (!must_defer(f, m)) {
    flush_layers_pass_up(f, m, out);
  } else if (m->flags & NEAP_NO_RELIABILITY && f->deferred.messages >= MAX_DEFERRED) {
    f->dropped_unreliable++;
    neap_drop_msg(&f->layer, m);
  } else {
    neap_queue_push(&f->deferred, m);
  }
}

/* The common case of on_multicast(). While no flush is running, stores one sender's consecutive
 * multicasts from the front of `batch`, and moves them to `out` in one step. */
static void accept_leading(struct flush *f, struct neap_batch *batch, struct neap_batch *out)
{
  struct neap_msg *last = NULL, *m = batch->first;
  struct flush_stream *s = m && !batch->mixed ? stream_of(f, m->from) : NULL;
  if (!s || f->phase != FLUSH_IDLE) return;
  uint32_t count = 0, bytes = 0, view = (uint32_t)f->installed->number;
  for (; m && is_flushed(m); last = m, m = m->next) {
    const struct neap_flush_hdr *hdr = neap_flush_hdr_get(m, &f->layer);
    if (!hdr || hdr->view != view || hdr->count != (uint32_t)(s->stored + 1)) break;
    if (hdr->no_loopback && m->from->self) break;
    if (m->marks & (NEAP_REPLAYED | NEAP_NO_LOOPBACK)) break;
    if (neap_flush_control_hdr_get(m, &f->layer)) break;
    flush_stream_store(f, s, m);
    count++;
    bytes += m->len;
  }
  if (!last) return;
  s->delivered += count;
  f->idle_ticks = 0;
  neap_batch_move_first(batch, last, count, bytes, out);
}

static void flush_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct flush *f = (struct flush *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;
  while (accept_leading(f, batch, &out), (m = neap_batch_pop(batch))) {
    const struct neap_flush_control_hdr *control = neap_flush_control_hdr_get(m, layer);
    const struct neap_flush_hdr *hdr = neap_flush_hdr_get(m, layer);
    if (control) {
      neap_pass_up(layer, &out);
      on_control(f, m, control);
    } else if (hdr && is_flushed(m)) {
      on_multicast(f, m, hdr, &out);
    } else {
      on_other(f, m, &out);
    }
  }
  neap_pass_up(layer, &out);
  /* A barrier can release a departed sender's multicasts while they are being fetched. */
  if (f->phase == FLUSH_FETCHING && !f->idle_ticks) flush_on_progress(f);
}

static void deliver_deferred(struct neap_layer *layer, struct neap_batch *batch)
{
  struct neap_batch out = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) flush_layers_pass_up((struct flush *)layer, m, &out);
  neap_pass_up(layer, &out);
}

/* Passes up the messages and events in `deferred`. */
void flush_release_deferred(struct flush *f)
{
  neap_queue_pass_all(&f->deferred, &f->layer, deliver_deferred);
}

/* Processes the messages that have waited for a view: those in `early` and `deferred`, and, if the
 * flush has ended, those in `outgoing`. */
void flush_release_messages(struct flush *f)
{
  struct neap_batch early = f->early, outgoing = f->outgoing;
  f->early = f->outgoing = (struct neap_batch){0};
  flush_up(&f->layer, &early);
  flush_release_deferred(f);
  flush_down(&f->layer, &outgoing);
}

/* ---- Events ---- */

/* Sets or, if `m` is NULL, withdraws this member's annotation for `topic`. */
void flush_annotate(struct flush *f, uint32_t topic, const struct neap_msg *m)
{
  struct flush_annotation *unused = NULL;
  for (struct flush_annotation *a = f->annotations + FLUSH_MAX_ANNOTATIONS; a-- > f->annotations;) {
    if (a->msg && a->topic == topic) {
      neap_msg_free(a->msg);
      a->msg = NULL;
    }
    if (!a->msg) unused = a;
  }
  if (!m) return;
  if (unused && m->len <= FLUSH_MAX_ANNOTATION_BYTES)
    *unused = (struct flush_annotation){topic, neap_msg_clone(m)};
  else
    neap_warn(&f->layer, NULL,
      "ignored an annotation of topic %u; the limit is %d of %d bytes each", topic,
      FLUSH_MAX_ANNOTATIONS, FLUSH_MAX_ANNOTATION_BYTES);
}

/* Returns true if `m` may never be passed up. A pending view can still be abandoned. */
static bool may_drop(struct flush *f, const struct neap_msg *m)
{
  if (m->to) return flush_layers_will_drop(f, m);
  const struct neap_flush_hdr *hdr = neap_flush_hdr_get(m, &f->layer);
  return hdr && !(f->installed && hdr->view == (uint32_t)f->installed->number);
}

static uint64_t count_data(const struct neap_batch *batch)
{
  uint64_t count = 0;
  for (const struct neap_msg *m = batch->first; m; m = m->next) count += neap_msg_may_be_data(m);
  return count;
}

/* Counts the application's messages that wait for the end of the flush. */
static uint64_t count_held(const struct flush *f)
{
  uint64_t count = count_data(&f->early);
  for (const struct neap_queue_item *item = f->deferred.first; item; item = item->next)
    count += count_data(&item->batch);
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++)
    count += count_data(&f->streams[i].held);
  return count;
}

static enum neap_verdict flush_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct flush *f = (struct flush *)layer;
  switch (event->kind) {
  case NEAP_EVENT_VIEW:
    if (!up) return NEAP_PASS;
    flush_on_view(f);
    return NEAP_STOP;
  case NEAP_EVENT_PREPARE_FLUSH:
    if (event->answered) flush_on_prepared(f);
    return NEAP_STOP;
  case NEAP_EVENT_END_OF_VIEW:
    if (event->answered) flush_on_end_of_view(f);
    return NEAP_STOP;
  case NEAP_EVENT_FLUSH_REQUEST:
    flush_request(f, event->flush_request.request_id);
    return NEAP_STOP;
  case NEAP_EVENT_GET_AWAITED:
    event->get_awaited.members = flush_awaited_members(f);
    event->get_awaited.progress_at =
      neap_max(event->get_awaited.progress_at, neap_max(flush_transfer_time(f), f->progress_at));
    event->get_awaited.held += count_held(f);
    return NEAP_ANSWER;
  case NEAP_EVENT_ANNOTATE:
    flush_annotate(f, event->annotate.topic, event->annotate.msg);
    return NEAP_STOP;
  case NEAP_EVENT_PURGED:
    on_purged(f, &event->purged);
    return NEAP_STOP;
  default:
    if (event->kind == NEAP_EVENT_CONNECTION_RESET)
      flush_forget_forwarded(f, event->connection_reset.peer);
    /* Other unicasts on the new connection would otherwise pass for the lost answer's progress. */
    if (event->kind == NEAP_EVENT_CONNECTION_RESET || event->kind == NEAP_EVENT_CONNECTION_CHANGED)
      flush_repeat_fetch(f);
    /* The layers above would confirm the message's arrival, and wait for it for ever. */
    if (event->kind == NEAP_EVENT_STORED && may_drop(f, event->stored.msg)) return NEAP_STOP;
    if (up && neap_queue_defer(&f->deferred, event)) return NEAP_STOP;
    return flush_layers_event(f, event, up);
  }
}

/* ---- Lifecycle ---- */

static int flush_open(struct neap_layer *layer, struct neap_error *err)
{
  struct flush *f = (struct flush *)layer;
  neap_timer_init(layer, &f->stable_timer, on_stable_timer);
  neap_timer_init(layer, &f->retry_timer, flush_on_retry_timer);
  flush_layers_open(f);
  return 0;
}

static void flush_close(struct neap_layer *layer)
{
  struct flush *f = (struct flush *)layer;
  flush_set_installed(f, NULL);
  flush_transition_free(f->next);
  flush_transition_free(f->pending);
  neap_batch_free(&f->outgoing);
  neap_batch_free(&f->early);
  neap_queue_clear(&f->deferred);
  for (unsigned i = 0; i < FLUSH_MAX_ANNOTATIONS; i++)
    if (f->annotations[i].msg) neap_msg_free(f->annotations[i].msg);
}

static void flush_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  struct flush_peer *p = state;
  if (p->blocked_peer && layer->open) neap_gate_clear_limit(layer, peer);
  free(p->report);
}

static void flush_check(const struct neap_layer *layer)
{
  const struct flush *f = (const struct flush *)layer;
  uint64_t retained = 0;
  for (uint32_t i = 0; f->installed && i < f->installed->count; i++) {
    const struct flush_stream *s = &f->streams[i];
    NEAP_ASSERT(s->stable <= s->stored && s->delivered + s->held.count == s->stored);
    NEAP_ASSERT(f->phase != FLUSH_IDLE || !s->held.first);
    NEAP_ASSERT(!f->pending || f->pending->cut[i].count <= s->stored);
    retained += s->stored - s->stable;
  }
  NEAP_ASSERT(retained == f->retained);
  NEAP_ASSERT((f->phase == FLUSH_FETCHING) == (f->next != NULL));
  NEAP_ASSERT(f->pending || (!f->early.first && (!f->deferred.first || !f->installed)));
  if (f->phase != FLUSH_IDLE) {
    NEAP_ASSERT(f->retry_timer.armed);
  } else if (layer->view) {
    NEAP_ASSERT(neap_view_same_id(f->installed, layer->view) && !f->pending && !f->outgoing.first);
    NEAP_ASSERT(!f->has_request || f->retry_timer.armed);
  }
}

static const struct neap_op flush_ops[] = {
  {"status",
    "Describes the running flush: phase (idle, blocking, reporting, fetching, quiescing, "
    "ready, installing or leaving), view, installed (the last view passed up), age, "
    "stalled_for (time without progress), requested (this member has asked for another flush), "
    "waiting_for (member names) and waiting_for_addresses.",
    flush_op_status},
  {0},
};

const struct neap_class neap_flush = {
  .name = "flush",
  .doc = "Provides virtual synchrony: members that stay together deliver the same multicasts in "
         "each view.",
  .requires = "view mcast_reliable mcast_fifo ucast_reliable ucast_fifo frag",
  /* Lower layers would confirm multicasts, or include them in a state, that a flush may discard. */
  .conflicts = "sync rsvp state filter",
  .provides = "sync",
  .breaks = "jgroups5",
  .size = sizeof(struct flush),
  .peer_size = sizeof(struct flush_peer),
  .peer_gone = flush_peer_gone,
  .headers = neap_flush_headers,
  .attrs = flush_attrs,
  .ops = flush_ops,
  .readonly = "status",
  .open = flush_open,
  .down = flush_down,
  .up = flush_up,
  .event = flush_event,
  .close = flush_close,
  .check = flush_check,
};
