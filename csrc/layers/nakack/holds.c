/* Holds: requests to keep multicasts available for retransmission.
 *
 * The recipient of a digest will request the messages that follow it. To keep them from being
 * purged, the member that hands out the digest does not ack, vote for stability, or purge its own
 * stream beyond it until the hold is released. A hold without a digest keeps all streams where they
 * are. With several holds, the lowest seqno of each stream applies.
 *
 * A hold that is not renewed for hold_timeout expires, so that a stuck operation does not block the
 * group's senders for ever. One that lasts `until_release` does not: its owner either has its own
 * time limit, or relies on the hold to bound a buffer.
 *
 * The hold of a merge also limits new multicasts. They already cross the link to the other
 * subgroup, where no receiver reports congestion yet. On a slow link, they would keep the messages
 * of the merge in a full queue, and all be retransmitted afterwards, ahead of any flush.
 *
 * Invariant: the timer is running whenever a hold can expire. */

#include "layers/nakack/nakack.h"

#include "base/alloc.h"
#include "base/text.h"

#include <stdio.h>

#define NEVER UINT64_MAX

/* Bytes that the application may multicast during a merge: half a second at 1 Mbit/s. This doubles
 * after each merge that fails, so that a fault elsewhere cannot throttle a subgroup for ever. */
enum { MERGE_SEND_BYTES = 64000, MAX_MERGE_DOUBLINGS = 16 };
#define MERGE_FAILURE_MEMORY NEAP_S(60) /* Several attempts with the default timeouts. */

struct hold {
  struct hold *next;
  const struct neap_layer *origin; /* Only compared. Each layer has its own range of ids. */
  char origin_name[NEAP_NAME_MAX];
  uint64_t id;
  uint64_t since, until;      /* Creation time, and expiry time or NEVER. */
  struct neap_digest *digest; /* Owned. */
  bool holds_new_streams;     /* A stream that the digest lacks is held at its start. */
};

/* Returns the highest seqno of `s` that the holds allow to be acked or purged, or UINT64_MAX if
 * there is no limit. */
uint64_t nakack_hold_limit(const struct nakack *n, const struct stream *s)
{
  uint64_t limit = UINT64_MAX;
  for (const struct hold *h = n->holds; h; h = h->next) {
    const struct neap_digest_entry *entry = neap_digest_find(h->digest, s->peer);
    if (entry)
      limit = neap_min(limit, entry->delivered);
    else if (h->holds_new_streams)
      limit = neap_min(limit, s->receipts->start);
  }
  return limit;
}

/* Lowers the processed seqnos of a stability vote from nakack_get_digest() to that limit. Also
 * removes the multicasts that wait in the pacer, which other members would take for lost. */
void nakack_lower_vote(const struct nakack *n, struct neap_digest *digest)
{
  for (struct neap_digest_entry *e = digest->entries; e < digest->entries + digest->count; e++) {
    const struct stream *s = neap_peer_state_find(&n->layer, e->peer);
    e->delivered = neap_min(e->delivered, s->hold_limit);
    if (s != n->own) continue;
    e->delivered = neap_min(e->delivered, nakack_highest_transmitted(n));
    e->received = neap_min(e->received, nakack_highest_transmitted(n));
  }
}

/* Recomputes how far each sender's messages may be acked or purged, after the holds changed. */
static void update_limits(struct nakack *n)
{
  struct stream *s;
  neap_each_peer (&n->layer, s) {
    if (!s->is_open) continue;
    s->hold_limit = nakack_hold_limit(n, s);
    nakack_on_progress(n, s);
  }
  nakack_update_announce_timer(n);
}

/* Returns the link that points to a hold, or to NULL at the end of the list if there is none. */
static struct hold **find_hold(struct nakack *n, const struct neap_layer *origin, uint64_t id)
{
  struct hold **link = &n->holds;
  while (*link && ((*link)->origin != origin || (*link)->id != id)) link = &(*link)->next;
  return link;
}

static void free_hold(struct nakack *n, struct hold **link)
{
  struct hold *h = *link;
  *link = h->next;
  neap_digest_unref(h->digest);
  free(h);
  n->metrics.holds--;
}

static void end_hold(struct nakack *n, struct hold **link)
{
  bool limits_sends = *link == n->merge.hold;
  if (limits_sends) n->merge.hold = NULL;
  free_hold(n, link);
  update_limits(n);
  if (limits_sends) nakack_update_gate(&n->pacer);
  if (n->holds) return;
  neap_timer_stop(&n->hold_timer);
  neap_event_up(&n->layer, &NEAP_EVENT(holds_changed, .has_holds = false));
}

/* Retains the multicasts with seqnos above `digest` (borrowed) until nakack_release() is called
 * with the same `origin` and `id` or, if the hold `expires`, for hold_timeout. A second call renews
 * the hold and replaces its digest. If `digest` is NULL, a new hold uses the current seqnos, and an
 * existing one keeps its digest. */
void nakack_hold(struct nakack *n, const struct neap_layer *origin, uint64_t id,
  struct neap_digest *digest, bool expires)
{
  struct hold **link = find_hold(n, origin, id), *h = *link;
  uint64_t now = neap_now(&n->layer);
  if (!h) {
    h = *link = neap_calloc(1, sizeof *h);
    *h = (struct hold){.origin = origin, .id = id, .since = now};
    snprintf(h->origin_name, sizeof h->origin_name, "%s", origin ? origin->name : "the channel");
    if (!n->metrics.holds++)
      neap_event_up(&n->layer, &NEAP_EVENT(holds_changed, .has_holds = true));
  }
  h->until = expires ? now + n->params.hold_timeout : NEVER;
  if (expires) neap_timer_reduce(&n->layer, &n->hold_timer, n->params.hold_timeout);
  if (h->digest && !digest) return; /* Only a renewal. */
  neap_digest_unref(h->digest);
  h->digest = digest ? neap_digest_ref(digest) : nakack_get_digest(n, NULL);
  h->holds_new_streams = !digest;
  update_limits(n);
}

/* Like nakack_hold(), and also limits new multicasts. The merge has its own time limit. */
void nakack_hold_for_merge(
  struct nakack *n, const struct neap_layer *origin, uint64_t id, struct neap_digest *digest)
{
  nakack_hold(n, origin, id, digest, false);
  /* A member that is not told of a cancelled merge would keep the limit. */
  if (!n->all_can[REPORT_CANCELLED_MERGE]) return;
  if (neap_now(&n->layer) - n->merge.begun_at > MERGE_FAILURE_MEMORY) n->merge.attempts = 0;
  uint64_t bytes = (uint64_t)MERGE_SEND_BYTES << neap_min(n->merge.attempts, MAX_MERGE_DOUBLINGS);
  n->merge.attempts++;
  n->merge.begun_at = neap_now(&n->layer);
  n->merge.hold = *find_hold(n, origin, id);
  n->merge.limit = neap_gate_admitted(&n->layer, NULL);
  n->merge.limit.bytes += bytes;
  n->merge.limit.messages += bytes / neap_pacer_size(0, 1);
  nakack_update_gate(&n->pacer);
}

/* Ends a hold, so that its multicasts can be acked and purged again. Ignores an unknown id. */
void nakack_release(struct nakack *n, const struct neap_layer *origin, uint64_t id)
{
  struct hold **link = find_hold(n, origin, id);
  if (*link) end_hold(n, link);
}

/* Ends the holds that have expired, with a warning. */
void nakack_on_hold_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct nakack *n = (struct nakack *)layer;
  uint64_t now = neap_now(layer);
  for (struct hold **link = &n->holds, *h; (h = *link);) {
    if (h->until > now) {
      if (h->until != NEVER) neap_timer_reduce(layer, timer, h->until - now);
      link = &h->next;
      continue;
    }
    n->metrics.hold_timeouts++;
    neap_warn(layer, NULL,
      "%s delayed purging for longer than hold_timeout; the messages that it needs may now be "
      "purged",
      h->origin_name);
    end_hold(n, link);
  }
}

/* Sets the fields held_by and held_for, if there is a hold. */
void nakack_describe_holds(const struct nakack *n, struct neap_get_send_status_event *status)
{
  if (!n->holds) return;
  struct neap_text text = neap_text_of(status->held_by, sizeof status->held_by);
  for (const struct hold *h = n->holds; h; h = h->next) {
    const struct hold *first = n->holds;
    while (first->origin != h->origin) first = first->next;
    if (first == h) neap_text_add(&text, "%s%s", h == n->holds ? "" : ", ", h->origin_name);
  }
  status->held_for = neap_now(&n->layer) - n->holds->since;
}

/* Frees all holds when the layer closes. */
void nakack_free_holds(struct nakack *n)
{
  while (n->holds) free_hold(n, &n->holds);
}

/* Asserts the invariants of the holds. */
void nakack_check_holds(const struct nakack *n)
{
  uint64_t count = 0;
  for (const struct hold *h = n->holds; h; h = h->next, count++)
    NEAP_ASSERT(h->until == NEVER || n->hold_timer.armed);
  NEAP_ASSERT(count == n->metrics.holds);
}
