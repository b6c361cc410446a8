/* Java's native serialization, as far as remote calls need it (Java Object Serialization
 * Specification, chapter 6). JGroups uses it for the exception in a response, and for the arguments
 * of a method call. A serialization stream describes its classes, so it can be traversed without
 * knowing them. */

#ifndef NEAP_WIRE_JAVA_H
#define NEAP_WIRE_JAVA_H

#include "base/bytes.h"

enum { NEAP_JAVA_CAUSES_MAX = 4 };

/* One exception of a chain of causes. The slices are modified UTF-8, and borrow the input. */
struct neap_java_throwable {
  struct neap_slice class;   /* Null after the last cause. */
  struct neap_slice message; /* May be null. */
};

/* Validates and skips a serialization stream that holds one object. Unless `chain` is NULL, it must
 * be NEAP_JAVA_CAUSES_MAX zeroed entries, which receive the object and its causes. */
void neap_java_read(struct neap_reader *r, struct neap_java_throwable *chain);

/* Writes a serialization stream with an UnsupportedOperationException or a RuntimeException,
 * without a stack trace. `message` must be valid modified UTF-8 of less than 64 kB. */
void neap_java_write_exception(struct neap_writer *w, bool is_unsupported, const char *message);

#endif
