/* Private state and functions of the unicast layer. unicast.c describes the protocol.
 *
 * Functions that take a batch `up` append deliverable messages to it; the caller passes it up.
 * Message and header arguments are borrowed unless stated otherwise. Times are in nanoseconds. */

#ifndef NEAP_LAYERS_UNICAST_H
#define NEAP_LAYERS_UNICAST_H

#include "base/seqno.h"
#include "core/layer.h"
#include "core/window.h"
#include "schema/protocols.h"
#include "wire/seqno_list.h"

/* Capacity of a window in seqnos. It covers the maximum window_messages plus the 65,536 fragments
 * that one message can have. Slots are allocated on demand. */
enum { NEAP_UNI_SEQNOS = 1 << 18 };

/* Number of connection ids. They are 15 bits wide and wrap around. */
enum { NEAP_UNI_CONNS = 1 << 15 };

/* Message types of the extension header, which only Neap members receive. */
enum neap_uni_ext_type {
  NEAP_UNI_MODE = 1,     /* Switch between ack and nak mode; has a seqno like DATA. */
  NEAP_UNI_STABLE = 2,   /* Ack in nak mode: processed up to `low`, seen up to `high`. */
  NEAP_UNI_EMPTY = 3,    /* The send window is empty; the next seqno is `high` + 1. */
  NEAP_UNI_NONE = 4,     /* Response to a sync request: the sender has no open connection. */
  NEAP_UNI_SYNC = 5,     /* The receiver asks to resynchronize the connection. */
  NEAP_UNI_SYNC_OK = 6,  /* Handshake response: new connection id and window bounds. */
  NEAP_UNI_SYNC_ACK = 7, /* The receiver confirms SYNC_OK. */
  /* Accompanies a DATA message flagged `first`. It tells the receiver the id with which the
   * connection was opened, and whether it is in ack or nak mode. */
  NEAP_UNI_EPOCH = 8,
};

/* Values are sent on the wire and index the choices of the `retransmission` attribute. */
enum neap_uni_mode {
  NEAP_UNI_ACK_MODE, /* Prompt acks; the sender retransmits when one is overdue. */
  /* Infrequent acks. They save traffic, but the sender takes longer to notice that its last message
   * was lost. */
  NEAP_UNI_NAK_MODE,
};

/* Resynchronization methods, in the order of the `sync` attribute's choices. */
enum neap_uni_sync { NEAP_UNI_TIMESTAMP, NEAP_UNI_HANDSHAKE };

/* Connection id in a SYNC from a receiver that knows no connection. */
enum { NEAP_UNI_NO_CONN = -1 };

/* Maximum number of unacked mode change messages per connection. At this limit, further changes of
 * the `retransmission` parameter are refused. These messages need their own limit because a full
 * send window does not block them. The value is arbitrary but far below NEAP_UNI_SEQNOS. */
enum { NEAP_UNI_MAX_UNACKED_MODES = 1024 };

/* The outgoing connection to a peer. */
struct send_conn {
  struct neap_window window; /* Unacked messages; low: highest acked, high: highest sent. */
  uint16_t conn;             /* Connection id. Kept after closing, to derive the next id. */
  uint16_t base;             /* Original connection id; resynchronization changes only `conn`. */
  uint8_t mode;              /* enum neap_uni_mode */
  uint32_t epoch;            /* Number of mode changes on this connection. */
  uint64_t mode_seqno;       /* Seqno of the newest unacked MODE message, or 0. */
  /* Number of MODE messages (switches between ack and nak mode) sent. Reset to 0 when the newest
   * one is acked. */
  uint32_t unacked_modes;
  bool open;
  bool was_opened;        /* A connection has existed, so `conn` is valid. */
  bool mark_next_first;   /* Flag the next message as `first`, where the receiver must start. */
  bool confirmed;         /* The peer has responded under the current connection id. */
  bool has_stamp;         /* A timestamp has been received from the peer. */
  uint32_t stamp;         /* Newest timestamp in the peer's acks and sync requests. */
  uint64_t last_used;     /* Time of the last send, excluding retransmissions. */
  uint64_t xmit_deadline; /* If the peer is outside the view, retransmit only until this time. */
  uint64_t last_progress; /* Time of the last send, purge or tail retransmission. */
  uint64_t backoff;       /* Current retransmission timeout, or 0 to derive it from the RTT. */
  /* The message being timed for an RTT sample (0: none), and when it was sent. */
  uint64_t rtt_seqno, rtt_start;
  /* Time and seqno range of the last NAK that this sender answered, to detect duplicate NAKs. */
  uint64_t last_nak_at, last_nak_from, last_nak_to;
  bool syncing;           /* SYNC_OK was sent and is not yet confirmed. */
  uint32_t nonce;         /* Nonce of the latest handshake, or 0. */
  uint64_t sync_deadline; /* Time at which SYNC_OK is no longer retransmitted. */
  /* Total bytes and messages that have entered (`charged`) and left (`freed`) the send window. */
  struct neap_gate_position charged, freed;
  struct neap_timer tail_timer; /* Retransmits the last message or SYNC_OK. */
};

/* What a receiver retains of a closed connection in order to recognize duplicates. */
struct tombstone {
  uint16_t conn;
  uint8_t mode;
  uint32_t epoch;
  uint64_t applied, expires_at;
};

/* The incoming connection from a peer. */
struct recv_conn {
  struct neap_window window;      /* Buffers the messages that arrived out of order. */
  struct neap_receipts *receipts; /* Owned. Tracks how far the application has processed. */
  /* `conn` is the sender's current connection id, which a resynchronization can change. `base` is
   * the id with which the connection was opened. */
  uint16_t conn, base;
  uint8_t mode; /* enum neap_uni_mode */
  /* The sender numbers its switches between ack and nak mode. This is the one that set `mode`. */
  uint32_t epoch;
  bool open;
  bool closing;                  /* Close once no message is buffered or being processed. */
  bool sender_closed;            /* The sender has closed, so gaps will never be filled. */
  bool naks_suspended;           /* Send no NAKs: the peer is a silent non-member. */
  uint64_t highest_known;        /* Highest seqno known to exist, even if it was dropped. */
  uint64_t highest_requested;    /* Highest seqno covered by a first NAK; retries stop here. */
  uint64_t highest_acked;        /* Seqno in the last ack sent. */
  uint64_t ack_at_seqno;         /* Ack once the application has processed this; 0: unset. */
  uint64_t bytes_since_ack;      /* Payload bytes delivered since the last ack. */
  uint64_t backoff;              /* NAK retry interval; 0: derive it from the RTT. */
  uint64_t hd_at_last_nak;       /* window.hd at the last NAK, to detect progress. */
  uint64_t rtt_seqno, rtt_start; /* Seqno and time of the NAK being timed; seqno 0: none. */
  /* When the last data message arrived, or when closing was last postponed because messages were
   * still unprocessed. */
  uint64_t last_used;
  struct neap_timer nak_timer, nak_retry_timer, ack_timer;

  bool has_tombstone;
  struct tombstone tombstone;

  struct neap_batch early;  /* Owned. Messages that arrived before their connection opened. */
  bool syncing;             /* Keep asking for the first seqno even if `early` is empty. */
  uint64_t last_sync_at;    /* Time of the last request for the first seqno, or 0. */
  uint32_t stamp;           /* Logical timestamp of the last sync request. */
  uint32_t nonce;           /* Nonce of the handshake in progress, or 0. */
  uint32_t completed_nonce; /* Nonce of the last completed handshake, or 0. */
  uint32_t sync_attempts;
  struct neap_timer sync_timer;
};

struct peer {
  struct neap_peer *peer; /* Borrowed; NULL until this state is initialized. */
  uint8_t variant;        /* Header variant the peer last sent (UNICAST3 or 4); used for sending. */
  uint8_t mode;           /* Configured mode (ack or nak) for sending to this peer. */
  bool is_member;         /* The peer is in the current view. */
  bool held;              /* neap_peer_hold keeps this state alive outside the view. */
  uint64_t left_at;       /* Time the peer left the view, or was first seen. */
  uint64_t rtt, rtt_var;  /* Smoothed round-trip time and mean deviation; 0: no sample yet. */
  struct send_conn out;
  struct recv_conn in;
  struct neap_timer expiry_timer;
};

struct unicast {
  struct neap_layer layer;
  /* Parameters; unicast_attrs documents these and the metrics. */
  uint64_t retransmission, mode_timeout, sync;
  uint64_t window_messages, window_bytes, xmit_interval, gap_delay, tail_delay, ack_delay;
  uint64_t stable_interval, ack_threshold, max_xmit_req_size, sync_min_interval, max_buffered_early;
  uint64_t first_seqno, first_conn_id, first_timestamp;
  uint64_t conn_expiry_timeout, conn_close_timeout, max_retransmit_time;
  /* Gauges. */
  uint64_t unacked, unacked_bytes, buffered, buffered_early, send_connections, receive_connections,
    mode_pending;
  /* Counters. */
  uint64_t sent, received, looped_back, acks_sent, acks_received, xmit_rsps_sent, tail_xmits;
  uint64_t xmit_reqs_sent, xmit_reqs_received, first_seqno_reqs_sent, first_seqno_reqs_received,
    first_seqno_rsps_sent;
  uint64_t syncs_sent, syncs_received, mode_changes, peer_mode_changes, mode_changes_completed;
  uint64_t duplicates, stale, dropped_backpressure, dropped_out_of_window, dropped_early, resets,
    send_connections_closed, receive_connections_closed, window_skips, malformed;

  uint64_t max_bytes;    /* Effective window_bytes; computed if that is `auto`. */
  bool reconfig_pending; /* A change of `retransmission` awaits its reconfig_done event. */
  struct neap_timer mode_timer;
  uint32_t stamp; /* Logical timestamp of the last ack or sync request sent to any peer. */
  /* Bytes passed up in turn number `delivery_turn` (a turn is one run of the stack). They have not
   * reached the application's queue, so neap_rx_space does not reflect them yet. */
  uint64_t bytes_this_turn, delivery_turn;
  /* Owned. Occupies the window slots of OOB messages that have already been delivered. */
  struct neap_msg *placeholder;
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

/* True if `m` has an RSVP flag. Such messages cause `sent` and `stored` events. */
static inline bool has_rsvp_flag(const struct neap_msg *m)
{
  return (m->flags & (NEAP_RSVP | NEAP_RSVP_NB)) != 0;
}

/* Makes `timer` fire within `delay`. The timer may already be running because of background traffic
 * such as heartbeats, in which case the simulator does not wait for it. If regular traffic now
 * needs the timer, it is restarted so that the simulator does wait. */
static inline void arm_timer(struct neap_layer *layer, struct neap_timer *timer, uint64_t delay)
{
  if (timer->armed && timer->background_now && !timer->background &&
      !neap_world_of(layer)->background) {
    uint64_t left = timer->at > neap_now(layer) ? timer->at - neap_now(layer) : 0;
    neap_timer_start(layer, timer, left < delay ? left : delay);
  }
  neap_timer_reduce(layer, timer, delay);
}

/* Returns the peer's smoothed RTT, or 3 ms (a generous guess for a LAN) before the first sample. */
static inline uint64_t neap_unicast_rtt_estimate(const struct peer *p)
{
  return p->rtt ? p->rtt : NEAP_MS(3);
}

/* True if the connection is open and has unacked messages. */
static inline bool neap_unicast_has_unacked(const struct send_conn *out)
{
  return out->open && out->window.low != out->window.high;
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
/* Adds a round-trip time sample to the peer's estimate. */
void neap_unicast_update_rtt(struct peer *p, uint64_t sample);

/* Opens the outgoing connection, which must be closed, under the next connection id. */
void neap_unicast_open_send(struct unicast *u, struct peer *p);
/* Closes the outgoing connection if it is open. Emits connection_reset if this discards unacked
 * messages. With `notify_peer`, sends CLOSE to a peer that is in the view. */
void neap_unicast_close_send(struct unicast *u, struct peer *p, bool notify_peer);
/* Handles the sender's announcement of where its send window starts. Opens the incoming connection
 * at that seqno, or skips ahead to it if the connection is already open. Appends the messages that
 * become deliverable to `up`. The caller must have rejected outdated connection ids. */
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
/* Sets the peer's expiry timer to its earliest deadline. */
void neap_unicast_schedule_expiry(struct unicast *u, struct peer *p);
/* Closes the incoming connection, and the outgoing one if it has no unacked messages. */
void neap_unicast_expire(struct unicast *u, struct peer *p);
/* Handles a new view: records which peers are members, and creates the state for new members. */
void neap_unicast_on_view(struct unicast *u);
/* The class's peer_gone callback: frees the peer's messages and stops its timers. */
void neap_unicast_peer_gone(struct neap_layer *layer, struct neap_peer *peer, void *state);

/* Buffers a message of an unknown connection, or drops it if the buffer is full, and schedules a
 * request for the sender's first seqno. Takes ownership of `m`. */
void neap_unicast_buffer_early(struct unicast *u, struct peer *p, struct neap_msg *m);
/* Asks for the sender's first seqno immediately, even if the incoming connection is open. */
void neap_unicast_sync_now(struct unicast *u, struct peer *p);
/* Handles SEND_FIRST_SEQNO: tells the receiver where the send window starts. Ignores the request
 * unless its timestamp, `stamp`, is newer than the last one received from this peer. */
void neap_unicast_on_send_first(struct unicast *u, struct peer *p, uint32_t stamp);
/* Handles EMPTY (the sender has no unacked messages): starts the receive window after the sender's
 * highest seqno. */
void neap_unicast_on_empty(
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
/* Handles SYNC_ACK: stops the retransmission of SYNC_OK. */
void neap_unicast_on_sync_ack(
  struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext);

/* ---- sender.c ---- */

/* Adds a DATA header with the next seqno and stores a new reference to `m` in the send window.
 * The caller keeps its reference and passes the message down. */
void neap_unicast_send(struct unicast *u, struct peer *p, struct neap_msg *m);
/* Handles a unicast from this member to itself. Stores `m` in the send window, taking ownership.
 * Appends a copy to `up` for delivery, unless `m` is marked NEAP_NO_LOOPBACK. */
void neap_unicast_loopback(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up);
/* Gives back the send window space reserved for an unreliable message, which is never stored. */
void neap_unicast_refund_charge(struct unicast *u, struct neap_msg *m);
/* Lets the application send up to one window beyond the messages that the peer has acked. */
void neap_unicast_update_gate(struct unicast *u, struct peer *p);
/* Frees sent messages up to and including `seqno`. Blocked sends resume only after
 * neap_unicast_update_gate(). */
void neap_unicast_purge(struct unicast *u, struct peer *p, uint64_t seqno);
/* Checks the timestamp of an ack or sync request from the peer. If it is newer than all earlier
 * ones, records it and returns true. Otherwise counts the message as stale and returns false. */
bool neap_unicast_accept_stamp(struct unicast *u, struct send_conn *out, uint32_t stamp);
/* Applies a validated ack: purges up to `seqno` and updates the RTT, the send limit and the
 * retransmission timer. */
void neap_unicast_apply_ack(struct unicast *u, struct peer *p, uint64_t seqno);
/* Handles an ACK of the messages up to `seqno`. Ignores it and returns false if `conn` is not the
 * open connection, `seqno` was never sent, or the timestamp `stamp` is no newer than the last. */
bool neap_unicast_on_ack(
  struct unicast *u, struct peer *p, uint16_t conn, uint32_t stamp, uint64_t seqno);
/* Handles STABLE, the ack of nak mode. Also retransmits the last message if the receiver has not
 * seen it. */
void neap_unicast_on_stable(struct unicast *u, struct peer *p, const struct neap_uni_ext_hdr *ext);
/* Handles XMIT_REQ: retransmits the seqnos listed in the body of `m`. */
void neap_unicast_on_nak(struct unicast *u, struct peer *p, const struct neap_msg *m);
/* Tells the receiver at which seqno to start, by resending the lowest unacked message. Sends an
 * EMPTY message instead if all are acked, or a NONE message if no connection is open. Those two
 * echo `stamp`: the timestamp of the receiver's request for the first seqno, or 0 if none. */
void neap_unicast_send_window_start(struct unicast *u, struct peer *p, uint32_t stamp);
/* Describes the outgoing connection (ids, mode and window bounds) to the receiver in an EMPTY, NONE
 * or SYNC_OK message. `stamp` and `nonce` echo the request, or are 0. */
void neap_unicast_send_status(
  struct unicast *u, struct peer *p, enum neap_uni_ext_type type, uint32_t stamp, uint32_t nonce);
/* Retransmits the last message. The connection must have unacked messages. */
void neap_unicast_resend_tail(struct unicast *u, struct peer *p);
/* Starts the retransmission timer if a message or SYNC_OK is unacked and may still be
 * retransmitted. */
void neap_unicast_arm_tail_timer(struct unicast *u, struct peer *p);
/* Timer callback that retransmits the last message, or SYNC_OK, when its ack is overdue. */
neap_timer_fn neap_unicast_on_tail_timer;

/* ---- receiver.c ---- */

/* Fast path for a batch of consecutive regular messages. On true, the caller passes the batch up.
 * On false, the batch is untouched and must be processed message by message. */
bool neap_unicast_try_fast_path(struct unicast *u, struct peer *p, struct neap_batch *batch);
/* Handles a DATA message, and appends the messages that become deliverable to `up`. A message with
 * the `first` flag opens the incoming connection. Takes ownership of `m`. */
void neap_unicast_on_data(
  struct unicast *u, struct peer *p, struct neap_msg *m, struct neap_batch *up);
/* Adds `m` to the open receive window, or drops it if it is a duplicate or does not fit. Appends
 * the messages that are now deliverable to `up`. Takes ownership of `m`. */
void neap_unicast_store(
  struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno, struct neap_batch *up);
/* Delivers buffered messages up to the next gap. Sends a `stored` event for each RSVP message among
 * them except message `seqno`, which the caller has already reported. */
void neap_unicast_deliver_ready(
  struct unicast *u, struct peer *p, uint64_t seqno, struct neap_batch *up);
/* Starts a NAK timer if messages are missing, and otherwise stops both NAK timers. */
void neap_unicast_update_nak_timers(struct unicast *u, struct peer *p);
/* Sends a NAK for the missing messages immediately, unless the application's queue is full. */
void neap_unicast_nak_now(struct unicast *u, struct peer *p);
/* Called when the application has processed more of the peer's messages. Sends or schedules an ack.
 * If closing the connection had to wait for those messages, tries to close it again. */
void neap_unicast_on_applied(struct unicast *u, struct peer *p);
/* Callbacks of the NAK and ack timers in recv_conn. */
neap_timer_fn neap_unicast_on_nak_timer, neap_unicast_on_nak_retry_timer, neap_unicast_on_ack_timer;

/* ---- unicast.c ---- */

/* Returns the mode for sending to `p`: always ack for the local member and JGroups members. */
enum neap_uni_mode neap_unicast_send_mode(const struct peer *p);
/* Counts the peers that have not yet acked a switch between ack and nak mode, and stores the count
 * in u->mode_pending. Completes the switch if there are none. */
void neap_unicast_update_mode_pending(struct unicast *u);
/* Adds an extension header with the connection's original id, mode and mode change count (epoch) to
 * a message flagged `first`. Omits it if all three have their default values. */
void neap_unicast_put_epoch(struct unicast *u, struct peer *p, struct neap_msg *m);
/* True if `m` is an ack/nak mode change, which has a seqno but is never passed up. */
bool neap_unicast_is_mode(const struct unicast *u, const struct neap_msg *m);
/* Handles a MODE message, with which the sender switches between ack and nak mode. All earlier
 * seqnos must have been delivered. Takes ownership of `m`. */
void neap_unicast_on_mode(struct unicast *u, struct peer *p, struct neap_msg *m, uint64_t seqno);
/* Switches the incoming connection to `mode` (ack or nak). `epoch` is the sender's count of mode
 * changes; the call does nothing unless it is newer than the last one adopted. */
void neap_unicast_adopt_mode(struct unicast *u, struct peer *p, uint32_t epoch, uint8_t mode);

#endif
