/* Links to fixed members: unicast in a stack that has names (core/names.h) instead of views.
 *
 * A name can have had several addresses. Its link is the send and receive connection to the newest
 * one, the "current address". It is paced like a connection to a member, and never expires. Sends
 * do not block; a link whose backlog is too large is reset instead.
 *
 * A restart gives a name a new address, but a late packet can also reveal an old one. When another
 * address appears, all candidates are therefore challenged with a MODE message. The one that acks
 * it was alive after the others had started, so it becomes current. Meanwhile, messages to the name
 * wait in a pacer, and data from other addresses is dropped, to be retransmitted. The unacked
 * messages to a replaced address are discarded, because the member may have processed them before
 * it restarted. They include those sent before its silence is noticed, in about xmit_interval. */

#include "layers/unicast/unicast.h"

/* Closer timeouts count once, or a short xmit_interval would make a slow peer look dead. */
#define MIN_TIMEOUT_INTERVAL NEAP_MS(500)

static bool has_same_name(const struct peer *p, const struct neap_peer *peer)
{
  return p->peer && !strcmp(p->peer->name, peer->name);
}

void neap_unicast_challenge(struct unicast *u, struct neap_peer *peer)
{
  if (!peer || !uses_link(peer)) return;
  struct peer *p, *found = neap_unicast_peer(u, peer);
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
  /* The peer drops the data until its own challenge is acked. */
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
  /* A challenged link is not paced, so the pacer stops probing the dead peer. */
  if (is_stalled(p) && is_link_ready(p)) neap_unicast_send_mode_msg(u, p);
  /* The member may have started or restarted, and its announcement may have been lost. */
  neap_look_up_names(&u->layer);
  neap_unicast_challenge(u, neap_peer_find_named(u->layer.stack, p->peer->name));
}

/* Discards the backlog of `p` if it is too large. Nothing slows a sender down, so a peer that
 * answers may fall behind by much more than the window. */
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
    /* Each close uses up a connection id. New messages wait for the challenge's ack, so an outage
     * closes only once. */
    neap_unicast_close_send(u, p, false);
    neap_unicast_send_mode_msg(u, p);
  } else {
    neap_unicast_report_reset(u, p);
  }
}

/* Returns the state that takes the messages to the name of `peer`; see is_link(). */
static struct peer *find_link(struct unicast *u, struct neap_peer *peer)
{
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (!is_link(p) || !has_same_name(p, peer)) continue;
    /* A silent member may have restarted, and a message to its old address would be lost. */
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
    /* The charge counts towards the backlog. With 0, the message could bypass the pacer. */
    m->charge = neap_pacer_len(&p->pacer, m) + 1;
    struct neap_batch single = {0};
    neap_batch_push(&single, m);
    neap_unicast_send(u, p, &single);
  }
}
