/* Announcements of the highest seqno, for nakack and unicast (JGRP-1904).
 *
 * A receiver cannot notice the loss of the last message, so an idle sender announces that seqno.
 * As with LastSeqnoResender in JGroups, a timer sends and counts the announcements, and a new
 * message postpones them and resets the count. Here they also back off exponentially, and can ask
 * for an ack, which ends the series:
 *
 *     MSG 7   HIGHEST 7   HIGHEST 7           HIGHEST 7, ack wanted   ACK 7
 *       |-delay-|-2 * delay-|-----4 * delay-----|-----------------------|
 *
 * The layer says why it announces. The table in announcer.c gives the backoff for each reason, and
 * says when acks are requested. Times are in nanoseconds. */

#ifndef NEAP_RELIABLE_ANNOUNCER_H
#define NEAP_RELIABLE_ANNOUNCER_H

#include "core/layer.h"

/* In order of urgency. From FIRST_ACK on, the sender needs acks for all that it has sent. */
enum neap_announce_reason {
  NEAP_ANNOUNCE_NONE,
  NEAP_ANNOUNCE_MAX_TIMES, /* Nak mode, for resend_last_seqno_max_times announcements. */
  NEAP_ANNOUNCE_NAKACK2,   /* Nak mode with a JGroups receiver, until a stability round. */
  NEAP_ANNOUNCE_NAK_MODE,  /* Nak mode, while a receiver may lack the last message. */
  NEAP_ANNOUNCE_FIRST_ACK, /* Nak mode, while a new receiver has never acked. */
  NEAP_ANNOUNCE_COPY,      /* The layer repeats an unacked message in place of its seqno. */
  NEAP_ANNOUNCE_ACK_MODE,  /* Ack mode, while an ack is missing. */
  NEAP_ANNOUNCE_CALLER,    /* A layer above or a mode switch waits for acks. */
  NEAP_ANNOUNCE_WINDOW,    /* The send window is half full, so sends may soon wait for acks. */
};

/* What the layer wants at the moment, which it derives from its state for each call. */
struct neap_announce_plan {
  enum neap_announce_reason reason;
  uint64_t receivers;                  /* Of a multicast; 0 for unicasts. */
  uint64_t first_delay;                /* From the last message to the first announcement. */
  uint64_t delay;                      /* Where the backoff starts; not 0. */
  uint64_t min_interval, max_interval; /* Between announcements. */
  uint64_t ack_timeout;                /* In ack mode, an ack is overdue after this time. */
  uint64_t xmit_interval;              /* 0 disables the timer. */
};

/* Zero the struct, and initialize `timer` with a callback that calls neap_announcer_on_timer(). */
struct neap_announcer {
  struct neap_timer timer;
  uint64_t count;           /* Announcements that were due since the last message. */
  uint64_t backoff;         /* The current interval, or 0 after a reset. */
  uint64_t reset_at;        /* When the backoff was reset. */
  uint64_t sent_at;         /* When the last message was sent. */
  uint64_t requested_at;    /* Set by the layer: when a multicast last asked for acks. */
  uint64_t requested_seqno; /* Set by the layer: a caller waits for the acks up to this seqno. */
};

/* Resets the backoff, for example because acks show that the receivers respond. */
void neap_announcer_reset(struct neap_announcer *a);

/* Starts a new series. Call neap_announcer_update() next. */
void neap_announcer_restart(struct neap_announcer *a);

/* Does the same after a new message. */
void neap_announcer_on_send(struct neap_announcer *a);

/* Starts, shortens or stops the timer, so that it runs if `plan` has a reason. */
void neap_announcer_update(struct neap_announcer *a, const struct neap_announce_plan *plan);

/* Schedules the next announcement. Returns true if the layer must send one now. */
bool neap_announcer_on_timer(struct neap_announcer *a, const struct neap_announce_plan *plan);

/* Returns true if an announcement that is sent now should ask for acks. */
bool neap_announcer_wants_ack(
  const struct neap_announcer *a, const struct neap_announce_plan *plan);

#endif
