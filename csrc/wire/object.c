/* Decoder for serialized Java values. Objects carry no length, so finding the end of one requires
 * parsing it. object.h describes the format. */

#include "wire/object.h"

#include "base/alloc.h"
#include "base/assert.h"
#include "schema/protocols.h"
#include "core/msg.h"
#include "wire/java.h"
#include "wire/mutf8.h"
#include "wire/payload.h"

static unsigned unboxed_type(uint8_t type)
{
  return type && type < NEAP_VALUE_STRING ? (type - 1u) | 1u : type;
}

/* ---- values ---- */

static struct neap_slice read_length_prefixed(struct neap_reader *r)
{
  int32_t len = (int32_t)neap_read_u32(r);
  if (len < 0 || (size_t)len > neap_reader_remaining(r)) neap_fault(r, NEAP_FAULT_LENGTH);
  return neap_read_slice(r, r->fault ? 0 : (size_t)len);
}

static void read_string(struct neap_reader *r, struct neap_object *object)
{
  uint8_t ascii = neap_read_u8(r);
  if (ascii > 1) neap_fault(r, NEAP_FAULT_VALUE);
  object->ascii = ascii == 1;
  object->bytes = ascii ? read_length_prefixed(r) : neap_read_slice(r, neap_read_u16(r));
}

static void read_value(
  struct neap_reader *r, enum neap_dialect dialect, struct neap_object *object, unsigned depth)
{
  bool buffer = dialect == NEAP_DIALECT_BUFFER;
  *object = (struct neap_object){.type = neap_read_u8(r)};
  switch (unboxed_type(object->type)) {
  case NEAP_VALUE_NULL:
    break;
  case NEAP_VALUE_BOOL:
    object->number = neap_read_u8(r);
    if (object->number > 1) neap_fault(r, NEAP_FAULT_VALUE);
    break;
  case NEAP_VALUE_BYTE:
  case NEAP_VALUE_CLASS:
    object->number = (int8_t)neap_read_u8(r);
    break;
  case NEAP_VALUE_CHAR:
    object->number = neap_read_u16(r);
    break;
  case NEAP_VALUE_SHORT:
    object->number = (int16_t)neap_read_u16(r);
    break;
  case NEAP_VALUE_FLOAT:
    object->number = neap_read_u32(r);
    break;
  case NEAP_VALUE_DOUBLE:
    object->number = (int64_t)neap_read_u64(r);
    break;
  case NEAP_VALUE_INT:
    object->number = (int32_t)(buffer ? neap_read_cint(r) : neap_read_u32(r));
    break;
  case NEAP_VALUE_LONG:
    object->number = (int64_t)(buffer ? neap_read_clong(r) : neap_read_u64(r));
    break;
  case NEAP_VALUE_STRING:
    read_string(r, object);
    break;
  case NEAP_VALUE_BYTES:
    object->bytes = buffer ? neap_read_slice(r, neap_reader_remaining(r)) : read_length_prefixed(r);
    break;
  case NEAP_VALUE_OBJECT: {
    uint8_t present = neap_read_u8(r);
    if (present != 1) neap_fault(r, NEAP_FAULT_VALUE);
    object->class = neap_read_u16(r);
    const uint8_t *start = r->at;
    neap_skip_content(r, object->class, depth + 1);
    if (!r->fault) object->bytes = (struct neap_slice){start, (uint32_t)(r->at - start)};
    break;
  }
  default:
    neap_fault(r, NEAP_FAULT_JAVA);
  }
}

void neap_object_read(struct neap_reader *r, enum neap_dialect dialect, struct neap_object *object)
{
  read_value(r, dialect, object, 0);
}

double neap_object_real(const struct neap_object *object)
{
  double f64;
  float f32;
  uint32_t bits = (uint32_t)object->number;
  memcpy(&f64, &object->number, sizeof f64);
  memcpy(&f32, &bits, sizeof f32);
  return unboxed_type(object->type) == NEAP_VALUE_FLOAT ? (double)f32 : f64;
}

/* Returns the UTF-8 form of a Java string in the body of `m`. If it differs, it is stored with the
 * message, whose body must stay as it is for retransmissions and accounting. */
static struct neap_slice decode_string(const struct neap_msg *m, struct neap_slice java)
{
  if (!memchr(java.at, 0xc0, java.len) && !memchr(java.at, 0xed, java.len)) return java;
  uint8_t *buffer = neap_malloc(java.len);
  struct neap_slice text = neap_mutf8_decode(java, buffer);
  bool is_stored = m->slab->used == text.len && !memcmp(m->slab->at, text.at, text.len);
  text.at = is_stored ? m->slab->at : neap_msg_store((struct neap_msg *)m, text.at, text.len).at;
  free(buffer);
  return text;
}

struct neap_slice neap_msg_payload_slow(const struct neap_msg *m)
{
  static const struct neap_slice none = {0};
  if (m->marks & NEAP_NULL_BODY || m->type == NEAP_TYPE_EMPTY) return none;
  struct neap_slice body = {m->body ? m->body : (const uint8_t *)"", m->len};
  bool is_object = m->type == NEAP_TYPE_OBJECT;
  if (!is_object && (!(m->flags & NEAP_SERIALIZED) || m->type > NEAP_TYPE_NIO)) return body;

  struct neap_reader r = neap_reader_of(body.at, body.len);
  struct neap_object value;
  if (is_object && !neap_read_u8(&r)) return none;
  if (is_object && neap_read_u16(&r) != NEAP_CLASS_PRIMITIVE) return body;
  neap_object_read(&r, is_object ? NEAP_DIALECT_STREAM : NEAP_DIALECT_BUFFER, &value);
  if (r.fault || neap_reader_remaining(&r)) return body;
  if (value.type == NEAP_VALUE_NULL) return none;
  if (value.type != NEAP_VALUE_BYTES && value.type != NEAP_VALUE_STRING) return body;
  struct neap_slice content = {r.at - value.bytes.len, value.bytes.len};
  return value.type == NEAP_VALUE_STRING && !value.ascii ? decode_string(m, content) : content;
}

/* ---- skipping ---- */

static void skip_field(struct neap_reader *r, enum neap_field_type type)
{
  union {
    struct neap_addr addr;
    struct neap_slice slice;
  } unused;
  neap_field_read(r, type, &unused);
}

static void skip_fields(struct neap_reader *r, neap_fields *get_fields, size_t size)
{
  uint64_t unused[NEAP_HEADER_MAX / 8];
  unsigned count;
  const struct neap_field *fields = get_fields(&count);
  NEAP_ASSERT(size <= sizeof unused);
  memset(unused, 0, size);
  neap_fields_read(r, fields, count, unused);
}

void neap_skip_header(struct neap_reader *r, uint16_t protocol, uint16_t class)
{
  if (neap_header_is_extension(protocol, class)) {
    neap_read_slice(r, neap_read_u16(r));
    return;
  }
  const struct neap_header *header = neap_known_header(protocol, class);
  if (header)
    skip_fields(r, header->fields, header->size);
  else
    neap_fault(r, NEAP_FAULT_HEADER);
}

/* Skips a nested message whose type has already been read. */
static void skip_message(struct neap_reader *r, unsigned type, unsigned depth)
{
  uint8_t lead = neap_read_u8(r);
  if (lead & ~3) neap_fault(r, NEAP_FAULT_VALUE);
  neap_read_u16(r); /* Skip the message flags. */
  if (lead & 1) skip_field(r, NEAP_FIELD_addr);
  if (lead & 2) skip_field(r, NEAP_FIELD_addr);
  int16_t headers = (int16_t)neap_read_u16(r);
  if (headers < 0) neap_fault(r, NEAP_FAULT_LENGTH);
  for (; headers > 0 && !r->fault; headers--) {
    uint16_t protocol = neap_read_u16(r);
    neap_skip_header(r, protocol, neap_read_u16(r));
  }
  neap_skip_payload(r, type, depth);
}

static void skip_messages(struct neap_reader *r, int32_t count, unsigned depth)
{
  if (count < 0) neap_fault(r, NEAP_FAULT_LENGTH);
  for (; count > 0 && !r->fault; count--) {
    uint16_t type = neap_read_u16(r);
    skip_message(r, type, depth);
  }
}

/* Skips the parameter types or the arguments of a method call. */
static void skip_values(struct neap_reader *r, unsigned depth)
{
  struct neap_object unused;
  for (uint8_t count = neap_read_u8(r); count && !r->fault; count--) {
    if (neap_reader_remaining(r) && *r->at == NEAP_VALUE_JAVA) {
      neap_read_u8(r);
      neap_java_read(r, NULL);
    } else {
      read_value(r, NEAP_DIALECT_STREAM, &unused, depth);
    }
  }
}

/* A method is identified by a number, or by its name and the types of its parameters. */
static void skip_method_call(struct neap_reader *r, unsigned depth)
{
  if (neap_read_u8(r)) {
    neap_read_u16(r);
  } else {
    skip_field(r, NEAP_FIELD_str);
    skip_values(r, depth);
  }
  skip_values(r, depth);
}

void neap_skip_content(struct neap_reader *r, uint16_t class, unsigned depth)
{
  if (depth > NEAP_NESTING_MAX) {
    neap_fault(r, NEAP_FAULT_LENGTH);
    return;
  }
  struct neap_object unused;
  switch (class) {
  case NEAP_CLASS_IP:
    skip_field(r, NEAP_FIELD_ip);
    break;
  case NEAP_CLASS_MESSAGE:
    skip_message(r, NEAP_TYPE_BYTES, depth + 1);
    break;
  case NEAP_CLASS_VIEW:
    skip_field(r, NEAP_FIELD_view);
    break;
  case NEAP_CLASS_VIEW_ID:
    skip_field(r, NEAP_FIELD_view_id);
    break;
  case NEAP_CLASS_MERGE_VIEW:
    skip_field(r, NEAP_FIELD_merge_view);
    break;
  case NEAP_CLASS_RECORD:
    skip_fields(r, neap_ping_record_fields, sizeof(struct neap_ping_record));
    break;
  case NEAP_CLASS_JOIN_RSP:
    skip_fields(r, neap_join_rsp_fields, sizeof(struct neap_join_rsp));
    break;
  case NEAP_CLASS_DIGEST:
  case NEAP_CLASS_MUTABLE_DIGEST:
    skip_field(r, NEAP_FIELD_digest);
    break;
  case NEAP_CLASS_UUID:
  case NEAP_CLASS_EXTENDED_UUID:
  case NEAP_CLASS_SITE_UUID:
  case NEAP_CLASS_SITE_MASTER:
  case NEAP_CLASS_FLAGS_UUID:
  case NEAP_CLASS_NUMBER:
    neap_skip_addr_class(r, class);
    break;
  case NEAP_CLASS_SEQNOS:
    skip_field(r, NEAP_FIELD_seqnos);
    break;
  case NEAP_CLASS_SERIALIZABLE:
    skip_field(r, NEAP_FIELD_bytes);
    break;
  case NEAP_CLASS_PRIMITIVE:
    read_value(r, NEAP_DIALECT_STREAM, &unused, depth);
    break;
  case NEAP_CLASS_METHOD_CALL:
    skip_method_call(r, depth);
    break;
  /* The remaining classes need a Java runtime: auth tokens and the classes of applications. */
  default:
    neap_fault(r, NEAP_FAULT_JAVA);
  }
}

static void skip_object(struct neap_reader *r, unsigned depth)
{
  uint8_t present = neap_read_u8(r);
  if (present > 1) neap_fault(r, NEAP_FAULT_VALUE);
  if (present != 1) return;
  uint16_t class = neap_read_u16(r);
  neap_skip_content(r, class, depth);
}

void neap_skip_payload(struct neap_reader *r, unsigned type, unsigned depth)
{
  if (r->fault) return;
  if (depth > NEAP_NESTING_MAX) {
    neap_fault(r, NEAP_FAULT_LENGTH);
    return;
  }
  switch (type) {
  case NEAP_TYPE_NIO:
    skip_field(r, NEAP_FIELD_flag);
    skip_field(r, NEAP_FIELD_bytes);
    break;
  case NEAP_TYPE_BYTES:
  case NEAP_TYPE_FRAGMENT:
    skip_field(r, NEAP_FIELD_bytes);
    break;
  case NEAP_TYPE_EMPTY:
    break;
  case NEAP_TYPE_OBJECT:
    skip_object(r, depth);
    break;
  case NEAP_TYPE_LONG:
    neap_read_clong(r);
    break;
  case NEAP_TYPE_COMPOSITE:
    skip_messages(r, (int32_t)neap_read_u32(r), depth + 1);
    break;
  case NEAP_TYPE_EARLY_BATCH: {
    int32_t count = (int32_t)neap_read_u32(r);
    skip_field(r, NEAP_FIELD_addr);
    skip_messages(r, count, depth + 1);
    break;
  }
  default:
    neap_fault(r, NEAP_FAULT_TYPE);
  }
}
