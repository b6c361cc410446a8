/* The writer of values in libneap, on top of schema/encoder.h.
 *
 * Keys and values are encoded as they come. The end of a table writes its header and a copy of its
 * entries in the order of their keys after the output, and moves that over the original entries.
 * The first error is kept, and makes the calls up to neap_builder_finish() do nothing. */

#include "api/private.h"

#include "base/alloc.h"
#include "base/array.h"
#include "schema/header.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>

/* A table that has not been ended, or at level 0 the place of the whole value. */
struct level {
  size_t start;         /* Its offset in the output. */
  uint32_t first_entry; /* Its first index in neap_builder.entries. */
  uint32_t put_count;   /* The keys and values that it has got. */
  bool is_list;
};

struct neap_builder {
  struct neap_encoder out;    /* Owns its bytes. */
  struct neap_encoder result; /* The same, for the last finished value. */
  struct neap_value_ref value;
  uint32_t *entries; /* Owned. The offsets of the entries of all open tables. */
  uint32_t entry_count, entries_capacity;
  struct level levels[NEAP_FIELD_DEPTH_MAX + 1];
  unsigned depth;
  int code; /* The first error, or 0. */
  char error[160];
};

/* ---- Single values ---- */

static void grow(struct neap_encoder *e, size_t extra)
{
  e->capacity = 2 * (e->len + extra);
  e->bytes = neap_realloc(e->bytes, e->capacity);
}

void neap_api_start_encoding(struct neap_encoder *e)
{
  *e = (struct neap_encoder){e->bytes, 0, e->capacity, NEAP_VALUE_SIZE_MAX, .grow = grow};
}

/* Copies the entries of a table that the reader has made. */
static const char *encode_table(
  struct neap_encoder *e, const struct neap_value_ref *table, unsigned depth)
{
  struct neap_reader r = {table->internal.entries, table->internal.end, NEAP_FAULT_NONE};
  if (!r.at) return "a table must come from a builder or from Neap";
  for (size_t i = 0; i < 2 * table->count && !r.fault; i++) neap_value_skip_nested(&r, depth + 1);
  if (r.fault || depth == NEAP_FIELD_DEPTH_MAX)
    return "the table is nested too deeply here, or is no longer valid";
  const uint8_t *entries = table->internal.entries;
  neap_encode_table(e, table->count);
  neap_encode_bytes(e, entries, (size_t)(r.at - entries));
  return NULL;
}

/* Appends a value inside `depth` tables. Returns NULL, or what is wrong with the value. */
static const char *encode(struct neap_encoder *e, const struct neap_value_ref *v, unsigned depth)
{
  if (v->reserved[0] || v->reserved[1]) return "'reserved' must be zero";
  switch (v->type) {
  case NEAP_TYPE_NIL:
    if (v->boolean || v->number != 0 || v->int64 || v->uint64 || v->string)
      return "the value has contents, but its 'type' is not set";
    neap_encode_nil(e);
    return NULL;
  case NEAP_TYPE_BOOLEAN:
    neap_encode_scalar(e, &(struct neap_scalar){NEAP_SCALAR_BOOLEAN, .number = v->boolean != 0});
    return NULL;
  case NEAP_TYPE_NUMBER:
    neap_encode_scalar(e, &(struct neap_scalar){NEAP_SCALAR_NUMBER, .number = v->number});
    return NULL;
  case NEAP_TYPE_STRING:
    if (!v->string && v->len) return "the string is NULL, but has a length";
    neap_encode_scalar(
      e, &(struct neap_scalar){NEAP_SCALAR_STRING, .text = v->len ? v->string : "", .len = v->len});
    return NULL;
  case NEAP_TYPE_TABLE:
    return encode_table(e, v, depth);
  case NEAP_TYPE_INT64:
    neap_encode_integer(e, 'i', (uint64_t)v->int64);
    return NULL;
  case NEAP_TYPE_UINT64:
    neap_encode_integer(e, 'u', v->uint64);
    return NULL;
  case NEAP_TYPE_DURATION:
  case NEAP_TYPE_SIZE:
    neap_encode_integer(e, v->type == NEAP_TYPE_SIZE ? 'z' : 'm', v->uint64);
    return NULL;
  }
  return "the value has an unknown type";
}

int neap_api_encode(
  struct neap_encoder *e, const struct neap_value_ref *value, const char *function)
{
  if (!value) { /* The previous error probably says why neap_builder_finish() has returned NULL. */
    char previous[NEAP_ERROR_MAX];
    snprintf(previous, sizeof previous, "%s", *neap_last_error() ? neap_last_error() : "none");
    return neap_api_fail(
      NEAP_E_INVALID, "%s: 'value' is NULL after this error: %s", function, previous);
  }
  e->limit = e->len + NEAP_VALUE_SIZE_MAX;
  const char *problem = encode(e, value, 0);
  if (problem) return neap_api_fail(NEAP_E_INVALID, "%s: %s", function, problem);
  if (!e->exceeds_limit) return 0;
  return neap_api_fail(
    NEAP_E_TOO_BIG, "%s: the value exceeds %d bytes", function, NEAP_VALUE_SIZE_MAX);
}

/* ---- Errors of a builder ---- */

/* Returns 0 if the builder can be used. Otherwise repeats its error. */
static int check(const struct neap_builder *b, const char *function)
{
  if (!b) {
    neap_api_fail_null(function, "builder");
    return NEAP_E_INVALID;
  }
  return b->code ? neap_api_fail(b->code, "%s", b->error) : 0;
}

__attribute__((format(printf, 3, 4))) static int fail(
  struct neap_builder *b, int code, const char *format, ...)
{
  va_list list;
  va_start(list, format);
  vsnprintf(b->error, sizeof b->error, format, list);
  va_end(list);
  b->code = code;
  return neap_api_fail(code, "%s", b->error);
}

static int check_size(struct neap_builder *b, const char *function)
{
  if (!b->out.exceeds_limit) return 0;
  return fail(b, NEAP_E_TOO_BIG, "%s: the value exceeds %d bytes", function, NEAP_VALUE_SIZE_MAX);
}

/* Reads the key of an entry back from the output. */
static struct neap_scalar read_key(const struct neap_builder *b, uint32_t offset)
{
  struct neap_value_ref key = neap_api_read_value(b->out.bytes + offset, b->out.len - offset);
  if (key.type == NEAP_TYPE_NUMBER)
    return (struct neap_scalar){NEAP_SCALAR_NUMBER, .number = key.number};
  if (key.type == NEAP_TYPE_BOOLEAN)
    return (struct neap_scalar){NEAP_SCALAR_BOOLEAN, .number = key.boolean};
  return (struct neap_scalar){
    NEAP_SCALAR_STRING, .text = key.len ? key.string : "", .len = key.len};
}

static int fail_at_key(struct neap_builder *b, const struct neap_scalar *key, const char *problem)
{
  char name[64];
  struct neap_text text = neap_text_of(name, sizeof name);
  if (key->text) neap_text_add_printable(&text, (const uint8_t *)key->text, key->len);
  if (key->type == NEAP_SCALAR_NUMBER) neap_text_number(key->number, name, sizeof name);
  if (key->type == NEAP_SCALAR_BOOLEAN) neap_text_add(&text, key->number != 0 ? "true" : "false");
  return fail(b, NEAP_E_INVALID, "neap_put_end: the key '%s' %s", name, problem);
}

/* ---- Building ---- */

struct neap_builder *neap_builder_new(void)
{
  struct neap_builder *b = neap_calloc(1, sizeof *b);
  neap_api_start_encoding(&b->out);
  return b;
}

void neap_builder_free(struct neap_builder *builder)
{
  if (!builder) return;
  free(builder->out.bytes);
  free(builder->result.bytes);
  free(builder->entries);
  free(builder);
}

static bool expects_key(const struct neap_builder *b)
{
  return b->depth && b->levels[b->depth].put_count % 2 == 0;
}

/* Counts the key or the value that is about to be written. Returns true if it is a key. */
static bool count_put(struct neap_builder *b)
{
  bool is_key = expects_key(b);
  b->levels[b->depth].put_count++;
  if (!is_key) return false;
  NEAP_ARRAY_RESERVE(b->entries, b->entries_capacity, b->entry_count + 1);
  b->entries[b->entry_count++] = (uint32_t)b->out.len;
  return true;
}

/* Checks that `value` may come next, and in a list writes its key. Returns 0, or fails. */
static int prepare(struct neap_builder *b, const struct neap_value_ref *value, const char *function)
{
  const struct level *level = &b->levels[b->depth];
  if (!b->depth && level->put_count)
    return fail(b, NEAP_E_INVALID, "%s: a second value needs a table or a list", function);
  if (level->is_list) {
    uint32_t index = level->put_count / 2 + 1;
    count_put(b);
    neap_encode_scalar(&b->out, &(struct neap_scalar){NEAP_SCALAR_NUMBER, .number = index});
  }
  bool can_be_key = value->type == NEAP_TYPE_STRING || value->type == NEAP_TYPE_BOOLEAN ||
                    (value->type == NEAP_TYPE_NUMBER && !isnan(value->number));
  if (!expects_key(b) || can_be_key) return 0;
  return fail(b, NEAP_E_INVALID,
    "%s: expected a key, which is a string, a boolean, or a number other than NaN", function);
}

static int put(struct neap_builder *b, const struct neap_value_ref *value, const char *function)
{
  int code = check(b, function);
  if (code < 0) return code;
  if (!value) return fail(b, NEAP_E_INVALID, "%s: the value must not be NULL", function);
  code = prepare(b, value, function);
  if (code < 0) return code;
  struct neap_value_ref copy = *value;
  if (count_put(b) && copy.number == 0) copy.number = 0; /* As in Lua, the key -0 is 0. */
  const char *problem = encode(&b->out, &copy, b->depth);
  if (problem) return fail(b, NEAP_E_INVALID, "%s: %s", function, problem);
  if (b->depth && value->type == NEAP_TYPE_NIL) {
    b->out.len = b->entries[--b->entry_count];
    b->out.exceeds_limit = false;
  }
  return check_size(b, function);
}

int neap_put(struct neap_builder *builder, const struct neap_value_ref *value)
{
  return put(builder, value, __func__);
}

int neap_put_text(struct neap_builder *builder, const char *text)
{
  struct neap_value_ref value = {NEAP_TYPE_STRING, .string = text, .len = text ? strlen(text) : 0};
  return put(builder, text ? &value : NULL, __func__);
}

int neap_put_number(struct neap_builder *builder, double number)
{
  return put(builder, &(struct neap_value_ref){NEAP_TYPE_NUMBER, .number = number}, __func__);
}

int neap_put_boolean(struct neap_builder *builder, int boolean)
{
  return put(builder, &(struct neap_value_ref){NEAP_TYPE_BOOLEAN, .boolean = boolean}, __func__);
}

static int begin_table(struct neap_builder *b, bool is_list, const char *function)
{
  int code = check(b, function);
  if (!code) code = prepare(b, &(struct neap_value_ref){NEAP_TYPE_TABLE}, function);
  if (code < 0) return code;
  if (b->depth == NEAP_FIELD_DEPTH_MAX)
    return fail(b, NEAP_E_INVALID, "%s: table nesting exceeds %u levels", function, b->depth);
  count_put(b);
  b->levels[++b->depth] = (struct level){b->out.len, b->entry_count, .is_list = is_list};
  return check_size(b, function);
}

int neap_put_table(struct neap_builder *builder)
{
  return begin_table(builder, false, __func__);
}

int neap_put_list(struct neap_builder *builder)
{
  return begin_table(builder, true, __func__);
}

/* Replaces the `count` entries of the innermost table with its encoding. `keys` and `order` are
 * scratch arrays of that size. Returns 0, or fails. */
static int sort_entries(
  struct neap_builder *b, int count, struct neap_scalar *keys, const struct neap_scalar **order)
{
  struct neap_encoder *e = &b->out;
  const struct level *level = &b->levels[b->depth];
  size_t end = e->len, size = end - level->start;
  neap_encoder_reserve(e, NEAP_DECIMAL_MAX + 2 + size); /* The keys point into the output. */
  for (int i = 0; i < count; i++) {
    keys[i] = read_key(b, b->entries[level->first_entry + (uint32_t)i]);
    keys[i].position = i;
    order[i] = &keys[i];
  }
  if (!expects_key(b)) {
    NEAP_ASSERT(count > 0); /* A key starts an entry. */
    return fail_at_key(b, &keys[count - 1], "has no value");
  }
  neap_sort_keys(order, count);
  e->limit += size; /* The original entries do not count. */
  neap_encode_table(e, (size_t)count);
  for (int i = 0; i < count; i++) {
    if (i && !neap_compare_keys(&order[i - 1], &order[i]))
      return fail_at_key(b, order[i], "occurs twice");
    const uint32_t *entry = b->entries + level->first_entry + order[i]->position;
    size_t entry_end = order[i]->position == count - 1 ? end : entry[1];
    neap_encode_bytes(e, e->bytes + *entry, entry_end - *entry);
  }
  memmove(e->bytes + level->start, e->bytes + end, e->len - end);
  e->len -= size;
  e->limit -= size;
  return check_size(b, "neap_put_end");
}

int neap_put_end(struct neap_builder *builder)
{
  int code = check(builder, __func__);
  if (code < 0) return code;
  if (!builder->depth) return fail(builder, NEAP_E_INVALID, "%s: no table is open", __func__);
  uint32_t count = builder->entry_count - builder->levels[builder->depth].first_entry;
  struct neap_scalar *keys = neap_calloc(count + 1, sizeof *keys + sizeof(void *));
  code = sort_entries(builder, (int)count, keys, (const struct neap_scalar **)(keys + count));
  free(keys);
  builder->entry_count -= count;
  builder->depth--;
  return code;
}

struct neap_value_ref *neap_builder_finish(struct neap_builder *builder)
{
  int code = check(builder, __func__);
  if (!builder) return NULL;
  if (!code && (builder->depth || !builder->out.len))
    code = neap_api_fail(NEAP_E_INVALID, "%s: %s", __func__,
      builder->depth ? "a table lacks its neap_put_end" : "no value has been put");
  struct neap_encoder previous = builder->result;
  builder->result = builder->out;
  if (code < 0) builder->result.len = 0;
  builder->value = neap_api_read_value(builder->result.bytes, builder->result.len);
  builder->out = previous;
  neap_api_start_encoding(&builder->out);
  builder->levels[0].put_count = builder->entry_count = builder->depth = 0;
  builder->code = 0;
  return code < 0 ? NULL : &builder->value;
}

const void *neap_builder_bytes(const struct neap_builder *builder, size_t *len)
{
  if (len) *len = builder ? builder->result.len : 0;
  if (len && *len) return builder->result.bytes;
  if (builder && len)
    neap_api_fail(NEAP_E_INVALID, "%s: the builder has no finished value", __func__);
  else
    neap_api_fail_null(__func__, builder ? "len" : "builder");
  return NULL;
}
