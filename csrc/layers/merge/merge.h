/* Private interface of the merge layer. merge.c describes the protocol.
 *
 *   merge.c  messages, timers, backoff, attributes and invariants
 *   plan.c   deciding which subgroups to merge, and which member leads */

#ifndef NEAP_LAYERS_MERGE_H
#define NEAP_LAYERS_MERGE_H

#include "core/layer.h"

/* What this member knows about a peer. Times are 0 until they are first set. */
struct merge_peer {
  struct neap_peer *peer; /* Borrowed. */

  /* The peer's view id according to its latest message. It is valid until view_id_expires_at. */
  struct neap_addr creator;
  uint64_t number, view_id_expires_at;
  uint64_t view_id_seen_at;    /* When the peer first announced this view id. */
  uint64_t view_id_renewed_at; /* When it last did. */
  /* Since when a lost response or a bad link has kept the peer's subgroup apart, or 0. */
  uint64_t unreachable_since;
  /* For the head of a subgroup: the link_id() of the latest check's obstacle, and since when. */
  uint64_t bad_link, bad_link_since;

  uint64_t info_received_at; /* When this member last received an INFO that it had to ack. */
  uint64_t ack_expires_at;   /* Expiry of the peer's latest ack of this member's INFO. */

  bool has_requested;          /* It has sent this member a VIEW_REQ. */
  uint64_t last_request_check; /* The number of the latest check that sent it VIEW_REQ, or 0. */

  /* The peer's latest VIEW_RSP. It is valid until report_expires_at. */
  struct neap_view *view; /* Owned, or NULL. */
  /* Owned, or NULL; the members that ack the peer's INFO. This is only a set, whose id is unused.
   * A view provides the constant-time lookup that testing every link needs. */
  struct neap_view *acked_by;
  uint64_t report_expires_at;

  /* If the peer leaves the view before this time, the latest merge with it did not last. */
  uint64_t probation_until;
  uint64_t backoff;       /* Length of the latest backoff. */
  uint64_t backoff_until; /* This member leads no merge with the peer before this time. */
};

struct merge {
  struct neap_layer layer;

  /* Parameters and metrics, described in merge_attrs. */
  uint64_t min_interval, max_interval, max_backoff;
  uint64_t infos_sent, infos_received, checks, merges_requested, backoffs, malformed;

  bool leaving; /* This member is leaving and takes no part in merges. */

  uint64_t info_interval; /* Upper limit of the time from one INFO to the next. */
  uint64_t view_installed_at;
  uint64_t info_allowed_at; /* Earliest time for the next INFO. */
  bool is_info_early;       /* The next INFO has been brought forward, and is not skipped. */
  uint32_t skipped_infos;   /* Since the last INFO. */
  struct neap_timer info_timer;

  uint32_t known_members; /* Members with a known view id, as of this member's latest INFO. */

  /* Each kind of warning is raised once per view. */
  struct merge_warned {
    bool flush, too_large, backoff, network;
  } warned;

  bool collecting; /* VIEW_REQs were sent, and check_timer ends the wait for responses. */
  struct neap_timer check_timer;
};

/* Returns how long an ack or a VIEW_RSP is trusted. Each is renewed by a round trip (INFO and ack,
 * or VIEW_REQ and VIEW_RSP) about once per min_interval, and half of the round trips fail at 30%
 * packet loss. A merge needs evidence for all links at once. Twice the members have four times the
 * links, so the evidence must outlast two more round trips. A longer lifetime would make it
 * likelier that a link has failed in the meantime. */
static inline uint64_t merge_evidence_lifetime(const struct merge *mg)
{
  uint64_t round_trips = 5;
  for (uint32_t members = 8; members <= mg->known_members; members *= 2) round_trips += 2;
  return round_trips * mg->min_interval;
}

bool merge_has_other_view(
  const struct merge *mg, const struct neap_peer *peer, const struct neap_view *view);
struct neap_peer *merge_head_of(const struct merge *mg, const struct neap_view *view);
struct neap_member_list *merge_plan(struct merge *mg);
int merge_op_subgroups(struct neap_layer *layer, const char *argument, struct neap_result *result);

#endif
