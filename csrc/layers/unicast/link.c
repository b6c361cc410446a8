/* Reliable unicast in a stack without views, whose members are addressed by name (core/names.h).
 *
 * A member gets a new address at each restart, so a name can have had several. The newest one is
 * the name's *current address*, and the send and receive connections to that address are the name's
 * *link*. A link has congestion control like a connection to a member of a view, and never expires.
 * Sends on it do not block; if its backlog grows too large, the backlog is discarded.
 *
 * An unknown address with a known name usually means a restart, but it may also come from a delayed
 * packet of an earlier process. To find out, this member *challenges* all candidate addresses: it
 * sends each a MODE message, which serves only to be acked. An address that acks was alive after
 * the other candidates had started, so it is the newest and becomes current. Until then, messages
 * to the name wait in a pacer. Data from an address that is not current is dropped, and its sender
 * retransmits it.
 *
 * When an address is replaced, the unacked messages to it are discarded, because the member may
 * have processed them before it restarted. This also loses the messages sent between a crash and
 * the time at which this member notices the silence, which takes about xmit_interval. */

#include "layers/unicast/unicast.h"

/* A peer is considered dead after a number of retransmission timeouts; see is_stalled(). Timeouts
 * within this interval count as one, or a short xmit_interval would make a slow peer look dead. */
#define MIN_TIMEOUT_INTERVAL NEAP_MS(500)

static bool has_same_name(const struct peer *p, const struct neap_peer *peer)
{
  return p->peer && !strcmp(p->peer->name, peer->name);
}

void neap_unicast_challenge(struct unicast *u, struct neap_peer *peer)
{
  if (!peer || !uses_link(peer)) return;
  struct peer *p, *found = neap_unicast_peer(u, peer);
  /* If the announcer's timer is running, an earlier challenge is still being repeated. */
  if (found->is_current_address || found->out.announcer.timer.armed) return;
  neap_each_peer (&u->layer, p) {
    bool is_candidate = has_same_name(p, peer) && (p->is_current_address || p->out.mode_seqno);
    if (p == found || is_candidate) neap_unicast_send_mode_msg(u, p);
  }
}

void neap_unicast_confirm(struct unicast *u, struct peer *newest)
{
  struct neap_batch ready = {0};
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (p == newest || !has_same_name(p, newest->peer)) continue;
    neap_batch_append(&ready, &p->pacer.queue);
    neap_unicast_retire(u, p);
  }
  newest->is_current_address = true;
  /* The peer drops this member's data until this member has acked the peer's own challenge. Send
   * that ack now, ahead of the messages that have been waiting. */
  if (newest->in.open) neap_unicast_on_ack_request(u, newest, newest->in.window.hd);
  neap_unicast_update_limits(u, newest);
  if (ready.first) u->layer.class->down(&u->layer, &ready);
}

void neap_unicast_on_link_timeout(struct unicast *u, struct peer *p)
{
  if (neap_now(&u->layer) - p->unanswered_at >= MIN_TIMEOUT_INTERVAL) {
    p->unanswered++;
    p->unanswered_at = neap_now(&u->layer);
  }
  /* The pacer would keep probing a dead peer. Challenging the link stops that, because a link has
   * no congestion control until its challenge is acked. */
  if (is_stalled(p) && is_link_ready(p)) neap_unicast_send_mode_msg(u, p);
  /* The member may have started or restarted, and its announcement may have been lost. */
  neap_look_up_names(&u->layer);
  neap_unicast_challenge(u, neap_peer_find_named(u->layer.stack, p->peer->name));
}

/* Discards the backlog of `p`, which is its queued and unacked messages, if it is too large. Sends
 * on a link never block, so even a live peer can fall far behind, and gets a generous limit. Only a
 * peer that has stopped answering is limited to the send window. */
static void limit_backlog(struct unicast *u, struct peer *p)
{
  struct neap_gate_position limit = {NEAP_UNI_BYTES_MAX, NEAP_UNI_LINK_MESSAGES_MAX};
  if (is_stalled(p)) limit = neap_pacer_send_window(&p->pacer, u->params.window);
  uint64_t messages = p->pacer.queue.count + p->out.window.stored;
  uint64_t bytes = p->pacer.queued_charge + unacked_charge(p);
  if (messages < limit.messages && bytes < limit.bytes) return;
  if (neap_may_warn(&p->warning_limit, neap_now(&u->layer)))
    neap_warn(&u->layer, NULL, "resetting the link to %s: discarding a backlog of %llu messages",
      p->peer->name, (unsigned long long)messages);
  neap_pacer_clear(&p->pacer);
  if (unacked_charge(p)) {
    /* Unacked messages can only be discarded by closing the connection, which uses up one of the
     * 15-bit connection ids. The challenge keeps new messages in the pacer until the peer answers,
     * so later overflows in the same outage need no close. */
    neap_unicast_close_send(u, p, false);
    neap_unicast_send_mode_msg(u, p);
  } else {
    neap_unicast_report_reset(u, p);
  }
}

/* Returns the peer state that queues the messages for the name of `peer` (see is_link()). If the
 * name has none yet, challenges `peer` and returns its state. */
static struct peer *find_link(struct unicast *u, struct neap_peer *peer)
{
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (!is_link(p) || !has_same_name(p, peer)) continue;
    /* A silent member may have restarted, and a message to its old address would be lost. The
     * challenge holds new messages back until some address of the name answers. */
    uint64_t silence = neap_now(&u->layer) - p->peer->heard_at;
    if (is_link_ready(p) && silence > u->repair.xmit_interval + p->rtt.smoothed)
      neap_unicast_send_mode_msg(u, p);
    return p;
  }
  neap_unicast_challenge(u, peer);
  return neap_unicast_peer(u, peer);
}

void neap_unicast_route(struct unicast *u, struct neap_batch *batch)
{
  struct peer *p = NULL;
  for (uint32_t left = batch->count; left; left--) {
    struct neap_msg *m = neap_batch_pop(batch);
    if (m->flags & NEAP_NO_RELIABILITY || !uses_link(m->to)) {
      neap_batch_push(batch, m);
      continue;
    }
    if (!p || p->peer != m->to) p = find_link(u, m->to);
    limit_backlog(u, p);
    m = neap_msg_unshare(m);
    neap_msg_set_to(m, p->peer);
    /* limit_backlog() measures the backlog by the charges. The charge is at least 1, or the pacer
     * could take the message for a control message, which may exceed the congestion window. */
    m->charge = neap_pacer_len(&p->pacer, m) + 1;
    struct neap_batch single = {0};
    neap_batch_push(&single, m);
    neap_unicast_send(u, p, &single);
  }
}
