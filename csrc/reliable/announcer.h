/* Repair of a lost last message, for nakack and unicast (JGRP-1904).
 *
 * A receiver requests a message when a later one reveals the gap. No message follows the last one,
 * so an idle sender announces its highest seqno. It repeats that with exponential backoff, because
 * the announcement can be lost too. A new message restarts the series, and acks from all end it:
 *
 *     sender     MSG 7 (lost)   HIGHEST 7       7 again   HIGHEST 7 ... HIGHEST 7, ack wanted
 *     receiver                            NAK 7                                             ACK 7
 *
 * In nakack, these functions act in turn. sender.c and receiver.c are in layers/nakack:
 *
 *  1. sender.c    announce_after_send() starts the timer if nakack_announce_reason() has a reason.
 *  2. sender.c    nakack_on_announce_timer() calls neap_announcer_on_timer() for the backoff, and
 *                 announce() to multicast HIGHEST.
 *  3. receiver.c  on_announcement() passes the seqno to neap_gaps_learn(), and schedules any ack.
 *  4. repair.c    send_naks() requests the gap that has thus become known.
 *  5. sender.c    nakack_on_nak() retransmits the message.
 *  6. sender.c    nakack_on_ack() records who has it. Once all do, no reason to announce remains.
 *
 * In nakack, the first announcement follows after announce_delay, or after two of the recent gaps
 * between sends if that is longer. The interval grows to xmit_interval, and to 16 times that once
 * no member seems to lack the message. If many members announce, they take turns; see
 * yields_announcement(). unicast has the same steps from neap_unicast_on_tail_timer() on, and
 * starts after tail_delay.
 *
 * An announcement is also how a sender asks for acks; the enum below has each reason, and says when
 * it asks. With resend_last_seqno = false, a sender announces only if it needs acks.
 * resend_last_seqno_max_times selects a fixed number, one per xmit_interval, as in JGroups'
 * LastSeqnoResender. resend_last_seqno_bytes adds announcements by volume.
 *
 * Three other things reveal the loss as well: a stability round (on_stability_high() in
 * receiver.c), a probe of the pacer, which is an announcement with a body, and any later message,
 * such as a beacon of rsvp.
 *
 * Times are in nanoseconds. */

#ifndef NEAP_RELIABLE_ANNOUNCER_H
#define NEAP_RELIABLE_ANNOUNCER_H

#include "core/layer.h"

/* Why the layer announces, in order of urgency. Each selects a row of the table in announcer.c. */
enum neap_announce_reason {
  NEAP_ANNOUNCE_NONE,
  /* In nak mode, only to reveal a loss. The sender rarely asks for acks, as all would answer. */
  NEAP_ANNOUNCE_MAX_TIMES, /* For resend_last_seqno_max_times announcements. Never asks. */
  NEAP_ANNOUNCE_NO_ACKS,   /* A receiver cannot ack, so a stability round ends the series. */
  NEAP_ANNOUNCE_NAK_MODE,  /* The usual case. Asks once the sender was idle for xmit_interval. */
  /* The sender needs acks for all that it has sent, and asks each time unless noted. */
  NEAP_ANNOUNCE_FIRST_ACK, /* A new receiver has never acked. A large group asks less often. */
  NEAP_ANNOUNCE_COPY,      /* unicast repeats an unacked message in place of its seqno. */
  NEAP_ANNOUNCE_ACK_MODE,  /* An ack should have come unasked. Asks once it is overdue. */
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
