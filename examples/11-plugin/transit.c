/* transit: how long messages were under way.
 *
 * Going down a message gets the time; coming up the layer counts how old it is.  In a simulation
 * all members have one clock; elsewhere the figures are as good as the clocks agree. */

#define NEAP_LAYER
#include <neap.h>

#define TRANSIT_HDR(FIELD, WHEN) FIELD(i64, sent, "its sender's clock, in nanoseconds")
NEAP_HEADER(transit_hdr, TRANSIT_HDR)

static const struct neap_header transit_headers[] = {
  NEAP_HEADER_DEF("transit", 2311, 2311, transit_hdr, "when it was sent"), {0}};
NEAP_HEADER_ACCESSORS(transit_hdr, 0);

struct transit {
  struct neap_layer layer;
  uint64_t messages, last, most;
};

#define AT(member) offsetof(struct transit, member)
static const struct neap_attr transit_attrs[] = {
  {NEAP_COUNTER, "messages", AT(messages), "messages", .doc = "That came with their time."},
  {NEAP_GAUGE, "last", AT(last), "ns", .doc = "How long the last one took."},
  {NEAP_GAUGE, "most", AT(most), "ns", .doc = "How long the slowest took so far."},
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
    const struct transit_hdr *head = transit_hdr_get(m, layer);
    if (!head || m->from == neap_self(layer)) continue;
    t->messages++;
    t->last = neap_now(layer) - (uint64_t)head->sent;
    if (t->last > t->most) t->most = t->last;
  }
  neap_pass_up(layer, batch);
}

static const struct neap_class transit = {
  .name = "transit",
  .doc = "Tells how long messages were under way.",
  .breaks = "jgroups5",
  .size = sizeof(struct transit),
  .headers = transit_headers,
  .attrs = transit_attrs,
  .down = transit_down,
  .up = transit_up,
};
NEAP_PLUGIN(transit);
