/* trace: a member whose moves are traced, as the prompt does it. */

#include "bench/bench.h"

#include "core/stack.h"
#include "debug/trace.h"

/* No message has such a seqno, so all that go into that layer are looked at and none is shown. */
enum { ROWS = 100 };

void bench_trace(struct neap_world *world)
{
  static const struct neap_rule_term rows[] = {
    {.name = "layer", .text = "nakack", .len = 6},
    {.name = "seqno", .text = "1000000000000..1000000000001", .len = 28},
  };
  struct neap_stack *stack = NEAP_CONTAINER_OF(world->stacks.next, struct neap_stack, link);
  struct neap_filter filter;
  char why[200];
  int code = neap_filter_init(&filter, &stack->registry, rows, 2, why, sizeof why);
  NEAP_ASSERT(code >= 0);
  neap_tap_open(world, &filter, ROWS, UINT64_MAX);
}
