/* check_frag: checks that fragmentation and reassembly preserve payloads.
 *
 * The sender adds the length and a checksum of the payload, and the receiver verifies both. The
 * layer belongs above frag. It reports violations to the oracle (debug/oracle.h). */

#include "base/fnv.h"
#include "schema/protocols.h"
#include "debug/oracle.h"

NEAP_HEADER_ACCESSORS(neap_check_frag_hdr, 0);

struct check_frag {
  struct neap_layer layer;
  uint64_t marked, checked;
};

#define AT(member) offsetof(struct check_frag, member)
static const struct neap_attr check_frag_attrs[] = {
  {NEAP_COUNTER, "marked", AT(marked), "messages",
    .doc = "Number of outgoing messages tagged with their length and checksum."},
  {NEAP_COUNTER, "checked", AT(checked), "messages",
    .doc = "Number of incoming messages whose length and checksum were verified."},
  {NEAP_END},
};

static uint32_t checksum(const struct neap_msg *m)
{
  return neap_fnv32(NEAP_FNV32_BASIS, m->body, m->len);
}

/* True if m has a null payload, as opposed to an empty one. Only byte messages can have one. */
static bool has_null_body(const struct neap_msg *m)
{
  return m->type == NEAP_TYPE_BYTES && m->marks & NEAP_NULL_BODY;
}

static void check_frag_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_frag *c = (struct check_frag *)layer;
  bool all_neap = layer->view && neap_view_all_neap(layer->view);
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    /* Skip messages that reach a JGroups member (version 0), which cannot decode the header. */
    if (m->to ? neap_peer_is_jgroups(m->to) : !all_neap) continue;
    *neap_check_frag_hdr_put(m, layer) =
      (struct neap_check_frag_hdr){.len = m->len, .sum = checksum(m), .bare = has_null_body(m)};
    c->marked++;
  }
  neap_pass_down(layer, batch);
}

static void check_frag_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_frag *c = (struct check_frag *)layer;
  char name[NEAP_ADDR_TEXT];
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct neap_check_frag_hdr *hdr = neap_check_frag_hdr_get(m, layer);
    if (!hdr) continue;
    c->checked++;
    neap_peer_text(m->from, name);
    if (hdr->len != m->len)
      neap_checker_violation(layer, "payload of %u bytes from %s was delivered with %u bytes",
        (unsigned)hdr->len, name, (unsigned)m->len);
    else if (hdr->sum != checksum(m))
      neap_checker_violation(
        layer, "payload of %u bytes from %s has a wrong checksum", (unsigned)m->len, name);
    else if (hdr->bare != has_null_body(m))
      neap_checker_violation(layer, "%s sent %s", name,
        hdr->bare ? "no payload, but an empty one was delivered"
                  : "an empty payload, but none was delivered");
  }
  neap_pass_up(layer, batch);
}

const struct neap_class neap_check_frag = {
  .name = "check_frag",
  .doc = "Checks that fragmentation and reassembly preserve payloads.",
  .requires = "frag view",
  .breaks = "jgroups5",
  .size = sizeof(struct check_frag),
  .headers = neap_check_frag_headers,
  .traits = NEAP_OPTIONAL,
  .attrs = check_frag_attrs,
  .down = check_frag_down,
  .up = check_frag_up,
};
