/* Sets of dots; see map_dots.h.
 *
 * An entry of the byte map is an encoded range, whose last counter is the value.
 *
 * Invariant: the ranges of a run neither overlap nor touch. */

#include "bind/map_dots.h"

#include "base/fnv.h"

#include <endian.h>

enum { KEY_BYTES = 2 * sizeof(uint64_t) };

uint64_t neap_dots_hash_writer(struct neap_slice writer)
{
  return neap_fnv64(NEAP_FNV64_BASIS, writer.at, writer.len);
}

uint8_t *neap_dots_encode_range(uint8_t *out, struct neap_dot_range range)
{
  uint64_t words[] = {htobe64(range.run), htobe64(range.first), htobe64(range.last)};
  memcpy(out, words, sizeof words);
  return out + sizeof words;
}

static struct neap_dot_range decode_range(const uint8_t *bytes)
{
  uint64_t words[3];
  memcpy(words, bytes, sizeof words);
  return (struct neap_dot_range){be64toh(words[0]), be64toh(words[1]), be64toh(words[2])};
}

/* Returns the last range of `run` that starts at or below `counter`, or zeros. */
static struct neap_dot_range find_range(struct neap_byte_map *set, uint64_t run, uint64_t counter)
{
  uint8_t key[NEAP_DOT_RANGE_BYTES];
  neap_dots_encode_range(key, (struct neap_dot_range){run, counter + 1, 0});
  const struct neap_byte_entry *entry = neap_byte_map_seek(set, key, KEY_BYTES, true);
  struct neap_dot_range range = entry ? decode_range(entry->bytes) : (struct neap_dot_range){};
  return range.run == run ? range : (struct neap_dot_range){};
}

static void set_range(struct neap_byte_map *set, struct neap_dot_range range, bool is_present)
{
  uint8_t bytes[NEAP_DOT_RANGE_BYTES];
  neap_dots_encode_range(bytes, range);
  neap_byte_map_set(
    set, bytes, KEY_BYTES, is_present ? bytes + KEY_BYTES : nullptr, sizeof bytes - KEY_BYTES);
}

bool neap_dots_add(struct neap_byte_map *set, struct neap_dot_range range)
{
  if (!range.first || range.first > range.last || range.last > INT64_MAX) return false;
  struct neap_dot_range near = find_range(set, range.run, range.last + 1);
  while (near.first > range.first) {
    if (near.last > range.last) range.last = near.last;
    set_range(set, near, false);
    near = find_range(set, range.run, range.last + 1);
  }
  if (near.last >= range.last) return false;
  if (near.first && near.last + 1 >= range.first) range.first = near.first;
  set_range(set, range, true);
  return true;
}

bool neap_dots_add_encoded(struct neap_byte_map *set, const uint8_t *ranges, size_t len)
{
  bool has_grown = false;
  for (size_t at = 0; at + NEAP_DOT_RANGE_BYTES <= len; at += NEAP_DOT_RANGE_BYTES)
    has_grown |= neap_dots_add(set, decode_range(ranges + at));
  return has_grown;
}

bool neap_dots_has(struct neap_byte_map *set, uint64_t run, uint64_t counter)
{
  return counter && find_range(set, run, counter).last >= counter;
}

bool neap_dots_encoded_has(struct neap_slice ranges, uint64_t run, uint64_t counter)
{
  for (size_t at = 0; at + NEAP_DOT_RANGE_BYTES <= ranges.len; at += NEAP_DOT_RANGE_BYTES) {
    struct neap_dot_range range = decode_range(ranges.at + at);
    if (range.run == run && range.first <= counter && counter <= range.last) return true;
  }
  return false;
}

double neap_dots_encode(
  struct neap_byte_map *set, const uint8_t *writer, uint32_t writer_len, uint8_t *out)
{
  uint64_t run = writer ? neap_dots_hash_writer((struct neap_slice){writer, writer_len}) : 0;
  uint64_t key = htobe64(run);
  size_t len = 0;
  const struct neap_byte_entry *entry = neap_byte_map_seek(set, &key, sizeof key, false);
  for (; entry && (!writer || decode_range(entry->bytes).run == run); entry = entry->forward[0]) {
    if (out) memcpy(out + len, entry->bytes, NEAP_DOT_RANGE_BYTES);
    len += NEAP_DOT_RANGE_BYTES;
  }
  return (double)len;
}
