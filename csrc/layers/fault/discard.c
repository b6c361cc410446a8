/* discard: drops messages at random, for testing (compare DISCARD in JGroups).
 *
 * Each message is dropped independently, with the probability configured for its direction. This
 * includes discovery and join messages. The layer uses the stack's random number generator, so a
 * seed reproduces the losses.
 *
 *     up = 0.1, from = "ann"     drops 10% of the messages received from ann */

#include "core/layer.h"

struct discard {
  struct neap_layer layer;
  double up, down; /* params */
  char *from;
  uint64_t dropped_up, dropped_down, passed_up, passed_down; /* counters */
};

#define AT(member) offsetof(struct discard, member)
static const struct neap_attr discard_attrs[] = {
  {NEAP_PARAM, "up", AT(up), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of dropping an incoming message."},
  {NEAP_PARAM, "down", AT(down), "", 0, 0, 1000000, .type = NEAP_REAL, .live = NEAP_NOW,
    .doc = "Probability, from 0 to 1, of dropping an outgoing message."},
  {NEAP_PARAM, "from", AT(from), "", .type = NEAP_TEXT, .text = "", .live = NEAP_NOW,
    .doc = "Drop incoming messages only from this member (name or address). Empty means any "
           "sender."},
  {NEAP_COUNTER, "dropped_up", AT(dropped_up), "messages",
    .doc = "Number of incoming messages dropped."},
  {NEAP_COUNTER, "dropped_down", AT(dropped_down), "messages",
    .doc = "Number of outgoing messages dropped."},
  {NEAP_COUNTER, "passed_up", AT(passed_up), "messages",
    .doc = "Number of incoming messages that were not dropped."},
  {NEAP_COUNTER, "passed_down", AT(passed_down), "messages",
    .doc = "Number of outgoing messages that were not dropped."},
  {NEAP_END},
};

static bool matches_sender(const struct discard *d, const struct neap_peer *from)
{
  char text[NEAP_ADDR_TEXT];
  return !*d->from || !strcmp(d->from, neap_peer_text(from, text)) ||
         !strcmp(d->from, neap_addr_text(&from->addr, text));
}

static bool should_drop(struct discard *d, double probability)
{
  return neap_random_bool(&d->layer.stack->random, probability);
}

/* Drops each message of the batch with the given probability. Returns the number dropped. */
static uint32_t drop_randomly(struct discard *d, struct neap_batch *batch, double probability)
{
  struct neap_msg **at = &batch->first, *m, *last = NULL;
  uint32_t before = batch->count;
  while ((m = *at)) {
    if (!should_drop(d, probability)) {
      last = m;
      at = &m->next;
      continue;
    }
    *at = m->next;
    m->next = NULL;
    batch->count--;
    batch->bytes -= m->len;
    neap_drop_msg(&d->layer, m);
  }
  batch->last = last;
  return before - batch->count;
}

static void discard_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct discard *d = (struct discard *)layer;
  if (d->down > 0) d->dropped_down += drop_randomly(d, batch, d->down);
  d->passed_down += batch->count;
  neap_pass_down(layer, batch);
}

static void discard_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct discard *d = (struct discard *)layer;
  /* All messages of an incoming batch have the same sender. */
  if (d->up > 0 && batch->first && matches_sender(d, batch->first->from))
    d->dropped_up += drop_randomly(d, batch, d->up);
  d->passed_up += batch->count;
  neap_pass_up(layer, batch);
}

const struct neap_class neap_discard = {
  .name = "discard",
  .doc = "Drops messages with a given probability, for testing.",
  .breaks = "mcast_reliable mcast_fifo ucast_reliable ucast_fifo total sync",
  .size = sizeof(struct discard),
  .attrs = discard_attrs,
  .down = discard_down,
  .up = discard_up,
};
