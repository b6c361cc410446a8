/* Unit tests for C code that Lua cannot reach. Each test is a function that aborts on failure. The
 * specs run them by name, one per process, through spec/support/unit.lua. */

#ifndef NEAP_UNIT_H
#define NEAP_UNIT_H

#include "base/random.h"
#include "core/layer.h"

/* A channel whose only layer discards all messages, in a world without a network. */
struct fixture {
  struct neap_world world;
  struct neap_channel *channel;
  struct neap_stack *stack;
  struct neap_layer *layer;
  uint64_t applied; /* Number of NEAP_EVENT_APPLIED events that the layer received. */
  /* An optional tracker of processed messages. When the tracker reports progress with an APPLIED
   * event, the test layer closes it from within the event handler. */
  struct neap_receipts *closes;
};

/* Creates the world and opens the channel. */
void fixture_open(struct fixture *fixture, uint64_t seed);

/* Frees the channel and the world, asserting that no buffer (slab) has leaked. */
void fixture_close(struct fixture *fixture);

/* Runs the protocol stack until it has no queued messages or events. */
void fixture_run_turns(struct fixture *fixture);

/* Returns the peer (borrowed) whose address is derived from `number`, creating it if necessary. */
struct neap_peer *fixture_peer(struct fixture *fixture, unsigned number);

typedef void test_fn(void);
test_fn test_addr, test_congestion, test_digest, test_events, test_fastpath, test_fnv,
  test_guarantee, test_msg_pool, test_heap, test_progress_timer, test_quantity, test_receipt,
  test_registry, test_result, test_rtt, test_slab, test_text, test_timer, test_trace, test_view,
  test_window;

#endif
