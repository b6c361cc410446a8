/* The entries of an eventual map; see map_entry.h. */

#include "bind/map_entry.h"

#include "base/alloc.h"
#include "bind/bind.h"
#include "core/store.h"

#include <endian.h>
#include <math.h>

enum { AGE_WIDTH = 12, MAX_DIGITS = 15 }; /* An integer of MAX_DIGITS is exact in a double. */
#define HASH_MASK ((UINT64_C(1) << 52) - 1)
#define NS_PER_MS 1e6
#define MAX_AGE_MS 999999999999.0 /* It has AGE_WIDTH digits. */

/* In a record, this is followed by the writer and the value. It may be unaligned. */
struct head {
  double timestamp, view, written_at, counter;
  uint64_t run;
  uint32_t writer_len, value_len;
} __attribute__((packed));

static struct neap_dot_range dot_of(const struct neap_map_entry *entry)
{
  return (struct neap_dot_range){entry->run, (uint64_t)entry->counter, (uint64_t)entry->counter};
}

/* ---- Encoding ---- */

/* Reads one to `max_digits` digits and the byte `end`. */
static double read_number(struct neap_reader *r, size_t max_digits, uint8_t end)
{
  const uint8_t *start = r->at, *at = start;
  double number = 0;
  while (at < r->end && *at >= '0' && *at <= '9') number = number * 10 + (*at++ - '0');
  size_t digits = neap_read_slice(r, (size_t)(at - start)).len;
  if (!digits || digits > max_digits || neap_read_u8(r) != end) neap_fault(r, NEAP_FAULT_VALUE);
  return number;
}

double neap_map_entry_decode(
  struct neap_map_entry *entry, const uint8_t *bytes, size_t len, double now)
{
  struct neap_reader r = neap_reader_of(bytes, len);
  double replaced_len = 0, covered_len = 0;
  entry->counter = 0;
  if (len && *bytes == '#') {
    neap_read_u8(&r);
    entry->counter = read_number(&r, MAX_DIGITS, ' ');
    replaced_len = read_number(&r, MAX_DIGITS, ' ');
    covered_len = read_number(&r, MAX_DIGITS, ' ');
    if (entry->counter == 0) return 0;
  }
  entry->timestamp = read_number(&r, MAX_DIGITS + 1, ' ');
  const uint8_t *space = r.at;
  while (space < r.end && *space > ' ') space++;
  entry->writer = neap_read_slice(&r, (size_t)(space - r.at));
  if (!entry->writer.len || neap_read_u8(&r) != ' ') return 0;
  entry->view = read_number(&r, MAX_DIGITS, ' ');
  entry->written_at = now - read_number(&r, MAX_DIGITS, ' ') * NS_PER_MS;
  double key_len = read_number(&r, MAX_DIGITS, ' ');
  bool is_tombstone = r.at < r.end && *r.at == '-';
  if (is_tombstone) neap_read_u8(&r);
  double value_len = read_number(&r, MAX_DIGITS, '\n');
  double size = key_len + (is_tombstone ? 0 : value_len) + replaced_len + covered_len;
  if (r.fault || size > (double)neap_reader_remaining(&r)) return 0;
  entry->run = entry->counter > 0 ? neap_dots_hash_writer(entry->writer) : 0;
  entry->key = neap_read_slice(&r, (size_t)key_len);
  entry->value = is_tombstone ? (struct neap_slice){0} : neap_read_slice(&r, (size_t)value_len);
  entry->replaced = neap_read_slice(&r, (size_t)replaced_len);
  entry->covered = neap_read_slice(&r, (size_t)covered_len);
  return (double)(r.at - bytes);
}

static uint8_t *write_slice(uint8_t *out, struct neap_slice slice)
{
  if (slice.at) memcpy(out, slice.at, slice.len);
  return out + slice.len;
}

/* Writes at least `width` digits, and the byte `end`. */
static uint8_t *write_number(uint8_t *out, uint64_t number, int width, uint8_t end)
{
  uint8_t digits[20];
  int count = 0;
  for (; number || count < width; number /= 10) digits[count++] = (uint8_t)('0' + number % 10);
  while (count) *out++ = digits[--count];
  *out++ = end;
  return out;
}

/* Returns a position before the first sibling of a record, which may be NULL. */
static struct neap_map_entry start_of(const struct neap_byte_entry *record)
{
  if (!record) return (struct neap_map_entry){};
  return (struct neap_map_entry){.key = {record->bytes, record->key_len},
    .rest = {record->bytes + record->key_len, record->value_len}};
}

/* Writes an entry up to the end of its value. */
static uint8_t *write_entry(uint8_t *at, const struct neap_map_entry *entry, double now)
{
  uint64_t timestamp = (uint64_t)entry->timestamp;
  uint32_t tag_len = entry->lacks_tag ? NEAP_MAP_TAG_BYTES : 0;
  at = write_slice(write_number(at, timestamp, 1, ' '), entry->writer);
  *at++ = ' ';
  at = write_number(at, (uint64_t)entry->view, 1, ' ');
  double age = fmin(rint(fmax(now - entry->written_at, 0) / NS_PER_MS), MAX_AGE_MS);
  at = write_number(at, (uint64_t)age, AGE_WIDTH, ' ');
  at = write_number(at, entry->key.len, 1, ' ');
  if (!entry->value.at) *at++ = '-';
  at = write_number(at, entry->value.at ? entry->value.len + tag_len : 1, 1, '\n');
  at = write_slice(write_slice(at, entry->key), entry->value);
  while (tag_len--) *at++ = (uint8_t)"0123456789abcdef"[timestamp >> 4 * tag_len & 15];
  return at;
}

double neap_map_entry_encode(const struct neap_map_entry *entry,
  const struct neap_byte_entry *record, uint8_t *out, double now)
{
  if (entry->counter == 0) return (double)(write_entry(out, entry, now) - out);
  uint64_t replaced_len = 0;
  struct neap_map_entry sibling = start_of(record);
  while (neap_map_entry_next(&sibling))
    if (sibling.counter > 0) replaced_len += NEAP_DOT_RANGE_BYTES;
  *out = '#';
  uint8_t *at = write_number(out + 1, (uint64_t)entry->counter, 1, ' ');
  at = write_number(write_number(at, replaced_len, 1, ' '), entry->covered.len, 1, ' ');
  at = write_entry(at, entry, now);
  for (sibling = start_of(record); neap_map_entry_next(&sibling);)
    if (sibling.counter > 0) at = neap_dots_encode_range(at, dot_of(&sibling));
  at = write_slice(at, entry->covered);
  if (sibling.counter == 0 && sibling.value.at) { /* Only the last sibling can lack a dot. */
    struct neap_map_entry tombstone = {.timestamp = sibling.timestamp + 1,
      .view = entry->view,
      .written_at = now,
      .writer = sibling.writer,
      .key = sibling.key};
    at = write_entry(at, &tombstone, now);
  }
  return (double)(at - out);
}

/* ---- Storing ---- */

bool neap_map_entry_next(struct neap_map_entry *entry)
{
  if (!entry->rest.len) return false;
  const struct head *head = (const struct head *)entry->rest.at;
  const uint8_t *writer = (const uint8_t *)(head + 1);
  uint32_t size = (uint32_t)sizeof *head + head->writer_len + head->value_len;
  entry->timestamp = head->timestamp;
  entry->view = head->view;
  entry->written_at = head->written_at;
  entry->counter = head->counter;
  entry->run = head->run;
  entry->writer = (struct neap_slice){writer, head->writer_len};
  entry->value =
    (struct neap_slice){head->value_len ? writer + head->writer_len : NULL, head->value_len};
  entry->rest = (struct neap_slice){entry->rest.at + size, entry->rest.len - size};
  return true;
}

void neap_map_entry_read(struct neap_map_entry *entry, const struct neap_byte_entry *record)
{
  *entry = start_of(record);
  neap_map_entry_next(entry);
}

int neap_map_entry_compare(const struct neap_map_entry *a, const struct neap_map_entry *b)
{
  if (a->timestamp != b->timestamp) return a->timestamp > b->timestamp ? 1 : -1;
  return neap_store_compare(a->writer, b->writer);
}

double neap_map_entry_hash(const struct neap_map_entry *entry)
{
  return neap_bind_hash((uint64_t)entry->counter, (uint64_t)entry->timestamp,
    (const char *)entry->writer.at, entry->writer.len);
}

static void queue_change(struct neap_byte_map *changes, uint32_t watcher_count,
  struct neap_slice key, struct neap_slice value, struct neap_slice previous)
{
  if (!value.at && !previous.at) return;
  bool may_be_same = value.at && previous.at && value.len == previous.len;
  if (may_be_same && !memcmp(value.at, previous.at, value.len - NEAP_MAP_TAG_BYTES)) return;
  uint64_t position = htobe64(changes->changes); /* Its size keeps the struct aligned. */
  struct neap_map_change *change = neap_byte_map_reserve(changes, &position, sizeof position,
    (uint32_t)sizeof *change + key.len + value.len + previous.len);
  *change = (struct neap_map_change){watcher_count, key.len, value.len, previous.len};
  write_slice(write_slice(write_slice(change->bytes, key), value), previous);
}

/* Tests whether `entry` makes `other` obsolete, which has the same key. A removal supersedes the
 * write with its own dot; that is how a store drops a write that another has seen removed. */
static bool supersedes(const struct neap_map_entry *entry, const struct neap_map_entry *other)
{
  if (entry->counter == 0) return neap_map_entry_compare(entry, other) >= 0;
  if (other->counter == 0) return false;
  double last_own = entry->value.at ? entry->counter - 1 : entry->counter;
  return (entry->run == other->run && other->counter <= last_own) ||
         neap_dots_encoded_has(entry->replaced, other->run, (uint64_t)other->counter) ||
         neap_dots_encoded_has(entry->covered, other->run, (uint64_t)other->counter);
}

static uint8_t *write_sibling(uint8_t *out, const struct neap_map_entry *entry)
{
  *(struct head *)out = (struct head){entry->timestamp, entry->view, entry->written_at,
    entry->counter, entry->run, entry->writer.len, entry->value.len};
  return write_slice(write_slice(out + sizeof(struct head), entry->writer), entry->value);
}

/* Writes what becomes of `record` to `out`, and returns its end. Sets `entry->hash_change`. */
static uint8_t *rewrite_record(
  uint8_t *out, const struct neap_byte_entry *record, struct neap_map_entry *entry)
{
  bool is_due = entry->is_stored;
  uint64_t hash = is_due ? (uint64_t)neap_map_entry_hash(entry) : 0;
  for (struct neap_map_entry sibling = start_of(record); neap_map_entry_next(&sibling);) {
    if (is_due && neap_map_entry_compare(entry, &sibling) > 0) {
      out = write_sibling(out, entry);
      is_due = false;
    }
    if (supersedes(entry, &sibling))
      hash -= (uint64_t)neap_map_entry_hash(&sibling);
    else
      out = write_sibling(out, &sibling);
  }
  entry->hash_change = (double)(hash & HASH_MASK);
  return is_due ? write_sibling(out, entry) : out;
}

bool neap_map_entry_store(struct neap_map_entry *entry, struct neap_byte_map *entries,
  struct neap_byte_map *seen, struct neap_byte_map *changes, uint32_t watcher_count)
{
  bool has_dot = entry->counter > 0, is_unseen = neap_dots_add(seen, dot_of(entry));
  bool has_changed = neap_dots_add_encoded(seen, entry->replaced.at, entry->replaced.len);
  entry->is_stored = !has_dot || (is_unseen && entry->value.at);

  const struct neap_byte_entry *record = neap_byte_map_get(entries, entry->key.at, entry->key.len);
  for (struct neap_map_entry sibling = start_of(record); neap_map_entry_next(&sibling);) {
    if (supersedes(&sibling, entry)) {
      if (!has_dot) return false;
      entry->is_stored = false;
    }
    has_changed |= supersedes(entry, &sibling);
  }
  if (!entry->is_stored && !is_unseen && !has_changed) return false;

  size_t capacity = sizeof(struct head) + entry->writer.len + entry->value.len;
  uint8_t *bytes = neap_malloc(capacity + (record ? record->value_len : 0));
  uint32_t len = (uint32_t)(rewrite_record(bytes, record, entry) - bytes);
  struct neap_map_entry before, after = {.rest = {bytes, len}};
  neap_map_entry_read(&before, record);
  neap_map_entry_next(&after);
  entry->has_removed = record && (!len || neap_map_entry_compare(&after, &before) < 0);
  entry->is_key_tombstone = len && !after.value.at;
  entry->key_change = (len > 0) - (record != NULL);
  entry->count_change = (after.value.at != NULL) - (before.value.at != NULL);
  entry->previous_timestamp = before.timestamp;
  if (watcher_count) queue_change(changes, watcher_count, entry->key, after.value, before.value);
  if (record && record->value_len == len) /* This saves a second search. */
    memcpy(record->bytes + record->key_len, bytes, len);
  else
    neap_byte_map_set(entries, entry->key.at, entry->key.len, len ? bytes : NULL, len);
  free(bytes);
  return true;
}
