/* dupl: duplicates messages, for testing (compare DUPL in JGroups).
 *
 * Each selected message is followed by copies, with the probability configured for its direction.
 * The layer uses the stack's random number generator, so a seed reproduces the duplicates.
 *
 *     down = 1, copies = 2      1 2 3   ->   1 1 1 2 2 2 3 3 3
 *
 * Below a reliable layer, a copy has the seqno of the original and the receiver discards it. Above
 * one, the application receives it as a separate message. Copies have no request id, so a
 * synchronous send waits only for the original. */

#include "layers/fault/selector.h"

enum { COPIES_MAX = 16 };

struct dupl {
  struct neap_layer layer;
  double up, down; /* params */
  uint64_t copies, declare_breaks;
  char *when;
  uint64_t copies_up, copies_down; /* counters */
  struct neap_selector selector;
};

#define AT(member) offsetof(struct dupl, member)
static const struct neap_attr dupl_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an incoming message."},
  {NEAP_PARAM, "down", AT(down), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an outgoing message."},
  {NEAP_PARAM, "copies", AT(copies), "messages", 1, 1, COPIES_MAX, .live = NEAP_NOW,
    .doc = "Number of extra copies made of each duplicated message."},
  NEAP_FAULT_ATTR_WHEN(struct dupl),
  NEAP_FAULT_ATTR_DECLARE_BREAKS(struct dupl),
  {NEAP_COUNTER, "copies_up", AT(copies_up), "messages",
    .doc = "Number of extra copies made of incoming messages."},
  {NEAP_COUNTER, "copies_down", AT(copies_down), "messages",
    .doc = "Number of extra copies made of outgoing messages."},
  {NEAP_END},
};

static int dupl_open(struct neap_layer *layer, struct neap_error *err)
{
  struct dupl *d = (struct dupl *)layer;
  return neap_selector_open(layer, &d->selector, d->when, err);
}

/* Moves all messages from `batch` to `out`. With the configured probability, a message that matches
 * the `when` rule is followed by d->copies duplicates. */
static void duplicate_batch(
  struct dupl *d, struct neap_batch *batch, bool up, struct neap_batch *out)
{
  struct neap_msg *m;
  double probability = up ? d->up : d->down;
  while ((m = neap_batch_pop(batch))) {
    bool selected = neap_random_bool(&d->layer.stack->random, probability) &&
                    neap_selector_match(&d->layer, &d->selector, m, up);
    neap_batch_push(out, m);
    for (uint64_t c = 0; selected && c < d->copies; c++) {
      struct neap_msg *copy = neap_msg_clone(m);
      copy->request_id = 0;
      neap_batch_push(out, copy);
      ++*(up ? &d->copies_up : &d->copies_down);
    }
  }
}

static void dupl_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct dupl *d = (struct dupl *)layer;
  struct neap_batch out = {0};
  if (d->down > 0) duplicate_batch(d, batch, false, &out);
  neap_pass_down(layer, d->down > 0 ? &out : batch);
}

static void dupl_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct dupl *d = (struct dupl *)layer;
  struct neap_batch out = {0};
  if (d->up > 0) duplicate_batch(d, batch, true, &out);
  neap_pass_up(layer, d->up > 0 ? &out : batch);
}

static void dupl_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct dupl *d = (struct dupl *)layer;
  if (attr->at == AT(when)) neap_selector_set(layer, &d->selector, d->when);
}

static void dupl_close(struct neap_layer *layer)
{
  neap_selector_free(&((struct dupl *)layer)->selector);
}

const struct neap_class neap_dupl = {
  .name = "dupl",
  .doc = "Duplicates messages with a given probability, for testing.",
  .breaks =
    "mcast_fifo(declare_breaks=true) ucast_fifo(declare_breaks=true) total(declare_breaks=true) "
    "sync(declare_breaks=true)",
  .size = sizeof(struct dupl),
  .attrs = dupl_attrs,
  .open = dupl_open,
  .down = dupl_down,
  .up = dupl_up,
  .validate = neap_selector_validate,
  .changed = dupl_changed,
  .close = dupl_close,
};
