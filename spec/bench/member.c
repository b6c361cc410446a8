/* member: one process of a real group, driven from C, so that nothing but the stack is measured.
 *
 * It opens a channel on a world of its own, waits until everybody is in the view, and then does
 * what its workload says. */

#include "bench/member.h"

#include "channel/channel.h"
#include "core/layer.h"
#include "real/real.h"
#include "layers/builtin.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { LAYERS = 24, SETTINGS = 16, WORDS = 1024, PORT = 20000 };

void member_fail(const char *what, const char *why)
{
  fprintf(stderr, "bench: %s: %s\n", what, why);
  exit(1);
}

/* ---- the stack of a load ---- */

struct plan {
  struct neap_stack_spec spec;
  struct neap_layer_spec layers[LAYERS];
  struct neap_setting settings[LAYERS][SETTINGS];
  char words[WORDS], set[WORDS];
};

static const struct neap_class *class_of(const char *name)
{
  for (int i = 0; neap_classes[i]; i++)
    if (!strcmp(neap_classes[i]->name, name)) return neap_classes[i];
  member_fail(name, "no such layer");
  return NULL;
}

/* "layer.attr=value ..." onto the layers that are there. */
static void apply(struct plan *plan)
{
  char *rest = NULL;
  for (char *word = strtok_r(plan->set, " ", &rest); word; word = strtok_r(NULL, " ", &rest)) {
    char *dot = strchr(word, '.'), *is = strchr(word, '=');
    if (!dot || !is) member_fail(word, "is not layer.attr=value");
    *dot = *is = 0;
    for (uint32_t i = 0; i < plan->spec.count; i++) {
      struct neap_layer_spec *layer = &plan->layers[i];
      if (strcmp(layer->class->name, word) || layer->setting_count == SETTINGS) continue;
      plan->settings[i][layer->setting_count++] =
        (struct neap_setting){.attr = dot + 1, .text = is + 1};
    }
  }
}

static void problem(void *context, const char *text)
{
  (void)context;
  fprintf(stderr, "bench: %s\n", text);
}

const struct neap_stack_spec *bench_plan(const struct bench_load *load)
{
  static struct plan plan;
  char *rest = NULL;
  plan = (struct plan){.spec = {.name = "bench", .file = "bench", .layers = plan.layers}};
  snprintf(plan.words, sizeof plan.words, "%s", load->stack);
  for (char *word = strtok_r(plan.words, " ", &rest); word; word = strtok_r(NULL, " ", &rest)) {
    if (plan.spec.count == LAYERS) member_fail("stack", "too many layers");
    uint32_t i = plan.spec.count++;
    plan.layers[i] =
      (struct neap_layer_spec){.class = class_of(word), .settings = plan.settings[i]};
  }
  snprintf(plan.set, sizeof plan.set, "udp.group=239.7.7.98:%u %s discard.up=%.6f %s",
    PORT + load->run, load->namespaces ? "udp.interface=eth0" : "", load->loss,
    load->set ? load->set : "");
  apply(&plan);
  if (neap_stack_check(&plan.spec, neap_classes, problem, NULL)) exit(1);
  return &plan.spec;
}

/* ---- a member ---- */

static void on_event(struct member *m, const struct neap_event *event)
{
  if (event->kind == NEAP_EVENT_VIEW) {
    m->view = event->view.view->count;
    for (uint32_t i = 0; i < event->view.view->count; i++)
      if (!event->view.view->members[i]->self) m->other = event->view.view->members[i];
  }
  if (event->kind == NEAP_EVENT_WRITABLE) m->room = true;
  if (event->kind == NEAP_EVENT_RSVP_DONE) m->done = true;
  if (event->kind == NEAP_EVENT_CONNECT_FAILED) member_fail("join", event->connect_failed.reason);
  if (event->kind == NEAP_EVENT_WARNING)
    fprintf(stderr, "bench: trouble: %s\n", event->warning.text);
  if (m->heard) m->heard(m, event);
}

/* False: there is no room now. */
bool member_say(struct member *m, struct neap_peer *to)
{
  struct neap_send send = {.to = to,
    .body = m->body,
    .len = m->load->size,
    .no_loopback = !m->load->all_send && !to && !m->rsvp,
    .rsvp = m->rsvp,
    .ack_on = 2, /* delivery */
    .timeout = UINT64_MAX};
  int64_t code = neap_channel_send(m->channel, &send);
  if (code < 0 && code != NEAP_WOULD_BLOCK) member_fail("send", neap_code_text((int)code));
  m->room = code >= 0;
  return m->room;
}

/* Of messages that are late in a row only the first was lost; the others waited behind it. */
static void look_at_stamp(struct member *m, const struct neap_msg *msg)
{
  uint64_t sent, now = bench_now();
  if (msg->len < sizeof sent || msg->from->self) return;
  memcpy(&sent, msg->body, sizeof sent);
  bool late = now - sent >= m->load->late;
  if (late && !m->waiting) bench_time(m->shared, now - sent);
  m->waiting = late;
}

static const struct neap_layer *wire_of(const struct member *m)
{
  return m->channel->stack->layers[m->channel->stack->count - 1];
}

/* Takes what waits for the application. */
static void take(struct member *m)
{
  struct neap_delivery row;
  uint64_t messages = 0, bytes = 0;
  while (neap_channel_next(m->channel, &row)) {
    if (row.event) {
      on_event(m, row.event);
      neap_channel_free_event(row.event);
      continue;
    }
    struct neap_msg *msg;
    while ((msg = neap_inbox_take(m->channel, row.inbox))) {
      messages++;
      bytes += msg->len;
      if (m->stamped) look_at_stamp(m, msg);
      if (m->echo && !msg->from->self && m->mine != m->shared->member) member_say(m, msg->from);
      neap_msg_free(msg);
    }
  }
  m->taken += messages;
  atomic_fetch_add_explicit(&m->mine->messages, messages, memory_order_relaxed);
  atomic_fetch_add_explicit(&m->mine->bytes, bytes, memory_order_relaxed);
  if (m->overflow) m->mine->overflow = (uint64_t)neap_attr_get(wire_of(m), m->overflow).number;
}

void member_step(struct member *m, uint64_t most)
{
  m->world->class->step(m->world, m->world->now + most);
  take(m);
}

void bench_tell(const struct neap_channel *channel)
{
  if (!getenv("BENCH_TELL")) return;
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

double bench_told(const struct neap_channel *channel, const char *layer, const char *attr)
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
  struct neap_error trail = {""};
  char name[16];
  snprintf(name, sizeof name, "m%u", me);
  m->mine = &m->shared->member[me];
  m->room = true;
  m->body = calloc(1, m->load->size + 1u);
  m->world = neap_real_new(bench_now() + me, &trail);
  if (!m->world || !m->body) member_fail("world", trail.text);
  while (me && !m->shared->member[me - 1].ready && !m->shared->stop) bench_rest(0.002);
  m->channel = neap_channel_open(m->world, bench_plan(m->load), "bench", name, &trail);
  if (!m->channel) member_fail("open", trail.text);
  if (m->load->traced) bench_trace(m->world);
  for (const struct neap_attr *a = wire_of(m)->class->attrs; a->kind; a++)
    if (!strcmp(a->name, "receive_overflow")) m->overflow = a;
  while (!m->shared->stop && !m->view) member_step(m, NEAP_MS(20));
  m->mine->ready = true;
  while (!m->shared->stop && (m->view <= m->load->receivers || !m->shared->go))
    member_step(m, NEAP_MS(2));
}

void member_leave(struct member *m)
{
  bench_tell(m->channel);
  neap_channel_close(m->channel);
  neap_channel_free(m->channel);
  neap_world_free(m->world);
  free(m->body);
}
