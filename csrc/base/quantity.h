/* Parsing and formatting of durations and sizes. */

#ifndef NEAP_BASE_QUANTITY_H
#define NEAP_BASE_QUANTITY_H

#include "base/export.h"

#include <stddef.h>
#include <stdint.h>

/* Writes the shortest exact representation of `number`, such as "1.5s" or "4MB", into the buffer
 * `text` and returns it. `unit` is "ns" or "bytes"; any other unit gives a plain integer. */
NEAP_EXPORT const char *neap_quantity_text(
  uint64_t number, const char *unit, char *text, size_t size);

/* Parses `text` into `*number`. The accepted suffixes, in any case, are ns, us, ms, s, min and h if
 * `unit` is "ns"; B, KB, MB, GB, KiB, MiB and GiB if it is "bytes"; and none otherwise.
 * A duration is rounded to whole nanoseconds, but not to 0.
 * Returns 0, or NEAP_CONFIG with a message in the buffer `error` of `size` bytes. */
NEAP_EXPORT int neap_quantity_parse(
  const char *text, const char *unit, uint64_t *number, char *error, size_t size);

#endif
