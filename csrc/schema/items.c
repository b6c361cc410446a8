/* Validation of list and map fields; see items.h. */

#include "schema/items.h"

#include "base/assert.h"

/* Returns the item type whose name is the `len` characters at `name`, or -1. */
static int find_type(const char *name, size_t len)
{
#define X(name, type) #name,
  static const char *const names[] = {NEAP_FIELD_TYPES(X)};
#undef X
  for (int type = 0; type <= NEAP_FIELD_bytes; type++)
    if (!strncmp(names[type], name, len) && !names[type][len]) return type;
  return -1;
}

bool neap_item_type_of(const struct neap_field *field, struct neap_item_type *item)
{
  bool is_map = field->type == NEAP_FIELD_map;
  if (!field->of || (!is_map && field->type != NEAP_FIELD_list)) return false;
  item->count = 0;
  for (const char *at = field->of; item->count < NEAP_ITEM_VALUES_MAX; at++) {
    size_t len = strcspn(at, ":=,");
    bool is_key = is_map && !item->count, in_record = !is_key && len && at[len] == ':';
    if (in_record) {
      at += len + 1;
      len = strcspn(at, ":=,");
    }
    int type = find_type(at, len);
    if (type < 0 || (is_key && type == NEAP_FIELD_seq2)) return false;
    item->types[item->count] = (uint8_t)type;
    item->nullable[item->count++] = in_record;
    at += len;
    if (!*at) return !is_key && (in_record || item->count == 1u + is_map);
    if (is_key ? *at != '=' : *at != ',' || !in_record) return false;
  }
  return false;
}

static bool is_null(unsigned type, const union neap_field_value *value)
{
  if (type >= NEAP_FIELD_str) return !value->slice.at;
  return type >= NEAP_FIELD_addr && neap_addr_none(&value->addr);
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
    if (!r->fault && !item.nullable[column] && is_null(item.types[column], &value))
      neap_fault(r, NEAP_FAULT_VALUE);
  }
  return r->fault ? (struct neap_slice){0} : (struct neap_slice){start, (uint32_t)(r->at - start)};
}
