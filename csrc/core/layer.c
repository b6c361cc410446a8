/* Services for layers: automatic window sizes and warnings. The functions that pass
 * messages and events are in mailbox.c. */

#include "core/layer.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum {
  AUTO_WINDOW_MAX = 4000000, /* Windows of 2 to 4 MB gave the best throughput on fast networks. */
  AUTO_WINDOW_MIN = 64000,   /* About one datagram of the maximum size. */
  /* Share of a socket buffer that holds data. The kernel uses the rest for per-packet overhead. */
  USABLE_BUFFER_PERCENT = 60,
};

uint64_t neap_window_auto(const struct neap_layer *layer)
{
  uint64_t buffer = layer->stack->transport.rx_buffer, bytes = buffer / 100 * USABLE_BUFFER_PERCENT;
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
