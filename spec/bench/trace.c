/* Enables a filtered trace, as the REPL's trace command does, to measure its overhead. */

#include "bench/bench.h"

#include "core/stack.h"
#include "debug/trace.h"

enum { TAP_CAPACITY = 100 };

void bench_trace(struct neap_world *world)
{
  /* No message reaches this seqno, so the filter tests every message and records none. */
  static const struct neap_rule_term terms[] = {
    {.name = "layer", .text = "nakack", .len = 6},
    {.name = "seqno", .text = "1000000000000..1000000000001", .len = 28},
  };
  struct neap_stack *stack = NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link);
  struct neap_filter filter;
  char reason[200];
  int code = neap_filter_init(&filter, &stack->registry, terms, 2, reason, sizeof reason);
  NEAP_ASSERT(code >= 0);
  neap_tap_open(world, &filter, TAP_CAPACITY, UINT64_MAX);
}
