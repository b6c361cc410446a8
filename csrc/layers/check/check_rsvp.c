/* check_rsvp: checks that a synchronous send does not complete too early.
 *
 * The sender adds the request id to the message. Each receiver records when the message is stored
 * by the layers below, when it is passed up, and when the application has processed it. When the
 * send succeeds, the sender inspects the receivers' records. It skips any receiver that the send's
 * result reports as not having acked as requested, for example because it left. The requirement
 * depends on ack_on:
 *
 *     reception    The message is stored or was passed up.
 *     completion   The message is stored with no gap before it, or was passed up. It must be passed
 *                  up within RECHECK_INTERVAL, unless the receiver is paused, its barrier is
 *                  closed, or a flush or a sequencer holds multicasts back. A flush discards the
 *                  message if it separates the receiver from the sender.
 *     delivery     The application has processed the message, and its handler has not failed.
 *
 * A multicast that does not wait for all (wait_for) must list enough members as having acked, and
 * the requirement applies to those. The checker works out that number from the views it has seen.
 *
 * The layer belongs above rsvp. It reports violations to the oracle (debug/oracle.h). */

#include "base/alloc.h"
#include "schema/protocols.h"
#include "core/guarantee.h"
#include "debug/oracle.h"

NEAP_HEADER_ACCESSORS(neap_check_rsvp_hdr, 0);

/* Records how far the message of a synchronous (RSVP) send has got at one receiver. The sender's
 * checker reads this record to verify that the send did not complete too early. */
struct record {
  struct record *next;
  struct neap_addr from;
  uint32_t request_id;
  /* True once this message and all earlier ones from its sender have been received. */
  bool in_order;
  /* `passed_up` is set when this layer passes the message up. `applied` is set when the application
   * has finished processing the message. */
  bool passed_up, applied;
  bool has_failed;   /* Its handler has raised an error, or it was discarded. */
  bool is_separated; /* A flush has separated the receiver from the sender. */
};

/* A synchronous (RSVP) send by this member, remembered until its receivers have been checked. */
struct request {
  struct request *next;
  struct neap_view *view; /* Owned reference. The view in which the message was sent. */
  struct neap_peer *to;   /* Owned reference; NULL for a multicast. */
  uint32_t request_id;
  uint32_t wait_for; /* NEAP_WAIT_FOR_ALL for a unicast. */
  /* The size of the smallest view in which the message can have been sent. A layer below may hold
   * the message, so that is any view from the request to the first ack. */
  uint32_t min_view_size;
  bool has_ack;
  uint8_t ack_on;
  bool without_self;
  bool must_list_left; /* `view` is the application's, so the result lists those that left it. */
  /* True once the send has been reported as successful. The request is kept after that to check
   * later that the receivers pass the message up. */
  bool ended;
  /* Members that need not have the message when the send succeeds, for example because they left
   * the view. Owned reference, or NULL. */
  struct neap_member_list *exempt;
  struct neap_member_list *acked; /* Owned reference; NULL if the send has waited for all. */
};

struct check_rsvp {
  struct neap_layer layer;
  uint64_t requests_checked, targets_checked; /* counters */
  /* True while the barrier layer pauses delivery. Late delivery is not a violation during that
   * time. */
  bool barrier_closed;
  bool is_blocked; /* A flush is running. */
  struct neap_checker checker;
  struct request *requests;
  struct record *records;
  struct neap_timer recheck_timer;
};

/* Delay before checking again that a receiver has passed a message up. It exceeds the time for
 * which gms can queue messages while it looks up the names of new members. */
#define RECHECK_INTERVAL NEAP_S(2)

#define AT(member) offsetof(struct check_rsvp, member)
static const struct neap_attr check_rsvp_attrs[] = {
  {NEAP_COUNTER, "requests_checked", AT(requests_checked), "requests",
    .doc = "Number of successful synchronous sends for which this checker verified that the "
           "destinations have the message."},
  {NEAP_COUNTER, "targets_checked", AT(targets_checked), "members",
    .doc = "Number of destination members checked for having the message, summed over all "
           "successful synchronous sends."},
  {NEAP_END},
};

static struct record **find_record(
  struct check_rsvp *c, const struct neap_addr *from, uint32_t request_id)
{
  struct record **at = &c->records;
  while (*at && ((*at)->request_id != request_id || !neap_addr_equal(&(*at)->from, from)))
    at = &(*at)->next;
  return at;
}

static void record_free(struct record **at)
{
  struct record *rec = *at;
  *at = rec->next;
  free(rec);
}

static struct request **find_request(struct check_rsvp *c, uint32_t request_id)
{
  struct request **at = &c->requests;
  while (*at && (*at)->request_id != request_id) at = &(*at)->next;
  return at;
}

static void request_free(struct request **at)
{
  struct request *req = *at;
  *at = req->next;
  neap_view_unref(req->view);
  neap_peer_unref(req->to);
  neap_member_list_unref(req->exempt);
  neap_member_list_unref(req->acked);
  free(req);
}

/* ---- Sender ---- */

/* Returns a parameter of the rsvp layer, which applies to sends without the option of that name. */
static uint32_t rsvp_param(const struct neap_layer *layer, const char *name, uint32_t fallback)
{
  const struct neap_stack *stack = layer->stack;
  for (uint32_t i = layer->position + 1u; i < stack->count; i++) {
    const struct neap_class *class = stack->layers[i]->class;
    const struct neap_attr *attr = neap_attr_find(class, name);
    if (attr && class->provides && !strcmp(class->provides, "rsvp"))
      return (uint32_t)neap_attr_get(stack->layers[i], attr).number;
  }
  return fallback;
}

static void on_request(struct check_rsvp *c, const struct neap_rsvp_request_event *event)
{
  struct request *req = neap_calloc(1, sizeof *req);
  req->next = c->requests;
  req->request_id = event->request_id;
  req->ack_on = (uint8_t)event->ack_on;
  if (event->ack_on > NEAP_ACK_ON_DELIVERY)
    req->ack_on = (uint8_t)rsvp_param(&c->layer, "ack_on", NEAP_ACK_ON_RECEPTION);
  req->wait_for = event->wait_for ? event->wait_for : NEAP_WAIT_FOR_ALL;
  if (req->wait_for == NEAP_WAIT_FOR_DEFAULT)
    req->wait_for = rsvp_param(&c->layer, "wait_for", NEAP_WAIT_FOR_ALL);
  req->view = neap_view_ref(c->layer.view);
  req->min_view_size = req->view ? req->view->count : 0;
  req->must_list_left = req->view == event->view;
  c->requests = req;
}

/* Returns true if `peer` is in `exempt`, which may be NULL. Such a member need not have the message
 * of a synchronous send: it has left the view, or acked according to its own ack_on setting. */
static bool is_exempt(const struct neap_member_list *exempt, const struct neap_peer *peer)
{
  for (uint32_t i = 0; exempt && i < exempt->count; i++)
    if (exempt->entries[i].peer == peer) return true;
  return false;
}

static bool is_target(const struct request *req, const struct neap_peer *member)
{
  return (!req->to || req->to == member) && !(req->without_self && member->self);
}

/* Checks that a receiver has got as far with a message as the synchronous send `req` requires.
 * `rec` is the receiver's record of the message, or NULL. Returns NULL if the check passes, or else
 * a phrase for the violation report, such as "has not received it". */
static const char *describe_violation(const struct request *req, const struct record *rec)
{
  if (!rec || (req->ack_on >= NEAP_ACK_ON_COMPLETION && !rec->in_order && !rec->passed_up))
    return "has not received it";
  if (req->ack_on < NEAP_ACK_ON_DELIVERY) return NULL;
  if (rec->applied) return rec->has_failed ? "has not handled it" : NULL;
  return rec->passed_up ? "is still processing it" : "has not received it";
}

/* Returns true if a member may have stored multicasts that it cannot pass up yet. */
static bool is_holding_back(const struct check_rsvp *c)
{
  const struct neap_stack *stack = c->layer.stack;
  for (uint32_t i = c->layer.position + 1u; i < stack->count; i++) {
    struct neap_layer *const *layer = &stack->layers[i];
    if (neap_find_provider(layer, 1, "total") < 0 && neap_find_provider(layer, 1, "causal") < 0 &&
        neap_find_provider(layer, 1, "ordered") < 0)
      continue;
    /* An ordering layer without this gauge may be holding multicasts at any time. */
    const struct neap_attr *attr = neap_attr_find((*layer)->class, "waiting");
    if (!attr || neap_attr_get(*layer, attr).number) return true;
  }
  return stack->paused || c->barrier_closed || c->is_blocked;
}

/* Checks one receiver of a successful synchronous send and reports any violation. Returns false if
 * the check must be repeated later, for example because the receiver is paused or has acked the
 * message without passing it up yet. */
static bool check_target(struct check_rsvp *c, const struct request *req, struct neap_peer *target)
{
  struct neap_layer *layer = &c->layer;
  struct neap_checker *remote = neap_checker_find(layer, &target->addr);
  if (!remote) return true; /* The target has closed its channel. */
  const struct record *rec =
    *find_record((struct check_rsvp *)remote->layer, &neap_self(layer)->addr, req->request_id);
  if (!req->ended) {
    c->targets_checked++;
    const char *violation = describe_violation(req, rec);
    if (violation)
      neap_checker_violation(layer, "synchronous send %u succeeded, but %s %s", req->request_id,
        target->name, violation);
    return violation || (rec && rec->passed_up);
  }
  if (is_holding_back((const struct check_rsvp *)remote->layer)) return false;
  if (rec && rec->is_separated) return true;
  if (req->ack_on == NEAP_ACK_ON_COMPLETION && !(rec && rec->passed_up))
    neap_checker_violation(layer,
      "synchronous send %u succeeded, but %s is still missing earlier messages", req->request_id,
      target->name);
  return req->ack_on != NEAP_ACK_ON_RECEPTION || (rec && rec->passed_up);
}

/* Frees the receivers' progress records for the synchronous send `request_id`. A receiver keeps its
 * record if its application has not processed the message yet. */
static void free_records(const struct check_rsvp *c, uint32_t request_id)
{
  for (struct neap_checker *j = NULL; (j = neap_checker_next(&c->layer, j));) {
    struct record **at =
      find_record((struct check_rsvp *)j->layer, &neap_self(&c->layer)->addr, request_id);
    if (*at && (*at)->passed_up && (*at)->applied) record_free(at);
  }
}

/* Verifies that each receiver of a successful synchronous send really has the message. Returns
 * false if that cannot be decided yet for some receiver, so the check must be repeated later. */
static bool check_targets(struct check_rsvp *c, const struct request *req)
{
  bool all = true;
  for (uint32_t i = 0; req->view && i < req->view->count; i++) {
    struct neap_peer *member = req->view->members[i];
    bool is_due = neap_in_view(c->layer.view, member) || (!req->ended && req->must_list_left);
    if (!is_target(req, member) || !is_due || is_exempt(req->exempt, member)) continue;
    if (req->acked && !neap_member_list_contains(req->acked, member)) continue;
    if (!check_target(c, req, member)) all = false;
  }
  return all;
}

/* Checks that a multicast that has not waited for all reports enough acks, and notes them. */
static void check_ack_count(
  struct check_rsvp *c, struct request *req, struct neap_member_list *acked)
{
  uint32_t count = acked ? acked->count : 0;
  bool is_enough = req->wait_for == NEAP_WAIT_FOR_MAJORITY ? 2 * count > req->min_view_size
                                                           : count >= req->wait_for;
  if (!is_enough)
    neap_checker_violation(&c->layer,
      "synchronous send %u succeeded with too few acks for wait_for: %u in a view of %u",
      req->request_id, count, req->min_view_size);
  req->acked = acked;
  if (acked) acked->refs++;
}

static void on_done(struct check_rsvp *c, const struct neap_rsvp_done_event *event)
{
  struct request **at = find_request(c, event->request_id), *req = *at;
  if (!req) return; /* The request was not tracked, for example because it is a flush. */
  if (event->code >= 0) {
    c->requests_checked++;
    req->exempt = event->members;
    if (req->exempt) req->exempt->refs++;
    if (req->wait_for != NEAP_WAIT_FOR_ALL) check_ack_count(c, req, event->acked);
    if (!check_targets(c, req)) {
      req->ended = true;
      neap_timer_reduce(&c->layer, &c->recheck_timer, RECHECK_INTERVAL);
      return;
    }
  }
  free_records(c, req->request_id);
  request_free(at);
}

static void on_view(struct check_rsvp *c, const struct neap_view *view)
{
  for (struct request *req = c->requests; req; req = req->next)
    if (!req->has_ack && view->count < req->min_view_size) req->min_view_size = view->count;
}

static void on_recheck_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  bool more = false;
  for (struct request **at = &c->requests; *at;) {
    if (!(*at)->ended || !check_targets(c, *at)) {
      more |= (*at)->ended;
      at = &(*at)->next;
      continue;
    }
    free_records(c, (*at)->request_id);
    request_free(at);
  }
  if (more) neap_timer_start(layer, timer, RECHECK_INTERVAL);
}

static void check_rsvp_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  bool all_neap =
    layer->view && neap_view_all_neap(layer->view) && !neap_peers_heard_jgroups(layer->stack);
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (!m->request_id) continue;
    struct request **at = find_request(c, m->request_id);
    if (!*at) continue;
    /* A JGroups member cannot decode this checker's header, so leave sends to such members
     * unchecked. */
    if (m->to ? neap_peer_is_jgroups(m->to) : !all_neap) {
      request_free(at);
      continue;
    }
    (*at)->to = neap_peer_ref(m->to);
    if (m->to) (*at)->wait_for = NEAP_WAIT_FOR_ALL;
    (*at)->without_self = (m->marks & NEAP_NO_LOOPBACK) != 0;
    *neap_check_rsvp_hdr_put(m, layer) = (struct neap_check_rsvp_hdr){.request_id = m->request_id};
  }
  neap_pass_down(layer, batch);
}

/* ---- Receiver ---- */

static struct record *lookup_record(struct check_rsvp *c, const struct neap_msg *m)
{
  const struct neap_check_rsvp_hdr *hdr = neap_check_rsvp_hdr_get(m, &c->layer);
  return hdr ? *find_record(c, &m->from->addr, hdr->request_id) : NULL;
}

static struct record *get_record(struct check_rsvp *c, const struct neap_msg *m)
{
  const struct neap_check_rsvp_hdr *hdr = neap_check_rsvp_hdr_get(m, &c->layer);
  struct record *rec = lookup_record(c, m);
  if (rec || !hdr) return rec;
  rec = neap_calloc(1, sizeof *rec);
  *rec = (struct record){.next = c->records, .from = m->from->addr, .request_id = hdr->request_id};
  return c->records = rec;
}

static void on_stored(struct check_rsvp *c, const struct neap_stored_event *event)
{
  /* flush withholds the first event for a multicast that arrives before its view. Only an OOB
   * message can have been processed, and its record freed, by the time of the second. */
  bool is_pending = event->is_new || !neap_oob(event->msg);
  struct record *rec = is_pending ? get_record(c, event->msg) : lookup_record(c, event->msg);
  if (rec) rec->in_order |= event->in_order;
}

static void on_flushed_view(struct check_rsvp *c, const struct neap_view *view)
{
  for (struct record *rec = c->records; rec; rec = rec->next) {
    uint32_t i = 0;
    while (
      i < view->transitional_count && !neap_addr_equal(&view->transitional[i]->addr, &rec->from))
      i++;
    rec->is_separated |= i == view->transitional_count;
  }
}

static void on_consumed(struct check_rsvp *c, const struct neap_msg_consumed_event *event)
{
  const struct neap_addr *from = &event->peer->addr;
  uint32_t request_id = (uint32_t)event->tag;
  struct record **at = find_record(c, from, request_id);
  if (!*at) return;
  (*at)->applied = true;
  (*at)->has_failed |= event->failed;
  /* If the send has ended without this member, the sender will not free the record. */
  struct neap_checker *sender = neap_checker_find(&c->layer, from);
  if (!sender || !*find_request((struct check_rsvp *)sender->layer, request_id)) record_free(at);
}

static void check_rsvp_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    struct record *rec = get_record(c, m);
    if (!rec) continue;
    rec->passed_up = true;
    neap_msg_watch(layer, m, rec->request_id, 0);
  }
  neap_pass_up(layer, batch);
}

static enum neap_verdict check_rsvp_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  if (event->kind == NEAP_EVENT_RSVP_REQUEST && !up) {
    on_request(c, &event->rsvp_request);
  } else if (event->kind == NEAP_EVENT_FLUSH_SENT && !up) {
    struct request **at = find_request(c, event->flush_sent.request_id);
    if (*at) request_free(at); /* It has no message to track. */
  } else if (event->kind == NEAP_EVENT_RSVP_ACK && up) {
    struct request *req = *find_request(c, event->rsvp_ack.request_id);
    if (req) req->has_ack = true;
  } else if (event->kind == NEAP_EVENT_RSVP_DONE && up) {
    on_done(c, &event->rsvp_done);
  } else if (event->kind == NEAP_EVENT_STORED && up) {
    on_stored(c, &event->stored);
  } else if (event->kind == NEAP_EVENT_CLOSE_BARRIER || event->kind == NEAP_EVENT_OPEN_BARRIER) {
    c->barrier_closed = event->kind == NEAP_EVENT_CLOSE_BARRIER && event->close_barrier.code >= 0 &&
                        !event->unhandled;
  } else if (event->kind == NEAP_EVENT_BLOCK || event->kind == NEAP_EVENT_UNBLOCK) {
    c->is_blocked = event->kind == NEAP_EVENT_BLOCK;
  } else if (event->kind == NEAP_EVENT_VIEW) {
    on_view(c, layer->view);
    if (layer->view->transitional) on_flushed_view(c, layer->view);
  } else if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    on_consumed(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  return NEAP_PASS;
}

/* ---- Lifecycle ---- */

static int check_rsvp_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  neap_checker_open(&c->checker, layer);
  neap_timer_init_background(layer, &c->recheck_timer, on_recheck_timer);
  return 0;
}

static void check_rsvp_close(struct neap_layer *layer)
{
  struct check_rsvp *c = (struct check_rsvp *)layer;
  neap_checker_close(&c->checker);
  while (c->requests) request_free(&c->requests);
  while (c->records) record_free(&c->records);
}

const struct neap_class neap_check_rsvp = {
  .name = "check_rsvp",
  .doc = "Checks that a synchronous send does not complete too early.",
  .requires = "rsvp view",
  .breaks = "jgroups5",
  .size = sizeof(struct check_rsvp),
  .headers = neap_check_rsvp_headers,
  .traits = NEAP_OPTIONAL,
  .attrs = check_rsvp_attrs,
  .open = check_rsvp_open,
  .down = check_rsvp_down,
  .up = check_rsvp_up,
  .event = check_rsvp_event,
  .close = check_rsvp_close,
};
