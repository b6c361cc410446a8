/* The unit test runner and its fixture. Runs the test named by the argument, or all tests. */

#include "unit.h"

#include "channel/channel.h"
#include "debug/observer.h"

#include <stdio.h>
#include <stdlib.h>

/* ---- Fixture ---- */

struct sink {
  struct neap_layer layer;
  struct fixture *fixture;
};

static enum neap_verdict sink_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct sink *sink = (struct sink *)layer;
  (void)up;
  if (event->kind != NEAP_EVENT_APPLIED || !sink->fixture) return NEAP_PASS;
  sink->fixture->applied++;
  if (event->applied.receipts == sink->fixture->closes)
    neap_receipts_close(event->applied.receipts);
  return NEAP_PASS;
}

static void sink_down(struct neap_layer *layer, struct neap_batch *batch)
{
  (void)layer;
  neap_batch_free(batch);
}

static const struct neap_class sink_class = {
  .name = "hole",
  .doc = "Discards every message sent down.",
  .size = sizeof(struct sink),
  .down = sink_down,
  .event = sink_event,
};

static const struct neap_world_class fixture_world = {.name = "fixture"};

void fixture_open(struct fixture *fixture, uint64_t seed)
{
  static const struct neap_layer_spec layer = {.class = &sink_class};
  struct neap_stack_spec spec = {
    .name = "fixture", .file = "fixture", .layers = &layer, .count = 1};
  struct neap_error err = {""};
  *fixture = (struct fixture){.applied = 0};
  neap_world_init(&fixture->world, &fixture_world, &neap_debug_observer, seed);
  fixture->channel =
    neap_channel_open(&fixture->world, &spec, "fixture", "ann", (struct neap_slice){0}, &err);
  NEAP_ASSERT(fixture->channel);
  fixture->stack = fixture->channel->stack;
  fixture->layer = fixture->stack->layers[0];
  ((struct sink *)fixture->layer)->fixture = fixture;
}

void fixture_close(struct fixture *fixture)
{
  neap_channel_free(fixture->channel);
  neap_world_deinit(&fixture->world);
}

void fixture_run_turns(struct fixture *fixture)
{
  neap_world_turns(&fixture->world, 1000);
}

struct neap_peer *fixture_peer(struct fixture *fixture, unsigned number)
{
  struct neap_addr addr = {
    .kind = NEAP_ADDR_UUID, .bytes = {'n', 'e', 'a', 'p', NEAP_PROTOCOL_VERSION}};
  addr.bytes[14] = (uint8_t)(number >> 8);
  addr.bytes[15] = (uint8_t)number;
  return neap_peer_intern(fixture->stack, &addr);
}

/* ---- Runner ---- */

int main(int count, char **arguments)
{
  static const struct {
    const char *name;
    test_fn *run;
  } tests[] = {{"addr", test_addr}, {"congestion", test_congestion}, {"digest", test_digest},
    {"events", test_events}, {"fastpath", test_fastpath}, {"fnv", test_fnv},
    {"guarantee", test_guarantee}, {"msg_pool", test_msg_pool}, {"heap", test_heap},
    {"progress_timer", test_progress_timer}, {"quantity", test_quantity}, {"receipt", test_receipt},
    {"registry", test_registry}, {"result", test_result}, {"rtt", test_rtt}, {"slab", test_slab},
    {"text", test_text}, {"timer", test_timer}, {"trace", test_trace}, {"view", test_view},
    {"window", test_window}};
  unsigned run = 0;
  for (size_t i = 0; i < sizeof tests / sizeof *tests; i++) {
    if (count > 1 && strcmp(arguments[1], tests[i].name) != 0) continue;
    tests[i].run();
    run++;
  }
  printf("%u passed\n", run);
  return run ? 0 : 1;
}
