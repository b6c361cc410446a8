/* Parsing and formatting of durations and sizes. */

#ifndef NEAP_BASE_QUANTITY_H
#define NEAP_BASE_QUANTITY_H

#include <stddef.h>
#include <stdint.h>

/* "1.5s", "40ms", "4MB": the shortest text that reads back exactly. */
const char *neap_quantity_text(uint64_t number, const char *unit, char *text, size_t size);

/* Units: ns us ms s min h; B KB MB GB KiB MiB GiB, in either case. */
int neap_quantity_parse(
  const char *text, const char *unit, uint64_t *number, char *why, size_t size);

#endif
