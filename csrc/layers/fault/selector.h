/* Helpers for the fault injection layers.
 *
 * A selector decides which messages a layer affects. It is a match rule (debug/match.h) with the
 * syntax of sim:drop and one more key, `direction`, which is up or down. An outgoing message has
 * only the headers of the layers above; an incoming one has all its headers. Unlike in sim:drop,
 * `from` and `to` also accept addresses, and `to` never matches an outgoing multicast.
 *
 * A delay queue is a bounded priority queue for the messages that travel in one direction. Its
 * layer empties it before passing on a view, so that messages stay in the view they belong to.
 *
 * Invariant: a non-empty delay queue has an armed timer. */

#ifndef NEAP_LAYERS_FAULT_SELECTOR_H
#define NEAP_LAYERS_FAULT_SELECTOR_H

#include "core/layer.h"
#include "debug/match.h"

enum { NEAP_DELAY_QUEUE_MAX = 65536 }; /* Maximum capacity of a delay queue, in messages. */

struct neap_selector {
  struct neap_rule rule;
  bool all; /* The rule is empty and matches every message. */
  /* Whether the rule applies to incoming (`up`) and to outgoing (`down`) messages. */
  bool up, down;
};

int neap_selector_parse(struct neap_layer *layer, struct neap_selector *selector, const char *text,
  char *reason, size_t size);
void neap_selector_free(struct neap_selector *selector);
bool neap_selector_match(
  struct neap_layer *layer, struct neap_selector *selector, const struct neap_msg *m, bool up);
int neap_selector_open(struct neap_layer *layer, struct neap_selector *selector, const char *when,
  struct neap_error *err);
void neap_selector_set(struct neap_layer *layer, struct neap_selector *selector, const char *when);
int neap_selector_validate(const struct neap_layer *layer, const struct neap_attr *attr,
  const struct neap_value *value, char *reason, size_t size);

/* Attribute table entries shared by the fault injection layers. `owner` is the layer's struct type,
 * which must have the members `when` and `declare_breaks`. */
#define NEAP_FAULT_ATTR_WHEN(owner)                                                                \
  {NEAP_PARAM, "when", offsetof(owner, when), "", .type = NEAP_TEXT, .text = "", .live = NEAP_NOW, \
    .doc = "Affect only messages that match this rule, for example `layer=nakack type=msg "        \
           "seqno=5`. Empty matches all messages. Setting it resets the rule's match count."}
#define NEAP_FAULT_ATTR_DECLARE_BREAKS(owner)                                                      \
  {NEAP_PARAM, "declare_breaks", offsetof(owner, declare_breaks), "", 1, .type = NEAP_BOOL,        \
    .doc = "Declare the guarantees that this layer breaks, so that stack validation rejects "      \
           "layers that require them. Turn it off to test how such layers cope."}

/* ---- Delay queue ---- */

struct neap_delay_queue {
  /* The layer that this queue belongs to. Borrowed. */
  struct neap_layer *layer;
  struct neap_heap heap; /* Of owned messages. */
  uint64_t buffered;     /* A copy of heap.count, because a gauge must be a uint64_t. */
  uint32_t capacity;
  uint64_t next_id;
  uint64_t max_key; /* Highest sort key, such as a due time, of any message queued so far. */
  bool up;          /* The queue holds incoming messages. */
  void (*release)(struct neap_delay_queue *queue);
  /* Both timers call `release`. background_timer is used for periodic traffic, such as
   * heartbeats, because the simulator ignores that timer when it decides whether the group is
   * idle. */
  struct neap_timer timer, background_timer;
};

void neap_delay_queue_open(struct neap_delay_queue *queue, struct neap_layer *layer, bool up,
  void (*release)(struct neap_delay_queue *queue));
void neap_delay_queue_resize(struct neap_delay_queue *queue, uint32_t capacity);
void neap_delay_queue_push(
  struct neap_delay_queue *queue, struct neap_msg *m, uint64_t key, uint64_t delay);
void neap_delay_queue_pop(
  struct neap_delay_queue *queue, uint64_t until, uint32_t max_count, struct neap_batch *out);
void neap_delay_queue_pass(struct neap_delay_queue *queue, struct neap_batch *out);
void neap_delay_queue_release_all(struct neap_delay_queue *queue);
void neap_delay_queue_schedule(struct neap_delay_queue *queue, uint64_t delay);
uint64_t neap_delay_queue_min_key(const struct neap_delay_queue *queue);
void neap_delay_queue_close(struct neap_delay_queue *queue);
void neap_delay_queue_check(const struct neap_delay_queue *queue);

#endif
