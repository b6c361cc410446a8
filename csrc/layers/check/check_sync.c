/* check_sync: checks virtual synchrony, as the application sees it.
 *
 * - A reliable multicast is delivered in the view in which it was sent, once, and without gaps in
 *   its sender's stream. A sender that installs the next view has delivered its own multicasts.
 * - The application finishes with the multicasts of one view before those of the next.
 * - Members that go from one view to the same next view have delivered the same multicasts.
 * - view->transitional lists exactly the members that come from the local member's previous view.
 * - Unless a partition intervenes, all members that stay in the group are transitional. Together
 *   with the previous rules, this means that the survivors of a crash deliver the same multicasts.
 *
 * The layer adds no header. Instead, the checkers of one world share a log for each view, in which
 * every sender records a fingerprint of each multicast. A receiver compares a multicast with the
 * log when the application frees it, so the check covers the channel's queues too. When it has left
 * a view, it records how far it got in each stream. Senders without a checker have no log, and only
 * the numbers of their multicasts are compared.
 *
 * A state that comes with a digest replaces some multicasts and may cause others to be delivered
 * again. For the rest of that view, the requester only has to deliver a subsequence of each stream.
 * A state in mode flush has no digest, and changes nothing here.
 *
 * The layer belongs at the top of the stack. If it is inserted into a running stack, it starts with
 * the next view. It reports violations to the oracle (debug/oracle.h).
 *
 * Source: Chockler, Keidar and Vitenberg, "Group communication specifications", 2001. */

#include "base/alloc.h"
#include "base/array.h"
#include "base/fnv.h"
#include "base/minmax.h"
#include "debug/oracle.h"

enum {
  /* Fingerprints kept per sender and view; a power of two. It matches the default send window, so a
   * receiver is rarely further behind. If it is, the multicast is only counted. */
  FINGERPRINTS_MAX = 1 << 14,
  /* Logs kept although no member is in their view, for members that have yet to install it. */
  IDLE_LOGS_MAX = 32,
  /* The part of a body that its fingerprint covers. check_frag verifies whole bodies. */
  FINGERPRINT_BYTES = 256,
  NO_LOOPBACK_BIT = 1, /* In a logged fingerprint: the sender does not deliver the multicast. */
  VIEW_TEXT = NEAP_ADDR_TEXT * 2,
};

struct view_id {
  struct neap_addr creator;
  uint64_t number;
};

/* What one member did in a view. The arrays are owned. */
struct member_log {
  bool has_entered;         /* The member's checker has seen the view, and logs its multicasts. */
  bool has_stopped;         /* The checker was removed, so later multicasts are not logged. */
  struct view_id came_from; /* Zero for a joiner. */
  bool *is_transitional;    /* By rank, according to this member. */
  uint64_t sent;
  uint32_t *fingerprints; /* Indexed by position modulo FINGERPRINTS_MAX. */
  uint32_t capacity;
  struct view_id went_to;
  /* By rank, the number of multicasts delivered before went_to; NULL until that is known. */
  uint64_t *delivered;
};

struct view_log {
  struct view_log *next; /* The next older log. */
  struct view_id id;
  uint32_t users, count;
  struct member_log members[]; /* By rank. */
};

struct shared {
  struct view_log *newest; /* Owned list. */
};

/* The local member's time in one view. It lasts until the next view has arrived and the application
 * has freed all multicasts of this one. */
struct stay {
  struct stay *next;      /* The stay in the next view, or NULL. */
  struct neap_view *view; /* Owned reference. */
  struct view_log *log;   /* Counted in log->users. */
  uint64_t serial;        /* Tags the watches of this view's multicasts. */
  uint64_t outstanding;   /* Multicasts passed up and not yet freed. */
  bool has_state;         /* A state transfer may have replaced some multicasts. */
  uint64_t *positions;    /* Owned; by rank, the position of the next multicast to deliver. */
};

struct check_sync {
  struct neap_layer layer;
  uint64_t checked, views_compared; /* counters */
  struct shared *shared;
  struct stay *oldest, *current; /* Owned list; NULL before the first view. */
  struct neap_view *previous;    /* Owned reference; the latest view, even one without a stay. */
  uint64_t stays;
  bool state_has_digest; /* Describes the last state that has arrived. */
  uint64_t gms_number;   /* Number of the latest view seen at the bottom of the stack. */
  bool may_have_merged; /* A view at the bottom since `previous` was a merge view, or was missed. */
};

#define AT(member) offsetof(struct check_sync, member)
static const struct neap_attr check_sync_attrs[] = {
  {NEAP_COUNTER, "checked", AT(checked), "messages",
    .doc = "Number of delivered multicasts that were compared with what their sender sent."},
  {NEAP_COUNTER, "views_compared", AT(views_compared), "times",
    .doc = "Number of times the multicasts that this member delivered in a view were compared "
           "with those of another member."},
  {NEAP_END},
};

/* ---- The shared logs ---- */

static struct view_id id_of(const struct neap_view *view)
{
  return view ? (struct view_id){view->creator, view->number} : (struct view_id){0};
}

static bool same_id(const struct view_id *a, const struct view_id *b)
{
  return a->number == b->number && neap_addr_equal(&a->creator, &b->creator);
}

static void log_free(struct view_log **at)
{
  struct view_log *log = *at;
  *at = log->next;
  for (uint32_t i = 0; i < log->count; i++) {
    free(log->members[i].is_transitional);
    free(log->members[i].fingerprints);
    free(log->members[i].delivered);
  }
  free(log);
}

static void shared_release(void *data)
{
  struct shared *shared = data;
  while (shared->newest) log_free(&shared->newest);
}

/* Returns the log of `view`. Creating one discards the oldest logs that are not in use. */
static struct view_log *get_log(struct shared *shared, const struct neap_view *view)
{
  struct view_id id = id_of(view);
  for (struct view_log *log = shared->newest; log; log = log->next)
    if (same_id(&log->id, &id) && log->count == view->count) return log;
  uint32_t idle = 0;
  for (struct view_log **at = &shared->newest; *at;) {
    if (!(*at)->users && ++idle > IDLE_LOGS_MAX)
      log_free(at);
    else
      at = &(*at)->next;
  }
  struct view_log *log = neap_calloc(1, sizeof *log + view->count * sizeof *log->members);
  log->next = shared->newest;
  log->id = id;
  log->count = view->count;
  return shared->newest = log;
}

static bool is_reliable_mcast(const struct neap_msg *m)
{
  return !m->to && !(m->flags & NEAP_NO_RELIABILITY) && !(m->marks & NEAP_INTERNAL);
}

static uint32_t fingerprint_of(const struct neap_msg *m)
{
  return neap_fnv32(NEAP_FNV32_BASIS ^ m->len, m->body, neap_min(m->len, FINGERPRINT_BYTES)) << 1;
}

static uint64_t first_logged(const struct member_log *sender)
{
  return sender->sent > FINGERPRINTS_MAX ? sender->sent - FINGERPRINTS_MAX : 0;
}

/* Returns the first position from `start` on that has `fingerprint`, or sender->sent. */
static uint64_t find(const struct member_log *sender, uint64_t start, uint32_t fingerprint)
{
  for (uint64_t at = start; at < sender->sent; at++)
    if ((sender->fingerprints[at % FINGERPRINTS_MAX] & ~(uint32_t)NO_LOOPBACK_BIT) == fingerprint)
      return at;
  return sender->sent;
}

/* ---- Deliveries ---- */

static uint32_t own_rank(const struct stay *stay)
{
  return (uint32_t)neap_rank(stay->view, stay->view->stack->self);
}

/* Advances the position in the local member's stream over multicasts sent without loopback. */
static void skip_no_loopback(struct stay *stay)
{
  const struct member_log *own = &stay->log->members[own_rank(stay)];
  uint64_t *position = &stay->positions[own_rank(stay)];
  while (*position >= first_logged(own) && *position < own->sent &&
         own->fingerprints[*position % FINGERPRINTS_MAX] & NO_LOOPBACK_BIT)
    ++*position;
}

/* Compares a multicast that the application has freed with the log of its sender. */
static void check_delivery(
  struct check_sync *c, struct stay *stay, const struct neap_peer *from, uint32_t fingerprint)
{
  char name[NEAP_ADDR_TEXT], id[VIEW_TEXT];
  int rank = neap_rank(stay->view, from);
  if (rank < 0) {
    neap_checker_violation(&c->layer, "delivered a multicast in view %s from %s, a non-member",
      neap_view_text(stay->view, id, sizeof id), neap_peer_text(from, name));
    return;
  }
  if (from->self) skip_no_loopback(stay);
  const struct member_log *sender = &stay->log->members[rank];
  uint64_t expected = stay->positions[rank]++;
  if (!sender->has_entered || expected < first_logged(sender) ||
      (sender->has_stopped && (stay->has_state || expected >= sender->sent)))
    return;
  c->checked++;
  uint64_t found = find(sender, expected, fingerprint);
  bool is_ahead = found < sender->sent;
  stay->positions[rank] = is_ahead ? found + 1 : expected;
  if (is_ahead && (found == expected || stay->has_state)) return;
  neap_peer_text(from, name);
  neap_view_text(stay->view, id, sizeof id);
  if (!is_ahead) found = find(sender, first_logged(sender), fingerprint);
  if (found == sender->sent)
    neap_checker_violation(
      &c->layer, "delivered a multicast in view %s that %s did not send in that view", id, name);
  else
    neap_checker_violation(&c->layer, "%s's multicast #%llu of view %s %s, expected #%llu", name,
      (unsigned long long)found + 1, id,
      is_ahead ? "was delivered after a gap" : "is a duplicate or out of order",
      (unsigned long long)expected + 1);
}

/* ---- Views ---- */

static void compare_deliveries(struct check_sync *c, const struct stay *stay, uint32_t other)
{
  char id[VIEW_TEXT], next_id[VIEW_TEXT], name[NEAP_ADDR_TEXT], sender[NEAP_ADDR_TEXT];
  const uint64_t *theirs = stay->log->members[other].delivered;
  c->views_compared++;
  for (uint32_t i = 0; i < stay->view->count; i++) {
    if (stay->positions[i] == theirs[i]) continue;
    neap_checker_violation(&c->layer,
      "delivered %llu multicasts from %s between the views %s and %s, but %s delivered %llu",
      (unsigned long long)stay->positions[i], neap_peer_text(stay->view->members[i], sender),
      neap_view_text(stay->view, id, sizeof id),
      neap_view_text(stay->next->view, next_id, sizeof next_id),
      neap_peer_text(stay->view->members[other], name), (unsigned long long)theirs[i]);
  }
}

/* Checks the deliveries of a stay that has ended, and moves them to the log. */
static void check_stay(struct check_sync *c, struct stay *stay)
{
  char id[VIEW_TEXT];
  struct member_log *own = &stay->log->members[own_rank(stay)];
  skip_no_loopback(stay);
  uint64_t position = stay->positions[own_rank(stay)];
  if (position < own->sent)
    neap_checker_violation(&c->layer, "left view %s without delivering its own multicast #%llu",
      neap_view_text(stay->view, id, sizeof id), (unsigned long long)position + 1);
  own->went_to = id_of(stay->next->view);
  for (uint32_t i = 0; i < stay->log->count; i++) {
    const struct member_log *other = &stay->log->members[i];
    if (other->delivered && same_id(&other->went_to, &own->went_to)) compare_deliveries(c, stay, i);
  }
  free(own->delivered);
  own->delivered = stay->positions;
  stay->positions = NULL;
}

static void free_oldest_stay(struct check_sync *c)
{
  struct stay *stay = c->oldest;
  c->oldest = stay->next;
  if (!c->oldest) c->current = NULL;
  stay->log->users--;
  neap_view_unref(stay->view);
  free(stay->positions);
  free(stay);
}

static void end_stays(struct check_sync *c)
{
  while (c->oldest != c->current && !c->oldest->outstanding) {
    if (!c->oldest->has_state) check_stay(c, c->oldest);
    free_oldest_stay(c);
  }
}

/* The flush layer hides interrupted views, so merges are observed at the bottom of the stack. */
static void observe_merges(struct neap_layer *layer)
{
  struct check_sync *c = (struct check_sync *)layer;
  const struct neap_view *view = layer->stack->layers[layer->stack->count - 1]->view;
  if (!view || view->number == c->gms_number) return;
  c->may_have_merged |= view->merged || view->number != c->gms_number + 1;
  c->gms_number = view->number;
}

/* Compares view->transitional with the previous views of the members that have installed it. */
static void check_transitional(struct check_sync *c, const struct stay *stay)
{
  char id[VIEW_TEXT], name[NEAP_ADDR_TEXT];
  const struct neap_view *view = stay->view;
  uint32_t rank = own_rank(stay);
  const struct member_log *own = &stay->log->members[rank];
  neap_view_text(view, id, sizeof id);
  for (uint32_t i = 0; i < view->count; i++) {
    const struct member_log *other = &stay->log->members[i];
    bool was_member = neap_in_view(c->previous, view->members[i]);
    bool is_listed = own->is_transitional[i];
    bool is_together = i == rank || (c->previous && same_id(&own->came_from, &other->came_from));
    neap_peer_text(view->members[i], name);
    if (!other->has_entered
          ? is_listed && !was_member
          : is_listed != is_together || other->is_transitional[rank] != is_together)
      neap_checker_violation(&c->layer,
        "view %s is wrong about whether this member and %s are transitional; they come from %s", id,
        name, is_together ? "the same view" : "different views");
    else if (was_member && !is_listed && !c->may_have_merged)
      neap_checker_violation(&c->layer,
        "%s comes to view %s from another view than this member, although there was no partition",
        name, id);
  }
}

static void begin_stay(struct check_sync *c, struct neap_view *view)
{
  struct stay *stay = neap_calloc(1, sizeof *stay);
  *stay = (struct stay){.view = neap_view_ref(view),
    .log = get_log(c->shared, view),
    .serial = ++c->stays,
    .positions = neap_calloc(view->count, sizeof *stay->positions)};
  stay->log->users++;
  if (c->current)
    c->current->next = stay;
  else
    c->oldest = stay;
  c->current = stay;

  struct member_log *own = &stay->log->members[own_rank(stay)];
  own->has_entered = true;
  own->came_from = id_of(c->previous);
  free(own->is_transitional);
  own->is_transitional = neap_calloc(view->count, sizeof *own->is_transitional);
  for (uint32_t i = 0; i < view->transitional_count; i++) {
    int rank = neap_rank(view, view->transitional[i]);
    NEAP_ASSERT(rank >= 0);
    own->is_transitional[rank] = true;
  }
}

static void on_view(struct check_sync *c, struct neap_view *view)
{
  if (!neap_in_view(view, neap_self(&c->layer))) return; /* check_view reports this. */
  observe_merges(&c->layer);
  begin_stay(c, view);
  check_transitional(c, c->current);
  end_stays(c);
  if (view->number == c->gms_number) c->may_have_merged = false;
  neap_view_unref(c->previous);
  c->previous = neap_view_ref(view);
}

/* ---- Handlers ---- */

static int check_sync_open(struct neap_layer *layer, struct neap_error *err)
{
  struct check_sync *c = (struct check_sync *)layer;
  /* The checker would take that layer's own multicasts for those of the application. */
  int total = neap_find_provider(layer->stack->layers, layer->position, "total");
  if (total >= 0)
    return neap_error(
      err, NEAP_REFUSED, "%s: must be above %s", layer->name, layer->stack->layers[total]->name);
  c->shared = neap_checker_shared(layer, sizeof *c->shared, shared_release);
  c->previous = neap_view_ref(layer->view);
  c->may_have_merged = true;
  return 0;
}

static void check_sync_down(struct neap_layer *layer, struct neap_batch *batch)
{
  const struct stay *stay = ((struct check_sync *)layer)->current;
  for (const struct neap_msg *m = batch->first; stay && m; m = m->next) {
    if (!is_reliable_mcast(m)) continue;
    struct member_log *own = &stay->log->members[own_rank(stay)];
    uint32_t index = own->sent++ % FINGERPRINTS_MAX;
    NEAP_ARRAY_RESERVE(own->fingerprints, own->capacity, index + 1);
    own->fingerprints[index] =
      fingerprint_of(m) | (m->marks & NEAP_NO_LOOPBACK ? NO_LOOPBACK_BIT : 0);
  }
  neap_pass_down(layer, batch);
}

static void check_sync_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct stay *stay = ((struct check_sync *)layer)->current;
  for (struct neap_msg *m = batch->first; stay && m; m = m->next) {
    if (!is_reliable_mcast(m)) continue;
    stay->outstanding++;
    neap_msg_watch(layer, m, stay->serial, fingerprint_of(m));
  }
  neap_pass_up(layer, batch);
}

static void on_consumed(struct check_sync *c, const struct neap_msg_consumed_event *event)
{
  char id[VIEW_TEXT], old_id[VIEW_TEXT];
  struct stay *stay = c->oldest;
  while (stay->serial != event->tag) stay = stay->next;
  if (stay != c->oldest)
    neap_checker_violation(&c->layer,
      "the application processed a multicast of view %s before all those of view %s",
      neap_view_text(stay->view, id, sizeof id),
      neap_view_text(c->oldest->view, old_id, sizeof old_id));
  check_delivery(c, stay, event->peer, (uint32_t)event->seqno);
  stay->outstanding--;
  end_stays(c);
}

static void on_state_installed(struct check_sync *c)
{
  struct stay *stay = c->current;
  if (!stay || !c->state_has_digest) return;
  stay->has_state = true;
  memset(stay->positions, 0, stay->view->count * sizeof *stay->positions);
}

static enum neap_verdict check_sync_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_sync *c = (struct check_sync *)layer;
  if (event->kind == NEAP_EVENT_MSG_CONSUMED) {
    on_consumed(c, &event->msg_consumed);
    return NEAP_STOP;
  }
  if (event->kind == NEAP_EVENT_VIEW && up) on_view(c, event->view.view);
  if (event->kind == NEAP_EVENT_STATE_END) c->state_has_digest = event->state_end.digest != NULL;
  if (event->kind == NEAP_EVENT_STATE_INSTALLED) on_state_installed(c);
  return NEAP_PASS;
}

static void check_sync_close(struct neap_layer *layer)
{
  struct check_sync *c = (struct check_sync *)layer;
  if (c->current && !layer->stack->closing)
    c->current->log->members[own_rank(c->current)].has_stopped = true;
  while (c->oldest) free_oldest_stay(c);
  neap_view_unref(c->previous);
}

const struct neap_class neap_check_sync = {
  .name = "check_sync",
  .doc = "Checks that the application receives the same multicasts in each view at all members.",
  .requires = "sync",
  .size = sizeof(struct check_sync),
  .attrs = check_sync_attrs,
  .open = check_sync_open,
  .down = check_sync_down,
  .up = check_sync_up,
  .event = check_sync_event,
  .end_turn = observe_merges,
  .close = check_sync_close,
};
