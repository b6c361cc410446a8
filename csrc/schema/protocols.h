/* Ids and header layouts of all known protocols.
 *
 * JGroups headers carry no length, so a packet can only be decoded if all its headers are known.
 * This file therefore includes protocols that Neap does not implement. Ids below 1024 and their
 * layouts follow the JGroups 5 wire format. The others are Neap extensions, which are sent only to
 * Neap members. */

#ifndef NEAP_SCHEMA_PROTOCOLS_H
#define NEAP_SCHEMA_PROTOCOLS_H

#include "schema/header.h"

/* ---- ids ---- */

/* JGroups protocol ids. */
enum neap_protocol {
  NEAP_P_FD_SOCK_OLD = 2,
  NEAP_P_FRAG = 4,
  NEAP_P_PING = 5,
  NEAP_P_MPING = 6,
  NEAP_P_FILE_PING = 8,
  NEAP_P_TCPPING = 9,
  NEAP_P_TCPGOSSIP = 10,
  NEAP_P_VERIFY_OLD = 11,
  NEAP_P_GMS = 12,
  NEAP_P_STABLE = 13,
  NEAP_P_STATE_TRANSFER = 14,
  NEAP_P_COMPRESS = 15,
  NEAP_P_SEQUENCER = 19,
  NEAP_P_FD_ALL_1 = 20,
  NEAP_P_FD_ALL_2 = 21,
  NEAP_P_STATE = 24,
  NEAP_P_STATE_SOCK = 25,
  NEAP_P_MFC = 30,
  NEAP_P_UFC = 31,
  NEAP_P_MERGE = 38,
  NEAP_P_RSVP = 39,
  NEAP_P_NAKACK2 = 41,
  NEAP_P_UNICAST3 = 48,
  NEAP_P_SEQUENCER_2 = 53,
  NEAP_P_TP = 57,
  NEAP_P_DNS_PING = 61,
  NEAP_P_FRAG_3 = 62,
  NEAP_P_FRAG_4 = 69,
  NEAP_P_FD_ALL = 70,
  NEAP_P_FD_SOCK = 71,
  NEAP_P_VERIFY = 72,
  NEAP_P_JDBC_PING = 75,
  NEAP_P_NAKACK3 = 76,
  NEAP_P_NAKACK4 = 77,
  NEAP_P_UNICAST4 = 78,
  NEAP_P_CORRELATOR = 200,
  NEAP_P_FORK = 203,
};

/* The role of a JGroups protocol. Protocols with the same role are alternatives. */
enum neap_role {
  NEAP_ROLE_OTHER,
  NEAP_ROLE_DISCOVERY,
  NEAP_ROLE_FD_SOCK,
  NEAP_ROLE_FD_ALL,
  NEAP_ROLE_VERIFY,
  NEAP_ROLE_NAKACK,
  NEAP_ROLE_UNICAST,
  NEAP_ROLE_STABLE,
  NEAP_ROLE_MFC,
  NEAP_ROLE_UFC,
  NEAP_ROLE_FRAG,
  NEAP_ROLE_SEQUENCER,
  NEAP_ROLE_RSVP,
  NEAP_ROLE_STATE,
  NEAP_ROLES,
};

/* Ids of extension headers, used as both protocol and class id. Never renumber them. */
enum neap_ext_protocol {
  /* The nakack extension announces switches between NAK and ack mode, messages that can no longer
   * be retransmitted, and receive window sizes. */
  NEAP_EXT_NAKACK = 1024,
  /* The unicast extension switches a connection between ack and NAK mode, carries acks in NAK mode,
   * and resynchronizes connections. */
  NEAP_EXT_UNICAST = 1025,
  /* The rsvp extension tells receivers when to ack, and gives each request a unique number. */
  NEAP_EXT_RSVP = 1026,
  /* The gms extension tells a joiner which senders use NAKs or acks, identifies the view in a view
   * ack, and tells a member that it was excluded. */
  NEAP_EXT_GMS = 1027,
  NEAP_EXT_FC = 1028,            /* reserved for flow control */
  NEAP_EXT_STATE = 1029,         /* chunked state transfer */
  NEAP_EXT_STABLE = 1030,        /* on-demand stability rounds */
  NEAP_EXT_SETTINGS = 1032,      /* group-wide configuration changes */
  NEAP_EXT_PING = 1031,          /* view size in discovery responses */
  NEAP_EXT_MERGE = 1033,         /* link evidence for merges */
  NEAP_EXT_TP = 1035,            /* path checks and packet segments */
  NEAP_EXT_FD_ALL = 1034,        /* monitoring of links */
  NEAP_EXT_FLUSH = 1036,         /* view and position of a multicast */
  NEAP_EXT_FLUSH_CONTROL = 1037, /* the flush protocol */
  NEAP_EXT_SEQUENCER = 1038,     /* total order */
  NEAP_EXT_FLUSH_VERSION = 1039, /* view and version of the layers */
  NEAP_EXT_RAFT = 1040,          /* the replicated log */
  NEAP_EXT_TIMESTAMP = 1041,     /* measuring the latency of deliveries */
  NEAP_EXT_FIFO = 1100,
  NEAP_EXT_FIFO_LUA = 1101,
  /* The CHECK ids belong to the test layers that verify ordering, reassembly and synchronous
   * sends. */
  NEAP_EXT_CHECK_FIFO = 1110,
  NEAP_EXT_CHECK_FRAG = 1111,
  NEAP_EXT_CHECK_RSVP = 1112,
};

/* JGroups class ids of the headers that determine how a payload is decoded. */
enum { NEAP_PING_CLASS = 53, NEAP_GMS_CLASS = 55, NEAP_MERGE_CLASS = 75 };

/* ---- field lists ---- */

/* Transport header, present on every message. */
#define NEAP_TP_HDR(FIELD, WHEN)                                                                   \
  FIELD(ascii, cluster, "cluster name")                                                            \
  FIELD(i8, flag, "0 normal message, 1 RTT request, 2 RTT response")                               \
  WHEN(i32, index, flag, NEAP_BITS(0x7f), "index of the RTT ping")
NEAP_HEADER(neap_tp_hdr, NEAP_TP_HDR)

/* A message from one Neap transport to another, always alone in its packet. */
#define NEAP_TP_EXT_HDR(FIELD, WHEN)                                                               \
  FIELD(u8, type,                                                                                  \
    "1 path query, 2 path report, 3 padding, 4 segment, 5 refusal, 6 unreachable, 7 leaving, "     \
    "8 size notice, 9 size missed, 10 signature request, 11 signature, 12 alive")                  \
  WHEN(u8, index, type, NEAP_TP_NUMBERED, "round of the check, or index of the segment")           \
  WHEN(u16, size, type, NEAP_IN(2) | NEAP_IN(4) | NEAP_IN(8),                                      \
    "largest unicast received, or size of a whole packet")                                         \
  WHEN(u16, multicast_size, type, NEAP_IN(2), "largest multicast received")                        \
  WHEN(u32, id, type, NEAP_TP_NUMBERED, "id of the check, or hash of the packet")                  \
  WHEN(u8, count, type, NEAP_IN(4), "total number of segments")                                    \
  WHEN(flag, multicast, type, NEAP_IN(1) | NEAP_IN(2) | NEAP_IN(8),                                \
    "a multicast is requested, or was sent")                                                       \
  WHEN(addr, refused, type, NEAP_IN(5), "physical address that has refused a datagram")            \
  WHEN(addr, source, type, NEAP_IN(6), "address from which the receiver's packets arrive")
#define NEAP_TP_NUMBERED (NEAP_IN(1) | NEAP_IN(2) | NEAP_IN(4))
NEAP_HEADER(neap_tp_ext_hdr, NEAP_TP_EXT_HDR)

enum {
  NEAP_TP_QUERY = 1,
  NEAP_TP_REPORT = 2,
  NEAP_TP_PADDING = 3,
  NEAP_TP_SEGMENT = 4,
  NEAP_TP_REFUSAL = 5,
  NEAP_TP_UNREACHABLE = 6,
  NEAP_TP_LEAVING = 7,
  NEAP_TP_NOTICE = 8,
  NEAP_TP_MISSED = 9,
  NEAP_TP_SIGNATURE_REQ = 10,
  NEAP_TP_SIGNATURE = 11,
  NEAP_TP_ALIVE = 12,
};

/* Discovery request or response. The payload is a list of NEAP_PING_RECORD. */
#define NEAP_PING_HDR(FIELD, WHEN)                                                                 \
  FIELD(i8, type, "1 request, 2 response")                                                         \
  FIELD(str, cluster, "cluster name; null in a response")                                          \
  FIELD(flag, initial, "true if the requester has not joined yet")
NEAP_HEADER(neap_ping_hdr, NEAP_PING_HDR)

enum { NEAP_PING_REQUEST = 1, NEAP_PING_RESPONSE = 2 };

/* Extension of a discovery response, which lets a joiner prefer the largest group. */
#define NEAP_PING_EXT_HDR(FIELD, WHEN) FIELD(cint, members, "size of the responder's view")
NEAP_HEADER(neap_ping_ext_hdr, NEAP_PING_EXT_HDR)

/* Discovery record (PingData in JGroups). It is part of a payload, but uses the header codec. */
#define NEAP_PING_RECORD(FIELD, WHEN)                                                              \
  FIELD(addr, member, "member that the record describes")                                          \
  FIELD(i8, bits, "1 has joined, 2 is coordinator")                                                \
  FIELD(str, name, "logical name")                                                                 \
  FIELD(addr, physical_addr, "physical address of the member")                                     \
  FIELD(addrs, wanted, "members that should respond; null for all")
NEAP_HEADER(neap_ping_record, NEAP_PING_RECORD)

/* Group membership. Views and digests are in the payload, see wire/payload.h. */
#define NEAP_GMS_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, "message type (enum neap_gms_type)")                                             \
  FIELD(i16, bits, "4 merge id present, 16 merge rejected")                                        \
  FIELD(addr, member, "joiner, leaver or merge leader")                                            \
  WHEN(addr, initiator, bits, NEAP_BITS(4), "member that started the merge")                       \
  WHEN(i32, merge, bits, NEAP_BITS(4), "merge id, unique per initiator")
NEAP_HEADER(neap_gms_hdr, NEAP_GMS_HDR)

enum neap_gms_type {
  NEAP_GMS_JOIN_REQ = 1,
  NEAP_GMS_JOIN_RSP = 2,
  NEAP_GMS_LEAVE_REQ = 3,
  NEAP_GMS_LEAVE_RSP = 4,
  NEAP_GMS_VIEW = 5,
  NEAP_GMS_MERGE_REQ = 6,
  NEAP_GMS_MERGE_RSP = 7,
  NEAP_GMS_INSTALL_MERGE = 8,
  NEAP_GMS_CANCEL_MERGE = 9,
  NEAP_GMS_VIEW_ACK = 10,
  NEAP_GMS_JOIN_STATE = 11,
  NEAP_GMS_GET_DIGEST = 13,
  NEAP_GMS_DIGEST_RSP = 14,
  NEAP_GMS_INSTALL_DIGEST = 15,
  NEAP_GMS_GET_VIEW = 16,
};

/* Flags in the `bits` field of the GMS header. */
enum { NEAP_GMS_HAS_MERGE_ID = 4, NEAP_GMS_MERGE_REJECTED = 16 };

/* Neap's extension of the GMS header. Type EPOCHS accompanies a join response and gives each
 * sender's retransmission mode. INSTALLED accompanies a view ack. EXCLUDED is sent on its own, to a
 * member that was removed from the view. MERGE accompanies a merge response or merge view. LINEAGE
 * confirms a merge view; LINEAGE_REQ also wants a reply. NAMES accompanies a view with joiners.
 * DETAILS describes one member, on its own or with a join request. DETAILS_REQ asks for that.
 * LEAVERS is sent on its own, just before a view that removes leavers. REASONS takes the place of
 * NAMES with a view that excludes members; release 0.3 skips it, and looks any names up. */
#define NEAP_GMS_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type,                                                                                  \
    "1 epochs, 2 installed, 3 excluded, 4 merge, 5 lineage, 6 lineage request, 7 names, "          \
    "8 details, 9 details request, 10 leavers, 11 reasons")                                        \
  WHEN(bytes, epochs, type, NEAP_IN(1) | NEAP_IN(4), "u32 epoch and u8 mode per digest entry")     \
  WHEN(bytes, names, type, NEAP_IN(1) | NEAP_IN(7) | NEAP_IN(11),                                  \
    "u8 length (0 if omitted) and name of each of the view's last members")                        \
  WHEN(clong, number, type, NEAP_IN(2) | NEAP_IN(3), "number of the installed or excluding view")  \
  WHEN(addr, creator, type, NEAP_IN(3), "creator of the excluding view")                           \
  WHEN(addrs, members, type, NEAP_IN(3), "members of the excluding view")                          \
  WHEN(clong, lineage, type, NEAP_IN(1) | NEAP_IN(4) | NEAP_IN(5) | NEAP_IN(6),                    \
    "identifies the last merge view in the ancestry of the sender's view")                         \
  WHEN(clong, founder, type, NEAP_IN(1) | NEAP_IN(4), "identifies the founder of the group")       \
  WHEN(clong, age, type, NEAP_IN(1) | NEAP_IN(4), "nanoseconds since the group was founded")       \
  WHEN(clong, priority, type, NEAP_IN(4), "gms.merge_priority of the sender")                      \
  WHEN(addrs, leavers, type, NEAP_IN(10), "the removed members that have asked to leave")          \
  WHEN(bytes, reasons, type, NEAP_IN(11), "address, u8 length and reason of excluded members")     \
  WHEN(addr, member, type, NEAP_IN(8) | NEAP_IN(9), "the member that is described or asked about") \
  WHEN(addr, physical_addr, type, NEAP_IN(8), "its IP address and port; null if unknown")          \
  WHEN(bytes, metadata, type, NEAP_IN(8), "its metadata; null if it has none or that is unknown")
NEAP_HEADER(neap_gms_ext_hdr, NEAP_GMS_EXT_HDR)

enum {
  NEAP_GMS_EPOCHS = 1,
  NEAP_GMS_INSTALLED = 2,
  NEAP_GMS_EXCLUDED = 3,
  NEAP_GMS_MERGE = 4,
  NEAP_GMS_LINEAGE = 5,
  NEAP_GMS_LINEAGE_REQ = 6,
  NEAP_GMS_NAMES = 7,
  NEAP_GMS_DETAILS = 8,
  NEAP_GMS_DETAILS_REQ = 9,
  NEAP_GMS_LEAVERS = 10,
  NEAP_GMS_REASONS = 11,
};

/* Stability protocol. The payload is a digest. */
#define NEAP_STABLE_HDR(FIELD, WHEN)                                                               \
  FIELD(i8, type, "1 vote (gossip), 2 stability")                                                  \
  FIELD(view_id_opt, view, "id of the view that the digest refers to")
NEAP_HEADER(neap_stable_hdr, NEAP_STABLE_HDR)

enum { NEAP_STABLE_VOTE = 1, NEAP_STABLE_STABILITY = 2 };

/* Extension for on-demand stability rounds. A sender whose window is filling up sends WANTED to the
 * coordinator, which requests the members' digests with COLLECT. */
#define NEAP_STABLE_EXT_HDR(FIELD, WHEN)                                                           \
  FIELD(u8, type, "1 WANTED (start a round), 2 COLLECT (vote now)")                                \
  FIELD(view_id, view, "id of the sender's view")
NEAP_HEADER(neap_stable_ext_hdr, NEAP_STABLE_EXT_HDR)

enum { NEAP_STABLE_WANTED = 1, NEAP_STABLE_COLLECT = 2 };

/* JGroups STATE_TRANSFER, which sends the state in one message. */
#define NEAP_STATE_HDR(FIELD, WHEN)                                                                \
  FIELD(i8, type, "1 request, 2 response, 3 exception")                                            \
  FIELD(digest_opt, digest, "digest of the state provider")
NEAP_HEADER(neap_state_hdr, NEAP_STATE_HDR)

enum { NEAP_STATE_JGROUPS_REQ = 1, NEAP_STATE_JGROUPS_RSP = 2, NEAP_STATE_JGROUPS_EX = 3 };

/* Neap's chunked state transfer. Both sides identify a transfer by a number that the requester
 * assigns. */
#define NEAP_STATE_EXT_HDR(FIELD, WHEN)                                                            \
  FIELD(u8, type, "message type (enum neap_state_type)")                                           \
  FIELD(cint, number, "transfer number, assigned by the requester")                                \
  WHEN(u8, mode, type, NEAP_IN(1) | NEAP_IN(2), "0 applied, 1 barrier, 2 flush")                   \
  WHEN(clong, view, type, NEAP_IN(1) | NEAP_IN(2), "number of the sender's view")                  \
  WHEN(clong, total, type, NEAP_IN(3), "size of the state in bytes; 0 if unknown")                 \
  WHEN(clong, bytes, type, NEAP_IN(7), "total bytes consumed by the requester's application")      \
  WHEN(u8, code, type, NEAP_IN(5), "reason for the refusal (negated enum neap_code)")
NEAP_HEADER(neap_state_ext_hdr, NEAP_STATE_EXT_HDR)

enum neap_state_type {
  NEAP_STATE_REQUEST = 1, /* The requester asks for the state. */
  NEAP_STATE_DIGEST = 2,  /* The provider sends the digest at the start of the transfer. */
  NEAP_STATE_CHUNK = 3,   /* The provider sends one chunk of the state. */
  NEAP_STATE_END = 4,     /* The provider has sent all chunks; carries the final digest. */
  NEAP_STATE_REFUSE = 5,  /* The provider refuses or aborts the transfer. */
  /* The requester has received the multicasts that are newer than the transferred state. The
   * provider no longer needs to keep them from being purged. */
  NEAP_STATE_STORED = 6,
  NEAP_STATE_CHUNK_ACK = 7, /* The requester acks chunks, for flow control. */
  NEAP_STATE_CANCEL = 8,    /* The requester cancels the transfer. */
  NEAP_STATE_QUEUED = 9,    /* The request waits for its turn, or the provider is catching up. */
  NEAP_STATE_RENEW = 10,    /* The requester is still receiving multicasts, or is flushing. */
  /* The sender has waited for stall_timeout, and not because of the network. Its other unicasts
   * do not count as progress of the transfer. */
  NEAP_STATE_STALLED = 11,
};

/* JGroups STATE and STATE_SOCK, which send the state in chunks. */
#define NEAP_STREAM_STATE_HDR(FIELD, WHEN)                                                         \
  FIELD(i8, type, "1 request, 2 response, 3 part, 4 end, 5 exception")                             \
  FIELD(digest_opt, digest, "digest of the state provider")                                        \
  FIELD(ip_opt, physical_addr, "TCP address from which to fetch the state")
NEAP_HEADER(neap_stream_state_hdr, NEAP_STREAM_STATE_HDR)

/* Reliable multicast. The forms are NAKACK2, NAKACK3 and NAKACK4; NAKACK2 has no acks. */
#define NEAP_NAK_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, "1 message, 2 request, 3 retransmission, 4 highest seqno, 5 ack")                \
  WHEN(clong, seqno, type, NEAP_IN(1) | NEAP_IN(3) | NEAP_IN(4) | NEAP_IN(5), "multicast seqno")   \
  WHEN(addr, sender, type, NEAP_IN(2), "original sender of the requested messages")
NEAP_HEADER(neap_nak_hdr, NEAP_NAK_HDR)

enum neap_nak_type {
  NEAP_NAK_MSG = 1,
  NEAP_NAK_XMIT_REQ = 2,
  NEAP_NAK_XMIT_RSP = 3,
  NEAP_NAK_HIGHEST = 4,
  NEAP_NAK_ACK = 5,
};
enum neap_nak_form { NEAP_NAK_FORM_2, NEAP_NAK_FORM_3, NEAP_NAK_FORM_4 };

/* The fields of struct neap_checkpoint, for the set of header types `echoes` and the type
 * `checkpoint`. */
#define NEAP_CHECKPOINT_FIELDS(WHEN, echoes, checkpoint)                                           \
  WHEN(clong, time, type, echoes | NEAP_IN(checkpoint), "clock of the NAK's sender in ns")         \
  WHEN(clong, repairs, type, echoes | NEAP_IN(checkpoint), "retransmissions sent so far")          \
  WHEN(flag, deferred, type, NEAP_IN(checkpoint), "true if the NAK should be repeated")            \
  WHEN(u8, spacing, type, NEAP_IN(checkpoint), "time between NAKs, in quarters of the RTT")

/* Neap's extension of the NAKACK header. Type MODE switches the sender between nak and ack mode,
 * starting at the seqno of the message that carries it. PURGED answers a NAK for messages that are
 * no longer stored. WINDOW accompanies an ack and advertises the receive window. ECHO
 * accompanies a NAK, and CHECKPOINT answers it; see reliable/repair.h. START tells a new member
 * which messages it does not need. PARITY repairs any one message of a block. PARITY_OFFER offers
 * such repairs, PARITY_ECHO is an ECHO that accepts them, and PARITY_END withdraws the offer; see
 * layers/nakack/parity.c. */
#define NEAP_NAK_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type,                                                                                  \
    "1 MODE, 2 PURGED, 3 WINDOW, 4 ECHO, 5 CHECKPOINT, 6 START, 7 PARITY, 8 PARITY_ECHO, "         \
    "9 PARITY_OFFER, 10 PARITY_END")                                                               \
  WHEN(u32, epoch, type, NEAP_IN(1) | NEAP_IN(3) | NEAP_IN(6),                                     \
    "mode epoch, incremented by every mode change")                                                \
  WHEN(u8, mode, type, NEAP_IN(1) | NEAP_IN(6), "0 nak, 1 ack")                                    \
  WHEN(addr, sender, type, NEAP_IN(2), "member that purged its messages")                          \
  WHEN(clong, low, type, NEAP_IN(2) | NEAP_IN(6), "highest purged or unneeded seqno")              \
  WHEN(flag, excluded, type, NEAP_IN(2), "true if the destination is not in the sender's view")    \
  WHEN(clong, bytes, type, NEAP_IN(3), "receive window per sender, in bytes")                      \
  WHEN(clong, received, type, NEAP_IN(3), "highest seqno received from the destination")           \
  WHEN(u8, votes, type, NEAP_IN(3), "takes part in stability rounds: 1 yes, 2 no, 0 unspecified")  \
  NEAP_CHECKPOINT_FIELDS(WHEN, NEAP_IN(4) | NEAP_IN(8), 5)                                         \
  WHEN(clong, first, type, NEAP_IN(7), "first seqno of the block")                                 \
  WHEN(clong, last, type, NEAP_IN(7), "last seqno that the parity can repair")                     \
  WHEN(bytes, held, type, NEAP_IN(8), "per block of the NAK: parity received, or 255 to decline")
NEAP_HEADER(neap_nak_ext_hdr, NEAP_NAK_EXT_HDR)

enum {
  NEAP_NAK_MODE = 1,
  NEAP_NAK_PURGED = 2,
  NEAP_NAK_WINDOW = 3,
  NEAP_NAK_ECHO = 4,
  NEAP_NAK_CHECKPOINT = 5,
  NEAP_NAK_START = 6,
  NEAP_NAK_PARITY = 7,
  NEAP_NAK_PARITY_ECHO = 8,
  NEAP_NAK_PARITY_OFFER = 9,
  NEAP_NAK_PARITY_END = 10,
};

/* Returns true if `ext`, which may be NULL, is the header that accompanies a NAK. */
static inline bool neap_nak_has_echo(const struct neap_nak_ext_hdr *ext)
{
  return ext && (ext->type == NEAP_NAK_ECHO || ext->type == NEAP_NAK_PARITY_ECHO);
}

/* Reliable unicast. The forms are UNICAST3 and UNICAST4. */
enum neap_uni_form { NEAP_UNI_FORM_3, NEAP_UNI_FORM_4 };
#define NEAP_UNI_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, "0 data, 1 ack, 2 send-first-seqno, 3 request, 4 close")                         \
  WHEN(clong, seqno, type, NEAP_IN(0) | NEAP_IN(1), "seqno of the data, or cumulative ack")        \
  WHEN(i16, conn, type, NEAP_IN(0) | NEAP_IN(1) | NEAP_IN(4), "connection id")                     \
  WHEN(flag, first, type, NEAP_IN(0), "true if the receive window may start at this message")      \
  WHEN(cint, stamp, type, NEAP_IN(1) | NEAP_IN(2), "logical timestamp, to detect stale messages")
NEAP_HEADER(neap_uni_hdr, NEAP_UNI_HDR)

enum neap_uni_type {
  NEAP_UNI_DATA = 0,
  NEAP_UNI_ACK = 1,
  NEAP_UNI_SEND_FIRST_SEQNO = 2,
  NEAP_UNI_XMIT_REQ = 3,
  NEAP_UNI_CLOSE = 4,
};

/* Neap's extension of the UNICAST header. It switches a connection between ack-based and NAK-based
 * retransmission, carries acks in NAK mode, and resynchronizes the two ends of a connection. */
#define NEAP_UNI_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type,                                                                                  \
    "1 MODE, 2 STABLE, 3 EMPTY, 4 NONE, 5 SYNC, 6 SYNC-OK, 7 SYNC-ACK, 8 epoch, "                  \
    "9 probe, 10 report, 11 echo, 12 checkpoint, 13 highest")                                      \
  FIELD(i16, conn, "connection id")                                                                \
  FIELD(i16, base, "connection id with which the send window was opened")                          \
  FIELD(u32, epoch, "mode epoch, incremented by every mode change")                                \
  FIELD(u8, mode, "0 ack, 1 nak")                                                                  \
  FIELD(u32, stamp, "logical timestamp of this message or of the request it answers")              \
  WHEN(u32, nonce, type, NEAP_IN(5) | NEAP_IN(6) | NEAP_IN(7), "random id of the handshake")       \
  WHEN(clong, low, type, NEAP_IN(2) | NEAP_IN(3) | NEAP_IN(5) | NEAP_IN(6) | NEAP_IN(13),          \
    "highest seqno applied by the receiver, or purged by the sender")                              \
  WHEN(                                                                                            \
    clong, high, type, NEAP_IN(3) | NEAP_IN(6) | NEAP_IN(9) | NEAP_IN(13), "highest seqno sent")   \
  WHEN(flag, first, type, NEAP_IN(13), "true if the receive window may start after `low`")         \
  WHEN(flag, wants_ack, type, NEAP_IN(13), "true if the receiver should ack")                      \
  NEAP_CHECKPOINT_FIELDS(WHEN, NEAP_IN(11), 12)
NEAP_HEADER(neap_uni_ext_hdr, NEAP_UNI_EXT_HDR)

/* Heartbeat of the fd_all failure detector. */
NEAP_HEADER_EMPTY(neap_heartbeat_hdr)

/* Neap's extension of the heartbeat, for the unicasts that monitor the links within a view. */
#define NEAP_LINK_HDR(FIELD, WHEN)                                                                 \
  FIELD(u8, type, "1 link ping, 2 reply, 3 report, 4 vouch, 5 ping over TCP")                      \
  WHEN(flag, wants_heartbeat, type, NEAP_IN(1), "true to request a multicast heartbeat too")       \
  WHEN(addrs, members, type, NEAP_IN(3) | NEAP_IN(4), "silent members, or those vouched for")      \
  WHEN(cint, bad, type, NEAP_IN(3), "number of leading members whose link is bad")                 \
  WHEN(clong, timeout, type, NEAP_IN(3), "the sender's failure timeout in ns")                     \
  WHEN(clong, view, type, NEAP_IN(3) | NEAP_IN(5), "number of the sender's view")
NEAP_HEADER(neap_link_hdr, NEAP_LINK_HDR)

enum { NEAP_LINK_PING = 1, NEAP_LINK_REPLY, NEAP_LINK_REPORT, NEAP_LINK_VOUCH, NEAP_LINK_TCP_PING };

/* Verification of a suspected member. */
#define NEAP_VERIFY_HDR(FIELD, WHEN)                                                               \
  FIELD(i16, type, "1 are you dead, 2 I am not dead")                                              \
  FIELD(addr, from, "member that sends the ping or the reply")
NEAP_HEADER(neap_verify_hdr, NEAP_VERIFY_HDR)

/* JGroups FD_SOCK2: failure detection through TCP connections. */
#define NEAP_FD_SOCK_HDR(FIELD, WHEN)                                                              \
  FIELD(i8, type, "1 suspect, 2 unsuspect, 3 connect, 4 connect response")                         \
  FIELD(addrs32, members, "members that are suspected or no longer suspected")                     \
  FIELD(str, cluster, "cluster name")                                                              \
  FIELD(addr, server, "member to connect to, or member that accepted the connection")
NEAP_HEADER(neap_fd_sock_hdr, NEAP_FD_SOCK_HDR)

/* JGroups FD_SOCK, the predecessor of FD_SOCK2. Neap only skips its messages. */
#define NEAP_FD_SOCK_OLD_HDR(FIELD, WHEN)                                                          \
  FIELD(i8, type, "10 suspect, 11 unsuspect, 12 and 13 one address, 14 and 15 all addresses")      \
  FIELD(addr, member, "member whose TCP address is requested or announced")                        \
  FIELD(ip_opt, physical_addr, "TCP address at which that member listens")                         \
  FIELD(addrs32, members, "members that are suspected or no longer suspected")
NEAP_HEADER(neap_fd_sock_old_hdr, NEAP_FD_SOCK_OLD_HDR)

/* JGroups MERGE3: discovery of subgroups after a partition. */
#define NEAP_MERGE_HDR(FIELD, WHEN)                                                                \
  FIELD(i8, type, "0 info, 1 view request, 2 view response")                                       \
  FIELD(view_id_opt, view, "id of the sender's view")                                              \
  FIELD(str, name, "logical name")                                                                 \
  FIELD(addr, physical_addr, "physical address of the sender")
NEAP_HEADER(neap_merge_hdr, NEAP_MERGE_HDR)

enum { NEAP_MERGE_INFO = 0, NEAP_MERGE_VIEW_REQ = 1, NEAP_MERGE_VIEW_RSP = 2 };

/* Neap's extension of the MERGE3 header. Type ACK marks a unicast INFO that answers a multicast
 * one. LINKS accompanies a view response. */
#define NEAP_MERGE_EXT_HDR(FIELD, WHEN)                                                            \
  FIELD(u8, type, "1 ack, 2 links")                                                                \
  WHEN(addrs, acked_by, type, NEAP_IN(2), "members that have recently acked the sender's INFO")
NEAP_HEADER(neap_merge_ext_hdr, NEAP_MERGE_EXT_HDR)

enum { NEAP_MERGE_ACK = 1, NEAP_MERGE_LINKS = 2 };

/* Fragmentation, as in JGroups FRAG2 and FRAG4. */
#define NEAP_FRAG_HDR(FIELD, WHEN)                                                                 \
  FIELD(clong, id, "id shared by all fragments of a message")                                      \
  FIELD(cint, index, "index of this fragment, starting at 0")                                      \
  FIELD(cint, count, "total number of fragments")                                                  \
  FIELD(flag, encoded, "true if the fragments hold a serialized message, not just its body")       \
  FIELD(i16, type, "message type of the original message")
NEAP_HEADER(neap_frag_hdr, NEAP_FRAG_HDR)

/* JGroups FRAG3, whose fragments carry their offset. */
#define NEAP_FRAG3_HDR(FIELD, WHEN)                                                                \
  FIELD(cint, id, "id shared by all fragments of a message")                                       \
  FIELD(cint, index, "index of this fragment, starting at 0")                                      \
  FIELD(cint, count, "total number of fragments")                                                  \
  FIELD(cint, length, "length of the original message in bytes")                                   \
  FIELD(cint, offset, "byte offset of this fragment")                                              \
  FIELD(flag, encoded, "true if the fragments hold a serialized message, not just its body")
NEAP_HEADER(neap_frag3_hdr, NEAP_FRAG3_HDR)

/* Flow control. The payload is the number of credits, in bytes. */
#define NEAP_FC_HDR(FIELD, WHEN) FIELD(i8, type, "1 replenish credits, 2 request credits")
NEAP_HEADER(neap_fc_hdr, NEAP_FC_HDR)

enum { NEAP_FC_REPLENISH = 1, NEAP_FC_REQUEST = 2 };

/* The RSVP header, which requests or carries the ack of a synchronous send. A beacon repeats a
 * request that has not been acked. */
#define NEAP_RSVP_HDR(FIELD, WHEN)                                                                 \
  FIELD(i8, type, "1 request, 2 beacon, 3 response")                                               \
  FIELD(i16, id, "request id; ids are reused")
NEAP_HEADER(neap_rsvp_hdr, NEAP_RSVP_HDR)

enum { NEAP_RSVP_REQUEST = 1, NEAP_RSVP_BEACON = 2, NEAP_RSVP_RESPONSE = 3 };

/* Extension of RSVP requests, beacons and responses. Unlike the 16-bit id, `number` is never
 * reused, so a late response cannot complete a newer request. A seqno cannot serve this purpose:
 * it is assigned further down the stack, and a fragmented request has several.
 *
 * A message with this extension but no RSVP header is a notice that its sender's acks may have been
 * lost. The destination should then request those acks again. */
#define NEAP_RSVP_EXT_HDR(FIELD, WHEN)                                                             \
  FIELD(u8, ack_on, "0 reception, 1 completion, 2 delivery; 3 ack after a merge; 4 later piece")   \
  FIELD(clong, number, "request number, unique per sender and echoed in the response")             \
  WHEN(clong, view, ack_on, NEAP_IN(1) | NEAP_IN(3), "view number of a beacon's responder, or 0")  \
  WHEN(clong, reunited_in, ack_on, NEAP_IN(3), "number of the last view that reunited the two")
NEAP_HEADER(neap_rsvp_ext_hdr, NEAP_RSVP_EXT_HDR)

enum { NEAP_RSVP_REUNITED = 3, NEAP_RSVP_LATER_PIECE = 4 };

/* Two-phase commit of group-wide settings. The body holds the settings table, the requested change
 * or the reason for a refusal, as text. */
#define NEAP_SETTINGS_EXT_HDR(FIELD, WHEN)                                                         \
  FIELD(u8, type, "message type (enum neap_settings_type)")                                        \
  FIELD(u8, bits, "1 undo, 2 sender awaits a result, 4 all statuses, 8 status wanted, 16 layers")  \
  FIELD(clong, view, "number of the sender's view")                                                \
  FIELD(clong, epoch, "version of the group settings, or 0; in a request, one not to be reached")  \
  FIELD(clong, round, "round number assigned by the coordinator; 0 outside a round")               \
  FIELD(cint, request_id, "id of the change, assigned by its requester")                           \
  WHEN(addr, creator, type, NEAP_SETTINGS_TABLES, "coordinator that created the settings table")   \
  WHEN(addr, requester, type, NEAP_SETTINGS_TABLES, "member that requested the latest change")     \
  WHEN(                                                                                            \
    clong, time, type, NEAP_IN(2) | NEAP_IN(3), "timeout in ns; 0 for the coordinator's default")  \
  WHEN(clong, serial, type, NEAP_IN(2), "increases with each request of the sender")               \
  WHEN(i16, code, type, NEAP_IN(4) | NEAP_IN(9), "0 on success, or a negative error code")
/* The types of settings message whose body lists all group-wide parameter values: STATUS, PREPARE,
 * COMMIT and TABLE. */
#define NEAP_SETTINGS_TABLES (NEAP_IN(1) | NEAP_IN(3) | NEAP_IN(5) | NEAP_IN(8))
NEAP_HEADER(neap_settings_ext_hdr, NEAP_SETTINGS_EXT_HDR)

enum neap_settings_type {
  NEAP_SETTINGS_STATUS = 1,  /* A member reports its settings after a view change. */
  NEAP_SETTINGS_REQUEST = 2, /* A member requests a change from the coordinator. */
  NEAP_SETTINGS_PREPARE = 3, /* The coordinator proposes new settings. */
  NEAP_SETTINGS_VOTE = 4,    /* A member accepts or refuses the proposal. */
  NEAP_SETTINGS_COMMIT = 5,  /* The coordinator commits the proposed settings. */
  NEAP_SETTINGS_DONE = 6,    /* A member has applied the committed settings. */
  NEAP_SETTINGS_ABORT = 7,   /* The coordinator or the requester cancels a change. */
  /* The coordinator sends its current settings outside a two-phase commit. */
  NEAP_SETTINGS_TABLE = 8,
  NEAP_SETTINGS_RESULT = 9, /* The coordinator reports the outcome to the requester. */
};
enum {
  NEAP_SETTINGS_UNDO = 1,
  NEAP_SETTINGS_HAS_ORPHANS = 2,
  NEAP_SETTINGS_ALL_STATUSES = 4,
  NEAP_SETTINGS_STATUS_WANTED = 8,
  NEAP_SETTINGS_LAYERS = 16, /* The request, or the table's round, changes the layers. */
};

/* JGroups SEQUENCER (total order). This layout has not been verified against a capture. */
#define NEAP_SEQUENCER_HDR(FIELD, WHEN)                                                            \
  FIELD(i8, type, "1 forward, 2 flush, 3 broadcast, 4 broadcast of a forwarded message")           \
  FIELD(clong, seqno, "seqno assigned by the original sender")                                     \
  FIELD(flag, flush_ack, "true if the message acknowledges a flush")
NEAP_HEADER(neap_sequencer_hdr, NEAP_SEQUENCER_HDR)

/* JGroups RequestCorrelator, which the channel uses for calls; see channel/call.h. */
#define NEAP_CORRELATOR_HDR(FIELD, WHEN)                                                           \
  FIELD(i8, type, "0 request, 1 response, 2 exception")                                            \
  FIELD(clong, id, "request id; 0 if no response is expected")                                     \
  FIELD(i16, correlator, "200 bytes, 1024 Lua service, 1025 inspection, 1026 lost replies")
NEAP_HEADER(neap_correlator_hdr, NEAP_CORRELATOR_HDR)

/* RPC request to several members. */
#define NEAP_CORRELATOR_MANY_HDR(FIELD, WHEN)                                                      \
  FIELD(i8, type, "0 request, 1 response, 2 exception")                                            \
  FIELD(clong, id, "request id; 0 if no response is expected")                                     \
  FIELD(i16, correlator, "200 bytes, 1024 Lua service, 1025 inspection, 1026 lost replies")        \
  FIELD(addrs, excluded, "members that should not respond")
NEAP_HEADER(neap_correlator_many_hdr, NEAP_CORRELATOR_MANY_HDR)

/* On some of the application's messages during a trial; see channel/samples.h. */
#define NEAP_TIMESTAMP_HDR(FIELD, WHEN)                                                            \
  FIELD(u32, time, "the sender's clock at the send, in microseconds modulo 2^32")                  \
  FIELD(u32, weight, "number of messages for which this one stands")
NEAP_HEADER(neap_timestamp_hdr, NEAP_TIMESTAMP_HDR)

/* JGroups FORK: a message of a fork channel, which shares the stack of the main channel. */
#define NEAP_FORK_HDR(FIELD, WHEN)                                                                 \
  FIELD(str, stack, "name of the fork stack")                                                      \
  FIELD(str, channel, "name of the fork channel")
NEAP_HEADER(neap_fork_hdr, NEAP_FORK_HDR)

/* A reliable multicast under virtual synchrony. Receivers only test the numbers for equality, so
 * their low 32 bits suffice. */
#define NEAP_FLUSH_HDR(FIELD, WHEN)                                                                \
  FIELD(u32, view, "number of the view in which the multicast was sent")                           \
  FIELD(u32, count, "position among the sender's multicasts in that view, starting at 1")          \
  FIELD(flag, no_loopback, "true if the sender does not deliver the multicast to itself")
NEAP_HEADER(neap_flush_hdr, NEAP_FLUSH_HDR)

enum neap_flush_type {
  NEAP_FLUSH_REPORT = 1,
  NEAP_FLUSH_READY,
  NEAP_FLUSH_REQUEST,
  NEAP_FLUSH_FETCH,
  NEAP_FLUSH_FORWARD,
  NEAP_FLUSH_STABLE,
  NEAP_FLUSH_QUIESCED,
  NEAP_FLUSH_DRAINING,   /* The sender is still receiving data that its READY must wait for. */
  NEAP_FLUSH_REPORTED,   /* The sender's REPORT is queued behind its data, or has been sent. */
  NEAP_FLUSH_UNREPORTED, /* Over TCP, answers a REPORTED if the sender has no REPORT to send yet. */
  NEAP_FLUSH_REFUSED, /* The sender leaves because it cannot run the layers; the body says why. */
};

/* The messages of the flush protocol. layers/flush/report.c describes the body of REPORT. The body
 * of FORWARD is a nested message (wire/nested.h). */
#define NEAP_FLUSH_CONTROL_HDR(FIELD, WHEN)                                                        \
  FIELD(u8, type, "message type (enum neap_flush_type)")                                           \
  FIELD(addr, creator, "creator of the view")                                                      \
  FIELD(clong, view, "number of the view")                                                         \
  WHEN(addr, sender, type, NEAP_IN(4) | NEAP_IN(5), "original sender of the multicasts")           \
  WHEN(clong, count, type, NEAP_IN(4) | NEAP_IN(5) | NEAP_IN(6),                                   \
    "position of the first requested, the forwarded or the last stable multicast")                 \
  WHEN(clong, last, type, NEAP_IN(4), "position of the last requested multicast")                  \
  WHEN(clong, original_seqno, type, NEAP_IN(5), "seqno of the multicast in its sender's stream")
NEAP_HEADER(neap_flush_control_hdr, NEAP_FLUSH_CONTROL_HDR)

/* A unicast or an unreliable multicast that has passed the flush layer. */
#define NEAP_FLUSH_VERSION_HDR(FIELD, WHEN)                                                        \
  FIELD(clong, view, "number of the sender's installed view, or 0")                                \
  FIELD(u32, version, "id of the sender's layers; 0 if they have never changed")
NEAP_HEADER(neap_flush_version_hdr, NEAP_FLUSH_VERSION_HDR)

enum neap_sequencer_type { NEAP_SEQUENCER_ORDER = 1, NEAP_SEQUENCER_NO_LOOPBACK };

/* The body of ORDER is a sequence of pairs: a sender's rank in the view (u16) and the number of its
 * multicasts to deliver next (u16). The rank is never 0, that of the sequencer. NO_LOOPBACK marks a
 * multicast that its sender does not deliver. Other multicasts have no header. */
#define NEAP_SEQUENCER_EXT_HDR(FIELD, WHEN)                                                        \
  FIELD(u8, type, "message type (enum neap_sequencer_type)")
NEAP_HEADER(neap_sequencer_ext_hdr, NEAP_SEQUENCER_EXT_HDR)

enum neap_raft_type {
  NEAP_RAFT_HELLO = 1, /* The sender has no leader, or has missed a heartbeat. */
  NEAP_RAFT_PREVOTE,   /* Asks whether the receiver would vote for the sender in the next term. */
  NEAP_RAFT_PREVOTE_OK,
  NEAP_RAFT_VOTE,
  NEAP_RAFT_VOTE_OK,
  NEAP_RAFT_APPEND,   /* The body has the entries after `index`, or none in a heartbeat. */
  NEAP_RAFT_SNAPSHOT, /* The body is a chunk of the snapshot that ends with `index`. */
  NEAP_RAFT_ACK,      /* The log is durable up to `index`. */
  NEAP_RAFT_REJECT,   /* The leader must continue after `index` or `offset`. */
  NEAP_RAFT_PROPOSE,  /* The body has entries for the log. */
  NEAP_RAFT_REPORT,   /* The body has a bit for each seqno from `base` on that has arrived. */
  NEAP_RAFT_READ,
  NEAP_RAFT_READ_OK,     /* The read may proceed when `index` has been applied. */
  NEAP_RAFT_TIMEOUT_NOW, /* The leader asks its successor to campaign. */
  NEAP_RAFT_PROBE,       /* Asks for a REPORT. */
  NEAP_RAFT_CLUSTER,     /* Answers a member outside the cluster. The body has the voters. */
  NEAP_RAFT_HASHES,      /* The body has hashes of the sender's state. */
  NEAP_RAFT_VERDICT,     /* The body has the result of comparing them. */
};

/* Consensus. layers/raft/format.h describes the bodies. The macros are sets of types. */
#define NEAP_RAFT_FROM_LEADER (NEAP_IN(6) | NEAP_IN(7))
#define NEAP_RAFT_REPLIES (NEAP_IN(8) | NEAP_IN(9))
#define NEAP_RAFT_WITH_TERM (NEAP_IN(2) | NEAP_IN(4) | NEAP_RAFT_FROM_LEADER)
#define NEAP_RAFT_STREAMED (NEAP_RAFT_FROM_LEADER | NEAP_IN(10))
#define NEAP_RAFT_STAMPED (NEAP_RAFT_STREAMED | NEAP_IN(11) | NEAP_IN(15))
#define NEAP_RAFT_HDR(FIELD, WHEN)                                                                 \
  FIELD(u8, type, "message type (enum neap_raft_type)")                                            \
  FIELD(clong, term, "the sender's current term")                                                  \
  WHEN(clong, index, type, NEAP_RAFT_WITH_TERM | NEAP_RAFT_REPLIES | NEAP_IN(13),                  \
    "index of an entry")                                                                           \
  WHEN(clong, log_term, type, NEAP_RAFT_WITH_TERM, "term of that entry")                           \
  WHEN(clong, commit, type, NEAP_RAFT_FROM_LEADER, "the leader's commit index")                    \
  WHEN(clong, round, type, NEAP_RAFT_FROM_LEADER | NEAP_RAFT_REPLIES, "set by the leader; echoed") \
  WHEN(u8, health, type, NEAP_RAFT_FROM_LEADER, "in a heartbeat, the receiver's enum raft_health") \
  WHEN(u8, spare, type, NEAP_RAFT_FROM_LEADER, "in a heartbeat, the voters that may still fail")   \
  WHEN(clong, syncing, type, NEAP_IN(8), "age of an overdue sync in nanoseconds, or 0")            \
  WHEN(clong, snapshot, type, NEAP_IN(7) | NEAP_IN(9), "checksum of the whole snapshot, or 0")     \
  WHEN(clong, offset, type, NEAP_IN(7) | NEAP_IN(9), "position in the snapshot, in bytes")         \
  WHEN(clong, size, type, NEAP_IN(7), "size of the snapshot in bytes")                             \
  WHEN(clong, sync_time, type, NEAP_IN(8), "the sender's longest recent sync, in nanoseconds")     \
  WHEN(clong, session, type, NEAP_IN(10), "the proposer's session, or 0 to open one")              \
  WHEN(clong, counter, type, NEAP_IN(10), "counter of the first entry; the others follow it")      \
  WHEN(clong, seqno, type, NEAP_RAFT_STREAMED, "position in the stream, or 0 in a heartbeat")      \
  WHEN(clong, base, type, NEAP_RAFT_STAMPED, "lowest seqno that is not known to be delivered")     \
  WHEN(clong, stamp, type, NEAP_RAFT_STAMPED, "time of sending; a report echoes the highest")      \
  WHEN(clong, delay, type, NEAP_IN(11), "nanoseconds since that stamp arrived")                    \
  WHEN(clong, read, type, NEAP_IN(12) | NEAP_IN(13), "identifies the read")                        \
  WHEN(clong, listed, type, NEAP_IN(1) | NEAP_IN(16), "hash of the voters; echoed if known")       \
  WHEN(clong, acked, type, NEAP_RAFT_FROM_LEADER, "last entry that the receiver must have")        \
  WHEN(clong, retired, type, NEAP_IN(8), "the sender's storage id before it lost entries, or 0")   \
  WHEN(clong, accepted, type, NEAP_IN(1), "the cluster that the sender has agreed to found, or 0") \
  FIELD(clong, cluster, "id of the sender's cluster, or 0 if it has none")                         \
  FIELD(clong, storage, "id of the sender's storage")                                              \
  FIELD(clong, target, "id of the receiver's storage, or 0 in a multicast")
NEAP_HEADER(neap_raft_hdr, NEAP_RAFT_HDR)

#define NEAP_FIFO_HDR(FIELD, WHEN) FIELD(clong, seq, "seqno assigned by the sender")
NEAP_HEADER(neap_fifo_hdr, NEAP_FIFO_HDR)

/* Headers of the test layers check_fifo, check_frag and check_rsvp. They carry the data needed to
 * verify message order, reassembly and synchronous sends. */
#define NEAP_CHECK_FIFO_HDR(FIELD, WHEN)                                                           \
  FIELD(clong, position, "position of the message in its stream, starting at 0")                   \
  FIELD(clong, incarnation, "incarnation of the stream; positions restart with each one")
NEAP_HEADER(neap_check_fifo_hdr, NEAP_CHECK_FIFO_HDR)

#define NEAP_CHECK_FRAG_HDR(FIELD, WHEN)                                                           \
  FIELD(cint, len, "length of the body in bytes")                                                  \
  FIELD(u32, sum, "checksum of the body")                                                          \
  FIELD(flag, bare, "true if the body is null rather than empty")
NEAP_HEADER(neap_check_frag_hdr, NEAP_CHECK_FRAG_HDR)

#define NEAP_CHECK_RSVP_HDR(FIELD, WHEN) FIELD(cint, request_id, "id of the synchronous send")
NEAP_HEADER(neap_check_rsvp_hdr, NEAP_CHECK_RSVP_HDR)

/* ---- lookup ---- */

/* The headers of each built-in layer, for neap_class.headers. */
#define TABLE(name, rows) extern const struct neap_header name[];
#define DECODE_ONLY(...)
#include "schema/headers.def"

/* All known headers, terminated by an entry whose name is NULL. */
extern const struct neap_header neap_known_headers[];

/* Returns the definition of the header with these ids, or NULL if it is unknown. */
NEAP_EXPORT const struct neap_header *neap_known_header(uint16_t protocol, uint16_t class);

/* Names for the values of a header's `type` field, such as "msg" for nakack type 1. Message filter
 * rules, traces and sequence diagrams use these names. */
struct neap_type_name_table {
  uint16_t protocol; /* Protocol id of the header. */
  /* The value of the header's `type` field that names[0] stands for. Later names follow in
   * order. */
  int16_t first;
  const char *const *names; /* NULL-terminated; "" for an unused value. */
};

/* The type names of all protocols, terminated by a zeroed entry. */
extern const struct neap_type_name_table neap_type_name_tables[];

/* Returns the static name for the value `type` of a header's type field, or NULL if it has none. */
NEAP_EXPORT const char *neap_header_type_name(const struct neap_header *header, int64_t type);

/* Returns true if `name` is the name of `type`, ignoring case. */
bool neap_header_type_matches(const struct neap_header *header, int64_t type, const char *name);

struct neap_value_name {
  int32_t value;
  const char *name;
};

/* Names for the values of a field other than the header's own type, such as `ack_on` of rsvp. */
struct neap_field_enum {
  uint16_t protocol; /* Protocol id of the header. */
  const char *field;
  const struct neap_value_name *values; /* Terminated by an entry whose name is NULL. */
  bool is_bits;                         /* The field is a combination of the values. */
};

/* Returns the static table of all such fields, terminated by a zeroed entry. */
NEAP_EXPORT const struct neap_field_enum *neap_field_enums(void);

/* Returns the names of the values of a header's field, or NULL if they have none. */
const struct neap_field_enum *neap_field_enum_of(
  const struct neap_header *header, const char *field);

/* Looks up a value of a header's field by its name, ignoring case. Returns false if none has it. */
bool neap_field_enum_parse(
  const struct neap_header *header, const char *field, const char *name, int64_t *value);

#endif
