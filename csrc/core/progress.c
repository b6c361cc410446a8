/* The progress of one outgoing message; see progress.h. */

#include "core/progress.h"

#include "base/minmax.h"
#include "base/seqno.h"

uint64_t neap_transit_update(struct neap_transit *t, const struct neap_peer *peer, uint64_t seqno,
  const struct neap_get_send_status_event *status, bool until_acked)
{
  uint64_t now = neap_stack_now(peer->stack);
  uint64_t at = t->was_reached ? 0 : neap_progress_due(peer, !status->peer);
  if (!seqno) return at;
  struct neap_member_info acked = {.seqno = status->highest_sent, .stalled_for = now};
  for (uint32_t i = 0; status->laggards && i < status->laggards->count; i++)
    if (status->laggards->entries[i].peer == peer) acked = status->laggards->entries[i];
  if (!neap_seqno_after(seqno, acked.seqno))
    t->was_reached = true;
  else if (acked.seqno != t->position)
    at = neap_max(at, now - acked.stalled_for);
  t->position = acked.seqno;
  if (!until_acked && acked.reached >= seqno) t->was_reached = true;
  return at;
}
