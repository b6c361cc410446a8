/* The items of `list` and `map` header fields.
 *
 * Such a field is encoded as a u16 count followed by the items. The text `of` in its declaration
 * gives the types of the values that make up one item:
 *
 *     FIELD(list, seqnos, "...", .of = "clong")                    a list of numbers
 *     FIELD(list, updates, "...", .of = "member:addr,state:u8")    a list of records
 *     FIELD(map, clock, "...", .of = "addr=clong")                 a key, then a value or record
 *
 * The types must satisfy neap_field_is_simple(). A value can be null only in a record. The
 * decoded field is a slice of the whole encoding, so a layer reads it with neap_read_u16() and the
 * functions for its types, and writes it likewise; see neap_msg_store(). A null slice is sent as an
 * empty list. To keep runs reproducible, write a map in an order that does not depend on pointers
 * or hashes. */

#ifndef NEAP_SCHEMA_ITEMS_H
#define NEAP_SCHEMA_ITEMS_H

#include "schema/header.h"

enum { NEAP_ITEM_VALUES_MAX = 17 }; /* A key and a record of 16 fields. */

/* The parsed form of neap_field.of. */
struct neap_item_type {
  unsigned count;
  uint8_t types[NEAP_ITEM_VALUES_MAX]; /* enum neap_field_type */
  /* The names of the fields of a record, borrowed from `of`. Empty for other values. */
  struct neap_slice names[NEAP_ITEM_VALUES_MAX];
};

/* Parses field->of. Returns false if it is malformed, or if the field is not a list or a map. */
bool neap_item_type_of(const struct neap_field *field, struct neap_item_type *item);

/* Validates a list or map and returns its encoding, which borrows the input. */
struct neap_slice neap_items_read(struct neap_reader *r, const struct neap_field *field);

#endif
