/* libFuzzer target for the values of neap.h (`make long WHAT=fuzz-value`).
 *
 * Each input is read as an encoding, and is also run as a program of calls to a builder. Whatever
 * the builder finishes must be valid and have its keys in order, and rebuilding it from its entries
 * in another order must give the same bytes. Sanitizers detect invalid reads and leaks. */

#include "base/assert.h"
#include "base/bytes.h"
#include "neap.h"

#include <stdlib.h>

/* api/error.c refers to this, but no instance exists here. */
unsigned neap_real_fork_depth;

static int compare_keys(const struct neap_value_ref *a, const struct neap_value_ref *b)
{
  if (a->type != b->type) return (int)a->type - (int)b->type;
  if (a->type == NEAP_TYPE_BOOLEAN) return a->boolean - b->boolean;
  if (a->type == NEAP_TYPE_NUMBER) return a->number < b->number ? -1 : 1;
  int order = memcmp(a->string, b->string, a->len < b->len ? a->len : b->len);
  return order ? order : (int)a->len - (int)b->len;
}

/* Reads all of a value, and puts it into `b` with the second half of each table first. */
static void rebuild(struct neap_builder *b, struct neap_value_ref *value, bool is_canonical)
{
  struct neap_value_ref key, previous = {0}, element;
  neap_table_get(value, "a");
  neap_table_at(value, 2);
  if (value->type != NEAP_TYPE_TABLE) {
    neap_put(b, value);
    return;
  }
  neap_put_table(b);
  for (size_t i = 0; i < value->count; i++, previous = key) {
    size_t position = (value->count / 2 + i) % value->count;
    NEAP_ASSERT(neap_table_entry(value, position, &key, &element));
    NEAP_ASSERT(!is_canonical || !i || !position || compare_keys(&previous, &key) < 0);
    neap_put(b, &key);
    rebuild(b, &element, is_canonical);
  }
  neap_put_end(b);
}

/* Finishes a value, and checks it if there is one. */
static struct neap_value_ref *finish(struct neap_builder *b)
{
  struct neap_value_ref *value = neap_builder_finish(b), decoded;
  if (!value) return NULL;
  size_t len, copy_len;
  const void *bytes = neap_builder_bytes(b, &len);
  NEAP_ASSERT(neap_value_decode(bytes, len, &decoded) == 0);
  struct neap_builder *copy = neap_builder_new();
  rebuild(copy, &decoded, true);
  NEAP_ASSERT(neap_builder_finish(copy));
  const void *copy_bytes = neap_builder_bytes(copy, &copy_len);
  NEAP_ASSERT(copy_len == len && !memcmp(copy_bytes, bytes, len));
  neap_builder_free(copy);
  return value;
}

static void put_scalar(struct neap_builder *b, struct neap_reader *r)
{
  static const char large[1 << 20];
  struct neap_value_ref value = {.type = neap_read_u8(r) % (NEAP_TYPE_SIZE + 2)};
  if (value.type == NEAP_TYPE_STRING) {
    value.string = large;
    value.len = neap_read_be(r, 3) % sizeof large;
  } else if (value.type != NEAP_TYPE_NIL) {
    value.uint64 = neap_read_u64(r);
    value.int64 = (int64_t)value.uint64;
    value.boolean = value.uint64 & 1;
    memcpy(&value.number, &value.uint64, sizeof value.number);
  }
  neap_put(b, &value);
}

static void run_calls(struct neap_builder *b, struct neap_reader *r)
{
  enum { MAX_COPIES = 6 }; /* Each can double the size of a value. */
  struct neap_value_ref *last = NULL;
  unsigned copies = 0;
  while (neap_reader_remaining(r)) {
    uint8_t byte = neap_read_u8(r), call = byte % 8, operand = byte / 8;
    if (call == 0) neap_put_table(b);
    if (call == 1) neap_put_list(b);
    if (call == 2) neap_put_end(b);
    if (call == 3) neap_put_number(b, operand);
    if (call == 4) put_scalar(b, r);
    if (call == 5 && copies++ < MAX_COPIES) neap_put(b, last);
    if (call == 6) last = finish(b);
    if (call == 7) {
      struct neap_slice text = neap_read_slice(r, operand % 4);
      neap_put(b, &(struct neap_value_ref){
                    NEAP_TYPE_STRING, .string = (const char *)text.at, .len = text.len});
    }
  }
  finish(b);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
  struct neap_builder *b = neap_builder_new();
  struct neap_value_ref value;
  if (neap_value_decode(data, size, &value) == 0) {
    rebuild(b, &value, false);
    finish(b);
  }
  struct neap_reader r = neap_reader_of(data, size);
  run_calls(b, &r);
  neap_builder_free(b);
  return 0;
}
