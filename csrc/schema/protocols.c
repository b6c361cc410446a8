/* Tables of all known headers and of the names of their message types and other values. */

#include "schema/protocols.h"

#include "base/error.h"

#include <string.h>
#include <strings.h>

#define TABLE(name, rows) const struct neap_header name[] = {rows{0}};
#define HEADER(...) NEAP_HEADER_DEF(__VA_ARGS__),
#define DECODE_ONLY(...)
#define SHARED HEADER
#include "schema/headers.def"

const struct neap_header neap_known_headers[] = {
#define TABLE(name, rows) rows
#define HEADER(...) NEAP_HEADER_DEF(__VA_ARGS__),
#define DECODE_ONLY HEADER
#define SHARED(...)
#include "schema/headers.def"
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
  "unreachable", "leaving", "notice", "missed", "signature_req", "signature", "alive", NULL};
static const char *const ping[] = {"request", "response", NULL};
static const char *const rsvp[] = {"request", "beacon", "response", NULL};
static const char *const fc[] = {"replenish", "request", NULL};
static const char *const stable[] = {"vote", "stability", NULL};
static const char *const stable_ext[] = {"wanted", "collect", NULL};
static const char *const verify[] = {"are_you_dead", "not_dead", NULL};
static const char *const gms[] = {"join_req", "join_rsp", "leave_req", "leave_rsp", "view",
  "merge_req", "merge_rsp", "install_merge", "cancel_merge", "view_ack", "join_state", "",
  "get_digest", "digest_rsp", "install_digest", "get_view", NULL};
static const char *const gms_ext[] = {"epochs", "installed", "excluded", "merge", "lineage",
  "lineage_req", "names", "details", "details_req", NULL};
static const char *const merge[] = {"info", "view_req", "view_rsp", NULL};
static const char *const merge_ext[] = {"ack", "links", NULL};
static const char *const fd_all_ext[] = {"link_ping", "reply", "report", "vouch", "tcp_ping", NULL};
static const char *const fd_sock[] = {"suspect", "unsuspect", "connect", "connect_rsp", NULL};
static const char *const fd_sock_old[] = {
  "suspect", "unsuspect", "who_has_sock", "i_have_sock", "get_cache", "get_cache_rsp", NULL};
static const char *const state[] = {"state_req", "state_rsp", "state_ex", NULL};
static const char *const state_ext[] = {"request", "digest", "chunk", "end", "refuse", "stored",
  "chunk_ack", "cancel", "queued", "renew", "stalled", NULL};
static const char *const stream[] = {
  "state_req", "state_rsp", "state_part", "state_end", "state_ex", NULL};
static const char *const settings[] = {
  "status", "request", "prepare", "vote", "commit", "done", "abort", "table", "result", NULL};
static const char *const flush[] = {"report", "ready", "request", "fetch", "forward", "stable",
  "quiesced", "draining", "reported", "unreported", "refused", NULL};
static const char *const sequencer[] = {"order", "no_loopback", NULL};
static const char *const jgroups_sequencer[] = {"forward", "flush", "bcast", "wrapped_bcast", NULL};
static const char *const raft[] = {"hello", "prevote", "prevote_ok", "vote", "vote_ok", "append",
  "snapshot", "ack", "reject", "propose", "report", "read", "read_ok", "timeout_now", "probe",
  "cluster", "hashes", "verdict", NULL};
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
  {NEAP_P_FD_SOCK_OLD, 10, fd_sock_old},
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
