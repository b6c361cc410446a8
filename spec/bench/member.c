/* A benchmark member with its own real world and channel.
 *
 * It uses the internal neap_channel_* API, so the results exclude the cost of the public APIs.
 * Multicasts are not delivered at the sender, except in the all-send and RSVP workloads. */

#include "bench/member.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "real/real.h"
#include "layers/builtin.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { LAYERS = 24, SETTINGS = 16, MAX_TEXT = 1024, PORT = 20000 };

void member_fail(const char *what, const char *reason)
{
  fprintf(stderr, "bench: %s: %s\n", what, reason);
  exit(1);
}

/* ---- Stack configuration ---- */

struct plan {
  struct neap_stack_spec spec;
  struct neap_layer_spec layers[LAYERS];
  struct neap_setting settings[LAYERS][SETTINGS];
  char layer_names[MAX_TEXT], set[MAX_TEXT];
};

static const struct neap_class *class_of(const char *name)
{
  for (int i = 0; neap_classes[i]; i++)
    if (!strcmp(neap_classes[i]->name, name)) return neap_classes[i];
  member_fail(name, "no such layer");
  return NULL;
}

/* Applies the "layer.attr=value" overrides, ignoring those for layers not in the stack. */
static void apply_overrides(struct plan *plan)
{
  char *rest = NULL;
  for (char *token = strtok_r(plan->set, " ", &rest); token; token = strtok_r(NULL, " ", &rest)) {
    char *dot = strchr(token, '.'), *equals = strchr(token, '=');
    if (!dot || !equals) member_fail(token, "expected layer.attr=value");
    *dot = *equals = 0;
    for (uint32_t i = 0; i < plan->spec.count; i++) {
      struct neap_layer_spec *layer = &plan->layers[i];
      if (strcmp(layer->class->name, token) || layer->setting_count == SETTINGS) continue;
      plan->settings[i][layer->setting_count++] =
        (struct neap_setting){.attr = dot + 1, .text = equals + 1};
    }
  }
}

static void print_problem(void *context, const char *text)
{
  (void)context;
  fprintf(stderr, "bench: %s\n", text);
}

const struct neap_stack_spec *bench_stack_spec(const struct bench_load *load)
{
  static struct plan plan;
  char *rest = NULL;
  plan = (struct plan){.spec = {.name = "bench", .file = "bench", .layers = plan.layers}};
  snprintf(plan.layer_names, sizeof plan.layer_names, "%s", load->stack);
  for (char *token = strtok_r(plan.layer_names, " ", &rest); token;
       token = strtok_r(NULL, " ", &rest)) {
    if (plan.spec.count == LAYERS) member_fail("stack", "too many layers");
    uint32_t i = plan.spec.count++;
    plan.layers[i] =
      (struct neap_layer_spec){.class = class_of(token), .settings = plan.settings[i]};
  }
  snprintf(plan.set, sizeof plan.set, "udp.group=239.7.7.98:%u %s discard.up=%.6f %s",
    PORT + load->run, load->namespaces ? "udp.interface=eth0" : "", load->loss,
    load->set ? load->set : "");
  apply_overrides(&plan);
  if (neap_stack_check(&plan.spec, neap_classes, print_problem, NULL)) exit(1);
  return &plan.spec;
}

/* ---- Sending and receiving ---- */

static void on_event(struct member *m, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_VIEW) {
    m->view = event->view.view->count;
    for (uint32_t i = 0; i < event->view.view->count; i++)
      if (!event->view.view->members[i]->self) m->other = event->view.view->members[i];
  }
  if (event->kind == NEAP_EVENT_WRITABLE) m->writable = true;
  if (event->kind == NEAP_EVENT_RSVP_DONE) m->done = true;
  if (event->kind == NEAP_EVENT_CONNECT_FAILED) member_fail("join", event->connect_failed.reason);
  if (event->kind == NEAP_EVENT_WARNING)
    fprintf(stderr, "bench: warning: %s\n", event->warning.text);
  if (m->on_event) m->on_event(m, event);
}

bool member_send(struct member *m, struct neap_peer *to)
{
  struct neap_send send = {.to = to,
    .body = m->body,
    .len = m->load->size,
    .no_loopback = !m->load->all_send && !to && !m->rsvp,
    .rsvp = m->rsvp,
    .ack_on = NEAP_ACK_ON_DELIVERY,
    .timeout = UINT64_MAX};
  int64_t code = neap_channel_send(m->channel, &send);
  if (code < 0 && code != NEAP_WOULD_BLOCK) member_fail("send", neap_code_text((int)code));
  m->writable = code >= 0;
  return m->writable;
}

/* Records the latency of `msg` if the message took at least load->late ns, which indicates a
 * retransmission. Of consecutive late messages only the first is recorded, because the others were
 * just queued behind it. */
static void record_if_late(struct member *m, const struct neap_msg *msg)
{
  uint64_t sent, now = bench_now();
  if (msg->len < sizeof sent || msg->from->self) return;
  memcpy(&sent, msg->body, sizeof sent);
  bool late = now - sent >= m->load->late;
  if (late && !m->previous_late) bench_record_latency(m->shared, now - sent);
  m->previous_late = late;
}

static const struct neap_layer *transport_of(const struct member *m)
{
  return m->channel->stack->layers[m->channel->stack->count - 1];
}

/* Consumes all pending events and messages, and updates the shared counters. */
static void drain_channel(struct member *m)
{
  struct neap_delivery item;
  uint64_t messages = 0, bytes = 0;
  while (neap_channel_next(m->channel, &item)) {
    if (item.event) {
      on_event(m, item.event);
      neap_channel_free_event(item.event);
      continue;
    }
    struct neap_msg *msg;
    while ((msg = neap_inbox_take(m->channel, item.inbox))) {
      messages++;
      bytes += msg->len;
      if (m->stamped) record_if_late(m, msg);
      if (m->echo && !msg->from->self && m->counters != m->shared->member)
        member_send(m, msg->from);
      neap_msg_free(msg);
    }
  }
  m->delivered += messages;
  atomic_fetch_add_explicit(&m->counters->messages, messages, memory_order_relaxed);
  atomic_fetch_add_explicit(&m->counters->bytes, bytes, memory_order_relaxed);
  if (m->overflow)
    m->counters->overflow = (uint64_t)neap_attr_get(transport_of(m), m->overflow).number;
}

void member_step(struct member *m, uint64_t timeout)
{
  m->world->class->step(m->world, m->world->now + timeout);
  drain_channel(m);
}

void bench_print_metrics(const struct neap_channel *channel)
{
  if (!getenv("BENCH_METRICS")) return;
  for (uint32_t i = 0; i < channel->stack->count; i++) {
    const struct neap_layer *layer = channel->stack->layers[i];
    for (const struct neap_attr *a = layer->class->attrs; a && a->kind; a++) {
      struct neap_value v = neap_attr_get(layer, a);
      if (a->kind != NEAP_PARAM && v.number)
        fprintf(stderr, "%s %s.%s %llu\n", channel->name, layer->name, a->name,
          (unsigned long long)v.number);
    }
  }
}

double bench_get_attr(const struct neap_channel *channel, const char *layer, const char *attr)
{
  const struct neap_stack *stack = channel->stack;
  for (uint32_t i = 0; stack && i < stack->count; i++)
    for (const struct neap_attr *a = stack->layers[i]->class->attrs; a && a->kind; a++)
      if (!strcmp(a->name, attr) && !strcmp(stack->layers[i]->class->name, layer))
        return (double)neap_attr_get(stack->layers[i], a).number;
  return 0;
}

void member_join(struct member *m, unsigned me)
{
  struct neap_error err = {""};
  char name[16];
  snprintf(name, sizeof name, "m%u", me);
  m->counters = &m->shared->member[me];
  m->writable = true;
  m->body = calloc(1, m->load->size + 1u);
  m->world = neap_real_new(bench_now() + me, &err);
  if (!m->world || !m->body) member_fail("world", err.text);
  while (me && !m->shared->member[me - 1].ready && !m->shared->stop) bench_sleep(0.002);
  m->channel = neap_channel_open(m->world, bench_stack_spec(m->load), "bench", name, &err);
  if (!m->channel) member_fail("open", err.text);
  if (m->load->traced) bench_trace(m->world);
  for (const struct neap_attr *a = transport_of(m)->class->attrs; a->kind; a++)
    if (!strcmp(a->name, "receive_overflow")) m->overflow = a;
  while (!m->shared->stop && !m->view) member_step(m, NEAP_MS(20));
  m->counters->ready = true;
  while (!m->shared->stop && (m->view <= m->load->receivers || !m->shared->go))
    member_step(m, NEAP_MS(2));
}

void member_leave(struct member *m)
{
  bench_print_metrics(m->channel);
  neap_channel_close(m->channel);
  neap_channel_free(m->channel);
  neap_world_free(m->world);
  free(m->body);
}
