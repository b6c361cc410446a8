/* Credit-based flow control, shared by mfc (multicasts) and ufc (unicasts).
 *
 * A sender starts with max_credits bytes of credit at each receiver and spends them on payloads.
 * Empty messages, NO_FC messages, those of optional layers and those to the local member are free.
 * The layer never holds a message back: it sets a limit at the send gate, which blocks the
 * application.
 *
 * A lost message would never return its credits, so the sender sets NO_FC on unreliable messages.
 * The receiver goes by that flag alone, as JGroups does, so that both count the same bytes.
 *
 * The receiver counts the bytes that its application has processed (see core/receipt.h). It returns
 * them in a REPLENISH message when they reach max_credits - min_credits, or an eighth of
 * max_credits (half for a JGroups sender) if that is less. All positions are cumulative byte
 * counts:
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
 * Credits restart a Neap sender's max_block_time. A request that follows them sooner was sent
 * before they arrived, and would get them twice. The receiver ignores it, but only once, because
 * the sender's max_block_time may be shorter than its own.
 *
 * Messages buffered behind a lost message do not indicate a slow application, so up to
 * max_credits of them are replenished in advance. When the gap is filled, the application may
 * therefore receive twice a fixed max_credits at once.
 *
 * Fixed credits limit a sender to max_credits per round trip. With max_credits = "auto", a sender
 * may therefore overdraw them at Neap members, in proportion to the credits that return per round
 * trip, plus one message. Only its send window limits the advance for a gap. A slow application
 * returns few credits, so that only a gap lets much more data reach it. The overdraft ends when a
 * receiver joins, and with the first burst after a pause. Compare TCP's buffer tuning (Fisk and
 * Feng, "Dynamic Right-Sizing", 2001).
 *
 * Over TCP, a REPLENISH can wait behind megabytes of unicasts, and its seqno keeps it from
 * overtaking them. A Neap member therefore also gets an unreliable, expedited copy. The original
 * then grants only the credits of copies that were lost.
 *
 * A JGroups member without this protocol would block the sender for good. Each one that joins is
 * therefore asked for one credit, and the layer warns if it does not answer.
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
  struct neap_peer *peer; /* Borrowed destination; NULL for multicasts. */
  uint64_t spent;         /* Total bytes sent that cost credits. */
  /* Total bytes counted against the application's send limit (core/gate.h), whether or not they
   * cost credits. */
  uint64_t charged;
  /* The application's sends block when the byte total in `charged` reaches this value. UINT64_MAX
   * means no limit. */
  uint64_t gate_limit;
  /* Bytes that may be sent beyond the credits, and the round in which they are being measured: its
   * start (0 before the first), and the total credits granted by then. */
  uint64_t overdraft, round_start, round_limit;
  struct neap_gate_position round_admitted; /* What the gate had admitted by then. */
  uint64_t overdraft_expiry;                /* Time from which the next send ends the overdraft. */
  uint64_t warn_at; /* Time after which a send that is still blocked causes a warning. */
  /* Timers for the first and the subsequent credit requests while a send is blocked. */
  struct neap_timer request_timer, retry_timer;
};

/* The credits for one peer, in both directions. */
struct flow_peer {
  struct neap_peer *peer; /* Borrowed; NULL until this state is initialized. */
  bool is_member;

  /* Sending to the peer. */
  /* Running total of the credits, in bytes, that the peer has granted to this member. Subtracting
   * flow_stream.spent gives the credits that remain. */
  uint64_t limit;
  uint64_t expedited; /* Credits from expedited copies whose originals have not arrived yet. */
  /* True if this member has asked a Neap peer for credits. A small request makes the peer return
   * credits in smaller amounts from then on. If max_credits is raised later, this member tells the
   * peer to go back to the normal amount. */
  bool sent_request;
  /* Requests a credit from a JGroups member until it shows that it has this protocol. */
  struct neap_timer poll_timer;
  uint8_t polls_sent;

  /* Receiving from the peer. */
  /* Counts the bytes from this peer that the application has finished processing. Owned; NULL until
   * first needed. */
  struct neap_byte_counter *applied;
  /* Total bytes received from the peer and passed up, counting only messages that cost credits. */
  uint64_t arrived;
  /* The count of processed bytes (applied->bytes) when this layer last read it. The growth since
   * then has yet to be subtracted from the unapplied_bytes gauge. */
  uint64_t last_applied;
  /* Total bytes received from the peer for which this member has returned credits. */
  uint64_t replenished;
  /* A request that arrives before this time was sent before the last credits reached the peer. */
  uint64_t stale_until;
  /* Bytes from the peer that nakack or unicast is buffering until a lost message arrives, and the
   * highest value so far. Credits for these bytes are returned in advance, so that a loss does not
   * block the sender. */
  uint64_t backlog, max_backlog;
  /* A request for fewer than max_credits / 2 credits shows that the peer has a lower max_credits
   * than this member. This is the size of the last such request, or 0. Credits are returned as soon
   * as half of this amount is owed, so that the peer does not run out. */
  uint64_t small_request;

  struct flow_stream stream[]; /* Unicasts to the peer. One element in ufc, and none in mfc. */
};

struct neap_flow {
  struct neap_layer layer;
  /* Parameters and metrics, documented in neap_flow_attrs. */
  uint64_t max_credits, min_credits, max_block_time;
  double min_threshold;
  uint64_t unapplied_bytes;
  uint64_t blocked, credit_responses_sent, credit_responses_received, credit_requests_sent,
    credit_requests_received, malformed;

  uint64_t credits; /* max_credits, or the initial credits if that is `auto`. */
  bool multicast;   /* True for mfc, false for ufc. */
  /* Credits spent on multicasts, and the timers that request more. Unused by ufc. */
  struct flow_stream mcast;
  /* The lowest total of credits that any member has granted. Multicasts block when mcast.spent
   * reaches it. Unused by ufc. */
  uint64_t limit;
};

/* The attribute and operation tables that the mfc and ufc layers share. */
extern const struct neap_attr neap_flow_attrs[];
extern const struct neap_constraint neap_flow_constraints[];
extern const struct neap_op neap_flow_ops[];

/* Initializes the layer and always returns 0. mfc must set neap_flow.multicast before this call;
 * otherwise the layer is initialized for unicasts. */
int neap_flow_open(struct neap_layer *layer, struct neap_error *err);
/* Deducts the batch's payload bytes from this sender's credits and passes the batch down. Never
 * delays a message: a lack of credits blocks the application's next send instead. */
void neap_flow_down(struct neap_layer *layer, struct neap_batch *batch);
/* Processes and frees the credit requests and replenishments in `batch`, and passes the other
 * messages up. Tracks their bytes, so that credits are returned once the application has processed
 * them. */
void neap_flow_up(struct neap_layer *layer, struct neap_batch *batch);
/* The event callback of mfc and ufc. A view gives new members full credits, and a blocked send
 * starts the timer that requests credits. Credits that are due go back to a sender when the
 * application has processed its messages, or when they are reported as buffered behind a lost
 * message. That report returns NEAP_STOP; all other events return NEAP_PASS. */
enum neap_verdict neap_flow_event(struct neap_layer *layer, struct neap_event *event, bool up);
/* Handles a parameter change. Adds the change in max_credits to the credits for sending to each
 * member, ends any overdraft, and sends the replenishments that are due under the new values. */
void neap_flow_changed(struct neap_layer *layer, const struct neap_attr *attr);
/* Gives a member its unicast credits. ufc keeps no state for a Neap member until then. */
void neap_flow_gate_opened(struct neap_layer *layer, struct neap_peer *peer);
/* Stops the credit request timers for `peer` and releases the counter of its processed bytes. The
 * stack calls this just before it frees `state`, the layer's struct flow_peer. */
void neap_flow_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state);
/* Asserts the invariants of the credit accounting. */
void neap_flow_check(const struct neap_layer *layer);

#endif
