/* An archive keeps a small record per address after the peer and its layer state have been freed.
 *
 * A member that left the view can return in a merge after any length of time. A layer archives what
 * it needs in order to recognize that member's duplicates. The records have no time limit; beyond
 * NEAP_ARCHIVE_MAX, the oldest is discarded. Lookups take linear time. */

#ifndef NEAP_RELIABLE_ARCHIVE_H
#define NEAP_RELIABLE_ARCHIVE_H

#include "core/peer.h"

/* Enough for a member that was separated from all others in the largest view. */
enum { NEAP_ARCHIVE_MAX = NEAP_MEMBERS_MAX };

/* A zeroed struct is an empty archive. */
struct neap_archive {
  struct neap_archive_record *newest; /* Owned list. */
};

/* Stores a copy of the `size` bytes at `data` for `peer`, replacing any earlier record. */
void neap_archive_put(
  struct neap_archive *archive, const struct neap_peer *peer, const void *data, size_t size);

/* Moves the record for `peer` to `data`, which must have the size that was stored. Returns false,
 * and leaves `data` unchanged, if there is no record. */
bool neap_archive_take(struct neap_archive *archive, const struct neap_peer *peer, void *data);

/* Returns the data of the record that is `age` places from the newest, and stores its address in
 * `addr`. Returns NULL if there are not that many. The data is borrowed and may be unaligned. */
const void *neap_archive_at(
  const struct neap_archive *archive, unsigned age, struct neap_addr *addr);

/* Frees all records. */
void neap_archive_clear(struct neap_archive *archive);

#endif
