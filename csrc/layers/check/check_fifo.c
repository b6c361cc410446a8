/* check_fifo: checks that reliable messages are delivered in order, once and without gaps.
 *
 * The sender numbers its multicasts and its unicasts to each member, with separate counters for
 * regular and OOB messages. The receiver expects consecutive numbers for regular messages, starting
 * at 0 or at the first multicast it sees. OOB messages may arrive in any order, but only once.
 *
 * The counters survive a partition, so a duplicate is always a violation. A gap is allowed only
 * between reunited members, and only for messages sent before the sender installed the merge view.
 * Unicast numbering restarts, with a new incarnation, if the archive has discarded the counters.
 *
 * The loss of a sender's last messages leaves no gap. The check_complete operation detects it by
 * comparing the counters of senders and receivers.
 *
 * The layer belongs above those that provide mcast_fifo and ucast_fifo, and below state_transfer.
 * It ignores the multicasts that are redelivered for a transfer. It reports violations to the
 * oracle (debug/oracle.h). */

#include "debug/oracle.h"
#include "reliable/archive.h"
#include "schema/protocols.h"

NEAP_HEADER_ACCESSORS(neap_check_fifo_hdr, 0);

/* The checker remembers this many recent OOB message numbers per sender to detect duplicates. Older
 * OOB messages are not checked. */
enum { SEEN_MAX = 4096 };

enum stream { MCAST, UCAST, STREAMS };

/* Receiver state for the multicasts or the unicasts of one sender. */
struct stream_state {
  /* Latest incarnation seen on regular and on OOB messages. A sender starts a new incarnation
   * whenever it restarts its numbering. */
  uint64_t incarnation, oob_incarnation;
  uint64_t next;                /* Number expected on the next regular message. */
  bool started;                 /* A regular message has arrived, so `next` is valid. */
  uint64_t oob_end;             /* Highest OOB message number received, plus 1. */
  uint64_t seen[SEEN_MAX / 64]; /* Circular bitmap of the OOB message numbers received. */
};

struct peer {
  /* Numbers of regular and of OOB unicasts sent to this peer. */
  uint64_t sent, sent_oob;
  /* Identifies the current numbering of unicasts to this peer, so that the peer can tell when the
   * numbering restarts. The value is the time of the first unicast plus 1, or 0 if none was
   * sent. */
  uint64_t incarnation;
  struct stream_state rx[STREAMS];
  uint64_t reunited_in; /* Number of the last view that reunited the peer with this member, or 0. */
  uint64_t sent_before[STREAMS]; /* Regular messages sent before that view. */
};

struct check_fifo {
  struct neap_layer layer;
  uint64_t marked, checked; /* counters */
  /* Numbers of regular and of OOB multicasts sent by this member. */
  uint64_t sent, sent_oob;
  bool has_merged;              /* This member has installed a merge view. */
  struct neap_archive departed; /* The struct peer of former members. */
  struct neap_checker checker;
};

#define AT(member) offsetof(struct check_fifo, member)
static const struct neap_attr check_fifo_attrs[] = {
  {NEAP_COUNTER, "marked", AT(marked), "messages",
    .doc = "Number of outgoing messages tagged with a sequence number for the order check."},
  {NEAP_COUNTER, "checked", AT(checked), "messages",
    .doc = "Number of incoming messages whose order was checked."},
  {NEAP_END},
};

static int check_fifo_open(struct neap_layer *layer, struct neap_error *err)
{
  neap_checker_open(&((struct check_fifo *)layer)->checker, layer);
  return 0;
}

static struct peer *peer_state(struct neap_layer *layer, struct neap_peer *peer)
{
  struct peer *p = neap_peer_state_find(layer, peer);
  if (p) return p;
  p = neap_peer_state(layer, peer);
  neap_archive_take(&((struct check_fifo *)layer)->departed, peer, p);
  return p;
}

/* Returns true if a partition explains why the member of `layer` lacks messages that `sender`
 * numbered below `end`. */
static bool is_gap_allowed(
  struct neap_layer *layer, struct neap_peer *sender, enum stream stream, uint64_t end)
{
  const struct neap_checker *remote = neap_checker_find(layer, &sender->addr);
  struct neap_peer *me =
    remote ? neap_peer_find(remote->layer->stack, &neap_self(layer)->addr) : NULL;
  if (stream == UCAST && (!neap_in_view(layer->view, sender) ||
                           (remote && !(me && neap_in_view(remote->layer->view, me)))))
    return true;
  if (!me) return ((struct check_fifo *)layer)->has_merged; /* The sender's records are gone. */
  const struct peer *theirs = peer_state(remote->layer, me);
  return end <= theirs->sent_before[stream] ||
         peer_state(layer, sender)->reunited_in > theirs->reunited_in;
}

/* Returns true for the messages that are numbered as OOB. The reply of a call overtakes what a
 * barrier holds. The messages of state_transfer, which also have NO_FC, keep their order. The flags
 * must decide, because only the first fragment of a reply has the call header. */
static bool may_overtake(const struct neap_msg *m)
{
  return neap_oob(m) || (m->to && m->flags & NEAP_SKIP_BARRIER && !(m->flags & NEAP_NO_FC));
}

static void check_fifo_down(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_fifo *c = (struct check_fifo *)layer;
  bool all_neap = layer->view && neap_view_all_neap(layer->view);
  for (struct neap_msg *m = batch->first; m; m = m->next) {
    if (m->flags & NEAP_NO_RELIABILITY || (m->to ? neap_peer_is_jgroups(m->to) : !all_neap))
      continue;
    struct peer *p = m->to ? peer_state(layer, m->to) : NULL;
    uint64_t *counter =
      may_overtake(m) ? (p ? &p->sent_oob : &c->sent_oob) : (p ? &p->sent : &c->sent);
    if (p && !p->incarnation) p->incarnation = neap_world_of(layer)->now + 1;
    *neap_check_fifo_hdr_put(m, layer) =
      (struct neap_check_fifo_hdr){.position = (*counter)++, .incarnation = p ? p->incarnation : 1};
    c->marked++;
  }
  neap_pass_down(layer, batch);
}

static void check_regular(struct neap_layer *layer, struct stream_state *rx,
  const struct neap_msg *m, const struct neap_check_fifo_hdr *hdr)
{
  char name[NEAP_ADDR_TEXT];
  const char *kind = m->to ? "unicast" : "multicast";
  uint64_t position = hdr->position;
  neap_peer_text(m->from, name);
  if (hdr->incarnation < rx->incarnation) {
    neap_checker_violation(
      layer, "message from a previous incarnation of %s was delivered late", name);
    return;
  }
  if (hdr->incarnation > rx->incarnation) rx->started = false;
  rx->incarnation = hdr->incarnation;
  /* Accept any number on the first multicast, because the sender may have sent others before this
   * member joined. */
  if (!rx->started) rx->next = m->to && !layer->inserted ? 0 : position;
  rx->started = true;
  if (position < rx->next)
    neap_checker_violation(layer, "%s's %s #%llu is a duplicate or out of order, expected #%llu",
      name, kind, (unsigned long long)position, (unsigned long long)rx->next);
  /* Allow gaps in this member's own messages: it does not receive those sent with NO_LOOPBACK. */
  else if (position > rx->next && !m->from->self &&
           !is_gap_allowed(layer, m->from, m->to ? UCAST : MCAST, position))
    neap_checker_violation(layer, "%s's %s #%llu was delivered after a gap, expected #%llu", name,
      kind, (unsigned long long)position, (unsigned long long)rx->next);
  if (position >= rx->next) rx->next = position + 1;
}

/* Detects duplicate OOB messages. Messages from before the sender restarted its numbering (an older
 * incarnation) may arrive late and are not checked. */
static void check_oob(struct neap_layer *layer, struct stream_state *rx, const struct neap_msg *m,
  const struct neap_check_fifo_hdr *hdr)
{
  char name[NEAP_ADDR_TEXT];
  uint64_t position = hdr->position;
  if (hdr->incarnation < rx->oob_incarnation || position > UINT64_MAX / 2)
    return; /* A message number above UINT64_MAX / 2 is forged and could overflow the loop below. */
  if (hdr->incarnation > rx->oob_incarnation) {
    rx->oob_end = 0;
    memset(rx->seen, 0, sizeof rx->seen);
  }
  rx->oob_incarnation = hdr->incarnation;
  if (position > rx->oob_end &&
      position - rx->oob_end >= SEEN_MAX) { /* The whole bitmap is outdated. */
    memset(rx->seen, 0, sizeof rx->seen);
    rx->oob_end = position;
  }
  for (; rx->oob_end <= position; rx->oob_end++)
    rx->seen[rx->oob_end % SEEN_MAX / 64] &= ~((uint64_t)1 << (rx->oob_end % 64));
  /* The `seen` bitmap covers only the last SEEN_MAX messages, so an older one cannot be checked. */
  if (rx->oob_end - position > SEEN_MAX) return;
  uint64_t *word = &rx->seen[position % SEEN_MAX / 64], bit = (uint64_t)1 << (position % 64);
  if (*word & bit)
    neap_checker_violation(layer, "%s's OOB %s #%llu was delivered twice",
      neap_peer_text(m->from, name), m->to ? "unicast" : "multicast", (unsigned long long)position);
  *word |= bit;
}

static void check_fifo_up(struct neap_layer *layer, struct neap_batch *batch)
{
  struct check_fifo *c = (struct check_fifo *)layer;
  for (const struct neap_msg *m = batch->first; m; m = m->next) {
    const struct neap_check_fifo_hdr *hdr = neap_check_fifo_hdr_get(m, layer);
    if (!hdr || m->marks & NEAP_REPLAYED) continue;
    struct peer *p = peer_state(layer, m->from);
    struct stream_state *rx = &p->rx[m->to ? UCAST : MCAST];
    c->checked++;
    if (may_overtake(m))
      check_oob(layer, rx, m, hdr);
    else
      check_regular(layer, rx, m, hdr);
  }
  neap_pass_up(layer, batch);
}

/* Checks that every member of the view has received this member's last multicast and unicast. */
static int op_check_complete(
  struct neap_layer *layer, const char *argument, struct neap_result *result)
{
  struct check_fifo *c = (struct check_fifo *)layer;
  for (struct neap_checker *j = NULL; (j = neap_checker_next(layer, j));) {
    struct neap_peer *sender = neap_peer_find(j->layer->stack, &neap_self(layer)->addr);
    const struct neap_peer *receiver = neap_peer_find(layer->stack, &neap_self(j->layer)->addr);
    if (!sender || !receiver || receiver->self || !neap_in_view(layer->view, receiver) ||
        !neap_in_view(j->layer->view, sender))
      continue;
    const struct peer *remote = neap_peer_state_find(j->layer, sender);
    const struct peer *local = neap_peer_state_find(layer, receiver);
    if (remote && remote->rx[MCAST].started && remote->rx[MCAST].next != c->sent &&
        !is_gap_allowed(j->layer, sender, MCAST, c->sent))
      neap_checker_violation(j->layer, "%s sent %llu multicasts, but #%llu was never delivered",
        neap_self(layer)->name, (unsigned long long)c->sent,
        (unsigned long long)remote->rx[MCAST].next);
    uint64_t received = remote ? remote->rx[UCAST].next : 0;
    if (local && local->sent != received && !is_gap_allowed(j->layer, sender, UCAST, local->sent))
      neap_checker_violation(j->layer, "%s sent %llu unicasts, but #%llu was never delivered",
        neap_self(layer)->name, (unsigned long long)local->sent, (unsigned long long)received);
  }
  return 0;
}

static const struct neap_op check_fifo_ops[] = {
  {"check_complete",
    "Reports a violation for each member that has not received everything this member sent. Call "
    "it when no messages are in flight.",
    op_check_complete},
  {0},
};

static enum neap_verdict check_fifo_event(
  struct neap_layer *layer, struct neap_event *event, bool up)
{
  struct check_fifo *c = (struct check_fifo *)layer;
  /* Below gms, a merge begins with its digest. The multicasts that the digest releases can come up
   * before the view has come down, although gms has already installed it. */
  bool is_digest = event->kind == NEAP_EVENT_MERGE_DIGEST;
  if (!is_digest && event->kind != NEAP_EVENT_VIEW) return NEAP_PASS;
  const struct neap_view *view = is_digest ? event->merge_digest.view : event->view.view;
  c->has_merged |= view->merged;
  for (uint32_t i = 0; i < view->reunited_count; i++) {
    struct peer *p = peer_state(layer, view->reunited[i]);
    p->reunited_in = view->number;
    p->sent_before[MCAST] = c->sent;
    p->sent_before[UCAST] = p->sent;
    /* Unlike a joiner, this member must not accept any number on the first multicast. */
    p->rx[MCAST].started = true;
    p->rx[MCAST].incarnation = 1;
  }
  return NEAP_PASS;
}

static void check_fifo_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state)
{
  if (layer->open)
    neap_archive_put(&((struct check_fifo *)layer)->departed, peer, state, sizeof(struct peer));
}

static void check_fifo_close(struct neap_layer *layer)
{
  neap_archive_clear(&((struct check_fifo *)layer)->departed);
  neap_checker_close(&((struct check_fifo *)layer)->checker);
}

const struct neap_class neap_check_fifo = {
  .name = "check_fifo",
  .doc = "Checks that messages are delivered in order, once and without gaps.",
  .requires = "mcast_fifo mcast_reliable ucast_fifo ucast_reliable",
  .requires_above = "view",
  .conflicts = "state", /* A transferred state takes the place of some multicasts. */
  .breaks = "jgroups5",
  .size = sizeof(struct check_fifo),
  .peer_size = sizeof(struct peer),
  .headers = neap_check_fifo_headers,
  .traits = NEAP_OPTIONAL,
  .attrs = check_fifo_attrs,
  .ops = check_fifo_ops,
  .open = check_fifo_open,
  .down = check_fifo_down,
  .up = check_fifo_up,
  .event = check_fifo_event,
  .peer_gone = check_fifo_peer_gone,
  .close = check_fifo_close,
};
