/* Serialized Java values in the JGroups 5 format.
 *
 * An object message holds a presence flag, a class id and class-specific content. A SERIALIZED
 * bytes message or a wrapped primitive (class 21) holds a type byte and a value:
 *
 *     0     null              11, 12  int
 *     1, 2  boolean           13, 14  long
 *     3, 4  byte              15, 16  short
 *     5, 6  char              17      string: ASCII flag, i32 (ASCII) or u16 length, bytes
 *     7, 8  double            18      byte array
 *     9, 10 float             19      class, as a type byte
 *     50    object: presence flag, class id, content
 *     51    native Java serialization; see java.h
 *
 * There are two dialects. In the buffer dialect, int and long have variable length and a byte array
 * extends to the end of the input. In the stream dialect, they have fixed width and a byte array
 * has an i32 length. Content that needs a Java runtime is rejected with NEAP_FAULT_JAVA. */

#ifndef NEAP_WIRE_OBJECT_H
#define NEAP_WIRE_OBJECT_H

#include "core/msg.h"
#include "schema/header.h"

struct neap_msg;

/* JGroups class ids (magic numbers) of serialized objects. */
enum neap_object_class {
  NEAP_CLASS_IP = 1,
  NEAP_CLASS_MESSAGE = 3,
  NEAP_CLASS_VIEW = 4,
  NEAP_CLASS_VIEW_ID = 5,
  NEAP_CLASS_MERGE_VIEW = 6,
  NEAP_CLASS_RECORD = 7,
  NEAP_CLASS_JOIN_RSP = 8,
  NEAP_CLASS_DIGEST = 9,
  NEAP_CLASS_MUTABLE_DIGEST = 10,
  NEAP_CLASS_UUID = 11,
  NEAP_CLASS_EXTENDED_UUID = 12,
  NEAP_CLASS_SITE_UUID = 13,
  NEAP_CLASS_SITE_MASTER = 14,
  NEAP_CLASS_SEQNOS = 15,
  NEAP_CLASS_METHOD_CALL = 18, /* A request of RpcDispatcher. */
  NEAP_CLASS_FLAGS_UUID = 19,
  NEAP_CLASS_SERIALIZABLE = 20, /* An i32 length and a value in the buffer dialect. */
  NEAP_CLASS_PRIMITIVE = 21,
  NEAP_CLASS_NUMBER = 22,
};

/* Type codes of serialized values. Each primitive type, from BOOL to SHORT, has two codes that are
 * decoded alike: the one listed here and the next higher number. */
enum neap_value_code {
  NEAP_VALUE_NULL = 0,
  NEAP_VALUE_BOOL = 1,
  NEAP_VALUE_BYTE = 3,
  NEAP_VALUE_CHAR = 5,
  NEAP_VALUE_DOUBLE = 7,
  NEAP_VALUE_FLOAT = 9,
  NEAP_VALUE_INT = 11,
  NEAP_VALUE_LONG = 13,
  NEAP_VALUE_SHORT = 15,
  NEAP_VALUE_STRING = 17,
  NEAP_VALUE_BYTES = 18,
  NEAP_VALUE_CLASS = 19,
  NEAP_VALUE_OBJECT = 50,
  NEAP_VALUE_JAVA = 51,
};

enum neap_dialect { NEAP_DIALECT_BUFFER, NEAP_DIALECT_STREAM };

struct neap_object {
  uint8_t type;            /* Type byte from the wire; 0 for null. */
  bool ascii;              /* The string has one byte per character. */
  uint16_t class;          /* Class id, if the type is 50 (object). */
  int64_t number;          /* Value of a scalar; the bit pattern for float and double. */
  struct neap_slice bytes; /* Content of a string, byte array or object; borrowed. */
};

/* Decodes a type byte and its value. `object->bytes` points into the input. */
void neap_object_read(struct neap_reader *r, enum neap_dialect dialect, struct neap_object *object);

/* Returns the value of a float or double object. */
double neap_object_real(const struct neap_object *object);

/* A serialized Java exception. If `more` is set, its cause follows in the same format. */
#define NEAP_EXCEPTION(FIELD, WHEN)                                                                \
  FIELD(u8, null, "1 if the exception is null")                                                    \
  WHEN(flag, wrapped, null, NEAP_IN(0), "true if it was wrapped in another exception")             \
  WHEN(str, class, null, NEAP_IN(0), "Java class name")                                            \
  WHEN(str, message, null, NEAP_IN(0), "exception message")                                        \
  WHEN(frames, frames, null, NEAP_IN(0), "stack trace")                                            \
  WHEN(flag, more, null, NEAP_IN(0), "true if the cause follows")
NEAP_HEADER(neap_exception, NEAP_EXCEPTION)

/* The general case of neap_msg_payload(). */
struct neap_slice neap_msg_payload_slow(const struct neap_msg *m);

/* Returns the payload of `m` as an application sees it, borrowed from `m`. `at` is NULL if there is
 * none. A Java byte array or string in an object message or a SERIALIZED message is returned
 * without its wrapper, the string in UTF-8. Java's null is no payload. Any other body is returned
 * unchanged. */
static inline struct neap_slice neap_msg_payload(const struct neap_msg *m)
{
  if (m->type == NEAP_TYPE_BYTES && m->len && !(m->flags & NEAP_SERIALIZED))
    return (struct neap_slice){m->body, m->len};
  return neap_msg_payload_slow(m);
}

/* ---- for the packet decoder ---- */

/* Maximum nesting of objects and messages. It bounds recursion on untrusted input. */
enum { NEAP_NESTING_MAX = 8 };

/* Skips the body of a header. Sets NEAP_FAULT_HEADER if its length cannot be determined, because it
 * is neither a known header nor a length-prefixed Neap extension. */
void neap_skip_header(struct neap_reader *r, uint16_t protocol, uint16_t class);

/* Validates and skips the payload of a message of `type`. `depth` is 0 at the top level. */
void neap_skip_payload(struct neap_reader *r, unsigned type, unsigned depth);

/* Validates and skips the content of an object of `class` at nesting level `depth`. */
void neap_skip_content(struct neap_reader *r, uint16_t class, unsigned depth);

#endif
