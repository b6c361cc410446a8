/* The send gate: the single point at which application messages are subject to backpressure.
 *
 * Layers never reject a batch. Instead, the channel asks the gate to admit each message before it
 * enters the stack. The gate keeps separate accounts for each traffic class: one for multicasts and
 * one for each unicast destination. A layer that bounds a class (an "owner") publishes a limit.
 * Limits are cumulative, like the right edge of a TCP window, so messages that are admitted but
 * still in a mailbox need no special accounting:
 *
 *     admitted    bytes and messages admitted so far
 *     limit       per owner, the value that `admitted` may reach
 *     space       the lowest limit minus `admitted`
 *
 * Each message records in m->charge how many bytes were admitted for it. For example, nakack's
 * limit is its window size plus the charges of all messages that it has purged. The charge of a
 * message that is dropped before it reaches such a layer is refunded.
 *
 * Protocol messages (NEAP_INTERNAL) bypass the gate, so a full window cannot block the view change
 * that would free it. RSVP sends have an additional cumulative limit, which bounds the number of
 * outstanding requests even if the application does not wait for them.
 *
 * A class that no layer limits is still bounded by the stack's backlog: the messages sent since the
 * top layer last caught up. Otherwise a loop that sends would never let the stack run.
 *
 * In all functions, a NULL peer selects the multicast class. */

#ifndef NEAP_CORE_GATE_H
#define NEAP_CORE_GATE_H

#include "core/peer.h"

/* The minimum fragment size in bytes, and the maximum number of fragments per message. */
enum { NEAP_FRAG_SIZE_MIN = 256, NEAP_FRAG_COUNT_MAX = 1 << 16 };

/* The number of seqnos that a send window of this size can need. The gate counts a fragmented
 * message once, and admits a message of any size while the window is half free. */
#define NEAP_GATE_SEQNOS(bytes, messages)                                                          \
  ((bytes) / NEAP_FRAG_SIZE_MIN + (messages) + NEAP_FRAG_COUNT_MAX)

struct neap_msg;

/* Maximum number of layers in a stack that can set limits on application sends. */
enum { NEAP_GATE_OWNERS = 8 };
/* How many of those places are kept for the built-in layers that set limits: nakack, unicast, mfc,
 * ufc and flush. */
enum { NEAP_GATE_BUILTIN_OWNERS = 5 };

/* The limit of stack->gate.backlog in bytes, and the amount that each message adds besides its
 * length. A guess: larger than any reasonable burst, and sent within milliseconds. */
enum { NEAP_GATE_BACKLOG_MAX = 32 << 20, NEAP_GATE_MESSAGE_OVERHEAD = 256 };

struct neap_gate_position {
  uint64_t bytes, messages;
};

/* The totals sent and the send limits of one traffic class: all multicasts, or the unicasts to one
 * peer. The arrays have one element per limiting layer, indexed like stack->gate.owners. */
struct neap_gate_class {
  struct neap_gate_position admitted;
  struct neap_gate_position owner_limit[NEAP_GATE_OWNERS];
  /* The part of `admitted` that layers below each owner have charged. Those messages never pass the
   * owner, so its limit is raised by this much. */
  struct neap_gate_position unseen[NEAP_GATE_OWNERS];
  /* For each layer that limits sending, the largest free space, in bytes, seen since that layer
   * last lowered its limit. It serves as an estimate of the layer's window size. */
  uint64_t max_space[NEAP_GATE_OWNERS];
  /* owned[i] is true while layer stack->gate.owners[i] has a send limit set in owner_limit[i]. */
  bool owned[NEAP_GATE_OWNERS];
  struct neap_gate_position limit; /* Cached minimum of the limits that the layers have set. */
  uint64_t overdraft;              /* See neap_gate_overdraw(). */
  /* Layers have charged `charged_count` messages in a row, up to admitted.messages ==
   * `charged_until`; see neap_gate_count_sends(). */
  uint64_t charged_count, charged_until;
  unsigned blockers;      /* While has_waiter: bit i is set if owner i refused a send. */
  bool has_waiter;        /* A send was refused; notify the channel when there is space. */
  bool awaits_backlog;    /* A send was refused because of stack->gate.backlog. */
  struct neap_peer *peer; /* While awaits_backlog: the destination. Borrowed. */
};

/* The send limits of a stack. */
struct neap_gate {
  /* Owned. classes[0] is for multicasts, and classes[peer->slot + 1] for unicasts to a peer. */
  struct neap_gate_class **classes;
  uint32_t capacity; /* Of `classes`. */
  struct neap_layer *owners[NEAP_GATE_OWNERS];
  uint64_t ample_space[NEAP_GATE_OWNERS]; /* See neap_gate_set_ample_space(). */
  uint64_t rsvp_count;                    /* RSVP sends admitted since the stack opened. */
  uint64_t rsvp_limit;                    /* Upper bound on rsvp_count, if rsvp_limited is set. */
  bool rsvp_limited;
  bool rsvp_has_waiter; /* An RSVP send is blocked; call `writable` when rsvp_limit increases. */
  uint64_t backlog;     /* Bytes sent since the top layer's mailbox was last empty. */
};

/* Sets how many bytes and messages this layer allows the application to send to `peer` (NULL for
 * multicasts). The limits are cumulative: they include everything sent so far. Wakes a blocked
 * sender if the windows that blocked it are now at least half free. */
void neap_gate_set_limit(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t bytes, uint64_t messages);

/* Returns true if the traffic class of `peer` exists. The first use of the class opens it, and
 * calls the layers' `gate_opened`. */
bool neap_gate_is_open(const struct neap_layer *layer, const struct neap_peer *peer);

/* Removes this layer's limit on sends to `peer` (NULL for multicasts). */
void neap_gate_clear_limit(struct neap_layer *layer, struct neap_peer *peer);

/* Returns the total bytes and messages that the application has sent to `peer` (NULL for
 * multicasts). Send limits apply to these totals. For example, to allow 1 MB more, a layer sets its
 * limit to the returned bytes plus 1 MB. */
struct neap_gate_position neap_gate_admitted(struct neap_layer *layer, struct neap_peer *peer);

/* Returns the number of messages admitted to `peer` (NULL for multicasts) up to the application's
 * last send, without those that layers have charged since. `layer` may be NULL; otherwise the count
 * is relative to it, as in neap_gate_admitted(). */
uint64_t neap_gate_count_sends(
  const struct neap_stack *stack, const struct neap_layer *layer, const struct neap_peer *peer);

/* Returns true if a send to `peer` (NULL for multicasts) is blocked by a limit.
 * NEAP_EVENT_SEND_BLOCKED is sent down when this becomes true. */
bool neap_gate_has_waiter(struct neap_layer *layer, struct neap_peer *peer);

/* Returns true if a send to `peer` (NULL: a multicast) is blocked, and this layer's limit has
 * refused it. */
bool neap_gate_is_blocker(struct neap_layer *layer, struct neap_peer *peer);

/* Normally half of a layer's window must be free for a blocked sender to be woken, or for a larger
 * message to be admitted. This makes `bytes` suffice, if that is less; 0 restores the default. */
void neap_gate_set_ample_space(struct neap_layer *layer, uint64_t bytes);

/* Makes RSVP sends block once `limit` of them have been made since the stack opened. Wakes a
 * blocked sender if the new limit lets it proceed. */
NEAP_EXPORT void neap_gate_set_rsvp_limit(struct neap_layer *layer, uint64_t limit);

/* ---- Admission ---- */

/* Returns true if one more message of `len` bytes stays within the byte and message limits of
 * `class`. A false result is not final: neap_gate_admit() lets a large message exceed the byte
 * limit if the send windows are at least half free. */
static inline bool neap_gate_fits(const struct neap_gate_class *class, uint32_t len)
{
  return class->admitted.bytes + len <= class->limit.bytes &&
         class->admitted.messages < class->limit.messages;
}

/* Counts a message of `len` bytes against the send limits for `to`, or returns false if the send
 * would block. On success the caller must set the message's `charge` to `len` and its
 * `charge_count` to 1.
 *
 * A message that exceeds the free space is admitted when every window that it exceeds is at
 * least half free. Otherwise a message larger than the window would block forever. */
bool neap_gate_admit(struct neap_stack *stack, struct neap_peer *to, uint32_t len);

/* Admits a message that neap_gate_admit() has refused, unless the messages admitted in this way
 * since the last regular one have reached `max` bytes, including NEAP_GATE_MESSAGE_OVERHEAD. */
bool neap_gate_overdraw(struct neap_stack *stack, struct neap_peer *to, uint32_t len, uint64_t max);

/* Charges `m`, which `layer` has created, like a message of the application. Returns false if that
 * send would block. The layer still owns `m`. */
NEAP_EXPORT bool neap_gate_charge(struct neap_layer *layer, struct neap_msg *m);

/* Undoes neap_gate_admit() for a message that will not reach the layers from index `position` down.
 * Does nothing if none of them limits sends. Wakes a blocked sender if there is enough space. The
 * engine calls this; a layer only has to free the message. */
void neap_gate_refund(struct neap_stack *stack, unsigned position, struct neap_peer *to,
  uint32_t bytes, uint32_t messages);

/* Call this if stack->gate.backlog has reached NEAP_GATE_BACKLOG_MAX. Returns true if a send to
 * `to` must block, because no layer limits its class. neap_gate_clear_backlog() then wakes the
 * sender. */
bool neap_gate_blocks_on_backlog(struct neap_stack *stack, struct neap_peer *to);

/* Resets stack->gate.backlog and wakes the senders that it blocked. */
void neap_gate_clear_backlog(struct neap_stack *stack);

/* Returns true if one more RSVP send is allowed. If not, the stack's owner (the channel) gets a
 * `writable` callback when the limit increases. */
bool neap_gate_rsvp_available(struct neap_stack *stack);

/* Counts one synchronous (RSVP) send against the limit on such sends. Call it only after
 * neap_gate_rsvp_available() returned true. */
void neap_gate_admit_rsvp(struct neap_stack *stack);

/* Returns the bytes and messages that the application may send to `peer` now; UINT64_MAX if there
 * is no limit. */
struct neap_gate_position neap_gate_space(struct neap_stack *stack, struct neap_peer *peer);

#endif
