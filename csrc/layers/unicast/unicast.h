/* Private state and functions of the unicast layer. unicast.c describes the protocol.
 *
 * Functions that take a batch `up` append deliverable messages to it; the caller passes it up.
 * Message and header arguments are borrowed unless stated otherwise. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_UNICAST_H
#define NEAP_LAYERS_UNICAST_H

#include "base/minmax.h"
#include "base/seqno.h"
#include "core/layer.h"
#include "core/names.h"
#include "reliable/announcer.h"
#include "reliable/archive.h"
#include "core/capability.h"
#include "reliable/mode_switch.h"
#include "reliable/repair.h"
#include "reliable/seqno_list.h"
#include "schema/protocols.h"

/* Upper limits of the parameters window_bytes and window_messages, and the limits of a link. */
enum {
  NEAP_UNI_BYTES_MAX = NEAP_MAX_AUTO_WINDOW_BYTES,
  NEAP_UNI_MESSAGES_MAX = NEAP_MAX_AUTO_WINDOW_MESSAGES,
  NEAP_UNI_LINK_MESSAGES_MAX = 500000, /* Of a link's backlog: what reserve_window() allows. */
  NEAP_UNI_STALL_TIMEOUTS = 10,        /* See is_stalled(). A guess. */
};

/* The default of the parameter tail_delay, and the shortest time between repeated announcements. */
#define NEAP_UNI_TAIL_DELAY NEAP_MS(5)

/* Capacity of a send or receive window, in seqnos. Slots are allocated on demand. */
enum { NEAP_UNI_SEQNOS = NEAP_RECEIPTS_SPAN };
static_assert(NEAP_GATE_SEQNOS(NEAP_UNI_BYTES_MAX, NEAP_UNI_MESSAGES_MAX) <= NEAP_UNI_SEQNOS,
  "application sends must not overflow the window");

/* Number of connection ids. They are 15 bits wide and wrap around. */
enum { NEAP_UNI_CONNS = 1 << 15 };

/* How often the receiver of a connection sends acks: promptly in NEAP_UNI_ACK_MODE, and seldom in
 * NEAP_UNI_NAK_MODE. The sender announces its highest seqno when an ack is overdue, or when it
 * pauses, respectively. The values index the choices of the `retransmission` parameter. */
enum neap_uni_mode { NEAP_UNI_MODES(NEAP_ENUM_CONSTANT) };

/* How a receiver that has lost its connection state learns at which seqno to resume. The order
 * matches the choices of the `sync` parameter. */
enum neap_uni_sync { NEAP_UNI_TIMESTAMP, NEAP_UNI_HANDSHAKE };

/* A resynchronization request (SYNC) normally carries the last connection id that the receiver
 * knows. A receiver that knows none sends this value. */
enum { NEAP_UNI_NO_CONN = -1 };

/* Maximum number of unacked mode change messages per connection. At this limit, further changes of
 * the `retransmission` parameter are refused. These messages need their own limit because a full
 * send window does not block them. The value is arbitrary but far below NEAP_UNI_SEQNOS. */
enum { NEAP_UNI_MAX_UNACKED_MODES = 1024 };

/* The outgoing connection to a peer. */
struct send_conn {
  /* The messages that await an ack. window.low is the highest seqno acked, and window.high is the
   * highest seqno sent. */
  struct neap_window window;
  uint16_t conn; /* Connection id. Kept after closing, to derive the next id. */
  /* The id with which the connection was opened. A resynchronization handshake increments `conn`
   * but not `base`, so the receiver can tell that it is still the same connection. */
  uint16_t base;
  uint8_t mode;           /* enum neap_uni_mode */
  uint32_t epoch;         /* Numbers the switches; see reliable/mode_switch.h. */
  uint64_t mode_seqno;    /* Of the latest MODE message; 0 once it is acked. */
  uint32_t unacked_modes; /* MODE messages sent since mode_seqno was 0. */
  bool open;
  bool was_opened; /* A connection has existed, so `conn` is valid. */
  /* True if the next message must carry the `first` flag, which makes the peer start its receive
   * window there. Takes the place of EMPTY for a peer without USE_EXTENSION. */
  bool mark_next_first;
  /* True once the peer has acked something under the current connection id. Until then the peer may
   * lack the first message, so the tail timer also tells it where the connection starts. */
  bool confirmed;
  /* True once the peer has sent an ack or a resynchronization request, so that `stamp` is valid. */
  bool has_stamp;
  /* Newest logical timestamp seen in the peer's acks and resynchronization requests. One that
   * arrives with an older or equal timestamp is ignored as outdated. */
  uint32_t stamp;
  uint64_t last_used;     /* Time of the last send, excluding retransmissions. */
  uint64_t xmit_deadline; /* If the peer is outside the view, retransmit only until this time. */
  uint64_t unacked_since; /* When the window last became non-empty, or an ack freed messages. */
  /* The round-trip time is measured on one message at a time, from its send to its ack. These are
   * the seqno of that message (0 if none) and the time at which it was sent. */
  uint64_t rtt_seqno, rtt_start;
  struct neap_repair_log repair_log;
  uint64_t last_foreground; /* Seqno of the latest message that is not background traffic. */
  /* True while this sender waits for the peer to confirm SYNC_OK, the reply to the peer's
   * resynchronization request. SYNC_OK is retransmitted meanwhile. */
  bool syncing;
  /* Random number that identifies the peer's latest resynchronization handshake, or 0 if there was
   * none. A request with the same nonce is a repeat and does not change the connection id again. */
  uint32_t nonce;
  /* Time at which this sender stops retransmitting SYNC_OK, its reply to a resynchronization
   * request. A peer that still needs the reply repeats the request. */
  uint64_t sync_deadline;
  /* Total bytes and messages that have entered (`charged`) and left (`freed`) the send window. */
  struct neap_gate_position charged, freed;
  struct neap_announcer announcer; /* Its timer is called the tail timer. */
};

/* What a receiver retains of a closed connection in order to recognize duplicates. */
struct tombstone {
  uint16_t conn;
  uint8_t mode;
  uint32_t epoch;
  uint64_t applied;
  /* Until this time, connections with older ids are rejected. It is 0 afterwards, because ids wrap
   * around and a new one could otherwise look old for ever. */
  uint64_t expires_at;
};

/* The incoming connection from a peer. */
struct recv_conn {
  struct neap_window window; /* Buffers the messages that arrived out of order. */
  /* Tracks which delivered messages the application has finished processing. Acks cover only those
   * messages. Owned. */
  struct neap_receipts *receipts;
  /* `conn` is the sender's current connection id, which a resynchronization can change. `base` is
   * the id with which the connection was opened. */
  uint16_t conn, base;
  uint8_t mode;   /* enum neap_uni_mode */
  uint32_t epoch; /* Of `mode`; see reliable/mode_switch.h. */
  bool open;
  /* True if a close was postponed because messages were still buffered or being processed. The
   * close is retried whenever the application has processed more messages. */
  bool closing;
  /* True if the sender has closed its end. Missing messages will never be retransmitted, so closing
   * this end does not wait for them. */
  bool sender_closed;
  /* No NAKs are sent to a peer outside the view after this time, because it is probably gone. */
  uint64_t nak_deadline;
  struct neap_gaps gaps; /* Initialized with the peer, because it also answers congestion probes. */
  uint64_t highest_acked;   /* Seqno in the last ack sent. */
  uint64_t last_foreground; /* Highest seqno delivered that is not background traffic. */
  /* When the message with this seqno has been processed, an ack is sent without the usual delay.
   * The value 0 means that no such ack is needed. */
  uint64_t ack_at_seqno;
  uint64_t backlog_bytes;   /* window.bytes, as last reported to flow control. */
  uint64_t bytes_since_ack; /* Payload bytes delivered since the last ack. */
  /* Time from which the connection's expiry is computed. It is updated when a data message arrives,
   * and when a close is postponed because messages are still unprocessed. */
  uint64_t last_used;
  struct neap_timer ack_timer;

  bool has_tombstone;
  struct tombstone tombstone;

  struct neap_batch early; /* Owned. Messages that arrived before their connection opened. */
  /* The receiver normally asks the sender for its first seqno only while messages wait in `early`.
   * If this flag is set, it keeps asking even though no message is buffered. */
  bool syncing;
  /* Time at which this member last asked the sender for its first seqno, or 0 if never. Used to
   * keep such requests sync_min_interval apart. */
  uint64_t last_sync_at;
  /* Logical timestamp of the last resynchronization request sent to the peer. The peer echoes it,
   * so that a reply to an older request can be recognized. */
  uint32_t stamp;
  /* Random number that identifies the resynchronization handshake in progress, or 0 if there is
   * none. The sender's reply must echo it. */
  uint32_t nonce;
  /* Nonce of the last completed resynchronization handshake, or 0. If the sender repeats its reply
   * to that handshake, this member only repeats its confirmation. */
  uint32_t completed_nonce;
  uint32_t sync_attempts;
  struct neap_timer sync_timer;
};

enum unicast_capability {
  USE_EXTENSION,    /* It sends and parses neap_uni_ext_hdr. JGroups has only the basic header. */
  USE_PROBES,       /* It sends and answers the pacer's probes. JGroups has no pacer. */
  MARK_REPAIRS,     /* It flags a repair as NEAP_REPAIR. JGroups has no such flag. */
  ACK_WITHIN_DELAY, /* In ack mode, it acks within ack_delay. JGroups can take xmit_interval. */
};
NEAP_CAPABILITY_TESTS(unicast);

struct peer {
  struct neap_peer *peer; /* Borrowed; NULL until this state is initialized. */
  /* The header format (UNICAST3 or UNICAST4) of messages to the peer: the one that the peer last
   * used, or else the `protocol` parameter. An incompatible joiner can thus read its rejection. */
  uint8_t form;
  uint8_t mode;   /* Configured mode (ack or nak) for sending to this peer. */
  bool is_member; /* The peer is in the current view. */
  /* True if neap_peer_hold() has been called, which prevents the stack from freeing this struct
   * while the peer is outside the view. */
  bool held;
  /* Time at which the peer left the view, or was first seen if it has never left. The expiry of a
   * non-member's state is computed from it. */
  uint64_t left_at;
  struct neap_rtt rtt; /* Sampled from acks and congestion probes. */
  struct neap_pacer pacer;
  struct neap_path path;
  struct send_conn out;
  struct recv_conn in;
  struct neap_timer expiry_timer;
  /* The remaining fields are for link.c. */
  bool is_current_address; /* This is the newest address of its name. */
  uint64_t unanswered;     /* Retransmission timeouts since the last ack. */
  uint64_t unanswered_at;  /* When that count was last raised. */
  struct neap_rate_limit warning_limit;
};

/* Parameters, described in the attribute table in unicast.c. */
struct unicast_params {
  uint64_t protocol, retransmission, sync;
  struct neap_congestion_params congestion;
  struct neap_gate_position window; /* window_bytes and window_messages; 0 means `auto`. */
  uint64_t tail_delay, ack_delay;
  uint64_t stable_interval, ack_threshold, sync_min_interval;
  uint64_t first_seqno, first_conn_id, first_timestamp;
  uint64_t conn_expiry_timeout, conn_close_timeout, max_retransmit_time;
};

/* Metrics, described in the attribute table in unicast.c. */
struct unicast_metrics {
  /* Gauges. */
  uint64_t congestion_window, rtt;
  uint64_t unacked, unacked_bytes, buffered, buffered_early, send_connections, receive_connections;
  /* Counters. */
  uint64_t sent, received, looped_back, acks_sent, acks_received, xmit_rsps_sent, tail_xmits;
  uint64_t announcements_sent, xmit_reqs_received, first_seqno_reqs_sent, first_seqno_reqs_received,
    first_seqno_rsps_sent;
  uint64_t syncs_sent, syncs_received, mode_changes, peer_mode_changes;
  uint64_t duplicates, stale, dropped_out_of_window, dropped_early, resets, send_connections_closed,
    receive_connections_closed, window_skips, malformed;
};

struct unicast {
  struct neap_layer layer;
  struct unicast_params params;
  struct unicast_metrics metrics;

  struct neap_mode_switch mode_switch;
  struct neap_archive tombstones; /* Of the peers whose state was freed. */
  /* Added to first_conn_id, so that a first id is newer than those used for any freed peer. */
  uint16_t conn_offset;
  uint32_t stamp; /* Logical timestamp of the last ack or sync request sent to any peer. */
  /* An empty message, owned by the layer. An OOB message is delivered on arrival, and this
   * placeholder takes its slot in the receive window so that its seqno counts as received. */
  struct neap_msg *placeholder;
  struct neap_repair repair;
};

NEAP_HEADER_ACCESSORS(neap_uni_hdr, 0);
NEAP_HEADER_ACCESSORS(neap_uni_ext_hdr, 1);

/* True if connection id `a` is newer than `b`, in serial number arithmetic (RFC 1982). */
static inline bool conn_is_newer(uint16_t a, uint16_t b)
{
  unsigned ahead = (unsigned)(a - b) % NEAP_UNI_CONNS;
  return ahead >= 1 && ahead < NEAP_UNI_CONNS / 2;
}

/* True if `conn` lies in the id range from `base` to `last` inclusive, which may wrap around. */
static inline bool conn_in_range(uint16_t base, uint16_t last, uint16_t conn)
{
  return (unsigned)(conn - base) % NEAP_UNI_CONNS <= (unsigned)(last - base) % NEAP_UNI_CONNS;
}

/* True if `conn` is the open connection's id, or an id that it had before a resynchronization. */
static inline bool is_current_conn(const struct recv_conn *in, uint16_t conn)
{
  return in->open && conn_in_range(in->base, in->conn, conn);
}

/* True if `m` belongs to a synchronous send (RSVP). This layer notifies the rsvp layer when it
 * sends or receives such a message. */
static inline bool has_rsvp_flag(const struct neap_msg *m)
{
  return (m->flags & (NEAP_RSVP | NEAP_RSVP_NB)) != 0;
}

/* Starts or shortens `timer` so that it fires within `delay`. A simulation counts as idle when only
 * timers started by background traffic, such as heartbeats, remain. If regular traffic now needs
 * such a timer, the timer is restarted as a regular one, so that the simulation waits for it. */
static inline void arm_timer(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  if (timer->armed && timer->background_now && !timer->background &&
      !neap_world_of(layer)->background) {
    uint64_t due = neap_timer_due(timer), left = due > neap_now(layer) ? due - neap_now(layer) : 0;
    neap_timer_start(layer, timer, left < delay ? left : delay);
  }
  neap_timer_reduce(layer, timer, delay);
}

/* Returns window_messages without the growth on a long path. */
static inline uint64_t base_messages(const struct unicast *u)
{
  return u->params.window.messages ? u->params.window.messages : NEAP_AUTO_WINDOW_MESSAGES;
}

/* Returns the limits on the unacked payload bytes and messages in either direction. Without a
 * pacer, only these protect the receiver's socket buffer, which is assumed to equal ours. */
static inline struct neap_gate_position send_window(const struct unicast *u, const struct peer *p)
{
  struct neap_gate_position window = neap_pacer_send_window(&p->pacer, u->params.window);
  if (!p->path.peer && !u->params.window.bytes) window.bytes = neap_window_auto(&u->layer);
  return window;
}

/* True if the peer learns of a lost last message from an announcement instead of from a copy. */
static inline bool takes_announcements(const struct peer *p)
{
  return (p->is_member || p->is_current_address) && peer_can(p->peer, USE_EXTENSION);
}

/* True if the connection is open and has unacked messages. */
static inline bool neap_unicast_has_unacked(const struct send_conn *out)
{
  return out->open && out->window.low != out->window.high;
}

/* True if messages to and from `peer` take the link of its name; see link.c. */
static inline bool uses_link(const struct neap_peer *peer)
{
  if (!peer->stack->names.keeps_unresolved || !peer->name[0]) return false;
  if (!strcmp(peer->name, peer->stack->self->name)) return false;
  if (peer->is_placeholder) return true;
  return peer_can(peer, USE_EXTENSION) && !neap_peer_is_incompatible(peer);
}

/* True if `p` queues the messages for its name: the current address or, until there is one, the
 * first peer addressed. That can be a placeholder, whose challenge is never transmitted. */
static inline bool is_link(const struct peer *p)
{
  return p->is_current_address || (p->pacer.queue.first && uses_link(p->peer));
}

/* True if `p` is the current address of its name, and is not being challenged. */
static inline bool is_link_ready(const struct peer *p)
{
  return p->is_current_address && !p->out.mode_seqno;
}

/* True if the other end of a link is probably dead or cut off. */
static inline bool is_stalled(const struct peer *p)
{
  return p->unanswered > NEAP_UNI_STALL_TIMEOUTS;
}

/* Returns the bytes in a link's send window. Challenges do not count. */
static inline uint64_t unacked_charge(const struct peer *p)
{
  return p->out.charged.bytes - p->out.freed.bytes;
}

/* Where a receiver should start its window. The sender announces this in an EMPTY or SYNC_OK
 * message, or in a DATA message flagged `first`. */
struct window_start {
  uint16_t conn, base;
  uint8_t mode;
  uint32_t epoch;
  uint64_t low; /* The first seqno to expect is low + 1. */
};

/* ---- connection.c ---- */

/* Returns the state for `peer`, initializing it on first use. */
struct peer *neap_unicast_peer(struct unicast *u, struct neap_peer *peer);
/* Returns a new control message to `p` with the given header and flags. The caller owns it. */
struct neap_msg *neap_unicast_new_control(
  struct unicast *u, struct peer *p, struct neap_uni_hdr hdr, unsigned flags);

/* Opens the outgoing connection with the next connection id. It must not already be open. */
void neap_unicast_open_send(struct unicast *u, struct peer *p);
/* Closes the outgoing connection if it is open. If this discards unacked messages, sends a
 * connection_reset event up. If `notify_peer` is true and the peer is in the view, also sends the
 * peer a CLOSE message. */
void neap_unicast_close_send(struct unicast *u, struct peer *p, bool notify_peer);
/* Counts a loss of messages to `p`, and sends a connection_reset event up. */
void neap_unicast_report_reset(struct unicast *u, struct peer *p);
/* Closes the connections of an address that no longer stands for its name, and lets it expire. */
void neap_unicast_retire(struct unicast *u, struct peer *p);
/* Opens the incoming connection at the starting seqno that the sender has `announced`. If that
 * connection is already open, skips any missing messages before that seqno. Appends the messages
 * that become deliverable to `up`. The caller must first reject outdated connection ids, or an old
 * connection would replace the current one. */
void neap_unicast_on_window_start(
  struct unicast *u, struct peer *p, const struct window_start *announced, struct neap_batch *up);
/* True if `conn` is older than the id of the open connection or of the last closed one. */
bool neap_unicast_is_stale_conn(const struct recv_conn *in, uint16_t conn);
/* Closes the incoming connection, or postpones that while messages are being processed or await
 * delivery. Remembers the connection id and the last processed seqno (a tombstone), so that nothing
 * is delivered twice if the sender continues to use the connection. */
void neap_unicast_close_recv(struct unicast *u, struct peer *p);
/* Immediately discards all receive state for the peer, including buffered messages and the record
 * of a closed connection. */
void neap_unicast_discard_recv(struct unicast *u, struct peer *p);
/* Sets the peer's expiry timer to the next time at which an idle connection must be closed or
 * retained state must be discarded. Stops the timer if nothing can expire. */
void neap_unicast_schedule_expiry(struct unicast *u, struct peer *p);
/* Closes the incoming connection, and the outgoing one if it has no unacked messages. */
void neap_unicast_expire(struct unicast *u, struct peer *p);
/* Updates all peers after a view change. Stops retransmissions and NAKs to peers that have left,
 * resumes them for peers that have returned, and creates the state for new members. */
void neap_unicast_on_view(struct unicast *u);
/* Frees the peer's messages and stops its timers. The stack calls this just before it frees
 * `state`, the layer's struct peer. */
void neap_unicast_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state);

/* Buffers a message of an unknown connection, or drops it if the buffer is full, and schedules a
 * request for the sender's first seqno. Takes ownership of `m`. */
void neap_unicast_buffer_early(struct unicast *u, struct peer *p, struct neap_msg *m);
/* Starts a resynchronization: asks the peer at which seqno its send window starts. The request is
 * sent immediately, even if the incoming connection is open, and is repeated by a timer. */
void neap_unicast_sync_now(struct unicast *u, struct peer *p);
/* Answers a SEND_FIRST_SEQNO request by telling the peer at which seqno the send window starts.
 * Ignores the request unless its timestamp, `stamp`, is newer than the last one from this peer. */
void neap_unicast_on_send_first(struct unicast *u, struct peer *p, uint32_t stamp);
/* Called for an EMPTY message, which says that the sender has no unacked messages. Starts the
 * receive window after the sender's highest seqno, and appends the messages that become deliverable
 * to `up`. Ignores an EMPTY from an outdated connection. */
void neap_unicast_on_empty(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up);
/* Called for a HIGHEST message. Opens the incoming connection or asks for its start if necessary,
 * and appends the messages that become deliverable to `up`. */
void neap_unicast_on_highest(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up);
/* Handles NONE, the sender's reply that it has no open connection to this member. Ends the
 * resynchronization and closes the incoming connection. Ignores the reply unless `stamp` is the
 * timestamp of this member's latest request to resynchronize. */
void neap_unicast_on_none(struct unicast *u, struct peer *p, uint32_t stamp);
/* Handles SYNC, a receiver's request to resynchronize: gives the connection a new id and responds
 * with SYNC_OK. A repeated SYNC, recognized by its nonce, does not change the id again. */
void neap_unicast_on_sync(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext);
/* Handles SYNC_OK, the sender's reply to a resynchronization request. Adopts the connection id in
 * it, sends a NAK for missing messages and responds with SYNC_ACK. Appends the messages that become
 * deliverable to `up`. */
void neap_unicast_on_sync_ok(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext, struct neap_batch *up);
/* Completes a resynchronization handshake at the sender. The peer has confirmed the sender's
 * SYNC_OK with a SYNC_ACK, so SYNC_OK is no longer retransmitted. Ignores a SYNC_ACK whose nonce or
 * connection id does not match. */
void neap_unicast_on_sync_ack(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext);

/* ---- sender.c ---- */

/* The callbacks of peer.pacer. */
extern const struct neap_pacer_ops neap_unicast_pacer_ops;
/* Sends reliable messages to `p` when congestion control allows. Takes ownership of them. */
void neap_unicast_send(struct unicast *u, struct peer *p, struct neap_batch *batch);
/* Sends a reliable protocol message ahead of the messages that wait. A large one still waits for
 * the congestion window. Takes ownership of `m`. */
void neap_unicast_send_now(struct peer *p, struct neap_msg *m);
/* Moves the messages that wait in the pacer to the send window, as if they were sent and lost. */
void neap_unicast_absorb_waiting(struct unicast *u, struct peer *p);
/* Applies the parameters and the peer's membership to its pacer and to the send gate. */
void neap_unicast_update_limits(struct unicast *u, struct peer *p);
/* Sets the gate limit of a member that has no state yet. The state is created on first use,
 * because most pairs of members in a large group never exchange a unicast. */
void neap_unicast_limit_new_peer(struct neap_layer *layer, struct neap_peer *peer);
/* Does the same for all members whose traffic class is open. */
void neap_unicast_limit_new_peers(struct unicast *u);
/* Returns a new control message to `p` with only an extension header. The caller owns it. */
struct neap_msg *neap_unicast_new_ext(struct peer *p, struct neap_uni_ext_hdr ext);
/* Processes `m`, the answer to a congestion probe. */
void neap_unicast_on_report(struct unicast *u, struct peer *p, const struct neap_msg *m);
/* Handles a unicast from this member to itself. Stores `m` in the send window, taking ownership.
 * Appends a copy to `up` for delivery, unless `m` is marked NEAP_NO_LOOPBACK. */
void neap_unicast_loopback(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up);
/* Releases the send window space that was reserved when the application sent `m`. Call this for an
 * unreliable message: it is never acked, so the space would otherwise stay reserved forever. */
void neap_unicast_refund_charge(struct unicast *u, struct neap_msg *m);
/* Recomputes the limit at which the application's sends to `p` block. The application may send
 * window_bytes and window_messages beyond what the peer has acked. Does nothing for a
 * non-member. */
void neap_unicast_update_gate(struct unicast *u, struct peer *p);
/* Frees the messages in the send window up to and including `seqno`, and the repair log if none is
 * left. To unblock sends, the caller must then call neap_unicast_update_gate(). */
void neap_unicast_purge(struct unicast *u, struct peer *p, uint64_t seqno);
/* Checks the timestamp of an ack or sync request from the peer. If it is newer than all earlier
 * ones, records it and returns true. Otherwise counts the message as stale and returns false. */
bool neap_unicast_accept_stamp(struct unicast *u, struct send_conn *out, uint32_t stamp);
/* Frees the sent messages up to `seqno`, which the peer has acked, and lets blocked sends resume.
 * Also updates the round-trip estimate and restarts the tail timeout. The caller must
 * have checked that the ack belongs to the open connection. */
void neap_unicast_apply_ack(struct unicast *u, struct peer *p, uint64_t seqno);
/* Validates an ack from the peer and frees the messages up to `seqno`. Ignores the ack if `conn`
 * is not the open connection, `seqno` was never sent, or the timestamp `stamp` is no newer than the
 * peer's previous one. */
void neap_unicast_on_ack(
  struct unicast *u, struct peer *p, uint16_t conn, uint32_t stamp, uint64_t seqno);
/* Retransmits the messages whose seqnos are listed in the NAK `m`, as far as the pacer
 * takes them. If a requested seqno is not in the send window, also tells the peer where the
 * window starts. */
void neap_unicast_on_nak(struct unicast *u, struct peer *p, const struct neap_msg *m);
/* Tells the receiver at which seqno to start, by resending the lowest unacked message. Sends an
 * EMPTY message instead if all messages are acked, or a NONE message if no connection is open.
 * `stamp` is the timestamp of the receiver's request, or 0; EMPTY and NONE echo it. */
void neap_unicast_send_window_start(struct unicast *u, struct peer *p, uint32_t stamp);
/* Sends the peer a control message that describes the outgoing connection: its ids, its mode and
 * the range of unacked seqnos. `type` is EMPTY, NONE or SYNC_OK. `stamp` and `nonce` are copied
 * from the resynchronization request being answered, or are 0. */
void neap_unicast_send_status(
  struct unicast *u, struct peer *p, enum neap_uni_ext_type type, uint32_t stamp, uint32_t nonce);
/* Announces the highest seqno, or resends the last message unless takes_announcements(). That
 * message must be unacked. */
void neap_unicast_announce(struct unicast *u, struct peer *p);
/* Asks the peer for acks until it has acked all that was sent so far. */
void neap_unicast_request_ack(struct unicast *u, struct peer *p);
/* Runs the tail timer while a message or SYNC_OK is unacked, and stops it otherwise. For a peer
 * outside the view, it runs only until xmit_deadline. */
void neap_unicast_update_tail_timer(struct unicast *u, struct peer *p);
/* Timer callback that calls neap_unicast_announce(), and backs off. During a
 * resynchronization handshake, it retransmits the reply (SYNC_OK) instead. */
neap_timer_fn neap_unicast_on_tail_timer;

/* ---- receiver.c ---- */

/* Tries to accept a whole received batch without buffering it. The batch must contain only the next
 * expected regular messages, in order. Returns true on success; the caller then passes the batch
 * up. Otherwise returns false, and the caller must process the messages one by one. */
bool neap_unicast_try_fast_path(struct unicast *u, struct peer *p, struct neap_batch *batch);
/* Adds the received DATA message `m` to the receive window, and appends the messages that become
 * deliverable to `up`. A message with the `first` flag opens the connection. A message is set aside
 * if its connection is not open yet, and dropped if its connection is outdated. Takes ownership of
 * `m`. */
void neap_unicast_on_data(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up);
/* Adds `m` to the open receive window, or drops it if it is a duplicate or does not fit. Appends
 * the messages that are now deliverable to `up`. Takes ownership of `m`. */
void neap_unicast_store(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, struct neap_batch *up);
/* Moves messages from the receive window to `up`, in order, until one is missing. For each
 * synchronous (RSVP) message, tells the rsvp layer that all earlier messages have arrived. That
 * notification is skipped for message `seqno`, because the caller has already sent it. */
void neap_unicast_deliver_ready(
  struct unicast *u, struct peer *p, uint64_t seqno, struct neap_batch *up);
/* Tells flow control how many bytes are buffered behind a gap, if that has changed. */
void neap_unicast_notify_backlog(struct unicast *u, struct peer *p);
/* The callbacks of unicast.repair. */
extern const struct neap_repair_ops neap_unicast_repair_ops;
/* Processes the congestion probe `m`. */
void neap_unicast_on_probe(struct unicast *u, struct peer *p, const struct neap_msg *m);
/* Records that the sender of the open connection has sent up to `seqno`; see neap_gaps_learn(). */
void neap_unicast_learn_seqno(struct unicast *u, struct peer *p, uint64_t seqno, bool is_idle);
/* Acks now, and again when the application has processed message `seqno`. */
void neap_unicast_on_ack_request(struct unicast *u, struct peer *p, uint64_t seqno);
/* Called when the application has processed more of the peer's messages. Sends or schedules an ack.
 * If closing the connection had to wait for those messages, tries to close it again. */
void neap_unicast_on_applied(struct unicast *u, struct peer *p);
/* Timer callback that sends a delayed ack. */
neap_timer_fn neap_unicast_on_ack_timer;

/* ---- link.c ---- */

/* Takes the reliable messages to other members out of `batch`, and sends them on their links. */
void neap_unicast_route(struct unicast *u, struct neap_batch *batch);
/* Finds out whether `peer` (may be NULL) is the newest address of its name, if that is unknown. */
void neap_unicast_challenge(struct unicast *u, struct neap_peer *peer);
/* Makes `newest`, which has acked its last challenge, the address of its name. */
void neap_unicast_confirm(struct unicast *u, struct peer *newest);
/* Counts an unanswered retransmission, and searches for a newer address. */
void neap_unicast_on_link_timeout(struct unicast *u, struct peer *p);

/* ---- jgroups.c ---- */

/* Returns how many more messages the peer of `pacer` has room for, or UINT64_MAX if unlimited. */
uint64_t neap_unicast_jgroups_window(const struct neap_pacer *pacer);

/* ---- unicast.c ---- */

/* Returns the mode (ack or nak) for sending to `p`. This is the configured mode, except that ack
 * mode is always used for the local member and for a peer that cannot switch modes. */
enum neap_uni_mode neap_unicast_send_mode(const struct peer *p);
/* Tells the peer the connection's mode (ack or nak) in a reliable, ordered MODE message. */
void neap_unicast_send_mode_msg(struct unicast *u, struct peer *p);
/* Adds the header that a Neap receiver needs in order to open the connection at message `m`. The
 * header carries the connection's original id, its mode (ack or nak) and its number of mode changes
 * (the epoch). It is omitted if the connection has always had the same id and been in ack mode. */
void neap_unicast_put_epoch(struct unicast *u, struct peer *p, struct neap_msg *m);
/* True if `m` announces a switch between ack and nak mode. Such a message has a seqno like data,
 * but this layer consumes it instead of passing it up. */
bool neap_unicast_is_mode(const struct unicast *u, const struct neap_msg *m);
/* Switches the incoming connection to the mode (ack or nak) that the MODE message `m` announces,
 * and arranges a prompt ack for `m`. Call this only after all messages before `seqno` have been
 * delivered. Takes ownership of `m`. */
void neap_unicast_on_mode(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno);
/* Switches the incoming connection to `mode` (ack or nak). `epoch` is the sender's count of mode
 * changes; the call does nothing unless it is newer than the last one adopted. */
void neap_unicast_adopt_mode(struct unicast *u, struct peer *p, uint32_t epoch, uint8_t mode);

#endif
