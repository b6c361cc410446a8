/* Selects the tables that Lua decodes before it needs them; see lua/neap/runtime/read_ahead.lua.
 *
 * As in the read-ahead of a file system, the window is twice what was read since the previous one.
 * The wasted work is therefore at most twice the useful work, also if the application reads few of
 * its messages, or its handlers yield and alternate between senders.
 *
 * The bodies are copied, because a message may be freed before another is compared with it. */

#include "bind/bind.h"

#include "base/minmax.h"
#include "schema/value.h"
#include "wire/object.h"

/* Counts a table that the application reads. Returns its position among the bodies that have not
 * been passed yet, or 0, and passes the bodies that it has compared. */
NEAP_EXPORT int neap_bind_read_ahead_find(
  struct neap_read_ahead *ahead, const uint8_t *at, uint32_t len)
{
  if (ahead->reads < NEAP_READ_AHEAD_MAX) ahead->reads++;
  while (ahead->passed < ahead->count) {
    uint32_t start = ahead->ends[ahead->passed++];
    if (ahead->ends[ahead->passed] - start == len && !memcmp(ahead->bytes + start, at, len))
      return (int)ahead->passed;
  }
  return 0;
}

/* Replaces the bodies by those of the next tables in an inbox. Returns false, and changes nothing,
 * if no message is deliverable. */
NEAP_EXPORT bool neap_bind_read_ahead_copy(
  struct neap_read_ahead *ahead, const struct neap_in_flight *in_flight, int slot)
{
  const struct neap_inbox *inbox = neap_bind_inbox_at(in_flight->channel, slot);
  if (!inbox || !inbox->deliverable) return false;
  uint64_t window = neap_min(neap_min(2 * ahead->reads, NEAP_READ_AHEAD_MAX), inbox->deliverable);
  ahead->count = ahead->passed = ahead->reads = 0;
  for (const struct neap_msg *m = inbox->first; window; window--, m = m->next) {
    struct neap_slice body = neap_msg_payload(m);
    uint32_t start = ahead->ends[ahead->count];
    if (!neap_has_table_prefix(body.at, body.len)) continue;
    if (body.len > sizeof ahead->bytes - start) break;
    memcpy(ahead->bytes + start, body.at, body.len);
    ahead->ends[++ahead->count] = start + body.len;
  }
  return true;
}
