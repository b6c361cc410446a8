/* The receiving side of rsvp: decides when to ack a request (a synchronously sent message).
 *
 * A message is "stored" when the reliability layer below reports its arrival with a `stored` event.
 * This layer keeps a record of each request that it has not finished handling.
 *
 *     ack_on            ack is sent when                    states of the record
 *     reception         the message is stored               ACKED_EARLY until it is passed up
 *     reception, OOB    it is passed up                     none
 *     completion        it is stored with no gap before it  ACKED_EARLY until it is passed up
 *     completion, OOB   the same                            behind a gap: OOB_STORED, OOB_DELIVERED
 *     delivery          the application has consumed it     PROCESSING
 *
 * If no `stored` event preceded it, a regular message with ack_on = reception or completion is
 * acked when it is passed up. A member that is about to leave the view ignores those events.
 *
 * If a layer above has split the message, its pieces are requests with the same id and increasing
 * numbers. They share a record, and the highest number is acked when all have been consumed.
 *
 * A beacon is an empty message with which the sender asks again for an ack. It is ordered after its
 * request. So when a beacon reaches this layer, the request has been passed up, or was sent in a
 * view without this member, whose ack the sender ignores. The beacon is acked unless the
 * application is still processing the request. A beacon that is stored behind a gap can only cause
 * an earlier ack to be repeated.
 *
 * If the handler raises an error or the message is discarded, the ack has the type `failed`, and so
 * must the ack of each later beacon for that request. A sender reuses an id only when it no longer
 * waits for the previous request with that id, so one bit per id can remember the failures.
 *
 * During a flush, a multicast beacon that does not ask for delivery is acked once it is stored with
 * no gap before it. Members that leave together would otherwise wait for the flush that the first
 * of them has caused, and then restart it one after another.
 *
 * A merge skips messages of a reunited sender, which may not have installed the merge view yet.
 * Acks therefore carry the number of that view, and do not confirm a request from an earlier one.
 *
 * Invariant: a peer's state is kept alive (neap_peer_hold) exactly while it has records. A
 * PROCESSING record thus survives if its sender leaves the view and returns. */

#include "layers/rsvp/rsvp.h"

#include "base/alloc.h"
#include "base/minmax.h"

/* When the application has processed a message, the stack returns a tag that this layer attached to
 * the message. The low 16 bits of the tag hold the RSVP id. This bit is set if the message had
 * Neap's extension header, in which case the ack needs one too. */
enum { TAG_HAS_EXT = 1 << 16 };

/* Returns the ack record for the synchronous send that peer `p` identifies by `id` and `number`.
 * Returns NULL if `p` is NULL or has no such record in one of `states`, a mask of enum
 * ack_state. */
static struct ack_record *find_record(struct peer *p, uint16_t id, uint64_t number, unsigned states)
{
  if (!p || !p->peer) return NULL;
  neap_list_each (struct ack_record, record, &p->records) {
    if (record->id != id || !(record->state & states)) continue;
    if (record->state == PROCESSING ? record->number >= number : record->number == number)
      return record;
  }
  return NULL;
}

static void free_record(struct rsvp *r, struct peer *p, struct ack_record *record)
{
  neap_link_remove(&record->link);
  p->early_acks -= record->state == ACKED_EARLY;
  free(record);
  r->pending_acks--;
  if (neap_list_empty(&p->records)) neap_peer_release(&r->layer, p->peer);
}

/* Frees up to `max_count` of the peer's ack records, oldest first. Only records in one of `states`,
 * a mask of enum ack_state, are freed. */
static void free_matching(struct rsvp *r, struct peer *p, unsigned states, uint32_t max_count)
{
  if (!p->peer) return;
  neap_list_each (struct ack_record, record, &p->records) {
    if (!max_count) return;
    if (!(record->state & states)) continue;
    free_record(r, p, record);
    max_count--;
  }
}

/* The header fields of a received RSVP request or beacon (a reminder to ack). */
struct request_info {
  uint16_t id;
  uint64_t number;
  uint8_t ack_on;
  bool has_ext;
  bool is_beacon;
};

static bool has_failed(const struct peer *p, uint16_t id)
{
  return p->failed_ids && p->failed_ids[id / 8] >> id % 8 & 1;
}

static void set_failed(struct peer *p, uint16_t id, bool is_failure)
{
  if (has_failed(p, id) == is_failure) return;
  if (!p->failed_ids) p->failed_ids = neap_calloc(RSVP_IDS / 8, 1);
  p->failed_ids[id / 8] ^= (uint8_t)(1 << id % 8);
}

/* Fills in `info` from `m`. Returns false unless `m` has an rsvp header of the given type. */
static bool parse_request(
  const struct rsvp *r, const struct neap_msg *m, unsigned type, struct request_info *info)
{
  const struct neap_rsvp_hdr *hdr = neap_rsvp_hdr_get(m, &r->layer);
  const struct neap_rsvp_ext_hdr *ext = neap_rsvp_ext_hdr_get(m, &r->layer);
  if (!hdr || hdr->type != (int8_t)type) return false;
  *info = (struct request_info){
    .id = (uint16_t)hdr->id, .number = ext ? ext->number : 0, .has_ext = ext != NULL};
  if (ext)
    info->ack_on = ext->ack_on;
  else
    info->ack_on = m->from->self ? neap_rsvp_ack_on(r, info->id) : (uint8_t)r->ack_on;
  return true;
}

static void add_record(
  struct rsvp *r, struct neap_peer *peer, const struct request_info *info, unsigned state)
{
  /* Do not track a non-member's message that waits behind a gap: the gap may never be filled, and
   * the record would leak. */
  if (state & (OOB_STORED | ACKED_EARLY | OOB_DELIVERED) && !neap_in_view(r->layer.view, peer))
    return;
  /* Ack records in these states can remain after their message is freed, so their number needs a
   * limit. Without a record, the ack is sent when the sender's next reminder (beacon) arrives. */
  if (state & (OOB_STORED | OOB_DELIVERED) && r->pending_acks >= RSVP_IDS) {
    r->dropped_acks++;
    return;
  }
  struct peer *p = neap_peer_state(&r->layer, peer);
  if (!p->peer) neap_link_init(&p->records);
  p->peer = peer;
  if (neap_list_empty(&p->records)) neap_peer_hold(&r->layer, peer);
  struct ack_record *record = neap_calloc(1, sizeof *record);
  *record = (struct ack_record){.number = info->number, .id = info->id, .state = (uint8_t)state};
  record->has_failed = info->ack_on == NEAP_RSVP_LATER_PIECE && has_failed(p, info->id);
  neap_link_init(&record->link);
  neap_link_insert_before(&p->records, &record->link);
  r->pending_acks++;
  /* An ACKED_EARLY record stands for a message that was acked while a lower layer still buffered
   * it. If a connection reset discards the message, the record is left behind. Evict the oldest
   * record to bound their number; at worst this causes a duplicate ack. */
  if (state == ACKED_EARLY && ++p->early_acks > RSVP_MAX_EARLY_ACKS)
    free_matching(r, p, ACKED_EARLY, 1);
}

static void send_ack(struct rsvp *r, struct neap_peer *peer, const struct request_info *info)
{
  struct peer *p = neap_peer_state(&r->layer, peer);
  struct neap_rsvp_ext_hdr ext = {.ack_on = p->reunited_in ? NEAP_RSVP_REUNITED : info->ack_on,
    .number = info->number,
    .view = info->is_beacon && r->layer.view ? r->layer.view->number : 0,
    .reunited_in = p->reunited_in};
  bool is_failure = info->ack_on >= NEAP_ACK_ON_DELIVERY && has_failed(p, info->id);
  if (is_failure) ext.ack_on = NEAP_RSVP_FAILED;
  bool has_ext = info->has_ext || is_failure;
  if (peer->self) { /* A local ack needs no message. */
    neap_rsvp_record_ack(r, peer, info->id, has_ext ? &ext : NULL);
    return;
  }
  p->ack_withheld = !neap_in_view(r->layer.view, peer);
  if (p->ack_withheld) return;
  struct neap_msg *m =
    neap_msg_new_internal(&r->layer, peer, NEAP_OOB | NEAP_DONT_BUNDLE | NEAP_RSVP);
  *neap_rsvp_hdr_put(m, &r->layer) =
    (struct neap_rsvp_hdr){.type = NEAP_RSVP_RESPONSE, .id = (int16_t)info->id};
  if (has_ext) *neap_rsvp_ext_hdr_put(m, &r->layer) = ext;
  r->acks_sent++;
  /* The timeout of flush_sent does not see this member's unicasts, so a copy overtakes them. */
  if (info->is_beacon && info->has_ext)
    neap_pass_down_expedited(&r->layer, m);
  else
    neap_pass_down_msg(&r->layer, m);
}

void neap_rsvp_on_stored(struct rsvp *r, const struct neap_stored_event *event)
{
  if (neap_is_departing(&r->layer)) return;
  struct neap_msg *m = event->msg;
  struct request_info info;
  struct peer *p = m ? neap_peer_state_find(&r->layer, m->from) : NULL;
  if (m && parse_request(r, m, NEAP_RSVP_BEACON, &info)) {
    bool is_held = r->in_flush && !m->to && !m->from->self && info.ack_on < NEAP_ACK_ON_DELIVERY;
    bool was_acked = !event->in_order && find_record(p, info.id, info.number, ACKED_EARLY);
    if (was_acked || (event->in_order && is_held)) send_ack(r, m->from, &info);
    return;
  }
  if (!m || !parse_request(r, m, NEAP_RSVP_REQUEST, &info) || info.ack_on >= NEAP_ACK_ON_DELIVERY)
    return;
  /* Over flush, a multicast without loopback is stored at its sender too, but never passed up. */
  if (m->from->self && !m->to && !neap_oob(m) && !neap_rsvp_awaits(r, info.id, m->from)) return;
  /* Do not ack an OOB message yet. OOB messages are not buffered below, so the message reaches this
   * layer right after this notification and is acked then. */
  if (info.ack_on == NEAP_ACK_ON_RECEPTION && neap_oob(m)) return;
  if (info.ack_on == NEAP_ACK_ON_COMPLETION && !event->in_order) {
    if (neap_oob(m) && event->is_new) add_record(r, m->from, &info, OOB_STORED);
    return;
  }
  if (find_record(p, info.id, info.number, ACKED_EARLY)) return;
  struct ack_record *oob = find_record(p, info.id, info.number, OOB_STORED | OOB_DELIVERED);
  send_ack(r, m->from, &info);
  if (oob && oob->state == OOB_STORED) {
    oob->state = ACKED_EARLY;
    if (++p->early_acks > RSVP_MAX_EARLY_ACKS) free_matching(r, p, ACKED_EARLY, 1);
  } else if (oob) {
    free_record(r, p, oob);
  } else if (event->is_new || !neap_oob(m)) {
    /* Remember the ack so that it is not repeated when the message reaches this layer. An OOB
     * message that arrived earlier needs no record, because it has already passed through this
     * layer. */
    add_record(r, m->from, &info, ACKED_EARLY);
  }
}

void neap_rsvp_on_message(struct rsvp *r, struct neap_msg *m, struct neap_batch *out)
{
  struct request_info info;
  if (!parse_request(r, m, NEAP_RSVP_REQUEST, &info)) return;
  struct peer *p = neap_peer_state_find(&r->layer, m->from);
  struct ack_record *acked =
    p && p->early_acks ? find_record(p, info.id, info.number, ACKED_EARLY) : NULL;
  bool may_overtake = info.ack_on == NEAP_ACK_ON_COMPLETION && neap_oob(m);
  struct ack_record *stored =
    may_overtake ? find_record(p, info.id, info.number, OOB_STORED) : NULL;
  if (acked) {
    free_record(r, p, acked);
  } else if (info.ack_on >= NEAP_ACK_ON_DELIVERY) {
    neap_msg_watch(&r->layer, m, info.has_ext ? info.id | TAG_HAS_EXT : info.id, info.number);
    struct ack_record *earlier =
      info.ack_on == NEAP_RSVP_LATER_PIECE ? find_record(p, info.id, 1, PROCESSING) : NULL;
    if (earlier) {
      earlier->later_pieces++;
      earlier->number = neap_max(earlier->number, info.number);
    } else {
      add_record(r, m->from, &info, PROCESSING);
    }
  } else if (stored) {
    stored->state = OOB_DELIVERED;
  } else if (may_overtake && !m->from->self) { /* The sender has all its earlier messages. */
    add_record(r, m->from, &info, OOB_DELIVERED);
  } else {
    struct neap_peer *from = m->from;
    /* A local ack can complete the send, and its result must not overtake the message. */
    if (from->self) neap_pass_up(&r->layer, out);
    send_ack(r, from, &info);
  }
}

void neap_rsvp_on_consumed(struct rsvp *r, const struct neap_msg_consumed_event *event)
{
  struct request_info info = {.id = (uint16_t)event->tag,
    .number = event->seqno,
    .has_ext = event->tag & TAG_HAS_EXT,
    .ack_on = NEAP_ACK_ON_DELIVERY};
  struct peer *p = neap_peer_state_find(&r->layer, event->peer);
  struct ack_record *record = find_record(p, info.id, info.number, PROCESSING);
  if (!record) return; /* The record was freed because the layer is closing. */
  if (event->failed && neap_addr_feature_level(&event->peer->addr) >= NEAP_LEVEL_FAILED_ACKS)
    record->has_failed = true;
  if (record->later_pieces) {
    record->later_pieces--;
    return;
  }
  info.number = record->number;
  set_failed(p, info.id, record->has_failed);
  free_record(r, p, record);
  send_ack(r, event->peer, &info);
}

void neap_rsvp_on_beacon(struct rsvp *r, const struct neap_msg *m)
{
  struct request_info info;
  if (m->from->self || !parse_request(r, m, NEAP_RSVP_BEACON, &info)) return;
  struct peer *p = neap_peer_state_find(&r->layer, m->from);
  if (find_record(p, info.id, info.number, PROCESSING)) return;
  if (!info.has_ext && !neap_rsvp_can_ack_plain_beacon(r, m)) return;
  struct ack_record *record = find_record(p, info.id, info.number, ACKED_EARLY | OOB_DELIVERED);
  if (record) free_record(r, p, record);
  r->beacons_acked++;
  info.is_beacon = true;
  send_ack(r, m->from, &info);
}

/* ---- Views ---- */

void neap_rsvp_receiver_on_view(struct rsvp *r)
{
  const struct neap_view *view = r->layer.view;
  struct peer *p;
  for (uint32_t i = 0; i < view->reunited_count; i++) {
    p = neap_peer_state(&r->layer, view->reunited[i]);
    p->reunited_in = view->number;
    free_matching(r, p, OOB_STORED | ACKED_EARLY | OOB_DELIVERED, UINT32_MAX);
    /* The peer may have installed this view first, and sent a request in it. */
    if (p->ack_withheld) neap_rsvp_report_ack_loss(r, view->reunited[i]);
  }
  neap_each_peer (&r->layer, p)
    if (p->peer && !neap_in_view(r->layer.view, p->peer))
      free_matching(r, p, OOB_STORED | ACKED_EARLY | OOB_DELIVERED, UINT32_MAX);
}

void neap_rsvp_free_records(struct rsvp *r, struct peer *p)
{
  free_matching(r, p, OOB_STORED | ACKED_EARLY | OOB_DELIVERED | PROCESSING, UINT32_MAX);
  free(p->failed_ids);
  p->failed_ids = NULL;
}
