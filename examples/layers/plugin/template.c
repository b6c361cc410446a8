/* A starting point for a C layer. Copy this file, rename `template`, and delete the handlers that
 * you do not need. core/layer.h documents all of them. Use this comment to describe the purpose,
 * algorithm, invariants and source of your protocol.
 *
 * As it is, the layer adds a sequence number to each multicast, counts the multicasts it receives,
 * and runs a periodic timer.
 *
 * Invariant: the timer is running whenever `period` is not 0. */

#define NEAP_LAYER
#include <neap.h>

/* The wire header. Ids from NEAP_USER_HEADERS (2048) upwards are available to user layers. */
#define TEMPLATE_HDR(FIELD, WHEN) FIELD(clong, seqno, "Sequence number, counted per sender.")
NEAP_HEADER(template_hdr, TEMPLATE_HDR)

static const struct neap_header template_headers[] = {
  NEAP_HEADER_DEF("template", NEAP_USER_HEADERS, NEAP_USER_HEADERS, template_hdr, "A multicast."),
  {0},
};
NEAP_HEADER_ACCESSORS(template_hdr, 0);

/* State for one member. It is zeroed on first use and freed after the member has left. */
struct peer {
  uint64_t seen;
};

struct template_layer {
  struct neap_layer layer;   /* Must be first: handlers cast their `layer` argument. */
  uint64_t period;           /* Parameter, in nanoseconds. */
  uint64_t received, rounds; /* Counters. */
  uint64_t highest_sent;
  struct neap_timer tick;
};

#define AT(member) offsetof(struct template_layer, member)
static const struct neap_attr template_attrs[] = {
  {NEAP_PARAM, "period", AT(period), "ns", NEAP_S(1), NEAP_MS(1), NEAP_S(3600), .or_zero = true,
    .live = NEAP_TIMER,
    .doc = "Interval of the layer's periodic timer; 0 disables it. A change never delays a round."},
  {NEAP_COUNTER, "received", AT(received), "messages", .doc = "Number of multicasts received."},
  {NEAP_COUNTER, "rounds", AT(rounds), "rounds",
    .doc = "Number of times that the periodic timer expired."},
  {NEAP_END},
};

static void schedule(struct template_layer *t)
{
  if (t->period)
    neap_timer_reduce(&t->layer, &t->tick, t->period);
  else
    neap_timer_stop(&t->tick);
}

static void on_tick(struct neap_layer *layer, struct neap_timer *timer)
{
  struct template_layer *t = NEAP_CONTAINER_OF(timer, struct template_layer, tick);
  t->rounds++;
  schedule(t);
}

static int op_run_round(struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  neap_timer_reduce(layer, &((struct template_layer *)layer)->tick, 0);
  return 0;
}

static const struct neap_op template_ops[] = {
  {"run_round", "Starts the next round immediately.", .run = op_run_round},
  {0},
};

static int template_open(struct neap_layer *layer, struct neap_error *err)
{
  struct template_layer *t = (struct template_layer *)layer;
  /* To fail, return neap_error(err, NEAP_SYSTEM, "reason"). */
  /* Mark the periodic timer as background work, so that sim:settle() does not wait for it. */
  neap_timer_init_background(layer, &t->tick, on_tick);
  schedule(t);
  return 0;
}

static void template_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct template_layer *t = (struct template_layer *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next)
    if (!m->to) *template_hdr_put(m, layer) = (struct template_hdr){.seqno = ++t->highest_sent};
  neap_pass_down(layer, batch);
}

/* The handler owns the messages in the batch. It must pass on, store or free each exactly once. */
static void template_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct template_layer *t = (struct template_layer *)layer;
  struct neap_batch out = {0};
  struct neap_msg *m;

  while ((m = neap_batch_pop(batch))) {
    const struct template_hdr *hdr = template_hdr_get(m, layer);
    if (hdr) {
      struct peer *p = neap_peer_state(layer, m->from);
      p->seen++;
      t->received++;
    }
    neap_batch_push(&out, m);
  }
  neap_pass_up(layer, &out);
}

/* Forwards all events. On NEAP_EVENT_VIEW, layer->view is already the new view. */
static enum neap_verdict template_event(struct neap_layer *layer, struct neap_event *event, bool up)
{
  return NEAP_PASS;
}

/* Called after a parameter was changed at run time. */
static void template_changed(struct neap_layer *layer, const struct neap_attr *attr)
{
  struct template_layer *t = (struct template_layer *)layer;
  if (attr->at == AT(period)) schedule(t);
}

/* Called when a member has left or the layer closes. Free anything that `state` owns here. */
static void template_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
}

/* Asserts the invariants, without side effects. In a simulation, it runs whenever the stack has
 * processed its pending input. */
static void template_check(const struct neap_layer *layer)
{
  const struct template_layer *t = (const struct template_layer *)layer;
  uint64_t seen = 0;
  const struct peer *p;
  neap_each_peer (layer, p) seen += p->seen;
  NEAP_ASSERT(seen <= t->received); /* `seen` does not include members that have left. */
  NEAP_ASSERT(!t->period || t->tick.armed);
}

static const struct neap_class template_class = {
  .name = "template",
  .doc = "Numbers and counts multicasts.",
  .requires = "multicast", /* Guarantees needed from the layers below; see core/guarantee.h. */
  .provides = "",          /* Guarantees that this layer adds. */
  .breaks = "jgroups5",    /* Guarantees that it removes: JGroups cannot parse its header. */
  .size = sizeof(struct template_layer),
  .peer_size = sizeof(struct peer),
  .peer_gone = template_peer_gone,
  .headers = template_headers,
  .attrs = template_attrs,
  .ops = template_ops,
  .open = template_open,
  .down = template_down,
  .up = template_up,
  .event = template_event,
  .changed = template_changed,
  .check = template_check,
};
NEAP_PLUGIN(template_class);
