/* Structured results of layer operations.
 *
 * An operation returns at most one value: a scalar, a record or a list. It builds the value by
 * appending items in document order, and Lua converts them to tables (neap.runtime.result):
 *
 *     neap_result_list(result, NULL);
 *     neap_result_record(result, NULL);
 *     neap_result_peer(result, "member", peer);
 *     neap_result_duration(result, "age", age);
 *     neap_result_end(result);                     { { member = "bob", age = 2s } }
 *
 * In all functions, `name` is the field name inside a record and NULL elsewhere. It is not copied,
 * so it should be a string literal. Containers that are still open at the end close implicitly.
 *
 * Appending never fails. Items beyond NEAP_RESULT_MAX_BYTES are discarded, and the result is
 * marked as truncated. */

#ifndef NEAP_CORE_RESULT_H
#define NEAP_CORE_RESULT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct neap_peer;

enum {
  /* Size at which the result of a layer operation is truncated. It allows a dozen fields for each
   * of 1,000 members and still fits in one RPC response. */
  NEAP_RESULT_MAX_BYTES = 640 * 1024,
  NEAP_RESULT_ERROR_SIZE = 4096,
};

enum neap_result_type {
  NEAP_RESULT_RECORD,
  NEAP_RESULT_LIST,
  NEAP_RESULT_END,
  NEAP_RESULT_BOOL,
  NEAP_RESULT_INT,
  NEAP_RESULT_UINT,
  NEAP_RESULT_DURATION,
  NEAP_RESULT_STRING,
};

struct neap_result_item {
  struct neap_result_item *next; /* Owned. */
  const char *name;              /* Borrowed. */
  enum neap_result_type type;
  uint64_t number; /* The value, or the length of `string`. */
  char string[];   /* Not NUL-terminated. */
};

/* A zero-initialized result is empty. Release it with neap_result_clear. */
struct neap_result {
  struct neap_result_item *first, *last; /* Owned list. */
  size_t bytes;                          /* Memory used by the items. */
  bool truncated;
  char error[NEAP_RESULT_ERROR_SIZE]; /* An operation that fails writes its message here. */
};

/* Opens a record. The following items are its fields, up to the matching neap_result_end. */
void neap_result_record(struct neap_result *result, const char *name);

/* Opens a list. The following items are its elements, up to the matching neap_result_end. */
void neap_result_list(struct neap_result *result, const char *name);

/* Closes the innermost open record or list. */
void neap_result_end(struct neap_result *result);

/* Appends a boolean. */
void neap_result_bool(struct neap_result *result, const char *name, bool value);

/* Appends a signed integer. Lua receives a number, or a 64-bit integer beyond 2^53. */
void neap_result_int(struct neap_result *result, const char *name, int64_t value);

/* Appends an unsigned integer. Lua receives a number, or a uint64_t if it exceeds 2^53. */
void neap_result_uint(struct neap_result *result, const char *name, uint64_t value);

/* Appends a duration in nanoseconds. */
void neap_result_duration(struct neap_result *result, const char *name, uint64_t ns);

/* Appends a copy of `len` bytes as a string. */
void neap_result_bytes(struct neap_result *result, const char *name, const void *bytes, size_t len);

/* Appends a copy of a NUL-terminated string. */
void neap_result_string(struct neap_result *result, const char *name, const char *string);

/* Appends the name of a peer, or its address if the name is unknown. */
void neap_result_peer(struct neap_result *result, const char *name, const struct neap_peer *peer);

/* Appends the logical address of a peer. Unlike its name, the address is unique. */
void neap_result_address(
  struct neap_result *result, const char *name, const struct neap_peer *peer);

/* Frees all items and leaves the result empty. */
void neap_result_clear(struct neap_result *result);

#endif
