/* A plug-in that measures the one-way latency of messages.
 *
 * The sender adds a timestamp, and the receiver subtracts it from its own clock. The clock is
 * monotonic, so the result is only meaningful in a simulation or between members on one host. */

#define NEAP_LAYER
#include <neap.h>

enum { HEADER_ID = 2311 }; /* Any id from 2048 upwards that no other layer of the stack uses. */

#define TRANSIT_HDR(FIELD, WHEN) FIELD(i64, sent, "Send time, in nanoseconds.")
NEAP_HEADER(transit_hdr, TRANSIT_HDR)

static const struct neap_header transit_headers[] = {
  NEAP_HEADER_DEF("transit", HEADER_ID, HEADER_ID, transit_hdr, "A timestamp."), {0}};
NEAP_HEADER_ACCESSORS(transit_hdr, 0);

struct transit {
  struct neap_layer layer;
  uint64_t messages, last, max;
};

#define AT(member) offsetof(struct transit, member)
static const struct neap_attr transit_attrs[] = {
  {NEAP_COUNTER, "messages", AT(messages), "messages",
    .doc = "Number of timestamped messages received from other members."},
  {NEAP_GAUGE, "last", AT(last), "ns", .doc = "Latency of the most recent message."},
  {NEAP_GAUGE, "max", AT(max), "ns", .doc = "Highest latency measured."},
  {NEAP_END},
};

static void transit_down(struct neap_layer *layer, struct neap_batch *batch)
{
  for (struct neap_msg *m = batch->first; m; m = m->next)
    *transit_hdr_put(m, layer) = (struct transit_hdr){.sent = (int64_t)neap_now(layer)};
  neap_pass_down(layer, batch);
}

static void transit_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct transit *t = (struct transit *)layer;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct transit_hdr *hdr = transit_hdr_get(m, layer);
    if (!hdr || m->from == neap_self(layer)) continue;
    t->messages++;
    t->last = neap_now(layer) - (uint64_t)hdr->sent;
    if (t->last > t->max) t->max = t->last;
  }
  neap_pass_up(layer, batch);
}

static const struct neap_class transit = {
  .name = "transit",
  .doc = "Measures the one-way latency of messages.",
  .breaks = "jgroups5",
  .size = sizeof(struct transit),
  .headers = transit_headers,
  .attrs = transit_attrs,
  .down = transit_down,
  .up = transit_up,
};
NEAP_PLUGIN(transit);
