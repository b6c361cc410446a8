/* FFI functions that decode and encode header fields, payload records and objects. See wire.h. */

#include "bind/bind.h"
#include "bind/wire.h"

#include "core/layer.h"
#include "schema/protocols.h"
#include "layers/builtin.h"
#include "wire/mutf8.h"

#include <stdio.h>

/* ---- Header fields ---- */

/* Like neap_addr_parse(), but also accepts "*:PORT", the text of an IP address without a host. A
 * header field can have that value, although nothing can be sent to it. */
NEAP_EXPORT bool neap_bind_field_addr_parse(const char *text, struct neap_addr *addr)
{
  if (text[0] != '*') return neap_addr_parse(text, addr);
  char any[NEAP_ADDR_TEXT];
  snprintf(any, sizeof any, "0.0.0.0%s", text + 1);
  if (text[1] != ':' || !neap_addr_parse(any, addr)) return false;
  addr->size = 0;
  return true;
}

void neap_wire_export_addr(struct neap_wire_value *value, const struct neap_addr *addr)
{
  bool raw = addr->kind != NEAP_ADDR_UUID && addr->kind != NEAP_ADDR_IP;
  value->kind = neap_addr_none(addr) ? NEAP_ADDR_NONE : addr->kind;
  value->at = raw && !neap_addr_none(addr) ? addr->raw.at : NULL;
  value->len = value->at ? (int32_t)addr->raw.len : 0;
  neap_addr_text(addr, value->text);
}

bool neap_wire_import_addr(const struct neap_wire_value *value, struct neap_addr *addr)
{
  *addr = (struct neap_addr){.kind = (uint8_t)value->kind};
  if (value->kind == NEAP_ADDR_NONE) return true;
  if (value->kind == NEAP_ADDR_UUID || value->kind == NEAP_ADDR_IP)
    return neap_bind_field_addr_parse(value->text, addr) && addr->kind == value->kind;
  addr->raw = (struct neap_slice){value->at, (uint32_t)value->len};
  return value->at != NULL;
}

static void export_value(struct neap_wire_value *value, enum neap_field_type type, const void *at)
{
  value->type = neap_field_type_names[type];
  value->of = NULL;
  value->at = NULL;
  value->number = value->second = value->len = value->kind = 0;
  switch (type) {
  case NEAP_FIELD_i8:
    value->number = *(const int8_t *)at;
    break;
  case NEAP_FIELD_u8:
  case NEAP_FIELD_flag:
    value->number = *(const uint8_t *)at;
    break;
  case NEAP_FIELD_i16:
    value->number = *(const int16_t *)at;
    break;
  case NEAP_FIELD_u16:
    value->number = *(const uint16_t *)at;
    break;
  case NEAP_FIELD_i32:
  case NEAP_FIELD_cint:
    value->number = *(const int32_t *)at;
    break;
  case NEAP_FIELD_u32:
    value->number = *(const uint32_t *)at;
    break;
  case NEAP_FIELD_i64:
  case NEAP_FIELD_clong:
    value->number = *(const int64_t *)at;
    break;
  case NEAP_FIELD_seq2:
    value->number = (int64_t)((const struct neap_seq2 *)at)->a;
    value->second = (int64_t)((const struct neap_seq2 *)at)->b;
    break;
  case NEAP_FIELD_addr:
  case NEAP_FIELD_ip:
  case NEAP_FIELD_ip_opt:
    neap_wire_export_addr(value, at);
    break;
  default: /* All other field types are stored as a pointer and a length. */
    value->at = ((const struct neap_slice *)at)->at;
    value->len = (int32_t)((const struct neap_slice *)at)->len;
  }
}

/* Stores `value` in the field at `at`. Returns false if it is invalid for the type. */
static bool import_value(const struct neap_wire_value *value, enum neap_field_type type, void *at)
{
  switch (type) {
  case NEAP_FIELD_i8:
  case NEAP_FIELD_u8:
  case NEAP_FIELD_flag:
    *(uint8_t *)at = (uint8_t)value->number;
    return type != NEAP_FIELD_flag || *(uint8_t *)at <= 1;
  case NEAP_FIELD_i16:
  case NEAP_FIELD_u16:
    *(uint16_t *)at = (uint16_t)value->number;
    return true;
  case NEAP_FIELD_i32:
  case NEAP_FIELD_u32:
  case NEAP_FIELD_cint:
    *(uint32_t *)at = (uint32_t)value->number;
    return true;
  case NEAP_FIELD_i64:
  case NEAP_FIELD_clong:
    *(uint64_t *)at = (uint64_t)value->number;
    return true;
  case NEAP_FIELD_seq2:
    *(struct neap_seq2 *)at = (struct neap_seq2){(uint64_t)value->number, (uint64_t)value->second};
    return (uint64_t)value->number <= (uint64_t)value->second;
  case NEAP_FIELD_addr:
  case NEAP_FIELD_ip:
  case NEAP_FIELD_ip_opt:
    return neap_wire_import_addr(value, at) &&
           (type == NEAP_FIELD_addr || value->kind == NEAP_ADDR_IP ||
             (type == NEAP_FIELD_ip_opt && value->kind == NEAP_ADDR_NONE));
  default:
    *(struct neap_slice *)at = (struct neap_slice){value->at, (uint32_t)value->len};
    return true;
  }
}

static const struct neap_field *field_at(const struct neap_wire_hdr *hdr, int n)
{
  unsigned count;
  const struct neap_field *fields = neap_header_fields(hdr->header, &count);
  NEAP_ASSERT(n >= 0 && (unsigned)n < count);
  return &fields[n];
}

/* Stores the name, type and value of field `n` (0-based) of the header `hdr` in `value`. */
NEAP_EXPORT void neap_wire_field(
  const struct neap_wire_hdr *hdr, int n, struct neap_wire_value *value)
{
  const struct neap_field *field = field_at(hdr, n);
  export_value(value, field->type, (const uint8_t *)hdr->data + field->at);
  value->name = field->name;
  value->doc = field->doc;
  value->of = field->of;
  value->present = neap_field_present(field, hdr->data);
  value->when_mask = field->when_mask;
  value->when = -1;
  for (int e = 0; e < n && field->when_mask; e++)
    if (field_at(hdr, e)->at == field->when_at) value->when = e;
}

/* Sets field `n` of a header. Bytes are copied, because Lua may collect the string before the
 * message is written. Returns 1, or 0 if the value is invalid or too long. */
NEAP_EXPORT int neap_wire_set(struct neap_wire *wire, const struct neap_wire_hdr *hdr, int n,
  const struct neap_wire_value *value)
{
  const struct neap_field *field = field_at(hdr, n);
  struct neap_wire_value copy = *value;
  if (value->at) {
    if (value->len < 0 || (uint32_t)value->len > NEAP_WIRE_ARENA - wire->arena_used) return 0;
    copy.at = wire->arena + wire->arena_used;
    memcpy(wire->arena + wire->arena_used, value->at, (size_t)value->len);
    wire->arena_used += (uint32_t)value->len;
  }
  return import_value(&copy, field->type, (uint8_t *)hdr->data + field->at);
}

NEAP_EXPORT void neap_wire_describe_header(
  struct neap_wire_hdr *hdr, const struct neap_header *header, void *memory)
{
  unsigned fields;
  neap_header_fields(header, &fields);
  *hdr = (struct neap_wire_hdr){header->name, header->label, header->doc, header, memory,
    header->protocol, header->class, (int32_t)fields, header->size};
}

/* ---- Header definitions, and payload records, which are declared like headers ---- */

#define TABLE(name, hdr) NEAP_HEADER_DEF(name, 0, 0, hdr, "")
static const struct neap_header tables[] = {
  TABLE("record", neap_ping_record),
  TABLE("view", neap_view_parts),
  TABLE("merge_view", neap_merge_view_parts),
  TABLE("delta_view", neap_delta_view_parts),
  TABLE("view_digest", neap_view_digest),
  TABLE("join_rsp", neap_join_rsp),
  TABLE("exception", neap_exception),
  {0},
};

/* Fills in `hdr` with the definition of the `n`th header in schema/headers.def. Returns 1, or 0 if
 * `n` is past the end. */
NEAP_EXPORT int neap_wire_known_header(int n, struct neap_wire_hdr *hdr)
{
  const struct neap_header *header = neap_known_headers;
  for (; header->name && n; n--) header++;
  if (!header->name) return 0;
  neap_wire_describe_header(hdr, header, NULL);
  return 1;
}

/* Fills in `hdr` with the definition of the `n`th header, counting across all built-in layer
 * classes. Returns 1, or 0 if `n` is past the end. */
NEAP_EXPORT int neap_wire_builtin_header(int n, struct neap_wire_hdr *hdr)
{
  for (const struct neap_class *const *class = neap_classes; *class; class++)
    for (const struct neap_header *header = (*class)->headers; header && header->name; header++)
      if (!n--) {
        neap_wire_describe_header(hdr, header, NULL);
        return 1;
      }
  return 0;
}

/* Fills in `hdr` with the definition of a structure that is sent in message payloads, such as
 * "view" or "join_rsp". Returns 1, or 0 if `name` is unknown. Before encoding or decoding, the
 * caller must point hdr->data at hdr->size zeroed bytes. */
NEAP_EXPORT int neap_wire_table(const char *name, struct neap_wire_hdr *hdr)
{
  const struct neap_header *table = tables;
  while (table->name && strcmp(table->name, name)) table++;
  if (!table->name) return 0;
  neap_wire_describe_header(hdr, table, NULL);
  return 1;
}

static struct neap_reader reader_of(const struct neap_wire_cursor *cursor)
{
  return (struct neap_reader){cursor->at, cursor->end, (enum neap_fault)cursor->fault};
}

static void update_cursor(struct neap_wire_cursor *cursor, const struct neap_reader *r)
{
  cursor->at = r->at;
  cursor->fault = (int32_t)r->fault;
}

/* Decodes a payload structure, such as a view, into hdr->data and advances the cursor. Errors are
 * reported in cursor->fault. */
NEAP_EXPORT void neap_wire_table_read(
  struct neap_wire_cursor *cursor, const struct neap_wire_hdr *hdr)
{
  struct neap_reader r = reader_of(cursor);
  neap_header_read(&r, hdr->header, hdr->data);
  update_cursor(cursor, &r);
}

/* Encodes the payload structure in hdr->data, such as a view, into the output buffer. */
NEAP_EXPORT void neap_wire_table_write(struct neap_wire *wire, const struct neap_wire_hdr *hdr)
{
  neap_header_write(&wire->w, hdr->header, hdr->data);
}

/* ---- Single values ---- */

/* Returns the enum neap_field_type with this name, or -1. */
NEAP_EXPORT int neap_wire_find_field_type(const char *name)
{
  for (int type = 0; type < NEAP_FIELD_TYPE_COUNT; type++)
    if (!strcmp(neap_field_type_names[type], name)) return type;
  return -1;
}

/* Decodes one value and advances the cursor. Errors are reported in cursor->fault. */
NEAP_EXPORT void neap_wire_value_read(
  struct neap_wire_cursor *cursor, int type, struct neap_wire_value *value)
{
  union neap_field_value read = {0};
  struct neap_reader r = reader_of(cursor);
  neap_field_read(&r, (enum neap_field_type)type, &read);
  update_cursor(cursor, &r);
  export_value(value, (enum neap_field_type)type, &read);
}

/* Appends one value to the output. Returns 1, or 0 if it is invalid for the type. */
NEAP_EXPORT int neap_wire_value_write(
  struct neap_wire *wire, int type, const struct neap_wire_value *value)
{
  union neap_field_value imported = {0};
  if (!import_value(value, (enum neap_field_type)type, &imported)) return 0;
  neap_field_write(&wire->w, (enum neap_field_type)type, &imported);
  return 1;
}

/* ---- Serialized JGroups objects ---- */

/* Decodes a serialized JGroups object (wire/object.h) and advances the cursor. `dialect` is an enum
 * neap_dialect. Stores the object's type in *type, a floating-point value in *real, and an integer
 * or bytes in `value`. value->kind gets the class id, if any, and value->second is 1 for an ASCII
 * string. */
NEAP_EXPORT void neap_wire_object_read(struct neap_wire_cursor *cursor, int dialect, int32_t *type,
  struct neap_wire_value *value, double *real)
{
  struct neap_object object;
  struct neap_reader r = reader_of(cursor);
  neap_object_read(&r, (enum neap_dialect)dialect, &object);
  update_cursor(cursor, &r);
  *type = object.type;
  *real = neap_object_real(&object);
  value->at = object.bytes.at;
  value->len = (int32_t)object.bytes.len;
  value->number = object.number;
  value->second = object.ascii;
  value->kind = object.class;
}

/* neap_mutf8_encode() if `to_java` is set, otherwise neap_mutf8_decode(). Returns the length. */
NEAP_EXPORT int neap_wire_convert_text(
  const uint8_t *text, uint32_t len, bool to_java, uint8_t *out)
{
  struct neap_slice input = {text, len};
  return (int)(to_java ? neap_mutf8_encode(input, out) : neap_mutf8_decode(input, out)).len;
}
