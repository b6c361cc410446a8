/* Mailboxes, and what puts things into them. */

#include "core/layer.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* ---- operations ---- */

int neap_op_run(struct neap_layer *layer, const struct neap_op *op, const char *argument,
  struct neap_result *result)
{
  struct neap_stack *stack = layer->stack;
  bool now = stack->turning || stack->suspended || stack->paused;
  if (!layer->class->prepare_op || now) return op->run(layer, argument, result);
  uint32_t pending = stack->pending;
  layer->class->prepare_op(layer, op);
  if (stack->pending == pending) return op->run(layer, argument, result); /* Nothing was asked. */
  /* The turn may close it. */
  stack->holders++;
  bool left = neap_stack_turn(stack);
  stack->holders--;
  if (stack->closed) {
    if (!stack->msgs_out && !stack->holders) neap_stack_destroy(stack);
    return NEAP_CLOSED;
  }
  if (left) neap_stack_ready(stack);
  return op->run(layer, argument, result);
}

enum { AUTO_MOST = 4000000, AUTO_LEAST = 64000, AUTO_SHARE = 60 };

uint64_t neap_window_auto(const struct neap_layer *layer)
{
  uint64_t buffer = layer->stack->rx_buffer, bytes = buffer / 100 * AUTO_SHARE;
  if (!buffer || bytes > AUTO_MOST) return AUTO_MOST;
  return bytes < AUTO_LEAST ? AUTO_LEAST : bytes;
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
