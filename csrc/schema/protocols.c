/* Tables of all known headers, and lookups of the names of their values. */

#include "schema/protocols.h"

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

const struct neap_field *neap_header_enum(const struct neap_header *header, const char *name)
{
  const struct neap_header *known = neap_known_header(header->protocol, header->class);
  const struct neap_field *field = known ? neap_header_field(known, name) : NULL;
  return field && field->values ? field : NULL;
}

const struct neap_value_name *neap_header_types(const struct neap_header *header)
{
  static const struct neap_value_name none[] = {{0}};
  const struct neap_field *field = neap_header_enum(header, "type");
  return field && field->at == 0 ? field->values : none; /* A fragment has its payload's `type`. */
}

const char *neap_header_type_name(const struct neap_header *header, int64_t type)
{
  for (const struct neap_value_name *entry = neap_header_types(header); entry->name; entry++)
    if (entry->value == type) return entry->name;
  return NULL;
}

bool neap_field_parse_name(const struct neap_field *field, const char *name, int64_t *value)
{
  if (!field) return false;
  for (const struct neap_value_name *entry = field->values; entry->name; entry++) {
    if (strcasecmp(entry->name, name) != 0) continue;
    *value = entry->value;
    return true;
  }
  return false;
}
