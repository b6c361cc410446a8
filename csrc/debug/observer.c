/* The engine's debug hooks (struct neap_observer), which call tracing, breakpoints and capture. */

#include "debug/observer.h"

#include "debug/breakpoint.h"
#include "debug/capture.h"
#include "debug/coverage.h"
#include "debug/oracle.h"
#include "debug/packet_buffer.h"
#include "core/send_ids.h"
#include "debug/trace.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static bool is_hidden(const struct neap_stack *stack, const struct neap_layer *layer)
{
  if (!stack->world->hidden_layers || !layer) return false;
  char word[NEAP_NAME_MAX + 2];
  snprintf(word, sizeof word, " %s ", layer->name);
  return strstr(stack->world->hidden_layers, word) != NULL;
}

static void on_item(
  struct neap_stack *stack, const struct neap_layer *layer, const struct neap_item *item, bool up)
{
  neap_coverage_update(stack, layer, up && !item->is_event ? &item->batch : NULL, NULL);
  if (!is_hidden(stack, layer)) neap_trace_item(stack, layer, item, up);
}

static void on_output(const struct neap_layer *layer, const struct neap_batch *batch, bool up)
{
  if (!up) neap_coverage_update(layer->stack, layer, NULL, batch);
  neap_trace_output(layer, batch, up);
}

static bool should_break(
  struct neap_stack *stack, struct neap_layer *layer, struct neap_mailbox *box, bool up)
{
  const struct neap_breakpoints *stops = stack->world->breakpoints;
  return (stops->count || stops->items) && !is_hidden(stack, layer) &&
         neap_breakpoints_before_item(stack, layer, box, up);
}

static void on_dropped(const struct neap_layer *layer, struct neap_msg *m)
{
  if (layer->stack->owner && NEAP_BUFFERED(layer->stack)) neap_packet_buffer_dropped(layer, m);
  if (layer->stack->world->trace) neap_trace_dropped(layer, m);
}

static void on_timer(struct neap_world *world, const struct neap_layer *layer)
{
  if (layer) neap_coverage_update(layer->stack, layer, NULL, NULL);
  neap_trace_write(world, layer, NEAP_TRACE_TIMER, "", 0, 0);
}

static void on_stack_closing(struct neap_stack *stack)
{
  for (uint32_t i = 0; i < stack->count; i++)
    neap_coverage_update(stack, stack->layers[i], NULL, NULL);
  if (stack->world->breakpoints) neap_breakpoints_on_stack_close(stack);
  neap_held_free_delayed(stack);
}

static void on_world_closing(struct neap_world *world)
{
  struct neap_capture_counts unused;
  neap_capture_stop(world, &unused);
  neap_taps_free(world);
  neap_breakpoints_free(world);
  neap_trace_start(world, 0, false);
  neap_oracle_free(world);
  neap_send_ids_free(world);
}

static void print_recent_trace(const struct neap_world *world)
{
  char *text = neap_trace_text(world, NEAP_CRASH_TRACE_ENTRIES);
  if (text) fputs(text, stderr);
  free(text);
}

const struct neap_observer neap_debug_observer = {
  .should_break = should_break,
  .item = on_item,
  .output = on_output,
  .dropped = on_dropped,
  .delivered = neap_packet_buffer_delivered,
  .timer = on_timer,
  .layer_removing = neap_breakpoints_on_layer_removing,
  .stack_closing = on_stack_closing,
  .world_closing = on_world_closing,
  .assertion_failed = print_recent_trace,
};
