/* Formats header fields as text. See header_text.h.
 *
 * The decoder has validated the slices of received headers. Reads are bounded in any case. */

#include "debug/header_text.h"

#include "base/minmax.h"
#include "core/stack.h"
#include "schema/items.h"
#include "schema/value.h"

#include <inttypes.h>
#include <string.h>

enum { MAX_ITEMS = 8, MAX_CHARACTERS = 32, MAX_HEX_BYTES = 16, MAX_TABLE_CHARACTERS = 48 };

struct printer {
  struct neap_text *text;
  struct neap_world *world;
};

static void add_address(const struct printer *p, const struct neap_addr *addr)
{
  char text[NEAP_ADDR_TEXT];
  if (p->world && addr->kind == NEAP_ADDR_UUID) {
    neap_list_each (struct neap_stack, stack, &p->world->stacks) {
      const struct neap_peer *peer = neap_peer_find(stack, addr);
      if (!peer || !*peer->name) continue;
      neap_text_add(p->text, "%s", peer->name);
      return;
    }
  }
  neap_text_add(p->text, "%s", neap_addr_none(addr) ? "nil" : neap_addr_text(addr, text));
}

/* Bytes other than printable ASCII are shown in hexadecimal, so that a sender cannot inject
 * terminal sequences. */
static void add_string(struct neap_text *text, struct neap_slice slice)
{
  uint32_t shown = slice.len < MAX_CHARACTERS ? slice.len : MAX_CHARACTERS;
  bool is_printable = true, needs_quotes = !shown;
  for (uint32_t i = 0; i < shown; i++) {
    is_printable = is_printable && slice.at[i] >= ' ' && slice.at[i] <= '~';
    needs_quotes = needs_quotes || slice.at[i] == ' ';
  }
  if (is_printable) {
    const char *quote = needs_quotes ? "\"" : "";
    neap_text_add(text, "%s%.*s%s", quote, (int)shown, shown ? (const char *)slice.at : "", quote);
  } else {
    if (shown > MAX_HEX_BYTES) shown = MAX_HEX_BYTES;
    neap_text_add(text, "0x");
    for (uint32_t i = 0; i < shown; i++) neap_text_add(text, "%02x", slice.at[i]);
  }
  if (shown < slice.len) neap_text_add(text, "...");
}

/* Appends a value of one of the types from i8 to bytes. */
static void add_simple(const struct printer *p, uint8_t type, const void *at)
{
  if (type == NEAP_FIELD_flag) {
    neap_text_add(p->text, "%s", *(const bool *)at ? "true" : "false");
  } else if (neap_field_is_number(type)) {
    neap_text_add(p->text, "%" PRId64, neap_field_number(&(struct neap_field){.type = type}, at));
  } else if (type == NEAP_FIELD_seq2) {
    const struct neap_seq2 *pair = at;
    neap_text_add(p->text, "%" PRIu64 "/%" PRIu64, pair->a, pair->b);
  } else if (neap_field_is_address(type)) {
    add_address(p, at);
  } else {
    add_string(p->text, *(const struct neap_slice *)at);
  }
}

static void add_next(const struct printer *p, struct neap_reader *r, uint8_t type)
{
  union neap_field_value value = {0};
  neap_field_read(r, type, &value);
  if (!r->fault) add_simple(p, type, &value);
}

/* Prepares for item `index` of `count`. Returns false if no further item is to be shown. */
static bool begin_item(const struct printer *p, uint32_t index, uint32_t count)
{
  if (index == count) return false;
  if (index) neap_text_add(p->text, " ");
  if (index == MAX_ITEMS) neap_text_add(p->text, "...+%" PRIu32, count - index);
  return index < MAX_ITEMS;
}

static void add_list(const struct printer *p, struct neap_reader *r, uint32_t count, uint8_t type)
{
  neap_text_add(p->text, "[");
  for (uint32_t i = 0; begin_item(p, i, count); i++) add_next(p, r, type);
  neap_text_add(p->text, "]");
}

/* A digest has all its addresses first, and then their seqnos. */
static void add_digest(const struct printer *p, struct neap_reader *r)
{
  uint32_t count = neap_read_u16(r);
  struct neap_reader seqnos = *r;
  struct neap_addr skipped;
  for (uint32_t i = 0; i < count && !seqnos.fault; i++) neap_read_addr(&seqnos, &skipped);
  neap_text_add(p->text, "[");
  for (uint32_t i = 0; begin_item(p, i, count); i++) {
    add_next(p, r, NEAP_FIELD_addr);
    neap_text_add(p->text, ":");
    add_next(p, &seqnos, NEAP_FIELD_seq2);
  }
  neap_text_add(p->text, "]");
}

/* Appends a record, whose fields are the values of `item` from index `first` on. */
static void add_record(
  const struct printer *p, struct neap_reader *r, const struct neap_item_type *item, unsigned first)
{
  for (unsigned i = first; i < item->count; i++) {
    const struct neap_slice *name = &item->names[i];
    neap_text_add(
      p->text, "%s%.*s=", i == first ? "(" : " ", (int)name->len, (const char *)name->at);
    add_next(p, r, item->types[i]);
  }
  neap_text_add(p->text, ")");
}

static void add_items(const struct printer *p, struct neap_reader *r,
  const struct neap_field *field, const struct neap_item_type *item)
{
  bool is_map = field->type == NEAP_FIELD_map;
  uint32_t count = neap_read_u16(r);
  neap_text_add(p->text, "%s", is_map ? "{" : "[");
  for (uint32_t i = 0; begin_item(p, i, count); i++) {
    if (is_map) {
      add_next(p, r, item->types[0]);
      neap_text_add(p->text, ":");
    }
    if (item->names[is_map].len)
      add_record(p, r, item, is_map);
    else
      add_next(p, r, item->types[is_map]);
  }
  neap_text_add(p->text, "%s", is_map ? "}" : "]");
}

/* Tests whether a string is the body of a message with a whole table. If so, points `r` at it. */
static bool open_table_body(struct neap_slice body, struct neap_reader *r)
{
  const size_t start = strlen(NEAP_TABLE_PREFIX);
  if (body.len <= start || memcmp(body.at, NEAP_TABLE_PREFIX "T", start + 1)) return false;
  *r = neap_reader_of(body.at + start, body.len - start);
  return neap_value_is_valid(r->at, body.len - start);
}

/* Appends the next value of a `value` field, such as {7 8 term=2}. Omits the entries of tables
 * once the text has the length `limit`. */
static void add_lua_value(struct neap_text *text, struct neap_reader *r, size_t limit)
{
  struct neap_value_token token = neap_value_next(r);
  struct neap_reader body;
  if (open_table_body(token.text, &body)) {
    add_lua_value(text, &body, limit);
  } else if (token.text.at) {
    add_string(text, token.text);
    neap_text_add(text, "%s", token.tag == 'm' ? "ns" : token.tag == 'z' ? "B" : "");
  } else if (token.tag != 'T') {
    neap_text_add(text, "%s", token.tag == 't' ? "true" : token.tag == 'f' ? "false" : "nil");
  } else {
    uint32_t shown = 0;
    neap_text_add(text, "{");
    for (; shown < token.count && text->len < limit; shown++) {
      struct neap_reader at_key = *r;
      struct neap_value_token key = neap_value_next(r);
      if (shown) neap_text_add(text, " ");
      if (key.tag != 'd' || neap_value_number(key) != shown + 1) {
        add_lua_value(text, &at_key, limit);
        neap_text_add(text, "=");
      }
      add_lua_value(text, r, limit);
    }
    if (shown < token.count) neap_text_add(text, "%s...+%u", shown ? " " : "", token.count - shown);
    neap_text_add(text, "}");
  }
}

static void add_compound(const struct printer *p, uint8_t type, struct neap_reader *r)
{
  if (type == NEAP_FIELD_value) {
    size_t share = (p->text->size - p->text->len) / 3; /* Leaves room for the later fields. */
    add_lua_value(p->text, r, p->text->len + neap_min(share, (size_t)MAX_TABLE_CHARACTERS));
  } else if (type == NEAP_FIELD_addrs || type == NEAP_FIELD_addrs32) {
    add_list(p, r, type == NEAP_FIELD_addrs ? neap_read_u16(r) : neap_read_u32(r), NEAP_FIELD_addr);
  } else if (type == NEAP_FIELD_seq2s) {
    add_list(p, r, neap_read_u16(r), NEAP_FIELD_seq2);
  } else if (type == NEAP_FIELD_digest || type == NEAP_FIELD_digest_opt) {
    add_digest(p, r);
  } else if (type == NEAP_FIELD_subviews || type == NEAP_FIELD_seqnos ||
             type == NEAP_FIELD_frames) {
    neap_text_add(p->text, "(%zu B)", (size_t)neap_reader_remaining(r));
  } else { /* Every kind of view starts with its id. */
    if (type == NEAP_FIELD_view_opt) neap_read_u8(r);
    add_next(p, r, NEAP_FIELD_addr);
    neap_text_add(p->text, "|");
    add_next(p, r, NEAP_FIELD_clong);
    if (type == NEAP_FIELD_delta_view || !neap_reader_remaining(r)) return;
    uint16_t count = neap_read_u16(r);
    add_list(p, r, count == UINT16_MAX ? 0 : count, NEAP_FIELD_addr);
  }
}

void neap_field_text(
  struct neap_text *text, struct neap_world *world, const struct neap_field *field, const void *hdr)
{
  const struct printer p = {text, world};
  const void *at = (const char *)hdr + field->at;
  const struct neap_slice *slice = at;
  struct neap_item_type item;
  bool has_items = neap_item_type_of(field, &item);
  if (neap_field_is_slice(field->type) && !has_items && !slice->at) return;
  if (neap_field_is_address(field->type) && neap_addr_none(at)) return;
  neap_text_add(text, " %s=", field->name);
  if (neap_field_is_simple(field->type)) {
    add_simple(&p, field->type, at);
    return;
  }
  struct neap_reader r = neap_reader_of(slice->at, slice->len);
  if (has_items)
    add_items(&p, &r, field, &item);
  else
    add_compound(&p, field->type, &r);
}
