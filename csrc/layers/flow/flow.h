/* Credit-based flow control, shared by mfc (multicasts) and ufc (unicasts).
 *
 * A sender starts with max_credits bytes of credit at each receiver and spends them on payloads.
 * Empty messages, NO_FC messages and messages to the local member are free. The layer never holds
 * a message back: it sets a limit at the send gate, which blocks the application.
 *
 * The receiver counts the bytes that its application has processed (see core/receipt.h). It returns
 * them in a REPLENISH message when they reach max_credits - min_credits, or half of max_credits if
 * that is less. All positions are cumulative byte counts:
 *
 *     sender      spent                    limit
 *                   |-- remaining credits ---|
 *     receiver    replenished    applied           arrived
 *                   |---- owed ----|--- unapplied ---|
 *
 * A sender that has been blocked for max_block_time sends a REQUEST for its missing credits. The
 * receiver grants them minus the unapplied bytes. This recovers lost credits without flooding a
 * slow application. A request for less than half of the receiver's max_credits shows that the
 * sender has a lower setting, so the receiver replenishes at half that amount from then on. The
 * sender cancels this with a request for 0 when its max_credits is raised.
 *
 * Multicasts buffered behind a lost message do not indicate a slow application, so up to
 * max_credits of them are replenished in advance. When the gap is filled, the application may
 * therefore receive twice max_credits at once.
 *
 * Invariant: limit - spent never exceeds max_credits.
 *
 * Source: JGroups MFC and UFC, whose wire format is used. Differences: credits are returned after
 * processing rather than on delivery, and requests are not granted for unapplied bytes. */

#ifndef NEAP_LAYERS_FLOW_H
#define NEAP_LAYERS_FLOW_H

#include "schema/protocols.h"
#include "core/layer.h"

/* Outgoing traffic that shares one send limit: all multicasts, or the unicasts to one peer. */
struct flow_stream {
  struct neap_layer *layer; /* Borrowed. */
  struct neap_peer *peer;   /* Borrowed destination; NULL for multicasts. */
  uint64_t spent;           /* Total bytes sent that cost credits. */
  /* Total bytes counted against the application's send limit (core/gate.h), whether or not they
   * cost credits. */
  uint64_t charged;
  uint64_t gate_limit; /* Sends block when `charged` reaches this; UINT64_MAX for no limit. */
  uint64_t warn_at;    /* Time after which a send that is still blocked causes a warning. */
  /* Timers for the first and the subsequent credit requests while a send is blocked. */
  struct neap_timer request_timer, retry_timer;
};

/* The credits for one peer, in both directions. */
struct flow_peer {
  struct neap_peer *peer; /* Borrowed; NULL until this state is initialized. */
  bool is_member;

  /* Sending to the peer. */
  uint64_t limit; /* Total bytes of credit granted so far; compare flow_stream.spent. */
  /* This member has asked the peer for credits, so the peer may now replenish them earlier than
   * usual. If max_credits is raised, the peer is told to return to its normal threshold. */
  bool sent_request;
  struct flow_stream stream; /* Unicasts to the peer; ufc only. */

  /* Receiving from the peer. */
  struct neap_byte_counter *applied; /* Owned count of processed bytes; NULL until needed. */
  uint64_t arrived;                  /* Total bytes passed up. */
  /* Total bytes processed (applied->bytes) when this layer last handled a bytes_consumed event. */
  uint64_t last_applied;
  uint64_t replenished;          /* Total bytes for which credits were returned. */
  uint64_t backlog, max_backlog; /* Bytes buffered behind a gap, and their peak; mfc only. */
  /* Size of the peer's last credit request below max_credits / 2, or 0. Such a request shows that
   * the peer has a lower max_credits and must be replenished sooner. */
  uint64_t small_request;
};

struct neap_flow {
  struct neap_layer layer;
  /* Parameters and metrics, documented in neap_flow_attrs. */
  uint64_t max_credits, min_credits, max_block_time;
  double min_threshold;
  uint64_t unapplied_bytes;
  uint64_t blocked, credit_responses_sent, credit_responses_received, credit_requests_sent,
    credit_requests_received, malformed;

  uint64_t credits;         /* Copy of max_credits, to compute the difference when it changes. */
  bool multicast;           /* True for mfc, false for ufc. */
  struct flow_stream mcast; /* The multicast stream; mfc only. */
  uint64_t limit;           /* Lowest credit limit of any member; mfc only. */
};

/* The tables and callbacks of mfc and ufc; see struct neap_class. */
extern const struct neap_attr neap_flow_attrs[];
extern const struct neap_op neap_flow_ops[];

/* Initializes the layer. `multicast` must already be set. Always returns 0. */
int neap_flow_open(struct neap_layer *layer, struct neap_error *err);
/* Spends credits for the batch and passes it down. */
void neap_flow_down(struct neap_layer *layer, struct neap_batch *batch);
/* Consumes credit messages; counts the bytes of the other messages and passes them up. */
void neap_flow_up(struct neap_layer *layer, struct neap_batch *batch);
/* Handles the view, send_blocked, bytes_consumed and backlog events. */
enum neap_verdict neap_flow_event(struct neap_layer *layer, struct neap_event *event, bool up);
/* Handles a parameter change. Adds the change in max_credits to the credits for sending to each
 * member, and sends any replenishments that are due under the new values. */
void neap_flow_changed(struct neap_layer *layer, const struct neap_attr *attr);
/* Stops the peer's timers and closes its byte counter. */
void neap_flow_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state);
/* Stops the timers of the multicast stream. */
void neap_flow_close(struct neap_layer *layer);
/* Asserts the invariants of the credit accounting. */
void neap_flow_check(const struct neap_layer *layer);

#endif
