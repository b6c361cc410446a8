/* Peers: a stack's records of the member addresses that it has encountered, including its own.
 *
 * Peers are interned, so within a stack equal addresses have equal pointers. Each peer has a small
 * integer, its slot, which does not change with the view. Layers index per-peer state by slot.
 *
 * A peer is created when its address first appears, for example in a message or a view. It expires
 * when it has left the views of all layers or, if it is not a member, after a period of silence.
 * Each layer that has state for the peer then gets a `peer_gone` call. A layer can postpone that
 * call with neap_peer_hold(). The peer is freed and its slot reused once no layer holds it in this
 * way and no reference remains.
 *
 * A merge can bring an address back into the view. A layer's state for it may then be new, or left
 * over from before; see neap_view.reunited and reliable/archive.h. */

#ifndef NEAP_CORE_PEER_H
#define NEAP_CORE_PEER_H

#include "base/addr.h"

/* A view has at most NEAP_MEMBERS_MAX members; further joins are refused. The peer table has
 * NEAP_NONMEMBERS_MAX additional slots; when it is full, neap_peer_intern() returns NULL for a new
 * address. NEAP_NAME_MAX is the size of a member name including the NUL. */
enum { NEAP_MEMBERS_MAX = 1024, NEAP_NONMEMBERS_MAX = 1024, NEAP_NAME_MAX = 64 };

/* The maximum length of a member's metadata, in bytes. */
enum { NEAP_METADATA_LEN_MAX = 512 };

/* The rank of a peer that is not in the view. */
enum { NEAP_NO_RANK = -1 };

struct neap_layer;
struct neap_stack;

/* When reliable data last moved between this member and a peer, or 0 if it never has. A peer has
 * one record for multicasts and one for unicasts. A request or its answer can be queued behind any
 * amount of such data, so a timeout for the answer is measured from the latest progress, and not
 * from the time of the request. A stuck peer stops advancing sent_at once the send windows are
 * full. */
struct neap_progress {
  uint64_t received_at; /* A new message or fragment from the peer arrived, in any order. */
  uint64_t ordered_at;  /* The same, but without those reported by neap_note_buffered(). */
  /* This member had more data to send, and the peer received or acked further data. Its answer to a
   * congestion probe also counts while the pacer holds the data back for another receiver, whose
   * own answer is overdue. */
  uint64_t sent_at;
};

struct neap_peer {
  struct neap_addr addr;
  struct neap_stack *stack;
  char name[NEAP_NAME_MAX]; /* Logical name; empty until it is known. */
  uint32_t slot;
  uint32_t refs; /* References from messages, events, views, digests and layers. */
  /* Version of Neap's protocol extensions that the peer supports; 0 for a JGroups member. */
  uint8_t protocol_version;
  bool self;           /* True for the local member. */
  bool is_placeholder; /* Stands for a name whose address is unknown; see core/names.h. */
  bool was_member;     /* Private to peer.c: the peer was in a view at the last collection. */
  /* This member saw the peer join, rather than finding it in its first view or in a merge. Also
   * true for the local member. */
  bool was_admitted;
  /* Set by raft if the peer belongs to another raft cluster. If another peer has the same name, the
   * name then stands for that one. */
  bool is_foreign;
  bool is_leaving; /* The member is known or assumed to have asked to leave. */
  /* Numbers the peers from 1, in the order in which they entered this stack's views. 0 if the peer
   * has never been in one, or only through a merge. See neap_peer_is_newer(). */
  uint64_t arrival;
  /* For the log: why the peer is expected to leave the view. Owned; NULL if unknown. */
  char *departure;
  uint64_t suspected_at; /* When a layer last began to suspect the peer, or 0. */
  uint64_t heard_at;     /* Time of the peer's last packet, or 0. Set by the transport. */

  /* Only the functions of core/progress.h write the fields of this group. */
  /* When a message of the peer last reached a layer that detects failures, or 0. Unlike heard_at,
   * it excludes the messages that a lower layer has dropped, for example to imitate a partition.
   * `tcp` also sets it while a frame arrives slowly. */
  uint64_t alive_at;
  struct neap_progress mcast_progress, ucast_progress;
  /* Round-trip times in ns, or 0 until a layer has measured them. `base_rtt` excludes the time in
   * queues. `base_reply_time` adds the retries that packet loss requires. `reply_time` is the
   * recent maximum, with both queues and retries. */
  uint64_t base_rtt, base_reply_time, reply_time;

  /* When a stall of `tcp` on the way to the peer last ended, or 0. Not authenticated. */
  uint64_t resumed_at;
  /* If the peer's stack has no fd_all, its transport answers that layer's pings. This is the time
   * of the last such answer, or 0. */
  uint64_t transport_replied_at;
  /* For a JGroups member; see wire/compat.h. Bit sets of the protocols whose headers it has sent,
   * and of those that a warning has reported. `mismatch` is the id of a protocol in its stack that
   * prevents a common group with this member, or 0. */
  uint64_t protocols_seen, protocols_reported;
  uint16_t mismatch;
  bool has_other_stack; /* Same protocol version, but its address has another stack hash. */
  bool incompatibility_reported; /* A warning has said that it has another version or stack. */
  char *stack_difference;        /* Owned; explains how its layers differ. NULL if unknown. */
  /* A flush has abandoned a merge with the peer, because one side could not run the other's layers.
   * The merge layer then sets the hash of both layouts, and tries again only if that changes. */
  bool is_merge_refused;
  uint32_t refused_layouts_hash;
  uint16_t metadata_len;
  char *metadata; /* Owned; NULL if there is none or it is unknown. See neap_peer_metadata(). */
  /* The peer's last known physical address, or zeroed. It is for display in views; the transport
   * sends to the address in its own cache. */
  struct neap_addr physical_addr;

  /* The remaining fields belong to the channel. */
  /* A reply to the peer may be waiting at the gate, and another unicast has passed it; see
   * channel/serve.c. */
  bool has_blocked_reply, reply_was_overtaken;
  bool name_reported; /* A warning has said that a newer member has the same name. */
  /* Why unconfirmed messages to the peer may have been lost: NEAP_RESET after a connection reset,
   * NEAP_SPLIT after a merge, or 0. The next flush_sent that covers the peer reports it. */
  int8_t sent_loss;
  /* The peer may have missed multicasts before a merge. Unlike sent_loss, this stays set until a
   * flush_sent to all members has reported it. */
  bool missed_mcasts;
  uint64_t shadowed_at; /* When a newer member with the same name appeared, or 0. */
  /* The application's unicasts to the peer, and how many of them flush_sent has confirmed. */
  uint64_t unicasts_sent, unicasts_confirmed;
};

/* Returns true if `peer` runs Neap, and so understands its protocol extensions. */
static inline bool neap_peer_is_neap(const struct neap_peer *peer)
{
  return peer->protocol_version != 0;
}

/* Returns true if `peer` runs JGroups. */
static inline bool neap_peer_is_jgroups(const struct neap_peer *peer)
{
  return peer->protocol_version == 0;
}

/* Returns true for a Neap member with another protocol version; see NEAP_PROTOCOL_VERSION. */
static inline bool neap_peer_is_other_version(const struct neap_peer *peer)
{
  return peer->protocol_version != 0 && peer->protocol_version != NEAP_PROTOCOL_VERSION;
}

/* Returns true for a Neap member with which this one exchanges only discovery messages. */
static inline bool neap_peer_is_incompatible(const struct neap_peer *peer)
{
  return peer->has_other_stack || neap_peer_is_other_version(peer);
}

/* Sets peer->stack_difference to a copy of `text`. */
void neap_peer_set_stack_difference(struct neap_peer *peer, const char *text);

/* Returns true if `a` is a newer incarnation than `b`, for two members that have the same name.
 *
 * Members have no common clock, and a membership policy or a merge can reorder a view, so the
 * answer rests on what this member has seen. In order of precedence:
 *
 *   1. A member that it saw join is newer than those that were there before.
 *   2. A member that it has heard from is newer than one that has always been silent. This is how
 *      a joiner recognizes a crashed predecessor in its first view.
 *   3. In the first view, a later rank is newer. A member that came with a merge is older.
 *   4. The higher address is newer. */
NEAP_EXPORT bool neap_peer_is_newer(const struct neap_peer *a, const struct neap_peer *b);

/* Returns the peer with this address, creating it if necessary. Returns NULL if the table is full
 * or the address is not a UUID. The result is borrowed: take a reference to keep it after the stack
 * returns to the event loop. */
struct neap_peer *neap_peer_intern(struct neap_stack *stack, const struct neap_addr *addr);

/* Returns the peer with this address (borrowed), or NULL if there is none. */
struct neap_peer *neap_peer_find(struct neap_stack *stack, const struct neap_addr *addr);

/* Records that a packet from a JGroups member has arrived. */
void neap_peers_note_jgroups(struct neap_stack *stack);

/* Returns true if a JGroups member was heard recently. Even outside the view it receives
 * multicasts, and logs an error for each extension header. If it is about to join or merge, it may
 * also need such a multicast, and could never get past it. */
bool neap_peers_heard_jgroups(const struct neap_stack *stack);

/* Returns the first other Neap member from whom a packet has arrived, in slot *slot or a later one,
 * and stores its slot there. Returns NULL if there is none. */
const struct neap_peer *neap_peers_next_heard(const struct neap_stack *stack, uint32_t *slot);

/* Returns true if a packet has arrived from a compatible Neap member for which `layer` has no
 * per-peer state yet. */
bool neap_peers_heard_stranger(const struct neap_layer *layer);

/* Adds a reference and returns `peer`, which may be NULL. */
static inline struct neap_peer *neap_peer_ref(struct neap_peer *peer)
{
  if (peer) peer->refs++;
  return peer;
}

/* Releases a reference. Accepts NULL. An unreferenced peer is freed later, never during a layer's
 * handler. */
void neap_peer_unref(struct neap_peer *peer);

/* The slow path of neap_peer_state(): allocates the layer's zeroed state if it does not exist. */
NEAP_EXPORT void *neap_peer_state_create(struct neap_layer *layer, struct neap_peer *peer);

/* Keeps the peer and this layer's state for it allocated after it leaves the view. Calls are not
 * counted: one neap_peer_release() undoes them all. */
NEAP_EXPORT void neap_peer_hold(struct neap_layer *layer, struct neap_peer *peer);

/* Lets the core free the layer's state for `peer` again, undoing neap_peer_hold(). If the peer has
 * already left the view or timed out, the layer's `peer_gone` callback runs once the stack has
 * processed its queued work. */
NEAP_EXPORT void neap_peer_release(struct neap_layer *layer, struct neap_peer *peer);

/* Writes the peer's name, or its address if the name is unknown, to `text` and returns `text`. The
 * buffer must hold NEAP_ADDR_TEXT bytes. */
const char *neap_peer_text(const struct neap_peer *peer, char *text);

/* Writes the peer's IP address, without port or brackets, to `text` and returns `text`. Returns
 * NULL if it is unknown. The buffer must hold NEAP_ADDR_TEXT bytes. */
NEAP_EXPORT const char *neap_peer_ip(const struct neap_peer *peer, char *text);

/* Returns the peer's metadata (borrowed): peer->metadata_len bytes, followed by a NUL. It is empty
 * if the peer has none. Returns NULL if it is unknown. */
NEAP_EXPORT const char *neap_peer_metadata(const struct neap_peer *peer);

/* Stores a copy of `metadata`, which must have 1 to NEAP_METADATA_LEN_MAX bytes. Call it once. */
void neap_peer_set_metadata(struct neap_peer *peer, struct neap_slice metadata);

/* Returns true if `name` is the name of `peer`, or its address as text. */
bool neap_peer_has_name(const struct neap_peer *peer, const char *name);

/* Sets peer->departure to a copy of `reason`, which may be NULL. */
void neap_peer_set_departure(struct neap_peer *peer, const char *reason);

/* Sets the logical name. A name that is too long is truncated at a UTF-8 character boundary. */
void neap_peer_set_name(struct neap_peer *peer, const char *name, uint32_t len);

#endif
