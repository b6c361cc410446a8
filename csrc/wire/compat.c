/* Compatibility with the stacks of JGroups members; see compat.h. */

#include "wire/compat.h"

#include <stdio.h>

#include "base/minmax.h"
#include "base/text.h"
#include "core/guarantee.h"
#include "core/layer.h"
#include "schema/protocols.h"
#include "wire/mutf8.h"
#include "wire/packet.h"

struct protocol {
  uint16_t id;
  const char *name;
  enum neap_role role;
  /* A mismatch affects ordinary messages, so the members must not share a group. Other mismatches
   * affect only one feature. */
  bool is_essential;
  const char *remedy; /* What the Neap member needs; NULL if Neap lacks the protocol. */
};

static const struct protocol protocols[] = {
  {NEAP_P_PING, "PING", NEAP_ROLE_DISCOVERY, true, "the layer ping, as in the stack jgroups_udp"},
  {NEAP_P_TCPPING, "TCPPING", NEAP_ROLE_DISCOVERY, true,
    "the layer tcpping, as in the stack jgroups_tcp"},
  {NEAP_P_MPING, "MPING", NEAP_ROLE_DISCOVERY, true, "the layer mping"},
  {NEAP_P_FILE_PING, "FILE_PING", NEAP_ROLE_DISCOVERY, true, "the layer file_ping"},
  {NEAP_P_DNS_PING, "DNS_PING", NEAP_ROLE_DISCOVERY, true, "the layer dns_ping"},
  {NEAP_P_JDBC_PING, "JDBC_PING2", NEAP_ROLE_DISCOVERY, true, NULL},
  {NEAP_P_TCPGOSSIP, "TCPGOSSIP", NEAP_ROLE_DISCOVERY, true, NULL},
  {NEAP_P_MERGE, "MERGE3", NEAP_ROLE_OTHER, false, "the layer merge"},
  {NEAP_P_FD_SOCK, "FD_SOCK2", NEAP_ROLE_FD_SOCK, false, "the layer fd_sock"},
  {NEAP_P_FD_SOCK_OLD, "FD_SOCK", NEAP_ROLE_FD_SOCK, false, "a stack without the layer fd_sock"},
  {NEAP_P_FD_ALL, "FD_ALL3", NEAP_ROLE_FD_ALL, false, "fd_all.protocol = \"FD_ALL3\""},
  {NEAP_P_FD_ALL_1, "FD_ALL", NEAP_ROLE_FD_ALL, false, "fd_all.protocol = \"FD_ALL\""},
  {NEAP_P_FD_ALL_2, "FD_ALL2", NEAP_ROLE_FD_ALL, false, "fd_all.protocol = \"FD_ALL2\""},
  {NEAP_P_VERIFY, "VERIFY_SUSPECT2", NEAP_ROLE_VERIFY, false,
    "verify_suspect.protocol = \"VERIFY_SUSPECT2\""},
  {NEAP_P_VERIFY_OLD, "VERIFY_SUSPECT", NEAP_ROLE_VERIFY, false,
    "verify_suspect.protocol = \"VERIFY_SUSPECT\""},
  {NEAP_P_NAKACK2, "NAKACK2", NEAP_ROLE_NAKACK, true,
    "nakack.protocol = \"NAKACK2\", as in the stack jgroups_udp"},
  {NEAP_P_NAKACK3, "NAKACK3", NEAP_ROLE_NAKACK, true, "nakack.protocol = \"NAKACK3\""},
  {NEAP_P_NAKACK4, "NAKACK4", NEAP_ROLE_NAKACK, true,
    "nakack.protocol = \"NAKACK4\", as in the stack jgroups_udp_new"},
  {NEAP_P_UNICAST3, "UNICAST3", NEAP_ROLE_UNICAST, true,
    "unicast.protocol = \"UNICAST3\", as in the stack jgroups_udp"},
  {NEAP_P_UNICAST4, "UNICAST4", NEAP_ROLE_UNICAST, true,
    "unicast.protocol = \"UNICAST4\", as in the stack jgroups_udp_new"},
  {NEAP_P_STABLE, "STABLE", NEAP_ROLE_STABLE, false, "the layer stable"},
  {NEAP_P_GMS, "GMS", NEAP_ROLE_OTHER, false, "the layer gms"},
  {NEAP_P_MFC, "MFC", NEAP_ROLE_MFC, true, "the layer mfc"},
  {NEAP_P_UFC, "UFC", NEAP_ROLE_UFC, true, "the layer ufc"},
  {NEAP_P_SEQUENCER, "SEQUENCER", NEAP_ROLE_SEQUENCER, true, NULL},
  {NEAP_P_SEQUENCER_2, "SEQUENCER2", NEAP_ROLE_SEQUENCER, true, NULL},
  {NEAP_P_FRAG, "FRAG2", NEAP_ROLE_FRAG, true, "frag.protocol = \"FRAG2\""},
  {NEAP_P_FRAG_3, "FRAG3", NEAP_ROLE_FRAG, true, "frag.protocol = \"FRAG3\""},
  {NEAP_P_FRAG_4, "FRAG4", NEAP_ROLE_FRAG, true, "frag.protocol = \"FRAG4\""},
  {NEAP_P_RSVP, "RSVP", NEAP_ROLE_RSVP, false, "the layer rsvp"},
  {NEAP_P_STATE_TRANSFER, "STATE_TRANSFER", NEAP_ROLE_STATE, false, "the layer state_transfer"},
  {NEAP_P_STATE, "STATE", NEAP_ROLE_STATE, false, NULL},
  {NEAP_P_STATE_SOCK, "STATE_SOCK", NEAP_ROLE_STATE, false, NULL},
  {NEAP_P_COMPRESS, "COMPRESS", NEAP_ROLE_OTHER, true, NULL},
  {NEAP_P_FORK, "FORK", NEAP_ROLE_OTHER, false, NULL},
  {NEAP_P_CORRELATOR, "RequestCorrelator", NEAP_ROLE_OTHER, false, NULL},
};
enum { PROTOCOLS = sizeof protocols / sizeof *protocols };
static_assert(PROTOCOLS <= 64, "a peer has one bit per protocol");

static const struct protocol *find_protocol(uint16_t id)
{
  for (const struct protocol *p = protocols; p < protocols + PROTOCOLS; p++)
    if (p->id == id) return p;
  return NULL;
}

enum neap_role neap_compat_role(uint16_t protocol)
{
  const struct protocol *p = find_protocol(protocol);
  return p ? p->role : NEAP_ROLE_OTHER;
}

void neap_compat_set_protocol(struct neap_layer *layer, uint16_t protocol)
{
  layer->stack->compat.sent[neap_compat_role(protocol)] = protocol;
}

int neap_compat_encode_cluster(const struct neap_stack *stack, uint8_t buffer[NEAP_NAME_MAX],
  struct neap_slice *name, struct neap_error *err)
{
  *name = neap_text_slice(stack->cluster);
  if (!stack->compat.joins_jgroups) return 0;
  uint32_t code;
  size_t len;
  for (const char *at = stack->self->name; *at; at += len) {
    len = neap_text_decode_utf8(at, &code);
    if (!len) return neap_error(err, NEAP_CONFIG, "JGroups needs a member name in UTF-8");
  }
  *name = (struct neap_slice){buffer, 0};
  for (const char *at = stack->cluster; *at; at += len) {
    len = neap_text_decode_utf8(at, &code);
    if (!len) return neap_error(err, NEAP_CONFIG, "JGroups needs a group name in UTF-8");
    if (code > UINT8_MAX)
      return neap_error(err, NEAP_CONFIG,
        "JGroups cannot represent U+%04X in the group name; use only Latin-1 characters", code);
    buffer[name->len++] = (uint8_t)code;
  }
  return 0;
}

struct neap_slice neap_compat_encode_name(
  const struct neap_peer *peer, uint8_t buffer[2 * NEAP_NAME_MAX])
{
  struct neap_slice name = neap_text_slice(peer->name);
  return peer->stack->compat.joins_jgroups ? neap_mutf8_encode(name, buffer) : name;
}

void neap_compat_set_name(struct neap_peer *peer, struct neap_slice name)
{
  uint8_t buffer[3 * NEAP_NAME_MAX]; /* Enough is left to fill a name, even after a cut. */
  name.len = (uint32_t)neap_min(name.len, sizeof buffer);
  name = neap_mutf8_decode(name, buffer);
  for (uint32_t i = 0; i < name.len; i++)
    if (!buffer[i]) buffer[i] = '?'; /* A NUL would hide the rest. */
  neap_peer_set_name(peer, (const char *)name.at, name.len);
}

/* Returns true if a layer of the stack sends the headers of `p`. */
static bool is_sent(const struct neap_stack *stack, const struct protocol *p)
{
  uint16_t chosen = stack->compat.sent[p->role];
  if (chosen && chosen != p->id) return false;
  for (uint32_t i = 0; i < stack->count; i++)
    for (const struct neap_header *h = stack->layers[i]->class->headers; h && h->name; h++)
      if (h->protocol == p->id) return true;
  return false;
}

/* Describes the use of `p` by `peer` as a mismatch. */
static void describe_mismatch(
  const struct neap_peer *peer, const struct protocol *p, char text[NEAP_EVENT_TEXT])
{
  const struct neap_stack *stack = peer->stack;
  const struct protocol *own = find_protocol(stack->compat.sent[p->role]);
  char name[NEAP_ADDR_TEXT], own_name[NEAP_ADDR_TEXT];
  if (own && !is_sent(stack, own)) own = NULL; /* The layer was removed. */
  if (p->id == NEAP_P_FORK) {
    snprintf(text, NEAP_EVENT_TEXT,
      "%.36s uses FORK; Neap drops the messages of fork channels, and delivers those of the main "
      "channel",
      neap_peer_text(peer, name));
    return;
  }
  if (!p->remedy) {
    snprintf(text, NEAP_EVENT_TEXT, "%.36s uses %s, which Neap does not support",
      neap_peer_text(peer, name), p->name);
    return;
  }
  snprintf(text, NEAP_EVENT_TEXT, "%.36s uses %s, but %.20s %s%s and needs %s",
    neap_peer_text(peer, name), p->name, neap_peer_text(stack->self, own_name),
    own ? "uses " : "does not", own ? own->name : "", p->remedy);
}

static void warn_mismatch(
  struct neap_layer *transport, struct neap_peer *peer, const struct protocol *p)
{
  struct neap_stack *stack = transport->stack;
  uint64_t bit = (uint64_t)1 << (p - protocols);
  char text[NEAP_EVENT_TEXT];
  if (peer->protocols_reported & bit) return;
  /* A member with FD_SOCK delivers the messages of FD_SOCK2 to its application. It is not harmed by
   * a stack that has neither. */
  if (p->id == NEAP_P_FD_SOCK_OLD && !is_sent(stack, find_protocol(NEAP_P_FD_SOCK))) return;
  if (!neap_in_view(stack->view, peer)) {
    if (!p->is_essential) return;
    if (!neap_may_warn(&stack->compat.warning_limit, neap_now(transport))) return;
  }
  peer->protocols_reported |= bit;
  describe_mismatch(peer, p, text);
  neap_warn(transport, peer, "%s", text);
}

void neap_compat_observe(
  struct neap_layer *transport, struct neap_peer *peer, uint16_t protocol, bool is_stray)
{
  struct neap_compat *compat = &transport->stack->compat;
  const struct protocol *p = find_protocol(protocol);
  if (!p) return;
  peer->protocols_seen |= (uint64_t)1 << (p - protocols);
  if (!is_stray && (!compat->sent[p->role] || compat->sent[p->role] == protocol)) {
    /* A stack has one protocol per role, so an earlier mismatch in this role was forged. */
    if (peer->mismatch && p->role && neap_compat_role(peer->mismatch) == p->role)
      peer->mismatch = 0;
    return;
  }
  if (p->is_essential) peer->mismatch = protocol;
  if (p->role == NEAP_ROLE_DISCOVERY) {
    describe_mismatch(peer, p, compat->founding_error);
    compat->founding_error_at = neap_now(transport);
  }
  warn_mismatch(transport, peer, p);
}

bool neap_compat_is_unsupported_addr(const struct neap_addr *addr)
{
  return !neap_addr_none(addr) && addr->kind != NEAP_ADDR_UUID && addr->kind != NEAP_ADDR_IP;
}

void neap_compat_describe_addr(
  const char *member, const struct neap_addr *addr, char text[NEAP_EVENT_TEXT])
{
  snprintf(text, NEAP_EVENT_TEXT,
    "%.64s has an address of the JGroups type %s; Neap can share a group only with members that "
    "have a plain UUID, and so not with Infinispan 16, RELAY or jgroups-raft",
    member, neap_addr_class_name(addr));
}

void neap_compat_observe_addr(
  struct neap_layer *transport, const struct neap_addr *addr, const struct neap_addr *source)
{
  struct neap_compat *compat = &transport->stack->compat;
  char from[NEAP_ADDR_TEXT];
  neap_compat_describe_addr(neap_addr_text(source, from), addr, compat->founding_error);
  compat->founding_error_at = neap_now(transport);
  if (neap_may_warn(&compat->warning_limit, neap_now(transport)))
    neap_warn(transport, NULL, "%s", compat->founding_error);
}

void neap_compat_observe_version(
  struct neap_layer *transport, uint16_t version, const struct neap_addr *source)
{
  struct neap_compat *compat = &transport->stack->compat;
  char from[NEAP_ADDR_TEXT];
  int major = version >> 11, minor = version >> 6 & 31, micro = version & 63;
  neap_addr_text(source, from);
  compat->founding_error_at = neap_now(transport);
  if (version < NEAP_OLDEST_VERSION || major > NEAP_WIRE_VERSION >> 11)
    snprintf(compat->founding_error, NEAP_EVENT_TEXT,
      "%.47s uses JGroups %d.%d.%d, which Neap cannot join; it needs JGroups 5, "
      "from " NEAP_OLDEST_VERSION_TEXT " on",
      from, major, minor, micro);
  else
    snprintf(compat->founding_error, NEAP_EVENT_TEXT,
      "%.47s uses JGroups %d.%d; set %.12s.version, or NEAP_JGROUPS_VERSION in a jgroups stack, to "
      "%d.%d.%d",
      from, major, minor, transport->name, major, minor, micro);
}

static void describe_protocol_version(
  const char *member, unsigned version, char text[NEAP_EVENT_TEXT])
{
  snprintf(text, NEAP_EVENT_TEXT,
    "%.47s runs an incompatible, %s version of Neap (protocol %u); this is " NEAP_BUILD_VERSION
    " (protocol %u)",
    member, version < NEAP_PROTOCOL_VERSION ? "older" : "newer", version, NEAP_PROTOCOL_VERSION);
}

void neap_compat_observe_protocol_version(
  struct neap_layer *layer, struct neap_peer *peer, const struct neap_addr *source)
{
  char from[NEAP_ADDR_TEXT], text[NEAP_EVENT_TEXT];
  if (!neap_peer_is_other_version(peer) || peer->incompatibility_reported) return;
  if (!neap_may_warn(&layer->stack->compat.version_limit, neap_now(layer))) return;
  peer->incompatibility_reported = true;
  describe_protocol_version(neap_addr_text(source, from), peer->protocol_version, text);
  neap_warn(layer, NULL, "%s", text);
  neap_stack_ready(layer->stack);
}

void neap_compat_report_stack(struct neap_layer *layer, struct neap_peer *peer)
{
  struct neap_compat *compat = &layer->stack->compat;
  char name[NEAP_ADDR_TEXT];
  snprintf(compat->stack_difference, NEAP_EVENT_TEXT, "%s", peer->stack_difference);
  compat->stack_difference_at = neap_now(layer);
  if (peer->incompatibility_reported) return;
  /* A refused joiner is heard for only a second, so the usual interval would miss most of them. A
   * member of the view reports the difference only once, so its warning is not rate limited. */
  if (!neap_in_view(layer->view, peer) &&
      !neap_rate_limit_allow(&compat->stack_limit, neap_now(layer), NEAP_MS(500)))
    return;
  peer->incompatibility_reported = true;
  neap_warn(layer, peer, "cannot share a group with %s: %s", neap_peer_text(peer, name),
    peer->stack_difference);
}

bool neap_compat_has_seen(const struct neap_peer *peer, enum neap_role role)
{
  for (unsigned i = 0; i < PROTOCOLS; i++)
    if (protocols[i].role == role && peer->protocols_seen >> i & 1) return true;
  return false;
}

/* Returns why the stack fits no JGroups member, or NULL. JGroups sends nothing about STABLE during
 * a join, but needs it with NAKACK2 and NAKACK3, and warns against it with NAKACK4. */
static const char *find_stable_problem(const struct neap_stack *stack)
{
  uint16_t nakack = stack->compat.sent[NEAP_ROLE_NAKACK];
  bool has_stable = is_sent(stack, find_protocol(NEAP_P_STABLE));
  if (!nakack || has_stable != (nakack == NEAP_P_NAKACK4)) return NULL;
  return has_stable
           ? "JGroups has no STABLE with NAKACK4; remove the layer stable, as in jgroups_udp_new"
           : "JGroups needs STABLE with NAKACK2 or NAKACK3; add the layer stable";
}

bool neap_compat_is_incompatible(const struct neap_peer *peer, char reason[NEAP_EVENT_TEXT])
{
  char name[NEAP_ADDR_TEXT];
  const struct neap_stack *stack = peer->stack;
  neap_peer_text(peer, name);
  if (neap_peer_is_other_version(peer)) {
    describe_protocol_version(name, peer->protocol_version, reason);
    return true;
  }
  if (peer->has_other_stack) {
    if (peer->stack_difference)
      snprintf(reason, NEAP_EVENT_TEXT, "%s", peer->stack_difference);
    else
      snprintf(reason, NEAP_EVENT_TEXT, "incompatible stacks: %.64s has other layers", name);
    return true;
  }
  if (neap_peer_is_neap(peer)) return false;
  if (neap_stack_provides(stack, "sync")) {
    snprintf(reason, NEAP_EVENT_TEXT,
      "incompatible stacks: %.36s has the flush layer, but %.36s is a JGroups member",
      stack->self->name, name);
    return true;
  }
  if (peer->mismatch) {
    describe_mismatch(peer, find_protocol(peer->mismatch), reason);
    return true;
  }
  const char *problem = find_stable_problem(peer->stack);
  if (problem)
    snprintf(reason, NEAP_EVENT_TEXT, "%.36s is a JGroups member, and %s",
      neap_peer_text(peer, name), problem);
  return problem;
}

void neap_compat_describe(const struct neap_stack *stack, struct neap_result *result)
{
  const char *problem = find_stable_problem(stack);
  neap_result_record(result, NULL);
  neap_result_list(result, "protocols");
  for (const struct protocol *p = protocols; p < protocols + PROTOCOLS; p++)
    if (is_sent(stack, p)) neap_result_string(result, NULL, p->name);
  neap_result_end(result);
  if (problem) neap_result_string(result, "problem", problem);
  neap_result_end(result);
}
