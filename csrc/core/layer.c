/* Services for layers: operations, automatic window sizes and warnings. The functions that pass
 * messages and events are in mailbox.c. */

#include "core/layer.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

int neap_op_run(struct neap_layer *layer, const struct neap_op *op, const char *argument,
  struct neap_result *result)
{
  struct neap_stack *stack = layer->stack;
  bool cannot_turn = stack->in_turn || stack->suspended || stack->paused;
  if (!layer->class->prepare_op || cannot_turn) return op->run(layer, argument, result);
  uint32_t pending = stack->pending;
  layer->class->prepare_op(layer, op);
  /* If prepare_op sent no query, there are no answers to wait for. */
  if (stack->pending == pending) return op->run(layer, argument, result);
  /* Run the stack so that other layers answer the queries from prepare_op. The stack may close
   * meanwhile; `holders` keeps it from being freed. */
  stack->holders++;
  bool work_left = neap_stack_turn(stack);
  stack->holders--;
  if (stack->closed) {
    if (!stack->msgs_in_use && !stack->holders) neap_stack_destroy(stack);
    return NEAP_CLOSED;
  }
  if (work_left) neap_stack_ready(stack);
  return op->run(layer, argument, result);
}

enum {
  AUTO_WINDOW_MAX = 4000000, /* Windows of 2 to 4 MB gave the best throughput on fast networks. */
  AUTO_WINDOW_MIN = 64000,   /* About one datagram of the maximum size. */
  /* Share of a socket buffer that holds data. The kernel uses the rest for per-packet overhead. */
  USABLE_BUFFER_PERCENT = 60,
};

uint64_t neap_window_auto(const struct neap_layer *layer)
{
  uint64_t buffer = layer->stack->rx_buffer, bytes = buffer / 100 * USABLE_BUFFER_PERCENT;
  if (!buffer || bytes > AUTO_WINDOW_MAX) return AUTO_WINDOW_MAX;
  return bytes < AUTO_WINDOW_MIN ? AUTO_WINDOW_MIN : bytes;
}

void neap_warn(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
{
  struct neap_event event = NEAP_EVENT(warning, .peer = neap_peer_ref(peer));
  int at = snprintf(event.warning.text, sizeof event.warning.text, "%s: ", layer->name);
  va_list list;
  va_start(list, format);
  vsnprintf(event.warning.text + at, sizeof event.warning.text - (size_t)at, format, list);
  va_end(list);
  neap_event_up(layer, &event);
}

void neap_layer_after_sweep(struct neap_layer *layer, void (*callback)(struct neap_layer *layer))
{
  layer->after_sweep = callback;
  layer->stack->has_sweep_call = true;
  neap_stack_ready(layer->stack);
}
