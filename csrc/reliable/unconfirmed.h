/* Finding out whether a member may lack messages that the application has sent.
 *
 * Only the reliable layers know what each member has acked. They answer the query `unconfirmed`,
 * for a channel that leaves or closes, and for a membership layer that removes a member. Protocol
 * messages do not count: their loss is no concern of the application. For a user's
 * layer that does not answer, the copies that it holds are the evidence (core/custody.h). */

#ifndef NEAP_RELIABLE_UNCONFIRMED_H
#define NEAP_RELIABLE_UNCONFIRMED_H

#include "core/layer.h"
#include "reliable/window.h"

/* Options of neap_has_unconfirmed(). */
enum {
  /* Requests and replies count too. Otherwise they do not, because a call reports its failure. */
  NEAP_COUNT_CALLS = 1,
  NEAP_COUNT_UNKNOWN = 2, /* A stream counts as unconfirmed if no layer answers for it. */
};

/* Returns true if `peer` has not confirmed all reliable multicasts and unicasts of the application.
 * Asks the layers below `layer`, or all layers if that is NULL. */
bool neap_has_unconfirmed(const struct neap_layer *layer, struct neap_peer *peer, unsigned options);

/* One outgoing stream of a reliable layer. */
struct neap_send_stream {
  const struct neap_window *window; /* The send window; NULL if there is none. */
  uint64_t highest_acked;           /* By the member in question. */
  const struct neap_msg *queue;     /* The first of the messages that wait for a seqno, or NULL. */
  uint64_t released_count; /* The charge_count of the messages that have left the window. */
};

/* Sets the result of `query`, which concerns `stream` of `layer`. Takes time in proportion to the
 * size of the stream. */
void neap_answer_unconfirmed(
  struct neap_layer *layer, struct neap_unconfirmed_event *query, struct neap_send_stream stream);

#endif
