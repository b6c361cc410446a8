/* Validation of list and map fields; see items.h. */

#include "schema/items.h"

#include "base/assert.h"

/* Returns the item type whose name is the `len` characters at `name`, or -1. */
static int find_type(const char *name, size_t len)
{
  for (int type = 0; neap_field_is_simple((unsigned)type); type++)
    if (!strncmp(neap_field_type_names[type], name, len) && !neap_field_type_names[type][len])
      return type;
  return -1;
}

/* Skips the character `c` if it is next. */
static bool skip(const char **at, char c)
{
  if (**at != c) return false;
  ++*at;
  return true;
}

/* Parses a type name, and appends a value of that type to `item`. */
static bool parse_value(const char **at, struct neap_slice name, struct neap_item_type *item)
{
  size_t len = strcspn(*at, ":=,");
  int type = find_type(*at, len);
  if (type < 0 || item->count == NEAP_ITEM_VALUES_MAX) return false;
  *at += len;
  item->types[item->count] = (uint8_t)type;
  item->names[item->count++] = name;
  return true;
}

/* Parses "TYPE=". */
static bool parse_key(const char **at, struct neap_item_type *item)
{
  if (!parse_value(at, (struct neap_slice){0}, item)) return false;
  return item->types[0] != NEAP_FIELD_seq2 && skip(at, '=');
}

/* Parses "NAME:TYPE,NAME:TYPE...". */
static bool parse_record(const char **at, struct neap_item_type *item)
{
  do {
    struct neap_slice name = {(const uint8_t *)*at, (uint32_t)strcspn(*at, ":=,")};
    *at += name.len;
    if (!name.len || !skip(at, ':') || !parse_value(at, name, item)) return false;
  } while (skip(at, ','));
  return true;
}

bool neap_item_type_of(const struct neap_field *field, struct neap_item_type *item)
{
  const char *at = field->of;
  if (!at || !neap_field_has_items(field->type)) return false;
  item->count = 0;
  if (field->type == NEAP_FIELD_map && !parse_key(&at, item)) return false;
  if (strchr(at, ':')) return parse_record(&at, item) && !*at;
  return parse_value(&at, (struct neap_slice){0}, item) && !*at;
}

static bool is_null(unsigned type, const union neap_field_value *value)
{
  if (neap_field_is_slice(type)) return !value->slice.at;
  return neap_field_is_address(type) && neap_addr_none(&value->addr);
}

struct neap_slice neap_items_read(struct neap_reader *r, const struct neap_field *field)
{
  struct neap_item_type item;
  bool valid = neap_item_type_of(field, &item);
  NEAP_ASSERT(valid); /* The registry has checked the declaration. */
  const uint8_t *start = r->at;
  unsigned count = neap_read_u16(r);
  /* Every value takes at least one byte. */
  if (count * item.count > neap_reader_remaining(r)) neap_fault(r, NEAP_FAULT_LENGTH);
  for (unsigned n = 0; n < count * item.count && !r->fault; n++) {
    union neap_field_value value;
    unsigned column = n % item.count;
    neap_field_read(r, item.types[column], &value);
    bool is_nullable = item.names[column].len != 0;
    if (!r->fault && !is_nullable && is_null(item.types[column], &value))
      neap_fault(r, NEAP_FAULT_VALUE);
  }
  return r->fault ? (struct neap_slice){0} : (struct neap_slice){start, (uint32_t)(r->at - start)};
}
