/* Services for layers: automatic window sizes, expedited unicasts and warnings. The other functions
 * that pass messages and events are in mailbox.c. */

#include "core/layer.h"

#include "base/fnv.h"

#include <stdarg.h>
#include <stdio.h>

enum {
  AUTO_WINDOW_MAX = 4000000, /* Windows of 2 to 4 MB gave the best throughput on fast networks. */
  AUTO_WINDOW_MIN = 64000,   /* About one datagram of the maximum size. */
  /* Share of a socket buffer that holds data. The kernel uses the rest for per-packet overhead. */
  USABLE_BUFFER_PERCENT = 60,
  BACKLOG_BYTES = 16000, /* Less data delays a message by at most 130 ms, even at 1 Mbit/s. */
};

uint64_t neap_window_auto(const struct neap_layer *layer)
{
  uint64_t buffer = layer->stack->transport.rx_buffer, bytes = buffer / 100 * USABLE_BUFFER_PERCENT;
  if (!buffer || bytes > AUTO_WINDOW_MAX) return AUTO_WINDOW_MAX;
  return bytes < AUTO_WINDOW_MIN ? AUTO_WINDOW_MIN : bytes;
}

void neap_pass_down_expedited(struct neap_layer *layer, struct neap_msg *m)
{
  struct neap_event query = NEAP_EVENT(get_send_status, .peer = neap_peer_ref(m->to));
  if (neap_ask_down(layer, &query) && query.get_send_status.unacked_bytes > BACKLOG_BYTES) {
    struct neap_msg *copy = neap_msg_clone(m);
    copy->flags = (uint16_t)((copy->flags & ~NEAP_RSVP) | NEAP_NO_RELIABILITY | NEAP_OOB);
    copy->marks |= NEAP_EXPEDITED;
    neap_pass_down_msg(layer, copy);
  }
  neap_event_release(&query);
  neap_pass_down_msg(layer, m);
}

[[gnu::format(printf, 4, 0)]] static void send_warning(struct neap_layer *layer,
  struct neap_peer *peer, uint16_t topic, const char *format, va_list list)
{
  struct neap_event event = NEAP_EVENT(warning, .peer = neap_peer_ref(peer));
  event.topic = topic;
  int at = snprintf(event.warning.text, sizeof event.warning.text, "%s: ", layer->name);
  vsnprintf(event.warning.text + at, sizeof event.warning.text - (size_t)at, format, list);
  neap_event_up(layer, &event);
}

void neap_warn(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  send_warning(layer, peer, 0, format, list);
  va_end(list);
}

void neap_warn_figures(struct neap_layer *layer, struct neap_peer *peer, const char *format, ...)
{
  uint32_t hash = neap_fnv32(NEAP_FNV32_BASIS, layer->name, strlen(layer->name));
  hash = neap_fnv32(hash, format, strlen(format));
  va_list list;
  va_start(list, format);
  send_warning(layer, peer, (uint16_t)(1 + hash % UINT16_MAX), format, list);
  va_end(list);
}

void neap_layer_after_sweep(struct neap_layer *layer, void (*callback)(struct neap_layer *layer))
{
  layer->after_sweep = callback;
  layer->stack->has_sweep_call = true;
  neap_stack_ready(layer->stack);
}
