/* The records of the messages that a Lua layer or a plug-in holds; see custody.h.
 *
 * A message that is never cloned keeps its own trackers. The first clone moves them to a hidden
 * message, which becomes the `origin` of each copy that is passed on:
 *
 *     held copies --custody--> record --origin--> trackers <--origin-- copies that were passed on
 *
 * The record owns a reference to the origin only while it is pending. */

#include "core/custody.h"

#include "base/alloc.h"
#include "base/array.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "core/log.h"
#include "core/rate_limit.h"

#include <stdarg.h>
#include <stdio.h>

/* Output stops waiting for a layer that passes on none of the earlier messages for this long. It is
 * below the default flush.timeout, so that the layer is named before its member is suspected. */
#define STALL_TIME NEAP_S(5)
/* It also stops if this much waits. That exceeds what the default rsvp.max_pending can cause. */
enum { DEFERRED_MAX = 16384 };

/* Indexes of the arrays that have an element for each kind of message. */
enum { MCAST, UCAST, KINDS };

/* The outgoing messages to one destination that need reliable delivery. It outlives the peer, and
 * then continues for the next one in the same slot. */
struct stream {
  struct neap_link held; /* The records of which the layer still has a copy, oldest first. */
  uint64_t held_bytes;
  uint64_t highest;     /* The number of messages so far, which is the seqno of the latest. */
  uint64_t advanced_at; /* When the oldest held message became the oldest. */
};

/* Who reports on a reliable layer's streams, with `sent` and the answer to get_send_status. */
enum reporter { NOT_ASKED_YET, ENGINE_REPORTS, LAYER_REPORTS };

struct neap_custody {
  struct neap_link link;        /* In neap_custodian.pending, while it is pending and reliable. */
  struct neap_link stream_link; /* In stream.held. */
  struct stream *stream;        /* Borrowed; NULL if the message is incoming or unreliable. */
  uint64_t seqno;               /* In that stream. The layer's own seqno may differ. */
  struct neap_layer *layer;
  struct neap_msg *first;    /* Borrowed; the message as it arrived, until it is cloned. */
  struct neap_msg *origin;   /* The holder of the trackers, once the message has been cloned. */
  struct neap_msg *received; /* Owned; an unchanged copy, if flow control above needs its size. */
  const struct neap_peer *from; /* Only compared. */
  struct neap_peer *to;         /* Owned. */
  uint64_t arrival;             /* Orders the record among the layer's deferred output. */
  uint32_t copies;              /* Messages that the layer holds with this record. */
  uint32_t charge;              /* With charge_count: not passed down or refunded yet. */
  uint32_t request_id;          /* Of a synchronous send that has not been passed down yet. */
  uint32_t piece_request_id;    /* Of a synchronous send whose first piece has been. */
  uint32_t len;                 /* Of the body that arrived. */
  uint8_t charge_count;
  bool up, is_pending, is_reliable, is_call, is_internal;
  bool has_continued; /* A copy has been passed on in the direction of travel. */
  bool has_companion; /* The layer has sent a new message of the same stream while it held this. */
  bool has_new_body;  /* The layer has replaced the body of a copy. */
  bool is_split;      /* The outgoing message continues in pieces. */
  bool is_forwarded;  /* The content has left the layer in some form, so it may not be lost. */
};

/* An event or a protocol message that waits for earlier messages. */
struct deferred {
  struct neap_link link; /* In neap_custodian.deferred. */
  uint64_t arrival;
  bool up, follows[KINDS], is_event;
  struct neap_event event;    /* Owned, if is_event. */
  const struct neap_peer *to; /* The protocol message's destination; only compared. */
  /* Owned; the protocol message, if any, and the later messages that must not overtake it. */
  struct neap_batch messages;
};

/* What the other layers of the stack mean for one layer. The layers are borrowed, or NULL. */
struct neighbors {
  const struct neap_layer *reliable_below[KINDS];
  /* The nearest providers of these guarantees above the layer. */
  const struct neap_layer *frag, *sync, *total, *state;
  bool has_sync_below, has_reliable_above[KINDS], has_rsvp_above, has_flow_above;
  bool provides_reliable[KINDS], provides_filter, provides_frag, provides_order,
    breaks_digest; /* Of the layer itself. */
};

/* The arrays of two elements are indexed by `up`. */
struct neap_custodian {
  struct neap_layer *layer;
  bool is_lazy, is_closed, knows_neighbors;
  struct neighbors neighbors;
  uint64_t arrivals;
  uint32_t copies; /* The messages that the layer holds. */
  uint32_t max_body_in,
    max_body_out; /* Of the messages that it has taken and released downwards. */
  struct neap_link pending[2][KINDS]; /* The pending records of reliable messages, oldest first. */
  struct neap_link deferred[2];       /* Owned, oldest first. */
  uint32_t deferred_count;
  struct stream **streams; /* Owned, or NULL until used; see stream_index(). */
  uint32_t streams_capacity;
  bool retains[KINDS]; /* The layer has kept a copy of such a message after passing it down. */
  enum reporter reporter[KINDS];
  uint64_t handled;             /* `arrivals` when the layer last returned from `down`. */
  struct neap_batch unreported; /* Owned; clones for `sent` events, until `down` returns. */
  struct neap_timer due_timer, stall_timer;
  struct neap_rate_limit warning_limit;
};

/* ---- Neighbors ---- */

/* Returns the lowest provider of `guarantee` among the layers from `first` to before `end`. */
static const struct neap_layer *find_provider(
  const struct neap_stack *stack, unsigned first, unsigned end, const char *guarantee)
{
  int at = neap_find_provider(stack->layers + first, end - first, guarantee);
  return at < 0 ? NULL : stack->layers[first + (unsigned)at];
}

static __attribute__((noinline)) void find_neighbors(struct neap_custodian *c)
{
  static const char *const reliable[KINDS] = {"mcast_reliable", "ucast_reliable"};
  const struct neap_stack *stack = c->layer->stack;
  struct neighbors *n = &c->neighbors;
  unsigned at = c->layer->position;
  *n = (struct neighbors){.frag = find_provider(stack, 0, at, "frag"),
    .sync = find_provider(stack, 0, at, "sync"),
    .total = find_provider(stack, 0, at, "total"),
    .state = find_provider(stack, 0, at, "state"),
    .has_sync_below = find_provider(stack, at, stack->count, "sync"),
    .has_rsvp_above = find_provider(stack, 0, at, "rsvp"),
    .has_flow_above = find_provider(stack, 0, at, "flow"),
    .breaks_digest = neap_layer_breaks(c->layer, "digest"),
    .provides_filter = find_provider(stack, at, at + 1, "filter"),
    .provides_frag = find_provider(stack, at, at + 1, "frag"),
    .provides_order = find_provider(stack, at, at + 1, "ordered") ||
                      find_provider(stack, at, at + 1, "causal") ||
                      find_provider(stack, at, at + 1, "total")};
  for (unsigned kind = 0; kind < KINDS; kind++) {
    n->reliable_below[kind] = find_provider(stack, at + 1, stack->count, reliable[kind]);
    n->provides_reliable[kind] = find_provider(stack, at, at + 1, reliable[kind]);
    n->has_reliable_above[kind] = find_provider(stack, 0, at, reliable[kind]);
  }
  if (!n->reliable_below[MCAST]) /* A replicated log delivers multicasts reliably too. */
    n->reliable_below[MCAST] = find_provider(stack, at + 1, stack->count, "consensus");
  c->knows_neighbors = true;
}

static inline const struct neighbors *neighbors_of(struct neap_custodian *c)
{
  if (!c->knows_neighbors) find_neighbors(c);
  return &c->neighbors;
}

void neap_custody_forget_neighbors(struct neap_layer *layer)
{
  if (layer->custodian) layer->custodian->knows_neighbors = false;
}

static unsigned kind_of(const struct neap_peer *to)
{
  return to ? UCAST : MCAST;
}

const char *neap_custody_reliable_below(struct neap_layer *layer, const struct neap_msg *m)
{
  const struct neap_layer *below = neighbors_of(layer->custodian)->reliable_below[kind_of(m->to)];
  return below && !(m->flags & NEAP_NO_RELIABILITY) ? below->name : NULL;
}

/* ---- The rules for layers ---- */

static __attribute__((format(printf, 2, 3))) void report_broken_rule(
  struct neap_custodian *c, const char *format, ...)
{
  struct neap_stack *stack = c->layer->stack;
  char text[NEAP_EVENT_TEXT];
  va_list arguments;
  if (c->is_closed) return;
  va_start(arguments, format);
  vsnprintf(text, sizeof text, format, arguments);
  va_end(arguments);
  if (stack->world->checking && !stack->broken_rule.text) {
    stack->broken_rule.text = neap_strdup(text);
    snprintf(stack->broken_rule.layer, sizeof stack->broken_rule.layer, "%s", c->layer->name);
  }
  if (neap_may_warn(&c->warning_limit, neap_now(c->layer))) neap_warn(c->layer, NULL, "%s", text);
}

static bool has_header_of(const struct neap_msg *m, const struct neap_layer *layer)
{
  return layer && m->present & layer->hdr_mask;
}

/* Checks a reliable message of another layer, or of the application, that the layer has dropped. */
static void check_drop(struct neap_custodian *c, const struct neap_msg *m, bool up)
{
  const struct neighbors *n = neighbors_of(c);
  const struct neap_layer *counting = has_header_of(m, n->sync) ? n->sync : NULL;
  const struct neap_peer *peer = up ? m->from : m->to;
  if (peer && !neap_in_view(c->layer->view, peer)) return; /* Nothing is due from or to it. */
  if (has_header_of(m, n->frag))
    report_broken_rule(c,
      "dropped a fragment, so that %s waits for ever for the rest of the message; declare "
      "requires = \"frag\" and put the layer above %s",
      n->frag->name, n->frag->name);
  if (up && !m->to && n->total) counting = n->total;
  if (counting)
    report_broken_rule(c,
      "dropped a reliable message that %s counts; declare provides = \"filter\" and put the layer "
      "above %s",
      counting->name, counting->name);
}

/* Checks a reliable multicast that goes up without having arrived as one from the same sender. */
static void check_substitute(struct neap_custodian *c)
{
  const struct neighbors *n = neighbors_of(c);
  const struct neap_layer *counting = n->sync ? n->sync : n->has_sync_below ? NULL : n->state;
  if (!counting || n->provides_reliable[MCAST]) return;
  report_broken_rule(c,
    "passed up a reliable multicast that it has created or readdressed, but %s needs the original "
    "sender and seqno; pass up the received message or a clone, or put the layer above %s",
    counting->name, counting->name);
}

/* Returns a lower bound on the bytes that the layer has added to the outgoing message `m`. `*len`
 * is the length of the body below the layer, and is changed to that above it. */
static uint32_t added_bytes(const struct neap_custodian *c, const struct neap_msg *m, uint32_t *len)
{
  const struct neap_stack *stack = c->layer->stack;
  bool is_above_frag = find_provider(stack, c->layer->position + 1u, stack->count, "frag");
  uint32_t added = 0;
  /* The maxima concern `m` only if it is the largest message that the layer has released. */
  if (!is_above_frag && *len == c->max_body_out && *len > c->max_body_in) {
    added = *len - c->max_body_in;
    *len = c->max_body_in;
  }
  return added + neap_headers_size(&stack->registry, m, c->layer->hdr_mask);
}

static bool is_retransmitted(const struct neap_stack *stack, const struct neap_msg *m)
{
  return !(m->flags & NEAP_NO_RELIABILITY) &&
         (has_header_of(m, find_provider(stack, 0, stack->count, "mcast_reliable")) ||
           has_header_of(m, find_provider(stack, 0, stack->count, "ucast_reliable")) ||
           has_header_of(m, find_provider(stack, 0, stack->count, "consensus")));
}

/* Reports a `value` field without which `m` would fit a packet. Returns false if there is none. */
static bool report_large_value(struct neap_stack *stack, const struct neap_msg *m, int64_t excess)
{
  for (uint64_t left = m->present & ~stack->registry.unowned_mask; left; left &= left - 1) {
    const struct neap_slot *slot = &stack->registry.slots[__builtin_ctzll(left)];
    const struct neap_header *header = neap_slot_header(slot, m);
    struct neap_custodian *c = stack->layers[slot->owner]->custodian;
    for (unsigned f = 0; c && f < header->dynamic_count; f++) {
      const struct neap_field *field = &header->dynamic_fields[f];
      uint32_t size = neap_fields_size(field, 1, neap_slot_at(slot, m));
      if (field->type != NEAP_FIELD_value || size < excess) continue;
      report_broken_rule(c,
        "has made a message too large for a packet: field '%s' of '%s' has %u bytes and the body "
        "%u; send the field in parts",
        field->name, header->label ? header->label : header->name, size, m->len);
      return true;
    }
  }
  return false;
}

void neap_custody_on_too_big(struct neap_stack *stack, const struct neap_msg *m, int64_t excess)
{
  if (report_large_value(stack, m, excess) || !is_retransmitted(stack, m)) return;
  struct neap_custodian *culprit = NULL;
  uint32_t len = m->len;
  for (unsigned i = stack->count; i--;) {
    struct neap_custodian *c = stack->layers[i]->custodian;
    uint32_t added = c ? added_bytes(c, m, &len) : 0;
    if (!added || added < excess) continue;
    if (culprit) return; /* One of the two may be innocent. */
    culprit = c;
  }
  if (culprit)
    report_broken_rule(culprit,
      "has made a message too large for a packet, so that later ones wait for it for ever; put the "
      "layer above frag and add only to the body, or lower frag.frag_size");
}

/* ---- Deferred output ---- */

static struct deferred *deferred_at(struct neap_link *link)
{
  return NEAP_CONTAINER_OF(link, struct deferred, link);
}

static bool awaits(const struct deferred *d, const struct neap_custody *r)
{
  return r->arrival < d->arrival && d->follows[kind_of(r->to)] && (d->is_event || r->to == d->to);
}

/* Returns true while the layer holds a message that `d` must follow. */
static bool must_wait(const struct neap_custodian *c, const struct deferred *d)
{
  for (unsigned kind = 0; kind < KINDS; kind++) {
    const struct neap_link *list = &c->pending[d->up][kind];
    for (struct neap_link *at = list->next; at != list && d->follows[kind]; at = at->next) {
      const struct neap_custody *r = NEAP_CONTAINER_OF(at, struct neap_custody, link);
      if (r->arrival >= d->arrival) break;
      if (awaits(d, r)) return true;
    }
  }
  return false;
}

static void forward(struct neap_custodian *c, struct deferred *d)
{
  struct neap_stack *stack = c->layer->stack;
  neap_link_remove(&d->link);
  c->layer->trackers--;
  if (!--c->deferred_count) {
    neap_timer_stop(&c->due_timer);
    neap_timer_stop(&c->stall_timer);
  }
  if (stack->closing) {
    if (d->is_event) neap_event_release(&d->event);
    neap_batch_free(&d->messages);
  } else {
    if (d->is_event) neap_event_forward_now(c->layer, &d->event, d->up);
    neap_pass_released(c->layer, &d->messages, d->up);
    neap_stack_ready(stack);
  }
  free(d);
}

/* Forwards the output that no longer has to wait, or all of it. */
static void forward_deferred(struct neap_custodian *c, bool all)
{
  for (unsigned up = 0; up < 2; up++) {
    neap_list_each (struct deferred, d, &c->deferred[up]) {
      if (all || !must_wait(c, d))
        forward(c, d);
      else if (up)
        break;
    }
  }
}

/* Runs after the turn in which an awaited message has left. Until then, the layer may pass on
 * further pieces of it. */
static void on_due_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  forward_deferred(layer->custodian, false);
}

static void on_stall_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct neap_custodian *c = layer->custodian;
  forward_deferred(c, false);
  if (!c->deferred_count) return;
  bool up = !neap_list_empty(&c->deferred[true]);
  const struct deferred *first = deferred_at(c->deferred[up].next);
  const char *event = first->is_event ? neap_event_name(first->event.kind) : NULL;
  const char *hint = event ? ", at the latest when that event arrives" : "";
  if (up && find_provider(layer->stack, layer->position + 1u, layer->stack->count, "consensus"))
    hint = ", or declare conflicts = \"state consensus\"";
  forward_deferred(c, true);
  report_broken_rule(c,
    "has kept %s%s waiting too long, by holding an %s message or a clone in its place; pass on or "
    "free held messages sooner%s",
    event ? "the event " : "a protocol message of a higher layer", event ? event : "",
    up ? "incoming" : "outgoing", hint);
}

/* Stores a copy of `d` at its place in the order of arrival. */
static void add_deferred(struct neap_custodian *c, const struct deferred *d)
{
  struct neap_link *list = &c->deferred[d->up], *later = list;
  struct deferred *copy = neap_malloc(sizeof *copy);
  *copy = *d;
  while (later->prev != list && deferred_at(later->prev)->arrival > d->arrival) later = later->prev;
  neap_link_init(&copy->link);
  neap_link_insert_before(later, &copy->link);
  c->layer->trackers++; /* So that later outgoing messages get records, and wait too. */
  neap_timer_reduce(c->layer, &c->stall_timer, ++c->deferred_count > DEFERRED_MAX ? 0 : STALL_TIME);
}

/* Makes `m`, which has left the layer's custody, wait if it would overtake something that it must
 * follow. Returns true if it has taken ownership of `m`. */
static bool defer_message(struct neap_custodian *c, struct neap_msg *m, uint64_t arrival, bool up)
{
  /* The order of a layer that provides one goes before that of the events. */
  if (up ? !neap_msg_is_reliable(m) || neighbors_of(c)->provides_order : neap_oob(m)) return false;
  struct deferred entry = {.arrival = arrival, .follows = {!m->to, m->to}, .to = m->to};
  if (!up && m->marks & NEAP_INTERNAL && !c->is_closed && must_wait(c, &entry)) {
    neap_batch_push(&entry.messages, m);
    add_deferred(c, &entry);
    return true;
  }
  for (struct neap_link *at = c->deferred[up].prev; at != &c->deferred[up]; at = at->prev) {
    struct deferred *d = deferred_at(at);
    if (d->arrival > arrival || (!up && (d->is_event || d->to != m->to))) continue;
    neap_batch_push(&d->messages, m);
    return true;
  }
  return false;
}

/* Returns a clone of a held message that has no part in its record. */
static struct neap_msg *clone_without_record(struct neap_msg *m)
{
  struct neap_custody *r = m->custody;
  m->custody = NULL;
  struct neap_msg *copy = neap_msg_clone(m);
  m->custody = r;
  return copy;
}

/* Replaces the layer's messages in an event by copies, because other layers will handle them. */
static void replace_held_messages(struct neap_event *event)
{
  for (const struct neap_event_field *f = neap_event_describe(event->kind)->fields; f->name; f++) {
    if (f->type != NEAP_EVT_MSG) continue;
    struct neap_msg **field = (struct neap_msg **)(void *)(event->payload + f->offset), *m = *field;
    if (!m || !m->custody) continue;
    *field = clone_without_record(m);
    neap_msg_free(m);
  }
}

bool neap_custody_defer(struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct neap_custodian *c = layer->custodian;
  if (event->kind == NEAP_EVENT_SENT) c->reporter[kind_of(event->sent.peer)] = LAYER_REPORTS;
  if (!c->copies && !c->deferred_count) return false;
  replace_held_messages(event);
  unsigned flags = neap_event_describe(event->kind)->flags;
  /* The notices about streams matter only to these two layers. */
  bool is_notice = up && !(flags & (NEAP_EVF_APP | NEAP_EVF_QUERY));
  if (is_notice && !neighbors_of(c)->frag && !neighbors_of(c)->state) flags = 0;
  bool mcasts = flags & (up ? NEAP_EVF_AFTER_MCASTS_UP : NEAP_EVF_AFTER_MCASTS_DOWN);
  bool ucasts = flags & (up ? NEAP_EVF_AFTER_UCASTS_UP : NEAP_EVF_AFTER_UCASTS_DOWN);
  bool is_behind = !neap_list_empty(&c->deferred[up]);
  if (c->is_closed || !(mcasts || ucasts || (up && is_behind))) return false;
  struct deferred entry = {.arrival = ++c->arrivals,
    .up = up,
    .follows = {mcasts, ucasts},
    .is_event = true,
    .event = *event};
  if (!is_behind && !must_wait(c, &entry)) return false;
  add_deferred(c, &entry);
  neap_timer_reduce(layer, &c->due_timer, 0);
  return true;
}

/* ---- Outgoing streams ---- */

/* Returns true if the layer is the one that makes such messages reliable. */
static bool is_reliable_layer(struct neap_custodian *c, unsigned kind)
{
  const struct neighbors *n = neighbors_of(c);
  return n->provides_reliable[kind] && !n->reliable_below[kind];
}

static uint32_t stream_index(const struct neap_peer *to)
{
  return to ? to->slot + 1 : 0;
}

/* Returns NULL if the layer has not had a message for the destination. */
static struct stream *find_stream(const struct neap_custodian *c, const struct neap_peer *to)
{
  return stream_index(to) < c->streams_capacity ? c->streams[stream_index(to)] : NULL;
}

/* Returns the record that follows `at`, a link of s->held, or NULL. */
static struct neap_custody *held_after(const struct stream *s, const struct neap_link *at)
{
  return neap_list_after(&s->held, at, offsetof(struct neap_custody, stream_link));
}

/* Appends the new record of `m` to its stream. */
static void add_to_stream(struct neap_custodian *c, struct neap_msg *m)
{
  struct neap_custody *r = m->custody;
  struct stream *s = find_stream(c, r->to);
  if (!s) {
    NEAP_ARRAY_RESERVE(c->streams, c->streams_capacity, stream_index(r->to) + 1);
    s = c->streams[stream_index(r->to)] = neap_calloc(1, sizeof *s);
    neap_link_init(&s->held);
  }
  if (neap_list_empty(&s->held)) s->advanced_at = neap_now(c->layer);
  neap_link_insert_before(&s->held, &r->stream_link);
  s->held_bytes += r->len;
  r->stream = s;
  r->seqno = ++s->highest;
  if (!(m->flags & NEAP_RSVP) || c->reporter[kind_of(r->to)] != ENGINE_REPORTS) return;
  struct neap_msg *copy = clone_without_record(m);
  copy->seqno = r->seqno;
  neap_batch_push(&c->unreported, copy);
}

static void note_acked(const struct neap_custody *r)
{
  const struct neap_view *view = r->layer->view;
  if (r->to) neap_note_acked(r->to, false);
  for (uint32_t i = 0; !r->to && view && i < view->count; i++)
    neap_note_acked(view->members[i], true);
}

/* Removes a record whose last copy the layer has freed, or else passed on, from its stream. */
static void remove_from_stream(struct neap_custody *r, bool is_freed)
{
  struct neap_custodian *c = r->layer->custodian;
  struct stream *s = r->stream;
  bool is_oldest = s->held.next == &r->stream_link;
  const struct neap_custody *next = held_after(s, &r->stream_link);
  neap_link_remove(&r->stream_link);
  s->held_bytes -= r->len;
  /* Only the oldest message counts. Otherwise later traffic would hide that it is stuck. */
  if (!is_oldest || !next || !r->layer->open) return;
  s->advanced_at = neap_now(r->layer);
  /* A layer that frees a message on its arrival has kept it in another form, if at all. */
  bool is_acked = is_freed && r->arrival <= c->handled;
  if (is_acked && next->len && is_reliable_layer(c, kind_of(r->to))) note_acked(r);
}

void neap_custody_after_down(struct neap_layer *layer)
{
  struct neap_custodian *c = layer->custodian;
  struct neap_msg *m;
  c->handled = c->arrivals;
  while ((m = neap_batch_pop(&c->unreported))) {
    if (c->reporter[kind_of(m->to)] == LAYER_REPORTS) {
      neap_msg_free(m);
      continue;
    }
    struct neap_event sent =
      NEAP_EVENT(sent, .msg = m, .peer = neap_peer_ref(m->to), .seqno = m->seqno);
    sent.origin = layer;
    neap_event_forward_now(layer, &sent, true);
  }
}

bool neap_custody_answer_send_status(
  struct neap_layer *layer, struct neap_get_send_status_event *status, bool has_answered)
{
  struct neap_custodian *c = layer->custodian;
  unsigned kind = kind_of(status->peer);
  if (has_answered) c->reporter[kind] = LAYER_REPORTS;
  if (c->reporter[kind] == LAYER_REPORTS || !is_reliable_layer(c, kind)) return false;
  c->reporter[kind] = ENGINE_REPORTS;
  const struct stream *s = find_stream(c, status->peer);
  if (!s) return false;
  status->highest_sent = s->highest;
  status->unacked_bytes = status->peer ? s->held_bytes : 0;
  const struct neap_custody *oldest = held_after(s, &s->held);
  if (!oldest) return true;
  /* A free does not tell which members have acked a multicast, so all of them count as lagging. */
  uint32_t count = status->peer ? 1 : layer->view ? layer->view->count : 0;
  status->laggards = neap_member_list_new(count);
  for (uint32_t i = 0; i < count; i++)
    neap_member_list_add(status->laggards,
      (struct neap_member_info){.peer = status->peer ? status->peer : layer->view->members[i],
        .seqno = oldest->seqno - 1,
        .stalled_for = neap_now(layer) - s->advanced_at});
  return true;
}

/* ---- Records ---- */

struct neap_msg *neap_custody_take(struct neap_layer *layer, struct neap_msg *m, bool up)
{
  struct neap_custodian *c = layer->custodian;
  if (m->refs > 1) { /* A send window or an event refers to it, and must not see any change. */
    struct neap_msg *shared = m;
    m = neap_msg_clone(shared);
    if (up)
      m->origin = shared;
    else
      neap_msg_free(shared);
  }
  if (!up && m->len > c->max_body_in) c->max_body_in = m->len;
  /* The send window above releases the charge, and may have done so already. */
  if (!up && neighbors_of(c)->has_reliable_above[kind_of(m->to)]) m->charge = m->charge_count = 0;
  bool has_credits = up && neighbors_of(c)->has_flow_above && m->len && neap_msg_is_reliable(m);
  struct neap_msg *received = has_credits ? neap_msg_clone(m) : NULL;
  struct neap_custody *r = m->custody = neap_malloc(sizeof *r);
  *r = (struct neap_custody){.layer = layer,
    .first = m,
    .received = received,
    .from = m->from,
    .to = neap_peer_ref(m->to),
    .arrival = ++c->arrivals,
    .copies = 1,
    .len = m->len,
    .charge = m->charge,
    .charge_count = m->charge_count,
    .request_id = !up && m->flags & NEAP_RSVP ? m->request_id : 0,
    .up = up,
    .is_pending = true,
    .is_call = m->present & NEAP_CALL_HEADERS,
    .is_internal = m->marks & NEAP_INTERNAL,
    .is_reliable = up ? neap_msg_is_reliable(m) : neap_custody_reliable_below(layer, m) != NULL};
  neap_link_init(&r->link);
  /* No event waits for a fragment: the rest of its message may take any time, or never arrive. */
  bool is_fragment = up && neighbors_of(c)->provides_frag && has_header_of(m, layer);
  if (r->is_reliable && !is_fragment)
    neap_link_insert_before(&c->pending[up][kind_of(m->to)], &r->link);
  neap_link_init(&r->stream_link);
  if (!up && !(m->flags & NEAP_NO_RELIABILITY)) add_to_stream(c, m);
  c->copies++;
  layer->trackers++;
  return m;
}

void neap_custody_take_batch(struct neap_layer *layer, struct neap_batch *batch, bool up)
{
  struct neap_batch taken = {0};
  struct neap_msg *m;
  while ((m = neap_batch_pop(batch))) neap_batch_push(&taken, neap_custody_take(layer, m, up));
  *batch = taken;
}

int64_t neap_custody_pending_arrival(const struct neap_msg *m)
{
  const struct neap_custody *r = m->custody;
  return !r || !r->is_pending ? 0 : r->up ? (int64_t)r->arrival : -(int64_t)r->arrival;
}

void neap_custody_on_clone(const struct neap_msg *m, struct neap_msg *copy)
{
  struct neap_custody *r = copy->custody = m->custody;
  r->copies++;
  r->layer->custodian->copies++;
  if (r->first && neap_msg_is_tracked(r->first)) {
    r->origin = neap_msg_take_trackers(r->first);
    r->origin->custody = r;
  }
  r->first = NULL;
}

void neap_msg_inherit(struct neap_msg *m, const struct neap_msg *original)
{
  const uint16_t inherited = NEAP_RELIABLE | NEAP_REPLAYED | NEAP_IN_DOUBT | NEAP_BACKGROUND |
                             NEAP_TO_SEEDS | NEAP_EXPEDITED | NEAP_RETRANSMITTED | NEAP_OWN_PACKET |
                             NEAP_PIECE;
  if (original->flags & NEAP_LITERAL && m->len && m->len == original->len &&
      !memcmp(m->body, original->body, m->len))
    m->flags |= NEAP_LITERAL;
  if (m->custody || !original->custody) return;
  m->seqno = original->seqno;
  m->marks |= original->marks & inherited;
  m->request_id = original->custody->request_id;
  if (m->request_id) m->flags |= NEAP_RSVP;
  if (!original->custody->up && !original->to && original->present >> NEAP_SLOT_CALL & 1) {
    const struct neap_slot *slot = &m->stack->registry.slots[NEAP_SLOT_CALL];
    m->present |= 1u << NEAP_SLOT_CALL; /* For the same reason as in neap_nested_wrap(). */
    *neap_slot_form(slot, m) = 0;
    memcpy(neap_slot_at(slot, m), neap_slot_at(slot, original), slot->size);
  }
  neap_custody_on_clone(original, m);
}

void neap_custody_on_set_body(const struct neap_msg *m)
{
  const struct neap_layer *layer = m->custody->layer;
  bool may_be_lacking = !layer->hdr_mask || layer->class->traits & NEAP_OPTIONAL;
  /* A Lua layer gets an error before it comes here. */
  if (may_be_lacking && !layer->custodian->is_lazy && !(m->flags & NEAP_FROM_OPTIONAL))
    report_broken_rule(layer->custodian,
      "changed a body, which members that lack the layer would misread; add a header, and drop "
      "NEAP_OPTIONAL");
  m->custody->has_new_body = true;
}

void neap_custody_on_pack(const struct neap_msg *m)
{
  m->custody->is_forwarded = true;
}

/* Restarts the stall timer if deferred output waits for `r`, of which something has left. */
static void note_progress(const struct neap_custody *r)
{
  struct neap_custodian *c = r->layer->custodian;
  if (!r->is_reliable || neap_list_empty(&c->deferred[r->up])) return;
  neap_timer_reduce(r->layer, &c->due_timer, 0);
  if (awaits(deferred_at(c->deferred[r->up].next), r) && c->deferred_count <= DEFERRED_MAX)
    neap_timer_start(r->layer, &c->stall_timer, STALL_TIME);
}

static void end_pending(struct neap_custody *r)
{
  r->is_pending = false;
  neap_gate_refund(r->layer->stack, r->layer->position + 1u, r->to, r->charge, r->charge_count);
  r->charge = r->charge_count = 0;
  if (r->origin) neap_msg_free(r->origin);
  neap_link_remove(&r->link);
  note_progress(r);
}

/* Sends a msg_dropped event for the last copy `m`. Without `has_headers`, the event concerns only
 * flow control. */
static void send_dropped(struct neap_custody *r, struct neap_msg *m, bool up, bool has_headers)
{
  struct neap_msg *copy = clone_without_record(m);
  copy->charge = r->charge;
  copy->request_id = r->request_id;
  if (!has_headers) copy->present = 0;
  struct neap_event dropped = NEAP_EVENT(msg_dropped, .msg = copy, .outgoing = !r->up);
  if (up)
    neap_event_up(r->layer, &dropped);
  else
    neap_event_down(r->layer, &dropped);
}

/* Checks and announces the loss of a reliable message, if that is what the removal of its last copy
 * `m` means. */
static void on_last_copy(struct neap_custody *r, struct neap_msg *m)
{
  struct neap_custodian *c = r->layer->custodian;
  const struct neighbors *n = neighbors_of(c);
  if (r->request_id && !n->has_rsvp_above) send_dropped(r, m, false, true);
  if (r->has_continued || (r->is_forwarded && !r->up)) return;
  /* With the layer's own header, it is normally a protocol message or a piece of a message. */
  bool is_consumed = r->up && has_header_of(m, r->layer) && !n->provides_filter;
  bool is_dropped = !is_consumed && !r->is_forwarded;
  bool is_untested = (m->marks & (NEAP_REPLAYED | NEAP_REPLAY_TESTED)) == NEAP_REPLAYED;
  if (is_consumed && !r->is_forwarded && is_untested)
    report_broken_rule(c, "consumed a multicast without testing whether it is replayed; after a "
                          "state transfer, ignore a replayed protocol message, and pass up any "
                          "other again");
  if (is_dropped) check_drop(c, m, r->up);
  if (is_dropped && r->up) neap_msg_mark_failed(r->origin ? r->origin : m);
  /* Credits that the sender has not spent do no harm, so they are returned in case of doubt. */
  if (r->received || (!r->up && n->has_flow_above && m->len) || (is_dropped && n->has_rsvp_above))
    send_dropped(r, r->received ? r->received : m, true, is_dropped);
}

static void free_if_unused(struct neap_custody *r)
{
  if (r->copies || r->origin) return;
  r->layer->trackers--;
  if (r->to) neap_peer_unref(r->to);
  free(r);
}

/* Removes `m`, which the layer has freed or else passed on, from its record. */
static void remove_copy(struct neap_msg *m, bool is_freed)
{
  struct neap_custody *r = m->custody;
  bool is_running = r->layer->open && !r->layer->stack->closing;
  if (r->copies == 1 && r->is_reliable && is_running) on_last_copy(r, m);
  if (r->copies == 1 && r->is_pending) end_pending(r);
  if (r->copies == 1 && r->received) neap_msg_free(r->received);
  m->custody = NULL;
  r->first = NULL;
  if (r->copies == 1 && r->stream) remove_from_stream(r, is_freed);
  r->copies--;
  r->layer->custodian->copies--;
  free_if_unused(r);
}

bool neap_custody_answer_unconfirmed(struct neap_stack *stack, struct neap_unconfirmed_event *query)
{
  const struct neap_peer *to = query->is_multicast ? NULL : query->peer;
  bool has_retainer = false;
  query->has_any = true;
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_custodian *c = stack->layers[i]->custodian;
    if (!c) continue;
    has_retainer |= c->retains[kind_of(to)];
    const struct stream *s = find_stream(c, to);
    if (!s) continue;
    for (struct neap_custody *r = held_after(s, &s->held); r; r = held_after(s, &r->stream_link))
      if (!r->is_internal && (query->counts_calls || !r->is_call)) return true;
  }
  query->has_any = stack->gate.backlog > 0; /* A message is still in the top mailbox. */
  return has_retainer || query->has_any;
}

void neap_custody_on_destroy(struct neap_msg *m)
{
  struct neap_custody *r = m->custody;
  if (m != r->origin) {
    remove_copy(m, true);
    return;
  }
  r->origin = NULL;
  free_if_unused(r);
}

void neap_custody_on_charge(struct neap_layer *layer, struct neap_msg *m)
{
  if (m->refs > 1) return;
  if (m->custody) { /* It no longer stands for the message that arrived. */
    m->custody->is_forwarded = true;
    m->custody->request_id = 0;
    remove_copy(m, false);
  }
  neap_custody_take(layer, m, false);
}

/* ---- Passing messages on ---- */

/* Returns true if `m`, the first copy to continue, may have only a part of the outgoing body: that
 * has changed, and the layer has more to send or declares what a splitting layer must. */
static bool is_first_piece(const struct neap_custody *r, const struct neap_msg *m)
{
  if (r->up || !r->is_reliable || m->to != r->to) return false;
  if (!r->has_new_body && m->len == r->len) return false;
  return r->copies > 1 || r->has_companion || neighbors_of(r->layer->custodian)->breaks_digest;
}

static void mark_piece(const struct neap_custody *r, struct neap_msg *m)
{
  if (neighbors_of(r->layer->custodian)->has_rsvp_above) {
    m->flags &= (uint16_t)~NEAP_RSVP;
  } else if (r->piece_request_id) {
    m->request_id = r->piece_request_id;
    m->flags |= NEAP_RSVP;
    m->marks |= NEAP_PIECE;
  }
}

/* Gives `m`, which continues in the direction of the message that arrived, the accounting. */
static void hand_over(struct neap_custody *r, struct neap_msg *m)
{
  if (!r->has_continued && is_first_piece(r, m)) {
    r->is_split = true;
    r->piece_request_id = r->request_id;
  }
  if (r->is_split && m->to == r->to) mark_piece(r, m);
  r->has_continued = true;
  if (r->origin) {
    m->origin = r->origin;
    m->origin->refs++;
  }
  m->charge = m->charge_count = 0;
  if (m->to == r->to) {
    m->charge = r->charge;
    m->charge_count = r->charge_count;
    r->charge = r->charge_count = 0;
  }
  if (m->request_id == r->request_id && m->flags & NEAP_RSVP) r->request_id = 0;
  /* What a splitting layer still holds is further pieces, which nothing may overtake. */
  if (r->is_split && neighbors_of(r->layer->custodian)->breaks_digest)
    note_progress(r);
  else if (r->is_pending)
    end_pending(r);
}

/* Prepares a message that the layer has created or turned around, and passes up. */
static void originate_up(struct neap_layer *layer, struct neap_msg *m)
{
  m->charge = m->charge_count = 0;
  if (!neap_custody_reliable_below(layer, m) || m->marks & NEAP_INTERNAL) return;
  m->marks |= NEAP_RELIABLE; /* No layer would retransmit it if the channel dropped it. */
  if (!m->to) check_substitute(layer->custodian);
}

void neap_custody_strip_lower_headers(const struct neap_layer *layer, struct neap_msg *m)
{
  const struct neap_stack *stack = layer->stack;
  for (uint32_t i = layer->position + 1u; i < stack->count; i++)
    m->present &= ~stack->layers[i]->hdr_mask;
  m->present &= ~stack->registry.unowned_mask;
}

/* Like originate_up(), on the way down. A received message that is sent on counts as processed. */
static void originate_down(struct neap_layer *layer, struct neap_msg *m)
{
  const char *reliable = m->from->self ? NULL : neap_custody_reliable_below(layer, m);
  struct neap_link *held = &layer->custodian->pending[false][kind_of(m->to)];
  if (!neap_list_empty(held) && m->len)
    NEAP_CONTAINER_OF(held->prev, struct neap_custody, link)->has_companion = true;
  if (neap_msg_is_reliable(m) && neap_msg_is_tracked(m)) neap_msg_free(neap_msg_take_trackers(m));
  m->marks &= (uint16_t)~(NEAP_RELIABLE | NEAP_REPLAYED | NEAP_IN_DOUBT);
  if (m->custody && m->custody->up) neap_custody_strip_lower_headers(layer, m);
  if (reliable)
    report_broken_rule(layer->custodian,
      "passed down another member's message, but %s sends only the local member's; put the "
      "original sender in a header",
      reliable);
}

void neap_custody_release(struct neap_layer *layer, struct neap_msg *m, bool up)
{
  struct neap_custody *r = m->custody;
  struct neap_custodian *c = layer->custodian;
  bool continues = r && r->up == up;
  NEAP_ASSERT(!r || r->layer == layer);
  if (!up && m->len > c->max_body_out) c->max_body_out = m->len;
  m->marks &= (uint16_t)~NEAP_REPLAY_TESTED;
  if (continues) hand_over(r, m);
  if (up && (!continues || m->from != r->from || !m->to != !r->to)) originate_up(layer, m);
  if (!up && (!continues || !m->from->self || neap_msg_is_reliable(m))) originate_down(layer, m);
  /* A message has room for one receipt, which a reliable layer above will need. */
  const bool *above = neighbors_of(c)->has_reliable_above;
  if (up && m->receipts && (above[MCAST] || above[UCAST])) m->origin = neap_msg_take_trackers(m);
  if (!r) return;
  if (!up && r->copies > 1 && r->stream && !r->is_internal) c->retains[kind_of(r->to)] = true;
  r->is_forwarded = true;
  remove_copy(m, false);
}

void neap_custody_pass(struct neap_layer *layer, struct neap_batch *batch, bool up)
{
  struct neap_custodian *c = layer->custodian;
  const bool *is_provider = neighbors_of(c)->provides_reliable;
  if (c->is_lazy && !c->copies && !c->deferred_count && !is_provider[MCAST] &&
      !is_provider[UCAST]) {
    neap_pass_released(layer, batch, up);
    return;
  }
  /* The batch is rebuilt, because its totals are wrong if the layer has changed a message in it. */
  struct neap_batch out = {0};
  for (struct neap_msg *m = batch->first, *next; m; m = next) {
    next = m->next;
    const struct neap_custody *r = m->custody;
    bool continues = r && r->up == up && r->is_reliable;
    uint64_t arrival = continues ? r->arrival : UINT64_MAX;
    if (r || !c->is_lazy) neap_custody_release(layer, m, up);
    if (up && is_provider[kind_of(m->to)] && !(m->flags & NEAP_NO_RELIABILITY)) {
      m->marks |= NEAP_RELIABLE;
      if (m->len && !m->from->self) neap_note_received(m->from, !m->to);
    }
    bool may_wait = (up || continues) && (c->deferred_count || m->marks & NEAP_INTERNAL);
    if (!may_wait || !defer_message(c, m, arrival, up)) neap_batch_push(&out, m);
  }
  *batch = (struct neap_batch){0};
  neap_pass_released(layer, &out, up);
}

/* ---- Lifecycle ---- */

void neap_custody_open(struct neap_layer *layer, bool is_lazy)
{
  struct neap_custodian *c = layer->custodian = neap_calloc(1, sizeof *c);
  c->layer = layer;
  c->is_lazy = is_lazy;
  for (unsigned up = 0; up < 2; up++) {
    neap_link_init(&c->deferred[up]);
    for (unsigned kind = 0; kind < KINDS; kind++) neap_link_init(&c->pending[up][kind]);
  }
  neap_timer_init(layer, &c->due_timer, on_due_timer);
  neap_timer_init(layer, &c->stall_timer, on_stall_timer);
}

void neap_custody_close(struct neap_layer *layer)
{
  if (!layer->custodian) return;
  layer->custodian->is_closed = true;
  neap_batch_free(&layer->custodian->unreported);
  forward_deferred(layer->custodian, true);
}

void neap_custody_check_closed(struct neap_layer *layer)
{
  char text[NEAP_EVENT_TEXT];
  if (!layer->custodian || !layer->custodian->copies) return;
  snprintf(
    text, sizeof text, "%u messages were neither passed on nor freed", layer->custodian->copies);
  neap_layer_log(layer, &(struct neap_record){NEAP_LEVEL_ERROR, "leak", text});
}

void neap_custody_free(struct neap_layer *layer)
{
  struct neap_custodian *c = layer->custodian;
  if (!c) return;
  NEAP_ASSERT(!c->copies);
  for (uint32_t i = 0; i < c->streams_capacity; i++) free(c->streams[i]);
  free(c->streams);
  free(c);
}
