/* The list of missing seqnos in a retransmission request (SeqnoList in JGroups).
 *
 * The payload is an object of class 15:
 *
 *     u8 1, i16 15, i32 bits, i64 first, ceil(bits / 64) 64-bit words
 *
 * Bit i of word w is set if seqno first + 64 * w + i is missing. The size of a request therefore
 * depends on the range that it covers, not on the number of missing messages. */

#ifndef NEAP_RELIABLE_SEQNO_LIST_H
#define NEAP_RELIABLE_SEQNO_LIST_H

#include "reliable/window.h"

/* Maximum number of seqnos covered by one retransmission request. The payload then takes 271 bytes,
 * which fits the minimum packet size of 512. */
enum { NEAP_SEQNOS_MAX = 2048 };

/* Sets the body of `m` to the seqnos in [from, to] that are missing from `w`. The list covers at
 * most `width` (1 to NEAP_SEQNOS_MAX) seqnos from the first missing one. Returns the last seqno
 * examined. If none is missing, returns `from - 1` and leaves `m` unchanged. */
uint64_t neap_seqnos_write_missing(
  struct neap_msg *m, const struct neap_window *w, uint64_t from, uint64_t to, uint32_t width);

/* Iterator over a seqno list. It borrows the message body. */
struct neap_seqnos {
  const uint8_t *words;
  uint64_t first;
  uint32_t bits, at;
};

/* Initializes `it` from the body of `m`. Returns false if that is not a well-formed seqno list. */
bool neap_seqnos_of(struct neap_seqnos *it, const struct neap_msg *m);

/* Stores the next requested seqno in `*seqno`. Returns false at the end of the list. */
bool neap_seqnos_next(struct neap_seqnos *it, uint64_t *seqno);

#endif
