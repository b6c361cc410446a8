/* dupl: doubles messages on purpose.
 *
 * Each message that passes, or each that a rule means, is followed by copies with a given chance,
 * going up and going down apart, drawn from the stack's own stream, so a seed repeats them:
 *
 *     down = 1, copies = 2      1 2 3   ->   1 1 1 2 2 2 3 3 3
 *
 * A copy is a message of its own: below a layer that numbers them it has the same number and is
 * found out, above one it gets another and arrives twice.  Nobody waits for it: of a synchronous
 * send only the first answers the application. */

#include "layers/fault/selector.h"

enum { COPIES_MAX = 16 };

struct dupl {
  struct neap_layer layer;
  double up, down; /* params */
  uint64_t copies, declare_breaks;
  char *when;
  uint64_t copies_up, copies_down; /* counters */
  struct neap_chosen chosen;
};

#define AT(member) offsetof(struct dupl, member)
static const struct neap_attr dupl_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an incoming message."},
  {NEAP_PARAM, "down", AT(down), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of duplicating an outgoing message."},
  {NEAP_PARAM, "copies", AT(copies), "messages", 1, 1, COPIES_MAX, .live = NEAP_NOW,
    .doc = "Number of extra copies made of each duplicated message."},
  NEAP_CHOSEN_WHEN(struct dupl),
  NEAP_CHOSEN_HONEST(struct dupl),
  {NEAP_COUNTER, "copies_up", AT(copies_up), "messages",
    .doc = "Extra copies made of incoming messages."},
  {NEAP_COUNTER, "copies_down", AT(copies_down), "messages",
    .doc = "Extra copies made of outgoing messages."},
  {NEAP_END},
};

static int dupl_open(struct neap_layer *layer, struct neap_error *trail)
{
  struct dupl *d = (struct dupl *)layer;
  return neap_chosen_open(layer, &d->chosen, d->when, trail);
}

/* The first passes as ever, the copies behind it. */
static void double_all(struct dupl *d, struct neap_batch *batch, bool up, struct neap_batch *out)
{
  struct neap_msg *m;
  double chance = up ? d->up : d->down;
  while ((m = neap_batch_pop(batch))) {
    bool twice = neap_random_bool(&d->layer.stack->random, chance) &&
                 neap_chosen_hit(&d->layer, &d->chosen, m, up);
    neap_batch_push(out, m);
    for (uint64_t c = 0; twice && c < d->copies; c++) {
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
  if (d->down > 0) double_all(d, batch, false, &out);
  neap_pass_down(layer, d->down > 0 ? &out : batch);
}

static void dupl_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct dupl *d = (struct dupl *)layer;
  struct neap_batch out = {0};
  if (d->up > 0) double_all(d, batch, true, &out);
  neap_pass_up(layer, d->up > 0 ? &out : batch);
}

static void dupl_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct dupl *d = (struct dupl *)layer;
  if (attr->at == AT(when)) neap_chosen_set(layer, &d->chosen, d->when);
}

static void dupl_close(struct neap_layer *layer)
{
  neap_chosen_free(&((struct dupl *)layer)->chosen);
}

const struct neap_class neap_dupl = {
  .name = "dupl",
  .doc = "Doubles messages on purpose, each with a given chance.",
  .breaks =
    "mcast_fifo(declare_breaks=true) ucast_fifo(declare_breaks=true) total(declare_breaks=true)",
  .size = sizeof(struct dupl),
  .attrs = dupl_attrs,
  .open = dupl_open,
  .down = dupl_down,
  .up = dupl_up,
  .validate = neap_chosen_may,
  .changed = dupl_changed,
  .close = dupl_close,
};
