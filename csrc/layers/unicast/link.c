/* Links to fixed members: unicast in a stack that has names (core/names.h) instead of views.
 *
 * A link is the pair of connections with the confirmed address of a name. It never expires. As with
 * any non-member, sends do not block; a link whose backlog is too large is reset instead.
 *
 * A restart gives a name a new address, but a late packet can also reveal an old one. When another
 * address appears, all candidates are therefore challenged with a MODE message. The one that acks
 * it was alive after the others had started, so it is the newest, and is confirmed. Meanwhile,
 * messages to the name wait in the state of its placeholder, and data from an unconfirmed address
 * is dropped, to be retransmitted. The unacked messages to a replaced address are discarded,
 * because the member may have processed them before it restarted. They include those sent before
 * the restart is noticed, which on an idle link takes at most xmit_interval. */

#include "layers/unicast/unicast.h"

static bool is_namesake(const struct peer *p, const struct neap_peer *peer)
{
  return p->peer && !strcmp(p->peer->name, peer->name);
}

void neap_unicast_challenge(struct unicast *u, struct neap_peer *peer)
{
  if (!peer || !uses_link(peer)) return;
  struct peer *p, *candidate = neap_unicast_peer(u, peer);
  if (candidate->is_confirmed || candidate->out.announcer.timer.armed) return;
  neap_each_peer (&u->layer, p) {
    bool is_rival = is_namesake(p, peer) && (p->is_confirmed || p->out.mode_seqno);
    if (p == candidate || is_rival) neap_unicast_send_mode_msg(u, p);
  }
}

void neap_unicast_confirm(struct unicast *u, struct peer *newest)
{
  struct neap_batch ready = {0};
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (p == newest || !is_namesake(p, newest->peer)) continue;
    neap_batch_append(&ready, &p->waiting);
    neap_timer_stop(&p->lookup_timer);
    neap_unicast_retire(u, p);
  }
  newest->is_confirmed = true;
  /* The peer drops the data until its own challenge is acked. */
  if (newest->in.open) neap_unicast_on_ack_request(u, newest, newest->in.window.hd);
  if (ready.first) u->layer.class->down(&u->layer, &ready);
}

void neap_unicast_on_lookup_timer(struct neap_layer *layer, struct neap_timer *timer)
{
  struct unicast *u = (struct unicast *)layer;
  struct peer *p = NEAP_CONTAINER_OF(timer, struct peer, lookup_timer);
  neap_look_up_names(layer);
  neap_unicast_challenge(u, neap_peer_find_named(layer->stack, p->peer->name));
  neap_timer_start(layer, timer, u->repair.xmit_interval);
  if (!is_stalled(u, &p->out)) neap_timer_promote(timer);
}

/* Discards the backlog of `p` if it is too large. Nothing slows a sender down, so a peer that makes
 * progress may fall behind by much more than the window. */
static void limit_backlog(struct unicast *u, struct peer *p)
{
  struct neap_gate_position limit = {NEAP_UNI_BYTES_MAX, NEAP_UNI_MESSAGES_MAX};
  if (is_stalled(u, &p->out)) {
    limit.bytes = u->params.window.bytes ? u->params.window.bytes : NEAP_MAX_LAN_WINDOW;
    limit.messages = base_messages(u);
  }
  uint64_t messages = p->waiting.count + p->out.window.stored;
  if (messages < limit.messages && p->waiting.bytes + p->out.window.bytes < limit.bytes) return;
  if (neap_may_warn(&p->warning_limit, neap_now(&u->layer)))
    neap_warn(&u->layer, NULL, "resetting the link to %s: discarding %llu unacked messages",
      p->peer->name, (unsigned long long)messages);
  if (p->peer->is_placeholder) {
    neap_batch_free(&p->waiting);
    neap_unicast_report_reset(u, p);
  } else { /* Further messages wait, so that a long outage does not use up the connection ids. */
    neap_unicast_close_send(u, p, false);
    neap_unicast_send_mode_msg(u, p);
  }
}

/* Returns the confirmed address with the name of `peer`, or NULL if it is unknown or challenged. */
static struct peer *find_link(struct unicast *u, const struct neap_peer *peer)
{
  struct peer *p;
  neap_each_peer (&u->layer, p) {
    if (!p->is_confirmed || !is_namesake(p, peer)) continue;
    /* An idle link does not notice a restart, and the next message would be lost. */
    bool is_silent = neap_now(&u->layer) - p->peer->heard_at > u->repair.xmit_interval;
    if (is_silent && !p->out.window.stored) neap_unicast_send_mode_msg(u, p);
    if (!p->out.mode_seqno) limit_backlog(u, p);
    return p->out.mode_seqno ? NULL : p;
  }
  return NULL;
}

/* Keeps `m` until its destination is confirmed. Takes ownership of it. */
static void await_link(struct unicast *u, struct neap_msg *m)
{
  struct neap_peer *placeholder = neap_name_placeholder(u->layer.stack, m->to->name);
  if (!placeholder) { /* The peer table is full. */
    neap_unicast_report_reset(u, neap_unicast_peer(u, m->to));
    neap_msg_free(m);
    return;
  }
  struct peer *p = neap_unicast_peer(u, placeholder);
  if (!p->lookup_timer.armed) {
    p->out.unacked_since = neap_now(&u->layer);
    neap_peer_hold(&u->layer, placeholder);
    neap_unicast_on_lookup_timer(&u->layer, &p->lookup_timer);
  }
  limit_backlog(u, p);
  neap_batch_push(&p->waiting, m);
}

void neap_unicast_route(struct unicast *u, struct neap_batch *batch)
{
  for (uint32_t left = batch->count; left; left--) {
    struct neap_msg *m = neap_batch_pop(batch);
    if (uses_link(m->to) && !(m->flags & NEAP_NO_RELIABILITY)) {
      struct peer *link = find_link(u, m->to);
      if (!link) {
        await_link(u, m);
        continue;
      }
      m = neap_msg_unshare(m);
      neap_msg_set_to(m, link->peer);
    }
    neap_batch_push(batch, m);
  }
}
