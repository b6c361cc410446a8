/* Ids and header layouts of all known protocols.
 *
 * JGroups headers carry no length, so a packet can only be decoded if all its headers are known.
 * This file therefore includes protocols that Neap does not implement. Ids below 1024 and their
 * layouts follow the JGroups 5 wire format. The others are Neap extensions, which are sent only to
 * Neap members. */

#ifndef NEAP_SCHEMA_PROTOCOLS_H
#define NEAP_SCHEMA_PROTOCOLS_H

#include "base/error.h"
#include "schema/header.h"

/* ---- enumerated fields ----
 *
 * The message types of a header, or the values of another field, are declared once, in a list of
 * T(constant, value, name). Rules, traces, packet logs and the dissector use the name. The field's
 * description has it too, unless a fourth argument gives other words for that.
 *
 * A header's message type is its first field, if that is called `type`. */

/* Defines `enum tag` and the names of the values in LIST. */
#define NEAP_ENUM(tag, LIST)                                                                       \
  enum tag { LIST(NEAP_ENUM_CONSTANT) };                                                           \
  NEAP_VALUE_NAMES(LIST)

/* Defines only the names. It is for the values of a parameter, whose layer defines the enum. */
#define NEAP_VALUE_NAMES(LIST)                                                                     \
  static const struct neap_value_name LIST##_names[] = {LIST(NEAP_ENUM_NAME){0}};

/* The last argument of FIELD or WHEN. NEAP_VALUES gives the field the names in LIST, and a
 * description such as "1 request, 2 response". NEAP_NAMES follows a description of its own. */
#define NEAP_VALUES(LIST) &LIST(NEAP_ENUM_DOC)[sizeof ", " - 1], NEAP_NAMES(LIST)
#define NEAP_NAMES(LIST) .values = LIST##_names

/* These expand one entry of a list. In NEAP_ENUM_DOC, the repeated arguments make the name the
 * second one if the entry has no other words. */
#define NEAP_ENUM_CONSTANT(constant, value, ...) constant = (value),
#define NEAP_ENUM_NAME(constant, value, ...) {value, NEAP_FIRST_ARG(__VA_ARGS__, 0)},
#define NEAP_ENUM_DOC(constant, value, ...)                                                        \
  ", " #value " " NEAP_SECOND_ARG(__VA_ARGS__, __VA_ARGS__, 0)
#define NEAP_FIRST_ARG(first, ...) first
#define NEAP_SECOND_ARG(first, second, ...) second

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
#define NEAP_TP_FLAGS(T)                                                                           \
  T(NEAP_TP_NORMAL, 0, "normal", "normal message")                                                 \
  T(NEAP_TP_RTT_REQUEST, 1, "rtt_request", "RTT request")                                          \
  T(NEAP_TP_RTT_RESPONSE, 2, "rtt_response", "RTT response")
NEAP_ENUM(neap_tp_flag, NEAP_TP_FLAGS)

#define NEAP_TP_HDR(FIELD, WHEN)                                                                   \
  FIELD(ascii, cluster, "cluster name")                                                            \
  FIELD(i8, flag, NEAP_VALUES(NEAP_TP_FLAGS))                                                      \
  WHEN(i32, index, flag, NEAP_BITS(0x7f), "index of the RTT ping")
NEAP_HEADER(neap_tp_hdr, NEAP_TP_HDR)

/* A message from one Neap transport to another, always alone in its packet. */
#define NEAP_TP_TYPES(T)                                                                           \
  T(NEAP_TP_QUERY, 1, "query", "path query")                                                       \
  T(NEAP_TP_REPORT, 2, "report", "path report")                                                    \
  T(NEAP_TP_PADDING, 3, "padding")                                                                 \
  T(NEAP_TP_SEGMENT, 4, "segment")                                                                 \
  T(NEAP_TP_REFUSAL, 5, "refusal")                                                                 \
  T(NEAP_TP_UNREACHABLE, 6, "unreachable")                                                         \
  T(NEAP_TP_LEAVING, 7, "leaving")                                                                 \
  T(NEAP_TP_NOTICE, 8, "notice", "size notice")                                                    \
  T(NEAP_TP_MISSED, 9, "missed", "size missed")                                                    \
  T(NEAP_TP_SIGNATURE_REQ, 10, "signature_req", "signature request")                               \
  T(NEAP_TP_SIGNATURE, 11, "signature")                                                            \
  T(NEAP_TP_ALIVE, 12, "alive")
NEAP_ENUM(neap_tp_type, NEAP_TP_TYPES)

#define NEAP_TP_EXT_HDR(FIELD, WHEN)                                                               \
  FIELD(u8, type, NEAP_VALUES(NEAP_TP_TYPES))                                                      \
  WHEN(u8, index, type, NEAP_TP_NUMBERED, "round of the check, or index of the segment")           \
  WHEN(u16, size, type, NEAP_IN(NEAP_TP_REPORT, NEAP_TP_SEGMENT, NEAP_TP_NOTICE),                  \
    "largest unicast received, or size of a whole packet")                                         \
  WHEN(u16, multicast_size, type, NEAP_IN(NEAP_TP_REPORT), "largest multicast received")           \
  WHEN(u32, id, type, NEAP_TP_NUMBERED, "id of the check, or hash of the packet")                  \
  WHEN(u8, count, type, NEAP_IN(NEAP_TP_SEGMENT), "total number of segments")                      \
  WHEN(flag, multicast, type, NEAP_IN(NEAP_TP_QUERY, NEAP_TP_REPORT, NEAP_TP_NOTICE),              \
    "a multicast is requested, or was sent")                                                       \
  WHEN(                                                                                            \
    addr, refused, type, NEAP_IN(NEAP_TP_REFUSAL), "physical address that has refused a datagram") \
  WHEN(addr, source, type, NEAP_IN(NEAP_TP_UNREACHABLE),                                           \
    "address from which the receiver's packets arrive")
#define NEAP_TP_NUMBERED NEAP_IN(NEAP_TP_QUERY, NEAP_TP_REPORT, NEAP_TP_SEGMENT)
NEAP_HEADER(neap_tp_ext_hdr, NEAP_TP_EXT_HDR)

/* Discovery request or response. The payload is a list of NEAP_PING_RECORD. */
#define NEAP_PING_TYPES(T)                                                                         \
  T(NEAP_PING_REQUEST, 1, "request")                                                               \
  T(NEAP_PING_RESPONSE, 2, "response")
NEAP_ENUM(neap_ping_type, NEAP_PING_TYPES)

#define NEAP_PING_HDR(FIELD, WHEN)                                                                 \
  FIELD(i8, type, NEAP_VALUES(NEAP_PING_TYPES))                                                    \
  FIELD(str, cluster, "cluster name; null in a response")                                          \
  FIELD(flag, initial, "true if the requester has not joined yet")
NEAP_HEADER(neap_ping_hdr, NEAP_PING_HDR)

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
#define NEAP_GMS_TYPES(T)                                                                          \
  T(NEAP_GMS_JOIN_REQ, 1, "join_req")                                                              \
  T(NEAP_GMS_JOIN_RSP, 2, "join_rsp")                                                              \
  T(NEAP_GMS_LEAVE_REQ, 3, "leave_req")                                                            \
  T(NEAP_GMS_LEAVE_RSP, 4, "leave_rsp")                                                            \
  T(NEAP_GMS_VIEW, 5, "view")                                                                      \
  T(NEAP_GMS_MERGE_REQ, 6, "merge_req")                                                            \
  T(NEAP_GMS_MERGE_RSP, 7, "merge_rsp")                                                            \
  T(NEAP_GMS_INSTALL_MERGE, 8, "install_merge")                                                    \
  T(NEAP_GMS_CANCEL_MERGE, 9, "cancel_merge")                                                      \
  T(NEAP_GMS_VIEW_ACK, 10, "view_ack")                                                             \
  T(NEAP_GMS_JOIN_STATE, 11, "join_state")                                                         \
  T(NEAP_GMS_GET_DIGEST, 13, "get_digest")                                                         \
  T(NEAP_GMS_DIGEST_RSP, 14, "digest_rsp")                                                         \
  T(NEAP_GMS_INSTALL_DIGEST, 15, "install_digest")                                                 \
  T(NEAP_GMS_GET_VIEW, 16, "get_view")
NEAP_ENUM(neap_gms_type, NEAP_GMS_TYPES)

#define NEAP_GMS_BITS(T)                                                                           \
  T(NEAP_GMS_HAS_MERGE_ID, 4, "merge_id", "merge id present")                                      \
  T(NEAP_GMS_MERGE_REJECTED, 16, "merge_rejected", "merge rejected")
NEAP_ENUM(neap_gms_bit, NEAP_GMS_BITS)

#define NEAP_GMS_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, "message type (enum neap_gms_type)", NEAP_NAMES(NEAP_GMS_TYPES))                 \
  FIELD(i16, bits, NEAP_VALUES(NEAP_GMS_BITS), .is_bits = true)                                    \
  FIELD(addr, member, "joiner, leaver or merge leader")                                            \
  WHEN(addr, initiator, bits, NEAP_BITS(NEAP_GMS_HAS_MERGE_ID), "member that started the merge")   \
  WHEN(i32, merge, bits, NEAP_BITS(NEAP_GMS_HAS_MERGE_ID), "merge id, unique per initiator")
NEAP_HEADER(neap_gms_hdr, NEAP_GMS_HDR)

/* Neap's extension of the GMS header. */
#define NEAP_GMS_EXT_TYPES(T)                                                                      \
  T(NEAP_GMS_EPOCHS, 1, "epochs") /* With a join response: each sender's retransmission mode. */   \
  T(NEAP_GMS_INSTALLED, 2, "installed") /* With a view ack. */                                     \
  T(NEAP_GMS_EXCLUDED, 3, "excluded")   /* Alone, to a member removed from the view. */            \
  T(NEAP_GMS_MERGE, 4, "merge")         /* With a merge response or merge view. */                 \
  T(NEAP_GMS_LINEAGE, 5, "lineage")     /* Confirms a merge view. */                               \
  T(NEAP_GMS_LINEAGE_REQ, 6, "lineage_req", "lineage request") /* The same, and wants a reply. */  \
  T(NEAP_GMS_NAMES, 7, "names")                                /* With a view that has joiners. */ \
  T(NEAP_GMS_DETAILS, 8, "details") /* Describes one member, alone or with a join request. */      \
  T(NEAP_GMS_DETAILS_REQ, 9, "details_req", "details request")                                     \
  T(NEAP_GMS_LEAVERS, 10, "leavers") /* Alone, just before a view that removes leavers. */         \
  T(NEAP_GMS_REASONS, 11, "reasons") /* In place of NAMES, with a view that excludes members. */
NEAP_ENUM(neap_gms_ext_type, NEAP_GMS_EXT_TYPES)

#define NEAP_GMS_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type, NEAP_VALUES(NEAP_GMS_EXT_TYPES))                                                 \
  WHEN(bytes, epochs, type, NEAP_IN(NEAP_GMS_EPOCHS, NEAP_GMS_MERGE),                              \
    "u32 epoch and u8 mode per digest entry")                                                      \
  WHEN(bytes, names, type, NEAP_IN(NEAP_GMS_EPOCHS, NEAP_GMS_NAMES, NEAP_GMS_REASONS),             \
    "u8 length (0 if omitted) and name of each of the view's last members")                        \
  WHEN(clong, number, type, NEAP_IN(NEAP_GMS_INSTALLED, NEAP_GMS_EXCLUDED),                        \
    "number of the installed or excluding view")                                                   \
  WHEN(addr, creator, type, NEAP_IN(NEAP_GMS_EXCLUDED), "creator of the excluding view")           \
  WHEN(addrs, members, type, NEAP_IN(NEAP_GMS_EXCLUDED), "members of the excluding view")          \
  WHEN(clong, lineage, type,                                                                       \
    NEAP_IN(NEAP_GMS_EPOCHS, NEAP_GMS_MERGE, NEAP_GMS_LINEAGE, NEAP_GMS_LINEAGE_REQ),              \
    "identifies the last merge view in the ancestry of the sender's view")                         \
  WHEN(clong, founder, type, NEAP_IN(NEAP_GMS_EPOCHS, NEAP_GMS_MERGE),                             \
    "identifies the founder of the group")                                                         \
  WHEN(clong, age, type, NEAP_IN(NEAP_GMS_EPOCHS, NEAP_GMS_MERGE),                                 \
    "nanoseconds since the group was founded")                                                     \
  WHEN(clong, priority, type, NEAP_IN(NEAP_GMS_MERGE), "gms.merge_priority of the sender")         \
  WHEN(addrs, leavers, type, NEAP_IN(NEAP_GMS_LEAVERS),                                            \
    "the removed members that have asked to leave")                                                \
  WHEN(bytes, reasons, type, NEAP_IN(NEAP_GMS_REASONS),                                            \
    "address, u8 length and reason of excluded members")                                           \
  WHEN(addr, member, type, NEAP_IN(NEAP_GMS_DETAILS, NEAP_GMS_DETAILS_REQ),                        \
    "the member that is described or asked about")                                                 \
  WHEN(addr, physical_addr, type, NEAP_IN(NEAP_GMS_DETAILS),                                       \
    "its IP address and port; null if unknown")                                                    \
  WHEN(bytes, metadata, type, NEAP_IN(NEAP_GMS_DETAILS),                                           \
    "its metadata; null if it has none or that is unknown")
NEAP_HEADER(neap_gms_ext_hdr, NEAP_GMS_EXT_HDR)

/* Stability protocol. The payload is a digest. */
#define NEAP_STABLE_TYPES(T)                                                                       \
  T(NEAP_STABLE_VOTE, 1, "vote", "vote (gossip)")                                                  \
  T(NEAP_STABLE_STABILITY, 2, "stability")
NEAP_ENUM(neap_stable_type, NEAP_STABLE_TYPES)

#define NEAP_STABLE_HDR(FIELD, WHEN)                                                               \
  FIELD(i8, type, NEAP_VALUES(NEAP_STABLE_TYPES))                                                  \
  FIELD(view_id_opt, view, "id of the view that the digest refers to")
NEAP_HEADER(neap_stable_hdr, NEAP_STABLE_HDR)

/* Extension for on-demand stability rounds. A sender whose window is filling up sends WANTED to the
 * coordinator, which requests the members' digests with COLLECT. */
#define NEAP_STABLE_EXT_TYPES(T)                                                                   \
  T(NEAP_STABLE_WANTED, 1, "wanted", "WANTED (start a round)")                                     \
  T(NEAP_STABLE_COLLECT, 2, "collect", "COLLECT (vote now)")
NEAP_ENUM(neap_stable_ext_type, NEAP_STABLE_EXT_TYPES)

#define NEAP_STABLE_EXT_HDR(FIELD, WHEN)                                                           \
  FIELD(u8, type, NEAP_VALUES(NEAP_STABLE_EXT_TYPES))                                              \
  FIELD(view_id, view, "id of the sender's view")
NEAP_HEADER(neap_stable_ext_hdr, NEAP_STABLE_EXT_HDR)

/* JGroups STATE_TRANSFER, which sends the state in one message. */
#define NEAP_STATE_JGROUPS_TYPES(T)                                                                \
  T(NEAP_STATE_JGROUPS_REQ, 1, "state_req", "request")                                             \
  T(NEAP_STATE_JGROUPS_RSP, 2, "state_rsp", "response")                                            \
  T(NEAP_STATE_JGROUPS_EX, 3, "state_ex", "exception")
NEAP_ENUM(neap_state_jgroups_type, NEAP_STATE_JGROUPS_TYPES)

#define NEAP_STATE_HDR(FIELD, WHEN)                                                                \
  FIELD(i8, type, NEAP_VALUES(NEAP_STATE_JGROUPS_TYPES))                                           \
  FIELD(digest_opt, digest, "digest of the state provider")
NEAP_HEADER(neap_state_hdr, NEAP_STATE_HDR)

/* Neap's chunked state transfer. Both sides identify a transfer by a number that the requester
 * assigns. */
#define NEAP_STATE_TYPES(T)                                                                        \
  T(NEAP_STATE_REQUEST, 1, "request") /* The requester asks for the state. */                      \
  T(NEAP_STATE_DIGEST, 2, "digest")   /* The provider's digest at the start of the transfer. */    \
  T(NEAP_STATE_CHUNK, 3, "chunk")     /* The provider sends one chunk of the state. */             \
  T(NEAP_STATE_END, 4, "end")       /* The provider has sent all chunks; has the final digest. */  \
  T(NEAP_STATE_REFUSE, 5, "refuse") /* The provider refuses or aborts the transfer. */             \
  /* The requester has received the multicasts that are newer than the transferred state. The \
   * provider no longer needs to keep them from being purged. */    \
  T(NEAP_STATE_STORED, 6, "stored")                                                                \
  T(NEAP_STATE_CHUNK_ACK, 7, "chunk_ack") /* The requester acks chunks, for flow control. */       \
  T(NEAP_STATE_CANCEL, 8, "cancel")       /* The requester cancels the transfer. */                \
  T(NEAP_STATE_QUEUED, 9, "queued") /* The request waits its turn, or the provider catches up. */  \
  T(NEAP_STATE_RENEW, 10, "renew")  /* The requester still receives multicasts, or is flushing. */ \
  /* The sender has waited for stall_timeout, and not because of the network. Its other unicasts \
   * do not count as progress of the transfer. */ \
  T(NEAP_STATE_STALLED, 11, "stalled")
NEAP_ENUM(neap_state_type, NEAP_STATE_TYPES)

#define NEAP_STATE_MODES(T)                                                                        \
  T(STATE_APPLIED, 0, "applied")                                                                   \
  T(STATE_BARRIER, 1, "barrier")                                                                   \
  T(STATE_FLUSH, 2, "flush")
NEAP_VALUE_NAMES(NEAP_STATE_MODES)

#define NEAP_NEGATED_CODE(name, value, text) {-(value), text},
static const struct neap_value_name neap_negated_codes[] = {NEAP_CODES(NEAP_NEGATED_CODE){0}};

#define NEAP_STATE_EXT_HDR(FIELD, WHEN)                                                            \
  FIELD(u8, type, "message type (enum neap_state_type)", NEAP_NAMES(NEAP_STATE_TYPES))             \
  FIELD(cint, number, "transfer number, assigned by the requester")                                \
  WHEN(                                                                                            \
    u8, mode, type, NEAP_IN(NEAP_STATE_REQUEST, NEAP_STATE_DIGEST), NEAP_VALUES(NEAP_STATE_MODES)) \
  WHEN(clong, view, type, NEAP_IN(NEAP_STATE_REQUEST, NEAP_STATE_DIGEST),                          \
    "number of the sender's view")                                                                 \
  WHEN(clong, total, type, NEAP_IN(NEAP_STATE_CHUNK), "size of the state in bytes; 0 if unknown")  \
  WHEN(clong, bytes, type, NEAP_IN(NEAP_STATE_CHUNK_ACK),                                          \
    "total bytes consumed by the requester's application")                                         \
  WHEN(u8, code, type, NEAP_IN(NEAP_STATE_REFUSE),                                                 \
    "reason for the refusal (negated enum neap_code)", .values = neap_negated_codes)
NEAP_HEADER(neap_state_ext_hdr, NEAP_STATE_EXT_HDR)

/* JGroups STATE and STATE_SOCK, which send the state in chunks. */
#define NEAP_STREAM_STATE_TYPES(T)                                                                 \
  T(NEAP_STREAM_STATE_REQ, 1, "state_req", "request")                                              \
  T(NEAP_STREAM_STATE_RSP, 2, "state_rsp", "response")                                             \
  T(NEAP_STREAM_STATE_PART, 3, "state_part", "part")                                               \
  T(NEAP_STREAM_STATE_END, 4, "state_end", "end")                                                  \
  T(NEAP_STREAM_STATE_EX, 5, "state_ex", "exception")
NEAP_ENUM(neap_stream_state_type, NEAP_STREAM_STATE_TYPES)

#define NEAP_STREAM_STATE_HDR(FIELD, WHEN)                                                         \
  FIELD(i8, type, NEAP_VALUES(NEAP_STREAM_STATE_TYPES))                                            \
  FIELD(digest_opt, digest, "digest of the state provider")                                        \
  FIELD(ip_opt, physical_addr, "TCP address from which to fetch the state")
NEAP_HEADER(neap_stream_state_hdr, NEAP_STREAM_STATE_HDR)

/* Reliable multicast. The forms are NAKACK2, NAKACK3 and NAKACK4; NAKACK2 has no acks. */
#define NEAP_NAK_TYPES(T)                                                                          \
  T(NEAP_NAK_MSG, 1, "msg", "message")                                                             \
  T(NEAP_NAK_XMIT_REQ, 2, "xmit_req", "request")                                                   \
  T(NEAP_NAK_XMIT_RSP, 3, "xmit_rsp", "retransmission")                                            \
  T(NEAP_NAK_HIGHEST, 4, "highest", "highest seqno")                                               \
  T(NEAP_NAK_ACK, 5, "ack")
NEAP_ENUM(neap_nak_type, NEAP_NAK_TYPES)

#define NEAP_NAK_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, NEAP_VALUES(NEAP_NAK_TYPES))                                                     \
  WHEN(clong, seqno, type,                                                                         \
    NEAP_IN(NEAP_NAK_MSG, NEAP_NAK_XMIT_RSP, NEAP_NAK_HIGHEST, NEAP_NAK_ACK), "multicast seqno")   \
  WHEN(addr, sender, type, NEAP_IN(NEAP_NAK_XMIT_REQ), "original sender of the requested messages")
NEAP_HEADER(neap_nak_hdr, NEAP_NAK_HDR)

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
#define NEAP_NAK_EXT_TYPES(T)                                                                      \
  T(NEAP_NAK_MODE, 1, "mode", "MODE")                                                              \
  T(NEAP_NAK_PURGED, 2, "purged", "PURGED")                                                        \
  T(NEAP_NAK_WINDOW, 3, "window", "WINDOW")                                                        \
  T(NEAP_NAK_ECHO, 4, "echo", "ECHO")                                                              \
  T(NEAP_NAK_CHECKPOINT, 5, "checkpoint", "CHECKPOINT")                                            \
  T(NEAP_NAK_START, 6, "start", "START")                                                           \
  T(NEAP_NAK_PARITY, 7, "parity", "PARITY")                                                        \
  T(NEAP_NAK_PARITY_ECHO, 8, "parity_echo", "PARITY_ECHO")                                         \
  T(NEAP_NAK_PARITY_OFFER, 9, "parity_offer", "PARITY_OFFER")                                      \
  T(NEAP_NAK_PARITY_END, 10, "parity_end", "PARITY_END")
NEAP_ENUM(neap_nak_ext_type, NEAP_NAK_EXT_TYPES)

#define NEAP_NAK_MODES(T)                                                                          \
  T(NAKACK_NAK, 0, "nak")                                                                          \
  T(NAKACK_ACK, 1, "ack")
NEAP_VALUE_NAMES(NEAP_NAK_MODES)

/* A receiver's acks say whether its stack has a layer that takes part in stability rounds. */
#define NEAP_NAK_VOTES(T)                                                                          \
  T(NEAP_NAK_VOTES_UNKNOWN, 0, "unspecified")                                                      \
  T(NEAP_NAK_VOTES_YES, 1, "yes")                                                                  \
  T(NEAP_NAK_VOTES_NO, 2, "no")
NEAP_ENUM(neap_nak_vote, NEAP_NAK_VOTES)

#define NEAP_NAK_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type, NEAP_VALUES(NEAP_NAK_EXT_TYPES))                                                 \
  WHEN(u32, epoch, type, NEAP_IN(NEAP_NAK_MODE, NEAP_NAK_WINDOW, NEAP_NAK_START),                  \
    "mode epoch, incremented by every mode change")                                                \
  WHEN(u8, mode, type, NEAP_IN(NEAP_NAK_MODE, NEAP_NAK_START), NEAP_VALUES(NEAP_NAK_MODES))        \
  WHEN(addr, sender, type, NEAP_IN(NEAP_NAK_PURGED), "member that purged its messages")            \
  WHEN(clong, low, type, NEAP_IN(NEAP_NAK_PURGED, NEAP_NAK_START),                                 \
    "highest purged or unneeded seqno")                                                            \
  WHEN(flag, excluded, type, NEAP_IN(NEAP_NAK_PURGED),                                             \
    "true if the destination is not in the sender's view")                                         \
  WHEN(clong, bytes, type, NEAP_IN(NEAP_NAK_WINDOW), "receive window per sender, in bytes")        \
  WHEN(clong, received, type, NEAP_IN(NEAP_NAK_WINDOW),                                            \
    "highest seqno received from the destination")                                                 \
  WHEN(u8, votes, type, NEAP_IN(NEAP_NAK_WINDOW),                                                  \
    "takes part in stability rounds: 1 yes, 2 no, 0 unspecified", NEAP_NAMES(NEAP_NAK_VOTES))      \
  NEAP_CHECKPOINT_FIELDS(WHEN, NEAP_IN(NEAP_NAK_ECHO, NEAP_NAK_PARITY_ECHO), NEAP_NAK_CHECKPOINT)  \
  WHEN(clong, first, type, NEAP_IN(NEAP_NAK_PARITY), "first seqno of the block")                   \
  WHEN(clong, last, type, NEAP_IN(NEAP_NAK_PARITY), "last seqno that the parity can repair")       \
  WHEN(bytes, held, type, NEAP_IN(NEAP_NAK_PARITY_ECHO),                                           \
    "per block of the NAK: parity received, or 255 to decline")
NEAP_HEADER(neap_nak_ext_hdr, NEAP_NAK_EXT_HDR)

/* Returns true if `ext`, which may be NULL, is the header that accompanies a NAK. */
static inline bool neap_nak_has_echo(const struct neap_nak_ext_hdr *ext)
{
  return ext && (ext->type == NEAP_NAK_ECHO || ext->type == NEAP_NAK_PARITY_ECHO);
}

/* Reliable unicast. The forms are UNICAST3 and UNICAST4. */
enum neap_uni_form { NEAP_UNI_FORM_3, NEAP_UNI_FORM_4 };
#define NEAP_UNI_TYPES(T)                                                                          \
  T(NEAP_UNI_DATA, 0, "data")                                                                      \
  T(NEAP_UNI_ACK, 1, "ack")                                                                        \
  T(NEAP_UNI_SEND_FIRST_SEQNO, 2, "send_first", "send-first-seqno")                                \
  T(NEAP_UNI_XMIT_REQ, 3, "xmit_req", "request")                                                   \
  T(NEAP_UNI_CLOSE, 4, "close")
NEAP_ENUM(neap_uni_type, NEAP_UNI_TYPES)

#define NEAP_UNI_HDR(FIELD, WHEN)                                                                  \
  FIELD(i8, type, NEAP_VALUES(NEAP_UNI_TYPES))                                                     \
  WHEN(clong, seqno, type, NEAP_IN(NEAP_UNI_DATA, NEAP_UNI_ACK),                                   \
    "seqno of the data, or cumulative ack")                                                        \
  WHEN(i16, conn, type, NEAP_IN(NEAP_UNI_DATA, NEAP_UNI_ACK, NEAP_UNI_CLOSE), "connection id")     \
  WHEN(flag, first, type, NEAP_IN(NEAP_UNI_DATA),                                                  \
    "true if the receive window may start at this message")                                        \
  WHEN(cint, stamp, type, NEAP_IN(NEAP_UNI_ACK, NEAP_UNI_SEND_FIRST_SEQNO),                        \
    "logical timestamp, to detect stale messages")
NEAP_HEADER(neap_uni_hdr, NEAP_UNI_HDR)

/* Neap's extension of the UNICAST header. It switches a connection between ack-based and NAK-based
 * retransmission, carries acks in NAK mode, and resynchronizes the two ends of a connection. */
#define NEAP_UNI_EXT_TYPES(T)                                                                      \
  /* The sender switches the connection between ack mode (prompt acks) and nak mode (infrequent \
   * acks). This message has a seqno, so it is ordered and retransmitted like data. */  \
  T(NEAP_UNI_MODE, 1, "mode", "MODE")                                                              \
  T(NEAP_UNI_STABLE, 2, "stable", "STABLE") /* In nak mode, acks all messages up to `low`. */      \
  /* The sender has no unacked messages. The receiver should start its window after `high`. */     \
  T(NEAP_UNI_EMPTY, 3, "empty", "EMPTY")                                                           \
  /* The sender's reply to a resynchronization request when it has no open connection. */          \
  T(NEAP_UNI_NONE, 4, "none", "NONE")                                                              \
  T(NEAP_UNI_SYNC, 5, "sync", "SYNC") /* The receiver asks to resynchronize the connection. */     \
  /* The sender's reply to SYNC, with the new connection id and the range of unacked seqnos. */    \
  T(NEAP_UNI_SYNC_OK, 6, "sync_ok", "SYNC-OK")                                                     \
  T(NEAP_UNI_SYNC_ACK, 7, "sync_ack", "SYNC-ACK") /* The receiver confirms SYNC_OK. */             \
  /* Accompanies the DATA message at which the receiver must start its window. The header has \
   * the connection's mode and the id that it had before any resynchronization. */    \
  T(NEAP_UNI_EPOCH, 8, "epoch")                                                                    \
  /* A congestion probe and its answer; the body is a neap_probe. A probe announces `high`. */     \
  T(NEAP_UNI_PROBE, 9, "probe")                                                                    \
  T(NEAP_UNI_REPORT, 10, "report")                                                                 \
  T(NEAP_UNI_ECHO, 11, "echo")             /* Accompanies a NAK. */                                \
  T(NEAP_UNI_CHECKPOINT, 12, "checkpoint") /* Answers a NAK; see reliable/repair.h. */             \
  T(NEAP_UNI_HIGHEST, 13, "highest")       /* An idle sender announces its unacked seqnos. */
NEAP_ENUM(neap_uni_ext_type, NEAP_UNI_EXT_TYPES)

#define NEAP_UNI_MODES(T)                                                                          \
  T(NEAP_UNI_ACK_MODE, 0, "ack")                                                                   \
  T(NEAP_UNI_NAK_MODE, 1, "nak")
NEAP_VALUE_NAMES(NEAP_UNI_MODES)

#define NEAP_UNI_EXT_HDR(FIELD, WHEN)                                                              \
  FIELD(u8, type, NEAP_VALUES(NEAP_UNI_EXT_TYPES))                                                 \
  FIELD(i16, conn, "connection id")                                                                \
  FIELD(i16, base, "connection id with which the send window was opened")                          \
  FIELD(u32, epoch, "mode epoch, incremented by every mode change")                                \
  FIELD(u8, mode, NEAP_VALUES(NEAP_UNI_MODES))                                                     \
  FIELD(u32, stamp, "logical timestamp of this message or of the request it answers")              \
  WHEN(u32, nonce, type, NEAP_IN(NEAP_UNI_SYNC, NEAP_UNI_SYNC_OK, NEAP_UNI_SYNC_ACK),              \
    "random id of the handshake")                                                                  \
  WHEN(clong, low, type,                                                                           \
    NEAP_IN(NEAP_UNI_STABLE, NEAP_UNI_EMPTY, NEAP_UNI_SYNC, NEAP_UNI_SYNC_OK, NEAP_UNI_HIGHEST),   \
    "highest seqno applied by the receiver, or purged by the sender")                              \
  WHEN(clong, high, type,                                                                          \
    NEAP_IN(NEAP_UNI_EMPTY, NEAP_UNI_SYNC_OK, NEAP_UNI_PROBE, NEAP_UNI_HIGHEST),                   \
    "highest seqno sent")                                                                          \
  WHEN(flag, first, type, NEAP_IN(NEAP_UNI_HIGHEST),                                               \
    "true if the receive window may start after `low`")                                            \
  WHEN(flag, wants_ack, type, NEAP_IN(NEAP_UNI_HIGHEST), "true if the receiver should ack")        \
  NEAP_CHECKPOINT_FIELDS(WHEN, NEAP_IN(NEAP_UNI_ECHO), NEAP_UNI_CHECKPOINT)
NEAP_HEADER(neap_uni_ext_hdr, NEAP_UNI_EXT_HDR)

/* Heartbeat of the fd_all failure detector. */
NEAP_HEADER_EMPTY(neap_heartbeat_hdr)

/* Neap's extension of the heartbeat, for the unicasts that monitor the links within a view. */
#define NEAP_LINK_TYPES(T)                                                                         \
  T(NEAP_LINK_PING, 1, "link_ping", "link ping")                                                   \
  T(NEAP_LINK_REPLY, 2, "reply")                                                                   \
  T(NEAP_LINK_REPORT, 3, "report")                                                                 \
  T(NEAP_LINK_VOUCH, 4, "vouch")                                                                   \
  T(NEAP_LINK_TCP_PING, 5, "tcp_ping", "ping over TCP")
NEAP_ENUM(neap_link_type, NEAP_LINK_TYPES)

#define NEAP_LINK_HDR(FIELD, WHEN)                                                                 \
  FIELD(u8, type, NEAP_VALUES(NEAP_LINK_TYPES))                                                    \
  WHEN(flag, wants_heartbeat, type, NEAP_IN(NEAP_LINK_PING),                                       \
    "true to request a multicast heartbeat too")                                                   \
  WHEN(addrs, members, type, NEAP_IN(NEAP_LINK_REPORT, NEAP_LINK_VOUCH),                           \
    "silent members, or those vouched for")                                                        \
  WHEN(cint, bad, type, NEAP_IN(NEAP_LINK_REPORT), "number of leading members whose link is bad")  \
  WHEN(clong, timeout, type, NEAP_IN(NEAP_LINK_REPORT), "the sender's failure timeout in ns")      \
  WHEN(clong, view, type, NEAP_IN(NEAP_LINK_REPORT, NEAP_LINK_TCP_PING),                           \
    "number of the sender's view")
NEAP_HEADER(neap_link_hdr, NEAP_LINK_HDR)

/* Verification of a suspected member. */
#define NEAP_VERIFY_TYPES(T)                                                                       \
  T(NEAP_VERIFY_ARE_YOU_DEAD, 1, "are_you_dead", "are you dead")                                   \
  T(NEAP_VERIFY_NOT_DEAD, 2, "not_dead", "I am not dead")
NEAP_ENUM(neap_verify_type, NEAP_VERIFY_TYPES)

#define NEAP_VERIFY_HDR(FIELD, WHEN)                                                               \
  FIELD(i16, type, NEAP_VALUES(NEAP_VERIFY_TYPES))                                                 \
  FIELD(addr, from, "member that sends the ping or the reply")
NEAP_HEADER(neap_verify_hdr, NEAP_VERIFY_HDR)

/* JGroups FD_SOCK2: failure detection through TCP connections. */
#define NEAP_FD_SOCK_TYPES(T)                                                                      \
  T(NEAP_FD_SOCK_SUSPECT, 1, "suspect")                                                            \
  T(NEAP_FD_SOCK_UNSUSPECT, 2, "unsuspect")                                                        \
  T(NEAP_FD_SOCK_CONNECT, 3, "connect")                                                            \
  T(NEAP_FD_SOCK_CONNECT_RSP, 4, "connect_rsp", "connect response")
NEAP_ENUM(neap_fd_sock_type, NEAP_FD_SOCK_TYPES)

#define NEAP_FD_SOCK_HDR(FIELD, WHEN)                                                              \
  FIELD(i8, type, NEAP_VALUES(NEAP_FD_SOCK_TYPES))                                                 \
  FIELD(addrs32, members, "members that are suspected or no longer suspected")                     \
  FIELD(str, cluster, "cluster name")                                                              \
  FIELD(addr, server, "member to connect to, or member that accepted the connection")
NEAP_HEADER(neap_fd_sock_hdr, NEAP_FD_SOCK_HDR)

/* JGroups FD_SOCK, the predecessor of FD_SOCK2. Neap only skips its messages. */
#define NEAP_FD_SOCK_OLD_TYPES(T)                                                                  \
  T(NEAP_FD_SOCK_OLD_SUSPECT, 10, "suspect")                                                       \
  T(NEAP_FD_SOCK_OLD_UNSUSPECT, 11, "unsuspect")                                                   \
  T(NEAP_FD_SOCK_OLD_WHO_HAS_SOCK, 12, "who_has_sock")                                             \
  T(NEAP_FD_SOCK_OLD_I_HAVE_SOCK, 13, "i_have_sock")                                               \
  T(NEAP_FD_SOCK_OLD_GET_CACHE, 14, "get_cache")                                                   \
  T(NEAP_FD_SOCK_OLD_GET_CACHE_RSP, 15, "get_cache_rsp")
NEAP_ENUM(neap_fd_sock_old_type, NEAP_FD_SOCK_OLD_TYPES)

#define NEAP_FD_SOCK_OLD_HDR(FIELD, WHEN)                                                          \
  FIELD(i8, type, "10 suspect, 11 unsuspect, 12 and 13 one address, 14 and 15 all addresses",      \
    NEAP_NAMES(NEAP_FD_SOCK_OLD_TYPES))                                                            \
  FIELD(addr, member, "member whose TCP address is requested or announced")                        \
  FIELD(ip_opt, physical_addr, "TCP address at which that member listens")                         \
  FIELD(addrs32, members, "members that are suspected or no longer suspected")
NEAP_HEADER(neap_fd_sock_old_hdr, NEAP_FD_SOCK_OLD_HDR)

/* JGroups MERGE3: discovery of subgroups after a partition. */
#define NEAP_MERGE_TYPES(T)                                                                        \
  T(NEAP_MERGE_INFO, 0, "info")                                                                    \
  T(NEAP_MERGE_VIEW_REQ, 1, "view_req", "view request")                                            \
  T(NEAP_MERGE_VIEW_RSP, 2, "view_rsp", "view response")
NEAP_ENUM(neap_merge_type, NEAP_MERGE_TYPES)

#define NEAP_MERGE_HDR(FIELD, WHEN)                                                                \
  FIELD(i8, type, NEAP_VALUES(NEAP_MERGE_TYPES))                                                   \
  FIELD(view_id_opt, view, "id of the sender's view")                                              \
  FIELD(str, name, "logical name")                                                                 \
  FIELD(addr, physical_addr, "physical address of the sender")
NEAP_HEADER(neap_merge_hdr, NEAP_MERGE_HDR)

/* Neap's extension of the MERGE3 header. Type ACK marks a unicast INFO that answers a multicast
 * one. LINKS accompanies a view response. */
#define NEAP_MERGE_EXT_TYPES(T)                                                                    \
  T(NEAP_MERGE_ACK, 1, "ack")                                                                      \
  T(NEAP_MERGE_LINKS, 2, "links")
NEAP_ENUM(neap_merge_ext_type, NEAP_MERGE_EXT_TYPES)

#define NEAP_MERGE_EXT_HDR(FIELD, WHEN)                                                            \
  FIELD(u8, type, NEAP_VALUES(NEAP_MERGE_EXT_TYPES))                                               \
  WHEN(addrs, acked_by, type, NEAP_IN(NEAP_MERGE_LINKS),                                           \
    "members that have recently acked the sender's INFO")
NEAP_HEADER(neap_merge_ext_hdr, NEAP_MERGE_EXT_HDR)

/* The names of enum neap_msg_type (core/msg.h), which JGroups defines. */
static const struct neap_value_name neap_payload_types[] = {{0, "bytes"}, {1, "nio"}, {2, "empty"},
  {3, "object"}, {4, "long"}, {5, "composite"}, {6, "fragment"}, {7, "early_batch"}, {0}};

/* Fragmentation, as in JGroups FRAG2 and FRAG4. */
#define NEAP_FRAG_HDR(FIELD, WHEN)                                                                 \
  FIELD(clong, id, "id shared by all fragments of a message")                                      \
  FIELD(cint, index, "index of this fragment, starting at 0")                                      \
  FIELD(cint, count, "total number of fragments")                                                  \
  FIELD(flag, encoded, "true if the fragments hold a serialized message, not just its body")       \
  FIELD(i16, type, "message type of the original message", .values = neap_payload_types)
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
#define NEAP_FC_TYPES(T)                                                                           \
  T(NEAP_FC_REPLENISH, 1, "replenish", "replenish credits")                                        \
  T(NEAP_FC_REQUEST, 2, "request", "request credits")
NEAP_ENUM(neap_fc_type, NEAP_FC_TYPES)

#define NEAP_FC_HDR(FIELD, WHEN) FIELD(i8, type, NEAP_VALUES(NEAP_FC_TYPES))
NEAP_HEADER(neap_fc_hdr, NEAP_FC_HDR)

/* The RSVP header, which requests or carries the ack of a synchronous send. A beacon repeats a
 * request that has not been acked. */
#define NEAP_RSVP_TYPES(T)                                                                         \
  T(NEAP_RSVP_REQUEST, 1, "request")                                                               \
  T(NEAP_RSVP_BEACON, 2, "beacon")                                                                 \
  T(NEAP_RSVP_RESPONSE, 3, "response")
NEAP_ENUM(neap_rsvp_type, NEAP_RSVP_TYPES)

#define NEAP_RSVP_HDR(FIELD, WHEN)                                                                 \
  FIELD(i8, type, NEAP_VALUES(NEAP_RSVP_TYPES))                                                    \
  FIELD(i16, id, "request id; ids are reused")
NEAP_HEADER(neap_rsvp_hdr, NEAP_RSVP_HDR)

/* Extension of RSVP requests, beacons and responses. Unlike the 16-bit id, `number` is never
 * reused, so a late response cannot complete a newer request. A seqno cannot serve this purpose:
 * it is assigned further down the stack, and a fragmented request has several.
 *
 * A message with this extension but no RSVP header is a notice that its sender's acks may have been
 * lost. The destination should then request those acks again.
 *
 * A response of the type `failed` says that the application has not handled the message. It needs
 * NEAP_LEVEL_FAILED_ACKS. Its `number` is 0 if the request had no extension. */
#define NEAP_RSVP_ACK_POINTS(T)                                                                    \
  T(NEAP_RSVP_RECEPTION, 0, "reception") /* The first three are those of enum neap_ack_on. */      \
  T(NEAP_RSVP_COMPLETION, 1, "completion")                                                         \
  T(NEAP_RSVP_DELIVERY, 2, "delivery")                                                             \
  T(NEAP_RSVP_REUNITED, 3, "reunited")                                                             \
  T(NEAP_RSVP_LATER_PIECE, 4, "later_piece")                                                       \
  T(NEAP_RSVP_FAILED, 5, "failed")
NEAP_ENUM(neap_rsvp_ack_point, NEAP_RSVP_ACK_POINTS)

#define NEAP_RSVP_EXT_HDR(FIELD, WHEN)                                                             \
  FIELD(u8, ack_on,                                                                                \
    "0 reception, 1 completion, 2 delivery; 3 ack after a merge; 4 later piece; "                  \
    "5 ack of a message that was not handled",                                                     \
    NEAP_NAMES(NEAP_RSVP_ACK_POINTS))                                                              \
  FIELD(clong, number, "request number, unique per sender and echoed in the response")             \
  WHEN(clong, view, ack_on, NEAP_IN(NEAP_RSVP_COMPLETION, NEAP_RSVP_REUNITED),                     \
    "view number of a beacon's responder, or 0")                                                   \
  WHEN(clong, reunited_in, ack_on, NEAP_IN(NEAP_RSVP_REUNITED, NEAP_RSVP_FAILED),                  \
    "number of the last view that reunited the two, or 0")
NEAP_HEADER(neap_rsvp_ext_hdr, NEAP_RSVP_EXT_HDR)

/* Two-phase commit of group-wide settings. The body holds the settings table, the requested change
 * or the reason for a refusal, as text. */
#define NEAP_SETTINGS_TYPES(T)                                                                     \
  T(NEAP_SETTINGS_STATUS, 1, "status")   /* A member reports its settings after a view change. */  \
  T(NEAP_SETTINGS_REQUEST, 2, "request") /* A member requests a change from the coordinator. */    \
  T(NEAP_SETTINGS_PREPARE, 3, "prepare") /* The coordinator proposes new settings. */              \
  T(NEAP_SETTINGS_VOTE, 4, "vote")       /* A member accepts or refuses the proposal. */           \
  T(NEAP_SETTINGS_COMMIT, 5, "commit")   /* The coordinator commits the proposed settings. */      \
  T(NEAP_SETTINGS_DONE, 6, "done")       /* A member has applied the committed settings. */        \
  T(NEAP_SETTINGS_ABORT, 7, "abort")     /* The coordinator or the requester cancels a change. */  \
  T(NEAP_SETTINGS_TABLE, 8, "table")     /* The coordinator's settings, outside a commit. */       \
  T(NEAP_SETTINGS_RESULT, 9, "result")   /* The coordinator tells the requester the outcome. */    \
  T(NEAP_SETTINGS_AGES, 10, "ages")      /* How long ago stack files were applied. */
NEAP_ENUM(neap_settings_type, NEAP_SETTINGS_TYPES)

#define NEAP_SETTINGS_BITS(T)                                                                      \
  T(NEAP_SETTINGS_UNDO, 1, "undo")                                                                 \
  T(NEAP_SETTINGS_HAS_ORPHANS, 2, "has_orphans", "sender awaits a result")                         \
  T(NEAP_SETTINGS_ALL_STATUSES, 4, "all_statuses", "all statuses")                                 \
  T(NEAP_SETTINGS_STATUS_WANTED, 8, "status_wanted", "status wanted")                              \
  T(NEAP_SETTINGS_LAYERS, 16, "layers") /* The request, or the table's round, changes layers. */
NEAP_ENUM(neap_settings_bit, NEAP_SETTINGS_BITS)

#define NEAP_CODE_NAME(name, value, text) {value, text},
static const struct neap_value_name neap_code_names[] = {{0, "ok"}, NEAP_CODES(NEAP_CODE_NAME){0}};

#define NEAP_SETTINGS_EXT_HDR(FIELD, WHEN)                                                         \
  FIELD(u8, type, "message type (enum neap_settings_type)", NEAP_NAMES(NEAP_SETTINGS_TYPES))       \
  FIELD(u8, bits, NEAP_VALUES(NEAP_SETTINGS_BITS), .is_bits = true)                                \
  FIELD(clong, view, "number of the sender's view")                                                \
  FIELD(clong, epoch, "version of the group settings, or 0; in a request, one not to be reached")  \
  FIELD(clong, round, "round number assigned by the coordinator; 0 outside a round")               \
  FIELD(cint, request_id, "id of the change, assigned by its requester")                           \
  WHEN(addr, creator, type, NEAP_SETTINGS_TABLES, "coordinator that created the settings table")   \
  WHEN(addr, requester, type, NEAP_SETTINGS_TABLES, "member that requested the latest change")     \
  WHEN(clong, time, type, NEAP_IN(NEAP_SETTINGS_REQUEST, NEAP_SETTINGS_PREPARE),                   \
    "timeout in ns; 0 for the coordinator's default")                                              \
  WHEN(clong, serial, type, NEAP_IN(NEAP_SETTINGS_REQUEST),                                        \
    "increases with each request of the sender")                                                   \
  WHEN(i16, code, type, NEAP_IN(NEAP_SETTINGS_VOTE, NEAP_SETTINGS_RESULT),                         \
    "0 on success, or a negative error code", .values = neap_code_names)
/* The types of settings message whose body lists all group-wide parameter values. */
#define NEAP_SETTINGS_TABLES                                                                       \
  NEAP_IN(NEAP_SETTINGS_STATUS, NEAP_SETTINGS_PREPARE, NEAP_SETTINGS_COMMIT, NEAP_SETTINGS_TABLE)
NEAP_HEADER(neap_settings_ext_hdr, NEAP_SETTINGS_EXT_HDR)

/* JGroups SEQUENCER (total order). This layout has not been verified against a capture. */
#define NEAP_SEQUENCER_JGROUPS_TYPES(T)                                                            \
  T(NEAP_SEQUENCER_FORWARD, 1, "forward")                                                          \
  T(NEAP_SEQUENCER_FLUSH, 2, "flush")                                                              \
  T(NEAP_SEQUENCER_BCAST, 3, "bcast", "broadcast")                                                 \
  T(NEAP_SEQUENCER_WRAPPED_BCAST, 4, "wrapped_bcast", "broadcast of a forwarded message")
NEAP_ENUM(neap_sequencer_jgroups_type, NEAP_SEQUENCER_JGROUPS_TYPES)

#define NEAP_SEQUENCER_HDR(FIELD, WHEN)                                                            \
  FIELD(i8, type, NEAP_VALUES(NEAP_SEQUENCER_JGROUPS_TYPES))                                       \
  FIELD(clong, seqno, "seqno assigned by the original sender")                                     \
  FIELD(flag, flush_ack, "true if the message acknowledges a flush")
NEAP_HEADER(neap_sequencer_hdr, NEAP_SEQUENCER_HDR)

/* JGroups RequestCorrelator, which the channel uses for calls; see channel/call.h. */
#define NEAP_CALL_TYPES(T)                                                                         \
  T(NEAP_CALL_REQUEST, 0, "request")                                                               \
  T(NEAP_CALL_REPLY, 1, "response")                                                                \
  T(NEAP_CALL_EXCEPTION, 2, "exception")                                                           \
  T(NEAP_CALL_PING, 64, "call_ping") /* This and the rest go only to Neap members. */              \
  T(NEAP_CALL_ECHO, 65, "call_echo")                                                               \
  T(NEAP_CALL_RESULTS, 66, "call_results")
NEAP_ENUM(neap_call_type, NEAP_CALL_TYPES)

/* What the payload is. Only the first goes to JGroups members, where MessageDispatcher uses it. */
#define NEAP_CORRELATORS(T)                                                                        \
  T(NEAP_CORRELATOR_BYTES, 200, "bytes")                   /* The application's own payloads. */   \
  T(NEAP_CORRELATOR_NAMED, 1024, "service", "Lua service") /* Values, for a named service. */      \
  T(NEAP_CORRELATOR_INSPECTION, 1025, "inspection")        /* The same, for remote inspection. */  \
  /* An exception that says that the replies to all calls up to its id may have been lost. */      \
  T(NEAP_CORRELATOR_RESET, 1026, "lost_replies", "lost replies")
NEAP_ENUM(neap_correlator, NEAP_CORRELATORS)

#define NEAP_CORRELATOR_HDR(FIELD, WHEN)                                                           \
  FIELD(i8, type, NEAP_VALUES(NEAP_CALL_TYPES))                                                    \
  FIELD(clong, id, "request id; 0 if no response is expected")                                     \
  FIELD(i16, correlator, NEAP_VALUES(NEAP_CORRELATORS))
NEAP_HEADER(neap_correlator_hdr, NEAP_CORRELATOR_HDR)

/* RPC request to several members. */
#define NEAP_CORRELATOR_MANY_HDR(FIELD, WHEN)                                                      \
  NEAP_CORRELATOR_HDR(FIELD, WHEN)                                                                 \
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

/* The messages of the flush protocol. layers/flush/report.c describes the body of REPORT. The body
 * of FORWARD is a nested message (wire/nested.h). */
#define NEAP_FLUSH_TYPES(T)                                                                        \
  T(NEAP_FLUSH_REPORT, 1, "report")                                                                \
  T(NEAP_FLUSH_READY, 2, "ready")                                                                  \
  T(NEAP_FLUSH_REQUEST, 3, "request")                                                              \
  T(NEAP_FLUSH_FETCH, 4, "fetch")                                                                  \
  T(NEAP_FLUSH_FORWARD, 5, "forward")                                                              \
  T(NEAP_FLUSH_STABLE, 6, "stable")                                                                \
  T(NEAP_FLUSH_QUIESCED, 7, "quiesced")                                                            \
  /* The sender is still receiving data that its READY must wait for. */                           \
  T(NEAP_FLUSH_DRAINING, 8, "draining")                                                            \
  /* The sender's REPORT is queued behind its data, or has been sent. */                           \
  T(NEAP_FLUSH_REPORTED, 9, "reported")                                                            \
  /* Over TCP, answers a REPORTED if the sender has no REPORT to send yet. */                      \
  T(NEAP_FLUSH_UNREPORTED, 10, "unreported")                                                       \
  /* The sender leaves because it cannot run the layers; the body says why. */                     \
  T(NEAP_FLUSH_REFUSED, 11, "refused")
NEAP_ENUM(neap_flush_type, NEAP_FLUSH_TYPES)

#define NEAP_FLUSH_CONTROL_HDR(FIELD, WHEN)                                                        \
  FIELD(u8, type, "message type (enum neap_flush_type)", NEAP_NAMES(NEAP_FLUSH_TYPES))             \
  FIELD(addr, creator, "creator of the view")                                                      \
  FIELD(clong, view, "number of the view")                                                         \
  WHEN(addr, sender, type, NEAP_IN(NEAP_FLUSH_FETCH, NEAP_FLUSH_FORWARD),                          \
    "original sender of the multicasts")                                                           \
  WHEN(clong, count, type, NEAP_IN(NEAP_FLUSH_FETCH, NEAP_FLUSH_FORWARD, NEAP_FLUSH_STABLE),       \
    "position of the first requested, the forwarded or the last stable multicast")                 \
  WHEN(clong, last, type, NEAP_IN(NEAP_FLUSH_FETCH), "position of the last requested multicast")   \
  WHEN(clong, original_seqno, type, NEAP_IN(NEAP_FLUSH_FORWARD),                                   \
    "seqno of the multicast in its sender's stream")
NEAP_HEADER(neap_flush_control_hdr, NEAP_FLUSH_CONTROL_HDR)

/* A unicast or an unreliable multicast that has passed the flush layer. */
#define NEAP_FLUSH_VERSION_HDR(FIELD, WHEN)                                                        \
  FIELD(clong, view, "number of the sender's installed view, or 0")                                \
  FIELD(u32, version, "id of the sender's layers; 0 if they have never changed")
NEAP_HEADER(neap_flush_version_hdr, NEAP_FLUSH_VERSION_HDR)

/* The body of ORDER is a sequence of pairs: a sender's rank in the view (u16) and the number of its
 * multicasts to deliver next (u16). The rank is never 0, that of the sequencer. NO_LOOPBACK marks a
 * multicast that its sender does not deliver. Other multicasts have no header. */
#define NEAP_SEQUENCER_TYPES(T)                                                                    \
  T(NEAP_SEQUENCER_ORDER, 1, "order")                                                              \
  T(NEAP_SEQUENCER_NO_LOOPBACK, 2, "no_loopback")
NEAP_ENUM(neap_sequencer_type, NEAP_SEQUENCER_TYPES)

#define NEAP_SEQUENCER_EXT_HDR(FIELD, WHEN)                                                        \
  FIELD(u8, type, "message type (enum neap_sequencer_type)", NEAP_NAMES(NEAP_SEQUENCER_TYPES))
NEAP_HEADER(neap_sequencer_ext_hdr, NEAP_SEQUENCER_EXT_HDR)

/* Consensus. layers/raft/format.h describes the bodies. */
#define NEAP_RAFT_TYPES(T)                                                                         \
  T(NEAP_RAFT_HELLO, 1, "hello")     /* The sender has no leader, or has missed a heartbeat. */    \
  T(NEAP_RAFT_PREVOTE, 2, "prevote") /* Would the receiver vote for the sender next term? */       \
  T(NEAP_RAFT_PREVOTE_OK, 3, "prevote_ok")                                                         \
  T(NEAP_RAFT_VOTE, 4, "vote")                                                                     \
  T(NEAP_RAFT_VOTE_OK, 5, "vote_ok")                                                               \
  T(NEAP_RAFT_APPEND, 6, "append")     /* The entries after `index`, or none in a heartbeat. */    \
  T(NEAP_RAFT_SNAPSHOT, 7, "snapshot") /* A chunk of the snapshot that ends with `index`. */       \
  T(NEAP_RAFT_ACK, 8, "ack")           /* The log is durable up to `index`. */                     \
  T(NEAP_RAFT_REJECT, 9, "reject")     /* The leader must continue after `index` or `offset`. */   \
  T(NEAP_RAFT_PROPOSE, 10, "propose")  /* The body has entries for the log. */                     \
  T(NEAP_RAFT_REPORT, 11, "report")    /* A bit for each seqno from `base` on that has arrived. */ \
  T(NEAP_RAFT_READ, 12, "read")                                                                    \
  T(NEAP_RAFT_READ_OK, 13, "read_ok")         /* The read may proceed once `index` is applied. */  \
  T(NEAP_RAFT_TIMEOUT_NOW, 14, "timeout_now") /* The leader's successor is to campaign. */         \
  T(NEAP_RAFT_PROBE, 15, "probe")             /* Asks for a REPORT. */                             \
  T(NEAP_RAFT_CLUSTER, 16, "cluster")         /* The voters, for a member outside the cluster. */  \
  T(NEAP_RAFT_HASHES, 17, "hashes")           /* The body has hashes of the sender's state. */     \
  T(NEAP_RAFT_VERDICT, 18, "verdict")         /* The body has the result of comparing them. */
NEAP_ENUM(neap_raft_type, NEAP_RAFT_TYPES)

/* Sets of types. */
#define NEAP_RAFT_FROM_LEADER NEAP_IN(NEAP_RAFT_APPEND, NEAP_RAFT_SNAPSHOT)
#define NEAP_RAFT_REPLIES NEAP_IN(NEAP_RAFT_ACK, NEAP_RAFT_REJECT)
#define NEAP_RAFT_WITH_TERM (NEAP_IN(NEAP_RAFT_PREVOTE, NEAP_RAFT_VOTE) | NEAP_RAFT_FROM_LEADER)
#define NEAP_RAFT_STREAMED (NEAP_RAFT_FROM_LEADER | NEAP_IN(NEAP_RAFT_PROPOSE))
#define NEAP_RAFT_STAMPED (NEAP_RAFT_STREAMED | NEAP_IN(NEAP_RAFT_REPORT, NEAP_RAFT_PROBE))
#define NEAP_RAFT_HDR(FIELD, WHEN)                                                                 \
  FIELD(u8, type, "message type (enum neap_raft_type)", NEAP_NAMES(NEAP_RAFT_TYPES))               \
  FIELD(clong, term, "the sender's current term")                                                  \
  WHEN(clong, index, type, NEAP_RAFT_WITH_TERM | NEAP_RAFT_REPLIES | NEAP_IN(NEAP_RAFT_READ_OK),   \
    "index of an entry")                                                                           \
  WHEN(clong, log_term, type, NEAP_RAFT_WITH_TERM, "term of that entry")                           \
  WHEN(clong, commit, type, NEAP_RAFT_FROM_LEADER, "the leader's commit index")                    \
  WHEN(clong, round, type, NEAP_RAFT_FROM_LEADER | NEAP_RAFT_REPLIES, "set by the leader; echoed") \
  WHEN(u8, health, type, NEAP_RAFT_FROM_LEADER, "in a heartbeat, the receiver's enum raft_health") \
  WHEN(u8, spare, type, NEAP_RAFT_FROM_LEADER, "in a heartbeat, the voters that may still fail")   \
  WHEN(                                                                                            \
    clong, syncing, type, NEAP_IN(NEAP_RAFT_ACK), "age of an overdue sync in nanoseconds, or 0")   \
  WHEN(clong, snapshot, type, NEAP_IN(NEAP_RAFT_SNAPSHOT, NEAP_RAFT_REJECT),                       \
    "checksum of the whole snapshot, or 0")                                                        \
  WHEN(clong, offset, type, NEAP_IN(NEAP_RAFT_SNAPSHOT, NEAP_RAFT_REJECT),                         \
    "position in the snapshot, in bytes")                                                          \
  WHEN(clong, size, type, NEAP_IN(NEAP_RAFT_SNAPSHOT), "size of the snapshot in bytes")            \
  WHEN(clong, sync_time, type, NEAP_IN(NEAP_RAFT_ACK),                                             \
    "the sender's longest recent sync, in nanoseconds")                                            \
  WHEN(                                                                                            \
    clong, session, type, NEAP_IN(NEAP_RAFT_PROPOSE), "the proposer's session, or 0 to open one")  \
  WHEN(clong, counter, type, NEAP_IN(NEAP_RAFT_PROPOSE),                                           \
    "counter of the first entry; the others follow it")                                            \
  WHEN(clong, seqno, type, NEAP_RAFT_STREAMED, "position in the stream, or 0 in a heartbeat")      \
  WHEN(clong, base, type, NEAP_RAFT_STAMPED, "lowest seqno that is not known to be delivered")     \
  WHEN(clong, stamp, type, NEAP_RAFT_STAMPED, "time of sending; a report echoes the highest")      \
  WHEN(clong, delay, type, NEAP_IN(NEAP_RAFT_REPORT), "nanoseconds since that stamp arrived")      \
  WHEN(clong, read, type, NEAP_IN(NEAP_RAFT_READ, NEAP_RAFT_READ_OK), "identifies the read")       \
  WHEN(clong, listed, type, NEAP_IN(NEAP_RAFT_HELLO, NEAP_RAFT_CLUSTER),                           \
    "hash of the voters; echoed if known")                                                         \
  WHEN(clong, acked, type, NEAP_RAFT_FROM_LEADER, "last entry that the receiver must have")        \
  WHEN(clong, retired, type, NEAP_IN(NEAP_RAFT_ACK),                                               \
    "the sender's storage id before it lost entries, or 0")                                        \
  WHEN(clong, accepted, type, NEAP_IN(NEAP_RAFT_HELLO),                                            \
    "the cluster that the sender has agreed to found, or 0")                                       \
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

/* Returns the field called `name` if its values have names, or NULL. A header that a user's layer
 * declares with the ids of a known one has the names of that one. */
const struct neap_field *neap_header_enum(const struct neap_header *header, const char *name);

/* Returns a header's message types, terminated by an entry whose name is NULL. */
NEAP_EXPORT const struct neap_value_name *neap_header_types(const struct neap_header *header);

/* Returns the static name for the message type `type` of a header, or NULL if it has none. */
NEAP_EXPORT const char *neap_header_type_name(const struct neap_header *header, int64_t type);

/* Looks up a value of a field, which may be NULL, by its name, ignoring case. Returns false if none
 * has it. */
bool neap_field_parse_name(const struct neap_field *field, const char *name, int64_t *value);

#endif
