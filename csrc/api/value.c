/* The reader of values in libneap, on top of the tokens of schema/value.h.
 *
 * A value is validated as a whole before the application gets it. A table is then only a range of
 * bytes, whose entries are read on demand. It remembers the last entry that was looked at, and each
 * search starts there, so that a loop over the entries or the indices passes over the table once.
 *
 * Every read is bounds-checked all the same, so a table whose bytes have changed gives nil. */

#include "api/private.h"

#include "schema/value.h"

static const enum neap_value_type TYPES[256] = {['t'] = NEAP_TYPE_BOOLEAN,
  ['f'] = NEAP_TYPE_BOOLEAN,
  ['d'] = NEAP_TYPE_NUMBER,
  ['s'] = NEAP_TYPE_STRING,
  ['T'] = NEAP_TYPE_TABLE,
  ['i'] = NEAP_TYPE_INT64,
  ['u'] = NEAP_TYPE_UINT64,
  ['m'] = NEAP_TYPE_DURATION,
  ['z'] = NEAP_TYPE_SIZE};

/* Reads a scalar, or the start of a table. */
static struct neap_value_ref read_value(struct neap_reader *r)
{
  struct neap_value_token token;
  neap_value_read(r, &token);
  struct neap_value_ref value = {
    .type = TYPES[token.tag], .boolean = token.tag == 't', .number = token.number};
  if (token.tag == 's') {
    value.string = (const char *)token.text.at;
    value.len = token.text.len;
  } else if (token.tag == 'T') {
    value.count = token.count;
    value.internal.entries = value.internal.cursor = r->at;
    value.internal.end = r->end;
  } else if (token.tag == 'i') {
    value.int64 = (int64_t)neap_value_integer(&token);
  } else if (token.tag == 'u' || token.tag == 'm' || token.tag == 'z') {
    value.uint64 = neap_value_integer(&token);
  }
  return value;
}

struct neap_value_ref neap_api_read_value(const void *bytes, size_t len)
{
  struct neap_reader r = neap_reader_of(bytes, len);
  return read_value(&r);
}

int neap_value_decode(const void *bytes, size_t len, struct neap_value_ref *value)
{
  if (!value) return neap_api_fail_null(__func__, "value");
  *value = (struct neap_value_ref){0};
  if (!bytes) return neap_api_fail_null(__func__, "bytes");
  if (len > UINT32_MAX || !neap_value_is_valid(bytes, len))
    return neap_api_fail(NEAP_E_INVALID, "%s: the %zu bytes are not one value", __func__, len);
  *value = neap_api_read_value(bytes, len);
  return 0;
}

int neap_value_is(const struct neap_value_ref *value, const char *text)
{
  if (!value || !text || value->type != NEAP_TYPE_STRING || value->len != strlen(text)) return 0;
  return !value->len || (value->string && !memcmp(value->string, text, value->len));
}

/* ---- Tables ---- */

static size_t count_entries(const struct neap_value_ref *table)
{
  return table && table->type == NEAP_TYPE_TABLE ? table->count : 0;
}

/* Moves the cursor to an entry, and returns a reader for that entry. */
static struct neap_reader seek_entry(struct neap_value_ref *table, size_t position)
{
  if (position < table->internal.position) {
    table->internal.position = 0;
    table->internal.cursor = table->internal.entries;
  }
  struct neap_reader r = {table->internal.cursor, table->internal.end, NEAP_FAULT_NONE};
  for (; table->internal.position < position; table->internal.position++) {
    neap_value_skip(&r);
    neap_value_skip(&r);
  }
  table->internal.cursor = r.at;
  return r;
}

int neap_table_entry(struct neap_value_ref *table, size_t position, struct neap_value_ref *key,
  struct neap_value_ref *value)
{
  bool exists = position < count_entries(table);
  struct neap_reader r = exists ? seek_entry(table, position) : neap_reader_of(NULL, 0);
  struct neap_value_ref found = read_value(&r);
  if (key) *key = found;
  if (value) *value = read_value(&r);
  return exists;
}

/* Returns the value of the key `text`, or if that is NULL of the key `number`. */
static struct neap_value_ref find(struct neap_value_ref *table, const char *text, double number)
{
  size_t count = count_entries(table), len = text ? strlen(text) : 0;
  size_t position = count ? table->internal.position : 0;
  for (size_t i = 0; i < count; i++) {
    struct neap_reader r = seek_entry(table, position);
    struct neap_value_token key;
    neap_value_read(&r, &key);
    bool is_match = text ? key.tag == 's' && key.text.len == len && !memcmp(key.text.at, text, len)
                         : key.tag == 'd' && key.number == number;
    if (is_match) return read_value(&r);
    if (++position == count) position = 0;
  }
  return (struct neap_value_ref){0};
}

struct neap_value_ref neap_table_get(struct neap_value_ref *table, const char *key)
{
  return find(key ? table : NULL, key, 0);
}

struct neap_value_ref neap_table_at(struct neap_value_ref *table, int64_t index)
{
  return find(table, NULL, (double)index);
}
