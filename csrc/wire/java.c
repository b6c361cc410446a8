/* Traverses and writes Java serialization streams; see java.h.
 *
 * Every object, string and class descriptor has a handle, by which later items refer to it. Only
 * the descriptors are remembered, because they determine the length of an object. */

#include "wire/java.h"

#define STREAM_HEADER 0xaced0005u

enum tag {
  TC_NULL = 0x70,
  TC_REFERENCE,
  TC_CLASSDESC,
  TC_OBJECT,
  TC_STRING,
  TC_ARRAY,
  TC_CLASS,
  TC_BLOCKDATA,
  TC_ENDBLOCKDATA,
  TC_RESET,
  TC_BLOCKDATALONG,
  TC_EXCEPTION,
  TC_LONGSTRING,
  TC_PROXYCLASSDESC,
  TC_ENUM,
};

enum { SC_WRITE_METHOD = 1, SC_SERIALIZABLE = 2, SC_EXTERNALIZABLE = 4, SC_BLOCK_DATA = 8 };
enum { FIRST_HANDLE = 0x7e0000 };

/* Limits for untrusted input. They are guesses; a typical exception has 8 classes and 20 fields. */
enum { MAX_CLASSES = 128, MAX_FIELDS = 1024, MAX_DEPTH = 256 };

enum role { ROLE_NONE, ROLE_MESSAGE, ROLE_CAUSE };

struct java_field {
  uint8_t type; /* A type code, such as 'I' for int. */
  uint8_t role; /* enum role */
};

struct java_class {
  struct neap_slice name;
  const struct java_class *super;
  const struct java_field *fields;
  uint32_t handle;
  uint16_t field_count;
  uint8_t flags;
};

struct parser {
  struct neap_reader *r;
  struct neap_java_throwable *chain_end;
  uint32_t next_handle, class_count, field_count, depth;
  struct java_class classes[MAX_CLASSES];
  struct java_field fields[MAX_FIELDS];
};

/* ---- Reading ---- */

static struct neap_slice read_item(struct parser *s, struct neap_java_throwable *throwable);

static struct neap_slice read_utf(struct neap_reader *r)
{
  return neap_read_slice(r, neap_read_u16(r));
}

static bool is_named(struct neap_slice slice, const char *name)
{
  return slice.len == strlen(name) && !memcmp(slice.at, name, slice.len);
}

/* Returns the size of a primitive value, or 0 for a reference. */
static unsigned primitive_size(uint8_t type)
{
  if (type == 'B' || type == 'Z') return 1;
  if (type == 'C' || type == 'S') return 2;
  if (type == 'I' || type == 'F') return 4;
  return type == 'J' || type == 'D' ? 8 : 0;
}

/* Returns true if the caller may recurse. It then decrements s->depth afterwards. */
static bool descend(struct parser *s)
{
  if (s->depth == MAX_DEPTH) neap_fault(s->r, NEAP_FAULT_LENGTH);
  if (s->r->fault) return false;
  s->depth++;
  return true;
}

/* Skips the data that a class has written itself, and the marker that ends it. */
static void skip_annotation(struct parser *s)
{
  struct neap_reader *r = s->r;
  while (!r->fault && neap_reader_remaining(r) && *r->at != TC_ENDBLOCKDATA) read_item(s, NULL);
  neap_read_u8(r);
}

static void read_field_list(struct parser *s, struct java_class *class)
{
  uint16_t count = neap_read_u16(s->r);
  if (count > MAX_FIELDS - s->field_count) {
    neap_fault(s->r, NEAP_FAULT_LENGTH);
    return;
  }
  struct java_field *field = s->fields + s->field_count;
  class->fields = field;
  class->field_count = count;
  s->field_count += count;
  for (; count && !s->r->fault; count--, field++) {
    *field = (struct java_field){.type = neap_read_u8(s->r)};
    struct neap_slice name = read_utf(s->r);
    if (is_named(name, "detailMessage")) field->role = ROLE_MESSAGE;
    /* An InvocationTargetException keeps its cause in `target`. */
    if (is_named(name, "cause") || is_named(name, "target")) field->role = ROLE_CAUSE;
    if (!primitive_size(field->type)) read_item(s, NULL); /* The name of the field's class. */
  }
}

/* Reads a class descriptor whose tag has been read. Returns NULL for null, and after a fault. */
static const struct java_class *read_class(struct parser *s, uint8_t tag)
{
  struct neap_reader *r = s->r;
  if (tag == TC_NULL) return NULL;
  if (tag == TC_REFERENCE) {
    uint32_t handle = neap_read_u32(r);
    for (uint32_t i = 0; i < s->class_count; i++)
      if (s->classes[i].handle == handle) return &s->classes[i];
  }
  if (tag != TC_CLASSDESC && tag != TC_PROXYCLASSDESC) neap_fault(r, NEAP_FAULT_VALUE);
  if (!descend(s)) return NULL;
  struct java_class class = {.handle = s->next_handle++};
  if (tag == TC_CLASSDESC) {
    class.name = read_utf(r);
    neap_read_u64(r); /* serialVersionUID */
    class.flags = neap_read_u8(r);
    read_field_list(s, &class);
  } else {
    for (uint32_t interfaces = neap_read_u32(r); interfaces && !r->fault; interfaces--) read_utf(r);
  }
  skip_annotation(s);
  class.super = read_class(s, neap_read_u8(r));
  s->depth--;
  if (s->class_count == MAX_CLASSES) neap_fault(r, NEAP_FAULT_LENGTH);
  if (r->fault) return NULL;
  /* The class is added only now, so that it cannot be its own ancestor. */
  s->classes[s->class_count] = class;
  return &s->classes[s->class_count++];
}

/* Reads the fields of an object, starting with those of its highest superclass. */
static void read_fields(
  struct parser *s, const struct java_class *class, struct neap_java_throwable *throwable)
{
  if (!class || !descend(s)) return;
  read_fields(s, class->super, throwable);
  for (unsigned i = 0; i < class->field_count && !s->r->fault; i++) {
    const struct java_field *field = &class->fields[i];
    if (primitive_size(field->type))
      neap_read_slice(s->r, primitive_size(field->type));
    else if (throwable && field->role == ROLE_MESSAGE)
      throwable->message = read_item(s, NULL);
    else if (throwable && field->role == ROLE_CAUSE && throwable + 1 < s->chain_end)
      read_item(s, throwable + 1);
    else
      read_item(s, NULL);
  }
  if (class->flags & SC_WRITE_METHOD) skip_annotation(s);
  s->depth--;
}

static void skip_elements(struct parser *s, const struct java_class *class)
{
  uint32_t count = neap_read_u32(s->r);
  unsigned size = class->name.len > 1 ? primitive_size(class->name.at[1]) : 0;
  if (count > neap_reader_remaining(s->r)) neap_fault(s->r, NEAP_FAULT_LENGTH);
  if (size && !s->r->fault) neap_read_slice(s->r, (size_t)count * size);
  for (; !size && count && !s->r->fault; count--) read_item(s, NULL);
}

/* Reads an object, array, class or enum constant, all of which start with a class descriptor. */
static void read_instance(struct parser *s, uint8_t tag, struct neap_java_throwable *throwable)
{
  const struct java_class *class = read_class(s, neap_read_u8(s->r));
  if (!class) neap_fault(s->r, NEAP_FAULT_VALUE);
  if (!class || !descend(s)) return;
  s->next_handle++;
  if (tag == TC_ARRAY) skip_elements(s, class);
  if (tag == TC_ENUM) read_item(s, NULL);
  if (tag == TC_OBJECT) {
    if (throwable) throwable->class = class->name;
    if (!(class->flags & SC_EXTERNALIZABLE))
      read_fields(s, class, throwable);
    else if (class->flags & SC_BLOCK_DATA)
      skip_annotation(s);
    else
      neap_fault(s->r, NEAP_FAULT_JAVA);
  }
  s->depth--;
}

/* Reads any item. Returns its text if it is a string, and else a null slice. If it is an object and
 * `throwable` is not NULL, describes it there. */
static struct neap_slice read_item(struct parser *s, struct neap_java_throwable *throwable)
{
  struct neap_reader *r = s->r;
  uint8_t tag = neap_read_u8(r);
  switch (tag) {
  case TC_NULL:
    break;
  case TC_REFERENCE:
    neap_read_u32(r);
    break;
  case TC_STRING:
  case TC_LONGSTRING:
    s->next_handle++;
    return neap_read_slice(r, neap_read_be(r, tag == TC_STRING ? 2 : 8));
  case TC_BLOCKDATA:
  case TC_BLOCKDATALONG:
    neap_read_slice(r, neap_read_be(r, tag == TC_BLOCKDATA ? 1 : 4));
    break;
  case TC_CLASSDESC:
  case TC_PROXYCLASSDESC:
    read_class(s, tag);
    break;
  case TC_OBJECT:
  case TC_ARRAY:
  case TC_CLASS:
  case TC_ENUM:
    read_instance(s, tag, throwable);
    break;
  default:
    neap_fault(r, NEAP_FAULT_VALUE);
  }
  return (struct neap_slice){0};
}

void neap_java_read(struct neap_reader *r, struct neap_java_throwable *chain)
{
  struct parser s = {
    .r = r, .chain_end = chain ? chain + NEAP_JAVA_CAUSES_MAX : NULL, .next_handle = FIRST_HANDLE};
  if (neap_read_u32(r) != STREAM_HEADER) neap_fault(r, NEAP_FAULT_VALUE);
  if (!r->fault) read_item(&s, chain);
}

/* ---- Writing ---- */

static void write_utf(struct neap_writer *w, const char *text)
{
  neap_write_u16(w, (uint16_t)strlen(text));
  neap_write_bytes(w, text, strlen(text));
}

static void write_class_start(
  struct neap_writer *w, const char *name, int64_t serial_version, uint16_t field_count)
{
  neap_write_u8(w, TC_CLASSDESC);
  write_utf(w, name);
  neap_write_u64(w, (uint64_t)serial_version);
  neap_write_u8(w, SC_SERIALIZABLE);
  neap_write_u16(w, field_count);
}

/* Java gives default values to the superclasses and fields that a serialization stream omits. */
void neap_java_write_exception(struct neap_writer *w, bool is_unsupported, const char *message)
{
  neap_write_u32(w, STREAM_HEADER);
  neap_write_u8(w, TC_OBJECT);
  if (is_unsupported)
    write_class_start(w, "java.lang.UnsupportedOperationException", -1242599979055084673, 0);
  else
    write_class_start(w, "java.lang.RuntimeException", -7034897190745766939, 0);
  neap_write_u8(w, TC_ENDBLOCKDATA);
  write_class_start(w, "java.lang.Throwable", -3042686055658047285, 1);
  neap_write_u8(w, 'L');
  write_utf(w, "detailMessage");
  neap_write_u8(w, TC_STRING);
  write_utf(w, "Ljava/lang/String;");
  neap_write_u8(w, TC_ENDBLOCKDATA);
  neap_write_u8(w, TC_NULL); /* No further superclass. */
  neap_write_u8(w, TC_STRING);
  write_utf(w, message);
}
