/* attrs: what can be set and read of mfc and of ufc; both have the same. */

#include "layers/flow/flow.h"

#define AT(member) offsetof(struct neap_flow, member)
const struct neap_attr neap_flow_attrs[] = {
  {NEAP_PARAM, "max_credits", AT(max_credits), "bytes", 4000000, 1000, 1u << 30, .live = NEAP_NOW,
    .doc = "Bytes that may be sent and not be done with at a receiver. All members should have "
           "the same: who has far fewer waits once for max_block_time. Lowered, what is on its way "
           "stays on its way."},
  {NEAP_PARAM, "min_threshold", AT(min_threshold), "", 400000, 0, 900000, .type = NEAP_REAL,
    .live = NEAP_NOW,
    .doc =
      "A receiver gives credits back when a sender has no more than this share left, or half."},
  {NEAP_PARAM, "min_credits", AT(min_credits), "bytes", 0, 0, 1u << 30, .live = NEAP_NOW,
    .words = "auto=0", .doc = "The same in bytes, instead of min_threshold. auto: as that says."},
  {NEAP_PARAM, "max_block_time", AT(max_block_time), "ns", NEAP_S(5), NEAP_MS(1), NEAP_S(3600),
    .or_zero = true, .live = NEAP_TICK,
    .doc = "A send that waits so long asks the receivers for credits. 0: never, "
           "and credits that got lost stay lost."},
  {NEAP_GAUGE, "waiting", AT(waiting), "bytes",
    .doc = "Came from peers, and the application is not done with it."},
  {NEAP_COUNTER, "blocked", AT(blocked), "sends",
    .doc = "Times a send was turned away while credits were low."},
  {NEAP_COUNTER, "replenishes_sent", AT(replenishes_sent), "messages", .doc = "Credits given."},
  {NEAP_COUNTER, "replenishes_received", AT(replenishes_received), "messages",
    .doc = "Credits got."},
  {NEAP_COUNTER, "requests_sent", AT(requests_sent), "messages", .doc = "Requests for credits."},
  {NEAP_COUNTER, "requests_received", AT(requests_received), "messages",
    .doc = "Requests of peers."},
  {NEAP_COUNTER, "bad", AT(bad), "messages", .doc = "Credits without sense; dropped."},
  {NEAP_END},
};
