/* Announcements of the highest seqno; see announcer.h. */

#include "reliable/announcer.h"

#include "base/minmax.h"

/* The group as a whole sends about one ack per this time in answer to requests that can wait. At
 * 100 bytes each, that is under a tenth of a 10 Mbit/s link. */
#define GROUP_ACK_INTERVAL NEAP_MS(1)
/* This many acks cost no more than the further announcements that they make unnecessary. */
enum { SMALL_GROUP_RECEIVERS = 4 };

/* Doubling stalls for long when loss is heavy. If acks are needed, the interval therefore grows by
 * only a third. Multicasts, which all members answer, do so only if sends are about to block. */
static const struct rule {
  enum { DELAY, XMIT_INTERVAL } interval; /* It starts long if no ack will end the series. */
  unsigned ucast_growth, mcast_growth;    /* Of the interval, in percent. */
  enum { NEVER, WHEN_IDLE, IN_TURN, WHEN_OVERDUE, ALWAYS } ack_wanted;
} rules[] = {
  /* clang-format off */
  /* mode, or who waits        interval     ucast mcast  ack wanted */
  [NEAP_ANNOUNCE_MAX_TIMES] = {XMIT_INTERVAL,   0,    0, NEVER},
  [NEAP_ANNOUNCE_NO_ACKS]   = {XMIT_INTERVAL, 100,  100, NEVER},
  [NEAP_ANNOUNCE_NAK_MODE]  = {DELAY,         100,  100, WHEN_IDLE},
  [NEAP_ANNOUNCE_FIRST_ACK] = {DELAY,          33,  100, IN_TURN},
  [NEAP_ANNOUNCE_COPY]      = {DELAY,         100,  100, ALWAYS},
  [NEAP_ANNOUNCE_ACK_MODE]  = {DELAY,          33,  100, WHEN_OVERDUE},
  [NEAP_ANNOUNCE_CALLER]    = {DELAY,          33,  100, ALWAYS},
  [NEAP_ANNOUNCE_WINDOW]    = {DELAY,          33,   33, ALWAYS},
  /* clang-format on */
};

bool neap_announcer_wants_ack(const struct neap_announcer *a, const struct neap_announce_plan *plan)
{
  uint64_t now = neap_now(a->timer.layer);
  /* All members may be sending, and each request is answered by all. */
  uint64_t turn = plan->receivers * plan->receivers * GROUP_ACK_INTERVAL;
  if (plan->receivers <= SMALL_GROUP_RECEIVERS) turn = 0;
  bool has_turn = now - neap_max(a->sent_at, a->requested_at) >= turn;
  switch (rules[plan->reason].ack_wanted) {
  case WHEN_IDLE:
    return has_turn && now - a->sent_at >= plan->xmit_interval;
  case IN_TURN:
    return has_turn;
  case WHEN_OVERDUE:
    return now - a->sent_at >= plan->ack_timeout;
  case ALWAYS:
    return true;
  default:
    return false;
  }
}

static uint64_t next_backoff(const struct neap_announcer *a, const struct neap_announce_plan *plan)
{
  const struct rule *rule = &rules[plan->reason];
  if (rule->interval == XMIT_INTERVAL && a->backoff < plan->xmit_interval)
    return plan->xmit_interval;
  uint64_t backoff = neap_max(a->backoff, plan->delay);
  unsigned growth = plan->receivers ? rule->mcast_growth : rule->ucast_growth;
  return neap_min(backoff + backoff * growth / 100, plan->max_interval);
}

/* Returns the time from the last reset or announcement to the next announcement. */
static uint64_t interval(const struct neap_announcer *a, const struct neap_announce_plan *plan)
{
  uint64_t time = a->backoff ? a->backoff : plan->first_delay;
  if (a->count) time = neap_max(time, plan->min_interval);
  return neap_min(time, plan->max_interval);
}

void neap_announcer_reset(struct neap_announcer *a)
{
  a->backoff = 0;
  a->reset_at = neap_now(a->timer.layer);
}

void neap_announcer_restart(struct neap_announcer *a)
{
  neap_announcer_reset(a);
  a->count = 0;
}

void neap_announcer_on_send(struct neap_announcer *a)
{
  neap_announcer_restart(a);
  a->sent_at = a->reset_at;
}

void neap_announcer_update(struct neap_announcer *a, const struct neap_announce_plan *plan)
{
  if (plan->reason == NEAP_ANNOUNCE_NONE || !plan->xmit_interval) {
    neap_timer_stop(&a->timer);
    return;
  }
  if (!a->timer.armed) neap_announcer_reset(a);
  uint64_t due = a->reset_at + interval(a, plan), now = neap_now(a->timer.layer);
  if (!a->backoff && due >= now) neap_timer_reduce(a->timer.layer, &a->timer, due - now);
}

bool neap_announcer_on_timer(struct neap_announcer *a, const struct neap_announce_plan *plan)
{
  struct neap_layer *layer = a->timer.layer;
  if (plan->reason == NEAP_ANNOUNCE_NONE) return false;
  /* Moving the timer for each message would be expensive, so it can fire too early. */
  uint64_t idle = neap_now(layer) - a->reset_at;
  if (!a->backoff && idle < interval(a, plan)) {
    neap_timer_start(layer, &a->timer, interval(a, plan) - idle);
    return false;
  }
  a->count++;
  a->backoff = next_backoff(a, plan);
  neap_timer_start(layer, &a->timer, interval(a, plan));
  return true;
}
