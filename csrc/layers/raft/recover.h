/* Offline recovery: makes the store of one member that of a new cluster, with it as the only voter.
 *
 * The new id keeps out the members of the old cluster, whose logs and votes may contradict it. */

#ifndef NEAP_LAYERS_RAFT_RECOVER_H
#define NEAP_LAYERS_RAFT_RECOVER_H

#include "core/peer.h"
#include "core/store.h"

/* What a store held before its recovery. Of two logs, the one with the higher `last_term` is more
 * recent, or if those are equal, the longer one. */
struct neap_raft_summary {
  char group[NEAP_NAME_MAX], name[NEAP_NAME_MAX];
  uint64_t cluster, last_term, length;
  bool is_outvoted;
};

/* Fills `summary`, and writes the recovery as one batch, which the caller may sync or discard. The
 * new cluster's id is derived from `random`. Returns 0, or a negative code with `err` set. */
int neap_raft_recover(struct neap_store *store, uint64_t random, struct neap_raft_summary *summary,
  struct neap_error *err);

#endif
