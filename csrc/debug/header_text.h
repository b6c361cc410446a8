/* Formats the fields of a user-defined header for one-line output, in the notation of
 * lua/neap/wire/format.lua:
 *
 *     ping seq=5 target=bob clock={ann:2 bob:1} updates=[(member=cho state=1)] note="a b"
 *
 * Long lists and strings are abbreviated with "...". */

#ifndef NEAP_DEBUG_HEADER_TEXT_H
#define NEAP_DEBUG_HEADER_TEXT_H

#include "base/text.h"
#include "schema/header.h"

struct neap_world;

/* Appends " name=value" for a field of the decoded header `hdr`. An address is shown as a member's
 * name if a stack of `world`, which may be NULL, knows it. Appends nothing for a null value. */
void neap_field_text(struct neap_text *text, struct neap_world *world,
  const struct neap_field *field, const void *hdr);

#endif
