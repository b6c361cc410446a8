/* Tables of all known headers and of the names of their message types and other values.
 *
 * Consecutive entries with the same fields are variants of one header. A header is named after the
 * Neap layer that uses it, or after the JGroups protocol if Neap has no such layer. */

#include "schema/protocols.h"

#include "base/error.h"

#include <string.h>
#include <strings.h>

const struct neap_header neap_known_headers[] = {
  NEAP_HEADER_DEF("tp", NEAP_P_TP, 60, neap_tp_hdr, "transport header with the cluster name"),
  NEAP_HEADER_DEF("ping", NEAP_P_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("mping", NEAP_P_MPING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("tcpping", NEAP_P_TCPPING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("file_ping", NEAP_P_FILE_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("jdbc_ping", NEAP_P_JDBC_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("dns_ping", NEAP_P_DNS_PING, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("tcpgossip", NEAP_P_TCPGOSSIP, NEAP_PING_CLASS, neap_ping_hdr, "discovery"),
  NEAP_HEADER_DEF("gms", NEAP_P_GMS, NEAP_GMS_CLASS, neap_gms_hdr, "joins, leaves, views, merges"),
  NEAP_HEADER_DEF("stable", NEAP_P_STABLE, 56, neap_stable_hdr, "stability rounds"),
  NEAP_HEADER_DEF(
    "state_transfer", NEAP_P_STATE_TRANSFER, 57, neap_state_hdr, "state transfer in one message"),
  NEAP_HEADER_DEF("state", NEAP_P_STATE, 65, neap_stream_state_hdr, "streaming state transfer"),
  NEAP_HEADER_DEF(
    "state_sock", NEAP_P_STATE_SOCK, 65, neap_stream_state_hdr, "state transfer over TCP"),
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK2, 78, neap_nak_hdr, "reliable multicast (NAKACK2)"),
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK3, 99, neap_nak_hdr, "reliable multicast (NAKACK3)"),
  NEAP_HEADER_DEF("nakack", NEAP_P_NAKACK4, 99, neap_nak_hdr, "reliable multicast (NAKACK4)"),
  NEAP_HEADER_DEF("unicast", NEAP_P_UNICAST3, 82, neap_uni_hdr, "reliable unicast (UNICAST3)"),
  NEAP_HEADER_DEF("unicast", NEAP_P_UNICAST4, 100, neap_uni_hdr, "reliable unicast (UNICAST4)"),
  NEAP_HEADER_DEF("fd_all", NEAP_P_FD_ALL, 62, neap_heartbeat_hdr, "heartbeat"),
  NEAP_HEADER_DEF(
    "fd_all", NEAP_P_FD_ALL_1, 62, neap_heartbeat_hdr, "heartbeat (legacy protocol id)"),
  NEAP_HEADER_DEF(
    "fd_all", NEAP_P_FD_ALL_2, 62, neap_heartbeat_hdr, "heartbeat (legacy protocol id)"),
  NEAP_HEADER_DEF(
    "verify_suspect", NEAP_P_VERIFY, 94, neap_verify_hdr, "probe of a suspected member"),
  NEAP_HEADER_DEF("verify_suspect", NEAP_P_VERIFY_OLD, 54, neap_verify_hdr,
    "probe of a suspected member (legacy ids)"),
  NEAP_HEADER_DEF("fd_sock", NEAP_P_FD_SOCK, 93, neap_fd_sock_hdr, "failure detection over TCP"),
  NEAP_HEADER_DEF(
    "merge", NEAP_P_MERGE, NEAP_MERGE_CLASS, neap_merge_hdr, "discovery of subgroups to merge"),
  NEAP_HEADER_DEF("frag", NEAP_P_FRAG, 52, neap_frag_hdr, "fragment (FRAG2)"),
  NEAP_HEADER_DEF("frag", NEAP_P_FRAG_4, 52, neap_frag_hdr, "fragment (FRAG4)"),
  NEAP_HEADER_DEF("frag", NEAP_P_FRAG_3, 91, neap_frag3_hdr, "fragment with a byte offset (FRAG3)"),
  NEAP_HEADER_DEF("mfc", NEAP_P_MFC, 59, neap_fc_hdr, "credits for multicasts"),
  NEAP_HEADER_DEF("ufc", NEAP_P_UFC, 59, neap_fc_hdr, "credits for unicasts"),
  NEAP_HEADER_DEF("sequencer", NEAP_P_SEQUENCER, 61, neap_sequencer_hdr, "total order"),
  NEAP_HEADER_DEF("rsvp", NEAP_P_RSVP, 76, neap_rsvp_hdr, "synchronous sends"),
  NEAP_CORRELATOR_HEADERS,
  NEAP_HEADER_DEF("fork", NEAP_P_FORK, 83, neap_fork_hdr, "message of a fork channel"),
  NEAP_HEADER_DEF("nakack", NEAP_EXT_NAKACK, NEAP_EXT_NAKACK, neap_nak_ext_hdr,
    "mode changes, purge notices, receive windows, checkpoints and parity"),
  NEAP_HEADER_DEF("unicast", NEAP_EXT_UNICAST, NEAP_EXT_UNICAST, neap_uni_ext_hdr,
    "mode changes, announcements, checkpoints, NAK-mode acks and sync handshakes"),
  NEAP_HEADER_DEF(
    "rsvp", NEAP_EXT_RSVP, NEAP_EXT_RSVP, neap_rsvp_ext_hdr, "ack condition and request number"),
  NEAP_HEADER_DEF("gms", NEAP_EXT_GMS, NEAP_EXT_GMS, neap_gms_ext_hdr,
    "stream epochs, view acks, exclusion notices and merge data"),
  NEAP_HEADER_DEF("ping", NEAP_EXT_PING, NEAP_EXT_PING, neap_ping_ext_hdr, "responder's view size"),
  NEAP_HEADER_DEF(
    "state_transfer", NEAP_EXT_STATE, NEAP_EXT_STATE, neap_state_ext_hdr, "chunked state transfer"),
  NEAP_HEADER_DEF("settings", NEAP_EXT_SETTINGS, NEAP_EXT_SETTINGS, neap_settings_ext_hdr,
    "group-wide configuration changes"),
  NEAP_HEADER_DEF(
    "stable", NEAP_EXT_STABLE, NEAP_EXT_STABLE, neap_stable_ext_hdr, "on-demand stability rounds"),
  NEAP_HEADER_DEF(
    "merge", NEAP_EXT_MERGE, NEAP_EXT_MERGE, neap_merge_ext_hdr, "link evidence for merges"),
  NEAP_HEADER_DEF("path", NEAP_EXT_TP, NEAP_EXT_TP, neap_tp_ext_hdr, "path checks and segments"),
  NEAP_HEADER_DEF("fd_all", NEAP_EXT_FD_ALL, NEAP_EXT_FD_ALL, neap_link_hdr, "monitoring of links"),
  NEAP_HEADER_DEF(
    "flush", NEAP_EXT_FLUSH, NEAP_EXT_FLUSH, neap_flush_hdr, "view and position of a multicast"),
  NEAP_HEADER_DEF("flush", NEAP_EXT_FLUSH_CONTROL, NEAP_EXT_FLUSH_CONTROL, neap_flush_control_hdr,
    "reports, forwarded multicasts and stability notices"),
  NEAP_HEADER_DEF("flush", NEAP_EXT_FLUSH_VERSION, NEAP_EXT_FLUSH_VERSION, neap_flush_version_hdr,
    "version of the sender's layers"),
  NEAP_HEADER_DEF("sequencer", NEAP_EXT_SEQUENCER, NEAP_EXT_SEQUENCER, neap_sequencer_ext_hdr,
    "the order of multicasts"),
  NEAP_HEADER_DEF("raft", NEAP_EXT_RAFT, NEAP_EXT_RAFT, neap_raft_hdr, "the replicated log"),
  NEAP_HEADER_DEF("fifo", NEAP_EXT_FIFO, NEAP_EXT_FIFO, neap_fifo_hdr, "seqno for FIFO order"),
  NEAP_HEADER_DEF(
    "fifo_lua", NEAP_EXT_FIFO_LUA, NEAP_EXT_FIFO_LUA, neap_fifo_hdr, "seqno for FIFO order"),
  NEAP_HEADER_DEF("check_fifo", NEAP_EXT_CHECK_FIFO, NEAP_EXT_CHECK_FIFO, neap_check_fifo_hdr,
    "stream position, for checking FIFO order"),
  NEAP_HEADER_DEF("check_frag", NEAP_EXT_CHECK_FRAG, NEAP_EXT_CHECK_FRAG, neap_check_frag_hdr,
    "length and checksum, for checking reassembly"),
  NEAP_HEADER_DEF("check_rsvp", NEAP_EXT_CHECK_RSVP, NEAP_EXT_CHECK_RSVP, neap_check_rsvp_hdr,
    "request id, for checking synchronous sends"),
  {0},
};

const struct neap_header *neap_known_header(uint16_t protocol, uint16_t class)
{
  for (const struct neap_header *entry = neap_known_headers; entry->name; entry++)
    if (entry->protocol == protocol && entry->class == class) return entry;
  return NULL;
}

/* These names must stay in the order of the type values in protocols.h. */
static const char *const nak[] = {"msg", "xmit_req", "xmit_rsp", "highest", "ack", NULL};
static const char *const nak_ext[] = {"mode", "purged", "window", "echo", "checkpoint", "start",
  "parity", "parity_echo", "parity_offer", "parity_end", NULL};
static const char *const uni[] = {"data", "ack", "send_first", "xmit_req", "close", NULL};
static const char *const uni_ext[] = {"mode", "stable", "empty", "none", "sync", "sync_ok",
  "sync_ack", "epoch", "probe", "report", "echo", "checkpoint", "highest", NULL};
static const char *const tp_ext[] = {"query", "report", "padding", "segment", "refusal",
  "unreachable", "leaving", "notice", "missed", NULL};
static const char *const ping[] = {"request", "response", NULL};
static const char *const rsvp[] = {"request", "beacon", "response", NULL};
static const char *const fc[] = {"replenish", "request", NULL};
static const char *const stable[] = {"vote", "stability", NULL};
static const char *const stable_ext[] = {"wanted", "collect", NULL};
static const char *const verify[] = {"are_you_dead", "not_dead", NULL};
static const char *const gms[] = {"join_req", "join_rsp", "leave_req", "leave_rsp", "view",
  "merge_req", "merge_rsp", "install_merge", "cancel_merge", "view_ack", "join_state", "",
  "get_digest", "digest_rsp", "install_digest", "get_view", NULL};
static const char *const gms_ext[] = {
  "epochs", "installed", "excluded", "merge", "lineage", "lineage_req", "names", NULL};
static const char *const merge[] = {"info", "view_req", "view_rsp", NULL};
static const char *const merge_ext[] = {"ack", "links", NULL};
static const char *const fd_all_ext[] = {"probe", "reply", "report", "vouch", "tcp_probe", NULL};
static const char *const fd_sock[] = {"suspect", "unsuspect", "connect", "connect_rsp", NULL};
static const char *const state[] = {"state_req", "state_rsp", "state_ex", NULL};
static const char *const state_ext[] = {"request", "digest", "chunk", "end", "refuse", "stored",
  "chunk_ack", "cancel", "queued", "renew", "stalled", NULL};
static const char *const stream[] = {
  "state_req", "state_rsp", "state_part", "state_end", "state_ex", NULL};
static const char *const settings[] = {
  "status", "request", "prepare", "vote", "commit", "done", "abort", "table", "result", NULL};
static const char *const flush[] = {"report", "ready", "request", "fetch", "forward", "stable",
  "quiesced", "draining", "reported", "unreported", NULL};
static const char *const sequencer[] = {"order", "no_loopback", NULL};
static const char *const jgroups_sequencer[] = {"forward", "flush", "bcast", "wrapped_bcast", NULL};
static const char *const raft[] = {"hello", "prevote", "prevote_ok", "vote", "vote_ok", "append",
  "snapshot", "ack", "reject", "propose", "report", "read", "read_ok", "timeout_now", "probe",
  NULL};
static const char *const correlator[] = {"request", "response", "exception", NULL};

const struct neap_type_name_table neap_type_name_tables[] = {
  {NEAP_P_NAKACK2, 1, nak},
  {NEAP_P_NAKACK3, 1, nak},
  {NEAP_P_NAKACK4, 1, nak},
  {NEAP_EXT_NAKACK, 1, nak_ext},
  {NEAP_P_UNICAST3, 0, uni},
  {NEAP_P_UNICAST4, 0, uni},
  {NEAP_EXT_UNICAST, 1, uni_ext},
  {NEAP_EXT_TP, 1, tp_ext},
  {NEAP_P_PING, 1, ping},
  {NEAP_P_MPING, 1, ping},
  {NEAP_P_FILE_PING, 1, ping},
  {NEAP_P_TCPPING, 1, ping},
  {NEAP_P_TCPGOSSIP, 1, ping},
  {NEAP_P_DNS_PING, 1, ping},
  {NEAP_P_JDBC_PING, 1, ping},
  {NEAP_P_RSVP, 1, rsvp},
  {NEAP_P_MFC, 1, fc},
  {NEAP_P_UFC, 1, fc},
  {NEAP_P_STABLE, 1, stable},
  {NEAP_EXT_STABLE, 1, stable_ext},
  {NEAP_P_VERIFY, 1, verify},
  {NEAP_P_VERIFY_OLD, 1, verify},
  {NEAP_P_GMS, 1, gms},
  {NEAP_EXT_GMS, 1, gms_ext},
  {NEAP_P_MERGE, 0, merge},
  {NEAP_EXT_MERGE, 1, merge_ext},
  {NEAP_EXT_FD_ALL, 1, fd_all_ext},
  {NEAP_P_FD_SOCK, 1, fd_sock},
  {NEAP_P_STATE_TRANSFER, 1, state},
  {NEAP_EXT_STATE, 1, state_ext},
  {NEAP_EXT_SETTINGS, 1, settings},
  {NEAP_EXT_FLUSH_CONTROL, 1, flush},
  {NEAP_EXT_SEQUENCER, 1, sequencer},
  {NEAP_P_SEQUENCER, 1, jgroups_sequencer},
  {NEAP_EXT_RAFT, 1, raft},
  {NEAP_P_STATE, 1, stream},
  {NEAP_P_STATE_SOCK, 1, stream},
  {NEAP_P_CORRELATOR, 0, correlator},
  {0, 0, NULL},
};

const char *neap_header_type_name(const struct neap_header *header, int64_t type)
{
  for (const struct neap_type_name_table *entry = neap_type_name_tables; entry->names; entry++) {
    if (entry->protocol != header->protocol) continue;
    for (int64_t at = entry->first; entry->names[at - entry->first]; at++)
      if (at == type)
        return *entry->names[at - entry->first] ? entry->names[at - entry->first] : NULL;
  }
  return NULL;
}

bool neap_header_type_matches(const struct neap_header *header, int64_t type, const char *name)
{
  const char *type_name = neap_header_type_name(header, type);
  return type_name && !strcasecmp(type_name, name);
}

/* ---- Other enumerated fields ---- */

static const struct neap_value_name tp_flags[] = {
  {0, "normal"}, {1, "rtt_request"}, {2, "rtt_response"}, {0}};
static const struct neap_value_name gms_bits[] = {
  {NEAP_GMS_HAS_MERGE_ID, "merge_id"}, {NEAP_GMS_MERGE_REJECTED, "merge_rejected"}, {0}};
static const struct neap_value_name state_modes[] = {
  {0, "applied"}, {1, "barrier"}, {2, "flush"}, {0}};
static const struct neap_value_name nak_modes[] = {{0, "nak"}, {1, "ack"}, {0}};
static const struct neap_value_name nak_votes[] = {{0, "unspecified"}, {1, "yes"}, {2, "no"}, {0}};
static const struct neap_value_name uni_modes[] = {{0, "ack"}, {1, "nak"}, {0}};
static const struct neap_value_name ack_points[] = {{0, "reception"}, {1, "completion"},
  {2, "delivery"}, {NEAP_RSVP_REUNITED, "reunited"}, {NEAP_RSVP_LATER_PIECE, "later_piece"}, {0}};
static const struct neap_value_name settings_bits[] = {{NEAP_SETTINGS_UNDO, "undo"},
  {NEAP_SETTINGS_HAS_ORPHANS, "has_orphans"}, {NEAP_SETTINGS_ALL_STATUSES, "all_statuses"},
  {NEAP_SETTINGS_STATUS_WANTED, "status_wanted"}, {NEAP_SETTINGS_LAYERS, "layers"}, {0}};
static const struct neap_value_name correlators[] = {
  {200, "bytes"}, {1024, "service"}, {1025, "inspection"}, {1026, "lost_replies"}, {0}};
static const struct neap_value_name message_types[] = {{0, "bytes"}, {1, "nio"}, {2, "empty"},
  {3, "object"}, {4, "long"}, {5, "composite"}, {6, "fragment"}, {7, "early_batch"}, {0}};

#define CODE(name, value, text) {value, text},
#define NEGATED_CODE(name, value, text) {-(value), text},
static const struct neap_value_name codes[] = {{0, "ok"}, NEAP_CODES(CODE){0}};
static const struct neap_value_name negated_codes[] = {NEAP_CODES(NEGATED_CODE){0}};

static const struct neap_field_enum field_enums[] = {
  {NEAP_P_TP, "flag", tp_flags, false},
  {NEAP_P_GMS, "bits", gms_bits, true},
  {NEAP_P_FRAG, "type", message_types, false},
  {NEAP_P_FRAG_4, "type", message_types, false},
  {NEAP_P_CORRELATOR, "correlator", correlators, false},
  {NEAP_EXT_NAKACK, "mode", nak_modes, false},
  {NEAP_EXT_NAKACK, "votes", nak_votes, false},
  {NEAP_EXT_UNICAST, "mode", uni_modes, false},
  {NEAP_EXT_RSVP, "ack_on", ack_points, false},
  {NEAP_EXT_STATE, "mode", state_modes, false},
  {NEAP_EXT_STATE, "code", negated_codes, false},
  {NEAP_EXT_SETTINGS, "bits", settings_bits, true},
  {NEAP_EXT_SETTINGS, "code", codes, false},
  {0},
};

const struct neap_field_enum *neap_field_enums(void)
{
  return field_enums;
}

const struct neap_field_enum *neap_field_enum_of(
  const struct neap_header *header, const char *field)
{
  for (const struct neap_field_enum *entry = field_enums; entry->field; entry++)
    if (entry->protocol == header->protocol && !strcmp(entry->field, field)) return entry;
  return NULL;
}

bool neap_field_enum_parse(
  const struct neap_header *header, const char *field, const char *name, int64_t *value)
{
  const struct neap_field_enum *names = neap_field_enum_of(header, field);
  if (!names) return false;
  for (const struct neap_value_name *entry = names->values; entry->name; entry++) {
    if (strcasecmp(entry->name, name) != 0) continue;
    *value = entry->value;
    return true;
  }
  return false;
}
