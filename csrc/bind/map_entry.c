/* The entries of an eventual map; see map_entry.h. */

#include "bind/map_entry.h"

#include "bind/bind.h"
#include "core/store.h"

#include <endian.h>
#include <math.h>

enum { AGE_WIDTH = 12, MAX_DIGITS = 15 }; /* An integer of MAX_DIGITS is exact in a double. */
#define NS_PER_MS 1e6
#define MAX_AGE_MS 999999999999.0 /* It has AGE_WIDTH digits. */

/* In a byte map, this is followed by the writer and the value. It may be unaligned. */
struct head {
  double timestamp, view, written_at;
  uint32_t writer_len;
} __attribute__((packed));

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
  if (r.fault || key_len + (is_tombstone ? 0 : value_len) > (double)neap_reader_remaining(&r))
    return 0;
  entry->key = neap_read_slice(&r, (size_t)key_len);
  entry->value = is_tombstone ? (struct neap_slice){0} : neap_read_slice(&r, (size_t)value_len);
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

double neap_map_entry_encode(const struct neap_map_entry *entry, uint8_t *out, double now)
{
  uint64_t timestamp = (uint64_t)entry->timestamp;
  uint32_t tag_len = entry->lacks_tag ? NEAP_MAP_TAG_BYTES : 0;
  uint8_t *at = write_slice(write_number(out, timestamp, 1, ' '), entry->writer);
  *at++ = ' ';
  at = write_number(at, (uint64_t)entry->view, 1, ' ');
  double age = fmin(rint(fmax(now - entry->written_at, 0) / NS_PER_MS), MAX_AGE_MS);
  at = write_number(at, (uint64_t)age, AGE_WIDTH, ' ');
  at = write_number(at, entry->key.len, 1, ' ');
  if (!entry->value.at) *at++ = '-';
  at = write_number(at, entry->value.at ? entry->value.len + tag_len : 1, 1, '\n');
  at = write_slice(write_slice(at, entry->key), entry->value);
  while (tag_len--) *at++ = (uint8_t)"0123456789abcdef"[timestamp >> 4 * tag_len & 15];
  return (double)(at - out);
}

/* ---- Storing ---- */

void neap_map_entry_read(struct neap_map_entry *entry, const struct neap_byte_entry *stored)
{
  const struct head *head = (const struct head *)(stored->bytes + stored->key_len);
  const uint8_t *writer = (const uint8_t *)(head + 1);
  uint32_t value_len = stored->value_len - (uint32_t)sizeof *head - head->writer_len;
  *entry = (struct neap_map_entry){.timestamp = head->timestamp,
    .view = head->view,
    .written_at = head->written_at,
    .writer = {writer, head->writer_len},
    .key = {stored->bytes, stored->key_len},
    .value = {value_len ? writer + head->writer_len : NULL, value_len}};
}

int neap_map_entry_compare(const struct neap_map_entry *a, const struct neap_map_entry *b)
{
  if (a->timestamp != b->timestamp) return a->timestamp > b->timestamp ? 1 : -1;
  return neap_store_compare(a->writer, b->writer);
}

double neap_map_entry_hash(const struct neap_map_entry *entry)
{
  return neap_bind_hash(
    0, (uint64_t)entry->timestamp, (const char *)entry->writer.at, entry->writer.len);
}

static void queue_change(struct neap_byte_map *changes, uint32_t watcher_count,
  const struct neap_map_entry *entry, struct neap_slice previous)
{
  struct neap_slice key = entry->key, value = entry->value;
  if (!value.at && !previous.at) return;
  bool may_be_same = value.at && previous.at && value.len == previous.len;
  if (may_be_same && !memcmp(value.at, previous.at, value.len - NEAP_MAP_TAG_BYTES)) return;
  uint64_t position = htobe64(changes->changes); /* Its size keeps the struct aligned. */
  struct neap_map_change *change = neap_byte_map_reserve(changes, &position, sizeof position,
    (uint32_t)sizeof *change + key.len + value.len + previous.len);
  *change = (struct neap_map_change){watcher_count, key.len, value.len, previous.len};
  write_slice(write_slice(write_slice(change->bytes, key), value), previous);
}

bool neap_map_entry_store(struct neap_map_entry *entry, struct neap_byte_map *entries,
  struct neap_byte_map *changes, uint32_t watcher_count)
{
  struct neap_map_entry before = {0};
  const struct neap_byte_entry *stored = neap_byte_map_get(entries, entry->key.at, entry->key.len);
  if (stored) neap_map_entry_read(&before, stored);
  if (stored && neap_map_entry_compare(entry, &before) <= 0) return false;
  entry->is_new_key = !stored;
  entry->count_change = (entry->value.at != NULL) - (before.value.at != NULL);
  entry->hash_change = neap_map_entry_hash(entry) - (stored ? neap_map_entry_hash(&before) : 0);
  entry->previous_timestamp = before.timestamp;
  if (watcher_count) queue_change(changes, watcher_count, entry, before.value);
  uint32_t len = (uint32_t)sizeof(struct head) + entry->writer.len + entry->value.len;
  struct head *head = neap_byte_map_reserve(entries, entry->key.at, entry->key.len, len);
  *head = (struct head){entry->timestamp, entry->view, entry->written_at, entry->writer.len};
  write_slice(write_slice((uint8_t *)(head + 1), entry->writer), entry->value);
  return true;
}
